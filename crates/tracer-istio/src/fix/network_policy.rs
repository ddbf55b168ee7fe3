//! Proposes NetworkPolicies that admit a call: one for each side that denies a connection of the call.
//!
//! Policies only add to each other, so a new one never changes an existing object. It selects only pods that an
//! existing policy already isolates, because any other pod would lose all its other connections.

use super::context::find_unused_key;
use super::selectors::{WorkloadLabels, is_kept, selects_other_workloads};
use super::{Proposal, ProposedObject, RejectedCall, Weakening};
use crate::assumed::is_stand_in;
use crate::mesh::facts::{
    Fact, Kind, LabelExpression, LabelOperator, LabelSelector, Labels, NetworkPeer, NetworkPolicy, NetworkPort,
    NetworkRule, ObjectKey, PeerCondition, Pod, PolicyDirection, PolicyTier,
};
use crate::mesh::index::{Index, Trial};
use crate::mesh::network_policy::{
    Lifeline, NAMESPACE_NAME_LABEL, SideCheck, WireConnection, WireEnd, find_cut_lifelines, surely_selects,
};
use crate::net::{HBONE_PORT, Ktime, Name, PROBE_ADDRESSES};
use crate::predict::predict_from;
use crate::verdict::{Cause, Class, Reason, Verdict};
use crate::walk::outcome::{Call, ClientBytes, MaybeKnown, Outcome, Outcomes};
use crate::walk::{find_wire_connections, walk_mesh};
use std::cmp::Reverse;
use std::net::IpAddr;
use std::sync::Arc;

/// The largest number of policies for one call. A call through a waypoint to one workload needs at most four.
const MAX_POLICIES: usize = 16;
/// The largest number of conditions that exclude other workloads from a selector.
const MAX_EXCLUSIONS: usize = 4;

fn has_denial(outcomes: &[Outcome]) -> bool {
    outcomes.iter().any(|outcome| outcome.reason == Reason::NetworkPolicyDenied)
}

/// Returns whether no NetworkPolicy denies a call, and nothing else surely rejects it. The first bytes of a denied call
/// are often unknown, so its verdict can stay undetermined.
pub(super) fn is_admitted(verdict: &Verdict) -> bool {
    verdict.class != Class::Rejected && verdict.candidates.iter().all(|one| one.reason != Reason::NetworkPolicyDenied)
}

/// Returns the denial among the candidates of a verdict without a reason. A policy can remove that candidate.
pub(super) fn find_candidate(verdict: &Verdict) -> Option<(Reason, Option<Cause>)> {
    let denial = verdict.candidates.iter().find(|one| one.reason == Reason::NetworkPolicyDenied)?;
    Some((denial.reason, denial.cause))
}

/// Returns a sentence for each lifeline that the client lacks with or without a patch.
pub(super) fn describe_cut_lifelines(index: &Index, client: &Arc<Pod>) -> Option<String> {
    let sentences = find_cut_lifelines(index, client).into_iter().map(|cut| match cut.lifeline {
        Lifeline::Istiod => {
            format!("Also admit its proxy to TCP port {} of istiod, or its next pod cannot start.", cut.port)
        }
        Lifeline::Dns => {
            format!("Also admit it to port {} of the cluster's DNS, or its calls by name still fail.", cut.port)
        }
    });
    let sentences: Vec<String> = sentences.collect();
    (!sentences.is_empty()).then(|| format!("That is not enough for {}. {}", client.workload.name, sentences.join(" ")))
}

/// Returns the explanation and the remedy for a denial by the policy of a plugin.
pub(super) fn describe_plugin_denial(index: &Index, call: &Call, as_of: Ktime) -> Option<(String, String)> {
    find_intended_connections(index, call, as_of).into_iter().find_map(|connection| {
        let check = connection.check(index);
        let side = check.denial().filter(|side| side.policies.iter().any(|own| own.terms.kind.is_of_plugin()))?;
        let explanation = format!("The network plugin drops this connection: {}.", check.describe_denial(index, side));
        let remedy = match side.denying_rule {
            Some(rule) => format!("narrow {rule}. There is no patch, because that rule denies it explicitly"),
            None => format!("add a rule to one of these policies for the {}", check.describe_side(side)),
        };
        Some((explanation, format!("If the call is intended, {remedy}.")))
    })
}

/// Returns the remedy for a denial whose peer is outside the cluster, at an unknown address.
pub(super) fn describe_unknown_peer(index: &Index, call: &Call, as_of: Ktime) -> Option<String> {
    find_wire_connections(index, call, as_of).into_iter().find_map(|connection| {
        let check = connection.clone().check(index);
        let SideCheck { direction, pod, .. } = check.possible_denial()?;
        let peers =
            if *direction == PolicyDirection::Ingress { "clients or of their load balancer" } else { "called host" };
        matches!(connection.subject_and_peer(*direction).1, WireEnd::Outside(ip) if is_stand_in(*ip)).then(|| {
            format!(
                "Add an {} rule for port {} to a NetworkPolicy of {}/{}, with an `ipBlock` for the addresses of the \
                 {peers}. There is no patch, because these addresses are unknown.",
                direction.field(),
                connection.port,
                pod.key.namespace,
                pod.workload.name
            )
        })
    })
}

/// Returns whether outcomes with a denial reproduce an observed failure. The evidence may have settled a doubt, or the
/// call may have failed later because the network plugin does not enforce policies.
pub(super) fn is_reproduced(index: &Index, rejected: &RejectedCall<'_>, outcomes: &[Outcome]) -> bool {
    let RejectedCall { call, reason, as_of, .. } = *rejected;
    let fails_later = || walk_mesh(index, call, as_of).first().is_some_and(|outcome| outcome.reason == reason);
    has_denial(outcomes) && (reason == Reason::NetworkPolicyDenied || fails_later())
}

/// Returns the outcomes and the verdict that a call has once the policies admit it.
pub(super) fn look_past_denials(
    index: &Index,
    rejected: &RejectedCall<'_>,
    outcomes: Outcomes,
    verdict: Verdict,
) -> (Outcomes, Verdict) {
    if !has_denial(&outcomes) {
        return (outcomes, verdict);
    }
    let outcomes = walk_mesh(index, rejected.call, rejected.as_of);
    let verdict = predict_from(index, rejected.call, rejected.as_of, &outcomes);
    (outcomes, verdict)
}

/// Adds to a proposal the policies that the call needs after it. Returns `None` if it needs too many, or if
/// there is nothing to propose.
pub(super) fn complete(trial: &mut Trial<'_>, mut proposal: Proposal, call: &Call, as_of: Ktime) -> Option<Proposal> {
    if trial.may_have_network_policies() {
        let mut trial = trial.nested();
        for object in &proposal {
            let companions = object.find_companions(&trial, as_of);
            for fact in [&object.fact].into_iter().chain(&companions) {
                trial.apply(as_of, fact);
            }
        }
        let limit = proposal.len() + MAX_POLICIES;
        for connection in find_intended_connections(&trial, call, as_of) {
            for direction in PolicyDirection::ALL {
                let check = connection.clone().check(&trial);
                let Some(side) = check.sides.iter().find(|side| side.direction == direction && side.may_deny()) else {
                    continue;
                };
                // `FixPlan` rejects the proposal if a side without a policy still denies the call.
                let Some(object) = admit(&trial, &connection, side) else { continue };
                drop(check);
                if proposal.len() >= limit {
                    return None;
                }
                trial.apply(as_of, &object.fact);
                proposal.push(object);
            }
        }
    }
    (!proposal.is_empty()).then_some(proposal)
}

/// Returns the connections that the client wants. If its Host or SNI is unknown, the proxy could route the call to any
/// Service on that port. Only the pods behind the called address count then.
pub(crate) fn find_intended_connections(index: &Index, call: &Call, as_of: Ktime) -> Vec<WireConnection> {
    let mut connections = find_wire_connections(index, call, as_of);
    let is_route_unknown = matches!(
        call.sends,
        ClientBytes::Unknown
            | ClientBytes::Http { host: MaybeKnown::Unknown, .. }
            | ClientBytes::Tls { sni: MaybeKnown::Unknown, .. }
    );
    if is_route_unknown && let Some(from) = connections.first().map(|first| first.from.clone()) {
        let called = WireConnection::find_direct(index, &from, call.to, as_of);
        let called: rustc_hash::FxHashSet<_> = called.iter().filter_map(|direct| direct.to.ip()).collect();
        let has_waypoint = |end: &WireEnd| end.pod().is_some_and(|pod| pod.is_waypoint());
        connections.retain(|WireConnection { from, to, .. }| {
            to.ip().is_some_and(|ip| called.contains(&ip)) || has_waypoint(from) || has_waypoint(to)
        });
    }
    connections
}

/// Returns the policy that admits a connection on one side.
pub(super) fn admit(index: &Index, connection: &WireConnection, side: &SideCheck<'_>) -> Option<ProposedObject> {
    let (pod, direction) = (&side.pod, side.direction);
    let namespace = &pod.key.namespace;
    let own = WorkloadSelector::find(index, pod).filter(|_| !pod.host_network)?;
    let pods = own.narrow_to_isolated(index, pod, &side.policies, direction).filter(|_| side.denying_rule.is_none())?;
    let own_name = own.describe(pod);
    let block = |ip: IpAddr| NetworkPeer::Block { cidr: ip.into(), except: Vec::new() };
    let (peers, peer_name, stem) = match connection.subject_and_peer(direction).1 {
        _ if side.misses_probes() => (PROBE_ADDRESSES.map(block).into(), "its node".to_owned(), "kubelet".to_owned()),
        WireEnd::Pod(other, _) if !other.host_network => {
            let found = WorkloadSelector::find(index, other)?;
            (vec![found.to_peer(other, namespace)], found.describe(other), other.workload.name.to_string())
        }
        WireEnd::Outside(ip) if !is_stand_in(*ip) => (vec![block(*ip)], ip.to_string(), ip.to_string()),
        // The peer's address is unknown, or no rule for it works with every network plugin.
        _ => return None,
    };
    let (port, own_stem) = (connection.port, &pod.workload.name);
    let rules = Some(vec![NetworkRule::new(peers, vec![NetworkPort::single(connection.transport, port)])]);
    let (stem, ingress, egress, from, to) = match direction {
        PolicyDirection::Egress => (format!("{own_stem}-to-{stem}"), None, rules, own_name, peer_name),
        PolicyDirection::Ingress => (format!("{own_stem}-from-{stem}"), rules, None, peer_name, own_name),
    };
    let key = find_policy_key(index, namespace, &stem, &port.to_string())?;
    let fact = Fact::NetworkPolicy(NetworkPolicy::new(key, pods, ingress, egress));
    Some(ProposedObject { fact, weakens: Some(Weakening::AdmitsConnection { direction, from, to, port }) })
}

pub(crate) fn find_policy_key(index: &Index, namespace: &Name, stem: &str, suffix: &str) -> Option<ObjectKey> {
    find_unused_key(index, Kind::NetworkPolicy, namespace, stem, suffix)
}

/// Writes the sentence for [`Weakening::AdmitsConnection`], without its full stop.
pub(super) fn describe_weakening(direction: PolicyDirection, from: &str, to: &str, port: u16) -> String {
    let tunnel =
        if port == HBONE_PORT { ", a tunnel to all ports that only an AuthorizationPolicy can narrow" } else { "" };
    match direction {
        PolicyDirection::Egress => format!("{from} will be allowed to connect to {to} on port {port}{tunnel}"),
        PolicyDirection::Ingress => format!("{to} will accept connections from {from} on port {port}{tunnel}"),
    }
}

/// Returns a selector for the pods that both selectors select. Both must select at least one common pod.
fn intersect(one: &LabelSelector, other: &LabelSelector) -> LabelSelector {
    let is_implied = |expression: &&LabelExpression| {
        one.match_labels.get(&expression.key).is_some() || one.match_expressions.contains(expression)
    };
    let expressions = other.match_expressions.iter().filter(|expression| !is_implied(expression));
    LabelSelector {
        match_labels: one.match_labels.iter().chain(other.match_labels.iter()).cloned().collect(),
        match_expressions: one.match_expressions.iter().chain(expressions).cloned().collect(),
    }
}

fn count_conditions(selector: &LabelSelector) -> usize {
    selector.match_labels.iter().count() + selector.match_expressions.len()
}

/// The narrowest selector for the present and future pods of a workload.
#[derive(Clone, Debug)]
pub(crate) struct WorkloadSelector {
    pub(crate) selector: LabelSelector,
    /// Whether it also selects pods of other workloads, which no label distinguishes.
    pub(crate) selects_others: bool,
}

impl WorkloadSelector {
    /// Returns `None` if the pod has no label that identifies its workload.
    pub(crate) fn find(index: &Index, pod: &Pod) -> Option<Self> {
        let mut pods: Vec<&Arc<Pod>> = index.pods_in(&pod.key.namespace).filter(|other| !other.gone).collect();
        pods.sort_unstable_by_key(|other| &other.key.name);
        let (replicas, others): (Vec<_>, Vec<_>) = pods.into_iter().partition(|other| other.workload == pod.workload);
        // A version label is the last resort, because an upgrade would end the rule's effect.
        let match_labels = WorkloadLabels::new(index, pod).selectors().into_iter().min_by_key(|labels| {
            let is_passing = labels.iter().any(|(key, _)| key.ends_with("version") || key.ends_with("/pod-name"));
            (selects_other_workloads(index, pod, labels), is_passing, Reverse(labels.iter().count()))
        })?;
        let mut selector = LabelSelector { match_labels, match_expressions: Vec::new() };
        let mut selects_others = false;
        for other in others {
            if !selector.selects(&other.labels) {
                continue;
            }
            let is_foreign = |key: &&Name| {
                pod.labels.get(key).is_none() && replicas.iter().all(|replica| replica.labels.get(key).is_none())
            };
            match other.labels.iter().filter(|label| is_kept(other, label)).map(|(key, _)| key).find(is_foreign) {
                Some(key) if selector.match_expressions.len() < MAX_EXCLUSIONS => {
                    let operator = LabelOperator::DoesNotExist;
                    selector.match_expressions.push(LabelExpression { key: key.clone(), operator, values: Vec::new() });
                }
                _ => selects_others = true,
            }
        }
        Some(Self { selector, selects_others })
    }

    /// Returns the shortest selector for those of these pods that one of the policies surely isolates.
    pub(super) fn narrow_to_isolated(
        &self,
        index: &Index,
        pod: &Pod,
        policies: &[&NetworkPolicy],
        direction: PolicyDirection,
    ) -> Option<LabelSelector> {
        let isolating = policies.iter().filter(|policy @ NetworkPolicy { terms, .. }| {
            surely_selects(index, policy, pod)
                && terms.tier == PolicyTier::Default
                && terms.is_isolating(direction)
                && terms.subject.iter().all(PeerCondition::is_about_namespace)
        });
        isolating.map(|policy| intersect(&self.selector, &policy.pods)).min_by_key(count_conditions)
    }

    /// Returns the peer for the workload of `pod`, in a policy of `namespace`.
    pub(crate) fn to_peer(&self, pod: &Pod, namespace: &Name) -> NetworkPeer {
        let namespaces = (pod.key.namespace != *namespace).then(|| select_namespace(&pod.key.namespace));
        NetworkPeer::Pods { namespaces, pods: self.selector.clone() }
    }

    fn describe(&self, pod: &Pod) -> String {
        let others = if self.selects_others { " (and other workloads with the same labels)" } else { "" };
        format!("{}/{}{others}", pod.key.namespace, pod.workload.name)
    }
}

pub(crate) fn select_label(key: &str, value: &str) -> LabelSelector {
    LabelSelector { match_labels: Labels::from_iter([(key.into(), value.into())]), match_expressions: Vec::new() }
}

pub(crate) fn select_namespace(name: &str) -> LabelSelector {
    select_label(NAMESPACE_NAME_LABEL, name)
}
