//! Parses HTTP/1 heads (the start line and the headers). From a request, this module takes the host. From a response, it
//! takes the status and the signs that show which component wrote the response.

use super::phrases::{classify_body, classify_head};
use httparse::{EMPTY_HEADER, Header};
use tracer_engine::socket::{AnswerError, HttpResponse, Payload};
use tracer_istio::net::Name;

/// Maximum number of headers to parse: Envoy's default limit.
const MAX_HEADERS: usize = 100;

/// The common methods. If the captured bytes end within a long request target, the HTTP version is cut off. The bytes
/// still count as a request if they begin with one of these methods.
const METHODS: [&str; 9] = ["GET", "POST", "PUT", "DELETE", "HEAD", "OPTIONS", "PATCH", "CONNECT", "TRACE"];

/// The number by which httparse represents HTTP/1.1. An HTTP/1.0 request is a payload of its own kind.
///
/// By default, Istio's HTTP filter chains do not match HTTP/1.0. On a port with protocol detection, an HTTP/1.0 request
/// takes the TCP filter chain. On an HTTP port, Envoy's codec rejects the request. istiod's setting `PILOT_HTTP10`
/// enables HTTP/1.0, but mesh-tracer does not read this setting.
const HTTP_1_1: u8 = 1;

/// Parses an HTTP/1.x head. Returns `None` for anything else.
pub(super) fn parse_http1(bytes: &[u8]) -> Option<Payload> {
    if bytes.starts_with(b"HTTP/1.") { parse_response(bytes).map(Payload::HttpResponse) } else { parse_request(bytes) }
}

fn parse_request(bytes: &[u8]) -> Option<Payload> {
    let mut headers = [EMPTY_HEADER; MAX_HEADERS];
    let mut head = httparse::Request::new(&mut headers);
    // If the head is cut off or invalid, `head` still contains everything that was parsed before the cut or the error.
    let is_complete = wipe_stack_after(|| head.parse(bytes)).is_ok_and(|parsed| parsed.is_complete());
    let is_known_method = head.method.is_some_and(|method| METHODS.contains(&method));
    let has_long_target =
        head.path.is_none() && is_known_method && bytes.iter().all(|byte| !matches!(byte, b'\r' | b'\n'));
    if head.version.is_none() && !has_long_target {
        return None;
    }
    let absolute = head.path.and_then(authority_of_target);
    let host = absolute.map(tracer_text::host).or_else(|| host_header(head.headers, is_complete));
    let is_old = head.version.is_some_and(|version| version != HTTP_1_1);
    Some(if is_old { Payload::Http10 { host } } else { Payload::Http1 { host } })
}

/// Returns the authority of a target such as `http://web.shop/a`. This authority takes precedence over the Host header
/// (RFC 9112, 3.2.2). It has no user and no password. Before a later `@`, it can be the start of a password with
/// a `/`, so the Host header counts instead.
fn authority_of_target(target: &str) -> Option<&str> {
    let (scheme, rest) = target.split_once("://")?;
    let is_http = ["http", "https"].iter().any(|known| scheme.eq_ignore_ascii_case(known));
    let (authority, path) = rest.split_once(['/', '?', '#']).unwrap_or((rest, ""));
    authority.rsplit('@').next().filter(|host| is_http && !host.is_empty() && !path.contains('@'))
}

/// Returns the Host as Envoy sees it.
///
/// The values of several Host headers are joined by commas. Invalid UTF-8 becomes U+FFFD, which no valid authority
/// contains. `Some("")` means that the head certainly has no Host header. `None` means that the Host is unknown: the
/// head is cut off before the header, or the header has no value.
fn host_header(headers: &[Header<'_>], is_complete: bool) -> Option<Name> {
    let hosts = headers.iter().filter(|header| header.name.eq_ignore_ascii_case("host"));
    // Each value is cleaned before it is joined, so that no copy has a password.
    let values: Vec<_> = hosts.map(|header| read_host(header.value)).collect();
    match &values[..] {
        [] => is_complete.then(Name::new),
        [only] => (!only.is_empty()).then(|| only.clone()),
        _ => Some(tracer_text::host(&values.join(","))).filter(|host| !host.is_empty()),
    }
}

/// Cleans a `Host` or an `:authority`. Some clients put a whole URL there, so its password, path and query are cut off
/// before any copy is made. Their delimiters stay, because a proxy finds no route for such a host.
pub(super) fn read_host(value: &[u8]) -> Name {
    let scheme =
        ["http://", "https://"].into_iter().find(|scheme| value.starts_with(scheme.as_bytes())).map_or(0, str::len);
    let end = (scheme..value.len()).find(|at| b"/?#".contains(&value[*at])).map_or(value.len(), |at| at + 1);
    let start = value.iter().rposition(|byte| *byte == b'@').unwrap_or(0);
    // An `@` after a delimiter ends a password or is part of a query, so either side can be a secret.
    let host = if start < end || value.is_empty() { &value[start..end] } else { b"@/" };
    tracer_text::host(&String::from_utf8_lossy(host))
}

/// Parses the final response. If the bytes contain only interim responses (1xx), returns the last of them.
fn parse_response(mut bytes: &[u8]) -> Option<HttpResponse> {
    let mut interim = None;
    loop {
        let Some((response, length)) = parse_response_head(bytes) else { return interim };
        if !matches!(response.status, 100 | 102 | 103) {
            return Some(response);
        }
        // A proxy may send `100 Continue` itself and without its usual headers, so an interim response does not show
        // which component answered.
        let status = response.status;
        interim =
            Some(HttpResponse { status, upstream_service_time: None, envoy: false, empty_body: None, body: None });
        // The final response is often in a later segment.
        let Some(length) = length else { return interim };
        bytes = &bytes[length..];
    }
}

/// Parses a response with this status. If its status line was split, the bytes begin in the middle of that line, and
/// the writer is unknown.
pub(super) fn parse_http1_error(bytes: &[u8], status: u16) -> AnswerError {
    let unread = HttpResponse { status, upstream_service_time: None, envoy: false, empty_body: None, body: None };
    let head = parse_response_head(bytes).map(|(head, _)| head).filter(|head| head.status == status);
    AnswerError::Response { head: head.unwrap_or(unread), grpc_status: None }
}

/// Parses a response. Also returns the length of its head, or `None` if the head is cut off.
fn parse_response_head(bytes: &[u8]) -> Option<(HttpResponse, Option<usize>)> {
    let mut headers = [EMPTY_HEADER; MAX_HEADERS];
    let mut head = httparse::Response::new(&mut headers);
    let length = wipe_stack_after(|| head.parse(bytes)).ok().and_then(|parsed| match parsed {
        httparse::Status::Complete(length) => Some(length),
        httparse::Status::Partial => None,
    });
    let upstream_service_time = header_value(head.headers, "x-envoy-upstream-service-time").map(|_| true);
    let body = length.and_then(|length| bytes.get(length..)).filter(|body| !body.is_empty()).map(classify_body);
    let response = HttpResponse {
        status: head.code?,
        upstream_service_time: upstream_service_time.or(length.map(|_| false)),
        envoy: header_value(head.headers, "server").is_some_and(is_envoy),
        empty_body: header_value(head.headers, "content-length").map(|length| length == b"0"),
        body: classify_head(head.code?, body, |name| header_value(head.headers, name)),
    };
    Some((response, length))
}

/// httparse reads a head in words and vectors, which can remain on the stack.
fn wipe_stack_after<T>(parse: impl FnOnce() -> T) -> T {
    let parsed = parse();
    zeroize::zeroize_stack::<8192>();
    parsed
}

fn header_value<'a>(headers: &[Header<'a>], name: &str) -> Option<&'a [u8]> {
    headers.iter().find(|header| header.name.eq_ignore_ascii_case(name)).map(|header| header.value)
}

pub(super) fn is_envoy(server: &[u8]) -> bool {
    matches!(server, b"envoy" | b"istio-envoy")
}

#[cfg(test)]
mod tests {
    #[test]
    fn keeps_only_the_host_of_a_url() {
        for (value, kept) in [
            ("web:80", "web:80"),
            ("http://web/a?b", "http://web/"),
            ("a:b/c@web?d", "hidden@/"),
            ("web/cb?mail=a@b.c&token=SECRET", "hidden@/"),
            ("web/@SECRET", "hidden@/"),
            ("http://a:b@web?d", "hidden@web?"),
            ("", ""),
            ("web#a", "web#"),
        ] {
            assert_eq!(&*super::read_host(value.as_bytes()), kept);
        }
    }
}
