//! The one way from a verdict to its record. [`STEPS`] lists all that changes a verdict after the classifier has named
//! it, and every record with a verdict passes through this list.

use crate::classify::{Classification, Classifier, Decision};
use crate::failure::{FailureTracker, name_far_end};
use crate::flow::{FlowTable, FlowView, LegKey, ReportedVerdict};
use crate::network_policy::{self, PolicyJudge};
use crate::noise::{StrayClients, mark_optional_name};
use crate::proxy_logs::add_proxy_logs;
use crate::record::{Attribution, EvidenceKind, EvidenceLine, FlowEnd, FlowId, FlowRecord, LegKind, Record};
use crate::socket_balancing::SocketBalancing;
use crate::{Engine, ambient, emit_end, stale_address};
use std::net::Ipv4Addr;
use std::ops::ControlFlow::{self, Break, Continue};
use tracer_istio::former_endpoints::FormerEndpoints;
use tracer_istio::mesh::index::{ConfigHistory, Index};
use tracer_istio::net::Ktime;
use tracer_istio::verdict::Class;

/// The reason for which the engine emits a record with a verdict.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Occasion {
    /// The verdict on a flow is due.
    Due,
    /// The inputs have ended before a flow got its verdict. Nothing can be waited for.
    Drain,
    /// A new tunnel has led to no connection to the application, so ztunnel has denied its call.
    TunnelDenial,
    /// A connection attempt has no answer yet. Its verdict follows in another record.
    Connecting,
    /// This node has dropped a SYN, and has no socket of that connection.
    UnmatchedSyn,
    /// An application has called 127.0.0.6 or `::6`.
    SidecarAddress,
    /// A connect has failed before its SYN.
    FailedDial,
    /// A request has failed on a flow that has its verdict.
    Failure,
    /// A DNS look-up has failed, works again, or was not read.
    Lookup,
}

enum Step {
    /// Needs the legs of a flow, and can postpone its record. `UnmatchedSyn`, `SidecarAddress` and `Failure` skip all
    /// such steps: they have no legs to classify, and the kernel has shown that they failed, whatever facts are missing.
    OnFlow(fn(&mut Pass<'_>, &FlowView<'_>, &mut Classification) -> ControlFlow<Next>),
    OnRecord(fn(&mut Pass<'_>, &mut FlowRecord)),
}

/// The steps in their order, each with the occasions on which it runs. A comment gives the reason for the others.
///
/// `Drain` runs every step of `Due`, so that a flow's verdict does not depend on where a tape ends. `Connecting` only gets a
/// candidate, because its verdict is always `undetermined`. `SidecarAddress` and `FailedDial` never leave the pod, and run
/// no step. `Lookup` has no connection, and runs only a step of its own.
const STEPS: &[(Step, &[Occasion])] = {
    use Occasion::{Connecting, Drain, Due, Failure, Lookup, TunnelDenial, UnmatchedSyn};
    use Step::{OnFlow, OnRecord};
    &[
        // These two replace a verdict that fits no outcome. A `TunnelDenial` exists only if a denial fits.
        (OnFlow(try_former_endpoint), &[Due, Drain]),
        (OnFlow(try_previous_configuration), &[Due, Drain]),
        // The routes behind a gateway can need further facts. A gateway gets no calls through ztunnel.
        (OnFlow(judge_gateway), &[Due, Drain]),
        // This can request the agents of another node. A `TunnelDenial` shows that ztunnel works.
        (OnFlow(await_ambient_status), &[Due, Drain]),
        (OnFlow(require_facts), &[Due, Drain, TunnelDenial]),
        // These six read the payload and the end of a call. The call of a `TunnelDenial` is hidden in its tunnel.
        (OnFlow(explain_by_unpushed_mtls), &[Due, Drain]),
        (OnFlow(explain_by_unresolved_name), &[Due, Drain]),
        (OnFlow(judge_silence), &[Due, Drain]),
        (OnFlow(name_sure_denial), &[Due, Drain]),
        (OnFlow(judge_first_request), &[Due, Drain]),
        (OnFlow(rule_out_failed_connects), &[Due, Drain]),
        // The tunnel of a `TunnelDenial` was seen from its start, and stays open whatever became of its call.
        (OnFlow(doubt_partial_view), &[Due, Drain]),
        // This needs the final verdict, and the close of the client's own socket.
        (OnFlow(judge_shape), &[Due, Drain]),
        // A `TunnelDenial` lacks the client's socket.
        (OnFlow(note_dialled_address), &[Due, Drain, Connecting]),
        // These four judge the connect between the pods. For a `TunnelDenial`, it has worked, and only the client's
        // node sees the port that a policy applies to.
        (
            OnRecord(|pass, record| pass.failures.judge_refusal(pass.index, record)),
            &[Due, Drain, UnmatchedSyn, Failure],
        ),
        (
            OnRecord(|pass, record| ambient::judge_refusal(pass.index, pass.failures.timeline(), record)),
            &[Due, Drain, UnmatchedSyn, Failure],
        ),
        (OnRecord(|pass, record| pass.failures.explain_drop(record)), &[Due, Drain, UnmatchedSyn, Failure]),
        (OnRecord(|pass, record| pass.policies.judge(pass.index, record)), &[Due, Drain, UnmatchedSyn, Failure]),
        (OnRecord(|pass, record| network_policy::suspect_probe(pass.index, record)), &[Connecting]),
        // A `TunnelDenial` needs the first bytes, an `UnmatchedSyn` has none, and a `Failure` leaves the route to its
        // flow's record.
        (OnRecord(explain_unread_payload), &[Due, Drain]),
        // The other occasions have no call of a client's sidecar.
        (
            OnRecord(|pass, record| stale_address::judge(pass.index, pass.classifier.knows_other_nodes(), record)),
            &[Due, Drain, Failure],
        ),
        // This needs the final reason of a connect that the client's node has seen.
        (OnRecord(|pass, record| name_far_end(pass.index, record)), &[Due, Drain, Failure]),
        // The other occasions always have a reason, or are no rejection.
        (OnRecord(|pass, record| add_proxy_logs(pass.index, record)), &[Due, Drain, Failure]),
        // A gateway accepts no connection on the other occasions.
        (OnRecord(|pass, record| pass.stray_clients.judge(record)), &[Due, Drain, Failure]),
        // This replaces the socket's address, which all other steps need, with the dialled one.
        (
            OnRecord(|pass, record| pass.balancing.judge(pass.index, pass.classifier, record)),
            &[Due, Drain, Connecting, Failure],
        ),
        (OnRecord(|_, record| mark_optional_name(record)), &[Lookup]),
    ]
};

/// For each occasion, a bit for each of its steps.
const STEPS_OF_OCCASIONS: [u32; 16] = {
    let (mut bits, mut step) = ([0; 16], 0);
    while step < STEPS.len() {
        let mut occasions = STEPS[step].1;
        while let [occasion, rest @ ..] = occasions {
            bits[*occasion as usize] |= 1 << step;
            occasions = rest;
        }
        step += 1;
    }
    bits
};

/// The parts of the engine that the steps use, and the state of one verdict on its way through them.
struct Pass<'e> {
    index: &'e mut Index,
    config_history: &'e ConfigHistory,
    former_endpoints: &'e FormerEndpoints,
    classifier: &'e mut Classifier,
    failures: &'e mut FailureTracker,
    policies: &'e mut PolicyJudge,
    stray_clients: &'e mut StrayClients,
    balancing: &'e mut SocketBalancing,
    reads_payload: bool,
    reads_dns: bool,
    is_blind: bool,
    occasion: Occasion,
    now: Ktime,
    /// The number of look-ups that had missed a fact when the pass began.
    misses: u64,
    /// Whether the classification has missed a fact.
    lacks_facts: bool,
    /// Whether later payload can change the verdict.
    is_revisable: bool,
}

/// What becomes of a flow after a pass.
enum Next {
    /// Classify the flow again at its next event, or at this time.
    Wait(Option<Ktime>),
    WaitForFacts,
    /// Keep this verdict until the flow ends.
    Keep(ReportedVerdict),
    Discard,
}

impl Engine {
    /// Classifies a flow, and emits its record unless it has to wait.
    pub(crate) fn conclude_flow(&mut self, key: LegKey, occasion: Occasion, now: Ktime, emit: &mut impl FnMut(Record)) {
        let (mut pass, flows) = self.begin_pass(occasion, now);
        let Some(flow) = flows.view(key) else { return };
        if flow.is_unused_tunnel && occasion == Occasion::Due {
            pass.occasion = Occasion::TunnelDenial;
        }
        let provisional = flows.provisional_verdict(key).filter(|_| occasion != Occasion::Connecting);
        let next = pass.conclude(&flow, provisional, emit);
        let pod = flow.primary_socket().map_or(Ipv4Addr::UNSPECIFIED.into(), |socket| socket.socket.local.ip);
        let Pass { lacks_facts, is_revisable, .. } = pass;
        drop(flow);
        // A drained flow has not ended, and an unanswered attempt has its own time for a verdict.
        if occasion != Occasion::Due {
            return;
        }
        if lacks_facts {
            let missing = self.request_facts(pod, now, emit);
            // When the missing facts arrive, the flow is classified again at once, even if it also waits for evidence.
            self.missing_facts.add_waiting(key, &missing, now);
        }
        match next {
            Next::Wait(None) => {}
            Next::Wait(Some(at)) => self.flows.schedule(key, at),
            Next::WaitForFacts => self.flows.wait_for_facts(key, now),
            Next::Keep(verdict) => {
                for ended in self.flows.set_verdict(key, verdict, is_revisable) {
                    emit_end(ended, emit);
                }
            }
            Next::Discard => {
                self.failures.discard(FlowId(key.serial()));
                self.flows.discard(key);
            }
        }
    }

    /// Emits a record that has no flow in the table.
    pub(crate) fn conclude_record(&mut self, record: FlowRecord, occasion: Occasion, emit: &mut impl FnMut(Record)) {
        self.begin_pass(occasion, record.at).0.finish(Box::new(record), emit);
    }

    fn begin_pass(&mut self, occasion: Occasion, now: Ktime) -> (Pass<'_>, &FlowTable) {
        let pass = Pass {
            misses: self.index.count_misses(),
            index: &mut self.index,
            config_history: &self.config_history,
            former_endpoints: &self.former_endpoints,
            classifier: &mut self.classifier,
            failures: &mut self.failures,
            policies: &mut self.policies,
            stray_clients: &mut self.stray_clients,
            balancing: &mut self.balancing,
            reads_payload: self.reads_payload,
            reads_dns: self.reads_dns,
            is_blind: self.is_blind,
            occasion,
            now,
            lacks_facts: false,
            is_revisable: false,
        };
        (pass, &self.flows)
    }
}

impl Occasion {
    fn classify(self, classifier: &mut Classifier, index: &Index, flow: &FlowView<'_>, now: Ktime) -> Decision {
        let classification = match self {
            Occasion::Drain => classifier.classify_last(index, flow, now),
            Occasion::Connecting => classifier.classify_connecting(index, flow, now),
            _ => return classifier.classify(index, flow, now),
        };
        classification.map_or(Decision::Wait(None), Decision::Report)
    }

    fn steps(self) -> impl Iterator<Item = &'static Step> {
        let own = STEPS_OF_OCCASIONS[self as usize];
        STEPS.iter().enumerate().filter(move |(number, _)| own & 1 << number != 0).map(|(_, (step, _))| step)
    }
}

impl Pass<'_> {
    /// `provisional` is the verdict of the flow's earlier record, if a new one can revise it.
    fn conclude(
        &mut self,
        flow: &FlowView<'_>,
        provisional: Option<ReportedVerdict>,
        emit: &mut impl FnMut(Record),
    ) -> Next {
        let decision = self.occasion.classify(self.classifier, self.index, flow, self.now);
        self.lacks_facts = self.index.count_misses() != self.misses;
        let mut result = match decision {
            Decision::Report(result) => result,
            Decision::Wait(at) => return Next::Wait(at),
            Decision::Unchanged => {
                self.is_revisable = true;
                return provisional.map_or(Next::Wait(None), Next::Keep);
            }
            Decision::NotAFlow if flow.is_unused_tunnel && self.waits_for_facts(flow) => return Next::WaitForFacts,
            // A flow that already has a record needs an end record too, so its verdict becomes final.
            Decision::NotAFlow => return provisional.map_or(Next::Discard, Next::Keep),
        };
        if provisional.is_none() && flow.is_only_counted() {
            return Next::Keep(ReportedVerdict { has_record: false, ..result.reported_verdict() });
        }
        for step in self.occasion.steps() {
            if let Step::OnFlow(step) = step
                && let Break(next) = step(self, flow, &mut result)
            {
                return next;
            }
        }
        if let Some(same) = provisional.filter(|previous| *previous == result.reported_verdict()) {
            return Next::Keep(same);
        }
        let revises = provisional.map(|previous| (previous.class, previous.reason));
        let verdict = self.finish(result.into_record(self.index, flow, self.now, revises), emit);
        if self.occasion == Occasion::TunnelDenial { Next::Discard } else { Next::Keep(verdict) }
    }

    /// Runs the steps on the record, emits it, and returns its verdict.
    fn finish(&mut self, mut record: Box<FlowRecord>, emit: &mut impl FnMut(Record)) -> ReportedVerdict {
        for step in self.occasion.steps() {
            if let Step::OnRecord(step) = step {
                step(self, &mut record);
            }
        }
        if let (Occasion::Due, Attribution::Node(node)) = (self.occasion, &record.client.identity) {
            self.index.add_node_address(record.client.ip, node);
        }
        record.reads_dns = self.reads_dns;
        let (reporter, class, reason) = (record.reporter, record.verdict.class, record.verdict.reason);
        match self.occasion {
            Occasion::Due | Occasion::Drain => emit(Record::Flow(record)),
            Occasion::Connecting => emit(Record::Connecting(record)),
            Occasion::Failure | Occasion::Lookup => emit(Record::Failure(record)),
            // These calls have already ended. A tunnel stays open for other calls, so its close is not their end.
            Occasion::TunnelDenial | Occasion::UnmatchedSyn | Occasion::SidecarAddress | Occasion::FailedDial => {
                let end = FlowEnd::immediate(&record);
                emit(Record::Flow(record));
                emit(Record::End(end));
            }
        }
        ReportedVerdict { reporter, class, reason, has_record: true }
    }

    fn can_wait(&self) -> bool {
        self.occasion != Occasion::Drain
    }

    fn waits_for_facts(&self, flow: &FlowView<'_>) -> bool {
        self.lacks_facts && self.can_wait() && flow.can_wait_for_facts(self.now)
    }
}

/// The pod that the proxy chose may have left its Service since then.
fn try_former_endpoint(pass: &mut Pass<'_>, flow: &FlowView<'_>, result: &mut Classification) -> ControlFlow<Next> {
    if result.fits_no_outcome()
        && let Some(endpoint) = flow.endpoint_address()
        && let Some(Decision::Report(with_endpoint)) =
            pass.former_endpoints.with_endpoint(pass.index, endpoint, flow.root.started_at(), |index| {
                pass.occasion.classify(&mut pass.classifier.with_empty_cache(), index, flow, pass.now)
            })
        && !with_endpoint.fits_no_outcome()
    {
        *result = *with_endpoint;
    }
    Continue(())
}

/// A changed configuration may not have reached the proxy yet. If the evidence contradicts the current configuration
/// but fits the previous one, assumes that the proxy still used the previous one.
fn try_previous_configuration(
    pass: &mut Pass<'_>,
    flow: &FlowView<'_>,
    result: &mut Classification,
) -> ControlFlow<Next> {
    if result.is_contradiction()
        && let Some(previous) = pass.config_history.before(pass.index, flow.root.started_at())
        && let Decision::Report(by_previous) =
            pass.occasion.classify(&mut pass.classifier.with_empty_cache(), &previous, flow, pass.now)
        && !by_previous.is_contradiction()
    {
        *result = *by_previous;
        result.mark_configuration_too_new();
    }
    Continue(())
}

fn judge_gateway(pass: &mut Pass<'_>, flow: &FlowView<'_>, result: &mut Classification) -> ControlFlow<Next> {
    pass.failures.judge_gateway(pass.index, flow, result);
    Continue(())
}

fn await_ambient_status(pass: &mut Pass<'_>, flow: &FlowView<'_>, result: &mut Classification) -> ControlFlow<Next> {
    let until = ambient::await_status(pass.index, pass.failures.timeline(), flow, result);
    pass.lacks_facts = pass.index.count_misses() != pass.misses;
    wait_until(until.filter(|until| pass.now < *until && pass.can_wait()))
}

fn require_facts(pass: &mut Pass<'_>, flow: &FlowView<'_>, result: &mut Classification) -> ControlFlow<Next> {
    network_policy::request_for_verdict(pass.index, flow, &result.verdict);
    pass.lacks_facts = pass.index.count_misses() != pass.misses;
    if pass.waits_for_facts(flow) {
        return Break(Next::WaitForFacts);
    }
    if pass.lacks_facts {
        result.mark_facts_missing();
    }
    Continue(())
}

fn explain_by_unpushed_mtls(
    pass: &mut Pass<'_>,
    flow: &FlowView<'_>,
    result: &mut Classification,
) -> ControlFlow<Next> {
    result.explain_by_unpushed_mtls(pass.index, pass.failures.timeline(), flow);
    Continue(())
}

fn explain_by_unresolved_name(
    pass: &mut Pass<'_>,
    flow: &FlowView<'_>,
    result: &mut Classification,
) -> ControlFlow<Next> {
    result.explain_by_unresolved_name(pass.index, flow);
    Continue(())
}

fn judge_silence(pass: &mut Pass<'_>, flow: &FlowView<'_>, result: &mut Classification) -> ControlFlow<Next> {
    let speaks_first = pass.failures.note_first_speaker(flow, result, pass.now);
    pass.is_revisable = result.is_stall();
    if !result.is_stall() {
        return Continue(());
    }
    wait_until(result.judge_silence(pass.index, flow, speaks_first, pass.now, pass.can_wait()))
}

fn judge_first_request(pass: &mut Pass<'_>, flow: &FlowView<'_>, result: &mut Classification) -> ControlFlow<Next> {
    let can_wait = pass.can_wait();
    result.has_error_answer = pass.failures.has_error_answer(flow);
    wait_until(pass.failures.judge_first_request(pass.index, flow, result, pass.now, can_wait))
}

fn rule_out_failed_connects(
    pass: &mut Pass<'_>,
    flow: &FlowView<'_>,
    result: &mut Classification,
) -> ControlFlow<Next> {
    pass.failures.rule_out_failed_connects(flow, result, pass.now);
    Continue(())
}

fn judge_shape(pass: &mut Pass<'_>, flow: &FlowView<'_>, result: &mut Classification) -> ControlFlow<Next> {
    pass.failures.judge_shape(flow, result, pass.now);
    Continue(())
}

fn note_dialled_address(pass: &mut Pass<'_>, flow: &FlowView<'_>, result: &mut Classification) -> ControlFlow<Next> {
    pass.balancing.note_flow(pass.index, flow, result);
    Continue(())
}

fn name_sure_denial(pass: &mut Pass<'_>, flow: &FlowView<'_>, result: &mut Classification) -> ControlFlow<Next> {
    result.name_sure_denial(pass.index, flow);
    Continue(())
}

fn doubt_partial_view(pass: &mut Pass<'_>, flow: &FlowView<'_>, result: &mut Classification) -> ControlFlow<Next> {
    result.doubt_partial_view(flow, pass.occasion == Occasion::Drain);
    Continue(())
}

/// Adds the likely reason to an undetermined verdict, if the probes read no payload. If they miss some pods, every
/// record shows this, because a journal has no other place for it.
fn explain_unread_payload(pass: &mut Pass<'_>, record: &mut FlowRecord) {
    if pass.is_blind {
        let text = "the daemon's cgroup mount lacks pods of this node, so it may have missed the payload".into();
        record.evidence.push(EvidenceLine { kind: EvidenceKind::Blind, leg: LegKind::App, text });
    }
    if !pass.reads_payload && record.verdict.class == Class::Undetermined {
        let text = "this node reads no first bytes; `mesh-tracer status` shows why".into();
        record.evidence.push(EvidenceLine { kind: EvidenceKind::Unconfirmed, leg: LegKind::App, text });
    }
}

fn wait_until(at: Option<Ktime>) -> ControlFlow<Next> {
    if at.is_some() { Break(Next::Wait(at)) } else { Continue(()) }
}
