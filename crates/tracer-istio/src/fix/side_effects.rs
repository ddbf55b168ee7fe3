//! Finds what a proposal does besides repairing its call. Every proposal that becomes a patch passes through
//! [`find_side_effects`].
//!
//! No proposal changes an AuthorizationPolicy or a RequestAuthentication. So their decision on any path, method, Host or
//! token changes only if the proxy sees the call differently. The two modules look for such differences:
//!
//! - `ports` compares how the proxies handle each port: as HTTP or as TCP, and with or without an identity. The result
//!   holds for all clients and requests.
//! - `probes` simulates the calls of other `clients` and to other ports, with and without the proposal.

mod clients;
mod ports;
mod probes;
mod report;

pub(super) use ports::{name_opaque_losses, name_plaintext_losses};
pub use report::SideEffect;

use super::Weakening;
use super::context::FixContext;
use super::guards::Guard;
use super::typical_calls::{find_changed_ports, selected_pods};
use crate::mesh::facts::{ClientTlsMode, DestinationRule, Fact, Kind, Pod, TrafficPolicy};
use crate::mesh::index::{Index, Trial};
use crate::mesh::port_hints::find_own_services;
use crate::net::Ktime;
use crate::walk::outcome::{Call, Outcome};
use ports::PortStates;
use probes::Probes;
use report::{EffectKind, EffectReport};
use rustc_hash::FxHashSet as HashSet;
use std::sync::Arc;

/// The largest number of workloads whose ports are compared.
const MAX_SERVERS: usize = 64;

/// A pod that a proposal concerns, with the ports that it concerns.
struct Server {
    pod: Arc<Pod>,
    ports: Vec<u16>,
}

/// Returns the side effects of applying `facts`, which repair `call`. `intended` has what these facts are known to
/// weaken. The result may be incomplete once its weight reaches `enough`. Leaves `trial` unchanged.
pub(super) fn find_side_effects(
    trial: &mut Trial<'_>,
    (call, outcome, as_of): (&Call, &Outcome, Ktime),
    facts: &[&Fact],
    intended: &[&Weakening],
    enough: usize,
) -> Vec<SideEffect> {
    let (context, mut report) = (FixContext::new(trial, call, outcome, as_of), EffectReport::default());
    let changes_routes = facts.iter().any(|fact| changes_all_routes(trial, fact));
    let mut servers = find_servers(&context, facts, changes_routes);
    if servers.len() > MAX_SERVERS {
        servers.truncate(MAX_SERVERS);
        report.add_unchecked();
    }
    for fact in facts {
        if let Fact::DestinationRule(rule) = fact {
            compare_server_names(trial, rule, &mut report);
        }
    }
    let states = PortStates::read(&context, &servers, facts);
    states.compare(&apply(trial, facts, as_of), &mut report);
    if report.weight() < enough {
        let context = FixContext::new(trial, call, outcome, as_of);
        let probes = Probes::simulate(&context, &servers, facts, changes_routes, &mut report);
        probes.compare(&apply(trial, facts, as_of), intended, &mut report);
    }
    report.finish()
}

fn apply<'t>(trial: &'t mut Trial<'_>, facts: &[&Fact], as_of: Ktime) -> Trial<'t> {
    let mut patched = trial.nested();
    for fact in facts {
        patched.apply(as_of, fact);
    }
    patched
}

/// Returns whether an object changes how clients reach all ports of a Service.
fn changes_all_routes(index: &Index, fact: &Fact) -> bool {
    match fact {
        Fact::Service(new) => index.service(&new.key).is_some_and(|old| old.export_to != new.export_to),
        Fact::EndpointSlice(_) | Fact::PeerAuthentication(_) | Fact::NetworkPolicy(_) => false,
        _ => true,
    }
}

/// Returns the pods that the facts concern, the called one first. One pod stands for all pods of its workload that have
/// the same kind of proxy and the same policies.
fn find_servers(context: &FixContext<'_>, facts: &[&Fact], changes_routes: bool) -> Vec<Server> {
    let FixContext { index, as_of, .. } = *context;
    let called = context.server_port();
    let mut pods: Vec<&Arc<Pod>> = called.iter().filter_map(|port| index.pod(&port.pod.key)).collect();
    pods.extend(facts.iter().flat_map(|fact| selected_pods(context, fact)));
    if let Some(called) = called.as_ref().filter(|_| changes_routes) {
        let mut services = find_own_services(index, called.pod);
        services.dedup_by_key(|(service, ..)| &service.key);
        let endpoints = services.into_iter().flat_map(|(service, port, _)| index.endpoints(service, port, as_of));
        pods.extend(endpoints.filter_map(|endpoint| endpoint.pod));
    }
    let mut known = HashSet::default();
    pods.retain(|&pod| {
        let Guard { policies, authentications, .. } = Guard::of_pod(index, pod, as_of);
        let keys = policies.iter().map(|own| &own.key).chain(authentications.iter().map(|own| &own.key));
        let kind = std::mem::discriminant(&*pod.enrolment);
        !pod.gone && known.insert((&pod.key.namespace, &pod.workload, kind, keys.collect::<Vec<_>>()))
    });
    let changed = find_changed_ports(index, facts);
    let to_server = |pod: &Arc<Pod>| {
        let services = find_own_services(index, pod).into_iter();
        let services = services.filter(|(_, port, _)| changes_routes || changed.contains(&port.number));
        // A call to the port of a headless Service arrives at the port with the same number.
        let own =
            services.flat_map(|(service, port, target)| [Some(target), service.is_headless().then_some(port.number)]);
        let mut ports: Vec<u16> = own.flatten().chain(changed.iter().copied()).collect();
        ports.extend(called.as_ref().map(|port| port.number));
        ports.sort_unstable();
        ports.dedup();
        Server { pod: Arc::clone(pod), ports }
    };
    pods.into_iter().take(MAX_SERVERS + 1).map(to_server).collect()
}

/// Reports the `subjectAltNames` that the new version of a rule lacks.
fn compare_server_names(index: &Index, new: &DestinationRule, report: &mut EffectReport) {
    fn count_names(rule: &DestinationRule) -> usize {
        let of_ports = rule.traffic_policy.iter().flat_map(|policy| &policy.port_level).map(|(_, own)| own);
        let settings = rule.traffic_policy.iter().chain(of_ports).filter_map(|own: &TrafficPolicy| own.tls.as_ref());
        settings.map(|tls| if tls.mode == ClientTlsMode::Disable { 0 } else { tls.subject_alt_names.len() }).sum()
    }
    let old = index.undo_delta(Kind::DestinationRule, &new.key);
    if matches!(old.fact(), Some(Fact::DestinationRule(old)) if count_names(old) > count_names(new)) {
        let rule = vec![format!("DestinationRule {}", new.key)];
        report.add(EffectKind::EndsNameCheck, new.host.to_string(), rule, None, None);
    }
}

/// Returns a name such as `shop/web`.
fn name_workload(pod: &Pod) -> String {
    format!("{}/{}", pod.key.namespace, pod.workload.name)
}

fn is_same_workload(one: &Pod, other: &Pod) -> bool {
    (&one.key.namespace, &one.workload) == (&other.key.namespace, &other.workload)
}
