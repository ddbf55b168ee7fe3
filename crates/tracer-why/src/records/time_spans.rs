//! The times in which the daemons of a recording watched, and the parts of a time range that they leave out.
//!
//! A journal has no mark for its beginning or its end. So it proves only the time from its first line to its last one,
//! for each run of each node's daemon.

use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeMap;
use tracer_api::{Gap, Record};
use tracer_istio::gap::GapKind;
use tracer_recording::replay::PlayedTape;

/// The longest time by which a verdict follows its kernel events.
pub(super) const VERDICT_DELAY: SignedDuration = SignedDuration::from_secs(15);
/// How much earlier a node's records may end than those of the others, or later begin, if the user chose no time. The
/// files of a cluster are copied one after the other, and a quiet node has only the records of the kubelet's probes.
const SLACK: SignedDuration = SignedDuration::from_secs(30);
/// The largest number of runs that are told apart. Further ones cover no time.
const MAX_RUNS: usize = 100_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimeRange {
    pub since: Timestamp,
    pub until: Timestamp,
}

/// The time that an answer is about.
#[derive(Clone, Copy, Debug)]
pub struct TimeQuestion {
    pub range: TimeRange,
    /// Whether the user chose the beginning. Otherwise, the question begins where the records do.
    pub is_since_given: bool,
    pub is_until_given: bool,
    /// Whether records other than failures and rejected flows count. They are not kept as long as those.
    pub needs_all_records: bool,
}

/// For each node, the time that each run of its daemon covers. A run is known by any number that differs among them.
#[derive(Clone, Debug, Default)]
pub struct TimeSpans {
    nodes: BTreeMap<String, BTreeMap<Option<u64>, TimeRange>>,
    runs: usize,
    /// How much later than its last time a run may have ended.
    pub(super) end_precision: SignedDuration,
}

impl TimeRange {
    pub const ALL: Self = Self { since: Timestamp::MIN, until: Timestamp::MAX };

    pub fn at(time: Timestamp) -> Self {
        Self { since: time, until: time }
    }

    pub fn contains(self, time: Timestamp) -> bool {
        (self.since..=self.until).contains(&time)
    }

    /// Returns the number of a fold's flows in this range. Any other record counts as 1 if it bears on the range.
    pub fn count_flows(self, record: &Record) -> u64 {
        // A record for many flows has the time of the last one.
        let first = record.repeated.as_ref().map_or(record.time, |repeated| repeated.since.min(record.time));
        if !record.is_folded() {
            let is_gap = || record.gap().is_some();
            let is_around = first < self.since && record.time > self.until && (record.flow_count() > 2 || is_gap());
            let overlaps = self.contains(first) || is_around;
            u64::from(self.contains(record.time) || overlaps && (record.has_problem() || is_gap()))
        } else if self.contains(first) && self.contains(record.time) {
            record.flow_count()
        } else {
            record.folded_flows().filter(|flow| self.contains(flow.time)).count() as u64
        }
    }

    /// Returns whether the tape may have inputs in this range.
    pub fn has_part_of(self, tape: &PlayedTape) -> bool {
        tape.span.is_none_or(|(since, until)| self.intersect(Self { since, until }).is_some())
    }

    /// Returns the shortest range that contains both.
    #[must_use]
    pub fn join(self, other: Self) -> Self {
        Self { since: self.since.min(other.since), until: self.until.max(other.until) }
    }

    pub fn intersect(self, other: Self) -> Option<Self> {
        let common = Self { since: self.since.max(other.since), until: self.until.min(other.until) };
        (common.since <= common.until).then_some(common)
    }
}

/// Compares whole seconds, as the answers print them. A printed beginning can thus be passed to `--since`.
pub(super) fn begins_after(beginning: Timestamp, since: Timestamp) -> bool {
    beginning.as_second() > since.as_second()
}

/// Returns the start time of the daemon that gave a flow this id.
pub fn run_of(id: &str) -> Option<u64> {
    u64::from_str_radix(id.rsplit('-').nth(1)?, 16).ok()
}

impl TimeSpans {
    pub fn add(&mut self, node: &str, run: Option<u64>, range: TimeRange) {
        if let Some(known) = self.nodes.get_mut(node).and_then(|runs| runs.get_mut(&run)) {
            *known = known.join(range);
        } else if self.runs < MAX_RUNS {
            self.runs += 1;
            self.nodes.entry(node.to_owned()).or_default().insert(run, range);
        }
    }

    /// Adds the time of a notice of loss, which has no id, to the run that began last before it. Returns the end of
    /// that run.
    pub fn add_notice(&mut self, node: &str, time: Timestamp) -> Timestamp {
        let runs = self.nodes.get(node).into_iter().flatten().rev().take(16);
        let found = runs.filter(|(_, span)| span.since <= time).map(|(run, span)| (*run, span.until)).next();
        let (run, until) = found.unwrap_or((None, time));
        self.add(node, run, TimeRange::at(time));
        until.max(time)
    }

    pub fn nodes(&self) -> impl Iterator<Item = &str> {
        self.nodes.keys().map(String::as_str)
    }

    pub(super) fn of_node(&self, node: &str) -> Option<TimeRange> {
        self.nodes.get(node)?.values().copied().reduce(TimeRange::join)
    }

    fn of_nodes(&self) -> impl Iterator<Item = TimeRange> {
        self.nodes.values().filter_map(|runs| runs.values().copied().reduce(TimeRange::join))
    }

    /// Returns the time from the first record of any node to the last one.
    pub fn whole(&self) -> Option<TimeRange> {
        self.of_nodes().reduce(TimeRange::join)
    }

    /// Returns the part of `range` that lies between the first and the last record of every node.
    pub(super) fn shared(&self, range: TimeRange) -> Option<TimeRange> {
        self.whole().and_then(|_| self.of_nodes().try_fold(range, TimeRange::intersect))
    }

    /// Returns the times between the runs of each node that touch `range`.
    pub(super) fn find_pauses(&self, range: TimeRange) -> impl Iterator<Item = TimeRange> {
        self.nodes.values().flat_map(move |runs| find_restarts(runs, range))
    }

    /// Returns what each node lacks of the time range, and whether that bears on the question.
    pub(super) fn check(&self, question: &TimeQuestion) -> Vec<(&str, bool, Gap)> {
        let Some(whole) = self.whole() else { return Vec::new() };
        let (shared, mut found) = (self.shared(question.range), Vec::new());
        for (node, runs) in &self.nodes {
            let Some(own) = runs.values().copied().reduce(TimeRange::join) else { continue };
            let edges = self.check_edges(own, whole, shared.unwrap_or(own), question);
            let restarts = find_restarts(runs, question.range).map(|TimeRange { since: end, until: since }| {
                let says = format!("the recording has nothing from {end:.0} to {since:.0}, when the daemon restarted");
                (true, Gap::new(GapKind::Window, says).with_remedy(format!("ask with --since {since:.0}")))
            });
            found.extend(edges.into_iter().chain(restarts).map(|(bears, gap)| (&**node, bears, gap)));
        }
        found
    }

    /// Compares the time of one node with the question. `whole` is the time of all nodes. A remedy names `covered`.
    fn check_edges(
        &self,
        own: TimeRange,
        whole: TimeRange,
        covered: TimeRange,
        question: &TimeQuestion,
    ) -> Option<(bool, Gap)> {
        let TimeQuestion { range: range @ TimeRange { since, until }, is_since_given, is_until_given, .. } = *question;
        let until = if until == Timestamp::MAX { whole.until } else { until };
        let begins_late = own.since.duration_since(since.max(whole.since)) > SLACK
            || is_since_given && begins_after(own.since, since);
        let ends_early = until.duration_since(own.until) > if is_until_given { self.end_precision } else { SLACK };
        let (first, last) = (format!("{:.0}", own.since), format!("{:.0}", own.until));
        // An end in whole seconds would leave out the last records, or lie after them.
        let (from, to) = (format!("--since {:.0}", covered.since), format!("--until {}", covered.until));
        let (bears, says, remedy) = if own.intersect(range).is_none() && (own == whole || begins_late || ends_early) {
            let remedy =
                if own == whole { "ask without --since and --until" } else { "add its recording of that time" };
            (true, format!("lacks this time range, and reaches from {first} to {last}"), remedy.to_owned())
        } else if begins_late && ends_early {
            (true, format!("reaches only from {first} to {last}"), format!("ask with {from} {to}"))
        } else if ends_early {
            (true, format!("ends at {last}"), format!("ask with {to}, or add a later recording"))
        } else if begins_after(own.since, since) {
            (begins_late, format!("begins only at {first}"), format!("ask with {from}"))
        } else {
            return None;
        };
        Some((bears, Gap::new(GapKind::Window, format!("the recording {says}")).with_remedy(remedy)))
    }
}

/// Returns each time between two runs of a daemon that touches `range`.
fn find_restarts(runs: &BTreeMap<Option<u64>, TimeRange>, range: TimeRange) -> impl Iterator<Item = TimeRange> {
    let mut runs: Vec<TimeRange> = runs.iter().filter(|(run, _)| run.is_some()).map(|(_, span)| *span).collect();
    runs.sort_by_key(|run| run.since);
    let mut latest = runs.first().map_or(Timestamp::MIN, |run| run.until);
    runs.into_iter().filter_map(move |TimeRange { since, until }| {
        let end = latest;
        latest = latest.max(until);
        (since > end && end < range.until && begins_after(since, range.since))
            .then_some(TimeRange { since: end, until: since })
    })
}
