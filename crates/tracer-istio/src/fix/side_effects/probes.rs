//! Simulates the calls of other clients and to other ports, before and after a proposal. Each of these probes stands for
//! any request.
//!
//! A probe counts as denied if a policy, a route, `REGISTRY_ONLY` or the visibility of a Service stops it. A probe that
//! fails only because its port has no route with mutual TLS, or has the wrong protocol, is not denied.

use super::clients::{find_clients, find_restricted_namespaces};
use super::report::{EffectKind, EffectReport};
use super::{Server, is_same_workload, name_workload};
use crate::assumed::is_assumed;
use crate::fix::Weakening;
use crate::fix::context::{FixContext, is_wrong_protocol};
use crate::fix::guards::{Guard, PolicyRule, name_http_routes};
use crate::fix::routes::service_at_called_address;
use crate::fix::typical_calls::typical_first_bytes;
use crate::mesh::authorization::AccessDoubt;
use crate::mesh::facts::{Attribute, Fact, OutboundPolicy, Pod};
use crate::mesh::index::Index;
use crate::mesh::port_hints::{PodPort, find_own_services};
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::{RegistryPort, RegistryService};
use crate::net::{Endpoint, Ktime, Name};
use crate::verdict::{Cause, Class, Reason, Security};
use crate::walk::outcome::{ArrivalEnd, Call, CallSource, Caveat, Circumstances, ClientBytes, MaybeKnown, Outcome};
use crate::walk::walk;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The largest number of addresses, ports and first bytes that one client tries.
const MAX_TARGETS: usize = 256;
/// The number of probes above which only the first clients make them.
const MAX_PROBES: usize = 2048;
/// The largest number of Hosts that a port gets from its policies.
const MAX_HOSTS: usize = 2;

/// The probes of one proposal, with their results before it.
#[derive(Default)]
pub(super) struct Probes {
    clients: Vec<Arc<Pod>>,
    targets: Vec<ProbeTarget>,
    /// The results of each client, in the order of `targets`.
    before: Vec<Vec<ProbeResult>>,
    /// The client whose call the proposal repairs.
    asking: Option<Arc<Pod>>,
    /// Whether the proposal has a DestinationRule.
    changes_rule: bool,
    as_of: Ktime,
}

/// An address, a port and first bytes.
struct ProbeTarget {
    to: Endpoint,
    sends: ClientBytes,
    /// The name of the called workload or Service.
    name: String,
    /// The pod that gets the call, if it is known, and its port.
    server: (Option<Arc<Pod>>, u16),
    /// Whether the repaired call leads to the same port.
    is_asked: bool,
    /// Whether real clients are likely to make this call. Only such a call can break.
    is_typical: bool,
    /// Whether a policy for the port has a condition on the Host.
    has_host_rules: bool,
}

/// The summary of all outcomes of a probe.
#[derive(Default)]
struct ProbeResult {
    /// The security of each outcome that reaches the application.
    deliveries: Vec<Security>,
    has_failure: bool,
    denials: BTreeSet<DenialKind>,
    /// Whether an AuthorizationPolicy denies some requests, but not all.
    depends_on_request: bool,
    /// The checks that tokens and external services add.
    checks: BTreeSet<String>,
}

/// What stops a probe.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum DenialKind {
    Authorization,
    NetworkPolicy,
    Visibility,
    RegistryOnly,
    Route,
    Plaintext,
}

impl Probes {
    pub(super) fn simulate(
        context: &FixContext<'_>,
        servers: &[Server],
        facts: &[&Fact],
        changes_routes: bool,
        report: &mut EffectReport,
    ) -> Self {
        let FixContext { index, as_of, .. } = *context;
        let restricted = find_restricted_namespaces(index);
        let only_admits = facts.iter().all(|fact| matches!(fact, Fact::NetworkPolicy(_)));
        // Without any restriction, nothing is denied, and the typical calls of `FixPlan` cover the changed ports.
        if only_admits || !changes_routes && restricted.is_empty() && !has_restriction(context, servers) {
            return Self::default();
        }
        let mut targets = find_targets(context, servers, changes_routes);
        if targets.len() > MAX_TARGETS {
            targets.truncate(MAX_TARGETS);
            report.add_unchecked();
        }
        let mut clients = find_clients(context, servers, facts, &restricted);
        clients.truncate(MAX_PROBES / targets.len().max(1));
        let simulate = |client: &Arc<Pod>| targets.iter().map(|to| to.simulate(index, client, as_of)).collect();
        let before = clients.iter().map(simulate).collect();
        let changes_rule = facts.iter().any(|fact| matches!(fact, Fact::DestinationRule(_)));
        Self { clients, targets, before, asking: context.source.cloned(), changes_rule, as_of }
    }

    /// Reports the differences to `index`, which has the proposal.
    pub(super) fn compare(self, index: &Index, intended: &[&Weakening], report: &mut EffectReport) {
        use EffectKind as K;
        let Self { clients, targets, before, asking, changes_rule, as_of } = self;
        let accepts_plaintext = intended.iter().any(|own| matches!(own, Weakening::AcceptsPlaintext { .. }));
        // The sentence about a DestinationRule names all its ports. That about a pod's label names only this pod.
        let sends_plaintext =
            changes_rule && intended.iter().any(|own| matches!(own, Weakening::SendsPlaintext { .. }));
        let has_policy = intended.iter().any(|own| matches!(own, Weakening::AdmitsConnection { .. }));
        // The comparison of the ports names these effects more exactly.
        let is_named = |kinds: &[K], target: &ProbeTarget| report.has(kinds, [target.to.port, target.server.1]);
        let named: Vec<[bool; 3]> = targets
            .iter()
            .map(|own| {
                [&[K::EndsHttpChecks][..], &[K::DropsAllowRules, K::WidensDenyRules], &[K::ReadsHttp]]
                    .map(|kinds| is_named(kinds, own))
            })
            .collect();
        for (client, results) in clients.iter().zip(&before) {
            let is_asking = asking.as_ref().is_some_and(|asking| is_same_workload(asking, client));
            // A pod that exists only as an assumption may have a name that the user does not know.
            let example = client.ips.iter().all(|ip| !is_assumed(*ip)).then(|| name_workload(client));
            for ((target, before), [ends_checks, has_break, reads_http]) in targets.iter().zip(results).zip(&named) {
                let after = target.simulate(index, client, as_of);
                let mut add = |kind, objects| {
                    report.add(kind, target.name.clone(), objects, Some(target.to.port), example.clone());
                };
                if target.is_typical && before.works() && after.has_failure && !has_break {
                    add(K::BreaksCalls, Vec::new());
                }
                if after.deliveries.is_empty() {
                    continue;
                }
                if target.is_typical
                    && before.is_encrypted()
                    && after.deliveries.contains(&Security::None)
                    && !sends_plaintext
                {
                    add(K::EndsMutualTls, Vec::new());
                }
                let ended: Vec<String> = before.checks.difference(&after.checks).cloned().collect();
                if !ended.is_empty() && !ends_checks {
                    add(K::EndsHttpChecks, ended);
                }
                let is_member = target.server.0.as_ref().is_some_and(|server| is_same_workload(server, client));
                let had_access = |denial| {
                    let mut earlier = targets.iter().zip(results);
                    earlier.any(|(other, old)| {
                        let has_other_rules =
                            target.has_host_rules && old.depends_on_request && other.sends != target.sends;
                        other.has_server_of(target) && !has_other_rules && old.includes(&after, denial)
                    })
                };
                let is_new = |denial: &DenialKind| match denial {
                    _ if after.denials.contains(denial) => false,
                    DenialKind::NetworkPolicy => !has_policy,
                    DenialKind::Plaintext => !accepts_plaintext && !after.has_identity(),
                    DenialKind::Authorization => !(*reads_http || accepts_plaintext && !after.has_identity()),
                    DenialKind::Visibility | DenialKind::RegistryOnly => !is_member,
                    DenialKind::Route => true,
                };
                let widened = || {
                    target.has_wider_rules(index, client, before, &after, as_of).then_some(DenialKind::Authorization)
                };
                if !(is_asking && target.is_asked)
                    && let Some(denial) = before.denials.iter().copied().find(is_new).or_else(widened)
                    && !had_access(denial)
                {
                    add(K::AdmitsOthers, target.name_denial(index, client, denial, as_of));
                }
            }
        }
    }
}

impl ProbeTarget {
    fn simulate(&self, index: &Index, client: &Pod, as_of: Ktime) -> ProbeResult {
        let (from, circumstances) =
            (CallSource::Pod(client.key.clone()), Circumstances { any_request: true, ..Circumstances::default() });
        let call = Call { from, to: self.to, sends: self.sends.clone(), uid: None, request: None, circumstances };
        let mut result = ProbeResult::default();
        for outcome in walk(index, &call, as_of) {
            result.add(&outcome);
        }
        result
    }

    fn has_server_of(&self, other: &Self) -> bool {
        let key = |target: &Self| (target.server.0.as_ref().map(Arc::as_ptr), target.server.1);
        key(self) == key(other)
    }

    /// Returns whether the client gains or loses its identity, so that the policies let more of its requests pass.
    fn has_wider_rules(
        &self,
        index: &Index,
        client: &Pod,
        before: &ProbeResult,
        after: &ProbeResult,
        as_of: Ktime,
    ) -> bool {
        let (Some(pod), port) = &self.server else { return false };
        if !before.depends_on_request || before.has_identity() == after.has_identity() {
            return false;
        }
        let (guard, destination) =
            (Guard::of_pod(index, pod, as_of), Endpoint::new(pod.ips.first().copied().unwrap_or(self.to.ip), *port));
        let [old, new] = [before, after]
            .map(|result| guard.see_call(Some(client), result.has_identity(), destination, Some(guard.any_request())));
        let is_wider = |rule: PolicyRule<'_>| {
            let [old, new] =
                [&old, &new].map(|request| guard.matches(rule, request).map_or(1, |own| 2 * u8::from(own)));
            if rule.is_allow() { new > old } else { new < old }
        };
        guard.rules().any(is_wider)
    }

    /// Names the objects or the setting behind a denial.
    fn name_denial(&self, index: &Index, client: &Pod, denial: DenialKind, as_of: Ktime) -> Vec<String> {
        let (pod, port) = (self.server.0.as_ref(), self.server.1);
        let scope = ProxyScope::new(index, client, as_of);
        let mut names = Vec::new();
        let general = match denial {
            DenialKind::Authorization => {
                let rules = pod.map(|pod| Guard::of_pod(index, pod, as_of).find_rules(port, |_| true));
                names.extend(rules.iter().flatten().map(|rule| format!("AuthorizationPolicy {}", rule.policy.key)));
                "its policies"
            }
            DenialKind::Route => {
                let services = pod.into_iter().flat_map(|pod| PodPort::new(index, pod, port).services);
                names.extend(services.flat_map(|(service, own)| name_http_routes(index, service, own.number)));
                "an HTTP route"
            }
            DenialKind::Visibility => {
                names.extend(scope.sidecar.map(|own| format!("the Service's `exportTo` or Sidecar {}", own.key)));
                "the Service's `exportTo`"
            }
            DenialKind::NetworkPolicy => "NetworkPolicies",
            DenialKind::RegistryOnly => "REGISTRY_ONLY",
            DenialKind::Plaintext => "STRICT",
        };
        names.dedup();
        if names.is_empty() { vec![general.to_owned()] } else { names }
    }
}

impl ProbeResult {
    fn add(&mut self, outcome: &Outcome) {
        use Reason as R;
        let arrives = outcome.path.arrival.is_some_and(|arrival| arrival.end == ArrivalEnd::Delivered);
        if arrives && outcome.reason.class() != Class::Rejected {
            self.deliveries.push(outcome.security);
            outcome.caveats.iter().for_each(|caveat| self.add_caveat(caveat));
            return;
        }
        self.has_failure = true;
        self.denials.extend(match outcome.reason {
            R::AuthorizationDenied | R::TokenRefused | R::AmbientPolicyDenied => Some(DenialKind::Authorization),
            R::NetworkPolicyDenied => Some(DenialKind::NetworkPolicy),
            _ if outcome.causes.contains(&Cause::ServiceNotVisible) => Some(DenialKind::Visibility),
            R::Blackhole | R::NoVirtualHost => Some(DenialKind::RegistryOnly),
            R::AnsweredByRoute => (outcome.path.proxy_answers >= Some(400)).then_some(DenialKind::Route),
            R::PlaintextToStrict | R::TlsWithoutMeshCertificate => Some(DenialKind::Plaintext),
            _ => None,
        });
    }

    fn add_caveat(&mut self, caveat: &Caveat) {
        match caveat {
            Caveat::WaypointPolicy(caveat) => self.add_caveat(caveat),
            Caveat::UnknownToken { policy, .. } => {
                self.checks.insert(format!("the token check of RequestAuthentication {policy}"));
            }
            Caveat::AuthorizationPolicy { policy, doubt: AccessDoubt::AsksProvider(_), .. } => {
                self.checks.insert(format!("the external check of AuthorizationPolicy {policy}"));
            }
            Caveat::AuthorizationPolicy { .. } => self.depends_on_request = true,
            _ => {}
        }
    }

    fn works(&self) -> bool {
        !self.has_failure && !self.deliveries.is_empty()
    }

    fn has_identity(&self) -> bool {
        self.deliveries.iter().all(|security| *security == Security::MutualTls)
    }

    fn is_encrypted(&self) -> bool {
        self.works() && self.deliveries.iter().all(|security| matches!(security, Security::MutualTls | Security::Tls))
    }

    /// Returns whether a client with this result can already make the requests that the other result admits in spite of
    /// an earlier `denial`.
    fn includes(&self, other: &Self, denial: DenialKind) -> bool {
        let needs_identity = self.depends_on_request || denial == DenialKind::Authorization;
        self.works() && (!needs_identity || self.has_identity() == other.has_identity())
    }
}

/// Returns whether anything but a `Sidecar` with `REGISTRY_ONLY` may deny calls to these servers.
fn has_restriction(context: &FixContext<'_>, servers: &[Server]) -> bool {
    let FixContext { index, as_of, .. } = *context;
    let is_restricted = |Server { pod, .. }: &Server| {
        let mut services = find_own_services(index, pod).into_iter();
        !Guard::of_pod(index, pod, as_of).is_empty()
            || services.any(|(service, port, _)| !name_http_routes(index, service, port.number).is_empty())
    };
    let mut meshes = index.revisions().iter().map(|own| &own.mesh).chain([index.mesh_config(None)]);
    index.may_have_network_policies()
        || meshes.any(|mesh| matches!(mesh.outbound, OutboundPolicy::RegistryOnly | OutboundPolicy::Unknown))
        || servers.iter().any(is_restricted)
}

/// Returns the ways to each port of the servers: by the pod's address, and through each Service.
fn find_targets(context: &FixContext<'_>, servers: &[Server], changes_routes: bool) -> Vec<ProbeTarget> {
    let http = |host: Name| ClientBytes::Http { http2: false, host: MaybeKnown::Known(Some(host)) };
    let through =
        |service: &RegistryService, port: &RegistryPort, hosts: &[Name], server: (Option<Arc<Pod>>, u16), is_asked| {
            let has_host_rules = !hosts.is_empty();
            let typical = typical_first_bytes(service, port);
            let Some(to) = service.addresses.first().map(|address| Endpoint::new(address.addr(), port.number)) else {
                return Vec::new();
            };
            let hosts = [service.hostname.clone(), to.to_string().into()].into_iter().chain(hosts.iter().cloned());
            let sends = hosts.map(http).chain([ClientBytes::Other]);
            let to_target = |sends| {
                let is_typical = typical.contains(&sends);
                ProbeTarget {
                    to,
                    sends,
                    name: service.display_name(),
                    server: server.clone(),
                    is_asked,
                    is_typical,
                    has_host_rules,
                }
            };
            sends.map(to_target).collect::<Vec<_>>()
        };
    let (asked, mut targets) = (context.server_port(), Vec::new());
    for Server { pod, ports } in servers {
        let Some(ip) = pod.ips.first() else { continue };
        let guard = Guard::of_pod(context.index, pod, context.as_of);
        for number in ports {
            let conditions = guard.rules().flat_map(|rule| rule.conditions(*number));
            let patterns = conditions
                .filter(|own| own.attribute == Attribute::Host)
                .flat_map(|own| own.values.iter().chain(&own.not_values));
            let hosts: Vec<Name> = patterns.take(MAX_HOSTS).map(|pattern| pattern.replace('*', "x").into()).collect();
            let port = PodPort::new(context.index, pod, *number);
            let is_asked = asked.as_ref().is_some_and(|own| own.number == *number && is_same_workload(own.pod, pod));
            let (to, server) = (Endpoint::new(ip.to_canonical(), *number), (Some(Arc::clone(pod)), *number));
            let may_be_http =
                port.services.iter().all(|(_, own)| !(is_asked && is_wrong_protocol(context, own.protocol)));
            let has_host_rules = !hosts.is_empty();
            let mut sends = vec![(http(to.to_string().into()), true), (ClientBytes::Other, true)];
            sends.extend(hosts.iter().map(|host| (http(host.clone()), false)));
            for (service, own) in &port.services {
                targets.extend(through(service, own, &hosts, server.clone(), is_asked));
                sends.push((http(service.hostname.clone()), may_be_http && service.is_headless()));
            }
            targets.extend(sends.into_iter().map(|(sends, is_typical)| ProbeTarget {
                to,
                sends,
                name: name_workload(pod),
                server: server.clone(),
                is_asked,
                is_typical,
                has_host_rules,
            }));
        }
    }
    // The endpoints of a ServiceEntry or of a Service without a selector are no pods.
    if let Some(service) = service_at_called_address(context).filter(|_| changes_routes && asked.is_none()) {
        for port in service.ports.iter().filter(|port| !port.is_datagram()) {
            targets.extend(through(service, port, &[], (None, port.number), port.number == context.call.to.port));
        }
    }
    targets
}
