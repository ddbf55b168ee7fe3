//! Chooses the clients that make the probes: a few workloads that the policies and the proposal may treat differently.

use super::{Server, is_same_workload};
use crate::fix::context::FixContext;
use crate::fix::guards::Guard;
use crate::fix::typical_calls::likely_clients;
use crate::mesh::facts::{Attribute, Enrolment, Fact, Kind, OutboundPolicy, Pod};
use crate::mesh::index::{ClientKind, Index};
use crate::net::Name;
use rustc_hash::FxHashSet as HashSet;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The largest number of namespaces that each source gives, and of workloads that each namespace gives.
const MAX_NAMESPACES: usize = 4;
const MAX_WORKLOADS: usize = 3;

/// The clients that the policies of the servers name.
#[derive(Default)]
struct NamedClients<'a> {
    /// Names or patterns.
    namespaces: BTreeSet<&'a str>,
    accounts: HashSet<&'a str>,
}

impl<'a> NamedClients<'a> {
    fn find(context: &FixContext<'a>, servers: &'a [Server]) -> Self {
        let mut named = Self::default();
        for Server { pod, ports } in servers {
            let guard = Guard::of_pod(context.index, pod, context.as_of);
            let conditions = guard.rules().flat_map(|rule| ports.iter().flat_map(move |port| rule.conditions(*port)));
            for condition in conditions.filter(|own| own.attribute.is_of_identity()) {
                for mut parts in condition.values.iter().chain(&condition.not_values).map(|value| value.split('/')) {
                    named.accounts.extend(parts.clone().next_back());
                    named.namespaces.extend(match condition.attribute {
                        Attribute::SourcePrincipal => parts.skip_while(|part| *part != "ns").nth(1),
                        _ => parts.next(),
                    });
                }
            }
        }
        named
    }
}

/// Returns the namespaces in which a `Sidecar` sets `REGISTRY_ONLY`.
pub(super) fn find_restricted_namespaces(index: &Index) -> Vec<Name> {
    let namespaces: BTreeSet<Name> = index.keys(Kind::Sidecar).into_iter().map(|key| key.namespace).collect();
    let is_restricted = |namespace: &Name| {
        index.sidecars(namespace).iter().any(|sidecar| sidecar.outbound == Some(OutboundPolicy::RegistryOnly))
    };
    namespaces.into_iter().filter(is_restricted).take(MAX_NAMESPACES).collect()
}

/// Returns the clients, the most telling first: the typical ones, and then workloads from the namespaces that the
/// policies name, from those of the call, from `restricted`, and from one other namespace.
pub(super) fn find_clients(
    context: &FixContext<'_>,
    servers: &[Server],
    facts: &[&Fact],
    restricted: &[Name],
) -> Vec<Arc<Pod>> {
    let (index, named) = (context.index, NamedClients::find(context, servers));
    let Some(server) = servers.first().map(|own| &own.pod).or(context.source) else { return Vec::new() };
    let all = list_namespaces(index);
    let find_named = |pattern: &&str| match pattern.trim_matches('*') {
        name if name == *pattern => index.known_pods_in(name).next().map(|pod| &pod.key.namespace),
        part => all.iter().find(|name| name.contains(part)),
    };
    let mut namespaces: Vec<&Name> = named.namespaces.iter().filter_map(find_named).take(MAX_NAMESPACES).collect();
    namespaces.extend(context.source.into_iter().chain([server]).map(|pod| &pod.key.namespace).chain(restricted));
    let has_sidecar = |name: &&Name| index.typical_client(Some(name), ClientKind::Sidecar, &server.key).is_some();
    let other = all.iter().filter(|name| !namespaces.contains(name)).find(has_sidecar);
    let selector = facts.iter().find_map(|fact| match fact {
        Fact::Sidecar(sidecar) => sidecar.workload_selector.as_ref(),
        _ => None,
    });
    let is_other_client = |pod: &&Arc<Pod>| {
        let is_in_mesh = matches!(*pod.enrolment, Enrolment::Sidecar(_) | Enrolment::Ambient(_));
        let is_asking = context.source.is_some_and(|asking| is_same_workload(asking, pod));
        is_in_mesh && !pod.gone && !pod.host_network && !is_asking && pod.key != server.key
    };
    let find_workloads = |namespace: &Name| {
        let mut first: BTreeMap<_, &Arc<Pod>> = BTreeMap::new();
        for pod in index.known_pods_in(namespace).filter(is_other_client) {
            let is_selected = selector.is_none_or(|selector| selector.selects(&pod.labels));
            let is_named = named.accounts.contains(&*pod.template.service_account);
            let known =
                first.entry((!is_selected, !is_named, is_same_workload(server, pod), &pod.workload)).or_insert(pod);
            *known = std::cmp::min_by_key(*known, pod, |own| &own.key);
            if first.len() > MAX_WORKLOADS {
                first.pop_last();
            }
        }
        first.into_values().collect::<Vec<_>>()
    };
    let mut seen = HashSet::default();
    let namespaces = namespaces.into_iter().chain(other).filter(|name| seen.insert(*name));
    let by_namespace: Vec<Vec<&Arc<Pod>>> = namespaces.map(find_workloads).collect();
    let in_turn = (0..MAX_WORKLOADS).flat_map(|rank| by_namespace.iter().filter_map(move |own| own.get(rank)));
    let mut seen = HashSet::default();
    let clients = likely_clients(context, server).into_iter().chain(in_turn.copied());
    clients.filter(|pod| seen.insert(&pod.key)).cloned().collect()
}

/// Returns the names of all namespaces. Facts from a file may have pods without the objects of their namespaces.
fn list_namespaces(index: &Index) -> BTreeSet<Name> {
    let names: BTreeSet<Name> = index.keys(Kind::Namespace).into_iter().map(|key| key.name).collect();
    if names.len() > 1 { names } else { index.keys(Kind::Pod).into_iter().map(|key| key.namespace).collect() }
}
