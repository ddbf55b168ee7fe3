//! Compares records with the expected verdicts of their calls.

use crate::mesh_run::TestedCall;
use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use tracer_api::Record;
use tracer_lab::ExpectedVerdict;

/// The result of comparing many records.
pub(crate) struct Score {
    title: String,
    right: usize,
    doubtful: usize,
    checked: BTreeSet<String>,
    unseen: usize,
    wrong: Vec<String>,
}

impl Score {
    pub(crate) fn new(mesh: &str, perspective: &str) -> Self {
        let title = format!("{mesh}, {perspective}");
        Self { title, right: 0, doubtful: 0, checked: BTreeSet::new(), unseen: 0, wrong: Vec::new() }
    }

    /// Checks that class, reason, cause, security and symptom are as expected.
    pub(crate) fn check(&mut self, tested: &TestedCall, record: Option<&Record>) {
        self.checked.insert(tested.call.id.clone());
        let Some(record) = record else { return self.add_wrong(tested, "no record", None) };
        let ExpectedVerdict { class, reason, causes, security, accepted, symptom } = &tested.call.truth;
        let is_app_error = *accepted && tested.result.status.is_some_and(|status| status >= 500);
        let symptom = symptom.as_deref().or(is_app_error.then_some("application-error"));
        if record.class != *class || record.reason.as_deref() != Some(reason) {
            self.add_wrong(tested, "unexpected verdict", Some(record));
        } else if !causes.is_empty() && !causes.iter().any(|cause| record.cause.as_deref() == Some(cause)) {
            self.add_wrong(tested, "unexpected cause", Some(record));
        } else if security.as_ref().is_some_and(|security| record.security != *security) {
            self.add_wrong(tested, "unexpected security", Some(record));
        } else if record.symptom.as_ref().map(|symptom| &*symptom.code) != symptom {
            self.add_wrong(tested, "unexpected symptom", Some(record));
        } else {
            self.right += 1;
        }
    }

    /// Checks that the verdict is as expected, or that the expected verdict is among the candidates.
    pub(crate) fn check_not_wrong(&mut self, tested: &TestedCall, record: &Record) {
        self.checked.insert(tested.call.id.clone());
        let ExpectedVerdict { class, reason, .. } = &tested.call.truth;
        if record.class == *class && record.reason.as_deref() == Some(reason) {
            self.right += 1;
        } else if ["undetermined", class].contains(&&*record.class)
            && record.candidates.iter().any(|open| open.class == *class && open.reason == *reason)
        {
            self.doubtful += 1;
        } else {
            self.add_wrong(tested, "a wrong verdict", Some(record));
        }
    }

    /// Checks a record of the destination's node like `check_not_wrong`. If the record has the expected reason, its
    /// cause and security must be as expected too. There are two exceptions (`docs/classification.md#one-side`):
    /// - If the client has a sidecar, the cause may be missing, because the sidecar's decisions are not visible.
    /// - If no first bytes arrived before the connection closed, the security may be unknown.
    pub(crate) fn check_at_destination(&mut self, tested: &TestedCall, record: &Record) {
        let ExpectedVerdict { reason, causes, security, .. } = &tested.call.truth;
        let has_reason = record.reason.as_deref() == Some(reason);
        let has_cause = match record.cause.as_deref() {
            _ if causes.is_empty() => true,
            Some(found) => causes.iter().any(|cause| cause == found),
            None => record.client.mesh == "sidecar",
        };
        let has_no_bytes = record.evidence.iter().all(|seen| seen.kind != "first-bytes");
        let has_security = security.as_ref().is_none_or(|security| record.security == *security)
            || has_no_bytes && record.security == "unknown";
        if has_reason && !has_cause {
            self.add_wrong(tested, "unexpected cause", Some(record));
        } else if has_reason && !has_security {
            self.add_wrong(tested, "unexpected security", Some(record));
        } else {
            self.check_not_wrong(tested, record);
        }
    }

    /// Counts the calls for which no record was checked. On the destination's node, a call has no record in two cases:
    /// it never arrived there, or a proxy sent it over a pooled connection.
    pub(crate) fn count_unseen(&mut self, calls: &[TestedCall]) {
        self.unseen = calls.iter().filter(|tested| !self.checked.contains(&tested.call.id)).count();
    }

    pub(crate) fn into_wrong(self) -> Vec<String> {
        let Self { title, wrong, .. } = self;
        wrong.into_iter().map(|line| format!("[{title}] {line}")).collect()
    }

    fn add_wrong(&mut self, tested: &TestedCall, what: &str, record: Option<&Record>) {
        let json = record.map_or_else(String::new, |record| {
            format!("\n  record {}", serde_json::to_string(record).expect("a record is JSON"))
        });
        let TestedCall { call, result } = tested;
        self.wrong
            .push(format!("{}: {what}\n  truth {:?}\n  the application saw: {result}{json}", call.id, call.truth));
    }
}

impl fmt::Display for Score {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { title, right, doubtful, checked: _, unseen, wrong } = self;
        write!(f, "{title}: {right} right, {doubtful} undetermined with the truth among the candidates, ")?;
        write!(f, "{unseen} calls without a record, {} wrong", wrong.len())
    }
}

/// Returns the address of the client.
pub(crate) fn client_address(record: &Record) -> SocketAddr {
    SocketAddr::new(record.client.ip, record.client.port)
}
