//! Applies the rewrite, the redirect and the CORS policy of a route to a request.

use super::{MAX_HEAD_SIZE, MAX_REGEX_SIZE, MaybeMatch, RequestHead, any_matches};
use crate::mesh::facts::{
    Attribute, AuthorizationPolicy, CorsRule, JwtRule, PathChange, RedirectPort, RouteEffects, StringMatch, UrlChange,
};
use crate::mesh::xds::routes::{HttpRequest, normalize_host};
use crate::net::Name;
use regex::RegexBuilder;
use std::sync::Arc;

/// A request after a route has changed it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RewrittenRequest {
    /// `None` if the Host is unknown.
    pub host: Option<Name>,
    /// The head with its new path. Its headers are those that the client has sent.
    pub head: Arc<RequestHead>,
    /// The names of the headers whose values are unknown from here on.
    pub changed_headers: Vec<Name>,
}

impl RewrittenRequest {
    /// Returns `None` if the result is unknown. `matched` is the condition on the path that has chosen the route.
    pub(crate) fn new(effects: &RouteEffects, request: &HttpRequest<'_>, matched: &StringMatch) -> Option<Self> {
        let mut head = request.head.filter(|_| !effects.is_opaque)?.clone();
        let rewrite = effects.rewrite.as_ref();
        if let Some(change) = rewrite.and_then(|rewrite| rewrite.path.as_ref()) {
            head.path = change.apply(&head, matched)?.into();
        }
        let keeps_host = !effects.headers.iter().any(|name| name == "host" || name == ":authority");
        let kept = || request.authority.filter(|_| keeps_host).map(Name::from);
        let host = rewrite.and_then(|rewrite| rewrite.host.clone()).or_else(kept);
        Some(Self { host, head: Arc::new(head), changed_headers: effects.headers.clone() })
    }

    fn changes(&self, header: &str) -> bool {
        self.changed_headers.iter().any(|name| name.eq_ignore_ascii_case(header))
    }

    /// Returns whether the route may have added, replaced or removed the token that a rule reads.
    pub(crate) fn hides_token_from(&self, rule: &JwtRule) -> bool {
        self.changes("authorization")
            || !rule.from_cookies.is_empty() && self.changes("cookie")
            || rule.from_headers.iter().any(|(name, _)| self.changes(name))
    }

    /// Returns whether a policy has a condition on a changed header.
    pub(crate) fn hides_header_from(&self, policy: &AuthorizationPolicy) -> bool {
        let mut conditions = policy.rules.iter().flat_map(|rule| rule.from.iter().flatten().chain(&rule.when));
        conditions.any(|condition| match &condition.attribute {
            Attribute::RequestHeader(name) => self.changes(name),
            Attribute::RemoteIp => self.changes("x-forwarded-for"),
            _ => false,
        })
    }
}

impl PathChange {
    /// Returns the new path with the request's query, or `None` for an expression that cannot be evaluated.
    fn apply(&self, head: &RequestHead, matched: &StringMatch) -> Option<String> {
        let (path, query) = head.path.split_at(head.path_only().len());
        let matched_length = match matched {
            StringMatch::Exact(_) | StringMatch::Regex(_) => path.len(),
            StringMatch::Prefix(prefix) | StringMatch::PathPrefix(prefix) => prefix.len(),
            // istiod gives a route without a condition the prefix `/`.
            StringMatch::Present => 1,
        };
        let rest = path.get(matched_length..).unwrap_or_default();
        Some(match self {
            Self::Whole(new) if new.contains('?') => new.to_string(),
            Self::Whole(new) => format!("{new}{query}"),
            Self::Prefix(new) => format!("{new}{rest}{query}"),
            Self::StripPrefix => format!("/{}{query}", rest.strip_prefix('/').unwrap_or(rest)),
            Self::Regex { pattern, substitution } => substitute(path, pattern, substitution)? + query,
        })
    }
}

/// Replaces every match of a pattern. In the substitution, `\1` stands for the first group.
fn substitute(path: &str, pattern: &str, substitution: &str) -> Option<String> {
    let regex = RegexBuilder::new(pattern).size_limit(MAX_REGEX_SIZE).build().ok()?;
    let (mut result, mut end) = (String::new(), 0);
    for groups in regex.captures_iter(path) {
        let (whole, mut parts) = (groups.get(0)?, substitution.split('\\'));
        result.extend([&path[end..whole.start()], parts.next()?]);
        for part in parts {
            let number: usize = part.get(..1)?.parse().ok().filter(|number| *number < groups.len())?;
            result.extend([groups.get(number).map_or("", |group| group.as_str()), &part[1..]]);
        }
        if result.len() > MAX_HEAD_SIZE {
            return None;
        }
        end = whole.end();
    }
    Some(result + &path[end..])
}

impl UrlChange {
    /// Returns the `Location` of a redirect (`ApplyRedirect`, and Envoy's `Utility::newUri`).
    pub(crate) fn find_location(&self, request: &HttpRequest<'_>, matched: &StringMatch) -> Option<String> {
        let (head, authority) = (request.head?, request.authority?);
        let (old_scheme, old_port) = if request.is_https { ("https", ":443") } else { ("http", ":80") };
        let scheme = self.scheme.as_deref().unwrap_or(old_scheme);
        let port = self.port.map(|port| if let RedirectPort::Number(number) = port { number } else { request.port });
        let port = port.filter(|port| !matches!((scheme, port), ("http", 80) | ("https", 443)));
        let host = match (&self.host, port) {
            (Some(host), Some(port)) => format!("{host}:{port}"),
            (Some(host), None) => host.to_string(),
            (None, Some(port)) => format!("{}:{port}", normalize_host(authority)),
            (None, None) => {
                authority.strip_suffix(old_port).filter(|_| scheme != old_scheme).unwrap_or(authority).into()
            }
        };
        let path = self.path.as_ref().map_or_else(|| Some(head.path.to_string()), |new| new.apply(head, matched))?;
        Some(format!("{scheme}://{host}/{}", path.strip_prefix('/').unwrap_or(&path)))
    }
}

impl RequestHead {
    /// Returns the origin, if this request is a CORS preflight (`CorsFilter::decodeHeaders`).
    pub(crate) fn find_preflight_origin(&self) -> Option<String> {
        let find = |name| self.header(name).filter(|value| self.method == "OPTIONS" && !value.is_empty());
        find("access-control-request-method").and(find("origin")).map(Into::into)
    }
}

impl CorsRule {
    /// Returns whether an origin is allowed. For Envoy, a condition that matches the text `*` allows all.
    pub(crate) fn allows(&self, origin: &str) -> MaybeMatch {
        any_matches(self.origins.iter().flat_map(|allowed| [origin, "*"].map(|text| allowed.matches(Some(text)))))
    }
}
