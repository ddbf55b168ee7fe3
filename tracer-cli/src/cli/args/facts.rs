//! The arguments that name the facts.

use clap::Args;
use std::path::PathBuf;

/// The facts with which the impact of a change is evaluated.
#[derive(Debug, Args)]
pub struct FactsArgs {
    /// Read the cluster's objects from these files, to evaluate a change. `page` cannot read stdin [default: the same
    /// objects as the daemon or the tape]
    #[arg(long, value_name = "FILE|DIR|-", num_args = 1.., help_heading = "Facts")]
    pub facts: Vec<PathBuf>,
    /// Use only the istiod in this namespace. With the default, istiod is found in any namespace
    #[arg(long, value_name = "NAMESPACE", default_value = "istio-system", help_heading = "Facts")]
    pub istio_namespace: String,
    /// Read the mesh configuration of only these Istio revisions, separated by commas [default: all revisions]
    #[arg(long, value_name = "LIST", value_delimiter = ',', help_heading = "Facts")]
    pub revisions: Vec<String>,
}
