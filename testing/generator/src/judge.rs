//! Decides whether an answer of `explain` describes what really happened.

use serde_json::Value;

use crate::case::{Call, items, text};
use crate::truth::ProxyRole::{DestinationProxy, Gateway, SourceProxy, Waypoint};
use crate::truth::{LogLine, ProxyRole, Truth, ZTUNNEL_DENIAL, ZTUNNEL_NO_ENDPOINT};

/// How an answer compares with the truth.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Grade {
    Agrees,
    /// The answer is right but has a gap or several candidates, or a gap explains why it is wrong.
    Gap(String),
    /// None of the outcomes is the truth, and no gap explains that.
    Disagrees(String),
}

const HANDSHAKE: &str = "gateway-handshake-failed";
const WRONG_PROTOCOL: &str = "gateway-wrong-protocol";
const NO_UPSTREAM: &str = "no-healthy-upstream";

/// The signs in an access log that a proxy ended a call, and the reasons that describe each. A sign is a response flag,
/// a cluster, or the start of the details. The first row that fits decides.
const ENDINGS: [(&[ProxyRole], &str, &[&str]); 17] = [
    (&[DestinationProxy], ZTUNNEL_DENIAL, &["ambient-policy-denied"]),
    (&[SourceProxy], ZTUNNEL_NO_ENDPOINT, &[NO_UPSTREAM]),
    (&[Gateway, Waypoint, DestinationProxy], "rbac_access_denied", &["authorization-denied"]),
    (&[Gateway], "filter_chain_not_found", &[HANDSHAKE, WRONG_PROTOCOL]),
    (&[DestinationProxy], "filter_chain_not_found", &["plaintext-to-strict", "tls-without-mesh-certificate"]),
    (&[Gateway], "route_not_found", &["gateway-unknown-host", "no-route"]),
    (&[SourceProxy, Waypoint], "route_not_found", &["no-route"]),
    (&[SourceProxy], "BlackHoleCluster", &["blackhole"]),
    (&[SourceProxy, Gateway, Waypoint], "NC", &[NO_UPSTREAM]),
    (&[SourceProxy, Gateway, Waypoint], "UH", &[NO_UPSTREAM]),
    (&[SourceProxy, Gateway, Waypoint], "direct_response", &["answered-by-route"]),
    (&[SourceProxy, Gateway, Waypoint], "cors_response", &["answered-by-route"]),
    (&[SourceProxy, Gateway], "FI", &["answered-by-route"]),
    (&[Gateway], "DPE", &[WRONG_PROTOCOL]),
    (&[DestinationProxy], "DPE", &["tls-to-http-port", "not-http-on-http-port", "mtls-not-terminated"]),
    (&[SourceProxy], "DPE", &["tls-to-http-port", "not-http-on-http-port"]),
    (&[SourceProxy, Gateway], "UT", &["route-timeout"]),
];

/// How a call failed.
pub struct Ending<'t> {
    /// The reasons that are true. Empty if no row of this file describes the call.
    pub reasons: Vec<&'static str>,
    /// The line of the proxy that ended the call. `None` if that component logs nothing, as for a closed port.
    pub line: Option<&'t LogLine>,
}

/// Returns how a call failed, or `None` if an application served it.
pub fn find_ending<'t>(call: &Call, truth: &'t Truth) -> Option<Ending<'t>> {
    let unlogged = |reasons: &[&'static str]| Some(Ending { reasons: reasons.to_vec(), line: None });
    if let Some(signature) = &truth.signature {
        // The lab's application answers every protocol, but a real gRPC server needs HTTP/2.
        return if call.send == "grpc" && signature.contains("HTTP/1") { unlogged(&["grpc-over-http1"]) } else { None };
    }
    // For TCP, a waypoint connects before it checks its policies, so the destination may deny a call that has ended.
    let denied = truth.log.iter().position(|line| line.role == Waypoint && line.is_denial());
    for line in truth.log[..denied.map_or(truth.log.len(), |at| at + 1)].iter().rev() {
        let has_sign = |sign| {
            line.has_flag(sign)
                || [&line.details, &line.cluster].into_iter().flatten().any(|text| text.starts_with(sign))
        };
        if let Some((_, sign, reasons)) =
            ENDINGS.iter().find(|(roles, sign, _)| roles.contains(&line.role) && has_sign(*sign))
        {
            let mut reasons = reasons.to_vec();
            // For a rule without a valid backend, the Gateway API prescribes 500. REGISTRY_ONLY answers 502. No generated route
            // has either status.
            match (*sign, line.status) {
                ("direct_response", 500) => reasons.push(NO_UPSTREAM),
                ("direct_response", 502) => reasons = vec!["no-virtual-host"],
                // A sidecar may have added TLS. Otherwise the gateway got what the client sent.
                ("filter_chain_not_found", _) if line.role == Gateway && truth.log[0].role == Gateway => {
                    reasons = vec![if call.send == "tls" { HANDSHAKE } else { WRONG_PROTOCOL }];
                }
                _ => {}
            }
            return Some(Ending { reasons, line: Some(line) });
        }
    }
    let last = truth.log.last();
    // For TCP, the log has no details. Every application of the lab listens, so only a gateway refuses connections.
    let is_refused = last.and_then(|line| line.details.as_ref()).is_none_or(|details| details.contains("refused"));
    let unanswered = unlogged(&[if call.send == "tls" { HANDSHAKE } else { WRONG_PROTOCOL }]);
    match last {
        None if truth.got == "refused" => unlogged(&["gateway-not-listening"]),
        None if truth.got == "timeout" => unlogged(&[]),
        None => unanswered,
        Some(line) if line.role == Gateway && line.upstream.is_none() => {
            Some(Ending { reasons: vec![HANDSHAKE, WRONG_PROTOCOL], line: last })
        }
        Some(line) if line.role == SourceProxy && line.has_flag("UF") && is_refused => {
            unlogged(&["gateway-not-listening"])
        }
        // The sidecar passed the bytes on, and they were not answered. A gateway does not log a handshake that fails.
        Some(line) if line.role == SourceProxy && line.status == 0 && truth.got != "timeout" => unanswered,
        Some(_) => unlogged(&[]),
    }
}

pub fn grade_answer(call: &Call, truth: &Truth, answer: &Value) -> Grade {
    if let Some(error) = answer["error"].as_str() {
        return Grade::Disagrees(format!("the question was refused: {error}"));
    }
    let candidates = items(&answer["candidates"]);
    let outcomes = if candidates.is_empty() { std::slice::from_ref(answer) } else { candidates };
    let passes_waypoint = |outcome: &Value| {
        items(&answer["steps"]).iter().chain(items(&outcome["steps"])).any(|step| step["at"] == "waypoint")
    };
    let compare = |outcome: &Value| {
        let has_waypoint = passes_waypoint(outcome);
        require(has_waypoint == truth.has_waypoint(), || format!("passes a waypoint: {has_waypoint}"))?;
        compare_outcome(call, truth, outcome)
    };
    let differences: Result<Vec<_>, ()> = outcomes.iter().map(|outcome| compare(outcome).err().ok_or(())).collect();
    let mut codes: Vec<_> = items(&answer["gaps"]).iter().map(|gap| text(&gap["code"])).collect();
    codes.dedup();
    let true_reasons = find_ending(call, truth).map_or_default(|ending| ending.reasons);
    let is_excused = outcomes.iter().any(|outcome| {
        let mistake =
            Mismatch { outcome, passes_waypoint: passes_waypoint(outcome), truth, true_reasons: &true_reasons };
        codes.iter().any(|code| mistake.is_explained_by(code))
    });
    match (differences, codes.join(", ")) {
        (Ok(differences), gaps) if gaps.is_empty() => Grade::Disagrees(differences.join("; or ")),
        (Ok(differences), gaps) if !is_excused => {
            Grade::Disagrees(format!("{}, whatever the gaps {gaps}", differences.join("; or ")))
        }
        (Ok(differences), gaps) => Grade::Gap(format!("{gaps}, and wrong: {}", differences.join("; or "))),
        (Err(()), gaps) if !gaps.is_empty() => Grade::Gap(gaps),
        (Err(()), _) if outcomes.len() > 1 => Grade::Gap("several candidates".to_owned()),
        (Err(()), _) => Grade::Agrees,
    }
}

const DENIALS: [&str; 2] = ["authorization-denied", "ambient-policy-denied"];

/// An outcome that differs from the truth.
struct Mismatch<'a> {
    outcome: &'a Value,
    passes_waypoint: bool,
    truth: &'a Truth,
    true_reasons: &'a [&'a str],
}

impl Mismatch<'_> {
    /// Returns whether a gap with this code is about the decision in which the outcome is wrong. A gap about the whole
    /// answer, such as `version`, explains nothing.
    fn is_explained_by(&self, code: &str) -> bool {
        match code {
            "policies" => self.differs_in(&DENIALS) && self.has_true_route(),
            // Of a case's facts, only the contents of Secrets are missing.
            "facts" => self.differs_in(&[HANDSHAKE]),
            "server" => self.differs_in(&["grpc-over-http1"]),
            "waypoint" => self.passes_waypoint != self.truth.has_waypoint(),
            "gateway" | "limit" | "open-outcome" => self.stops_at_gateway(),
            _ => false,
        }
    }

    /// Returns whether either the outcome or the truth ends with one of these reasons, and the other ends differently.
    fn differs_in(&self, reasons: &[&str]) -> bool {
        let claimed = text(&self.outcome["reason"]);
        !self.true_reasons.contains(&claimed)
            && reasons.iter().any(|reason| *reason == claimed || self.true_reasons.contains(reason))
    }

    /// Returns whether the outcome forwards the call as the gateways did, as far as neither side denies it before.
    fn has_true_route(&self) -> bool {
        let passages = items(&self.outcome["gateways"]);
        let is_denied = DENIALS.contains(&text(&self.outcome["reason"]));
        let mut forwarded = self.truth.gateway_lines().filter(|line| line.upstream.is_some() && !line.is_denial());
        forwarded.all(|line| {
            let passage = passages.iter().find(|passage| passage["pod"] == line.pod);
            match passage.map(|passage| &passage["hop"]).filter(|hop| !hop.is_null()) {
                Some(hop) => self.truth.has_waypoint() || hop["cluster"].as_str() == line.cluster.as_deref(),
                None => is_denied,
            }
        })
    }

    /// Returns whether the outcome delivers the call to a gateway that got it, and claims nothing beyond.
    fn stops_at_gateway(&self) -> bool {
        let is_end = |passage: &Value| {
            passage["hop"].is_null() && self.truth.gateway_lines().any(|line| passage["pod"] == line.pod)
        };
        self.outcome["class"] != "rejected" && items(&self.outcome["gateways"]).last().is_some_and(is_end)
    }
}

fn require(is_true: bool, difference: impl FnOnce() -> String) -> Result<(), String> {
    if is_true { Ok(()) } else { Err(difference()) }
}

/// Compares an answer, or one of its candidates, with the truth. The error describes the first difference.
fn compare_outcome(call: &Call, truth: &Truth, outcome: &Value) -> Result<(), String> {
    let (is_rejected, reason) = (outcome["class"] == "rejected", text(&outcome["reason"]));
    match find_ending(call, truth) {
        // No configuration predicts how long an application takes.
        Some(ending) if ending.reasons == ["route-timeout"] => {
            require(!is_rejected, || format!("rejected as {reason}"))?;
        }
        Some(ending) => {
            require(is_rejected, || format!("delivered as {reason}"))?;
            require(ending.reasons.contains(&reason), || format!("{reason} instead of {:?}", ending.reasons))?;
            compare_reply(truth, ending.line, outcome)?;
        }
        None => {
            require(!is_rejected, || format!("rejected as {reason}"))?;
            let hop = items(&outcome["gateways"]).last().map_or(&outcome["hop"], |gateway| &gateway["hop"]);
            let pods: Vec<_> = items(&hop["to"]).iter().filter_map(|to| to["pod"].as_str()).collect();
            let is_reached = pods.is_empty() || truth.backend().is_some_and(|backend| pods.contains(&backend));
            require(is_reached, || format!("delivered to {}", pods.join(" or ")))?;
        }
    }
    compare_gateways(truth, items(&outcome["gateways"]))
}

/// Compares the component that ended the call, and the answer that it wrote.
fn compare_reply(truth: &Truth, line: Option<&LogLine>, outcome: &Value) -> Result<(), String> {
    let (reply, ended_at) = (&outcome["reply"], &outcome["ended_at"]);
    if let Some(line) = line {
        require(ended_at.is_null() || *ended_at == serde_json::json!(line.role), || format!("ends at {ended_at}"))?;
        if line.role == Gateway && line.status != 0 {
            require(!reply["status"].is_null(), || "the gateway's reply has no status".to_owned())?;
            require(!reply["flag"].is_null() || line.flags.is_none(), || "the gateway's reply has no flag".to_owned())?;
        }
    }
    if let Some(status) = reply["status"].as_u64() {
        let is_sent = |sent: u16| u64::from(sent) == status;
        // For gRPC, Envoy sends and logs 200, and translates its own status into gRPC's.
        let is_translated = truth.grpc_status.is_some_and(|code| code == translate_to_grpc(status));
        let is_logged = line.is_some_and(|line| is_sent(line.status));
        require(truth.status.is_some_and(is_sent) || is_logged || is_translated, || format!("replies {status}"))?;
    }
    let flag = reply["flag"].as_str();
    let has_flag =
        |flag| line.map_or_else(|| truth.log.iter().any(|any| any.has_flag(flag)), |line| line.has_flag(flag));
    require(flag.is_none_or(has_flag), || format!("replies with the flag {}", reply["flag"]))
}

/// Returns the status that gRPC's specification assigns to an HTTP status.
pub fn translate_to_grpc(status: u64) -> u16 {
    match status {
        400 => 13,
        401 => 16,
        403 => 7,
        404 => 12,
        429 | 502..=504 => 14,
        _ => 2,
    }
}

/// Compares the gateways of an outcome with those that logged the call.
fn compare_gateways(truth: &Truth, passages: &[Value]) -> Result<(), String> {
    for line in truth.gateway_lines() {
        let passage = passages.iter().find(|passage| passage["pod"] == line.pod && passage["port"] == line.port);
        let hop = &passage.ok_or_else(|| format!("does not pass {}:{}", line.pod, line.port))?["hop"];
        let addresses: Vec<_> = items(&hop["to"]).iter().map(|to| text(&to["address"])).collect();
        // For TCP, Envoy connects to the backend before it has the first byte, and so before a policy can deny.
        let is_denied = line.is_denial();
        // The gateway knows only the waypoint, and the answer names the pods behind it.
        if truth.has_waypoint() {
            continue;
        }
        if let Some(upstream) = line.upstream.as_deref().filter(|_| !is_denied) {
            require(hop["cluster"].as_str() == line.cluster.as_deref(), || {
                format!("chooses the cluster {}", hop["cluster"])
            })?;
            require(addresses.is_empty() || addresses.contains(&upstream), || format!("connects to {addresses:?}"))?;
        } else {
            require(addresses.is_empty(), || format!("connects to {addresses:?}"))?;
        }
    }
    let is_logged = |passage: &Value| truth.gateway_lines().any(|line| passage["pod"] == line.pod);
    let unlogged = passages.iter().find(|passage| !passage["hop"].is_null() && !is_logged(passage));
    unlogged.map_or(Ok(()), |passage| Err(format!("is forwarded by {}", passage["pod"])))
}
