//! The move of a namespace from sidecars to ambient mode: the objects that stop working as they did, and the waypoint
//! that keeps them (`docs/impact.md#moving-to-ambient-mode`).

use super::ChangedFacts;
use crate::fix::waypoint::{assume_pod, plan_waypoint};
use crate::fix::{ObjectChange, Restart};
use crate::mesh::authorization::{self, ztunnel};
use crate::mesh::enrolment::DATAPLANE_MODE;
use crate::mesh::facts::{
    AuthorizationAction, AuthorizationPolicy, ClientTlsMode, Enrolment, Fact, Kind, Labels, MtlsMode, Namespace,
    ObjectKey, OutboundPolicy, Pod, TrafficPolicy,
};
use crate::mesh::gateway_api::HostRoutes;
use crate::mesh::index::{AddressOwner, Index, Trial};
use crate::mesh::registry::RegistryService;
use crate::mesh::request_authentication;
use crate::mesh::waypoint::{WaypointState, find_attached, find_service_waypoint};
use crate::net::{Ktime, Name};
use crate::walk::outcome::{Call, CallSource};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The labels by which a namespace asks for sidecars.
const INJECTION_LABELS: [&str; 2] = ["istio-injection", "istio.io/rev"];

/// What the move does to an object.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum LossKind {
    DeniesAll,
    DeniesMore,
    StopsApplying,
}

/// An object that stops working as it did.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MigrationLoss {
    pub kind: LossKind,
    /// The kind and the key of the object.
    pub object: String,
    /// What changes, as whole sentences.
    pub says: String,
    /// Whether the object keeps its effect on calls to Services with [`Migration::changes`].
    pub is_kept: bool,
    /// The Services that need a waypoint for that.
    services: BTreeSet<ObjectKey>,
}

/// The move of one namespace.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Migration {
    pub losses: Vec<MigrationLoss>,
    /// The waypoint, its policies and the labels of Services, in the order in which they must be applied.
    pub changes: Vec<ObjectChange>,
    /// The workloads with a sidecar. Those behind the waypoint come last, because a client with a sidecar bypasses it.
    pub restarts: Vec<Restart>,
}

/// Returns the namespace with the label for ambient mode in place of those for sidecars.
pub fn label_for_ambient(Namespace { name, labels }: &Namespace) -> Namespace {
    let kept = labels.iter().filter(|(key, _)| !INJECTION_LABELS.contains(&&**key) && key != DATAPLANE_MODE);
    let labels: Labels = kept.cloned().chain([(DATAPLANE_MODE.into(), "ambient".into())]).collect();
    Namespace { name: name.clone(), labels }
}

/// Reviews the move of `namespace`, whose pods still have their sidecars. `calls` show which Services of other
/// namespaces they use. The facts stay unchanged.
pub fn review_migration(facts: &mut ChangedFacts<'_>, namespace: &Name, calls: &[&Call]) -> Migration {
    let (index, as_of) = (&*facts.trial, facts.as_of);
    let has_sidecar = |pod: &&Arc<Pod>| !pod.gone && matches!(*pod.enrolment, Enrolment::Sidecar(_));
    let mut pods: Vec<Arc<Pod>> = index.pods_in(namespace).filter(has_sidecar).cloned().collect();
    pods.sort_by(|a, b| (&a.workload, &a.key).cmp(&(&b.workload, &b.key)));
    pods.dedup_by(|a, b| a.workload == b.workload);
    let mut review = Review { index, namespace, losses: BTreeMap::new() };
    for pod in &pods {
        review.check_policies(pod);
    }
    let own = index.keys(Kind::Service).into_iter().filter(|key| key.namespace == *namespace);
    let own = own.filter_map(|key| index.service(&key));
    let called = calls.iter().filter_map(|call| match (&call.from, index.address_owner(call.to.ip, as_of)) {
        (CallSource::Pod(client), AddressOwner::Service(service)) if client.namespace == *namespace => Some(service),
        _ => None,
    });
    let services: BTreeMap<_, _> = own.chain(called).map(|service| (&service.hostname, service)).collect();
    if let Some(pod) = pods.first() {
        for service in services.values() {
            review.check_routes(service);
        }
        review.check_sidecar_settings(pod);
    }
    let mut losses: Vec<MigrationLoss> = review.losses.into_values().collect();
    losses.sort_by_key(|loss| loss.kind);
    let needed = losses.iter().flat_map(|loss| &loss.services).filter(|key| key.namespace == *namespace);
    let (changes, served) = plan_waypoints(facts.trial.nested(), needed.cloned().collect(), as_of);
    for loss in &mut losses {
        loss.is_kept &= !loss.services.is_empty() && loss.services.is_subset(&served);
        if let Some(setting) = facts.trial.socket_balancer().filter(|_| loss.is_kept) {
            (loss.is_kept, loss.says) =
                (false, format!("{} Calls skip the waypoint: {}.", loss.says, setting.describe()));
        }
    }
    pods.sort_by_key(|pod| find_services(&facts.trial, pod).any(|service| served.contains(&service.key)));
    Migration { losses, changes, restarts: pods.iter().map(|pod| Restart::new(pod, None)).collect() }
}

/// Returns the changes that give these Services a waypoint, and the Services for which that is possible.
fn plan_waypoints(
    mut trial: Trial<'_>,
    mut services: BTreeSet<ObjectKey>,
    as_of: Ktime,
) -> (Vec<ObjectChange>, BTreeSet<ObjectKey>) {
    let mut changes = Vec::new();
    services.retain(|key| {
        let Some(objects) = trial.service(key).and_then(|service| plan_waypoint(&trial, service, as_of)) else {
            return false;
        };
        for object in objects {
            let change = object.into_change(&trial);
            if let Fact::Gateway(gateway) = &change.after {
                trial.apply(as_of, &Fact::Pod(assume_pod(&trial, gateway, as_of)));
            }
            trial.apply(as_of, &change.after);
            changes.push(change);
        }
        true
    });
    (changes, services)
}

fn find_services<'a>(index: &'a Index, pod: &Pod) -> impl Iterator<Item = &'a Arc<RegistryService>> {
    let ports = pod.ips.first().map(|ip| index.services_with_endpoint(*ip)).into_iter().flatten();
    ports.map(|(service, ..)| service).filter(|service| !service.is_headless())
}

struct Review<'a> {
    index: &'a Index,
    namespace: &'a Name,
    losses: BTreeMap<String, MigrationLoss>,
}

impl Review<'_> {
    /// `services` is `None` if no waypoint can keep the object.
    fn add(&mut self, kind: LossKind, object: String, says: &str, services: Option<&[ObjectKey]>) {
        let says = format!("{object} {says}");
        let new = MigrationLoss { kind, object: object.clone(), says, is_kept: true, services: BTreeSet::new() };
        let loss = self.losses.entry(object).or_insert(new);
        loss.is_kept &= services.is_some_and(|own| !own.is_empty());
        loss.services.extend(services.into_iter().flatten().cloned());
    }

    fn has_waypoint(&self, service: &RegistryService) -> bool {
        let waypoint = find_service_waypoint(self.index, service).filter(|_| !service.is_headless());
        waypoint.is_some_and(|own| !matches!(own.state, WaypointState::Ignored(_) | WaypointState::Doubtful))
    }

    fn check_policies(&mut self, pod: &Pod) {
        let (index, mesh) = (self.index, self.index.mesh_config_of(pod));
        let is_guarded = |service: &RegistryService| {
            let waypoint = find_service_waypoint(index, service).map(|own| own.key);
            self.has_waypoint(service) && !find_attached(index, mesh, waypoint.as_ref(), Some(service)).0.is_empty()
        };
        let services: Vec<_> = find_services(index, pod).collect();
        let has_own_plan = !services.is_empty() && services.iter().all(|service| is_guarded(service));
        let services: Vec<ObjectKey> = services.iter().map(|service| service.key.clone()).collect();
        let policies: Vec<_> = authorization::find_policies(index, mesh, self.namespace, &pod.labels).collect();
        let keeps_rule = |policy: &&AuthorizationPolicy| {
            policy.action == AuthorizationAction::Allow && policy.rules.iter().any(|rule| !ztunnel::needs_http(rule))
        };
        let workload = format!("{} {}", pod.workload.kind, pod.workload.name);
        for policy in policies.iter().filter(|policy| policy.needs_waypoint()) {
            let (kind, says) = match policy.action {
                AuthorizationAction::Allow if has_own_plan => continue,
                AuthorizationAction::Allow if policies.iter().any(keeps_rule) => (
                    LossKind::DeniesMore,
                    "loses its rules with conditions on HTTP or a token, so ztunnel denies what only they allow."
                        .to_owned(),
                ),
                AuthorizationAction::Allow => (
                    LossKind::DeniesAll,
                    format!(
                        "would deny every call to {workload}, because ztunnel drops rules with conditions on HTTP or a token."
                    ),
                ),
                AuthorizationAction::Deny if policy.rules.iter().any(ztunnel::denies_more) => {
                    let says = "loses its conditions on HTTP, so ztunnel denies every connection that the others match. \
                                Attach it to a waypoint with `targetRefs` in place of its selector.";
                    self.add(LossKind::DeniesMore, format!("AuthorizationPolicy {}", policy.key), says, None);
                    continue;
                }
                _ if has_own_plan => continue,
                _ => (LossKind::StopsApplying, "stops checking requests, because ztunnel reads no HTTP.".to_owned()),
            };
            self.add(kind, format!("AuthorizationPolicy {}", policy.key), &says, Some(&services));
        }
        let tokens = request_authentication::find_policies(index, mesh, self.namespace, &pod.labels);
        for policy in tokens.filter(|policy| !policy.rules.is_empty()) {
            let says = "stops checking tokens, because ztunnel reads no HTTP.";
            self.add(LossKind::StopsApplying, format!("RequestAuthentication {}", policy.key), says, Some(&services));
        }
    }

    /// Adds the routes and DestinationRules that the namespace's sidecars apply to calls to this Service.
    fn check_routes(&mut self, service: &RegistryService) {
        let (index, has_waypoint) = (self.index, self.has_waypoint(service));
        let key = [service.key.clone()];
        let end = format!("to calls from namespace {} to {}", self.namespace, service.display_name());
        let is_for_sidecars = |routes: &&HostRoutes| {
            routes.gateways.is_empty() || routes.gateways.iter().any(|gateway| gateway == "mesh")
        };
        for routes in index.virtual_services_by_host().matching(&service.hostname).flatten() {
            let routes: &HostRoutes = routes;
            // A waypoint has neither the routes of a client's namespace nor its labels.
            let mut matches = routes.http.iter().flat_map(|route| &route.matches);
            let is_of_service =
                routes.key.namespace == service.key.namespace && matches.all(|own| own.source_labels.is_empty());
            if !is_for_sidecars(&routes) || has_waypoint && is_of_service {
                continue;
            }
            let timeouts = routes.http.iter().flat_map(|route| [&route.timeouts.request, &route.timeouts.per_try]);
            let longest = timeouts.flatten().map(|timeout| timeout.duration).filter(|own| !own.is_zero()).max();
            let timeout = longest.map_or_default(|own| format!(" (up to {own:?})"));
            let says = format!("stops applying its routes, retries and timeouts{timeout} {end}.");
            self.add(LossKind::StopsApplying, routes.to_string(), &says, is_of_service.then_some(&key));
        }
        let homes = BTreeSet::from([self.namespace, &service.key.namespace, &index.mesh_config(None).root_namespace]);
        for home in homes {
            let is_of_service = *home != *self.namespace || *home == service.key.namespace;
            let rules = index.destination_rules(home).into_iter().flat_map(|own| own.matching(&service.hostname));
            let rules = rules.flatten().filter(|rule| rule.traffic_policy.as_ref().is_some_and(needs_envoy));
            for rule in rules.filter(|_| !(has_waypoint && is_of_service)) {
                let says = format!("stops applying its balancing, limits and TLS {end}.");
                let services = (is_of_service && rule.workload_selector.is_none()).then_some(&key[..]);
                self.add(LossKind::StopsApplying, format!("DestinationRule {}", rule.key), &says, services);
            }
        }
    }

    /// Adds the settings that only sidecars have.
    fn check_sidecar_settings(&mut self, pod: &Pod) {
        let (index, namespace) = (self.index, self.namespace);
        let kinds = [
            (Kind::Sidecar, "stops applying, because ztunnel knows every Service and has no listeners to configure."),
            (Kind::EnvoyFilter, "stops applying to these pods, because ztunnel is no Envoy."),
            (Kind::WasmPlugin, "stops applying to these pods, because ztunnel is no Envoy."),
        ];
        for (kind, says) in kinds {
            for key in index.keys(kind).into_iter().filter(|key| key.namespace == *namespace) {
                self.add(LossKind::StopsApplying, format!("{} {key}", kind.name()), says, None);
            }
        }
        for policy in index.peer_authentications(namespace) {
            if policy.port_level.iter().map(|(_, mode)| *mode).chain([policy.mode]).any(|own| own == MtlsMode::Disable)
            {
                let says = "stops disabling mutual TLS, because ambient mode has no mode DISABLE.";
                self.add(LossKind::StopsApplying, format!("PeerAuthentication {}", policy.key), says, None);
            }
        }
        if index.mesh_config_of(pod).outbound == OutboundPolicy::RegistryOnly {
            let says = "stops blocking calls to unknown addresses, because ztunnel forwards them all.";
            self.add(LossKind::StopsApplying, "outboundTrafficPolicy REGISTRY_ONLY".to_owned(), says, None);
        }
    }
}

/// Returns whether the policy asks for more than the mutual TLS that ztunnel has anyway.
fn needs_envoy(policy: &TrafficPolicy) -> bool {
    let TrafficPolicy { tls, passthrough, has_outlier_detection, pool, port_level } = policy;
    tls.as_ref().is_some_and(|tls| !matches!(tls.mode, ClientTlsMode::IstioMutual | ClientTlsMode::Disable))
        || passthrough.is_some()
        || *has_outlier_detection
        || pool.is_some()
        || port_level.iter().any(|(_, own)| needs_envoy(own))
}

impl LossKind {
    pub const fn code(self) -> &'static str {
        match self {
            Self::DeniesAll => "denies-all",
            Self::DeniesMore => "denies-more",
            Self::StopsApplying => "stops-applying",
        }
    }
}
