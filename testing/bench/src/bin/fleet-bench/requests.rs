//! Compares the requests that a daemon could send to read a pod of another node. For each request, it measures the
//! processor time of the API server and etcd, and the size of the response. The module `watch::on_demand` of
//! `tracer-kube` explains which requests the daemon uses.

use crate::{BenchError, server_seconds, wait_until_idle};
use http_body_util::BodyExt;
use hyper::Request;
use hyper::header::{ACCEPT, ACCEPT_ENCODING};
use kube::client::Body;
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;
use tracer_system::clock;

const JSON: &str = "application/json";
const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
const PODS: &str = "/api/v1/pods?resourceVersion=0&fieldSelector=";
const NAMESPACE_PODS: &str = "/api/v1/namespaces/team-7/pods?";
const SLICES: &str = "/apis/discovery.k8s.io/v1";

/// How long the benchmark repeats each request.
const DURATION: Duration = Duration::from_secs(2);

/// Returns the cost of each request, as a JSON array.
pub(crate) async fn compare_requests(kubeconfig: &Path, servers: &[String]) -> Result<Value, BenchError> {
    let kubeconfig = Kubeconfig::read_from(kubeconfig)?;
    let client = Client::try_from(Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await?)?;
    let protobuf = |name, path: &[&str]| (name, path.concat(), PROTOBUF, "gzip");
    // All requests concern the pod `service-7-0` of the synthetic cluster.
    let requests = [
        protobuf("one pod, by its name", &[NAMESPACE_PODS, "fieldSelector=metadata.name%3Dservice-7-0"]),
        protobuf("one pod, by node and address", &[PODS, "spec.nodeName%3Dnode-7,status.podIP%3D10.64.7.0"]),
        protobuf("one pod, by address alone", &[PODS, "status.podIP%3D10.64.7.0"]),
        protobuf("the 100 pods of a node", &[PODS, "spec.nodeName%3Dnode-7"]),
        protobuf("the 5 pods of a Service, by labels", &[NAMESPACE_PODS, "labelSelector=app%3Dservice-7"]),
        ("the 500 pods of a namespace, JSON", NAMESPACE_PODS.to_owned(), JSON, "identity"),
        ("the 500 pods of a namespace, compressed JSON", NAMESPACE_PODS.to_owned(), JSON, "gzip"),
        ("the 500 pods of a namespace, protobuf", NAMESPACE_PODS.to_owned(), PROTOBUF, "identity"),
        protobuf("the 500 pods of a namespace, compressed protobuf", &[NAMESPACE_PODS]),
        protobuf("the 100 EndpointSlices of a namespace", &[SLICES, "/namespaces/team-7/endpointslices"]),
        protobuf("all 20,000 EndpointSlices", &[SLICES, "/endpointslices"]),
    ];
    let mut costs = Vec::new();
    for (name, path, format, encoding) in requests {
        wait_until_idle(servers).await?;
        let (start, seconds_before) = (clock::ktime(), server_seconds(servers)?);
        let (mut count, mut bytes) = (0, 0);
        while clock::ktime().since(start) < DURATION {
            let request = Request::get(&path).header(ACCEPT, format).header(ACCEPT_ENCODING, encoding);
            let response = client.send(request.body(Body::empty())?).await?;
            if !response.status().is_success() {
                return Err(format!("cannot get {path}: {}", response.status()).into());
            }
            bytes = response.into_body().collect().await?.to_bytes().len();
            count += 1;
        }
        let server_ms = (server_seconds(servers)? - seconds_before) * 1e3 / f64::from(count);
        costs.push(json!({ "name": name, "server_ms": server_ms, "bytes": bytes }));
    }
    Ok(costs.into())
}
