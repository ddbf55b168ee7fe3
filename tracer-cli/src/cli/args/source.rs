//! The arguments that name the source of records.

use crate::records::StoreUrl;
use clap::Args;
use std::path::PathBuf;
use tracer_program::socket::DEFAULT_SOCKET;
use tracer_program::source::KubeArgs;

#[derive(Debug, Args)]
pub struct SourceArgs {
    /// Connect to the daemon at this path
    #[arg(long, value_name = "PATH", default_value = DEFAULT_SOCKET, conflicts_with = "all_nodes", help_heading = "Source")]
    pub socket: PathBuf,
    /// Read this journal, with FILE.1 and FILE.failures, instead of asking the daemon. With -, read records from stdin.
    /// May be repeated, or be followed by further files
    #[arg(long, value_name = "FILE|-", conflicts_with_all = ["socket", "all_nodes"], help_heading = "Source")]
    pub journal: Vec<PathBuf>,
    /// Replay a tape written by `run --tape` instead of asking the daemon. With -, read it from stdin. May be repeated,
    /// or be followed by further files
    #[arg(long, value_name = "FILE", conflicts_with_all = ["socket", "journal", "all_nodes"], help_heading = "Source")]
    pub tape: Vec<PathBuf>,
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
    /// Ask the daemons of all nodes, by an exec into their pods. This is the default with --context or --kubeconfig,
    /// and for `kubectl mesh-tracer` or --kube if no daemon runs on this machine
    #[arg(short = 'A', long, alias = "all-namespaces", help_heading = "Source")]
    pub all_nodes: bool,
    /// Set the namespace of the DaemonSet, for --all-nodes
    #[arg(long, value_name = "NAMESPACE", default_value = "mesh-tracer", help_heading = "Source")]
    pub tracer_namespace: String,
    #[command(flatten)]
    pub kube: KubeArgs,
}

/// Parses a header such as `x-user: ann`.
pub(super) fn parse_header(text: &str) -> Result<(String, String), String> {
    // The name of a pseudo-header, such as `:authority`, begins with a colon.
    let colon = text.match_indices(':').map(|(position, _)| position).find(|position| *position > 0);
    match colon.map(|colon| (&text[..colon], &text[colon + 1..])) {
        Some((name, value)) if !name.trim().is_empty() => Ok((name.trim().to_owned(), value.trim().to_owned())),
        _ => Err("a header is NAME: VALUE, such as 'x-user: ann'".to_owned()),
    }
}
