//! Parses HTTP heads (the start line and the headers). From a request, this module takes the host. From a response, it
//! takes the status and the signs that show which component wrote the response.
//!
//! HTTP/2 heads are HPACK header blocks (RFC 7541). Their content is untrusted, so this module decodes as little as
//! possible: it decodes the few fields that it needs, and skips all others.

use std::borrow::Cow;
use std::str;

use httparse::{EMPTY_HEADER, Header};
use tracer_engine::socket::{AnswerError, HttpResponse, Payload, ResponseBody};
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

// Parts of the body that Envoy writes for a connect error.
const CONNECT_ERROR: &[u8] = b"upstream connect error or disconnect/reset before headers";
const CONNECTION_FAILURE: &[u8] = b"connection failure";

/// Parses an HTTP/1.x head. Returns `None` for anything else.
pub(super) fn parse_http1(bytes: &[u8]) -> Option<Payload> {
    if bytes.starts_with(b"HTTP/1.") { parse_response(bytes).map(Payload::HttpResponse) } else { parse_request(bytes) }
}

fn parse_request(bytes: &[u8]) -> Option<Payload> {
    let mut headers = [EMPTY_HEADER; MAX_HEADERS];
    let mut head = httparse::Request::new(&mut headers);
    // If the head is cut off or invalid, `head` still contains everything that was parsed before the cut or the error.
    let is_complete = head.parse(bytes).is_ok_and(|parsed| parsed.is_complete());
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
/// (RFC 9112, 3.2.2).
fn authority_of_target(target: &str) -> Option<&str> {
    let (scheme, rest) = target.split_once("://")?;
    let is_http = ["http", "https"].iter().any(|known| scheme.eq_ignore_ascii_case(known));
    rest.split(['/', '?', '#']).next().filter(|authority| is_http && !authority.is_empty())
}

/// Returns the Host as Envoy sees it.
///
/// The values of several Host headers are joined by commas. Invalid UTF-8 becomes U+FFFD, which no valid authority
/// contains. `Some("")` means that the head certainly has no Host header. `None` means that the Host is unknown: the
/// head is cut off before the header, or the header has no value.
fn host_header(headers: &[Header<'_>], is_complete: bool) -> Option<Name> {
    let hosts = headers.iter().filter(|header| header.name.eq_ignore_ascii_case("host"));
    let values: Vec<_> = hosts.map(|header| String::from_utf8_lossy(header.value)).collect();
    match values[..] {
        [] => is_complete.then(Name::new),
        _ => Some(tracer_text::host(&values.join(","))).filter(|host| !host.is_empty()),
    }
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
    let length = head.parse(bytes).ok().and_then(|parsed| match parsed {
        httparse::Status::Complete(length) => Some(length),
        httparse::Status::Partial => None,
    });
    let upstream_service_time = header_value(head.headers, "x-envoy-upstream-service-time").map(|_| true);
    let response = HttpResponse {
        status: head.code?,
        upstream_service_time: upstream_service_time.or(length.map(|_| false)),
        envoy: header_value(head.headers, "server").is_some_and(is_envoy),
        empty_body: header_value(head.headers, "content-length").map(|length| length == b"0"),
        body: length.and_then(|length| bytes.get(length..)).filter(|body| !body.is_empty()).map(classify_body),
    };
    Some((response, length))
}

fn header_value<'a>(headers: &[Header<'a>], name: &str) -> Option<&'a [u8]> {
    headers.iter().find(|header| header.name.eq_ignore_ascii_case(name)).map(|header| header.value)
}

fn is_envoy(server: &[u8]) -> bool {
    matches!(server, b"envoy" | b"istio-envoy")
}

/// Recognizes the bodies that Envoy writes itself.
fn classify_body(bytes: &[u8]) -> ResponseBody {
    if bytes.starts_with(CONNECT_ERROR) {
        return classify_connect_error(&bytes[CONNECT_ERROR.len()..]);
    }
    if bytes.starts_with(b"no healthy upstream") {
        return ResponseBody::NoHealthyUpstream;
    }
    if bytes.starts_with(b"upstream request timeout") {
        return ResponseBody::RequestTimeout;
    }
    if bytes.starts_with(b"stream timeout") {
        return ResponseBody::StreamTimeout;
    }
    if bytes.starts_with(b"DNS resolution failure") {
        return ResponseBody::DnsFailure;
    }
    if bytes.starts_with(b"RBAC: access denied") { ResponseBody::AccessDenied } else { ResponseBody::Other }
}

/// Classifies the text that follows `CONNECT_ERROR` in a body. The expected form, with optional parts in brackets:
/// `. [retried and the latest ]reset reason: [remote |local ]connection failure...`
fn classify_connect_error(rest: &[u8]) -> ResponseBody {
    let optional_parts: [&[u8]; 5] = [b". ", b"retried and the latest ", b"reset reason: ", b"remote ", b"local "];
    let reason = optional_parts.iter().fold(rest, |rest, part| rest.strip_prefix(*part).unwrap_or(rest));
    if reason.starts_with(CONNECTION_FAILURE) {
        ResponseBody::UpstreamConnectionFailure
    } else if reason.starts_with(b"overflow") {
        ResponseBody::Overflow
    } else {
        ResponseBody::UpstreamConnectError
    }
}

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER: usize = 9;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
/// Length of one setting in a SETTINGS frame.
const SETTING: usize = 6;
const ACK: u8 = 0x01;
const END_STREAM: u8 = 0x01;
const END_HEADERS: u8 = 0x04;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;

/// An HTTP/2 frame.
struct Frame<'a> {
    kind: u8,
    flags: u8,
    stream: u32,
    /// The declared length. `payload` is shorter if it was cut off.
    length: usize,
    payload: &'a [u8],
}

/// Parses the beginning of an HTTP/2 connection: the client's preface or the server's SETTINGS, and the first HEADERS
/// frame if the bytes contain it. Returns `None` for anything else.
pub(super) fn parse_http2(bytes: &[u8]) -> Option<Payload> {
    if let Some(frames) = bytes.strip_prefix(PREFACE) {
        return Some(parse_http2_frames(frames));
    }
    // The preface may be cut off. Nothing else begins with "PRI".
    if bytes.len() >= 3 && PREFACE.starts_with(bytes) {
        return Some(Payload::Http2 { authority: None });
    }
    let (first, _) = split_frame(bytes)?;
    let is_settings = first.kind == SETTINGS && first.stream == 0 && first.flags & !ACK == 0;
    if !is_settings || !first.length.is_multiple_of(SETTING) || first.length > 64 * SETTING {
        return None;
    }
    Some(match parse_http2_frames(bytes) {
        response @ Payload::HttpResponse(_) => response,
        _ => Payload::Http2Response { status: None },
    })
}

/// Parses the frames of a server, or the frames that follow a client's preface. `frames` must begin at a frame
/// boundary. Up to the first HEADERS frame, every TCP segment begins at a frame boundary, because client and server
/// write whole frames.
pub(super) fn parse_http2_frames(mut frames: &[u8]) -> Payload {
    while let Some((frame, rest)) = split_frame(frames) {
        frames = rest;
        let Some(block) = (frame.kind == HEADERS).then(|| header_block(&frame)).flatten() else { continue };
        match find_number(block, &STATUS) {
            None => {
                let authority = find_field(block, &AUTHORITY).filter(|authority| !authority.is_empty());
                let authority = authority.map(|authority| tracer_text::host(&String::from_utf8_lossy(&authority)));
                return Payload::Http2 { authority };
            }
            // An interim response. The final one follows.
            Some(100..200) => {}
            Some(status) => return Payload::HttpResponse(http2_response(status, block, &frame, rest)),
        }
    }
    Payload::Http2 { authority: None }
}

/// Returns the error that the first of a server's frames shows. These frames can come from the middle of a connection,
/// so fields that refer to HPACK's dynamic table are unknown.
pub(super) fn parse_http2_error(frames: &[u8]) -> Option<AnswerError> {
    let (frame, rest) = split_frame(frames)?;
    let code_at =
        |at: usize| frame.payload.get(at..)?.first_chunk().copied().map(u32::from_be_bytes).filter(|code| *code != 0);
    match frame.kind {
        RST_STREAM if frame.length == 4 => code_at(0).map(AnswerError::StreamReset),
        GOAWAY => code_at(4).map(AnswerError::GoAway),
        HEADERS => parse_error_headers(header_block(&frame)?, &frame, rest),
        _ => None,
    }
}

fn parse_error_headers(block: &[u8], frame: &Frame<'_>, rest: &[u8]) -> Option<AnswerError> {
    /// The gRPC status UNAVAILABLE, which Envoy sends with all its phrases but one.
    const UNAVAILABLE: u8 = 14;
    let grpc_status = find_number(block, &GRPC_STATUS).and_then(|status| u8::try_from(status).ok());
    let Some(status) = find_number(block, &STATUS) else {
        return grpc_status.filter(|status| *status != 0).map(|grpc_status| AnswerError::Trailers { grpc_status });
    };
    let mut head = http2_response(status, block, frame, rest);
    let mut grpc_status = grpc_status.filter(|status| *status != 0);
    if has_dynamic_references(block) {
        // A header that was not found may be one of the references. The name `grpc-message` may be one too.
        head.upstream_service_time = head.upstream_service_time.filter(|is_present| *is_present);
        let phrase = literal_values(block).map(|value| classify_body(&value)).find(|body| *body != ResponseBody::Other);
        if phrase.is_some() && status == 200 {
            (head.body, head.empty_body) = (phrase, Some(false));
            grpc_status =
                grpc_status.or(Some(if phrase == Some(ResponseBody::AccessDenied) { 7 } else { UNAVAILABLE }));
        }
    }
    if let Some(grpc_status) = grpc_status.filter(|_| status == 200) {
        head.status = if head.body == Some(ResponseBody::RequestTimeout) { 504 } else { any_grpc_to_http(grpc_status) };
    }
    (head.status >= 400).then_some(AnswerError::Response { head, grpc_status })
}

/// Converts any gRPC error to the HTTP status of the same kind. The errors that blame the call itself become 400.
fn any_grpc_to_http(grpc: u8) -> u16 {
    match grpc {
        2 | 13 | 15 => 500,
        4 => 504,
        other => grpc_to_http(other.into()).unwrap_or(400),
    }
}

fn http2_response(status: u16, block: &[u8], headers: &Frame<'_>, rest: &[u8]) -> HttpResponse {
    let ends_stream = headers.flags & END_STREAM != 0;
    let is_complete = headers.payload.len() == headers.length && headers.flags & END_HEADERS != 0;
    let message = find_field(block, &GRPC_MESSAGE).filter(|message| !message.is_empty());
    let next = split_frame(rest).map(|(next, _)| next);
    let data = next.filter(|next| next.kind == DATA && next.stream == headers.stream);
    let body = message.as_deref().or(data.as_ref().map(|data| data.payload)).filter(|body| !body.is_empty());
    let upstream_service_time = find_field(block, &UPSTREAM_SERVICE_TIME).map(|_| true);
    let server = find_field(block, &SERVER);
    HttpResponse {
        status: find_number(block, &GRPC_STATUS).filter(|_| ends_stream).and_then(grpc_to_http).unwrap_or(status),
        upstream_service_time: upstream_service_time.or(is_complete.then_some(false)),
        envoy: server.is_some_and(|server| is_envoy(&server)),
        empty_body: if ends_stream {
            Some(message.is_none())
        } else {
            find_field(block, &CONTENT_LENGTH).map(|length| &*length == b"0")
        },
        body: body.map(classify_body),
    }
}

/// Converts a gRPC status to an HTTP status, for a response that consists of one HEADERS frame.
///
/// Envoy sends its own errors to gRPC clients in this form. For example, instead of HTTP status 503, Envoy sends HTTP
/// status 200 with gRPC status 14 (`httpToGrpcStatus`). This function reverses Envoy's mapping. It returns `None` for a
/// gRPC status that is not listed below, and the response then keeps its HTTP status.
fn grpc_to_http(grpc: u16) -> Option<u16> {
    match grpc {
        7 => Some(403),
        12 => Some(404),
        14 => Some(503),
        16 => Some(401),
        _ => None,
    }
}

/// Returns the header block of a HEADERS frame, without padding and priority.
fn header_block<'a>(frame: &Frame<'a>) -> Option<&'a [u8]> {
    let mut payload = frame.payload;
    let mut padding = 0;
    if frame.flags & PADDED != 0 {
        let (length, rest) = payload.split_first()?;
        padding = usize::from(*length);
        payload = rest;
    }
    if frame.flags & PRIORITY != 0 {
        payload = payload.get(5..)?;
    }
    let is_complete = frame.payload.len() == frame.length;
    if is_complete { payload.get(..payload.len().checked_sub(padding)?) } else { Some(payload) }
}

/// Splits off the next frame. The last one may be cut off.
fn split_frame(bytes: &[u8]) -> Option<(Frame<'_>, &[u8])> {
    let (&[a, b, c, kind, flags, s0, s1, s2, s3], rest) = bytes.split_first_chunk::<FRAME_HEADER>()?;
    let length = usize::from(a) << 16 | usize::from(b) << 8 | usize::from(c);
    let (payload, rest) = rest.split_at(length.min(rest.len()));
    let stream = u32::from_be_bytes([s0 & 0x7f, s1, s2, s3]);
    Some((Frame { kind, flags, stream, length, payload }, rest))
}

/// A field to look for in a header block.
struct HpackField {
    name: &'static [u8],
    /// The name in Huffman code. Each name has only one encoding, so the bytes can be compared without decoding.
    huffman_name: &'static [u8],
    /// Index of the field's first entry in the static table (RFC 7541, appendix A).
    first_index: usize,
    /// Values of the field's entries in the static table.
    values: &'static [&'static [u8]],
}

const AUTHORITY: HpackField = HpackField {
    name: b":authority",
    huffman_name: b"\xb8\x3b\x53\x39\xec\x32\x7d\x7f",
    first_index: 1,
    values: &[b""],
};
const STATUS: HpackField = HpackField {
    name: b":status",
    huffman_name: b"\xb8\x84\x8d\x36\xa3",
    first_index: 8,
    values: &[b"200", b"204", b"206", b"304", b"400", b"404", b"500"],
};
const CONTENT_LENGTH: HpackField = HpackField {
    name: b"content-length",
    huffman_name: b"\x21\xea\x49\x6a\x4a\xd4\x16\xa9\x93\x3f",
    first_index: 28,
    values: &[b""],
};
const SERVER: HpackField =
    HpackField { name: b"server", huffman_name: b"\x41\x6c\xee\x5b\x3f", first_index: 54, values: &[b""] };
const GRPC_STATUS: HpackField = HpackField::not_in_table(b"grpc-status", b"\x9a\xca\xc8\xb2\x12\x34\xda\x8f");
const GRPC_MESSAGE: HpackField = HpackField::not_in_table(b"grpc-message", b"\x9a\xca\xc8\xb5\x25\x42\x07\x31\x7f");
const UPSTREAM_SERVICE_TIME: HpackField = HpackField::not_in_table(
    b"x-envoy-upstream-service-time",
    b"\xf2\xb1\x6a\xee\x7f\x4b\x5b\x5a\x13\x61\x47\x4a\xc8\x2d\x9d\xcc\x42\xac\x93\x52\x5f",
);

enum HpackName<'b> {
    Indexed(usize),
    Literal(HpackString<'b>),
}

#[derive(Clone, Copy)]
struct HpackString<'b> {
    is_huffman: bool,
    bytes: &'b [u8],
}

/// Returns the value of the first field with this name.
///
/// References to HPACK's dynamic table are ignored. That is safe in the first header block of a connection, because the
/// table starts empty. A reference there can only repeat an earlier field of the block, and the search finds that
/// earlier field first.
///
/// After an interim response, a reference can also point to a field of the interim response. This function misses such
/// a field.
fn find_field<'b>(block: &'b [u8], wanted: &HpackField) -> Option<Cow<'b, [u8]>> {
    fields(block).find_map(|field| match field {
        (HpackName::Indexed(index), None) => {
            let value = wanted.values.get(index.checked_sub(wanted.first_index)?)?;
            Some(Some(Cow::Borrowed(*value)))
        }
        (name, value) => wanted.has_name(&name).then(|| value?.decode()),
    })?
}

/// Returns the fields of a header block, up to the first one that is cut off. A field without a value is a reference to
/// an entry of a table.
fn fields(mut block: &[u8]) -> impl Iterator<Item = (HpackName<'_>, Option<HpackString<'_>>)> {
    std::iter::from_fn(move || {
        // Skip new sizes of the dynamic table.
        while (0x20..0x40).contains(block.first()?) {
            take_integer(&mut block, 5)?;
        }
        // Number of bits in the first byte that belong to the index.
        let prefix = match *block.first()? {
            0x80.. => return Some((HpackName::Indexed(take_integer(&mut block, 7)?), None)),
            0x40.. => 6,
            _ => 4,
        };
        let name = match take_integer(&mut block, prefix)? {
            0 => HpackName::Literal(take_string(&mut block)?),
            index => HpackName::Indexed(index),
        };
        Some((name, Some(take_string(&mut block)?)))
    })
}

fn has_dynamic_references(block: &[u8]) -> bool {
    const FIRST_DYNAMIC_INDEX: usize = 62;
    fields(block).any(|(name, _)| matches!(name, HpackName::Indexed(FIRST_DYNAMIC_INDEX..)))
}

fn literal_values(block: &[u8]) -> impl Iterator<Item = Cow<'_, [u8]>> {
    fields(block).filter_map(|(_, value)| value?.decode())
}

fn find_number(block: &[u8], wanted: &HpackField) -> Option<u16> {
    str::from_utf8(&find_field(block, wanted)?).ok()?.parse().ok()
}

impl HpackField {
    /// Describes a field that the static table does not contain.
    const fn not_in_table(name: &'static [u8], huffman_name: &'static [u8]) -> Self {
        Self { name, huffman_name, first_index: usize::MAX, values: &[] }
    }

    fn has_name(&self, name: &HpackName<'_>) -> bool {
        match name {
            HpackName::Indexed(index) => index.checked_sub(self.first_index).is_some_and(|at| at < self.values.len()),
            HpackName::Literal(text) => text.bytes == if text.is_huffman { self.huffman_name } else { self.name },
        }
    }
}

impl<'b> HpackString<'b> {
    fn decode(self) -> Option<Cow<'b, [u8]>> {
        if !self.is_huffman {
            return Some(Cow::Borrowed(self.bytes));
        }
        let mut decoded = Vec::with_capacity(2 * self.bytes.len());
        httlib_huffman::decode(self.bytes, &mut decoded, httlib_huffman::DecoderSpeed::FourBits).ok()?;
        Some(Cow::Owned(decoded))
    }
}

/// Takes a string literal from the block. Returns `None` if it is cut off.
fn take_string<'b>(block: &mut &'b [u8]) -> Option<HpackString<'b>> {
    let is_huffman = block.first()? & 0x80 != 0;
    let length = take_integer(block, 7)?;
    let (bytes, rest) = block.split_at_checked(length)?;
    *block = rest;
    Some(HpackString { is_huffman, bytes })
}

/// Takes an integer that begins in the low `prefix` bits of a byte. Returns `None` if it is cut off or larger than any
/// valid length or index.
fn take_integer(block: &mut &[u8], prefix: u32) -> Option<usize> {
    let (first, mut rest) = block.split_first()?;
    let max_in_prefix = (1 << prefix) - 1;
    let mut value = usize::from(*first) & max_in_prefix;
    if value == max_in_prefix {
        for shift in [0, 7, 14] {
            let (byte, after) = rest.split_first()?;
            rest = after;
            value += usize::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                *block = rest;
                return Some(value);
            }
        }
        return None;
    }
    *block = rest;
    Some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn huffman_names_match_the_encoder() {
        let all = [AUTHORITY, STATUS, CONTENT_LENGTH, SERVER, GRPC_STATUS, GRPC_MESSAGE, UPSTREAM_SERVICE_TIME];
        for HpackField { name, huffman_name, .. } in all {
            let mut expected = Vec::new();
            httlib_huffman::encode(name, &mut expected).unwrap();
            assert_eq!(huffman_name, expected);
        }
    }
}
