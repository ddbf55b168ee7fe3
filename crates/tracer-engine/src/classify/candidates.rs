//! Candidate outcomes: the possible ends of a flow. The simulation assumes that the network works, the application
//! listens and policies allow the call. A deviation from these assumptions becomes a candidate only if some evidence
//! suggests it.

use crate::evidence::{
    Evidence, EvidenceList, HopSecurity, LocalFailure, LocalPayload, NO_SOCKET, NearestProxy, Responder,
};
use crate::flow::TunnelledEnd;
use crate::replies;
use crate::socket::{ConnectError, Payload, ResponseBody, Unreachable};
use smallvec::SmallVec;
use std::net::IpAddr;
use tracer_istio::mesh::facts::Kind;
use tracer_istio::mesh::index::{AddressOwner, Index};
use tracer_istio::net::{Endpoint, Ktime, Name};
use tracer_istio::verdict::naming::PossibleEnd;
use tracer_istio::verdict::{Cause, Causes, Reason, Security};
use tracer_istio::walk::outcome::{ArrivalEnd, Caveat, ClientBytes, Hop, HopBytes, HopTarget, Outcome};

/// A way in which a flow can deviate from its simulated outcome.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Deviation {
    None,
    AppNotListening,
    /// The destination's proxy could not connect to the application, for a reason other than a RST, such as a timeout.
    AppNotReached(Reason),
    AuthorizationDenied,
    /// The destination's sidecar answered 401, because of a RequestAuthentication.
    TokenRefused,
    /// A policy of the waypoint refused the call. The reason is `AuthorizationDenied` or `TokenRefused`.
    RefusedByWaypoint(Reason),
    /// The application used its own mesh certificate, and the destination accepted it.
    AppMtls,
    /// The application began TLS like a mesh proxy (ALPN `istio*`), but had no mesh certificate.
    NoCertificate,
    NoPayload,
    /// A proxy on the path rejected the request for its form or its size.
    InvalidRequest(Reason, Option<Cause>),
    /// The application or its proxy could not connect.
    ConnectFailed(Reason),
}

/// A simulated outcome and the flow's deviation from it.
#[derive(Clone, Copy, Debug)]
pub(super) struct CandidateOutcome<'a> {
    pub(super) outcome: &'a Outcome,
    pub(super) deviation: Deviation,
}

pub(super) type Candidates<'a> = SmallVec<CandidateOutcome<'a>, 4>;

/// The state of the TLS handshake that the client's application began, according to the evidence.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum AppTls {
    /// No TLS was seen. A call that is only simulated always has this value, because it has no evidence.
    #[default]
    Unseen,
    /// A ClientHello without an answer. It does not prove that the connection is encrypted.
    Begun,
    Answered,
    /// The answer was not TLS.
    Rejected,
}

/// The deviations that the evidence suggests.
#[derive(Clone, Debug, Default)]
pub(super) struct DeviationHints {
    not_listening: bool,
    local_failure: Option<Reason>,
    denied: bool,
    /// Whether the answer contained the proxy's message `RBAC: access denied`.
    denied_by_message: bool,
    /// Whether the answer was 401.
    token_refused: bool,
    /// Whether a waypoint may have failed to connect to the destination. There are two signs of this: the call ended
    /// without an answer, or a proxy answered 503.
    may_be_unreached: bool,
    app_mtls: bool,
    /// Whether the server ended a connection with the ClientHello of a mesh proxy before it sent any data.
    pub(super) ended_after_hello: bool,
    no_payload: bool,
    /// Whether there may be an answer that the probes did not read. If a proxy on the path parses HTTP, this answer may
    /// be an error from that proxy.
    unread_answer: bool,
    /// Whether there may be client data that the probes did not read. This data may be a ClientHello like that of a
    /// mesh proxy.
    unread_request: bool,
    invalid_request: Option<(Reason, Option<Cause>)>,
    /// Whether an answer came from the destination's side, and was not written by the source's proxy.
    destination_answered: bool,
    app_tls: AppTls,
    connect_failures: SmallVec<Reason, 4>,
    /// Whether the evidence shows that the source's ztunnel opened no new connection for this flow. In that case, the
    /// call can only have used a tunnel that was already open.
    used_open_tunnel: bool,
    /// Whether a RST answered the application's own SYN. If the pod's connections are redirected to its sidecar, such a
    /// RST means that the sidecar was not listening.
    app_refused: bool,
    /// Whether the client's pod runs an init container, and has not started its sidecar.
    pub(super) in_init_container: bool,
    no_ready_endpoint: bool,
    /// Whether the source's proxy answered with its message `DNS resolution failure`.
    dns_failed: bool,
    /// Whether the source's proxy answered 503, and neither an upstream connection nor the body of the answer was seen.
    unread_proxy_error: bool,
    /// The cause of a failed connect. It is set for only two errors: the client had no free local port, or an ICMP
    /// error refused the connect.
    connect_cause: Option<Cause>,
    /// The kernel's reason why the connect failed: a drop reason or an errno.
    kernel_reason: Option<Name>,
}

/// The drop reason of a firewall rule or NetworkPolicy. A `reject` rule both drops the packet and answers it. The drop
/// and the answer count as one incident (trap 7 in `docs/kernel.md`).
const NETFILTER_DROP: &str = "NETFILTER_DROP";

impl DeviationHints {
    /// Reads the hints from the evidence. `destination` is the address that the application connected to.
    pub(super) fn new(index: &Index, evidence: &EvidenceList<'_>, destination: Option<IpAddr>, at: Ktime) -> Self {
        let mut hints = Self::default();
        let is_stale = destination.is_some_and(|ip| matches!(index.address_owner(ip, at), AddressOwner::Tombstone(_)));
        let hop_seen = evidence.iter().any(|piece| matches!(piece, Evidence::UpstreamConnect { .. }));
        let is_captured = evidence.contains(&Evidence::Captured);
        let is_tunnelled = evidence.contains(&Evidence::Hbone);
        let drop_reason = evidence.iter().find_map(|piece| match piece {
            Evidence::Dropped { reason, in_handshake: true, .. } if &***reason != NO_SOCKET => Some(*reason),
            _ => None,
        });
        hints.app_tls = app_tls(evidence);
        hints.destination_answered = evidence.iter().any(is_destination_answer);
        hints.may_be_unreached = evidence.iter().any(|piece| match piece {
            Evidence::Response { from, head } => {
                (from.is_proxy() || matches!(from, Responder::Undisclosed(_))) && head.status == 503
            }
            piece => matches!(piece, Evidence::EndedUnanswered { .. }),
        });
        // If a response has two possible writers, it suggests the deviations of both.
        let as_written_by_proxy = evidence.iter().find_map(|piece| match *piece {
            Evidence::Response { from: Responder::Undisclosed(proxy), head } => {
                Some(Evidence::Response { from: proxy.responder(), head })
            }
            _ => None,
        });
        for piece in evidence.iter().chain(&as_written_by_proxy) {
            match piece {
                Evidence::LocalRefused | Evidence::Tunnelled(TunnelledEnd::Refused) => hints.not_listening = true,
                Evidence::LocalFailed(LocalFailure { error, to, has_waited, drop_reason }) => {
                    let is_dropped = is_caused_by_drop(*error, *drop_reason);
                    let reason = connect_failure(index, *error, *has_waited, to.ip, at);
                    hints.local_failure = Some(if is_dropped { Reason::Dropped } else { reason });
                    hints.kernel_reason = drop_reason.cloned().or_else(|| errno_name(*error).map(Name::from));
                }
                Evidence::HopReset { .. } => {
                    hints.not_listening = true;
                    hints.denied = true;
                }
                Evidence::LocalLeg { payload: None | Some(LocalPayload::Nothing) }
                | Evidence::HopAnswer { tls: true } => hints.denied = true,
                Evidence::Response { from: Responder::SourceProxy | Responder::ProxyAfterZtunnel, head }
                    if head.status == 503 =>
                {
                    hints.not_listening = true;
                    hints.denied = true;
                    if !hop_seen {
                        hints.add_possible_connect_failures(is_stale);
                        hints.unread_proxy_error = head.body.is_none();
                    }
                    hints.dns_failed = head.body == Some(ResponseBody::DnsFailure);
                }
                Evidence::Response { head, .. } => {
                    let may_be_connection_failure = matches!(
                        head.body,
                        Some(ResponseBody::UpstreamConnectionFailure | ResponseBody::UpstreamConnectError) | None
                    );
                    hints.not_listening |= matches!(head.status, 503 | 504) && may_be_connection_failure;
                    hints.denied |= head.status == 403;
                    hints.token_refused |= head.status == 401;
                    hints.denied_by_message |= head.body == Some(ResponseBody::AccessDenied);
                    if is_invalid_request_status(head.status) {
                        hints.invalid_request = replies::name_refusal(head.status);
                    }
                }
                // If the hop was not seen or is a tunnel, it is unknown why the call ended. Perhaps the application
                // does not listen, or a policy denied the call. A hop that was not seen may also have failed to
                // connect.
                Evidence::EndedUnanswered { .. } if is_captured && (!hop_seen || is_tunnelled) => {
                    hints.not_listening = true;
                    hints.denied = true;
                    if !hop_seen {
                        hints.add_possible_connect_failures(is_stale);
                    }
                }
                Evidence::ConnectFailed { error, to, by_proxy, .. } => {
                    hints.connect_cause = connect_cause(*error);
                    hints.app_refused |= *error == ConnectError::Refused && !by_proxy && drop_reason.is_none();
                    let is_rejected_by_rule =
                        *error == ConnectError::RefusedByIcmp || is_caused_by_drop(*error, drop_reason);
                    let no_ready_endpoint = is_rejected_by_rule && lacks_ready_endpoint(index, *to, at);
                    hints.no_ready_endpoint |= no_ready_endpoint;
                    let reason = match (is_stale, is_caused_by_drop(*error, drop_reason)) {
                        _ if no_ready_endpoint => Reason::Refused,
                        (true, _) => Reason::StalePodIp,
                        (false, true) => Reason::Dropped,
                        (false, false) => connect_failure(index, *error, *by_proxy, to.ip, at),
                    };
                    hints.kernel_reason = drop_reason.cloned().or_else(|| errno_name(*error).map(Name::from));
                    hints.connect_failures.push(reason);
                }
                Evidence::NoUpstream { by_ztunnel: true } => hints.used_open_tunnel = true,
                Evidence::NoPayload => hints.no_payload = true,
                Evidence::AppMeshTls { .. } => hints.app_mtls = true,
                _ => {}
            }
        }
        hints
    }

    /// Adds hints from the byte counts of a connection whose first payloads the probes did not read. `sent` counts the
    /// client's bytes, and `received` the server's. Both are `None` until the connection closes.
    pub(super) fn add_byte_counts(&mut self, sent: Option<u64>, received: Option<u64>) {
        let is_unanswered = received == Some(0);
        self.not_listening |= is_unanswered;
        self.denied |= is_unanswered;
        self.unread_answer = !is_unanswered;
        self.unread_request = sent != Some(0);
    }

    /// Adds the hint that the application refused a connection, which may have been for this flow.
    pub(super) fn add_possible_refusal(&mut self) {
        self.not_listening = true;
    }

    /// Adds the hint that a connect of the source's proxy got no answer, which may have been for this flow.
    pub(super) fn add_possible_timeout(&mut self) {
        if self.connect_failures.is_empty() {
            self.connect_failures.push(Reason::TimedOut);
        }
    }

    pub(super) fn is_refused_in_init_container(&self) -> bool {
        self.app_refused && self.in_init_container
    }

    fn add_possible_connect_failures(&mut self, is_stale: bool) {
        if is_stale {
            self.connect_failures.push(Reason::StalePodIp);
        } else {
            self.connect_failures.extend([Reason::Refused, Reason::TimedOut, Reason::Unreachable]);
        }
    }

    /// Returns `Deviation::None` for the simulated outcome itself, and each suggested deviation from it.
    pub(super) fn list_deviations(&self, outcome: &Outcome) -> SmallVec<Deviation, 4> {
        let mut deviations: SmallVec<Deviation, 4> = SmallVec::from([Deviation::None]);
        let path = &outcome.path;
        let end = path.arrival.map(|arrival| arrival.end);
        // If the called pod is gone and nothing answers at its address, the call never reached an application or a
        // policy. So skip the deviations in which an application or a policy refuses the call.
        let is_gone = outcome.reason == Reason::StalePodIp && !self.destination_answered;
        let is_delivered = path.hop.is_some() && !is_gone && matches!(end, None | Some(ArrivalEnd::Delivered));
        let has_http_proxy = path.http_chain || !path.captured && path.reaches_envoy();
        let may_be_proxy_answer = self.unread_answer && has_http_proxy;
        if is_delivered && (self.not_listening || may_be_proxy_answer) {
            deviations.push(Deviation::AppNotListening);
        }
        deviations.extend(self.local_failure.filter(|_| is_delivered).map(Deviation::AppNotReached));
        if is_delivered && self.token_refused && may_refuse_token(outcome) {
            deviations.push(Deviation::TokenRefused);
        }
        let has_policy = outcome.caveats.iter().any(|caveat| matches!(caveat, Caveat::AuthorizationPolicy { .. }));
        if is_delivered && (self.denied_by_message || (self.denied || may_be_proxy_answer) && has_policy) {
            deviations.push(Deviation::AuthorizationDenied);
        }
        if path.enters_waypoint() {
            self.add_waypoint_deviations(outcome, is_delivered, &mut deviations);
        }
        if self.app_mtls && sends_mesh_tls(outcome) || self.unread_request && may_send_mesh_tls(outcome) {
            deviations.push(Deviation::AppMtls);
            if path.reaches_envoy() {
                deviations.push(Deviation::NoCertificate);
            }
        }
        if self.ended_after_hello && outcome.reason == Reason::FromOutsideProxy && path.reaches_envoy() {
            deviations.push(Deviation::NoCertificate);
        }
        if self.no_payload {
            deviations.push(Deviation::NoPayload);
        }
        if let Some((reason, cause)) = self.invalid_request.filter(|_| path.http_chain || path.reaches_envoy()) {
            deviations.push(Deviation::InvalidRequest(reason, cause));
        }
        // Under `ALLOW_ANY_DYNAMIC_DNS`, the proxy looks up the request's Host in DNS, and this lookup can fail. The
        // simulated hop of such a request has no known address and no Envoy cluster. `goes_by_host` checks for this.
        let goes_by_host = |hop: &Hop| hop.to == HopTarget::Unknown && hop.cluster.is_none();
        let can_lack_address = |hop: &Hop| self.dns_failed || self.unread_proxy_error && goes_by_host(hop);
        if path.http_chain && path.hop.as_ref().is_some_and(can_lack_address) {
            deviations.push(Deviation::ConnectFailed(Reason::NoHealthyUpstream));
        }
        // If a call in an open tunnel ends without an answer, the tunnel may have broken. That counts as the deviation
        // `ConnectFailed`. But if the simulation shows that ztunnel denies the call or a waypoint ends it, the call
        // fails even in a working tunnel. So do not add the deviation in that case.
        let is_rejected_in_tunnel =
            self.used_open_tunnel && (end == Some(ArrivalEnd::PolicyDenied) || path.ends_at_waypoint());
        if self.app_refused && path.captured {
            deviations.push(Deviation::ConnectFailed(Reason::Refused));
        } else if path.hop.is_some() && !is_rejected_in_tunnel {
            let failures = self.connect_failures.iter();
            deviations.extend(failures.map(|reason| Deviation::ConnectFailed(connect_failure_at(outcome, *reason))));
        }
        deviations
    }

    /// Adds the deviations that only a call through a waypoint can have.
    fn add_waypoint_deviations(&self, outcome: &Outcome, is_delivered: bool, deviations: &mut SmallVec<Deviation, 4>) {
        let may_be_refusal = self.unread_answer && outcome.path.http_chain;
        for caveat in &outcome.caveats {
            let Caveat::WaypointPolicy(caveat) = caveat else { continue };
            let (reason, is_suggested) = match **caveat {
                Caveat::UnknownToken { .. } => (Reason::TokenRefused, self.token_refused),
                _ => (Reason::AuthorizationDenied, self.denied),
            };
            if (is_suggested || may_be_refusal) && !deviations.contains(&Deviation::RefusedByWaypoint(reason)) {
                deviations.push(Deviation::RefusedByWaypoint(reason));
            }
        }
        // The flow has no leg from the waypoint to the destination, so no evidence shows whether that connect failed.
        if is_delivered && self.may_be_unreached && self.connect_failures.is_empty() {
            deviations.extend([Reason::Refused, Reason::TimedOut, Reason::Unreachable].map(Deviation::ConnectFailed));
        }
    }

    /// Returns the reason, the causes and the security of each candidate.
    pub(super) fn describe(&self, candidates: &Candidates<'_>) -> impl Iterator<Item = PossibleEnd> + Clone {
        candidates.iter().map(|candidate| PossibleEnd {
            reason: candidate.reason(),
            causes: self.causes(candidate),
            security: self.security(candidate),
        })
    }

    /// Returns the kernel's reason why this flow got no connection: a drop reason or an errno.
    pub(super) fn kernel_reason(&self, reason: Reason) -> Option<Name> {
        self.kernel_reason.clone().filter(|_| matches!(reason, Reason::Dropped | Reason::Unreachable))
    }

    /// Returns the security of a candidate. If a delivered call has `Security::AppTls`, the evidence can override it.
    /// An unanswered ClientHello gives `Security::Unknown`, and a non-TLS answer gives `Security::None`.
    pub(super) fn security(&self, candidate: &CandidateOutcome<'_>) -> Security {
        match (candidate.security(), self.app_tls) {
            (Security::AppTls, AppTls::Begun) if candidate.is_delivered() => Security::Unknown,
            (Security::AppTls, AppTls::Rejected) if candidate.is_delivered() => Security::None,
            (security, _) => security,
        }
    }

    pub(super) fn causes(&self, candidate: &CandidateOutcome<'_>) -> Causes {
        match candidate.deviation {
            Deviation::None => candidate.outcome.causes.clone(),
            Deviation::NoCertificate => Causes::from([Cause::AppTls]),
            Deviation::InvalidRequest(_, cause) => Causes::from_iter(cause),
            Deviation::ConnectFailed(Reason::StalePodIp) if candidate.outcome.path.enters_waypoint() => {
                candidate.outcome.causes.clone()
            }
            Deviation::ConnectFailed(Reason::Refused) if self.app_refused && candidate.outcome.path.captured => {
                Causes::from([if self.in_init_container { Cause::InitContainer } else { Cause::SidecarNotReady }])
            }
            Deviation::ConnectFailed(Reason::Refused) if self.no_ready_endpoint => {
                Causes::from([Cause::NoReadyEndpoint])
            }
            Deviation::ConnectFailed(Reason::NoHealthyUpstream) => Causes::from([Cause::HostUnknown]),
            Deviation::ConnectFailed(Reason::Abandoned | Reason::Refused) => Causes::from_iter(self.connect_cause),
            _ => Causes::new(),
        }
    }
}

impl CandidateOutcome<'_> {
    pub(super) fn reason(&self) -> Reason {
        match self.deviation {
            Deviation::None => self.outcome.reason,
            Deviation::AppNotListening => Reason::AppNotListening,
            Deviation::AuthorizationDenied if self.outcome.path.reaches_ztunnel() => Reason::AmbientPolicyDenied,
            Deviation::AuthorizationDenied => Reason::AuthorizationDenied,
            Deviation::TokenRefused => Reason::TokenRefused,
            Deviation::AppMtls => Reason::AppMtls,
            Deviation::NoCertificate => Reason::TlsWithoutMeshCertificate,
            Deviation::NoPayload => Reason::NoPayload,
            Deviation::InvalidRequest(reason, _)
            | Deviation::AppNotReached(reason)
            | Deviation::RefusedByWaypoint(reason)
            | Deviation::ConnectFailed(reason) => reason,
        }
    }

    fn security(&self) -> Security {
        match self.deviation {
            Deviation::None
            | Deviation::AppNotListening
            | Deviation::AppNotReached(_)
            | Deviation::AuthorizationDenied
            | Deviation::TokenRefused => self.outcome.security,
            Deviation::AppMtls | Deviation::RefusedByWaypoint(_) => Security::MutualTls,
            Deviation::NoCertificate => Security::AppTls,
            Deviation::NoPayload | Deviation::InvalidRequest(..) | Deviation::ConnectFailed(_) => Security::Unknown,
        }
    }

    /// Returns whether the flow ended exactly as simulated.
    pub(super) fn is_as_simulated(&self) -> bool {
        self.deviation == Deviation::None
    }

    /// Returns whether the destination's application gets the client's bytes.
    pub(super) fn is_delivered(&self) -> bool {
        let path = &self.outcome.path;
        self.is_as_simulated()
            && self.outcome.reason != Reason::StalePodIp
            && path.hop.is_some()
            && matches!(path.arrival.map(|arrival| arrival.end), None | Some(ArrivalEnd::Delivered))
    }

    /// Returns whether the flow ended as simulated, with this `end` at the destination.
    pub(super) fn ends_with(&self, end: ArrivalEnd) -> bool {
        self.is_as_simulated() && self.outcome.path.arrival.is_some_and(|arrival| arrival.end == end)
    }
}

fn is_destination_answer(evidence: &Evidence<'_>) -> bool {
    let undisclosed = Responder::Undisclosed(NearestProxy::Destination);
    let beyond_source_proxy = [Responder::Upstream, Responder::DestinationProxy, Responder::Application, undisclosed];
    matches!(evidence, Evidence::Response { from, .. } if beyond_source_proxy.contains(from))
}

fn app_tls(evidence: &EvidenceList<'_>) -> AppTls {
    let has_begun = evidence.iter().any(|piece| {
        matches!(
            piece,
            Evidence::AppSent(Payload::ClientHello(_))
                | Evidence::HopSecurity(HopSecurity::OtherTls | HopSecurity::MeshTls { .. })
        )
    });
    let answer_is_tls = evidence.iter().find_map(|piece| match piece {
        Evidence::Answer { tls, .. } | Evidence::HopAnswer { tls } => Some(*tls),
        _ => None,
    });
    match (has_begun, answer_is_tls) {
        (false, _) => AppTls::Unseen,
        (true, None) => AppTls::Begun,
        (true, Some(true)) => AppTls::Answered,
        (true, Some(false)) => AppTls::Rejected,
    }
}

/// Returns whether the application begins TLS like a mesh proxy (ALPN `istio...`), and the destination receives the
/// ClientHello unchanged.
pub(super) fn sends_mesh_tls(outcome: &Outcome) -> bool {
    let is_mesh =
        matches!(&outcome.sends, ClientBytes::Tls { alpn, .. } if alpn.iter().any(|p| p.starts_with("istio")));
    is_mesh && outcome.path.hop.as_ref().is_some_and(|hop| hop.begins == HopBytes::AsSent)
}

/// Returns whether the application may begin TLS like a mesh proxy, and the destination's Envoy receives the
/// ClientHello unchanged. Used instead of `sends_mesh_tls` if the probes did not read the client's payload.
fn may_send_mesh_tls(outcome: &Outcome) -> bool {
    let path = &outcome.path;
    let is_unchanged = path.hop.as_ref().is_some_and(|hop| hop.begins == HopBytes::AsSent);
    is_unchanged && path.reaches_envoy() && matches!(outcome.sends, ClientBytes::Tls { .. })
}

/// Returns whether a RequestAuthentication applies to the request at the destination's sidecar.
pub(super) fn may_refuse_token(outcome: &Outcome) -> bool {
    outcome.caveats.iter().any(|caveat| matches!(caveat, Caveat::UnknownToken { .. }))
}

/// Returns whether this is one of the statuses with which Envoy's codec or connection manager rejects invalid requests.
pub(super) fn is_invalid_request_status(status: u16) -> bool {
    matches!(status, 400 | 413 | 426 | 431)
}

/// Returns the reason for a failed connect to this outcome's destination. If the destination redirects the SYN to a
/// proxy, a refusal shows nothing about the application. In that case, the reason `AppNotListening` becomes `Refused`.
fn connect_failure_at(outcome: &Outcome, reason: Reason) -> Reason {
    if outcome.path.enters_waypoint() && outcome.reason == Reason::StalePodIp {
        return Reason::StalePodIp;
    }
    let by_proxy = outcome.path.reaches_proxy();
    if reason == Reason::AppNotListening && by_proxy { Reason::Refused } else { reason }
}

/// Returns whether `to` is a Service port or a node port for which kube-proxy has no ready endpoint.
pub(crate) fn lacks_ready_endpoint(index: &Index, to: Endpoint, at: Ktime) -> bool {
    let Some((service, port)) = index.forwarded_port(index.address_owner(to.ip, at), to.port) else { return false };
    let is_ready = index.kube_proxy_endpoints(service, port, at).iter().any(|endpoint| endpoint.ready);
    index.is_synced(Kind::EndpointSlice) && !is_ready
}

/// Returns whether a dropped packet caused the error. If the error is "unreachable", only a drop by netfilter counts.
/// Other drops only accompany that error. For example, a missing route causes both a drop and the error.
fn is_caused_by_drop(error: ConnectError, drop_reason: Option<&Name>) -> bool {
    match error {
        ConnectError::Unreachable(_) | ConnectError::Other(_) => {
            drop_reason.is_some_and(|reason| **reason == *NETFILTER_DROP)
        }
        ConnectError::NoLocalPort => false,
        ConnectError::Refused | ConnectError::RefusedByIcmp | ConnectError::TimedOut | ConnectError::Abandoned => {
            drop_reason.is_some()
        }
    }
}

fn connect_cause(error: ConnectError) -> Option<Cause> {
    match error {
        ConnectError::NoLocalPort => Some(Cause::NoLocalPort),
        ConnectError::RefusedByIcmp => Some(Cause::IcmpPortUnreachable),
        _ => None,
    }
}

fn errno_name(error: ConnectError) -> Option<&'static str> {
    match error {
        ConnectError::Unreachable(Unreachable::Host) => Some("EHOSTUNREACH"),
        ConnectError::Unreachable(Unreachable::Network) => Some("ENETUNREACH"),
        ConnectError::Unreachable(Unreachable::Protocol) => Some("EPROTO"),
        ConnectError::Unreachable(Unreachable::Prohibited) => Some("EACCES"),
        _ => None,
    }
}

/// Returns the reason for a connect error to this address.
fn connect_failure(index: &Index, error: ConnectError, by_proxy: bool, to: IpAddr, at: Ktime) -> Reason {
    match error {
        ConnectError::Refused if index.pod_at(to, at).is_some() => Reason::AppNotListening,
        ConnectError::Refused | ConnectError::RefusedByIcmp => Reason::Refused,
        ConnectError::TimedOut => Reason::TimedOut,
        ConnectError::Unreachable(_) | ConnectError::Other(_) => Reason::Unreachable,
        // Envoy applies its own timeout and closes the socket before the kernel reports an error.
        ConnectError::Abandoned if by_proxy => Reason::TimedOut,
        ConnectError::Abandoned | ConnectError::NoLocalPort => Reason::Abandoned,
    }
}

/// Returns whether this hop can appear on the source's node as a connection to `to`.
pub(super) fn can_lead_to(hop: &Hop, to: Endpoint) -> bool {
    match &hop.to {
        _ if !hop.via.is_empty() => hop.via.contains(&to),
        HopTarget::OriginalDst(destination) => *destination == to,
        HopTarget::OneOf(endpoints) => endpoints.contains(&to),
        HopTarget::Unknown => true,
    }
}
