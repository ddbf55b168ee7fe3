//! The pods, Services and Secrets that all cases share, and their objects as facts for `explain`.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tracer_generator::case::{full_name, items, text};
use tracer_generator::grammar::Grammar;
use tracer_harness::shell;

use crate::api::{ApiServer, object_path, wait_for};

/// The start of the names of the generator's namespaces.
const PREFIX: &str = "gen-";
/// The Service that istiod creates for the Gateway `public`. Its ports follow the listeners of each case.
pub(crate) const DEPLOYED_SERVICE: &str = "gen-edge/public-istio";

pub(crate) const POD: (&str, &str) = ("v1", "Pod");
pub(crate) const SERVICE: (&str, &str) = ("v1", "Service");
pub(crate) const ENDPOINT_SLICE: (&str, &str) = ("discovery.k8s.io/v1", "EndpointSlice");
pub(crate) const API_GATEWAY: (&str, &str) = ("gateway.networking.k8s.io/v1", "Gateway");
const NAMESPACE: (&str, &str) = ("v1", "Namespace");
const NODE: (&str, &str) = ("v1", "Node");

/// The kinds of the shared facts. EnvoyFilters are left out: the lab's only one stands in for a filter that Istio's own
/// Envoy has built in.
const SHARED_KINDS: [(&str, &str); 12] = [
    API_GATEWAY,
    NAMESPACE,
    NODE,
    POD,
    SERVICE,
    ENDPOINT_SLICE,
    ("v1", "Secret"),
    ("v1", "ConfigMap"),
    ("apps/v1", "Deployment"),
    ("admissionregistration.k8s.io/v1", "MutatingWebhookConfiguration"),
    ("gateway.networking.k8s.io/v1", "GatewayClass"),
    ("security.istio.io/v1", "PeerAuthentication"),
];

/// The values of the words between two `@` in the grammar.
#[derive(Default)]
pub(crate) struct Placeholders(BTreeMap<String, String>);

impl Placeholders {
    pub(crate) fn fill<T: Serialize + DeserializeOwned>(&self, value: &T) -> Result<T> {
        let replace = |json: String, (name, value): (&String, &String)| {
            json.replace(&format!("@{name}@"), Value::from(&**value).to_string().trim_matches('"'))
        };
        Ok(serde_json::from_str(&self.0.iter().fold(serde_json::to_string(value)?, replace))?)
    }

    fn add_addresses(&mut self, api: &ApiServer) -> Result<()> {
        for pod in api.list(POD, "")? {
            let is_deployed = full_name(&pod).starts_with(DEPLOYED_SERVICE);
            let name = if is_deployed { DEPLOYED_SERVICE.to_owned() } else { full_name(&pod) };
            self.0.insert(format!("pod:{name}"), text(&pod["status"]["podIP"]).to_owned());
        }
        for service in api.list(SERVICE, "")? {
            self.0.insert(format!("service:{}", full_name(&service)), text(&service["spec"]["clusterIP"]).to_owned());
        }
        let node = api.list(NODE, "")?.pop().context("the cluster has no node")?;
        self.0.insert("node".to_owned(), text(&node["status"]["addresses"][0]["address"]).to_owned());
        self.0.retain(|name, _| !name.contains(':') || name.contains(PREFIX));
        Ok(())
    }
}

/// Builds the pods' application into `programs`. The lab's nodes share the machine's files, so pods mount this folder.
pub(crate) fn build_programs(sources: &Path, programs: &Path) -> Result<Placeholders> {
    fs::create_dir_all(programs).with_context(|| format!("cannot create {}", programs.display()))?;
    let mut go = Command::new("go");
    go.current_dir(sources).env("GOWORK", "off").env("CGO_ENABLED", "0");
    shell::run(go.args(["build", "-trimpath", "-buildvcs=false", "-o"]).arg(programs.join("app")))?;
    // Pods that an earlier run has left still use its certificate.
    let file = programs.join("certificate.pem");
    if !file.exists() {
        fs::write(&file, shell::read_output(Command::new(programs.join("app")).arg("certificate"))?)?;
    }
    shell::run(Command::new("chmod").args(["-R", "a+rX"]).arg(programs))?;
    let pem = fs::read_to_string(file)?;
    let (certificate, key) = pem.split_at(pem.rfind("-----BEGIN").context("certificate.pem has no key")?);
    let values = [("certificate", certificate), ("key", key), ("programs", &programs.display().to_string())];
    Ok(Placeholders(values.map(|(name, value)| (name.to_owned(), value.to_owned())).into()))
}

/// Creates the objects of `world.yaml`, and waits until the pods are ready. Keeps the pods that exist already.
pub(crate) fn create_world(api: &ApiServer, grammar: &Grammar, placeholders: &mut Placeholders) -> Result<()> {
    for rule in ["partner", "world"] {
        for object in grammar.start(0).expand_rule(rule)? {
            let mut object = placeholders.fill(&object)?;
            let status = object.as_object_mut().and_then(|fields| fields.remove("status"));
            let exists = || api.get(&object_path(&object)).is_ok();
            let is_only_status = status.is_some() && object["spec"].is_null();
            let is_running_pod = object["kind"] == "Pod" && exists();
            if !is_only_status && !is_running_pod {
                api.apply(&object, "")?;
            }
            if let Some(status) = status {
                wait_for(&full_name(&object), || Ok(exists().then_some(())))?;
                let [version, kind, metadata] = ["apiVersion", "kind", "metadata"].map(|key| &object[key]);
                api.apply(
                    &json!({ "apiVersion": version, "kind": kind, "metadata": metadata, "status": status }),
                    "/status",
                )?;
            }
        }
        wait_for("the pods in the namespaces gen-*", || {
            let pods = list_own_pods(api)?;
            let is_complete = rule == "partner" || pods.iter().any(|pod| full_name(pod).starts_with(DEPLOYED_SERVICE));
            Ok((is_complete && pods.iter().all(is_ready)).then_some(()))
        })?;
        placeholders.add_addresses(api)?;
    }
    Ok(())
}

pub(crate) fn delete_world(api: &ApiServer) -> Result<()> {
    let is_own = |namespace: &Value| text(&namespace["metadata"]["name"]).starts_with(PREFIX);
    api.list(NAMESPACE, "")?.iter().filter(|namespace| is_own(namespace)).try_for_each(|own| api.delete(own))?;
    wait_for("the end of the namespaces gen-*", || Ok((!api.list(NAMESPACE, "")?.iter().any(is_own)).then_some(())))
}

pub(crate) fn list_own_pods(api: &ApiServer) -> Result<Vec<Value>> {
    Ok(api.list(POD, "")?.into_iter().filter(|pod| full_name(pod).starts_with(PREFIX)).collect())
}

fn is_ready(pod: &Value) -> bool {
    items(&pod["status"]["conditions"]).iter().any(|state| state["type"] == "Ready" && state["status"] == "True")
}

/// Returns the facts that are the same in all cases: the generator's namespaces, and Istio's default revision.
pub(crate) fn read_shared_facts(api: &ApiServer) -> Result<Vec<Value>> {
    let is_shared = |object: &Value| {
        let [namespace, name] = ["namespace", "name"].map(|key| text(&object["metadata"][key]));
        let is_own = namespace.starts_with(PREFIX);
        let is_of_istio = object["metadata"]["labels"]["istio.io/rev"] == "default";
        match text(&object["kind"]) {
            "Node" | "GatewayClass" => true,
            "Namespace" => name.starts_with(PREFIX) || name == "istio-system",
            "Secret" => is_own,
            "Gateway" => is_own && object["spec"]["gatewayClassName"] == "istio-waypoint",
            "ConfigMap" => is_of_istio && name != "values" || is_own && name == "public",
            "PeerAuthentication" => namespace == "istio-system",
            "Service" | "EndpointSlice" => (is_own || is_of_istio) && !full_name(object).starts_with(DEPLOYED_SERVICE),
            _ => is_own || is_of_istio,
        }
    };
    let mut facts = Vec::new();
    for kind in SHARED_KINDS {
        let query = if kind.1 == "Secret" { "?fieldSelector=type=kubernetes.io/tls" } else { "" };
        facts.extend(api.list(kind, query)?.into_iter().filter(is_shared).map(trim_object));
    }
    Ok(facts)
}

/// Removes keys and certificates, what describes the machine, and the API server's bookkeeping.
pub(crate) fn trim_object(mut object: Value) -> Value {
    let mut remove = |pointer: &str, keys: &[&str]| {
        if let Some(Value::Object(fields)) = object.pointer_mut(pointer) {
            fields.retain(|key, _| !keys.contains(&&**key));
        }
    };
    remove("/metadata", &["managedFields", "resourceVersion"]);
    remove("/status", &["images", "nodeInfo", "capacity", "allocatable"]);
    (0..8).for_each(|index| remove(&format!("/webhooks/{index}/clientConfig"), &["caBundle"]));
    remove("/spec", &["volumes"]);
    if object["kind"] == "Secret" {
        object =
            json!({ "apiVersion": "v1", "kind": "Secret", "metadata": object["metadata"], "type": object["type"] });
    }
    object
}
