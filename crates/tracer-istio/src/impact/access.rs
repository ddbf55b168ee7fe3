//! Compares the policies of each workload in two states of the facts. This shows what a change takes from the clients
//! that no known call stands for.

mod cover;
mod naming;
mod network;
mod port;

pub(super) use network::may_admit_less;

pub use port::ServerComparison;

use crate::mesh::facts::{
    AuthorizationAction, AuthorizationPolicy, AuthorizationRule, Enrolment, JwtRule, Kind, ObjectKey, OutboundPolicy,
    Pod, PolicyDirection, PolicyTarget, RequestAuthentication, Sidecar,
};
use crate::mesh::gateway::find_gateway_policies;
use crate::mesh::index::Index;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::RegistryService;
use crate::mesh::waypoint::{find_pod_waypoint, find_service_waypoint};
use crate::net::{Ktime, Name};
use cover::{NamedClient, can_be_same, covers_access, list_clients};
use naming::NamingPolicies;
use network::{compare_network, decide_alone, list_admissions};
use rustc_hash::{FxHashMap as HashMap, FxHashSet as HashSet};
use std::ops::Deref;
use std::sync::Arc;

/// Calls of one workload, or to it, that its policies admitted and may no longer admit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AccessLoss {
    /// The namespace and the name of the workload.
    pub workload: ObjectKey,
    pub direction: PolicyDirection,
    /// Whether no call at all is admitted any more.
    pub is_total: bool,
    /// The policies that differ for the workload, or that no longer name it.
    pub policies: Vec<(Kind, ObjectKey)>,
}

/// One workload, before and after the change.
type ScopePair<'i> = [ProxyScope<'i>; 2];

/// Whether a loss is total, and its policies.
type Narrowing = (bool, Vec<(Kind, ObjectKey)>);

/// The policies that one proxy enforces.
type ProxyPolicies<'i> = (Vec<&'i AuthorizationPolicy>, Vec<&'i RequestAuthentication>);

/// Returns the losses of the workloads that both states have.
pub fn find_access_losses(before: &Index, after: &Index, as_of: Ktime) -> Vec<AccessLoss> {
    let [old, new] = [before, after].map(list_workloads);
    let (mut losses, mut imports, names) = (Vec::new(), HashMap::default(), NamingPolicies::new(after));
    for (workload, old) in &old {
        let Some(new) = new.get(workload) else { continue };
        let scopes = [ProxyScope::new(before, old, as_of), ProxyScope::new(after, new, as_of)];
        let of_sidecar = imports
            .entry((&old.key.namespace, scopes.map(|scope| scope.sidecar.map(|sidecar| &sidecar.key))))
            .or_insert_with(|| compare_imports(scopes));
        let found = [
            (PolicyDirection::Ingress, compare_proxy(before, &scopes.map(find_own_policies))),
            (
                PolicyDirection::Ingress,
                compare_proxy(before, &scopes.map(|scope| find_waypoint_policies(scope, None)))
                    .map(|(_, all)| (false, all)),
            ),
            (PolicyDirection::Ingress, compare_network(scopes, PolicyDirection::Ingress)),
            (PolicyDirection::Egress, compare_network(scopes, PolicyDirection::Egress)),
            (PolicyDirection::Egress, of_sidecar.clone().filter(|_| matches!(*new.enrolment, Enrolment::Sidecar(_)))),
            (PolicyDirection::Egress, compare_outbound(scopes)),
            (PolicyDirection::Egress, names.compare_identity(scopes)),
            (PolicyDirection::Egress, names.compare_labels(scopes, PolicyDirection::Ingress)),
            (PolicyDirection::Ingress, names.compare_labels(scopes, PolicyDirection::Egress)),
        ];
        let is_server = can_be_called(before, old);
        let found = found.into_iter().filter(|(direction, _)| is_server || *direction == PolicyDirection::Egress);
        losses.extend(found.filter_map(|(direction, found)| {
            found.map(|(is_total, policies)| AccessLoss { workload: workload.clone(), direction, is_total, policies })
        }));
    }
    losses.sort_by(|one, other| one.workload.cmp(&other.workload));
    losses
}

fn can_be_called(index: &Index, pod: &Pod) -> bool {
    pod.is_gateway()
        || pod.template.container_ports.as_ref().is_none_or(|ports| !ports.is_empty())
        || index.services_with_endpoint(pod.ips[0]).next().is_some()
}

/// Returns the facts without the policies that [`find_access_losses`] compares. They come back when the result is dropped.
pub fn hide_policies(index: &mut Index, as_of: Ktime) -> impl Deref<Target = Index> {
    let mut trial = index.trial();
    for kind in [Kind::AuthorizationPolicy, Kind::RequestAuthentication, Kind::NetworkPolicy]
        .into_iter()
        .chain(Kind::PLUGIN_POLICIES)
    {
        for key in trial.keys(kind) {
            trial.remove(as_of, kind, &key);
        }
    }
    trial
}

/// Returns the first running pod of each workload.
fn list_workloads(index: &Index) -> HashMap<ObjectKey, &Pod> {
    let mut keys = index.keys(Kind::Pod);
    keys.sort_unstable();
    let pods = keys.iter().rev().filter_map(|key| index.known_pod(key)).filter(|pod| !pod.gone && !pod.ips.is_empty());
    pods.map(|pod| (ObjectKey { name: pod.workload.name.clone(), ..pod.key.clone() }, &**pod)).collect()
}

fn find_own_policies(scope: ProxyScope<'_>) -> ProxyPolicies<'_> {
    let has_none = *scope.proxy.enrolment == Enrolment::None || scope.proxy.is_waypoint();
    if has_none { ProxyPolicies::default() } else { find_gateway_policies(&scope) }
}

/// Returns the policies for the waypoints in front of a pod and its Services, or only those with `hosts`.
fn find_waypoint_policies<'i>(scope: ProxyScope<'i>, hosts: Option<&[Name]>) -> ProxyPolicies<'i> {
    let ProxyScope { index, proxy, mesh, .. } = scope;
    let services =
        proxy.ips.iter().take(1).flat_map(|ip| index.services_with_endpoint(*ip)).map(|(service, ..)| service);
    let services: Vec<_> = services.filter(|own| hosts.is_none_or(|hosts| hosts.contains(&own.hostname))).collect();
    let of_services = services.iter().filter_map(|service| find_service_waypoint(index, service));
    let waypoints: Vec<ObjectKey> = of_services.chain(find_pod_waypoint(index, proxy)).map(|found| found.key).collect();
    let applies = |key: &ObjectKey, targets: &[PolicyTarget]| {
        let is_named = |name, other: &ObjectKey| other.name == name && other.namespace == key.namespace;
        targets.iter().any(|target| match target {
            PolicyTarget::Service(name) => services.iter().any(|service| is_named(name.as_str(), &service.key)),
            PolicyTarget::Gateway(name) => waypoints.iter().any(|waypoint| is_named(name.as_str(), waypoint)),
            PolicyTarget::GatewayClass(_) => true,
            PolicyTarget::ServiceEntry(_) | PolicyTarget::Other => false,
        })
    };
    let namespaces: HashSet<_> =
        waypoints.iter().flat_map(|key| [&key.namespace, &proxy.key.namespace, &mesh.root_namespace]).collect();
    let policies = namespaces.iter().flat_map(|name| index.authorization_policies(name)).map(AsRef::as_ref);
    let tokens = namespaces.iter().flat_map(|name| index.request_authentications(name)).map(AsRef::as_ref);
    (
        policies.filter(|policy| !policy.dry_run && applies(&policy.key, &policy.targets)).collect(),
        tokens.filter(|policy| applies(&policy.key, &policy.targets)).collect(),
    )
}

/// Returns the rules with an action, or `None` if no policy has it.
fn list_rules<'i>(
    policies: &[&'i AuthorizationPolicy],
    action: &AuthorizationAction,
) -> Option<Vec<&'i AuthorizationRule>> {
    let mut found = policies.iter().filter(|policy| policy.action == *action).peekable();
    found.peek()?;
    Some(found.flat_map(|policy| &policy.rules).collect())
}

fn compare_proxy(index: &Index, [(old, old_tokens), (new, new_tokens)]: &[ProxyPolicies<'_>; 2]) -> Option<Narrowing> {
    let any = AuthorizationRule::default();
    let is_closed = |policies| {
        list_rules(policies, &AuthorizationAction::Allow).is_some_and(|rules| rules.is_empty())
            || list_rules(policies, &AuthorizationAction::Deny).is_some_and(|rules| covers_access(&rules, &any))
    };
    if (old, old_tokens) == (new, new_tokens) || is_closed(old) {
        return None;
    }
    let [allowed, allows] =
        [old, new].map(|all| list_rules(all, &AuthorizationAction::Allow).unwrap_or_else(|| vec![&any]));
    // A rule for all clients is no evidence that a certain service account exists.
    let was_admitted = |client: &NamedClient<'_>| {
        let exists = || {
            client.1.is_none()
                || client.0 == index.mesh_config(None).root_namespace
                || index.known_pods_in(client.0).any(|pod| client.1 == Some(&pod.template.service_account))
        };
        allowed.iter().any(|rule| {
            list_clients(rule).map_or_else(exists, |named| named.iter().any(|other| can_be_same(*other, *client)))
        })
    };
    let denies_more = |policy: &&AuthorizationPolicy| {
        let denied = list_rules(old, &policy.action).unwrap_or_default();
        !matches!(policy.action, AuthorizationAction::Allow | AuthorizationAction::Audit)
            && policy.rules.iter().any(|rule| {
                !covers_access(&denied, rule)
                    && list_clients(rule).is_none_or(|clients| clients.iter().any(was_admitted))
            })
    };
    // A login service may add what a later check needs.
    let loses_service = |policy: &&AuthorizationPolicy| {
        let asked = list_rules(new, &policy.action).unwrap_or_default();
        matches!(policy.action, AuthorizationAction::Custom { .. })
            && policy.rules.iter().any(|rule| !covers_access(&asked, rule))
    };
    let mut policies = Vec::new();
    if allowed.iter().any(|rule| !covers_access(&allows, rule))
        || new.iter().any(denies_more)
        || old.iter().any(loses_service)
    {
        policies.extend(list_different(old, new).map(|policy| (Kind::AuthorizationPolicy, policy.key.clone())));
    }
    // Without any rule, a proxy passes every token on.
    let [accepted, accepts] =
        [old_tokens, new_tokens].map(|all| all.iter().flat_map(|policy| &policy.rules).collect::<Vec<_>>());
    let covers = |wide: &JwtRule, narrow: &JwtRule| {
        *wide == JwtRule { audiences: wide.audiences.clone(), ..narrow.clone() }
            && (wide.audiences.is_empty()
                || !narrow.audiences.is_empty() && narrow.audiences.iter().all(|name| wide.audiences.contains(name)))
    };
    if accepted.iter().any(|rule| !accepts.iter().any(|wide| covers(wide, rule)))
        || accepts.iter().any(|rule| accepted.is_empty() || rule.is_required && !accepted.contains(rule))
    {
        policies.extend(
            list_different(old_tokens, new_tokens).map(|policy| (Kind::RequestAuthentication, policy.key.clone())),
        );
    }
    conclude(is_closed(new), policies)
}

/// Returns the Sidecars if one imported a Service or ServiceEntry that its successor does not.
fn compare_imports([old, new]: ScopePair<'_>) -> Option<Narrowing> {
    let sidecars = [old.sidecar?, new.sidecar?];
    let is_lost = |was: &Arc<RegistryService>| {
        let heirs = new.index.services_named(&was.hostname);
        !heirs.is_empty() && old.can_see(was) && !heirs.iter().any(|is| new.can_see(is))
    };
    let has_lost = match list_dropped_hosts(sidecars) {
        Some(hosts) => hosts.iter().flat_map(|host| old.index.services_named(host)).any(is_lost),
        None => {
            old.index.keys(Kind::Service).iter().filter_map(|key| old.index.service(key)).any(is_lost)
                || old.index.keys(Kind::ServiceEntry).iter().flat_map(|key| old.index.service_entry(key)).any(is_lost)
        }
    };
    has_lost.then(|| conclude(false, sidecars.map(|sidecar| (Kind::Sidecar, sidecar.key.clone())).into()))?
}

/// Returns the Sidecars, or else the mesh's configuration, if a sidecar no longer passes on the calls to unknown hosts.
fn compare_outbound(scopes: ScopePair<'_>) -> Option<Narrowing> {
    let [old, new] = scopes.map(|scope| scope.outbound_policy());
    let is_closed = matches!(old.policy, OutboundPolicy::AllowAny | OutboundPolicy::AllowAnyDynamicDns)
        && new.policy == OutboundPolicy::RegistryOnly
        && matches!(*scopes[1].proxy.enrolment, Enrolment::Sidecar(_));
    is_closed.then_some(())?;
    let of_mesh = || {
        let ProxyScope { index, proxy, .. } = scopes[1];
        let istiod = &index.revision_of(proxy).istiod;
        let name =
            if istiod.revision == "default" { "istio".into() } else { format!("istio-{}", istiod.revision).into() };
        (Kind::MeshConfig, ObjectKey { namespace: istiod.key.namespace.clone(), name })
    };
    conclude(false, vec![new.sidecar.or(old.sidecar).map_or_else(of_mesh, |key| (Kind::Sidecar, key.clone()))])
}

/// Returns the only hosts that the second Sidecar may no longer import, or `None` if any Service can be among them.
fn list_dropped_hosts([old, new]: [&Sidecar; 2]) -> Option<Vec<&str>> {
    let mut dropped = Vec::new();
    if old.egress != new.egress {
        let is_same_shape = old.egress.len() == new.egress.len();
        for (was, is) in is_same_shape.then(|| old.egress.iter().zip(&new.egress))? {
            (was.port == is.port && is.hosts.iter().all(|entry| !entry.starts_with('~'))).then_some(())?;
            for entry in was.hosts.iter().filter(|entry| !is.hosts.contains(entry)) {
                dropped.push(entry.split_once('/').filter(|(_, host)| !host.contains('*'))?.1);
            }
        }
    }
    Some(dropped)
}

fn list_different<'p, T: PartialEq>(old: &'p [T], new: &'p [T]) -> impl Iterator<Item = &'p T> {
    new.iter().filter(|item| !old.contains(item)).chain(old.iter().filter(|item| !new.contains(item)))
}

fn conclude(is_total: bool, mut policies: Vec<(Kind, ObjectKey)>) -> Option<Narrowing> {
    policies.sort_unstable();
    policies.dedup();
    (!policies.is_empty()).then_some((is_total, policies))
}
