//! Narrows the candidates of a flow whose upstream leg is unknown, because its client opened several connections to one
//! address at once. The classifier must then assume that the proxy's connect may have failed. The clues show how all of
//! the proxy's connections to that address ended, whichever of them served this flow.

use super::case::SLACK;
use super::clues::{ClueKind, ClueTable};
use crate::classify::Classification;
use crate::flow::{FlowView, Side};
use crate::record::{EvidenceKind, EvidenceLine, LegKind};
use tracer_istio::net::Ktime;
use tracer_istio::verdict::naming::{PossibleEnd, name_verdict};
use tracer_istio::verdict::{CandidateReason, Causes, Class, Reason};
use tracer_istio::walk::outcome::Component;

const FAILED_CONNECTS: [Reason; 3] = [Reason::Refused, Reason::TimedOut, Reason::Unreachable];

/// Removes the failed connects from a rejected flow's candidates, if the server's side closed a connection of the proxy
/// during the flow, and no connect to that address failed.
pub(super) fn rule_out_failed_connects(
    clues: &ClueTable,
    flow: &FlowView<'_>,
    result: &mut Classification,
    now: Ktime,
) {
    let verdict = &result.verdict;
    let is_connect = |candidate: &CandidateReason| FAILED_CONNECTS.contains(&candidate.reason);
    let Some(client) = flow.root.client.as_ref().map(|client| client.socket) else { return };
    let is_open = verdict.class == Class::Rejected
        && verdict.candidates.iter().any(is_connect)
        && !verdict.candidates.iter().all(is_connect);
    if !is_open || !flow.is_captured() || !flow.upstream.is_empty() || flow.events_lost > 0 || flow.may_lack_sockets() {
        return;
    }
    let until = flow.root.closed_at().map_or(now, |closed| closed + SLACK);
    let has_clue = |is_wanted: fn(ClueKind) -> bool| {
        let mut own = clues.of_pod(client.local.ip, flow.root.started_at(), until);
        own.any(|clue| (clue.leg, clue.peer) == (LegKind::Upstream, client.remote) && is_wanted(clue.kind))
    };
    if has_clue(|kind| matches!(kind, ClueKind::ConnectFailed(_) | ClueKind::SynDropped))
        || !has_clue(|kind| matches!(kind, ClueKind::Ended { by: Side::Server, .. }))
    {
        return;
    }
    let ends = verdict.candidates.iter().filter(|candidate| !is_connect(candidate)).map(|candidate| PossibleEnd {
        reason: candidate.reason,
        causes: Causes::from_iter(candidate.cause),
        security: verdict.security,
    });
    result.verdict = name_verdict(ends, verdict.basis);
    if result.verdict.reason == Some(Reason::PlaintextToStrict) {
        result.ended_at = Some(Component::DestinationProxy);
    }
    let text = "no connect of the proxy to this address failed at that time, and the server's side closed".into();
    result.evidence.push(EvidenceLine { kind: EvidenceKind::Closed, leg: LegKind::Upstream, text });
}
