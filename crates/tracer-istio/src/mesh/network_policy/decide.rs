//! Takes a connection through the tiers of one pod's policies (`docs/network-policy.md#order`).
//!
//! A rule that may match is followed both ways. The decision is certain if all ways agree.

use super::inspection::WireInspection;
use super::matching::{RuleMatch, SideView, find_refusal, is_refused, match_subject};
use super::{DenialRisk, PlacedRule, PolicyDoubt, SideCheck, SideDecision, WireConnection, WireEnd};
use crate::mesh::facts::{
    Enforcement, Kind, NetworkPolicy, ObjectKey, Pod, PolicyDirection, PolicyOrder, PolicyTerms, PolicyTier, RuleAction,
};
use crate::mesh::index::Index;
use std::sync::Arc;

/// The ends that a connection may have.
#[derive(Default)]
struct PolicyEnds<'a> {
    admission: Option<SideDecision<'a>>,
    /// The first rule that may deny it with its tier, or else the first tier whose default may.
    denial: Option<(&'a PolicyTier, Option<PlacedRule<'a>>)>,
    doubt: Option<PolicyDoubt>,
    doubted: Option<&'a NetworkPolicy>,
    /// Whether it may leave the current tier by a rule.
    may_pass: bool,
    risk: DenialRisk,
}

/// Returns the order of a tier, and whether it passes on what its rules leave open. The numbers are Calico's.
fn find_tier(index: &Index, tier: &PolicyTier) -> Option<(PolicyOrder, bool)> {
    match tier {
        PolicyTier::Admin => Some((PolicyOrder::new(1e3), true)),
        PolicyTier::Default => Some((PolicyOrder::new(1e6), false)),
        PolicyTier::Baseline => Some((PolicyOrder::new(1e7), true)),
        PolicyTier::Named(name) => match index.calico_tier(&ObjectKey { namespace: "".into(), name: name.clone() })? {
            Enforcement::Tier { order, passes } => Some((*order, *passes)),
            _ => None,
        },
    }
}

/// Returns what other objects decide about a policy: the result of [`find_tier`], whether Cilium ignores its kind, and
/// whether Cilium refuses it for lack of a setting.
pub(crate) fn find_enforcement(index: &Index, policy: &NetworkPolicy) -> (Option<(PolicyOrder, bool)>, bool, bool) {
    (
        find_tier(index, &policy.terms.tier),
        index.cilium().is_some_and(|own| own.ignored_kinds.contains(&policy.terms.kind)),
        is_refused(index, policy),
    )
}

/// Returns whether a NetworkPolicy may admit a connection before this policy can deny it.
pub(crate) fn follows_network_policies(index: &Index, policy: &NetworkPolicy) -> bool {
    let rank = |terms: &PolicyTerms| Some((find_tier(index, &terms.tier)?.0, terms.order));
    !policy.terms.is_of_cilium()
        && rank(&policy.terms).is_none_or(|own| Some(own) >= rank(&PolicyTerms::of_kind(Kind::NetworkPolicy)))
}

/// Returns whether Cilium, if it runs, applies a policy of the last tier. It denies by default only after that tier.
pub(crate) fn is_baseline_of_cilium(index: &Index, policy: &NetworkPolicy) -> bool {
    (policy.terms.kind, &policy.terms.tier) == (Kind::ClusterNetworkPolicy, &PolicyTier::Baseline)
        && !find_enforcement(index, policy).1
}

/// Sorts policies into the order in which they decide. An unknown tier comes first, because it may.
pub(crate) fn sort_by_rank(index: &Index, policies: &mut [&NetworkPolicy]) {
    policies.sort_unstable_by(|one, other| {
        let ranks = [one, other].map(|NetworkPolicy { terms, .. }| {
            (find_tier(index, &terms.tier).map(|(order, _)| order), &terms.tier, terms.order)
        });
        // Calico compares `NAME/NAMESPACE/KIND` as one text.
        let [first, second] = [one, other].map(|NetworkPolicy { key, terms, .. }| {
            [&key.name, "/", &key.namespace, "/", terms.kind.name()].into_iter().flat_map(str::bytes)
        });
        ranks[0].cmp(&ranks[1]).then_with(|| first.cmp(second)).then(one.terms.spec.cmp(&other.terms.spec))
    });
}

pub(super) fn check_side<'a>(
    index: &'a Index,
    connection: &WireConnection,
    direction: PolicyDirection,
) -> Option<SideCheck<'a>> {
    let pod = connection.subject_and_peer(direction).0.pod()?;
    let (policies, refused) = index.split_selecting_policies(pod, direction);
    let mut side = SideCheck {
        direction,
        pod: Arc::clone(pod),
        policies,
        decision: SideDecision::NotIsolated,
        denying_rule: None,
        inspection: None,
        doubted: None,
        refused,
        risk: DenialRisk::default(),
    };
    if side.policies.is_empty() {
        return Some(side);
    }
    let is_ingress = direction == PolicyDirection::Ingress;
    let probe = connection.find_probe_address().filter(|_| is_ingress).map(WireEnd::Outside);
    let view = SideView::new(index, connection, direction, probe.as_ref(), &side.policies);
    let mut ends = PolicyEnds::default();
    // An earlier version of a ClusterNetworkPolicy may be in the first tier.
    ends.add_kept_version(index, side.policies.iter().filter(|policy| !policy.terms.is_of_cilium()));
    let tiers = || side.policies.chunk_by(|one, other| one.terms.tier == other.terms.tier);
    let is_late = |tier: &[&NetworkPolicy]| {
        tier[0].terms.tier == PolicyTier::Default
            && view.is_cilium
            && side.policies.iter().any(|policy| is_baseline_of_cilium(index, policy))
    };
    let pass_tier = |tier: &[&'a NetworkPolicy]| {
        let goes_on = ends.pass_tier(&view, pod, tier, is_late(tier));
        if goes_on && is_late(tier) && index.cilium().is_none() && ends.deny_by_default(&view, pod, tier) {
            ends.doubt.get_or_insert(PolicyDoubt::CiliumDiffers("apply the tier Baseline to an isolated pod"));
        }
        goes_on
    };
    if tiers().all(pass_tier)
        && tiers().filter(|tier| is_late(tier)).all(|tier| !ends.deny_by_default(&view, pod, tier))
    {
        ends.admission.get_or_insert(SideDecision::NotIsolated);
    }
    let is_unknown = |policy: &&NetworkPolicy| {
        policy.is_partial || is_refused(index, policy) || find_tier(index, &policy.terms.tier).is_none()
    };
    if side.policies.iter().any(is_unknown) {
        ends.risk.add_denial("unknown rules");
    }
    ends.doubt_last_pass(&view, &side.policies);
    if view.is_cilium
        && !is_ingress
        && ends.denial.is_none()
        && index.cilium().is_none_or(|cilium| !cilium.replaces_kube_proxy)
        && let Some(earlier) = connection
            .before_translation()
            .and_then(|own| check_side(index, &own, direction))
            .filter(SideCheck::may_deny)
    {
        return Some(SideCheck { decision: SideDecision::Doubtful(PolicyDoubt::NodePort), doubted: None, ..earlier });
    }
    let is_own_node = is_ingress
        && connection.node_port.is_none()
        && view.peer.node().is_some_and(|node| *node == pod.node && !node.is_empty())
        && index.cilium().is_none_or(|cilium| !cilium.guards_own_node);
    let PolicyEnds { admission, denial, doubt, doubted, risk, .. } = ends;
    side.risk = risk;
    if let Some(admission) = admission.as_ref().filter(|_| !is_own_node) {
        side.inspection = WireInspection::find(&view, &side, admission);
    }
    let Some((tier, rule)) = denial else { return Some(SideCheck { decision: admission?, ..side }) };
    if is_own_node && (rule.is_none() || !view.is_cilium) {
        return Some(SideCheck { decision: SideDecision::FromOwnNode, ..side });
    }
    let of_rules = doubt.filter(|_| admission.is_some());
    let doubt = of_rules.clone();
    let doubt = match probe {
        Some(WireEnd::Outside(ip)) => doubt.or(Some(PolicyDoubt::ProbeAddress(ip))),
        _ if rule.is_some() => doubt,
        _ => {
            let of_subject = pod.host_network.then(|| PolicyDoubt::HostNetwork(pod.key.clone()));
            of_subject
                .or(view.find_host_doubt())
                .or(doubt)
                .or(connection.node_port.is_some().then_some(PolicyDoubt::NodePort))
        }
    };
    side.doubted = doubted.filter(|_| doubt == of_rules);
    side.policies.retain(|policy| rule.map_or(policy.terms.tier == *tier, |own| std::ptr::eq(own.policy, *policy)));
    Some(SideCheck { decision: doubt.map_or(SideDecision::Denied, SideDecision::Doubtful), denying_rule: rule, ..side })
}

impl<'a> PolicyEnds<'a> {
    /// Adds the ends within one tier. Returns whether the connection may reach the next one.
    fn pass_tier(&mut self, view: &SideView<'_>, pod: &Pod, policies: &[&'a NetworkPolicy], only_rules: bool) -> bool {
        let tier = &policies[0].terms.tier;
        let passes = match (find_tier(view.index, tier), tier) {
            (None, PolicyTier::Named(name)) => {
                self.add_unknown(Some(tier), PolicyDoubt::UnknownTier(name.clone()));
                return true;
            }
            (found, _) => found.is_some_and(|(_, passes)| passes),
        };
        self.may_pass = false;
        for policy in policies.iter().filter(|policy| policy.is_partial) {
            let may_deny = policy.terms.kind != Kind::NetworkPolicy;
            if !may_deny {
                self.risk.add_escape(&policy.key);
            }
            self.add_unknown(
                may_deny.then_some(tier),
                PolicyDoubt::PartialPolicy(policy.terms.kind, policy.key.clone()),
            );
        }
        // Each denial of Cilium precedes all rules that admit.
        let mut of_cilium = policies.iter().filter(|policy| policy.terms.is_of_cilium());
        if of_cilium.any(|policy| self.apply_rules(view, pod, policy, Some(RuleAction::Deny))) {
            return false;
        }
        self.add_kept_version(view.index, policies.iter());
        // Kubernetes leaves the order within one priority to the plugin.
        let has_ties = matches!(tier, PolicyTier::Admin | PolicyTier::Baseline);
        for tied in policies.chunk_by(|one, other| has_ties && one.terms.order == other.terms.order) {
            let deciding = tied.iter().filter(|policy| self.apply_rules(view, pod, policy, None)).count();
            if deciding > 1 {
                self.doubt.get_or_insert(PolicyDoubt::SamePriority);
            }
            if deciding > 0 {
                return self.may_pass;
            }
        }
        passes || only_rules || !self.deny_by_default(view, pod, policies) || self.may_pass
    }

    /// Adds the end of a connection that no rule of a tier decides. Returns whether a policy surely isolates the pod.
    fn deny_by_default(&mut self, view: &SideView<'_>, pod: &Pod, policies: &[&'a NetworkPolicy]) -> bool {
        for policy in policies.iter().filter(|policy| policy.terms.is_isolating(view.direction)) {
            // A policy that may select the pod does not deny by default what one of its own rules decides.
            if !policy.is_partial
                && PlacedRule::list(policy, view.direction).any(|own| view.match_rule(own) == RuleMatch::Yes)
            {
                continue;
            }
            self.denial.get_or_insert((&policy.terms.tier, None));
            let RuleMatch::Maybe(doubt) = match_subject(view.index, policy, pod) else {
                self.risk.add_denial(&policy.terms.tier);
                return true;
            };
            self.add_doubt(policy, doubt);
            self.risk.add_denial_of_subject(&policy.terms.tier, (&policy.pods, policy.terms.digest));
        }
        false
    }

    /// Adds the ends by the rules of a policy, or by those with one action. Returns whether a rule surely decides.
    fn apply_rules(
        &mut self,
        view: &SideView<'_>,
        pod: &Pod,
        policy: &'a NetworkPolicy,
        only: Option<RuleAction>,
    ) -> bool {
        let is_wanted =
            |own: &PlacedRule<'_>| !policy.is_partial && only.is_none_or(|only| only == own.rule.terms.action);
        for found in PlacedRule::list(policy, view.direction).filter(is_wanted) {
            let matched = view.match_rule(found);
            let is_last = matched == RuleMatch::Yes;
            match found.rule.terms.action {
                _ if matched == RuleMatch::No => continue,
                RuleAction::Allow => self.admission = Some(SideDecision::Admitted(found)),
                RuleAction::Deny if matches!(self.denial, Some((_, Some(_)))) => {}
                RuleAction::Deny => self.denial = Some((&policy.terms.tier, Some(found))),
                RuleAction::Pass => self.may_pass = true,
            }
            let subject = match_subject(view.index, policy, pod);
            let surely_selects = subject == RuleMatch::Yes;
            match (policy.terms.kind, found.rule.terms.action) {
                (Kind::NetworkPolicy, _) if is_last && surely_selects => self.risk.admit(),
                (Kind::NetworkPolicy, _) => self.risk.add_uncertain_rule(view, found, surely_selects),
                (_, RuleAction::Deny) => self.risk.add_denial((&policy.key, policy.terms.digest, found.position)),
                // Cilium's rules that admit have no order.
                _ if is_last && surely_selects && policy.terms.is_of_cilium() => self.risk.admit(),
                _ => {}
            }
            let RuleMatch::Maybe(doubt) = matched.and(|| subject) else { return true };
            self.add_doubt(policy, doubt);
            if is_last {
                break;
            }
        }
        false
    }

    /// Notes that Cilium can turn a Pass of the last tier into the default denial of an isolated pod, even if an earlier
    /// tier admits the connection.
    fn doubt_last_pass(&mut self, view: &SideView<'_>, policies: &[&'a NetworkPolicy]) {
        let last = policies.iter().filter(|policy| view.is_cilium && is_baseline_of_cilium(view.index, policy));
        let mut rules = last.flat_map(|policy| PlacedRule::list(policy, view.direction));
        if let Some(pass) =
            rules.find(|own| own.rule.terms.action == RuleAction::Pass && view.match_rule(*own) != RuleMatch::No)
            && policies.iter().any(|policy| policy.terms.is_isolating(view.direction))
        {
            self.denial.get_or_insert((&pass.policy.terms.tier, Some(pass)));
            self.risk.add_overriding_denial("last pass");
            self.add_doubt(pass.policy, PolicyDoubt::CiliumDiffers("deny what a rule of the tier Baseline passes"));
        }
    }

    /// Notes a doubt that this policy raises, unless there is an earlier one.
    fn add_doubt(&mut self, policy: &'a NetworkPolicy, doubt: PolicyDoubt) {
        if self.doubt.is_none() {
            (self.doubt, self.doubted) = (Some(doubt), Some(policy));
        }
    }

    /// Notes the unknown rules of the version that Cilium keeps if it refuses one of these policies.
    fn add_kept_version<'p>(&mut self, index: &Index, mut policies: impl Iterator<Item = &'p &'a NetworkPolicy>)
    where
        'a: 'p,
    {
        if let Some((policy, refusal)) = policies.find_map(|own| Some((*own, find_refusal(index, own)?))) {
            self.add_doubt(policy, PolicyDoubt::Refused(refusal));
            self.add_unknown(Some(&policy.terms.tier), PolicyDoubt::Refused(refusal));
        }
    }

    /// Notes rules that are unknown. They may admit the connection, and with `denying` also deny it.
    fn add_unknown(&mut self, denying: Option<&'a PolicyTier>, doubt: PolicyDoubt) {
        self.admission.get_or_insert(SideDecision::NotIsolated);
        self.denial = self.denial.or(denying.map(|tier| (tier, None)));
        self.doubt.get_or_insert(doubt);
    }
}
