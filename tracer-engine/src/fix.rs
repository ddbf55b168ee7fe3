//! Changes of Kubernetes objects that repair rejected calls.
//!
//! 1. From the reason and cause of a call, `proposals` chooses the changes that may repair it. `routes` and
//!    `mutual_tls` make the objects.
//! 2. `plan` tries each proposal on the facts. It accepts a proposal that repairs the call and breaks no other call.

mod mutual_tls;
mod plan;
mod proposals;
mod routes;

use crate::classify::predict_from;
use crate::mesh::facts::{Fact, MtlsMode, ObjectKey};
use crate::mesh::index::{Index, Trial};
use crate::net::{Endpoint, Ktime, Name};
use crate::verdict::{Cause, Class, FixGoal, Reason, Security, Verdict, reason_text};
use crate::walk::outcome::Call;
use crate::walk::walk;
use mutual_tls::set_port_mtls_mode;
use plan::FixPlan;
use proposals::FixContext;
use std::fmt;

/// A rejected call to repair, with its verdict.
#[derive(Clone, Copy, Debug)]
pub struct RejectedCall<'a> {
    pub call: &'a Call,
    pub reason: Reason,
    pub cause: Option<Cause>,
    pub as_of: Ktime,
}

/// The changes that repair a list of calls. They can all be applied together.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Fix {
    /// One change per object.
    pub changes: Vec<ObjectChange>,
    /// The repair of each call, in the order of the calls. `None` if no change repairs the call.
    pub repairs: Vec<Option<Repair>>,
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
}

/// A way in which a change weakens security.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Weakening {
    /// A port accepts plaintext as well. If `mode` is `Disable`, it accepts only plaintext.
    AcceptsPlaintext {
        port: u16,
        workload: ObjectKey,
        /// Whether the policy also selects pods of other workloads.
        others: bool,
        mode: MtlsMode,
    },
    /// Clients no longer encrypt the traffic to this Service or pod.
    SendsPlaintext { to: String },
    /// The namespace may call an address that `REGISTRY_ONLY` blocked.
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

/// Finds the changes that repair these calls. `trial` has the facts, and may already contain other changes.
pub(crate) fn find_fix_in(trial: Trial<'_>, calls: &[RejectedCall<'_>]) -> Fix {
    let outcomes: Vec<_> = calls.iter().map(|rejected| plan::explain_failure(&trial, rejected)).collect();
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
    // If the first bytes are unknown, the call can be rejected for several reasons. A policy may remove only one of
    // these reasons, so each reason is tried.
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
            // The endpoints of a Service can belong to several workloads. All of them must accept plaintext.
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
        Some(Self { call, reason: verdict.reason?, cause: verdict.cause(), as_of })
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
