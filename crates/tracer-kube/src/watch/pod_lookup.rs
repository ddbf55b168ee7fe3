//! The requests that find the namespace of a pod by its address.

use super::connection::{ApiError, ApiErrorKind};
use super::response::{ApiResponse, ObjectStream};
use hyper::Request;
use kube::Client;
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tracer_objects::object::{Object, ObjectKind, Pod};

/// The largest list of pods that a look-up reads in JSON. A list in protobuf is decoded while it arrives.
const MAX_JSON_BYTES: usize = 16 << 20;
/// The largest number of addresses that a look-up reads.
const MAX_ADDRESSES: usize = 65_536;

/// The addresses of listed pods, each with the namespace of its pod.
///
/// Several pods can have the same address. For example, all pods with `hostNetwork` share the address of their node. A
/// finished pod also keeps its address in its status, even after a new pod has received that address.
#[derive(Default, Debug)]
pub(super) struct FoundPods {
    /// Sorted by address.
    addresses: Vec<(IpAddr, Arc<str>)>,
}

/// Sends the requests of look-ups.
#[derive(Clone)]
pub(super) struct PodLookup {
    pub(super) client: Client,
    pub(super) idle_timeout: Duration,
}

#[derive(Deserialize)]
struct PodList<T> {
    #[serde(default)]
    metadata: PodListMetadata,
    items: Option<Vec<T>>,
}

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "camelCase")]
struct PodListMetadata {
    r#continue: String,
    remaining_item_count: Option<usize>,
}

/// A pod in JSON, reduced to its addresses.
#[derive(Deserialize, Default)]
#[serde(default)]
struct PodAddresses {
    metadata: PodMetadata,
    status: PodStatus,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct PodMetadata {
    namespace: String,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct PodStatus {
    #[serde(rename = "podIPs")]
    pod_ips: Vec<PodIp>,
}

#[derive(Deserialize)]
struct PodIp {
    ip: String,
}

impl FoundPods {
    pub(super) fn new(pods: impl IntoIterator<Item = (IpAddr, Arc<str>)>) -> Self {
        let mut addresses: Vec<_> = pods.into_iter().collect();
        addresses.sort_unstable();
        addresses.dedup();
        addresses.shrink_to_fit();
        Self { addresses }
    }

    pub(super) fn namespaces_of(&self, ip: IpAddr) -> BTreeSet<String> {
        let first = self.addresses.partition_point(|(other, _)| *other < ip);
        let found = self.addresses[first..].iter().take_while(|(other, _)| *other == ip);
        found.map(|(_, namespace)| namespace.to_string()).collect()
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.addresses.iter().map(|(ip, _)| *ip)
    }
}

impl PodLookup {
    /// Finds the pods of a node that have one of these addresses. The result can contain other pods of the node.
    pub(super) async fn find_on_node(&self, node: &str, addresses: &[IpAddr]) -> Result<FoundPods, ApiError> {
        let by_node = format!("spec.nodeName={node}");
        // If only one address is needed, try that address first. Sending one pod costs the server less than sending all
        // pods of the node.
        if let [ip] = addresses {
            let found = self.list(&format!("{by_node},status.podIP={ip}")).await?;
            if !found.addresses.is_empty() {
                return Ok(found);
            }
        }
        // Either several addresses are needed, or the search above found nothing. That search can miss a dual-stack
        // pod, because `status.podIP` is only the first of the pod's two addresses.
        self.list(&by_node).await
    }

    /// Finds the pods whose first address is `ip`. The API server has no selector for the second address.
    pub(super) async fn find_by_address(&self, ip: IpAddr) -> Result<FoundPods, ApiError> {
        self.list(&format!("status.podIP={ip}")).await
    }

    /// Returns the addresses of all pods of the cluster.
    pub(super) async fn find_all(&self) -> Result<FoundPods, ApiError> {
        self.list("").await
    }

    /// Returns the number of pods in the cluster, or `usize::MAX` if the server does not reveal it.
    pub(super) async fn count_all(&self) -> Result<usize, ApiError> {
        let PodList::<IgnoredAny> { metadata, items } = read_list(self.get("limit=1", false).await?).await?;
        let remaining = if metadata.r#continue.is_empty() { Some(0) } else { metadata.remaining_item_count };
        Ok(remaining.map_or(usize::MAX, |remaining| remaining.saturating_add(items.unwrap_or_default().len())))
    }

    /// Lists the pods that match a field selector.
    async fn list(&self, selector: &str) -> Result<FoundPods, ApiError> {
        let selector = selector.replace('=', "%3D").replace(':', "%3A").replace(',', "%2C");
        // With `resourceVersion=0`, the server answers from its cache. The cache may lack a new pod, but the engine
        // repeats the look-up if it still needs the address.
        let response = self.get(&format!("resourceVersion=0&fieldSelector={selector}"), true).await?;
        let (mut addresses, mut namespaces) = (Vec::new(), BTreeMap::<String, Arc<str>>::new());
        let mut add = |namespace: String, ips: Vec<IpAddr>| {
            let namespace = namespaces.entry(namespace).or_insert_with_key(|name| name.as_str().into());
            addresses.extend(ips.into_iter().map(|ip| (ip, Arc::clone(namespace))));
            if addresses.len().max(namespaces.len()) > MAX_ADDRESSES { Err(too_large()) } else { Ok(()) }
        };
        if response.is_protobuf() {
            let mut pods = ObjectStream::new(response);
            while let Some(pod) = pods.next(|bytes| ObjectKind::Pod.decode_protobuf(bytes)).await? {
                // A pod that cannot be decoded here would not become a fact either.
                if let Ok(Object::Pod(pod)) = pod {
                    add(pod.metadata.namespace.clone(), pod_addresses(&pod).collect())?;
                }
            }
        } else {
            for PodAddresses { metadata, status } in read_list(response).await?.items.unwrap_or_default() {
                add(metadata.namespace, status.pod_ips.iter().filter_map(|PodIp { ip }| parse_ip(ip)).collect())?;
            }
        }
        Ok(FoundPods::new(addresses))
    }

    async fn get(&self, query: &str, protobuf: bool) -> Result<ApiResponse, ApiError> {
        let request = Request::get(format!("/api/v1/pods?{query}")).body(Vec::new()).map_err(kube::Error::HttpError)?;
        ApiResponse::open(&self.client, request, protobuf, self.idle_timeout).await
    }
}

/// Returns the addresses of a pod. The first one is `status.podIP`.
pub(super) fn pod_addresses(pod: &Pod) -> impl Iterator<Item = IpAddr> {
    pod.status.pod_ips.iter().filter_map(|address| parse_ip(&address.ip))
}

fn parse_ip(text: &str) -> Option<IpAddr> {
    text.parse().ok().map(|ip: IpAddr| ip.to_canonical())
}

async fn read_list<T: for<'de> Deserialize<'de>>(response: ApiResponse) -> Result<PodList<T>, ApiError> {
    let content = response.read_all(MAX_JSON_BYTES).await?.ok_or_else(too_large)?;
    Ok(serde_json::from_slice(&content).map_err(kube::Error::SerdeError)?)
}

fn too_large() -> ApiError {
    ApiError::new(ApiErrorKind::Unsupported, "the list of pods is too large")
}
