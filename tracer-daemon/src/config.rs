//! The settings of the daemon. `tracer-cli` reads them from the command line and the config file. This module
//! validates them before the daemon opens any file or socket.

mod export;

pub use export::{Collector, ExportConfig, OtlpConfig, OtlpConfigError};

use crate::memory_plan::{self, MemoryPlan};
use ipnet::IpNet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tracer_engine::EngineConfig;
use tracer_istio::net::Name;
use tracer_kube::watch::{ApiTarget, ApiTiming, ClusterWatch, PodScope};
use tracer_objects::IstioInstallation;
use tracer_probes::ProbeConfig;
use tracer_program::daemon_args::{RunArgs, Switch, TracedConnections, WatchedPods};
use tracer_program::source::{FactsSource, SourceError};
use tracer_program::values::FoldArg;
use tracer_recording::aggregate::LONGEST_DELAY;
use tracer_system::memory_limit::find_memory_limit;
use tracer_system::process;

const _: () = assert!(FoldArg::LONGEST.as_secs() <= LONGEST_DELAY.as_secs());

#[derive(Clone, Debug)]
pub struct DaemonConfig {
    pub node: Name,
    pub facts: FactsConfig,
    pub istio: IstioInstallation,
    pub probes: ProbeConfig,
    /// The node's `/proc/net/stat/nf_conntrack`.
    pub conntrack_stats: PathBuf,
    pub engine: EngineConfig,
    pub memory: MemoryPlan,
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
    pub otlp: ExportConfig,
}

/// The source of the daemon's facts. For a cluster, it includes the settings for watching the API server.
#[derive(Clone, Debug)]
pub enum FactsConfig {
    Files(Vec<PathBuf>),
    Cluster { target: ApiTarget, watch: Box<ClusterWatch> },
}

/// The destination of a journal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum JournalTarget {
    /// Written as `-` on the command line.
    Stdout,
    File(PathBuf),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JournalConfig {
    pub target: JournalTarget,
    pub size: u64,
    /// The longest time for which healthy repeats wait in a fold. `None` if each gets a record of its own.
    pub fold: Option<Duration>,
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
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error("--pods=node requires --kube")]
    NodePodsWithoutKube,
    #[error("--events requires --kube")]
    EventsWithoutKube,
    #[error("--pod-cidr cannot be used with --scope all, which traces every address")]
    CidrWithScopeAll,
    #[error("--verdict-deadline {verdict:?} must not be longer than --stall-deadline {stall:?}")]
    Deadlines { verdict: Duration, stall: Duration },
    #[error("--memory-limit must be at least {}MiB", memory_plan::MIN_LIMIT >> 20)]
    SmallMemoryLimit,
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
            journal_fold,
            memory_limit,
            inventory,
            tape,
            listen,
            socket,
            node_name,
            pod_cidr,
            scope,
            cgroup,
            conntrack_stats,
            first_bytes,
            dns,
            pod_budget,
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
        let limit = match memory_limit {
            Some(limit) if limit.0 < memory_plan::MIN_LIMIT => return Err(ConfigError::SmallMemoryLimit),
            Some(limit) => limit.0,
            None => find_memory_limit().unwrap_or(memory_plan::DEFAULT_LIMIT),
        };
        let memory = MemoryPlan { limit };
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
                // With facts on demand, most data from the API server arrives in list responses, so compression pays
                // off. The API server compresses ordinary lists but not streaming lists, so turn streaming off in this
                // mode.
                let streaming = !matches!(pods, PodScope::OnDemand(_));
                let (timing, gateway_node) = (ApiTiming::default(), Some(node.clone()));
                let watch = ClusterWatch { istio: istio.clone(), pods, timing, streaming, gateway_node };
                FactsConfig::Cluster { target, watch: Box::new(watch) }
            }
        };
        Ok(Self {
            node: node.into(),
            facts,
            istio,
            probes: ProbeConfig {
                first_bytes,
                dns: dns == Switch::On,
                pod_budget: pod_budget.0,
                cgroup2: cgroup,
                idle: idle_probes,
                max_sockets: memory.max_sockets(),
                ..ProbeConfig::default()
            },
            conntrack_stats,
            engine: EngineConfig {
                verdict_deadline,
                stall_deadline,
                first_bytes,
                pods_of_all_nodes: pods != WatchedPods::Node,
                ..EngineConfig::default()
            },
            memory,
            scope,
            journal: journal.map(|path| JournalConfig {
                target: journal_target(&path),
                size: journal_size.0,
                fold: journal_fold.0,
            }),
            inventory,
            tape,
            listen,
            socket,
            events,
            otlp: ExportConfig::new(otlp)?,
        })
    }
}

impl FactsConfig {
    /// Returns whether facts about other nodes are read only when a connection needs them.
    pub fn is_on_demand(&self) -> bool {
        matches!(self, Self::Cluster { watch, .. } if matches!(watch.pods, PodScope::OnDemand(_)))
    }
}

fn journal_target(path: &Path) -> JournalTarget {
    if path.as_os_str() == "-" { JournalTarget::Stdout } else { JournalTarget::File(path.to_owned()) }
}
