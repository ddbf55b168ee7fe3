//! Builds a request that fulfils the conditions of a route.

use crate::mesh::facts::{HttpMatch, StringMatch};
use crate::mesh::request::RequestHead;
use crate::net::Name;
use regex_syntax::hir::{Class, Hir, HirKind};

/// The segment that extends a path below a prefix.
const ANY_SEGMENT: &str = "any-path";
/// The largest number of bytes in the sample for a regular expression, and of steps to build it.
const MAX_SAMPLE: usize = 512;

pub(super) struct RequestSample {
    pub(super) head: RequestHead,
    /// A request that fails if the route later demands the exact path, or the method `GET`.
    pub(super) wider: Option<RequestHead>,
    /// Whether `head` is sure to fulfil the conditions.
    pub(super) is_exact: bool,
    pub(super) expressions: Vec<Name>,
}

/// Returns a request for a match. `None` stands for a route without conditions.
pub(super) fn build_request(matched: Option<&HttpMatch>) -> RequestSample {
    let any = HttpMatch::default();
    let matched = matched.unwrap_or(&any);
    let (mut is_exact, mut expressions) = (!matched.has_unread_condition && matched.authority.is_none(), Vec::new());
    let mut sample = |condition: &StringMatch, start: &str| -> Name {
        let value = match condition {
            StringMatch::Exact(text) | StringMatch::Prefix(text) | StringMatch::PathPrefix(text) => text.to_string(),
            StringMatch::Regex(regex) => {
                expressions.push(regex.clone());
                sample_regex(regex)
            }
            StringMatch::Present => "1".to_owned(),
        };
        let value = if value.starts_with(start) { value } else { format!("{start}{value}") };
        is_exact &= condition.matches(Some(&value)) == Some(true);
        value.into()
    };
    let path = matched.uri.as_ref().map_or_else(|| "/".into(), |uri| sample(uri, "/"));
    let query: Vec<_> = matched.query_params.iter().map(|(name, own)| format!("{name}={}", sample(own, ""))).collect();
    let with_query =
        |path: &str| if query.is_empty() { path.into() } else { format!("{path}?{}", query.join("&")).into() };
    let head = RequestHead {
        method: matched.method.as_ref().map_or_else(|| "GET".into(), |method| sample(method, "")),
        path: with_query(&path),
        headers: matched.headers.iter().map(|(name, value)| (name.clone(), sample(value, ""))).collect(),
        ..RequestHead::default()
    };
    let is_prefix = matches!(matched.uri, None | Some(StringMatch::Prefix(_) | StringMatch::PathPrefix(_)));
    let wider = RequestHead {
        method: if matched.method.is_none() { "POST".into() } else { head.method.clone() },
        path: if is_prefix {
            with_query(&format!("{}/{ANY_SEGMENT}", path.trim_end_matches('/')))
        } else {
            head.path.clone()
        },
        ..head.clone()
    };
    let has_claims = head.headers.iter().any(|(name, _)| name.starts_with('@'));
    RequestSample { wider: (wider != head).then_some(wider), head, is_exact: is_exact && !has_claims, expressions }
}

/// Returns a short text that the expression probably matches.
fn sample_regex(regex: &str) -> String {
    let (mut text, mut steps) = (String::new(), MAX_SAMPLE);
    if let Ok(tree) = regex_syntax::parse(regex) {
        write_sample(&tree, &mut text, &mut steps);
    }
    text
}

fn write_sample(tree: &Hir, text: &mut String, steps: &mut usize) {
    let Some(left) = steps.checked_sub(1).filter(|_| text.len() < MAX_SAMPLE) else { return };
    *steps = left;
    match tree.kind() {
        // An escape sequence can stand for a control character, which no output may have.
        HirKind::Literal(literal) => {
            text.extend(literal.0.iter().filter(|byte| (b' '..=b'~').contains(byte)).map(|byte| char::from(*byte)));
        }
        HirKind::Class(Class::Unicode(class)) => {
            let has = |letter: &char| class.iter().any(|range| (range.start()..=range.end()).contains(letter));
            text.extend(('a'..='z').chain('1'..='9').chain('!'..='~').find(has));
        }
        HirKind::Repetition(repeated) => {
            for _ in (0..repeated.min).take(*steps) {
                write_sample(&repeated.sub, text, steps);
            }
        }
        HirKind::Capture(group) => write_sample(&group.sub, text, steps),
        HirKind::Concat(parts) => parts.iter().for_each(|part| write_sample(part, text, steps)),
        HirKind::Alternation(choices) => choices.iter().take(1).for_each(|first| write_sample(first, text, steps)),
        HirKind::Empty | HirKind::Look(_) | HirKind::Class(Class::Bytes(_)) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn builds_a_path_for_a_regular_expression() {
        for (regex, path, is_exact) in [
            (r"^/api/v\d+/(cart|user)/[^/]{2}$", "/api/v1/cart/aa", true),
            (r".*\.png", "/.png", true),
            ("/a(", "/", false),
            (r"/a\x1b", "/a", false),
        ] {
            let uri = Some(StringMatch::Regex(regex.into()));
            let sample = build_request(Some(&HttpMatch { uri, ..HttpMatch::default() }));
            assert_eq!((&*sample.head.path, sample.is_exact), (path, is_exact), "{regex}");
        }
        assert!(sample_regex("((a{1000}){1000}){1000}").len() <= MAX_SAMPLE);
    }
}
