//! Compares what two servers admit at one port each. This differs without any change of a policy if calls reach another
//! port or workload, or if they lose their identity.

use super::cover::covers_connections;
use super::{
    AccessLoss, ProxyPolicies, can_be_called, compare_proxy, decide_alone, find_own_policies, find_waypoint_policies,
    list_workloads,
};
use crate::impact::CallPrediction;
use crate::impact::reach::STATUS_PORTS;
use crate::mesh::facts::{
    Attribute, AttributeMatch, AuthorizationAction, AuthorizationPolicy, AuthorizationRule, Enrolment, Kind, MtlsMode,
    NetworkPort, NetworkRule, ObjectKey, Pod, PolicyDirection, PortSelection, Transport,
};
use crate::mesh::index::Index;
use crate::mesh::peer_authentication::pod_mtls_mode;
use crate::mesh::protocol::ListenerProtocol;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::waypoint::find_service_waypoint;
use crate::mesh::xds::inbound::find_inbound_port;
use crate::net::{HBONE_PORT, Ktime, Name};
use rustc_hash::FxHashMap as HashMap;
use std::collections::BTreeSet;
use std::mem::discriminant;

/// The largest number of former servers with which a new one is compared.
const MAX_FORMER: usize = 8;

/// A pod and its own port.
type PortServer<'i> = (&'i Pod, u16);

/// The end of some calls, with what is known about all of them.
#[derive(Clone, Copy)]
struct CallEnd<'i> {
    scope: ProxyScope<'i>,
    port: u16,
    /// The hosts of the Services through which the calls come.
    hosts: &'i [Name],
    lacks_identity: bool,
    lacks_tokens: bool,
}

/// Two states of the facts.
pub struct ServerComparison<'i> {
    indexes: [&'i Index; 2],
    workloads: [HashMap<ObjectKey, &'i Pod>; 2],
    as_of: Ktime,
}

impl<'i> ServerComparison<'i> {
    pub fn new(indexes: [&'i Index; 2], as_of: Ktime) -> Self {
        Self { indexes, workloads: indexes.map(list_workloads), as_of }
    }

    /// Returns what a server of a Service admits less than the former server that is most like it.
    pub fn compare_ports(&self, host: &Name, former: &[PortServer<'_>], new: PortServer<'_>) -> Option<AccessLoss> {
        let hosts = std::slice::from_ref(host);
        find_least_loss(former.iter().map(|old| Some(self.find_end(0, *old, hosts))), self.find_end(1, new, hosts))
    }

    /// Returns the worst loss at the ports that a call reaches anew, or at all of them if it loses mutual TLS. `called` is
    /// the host of a call inside the mesh.
    pub fn compare_ways(
        &self,
        ways: [&CallPrediction; 2],
        called: Option<&str>,
        is_decrypted: bool,
    ) -> Option<AccessLoss> {
        // A waypoint applies the policies of the called Service to every backend. `find_access_losses` compares those.
        let has_waypoint = self.indexes.iter().all(|index| {
            let mut services = called.into_iter().flat_map(|host| index.services_named(host));
            services.any(|service| find_service_waypoint(index, service).is_some())
        });
        let [old, new] = ways.map(|way| &way.reach.servers);
        let find = |side: usize, (workload, port): &(ObjectKey, u16)| {
            let hosts = if has_waypoint { &[] } else { ways[side].hosts() };
            Some(self.find_end(side, (self.workloads[side].get(workload)?, *port), hosts))
        };
        let losses = new.iter().filter(|server| is_decrypted || !old.contains(server)).filter_map(|server| {
            let former = old.iter().filter(|own| *own == server || !old.contains(server)).map(|own| find(0, own));
            let mut end = find(1, server)?;
            end.lacks_identity |= is_decrypted;
            find_least_loss(former.chain(old.is_empty().then_some(None)), end)
        });
        losses.min_by_key(|loss| !loss.is_total)
    }

    /// Returns whether a server of this call has a policy that decides by the path or the host, after the change.
    pub fn checks_address(&self, way: &CallPrediction) -> bool {
        let pods = way.reach.servers.iter().filter_map(|(workload, _)| self.workloads[1].get(workload));
        let policies = pods.flat_map(|pod| find_own_policies(ProxyScope::new(self.indexes[1], pod, self.as_of)).0);
        let rules = policies.filter(|own| own.action != AuthorizationAction::Audit).flat_map(|own| &own.rules);
        rules
            .flat_map(|rule| rule.to.iter().flatten())
            .any(|own| matches!(own.attribute, Attribute::Path | Attribute::Host))
    }

    /// Returns the RequestAuthentications on the way to a server in both states, for each server where they differ.
    pub fn list_token_policies(&self) -> BTreeSet<[Vec<&'i ObjectKey>; 2]> {
        let list = |side: usize, workload| {
            let scope = ProxyScope::new(self.indexes[side], self.workloads[side].get(workload)?, self.as_of);
            // ztunnel reads no token.
            let own = find_own_policies(scope)
                .1
                .into_iter()
                .filter(|_| !matches!(*scope.proxy.enrolment, Enrolment::Ambient(_)));
            let all = own.chain(find_waypoint_policies(scope, None).1);
            Some(all.map(|policy| &policy.key).collect())
        };
        let has_any = self.indexes[0].count_objects(Kind::RequestAuthentication) > 0;
        let servers = self.workloads[0].iter().filter(|(_, pod)| has_any && can_be_called(self.indexes[0], pod));
        let pairs = servers.filter_map(|(own, _)| Some([list(0, own)?, list(1, own)?]));
        pairs.filter(|[old, new]| old != new).collect()
    }

    fn find_end<'e>(&'e self, side: usize, (pod, port): PortServer<'e>, hosts: &'e [Name]) -> CallEnd<'e> {
        let index = self.indexes[side];
        let mode = pod_mtls_mode(index, pod, port);
        let lacks_identity = !matches!(*pod.enrolment, Enrolment::Ambient(_))
            && mode.is_some_and(|found| found.mode == MtlsMode::Disable);
        CallEnd { scope: ProxyScope::new(index, pod, self.as_of), port, hosts, lacks_identity, lacks_tokens: false }
    }
}

/// `None` among `former` stands for a server without policies.
fn find_least_loss<'i>(former: impl Iterator<Item = Option<CallEnd<'i>>>, new: CallEnd<'i>) -> Option<AccessLoss> {
    let losses: Option<Vec<_>> = former.take(MAX_FORMER).map(|old| compare_ends(old, new)).collect();
    losses?.into_iter().min_by_key(|loss| loss.is_total)
}

fn compare_ends<'i>(old: Option<CallEnd<'i>>, mut new: CallEnd<'i>) -> Option<AccessLoss> {
    let (index, pod) = (old.unwrap_or(new).scope.index, new.scope.proxy);
    let own = [old, Some(new)].map(|end| end.filter(|_| !new.bypasses_proxy()).map_or_default(CallEnd::find_policies));
    // Without a former check of tokens, other manifests may have one.
    let [checked, checks] = own.each_ref().map(|(_, tokens)| tokens.iter().any(|policy| !policy.rules.is_empty()));
    new.lacks_tokens = checked && !checks && !new.scope.index.has_extensions();
    let narrowed: [Vec<_>; 2] = [(old.unwrap_or(new), &own[0]), (new, &own[1])]
        .map(|(end, (policies, _))| policies.iter().map(|policy| end.narrow_policy(policy)).collect());
    let of_proxy = compare_proxy(index, &[0, 1].map(|side| (narrowed[side].iter().collect(), own[side].1.clone())));
    let in_front =
        [old, Some(new)].map(|end| end.map_or_default(|end| find_waypoint_policies(end.scope, Some(end.hosts))));
    let of_waypoint = compare_proxy(index, &in_front).map(|(_, policies)| (false, policies));
    let found = [of_proxy, of_waypoint, compare_connections(old, new)].into_iter().flatten();
    let (is_total, policies) = found.min_by_key(|(is_total, _)| !is_total)?;
    let workload = ObjectKey { name: pod.workload.name.clone(), ..pod.key.clone() };
    Some(AccessLoss { workload, direction: PolicyDirection::Ingress, is_total, policies })
}

fn compare_connections<'i>(old: Option<CallEnd<'i>>, new: CallEnd<'i>) -> Option<super::Narrowing> {
    let (admits, ProxyScope { index, proxy, .. }) = (new.list_network_rules()?, new.scope);
    let admitted = old.and_then(CallEnd::list_network_rules).unwrap_or_else(|| vec![NetworkRule::default()]);
    (admitted != admits).then_some(())?;
    let wide: Vec<_> = admits.iter().collect();
    admitted.iter().find(|rule| !covers_connections(&wide, rule))?;
    let policies = index.selecting_policies(proxy, PolicyDirection::Ingress);
    // A client outside the mesh needs no tunnel.
    let is_same_wire =
        old.is_none_or(|old| discriminant(&*old.scope.proxy.enrolment) == discriminant(&*proxy.enrolment));
    let is_total = admits.is_empty() && is_same_wire && decide_alone(index, &policies);
    Some((is_total, policies.iter().map(|policy| (policy.terms.kind, policy.key.clone())).collect()))
}

impl<'i> CallEnd<'i> {
    fn is_ambient(self) -> bool {
        matches!(*self.scope.proxy.enrolment, Enrolment::Ambient(_))
    }

    fn is_opaque(self) -> bool {
        let is_tcp =
            || find_inbound_port(&self.scope, self.port).is_some_and(|own| own.protocol == ListenerProtocol::Tcp);
        self.is_ambient() || matches!(*self.scope.proxy.enrolment, Enrolment::Sidecar(_)) && is_tcp()
    }

    fn bypasses_proxy(self) -> bool {
        STATUS_PORTS.contains(&self.port)
            || matches!(&*self.scope.proxy.enrolment, Enrolment::Sidecar(proxy)
                if proxy.capture.exclude_inbound_ports.contains(&self.port))
    }

    fn find_policies(self) -> ProxyPolicies<'i> {
        if self.bypasses_proxy() { ProxyPolicies::default() } else { find_own_policies(self.scope) }
    }

    /// Returns whether all calls meet a condition, or none does. `None` means that it depends on the call.
    fn decide(self, condition: &AttributeMatch, action: &AuthorizationAction) -> Option<bool> {
        let AttributeMatch { attribute, values, not_values } = condition;
        let is_absent = match attribute {
            // A proxy that reads no HTTP fails safe.
            _ if attribute.is_http_only() && self.is_opaque() => return Some(*action != AuthorizationAction::Allow),
            Attribute::DestinationPort => {
                let [is_in, is_out] =
                    [values, not_values].map(|all| all.iter().any(|value| value.parse() == Ok(self.port)));
                return Some((is_in || values.is_empty()) && !is_out);
            }
            Attribute::SourcePrincipal
            | Attribute::SourceNamespace
            | Attribute::SourceServiceAccount
            | Attribute::SourceTrustDomain => self.lacks_identity,
            Attribute::RequestPrincipal
            | Attribute::RequestAudiences
            | Attribute::RequestPresenter
            | Attribute::RequestClaim(_) => self.lacks_tokens,
            _ => false,
        };
        is_absent.then_some(values.is_empty())
    }

    /// Returns a policy without the conditions that all calls meet, and without the rules that none can match.
    fn narrow_policy(self, policy: &AuthorizationPolicy) -> AuthorizationPolicy {
        let narrow_all = |all: &Vec<AttributeMatch>| {
            let mut open = Vec::new();
            for condition in all {
                match self.decide(condition, &policy.action) {
                    Some(is_met) => is_met.then_some(())?,
                    None => open.push(condition.clone()),
                }
            }
            Some(open)
        };
        let narrow_any = |any: &[Vec<AttributeMatch>]| {
            let open: Vec<_> = any.iter().filter_map(narrow_all).collect();
            let is_met = any.is_empty() || open.iter().any(Vec::is_empty);
            if is_met { Some(Vec::new()) } else { Some(open).filter(|open| !open.is_empty()) }
        };
        let mut narrowed = policy.clone();
        narrowed.rules.clear();
        narrowed.rules.extend(policy.rules.iter().filter_map(|AuthorizationRule { from, to, when }| {
            Some(AuthorizationRule { from: narrow_any(from)?, to: narrow_any(to)?, when: narrow_all(when)? })
        }));
        narrowed
    }

    /// Returns the rules of NetworkPolicies for the port, or `None` if the pod is not isolated.
    fn list_network_rules(self) -> Option<Vec<NetworkRule>> {
        let ProxyScope { index, proxy, .. } = self.scope;
        let policies = index.selecting_policies(proxy, PolicyDirection::Ingress);
        let port = if self.is_ambient() { HBONE_PORT } else { self.port };
        let has_port = |entry: &NetworkPort| match &entry.ports {
            _ if entry.transport != Transport::Tcp => false,
            PortSelection::All => true,
            PortSelection::Range(first, last) => (*first..=*last).contains(&port),
            PortSelection::Named(name) => {
                proxy.template.named_ports.iter().any(|named| (&named.name, named.number) == (name, port))
            }
        };
        let rules = super::list_admissions(&policies, PolicyDirection::Ingress).into_iter();
        let rules = rules.filter(|rule| rule.ports.is_empty() || rule.ports.iter().any(has_port));
        let rules = rules.map(|rule| NetworkRule::new(rule.peers, Vec::new()));
        (!policies.is_empty() && !proxy.host_network).then(|| rules.collect())
    }
}
