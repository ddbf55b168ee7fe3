//! Names one verdict for all ends that a call can have. Predictions and observed flows share these rules.

use super::{Basis, CandidateReason, Causes, Class, Reason, Security, Verdict};

/// One way in which a call can end.
#[derive(Clone, Debug)]
pub struct PossibleEnd {
    pub reason: Reason,
    /// The most specific cause is first.
    pub causes: Causes,
    pub security: Security,
}

/// Returns the verdict with the reason that all `ends` share. If they differ, the verdict has no reason.
pub fn name_verdict(ends: impl Iterator<Item = PossibleEnd> + Clone, basis: Basis) -> Verdict {
    let mut others = ends.clone();
    let Some(PossibleEnd { reason, mut causes, mut security }) = others.next() else { return undetermined(ends) };
    for other in others {
        if other.reason != reason {
            return undetermined(ends);
        }
        // The causes of each end are already in order, so sorting is needed only if two ends have different causes.
        if other.causes != causes {
            causes.extend(other.causes);
            causes.sort_unstable();
            causes.dedup();
        }
        if other.security != security {
            security = Security::Unknown;
        }
    }
    let (class, candidates) = (reason.class(), Vec::new());
    Verdict { class, reason: Some(reason), causes, kernel: None, security, basis, candidates }
}

/// Returns a verdict without a reason. Its class is `rejected` if all `ends` are rejections.
pub fn undetermined(ends: impl Iterator<Item = PossibleEnd>) -> Verdict {
    let mut candidates: Vec<CandidateReason> = Vec::new();
    let mut security = None;
    for end in ends {
        let candidate = CandidateReason { reason: end.reason, cause: end.causes.first().copied() };
        if !candidates.contains(&candidate) {
            candidates.push(candidate);
        }
        let is_same = security.is_none_or(|security| security == end.security);
        security = Some(if is_same { end.security } else { Security::Unknown });
    }
    let is_rejected =
        !candidates.is_empty() && candidates.iter().all(|candidate| candidate.reason.class() == Class::Rejected);
    Verdict {
        class: if is_rejected { Class::Rejected } else { Class::Undetermined },
        reason: None,
        causes: Causes::new(),
        kernel: None,
        security: security.unwrap_or(Security::Unknown),
        basis: Basis::Predicted,
        candidates,
    }
}

/// Changes the class `unmeshed` to `undetermined` if the owner of the client's or the server's address is unknown. That
/// owner may be a pod of the mesh.
pub fn require_known_endpoints(verdict: Verdict, has_unknown_endpoint: bool) -> Verdict {
    let Verdict { class: Class::Unmeshed, reason: Some(reason), .. } = verdict else { return verdict };
    if !has_unknown_endpoint {
        return verdict;
    }
    let candidates = vec![CandidateReason { reason, cause: verdict.causes.first().copied() }];
    let (class, causes, basis) = (Class::Undetermined, Causes::new(), Basis::Predicted);
    Verdict { class, reason: None, causes, candidates, security: Security::Unknown, basis, ..verdict }
}

/// Returns whether `require_known_endpoints` made the verdict `undetermined`, because the owner of the client's or the
/// server's address is unknown.
///
/// Such a verdict has exactly one candidate but no reason. The only other verdicts of this form come from
/// `Classifier::classify_connecting`, and they are never passed to this function.
pub fn has_unknown_endpoint(verdict: &Verdict) -> bool {
    verdict.reason.is_none() && verdict.candidates.len() == 1
}
