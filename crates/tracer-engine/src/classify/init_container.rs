//! Recognizes the calls of an init container that runs before the capture rules of its pod exist. Without istio-cni
//! and native sidecars, that is the usual order, because the injector adds `istio-init` after the pod's own containers.

use crate::flow::FlowView;
use tracer_istio::mesh::capture::check_outbound;
use tracer_istio::mesh::facts::{Enrolment, Pod};
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Ktime;

/// Returns the pod with its latest status. The owner of an address can be an earlier version.
pub(super) fn latest_version<'a>(index: &'a Index, pod: &'a Pod) -> &'a Pod {
    index.known_pod(&pod.key).filter(|latest| latest.uid == pod.uid).map_or(pod, AsRef::as_ref)
}

/// Returns whether such an init container of `pod` opened this flow, which the pod's rules would otherwise capture.
pub(super) fn is_before_capture(index: &Index, flow: &FlowView<'_>, pod: &Pod, uid: Option<u32>, as_of: Ktime) -> bool {
    let (Enrolment::Sidecar(proxy), Some(client)) = (&*pod.enrolment, &flow.root.client) else { return false };
    if pod.template.early_init_containers.iter().all(|container| container.is_captured)
        || flow.is_captured()
        || client.adopted
        || check_outbound(pod, &proxy.capture, uid, client.socket.remote).is_err()
    {
        return false;
    }
    let pod = latest_version(index, pod);
    // A short init container can end before any status shows it. Its connections are the only ones of a starting pod
    // that open without the sidecar.
    let is_starting = || !pod.ready || index.is_recently_assigned(client.socket.local.ip, as_of);
    pod.running_early_init_container().is_some_and(|container| !container.is_captured)
        || client.established_at.is_some() && flow.events_lost == 0 && is_starting()
}
