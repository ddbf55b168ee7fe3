//! BackendTLSPolicy. istiod turns the policies of a service into one DestinationRule in the service's namespace
//! (`DestinationRuleCollection`), whose settings fill in what the users' rules leave unset (`mergeDestinationRule`).

use super::MergedDestinationRule;
use crate::mesh::facts::{BackendTlsPolicy, BackendTlsTarget, TrafficPolicy};
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::{RegistryPort, RegistryService, ServiceRegistry};

/// Returns the references to a service that apply to a proxy, the oldest policy first.
pub(crate) fn list_targets<'a>(
    scope: &ProxyScope<'a>,
    service: &RegistryService,
) -> impl Iterator<Item = (&'a BackendTlsPolicy, &'a BackendTlsTarget)> {
    let kind = if service.registry == ServiceRegistry::Kubernetes { "Service" } else { "ServiceEntry" };
    let (home, client) = (&service.key.namespace, &scope.proxy.key.namespace);
    let policies = scope.index.backend_tls_policies(home).iter();
    let targets = policies.flat_map(|policy| policy.targets.iter().map(move |target| (&**policy, target)));
    targets.filter(move |(_, target)| {
        target.name == service.key.name
            && target.kind == kind
            && target.port.as_ref().is_none_or(|name| service.ports.iter().any(|port| port.name == *name))
            && scope.control_plane().reads_gateway_api
            && (home == client || scope.mesh.default_destination_rule_export_to.rank(home, client).is_some())
    })
}

/// Returns the policy that decides the TLS of a cluster. `rule` has the users' rules for the service.
pub(crate) fn find_policy<'a>(
    scope: &ProxyScope<'a>,
    service: &RegistryService,
    (port, subset): (&RegistryPort, Option<&str>),
    rule: Option<&MergedDestinationRule<'a>>,
) -> Option<&'a BackendTlsPolicy> {
    let targets =
        list_targets(scope, service).filter(|(_, target)| target.port.as_ref().is_none_or(|name| *name == port.name));
    let (policy, target) = targets.min_by_key(|(_, target)| target.port.is_none())?;
    let Some(rule) = rule else { return Some(policy) };
    let find_port = |traffic: &'a TrafficPolicy| traffic.port_level.iter().find(|(number, _)| *number == port.number);
    // The settings for a port inherit nothing, so they decide even without `tls`.
    let decides = |traffic: &'a TrafficPolicy| traffic.tls.is_some() || find_port(traffic).is_some();
    let of_host = rule.host_rule().and_then(|rule| rule.traffic_policy.as_ref());
    let is_overridden = rule.key().namespace != service.key.namespace
        || subset.and_then(|name| rule.subset(name)?.traffic_policy.as_ref()).is_some_and(decides)
        || match target.port {
            Some(_) => of_host.and_then(find_port).is_some_and(|(_, settings)| settings.tls.is_some()),
            None => of_host.is_some_and(decides),
        };
    (!is_overridden).then_some(policy)
}
