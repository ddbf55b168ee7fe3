//! The arguments of `observe`.

use super::{AllNodesArgs, SourceArgs, TimeArg};
use crate::cli::filter_args::FilterArgs;
use crate::command::RecordFormat;
use crate::records::Filter;
use clap::Args;

#[derive(Debug, Args)]
pub struct ObserveArgs {
    /// Show new flows until interrupted
    #[arg(short, long, conflicts_with_all = ["tape", "store"])]
    pub follow: bool,
    /// Show only the last N flows that pass the filters
    #[arg(long, value_name = "N")]
    pub last: Option<usize>,
    /// Show only flows after this time, such as 5m or 1d ago, 2026-11-23, 20:16, or 2026-11-23T10:00:00+01:00. Without an offset, a time is UTC [default: all; with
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
