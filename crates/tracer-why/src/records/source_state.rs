//! What a source shows about itself while it is read, and the gaps that follow from that (`docs/records.md#gaps`).

use super::daemon_history::{DaemonHistory, check_state, check_window, list_restarts};
use super::outages::{Outages, leave_out};
use super::peers::RemotePeers;
use super::shed_pods::ShedPods;
use super::time_spans::{TimeQuestion, TimeRange, TimeSpans, VERDICT_DELAY, run_of};
use super::{JournalFiles, RecordOrigin, SourceKind, SourceLine, StreamEnd};
use crate::phrases::count;
use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;
use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use tracer_api::{Coverage, Gap, InvalidLine, Line, Loss, Outage, OutageCause, Record, Status};
use tracer_istio::gap::GapKind;
use tracer_istio::mesh::facts::Kind;
use tracer_istio::net::Name;
use tracer_recording::replay::PlayedTape;
use tracer_text::{object_name, read_json};

/// The largest number of nodes that one gap names.
const MAX_NAMED_NODES: usize = 5;

/// How much later than its last input a tape may end. Its end mark shows that no input is missing, but has no time.
const TAPE_PRECISION: SignedDuration = SignedDuration::from_secs(2);

#[derive(Clone, Debug, Default)]
pub struct SourceState {
    pub statuses: Vec<Status>,
    /// The number of daemons whose version is too old to send a status.
    without_status: u64,
    /// One message for each node that did not answer.
    pub missing_nodes: Vec<String>,
    pub(super) tapes: Vec<Arc<PlayedTape>>,
    /// The time of the lines of a journal, a store or a daemon, or that of the inputs of a tape.
    pub spans: TimeSpans,
    /// The part of `spans` that is not only from a failure journal. `None` unless a failure journal was read apart.
    pub full_spans: Option<TimeSpans>,
    /// The nodes whose records show that their daemon watched more than the first request of a connection.
    pub thorough_nodes: BTreeSet<String>,
    /// The nodes whose records in the time range show that their daemon's cgroup mount lacked pods.
    blind_nodes: BTreeSet<Name>,
    pub peers: RemotePeers,
    /// The losses that can concern the time range.
    pub lost: Loss,
    pub outages: Outages,
    pub shed: ShedPods,
    pub invalid: u64,
    /// The number of lines in another version of the record format.
    pub other_version: u64,
    /// The time of the previous record.
    previous: Option<Timestamp>,
}

/// The keys of a notice of loss that `Line::Lost` lacks.
#[derive(Deserialize)]
pub struct NoticeOrigin {
    pub time: Timestamp,
    pub node: Name,
}

impl SourceState {
    pub fn add_status(&mut self, status: Option<Box<Status>>) {
        match status {
            // A stream that follows a node gets another status after each reconnect.
            Some(status) => match self.statuses.iter_mut().find(|known| known.node == status.node) {
                Some(known) => *known = *status,
                None => self.statuses.push(*status),
            },
            None => self.without_status += 1,
        }
    }

    /// Adds the time that a line covers, and what the line reports as lost.
    pub fn add_line(&mut self, line: &SourceLine, range: TimeRange) {
        match &line.parsed {
            Ok(Line::Record(record)) => return self.add_record(record, range),
            Ok(Line::Lost(loss)) if loss.is_zero() || Outage::is_line_of_evicted_gaps(line.text.as_bytes()) => {}
            Ok(Line::Lost(_) | Line::Shed(_)) => {
                if let Ok(NoticeOrigin { time, node }) = read_json(line.text.as_bytes()) {
                    self.spans.add_notice(&node, time);
                }
            }
            Err(_) => {}
        }
        self.count_missing(line, range);
    }

    /// Adds a notice of loss if it names the time that lacks records. Returns whether it does.
    pub fn try_add_outage(&mut self, line: &[u8]) -> bool {
        let Some(mut outage) = Outage::from_line(line) else { return false };
        // The daemon watched until then, so a question about the end of a recording includes the outage.
        if !matches!(
            outage.cause,
            OutageCause::Restart | OutageCause::Stopped | OutageCause::GapsWritten | OutageCause::GapsEvicted
        ) {
            let end = self.spans.add_notice(&outage.node, outage.time);
            // The daemon may have written records after its last state.
            if matches!(outage.cause, OutageCause::Unfinished | OutageCause::Folding) {
                outage.time = end;
            }
        }
        self.outages.add(outage);
        true
    }

    /// Like `add_line`, for a record.
    pub fn add_record(&mut self, record: &Record, range: TimeRange) {
        self.spans.add(&record.node, run_of(&record.id), TimeRange::at(record.time));
        if record.failure.is_some() && !self.thorough_nodes.contains(&*record.node) {
            self.thorough_nodes.insert(record.node.to_string());
        }
        if record.is_folded() {
            self.outages.add_folding_node(&record.node);
        }
        self.pass_record(record, range);
    }

    /// Like `count_missing`, for a record.
    pub fn pass_record(&mut self, record: &Record, range: TimeRange) {
        self.previous = Some(record.time);
        if record.is_blind() && range.contains(record.time) {
            self.blind_nodes.insert(record.node.clone());
        }
    }

    /// Counts a line that cannot be read, or the losses of a notice.
    pub fn count_missing(&mut self, line: &SourceLine, TimeRange { since, until }: TimeRange) {
        match &line.parsed {
            Ok(Line::Record(record)) => self.pass_record(record, TimeRange { since, until }),
            Ok(Line::Lost(_)) if self.try_add_outage(line.text.as_bytes()) => {}
            Ok(Line::Lost(Loss { events, records })) => {
                let time = read_json(line.text.as_bytes()).map_or(since, |NoticeOrigin { time, .. }| time);
                // A notice of lost records comes only with the next record that can be written, however late that is.
                let has_records = time <= until || self.previous.is_none_or(|last| last <= until || last > time);
                let has_events = time.duration_since(until) <= VERDICT_DELAY;
                self.lost += Loss {
                    events: if has_events && since.duration_since(time) <= VERDICT_DELAY { *events } else { 0 },
                    records: if has_records && time >= since { *records } else { 0 },
                };
            }
            Ok(Line::Shed(notice)) => self.shed.add(notice, &line.text, TimeRange { since, until }),
            Err(InvalidLine::Version(_)) => self.other_version += 1,
            Err(InvalidLine::Json(_)) => self.invalid += 1,
        }
    }

    pub fn add_end(&mut self, end: &StreamEnd) {
        match end {
            StreamEnd::Complete | StreamEnd::Disconnected => {}
            StreamEnd::MissingNodes(messages) => self.missing_nodes.extend(messages.iter().cloned()),
            StreamEnd::Tapes(tapes) => {
                // A tape shows when its daemon watched, also while nothing happened.
                self.spans = TimeSpans::default();
                self.spans.end_precision = TAPE_PRECISION;
                for (number, tape) in (0..).zip(tapes) {
                    if let Some((since, until)) = tape.span {
                        self.spans.add(&tape.header.node, Some(number), TimeRange { since, until });
                    }
                }
                self.tapes.clone_from(tapes);
            }
        }
    }

    /// Returns the nodes whose records were read.
    pub fn nodes(&self) -> BTreeSet<&str> {
        self.statuses.iter().map(|status| status.node.as_str()).chain(self.spans.nodes()).collect()
    }

    /// Returns the number of nodes in the facts of the daemons.
    pub fn count_cluster_nodes(&self) -> Option<u64> {
        let facts = self.statuses.iter().flat_map(|status| &status.facts);
        facts.filter(|facts| facts.kind == Kind::Node.name()).map(|facts| facts.objects).max()
    }

    /// Returns whether every node of the cluster was read. `tape_nodes` is the number of nodes in the facts of tapes.
    pub fn has_all_nodes(&self, tape_nodes: Option<u64>) -> bool {
        let read = self.nodes().len() as u64;
        self.count_cluster_nodes().or(tape_nodes).is_some_and(|nodes| (1..=read).contains(&nodes))
    }

    /// Returns the gap if the records show a pod on a node that was not read.
    pub fn find_unseen_peer(&self) -> Option<Gap> {
        let peer = self.peers.find_unseen(self.full_spans.as_ref().unwrap_or(&self.spans).shared(TimeRange::ALL))?;
        let gap = Gap::new(GapKind::Node, format!("{peer} runs on a node that was not read"));
        Some(gap.with_remedy("add the recordings of the other nodes"))
    }

    /// Returns the gap of an answer about any pods, if one daemon or some files stand for a cluster with further nodes.
    pub fn find_other_nodes(&self, source: &dyn RecordOrigin, range: TimeRange) -> Option<Gap> {
        if matches!(source.kind(), SourceKind::Journal) {
            return self.find_unseen_peer();
        }
        let read = self.nodes();
        let mesh_nodes: BTreeSet<&str> = self
            .tapes
            .iter()
            .filter(|tape| range.has_part_of(tape))
            .flat_map(|tape| &tape.mesh_nodes)
            .map(Name::as_str)
            .collect();
        let missing: Vec<&str> = mesh_nodes.difference(&read).copied().collect();
        if matches!(source.kind(), SourceKind::Socket) && self.count_cluster_nodes() > Some(1) {
            let gap = Gap::new(GapKind::Node, "the cluster has further nodes, which were not read");
            return Some(gap.with_remedy("ask all nodes with -A"));
        }
        let says = format!("pods of the mesh also run on {}", list_nodes(&missing));
        (!missing.is_empty()).then(|| Gap::new(GapKind::Node, says).with_remedy("add the tapes of all nodes"))
    }

    /// Returns the time for which any node has records.
    pub fn whole(&self, source: &dyn RecordOrigin) -> Option<TimeRange> {
        if matches!(source.kind(), SourceKind::Store) {
            return Some(TimeRange::ALL);
        }
        let of_daemon = |status: &Status| TimeRange { since: DaemonHistory::of(status).failures, until: status.time };
        self.statuses.iter().map(of_daemon).reduce(TimeRange::join).or_else(|| self.spans.whole())
    }

    /// Returns the part of `range` for which all nodes have all failures and rejected flows.
    pub fn covered(&self, source: &dyn RecordOrigin, range: TimeRange) -> Option<TimeRange> {
        let of_journals = self.spans.find_pauses(range).filter(|_| matches!(source.kind(), SourceKind::Journal));
        let restarts = self.statuses.iter().flat_map(|status| list_restarts(status, range)).chain(of_journals);
        leave_out(self.reach(source, range)?, self.outages.find_times(range).chain(restarts))
    }

    /// Returns the part of `range` that the records of all nodes reach.
    pub fn reach(&self, source: &dyn RecordOrigin, range: TimeRange) -> Option<TimeRange> {
        match source.kind() {
            SourceKind::Journal | SourceKind::Tape => self.spans.shared(range),
            SourceKind::Store => Some(range),
            SourceKind::Socket | SourceKind::AllNodes => {
                let since = self.statuses.iter().map(|status| DaemonHistory::of(status).failures).max();
                let until = self.statuses.iter().map(|status| status.time).max().unwrap_or(range.until);
                range.intersect(TimeRange { since: since.or_else(|| Some(self.spans.whole()?.since))?, until })
            }
        }
    }

    /// Returns the gap if a recording has nothing at all.
    pub fn find_lack(&self, source: &dyn RecordOrigin) -> Option<Gap> {
        let is_file = matches!(source.kind(), SourceKind::Journal | SourceKind::Tape);
        (is_file && self.spans.whole().is_none()).then(|| Gap::new(GapKind::NoEvidence, "the recording is empty"))
    }

    /// Adds what the source lacks. `is_failing` means that the answer shows rejections that go on. Failed requests that
    /// a daemon cannot see would then change neither the conclusion nor a guard.
    pub fn cover(&self, source: &dyn RecordOrigin, question: &TimeQuestion, is_failing: bool, to: &mut Coverage) {
        let mut found: Vec<_> = self.find_losses().map(|gap| (true, gap)).collect();
        found.extend(
            self.missing_nodes
                .iter()
                .map(|message| (true, Gap::new(GapKind::Node, message).with_remedy("see `mesh-tracer status -A`"))),
        );
        if !self.missing_nodes.is_empty() || self.find_lack(source).is_some() {
            found.push((false, Gap::new(GapKind::Window, "the time range lacks the records of a node")));
        }
        found.extend(self.find_outages(question.range).map(|gap| (true, gap)));
        found.extend(self.tapes.iter().flat_map(|tape| check_tape(tape, question)));
        // The status of a daemon that is still blind has the details.
        let is_still_blind =
            |node: &Name| self.statuses.iter().any(|own| own.node == *node && own.cgroup_problem.is_some());
        found.extend(self.blind_nodes.iter().filter(|node| !is_still_blind(node)).map(|node| (true, blind_gap(node))));
        if source.is_recording() {
            found.extend(self.check_recording(source, question));
        } else {
            found.extend(self.check_daemons(source, question));
        }
        for (bears, gap) in found {
            let is_of_later_requests =
                [GapKind::LaterRequests, GapKind::FirstBytes].map(GapKind::code).contains(&&*gap.code);
            to.add_if(bears && !(is_failing && is_of_later_requests), gap);
        }
    }

    pub fn find_losses(&self) -> impl Iterator<Item = Gap> {
        let Self { lost: Loss { events, records }, invalid, other_version, .. } = *self;
        let skipped = format!(
            "skipped {} and {} of another version",
            count(invalid, "invalid line"),
            count(other_version, "line")
        );
        let events_lost = format!("{events} kernel events were lost, so flows may be missing or undetermined");
        let all = [
            (events, GapKind::EventsLost, events_lost),
            (records, GapKind::RecordsLost, format!("{records} records were lost")),
            (invalid + other_version, GapKind::LinesSkipped, skipped),
        ];
        all.into_iter().filter(|(number, ..)| *number > 0).map(|(_, kind, says)| Gap::new(kind, says))
    }

    /// Returns a gap for each time in `range` whose records are missing. Each names its node, because each has its own
    /// time.
    pub fn find_outages(&self, range: TimeRange) -> impl Iterator<Item = Gap> {
        let has_many = self.nodes().len() > 1;
        self.outages.check(range).map(move |(node, gap)| {
            if has_many { Gap { says: format!("{}: {}", list_nodes(&[node]), gap.says), ..gap } } else { gap }
        })
    }

    /// Returns the gaps of the journals that may lack healthy flows, because these still wait in folds.
    pub fn check_folds(&self, source: &dyn RecordOrigin, question: &TimeQuestion) -> Vec<(bool, Gap)> {
        let is_journal = matches!(source.kind(), SourceKind::Journal);
        let found = self.outages.check_folds(&self.spans, question).into_iter().filter(|_| is_journal);
        merge_nodes(found, self.spans.nodes().nth(1).is_some())
    }

    fn check_daemons(&self, source: &dyn RecordOrigin, question: &TimeQuestion) -> Vec<(bool, Gap)> {
        // The first text stands for all that are like it, so begin with the daemon whose failures begin latest.
        let mut statuses: Vec<&Status> = self.statuses.iter().collect();
        statuses.sort_by_key(|status| (Reverse(DaemonHistory::of(status).failures), &status.node));
        let restarts = self.statuses.iter().flat_map(|status| list_restarts(status, question.range));
        let of_all = restarts.reduce(TimeRange::join).filter(|_| statuses.len() > 1);
        let own = statuses.into_iter().flat_map(|status| {
            // Without a time, the question is about the backlog.
            let window = (question.range.since > Timestamp::MIN).then(|| check_window(status, question, of_all));
            let found = window.into_iter().flatten().chain(check_state(status, question.range));
            found.map(|(bears, gap)| (status.node.as_str(), bears, gap))
        });
        let mut found = merge_nodes(own, matches!(source.kind(), SourceKind::AllNodes));
        if self.without_status > 0 {
            let daemons = count(self.without_status, "daemon");
            let says = format!("{daemons} of an older version did not send the state of the probes and facts");
            found.push((true, Gap::new(GapKind::Status, says)));
        }
        found
    }

    fn check_recording(&self, source: &dyn RecordOrigin, question: &TimeQuestion) -> Vec<(bool, Gap)> {
        let mut found = self.check_folds(source, question);
        let JournalFiles { gaps, evicted, has_failure_journals } = source.inspect_journals(&self.outages);
        if self.find_lack(source).is_none() {
            found.extend(gaps.into_iter().map(|gap| (true, gap)));
            let gaps = evicted
                .check(question.range)
                .filter(|(node, _)| !self.outages.has_evicted_gaps(node, question.range))
                .map(|(node, gap)| (node, true, gap));
            found.extend(merge_nodes(gaps, self.spans.nodes().nth(1).is_some()));
        }
        // A store sends only the records in the range, so there is no way to see how far back its data goes.
        if !matches!(source.kind(), SourceKind::Store) {
            let has_many = self.spans.nodes().nth(1).is_some();
            found.extend(merge_nodes(self.spans.check(question), has_many));
            let spans = self.full_spans.as_ref().and_then(|spans| spans.shared(TimeRange::ALL));
            let beginning = spans.map(|spans| spans.since).filter(|beginning| *beginning > question.range.since);
            let failures = self.spans.shared(TimeRange::ALL).map(|spans| spans.since);
            if self.full_spans.is_some() && failures.is_some() && (spans.is_none() || beginning > failures) {
                let before = beginning.map_or_default(|time| format!("before {time:.0}, "));
                let says = format!("{before}the recording has only failures and rejected flows");
                found.push((question.needs_all_records, Gap::new(GapKind::Window, says)));
            }
        }
        let says = "a recording does not show whether all hooks were attached and all facts were up to date; \
                    `mesh-tracer status` shows this for a running daemon";
        found.push((false, Gap::new(GapKind::Status, says)));
        let is_thorough = source.kind() == SourceKind::Tape
            || has_failure_journals
            || self.spans.nodes().all(|node| self.thorough_nodes.contains(node));
        if !is_thorough {
            let says = "the records may be from an older daemon, which saw only the first request of a connection";
            let remedy = "keep FILE.failures beside the journal, or ask a running daemon";
            found.push((true, Gap::new(GapKind::LaterRequests, says).with_remedy(remedy)));
        }
        found
    }
}

/// Returns the gap of records that a daemon wrote while its cgroup mount lacked pods.
pub fn blind_gap(node: &str) -> Gap {
    let text = "the cgroup mount lacked pods, so their payload and their failed requests were not seen";
    Gap::new(GapKind::Cgroup, format!("node {}: {text}", object_name(node)))
}

fn check_tape(tape: &PlayedTape, question: &TimeQuestion) -> Vec<(bool, Gap)> {
    let PlayedTape { file: _, header, counts, has_later_requests, span, cut, damage, mesh_nodes: _, changes: _ } = tape;
    let of_tape =
        |kind, says: &dyn std::fmt::Display| Gap::new(kind, format!("node {}: {says}", object_name(&header.node)));
    let mut found = Vec::new();
    if let Some(cut) = cut {
        let bears = span.is_none_or(|(_, end)| end.duration_since(question.range.until) <= VERDICT_DELAY);
        found.push((
            bears,
            of_tape(GapKind::Window, cut).with_remedy("copy the tape again once its daemon has stopped"),
        ));
    }
    if let Some(damage) = damage {
        found.push((true, of_tape(GapKind::LinesSkipped, damage)));
        found.push((false, of_tape(GapKind::Window, &"a part of the tape's time is missing")));
    }
    if !question.range.has_part_of(tape) {
        return found;
    }
    if let Some(first) = counts.unreadable.first() {
        let says =
            format!("{} of the tape cannot be read, such as {first}", count(counts.unreadable.len() as u64, "object"));
        found.push((true, of_tape(GapKind::Facts, &says).with_remedy("use the mesh-tracer that wrote the tape")));
    }
    found.extend(counts.was_blind.then(|| (true, blind_gap(&header.node))));
    if !has_later_requests {
        let says = "the tape is from an older daemon, which saw only the first request of a connection";
        found.push((true, Gap::new(GapKind::LaterRequests, says).with_remedy("upgrade the daemon")));
    }
    if !header.engine.first_bytes {
        let says = "the daemon ran with `--first-bytes off`, so it read no HTTP or gRPC status";
        found.push((true, Gap::new(GapKind::FirstBytes, says)));
    }
    found
}

/// Merges the gaps whose texts differ only in digits, such as a count or a time, and keeps the first text.
fn merge_nodes<'n>(gaps: impl IntoIterator<Item = (&'n str, bool, Gap)>, names_nodes: bool) -> Vec<(bool, Gap)> {
    let mut merged: Vec<(bool, Gap, Vec<&str>)> = Vec::new();
    let mut positions = HashMap::new();
    for (node, bears, gap) in gaps {
        let without_numbers: String = gap.says.chars().filter(|c| !c.is_ascii_digit()).collect();
        let position = *positions.entry((bears, gap.code.clone(), without_numbers)).or_insert(merged.len());
        match merged.get_mut(position) {
            Some((.., nodes)) => nodes.extend((nodes.last() != Some(&node)).then_some(node)),
            None => merged.push((bears, gap, vec![node])),
        }
    }
    let name = |(bears, gap, nodes): (bool, Gap, Vec<&str>)| {
        (bears, if names_nodes { Gap { says: format!("{}: {}", list_nodes(&nodes), gap.says), ..gap } } else { gap })
    };
    merged.into_iter().map(name).collect()
}

/// Returns a text such as `node n1`, or `nodes n1, n2, n3, n4, n5 and 2 others`.
pub fn list_nodes(nodes: &[&str]) -> String {
    let names: Vec<Name> = nodes.iter().take(MAX_NAMED_NODES).map(|node| object_name(node)).collect();
    let others = match nodes.len().saturating_sub(MAX_NAMED_NODES) {
        0 => String::new(),
        others => format!(" and {}", count(others as u64, "other")),
    };
    format!("{} {}{others}", if nodes.len() == 1 { "node" } else { "nodes" }, names.join(", "))
}
