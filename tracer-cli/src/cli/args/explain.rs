//! The arguments of `explain`.

use super::source::parse_header;
use crate::command::AnswerFormat;
use clap::builder::PossibleValuesParser;
use clap::{ArgGroup, Args, ValueEnum};
use std::path::PathBuf;
use tracer_istio::verdict::Class;
use tracer_program::socket::DEFAULT_SOCKET;
use tracer_program::source::KubeArgs;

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

fn class_parser() -> PossibleValuesParser {
    PossibleValuesParser::new(Class::ALL.iter().map(|class| class.code()))
}
