//! Reads the alerts and metrics from Prometheus, and the daemons' Events.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::{Value, json};
use tracer_harness::tally::Tally;

use crate::day::{Day, count_seconds};
use crate::objects::MONITORING;

pub(crate) const PROMETHEUS: &str = "day-prometheus";

/// One row of the result of a query.
#[derive(Deserialize)]
pub(crate) struct Series {
    pub(crate) metric: BTreeMap<String, String>,
    value: (f64, String),
}

impl Series {
    pub(crate) fn label(&self, name: &str) -> &str {
        self.metric.get(name).map_or("", String::as_str)
    }

    pub(crate) fn number(&self) -> f64 {
        self.value.1.parse().unwrap_or(f64::NAN)
    }

    pub(crate) fn describe_alert(&self) -> String {
        ["alertname", "source_workload", "subject", "reason"].map(|name| self.label(name)).join(" ")
    }
}

fn call_prometheus(day: &Day<'_>, path: &str, flags: &[&str]) -> Result<Value> {
    let (pod, url) = (format!("deployment/{PROMETHEUS}"), format!("127.0.0.1:9090/api/v1/{path}"));
    let text = day.kubectl(MONITORING).run(&[&["exec", &pod, "--", "/usr/bin/curl", "-sS", &url], flags].concat())?;
    let mut answer: Value = serde_json::from_str(&text).with_context(|| format!("Prometheus answered {text}"))?;
    ensure!(answer["status"] == "success", "Prometheus answered {text}");
    Ok(answer["data"].take())
}

/// Runs a query, and saves its result as `name`.
pub(crate) fn query(day: &Day<'_>, folder: &str, name: &str, expression: &str) -> Result<Vec<Series>> {
    let result = call_prometheus(day, "query", &["--data-urlencode", &format!("query={expression}")])?["result"].take();
    day.save(folder, &format!("{name}.json"), &result.to_string())?;
    Ok(serde_json::from_value(result)?)
}

/// Returns the alerts that have fired since a time. Fails if Prometheus could not have fired one.
pub(crate) fn read_alerts(day: &Day<'_>, folder: &str, since: Timestamp) -> Result<Vec<Series>> {
    let groups = call_prometheus(day, "rules", &[])?;
    day.save(folder, "rules.json", &groups.to_string())?;
    let groups = groups["groups"].as_array().filter(|groups| !groups.is_empty()).context("Prometheus has no rules")?;
    for rule in groups.iter().filter_map(|group| group["rules"].as_array()).flatten() {
        ensure!(rule["health"] == "ok", "cannot evaluate the rule {}: {}", rule["name"], rule["lastError"]);
    }
    let metrics = query(day, folder, "metrics", r#"{job="mesh-tracer"}"#)?;
    let daemons = metrics.iter().filter(|series| series.label("__name__") == "meshtracer_build_info").count();
    ensure!(daemons >= 2, "Prometheus scrapes only {daemons} daemons");
    let mut alerts = query(day, folder, "alerts", &format!("count_over_time(ALERTS[{:.0}s])", count_seconds(since)))?;
    alerts.retain(|alert| alert.label("alertstate") == "firing");
    Ok(alerts)
}

/// Returns the daemons' Events in the namespaces of this run.
pub(crate) fn read_events(day: &Day<'_>) -> Result<Vec<Value>> {
    let mut events = day.list_objects(&["events", "--field-selector=reportingComponent=mesh-tracer"])?;
    events.retain(|event| {
        event["metadata"]["namespace"].as_str().is_some_and(|name| name.ends_with(&day.cluster.suffix))
    });
    Ok(events)
}

/// Checks that no new Event repeats one from `before` the daemons' restart.
pub(crate) fn check_events(day: &Day<'_>, tally: &mut Tally, folder: &str, before: &[Value]) {
    tally.run_item(&format!("{folder}: no Event is repeated after the restart"), || {
        let after = read_events(day)?;
        day.save(folder, "events.json", &json!({ "before": before, "after": after }).to_string())?;
        let repeated = count_repeated(before, &after);
        ensure!(repeated == 0, "{repeated} of {} Events are repeated", before.len());
        Ok(format!("{} Events before it, and {} now", before.len(), after.len()))
    });
}

fn count_repeated(before: &[Value], after: &[Value]) -> usize {
    // A message may have a count or a time.
    let content = |event: &Value| {
        let message = event["message"].to_string().replace(char::is_numeric, "");
        json!([event["involvedObject"]["uid"], event["reportingInstance"], event["reason"], message])
    };
    let new = after.iter().filter(|event| before.iter().all(|old| old["metadata"]["uid"] != event["metadata"]["uid"]));
    new.filter(|event| before.iter().any(|old| content(old) == content(event))).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_second_object_with_the_same_content_is_a_repetition() {
        let event = |uid: &str, message: &str| json!({ "metadata": { "uid": uid }, "message": message });
        let before = [event("a", "3 calls of web")];
        assert_eq!(count_repeated(&before, &[event("a", "9 calls of web"), event("b", "3 calls of api")]), 0);
        assert_eq!(count_repeated(&before, &[event("a", "3 calls of web"), event("b", "12 calls of web")]), 1);
    }
}
