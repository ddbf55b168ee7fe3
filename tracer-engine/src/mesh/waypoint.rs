//! Waypoints: the proxies in front of pods and Services in ambient mode
//! (`serviceregistry/kube/controller/ambient/waypoints.go`).

use super::facts::{Labels, Pod};
use super::index::Index;
use super::registry::RegistryService;
use crate::net::{Endpoint, Name};
use smallvec::SmallVec;
use std::sync::Arc;

/// The kind of address that a client connects to. A waypoint serves one kind, both or neither.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum TrafficType {
    Workload,
    Service,
}

/// The waypoint in front of an address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Waypoint {
    None,
    /// The waypoint's name, and the addresses of its pods. ztunnel chooses one of these addresses. The port is 0 here,
    /// because ztunnel always connects to port 15008 (HBONE).
    Pods(Name, SmallVec<[Endpoint; 1]>),
    /// A label requests this waypoint, but none of its pods is known.
    Unknown(Name),
}

const USE_WAYPOINT: &str = "istio.io/use-waypoint";
const USE_WAYPOINT_NAMESPACE: &str = "istio.io/use-waypoint-namespace";
const WAYPOINT_FOR: &str = "istio.io/waypoint-for";
const GATEWAY_NAME: &str = "gateway.networking.k8s.io/gateway-name";

/// Returns the waypoint for connections to the pod's own address. The waypoint's label `istio.io/waypoint-for` must be
/// `workload` or `all`.
pub(crate) fn find_pod_waypoint(index: &Index, pod: &Pod) -> Waypoint {
    let namespace = &pod.key.namespace;
    let requested = requested_by_labels(&pod.labels, namespace).or_else(|| requested_by_namespace(index, namespace));
    find_waypoint(index, requested, TrafficType::Workload)
}

/// Returns the waypoint for connections to the address of a Service.
pub(crate) fn find_service_waypoint(index: &Index, service: &RegistryService) -> Waypoint {
    let namespace = &service.key.namespace;
    let own = service.waypoint.as_ref().map(|waypoint| match waypoint.split_once('/') {
        Some((namespace, name)) => (name.into(), namespace.into()),
        None => (waypoint.clone(), namespace.clone()),
    });
    find_waypoint(index, own.or_else(|| requested_by_namespace(index, namespace)), TrafficType::Service)
}

fn requested_by_namespace(index: &Index, namespace: &Name) -> Option<(Name, Name)> {
    requested_by_labels(&index.namespace(namespace)?.labels, namespace)
}

/// Returns the name and namespace of the waypoint that these labels request.
fn requested_by_labels(labels: &Labels, namespace: &Name) -> Option<(Name, Name)> {
    let name = labels.get(USE_WAYPOINT)?.clone();
    Some((name, labels.get(USE_WAYPOINT_NAMESPACE).unwrap_or(namespace).clone()))
}

fn find_waypoint(index: &Index, requested: Option<(Name, Name)>, traffic: TrafficType) -> Waypoint {
    let Some((name, namespace)) = requested.filter(|(name, _)| &**name != "none") else { return Waypoint::None };
    let belongs_to_waypoint = |pod: &&Arc<Pod>| !pod.gone && pod.labels.get(GATEWAY_NAME) == Some(&name);
    let mut pods = index.pods_in(&namespace).filter(belongs_to_waypoint).peekable();
    let Some(first) = pods.peek() else { return Waypoint::Unknown(name) };
    // All pods of a waypoint have the labels of its Gateway, so the first pod is enough.
    let is_responsible = match first.labels.get(WAYPOINT_FOR).map(|traffic| &**traffic) {
        Some("all") => true,
        Some("workload") => traffic == TrafficType::Workload,
        Some("none") => false,
        _ => traffic == TrafficType::Service,
    };
    if !is_responsible {
        return Waypoint::None;
    }
    Waypoint::Pods(name.clone(), pods.filter_map(|pod| Some(Endpoint::new(*pod.ips.first()?, 0))).collect())
}
