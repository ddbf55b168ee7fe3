//! Finds the route of a connection that is older than the probes (`docs/classification.md#start`).
//!
//! Its failed requests have records of their own. So its verdict names the route, and never stands for a success.

use super::candidates::{CandidateOutcome, Candidates, Deviation};
use super::traffic::is_called_by_agent;
use crate::flow::{FlowView, LegSocket, Side};
use crate::record::{EvidenceKind, EvidenceLine, LegKind};
use crate::socket::{FinSender, Protocol};
use smallvec::SmallVec;
use std::sync::Arc;
use tracer_istio::mesh::index::{AddressOwner, Index};
use tracer_istio::mesh::registry::RegistryService;
use tracer_istio::net::{Endpoint, Ktime, Name};
use tracer_istio::verdict::Class;
use tracer_istio::walk::outcome::{ArrivalEnd, ClientBytes, MaybeKnown};

/// An older connection that has carried payload. It has outlasted a rejection, or its client has finished it.
#[derive(Debug)]
pub(super) struct LastingConnection {
    protocol: Option<Protocol>,
    /// The name of the Service that resolves to the called address, if no request has shown its Host.
    likely_host: Option<Name>,
    /// Clients also call a pod by its address alone, so such a Host stays possible if it works.
    is_to_pod: bool,
}

/// Returns whether the flow was open before the probes followed it.
pub(super) fn is_older(flow: &FlowView<'_>) -> bool {
    flow.is_adopted() && flow.root.established_at().is_none()
}

pub(super) fn find_protocol(flow: &FlowView<'_>) -> Option<Protocol> {
    flow.primary_socket()?.history?.protocol
}

pub(crate) fn is_older_tls(flow: &FlowView<'_>) -> bool {
    is_older(flow) && find_protocol(flow) == Some(Protocol::Tls)
}

/// Returns whether Envoy can have chosen this socket's destination. It resolves a cluster IP to an endpoint.
pub(super) fn may_be_upstream(index: &Index, client: &LegSocket) -> bool {
    let to = client.socket.remote;
    !is_called_by_agent(to) && !matches!(index.address_owner(to.ip, client.started_at), AddressOwner::Service(_))
}

/// Returns the first bytes that a later segment implies.
pub(super) fn infer_first_bytes(flow: &FlowView<'_>) -> ClientBytes {
    match find_protocol(flow) {
        Some(Protocol::Tls) => ClientBytes::Tls { sni: MaybeKnown::Unknown, alpn: SmallVec::new() },
        Some(Protocol::Opaque) | None => ClientBytes::Unknown,
        Some(http) => ClientBytes::Http { http2: http == Protocol::Http2, host: MaybeKnown::Unknown },
    }
}

/// Returns the Service whose name resolves to this address. Without a request, that name is taken for the Host.
pub(crate) fn find_likely_service(index: &Index, to: Endpoint, at: Ktime) -> Option<&Arc<RegistryService>> {
    match index.address_owner(to.ip, at) {
        AddressOwner::Service(service) => Some(service),
        AddressOwner::Pod(_) => index
            .services_with_endpoint(to.ip)
            .find_map(|(service, port, _)| (service.is_headless() && port.number == to.port).then_some(service)),
        _ => None,
    }
}

impl LastingConnection {
    /// `settled` is the time by which a proxy has closed every older connection that it rejects.
    pub(super) fn find(index: &Index, flow: &FlowView<'_>, settled: Ktime, now: Ktime) -> Option<Self> {
        let root = is_older(flow).then_some(flow.root)?;
        let is_used = root.has_server_payload() || root.is_open() && root.has_client_payload();
        let called = root.client.as_ref().filter(|_| root.first_from_client().is_none());
        let service = called.and_then(|client| find_likely_service(index, client.socket.remote, now));
        let is_to_pod = service.is_some_and(|own| own.is_headless());
        (is_used && root.closed_at().unwrap_or(now) >= settled || is_finished_by_client(flow)).then(|| Self {
            protocol: find_protocol(flow),
            likely_host: service.map(|own| own.hostname.clone()),
            is_to_pod,
        })
    }

    /// Keeps the candidates that fit, unless all of them are rejections: the connection may be older than the facts too.
    pub(super) fn narrow(&self, remaining: &mut Candidates<'_>) {
        let mut fitting: Candidates<'_> = remaining.iter().copied().filter(|own| self.can_last(own)).collect();
        if fitting.iter().any(|own| self.has_likely_host(own)) {
            let works_without_name = |own: &CandidateOutcome<'_>| {
                matches!(own.outcome.sends, ClientBytes::Http { host: MaybeKnown::Unknown, .. })
                    && own.reason().class() != Class::Rejected
            };
            fitting
                .retain(|own| !is_http(own) || self.has_likely_host(own) || self.is_to_pod && works_without_name(own));
        }
        if fitting.iter().any(|own| own.reason().class() != Class::Rejected) {
            *remaining = fitting;
        }
    }

    pub(super) fn describe(&self, remaining: &Candidates<'_>) -> EvidenceLine {
        const OLDER: &str = "the connection is older than the daemon, and has carried data";
        let has_one_host = remaining.iter().any(is_http) && remaining.iter().all(|own| self.has_likely_host(own));
        let text = match self.likely_host.as_ref().filter(|_| has_one_host) {
            Some(host) => format!("{OLDER}; its Host is taken to be {host}").into(),
            None => OLDER.into(),
        };
        EvidenceLine { kind: EvidenceKind::Unconfirmed, leg: LegKind::App, text }
    }

    fn can_last(&self, candidate: &CandidateOutcome<'_>) -> bool {
        // A proxy that parses HTTP answers with an error, and keeps the connection.
        let is_closed =
            [ArrivalEnd::NoFilterChain, ArrivalEnd::PolicyDenied].iter().any(|end| candidate.ends_with(*end));
        let is_answered = is_http(candidate) && (candidate.outcome.path.http_chain || !is_closed);
        match candidate.deviation {
            Deviation::None => candidate.reason().class() != Class::Rejected || is_answered,
            Deviation::AppMtls => self.protocol == Some(Protocol::Tls),
            _ => false,
        }
    }

    fn has_likely_host(&self, candidate: &CandidateOutcome<'_>) -> bool {
        matches!(&candidate.outcome.sends, ClientBytes::Http { host: MaybeKnown::Known(host @ Some(_)), .. } if *host == self.likely_host)
    }
}

/// Returns whether the client has closed first, after an answer. A proxy closes a rejected connection itself.
fn is_finished_by_client(flow: &FlowView<'_>) -> bool {
    let client = if flow.primary_side() == Side::Client { FinSender::This } else { FinSender::Peer };
    let close = flow.primary_socket().and_then(|socket| socket.closed.as_ref()).map(|closed| &closed.close);
    close.is_some_and(|close| close.first_fin == Some(client) && close.reset.is_none() && !close.timed_out)
        && flow.root.has_client_payload()
        && flow.root.has_server_payload()
}

fn is_http(candidate: &CandidateOutcome<'_>) -> bool {
    matches!(candidate.outcome.sends, ClientBytes::Http { .. })
}
