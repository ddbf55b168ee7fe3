//! The arguments of each command. Their doc comments are the text of `--help`.

mod analyze;
mod explain;
mod facts;
mod gaps;
mod impact;
mod install;
mod observe;
mod page;
mod replay;
mod source;
mod status;
mod time;
mod why;

pub use analyze::AnalyzeArgs;
pub use explain::{ClientProtocol, ExplainArgs};
pub use facts::FactsArgs;
pub use gaps::GapArgs;
pub use impact::ImpactArgs;
pub use install::{CheckCommandArgs, InstallArgs, RbacArgs};
pub use observe::ObserveArgs;
pub use page::PageArgs;
pub use replay::ReplayArgs;
pub use source::{AllNodesArgs, SourceArgs};
pub use status::StatusArgs;
pub use time::TimeArg;
pub use why::WhyArgs;
