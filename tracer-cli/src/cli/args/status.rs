//! The arguments of `status` and `version`.

use super::AllNodesArgs;
use crate::command::AnswerFormat;
use clap::Args;
use std::path::PathBuf;
use tracer_program::socket::DEFAULT_SOCKET;

#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Connect to the daemon at this path
    #[arg(long, value_name = "PATH", default_value = DEFAULT_SOCKET, conflicts_with = "all_nodes", help_heading = "Source")]
    pub socket: PathBuf,
    #[command(flatten)]
    pub nodes: AllNodesArgs,
    /// The same as --tracer-namespace
    #[arg(short, long, value_name = "NAMESPACE", conflicts_with = "tracer_namespace", help_heading = "Source")]
    pub namespace: Option<String>,
    /// Print text or JSON
    #[arg(short, long, value_name = "FORMAT", default_value = "text")]
    pub output: AnswerFormat,
}
