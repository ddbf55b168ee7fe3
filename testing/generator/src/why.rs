//! Decides whether the daemons' record of a call, and the answer of `why`, describe what really happened.

use serde_json::Value;

use crate::case::{Call, items, text};
use crate::judge::{Grade, find_ending, translate_to_grpc};
use crate::truth::Truth;

/// The gaps with which `why` states that it cannot read the answers inside TLS.
const TLS_GAPS: [&str; 2] = ["gateway-tls", "application-tls"];

/// The share of the calls whose record may leave the verdict open.
pub const MAX_OPEN_PERCENT: usize = 3;

/// Counts the records that leave the verdict open although their node could see how the call ended.
#[derive(Clone, Copy, Default, Debug)]
pub struct OpenVerdicts {
    pub calls: usize,
    pub open: usize,
}

impl OpenVerdicts {
    pub fn add(&mut self, truth: &Truth, record: &Value) {
        if !has_failed(truth) || has_visible_failure(truth) {
            self.calls += 1;
            let has_only_class = record["reason"].is_null() && !items(&record["candidates"]).is_empty();
            self.open += usize::from(is_open(record) || has_only_class);
        }
    }

    pub fn is_within_limit(self) -> bool {
        self.open * 100 <= self.calls * MAX_OPEN_PERCENT
    }
}

fn is_open(record: &Value) -> bool {
    record["class"] == "undetermined" || record["class"] == "rejected" && record["reason"].is_null()
}

/// Returns the record that has the last word on the connection from `port` of the call's client.
pub fn find_record<'r>(call: &Call, port: u16, records: &'r [Value]) -> Option<&'r Value> {
    let is_own = |record: &&Value| {
        let client = &record["client"];
        client["port"] == port && call.from.split_once('/') == Some((text(&client["namespace"]), text(&client["pod"])))
    };
    records.iter().filter(is_own).max_by_key(|record| (record["reporter"] == "source", record["scope"] == "failure"))
}

/// Returns whether the client got an error. A route's redirect or fixed success is none, although no application wrote it.
fn has_failed(truth: &Truth) -> bool {
    truth.signature.is_none() && (truth.grpc_status.is_some() || truth.status.is_none_or(|status| status >= 400))
}

/// Returns whether a call failed in a way that its client's node can see. What follows a TLS handshake is hidden.
pub fn has_visible_failure(truth: &Truth) -> bool {
    has_failed(truth) && !truth.is_secured
}

/// Grades a call by its record. `answer` is that of `why` for the call's client.
pub fn grade_record(call: &Call, truth: &Truth, record: Option<&Value>, answer: &Value) -> Grade {
    let Some(record) = record else { return Grade::Disagrees("no record".to_owned()) };
    let (is_rejected, reason) = (record["class"] == "rejected", text(&record["reason"]));
    let ending = find_ending(call, truth);
    let is_true = |verdict: &Value| match &ending {
        Some(ending) if verdict["class"] == "rejected" => ending.reasons.contains(&text(&verdict["reason"])),
        _ => verdict["class"] != "rejected" && !has_failed(truth),
    };
    let candidates = items(&record["candidates"]);
    if is_open(record) {
        let is_possible = candidates.iter().any(is_true) || candidates.is_empty() && (!is_rejected || ending.is_some());
        let reasons: Vec<_> = candidates.iter().map(|candidate| text(&candidate["reason"])).collect();
        let remark = format!("{} with the candidates {reasons:?}", text(&record["class"]));
        return if is_possible { Grade::Gap(remark) } else { Grade::Disagrees(remark) };
    }
    if !is_true(record) {
        let has_tls_gap = items(&answer["gaps"]).iter().any(|gap| TLS_GAPS.contains(&text(&gap["code"])));
        // A node judges a call inside TLS by its server name, and cannot see that the request has another Host.
        let names = call.host.as_deref().zip(call.sni.as_deref());
        let has_other_host =
            record["gateway"]["unreadable"] == true && names.is_some_and(|(host, sni)| !host.starts_with(sni));
        let is_hidden = (!is_rejected || has_other_host) && !has_visible_failure(truth) && has_tls_gap;
        let remark = format!("{} as {reason}", text(&record["class"]));
        return if is_hidden { Grade::Gap("the answer is inside TLS".to_owned()) } else { Grade::Disagrees(remark) };
    }
    if is_rejected && !items(&answer["troubles"]).iter().any(|problem| problem["reason"] == reason) {
        return Grade::Disagrees(format!("`why` does not list {reason}, but answers {answer}"));
    }
    let is_sent = |status: u64| {
        let mut sent = truth.log.iter().map(|line| line.status).chain(truth.status);
        sent.any(|sent| u64::from(sent) == status) || truth.grpc_status == Some(translate_to_grpc(status))
    };
    let failure = &record["failure"];
    let is_logged = |flag: &str| truth.log.iter().any(|line| line.has_flag(flag));
    if failure["status"].as_u64().is_none_or(is_sent) && failure["response_flag"].as_str().is_none_or(is_logged) {
        Grade::Agrees
    } else {
        Grade::Disagrees(format!("{reason} with {} {}", failure["status"], failure["response_flag"]))
    }
}
