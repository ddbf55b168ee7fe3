//! Finds out from a daemon's status what its records lack.

use super::lookups::is_dns_hook;
use super::outages::round_up;
use super::time_spans::{TimeQuestion, TimeRange, VERDICT_DELAY, begins_after};
use crate::phrases::format_age;
use jiff::{SignedDuration, Timestamp};
use tracer_api::{FactsStatus, Gap, Hook, RecordCounts, Status};
use tracer_istio::gap::GapKind;
use tracer_istio::mesh::facts::Kind;
use tracer_objects::ObjectKind;

/// The time that a daemon may take from its start to the first record of its journal.
const STARTUP: SignedDuration = SignedDuration::from_secs(10);
/// The beginning of the names of the hooks that `--first-bytes off` turns off, beside those for DNS.
const PAYLOAD_HOOKS: &str = "cgroup";
/// The hook for dropped packets. A skipped run is no gap, because a pod's socket shows the failure (`docs/kernel.md#late`).
const DROP_HOOK: &str = "kfree_skb";
const MISSED_DROP: &str =
    "; each time, one drop's reason or one connect from another node or from outside can be missing";

/// The times from which a daemon has complete records, if a request has `ObserveRequest::since`.
#[derive(Clone, Copy, Debug)]
pub(super) struct DaemonHistory {
    /// The beginning of all records.
    pub(super) records: Timestamp,
    /// The beginning of the failures and rejected flows. It is never later than `records`.
    pub(super) failures: Timestamp,
}

impl DaemonHistory {
    pub(super) fn of(status: &Status) -> Self {
        let RecordCounts { complete_since, oldest, .. } = status.records;
        // The backlog may begin before the daemon started, because the daemon reads an earlier daemon's records from
        // the journal.
        let backlog = complete_since.unwrap_or_else(|| oldest.unwrap_or(status.started).min(status.started));
        let records = status.journal_since.unwrap_or(backlog).min(backlog);
        Self { records, failures: status.failures_since.unwrap_or(records).min(records) }
    }
}

/// Returns the times since the beginning of `range` in which no daemon ran on this node.
pub(super) fn list_restarts(status: &Status, range: TimeRange) -> impl Iterator<Item = TimeRange> {
    let restarts = status.restarts.iter().map(|restart| TimeRange { since: restart.since, until: restart.time });
    restarts.filter(move |restart| restart.until >= range.since)
}

/// Returns the parts of the time range that the daemon lacks, each with whether it bears on the question.
///
/// One text stands for several nodes, so `of_all` replaces this node's restarts with a time that includes those of all.
pub(super) fn check_window(status: &Status, question: &TimeQuestion, of_all: Option<TimeRange>) -> Vec<(bool, Gap)> {
    let (since, started) = (question.range.since, status.started);
    let DaemonHistory { records, failures } = DaemonHistory::of(status);
    let mut restarts: Vec<_> = list_restarts(status, question.range).map(|own| of_all.unwrap_or(own)).collect();
    restarts.dedup();
    let has_restarted =
        !restarts.is_empty() || begins_after(started, since) && started.duration_since(failures) > STARTUP;
    let resumed = restarts.last().map_or(started, |restart| round_up(restart.until));
    // Each remedy closes both gaps, so it names no time before a restart.
    let later =
        |time: Timestamp| format!("ask with --since {:.0}", if has_restarted { time.max(resumed) } else { time });
    let mut found = Vec::new();
    if begins_after(records, since) {
        let has_whole_journal = status.journal_since.is_some_and(|begin| begin.duration_since(started) <= STARTUP);
        let is_whole = status.records.complete_since.is_none() || has_whole_journal;
        let says = if !begins_after(failures, since) {
            format!("the daemon has all failures and rejected flows, but its other records only since {records:.0}")
        } else if failures.as_second() < records.as_second() {
            format!(
                "the daemon has all failures and rejected flows only since {failures:.0}, and its other records since \
                 {records:.0}"
            )
        } else if is_whole && !has_restarted {
            format!("the daemon has no records from before {records:.0}, because it started at {started:.0}")
        } else {
            format!("the daemon's records are complete only since {records:.0}")
        };
        let needed = if question.needs_all_records { records } else { failures };
        let remedy = if is_whole { later(needed) } else { format!("{}; {}", later(needed), advise(status)) };
        let bears = begins_after(needed, since) && (question.is_since_given || !is_whole);
        found.push((bears, Gap::new(GapKind::Window, says).with_remedy(remedy)));
    }
    if has_restarted {
        let between = if of_all.is_some() { "at times between" } else { "between" };
        let times = restarts.iter().map(|own| format!(", {between} {:.0} and {:.0}", own.since, round_up(own.until)));
        let times = times.collect::<Vec<_>>().concat();
        let says = format!("the daemon restarted at {started:.0}, and nothing was recorded while no daemon ran{times}");
        found.push((true, Gap::new(GapKind::Window, says).with_remedy(later(started))));
    }
    if question.is_until_given && question.range.until.duration_since(status.time) > STARTUP {
        let says = format!("the time range ends in the future: the daemon's clock shows {:.0}", status.time);
        found.push((true, Gap::new(GapKind::Window, says).with_remedy("ask without --until")));
    }
    found
}

/// Returns the way to get older records from this daemon.
fn advise(status: &Status) -> &'static str {
    if status.journal_error.is_some() {
        return "its journal cannot be written, and `mesh-tracer status` shows why";
    }
    let is_older_version = status.failures_since.is_none();
    match (status.journal_since, status.records.journal_written > 0, is_older_version) {
        (Some(_), _, _) => "to keep more, raise its --journal-size",
        (None, true, true) => "this older version does not search its journal, so upgrade it, or read the file itself",
        (None, true, false) => "it cannot search a journal that goes to stdout, or that it could not open at its start",
        (None, false, true) => "to keep more, run it with --journal FILE and use `why --journal FILE`",
        (None, false, false) => "to keep more, run it with --journal FILE",
    }
}

/// Checks the current state of a daemon. At the time of the flows, the state may have been different.
pub(super) fn check_state(status: &Status, TimeRange { since, until }: TimeRange) -> Vec<(bool, Gap)> {
    let mut found = Vec::new();
    let mut add = |bears, kind, says: String| found.push((bears, Gap::new(kind, says)));
    if let Some(problem) = &status.cgroup_problem {
        add(true, GapKind::Cgroup, problem.clone());
    } else if !status.ready {
        let says = format!("the daemon is not ready yet, waiting for {}", status.waiting_for.join(", "));
        add(true, GapKind::NotReady, says);
    }
    if status.failures_since.is_none() {
        let says = "the daemon is of an older version, which sees only the first request of a connection";
        add(true, GapKind::LaterRequests, says.to_owned());
    }
    let reads_no_payload = |hook: &Hook| hook.disabled && hook.name.starts_with(PAYLOAD_HOOKS);
    if status.hooks.iter().any(reads_no_payload) {
        let says = "the daemon runs with `--first-bytes off`, so it reads no HTTP or gRPC status, and misses connects without a SYN";
        add(true, GapKind::FirstBytes, says.to_owned());
    }
    for hook @ Hook { name, required: _, attached, disabled: _, off_because, missed, last_missed } in &status.hooks {
        if !attached {
            let why = off_because.as_deref().unwrap_or("unknown reason");
            // A hook that the user has turned off has a gap of its own.
            let is_chosen = reads_no_payload(hook) || hook.disabled && is_dns_hook(hook);
            add(!is_chosen, GapKind::HookOff, format!("hook {name} is off: {why}"));
        } else if *missed > 0 {
            let last = last_missed.map_or_default(|time| format!(", last at {time:.0}"));
            let effect = if name == DROP_HOOK { MISSED_DROP } else { "" };
            let says = format!("the kernel skipped hook {name} {missed} times since the daemon started{last}{effect}");
            add(name != DROP_HOOK && last_missed.is_none_or(|time| time >= since), GapKind::HookOff, says);
        }
    }
    let age = status.time.duration_since(until).saturating_sub(VERDICT_DELAY).as_secs();
    if let Some(lag) = status.behind_seconds.filter(|lag| i128::from(*lag) >= age.into()).map(format_age) {
        add(
            true,
            GapKind::EventsLost,
            format!("the daemon is {lag} behind the kernel, and lacks the calls since then"),
        );
    }
    // A newer daemon writes notices, which have the pod and the time.
    if status.untracked_sockets > 0 && status.last_untracked.is_none() {
        let text = "sockets were not tracked since the daemon started, because the socket table was full";
        add(true, GapKind::SocketsUntracked, format!("{} {text}", status.untracked_sockets));
    }
    found.extend(status.facts.iter().flat_map(|facts| check_facts(facts, since)));
    found
}

fn check_facts(facts: &FactsStatus, since: Timestamp) -> Vec<(bool, Gap)> {
    let FactsStatus { kind, synced, state, why, heard_seconds, malformed, unreadable, partly_read, unread, .. } = facts;
    let known = Kind::ALL.iter().copied().find(|known| known.name() == kind);
    let mut found = Vec::new();
    let mut add = |bears, says: String, remedy: &str| {
        found.push((bears, Gap::new(GapKind::Facts, format!("{kind}: {says}")).with_remedy(remedy)));
    };
    let heard = heard_seconds.map_or_default(|seconds| format!(", last contact {} ago", format_age(seconds)));
    let see_status = "see `mesh-tracer status`";
    if let Some(why) = why {
        add(true, format!("{}{heard}: {why}", state.as_deref().unwrap_or("failing")), see_status);
    } else if state.as_deref() == Some("withheld") {
        // Network policies only explain failures, and the explanation has a caveat.
        if !known.is_some_and(Kind::is_network_policy) {
            // The roles of older versions lack the optional kinds, and none of these can hide a failure from the kernel.
            let is_optional = ObjectKind::ALL.iter().any(|own| own.is_optional() && Some(own.fact_kind()) == known);
            add(!is_optional, "may not be read".to_owned(), GapKind::Permission.remedy());
        }
    } else if !synced {
        add(true, format!("initial sync not complete{heard}"), GapKind::NotReady.remedy());
    }
    // The kernel shows a failure whatever Istio's objects are. But a record needs these kinds to name its subject.
    let names_flows = matches!(known, Some(Kind::Pod | Kind::Service | Kind::EndpointSlice));
    let malformed = unreadable.unwrap_or(*malformed);
    if malformed > 0 {
        add(names_flows, format!("{malformed} unreadable objects were ignored"), see_status);
    } else if let Some(last) = facts.last_unreadable.filter(|last| *last >= since) {
        let end = round_up(last);
        add(
            names_flows,
            format!("unreadable objects were ignored until {end:.0}"),
            &format!("ask with --since {end:.0}"),
        );
    }
    if let Some(first) = unread.first() {
        add(false, format!("{partly_read} objects with unknown values, such as {first}"), see_status);
    }
    found
}
