//! Predicts the verdict on a call from the facts alone, without evidence.

use crate::mesh::index::{AddressOwner, Index};
use crate::net::Ktime;
use crate::verdict::naming::{PossibleEnd, has_unknown_endpoint, name_verdict, require_known_endpoints};
use crate::verdict::{Basis, Verdict};
use crate::walk::outcome::{Call, CallSource, Component, Outcome};
use crate::walk::walk;
use std::net::IpAddr;

/// Simulates a call and returns its verdict.
pub fn predict(index: &Index, call: &Call, as_of: Ktime) -> Verdict {
    predict_from(index, call, as_of, &walk(index, call, as_of))
}

/// Same as `predict`, for a call whose outcomes are already simulated.
pub fn predict_from(index: &Index, call: &Call, as_of: Ktime, outcomes: &[Outcome]) -> Verdict {
    let ends = outcomes.iter().map(|outcome| PossibleEnd {
        reason: outcome.reason,
        causes: outcome.causes.clone(),
        security: outcome.security,
    });
    let source_ip = match &call.from {
        CallSource::Ip(ip) => Some(*ip),
        CallSource::Pod(_) => None,
    };
    let has_unknown_endpoint = source_ip.into_iter().chain([call.to.ip]).any(|ip| is_unknown(index, ip, as_of));
    require_known_endpoints(name_verdict(ends, Basis::Predicted), has_unknown_endpoint)
}

/// Returns the component where a call is predicted to end.
pub(crate) fn predicted_end(verdict: &Verdict, outcomes: &[Outcome]) -> Option<Component> {
    let components = outcomes.iter().map(|outcome| Some(outcome.ended_at()));
    common_component(components).filter(|_| !has_unknown_endpoint(verdict))
}

/// Returns the component on which all items agree.
pub fn common_component(mut components: impl Iterator<Item = Option<Component>>) -> Option<Component> {
    let first = components.next()??;
    components.all(|component| component == Some(first)).then_some(first)
}

/// Returns whether the owner of this address is unknown.
pub fn is_unknown(index: &Index, ip: IpAddr, as_of: Ktime) -> bool {
    matches!(index.address_owner(ip.to_canonical(), as_of), AddressOwner::Unknown(_))
}
