//! The head of an HTTP request, and the conditions that routes compare with it.

pub mod effects;

use super::facts::StringMatch;
use crate::net::Name;
use regex::{Regex, RegexBuilder};
use std::borrow::Cow;

/// The parts of a request that routes and policies compare, besides its Host.
///
/// These parts are known only if a user passes them to `explain`: mesh-tracer never reads them from the network.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct RequestHead {
    pub method: Name,
    /// The path, including the query if there is one.
    pub path: Name,
    /// The name of each header in lower case, and its value.
    pub headers: Vec<(Name, Name)>,
    /// The JSON Web Tokens that a RequestAuthentication finds in the request. Tokens that cannot be decoded are left
    /// out.
    pub tokens: Vec<Token>,
    pub is_http10: bool,
    /// The Host of a request inside the client's own TLS. Only a gateway that ends this TLS reads it.
    pub host_in_tls: Option<Name>,
    /// Whether the client is assumed to have a certificate that a gateway with `MUTUAL` accepts.
    pub has_client_certificate: bool,
}

/// A JSON Web Token.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Token {
    /// The token as it was sent.
    pub text: Name,
    pub issuer: Name,
    pub subject: Name,
    pub audiences: Vec<Name>,
    /// The name and the values of each claim. The name of a nested claim is its path joined by `][`, such as
    /// `realm_access][roles`, because a policy refers to that claim as `request.auth.claims[realm_access][roles]`.
    pub claims: Vec<(Name, Vec<Name>)>,
    /// The token has expired, or is not valid yet.
    pub expired: bool,
    /// The signature has an algorithm that mesh-tracer cannot verify.
    pub has_unknown_signature: bool,
    /// The key sets (JWKS) that verify the signature. Only the key sets in the cluster's RequestAuthentications are
    /// tried.
    pub signed_by: Vec<Name>,
}

/// Whether a condition matches. `None`: unknown.
pub(crate) type MaybeMatch = Option<bool>;

/// The maximum size of a compiled regular expression, in bytes. The limit is necessary because the expressions come
/// from objects that any user of the cluster may write.
const MAX_REGEX_SIZE: usize = 256 << 10;

/// Envoy's defaults for `max_request_headers_kb`, in bytes, and for `max_headers_count`.
const MAX_HEAD_SIZE: usize = 60 << 10;
const MAX_HEADERS: usize = 100;

impl Default for RequestHead {
    /// Returns `GET /` without headers.
    fn default() -> Self {
        Self {
            method: "GET".into(),
            path: "/".into(),
            headers: Vec::new(),
            tokens: Vec::new(),
            is_http10: false,
            host_in_tls: None,
            has_client_certificate: false,
        }
    }
}

impl RequestHead {
    /// Returns the path without query and fragment, as Envoy compares it (`PathUtil::removeQueryAndFragment`).
    pub(crate) fn path_only(&self) -> &str {
        self.path.split(['?', '#']).next().unwrap_or_default()
    }

    /// Returns the first value of a query parameter.
    pub(crate) fn query_param(&self, name: &str) -> Option<&str> {
        let query = self.path.split('#').next()?.split_once('?')?.1;
        query
            .split('&')
            .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
            .find(|(key, _)| *key == name)
            .map(|p| p.1)
    }

    /// Returns whether this is a request of gRPC. Unlike gRPC-Web, it needs HTTP/2 from end to end.
    pub(crate) fn is_grpc(&self) -> bool {
        let rest = |kind: Cow<'_, str>| kind.strip_prefix("application/grpc").map(|rest| rest.chars().next());
        matches!(self.header("content-type").and_then(rest), Some(None | Some('+' | ';')))
    }

    /// Returns whether the path has the usual form of a gRPC method, such as `/shop.Cart/Add`.
    pub(crate) fn has_grpc_path(&self) -> bool {
        matches!(self.path.split('/').collect::<Vec<_>>()[..], ["", _, method] if method.starts_with(char::is_uppercase))
    }

    /// Returns the protocol to which the client asks to switch (`Utility::isUpgrade`). Envoy removes the offer `h2c`.
    pub(crate) fn upgrade(&self) -> Option<Cow<'_, str>> {
        let is_asked = self.header("connection")?.split(',').any(|word| word.trim().eq_ignore_ascii_case("upgrade"));
        self.header("upgrade")
            .filter(|protocol| is_asked && !protocol.is_empty() && !protocol.eq_ignore_ascii_case("h2c"))
    }

    /// Returns the part of the request that an Envoy with default settings refuses before any route.
    pub(crate) fn find_refused_part(&self) -> Option<&'static str> {
        let size: usize = self.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
        let parts = [
            (self.method == "CONNECT", "the method CONNECT"),
            (self.path_only().contains("%00"), "a path with %00"),
            (size + self.path.len() > MAX_HEAD_SIZE, "headers of more than 60 KiB"),
            // Host is a header too.
            (self.headers.len() >= MAX_HEADERS, "more than 100 headers"),
        ];
        parts.into_iter().find_map(|(is_refused, part)| is_refused.then_some(part))
    }

    /// Returns the values of a header, joined by commas.
    pub(crate) fn header(&self, name: &str) -> Option<Cow<'_, str>> {
        let mut values = self.headers.iter().filter(|(known, _)| **known == *name).map(|(_, value)| &**value);
        let first = values.next()?;
        Some(values.fold(Cow::Borrowed(first), |joined, value| Cow::Owned(format!("{joined},{value}"))))
    }
}

impl StringMatch {
    /// Returns whether this condition matches `value`. A missing value (`None`) never matches. For an invalid regular
    /// expression, the result is unknown.
    pub(crate) fn matches(&self, value: Option<&str>) -> MaybeMatch {
        let Some(value) = value else { return Some(false) };
        Some(match self {
            StringMatch::Exact(exact) => value == &**exact,
            StringMatch::Prefix(prefix) => value.starts_with(&**prefix),
            StringMatch::PathPrefix(prefix) => {
                let prefix = prefix.strip_suffix('/').unwrap_or(prefix);
                value.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            }
            StringMatch::Regex(regex) => return matches_regex(regex, value),
            StringMatch::Present => true,
        })
    }

    /// Returns whether this matches every path.
    pub(crate) fn matches_every_path(&self) -> bool {
        match self {
            StringMatch::Prefix(prefix) | StringMatch::PathPrefix(prefix) => matches!(&**prefix, "" | "/"),
            StringMatch::Regex(regex) => matches!(&**regex, ".*" | "/.*" | "*"),
            StringMatch::Present => true,
            StringMatch::Exact(_) => false,
        }
    }

    /// Converts this condition, so that it can be compared with text that was converted to lower case.
    pub(crate) fn to_lowercase(&self) -> Self {
        let lower = |text: &Name| text.to_ascii_lowercase().into();
        match self {
            StringMatch::Exact(exact) => StringMatch::Exact(lower(exact)),
            StringMatch::Prefix(prefix) => StringMatch::Prefix(lower(prefix)),
            StringMatch::PathPrefix(prefix) => StringMatch::PathPrefix(lower(prefix)),
            StringMatch::Regex(regex) => StringMatch::Regex(format!("(?i){regex}").into()),
            StringMatch::Present => StringMatch::Present,
        }
    }
}

/// Returns whether a regular expression matches the whole text, as in Envoy.
pub(crate) fn matches_regex(regex: &str, text: &str) -> MaybeMatch {
    // Compiling is slow, and a gateway may have thousands of expressions.
    if !text.starts_with(find_literal_start(regex)) {
        return Some(false);
    }
    Some(compile_regex(regex)?.is_match(text))
}

/// Returns the text with which every match of a regular expression begins, as far as that is obvious.
pub(crate) fn find_literal_start(regex: &str) -> &str {
    let regex = if regex.contains('|') { "" } else { regex.strip_prefix('^').unwrap_or(regex) };
    let end = regex.find(|own: char| !own.is_ascii_alphanumeric() && !"/-_".contains(own)).unwrap_or(regex.len());
    let is_optional = regex[end..].starts_with(['?', '*', '{']);
    &regex[..end.saturating_sub(usize::from(is_optional))]
}

/// Returns whether a regular expression has a syntax error. One that is only too large for us has none.
pub(crate) fn is_invalid_regex(regex: &str) -> bool {
    matches!(RegexBuilder::new(regex).size_limit(0).build(), Err(regex::Error::Syntax(_)))
}

fn compile_regex(regex: &str) -> Option<Regex> {
    RegexBuilder::new(&format!("^(?:{regex})$")).size_limit(MAX_REGEX_SIZE).build().ok()
}

/// Returns `false` for a text that Go surely refuses as a regular expression, such as `*` or `/a(`.
pub fn may_be_regex(text: &str) -> bool {
    use regex_syntax::ast::ErrorKind::{ClassUnclosed, GroupUnclosed, GroupUnopened, RepetitionMissing};
    // Go has quoted texts and literal braces, and a `[` inside a class is literal. A class may start with a literal `]`.
    text.contains(['{', '\\'])
        || text.split(']').any(|part| part.matches('[').count() > 1)
        || text.matches('[').count() > 1 && (text.contains("[]") || text.contains("[^]"))
        || !regex_syntax::ast::parse::Parser::new().parse(text).is_err_and(|error| {
            matches!(error.kind(), ClassUnclosed | GroupUnclosed | GroupUnopened | RepetitionMissing)
        })
}

/// Returns whether all conditions match. A single mismatch decides, even if other results are unknown.
pub(crate) fn all_match(conditions: impl IntoIterator<Item = MaybeMatch>) -> MaybeMatch {
    let mut result = Some(true);
    for condition in conditions {
        match condition {
            Some(false) => return Some(false),
            None => result = None,
            Some(true) => {}
        }
    }
    result
}

/// Returns whether any condition matches. A single match decides, even if other results are unknown.
pub(crate) fn any_matches(conditions: impl IntoIterator<Item = MaybeMatch>) -> MaybeMatch {
    all_match(conditions.into_iter().map(|condition| condition.map(|matches| !matches))).map(|no_match| !no_match)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compares_text_as_envoy_does() {
        // Each case has a condition, a value that matches, and a value that does not match. A condition that matches
        // every path has no counter-example, so `""` is a placeholder.
        let cases = [
            (StringMatch::Exact("/a".into()), "/a", "/a/"),
            (StringMatch::Prefix("/a".into()), "/ab", "/b"),
            (StringMatch::PathPrefix("/a".into()), "/a/b", "/ab"),
            (StringMatch::PathPrefix("/".into()), "/ab", ""),
            (StringMatch::Regex("/u/[0-9]+".into()), "/u/42", "/u/42/x"),
            (StringMatch::Regex("a|b".into()), "b", "ab"),
            (StringMatch::Regex("^/ab?".into()), "/a", "/b"),
            (StringMatch::Regex("/ab{0,1}c".into()), "/ac", "/c"),
        ];
        for (matched, yes, no) in cases {
            assert_eq!(matched.matches(Some(yes)), Some(true), "{matched:?} {yes}");
            assert_eq!(matched.matches(None), Some(false), "{matched:?}");
            if !no.is_empty() {
                assert_eq!(matched.matches(Some(no)), Some(false), "{matched:?} {no}");
            }
        }
        assert_eq!(StringMatch::Regex("(".into()).matches(Some("x")), None, "an invalid expression");
        assert_eq!(StringMatch::Regex("(a{1000}){1000}".into()).matches(Some("x")), None, "too large");
    }

    #[test]
    fn reads_query_and_headers() {
        let header = |name: &str, value: &str| (Name::from(name), Name::from(value));
        let request = RequestHead {
            path: "/a/b?v=2&x&v=3#end".into(),
            headers: vec![header("x", "1"), header("y", "2"), header("x", "3")],
            ..RequestHead::default()
        };
        assert_eq!(request.path_only(), "/a/b");
        assert_eq!(
            (request.query_param("v"), request.query_param("x"), request.query_param("y")),
            (Some("2"), Some(""), None)
        );
        assert_eq!((request.header("x").as_deref(), request.header("z")), (Some("1,3"), None));
    }

    #[test]
    fn one_known_condition_can_decide() {
        assert_eq!(all_match([None, Some(false)]), Some(false));
        assert_eq!(all_match([None, Some(true)]), None);
        assert_eq!(any_matches([None, Some(true)]), Some(true));
        assert_eq!(any_matches([None, Some(false)]), None);
        assert_eq!((all_match([]), any_matches([])), (Some(true), Some(false)));
    }
}
