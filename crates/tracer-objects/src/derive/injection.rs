//! Turns a pod template into a pod, as Istio's injection webhook and its CNI agent do with their default settings.

use super::WorkloadManifest;
use crate::IstioInstallation;
use crate::lower::lower;
use crate::object::{self, Annotations, ClusterEvent, Container, Object};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use tracer_istio::mesh::facts::{
    CaptureRules, DEFAULT_REVISION, Delta, Enrolment, Fact, Kind, Labels, Pod, SidecarProxy, UnreadObject,
};
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Name;

const INJECTION: &str = "istio-injection";
const REVISION: &str = "istio.io/rev";
const DATAPLANE_MODE: &str = "istio.io/dataplane-mode";
const INJECT: &str = "sidecar.istio.io/inject";
const STATUS: &str = "sidecar.istio.io/status";
const TUNNEL: &str = "networking.istio.io/tunnel";

/// The namespaces in which the injector never acts (`IgnoredNamespaces`).
const IGNORED_NAMESPACES: [&str; 4] = ["kube-system", "kube-public", "kube-node-lease", "local-path-storage"];

/// Labels that a controller adds to a pod. Their values after a rollout are unknown, so a pod keeps the old ones.
const CONTROLLER_LABELS: [&str; 7] = [
    "batch.kubernetes.io/",
    "controller-revision-hash",
    "controller-uid",
    "job-name",
    "pod-template-generation",
    "pod-template-hash",
    "rollouts-pod-template-hash",
];

/// The settings of the injector, as far as the running pods show them.
#[derive(Clone, Debug, Default)]
pub struct Injector {
    /// The settings that most workloads with a sidecar share.
    usual: Option<SidecarSettings>,
    /// For each namespace that is missing from the facts but has pods: labels that explain these pods.
    inferred_labels: HashMap<Name, Labels>,
}

/// The part of a sidecar that the values of Istio's chart set for the whole mesh.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct SidecarSettings {
    capture: CaptureRules,
    is_native: bool,
    accepts_hbone: bool,
}

/// A pod that follows from a manifest.
#[derive(Clone, PartialEq, Debug)]
pub struct DerivedPod {
    pub pod: Pod,
    /// The values of the template that cannot be read, or are not simulated.
    pub unread: Option<UnreadObject>,
    /// How the pod takes part in the mesh, and why: `a sidecar, because namespace shop has istio-injection=enabled`.
    pub enrolment: String,
}

/// Returns whether the labels of a namespace decide how its pods take part in the mesh.
pub fn has_mesh_label(namespace: &Labels) -> bool {
    [INJECTION, REVISION, DATAPLANE_MODE].iter().any(|key| namespace.get(key).is_some())
}

impl Injector {
    pub fn new(index: &Index) -> Self {
        let mut keys = index.keys(Kind::Pod);
        keys.sort();
        let pods = keys.iter().filter_map(|key| index.known_pod(key));
        let (mut seen, mut votes, mut inferred_labels) = (HashSet::new(), HashMap::new(), HashMap::new());
        for pod in pods.filter(|pod| !pod.ips.is_empty() && seen.insert((&pod.key.namespace, &pod.workload))) {
            if let Enrolment::Sidecar(SidecarProxy { capture, .. }) = &*pod.enrolment {
                let (is_native, accepts_hbone) =
                    (pod.template.shutdown.native_sidecar, pod.labels.get(TUNNEL).is_some());
                *votes.entry(SidecarSettings { capture: capture.clone(), is_native, accepts_hbone }).or_insert(0) += 1;
            }
            if index.namespace(&pod.key.namespace).is_none()
                && let Some(labels) = infer_namespace_labels(pod)
            {
                let known: &mut Labels = inferred_labels.entry(pod.key.namespace.clone()).or_default();
                if known.is_empty() {
                    *known = labels;
                }
            }
        }
        let all: usize = votes.values().sum();
        let usual = votes.into_iter().find(|(_, count)| *count >= 2 && count * 2 > all).map(|(usual, _)| usual);
        Self { usual, inferred_labels }
    }

    /// Returns a ready pod of the workload, without a node and without addresses. `namespace` has the labels of the
    /// workload's namespace, or is `None` if they are unknown.
    pub fn create_pod(&self, manifest: &WorkloadManifest, name: &str, namespace: Option<&Labels>) -> DerivedPod {
        let mut object = manifest.instantiate(name);
        let mut annotations = manifest.annotations.clone();
        let home = &manifest.key.namespace;
        let injected = Labels::from_iter([(INJECTION.into(), "enabled".into())]);
        let (labels, has) = match (namespace, self.inferred_labels.get(home)) {
            (Some(labels), _) => (labels, "has"),
            (None, Some(labels)) => (labels, "is not among the facts, and its pods suggest"),
            (None, None) => (&injected, "is assumed to have"),
        };
        let namespace = NamespaceLabels { labels, subject: format!("namespace {home} {has}") };
        let enrolment = match choose_revision(&object, &annotations, &namespace) {
            _ if annotations.contains_key(STATUS) => "the proxy that its manifest contains".to_owned(),
            Ok((revision, why)) => {
                format!("{}, because {why}", self.inject(&mut object, &mut annotations, &revision))
            }
            Err(why) => match find_ambient_request(&object, &namespace) {
                Some(why) => {
                    annotations.insert("ambient.istio.io/redirection".to_owned(), "enabled".to_owned());
                    format!("ambient mode, because {why}")
                }
                None => format!("no sidecar, because {why}"),
            },
        };
        object.metadata.annotations = Annotations::new(annotations);
        let (mut pod, unread) = lower_pod(object);
        if let (Enrolment::Sidecar(proxy), Some(usual)) = (&*pod.enrolment, &self.usual)
            && !manifest.annotations.contains_key(STATUS)
        {
            let capture = merge_capture(&usual.capture, proxy.capture.clone(), &manifest.annotations);
            pod.enrolment = Arc::new(Enrolment::Sidecar(SidecarProxy { capture, ..proxy.clone() }));
        }
        Arc::make_mut(&mut pod.template).subdomain = Some(manifest.subdomain.clone());
        (pod.ready, pod.workload) = (true, manifest.workload());
        DerivedPod { pod, unread, enrolment }
    }

    /// Returns the pod that replaces `running` in a rollout of the manifest. It keeps the name, the uid, the addresses,
    /// the node and the readiness of `running`, so that calls to and from that pod can be simulated again.
    pub fn roll_out(&self, manifest: &WorkloadManifest, running: &Pod, namespace: Option<&Labels>) -> DerivedPod {
        let mut derived = self.create_pod(manifest, &running.key.name, namespace);
        let mut new = derived.pod;
        if running.template.subdomain.is_none() {
            Arc::make_mut(&mut new.template).subdomain = None;
        }
        let is_kept =
            |key: &str| CONTROLLER_LABELS.iter().any(|prefix| key.starts_with(prefix)) && new.labels.get(key).is_none();
        let kept = running.labels.iter().filter(|(key, _)| is_kept(key));
        let enrolment = match (&*new.enrolment, &*running.enrolment) {
            (Enrolment::Sidecar(proxy), Enrolment::Sidecar(old)) if proxy.revision == old.revision => {
                Arc::new(Enrolment::Sidecar(SidecarProxy { version: old.version.clone(), ..proxy.clone() }))
            }
            _ => new.enrolment,
        };
        derived.pod = Pod {
            labels: new.labels.iter().chain(kept).cloned().collect(),
            host_network: new.host_network,
            template: new.template,
            tls_mode_istio: new.tls_mode_istio,
            enrolment,
            ..running.clone()
        };
        derived
    }

    /// Adds what the injection templates add. Returns the name of the proxy.
    fn inject(&self, pod: &mut object::Pod, annotations: &mut BTreeMap<String, String>, revision: &str) -> &str {
        let annotation = |key: &str| annotations.get(key).map(String::as_str);
        let templates = annotation("inject.istio.io/templates").unwrap_or("sidecar");
        let has_template = |name: &str| templates.split(',').any(|own| own.trim() == name);
        let (proxy, is_sidecar) = match () {
            () if has_template("gateway") => ("a gateway", false),
            () if has_template("grpc-agent") || has_template("grpc-simple") => ("proxyless gRPC", false),
            () if has_template("sidecar") => ("a sidecar", true),
            () => ("a sidecar (its injection template is unknown)", true),
        };
        let is_native = annotation("sidecar.istio.io/nativeSidecar")
            .map_or_else(|| self.usual.as_ref().is_none_or(|usual| usual.is_native), |value| value != "false");
        let container = |name: &str| Container { name: name.to_owned(), ..Container::default() };
        let object::Pod { metadata, spec, .. } = pod;
        spec.containers.retain(|own| own.name != Container::PROXY);
        let containers = if is_sidecar && is_native { &mut spec.init_containers } else { &mut spec.containers };
        containers.push(container(Container::PROXY));
        let first = |keys: &[&str], default: &str| {
            keys.iter().find_map(|key| metadata.labels.get(*key)).map_or(default, String::as_str).to_owned()
        };
        let owner = metadata.owner_references.first().map_or(&metadata.name, |owner| &owner.name);
        let mut labels = vec![
            ("service.istio.io/canonical-name", first(&["app.kubernetes.io/name", "app"], owner)),
            ("service.istio.io/canonical-revision", first(&["app.kubernetes.io/version", "version"], "latest")),
        ];
        if is_sidecar {
            // Without arguments, the capture rules are those of the annotations.
            spec.init_containers.push(container(Container::CAPTURE[0]));
            labels.push(("security.istio.io/tlsMode", "istio".to_owned()));
            if self.usual.as_ref().is_some_and(|usual| usual.accepts_hbone) {
                labels.push((TUNNEL, "http".to_owned()));
            }
        }
        for (key, value) in labels {
            metadata.labels.entry(key.to_owned()).or_insert(value);
        }
        annotations.insert(STATUS.to_owned(), serde_json::json!({ "revision": revision }).to_string());
        proxy
    }
}

impl DerivedPod {
    pub fn into_delta(self) -> Delta {
        let fact = Box::new(Fact::Pod(self.pod));
        match self.unread {
            Some(unread) => Delta::UpsertPartly(fact, unread),
            None => Delta::Upsert(fact),
        }
    }
}

/// The labels of a namespace, and the start of a sentence about them.
struct NamespaceLabels<'l> {
    labels: &'l Labels,
    subject: String,
}

/// Returns the revision or tag whose webhook injects the pod, or an error if none does. Both have the reason. The rules
/// are the selectors of the chart's `mutatingwebhook.yaml`, and `injectRequired`.
fn choose_revision(
    pod: &object::Pod,
    annotations: &BTreeMap<String, String>,
    NamespaceLabels { labels, subject }: &NamespaceLabels<'_>,
) -> Result<(Name, String), String> {
    let label = |key: &str| pod.metadata.labels.get(key).map(String::as_str);
    if pod.spec.host_network {
        return Err("it has hostNetwork".to_owned());
    }
    if IGNORED_NAMESPACES.contains(&&*pod.metadata.namespace) {
        return Err(format!("Istio injects nothing in namespace {}", pod.metadata.namespace));
    }
    if label(INJECT).or(annotations.get(INJECT).map(String::as_str)) == Some("false") {
        return Err(format!("it has {INJECT}=false"));
    }
    match (labels.get(INJECTION), labels.get(REVISION), label(REVISION)) {
        (Some(value), ..) if value == "enabled" => {
            Ok((DEFAULT_REVISION.into(), format!("{subject} {INJECTION}=enabled")))
        }
        (Some(value), ..) => Err(format!("{subject} {INJECTION}={value}")),
        (None, Some(revision), _) => Ok((revision.clone(), format!("{subject} {REVISION}={revision}"))),
        (None, None, Some(revision)) => {
            let revision = tracer_text::label_value(revision);
            Ok((revision.clone(), format!("it has the label {REVISION}={revision}")))
        }
        _ if label(INJECT) == Some("true") => Ok((DEFAULT_REVISION.into(), format!("it has the label {INJECT}=true"))),
        _ if annotations.contains_key(INJECT) => {
            Err(format!("{subject} no label for injection, and {INJECT} requests it only as a label"))
        }
        _ => Err(format!("{subject} no label for injection")),
    }
}

/// Returns why the CNI agent enrols a pod without a sidecar (`ambient.enablementSelectors`).
fn find_ambient_request(
    pod: &object::Pod,
    NamespaceLabels { labels, subject }: &NamespaceLabels<'_>,
) -> Option<String> {
    match pod.metadata.labels.get(DATAPLANE_MODE).map(String::as_str) {
        // The agent's default for `excludeNamespaces`.
        _ if pod.spec.host_network || pod.metadata.namespace == "kube-system" => None,
        Some("ambient") => Some(format!("it has the label {DATAPLANE_MODE}=ambient")),
        Some("none") => None,
        _ => (labels.get(DATAPLANE_MODE)? == "ambient").then(|| format!("{subject} {DATAPLANE_MODE}=ambient")),
    }
}

/// Returns the labels that the pod's namespace must have. Returns `None` if the pod's own labels decide.
fn infer_namespace_labels(pod: &Pod) -> Option<Labels> {
    if pod.host_network || [INJECT, REVISION, DATAPLANE_MODE].iter().any(|key| pod.labels.get(key).is_some()) {
        return None;
    }
    let label: Option<(&str, Name)> = match &*pod.enrolment {
        Enrolment::Sidecar(SidecarProxy { revision: Some(revision), .. }) if revision != DEFAULT_REVISION => {
            Some((REVISION, revision.clone()))
        }
        Enrolment::Sidecar(_) => Some((INJECTION, "enabled".into())),
        Enrolment::Ambient(_) => Some((DATAPLANE_MODE, "ambient".into())),
        Enrolment::Gateway => return None,
        Enrolment::None => None,
    };
    Some(label.into_iter().map(|(key, value)| (key.into(), value)).collect())
}

/// Returns the mesh's usual capture rules, with those of `own` that an annotation sets.
fn merge_capture(usual: &CaptureRules, own: CaptureRules, annotations: &BTreeMap<String, String>) -> CaptureRules {
    let mut merged = usual.clone();
    let has = |name: &str| annotations.contains_key(&format!("traffic.sidecar.istio.io/{name}"));
    if annotations.contains_key("sidecar.istio.io/interceptionMode") {
        merged.mode = own.mode;
    }
    if has("includeOutboundIPRanges") {
        merged.include_outbound_ranges = own.include_outbound_ranges;
    }
    if has("excludeOutboundIPRanges") {
        merged.exclude_outbound_ranges = own.exclude_outbound_ranges;
    }
    if has("includeOutboundPorts") {
        merged.include_outbound_ports = own.include_outbound_ports;
    }
    if has("excludeOutboundPorts") {
        merged.exclude_outbound_ports = own.exclude_outbound_ports;
    }
    if has("includeInboundPorts") {
        merged.include_inbound_ports = own.include_inbound_ports;
    }
    if has("excludeInboundPorts") {
        merged.exclude_inbound_ports = own.exclude_inbound_ports;
    }
    merged
}

fn lower_pod(pod: object::Pod) -> (Pod, Option<UnreadObject>) {
    let delta = lower(&ClusterEvent::Applied(Box::new(Object::Pod(pod))), &IstioInstallation::default());
    match delta.ok().flatten().as_ref().map(|delta| (delta.fact(), delta.left_out())) {
        Some((Some(Fact::Pod(pod)), unread)) => (pod.clone(), unread.cloned()),
        _ => unreachable!("a pod with a name and a namespace always becomes a fact"),
    }
}
