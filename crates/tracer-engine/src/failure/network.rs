//! Explains a failure by a connection that hung, or that lost its conntrack entry.

use super::case::{Case, Related, has_sidecar};
use super::clues::ClueKind;
use super::finding::{Finding, Time};
use super::lifecycle;
use super::sign::Vantage;
use crate::record::LegKind;
use tracer_istio::net::{HBONE_PORT, Name};
use tracer_istio::verdict::{Cause, Reason};
use tracer_istio::walk::outcome::Component;

pub(super) fn state_lost(case: &Case<'_>) -> Finding {
    let (own, peer) = (case.seen.socket.local, case.seen.socket.remote);
    let pod = if case.seen.vantage == Vantage::Source { case.client } else { case.called_pod };
    let place = pod.map_or_else(|| own.ip.to_string(), |pod| format!("pod {}", pod.key));
    Finding::new(Reason::ConnectionStateLost, Component::Network)
        .say(format!("In {place}, the ports of the packets from {own} to {peer} changed during the connection."))
}

/// A segment of this size fits into the smallest MTU that IP allows.
const SMALL_SEGMENT: u32 = 500;
/// The size of a PING of HTTP/2 in a record of TLS 1.3.
const TUNNEL_PING: u32 = 39;
/// If the peer repeats its own payload this often, it does not even get our acknowledgements.
const UNHEARD_REPEATS: u8 = 3;
/// An answer within this many milliseconds shows that its receiver was alive just before.
const PROMPT_ANSWER_MS: u32 = 1000;

pub(super) fn explain_stall(case: &Case<'_>) -> Option<Finding> {
    let seen = case.seen;
    let peer_ip = seen.socket.remote.ip;
    let peer = case.known.pod_with(peer_ip, seen.at);
    let name = peer.map_or_else(|| peer_ip.to_string(), |pod| format!("{} ({peer_ip})", pod.key));
    let lost = Finding::new(Reason::PacketsLost, Component::Network).tentative();
    let Some(stall) = seen.stall else {
        return Some(lost.cause(Cause::PeerSilent).say(format!("{name} did not answer TCP's keep-alive probes.")));
    };
    // An idle tunnel outlives the pod at its other end, and its PING is no request.
    if [seen.socket.local.port, seen.socket.remote.port].contains(&HBONE_PORT) && stall.unacknowledged == TUNNEL_PING {
        return None;
    }
    let is_heard = stall.heard > 0 || case.known.clues.has_connected_since(peer_ip, seen.at);
    let is_at_server = seen.vantage != Vantage::Source;
    let follows_request = is_at_server
        && stall.dialogue.is_some_and(|dialogue| {
            dialogue.pause.0 < PROMPT_ANSWER_MS && u32::from(dialogue.turn_bytes) <= stall.unacknowledged
        });
    let is_deaf = stall.dialogue.is_some_and(|dialogue| dialogue.repeats >= UNHEARD_REPEATS);
    let is_large = stall.unacknowledged > SMALL_SEGMENT;
    let is_peer_gone = peer.is_some_and(|pod| pod.gone || pod.is_terminating());
    let cause =
        match (is_large && !is_deaf && !is_peer_gone && (is_heard || follows_request && peer.is_some()), is_heard) {
            (true, _) => Some(Cause::LargePacketsOnly),
            (false, true) => None,
            // Clients outside the cluster, and pods that end, leave without a word all the time.
            (false, false) if is_at_server && (peer.is_none() || is_peer_gone) => return None,
            (false, false) => Some(Cause::PeerSilent),
        };
    if cause == Some(Cause::PeerSilent)
        && !is_at_server
        && let Some(finding) = lifecycle::terminating(case)
    {
        return Some(finding);
    }
    let (bytes, lasted) = (stall.unacknowledged, Time(stall.lasted.into()));
    let unacknowledged = format!("{name} had not acknowledged {bytes} bytes after {lasted} of retransmissions.");
    let drop =
        case.known.clues.find_plugin_drop(if is_at_server { seen.socket.remote } else { seen.socket.local }, seen.at);
    // A plugin's tunnel drops packets that are too large at the same place.
    if let Some(kernel) = drop.clone().filter(|_| cause != Some(Cause::LargePacketsOnly)) {
        return Some(dropped_by_plugin(kernel).say(unacknowledged));
    }
    let drop = drop.map(|kernel| format!("This node dropped them ({kernel}), so a new policy can also be the cause."));
    let doubt = (is_large && cause == Some(Cause::PeerSilent))
        .then(|| "If new connections to it work, the MTU is the suspect instead.".to_owned());
    Some(lost.cause(cause).say(unacknowledged).say(drop).say(doubt))
}

fn dropped_by_plugin(kernel: Name) -> Finding {
    Finding { kernel: Some(kernel), ..Finding::new(Reason::Dropped, Component::Network) }.tentative()
}

/// Explains a failure by a proxy's connection that hung or lost its conntrack entry during the request.
pub(super) fn by_network(case: &Case<'_>) -> Option<Finding> {
    let find = |kind: ClueKind| case.clues.iter().rev().find(|related| related.clue.kind == kind).copied();
    let between = |related: Related<'_>| {
        let proxy = related.server.filter(|pod| related.clue.leg == LegKind::Inbound && has_sidecar(pod));
        proxy.map(|pod| format!("This happened to the sidecar of {}.", pod.key))
    };
    let (reason, related) = match (find(ClueKind::StateLost), find(ClueKind::Hung)) {
        (Some(related), _) => (Reason::ConnectionStateLost, related),
        (None, related) => (Reason::PacketsLost, related?),
    };
    let finding =
        related.clue.drop_reason.clone().map_or_else(|| Finding::new(reason, Component::Network), dropped_by_plugin);
    Some(finding.shown_by(Some(related)).say(between(related)))
}
