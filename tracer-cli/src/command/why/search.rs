//! Reads the records that an answer needs from a source.

use super::flows::{SearchResult, SubjectFlows};
use super::subject::Subject;
use super::{journal_search, reconcile, tapes};
use crate::names::{ObjectName, near_matches};
use crate::records::names::RecordNames;
use crate::records::{JournalIndex, RecordSource, RecordStore, RecordStream, StreamEnd, StreamItem, TimeRange};
use anyhow::anyhow;
use jiff::Timestamp;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use tracer_api::{Backlog, Line, ObserveRequest, Record, SearchTexts};
use tracer_program::exit::CommandError;
use tracer_recording::record_cache::RecordCache;

/// The largest number of records in which similar names are searched.
const MAX_SEARCHED_FOR_NAMES: usize = 20_000;

/// A source that is searched several times.
#[derive(Debug)]
pub(super) struct SearchedSource<'s> {
    records: &'s RecordSource,
    /// Present if the source is journals.
    pub(super) journals: Option<JournalIndex>,
}

impl<'s> SearchedSource<'s> {
    pub(super) async fn open(records: &'s RecordSource) -> Result<Self, CommandError> {
        let journals =
            if let RecordSource::Journal(paths) = records { Some(JournalIndex::open(paths).await?) } else { None };
        Ok(Self { records, journals })
    }

    /// Returns the end of journals or tapes.
    pub(super) fn find_end(&self) -> Result<Option<Timestamp>, CommandError> {
        match self.records {
            RecordSource::Tape(paths) => tapes::find_end(paths),
            _ => Ok(self.journals.as_ref().and_then(|journals| journals.state.spans.whole()).map(|whole| whole.until)),
        }
    }
}

/// Returns the records of the subject. Narrows or widens `subject` by what the records show about its name.
pub(super) async fn read_subject(
    source: &SearchedSource<'_>,
    subject: &mut Subject,
    range: TimeRange,
) -> Result<SearchResult, CommandError> {
    let mut result = read_records(source, subject, range).await?;
    if subject.choose_reading(result.flows.matches()) {
        result = read_records(source, subject, range).await?;
    }
    let has_new_legs = subject.add_backend_legs(&result.flows.gateways.legs);
    if subject.add_backing_workloads(result.flows.backing_workloads()) || has_new_legs {
        // The subject is a Service, and the first search has found workloads behind it. That search missed calls that
        // went directly to a pod IP, because the record of such a call does not name the Service. Search again, now
        // also for these workloads. A gateway's calls to its backends do not name the host either.
        result = read_records(source, subject, range).await?;
    }
    result.flows.merge_reports();
    read_related(source, subject, range, &mut result.flows).await;
    Ok(result)
}

/// Returns whether the subject has a rejected flow or request in `range`. It reads no other records.
pub(super) async fn has_rejection(source: &SearchedSource<'_>, subject: &Subject, range: TimeRange) -> bool {
    let mut texts = subject.search_texts();
    texts.0.push(vec![r#""rejected""#.to_owned()]);
    let mut is_found = false;
    let check = |record: &Record| {
        is_found |= record.class == "rejected" && subject.is_in(&record.into());
        if is_found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    visit_records(source, texts, range, check).await;
    is_found
}

/// Returns the pods, workloads and Services of the records whose names are close to `name`.
pub(super) async fn find_similar_names(
    source: &SearchedSource<'_>,
    name: &ObjectName,
    range: TimeRange,
) -> Vec<String> {
    // A busy cluster has too many records to read them all. A typing error usually leaves the namespace or one end of
    // the name intact.
    let texts = name.readings().iter().flat_map(|reading| {
        let (start, end) = reading.name.split_at(reading.name.len() / 2);
        let namespace = reading.namespace.as_ref().map(|namespace| format!("\"{namespace}\""));
        [format!("\"{start}"), format!("{end}\"")].into_iter().chain(namespace)
    });
    let (mut known, mut count) = (BTreeSet::new(), 0);
    let collect = |record: &Record| {
        let names = RecordNames::from(record);
        let pods = names.ends().into_iter().flat_map(|end| [end.pod, end.workload].map(|name| end.namespace.zip(name)));
        known.extend(pods.chain([names.service()]).flatten().map(|(of, name)| (of.to_owned(), name.to_owned())));
        count += 1;
        if count < MAX_SEARCHED_FOR_NAMES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    visit_records(source, SearchTexts(vec![texts.collect()]), range, collect).await;
    near_matches(name, known.iter().map(|(namespace, name)| (&**namespace, &**name)))
}

/// Asks the servers' nodes about the failures that the client's node cannot explain. Behind a sidecar, the server's
/// node often knows the reason but not the client, so a search for the client misses its record.
async fn read_related(source: &SearchedSource<'_>, subject: &Subject, range: TimeRange, flows: &mut SubjectFlows) {
    let Some((servers, first)) = flows.unexplained_servers(subject) else { return };
    let since = first.checked_sub(reconcile::MAX_DISTANCE).unwrap_or(first);
    let names = servers.into_iter().map(|name| format!("{}\"", name.rsplit('/').next().unwrap_or(name)));
    let texts = SearchTexts(vec![
        vec![r#""reporter":"destination""#.to_owned()],
        vec![r#""class":"rejected""#.to_owned(), r#""scope":"failure""#.to_owned()],
        names.collect(),
    ]);
    let add = |record: &Record| {
        flows.add_related(subject, record);
        ControlFlow::Continue(())
    };
    visit_records(source, texts, TimeRange { since, ..range }, add).await;
}

/// Passes the records in `range` to `visit`, possibly more than once. Records without the `texts` may be left out.
///
/// It ends at the first error: these searches only add to an answer, whose own search has just read the same source.
async fn visit_records(
    source: &SearchedSource<'_>,
    texts: SearchTexts,
    range: TimeRange,
    mut visit: impl FnMut(&Record) -> ControlFlow<()>,
) {
    let mut visit =
        |record: &Record| if range.contains(record.time) { visit(record) } else { ControlFlow::Continue(()) };
    if let Some(journals) = &source.journals {
        return journal_search::search_lines(journals, &texts, range, visit);
    }
    let request =
        ObserveRequest { backlog: Backlog::All, texts, since: Some(range.since), ..ObserveRequest::default() };
    let Ok(mut stream) = RecordStream::open(&with_range(source.records, range), request).await else { return };
    stream.set_progress_filter(|_| false);
    loop {
        match stream.next().await {
            Ok(StreamItem::Line(line)) => {
                if matches!(&line.parsed, Ok(Line::Record(record)) if visit(record).is_break()) {
                    return;
                }
            }
            Ok(StreamItem::Status(_) | StreamItem::BacklogEnd) => {}
            Ok(StreamItem::End(_)) | Err(_) => return,
        }
    }
}

/// Returns the source for a search in `range`. Only a store has a time range of its own.
fn with_range(source: &RecordSource, TimeRange { since, until }: TimeRange) -> RecordSource {
    match source {
        RecordSource::Store(store) => RecordSource::Store(RecordStore { since, until, ..store.clone() }),
        other => other.clone(),
    }
}

async fn read_records(
    source: &SearchedSource<'_>,
    subject: &Subject,
    range: TimeRange,
) -> Result<SearchResult, CommandError> {
    if let Some(journals) = &source.journals {
        return journal_search::search_journals(journals, subject, range);
    }
    if let RecordSource::Tape(paths) = source.records {
        return tapes::search_tapes(paths, subject, range);
    }
    let texts = subject.search_texts();
    let request =
        ObserveRequest { backlog: Backlog::All, follow: false, texts, status: true, since: Some(range.since) };
    let mut stream = RecordStream::open_for(&with_range(source.records, range), request, subject.likely_pods()).await?;
    // Each report has a part: the client's node knows the route, and a gateway's node the backends.
    stream.keep_both_reports();
    // With `--all-nodes`, progress messages show rejected flows while some nodes have not answered yet. Limit these
    // messages to the flows of the subject.
    let wanted = subject.clone();
    stream.set_progress_filter(move |record| {
        record.traffic == "app" && range.contains(record.time) && wanted.is_in(&record.into())
    });
    let (mut result, mut cache) = (SearchResult::default(), RecordCache::default());
    loop {
        let try_add = |line: &str| {
            let add = |record: &Record, shape| {
                result.state.add_record(record, range);
                result.add_record(record, Some(shape), subject, range);
            };
            cache.read(line.as_bytes(), add).is_some()
        };
        match stream.next_unless(try_add).await? {
            StreamItem::Status(status) => result.state.add_status(status),
            StreamItem::Line(line) => {
                result.state.add_line(&line, range);
                result.add_line(&line, subject, range);
            }
            StreamItem::BacklogEnd => {}
            StreamItem::End(StreamEnd::Disconnected) => {
                return Err(CommandError::unavailable(anyhow!("{}", StreamEnd::Disconnected)));
            }
            StreamItem::End(end) => {
                result.state.add_end(&end);
                return Ok(result);
            }
        }
    }
}
