//! Flows whose Service address a network plugin has replaced in `connect()` (`docs/kernel.md#dials`).
//!
//! The classifier simulates the socket's address, as the proxies saw it. This module then gives the record the address that
//! the application dialled, and takes the blame from the client.

use crate::classify::{Classification, Classifier, traffic_of_connection};
use crate::flow::FlowView;
use crate::record::{
    Attribution, DataplaneMode, EvidenceKind, EvidenceLine, FlowRecord, LegKind, Party, Reporter, SEEN_TRANSLATION,
    Traffic,
};
use crate::socket::{DialEvent, Socket};
use rustc_hash::FxHashMap;
use std::hash::Hash;
use tracer_istio::mesh::index::Index;
use tracer_istio::net::{Cookie, Endpoint};
use tracer_istio::party::called_party;
use tracer_istio::verdict::{Cause, Causes, Class, Reason, Symptom, cause_rows};
use tracer_istio::walk::outcome::{Call, ClientBytes, MaybeKnown, Outcome};

/// The number of latest entries that a `RecentDials` surely has.
const GENERATION: usize = 14_000;

#[derive(Debug, Default)]
pub(crate) struct SocketBalancing {
    by_socket: RecentDials<Cookie>,
    /// The dials by the ID of a flow and its socket's address, which the records of later failures have too.
    by_flow: RecentDials<(u64, Endpoint)>,
    /// Whether a sidecar has captured a connection to a Service's port. If so, `connect()` keeps these addresses.
    has_seen_service_address: bool,
}

/// Dialled addresses: the newer generation, and the older one.
#[derive(Debug)]
struct RecentDials<K>([FxHashMap<K, Endpoint>; 2]);

impl SocketBalancing {
    pub(crate) fn note_translation(&mut self, event: &DialEvent) {
        self.by_socket.insert(event.cookie, event.dialled);
    }

    /// Notes what the kernel showed of a flow's dial. Adds a hint if neither it nor the facts show a load balancer.
    pub(crate) fn note_flow(&mut self, index: &Index, flow: &FlowView<'_>, result: &mut Classification) {
        let Some(client) = &flow.root.client else { return };
        let Socket { cookie, remote, owner, .. } = client.socket;
        if let Some(dialled) = owner.is_as_dialled.then_some(remote).or_else(|| self.by_socket.get(&cookie)) {
            return self.by_flow.insert((flow.root.key().serial(), remote), dialled);
        }
        if self.has_seen_service_address || !flow.is_captured() || index.socket_balancer().is_some() {
            return;
        }
        // A load balancer leaves a port that the Service lacks as it is.
        let service = index.address_owner(remote.ip, client.started_at).kubernetes_service();
        self.has_seen_service_address = service.is_some_and(|service| service.port(remote.port).is_some());
        if result.verdict.causes.iter().any(|cause| matches!(cause, Cause::TargetPortDialled | Cause::PortUndeclared))
            && let Some((service, _)) = result.only_call().and_then(|call| guess_service(index, call))
        {
            let text = format!("this address and port are an endpoint of {service}, which the client may have called");
            result.evidence.push(line(text));
        }
    }

    /// Corrects the record of a connect that the kernel or the plugin's setting shows as translated.
    pub(crate) fn judge(&self, index: &Index, classifier: &mut Classifier, record: &mut FlowRecord) {
        let real = Endpoint::new(record.server.ip, record.server.port);
        match self.by_flow.get(&(record.id.0, real)).filter(|_| record.reporter == Reporter::Source) {
            Some(dialled) if dialled == real => {}
            Some(dialled) => {
                record
                    .evidence
                    .push(line(format!("{SEEN_TRANSLATION}{dialled}, which connect() replaced with {real}")));
                if !correct_causes(index, classifier, record, dialled)
                    && record.symptom == Some(Symptom::WaypointBypassed)
                {
                    name_setting(index, record);
                }
                show_dialled_service(index, record, real, dialled);
            }
            None if index.socket_balancer().is_some() => {
                let Some((service, dialled)) = find_call(record).and_then(|call| guess_service(index, call)) else {
                    return;
                };
                if correct_causes(index, classifier, record, dialled) {
                    record
                        .evidence
                        .push(line(format!("the client probably dialled {service}, whose endpoint this is")));
                }
            }
            None => {}
        }
    }
}

/// Makes a dialled Service the server of the record, as it is with kube-proxy. Only the legs keep the socket's address.
fn show_dialled_service(index: &Index, record: &mut FlowRecord, real: Endpoint, dialled: Endpoint) {
    let server = called_party(index, dialled, index.address_owner(dialled.ip, record.simulation.as_of), None);
    // The address of an outside load balancer shows less than that of the pod.
    if server.service.is_none() {
        return;
    }
    // Without the setting, a simulation of the dialled call would get the route and the mutual TLS that this one lacked.
    if index.socket_balancer().is_none() && has_proxy(&record.client) {
        record.server.service = server.service;
        return;
    }
    if let Attribution::Pod(pod) = std::mem::replace(&mut record.server, server).identity
        && let Some(failure) = &mut record.failure
    {
        failure.server_pod.get_or_insert(pod);
    }
    record.simulation.calls.iter_mut().filter(|call| call.to == real).for_each(|call| call.to = dialled);
    if record.traffic == Traffic::App {
        record.traffic = traffic_of_connection(&record.client, &record.server, true);
    }
}

/// Returns the calls of a record as its proxies saw them.
pub(crate) fn list_translated_calls(record: &FlowRecord) -> Vec<Call> {
    let is_translated = record.evidence.iter().any(|line| line.kind == EvidenceKind::ServiceTranslated);
    let leg = record.legs.first().filter(|_| is_translated && record.reporter == Reporter::Source);
    let translate = |call: &Call| {
        let to = leg.filter(|_| call.to.ip == record.server.ip).map_or(call.to, |leg| leg.server);
        Call { to, ..call.clone() }
    };
    record.simulation.calls.iter().map(translate).collect()
}

fn has_proxy(client: &Party) -> bool {
    matches!(&client.identity, Attribution::Pod(pod) if matches!(pod.mesh, DataplaneMode::Sidecar | DataplaneMode::Ambient))
}

/// Returns the simulated call from an application in the mesh to the socket's address.
fn find_call(FlowRecord { client, server, simulation, .. }: &FlowRecord) -> Option<&Call> {
    simulation
        .calls
        .iter()
        .find(|call| has_proxy(client) && call.uid.is_none() && call.to == Endpoint::new(server.ip, server.port))
}

/// Gives the cause `socket-load-balancing` to each simulated reason that a call to `dialled` need not have. Returns whether
/// there was one.
fn correct_causes(index: &Index, classifier: &mut Classifier, record: &mut FlowRecord, dialled: Endpoint) -> bool {
    const CAUSE: Cause = Cause::SocketLoadBalancing;
    let has_text = |reason: Reason| cause_rows(reason).any(|(cause, _)| cause == CAUSE);
    let mut reasons = record.verdict.reason.into_iter().chain(record.verdict.candidates.iter().map(|own| own.reason));
    let Some(mut call) = find_call(record).filter(|_| reasons.any(has_text)).cloned() else { return false };
    // The simulation of a flow leaves a sidecar's policies to the evidence. Here they must show what they depend on.
    call.circumstances.any_request = record.verdict.reason == Some(Reason::AuthorizationDenied);
    let [translated, untranslated] =
        [call.to, dialled].map(|to| classifier.simulate(index, &Call { to, ..call.clone() }, record.simulation.as_of));
    let can_have_cause = |reason: Reason| has_text(reason) && translated.iter().any(|own| own.reason == reason);
    let find_causes = |reason: Reason| match &untranslated[..] {
        all @ [Outcome { causes, .. }, ..] if all.iter().all(|own| own.reason == reason) => causes.clone(),
        _ => Causes::from([CAUSE]),
    };
    let verdict = &mut record.verdict;
    if let Some(reason) = verdict.reason.filter(|reason| can_have_cause(*reason)) {
        verdict.causes = find_causes(reason);
    }
    for candidate in verdict.candidates.iter_mut().filter(|own| can_have_cause(own.reason)) {
        candidate.cause = find_causes(candidate.reason).first().copied();
    }
    verdict.candidates.dedup();
    let is_cause = verdict.cause() == Some(CAUSE) || verdict.candidates.iter().any(|own| own.cause == Some(CAUSE));
    if is_cause {
        name_setting(index, record);
    }
    is_cause
}

/// Gives a connect that found no backend the cause `socket-load-balancing`, if the mesh would have routed it elsewhere.
pub(crate) fn judge_missing_backend(index: &Index, classifier: &mut Classifier, record: &mut FlowRecord) {
    let Some(call) = find_call(record).filter(|_| record.verdict.cause() == Some(Cause::NoReadyEndpoint)) else {
        return;
    };
    let outcomes = classifier.simulate(index, call, record.simulation.as_of);
    if outcomes.iter().any(|own| matches!(own.reason.class(), Class::MeshRouted | Class::OpaqueTcp))
        && outcomes.iter().all(|own| own.reason != Reason::NoHealthyUpstream)
    {
        (record.verdict.causes, record.failure) = (Causes::from([Cause::SocketLoadBalancing]), None);
        name_setting(index, record);
    }
}

fn name_setting(index: &Index, record: &mut FlowRecord) {
    if let Some(setting) = index.socket_balancer() {
        record.evidence.push(EvidenceLine { kind: EvidenceKind::PluginSetting, ..line(setting.describe()) });
    }
}

/// Returns the name and the address of a Service that the client may have dialled instead of this endpoint.
fn guess_service(index: &Index, Call { to, sends, .. }: &Call) -> Option<(String, Endpoint)> {
    let name = match sends {
        ClientBytes::Http { host: MaybeKnown::Known(name), .. }
        | ClientBytes::Tls { sni: MaybeKnown::Known(name), .. } => name.as_deref(),
        _ => None,
    };
    index.services_with_endpoint(to.ip).find_map(|(service, port, target)| {
        let ip = service.addresses.iter().map(ipnet::IpNet::addr).find(|ip| ip.is_ipv4() == to.ip.is_ipv4())?;
        let is_named =
            |name: &str| name.split(['.', ':']).next() == Some(&service.key.name) || name.contains(&ip.to_string());
        let fits = target == to.port && !port.is_datagram() && name.is_none_or(is_named);
        fits.then(|| (service.display_name(), Endpoint::new(ip, port.number)))
    })
}

fn line(text: String) -> EvidenceLine {
    EvidenceLine { kind: EvidenceKind::ServiceTranslated, leg: LegKind::App, text: text.into() }
}

impl<K> Default for RecentDials<K> {
    fn default() -> Self {
        Self(Default::default())
    }
}

impl<K: Hash + Eq> RecentDials<K> {
    fn get(&self, key: &K) -> Option<Endpoint> {
        self.0.iter().find_map(|generation| generation.get(key)).copied()
    }

    fn insert(&mut self, key: K, dialled: Endpoint) {
        if self.0[0].len() >= GENERATION {
            self.0[1] = std::mem::take(&mut self.0[0]);
        }
        self.0[0].insert(key, dialled);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_events::address;

    #[test]
    fn keeps_the_latest_dials_within_the_limit() {
        let (mut dials, to) = (RecentDials::default(), Endpoint::new(address(1), 80));
        (0..=2 * GENERATION).for_each(|key| dials.insert(key, to));
        assert_eq!([GENERATION - 1, GENERATION, 2 * GENERATION].map(|key| dials.get(&key)), [None, Some(to), Some(to)]);
    }
}
