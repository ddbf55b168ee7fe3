//! The latest changes of the objects that decide about calls, so that an answer can name the one before a failure.

use super::ListenerSide;
use super::reach::{self, ChangeReach};
use crate::mesh::facts::{Delta, Fact, Kind, Labels, ObjectKey, Pod, PolicyTarget, RouteParentKind};
use crate::mesh::hosts::{ClusterDomain, hosts_overlap};
use crate::mesh::index::Index;
use crate::net::Ktime;
use std::collections::VecDeque;
use std::time::Duration;

const LIFETIME: Duration = Duration::from_hours(24);
const MAX_CHANGES: usize = 512;
/// The number of changes that are kept of one object, so that an object that changes all the time evicts no other.
const MAX_PER_OBJECT: usize = 4;

/// The latest changes, the oldest first.
#[derive(Clone, Debug, Default)]
pub struct ChangeLog(VecDeque<LoggedChange>);

/// The creation, update or deletion of an object.
#[derive(Clone, Debug)]
pub struct LoggedChange {
    pub at: Ktime,
    pub kind: Kind,
    pub key: ObjectKey,
    /// `created`, `changed` or `deleted`.
    pub action: &'static str,
    /// The pods and hosts that the old or the new version concerns.
    reach: Vec<ChangeReach>,
}

impl ChangeLog {
    /// Records a change that is about to be applied to `index`.
    pub(super) fn record(&mut self, index: &Index, at: Ktime, (kind, key): (Kind, &ObjectKey), delta: &Delta) {
        let before = index.undo_delta(kind, key);
        let mut reach = reach::of_known_object(index, kind, key);
        reach.extend(delta.fact().into_iter().flat_map(|fact| reach::of_object(fact, index.domain())));
        let action =
            match (before.fact().is_some() || !index.is_applied(&Delta::Remove(kind, key.clone())), delta.fact()) {
                (_, None) => "deleted",
                (true, _) => "changed",
                (false, _) => "created",
            };
        reach.extend(before.fact().into_iter().chain(delta.fact()).flat_map(|fact| find_reach(fact, index.domain())));
        let mut own = self.0.iter().enumerate().filter(|(_, change)| change.kind == kind && change.key == *key);
        let oldest = own.next().map(|(position, _)| position).filter(|_| own.count() + 1 >= MAX_PER_OBJECT);
        if let Some(position) = oldest.or((self.0.len() >= MAX_CHANGES).then_some(0)) {
            self.0.remove(position);
        }
        self.0.push_back(LoggedChange { at, kind, key: key.clone(), action, reach });
    }

    pub(super) fn expire(&mut self, now: Ktime) {
        while self.0.front().is_some_and(|change| now.since(change.at) > LIFETIME) {
            self.0.pop_front();
        }
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &LoggedChange> {
        self.0.iter()
    }
}

impl LoggedChange {
    /// Returns whether the object applies to the calls from or to this pod.
    pub fn concerns_pod(&self, index: &Index, pod: &Pod) -> bool {
        let sides = [ListenerSide::Inbound, ListenerSide::Outbound { services: &[] }];
        let covers = |reach: &ChangeReach| sides.iter().any(|side| reach.covers(index, &self.key, pod, *side));
        self.reach.iter().any(covers)
    }

    /// Returns whether the object applies to the calls for this host.
    pub fn concerns_host(&self, host: &str) -> bool {
        self.reach.iter().any(|reach| matches!(reach, ChangeReach::Host(own) if hosts_overlap(own, host)))
    }
}

/// Returns whether people change objects of this kind, and calls depend on them.
pub(super) fn is_logged(kind: Kind) -> bool {
    reach::can_change_listeners(kind)
        || kind.is_route()
        || kind.is_network_policy()
        || matches!(kind, Kind::IstioGateway | Kind::Gateway | Kind::ListenerSet)
}

/// Returns what an object concerns apart from the listeners of sidecars.
fn find_reach(fact: &Fact, domain: &ClusterDomain) -> Vec<ChangeReach> {
    let pods = |selector: Labels| ChangeReach::Pods { selector, is_mesh_wide: false, inbound: true, outbound: true };
    let of_gateway = |name: &crate::net::Name| {
        pods(Labels::from_iter([("gateway.networking.k8s.io/gateway-name".into(), name.clone())]))
    };
    let of_target = |key: &ObjectKey, target: &PolicyTarget| match target {
        PolicyTarget::Gateway(name) => Some(of_gateway(name)),
        PolicyTarget::Service(name) => {
            Some(ChangeReach::Host(domain.service_host(&ObjectKey { name: name.clone(), ..key.clone() })))
        }
        _ => None,
    };
    let mut found: Vec<_> = match fact {
        Fact::VirtualService(routes) => {
            let hosts = routes.hosts.iter().map(|host| domain.resolve_short_name(host, &routes.key.namespace));
            hosts.map(ChangeReach::Host).collect()
        }
        Fact::HTTPRoute(route) | Fact::GRPCRoute(route) | Fact::TLSRoute(route) => {
            let services = route.parents.iter().filter(|parent| parent.kind == RouteParentKind::Service);
            let hosts = services.map(|parent| domain.service_host(&parent.key));
            hosts.chain(route.hostnames.iter().cloned()).map(ChangeReach::Host).collect()
        }
        Fact::IstioGateway(gateway) => {
            let hosts = gateway.servers.iter().flat_map(|server| &server.hosts);
            hosts.map(|host| ChangeReach::Host(host.rsplit('/').next().unwrap_or(host).into())).collect()
        }
        Fact::Gateway(gateway) => vec![of_gateway(&gateway.key.name)],
        Fact::NetworkPolicy(policy) => vec![pods(policy.pods.match_labels.clone())],
        crate::plugin_policy!(Fact(policy)) => {
            policy.parts.iter().map(|part| pods(part.pods.match_labels.clone())).collect()
        }
        Fact::AuthorizationPolicy(policy) => {
            policy.targets.iter().filter_map(|to| of_target(&policy.key, to)).collect()
        }
        Fact::RequestAuthentication(policy) => {
            policy.targets.iter().filter_map(|to| of_target(&policy.key, to)).collect()
        }
        _ => Vec::new(),
    };
    // A host `*` would make each Gateway a part of every path inside the mesh.
    found.retain(|reach| !matches!(reach, ChangeReach::Host(host) if *host == "*"));
    found.truncate(reach::MAX_ITEMS);
    found.shrink_to_fit();
    found
}
