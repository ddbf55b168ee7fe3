//! Compares the verdicts of the calls that one question stands for.

use crate::command::facts::NOW;
use std::fmt::Write;
use tracer_istio::mesh::index::Index;
use tracer_istio::predict::predict;
use tracer_istio::verdict::{Class, Security, Verdict};
use tracer_istio::walk::outcome::{Call, CallSource};

/// The largest number of other verdicts that a note describes.
const MAX_DESCRIBED: usize = 5;

/// Calls that are grouped by their verdict, the worst verdict first.
pub(super) struct VerdictSpread<'c> {
    groups: Vec<(Verdict, Vec<&'c Call>)>,
}

impl<'c> VerdictSpread<'c> {
    /// Returns `None` for a single call, which needs no comparison.
    pub(super) fn new(index: &Index, calls: &'c [Call]) -> Option<Self> {
        if calls.len() < 2 {
            return None;
        }
        let mut groups: Vec<(Verdict, Vec<&Call>)> = Vec::new();
        for call in calls {
            let verdict = predict(index, call, NOW);
            match groups.iter_mut().find(|(known, _)| *known == verdict) {
                Some((_, calls)) => calls.push(call),
                None => groups.push((verdict, vec![call])),
            }
        }
        groups.sort_by_key(|(Verdict { class, security, .. }, _)| {
            (*class != Class::Rejected, *class != Class::Undetermined, *security == Security::MutualTls)
        });
        Some(Self { groups })
    }

    /// Returns the calls with the worst verdict.
    pub(super) fn worst_calls(&self) -> &[&'c Call] {
        &self.groups[0].1
    }

    /// Returns the verdicts other than the worst.
    pub(super) fn other_verdicts(&self) -> Vec<Verdict> {
        self.groups[1..].iter().map(|(verdict, _)| verdict.clone()).collect()
    }

    /// Returns a note that states for how many calls the worst verdict holds, and what the others get.
    pub(super) fn describe(&self, index: &Index) -> String {
        let total: usize = self.groups.iter().map(|(_, calls)| calls.len()).sum();
        if self.groups.len() == 1 {
            return format!("all {total} calls between these pods get this verdict");
        }
        let worst = self.worst_calls().len();
        let mut text = format!("the pods get different verdicts: this one holds for {worst} of {total} calls");
        for (verdict, calls) in self.groups.iter().skip(1).take(MAX_DESCRIBED) {
            let reason = verdict.reason.map_or_default(|reason| format!(" {}", reason.code()));
            let cause = verdict.cause().map_or_default(|cause| format!(" ({})", cause.code()));
            let (class, security, example) = (verdict.class.code(), verdict.security.code(), describe(index, calls[0]));
            let _ = write!(
                text,
                "; {class}{reason}{cause} with security {security} for {}, such as {example}",
                calls.len()
            );
        }
        text
    }
}

fn describe(index: &Index, call: &Call) -> String {
    let from = match &call.from {
        CallSource::Pod(key) => key.to_string(),
        CallSource::Ip(ip) => ip.to_string(),
    };
    match index.pod_at(call.to.ip, NOW) {
        Some(pod) => format!("{from} to {}", pod.key),
        None => format!("{from} to {}", call.to),
    }
}
