//! The answer of `mesh-tracer why`. The command builds this answer from records; it is not part of the socket's
//! protocol.

use crate::line::json_line;
use crate::{
    Candidate, Code, FailureTimeline, Fix, FixLimits, Gap, GatewayVisit, JsonLine, Limitation, PublicCode, RootCause,
    Witness, WitnessNote,
};
use jiff::Timestamp;
use serde::Serialize;
use std::collections::BTreeSet;
use tracer_engine::record::VerdictScope;
use tracer_istio::net::Name;

/// The problems of one pod, workload or Service in a time range.
#[derive(Clone, PartialEq, Debug, Default, Serialize)]
pub struct WhyAnswer {
    pub version: Code,
    /// `namespace/name`
    pub subject: String,
    /// The first line of the text, without the subject.
    pub summary: String,
    #[serde(with = "crate::record::time")]
    pub since: Timestamp,
    #[serde(with = "crate::record::time")]
    pub until: Timestamp,
    /// The part of the time range for which the records have all failures and rejected flows. Both times are null if
    /// there is no such part.
    pub covered_since: Option<Timestamp>,
    pub covered_until: Option<Timestamp>,
    /// The nodes whose daemons reported flows of the subject.
    pub nodes: Vec<Name>,
    /// The number of all flows of the subject between `since` and `until`, including those without a problem.
    pub flows: u64,
    /// The number of those flows that are not health checks, metric scrapes or the control plane's.
    pub application_flows: u64,
    /// The number of the application flows whose answers are not judged, because they are TLS or another protocol than
    /// HTTP.
    pub opaque_flows: u64,
    /// These numbers may be too low, because a journal lacks the healthy flows that wait in folds.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub more_flows: bool,
    /// The sum of the counts of those `troubles` whose scope is `failure`, without those that retries have hidden. A
    /// request that fails at several hops of a path counts only at the first.
    pub failed_requests: u64,
    /// The number of flows that have a problem but are left out of the field `troubles`. These flows belong to health
    /// checks, metric scrapes or the control plane. Zero with `--all`, which includes such flows.
    pub hidden: u64,
    /// The number of failed requests that are left out for the same reason.
    pub hidden_requests: u64,
    /// The number of left-out problems that are still failing, without brief failures of probes and scrapes, and probes of deleted pods.
    pub hidden_failing: u64,
    /// The problems in the order of `causes`, each cause before the failures that it explains.
    pub troubles: Vec<Problem>,
    /// The causes of `troubles`, those that still fail first (`docs/chains.md#order`).
    pub causes: Vec<RootCause>,
    /// The failures of `troubles` over time. Null if there are none.
    pub timeline: Option<FailureTimeline>,
    /// The statements of the witnesses other than the kernel.
    pub witnesses: Vec<WitnessNote>,
    /// The problems from shortly before `since` that may remain, although they have no failure in the time range. They
    /// are searched only if none of `troubles` is failing.
    pub earlier: Vec<Problem>,
    /// The failures of scanners and of broken outside clients at gateways (`docs/failures.md#stray-clients`). They are no
    /// problems. With `--all`, they are in `troubles` instead.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stray: Vec<Problem>,
    /// The deleted namespaces whose failures are left out. Empty with `--all`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub deleted_namespaces: Vec<Name>,
    /// Names like that of the subject, if the subject has no records.
    pub similar_names: Vec<String>,
    /// The texts of `gaps`, and the notes: limits that do not bear on the question.
    pub unknown: Vec<Limitation>,
    /// The kinds of failures that no daemon can see.
    pub unseen: Vec<Limitation>,
    /// What can hide a problem of the subject in the time range.
    pub gaps: Vec<Gap>,
    /// `problems` if `troubles` or `earlier` has one, or `hidden_failing` counts one. Otherwise `clear`, or `incomplete`
    /// if there is a gap.
    pub conclusion: Code,
}

/// The last line of `observe -o json --summary`.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct ObserveConclusion {
    pub version: Code,
    /// What can hide a record that passes the filters.
    pub gaps: Vec<Gap>,
    /// `problems` if a record that passes the filters is rejected, may be rejected or has a symptom. Otherwise `clear`,
    /// or `incomplete` if there is a gap.
    pub conclusion: Code,
}

/// Flows or failed requests to one destination that have the same reason and cause.
#[derive(Clone, PartialEq, Debug, Default, Serialize)]
pub struct Problem {
    pub state: ProblemState,
    /// The sources that show the problem. A failure that several have seen counts once.
    pub witnesses: BTreeSet<Witness>,
    /// Whether these are calls further down a path, of which the subject is neither the client nor the server.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub downstream: bool,
    /// The failures of each client.
    #[serde(skip)]
    pub tracks: Vec<FailureTrack>,
    /// The nodes whose border all its connects had to cross, if they have timed out.
    #[serde(skip)]
    pub crossed_nodes: BTreeSet<Name>,
    /// The part of `count` that no hop above has counted.
    #[serde(skip)]
    pub first_hop_count: u64,
    /// The time from which all calls of the problem were seen to work again. Null if there is no such evidence.
    pub works_since: Option<Timestamp>,
    /// The time from which other calls to the same host of a gateway were seen to work. They do not show that the failed
    /// calls work, because they may differ in what no record has, such as the path.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub others_work_since: Option<Timestamp>,
    /// Whether the problem is `failing` only by a daemon's simulation: no call has failed lately, but the next one will.
    pub idle: bool,
    /// Whether new connections work, while requests on older connections still fail.
    pub only_open_connections: bool,
    /// Whether `works_since` rests on connections that got through. Without HTTP, no record shows that a request
    /// succeeded.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub only_connections_checked: bool,
    /// Whether the client saw none of these failures, because its proxy repeated the requests. `count` is then a number
    /// of tries. Null if only the server's node has reported them, and it is unknown what the client saw.
    pub hidden_by_retries: Option<bool>,
    /// The number of failed tries that the client's proxy repeated. They are part of `count` only if `hidden_by_retries`
    /// is true.
    pub retried: u64,
    /// Whether `count` may be too high, because only the server's node has reported a part of it, which can be tries.
    /// If it has reported all, `hidden_by_retries` is null instead.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub may_count_tries: bool,
    pub class: Code,
    pub reason: Option<Code>,
    pub cause: Option<Code>,
    /// The verdicts that are still possible. Empty unless the class is `undetermined`, or the flows were rejected for
    /// an unknown reason.
    pub candidates: Vec<Candidate>,
    /// The component at which the calls ended, such as `destination-proxy`.
    pub ended_at: Option<Code>,
    /// The code of a symptom, such as `answer-not-http`. If there is a symptom, the flows got through, and
    /// `explanation` and `remedy` describe the symptom.
    pub symptom: Option<Code>,
    /// Whether the flows are connection attempts without an answer so far.
    pub connecting: bool,
    /// `failure` if the problem has requests that failed after the start of their flow. All its counts are then
    /// requests. `proxy` for a fault that a proxy reports of itself, whose count is 0 (`docs/proxies.md#faults`).
    /// Otherwise `flow`.
    pub scope: Code,
    /// The HTTP status, as in the field `failure` of the newest record. The client's node comes first. The next three
    /// fields are from the same place.
    pub status: Option<u16>,
    pub grpc_status: Option<u8>,
    pub response_flag: Option<Code>,
    pub written_by: Option<Code>,
    /// All the different responses, such as `503 UC`.
    pub responses: Vec<String>,
    /// The kind of traffic: `app`, `probe`, `scrape` or `control-plane`.
    pub traffic: Code,
    /// The first few clients in alphabetical order: workloads as `namespace/name`, or addresses.
    pub from: Vec<String>,
    /// The destination, such as `shop/web:80`, `svc/shop/web:80` or `10.1.2.3:80`. It is what the client called, if the
    /// client's node was read. The port is `?` if no node saw it.
    pub to: String,
    /// The first few hosts that the clients asked a gateway for, in alphabetical order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<Name>,
    /// The field `gateway` of the record that `id` names.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gateway: Option<Box<GatewayVisit>>,
    pub count: u64,
    /// Whether `count` is a lower bound, because further failures of the same pod were only counted (`docs/load.md`), or a
    /// proxy shows only a part of the time.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub sampled: bool,
    #[serde(with = "crate::record::time")]
    pub first: Timestamp,
    #[serde(with = "crate::record::time")]
    pub last: Timestamp,
    /// The most frequent pairs of client and server, in descending order.
    pub examples: Vec<Example>,
    /// The id of the newest record that has the verdict. `explanation` describes the case of this record. Empty
    /// if the kernel is no witness.
    pub id: String,
    pub explanation: String,
    pub remedy: String,
    /// The field `proxy_logs` of the record that `id` names.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub proxy_logs: Vec<crate::ProxyLog>,
    /// The fix for the flows of `examples`. All fixes of one answer can be applied together.
    #[serde(flatten)]
    pub fix: Fix,
    /// The reason why mesh-tracer could not look for a patch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub patch_unknown: Option<String>,
    /// The limits of the fix.
    #[serde(flatten)]
    pub limits: FixLimits,
}

/// The failures that one client has in a problem.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct FailureTrack {
    /// A workload as `namespace/name`, or else the name in `Problem::from`.
    pub client: String,
    /// The addresses of the client in the records. A record for many clients has only one of them.
    pub addresses: BTreeSet<std::net::IpAddr>,
    pub is_from_gateway: bool,
    /// Whether the client is not in the mesh and may send HTTP, so that it may forward the requests of others.
    pub may_forward: bool,
    /// The workloads and Services that can have served the calls, as `namespace/name`.
    pub servers: BTreeSet<String>,
    /// Whether `servers` has a workload.
    pub has_workload: bool,
    /// The number of failures in the time range.
    pub count: u64,
    /// The time from which `times` has all failures. It can be before the time range.
    pub watched_since: Timestamp,
    /// The last time before the last failure at which such a call worked.
    pub last_worked: Option<Timestamp>,
    /// Whether such a call has worked after the last failure.
    pub has_recovered: bool,
    /// The sorted times of the failures, each with their number.
    pub times: Vec<(Timestamp, u64)>,
}

/// The state of a problem at the end of the time that the records cover.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProblemState {
    #[default]
    Failing,
    /// Undetermined flows keep coming. They may fail or work.
    Ongoing,
    /// The failures have ceased. Unless `works_since` is set, the client may just have ceased to try.
    Stopped,
    /// The configuration caused the failures, and the same calls have worked afterwards.
    Fixed,
}

/// The flows or requests of one problem between one client and one server.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Example {
    pub from: String,
    pub to: String,
    /// The pod at which the requests failed, as `namespace/name`, if `to` is a Service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod: Option<String>,
    /// The host that the client asked a gateway for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<Name>,
    pub count: u64,
    /// The id of the newest flow, for `explain` and `observe`. A slightly older flow with known first bytes is preferred.
    pub id: String,
    #[serde(with = "crate::record::time")]
    pub first: Timestamp,
    #[serde(with = "crate::record::time")]
    pub last: Timestamp,
}

impl ObserveConclusion {
    pub fn to_line(&self) -> JsonLine {
        json_line(self)
    }
}

impl Problem {
    /// The `scope` of a fault that a proxy reports about itself.
    pub const PROXY_SCOPE: &str = "proxy";

    /// Returns whether the calls were seen to work again.
    pub fn is_over(&self) -> bool {
        self.works_since.is_some()
    }

    pub fn is_hidden_by_retries(&self) -> bool {
        self.hidden_by_retries == Some(true)
    }

    pub fn counts_requests(&self) -> bool {
        self.scope == VerdictScope::Failure.code()
    }

    pub fn is_proxy_fault(&self) -> bool {
        self.scope == Self::PROXY_SCOPE
    }

    /// Returns whether no failure was seen, but a simulation shows that a call would fail.
    pub fn is_only_predicted(&self) -> bool {
        self.witnesses.contains(&Witness::Prediction) && self.count == 0
    }
}

impl WhyAnswer {
    /// Returns `earlier` and `troubles`, in the order in which the text numbers them.
    pub fn problems(&self) -> impl Iterator<Item = &Problem> {
        self.earlier.iter().chain(&self.troubles)
    }

    pub fn to_line(&self) -> JsonLine {
        json_line(self)
    }
}
