//! `mesh-tracer observe`: shows flows and failed requests, live or recorded.

mod doubts;
mod record_text;

use super::text::count;
use super::{ClassGuard, RecordFormat};
use crate::records::{Filters, RecordSource, RecordStream, StreamEnd, StreamItem};
use doubts::FlowDoubts;
use jiff::Timestamp;
use record_text::{compact_line, wide_block};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::{self, Write};
use tracer_api::{
    Backlog, Code, Coverage, Gap, GuardStatus, Line, Loss, ObserveConclusion, ObserveRequest, PublicCode, Record,
    VERSION,
};
use tracer_engine::record::{Reporter, Traffic};
use tracer_istio::gap::GapKind;
use tracer_istio::verdict::Class;
use tracer_program::exit::CommandError;
use tracer_why::records::{
    RecordOrigin, RecordStanding, RecordedGaps, SourceLine, SourceState, TimeQuestion, TimeRange, UnreadableGateways,
    find_complete_since,
};

#[derive(Debug)]
pub struct ObserveOptions {
    pub source: RecordSource,
    pub follow: bool,
    /// How many of the newest flows to show from the backlog. `None` means all.
    pub last: Option<usize>,
    pub since: Option<Timestamp>,
    pub until: Option<Timestamp>,
    /// The present, if `since` counts back from it. Without `until`, a recording must then reach this time.
    pub now: Option<Timestamp>,
    /// Whether to show the kubelet's probes, metric scrapes and control plane traffic too.
    pub all: bool,
    pub filters: Filters,
    pub format: RecordFormat,
    /// The width of compact lines.
    pub columns: usize,
    pub guard: ClassGuard,
}

/// What `observe` showed and left out, and what it concludes.
#[derive(Clone, Debug)]
pub struct ObserveSummary {
    counts: ShownCounts,
    source: SourceState,
    pub end: StreamEnd,
    pub conclusion: ObserveConclusion,
    pub status: GuardStatus,
}

#[derive(Clone, Debug, Default)]
struct ShownCounts {
    shown: u64,
    /// The number of flows that the shown records stand for. One record can stand for many similar flows.
    flows: u64,
    /// The numbers of failed requests that the shown failures stand for, as the clients' nodes and the servers' nodes
    /// report them. Both may report the same requests.
    requests: [u64; 2],
    /// The number of flows and requests that were left out, because they are kubelet probes, metric scrapes or
    /// control plane traffic.
    hidden: u64,
}

/// The state of `observe` while it reads.
struct Observer<'o> {
    options: &'o ObserveOptions,
    source: SourceState,
    counts: ShownCounts,
    /// The filters that choose pods, addresses and ports.
    subject: Filters,
    /// Those of `subject` that no record has met. `None` until a record passes `subject`.
    unmet: Option<Filters>,
    /// The classes of the records with a problem that pass the filters, also of those that `--last` leaves out.
    classes: BTreeSet<Code>,
    doubts: FlowDoubts,
    open_outcome: Option<Gap>,
    has_flow_losses: bool,
    unreadable: UnreadableGateways,
    gaps: RecordedGaps,
    /// With `--last N`, the newest N records wait here until the backlog ends, by their time and their number.
    pending: BTreeMap<(Timestamp, u64), (Box<Record>, String)>,
    selected: u64,
    is_output_closed: bool,
}

/// Writes records to `out` until the source ends or the future `interrupted` completes. Returns the summary without
/// printing it.
pub async fn observe(
    options: ObserveOptions,
    out: &mut (impl Write + ?Sized),
    interrupted: impl Future<Output = ()>,
) -> Result<ObserveSummary, CommandError> {
    let mut stream = RecordStream::open(&options.source, options.request()).await?;
    let mut interrupted = std::pin::pin!(interrupted);
    let mut observer = Observer::new(&options);
    let mut limit = options.last;
    let end = loop {
        let item = tokio::select! {
            biased;
            () = &mut interrupted => break None,
            item = stream.next() => item?,
        };
        match item {
            StreamItem::Status(status) => observer.source.add_status(status),
            StreamItem::Line(line) => {
                observer.add_line(line, limit);
                if limit.is_none() {
                    observer.write_pending(false, out)?;
                }
            }
            StreamItem::BacklogEnd => {
                observer.write_pending(true, out)?;
                limit = None;
            }
            StreamItem::End(end) => break Some(end),
        }
    };
    observer.write_pending(true, out)?;
    if end.is_none() {
        observer.source.missing_nodes.extend(stream.missing_nodes());
    }
    Ok(observer.finish(end, stream.count_tape_nodes(options.range())))
}

impl ObserveOptions {
    fn is_guard(&self) -> bool {
        !self.guard.fail_on.is_empty()
    }

    fn request(&self) -> ObserveRequest {
        let needs_backlog = !self.follow || self.last.is_some() || self.since.is_some();
        // A guard also needs the records that show that its subject exists.
        let filters = if self.is_guard() { &self.filters.of_subject() } else { &self.filters };
        ObserveRequest {
            backlog: if needs_backlog { Backlog::All } else { Backlog::None },
            follow: self.follow,
            texts: filters.search_texts(matches!(self.source, RecordSource::AllNodes(..))),
            status: true,
            since: self.since.or(self.source.default_since()),
        }
    }

    fn range(&self) -> TimeRange {
        TimeRange { since: self.since.unwrap_or(Timestamp::MIN), until: self.until.unwrap_or(Timestamp::MAX) }
    }

    fn write(&self, record: &Record, line: &str, out: &mut (impl Write + ?Sized)) -> io::Result<()> {
        match self.format {
            RecordFormat::Compact => writeln!(out, "{}", compact_line(record, self.columns)),
            RecordFormat::Wide => out.write_all(wide_block(record).as_bytes()),
            RecordFormat::Json => writeln!(out, "{}", tracer_text::escape_json(line.trim_end())),
        }
    }
}

impl<'o> Observer<'o> {
    fn new(options: &'o ObserveOptions) -> Self {
        Self {
            options,
            source: SourceState::default(),
            counts: ShownCounts::default(),
            subject: options.filters.of_subject(),
            unmet: None,
            classes: BTreeSet::new(),
            doubts: FlowDoubts::default(),
            open_outcome: None,
            has_flow_losses: false,
            unreadable: UnreadableGateways::default(),
            gaps: RecordedGaps::default(),
            pending: BTreeMap::new(),
            selected: 0,
            is_output_closed: false,
        }
    }

    /// Adds a line, and keeps at most `limit` pending records.
    fn add_line(&mut self, mut line: SourceLine, limit: Option<usize>) {
        let range = self.options.range();
        self.source.add_line(&line, range);
        if let Ok(Line::Record(record)) = &line.parsed {
            self.doubts.settle_handshakes(record);
        }
        // A fold without a flow in the range keeps its time, which is outside the range too.
        line.retain_folded(|flow| range.contains(flow.time));
        let SourceLine { text, parsed: Ok(Line::Record(record)) } = line else { return };
        let is_of_subject = self.subject.accept(&record);
        let bears = |server: Option<&str>| is_of_subject && (server.is_none() || self.subject.is_about_server(&record));
        self.source.peers.add_record(&record, range, bears);
        if range.count_flows(&record) == 0 || !is_of_subject {
            return;
        }
        self.unmet.get_or_insert_with(|| self.subject.clone()).remove_met(&record);
        self.doubts.settle_calls(&record);
        self.doubts.has_hidden_problem |=
            record.reporter == Reporter::Source.code() && record.has_problem() && !self.options.filters.accept(&record);
        self.has_flow_losses |= record.events_lost > 0;
        self.unreadable.add(record.gateway.as_deref());
        if self.gaps.add(&record) && !self.options.all || !self.options.filters.accept(&record) {
            return;
        }
        if !self.options.all && record.traffic != Traffic::App.code() {
            self.counts.hidden = self.counts.hidden.saturating_add(record.flow_count());
            return;
        }
        if record.has_problem() && record.class == Class::Undetermined.code() {
            let gap = self.find_open_outcome(&record);
            self.doubts.add(&record, gap);
        } else if record.has_problem() {
            self.classes.insert(Class::from_code(&record.class).unwrap_or(Class::Undetermined).code().into());
        }
        self.selected += 1;
        self.pending.insert((record.time, self.selected), (record, text));
        if limit.is_some_and(|limit| self.pending.len() > limit) {
            self.pending.pop_first();
        }
    }

    fn find_open_outcome(&self, record: &Record) -> Option<Gap> {
        let is_delivered = record.symptom.is_some() || RecordStanding::of(record) == RecordStanding::Working;
        self.options.guard.find_open_outcome(record.reason.as_deref(), &record.candidates, is_delivered)
    }

    /// Writes the pending records. If the output is closed, a guard reads on, unless its source has no end.
    fn write_pending(&mut self, flush: bool, out: &mut (impl Write + ?Sized)) -> Result<(), CommandError> {
        let mut written = Ok(());
        while let Some((_, (record, line))) = self.pending.pop_first() {
            self.counts.add(&record);
            if !self.is_output_closed {
                written = written.and_then(|()| self.options.write(&record, &line, out));
            }
        }
        match written.and_then(|()| if flush { out.flush() } else { Ok(()) }).map_err(CommandError::output) {
            Err(CommandError::ClosedPipe) if self.options.is_guard() && !self.options.follow => {
                self.is_output_closed = true;
                Ok(())
            }
            written => written,
        }
    }

    /// `end` is `None` after an interrupt.
    fn finish(mut self, end: Option<StreamEnd>, tape_nodes: Option<u64>) -> ObserveSummary {
        let options = self.options;
        let is_unfinished = end.is_none() && !options.follow;
        let end = end.unwrap_or_default();
        self.source.add_end(&end);
        // A filter may hide the client's reports, so their absence then proves nothing.
        let is_watched = options.filters.0.is_empty()
            && !self.has_flow_losses
            && self.source.has_all_nodes(tape_nodes)
            && find_complete_since(&self.source, &self.gaps, &options.source, &self.question()).is_some();
        self.classes.extend(self.doubts.list_unsettled(is_watched).next().map(|_| Class::Undetermined.code().into()));
        self.open_outcome = self.doubts.list_unsettled(is_watched).flatten().next().cloned();
        let mut coverage = self.find_coverage();
        if is_unfinished {
            coverage.add(Gap::new(GapKind::Window, "the command was interrupted").with_remedy("let it finish"));
        }
        let lacks_part = match &end {
            StreamEnd::Complete => false,
            StreamEnd::Disconnected | StreamEnd::MissingNodes(_) => true,
            StreamEnd::Tapes(tapes) => tapes.iter().any(|tape| tape.cut.is_some()),
        };
        let status = options.guard.judge(&coverage, self.classes.iter().map(|class| &**class));
        let conclusion = coverage.conclude(!self.classes.is_empty()).code();
        self.source.lost += Loss { events: 0, records: self.source.outages.count_unwritten(options.range()) };
        ObserveSummary {
            counts: self.counts,
            source: self.source,
            end,
            conclusion: ObserveConclusion { version: VERSION.into(), gaps: coverage.gaps(), conclusion },
            status: if lacks_part && !options.is_guard() { GuardStatus::FAILED } else { status },
        }
    }

    fn question(&self) -> TimeQuestion {
        let ObserveOptions { source, since, until, now, guard, .. } = self.options;
        let end = until.or(now.filter(|_| source.is_recording()));
        TimeQuestion {
            range: TimeRange { until: end.unwrap_or(Timestamp::MAX), ..self.options.range() },
            is_since_given: since.is_some(),
            is_until_given: until.is_some(),
            needs_all_records: guard.fails_on(Class::Undetermined.code())
                || !self.options.is_guard() && self.subject == self.options.filters,
        }
    }

    fn find_coverage(&self) -> Coverage {
        let ObserveOptions { source, since, guard, follow, .. } = self.options;
        let says = match &self.unmet {
            None if self.subject.0.is_empty() => Some("no connection was seen"),
            None => Some("no connection was seen that has these names, addresses and ports"),
            Some(unmet) if !unmet.0.is_empty() => Some("one of the names, addresses or ports matches no record"),
            Some(_) => None,
        };
        // A daemon or a store leaves out the records with other verdicts, unless a guard asks.
        let is_preselected = self.subject != self.options.filters
            && !self.options.is_guard()
            && !matches!(source, RecordSource::Journal(_) | RecordSource::Tape(_));
        let lack = says.map(|says| {
            let says =
                if is_preselected { "no record passes the filters, or shows that their names exist" } else { says };
            let remedy = "ask `mesh-tracer why`, which distinguishes an idle workload from a wrong name";
            Gap::new(GapKind::NeverSeen, says).with_remedy(remedy)
        });
        let mut coverage = Coverage::new(self.source.find_lack(source).or(lack));
        let question = self.question();
        self.source.cover(source, &question, self.classes.contains(Class::Rejected.code()), &mut coverage);
        if since.is_none() && !follow && self.source.statuses.iter().any(|own| own.records.complete_since.is_some()) {
            let gap = Gap::new(GapKind::Window, "a daemon has more records than its backlog");
            coverage.add_if(self.options.is_guard(), gap.with_remedy("choose a time with --since"));
        }
        if self.has_flow_losses && self.source.lost.events == 0 {
            coverage.add(Gap::new(GapKind::EventsLost, "kernel events were lost during a flow"));
        }
        coverage.extend(self.open_outcome.clone().filter(|_| !self.classes.iter().any(|class| guard.fails_on(class))));
        coverage.extend(self.unreadable.find_gap().into_iter().chain(self.gaps.find_gaps()));
        coverage.extend(self.source.shed.find_gaps(|shed| self.subject.is_about_pod(shed)));
        coverage.extend(self.source.find_other_nodes(source, question.range));
        coverage
    }
}

impl ShownCounts {
    fn add(&mut self, record: &Record) {
        self.shown += 1;
        let side = usize::from(record.reporter != Reporter::Source.code());
        let count = if record.is_failure() { &mut self.requests[side] } else { &mut self.flows };
        *count = count.saturating_add(record.flow_count());
    }
}

impl fmt::Display for ObserveSummary {
    /// Writes a line with the counts, and a line for each gap.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ShownCounts { shown, flows, requests, hidden } = &self.counts;
        write!(f, "{shown} shown")?;
        let [by_source, by_destination] = *requests;
        let failed = by_source.max(by_destination);
        if flows != shown || failed > 0 {
            write!(f, " for {}", count(*flows, "flow"))?;
        }
        if failed > 0 {
            let bound = if by_source.min(by_destination) > 0 { "at least " } else { "" };
            write!(f, " and {bound}{}", count(failed, "failed request"))?;
        }
        if *hidden > 0 {
            write!(f, ", {hidden} hidden (health checks, scrapes and the control plane; show them with --all)")?;
        }
        let Loss { events: _, records } = self.source.lost;
        write!(f, ", {records} lost")?;
        self.conclusion.gaps.iter().try_for_each(|gap| write!(f, "\n{gap}"))
    }
}
