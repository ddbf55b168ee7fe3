//! Kubernetes objects: namespaces, nodes, pods, Services and EndpointSlices.

use super::{
    ContainerExit, InitContainer, Labels, Manager, ObjectKey, PodLifecycle, ProxySettings, ShutdownSettings, Timestamp,
};
use crate::net::Name;
use ipnet::IpNet;
use smallvec::SmallVec;
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::ops::Deref;
use std::sync::Arc;
use uuid::Uuid;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Namespace {
    pub name: Name,
    pub labels: Labels,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Node {
    pub name: Name,
    pub addresses: SmallVec<IpAddr, 2>,
    pub pod_cidrs: SmallVec<IpNet, 2>,
    /// The minor number of the kubelet's version, such as 34.
    pub kubelet_minor: Option<u16>,
    /// `REGION/ZONE/SUBZONE` from the labels, each of which can be empty. `None` for a node that is only assumed.
    pub locality: Option<Name>,
}

#[derive(Clone, PartialEq, Debug)]
pub struct Pod {
    pub key: ObjectKey,
    pub uid: PodUid,
    pub created: Timestamp,
    /// The pod was deleted, or its phase is Failed or Succeeded. It no longer uses its address.
    pub gone: bool,
    /// The condition `Ready`.
    pub ready: bool,
    /// `None` for most pods: they are not being deleted, and none of their containers has exited.
    pub lifecycle: Option<Arc<PodLifecycle>>,
    pub ips: PodIps,
    pub node: Name,
    pub host_network: bool,
    pub labels: Labels,
    pub workload: Workload,
    pub template: Arc<PodTemplate>,
    pub enrolment: Arc<Enrolment>,
    /// Whether the pod has the label `security.istio.io/tlsMode: istio`. Clients check this label, not the presence of
    /// a sidecar, to decide whether to use mutual TLS.
    pub tls_mode_istio: bool,
}

/// Values that all pods of one template have in common. The pods share one copy of them.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct PodTemplate {
    pub service_account: Name,
    /// The container ports that a `targetPort` can name.
    pub named_ports: Arc<[NamedPort]>,
    /// The TCP ports that the application's containers declare, with or without a name, in ascending order. `None` if
    /// they were not recorded, as in the tapes of older versions.
    pub container_ports: Option<Box<[u16]>>,
    /// The annotation `prometheus.io/port`, unless `prometheus.io/scrape` is `false`. The injector sets it to 15020 if
    /// the sidecar merges the metrics.
    pub scrape_port: Option<u16>,
    /// The application's init containers that run before the pod's sidecar has started.
    pub early_init_containers: Box<[InitContainer]>,
    /// `runAsUser`, if it is the same for all of the application's containers.
    pub user: Option<u32>,
    /// `runAsGroup`, if it is the same for all of the application's containers.
    pub group: Option<u32>,
    pub shutdown: ShutdownSettings,
    /// The annotation `proxy.istio.io/config`.
    pub proxy: ProxySettings,
    /// For a gateway or ztunnel, the Istio revision or tag in its annotations. A sidecar has its revision in
    /// [`SidecarProxy`].
    pub revision: Option<Name>,
    /// Whether the gRPC library of the application gets its configuration from istiod, without an Envoy.
    pub is_proxyless_grpc: bool,
    /// `ISTIO_META_UNPRIVILEGED_POD` of a gateway: istiod gives it no listener on a port below 1024.
    pub is_unprivileged: bool,
    /// The Service under which the pod has a DNS name. Known only for a pod from a manifest, and empty if it has none.
    pub subdomain: Option<Name>,
}

/// A container port with a name.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct NamedPort {
    pub name: Name,
    pub number: u16,
    pub transport: Transport,
}

/// The `metadata.uid` of a pod, which distinguishes it from other pods with the same name or address.
///
/// A UUID is stored as its 16 bytes. For a static pod, the uid comes from the annotation `kubernetes.io/config.mirror`.
/// This uid has 32 hexadecimal digits, and is stored like a UUID. Any other text is hashed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct PodUid([u8; 16]);

/// The workload that a pod belongs to.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct Workload {
    /// The kind in Kubernetes, such as `Deployment`, `StatefulSet` or `CronJob`. For a pod without an owner, it is
    /// `Pod`.
    pub kind: Name,
    pub name: Name,
}

impl Default for PodTemplate {
    fn default() -> Self {
        Self {
            service_account: "default".into(),
            named_ports: Arc::default(),
            container_ports: None,
            scrape_port: None,
            early_init_containers: Box::default(),
            user: None,
            group: None,
            shutdown: ShutdownSettings::default(),
            proxy: ProxySettings::default(),
            revision: None,
            is_proxyless_grpc: false,
            is_unprivileged: false,
            subdomain: None,
        }
    }
}

impl Pod {
    /// Returns whether the pod is being deleted.
    pub fn is_terminating(&self) -> bool {
        self.lifecycle.as_ref().is_some_and(|lifecycle| lifecycle.terminating)
    }

    /// Returns the latest exits of the pod's containers.
    pub fn exits(&self) -> &[ContainerExit] {
        self.lifecycle.as_ref().map_or(&[], |lifecycle| &lifecycle.exits)
    }

    /// Returns the init container that runs now, if it runs before the pod's sidecar has started.
    pub fn running_early_init_container(&self) -> Option<&InitContainer> {
        let name = self.lifecycle.as_ref()?.initializing.as_ref()?;
        self.template.early_init_containers.iter().find(|container| container.name == *name)
    }

    /// Returns the Istio revision with which the pod's sidecar or gateway was created.
    pub(crate) fn revision(&self) -> Option<&Name> {
        match &*self.enrolment {
            Enrolment::Sidecar(sidecar) => sidecar.revision.as_ref(),
            Enrolment::Gateway => self.template.revision.as_ref(),
            Enrolment::Ambient(_) | Enrolment::None => None,
        }
    }

    /// Returns whether the pod's sidecar accepts HBONE (label `networking.istio.io/tunnel: http`).
    pub(crate) fn accepts_hbone(&self) -> bool {
        self.labels.get("networking.istio.io/tunnel").is_some_and(|tunnel| *tunnel == "http")
    }

    /// Returns whether this is a pod of an ingress or egress gateway.
    pub fn is_gateway(&self) -> bool {
        *self.enrolment == Enrolment::Gateway && !self.is_waypoint()
    }

    /// Returns the name of the Gateway API's Gateway that the pod serves, in the pod's namespace.
    pub fn gateway_name(&self) -> Option<&Name> {
        self.labels.get("gateway.networking.k8s.io/gateway-name")
    }

    /// Returns whether this is a pod of a waypoint that istiod has deployed.
    pub fn is_waypoint(&self) -> bool {
        *self.enrolment == Enrolment::Gateway
            && self.labels.get("gateway.istio.io/managed").is_some_and(|by| *by == "istio.io-mesh-controller")
    }
}

impl From<&str> for PodUid {
    fn from(text: &str) -> Self {
        let hash = |seed: u8| {
            let mut hasher = DefaultHasher::new();
            (seed, text).hash(&mut hasher);
            u128::from(hasher.finish())
        };
        let uuid = Uuid::try_parse(text).ok().map(Uuid::into_bytes);
        Self(uuid.unwrap_or_else(|| (hash(0) << 64 | hash(1)).to_ne_bytes()))
    }
}

/// The addresses of a pod, the primary one first. A single address needs no allocation.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct PodIps(IpStorage);

#[derive(Clone, PartialEq, Eq, Default)]
enum IpStorage {
    #[default]
    None,
    One([IpAddr; 1]),
    Several(Box<[IpAddr]>),
}

impl Deref for PodIps {
    type Target = [IpAddr];

    fn deref(&self) -> &[IpAddr] {
        match &self.0 {
            IpStorage::None => &[],
            IpStorage::One(one) => one,
            IpStorage::Several(several) => several,
        }
    }
}

impl FromIterator<IpAddr> for PodIps {
    fn from_iter<I: IntoIterator<Item = IpAddr>>(ips: I) -> Self {
        let mut ips = ips.into_iter();
        let storage = match (ips.next(), ips.next()) {
            (None, _) => IpStorage::None,
            (Some(one), None) => IpStorage::One([one]),
            (Some(first), Some(second)) => IpStorage::Several([first, second].into_iter().chain(ips).collect()),
        };
        Self(storage)
    }
}

impl<'a> IntoIterator for &'a PodIps {
    type Item = &'a IpAddr;
    type IntoIter = std::slice::Iter<'a, IpAddr>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl fmt::Debug for PodIps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self).finish()
    }
}

/// How a pod takes part in the mesh.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Enrolment {
    /// The pod has a container `istio-proxy` and the annotation `sidecar.istio.io/status`.
    Sidecar(SidecarProxy),
    /// A gateway or waypoint: a proxy without capture rules.
    Gateway,
    /// The pod has the annotation `ambient.istio.io/redirection`, with the value `enabled` or `pending`.
    Ambient(AmbientCapture),
    None,
}

/// What ztunnel does for an ambient pod, besides capturing the connections that the pod opens.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct AmbientCapture {
    /// Whether ztunnel captures plaintext connections to the pod. The annotation
    /// `ambient.istio.io/bypass-inbound-capture: "true"` turns this off.
    pub inbound: bool,
    /// Whether ztunnel's own DNS server answers the pod's DNS queries over TCP. The annotation
    /// `ambient.istio.io/dns-capture: "false"` turns this off.
    pub dns: bool,
    /// The annotation's value is `pending`: the pod's connections are redirected, but no ztunnel has accepted the pod.
    pub is_pending: bool,
}

impl Default for AmbientCapture {
    fn default() -> Self {
        Self { inbound: true, dns: true, is_pending: false }
    }
}

/// The sidecar of a pod.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct SidecarProxy {
    /// The image tag of `istio-proxy` as written, such as `1.30.3`.
    pub version: Option<Name>,
    /// The Istio revision in the annotation `sidecar.istio.io/status`. The revision determines which mesh configuration
    /// applies.
    pub revision: Option<Name>,
    pub capture: CaptureRules,
}

/// The capture rules of a pod. They come from the arguments of `istio-init` or `istio-validation`. If one of these
/// arguments is missing, the corresponding annotation `traffic.sidecar.istio.io/*` is used.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct CaptureRules {
    pub mode: InterceptionMode,
    /// `-p`, by default 15001.
    pub outbound_port: u16,
    /// `-z`, by default 15006.
    pub inbound_port: u16,
    /// `-u`: the user IDs of the proxy. Connections of processes with these IDs are never captured.
    pub proxy_uids: SmallVec<u32, 1>,
    /// `-i`
    pub include_outbound_ranges: Selection<IpNet>,
    /// `-x`
    pub exclude_outbound_ranges: Vec<IpNet>,
    /// `-q`: connections to these ports are captured even if their destination address is not in `-i`.
    pub include_outbound_ports: Vec<u16>,
    /// `-o`
    pub exclude_outbound_ports: Vec<u16>,
    /// `-b`
    pub include_inbound_ports: Selection<u16>,
    /// `-d`: used only with `-b *`.
    pub exclude_inbound_ports: Vec<u16>,
}

/// How iptables redirects connections to the sidecar.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum InterceptionMode {
    Redirect,
    /// The application sees the client's real address. With `Redirect`, it sees 127.0.0.6 as the client's address.
    Tproxy,
    /// Nothing is captured.
    None,
}

/// All values (`*`), or a list.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Selection<T> {
    All,
    Only(Vec<T>),
}

/// The labels of a Service or ServiceEntry that concern its waypoint.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WaypointLabels {
    /// `istio.io/use-waypoint`, as `name` or `namespace/name`.
    pub name: Option<Name>,
    /// `istio.io/ingress-use-waypoint`
    pub for_gateways: Option<bool>,
}

impl From<&str> for Box<WaypointLabels> {
    fn from(name: &str) -> Self {
        Self::new(WaypointLabels { name: Some(name.into()), for_gateways: None })
    }
}

#[derive(Clone, PartialEq, Debug)]
pub struct Service {
    pub key: ObjectKey,
    pub created: Timestamp,
    pub kind: ServiceKind,
    pub ports: Vec<ServicePort>,
    pub selector: Labels,
    /// The annotation `networking.istio.io/exportTo`. `None`: the default of the mesh configuration applies.
    pub export_to: Option<ExportTo>,
    pub waypoint: Option<Box<WaypointLabels>>,
    /// `publishNotReadyAddresses`: all endpoints count as ready.
    pub publish_not_ready: bool,
    /// The Service prefers nearby endpoints, for example those in the client's zone. The field `trafficDistribution` or
    /// the annotation `networking.istio.io/traffic-distribution` sets this.
    pub prefers_near_endpoints: bool,
    pub manager: Option<Manager>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ServiceKind {
    ClusterIp(SmallVec<IpAddr, 2>),
    Headless,
    ExternalName(Name),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServicePort {
    /// Empty if the Service has a single port without a name.
    pub name: Name,
    pub port: u16,
    pub target: TargetPort,
    /// The port at which every node accepts connections for the Service.
    pub node_port: Option<u16>,
    pub transport: Transport,
    pub app_protocol: Option<Name>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TargetPort {
    Number(u16),
    Name(Name),
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Transport {
    Tcp,
    Udp,
    Sctp,
}

/// The namespaces that can see an object: `*`, `.`, `~` or a list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ExportTo {
    All,
    OwnNamespace,
    NoNamespace,
    Namespaces(Vec<Name>),
}

impl ExportTo {
    /// Returns how specifically an object in namespace `owner` is exported to clients in namespace `client`. Istio
    /// prefers objects with a lower rank.
    ///
    /// - 0 (private): `exportTo` names the object's own namespace, and the client is in it.
    /// - 1 (exported by name): `exportTo` names another namespace, and the client is in it.
    /// - 2 (public): `exportTo` is `*`.
    /// - `None` (hidden): the client cannot see the object.
    pub(crate) fn rank(&self, owner: &str, client: &str) -> Option<u8> {
        match self {
            ExportTo::All => Some(2),
            ExportTo::NoNamespace => None,
            ExportTo::OwnNamespace => (owner == client).then_some(0),
            ExportTo::Namespaces(named) => {
                let is_private = owner == client && named.iter().any(|name| &**name == "." || &**name == client);
                if is_private { Some(0) } else { named.iter().any(|name| &**name == client).then_some(1) }
            }
        }
    }
}

#[derive(Clone, PartialEq, Debug)]
pub struct EndpointSlice {
    pub key: ObjectKey,
    /// The label `kubernetes.io/service-name`. Without it, the slice belongs to no Service.
    pub service: Option<Name>,
    pub endpoints: Box<[SliceEndpoint]>,
    pub ports: Arc<[SlicePort]>,
}

/// An address of an EndpointSlice. An endpoint with several addresses counts as several endpoints, as in Istio.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SliceEndpoint {
    pub address: IpAddr,
    pub ready: bool,
    /// The endpoint is not ready, because its pod is shutting down.
    pub terminating: bool,
    /// The endpoint is terminating, but still passes its readiness probe (the condition `serving`).
    pub is_draining: bool,
    /// The pod in `targetRef`: its name, or `namespace/name` if the pod and the slice are in different namespaces. One
    /// `Name` takes less memory than an `ObjectKey`. The saving matters, because a cluster has about as many endpoints
    /// as pods.
    pub pod: Option<Name>,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct SlicePort {
    pub name: Name,
    /// `None`: all ports.
    pub port: Option<u16>,
    pub transport: Transport,
}

impl EndpointSlice {
    /// Returns the key of the pod behind an endpoint of this slice.
    pub(crate) fn pod_of(&self, endpoint: &SliceEndpoint) -> Option<ObjectKey> {
        let pod = endpoint.pod.as_ref()?;
        Some(match pod.split_once('/') {
            Some((namespace, name)) => ObjectKey { namespace: namespace.into(), name: name.into() },
            None => ObjectKey { namespace: self.key.namespace.clone(), name: pod.clone() },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distinguishes_uids_by_their_text() {
        let texts = [
            "4b0fbcbb-5f5b-4c1a-9c3b-0a9f3c6f9d11",
            "4b0fbcbb-5f5b-4c1a-9c3b-0a9f3c6f9d12",
            "b1946ac92492d2347c6235b4d2611184",
            "mine",
            "yours",
            "",
        ];
        for (position, text) in texts.iter().enumerate() {
            assert_eq!(
                texts.iter().position(|other| PodUid::from(*other) == PodUid::from(*text)),
                Some(position),
                "{text:?}"
            );
        }
    }

    #[test]
    fn keeps_the_order_of_any_number_of_ips() {
        let all: Vec<IpAddr> = ["10.0.0.1", "fd00::1", "10.0.0.2"].map(|ip| ip.parse().expect("an address")).into();
        for count in 0..=all.len() {
            let ips: PodIps = all[..count].iter().copied().collect();
            assert_eq!(*ips, all[..count]);
        }
    }
}
