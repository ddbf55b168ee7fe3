//! AuthorizationPolicy in ambient mode: whether ztunnel lets a connection through to a pod.
//!
//! istiod converts each policy into a simpler form (`ambient/authorization.go convertAuthorizationPolicy`), which
//! ztunnel evaluates (ztunnel's `rbac.rs`). This form has only the addresses, the port and the client's identity.
//! ztunnel ignores policies with the actions CUSTOM and AUDIT.

use super::{AccessDecision, AccessDoubt, AccessRequest, Denial, Enforcer, RuleEvaluation, decide, matches_pattern};
use crate::mesh::facts::{
    Attribute, AttributeMatch, AuthorizationAction, AuthorizationPolicy, AuthorizationRule, Labels, MeshConfig,
};
use crate::mesh::request::{MaybeMatch, all_match, any_matches};

/// Applies the policies to a connection (`assert_rbac` in ztunnel's `state.rs`).
pub(crate) fn check_connection<'a>(
    mesh: &'a MeshConfig,
    policies: &[&'a AuthorizationPolicy],
    request: &AccessRequest<'_>,
) -> AccessDecision<'a> {
    let with_all = decide(Enforcer::Ztunnel, mesh, policies, request, &[]);
    // With sidecars, an empty selector selects all pods. In ambient mode, `selector: {}` selects no pod
    // (`buildWorkloadPolicies`), and the effect of `selector: {matchLabels: {}}` depends on how istiod decodes the
    // empty map. The facts do not distinguish these two forms. So decide both with and without the policies that have
    // an empty selector. If the two decisions differ, the result is unknown.
    let has_empty_selector = |policy: &&AuthorizationPolicy| policy.selector.as_ref().is_some_and(Labels::is_empty);
    if !policies.iter().any(has_empty_selector) {
        return with_all;
    }
    let (uncertain, certain): (Vec<_>, Vec<_>) = policies.iter().copied().partition(has_empty_selector);
    let without_uncertain = decide(Enforcer::Ztunnel, mesh, &certain, request, &[]);
    if with_all.denied_by.is_some() == without_uncertain.denied_by.is_some() {
        return AccessDecision { doubts: with_all.doubts, ..without_uncertain };
    }
    let doubt = AccessDoubt::DependsOn("whether istiod applies its empty selector in ambient mode");
    let doubts = uncertain.iter().map(|policy| (&policy.key, doubt.clone())).collect();
    AccessDecision { doubts, ..AccessDecision::default() }
}

/// The start of an identity in a certificate. A policy must leave it out.
pub(crate) const SCHEME: &str = "spiffe://";

/// Returns whether a rule has a condition that only a proxy which reads HTTP can check.
pub(crate) fn needs_http(rule: &AuthorizationRule) -> bool {
    conditions(rule).any(|own| own.attribute.is_http_only() || own.attribute == Attribute::RemoteIp)
}

/// Returns whether a DENY rule loses conditions in ztunnel, and can still match with the others.
pub(crate) fn denies_more(rule: &AuthorizationRule) -> bool {
    let remains = |item: &Vec<AttributeMatch>| item.iter().any(|own| is_supported(&own.attribute));
    needs_http(rule)
        && rule.when.iter().all(|own| is_supported_in_when(&own.attribute))
        && [&rule.from, &rule.to].into_iter().all(|items| items.is_empty() || items.iter().any(remains))
}

/// Returns whether the denial comes from a rule with conditions on HTTP: a DENY rule that has lost them, or an ALLOW
/// rule that istiod has dropped, and whose other conditions the connection meets.
pub(crate) fn has_http_rule(
    mesh: &MeshConfig,
    policies: &[&AuthorizationPolicy],
    request: &AccessRequest<'_>,
    denial: Denial<'_>,
) -> bool {
    if let Some(position) = denial.rule {
        return policies.iter().any(|own| own.key == *denial.policy && needs_http(&own.rules[position]));
    }
    let without_http = |policy: &&AuthorizationPolicy| {
        let mut rules: Vec<_> = policy.rules.iter().filter(|rule| needs_http(rule)).cloned().collect();
        for AuthorizationRule { from, to, when } in &mut rules {
            when.retain(|own| is_supported_in_when(&own.attribute));
            for items in [from, to] {
                for item in &mut *items {
                    item.retain(|own| is_supported(&own.attribute));
                }
                if items.iter().any(Vec::is_empty) {
                    items.clear();
                }
            }
        }
        AuthorizationPolicy { rules, ..AuthorizationPolicy::clone(policy) }
    };
    let allowing = policies.iter().filter(|own| own.action == AuthorizationAction::Allow && own.needs_waypoint());
    allowing.map(without_http).any(|policy| check_connection(mesh, &[&policy], request).denied_by.is_none())
}

/// Returns an ALLOW policy that names the client's principal with [`SCHEME`] in front.
pub(crate) fn find_principal_with_scheme<'a>(
    policies: &[&'a AuthorizationPolicy],
    request: &AccessRequest<'_>,
) -> Option<&'a AuthorizationPolicy> {
    let principal = request.peer?.principal();
    let mut allowing = policies.iter().copied().filter(|own| own.action == AuthorizationAction::Allow);
    allowing.find(|own| own.principals_with_scheme().any(|pattern| matches_pattern(pattern, &principal)))
}

fn conditions(AuthorizationRule { from, to, when }: &AuthorizationRule) -> impl Iterator<Item = &AttributeMatch> {
    from.iter().chain(to).flatten().chain(when)
}

impl AuthorizationPolicy {
    /// Returns whether ztunnel cannot enforce the policy as it is written.
    pub(crate) fn needs_waypoint(&self) -> bool {
        match self.action {
            AuthorizationAction::Audit => false,
            AuthorizationAction::Custom { .. } => true,
            _ => self.rules.iter().any(needs_http),
        }
    }

    pub(crate) fn has_scheme(&self) -> bool {
        self.principals_with_scheme().next().is_some()
    }

    /// Returns the principals that begin with [`SCHEME`], without it.
    fn principals_with_scheme(&self) -> impl Iterator<Item = &str> {
        let own = self.rules.iter().flat_map(conditions).filter(|own| own.attribute == Attribute::SourcePrincipal);
        own.flat_map(|own| &own.values).filter_map(|value| value.strip_prefix(SCHEME))
    }
}

impl RuleEvaluation<'_> {
    /// Returns whether the rule matches in ztunnel (`handleRule`).
    pub(super) fn matches_in_ztunnel(&self, rule: &AuthorizationRule) -> MaybeMatch {
        let AuthorizationRule { from, to, when } = rule;
        let needs_http = |condition: &AttributeMatch| {
            condition.attribute.is_http_only() || condition.attribute == Attribute::RemoteIp
        };
        // If ztunnel cannot check one of the conditions of an ALLOW rule, istiod leaves out the whole rule. The
        // remaining conditions alone would allow too much.
        if self.is_allow && from.iter().chain(to).flatten().any(needs_http) {
            return Some(false);
        }
        // A rule with an unsupported key in `when` has no effect. If it is an ALLOW rule, istiod leaves it out. If it
        // is a DENY rule, istiod keeps the rule but empties that item of `when`. An empty item never matches (see
        // `matches_item`), so the rule denies nothing.
        if when.iter().any(|condition| !is_supported_in_when(&condition.attribute)) {
            return Some(false);
        }
        let one_of = |items: &Vec<Vec<AttributeMatch>>| {
            if items.is_empty() { Some(true) } else { any_matches(items.iter().map(|item| self.matches_item(item))) }
        };
        let when = all_match(when.iter().map(|condition| self.matches_item(std::slice::from_ref(condition))));
        all_match([one_of(from), one_of(to), when])
    }

    /// Returns whether one item of `from`, `to` or `when` matches.
    ///
    /// istiod removes the conditions and values that ztunnel cannot check. If nothing remains, the item never matches
    /// (`RbacMatch::is_empty`). For example, a DENY rule with `{ports: ["80"], methods: [POST]}` denies all connections
    /// to port 80, but a DENY rule with only `{methods: [POST]}` denies nothing.
    fn matches_item(&self, conditions: &[AttributeMatch]) -> MaybeMatch {
        let remains = |AttributeMatch { attribute, values, not_values }: &&AttributeMatch| {
            is_supported(attribute) && values.iter().chain(not_values).any(|value| attribute.is_valid_value(value))
        };
        let mut remaining = conditions.iter().filter(remains).peekable();
        if remaining.peek().is_none() { Some(false) } else { all_match(remaining.map(|known| self.condition(known))) }
    }

    /// Returns whether the client's namespace or principal matches the pattern `value`. Unlike Envoy, ztunnel allows
    /// `*` only at the start or the end of a namespace pattern (`stringToMatch`). ztunnel also ignores aliases of the
    /// trust domain. For example, ztunnel takes `cluster.local` in a principal literally, whereas a sidecar treats it
    /// as an alias for every trust domain of the mesh.
    pub(super) fn matches_identity_in_ztunnel(&self, attribute: &Attribute, value: &str) -> bool {
        self.request.peer.is_some_and(|peer| match attribute {
            Attribute::SourceNamespace => matches_pattern(value, peer.namespace),
            _ => matches_pattern(value, &peer.principal()),
        })
    }
}

fn is_supported(attribute: &Attribute) -> bool {
    is_supported_in_when(attribute) || *attribute == Attribute::SourceServiceAccount
}

/// Returns whether ztunnel supports this attribute as a key of `when` (`l4WhenAttributes`).
fn is_supported_in_when(attribute: &Attribute) -> bool {
    matches!(
        attribute,
        Attribute::SourceIp
            | Attribute::SourceNamespace
            | Attribute::SourcePrincipal
            | Attribute::DestinationIp
            | Attribute::DestinationPort
    )
}
