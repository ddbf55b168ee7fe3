//! RequestAuthentication: the tokens (JWTs) that the proxy of a workload accepts (`authn/policy_applier.go JwtFilter`).

use super::authorization::matches_pattern;
use super::facts::{JwtRule, Labels, MeshConfig, ObjectKey, RequestAuthentication};
use super::index::Index;
use super::proxy_scope::is_discovered;
use super::request::{MaybeMatch, RequestHead, Token, all_match, any_matches};
use crate::net::Name;

/// The result when a proxy checks the tokens of a request.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum TokenCheck<'a> {
    /// The request has no token. RequestAuthentication accepts such a request, unless a rule requires a token.
    None,
    Valid(&'a Token),
    /// The proxy answers 401 because of the RequestAuthentication with this key.
    Refused(&'a ObjectKey),
    /// It is unknown whether a token is valid, for example because the policy has only a `jwksUri` and not the keys
    /// themselves.
    Unknown(&'a ObjectKey),
}

/// The token that a rule finds in a request.
enum FoundToken<'a> {
    Missing,
    Unreadable,
    Found(&'a Token),
}

/// Returns the RequestAuthentications that select a workload, from the root namespace and from the workload's own
/// namespace.
pub fn find_policies<'a>(
    index: &'a Index,
    mesh: &'a MeshConfig,
    namespace: &'a Name,
    labels: &'a Labels,
) -> impl Iterator<Item = &'a RequestAuthentication> {
    let own = (mesh.root_namespace != *namespace).then_some(namespace);
    let namespaces = [Some(&mesh.root_namespace), own].into_iter().flatten();
    namespaces
        .filter(|known| is_discovered(index, mesh, known))
        .flat_map(|known| index.request_authentications_for(known, labels))
        .filter(|policy| policy.targets.is_empty())
        .filter(|policy| policy.selector.as_ref().is_none_or(|selector| selector.selects(labels)))
}

/// Checks the tokens of a request. A request without a token is accepted. A request with tokens is accepted if at least
/// one rule accepts a token.
///
/// The check is stricter if any rule has `presence: REQUIRED`: each required token must be present, and each token that
/// is present must be valid (`convertToEnvoyJwtConfig`).
pub(crate) fn check_tokens<'a>(
    policies: impl Iterator<Item = &'a RequestAuthentication>,
    request: &'a RequestHead,
) -> TokenCheck<'a> {
    let rules = policies.flat_map(|policy| policy.rules.iter().map(move |rule| (&policy.key, rule)));
    let mut found: Vec<(&ObjectKey, MaybeMatch, Option<&Token>)> = Vec::new();
    let mut needs_all = false;
    for (policy, rule) in rules {
        needs_all |= rule.is_required;
        match find_token(rule, request) {
            FoundToken::Missing if rule.is_required => found.push((policy, Some(false), None)),
            FoundToken::Missing => {}
            FoundToken::Unreadable => found.push((policy, Some(false), None)),
            FoundToken::Found(token) => found.push((policy, is_valid(rule, token), Some(token))),
        }
    }
    let refusing = found.iter().find(|(_, valid, _)| needs_all && *valid == Some(false));
    let Some((policy, ..)) = refusing.or(found.first()) else { return TokenCheck::None };
    let valid = found.iter().find_map(|(_, valid, token)| token.filter(|_| *valid == Some(true)));
    let results = found.iter().map(|(_, valid, _)| *valid);
    let is_accepted = if needs_all { all_match(results) } else { any_matches(results) };
    match is_accepted {
        Some(true) => valid.map_or(TokenCheck::None, TokenCheck::Valid),
        Some(false) => TokenCheck::Refused(policy),
        None => TokenCheck::Unknown(policy),
    }
}

/// Returns a policy that looks for a token in a header that matches one of the patterns.
pub(crate) fn find_reader_of<'a>(policies: &[&'a RequestAuthentication], patterns: &[Name]) -> Option<&'a ObjectKey> {
    let is_set = |header: &str| patterns.iter().any(|pattern| matches_pattern(pattern, &header.to_ascii_lowercase()));
    let reads = |rule: &JwtRule| {
        rule.has_default_places() && is_set("authorization")
            || rule.from_headers.iter().any(|(name, _)| is_set(name))
            || !rule.from_cookies.is_empty() && is_set("cookie")
    };
    policies.iter().find(|policy| policy.rules.iter().any(reads)).map(|policy| &policy.key)
}

impl JwtRule {
    fn has_default_places(&self) -> bool {
        self.from_headers.is_empty() && self.from_params.is_empty() && self.from_cookies.is_empty()
    }

    /// Returns the text of the token that this rule finds in a request (`Extractor::extract`).
    pub fn find_token_text(&self, request: &RequestHead) -> Option<String> {
        let in_header = |name: &str, prefix: &str| {
            let value = request.header(name)?;
            if prefix.is_empty() {
                return Some(value.into_owned());
            }
            let start = value.find(prefix)? + prefix.len();
            let is_token = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
            // Envoy skips characters that cannot be part of a token, such as a second space after the prefix.
            let token = value[start..].chars().skip_while(|c| !is_token(*c));
            Some(token.take_while(|c| is_token(*c)).collect::<String>())
        };
        let in_param = |name: &str| request.query_param(name).map(str::to_owned);
        let in_cookie = |name: &Name| {
            let cookies = request.header("cookie")?;
            let mut pairs = cookies.split(';').filter_map(|pair| pair.trim().split_once('='));
            let (_, value) = pairs.find(|(key, _)| **key == **name)?;
            // The value may be in double quotes (`Utility::parseCookies`).
            let unquoted = value.strip_prefix('"').and_then(|value| value.strip_suffix('"'));
            Some(unquoted.unwrap_or(value).to_owned())
        };
        if self.has_default_places() {
            return in_header("authorization", "Bearer ").or_else(|| in_param("access_token"));
        }
        let headers = self.from_headers.iter().find_map(|(name, prefix)| in_header(name, prefix));
        let params = || self.from_params.iter().find_map(|name| in_param(name));
        headers.or_else(params).or_else(|| self.from_cookies.iter().find_map(in_cookie))
    }
}

fn find_token<'r>(rule: &JwtRule, request: &'r RequestHead) -> FoundToken<'r> {
    let Some(text) = rule.find_token_text(request) else { return FoundToken::Missing };
    let token = request.tokens.iter().find(|token| *token.text == *text);
    token.map_or(FoundToken::Unreadable, FoundToken::Found)
}

/// Returns whether the rule accepts the token (`Authenticator::verify`).
fn is_valid(rule: &JwtRule, token: &Token) -> MaybeMatch {
    let has_issuer = rule.issuer.is_empty() || rule.issuer == token.issuer;
    let has_audience = rule.audiences.is_empty() || token.audiences.iter().any(|known| rule.audiences.contains(known));
    let keys = rule.keys.as_ref().filter(|_| !token.has_unknown_signature);
    let is_signed = keys.map(|keys| token.signed_by.contains(keys));
    all_match([Some(has_issuer && has_audience && !token.expired), is_signed])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_tokens_in_cookies() {
        let rule = JwtRule {
            issuer: "shop".into(),
            audiences: Vec::new(),
            keys: None,
            from_headers: Vec::new(),
            from_params: Vec::new(),
            from_cookies: vec!["token".into()],
            space_delimited_claims: Vec::new(),
            is_required: false,
        };
        for (cookies, expected) in [
            ("token=a.b.c", Some("a.b.c")),
            ("theme=dark; token=\"a.b.c\"", Some("a.b.c")),
            ("token=\"", Some("\"")),
            ("theme=dark", None),
        ] {
            let request = RequestHead { headers: vec![("cookie".into(), cookies.into())], ..RequestHead::default() };
            assert_eq!(rule.find_token_text(&request).as_deref(), expected, "{cookies}");
        }
    }
}
