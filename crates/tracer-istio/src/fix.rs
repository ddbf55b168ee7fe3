//! Finds the changes of Kubernetes objects that repair rejected calls.
//!
//! 1. The module `proposals` uses the reason and cause of a call to choose proposals: sets of changes that may repair
//!    the call. The modules `routes` and `mutual_tls` build the objects of each proposal.
//! 2. `FixPlan` temporarily applies each proposal to the facts, and simulates the call again. It accepts a proposal
//!    that repairs the call and breaks no other call.
//!
//! The module `idle_timeout` has the fix for a keep-alive race, which the simulation cannot reproduce.

mod idle_timeout;
mod mutual_tls;
mod proposals;
mod restart;
mod routes;

pub use idle_timeout::shorten_idle_timeout;
pub use restart::{Restart, RestartMethod};

use crate::mesh::endpoint_controller::change_slices;
use crate::mesh::facts::{Fact, MtlsMode, ObjectKey, Pod};
use crate::mesh::index::{ClientKind, Index, Trial};
use crate::mesh::protocol::{ListenerProtocol, Protocol};
use crate::mesh::registry::{RegistryPort, RegistryService};
use crate::net::{Endpoint, Ktime, Name};
use crate::predict::{predict, predict_from};
use crate::verdict::{Cause, Class, FixGoal, Reason, Security, Verdict, reason_text};
use crate::walk::outcome::{Call, CallSource, Circumstances, ClientBytes, MaybeKnown, Outcome, Outcomes};
use crate::walk::walk;
use mutual_tls::set_port_mtls_mode;
use proposals::{FixContext, propose};
use rustc_hash::FxHashMap as HashMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

/// A rejected call to repair, with its verdict.
#[derive(Clone, Copy, Debug)]
pub struct RejectedCall<'a> {
    pub call: &'a Call,
    pub reason: Reason,
    pub cause: Option<Cause>,
    pub as_of: Ktime,
    pub evidence: CallEvidence,
}

/// What the kernel showed of a call. Both fields are `None` for a call that was not observed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CallEvidence {
    /// Whether a process listens on the destination's port.
    pub listens: Option<bool>,
    /// Whether the client keeps its connection open. If it does not, a fix needs no restart.
    pub stays_open: Option<bool>,
}

/// The texts for one call, which name the objects of its case. They replace the general texts of the verdict.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Advice {
    pub explanation: Option<String>,
    pub remedy: Option<String>,
}

/// The changes that repair a list of calls. They can all be applied together.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Fix {
    /// One change per object.
    pub changes: Vec<ObjectChange>,
    /// The repair of each call, in the order of the calls. `None` if no change repairs the call.
    pub repairs: Vec<Option<Repair>>,
    /// The advice for each call, in the order of the calls.
    pub advice: Vec<Advice>,
}

/// A new object, or a new version of an existing one.
#[derive(Clone, PartialEq, Debug)]
pub struct ObjectChange {
    /// The current object. `None` if the change creates the object.
    pub before: Option<Fact>,
    pub after: Fact,
    /// The ways in which the change weakens security.
    pub weakens: Vec<Weakening>,
}

/// The repair of one call.
#[derive(Clone, PartialEq, Debug)]
pub struct Repair {
    /// The verdict of the call after all changes.
    pub then: Verdict,
    /// The changes that the call needs, as indexes of [`Fix::changes`].
    pub by: Vec<usize>,
    /// Set if the changes do not reach the client's open connections.
    pub restart: Option<Restart>,
}

/// A way in which a change weakens security.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Weakening {
    /// A port accepts plaintext in addition to mutual TLS. If `mode` is `Disable`, the port accepts only plaintext.
    AcceptsPlaintext {
        port: u16,
        workload: ObjectKey,
        /// Whether the PeerAuthentication also selects pods of other workloads.
        others: bool,
        mode: MtlsMode,
    },
    /// Clients no longer encrypt the traffic to this Service or pod.
    SendsPlaintext { to: String },
    /// The pods of the namespace are allowed to call an address that `REGISTRY_ONLY` blocked.
    AllowsOutbound { namespace: Name, to: Endpoint },
}

/// Changes that may repair a call, to be applied together.
type Proposal = Vec<ProposedObject>;

/// One object of a proposal.
#[derive(Clone, PartialEq, Debug)]
struct ProposedObject {
    fact: Fact,
    weakens: Option<Weakening>,
}

/// Finds the changes that repair these calls. Leaves the index unchanged.
pub fn find_fix(index: &mut Index, calls: &[RejectedCall<'_>]) -> Fix {
    find_fix_in(index.trial(), calls)
}

/// Finds the changes that repair these calls. `trial` is the index of the facts, wrapped so that changes to it are only
/// temporary. It may already contain other changes.
pub(crate) fn find_fix_in(trial: Trial<'_>, calls: &[RejectedCall<'_>]) -> Fix {
    let outcomes: Vec<_> = calls.iter().map(|rejected| explain_failure(&trial, rejected)).collect();
    let mut plan = FixPlan::new(trial, calls.len() > 1);
    for (position, (rejected, outcomes)) in calls.iter().zip(outcomes).enumerate() {
        if let Some(outcomes) = outcomes {
            plan.repair(position, rejected, outcomes);
        }
    }
    plan.finish(calls)
}

/// Adds or changes a PeerAuthentication in `trial`, so that the port which rejects this call accepts plaintext. Returns
/// the policy, or nothing if no policy helps.
pub(crate) fn accept_plaintext(trial: &mut Trial<'_>, call: &Call, as_of: Ktime) -> Vec<Fact> {
    let outcomes = walk(trial, call, as_of);
    let mut tried = Vec::new();
    // If the first bytes are unknown, the call can be rejected for several reasons. A policy might remove one of these
    // reasons but not the others, so the loop looks for a policy once for each reason.
    for outcome in outcomes.iter().filter(|outcome| outcome.reason.class() == Class::Rejected) {
        if tried.contains(&outcome.reason) {
            continue;
        }
        tried.push(outcome.reason);
        let proposals = set_port_mtls_mode(&FixContext::new(trial, call, outcome, as_of), MtlsMode::Permissive);
        for proposal in proposals {
            let before = trial.change_count();
            for object in &proposal {
                trial.apply(as_of, &object.fact);
            }
            // A call to a Service can reach several workloads, and the policy may select only some of them. So check
            // that no outcome has the old reason any more.
            let patched = walk(trial, call, as_of);
            let is_accepted = patched.iter().all(|patched| patched.reason != outcome.reason);
            if is_accepted && predict_from(trial, call, as_of, &patched).class != Class::Rejected {
                return proposal.into_iter().map(|object| object.fact).collect();
            }
            trial.revert_to(before);
        }
    }
    Vec::new()
}

impl<'a> RejectedCall<'a> {
    /// Returns `None` if the verdict has no reason.
    pub fn new(call: &'a Call, verdict: &Verdict, as_of: Ktime) -> Option<Self> {
        Some(Self { call, reason: verdict.reason?, cause: verdict.cause(), as_of, evidence: CallEvidence::default() })
    }

    fn goal(&self) -> FixGoal {
        reason_text(self.reason, self.cause).fix_goal
    }
}

impl FixGoal {
    /// Returns whether a call with this verdict meets the goal.
    fn is_met_by(self, verdict: &Verdict) -> bool {
        let delivered = !matches!(verdict.class, Class::Rejected | Class::Undetermined);
        match self {
            FixGoal::Nothing => false,
            FixGoal::Delivered => delivered,
            FixGoal::MutualTls => delivered && verdict.security == Security::MutualTls,
        }
    }
}

impl From<Fact> for ProposedObject {
    fn from(fact: Fact) -> Self {
        Self { fact, weakens: None }
    }
}

impl fmt::Display for Weakening {
    /// Writes a sentence without its full stop.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AcceptsPlaintext { port, workload, others, mode } => {
                let others = if *others { " and of other workloads with the same labels" } else { "" };
                let only = if *mode == MtlsMode::Disable { "only " } else { "" };
                write!(f, "port {port} of {workload}{others} will accept {only}plaintext")
            }
            Self::SendsPlaintext { to } => write!(f, "clients will send plaintext to {to}"),
            Self::AllowsOutbound { namespace, to } => {
                write!(f, "pods of namespace {namespace} will be allowed to call {to} outside the mesh")
            }
        }
    }
}

/// The state of the search for a fix. It has the changes that were accepted so far, for any of the rejected calls. A
/// proposal is accepted only if the calls that work without it still work with it.
#[derive(Debug)]
struct FixPlan<'i> {
    /// The facts with all accepted objects.
    trial: Trial<'i>,
    objects: Vec<AcceptedObject>,
    repaired: Vec<RepairedCall>,
    /// The calls that no later proposal may break.
    requirements: HashMap<Call, Requirement>,
    repairs_several: bool,
}

/// An object in its latest accepted version.
#[derive(Debug)]
struct AcceptedObject {
    fact: Fact,
    /// The EndpointSlices that Kubernetes will write for the object, if it is a Service.
    slices: Vec<Fact>,
    weakens: Vec<Weakening>,
}

impl AcceptedObject {
    fn new(index: &Index, ProposedObject { fact, weakens }: ProposedObject) -> Self {
        let slices = match &fact {
            Fact::Service(service) => change_slices(index, service),
            _ => Vec::new(),
        };
        let slices = slices.into_iter().map(Fact::EndpointSlice).collect();
        Self { fact, slices, weakens: weakens.into_iter().collect() }
    }

    fn facts(&self) -> impl Iterator<Item = &Fact> {
        [&self.fact].into_iter().chain(&self.slices)
    }
}

/// A call that the plan repairs.
#[derive(Debug)]
struct RepairedCall {
    /// The position of the call in the list of rejected calls.
    position: usize,
    /// The objects that were accepted for this call, as indexes into `FixPlan::objects`. `None` if objects that were
    /// accepted for other calls already repair this call.
    objects: Option<Vec<usize>>,
    /// The verdict after the repair.
    verdict: Verdict,
    /// The value of `Trial::change_count` when `verdict` was computed. If the plan changes more facts later, `finish`
    /// computes the verdict again.
    changes: usize,
}

/// The goal that a call must still meet after each later proposal, for example that it uses mutual TLS.
#[derive(Clone, Copy, Debug)]
struct Requirement {
    as_of: Ktime,
    goal: FixGoal,
}

/// Returns the simulated outcomes of the call. Returns `None` if the call's reason has no fix, or if the simulation
/// ends with a reason other than `rejected.reason`. A repair can be checked only if the simulation reproduces the
/// failure.
fn explain_failure(index: &Index, rejected: &RejectedCall<'_>) -> Option<Outcomes> {
    if rejected.goal() == FixGoal::Nothing {
        return None;
    }
    let outcomes = walk(index, rejected.call, rejected.as_of);
    outcomes.first().is_some_and(|outcome| outcome.reason == rejected.reason).then_some(outcomes)
}

impl<'i> FixPlan<'i> {
    /// Creates a plan without accepted objects. `repairs_several` is set if there is more than one call to repair.
    fn new(trial: Trial<'i>, repairs_several: bool) -> Self {
        Self { trial, objects: Vec::new(), repaired: Vec::new(), requirements: HashMap::default(), repairs_several }
    }

    /// Adds objects that repair this call, unless the accepted objects already repair it. The parameter `before` has
    /// the call's outcomes with the original facts.
    fn repair(&mut self, position: usize, rejected: &RejectedCall<'_>, before: Outcomes) {
        let RejectedCall { call, reason, cause, as_of, .. } = *rejected;
        let goal = rejected.goal();
        let outcomes = if self.trial.change_count() == 0 { before } else { walk(&self.trial, call, as_of) };
        let verdict = predict_from(&self.trial, call, as_of, &outcomes);
        if goal.is_met_by(&verdict) {
            self.requirements.insert(call.clone(), Requirement { as_of, goal });
            self.repaired.push(RepairedCall { position, objects: None, verdict, changes: self.trial.change_count() });
            return;
        }
        let Some(outcome) = outcomes.first() else { return };
        // Prefer the observed cause, which may be more specific than the predicted one. But if the accepted objects
        // have changed the call's reason, the observed cause no longer applies.
        let cause = if verdict.reason == Some(reason) { cause } else { verdict.cause() };
        let mut proposals = propose(&FixContext::new(&self.trial, call, outcome, as_of), cause);
        // Drop proposals that change an object with values that mesh-tracer cannot read. The new version of the object
        // would lack these values.
        let is_unread =
            |object: &ProposedObject| self.trial.unread_of(object.fact.kind(), &object.fact.key()).is_some();
        proposals.retain(|proposal| !proposal.iter().any(is_unread));
        let accepted = proposals.into_iter().find_map(|proposal| self.try_proposal(proposal, rejected, outcome));
        self.repaired.extend(accepted.map(|(objects, verdict)| {
            let changes = self.trial.change_count();
            RepairedCall { position, objects: Some(objects), verdict, changes }
        }));
    }

    /// Returns the fix, and reverts all changes of the facts.
    fn finish(mut self, rejected: &[RejectedCall<'_>]) -> Fix {
        let changes = self.objects.iter().map(|AcceptedObject { fact, slices: _, weakens }| ObjectChange {
            before: self.trial.original(fact),
            after: fact.clone(),
            weakens: weakens.clone(),
        });
        let changes = changes.collect();
        for repaired in self.repaired.iter_mut().filter(|repaired| repaired.changes != self.trial.change_count()) {
            let RejectedCall { call, as_of, .. } = rejected[repaired.position];
            repaired.verdict = predict(&self.trial, call, as_of);
        }
        let mut repairs = vec![None; rejected.len()];
        let groups: Vec<Vec<usize>> = self.repaired.iter().filter_map(|repaired| repaired.objects.clone()).collect();
        for RepairedCall { position, objects, verdict: then, .. } in std::mem::take(&mut self.repaired) {
            let by = objects.unwrap_or_else(|| self.find_sufficient_objects(&groups, &rejected[position]));
            repairs[position] = Some(Repair { then, by, restart: None });
        }
        Fix { changes, repairs, advice: vec![Advice::default(); rejected.len()] }
    }

    /// Applies the proposal if it repairs the rejected call and meets all requirements. Returns the indexes of the
    /// proposal's objects in `self.objects`, and the call's new verdict.
    fn try_proposal(
        &mut self,
        proposal: Proposal,
        rejected: &RejectedCall<'_>,
        outcome: &Outcome,
    ) -> Option<(Vec<usize>, Verdict)> {
        let RejectedCall { call, as_of, .. } = *rejected;
        let context = FixContext::new(&self.trial, call, outcome, as_of);
        let objects: Vec<AcceptedObject> =
            proposal.into_iter().map(|object| AcceptedObject::new(&self.trial, object)).collect();
        // Typical calls are examples of other calls that the proposal could break.
        let typical_calls = find_typical_calls(&context, &objects);
        let before = self.trial.change_count();
        self.apply(&objects, as_of);
        let is_met = |(call, requirement): (&Call, &Requirement)| {
            requirement.goal.is_met_by(&predict(&self.trial, call, requirement.as_of))
        };
        let own_requirement = Requirement { as_of, goal: rejected.goal() };
        let verdict = predict(&self.trial, call, as_of);
        // The requirement of the rejected call is checked first, because most unsuitable proposals already fail there.
        if !own_requirement.goal.is_met_by(&verdict) || !self.requirements.iter().all(is_met) {
            self.trial.revert_to(before);
            return None;
        }
        let verdicts = typical_calls.into_iter().map(|call| (predict(&self.trial, &call, as_of), call));
        // Below, `find_working_calls` simulates each typical call without the proposal, to see whether the proposal
        // makes the call worse. A call that succeeds with mutual TLS under the proposal cannot have become worse, so
        // the `filter` below normally removes it.
        //
        // With `repairs_several`, `find_working_calls` has a second job: it turns each working call into a requirement
        // for later proposals. It needs all calls for that, so the filter removes nothing.
        let verdicts = verdicts.filter(|(verdict, _)| self.repairs_several || !FixGoal::MutualTls.is_met_by(verdict));
        let verdicts: Vec<(Verdict, Call)> = verdicts.collect();
        if !verdicts.is_empty() {
            self.trial.revert_to(before);
            self.requirements.extend(find_working_calls(&self.trial, verdicts, as_of)?);
            self.apply(&objects, as_of);
        }
        self.requirements.insert(call.clone(), own_requirement);
        Some((objects.into_iter().map(|object| self.accept_object(object)).collect(), verdict))
    }

    fn apply(&mut self, objects: &[AcceptedObject], as_of: Ktime) {
        for fact in objects.iter().flat_map(AcceptedObject::facts) {
            self.trial.apply(as_of, fact);
        }
    }

    /// Records an accepted object and returns its index. The object replaces an earlier version of itself that was
    /// accepted for another call.
    fn accept_object(&mut self, object: AcceptedObject) -> usize {
        let is_same = |accepted: &AcceptedObject| {
            accepted.fact.kind() == object.fact.kind() && accepted.fact.key() == object.fact.key()
        };
        let Some(index) = self.objects.iter().position(is_same) else {
            self.objects.push(object);
            return self.objects.len() - 1;
        };
        let accepted = &mut self.objects[index];
        accepted.fact = object.fact;
        if !object.slices.is_empty() {
            accepted.slices = object.slices;
        }
        let new = object.weakens.into_iter().filter(|weakening| !accepted.weakens.contains(weakening));
        let new: Vec<Weakening> = new.collect();
        accepted.weakens.extend(new);
        index
    }

    /// Finds the objects that `rejected` needs. This call has no proposal of its own: the objects for other calls
    /// already repair it. Each entry of `groups` has the objects that were accepted for one other call. Returns the
    /// first group that is enough to repair `rejected`. If there is no such group, returns all accepted objects.
    fn find_sufficient_objects(&mut self, groups: &[Vec<usize>], rejected: &RejectedCall<'_>) -> Vec<usize> {
        let is_sufficient = |group: &&Vec<usize>| {
            self.trial.revert_to(0);
            for object in *group {
                for fact in self.objects[*object].facts() {
                    self.trial.apply(rejected.as_of, fact);
                }
            }
            rejected.goal().is_met_by(&predict(&self.trial, rejected.call, rejected.as_of))
        };
        groups.iter().find(is_sufficient).cloned().unwrap_or_else(|| (0..self.objects.len()).collect())
    }
}

/// `find_typical_calls` collects calls pod by pod, and stops once it has at least this many.
const MAX_TYPICAL_CALLS: usize = 256;
/// The largest number of workloads that `affected_pods` covers in addition to the destination of the call.
const MAX_OTHER_WORKLOADS: usize = 8;

/// Returns calls that the proposal could break. For each affected pod, the result has a call like the rejected one. It
/// also has calls to the pod's Services, with typical first bytes. Each of these calls is made from several clients.
fn find_typical_calls(context: &FixContext<'_>, proposal: &[AcceptedObject]) -> Vec<Call> {
    let changes_pods = proposal.iter().any(|object| matches!(object.fact, Fact::Pod(_)));
    let mut typical: Vec<Call> = Vec::new();
    for pod in affected_pods(context, proposal) {
        let Some(ip) = pod.ips.first().map(IpAddr::to_canonical) else { continue };
        let called_ip = if context.called_pod.is_some() { ip } else { context.call.to.ip };
        let mut requests = vec![(Endpoint::new(called_ip, context.call.to.port), context.call.sends.clone())];
        for (service, port, target) in context.index.services_with_endpoint(ip) {
            if !changes_pods && !context.concerns_port(port.number, target) {
                continue;
            }
            let vip = service.addresses.first().map(|address| Endpoint::new(address.addr(), port.number));
            for to in vip.into_iter().chain([Endpoint::new(ip, target)]) {
                requests.extend(typical_first_bytes(service, port).into_iter().map(|sends| (to, sends)));
            }
        }
        for client in likely_clients(context, pod) {
            let from = CallSource::Pod(client.key.clone());
            typical.extend(requests.iter().map(|(to, sends)| Call {
                from: from.clone(),
                to: *to,
                sends: sends.clone(),
                uid: None,
                request: Some(Arc::default()),
                circumstances: Circumstances::default(),
            }));
        }
        if typical.len() >= MAX_TYPICAL_CALLS {
            break;
        }
    }
    typical
}

/// Returns the calls that work without the proposal, each with its `Requirement`. Returns `None` if the proposal breaks
/// one of these calls. `index` has the facts without the proposal. `verdicts` has the verdict that each call gets if
/// the proposal is applied.
fn find_working_calls(index: &Index, verdicts: Vec<(Verdict, Call)>, as_of: Ktime) -> Option<Vec<(Call, Requirement)>> {
    let mut working = Vec::new();
    for (changed, call) in verdicts {
        let current = predict(index, &call, as_of);
        let goal = match (current.class, current.security) {
            (Class::Rejected | Class::Undetermined, _) => continue,
            (_, Security::MutualTls) => FixGoal::MutualTls,
            _ => FixGoal::Delivered,
        };
        if !goal.is_met_by(&changed) {
            return None;
        }
        working.push((call, Requirement { as_of, goal }));
    }
    Some(working)
}

/// Returns the pod with the called address, and the pod that receives the connection if that is another one. Also
/// returns one pod of every further workload that the proposal's objects select.
fn affected_pods<'a>(context: &FixContext<'a>, proposal: &[AcceptedObject]) -> Vec<&'a Arc<Pod>> {
    let mut pods: Vec<&Arc<Pod>> = context.called_pod.into_iter().collect();
    pods.extend(context.destination.map(|(pod, _)| pod).filter(|pod| context.called_pod != Some(pod)));
    let called_pods = pods.len();
    for pod in proposal.iter().flat_map(AcceptedObject::facts).flat_map(|fact| selected_pods(context, fact)) {
        let is_new =
            !pods.iter().any(|known| known.key.namespace == pod.key.namespace && known.workload == pod.workload);
        if is_new && has_own_address(pod) && pods.len() < called_pods + MAX_OTHER_WORKLOADS {
            pods.push(pod);
        }
    }
    pods
}

fn selected_pods<'a>(context: &FixContext<'a>, fact: &Fact) -> Vec<&'a Arc<Pod>> {
    match fact {
        Fact::Pod(pod) => context.index.pod(&pod.key).into_iter().collect(),
        Fact::EndpointSlice(slice) => {
            let keys = slice.endpoints.iter().filter_map(|endpoint| slice.pod_of(endpoint));
            keys.filter_map(|key| context.index.pod(&key)).collect()
        }
        Fact::PeerAuthentication(policy) => {
            let mut pods: Vec<&Arc<Pod>> = context.index.pods_in(&policy.key.namespace).collect();
            pods.retain(|pod| policy.selector.as_ref().is_some_and(|selector| selector.selects(&pod.labels)));
            pods.sort_by_key(|pod| &pod.key);
            pods
        }
        _ => Vec::new(),
    }
}

/// Returns the client of the rejected call, and one pod of each [`ClientKind`]: with a sidecar, in ambient mode, and
/// outside the mesh. For each kind, the function looks first in the destination's namespace, then in the client's
/// namespace, then in all others.
fn likely_clients<'a>(context: &FixContext<'a>, destination: &Pod) -> Vec<&'a Arc<Pod>> {
    let client_namespace = context.source.map(|pod| &pod.key.namespace);
    let nearest = || [Some(&destination.key.namespace), client_namespace].into_iter().flatten();
    let find_client = |kind: ClientKind| {
        nearest()
            .find_map(|namespace| context.index.typical_client(Some(namespace), kind, &destination.key))
            .or_else(|| context.index.typical_client(None, kind, &destination.key))
    };
    let mut clients: Vec<&Arc<Pod>> = context.source.into_iter().collect();
    for pod in ClientKind::ALL.into_iter().filter_map(find_client) {
        if clients.iter().all(|known| known.key != pod.key) {
            clients.push(pod);
        }
    }
    clients
}

/// Returns whether the pod is live and does not share the node's address.
fn has_own_address(pod: &Pod) -> bool {
    !pod.gone && !pod.host_network
}

/// Returns the first bytes that clients usually send to a port of this protocol.
fn typical_first_bytes(service: &RegistryService, port: &RegistryPort) -> Vec<ClientBytes> {
    let http = || ClientBytes::Http { http2: false, host: MaybeKnown::Known(Some(service.hostname.clone())) };
    match (port.protocol, port.protocol.outbound_listener()) {
        // The server sends the first bytes.
        (Protocol::MySql, _) => vec![ClientBytes::Nothing],
        (_, Some(ListenerProtocol::Http)) => vec![http()],
        (_, Some(ListenerProtocol::Auto)) => vec![http(), ClientBytes::Other],
        (_, Some(ListenerProtocol::Tcp)) => vec![ClientBytes::Other],
        (_, None) => Vec::new(),
    }
}
