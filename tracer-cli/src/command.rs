//! The commands of `mesh-tracer`, except `run` and the `check` of a node, which are in `tracer-daemon`.
//!
//! Each command gets its options in parsed form, writes its output to a writer, and returns a result that becomes the
//! exit status (see [`tracer_program::exit`]).

pub mod analyze;
pub mod check;
pub mod explain;
pub mod facts;
pub mod impact;
pub mod install;
pub mod observe;
pub mod page;
pub mod relay;
pub mod replay;
pub mod status;
pub mod version;
pub mod why;

mod batch;
mod text;

use clap::ValueEnum;

/// The output formats of commands that answer a question.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum AnswerFormat {
    Text,
    Json,
}

/// The output formats of records.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum RecordFormat {
    Compact,
    Wide,
    Json,
}
