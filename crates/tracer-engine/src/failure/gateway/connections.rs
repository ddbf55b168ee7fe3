//! Judges a connection to a gateway by what needs no readable HTTP answer: the connect, the TLS handshake, and the
//! routes of its server name.

use super::answers::OBSERVED;
use super::{End, GatewayCall, Gateways, Progress, passage_of};
use crate::classify::{Classification, client_bytes, find_gateway, is_older_tls, to_accepting_pod};
use crate::failure::case::SLACK;
use crate::failure::cuts::has_expired;
use crate::failure::sign::{Ending, failed_handshake};
use crate::flow::{FlowView, Side, SocketClosed, SocketRole};
use crate::record::{Attribution, EvidenceKind, EvidenceLine, Failure, FlowRecord, GatewayVisit, LegKind, Reporter};
use crate::socket::{ClientHello, Close, FinSender, HttpResponse, Payload, Protocol, Reset};
use std::time::Duration;
use tracer_istio::mesh::facts::{Kind, ServerTlsMode};
use tracer_istio::mesh::gateway::open_tls::PossibleServers;
use tracer_istio::mesh::gateway::{ObjectField, checks_port_of_host};
use tracer_istio::mesh::index::Index;
use tracer_istio::net::{Endpoint, Ktime, OUTSIDE_CLIENT};
use tracer_istio::verdict::{Basis, CandidateReason, Cause, Causes, Class, Reason, Verdict};
use tracer_istio::walk::outcome::{Call, CallSource, Caveat, Circumstances, ClientBytes, Component, Outcome, Step};

/// A gateway without a certificate closes as soon as it has the ClientHello.
const AT_ONCE: Duration = Duration::from_secs(1);
const CLIENT_ALERT: &str = "the client sends an alert, as for a certificate that it does not accept";

/// What the client's connection showed.
struct Connection<'a> {
    sent: Option<&'a Payload>,
    answer: Option<&'a Payload>,
    /// The first answer as it left the gateway, before the client's proxy changed its headers.
    from_gateway: Option<HttpResponse>,
    /// How long after the client's first bytes the gateway closed, if it did so without having sent anything.
    closed_unanswered: Option<Duration>,
    /// The side that sent an alert after the ServerHello.
    alert_by: Option<Side>,
}

/// The way in which a gateway ended a connection.
enum Rejection<'o> {
    /// The evidence fits these outcomes, which have the same reason.
    Simulated(Vec<&'o Outcome>, Basis),
    /// Some routes give this answer for this reason, and the application behind the others can give it too.
    Possible(Reason),
    /// The routes are unknown, or they do not show this end.
    Observed { candidates: Vec<CandidateReason>, is_certain: bool, what: &'static str, field: Option<ObjectField> },
}

/// Adds the gateway to the classification of a flow that reaches one, and rejects the flow if the gateway has ended it.
/// With `has_error`, the rules for failures will judge the first answer.
pub(in crate::failure) fn judge_flow(
    gateways: &Gateways,
    index: &Index,
    flow: &FlowView<'_>,
    result: &mut Classification,
    has_error: bool,
) {
    let (Some(pod), Some(socket)) = (result.gateway_pod.clone(), flow.primary_socket()) else { return };
    let (seen, at) = (Connection::of(flow), flow.root.started_at());
    let older = (seen.sent.is_none() && is_older_tls(flow)).then(|| match &flow.root.server {
        Some(server) if server.role == SocketRole::Accepted => {
            gateways.find_servers(index, &pod, server.socket.local, at)
        }
        _ => PossibleServers::UNKNOWN,
    });
    let sni = older.as_ref().filter(|own| own.may_end_tls).and_then(|own| own.sole_name.clone());
    let implied = sni.map(|name| Payload::ClientHello(ClientHello { sni: Some(name), ..ClientHello::default() }));
    let first = seen.sent.or(implied.as_ref());
    let sent = first.map_or(ClientBytes::Unknown, client_bytes);
    let call = match result.reporter {
        Reporter::Source if implied.is_some() => result.only_call().map(|call| Call { sends: sent, ..call.clone() }),
        Reporter::Source => result.only_call().cloned(),
        Reporter::Destination => Some(to_accepting_pod(index, &socket.socket, at, socket.socket.local.port, sent)),
    };
    let Some(call) = call else { return };
    let gateway = gateways.follow(index, &pod, call, first, at);
    let unreadable = older.is_some_and(|own| own.may_end_tls)
        || seen.is_unreadable(gateway.outcomes()) && flow.root.established_at().is_some();
    let is_open = result.verdict.class != Class::Rejected && !pod.is_terminating();
    let is_balanced = flow.root.server.is_none() && index.find_balanced_gateway(socket.socket.remote).is_some();
    let is_doubtful = is_balanced || flow.is_captured() && !flow.is_complete();
    let rejection = is_open.then(|| seen.find_rejection(gateway.outcomes(), has_error, is_doubtful)).flatten();
    let is_hidden = matches!(rejection, None | Some(Rejection::Simulated(_, Basis::Predicted)));
    let mut visit = match rejection {
        Some(rejection) => reject(index, &gateway, rejection, result, (seen.status(), at)),
        None => gateway.visit(),
    };
    visit.unreadable = unreadable && is_hidden;
    visit.depends_on_request |= visit.unreadable && result.verdict.class == Class::Rejected;
    visit.status = seen.status();
    if result.verdict.reason == Some(Reason::ToGateway) && seen.has_server_hello() {
        result.verdict.basis = Basis::Observed;
    }
    result.gateway = Some(Box::new(visit));
}

impl<'a> Connection<'a> {
    fn of(flow: &FlowView<'a>) -> Self {
        let (first, side) = (flow.root.first_from_client(), flow.primary_side());
        let closed = flow.primary_socket().and_then(|socket| socket.closed.as_ref());
        let unanswered = closed.filter(|closed| !flow.root.has_server_payload() && is_by_server(&closed.close, side));
        let waited = |closed: &SocketClosed| {
            let end = Ending::of(closed.at, &closed.close, side).map_or(closed.at, |ending| ending.at);
            end.since(first.map_or(flow.root.started_at(), |first| first.at))
        };
        Self {
            sent: first.map(|first| &first.payload),
            answer: flow.root.first_from_server().map(|first| &first.payload),
            from_gateway: flow.hop().and_then(|hop| match hop.first_from_server()?.payload {
                Payload::HttpResponse(head) => Some(head),
                _ => None,
            }),
            closed_unanswered: unanswered.filter(|_| flow.events_lost == 0 && !flow.is_adopted()).map(waited),
            alert_by: closed.and_then(|closed| failed_handshake(&closed.close, side)),
        }
    }

    fn status(&self) -> Option<u16> {
        if let Some(Payload::HttpResponse(head)) = self.answer { Some(head.status) } else { None }
    }

    fn has_server_hello(&self) -> bool {
        matches!(self.answer, Some(Payload::TlsAnswer { alert: false, .. }))
    }

    fn is_unreadable(&self, outcomes: &[Outcome]) -> bool {
        match self.sent {
            // The client's sidecar has added the TLS, so the client's node reads the answers.
            Some(Payload::ClientHello(hello)) if hello.is_mesh() => false,
            Some(Payload::ClientHello(_)) | None => outcomes.is_empty() || outcomes.iter().any(ends_tls),
            Some(_) => false,
        }
    }

    /// With `is_doubtful`, the client's own proxy or a load balancer may have ended the connection.
    fn find_rejection<'o>(&self, outcomes: &'o [Outcome], has_error: bool, is_doubtful: bool) -> Option<Rejection<'o>> {
        // A server that asks for a client certificate has an outcome for a client without one, beside its routes.
        let (without_certificate, routes): (Vec<_>, Vec<_>) =
            outcomes.iter().partition(|outcome| outcome.causes.contains(&Cause::ClientCertificateMissing));
        let all_end = |test: &dyn Fn(&Outcome) -> bool, basis| {
            let reason = routes.first()?.reason;
            let is_end = |outcome: &&Outcome| {
                outcome.reason == reason && reason.class() == Class::Rejected && passage_of(outcome).hop.is_none()
            };
            routes
                .iter()
                .all(|outcome| is_end(outcome) && test(outcome))
                .then(|| Rejection::Simulated(routes.clone(), basis))
        };
        let is_tls = matches!(self.sent, Some(Payload::ClientHello(_)));
        let terminated = outcomes.first().filter(|outcome| is_tls && ends_tls(outcome));
        let handshake = |cause| vec![CandidateReason { reason: Reason::GatewayHandshakeFailed, cause }];
        let observed =
            |candidates, is_certain, what, field| Some(Rejection::Observed { candidates, is_certain, what, field });
        match (self.answer, self.closed_unanswered) {
            (None, Some(waited)) if !is_doubtful => {
                let is_silent = |outcome: &Outcome| match terminated {
                    Some(_) => outcome.reason == Reason::GatewayHandshakeFailed,
                    None => outcome.path.proxy_answers.is_none() && outcome.reason != Reason::GatewayNotListening,
                };
                all_end(&is_silent, Basis::Observed).or_else(|| match terminated {
                    Some(outcome) if waited < AT_ONCE => {
                        let what = "the server has no certificate, and closes without a ServerHello";
                        observed(handshake(Some(Cause::CertificateMissing)), true, what, certificate_field(outcome))
                    }
                    _ if is_tls => {
                        let no_backend = CandidateReason { reason: Reason::NoHealthyUpstream, cause: None };
                        let candidates =
                            if outcomes.is_empty() { [handshake(None), vec![no_backend]].concat() } else { Vec::new() };
                        observed(candidates, false, "the connection ends without a ServerHello", None)
                    }
                    // A policy on a TCP chain closes the connection at the client's first bytes.
                    _ if waited < AT_ONCE && self.sent.is_some() && routes.iter().copied().any(may_be_denied) => {
                        Some(Rejection::Possible(Reason::AuthorizationDenied))
                    }
                    _ => None,
                })
            }
            (Some(Payload::TlsAnswer { alert: true, .. }), _) if !is_tls && !outcomes.is_empty() => {
                all_end(&|outcome| outcome.reason == Reason::GatewayWrongProtocol, Basis::Observed)
            }
            (Some(Payload::TlsAnswer { alert: true, .. }), _) if terminated.is_some() || outcomes.is_empty() => {
                let what = "an alert answers the ClientHello, as for a TLS version or ciphers that are not accepted";
                observed(handshake(None), terminated.is_some(), what, terminated.and_then(tls_field))
            }
            (Some(Payload::TlsAnswer { alert: false, .. }), _) => match (terminated?, self.alert_by) {
                (outcome, Some(Side::Client)) => {
                    observed(handshake(None), true, CLIENT_ALERT, certificate_field(outcome))
                }
                (_, Some(Side::Server)) if !without_certificate.is_empty() => {
                    Some(Rejection::Simulated(without_certificate, Basis::Observed))
                }
                _ => all_end(&is_certain_error, Basis::Predicted),
            },
            // This needs none of Envoy's headers, which a gateway can hide.
            (Some(Payload::HttpResponse(head)), _)
                if head.status == 426 && matches!(self.sent, Some(Payload::Http10 { .. })) =>
            {
                let refusal = CandidateReason { reason: Reason::NotHttpOnHttpPort, cause: Some(Cause::Http10) };
                observed(vec![refusal], true, "the request is HTTP/1.0, the gateway answers 426", None)
            }
            (Some(Payload::HttpResponse(head)), _) if head.status >= 400 && !has_error => {
                self.find_own_answer(*head, &routes)
            }
            _ => None,
        }
    }

    /// Judges an error that the rules for failures skip: the request was not HTTP, or the client's proxy has marked the
    /// answer as forwarded.
    fn find_own_answer<'o>(&self, head: HttpResponse, routes: &[&'o Outcome]) -> Option<Rejection<'o>> {
        let is_http = matches!(self.sent, Some(Payload::Http1 { .. } | Payload::Http2 { .. }));
        let prescribes = |outcome: &&Outcome| {
            let is_own = outcome.reason.class() == Class::Rejected && passage_of(outcome).hop.is_none();
            is_own && outcome.path.proxy_answers == Some(head.status)
        };
        let mut own: Vec<_> = routes.iter().copied().filter(prescribes).collect();
        let (reason, is_always) = (own.first()?.reason, own.len() == routes.len());
        own.retain(|outcome| outcome.reason == reason);
        match self.from_gateway.filter(|sent| sent.status == head.status).and_then(|sent| sent.upstream_service_time) {
            _ if is_http && head.empty_body == Some(false) && reason != Reason::AnsweredByRoute => None,
            Some(true) => None,
            None if !is_always => Some(Rejection::Possible(reason)),
            Some(false) | None => Some(Rejection::Simulated(own, Basis::Observed)),
        }
    }
}

fn is_by_server(close: &Close, side: Side) -> bool {
    let is_own = match (close.first_fin, close.reset) {
        (Some(sender), _) => sender == FinSender::This,
        (None, Some(reset)) => reset == Reset::Sent,
        (None, None) => return false,
    };
    !close.timed_out && is_own == (side == Side::Server)
}

fn may_be_denied(outcome: &Outcome) -> bool {
    let has_policy = outcome.caveats.iter().any(|caveat| matches!(caveat, Caveat::AuthorizationPolicy { .. }));
    has_policy && !passage_of(outcome).reads_http
}

fn ends_tls(outcome: &Outcome) -> bool {
    let is_passed = |mode| matches!(mode, ServerTlsMode::Passthrough | ServerTlsMode::AutoPassthrough);
    passage_of(outcome).tls.is_some_and(|mode| !is_passed(mode))
}

/// Returns whether an outcome after the handshake is an error that needs no evidence to be believed.
fn is_certain_error(outcome: &Outcome) -> bool {
    let is_doubt =
        |caveat: &Caveat| matches!(caveat, Caveat::Gap(..) | Caveat::Unread { .. }) || caveat.can_prevent_rejection();
    matches!(
        outcome.reason,
        Reason::GatewayUnknownHost | Reason::NoRoute | Reason::NoHealthyUpstream | Reason::AnsweredByRoute
    ) && outcome.path.proxy_answers.is_none_or(|status| status >= 400)
        && !outcome.caveats.iter().any(is_doubt)
}

fn tls_field(outcome: &Outcome) -> Option<ObjectField> {
    let server = passage_of(outcome).server.as_ref()?;
    Some(ObjectField { path: format!("{}.tls", server.path).into(), ..server.clone() })
}

fn certificate_field(outcome: &Outcome) -> Option<ObjectField> {
    let tls = tls_field(outcome)?;
    let name = if tls.kind == Kind::IstioGateway { "credentialName" } else { "certificateRefs" };
    Some(ObjectField { path: format!("{}.{name}", tls.path).into(), ..tls })
}

fn reject(
    index: &Index,
    gateway: &GatewayCall,
    rejection: Rejection<'_>,
    result: &mut Classification,
    (status, at): (Option<u16>, Ktime),
) -> GatewayVisit {
    let mut failure = Failure::without_answer(at);
    let mut verdict =
        Verdict { class: Class::Rejected, kernel: None, candidates: Vec::new(), ..result.verdict.clone() };
    let (passage, simulated) = match rejection {
        Rejection::Possible(reason) => {
            let delivered = result.verdict.reason.take().map(|reason| CandidateReason { reason, cause: None });
            result.verdict.candidates.extend(delivered.into_iter().chain([CandidateReason { reason, cause: None }]));
            (result.verdict.class, result.verdict.causes, result.ended_at) = (Class::Undetermined, Causes::new(), None);
            return GatewayVisit { depends_on_request: true, ..gateway.visit() };
        }
        Rejection::Simulated(outcomes, basis) => {
            let Outcome { reason, causes, path, .. } = outcomes[0];
            let cause = causes.first().copied();
            (verdict.reason, verdict.causes, verdict.basis) = (Some(*reason), Causes::from_iter(cause), basis);
            (failure.status, failure.response_flag) = (path.proxy_answers, reason.response_flag(cause));
            failure.written_by = path.proxy_answers.map(|_| Component::Gateway);
            if basis == Basis::Predicted {
                "The answers are inside TLS and were not read, but no route reaches a backend if the Host is the server name."
                    .clone_into(&mut failure.details);
            }
            let simulated = CandidateReason { reason: *reason, cause };
            // A gateway checks its policies before it routes, and the server name does not show a port in the Host.
            let is_policy = |caveat: &Caveat| matches!(caveat, Caveat::AuthorizationPolicy { .. });
            let checks_port =
                || gateway.host.as_ref().is_some_and(|host| checks_port_of_host(index, &gateway.pod, host, at));
            if basis == Basis::Predicted && (outcomes[0].caveats.iter().any(is_policy) || checks_port()) {
                let denial = CandidateReason { reason: Reason::AuthorizationDenied, cause: None };
                (verdict.reason, verdict.causes) = (None, Causes::new());
                verdict.candidates = vec![simulated.clone(), denial];
                (failure.status, failure.response_flag) = (None, None);
            }
            (gateway.failed(index, &outcomes, None, at), Some(simulated))
        }
        Rejection::Observed { candidates, is_certain, what, field } => {
            let only = candidates.first().filter(|_| is_certain);
            (verdict.reason, verdict.causes) =
                (only.map(|one| one.reason), only.and_then(|one| one.cause).into_iter().collect());
            let answered = only.filter(|_| status.is_some());
            (failure.status, failure.written_by) = (status, answered.map(|_| Component::Gateway));
            failure.response_flag = answered.and_then(|one| one.reason.response_flag(one.cause));
            verdict.basis = if is_certain { Basis::Observed } else { Basis::Predicted };
            verdict.candidates = if is_certain { Vec::new() } else { candidates };
            if what == CLIENT_ALERT {
                "The client ended it with an alert. Check the certificate's dates, names and chain, and which \
                 authorities the client trusts."
                    .clone_into(&mut failure.details);
            }
            let kind = if status.is_some() { EvidenceKind::Answer } else { EvidenceKind::Closed };
            result.evidence.push(EvidenceLine { kind, leg: LegKind::App, text: what.into() });
            let field = field.as_ref().map(ObjectField::to_string);
            let because = field.clone().unwrap_or_else(|| OBSERVED.to_owned());
            let decision = format!("{}: {what}", gateway.pod.key);
            let end = End {
                step: Step::new(Component::Gateway, decision, because),
                field,
                last_simulated: Progress::Handshake,
            };
            let mut passage = gateway.failed(index, &[], Some(end), at);
            passage.visit.depends_on_request = verdict.cause() != Some(Cause::CertificateMissing);
            (passage, None)
        }
    };
    (result.verdict, result.ended_at, result.failure) = (verdict, Some(Component::Gateway), Some(Box::new(failure)));
    result.replace_simulation(passage.call, simulated);
    passage.visit
}

/// Names the reason of a connect that a gateway's pod has refused. Envoy is the pod's only application.
pub(in crate::failure) fn judge_refusal(gateways: &Gateways, index: &Index, record: &mut FlowRecord) {
    let is_behind = record.gateway.as_ref().is_some_and(|visit| !visit.path.is_empty());
    let is_refused = matches!(record.verdict.reason, Some(Reason::AppNotListening | Reason::Refused))
        && record.ended_at == Some(Component::Application);
    if !is_refused || is_behind {
        return;
    }
    let (at, to) = (record.simulation.as_of, Endpoint::new(record.server.ip, record.server.port));
    let pod = match (&record.gateway, &record.server.identity) {
        (Some(visit), _) => index.known_pod(&visit.pod.pod),
        (None, Attribution::Pod(_)) => find_gateway(index, to, at),
        (None, _) => None,
    };
    let Some(pod) = pod else { return };
    let call = match &record.simulation.calls[..] {
        [call] if record.reporter == Reporter::Source => call.clone(),
        _ => {
            let (from, circumstances) = (CallSource::Ip(OUTSIDE_CLIENT), Circumstances::default());
            Call { from, to, sends: ClientBytes::Unknown, uid: None, request: None, circumstances }
        }
    };
    let gateway = gateways.follow(index, pod, call, None, at);
    let closed: Vec<_> = gateway.outcomes().iter().filter(|own| own.reason == Reason::GatewayNotListening).collect();
    // A load balancer can refuse a connection itself.
    if closed.is_empty() && index.find_balanced_gateway(to).is_some() {
        return;
    }
    let cause = closed.first().and_then(|outcome| outcome.causes.first().copied());
    let end = closed.is_empty().then(|| {
        let decision = format!("{}: no listener, the connection is refused", pod.key);
        let step = Step::new(Component::Gateway, decision, OBSERVED.to_owned());
        End { step, field: None, last_simulated: Progress::Handshake }
    });
    let passage = gateway.failed(index, &closed, end, at);
    let reason = Reason::GatewayNotListening;
    (record.verdict.reason, record.verdict.causes) = (Some(reason), Causes::from_iter(cause));
    record.ended_at = Some(Component::Gateway);
    record.simulation.calls = [passage.call].into();
    record.simulation.remaining = closed.first().map(|_| CandidateReason { reason, cause }).into_iter().collect();
    let host = record.gateway.take().and_then(|visit| visit.host);
    let visit = GatewayVisit { other_hosts: host.is_none(), host, depends_on_request: false, ..passage.visit };
    record.gateway = Some(Box::new(visit));
}

/// Returns the timeout that had passed when a gateway closed its connection to a backend, and how long it had waited.
pub(in crate::failure) fn find_expired_timeout(ending: &Ending, timeouts: &[Duration]) -> Option<(Duration, Duration)> {
    // Within TLS, the server's session tickets come with its first write. They hide that the first request is open.
    let age = ending.opened.map(|opened| ending.at.since(opened)).filter(|_| ending.protocol == Protocol::Tls);
    let first = age.filter(|age| age.abs_diff(ending.pause + ending.waited) < SLACK);
    let waited = if ending.is_open { ending.waited } else { first? };
    let timeout = timeouts.iter().copied().filter(|timeout| has_expired(*timeout, waited)).max()?;
    Some((timeout, waited))
}
