//! Finds the gRPC status of a header block whose names are in an unknown part of HPACK's table (`docs/failures.md#http2`).
//!
//! An encoder sends a new value as text, but its name as a reference to an older entry. So a name can stay unknown for the
//! life of a connection.

use tracer_engine::socket::ResponseBody;

use super::phrases::{classify_body, is_size_limit};

/// A header field whose name is unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Unnamed {
    pub value: UnnamedValue,
    /// Whether the name has occurred in trailers. That excludes a length, and Envoy's service time.
    pub is_of_trailers: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum UnnamedValue {
    Unseen,
    /// A number that is one of gRPC's statuses.
    Code(u8),
    /// Any other number.
    Number,
    Empty,
    SizeLimit,
    Text(ResponseBody),
}

/// What the fields of one block show of its status.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct UnnamedStatus {
    /// The number of unknown entries so far.
    unseen: usize,
    /// The code of the last field.
    previous: Option<u8>,
    /// The code directly before `grpc-message`.
    before_message: Option<u8>,
    /// The value of the field of trailers that can be the status. It is `Unseen` if several can.
    of_trailers: Option<UnnamedValue>,
}

impl UnnamedValue {
    pub(super) fn of(text: &[u8]) -> Self {
        match *text {
            [digit @ b'0'..=b'9'] => Self::Code(digit - b'0'),
            [b'1', digit @ b'0'..=b'6'] => Self::Code(10 + digit - b'0'),
            [] => Self::Empty,
            _ if text.iter().all(u8::is_ascii_digit) => Self::Number,
            _ if is_size_limit(text) => Self::SizeLimit,
            _ => Self::Text(classify_body(text)),
        }
    }

    pub(super) fn phrase(self) -> Option<ResponseBody> {
        if let Self::Text(body) = self { body.is_phrase().then_some(body) } else { None }
    }

    fn code(self) -> Option<u8> {
        if let Self::Code(code) = self { Some(code) } else { None }
    }
}

impl UnnamedStatus {
    pub(super) fn add(&mut self, Unnamed { value, is_of_trailers }: Unnamed) {
        if is_of_trailers && matches!(value, UnnamedValue::Unseen | UnnamedValue::Code(_)) {
            // One unknown entry is the content type. A second one can be the true status.
            let has_rival = self.of_trailers.is_some() || self.unseen > 1;
            self.of_trailers = Some(if has_rival { UnnamedValue::Unseen } else { value });
        }
        self.add_named(value == UnnamedValue::SizeLimit || value.phrase().is_some());
        self.unseen += usize::from(value == UnnamedValue::Unseen);
        self.previous = value.code();
    }

    pub(super) fn add_named(&mut self, is_message: bool) {
        self.before_message = self.before_message.or(self.previous.take().filter(|_| is_message));
    }

    /// Returns the status of a block that ends its stream. Only in trailers is a success certain enough.
    pub(super) fn find(&self, is_trailers: bool) -> Option<u8> {
        self.before_message.or(self.of_trailers.and_then(UnnamedValue::code).filter(|code| is_trailers || *code != 0))
    }
}
