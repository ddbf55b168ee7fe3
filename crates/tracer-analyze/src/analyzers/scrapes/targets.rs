//! The targets that Prometheus discovers in Kubernetes, and their labels `__meta_kubernetes_*`.

use crate::NOW;
use crate::chart::{Chart, ContainerPort, items, pod_ip, text};
use serde_json::Value;
use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use std::sync::Arc;
use tracer_istio::fix::{MERGED_METRICS_PATH, MERGED_METRICS_PORT, has_merged_metrics};
use tracer_istio::mesh::facts::{ObjectKey, Pod, Transport};
use tracer_istio::mesh::index::Index;

/// A port of a pod, as Prometheus discovers it.
pub(super) struct ScrapeTarget<'c> {
    pub(super) pod: Arc<Pod>,
    /// `None` for a pod that declares no port.
    pub(super) port: Option<u16>,
    /// The pod's workload or the Service, as a position in `Chart::objects`.
    pub(super) object: usize,
    declared: Option<&'c ContainerPort<'c>>,
    of_pod: Rc<Metadata>,
    /// `None` in the role `pod`.
    service: Option<TargetService<'c>>,
}

/// The Service through which a target is found.
struct TargetService<'c> {
    name: &'c str,
    port_name: &'c str,
    metadata: Rc<Metadata>,
}

/// The labels and annotations of an object, by the keys that Prometheus makes of them. Its targets share them.
struct Metadata {
    labels: HashMap<String, String>,
    annotations: HashMap<String, String>,
}

/// The targets of one role of the discovery.
#[derive(Default)]
pub(super) struct ScrapeTargets<'c> {
    pub(super) all: Vec<ScrapeTarget<'c>>,
    /// The positions of the targets whose pod or Service has a label, by its key and value.
    by_label: HashMap<(&'c str, &'c str), Vec<usize>>,
}

/// Makes the targets of a chart.
struct Discovery<'c> {
    chart: &'c Chart<'c>,
    /// The metadata of pods, by their workload and by whether their sidecar merges the metrics.
    of_pods: HashMap<(Option<usize>, bool), Rc<Metadata>>,
}

/// Returns the targets of the roles `pod` and `endpoints`.
pub(super) fn discover<'c>(chart: &'c Chart<'c>, index: &'c Index) -> (ScrapeTargets<'c>, ScrapeTargets<'c>) {
    let mut discovery = Discovery { chart, of_pods: HashMap::new() };
    (discovery.find_pods(), discovery.find_endpoints(index))
}

impl<'c> Discovery<'c> {
    fn find_pods(&mut self) -> ScrapeTargets<'c> {
        let mut targets = ScrapeTargets::default();
        for workload in &self.chart.workloads {
            let ports = workload.ports.iter().map(|port| Some(port.number));
            for port in ports.chain(workload.ports.is_empty().then_some(None)) {
                let target = self.new_target(&workload.pods[0], port, workload.template_object);
                targets.add(target, &workload.template["metadata"]);
            }
        }
        targets
    }

    fn find_endpoints(&mut self, index: &'c Index) -> ScrapeTargets<'c> {
        let mut targets = ScrapeTargets::default();
        for (object, source) in self.chart.objects.iter().enumerate().filter(|(_, own)| own.kind() == "Service") {
            let key = ObjectKey { namespace: source.namespace().into(), name: source.name().into() };
            let Some(service) = index.service(&key) else { continue };
            let metadata = Rc::new(Metadata::new(&source.value["metadata"]));
            for port in service.ports.iter().filter(|port| port.transport == Transport::Tcp) {
                let mut seen = HashSet::new();
                for endpoint in index.endpoints(service, port, NOW) {
                    let Some(pod) = endpoint.pod.filter(|pod| seen.insert(&pod.workload)) else { continue };
                    let mut target = self.new_target(pod, Some(endpoint.port), object);
                    let metadata = Rc::clone(&metadata);
                    target.service = Some(TargetService { name: source.name(), port_name: &port.name, metadata });
                    targets.add(target, &source.value["metadata"]);
                }
            }
        }
        targets
    }

    fn new_target(&mut self, pod: &Arc<Pod>, port: Option<u16>, object: usize) -> ScrapeTarget<'c> {
        let (at, is_merged) = (self.chart.find_workload(pod), has_merged_metrics(pod));
        let workload = at.map(|at| &self.chart.workloads[at]);
        let of_pod = self.of_pods.entry((at, is_merged)).or_insert_with(|| {
            let mut metadata = Metadata::new(workload.map_or(&Value::Null, |own| &own.template["metadata"]));
            // The injector points these annotations at the sidecar (`applyPrometheusMerge`).
            if is_merged {
                let port = MERGED_METRICS_PORT.to_string();
                let merged = [("scrape", "true"), ("port", &port), ("path", MERGED_METRICS_PATH)];
                metadata.annotations.extend(merged.map(|(key, value)| (format!("prometheus_io_{key}"), value.into())));
            }
            Rc::new(metadata)
        });
        let declared = workload.and_then(|workload| workload.ports.iter().find(|own| Some(own.number) == port));
        ScrapeTarget { pod: Arc::clone(pod), port, object, declared, of_pod: Rc::clone(of_pod), service: None }
    }
}

impl Metadata {
    fn new(metadata: &Value) -> Self {
        let [labels, annotations] = ["labels", "annotations"].map(|field| {
            let entries = metadata[field].as_object().into_iter().flatten();
            entries.map(|(key, value)| (to_label_name(key), tracer_text::message(text(value)).into_owned())).collect()
        });
        Self { labels, annotations }
    }

    /// `name` is the rest of a label after its role, such as `label_app` or `annotationpresent_team`.
    fn get(&self, name: &str) -> Option<&str> {
        match name.split_once('_')? {
            ("label", key) => self.labels.get(key).map(String::as_str),
            ("annotation", key) => self.annotations.get(key).map(String::as_str),
            ("labelpresent", key) => self.labels.contains_key(key).then_some("true"),
            ("annotationpresent", key) => self.annotations.contains_key(key).then_some("true"),
            _ => None,
        }
    }
}

fn to_label_name(key: &str) -> String {
    key.replace(|c: char| !c.is_ascii_alphanumeric(), "_")
}

impl ScrapeTarget<'_> {
    /// Returns the label `__meta_kubernetes_NAME`.
    pub(super) fn label(&self, name: &str) -> Option<Cow<'_, str>> {
        let Self { pod, declared, service, .. } = self;
        Some(match name {
            "namespace" => pod.key.namespace.as_str().into(),
            "pod_name" => pod.key.name.as_str().into(),
            "pod_ip" => pod_ip(pod).to_string().into(),
            "pod_phase" => "Running".into(),
            "pod_container_name" => declared.map_or("", |own| text(&own.container["name"])).into(),
            "pod_container_port_name" => declared.map_or("", |own| own.name).into(),
            "pod_container_port_number" => declared.map_or_default(|own| own.number.to_string()).into(),
            "pod_container_port_protocol" => "TCP".into(),
            "service_name" => service.as_ref()?.name.into(),
            "endpoint_port_name" | "endpointslice_port_name" => service.as_ref()?.port_name.into(),
            _ => match name.split_once('_')? {
                ("pod", rest) => self.of_pod.get(rest)?.into(),
                ("service", rest) => service.as_ref()?.metadata.get(rest)?.into(),
                _ => return None,
            },
        })
    }
}

impl<'c> ScrapeTargets<'c> {
    fn add(&mut self, target: ScrapeTarget<'c>, metadata: &'c Value) {
        for (key, value) in metadata["labels"].as_object().into_iter().flatten() {
            self.by_label.entry((key, text(value))).or_default().push(self.all.len());
        }
        self.all.push(target);
    }

    /// Returns the targets whose Service a label selector selects. In the role `pod`, it selects their pod.
    pub(super) fn select(&self, selector: &'c Value) -> Vec<&ScrapeTarget<'c>> {
        let required: Vec<(&String, &Value)> = selector["matchLabels"].as_object().into_iter().flatten().collect();
        let with_label = |(key, value): &(&'c String, &'c Value)| {
            self.by_label.get(&(key.as_str(), text(value))).map_or(&[][..], Vec::as_slice)
        };
        let mut targets: Vec<&ScrapeTarget<'c>> = match required.iter().map(with_label).min_by_key(|own| own.len()) {
            Some(found) => found.iter().map(|at| &self.all[*at]).collect(),
            None => self.all.iter().collect(),
        };
        targets.retain(|target| {
            let metadata = target.service.as_ref().map_or(&target.of_pod, |service| &service.metadata);
            let label = |key: &str| metadata.labels.get(&to_label_name(key)).map(String::as_str);
            let matches = |expression: &Value| {
                let value = label(text(&expression["key"]));
                let is_listed = items(&expression["values"]).any(|listed| listed.as_str() == value);
                match text(&expression["operator"]) {
                    "In" => is_listed,
                    "NotIn" => !is_listed,
                    "Exists" => value.is_some(),
                    _ => value.is_none(),
                }
            };
            required.iter().all(|(key, value)| label(key) == value.as_str())
                && items(&selector["matchExpressions"]).all(matches)
        });
        targets
    }
}
