//! Runs the cases of `alerts.txt` in promtool. Each case checks all alerts, so it also shows which ones stay quiet.

use crate::prometheus::{promtool, rules};
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(crate) const CASES: &str = include_str!("alerts.txt");

/// Parses words of the forms `CLIENT>WORKLOAD>SERVICE` and `LABEL=VALUE`.
pub(crate) fn parse_labels<'a>(words: impl Iterator<Item = &'a str>) -> BTreeMap<&'a str, &'a str> {
    let ends = [
        ["source_workload", "source_workload_namespace"],
        ["destination_workload", "destination_workload_namespace"],
        ["destination_service_name", "destination_service_namespace"],
    ];
    let mut labels = BTreeMap::from([("job", "mesh-tracer"), ("instance", "n1")]);
    for word in words {
        if let Some((label, value)) = word.split_once('=') {
            labels.insert(label, value);
            continue;
        }
        let reporter = if word.starts_with('?') { "destination" } else { "source" };
        labels.extend([("reporter", reporter), ("traffic", "app"), ("cause", "unknown")]);
        for (end, name) in ends.into_iter().zip(word.split('>')) {
            labels.extend(end.into_iter().zip(if name == "?" { ["unknown"; 2] } else { [name, "shop"] }));
        }
    }
    labels
}

fn parse_series(line: &str) -> Value {
    let (series, values) = line.split_once(" : ").unwrap();
    let mut words = series.split(' ');
    let name = words.next().unwrap();
    let is_full_name = ["up", "kube_", "meshtracer_"].iter().any(|prefix| name.starts_with(prefix));
    let name = if is_full_name { name.to_owned() } else { format!("meshtracer_{name}_total") };
    let labels: Vec<_> = parse_labels(words).iter().map(|(label, value)| format!("{label}={value:?}")).collect();
    json!({ "series": format!("{name}{{{}}}", labels.join(",")), "values": values })
}

fn parse_check(title: &str, line: &str) -> Value {
    let words: Vec<_> = line.split(' ').collect();
    let window = if words[0] == "until" { "1d" } else { "1s" };
    let samples = words[2..].chunks(2).map(|pair| {
        let labels = format!(r#"{{alertname="MeshTracer{}"}}"#, pair[0]);
        json!({ "labels": labels, "value": pair[1].parse::<u32>().unwrap() })
    });
    // promtool prints the query of a failed check, so the title is a comment in it.
    let query = format!(r#"count by (alertname) (count_over_time(ALERTS{{alertstate="firing"}}[{window}])) {title}"#);
    json!({ "expr": query, "eval_time": format!("{}m", words[1]), "exp_samples": samples.collect::<Vec<_>>() })
}

fn parse_case(case: &str) -> Value {
    let (title, rows) = case.split_once('\n').unwrap();
    let (mut series, checks): (Vec<_>, Vec<_>) = rows.lines().partition(|line| line.contains(" : "));
    if !rows.contains("meshtracer_build_info") {
        series.push("meshtracer_build_info : 1x200");
    }
    let series: Vec<_> = series.into_iter().map(parse_series).collect();
    let checks: Vec<_> = checks.into_iter().map(|line| parse_check(title, line)).collect();
    json!({ "interval": "1m", "input_series": series, "promql_expr_test": checks })
}

#[test]
fn outages_alert_and_ordinary_days_are_quiet() {
    let folder = tempfile::tempdir().unwrap();
    rules(folder.path());
    let cases: Vec<_> = CASES.split("\n\n").skip(1).map(parse_case).collect();
    let tests = json!({ "rule_files": ["rules.json"], "evaluation_interval": "30s", "tests": cases });
    std::fs::write(folder.path().join("tests.json"), tests.to_string()).unwrap();
    promtool(&["test", "rules", "tests.json"], folder.path(), "");
}
