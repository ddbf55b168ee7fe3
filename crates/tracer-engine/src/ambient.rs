//! Names the failures of ambient mode's own agents (`docs/ambient.md#enrolment`). The kernel shows that no ztunnel took
//! a connection, and the objects show why.

use crate::classify::Classification;
use crate::flow::FlowView;
use crate::record::{EvidenceKind, Failure, FlowRecord, LegKind};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tracer_istio::mesh::enrolment::{self, AgentState, NodeAgent};
use tracer_istio::mesh::facts::{Enrolment, Pod};
use tracer_istio::mesh::index::Index;
use tracer_istio::mesh::network_policy::{WireConnection, WireEnd};
use tracer_istio::net::{Endpoint, Ktime};
use tracer_istio::timeline::{PodEventKind, Timeline};
use tracer_istio::verdict::{Cause, Causes, Reason, Symptom, Verdict};
use tracer_istio::walk::outcome::Component;

/// How long the kubelet and istio-cni may take to write what has happened on their node.
const STATUS_DELAY: Duration = Duration::from_secs(5);

/// A connect with its verdict.
struct Connect<'a> {
    verdict: &'a Verdict,
    ended_at: Option<Component>,
    from: IpAddr,
    to: Endpoint,
    at: Ktime,
}

impl Connect<'_> {
    /// Returns the pods in ambient mode that may have refused the connect, where their ztunnel should listen.
    fn find_refusing(&self, index: &Index) -> Vec<Arc<Pod>> {
        let mut pods: Vec<Arc<Pod>> = match (self.verdict.reason, self.verdict.cause(), self.ended_at) {
            (Some(Reason::Refused), Some(Cause::SidecarNotReady), _) => {
                index.pod_at(self.from, self.at).into_iter().cloned().collect()
            }
            (Some(Reason::Refused), None, Some(Component::DestinationProxy)) => {
                let connections = WireConnection::find_direct(index, &WireEnd::Unresolved, self.to, self.at);
                connections.iter().filter_map(|connection| connection.to.pod()).cloned().collect()
            }
            _ => return Vec::new(),
        };
        let is_ambient = |pod: &Pod| matches!(*pod.enrolment, Enrolment::Ambient(_));
        // A pod that stops or leaves the mesh loses its listeners in due order.
        pods.retain(|pod| {
            let latest = index.known_pod(&pod.key).filter(|latest| latest.uid == pod.uid);
            is_ambient(pod) && latest.is_some_and(|own| is_ambient(own) && !own.gone && !own.is_terminating())
        });
        pods
    }
}

/// Returns the time until which the flow must wait for the objects, and corrects a verdict that they have overtaken.
pub(crate) fn await_status(
    index: &Index,
    timeline: &Timeline,
    flow: &FlowView<'_>,
    result: &mut Classification,
) -> Option<Ktime> {
    let at = flow.root.started_at();
    let is_lost = result.verdict.causes.contains(&Cause::RedirectionLost);
    if is_lost || result.symptom == Some(Symptom::ZtunnelBypassed) {
        let socket = &flow.primary_socket()?.socket;
        let ends = [socket.local.ip, socket.remote.ip, flow.endpoint_address().unwrap_or(socket.remote.ip)];
        let mut events = timeline.pod_events(at.before(STATUS_DELAY));
        if !events.any(|own| own.kind == PodEventKind::Enrolled && ends.iter().any(|ip| own.pod.ips.contains(ip))) {
            return Some(at + STATUS_DELAY);
        }
        // The connection is older than its pod's capture.
        result.symptom = None;
        result.evidence.retain(|line| line.kind != EvidenceKind::Bypass);
        let lost = result.verdict.causes.iter_mut().filter(|cause| **cause == Cause::RedirectionLost);
        lost.for_each(|cause| *cause = Cause::NotCaptured);
        return None;
    }
    let client = &flow.root.client.as_ref().filter(|_| result.verdict.reason == Some(Reason::Refused))?.socket;
    let to = flow.upstream.last().and_then(|leg| leg.client.as_ref()).map_or(client.remote, |own| own.socket.remote);
    let connect = Connect { verdict: &result.verdict, ended_at: result.ended_at, from: client.local.ip, to, at };
    let pods = connect.find_refusing(index);
    (!pods.is_empty() && pods.iter().all(|pod| enrolment::find_fault(index, pod).is_none()))
        .then_some(at + STATUS_DELAY)
}

/// Changes the verdict of a connect that a pod in ambient mode has refused.
pub(crate) fn judge_refusal(index: &Index, timeline: &Timeline, record: &mut FlowRecord) {
    if record.verdict.reason != Some(Reason::Refused) {
        return;
    }
    let (at, called) = (record.simulation.as_of, Endpoint::new(record.server.ip, record.server.port));
    let upstream = record.legs.iter().rev().find(|leg| leg.kind == LegKind::Upstream).map(|leg| leg.server);
    let server = record.failure.as_ref().and_then(|own| index.known_pod(&own.server_pod.as_ref()?.pod)?.ips.first());
    let to = upstream.or(server.map(|ip| Endpoint { ip: *ip, ..called })).unwrap_or(called);
    let connect = Connect { verdict: &record.verdict, ended_at: record.ended_at, from: record.client.ip, to, at };
    let pods = connect.find_refusing(index);
    let has_restarted = |pod: &Pod| {
        let mut events = timeline.pod_events(at.before(STATUS_DELAY)).filter(|own| own.kind != PodEventKind::Unready);
        events.any(|own| own.pod.node == pod.node && NodeAgent::of(&own.pod) == Some(NodeAgent::Ztunnel))
    };
    let find_cause = |pod: &Pod| enrolment::find_fault(index, pod).or(has_restarted(pod).then_some(Cause::ZtunnelDown));
    let (pod, cause) = match (pods.iter().find_map(|pod| Some((pod, find_cause(pod)?))), &pods[..]) {
        (_, []) => return,
        (Some((pod, cause)), _) => (Some(pod), Some(cause)),
        (None, [pod]) => {
            let runs = !matches!(index.find_agent(NodeAgent::Ztunnel, &pod.node), AgentState::Unknown);
            (Some(pod), runs.then_some(Cause::RedirectionLost))
        }
        (None, _) => (None, None),
    };
    (record.verdict.reason, record.verdict.causes) = (Some(Reason::ZtunnelNotServing), Causes::from_iter(cause));
    if let Some(pod) = pod {
        let is_back = cause == Some(Cause::ZtunnelDown) && enrolment::find_fault(index, pod).is_none();
        let restart = if is_back { " Its ztunnel has stopped or started at that time." } else { "" };
        let failure = record.failure.get_or_insert_with(|| Box::new(Failure::without_answer(at)));
        failure.details = enrolment::describe(index, pod) + restart;
    }
}
