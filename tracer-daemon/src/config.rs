//! The settings of the daemon. The module `cli` reads them from the command line and the config file. This module
//! validates them before the daemon opens any file or socket.

mod otlp;

pub use otlp::{Collector, OtlpConfig, OtlpConfigError};

use crate::cli::{DEFAULT_SOCKET, KubeArgs, RunArgs, Switch, TracedConnections, WatchedPods};
use crate::sink::journal::JournalTarget;
use ipnet::IpNet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tracer_engine::EngineConfig;
use tracer_engine::net::Name;
use tracer_kube::IstioInstallation;
use tracer_kube::watch::{ApiTarget, ApiTiming, ClusterWatch, PodScope};
use tracer_probes::ProbeConfig;
use tracer_system::process;

#[derive(Clone, Debug)]
pub struct DaemonConfig {
    pub node: Name,
    pub facts: FactsConfig,
    pub istio: IstioInstallation,
    pub probes: ProbeConfig,
    pub engine: EngineConfig,
    pub scope: ScopeConfig,
    pub journal: Option<JournalConfig>,
    /// The file of the inventory, which has the connections that `impact` evaluates. Without a file, the inventory is
    /// lost when the daemon stops.
    pub inventory: Option<PathBuf>,
    pub tape: Option<PathBuf>,
    pub listen: SocketAddr,
    pub socket: PathBuf,
    /// Whether to write Kubernetes Events. They go to the API server that the facts come from.
    pub events: bool,
    /// The settings of the OpenTelemetry export. `None` if no collector is configured.
    pub otlp: Option<OtlpConfig>,
}

/// The source of facts that the user chose with `--facts` or `--kube`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FactsSource {
    Files(Vec<PathBuf>),
    Cluster(ApiTarget),
}

/// The source of the daemon's facts, with the settings of the watch.
#[derive(Clone, Debug)]
pub enum FactsConfig {
    Files(Vec<PathBuf>),
    Cluster { target: ApiTarget, watch: Box<ClusterWatch> },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JournalConfig {
    pub target: JournalTarget,
    pub size: u64,
}

/// The connections that are traced.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ScopeConfig {
    All,
    /// Connections with an endpoint in these ranges. An empty list means all pods of this node: the podCIDRs of its
    /// Node object, and the addresses of its pods.
    Pods(Vec<IpNet>),
}

#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub enum ConfigError {
    #[error(
        "no facts are given; use --kube, or --facts FILE with the output of `kubectl get pods,services,... -o yaml`"
    )]
    NoFacts,
    #[error("--facts cannot be used with --kube")]
    FactsTwice,
    #[error("--pods=node requires --kube")]
    NodePodsWithoutKube,
    #[error("--events requires --kube")]
    EventsWithoutKube,
    #[error("--pod-cidr cannot be used with --scope all, which traces every address")]
    CidrWithScopeAll,
    #[error("--verdict-deadline {verdict:?} must not be longer than --stall-deadline {stall:?}")]
    Deadlines { verdict: Duration, stall: Duration },
    #[error("--node-name is empty; omit it to use the host's name")]
    EmptyNodeName,
    #[error(transparent)]
    Otlp(#[from] OtlpConfigError),
}

impl TryFrom<RunArgs> for DaemonConfig {
    type Error = ConfigError;

    fn try_from(args: RunArgs) -> Result<Self, ConfigError> {
        let RunArgs {
            facts,
            kube,
            pods,
            journal,
            journal_size,
            inventory,
            tape,
            listen,
            socket,
            node_name,
            pod_cidr,
            scope,
            cgroup,
            first_bytes,
            events,
            idle_probes,
            verdict_deadline,
            stall_deadline,
            istio_namespace,
            revisions,
            otlp,
            config: _,
        } = args;
        if verdict_deadline > stall_deadline {
            return Err(ConfigError::Deadlines { verdict: verdict_deadline, stall: stall_deadline });
        }
        let scope = match scope {
            TracedConnections::All if !pod_cidr.is_empty() => return Err(ConfigError::CidrWithScopeAll),
            TracedConnections::All => ScopeConfig::All,
            TracedConnections::Pods => ScopeConfig::Pods(pod_cidr),
        };
        let first_bytes = first_bytes == Switch::On;
        let events = events == Switch::On;
        let node = match node_name {
            Some(name) if name.trim().is_empty() => return Err(ConfigError::EmptyNodeName),
            Some(name) => name,
            None => process::host_name(),
        };
        let istio = IstioInstallation { namespace: istio_namespace, revisions };
        let facts = match FactsSource::new(facts, kube)? {
            FactsSource::Files(_) if pods == WatchedPods::Node => return Err(ConfigError::NodePodsWithoutKube),
            FactsSource::Files(_) if events => return Err(ConfigError::EventsWithoutKube),
            FactsSource::Files(paths) => FactsConfig::Files(paths),
            FactsSource::Cluster(target) => {
                let pods = match pods {
                    WatchedPods::All => PodScope::All,
                    WatchedPods::OnDemand => PodScope::OnDemand(node.clone()),
                    WatchedPods::Node => PodScope::Node(node.clone()),
                };
                // With facts on demand, most data from the API server arrives in list responses, so compressing them
                // pays off. The API server compresses ordinary lists but not streaming lists, so this mode turns
                // streaming off.
                let streaming = !matches!(pods, PodScope::OnDemand(_));
                let watch = ClusterWatch { istio: istio.clone(), pods, timing: ApiTiming::default(), streaming };
                FactsConfig::Cluster { target, watch: Box::new(watch) }
            }
        };
        Ok(Self {
            node: node.into(),
            facts,
            istio,
            probes: ProbeConfig { first_bytes, cgroup2: cgroup, idle: idle_probes, ..ProbeConfig::default() },
            engine: EngineConfig {
                verdict_deadline,
                stall_deadline,
                first_bytes,
                pods_of_all_nodes: pods != WatchedPods::Node,
                ..EngineConfig::default()
            },
            scope,
            journal: journal.map(|path| JournalConfig { target: journal_target(&path), size: journal_size.0 }),
            inventory,
            tape,
            listen,
            socket,
            events,
            otlp: OtlpConfig::new(otlp)?,
        })
    }
}

impl FactsConfig {
    /// Returns whether facts about other nodes are read only when a connection needs them.
    pub fn is_on_demand(&self) -> bool {
        matches!(self, Self::Cluster { watch, .. } if matches!(watch.pods, PodScope::OnDemand(_)))
    }
}

impl FactsSource {
    /// Chooses the source from `--facts` and `--kube`.
    pub fn new(facts: Vec<PathBuf>, kube: KubeArgs) -> Result<Self, ConfigError> {
        match kube_target(kube, facts.is_empty()) {
            Some(_) if !facts.is_empty() => Err(ConfigError::FactsTwice),
            None if facts.is_empty() => Err(ConfigError::NoFacts),
            None => Ok(Self::Files(facts)),
            Some(target) => Ok(Self::Cluster(target)),
        }
    }
}

/// Returns whether `socket` is the default path and does not exist. In that case, probably no daemon runs on this
/// machine.
pub fn has_no_daemon(socket: &Path) -> bool {
    socket == Path::new(DEFAULT_SOCKET) && !socket.exists()
}

/// Returns the API server through which a command reaches the daemons. If `--kube` is not given, behaves as if it were
/// given without a context name.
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

fn journal_target(path: &Path) -> JournalTarget {
    if path.as_os_str() == "-" { JournalTarget::Stdout } else { JournalTarget::File(path.to_owned()) }
}
