//! The arguments of `observe`.

use super::{AllNodesArgs, GapArgs, SourceArgs, TimeArg};
use crate::cli::filter_args::FilterArgs;
use crate::command::RecordFormat;
use crate::records::Filter;
use clap::Args;
use tracer_istio::verdict::Class;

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
    /// With -o json, end with a line that has the gaps and the conclusion
    #[arg(long)]
    pub summary: bool,
    /// Exit with status 1 if a record that passes the filters has one of these classes, separated by commas, or if
    /// there is a gap
    #[arg(long, value_name = "CLASS", value_delimiter = ',', value_parser = [Class::Rejected.code(), Class::Undetermined.code()])]
    pub fail_on: Vec<String>,
    #[command(flatten)]
    pub gaps: GapArgs,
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
