//! The calls of a mesh. Each call has a request, the verdict that mesh-tracer should reach, and the result that the
//! client saw.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use crate::pod::PodName;

/// A recorded call of `calls.jsonl`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Call {
    pub id: String,
    pub from: CallOrigin,
    #[serde(flatten)]
    pub request: CallRequest,
    /// The name of a group of calls that a test makes in a separate run of the mesh. `None` for the mesh's usual calls.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scenario: Option<String>,
    /// If set, the lab simulates a NetworkPolicy that blocks the client's tunnels to the called pod. The policy applies
    /// to this call and to all later calls.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network_policy: Option<BlockAction>,
    pub truth: ExpectedVerdict,
}

/// One line of `calls.jsonl`.
#[derive(Deserialize)]
struct CallEntry {
    #[serde(flatten)]
    call: Call,
    /// How many times the call is made. See [`parse_calls`].
    repeat: Option<usize>,
}

/// The place where the client of a call runs.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum CallOrigin {
    Pod(PodName),
    /// The node with this address. The client is a process outside of all pods, like the kubelet.
    Node(Ipv4Addr),
}

/// What a NetworkPolicy does with the packets that it blocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BlockAction {
    Drop,
    /// Drops the packet, and answers with an ICMP error.
    Reject,
}

impl fmt::Display for CallOrigin {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CallOrigin::Pod(name) => name.fmt(out),
            CallOrigin::Node(ip) => ip.fmt(out),
        }
    }
}

/// The request of the calling application.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CallRequest {
    pub to: SocketAddr,
    pub send: ClientProtocol,
    #[serde(default)]
    pub host: Option<String>,
    #[serde(default = "default_path")]
    pub path: String,
    #[serde(default)]
    pub sni: Option<String>,
    #[serde(default)]
    pub alpn: Vec<String>,
    /// The mesh certificate that the application presents, as `namespace.serviceaccount`.
    #[serde(default)]
    pub cert: Option<String>,
    #[serde(default = "default_uid")]
    pub uid: u32,
    #[serde(default = "default_timeout_ms")]
    pub timeout_ms: u64,
    /// The time limit for the connect. The default is the value of `timeout_ms`.
    #[serde(default)]
    pub connect_timeout_ms: Option<u64>,
    /// The time that the connection stays open after the answer.
    #[serde(default)]
    pub hold_ms: u64,
    /// After `hold_ms`, the connection stays open until its client has the answers of this many calls with this field.
    #[serde(default)]
    pub hold_for_answers: usize,
}

/// What the client sends first.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ClientProtocol {
    Http,
    Http2,
    /// TLS that the application itself starts. If `CallRequest::host` is set, the client sends HTTP/1.1 inside the TLS.
    /// Without a host, it sends the same bytes as for `Tcp`.
    Tls,
    /// Bytes that are neither HTTP nor TLS.
    Tcp,
    /// Nothing: the client waits for the server's first bytes.
    None,
}

/// The correct verdict on a call. `meshes/README.md` explains how these verdicts were determined.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExpectedVerdict {
    pub class: String,
    pub reason: String,
    /// The acceptable causes: a verdict may name any of them. The most specific cause is first. The list is empty if no
    /// cause was recorded.
    pub causes: Vec<String>,
    /// `None` if it was not recorded.
    pub security: Option<String>,
    /// Whether the destination's application received the request.
    pub accepted: bool,
    /// What went wrong although the application received the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub symptom: Option<String>,
}

impl CallRequest {
    /// Returns whether the call ends without waiting for a timer. A call that waits sets one of its times.
    pub(crate) fn is_prompt(&self) -> bool {
        let is_held = self.hold_ms > 0 || self.hold_for_answers > 0;
        !is_held && self.connect_timeout_ms.is_none() && self.timeout_ms == default_timeout_ms()
    }

    pub(crate) fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms)
    }

    pub(crate) fn connect_timeout(&self) -> Duration {
        Duration::from_millis(self.connect_timeout_ms.unwrap_or(self.timeout_ms))
    }
}

/// Parses `calls.jsonl`. An error names the line.
///
/// A line with `repeat` stands for several calls, whose IDs get a number. If such lines follow each other and have the
/// same ID and `repeat`, their calls alternate. For example, two lines with the ID `pool` and `"repeat": 3` become six
/// calls: `pool-0`, `pool-2` and `pool-4` from the first line, and `pool-1`, `pool-3` and `pool-5` from the second.
pub(crate) fn parse_calls(text: &str) -> Result<Vec<Call>> {
    let lines = text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty());
    let entries = lines.map(|(at, line)| serde_json::from_str(line).with_context(|| format!("line {}", at + 1)));
    let entries: Vec<CallEntry> = entries.collect::<Result<_>>()?;
    let mut calls = Vec::new();
    for group in entries.chunk_by(|one, next| one.call.id == next.call.id && one.repeat == next.repeat) {
        let turns = group.iter().map(|entry| entry.call.clone());
        match group[0].repeat {
            None => calls.extend(turns),
            Some(times) => {
                let numbered = turns.cycle().take(group.len() * times).enumerate();
                calls.extend(numbered.map(|(number, call)| Call { id: format!("{}-{number}", call.id), ..call }));
            }
        }
    }
    Ok(calls)
}

fn default_path() -> String {
    "/".to_owned()
}

fn default_uid() -> u32 {
    2000
}

fn default_timeout_ms() -> u64 {
    4000
}

/// The result of a call, as the calling application saw it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CallResult {
    /// The client's address and port. Tests use them to find the record of the call.
    pub local: Option<SocketAddr>,
    /// The start of the call, in nanoseconds of `CLOCK_MONOTONIC`. The kernel's events use the same clock.
    pub started: u64,
    /// `None` if the connection was never established.
    pub connected: Option<u64>,
    pub ended: u64,
    pub ending: CallEnding,
    /// The HTTP status of the answer.
    pub status: Option<u16>,
    pub bytes_sent: u64,
    pub bytes_received: u64,
    /// The pods whose application received the request, as these applications report it. An answer alone does not prove
    /// that an application received the request, because a proxy can answer too.
    pub receivers: Vec<PodName>,
}

/// How a call ended, as the calling application saw it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CallEnding {
    /// An answer came back, from an application or a proxy.
    Answered,
    /// The other side closed the connection before its answer was complete.
    Eof,
    Reset,
    TimedOut,
    Refused,
    Unreachable,
    /// Any other failure, such as a TLS alert, with the message of the library that detected it.
    Failed(String),
}

impl CallResult {
    /// Returns whether an application received the request. `ExpectedVerdict::accepted` has the expected value.
    pub fn accepted(&self) -> bool {
        !self.receivers.is_empty()
    }
}

impl fmt::Display for CallResult {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.ending, self.status, self.connected) {
            (CallEnding::Answered, Some(status), _) => write!(out, "{status}, {} B", self.bytes_received),
            (CallEnding::Answered, None, _) => write!(out, "{} B", self.bytes_received),
            (CallEnding::Eof, _, _) => write!(out, "closed after {} B", self.bytes_received),
            (CallEnding::Reset, _, _) => write!(out, "reset after {} B", self.bytes_received),
            (CallEnding::TimedOut, _, Some(_)) => {
                write!(out, "no answer in {} ms", (self.ended - self.started) / 1_000_000)
            }
            (CallEnding::TimedOut, _, None) => {
                write!(out, "no connection in {} ms", (self.ended - self.started) / 1_000_000)
            }
            (CallEnding::Refused, _, _) => out.write_str("connection refused"),
            (CallEnding::Unreachable, _, _) => out.write_str("host unreachable"),
            (CallEnding::Failed(message), _, _) => write!(out, "{message}, {} B", self.bytes_received),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_fields_get_defaults() {
        let line = r#"{"id": "a", "from": "shop/cart-0", "to": "10.244.1.40:6379", "send": "tcp", "truth":
            {"class": "opaque-tcp", "reason": "headless-tcp", "causes": [], "security": null, "accepted": true}}"#;
        let calls = parse_calls(&line.replace('\n', "")).unwrap();
        let request = &calls[0].request;
        assert_eq!((request.uid, request.path.as_str(), request.send), (2000, "/", ClientProtocol::Tcp));
        assert_eq!((request.timeout_ms, request.connect_timeout()), (4000, Duration::from_secs(4)));
        assert_eq!(calls[0].truth.security, None);
    }

    #[test]
    fn repeated_lines_take_turns() {
        let line = |port: u16| {
            let truth = r#"{"class": "c", "reason": "r", "causes": [], "security": null, "accepted": true}"#;
            format!(
                r#"{{"id": "a", "from": "192.0.2.1", "to": "10.0.0.1:{port}", "send": "tcp", "repeat": 2, "truth": {truth}}}"#
            )
        };
        let calls = parse_calls(&[line(80), line(81)].join("\n")).unwrap();
        let calls: Vec<_> = calls.iter().map(|call| (call.id.as_str(), call.request.to.port())).collect();
        assert_eq!(calls, [("a-0", 80), ("a-1", 81), ("a-2", 80), ("a-3", 81)]);
    }

    #[test]
    fn names_the_line_with_an_error() {
        let error = parse_calls("\n{\"id\": \"a\"}\n").unwrap_err();
        assert!(format!("{error:#}").starts_with("line 2: missing field"), "{error:#}");
    }
}
