//! Recognizes the answers that Envoy writes itself. [`ResponseBody`] has their texts.

use tracer_engine::socket::ResponseBody;

/// The beginning of the body for all errors of a proxy's connection to the next hop.
const CONNECT_ERROR: &[u8] = b"upstream connect error or disconnect/reset before headers";

/// The header that the filter for global rate limits adds to its reply, which has no body.
pub(super) const RATE_LIMITED_HEADER: &str = "x-envoy-ratelimited";

/// Parts of the texts with which gRPC's libraries refuse a large message.
const SIZE_LIMITS: [&[u8]; 6] = [
    // The C library and grpc-go.
    b" larger than max (",
    b"after decompression larger than max ",
    // grpc-java.
    b"message exceeds maximum size",
    // grpc-js, which also encodes spaces.
    b"message%20larger%20than%20max%20(",
    b"decompresses%20to%20a%20size%20larger%20than",
    // grpc-dotnet.
    b"message exceeds the maximum configured message size",
];

/// Recognizes a body, or the value of `grpc-message`.
pub(super) fn classify_body(bytes: &[u8]) -> ResponseBody {
    if let Some(rest) = bytes.strip_prefix(CONNECT_ERROR) {
        return classify_connect_error(rest);
    }
    let begins = |body: &ResponseBody| body.beginnings().iter().any(|text| bytes.starts_with(text.as_bytes()));
    ResponseBody::ALL.iter().copied().find(begins).unwrap_or(ResponseBody::Other)
}

/// Returns whether a `grpc-message` is that of a library's limit for the size of messages.
pub(super) fn is_size_limit(message: &[u8]) -> bool {
    let start = &message[..message.len().min(100)];
    SIZE_LIMITS.iter().any(|text| start.windows(text.len()).any(|part| part == *text))
}

/// Recognizes the answers that have no text of their own by their headers. `header` returns the value of one.
pub(super) fn classify_head<'h>(
    status: u16,
    body: Option<ResponseBody>,
    header: impl Fn(&str) -> Option<&'h [u8]>,
) -> Option<ResponseBody> {
    let has = |name, value: &[u8]| header(name).is_some_and(|own| own.eq_ignore_ascii_case(value));
    match status {
        _ if status < 400 || body.is_some_and(ResponseBody::is_phrase) => body,
        _ if header(RATE_LIMITED_HEADER).is_some() => Some(ResponseBody::RateLimited),
        403 if has("content-length", b"0") && has("connection", b"close") => Some(ResponseBody::EmptyThenClose),
        _ => body,
    }
}

/// Classifies the text that follows `CONNECT_ERROR` in a body. The expected form, with optional parts in brackets:
/// `. [retried and the latest ]reset reason: [remote |local ]connection failure...`
fn classify_connect_error(rest: &[u8]) -> ResponseBody {
    let optional_parts: [&[u8]; 5] = [b". ", b"retried and the latest ", b"reset reason: ", b"remote ", b"local "];
    let reason = optional_parts.iter().fold(rest, |rest, part| rest.strip_prefix(*part).unwrap_or(rest));
    if reason.starts_with(b"connection failure") {
        ResponseBody::UpstreamConnectionFailure
    } else if reason.starts_with(b"connection timeout") {
        ResponseBody::ConnectTimeout
    } else if reason.starts_with(b"overflow") {
        ResponseBody::Overflow
    } else {
        ResponseBody::UpstreamConnectError
    }
}
