//! Collects the flows of the subject, which is the pod, workload or Service that the user asks about. Groups the failed
//! flows into problems. The flows of one problem have the same destination and failed in the same way (`ProblemKey`).
//!
//! Records may arrive in any order. If a flow has several records, the newest one counts.

use super::Subject;
use crate::records::RecordEndpoint;
use jiff::Timestamp;
use std::cmp::Reverse;
use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use tracer_api::{Candidate, Code, Example, Fix, InvalidLine, Line, Loss, Problem, Record, Server, Status};
use tracer_istio::net::Name;

/// The maximum number of examples for one problem.
const MAX_EXAMPLES: usize = 8;
/// The number of recent flows that are kept as possible examples for each client-server pair (`EndpointPair::newest`).
const MAX_NEWEST: usize = 4;

/// The time range that the user asks about.
#[derive(Clone, Copy, Debug)]
pub(super) struct TimeRange {
    pub(super) since: Timestamp,
    pub(super) until: Timestamp,
}

/// The flows that were found in the time range, and the reasons why some may be missing.
#[derive(Debug, Default)]
pub(super) struct SearchResult {
    pub(super) flows: SubjectFlows,
    /// The statuses that the daemons sent. Empty if the records come from a recording, such as the journal.
    pub(super) statuses: Vec<Status>,
    /// The number of daemons whose version is too old to send a status.
    pub(super) without_status: u64,
    /// The time of the oldest line that was read.
    pub(super) oldest: Option<Timestamp>,
    /// The time of the newest line that was read.
    pub(super) newest: Option<Timestamp>,
    /// Whether one of the lines is older than the time range. If so, the available records reach back to the beginning
    /// of the range.
    pub(super) covers_beginning: bool,
    pub(super) lost: Loss,
    pub(super) invalid: u64,
    /// The number of lines in another version of the record format.
    pub(super) other_version: u64,
    /// The reason why some lines could not be read, such as a damaged tape.
    pub(super) early_end: Option<String>,
}

/// The flows of the subject. The failed flows are grouped by their problem.
#[derive(Debug, Default)]
pub(super) struct SubjectFlows {
    /// The data from the newest record of each flow. The key is a hash of the flow's id, because the id itself would
    /// take more memory.
    reports: HashMap<u64, LatestReport>,
    groups: Vec<ProblemGroup>,
    group_indexes: HashMap<ProblemKey, usize>,
    namespaces: BTreeSet<String>,
    nodes: BTreeSet<Name>,
    backing_workloads: BTreeSet<(String, String)>,
}

#[derive(Clone, Copy, Debug)]
struct LatestReport {
    time: Timestamp,
    /// For a failed flow, two indexes: its group in `SubjectFlows::groups`, and its client-server pair in
    /// `ProblemGroup::pairs`.
    problem: Option<(usize, usize)>,
    /// Present if the record stands for many flows.
    repeated: Option<RepeatedReport>,
}

#[derive(Clone, Copy, Debug)]
struct RepeatedReport {
    count: u64,
    since: Timestamp,
    by_source: bool,
}

/// A number of flows. One record may stand for many similar flows, which are called repeated flows. The client's node
/// and the server's node may each write such a record for the same flows. To avoid counting these flows twice, `total`
/// uses only the larger of `repeated_by_source` and `repeated_by_destination`.
#[derive(Clone, Copy, Debug, Default)]
struct FlowCount {
    single: u64,
    repeated_by_source: u64,
    repeated_by_destination: u64,
}

/// The fields that all flows of one problem have in common.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct ProblemKey {
    class: Code,
    reason: Option<Code>,
    cause: Option<Code>,
    /// Class, reason and cause of each candidate, sorted.
    candidates: Vec<(Code, Code, Option<Code>)>,
    ended_at: Option<Code>,
    symptom: Option<Code>,
    /// Whether the flow is a connection attempt without an answer so far.
    connecting: bool,
    traffic: Code,
    to: String,
}

#[derive(Debug)]
struct ProblemGroup {
    key: ProblemKey,
    explanation: String,
    remedy: String,
    pairs: Vec<EndpointPair>,
    pair_indexes: HashMap<(String, String), usize>,
}

/// A client and a server with flows between them.
#[derive(Debug)]
struct EndpointPair {
    from: String,
    to: String,
    /// Time and id of the latest flows, the newest first. The answer shows one of them as the example for this pair:
    /// the newest flow that still belongs to this `ProblemGroup`. Keeping one flow is not enough, because a later
    /// record can change the flow's verdict and so move the flow out of the group.
    newest: Vec<(Timestamp, String)>,
}

impl SearchResult {
    pub(super) fn add_line(
        &mut self,
        text: &str,
        parsed: Result<Line, InvalidLine>,
        subject: &Subject,
        range: TimeRange,
    ) {
        match parsed {
            Ok(Line::Record(record)) => self.add_record(&record, subject, range),
            Ok(Line::Lost(loss)) => {
                match tracer_api::split_time(text.as_bytes()).and_then(|(time, _)| parse_time(time)) {
                    Some(time) if !self.add_time(time, range) => {}
                    _ => self.lost += loss,
                }
            }
            Err(InvalidLine::Version(_)) => self.other_version += 1,
            Err(InvalidLine::Json(_)) => self.invalid += 1,
        }
    }

    fn add_record(&mut self, record: &Record, subject: &Subject, range: TimeRange) {
        if self.add_time(record.time, range) {
            self.flows.add(subject, record);
        }
    }

    /// Updates `oldest`, `newest` and `covers_beginning` with the time of a line. Returns whether this time is in
    /// `range`.
    pub(super) fn add_time(&mut self, time: Timestamp, range: TimeRange) -> bool {
        self.oldest = Some(self.oldest.map_or(time, |oldest| oldest.min(time)));
        self.newest = Some(self.newest.map_or(time, |newest| newest.max(time)));
        self.covers_beginning |= time < range.since;
        time >= range.since && time <= range.until
    }
}

pub(super) fn parse_time(text: &[u8]) -> Option<Timestamp> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

impl SubjectFlows {
    fn add(&mut self, subject: &Subject, record: &Record) {
        let mut namespaces = subject.namespaces_in(record).peekable();
        if namespaces.peek().is_none() {
            return;
        }
        self.namespaces.extend(namespaces.filter(|namespace| !namespace.is_empty()).map(str::to_owned));
        self.backing_workloads.extend(subject.backing_workload(record));
        if !self.nodes.contains(&record.node) {
            self.nodes.insert(record.node.clone());
        }
        let flow = hash(&record.id);
        let has_newer_report = self.reports.get(&flow).is_some_and(|last| last.time > record.time);
        if has_newer_report {
            return;
        }
        let is_problem = matches!(&*record.class, "rejected" | "undetermined") || record.symptom.is_some();
        let problem = is_problem.then(|| self.add_to_group(record));
        let repeated = record.repeated.as_ref().map(|repeated| RepeatedReport {
            count: repeated.count,
            since: repeated.since,
            by_source: record.reporter == "source",
        });
        let report = LatestReport { time: record.time, problem, repeated };
        match self.reports.entry(flow) {
            // If two records of a flow have the same time, keep the stored one, unless the new one corrects an earlier
            // verdict.
            Entry::Occupied(last) if last.get().time == record.time && record.revises.is_none() => {}
            Entry::Occupied(mut last) => drop(last.insert(report)),
            Entry::Vacant(entry) => drop(entry.insert(report)),
        }
    }

    /// Adds the record to its group. Returns the two indexes for `LatestReport::problem`.
    fn add_to_group(&mut self, record: &Record) -> (usize, usize) {
        let key = ProblemKey::new(record);
        let index = *self.group_indexes.entry(key).or_insert_with_key(|key| {
            let (explanation, remedy) = match &record.symptom {
                Some(symptom) => (symptom.explanation.to_string(), symptom.remedy.to_string()),
                None => (record.explanation.clone(), record.remedy.clone()),
            };
            self.groups.push(ProblemGroup {
                key: key.clone(),
                explanation,
                remedy,
                pairs: Vec::new(),
                pair_indexes: HashMap::new(),
            });
            self.groups.len() - 1
        });
        (index, self.groups[index].add_pair(record))
    }

    /// Returns the number of all flows, including those without a problem.
    ///
    /// Each problem gets its own `FlowCount`, and so do the flows without a problem. A single `FlowCount` could give a
    /// total that is too small. For example, the source reports 10 repeated flows of one problem, and the destination
    /// reports 7 of another. The answer lists 17 flows, but a single `FlowCount` would keep only the larger number, 10.
    pub(super) fn count(&self) -> u64 {
        let without_problem = self.groups.len();
        let mut counts = vec![FlowCount::default(); without_problem + 1];
        for report in self.reports.values() {
            counts[report.problem.map_or(without_problem, |(group, _)| group)].add(report);
        }
        counts.into_iter().map(FlowCount::total).sum()
    }

    pub(super) fn namespaces(&self) -> &BTreeSet<String> {
        &self.namespaces
    }

    pub(super) fn nodes(&self) -> Vec<Name> {
        self.nodes.iter().cloned().collect()
    }

    /// If the subject is a Service, returns the workloads behind it, so that `why` can search for their flows too.
    /// Leaves out a workload that has the same namespace and name as the Service, because the search for the Service's
    /// name already finds that workload.
    pub(super) fn backing_workloads(&self) -> BTreeSet<(String, String)> {
        self.backing_workloads.clone()
    }

    /// Returns the problems (the most important first) and the number of hidden flows. Unless `all` is set, the
    /// failures of kubelet probes, metric scrapes and control plane traffic are hidden.
    pub(super) fn problems(&self, all: bool) -> (Vec<Problem>, u64) {
        let is_hidden = |group: &ProblemGroup| !all && group.key.traffic != "app";
        let mut problems: Vec<Option<Problem>> = self.groups.iter().map(|_| None).collect();
        let mut counts = vec![FlowCount::default(); self.groups.len()];
        let mut pair_counts: HashMap<(usize, usize), (FlowCount, Timestamp)> = HashMap::new();
        for report in self.reports.values() {
            let LatestReport { time, problem, repeated } = *report;
            let Some((group_index, pair_index)) = problem else { continue };
            let group = &self.groups[group_index];
            counts[group_index].add(report);
            if is_hidden(group) {
                continue;
            }
            let problem = problems[group_index].get_or_insert_with(|| group.to_problem(time));
            problem.first = problem.first.min(repeated.map_or(time, |repeated| repeated.since));
            problem.last = problem.last.max(time);
            let (count, last) = pair_counts.entry((group_index, pair_index)).or_insert((FlowCount::default(), time));
            count.add(report);
            *last = (*last).max(time);
        }
        for ((group_index, pair_index), (count, last)) in pair_counts {
            let EndpointPair { from, to, newest } = &self.groups[group_index].pairs[pair_index];
            let has_problem = |id: &str| {
                let report = self.reports.get(&hash(id));
                report.is_some_and(|report| report.problem == Some((group_index, pair_index)))
            };
            let id = newest.iter().find(|(_, id)| has_problem(id)).or(newest.first()).map(|(_, id)| id.clone());
            if let Some(problem) = &mut problems[group_index] {
                let count = count.total();
                problem.count = counts[group_index].total();
                let (from, to, id) = (from.clone(), to.clone(), id.unwrap_or_default());
                problem.examples.push(Example { from, to, count, id, last });
            }
        }
        let mut problems: Vec<Problem> = problems.into_iter().flatten().collect();
        for problem in &mut problems {
            problem.examples.sort_by(|a, b| (b.count, b.last, &a.from).cmp(&(a.count, a.last, &b.from)));
            problem.examples.truncate(MAX_EXAMPLES);
        }
        problems.sort_by(|a, b| {
            let rank = |p: &Problem| (p.class != "rejected", p.traffic != "app", Reverse(p.count), Reverse(p.last));
            rank(a).cmp(&rank(b)).then_with(|| a.to.cmp(&b.to))
        });
        let hidden = self.groups.iter().zip(&counts).filter(|(group, _)| is_hidden(group));
        (problems, hidden.map(|(_, count)| count.total()).sum())
    }
}

impl FlowCount {
    fn add(&mut self, LatestReport { repeated, .. }: &LatestReport) {
        match repeated {
            None => self.single += 1,
            Some(RepeatedReport { count, by_source: true, .. }) => self.repeated_by_source += count,
            Some(RepeatedReport { count, by_source: false, .. }) => self.repeated_by_destination += count,
        }
    }

    fn total(self) -> u64 {
        self.single + self.repeated_by_source.max(self.repeated_by_destination)
    }
}

impl ProblemKey {
    fn new(record: &Record) -> Self {
        let codes = |Candidate { class, reason, cause }: &Candidate| (class.clone(), reason.clone(), cause.clone());
        let mut candidates: Vec<_> = record.candidates.iter().map(codes).collect();
        candidates.sort();
        Self {
            class: record.class.clone(),
            reason: record.reason.clone(),
            cause: record.cause.clone(),
            candidates,
            ended_at: record.ended_at.clone(),
            symptom: record.symptom.as_ref().map(|symptom| symptom.code.clone()),
            connecting: record.outcome == "still-connecting",
            traffic: record.traffic.clone(),
            to: describe_destination(&record.server),
        }
    }
}

impl ProblemGroup {
    /// Adds a record to the pair of its endpoints. Returns the index of the pair.
    fn add_pair(&mut self, record: &Record) -> usize {
        let [client, server] = RecordEndpoint::both(record);
        let pairs = &mut self.pairs;
        let names = (client.short_name(), server.short_name());
        let index = *self.pair_indexes.entry(names).or_insert_with_key(|(from, to)| {
            pairs.push(EndpointPair { from: from.clone(), to: to.clone(), newest: Vec::new() });
            pairs.len() - 1
        });
        let newest = &mut self.pairs[index].newest;
        let position = newest.partition_point(|(time, _)| *time >= record.time);
        if position < MAX_NEWEST && newest.iter().all(|(_, id)| *id != *record.id) {
            newest.insert(position, (record.time, record.id.clone()));
            newest.truncate(MAX_NEWEST);
        }
        index
    }

    /// Returns the problem of this group with a count of 0 and no examples, for the caller to fill in. `time` is the
    /// initial value of `first` and `last`. It can be the time of any flow in the group.
    fn to_problem(&self, time: Timestamp) -> Problem {
        let ProblemKey { class, reason, cause, candidates, ended_at, symptom, connecting, traffic, to } =
            self.key.clone();
        Problem {
            class,
            reason,
            cause,
            candidates: candidates
                .into_iter()
                .map(|(class, reason, cause)| Candidate { class, reason, cause })
                .collect(),
            ended_at,
            symptom,
            connecting,
            traffic,
            to,
            count: 0,
            first: time,
            last: time,
            examples: Vec::new(),
            explanation: self.explanation.clone(),
            remedy: self.remedy.clone(),
            fix: Fix::default(),
            patch_unknown: None,
            caveats: Vec::new(),
        }
    }
}

/// Returns the workload with its port, or the endpoint's short name if there is no workload. The pod is left out,
/// because the same fix repairs all pods of a workload.
fn describe_destination(server: &Server) -> String {
    match (&server.namespace, &server.workload, &server.pod) {
        (Some(namespace), Some(workload), Some(_)) => format!("{namespace}/{workload}:{}", server.port),
        _ => RecordEndpoint::from(server).short_name(),
    }
}

fn hash(id: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    id.hash(&mut hasher);
    hasher.finish()
}
