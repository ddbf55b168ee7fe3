//! The rules by which a plugin reads an admitted connection (`docs/network-policy.md#names-and-http`).

use super::matching::{RuleMatch, SideView, match_subject};
use super::{Lifeline, PlacedRule, SideCheck, SideDecision, WireCheck, find_enforcement, find_lifelines};
use crate::mesh::facts::{Inspection, Pod, PolicyDirection, PolicyTier, RuleAction};
use crate::mesh::index::Index;
use std::sync::Arc;

/// A rule that makes the plugin read a connection.
#[derive(Clone, Copy, Debug)]
pub struct WireInspection<'a> {
    pub by: PlacedRule<'a>,
    /// Whether the rule surely applies, and no rule admits the connection unread.
    is_sure: bool,
    /// Whether the policies admit every request that the plugin can parse.
    admits_all: bool,
}

impl<'a> WireInspection<'a> {
    pub(super) fn find(view: &SideView<'_>, side: &SideCheck<'a>, admission: &SideDecision<'a>) -> Option<Self> {
        let SideDecision::Admitted(first) = admission else { return None };
        let match_rule =
            |own: PlacedRule<'_>| view.match_rule(own).and(|| match_subject(view.index, own.policy, &side.pod));
        // Only Cilium merges the rules of a tier. Any other rule that may admit the connection may be the one that does.
        let is_merged = |own: &PlacedRule<'_>| view.is_cilium && own.policy.terms.tier == PolicyTier::Default;
        let all = side.policies.iter().flat_map(|policy| PlacedRule::list(policy, side.direction));
        let mut reached = all.take_while(|own| !std::ptr::eq(own.rule, first.rule)).chain([*first]);
        let single = reached.find(|own| {
            let is_read = match own.rule.terms.inspection.as_deref() {
                // Only Cilium filters look-ups.
                Some(Inspection::Dns(_)) => !find_enforcement(view.index, own.policy).1,
                inspection => inspection.is_some(),
            };
            is_read && !is_merged(own) && match_rule(*own) != RuleMatch::No
        });
        if single.is_some() || !is_merged(first) {
            return single.map(|by| Self { by, is_sure: false, admits_all: false });
        }
        let rules = || {
            let policies = side.policies.iter().filter(|policy| policy.terms.tier == PolicyTier::Default);
            let rules = policies.flat_map(|policy| PlacedRule::list(policy, side.direction));
            rules.filter(|own| own.rule.terms.action == RuleAction::Allow)
        };
        let by = rules().find(|own| own.rule.terms.inspection.is_some() && match_rule(*own) != RuleMatch::No)?;
        let mut found = Self { by, is_sure: match_rule(by) == RuleMatch::Yes, admits_all: false };
        for own in rules() {
            let (inspection, matched) = (own.rule.terms.inspection.as_deref(), match_rule(own));
            found.is_sure &= inspection.is_some() || matched == RuleMatch::No;
            found.admits_all |= matched == RuleMatch::Yes
                && matches!(inspection, None | Some(Inspection::Http { admits_all: true, .. }));
        }
        Some(found)
    }

    pub fn parses_http(&self) -> bool {
        matches!(self.by.rule.terms.inspection.as_deref(), Some(Inspection::Http { .. }))
    }

    /// Returns the sentence for a gap.
    pub(super) fn describe_doubt(&self) -> String {
        format!("{} has {}, which may refuse the call and is not simulated", self.by, name_field(self.by))
    }
}

/// Returns the field of a rule that asks for its inspection.
fn name_field(PlacedRule { policy, rule, .. }: PlacedRule<'_>) -> &'static str {
    match rule.terms.inspection.as_deref() {
        Some(Inspection::Other(field, _)) => field,
        Some(Inspection::Dns(_)) if policy.terms.is_of_cilium() => "rules.dns",
        Some(Inspection::Dns(_)) => "domainNames",
        _ => "rules.http",
    }
}

impl WireCheck<'_> {
    /// Applies the rules on HTTP, given whether the bytes between the pods are plaintext HTTP.
    #[must_use]
    pub fn with_payload(mut self, is_plain_http: bool) -> Self {
        for side in &mut self.sides {
            match side.inspection.filter(WireInspection::parses_http) {
                Some(found) if is_plain_http && found.admits_all => side.inspection = None,
                Some(found) if !is_plain_http && found.is_sure => {
                    (side.decision, side.denying_rule) = (SideDecision::Denied, Some(found.by));
                }
                _ => {}
            }
        }
        self
    }
}

/// Returns a sentence if a rule on DNS may refuse the client's question for a host. `None` stands for an unknown host.
pub(crate) fn describe_dns_filter(index: &Index, client: &Arc<Pod>, host: Option<&str>) -> Option<String> {
    index.may_filter_dns().then_some(())?;
    let policies = index.selecting_policies(client, PolicyDirection::Egress);
    let rules = policies.iter().flat_map(|policy| PlacedRule::list(policy, PolicyDirection::Egress));
    let filters = rules.filter_map(|own| match own.rule.terms.inspection.as_deref()? {
        Inspection::Dns(patterns) => Some((own, patterns)),
        _ => None,
    });
    let filters: Vec<_> = filters.filter(|(own, _)| !find_enforcement(index, own.policy).1).collect();
    filters.first()?;
    let check = find_lifelines(index, client, Lifeline::Dns).into_iter().next()?.check(index);
    let by = check.sides.first()?.inspection.filter(|found| !found.admits_all)?.by.policy;
    // A policy of another tier decides alone.
    let mut applied = filters.iter().filter(|(own, _)| {
        if by.terms.is_of_cilium() { own.policy.terms.is_of_cilium() } else { std::ptr::eq(own.policy, by) }
    });
    let filter = applied.clone().next()?.0;
    if host.is_some_and(|host| applied.any(|(_, patterns)| patterns.iter().any(|own| is_name_of(own, host)))) {
        return None;
    }
    let (field, host) = (name_field(filter), host.unwrap_or("the called name"));
    Some(format!("{filter} has {field}, which may refuse the look-up of {host}"))
}

/// Returns whether a pattern surely matches a name. `*` stands for a part of one label, and a leading `**` for labels.
fn is_name_of(pattern: &str, name: &str) -> bool {
    let mut labels = name.rsplit('.');
    let fits = |part: &str, label: &str| match part.split_once('*') {
        Some((start, end)) => label.strip_prefix(start).is_some_and(|rest| rest.ends_with(end.trim_start_matches('*'))),
        None => part.eq_ignore_ascii_case(label),
    };
    pattern.trim_end_matches('.').rsplit('.').all(|part| labels.next().is_some_and(|label| fits(part, label)))
        && (labels.next().is_none() || pattern.starts_with("**."))
}
