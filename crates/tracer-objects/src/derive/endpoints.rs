//! Adds the EndpointSlices that the facts lack: from the selector of a Service, or from its `Endpoints` object.

use super::Assumptions;
use crate::IstioInstallation;
use crate::lower::lower;
use crate::object::{ClusterEvent, ObjectKind};
use serde_json::{Value, json};
use tracer_istio::mesh::facts::{Delta, Fact, Kind, ObjectKey};
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Ktime;

pub(super) fn is_endpoints(object: &Value) -> bool {
    object["kind"] == "Endpoints" && object["apiVersion"] == "v1"
}

/// Adds the missing slices. `listed` has the `Endpoints` objects.
pub(super) fn add_slices(index: &mut Index, at: Ktime, listed: &[&Value], assumptions: &mut Assumptions) {
    let had_slices = index.count_objects(Kind::EndpointSlice) > 0;
    for endpoints in listed {
        let name = |field: &str| tracer_text::object_name(endpoints["metadata"][field].as_str().unwrap_or_default());
        let key = ObjectKey { namespace: name("namespace"), name: name("name") };
        if index.service(&key).is_some() && !index.has_endpoint_slices(&key) {
            for delta in mirror_endpoints(&key, endpoints) {
                index.apply(at, &delta);
            }
        }
    }
    for (service, slices) in index.write_missing_slices(|pod| assumptions.is_derived(pod)) {
        let selects = index.service(&service).is_some_and(|service| !service.selector.is_empty());
        if !slices.is_empty() {
            assumptions.selected_services.insert(service);
        } else if !had_slices {
            assumptions.empty_services.insert(service, selects);
        }
        for slice in slices {
            index.apply(at, &Delta::Upsert(Box::new(Fact::EndpointSlice(slice))));
        }
    }
}

/// Returns one slice for each subset, as the EndpointSlice mirroring controller does.
fn mirror_endpoints(service: &ObjectKey, endpoints: &Value) -> Vec<Delta> {
    let subsets = endpoints["subsets"].as_array().into_iter().flatten().enumerate();
    let mirror = |(number, subset): (usize, &Value)| {
        let with_readiness = |field: &str, ready: bool| {
            let conditions = json!({"ready": ready, "terminating": false});
            subset[field].as_array().into_iter().flatten().map(move |address| {
                json!({"addresses": [address["ip"]], "conditions": conditions, "targetRef": address["targetRef"]})
            })
        };
        let all: Vec<Value> =
            with_readiness("addresses", true).chain(with_readiness("notReadyAddresses", false)).collect();
        let ObjectKey { namespace, name } = service;
        let labels = json!({"kubernetes.io/service-name": name.as_str()});
        let metadata =
            json!({"namespace": namespace.as_str(), "name": format!("{name}-mirrored-{number}"), "labels": labels});
        let slice = json!({"metadata": metadata, "endpoints": all, "ports": subset["ports"]});
        let slice = ObjectKind::EndpointSlice.decode_valid_values(slice).ok()?;
        lower(&ClusterEvent::Applied(Box::new(slice)), &IstioInstallation::default()).ok()?
    };
    subsets.filter_map(mirror).collect()
}
