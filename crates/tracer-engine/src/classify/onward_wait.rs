//! How long a flow waits for a connection that a proxy opens for it. A connect that hangs has no event before its first
//! retransmission, and the kernel may hide that one.

use super::FlowAnalysis;
use super::candidates::Candidates;
use crate::evidence::{Evidence, was_closed_by_client};
use crate::flow::FlowView;
use std::sync::Arc;
use std::time::Duration;
use tracer_istio::net::Ktime;
use tracer_istio::verdict::Class;
use tracer_istio::walk::outcome::Outcome;

/// The usual wait, even after the verdict deadline. This is a little more than the ten seconds for which a proxy tries to
/// connect.
const LONG_WAIT: Duration = Duration::from_secs(12);

/// The wait for a SYN's second retransmission, which comes within three seconds.
const SHORT_WAIT: Duration = Duration::from_millis(3500);

/// Returns whether a connect of the source's proxy that timed out, or still may, can be for this ambiguous flow.
pub(super) fn may_time_out(flow: &FlowView<'_>, now: Ktime) -> bool {
    flow.may_hang_upstream()
        && (now < wait_start(flow) + LONG_WAIT || flow.has_proxy_timed_out() || !flow.sees_proxies())
}

/// Returns whether the source's proxy may owe this flow an upstream leg even if the client sends nothing.
pub(super) fn connects_without_payload(flow: &FlowView<'_>, outcomes: &[Arc<[Outcome]>]) -> bool {
    outcomes.iter().flat_map(|own| own.iter()).any(|outcome| lacks_upstream(flow, outcome, false))
}

impl FlowAnalysis<'_, '_> {
    /// Returns until when an ended flow waits, because its client may have given up while its proxy was connecting.
    /// A call that is rejected either way does not wait.
    pub(super) fn find_wait_after_end(&self, remaining: &Candidates<'_>) -> Option<Ktime> {
        let flow = self.flow;
        // The missing upstream leg has ruled out the working routes that need one, and that leg may still come.
        let may_work = |own: &Outcome| {
            own.reason.class() != Class::Rejected && lacks_upstream(flow, own, flow.root.has_client_payload())
        };
        let is_rejected = !remaining.is_empty() && remaining.iter().all(|own| own.reason().class() == Class::Rejected);
        if is_rejected && !self.outcomes.iter().any(|own| own.iter().any(may_work)) {
            return None;
        }
        let may_have_left_a_connect = flow.is_captured()
            && flow.upstream.is_empty()
            && !flow.root.has_answer()
            && flow.sees_proxies()
            && flow.primary_socket().is_some_and(|socket| was_closed_by_client(flow.root, socket))
            // A later call could hide the end of a call in a tunnel.
            && !self.evidence.iter().any(|piece| matches!(piece, Evidence::Tunnelled(_)))
            && (flow.root.has_client_payload() || connects_without_payload(flow, &self.outcomes));
        may_have_left_a_connect
            .then(|| wait_start(flow) + if flow.may_hang_upstream() { LONG_WAIT } else { SHORT_WAIT })
    }

    /// Returns until when an open flow waits. `first_bytes` is set if the probes read payloads.
    pub(super) fn find_wait_while_open(&self, remaining: &Candidates<'_>, first_bytes: bool) -> Option<Ktime> {
        let flow = self.flow;
        if flow.may_have_dropped_local_leg() || flow.may_hang_upstream() {
            return Some(wait_start(flow) + LONG_WAIT);
        }
        let may_have_sent = flow.root.has_client_payload() || !first_bytes;
        let awaits_upstream =
            flow.can_follow_proxies() && remaining.iter().any(|own| lacks_upstream(flow, own.outcome, may_have_sent));
        // The upstream leg of an unexplained flow may have gone unmatched, and its wait makes later calls ambiguous.
        awaits_upstream.then(|| wait_start(flow) + if flow.root.unexplained { SHORT_WAIT } else { LONG_WAIT })
    }
}

/// Returns the latest event that can make a proxy connect: the handshake of a leg, or the client's first payload.
fn wait_start(flow: &FlowView<'_>) -> Ktime {
    let first_payload_at = flow.root.first_from_client().map(|first| first.at);
    flow.established_at().max(first_payload_at).unwrap_or(flow.root.started_at())
}

/// Returns whether this outcome requires an upstream leg that is missing so far. Only a TCP filter chain requires
/// such a leg: there, the proxy opens an upstream connection for each connection that it accepts. A proxy that sniffs
/// the protocol connects only after the client's first bytes.
fn lacks_upstream(flow: &FlowView<'_>, outcome: &Outcome, may_have_sent: bool) -> bool {
    let path = &outcome.path;
    let can_connect = !path.source_sniffs || may_have_sent;
    flow.is_captured()
        && flow.upstream.is_empty()
        && path.captured
        && !path.http_chain
        && path.hop.is_some()
        && can_connect
}
