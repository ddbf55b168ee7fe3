//! Names the reason of a connection whose shape shows a failure.

use super::read::{Database, MIN_IDLE, Shape};
use crate::failure::case::Case;
use crate::failure::cut_answer::DELAYED_CLOSE;
use crate::failure::finding::{Finding, Time};
use crate::failure::sign::Ending;
use crate::failure::{cuts, lifecycle};
use crate::flow::Side;
use std::time::Duration;
use tracer_istio::verdict::{Cause, Reason};
use tracer_istio::walk::outcome::{Component, Outcome};

/// Returns `None` if another record stands for the connection, or if its client may be a stray one.
pub(in crate::failure) fn explain_shape(case: &Case<'_>, shape: Shape) -> Option<Finding> {
    let ending = case.seen.ending?;
    let handshake = |by, cause| {
        let name = case.seen.host.as_ref().map(|name| format!("The server name was {name}."));
        // The gateway's own node judges its handshakes, and knows its stray clients.
        case.gateway.is_none().then(|| Finding::new(Reason::TlsHandshakeFailed, component(by)).cause(cause).say(name))
    };
    let refused = Finding::new(Reason::SessionRefused, Component::Application);
    let finding = match shape {
        _ if shape.is_unanswered() && lifecycle::explain(case, None).is_some() => return None,
        Shape::Alert(by @ Side::Client) => handshake(by, Cause::ClientAlert)?,
        Shape::Alert(by @ Side::Server) => handshake(by, Cause::ServerAlert)?,
        Shape::HandshakeLeft(by @ Side::Client) => handshake(by, Cause::ClosedByClient)?,
        Shape::HandshakeLeft(by @ Side::Server) => handshake(by, Cause::ClosedByServer)?,
        Shape::Refusal(cause) => refused.cause(cause),
        Shape::ShortLogin(database) => {
            let (name, others) = match database {
                Database::Postgres => {
                    ("PostgreSQL", "a wrong password, role or database, `pg_hba.conf`, and a server that is starting")
                }
                Database::Mysql => ("MySQL", "a wrong password or database, and a missing grant"),
            };
            refused.say(format!(
                "The last answer had the place and the size of an error of {name}'s login, but its text was not read. \
                 The usual causes are too many connections (`max_connections`), {others}."
            ))
        }
        Shape::ShortSession => refused.say(
            "The server answered the first message and closed, whereas the client's earlier connections went on. The \
             answer was not read. The usual causes are too many connections and a refused login."
                .to_owned(),
        ),
        Shape::Unanswered if case.gateway.is_some() => return None,
        Shape::Unanswered => refused.say("The server closed without an answer to the first message.".to_owned()),
        Shape::IdleCut { by, is_upgraded } => return explain_cut(case, &ending, by, is_upgraded),
    };
    // The kubelet reports an exit late.
    Some(Finding { is_final: !shape.is_unanswered(), ..finding.at_pod(case.called_pod) })
}

fn component(side: Side) -> Component {
    if side == Side::Client { Component::Source } else { Component::Application }
}

fn explain_cut(case: &Case<'_>, ending: &Ending, by: Side, is_upgraded: bool) -> Option<Finding> {
    if let Some(by_proxy) = cuts::idle_timeout(case).filter(|_| by == Side::Server) {
        // If the client spoke last, the close has its own record.
        return (!ending.is_open).then_some(by_proxy);
    }
    let cause = if by == Side::Client { Cause::ClosedByClient } else { Cause::ClosedByServer };
    let stream = if is_upgraded {
        "The connections had an HTTP upgrade, as WebSockets do."
    } else {
        "The client had spoken last, and connected again at once."
    };
    // Each Envoy that reads HTTP waits for its client to close first.
    let count_envoys =
        |outcome: &Outcome| u32::from(outcome.path.http_chain) * (1 + u32::from(outcome.path.reaches_envoy()));
    let envoys = case.outcomes.iter().filter(|_| is_upgraded && by == Side::Server).map(count_envoys).max();
    let timer = match envoys.unwrap_or(0) * DELAYED_CLOSE {
        Duration::ZERO => format!("Each cut came after {} without payload.", Time(ending.idle)),
        delay => format!(
            "Each cut reached the client after {} without payload. The proxies delay a close by {}, so the timeout is about {}.",
            Time(ending.idle),
            Time(delay),
            Time(ending.idle.saturating_sub(delay))
        ),
    };
    let age = ending.opened.map(|opened| ending.at.since(opened)).filter(|age| *age > ending.idle + MIN_IDLE);
    let age = age.map(|age| {
        format!("The last one had been open for {}; if all are, a limit of their age cuts them instead.", Time(age))
    });
    let finding = Finding::new(Reason::IdleStreamCut, component(by)).cause(cause);
    Some(finding.at_pod(case.called_pod).say(timer).say(stream.to_owned()).say(age))
}

/// Describes what the client got.
pub(in crate::failure) fn describe_shape(shape: Shape, ending: Option<Ending>) -> String {
    let name = |side| if side == Side::Client { "the client" } else { "the server's side" };
    match shape {
        Shape::Alert(by) => format!("a TLS handshake that {} ended with an alert", name(by)),
        Shape::HandshakeLeft(by) => format!("a TLS handshake that {} ended without an alert", name(by)),
        Shape::Refusal(_) => "a refusal in the server's first bytes".to_owned(),
        Shape::ShortLogin(_) => "a short answer to its login, and no session".to_owned(),
        Shape::ShortSession => "one answer, and then the server's close".to_owned(),
        Shape::Unanswered => "the server's close instead of a first answer".to_owned(),
        Shape::IdleCut { by, .. } => {
            let idle = Time(ending.map_or_default(|ending| ending.idle));
            format!("a stream that {} closed {idle} after the last payload", name(by))
        }
    }
}
