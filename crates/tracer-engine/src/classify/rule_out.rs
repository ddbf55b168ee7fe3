//! Rules out the candidates that the evidence contradicts (`docs/classification.md#evidence`). Each function `by_...`
//! returns whether a piece of evidence rules out the candidate.

use super::candidates::{
    CandidateOutcome, Deviation, can_lead_to, is_invalid_request_status, may_refuse_token, sends_mesh_tls,
};
use crate::evidence::{Evidence, HopSecurity, LocalPayload, NearestProxy, Responder};
use crate::flow::TunnelledEnd;
use crate::socket::{HttpResponse, ResponseBody, is_foreign_name};
use crate::writer::{Prescribed, Proxy, possible_writers};
use std::net::IpAddr;
use tracer_istio::net::Endpoint;
use tracer_istio::proxy_headers::HiddenHeaders;
use tracer_istio::verdict::{Reason, Security};
use tracer_istio::walk::outcome::{ArrivalEnd, ClientBytes, Component, Hop, HopBytes, HopTarget};

/// Returns whether this evidence contradicts the candidate.
pub(super) fn rules_out(evidence: &Evidence<'_>, candidate: &CandidateOutcome<'_>) -> bool {
    let path = &candidate.outcome.path;
    // `AppNotReached` means that the proxy's connect to the application failed without a RST, for example by a timeout.
    // The evidence `LocalFailed` shows exactly such a failure, so it never rules out this candidate. For all other
    // evidence, the candidate is treated like `AppNotListening`.
    if let Deviation::AppNotReached(_) = candidate.deviation {
        let not_listening = CandidateOutcome { deviation: Deviation::AppNotListening, ..*candidate };
        return !matches!(evidence, Evidence::LocalFailed(_)) && rules_out(evidence, &not_listening);
    }
    match *evidence {
        Evidence::Captured => !path.captured,
        Evidence::Uncaptured => path.captured || candidate.outcome.reason == Reason::DnsProxy,
        Evidence::DnsCaptured => candidate.outcome.reason != Reason::DnsProxy,
        Evidence::UpstreamConnect { to } => by_upstream_connect(to, candidate),
        Evidence::NoUpstream { .. } => by_missing_upstream(candidate),
        Evidence::HopSecurity(security) => by_hop_security(security, candidate) || is_refused_without_proxy(candidate),
        Evidence::HopAnswer { tls } => by_hop_answer(tls, candidate),
        Evidence::Response { from, head } => by_response(from, head, candidate),
        Evidence::Answer { tls, http_status, .. } => by_answer(tls, http_status, candidate),
        Evidence::ArrivedAt { ip, port } => by_arrival(ip, port, candidate),
        Evidence::InboundCaptured => !path.reaches_proxy(),
        Evidence::InboundUncaptured => path.reaches_proxy(),
        Evidence::LocalLeg { payload } => by_local_leg(payload, candidate),
        Evidence::LocalRefused => {
            !(candidate.deviation == Deviation::AppNotListening || candidate.ends_with(ArrivalEnd::HandshakeFails))
        }
        // Besides `AppNotReached` (see above), two candidates explain `LocalFailed`: the client closed at once
        // (`NoPayload`), or its TLS handshake failed. In both cases, the destination's proxy abandons its connect to
        // the application.
        Evidence::LocalFailed(_) => {
            !(candidate.deviation == Deviation::NoPayload || candidate.ends_with(ArrivalEnd::HandshakeFails))
        }
        Evidence::Tunnelled(end) => by_tunnelled_end(end, candidate),
        Evidence::RefusedByProxy { .. } => by_proxy_refusal(candidate),
        Evidence::HopReset { answered_tls } => by_hop_reset(answered_tls, candidate),
        Evidence::EndedUnanswered { .. } => {
            candidate.outcome.reason == Reason::ServerFirstStall && candidate.is_as_simulated() && !path.source_gives_up
        }
        Evidence::ConnectFailed { by_proxy, .. } => {
            !matches!(candidate.deviation, Deviation::ConnectFailed(_)) || by_proxy && !path.captured
        }
        // A tunnel rules out the candidates without HBONE. The exception is `StalePodIp`, which means that the called
        // pod no longer exists: ztunnel may still try to open a tunnel to that pod's address.
        Evidence::Hbone => {
            path.hop.as_ref().is_none_or(|hop| hop.begins != HopBytes::Hbone)
                && candidate.outcome.reason != Reason::StalePodIp
        }
        Evidence::NoPayload => candidate.deviation != Deviation::NoPayload,
        Evidence::AppMeshTls { continued } => by_app_mesh_tls(continued, candidate),
        // These kinds of evidence rule out nothing. The simulation has already used them as inputs, or they show
        // nothing about the route.
        Evidence::AppSent(_)
        | Evidence::AnswerNotHttp { .. }
        | Evidence::TunnelAccepted
        | Evidence::SynRetransmitted { .. }
        | Evidence::Dropped { .. }
        | Evidence::Silent
        | Evidence::Lookalike(_) => false,
    }
}

/// Rules out candidates that need a new upstream connection. The evidence shows that the source's proxy opened none.
/// Candidates with HTTP or HBONE stay possible: for them, the proxy may reuse a connection that was already open.
fn by_missing_upstream(candidate: &CandidateOutcome<'_>) -> bool {
    let path = &candidate.outcome.path;
    let uses_tunnel = |hop: &Hop| hop.begins == HopBytes::Hbone || !hop.via.is_empty();
    let is_pooled = path.http_chain || path.hop.as_ref().is_some_and(uses_tunnel);
    path.captured && !is_pooled && path.hop.is_some()
}

/// Rules out candidates in which the source's proxy does not connect to the observed address `to`. Examples are a
/// blackhole and a stall at the source.
fn by_upstream_connect(to: Endpoint, candidate: &CandidateOutcome<'_>) -> bool {
    candidate.outcome.path.hop.as_ref().is_none_or(|hop| !can_lead_to(hop, to))
}

/// Rules out candidates that cannot arrive at the pod's `ip` and `port`. An `OriginalDst` hop to a different IP stays
/// possible, because that IP may belong to a Service for which kube-proxy chose this pod.
fn by_arrival(ip: IpAddr, port: Option<u16>, candidate: &CandidateOutcome<'_>) -> bool {
    let path = &candidate.outcome.path;
    // The connection arrived from the address of the simulated client. This rules out a path through a waypoint,
    // because such a connection would arrive from the waypoint's address.
    let Some(hop) = path.hop.as_ref().filter(|_| !path.enters_waypoint()) else { return true };
    let has_other_port = |to: &Endpoint| port.is_some_and(|port| to.port != port);
    match &hop.to {
        HopTarget::OriginalDst(to) => to.ip == ip && has_other_port(to),
        HopTarget::OneOf(endpoints) => !endpoints.iter().any(|to| to.ip == ip && !has_other_port(to)),
        HopTarget::Unknown => false,
    }
}

/// Rules out candidates whose security on the leg between the pods differs from the observed security. For mutual TLS
/// of the mesh, the SNI must match too, because the SNI names the Service that the proxy chose.
fn by_hop_security(security: HopSecurity<'_>, candidate: &CandidateOutcome<'_>) -> bool {
    let Some(hop) = &candidate.outcome.path.hop else { return true };
    let sends = &candidate.outcome.sends;
    let app_sends_mesh_tls =
        || matches!(sends, ClientBytes::Tls { alpn, .. } if alpn.iter().any(|p| p.starts_with("istio")));
    match (&hop.begins, security) {
        // For a call from a gateway, the simulation looks up the Service that the observed SNI names. If the Service is
        // not among the facts, the simulated `sni` is empty, and the observed one (`seen`) contradicts nothing.
        (HopBytes::MeshTls { sni, .. }, HopSecurity::MeshTls { sni: Some(seen) }) => !sni.is_empty() && **sni != *seen,
        (HopBytes::MeshTls { .. }, HopSecurity::MeshTls { sni: None })
        | (HopBytes::Tls | HopBytes::Hbone, HopSecurity::OtherTls) => false,
        (HopBytes::Tls, HopSecurity::MeshTls { sni }) => !sni.is_some_and(is_foreign_name),
        (HopBytes::AsSent, HopSecurity::Plaintext) => matches!(sends, ClientBytes::Tls { .. }),
        (HopBytes::AsSent, HopSecurity::OtherTls) => !matches!(sends, ClientBytes::Tls { .. } | ClientBytes::Nothing),
        (HopBytes::AsSent, HopSecurity::MeshTls { .. }) => !app_sends_mesh_tls(),
        _ => true,
    }
}

/// Returns whether, according to this candidate, nothing accepts the connection: the destination has no proxy, and its
/// application does not listen. Any payload between the pods rules out such a candidate.
fn is_refused_without_proxy(candidate: &CandidateOutcome<'_>) -> bool {
    candidate.deviation == Deviation::AppNotListening && !candidate.outcome.path.reaches_proxy()
}

/// Rules out candidates by the answer to a ClientHello. If the answer is not a TLS record, the destination does not
/// terminate mutual TLS of the mesh.
fn by_hop_answer(tls: bool, candidate: &CandidateOutcome<'_>) -> bool {
    let begins_tls = candidate.outcome.path.hop.as_ref().is_some_and(|hop| hop.begins != HopBytes::AsSent);
    // A waypoint answers the ClientHello itself, whatever the destination does later.
    let not_terminated =
        candidate.ends_with(ArrivalEnd::MtlsNotTerminated) && !candidate.outcome.path.enters_waypoint();
    if tls { not_terminated && candidate.outcome.path.reaches_proxy() } else { begins_tls && !not_terminated }
}

/// Rules out candidates by an HTTP response and the component that wrote it.
fn by_response(from: Responder, head: HttpResponse, candidate: &CandidateOutcome<'_>) -> bool {
    let path = &candidate.outcome.path;
    if let Responder::Undisclosed(proxy) = from {
        return by_undisclosed_response(proxy, head, candidate);
    }
    if candidate.outcome.reason == Reason::ToGateway {
        return by_gateway_response(head, candidate);
    }
    if let Deviation::RefusedByWaypoint(reason) = candidate.deviation {
        let status = if reason == Reason::TokenRefused { 401 } else { 403 };
        return head.status != status || !(from.is_proxy() || from == Responder::Unknown);
    }
    if path.enters_waypoint()
        && from == Responder::ProxyAfterZtunnel
        && path.http_chain
        && by_waypoint_body(head, candidate)
    {
        return true;
    }
    let from = match from {
        // An application can also send the header `server: envoy`. If this candidate has no Envoy at the destination,
        // the application must have written the response.
        Responder::DestinationProxy if path.arrival.is_some() && !path.reaches_envoy() => Responder::Application,
        _ => from,
    };
    if matches!(candidate.deviation, Deviation::InvalidRequest(..)) {
        return !(from.is_proxy() && is_invalid_request_status(head.status));
    }
    match from {
        // On a TCP filter chain, the source's proxy does not write HTTP. A response with Envoy's headers must therefore
        // come from the destination's proxy.
        Responder::SourceProxy | Responder::ProxyAfterZtunnel if !path.http_chain && path.proxy_answers.is_none() => {
            by_response(Responder::DestinationProxy, head, candidate)
        }
        // In this arm, `ProxyAfterZtunnel` means a waypoint. A waypoint writes its own responses in the same cases as
        // the source's sidecar, so the same rules apply to both.
        Responder::SourceProxy | Responder::ProxyAfterZtunnel => match (path.proxy_answers, head.status) {
            (Some(status), _) => !candidate.is_as_simulated() || status != head.status,
            // The source's proxy answers 502 if the destination accepted the request, but did not answer with HTTP.
            // Such a 502 has a body that describes the error. A 502 with an empty body shows that the request was not
            // delivered: the proxy sends this response because of its configuration, for example for an unknown Host
            // under REGISTRY_ONLY.
            (None, 502) => !candidate.is_delivered() || head.empty_body == Some(true),
            // The proxy found no address for the Host, so it did not try to connect.
            (None, 503) if head.body == Some(ResponseBody::DnsFailure) => {
                candidate.deviation != Deviation::ConnectFailed(Reason::NoHealthyUpstream)
            }
            // The connection to the destination failed, or the destination closed it.
            (None, 503) => {
                is_surely_answered(candidate) && !can_close_unanswered(head, candidate) || path.hop.is_none()
            }
            // The destination did not answer in time.
            (None, 504) => path.hop.is_none(),
            (None, _) => true,
        },
        Responder::Upstream => by_upstream_response(head, candidate),
        Responder::DestinationProxy if candidate.deviation == Deviation::TokenRefused => head.status != 401,
        Responder::DestinationProxy => {
            let is_token_refused = head.status == 401 && may_refuse_token(candidate.outcome);
            let is_rejected = head.status == 403 || is_token_refused || is_invalid_request_status(head.status);
            is_surely_unanswered(candidate)
                || by_response_body(head, candidate)
                || is_rejected && candidate.is_delivered()
        }
        Responder::Application => !candidate.is_delivered(),
        // The responder is unknown if the probes read only a part of the headers. With `TokenRefused`, the sidecar
        // writes a 401 that is short enough for the probes to read completely. So an unknown responder rules out
        // `TokenRefused`.
        Responder::Unknown | Responder::Undisclosed(_) => candidate.deviation == Deviation::TokenRefused,
    }
}

/// Rules out candidates that fit neither a response of the proxy nor one that it forwarded.
fn by_undisclosed_response(proxy: NearestProxy, head: HttpResponse, candidate: &CandidateOutcome<'_>) -> bool {
    let path = &candidate.outcome.path;
    let prescribed = if path.proxy_answers.is_some() { Prescribed::Maybe } else { Prescribed::Never };
    let nearest = Proxy { prescribed, ..Proxy::at(proxy.component()) };
    let proxies = [nearest, Proxy::at(Component::DestinationProxy)];
    let count = if path.http_chain && !path.reaches_envoy() { 1 } else { 2 };
    let writers = possible_writers(head, &proxies[..count], HiddenHeaders::ALL);
    (writers.nearest.is_none() || by_response(proxy.responder(), head, candidate))
        && (!writers.may_be_forwarded() || by_response(Responder::Upstream, head, candidate))
}

/// Rules out candidates by the body of a waypoint's own response. A waypoint answers 503 in two cases: it has no
/// endpoint, or its connection to an endpoint fails. Only the body distinguishes these cases.
fn by_waypoint_body(head: HttpResponse, candidate: &CandidateOutcome<'_>) -> bool {
    let has_no_endpoint = candidate.reason() == Reason::NoHealthyUpstream;
    match head.body {
        Some(ResponseBody::NoHealthyUpstream) => !has_no_endpoint,
        Some(
            ResponseBody::UpstreamConnectError
            | ResponseBody::UpstreamConnectionFailure
            | ResponseBody::ConnectTimeout
            | ResponseBody::Overflow,
        ) => has_no_endpoint,
        _ => false,
    }
}

/// Rules out candidates by a response from a gateway. If the response is `RBAC: access denied`, only candidates with a
/// denial remain. Any other response shows that the gateway accepted the connection, so only candidates without a
/// deviation remain.
fn by_gateway_response(head: HttpResponse, candidate: &CandidateOutcome<'_>) -> bool {
    let is_denied = head.body == Some(ResponseBody::AccessDenied);
    if is_denied { candidate.deviation != Deviation::AuthorizationDenied } else { !candidate.is_as_simulated() }
}

/// Returns whether this 503 of the source's proxy can mean that the application accepted the request, and closed the
/// connection without an answer. This is possible only if the destination has no Envoy. An Envoy there would have sent
/// an error response of its own.
fn can_close_unanswered(head: HttpResponse, candidate: &CandidateOutcome<'_>) -> bool {
    candidate.is_delivered()
        && !candidate.outcome.path.reaches_envoy()
        && !matches!(head.body, Some(ResponseBody::UpstreamConnectionFailure | ResponseBody::ConnectTimeout))
}

/// Rules out candidates by a response from the destination. Such a response proves that the request got there.
fn by_upstream_response(head: HttpResponse, candidate: &CandidateOutcome<'_>) -> bool {
    candidate.outcome.path.proxy_answers.is_some()
        || is_surely_unanswered(candidate)
        || by_response_body(head, candidate)
}

/// Rules out candidates by the status and body of a response from the destination. These two values show whether the
/// application or the proxy beside it wrote the response.
fn by_response_body(head: HttpResponse, candidate: &CandidateOutcome<'_>) -> bool {
    // 502 is not in this list, because it means that the connection worked, but the application's answer was not HTTP.
    let is_connection_error = matches!(head.status, 503 | 504);
    let is_timeout = matches!(head.body, Some(ResponseBody::RequestTimeout | ResponseBody::StreamTimeout));
    let by_app = matches!(head.body, Some(ResponseBody::Other | ResponseBody::PluginDenied))
        || is_timeout
        || head.empty_body == Some(true);
    match candidate.deviation {
        Deviation::AppNotListening => !is_connection_error || by_app || head.body == Some(ResponseBody::AccessDenied),
        Deviation::AuthorizationDenied => head.status != 403 || by_app,
        // The application can write a 401 too. If the body has the sidecar's phrase, the rules for failures name it.
        Deviation::TokenRefused => true,
        _ if candidate.ends_with(ArrivalEnd::CodecError) => head.status != 400,
        _ => {
            let is_refused = head.status == 503 && head.body == Some(ResponseBody::UpstreamConnectionFailure);
            head.body == Some(ResponseBody::AccessDenied) || is_refused
        }
    }
}

/// Rules out candidates by the first answer to the client. This function is called in two cases: the answer is not
/// HTTP, or it is an HTTP response to a client that did not send HTTP. `http_status` is set only in the second case.
fn by_answer(tls: bool, http_status: Option<u16>, candidate: &CandidateOutcome<'_>) -> bool {
    let path = &candidate.outcome.path;
    if path.proxy_answers.is_some_and(|status| candidate.is_as_simulated() && Some(status) == http_status) {
        return false;
    }
    // A gateway's own socket carries the mesh's TLS, and the destination's proxy answers that before it connects.
    let is_handshake = tls
        && candidate.outcome.reason == Reason::FromGateway
        && candidate.outcome.security == Security::MutualTls
        && path.reaches_envoy();
    match candidate.deviation {
        Deviation::AppNotListening | Deviation::AppNotReached(_) if is_handshake => false,
        Deviation::AppNotListening
        | Deviation::AppNotReached(_)
        | Deviation::TokenRefused
        | Deviation::NoPayload
        | Deviation::InvalidRequest(..)
        | Deviation::ConnectFailed(_) => true,
        // The destination's proxy answers a ClientHello before it denies the call. But if the source's proxy sent that
        // ClientHello, the answer ends there, and only the application's answer reaches the client.
        Deviation::AuthorizationDenied => {
            !tls || path.captured && path.hop.as_ref().is_some_and(|hop| matches!(hop.begins, HopBytes::MeshTls { .. }))
        }
        // In some protocols, the server sends the first bytes. On a TCP port, these bytes reach the client before the
        // waypoint denies the call. So a client that has sent nothing can get an answer despite the denial.
        Deviation::RefusedByWaypoint(_) => candidate.outcome.sends != ClientBytes::Nothing,
        Deviation::AppMtls | Deviation::NoCertificate => false,
        Deviation::None => match path.arrival.map(|arrival| arrival.end) {
            _ if path.hop.is_none() => true,
            None | Some(ArrivalEnd::Delivered) => false,
            Some(ArrivalEnd::HandshakeFails) => !tls,
            Some(ArrivalEnd::CodecError) => http_status != Some(400),
            Some(ArrivalEnd::MtlsNotTerminated | ArrivalEnd::IdentityMismatch) => path.captured,
            Some(
                ArrivalEnd::NoFilterChain
                | ArrivalEnd::Stalls
                | ArrivalEnd::PolicyDenied
                | ArrivalEnd::AccessDenied
                | ArrivalEnd::TokenRefused
                | ArrivalEnd::NotForwarded,
            ) => true,
        },
    }
}

/// Rules out candidates by the evidence that the destination's proxy connected to the application. `payload` describes
/// the first bytes that the proxy forwarded on this connection.
///
/// A connection to the application does not prove delivery. On a TCP chain, the proxy connects to the application
/// first, and may reject the client afterwards because of the TLS handshake or a policy. Only forwarded payload proves
/// delivery.
fn by_local_leg(payload: Option<LocalPayload>, candidate: &CandidateOutcome<'_>) -> bool {
    let never_connects = matches!(
        candidate.deviation,
        Deviation::AppNotListening | Deviation::InvalidRequest(..) | Deviation::ConnectFailed(_)
    ) || candidate.ends_with(ArrivalEnd::NoFilterChain)
        || candidate.outcome.path.hop.is_none();
    let Some(payload) = payload else { return never_connects };
    let not_terminated = candidate.ends_with(ArrivalEnd::MtlsNotTerminated);
    let is_secured_by_mesh = candidate.outcome.path.hop.as_ref().is_some_and(|hop| hop.begins != HopBytes::AsSent);
    let can_forward = match payload {
        LocalPayload::MeshTls => not_terminated || candidate.is_delivered() && !is_secured_by_mesh,
        LocalPayload::Other => candidate.is_delivered() || candidate.deviation == Deviation::AppMtls,
        LocalPayload::Nothing => {
            return never_connects || candidate.is_delivered() || candidate.deviation == Deviation::AppMtls;
        }
    };
    !can_forward
}

/// Rules out candidates by what the destination's ztunnel did with the connections that arrived through HBONE. ztunnel
/// connects to the application only if no policy denies the client.
fn by_tunnelled_end(end: TunnelledEnd, candidate: &CandidateOutcome<'_>) -> bool {
    // Keep a candidate in which the waypoint does not forward the call. If the destination's ztunnel connected to the
    // application anyway, it may have done so for another client of the waypoint.
    if candidate.outcome.path.ends_at_waypoint() || matches!(candidate.deviation, Deviation::RefusedByWaypoint(_)) {
        return false;
    }
    match end {
        TunnelledEnd::Accepted => !matches!(candidate.deviation, Deviation::NoPayload) && !candidate.is_delivered(),
        TunnelledEnd::Refused => candidate.deviation != Deviation::AppNotListening,
        TunnelledEnd::NotForwarded => {
            candidate.deviation != Deviation::AuthorizationDenied && !candidate.ends_with(ArrivalEnd::PolicyDenied)
        }
    }
}

/// Keeps only candidates in which the destination's proxy resets the client's connection without connecting to the
/// application. Envoy does this if no filter chain matches, and ztunnel if a policy denies the call.
fn by_proxy_refusal(candidate: &CandidateOutcome<'_>) -> bool {
    !(candidate.ends_with(ArrivalEnd::NoFilterChain) || candidate.ends_with(ArrivalEnd::PolicyDenied))
}

/// Rules out candidates that do not lead to a reset between the pods. Such a reset comes from the destination's proxy
/// or application.
fn by_hop_reset(answered_tls: bool, candidate: &CandidateOutcome<'_>) -> bool {
    match candidate.deviation {
        Deviation::AppNotListening | Deviation::AppNotReached(_) => is_accepted_directly(candidate),
        Deviation::AuthorizationDenied | Deviation::TokenRefused | Deviation::RefusedByWaypoint(_) => false,
        Deviation::NoCertificate => !answered_tls,
        Deviation::NoPayload | Deviation::InvalidRequest(..) | Deviation::ConnectFailed(_) | Deviation::AppMtls => true,
        Deviation::None => match candidate.outcome.path.arrival.map(|arrival| arrival.end) {
            Some(ArrivalEnd::NoFilterChain) => answered_tls,
            Some(
                ArrivalEnd::PolicyDenied
                | ArrivalEnd::AccessDenied
                | ArrivalEnd::TokenRefused
                | ArrivalEnd::NotForwarded
                | ArrivalEnd::MtlsNotTerminated
                | ArrivalEnd::IdentityMismatch,
            ) => false,
            Some(ArrivalEnd::HandshakeFails) => !answered_tls,
            Some(ArrivalEnd::Delivered) => !is_accepted_directly(candidate),
            None | Some(ArrivalEnd::CodecError | ArrivalEnd::Stalls) => true,
        },
    }
}

/// Returns whether the application or a gateway accepts the leg between the pods directly, without a proxy in front. In
/// that case, an established leg proves that this server listens. With mesh TLS or HBONE, the function assumes a proxy
/// at the destination, even if the destination is not a known pod.
fn is_accepted_directly(candidate: &CandidateOutcome<'_>) -> bool {
    let path = &candidate.outcome.path;
    let is_without_mesh = path.hop.as_ref().is_some_and(|hop| matches!(hop.begins, HopBytes::AsSent | HopBytes::Tls));
    path.arrival.is_some() && !path.reaches_proxy() && is_without_mesh && !sends_mesh_tls(candidate.outcome)
}

/// Rules out candidates by the result of a TLS handshake in which the client's application offered Istio's ALPN
/// protocols, as a mesh proxy does. The destination's proxy accepts such a handshake only from a client with a mesh
/// certificate. `continued` shows whether the server sent data after the handshake.
fn by_app_mesh_tls(continued: Option<bool>, candidate: &CandidateOutcome<'_>) -> bool {
    let at_proxy = candidate.outcome.path.reaches_envoy();
    match candidate.deviation {
        Deviation::AppMtls => !at_proxy || continued == Some(false),
        Deviation::NoCertificate => continued == Some(true),
        Deviation::None => {
            let ignores_certificate = candidate.is_delivered() || candidate.ends_with(ArrivalEnd::HandshakeFails);
            at_proxy && ignores_certificate && sends_mesh_tls(candidate.outcome)
        }
        _ => false,
    }
}

/// Returns whether, according to this candidate, the destination sends no HTTP response.
fn is_surely_unanswered(candidate: &CandidateOutcome<'_>) -> bool {
    match candidate.deviation {
        Deviation::NoPayload
        | Deviation::InvalidRequest(..)
        | Deviation::ConnectFailed(_)
        | Deviation::NoCertificate
        | Deviation::RefusedByWaypoint(_) => true,
        Deviation::AppNotListening
        | Deviation::AppNotReached(_)
        | Deviation::AuthorizationDenied
        | Deviation::TokenRefused
        | Deviation::AppMtls => false,
        Deviation::None => {
            candidate.outcome.path.hop.is_none()
                || !matches!(
                    candidate.outcome.path.arrival.map(|arrival| arrival.end),
                    None | Some(ArrivalEnd::Delivered | ArrivalEnd::CodecError)
                )
        }
    }
}

/// Returns whether, according to this candidate, the destination either answers the request or keeps it waiting.
fn is_surely_answered(candidate: &CandidateOutcome<'_>) -> bool {
    candidate.is_delivered()
        || candidate.ends_with(ArrivalEnd::CodecError)
        || candidate.ends_with(ArrivalEnd::Stalls)
        || matches!(candidate.deviation, Deviation::AppMtls | Deviation::NoPayload)
}
