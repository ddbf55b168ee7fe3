//! The changes that let a waypoint enforce what ztunnel cannot (`docs/ambient.md#the-fix`). The pod keeps its policies,
//! and the waypoint gets copies of them before the pod admits it, so no step opens the pod.

use super::context::{FixContext, PROPOSAL_TIME, find_unused_key};
use super::guards::Guard;
use super::routes::service_at_called_address;
use super::{Proposal, ProposedObject, Weakening};
use crate::assumed::AssumedAddresses;
use crate::mesh::authorization::ztunnel::SCHEME;
use crate::mesh::facts::{
    Attribute, AttributeMatch, AuthorizationAction, AuthorizationPolicy, AuthorizationRule, Enrolment, Fact, Gateway,
    GatewayListener, Kind, ListenerStatus, ObjectKey, Pod, PodTemplate, PolicyTarget, RequestAuthentication,
    RouteNamespaces, Workload,
};
use crate::mesh::index::Index;
use crate::mesh::registry::RegistryService;
use crate::mesh::waypoint::{
    GATEWAY_NAME, WAYPOINT_CLASS, Waypoint, WaypointState, find_attached, find_own_waypoint, find_pod_waypoint,
    find_service_waypoint,
};
use crate::net::{HBONE_PORT, Ktime, Name};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Proposes that the called Service's waypoint enforces the policies of its pods.
pub(super) fn enforce_at_waypoint(context: &FixContext<'_>) -> Vec<Proposal> {
    let service = service_at_called_address(context);
    service.and_then(|service| plan_waypoint(context.index, service, context.as_of)).into_iter().collect()
}

/// Proposes that gateways use the called Service's waypoint.
pub(super) fn let_gateways_use_waypoint(context: &FixContext<'_>) -> Vec<Proposal> {
    let Some(mut service) = service_at_called_address(context).and_then(|own| own.to_service()) else {
        return Vec::new();
    };
    service.waypoint.get_or_insert_default().for_gateways = Some(true);
    vec![vec![Fact::Service(service).into()]]
}

/// Proposes to write the client's principal without `spiffe://`, for each policy that has it.
pub(super) fn remove_scheme(context: &FixContext<'_>) -> Vec<Proposal> {
    let Some((pod, _)) = context.destination else { return Vec::new() };
    let guard = Guard::of_pod(context.index, pod, context.as_of);
    let correct = |policy: &&AuthorizationPolicy| {
        let mut new = AuthorizationPolicy::clone(policy);
        let conditions = new.rules.iter_mut().flat_map(|rule| &mut rule.from).flatten();
        for condition in conditions.filter(|own| own.attribute == Attribute::SourcePrincipal) {
            // An exception with the scheme would exclude nobody from a rule that now matches.
            for value in condition.values.iter_mut().chain(&mut condition.not_values) {
                *value = value.strip_prefix(SCHEME).unwrap_or(value).into();
            }
        }
        (new != **policy && new.action == AuthorizationAction::Allow)
            .then(|| vec![Fact::AuthorizationPolicy(new).into()])
    };
    guard.policies.iter().filter_map(correct).collect()
}

/// Returns the objects with which calls to the Service pass a waypoint that has the policies of its pods, in the order
/// in which they must be applied. Returns `None` if the result could admit more than these policies do.
pub(crate) fn plan_waypoint(index: &Index, service: &RegistryService, as_of: Ktime) -> Option<Proposal> {
    let mut labelled = service.to_service().filter(|_| !service.is_headless() && !service.selector.is_empty())?;
    let pods = index.pods_in(&service.key.namespace).filter(|pod| !pod.gone && service.selector.selects(&pod.labels));
    let guards: Vec<_> = pods.map(|pod| Guard::of_pod(index, pod, as_of)).collect();
    let guard = guards.first().filter(|first| guards.iter().all(|other| other.policies == first.policies))?;
    let requested = find_service_waypoint(index, service);
    let is_labelled = requested.is_some();
    let waypoint = match requested.or_else(|| find_own_waypoint(index, &service.key.namespace)) {
        Some(Waypoint { state: WaypointState::Ignored(_) | WaypointState::Doubtful, .. }) => return None,
        Some(waypoint) => waypoint,
        None => Waypoint { key: find_waypoint_key(index, &service.key.namespace)?, state: WaypointState::NotReady },
    };
    let mut objects: Proposal = Vec::new();
    if !is_labelled && index.gateway(&waypoint.key).is_none() {
        objects.push(Fact::Gateway(new_gateway(waypoint.key.clone())).into());
    }
    if !guard.is_empty() {
        objects.extend(move_policies(index, guard, service, &waypoint)?);
    }
    if !is_labelled {
        labelled.waypoint.get_or_insert_default().name = Some(waypoint.key.name);
        objects.push(Fact::Service(labelled).into());
    }
    Some(objects)
}

/// Returns the policies for the waypoint, and then the one that admits it to the pods.
fn move_policies(
    index: &Index,
    guard: &Guard<'_>,
    service: &RegistryService,
    waypoint: &Waypoint<'_>,
) -> Option<Proposal> {
    let (pod, mesh, namespace) = (guard.scope.proxy, guard.scope.mesh, &service.key.namespace);
    let is_served = |own: Option<Waypoint<'_>>| {
        own.is_some_and(|own| own.key == waypoint.key && !matches!(own.state, WaypointState::Ignored(_)))
    };
    // The waypoint would let calls to the pod's address pass unchecked.
    if is_served(find_pod_waypoint(index, pod)) {
        return None;
    }
    let principal = format!("{}/ns/{}/sa/{}", mesh.trust_domain, waypoint.key.namespace, waypoint.account());
    let from_waypoint = vec![vec![condition(Attribute::SourcePrincipal, vec![principal.into()])]];
    let admits_only_waypoint = |policy: &&AuthorizationPolicy| {
        is_allow(policy) && !policy.rules.is_empty() && policy.rules.iter().all(|rule| rule.from == from_waypoint)
    };
    let ports: Vec<_> = index.services_with_endpoint(*pod.ips.first()?).filter(|own| !own.1.is_datagram()).collect();
    let ports_of = |own: &RegistryService| -> Vec<(u16, u16)> {
        ports
            .iter()
            .filter(|(other, ..)| other.key == own.key)
            .map(|(_, port, target)| (port.number, *target))
            .collect()
    };
    // Each of the pod's Services is a way to it through the waypoint.
    let mut services: Vec<&RegistryService> = ports.iter().map(|(own, ..)| &***own).collect();
    services.retain(|own| own.key == service.key || !own.is_headless() && is_served(find_service_waypoint(index, own)));
    services.sort_by_key(|own| &own.key);
    services.dedup_by_key(|own| &own.key);
    let mut objects: Proposal = Vec::new();
    for own in &services {
        let (attached, _) = find_attached(index, mesh, Some(&waypoint.key), Some(own));
        let mut copies = Vec::new();
        for policy in guard.policies.iter().filter(|policy| !policy.rules.is_empty() && !admits_only_waypoint(policy)) {
            copies.push((policy, copy_policy(index, policy, own, &ports_of(own))?));
        }
        let is_known = |copy: &AuthorizationPolicy, known: &AuthorizationPolicy| {
            (&known.action, &known.rules) == (&copy.action, &copy.rules)
        };
        // ALLOW policies add to each other, but the call had to pass those of both the waypoint and the pod.
        let has_other_allow =
            attached.iter().any(|known| is_allow(known) && !copies.iter().any(|(_, copy)| is_known(copy, known)));
        let has_allow = copies.iter().any(|(_, copy)| is_allow(copy));
        let needs_allow = guard.policies.iter().any(|policy| is_allow(policy) && !admits_only_waypoint(&&**policy));
        if has_other_allow == has_allow && needs_allow {
            return None;
        }
        for (original, copy) in copies.into_iter().filter(|(_, copy)| !attached.iter().any(|own| is_known(copy, own))) {
            let weakens = (!is_allow(original) && original.needs_waypoint())
                .then(|| Weakening::OnlyAtWaypoint(format!("AuthorizationPolicy {}", original.key)));
            objects.push(ProposedObject { fact: Fact::AuthorizationPolicy(copy), weakens });
        }
    }
    for policy in &guard.authentications {
        objects.push(move_authentication(index, policy, &services)?);
    }
    let targets: BTreeSet<u16> = ports_of(service).into_iter().map(|(_, target)| target).collect();
    let targets = targets.iter().map(|port| port.to_string().into()).collect();
    let to = vec![vec![condition(Attribute::DestinationPort, targets)]];
    let rules = vec![AuthorizationRule { from: from_waypoint.clone(), to, when: Vec::new() }];
    if guard.policies.iter().any(|own| is_allow(own)) && guard.policies.iter().all(|own| own.rules != rules) {
        let key = find_unused_key(index, Kind::AuthorizationPolicy, namespace, &service.key.name, "from-waypoint")?;
        let (selector, action) = (Some(service.selector.clone()), AuthorizationAction::Allow);
        let policy = AuthorizationPolicy { key, selector, targets: Vec::new(), action, dry_run: false, rules };
        objects.push(Fact::AuthorizationPolicy(policy).into());
    }
    let keys: BTreeSet<_> = objects.iter().map(|own| (own.fact.kind(), own.fact.key())).collect();
    (keys.len() == objects.len() && !services.is_empty()).then_some(objects)
}

/// Returns the policy as a waypoint needs it for the Service, whose `ports` are pairs of port and target port. Returns
/// `None` if a condition would mean something else there.
fn copy_policy(
    index: &Index,
    policy: &AuthorizationPolicy,
    service: &RegistryService,
    ports: &[(u16, u16)],
) -> Option<AuthorizationPolicy> {
    let ObjectKey { namespace, name } = &service.key;
    if policy.action == AuthorizationAction::Unknown
        || index.unread_of(Kind::AuthorizationPolicy, &policy.key).is_some()
    {
        return None;
    }
    let mut rules = policy.rules.clone();
    let conditions =
        rules.iter_mut().flat_map(|rule| rule.from.iter_mut().chain(&mut rule.to).flatten().chain(&mut rule.when));
    for AttributeMatch { attribute, values, not_values } in conditions {
        // A value that was too long ends with an ellipsis.
        if !values.iter().chain(&*not_values).all(|value| value.is_ascii()) {
            return None;
        }
        match attribute {
            Attribute::SourceServiceAccount if policy.key.namespace != *namespace => return None,
            Attribute::SourceIp | Attribute::DestinationIp | Attribute::Sni => return None,
            Attribute::DestinationPort => {
                for list in [values, not_values].into_iter().filter(|list| !list.is_empty()) {
                    let is_listed = |(_, target): &&(u16, u16)| list.iter().any(|own| own.parse() == Ok(*target));
                    let own: Vec<Name> =
                        ports.iter().filter(is_listed).map(|(port, _)| port.to_string().into()).collect();
                    // An empty list would match every port, so ports that the Service does not lead to stay.
                    let is_used = |own: &Name| ports.iter().any(|(port, _)| own.parse() == Ok(*port));
                    if own.is_empty() && list.iter().any(is_used) {
                        return None;
                    }
                    if !own.is_empty() {
                        *list = own;
                    }
                }
            }
            _ => {}
        }
    }
    let stem = if policy.key.name == *name { name.to_string() } else { format!("{name}-{}", policy.key.name) };
    let key = find_unused_key(index, Kind::AuthorizationPolicy, namespace, &stem, "at-waypoint")?;
    let targets = vec![PolicyTarget::Service(name.clone())];
    Some(AuthorizationPolicy { key, selector: None, targets, rules, ..policy.clone() })
}

/// Attaches a RequestAuthentication to the Services. The facts lack some of its fields, so it cannot be copied.
fn move_authentication(
    index: &Index,
    policy: &RequestAuthentication,
    services: &[&RegistryService],
) -> Option<ProposedObject> {
    let is_selected = |pod: &&Arc<Pod>| {
        !pod.gone && !pod.is_waypoint() && policy.selector.as_ref().is_none_or(|own| own.selects(&pod.labels))
    };
    let is_covered = |pod: &Arc<Pod>| services.iter().any(|own| own.selector.selects(&pod.labels));
    let is_own = policy.key.namespace == services.first()?.key.namespace
        && policy.key.namespace != index.mesh_config(None).root_namespace;
    (is_own && index.pods_in(&policy.key.namespace).filter(is_selected).all(is_covered)).then(|| {
        let targets = services.iter().map(|own| PolicyTarget::Service(own.key.name.clone())).collect();
        let fact = Fact::RequestAuthentication(RequestAuthentication { selector: None, targets, ..policy.clone() });
        ProposedObject {
            fact,
            weakens: Some(Weakening::OnlyAtWaypoint(format!("RequestAuthentication {}", policy.key))),
        }
    })
}

fn is_allow(policy: &AuthorizationPolicy) -> bool {
    policy.action == AuthorizationAction::Allow
}

fn condition(attribute: Attribute, values: Vec<Name>) -> AttributeMatch {
    AttributeMatch { attribute, values, not_values: Vec::new() }
}

/// Returns a name that istiod can give to a waypoint's Deployment and Service too.
fn find_waypoint_key(index: &Index, namespace: &Name) -> Option<ObjectKey> {
    let mut keys = ["waypoint", "mesh-waypoint"]
        .map(|name| ObjectKey { namespace: namespace.clone(), name: name.into() })
        .into_iter();
    keys.find(|key| {
        let is_workload = index.pods_in(namespace).any(|pod| pod.workload.name == key.name);
        !is_workload && !index.has_object(Kind::Gateway, key) && !index.has_object(Kind::Service, key)
    })
}

fn new_gateway(key: ObjectKey) -> Gateway {
    let listener = GatewayListener {
        name: "mesh".into(),
        port: HBONE_PORT,
        protocol: "HBONE".into(),
        hostname: None,
        tls: None,
        namespaces: RouteNamespaces::Same,
        kinds: None,
        status: ListenerStatus::Unknown,
    };
    Gateway {
        services: vec![key.name.clone()],
        key,
        created: PROPOSAL_TIME,
        class: WAYPOINT_CLASS.into(),
        is_managed: true,
        listeners: vec![listener],
        set_namespaces: None,
        client_checks: Vec::new(),
        addresses: Vec::new(),
        waypoint_for: None,
        manager: None,
    }
}

/// Returns the pod that istiod will create for a new waypoint.
pub(crate) fn assume_pod(index: &Index, gateway: &Gateway, as_of: Ktime) -> Pod {
    let ObjectKey { namespace, name } = gateway.key.clone();
    let mut addresses = AssumedAddresses::for_change();
    let ip = std::iter::from_fn(|| addresses.next_pod_ip()).find(|ip| index.pod_at(*ip, as_of).is_none());
    let labels = [(GATEWAY_NAME, &*name), ("gateway.istio.io/managed", "istio.io-mesh-controller")];
    Pod {
        key: ObjectKey { namespace, name: format!("{name}-new").into() },
        uid: gateway.key.to_string().as_str().into(),
        created: PROPOSAL_TIME,
        gone: false,
        ready: true,
        lifecycle: None,
        ips: ip.into_iter().collect(),
        node: Name::default(),
        host_network: false,
        labels: labels.into_iter().map(|(key, value)| (key.into(), value.into())).collect(),
        workload: Workload { kind: "Deployment".into(), name: name.clone() },
        template: Arc::new(PodTemplate { service_account: name.clone(), ..PodTemplate::default() }),
        enrolment: Arc::new(Enrolment::Gateway),
        tls_mode_istio: false,
    }
}
