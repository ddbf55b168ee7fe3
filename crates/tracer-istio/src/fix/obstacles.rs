//! The reasons why a fix must not declare or open the port of a call.

use super::context::{FixContext, is_wrong_protocol};
use super::guards::has_http_routes_for;
use super::scrapes::{can_merge_metrics, is_scrape_of_api};
use crate::mesh::facts::Transport;
use crate::mesh::gateway_api::HostRoutes;
use crate::mesh::index::Index;
use crate::mesh::port_hints::{PodPort, is_cluster_port, is_ephemeral};
use crate::mesh::protocol::Protocol;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::xds::inbound::find_inbound_port;
use crate::net::{Endpoint, Ktime};

/// A reason against a patch for a port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Obstacle {
    /// The kernel showed that no process listens on the port.
    NotListening,
    /// The port is undeclared, and will probably have another number after the next start.
    Ephemeral,
    /// Neither the pod nor a Service declares the port.
    Undeclared,
    /// The call is a scrape of a port that serves more than metrics, and the sidecar has a port for merged metrics.
    MergedMetrics,
    /// The client does not send HTTP, but HTTP routes apply to the port. Another protocol would turn them off.
    HttpRoutes,
}

/// Returns the reason against a route with mutual TLS to the called port.
///
/// Many pods declare no ports at all, and many omit the ports between their members. So an undeclared port counts only
/// if the pod declares others, and nothing else suggests that the port is in use.
pub(super) fn find_route_obstacle(context: &FixContext<'_>) -> Option<Obstacle> {
    let port = context.server_port()?;
    if needs_http(context) {
        return Some(Obstacle::HttpRoutes);
    }
    find_common_obstacle(context, &port).or_else(|| {
        let declares_others = port.pod.template.container_ports.as_ref().is_some_and(|ports| !ports.is_empty());
        let is_in_use = context.evidence.listens == Some(true) || is_cluster_port(port.number);
        (declares_others && !is_in_use && !is_declared(context.index, &port, context.as_of))
            .then_some(Obstacle::Undeclared)
    })
}

/// Returns whether the port must stay HTTP for its routes, although the client sends something else.
pub(super) fn needs_http(context: &FixContext<'_>) -> bool {
    is_wrong_protocol(context, Protocol::Http)
        && context.server_port().is_some_and(|port| has_http_routes(context.index, &port))
}

/// Returns whether sidecars or gateways apply HTTP routes to a Service port that is declared as HTTP and leads to this port.
fn has_http_routes(index: &Index, port: &PodPort<'_>) -> bool {
    port.services.iter().filter(|(_, own)| own.protocol.is_http()).any(|(service, own)| {
        let mut routes = index.virtual_services_by_host().exact(&service.hostname).iter();
        let leads_here = |routes: &HostRoutes| {
            routes.http.iter().flat_map(|route| &route.route).any(|to| {
                to.port.is_none_or(|number| number == own.number)
                    && to.host.starts_with(service.key.name.as_str())
                    && index.domain().resolve_short_name(&to.host, &routes.key.namespace) == service.hostname
            })
        };
        routes.any(|routes| has_http_routes_for(routes, own.number)) || index.routes_of_gateways().any(leads_here)
    })
}

/// Returns the reason against accepting plaintext on the called port.
pub(super) fn find_plaintext_obstacle(context: &FixContext<'_>) -> Option<Obstacle> {
    let port = context.server_port()?;
    find_common_obstacle(context, &port).or_else(|| {
        if can_merge_metrics(context, &port) && is_scrape_of_api(context, &port) {
            return Some(Obstacle::MergedMetrics);
        }
        let is_recorded = port.pod.template.container_ports.is_some();
        (is_recorded && !is_declared(context.index, &port, context.as_of)).then_some(Obstacle::Undeclared)
    })
}

fn find_common_obstacle(context: &FixContext<'_>, port: &PodPort<'_>) -> Option<Obstacle> {
    if context.evidence.listens == Some(false) {
        return Some(Obstacle::NotListening);
    }
    (is_ephemeral(port.number) && !is_declared(context.index, port, context.as_of)).then_some(Obstacle::Ephemeral)
}

/// Returns whether the address belongs to a pod that declares the port, or to something other than a pod.
pub(super) fn is_declared_at(index: &Index, to: Endpoint, as_of: Ktime) -> bool {
    index.pod_at(to.ip, as_of).is_none_or(|pod| is_declared(index, &PodPort::new(index, pod, to.port), as_of))
}

fn is_declared(index: &Index, port: &PodPort<'_>, as_of: Ktime) -> bool {
    let PodPort { pod, number, services } = port;
    let template = &pod.template;
    !services.is_empty()
        || template.container_ports.as_ref().is_some_and(|ports| ports.contains(number))
        || template.named_ports.iter().any(|named| named.number == *number && named.transport == Transport::Tcp)
        || template.scrape_port == Some(*number)
        || find_inbound_port(&ProxyScope::new(index, pod, as_of), *number).is_some()
}
