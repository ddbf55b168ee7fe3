//! Facts: the cluster's objects, reduced to the values that the engine needs (`docs/classification.md#facts`).
//! `tracer-kube` creates them from Kubernetes objects.
//!
//! These types do not apply Istio's rules. For example, a port keeps its name and `appProtocol` as written, and
//! `mesh::protocol` derives the protocol from them.

mod control_plane;
mod extensions;
mod gateway;
mod gateway_api;
mod injector;
mod istio;
mod kubernetes;
mod labels;
mod left_out;
mod lifecycle;
mod limits;
mod managed_by;
mod network_policy;
mod plugin;
mod policy_terms;
mod route_effects;
mod security;

pub use control_plane::{
    AuthorizationProvider, ControlPlane, DEFAULT_REVISION, MeshConfig, MeshConfigMap, MeshSetting, OutboundPolicy,
    PathNormalization, ServiceEntryVisibility, USUAL_ISTIO_NAMESPACES, Visibility, VisibilityPolicy, name_for_revision,
};
pub use extensions::{EnvoyFilter, EnvoyPatch, PatchContext, PatchTarget, ProxyConfig, TrafficSelector, WasmPlugin};
pub use gateway::{
    AuthorityRef, ClientCheck, Gateway, GatewayClass, GatewayListener, GatewayServer, Ingress, IstioGateway,
    ListenerSet, ListenerStatus, ListenerTls, ReferenceGrant, RouteNamespaces, SecretName, ServerTls, ServerTlsMode,
    TlsDemand,
};
pub use gateway_api::{
    BackendHost, BackendTlsPolicy, BackendTlsTarget, GatewayHttpRule, GatewayParent, GatewayRoute, GatewayRouteRules,
    RouteBackend, RouteParent, RouteParentKind,
};
pub use injector::{
    INJECTOR_NAME, InjectionPolicy, InjectionWebhook, InjectorSettings, NativeSidecars, WebhookSelectors,
};
pub use istio::{
    ClientTls, ClientTlsMode, DestinationRule, EgressListener, ExternalWorkload, FaultAbort, HttpMatch, HttpRoute,
    IngressListener, IstioPort, L4Match, L4Route, RouteDestination, ServiceEntry, ServiceEntryLocation,
    ServiceEntryResolution, Sidecar, StringMatch, Subset, TrafficPolicy, VirtualService, WorkloadEntry,
};
pub use kubernetes::{
    AmbientCapture, CaptureRules, EndpointSlice, Enrolment, ExportTo, InterceptionMode, NamedPort, Namespace, Node,
    Pod, PodIps, PodTemplate, PodUid, Selection, Service, ServiceKind, ServicePort, SidecarProxy, SliceEndpoint,
    SlicePort, TargetPort, Transport, WaypointLabels, Workload,
};
pub(crate) use labels::LabelPairs;
pub use labels::{LabelExpression, LabelOperator, LabelSelector, Labels};
pub use left_out::{FieldScope, UnreadObject, UnreadValue, UnsimulatedField};
pub use lifecycle::{ContainerExit, InitContainer, PodLifecycle, ShutdownSettings};
pub use limits::{ConnectionPool, MeshLimits, ProxySettings, RouteTimeout, RouteTimeouts, UpstreamVersion};
pub use managed_by::Manager;
pub use network_policy::{
    NetworkPeer, NetworkPolicy, NetworkPort, NetworkRule, PluginPolicy, PolicyDirection, PortSelection,
};
pub use plugin::{CiliumEnforcement, Enforcement, PluginConfig, PluginConflict, PluginSetting};
pub use policy_terms::{
    Inspection, LabelOwner, PeerClass, PeerCondition, PolicyOrder, PolicyTerms, PolicyTier, RuleAction, RuleTerms,
    TextPlace,
};
pub use route_effects::{CorsRule, PathChange, RedirectPort, RouteEffects, UrlChange};
pub use security::{
    Attribute, AttributeMatch, AuthorizationAction, AuthorizationPolicy, AuthorizationRule, JwtRule, MtlsMode,
    PeerAuthentication, PolicyTarget, RequestAuthentication,
};

use crate::net::Name;
use std::fmt;
use std::net::IpAddr;

/// A change of the facts. Applying the same change twice has no further effect.
#[derive(Clone, PartialEq, Debug)]
pub enum Delta {
    /// An object that was added or changed.
    Upsert(Box<Fact>),
    /// An object that was added or changed, and has values that could not be read or are not simulated. The `Fact`
    /// lacks these values, and the `UnreadObject` lists them.
    UpsertPartly(Box<Fact>, UnreadObject),
    /// The object no longer exists.
    Remove(Kind, ObjectKey),
    /// The initial list of this kind is complete.
    Synced(Kind),
    /// The objects of this kind may not be read. A later `Synced` ends this state.
    Withheld(Kind),
    /// The part of the cluster that a daemon keeps has changed.
    OnDemand(OnDemandChange),
}

/// If facts are read on demand, the engine knows only a part of the cluster. This type describes a change of that part.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OnDemandChange {
    /// All pods and EndpointSlices of this namespace are known from now on.
    NamespaceKnown(Name),
    /// The pods and EndpointSlices of this namespace are no longer watched.
    NamespaceForgotten(Name),
    /// The daemon has finished searching for the pods with this address. If it found any, it has also read their
    /// namespaces (see `NamespaceKnown`).
    AddressResolved(IpAddr),
    /// Whether the routes that only gateways use are among the facts from now on. A daemon keeps them only while its
    /// node has a gateway's pod.
    GatewayRoutesKept(bool),
}

/// Declares [`Fact`] and [`Kind`]. Each row has a kind, the type of its objects, and the key that identifies an object.
macro_rules! declare_kinds {
    ($($kind:ident($fact:ident: $type:ty) => $key:expr,)+) => {
        /// One object of the cluster, reduced to what the engine needs.
        #[derive(Clone, PartialEq, Debug)]
        pub enum Fact {
            $($kind($type),)+
        }

        /// The kind of a [`Fact`].
        #[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
        pub enum Kind {
            $($kind,)+
        }

        impl Kind {
            pub const ALL: &[Kind] = &[$(Kind::$kind,)+];

            /// Returns the name that `status`, metrics and records show.
            pub fn name(self) -> &'static str {
                match self {
                    $(Kind::$kind => stringify!($kind),)+
                }
            }
        }

        impl Fact {
            pub fn kind(&self) -> Kind {
                match self {
                    $(Fact::$kind(_) => Kind::$kind,)+
                }
            }

            /// Returns the key by which [`Delta::Remove`] removes this object.
            pub fn key(&self) -> ObjectKey {
                match self {
                    $(Fact::$kind($fact) => $key,)+
                }
            }
        }
    };
}

// `status` lists the kinds in this order.
declare_kinds! {
    Namespace(namespace: Namespace) => cluster_scoped(&namespace.name),
    Node(node: Node) => cluster_scoped(&node.name),
    Pod(pod: Pod) => pod.key.clone(),
    Service(service: Service) => service.key.clone(),
    EndpointSlice(slice: EndpointSlice) => slice.key.clone(),
    MeshConfig(config_map: MeshConfigMap) => config_map.key.clone(),
    ControlPlane(istiod: ControlPlane) => istiod.key.clone(),
    PeerAuthentication(policy: PeerAuthentication) => policy.key.clone(),
    DestinationRule(rule: DestinationRule) => rule.key.clone(),
    ServiceEntry(entry: ServiceEntry) => entry.key.clone(),
    WorkloadEntry(workload: ExternalWorkload) => workload.key.clone(),
    Sidecar(sidecar: Sidecar) => sidecar.key.clone(),
    VirtualService(service: VirtualService) => service.key.clone(),
    HTTPRoute(route: GatewayRoute) => route.key.clone(),
    GRPCRoute(route: GatewayRoute) => route.key.clone(),
    TCPRoute(route: GatewayRoute) => route.key.clone(),
    TLSRoute(route: GatewayRoute) => route.key.clone(),
    RequestAuthentication(policy: RequestAuthentication) => policy.key.clone(),
    AuthorizationPolicy(policy: AuthorizationPolicy) => policy.key.clone(),
    EnvoyFilter(filter: EnvoyFilter) => filter.key.clone(),
    WasmPlugin(plugin: WasmPlugin) => plugin.key.clone(),
    TrafficExtension(extension: WasmPlugin) => extension.key.clone(),
    BackendTLSPolicy(policy: BackendTlsPolicy) => policy.key.clone(),
    ProxyConfig(config: ProxyConfig) => config.key.clone(),
    RevisionTag(webhook: InjectionWebhook) => cluster_scoped(&webhook.name),
    NetworkPolicy(policy: NetworkPolicy) => policy.key.clone(),
    AdminNetworkPolicy(policy: PluginPolicy) => policy.key.clone(),
    BaselineAdminNetworkPolicy(policy: PluginPolicy) => policy.key.clone(),
    ClusterNetworkPolicy(policy: PluginPolicy) => policy.key.clone(),
    CiliumNetworkPolicy(policy: PluginPolicy) => policy.key.clone(),
    CiliumClusterwideNetworkPolicy(policy: PluginPolicy) => policy.key.clone(),
    CalicoNetworkPolicy(policy: PluginPolicy) => policy.key.clone(),
    CalicoGlobalNetworkPolicy(policy: PluginPolicy) => policy.key.clone(),
    CalicoTier(config: PluginConfig) => config.key.clone(),
    CiliumConfig(config: PluginConfig) => config.key.clone(),
    FelixConfiguration(config: PluginConfig) => config.key.clone(),
    IstioGateway(gateway: IstioGateway) => gateway.key.clone(),
    Gateway(gateway: Gateway) => gateway.key.clone(),
    ListenerSet(set: ListenerSet) => set.key.clone(),
    GatewayClass(class: GatewayClass) => class.key.clone(),
    ReferenceGrant(grant: ReferenceGrant) => grant.key.clone(),
    Ingress(ingress: Ingress) => ingress.key.clone(),
    Secret(secret: SecretName) => secret.key.clone(),
}

impl Kind {
    /// Returns the name for a text about one object. Istio's Gateway has the same kind as that of the Gateway API.
    pub fn api_name(self) -> &'static str {
        match self {
            Self::IstioGateway => "Gateway",
            Self::CiliumConfig => "ConfigMap",
            _ => self.name(),
        }
    }

    pub fn is_route(self) -> bool {
        matches!(self, Self::VirtualService | Self::HTTPRoute | Self::GRPCRoute | Self::TCPRoute | Self::TLSRoute)
    }
}

impl VirtualService {
    /// Returns whether no sidecar or waypoint uses a VirtualService with these `hosts` and `gateways`.
    pub fn is_only_for_gateways(hosts: &[impl AsRef<str>], gateways: &[impl AsRef<str>]) -> bool {
        !hosts.is_empty() && !gateways.is_empty() && gateways.iter().all(|name| name.as_ref() != "mesh")
    }
}

impl Fact {
    /// Returns whether this is a route that no sidecar or waypoint uses. A delegate does not show its users.
    pub fn is_only_for_gateways(&self) -> bool {
        match self {
            Self::VirtualService(service) => VirtualService::is_only_for_gateways(&service.hosts, &service.gateways),
            Self::HTTPRoute(route) | Self::GRPCRoute(route) | Self::TCPRoute(route) | Self::TLSRoute(route) => {
                route.parents.is_empty()
            }
            _ => false,
        }
    }
}

/// The namespace and name of an object. `namespace` is empty for cluster-scoped kinds.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct ObjectKey {
    pub namespace: Name,
    pub name: Name,
}

/// A `metadata.creationTimestamp` in seconds since the epoch, limited to the years 1970 to 2106. Istio's rule "the
/// oldest wins" compares these timestamps.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, Default)]
pub struct Timestamp(pub u32);

impl Delta {
    /// Returns the object that was added or changed, or `None` for all other changes.
    pub fn fact(&self) -> Option<&Fact> {
        match self {
            Delta::Upsert(fact) | Delta::UpsertPartly(fact, _) => Some(fact),
            _ => None,
        }
    }

    /// Returns the object's unreadable values, if it has any.
    pub fn unread(&self) -> Option<&UnreadObject> {
        self.left_out().filter(|unread| !unread.values.is_empty())
    }

    /// Returns all parts of the object that its fact lacks.
    pub fn left_out(&self) -> Option<&UnreadObject> {
        match self {
            Delta::UpsertPartly(_, unread) => Some(unread),
            _ => None,
        }
    }
}

impl fmt::Display for ObjectKey {
    /// Writes `namespace/name`, or the name alone for cluster-scoped kinds.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.namespace.is_empty() { f.write_str(&self.name) } else { write!(f, "{}/{}", self.namespace, self.name) }
    }
}

/// Returns the key of an object without a namespace.
fn cluster_scoped(name: &Name) -> ObjectKey {
    ObjectKey { namespace: "".into(), name: name.clone() }
}
