//! The outbound policy `ALLOW_ANY_DYNAMIC_DNS`: where a sidecar sends an HTTP request whose Host has no virtual host.
//!
//! Envoy's dynamic forward proxy resolves the Host, and connects to the result. The address and port that the client
//! called do not matter (`buildAllowAnyDFPCluster` in istiod).

use super::context::{CallContext, HopEndpoint, SourcePath, Trace, VisibleTarget};
use super::hop::{self, SourceEnd};
use super::outcome::{Caveat, ClientBytes, Component, MaybeKnown, Outcomes};
use crate::gap::GapKind;
use crate::mesh::index::AddressOwner;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::{RegistryService, ServiceRegistry};
use crate::mesh::xds::client_tls::{self, ClientTlsChoice, HopEncryption};
use crate::mesh::xds::routes::{normalize_host, parse_ip_host};
use crate::net::Endpoint;
use std::net::IpAddr;

/// The longest chain of ExternalName Services that is followed. The limit also ends a circular chain.
const MAX_ALIASES: usize = 8;

/// The answer of DNS for a Host.
enum DnsAnswer {
    /// The proxy connects to one of these addresses. If the list is empty, the name does not exist.
    Addresses(Vec<IpAddr>),
    /// The facts do not determine the answer, for example for a name outside the cluster.
    Unknown,
}

/// Adds the outcomes of a request that the sidecar forwards by its Host.
pub(super) fn forward_by_host<'a, T: Trace>(
    context: &CallContext<'a>,
    scope: &ProxyScope<'a>,
    path: &SourcePath<'a, T>,
    out: &mut Outcomes,
) {
    let authority = match &path.sends {
        ClientBytes::Http { host: MaybeKnown::Known(Some(host)), .. } => Some(&**host),
        _ => None,
    };
    let answer = authority.map_or(DnsAnswer::Unknown, |authority| resolve(scope, &normalize_host(authority)));
    for choice in client_tls::choose_for_dynamic_dns(scope) {
        let default_port = if choice.encryption == HopEncryption::AsSent { 80 } else { 443 };
        // If the Host was not seen, assume the usual case: it contains the port that the client called.
        let port = authority.map_or(context.to.port, |authority| parse_port(authority).unwrap_or(default_port));
        let request = ForwardedRequest { context, path, choice, port };
        match &answer {
            DnsAnswer::Addresses(addresses) => request.connect(addresses, out),
            DnsAnswer::Unknown => request.connect_to_unknown(authority.unwrap_or("(unknown)"), out),
        }
    }
}

/// A request whose port and encryption are decided, and whose address depends on DNS.
struct ForwardedRequest<'r, 'a, T> {
    context: &'r CallContext<'a>,
    path: &'r SourcePath<'a, T>,
    choice: ClientTlsChoice<'a>,
    port: u16,
}

impl<'a, T: Trace> ForwardedRequest<'_, 'a, T> {
    /// Adds the outcomes for the case that the Host has these addresses.
    fn connect(&self, addresses: &[IpAddr], out: &mut Outcomes) {
        let endpoints = |ip: &IpAddr| hop::destination_endpoints(self.context, Endpoint::new(*ip, self.port), None);
        let endpoints = addresses.iter().flat_map(endpoints).collect();
        match addresses {
            [] => {
                let mut path = self.path.clone();
                let decision = || "the Host has no address: the proxy answers 503".to_owned();
                path.trace.add_step(Component::SourceProxy, decision, || "DNS");
                hop::end_at_source(self.context, path, SourceEnd::unresolved_host(), out);
            }
            [ip] => self.end_at(VisibleTarget::OriginalDst(Endpoint::new(*ip, self.port)), endpoints, out),
            _ => self.end_at(VisibleTarget::Endpoints, endpoints, out),
        }
    }

    /// Adds the outcomes for a Host whose address is unknown.
    ///
    /// One possibility is that the Host resolves to an address outside the cluster. If the client called an outside
    /// address, the simulation follows only this possibility, because the client probably found that outside address by
    /// resolving the same Host. If the client called an address in the cluster, there are two more possibilities: the
    /// Host resolves to the called address, or the Host does not exist.
    fn connect_to_unknown(&self, host: &str, out: &mut Outcomes) {
        let mut path = self.path.clone();
        path.caveats.push(Caveat::Gap(
            GapKind::Unsimulated,
            format!("the client's proxy resolves the Host {host} in DNS, and the facts do not contain the result"),
        ));
        let request = ForwardedRequest { path: &path, ..*self };
        request.end_at(VisibleTarget::Unknown, vec![HopEndpoint::unknown(self.context)], out);
        if !matches!(self.context.destination, AddressOwner::External) {
            request.connect(&[self.context.to.ip], out);
            request.connect(&[], out);
        }
    }

    fn end_at(&self, target: VisibleTarget, mut endpoints: Vec<HopEndpoint<'a>>, out: &mut Outcomes) {
        for endpoint in &mut endpoints {
            endpoint.encryption = self.choice.encryption;
            endpoint.tls_choice = Some(self.choice);
        }
        hop::end_at_endpoints(self.context, self.path, target, &endpoints, out);
    }
}

/// Returns the port of a Host such as `web:8080` or `[fd00::1]:8080`.
fn parse_port(authority: &str) -> Option<u16> {
    authority.rsplit_once(':')?.1.parse().ok()
}

/// Resolves a normalized Host in the same way as the DNS resolver in the client's pod, with the search domains that the
/// kubelet sets. For example, `web` can mean the Service `web` in the client's namespace.
fn resolve(scope: &ProxyScope<'_>, host: &str) -> DnsAnswer {
    if let Some(ip) = parse_ip_host(host) {
        return DnsAnswer::Addresses(vec![ip]);
    }
    if let Some(absolute) = host.strip_suffix('.') {
        return look_up(scope, absolute, MAX_ALIASES);
    }
    let suffix = scope.index.domain().suffix();
    let own_namespace = format!(".{}{suffix}", scope.proxy.key.namespace);
    let domains = [&own_namespace, suffix, &suffix[".svc".len()..]];
    let in_domains = domains.into_iter().map(|domain| format!("{host}{domain}"));
    let of_services = in_domains.filter(|name| name.ends_with(suffix));
    let mut answers = of_services.map(|name| look_up(scope, &name, MAX_ALIASES));
    let exists = |answer: &DnsAnswer| !matches!(answer, DnsAnswer::Addresses(addresses) if addresses.is_empty());
    answers.find(exists).unwrap_or_else(|| look_up(scope, host, MAX_ALIASES))
}

/// Returns the answer of the cluster's DNS for a fully qualified name. DNS has every Service, even one that `exportTo`
/// or a `Sidecar` hides from the client.
fn look_up(scope: &ProxyScope<'_>, name: &str, aliases_left: usize) -> DnsAnswer {
    if !name.ends_with(scope.index.domain().suffix()) {
        return DnsAnswer::Unknown;
    }
    let find = |name: &str| {
        scope.index.services_named(name).iter().find(|service| service.registry == ServiceRegistry::Kubernetes)
    };
    if let Some(service) = find(name) {
        return match &service.alias_of {
            Some(_) if aliases_left == 0 => DnsAnswer::Addresses(Vec::new()),
            Some(target) => look_up(scope, target, aliases_left - 1),
            None => DnsAnswer::Addresses(find_addresses(scope, service, None)),
        };
    }
    let Some((pod, service)) = name.split_once('.').and_then(|(pod, rest)| Some((pod, find(rest)?))) else {
        return DnsAnswer::Addresses(Vec::new());
    };
    // A name such as `db-0.db` begins with the `hostname` of a pod. The facts lack this field, so the pod's name is
    // used instead. In a StatefulSet, the two are equal. If no pod has that name, the answer is unknown, because a pod
    // with another name may have that `hostname`.
    let addresses = find_addresses(scope, service, Some(pod));
    if addresses.is_empty() { DnsAnswer::Unknown } else { DnsAnswer::Addresses(addresses) }
}

/// Returns the addresses that DNS has for a Service, or for one of its pods. A headless Service has the addresses of
/// its ready endpoints. The proxy asks DNS only for the address families (IPv4, IPv6) that its own pod has
/// (`SelectDNSLookupFamily` in istiod).
fn find_addresses(scope: &ProxyScope<'_>, service: &RegistryService, pod: Option<&str>) -> Vec<IpAddr> {
    let mut addresses: Vec<IpAddr> = if service.is_headless() || pod.is_some() {
        let endpoints = scope.index.endpoint_slices(&service.key).into_iter().flat_map(|slice| &slice.endpoints);
        let named = endpoints.filter(|endpoint| endpoint.ready && (pod.is_none() || endpoint.pod.as_deref() == pod));
        named.map(|endpoint| endpoint.address.to_canonical()).collect()
    } else {
        service.addresses.iter().map(ipnet::IpNet::addr).collect()
    };
    addresses.retain(|ip| scope.proxy.ips.iter().any(|own| own.is_ipv4() == ip.is_ipv4()));
    addresses.sort_unstable();
    addresses.dedup();
    addresses
}
