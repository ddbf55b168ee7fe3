//! The outbound policy `ALLOW_ANY_DYNAMIC_DNS`: where a sidecar sends an HTTP request whose Host has no virtual host.
//!
//! Envoy's dynamic forward proxy resolves the Host, and connects to the result. The address and port that the client
//! called do not matter (`buildAllowAnyDFPCluster` in istiod).

use super::context::{CallContext, HopEndpoint, SourcePath, Trace, VisibleTarget};
use super::hop::{self, SourceEnd};
use super::outcome::{Caveat, ClientBytes, Component, MaybeKnown, Outcomes};
use crate::gap::GapKind;
use crate::mesh::dns::{self, NameAnswer, NameFault};
use crate::mesh::index::AddressOwner;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::xds::client_tls::{self, ClientTlsChoice, HopEncryption};
use crate::mesh::xds::routes::{normalize_host, parse_ip_host};
use crate::net::Endpoint;
use std::net::IpAddr;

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

/// Resolves a normalized Host as the client's pod does.
fn resolve(scope: &ProxyScope<'_>, host: &str) -> DnsAnswer {
    if let Some(ip) = parse_ip_host(host) {
        return DnsAnswer::Addresses(vec![ip]);
    }
    let mut addresses = match dns::resolve(scope.index, host, Some(&scope.proxy.key.namespace)).answer {
        NameAnswer::Service(_, records) => records.into_iter().flat_map(|record| record.ips).collect(),
        NameAnswer::Pod(_, record) => record.ips,
        NameAnswer::Address(ip) => vec![ip],
        NameAnswer::NoAddress(_, NameFault::UnknownHostname(_) | NameFault::OtherDomain(_))
        | NameAnswer::Entry(_)
        | NameAnswer::Outside
        | NameAnswer::Unknown => return DnsAnswer::Unknown,
        // The search for a short name goes on outside the cluster.
        NameAnswer::NoAddress(..) if !dns::has_cluster_label(host) => return DnsAnswer::Unknown,
        // The slices of a pod may be out of date.
        NameAnswer::NoAddress(..) if dns::ServiceName::parse(host).is_some_and(|name| name.pod.is_some()) => {
            return DnsAnswer::Unknown;
        }
        NameAnswer::NoAddress(..) | NameAnswer::NoService(_) => Vec::new(),
    };
    // The proxy asks only for the address families of its own pod (`SelectDNSLookupFamily` in istiod).
    addresses.retain(|ip| scope.proxy.ips.iter().any(|local| local.is_ipv4() == ip.is_ipv4()));
    addresses.sort_unstable();
    addresses.dedup();
    DnsAnswer::Addresses(addresses)
}
