//! Finds out from a daemon's status how far back its records reach.

use jiff::{SignedDuration, Timestamp};
use tracer_api::{RecordCounts, Status};

/// The time that a daemon may take from its start to the first record of its journal.
const STARTUP: SignedDuration = SignedDuration::from_secs(10);

/// The times from which a daemon has complete records, if a request has `ObserveRequest::since`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Coverage {
    /// The beginning of all records.
    pub(crate) records: Timestamp,
    /// The beginning of the failures and rejected flows. It is never later than `records`.
    pub(crate) failures: Timestamp,
}

impl Coverage {
    pub(crate) fn of(status: &Status) -> Self {
        let RecordCounts { complete_since, oldest, .. } = status.records;
        // The backlog may begin before the daemon started, because the daemon reads an earlier daemon's records from
        // the journal.
        let backlog = complete_since.unwrap_or_else(|| oldest.unwrap_or(status.started).min(status.started));
        let records = status.journal_since.unwrap_or(backlog).min(backlog);
        Self { records, failures: status.failures_since.unwrap_or(records).min(records) }
    }
}

/// Describes which records after `since` the daemon lacks. Returns `None` if it has all of them.
pub(crate) fn describe_gap(status: &Status, since: Timestamp) -> Option<String> {
    let Coverage { records, failures } = Coverage::of(status);
    if records <= since {
        return None;
    }
    let started = status.started;
    let has_whole_journal = status.journal_since.is_some_and(|begin| begin.duration_since(started) <= STARTUP);
    let is_whole = status.records.complete_since.is_none() || has_whole_journal;
    let advice = if is_whole { format!(", because it started at {started:.0}") } else { advise(status).to_owned() };
    Some(if failures <= since {
        format!("the daemon has all failures and rejected flows, but its other records only since {records:.0}{advice}")
    } else if failures.as_second() < records.as_second() {
        format!(
            "the daemon has all failures and rejected flows only since {failures:.0}, and its other records since \
             {records:.0}{advice}"
        )
    } else if is_whole {
        format!("the daemon has no records from before {records:.0}{advice}")
    } else {
        format!("the daemon's records are complete only since {records:.0}{advice}")
    })
}

/// Returns the end of a sentence, with the way to get older records from this daemon.
fn advise(status: &Status) -> &'static str {
    if status.journal_error.is_some() {
        return "; its journal cannot be written, and `mesh-tracer status` shows why";
    }
    let is_older_version = status.failures_since.is_none();
    match (status.journal_since, status.records.journal_written > 0, is_older_version) {
        (Some(_), _, _) => "; to keep more, raise its --journal-size",
        (None, true, true) => {
            "; this older version does not search its journal, so upgrade it, or read the file itself"
        }
        (None, true, false) => {
            "; it cannot search a journal that goes to stdout, or that it could not open at its start"
        }
        (None, false, true) => "; to keep more, run it with --journal FILE and use `why --journal FILE`",
        (None, false, false) => "; to keep more, run it with --journal FILE",
    }
}
