//! Collects the evidence from the legs of a flow. The absence of an event counts as evidence only if no events were
//! lost.

use super::{Evidence, EvidenceList, HopSecurity, LocalFailure, LocalPayload, NO_SOCKET, NearestProxy, Responder};
use crate::flow::{FirstBytes, FlowView, Leg, LegSocket, Side, SocketRole, TunnelledEnd};
use crate::record::LegKind;
use crate::socket::{ConnectError, FinSender, HttpResponse, Millis, Payload, Reset, ResponseBody};
use std::net::IpAddr;
use std::time::Duration;
use tracer_istio::net::ZTUNNEL_MARK;
use tracer_istio::net::{Endpoint, HBONE_PORT, Ktime};

/// An upper limit for the total length of two encrypted TLS alerts: an error alert and the final `close_notify`.
const MAX_ALERT_BYTES: u64 = 64;
/// Pod networks never split payloads that are shorter than this.
const MIN_SEGMENT_BYTES: u16 = 1200;

/// The inputs that `collect` needs in addition to the flow.
#[derive(Clone, Copy, Debug)]
pub struct CollectContext {
    pub now: Ktime,
    pub stall_deadline: Duration,
    /// Whether the flow has ended or reached its deadline. Until then, a proxy's failed connect may not be the last
    /// attempt, because the proxy can retry.
    pub is_final: bool,
    /// Whether the probes read the first bytes of connections.
    pub first_bytes: bool,
}

pub fn collect<'a>(flow: &FlowView<'a>, context: CollectContext) -> EvidenceList<'a> {
    let mut evidence = EvidenceList::new();
    if flow.is_unused_tunnel {
        add_unused_tunnel(flow, &mut evidence);
        return evidence;
    }
    if flow.is_from_tunnel {
        add_tunnelled_arrival(flow, &mut evidence);
        add_answer(flow, &mut evidence);
        evidence.extend(non_http_answer(flow).map(|leg| Evidence::AnswerNotHttp { leg }));
        add_silence(flow, context, &mut evidence);
        return evidence;
    }
    let is_complete = flow.is_complete();
    let has_ended = flow.root.closed_at().is_some();
    add_app_leg(flow, &mut evidence);
    add_upstream(flow, is_complete && has_ended, &mut evidence);
    add_hop(flow, &mut evidence);
    add_arrival(flow, is_complete, &mut evidence);
    add_answer(flow, &mut evidence);
    evidence.extend(non_http_answer(flow).map(|leg| Evidence::AnswerNotHttp { leg }));
    add_connect_problems(flow, context.is_final, &mut evidence);
    add_silence(flow, context, &mut evidence);
    evidence
}

fn add_app_leg<'a>(flow: &FlowView<'a>, evidence: &mut EvidenceList<'a>) {
    if let (Some(_), Some(server)) = (&flow.root.client, &flow.root.server) {
        evidence.push(match server.role {
            SocketRole::Capture => Evidence::Captured,
            SocketRole::Dns => Evidence::DnsCaptured,
            _ => Evidence::Uncaptured,
        });
    }
    evidence.extend(flow.root.client.as_ref().and_then(|client| client.lookalike).map(Evidence::Lookalike));
    let Some(first) = flow.root.first_from_client() else { return };
    if flow.root.client.is_some() {
        evidence.push(Evidence::AppSent(&first.payload));
    }
    if matches!(&first.payload, Payload::ClientHello(hello) if hello.is_mesh()) {
        evidence.push(Evidence::AppMeshTls { continued: has_continued_after_tls(flow.root) });
    }
}

fn add_upstream<'a>(flow: &FlowView<'a>, absence_counts: bool, evidence: &mut EvidenceList<'a>) {
    for leg in &flow.upstream {
        if let Some(client) = &leg.client {
            evidence.push(Evidence::UpstreamConnect { to: client.socket.remote });
        }
    }
    if flow.is_captured() && flow.upstream.is_empty() && absence_counts {
        evidence.push(Evidence::NoUpstream { by_ztunnel: is_captured_by_ztunnel(flow) });
    }
}

fn is_captured_by_ztunnel(flow: &FlowView<'_>) -> bool {
    flow.root.server.as_ref().is_some_and(|server| server.socket.owner.mark == ZTUNNEL_MARK)
}

/// Adds the evidence of ztunnel's connection to the application. The destination's node sees no other part of a
/// tunnelled connection.
fn add_tunnelled_arrival<'a>(flow: &FlowView<'a>, evidence: &mut EvidenceList<'a>) {
    let Some(client) = &flow.root.client else { return };
    let Endpoint { ip, port } = client.socket.remote;
    evidence.extend([Evidence::ArrivedAt { ip, port: Some(port) }, Evidence::Hbone]);
    evidence.extend(flow.root.first_from_client().map(|first| Evidence::AppSent(&first.payload)));
    if let Some(failure) = local_failure(flow, flow.root) {
        evidence.push(failure);
        if failure != Evidence::LocalRefused {
            add_drops(flow, evidence);
        }
    } else if flow.root.established_at().is_some() {
        evidence.push(Evidence::Tunnelled(TunnelledEnd::Accepted));
    }
}

/// Adds the evidence of a new tunnel that has not led to a connection to the application. The missing connection is
/// evidence of a denial only if ztunnel has answered a TLS handshake. Without a handshake, the client may be a port
/// scanner.
fn add_unused_tunnel<'a>(flow: &FlowView<'a>, evidence: &mut EvidenceList<'a>) {
    let Some(server) = &flow.root.server else { return };
    evidence.extend([Evidence::ArrivedAt { ip: server.socket.local.ip, port: None }, Evidence::Hbone]);
    let answer = flow.root.first_from_server().map(|first| &first.payload);
    if matches!(answer, Some(Payload::TlsAnswer { alert: false, .. }))
        && flow.events_lost == 0
        && !flow.may_lack_sockets()
    {
        evidence.push(Evidence::Tunnelled(TunnelledEnd::NotForwarded));
    }
}

fn add_hop<'a>(flow: &FlowView<'a>, evidence: &mut EvidenceList<'a>) {
    let Some(hop) = flow.hop() else { return };
    let by_app = flow.root.client.is_some() && !flow.is_captured();
    let to_hbone = hop.client.as_ref().is_some_and(|client| client.socket.remote.port == HBONE_PORT);
    if to_hbone && !by_app {
        evidence.push(Evidence::Hbone);
    }
    let Some(first) = hop.first_from_client() else { return };
    let security = match &first.payload {
        Payload::ClientHello(hello) if hello.is_mesh() => HopSecurity::MeshTls { sni: hello.sni.as_deref() },
        Payload::ClientHello(_) => HopSecurity::OtherTls,
        _ => HopSecurity::Plaintext,
    };
    if !by_app {
        evidence.push(Evidence::HopSecurity(security));
    }
    if let Some(answer) = hop.first_from_server().filter(|_| security != HopSecurity::Plaintext && !by_app) {
        evidence.push(Evidence::HopAnswer { tls: matches!(answer.payload, Payload::TlsAnswer { .. }) });
    }
}

fn add_arrival<'a>(flow: &FlowView<'a>, is_complete: bool, evidence: &mut EvidenceList<'a>) {
    let Some(hop) = flow.hop() else { return };
    if let (None, Some(server)) = (&flow.root.client, &flow.root.server) {
        evidence.push(Evidence::ArrivedAt { ip: pod_ip(server), port: arrival_port(flow) });
    }
    if let Some(server) = &hop.server {
        match server.role {
            SocketRole::Inbound => evidence.push(Evidence::InboundCaptured),
            // The role `Accepted` means that the connection was not redirected. Normally, such a socket belongs to the
            // application. The HBONE port is an exception: a waypoint or a sidecar listens on that port directly, so
            // the socket belongs to a proxy.
            SocketRole::Accepted if flow.is_captured() && server.socket.local.port == HBONE_PORT => {
                evidence.push(Evidence::TunnelAccepted);
            }
            SocketRole::Accepted => evidence.push(Evidence::InboundUncaptured),
            _ => {}
        }
    }
    let established = flow.local.iter().filter(|leg| leg.established_at().is_some());
    let payload = established.clone().rev().find_map(|leg| leg.first_from_client()).map(|first| match &first.payload {
        Payload::ClientHello(hello) if hello.is_mesh() => LocalPayload::MeshTls,
        _ => LocalPayload::Other,
    });
    if let Some(last) = established.clone().next_back() {
        let payload = payload.or_else(|| has_dropped_request(flow, last).then_some(LocalPayload::Nothing));
        evidence.push(Evidence::LocalLeg { payload });
    } else if let Some(last) = flow.local.last() {
        evidence.extend(local_failure(flow, last));
    }
    let is_reset = hop.reset_by() == Some(Side::Server);
    let inbound_seen = hop.server.as_ref().is_some_and(|server| server.role == SocketRole::Inbound && !server.adopted);
    if inbound_seen && is_reset && flow.local.is_empty() && is_complete && !hop.has_server_payload() {
        let by_ztunnel = hop.server.as_ref().is_some_and(|server| server.socket.owner.mark == ZTUNNEL_MARK);
        evidence.push(Evidence::RefusedByProxy { by_ztunnel });
    }
    if hop.connect_error().is_none() && is_reset && payload.is_none() {
        let answer = hop.first_from_server().map(|first| &first.payload);
        match answer {
            None if !hop.has_server_payload() => evidence.push(Evidence::HopReset { answered_tls: false }),
            Some(Payload::TlsAnswer { .. }) if !flow.root.has_server_payload() && flow.is_captured() => {
                evidence.extend((!was_given_up(hop)).then_some(Evidence::HopReset { answered_tls: true }));
            }
            _ => {}
        }
    }
}

/// Returns whether the client waited, and then closed first. A reset after that says nothing about the request. A client
/// that only closes its sending half does so at once.
fn was_given_up(leg: &Leg) -> bool {
    const MIN_WAIT: Millis = Millis(80);
    leg.client.as_ref().or(leg.server.as_ref()).is_some_and(|socket| {
        let dialogue = socket.closed.and_then(|closed| closed.close.dialogue);
        was_closed_by_client(leg, socket) && dialogue.is_some_and(|dialogue| dialogue.quiet >= MIN_WAIT)
    })
}

/// Returns the evidence of a failed connect from the destination's proxy to the application. A RST gives
/// `LocalRefused`, because it shows that the application does not listen. Any other failure gives `LocalFailed`.
fn local_failure<'a>(flow: &FlowView<'a>, local: &Leg) -> Option<Evidence<'a>> {
    let (error, client) = (local.connect_error()?, local.client.as_ref()?);
    if error == ConnectError::Refused {
        return Some(Evidence::LocalRefused);
    }
    let drops = flow.dropped.iter().copied().filter(|(leg, drops)| leg.key() == local.key() && drops.in_handshake);
    let mut reasons = drops.flat_map(|(_, drops)| &drops.reasons).map(|(reason, _)| reason);
    let drop_reason = reasons.find(|reason| &***reason != NO_SOCKET);
    let (to, has_waited) = (client.socket.remote, client.retransmits > 0);
    Some(Evidence::LocalFailed(LocalFailure { error, to, has_waited, drop_reason }))
}

/// Returns whether the destination's proxy dropped the client's request: the proxy sent nothing to the application, and
/// closed both of its connections.
fn has_dropped_request(flow: &FlowView<'_>, local: &Leg) -> bool {
    let sent_nothing =
        local.client.as_ref().and_then(|client| client.closed).is_some_and(|closed| closed.close.sent == 0);
    sent_nothing && flow.events_lost == 0 && flow.root.has_client_payload() && unanswered_end(flow.root).is_some()
}

/// Returns the pod's port to which the client connected. If the pod's proxy accepted the connection, the port is
/// unknown until the proxy connects to the application, except in the mode TPROXY.
pub fn arrival_port(flow: &FlowView<'_>) -> Option<u16> {
    let server = flow.hop()?.server.as_ref()?;
    match server.role {
        SocketRole::Inbound => server
            .tproxy_port()
            .or_else(|| flow.local.last().and_then(|leg| leg.client.as_ref()).map(|client| client.socket.remote.port)),
        _ => Some(server.socket.local.port),
    }
}

/// Returns the address of the pod that accepted this socket. Normally, this is the socket's local address. If the local
/// address is a loopback address, both ends of the connection are in the same pod. Then the socket's remote address is
/// the address of the pod.
fn pod_ip(server: &LegSocket) -> IpAddr {
    if server.socket.local.ip.is_loopback() { server.socket.remote.ip } else { server.socket.local.ip }
}

fn add_answer<'a>(flow: &FlowView<'a>, evidence: &mut EvidenceList<'a>) {
    if let Some(first) = flow.root.first_from_server() {
        // If only the destination was seen, the flow's first leg (`flow.root`) is the hop. If the hop began with TLS,
        // `add_hop` has already added the answer as `HopAnswer`.
        let to_mesh_tls = flow
            .root
            .first_from_client()
            .is_some_and(|sent| matches!(&sent.payload, Payload::ClientHello(hello) if hello.is_mesh()));
        let is_hop_answer =
            flow.root.client.is_none() && (to_mesh_tls || matches!(first.payload, Payload::TlsAnswer { .. }));
        match &first.payload {
            _ if is_hop_answer => {}
            Payload::HttpResponse(head) if may_answer_http(flow.root) => {
                // `classify::responder` names the writer, because that needs the facts.
                evidence.push(Evidence::Response { from: Responder::Unknown, head: *head });
            }
            Payload::Http2Response { status: Some(status) } if *status < 400 => {
                let head = HttpResponse {
                    status: *status,
                    upstream_service_time: None,
                    envoy: false,
                    empty_body: None,
                    body: None,
                };
                evidence.push(Evidence::Response { from: Responder::Upstream, head });
            }
            // Frames such as SETTINGS can come from any HTTP/2 proxy on the path, so they do not show which component
            // answered.
            Payload::Http2Response { .. } => {}
            other => evidence.push(Evidence::Answer {
                tls: matches!(other, Payload::TlsAnswer { .. }),
                alert: matches!(other, Payload::TlsAnswer { alert: true, .. }),
                http_status: if let Payload::HttpResponse(head) = other { Some(head.status) } else { None },
            }),
        }
    } else if let Some(ended) = unanswered_end(flow.root) {
        evidence.push(ended);
    }
}

/// Returns whether the client's first payload is an HTTP request or was not seen.
fn may_answer_http(leg: &Leg) -> bool {
    leg.first_from_client().is_none_or(|first| matches!(first.payload, Payload::Http1 { .. } | Payload::Http2 { .. }))
}

pub fn nearest_proxy(flow: &FlowView<'_>) -> NearestProxy {
    match flow.is_captured() {
        true if is_captured_by_ztunnel(flow) => NearestProxy::AfterZtunnel,
        true => NearestProxy::Source,
        false => NearestProxy::Destination,
    }
}

/// Returns `EndedUnanswered` if the client got a reset or a FIN instead of an answer.
fn unanswered_end<'a>(leg: &Leg) -> Option<Evidence<'a>> {
    let socket = leg.client.as_ref().or(leg.server.as_ref())?;
    let close = socket.closed?.close;
    if leg.has_server_payload() || leg.client.is_none() {
        return None;
    }
    let reset = close.reset == Some(Reset::Received);
    (reset || close.first_fin == Some(FinSender::Peer)).then_some(Evidence::EndedUnanswered { reset })
}

fn add_connect_problems<'a>(flow: &FlowView<'a>, is_final: bool, evidence: &mut EvidenceList<'a>) {
    for (kind, leg) in legs_by_kind(flow) {
        if let Some(client) = leg.client.as_ref().filter(|client| client.retransmits > 0) {
            evidence.push(Evidence::SynRetransmitted { leg: kind, count: u32::from(client.retransmits) });
        }
    }
    add_drops(flow, evidence);
    let Some(hop) = flow.hop() else { return };
    let (Some(error), Some(client)) = (hop.connect_error(), &hop.client) else { return };
    let by_proxy = client.role == SocketRole::Proxy && flow.is_captured();
    let has_connected = flow.upstream.iter().any(|leg| leg.established_at().is_some());
    if !has_connected && (!by_proxy || is_final || flow.root.has_server_payload()) {
        let leg = if by_proxy { LegKind::Upstream } else { LegKind::App };
        evidence.push(Evidence::ConnectFailed { leg, error, to: client.socket.remote, by_proxy });
    }
}

fn add_drops<'a>(flow: &FlowView<'a>, evidence: &mut EvidenceList<'a>) {
    for (leg, drops) in &flow.dropped {
        let kind =
            legs_by_kind(flow).find(|(_, other)| other.key() == leg.key()).map_or(LegKind::App, |(kind, _)| kind);
        for (reason, count) in &drops.reasons {
            evidence.push(Evidence::Dropped { leg: kind, reason, count: *count, in_handshake: drops.in_handshake });
        }
    }
}

fn add_silence<'a>(flow: &FlowView<'a>, context: CollectContext, evidence: &mut EvidenceList<'a>) {
    let (Some(socket), Some(established_at)) = (flow.primary_socket(), flow.established_at()) else { return };
    if flow.root.has_client_payload() || flow.root.has_server_payload() {
        return;
    }
    // A close has the byte counts, so lost events cannot hide payload any more.
    let is_counted = flow.events_lost == 0 || socket.closed.is_some();
    let payload_would_be_seen = context.first_bytes && is_counted && !flow.is_adopted();
    // A flow that has waited for facts may have closed since it stalled.
    let silent_until = socket.closed.map_or(context.now, |closed| closed.at);
    match socket.closed {
        _ if payload_would_be_seen && silent_until.since(established_at) >= context.stall_deadline => {
            evidence.push(Evidence::Silent);
        }
        Some(closed)
            if closed.at.since(established_at) < context.stall_deadline && was_closed_by_client(flow.root, socket) =>
        {
            // A client that resets its connection at once makes its proxy give up a connect that would have worked. After
            // any other failed connect, the client may have waited for the server's greeting.
            let is_failure = |piece: &Evidence<'_>| matches!(piece, Evidence::ConnectFailed { .. });
            if flow
                .hop()
                .is_some_and(|hop| hop.connect_error() == Some(ConnectError::Abandoned) && !hop.has_timed_out())
            {
                evidence.retain(|piece| !is_failure(piece));
            }
            if !evidence.iter().any(is_failure) {
                evidence.push(Evidence::NoPayload);
            }
        }
        _ => {}
    }
}

/// Returns whether the client closed the connection, by a FIN or a reset.
pub fn was_closed_by_client(leg: &Leg, socket: &LegSocket) -> bool {
    let close = socket.closed.map(|closed| closed.close);
    let (client, client_reset) = match leg.client {
        Some(_) => (FinSender::This, Reset::Sent),
        None => (FinSender::Peer, Reset::Received),
    };
    close.is_some_and(|close| {
        close.first_fin == Some(client) || (close.first_fin.is_none() && close.reset == Some(client_reset))
    })
}

/// Returns whether the server sent data after the TLS handshake. `None` if that is unclear.
///
/// This matters if the application itself sent a ClientHello with ALPN `istio*`, as a mesh proxy does. The
/// destination's proxy then demands a client certificate. If the client has no certificate, the proxy sends only an
/// alert after its part of the handshake, and closes the connection.
///
/// A close by the server does not prove such a rejection, because an HTTP server may also close after a normal
/// response. So this function counts the bytes that the server sent after its first segment. If the count is at most
/// `MAX_ALERT_BYTES`, these bytes may be only alerts, and the result is `Some(false)`.
///
/// A higher count normally means that the server sent data. But if the first segment has `MIN_SEGMENT_BYTES` or more,
/// the network may have split the server's handshake. The counted bytes may then be only the rest of the handshake, so
/// the result is `None`.
fn has_continued_after_tls(leg: &Leg) -> Option<bool> {
    let socket = leg.client.as_ref().or(leg.server.as_ref())?;
    let close = socket.closed?.close;
    let from_server = if leg.client.is_some() { close.received } else { close.sent };
    let Some(FirstBytes { payload: Payload::TlsAnswer { length, .. }, .. }) = leg.first_from_server() else {
        return Some(false);
    };
    if from_server.saturating_sub(u64::from(*length)) <= MAX_ALERT_BYTES {
        return Some(false);
    }
    (*length < MIN_SEGMENT_BYTES).then_some(true)
}

/// Returns whether the flow still waits for the answer to an HTTP request.
pub fn awaits_http_answer(flow: &FlowView<'_>) -> bool {
    let is_waiting = |leg: &Leg| leg.is_open() && !leg.has_server_payload();
    // If the application's answer was not HTTP, the proxy's error is still on its way to the client.
    let awaits_error = non_http_answer(flow).is_some() && is_waiting(flow.root);
    awaits_error || last_http_request(flow).is_some_and(|(_, leg)| is_waiting(leg))
}

/// Returns the leg on which the answer to an HTTP request was not HTTP.
fn non_http_answer(flow: &FlowView<'_>) -> Option<LegKind> {
    let (kind, leg) = last_http_request(flow)?;
    let is_http = matches!(leg.first_from_server()?.payload, Payload::HttpResponse(_) | Payload::Http2Response { .. });
    (!is_http).then_some(kind)
}

/// Returns whether the answer to an HTTP request was not HTTP. The evidence is either this answer itself, or the error
/// 502 of a proxy that could not read the answer.
pub fn has_non_http_answer(evidence: &EvidenceList<'_>) -> bool {
    evidence.iter().any(|piece| match piece {
        Evidence::AnswerNotHttp { .. } => true,
        Evidence::Response { from, head } if head.status == 502 => match head.body {
            Some(body) => body == ResponseBody::UpstreamConnectError,
            // An application can also answer 502, so the response counts only if it comes from a proxy.
            None => head.empty_body != Some(true) && from.is_proxy(),
        },
        _ => false,
    })
}

/// Returns the leg that begins with an HTTP request. If there are several, returns the one closest to the destination.
/// Ignores legs with an adopted socket, because the probes may have missed their first bytes.
fn last_http_request<'a>(flow: &FlowView<'a>) -> Option<(LegKind, &'a Leg)> {
    let is_http = |leg: &Leg| {
        let first = leg.first_from_client().map(|first| &first.payload);
        let adopted = [&leg.client, &leg.server].into_iter().flatten().any(|socket| socket.adopted);
        !adopted && matches!(first, Some(Payload::Http1 { .. } | Payload::Http2 { .. }))
    };
    legs_by_kind(flow).filter(|(_, leg)| is_http(leg)).last()
}

/// Returns the legs in order, from the source to the destination. The first leg, `flow.root`, always gets the kind
/// `App`, even if only the destination was seen.
fn legs_by_kind<'v, 'a>(flow: &'v FlowView<'a>) -> impl Iterator<Item = (LegKind, &'a Leg)> + use<'v, 'a> {
    let upstream = flow.upstream.iter().map(|leg| (LegKind::Upstream, *leg));
    let local = flow.local.iter().map(|leg| (LegKind::Local, *leg));
    [(LegKind::App, flow.root)].into_iter().chain(upstream).chain(local)
}
