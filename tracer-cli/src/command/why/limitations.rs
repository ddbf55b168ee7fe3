//! Finds the reasons why an answer of `why` may be incomplete.
//!
//! For example, `why` may find no failed flow only because the daemon lost events, or was not running yet.

use super::flows::{SearchResult, TimeRange};
use super::subject::ALL_PODS;
use crate::command::text::{count, format_age};
use crate::records::{Coverage, RecordSource, describe_gap};
use jiff::{SignedDuration, Timestamp};
use std::cmp::Reverse;
use std::collections::HashMap;
use std::fs::File;
use std::io::BufReader;
use std::path::Path;
use tracer_api::{FactsStatus, Hook, Limitation, Status, WhyAnswer};
use tracer_istio::mesh::facts::Kind;
use tracer_istio::net::Name;
use tracer_recording::tape::TapeReader;

/// The largest number of nodes that one limitation names.
const MAX_NAMED_NODES: usize = 5;
/// The beginning of the names of the hooks that read payload.
const PAYLOAD_HOOKS: &str = "cgroup_skb/";

/// A limitation, and the part of an answer that it can change.
#[derive(Clone, Debug)]
pub(super) struct Doubt {
    pub(super) limitation: Limitation,
    pub(super) bearing: Bearing,
}

/// The part of an answer that a limitation can change. The text has only the limitations that bear on it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Bearing {
    Nothing,
    /// The reasons and fixes of the problems.
    Verdicts,
    /// The time that the records do not cover. The answer states the covered time.
    OtherTimes,
    /// The absence of failures after the first request of a connection.
    LaterRequests,
    /// The absence of any failure.
    Absence,
    Everything,
}

pub(super) fn find_limitations(
    result: &SearchResult,
    answer: &WhyAnswer,
    source: &RecordSource,
    range: TimeRange,
) -> Vec<Doubt> {
    let mut limitations = Vec::new();
    limitations.extend(check_subject(answer, source));
    limitations.extend(check_losses(result));
    limitations.extend(result.assumptions.iter().map(|assumption| doubt("mesh-config", Bearing::Verdicts, assumption)));
    for (mut doubt, nodes) in check_daemons(&result.statuses, range) {
        if let RecordSource::AllNodes(..) = source {
            let names = nodes.iter().take(MAX_NAMED_NODES).map(|node| node.as_str()).collect::<Vec<_>>().join(", ");
            let others = match nodes.len().saturating_sub(MAX_NAMED_NODES) {
                0 => String::new(),
                1 => " and 1 other".to_owned(),
                others => format!(" and {others} others"),
            };
            let label = if nodes.len() == 1 { "node" } else { "nodes" };
            doubt.limitation.says = format!("{label} {names}{others}: {}", doubt.limitation.says);
        }
        limitations.push(doubt);
    }
    if result.without_status > 0 {
        let daemons = count(result.without_status, "daemon");
        let text = format!(
            "{daemons} of an older version did not send the state of the probes and facts; see `mesh-tracer status`"
        );
        limitations.push(doubt("status", Bearing::Absence, text));
    }
    if source.is_recording() {
        limitations.extend(check_recording(result, source, range));
        limitations.push(doubt(
            "status",
            Bearing::Nothing,
            "a recording does not show whether all hooks were attached and all facts were up to date; `mesh-tracer \
             status` shows this for a running daemon",
        ));
        limitations.extend(check_later_requests(result, source));
    }
    limitations
}

/// Returns a limitation unless the recording shows that its daemon watched more than the first request of a connection.
fn check_later_requests(result: &SearchResult, source: &RecordSource) -> Option<Doubt> {
    let text = match source {
        _ if result.has_later_requests => return None,
        RecordSource::Tape(path) if has_later_requests(path) => return None,
        RecordSource::Tape(_) => "the tape is from an older daemon, which saw only the first request of a connection",
        _ => {
            "the records may be from an older daemon, which saw only the first request of a connection; the journal \
              of a newer one has FILE.failures beside it"
        }
    };
    Some(doubt("later-requests", Bearing::LaterRequests, text))
}

fn has_later_requests(tape: &Path) -> bool {
    let reader = File::open(tape).ok().and_then(|file| TapeReader::open(BufReader::new(file)).ok());
    reader.is_some_and(|reader| reader.has_later_requests())
}

/// Returns the failures that the probes cannot see, whatever the state of the daemons is.
pub(super) fn blind_spots() -> Vec<Limitation> {
    vec![
        limitation("application-tls", "answers inside the application's own TLS"),
        limitation("grpc-status", "gRPC statuses that HPACK compressed to an index"),
    ]
}

/// Returns the part of `range` for which the source has all failures and rejected flows, or `None` if there is no such
/// part.
pub(super) fn covered_range(result: &SearchResult, source: &RecordSource, range: TimeRange) -> Option<TimeRange> {
    let (since, until) = match source {
        RecordSource::Journal(_) | RecordSource::Tape(_) => {
            ([result.oldest, result.oldest_failure].into_iter().flatten().min()?, result.newest?)
        }
        RecordSource::Store(_) => (range.since, range.until),
        RecordSource::Socket(_) | RecordSource::AllNodes(..) => {
            let begins = result.statuses.iter().map(|status| Coverage::of(status).failures);
            let now = result.statuses.iter().map(|status| status.time).max();
            (begins.max().or(result.oldest)?, now.unwrap_or(range.until))
        }
    };
    let covered = TimeRange { since: since.max(range.since), until: until.min(range.until) };
    (covered.since <= covered.until).then_some(covered)
}

fn limitation(code: &'static str, text: impl Into<String>) -> Limitation {
    Limitation { code: code.into(), says: text.into() }
}

fn doubt(code: &'static str, bearing: Bearing, text: impl Into<String>) -> Doubt {
    Doubt { limitation: limitation(code, text), bearing }
}

/// Returns a limitation if the answer rests on no application traffic at all.
fn check_subject(answer: &WhyAnswer, source: &RecordSource) -> Option<Doubt> {
    if answer.application_flows > 0 || answer.problems().next().is_some() {
        return None;
    }
    let has_all_nodes = matches!(source, RecordSource::AllNodes(..) | RecordSource::Store(_));
    let other_nodes = if has_all_nodes { "" } else { " (`-A` includes all nodes)" };
    let subject = &answer.subject;
    let text = if answer.flows > 0 {
        format!("the only new connections were health checks, scrapes or the control plane's{other_nodes}")
    } else if subject == ALL_PODS {
        format!("no new connections in this time range{other_nodes}")
    } else {
        let other_node = if has_all_nodes { "" } else { ", or it runs on another node (try -A)" };
        format!(
            "no new connections from or to {subject}: it made none, or it has another name (`mesh-tracer observe` \
             shows all names){other_node}"
        )
    };
    Some(doubt(
        "never-seen",
        Bearing::Absence,
        format!("{text}; an older connection gets a record only if a request fails"),
    ))
}

/// Returns the limitations of all daemons, and for each limitation the nodes that have it. Limitations whose texts
/// differ only in digits, such as a count or a time, are merged. The merged limitation keeps the text of the first one.
fn check_daemons(statuses: &[Status], range: TimeRange) -> Vec<(Doubt, Vec<&Name>)> {
    let backlogs = statuses.iter().filter_map(|status| Some((&status.node, check_coverage(status, range)?)));
    let mut backlogs: Vec<_> = backlogs.collect();
    // Merging keeps the first text, so put the worst case first: the daemon whose failures begin latest.
    backlogs.sort_by_key(|(node, (begin, _))| (Reverse(*begin), *node));
    let backlogs = backlogs.into_iter().map(|(node, (_, limitation))| (node, limitation));
    let others = statuses.iter().flat_map(|status| check_status(status).into_iter().map(|it| (&status.node, it)));
    let mut found: Vec<(Doubt, Vec<&Name>)> = Vec::new();
    let mut positions = HashMap::new();
    for (node, doubt) in backlogs.chain(others) {
        let limitation = &doubt.limitation;
        let without_numbers: String = limitation.says.chars().filter(|c| !c.is_ascii_digit()).collect();
        let position = *positions.entry((limitation.code.clone(), without_numbers)).or_insert(found.len());
        match found.get_mut(position) {
            Some((_, nodes)) => nodes.push(node),
            None => found.push((doubt, vec![node])),
        }
    }
    found
}

/// If the daemon's records begin after `since`, returns the times at which its failures and all its records begin, and
/// a limitation.
fn check_coverage(status: &Status, TimeRange { since, .. }: TimeRange) -> Option<([Timestamp; 2], Doubt)> {
    let Coverage { records, failures } = Coverage::of(status);
    let bearing = if failures > since { Bearing::OtherTimes } else { Bearing::Nothing };
    Some(([failures, records], doubt("window", bearing, describe_gap(status, since)?)))
}

/// Checks whether a journal or a tape covers the range. A store is not checked: it sends only the records in the range,
/// so there is no way to see how far back its data goes.
fn check_recording(
    result: &SearchResult,
    source: &RecordSource,
    TimeRange { since, until }: TimeRange,
) -> Option<Doubt> {
    let mut bearing = Bearing::Absence;
    let text = match (source, result.oldest, result.newest) {
        (RecordSource::Store(_), _, _) => return None,
        (_, _, None) => "the recording is empty".to_owned(),
        (_, _, Some(newest)) if newest < since => format!(
            "the recording ends at {}, before this time range; try --since {:.0}",
            format_time(newest),
            newest.checked_sub(SignedDuration::from_mins(15)).unwrap_or(newest)
        ),
        (_, Some(oldest), _) if !result.covers_beginning && oldest > since => {
            bearing = Bearing::OtherTimes;
            let failures = match result.oldest_failure.filter(|failure| *failure < oldest) {
                Some(failure) if failure <= since => ", but it has all failures and rejected flows".to_owned(),
                Some(failure) => format!(", and its failures and rejected flows at {}", format_time(failure)),
                None => String::new(),
            };
            format!("the recording begins only at {}{failures}", format_time(oldest))
        }
        (RecordSource::Tape(_), _, Some(newest)) if newest < until => {
            bearing = Bearing::OtherTimes;
            format!("the tape ends at {}", format_time(newest))
        }
        _ => return None,
    };
    Some(doubt("window", bearing, text))
}

fn check_losses(result: &SearchResult) -> Vec<Doubt> {
    let SearchResult { lost, invalid, other_version, early_end, .. } = result;
    let mut limitations = Vec::new();
    if lost.events > 0 {
        let text = "kernel events were lost in this time range; some flows may be missing or undetermined";
        limitations.push(limitation("events-lost", format!("{} {text}", lost.events)));
    }
    if lost.records > 0 {
        let text = format!("{} records were lost in this time range", lost.records);
        limitations.push(limitation("records-lost", text));
    }
    if invalid + other_version > 0 {
        let text = format!(
            "skipped {} and {} of another version",
            count(*invalid, "invalid line"),
            count(*other_version, "line")
        );
        limitations.push(limitation("lines-skipped", text));
    }
    limitations.extend(early_end.as_ref().map(|end| limitation("window", end.clone())));
    limitations.into_iter().map(|limitation| Doubt { limitation, bearing: Bearing::Everything }).collect()
}

/// Checks the current state of a daemon. At the time of the flows, the state may have been different.
fn check_status(status: &Status) -> Vec<Doubt> {
    let mut limitations = Vec::new();
    let mut add = |code, text: String| {
        let bearing = match code {
            "not-ready" | "facts" => Bearing::Everything,
            "later-requests" | "first-bytes" => Bearing::LaterRequests,
            _ => Bearing::Absence,
        };
        limitations.push(doubt(code, bearing, text));
    };
    if !status.ready {
        add("not-ready", format!("the daemon is not ready yet, waiting for {}", status.waiting_for.join(", ")));
    }
    if status.failures_since.is_none() {
        let text = "the daemon is of an older version, which sees only the first request of a connection; upgrade it";
        add("later-requests", text.to_owned());
    }
    if status.hooks.iter().any(|hook| hook.disabled && hook.name.starts_with(PAYLOAD_HOOKS)) {
        add("first-bytes", "the daemon runs with `--first-bytes off`, so it reads no HTTP or gRPC status".to_owned());
    }
    for Hook { name, required: _, attached, disabled: _, off_because, missed } in &status.hooks {
        if !attached {
            let why = off_because.as_deref().unwrap_or("unknown reason");
            add("hook-off", format!("hook {name} is off: {why}"));
        } else if *missed > 0 {
            add("hook-off", format!("the kernel skipped hook {name} {missed} times since the daemon started"));
        }
    }
    if status.untracked_sockets > 0 {
        let text = "sockets were not tracked since the daemon started, because the socket table was full";
        add("sockets-untracked", format!("{} {text}", status.untracked_sockets));
    }
    for facts in &status.facts {
        let FactsStatus { kind, objects: _, synced, age_seconds: _, state, why, heard_seconds, .. } = facts;
        let FactsStatus { malformed, partly_read, unread, .. } = facts;
        let heard =
            heard_seconds.map(|seconds| format!(", last contact {} ago", format_age(seconds))).unwrap_or_default();
        if let Some(why) = why {
            let state = state.as_deref().unwrap_or("failing");
            add("facts", format!("{kind}: {state}{heard}: {why}"));
        } else if state.as_deref() == Some("withheld") {
            // Network policies only explain failures, and the explanation has a caveat.
            if !Kind::ALL.iter().any(|known| known.is_network_policy() && known.name() == kind) {
                add("facts", format!("{kind}: may not be read; grant the permissions of `mesh-tracer rbac`"));
            }
        } else if !synced {
            add("facts", format!("{kind}: initial sync not complete{heard}"));
        }
        if *malformed > 0 {
            add("facts", format!("{kind}: {malformed} unreadable objects were ignored"));
        }
        if let Some(first) = unread.first() {
            add("facts", format!("{kind}: {partly_read} objects with unknown values, such as {first}"));
        }
    }
    limitations
}

fn format_time(time: Timestamp) -> String {
    format!("{time:.0}")
}
