//! All that Envoy answers by itself, and all its response flags. [`REPLIES`] has one row for each, and decides how a
//! proxy's own answer is named. `cargo xtask generate` derives `docs/replies.md` from it.
//!
//! A new reply needs a row in `replies/table.rs`. If it has a body of its own, it also needs a row in
//! `replies/phrases.rs`, and its name in the tape's list in `tracer-recording`.

mod phrases;
mod table;

pub use phrases::ResponseBody;
pub use table::{REPLIES, RESPONSE_FLAGS};

use tracer_istio::verdict::{Cause, Reason};

/// One way in which Envoy answers, ends or marks a request itself.
#[derive(Clone, Copy, Debug)]
pub struct LocalReply {
    /// The filter or the part of Envoy that does so.
    pub source: &'static str,
    /// `%RESPONSE_CODE_DETAILS%` in the access log. Empty if the row has none of its own.
    pub details: &'static str,
    pub flag: Option<&'static str>,
    /// The default statuses. Empty if the configuration chooses one, or if the client gets none.
    pub statuses: &'static [u16],
    /// The body that identifies the reply. It counts with any status, because gRPC has other ones.
    pub phrase: Option<ResponseBody>,
    pub head: HeadSign,
    /// A proxy gives this reply only if it has one of these. Empty: every proxy can.
    pub needs: &'static [Feature],
    pub naming: Naming,
}

/// How a response without a phrase can be a row's reply, if it has one of the row's statuses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HeadSign {
    Never,
    /// A proxy wrote it.
    Status,
    /// A proxy wrote it, without a body.
    Empty,
    /// The same, and the proxy closes the connection.
    Closing,
    /// The proxy passes on the response of another service, so it can look like the application's.
    Relayed,
    /// A proxy wrote it, with whatever status.
    Any,
}

/// What a proxy needs for some replies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Feature {
    /// It chooses routes and endpoints. A sidecar does neither on the way to its own application.
    Routes,
    Gateway,
    Pool,
    Policy,
    TokenRule,
    /// An AuthorizationPolicy with the action CUSTOM.
    Provider,
    /// An EnvoyFilter or a plugin.
    Extension,
}

/// A set of [`Feature`]s.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Features(u8);

/// What mesh-tracer makes of a row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Naming {
    Named(Reason, Option<Cause>),
    /// The answer fits too many things to be named, so the reason is a candidate.
    Suspected(Reason, Option<Cause>),
    /// The phrase shows the kind of failure, and further evidence its reason.
    Traced(Inquiry),
    /// The answer has no sign of its own, or there is none. The text says what names the failure instead.
    Elsewhere(&'static str),
    /// The text says why this is no failure.
    Harmless(&'static str),
    /// The text says why the node cannot see or name it.
    Unseen(&'static str),
}

/// The rules that follow a phrase to its reason.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Inquiry {
    Pool,
    Endpoints,
    Timeout,
    IdleTimeout,
    Connect,
    Cut,
    Protocol,
}

/// Returns the row of a phrase. If several rows have it, the status decides.
pub(crate) fn find_by_phrase(status: u16, body: Option<ResponseBody>) -> Option<&'static LocalReply> {
    let mut rows = REPLIES.iter().filter(|row| row.phrase.is_some() && row.phrase == body);
    rows.clone().find(|row| row.statuses.contains(&status)).or_else(|| rows.next())
}

/// Returns the verdict on a request that a proxy refuses with this status, whatever filters it has.
pub(crate) fn name_refusal(status: u16) -> Option<(Reason, Option<Cause>)> {
    let is_refusal =
        |row: &&LocalReply| row.head == HeadSign::Status && row.needs.is_empty() && row.statuses.contains(&status);
    REPLIES.iter().filter(is_refusal).find_map(LocalReply::verdict)
}

/// Returns the phrase in a proxy's answer for this verdict, if the answer has one.
pub(crate) fn find_phrase(reason: Reason, cause: Option<Cause>) -> Option<ResponseBody> {
    let flag = reason.response_flag(cause);
    let is_row =
        |row: &&LocalReply| if flag.is_some() { row.flag == flag } else { row.verdict() == Some((reason, None)) };
    REPLIES.iter().find(is_row)?.phrase
}

/// Returns whether a proxy can pass on another service's response with this status as its own reply.
pub(crate) fn can_be_relayed(status: u16) -> bool {
    REPLIES.iter().any(|row| row.head == HeadSign::Relayed && row.statuses.contains(&status))
}

impl LocalReply {
    /// Returns whether the head of a response without a phrase fits this row.
    pub fn fits_head(&self, status: u16, body: Option<ResponseBody>, is_empty: bool) -> bool {
        let has_status = self.statuses.contains(&status);
        !body.is_some_and(ResponseBody::is_phrase)
            && match self.head {
                HeadSign::Never => false,
                HeadSign::Status | HeadSign::Relayed => has_status,
                HeadSign::Empty => has_status && is_empty,
                HeadSign::Closing => has_status && body == Some(ResponseBody::EmptyThenClose),
                HeadSign::Any => is_empty || body.is_some(),
            }
    }

    /// Returns the reason and the cause of a row that is named.
    pub fn verdict(&self) -> Option<(Reason, Option<Cause>)> {
        if let Naming::Named(reason, cause) = self.naming { Some((reason, cause)) } else { None }
    }
}

impl Features {
    pub(crate) const ALL: Self = Self(u8::MAX);

    pub(crate) fn without(self, features: impl IntoIterator<Item = Feature>) -> Self {
        Self(features.into_iter().fold(self.0, |bits, feature| bits & !(1 << feature as u8)))
    }

    /// Returns whether a proxy with these features can write the phrase.
    pub(crate) fn can_write(self, phrase: ResponseBody) -> bool {
        let has = |feature: &Feature| self.0 & (1 << *feature as u8) != 0;
        let mut rows = REPLIES.iter().filter(|row| row.phrase == Some(phrase));
        rows.any(|row| row.needs.is_empty() || row.needs.iter().any(has))
    }
}

impl Inquiry {
    /// Returns the most common reasons in which the rules end.
    pub fn reasons(self) -> &'static [Reason] {
        use Reason as R;
        match self {
            Self::Pool => &[R::CircuitBreakerOpen],
            Self::Endpoints => &[R::NoHealthyUpstream],
            Self::Timeout => &[R::RouteTimeout, R::PacketsLost],
            Self::IdleTimeout => &[R::ProxyIdleTimeout],
            Self::Connect => &[
                R::AppNotListening,
                R::StalePodIp,
                R::TimedOut,
                R::MeshHandshakeFailed,
                R::TlsToPlaintextPort,
                R::TlsOriginationFailed,
            ],
            Self::Cut => &[R::PlaintextToStrict, R::ServerTerminating, R::ServerCrashed, R::KeepAliveRace],
            Self::Protocol => &[R::InvalidResponse, R::GrpcOverHttp1],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use tracer_istio::verdict::reason_rows;

    #[test]
    fn has_a_row_for_each_flag_and_no_other_flag() {
        let used: BTreeSet<_> = REPLIES.iter().filter_map(|row| row.flag).collect();
        assert_eq!(used, RESPONSE_FLAGS.iter().map(|(flag, _)| *flag).collect());
        for (reason, cause, _) in reason_rows() {
            assert!(reason.response_flag(cause).is_none_or(|flag| used.contains(flag)), "{reason}");
        }
    }

    #[test]
    fn each_phrase_leads_to_a_reason() {
        for phrase in ResponseBody::ALL.iter().filter(|body| body.is_phrase()) {
            let naming = find_by_phrase(0, Some(*phrase)).map(|row| row.naming);
            assert!(matches!(naming, Some(Naming::Named(..) | Naming::Traced(_))), "{phrase:?}");
        }
    }

    #[test]
    fn each_row_is_recognized_and_has_a_text_or_says_why_not() {
        for row in REPLIES {
            let is_recognized = row.phrase.is_some() || row.head != HeadSign::Never;
            match row.naming {
                Naming::Named(reason, cause) | Naming::Suspected(reason, cause) => {
                    assert!(is_recognized && reason_rows().any(|(r, c, _)| (r, c) == (reason, cause)), "{row:?}");
                }
                Naming::Traced(_) => assert!(row.phrase.is_some(), "{row:?}"),
                Naming::Elsewhere(why) | Naming::Harmless(why) | Naming::Unseen(why) => {
                    assert!(!is_recognized && why.len() > 20, "{row:?}");
                }
            }
            assert!(matches!(row.head, HeadSign::Never | HeadSign::Any) || !row.statuses.is_empty(), "{row:?}");
        }
    }

    #[test]
    fn finds_the_phrase_of_a_simulated_answer() {
        for (reason, cause, phrase) in [
            (Reason::NoHealthyUpstream, None, Some(ResponseBody::NoHealthyUpstream)),
            (Reason::NoHealthyUpstream, Some(Cause::BackendMissing), None),
            (Reason::AuthorizationDenied, None, Some(ResponseBody::AccessDenied)),
            (Reason::AnsweredByRoute, Some(Cause::FaultInjected), Some(ResponseBody::FaultAbort)),
            (Reason::AnsweredByRoute, None, None),
            (Reason::GatewayWrongProtocol, Some(Cause::NotHttp), None),
            (Reason::NoRoute, None, None),
        ] {
            assert_eq!(find_phrase(reason, cause), phrase, "{reason} {cause:?}");
        }
    }
}
