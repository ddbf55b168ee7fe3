//! Finds the records, the facts and the time range that the arguments name.

use crate::cli::{AllNodesArgs, GlobalArgs, SourceArgs, TimeArg};
use crate::records::{RecordSource, RecordStore, StdinCopy};
use anyhow::{Context, anyhow};
use jiff::{SignedDuration, Timestamp};
use std::fs::File;
use std::path::{Path, PathBuf};
use tracer_program::exit::CommandError;
use tracer_program::socket::has_no_daemon;
use tracer_program::source::{FactsSource, api_server};
use tracer_system::clock;

/// The default length of the time range for `why` and `observe --store`.
pub(super) const DEFAULT_RANGE: SignedDuration = SignedDuration::from_mins(15);

/// Returns the source that the arguments name. The default is the daemon of this machine. If this machine has no daemon
/// and the program runs as the plugin `kubectl mesh-tracer`, the default is the daemons of all nodes.
///
/// `since` and `until` are the time range to read from a store.
pub(super) fn record_source(
    source: SourceArgs,
    nodes: AllNodesArgs,
    (since, until): (Timestamp, Timestamp),
    global: &GlobalArgs,
) -> RecordSource {
    let AllNodesArgs { all_nodes, tracer_namespace, kube } = nodes;
    let SourceArgs { socket, journal, tape, store, store_header: headers } = source;
    if let Some(url) = store {
        return RecordSource::Store(RecordStore { url, headers, since, until });
    }
    let has_no_source = || global.as_plugin && journal.is_none() && tape.is_none() && has_no_daemon(&socket);
    if all_nodes || has_no_source() {
        return RecordSource::AllNodes(api_server(kube), tracer_namespace);
    }
    journal.map(RecordSource::Journal).or(tape.map(RecordSource::Tape)).unwrap_or(RecordSource::Socket(socket))
}

/// Replaces stdin with a copy in a temporary file, for commands that read their source more than once.
pub(super) fn copy_stdin(source: RecordSource) -> Result<(RecordSource, Option<StdinCopy>), CommandError> {
    match source {
        RecordSource::Journal(path) if StdinCopy::is_needed(&path) => {
            let copy =
                StdinCopy::create(&path).context("cannot copy the journal to a temporary file; try --journal FILE");
            let (copy, path) = copy.map_err(CommandError::unavailable)?;
            Ok((RecordSource::Journal(path), Some(copy)))
        }
        source => Ok((source, None)),
    }
}

/// Returns the source of the facts, or `None` if no argument names one.
pub(super) fn find_facts(facts: Vec<PathBuf>, nodes: &AllNodesArgs) -> Result<Option<FactsSource>, CommandError> {
    let has_facts = !facts.is_empty() || nodes.kube.kube.is_some();
    let facts = has_facts.then(|| FactsSource::new(facts, nodes.kube.clone()));
    facts.transpose().map_err(CommandError::input)
}

pub(super) fn open_batch(path: &Path) -> Result<File, CommandError> {
    File::open(path).map_err(|error| {
        let path = path.display();
        CommandError::input(anyhow!("cannot read the questions {path}: {error}; try a file, or - for stdin"))
    })
}

/// Returns the time range from `since` to `until`. If `since` is `None`, the range has the length `default`.
pub(super) fn resolve_range(
    since: Option<TimeArg>,
    until: Option<TimeArg>,
    default: SignedDuration,
) -> Result<(Timestamp, Timestamp), CommandError> {
    let now = clock::wall();
    let until = until.map_or(now, |until| until.resolve(now));
    let since = since.map_or_else(|| TimeArg::Ago(default).resolve(until), |since| since.resolve(now));
    if since > until {
        return Err(CommandError::input(anyhow!("--since {since} is later than the end of the time range, {until}")));
    }
    Ok((since, until))
}
