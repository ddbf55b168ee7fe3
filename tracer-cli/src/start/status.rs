//! Starts `status` and `version`.

use super::process::{block_on, stdout};
use super::sources::record_source;
use crate::cli::{GlobalArgs, SourceArgs, StatusArgs};
use crate::command::AnswerFormat;
use crate::command::status::status;
use crate::command::version::version;
use crate::records::RecordSource;
use jiff::Timestamp;
use tracer_program::exit::{CommandAnswer, CommandError};

pub(super) fn run_status(args: StatusArgs, global: &GlobalArgs) -> Result<CommandAnswer, CommandError> {
    let (source, format) = daemon_source(args, global);
    block_on(status(&source, format, &mut stdout(global)))
}

pub(super) fn run_version(args: StatusArgs, global: &GlobalArgs) -> Result<CommandAnswer, CommandError> {
    let (source, format) = daemon_source(args, global);
    block_on(version(&source, format, &mut stdout(global)))
}

/// Returns the daemons to ask, and the format of the answer.
fn daemon_source(args: StatusArgs, global: &GlobalArgs) -> (RecordSource, AnswerFormat) {
    let StatusArgs { socket, mut nodes, namespace, output } = args;
    nodes.tracer_namespace = namespace.unwrap_or(nodes.tracer_namespace);
    let source = SourceArgs { socket, journal: Vec::new(), tape: Vec::new(), store: None, store_header: Vec::new() };
    (record_source(source, nodes, (Timestamp::MIN, Timestamp::MAX), global), output)
}
