//! The `connectionPool` of a sidecar's inbound cluster, which connects to the application (`buildInboundCluster`).

use super::destination_rule::MergedDestinationRule;
use super::facts::{ConnectionPool, ObjectKey, Pod};
use super::index::Index;
use super::proxy_scope::ProxyScope;
use super::registry::{RegistryPort, RegistryService};
use std::fmt;
use std::sync::Arc;

/// The object that contains a setting.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SettingOwner<'a> {
    Sidecar(&'a ObjectKey),
    DestinationRule(&'a ObjectKey),
    Mesh,
}

/// Returns the ports of the Services in the pod's namespace that lead to this container port, the oldest Service first.
pub(crate) fn find_service_ports<'a>(
    index: &'a Index,
    pod: &Pod,
    port: u16,
) -> Vec<(&'a Arc<RegistryService>, &'a RegistryPort)> {
    let all = pod.ips.iter().flat_map(|ip| index.services_with_endpoint(ip.to_canonical()));
    let mut found: Vec<_> = all
        .filter(|(service, own, target)| {
            *target == port && !own.is_datagram() && service.key.namespace == pod.key.namespace
        })
        .map(|(service, own, _)| (service, own))
        .collect();
    found.sort_by(|(a, _), (b, _)| a.creation_order().cmp(&b.creation_order()));
    found
}

/// Returns the pool for a container port of the scope's pod. A `Sidecar` has priority over the DestinationRule of the
/// pod's Service, and the mesh configuration is the fallback. Each block replaces the others completely.
pub(crate) fn find_inbound_pool<'a>(
    scope: &ProxyScope<'a>,
    port: u16,
) -> Option<(SettingOwner<'a>, &'a ConnectionPool)> {
    let by_sidecar = scope.sidecar.and_then(|sidecar| {
        let for_port = |wanted| sidecar.inbound_pools.iter().find(|(number, _)| *number == wanted);
        let (_, pool) = for_port(Some(port)).or_else(|| for_port(None))?;
        Some((SettingOwner::Sidecar(&sidecar.key), pool))
    });
    let by_rule = || {
        let (service, service_port) = *find_service_ports(scope.index, scope.proxy, port).first()?;
        // A proxy gets only the DestinationRules of the Services that it imports.
        let rule = MergedDestinationRule::find(scope, service).filter(|_| scope.can_see(service))?;
        let (key, pool) = rule.find_setting(service_port.number, None, |policy| policy.pool.as_deref())?;
        Some((SettingOwner::DestinationRule(key), pool))
    };
    by_sidecar.or_else(by_rule).or_else(|| Some((SettingOwner::Mesh, scope.mesh.limits.pool.as_ref()?)))
}

impl fmt::Display for SettingOwner<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sidecar(key) => write!(f, "Sidecar {key}"),
            Self::DestinationRule(key) => write!(f, "DestinationRule {key}"),
            Self::Mesh => f.write_str("the mesh configuration"),
        }
    }
}
