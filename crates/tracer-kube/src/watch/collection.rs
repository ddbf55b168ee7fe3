//! The API collections that are watched, and the discovery of their versions.

use super::connection::{ApiConnection, ApiError};
use super::network_policy_gate::namespaced_policy_kinds;
use super::response::ApiResponse;
use super::timing::ApiTiming;
use super::{WatchScope, WatchedCollection};
use kube::Client;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::Mutex;
use tracer_istio::net::Ktime;
use tracer_objects::Istiod;
use tracer_objects::object::{ObjectKind, ObjectRef};
use tracer_system::clock;
use tracer_text::read_json;

/// The API versions of Istio and the Gateway API, in order of preference. mesh-tracer reads only fields that are the
/// same in all versions. The newest version comes first, because it will stay supported the longest. Only Cilium
/// has `v2`.
pub(crate) const VERSIONS: [&str; 6] = ["v1", "v1beta1", "v1alpha3", "v1alpha2", "v1alpha1", "v2"];

/// The pods that are watched.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PodScope {
    All,
    /// The pods of one node.
    Node(String),
    /// The pods of the named node. If the daemon needs the facts of a namespace for a connection on that node, it also
    /// watches all pods of this namespace.
    OnDemand(String),
}

/// A set of objects that one request can list or watch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ApiCollection {
    pub(super) kind: ObjectKind,
    /// Namespace and name of a single object. `None` means all objects that match the other fields.
    pub(super) single: Option<(String, String)>,
    /// The namespace whose objects are watched.
    pub(super) namespace: Option<String>,
    /// The node whose pods are watched.
    pub(super) node: Option<String>,
    /// The collection is always empty. Its watch only tests whether the kind can be read (`network_policy_gate`).
    pub(super) is_gate: bool,
}

impl ApiCollection {
    /// Returns the collections that are watched from the start, at most one for each kind. Those of the control planes
    /// and, with `PodScope::OnDemand`, those of single namespaces are added later.
    pub(super) fn all(pods: &PodScope) -> Vec<Self> {
        let mut all = Vec::new();
        for kind in ObjectKind::ALL {
            match kind {
                ObjectKind::EndpointSlice if matches!(pods, PodScope::OnDemand(_)) => {}
                ObjectKind::ConfigMap | ObjectKind::Deployment => {}
                _ if matches!(pods, PodScope::OnDemand(_)) && namespaced_policy_kinds().any(|other| other == kind) => {
                    all.push(Self { is_gate: true, ..Self::of_all_objects(kind) });
                }
                ObjectKind::Pod => {
                    let node = match pods {
                        PodScope::All => None,
                        PodScope::Node(node) | PodScope::OnDemand(node) => Some(node.clone()),
                    };
                    all.push(Self { node, ..Self::of_all_objects(kind) });
                }
                _ => all.push(Self::of_all_objects(kind)),
            }
        }
        all
    }

    fn of_all_objects(kind: ObjectKind) -> Self {
        Self { kind, single: None, namespace: None, node: None, is_gate: false }
    }

    /// Returns the Deployments of all namespaces that have istiod's label.
    pub(super) fn of_istiods() -> Self {
        Self::of_all_objects(ObjectKind::Deployment)
    }

    pub(super) fn of_one_object(ObjectRef { kind, namespace, name }: ObjectRef) -> Self {
        Self { single: Some((namespace, name)), ..Self::of_all_objects(kind) }
    }

    pub(super) fn in_namespace(kind: ObjectKind, namespace: &str) -> Self {
        Self { namespace: Some(namespace.to_owned()), ..Self::of_all_objects(kind) }
    }

    /// Returns the key that identifies this collection in reports about the state of its watch.
    pub(super) fn watched(&self) -> WatchedCollection {
        let scope = match self {
            Self { single: Some((namespace, name)), .. } => {
                WatchScope::Object { namespace: namespace.clone(), name: name.clone() }
            }
            Self { namespace: Some(name), .. } => WatchScope::Namespace(name.clone()),
            _ => WatchScope::All,
        };
        WatchedCollection { kind: self.kind, scope }
    }

    /// Returns whether these are the network policies of one namespace.
    pub(super) fn is_behind_gate(&self) -> bool {
        self.namespace.is_some() && self.kind.fact_kind().is_network_policy()
    }

    pub(super) fn is_of_control_plane(&self) -> bool {
        matches!(self.kind, ObjectKind::ConfigMap | ObjectKind::Deployment)
    }

    /// Returns whether a CustomResourceDefinition defines the kind. A cluster may lack such a kind.
    pub(super) fn is_custom(&self) -> bool {
        let group = self.kind.group();
        group.ends_with(".istio.io")
            || group == "gateway.networking.k8s.io"
            || self.kind.fact_kind().is_of_plugin() && !group.is_empty()
    }

    /// Returns whether the collection may be so large that a single response with all objects could overload an API
    /// server.
    pub(super) fn is_huge(&self) -> bool {
        let is_many = matches!(self.kind, ObjectKind::Pod | ObjectKind::EndpointSlice);
        is_many && self.node.is_none() && self.namespace.is_none()
    }

    pub(super) fn path(&self, version: &str) -> String {
        let root = match self.kind.group() {
            "" => format!("/api/{version}"),
            group => format!("/apis/{group}/{version}"),
        };
        match self.single.as_ref().map(|(namespace, _)| namespace).or(self.namespace.as_ref()) {
            Some(namespace) => format!("{root}/namespaces/{namespace}/{}", self.kind.plural()),
            None => format!("{root}/{}", self.kind.plural()),
        }
    }

    pub(super) fn field_selector(&self) -> Option<String> {
        match self {
            Self { single: Some((_, name)), .. } => Some(format!("metadata.name={name}")),
            Self { node: Some(node), .. } => Some(format!("spec.nodeName={node}")),
            // No object can have this name.
            Self { is_gate: true, .. } => Some("metadata.name=-".to_owned()),
            _ => self.kind.only_name().map(|name| format!("metadata.name={name}")),
        }
    }

    pub(super) fn label_selector(&self) -> Option<String> {
        let is_search = self.kind == ObjectKind::Deployment && self.single.is_none();
        is_search.then_some(Istiod::LABEL_SELECTOR).or(self.kind.label_selector()).map(str::to_owned)
    }

    pub(super) fn single_object(&self) -> Option<ObjectRef> {
        let (namespace, name) = self.single.clone()?;
        Some(ObjectRef { kind: self.kind, namespace, name })
    }
}

/// Asks the API server which custom kinds (CRDs) it serves, and in which versions.
///
/// The server's discovery API returns all kinds of an API group together. For a short time, the daemon remembers which
/// kinds were missing from the result, and does not ask for them again. So in a cluster without Istio, discovery runs
/// once for each group instead of once for each kind.
///
/// The versions of an existing kind never come from the cache, because they may have changed. For such a kind,
/// discovery always runs again.
///
/// If the server answers with `Retry-After`, discovery pauses for all kinds.
#[derive(Clone)]
pub(super) struct ApiDiscovery {
    client: Client,
    timing: ApiTiming,
    state: Arc<Mutex<DiscoveryState>>,
}

#[derive(Default)]
struct DiscoveryState {
    groups: BTreeMap<&'static str, DiscoveredGroup>,
    /// The last error, with the end of the pause that it demands.
    refusal: Option<(Ktime, ApiError)>,
}

#[derive(Clone)]
struct DiscoveredGroup {
    requested: Ktime,
    /// The plural names of the group's kinds, such as `sidecars`, for each API version.
    versions: BTreeMap<&'static str, BTreeSet<String>>,
}

#[derive(Deserialize)]
struct ApiGroupList {
    groups: Vec<ApiGroup>,
}

#[derive(Deserialize)]
struct ApiGroup {
    name: String,
    versions: Vec<ApiGroupVersion>,
}

#[derive(Deserialize)]
struct ApiGroupVersion {
    version: String,
}

#[derive(Deserialize)]
struct ApiResourceList {
    resources: Vec<ApiResource>,
}

#[derive(Deserialize)]
struct ApiResource {
    name: String,
}

impl ApiDiscovery {
    pub(super) fn new(connection: &Arc<ApiConnection>, timing: &ApiTiming) -> Self {
        Self { client: connection.client(Arc::default()), timing: timing.clone(), state: Arc::default() }
    }

    /// Returns the version to request, or `None` if the server lacks the kind.
    ///
    /// A kind counts as missing only if discovery succeeds and does not list it. If the server answers a discovery
    /// request with 404, this function returns an error: a 404 does not prove that the kind is missing.
    pub(super) async fn find_version(&self, kind: ObjectKind) -> Result<Option<&'static str>, ApiError> {
        let DiscoveryState { groups, refusal } = &mut *self.state.lock().await;
        let now = clock::ktime();
        if let Some((_, error)) = refusal.as_ref().filter(|(until, _)| now < *until) {
            return Err(error.clone());
        }
        let recent = groups.get(kind.group()).filter(|group| now.since(group.requested) < self.timing.absent_retry / 2);
        let group = match recent {
            Some(group) if group.version_of(kind).is_none() => group.clone(),
            _ => {
                let pause = |error: &ApiError| *refusal = Some((clock::ktime() + error.retry_after(), error.clone()));
                let versions = self.request_group(kind.group()).await.inspect_err(pause)?;
                let group = DiscoveredGroup { requested: now, versions };
                groups.insert(kind.group(), group.clone());
                group
            }
        };
        Ok(group.version_of(kind))
    }

    async fn request_group(&self, group: &str) -> Result<BTreeMap<&'static str, BTreeSet<String>>, ApiError> {
        let ApiGroupList { groups } = self.get("/apis").await?;
        let Some(found) = groups.into_iter().find(|item| item.name == group) else { return Ok(BTreeMap::new()) };
        let mut versions = BTreeMap::new();
        for version in VERSIONS {
            if found.versions.iter().any(|item| item.version == version) {
                let ApiResourceList { resources } = self.get(&format!("/apis/{group}/{version}")).await?;
                versions.insert(version, resources.into_iter().map(|resource| resource.name).collect());
            }
        }
        Ok(versions)
    }

    async fn get<T: for<'de> Deserialize<'de>>(&self, path: &str) -> Result<T, ApiError> {
        let content = ApiResponse::get(&self.client, path, self.timing.idle_timeout).await?;
        read_json(&content).map_err(|error| ApiError::from(kube::Error::SerdeError(error)))
    }
}

impl DiscoveredGroup {
    fn version_of(&self, kind: ObjectKind) -> Option<&'static str> {
        let has_kind = |version: &&str| self.versions.get(*version).is_some_and(|names| names.contains(kind.plural()));
        VERSIONS.into_iter().find(has_kind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::{StreamExt, stream};
    use http_body_util::StreamBody;
    use hyper::body::{Bytes, Frame};
    use hyper::{Request, Response};
    use kube::client::Body;
    use std::convert::Infallible;

    #[tokio::test(start_paused = true)]
    async fn gives_up_on_an_answer_that_stalls_or_has_no_end() {
        for (megabytes, why) in [(1, "no data for 30s"), (17, "/apis has more than")] {
            let service = tower::service_fn(move |_: Request<Body>| async move {
                let frames = (0..megabytes).map(|_| Ok::<_, Infallible>(Frame::data(Bytes::from(vec![b' '; 1 << 20]))));
                Response::builder().body(StreamBody::new(stream::iter(frames).chain(stream::pending())))
            });
            let (client, timing) = (Client::new(service, "default"), ApiTiming::default());
            let patience = 2 * timing.idle_timeout;
            let discovery = ApiDiscovery { client, timing, state: Arc::default() };
            let found = tokio::time::timeout(patience, discovery.find_version(ObjectKind::Sidecar)).await;
            let error = found.unwrap().unwrap_err();
            assert!(error.why.starts_with(why), "{error:?}");
        }
    }
}
