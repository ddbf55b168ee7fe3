//! The servers of a gateway's pod. istiod turns each listener of the Gateway API into a server of its own
//! (`gateway_collection.go`), so one type stands for both.

use super::ObjectField;
use super::listener_set::find_listener_sets;
use crate::mesh::facts::{
    Gateway, GatewayListener, GatewayServer, IstioGateway, Kind, ListenerSet, ObjectKey, Pod, ServerTlsMode, TlsDemand,
};
use crate::mesh::index::{HasCreationTime, Index};
use crate::mesh::protocol::Protocol;
use crate::mesh::proxy_scope::{ProxyScope, is_discovered};
use crate::mesh::registry::RegistryService;
use std::net::IpAddr;
use std::sync::Arc;

/// The controller of the class `istio`.
const CONTROLLER: &str = "istio.io/gateway-controller";

/// An item of `spec.servers` or of `spec.listeners`, by its position.
#[derive(Clone, Copy, Debug)]
pub(crate) enum AnyServer<'a> {
    Istio(&'a IstioGateway, usize),
    Api(&'a Gateway, usize),
    Set(&'a Gateway, &'a ListenerSet, usize),
}

/// A host of a server, with the namespace whose VirtualServices may use it. `None`: all namespaces.
pub(crate) type ServerHost<'a> = (Option<&'a str>, &'a str);

/// A port of a Service in front of a gateway's pod.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ServiceTarget<'a> {
    pub(crate) service: &'a RegistryService,
    pub(crate) port: u16,
    pub(crate) target: u16,
}

impl<'a> AnyServer<'a> {
    pub(crate) fn of_istio(gateway: &'a IstioGateway) -> impl Iterator<Item = Self> {
        (0..gateway.servers.len()).map(move |at| Self::Istio(gateway, at))
    }

    pub(crate) fn of_api(gateway: &'a Gateway) -> impl Iterator<Item = Self> {
        (0..gateway.listeners.len()).map(move |at| Self::Api(gateway, at))
    }

    /// Returns the listeners of a Gateway, and then those of its ListenerSets. The earlier one wins a conflict.
    pub(crate) fn with_sets(index: &'a Index, gateway: &'a Gateway) -> impl Iterator<Item = Self> {
        let of_set = move |set: &'a ListenerSet| (0..set.listeners.len()).map(move |at| Self::Set(gateway, set, at));
        Self::of_api(gateway).chain(find_listener_sets(index, gateway).into_iter().flat_map(of_set))
    }

    /// Returns the servers of all Gateways that istiod handles, whichever pods they select.
    pub(crate) fn all(index: &'a Index) -> impl Iterator<Item = Self> {
        let api = index
            .gateways()
            .filter(|gateway| is_of_istio(index, gateway))
            .flat_map(|gateway| Self::with_sets(index, gateway));
        index.istio_gateways().flat_map(Self::of_istio).chain(api)
    }

    pub(crate) fn as_istio(self) -> Option<&'a GatewayServer> {
        match self {
            Self::Istio(gateway, at) => gateway.servers.get(at),
            Self::Api(..) | Self::Set(..) => None,
        }
    }

    pub(crate) fn as_listener(self) -> Option<&'a GatewayListener> {
        match self {
            Self::Istio(..) => None,
            Self::Api(_, at) | Self::Set(_, _, at) => self.siblings().get(at),
        }
    }

    /// Returns all listeners of the object that has this one.
    pub(crate) fn siblings(self) -> &'a [GatewayListener] {
        match self {
            Self::Istio(..) => &[],
            Self::Api(gateway, _) => &gateway.listeners,
            Self::Set(_, set, _) => &set.listeners,
        }
    }

    /// Returns the Gateway of the Gateway API whose pods serve this listener.
    pub(crate) fn parent(self) -> Option<&'a Gateway> {
        match self {
            Self::Istio(..) => None,
            Self::Api(gateway, _) | Self::Set(gateway, ..) => Some(gateway),
        }
    }

    /// Returns the object that has the server, and that its routes name.
    pub(crate) fn gateway(self) -> (Kind, &'a ObjectKey) {
        match self {
            Self::Istio(gateway, _) => (Kind::IstioGateway, &gateway.key),
            Self::Api(gateway, _) => (Kind::Gateway, &gateway.key),
            Self::Set(_, set, _) => (Kind::ListenerSet, &set.key),
        }
    }

    /// Returns the path of the server in its Gateway, such as `spec.servers[0]`.
    pub(crate) fn path(self) -> String {
        match self {
            Self::Istio(_, at) => format!("spec.servers[{at}]"),
            Self::Api(_, at) | Self::Set(_, _, at) => format!("spec.listeners[{at}]"),
        }
    }

    /// Returns a field of the server, by its path in each of the two kinds, such as `.hosts` and `.hostname`.
    pub(crate) fn field(self, of_istio: &str, of_api: &str) -> ObjectField {
        let (kind, key) = self.gateway();
        ObjectField::new(kind, key, self.path() + if kind == Kind::IstioGateway { of_istio } else { of_api })
    }

    pub(crate) fn hosts_field(self) -> ObjectField {
        self.field(".hosts", ".hostname")
    }

    pub(crate) fn port(self) -> u16 {
        match self {
            Self::Istio(gateway, at) => gateway.servers[at].port,
            Self::Api(_, at) | Self::Set(_, _, at) => self.siblings()[at].port,
        }
    }

    pub(crate) fn protocol(self) -> &'a str {
        match self {
            Self::Istio(gateway, at) => &gateway.servers[at].protocol,
            Self::Api(_, at) | Self::Set(_, _, at) => &self.siblings()[at].protocol,
        }
    }

    /// Returns whether the server reads HTTP without TLS.
    pub(crate) fn is_plain_http(self) -> bool {
        Protocol::parse(self.protocol()).is_http()
    }

    /// Returns how the server handles TLS. `None`: it expects plaintext (`IsTLSServer`).
    pub(crate) fn tls_mode(self) -> Option<ServerTlsMode> {
        let mode = match self {
            Self::Istio(gateway, at) => gateway.servers[at].tls.as_ref().map(|tls| tls.mode),
            Self::Api(gateway, at) | Self::Set(gateway, _, at) => gateway.find_tls_mode(&self.siblings()[at]),
        };
        mode.filter(|_| !self.is_plain_http())
    }

    pub(crate) fn tls_demand(self) -> TlsDemand {
        let of_istio = self.as_istio().and_then(|server| Some(server.tls.as_ref()?.demand));
        of_istio.or_else(|| Some(self.as_listener()?.tls.as_ref()?.demand)).unwrap_or(TlsDemand::Usual)
    }

    pub(crate) fn ends_tls(self) -> bool {
        self.tls_mode().is_some_and(|mode| !matches!(mode, ServerTlsMode::Passthrough | ServerTlsMode::AutoPassthrough))
    }

    /// Returns whether the server reads HTTP, with or without TLS (`IsHTTPServer`).
    pub(crate) fn reads_http(self) -> bool {
        self.is_plain_http() || self.protocol().eq_ignore_ascii_case("HTTPS") && self.ends_tls()
    }

    pub(crate) fn redirects_to_https(self) -> bool {
        self.as_istio().and_then(|server| server.tls.as_ref()).is_some_and(|tls| tls.https_redirect)
    }

    /// Returns the hosts (`sanitizeServerHostNamespace`). The namespaces of a listener are in `attachment`.
    pub(crate) fn hosts(self) -> impl Iterator<Item = ServerHost<'a>> + Clone {
        let own = &*self.gateway().1.namespace;
        let written = self.as_istio().into_iter().flat_map(|server| &server.hosts);
        let written = written.map(move |entry| match entry.split_once('/') {
            Some((".", host)) => (Some(own), host),
            Some(("*", host)) => (None, host),
            Some((namespace, host)) => (Some(namespace), host),
            None => (None, &**entry),
        });
        written.chain(self.as_listener().map(|listener| (None, listener.hostname.as_deref().unwrap_or("*"))))
    }

    /// Returns whether the server has a host that matches this name.
    pub(crate) fn has_host(self, name: &str) -> bool {
        self.hosts().any(|(_, host)| rank_host(host, name).is_some())
    }

    /// Returns the ports of the pod on which the server listens (`resolvePorts`).
    pub(crate) fn target_ports(self, index: &Index, targets: &[ServiceTarget<'_>]) -> Vec<u16> {
        let targets = targets.iter().filter(|own| own.port == self.port());
        match self {
            Self::Istio(..) => vec![targets.map(|own| own.target).next().unwrap_or(self.port())],
            Self::Api(gateway, _) | Self::Set(gateway, ..) => {
                targets.filter(|own| has_service(index, gateway, own.service)).map(|own| own.target).collect()
            }
        }
    }

    /// Returns whether connections to this address of the pod reach the server.
    pub(crate) fn is_bound_to(self, ip: IpAddr) -> bool {
        let bind = self.as_istio().and_then(|server| server.bind.as_ref());
        bind.is_none_or(|bind| bind.parse::<IpAddr>().is_ok_and(|bind| bind.is_unspecified() || bind == ip))
    }

    pub(crate) fn is_same(self, other: Self) -> bool {
        match (self, other) {
            (Self::Istio(one, at), Self::Istio(other, other_at)) => std::ptr::eq(one, other) && at == other_at,
            _ => self.as_listener().zip(other.as_listener()).is_some_and(|(one, other)| std::ptr::eq(one, other)),
        }
    }
}

/// Returns how specifically a host of the configuration matches a name, or `None` if it does not. Envoy prefers an
/// exact host, and then the longest wildcard.
pub(crate) fn rank_host(host: &str, name: &str) -> Option<usize> {
    match host.strip_prefix('*') {
        Some(suffix) => {
            let start = name.len().checked_sub(suffix.len()).filter(|start| *start > 0 || suffix.is_empty())?;
            name.as_bytes()[start..].eq_ignore_ascii_case(suffix.as_bytes()).then_some(suffix.len())
        }
        None => host.eq_ignore_ascii_case(name).then_some(usize::MAX),
    }
}

/// Returns the controller of a Gateway's class, if it is known (`FetchGatewayClass`).
pub(crate) fn find_controller<'a>(index: &'a Index, gateway: &Gateway) -> Option<&'a str> {
    let class = index.gateway_classes().iter().find(|class| class.key.name == gateway.class);
    class.map(|class| &*class.controller).or(match &*gateway.class {
        "istio" => Some(CONTROLLER),
        "istio-waypoint" => Some("istio.io/mesh-controller"),
        _ => None,
    })
}

/// Returns whether istiod makes an ingress or egress gateway of this Gateway.
pub fn is_of_istio(index: &Index, gateway: &Gateway) -> bool {
    find_controller(index, gateway) == Some(CONTROLLER)
}

pub(super) fn has_service(index: &Index, gateway: &Gateway, service: &RegistryService) -> bool {
    let namespace = &gateway.key.namespace;
    service.key.namespace == *namespace
        && gateway.services.iter().any(|name| index.domain().resolve_short_name(name, namespace) == service.hostname)
}

/// Returns one pod of each gateway, a ready one if possible.
pub fn find_gateways(index: &Index) -> Vec<&Arc<Pod>> {
    let mut pods: Vec<_> = index.gateway_pods().filter(|pod| !pod.ips.is_empty()).collect();
    pods.sort_by_key(|pod| (&pod.key.namespace, &pod.workload, !pod.ready, &pod.key.name));
    pods.dedup_by_key(|pod| (&pod.key.namespace, &pod.workload));
    pods
}

/// Returns the ports of the Services in front of a pod, the oldest Service first.
pub(crate) fn find_service_targets<'a>(index: &'a Index, pod: &Pod) -> Vec<ServiceTarget<'a>> {
    let ports = pod.ips.iter().flat_map(|ip| index.services_with_endpoint(ip.to_canonical()));
    let ports = ports.filter(|(service, port, _)| {
        service.key.namespace == pod.key.namespace && !port.is_datagram() && service.selector.selects(&pod.labels)
    });
    let mut targets: Vec<_> =
        ports.map(|(service, port, target)| ServiceTarget { service, port: port.number, target }).collect();
    targets.sort_by_key(|own| (own.service.created, &own.service.key.name));
    targets
}

/// Returns the servers of the Gateways that select the proxy, in the order in which istiod merges them
/// (`PushContext.mergeGateways`).
pub(crate) fn find_servers<'a>(scope: &ProxyScope<'a>, targets: &[ServiceTarget<'_>]) -> Vec<AnyServer<'a>> {
    let (index, pod, istiod) = (scope.index, scope.proxy, scope.control_plane());
    let is_own = |gateway: &&Gateway| {
        istiod.reads_gateway_api
            && targets.iter().any(|own| has_service(index, gateway, own.service))
            && is_of_istio(index, gateway)
    };
    let api: Vec<&Gateway> = index.gateways_in(&pod.key.namespace).iter().map(AsRef::as_ref).filter(is_own).collect();
    // The pods that istiod deploys take no Gateway of another namespace (`filterStrictGatewayMerging`).
    let is_scoped = istiod.scopes_gateways || api.iter().any(|gateway| gateway.is_managed);
    let istio = index.istio_gateways().filter(|gateway| {
        gateway.selector.selects(&pod.labels) && (!is_scoped || gateway.key.namespace == pod.key.namespace)
    });
    let mut servers: Vec<_> = istio
        .flat_map(AnyServer::of_istio)
        .chain(api.into_iter().flat_map(|gateway| AnyServer::with_sets(index, gateway)))
        .collect();
    servers.retain(|server| is_discovered(index, scope.mesh, &server.gateway().1.namespace));
    servers.sort_by_key(|server| match *server {
        AnyServer::Istio(gateway, _) => (gateway.creation_order(), ""),
        AnyServer::Api(gateway, at) => (gateway.creation_order(), &*gateway.listeners[at].name),
        AnyServer::Set(_, set, at) => (set.creation_order(), &*set.listeners[at].name),
    });
    servers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranks_hosts_as_envoy_does() {
        let ranks = ["Shop.example.com", "*.example.com", "*.com", "*"].map(|host| rank_host(host, "shop.example.com"));
        assert!(ranks.is_sorted_by(|a, b| a > b) && ranks[3].is_some(), "{ranks:?}");
        assert_eq!(rank_host("*.example.com", "example.com"), None);
        assert_eq!(rank_host("*.example.com", ".example.com"), None);
        assert_eq!((rank_host("*", ""), rank_host("*.é", "ü")), (Some(0), None));
    }
}
