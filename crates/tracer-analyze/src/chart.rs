//! The objects and workloads of the manifests, and places in them.

use serde_json::Value;
use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use tracer_api::ManifestPlace;
use tracer_istio::mesh::facts::{Fact, Kind, LabelSelector, Pod, Workload};
use tracer_istio::mesh::index::Index;
use tracer_istio::mesh::waypoint::GATEWAY_NAME;
use tracer_istio::net::Name;
use tracer_objects::derive::{WorkloadManifest, find_template_pointer, find_workload_ref};
use tracer_objects::{FactsLocation, SourceObject};

/// The largest number of ports of one workload that are called.
const MAX_PORTS: usize = 64;

/// The default user and group of the proxy.
const PROXY_ID: u32 = 1337;

/// The manifests, with the pods that follow from them.
pub(crate) struct Chart<'o> {
    pub(crate) objects: &'o [SourceObject],
    /// The workloads with at least one pod, in the order of the files.
    pub(crate) workloads: Vec<ChartWorkload<'o>>,
    /// The position of each object by its kind, namespace and name.
    by_name: HashMap<(&'o str, &'o str, &'o str), usize>,
    by_workload: HashMap<(Name, Workload), usize>,
    /// The namespaces of the manifests and of the mesh.
    namespaces: HashSet<String>,
    /// The namespace and the name of each workload that a ScaledObject can scale up from no pods.
    woken: HashSet<(&'o str, &'o str)>,
    /// The positions in `workloads` of those in the namespace `default`: by each of their labels, and all under `None`.
    in_default: HashMap<Option<(Name, Name)>, Vec<usize>>,
    /// Whether a workload, or without one any object, is in `default` only because it names no namespace.
    implies_default: bool,
}

pub(crate) struct ChartWorkload<'o> {
    /// The position in `Chart::objects`.
    pub(crate) object: usize,
    /// As in `StatefulSet data/etcd`.
    pub(crate) name: String,
    pub(crate) kind: &'static str,
    pub(crate) template: &'o Value,
    /// The position of the object with `template`. A Rollout can take it from a Deployment.
    pub(crate) template_object: usize,
    /// The JSON pointer of `template`.
    pub(crate) pointer: &'static str,
    /// Never empty.
    pub(crate) pods: Vec<Arc<Pod>>,
    /// Whether the manifests run several pods. If they do not, `pods` may still have two.
    pub(crate) is_scaled: bool,
    pub(crate) ports: Vec<ContainerPort<'o>>,
}

/// A TCP port that a container declares.
pub(crate) struct ContainerPort<'o> {
    pub(crate) number: u16,
    pub(crate) name: &'o str,
    pub(crate) container: &'o Value,
    pub(crate) place: Place,
}

/// A field of an object. Its line is looked up only for a finding.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Place {
    pub(crate) object: usize,
    pub(crate) pointer: Rc<str>,
    /// The line within the field's text, from 0.
    pub(crate) text_line: Option<usize>,
}

impl Place {
    pub(crate) fn new(object: usize, pointer: &str) -> Self {
        Self { object, pointer: pointer.into(), text_line: None }
    }
}

impl<'o> Chart<'o> {
    pub(crate) fn new(objects: &'o [SourceObject], index: &Index) -> Self {
        let by_name: HashMap<_, _> =
            objects.iter().enumerate().map(|(at, own)| ((own.kind(), own.namespace(), own.name()), at)).collect();
        let mut keys = index.keys(Kind::Pod);
        keys.sort();
        let mut pods: HashMap<(Name, Workload), Vec<Arc<Pod>>> = HashMap::new();
        for pod in keys.iter().filter_map(|key| index.known_pod(key)).filter(|pod| !pod.gone && !pod.ips.is_empty()) {
            pods.entry((pod.key.namespace.clone(), pod.workload.clone())).or_default().push(Arc::clone(pod));
        }
        let scalers = objects.iter().filter(|own| matches!(own.kind(), "HorizontalPodAutoscaler" | "ScaledObject"));
        let autoscaled: HashSet<_> = scalers
            .filter(|own| own.value["spec"]["maxReplicas"] != 1 && own.value["spec"]["maxReplicaCount"] != 1)
            .map(|own| (own.namespace(), text(&own.value["spec"]["scaleTargetRef"]["name"])))
            .collect();
        let of_mesh = index.keys(Kind::Namespace).into_iter().map(|key| key.name.to_string());
        let namespaces = objects.iter().map(|own| own.namespace().to_owned()).chain(of_mesh).collect();
        let of_keda = objects.iter().filter(|object| object.kind() == "ScaledObject");
        let woken =
            of_keda.map(|object| (object.namespace(), text(&object.value["spec"]["scaleTargetRef"]["name"]))).collect();
        let in_default = || objects.iter().filter(|own| own.namespace() == "default");
        let is_workload = |own: &&SourceObject| find_template_pointer(&own.value).is_some();
        let has_workload = in_default().any(|own| is_workload(&own));
        let implies_default = in_default().any(|own| !own.states_namespace() && (is_workload(&own) || !has_workload));
        let mut chart = Self {
            implies_default,
            objects,
            namespaces,
            woken,
            in_default: HashMap::new(),
            workloads: Vec::new(),
            by_name,
            by_workload: HashMap::new(),
        };
        // A Deployment describes its pods, even if the manifests also contain its ReplicaSets and pods.
        let mut order: Vec<usize> = (0..objects.len()).collect();
        order.sort_by_key(|at| objects[*at].value["metadata"]["ownerReferences"].is_array());
        for at in order {
            let object = &objects[at];
            let is_last =
                object.name().is_empty() || chart.find(object.kind(), object.namespace(), object.name()) == Some(at);
            let Some(pointer) = find_template_pointer(&object.value).filter(|_| is_last) else { continue };
            let Ok(Some(manifest)) = WorkloadManifest::read(&object.value) else { continue };
            let of_pod = || Some(index.known_pod(&manifest.key).filter(|_| manifest.kind == "Pod")?.workload.clone());
            let key = (manifest.key.namespace.clone(), of_pod().unwrap_or_else(|| manifest.workload()));
            let (Some(pods), Some(template)) = (pods.remove(&key), object.value.pointer(pointer)) else { continue };
            let is_scaled = match (manifest.kind, manifest.replicas) {
                ("DaemonSet" | "Pod", _) => pods.len() > 1,
                (_, replicas) => replicas > Some(1) || autoscaled.contains(&(object.namespace(), object.name())),
            };
            let name = format!("{} {}/{}", key.1.kind, key.0, key.1.name);
            if object.namespace() == "default" {
                for label in pods[0].labels.iter().cloned().map(Some).chain([None]) {
                    chart.in_default.entry(label).or_default().push(chart.workloads.len());
                }
            }
            chart.by_workload.insert(key, chart.workloads.len());
            let referenced =
                find_workload_ref(&object.value).and_then(|(kind, name)| chart.find(kind, object.namespace(), name));
            let template_object = referenced.filter(|own| objects[*own].value.pointer(pointer).is_some()).unwrap_or(at);
            let ports = read_ports(template_object, template, pointer);
            chart.workloads.push(ChartWorkload {
                object: at,
                name,
                kind: manifest.kind,
                template,
                template_object,
                pointer,
                pods,
                is_scaled,
                ports,
            });
        }
        chart
    }

    /// Removes the namespace `default` from the patch of an object of the manifests, or of a new one, unless the
    /// manifests state it. Objects without a namespace are installed in the namespace of the release.
    pub(crate) fn omit_implied_namespace(&self, patch: &mut Value, new: Option<&Fact>) {
        let written = self.find(text(&patch["kind"]), "default", text(&patch["metadata"]["name"]));
        let is_for_release = || new.map_or(self.implies_default, |new| self.is_for_release(new));
        if written.map_or_else(is_for_release, |at| !self.objects[at].states_namespace())
            && let Some(Value::Object(metadata)) = patch.get_mut("metadata")
        {
            metadata.retain(|field, value| field != "namespace" || *value != "default");
        }
    }

    /// Returns whether a new object in `default` belongs in the namespace of the release. A policy that selects pods
    /// does if it selects workloads or a Gateway of the manifests, and none of them states its namespace.
    fn is_for_release(&self, new: &Fact) -> bool {
        let by_labels =
            |own: &Option<_>| own.clone().map(|match_labels| LabelSelector { match_labels, ..Default::default() });
        let selector = match new {
            Fact::NetworkPolicy(policy) => Some(policy.pods.clone()),
            Fact::AuthorizationPolicy(policy) => by_labels(&policy.selector),
            Fact::PeerAuthentication(policy) => by_labels(&policy.selector),
            _ => None,
        };
        let Some(selector) = selector.filter(|own| !own.is_empty()) else { return self.implies_default };
        let gateway = selector.match_labels.get(GATEWAY_NAME).and_then(|name| self.find("Gateway", "default", name));
        if let Some(at) = gateway {
            return !self.objects[at].states_namespace();
        }
        let labels = selector.match_labels.iter().cloned().map(Some).chain([None]);
        let lists = labels.map(|label| self.in_default.get(&label).map_or(&[][..], Vec::as_slice));
        let candidates = lists.min_by_key(|list| list.len()).unwrap_or_default().iter().map(|at| &self.workloads[*at]);
        let mut selected = candidates.filter(|own| selector.selects(&own.pods[0].labels)).peekable();
        selected.peek().is_some() && selected.all(|own| !self.objects[own.object].states_namespace())
    }

    /// Returns the position of an object in `objects`. If it occurs twice, the last one counts.
    pub(crate) fn find(&self, kind: &str, namespace: &str, name: &str) -> Option<usize> {
        let by_name: &HashMap<(&str, &str, &str), usize> = &self.by_name;
        by_name.get(&(kind, namespace, name)).copied()
    }

    /// Returns the position of the pod's workload in `workloads`.
    pub(crate) fn find_workload(&self, pod: &Pod) -> Option<usize> {
        self.by_workload.get(&(pod.key.namespace.clone(), pod.workload.clone())).copied()
    }

    /// Returns whether the manifests have the pod's workload, and an autoscaler that starts its pods.
    pub(crate) fn is_autoscaled(&self, Pod { key, workload, .. }: &Pod) -> bool {
        let woken: &HashSet<(&str, &str)> = &self.woken;
        woken.contains(&(&*key.namespace, &*workload.name))
            && self
                .find(&workload.kind, &key.namespace, &workload.name)
                .is_some_and(|at| self.objects[at].value["spec"]["replicas"] == 0)
    }

    /// Returns whether `named` probably means the namespace `own`. Helm writes the namespace of a release into host names
    /// and selectors, but often not into the objects, which are then read into `default`.
    pub(crate) fn is_release_namespace(&self, named: &str, own: &str) -> bool {
        own == "default" && !self.namespaces.contains(named)
    }

    /// Returns the line of a place, and the name of its object.
    pub(crate) fn describe(&self, place: &Place) -> (ManifestPlace, String) {
        let object = &self.objects[place.object];
        (locate(object, &place.pointer, place.text_line), describe_object(object))
    }
}

impl ChartWorkload<'_> {
    /// Returns the place of a field of the pod template.
    pub(crate) fn place(&self, pointer: &str) -> Place {
        Place::new(self.template_object, &format!("{}{pointer}", self.pointer))
    }

    pub(crate) fn namespace(&self) -> &Name {
        &self.pods[0].key.namespace
    }

    /// Returns the three probes of each container. One that is not set is null.
    pub(crate) fn list_probes(&self) -> impl Iterator<Item = &Value> {
        let keys = ["readinessProbe", "livenessProbe", "startupProbe"];
        running_containers(self.template).flat_map(move |(_, container)| keys.map(|key| &container[key]))
    }

    /// Returns the ports that the kubelet probes, also those that a probe has by name.
    pub(crate) fn list_probed_ports(&self) -> impl Iterator<Item = u16> {
        let ports =
            self.list_probes().flat_map(|probe| ["httpGet", "tcpSocket", "grpc"].map(|key| &probe[key]["port"]));
        let by_name = |port: &Value| Some(self.ports.iter().find(|declared| *port == declared.name)?.number);
        ports.filter_map(move |port| port_number(port).or_else(|| by_name(port)))
    }

    /// Returns a merge patch that sets these fields of the pod template.
    pub(crate) fn patch_template(&self, fields: Value) -> Value {
        let parents = self.pointer.rsplit('/').filter(|field| !field.is_empty());
        parents.fold(fields, |inner, field| serde_json::json!({field: inner}))
    }

    /// Returns a client and a server among the pods.
    pub(crate) fn pair(&self) -> Option<(&Arc<Pod>, &Arc<Pod>)> {
        Some((self.pods.get(1)?, &self.pods[0]))
    }
}

/// Returns the containers of a template that run beside each other, and the JSON pointer of each.
pub(crate) fn running_containers(template: &Value) -> impl Iterator<Item = (String, &Value)> {
    all_containers(template).filter(|(pointer, own)| !pointer.contains("init") || own["restartPolicy"] == "Always")
}

pub(crate) fn all_containers(template: &Value) -> impl Iterator<Item = (String, &Value)> {
    ["containers", "initContainers"].into_iter().flat_map(|field| {
        items(&template["spec"][field]).enumerate().map(move |(at, own)| (format!("/spec/{field}/{at}"), own))
    })
}

/// Returns the user ID of a container. The capture rules treat the proxy's group like its user.
pub(crate) fn find_uid(template: &Value, container: &Value) -> Option<u32> {
    let field = |key: &str| {
        let id = container["securityContext"][key].as_u64().or(template["spec"]["securityContext"][key].as_u64());
        id.and_then(|id| u32::try_from(id).ok())
    };
    field("runAsGroup").filter(|group| *group == PROXY_ID).or(field("runAsUser"))
}

fn read_ports<'o>(object: usize, template: &'o Value, pointer: &str) -> Vec<ContainerPort<'o>> {
    let mut ports = Vec::new();
    for (field, container) in running_containers(template).filter(|(_, own)| own["name"] != "istio-proxy") {
        for (at, port) in items(&container["ports"]).enumerate() {
            let is_tcp = matches!(text(&port["protocol"]), "" | "TCP");
            if let Some(number) = port_number(&port["containerPort"]).filter(|_| is_tcp && ports.len() < MAX_PORTS) {
                let place = Place::new(object, &format!("{pointer}{field}/ports/{at}"));
                ports.push(ContainerPort { number, name: text(&port["name"]), container, place });
            }
        }
    }
    ports
}

pub(crate) fn locate(object: &SourceObject, pointer: &str, text_line: Option<usize>) -> ManifestPlace {
    let file = match &object.place {
        FactsLocation::Stdin => "-".to_owned(),
        other @ FactsLocation::Path(_) => tracer_text::message(&other.to_string()).into_owned(),
    };
    let line = text_line.map_or_else(|| object.line_of(pointer), |line| object.line_in_text(pointer, line));
    ManifestPlace { file, line, template: object.template().map(|path| tracer_text::message(path).into_owned()) }
}

pub(crate) fn describe_object(object: &SourceObject) -> String {
    let (kind, name) = (tracer_text::phrase(object.kind()), tracer_text::object_name(object.name()));
    let is_cluster_scoped =
        kind.ends_with("Configuration") || matches!(&*kind, "APIService" | "CustomResourceDefinition");
    match object.namespace() {
        namespace if namespace.is_empty() || is_cluster_scoped => format!("{kind} {name}"),
        namespace => format!("{kind} {}/{name}", tracer_text::object_name(namespace)),
    }
}

/// Returns the items of a list, and none for any other value.
pub(crate) fn items(value: &Value) -> std::slice::Iter<'_, Value> {
    value.as_array().map_or(&[][..], Vec::as_slice).iter()
}

/// Returns the text of a string, and an empty one for any other value.
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns the port in a number or a string.
pub(crate) fn port_number(value: &Value) -> Option<u16> {
    let number = value.as_u64().or_else(|| value.as_str()?.parse().ok())?;
    u16::try_from(number).ok().filter(|port| *port != 0)
}

/// Escapes a key for a JSON pointer.
pub(crate) fn escape_key(key: &str) -> String {
    key.replace('~', "~0").replace('/', "~1")
}

pub(crate) fn pod_ip(pod: &Pod) -> IpAddr {
    pod.ips.first().copied().unwrap_or(IpAddr::from([0; 4]))
}

pub(crate) fn describe_workload(pod: &Pod) -> String {
    format!("{} {}/{}", pod.workload.kind, pod.key.namespace, pod.workload.name)
}

/// Returns the path and the tag of an image.
pub(crate) fn split_image(container: &Value) -> (&str, &str) {
    let image = text(&container["image"]).split('@').next().unwrap_or_default();
    image.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).unwrap_or((image, ""))
}

pub(crate) fn is_monitor(object: &SourceObject) -> bool {
    matches!(object.kind(), "PodMonitor" | "ServiceMonitor" | "VMPodScrape" | "VMServiceScrape" | "PodMonitoring")
}
