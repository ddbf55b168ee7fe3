//! Finds the addresses and the port that a client dials for a destination.

use super::dns::{ClusterDns, DnsAnswer};
use super::scope::FoundObject;
use super::{Destination, DestinationHost, DestinationPort, NameScope, ObjectName, list_choices};
use std::net::IpAddr;
use std::sync::Arc;
use tracer_istio::mesh::facts::{Enrolment, Pod, Transport};
use tracer_istio::mesh::index::Index;
use tracer_istio::mesh::registry::RegistryService;
use tracer_istio::net::Ktime;

/// A server that a client may dial.
#[derive(Clone, Debug)]
pub(crate) struct Target<'a> {
    /// At least one address, the primary one first.
    pub(super) ips: Vec<IpAddr>,
    /// The addresses that the mesh's DNS server returns instead, to the clients that use it.
    pub(super) captured_ips: Vec<IpAddr>,
    pub(crate) pod: Option<&'a Arc<Pod>>,
}

/// All servers of a destination.
#[derive(Debug)]
pub(crate) struct Targets<'a> {
    /// At least one server, each with its port.
    pub(crate) servers: Vec<(Target<'a>, u16)>,
    /// The DNS name that the client dials. `None` if it dials an address.
    pub(crate) host: Option<String>,
    pub(crate) notes: Vec<String>,
}

impl<'a> Target<'a> {
    pub(super) fn at(ips: Vec<IpAddr>) -> Self {
        Self { ips, captured_ips: Vec::new(), pod: None }
    }

    pub(super) fn of_pod(pod: &'a Arc<Pod>) -> Self {
        Self { pod: Some(pod), ..Self::at(pod.ips.to_vec()) }
    }

    /// Returns the first address of a family that the client has too.
    pub(crate) fn address_for(&self, index: &Index, client: Option<&Pod>) -> IpAddr {
        let is_captured = !self.captured_ips.is_empty() && client.is_some_and(|client| captures_dns(index, client));
        let ips = if is_captured { &self.captured_ips } else { &self.ips };
        let has_family =
            |ip: &&IpAddr| client.is_some_and(|pod| pod.ips.iter().any(|own| own.is_ipv4() == ip.is_ipv4()));
        *ips.iter().find(has_family).unwrap_or(&ips[0])
    }
}

/// Returns the servers of a destination, for a client in `namespace`.
pub(crate) fn find_targets<'a>(
    index: &'a Index,
    scope: &NameScope,
    namespace: Option<&str>,
    to: &Destination,
    as_of: Ktime,
) -> Result<Targets<'a>, String> {
    let dns = ClusterDns { index, scope, namespace, as_of };
    let port = to.port.as_ref();
    match &to.host {
        DestinationHost::Ip(ip) => {
            let Some(DestinationPort::Number(port)) = port else {
                return Err(format!(
                    "to \"{ip}\" has no port; expected IP:PORT, such as 10.244.1.7:9300 or [fd00::7]:9300"
                ));
            };
            Ok(Targets { servers: vec![(Target::at(vec![*ip]), *port)], host: None, notes: Vec::new() })
        }
        DestinationHost::Dns(name) => {
            if let Some(answer) = dns.resolve(name)? {
                return dial_name(name, answer, port);
            }
            // istioctl names a pod `web-0.shop`. A workload is not found this way: `web.shop` without a Service is
            // a name that the real client cannot resolve.
            let as_pod = name.parse::<ObjectName>().ok().filter(|_| to.scheme.is_none() && !name.contains(".svc"));
            let found = as_pod.map(|name| scope.find(index, &name, false)).and_then(Result::ok).flatten();
            let is_pod = |found: &FoundObject<'_>| found.is_pod() && name.matches('.').count() < 2;
            let found = found.filter(is_pod).ok_or_else(|| dns.describe_unknown(name))?;
            let mut targets = dial_pods(index, &found, port)?;
            targets.notes.push(format!("{name} is no DNS name, so the call goes to the IP of pod {}", found.key));
            Ok(targets)
        }
        DestinationHost::Object(name) => match scope.find(index, name, false)? {
            Some(FoundObject { service: Some(service), .. }) => {
                dial_name(&service.hostname, dns.resolve_service(service)?, port)
            }
            Some(found) => dial_pods(index, &found, port),
            None => Err(match scope.find(index, name, true) {
                Ok(Some(FoundObject { key, .. })) => {
                    format!("{name} is a Service, not a pod or a workload; call it as {}.{}", key.name, key.namespace)
                }
                _ => scope.describe_missing(index, name, scope.missing_pod_hint),
            }),
        },
    }
}

/// Returns whether a name belongs to the world outside: the cluster's DNS lacks it, and it is no mistyped name of a
/// Service.
pub(crate) fn is_public_name(
    index: &Index,
    scope: &NameScope,
    namespace: Option<&str>,
    name: &str,
    as_of: Ktime,
) -> bool {
    ClusterDns { index, scope, namespace, as_of }.is_public(name)
}

fn dial_name<'a>(name: &str, answer: DnsAnswer<'a>, port: Option<&DestinationPort>) -> Result<Targets<'a>, String> {
    let DnsAnswer { targets, service, note } = answer;
    let port = match port {
        Some(DestinationPort::Number(number)) => *number,
        Some(DestinationPort::Name(port)) => choose_port(name, &service_ports(service), Some(port))?,
        None => choose_port(name, &service_ports(service), None)?,
    };
    Ok(Targets {
        servers: targets.into_iter().map(|target| (target, port)).collect(),
        host: Some(name.to_owned()),
        notes: note.map(|note| format!("{name} {note}")).into_iter().collect(),
    })
}

fn dial_pods<'a>(
    index: &Index,
    found: &FoundObject<'a>,
    port: Option<&DestinationPort>,
) -> Result<Targets<'a>, String> {
    let mut servers = Vec::new();
    for pod in found.pods.iter().filter(|pod| !pod.gone && !pod.ips.is_empty()) {
        let ports = pod.template.named_ports.iter().filter(|port| port.transport == Transport::Tcp);
        let ports: Vec<_> = ports.map(|port| (&*port.name, port.number)).collect();
        let number = match port {
            Some(DestinationPort::Number(number)) => *number,
            Some(DestinationPort::Name(name)) => choose_port(&found.describe(), &ports, Some(name))?,
            // The facts have only the ports with a name, so even a single one may not be the one that is meant.
            None => return Err(describe_missing_port(&found.describe(), &ports, None)),
        };
        servers.push((Target::of_pod(pod), number));
    }
    let Some((_, number)) = servers.first() else {
        return Err(format!("cannot call {}: no pod of it runs with an address", found.describe()));
    };
    let has_port = |service: &&Arc<RegistryService>| !service.is_headless() && service.port(*number).is_some();
    let note = index.service(&found.key).filter(has_port).map(|service| {
        let (key, name, namespace) = (&service.key, &service.key.name, &service.key.namespace);
        format!("the call goes to a pod IP; to call Service {key} instead, use {name}.{namespace}:{number}")
    });
    Ok(Targets { servers, host: None, notes: note.into_iter().collect() })
}

fn service_ports(service: Option<&RegistryService>) -> Vec<(&str, u16)> {
    let ports = service.into_iter().flat_map(|service| service.ports.iter());
    ports.filter(|port| port.transport == Transport::Tcp).map(|port| (&*port.name, port.number)).collect()
}

/// Returns the port with this name, or without a name the only port.
fn choose_port(owner: &str, ports: &[(&str, u16)], name: Option<&str>) -> Result<u16, String> {
    let found = match name {
        Some(name) => ports.iter().find(|(own, _)| *own == name),
        None => ports.first().filter(|_| ports.len() == 1),
    };
    found.map(|(_, number)| *number).ok_or_else(|| describe_missing_port(owner, ports, name))
}

fn describe_missing_port(owner: &str, ports: &[(&str, u16)], name: Option<&str>) -> String {
    let describe = |(name, number): &(&str, u16)| match *name {
        "" => format!(":{number}"),
        name => format!(":{number} ({name})"),
    };
    let choices: Vec<_> = ports.iter().map(describe).collect();
    let advice = if choices.is_empty() { ":PORT".to_owned() } else { format!("one of {}", list_choices(&choices)) };
    match name {
        Some(name) => format!("{owner} has no port named {name}; use {advice}"),
        None => format!("the call to {owner} needs a port; add {advice}"),
    }
}

/// Returns whether the pod's proxy answers its DNS queries.
pub(crate) fn captures_dns(index: &Index, pod: &Pod) -> bool {
    match &*pod.enrolment {
        Enrolment::Ambient(capture) => capture.dns,
        Enrolment::Sidecar(_) => {
            pod.template.proxy.captures_dns.or(index.mesh_config_of(pod).limits.proxy.captures_dns) == Some(true)
        }
        Enrolment::Gateway | Enrolment::None => false,
    }
}
