//! What the derivation has assumed, as sentences for an answer.

use super::{DerivedPod, InvalidWorkload, WorkloadManifest};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use tracer_istio::assumed::PLACEHOLDERS;
use tracer_istio::mesh::facts::{Enrolment, ObjectKey, Selection};

/// The largest number of objects that one sentence names.
const MAX_NAMED: usize = 3;

/// The facts that were derived and not read.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Assumptions {
    /// The workloads from which no pod could be derived.
    pub invalid: Vec<InvalidWorkload>,
    /// For each derived pod, the sentences about it.
    pods: HashMap<ObjectKey, Vec<String>>,
    workloads: BTreeSet<String>,
    of_injector: BTreeSet<&'static str>,
    pub(super) has_cluster_ips: bool,
    /// The Services with endpoints that come from their selectors.
    pub(super) selected_services: BTreeSet<ObjectKey>,
    /// The Services without endpoints in facts that have no EndpointSlices, and whether each has a selector.
    pub(super) empty_services: BTreeMap<ObjectKey, bool>,
}

impl Assumptions {
    pub(super) fn add_pod(&mut self, manifest: &WorkloadManifest, derived: &DerivedPod) {
        let workload = format!("{} {}", manifest.kind, manifest.key);
        let mut sentences = vec![format!("assumed: {workload} runs with {}", derived.enrolment)];
        if let Enrolment::Sidecar(proxy) = &*derived.pod.enrolment
            && (proxy.capture.include_outbound_ranges != Selection::All
                || !proxy.capture.exclude_outbound_ranges.is_empty())
        {
            sentences.push(format!(
                "assumed: the cluster's addresses are among the outbound IP ranges that the sidecar of {workload} captures"
            ));
        }
        sentences.extend(derived.assumed.iter().map(ToString::to_string));
        self.of_injector.extend(&derived.assumed);
        self.pods.insert(derived.pod.key.clone(), sentences);
        self.workloads.insert(workload);
    }

    /// Returns whether this pod comes from a manifest.
    pub fn is_derived(&self, pod: &ObjectKey) -> bool {
        self.pods.contains_key(pod)
    }

    /// Returns the sentences about one pod. There are none for a pod that was among the facts.
    pub fn describe_pod(&self, pod: &ObjectKey) -> &[String] {
        self.pods.get(pod).map_or(&[], Vec::as_slice)
    }

    /// Returns the sentences for the answer about one call. `pods` are its client and its possible destinations, and
    /// `service` is the Service that it calls. `is_address_assumed` says whether the called address is a placeholder.
    pub fn describe_call(
        &self,
        pods: &[ObjectKey],
        service: Option<&ObjectKey>,
        is_address_assumed: bool,
    ) -> Vec<String> {
        let mut sentences: Vec<String> = Vec::new();
        for sentence in pods.iter().flat_map(|pod| self.describe_pod(pod)) {
            if !sentences.contains(sentence) {
                sentences.push(sentence.clone());
            }
        }
        if is_address_assumed || !sentences.is_empty() {
            sentences.extend(self.describe_addresses());
        }
        // A call to a pod's address depends on all Services of the pod.
        let namespaces: BTreeSet<_> = pods.iter().chain(service).map(|key| &key.namespace).collect();
        let mut selected: Vec<&ObjectKey> =
            service.filter(|key| self.selected_services.contains(key)).into_iter().collect();
        if selected.is_empty() {
            selected = self.selected_services.iter().filter(|key| namespaces.contains(&key.namespace)).collect();
        }
        sentences.extend(describe_selected(selected.into_iter()));
        sentences.extend(service.and_then(|key| Some(describe_empty(key, *self.empty_services.get(key)?))));
        sentences
    }

    /// Returns the sentences for an answer about many calls.
    pub fn summarize(&self) -> Vec<String> {
        let workloads = name_some(self.workloads.iter()).map(|names| {
            format!("assumed: the pods of {names} follow from their templates and their namespaces' labels")
        });
        let empty = name_some(self.empty_services.keys())
            .map(|names| format!("assumed: Service {names} has no endpoints; add EndpointSlices or pods to the facts"));
        let selected = describe_selected(self.selected_services.iter());
        [workloads, self.describe_addresses(), selected, empty]
            .into_iter()
            .flatten()
            .chain(self.of_injector.iter().map(ToString::to_string))
            .collect()
    }

    fn describe_addresses(&self) -> Option<String> {
        let what = match (self.pods.is_empty(), self.has_cluster_ips) {
            (true, false) => return None,
            (true, true) => "Services without a clusterIP",
            (false, false) => "pods from manifests are ready, and",
            (false, true) => "pods from manifests are ready; they and Services without a clusterIP",
        };
        Some(format!("assumed: {what} have placeholders for addresses (in JSON, from {PLACEHOLDERS})"))
    }
}

fn describe_selected<'k>(services: impl ExactSizeIterator<Item = &'k ObjectKey>) -> Option<String> {
    let names = name_some(services)?;
    Some(format!(
        "assumed: the endpoints of Service {names} are the selected pods, because no EndpointSlice lists them"
    ))
}

fn describe_empty(service: &ObjectKey, has_selector: bool) -> String {
    let why = if has_selector { "no pod or workload that it selects" } else { "no Endpoints for it" };
    format!("assumed: Service {service} has no endpoints, because the facts have no EndpointSlices and {why}")
}

/// Returns `a, b, c and 2 more`, or `None` if there are no items.
fn name_some(items: impl ExactSizeIterator<Item = impl ToString>) -> Option<String> {
    let more = items.len().saturating_sub(MAX_NAMED);
    let names = items.take(MAX_NAMED).map(|item| item.to_string()).collect::<Vec<_>>().join(", ");
    (!names.is_empty()).then(|| if more == 0 { names } else { format!("{names} and {more} more") })
}
