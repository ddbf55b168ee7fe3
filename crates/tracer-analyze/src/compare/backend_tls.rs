//! The ports that gain or lose their BackendTLSPolicy, or get another validation. No simulation knows what the server speaks.

use super::changes::only_gains_items;
use crate::chart::{Chart, items, text};
use serde_json::Value;
use std::collections::{BTreeMap, HashMap};
use tracer_objects::SourceObject;

const KIND: &str = "BackendTLSPolicy";
const ENTRY: &str = "ServiceEntry";

/// The policies of one Service by the name of their port, which is empty for all ports.
type PortPolicies<'o> = BTreeMap<&'o str, Vec<&'o SourceObject>>;

/// The ServiceEntries of one host and port by their names, each with its name for the port.
type PortOwners<'o> = BTreeMap<&'o str, (&'o SourceObject, &'o str)>;

/// Returns the objects and fields that change the TLS of a port which both renders have.
pub(super) fn find_changed_tls<'o>(charts: [&Chart<'o>; 2]) -> Vec<(&'o SourceObject, &'static str)> {
    let find =
        |side: usize, (kind, namespace, name)| Some(&charts[side].objects[charts[side].find(kind, namespace, name)?]);
    let mut targets = BTreeMap::<_, [PortPolicies<'o>; 2]>::new();
    for (side, chart) in charts.into_iter().enumerate() {
        let named = chart.objects.iter().filter(|object| object.kind() == KIND);
        for policy in named.filter_map(|object| find(side, (KIND, object.namespace(), object.name()))) {
            for target in items(&policy.value["spec"]["targetRefs"]) {
                let policies = targets.entry((text(&target["kind"]), policy.namespace(), text(&target["name"])));
                policies.or_default()[side].entry(text(&target["sectionName"])).or_default().push(policy);
            }
        }
    }
    let find_versions = |policy: &'o SourceObject| {
        let key = (KIND, policy.namespace(), policy.name());
        find(0, key).zip(find(1, key))
    };
    let is_unchanged = |policy| find_versions(policy).is_some_and(|(old, new)| old.value["spec"] == new.value["spec"]);
    let mut found = Vec::new();
    for (target, policies) in &targets {
        let services = [0, 1].map(|side| find(side, *target));
        // The Service is new, deleted or renamed.
        if let [Some(_), None] | [None, Some(_)] = services {
            if services[1].is_none() || policies[1].is_empty() {
                let versions = policies[0].values().flatten().filter_map(|policy| find_versions(policy));
                found.extend(versions.filter_map(|(old, new)| compare_policies(&[old], &[new])));
            }
            // A policy on the side without it shows that the Service may exist there, in other manifests.
            if policies[usize::from(services[1].is_none())].is_empty() {
                continue;
            }
        }
        let ports = match services.map(|service| service.map(|service| &service.value["spec"]["ports"])) {
            [Some(old), Some(new)] if [old, new].iter().all(|ports| items(ports).next().is_some()) => {
                pair_ports([old, new])
            }
            // Only the policies name the ports.
            _ => policies.iter().flat_map(BTreeMap::keys).map(|name| [*name; 2]).collect(),
        };
        for names in ports {
            let [old, new] = [0, 1].map(|side| find_for_port(&policies[side], names[side]));
            let Some((policy, field)) = compare_policies(old, new) else { continue };
            let renamed = services[1].filter(|_| names[0] != names[1] && is_unchanged(policy));
            found.push(renamed.map_or((policy, field), |service| (service, "a port's name")));
        }
    }
    if targets.keys().any(|(kind, ..)| *kind == ENTRY) {
        for owners in find_moved_ports(charts) {
            let [old, new] = [0, 1].map(|side| {
                let policies = owners[side].values().filter_map(|(entry, port)| {
                    Some(find_for_port(&targets.get(&(ENTRY, entry.namespace(), entry.name()))?[side], port))
                });
                policies.flatten().copied().collect::<Vec<_>>()
            });
            let Some((policy, field)) = compare_policies(&old, &new) else { continue };
            let heir = owners[1].values().find(|(entry, _)| !owners[0].contains_key(entry.name()));
            let entry = heir.or(owners[1].values().next()).filter(|_| is_unchanged(policy));
            found.push(entry.map_or((policy, field), |(entry, _)| (*entry, "the TLS of a host")));
        }
    }
    found
}

fn find_for_port<'p, 'o>(policies: &'p PortPolicies<'o>, port: &str) -> &'p [&'o SourceObject] {
    policies.get(port).or_else(|| policies.get("")).map_or(&[], Vec::as_slice)
}

/// Returns the former and the new owners of each host and port that stays, if they differ. Istio turns a policy into a
/// DestinationRule for the host, so the policy of one owner holds for all.
fn find_moved_ports<'o>(charts: [&Chart<'o>; 2]) -> Vec<[PortOwners<'o>; 2]> {
    let [old, mut new] = charts.map(|chart| {
        let mut owners = BTreeMap::<_, PortOwners<'o>>::new();
        for entry in chart.objects.iter().filter(|object| object.kind() == ENTRY) {
            for host in items(&entry.value["spec"]["hosts"]) {
                for port in items(&entry.value["spec"]["ports"]) {
                    let owners = owners.entry((entry.namespace(), text(host), port["number"].as_u64())).or_default();
                    owners.insert(entry.name(), (entry, text(&port["name"])));
                }
            }
        }
        owners
    });
    let kept = old.into_iter().filter_map(|(address, owners)| Some([owners, new.remove(&address)?]));
    kept.filter(|[old, new]| !old.keys().eq(new.keys())).collect()
}

/// The oldest of several policies wins, and manifests have no ages, so each policy needs its equal on the other side.
fn compare_policies<'o>(
    old: &[&'o SourceObject],
    new: &[&'o SourceObject],
) -> Option<(&'o SourceObject, &'static str)> {
    if old.is_empty() || new.is_empty() {
        return old.iter().chain(new).next().map(|policy| (*policy, "targetRefs"));
    }
    let keeps = |old: &SourceObject, new: &SourceObject| {
        only_gains_items(&old.value["spec"]["validation"], &new.value["spec"]["validation"])
    };
    let other = new.iter().find(|new| !old.iter().any(|old| keeps(old, new)));
    let lost = || old.iter().find(|old| !new.iter().any(|new| keeps(old, new)));
    other.or_else(lost).map(|policy| (*policy, "validation"))
}

/// Returns the former and the new name of each port that stays. A port keeps its number, its name or its target.
fn pair_ports(ports: [&Value; 2]) -> Vec<[&str; 2]> {
    let [mut old, mut new] = ports.map(|all| items(all).filter(|port| port["protocol"] != "UDP").collect::<Vec<_>>());
    let mut pairs = Vec::new();
    for field in ["port", "number", "name", "targetPort"] {
        let get = |port: &Value| Some(&port[field]).filter(|value| !value.is_null()).map(Value::to_string);
        let mut free: HashMap<_, _> = new.iter().enumerate().filter_map(|(at, port)| Some((get(port)?, at))).collect();
        let mut rest: Vec<_> = new.into_iter().map(Some).collect();
        old.retain(|port| {
            let heir = get(port).and_then(|value| rest[free.remove(&value)?].take());
            pairs.extend(heir.map(|heir| [text(&port["name"]), text(&heir["name"])]));
            heir.is_none()
        });
        new = rest.into_iter().flatten().collect();
    }
    pairs
}
