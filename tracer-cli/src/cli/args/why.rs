//! The arguments of `why`.

use super::{AllNodesArgs, SourceArgs, TimeArg};
use crate::command::AnswerFormat;
use crate::command::why::Subject;
use clap::Args;
use tracer_istio::verdict::Class;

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
