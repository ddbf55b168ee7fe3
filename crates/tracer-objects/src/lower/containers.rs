//! Lowers what a pod declares about its application: its ports, its user, and the init containers that run before its
//! sidecar. A value that Kubernetes would reject counts as unset.

use super::values::to_name;
use crate::object::{self, Annotations, Container, ContainerStatus, PodSpec, SecurityContext};
use tracer_istio::mesh::facts::InitContainer;
use tracer_istio::net::Name;

/// Returns the TCP ports of the application. Returns `None` if a container has no name: older versions wrote tapes
/// without these names, and without the ports that have no name.
pub(super) fn lower_container_ports(spec: &PodSpec) -> Option<Box<[u16]>> {
    let sidecars = spec.init_containers.iter().filter(|container| container.is_restarted());
    let own = spec.containers.iter().chain(sidecars).filter(|container| !is_istios(container));
    if own.clone().next().is_none() || own.clone().any(|container| container.name.is_empty()) {
        return None;
    }
    let ports = own.flat_map(|container| &container.ports).filter(|port| matches!(&*port.protocol, "" | "TCP"));
    let mut numbers: Vec<u16> = ports.filter_map(|port| port.container_port.try_into().ok()).collect();
    numbers.retain(|number| *number != 0);
    numbers.sort_unstable();
    numbers.dedup();
    Some(numbers.into())
}

pub(super) fn lower_scrape_port(annotations: &Annotations) -> Option<u16> {
    let is_disabled = annotations.get("prometheus.io/scrape") == Some("false");
    annotations.get("prometheus.io/port").filter(|_| !is_disabled)?.parse().ok()
}

/// Returns the init containers that run to their end before `istio-proxy` starts.
///
/// `istio-init` writes the capture rules, so the containers before it are not captured. Istio's CNI plugin writes the
/// rules before any container starts, and the pod then has `istio-validation`.
pub(super) fn lower_early_init_containers(spec: &PodSpec) -> Box<[InitContainer]> {
    let [init, validation] = Container::CAPTURE;
    if !spec.init_containers.iter().chain(&spec.containers).any(|container| container.name == Container::PROXY) {
        return Box::default();
    }
    let mut is_captured = spec.init_containers.iter().any(|container| container.name == validation);
    let mut found = Vec::new();
    for container in spec.init_containers.iter().take_while(|container| container.name != Container::PROXY) {
        is_captured |= container.name == init;
        if !is_istios(container) && !container.is_restarted() && !container.name.is_empty() {
            let uid = find_id(spec, container, |context| context.run_as_user);
            found.push(InitContainer { name: to_name(&container.name), is_captured, uid });
        }
    }
    found.into()
}

/// Returns the init container that a pending pod waits for, if it runs before the sidecar.
pub(super) fn find_initializing(object::Pod { spec, status, .. }: &object::Pod) -> Option<Name> {
    if status.phase != "Pending" {
        return None;
    }
    let has_succeeded = |name: &str| {
        let is_success =
            |status: &ContainerStatus| status.state.terminated.as_ref().is_some_and(|end| end.exit_code == 0);
        status.init_container_statuses.0.iter().any(|status| status.name == name && is_success(status))
    };
    lower_early_init_containers(spec).into_iter().map(|container| container.name).find(|name| !has_succeeded(name))
}

/// Returns the user or group ID that all of the application's containers have.
pub(super) fn lower_shared_id(spec: &PodSpec, field: fn(&SecurityContext) -> Option<i64>) -> Option<u32> {
    let own = spec.containers.iter().filter(|container| !is_istios(container));
    let mut ids = own.map(|container| find_id(spec, container, field));
    let first = ids.next()??;
    ids.all(|id| id == Some(first)).then_some(first)
}

/// Returns the container's own user or group ID, or else the pod's.
fn find_id(spec: &PodSpec, container: &Container, field: fn(&SecurityContext) -> Option<i64>) -> Option<u32> {
    field(&container.security_context).or_else(|| field(&spec.security_context))?.try_into().ok()
}

fn is_istios(container: &Container) -> bool {
    container.name == Container::PROXY || Container::CAPTURE.contains(&&*container.name)
}
