//! The JSON of the events that follow a connection's first bytes. Tapes have them since format 4. Durations are in
//! milliseconds.

use super::{Crossing, Direction, Protocol, ResponseBody};
use serde::{Deserialize, Serialize};
use tracer_engine::socket::{self, HttpResponse, Millis};

/// Converts a field between the engine's type and the tape's.
trait Convert<T> {
    fn convert(self) -> T;
}

macro_rules! convert_by_into {
    ($($one:ty, $other:ty;)*) => {$(
        impl Convert<$other> for $one {
            fn convert(self) -> $other { self.into() }
        }

        impl Convert<$one> for $other {
            fn convert(self) -> $one { self.into() }
        }
    )*};
}

convert_by_into! {
    Direction, socket::Direction;
    Protocol, socket::Protocol;
    Crossing, socket::Crossing;
    Dialogue, socket::Dialogue;
    AnswerError, socket::AnswerError;
    Unfinished, socket::Unfinished;
    WaitStage, socket::WaitStage;
}

impl Convert<Millis> for u32 {
    fn convert(self) -> Millis {
        Millis(self)
    }
}

impl Convert<u32> for Millis {
    fn convert(self) -> u32 {
        self.0
    }
}

impl<T, F: Convert<T>> Convert<Option<T>> for Option<F> {
    fn convert(self) -> Option<T> {
        self.map(F::convert)
    }
}

/// Defines structures with the same names and fields as in the engine. The fields after the semicolon have another type
/// there.
macro_rules! mirror_structs {
    ($($name:ident { $($same:ident: $same_type:ty),*; $($(#[$meta:meta])* $field:ident: $type:ty),* })*) => {$(
        #[derive(Serialize, Deserialize)]
        #[serde(rename_all = "kebab-case")]
        pub(super) struct $name { $($same: $same_type,)* $($(#[$meta])* $field: $type,)* }

        impl From<socket::$name> for $name {
            fn from(socket::$name { $($same,)* $($field,)* }: socket::$name) -> Self {
                Self { $($same,)* $($field: $field.convert(),)* }
            }
        }

        impl From<$name> for socket::$name {
            fn from($name { $($same,)* $($field,)* }: $name) -> Self {
                Self { $($same,)* $($field: $field.convert(),)* }
            }
        }
    )*};
}

mirror_structs! {
    Dialogue {
        turns: u8, turn_bytes: u16, first_sent: u16, first_received: u16, open_requests: u16, has_answered: bool,
        wire_port: u16, ports_changed: bool, repeats: u8;
        protocol: Protocol, client: Option<Direction>, speaker: Direction, pause: u32, waited: u32, quiet: u32,
        since_end: u32, crossing: Option<Crossing>,
        #[serde(default, skip_serializing_if = "Option::is_none")] unfinished: Option<Unfinished>
    }
    History { has_sent: bool, has_received: bool; client: Direction, protocol: Option<Protocol> }
    Wait { requests: u16, is_read: Option<bool>; stage: WaitStage, waited: u32, dialogue: Dialogue }
    Answer { open_requests: u16, is_first: bool; direction: Direction, error: Option<AnswerError>, waited: Option<u32> }
    Stall { unacknowledged: u32, retransmits: u32, heard: u32; lasted: u32, dialogue: Option<Dialogue> }
}

/// Defines enums with the same names and variants as in the engine.
macro_rules! mirror_variants {
    ($($name:ident { $($variant:ident $(($value:ident: $type:ty))?),* })*) => {$(
        #[derive(Serialize, Deserialize)]
        #[serde(rename_all = "kebab-case")]
        enum $name { $($variant $(($type))?,)* }

        impl From<socket::$name> for $name {
            fn from(from: socket::$name) -> Self {
                match from { $(socket::$name::$variant $(($value))? => Self::$variant $(($value))?,)* }
            }
        }

        impl From<$name> for socket::$name {
            fn from(from: $name) -> Self {
                match from { $($name::$variant $(($value))? => Self::$variant $(($value))?,)* }
            }
        }
    )*};
}

mirror_variants! {
    Unfinished { Head, Body(missing: u32), Chunks }
    WaitStage { Waiting, StillWaiting, GivenUp, Answered }
    ReplyForm { Own, Forwarded, MaybeForwarded }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", rename_all_fields = "kebab-case")]
enum AnswerError {
    Response {
        status: u16,
        upstream_service_time: Option<bool>,
        envoy: bool,
        empty_body: Option<bool>,
        body: Option<ResponseBody>,
        grpc_status: Option<u8>,
    },
    Trailers(u8),
    StreamReset(u32),
    StreamCut(u32),
    GoAway(u32),
    UnreadReply(ReplyForm),
    TooLarge,
}

impl From<socket::AnswerError> for AnswerError {
    fn from(error: socket::AnswerError) -> Self {
        match error {
            socket::AnswerError::Response { head, grpc_status } => {
                let HttpResponse { status, upstream_service_time, envoy, empty_body, body } = head;
                let body = body.map(Into::into);
                Self::Response { status, upstream_service_time, envoy, empty_body, body, grpc_status }
            }
            socket::AnswerError::Trailers { grpc_status } => Self::Trailers(grpc_status),
            socket::AnswerError::StreamReset(code) => Self::StreamReset(code),
            socket::AnswerError::StreamCut(code) => Self::StreamCut(code),
            socket::AnswerError::GoAway(code) => Self::GoAway(code),
            socket::AnswerError::UnreadReply(form) => Self::UnreadReply(form.into()),
            socket::AnswerError::TooLarge => Self::TooLarge,
        }
    }
}

impl From<AnswerError> for socket::AnswerError {
    fn from(error: AnswerError) -> Self {
        match error {
            AnswerError::Response { status, upstream_service_time, envoy, empty_body, body, grpc_status } => {
                let body = body.map(Into::into);
                let head = HttpResponse { status, upstream_service_time, envoy, empty_body, body };
                Self::Response { head, grpc_status }
            }
            AnswerError::Trailers(grpc_status) => Self::Trailers { grpc_status },
            AnswerError::StreamReset(code) => Self::StreamReset(code),
            AnswerError::StreamCut(code) => Self::StreamCut(code),
            AnswerError::GoAway(code) => Self::GoAway(code),
            AnswerError::UnreadReply(form) => Self::UnreadReply(form.into()),
            AnswerError::TooLarge => Self::TooLarge,
        }
    }
}
