//! Finds the pods or the Service that a name stands for among the facts.

use super::{NameKind, NameReading, ObjectName, did_you_mean, list_choices, near_matches};
use std::cell::OnceCell;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use tracer_istio::mesh::facts::{Kind, ObjectKey, Pod};
use tracer_istio::mesh::index::Index;
use tracer_istio::mesh::registry::RegistryService;
use tracer_istio::net::Name;

/// The settings with which the names in questions are looked up.
#[derive(Debug, Default)]
pub struct NameScope {
    /// The value of `-n`. Without it, a name needs no namespace if it is unique.
    pub namespace: Option<String>,
    /// The namespace of kubectl's context. It decides if a name exists in several namespaces.
    pub context_namespace: Option<String>,
    /// The advice for a client that is not among the facts.
    pub missing_pod_hint: &'static str,
    pub directory: PodDirectory,
}

/// The keys of all pods and Services, so that a batch does not search all pods for each question. The first look-up
/// fills it. A later look-up skips objects that were removed meanwhile, and misses those that were added.
#[derive(Debug, Default)]
pub struct PodDirectory(OnceCell<DirectoryKeys>);

#[derive(Debug, Default)]
struct DirectoryKeys {
    /// Each pod is listed under its own name, and under the names of its workload and its direct owner.
    pods_by_name: HashMap<Name, Vec<ObjectKey>>,
    pods_by_namespace: HashMap<Name, Vec<ObjectKey>>,
    services_by_name: HashMap<Name, Vec<ObjectKey>>,
    namespaces: HashSet<Name>,
}

/// A pod, a workload or a Service among the facts.
#[derive(Debug)]
pub(crate) struct FoundObject<'a> {
    pub(crate) key: ObjectKey,
    pub(crate) kind: Name,
    /// The pods that run, in the order of their names. A pod that was named itself is listed even if it has ended.
    pub(crate) pods: Vec<&'a Arc<Pod>>,
    pub(crate) service: Option<&'a Arc<RegistryService>>,
}

impl NameScope {
    /// Returns the pods that `--from` names. As in `kubectl exec`, a Service stands for the pods that it selects.
    pub(crate) fn find_clients<'a>(&self, index: &'a Index, name: &ObjectName) -> Result<FoundObject<'a>, String> {
        let found = match self.find(index, name, false)? {
            None => self.find(index, name, true)?,
            found => found,
        };
        match found {
            Some(found) if found.pods.is_empty() => Err(format!("{} has no running pod", found.describe())),
            Some(found) => Ok(found),
            None => Err(self.describe_missing(index, name, self.missing_pod_hint)),
        }
    }

    /// Returns the object with this name, and fails if there are several. A name without a kind stands for a Service
    /// only if `may_be_service` is set.
    pub(crate) fn find<'a>(
        &self,
        index: &'a Index,
        name: &ObjectName,
        may_be_service: bool,
    ) -> Result<Option<FoundObject<'a>>, String> {
        let name = name.clone().in_namespace(self.namespace.as_deref());
        // `namespace/pod` always names this pod, whatever else has the same name.
        if let Some(NameReading { kind: None, namespace: Some(namespace), name }) = name.readings().first()
            && let Some(pod) =
                index.pod(&ObjectKey { namespace: namespace.as_str().into(), name: name.as_str().into() })
        {
            return Ok(Some(FoundObject::of_pod(pod)));
        }
        let mut found = BTreeMap::new();
        for reading in name.readings() {
            let services = (may_be_service || reading.kind.is_some()).then(|| self.find_services(index, reading));
            for object in self.find_pods(index, reading).into_iter().chain(services.into_iter().flatten()) {
                found.insert(object.full_name(), object);
            }
        }
        let is_in_context = |object: &FoundObject<'_>| self.context_namespace.as_deref() == Some(&object.key.namespace);
        if found.values().any(is_in_context) {
            found.retain(|_, object| is_in_context(object));
        }
        if found.len() > 1 {
            let choices: Vec<_> = found.into_keys().collect();
            return Err(format!("{name} is ambiguous; choose one of {}", list_choices(&choices)));
        }
        Ok(found.into_values().next())
    }

    /// Returns the error for a name that matches nothing, with near matches or else with `hint`.
    pub(crate) fn describe_missing(&self, index: &Index, name: &ObjectName, hint: &str) -> String {
        let name = name.clone().in_namespace(self.namespace.as_deref());
        let pods = self.keys(index).pods_by_namespace.values().flatten().filter_map(|key| index.known_pod(key));
        let known = pods.flat_map(|pod| [&pod.workload.name, &pod.key.name].map(|name| (&*pod.key.namespace, &**name)));
        let advice = did_you_mean(&near_matches(&name, known)).unwrap_or_else(|| hint.to_owned());
        let kind = name.readings().iter().filter(|_| name.to_string().contains('/')).find_map(|reading| reading.kind);
        let flag = self.namespace.as_deref().filter(|own| name.readings().iter().any(|reading| is_in(reading, own)));
        let place = flag.map_or_default(|namespace| format!(" of namespace {namespace}"));
        let subject = if kind.is_some() { name.to_string() } else { format!("pod {name}") };
        format!("{subject} is not among the facts{place}{}{advice}", if advice.is_empty() { "" } else { "; " })
    }

    /// Returns the running pods that a Service selects.
    pub(crate) fn find_selected<'a>(&self, index: &'a Index, service: &RegistryService) -> Vec<&'a Arc<Pod>> {
        let keys = self.keys(index).pods_by_namespace.get(&service.key.namespace).into_iter().flatten();
        let is_selected = |pod: &&Arc<Pod>| !service.selector.is_empty() && service.selector.selects(&pod.labels);
        keep_running(keys.filter_map(|key| index.known_pod(key)).filter(is_selected).collect())
    }

    /// Returns the namespace and the name of each Service.
    pub(crate) fn service_names<'s>(&'s self, index: &Index) -> impl Iterator<Item = (&'s str, &'s str)> + use<'s> {
        self.keys(index).services_by_name.values().flatten().map(|key| (&*key.namespace, &*key.name))
    }

    pub(crate) fn has_namespace(&self, index: &Index, name: &str) -> bool {
        index.namespace(name).is_some() || self.keys(index).namespaces.contains(name)
    }

    fn find_pods<'a>(&self, index: &'a Index, reading: &NameReading) -> Vec<FoundObject<'a>> {
        let keys = self.keys(index).pods_by_name.get(reading.name.as_str()).into_iter().flatten();
        let mut found = Vec::new();
        let mut workloads: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for pod in keys.filter_map(|key| index.known_pod(key)) {
            let (namespace, workload) = (&pod.key.namespace, &pod.workload);
            let is_owner = |(kind, name): &(&str, &str)| {
                reading.kind.is_some() && reading.is_workload(namespace, Some(kind), name)
            };
            if reading.is_pod(namespace, &pod.key.name) {
                found.push(FoundObject::of_pod(pod));
            } else if reading.is_workload(namespace, Some(&workload.kind), &workload.name) {
                workloads.entry((namespace, &*workload.kind)).or_default().push(pod);
            } else if let Some((kind, _)) = direct_owner(pod).filter(is_owner) {
                workloads.entry((namespace, kind)).or_default().push(pod);
            }
        }
        found.extend(workloads.into_iter().map(|((namespace, kind), pods)| FoundObject {
            key: ObjectKey { namespace: namespace.clone(), name: reading.name.as_str().into() },
            kind: kind.into(),
            pods: keep_running(pods),
            service: None,
        }));
        found
    }

    fn find_services<'a>(&self, index: &'a Index, reading: &NameReading) -> Vec<FoundObject<'a>> {
        let keys = self.keys(index).services_by_name.get(reading.name.as_str()).into_iter().flatten();
        let services = keys.filter(|key| reading.is_service(&key.namespace, &key.name));
        let to_found = |service: &'a Arc<RegistryService>| FoundObject {
            key: service.key.clone(),
            kind: "Service".into(),
            pods: self.find_selected(index, service),
            service: Some(service),
        };
        services.filter_map(|key| index.service(key)).map(to_found).collect()
    }

    fn keys(&self, index: &Index) -> &DirectoryKeys {
        self.directory.0.get_or_init(|| {
            let mut keys = DirectoryKeys::default();
            for pod in index.keys(Kind::Pod).iter().filter_map(|key| index.known_pod(key)) {
                let workload = (pod.workload.name != pod.key.name).then(|| pod.workload.name.clone());
                let owner =
                    direct_owner(pod).map(|(_, name)| Name::from(name)).filter(|name| *name != pod.workload.name);
                for name in [pod.key.name.clone()].into_iter().chain(workload).chain(owner) {
                    keys.pods_by_name.entry(name).or_default().push(pod.key.clone());
                }
                keys.pods_by_namespace.entry(pod.key.namespace.clone()).or_default().push(pod.key.clone());
                keys.namespaces.insert(pod.key.namespace.clone());
            }
            for key in index.keys(Kind::Service) {
                keys.namespaces.insert(key.namespace.clone());
                keys.services_by_name.entry(key.name.clone()).or_default().push(key);
            }
            keys
        })
    }
}

impl<'a> FoundObject<'a> {
    fn of_pod(pod: &'a Arc<Pod>) -> Self {
        Self { key: pod.key.clone(), kind: "Pod".into(), pods: vec![pod], service: None }
    }

    pub(crate) fn is_pod(&self) -> bool {
        self.kind == "Pod"
    }

    /// Returns a text such as `Deployment shop/web`.
    pub(crate) fn describe(&self) -> String {
        format!("{} {}", self.kind, self.key)
    }

    /// Returns a name that stands for this object alone, such as `deploy/shop/web`.
    fn full_name(&self) -> String {
        match NameKind::parse(&self.kind) {
            Some(kind) => format!("{}/{}", kind.short_name(), self.key),
            None => self.key.to_string(),
        }
    }
}

fn is_in(reading: &NameReading, namespace: &str) -> bool {
    reading.namespace.as_deref() == Some(namespace)
}

/// Returns the ReplicaSet of a Deployment's pod, or the Job of a CronJob's pod. The facts name only the workload, but
/// the name of such a pod is that of its owner with a random suffix.
fn direct_owner(pod: &Pod) -> Option<(&'static str, &str)> {
    let kind = match &*pod.workload.kind {
        "Deployment" => "ReplicaSet",
        "CronJob" => "Job",
        _ => return None,
    };
    Some((kind, pod.key.name.rsplit_once('-')?.0))
}

/// Drops the pods that have ended or have no address yet, unless there are no others: the pods of a finished Job still
/// show how its next pod will call.
fn keep_running(mut pods: Vec<&Arc<Pod>>) -> Vec<&Arc<Pod>> {
    let is_running = |pod: &&Arc<Pod>| !pod.gone && !pod.ips.is_empty();
    if pods.iter().any(is_running) {
        pods.retain(is_running);
    }
    pods.sort_by(|a, b| a.key.cmp(&b.key));
    pods
}
