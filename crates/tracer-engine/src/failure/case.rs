//! One failure with its surroundings: the simulated call, the pods that may have served it, and the clues of that time.

use super::app_signs::AppSigns;
use super::clues::{Clue, ClueKind, ClueTable};
use super::gateway::{GatewayCall, Gateways};
use super::old_route;
use super::sign::{Sighting, Sign, Unanswered, Vantage};
use crate::classify::{
    client_bytes, find_accepting_gateway, find_called_gateway, find_likely_service, to_accepting_pod,
};
use crate::flow::SocketRole;
use crate::record::LegKind;
use crate::socket::{AnswerError, Payload, ResponseBody, Socket};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tracer_istio::limits::{self, CallLimits};
use tracer_istio::mesh::facts::{Enrolment, Pod};
use tracer_istio::mesh::index::{AddressOwner, Index};
use tracer_istio::mesh::registry::RegistryService;
use tracer_istio::net::{Endpoint, HBONE_PORT, Ktime};
use tracer_istio::timeline::Timeline;
use tracer_istio::verdict::Verdict;
use tracer_istio::walk::outcome::{Call, CallSource, Circumstances, ClientBytes, HopTarget, MaybeKnown, Outcome};
use tracer_istio::walk::walk_mesh;

/// How much later than its cause a failure can reach the client, on a busy node.
pub(super) const SLACK: Duration = Duration::from_millis(300);

/// Everything that can explain a failure.
#[derive(Clone, Copy)]
pub(super) struct Knowledge<'a> {
    pub index: &'a Index,
    pub timeline: &'a Timeline,
    pub clues: &'a ClueTable,
    pub apps: &'a AppSigns,
    pub gateways: &'a Gateways,
}

pub(super) struct Case<'a> {
    pub known: Knowledge<'a>,
    pub seen: &'a Sighting,
    /// When the first of the failed requests began.
    pub asked: Ktime,
    /// When the last of them failed.
    pub until: Ktime,
    pub client: Option<&'a Arc<Pod>>,
    /// The pod whose own address the client called, unless a proxy chooses another one.
    pub called_pod: Option<&'a Arc<Pod>>,
    /// The call, if an application's own socket shows it. Other sockets do not show the address that was called.
    pub call: Option<Call>,
    pub outcomes: Vec<Outcome>,
    /// The verdict on a new connection, if `call` and `outcomes` describe an older one that takes another route.
    pub new_route: Option<Verdict>,
    pub limits: CallLimits,
    /// The gateway that the call reaches.
    pub gateway: Option<GatewayCall>,
    /// Whether `client`, `call` and `outcomes` describe the gateway's part of a call ([`Case::at_gateway`]).
    pub is_at_gateway: bool,
    /// The clues about this call's servers, from the start of the request until its failure, oldest first.
    pub clues: Vec<Related<'a>>,
}

/// A clue that belongs to a case.
#[derive(Clone, Copy)]
pub(super) struct Related<'a> {
    pub clue: &'a Clue,
    /// The server's pod, which may have been deleted.
    pub server: Option<&'a Arc<Pod>>,
}

impl<'a> Knowledge<'a> {
    pub(super) fn case(self, seen: &'a Sighting, first_payload: Option<&Payload>, until: Ktime) -> Case<'a> {
        let client = match seen.vantage {
            Vantage::Source if seen.role != SocketRole::Capture => {
                pod_of(self.index.socket_owner(seen.socket.origin(), seen.at))
            }
            Vantage::Source | Vantage::Destination => self.pod_with(seen.client.ip, seen.at),
            Vantage::Local => None,
        };
        let sends = || first_payload.map_or_else(|| assumed_bytes(self.index, seen), client_bytes);
        let call = (seen.vantage == Vantage::Source && seen.role == SocketRole::App).then(|| Call {
            from: client.map_or(CallSource::Ip(seen.client.ip), |pod| CallSource::Pod(pod.key.clone())),
            to: seen.server,
            sends: sends(),
            uid: client.filter(|pod| *pod.enrolment == Enrolment::Gateway).map(|_| seen.socket.owner.uid),
            request: None,
            circumstances: Circumstances::default(),
        });
        let mut outcomes = call.as_ref().map_or_default(|call| walk_mesh(self.index, call, seen.at));
        for outcome in &mut outcomes {
            outcome.path.proxy_answers = seen.sign.translate_answer(outcome);
        }
        let limits = call.as_ref().map(|call| limits::call_limits(self.index, call, &outcomes, seen.at));
        let asked = seen.at.before(seen.waited.unwrap_or_default());
        let limits = limits.unwrap_or_default();
        let called_pod = self.pod_with(seen.server.ip, seen.at).filter(|_| !is_balanced(&outcomes, seen.server.ip));
        let gateway = match (&call, seen.role) {
            (Some(call), _) => find_called_gateway(self.index, outcomes.iter(), seen.at).map(|pod| (pod, call.clone())),
            (None, SocketRole::Accepted) => find_accepting_gateway(self.index, &seen.socket, seen.at).map(|pod| {
                let socket = Socket { remote: seen.client, ..seen.socket };
                (pod, to_accepting_pod(self.index, &socket, seen.at, seen.server.port, sends()))
            }),
            (None, _) => None,
        };
        let gateway = gateway.map(|(pod, call)| self.gateways.follow(self.index, pod, call, first_payload, seen.at));
        let (new_route, clues, is_at_gateway) = (None, Vec::new(), false);
        let mut case = Case {
            known: self,
            seen,
            asked,
            until,
            client,
            called_pod,
            call,
            outcomes,
            new_route,
            limits,
            gateway,
            is_at_gateway,
            clues,
        };
        case.find_clues();
        old_route::follow_old_route(&mut case);
        case
    }

    /// Returns the pod that has or recently had this address.
    pub(super) fn pod_with(self, ip: IpAddr, at: Ktime) -> Option<&'a Arc<Pod>> {
        pod_of(self.index.address_owner(ip, at))
    }
}

fn pod_of(owner: AddressOwner<'_>) -> Option<&Arc<Pod>> {
    match owner {
        AddressOwner::Pod(pod) | AddressOwner::Tombstone(pod) => Some(pod),
        _ => None,
    }
}

fn is_balanced(outcomes: &[Outcome], called: IpAddr) -> bool {
    let mut hops = outcomes.iter().filter_map(|outcome| outcome.path.hop.as_ref());
    hops.any(|hop| matches!(&hop.to, HopTarget::OneOf(all) if all.iter().any(|to| to.ip != called)))
}

/// Returns what a client sends whose first bytes were not seen.
fn assumed_bytes(index: &Index, seen: &Sighting) -> ClientBytes {
    let is_http = matches!(seen.sign, Sign::Answer(_) | Sign::Unknown(_) | Sign::Unanswered(Unanswered::GivenUp))
        || seen.ending.is_some_and(|ending| ending.is_http());
    if !is_http {
        return ClientBytes::Unknown;
    }
    // A proxy answers an unknown Host itself, and without a phrase.
    let may_lack_route = matches!(seen.sign, Sign::Answer(AnswerError::Response { head, .. })
        if head.upstream_service_time != Some(true) && !head.body.is_some_and(ResponseBody::is_phrase));
    // A gateway serves other names than that of its Service.
    let has_own_name = |service: &&Arc<RegistryService>| {
        let endpoints = service.ports.first().map(|port| index.kube_proxy_endpoints(service, port, seen.at));
        endpoints.iter().flatten().filter_map(|endpoint| endpoint.pod).all(|pod| *pod.enrolment != Enrolment::Gateway)
    };
    let is_assumed = seen.is_adopted && seen.vantage == Vantage::Source && !may_lack_route;
    let service = is_assumed.then(|| find_likely_service(index, seen.server, seen.at).filter(has_own_name)).flatten();
    // Clients also call a pod by its address alone, and the sidecar's own error may be the result.
    let is_own_error = matches!(seen.sign, Sign::Answer(AnswerError::Response { head, .. }) if head.upstream_service_time != Some(true));
    let service = service.filter(|own| !(own.is_headless() && is_own_error));
    let host = service.map_or(MaybeKnown::Unknown, |own| MaybeKnown::Known(Some(own.hostname.clone())));
    ClientBytes::Http { http2: false, host }
}

pub(super) fn has_sidecar(pod: &Pod) -> bool {
    matches!(*pod.enrolment, Enrolment::Sidecar(_))
}

impl<'a> Case<'a> {
    /// Returns the same failure as the gateway sees it: the gateway is the client's proxy, and has these `outcomes`.
    pub(super) fn at_gateway(&self, pod: &'a Arc<Pod>, call: Call, outcomes: Vec<Outcome>) -> Self {
        let mut case = Case {
            limits: limits::call_limits(self.known.index, &call, &outcomes, self.seen.at),
            client: Some(pod),
            called_pod: None,
            call: Some(call),
            outcomes,
            new_route: None,
            gateway: None,
            is_at_gateway: true,
            clues: Vec::new(),
            ..*self
        };
        case.find_clues();
        case
    }

    fn find_clues(&mut self) {
        let nearby = self.known.clues.between(self.asked.before(SLACK), self.until + SLACK);
        self.clues = nearby.filter_map(|(pod, clue)| self.relate(pod, clue)).collect();
        self.clues.sort_by_key(|related| related.clue.last);
    }

    /// Returns whether this is an address of the client, or of the gateway that stands in for it.
    fn is_client(&self, ip: IpAddr) -> bool {
        match self.client {
            Some(gateway) if self.is_at_gateway => gateway.ips.contains(&ip),
            _ => ip == self.seen.client.ip,
        }
    }

    /// Returns the clue if it is about this call. `pod` is the address of the pod whose socket showed it.
    fn relate(&self, pod: IpAddr, clue: &'a Clue) -> Option<Related<'a>> {
        // On a gateway's own flow to a backend, its other connections belong to other flows.
        let is_own = self.is_client(pod) && (self.is_at_gateway || !self.known.gateways.has_address(pod));
        let server_ip = match clue.leg {
            LegKind::Upstream if is_own => clue.peer.ip,
            LegKind::Capture if is_own => return Some(Related { clue, server: None }),
            LegKind::Inbound if self.is_client(clue.peer.ip) || self.seen.vantage == Vantage::Local => pod,
            LegKind::Local => pod,
            _ => return None,
        };
        let server = self.known.pod_with(server_ip, clue.last);
        let is_related = match server {
            Some(server) => {
                self.is_server(server)
                    && (clue.leg == LegKind::Inbound
                        || clue.kind == ClueKind::SynDropped
                        || self.is_port_of(server, clue.peer.port))
            }
            // The facts lack a pod that was deleted before they were read.
            None if clue.leg == LegKind::Upstream => {
                server_ip == self.seen.server.ip || self.may_reach_unknown(clue.peer)
            }
            None => server_ip == self.seen.server.ip,
        };
        is_related.then_some(Related { clue, server })
    }

    fn may_reach_unknown(&self, peer: Endpoint) -> bool {
        let mut hops = self.outcomes.iter().filter_map(|outcome| outcome.path.hop.as_ref());
        hops.any(|hop| match &hop.to {
            HopTarget::OneOf(endpoints) => endpoints.iter().any(|endpoint| endpoint.port == peer.port),
            HopTarget::Unknown => true,
            HopTarget::OriginalDst(_) => false,
        })
    }

    /// Returns whether this pod may have served the call, or would have if it had not ended.
    pub(super) fn is_server(&self, pod: &Pod) -> bool {
        match self.called_pod {
            Some(called) => called.uid == pod.uid,
            None => limits::serves(self.known.index, &self.limits.services, pod),
        }
    }

    pub(super) fn is_port_of(&self, pod: &Pod, port: u16) -> bool {
        if self.is_at_gateway {
            let mut hops = self.outcomes.iter().filter_map(|outcome| outcome.path.hop.as_ref());
            return port == HBONE_PORT
                || hops.any(|hop| !matches!(&hop.to, HopTarget::OneOf(all) if all.iter().all(|to| to.port != port)));
        }
        let called = self.seen.server.port;
        let targets = limits::target_ports(self.known.index, &self.limits.services, called, pod);
        // An inbound socket does not always show the called port.
        let is_unknown = targets.is_empty() && (self.called_pod.is_none() || self.seen.role == SocketRole::Inbound);
        port == called || port == HBONE_PORT || targets.contains(&port) || is_unknown
    }

    /// Names the client in a sentence about its proxy or its pod.
    pub(super) fn client_noun(&self) -> &'static str {
        if self.is_at_gateway { "gateway" } else { "client" }
    }

    /// Returns the latest clue on this leg that `matches`.
    pub(super) fn find(&self, leg: LegKind, matches: impl Fn(ClueKind) -> bool) -> Option<Related<'a>> {
        self.clues.iter().rev().find(|related| related.clue.leg == leg && matches(related.clue.kind)).copied()
    }

    /// Returns the closes on this leg at the moment of the failure. Those with an open request come first.
    pub(super) fn closes(&self, leg: LegKind) -> impl Iterator<Item = Related<'a>> {
        let since = self.seen.at.before(SLACK);
        let of = move |open: bool| {
            self.clues.iter().copied().filter(move |Related { clue, .. }| {
                clue.leg == leg
                    && clue.last >= since
                    && matches!(clue.kind, ClueKind::Ended { is_open, .. } if is_open == open)
            })
        };
        of(true).chain(of(false))
    }

    /// Returns whether the client's own sidecar handles the call, or a gateway in its place.
    pub(super) fn is_by_sidecar(&self) -> bool {
        self.is_at_gateway
            || self.client.is_some_and(|pod| has_sidecar(pod))
                && self.outcomes.iter().any(|outcome| outcome.path.captured)
    }
}
