//! The answer of `mesh-tracer why`. The command builds this answer from records; it is not part of the socket's
//! protocol.

use crate::record::json_line;
use crate::{Candidate, Code, Fix, JsonLine};
use jiff::Timestamp;
use serde::Serialize;
use tracer_istio::net::Name;

/// The problems of one pod, workload or Service in a time range.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct WhyAnswer {
    pub version: Code,
    /// `namespace/name`
    pub subject: String,
    #[serde(with = "crate::record::time")]
    pub since: Timestamp,
    #[serde(with = "crate::record::time")]
    pub until: Timestamp,
    /// The nodes whose daemons reported flows of the subject.
    pub nodes: Vec<Name>,
    /// The number of all flows of the subject between `since` and `until`, including those without a problem.
    pub flows: u64,
    /// The number of flows that have a problem but are left out of the field `troubles`. These flows belong to health
    /// checks, metric scrapes or the control plane. Zero with `--all`, which includes such flows.
    pub hidden: u64,
    /// The problems, sorted: rejected flows before others, then application traffic before other traffic, then by
    /// descending `count`.
    pub troubles: Vec<Problem>,
    /// Reasons why `troubles` may be incomplete.
    pub unknown: Vec<Limitation>,
}

/// Flows to one destination that have the same reason and cause.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Problem {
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
    /// The kind of traffic: `app`, `probe`, `scrape` or `control-plane`.
    pub traffic: Code,
    /// The destination, such as `shop/web:80`, `svc/shop/web:80` or `10.1.2.3:80`.
    pub to: String,
    pub count: u64,
    #[serde(with = "crate::record::time")]
    pub first: Timestamp,
    #[serde(with = "crate::record::time")]
    pub last: Timestamp,
    /// The most frequent pairs of client and server, in descending order.
    pub examples: Vec<Example>,
    pub explanation: String,
    pub remedy: String,
    /// The fix for the flows of `examples`. All fixes of one answer can be applied together.
    #[serde(flatten)]
    pub fix: Fix,
    /// The reason why mesh-tracer could not look for a patch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub patch_unknown: Option<String>,
    /// Reasons why the patch may be wrong.
    pub caveats: Vec<String>,
}

/// The flows of one problem between one client and one server.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Example {
    pub from: String,
    pub to: String,
    pub count: u64,
    /// The id of the newest flow, for `explain` and `observe`.
    pub id: String,
    #[serde(with = "crate::record::time")]
    pub last: Timestamp,
}

/// One reason why the answer may be incomplete.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Limitation {
    /// The kind of limitation, such as `events-lost`. The code `window` means that the records cover only a part of the
    /// time range.
    pub code: Code,
    pub says: String,
}

impl WhyAnswer {
    pub fn to_line(&self) -> JsonLine {
        json_line(self)
    }
}
