//! A client for the Kubernetes API, and the paths of objects in the API and in etcd.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::programs;

/// A client for one API server. It opens a connection for each request.
#[derive(Clone, Debug)]
pub struct ApiClient {
    address: String,
    ca: PathBuf,
    token: String,
}

/// The status and body of a response.
pub struct ApiResponse {
    pub status: u16,
    pub body: String,
}

impl ApiClient {
    /// Creates a client. `ca` is the file with the certificate that verifies the server.
    pub fn new(address: String, ca: PathBuf, token: &str) -> Self {
        Self { address, ca, token: token.to_owned() }
    }

    pub async fn get(&self, path: &str) -> Result<ApiResponse> {
        self.request("GET", path, "application/json", String::new()).await
    }

    /// Creates or updates an object with server-side apply.
    pub async fn apply(&self, object: &Value) -> Result<Value> {
        let path = format!("{}?fieldManager=tracer-lab&force=true", api_path(object)?);
        self.request("PATCH", &path, "application/apply-patch+yaml", object.to_string()).await?.object()
    }

    /// Applies a merge patch to an object. `subresource` is the part to patch, such as `/status`, or empty.
    pub async fn patch(&self, object: &Value, subresource: &str, patch: &Value) -> Result<Value> {
        let path = format!("{}{subresource}", api_path(object)?);
        self.request("PATCH", &path, "application/merge-patch+json", patch.to_string()).await?.object()
    }

    pub async fn post(&self, path: &str, body: &Value) -> Result<Value> {
        self.request("POST", path, "application/json", body.to_string()).await?.object()
    }

    /// Deletes an object at once. A pod gets no grace period, as if its kubelet had already stopped it.
    pub async fn delete(&self, object: &Value) -> Result<()> {
        let now = json!({ "gracePeriodSeconds": 0 }).to_string();
        self.request("DELETE", &api_path(object)?, "application/json", now).await?.object().map(drop)
    }

    /// Deletes a namespace, and removes its finalizer. In a real cluster a controller removes the finalizer, but this
    /// API server runs without controllers.
    pub async fn delete_namespace(&self, name: &str) -> Result<()> {
        let namespace = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": name } });
        self.delete(&namespace).await?;
        let finalized = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": name }, "spec": {} });
        let path = format!("/api/v1/namespaces/{name}/finalize");
        self.request("PUT", &path, "application/json", finalized.to_string()).await?.object().map(drop)
    }

    pub(super) async fn connect(&self) -> Result<TlsStream<TcpStream>> {
        let tls = TlsConnector::from(Arc::new(tls_config(&self.ca)?));
        let stream = TcpStream::connect(&self.address).await.with_context(|| format!("no API at {}", self.address))?;
        Ok(tls.connect(ServerName::try_from("127.0.0.1")?, stream).await?)
    }

    async fn request(&self, method: &str, path: &str, content_type: &str, body: String) -> Result<ApiResponse> {
        let stream = self.connect().await?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        let connection = tokio::spawn(connection);
        let http_request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", &self.address)
            .header("authorization", format!("Bearer {}", self.token))
            .header("content-type", content_type)
            .header("accept", "application/json")
            .body(Full::new(Bytes::from(body)))?;
        let response = sender.send_request(http_request).await.with_context(|| format!("{method} {path}"))?;
        let status = response.status().as_u16();
        let body = String::from_utf8(response.into_body().collect().await?.to_bytes().to_vec())?;
        connection.abort();
        Ok(ApiResponse { status, body })
    }
}

impl ApiResponse {
    /// Returns the object in the body. Fails if the status is not 2xx.
    pub fn object(self) -> Result<Value> {
        let Self { status, body } = self;
        if !(200..300).contains(&status) {
            bail!("the API answers {status}: {body}");
        }
        serde_json::from_str(&body).context("the API's answer is not JSON")
    }
}

fn tls_config(ca: &PathBuf) -> Result<ClientConfig> {
    let pem = fs::read(ca).with_context(|| format!("cannot read {}", ca.display()))?;
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(&pem) {
        roots.add(certificate?)?;
    }
    Ok(ClientConfig::builder_with_provider(crate::tls::crypto_provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth())
}

/// A resource of the API. Its fields are:
/// - the API group
/// - the kind
/// - the plural, which is part of the paths in the API
/// - the resource's name in the keys of etcd, or `None` if the keys use the plural
/// - whether the objects have a namespace
struct Resource(&'static str, &'static str, &'static str, Option<&'static str>, bool);

const CORE: &str = "";
const NETWORKING: &str = "networking.istio.io";
const SECURITY: &str = "security.istio.io";
const EXTENSIONS: &str = "extensions.istio.io";
const GATEWAY_API: &str = "gateway.networking.k8s.io";
const RBAC: &str = "rbac.authorization.k8s.io";

const RESOURCES: [Resource; 44] = [
    Resource(CORE, "Namespace", "namespaces", None, false),
    Resource(CORE, "Node", "nodes", Some("minions"), false),
    Resource(CORE, "Pod", "pods", None, true),
    Resource(CORE, "Service", "services", Some("services/specs"), true),
    Resource(CORE, "ConfigMap", "configmaps", None, true),
    Resource(CORE, "Event", "events", None, true),
    Resource(CORE, "Secret", "secrets", None, true),
    Resource(CORE, "ServiceAccount", "serviceaccounts", None, true),
    Resource("apps", "ReplicaSet", "replicasets", None, true),
    Resource("batch", "Job", "jobs", None, true),
    Resource("discovery.k8s.io", "EndpointSlice", "endpointslices", None, true),
    Resource("networking.k8s.io", "NetworkPolicy", "networkpolicies", None, true),
    Resource("networking.k8s.io", "IPAddress", "ipaddresses", None, false),
    Resource(NETWORKING, "DestinationRule", "destinationrules", None, true),
    Resource(NETWORKING, "ServiceEntry", "serviceentries", None, true),
    Resource(NETWORKING, "EnvoyFilter", "envoyfilters", None, true),
    Resource(NETWORKING, "WorkloadEntry", "workloadentries", None, true),
    Resource(NETWORKING, "ProxyConfig", "proxyconfigs", None, true),
    Resource(NETWORKING, "Sidecar", "sidecars", None, true),
    Resource(NETWORKING, "VirtualService", "virtualservices", None, true),
    Resource(SECURITY, "AuthorizationPolicy", "authorizationpolicies", None, true),
    Resource(SECURITY, "PeerAuthentication", "peerauthentications", None, true),
    Resource(SECURITY, "RequestAuthentication", "requestauthentications", None, true),
    Resource(EXTENSIONS, "WasmPlugin", "wasmplugins", None, true),
    Resource(EXTENSIONS, "TrafficExtension", "trafficextensions", None, true),
    Resource(GATEWAY_API, "BackendTLSPolicy", "backendtlspolicies", None, true),
    Resource(GATEWAY_API, "HTTPRoute", "httproutes", None, true),
    Resource(GATEWAY_API, "GRPCRoute", "grpcroutes", None, true),
    Resource(GATEWAY_API, "TCPRoute", "tcproutes", None, true),
    Resource(GATEWAY_API, "TLSRoute", "tlsroutes", None, true),
    Resource(GATEWAY_API, "Gateway", "gateways", None, true),
    Resource(GATEWAY_API, "GatewayClass", "gatewayclasses", None, false),
    Resource(GATEWAY_API, "ListenerSet", "listenersets", None, true),
    Resource(GATEWAY_API, "ReferenceGrant", "referencegrants", None, true),
    Resource(NETWORKING, "Gateway", "gateways", None, true),
    Resource("networking.k8s.io", "Ingress", "ingresses", Some("ingress"), true),
    Resource(RBAC, "ClusterRole", "clusterroles", None, false),
    Resource(RBAC, "ClusterRoleBinding", "clusterrolebindings", None, false),
    Resource(RBAC, "Role", "roles", None, true),
    Resource(RBAC, "RoleBinding", "rolebindings", None, true),
    Resource("apiextensions.k8s.io", "CustomResourceDefinition", "customresourcedefinitions", None, false),
    Resource("apps", "DaemonSet", "daemonsets", None, true),
    Resource("apps", "Deployment", "deployments", None, true),
    Resource("apps", "StatefulSet", "statefulsets", None, true),
];

/// Kinds whose objects the API server needs, such as its own ClusterRoles and Istio's CustomResourceDefinitions.
/// `Etcd::clear` keeps these objects.
const NEVER_CLEARED: [&str; 7] = [
    "Namespace",
    "ServiceAccount",
    "ClusterRole",
    "ClusterRoleBinding",
    "Role",
    "RoleBinding",
    "CustomResourceDefinition",
];

/// Parses the objects of a YAML text. A `List` is replaced by its items.
pub fn parse_objects(text: &str) -> Result<Vec<Value>> {
    let documents: Vec<Value> = serde_saphyr::from_multiple(text)?;
    let unpack = |document: Value| match document["items"].as_array() {
        Some(items) => items.clone(),
        None => vec![document],
    };
    Ok(documents.into_iter().filter(|document| !document.is_null()).flat_map(unpack).collect())
}

/// Reads Istio's CustomResourceDefinitions, which `cargo xtask setup` has downloaded. Also returns definitions for the
/// kinds of the Gateway API, with a schema that accepts any object.
pub fn read_istio_crds() -> Result<Vec<Value>> {
    let file = programs::istio_crds_file();
    let text = fs::read_to_string(&file)
        .with_context(|| format!("cannot read {}; download it with `cargo xtask setup`", file.display()))?;
    let mut crds = parse_objects(&text)?;
    crds.extend(RESOURCES.iter().filter(|Resource(group, ..)| *group == GATEWAY_API).map(gateway_crd));
    Ok(crds)
}

/// Returns the CustomResourceDefinition for a kind of the Gateway API. Its schema accepts any object.
fn gateway_crd(Resource(group, kind, plural, _, is_namespaced): &Resource) -> Value {
    // The API server requires this annotation for every API group below `k8s.io`.
    let approval = json!({ "api-approved.kubernetes.io": "unapproved, for tests" });
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": { "name": format!("{plural}.{group}"), "annotations": approval },
        "spec": {
            "group": group, "scope": if *is_namespaced { "Namespaced" } else { "Cluster" },
            "names": { "kind": kind, "plural": plural, "singular": kind.to_lowercase() },
            "versions": [{
                "name": "v1", "served": true, "storage": true,
                "schema": { "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } },
            }],
        },
    })
}

/// Returns the path of an object in the API.
pub(super) fn api_path(object: &Value) -> Result<String> {
    let Resource(group, _, plural, _, namespaced) = resource_of(object)?;
    let version = object["apiVersion"].as_str().unwrap_or_default();
    let root = if group.is_empty() { format!("/api/{version}") } else { format!("/apis/{version}") };
    let name = object_name(object)?;
    Ok(match namespaced {
        true => format!("{root}/namespaces/{}/{plural}/{name}", object_namespace(object)?),
        false => format!("{root}/{plural}/{name}"),
    })
}

/// Returns the key of an object in etcd. The key contains the API group only if the object is a custom resource or a
/// CustomResourceDefinition.
pub(super) fn storage_key(object: &Value) -> Result<String> {
    let resource = resource_of(object)?;
    let name = object_name(object)?;
    let prefix = storage_prefix(resource);
    let Resource(.., namespaced) = resource;
    Ok(if *namespaced { format!("{prefix}{}/{name}", object_namespace(object)?) } else { format!("{prefix}{name}") })
}

/// Returns the key prefixes of all kinds that `Etcd::clear` removes.
pub(super) fn storage_prefixes() -> impl Iterator<Item = String> {
    RESOURCES.iter().filter(|Resource(_, kind, ..)| !NEVER_CLEARED.contains(kind)).map(storage_prefix)
}

fn storage_prefix(Resource(group, _, plural, stored, _): &Resource) -> String {
    match (*group, stored) {
        (_, Some(stored)) => format!("/registry/{stored}/"),
        (NETWORKING | SECURITY | EXTENSIONS | GATEWAY_API | "apiextensions.k8s.io", None) => {
            format!("/registry/{group}/{plural}/")
        }
        (_, None) => format!("/registry/{plural}/"),
    }
}

fn resource_of(object: &Value) -> Result<&'static Resource> {
    let version = object["apiVersion"].as_str().unwrap_or_default();
    let kind = object["kind"].as_str().unwrap_or_default();
    let group = version.rsplit_once('/').map_or("", |(group, _)| group);
    let resource =
        RESOURCES.iter().find(|Resource(known_group, known_kind, ..)| *known_group == group && *known_kind == kind);
    resource.with_context(|| format!("the lab does not know the kind {version} {kind}; add it to RESOURCES"))
}

fn object_name(object: &Value) -> Result<&str> {
    object["metadata"]["name"].as_str().context("an object without metadata.name")
}

fn object_namespace(object: &Value) -> Result<&str> {
    object["metadata"]["namespace"].as_str().context("an object without metadata.namespace")
}
