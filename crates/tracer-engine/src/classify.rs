//! Classifies flows in three steps (`docs/classification.md`): simulate the calls that may have caused a flow, rule out
//! the outcomes that the evidence contradicts, and name the verdict from the remaining ones.

mod calls;
mod candidates;
mod end_component;
mod gateway;
mod init_container;
mod late_facts;
mod older;
mod onward_wait;
mod partial_view;
mod predictor;
mod report;
mod responder;
mod rule_out;
mod silence;
mod success;
mod sure_denial;
mod traffic;
mod translation;
mod tunnelled;
mod unpushed_mtls;
mod unresolved;

pub(crate) use calls::{client_bytes, to_accepting_pod};
pub(crate) use candidates::lacks_ready_endpoint;
pub(crate) use gateway::{find_accepting_gateway, find_called_gateway, find_gateway};
pub(crate) use older::{find_likely_service, is_older_tls};
pub use predictor::FactsPredictor;
pub use report::Classification;
pub(crate) use report::{connect_outcome, find_assumption, unmatched_syn_record};
pub(crate) use traffic::traffic_of_connection;
pub(crate) use unpushed_mtls::{describe_unpushed, find_headless_mtls, find_plaintext_cause};
pub(crate) use unresolved::explain_unresolved;

use crate::evidence::{CollectContext, Evidence, EvidenceList, awaits_http_answer, collect};
use crate::flow::{
    FlowView, LegSocket, MAX_CONNECT_TIME, ProxyLookalike, Side, SocketRole, TunnelledEnd, is_inbound_passthrough,
    is_nodes_own_client,
};
use crate::record::Reporter;
use crate::socket::Protocol;
use calls::Calls;
use candidates::{CandidateOutcome, Candidates, Deviation, DeviationHints};
use older::LastingConnection;
use predictor::OutcomeCache;
use smallvec::SmallVec;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tracer_istio::mesh::facts::{AmbientCapture, Enrolment, Pod};
use tracer_istio::mesh::index::{AddressOwner, Index};
use tracer_istio::net::{HBONE_PORT, Ktime};
use tracer_istio::verdict::naming::{self, require_known_endpoints};
use tracer_istio::verdict::{Basis, Cause, Class, Reason, Verdict};
use tracer_istio::walk::outcome::{Call, Caveat, HopBytes, Outcome};
use translation::{Translation, Translations};

#[derive(Clone, Copy, Debug)]
pub struct ClassifierConfig {
    /// The usual time limit for a verdict, counted from the moment at which the flow's last leg was established. A flow
    /// waits longer if it may be stalled, or if an expected upstream leg is still missing.
    pub verdict_deadline: Duration,
    /// The time at which the probes were attached. For a flow that was established earlier, `verdict_deadline` is
    /// counted from this time. Attaching can take seconds, so the deadline could otherwise pass before the engine reads
    /// the flow's events.
    ///
    /// If a sidecar or an ambient pod accepted a connection before this time, the destination's side gets no record.
    pub attached: Ktime,
    /// How long an established connection must be without any payload before it counts as stalled.
    pub stall_deadline: Duration,
    /// Whether the probes read first payloads.
    pub first_bytes: bool,
    /// Whether the facts contain the pods of other nodes.
    pub pods_of_all_nodes: bool,
}

#[derive(Debug)]
pub struct Classifier {
    config: ClassifierConfig,
    cache: OutcomeCache,
    translations: Translations,
}

/// What to do with a flow now.
#[derive(Debug)]
pub enum Decision {
    /// Classify the flow again at its next event, or at the given time if no event comes before it.
    Wait(Option<Ktime>),
    /// Discard the flow for one of three reasons: it is a proxy's own connection, it is only a part of another flow, or
    /// it is a connect whose last event was lost.
    NotAFlow,
    Report(Box<Classification>),
    /// Keep the reported verdict.
    Unchanged,
}

/// How long the kubelet usually takes to report that a pod's init containers have ended.
const INIT_STATUS_DELAY: Duration = Duration::from_secs(3);

impl Classifier {
    pub fn new(config: ClassifierConfig) -> Self {
        Self { config, cache: OutcomeCache::default(), translations: Translations::default() }
    }

    /// Clears the cache of simulated outcomes if the facts changed. `at` is the time of the change.
    pub fn refresh(&mut self, index: &Index, at: Ktime) {
        self.cache.refresh(index, at);
    }

    /// Frees the simulated outcomes that a flood has left behind.
    pub fn trim(&mut self) {
        self.cache.trim();
    }

    /// Changes [`ClassifierConfig::first_bytes`].
    pub fn set_first_bytes(&mut self, first_bytes: bool) {
        self.config.first_bytes = first_bytes;
    }

    pub(crate) fn knows_other_nodes(&self) -> bool {
        self.config.pods_of_all_nodes
    }

    /// Returns a classifier with the same settings and an empty cache, for use with other facts.
    #[must_use]
    pub fn with_empty_cache(&self) -> Self {
        Self { cache: OutcomeCache::default(), translations: self.translations.clone(), ..*self }
    }

    /// Returns a predictor, which uses the facts to answer the questions of `FlowTable` about proxies and their routes.
    pub fn predictor<'a>(&'a mut self, index: &'a Index) -> FactsPredictor<'a> {
        FactsPredictor { index, cache: &mut self.cache, first_bytes: self.config.first_bytes }
    }

    /// Returns the outcomes of an observed call.
    pub(crate) fn simulate(&mut self, index: &Index, call: &Call, as_of: Ktime) -> Arc<[Outcome]> {
        self.cache.outcomes(index, call, as_of)
    }

    /// Decides whether to report the flow now, and with which verdict.
    pub fn classify(&mut self, index: &Index, flow: &FlowView<'_>, now: Ktime) -> Decision {
        if flow.is_unused_tunnel {
            return self.classify_unused_tunnel(index, flow, now);
        }
        let Some(reporter) = reporter(index, flow, self.config.attached) else { return Decision::NotAFlow };
        if flow.is_connecting() {
            let is_lost = now.since(flow.root.started_at()) >= MAX_CONNECT_TIME;
            return if is_lost { Decision::NotAFlow } else { Decision::Wait(None) };
        }
        if flow.has_provisional_verdict && is_silent(flow) {
            return Decision::Unchanged;
        }
        let next_check = late_facts::next_check(index, flow, now, self.config.pods_of_all_nodes);
        if let Some(at) = next_check.filter(|_| !flow.has_provisional_verdict) {
            return Decision::Wait(Some(at));
        }
        let has_ended = flow.primary_socket().is_some_and(LegSocket::has_ended);
        let established_at = flow.established_at().unwrap_or(flow.root.started_at());
        let deadline = established_at.max(self.config.attached) + self.config.verdict_deadline;
        let analysis = self.analyze_as(index, flow, reporter, now, has_ended || now >= deadline);
        let remaining = analysis.remaining();
        // Even if an HTTP request was not rejected, its answer may still show a symptom. So the flow waits for the
        // answer, at most until the deadline.
        let is_final =
            |reason: Reason| reason.class() == Class::Rejected || now >= deadline || !awaits_http_answer(flow);
        let is_settled = analysis.is_decided() && common_reason(&remaining).is_some_and(is_final);
        // The kubelet reports the end of an init container late. Until then, the application would be taken for it.
        let reported_at = flow.root.started_at() + INIT_STATUS_DELAY;
        if now < reported_at && analysis.hints.is_refused_in_init_container() {
            return Decision::Wait(Some(reported_at));
        }
        if has_ended && let Some(until) = analysis.find_wait_after_end(&remaining).filter(|until| now < *until) {
            return Decision::Wait(Some(until));
        }
        if has_ended || is_settled || analysis.evidence.contains(&Evidence::Silent) && !flow.may_hang_upstream() {
            return Decision::Report(analysis.classification(&remaining));
        }
        let can_stall = |candidate: &CandidateOutcome<'_>| candidate.reason() == Reason::ServerFirstStall;
        // After a loss of events, only the byte counts of the close prove the silence.
        let until_close = if flow.events_lost > 0 { silence::MAX_GREETING_WAIT } else { Duration::ZERO };
        let stalled_at = established_at + self.config.stall_deadline.max(until_close);
        if is_silent(flow) && self.config.first_bytes && now < stalled_at && remaining.iter().any(can_stall) {
            return Decision::Wait(Some(stalled_at));
        }
        if let Some(until) =
            analysis.find_wait_while_open(&remaining, self.config.first_bytes).filter(|until| now < *until)
        {
            return Decision::Wait(Some(until));
        }
        if now < deadline {
            return Decision::Wait(Some(deadline));
        }
        Decision::Report(analysis.classification(&remaining))
    }

    /// Decides whether an unused tunnel gets a record ([`FlowView::is_unused_tunnel`]). The tunnel is reported as a
    /// denied call if it is still unused at the deadline and a policy denies its client on at least one port.
    fn classify_unused_tunnel(&mut self, index: &Index, flow: &FlowView<'_>, now: Ktime) -> Decision {
        // The client is on this node, so this is a part of a flow that was left out.
        if flow.root.server.as_ref().is_some_and(|server| flow.may_lack_sockets_of(server.socket.remote.ip)) {
            return Decision::NotAFlow;
        }
        let deadline = flow.root.started_at() + self.config.verdict_deadline;
        if now < deadline {
            return Decision::Wait(Some(deadline));
        }
        if let Some(at) = late_facts::next_check(index, flow, now, self.config.pods_of_all_nodes) {
            return Decision::Wait(Some(at));
        }
        let analysis = self.analyze_as(index, flow, Reporter::Destination, now, true);
        let remaining = analysis.remaining();
        if analysis.is_decided() && common_reason(&remaining) == Some(Reason::AmbientPolicyDenied) {
            Decision::Report(analysis.classification(&remaining))
        } else {
            Decision::NotAFlow
        }
    }

    /// Classifies a flow whose SYN is unanswered. Its verdict is always `undetermined`.
    pub fn classify_connecting(
        &mut self,
        index: &Index,
        flow: &FlowView<'_>,
        now: Ktime,
    ) -> Option<Box<Classification>> {
        let analysis = self.analyze_as(index, flow, reporter(index, flow, self.config.attached)?, now, false);
        let remaining = analysis.remaining();
        // Even if all candidates are rejections, the class is `undetermined`, because the SYN may still be answered.
        let verdict = Verdict { class: Class::Undetermined, ..undetermined(&remaining, &analysis.hints) };
        Some(Box::new(Classification { verdict, ended_at: None, ..*analysis.classification(&remaining) }))
    }

    /// Classifies a flow that still lacks its record, or the revision of its stall, when the engine stops. No more events
    /// will come, so the verdict is based on the evidence so far.
    pub fn classify_last(&mut self, index: &Index, flow: &FlowView<'_>, now: Ktime) -> Option<Box<Classification>> {
        let reporter = reporter(index, flow, self.config.attached)?;
        if flow.has_provisional_verdict && is_silent(flow) || flow.is_connecting() {
            return None;
        }
        let has_ended = flow.primary_socket().is_some_and(LegSocket::has_ended);
        let analysis = self.analyze_as(index, flow, reporter, now, has_ended);
        Some(analysis.classification(&analysis.remaining()))
    }

    /// Returns the evidence and the simulated outcomes of a flow, or `None` if this node does not report the flow.
    pub fn analyze<'a, 'v>(
        &mut self,
        index: &'v Index,
        flow: &'v FlowView<'a>,
        now: Ktime,
    ) -> Option<FlowAnalysis<'a, 'v>> {
        Some(self.analyze_as(index, flow, reporter(index, flow, self.config.attached)?, now, false))
    }

    fn analyze_as<'a, 'v>(
        &mut self,
        index: &'v Index,
        flow: &'v FlowView<'a>,
        reporter: Reporter,
        now: Ktime,
        is_final: bool,
    ) -> FlowAnalysis<'a, 'v> {
        let ClassifierConfig { stall_deadline, first_bytes, .. } = self.config;
        let mut evidence = collect(flow, CollectContext { now, stall_deadline, is_final, first_bytes });
        let as_of = late_facts::lookup_time(index, flow);
        let calls = match reporter {
            Reporter::Source => {
                let upstream = flow.upstream.last().and_then(|leg| leg.client.as_ref());
                let upstream = upstream.map(|client| client.socket.remote);
                let sends = calls::first_payload(flow, &evidence);
                calls::from_source(index, flow, sends, upstream).map_or_else(Calls::new, |call| Calls::from([call]))
            }
            Reporter::Destination => calls::from_destination(index, flow, &evidence),
        };
        let outcomes: SmallVec<_, 2> = calls.iter().map(|call| self.cache.outcomes(index, call, as_of)).collect();
        responder::name_responder(index, flow, &outcomes, as_of, &mut evidence);
        if flow.root.closed_at().is_some() && !flow.root.has_server_payload() {
            let by_server = evidence.iter().any(|piece| matches!(piece, Evidence::EndedUnanswered { .. }));
            evidence.extend(tunnelled::find_end(index, flow, &outcomes, as_of, by_server).map(Evidence::Tunnelled));
        } else if tunnelled::is_failure_behind_waypoint(&evidence, &outcomes) {
            // A waypoint answered that it could not reach the endpoint. If the application refused a connection from
            // the destination's ztunnel, add this evidence. If ztunnel opened no connection to the application, add
            // nothing, because there are two explanations: a policy denied the call, or the request used an earlier
            // connection to the application.
            let end = tunnelled::find_end(index, flow, &outcomes, as_of, false);
            evidence.extend(end.filter(|end| *end == TunnelledEnd::Refused).map(Evidence::Tunnelled));
        }
        let may_time_out = onward_wait::may_time_out(flow, now);
        // A silent client may have waited for a greeting while its proxy's connect hung.
        if may_time_out && onward_wait::connects_without_payload(flow, &outcomes) {
            evidence.retain(|piece| *piece != Evidence::NoPayload);
        }
        let destination = flow.root.client.as_ref().map(|client| client.socket.remote.ip);
        let mut hints = DeviationHints::new(index, &evidence, destination, as_of);
        if let Some(client) = flow.root.client.as_ref().filter(|client| client.failure.is_some())
            && let AddressOwner::Pod(pod) = index.socket_owner(client.socket.origin(), as_of)
        {
            hints.in_init_container =
                init_container::latest_version(index, pod).running_early_init_container().is_some();
        }
        hints.ended_after_hello = flow.root.reset_by() == Some(Side::Server)
            && evidence.contains(&Evidence::AppMeshTls { continued: Some(false) });
        if flow.may_be_refused() {
            hints.add_possible_refusal();
        }
        if may_time_out {
            hints.add_possible_timeout();
        }
        // If the first payloads were not read, the byte counts still show which side sent data. The probes never read
        // the first payloads of a connection that was opened before they started.
        if !first_bytes || flow.is_adopted() {
            hints.add_byte_counts(flow.root.bytes_from_client(), flow.root.bytes_from_server());
        }
        let unanswered = flow.primary_socket().filter(|_| !flow.root.has_server_payload());
        let has_unknown_endpoint =
            unanswered.is_some_and(|socket| late_facts::has_unknown_endpoint(index, &socket.socket, as_of));
        let translation = self.translations.find(index, flow, &evidence, as_of);
        let settled = self.config.attached + self.config.verdict_deadline;
        let lasting = LastingConnection::find(index, flow, settled, now).filter(|_| first_bytes);
        FlowAnalysis {
            index,
            flow,
            reporter,
            evidence,
            hints,
            calls,
            outcomes,
            has_unknown_endpoint,
            translation,
            lasting,
        }
    }
}

/// The evidence and the simulated outcomes of one flow.
pub struct FlowAnalysis<'a, 'v> {
    index: &'v Index,
    flow: &'v FlowView<'a>,
    reporter: Reporter,
    evidence: EvidenceList<'a>,
    hints: DeviationHints,
    calls: Calls,
    /// The outcomes of each call.
    outcomes: SmallVec<Arc<[Outcome]>, 2>,
    /// Whether the facts show no owner for the client's or the server's address. Always false if the server sent
    /// payload.
    has_unknown_endpoint: bool,
    translation: Option<Translation>,
    lasting: Option<LastingConnection>,
}

impl FlowAnalysis<'_, '_> {
    /// Returns the candidates that no evidence rules out.
    fn remaining(&self) -> Candidates<'_> {
        let outcomes = self.outcomes.iter().flat_map(|outcomes| outcomes.iter());
        // A proxy begins its TLS without waiting for its client, so a silent connection between the pods has none.
        let is_hop_silent = self.flow.root.client.is_none() && self.evidence.contains(&Evidence::Silent);
        let begins_tls =
            |outcome: &Outcome| outcome.path.hop.as_ref().is_some_and(|hop| hop.begins != HopBytes::AsSent);
        let mut remaining = Candidates::new();
        for outcome in outcomes.filter(|outcome| !(is_hop_silent && begins_tls(outcome))) {
            for deviation in &self.hints.list_deviations(outcome) {
                let candidate = CandidateOutcome { outcome, deviation: *deviation };
                if !self.evidence.iter().any(|piece| rule_out::rules_out(piece, &candidate)) {
                    remaining.push(candidate);
                }
            }
        }
        if let Some(lasting) = &self.lasting {
            lasting.narrow(&mut remaining);
        }
        remaining
    }

    fn is_decided(&self) -> bool {
        self.evidence.iter().any(Evidence::is_decisive)
    }

    pub fn verdict(&self) -> Verdict {
        self.verdict_on(&self.remaining())
    }

    fn verdict_on(&self, remaining: &Candidates<'_>) -> Verdict {
        let basis = if self.is_decided() { Basis::Observed } else { Basis::Predicted };
        // If the flow was seen only at its destination, the address that the client called is unknown. The simulated
        // calls are then guesses, and the real call may not be among them. So an empty list of candidates is a
        // contradiction only if the source was seen.
        let is_contradiction = remaining.is_empty()
            && self.reporter == Reporter::Source
            && !self.outcomes.iter().all(|outcomes| outcomes.is_empty());
        if is_contradiction {
            let simulated = self.outcomes.iter().flat_map(|outcomes| outcomes.iter());
            let simulated = simulated.map(|outcome| CandidateOutcome { outcome, deviation: Deviation::None }).collect();
            return contradiction(&simulated, &self.hints);
        }
        let mut verdict = name_verdict(remaining, &self.hints, basis);
        if self.reporter == Reporter::Destination {
            verdict.causes.retain(|cause| self.is_certain_at_destination(*cause, remaining));
        }
        if let Some(translation) = &self.translation {
            verdict = translation.correct(verdict);
        }
        if let [first, others @ ..] = &verdict.candidates[..]
            && verdict.reason.is_none()
            && !others.is_empty()
            && !self.has_unknown_endpoint
            && others.iter().all(|other| other.reason.class() == first.reason.class())
        {
            verdict.class = first.reason.class();
        }
        require_known_endpoints(verdict, self.has_unknown_endpoint)
    }

    /// Returns whether a node that sees only the destination can be sure of this cause.
    ///
    /// Such a node simulates several possible calls, and does not know which one the client made. So a cause is certain
    /// only if all candidates have it. Also, if the client's pod has a proxy, the destination cannot see whether the
    /// application or the proxy wrote the bytes. In that case, the causes that blame the application (`ProxyUid` and
    /// `AppTls`) are never certain.
    fn is_certain_at_destination(&self, cause: Cause, remaining: &Candidates<'_>) -> bool {
        // `calls::from_destination` sets `Call::uid` only if the client's pod has a proxy.
        let has_proxy = self.calls.iter().any(|call| call.uid.is_some());
        let blames_application = matches!(cause, Cause::ProxyUid | Cause::AppTls);
        !(has_proxy && blames_application) && remaining.iter().all(|one| self.hints.causes(one).contains(&cause))
    }

    fn classification(&self, remaining: &Candidates<'_>) -> Box<Classification> {
        let verdict = self.verdict_on(remaining);
        let translated = self.translation.as_ref().map(Translation::describe);
        let mut classification =
            Box::new(Classification::new(self.index, verdict, self.reporter, self.flow, &self.evidence, remaining));
        classification.evidence.extend(translated);
        classification.evidence.extend(self.lasting.as_ref().map(|lasting| lasting.describe(remaining)));
        if classification.is_contradiction() {
            let mut caveats =
                self.outcomes.iter().flat_map(|outcomes| outcomes.iter()).flat_map(|outcome| &outcome.caveats);
            let unsimulated = caveats.find(|caveat| matches!(caveat, Caveat::Unsimulated(_) | Caveat::Release { .. }));
            classification.evidence.extend(unsimulated.map(|caveat| report::assumed_line(caveat.to_string())));
            if let ([outcomes], true) = (&self.outcomes[..], unpushed_mtls::is_plaintext_reset(&self.evidence)) {
                let as_of = late_facts::lookup_time(self.index, self.flow);
                classification.unpushed_mtls = find_headless_mtls(self.index, outcomes, as_of);
            }
        }
        for call in &self.calls {
            classification.calls.push(call.clone());
        }
        // The destination's node cannot see the port of a call that ztunnel denied, so it has simulated calls to
        // several ports. If ztunnel denies the client on only one of these ports, keep only the calls to that port.
        if let (Some(port), Reporter::Destination) = (classification.denied_port, self.reporter) {
            classification.calls.retain(|call| call.to.port == port);
        }
        classification.gateway_pod = self.find_gateway(remaining).cloned();
        classification
    }

    fn find_gateway(&self, remaining: &Candidates<'_>) -> Option<&Arc<Pod>> {
        let (socket, at) = (self.flow.primary_socket()?, self.flow.root.started_at());
        match (self.reporter, socket.role) {
            (Reporter::Source, _) => find_called_gateway(self.index, remaining.iter().map(|one| one.outcome), at),
            (Reporter::Destination, SocketRole::Accepted) => find_accepting_gateway(self.index, &socket.socket, at),
            (Reporter::Destination, _) => None,
        }
    }
}

/// Returns the side from which this node reports the flow. `None` for a proxy's own connection, a tunnel, or a leg that
/// is only a part of a flow. `attached` is the time at which the last probe was attached.
fn reporter(index: &Index, flow: &FlowView<'_>, attached: Ktime) -> Option<Reporter> {
    // A client's socket opens before the server's socket, so the probes can start between the two. The client of such
    // an accept may be a proxy on this node, although the probes saw no connect.
    let may_be_older = |server: &LegSocket| server.adopted || server.started_at < attached;
    match (flow.root.client.as_ref(), flow.root.server.as_ref()) {
        (Some(client), _) => match client.role {
            SocketRole::Proxy if flow.root.ambiguous || flow.is_proxy_internal || client.adopted => None,
            SocketRole::Proxy if flow.is_of_older_proxy && older::may_be_upstream(index, client) => None,
            // Without the accepted connection, a proxy's own one looks like an application that imitates the proxy.
            SocketRole::Proxy if flow.may_lack_parent() => None,
            SocketRole::App if client.lookalike == Some(ProxyLookalike::ZtunnelMark) && flow.may_lack_parent() => None,
            SocketRole::App if is_tunnel_of_waypoint(index, client) => None,
            SocketRole::App | SocketRole::Proxy => Some(Reporter::Source),
            SocketRole::Local if flow.is_from_tunnel => Some(Reporter::Destination),
            _ => None,
        },
        // The client is on this node, so this is a part of a flow that was left out.
        (None, Some(server)) if flow.may_lack_sockets_of(server.socket.remote.ip) => None,
        (None, Some(server)) => match server.role {
            // An HBONE tunnel is not a flow itself. The flows inside it appear as ztunnel's connections to the
            // application.
            SocketRole::Inbound if server.socket.local.port == HBONE_PORT => None,
            SocketRole::Accepted if server.socket.local.port == HBONE_PORT && is_in_waypoint(index, server) => None,
            SocketRole::Inbound if !may_be_older(server) => Some(Reporter::Destination),
            // No other socket shows what the sidecar answers to such a client.
            SocketRole::Inbound
                if older::find_protocol(flow).is_some_and(Protocol::is_http) && is_from_outside(index, server) =>
            {
                Some(Reporter::Destination)
            }
            SocketRole::Accepted
                if (may_be_older(server) || flow.may_lack_sockets()) && is_behind_ztunnel(index, server) =>
            {
                None
            }
            SocketRole::Accepted if !is_from_this_node(server.socket.remote.ip) => Some(Reporter::Destination),
            _ => None,
        },
        (None, None) => None,
    }
}

/// Returns whether a waypoint has opened this socket as a tunnel to a pod of the mesh. Such tunnels get no record.
///
/// A failed connect must get a record, to show why the waypoint cannot reach the pod. The result is therefore `false`
/// if the connect failed.
fn is_tunnel_of_waypoint(index: &Index, client: &LegSocket) -> bool {
    let may_be_in_mesh = || match index.address_owner(client.socket.remote.ip, client.started_at) {
        AddressOwner::Pod(pod) => *pod.enrolment != Enrolment::None,
        // With `--pods node`, the pods of other nodes are unknown.
        AddressOwner::Unknown(_) => true,
        _ => false,
    };
    client.socket.remote.port == HBONE_PORT
        && (client.established_at.is_some() || client.adopted)
        && is_in_waypoint(index, client)
        && may_be_in_mesh()
}

fn is_from_outside(index: &Index, accepted: &LegSocket) -> bool {
    matches!(
        index.address_owner(accepted.socket.remote.ip, accepted.started_at),
        AddressOwner::External | AddressOwner::Node(_)
    )
}

fn is_in_waypoint(index: &Index, socket: &LegSocket) -> bool {
    index.pod_at(socket.socket.local.ip, socket.started_at).is_some_and(|pod| pod.is_waypoint())
}

/// Returns whether this address belongs to a client on this node: a proxy beside the application, or the node itself.
/// The client's socket then belongs to a flow that this node reports, so the accepted socket needs no record of its
/// own.
fn is_from_this_node(client: IpAddr) -> bool {
    is_inbound_passthrough(client) || is_nodes_own_client(client)
}

/// Returns whether the client of this accepted connection is ztunnel. Such a connection is only the last part of a
/// flow.
fn is_behind_ztunnel(index: &Index, accepted: &LegSocket) -> bool {
    let pod = index.pod_at(accepted.socket.local.ip, accepted.started_at);
    pod.is_some_and(|pod| matches!(*pod.enrolment, Enrolment::Ambient(AmbientCapture { inbound: true, .. })))
}

fn is_silent(flow: &FlowView<'_>) -> bool {
    !flow.root.has_client_payload() && !flow.root.has_server_payload()
}

/// Returns the reason that all candidates share, if there is one. Candidates with the same reason also have the same
/// class, because each reason belongs to one class.
fn common_reason(candidates: &Candidates<'_>) -> Option<Reason> {
    let reason = candidates.first()?.reason();
    candidates.iter().all(|candidate| candidate.reason() == reason).then_some(reason)
}

/// Returns the verdict for evidence that rules out every outcome. This happens if the facts are outdated, or if
/// mesh-tracer has a bug. The simulated outcomes become the verdict's candidates, so that the record also shows what
/// the facts predict.
fn contradiction(simulated: &Candidates<'_>, hints: &DeviationHints) -> Verdict {
    let reason = Some(Reason::FactsContradictEvidence);
    Verdict { class: Class::Undetermined, reason, ..undetermined(simulated, hints) }
}

fn name_verdict(candidates: &Candidates<'_>, hints: &DeviationHints, basis: Basis) -> Verdict {
    let verdict = naming::name_verdict(hints.describe(candidates), basis);
    Verdict { kernel: verdict.reason.and_then(|reason| hints.kernel_reason(reason)), ..verdict }
}

fn undetermined(remaining: &Candidates<'_>, hints: &DeviationHints) -> Verdict {
    naming::undetermined(hints.describe(remaining))
}
