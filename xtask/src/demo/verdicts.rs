//! Matches records to the lab's calls, and compares their verdicts with the correct ones.

use std::net::SocketAddr;

use anyhow::{Context, Result};
use serde_json::Value;

/// A call that the lab has made, with its correct verdict.
#[derive(Debug)]
pub(super) struct LabCall {
    pub(super) id: String,
    pub(super) from: String,
    to: SocketAddr,
    /// The client's address and port.
    local: Option<SocketAddr>,
    truth: Value,
}

/// All calls, each with its latest record.
#[derive(Debug)]
pub(super) struct CallVerdicts {
    pairs: Vec<(LabCall, Option<Value>)>,
}

impl LabCall {
    /// Parses a line that `tracer-lab run --json` printed.
    pub(super) fn parse(line: &str) -> Result<Self> {
        let value: Value =
            serde_json::from_str(line).with_context(|| format!("the output of the lab is not JSON: {line}"))?;
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let parse_address = |value: &Value| value.as_str().and_then(|text| text.parse().ok());
        let missing = || format!("a call of the lab has no id, from, to or truth: {line}");
        Ok(Self {
            id: text(&value["id"]).with_context(missing)?,
            from: text(&value["from"]).with_context(missing)?,
            to: parse_address(&value["to"]).with_context(missing)?,
            local: parse_address(&value["result"]["local"]),
            truth: value.get("truth").cloned().with_context(missing)?,
        })
    }

    /// Returns whether the record belongs to this call.
    ///
    /// The addresses and ports of both sides must match. If connect(2) fails at once, for example without a route, the
    /// client's port is unknown. For such a call, the client's pod and the destination must match.
    fn matches_record(&self, record: &Value) -> bool {
        let to = address_of(&record["server"]) == Some(self.to);
        match self.local {
            Some(local) => to && address_of(&record["client"]) == Some(local),
            None => to && pod_name(&record["client"]) == self.from,
        }
    }

    /// Returns the first difference between the record and the correct verdict.
    fn find_mismatch(&self, record: &Value) -> Option<String> {
        let truth = &self.truth;
        for field in ["class", "reason"] {
            if record[field] != truth[field] {
                return Some(format!("{field} is {}, expected {}", record[field], truth[field]));
            }
        }
        let causes = truth["causes"].as_array().map_or(&[][..], Vec::as_slice);
        if !causes.is_empty() && !causes.contains(&record["cause"]) {
            return Some(format!("cause is {}, expected one of {}", record["cause"], truth["causes"]));
        }
        if !truth["security"].is_null() && record["security"] != truth["security"] {
            return Some(format!("security is {}, expected {}", record["security"], truth["security"]));
        }
        None
    }
}

impl CallVerdicts {
    pub(super) fn new(calls: Vec<LabCall>) -> Self {
        Self { pairs: calls.into_iter().map(|call| (call, None)).collect() }
    }

    pub(super) fn len(&self) -> usize {
        self.pairs.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &(LabCall, Option<Value>)> {
        self.pairs.iter()
    }

    /// Adds a record. It replaces the earlier record of the same call, with one exception: if the source reported the
    /// earlier record, a record from the destination is ignored.
    pub(super) fn add_record(&mut self, record: Value) {
        let Some((_, latest)) = self.pairs.iter_mut().find(|(call, _)| call.matches_record(&record)) else { return };
        let from_source = |record: &Value| record["reporter"] == "source";
        if !latest.as_ref().is_some_and(|latest| from_source(latest) && !from_source(&record)) {
            *latest = Some(record);
        }
    }

    /// Returns whether every call has a record with the correct verdict.
    pub(super) fn all_correct(&self) -> bool {
        self.mismatches().is_empty()
    }

    /// Describes every call whose record is missing or has a wrong verdict.
    pub(super) fn mismatches(&self) -> Vec<String> {
        let describe_mismatch = |(call, record): &(LabCall, Option<Value>)| {
            let mismatch = match record {
                Some(record) => call.find_mismatch(record)?,
                None => "no record".to_owned(),
            };
            Some(format!("{} ({} -> {}): {mismatch}", call.id, call.from, call.to))
        };
        self.pairs.iter().filter_map(describe_mismatch).collect()
    }
}

/// Returns `namespace/pod` for one endpoint of a record, or its IP address.
pub(super) fn pod_name(endpoint: &Value) -> String {
    match (endpoint["namespace"].as_str(), endpoint["pod"].as_str()) {
        (Some(namespace), Some(pod)) => format!("{namespace}/{pod}"),
        _ => endpoint["ip"].as_str().unwrap_or("?").to_owned(),
    }
}

fn address_of(endpoint: &Value) -> Option<SocketAddr> {
    let ip = endpoint["ip"].as_str()?.parse().ok()?;
    let port = endpoint["port"].as_u64()?.try_into().ok()?;
    Some(SocketAddr::new(ip, port))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn call(local: &str) -> LabCall {
        let line = json!({
            "id": "a", "from": "shop/cart-0", "to": "10.0.0.2:80", "result": { "local": local },
            "truth": { "class": "rejected", "reason": "r", "causes": ["c", "d"], "security": null, "accepted": false },
        });
        LabCall::parse(&line.to_string()).unwrap()
    }

    fn record(client_port: u16, reporter: &str, cause: &str) -> Value {
        json!({
            "reporter": reporter, "class": "rejected", "reason": "r", "cause": cause, "security": "none",
            "client": { "ip": "10.0.0.1", "port": client_port, "namespace": "shop", "pod": "cart-0" },
            "server": { "ip": "10.0.0.2", "port": 80 },
        })
    }

    #[test]
    fn matches_records_by_connection_and_accepts_any_listed_cause() {
        let mut verdicts = CallVerdicts::new(vec![call("10.0.0.1:4000")]);
        verdicts.add_record(record(4001, "source", "c"));
        assert_eq!(verdicts.mismatches(), ["a (shop/cart-0 -> 10.0.0.2:80): no record"]);
        verdicts.add_record(record(4000, "source", "d"));
        assert!(verdicts.all_correct());
    }

    #[test]
    fn keeps_the_latest_record_of_the_source() {
        let mut verdicts = CallVerdicts::new(vec![call("10.0.0.1:4000")]);
        verdicts.add_record(record(4000, "source", "x"));
        assert!(
            verdicts.mismatches()[0].contains("cause is \"x\", expected one of [\"c\",\"d\"]"),
            "{:?}",
            verdicts.mismatches()
        );
        verdicts.add_record(record(4000, "source", "c"));
        verdicts.add_record(record(4000, "destination", "x"));
        assert!(verdicts.all_correct());
    }

    #[test]
    fn matches_a_call_without_connection_by_its_pod() {
        let mut verdicts = CallVerdicts::new(vec![call("")]);
        verdicts.add_record(record(4000, "source", "c"));
        assert!(verdicts.all_correct());
    }
}
