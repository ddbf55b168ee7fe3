//! The traps that the simulation of a route misses: a call to the sidecar's own address, a call before the sidecar has
//! started, and a server that sends first.

use crate::mesh::capture::check_outbound;
use crate::mesh::facts::{Enrolment, InitContainer, InterceptionMode, Pod};
use crate::mesh::index::Index;
use crate::mesh::port_hints::{PodPort, server_first_by_number};
use crate::net::{Endpoint, Ktime};
use crate::verdict::sidecar_address::{cause_by_port, is_sidecar_address};
use crate::verdict::{Cause, Reason};
use crate::walk;
use crate::walk::outcome::{Call, CallSource, Circumstances, ClientBytes, Component, Outcomes, Step};

/// The end of a call that never leaves the client's pod.
pub(super) struct LocalEnd {
    pub(super) reason: Reason,
    pub(super) cause: Option<Cause>,
    pub(super) step: Step,
}

/// Returns the end of a call that fails before any proxy can route it.
pub(super) fn find_local_end(index: &Index, call: &Call, as_of: Ktime) -> Option<LocalEnd> {
    if is_sidecar_address(call.to.ip) {
        let because = "a sidecar connects to its own application from this address".to_owned();
        let step = Step::new(Component::Source, format!("{} stays in the client's pod", call.to), because);
        return Some(LocalEnd { reason: Reason::SidecarAddressDialled, cause: cause_by_port(call.to.port), step });
    }
    let (pod, container) = find_init_container(index, call, as_of)?;
    let Enrolment::Sidecar(proxy) = &*pod.enrolment else { return None };
    let is_redirected =
        container.is_captured && check_outbound(pod, &proxy.capture, call.uid.or(container.uid), call.to).is_ok();
    is_redirected.then(|| {
        let decision =
            format!("{} is redirected to port {}, where no proxy listens yet", call.to, proxy.capture.outbound_port);
        let step = Step::new(Component::Source, decision, describe_wait(pod, container));
        LocalEnd { reason: Reason::Refused, cause: Some(Cause::InitContainer), step }
    })
}

/// Returns the outcomes of a call, with their steps. The call of an init container that [`find_local_end`] lets pass
/// leaves the pod without a proxy.
pub(super) fn simulate(index: &Index, call: &Call, as_of: Ktime) -> Outcomes {
    let Some((pod, container)) = find_init_container(index, call, as_of) else {
        return walk::explain(index, call, as_of);
    };
    let because = describe_wait(pod, container);
    let circumstances = Circumstances { before_capture: true, ..call.circumstances };
    let mut outcomes = walk::explain(index, &Call { circumstances, ..call.clone() }, as_of);
    for outcome in &mut outcomes {
        if let Some(step) = outcome.steps.first_mut() {
            step.because.clone_from(&because);
        }
    }
    outcomes
}

/// Returns the init container that makes the call, if the client's sidecar has not started yet.
fn find_init_container<'a>(index: &'a Index, call: &Call, as_of: Ktime) -> Option<(&'a Pod, &'a InitContainer)> {
    let pod = match &call.from {
        CallSource::Pod(key) => index.pod(key),
        CallSource::Ip(ip) => index.pod_at(ip.to_canonical(), as_of),
    }?;
    let captures = matches!(&*pod.enrolment, Enrolment::Sidecar(proxy) if proxy.capture.mode != InterceptionMode::None);
    let assumed = || pod.template.early_init_containers.first().filter(|_| call.circumstances.before_capture);
    Some((pod, pod.running_early_init_container().or_else(assumed).filter(|_| captures && !call.to.ip.is_loopback())?))
}

fn describe_wait(pod: &Pod, container: &InitContainer) -> String {
    format!("Pod {} runs init container {}; istio-proxy starts later", pod.key, container.name)
}

/// Returns the usual protocol of the called port, if the question has a client that sends first, but the server of this
/// protocol sends first and would stall.
pub(crate) fn find_server_first_stall(index: &Index, call: &Call, as_of: Ktime) -> Option<&'static str> {
    if call.sends != ClientBytes::Other || call.request.is_none() {
        return None;
    }
    let protocol = find_server_first_protocol(index, call.to, as_of)?;
    let outcomes = walk::walk(index, &Call { sends: ClientBytes::Nothing, ..call.clone() }, as_of);
    outcomes.iter().any(|outcome| outcome.reason == Reason::ServerFirstStall).then_some(protocol)
}

/// Returns the protocol that the number or a name of the called port suggests, if its server sends first.
pub fn find_server_first_protocol(index: &Index, to: Endpoint, as_of: Ktime) -> Option<&'static str> {
    server_first_by_number(to.port).or_else(|| find_server_port(index, to, as_of)?.server_first_protocol())
}

/// Returns the port of the pod with this address, or of the first pod behind it.
pub(super) fn find_server_port(index: &Index, to: Endpoint, as_of: Ktime) -> Option<PodPort<'_>> {
    let Some((service, port)) = index.forwarded_port(index.address_owner(to.ip, as_of), to.port) else {
        return Some(PodPort::new(index, index.pod_at(to.ip, as_of)?, to.port));
    };
    index
        .endpoints(service, port, as_of)
        .iter()
        .find_map(|endpoint| Some(PodPort::new(index, endpoint.pod?, endpoint.port)))
}
