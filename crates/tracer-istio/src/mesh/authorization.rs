//! AuthorizationPolicy: whether the proxy of a workload lets a call through (`security/authz/builder/builder.go`).

pub(crate) mod ztunnel;

use super::facts::{
    Attribute, AttributeMatch, AuthorizationAction, AuthorizationPolicy, AuthorizationRule, Labels, MeshConfig,
    ObjectKey,
};
use super::index::Index;
use super::proxy_scope::is_discovered;
use super::release::IstioRelease;
use super::request::{MaybeMatch, RequestHead, all_match, any_matches};
use super::request_authentication::TokenCheck;
use crate::net::{Endpoint, Name};
use ipnet::IpNet;
use std::net::IpAddr;

/// A call as the proxy of its destination sees it.
#[derive(Clone, Debug)]
pub(crate) struct AccessRequest<'a> {
    /// The identity in the client's mesh certificate. `None`: the client has no such certificate.
    pub(crate) peer: Option<ClientIdentity<'a>>,
    pub(crate) source: Option<IpAddr>,
    /// Ranges of which one holds the source, if that is unknown. Empty: it may be any address.
    pub(crate) source_ranges: Vec<IpNet>,
    /// Whether the proxy is a waypoint. A waypoint checks the call on an internal listener, whose connections have no
    /// IP address of their own. So `ipBlocks` and `source.ip` match no client, but `remoteIpBlocks` and `remote.ip`
    /// work as usual.
    pub(crate) at_waypoint: bool,
    pub(crate) destination: Endpoint,
    /// The server name in the TLS handshake. Empty if there is none.
    pub(crate) sni: Name,
    /// `None`: the proxy handles the connection as TCP.
    pub(crate) http: Option<HttpAccess<'a>>,
}

/// The identity of a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ClientIdentity<'a> {
    pub(crate) trust_domain: &'a str,
    pub(crate) namespace: &'a str,
    pub(crate) account: &'a str,
}

impl ClientIdentity<'_> {
    /// Returns the identity as policies write it, such as `cluster.local/ns/shop/sa/web`.
    fn principal(self) -> String {
        let ClientIdentity { trust_domain, namespace, account } = self;
        format!("{trust_domain}/ns/{namespace}/sa/{account}")
    }
}

/// The HTTP request of a call. Unknown parts are `None`.
#[derive(Clone, Debug)]
pub(crate) struct HttpAccess<'a> {
    pub(crate) authority: Option<&'a str>,
    pub(crate) head: Option<&'a RequestHead>,
    /// The method, if a route has rewritten the rest of the head.
    pub(crate) kept_method: Option<&'a str>,
    pub(crate) token: TokenCheck<'a>,
    /// The release of the istiod that translates the policies.
    pub(crate) release: IstioRelease,
}

/// The decision of all policies together.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct AccessDecision<'a> {
    /// The policy that denies the call.
    pub(crate) denied_by: Option<Denial<'a>>,
    /// The ALLOW policy that lets the call through, and the position of the matching rule.
    pub(crate) allowed_by: Option<(&'a ObjectKey, usize)>,
    /// The policies that may or may not deny the call, each with the reason for this doubt.
    pub(crate) doubts: Vec<(&'a ObjectKey, AccessDoubt)>,
}

/// The policy behind a denial.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Denial<'a> {
    pub(crate) policy: &'a ObjectKey,
    /// The position of the rule that denies the call. `None`: there are ALLOW policies, but none of their rules
    /// matches.
    pub(crate) rule: Option<usize>,
}

/// Why it is unknown whether a policy denies a call.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum AccessDoubt {
    /// An external service decides.
    AsksProvider(Name),
    /// The policy depends on an unknown value, such as `the path`.
    DependsOn(&'static str),
    /// mesh-tracer does not evaluate the policy. For example, this happens for an observed flow, because its HTTP
    /// request is unknown.
    NotEvaluated,
    /// The client has not sent anything yet. The proxy denies the call as soon as the client sends a byte.
    WaitsForClient,
}

/// The kind of proxy that enforces policies. A rule can match a call in Envoy but not in ztunnel, or the reverse.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Enforcer {
    Envoy,
    Ztunnel,
}

/// Policies with the same action, which are evaluated together.
struct PolicySet<'a> {
    enforcer: Enforcer,
    policies: Vec<&'a AuthorizationPolicy>,
    mesh: &'a MeshConfig,
}

/// Returns the policies that the proxy of a workload enforces. These policies are in the root namespace or in the
/// workload's own namespace.
pub fn find_policies<'a>(
    index: &'a Index,
    mesh: &'a MeshConfig,
    namespace: &'a Name,
    labels: &'a Labels,
) -> impl Iterator<Item = &'a AuthorizationPolicy> {
    let own = (mesh.root_namespace != *namespace).then_some(namespace);
    let namespaces = [Some(&mesh.root_namespace), own].into_iter().flatten();
    let policies = namespaces
        .filter(|known| is_discovered(index, mesh, known))
        .flat_map(|known| index.authorization_policies_for(known, labels));
    policies
        .filter(|policy| policy.targets.is_empty())
        .filter(|policy| !policy.dry_run && policy.selector.as_ref().is_none_or(|selector| selector.selects(labels)))
}

/// Applies all policies with the action CUSTOM, which leave the decision to an external service (a provider). The proxy
/// checks these policies first, then the request's tokens (JWTs), and then all other policies.
pub(crate) fn check_custom<'a>(
    index: &Index,
    mesh: &'a MeshConfig,
    policies: &[&'a AuthorizationPolicy],
    request: &AccessRequest<'_>,
    allows_several_providers: bool,
) -> AccessDecision<'a> {
    let mut decision = AccessDecision::default();
    let provider = |policy: &&'a AuthorizationPolicy| match &policy.action {
        AuthorizationAction::Custom { provider } => Some((*policy, provider)),
        _ => None,
    };
    let custom: Vec<_> = policies.iter().filter_map(provider).collect();
    let has_several = custom.iter().any(|(_, provider)| *provider != custom[0].1);
    for (policy, provider) in custom {
        let known = mesh.authorization_providers.iter().find(|known| known.name == *provider);
        let known = known.filter(|known| index.has_host(&known.service) && (!has_several || allows_several_providers));
        if known.is_some_and(|known| known.http_only && request.http.is_none()) {
            continue;
        }
        let set = PolicySet { enforcer: Enforcer::Envoy, policies: vec![policy], mesh };
        let matched = set.find_match(request, &[], false);
        match (matched.decisive, known) {
            // Without a valid provider, the proxy denies every call that the policy matches (`getBadCustomDenyRules`).
            // By default, istiod allows only one provider for each workload. If the policies name several providers,
            // all of these providers count as invalid.
            (Some((policy, rule)), None) => {
                decision.denied_by.get_or_insert(Denial { policy: &policy.key, rule: Some(rule) });
            }
            (Some((policy, _)), Some(_)) => {
                decision.doubts.push((&policy.key, AccessDoubt::AsksProvider(provider.clone())));
            }
            (None, _) => decision.doubts.extend(matched.open),
        }
    }
    decision
}

/// Applies all policies with the actions DENY and ALLOW.
pub(crate) fn check_access<'a>(
    mesh: &'a MeshConfig,
    policies: &[&'a AuthorizationPolicy],
    request: &AccessRequest<'_>,
) -> AccessDecision<'a> {
    check_after_login(mesh, policies, request, &[])
}

/// Like [`check_access`], but the headers that match `login_headers` have unknown values.
pub(crate) fn check_after_login<'a>(
    mesh: &'a MeshConfig,
    policies: &[&'a AuthorizationPolicy],
    request: &AccessRequest<'_>,
    login_headers: &[Name],
) -> AccessDecision<'a> {
    decide(Enforcer::Envoy, mesh, policies, request, login_headers)
}

/// Returns whether one rule of a policy matches a call in Envoy.
pub(crate) fn matches_rule(
    mesh: &MeshConfig,
    policy: &AuthorizationPolicy,
    rule: &AuthorizationRule,
    request: &AccessRequest<'_>,
) -> MaybeMatch {
    let (policy_namespace, is_allow) = (&policy.key.namespace, policy.action == AuthorizationAction::Allow);
    RuleEvaluation { enforcer: Enforcer::Envoy, request, mesh, policy_namespace, is_allow, login_headers: &[] }
        .matches(rule)
}

/// Applies the DENY policies first. If no DENY policy matches and ALLOW policies exist, one ALLOW policy must match.
fn decide<'a>(
    enforcer: Enforcer,
    mesh: &'a MeshConfig,
    policies: &[&'a AuthorizationPolicy],
    request: &AccessRequest<'_>,
    login_headers: &[Name],
) -> AccessDecision<'a> {
    let with_action = |action: AuthorizationAction| PolicySet {
        enforcer,
        policies: policies.iter().copied().filter(|policy| policy.action == action).collect(),
        mesh,
    };
    let denying = with_action(AuthorizationAction::Deny).find_match(request, login_headers, false);
    if let Some((policy, rule)) = denying.decisive {
        let denied_by = Some(Denial { policy: &policy.key, rule: Some(rule) });
        return AccessDecision { denied_by, ..AccessDecision::default() };
    }
    let mut doubts = denying.open;
    let allowing = with_action(AuthorizationAction::Allow);
    let allowed = allowing.find_match(request, login_headers, true);
    let mut denied_by = None;
    if allowed.decisive.is_none()
        && let Some(first) = allowing.policies.first()
    {
        if allowed.open.is_empty() {
            denied_by = Some(Denial { policy: &first.key, rule: None });
        }
        doubts.extend(allowed.open);
    }
    let unknown = policies.iter().filter(|policy| policy.action == AuthorizationAction::Unknown);
    doubts.extend(unknown.map(|policy| (&policy.key, AccessDoubt::DependsOn("its action"))));
    let allowed_by = allowed.decisive.map(|(policy, rule)| (&policy.key, rule));
    AccessDecision { denied_by, allowed_by, doubts }
}

/// The first rule that certainly matches, and the policies whose match depends on an unknown value.
struct FoundMatch<'a> {
    decisive: Option<(&'a AuthorizationPolicy, usize)>,
    open: Vec<(&'a ObjectKey, AccessDoubt)>,
}

impl<'a> PolicySet<'a> {
    fn find_match(&self, request: &AccessRequest<'_>, login_headers: &[Name], is_allow: bool) -> FoundMatch<'a> {
        let mut found = FoundMatch { decisive: None, open: Vec::new() };
        for policy in &self.policies {
            for (position, rule) in policy.rules.iter().enumerate() {
                let (enforcer, mesh, policy_namespace) = (self.enforcer, self.mesh, &policy.key.namespace);
                let evaluation = RuleEvaluation { enforcer, request, mesh, policy_namespace, is_allow, login_headers };
                let is_match = match enforcer {
                    Enforcer::Envoy => evaluation.matches(rule),
                    Enforcer::Ztunnel => evaluation.matches_in_ztunnel(rule),
                };
                match is_match {
                    Some(true) => {
                        found.decisive.get_or_insert((*policy, position));
                    }
                    None => {
                        let doubt = (&policy.key, AccessDoubt::DependsOn(evaluation.find_unknown(rule)));
                        if !found.open.contains(&doubt) {
                            found.open.push(doubt);
                        }
                    }
                    Some(false) => {}
                }
            }
        }
        found
    }
}

/// The evaluation of one rule for one call.
struct RuleEvaluation<'e> {
    enforcer: Enforcer,
    request: &'e AccessRequest<'e>,
    mesh: &'e MeshConfig,
    policy_namespace: &'e str,
    /// Whether the rule belongs to an ALLOW policy. This matters if the proxy cannot check a condition, such as a path
    /// on a TCP connection. In an ALLOW policy, istiod then leaves out the whole rule, because the rule would allow too
    /// much without that condition. In other policies, istiod leaves out only the condition.
    is_allow: bool,
    login_headers: &'e [Name],
}

impl RuleEvaluation<'_> {
    /// Returns whether the rule matches (`authz/model/model.go Generate`).
    fn matches(&self, rule: &AuthorizationRule) -> MaybeMatch {
        let conditions = || rule.from.iter().chain(&rule.to).flatten().chain(&rule.when);
        let is_invalid = |condition: &AttributeMatch| matches!(condition.attribute, Attribute::Invalid(_));
        if rule.when.iter().any(is_invalid) || self.is_allow && conditions().any(|condition| !self.can_check(condition))
        {
            return Some(false);
        }
        let one_of = |alternatives: &Vec<Vec<AttributeMatch>>| {
            let all =
                |conditions: &Vec<AttributeMatch>| all_match(conditions.iter().map(|known| self.condition(known)));
            if alternatives.is_empty() { Some(true) } else { any_matches(alternatives.iter().map(all)) }
        };
        let when = all_match(rule.when.iter().map(|condition| self.condition(condition)));
        all_match([one_of(&rule.from), one_of(&rule.to), when])
    }

    /// Returns the name of an unknown attribute on which the rule depends.
    fn find_unknown(&self, rule: &AuthorizationRule) -> &'static str {
        let mut conditions = rule.from.iter().chain(&rule.to).flatten().chain(&rule.when);
        conditions
            .find(|condition| self.condition(condition).is_none())
            .map_or("the call", |known| known.attribute.name())
    }

    /// Returns whether the proxy can check every value of a condition.
    fn can_check(&self, condition: &AttributeMatch) -> bool {
        let mut values = condition.values.iter().chain(&condition.not_values);
        (self.request.http.is_some() || !condition.attribute.is_http_only())
            && values.all(|value| condition.attribute.is_valid_value(value))
    }

    fn condition(&self, condition: &AttributeMatch) -> MaybeMatch {
        let AttributeMatch { attribute, values, not_values } = condition;
        if self.request.http.is_none() && attribute.is_http_only() {
            return Some(true);
        }
        let any_of = |values: &Vec<Name>| {
            let mut checked = values.iter().filter(|value| attribute.is_valid_value(value)).peekable();
            checked.peek()?;
            Some(any_matches(checked.map(|value| self.value(attribute, value))))
        };
        let excluded = any_of(not_values).unwrap_or(Some(false));
        all_match([any_of(values).unwrap_or(Some(true)), excluded.map(|excluded| !excluded)])
    }

    /// Returns whether an attribute of the call has this value.
    fn value(&self, attribute: &Attribute, value: &str) -> MaybeMatch {
        let AccessRequest { peer, source, source_ranges, at_waypoint, destination, sni, http } = self.request;
        let in_range = |ip: IpAddr| parse_range(value).is_some_and(|range| range.contains(&ip));
        let of_source = || {
            let is_apart = |range: IpNet| !source_ranges.iter().any(|own| own.contains(&range) || range.contains(own));
            let is_excluded = || !source_ranges.is_empty() && parse_range(value).is_none_or(is_apart);
            source.map(in_range).or_else(|| is_excluded().then_some(false))
        };
        let of_peer = |matches: &dyn Fn(ClientIdentity<'_>) -> bool| Some(peer.is_some_and(matches));
        let http = http.as_ref();
        let head = http.and_then(|http| http.head);
        let method = head.map(|head| &*head.method).or_else(|| http?.kept_method);
        match attribute {
            Attribute::SourceIp if *at_waypoint => Some(false),
            Attribute::SourceIp => of_source(),
            // Without `X-Forwarded-For`, the proxy uses the connection's source address. With it, the match is unknown.
            Attribute::RemoteIp => {
                let is_forwarded = |head: &RequestHead| head.header("x-forwarded-for").is_some();
                of_source().filter(|_| http.is_none() || head.is_some_and(|head| !is_forwarded(head)))
            }
            Attribute::SourceNamespace | Attribute::SourcePrincipal if self.enforcer == Enforcer::Ztunnel => {
                Some(self.matches_identity_in_ztunnel(attribute, value))
            }
            Attribute::SourceNamespace => of_peer(&|peer| matches_glob(value, peer.namespace)),
            Attribute::SourceTrustDomain => of_peer(&|peer| {
                let is_own = |domain: &str| self.trust_domains().any(|own| own == domain);
                matches_pattern(value, peer.trust_domain) || is_own(value) && is_own(peer.trust_domain)
            }),
            Attribute::SourceServiceAccount => of_peer(&|peer| {
                let (namespace, account) = value.split_once('/').unwrap_or((self.policy_namespace, value));
                (peer.namespace, peer.account) == (namespace, account)
            }),
            Attribute::SourcePrincipal => of_peer(&|peer| self.matches_principal(value, peer)),
            Attribute::DestinationIp => Some(in_range(destination.ip)),
            Attribute::DestinationPort => Some(value.parse() == Ok(destination.port)),
            Attribute::Sni => Some(!sni.is_empty() && matches_pattern(value, sni)),
            Attribute::Host => {
                http?.authority.map(|host| matches_pattern(&value.to_ascii_lowercase(), &host.to_ascii_lowercase()))
            }
            Attribute::Path => head.map(|head| matches_path(value, head.path_only())),
            Attribute::Method if http?.release.ignores_case_of_methods() => {
                method.map(|method| matches_pattern(&value.to_ascii_uppercase(), &method.to_ascii_uppercase()))
            }
            Attribute::Method => method.map(|method| matches_pattern(value, method)),
            // Proxies between the client and the destination set headers such as `x-request-id`, so their values are
            // unknown.
            Attribute::RequestHeader(name) if name.starts_with("x-") && is_set_by_proxies(name) => None,
            Attribute::RequestHeader(name) if self.login_headers.iter().any(|set| matches_pattern(set, name)) => None,
            Attribute::RequestHeader(name) => {
                head.map(|head| head.header(name).is_some_and(|found| value == "*" || matches_pattern(value, &found)))
            }
            Attribute::RequestPrincipal
            | Attribute::RequestAudiences
            | Attribute::RequestPresenter
            | Attribute::RequestClaim(_) => {
                head?;
                matches_token(attribute, value, &http?.token)
            }
            Attribute::FilterMetadata(_) | Attribute::Invalid(_) => None,
        }
    }

    /// Returns whether a principal, such as `cluster.local/ns/shop/sa/web`, stands for this client. In a principal,
    /// `cluster.local` and all trust domains of the mesh are interchangeable (`ReplaceTrustDomainAliases`).
    fn matches_principal(&self, value: &str, peer: ClientIdentity<'_>) -> bool {
        let (trust_domain, identity) = (peer.trust_domain, peer.principal());
        if matches_pattern(value, &identity) {
            return true;
        }
        let Some((domain, rest)) = value.split_once('/').filter(|_| value.split('/').count() == 5) else {
            return false;
        };
        let is_own = domain == "cluster.local" || self.trust_domains().any(|own| matches_pattern(domain, own));
        is_own
            && self.trust_domains().any(|own| own == trust_domain)
            && matches_pattern(&format!("{trust_domain}/{rest}"), &identity)
    }

    fn trust_domains(&self) -> impl Iterator<Item = &str> {
        self.mesh.trust_domain_aliases.iter().chain([&self.mesh.trust_domain]).map(|domain| &**domain)
    }
}

impl Attribute {
    /// Returns whether the attribute exists only in HTTP requests. For TCP connections, the proxy cannot check such an
    /// attribute.
    pub(crate) fn is_http_only(&self) -> bool {
        match self {
            Attribute::Host
            | Attribute::Path
            | Attribute::Method
            | Attribute::RequestHeader(_)
            | Attribute::RequestPrincipal
            | Attribute::RequestAudiences
            | Attribute::RequestPresenter
            | Attribute::RequestClaim(_) => true,
            Attribute::SourceIp
            | Attribute::RemoteIp
            | Attribute::SourceNamespace
            | Attribute::SourceTrustDomain
            | Attribute::SourceServiceAccount
            | Attribute::SourcePrincipal
            | Attribute::DestinationIp
            | Attribute::DestinationPort
            | Attribute::Sni
            | Attribute::FilterMetadata(_)
            | Attribute::Invalid(_) => false,
        }
    }

    fn is_valid_value(&self, value: &str) -> bool {
        match self {
            Attribute::SourceIp | Attribute::RemoteIp | Attribute::DestinationIp => parse_range(value).is_some(),
            Attribute::DestinationPort => value.parse::<u16>().is_ok(),
            _ => true,
        }
    }

    /// Returns the name of the attribute for use in a sentence, such as `the path`.
    fn name(&self) -> &'static str {
        match self {
            Attribute::SourceIp | Attribute::RemoteIp => "the client's address",
            Attribute::SourceNamespace
            | Attribute::SourceTrustDomain
            | Attribute::SourceServiceAccount
            | Attribute::SourcePrincipal => "the client's identity",
            Attribute::RequestPrincipal
            | Attribute::RequestAudiences
            | Attribute::RequestPresenter
            | Attribute::RequestClaim(_) => "the request's token",
            Attribute::RequestHeader(_) => "the request's headers",
            Attribute::DestinationIp | Attribute::DestinationPort => "the destination",
            Attribute::Sni => "the server name",
            Attribute::Host => "the Host",
            Attribute::Path => "the path",
            Attribute::Method => "the method",
            Attribute::FilterMetadata(_) => "metadata of a filter",
            Attribute::Invalid(_) => "an unknown attribute",
        }
    }
}

/// Returns whether a text matches a value of a policy: `*`, `*suffix`, `prefix*`, or the text itself (`StringMatcher`).
pub(crate) fn matches_pattern(pattern: &str, text: &str) -> bool {
    match (pattern.strip_prefix('*'), pattern.strip_suffix('*')) {
        (Some(""), _) => !text.is_empty(),
        (Some(suffix), _) => text.ends_with(suffix),
        (None, Some(prefix)) => text.starts_with(prefix),
        (None, None) => text == pattern,
    }
}

/// Returns whether a text matches a pattern in which each `*` stands for any characters.
pub(crate) fn matches_glob(pattern: &str, text: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == text };
    let Some(text) = text.strip_prefix(first) else { return false };
    let mut parts: Vec<&str> = rest.split('*').collect();
    let last = parts.pop().unwrap_or_default();
    let mut remaining = text;
    for part in parts {
        let Some((_, after)) = remaining.split_once(part) else { return false };
        remaining = after;
    }
    remaining.ends_with(last)
}

/// Returns whether a path matches a pattern. In the pattern, `{*}` stands for one segment that is not empty. `{**}`
/// stands for one or more segments, and each of these segments may be empty.
fn matches_path(pattern: &str, path: &str) -> bool {
    let has_placeholder = |text: &str| text.contains("{*}") || text.contains("{**}");
    if !has_placeholder(pattern) {
        return matches_pattern(pattern, path);
    }
    let parts: Vec<&str> = pattern.split('/').collect();
    let segments: Vec<&str> = path.split('/').collect();
    // The loop matches one part of the pattern at a time. `ends` holds the number of segments that were matched so far.
    // After a `{**}`, several numbers are possible. `ends` keeps all of them in ascending order, which avoids
    // backtracking.
    let mut ends = vec![0_usize];
    let mut is_rest_literal = false;
    for (position, &part) in parts.iter().enumerate() {
        let Some(&shortest) = ends.first() else { return false };
        if !is_rest_literal && matches!(part, "{**}" | "**") {
            ends = (shortest + 1..=segments.len()).collect();
            is_rest_literal = !parts[position + 1..].iter().copied().any(has_placeholder);
        } else {
            let is_wildcard = !is_rest_literal && matches!(part, "{*}" | "*");
            let fits = |segment: &str| if is_wildcard { !segment.is_empty() } else { segment == part };
            ends.retain(|&end| segments.get(end).copied().is_some_and(fits));
            for end in &mut ends {
                *end += 1;
            }
        }
    }
    ends.contains(&segments.len())
}

fn is_set_by_proxies(name: &str) -> bool {
    ["x-forwarded-", "x-envoy-", "x-request-id", "x-b3-"].iter().any(|prefix| name.starts_with(prefix))
}

/// Returns whether this attribute of the token has this value. Without a valid token, no value matches.
fn matches_token(attribute: &Attribute, value: &str, token: &TokenCheck<'_>) -> MaybeMatch {
    let token = match token {
        TokenCheck::None | TokenCheck::Refused(_) => return Some(false),
        TokenCheck::Unknown(_) => return None,
        TokenCheck::Valid(token) => token,
    };
    let has_claim = |name: &str| {
        let values = token.claims.iter().filter(|(claim, _)| **claim == *name).flat_map(|(_, values)| values);
        values.into_iter().any(|found| matches_pattern(value, found))
    };
    Some(match attribute {
        Attribute::RequestPrincipal => {
            let (issuer, subject) = split_request_principal(value);
            !token.issuer.is_empty()
                && !token.subject.is_empty()
                && matches_pattern(&issuer, &token.issuer)
                && matches_pattern(&subject, &token.subject)
        }
        Attribute::RequestAudiences => token.audiences.iter().any(|audience| matches_pattern(value, audience)),
        Attribute::RequestPresenter => has_claim("azp"),
        Attribute::RequestClaim(name) => has_claim(name),
        _ => return None,
    })
}

/// Splits `issuer/subject` at its last slash. A value without a slash is split by the position of its wildcard: `*x`
/// becomes issuer `*` and subject `*x`, and `x*` becomes issuer `x*` and subject `*` (`requestPrincipalGenerator`).
fn split_request_principal(value: &str) -> (String, String) {
    match value.rsplit_once('/') {
        _ if value == "*" => ("*".to_owned(), "*".to_owned()),
        Some((issuer, subject)) => (issuer.to_owned(), subject.to_owned()),
        None if value.starts_with('*') => ("*".to_owned(), value.to_owned()),
        None if value.ends_with('*') => (value.to_owned(), "*".to_owned()),
        None => (value.to_owned(), String::new()),
    }
}

fn parse_range(value: &str) -> Option<IpNet> {
    value.parse().ok().or_else(|| value.parse::<IpAddr>().ok().map(IpNet::from))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compares_patterns_as_envoy_does() {
        let cases = [
            ("*", "x", true),
            ("*", "", false),
            ("*/sa/web", "cluster.local/ns/shop/sa/web", true),
            ("/admin/*", "/admin/x", true),
            ("/admin/*", "/admin", false),
            ("/a", "/a/", false),
        ];
        for (pattern, text, expected) in cases {
            assert_eq!(matches_pattern(pattern, text), expected, "{pattern} {text}");
        }
        for (pattern, text, expected) in [
            ("a*c", "abc", true),
            ("a*c", "abd", false),
            ("*", "", true),
            ("a", "a", true),
            ("*b*d", "abcd", true),
            ("a*a", "a", false),
        ] {
            assert_eq!(matches_glob(pattern, text), expected, "{pattern} {text}");
        }
    }

    #[test]
    fn compares_paths_with_placeholders() {
        let cases = [
            ("/a/{*}/c", "/a/b/c", true),
            ("/a/{*}/c", "/a/b/b/c", false),
            ("/a/{*}", "/a/", false),
            ("/a/{**}", "/a/b/c", true),
            ("/a/{**}", "/a", false),
            ("/{**}/c", "/a/b/c", true),
            ("/{**}/c", "/a/b/d", false),
            ("/a/{**}/c", "/a/c", false),
            ("/a/{**}/", "/a/b", false),
            ("/a/{**}/", "/a/b/", true),
        ];
        for (pattern, path, expected) in cases {
            assert_eq!(matches_path(pattern, path), expected, "{pattern} {path}");
        }
    }

    /// Istio's validation rejects a second `{**}`, but facts from a YAML file have not passed this validation.
    #[test]
    fn compares_paths_with_many_placeholders_quickly() {
        let (pattern, path) = (format!("{}/x", "/{**}".repeat(12)), "/a".repeat(60));
        assert!(!matches_path(&pattern, &path));
        assert!(matches_path(&pattern, &format!("{path}/x")));
    }

    #[test]
    fn splits_request_principals_at_the_last_slash() {
        let split = |value: &str| split_request_principal(value);
        let pair = |issuer: &str, subject: &str| (issuer.to_owned(), subject.to_owned());
        assert_eq!(split("https://a.example/b"), pair("https://a.example", "b"));
        assert_eq!((split("*"), split("*x"), split("x*")), (pair("*", "*"), pair("*", "*x"), pair("x*", "*")));
    }
}
