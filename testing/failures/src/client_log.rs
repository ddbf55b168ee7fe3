//! Reads what the clients of a scenario printed. It is the truth that does not depend on mesh-tracer.

use std::collections::BTreeSet;

use anyhow::{Context, Result};

/// The output of all clients, in the folder of a scenario.
pub const CLIENT_OUTPUT: &str = "client.txt";

/// What the clients saw.
#[derive(Debug, Default)]
pub struct ClientLog {
    pub failed: u64,
    /// Whether the last client's last request succeeded. `None` in the logs of older tapes.
    pub last_worked: Option<bool>,
    /// The error statuses that arrived, such as `503` or `gRPC 14`.
    pub statuses: BTreeSet<String>,
}

impl ClientLog {
    pub fn parse(output: &str) -> Result<Self> {
        let values = |key: &'static str| output.split_whitespace().filter_map(move |word| word.strip_prefix(key));
        let failed = values("failed=").filter_map(|count| count.parse::<u64>().ok()).reduce(|sum, count| sum + count);
        let failures = output.lines().filter_map(|line| Some(line.strip_prefix("saw ")?.split_once(" times: ")?.1));
        Ok(Self {
            failed: failed.context("no client printed a summary")?,
            last_worked: values("last_worked=").next_back().map(|value| value == "true"),
            statuses: failures.filter_map(read_status).collect(),
        })
    }
}

/// Returns the status that begins the text of a failure, unless the client's own library has made it up.
fn read_status(failure: &str) -> Option<String> {
    const MADE_UP: [&str; 4] = ["RST_STREAM", "deadline exceeded", "connection error", "error reading from server"];
    if let Some(rest) = failure.strip_prefix("grpc-status \"") {
        let (code, message) = rest.split_once('"')?;
        return (!code.is_empty() && !MADE_UP.iter().any(|text| message.contains(text)))
            .then(|| format!("gRPC {code}"));
    }
    let status: u16 = failure.split(' ').next()?.parse().ok()?;
    Some(status.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adds_up_the_clients_and_keeps_only_statuses_that_arrived() {
        let log = ClientLog::parse(
            "saw 2 times: 503 no healthy upstream\nsaw 1 times: 200, then unexpected EOF\nok=1 failed=3 last_worked=true\n\
             saw 4 times: grpc-status \"14\" no healthy upstream\n\
             saw 1 times: grpc-status \"13\" stream terminated by RST_STREAM\nok=0 failed=5 last_worked=false\n",
        )
        .unwrap();
        assert_eq!((log.failed, log.last_worked), (8, Some(false)));
        assert_eq!(Vec::from_iter(log.statuses), ["503", "gRPC 14"]);
        assert!(ClientLog::parse("first success\n").is_err());
    }
}
