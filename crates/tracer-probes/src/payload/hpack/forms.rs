//! Reads the form of a gRPC answer whose status is an unknown entry of the table (`docs/failures.md#unread-statuses`).

use std::hash::{DefaultHasher, Hash, Hasher};

use tracer_engine::socket::ReplyForm;

use super::{DynamicTable, Field, Head};
use crate::payload::unnamed_status::{Unnamed, UnnamedValue};

/// What earlier answers have shown of the unknown entries. Entries are given by their serials.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct KnownForms {
    /// A hash of the unknown entries in the trailers of a success.
    success: Option<u64>,
    /// Whether a later answer has shown that `success` may be an error.
    is_contradicted: bool,
    /// The two entries after the date in the last reply that looked forwarded.
    last_tail: Option<[i64; 2]>,
    /// The entry that has stayed the same before a changing service time.
    server: Option<i64>,
}

impl Field {
    fn unnamed_value(self) -> Option<UnnamedValue> {
        if let Self::Unknown(Unnamed { value, .. }) = self { Some(value) } else { None }
    }

    fn is_unseen(self) -> bool {
        self.unnamed_value() == Some(UnnamedValue::Unseen)
    }

    fn looks_like_time(self) -> bool {
        self == Self::ServiceTime || matches!(self.unnamed_value(), Some(UnnamedValue::Code(_) | UnnamedValue::Number))
    }
}

impl DynamicTable {
    /// Returns whether these trailers are those of a success. A unary call that fails has no message, so the first trailers
    /// of a call that looks unary show which entries mean success, until another call contradicts them.
    pub(in crate::payload) fn shows_success(&mut self, head: &Head, looks_unary: bool) -> bool {
        let values = || head.fields.iter().filter_map(|(field, _)| field.unnamed_value());
        let unseen = || head.fields.iter().filter(|(field, _)| field.is_unseen());
        let mut hasher = DefaultHasher::new();
        unseen().for_each(|(_, serial)| serial.hash(&mut hasher));
        let hash = hasher.finish();
        self.forms.is_contradicted |= head.grpc_message.is_some() && self.forms.success == Some(hash);
        let has_text = values().any(|value| matches!(value, UnnamedValue::Text(_)));
        // Beside an old status and an old message, a new text is a trailer of the application.
        let may_have_text =
            unseen().count() < 2 && !head.fields.iter().any(|own| matches!(own.0, Field::GrpcMessage { .. }));
        let has_error = head.grpc_message.is_some()
            || head.is_size_limit
            || values().any(|value| matches!(value, UnnamedValue::Code(1..)))
            || may_have_text && has_text;
        // An encoder refers to the success that it has added last.
        let has_known_success = self.entries.contains(&Field::GrpcStatus(Some(0)));
        if let Some(serial) = head.find_former_success() {
            let is_success = looks_unary && !has_error && head.status.is_none() && !has_known_success;
            if is_success
                && let Ok(position) = usize::try_from(self.added - serial)
                && let Some(entry) = self.entries.get_mut(position)
            {
                *entry = Field::GrpcStatus(Some(0));
            }
            return is_success;
        }
        if has_error || head.is_partial || head.status.is_some() || self.awaits_anchor() {
            return false;
        }
        let (is_example, zero) = (looks_unary && !has_text, UnnamedValue::Code(0));
        // An unknown entry before the number can be the true status.
        if is_example && values().take_while(|value| *value != UnnamedValue::Unseen).any(|value| value == zero) {
            return true;
        }
        let lacks_newer_success = has_known_success
            || self.entries.contains(&Field::FormerSuccess)
            || self.entries.contains(&Field::Unknown(Unnamed { value: zero, is_of_trailers: true }))
                && values().all(|value| value != zero);
        if unseen().next().is_none() || lacks_newer_success {
            return false;
        }
        if is_example {
            self.forms.is_contradicted |= *self.forms.success.get_or_insert(hash) != hash;
        }
        self.forms.success == Some(hash) && !self.forms.is_contradicted
    }

    /// Returns the form of an answer that is only a head, if it is that of Envoy's own reply: the content type, the status,
    /// perhaps a message, the date and the server. An Envoy that forwards an answer appends the service time before the
    /// date and the server that the answer lacks.
    pub(in crate::payload) fn find_reply_form(&mut self, head: &Head) -> Option<ReplyForm> {
        let [(Field::Status(200), _), (content_type, _), (status, _), rest @ ..] = &head.fields[..] else {
            return None;
        };
        let rest = if rest.first()?.0.is_unseen() { &rest[1..] } else { rest };
        let [(Field::Date, _), (server, server_serial), tail @ ..] = rest else { return None };
        let fits = (content_type.is_unseen() || *content_type == Field::ContentType)
            && matches!(status.unnamed_value(), Some(UnnamedValue::Unseen | UnnamedValue::Code(1..)))
            && (server.is_unseen() || *server == Field::Server { is_envoy: true });
        match tail {
            _ if !fits || head.is_partial => None,
            [] => Some(ReplyForm::Own),
            // An application with a date of its own gives the same form, with the time before the server.
            [(time, time_serial)] if time.is_unseen() || time.looks_like_time() => {
                let tail = [(*server_serial)?, (*time_serial)?];
                let last = self.forms.last_tail.replace(tail);
                if time.looks_like_time() || last.is_some_and(|last| last[0] == tail[0] && last[1] != tail[1]) {
                    self.forms.server = *server_serial;
                }
                Some(if self.forms.server == *server_serial { ReplyForm::Forwarded } else { ReplyForm::MaybeForwarded })
            }
            _ => None,
        }
    }
}
