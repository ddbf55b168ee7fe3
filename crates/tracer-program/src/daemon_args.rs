//! The arguments of `run` and `check`. Their doc comments are the text of `--help`, which is the same on every system.

use crate::otlp_args::OtlpArgs;
use crate::socket::DEFAULT_SOCKET;
use crate::source::KubeArgs;
use crate::values::{BudgetArg, FoldArg, SizeArg, parse_duration, parse_listen_address};
use clap::{Args, ValueEnum};
use ipnet::IpNet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

// The arguments of `run`. Each can also be set as a key in the configuration file, except `--config` and the hidden
// arguments.
#[derive(Debug, Args)]
pub struct RunArgs {
    /// Read the cluster's objects from YAML or JSON, as `kubectl get -o yaml` prints it: a file, a directory, or - for
    /// stdin. May be repeated
    #[arg(long, value_name = "FILE|DIR|-", num_args = 1..)]
    pub facts: Vec<PathBuf>,
    #[command(flatten)]
    pub kube: KubeArgs,
    /// Choose which pods --kube watches. `node`: only the pods of this node; other pods are known only from
    /// EndpointSlices. `on-demand`: also all pods in the namespaces that this node's connections use. `all`: every
    /// pod of the cluster
    #[arg(long, value_name = "PODS", default_value = "on-demand")]
    pub pods: WatchedPods,
    /// Write records as JSON lines to a file, or to stdout with - [default: no journal]
    #[arg(long, value_name = "FILE|-")]
    pub journal: Option<PathBuf>,
    /// Limit the size of the journal and its predecessor FILE.1 together. The failure journal, FILE.failures, takes up
    /// to a quarter of this size in addition
    #[arg(long, value_name = "SIZE", default_value = "256MiB")]
    pub journal_size: SizeArg,
    /// Fold the healthy repeats of a call into one record of the journal, which is written after at most this time.
    /// Failures are never folded. At most 10m
    #[arg(long, value_name = "DURATION|off", default_value = "off")]
    pub journal_fold: FoldArg,
    /// Stay within this much memory, including the eBPF maps. The daemon counts the sockets that do not fit instead of
    /// describing them. At least 64MiB [default: the limit of the daemon's cgroup, or else 512MiB]
    #[arg(long, value_name = "SIZE")]
    pub memory_limit: Option<SizeArg>,
    /// Keep the connections of the last 30 days in this file, for `impact` [default: only in memory]
    #[arg(long, value_name = "FILE")]
    pub inventory: Option<PathBuf>,
    /// Record all inputs for `mesh-tracer replay`, for example for a bug report. The file contains no payload, and its
    /// size is not limited
    #[arg(long, value_name = "FILE")]
    pub tape: Option<PathBuf>,
    /// Serve /metrics, /livez and /readyz on this address. An IPv6 address needs no brackets
    #[arg(long, value_name = "ADDR:PORT", default_value = "127.0.0.1:9464", value_parser = parse_listen_address)]
    pub listen: SocketAddr,
    /// Create the socket for `observe`, `why` and other commands at this path
    #[arg(long, value_name = "PATH", default_value = DEFAULT_SOCKET)]
    pub socket: PathBuf,
    /// Set the name of this node, as in the cluster [default: the host's name]
    #[arg(long, value_name = "NAME", env = "NODE_NAME")]
    pub node_name: Option<String>,
    /// Trace only pods with these addresses. May be repeated [default: the pods of this node, by their cgroups]
    #[arg(long, value_name = "CIDR")]
    pub pod_cidr: Vec<IpNet>,
    /// Trace only connections of pods, or all connections of the node
    #[arg(long, value_name = "SCOPE", default_value = "pods")]
    pub scope: TracedConnections,
    /// Set the mount point of the host's cgroup2 [default: as in /proc/self/mountinfo]
    #[arg(long, value_name = "PATH")]
    pub cgroup: Option<PathBuf>,
    /// Set the path of the node's conntrack statistics, which show a full table
    #[arg(long, value_name = "FILE", default_value = "/proc/net/stat/nf_conntrack")]
    pub conntrack_stats: PathBuf,
    /// Read the first bytes of each connection, to find the protocol and the Host, and the start of error answers.
    /// Without them, more verdicts are undetermined, and failed requests are not reported
    #[arg(long, value_name = "ON|OFF", default_value = "on")]
    pub first_bytes: Switch,
    /// Read the DNS questions of pods and the status of their answers, to report look-ups that fail. Only the names of
    /// failed look-ups are kept. `--first-bytes off` turns this off too
    #[arg(long, value_name = "ON|OFF", default_value = "on")]
    pub dns: Switch,
    /// Describe at most this many new sockets a second for each container, which can save up 15 seconds of them.
    /// Further healthy connections are only counted. With `off`, that happens only while the daemon is behind
    #[arg(long, value_name = "N|off", default_value = "2000")]
    pub pod_budget: BudgetArg,
    /// Set the time limit for a verdict, counted from when the connection is established. The verdict can come later if
    /// a proxy is still connecting, a pod is missing from the facts, or neither side has sent data
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = parse_duration)]
    pub verdict_deadline: Duration,
    /// Report a connection as stalled after this time without data
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_duration)]
    pub stall_deadline: Duration,
    /// Use only the istiod in this namespace. With the default, istiod is found in any namespace
    #[arg(long, value_name = "NAMESPACE", default_value = "istio-system")]
    pub istio_namespace: String,
    /// Read the mesh configuration of only these Istio revisions, separated by commas [default: all revisions]
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    pub revisions: Vec<String>,
    /// Write Kubernetes Events for repeated rejections, so that `kubectl describe` shows them. Requires --kube and the
    /// role of `rbac --events`
    #[arg(long, value_name = "ON|OFF", num_args = 0..=1, default_value = "off", default_missing_value = "on")]
    pub events: Switch,
    #[command(flatten)]
    pub otlp: OtlpArgs,
    /// Attach probes that do nothing, to measure the cost of attaching them
    #[arg(long, hide = true)]
    pub idle_probes: bool,
    /// Read settings from a TOML file, whose keys have the names of these flags. Flags have priority
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub struct CheckArgs {
    /// Set the mount point of the host's cgroup2 [default: as in /proc/self/mountinfo]
    #[arg(long, value_name = "PATH")]
    pub cgroup: Option<PathBuf>,
    /// Set the name of this node in the facts [default: the host's name]
    #[arg(long, value_name = "NAME", env = "NODE_NAME")]
    pub node_name: Option<String>,
    /// Check whether these facts are readable: a file, a directory, or - for stdin. May be repeated
    #[arg(long, value_name = "FILE|DIR|-", num_args = 1..)]
    pub facts: Vec<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum TracedConnections {
    Pods,
    All,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum WatchedPods {
    OnDemand,
    All,
    Node,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Switch {
    On,
    Off,
}
