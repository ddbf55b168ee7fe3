//! Runs workloads of a mesh in `meshes/` on a cluster, without istiod. The kubelets start the pods, and each sidecar is
//! a real Envoy with the configuration that Istio generated for that mesh.
//!
//! That configuration names the addresses of the mesh's files, and the cluster assigns others. So each sidecar waits
//! until all pods have an address, and the lab has written a configuration with these.

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::process::{Command, Output};

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use crate::call::{Call, CallOrigin, ClientProtocol};
use crate::capture::sidecar_rules;
use crate::cluster::{Cluster, is_ready, run_program};
use crate::definition::{MeshDefinition, PodSpec, PortBehavior};
use crate::kubernetes::{ApiClient, install_definitions, parse_objects, read_istio_crds, wait_until};
use crate::platform::Platform;
use crate::tls::CertificateAuthority;

/// The image in `.setup/images/sidecar.tar`, which must be on the nodes.
const SIDECAR_IMAGE: &str = "localhost/sidecar:1";
/// The path at which a sidecar finds the folder of its pod.
const PROXY_FOLDER: &str = "/etc/proxy";

/// The workloads on a cluster.
pub struct StoredMesh<'c> {
    cluster: &'c Cluster,
    calls: Vec<Call>,
    /// The address of each pod on the cluster, by its address in the mesh's files.
    addresses: BTreeMap<IpAddr, IpAddr>,
}

impl<'c> StoredMesh<'c> {
    /// The text with which each application answers.
    pub const ANSWER: &'static str = "answer-of-the-application";

    /// Creates the Services and policies of the mesh `name`, and a StatefulSet for each of `workloads`, such as
    /// `shop/web`. The pods of a workload run on different nodes. Returns when all are ready.
    pub async fn deploy(cluster: &'c Cluster, name: &str, workloads: &[&str]) -> Result<Self> {
        let definition = MeshDefinition::read(name, None, Platform::Plain)?;
        let objects = parse_objects(&fs::read_to_string(definition.folder.join("cluster.yaml"))?)?;
        let (api, folder) = (cluster.api(), cluster.folder().join("proxies"));
        create_shared_objects(&api, &objects).await?;
        let mut pods = Vec::new();
        for workload in workloads {
            let is_member = |pod: &&PodSpec| pod.name.to_string().rsplit_once('-').unzip().0 == Some(workload);
            let members: Vec<_> = definition.cluster.pods.iter().filter(is_member).collect();
            ensure!(!members.is_empty(), "mesh {name} has no workload {workload}");
            for object in workload_objects(&definition, &objects, &members, &folder)? {
                api.apply(&object).await?;
            }
            pods.extend(members);
        }
        let mut addresses = BTreeMap::new();
        for pod in &pods {
            let object = wait_for_pod(&api, pod, |object| object["status"]["podIP"].is_string()).await?;
            addresses.insert(pod.ip, serde_json::from_value(object["status"]["podIP"].clone())?);
        }
        let mesh = Self { cluster, calls: definition.calls.clone(), addresses };
        let authority = CertificateAuthority::new()?;
        for pod in &pods {
            let folder = folder.join(pod.name.to_string());
            authority.issue_identity(pod.name.namespace(), &pod.service_account, &folder)?;
            let config = definition.proxies.bootstrap(&pod.name, Path::new(PROXY_FOLDER), Path::new("/tmp/admin"))?;
            fs::write(folder.join("envoy.json"), replace_addresses(&config, &mesh.addresses))?;
            // Envoy is not root, and must read these files under any umask.
            run_program(Command::new("chmod").args(["-R", "a+rX"]).arg(&folder))?;
            fs::write(folder.join("complete"), "")?;
        }
        for pod in &pods {
            wait_for_pod(&api, pod, is_ready).await?;
        }
        Ok(mesh)
    }

    /// Returns a call of the mesh's `calls.jsonl`.
    pub fn find_call(&self, id: &str) -> Result<&Call> {
        self.calls.iter().find(|call| call.id == id).with_context(|| format!("the mesh has no call {id}"))
    }

    /// Makes a call, and returns what its client printed.
    pub fn call(&self, Call { id, from, request, .. }: &Call) -> Result<Output> {
        let CallOrigin::Pod(client) = from else { bail!("cannot make call {id}: its client is no pod") };
        let to = request.to;
        let script = match (request.send, &request.host) {
            (ClientProtocol::Http, Some(host)) => format!("wget -q -O - --header 'Host: {host}' http://{to}/"),
            (ClientProtocol::Tcp, _) => format!("echo {} | nc {} {}", Self::ANSWER, to.ip(), to.port()),
            _ => bail!("cannot make call {id}: busybox sends only HTTP/1.1 and plain TCP"),
        };
        let mut kubectl = self.cluster.kubectl();
        kubectl.args(["exec", "--namespace", client.namespace(), client.pod(), "--container=app", "--"]);
        kubectl.args(["timeout", "60", "sh", "-c", &replace_addresses(&script, &self.addresses)]);
        kubectl.output().context("cannot run kubectl")
    }
}

/// Creates Istio's definitions, its default mesh configuration, and the objects that the cluster does not derive itself.
async fn create_shared_objects(api: &ApiClient, objects: &[Value]) -> Result<()> {
    install_definitions(api, &read_istio_crds()?).await?;
    let is_derived = |object: &Value| ["Node", "Pod", "EndpointSlice"].iter().any(|kind| object["kind"] == *kind);
    for mut object in objects.iter().filter(|object| !is_derived(object)).cloned() {
        let metadata = object["metadata"].as_object_mut().context("an object without metadata")?;
        metadata.retain(|key, _| key != "uid" && key != "creationTimestamp");
        api.apply(&object).await?;
    }
    let metadata = json!({ "name": "istio", "namespace": "istio-system" });
    let data = json!({ "mesh": "rootNamespace: istio-system\n" });
    api.apply(&json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data })).await.map(drop)
}

/// Returns the ServiceAccount and the StatefulSet of a workload. Its first pod is the template.
fn workload_objects(
    definition: &MeshDefinition,
    objects: &[Value],
    members: &[&PodSpec],
    folder: &Path,
) -> Result<[Value; 2]> {
    let pod = members[0];
    let stored = objects.iter().find(|object| object["metadata"]["uid"] == *pod.uid).context("a pod without a UID")?;
    let (namespace, labels) = (pod.name.namespace(), &stored["metadata"]["labels"]);
    let selector = json!({ "matchLabels": { "app": labels["app"] } });
    let [init_containers, containers] = pod_containers(definition, pod, &stored["spec"])?;
    let template = json!({
        "metadata": { "labels": labels, "annotations": stored["metadata"]["annotations"] },
        "spec": {
            "serviceAccountName": pod.service_account,
            "affinity": { "podAntiAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": [
                { "labelSelector": selector, "topologyKey": "kubernetes.io/hostname" },
            ] } },
            "initContainers": init_containers,
            "containers": containers,
            "volumes": [{ "name": "proxy", "hostPath": { "path": folder.join(namespace), "type": "DirectoryOrCreate" } }],
        },
    });
    let spec = json!({
        "replicas": members.len(),
        "podManagementPolicy": "Parallel",
        "serviceName": labels["app"],
        "selector": selector,
        "template": template,
    });
    let account = json!({ "name": pod.service_account, "namespace": namespace });
    let set = json!({ "name": labels["app"], "namespace": namespace });
    Ok([
        json!({ "apiVersion": "v1", "kind": "ServiceAccount", "metadata": account }),
        json!({ "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": set, "spec": spec }),
    ])
}

/// Returns the init containers and the containers of a stored pod, with programs that the lab has.
fn pod_containers(definition: &MeshDefinition, pod: &PodSpec, stored: &Value) -> Result<[Value; 2]> {
    let capture = pod.capture.as_ref().with_context(|| format!("{} has no sidecar", pod.name))?;
    let with_script = |container: &Value, image: &str, script: String| {
        let mut container = container.clone();
        container["image"] = image.into();
        container["command"] = json!(["/bin/sh", "-ec", script]);
        container["terminationMessagePolicy"] = "FallbackToLogsOnError".into();
        container
    };
    let script = format!("echo '{}' | iptables-nft-restore", sidecar_rules(capture, false).join("\n"));
    let mut init = with_script(&stored["initContainers"][0], SIDECAR_IMAGE, script);
    init["securityContext"] = json!({ "capabilities": { "add": ["NET_ADMIN", "NET_RAW"] } });

    let mut script = vec![format!("echo {} >/tmp/index.html", StoredMesh::ANSWER)];
    let mut ports = vec![capture.outbound_port, capture.inbound_port];
    for (port, behavior) in definition.apps.get(&pod.name).into_iter().flatten() {
        ports.push(*port);
        script.push(match behavior {
            PortBehavior::Http => format!("httpd -f -p {port} -h /tmp &"),
            PortBehavior::Tcp => format!("nc -ll -p {port} -e head -n 1 &"),
            _ => bail!("cannot serve port {port} of {}: busybox has no server for {behavior:?}", pod.name),
        });
    }
    let mut app = with_script(&stored["containers"][0], "localhost/busybox:1", script.join("\n") + "\nwait");
    // This probe opens no connection, so it adds no flow.
    let listens: Vec<_> = ports.iter().map(|port| format!("netstat -ltn | grep -q ':{port} '")).collect();
    app["startupProbe"] = json!({
        "exec": { "command": ["sh", "-c", format!("until {}; do sleep 1; done", listens.join(" && "))] },
        "periodSeconds": 1,
        "timeoutSeconds": 300,
    });

    let script = format!(
        "until [ -e {PROXY_FOLDER}/complete ]; do sleep 0.5; done\n\
         exec envoy -c {PROXY_FOLDER}/envoy.json --concurrency 1 --disable-hot-restart --log-level error"
    );
    let native_sidecar = stored["initContainers"].get(1);
    let mut proxy = with_script(native_sidecar.unwrap_or(&stored["containers"][1]), SIDECAR_IMAGE, script);
    proxy["env"] = json!([{ "name": "POD_NAME", "valueFrom": { "fieldRef": { "fieldPath": "metadata.name" } } }]);
    proxy["volumeMounts"] = json!([{ "name": "proxy", "mountPath": PROXY_FOLDER, "subPathExpr": "$(POD_NAME)" }]);
    Ok(match native_sidecar {
        Some(_) => [json!([init, proxy]), json!([app])],
        None => [json!([init]), json!([app, proxy])],
    })
}

/// Waits until the pod's object meets a condition, and returns the object.
async fn wait_for_pod(api: &ApiClient, pod: &PodSpec, condition: impl Fn(&Value) -> bool) -> Result<Value> {
    let path = format!("/api/v1/namespaces/{}/pods/{}", pod.name.namespace(), pod.name.pod());
    let is_met = async || {
        let is_met = api.get(&path).await?.object().is_ok_and(|object| condition(&object));
        if !is_met {
            // Each request costs a TLS handshake, and the starting pods need the processor.
            tokio::time::sleep(std::time::Duration::from_millis(300)).await;
        }
        Ok(is_met)
    };
    let waited = wait_until(&format!("{} has started", pod.name), is_met).await;
    let object = api.get(&path).await?.object()?;
    waited.with_context(|| format!("{:#}", object["status"]))?;
    Ok(object)
}

/// Replaces each IPv4 address that is a key of `addresses`.
fn replace_addresses(text: &str, addresses: &BTreeMap<IpAddr, IpAddr>) -> String {
    let is_separator = |letter: char| !letter.is_ascii_digit() && letter != '.';
    let replace = |piece: &str| {
        let (word, separator) = piece.split_at(piece.trim_end_matches(is_separator).len());
        let address = word.parse().ok().and_then(|address: IpAddr| addresses.get(&address));
        address.map_or_else(|| piece.to_owned(), |address| format!("{address}{separator}"))
    };
    text.split_inclusive(is_separator).map(replace).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaces_whole_addresses_once() {
        let address = |last| IpAddr::from([10, 0, 0, last]);
        let addresses = BTreeMap::from([(address(1), address(2)), (address(2), address(3))]);
        assert_eq!(replace_addresses("10.0.0.1_80 10.0.0.11 10.0.0.2", &addresses), "10.0.0.2_80 10.0.0.11 10.0.0.3");
    }
}
