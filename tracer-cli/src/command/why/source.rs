//! Answers the library's questions from daemons, journals, tapes or a store.

use super::journal_search;
use super::tapes::SearchedTapes;
use crate::client::idle_relays::IdleRelays;
use crate::client::{DaemonClient, SilentNodes, is_unknown_request};
use crate::records::{
    JournalIndex, RecordSource, RecordStore, RecordStream, StreamEnd, StreamItem, find_deleted_namespaces, tape_answers,
};
use anyhow::anyhow;
use jiff::Timestamp;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::ops::ControlFlow;
use std::time::Duration;
use tracer_api::{
    Backlog, FixReport, Line, NameQuery, ObserveRequest, PathObject, PathSurvey, PodPlaces, PublicCode, Record,
    SearchTexts, SurveyQuery,
};
use tracer_engine::record::Traffic;
use tracer_istio::net::Name;
use tracer_kube::proxies::{ChangedObject, ProxyReader};
use tracer_program::exit::CommandError;
use tracer_proxy::{ObjectChanges, ProxyPod, ProxyQuestion, ProxyReport, WitnessError};
use tracer_recording::record_cache::RecordCache;
use tracer_why::records::{RecordOrigin, SourceState, TimeRange};
use tracer_why::reports::{SearchResult, Subject, SubjectError};
use tracer_why::source::{SourceLapses, WhySource};

/// A source that is searched several times.
#[derive(Debug)]
pub(crate) struct SearchedSource<'s> {
    records: &'s RecordSource,
    /// Present if the source is journals.
    pub(crate) journals: Option<JournalIndex>,
    /// Present if the source is tapes.
    tapes: Option<SearchedTapes<'s>>,
    /// Present unless the source is a recording.
    daemons: Option<DaemonClient>,
    /// The longest wait for each step of asking the proxies.
    patience: Duration,
    lapses: RefCell<SourceLapses>,
}

impl<'s> SearchedSource<'s> {
    pub(crate) async fn open(records: &'s RecordSource, patience: Duration) -> Result<Self, CommandError> {
        let journals =
            if let RecordSource::Journal(paths) = records { Some(JournalIndex::open(paths).await?) } else { None };
        let tapes = if let RecordSource::Tape(paths) = records { Some(SearchedTapes::new(paths)) } else { None };
        let mut daemons = records.daemons().await?;
        if let Some(DaemonClient::AllNodes(nodes)) = &mut daemons {
            (nodes.silent, nodes.idle) = (SilentNodes::remembering(), IdleRelays::keeping());
        }
        Ok(Self { records, journals, tapes, daemons, patience, lapses: RefCell::default() })
    }

    /// Returns the time from the beginning to the end of journals or tapes.
    pub(crate) fn find_span(&self) -> Result<Option<TimeRange>, CommandError> {
        match &self.tapes {
            Some(tapes) => tapes.find_span(),
            None => Ok(self.journals.as_ref().and_then(|journals| journals.state.spans.whole())),
        }
    }

    async fn read_stream(&self, subject: &Subject, range: TimeRange) -> Result<SearchResult, CommandError> {
        let texts = subject.search_texts();
        let request =
            ObserveRequest { backlog: Backlog::All, follow: false, texts, status: true, since: Some(range.since) };
        let mut stream = RecordStream::open_for(
            &with_range(self.records, range),
            request,
            subject.likely_pods(),
            self.daemons.as_ref(),
        )
        .await?;
        // Each report has a part: the client's node knows the route, and a gateway's node the backends.
        stream.keep_both_reports();
        // With `--all-nodes`, progress messages show rejected flows while some nodes have not answered yet. Limit these
        // messages to the flows of the subject.
        let wanted = subject.clone();
        stream.set_progress_filter(move |record| {
            record.traffic == Traffic::App.code() && range.contains(record.time) && wanted.is_in(&record.into())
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

    fn note_error(&self, error: &dyn Display) {
        self.lapses.borrow_mut().first_error.get_or_insert_with(|| error.to_string());
    }

    fn proxy_reader(&self) -> Option<ProxyReader> {
        if let Some(DaemonClient::AllNodes(nodes)) = &self.daemons { Some(nodes.proxy_reader()) } else { None }
    }
}

impl WhySource for SearchedSource<'_> {
    type Error = CommandError;

    fn refuse(error: SubjectError) -> CommandError {
        CommandError::input(error)
    }

    fn origin(&self) -> &dyn RecordOrigin {
        self.records
    }

    fn find_end(&self) -> Result<Option<Timestamp>, CommandError> {
        Ok(self.find_span()?.map(|span| span.until))
    }

    async fn read_records(&self, subject: &Subject, range: TimeRange) -> Result<SearchResult, CommandError> {
        if let Some(journals) = &self.journals {
            return journal_search::search_journals(journals, subject, range);
        }
        if let Some(tapes) = &self.tapes {
            return tapes.search(subject, range);
        }
        let result = self.read_stream(subject, range).await.inspect_err(|error| self.note_error(error))?;
        result.state.missing_nodes.iter().for_each(|message| self.note_error(message));
        Ok(result)
    }

    async fn visit_records(
        &self,
        texts: SearchTexts,
        range: TimeRange,
        visit: &mut dyn FnMut(&Record) -> ControlFlow<()>,
    ) {
        let mut visit =
            |record: &Record| if range.contains(record.time) { visit(record) } else { ControlFlow::Continue(()) };
        if let Some(journals) = &self.journals {
            return journal_search::search_lines(journals, &texts, range, visit);
        } else if let Some(tapes) = &self.tapes {
            return tapes.visit_records(&texts, visit);
        }
        let request =
            ObserveRequest { backlog: Backlog::All, texts, since: Some(range.since), ..ObserveRequest::default() };
        let opened =
            RecordStream::open_for(&with_range(self.records, range), request, None, self.daemons.as_ref()).await;
        let Ok(mut stream) = opened.inspect_err(|error| self.note_error(error)) else { return };
        stream.set_progress_filter(|_| false);
        loop {
            match stream.next().await {
                Ok(StreamItem::Line(line)) => {
                    if matches!(&line.parsed, Ok(Line::Record(record)) if visit(record).is_break()) {
                        return;
                    }
                }
                Ok(StreamItem::Status(_) | StreamItem::BacklogEnd) => {}
                Ok(StreamItem::End(end @ (StreamEnd::Disconnected | StreamEnd::MissingNodes(_)))) => {
                    return self.note_error(&end);
                }
                Ok(StreamItem::End(_)) => return,
                Err(error) => return self.note_error(&error),
            }
        }
    }

    fn search_peers(&self, subject: &Subject, range: TimeRange, state: &mut SourceState) -> Result<(), CommandError> {
        self.journals.iter().try_for_each(|journals| journal_search::search_peers(journals, subject, range, state))
    }

    async fn fix_flows(&self, groups: &[Vec<String>]) -> Result<Vec<FixReport>, CommandError> {
        match (&self.daemons, self.records) {
            (Some(daemons), _) => Ok(daemons.fix_flows(groups, &self.records.cluster_flags()).await),
            (None, RecordSource::Tape(paths)) => tape_answers::fix_flows(paths, groups),
            (None, _) => {
                let why = "records have no facts; ask the running daemon, or use `mesh-tracer explain` with --facts or --kube";
                Ok(vec![FixReport::unknown(why.to_owned()); groups.len()])
            }
        }
    }

    async fn locate_pods(&self, names: Vec<NameQuery>) -> Result<Option<PodPlaces>, String> {
        let Some(daemons) = &self.daemons else { return Ok(None) };
        daemons.locate_pods(names).await
    }

    async fn find_deleted_namespaces(&self, namespaces: BTreeSet<Name>) -> BTreeSet<Name> {
        find_deleted_namespaces(self.records, self.daemons.as_ref(), namespaces).await
    }

    async fn survey(&self, query: &SurveyQuery, nodes: &BTreeSet<Name>) -> Option<PathSurvey> {
        let Some(daemons) = &self.daemons else { return self.tapes.as_ref()?.survey(query) };
        let mut all = None::<PathSurvey>;
        for answer in daemons.survey(query, nodes).await {
            match answer {
                Ok(survey) => all.get_or_insert_default().merge(survey),
                Err(error) if is_unknown_request(&error) => self.lapses.borrow_mut().has_old_daemon = true,
                Err(error) => self.note_error(&error),
            }
        }
        all
    }

    fn lapses(&self) -> SourceLapses {
        self.lapses.borrow().clone()
    }

    fn has_cluster(&self) -> bool {
        self.proxy_reader().is_some()
    }

    async fn list_proxies(&self, names: &[String]) -> Vec<Result<Vec<ProxyPod>, WitnessError>> {
        let names: Vec<_> = names.iter().map(|name| name.split_once('/').unwrap_or(("", name))).collect();
        let Some(reader) = self.proxy_reader() else { return Vec::new() };
        reader.list_proxy_pods(&names, self.patience).await
    }

    async fn read_proxies(&self, questions: &[ProxyQuestion]) -> Vec<ProxyReport> {
        let Some(reader) = self.proxy_reader() else { return Vec::new() };
        reader.read(questions, self.patience).await
    }

    async fn read_changes(&self, objects: &[PathObject]) -> Vec<Result<ObjectChanges, WitnessError>> {
        let objects =
            objects.iter().map(|own| ChangedObject { kind: &own.kind, namespace: &own.namespace, name: &own.name });
        let Some(reader) = self.proxy_reader() else { return Vec::new() };
        reader.read_changes(&objects.collect::<Vec<_>>(), self.patience).await
    }
}

/// Returns the source for a search in `range`. Only a store has a time range of its own.
fn with_range(source: &RecordSource, TimeRange { since, until }: TimeRange) -> RecordSource {
    match source {
        RecordSource::Store(store) => RecordSource::Store(RecordStore { since, until, ..store.clone() }),
        other => other.clone(),
    }
}
