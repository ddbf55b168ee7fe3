//! Reads the manifest of a workload, and gives its pods the names, labels and owners that its controller would.

use super::webhooks::InjectionDoubts;
use crate::object::{self, Object, ObjectKind, OwnerReference};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tracer_istio::mesh::facts::{ObjectKey, Workload};
use tracer_istio::net::Name;

/// The largest number of pods that are derived from a StatefulSet. Each of them has a name that users can ask about.
pub const MAX_STATEFUL_PODS: u32 = 100;
/// The largest number of pods that are derived from any other workload. Two show how its pods call each other.
const MAX_EQUAL_PODS: u32 = 2;

pub(super) const MERGE_METRICS: &str = "prometheus.istio.io/merge-metrics";

/// The group and kind of each workload, and the JSON pointer of its pod template.
const TEMPLATES: [(&str, &str, &str); 13] = [
    ("", "Pod", ""),
    ("", "ReplicationController", "/spec/template"),
    ("apps", "DaemonSet", "/spec/template"),
    ("apps", "Deployment", "/spec/template"),
    ("apps", "ReplicaSet", "/spec/template"),
    ("apps", "StatefulSet", "/spec/template"),
    ("apps.kruise.io", "CloneSet", "/spec/template"),
    ("apps.kruise.io", "DaemonSet", "/spec/template"),
    ("apps.kruise.io", "StatefulSet", "/spec/template"),
    ("apps.openshift.io", "DeploymentConfig", "/spec/template"),
    ("argoproj.io", "Rollout", "/spec/template"),
    ("batch", "CronJob", "/spec/jobTemplate/spec/template"),
    ("batch", "Job", "/spec/template"),
];

/// A workload, or a pod that the cluster has not created yet.
#[derive(Clone, PartialEq, Debug)]
pub struct WorkloadManifest {
    /// The kind in Kubernetes, such as `Deployment` or `Pod`.
    pub kind: &'static str,
    pub key: ObjectKey,
    /// The number of pods that run at once. `None` for a DaemonSet, and where the manifest leaves it open.
    pub replicas: Option<u32>,
    /// The controller of this object, such as the Deployment of a ReplicaSet.
    pub owner: Option<Workload>,
    /// Whether the API server has returned the object.
    pub is_from_cluster: bool,
    first_ordinal: u32,
    /// The `serviceName` of a StatefulSet, or else the template's `subdomain`.
    pub(super) subdomain: Name,
    pub(super) template: object::Pod,
    /// The annotations of the template that concern Istio.
    pub(super) annotations: BTreeMap<String, String>,
    /// The reasons why the controller may make other pods than the template shows.
    pub(super) doubts: InjectionDoubts,
}

/// A workload from which no pod can be derived.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{kind} {key}: {why}")]
pub struct InvalidWorkload {
    pub kind: &'static str,
    pub key: ObjectKey,
    pub why: String,
}

/// Returns the JSON pointer of the object's pod template, or `None` if the object is no workload. It is empty for a pod.
pub fn find_template_pointer(object: &Value) -> Option<&'static str> {
    find_kind(object).map(|(_, pointer)| pointer)
}

fn find_kind(object: &Value) -> Option<(&'static str, &'static str)> {
    let (api_version, kind) = (object["apiVersion"].as_str()?, object["kind"].as_str()?);
    let group = api_version.rsplit_once('/').map_or("", |(group, _)| group);
    // OpenShift's templates still use the API without a group.
    let group = if kind == "DeploymentConfig" && group.is_empty() { "apps.openshift.io" } else { group };
    let known = TEMPLATES.iter().find(|known| (known.0, known.1) == (group, kind));
    known.filter(|_| !lacks_referenced_template(object)).map(|(_, kind, pointer)| (*kind, *pointer))
}

/// Returns the kind and the name in the `workloadRef` of an Argo Rollout.
pub fn find_workload_ref(object: &Value) -> Option<(&str, &str)> {
    let reference = (object["kind"] == "Rollout").then(|| &object["spec"]["workloadRef"])?;
    reference["kind"].as_str().zip(reference["name"].as_str())
}

/// Returns whether the object takes its pod template from another one, which was not found.
pub fn lacks_referenced_template(object: &Value) -> bool {
    find_workload_ref(object).is_some() && !object["spec"]["template"]["spec"]["containers"].is_array()
}

/// Returns whether the object is a pod that has passed the API server, and so Istio's webhook.
pub(super) fn is_created_pod(object: &Value) -> bool {
    object["kind"] == "Pod" && has_server_fields(object)
}

fn has_server_fields(object: &Value) -> bool {
    let fields = ["/metadata/uid", "/status/phase", "/status/podIP", "/status/podIPs", "/status/observedGeneration"];
    fields.iter().any(|field| object.pointer(field).is_some_and(|value| !value.is_null() && value != ""))
}

impl WorkloadManifest {
    /// Reads an object that has a namespace. Returns `None` if it is no workload.
    pub fn read(object: &Value) -> Result<Option<Self>, InvalidWorkload> {
        let Some((kind, pointer)) = find_kind(object) else { return Ok(None) };
        let name_at = |value: &Value| tracer_text::object_name(value.as_str().unwrap_or_default());
        let metadata = &object["metadata"];
        let name = metadata["name"].as_str().or_else(|| Some(metadata["generateName"].as_str()?.trim_end_matches('-')));
        let name = tracer_text::object_name(name.unwrap_or_default());
        let key = ObjectKey { namespace: name_at(&metadata["namespace"]), name };
        let invalid = |why: &str| InvalidWorkload { kind, key: key.clone(), why: tracer_text::phrase(why).into() };
        if key.name.is_empty() || key.namespace.is_empty() {
            return Err(invalid("it has no name or no namespace"));
        }
        let source = object.pointer(pointer).unwrap_or(&Value::Null);
        if source["spec"]["containers"].as_array().is_none_or(Vec::is_empty) {
            let field = format!("{pointer}/spec/containers").replace('/', ".");
            return Err(invalid(&format!("{} is missing", &field[1..])));
        }
        let count = |pointer: &str| match object.pointer(pointer) {
            None | Some(Value::Null) => Ok(None),
            Some(value) => value
                .as_u64()
                .and_then(|count| u32::try_from(count).ok())
                .map(Some)
                .ok_or_else(|| invalid(&format!("{} is not a number of pods", pointer[1..].replace('/', ".")))),
        };
        let replicas = match kind {
            "Pod" => Some(1),
            "Job" => count("/spec/parallelism")?.or(Some(1)),
            "CronJob" => count("/spec/jobTemplate/spec/parallelism")?.or(Some(1)),
            _ => count("/spec/replicas")?,
        };
        let first_ordinal = count("/spec/ordinals/start")?.unwrap_or(0);
        let template = decode_template(source).map_err(|error| invalid(&tracer_text::describe_json_error(&error)))?;
        let mut owners = metadata["ownerReferences"].as_array().into_iter().flatten();
        let owner = owners.find(|owner| owner["controller"] == true);
        Ok(Some(Self {
            kind,
            replicas,
            owner: owner.map(|owner| Workload { kind: name_at(&owner["kind"]), name: name_at(&owner["name"]) }),
            is_from_cluster: has_server_fields(object),
            first_ordinal,
            subdomain: name_at(if kind == "StatefulSet" {
                &object["spec"]["serviceName"]
            } else {
                &source["spec"]["subdomain"]
            }),
            annotations: read_annotations(source, &template),
            doubts: Vec::new(),
            template,
            key,
        }))
    }

    /// Returns the value of `Pod::workload` in the pods of this manifest.
    pub fn workload(&self) -> Workload {
        match (&self.owner, self.kind) {
            (Some(owner), "ReplicaSet" | "Job") if matches!(&*owner.kind, "Deployment" | "Rollout" | "CronJob") => {
                owner.clone()
            }
            (Some(owner), "ReplicationController") if owner.kind == "DeploymentConfig" => owner.clone(),
            _ => Workload { kind: self.kind.into(), name: self.key.name.clone() },
        }
    }

    /// Returns the names of the pods to derive. Those of a StatefulSet and of a bare pod are the real ones.
    pub fn name_pods(&self) -> Vec<Name> {
        let name = &self.key.name;
        let count = self.replicas.unwrap_or(if self.kind == "DaemonSet" { MAX_EQUAL_PODS } else { 1 });
        match self.kind {
            "Pod" => vec![name.clone()],
            "StatefulSet" => {
                let ordinals =
                    (0..count.min(MAX_STATEFUL_PODS)).map(|at| u64::from(self.first_ordinal) + u64::from(at));
                ordinals.map(|ordinal| format!("{name}-{ordinal}").into()).collect()
            }
            kind => {
                // Workloads of different kinds can have the same name.
                let kind = if kind == "Deployment" { String::new() } else { format!("-{}", kind.to_ascii_lowercase()) };
                (1..=count.min(MAX_EQUAL_PODS)).map(|number| format!("{name}{kind}-assumed-{number}").into()).collect()
            }
        }
    }

    /// Returns whether the workload's controller can give this name to a pod.
    pub(super) fn can_name(&self, pod: &str) -> bool {
        let Some(suffix) = pod.strip_prefix(self.key.name.as_str()) else { return false };
        // The alphabet of generated names has no vowels (`rand.String`).
        let is_generated =
            |part: &str| !part.is_empty() && part.chars().all(|c| "bcdfghjklmnpqrstvwxz2456789".contains(c));
        match (self.kind, &suffix.split('-').collect::<Vec<_>>()[..]) {
            ("Pod", [""]) => true,
            ("StatefulSet", ["", ordinal]) => ordinal.parse::<u32>().is_ok(),
            ("Deployment" | "Rollout", ["", hash, random]) => is_generated(hash) && is_generated(random),
            ("DeploymentConfig", ["", version, random]) => version.parse::<u32>().is_ok() && is_generated(random),
            ("CloneSet" | "DaemonSet" | "ReplicaSet" | "ReplicationController" | "Job", ["", random]) => {
                random.len() == 5 && is_generated(random)
            }
            _ => false,
        }
    }

    /// Returns the pod as the controller sends it to the API server.
    pub(super) fn instantiate(&self, name: &str) -> object::Pod {
        let mut pod = self.template.clone();
        let metadata = &mut pod.metadata;
        (metadata.name, metadata.namespace) = (name.to_owned(), self.key.namespace.to_string());
        metadata.uid = format!("assumed {}/{name}", self.key.namespace);
        let Workload { kind, name: owner } = self.workload();
        if kind != "Pod" {
            metadata.owner_references =
                vec![OwnerReference { kind: kind.to_string(), name: owner.to_string(), controller: true }];
        }
        let mut label = |key: &str, value: &str| drop(metadata.labels.insert(key.to_owned(), value.to_owned()));
        match self.kind {
            "StatefulSet" => {
                label("statefulset.kubernetes.io/pod-name", name);
                label("apps.kubernetes.io/pod-index", name.rsplit('-').next().unwrap_or_default());
            }
            "DeploymentConfig" => label("deploymentconfig", &self.key.name),
            "Job" => {
                label("job-name", &self.key.name);
                label("batch.kubernetes.io/job-name", &self.key.name);
            }
            _ => {}
        }
        pod
    }

    pub(super) fn invalid(&self, why: &str) -> InvalidWorkload {
        InvalidWorkload { kind: self.kind, key: self.key.clone(), why: why.to_owned() }
    }
}

/// Decodes the fields of a template that a pod's fact needs, within the size limits of a pod.
fn decode_template(template: &Value) -> Result<object::Pod, serde_json::Error> {
    let mut pod = match ObjectKind::Pod.decode(template) {
        Ok(pod) => pod,
        Err(_) => {
            ObjectKind::Pod.decode_valid_values(json!({"metadata": template["metadata"], "spec": template["spec"]}))?
        }
    };
    pod.metadata_mut().creation_timestamp.clear();
    let Object::Pod(mut pod) = pod else { return Err(serde::de::Error::custom("the template is no pod")) };
    // The API server copies this deprecated field.
    if pod.spec.service_account_name.is_empty() {
        let account = template["spec"]["serviceAccount"].as_str().unwrap_or_default();
        pod.spec.service_account_name = tracer_text::object_name(account).to_string();
    }
    Ok(pod)
}

/// Returns the annotations that the decoded template has kept, and those that only the webhook reads.
fn read_annotations(source: &Value, template: &object::Pod) -> BTreeMap<String, String> {
    let kept = serde_json::to_value(&template.metadata.annotations).and_then(serde_json::from_value);
    let mut annotations: BTreeMap<String, String> = kept.unwrap_or_default();
    for key in ["sidecar.istio.io/inject", "sidecar.istio.io/nativeSidecar", MERGE_METRICS] {
        let value = source["metadata"]["annotations"][key].as_str();
        annotations.extend(value.map(|value| (key.to_owned(), tracer_text::label_value(value).to_string())));
    }
    annotations
}
