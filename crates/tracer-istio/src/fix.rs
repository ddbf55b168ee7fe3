//! Finds the changes of Kubernetes objects that repair rejected calls.
//!
//! 1. The module `proposals` uses the reason and cause of a call to choose proposals: sets of changes that may repair
//!    the call. The modules `headless`, `routes` and `mutual_tls` build the objects of each proposal, with the labels
//!    that `selectors` chooses, `gateway` those for a gateway, `waypoint` those for ambient mode and `scrapes` those for
//!    metrics. The module `obstacles` rules out ports that no fix may open.
//! 2. `FixPlan` temporarily applies each proposal to the facts, and simulates the call again. It accepts a proposal
//!    that repairs the call and breaks none of the `typical_calls`. It prefers one without `side_effects`, and otherwise
//!    names them.
//! 3. If the changes do not reach the client's open connections, the repair includes a `restart`.
//! 4. The module `advice` describes the case and the changes.
//!
//! The modules `idle_timeout`, `added_tls` and `lookups` have the fixes for failures that the simulation cannot reproduce.
//! The module `merged_metrics` has the repair that moves a scrape to another port.

mod added_tls;
mod advice;
mod context;
mod gateway;
mod guards;
mod headless;
mod idle_timeout;
mod lookups;
mod merged_metrics;
mod mutual_tls;
pub(crate) mod network_policy;
mod obstacles;
mod phrases;
mod plan;
mod proposals;
mod restart;
mod routes;
mod scrapes;
mod selectors;
mod side_effects;
mod typical_calls;
pub(crate) mod waypoint;

pub use added_tls::{find_tls_rule, remove_added_tls};
pub use guards::denies_every_request;
pub use idle_timeout::shorten_idle_timeout;
pub use lookups::admit_lookups;
pub use merged_metrics::{MergedRepair, MergedScrape};
pub use restart::{Restart, RestartMethod};
pub use scrapes::{MERGED_METRICS_PATH, MERGED_METRICS_PORT, SCRAPE_HEADER, has_merged_metrics};
pub use side_effects::SideEffect;

use crate::mesh::endpoint_controller::change_slices;
use crate::mesh::facts::{Fact, MtlsMode, ObjectKey, PolicyDirection};
use crate::mesh::index::{Index, Trial};
use crate::net::{Endpoint, Ktime, Name};
use crate::predict::predict_from;
use crate::verdict::{Cause, Class, FixGoal, Reason, Security, Verdict, reason_text};
use crate::walk::outcome::{Call, Circumstances, Outcome, Outcomes};
use crate::walk::walk;
use advice::{CaseTexts, describe_case};
use context::FixContext;
use mutual_tls::set_port_mtls_mode;
use plan::FixPlan;
use restart::KeptConnection;
use side_effects::find_side_effects;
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

/// What the kernel showed of a call. All fields are `None` for a call that was not observed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CallEvidence {
    /// Whether a process listens on the destination's port.
    pub listens: Option<bool>,
    /// Whether the client keeps its connection open. If it does not, a fix needs no restart.
    pub stays_open: Option<bool>,
    /// The client's address. A pod with the same name and another address has replaced the client.
    pub client_ip: Option<IpAddr>,
}

/// The texts for one call, which name the objects of its case. They replace the general texts of the verdict.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Advice {
    pub explanation: Option<String>,
    pub remedy: Option<String>,
    /// The remedy for an answer that withholds the patch.
    pub without_patch: Option<String>,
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
    /// The ways in which the change weakens security or breaks other calls.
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

/// A way in which a change weakens security or breaks other calls.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Weakening {
    /// A port accepts plaintext in addition to mutual TLS. If `mode` is `Disable`, the port accepts only plaintext.
    AcceptsPlaintext {
        port: u16,
        workload: ObjectKey,
        /// Whether the PeerAuthentication also selects pods of other workloads.
        others: bool,
        mode: MtlsMode,
        extent: PlaintextExtent,
    },
    /// Clients no longer encrypt the traffic to this Service or pod.
    SendsPlaintext { to: String },
    /// The pods of the namespace are allowed to call an address that `REGISTRY_ONLY` blocked.
    AllowsOutbound { namespace: Name, to: Endpoint },
    /// A new NetworkPolicy admits connections that the others deny.
    AdmitsConnection { direction: PolicyDirection, from: String, to: String, port: u16 },
    /// The sidecars of this workload serve its metrics without mutual TLS.
    ExposesMetrics(ObjectKey),
    /// A new NetworkPolicy admits the clients of this port to the merged metrics.
    AdmitsToMergedPort { workload: ObjectKey, port: u16 },
    /// A gateway serves this host and path.
    Publishes(String),
    /// Only a waypoint enforces this policy, which names its kind.
    OnlyAtWaypoint(String),
    /// An effect that the change does not need in order to repair its call.
    SideEffect(SideEffect),
}

/// What a client can reach on a port that accepts plaintext.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PlaintextExtent {
    Port,
    /// The whole port, although the repaired call only scrapes it.
    MoreThanMetrics,
    /// Only `GET` with this path.
    Path(Name),
}

/// Changes that may repair a call, to be applied together.
pub(crate) type Proposal = Vec<ProposedObject>;

/// One object of a proposal.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct ProposedObject {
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
    let connections: Vec<_> = calls.iter().map(|rejected| KeptConnection::find(&trial, rejected)).collect();
    let new_calls: Vec<Call> = calls.iter().map(|rejected| rejected.build_new_call(&trial)).collect();
    let is_closed = |to| calls.iter().any(|other| other.reason == Reason::AppNotListening && other.call.to == to);
    let knows_requests: Vec<bool> = calls.iter().map(|rejected| rejected.call.request.is_some()).collect();
    let calls = calls.iter().zip(&new_calls).map(|(rejected, call)| {
        let mut evidence = rejected.evidence;
        // An application that declares the port may only have been starting.
        if evidence.listens.is_none()
            && is_closed(call.to)
            && !obstacles::is_declared_at(&trial, call.to, rejected.as_of)
        {
            evidence.listens = Some(false);
        }
        RejectedCall { call, evidence, ..*rejected }
    });
    let calls: Vec<RejectedCall<'_>> = calls.collect();
    let outcomes: Vec<_> = calls.iter().map(|rejected| reproduce(&trial, rejected)).collect();
    let describe = |at: usize| describe_case(&trial, &calls[at], outcomes[at].as_deref(), knows_requests[at]);
    let mut texts: Vec<CaseTexts> = (0..calls.len()).map(describe).collect();
    let mut plan = FixPlan::new(trial, calls.len() > 1);
    for (position, ((rejected, outcomes), connection)) in calls.iter().zip(outcomes).zip(&connections).enumerate() {
        match outcomes {
            _ if rejected.evidence.listens == Some(false) => {}
            Some(outcomes) if rejected.goal() != FixGoal::Nothing => plan.repair(position, rejected, outcomes),
            None if connection.as_ref().is_some_and(|connection| connection.is_outdated) => {
                plan.keep_working(position, rejected);
            }
            _ => {}
        }
        if let Some(denial) = plan.take_denial(position) {
            texts[position].add_denial(rejected, &denial);
        }
    }
    let (changes, repairs) = plan.finish(&calls, &connections);
    let advice = texts.into_iter().zip(&repairs).map(|(texts, repair)| texts.into_advice(&changes, repair.as_ref()));
    Fix { advice: advice.collect(), changes, repairs }
}

/// Returns the simulated outcomes of the call. Returns `None` if the call needs neither a fix nor advice, or if the
/// simulation ends with a reason other than `rejected.reason`. A repair can be checked only if the simulation
/// reproduces the failure.
fn reproduce(index: &Index, rejected: &RejectedCall<'_>) -> Option<Outcomes> {
    let has_problem = matches!(rejected.reason.class(), Class::Rejected)
        || matches!(rejected.reason, Reason::Passthrough | Reason::SourceUncaptured);
    if !has_problem || rejected.cause == Some(Cause::InitContainer) {
        return None;
    }
    let outcomes = walk(index, rejected.call, rejected.as_of);
    let is_reproduced =
        choose_outcome(&outcomes, rejected.reason).is_some_and(|outcome| outcome.reason == rejected.reason);
    (is_reproduced || network_policy::is_reproduced(index, rejected, &outcomes)).then_some(outcomes)
}

/// Returns the outcome that stands for a call with this reason. A gateway may have routes with other outcomes too.
fn choose_outcome(outcomes: &[Outcome], reason: Reason) -> Option<&Outcome> {
    outcomes.iter().find(|outcome| !outcome.gateways.is_empty() && outcome.reason == reason).or(outcomes.first())
}

/// Returns a new or changed PeerAuthentication with which the port that rejects this call accepts plaintext. Returns
/// nothing if no policy helps. Leaves `trial` unchanged.
pub(crate) fn accept_plaintext(trial: &mut Trial<'_>, call: &Call, as_of: Ktime) -> Vec<ObjectChange> {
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
            let is_repaired = is_accepted && predict_from(trial, call, as_of, &patched).class != Class::Rejected;
            trial.revert_to(before);
            if is_repaired {
                let facts: Vec<&Fact> = proposal.iter().map(|object| &object.fact).collect();
                let intended: Vec<&Weakening> = proposal.iter().flat_map(|object| &object.weakens).collect();
                let effects = find_side_effects(trial, (call, outcome, as_of), &facts, &intended, usize::MAX);
                let to_change = |object: ProposedObject| {
                    let mut change = object.into_change(trial);
                    change.weakens.extend(effects.iter().cloned().map(Weakening::SideEffect));
                    change
                };
                return proposal.into_iter().map(to_change).collect();
            }
        }
    }
    Vec::new()
}

impl<'a> RejectedCall<'a> {
    /// Returns `None` if the verdict has no reason, and neither a NetworkPolicy nor a route that leads nowhere may reject
    /// the call.
    pub fn new(call: &'a Call, verdict: &Verdict, as_of: Ktime) -> Option<Self> {
        let own = verdict.reason.map(|reason| (reason, verdict.cause()));
        let backend = verdict.candidates.iter().find(|one| advice::is_dead_end(one.reason, one.cause));
        let backend = backend.map(|one| (one.reason, one.cause));
        let (reason, cause) = own.or_else(|| network_policy::find_candidate(verdict)).or(backend)?;
        Some(Self { call, reason, cause, as_of, evidence: CallEvidence::default() })
    }

    fn goal(&self) -> FixGoal {
        match self.cause {
            Some(Cause::ConnectionTooOld) => FixGoal::Delivered,
            _ => reason_text(self.reason, self.cause).fix_goal,
        }
    }

    /// Returns the call as a new connection. An observed denial gets a plain request, because the simulation evaluates
    /// the policies of a sidecar only for a known request.
    fn build_new_call(&self, index: &Index) -> Call {
        let Call { request, circumstances, .. } = self.call;
        let request = scrapes::assume_request(index, self).or_else(|| request.clone());
        let request = request.or_else(|| (self.reason == Reason::AuthorizationDenied).then(Arc::default));
        Call { request, circumstances: Circumstances { kept_on: None, ..*circumstances }, ..self.call.clone() }
    }
}

impl FixGoal {
    /// Returns whether a call with this verdict meets the goal.
    fn is_met_by(self, verdict: &Verdict) -> bool {
        let delivered = !matches!(verdict.class, Class::Rejected | Class::Undetermined);
        match self {
            FixGoal::Nothing => false,
            FixGoal::Admitted => network_policy::is_admitted(verdict),
            FixGoal::Delivered => delivered,
            // The security in the verdict of a call through a gateway is that of the connection to the gateway.
            FixGoal::MutualTls => {
                delivered && (verdict.security == Security::MutualTls || verdict.reason == Some(Reason::ToGateway))
            }
        }
    }
}

impl ProposedObject {
    /// Returns the objects that controllers will write: the EndpointSlices of a Service, and the pod of a waypoint.
    fn find_companions(&self, index: &Index, as_of: Ktime) -> Vec<Fact> {
        match &self.fact {
            Fact::Service(service) => change_slices(index, service).into_iter().map(Fact::EndpointSlice).collect(),
            Fact::Gateway(gateway) => vec![Fact::Pod(waypoint::assume_pod(index, gateway, as_of))],
            _ => Vec::new(),
        }
    }

    /// `index` has the facts before the change.
    pub(crate) fn into_change(self, index: &Index) -> ObjectChange {
        let before = index.undo_delta(self.fact.kind(), &self.fact.key()).fact().cloned();
        ObjectChange { before, after: self.fact, weakens: self.weakens.into_iter().collect() }
    }
}

impl From<Fact> for ProposedObject {
    fn from(fact: Fact) -> Self {
        Self { fact, weakens: None }
    }
}

impl Weakening {
    /// Returns whether calls that work today will fail. Everything else lowers the protection.
    pub fn is_break(&self) -> bool {
        matches!(self, Self::SideEffect(effect) if effect.is_break())
    }
}

impl fmt::Display for Weakening {
    /// Writes a sentence without its full stop.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AcceptsPlaintext { port, workload, others, mode, extent } => {
                let others = if *others { " and of other workloads with the same labels" } else { "" };
                let only = if *mode == MtlsMode::Disable { "only " } else { "" };
                write!(f, "port {port} of {workload}{others} will accept {only}plaintext")?;
                match extent {
                    PlaintextExtent::Port => Ok(()),
                    PlaintextExtent::MoreThanMetrics => {
                        f.write_str(", not only for metrics but also for any API on it")
                    }
                    PlaintextExtent::Path(path) => write!(f, " from any client, but only for GET {path}"),
                }
            }
            Self::OnlyAtWaypoint(policy) => {
                write!(f, "{policy} will not check calls that bypass the waypoint, such as those to a pod's IP")
            }
            Self::SendsPlaintext { to } => write!(f, "clients will send plaintext to {to}"),
            Self::AllowsOutbound { namespace, to } => {
                write!(f, "pods of namespace {namespace} will be allowed to call {to} outside the mesh")
            }
            Self::AdmitsConnection { direction, from, to, port } => {
                f.write_str(&network_policy::describe_weakening(*direction, from, to, *port))
            }
            Self::ExposesMetrics(workload) => write!(
                f,
                "any client that can reach port {MERGED_METRICS_PORT} of {workload} can read its metrics, in plaintext"
            ),
            Self::AdmitsToMergedPort { workload, port } => write!(
                f,
                "the clients of port {port} of {workload} can also reach port {MERGED_METRICS_PORT}, in plaintext"
            ),
            Self::Publishes(url) => write!(f, "the gateway will serve {url} to its clients"),
            Self::SideEffect(effect) => effect.fmt(f),
        }
    }
}
