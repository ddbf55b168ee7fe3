//! Chooses where facts come from: the files of `--facts`, or the API server of `--kube`.

use clap::Args;
use std::path::PathBuf;
use tracer_kube::watch::ApiTarget;

#[derive(Clone, PartialEq, Eq, Default, Debug, Args)]
pub struct KubeArgs {
    /// Read the cluster's objects from the API server of this kubeconfig context [default: the current context]. In a
    /// pod, --kube is the default, and uses the pod's ServiceAccount
    #[arg(long, value_name = "CONTEXT", num_args = 0..=1, require_equals = true, default_missing_value = "")]
    pub kube: Option<String>,
    /// Detect whether this program runs in a pod
    #[arg(long, hide = true, env = "KUBERNETES_SERVICE_HOST", value_name = "ADDR")]
    pub kubernetes_service_host: Option<String>,
    /// Read this kubeconfig, as kubectl does
    #[arg(long, hide = true, env = "KUBECONFIG", value_name = "FILES")]
    pub kubeconfig: Option<String>,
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
    kube.kubernetes_service_host.as_ref().map(|_| ApiTarget::InCluster)
}

/// Returns the API server that the options select. Returns `None` if they select none.
///
/// - `--kube=CONTEXT` selects this context of the kubeconfig.
/// - `--kube` without a context name selects the current context of the kubeconfig. But if the program runs in a pod
///   and KUBECONFIG is not set, it selects the API server of the pod's cluster.
/// - With neither `--kube` nor `--facts`, a program in a pod also uses the API server of the pod's cluster.
fn kube_target(kube: KubeArgs, has_no_files: bool) -> Option<ApiTarget> {
    let KubeArgs { kube, kubernetes_service_host, kubeconfig } = kube;
    let in_pod = kubernetes_service_host.is_some();
    match kube {
        Some(context) if !context.is_empty() => Some(ApiTarget::Kubeconfig { file: None, context: Some(context) }),
        Some(_) if !in_pod || kubeconfig.is_some() => Some(ApiTarget::Kubeconfig { file: None, context: None }),
        Some(_) => Some(ApiTarget::InCluster),
        None => (in_pod && has_no_files).then_some(ApiTarget::InCluster),
    }
}
