//! The simulation of calls through gateways, with limits on its time and memory. Anyone on the internet can send a new
//! host with each connection.

use super::{GatewayCall, display_host};
use crate::classify::client_bytes;
use crate::socket::Payload;
use std::cell::RefCell;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tracer_istio::limits;
use tracer_istio::mesh::facts::{Delta, Fact, Kind, ObjectKey, Pod, ServerTlsMode};
use tracer_istio::mesh::gateway::open_tls::PossibleServers;
use tracer_istio::mesh::index::Index;
use tracer_istio::mesh::xds::cluster::ClusterSni;
use tracer_istio::net::{Endpoint, Ktime, Name, OUTSIDE_CLIENT};
use tracer_istio::walk::explain_mesh;
use tracer_istio::walk::outcome::{Call, CallSource, ClientBytes, MaybeKnown, Outcome};

/// The number of new calls that are simulated in a second, and the number that a quiet time saves up.
const CALLS_PER_SECOND: u64 = 256;
const BURST: u64 = 2048;
/// The largest number of cached outcomes. An entry without any counts as one.
const MAX_OUTCOMES: usize = 8192;
/// How long a simulation is reused, and how long an entry stays without a use.
const LIFETIME: Duration = Duration::from_secs(10);
/// The largest number of Services, and of workloads, that a record names.
const MAX_BACKENDS: usize = 8;

/// What the routes of a gateway do with one call.
#[derive(Debug)]
pub(super) struct Routes {
    /// The outcomes that enter the gateway, with their steps.
    pub outcomes: Vec<Outcome>,
    pub backends: Vec<ObjectKey>,
}

/// The gateways' addresses, and the recent calls through them.
#[derive(Debug, Default)]
pub(in crate::failure) struct Gateways {
    addresses: HashMap<IpAddr, ObjectKey>,
    cache: RefCell<Cache>,
    /// A generation of the facts, and the timeouts of the gateways' routes in it.
    timeouts: Option<(u64, Vec<Duration>)>,
    /// A generation of the facts, and the servers of each listening address in it.
    servers: RefCell<(u64, HashMap<Endpoint, PossibleServers>)>,
}

#[derive(Debug, Default)]
struct Cache {
    entries: HashMap<Call, Entry>,
    outcomes: usize,
    swept: Ktime,
    /// The time up to which the simulations so far have used the budget.
    spent_until: Ktime,
}

#[derive(Debug)]
struct Entry {
    routes: Arc<Routes>,
    generation: u64,
    simulated: Ktime,
    is_used_again: bool,
}

impl Gateways {
    pub(in crate::failure) fn note_facts(&mut self, delta: &Delta) {
        match (delta, delta.fact()) {
            (Delta::Remove(Kind::Pod, key), _) => self.addresses.retain(|_, own| own != key),
            (_, Some(Fact::Pod(pod))) if pod.is_gateway() => {
                self.addresses.retain(|_, own| *own != pod.key);
                let ips = pod.ips.iter().filter(|_| !pod.gone && !pod.host_network);
                self.addresses.extend(ips.map(|ip| (*ip, pod.key.clone())));
            }
            _ => {}
        }
    }

    /// Returns whether only a gateway has this address.
    pub(in crate::failure) fn has_address(&self, ip: IpAddr) -> bool {
        !self.addresses.is_empty() && self.addresses.contains_key(&ip)
    }

    /// Returns the different timeouts that the gateways' routes have for a whole request.
    pub(in crate::failure) fn timeouts(&mut self, index: &Index) -> &[Duration] {
        self.timeouts.take_if(|(generation, _)| *generation != index.generation());
        &self.timeouts.get_or_insert_with(|| (index.generation(), limits::gateway_timeouts(index))).1
    }

    /// Returns the servers of the gateway `pod` at this address.
    pub(super) fn find_servers(&self, index: &Index, pod: &Pod, address: Endpoint, at: Ktime) -> PossibleServers {
        let (generation, known) = &mut *self.servers.borrow_mut();
        if std::mem::replace(generation, index.generation()) != index.generation() {
            known.clear();
        }
        known.entry(address).or_insert_with(|| PossibleServers::find(index, pod, address, at)).clone()
    }

    /// Follows a call that has reached the gateway `pod`. `first` is what the client sent first.
    pub(in crate::failure) fn follow(
        &self,
        index: &Index,
        pod: &Arc<Pod>,
        mut call: Call,
        first: Option<&Payload>,
        at: Ktime,
    ) -> GatewayCall {
        call.circumstances.through_gateways = true;
        // No route depends on the address of a client outside the cluster, so all of them share their entries.
        if matches!(call.from, CallSource::Ip(_)) && pod.ips.contains(&call.to.ip) {
            call.from = CallSource::Ip(OUTSIDE_CLIENT);
        }
        if let Some(Payload::Http10 { host }) = first {
            call.sends = client_bytes(&Payload::Http1 { host: host.clone() });
        }
        let routes = self.cache.borrow_mut().find(index, &call, at);
        GatewayCall { pod: Arc::clone(pod), host: display_host(first), call, routes }
    }
}

impl Cache {
    fn find(&mut self, index: &Index, call: &Call, at: Ktime) -> Option<Arc<Routes>> {
        if at.since(self.swept) >= LIFETIME {
            self.entries.retain(|_, entry| std::mem::take(&mut entry.is_used_again));
            (self.swept, self.outcomes) = (at, self.entries.values().map(|entry| entry.routes.size()).sum());
        }
        // A call that repeats needs no budget, so a flood of new hosts does not push out the real ones.
        let known = self.entries.get_mut(call).map(|entry| {
            entry.is_used_again = true;
            &*entry
        });
        let old_size = match known {
            Some(entry) if entry.generation == index.generation() && at.since(entry.simulated) < LIFETIME => {
                return Some(Arc::clone(&entry.routes));
            }
            Some(entry) => entry.routes.size(),
            None => self.spend(at).then_some(0)?,
        };
        let misses = index.count_misses();
        let routes = Arc::new(Routes::simulate(index, call, at));
        let outcomes = self.outcomes - old_size + routes.size();
        if index.count_misses() == misses && outcomes <= MAX_OUTCOMES {
            let (generation, is_used_again) = (index.generation(), old_size > 0);
            let entry = Entry { routes: Arc::clone(&routes), generation, simulated: at, is_used_again };
            self.entries.insert(call.clone(), entry);
            self.outcomes = outcomes;
        }
        Some(routes)
    }

    /// Takes one simulation from the budget, if it has one.
    fn spend(&mut self, at: Ktime) -> bool {
        const COST: u64 = 1_000_000_000 / CALLS_PER_SECOND;
        let until = Ktime(self.spent_until.0.max(at.0) + COST);
        let has_room = until.0 - at.0 <= BURST * COST;
        if has_room {
            self.spent_until = until;
        }
        has_room
    }
}

impl Routes {
    fn simulate(index: &Index, call: &Call, at: Ktime) -> Self {
        // At the gateway, the mesh's own TLS hides which request the client's proxy has wrapped in it.
        let is_wrapped =
            matches!(&call.sends, ClientBytes::Tls { alpn, .. } if alpn.iter().any(|name| name.starts_with("istio")));
        let cluster = match &call.sends {
            ClientBytes::Tls { sni: MaybeKnown::Known(Some(name)), .. } if is_wrapped => ClusterSni::parse(name),
            _ => None,
        };
        let mut outcomes = if is_wrapped && cluster.is_none() { Vec::new() } else { explain_mesh(index, call, at) };
        // An east-west gateway needs only the server name.
        outcomes.retain(|own| {
            own.gateways.first().is_some_and(|first| !is_wrapped || first.tls == Some(ServerTlsMode::AutoPassthrough))
        });
        let mut backends = find_backends(index, outcomes.iter(), at);
        backends.extend(cluster.filter(|_| !outcomes.is_empty()).and_then(|own| name_service(index, &own.host.into())));
        Self { outcomes, backends }
    }

    fn size(&self) -> usize {
        self.outcomes.len().max(1)
    }
}

/// Returns the Services to which these outcomes lead or were meant to lead, and then the workloads behind them.
pub(super) fn find_backends<'o>(
    index: &Index,
    outcomes: impl Iterator<Item = &'o Outcome>,
    at: Ktime,
) -> Vec<ObjectKey> {
    let routes = outcomes.flat_map(|outcome| &outcome.gateways).filter_map(|passage| passage.route.as_ref());
    let mut backends = Vec::new();
    add_distinct(&mut backends, routes.flat_map(|route| &route.backends).filter_map(|host| name_service(index, host)));
    let services: Vec<_> = backends.iter().filter_map(|key| index.service(key)).collect();
    let endpoints = services
        .into_iter()
        .flat_map(|service| service.ports.first().map_or_default(|port| index.kube_proxy_endpoints(service, port, at)));
    let workload = |pod: &Arc<Pod>| ObjectKey { namespace: pod.key.namespace.clone(), name: pod.workload.name.clone() };
    add_distinct(&mut backends, endpoints.filter_map(|endpoint| endpoint.pod).map(workload));
    backends
}

/// Returns the Service or ServiceEntry with this host. A Service counts even if it does not exist.
fn name_service(index: &Index, host: &Name) -> Option<ObjectKey> {
    match host.strip_suffix(index.domain().suffix()).and_then(|rest| rest.split_once('.')) {
        Some((name, namespace)) => Some(ObjectKey { namespace: namespace.into(), name: name.into() }),
        None => index.services_named(host).first().map(|service| service.key.clone()),
    }
}

fn add_distinct(all: &mut Vec<ObjectKey>, keys: impl Iterator<Item = ObjectKey>) {
    let limit = all.len() + MAX_BACKENDS;
    for key in keys {
        if all.len() < limit && !all.contains(&key) {
            all.push(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_events::{address, second};
    use tracer_istio::walk::outcome::Circumstances;

    #[test]
    fn calls_through_gateways_have_a_budget_and_a_cache_that_empties() {
        let (index, mut cache) = (Index::new(), Cache::default());
        let call = |port: usize| Call {
            from: CallSource::Ip(OUTSIDE_CLIENT),
            to: Endpoint::new(address(1), port as u16),
            sends: ClientBytes::Other,
            uid: None,
            request: None,
            circumstances: Circumstances::default(),
        };
        let mut count_followed =
            |at| (0..MAX_OUTCOMES + 9).filter(|port| cache.find(&index, &call(*port), second(at)).is_some()).count();
        assert_eq!([0, 1].map(&mut count_followed), [BURST, BURST + CALLS_PER_SECOND].map(|calls| calls as usize));
        // Only a call that repeats outlasts a sweep.
        assert_eq!([9, 9, 17, 17, 25].map(count_followed)[4], MAX_OUTCOMES + 9, "a full cache refuses no call");
        assert_eq!((cache.entries.len(), cache.outcomes), (MAX_OUTCOMES, MAX_OUTCOMES));
        for at in [35, 45] {
            cache.find(&index, &call(MAX_OUTCOMES), second(at));
        }
        assert_eq!((cache.entries.len(), cache.outcomes), (1, 1));
    }
}
