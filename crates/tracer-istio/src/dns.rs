//! Explains by the facts why a name has no address, or why a DNS server does not answer (`docs/dns.md#reasons`).

use crate::mesh::facts::{Kind, ObjectKey, Pod, Transport};
use crate::mesh::index::{AddressOwner, Index};
use crate::mesh::network_policy::{Lifeline, WireConnection, WireEnd, find_lifelines, has_dns_cache};
use crate::mesh::registry::{RegistryService, ServiceRegistry, ServiceResolution};
use crate::net::{DNS_PROXY_PORT, Endpoint, Ktime, Name};
use crate::verdict::Cause;
use std::sync::Arc;

/// The largest number of Services that a sentence names.
const MAX_NAMED: usize = 3;

/// Why a name has no address.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NameDiagnosis {
    /// `None` if the facts are incomplete.
    pub cause: Option<Cause>,
    /// The Service that the name stands for, if there is one.
    pub service: Option<ObjectKey>,
    /// Whole sentences with the objects of this case.
    pub details: String,
}

/// A name as the cluster's DNS reads it.
struct ServiceName<'n> {
    key: ObjectKey,
    /// The label of a pod of a headless Service.
    host: Option<&'n str>,
}

/// Explains why `name` has no address for a client in `namespace`. `name` is without the domains of the search path.
///
/// This compares the name with all Services, so keep the result for a while.
pub fn diagnose_name(index: &Index, name: &str, namespace: Option<&Name>) -> NameDiagnosis {
    let found = |cause, details: String| NameDiagnosis { cause: Some(cause), service: None, details };
    if !index.is_synced(Kind::Service) || !index.is_synced(Kind::Namespace) {
        return NameDiagnosis::default();
    }
    let (readings, is_surely_in_cluster) = read_name(index, name, namespace);
    if let Some((reading, service)) = readings.iter().find_map(|one| Some((one, index.service(&one.key)?))) {
        return NameDiagnosis { service: Some(service.key.clone()), ..diagnose_service(index, service, reading.host) };
    }
    if let Some(entry) = index.services_named(name).iter().find(|one| one.registry == ServiceRegistry::ServiceEntry) {
        return found(Cause::ServiceEntryHost, format!("ServiceEntry {} declares this host.", entry.key));
    }
    let services = if readings.is_empty() { Vec::new() } else { index.keys(Kind::Service) };
    for ServiceName { key, host } in &readings {
        // `api.example` is no call to the Service `api`, unless `example` is a namespace or nearly one.
        let is_meant = |other: &&ObjectKey| {
            other.name == key.name
                && (is_surely_in_cluster
                    || host.is_none() && index.namespace(&key.namespace).is_some()
                    || count_typing_errors(&key.namespace, &other.namespace).is_some())
        };
        let mut others: Vec<_> = services.iter().filter(is_meant).collect();
        others.sort_by_key(|other| (name_distance(&key.namespace, &other.namespace).unwrap_or(usize::MAX), *other));
        if !others.is_empty() {
            let host = host.map(|host| format!("{host}.")).unwrap_or_default();
            let names = others.iter().take(MAX_NAMED).map(|other| format!("{host}{}.{}", other.name, other.namespace));
            let names = names.collect::<Vec<_>>().join(" or ");
            let details = format!("There is no Service {key}. Did you mean {names}?");
            let service = (others.len() == 1).then(|| others[0].clone());
            return NameDiagnosis { service, ..found(Cause::ServiceInOtherNamespace, details) };
        }
    }
    let is_in_cluster = |one: &&ServiceName<'_>| {
        is_surely_in_cluster || one.host.is_none() && index.namespace(&one.key.namespace).is_some()
    };
    match readings.iter().find(is_in_cluster) {
        Some(ServiceName { key, .. }) => {
            found(Cause::ServiceMissing, describe_missing(index, key, &services, namespace))
        }
        // The client's namespace decides what a short name means.
        None if !name.contains('.') => NameDiagnosis::default(),
        None => found(Cause::OutsideName, String::new()),
    }
}

/// Returns the Services that a name can stand for, in the order of the search path. Also returns whether the name
/// cannot be one from outside the cluster.
fn read_name<'n>(index: &Index, name: &'n str, namespace: Option<&Name>) -> (Vec<ServiceName<'n>>, bool) {
    let absolute = name.strip_suffix(index.domain().suffix()).or_else(|| name.strip_suffix(".svc"));
    let labels: Vec<&str> = absolute.unwrap_or(name).split('.').collect();
    let own = namespace.map(Name::as_str).filter(|_| absolute.is_none() || labels.len() == 1);
    let reading = |host, name: &str, namespace: &str| ServiceName {
        key: ObjectKey { namespace: namespace.into(), name: name.into() },
        host,
    };
    let readings = match labels[..] {
        [service] => own.map(|own| reading(None, service, own)).into_iter().collect(),
        [first, second] => {
            let of_pod = own.map(|own| reading(Some(first), second, own));
            [reading(None, first, second)].into_iter().chain(of_pod).collect()
        }
        [host, service, namespace] => vec![reading(Some(host), service, namespace)],
        _ => Vec::new(),
    };
    let has_namespace = labels.len() == 3 && index.namespace(labels[2]).is_some();
    (readings, absolute.is_some() || labels.len() == 1 || has_namespace)
}

fn diagnose_service(index: &Index, service: &RegistryService, host: Option<&str>) -> NameDiagnosis {
    let key = &service.key;
    let found = |cause, details| NameDiagnosis { cause: Some(cause), service: None, details };
    if let Some(target) = service.alias_of.as_ref().filter(|_| host.is_none()) {
        return found(Cause::ExternalName, format!("Service {key} points to {target}."));
    }
    if service.resolution != ServiceResolution::Passthrough {
        return match host {
            Some(_) => found(Cause::PodNameMissing, format!("Service {key} is not headless.")),
            None => found(Cause::ServiceExists, format!("Service {key} has an address.")),
        };
    }
    let misses = index.count_misses();
    let slices = index.endpoint_slices(key);
    if index.count_misses() != misses || !index.is_synced(Kind::EndpointSlice) {
        return NameDiagnosis {
            details: format!("Service {key} is headless, and its pods are not known."),
            ..NameDiagnosis::default()
        };
    }
    let endpoints = || slices.iter().flat_map(|slice| &slice.endpoints);
    let own = endpoints().find(|endpoint| host.is_some() && endpoint.pod.as_deref() == host);
    match (host, own) {
        (Some(host), Some(own)) if own.ready => {
            let details = format!("Pod {host} is ready behind Service {key}, so check its `hostname` and `subdomain`.");
            found(Cause::PodNameMissing, details)
        }
        (Some(host), Some(_)) => found(Cause::NoReadyPod, format!("Pod {host} of Service {key} is not ready.")),
        _ if endpoints().next().is_none() => {
            found(Cause::NoReadyPod, format!("Service {key} has no pod with an address."))
        }
        _ if endpoints().all(|endpoint| !endpoint.ready) => {
            found(Cause::NoReadyPod, format!("No pod of Service {key} is ready."))
        }
        (Some(host), None) => found(Cause::PodNameMissing, format!("Service {key} has no pod {host}.")),
        (None, _) => found(Cause::ServiceExists, format!("Service {key} has a ready pod.")),
    }
}

/// Names the missing Service, and the nearest one. A Service in the same namespace wins a tie.
fn describe_missing(index: &Index, key: &ObjectKey, services: &[ObjectKey], own: Option<&Name>) -> String {
    let rank = |other @ ObjectKey { namespace, name }: &ObjectKey| {
        let elsewhere = *namespace != key.namespace;
        let distance = if elsewhere { count_typing_errors(&key.name, name) } else { name_distance(&key.name, name) };
        Some((distance? + 2 * usize::from(elsewhere), name.len(), other.clone()))
    };
    let nearest = services.iter().filter_map(rank).min();
    let nearest = nearest.map(|(.., ObjectKey { namespace, name })| {
        if Some(&namespace) == own {
            format!(" Did you mean {name}?")
        } else {
            format!(" Did you mean {name}.{namespace}?")
        }
    });
    let missing = match index.namespace(&key.namespace) {
        Some(_) => format!("There is no Service {key}."),
        None => format!("There is no namespace {}.", key.namespace),
    };
    missing + &nearest.unwrap_or_default()
}

/// Returns how far apart two names are, or `None` if they are unrelated. A name is close to another if it differs by a
/// typing error, or by a suffix such as the hash in the name of a pod.
pub fn name_distance(typed: &str, known: &str) -> Option<usize> {
    let is_part = |part: &str, whole: &str| {
        whole.strip_prefix(part).is_some_and(|rest| rest.starts_with('-') || part.len() >= 4)
            || whole.strip_suffix(part).is_some_and(|rest| rest.ends_with('-'))
    };
    count_typing_errors(typed, known).or_else(|| (is_part(typed, known) || is_part(known, typed)).then_some(3))
}

fn count_typing_errors(typed: &str, known: &str) -> Option<usize> {
    let allowed = if typed.len() < 6 { 1 } else { 2 };
    let edits = (typed.len().abs_diff(known.len()) <= allowed).then(|| strsim::osa_distance(typed, known));
    edits.filter(|edits| *edits <= allowed)
}

/// Returns the connections that a pod's question to `server` may become. One that works is enough for some answers.
///
/// The result is empty if the facts do not show where the question goes: NodeLocal DNSCache can take the address of the
/// cluster's DNS, and a DNS proxy forwards to a server that only the pod's own files name.
pub fn find_dns_connections(
    index: &Index,
    pod: &Arc<Pod>,
    server: Endpoint,
    transport: Transport,
    as_of: Ktime,
) -> Vec<WireConnection> {
    let is_service = matches!(index.address_owner(server.ip, as_of), AddressOwner::Service(_));
    let connections = match server.port {
        _ if (is_service || server.port == DNS_PROXY_PORT) && has_dns_cache(index) => Vec::new(),
        DNS_PROXY_PORT => find_lifelines(index, pod, Lifeline::Dns),
        _ if server.ip.is_loopback() => Vec::new(),
        _ => WireConnection::find_direct(index, &WireEnd::of_pod(pod, Some(server.ip)), server, as_of),
    };
    connections.into_iter().map(|connection| WireConnection { transport, ..connection }).collect()
}

/// Returns the Service at `server`, if the facts show that it has no ready endpoint.
pub fn find_unready_server(index: &Index, server: Endpoint, as_of: Ktime) -> Option<&ObjectKey> {
    let AddressOwner::Service(service) = index.address_owner(server.ip, as_of) else { return None };
    let misses = index.count_misses();
    let slices = index.endpoint_slices(&service.key);
    let has_ready = slices.iter().flat_map(|slice| &slice.endpoints).any(|endpoint| endpoint.ready);
    (!has_ready && index.count_misses() == misses && index.is_synced(Kind::EndpointSlice)).then_some(&service.key)
}
