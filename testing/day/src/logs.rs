//! Reads the log of a workload. It is the truth that does not depend on mesh-tracer.

use jiff::Timestamp;

/// The lines of all containers of a workload, in the order of their times.
pub(crate) struct WorkloadLog(Vec<(Timestamp, String)>);

impl WorkloadLog {
    /// Parses the output of `kubectl logs --timestamps`, whose `--since-time` has only whole seconds.
    pub(crate) fn parse(text: &str, since: Timestamp) -> Self {
        let parse = |(time, text): (&str, &str)| Some((time.parse::<Timestamp>().ok()?, text.to_owned()));
        let mut lines: Vec<_> = text.lines().filter_map(|line| parse(line.split_once(' ')?)).collect();
        lines.retain(|(time, _)| *time >= since);
        lines.sort();
        Self(lines)
    }

    /// Returns the lines that begin with one of these words.
    fn select(&self, words: &[&str]) -> Vec<&(Timestamp, String)> {
        self.0
            .iter()
            .filter(|(_, text)| text.split_once(' ').is_some_and(|(first, _)| words.contains(&first)))
            .collect()
    }

    pub(crate) fn failures(&self) -> Vec<&(Timestamp, String)> {
        self.select(&["failed"])
    }

    pub(crate) fn count_calls(&self) -> usize {
        self.select(&["ok", "failed", "noise"]).len()
    }

    /// Returns whether the last three calls succeeded, or `None` without a call.
    pub(crate) fn is_working(&self) -> Option<bool> {
        let calls = self.select(&["ok", "failed"]);
        (!calls.is_empty()).then(|| calls.iter().rev().take(3).all(|(_, text)| text.starts_with("ok")))
    }

    /// Returns the client's failures, and the lines of the access log as `WORKLOAD STATUS FLAGS DETAILS ...`.
    pub(crate) fn list_evidence(&self, workload: &str) -> Vec<String> {
        let access = self.0.iter().filter_map(|(_, text)| text.strip_prefix("[2")?.splitn(3, '"').nth(2));
        let failures = self.failures().into_iter().map(|(_, text)| text.clone());
        access.map(|rest| format!("{workload}{rest}")).chain(failures).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_calls_and_the_access_log_since_a_time() {
        let text = "2026-11-23T10:00:09Z failed rpc denied\n2026-11-23T10:00:01.1Z failed rpc early\nerror: no pod\n\
            2026-11-23T10:00:03Z ok rpc\n2026-11-23T10:00:04Z [2026-11-23T10:00:03Z] \"GET / HTTP/1.1\" 503 UF reset\n";
        let log = WorkloadLog::parse(text, "2026-11-23T10:00:01.5Z".parse().unwrap());
        assert_eq!((log.count_calls(), log.is_working()), (2, Some(false)));
        assert_eq!(log.list_evidence("front"), ["front 503 UF reset", "failed rpc denied"]);
        assert_eq!(WorkloadLog::parse(text, Timestamp::MAX).is_working(), None);
    }
}
