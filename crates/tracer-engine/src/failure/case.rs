//! One failure with its surroundings: the simulated call, the pods that may have served it, and the clues of that time.

use super::clues::{Clue, ClueKind, ClueTable};
use super::old_route;
use super::sign::{Sighting, Sign, Vantage};
use crate::classify::client_bytes;
use crate::flow::SocketRole;
use crate::record::LegKind;
use crate::socket::Payload;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tracer_istio::limits::{self, CallLimits};
use tracer_istio::mesh::facts::{Enrolment, Pod};
use tracer_istio::mesh::index::{AddressOwner, Index};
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
        let call = (seen.vantage == Vantage::Source && seen.role == SocketRole::App).then(|| Call {
            from: client.map_or(CallSource::Ip(seen.client.ip), |pod| CallSource::Pod(pod.key.clone())),
            to: seen.server,
            sends: first_payload.map_or_else(|| assumed_bytes(seen), client_bytes),
            uid: client.filter(|pod| *pod.enrolment == Enrolment::Gateway).map(|_| seen.socket.owner.uid),
            request: None,
            circumstances: Circumstances::default(),
        });
        let outcomes = call.as_ref().map(|call| walk_mesh(self.index, call, seen.at)).unwrap_or_default();
        let limits = call.as_ref().map(|call| limits::call_limits(self.index, call, &outcomes, seen.at));
        let asked = seen.at.before(seen.waited.unwrap_or_default());
        let limits = limits.unwrap_or_default();
        let called_pod = self.pod_with(seen.server.ip, seen.at).filter(|_| !is_balanced(&outcomes, seen.server.ip));
        let (new_route, clues) = (None, Vec::new());
        let mut case =
            Case { known: self, seen, asked, until, client, called_pod, call, outcomes, new_route, limits, clues };
        let nearby = self.clues.between(asked.before(SLACK), until + SLACK);
        case.clues = nearby.filter_map(|(pod, clue)| case.relate(pod, clue)).collect();
        case.clues.sort_by_key(|related| related.clue.last);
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
fn assumed_bytes(seen: &Sighting) -> ClientBytes {
    let is_http = matches!(seen.sign, Sign::Answer(_)) || seen.ending.is_some_and(|ending| ending.is_http());
    if is_http { ClientBytes::Http { http2: false, host: MaybeKnown::Unknown } } else { ClientBytes::Unknown }
}

pub(super) fn has_sidecar(pod: &Pod) -> bool {
    matches!(*pod.enrolment, Enrolment::Sidecar(_))
}

impl<'a> Case<'a> {
    /// Returns the clue if it is about this call. `pod` is the address of the pod whose socket showed it.
    fn relate(&self, pod: IpAddr, clue: &'a Clue) -> Option<Related<'a>> {
        let is_own = pod == self.seen.client.ip;
        let server_ip = match clue.leg {
            LegKind::Upstream if is_own => clue.peer.ip,
            LegKind::Capture if is_own => return Some(Related { clue, server: None }),
            LegKind::Inbound if clue.peer.ip == self.seen.client.ip || self.seen.vantage == Vantage::Local => pod,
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

    fn is_port_of(&self, pod: &Pod, port: u16) -> bool {
        let called = self.seen.server.port;
        let targets = limits::target_ports(self.known.index, &self.limits.services, called, pod);
        // An inbound socket does not always show the called port.
        let is_unknown = targets.is_empty() && (self.called_pod.is_none() || self.seen.role == SocketRole::Inbound);
        port == called || port == HBONE_PORT || targets.contains(&port) || is_unknown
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

    /// Returns whether the client's own sidecar handles the call.
    pub(super) fn is_by_sidecar(&self) -> bool {
        self.client.is_some_and(|pod| has_sidecar(pod)) && self.outcomes.iter().any(|outcome| outcome.path.captured)
    }
}
