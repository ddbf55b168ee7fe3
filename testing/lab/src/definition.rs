//! The definition of a mesh: the files in `meshes/NAME`, which `meshes/README.md` describes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::address_range::{AddressRange, translate};
use crate::call::{self, Call};
use crate::capture::CaptureSettings;
use crate::platform::{FIRST_NODE, MeshFiles, Platform};
use crate::pod::PodName;
use crate::sidecar::ProxyConfigs;

/// A mesh as its files define it.
pub(crate) struct MeshDefinition {
    pub(crate) folder: PathBuf,
    /// The text of `cluster.yaml`, if the platform or the range has changed it.
    pub(crate) rewritten_facts: Option<String>,
    pub(crate) cluster: ClusterManifests,
    pub(crate) apps: BTreeMap<PodName, BTreeMap<u16, PortBehavior>>,
    pub(crate) routes: BTreeMap<IpAddr, PodlessRoute>,
    pub(crate) ambient: AmbientSettings,
    pub(crate) calls: Vec<Call>,
    pub(crate) proxies: ProxyConfigs,
}

/// The settings of the mesh's ztunnels, such as the policies that they enforce.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct AmbientSettings {
    /// The pods whose ztunnel requires a mesh certificate from clients. Each pod maps to the ports that are exempt from
    /// this requirement.
    pub(crate) strict: BTreeMap<PodName, BTreeSet<u16>>,
    /// The clients that an AuthorizationPolicy denies, by destination pod and port.
    pub(crate) denied: BTreeMap<PodName, BTreeMap<u16, BTreeSet<PodName>>>,
    /// The addresses about which the ztunnels have outdated information.
    pub(crate) outdated: BTreeMap<Ipv4Addr, OutdatedState>,
    /// The Services and pods that have a waypoint. The key is the address of such a Service or pod. The value lists the
    /// addresses of the waypoint's ready pods.
    pub(crate) waypoints: BTreeMap<Ipv4Addr, Vec<Ipv4Addr>>,
}

/// A ztunnel's wrong assumption about an address.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum OutdatedState {
    /// The ztunnel assumes that the address accepts HBONE.
    Ambient,
    /// The ztunnel assumes that the address does not accept HBONE.
    Plain,
}

/// How an application answers on a port.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum PortBehavior {
    /// HTTP/1.1 and h2c.
    Http,
    /// Echoes what it receives.
    Tcp,
    /// HTTPS with the application's own certificate.
    Tls,
    /// Sends a banner first, as a mail server does.
    Banner,
    /// Accepts connections and reads, but never answers.
    Silent,
    /// Closes each connection as soon as it is accepted.
    Close,
    /// Resets each connection as soon as its first bytes arrive.
    Reset,
    /// Listens with a full accept queue, and never accepts.
    Full,
}

/// What the network does with packets to an address that no pod has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum PodlessRoute {
    /// Drops packets silently.
    Blackhole,
    /// Answers with an ICMP error.
    Unreachable,
    /// Has no route.
    None,
    /// Routes packets to the node itself, where nothing listens.
    Refused,
    /// Lets netfilter drop packets while they are forwarded.
    Filtered,
    /// Drops the first SYN and answers the second with an ICMP error, like a router that limits its ICMP errors.
    Late,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AppsFile {
    apps: BTreeMap<PodName, BTreeMap<u16, PortBehavior>>,
    #[serde(default)]
    routes: BTreeMap<IpAddr, PodlessRoute>,
    #[serde(default)]
    ambient: AmbientSettings,
}

impl MeshDefinition {
    /// Reads the files in `folder`, or by default those in `meshes/NAME`, and adapts them to the platform.
    pub(crate) fn read(name: &str, folder: Option<PathBuf>, platform: Platform) -> Result<MeshDefinition> {
        Self::read_in_range(name, folder, platform, None)
    }

    /// Reads the files like `read`, and moves their addresses into the range.
    pub(crate) fn read_in_range(
        name: &str,
        folder: Option<PathBuf>,
        platform: Platform,
        range: Option<&AddressRange>,
    ) -> Result<MeshDefinition> {
        let folder = folder.map_or_else(|| find_mesh(name), Ok)?;
        let unreadable = |file: &str| format!("cannot read {file} of mesh {name}");
        let read = |file| read_file(&folder, file).map(|text| translate(range, &text));
        let (mut apps, mut facts, mut envoy) = (read("apps.yaml")?, read("cluster.yaml")?, read("envoy.json")?);
        let mut calls = call::parse_calls(&read("calls.jsonl")?).with_context(|| unreadable("calls.jsonl"))?;
        if platform != Platform::Plain {
            let mut files = MeshFiles {
                objects: serde_saphyr::from_multiple(&facts).with_context(|| unreadable("cluster.yaml"))?,
                apps: serde_saphyr::from_str(&apps).with_context(|| unreadable("apps.yaml"))?,
                envoy: serde_json::from_str(&envoy).with_context(|| unreadable("envoy.json"))?,
                calls,
            };
            platform.rewrite(&mut files)?;
            // A platform can add pods.
            facts = translate(range, &files.objects.iter().map(Value::to_string).collect::<Vec<_>>().join("\n---\n"));
            (apps, envoy, calls) = (files.apps.to_string(), files.envoy.to_string(), files.calls);
        }
        let AppsFile { apps, routes, ambient } = match platform {
            Platform::Plain => serde_saphyr::from_str(&apps).with_context(|| unreadable("apps.yaml"))?,
            _ => serde_json::from_str(&apps)
                .with_context(|| format!("cannot run apps.yaml of mesh {name} on this platform"))?,
        };
        let cluster = ClusterManifests::read(&facts).with_context(|| unreadable("cluster.yaml"))?;
        let proxies = ProxyConfigs::read(&envoy).with_context(|| unreadable("envoy.json"))?;
        let rewritten_facts = (platform != Platform::Plain || range.is_some()).then_some(facts);
        Ok(MeshDefinition { folder, rewritten_facts, cluster, apps, routes, ambient, calls, proxies })
    }
}

/// Returns the names of all meshes.
pub fn mesh_names() -> Result<Vec<String>> {
    let folder = meshes_folder();
    let entries = fs::read_dir(&folder).with_context(|| format!("no meshes at {}", folder.display()))?;
    let mut names = Vec::new();
    for entry in entries {
        let entry = entry.with_context(|| format!("cannot list {}", folder.display()))?;
        if entry.path().join("cluster.yaml").is_file() {
            names.push(entry.file_name().to_string_lossy().into_owned());
        }
    }
    names.sort();
    Ok(names)
}

/// Returns the folder of the mesh with this name.
fn find_mesh(name: &str) -> Result<PathBuf> {
    let existing = mesh_names()?;
    if !existing.iter().any(|existing| existing == name) {
        bail!("unknown mesh {name:?}; the meshes are {}", existing.join(", "));
    }
    Ok(meshes_folder().join(name))
}

fn meshes_folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("meshes")
}

fn read_file(folder: &Path, file: &str) -> Result<String> {
    let path = folder.join(file);
    fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
}

/// What a mesh needs from `cluster.yaml`: the pods that need network namespaces, and the Services that the node's
/// iptables rules implement.
#[derive(Debug)]
pub(crate) struct ClusterManifests {
    /// The running pods. Pods in other phases, such as Failed, are left out, because they need no network namespace.
    pub(crate) pods: Vec<PodSpec>,
    pub(crate) virtual_ips: Vec<VirtualIp>,
}

/// A running pod of the mesh.
#[derive(Debug)]
pub(crate) struct PodSpec {
    pub(crate) name: PodName,
    pub(crate) uid: String,
    pub(crate) ip: IpAddr,
    pub(crate) node: String,
    pub(crate) service_account: String,
    /// The capture settings of the container `istio-init`, if the pod has one.
    pub(crate) capture: Option<CaptureSettings>,
    /// Whether the pod has a container `istio-proxy`.
    pub(crate) sidecar: bool,
    /// Whether istio-cni redirects the pod's traffic to ztunnel.
    pub(crate) ambient: bool,
    /// Whether this is the pod of ztunnel itself.
    pub(crate) ztunnel: bool,
    /// Whether the pod uses the network of its node.
    pub(crate) host_network: bool,
    /// Whether the pod has `hostUsers: false`.
    pub(crate) has_own_users: bool,
    pub(crate) sysctls: Vec<Sysctl>,
}

/// A kernel setting of the pod, such as `net.ipv4.tcp_syn_retries`.
#[derive(Debug, Deserialize)]
pub(crate) struct Sysctl {
    pub(crate) name: String,
    pub(crate) value: String,
}

/// A port of a Service with a cluster IP, and its ready endpoints.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct VirtualIp {
    pub(crate) address: SocketAddr,
    pub(crate) endpoints: Vec<SocketAddr>,
}

impl ClusterManifests {
    /// Returns the names of the nodes that run a pod, in alphabetical order.
    pub(crate) fn nodes(&self) -> BTreeSet<&str> {
        self.pods.iter().map(|pod| &*pod.node).collect()
    }

    fn read(text: &str) -> Result<ClusterManifests> {
        let documents: Vec<ManifestDocument> = serde_saphyr::from_multiple(text)?;
        let mut pods = Vec::new();
        let mut services = BTreeMap::new();
        let mut slices = Vec::new();
        for document in documents {
            match document.kind.as_str() {
                "Pod" => pods.extend(document.into_pod()?),
                "Service" => {
                    services.insert((document.metadata.namespace, document.metadata.name), document.spec);
                }
                "EndpointSlice" => slices.push((document.metadata, document.ports, document.endpoints)),
                _ => {}
            }
        }
        let mut virtual_ips = Vec::new();
        for (metadata, ports, endpoints) in slices {
            let service = metadata.labels.get("kubernetes.io/service-name").cloned().unwrap_or_default();
            let Some(spec) = services.get(&(metadata.namespace, service)) else { continue };
            virtual_ips.extend(virtual_ips_of(spec, &ports, &endpoints));
        }
        Ok(ClusterManifests { pods, virtual_ips })
    }
}

/// Returns the virtual IPs of a Service. `ports` and `endpoints` come from the Service's `EndpointSlice`. To find the
/// target port for a port of the Service, this function looks up the port's name in `ports`.
fn virtual_ips_of(spec: &ObjectSpec, ports: &[ServicePort], endpoints: &[SliceEndpoint]) -> Vec<VirtualIp> {
    let Some(ip) = spec.cluster_ip.as_deref().and_then(|ip| ip.parse().ok()) else { return Vec::new() };
    let ready = endpoints.iter().filter(|endpoint| endpoint.conditions.ready);
    let ips: Vec<IpAddr> = ready.flat_map(|endpoint| &endpoint.addresses).filter_map(|ip| ip.parse().ok()).collect();
    let tcp_ports = spec.ports.iter().filter(|port| port.protocol == "TCP");
    tcp_ports
        .filter_map(|port| {
            let target = ports.iter().find(|target| target.name == port.name)?.number;
            let endpoints = ips.iter().map(|ip| SocketAddr::new(*ip, target)).collect();
            Some(VirtualIp { address: SocketAddr::new(ip, port.number), endpoints })
        })
        .collect()
}

/// The fields that the lab reads from the objects of `cluster.yaml`. All other fields are ignored.
#[derive(Deserialize)]
struct ManifestDocument {
    kind: String,
    #[serde(default)]
    metadata: ObjectMetadata,
    #[serde(default)]
    spec: ObjectSpec,
    #[serde(default)]
    status: PodStatus,
    #[serde(default)]
    ports: Vec<ServicePort>,
    #[serde(default)]
    endpoints: Vec<SliceEndpoint>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ObjectMetadata {
    name: String,
    namespace: String,
    uid: String,
    labels: BTreeMap<String, String>,
    annotations: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ObjectSpec {
    node_name: Option<String>,
    service_account_name: String,
    containers: Vec<Container>,
    init_containers: Vec<Container>,
    security_context: SecurityContext,
    host_network: bool,
    host_users: Option<bool>,
    #[serde(rename = "clusterIP")]
    cluster_ip: Option<String>,
    ports: Vec<ServicePort>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct SecurityContext {
    sysctls: Vec<Sysctl>,
}

#[derive(Deserialize)]
struct Container {
    name: String,
    #[serde(default)]
    args: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PodStatus {
    phase: String,
    #[serde(rename = "podIP")]
    pod_ip: Option<IpAddr>,
}

#[derive(Deserialize)]
struct ServicePort {
    #[serde(default)]
    name: String,
    #[serde(rename = "port")]
    number: u16,
    #[serde(default = "default_protocol")]
    protocol: String,
}

#[derive(Deserialize)]
struct SliceEndpoint {
    addresses: Vec<String>,
    #[serde(default)]
    conditions: EndpointConditions,
}

#[derive(Deserialize)]
#[serde(default)]
struct EndpointConditions {
    ready: bool,
}

/// An endpoint without the condition `ready` counts as ready (`discovery.k8s.io/v1`).
impl Default for EndpointConditions {
    fn default() -> EndpointConditions {
        EndpointConditions { ready: true }
    }
}

fn default_protocol() -> String {
    "TCP".to_owned()
}

impl ManifestDocument {
    /// Returns the pod if it is running.
    fn into_pod(self) -> Result<Option<PodSpec>> {
        let name = PodName::new(&self.metadata.namespace, &self.metadata.name);
        if self.status.phase != "Running" {
            return Ok(None);
        }
        let ip = self.status.pod_ip.with_context(|| format!("pod {name}: no address in status.podIP"))?;
        let node = self.spec.node_name.unwrap_or_else(|| FIRST_NODE.to_owned());
        let init = self.spec.init_containers.iter().find(|container| container.name == "istio-init");
        let capture = init.map(|container| CaptureSettings::from_args(&container.args)).transpose();
        let capture = capture.with_context(|| format!("pod {name}: cannot read the arguments of istio-init"))?;
        let mut containers = self.spec.containers.iter().chain(&self.spec.init_containers);
        let sidecar = containers.any(|container| container.name == "istio-proxy");
        let service_account = self.spec.service_account_name;
        let redirection = self.metadata.annotations.get("ambient.istio.io/redirection");
        let ambient = redirection.is_some_and(|state| state == "enabled");
        if ambient && ip.is_ipv6() {
            bail!("pod {name}: the stand-in for ztunnel supports only IPv4");
        }
        let ztunnel = self.metadata.labels.get("app").is_some_and(|app| app == "ztunnel");
        let (uid, sysctls, host_network) =
            (self.metadata.uid, self.spec.security_context.sysctls, self.spec.host_network);
        Ok(Some(PodSpec {
            name,
            uid,
            ip,
            node,
            service_account,
            capture,
            sidecar,
            ambient,
            ztunnel,
            host_network,
            has_own_users: self.spec.host_users == Some(false),
            sysctls,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: &str = "
kind: Pod
metadata: {name: web-old, namespace: shop}
status: {phase: Failed, podIP: 10.244.1.98}
---
kind: Pod
metadata: {name: web-0, namespace: shop, uid: 4b480083}
spec:
  serviceAccountName: web
  containers: [{name: app}]
  initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001']}, {name: istio-proxy}]
status: {phase: Running, podIP: 10.244.1.70}
---
kind: Service
metadata: {name: web, namespace: shop}
spec: {clusterIP: 10.96.0.70, ports: [{name: http, port: 80}, {name: dns, port: 53, protocol: UDP}]}
---
kind: Service
metadata: {name: db, namespace: shop}
spec: {clusterIP: None, ports: [{port: 5432}]}
---
kind: EndpointSlice
metadata: {name: web-1, namespace: shop, labels: {kubernetes.io/service-name: web}}
ports: [{name: http, port: 8080}, {name: dns, port: 53}]
endpoints:
- {addresses: [10.244.1.70]}
- {addresses: [10.244.1.71], conditions: {ready: false}}
---
kind: EndpointSlice
metadata: {name: db-1, namespace: shop, labels: {kubernetes.io/service-name: db}}
ports: [{port: 5432}]
endpoints: [{addresses: [10.244.1.72]}]
";

    #[test]
    fn skips_failed_pods_and_finds_native_sidecars() {
        let cluster = ClusterManifests::read(CLUSTER).unwrap();
        let pods: Vec<_> = cluster.pods.iter().map(|pod| (pod.name.to_string(), pod.sidecar)).collect();
        assert_eq!(pods, [("shop/web-0".to_owned(), true)]);
        assert!(cluster.pods[0].capture.is_some());
    }

    #[test]
    fn virtual_ip_leads_to_ready_endpoints_at_the_target_port() {
        let cluster = ClusterManifests::read(CLUSTER).unwrap();
        let address = "10.96.0.70:80".parse().unwrap();
        let endpoints = vec!["10.244.1.70:8080".parse().unwrap()];
        assert_eq!(cluster.virtual_ips, [VirtualIp { address, endpoints }]);
    }
}
