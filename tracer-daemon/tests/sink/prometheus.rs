//! The metrics, alerts and queries, checked by Prometheus itself (2.42, as in Debian 12).

use crate::metrics::{CONTRACT, filled};
use serde_json::Value;
use std::fs;
use std::io::Write;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use tracer_daemon::lifecycle::{Readiness, Shutdown};
use tracer_daemon::server::http::HttpState;
use tracer_daemon::sink::metrics::ExpositionFormat;
use tracer_lab::prometheus::{Prometheus, locate_program};
use tracer_program::http_listener::HttpListener;

pub(crate) fn promtool(args: &[&str], folder: &Path, input: &str) -> String {
    let mut promtool = Command::new(locate_program("promtool").unwrap());
    promtool.args(args).current_dir(folder).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = promtool.spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "promtool {args:?}: {text}");
    text
}

/// Returns the `spec` of the PrometheusRule, and writes it to `rules.json` for Prometheus.
pub(crate) fn rules(folder: &Path) -> Value {
    let shipped = Path::new(env!("CARGO_MANIFEST_DIR")).join("../manifests/components/prometheus-operator/rules.yaml");
    let rule: Value = serde_saphyr::from_str(&fs::read_to_string(shipped).unwrap()).unwrap();
    fs::write(folder.join("rules.json"), rule["spec"].to_string()).unwrap();
    rule["spec"].clone()
}

#[test]
fn promtool_accepts_the_metrics() {
    let folder = tempfile::tempdir().unwrap();
    let output = promtool(&["check", "metrics"], folder.path(), &filled().encode(ExpositionFormat::Classic).unwrap());
    assert_eq!(output, "");
}

#[test]
fn each_alert_fires_and_has_a_test() {
    let folder = tempfile::tempdir().unwrap();
    let rules = rules(folder.path());
    promtool(&["check", "rules", "rules.json"], folder.path(), "");
    let tests = include_str!("alerts.test.yaml");
    fs::write(folder.path().join("tests.yaml"), tests).unwrap();
    promtool(&["test", "rules", "tests.yaml"], folder.path(), "");
    for rule in rules["groups"][0]["rules"].as_array().unwrap() {
        let name = rule["alert"].as_str().or(rule["record"].as_str()).unwrap();
        let has_case = crate::alerts::CASES.contains(&format!(" {} ", name.trim_start_matches("MeshTracer")));
        assert!(tests.contains(&format!(": {name}\n")) || has_case, "{name} has no test");
        // An alert for a metric that does not exist would never fire.
        let words = rule["expr"].as_str().unwrap().split(|c: char| !(c.is_alphanumeric() || c == '_'));
        for metric in words.filter(|word| word.starts_with("meshtracer_")) {
            assert!(CONTRACT.lines().any(|line| line.split(' ').next() == Some(metric)), "{name} uses {metric}");
        }
    }
}

/// Checks every query of `docs/metrics.md` that joins the metrics of mesh-tracer and Istio.
#[test]
fn documented_joins_with_istio_metrics_are_right() {
    let folder = tempfile::tempdir().unwrap();
    let tests = include_str!("joins.test.yaml");
    fs::write(folder.path().join("tests.yaml"), tests).unwrap();
    promtool(&["test", "rules", "tests.yaml"], folder.path(), "");
    let page = include_str!("../../../docs/metrics.md");
    let shown: Vec<&str> = page.split("```promql\n").skip(1).map(|rest| rest.split("\n```").next().unwrap()).collect();
    assert!(shown.len() >= 3, "{shown:?}");
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let tested = words(tests);
    for query in shown {
        assert!(tested.contains(&words(query)), "docs/metrics.md has a query without a test: {query}");
    }
}

#[tokio::test]
async fn a_real_prometheus_reads_every_family() {
    let (_shutdown, stop) = Shutdown::new();
    let listener = HttpListener::bind(SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
    let at = listener.address().unwrap();
    let state = HttpState { metrics: filled(), ready: Readiness::new(), live: Arc::new(|| true) };
    tokio::spawn(state.serve(listener, stop));
    tokio::task::spawn_blocking(move || {
        let folder = tempfile::tempdir().unwrap();
        assert!(rules(folder.path())["groups"].is_array());
        let prometheus = Prometheus::start("mesh-tracer", at, Some(Path::new("rules.json")), folder.path()).unwrap();
        let answered = |query: &str| prometheus.wait_for_result(query).unwrap();
        assert_eq!(answered("up == 1").len(), 1);
        for family in CONTRACT.lines().filter_map(|line| line.split(' ').next()).filter(|name| !name.is_empty()) {
            let name = if family.ends_with("_seconds") && family.contains("connect") {
                format!("{family}_count")
            } else {
                family.to_owned()
            };
            assert!(!answered(&name).is_empty(), "{name}");
        }
        // Every query of the dashboard must have a result. The test replaces the dashboard's two variables, as Grafana
        // would.
        let dashboard = serde_json::from_str(include_str!("../../../manifests/dashboard/mesh-tracer.json")).unwrap();
        let mut queries = find_queries(&dashboard);
        // One panel asks the log store, whose fields begin with `mesh_tracer.`.
        queries.retain(|query| !query.starts_with("mesh_tracer."));
        assert!(queries.len() > 10, "{queries:?}");
        for query in queries {
            let query = query.replace("$__rate_interval", "1m").replace("$namespace", ".*");
            assert!(!answered(&query).is_empty(), "{query}");
        }
        for record in ["meshtracer:flows:rate5m", "meshtracer:flow_rejections:rate5m"] {
            assert!(!answered(record).is_empty(), "{record}");
        }
        let rejected = answered("meshtracer_flow_rejections_total");
        assert_eq!(rejected[0]["metric"]["job"], "mesh-tracer");
        assert_eq!(rejected[0]["value"][1], "1");
    })
    .await
    .unwrap();
}

/// Returns the queries of all panels in a part of a dashboard.
fn find_queries(part: &Value) -> Vec<&str> {
    match part {
        Value::Object(fields) => {
            part["expr"].as_str().into_iter().chain(fields.values().flat_map(find_queries)).collect()
        }
        Value::Array(items) => items.iter().flat_map(find_queries).collect(),
        _ => Vec::new(),
    }
}
