//! Explains by the facts why a name has no address, or why a DNS server does not answer (`docs/dns.md#reasons`).

use crate::mesh::dns::{NameAnswer, NameFault, NameResolution, ServiceName, resolve};
use crate::mesh::facts::{Kind, ObjectKey, Pod, Transport};
use crate::mesh::index::{AddressOwner, Index};
use crate::mesh::network_policy::{Lifeline, WireConnection, WireEnd, find_lifelines, has_dns_cache};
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

/// Explains why `name` has no address for a client in `namespace`. `name` is without the domains of the search path.
///
/// This compares the name with all Services, so keep the result for a while.
pub fn diagnose_name(index: &Index, name: &str, namespace: Option<&Name>) -> NameDiagnosis {
    let mut diagnosis = diagnose_in_cluster(index, name, namespace);
    if matches!(diagnosis.cause, Some(Cause::ServiceMissing | Cause::PodNameMissing | Cause::NoReadyPod))
        && index.may_span_clusters()
        && let Some(clause) = resolve(index, name, namespace.map(Name::as_str)).describe_other_clusters(index)
    {
        diagnosis.details.extend([" Istio is set up for several clusters, but ", clause, "."]);
    }
    diagnosis
}

fn diagnose_in_cluster(index: &Index, name: &str, namespace: Option<&Name>) -> NameDiagnosis {
    let found = |cause, details: String| NameDiagnosis { cause: Some(cause), service: None, details };
    if !index.is_synced(Kind::Service) || !index.is_synced(Kind::Namespace) {
        return NameDiagnosis::default();
    }
    // `web.svc` is `web` with a part of a search domain.
    let short = name.strip_suffix(index.domain().suffix()).or_else(|| name.strip_suffix(".svc"));
    let name = short.filter(|short| !short.contains('.')).unwrap_or(name);
    if let Some(diagnosis) = diagnose_known(index, name, namespace) {
        return diagnosis;
    }
    let mut readings = ServiceName::search(index, name, namespace.map(Name::as_str));
    readings.reverse();
    let has_namespace = name.splitn(3, '.').nth(2).is_some_and(|last| index.namespace(last).is_some());
    let is_surely_in_cluster = short.is_some() || !name.contains('.') || has_namespace;
    let services = if readings.is_empty() { Vec::new() } else { index.keys(Kind::Service) };
    for ServiceName { key, pod: host, .. } in &readings {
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
            let host = host.as_ref().map_or_default(|host| format!("{host}."));
            let names = others.iter().take(MAX_NAMED).map(|other| format!("{host}{}.{}", other.name, other.namespace));
            let names = names.collect::<Vec<_>>().join(" or ");
            let details = format!("There is no Service {key}. Did you mean {names}?");
            let service = (others.len() == 1).then(|| others[0].clone());
            return NameDiagnosis { service, ..found(Cause::ServiceInOtherNamespace, details) };
        }
    }
    let is_in_cluster =
        |one: &&ServiceName| is_surely_in_cluster || one.pod.is_none() && index.namespace(&one.key.namespace).is_some();
    match readings.iter().find(is_in_cluster) {
        Some(ServiceName { key, .. }) => {
            found(Cause::ServiceMissing, describe_missing(index, key, &services, namespace))
        }
        // The client's namespace decides what a short name means.
        None if !name.contains('.') => NameDiagnosis::default(),
        None => found(Cause::OutsideName, String::new()),
    }
}

/// Returns `None` unless the name means a Service or a ServiceEntry of the facts.
fn diagnose_known(index: &Index, name: &str, namespace: Option<&Name>) -> Option<NameDiagnosis> {
    let misses = index.count_misses();
    let NameResolution { aliases, answer } = resolve(index, name, namespace.map(Name::as_str));
    let knows_pods = index.count_misses() == misses && index.is_synced(Kind::EndpointSlice);
    let service = match (aliases.first(), &answer) {
        (None, NameAnswer::NoAddress(_, NameFault::OtherDomain(_))) => return None,
        (Some(service), _)
        | (_, NameAnswer::Service(service, _) | NameAnswer::Pod(service, _) | NameAnswer::NoAddress(service, _)) => {
            *service
        }
        (_, NameAnswer::Entry(entry)) if entry.hostname == name => {
            let details = format!("ServiceEntry {} declares this host.", entry.key);
            return Some(NameDiagnosis { cause: Some(Cause::ServiceEntryHost), service: None, details });
        }
        _ => return None,
    };
    let (key, label) = (&service.key, name.split('.').next()?);
    let (cause, details) = match answer {
        _ if !aliases.is_empty() => {
            (Cause::ExternalName, format!("Service {key} points to {}.", service.alias_of.as_ref()?))
        }
        NameAnswer::Service(..) if !service.is_headless() => {
            (Cause::ServiceExists, format!("Service {key} has an address."))
        }
        _ if !service.is_headless() => (Cause::PodNameMissing, format!("Service {key} is not headless.")),
        _ if !knows_pods => {
            let details = format!("Service {key} is headless, and its pods are not known.");
            return Some(NameDiagnosis { cause: None, service: Some(key.clone()), details });
        }
        NameAnswer::Service(..) => (Cause::ServiceExists, format!("Service {key} has a ready pod.")),
        NameAnswer::NoAddress(_, NameFault::NoPods) => {
            (Cause::NoReadyPod, format!("Service {key} has no pod with an address."))
        }
        NameAnswer::NoAddress(_, NameFault::NoReadyPod) => {
            (Cause::NoReadyPod, format!("No pod of Service {key} is ready."))
        }
        NameAnswer::NoAddress(_, NameFault::PodNotReady(_)) => {
            (Cause::NoReadyPod, format!("Pod {label} of Service {key} is not ready."))
        }
        NameAnswer::NoAddress(_, NameFault::NoSuchPod(_) | NameFault::UnknownHostname(_)) => {
            (Cause::PodNameMissing, format!("Service {key} has no pod {label}."))
        }
        _ => (
            Cause::PodNameMissing,
            format!("Pod {label} is ready behind Service {key}, so check its `hostname` and `subdomain`."),
        ),
    };
    Some(NameDiagnosis { cause: Some(cause), service: Some(key.clone()), details })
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

/// Returns the number of edits between two names, if a typing error can explain them.
pub fn count_typing_errors(typed: &str, known: &str) -> Option<usize> {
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
