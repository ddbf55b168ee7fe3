//! Merges the records of all nodes into one stream, sorted by time.
//!
//! The node of the client and the node of the server both report a connection. The merger keeps the more informative
//! report. It keeps all failures, because the two nodes combine different requests into one record.

use jiff::Timestamp;
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use tracer_api::{PublicCode, Record};
use tracer_engine::record::Reporter;
use tracer_istio::verdict::Class;
use tracer_recording::lines::SeenLines;
use tracer_why::records::{RecordEndpoint, ReportTraits, SourceLine, shared_handshake};

/// The number of lines that may wait for the reports of other nodes. If there are more, the merger returns the earliest
/// lines immediately.
const MAX_WAITING: usize = 100_000;
/// The number of connections to remember after the merger has returned their report. If the other node's report of such
/// a connection arrives later, it is dropped.
const MAX_RETURNED: usize = 65_536;

/// The time of a record in nanoseconds, and its number in the order of arrival.
type SortKey = (i128, u64);

#[derive(Debug, Default)]
pub(super) struct ReportMerger {
    /// Whether the reader joins the two reports of a connection itself.
    pub(super) keeps_both: bool,
    waiting: BTreeMap<SortKey, SourceLine>,
    /// The keys of waiting records, by their `Record::handshake`. That field identifies a TCP connection, and has the
    /// same value in the reports of both nodes.
    waiting_by_handshake: HashMap<String, SortKey>,
    /// Handshakes of the returned records.
    returned: HashSet<String>,
    /// The handshakes in `returned`, in the order in which they were added.
    returned_order: VecDeque<String>,
    /// The handshakes of the flows in the folded records of clients' nodes.
    folded: SeenLines,
    arrival_count: u64,
    /// `arrival_count` at the last call of `end_round`.
    round_start: u64,
}

impl ReportMerger {
    pub(super) fn add(&mut self, line: SourceLine) {
        self.arrival_count += 1;
        let key = (sort_time(&line), self.arrival_count);
        let of_source = line.record().filter(|record| record.reporter == Reporter::Source.code() && !self.keeps_both);
        for handshake in of_source.into_iter().flat_map(Record::folded_flows).filter_map(|flow| flow.handshake) {
            self.folded.insert(handshake.as_bytes());
        }
        let Some(handshake) = line.record().and_then(shared_handshake).filter(|_| !self.keeps_both).map(str::to_owned)
        else {
            self.waiting.insert(key, line);
            return;
        };
        if self.returned.contains(&handshake) {
            return;
        }
        if let Some(other) = self.waiting_by_handshake.get(&handshake) {
            if !is_more_informative(&line, self.waiting.get(other)) {
                return;
            }
            self.waiting.remove(other);
        }
        self.waiting_by_handshake.insert(handshake, key);
        self.waiting.insert(key, line);
    }

    /// Describes the rejected flows among the waiting lines, for the progress message of `--all-nodes`.
    pub(super) fn describe_rejected(&self, is_wanted: impl Fn(&Record) -> bool) -> String {
        let records = self.waiting.values().filter_map(SourceLine::record);
        let mut rejected = records.filter(|record| record.class == Class::Rejected.code() && is_wanted(record));
        let Some(record) = rejected.next() else { return String::new() };
        let [client, server] = RecordEndpoint::both(record).map(|endpoint| endpoint.short_name());
        let others = match rejected.count() {
            0 => String::new(),
            others => format!(", and {others} more"),
        };
        let reason = record.reason.as_deref().unwrap_or("unknown reason");
        format!("; rejected so far: {client} -> {server} ({reason}){others}")
    }

    /// Returns the earliest line if too many are waiting.
    pub(super) fn pop_excess(&mut self) -> Option<SourceLine> {
        if self.waiting.len() > MAX_WAITING { self.pop_first() } else { None }
    }

    /// Returns all lines that are older than `time`, the earliest first.
    pub(super) fn pop_before(&mut self, time: Timestamp) -> Vec<SourceLine> {
        let end = (time.as_nanosecond(), 0);
        let mut lines = Vec::new();
        while self.waiting.first_key_value().is_some_and(|(key, _)| *key < end) {
            lines.extend(self.pop_first());
        }
        lines
    }

    /// Ends the current round. A live stream calls this function on a timer, and a round is the time between two calls.
    /// Returns the lines that arrived before the current round began. Each of them has waited at least one whole round
    /// for the other node's report.
    pub(super) fn end_round(&mut self) -> Vec<SourceLine> {
        let due: Vec<SortKey> =
            self.waiting.keys().filter(|(_, arrival)| *arrival <= self.round_start).copied().collect();
        self.round_start = self.arrival_count;
        let lines: Vec<SourceLine> = due.iter().filter_map(|key| self.waiting.remove(key)).collect();
        lines.into_iter().filter_map(|line| self.mark_returned(line)).collect()
    }

    /// Returns the earliest line without waiting for other reports.
    pub(super) fn pop_first(&mut self) -> Option<SourceLine> {
        loop {
            let (_, line) = self.waiting.pop_first()?;
            if let Some(line) = self.mark_returned(line) {
                return Some(line);
            }
        }
    }

    /// Returns the line without the healthy flows that the client's node reports too, if one of the reports is folded.
    fn remove_folded_copies(&self, mut line: SourceLine) -> Option<SourceLine> {
        let Some(record) =
            line.record().filter(|record| record.reporter != Reporter::Source.code() && !self.keeps_both)
        else {
            return Some(line);
        };
        let is_folded = |handshake: &str| self.folded.contains(handshake.as_bytes());
        if record.class != Class::Rejected.code() && shared_handshake(record).is_some_and(is_folded) {
            return None;
        }
        let is_known =
            |own: &str| is_folded(own) || self.returned.contains(own) || self.waiting_by_handshake.contains_key(own);
        line.retain_folded(|flow| !flow.handshake.is_some_and(is_known)).then_some(line)
    }

    fn mark_returned(&mut self, line: SourceLine) -> Option<SourceLine> {
        let handshake = line.record().and_then(shared_handshake);
        if let Some((handshake, _)) = handshake.and_then(|known| self.waiting_by_handshake.remove_entry(known)) {
            if self.returned_order.len() == MAX_RETURNED
                && let Some(oldest) = self.returned_order.pop_front()
            {
                self.returned.remove(&oldest);
            }
            self.returned.insert(handshake.clone());
            self.returned_order.push_back(handshake);
        }
        self.remove_folded_copies(line)
    }
}

/// Returns the time to sort by. Lines that are not records come first.
fn sort_time(line: &SourceLine) -> i128 {
    line.record().map_or(i128::MIN, |record| record.time.as_nanosecond())
}

fn is_more_informative(line: &SourceLine, other: Option<&SourceLine>) -> bool {
    let (Some(record), Some(other)) = (line.record(), other.and_then(SourceLine::record)) else { return true };
    ReportTraits::from(record).outranks(&other.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracer_api::{Candidate, Line, PublicCode, RepeatedFlows};
    use tracer_engine::record::FlowOutcome;

    /// Returns a line with a record. The text of the line is only the id, which the tests compare.
    fn report(id: &str, second: u32, reporter: &str, handshake: &str, revises: &str) -> SourceLine {
        let endpoint = r#""ip":"10.244.0.5","port":1,"namespace":"shop","pod":"web-0","workload":"web","workload_kind":"StatefulSet","mesh":"none""#;
        let text = format!(
            r#"{{"version":"v1","time":"2026-11-23T10:00:{second:02}Z","node":"n1","id":"{id}","reporter":"{reporter}","client":{{{endpoint}}},"server":{{{endpoint},"service":null}},"class":"unmeshed","reason":null,"cause":null,"security":"none","basis":"observed","candidates":[],"scope":"connection","handshake":"{handshake}","seen_from":"start","traffic":"app","legs_ambiguous":false,"revises":{revises},"outcome":"closed","connect_us":1,"bytes_sent":1,"bytes_received":1,"legs":[],"evidence":[],"drops":[],"explanation":"","remedy":"","events_lost":0}}"#
        );
        let parsed = tracer_api::read_line(&text);
        assert!(parsed.is_ok(), "{parsed:?}");
        SourceLine { text: id.to_owned(), parsed }
    }

    fn ids(lines: impl IntoIterator<Item = SourceLine>) -> Vec<String> {
        lines.into_iter().map(|line| line.text).collect()
    }

    #[test]
    fn keeps_the_source_report_of_a_connection_and_sorts_by_time() {
        let mut merger = ReportMerger::default();
        merger.add(report("late", 9, "source", "c", "null"));
        merger.add(report("callee", 2, "destination", "a", "null"));
        merger.add(report("caller", 3, "source", "a", "null"));
        merger.add(report("again", 4, "destination", "a", "null"));
        assert_eq!(ids(std::iter::from_fn(|| merger.pop_first())), ["caller", "late"]);
        // Once a report was returned, later reports of the same connection are dropped, except revisions.
        merger.add(report("behind", 5, "source", "a", "null"));
        merger.add(report("caller", 6, "source", "a", r#"{"class":"undetermined","reason":null}"#));
        assert_eq!(ids(std::iter::from_fn(|| merger.pop_first())), ["caller"]);
    }

    #[test]
    fn keeps_a_record_for_many_flows_beside_the_report_of_its_last_flow() {
        let mut merger = ReportMerger::default();
        merger.add(report("caller", 1, "source", "a", "null"));
        let mut many = report("many", 2, "destination", "a", "null");
        if let Ok(Line::Record(record)) = &mut many.parsed {
            record.repeated = Some(RepeatedFlows { count: 4711, since: record.time, various: Vec::new(), each: None });
        }
        merger.add(many);
        assert_eq!(ids(std::iter::from_fn(|| merger.pop_first())), ["caller", "many"]);
    }

    fn changed(mut line: SourceLine, change: impl FnOnce(&mut Record)) -> SourceLine {
        if let Ok(Line::Record(record)) = &mut line.parsed {
            change(record);
        }
        line
    }

    #[test]
    fn keeps_the_failures_of_a_flow_beside_its_report() {
        let failure = |id, second| changed(report(id, second, "source", "a", "null"), |it| it.scope = "failure".into());
        let mut merger = ReportMerger::default();
        for line in [report("flow", 1, "source", "a", "null"), failure("one", 2), failure("two", 3)] {
            merger.add(line);
        }
        assert_eq!(ids(std::iter::from_fn(|| merger.pop_first())), ["flow", "one", "two"]);
    }

    #[test]
    fn prefers_the_report_that_knows_which_candidate_is_true() {
        let mut merger = ReportMerger::default();
        merger.add(changed(report("caller", 1, "source", "a", "null"), |record| {
            record.class = "rejected".into();
            record.candidates = vec![Candidate { class: "rejected".into(), reason: "refused".into(), cause: None }];
        }));
        merger.add(changed(report("callee", 2, "destination", "a", "null"), |record| {
            (record.class, record.reason) = ("rejected".into(), Some("refused".into()));
        }));
        assert_eq!(ids(std::iter::from_fn(|| merger.pop_first())), ["callee"]);
    }

    /// A connect that times out has two records with the same handshake: one while its SYN is unanswered, and one when
    /// it fails. The merger returns both.
    #[test]
    fn keeps_the_end_of_a_connect_without_an_answer() {
        let mut merger = ReportMerger::default();
        let mut connecting = report("connecting", 1, "source", "a", "null");
        if let Ok(Line::Record(record)) = &mut connecting.parsed {
            record.outcome = FlowOutcome::StillConnecting.code().into();
        }
        merger.add(connecting);
        assert_eq!(ids(std::iter::from_fn(|| merger.pop_first())), ["connecting"]);
        merger.add(report("timed-out", 2, "source", "a", "null"));
        assert_eq!(ids(std::iter::from_fn(|| merger.pop_first())), ["timed-out"]);
    }

    #[test]
    fn holds_back_a_new_report_for_one_whole_round() {
        let mut merger = ReportMerger::default();
        merger.add(report("one", 1, "source", "a", "null"));
        assert_eq!(ids(merger.end_round()), [""; 0]);
        merger.add(report("two", 2, "source", "b", "null"));
        assert_eq!(ids(merger.end_round()), ["one"]);
        assert_eq!(ids(merger.end_round()), ["two"]);
    }
}
