//! Step S5 of `docs/classification.md`: the Envoy cluster that a route leads to, and its endpoints.

use crate::mesh::destination_rule::{ClusterPolicy, MergedDestinationRule, backend_tls};
use crate::mesh::facts::{BackendTlsPolicy, Labels, RouteDestination};
use crate::mesh::index::{EndpointName, ServiceEndpoint, TlsModeLabel};
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::{RegistryPort, RegistryService, ServiceRegistry, ServiceResolution};
use crate::net::{Endpoint, Name};
use std::sync::Arc;

/// The usual port of an east-west gateway (`DefaultNetworkGatewayPort`).
pub const EAST_WEST_PORT: u16 = 15443;
/// Stands for a named target port whose number only another cluster knows.
pub(crate) const UNKNOWN_PORT: u16 = 0;

/// An outbound cluster of Envoy, `outbound|port|subset|host`, with its DestinationRule.
#[derive(Clone, Debug)]
pub(crate) struct OutboundCluster<'a> {
    pub(crate) service: &'a Arc<RegistryService>,
    pub(crate) port: &'a RegistryPort,
    pub(crate) subset: Option<Name>,
    /// Whether an object, such as a VirtualService, has a route to this cluster.
    pub(crate) has_route: bool,
    pub(crate) rule: Option<MergedDestinationRule<'a>>,
    pub(crate) policy: Option<ClusterPolicy<'a>>,
    /// The BackendTLSPolicy from which the TLS of `policy` comes.
    pub(crate) backend_tls: Option<&'a BackendTlsPolicy>,
    /// Whether the proxy chooses an endpoint even if the service asks it to keep the client's destination address.
    always_balances: bool,
}

/// The endpoints to which a cluster may connect.
#[derive(Clone, Debug)]
pub(crate) enum ClusterEndpoints<'a> {
    /// The client's destination address, for clusters of type ORIGINAL_DST.
    OriginalDst(Endpoint),
    /// The endpoints among which the proxy chooses one. They are all ready, unless the cluster is in panic mode (see
    /// `is_in_panic`).
    Balanced(Vec<ServiceEndpoint<'a>>),
}

/// A gateway has no original destination (`convertResolution`). Other proxies balance a headless Service with
/// `PILOT_ENABLE_EDS_FOR_HEADLESS_SERVICES`.
fn always_balances(scope: &ProxyScope<'_>, service: &RegistryService) -> bool {
    scope.proxy.is_gateway() || scope.control_plane().balances_headless && service.is_headless()
}

impl<'a> OutboundCluster<'a> {
    /// Creates the cluster to which istiod's default route for a Service port leads. Returns `None` if there is no such
    /// cluster, for example for a UDP port (`buildOutboundClusters`).
    ///
    /// Several services, such as two ServiceEntries, can declare the same host. istiod builds the host's clusters from
    /// only one of them, and may add ports of the others (see `MergedService`). If istiod does not add a port, that
    /// port has no cluster, although it may have a listener.
    pub(crate) fn for_service(
        scope: &ProxyScope<'a>,
        service: &'a Arc<RegistryService>,
        port: &'a RegistryPort,
    ) -> Option<Self> {
        let merged = scope.find_imported(&service.hostname).unwrap_or_else(|| service.into());
        let (service, port) = (merged.first, merged.port(port.number)?);
        if service.alias_of.is_some() || port.protocol.outbound_listener().is_none() {
            return None;
        }
        Some(Self::new(scope, service, port, None))
    }

    fn new(
        scope: &ProxyScope<'a>,
        service: &'a Arc<RegistryService>,
        port: &'a RegistryPort,
        subset: Option<Name>,
    ) -> Self {
        let rule = MergedDestinationRule::find(scope, service);
        let mut policy = rule.as_ref().map(|rule| rule.policy(scope, port.number, subset.as_deref()));
        let backend_tls = backend_tls::find_policy(scope, service, (port, subset.as_deref()), rule.as_ref());
        if let Some(backend) = backend_tls {
            policy.get_or_insert_default().tls = Some(&backend.tls);
        }
        let always_balances = always_balances(scope, service);
        Self { service, port, subset, has_route: false, rule, policy, backend_tls, always_balances }
    }

    /// Creates the cluster for the destination of a route. `namespace` is the namespace of the object with the route,
    /// such as a VirtualService. Returns `None` if istiod pushes no such cluster (`GetDestinationCluster`).
    pub(crate) fn for_route(
        scope: &ProxyScope<'a>,
        destination: &RouteDestination,
        namespace: &str,
        listener_port: u16,
        is_tcp: bool,
    ) -> Option<Self> {
        let host = scope.index.domain().resolve_short_name(&destination.host, namespace);
        let named = scope.find_route_target(&host)?;
        // A destination without a port leads to the listener's port. Exception: if the Service has a single port, a
        // `tcp` or `tls` route leads to the Service's port.
        let only_port = if is_tcp { named.only_port() } else { None };
        let number = destination.port.or(only_port).unwrap_or(listener_port);
        // A route to an ExternalName Service leads to the host that this Service points to. If that host is another
        // ExternalName Service, there is no cluster.
        let merged = match &named.first.alias_of {
            Some(_) if !is_tcp && !scope.is_known_to_http_routes(named.first, listener_port) => return None,
            Some(target) => scope.find_imported(target).filter(|merged| merged.first.alias_of.is_none())?,
            None => named,
        };
        let service = merged.first;
        let port = merged.port(number).filter(|port| port.protocol.outbound_listener().is_some())?;
        let cluster = Self { has_route: true, ..Self::new(scope, service, port, destination.subset.clone()) };
        (cluster.subset.is_none() || cluster.subset_labels().is_some()).then_some(cluster)
    }

    /// Returns the cluster of a subset, or `None` if the DestinationRule lacks it.
    pub(crate) fn for_subset(&self, scope: &ProxyScope<'a>, subset: &str) -> Option<Self> {
        Some(Self::new(scope, self.service, self.port, Some(subset.into()))).filter(|own| own.subset_labels().is_some())
    }

    /// Returns whether the proxy connects to the client's destination address (`convertResolution`, and
    /// `applyLoadBalancer` for PASSTHROUGH).
    pub(crate) fn keeps_destination(&self) -> bool {
        self.service.resolution == ServiceResolution::Passthrough && !self.always_balances
            || self.policy.is_some_and(|policy| policy.passthrough)
    }

    /// Returns the endpoints for a connection to `to` (`endpoint_builder.go filterIstioEndpoint`).
    pub(crate) fn endpoints(&self, scope: &ProxyScope<'a>, to: Endpoint) -> ClusterEndpoints<'a> {
        if self.keeps_destination() {
            // The proxy also keeps the client's destination port. Exception: for a ServiceEntry with resolution NONE,
            // the proxy uses `targetPort` instead (`PassthroughTargetPorts`). The exception covers only the ports that
            // `self.service` itself declares. It does not cover ports that istiod merged in from another ServiceEntry
            // with the same host.
            let changes_port = self.service.registry == ServiceRegistry::ServiceEntry
                && self.service.resolution == ServiceResolution::Passthrough;
            let own_port = self.service.port(self.port.number).filter(|_| changes_port);
            let port = own_port.and_then(|port| port.target).unwrap_or(to.port);
            return ClusterEndpoints::OriginalDst(Endpoint { ip: to.ip, port });
        }
        let mut endpoints = self.all_endpoints(scope);
        let subset = self.subset_labels();
        endpoints.retain(|endpoint| !endpoint.terminating && subset.is_none_or(|own| may_select(scope, own, endpoint)));
        if !is_in_panic(&endpoints, self.panic_threshold(scope)) {
            endpoints.retain(|endpoint| endpoint.ready);
        }
        ClusterEndpoints::Balanced(endpoints)
    }

    /// Returns the labels of the subset, if the service has endpoints and none of them has these labels.
    pub(crate) fn find_unmatched_labels(&self, scope: &ProxyScope<'a>) -> Option<&'a Labels> {
        let subset = self.subset_labels().filter(|labels| !labels.is_empty() && !self.keeps_destination())?;
        let endpoints = self.all_endpoints(scope);
        let is_other =
            |endpoint: &ServiceEndpoint<'_>| endpoint.labels.is_some() && !may_select(scope, subset, endpoint);
        (!endpoints.is_empty() && endpoints.iter().all(is_other)).then_some(subset)
    }

    /// Returns the percentage of ready endpoints below which the proxy also uses the endpoints that are not ready. The
    /// result 0 means that the proxy never uses unready endpoints.
    ///
    /// The threshold is the `minHealthPercent` of the mesh configuration (`applyDefaultTrafficPolicy`).
    ///
    /// If a DestinationRule has `outlierDetection`, the result is 0. There are two cases:
    /// - The rule has no `minHealthPercent`. istiod then sets the threshold to 0 (`applyOutlierDetection`).
    /// - The rule has a `minHealthPercent` above 0. istiod then sends no unready endpoints to the proxy
    ///   (`supportsUnhealthyEndpoints`).
    fn panic_threshold(&self, scope: &ProxyScope<'a>) -> u8 {
        if scope.mesh.min_health_percent == 0 || self.policy.is_some_and(|policy| policy.has_outlier_detection) {
            return 0;
        }
        let istiod = scope.control_plane();
        // With `PILOT_SEND_UNHEALTHY_ENDPOINTS`, or for a Service with a traffic distribution, istiod always sends all
        // endpoints. But the proxy never uses the unready ones, because istiod also sets the threshold to 0
        // (`ForcesSupportUnhealthyEndpoints`).
        let is_disabled = istiod.always_sends_unready || self.service.prefers_near_endpoints;
        if istiod.sends_unready_by_default && !is_disabled { scope.mesh.min_health_percent } else { 0 }
    }

    /// Returns the endpoints, including those that are not ready.
    ///
    /// If several services in one namespace have the same host, istiod pools their endpoints (`EndpointShards`). Each
    /// endpoint belongs to a port of its service. A cluster takes an endpoint from the pool if the endpoint's port has
    /// the same name as the cluster's port (`BuildClusterLoadAssignment`). Exception: if the cluster does not use
    /// Envoy's endpoint discovery (EDS), as with resolution DNS, the ports of ServiceEntries are compared by number
    /// instead of by name (`CopyEndpoints`).
    fn all_endpoints(&self, scope: &ProxyScope<'a>) -> Vec<ServiceEndpoint<'a>> {
        let by_number = self.service.resolution != ServiceResolution::ClientSideLb;
        let mut endpoints = Vec::new();
        for service in self.services_with_same_host(scope) {
            let is_same = |port: &&RegistryPort| match service.registry {
                ServiceRegistry::ServiceEntry if by_number => port.number == self.port.number,
                ServiceRegistry::ServiceEntry | ServiceRegistry::Kubernetes => port.name == self.port.name,
            };
            let ports = service.ports.iter().filter(is_same);
            endpoints.extend(ports.flat_map(|port| match self.service.resolution {
                ServiceResolution::Dns => scope.index.endpoints_with_dns_names(service, port, scope.as_of),
                _ => scope.index.endpoints(service, port, scope.as_of),
            }));
        }
        endpoints
    }

    fn services_with_same_host(&self, scope: &ProxyScope<'a>) -> impl Iterator<Item = &'a Arc<RegistryService>> {
        let same_host = scope.index.services_by_host().for_host(&self.service.hostname).iter();
        same_host.filter(|service| service.key.namespace == self.service.key.namespace)
    }

    /// Returns whether the client's proxy accepts the certificate of this service account (`ServiceAccounts`).
    ///
    /// If the DestinationRule has `subjectAltNames`, the proxy accepts only these identities. Otherwise, the proxy
    /// accepts the `subjectAltNames` of the ServiceEntry, and the service accounts of all endpoints. This includes the
    /// endpoints of other ports, and unready endpoints. If these sources yield no identity at all, the proxy accepts
    /// every certificate.
    pub(crate) fn accepts_identity(&self, scope: &ProxyScope<'a>, namespace: &str, account: &str) -> bool {
        let domain = &scope.mesh.trust_domain;
        let is_named = |names: &[Name]| {
            let identity = |domain: &Name| format!("spiffe://{domain}/ns/{namespace}/sa/{account}");
            let domains = scope.mesh.trust_domain_aliases.iter().chain([domain]);
            domains.map(identity).any(|identity| names.iter().any(|name| **name == *identity))
        };
        if let Some(tls) = self.policy.and_then(|policy| policy.tls).filter(|tls| !tls.subject_alt_names.is_empty()) {
            return is_named(&tls.subject_alt_names);
        }
        let mut accepts_all = self.service.subject_alt_names().is_empty();
        for service in self.services_with_same_host(scope) {
            let endpoints = |port| scope.index.endpoints(service, port, scope.as_of);
            for endpoint in service.ports.iter().flat_map(endpoints) {
                if let Some((endpoint_namespace, endpoint_account)) = endpoint.account {
                    accepts_all = false;
                    if **endpoint_namespace == *namespace && **endpoint_account == *account {
                        return true;
                    }
                }
            }
        }
        accepts_all || is_named(self.service.subject_alt_names())
    }

    /// Returns the port's first endpoint that lacks the label `security.istio.io/tlsMode`.
    pub(crate) fn find_unlabelled_endpoint(&self, scope: &ProxyScope<'a>) -> UnlabelledEndpoint<'a> {
        let endpoints = self.all_endpoints(scope);
        if endpoints.is_empty() {
            return UnlabelledEndpoint::NoEndpoints;
        }
        let find = |label| endpoints.iter().find(|known| known.tls_mode_label == label).map(|known| known.name);
        match (find(TlsModeLabel::No), find(TlsModeLabel::Unsure)) {
            (Some(name), _) => UnlabelledEndpoint::Named(name),
            (None, Some(name)) => UnlabelledEndpoint::Unsure(name),
            (None, None) => UnlabelledEndpoint::None,
        }
    }

    /// Returns the cluster's name in Envoy.
    pub(crate) fn name(&self) -> String {
        let subset = self.subset.as_deref().unwrap_or_default();
        format!("outbound|{}|{subset}|{}", self.port.number, self.service.hostname)
    }

    pub(crate) fn subset_labels(&self) -> Option<&'a Labels> {
        self.rule.as_ref()?.subset_labels(self.subset.as_deref()?)
    }
}

fn may_select(scope: &ProxyScope<'_>, subset: &Labels, endpoint: &ServiceEndpoint<'_>) -> bool {
    scope.index.selects_workload(subset, endpoint.pod.map(AsRef::as_ref), endpoint.labels) != Ok(false)
}

/// Returns whether so few endpoints are ready that Envoy ignores readiness (`LoadBalancerBase::isHostSetInPanic`).
///
/// Two conditions must hold. The percentage of ready endpoints is below `threshold`. And the ready endpoints cannot
/// carry the whole load, even if each carries 140% of its share (`recalculatePerPriorityPanic`). For example, 3 ready
/// endpoints of 4 are always enough.
fn is_in_panic(endpoints: &[ServiceEndpoint<'_>], threshold: u8) -> bool {
    let ready = || endpoints.iter().filter(|endpoint| endpoint.ready).count();
    threshold > 0 && ready() * 100 < endpoints.len() * usize::from(threshold) && ready() * 140 < endpoints.len() * 100
}

impl ClusterEndpoints<'_> {
    /// Describes the endpoints for a step of `explain`.
    pub(crate) fn describe(&self) -> String {
        match self {
            ClusterEndpoints::OriginalDst(address) => format!("keeps the destination {address} (ORIGINAL_DST)"),
            ClusterEndpoints::Balanced(endpoints) if endpoints.is_empty() => "no ready endpoint".to_owned(),
            ClusterEndpoints::Balanced(endpoints) if endpoints.iter().all(ServiceEndpoint::is_dns_name) => {
                "an address from DNS".to_owned()
            }
            ClusterEndpoints::Balanced(endpoints) if endpoints.iter().any(|endpoint| !endpoint.ready) => {
                "any endpoint, ready or not, because fewer are ready than the mesh's minHealthPercent".to_owned()
            }
            ClusterEndpoints::Balanced(endpoints) if endpoints.len() == 1 => "one ready endpoint".to_owned(),
            ClusterEndpoints::Balanced(endpoints) => format!("one of {} ready endpoints", endpoints.len()),
        }
    }
}

/// The result of searching the endpoints of a Service port for one that lacks the label `security.istio.io/tlsMode`.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum UnlabelledEndpoint<'a> {
    /// All endpoints have the label.
    None,
    NoEndpoints,
    Named(EndpointName<'a>),
    /// It is unknown whether this endpoint has the label.
    Unsure(EndpointName<'a>),
}

/// The SNI of mesh mTLS. It names the cluster that the proxy chose: `outbound_.PORT_.SUBSET_.HOST`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClusterSni<'a> {
    pub port: u16,
    pub subset: &'a str,
    pub host: &'a str,
}

impl<'a> ClusterSni<'a> {
    /// Formats the SNI (`model.BuildDNSSrvSubsetKey`).
    pub(crate) fn format(self) -> Name {
        let Self { port, subset, host } = self;
        format!("outbound_.{port}_.{subset}_.{host}").into()
    }

    /// Parses the SNI (`model.ParseSubsetKey`). Returns `None` for an SNI in another format, such as one that a
    /// DestinationRule sets.
    pub fn parse(sni: &'a str) -> Option<Self> {
        let (port, rest) = sni.strip_prefix("outbound_.")?.split_once("_.")?;
        let (subset, host) = rest.split_once("_.")?;
        Some(Self { port: port.parse().ok()?, subset, host })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_and_parses_the_sni_of_a_cluster() {
        for subset in ["", "v1"] {
            let name = ClusterSni { port: 9300, subset, host: "es.search.svc.cluster.local" };
            assert_eq!(ClusterSni::parse(&name.format()), Some(name));
        }
        for other in ["", "es.search", "outbound_.x_._.es", "outbound_.9300_._"] {
            assert_eq!(ClusterSni::parse(other), None, "{other}");
        }
    }
}
