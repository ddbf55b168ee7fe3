//! The objects of a folder of manifests, and what Kubernetes' selectors say about them.

use std::fs;
use std::ops::Deref;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tracer_generator::case::{full_name, items, text};

pub(crate) const ROOT_NAMESPACE: &str = "istio-system";

/// Manifests that are taken to work.
pub struct Platform {
    pub objects: Vec<Manifest>,
}

/// One object of a platform.
pub struct Manifest {
    pub(crate) position: usize,
    pub value: Value,
    pub(crate) document: String,
}

impl Deref for Manifest {
    type Target = Value;

    fn deref(&self) -> &Value {
        &self.value
    }
}

impl Manifest {
    /// Returns the value at a JSON pointer, or null.
    pub(crate) fn at(&self, pointer: &str) -> &Value {
        self.pointer(pointer).unwrap_or(&Value::Null)
    }

    pub(crate) fn list(&self, pointer: &str) -> &[Value] {
        items(self.at(pointer))
    }

    pub(crate) fn name(&self) -> &str {
        text(&self["metadata"]["name"])
    }

    pub(crate) fn namespace(&self) -> &str {
        self["metadata"]["namespace"].as_str().unwrap_or("default")
    }

    pub(crate) fn describe(&self) -> String {
        format!("{} {}", text(&self["kind"]), full_name(self).trim_start_matches('/'))
    }

    pub(crate) fn is_of_istio(&self) -> bool {
        text(&self["apiVersion"]).contains(".istio.io/")
    }

    pub(crate) fn pod_labels(&self) -> &Value {
        self.at(if self["kind"] == "Pod" { "/metadata/labels" } else { "/spec/template/metadata/labels" })
    }

    pub(crate) fn containers(&self) -> &[Value] {
        self.list("/spec/template/spec/containers")
    }

    /// Returns the container port with this name or number.
    pub(crate) fn find_port(&self, target: &Value) -> Option<&Value> {
        let mut ports = self.containers().iter().flat_map(|container| items(&container["ports"]));
        ports.find(|port| port["name"] == *target || port["containerPort"] == *target)
    }

    /// Returns whether this is a running workload, and neither a gateway nor another part of Istio.
    pub(crate) fn is_application(&self) -> bool {
        let is_istio =
            |container: &Value| ["istio-proxy", "discovery", "install-cni"].contains(&text(&container["name"]));
        ["Deployment", "StatefulSet", "DaemonSet"].contains(&text(&self["kind"]))
            && self["spec"]["replicas"] != 0
            && self.containers().first().is_some_and(|first| !is_istio(first))
    }

    pub(crate) fn has_cluster_ip(&self) -> bool {
        self["spec"]["clusterIP"] != "None"
    }

    /// Returns whether the object's YAML has this text anywhere.
    pub(crate) fn mentions(&self, word: &str) -> bool {
        self.document.contains(word)
    }

    /// Returns whether this AuthorizationPolicy has the action ALLOW.
    pub(crate) fn is_allowing(&self) -> bool {
        matches!(text(&self["spec"]["action"]), "" | "ALLOW")
            && self["metadata"]["annotations"]["istio.io/dry-run"] != "true"
    }
}

/// Returns whether `labels` has each label of `selector`.
pub(crate) fn has_labels(labels: &Value, selector: &Value) -> bool {
    selector.as_object().into_iter().flatten().all(|(key, value)| labels[key] == *value)
}

pub(crate) fn target_of(port: &Value) -> &Value {
    port.get("targetPort").filter(|target| !target.is_null()).unwrap_or(&port["port"])
}

pub(crate) fn write_document(object: &Value) -> Result<String> {
    Ok(format!("---\n{}", serde_saphyr::to_string(object)?))
}

fn read_files(path: &Path, all: &mut String) -> Result<()> {
    if path.is_dir() {
        let mut paths = fs::read_dir(path)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
        paths.retain(|path| path.is_dir() || path.extension().is_some_and(|end| end == "yaml" || end == "yml"));
        paths.sort();
        return paths.iter().try_for_each(|path| read_files(path, all));
    }
    all.extend(["\n---\n", &fs::read_to_string(path)?]);
    Ok(())
}

impl Platform {
    /// Reads a file, or the YAML files below a folder.
    pub fn read(path: &Path) -> Result<Self> {
        let mut all = String::new();
        let platform = read_files(path, &mut all).and_then(|()| Self::parse(&all));
        platform.with_context(|| format!("cannot read the manifests of {}", path.display()))
    }

    pub fn parse(yaml: &str) -> Result<Self> {
        let mut objects = Vec::new();
        // The parser's limits apply to one call, and a whole platform exceeds them.
        for part in yaml.split_inclusive("\n---\n") {
            for document in serde_saphyr::from_multiple::<Value>(part)? {
                let listed = document["items"].as_array().cloned().unwrap_or_else(|| vec![document]);
                for value in listed.into_iter().filter(|value| value["metadata"]["name"].is_string()) {
                    objects.push(Manifest { position: objects.len(), document: write_document(&value)?, value });
                }
            }
        }
        ensure!(!objects.is_empty(), "they have no object");
        Ok(Self { objects })
    }

    pub fn to_yaml(&self) -> String {
        self.objects.iter().map(|object| &*object.document).collect()
    }

    pub(crate) fn all(&self, kind: &'static str) -> impl Iterator<Item = &Manifest> {
        self.objects.iter().filter(move |object| object["kind"] == kind)
    }

    pub(crate) fn applications(&self) -> impl Iterator<Item = &Manifest> {
        self.objects.iter().filter(|object| object.is_application())
    }

    /// Returns the objects of any kind whose pods a Service selects.
    pub(crate) fn find_pods(&self, service: &Manifest) -> Vec<&Manifest> {
        let selector = &service["spec"]["selector"];
        let selects =
            selector.as_object().is_some_and(|labels| !labels.is_empty()) && service["spec"]["type"] != "ExternalName";
        let nearby = self.objects.iter().filter(|object| selects && object.namespace() == service.namespace());
        nearby.filter(|object| has_labels(object.pod_labels(), selector)).collect()
    }

    /// Returns the Service that a host means in a namespace.
    pub(crate) fn resolve_host(&self, host: &str, namespace: &str) -> Option<&Manifest> {
        let short = host.trim_end_matches(".svc.cluster.local").trim_end_matches(".svc");
        let wanted = short.split_once('.').unwrap_or((short, namespace));
        self.all("Service").find(|service| (service.name(), service.namespace()) == wanted)
    }

    /// Like [`Self::resolve_host`], for Istio's objects, which take only a bare name or a full one.
    pub(crate) fn resolve_istio_host(&self, host: &Value, object: &Manifest) -> Option<&Manifest> {
        let host = Some(text(host)).filter(|host| !host.contains('.') || host.ends_with(".svc.cluster.local"))?;
        self.resolve_host(host, object.namespace())
    }

    /// Returns the DestinationRules that name exactly this Service.
    pub(crate) fn find_rules(&self, service: &Manifest) -> Vec<&Manifest> {
        let position = |rule: &Manifest| Some(self.resolve_istio_host(&rule["spec"]["host"], rule)?.position);
        self.all("DestinationRule").filter(|rule| position(rule) == Some(service.position)).collect()
    }

    /// Returns Istio's policies of one kind that can apply to a workload.
    pub(crate) fn find_policies(&self, kind: &'static str, workload: &Manifest) -> Vec<&Manifest> {
        let nearby =
            self.all(kind).filter(|policy| [workload.namespace(), ROOT_NAMESPACE].contains(&policy.namespace()));
        nearby.filter(|policy| has_labels(workload.pod_labels(), policy.at("/spec/selector/matchLabels"))).collect()
    }

    pub(crate) fn find_namespace_label(&self, object: &Manifest, key: &str) -> &str {
        let namespace = self.all("Namespace").find(|namespace| namespace.name() == object.namespace());
        namespace.map_or("", |namespace| text(&namespace["metadata"]["labels"][key]))
    }

    /// Returns whether a workload surely has a sidecar that captures all its traffic.
    pub(crate) fn has_sidecar(&self, workload: &Manifest) -> bool {
        let metadata = workload.at("/spec/template/metadata");
        let is_wanted = |key: &str| metadata[key].get("sidecar.istio.io/inject").is_none_or(|value| value == "true");
        self.find_namespace_label(workload, "istio-injection") == "enabled"
            && is_wanted("labels")
            && is_wanted("annotations")
            && !workload.mentions("traffic.sidecar.istio.io")
            && !workload.mentions("hostNetwork: true")
    }

    /// Returns whether a workload surely requires mutual TLS on all ports.
    pub(crate) fn is_strict(&self, workload: &Manifest) -> bool {
        let policies = self.find_policies("PeerAuthentication", workload);
        self.has_sidecar(workload)
            && !policies.is_empty()
            && policies
                .iter()
                .all(|policy| policy.at("/spec/mtls/mode") == "STRICT" && !policy.mentions("portLevelMtls"))
    }
}
