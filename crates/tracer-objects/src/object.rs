//! The Kubernetes and Istio objects that are read, reduced to the fields that the engine needs.
//!
//! To add a kind, add a row to `declare_kinds!` in this file and a struct to one of the modules below. Also add a row
//! to the macro of the same name in `tracer_istio::mesh::facts`, and a match arm to `lower.rs`. Each field of the kind needs a
//! row in `fields/table`.

mod config_map;
mod decode;
mod environment;
mod envoy_patch;
mod gateway;
mod gateway_api;
mod injector;
mod istio;
mod istiod;
mod kubernetes;
mod limits;
mod network_policy;
mod plugin;
mod protobuf;
mod repair;
mod route_effects;

pub use config_map::*;
pub use environment::ContainerEnvironment;
pub use envoy_patch::PatchValue;
pub use gateway::*;
pub use gateway_api::*;
pub use injector::*;
pub use istio::*;
pub use istiod::*;
pub use kubernetes::*;
pub use limits::*;
pub use network_policy::*;
pub use plugin::*;
pub use protobuf::{ProtobufList, ProtobufMessage, ResponseContent};
pub use route_effects::*;

pub(crate) use decode::TOO_LARGE;

use serde::de::DeserializeSeed;
use serde::{Deserialize, Deserializer, Serialize};
use std::fmt;
use std::net::IpAddr;
use tracer_istio::mesh::facts::Kind;

/// A change of the cluster, as files or an API server report it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClusterEvent {
    /// The object was created or changed, or is part of the initial list.
    Applied(Box<Object>),
    Deleted {
        #[serde(flatten)]
        object: ObjectRef,
        /// The object's creation time, which distinguishes it from a later object with the same name. Empty if the time
        /// is unknown.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        created: String,
    },
    /// The initial list of this kind is complete.
    Synced(ObjectKind),
    /// The API server forbids reading this kind. A later `Synced` ends this state.
    Withheld(ObjectKind),
    /// All pods and EndpointSlices of this namespace have been reported. This event and the next two occur only if
    /// facts are read on demand.
    NamespaceKnown(String),
    /// The pods and EndpointSlices of this namespace are no longer watched.
    NamespaceForgotten(String),
    /// The search for pods with this address is complete. Every pod that was found has been reported.
    AddressResolved(IpAddr),
    /// Whether the routes that only gateways use are reported from now on.
    GatewayRoutesKept(bool),
}

/// The name of one object. `namespace` is empty for cluster-scoped kinds.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ObjectRef {
    pub kind: ObjectKind,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    pub name: String,
}

/// The properties of one kind.
struct KindSchema {
    /// The kind of the resulting facts. For example, a `ConfigMap` becomes a `MeshConfig`.
    fact: Kind,
    /// API group without a version. The fields that are read here are the same in all versions (v1, v1beta1, v1alpha3).
    group: &'static str,
    /// Name of the collection in API paths and roles.
    plural: &'static str,
    namespaced: bool,
    /// Fields that cannot be skipped without changing the meaning of the object. For example, a policy without its
    /// selector applies to the whole namespace. So if one of these fields is unreadable, the object is rejected. Each
    /// entry is a prefix: `spec.targetRef` also covers `spec.targetRefs`.
    required: &'static [&'static str],
    /// The memory limit in KiB. It applies separately to each second-level field, such as `metadata.labels` or
    /// `spec.ports`.
    ///
    /// The daemon on every node may keep a copy of each object. Without a limit, a user could fill the daemons' memory
    /// by creating very large objects. Objects that a controller writes, or that Istio's validation accepts, normally
    /// need only a fraction of the limit.
    field_kib: usize,
}

/// Declares [`ObjectKind`] and [`Object`] from one row for each kind, such as `Pod -> Pod { ... }`. The first name is
/// the struct that holds the object, and the second is the kind of its fact.
macro_rules! declare_kinds {
    ($($kind:ident -> $fact:ident { $($field:ident: $value:expr),+ $(,)? })+) => {
        /// A kind of object that is read.
        #[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, Serialize, Deserialize)]
        pub enum ObjectKind {
            $($kind,)+
        }

        /// An object of any kind.
        #[derive(Clone, PartialEq, Debug, Serialize)]
        #[serde(tag = "kind")]
        #[expect(clippy::large_enum_variant, reason = "an object lives only until it is lowered to facts")]
        pub enum Object {
            $($kind($kind),)+
        }

        /// The form of an [`Object`] in a tape or an inventory.
        #[derive(Deserialize)]
        #[serde(remote = "Object", tag = "kind")]
        #[expect(clippy::large_enum_variant, reason = "only the decoder of this type is used")]
        enum StoredObject {
            $(#[serde(deserialize_with = "decode::read_stored_fields")] $kind($kind),)+
        }

        impl ObjectKind {
            /// [`Self::ALL`] and `Secret`.
            pub const IN_FILES: [ObjectKind; [$(ObjectKind::$kind),+].len()] = [$(ObjectKind::$kind),+];

            /// Returns a unique name: [`Self::api_name`], with the prefix `Calico` or `Istio` where two groups share it.
            pub fn name(self) -> &'static str {
                match self {
                    $(ObjectKind::$kind => stringify!($kind),)+
                }
            }

            fn schema(self) -> KindSchema {
                match self {
                    $(ObjectKind::$kind => KindSchema { fact: Kind::$fact, $($field: $value),+ },)+
                }
            }
        }

        impl Object {
            pub fn kind(&self) -> ObjectKind {
                match self {
                    $(Object::$kind(_) => ObjectKind::$kind,)+
                }
            }

            pub fn metadata(&self) -> &Metadata {
                match self {
                    $(Object::$kind(object) => &object.metadata,)+
                }
            }

            pub(crate) fn metadata_mut(&mut self) -> &mut Metadata {
                match self {
                    $(Object::$kind(object) => &mut object.metadata,)+
                }
            }
        }

        impl<'de> DeserializeSeed<'de> for ObjectKind {
            type Value = Object;

            fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Object, D::Error> {
                Ok(match self {
                    $(ObjectKind::$kind => Object::$kind(Deserialize::deserialize(from)?),)+
                })
            }
        }
    };
}

const CORE: &str = "";
const NETWORKING: &str = "networking.istio.io";
const SECURITY: &str = "security.istio.io";
pub(crate) const GATEWAY_API: &str = "gateway.networking.k8s.io";
const ADMIN_POLICIES: &str = "policy.networking.k8s.io";
const CILIUM: &str = "cilium.io";
const CALICO: &str = "crd.projectcalico.org";

// Watches start in the order of these rows, and objects read from files are reported in the same order. Kinds with few
// objects come first, and pods come last. Pods, namespaces and nodes have the lowest `field_kib`, because their fields
// are normally small and a user with permission to create such objects can create very many.
declare_kinds! {
    Namespace -> Namespace { group: CORE, plural: "namespaces", namespaced: false, required: &[], field_kib: 16 }
    Node -> Node { group: CORE, plural: "nodes", namespaced: false, required: &[], field_kib: 16 }
    ConfigMap -> MeshConfig { group: CORE, plural: "configmaps", namespaced: true, required: &["data"], field_kib: 64 }
    Deployment -> ControlPlane { group: "apps", plural: "deployments", namespaced: true, required: &[], field_kib: 256 }
    Service -> Service { group: CORE, plural: "services", namespaced: true, required: &[], field_kib: 256 }
    // A slice has up to 1000 endpoints.
    EndpointSlice -> EndpointSlice {
        group: "discovery.k8s.io", plural: "endpointslices", namespaced: true, required: &[], field_kib: 2048,
    }
    PeerAuthentication -> PeerAuthentication {
        group: SECURITY, plural: "peerauthentications", namespaced: true, required: &["spec.selector"], field_kib: 64,
    }
    DestinationRule -> DestinationRule {
        group: NETWORKING, plural: "destinationrules", namespaced: true,
        required: &["spec.host", "spec.workloadSelector"], field_kib: 256,
    }
    // A ServiceEntry has up to 4096 endpoints.
    ServiceEntry -> ServiceEntry {
        group: NETWORKING, plural: "serviceentries", namespaced: true,
        required: &["spec.hosts", "spec.workloadSelector"], field_kib: 2048,
    }
    WorkloadEntry -> WorkloadEntry {
        group: NETWORKING, plural: "workloadentries", namespaced: true, required: &["spec.labels"], field_kib: 16,
    }
    Sidecar -> Sidecar {
        group: NETWORKING, plural: "sidecars", namespaced: true, required: &["spec.workloadSelector"], field_kib: 256,
    }
    VirtualService -> VirtualService {
        group: NETWORKING, plural: "virtualservices", namespaced: true,
        required: &["spec.hosts", "spec.gateways"], field_kib: 256,
    }
    HTTPRoute -> HTTPRoute {
        group: GATEWAY_API, plural: "httproutes", namespaced: true, required: &["spec.parentRefs"], field_kib: 256,
    }
    GRPCRoute -> GRPCRoute {
        group: GATEWAY_API, plural: "grpcroutes", namespaced: true, required: &["spec.parentRefs"], field_kib: 256,
    }
    TCPRoute -> TCPRoute {
        group: GATEWAY_API, plural: "tcproutes", namespaced: true, required: &["spec.parentRefs"], field_kib: 64,
    }
    TLSRoute -> TLSRoute {
        group: GATEWAY_API, plural: "tlsroutes", namespaced: true, required: &["spec.parentRefs"], field_kib: 64,
    }
    IstioGateway -> IstioGateway {
        group: NETWORKING, plural: "gateways", namespaced: true, required: &["spec.selector"], field_kib: 2048,
    }
    Gateway -> Gateway {
        group: GATEWAY_API, plural: "gateways", namespaced: true, required: &["spec.gatewayClassName"], field_kib: 256,
    }
    ListenerSet -> ListenerSet {
        group: GATEWAY_API, plural: "listenersets", namespaced: true, required: &["spec.parentRef"], field_kib: 256,
    }
    GatewayClass -> GatewayClass {
        group: GATEWAY_API, plural: "gatewayclasses", namespaced: false, required: &[], field_kib: 16,
    }
    ReferenceGrant -> ReferenceGrant {
        group: GATEWAY_API, plural: "referencegrants", namespaced: true, required: &[], field_kib: 16,
    }
    // Only the hosts are stored.
    Ingress -> Ingress { group: "networking.k8s.io", plural: "ingresses", namespaced: true, required: &[], field_kib: 64 }
    RequestAuthentication -> RequestAuthentication {
        group: SECURITY, plural: "requestauthentications", namespaced: true,
        required: &["spec.selector", "spec.targetRef"], field_kib: 64,
    }
    AuthorizationPolicy -> AuthorizationPolicy {
        group: SECURITY, plural: "authorizationpolicies", namespaced: true,
        required: &["spec.selector", "spec.targetRef"], field_kib: 64,
    }
    // The Envoy configuration inside an EnvoyFilter's patches is not stored, so a low `field_kib` is enough.
    EnvoyFilter -> EnvoyFilter {
        group: NETWORKING, plural: "envoyfilters", namespaced: true,
        required: &["spec.workloadSelector", "spec.targetRef"], field_kib: 64,
    }
    WasmPlugin -> WasmPlugin {
        group: "extensions.istio.io", plural: "wasmplugins", namespaced: true,
        required: &["spec.selector", "spec.targetRef"], field_kib: 64,
    }
    TrafficExtension -> TrafficExtension {
        group: "extensions.istio.io", plural: "trafficextensions", namespaced: true,
        required: &["spec.selector", "spec.targetRef"], field_kib: 64,
    }
    BackendTLSPolicy -> BackendTLSPolicy {
        group: GATEWAY_API, plural: "backendtlspolicies", namespaced: true, required: &["spec.targetRefs"], field_kib: 16,
    }
    ProxyConfig -> ProxyConfig {
        group: NETWORKING, plural: "proxyconfigs", namespaced: true, required: &["spec.selector"], field_kib: 16,
    }
    MutatingWebhookConfiguration -> RevisionTag {
        group: "admissionregistration.k8s.io", plural: "mutatingwebhookconfigurations", namespaced: false,
        required: &[], field_kib: 16,
    }
    NetworkPolicy -> NetworkPolicy {
        group: "networking.k8s.io", plural: "networkpolicies", namespaced: true, required: &[], field_kib: 256,
    }
    AdminNetworkPolicy -> AdminNetworkPolicy {
        group: ADMIN_POLICIES, plural: "adminnetworkpolicies", namespaced: false, required: &[], field_kib: 512,
    }
    BaselineAdminNetworkPolicy -> BaselineAdminNetworkPolicy {
        group: ADMIN_POLICIES, plural: "baselineadminnetworkpolicies", namespaced: false, required: &[], field_kib: 512,
    }
    ClusterNetworkPolicy -> ClusterNetworkPolicy {
        group: ADMIN_POLICIES, plural: "clusternetworkpolicies", namespaced: false, required: &[], field_kib: 512,
    }
    CiliumNetworkPolicy -> CiliumNetworkPolicy {
        group: CILIUM, plural: "ciliumnetworkpolicies", namespaced: true, required: &[], field_kib: 512,
    }
    CiliumClusterwideNetworkPolicy -> CiliumClusterwideNetworkPolicy {
        group: CILIUM, plural: "ciliumclusterwidenetworkpolicies", namespaced: false, required: &[], field_kib: 512,
    }
    CalicoNetworkPolicy -> CalicoNetworkPolicy {
        group: CALICO, plural: "networkpolicies", namespaced: true, required: &[], field_kib: 512,
    }
    CalicoGlobalNetworkPolicy -> CalicoGlobalNetworkPolicy {
        group: CALICO, plural: "globalnetworkpolicies", namespaced: false, required: &[], field_kib: 512,
    }
    CalicoTier -> CalicoTier { group: CALICO, plural: "tiers", namespaced: false, required: &[], field_kib: 16 }
    CiliumConfig -> CiliumConfig { group: CORE, plural: "configmaps", namespaced: true, required: &[], field_kib: 64 }
    FelixConfiguration -> FelixConfiguration {
        group: CALICO, plural: "felixconfigurations", namespaced: false, required: &[], field_kib: 64,
    }
    Pod -> Pod { group: CORE, plural: "pods", namespaced: true, required: &[], field_kib: 16 }
    // This row stays the last one, so that `ALL` lacks it.
    Secret -> Secret { group: CORE, plural: "secrets", namespaced: true, required: &[], field_kib: 16 }
}

impl ObjectKind {
    /// The kinds that are read from an API server. The watches and the RBAC rules follow from this list.
    pub const ALL: [Self; Self::IN_FILES.len() - 1] = *Self::IN_FILES.first_chunk().expect("a shorter array");

    /// Returns the value of the field `kind` in the API.
    pub fn api_name(self) -> &'static str {
        match self {
            Self::CiliumConfig => Self::ConfigMap.name(),
            _ => self.name().trim_start_matches("Calico").trim_start_matches("Istio"),
        }
    }

    /// Returns the name of the one object of this kind that is read, if the others are not.
    pub fn only_name(self) -> Option<&'static str> {
        match self {
            Self::CiliumConfig => Some("cilium-config"),
            Self::FelixConfiguration => Some("default"),
            _ => None,
        }
    }

    /// Returns the kind as which the object of this kind and name is read.
    pub(crate) fn for_name(self, name: &str) -> Self {
        if self == Self::ConfigMap && Self::CiliumConfig.only_name() == Some(name) { Self::CiliumConfig } else { self }
    }

    /// Returns the kind with this `apiVersion` and `kind`, or `None` if its objects are not read.
    ///
    /// The API group must match too: a `Service` of `serving.knative.dev` is not a Kubernetes Service.
    pub(crate) fn from_api(api_version: &str, kind: &str) -> Option<Self> {
        let group = api_version.rsplit_once('/').map_or("", |(group, _)| group);
        // Calico stores its objects in one group, and manifests use another.
        let group = if group == "projectcalico.org" { CALICO } else { group };
        Self::ALL
            .into_iter()
            .find(|known| known.group() == group && known.name().ends_with(kind) && known.api_name() == kind)
    }

    /// Returns the kind of the resulting facts. For example, a `ConfigMap` becomes a `MeshConfig`.
    pub fn fact_kind(self) -> Kind {
        self.schema().fact
    }

    pub fn group(self) -> &'static str {
        self.schema().group
    }

    /// Returns the name of the collection in API paths and roles.
    pub fn plural(self) -> &'static str {
        self.schema().plural
    }

    /// Returns whether the daemon works without permission for this kind. The roles of older versions lack it.
    pub fn is_optional(self) -> bool {
        matches!(
            self,
            Self::TrafficExtension | Self::BackendTLSPolicy | Self::ProxyConfig | Self::MutatingWebhookConfiguration
        ) || self.fact_kind().is_network_policy()
            || self.fact_kind().is_of_plugin()
            || self.is_of_gateways()
    }

    /// Returns whether the kind is optional, but a verdict can be wrong or have a gap without it.
    pub fn is_missed_if_withheld(self) -> bool {
        self.is_optional() && self != Self::MutatingWebhookConfiguration
    }

    /// Returns whether only the calls through gateways need this kind.
    pub fn is_of_gateways(self) -> bool {
        matches!(self.fact_kind(), tracer_istio::gateway_kind!(Kind))
    }

    /// Returns the label selector for the objects of this kind that can become facts.
    pub fn label_selector(self) -> Option<&'static str> {
        (self == Self::MutatingWebhookConfiguration).then_some(MutatingWebhookConfiguration::REVISION_LABEL)
    }

    /// Returns whether only the few objects of this kind that belong to Istio become facts.
    pub(crate) fn is_of_control_plane(self) -> bool {
        matches!(self, Self::ConfigMap | Self::Deployment)
    }

    pub fn is_namespaced(self) -> bool {
        self.schema().namespaced
    }
}

impl ClusterEvent {
    /// Returns an event that deletes the object with this name, regardless of its creation time.
    pub fn deleted(object: ObjectRef) -> Self {
        Self::Deleted { object, created: String::new() }
    }

    /// Returns an event for a ConfigMap of Istio that is forbidden or malformed. `why` follows "cannot be read: ".
    pub fn unreadable_config_map(object: &ObjectRef, why: &str) -> Self {
        Self::Applied(Box::new(Object::ConfigMap(ConfigMap::unreadable(&object.namespace, &object.name, why))))
    }

    /// Returns an event for a shared ConfigMap that does not exist according to the API server. istiod then runs
    /// without it, which has the same effect as an empty one.
    pub fn absent_shared_config_map(object: &ObjectRef) -> Self {
        let metadata =
            Metadata { namespace: object.namespace.clone(), name: object.name.clone(), ..Metadata::default() };
        let data = ConfigMapData { mesh: Some(EmbeddedMeshConfig(MeshConfig::default())), injector: None };
        Self::Applied(Box::new(Object::ConfigMap(ConfigMap { metadata, data })))
    }
}

impl Object {
    pub fn reference(&self) -> ObjectRef {
        let Metadata { namespace, name, .. } = self.metadata();
        ObjectRef { kind: self.kind(), namespace: namespace.clone(), name: name.clone() }
    }
}

impl From<Pod> for Object {
    fn from(pod: Pod) -> Self {
        Self::Pod(pod)
    }
}

impl fmt::Display for ObjectKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl fmt::Display for ObjectRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.kind.is_of_gateways() || self.kind == ObjectKind::CiliumConfig {
            self.kind.api_name()
        } else {
            self.kind.name()
        };
        match &*self.namespace {
            _ if self.name.is_empty() => write!(f, "{kind} without a name"),
            "" => write!(f, "{kind} {}", self.name),
            namespace => write!(f, "{kind} {namespace}/{}", self.name),
        }
    }
}
