//! The arguments of each command. Their doc comments are the text of `--help`.

use super::filter_args::FilterArgs;
use crate::command::install::InstallFlags;
use crate::command::why::Subject;
use crate::command::{AnswerFormat, RecordFormat};
use crate::records::{Filter, StoreUrl};
use clap::builder::PossibleValuesParser;
use clap::{ArgGroup, Args, ValueEnum};
use jiff::{SignedDuration, Timestamp};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use tracer_istio::verdict::Class;
use tracer_program::daemon_args::CheckArgs;
use tracer_program::socket::DEFAULT_SOCKET;
use tracer_program::source::KubeArgs;

#[derive(Debug, Args)]
pub struct ObserveArgs {
    /// Show new flows until interrupted
    #[arg(short, long, conflicts_with_all = ["tape", "store"])]
    pub follow: bool,
    /// Show only the last N flows that pass the filters
    #[arg(long, value_name = "N")]
    pub last: Option<usize>,
    /// Show only flows after this time, such as 5m for five minutes ago, or 2026-11-23T10:00:00Z [default: all; with
    /// --store, 15 minutes before --until]
    #[arg(long, value_name = "TIME")]
    pub since: Option<TimeArg>,
    /// Show only flows before this time
    #[arg(long, value_name = "TIME", conflicts_with = "follow")]
    pub until: Option<TimeArg>,
    /// Include the kubelet's probes, metric scrapes and control plane traffic
    #[arg(long)]
    pub all: bool,
    /// Print one line per flow (compact), all details (wide), or the records as JSON
    #[arg(short, long, value_name = "FORMAT", default_value = "compact")]
    pub output: RecordFormat,
    #[command(flatten)]
    pub source: SourceArgs,
    #[command(flatten)]
    pub nodes: AllNodesArgs,
    #[command(flatten)]
    filter_args: FilterArgs,
    /// The values of `filter_args` in their order on the command line, which clap does not keep.
    #[arg(skip)]
    pub filters: Vec<Filter>,
}

/// A question about a possible call, many such questions from a file, or an observed flow.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("question").args(["flow", "batch", "from"]).required(true))]
pub struct ExplainArgs {
    /// Explain an observed flow. Its id is in the output of `why` and `observe -o json`. With --kube, this works for
    /// flows of all nodes
    #[arg(value_name = "FLOW_ID")]
    pub flow: Option<String>,
    /// Set the client: namespace/pod, or an IP
    #[arg(long, value_name = "NAMESPACE/POD|IP", requires = "to", help_heading = "Possible call")]
    pub from: Option<String>,
    /// Set the destination: IP:PORT, or [IPv6]:PORT
    #[arg(long, value_name = "IP:PORT", requires = "from", help_heading = "Possible call")]
    pub to: Option<String>,
    /// Set what the client sends first [default: show the result for each possible value]
    #[arg(long, value_name = "WHAT", requires = "from", help_heading = "Possible call")]
    pub send: Option<ClientProtocol>,
    /// Set the Host header, or :authority with http2
    #[arg(long, value_name = "HOST", requires = "send", help_heading = "Possible call")]
    pub host: Option<String>,
    /// Set the path of the request [default: /]
    #[arg(long, value_name = "PATH", requires = "send", help_heading = "Possible call")]
    pub path: Option<String>,
    /// Set the method of the HTTP request [default: GET]
    #[arg(long, value_name = "METHOD", requires = "send", help_heading = "Possible call")]
    pub method: Option<String>,
    /// Add a header to the HTTP request; may be repeated
    #[arg(long, value_name = "NAME: VALUE", requires = "send", value_parser = parse_header, help_heading = "Possible call")]
    pub header: Vec<(String, String)>,
    /// Set the server name in the TLS ClientHello
    #[arg(long, value_name = "NAME", requires = "send", help_heading = "Possible call")]
    pub sni: Option<String>,
    /// Set the ALPN protocols in the TLS ClientHello, separated by commas
    #[arg(long, value_name = "LIST", value_delimiter = ',', requires = "send", help_heading = "Possible call")]
    pub alpn: Vec<String>,
    /// Set the client's user ID. The sidecar does not capture connections of its own user
    #[arg(long, value_name = "UID", requires = "from", help_heading = "Possible call")]
    pub uid: Option<u32>,
    /// Answer the questions in this file, one per line. A line is a JSON object such as
    /// {"id":1,"from":"shop/web-0","to":"10.244.1.7:9300","send":"http","host":"10.244.1.7"}
    #[arg(long, value_name = "FILE|-")]
    pub batch: Option<PathBuf>,
    /// Read the cluster's objects from YAML or JSON, as `kubectl get -o yaml` prints it: a file, a directory, or - for
    /// stdin. May be repeated
    #[arg(long, value_name = "FILE|DIR|-", conflicts_with = "flow", help_heading = "Facts")]
    pub facts: Vec<PathBuf>,
    #[command(flatten, next_help_heading = "Facts")]
    pub kube: KubeArgs,
    /// Use only the istiod in this namespace. With the default, istiod is found in any namespace
    #[arg(long, value_name = "NAMESPACE", default_value = "istio-system", help_heading = "Facts")]
    pub istio_namespace: String,
    /// Read the mesh configuration of only these Istio revisions, separated by commas [default: all revisions]
    #[arg(long, value_name = "LIST", value_delimiter = ',', help_heading = "Facts")]
    pub revisions: Vec<String>,
    /// Connect to the daemon at this path
    #[arg(long, value_name = "PATH", default_value = DEFAULT_SOCKET, help_heading = "Facts")]
    pub socket: PathBuf,
    /// Read the record of FLOW_ID from this journal instead of asking the daemon. With -, read records from stdin
    #[arg(long, value_name = "FILE|-", conflicts_with_all = ["from", "batch", "socket", "kube"], help_heading = "Facts")]
    pub journal: Option<PathBuf>,
    /// Set the namespace of mesh-tracer's DaemonSet. Used only for FLOW_ID with --kube
    #[arg(long, value_name = "NAMESPACE", default_value = "mesh-tracer", help_heading = "Facts")]
    pub tracer_namespace: String,
    /// Print text (one line per answer with --batch), or one JSON object per line
    #[arg(short, long, value_name = "FORMAT", default_value = "text")]
    pub output: AnswerFormat,
    /// Exit with status 1 if an answer has one of these classes, separated by commas
    #[arg(long, value_name = "CLASS", value_delimiter = ',', value_parser = class_parser())]
    pub fail_on: Vec<String>,
}

#[derive(Debug, Args)]
pub struct WhyArgs {
    /// Explain only flows of this pod, workload or Service: namespace/name, or only the name if it is unique [default:
    /// all pods]
    #[arg(value_name = "POD|WORKLOAD|SERVICE")]
    pub subject: Option<Subject>,
    /// Include flows after this time, such as 5m for five minutes ago, or 2026-11-23T10:00:00Z [default: 15 minutes
    /// before --until]
    #[arg(long, value_name = "TIME")]
    pub since: Option<TimeArg>,
    /// Include flows before this time [default: now]
    #[arg(long, value_name = "TIME")]
    pub until: Option<TimeArg>,
    /// Include the kubelet's probes, metric scrapes and control plane traffic
    #[arg(long)]
    pub all: bool,
    /// Print text, or JSON in one line
    #[arg(short, long, value_name = "FORMAT", default_value = "text")]
    pub output: AnswerFormat,
    /// Exit with status 1 if a flow or a failed request has one of these classes, separated by commas
    #[arg(long, value_name = "CLASS", value_delimiter = ',', value_parser = [Class::Rejected.code(), Class::Undetermined.code()])]
    pub fail_on: Vec<String>,
    #[command(flatten)]
    pub source: SourceArgs,
    #[command(flatten)]
    pub nodes: AllNodesArgs,
}

/// A change of objects, or the question whether the mesh can be STRICT.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("change").args(["filename", "delete", "strict"]).required(true).multiple(true))]
pub struct ImpactArgs {
    /// Evaluate `kubectl apply` with these manifests: a file, a directory, or - for stdin; may be repeated
    #[arg(short, long, value_name = "FILE|DIR|-")]
    pub filename: Vec<PathBuf>,
    /// Evaluate the deletion of an object, as in --delete Service shop/web; may be repeated
    #[arg(long, num_args = 2, value_names = ["KIND", "NAMESPACE/NAME"])]
    pub delete: Vec<String>,
    /// Show for each namespace whether it can require mutual TLS today, and with which policies
    #[arg(long, conflicts_with_all = ["filename", "delete", "calls"])]
    pub strict: bool,
    /// Set the namespace of objects without one
    #[arg(short, long, value_name = "NAMESPACE", default_value = "default")]
    pub namespace: String,
    /// Evaluate the calls in this file instead of observed connections: one per line, as for `explain --batch`
    #[arg(long, value_name = "FILE|-", help_heading = "Source")]
    pub calls: Option<PathBuf>,
    /// Read connections from a file that `run --inventory` writes; may be repeated, to merge those of several nodes
    #[arg(long, value_name = "FILE", conflicts_with_all = ["calls", "socket", "journal", "tape", "store", "all_nodes"], help_heading = "Source")]
    pub inventory: Vec<PathBuf>,
    /// With --store, read only connections after this time
    #[arg(long, value_name = "TIME", default_value = "24h", help_heading = "Source")]
    pub since: TimeArg,
    #[command(flatten)]
    pub source: SourceArgs,
    #[command(flatten)]
    pub nodes: AllNodesArgs,
    #[command(flatten)]
    pub facts: FactsArgs,
    /// Print text or JSON
    #[arg(short, long, value_name = "FORMAT", default_value = "text")]
    pub output: AnswerFormat,
}

#[derive(Debug, Args)]
pub struct PageArgs {
    /// Serve the page on this loopback address. Port 0 chooses a free port
    #[arg(long, value_name = "ADDR:PORT", default_value = "127.0.0.1:0")]
    pub listen: SocketAddr,
    /// With --store, show only flows after this time [default: 1 hour before --until]
    #[arg(long, value_name = "TIME", help_heading = "Source")]
    pub since: Option<TimeArg>,
    /// With --store, show only flows before this time [default: now]
    #[arg(long, value_name = "TIME", help_heading = "Source")]
    pub until: Option<TimeArg>,
    #[command(flatten)]
    pub source: SourceArgs,
    #[command(flatten)]
    pub nodes: AllNodesArgs,
    #[command(flatten)]
    pub facts: FactsArgs,
}

/// The facts with which the impact of a change is evaluated.
#[derive(Debug, Args)]
pub struct FactsArgs {
    /// Read the cluster's objects from these files, to evaluate a change. `page` cannot read stdin [default: the same
    /// objects as the daemon or the tape]
    #[arg(long, value_name = "FILE|DIR|-", help_heading = "Facts")]
    pub facts: Vec<PathBuf>,
    /// Use only the istiod in this namespace. With the default, istiod is found in any namespace
    #[arg(long, value_name = "NAMESPACE", default_value = "istio-system", help_heading = "Facts")]
    pub istio_namespace: String,
    /// Read the mesh configuration of only these Istio revisions, separated by commas [default: all revisions]
    #[arg(long, value_name = "LIST", value_delimiter = ',', help_heading = "Facts")]
    pub revisions: Vec<String>,
}

#[derive(Debug, Args)]
pub struct ReplayArgs {
    /// Replay this tape written by `run --tape`, or - for stdin. Tapes of older versions work too
    #[arg(value_name = "TAPE")]
    pub tape: PathBuf,
}

#[derive(Debug, Args)]
#[command(mut_arg("kube", |flag| flag.help("Read the cluster of this kubeconfig context [default: the current context]")))]
pub struct InstallArgs {
    #[command(flatten)]
    pub kube: KubeArgs,
    /// Read no cluster, and use only the flags
    #[arg(long, alias = "ignore-cluster", conflicts_with = "kube")]
    pub offline: bool,
    #[command(flatten)]
    pub flags: InstallFlags,
}

// Only `--kube` selects the cluster, also in a pod: there, `check` alone examines the pod's node.
#[derive(Debug, Args)]
#[command(
    mut_arg("kube", |flag| flag.conflicts_with_all(["cgroup", "facts"]).help(
        "Check the cluster of this kubeconfig context instead of this node: whether the daemons can start, or, once \
         installed, whether each node is traced. Without CONTEXT, check the current context"
    )),
    mut_group("InstallFlags", |group| group.requires("kube"))
)]
pub struct CheckCommandArgs {
    #[command(flatten)]
    pub node: CheckArgs,
    #[command(flatten)]
    pub kube: KubeArgs,
    #[command(flatten)]
    pub flags: InstallFlags,
}

#[derive(Debug, Args)]
pub struct RbacArgs {
    /// Set the namespace of mesh-tracer
    #[arg(short, long, value_name = "NAMESPACE", default_value = "mesh-tracer")]
    pub namespace: String,
    /// Set the namespace of istiod and its ConfigMaps
    #[arg(long, value_name = "NAMESPACE", default_value = "istio-system")]
    pub istio_namespace: String,
    /// Also name the objects of these Istio revisions in rules of their own, separated by commas
    #[arg(long, value_name = "LIST", value_delimiter = ',', default_value = "default")]
    pub revisions: Vec<String>,
    /// Also allow writing Kubernetes Events, for `run --events`
    #[arg(long)]
    pub events: bool,
}

#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Connect to the daemon at this path
    #[arg(long, value_name = "PATH", default_value = DEFAULT_SOCKET, conflicts_with = "all_nodes", help_heading = "Source")]
    pub socket: PathBuf,
    #[command(flatten)]
    pub nodes: AllNodesArgs,
    /// Print text or JSON
    #[arg(short, long, value_name = "FORMAT", default_value = "text")]
    pub output: AnswerFormat,
}

#[derive(Debug, Args)]
pub struct SourceArgs {
    /// Connect to the daemon at this path
    #[arg(long, value_name = "PATH", default_value = DEFAULT_SOCKET, conflicts_with = "all_nodes", help_heading = "Source")]
    pub socket: PathBuf,
    /// Read this journal, with FILE.1 and FILE.failures, instead of asking the daemon. With -, read records from stdin
    #[arg(long, value_name = "FILE|-", conflicts_with_all = ["socket", "all_nodes"], help_heading = "Source")]
    pub journal: Option<PathBuf>,
    /// Replay a tape written by `run --tape` instead of asking the daemon
    #[arg(long, value_name = "FILE", conflicts_with_all = ["socket", "journal", "all_nodes"], help_heading = "Source")]
    pub tape: Option<PathBuf>,
    /// Read exported records from the VictoriaLogs at this address, such as http://victoria-logs:9428. It has the
    /// records of all nodes, even of deleted nodes (see docs/export.md)
    #[arg(long, value_name = "URL", conflicts_with_all = ["socket", "journal", "tape", "all_nodes"], help_heading = "Source")]
    pub store: Option<StoreUrl>,
    /// Add a header to requests to the store, such as credentials. May be repeated
    #[arg(long, value_name = "NAME: VALUE", env = "MESH_TRACER_STORE_HEADER", hide_env_values = true, value_parser = parse_header, help_heading = "Source")]
    pub store_header: Vec<(String, String)>,
}

#[derive(Debug, Args)]
pub struct AllNodesArgs {
    /// Ask the daemons of all nodes, by an exec into their pods. This is the default for `kubectl mesh-tracer` if no
    /// daemon runs on this machine
    #[arg(short = 'A', long, help_heading = "Source")]
    pub all_nodes: bool,
    /// Set the namespace of the DaemonSet, for --all-nodes
    #[arg(long, value_name = "NAMESPACE", default_value = "mesh-tracer", help_heading = "Source")]
    pub tracer_namespace: String,
    #[command(flatten)]
    pub kube: KubeArgs,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum ClientProtocol {
    /// An HTTP/1.1 request
    Http,
    /// HTTP/2 without TLS
    Http2,
    /// TLS of the application itself
    Tls,
    /// Neither HTTP nor TLS
    Tcp,
    /// Nothing: the server speaks first
    None,
}

/// A time such as `2026-11-23T10:00:00Z`, or how long ago it was, such as `5m`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TimeArg {
    At(Timestamp),
    Ago(SignedDuration),
}

impl ClientProtocol {
    /// Returns the text that stands for this protocol in `CallQuestion::send`.
    pub fn code(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Http2 => "http2",
            Self::Tls => "tls",
            Self::Tcp => "tcp",
            Self::None => "none",
        }
    }
}

impl FromStr for TimeArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Ok(time) = text.parse() {
            return Ok(Self::At(time));
        }
        match text.parse::<SignedDuration>() {
            Ok(ago) if !ago.is_negative() => Ok(Self::Ago(ago)),
            _ => Err("expected a time such as 2026-11-23T10:00:00Z, or how long ago, such as 5m".to_owned()),
        }
    }
}

impl TimeArg {
    /// Returns the point in time. `Ago` counts back from `now`.
    pub fn resolve(self, now: Timestamp) -> Timestamp {
        match self {
            Self::At(time) => time,
            Self::Ago(ago) => now.checked_sub(ago).unwrap_or(Timestamp::MIN),
        }
    }
}

fn class_parser() -> PossibleValuesParser {
    PossibleValuesParser::new(Class::ALL.iter().map(|class| class.code()))
}

/// Parses a header such as `x-user: ann`.
fn parse_header(text: &str) -> Result<(String, String), String> {
    match text.split_once(':') {
        Some((name, value)) if !name.trim().is_empty() => Ok((name.trim().to_owned(), value.trim().to_owned())),
        _ => Err("a header is NAME: VALUE, such as 'x-user: ann'".to_owned()),
    }
}
