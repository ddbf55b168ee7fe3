//! Turns a classified flow into its record.

use super::calls::{Calls, find_cluster_port, ports_in_policies};
use super::candidates::{CandidateOutcome, Candidates};
use super::end_component::end_component;
use super::traffic::{traffic_between, traffic_of_flow};
use super::{late_facts, success, tunnelled};
use crate::evidence::{EvidenceList, NO_SOCKET, arrival_port, has_non_http_answer};
use crate::flow::{
    ConnectionDrops, FlowView, Leg, LegSocket, ReportedVerdict, Side, SocketRole, is_inbound_passthrough,
};
use crate::record::{
    Attribution, DataplaneMode, DropSummary, EvidenceKind, EvidenceLine, Failure, FlowId, FlowOutcome, FlowRecord,
    GatewayVisit, LegKind, LegRecord, Party, Reporter, ResetBy, SeenFrom, Simulation, VerdictScope,
};
use crate::socket::{ConnectError, Payload};
use smallvec::SmallVec;
use std::net::Ipv4Addr;
use std::sync::Arc;
use tracer_istio::explain::find_revision_caveat;
use tracer_istio::mesh::facts::{Enrolment, ObjectKey, Pod};
use tracer_istio::mesh::index::{AddressOwner, Index};
use tracer_istio::net::{Endpoint, HBONE_PORT, INBOUND_PORT, Ktime, Name, ZTUNNEL_MARK};
use tracer_istio::party::{called_party, chosen_service, party};
use tracer_istio::verdict::{Basis, CandidateReason, Cause, Causes, Class, Reason, Security, Symptom, Verdict};
use tracer_istio::walk::outcome::{Call, Component};

/// The verdict on a flow, with the other results that its record needs.
#[derive(Clone, Debug)]
pub struct Classification {
    pub verdict: Verdict,
    pub ended_at: Option<Component>,
    pub symptom: Option<Symptom>,
    pub reporter: Reporter,
    pub scope: VerdictScope,
    /// The Service to which the source's proxy routed the call, if all remaining candidates agree on it.
    pub service: Option<ObjectKey>,
    pub evidence: Vec<EvidenceLine>,
    pub failure: Option<Box<Failure>>,
    /// Whether the probes reported an error answer to the first request.
    pub(crate) has_error_answer: bool,
    /// The gateway that the flow reaches.
    pub gateway_pod: Option<Arc<Pod>>,
    pub gateway: Option<Box<GatewayVisit>>,
    /// The simulated calls.
    pub(super) calls: Calls,
    /// For each remaining candidate, the reason and the first cause that the simulation predicted. Deviations, such as
    /// an application that does not listen, are ignored here.
    pub(super) remaining: SmallVec<CandidateReason, 2>,
    /// The port of a call that the destination's ztunnel denied. It is set only if all remaining candidates are denials
    /// on the same port.
    pub(super) denied_port: Option<u16>,
    /// For a contradiction, the headless Service whose mutual TLS the client's sidecar seems to lack.
    pub(super) unpushed_mtls: Option<ObjectKey>,
}

impl Classification {
    pub(super) fn new(
        index: &Index,
        verdict: Verdict,
        reporter: Reporter,
        flow: &FlowView<'_>,
        evidence: &EvidenceList<'_>,
        remaining: &Candidates<'_>,
    ) -> Self {
        let root_kind = root_kind(flow);
        let (symptom, finding) = symptom(evidence, remaining).unzip();
        let line =
            |text: &str| EvidenceLine { kind: EvidenceKind::Bypass, leg: root_kind, text: text.to_owned().into() };
        Self {
            ended_at: end_component(&verdict, evidence, remaining),
            symptom,
            verdict,
            reporter,
            scope: scope(flow),
            service: chosen_service(index, remaining.iter().map(|candidate| candidate.outcome)),
            evidence: evidence
                .iter()
                .map(|piece| piece.to_line(root_kind))
                .chain(finding.flatten().map(line))
                .collect(),
            failure: None,
            has_error_answer: false,
            gateway_pod: None,
            gateway: None,
            calls: Calls::new(),
            remaining: simulated_reasons(remaining),
            denied_port: tunnelled::find_denied_port(remaining),
            unpushed_mtls: None,
        }
    }

    /// Returns whether the evidence rules out every simulated outcome.
    pub fn is_contradiction(&self) -> bool {
        self.verdict.reason == Some(Reason::FactsContradictEvidence)
    }

    /// Returns whether no simulated outcome is left. At the destination, that is no contradiction, because the
    /// simulated calls are guesses.
    pub fn fits_no_outcome(&self) -> bool {
        self.remaining.is_empty()
    }

    /// Returns the simulated call, if there is only one.
    pub(crate) fn only_call(&self) -> Option<&Call> {
        self.calls.first().filter(|_| self.calls.len() == 1)
    }

    /// Makes `call` the simulation behind the verdict. `predicted` is the verdict's reason, if the call leads to it.
    pub(crate) fn replace_simulation(&mut self, call: Call, predicted: Option<CandidateReason>) {
        (self.calls, self.remaining) = ([call].into(), predicted.into_iter().collect());
    }

    /// Adds the cause `configuration-too-new`: a proxy still used the configuration from before the last change.
    pub fn mark_configuration_too_new(&mut self) {
        self.verdict.causes.insert(0, Cause::ConfigurationTooNew);
    }

    /// Changes the verdict to `undetermined` with the reason `facts-missing`, because facts that the verdict depends on
    /// were missing. The previous reason becomes one of the verdict's candidates.
    pub fn mark_facts_missing(&mut self) {
        let Verdict { reason, ref causes, ref mut candidates, .. } = self.verdict;
        let mut candidates = std::mem::take(candidates);
        candidates.extend(reason.map(|reason| CandidateReason { reason, cause: causes.first().copied() }));
        let (class, reason) = (Class::Undetermined, Some(Reason::FactsMissing));
        self.verdict = Verdict {
            class,
            reason,
            causes: Causes::new(),
            kernel: None,
            security: Security::Unknown,
            basis: Basis::Predicted,
            candidates,
        };
    }

    /// Returns whether the verdict is `server-first-stall`: the client waits for the server to send first, while a
    /// proxy waits for the client's first bytes. Such a verdict is revised if data follows later.
    pub fn is_stall(&self) -> bool {
        self.verdict.reason == Some(Reason::ServerFirstStall)
    }

    pub fn reported_verdict(&self) -> ReportedVerdict {
        ReportedVerdict {
            reporter: self.reporter,
            class: self.verdict.class,
            reason: self.verdict.reason,
            has_record: true,
        }
    }

    /// Returns the flow's record. If this record corrects an earlier record of the flow, `revises` has the class and
    /// reason of the earlier one.
    pub fn into_record(
        mut self: Box<Self>,
        index: &Index,
        flow: &FlowView<'_>,
        at: Ktime,
        revises: Option<(Class, Option<Reason>)>,
    ) -> Box<FlowRecord> {
        let as_of = late_facts::lookup_time(index, flow);
        let inferred_port = inferred_port(index, flow, self.denied_port);
        let (client, server) = endpoints(flow, inferred_port.map(|(port, _)| port));
        let inferred_port_line = inferred_port.map(|(port, why)| EvidenceLine {
            kind: EvidenceKind::Unconfirmed,
            leg: LegKind::Inbound,
            text: format!("port {port} is inferred: {why}").into(),
        });
        let client_socket = flow.root.client.as_ref();
        let client_owner = client_socket.map(|socket| index.socket_owner(socket.socket.origin(), as_of));
        let client = party(client, client_owner.unwrap_or_else(|| index.address_owner(client.ip, as_of)), None);
        // A proxy may forward the connection to another address than the client called, for example from a Service's
        // address to a pod. The record must name the owner of the called address. So use the owner of the accepting
        // socket only if that socket has the called address.
        let accepted =
            flow.hop().and_then(|hop| hop.server.as_ref()).filter(|socket| socket.socket.local.ip == server.ip);
        let server_owner = accepted.map(|socket| index.socket_owner(socket.socket.origin(), as_of));
        let server_owner = server_owner.unwrap_or_else(|| index.address_owner(server.ip, as_of));
        let unseen_pod_line = late_facts::may_be_unseen_pod(index, flow, server.ip, server_owner).then(|| {
            let text = "no pod has this address now; a deleted pod may have had it, but --pods=on-demand sees \
                        deletions only in the namespaces that this node watches";
            EvidenceLine { kind: EvidenceKind::Unconfirmed, leg: LegKind::App, text: text.into() }
        });
        let server = called_party(index, server, server_owner, self.service.take());
        let assumption = find_assumption(index, &client, &server);
        let may_count_as_success = !matches!(self.verdict.class, Class::Rejected | Class::Undetermined);
        let is_open_error = self.verdict.class == Class::Undetermined && self.has_error_answer;
        let no_success_line = success::doubt_success(flow, self.has_error_answer, root_kind(flow))
            .filter(|_| may_count_as_success || is_open_error);
        self.evidence.extend(no_success_line);
        self.evidence.extend(inferred_port_line);
        self.evidence.extend(unseen_pod_line);
        self.evidence.extend(assumption);
        Box::new(FlowRecord {
            at,
            id: flow_id(flow),
            reporter: self.reporter,
            traffic: traffic_of_flow(flow, &self.verdict, &client, &server),
            outcome: flow_outcome(flow, &self.verdict),
            verdict: self.verdict,
            ended_at: self.ended_at,
            symptom: self.symptom,
            handshake: flow.hop().and_then(|hop| hop.handshake).or(flow.root.handshake),
            seen_from: if flow.is_adopted() { SeenFrom::Middle } else { SeenFrom::Start },
            client_unconfirmed: false,
            legs_ambiguous: flow.is_ambiguous(),
            scope: self.scope,
            revises,
            // A duration of zero means that the beginning of the connect was not seen, so the record omits it.
            connect: client_socket
                .filter(|_| self.reporter == Reporter::Source)
                .and_then(|socket| Some(socket.established_at?.since(socket.started_at)))
                .filter(|duration| !duration.is_zero()),
            bytes_sent: flow.root.bytes_from_client().unwrap_or(0),
            bytes_received: flow.root.bytes_from_server().unwrap_or(0),
            syn_retransmits: flow.retransmits(),
            legs: leg_records(flow),
            evidence: self.evidence,
            drops: drop_summaries(flow),
            events_lost: flow.events_lost,
            proxy_logs: Vec::new(),
            simulation: Simulation { as_of, calls: self.calls, remaining: self.remaining },
            failure: self.failure,
            gateway: self.gateway,
            lookup: None,
            reads_dns: false,
            client,
            server,
        })
    }
}

/// Returns a line if the mesh configuration of this flow's pods is unknown, or known only in part.
pub(crate) fn find_assumption(index: &Index, client: &Party, server: &Party) -> Option<EvidenceLine> {
    let pods = [client, server].into_iter().filter_map(|party| match &party.identity {
        Attribution::Pod(identity) if identity.mesh != DataplaneMode::None => Some(&identity.pod),
        _ => None,
    });
    pods.clone().next()?;
    let of_pods = || pods.filter_map(|key| index.known_pod(key)).find_map(|pod| find_revision_caveat(index, pod));
    index.mesh_doubts().into_iter().next().or_else(|| Some(of_pods()?.to_string())).map(assumed_line)
}

pub(super) fn assumed_line(text: String) -> EvidenceLine {
    EvidenceLine { kind: EvidenceKind::Assumed, leg: LegKind::App, text: text.into() }
}

/// Returns the record of a connection attempt without a socket on this node: the SYN came from another node and was
/// dropped here. Returns `None` if no known pod has or recently had the destination address, or if the SYN is from a
/// proxy to the application beside it.
pub(crate) fn unmatched_syn_record(
    index: &Index,
    serial: u64,
    drops: &ConnectionDrops,
    at: Ktime,
) -> Option<FlowRecord> {
    let ConnectionDrops { first, client, server, in_handshake: _, reasons } = drops;
    // A proxy's connect to the application beside it is only one leg of a flow, so it gets no record of its own.
    if is_inbound_passthrough(client.ip) {
        return None;
    }
    let is_refused = reasons.iter().all(|(reason, _)| **reason == *NO_SOCKET);
    let reason = match index.address_owner(server.ip, *first) {
        AddressOwner::Tombstone(_) => Reason::StalePodIp,
        AddressOwner::Pod(_) if !is_refused => Reason::Dropped,
        AddressOwner::Pod(pod) if pod.is_terminating() => Reason::ServerTerminating,
        AddressOwner::Pod(pod) if is_inbound_port(pod, server.port) => Reason::Refused,
        AddressOwner::Pod(_) => Reason::AppNotListening,
        _ => return None,
    };
    let is_to_proxy = index.pod_at(server.ip, *first).is_some_and(|pod| is_inbound_port(pod, server.port));
    let party_at = |endpoint: Endpoint| party(endpoint, index.address_owner(endpoint.ip, *first), None);
    let (client, server) = (party_at(*client), party_at(*server));
    let drop_line = |(reason, count): &(Name, u64)| EvidenceLine {
        kind: EvidenceKind::Dropped,
        leg: LegKind::App,
        text: format!("dropped packets of the handshake: {count} ({reason})").into(),
    };
    let unconfirmed_line = EvidenceLine {
        kind: EvidenceKind::Unconfirmed,
        leg: LegKind::App,
        text: "the client's address may be forged, because the handshake was not completed".into(),
    };
    Some(FlowRecord {
        at,
        id: FlowId(serial),
        reporter: Reporter::Destination,
        traffic: traffic_between(&client, &server),
        verdict: Verdict {
            class: reason.class(),
            reason: Some(reason),
            causes: Causes::new(),
            kernel: reasons.first().map(|(kernel, _)| kernel.clone()).filter(|_| reason == Reason::Dropped),
            security: Security::Unknown,
            basis: Basis::Observed,
            candidates: Vec::new(),
        },
        ended_at: Some(match reason {
            Reason::AppNotListening | Reason::Refused | Reason::ServerTerminating if is_to_proxy => {
                Component::DestinationProxy
            }
            Reason::AppNotListening | Reason::ServerTerminating => Component::Application,
            _ => Component::Network,
        }),
        symptom: None,
        client,
        client_unconfirmed: true,
        server,
        handshake: None,
        seen_from: SeenFrom::Start,
        legs_ambiguous: false,
        scope: VerdictScope::Connection,
        revises: None,
        outcome: if is_refused { FlowOutcome::Refused } else { FlowOutcome::Dropped },
        connect: None,
        bytes_sent: 0,
        bytes_received: 0,
        syn_retransmits: 0,
        legs: Vec::new(),
        evidence: reasons.iter().map(drop_line).chain([unconfirmed_line]).collect(),
        drops: reasons.iter().map(|(reason, count)| DropSummary { reason: reason.clone(), count: *count }).collect(),
        events_lost: 0,
        proxy_logs: Vec::new(),
        // There was no connection, so there is nothing to simulate.
        simulation: Simulation { as_of: *first, calls: SmallVec::new(), remaining: SmallVec::new() },
        failure: None,
        gateway: None,
        lookup: None,
        reads_dns: false,
    })
}

/// Returns whether the pod's proxy must listen on `port`, as on the one to which inbound connections are redirected.
fn is_inbound_port(pod: &Pod, port: u16) -> bool {
    match &*pod.enrolment {
        Enrolment::Sidecar(proxy) => proxy.capture.inbound_port == port,
        Enrolment::Ambient(_) => [INBOUND_PORT, HBONE_PORT].contains(&port),
        Enrolment::Gateway | Enrolment::None => false,
    }
}

/// Returns the flow's symptom, and the text of the finding behind it. A flow can have a symptom only if all remaining
/// candidates reach the destination's application.
fn symptom<'o>(evidence: &EvidenceList<'_>, remaining: &Candidates<'o>) -> Option<(Symptom, Option<&'o str>)> {
    let first = remaining.first().filter(|_| remaining.iter().all(CandidateOutcome::is_delivered))?;
    if has_non_http_answer(evidence) {
        return Some((Symptom::AnswerNotHttp, None));
    }
    let (symptom, text) = first.outcome.finding()?;
    let has_same = |other: &CandidateOutcome<'_>| other.outcome.finding().is_some_and(|(own, _)| own == symptom);
    remaining.iter().all(has_same).then_some((symptom, Some(text)))
}

/// Returns the reasons and causes of the simulated outcomes, without the deviations from them.
fn simulated_reasons(remaining: &Candidates<'_>) -> SmallVec<CandidateReason, 2> {
    let mut reasons = SmallVec::new();
    for candidate in remaining {
        let outcome = candidate.outcome;
        let reason = CandidateReason { reason: outcome.reason, cause: outcome.causes.first().copied() };
        if !reasons.contains(&reason) {
            reasons.push(reason);
        }
    }
    reasons
}

fn flow_id(flow: &FlowView<'_>) -> FlowId {
    FlowId(flow.root.key().serial())
}

/// Returns the kind of the flow's first leg (`FlowView::root`). This is normally `app`. If the first socket that was
/// seen belongs to the destination's proxy, the kind is `inbound` or `local`.
fn root_kind(flow: &FlowView<'_>) -> LegKind {
    match (&flow.root.client, &flow.root.server) {
        (Some(client), _) if client.role == SocketRole::Local => LegKind::Local,
        (None, Some(server)) if server.role == SocketRole::Inbound => LegKind::Inbound,
        _ => LegKind::App,
    }
}

fn scope(flow: &FlowView<'_>) -> VerdictScope {
    let forwarded = flow.local.iter().rev().find_map(|leg| leg.first_from_client());
    let payloads = [flow.root.first_from_client(), forwarded].into_iter().flatten();
    let mut requests = payloads.filter(|first| matches!(first.payload, Payload::Http1 { .. } | Payload::Http2 { .. }));
    if requests.next().is_some() { VerdictScope::FirstRequest } else { VerdictScope::Connection }
}

/// Infers the destination port of a flow that was seen only at the destination's proxy. Normally, the proxy's connect
/// to the application shows this port. If the proxy reuses an open connection, there is no such connect. The port can
/// then be inferred from the cluster in the ClientHello, or if all Services of the pod have the same single target port.
///
/// With ztunnel, a missing connect can also mean that a policy denied the call. A denied call may have gone to any
/// port, even to one that no Service declares. So the Services are ignored in two cases that make a denial plausible:
/// - The flow is an unused tunnel.
/// - A policy of the pod names specific ports.
///
/// In these cases, the result is `denied_port`: the only port on which the policies deny this client.
///
/// Returns the port, and a text that explains the inference.
fn inferred_port(index: &Index, flow: &FlowView<'_>, denied_port: Option<u16>) -> Option<(u16, &'static str)> {
    let server = flow.root.server.as_ref().filter(|server| server.role == SocketRole::Inbound)?;
    if flow.root.client.is_some() || arrival_port(flow).is_some() {
        return None;
    }
    if let Some(port) = find_cluster_port(index, flow, server.socket.local.ip) {
        return Some((port, "this is the target port of the Service that the client's proxy named"));
    }
    let mut why = "the proxy reused a connection, and this is the only target port of the pod's Services";
    if server.socket.owner.mark == ZTUNNEL_MARK {
        let pod = index.pod_at(server.socket.local.ip, server.started_at)?;
        if flow.is_unused_tunnel || ports_in_policies(index, pod).next().is_some() {
            return denied_port.map(|port| (port, "this is the only port on which the policies deny the client"));
        }
        why = "this is the only target port of the pod's Services";
    }
    let ports = index.services_with_endpoint(server.socket.local.ip).filter(|(_, port, _)| !port.is_datagram());
    let mut target_ports = ports.map(|(_, _, target_port)| target_port);
    let first = target_ports.next()?;
    target_ports.all(|port| port == first).then_some((first, why))
}

/// Returns the client's address and the address that it called. If only the destination's sockets were seen, the called
/// address is unknown, and the address of the destination's pod is returned in its place.
fn endpoints(flow: &FlowView<'_>, inferred_port: Option<u16>) -> (Endpoint, Endpoint) {
    let unspecified = Endpoint::new(Ipv4Addr::UNSPECIFIED.into(), 0);
    match (&flow.root.client, &flow.root.server) {
        (Some(client), _) => (client.socket.local, client.socket.remote),
        (None, Some(server)) => {
            let port = arrival_port(flow).or(inferred_port).unwrap_or(server.socket.local.port);
            (server.socket.remote, Endpoint { port, ..server.socket.local })
        }
        (None, None) => (unspecified, unspecified),
    }
}

fn flow_outcome(flow: &FlowView<'_>, verdict: &Verdict) -> FlowOutcome {
    if verdict.cause() == Some(Cause::NoReadyEndpoint) {
        // If a Service has no ready endpoint, kube-proxy rejects each SYN with an ICMP error. The application gets the
        // error only after the second SYN, which the kernel sends one second later. Many clients give up before that,
        // so their sockets do not show the refusal.
        return FlowOutcome::Refused;
    }
    if flow.is_unused_tunnel {
        // An unused tunnel stands for a call that ztunnel did not forward. ztunnel has closed that call, although the
        // tunnel itself stays open.
        return FlowOutcome::Closed;
    }
    let failed_hop = flow.hop().filter(|hop| hop.connect_error().is_some() || hop.is_unanswered());
    // A proxy gives up its connect if its client leaves at once.
    let failed_hop = failed_hop.filter(|_| verdict.reason != Some(Reason::NoPayload));
    let by_proxy = flow.is_captured() || flow.is_from_tunnel && verdict.reason != Some(Reason::Abandoned);
    leg_outcome(failed_hop.unwrap_or(flow.root), by_proxy)
}

fn leg_outcome(leg: &Leg, by_proxy: bool) -> FlowOutcome {
    match leg.connect_error() {
        Some(error) => connect_outcome(error, by_proxy),
        None if leg.is_unanswered() => FlowOutcome::StillConnecting,
        None if leg.reset_by().is_some() => FlowOutcome::Reset,
        None if leg.closed_at().is_some() => FlowOutcome::Closed,
        None => FlowOutcome::Established,
    }
}

/// Returns the outcome of a failed connect. A proxy abandons a connect when its own timeout expires, so an abandoned
/// connect of a proxy counts as timed out.
pub(crate) fn connect_outcome(error: ConnectError, by_proxy: bool) -> FlowOutcome {
    match error {
        ConnectError::Refused | ConnectError::RefusedByIcmp => FlowOutcome::Refused,
        ConnectError::TimedOut => FlowOutcome::TimedOut,
        ConnectError::Unreachable(_) | ConnectError::Other(_) => FlowOutcome::Unreachable,
        ConnectError::Abandoned if by_proxy => FlowOutcome::TimedOut,
        ConnectError::Abandoned | ConnectError::NoLocalPort => FlowOutcome::Abandoned,
    }
}

fn leg_records(flow: &FlowView<'_>) -> Vec<LegRecord> {
    let mut records = Vec::new();
    for leg in flow.legs() {
        let reset_by = leg.reset_by().map(|side| match side {
            Side::Client => ResetBy::Client,
            Side::Server => ResetBy::Server,
        });
        let by_proxy = leg.client.as_ref().is_some_and(|client| client.role != SocketRole::App);
        let outcome = leg_outcome(leg, by_proxy);
        let mut add = |kind: LegKind, client: Endpoint, server: Endpoint| {
            records.push(LegRecord { kind, client, server, outcome, reset_by });
        };
        if let Some(LegSocket { socket, role, .. }) = &leg.client {
            add(leg_kind(*role, flow, leg), socket.local, socket.remote);
        }
        let is_shown = |server: &&LegSocket| server.role != SocketRole::Accepted || leg.client.is_none();
        if let Some(LegSocket { socket, role, .. }) = leg.server.as_ref().filter(is_shown) {
            add(leg_kind(*role, flow, leg), socket.remote, socket.local);
        }
    }
    records
}

fn leg_kind(role: SocketRole, flow: &FlowView<'_>, leg: &Leg) -> LegKind {
    match role {
        SocketRole::Capture | SocketRole::Dns => LegKind::Capture,
        SocketRole::Inbound => LegKind::Inbound,
        SocketRole::Local => LegKind::Local,
        SocketRole::Proxy if leg.key() != flow.root.key() => LegKind::Upstream,
        SocketRole::App | SocketRole::Proxy | SocketRole::Accepted => LegKind::App,
    }
}

fn drop_summaries(flow: &FlowView<'_>) -> Vec<DropSummary> {
    let mut summaries: Vec<DropSummary> = Vec::new();
    for (reason, count) in flow.dropped.iter().flat_map(|(_, drops)| &drops.reasons) {
        match summaries.iter_mut().find(|summary| summary.reason == *reason) {
            Some(summary) => summary.count += count,
            None => summaries.push(DropSummary { reason: reason.clone(), count: *count }),
        }
    }
    summaries
}
