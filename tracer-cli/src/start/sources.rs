//! Finds the records, the facts and the time range that the arguments name.

use crate::cli::{AllNodesArgs, GlobalArgs, SourceArgs, TimeArg};
use crate::names::NameScope;
use crate::records::{RecordSource, RecordStore, StdinCopy};
use anyhow::{Context, anyhow};
use jiff::{SignedDuration, Timestamp};
use std::collections::HashSet;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use tracer_objects::open_text;
use tracer_program::exit::CommandError;
use tracer_program::socket::{DEFAULT_SOCKET, has_no_daemon};
use tracer_program::source::{FactsSource, KubeArgs, api_server};
use tracer_system::clock;

/// Returns the source that the arguments name. The default is the daemon of this machine. See `is_remote` for when it is the daemons of
/// all nodes.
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
    if all_nodes || (journal.is_empty() && tape.is_empty() && is_remote(&kube, &socket, global)) {
        return RecordSource::AllNodes(api_server(kube), tracer_namespace);
    }
    match () {
        () if !journal.is_empty() => RecordSource::Journal(journal),
        () if !tape.is_empty() => RecordSource::Tape(tape),
        () => RecordSource::Socket(socket),
    }
}

/// Returns whether to ask the daemons of all nodes although the user did not pass `-A`.
///
/// `--context` and `--kubeconfig` name a cluster, and the daemon of this machine may belong to another one. With
/// `--kube`, and as the plugin `kubectl mesh-tracer`, the daemon of this machine is asked if there is one.
pub(super) fn is_remote(kube: &KubeArgs, socket: &Path, global: &GlobalArgs) -> bool {
    let is_default = socket == Path::new(DEFAULT_SOCKET);
    (is_default && kube.names_cluster())
        || ((global.as_plugin || (is_default && kube.kube.is_some())) && has_no_daemon(socket))
}

/// Returns the settings for the names in questions. `namespace` is the value of `-n`.
pub(super) fn name_scope(namespace: Option<String>, source: &FactsSource) -> NameScope {
    let context_namespace = match source {
        FactsSource::Cluster(target) => target.context_namespace(),
        FactsSource::Files(_) => None,
    };
    NameScope { namespace, context_namespace, ..NameScope::default() }
}

/// Replaces stdin and other pipes with copies in temporary files, for commands that read their source more than once.
pub(super) fn copy_stdin(mut source: RecordSource) -> Result<(RecordSource, Vec<StdinCopy>), CommandError> {
    let mut copies = Vec::new();
    if let RecordSource::Journal(paths) | RecordSource::Tape(paths) = &mut source {
        let mut known = HashSet::new();
        paths.retain(|path| known.insert(path.clone()));
        for path in paths.iter_mut().filter(|path| StdinCopy::is_needed(path)) {
            let copy = StdinCopy::create(path).context("cannot copy the recording to a temporary file; try a file");
            let (copy, file) = copy.map_err(CommandError::unavailable)?;
            copies.push(copy);
            *path = file;
        }
    }
    Ok((source, copies))
}

/// Copies the pipes among several journals, so that an empty one is noticed. A single journal is read as it arrives.
pub(super) fn copy_joined_pipes(source: RecordSource) -> Result<(RecordSource, Vec<StdinCopy>), CommandError> {
    match &source {
        RecordSource::Journal(paths) if paths.len() > 1 => copy_stdin(source),
        _ => Ok((source, Vec::new())),
    }
}

/// Returns the source of the facts, or `None` if no argument names one.
pub(super) fn find_facts(facts: Vec<PathBuf>, nodes: &AllNodesArgs) -> Result<Option<FactsSource>, CommandError> {
    let has_facts = !facts.is_empty() || nodes.kube.selects_cluster();
    let facts = has_facts.then(|| FactsSource::new(facts, nodes.kube.clone()));
    facts.transpose().map_err(CommandError::input)
}

/// Opens a file with questions, or stdin for `-`. Nothing is read yet.
pub(super) fn open_batch(path: &Path) -> Result<Box<dyn Read + Send>, CommandError> {
    if path.as_os_str() == "-" {
        return Ok(Box::new(io::stdin()));
    }
    let file = File::open(path).map_err(|error| {
        let path = path.display();
        CommandError::input(anyhow!("cannot read the questions {path}: {error}; try a file, or - for stdin"))
    })?;
    Ok(Box::new(file))
}

/// Returns the questions as UTF-8, whatever their encoding or compression. Waits for their first bytes.
pub(super) fn decode_batch(questions: Box<dyn Read + Send>) -> Result<impl Read, CommandError> {
    open_text(questions, u64::MAX).context("cannot read the questions").map_err(CommandError::input)
}

/// Returns the time range from `since` to `until`. If `since` is `None`, the range has the length `default`.
pub(super) fn resolve_range(
    since: Option<TimeArg>,
    until: Option<TimeArg>,
    default: SignedDuration,
) -> Result<(Timestamp, Timestamp), CommandError> {
    let (since, until) = TimeArg::resolve_range(since, until, default, clock::wall());
    if since > until {
        return Err(CommandError::input(anyhow!("--since {since} is later than the end of the time range, {until}")));
    }
    Ok((since, until))
}
