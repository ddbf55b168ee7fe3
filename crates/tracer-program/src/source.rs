//! Chooses where facts come from: the files of `--facts`, or the API server of `--kube`.

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};
use std::ffi::OsString;
use std::path::PathBuf;
use tracer_kube::watch::ApiTarget;

/// The choice of a cluster, with the flags of kubectl.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct KubeArgs {
    /// `--kube`, with its context or an empty text.
    pub kube: Option<String>,
    context: Option<String>,
    /// The file of `--kubeconfig`.
    kubeconfig: Option<PathBuf>,
    has_kubeconfig_variable: bool,
    is_in_pod: bool,
}

// The derived parser cannot distinguish `--kubeconfig` from its variable, but kubectl treats them differently.
#[derive(Args)]
struct KubeFlags {
    /// Read the cluster's objects from the API server of this kubeconfig context [default: the current context]. In a
    /// pod, --kube is the default, and uses the pod's ServiceAccount
    #[arg(long, value_name = "CONTEXT", num_args = 0..=1, require_equals = true, default_missing_value = "")]
    kube: Option<String>,
    /// Use the cluster of this kubeconfig context, as kubectl does
    #[arg(long, value_name = "CONTEXT")]
    context: Option<String>,
    /// Use the cluster of this kubeconfig, as kubectl does [default: the files in KUBECONFIG, or ~/.kube/config]
    #[arg(long, env = "KUBECONFIG", hide_env = true, value_name = "FILE")]
    kubeconfig: Option<OsString>,
    /// Detect whether this program runs in a pod
    #[arg(long, hide = true, env = "KUBERNETES_SERVICE_HOST", value_name = "ADDR")]
    kubernetes_service_host: Option<String>,
}

/// The source of facts that the user chose with `--facts` or `--kube`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FactsSource {
    Files(Vec<PathBuf>),
    Cluster(ApiTarget),
}

#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub enum SourceError {
    #[error(
        "no facts are given; use --kube, or --facts FILE with the output of `kubectl get pods,services,... -o yaml`"
    )]
    NoFacts,
    #[error("--facts cannot be used with --kube")]
    FactsTwice,
}

impl KubeArgs {
    /// Returns whether the user passed `--context` or `--kubeconfig`.
    pub fn names_cluster(&self) -> bool {
        self.context.is_some() || self.kubeconfig.is_some()
    }

    /// Returns whether the user passed `--kube`, `--context` or `--kubeconfig`.
    pub fn selects_cluster(&self) -> bool {
        self.kube.is_some() || self.names_cluster()
    }
}

impl FromArgMatches for KubeArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let KubeFlags { kube, context, kubeconfig, kubernetes_service_host } = KubeFlags::from_arg_matches(matches)?;
        let context = context.filter(|context| !context.is_empty());
        if kube.as_ref().zip(context.as_ref()).is_some_and(|(kube, context)| !kube.is_empty() && kube != context) {
            let message = "--kube and --context name different contexts; use only one of them";
            return Err(clap::Error::raw(clap::error::ErrorKind::ArgumentConflict, format!("{message}\n")));
        }
        let kubeconfig = kubeconfig.filter(|file| !file.is_empty());
        let is_flag = matches.value_source("kubeconfig") == Some(ValueSource::CommandLine);
        Ok(Self {
            kube,
            context,
            has_kubeconfig_variable: kubeconfig.is_some() && !is_flag,
            kubeconfig: kubeconfig.filter(|_| is_flag).map(PathBuf::from),
            is_in_pod: kubernetes_service_host.is_some(),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|new| *self = new)
    }
}

impl Args for KubeArgs {
    fn augment_args(command: Command) -> Command {
        KubeFlags::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        KubeFlags::augment_args_for_update(command)
    }
}

impl FactsSource {
    /// Chooses the source from `--facts` and `--kube`.
    pub fn new(facts: Vec<PathBuf>, kube: KubeArgs) -> Result<Self, SourceError> {
        match kube_target(kube, facts.is_empty()) {
            Some(_) if !facts.is_empty() => Err(SourceError::FactsTwice),
            None if facts.is_empty() => Err(SourceError::NoFacts),
            None => Ok(Self::Files(facts)),
            Some(target) => Ok(Self::Cluster(target)),
        }
    }
}

/// Returns the API server through which a command reaches the daemons. Here, `--kube` is implied if the user did not
/// pass it (see `kube_target`).
pub fn api_server(mut kube: KubeArgs) -> ApiTarget {
    kube.kube.get_or_insert_default();
    kube_target(kube, true).unwrap_or(ApiTarget::InCluster)
}

/// Returns the API server of the cluster in which this program runs, if it runs in a pod.
pub fn own_cluster(kube: &KubeArgs) -> Option<ApiTarget> {
    kube.is_in_pod.then_some(ApiTarget::InCluster)
}

/// Returns the API server that the options select. Returns `None` if they select none.
///
/// - `--kube=CONTEXT`, `--context` and `--kubeconfig` select from a kubeconfig. The last two give way to `--facts`.
/// - `--kube` without a context name selects the current context of the kubeconfig. But if the program runs in a pod
///   that has no kubeconfig, it selects the API server of the pod's cluster.
/// - With neither of these flags nor `--facts`, a program in a pod also uses the API server of the pod's cluster.
fn kube_target(args: KubeArgs, has_no_files: bool) -> Option<ApiTarget> {
    if args.kube.is_none() && !(has_no_files && args.names_cluster()) {
        return (args.is_in_pod && has_no_files).then_some(ApiTarget::InCluster);
    }
    let KubeArgs { kube, context, kubeconfig: file, has_kubeconfig_variable, is_in_pod } = args;
    let context = context.or(kube.filter(|context| !context.is_empty()));
    let is_chosen = context.is_some() || file.is_some() || has_kubeconfig_variable;
    if is_in_pod && !is_chosen && !ApiTarget::has_default_kubeconfig() {
        return Some(ApiTarget::InCluster);
    }
    Some(ApiTarget::Kubeconfig { file, context })
}
