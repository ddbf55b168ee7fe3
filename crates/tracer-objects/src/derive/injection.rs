//! Turns a pod template into a pod, as Istio's injection webhook and its CNI agent do.

use super::WorkloadManifest;
use super::webhooks::{INJECT, INJECTION, InjectionChoice, InjectionDoubts, NamespaceLabels, REVISION, Webhooks};
use super::workload::MERGE_METRICS;
use crate::IstioInstallation;
use crate::lower::parse_go_bool;
use crate::lower::{lower, to_labels};
use crate::object::{self, Annotations, ClusterEvent, Container, KNOWN_TEMPLATES, Object};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use tracer_istio::fix::MERGED_METRICS_PORT;
use tracer_istio::gap::GapKind;
use tracer_istio::mesh::facts::{
    CaptureRules, DEFAULT_REVISION, Delta, Enrolment, Fact, Kind, Labels, Pod, SidecarProxy, UnreadObject,
};
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Name;

/// The namespace of the pods that stand for unknown clients. Their label alone decides whether they have a sidecar.
pub const STAND_IN_NAMESPACE: &str = "assumed-clients";

const DATAPLANE_MODE: &str = "istio.io/dataplane-mode";
const TEMPLATES: &str = "inject.istio.io/templates";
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

/// The settings of the injector, as far as the control plane and the running pods show them.
#[derive(Clone, Debug)]
pub struct Injector {
    webhooks: Webhooks,
    /// The tags that the facts lack, but for which running pods have got a sidecar.
    proven_tags: HashSet<Name>,
    /// The settings that most workloads with a sidecar share.
    usual: Option<SidecarSettings>,
    /// Whether the mesh configuration lets new sidecars accept HBONE.
    enables_hbone: bool,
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
    /// Why the injector leaves the pod as it is, if it does.
    pub refusal: Option<String>,
    /// The settings of the injector that the facts leave open, as sentences.
    pub assumed: Vec<&'static str>,
}

/// A pod on its way through the injector.
struct PodDraft {
    pod: object::Pod,
    annotations: BTreeMap<String, String>,
    doubts: InjectionDoubts,
    assumed: Vec<&'static str>,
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
        let (webhooks, mut proven_tags) = (Webhooks::new(index), HashSet::new());
        for pod in pods.filter(|pod| !pod.ips.is_empty() && seen.insert((&pod.key.namespace, &pod.workload))) {
            if let Enrolment::Sidecar(SidecarProxy { capture, .. }) = &*pod.enrolment {
                let (is_native, accepts_hbone) =
                    (pod.template.shutdown.native_sidecar, pod.labels.get(TUNNEL).is_some());
                *votes.entry(SidecarSettings { capture: capture.clone(), is_native, accepts_hbone }).or_insert(0) += 1;
                let request = index
                    .namespace(&pod.key.namespace)
                    .and_then(|own| webhooks.find_request(&pod.labels, &own.labels, "").ok());
                proven_tags.extend(request.map(|(name, _)| name).filter(|name| !webhooks.is_known(name)));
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
        let enables_hbone = index.mesh_config(None).limits.proxy.enables_hbone == Some(true);
        Self { webhooks, proven_tags, usual, enables_hbone, inferred_labels }
    }

    /// Returns the injector after a change of the control plane, or `None` if it stays the same.
    pub(crate) fn follow_change(&self, changed: &Index) -> Option<Self> {
        let webhooks = Webhooks::new(changed);
        (webhooks != self.webhooks).then(|| Self { webhooks, ..self.clone() })
    }

    /// Returns a setting that `after` turns off, and on which the init containers or the scrapes of pods may rely.
    pub(crate) fn find_lost_setting(&self, after: &Self) -> Option<&'static str> {
        self.webhooks.injectors.iter().find_map(|old| {
            let new = after.webhooks.injectors.iter().find(|new| new.revision == old.revision)?;
            let loses_native = old.is_native != Some(false) && new.is_native == Some(false);
            loses_native
                .then_some("native sidecars")
                .or((old.merges_metrics && !new.merges_metrics).then_some("enablePrometheusMerge"))
        })
    }

    /// Returns a ready pod of the workload, without a node and without addresses. `namespace` has the labels of the
    /// workload's namespace, or is `None` if they are unknown.
    pub fn create_pod(&self, manifest: &WorkloadManifest, name: &str, namespace: Option<&Labels>) -> DerivedPod {
        let (pod, annotations) = (manifest.instantiate(name), manifest.annotations.clone());
        let mut draft = PodDraft { pod, annotations, doubts: manifest.doubts.clone(), assumed: Vec::new() };
        let namespace = self.describe_namespace(&manifest.key.namespace, namespace);
        let choice = (!draft.annotations.contains_key(STATUS)).then(|| self.choose_revision(&mut draft, &namespace));
        let is_router = |container: &Container| matches!(container.proxy_role(), Some("router" | "waypoint"));
        let refusal = choice.as_ref().and_then(|choice| choice.as_ref().err().cloned());
        let enrolment = match choice {
            Some(Err(_)) if draft.pod.spec.containers.iter().any(is_router) => "the proxy of a gateway".to_owned(),
            None => "the proxy that its manifest contains".to_owned(),
            Some(Ok((revision, why))) => format!("{}, because {why}", self.inject(&mut draft, &revision)),
            Some(Err(why)) => match find_ambient_request(&draft.pod, &namespace) {
                Some(why) => {
                    draft.annotations.insert("ambient.istio.io/redirection".to_owned(), "enabled".to_owned());
                    format!("ambient mode, because {why}")
                }
                None => format!("no sidecar, because {why}"),
            },
        };
        let PodDraft { pod: mut object, annotations, doubts, assumed } = draft;
        object.metadata.annotations = Annotations::new(annotations.clone());
        let (mut pod, mut unread) = lower_pod(object);
        if !doubts.is_empty() {
            unread.get_or_insert_default().injection = doubts;
        }
        if let (Enrolment::Sidecar(proxy), Some(usual)) = (&*pod.enrolment, &self.usual)
            && !manifest.annotations.contains_key(STATUS)
        {
            let capture = merge_capture(&usual.capture, proxy.capture.clone(), &annotations);
            pod.enrolment = Arc::new(Enrolment::Sidecar(SidecarProxy { capture, ..proxy.clone() }));
        }
        Arc::make_mut(&mut pod.template).subdomain = Some(manifest.subdomain.clone());
        (pod.ready, pod.workload) = (true, manifest.workload());
        DerivedPod { pod, unread, enrolment, refusal, assumed }
    }

    fn describe_namespace(&self, name: &Name, known: Option<&Labels>) -> NamespaceLabels {
        let injected = Labels::from_iter([(INJECTION.into(), "enabled".into())]);
        let (labels, has) = match (known, self.inferred_labels.get(name)) {
            (Some(labels), _) => (labels, "has"),
            (None, Some(labels)) => (labels, "is not among the facts, and its pods suggest"),
            (None, None) => (&injected, "is assumed to have"),
        };
        NamespaceLabels {
            // The API server adds this label.
            labels: labels.iter().cloned().chain([("kubernetes.io/metadata.name".into(), name.clone())]).collect(),
            subject: format!("namespace {name} {has}"),
            is_assumed: known.is_none(),
        }
    }

    fn choose_revision(&self, draft: &mut PodDraft, namespace: &NamespaceLabels) -> InjectionChoice {
        let PodDraft { pod: object::Pod { metadata, spec, .. }, annotations, doubts, assumed } = draft;
        let wish = metadata.labels.get(INJECT).or(annotations.get(INJECT)).map(String::as_str);
        match &*metadata.namespace {
            _ if spec.host_network => return Err("it has hostNetwork".to_owned()),
            name if IGNORED_NAMESPACES.contains(&name) => {
                return Err(format!("Istio injects nothing in namespace {name}"));
            }
            _ if wish == Some("false") => return Err(format!("it has {INJECT}=false")),
            STAND_IN_NAMESPACE => {
                return Ok((DEFAULT_REVISION.into(), "it stands for a client in the mesh".to_owned()));
            }
            _ => {}
        }
        let labels = to_labels(&metadata.labels);
        let choice = self.webhooks.choose_revision(&labels, namespace, &self.proven_tags, doubts);
        let is_misplaced =
            annotations.contains_key(INJECT) && !has_mesh_label(&namespace.labels) && labels.get(INJECT).is_none();
        let (revision, why) = choice.map_err(|why| {
            if is_misplaced { format!("{why}, and {INJECT} requests it only as a label") } else { why }
        })?;
        let injector = self.webhooks.injector(&revision);
        doubts.extend(injector.doubts.iter().cloned());
        if injector.config_map.is_none() && self.webhooks.is_known(&injector.revision) {
            assumed.push("assumed: the injector has its default settings, because the facts lack its ConfigMap");
        }
        injector.find_refusal(&labels, wish == Some("true")).map_or(Ok((revision, why)), Err)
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
    fn inject(&self, PodDraft { pod, annotations, doubts, assumed }: &mut PodDraft, revision: &str) -> &str {
        let injector = self.webhooks.injector(revision);
        let templates = injector.select_templates(annotations.get(TEMPLATES).map(String::as_str));
        let is_unknown = |name: &&Name| {
            injector.settings.custom_templates.get(*name).copied().unwrap_or(!KNOWN_TEMPLATES.contains(&name.as_str()))
        };
        if let Some(name) = templates.iter().find(is_unknown) {
            let says = format!("new pods get the custom injection template {name}, which is not simulated");
            doubts.push((GapKind::UnsimulatedField, says));
        }
        annotations.insert(TEMPLATES.to_owned(), templates.join(","));
        let has_template = |name: &str| templates.iter().any(|own| own == name);
        let (proxy, is_sidecar) = match () {
            () if has_template("gateway") => ("a gateway", false),
            () if has_template("grpc-agent") || has_template("grpc-simple") => ("proxyless gRPC", false),
            () if has_template("sidecar") => ("a sidecar", true),
            () => ("a sidecar (its injection template is unknown)", true),
        };
        let object::Pod { metadata, spec, .. } = pod;
        let wish = annotations.get("sidecar.istio.io/nativeSidecar").filter(|value| !value.is_empty());
        let is_native = wish
            .map(|value| value != "false")
            .or(injector.is_native)
            .or(self.usual.as_ref().map(|usual| usual.is_native));
        if is_native.is_none() && is_sidecar && !spec.init_containers.is_empty() {
            assumed.push(
                "assumed: sidecars are native and start before init containers, as with Istio 1.27 on Kubernetes 1.33",
            );
        }
        let container = |name: &str| Container { name: name.to_owned(), ..Container::default() };
        // The webhook merges a container of this name into that of the template. A gateway's Service may name its ports.
        let written = spec.containers.extract_if(.., |own| own.name == Container::PROXY).last().filter(|_| !is_sidecar);
        if is_sidecar && is_native != Some(false) {
            spec.init_containers.insert(0, container(Container::PROXY));
        } else {
            spec.containers.push(written.unwrap_or_else(|| container(Container::PROXY)));
        }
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
            spec.init_containers.push(container(Container::CAPTURE[usize::from(injector.settings.uses_cni)]));
            for (name, value) in &injector.settings.capture {
                annotations.entry(format!("traffic.sidecar.istio.io/{name}")).or_insert_with(|| value.clone());
            }
            // `applyPrometheusMerge`
            let switch = |key: &str| annotations.get(key).and_then(|value| parse_go_bool(value));
            if switch("prometheus.io/scrape") != Some(false) && switch(MERGE_METRICS).unwrap_or(injector.merges_metrics)
            {
                annotations.insert("prometheus.io/port".to_owned(), MERGED_METRICS_PORT.to_string());
            }
            labels.push(("security.istio.io/tlsMode", "istio".to_owned()));
            if self.enables_hbone || self.usual.as_ref().is_some_and(|usual| usual.accepts_hbone) {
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

/// Returns why the CNI agent enrols a pod without a sidecar (`ambient.enablementSelectors`).
fn find_ambient_request(
    pod: &object::Pod,
    NamespaceLabels { labels, subject, .. }: &NamespaceLabels,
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
