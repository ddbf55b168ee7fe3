//! The configuration that one proxy can see. It depends on `exportTo`, the proxy's `Sidecar`, the discovery selectors
//! and `serviceEntryVisibility`. In this module, "service" in lower case means a `RegistryService`: a Kubernetes
//! Service, or one host of a ServiceEntry.

use super::facts::{
    ControlPlane, EgressListener, Enrolment, ExportTo, IstioPort, LabelExpression, LabelOperator, LabelSelector,
    Labels, MeshConfig, ObjectKey, OutboundPolicy, Pod, ServiceEntryVisibility, Sidecar, VirtualService, Visibility,
};
use super::gateway_api::HostRoutes;
use super::hosts::{hosts_overlap, is_subset_of};
use super::index::Index;
use super::registry::{RegistryPort, RegistryService, ServiceRegistry};
use super::release::{self, IstioRelease, ReleaseDifference};
use crate::net::{Ktime, Name};
use ipnet::IpNet;
use rustc_hash::FxHashMap as HashMap;
use std::cell::RefCell;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

/// The configuration that is visible to one proxy: Istio's `SidecarScope`.
#[derive(Clone, Copy, Debug)]
pub struct ProxyScope<'a> {
    pub index: &'a Index,
    pub proxy: &'a Pod,
    pub mesh: &'a MeshConfig,
    pub sidecar: Option<&'a Sidecar>,
    pub as_of: Ktime,
    /// Whether the proxy uses the addresses that istiod allocates for ServiceEntries (`nodeUsesAutoallocatedIPs`).
    pub(crate) uses_allocated: bool,
}

/// The policy for connections to addresses without a listener.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EffectiveOutboundPolicy<'a> {
    pub policy: OutboundPolicy,
    /// The `Sidecar` that sets the policy. `None`: the mesh configuration.
    pub sidecar: Option<&'a ObjectKey>,
}

/// An egress listener of a `Sidecar`, or the default listener, which imports everything.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EgressScope<'a> {
    pub(crate) listener: Option<&'a EgressListener>,
}

impl<'a> ProxyScope<'a> {
    pub fn new(index: &'a Index, proxy: &'a Pod, as_of: Ktime) -> Self {
        let mesh = index.mesh_config_of(proxy);
        let uses_allocated =
            proxy.template.proxy.or(mesh.limits.proxy).captures_dns == Some(true) || proxy.is_waypoint();
        // A `Sidecar` applies to no gateway or waypoint (`doGetSidecarScope`).
        let sidecar = (*proxy.enrolment != Enrolment::Gateway).then(|| find_sidecar(index, mesh, proxy)).flatten();
        Self { index, proxy, mesh, sidecar, as_of, uses_allocated }
    }

    /// Returns the scope for a call to `ip`. A client learns an allocated address only from its sidecar's DNS proxy. So
    /// a call to such an address shows DNS capture, even if an object that is not among the facts turns it on.
    pub(crate) fn for_call_to(self, ip: IpAddr) -> Self {
        let is_allocated = |service: &Arc<RegistryService>| service.allocated_addresses().contains(&IpNet::from(ip));
        let is_unset = self.proxy.template.proxy.or(self.mesh.limits.proxy).captures_dns.is_none();
        let is_shown = is_unset && self.index.services_with_ip(ip).iter().any(is_allocated);
        Self { uses_allocated: self.uses_allocated || is_shown, ..self }
    }

    /// Returns the virtual addresses of a service as this proxy sees them (`getAllAddressesForProxy`).
    pub(crate) fn addresses_of<'s>(&self, service: &'s RegistryService) -> &'s [IpNet] {
        if self.uses_allocated && service.addresses.is_empty() {
            service.allocated_addresses()
        } else {
            &service.addresses
        }
    }

    /// Returns the outbound policy that the `Sidecar` sets. Without such a setting, the mesh configuration of the
    /// proxy's revision decides. If that configuration is missing from the facts, the policy is unknown.
    pub fn outbound_policy(&self) -> EffectiveOutboundPolicy<'a> {
        match self.sidecar.and_then(|sidecar| Some((sidecar.outbound?, &sidecar.key))) {
            Some((policy, key)) => EffectiveOutboundPolicy { policy, sidecar: Some(key) },
            // The mesh configuration of the proxy's revision is missing, so `self.mesh` is that of the main
            // revision. Do not use its outbound policy, because revisions often differ in this setting. For `Unknown`,
            // the simulation follows both ALLOW_ANY and REGISTRY_ONLY, and the evidence may rule one out.
            None if self.index.missing_revision(self.proxy).is_some() => {
                EffectiveOutboundPolicy { policy: OutboundPolicy::Unknown, sidecar: None }
            }
            None => EffectiveOutboundPolicy { policy: self.mesh.outbound, sidecar: None },
        }
    }

    /// Returns whether the outbound policy of this proxy is `ALLOW_ANY_DYNAMIC_DNS` (`IsAllowAnyDynamicDNSOutbound`).
    pub(crate) fn uses_dynamic_dns(&self) -> bool {
        self.mesh.outbound == OutboundPolicy::AllowAnyDynamicDns
            && self.outbound_policy().policy == OutboundPolicy::AllowAnyDynamicDns
    }

    /// Returns whether any listener of this proxy imports `service`.
    pub fn can_see(&self, service: &RegistryService) -> bool {
        self.egress_listeners().any(|egress| self.imports(egress, service))
    }

    /// Returns the egress listeners of the `Sidecar`, or else the default one (`model/sidecar.go
    /// ConvertToSidecarScope`).
    pub(crate) fn egress_listeners(&self) -> impl Iterator<Item = EgressScope<'a>> + use<'a> {
        let listeners = self.sidecar.map_or(&[][..], |sidecar| &sidecar.egress);
        let default = listeners.is_empty().then_some(EgressScope { listener: None });
        listeners.iter().map(|listener| EgressScope { listener: Some(listener) }).chain(default)
    }

    /// Returns the egress listener whose services provide the virtual hosts of a port (`GetEgressListenerForRDS`). This
    /// is the listener for exactly this port, or else the listener without a port. Taking the first match is enough,
    /// because Istio requires a listener without a port to come last.
    pub(crate) fn egress_listener_for(&self, port: u16) -> Option<EgressScope<'a>> {
        self.egress_listeners().find(|egress| egress.port().is_none_or(|own| own.number == port))
    }

    /// Returns whether the egress listener imports this service. To check many services, create one [`EgressImports`]
    /// and reuse it.
    pub(crate) fn imports(&self, egress: EgressScope<'_>, service: &RegistryService) -> bool {
        EgressImports::new(*self, egress).contains(service)
    }

    /// Returns whether the egress listener can import this service. If several services have the same host,
    /// [`EgressImports`] decides which of them are imported.
    fn can_import(&self, egress: EgressScope<'_>, service: &RegistryService) -> bool {
        self.export_rank(service).is_some()
            && self.imports_host(egress, &service.key.namespace, &service.hostname, is_subset_of)
            && egress.port().is_none_or(|port| egress.imports_all_ports() || service.port(port.number).is_some())
    }

    /// Returns the services that have this host and are imported by any egress listener.
    pub(crate) fn find_imported(&self, host: &str) -> Option<MergedService<'a>> {
        let same_host = self.index.services_by_host().for_host(host);
        let imported = |egress| {
            let imports = EgressImports::new(*self, egress);
            same_host.iter().filter(move |service| imports.contains(service))
        };
        let mut others: Vec<_> = self.egress_listeners().flat_map(imported).collect();
        let kubernetes = others.iter().find(|service| service.registry == ServiceRegistry::Kubernetes);
        let first = *kubernetes.or(others.first())?;
        others.retain(|other| !Arc::ptr_eq(first, other) && first.can_merge(other));
        Some(MergedService { first, others })
    }

    /// Returns the services for the destination host of a route (`collectImportedServices`).
    ///
    /// If no egress listener imports the host, Istio uses the service with this host in the client's namespace, even if
    /// `exportTo` hides the service. If that namespace has no such service, Istio uses the Kubernetes Service, or else
    /// the oldest service (`pickBestVisibleNamespace`). Older releases take the first namespace by name.
    pub(crate) fn find_route_target(&self, host: &str) -> Option<MergedService<'a>> {
        self.find_imported(host).or_else(|| {
            let client = &self.proxy.key.namespace;
            let is_visible = |service: &&Arc<RegistryService>| {
                service.key.namespace == *client && !self.proxy.is_gateway() || self.export_rank(service).is_some()
            };
            let visible = self.index.services_named(host).iter().filter(is_visible);
            let is_by_name = self.sidecar.is_some() && self.has_difference(ReleaseDifference::FirstNamespaceWins);
            let preferred = visible.min_by_key(|service| {
                let is_kubernetes = service.registry == ServiceRegistry::Kubernetes;
                let namespace = &service.key.namespace;
                (namespace != client, is_by_name.then_some(namespace), !is_kubernetes, service.created, namespace)
            });
            preferred.map(MergedService::from)
        })
    }

    /// Returns whether istiod takes this service into account when it builds the HTTP routes of the listener on `port`.
    /// The service must be imported and must declare `port`, even if a route leads to another port of the service
    /// (`BuildSidecarOutboundVirtualHosts`).
    pub(crate) fn is_known_to_http_routes(&self, service: &RegistryService, port: u16) -> bool {
        let egress = self.egress_listener_for(port).filter(|_| service.port(port).is_some());
        egress.is_some_and(|egress| self.imports(egress, service))
    }

    /// Returns whether the egress listener imports these routes. The routes of a VirtualService must be bound to the
    /// gateway `mesh` (`SelectVirtualServices`).
    pub(crate) fn imports_routes(&self, egress: EgressScope<'_>, routes: &HostRoutes) -> bool {
        let namespace = &routes.key.namespace;
        let is_read = !routes.is_gateway_api() || self.control_plane().reads_gateway_api;
        let matches = if routes.is_gateway_api() { is_subset_of } else { hosts_overlap };
        is_read
            && (routes.gateways.is_empty() || routes.gateways.iter().any(|gateway| &**gateway == "mesh"))
            && self.virtual_service_export_rank(routes).is_some()
            && (egress.listener.is_none()
                || routes.hosts.iter().any(|host| {
                    self.imports_host(
                        egress,
                        namespace,
                        &self.index.domain().resolve_short_name(host, namespace),
                        matches,
                    )
                }))
    }

    /// Returns whether the listener imports `host` from the namespace `owner`. The listener's `hosts` must have an
    /// entry `namespace/dnsName` that matches both `owner` and `host`. An entry with a `~` before its namespace
    /// excludes the hosts that it matches (`convertIstioListenerToWrapper`).
    fn imports_host(
        &self,
        egress: EgressScope<'_>,
        owner: &str,
        host: &str,
        matches: impl Fn(&str, &str) -> bool,
    ) -> bool {
        let Some(listener) = egress.listener else { return true };
        let client = &*self.proxy.key.namespace;
        let covers = |namespace: &str| namespace == "*" || namespace == owner || (namespace == "." && client == owner);
        let entries = || listener.hosts.iter().filter_map(|entry| entry.split_once('/'));
        let is_excluded = || {
            entries().any(|(namespace, listed)| {
                let excluded = namespace.strip_prefix('~');
                excluded.is_some_and(|excluded| excluded.is_empty() || covers(excluded)) && is_subset_of(host, listed)
            })
        };
        entries().any(|(namespace, listed)| covers(namespace) && matches(host, listed))
            && !(is_excluded() && release::excludes_egress_hosts(self.control_plane(), self.proxy, &listener.hosts))
    }

    /// Returns the release of the istiod that configures the proxy.
    pub(crate) fn release(&self) -> IstioRelease {
        IstioRelease::of(self.control_plane(), [self.proxy])
    }

    /// Returns whether the istiod that configures the proxy has this behaviour.
    pub(crate) fn has_difference(&self, difference: ReleaseDifference) -> bool {
        difference.applies(self.control_plane(), self.release())
    }

    /// Returns the settings of the istiod that configures the proxy.
    pub(crate) fn control_plane(&self) -> &'a ControlPlane {
        &self.index.revision_of(self.proxy).istiod
    }

    /// Returns how narrowly the service is exported to the proxy ([`ExportTo::rank`]), or `None` if it is hidden
    /// (`servicesExportedToNamespace`). Services in namespaces that istiod does not watch are hidden.
    ///
    /// `serviceEntryVisibility` can narrow the `exportTo` of a ServiceEntry, but never widen it (`serviceExportTo`).
    pub(crate) fn export_rank(&self, service: &RegistryService) -> Option<u8> {
        let owner = &service.key.namespace;
        let rank = self.export_rank_in(service.export_to.as_ref(), &self.mesh.default_service_export_to, owner)?;
        let limit = self.mesh.service_entry_visibility.as_ref().filter(|limit| limit.applies_to_sidecars);
        match limit.map_or(Visibility::Public, |limit| limit.of_service(self.index, service)) {
            Visibility::Public => Some(rank),
            Visibility::Namespace => ExportTo::OwnNamespace.rank(owner, &self.proxy.key.namespace),
            Visibility::None => None,
        }
    }

    pub(crate) fn virtual_service_export_rank(&self, service: &VirtualService) -> Option<u8> {
        let default = &self.mesh.default_virtual_service_export_to;
        self.export_rank_in(service.export_to.as_ref(), default, &service.key.namespace)
    }

    fn export_rank_in(&self, export: Option<&ExportTo>, default: &ExportTo, owner: &str) -> Option<u8> {
        if !is_discovered(self.index, self.mesh, owner) {
            return None;
        }
        let export = export.unwrap_or_else(|| match default {
            ExportTo::Namespaces(names) if self.has_difference(ReleaseDifference::NarrowDefaultExport) => {
                if names.iter().any(|name| name == ".") { &ExportTo::OwnNamespace } else { &ExportTo::NoNamespace }
            }
            _ => default,
        });
        export.rank(owner, &self.proxy.key.namespace)
    }
}

impl ServiceEntryVisibility {
    /// Returns whether `serviceEntryVisibility` lets a client in the namespace `client` see the service.
    pub(crate) fn shows(&self, index: &Index, service: &RegistryService, client: &Name) -> bool {
        match self.of_service(index, service) {
            Visibility::Public => true,
            Visibility::Namespace => service.key.namespace == *client,
            Visibility::None => false,
        }
    }

    /// Returns the visibility of a service (`VisibilityFor`). `serviceEntryVisibility` does not apply to Kubernetes
    /// Services, so they are always public.
    fn of_service(&self, index: &Index, service: &RegistryService) -> Visibility {
        if service.registry == ServiceRegistry::Kubernetes {
            return Visibility::Public;
        }
        let none = Labels::default();
        let labels = index.namespace(&service.key.namespace).map_or(&none, |namespace| &namespace.labels);
        let is_selected = |selector| matches_selector(selector, labels);
        let matching = self.policies.iter().find(|policy| policy.namespace_selectors.iter().all(is_selected));
        matching.map_or(self.default, |policy| policy.visibility)
    }
}

impl EffectiveOutboundPolicy<'_> {
    /// Returns the possible decisions on a connection: `true` for allowed, `false` for blocked. For an unknown policy,
    /// returns both.
    pub(crate) fn possible_decisions(self) -> &'static [bool] {
        match self.policy {
            OutboundPolicy::AllowAny | OutboundPolicy::AllowAnyDynamicDns => &[true],
            OutboundPolicy::RegistryOnly => &[false],
            OutboundPolicy::Unknown => &[true, false],
        }
    }
}

impl fmt::Display for EffectiveOutboundPolicy<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.policy {
            OutboundPolicy::AllowAny => "ALLOW_ANY",
            OutboundPolicy::AllowAnyDynamicDns => "ALLOW_ANY_DYNAMIC_DNS",
            OutboundPolicy::RegistryOnly => "REGISTRY_ONLY",
            OutboundPolicy::Unknown => "unknown outbound policy",
        })?;
        match self.sidecar {
            Some(key) => write!(f, " (Sidecar {key})"),
            None => f.write_str(" (mesh config)"),
        }
    }
}

impl<'a> EgressScope<'a> {
    pub(crate) fn port(self) -> Option<&'a IstioPort> {
        self.listener?.port.as_ref()
    }

    /// Returns the namespaces from which this listener imports, or `None` if it imports from all. `client` is the
    /// namespace of the proxy. In an entry such as `./*`, the dot stands for `client`.
    pub(crate) fn namespaces(self, client: &'a Name) -> Option<impl Iterator<Item = &'a str>> {
        let hosts = &self.listener?.hosts;
        let named = hosts.iter().filter_map(|host| host.split_once('/')).map(move |(namespace, _)| match namespace {
            "." => &**client,
            namespace => namespace,
        });
        (!named.clone().any(|namespace| namespace == "*")).then_some(named)
    }

    /// Returns whether this listener's port is ignored when services are imported. Normally, a listener with a port
    /// imports only the services that have this port. The exceptions are a Unix socket (port 0) and a port with the
    /// protocol `HTTP_PROXY` (`needsPortMatch`).
    fn imports_all_ports(self) -> bool {
        self.port().is_some_and(|port| port.number == 0 || port.protocol.eq_ignore_ascii_case("http_proxy"))
    }
}

/// The services that an egress listener imports (`selectServices`).
///
/// If several namespaces have a service with the same host, a listener imports only the services of one of these
/// namespaces. The client's own namespace is preferred. If the client's namespace has no such service, the first
/// service in the order of `RegistryService::order_within_host` decides the namespace.
pub(crate) struct EgressImports<'a> {
    scope: ProxyScope<'a>,
    egress: EgressScope<'a>,
    /// A cache of the chosen namespace for each host with several services. Hundreds of namespaces may declare the same
    /// host. Without the cache, the choice would be repeated for each of these hundreds of services.
    namespaces: RefCell<HashMap<&'a Name, Option<&'a Name>>>,
}

impl<'a> EgressImports<'a> {
    pub(crate) fn new(scope: ProxyScope<'a>, egress: EgressScope<'a>) -> Self {
        Self { scope, egress, namespaces: RefCell::default() }
    }

    pub(crate) fn contains(&self, service: &RegistryService) -> bool {
        if !self.scope.can_import(self.egress, service) {
            return false;
        }
        let same_host = self.scope.index.services_by_host().for_host(&service.hostname);
        let [first, _, ..] = same_host else { return true };
        let mut namespaces = self.namespaces.borrow_mut();
        let namespace = namespaces.entry(&first.hostname).or_insert_with(|| self.choose_namespace(same_host));
        namespace.is_some_and(|namespace| *namespace == service.key.namespace)
    }

    fn choose_namespace(&self, same_host: &'a [Arc<RegistryService>]) -> Option<&'a Name> {
        let eligible = same_host.iter().filter(|service| self.scope.can_import(self.egress, service));
        let mut namespaces = eligible.map(|service| &service.key.namespace);
        let first = namespaces.next()?;
        let client = &self.scope.proxy.key.namespace;
        Some(namespaces.find(|namespace| *namespace == client).unwrap_or(first))
    }
}

/// The services from which istiod builds the Envoy clusters for one host name. There is usually only one service.
///
/// If several ServiceEntries of a namespace declare the same host, the first one decides how these clusters find their
/// endpoints. The others can only add ports (`appendSidecarServices`).
pub(crate) struct MergedService<'a> {
    pub(crate) first: &'a Arc<RegistryService>,
    others: Vec<&'a Arc<RegistryService>>,
}

impl<'a> MergedService<'a> {
    pub(crate) fn port(&self, number: u16) -> Option<&'a RegistryPort> {
        let first = self.first.port(number);
        first.or_else(|| self.others.iter().find_map(|service| service.port(number)))
    }

    /// Returns the port number, if the merged services have only one port.
    pub(crate) fn only_port(&self) -> Option<u16> {
        let [RegistryPort { number, .. }] = *self.first.ports else { return None };
        let mut others = self.others.iter().flat_map(|service| &*service.ports);
        others.all(|port| port.number == number).then_some(number)
    }
}

impl<'a> From<&'a Arc<RegistryService>> for MergedService<'a> {
    fn from(first: &'a Arc<RegistryService>) -> Self {
        Self { first, others: Vec::new() }
    }
}

/// Returns the oldest `Sidecar` that selects the pod. The fallback is the oldest `Sidecar` that has no selector. The
/// search for this fallback starts in the pod's namespace, and continues in the root namespace (`push_context.go
/// getSidecarScope`).
fn find_sidecar<'a>(index: &'a Index, mesh: &MeshConfig, proxy: &Pod) -> Option<&'a Sidecar> {
    let find = |namespace: &Name, has_selector: bool| {
        let candidates = index.sidecars_for(namespace, &proxy.labels).into_iter();
        candidates.filter(|_| is_discovered(index, mesh, namespace)).find(|sidecar| {
            let selector = sidecar.workload_selector.as_ref().filter(|labels| !labels.is_empty());
            selector.map_or(!has_selector, |labels| has_selector && labels.selects(&proxy.labels))
        })
    };
    let namespace = &proxy.key.namespace;
    find(namespace, true).or_else(|| find(namespace, false)).or_else(|| find(&mesh.root_namespace, false))
}

/// Returns whether istiod watches this namespace (`discoverySelectors`).
pub(crate) fn is_discovered(index: &Index, mesh: &MeshConfig, namespace: &str) -> bool {
    let none = Labels::default();
    let labels = || index.namespace(namespace).map_or(&none, |namespace| &namespace.labels);
    mesh.discovery_selectors.is_empty()
        || mesh.discovery_selectors.iter().any(|selector| matches_selector(selector, labels()))
}

pub(crate) fn matches_selector(selector: &LabelSelector, labels: &Labels) -> bool {
    let matches = |expression: &LabelExpression| {
        let value = labels.get(&expression.key);
        match expression.operator {
            LabelOperator::In => value.is_some_and(|value| expression.values.contains(value)),
            LabelOperator::NotIn => value.is_none_or(|value| !expression.values.contains(value)),
            LabelOperator::Exists => value.is_some(),
            LabelOperator::DoesNotExist => value.is_none(),
        }
    };
    selector.match_labels.selects(labels) && selector.match_expressions.iter().all(matches)
}
