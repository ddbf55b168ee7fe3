//! The object and the field that explain why a gateway has no cluster or no address for the destination of a route.

use super::ObjectField;
use super::diagnosis::GatewayFault;
use super::server::AnyServer;
use crate::mesh::destination_rule::MergedDestinationRule;
use crate::mesh::facts::{DestinationRule, Kind, RouteDestination};
use crate::mesh::gateway_api::HostRoutes;
use crate::mesh::hosts::is_subset_of;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::{RegistryService, ServiceRegistry, ServiceResolution};
use crate::mesh::xds::cluster::{ClusterEndpoints, OutboundCluster};
use crate::net::Endpoint;
use crate::verdict::Cause;
use std::net::Ipv4Addr;

/// Explains why istiod pushes no cluster for a destination. `field` has the destination.
pub(crate) fn explain_missing_cluster(
    scope: &ProxyScope<'_>,
    routes: &HostRoutes,
    destination: &RouteDestination,
    server: AnyServer<'_>,
    field: ObjectField,
) -> GatewayFault {
    let (index, own) = (scope.index, &scope.proxy.key.namespace);
    let host = index.domain().resolve_short_name(&destination.host, &routes.key.namespace);
    let (field, detail) = match (scope.find_route_target(&host), index.services_by_host().for_host(&host).first()) {
        (None, None) if destination.host.is_empty() => {
            (field, "Istio does not support this kind of backend".to_owned())
        }
        (None, None) => (field, format!("no Service or ServiceEntry has the host {host}")),
        (None, Some(hidden)) => (export_field(hidden), format!("it is hidden from the gateway's namespace {own}")),
        (Some(service), _) => {
            let port = destination.port.or(service.only_port()).unwrap_or(server.port());
            match destination.subset.as_deref().filter(|_| service.port(port).is_some()) {
                None if destination.port.is_none() => (
                    field,
                    format!(
                        "it names no port, so the gateway's port {port} applies, which {} lacks",
                        service.first.display_name()
                    ),
                ),
                None => (field, format!("{} has no TCP port {port}", service.first.display_name())),
                Some(subset) => explain_missing_subset(scope, service.first, subset, field),
            }
        }
    };
    GatewayFault::new(Cause::BackendMissing, field, detail)
}

fn export_field(service: &RegistryService) -> ObjectField {
    match service.registry {
        ServiceRegistry::Kubernetes => {
            ObjectField::new(Kind::Service, &service.key, "metadata.annotations[networking.istio.io/exportTo]")
        }
        ServiceRegistry::ServiceEntry => ObjectField::new(Kind::ServiceEntry, &service.key, "spec.exportTo"),
    }
}

fn explain_missing_subset(
    scope: &ProxyScope<'_>,
    service: &RegistryService,
    subset: &str,
    field: ObjectField,
) -> (ObjectField, String) {
    let (index, own) = (scope.index, &scope.proxy.key.namespace);
    let has_subset = |rule: &&DestinationRule| {
        rule.subsets.iter().any(|known| *known.name == *subset)
            && is_subset_of(&service.hostname, &index.domain().resolve_short_name(&rule.host, &rule.key.namespace))
    };
    let declaring = index
        .all_destination_rules()
        .filter(has_subset)
        .min_by_key(|rule| (rule.key.namespace != service.key.namespace, &rule.key));
    let rule_field = |key, path: &str| ObjectField::new(Kind::DestinationRule, key, path);
    match (MergedDestinationRule::find(scope, service), declaring) {
        (Some(used), Some(rule)) if used.key().namespace != rule.key.namespace => (
            rule_field(used.key(), "spec.subsets"),
            format!("the gateway uses this rule, and not {}, which has the subset {subset}", rule.key),
        ),
        (_, Some(rule)) if rule.workload_selector.is_some() => (
            rule_field(&rule.key, "spec.workloadSelector"),
            format!("the rule has the subset {subset}, but does not select the gateway"),
        ),
        (_, Some(rule))
            if rule.key.namespace == service.key.namespace || rule.key.namespace == scope.mesh.root_namespace =>
        {
            (
                rule_field(&rule.key, "spec.exportTo"),
                format!("the rule has the subset {subset}, but is hidden from the gateway's namespace {own}"),
            )
        }
        (_, Some(rule)) => (
            rule_field(&rule.key, "metadata.namespace"),
            format!(
                "the rule has the subset {subset}, but a gateway uses only rules of its own namespace, of the Service's, and of the root namespace"
            ),
        ),
        (Some(used), None) => (rule_field(used.key(), "spec.subsets"), format!("it has no subset {subset}")),
        (None, None) => (field, format!("no DestinationRule for {} has the subset {subset}", service.hostname)),
    }
}

/// Explains why a cluster can never have an address. A gateway's client has called the gateway itself, so there is no
/// original destination to connect to (`convertResolution`).
pub(crate) fn explain_missing_address<'a>(
    scope: &ProxyScope<'a>,
    cluster: &OutboundCluster<'a>,
) -> Option<GatewayFault> {
    let service = cluster.service;
    let has_no_endpoints = || {
        let endpoints = cluster.endpoints(scope, Endpoint::new(Ipv4Addr::UNSPECIFIED.into(), 0));
        matches!(endpoints, ClusterEndpoints::Balanced(endpoints) if endpoints.is_empty())
    };
    let (field, detail) = match &cluster.rule {
        Some(rule) if cluster.keeps_destination() => {
            (ObjectField::new(Kind::DestinationRule, rule.key(), "spec.trafficPolicy.loadBalancer"), "PASSTHROUGH")
        }
        _ if service.registry == ServiceRegistry::ServiceEntry
            && service.resolution == ServiceResolution::Passthrough
            && has_no_endpoints() =>
        {
            (ObjectField::new(Kind::ServiceEntry, &service.key, "spec.resolution"), "NONE")
        }
        _ => return None,
    };
    let detail =
        format!("{detail} needs the address that the client called, and at a gateway that is the gateway's own");
    Some(GatewayFault::new(Cause::EgressWithoutAddress, field, detail))
}
