//! Parses HTTP/2 frames: the beginning of a connection, and what a header block says of its answer.

use tracer_common::dialogue::frame::{
    DATA, END_HEADERS, END_STREAM, HEADERS, PADDED, PRIORITY, PUSH_PROMISE, SETTINGS,
};
use tracer_engine::socket::{AnswerError, HttpResponse, Payload, ResponseBody};

use super::hpack::{BlockKind, DynamicTable, Head};
use super::phrases::classify_body;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER: usize = 9;
/// Length of one setting in a SETTINGS frame.
const SETTING: usize = 6;
const ACK: u8 = 0x01;

/// An HTTP/2 frame.
#[derive(Clone, Copy)]
pub(super) struct Frame<'a> {
    pub kind: u8,
    pub flags: u8,
    pub stream: u32,
    /// The declared length. `payload` is shorter if it was cut off.
    pub length: usize,
    pub payload: &'a [u8],
}

/// Parses the beginning of an HTTP/2 connection: the client's preface or the server's SETTINGS, and the first HEADERS
/// frame if the bytes contain it. Returns `None` for anything else.
pub(super) fn parse_http2(bytes: &[u8]) -> Option<Payload> {
    if let Some(frames) = bytes.strip_prefix(PREFACE) {
        return Some(parse_frames(frames));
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
    Some(match parse_frames(bytes) {
        response @ Payload::HttpResponse(_) => response,
        _ => Payload::Http2Response { status: None },
    })
}

/// Parses the frames of a server, or the frames that follow a client's preface. `frames` must begin at a frame
/// boundary. Up to the first HEADERS frame, every TCP segment begins at a frame boundary, because client and server
/// write whole frames.
pub(super) fn parse_frames(mut frames: &[u8]) -> Payload {
    let mut table = DynamicTable::default();
    while let Some((frame, rest)) = split_frame(frames) {
        frames = rest;
        let Some(block) = (frame.kind == HEADERS).then(|| frame.header_block()).flatten() else { continue };
        let mut head = table.read(block, BlockKind::Head);
        head.has_unknown |= frame.payload.len() < frame.length || frame.flags & END_HEADERS == 0;
        match head.status {
            None => return Payload::Http2 { authority: head.authority.filter(|authority| !authority.is_empty()) },
            // An interim response. The final one follows.
            Some(100..200) => {}
            Some(status) => return Payload::HttpResponse(describe_response(status, &head, &frame, rest)),
        }
    }
    Payload::Http2 { authority: None }
}

/// Returns the error that a server's header block shows. `first` is the block's first frame, and `rest` has some of the
/// frames after it.
pub(super) fn find_error(head: &Head, first: &Frame<'_>, rest: &[u8]) -> Option<AnswerError> {
    /// The gRPC status UNAVAILABLE, which Envoy sends with all its phrases but one.
    const UNAVAILABLE: u8 = 14;
    const RESOURCE_EXHAUSTED: u8 = 8;
    let mut grpc_status = head.grpc_status.filter(|status| *status != 0);
    // RESOURCE_EXHAUSTED is also an application's own rate limit, which is like a 429.
    if grpc_status == Some(RESOURCE_EXHAUSTED) && head.is_size_limit {
        let response = HttpResponse { body: Some(ResponseBody::Other), ..describe_response(500, head, first, rest) };
        return Some(AnswerError::Response { head: response, grpc_status });
    }
    let Some(status) = head.status else { return grpc_status.map(|grpc_status| AnswerError::Trailers { grpc_status }) };
    let mut response = describe_response(status, head, first, rest);
    if let Some(phrase) = head.unnamed_phrase.filter(|_| status == 200) {
        (response.body, response.empty_body) = (Some(phrase), Some(false));
        grpc_status = grpc_status.or(Some(if phrase == ResponseBody::AccessDenied { 7 } else { UNAVAILABLE }));
    }
    if let Some(grpc_status) = grpc_status.filter(|_| status == 200) {
        let is_timeout = response.body == Some(ResponseBody::RequestTimeout);
        response.status = if is_timeout { 504 } else { any_grpc_to_http(grpc_status) };
    }
    (response.status >= 400).then_some(AnswerError::Response { head: response, grpc_status })
}

/// Converts any gRPC error to the HTTP status of the same kind. The errors that blame the call itself become 400.
fn any_grpc_to_http(grpc: u8) -> u16 {
    match grpc {
        2 | 13 | 15 => 500,
        4 => 504,
        other => grpc_to_http(other).unwrap_or(400),
    }
}

fn describe_response(status: u16, head: &Head, headers: &Frame<'_>, mut rest: &[u8]) -> HttpResponse {
    let ends_stream = headers.flags & END_STREAM != 0;
    let mut later = std::iter::from_fn(|| {
        let (frame, after) = split_frame(rest)?;
        rest = after;
        Some(frame)
    });
    let data = later.find(|frame| frame.kind == DATA && frame.stream == headers.stream);
    let data = data.map(|data| data.payload).filter(|body| !body.is_empty());
    HttpResponse {
        status: head.grpc_status.filter(|_| ends_stream).and_then(grpc_to_http).unwrap_or(status),
        upstream_service_time: (head.has_service_time || !head.has_unknown).then_some(head.has_service_time),
        envoy: head.is_envoy == Some(true),
        empty_body: if ends_stream { Some(head.grpc_message.is_none()) } else { head.is_empty },
        body: if head.is_rate_limited {
            Some(ResponseBody::RateLimited)
        } else {
            head.grpc_message.or_else(|| data.map(classify_body))
        },
    }
}

/// Converts a gRPC status to an HTTP status, for a response that consists of one HEADERS frame.
///
/// Envoy sends its own errors to gRPC clients in this form. For example, instead of HTTP status 503, Envoy sends HTTP
/// status 200 with gRPC status 14 (`httpToGrpcStatus`). This function reverses Envoy's mapping. It returns `None` for a
/// gRPC status that is not listed below, and the response then keeps its HTTP status.
fn grpc_to_http(grpc: u8) -> Option<u16> {
    match grpc {
        7 => Some(403),
        12 => Some(404),
        14 => Some(503),
        16 => Some(401),
        _ => None,
    }
}

impl<'a> Frame<'a> {
    /// Returns the frame's part of a header block: its payload without padding, priority and promised stream.
    pub(super) fn header_block(&self) -> Option<&'a [u8]> {
        let has = |flag: u8| self.flags & flag != 0;
        let skipped = match self.kind {
            HEADERS if has(PRIORITY) => 5,
            HEADERS => 0,
            PUSH_PROMISE => 4,
            _ => return Some(self.payload),
        };
        let (padding, payload) = if has(PADDED) { self.payload.split_first()? } else { (&0, self.payload) };
        let payload = payload.get(skipped..)?;
        let is_complete = self.payload.len() == self.length;
        if is_complete { payload.get(..payload.len().checked_sub(usize::from(*padding))?) } else { Some(payload) }
    }
}

/// Splits off the next frame. The last one may be cut off.
fn split_frame(bytes: &[u8]) -> Option<(Frame<'_>, &[u8])> {
    let (&[a, b, c, kind, flags, s0, s1, s2, s3], rest) = bytes.split_first_chunk::<FRAME_HEADER>()?;
    let length = usize::from(a) << 16 | usize::from(b) << 8 | usize::from(c);
    let (payload, rest) = rest.split_at(length.min(rest.len()));
    let stream = u32::from_be_bytes([s0 & 0x7f, s1, s2, s3]);
    Some((Frame { kind, flags, stream, length, payload }, rest))
}
