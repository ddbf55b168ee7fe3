//! Answers the questions that `FlowTable` asks about proxies and their routes ([`RoutePredictor`]). The answers come
//! from the facts and from simulated outcomes, which are cached.

use super::calls;
use super::candidates::can_lead_to;
use crate::flow::{FlowView, ProxySettings, RoutePredictor, pod_ip};
use crate::socket::{Payload, Socket};
use rustc_hash::FxHashMap;
use smallvec::SmallVec;
use std::net::IpAddr;
use std::sync::Arc;
use tracer_istio::mesh::capture::captures_inbound;
use tracer_istio::mesh::facts::{CaptureRules, Enrolment, InterceptionMode, Pod};
use tracer_istio::mesh::index::{AddressOwner, Index};
use tracer_istio::net::{CgroupId, Endpoint, HBONE_PORT, Ktime, SocketOrigin};
use tracer_istio::verdict::Reason;
use tracer_istio::walk::outcome::{ArrivalEnd, Call, ClientBytes, HopBytes, HopTarget, Outcome};
use tracer_istio::walk::walk_mesh;

/// The size at which the cache is cleared. Without a limit, a client that sends a new Host in each request could fill
/// the memory.
const MAX_CACHED_BYTES: usize = 16 << 20;
/// The size that a call counts as, and so does each of its outcomes, without their endpoints.
const ENTRY_BYTES: usize = 512;
const ENDPOINT_BYTES: usize = 20;

/// The simulated outcomes of earlier calls. Facts change rarely and calls repeat, so most calls are in this cache.
#[derive(Debug, Default)]
pub(super) struct OutcomeCache {
    generation: u64,
    /// When the facts last changed. The cache has no answers for earlier times.
    changed_at: Ktime,
    outcomes: FxHashMap<Call, Arc<[Outcome]>>,
    bytes: usize,
}

/// A [`RoutePredictor`] that uses the facts.
pub struct FactsPredictor<'a> {
    pub(super) index: &'a Index,
    pub(super) cache: &'a mut OutcomeCache,
    /// Whether the probes read first payloads. If they do and no payload was seen, the client has not sent one yet.
    pub(super) first_bytes: bool,
}

impl OutcomeCache {
    /// Clears the cache if the facts changed. `at` is the time of the change.
    pub(super) fn refresh(&mut self, index: &Index, at: Ktime) {
        if self.generation != index.generation() {
            self.generation = index.generation();
            self.changed_at = self.changed_at.max(at);
            self.outcomes.clear();
            self.bytes = 0;
        }
    }

    /// Frees the cache if it is larger than the usual calls of a node make it.
    pub(super) fn trim(&mut self) {
        if self.bytes >= MAX_CACHED_BYTES / 8 {
            (self.outcomes, self.bytes) = Default::default();
        }
        self.outcomes.shrink_to_fit();
    }

    pub(super) fn outcomes(&mut self, index: &Index, call: &Call, as_of: Ktime) -> Arc<[Outcome]> {
        // `as_of` is the time of the call. Bypass the cache if the facts have changed since then. Also bypass it if the
        // called pod is very new. For a short time, the simulation assumes that proxies may not know such a pod yet, so
        // the same call will soon have different outcomes.
        if as_of < self.changed_at || index.is_recently_assigned(call.to.ip, as_of) {
            return walk_mesh(index, call, as_of).into();
        }
        if let Some(outcomes) = self.outcomes.get(call) {
            return Arc::clone(outcomes);
        }
        if self.bytes >= MAX_CACHED_BYTES {
            self.outcomes.clear();
            self.bytes = 0;
        }
        let misses = index.count_misses();
        let outcomes: Arc<[Outcome]> = walk_mesh(index, call, as_of).into();
        // Do not cache an outcome for which facts were still missing.
        if index.count_misses() == misses {
            let endpoints: usize = outcomes.iter().filter_map(list_next_hops).map(<[_]>::len).sum();
            self.bytes += (1 + outcomes.len()) * ENTRY_BYTES + endpoints * ENDPOINT_BYTES;
            self.outcomes.insert(call.clone(), Arc::clone(&outcomes));
        }
        outcomes
    }
}

impl RoutePredictor for FactsPredictor<'_> {
    fn proxy_settings(&mut self, ip: IpAddr, at: Ktime) -> Option<ProxySettings> {
        match self.index.address_owner(ip, at) {
            AddressOwner::Pod(pod) | AddressOwner::Tombstone(pod) => proxy_settings(pod),
            AddressOwner::Unknown(_) => Some(ProxySettings::default()),
            AddressOwner::Service(_) | AddressOwner::Node(_) | AddressOwner::External => None,
        }
    }

    fn is_of_unreported_pod(&mut self, socket: &Socket, at: Ktime) -> bool {
        // Without the mark, the cgroup of ztunnel's pod counts too. ztunnel's sockets are always inside a pod.
        let origin = SocketOrigin { ip: pod_ip(socket), mark: 0, ..socket.origin() };
        let is_free =
            matches!(self.index.address_owner(origin.ip, at), AddressOwner::External | AddressOwner::Tombstone(_));
        is_free && matches!(self.index.socket_owner(origin, at), AddressOwner::Unknown(_))
    }

    fn is_opened_by_tproxy_sidecar(&mut self, socket: &Socket, at: Ktime) -> bool {
        let ip = socket.remote.ip;
        socket.owner.has_proxy_group
            && self.tproxy_rules(ip, at).is_some()
            && self.index.is_opened_by_its_pod(SocketOrigin { ip, ..socket.origin() })
    }

    fn is_captured_by_tproxy(&mut self, to: Endpoint, at: Ktime) -> bool {
        self.tproxy_rules(to.ip, at).is_some_and(|rules| captures_inbound(rules, to.port))
    }

    fn may_be_ztunnel(&mut self, socket: &Socket, at: Ktime) -> bool {
        // ztunnel opens connections only from or to pods in ambient mode. If the socket is ztunnel's, one of its two
        // addresses must belong to such a pod.
        let is_ambient = |ip| match self.index.address_owner(ip, at) {
            AddressOwner::Pod(pod) | AddressOwner::Tombstone(pod) => matches!(*pod.enrolment, Enrolment::Ambient(_)),
            AddressOwner::Unknown(_) => true,
            AddressOwner::Service(_) | AddressOwner::Node(_) | AddressOwner::External => false,
        };
        !self.index.is_opened_by_its_pod(socket.origin())
            && (is_ambient(socket.local.ip) || is_ambient(socket.remote.ip) || self.is_of_unreported_pod(socket, at))
    }

    fn is_on_other_node(&mut self, ip: IpAddr, at: Ktime) -> bool {
        self.index.is_on_other_node(ip, at)
    }

    fn are_of_different_pods(&mut self, one: CgroupId, other: CgroupId) -> bool {
        self.index.belong_to_different_pods(one, other)
    }

    fn expects_connection(&mut self, flow: &FlowView<'_>, to: Endpoint, time: Ktime) -> bool {
        let (payload, first_bytes) = (flow.root.client_payload_by(time), self.first_bytes);
        let sends = payload.map_or(ClientBytes::Unknown, calls::client_bytes);
        let misses = self.index.count_misses();
        let Some(outcomes) = self.outcomes(flow, sends, Some(to)) else { return true };
        // The first call to a Service opens its tunnel before the endpoints are read on demand.
        if to.port == HBONE_PORT
            && self.index.count_misses() != misses
            && outcomes.iter().all(|outcome| outcome.reason == Reason::NoHealthyUpstream)
            && self.may_serve(flow, to.ip)
        {
            return true;
        }
        // A proxy that detects the protocol waits for the first payload before it connects.
        let connects = |outcome: &Outcome| {
            let can_connect = payload.is_some() || !outcome.path.source_sniffs || !first_bytes;
            can_connect && outcome.path.captured && outcome.path.hop.as_ref().is_some_and(|hop| can_lead_to(hop, to))
        };
        outcomes.is_empty() || outcomes.iter().any(connects)
    }

    fn find_sole_destination(&mut self, flow: &FlowView<'_>) -> Option<Endpoint> {
        let called = flow.root.client.as_ref()?.socket.remote;
        // The endpoints of a Service depend on the onward leg itself (`Circumstances`).
        if matches!(self.index.address_owner(called.ip, flow.root.started_at()), AddressOwner::Service(_)) {
            return None;
        }
        let (sent, mut sole) = (flow.root.first_from_client().map(|first| calls::client_bytes(&first.payload)), called);
        for sends in [ClientBytes::Unknown].into_iter().chain(sent) {
            let waits_for_payload = self.first_bytes && sends == ClientBytes::Unknown;
            let outcomes = self.outcomes(flow, sends, None).filter(|outcomes| !outcomes.is_empty())?;
            for outcome in outcomes.iter().filter(|outcome| !(waits_for_payload && outcome.path.source_sniffs)) {
                for to in list_next_hops(outcome)? {
                    if to.ip != called.ip {
                        return None;
                    }
                    sole.port = if to.port == sole.port { sole.port } else { 0 };
                }
            }
        }
        Some(sole)
    }

    fn expects_sni(&mut self, flow: &FlowView<'_>, to: Endpoint, seen: &str) -> bool {
        let sends =
            flow.root.first_from_client().map_or(ClientBytes::Unknown, |first| calls::client_bytes(&first.payload));
        let Some(outcomes) = self.outcomes(flow, sends, Some(to)) else { return true };
        let has_sni = |outcome: &Outcome| {
            outcome.path.hop.as_ref().is_some_and(|hop| {
                can_lead_to(hop, to) && matches!(&hop.begins, HopBytes::MeshTls { sni, .. } if **sni == *seen)
            })
        };
        // The simulation predicts an SNI only for mutual TLS of the mesh. If no outcome uses such TLS, there is nothing
        // to compare `seen` with, so any SNI is possible.
        let uses_mesh_tls = outcomes
            .iter()
            .any(|outcome| outcome.path.hop.as_ref().is_some_and(|hop| matches!(hop.begins, HopBytes::MeshTls { .. })));
        !uses_mesh_tls || outcomes.iter().any(has_sni)
    }

    fn forwards_to_app(&mut self, flow: &FlowView<'_>, payload: Option<&Payload>, port: u16) -> bool {
        // In three cases, assume without a simulation that the proxy connects to the application:
        // - The probes do not read payloads.
        // - Mesh TLS hides the payload.
        // - The client is on this node and has sent payload. In this case, the caller (`FlowTable::may_be_parent`) has
        //   a better check: it compares `port` with the port that the client called.
        let is_hidden = |payload: &Payload| matches!(payload, Payload::ClientHello(hello) if hello.is_mesh());
        if !self.first_bytes || payload.is_some_and(|payload| is_hidden(payload) || flow.root.client.is_some()) {
            return true;
        }
        let sends = payload.map_or(ClientBytes::Nothing, calls::client_bytes);
        let is_as_sent =
            |outcome: &&Outcome| outcome.path.hop.as_ref().is_some_and(|hop| hop.begins == HopBytes::AsSent);
        let call = calls::from_source(self.index, flow, sends.clone(), None).or_else(|| {
            let server = flow.root.server.as_ref()?;
            Some(calls::to_accepting_pod(self.index, &server.socket, server.started_at, port, sends))
        });
        let Some(call) = call else { return false };
        let outcomes = self.cache.outcomes(self.index, &call, flow.root.started_at());
        let mut as_sent = outcomes.iter().filter(is_as_sent).peekable();
        // `as_sent` has the outcomes in which no proxy in the client's pod changes the client's bytes. If a payload was
        // seen but there is no such outcome, the simulation does not describe this connection. In that case, assume
        // that the destination's proxy connects to the application.
        let is_unexpected = payload.is_some() && as_sent.peek().is_none();
        let connects_to_app = |outcome: &Outcome| {
            let connecting_ends = [ArrivalEnd::Delivered, ArrivalEnd::HandshakeFails];
            outcome.path.arrival.is_some_and(|arrival| arrival.captured && connecting_ends.contains(&arrival.end))
        };
        is_unexpected || as_sent.any(connects_to_app)
    }
}

impl FactsPredictor<'_> {
    /// Returns whether the flow calls a Service, and the pod with this address is unknown or in its namespace.
    fn may_serve(&self, flow: &FlowView<'_>, ip: IpAddr) -> bool {
        let at = flow.root.started_at();
        let called = flow.root.client.as_ref().map(|client| self.index.address_owner(client.socket.remote.ip, at));
        let Some(AddressOwner::Service(service)) = called else { return false };
        self.index.pod_at(ip, at).is_none_or(|pod| pod.key.namespace == service.key.namespace)
    }

    /// Returns the capture rules of the pod with this address, if its mode is TPROXY.
    fn tproxy_rules(&self, ip: IpAddr, at: Ktime) -> Option<&CaptureRules> {
        let Enrolment::Sidecar(sidecar) = &*self.index.pod_at(ip, at)?.enrolment else { return None };
        Some(&sidecar.capture).filter(|rules| rules.mode == InterceptionMode::Tproxy)
    }

    fn outcomes(
        &mut self,
        flow: &FlowView<'_>,
        sends: ClientBytes,
        upstream: Option<Endpoint>,
    ) -> Option<Arc<[Outcome]>> {
        let call = calls::from_source(self.index, flow, sends, upstream)?;
        Some(self.cache.outcomes(self.index, &call, flow.root.started_at()))
    }
}

/// Returns the addresses to which the source may connect in this outcome, or `None` if they are unknown.
fn list_next_hops(outcome: &Outcome) -> Option<&[Endpoint]> {
    let Some(hop) = &outcome.path.hop else { return Some(&[]) };
    match &hop.to {
        _ if !hop.via.is_empty() => Some(&hop.via),
        HopTarget::OriginalDst(destination) => Some(std::slice::from_ref(destination)),
        HopTarget::OneOf(endpoints) => Some(endpoints),
        HopTarget::Unknown => None,
    }
}

fn proxy_settings(pod: &Pod) -> Option<ProxySettings> {
    match &*pod.enrolment {
        Enrolment::Sidecar(sidecar) => Some(ProxySettings {
            outbound_port: sidecar.capture.outbound_port,
            inbound_ports: SmallVec::from([sidecar.capture.inbound_port]),
            uids: sidecar.capture.proxy_uids.clone(),
            is_ztunnel: false,
            may_use_tproxy: sidecar.capture.mode == InterceptionMode::Tproxy,
        }),
        // ztunnel listens inside the pod's network namespace. Its sockets are recognized by their socket mark
        // (`ZTUNNEL_MARK`), so no user ID is needed.
        Enrolment::Ambient(_) => Some(ProxySettings {
            uids: SmallVec::new(),
            is_ztunnel: true,
            may_use_tproxy: false,
            ..ProxySettings::default()
        }),
        Enrolment::Gateway | Enrolment::None => None,
    }
}
