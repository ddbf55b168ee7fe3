//! Reads the shape of one closed connection, from the socket of its client.
//!
//! The sizes are those of OpenSSL 3.0, Go 1.26, Java 17, Node 20, HAProxy 2.6, PostgreSQL 15 and MariaDB 10.11.

use crate::failure::sign::{Ending, count_tls_turns};
use crate::flow::Side;
use crate::socket::{Close, Dialogue, Direction, Greeting, Payload, Protocol};
use std::time::Duration;
use tracer_istio::net::Ktime;
use tracer_istio::verdict::Cause;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(in crate::failure) enum Shape {
    /// This side ended a TLS handshake with an alert.
    Alert(Side),
    /// This side closed within a TLS handshake, without an alert.
    HandshakeLeft(Side),
    /// The server's first bytes were a known refusal.
    Refusal(Cause),
    /// The connection ended with the server's short answer to a login.
    ShortLogin(Database),
    /// The server answered the first message, and closed.
    ShortSession,
    /// The server closed without an answer to the first message.
    Unanswered,
    /// This side closed a quiet stream.
    IdleCut { by: Side, is_upgraded: bool },
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(in crate::failure) enum Database {
    Postgres,
    Mysql,
}

/// What makes a connection of some shape a failure.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Proof {
    /// The shape itself.
    Shape,
    /// The shape itself if no connection has worked lately, and otherwise `Repetition`. A proxy passes on the handshakes of
    /// scanners too, and a client may try a login in several ways.
    NoSuccess,
    /// It repeats, and no connection works in between.
    Repetition,
    /// One thread repeats it, or it replaces sessions that worked. A check such as `pg_isready` is a new process each time.
    SameThread,
    /// It replaces sessions that worked. Other protocols have only one request and one answer.
    EarlierSessions,
    /// It repeats after the same idle time.
    Timer,
    /// The same, and the client comes back at once, so it was waiting.
    TimerAndReturn,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Reading {
    Worked,
    Suspect(Shape, Proof),
}

/// What the first bytes of a connection showed.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::failure) struct Opening {
    pub client: Option<Greeting>,
    pub server: Option<Greeting>,
    /// Whether the first answer had the status 101.
    pub is_upgraded: bool,
}

/// A side that closes within this time after the last payload reacts to that payload.
const PROMPT: Duration = Duration::from_secs(2);
/// The shortest idle timeout. Below it are the waits of an orderly close, such as Envoy's `delayed_close_timeout`.
pub(in crate::failure) const MIN_IDLE: Duration = Duration::from_secs(3);

/// An alert before the handshake has keys.
const PLAIN_ALERT: u64 = 7;
/// An encrypted alert of TLS 1.3. Java pads its records.
const ENCRYPTED_ALERTS: [u64; 2] = [24, 40];
/// A client's turn that has only an alert, perhaps behind a ChangeCipherSpec of 6 bytes. The probes leave a segment of
/// 24 bytes out of its turn.
const CLIENT_ALERTS: [u16; 6] = [6, 7, 13, 30, 40, 46];
/// The largest turn of a client that has only a ChangeCipherSpec, a Finished and `close_notify`.
const BARE_FINISH: u16 = 104;
/// The largest ClientHello of a check that accepts any answer, such as HAProxy's `ssl-hello-chk`.
const CHECK_HELLO: u16 = 128;
/// The longest first message that may need no answer, such as PostgreSQL's CancelRequest.
const NOTICE: u16 = 16;

/// The server's refusals, each with its cause.
const REFUSALS: [(Greeting, Cause); 5] = [
    (Greeting::TooManyConnections, Cause::TooManyConnections),
    (Greeting::HostBlocked, Cause::HostBlocked),
    (Greeting::ProtectedMode, Cause::ProtectedMode),
    (Greeting::LoginRefused, Cause::LoginRefused),
    (Greeting::NotReady, Cause::ServerNotReady),
];

impl Shape {
    pub(in crate::failure) fn is_unanswered(self) -> bool {
        matches!(self, Self::Unanswered | Self::HandshakeLeft(Side::Server))
    }

    /// Returns whether this shape counts on a gateway's socket to a backend, or with `is_local` on a sidecar's socket to
    /// its application. There it must show the server's own conduct, whichever client is behind the proxy.
    pub(super) fn is_judged_at_proxy(self, is_local: bool) -> bool {
        match self {
            Self::IdleCut { by, is_upgraded } => by == Side::Server && is_upgraded,
            Self::Refusal(cause) => !is_local && cause != Cause::LoginRefused,
            _ => false,
        }
    }
}

/// Returns `None` if the connection shows neither a success nor a failure.
pub(super) fn read_close(
    at: Ktime,
    close: &Close,
    opening: Opening,
    first: Option<&Payload>,
) -> Option<(Reading, Ending)> {
    let dialogue = close.dialogue.filter(|dialogue| close.opened.is_some() && !dialogue.ports_changed)?;
    let ending = Ending::of(at, close, Side::Client)?;
    let connection = ClosedConnection { close, dialogue, ending, opening };
    let reading = match (dialogue.protocol, first) {
        (Protocol::Tls, Some(Payload::ClientHello(hello))) => {
            let is_check = hello.sni.is_none() && dialogue.first_sent <= CHECK_HELLO;
            (!hello.is_mesh() && !is_check).then(|| connection.read_tls())??
        }
        (Protocol::Opaque, _) if opening.is_upgraded => connection.read_upgraded()?,
        // A tunnel after CONNECT has an answered request.
        (Protocol::Opaque, _) if !dialogue.has_answered => connection.read_session()?,
        _ => return None,
    };
    Some((reading, ending))
}

struct ClosedConnection<'a> {
    close: &'a Close,
    dialogue: Dialogue,
    ending: Ending,
    opening: Opening,
}

impl ClosedConnection<'_> {
    fn has_client_spoken_last(&self) -> bool {
        self.dialogue.speaker == Direction::Sent
    }

    fn is_prompt(&self) -> bool {
        Duration::from(self.dialogue.quiet) < PROMPT
    }

    /// Returns whether the client had closed before the server's last payload came, as a port check does.
    fn has_client_left(&self) -> bool {
        self.ending.by == Side::Client && self.dialogue.crossing.is_some()
    }

    fn read_tls(&self) -> Option<Reading> {
        let Dialogue { turn_bytes, first_sent, first_received, .. } = self.dialogue;
        let client_rest = self.close.sent.saturating_sub(first_sent.into());
        let server_rest = self.close.received.saturating_sub(first_received.into());
        let turns = count_tls_turns(&self.dialogue, Side::Client);
        let is_by_server = self.ending.by == Side::Server;
        let alert = |by, proof| Some(Reading::Suspect(Shape::Alert(by), proof));
        let left = |by| self.is_prompt().then_some(Reading::Suspect(Shape::HandshakeLeft(by), Proof::Repetition));
        match turns {
            _ if u64::from(first_received) == PLAIN_ALERT && server_rest == 0 => alert(Side::Server, Proof::NoSuccess),
            // In TLS 1.2, the server's second turn begins in plaintext.
            _ if server_rest == PLAIN_ALERT => alert(Side::Server, Proof::NoSuccess),
            1 => left(Side::Server).filter(|_| is_by_server),
            2 if client_rest == ENCRYPTED_ALERTS[0] && self.is_prompt() => alert(Side::Client, Proof::Repetition),
            2 => left(Side::Client).filter(|_| !is_by_server && !self.has_client_left()),
            3 if CLIENT_ALERTS.contains(&turn_bytes) => alert(Side::Client, Proof::NoSuccess),
            // In TLS 1.3, the server judges the client's certificate after the client has finished. Its alert has the
            // length of `close_notify`, so it must not be the answer to the client's own end.
            3..=5 if ENCRYPTED_ALERTS.contains(&server_rest) && self.is_prompt() => {
                let has_only_data = client_rest == u64::from(turn_bytes) && self.close.reset.is_none();
                let is_refused = client_rest > BARE_FINISH.into()
                    && (turns > 3 || turn_bytes > BARE_FINISH)
                    && (is_by_server || has_only_data);
                alert(Side::Server, Proof::Repetition).filter(|_| is_refused)
            }
            // The last turn of an unused connection is the client's Finished.
            ..5 => Some(Reading::Worked),
            _ => Some(self.read_waiting()),
        }
    }

    fn read_upgraded(&self) -> Option<Reading> {
        /// A WebSocket's Close frame with a status, from the server and from the client.
        const CLOSE_FRAMES: [u16; 2] = [4, 8];
        /// A Ping frame with a short payload, or an application's own heartbeat.
        const PING: u16 = 32;
        let has_farewell = self.dialogue.turn_bytes == CLOSE_FRAMES[usize::from(self.has_client_spoken_last())];
        if self.ending.idle < MIN_IDLE || has_farewell {
            return Some(Reading::Worked);
        }
        // A side whose ping gets no answer drops a peer that is gone.
        let has_pinged = self.has_client_spoken_last() == (self.ending.by == Side::Client)
            && self.dialogue.turn_bytes <= PING
            && Duration::from(self.dialogue.pause) >= MIN_IDLE;
        (!has_pinged)
            .then_some(Reading::Suspect(Shape::IdleCut { by: self.ending.by, is_upgraded: true }, Proof::Timer))
    }

    /// Reads the end of a connection that was used. If the server spoke last, it may have reaped an idle connection of a pool.
    fn read_waiting(&self) -> Reading {
        let Ending { by, is_open, is_unread, idle, .. } = self.ending;
        if by == Side::Server && is_open && !is_unread && idle >= MIN_IDLE {
            return Reading::Suspect(Shape::IdleCut { by, is_upgraded: false }, Proof::TimerAndReturn);
        }
        Reading::Worked
    }

    fn read_session(&self) -> Option<Reading> {
        let Dialogue { turns, turn_bytes, first_sent, .. } = self.dialogue;
        let Opening { client, server, .. } = self.opening;
        let is_brief = self.ending.opened.is_some_and(|opened| self.ending.at.since(opened) < 2 * PROMPT);
        if client == Some(Greeting::PostgresCheck) || self.has_client_left() && turns <= 2 {
            return None;
        }
        if !is_brief {
            return Some(self.read_waiting());
        }
        if let Some((_, cause)) = REFUSALS.iter().find(|(refusal, _)| Some(*refusal) == server) {
            let proof = if *cause == Cause::LoginRefused { Proof::NoSuccess } else { Proof::Shape };
            return Some(Reading::Suspect(Shape::Refusal(*cause), proof));
        }
        if let Some(database) = self.find_short_login().filter(|_| !self.has_client_spoken_last()) {
            return Some(Reading::Suspect(Shape::ShortLogin(database), Proof::SameThread));
        }
        let is_by_server = self.ending.by == Side::Server;
        let (shape, proof) = match (self.has_client_spoken_last(), turns) {
            (true, 5 | 7) if server == Some(Greeting::PostgresTls) && matches!(turn_bytes, 7 | 30 | 46) => {
                (Shape::Alert(Side::Client), Proof::Repetition)
            }
            (true, 1) if is_by_server && first_sent > NOTICE => (Shape::Unanswered, Proof::Repetition),
            (false, 2) if is_by_server => (Shape::ShortSession, Proof::EarlierSessions),
            (_, ..=2) => return None,
            _ => return Some(Reading::Worked),
        };
        Some(Reading::Suspect(shape, proof))
    }

    /// Returns the database whose last turn has the place and the size of an error that ends a login.
    fn find_short_login(&self) -> Option<Database> {
        let Dialogue { turns, turn_bytes, first_received, .. } = self.dialogue;
        let earlier = self.close.received.saturating_sub(turn_bytes.into());
        match (self.opening.client, self.opening.server) {
            // The rounds of SCRAM take up to 140 bytes. A request for a password is shorter than an error, and the
            // parameters of a new session are longer.
            (Some(Greeting::PostgresStartup), _) => {
                (earlier <= 140 && (45..=280).contains(&turn_bytes)).then_some(Database::Postgres)
            }
            // The server may first ask for another method of authentication. Its OK has 11 bytes, and a few more with the
            // state of the session.
            (_, Some(Greeting::MysqlHandshake)) => {
                let has_switched = turns == 5 && (44..=50).contains(&earlier.saturating_sub(first_received.into()));
                ((turns == 3 || has_switched) && (33..=280).contains(&turn_bytes)).then_some(Database::Mysql)
            }
            _ => None,
        }
    }
}
