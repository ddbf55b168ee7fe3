//! Generates the Grafana dashboard from the table `ROWS`. A system test runs each query on a real Prometheus, to check
//! that every panel shows data.
//!
//! Users can click on a series of flows, rejections or failures. If the series has one of the labels in `FLOW_LABELS`,
//! Grafana offers a link to the matching records in VictoriaLogs. If the series has the label `reason`, a second link
//! leads to the explanation of this reason.

use serde_json::{Value, json};

pub(crate) const PATH: &str = "manifests/dashboard/mesh-tracer.json";

/// One panel of the dashboard. `unit` is the name of a unit in Grafana.
struct Panel {
    title: &'static str,
    about: &'static str,
    unit: &'static str,
    legend: &'static str,
    query: &'static str,
}

const fn panel(
    title: &'static str,
    about: &'static str,
    unit: &'static str,
    legend: &'static str,
    query: &'static str,
) -> Panel {
    Panel { title, about, unit, legend, query }
}

/// The beginnings of the PromQL expressions that `Panel::expression` rewrites. Unchanged, they would count a flow
/// twice, because both the client's node and the server's node report it.
const COUNTED_BY_BOTH_NODES: [&str; 2] = ["rate(meshtracer_flows_total{", "rate(meshtracer_flow_rejections_total{"];

impl Panel {
    /// Returns the query, changed so that it counts each flow only once: on the client's node. If the client is not a
    /// known pod, the flow is counted on the server's node instead.
    ///
    /// The panels show only flows to the namespace that the user selects (`$namespace`). They filter by the label
    /// `destination_workload_namespace`. But this label is `unknown` if the client's node knows only the destination's
    /// Service, and not its pod. So the returned query also accepts flows whose `destination_service_namespace` is the
    /// selected namespace.
    fn expression(&self) -> String {
        const END: &str = "}[$__rate_interval])";
        COUNTED_BY_BOTH_NODES.iter().fold(self.query.to_owned(), |query, rate| {
            let mut parts = query.split(rate);
            let start = parts.next().unwrap_or_default().to_owned();
            parts.fold(start, |query, part| {
                let (labels, rest) = part.split_once(END).expect("each rate in `ROWS` is over `$__rate_interval`");
                let by_service = labels.replace("destination_workload_namespace", "destination_service_namespace");
                format!(
                    r#"{query}({rate}reporter="source",{labels}{END} or {rate}reporter="source",{by_service}{END} or {rate}reporter="destination",source_workload="unknown",{labels}{END}){rest}"#
                )
            })
        })
    }
}

const PAIR: &str =
    "{{source_workload_namespace}}/{{source_workload}} -> {{destination_workload_namespace}}/{{destination_workload}}";

/// The legend of failures. They are not reduced to one node's report, because each node sees failures that the other
/// cannot see.
const PAIR_AT_REPORTER: &str = "{{source_workload_namespace}}/{{source_workload}} -> \
    {{destination_workload_namespace}}/{{destination_workload}} (Service {{destination_service_name}}), at the {{reporter}}";

/// The rows, each with a title and its panels.
const ROWS: [(&str, &[Panel]); 6] = [
    (
        "Flows",
        &[
            panel(
                "Flows by class",
                "Connections by verdict, without health checks and scrapes.",
                "cps",
                "{{class}}",
                r#"sum by (class) (rate(meshtracer_flows_total{traffic="app",destination_workload_namespace=~"$namespace"}[$__rate_interval]))"#,
            ),
            panel(
                "Rejected, by reason and cause",
                "Click on a series to see its flows and the runbook.",
                "cps",
                "{{reason}} ({{cause}})",
                r#"sum by (reason, cause) (rate(meshtracer_flow_rejections_total{destination_workload_namespace=~"$namespace"}[$__rate_interval]))"#,
            ),
            panel(
                "Secured by mutual TLS",
                "Share of the applications' flows.",
                "percentunit",
                "mutual TLS",
                r#"sum(rate(meshtracer_flows_total{traffic="app",connection_security_policy="mutual_tls",destination_workload_namespace=~"$namespace"}[$__rate_interval])) / sum(rate(meshtracer_flows_total{traffic="app",destination_workload_namespace=~"$namespace"}[$__rate_interval])) or vector(0)"#,
            ),
        ],
    ),
    (
        "Failed requests",
        &[
            panel(
                "Failed, by reason and response flag",
                "The client's node (source) and the server's node (destination) can both count a request, each with the reason that it can see.",
                "reqps",
                "{{reason}} ({{cause}}) {{response_flags}}, at the {{reporter}}",
                r#"sum by (reporter, reason, cause, response_flags) (rate(meshtracer_failures_total{reason!="application-error",traffic!="probe",destination_workload_namespace=~"$namespace"}[$__rate_interval]) or rate(meshtracer_failures_total{reason!="application-error",traffic!="probe",destination_service_namespace=~"$namespace"}[$__rate_interval]))"#,
            ),
            panel(
                "Pairs with the most failures",
                "`mesh-tracer why NAMESPACE/WORKLOAD` shows how to fix them.",
                "reqps",
                PAIR_AT_REPORTER,
                r#"topk(10, sum by (reporter, source_workload, source_workload_namespace, destination_workload, destination_workload_namespace, destination_service_name) (rate(meshtracer_failures_total{reason!="application-error",traffic!="probe",destination_workload_namespace=~"$namespace"}[$__rate_interval]) or rate(meshtracer_failures_total{reason!="application-error",traffic!="probe",destination_service_namespace=~"$namespace"}[$__rate_interval])))"#,
            ),
            panel(
                "Errors of applications",
                "The mesh delivered these requests, and the application answered with an error.",
                "reqps",
                PAIR_AT_REPORTER,
                r#"topk(10, sum by (reporter, source_workload, source_workload_namespace, destination_workload, destination_workload_namespace, destination_service_name) (rate(meshtracer_failures_total{reason="application-error",traffic!="probe",destination_workload_namespace=~"$namespace"}[$__rate_interval]) or rate(meshtracer_failures_total{reason="application-error",traffic!="probe",destination_service_namespace=~"$namespace"}[$__rate_interval])))"#,
            ),
        ],
    ),
    (
        "Workloads",
        &[
            panel(
                "Most rejected pairs",
                "`mesh-tracer why NAMESPACE/WORKLOAD` shows how to fix them.",
                "cps",
                PAIR,
                r#"topk(10, sum by (source_workload, source_workload_namespace, destination_workload, destination_workload_namespace) (rate(meshtracer_flow_rejections_total{destination_workload_namespace=~"$namespace"}[$__rate_interval])))"#,
            ),
            panel(
                "Headless fallback and opaque TCP",
                "Calls without HTTP routing: no retries, no HTTP metrics, no policies by path.",
                "cps",
                PAIR,
                r#"topk(10, sum by (source_workload, source_workload_namespace, destination_workload, destination_workload_namespace) (rate(meshtracer_flows_total{class=~"headless-fallback|opaque-tcp",destination_workload_namespace=~"$namespace"}[$__rate_interval])))"#,
            ),
            panel(
                "Open flows",
                "Flows with a verdict that are still open. If the pods are on two nodes, both nodes count the flow.",
                "short",
                "{{class}}",
                "sum by (class) (meshtracer_open_flows)",
            ),
        ],
    ),
    (
        "Kernel",
        &[
            panel(
                "Time to connect, 99th percentile",
                "From SYN_SENT to ESTABLISHED.",
                "s",
                "{{class}}",
                "histogram_quantile(0.99, sum by (class, le) (rate(meshtracer_connect_duration_seconds_bucket[$__rate_interval])))",
            ),
            panel(
                "Packets dropped",
                "By the kernel's drop reason.",
                "pps",
                "{{reason}}",
                r#"sum by (reason) (rate(meshtracer_drops_total{destination_workload_namespace=~"$namespace"}[$__rate_interval]))"#,
            ),
            panel(
                "Resets",
                "These are symptoms. The panels above show the causes.",
                "cps",
                "resets, {{direction}} on the {{leg}} leg",
                "sum by (direction, leg) (rate(meshtracer_resets_total[$__rate_interval]))",
            ),
        ],
    ),
    (
        "Past the budget",
        &[
            panel(
                "Sockets that were only counted",
                "The panels of flows lack at most this many flows of these workloads.",
                "cps",
                "{{workload_namespace}}/{{workload}} {{kind}}",
                r#"sum by (workload_namespace, workload, kind) (rate(meshtracer_shed_sockets_total{workload_namespace=~"$namespace"}[$__rate_interval]))"#,
            ),
            panel(
                "Failures that were only counted",
                "The panels of failures and rejections have only a sample for these workloads.",
                "cps",
                "{{workload_namespace}}/{{workload}} {{kind}}",
                r#"sum by (workload_namespace, workload, kind) (rate(meshtracer_shed_failures_total{workload_namespace=~"$namespace"}[$__rate_interval]))"#,
            ),
        ],
    ),
    (
        "mesh-tracer itself",
        &[
            panel(
                "Kernel events lost",
                "Some flows of this time may be missing or undetermined.",
                "cps",
                "{{instance}} {{kind}}",
                r#"sum by (instance, kind) (rate(meshtracer_events_total{stage="lost"}[$__rate_interval]))"#,
            ),
            panel(
                "Facts not synced",
                "Kinds of objects that are incomplete on some node. Verdicts that depend on them are undetermined.",
                "short",
                "{{kind}}",
                "sum by (kind) (1 - meshtracer_facts_synced)",
            ),
            panel(
                "Facts that contradict evidence",
                "The facts are stale, or mesh-tracer has a bug.",
                "cps",
                "{{reason}}",
                "sum by (reason) (rate(meshtracer_contradictions_total[$__rate_interval]))",
            ),
        ],
    ),
];

const COLUMNS: u32 = 24;
const HEIGHT: u32 = 8;

/// Labels of the metrics, each with the matching attribute of exported flows. The link from a series to its flows
/// filters by these attributes. In some series, a label has the placeholder `unknown` or `other` instead of a real
/// name. The link of such a series finds no flows.
const FLOW_LABELS: [(&str, &str); 6] = [
    ("class", "mesh_tracer.class"),
    ("reason", "mesh_tracer.reason"),
    ("source_workload_namespace", "mesh_tracer.source.namespace"),
    ("source_workload", "mesh_tracer.source.workload"),
    ("destination_workload_namespace", "mesh_tracer.destination.namespace"),
    ("destination_workload", "mesh_tracer.destination.workload"),
];

/// The query for the table of rejected flows.
const REJECTED_FLOWS: &str = r#"mesh_tracer.class:="rejected" mesh_tracer.destination.namespace:~"^($namespace)$"
| format "<mesh_tracer.source.namespace>/<mesh_tracer.source.workload> (<source.address>)" as client
| format "<mesh_tracer.destination.namespace>/<mesh_tracer.destination.workload> (<destination.address>:<destination.port>)" as server
| fields _time, client, server, mesh_tracer.reason, mesh_tracer.cause, mesh_tracer.flow.id
| rename mesh_tracer.reason as reason, mesh_tracer.cause as cause, mesh_tracer.flow.id as id"#;

/// Grafana's plugin for VictoriaLogs.
const LOGS_PLUGIN: &str = "victoriametrics-logs-datasource";

/// Returns the links that Grafana offers when a user clicks on a series of this panel. One link shows the flows that
/// the series counts. The other link explains the series' `reason`.
fn series_links(panel: &Panel) -> Vec<Value> {
    let has_label = |label: &str| panel.legend.contains(&format!("{{{{{label}}}}}"));
    let mut links = Vec::new();
    let has_failures = panel.query.contains("meshtracer_failures");
    if has_failures || panel.query.contains("meshtracer_flow") {
        let labels = FLOW_LABELS.iter().filter(|(label, _)| has_label(label));
        let filters = labels.map(|(label, attribute)| format!(r#"{attribute}:="${{__field.labels.{label}}}""#));
        let mut filters: Vec<_> = filters.collect();
        if !filters.is_empty() {
            // The panel's query has filters of its own. Repeat them in the link, so that the link shows only flows that
            // the panel counts.
            filters.push(r#"mesh_tracer.destination.namespace:~"^(${namespace})$""#.to_owned());
            if panel.query.contains(r#"traffic="app""#) {
                filters.push(r#"mesh_tracer.traffic:="app""#.to_owned());
            }
            if panel.query.contains(r#"reason="application-error""#) {
                filters.push(r#"mesh_tracer.symptom:="application-error""#.to_owned());
            } else if has_failures {
                filters.push(r#"mesh_tracer.class:="rejected" mesh_tracer.failure.count:*"#.to_owned());
            } else {
                // A failure is no flow, so it lacks this attribute.
                filters.push("mesh_tracer.flow.count:*".to_owned());
            }
            if panel.query.contains("meshtracer_flow_rejections") {
                filters.push(r#"mesh_tracer.class:="rejected""#.to_owned());
            }
            if let Some((_, classes)) = panel.query.split_once(r#"{class=~""#)
                && let Some((classes, _)) = classes.split_once('"')
            {
                filters.push(format!(r#"mesh_tracer.class:~"^({classes})$""#));
            }
            links.push(json!({ "title": "Show these flows", "url": explore_url(&filters.join(" ")) }));
        }
        if has_label("reason") {
            links.push(json!({ "title": "Explain the reason", "url": "${runbook}#${__field.labels.reason}" }));
        }
    }
    links
}

/// Returns the URL of Grafana's page Explore, with this query and the time range of the dashboard.
fn explore_url(query: &str) -> String {
    let panes = json!({ "flows": {
        "datasource": "${logs}",
        "queries": [{
            "refId": "A",
            "datasource": { "type": LOGS_PLUGIN, "uid": "${logs}" },
            "queryType": "instant",
            "expr": query,
        }],
        "range": { "from": "${__from}", "to": "${__to}" },
    } });
    format!("/explore?schemaVersion=1&panes={}", encode_url(&panes.to_string()))
}

/// Percent-encodes a text for a URL. Leaves variables such as `${logs}` unchanged, so that Grafana can replace them.
fn encode_url(text: &str) -> String {
    let encode = |text: &str| {
        text.bytes().fold(String::new(), |url, byte| match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'.' | b'_' | b'-' => url + &char::from(byte).to_string(),
            _ => format!("{url}%{byte:02X}"),
        })
    };
    let mut parts = text.split("${");
    let start = encode(parts.next().unwrap_or_default());
    parts.fold(start, |url, part| {
        let (variable, rest) = part.split_once('}').expect("each variable has a closing brace");
        format!("{url}${{{variable}}}{}", encode(rest))
    })
}

/// Returns a collapsed row with a table of rejected flows. Grafana queries VictoriaLogs only when a user opens the row.
fn rejected_flows(id: usize, y: u32) -> Value {
    let table = json!({
        "id": id + 1,
        "type": "table",
        "title": "Rejected flows",
        "description": "`mesh-tracer run` exports them by OpenTelemetry.",
        "datasource": { "type": LOGS_PLUGIN, "uid": "${logs}" },
        "gridPos": { "x": 0, "y": y + 1, "w": COLUMNS, "h": 2 * HEIGHT },
        "fieldConfig": { "defaults": {}, "overrides": [{
            "matcher": { "id": "byName", "options": "reason" },
            "properties": [{
                "id": "links",
                "value": [{ "title": "Explain the reason", "url": "${runbook}#${__value.text}" }],
            }],
        }] },
        "targets": [{ "refId": "A", "queryType": "instant", "expr": REJECTED_FLOWS }],
        "transformations": [{
            "id": "extractFields",
            "options": { "source": "labels", "format": "json", "keepTime": true, "replace": true },
        }],
    });
    let at = json!({ "x": 0, "y": y, "w": COLUMNS, "h": 1 });
    let title = "Rejected flows in VictoriaLogs";
    json!({ "id": id, "type": "row", "title": title, "collapsed": true, "gridPos": at, "panels": [table] })
}

fn dashboard() -> Value {
    let mut panels = Vec::new();
    let mut y = 0;
    for (row, row_panels) in ROWS {
        let at = json!({ "x": 0, "y": y, "w": COLUMNS, "h": 1 });
        panels.push(json!({ "id": panels.len() + 1, "type": "row", "title": row, "gridPos": at, "panels": [] }));
        let width = COLUMNS / u32::try_from(row_panels.len()).expect("a row has only a few panels");
        for (x, panel) in (0..).zip(row_panels) {
            let Panel { title, about, unit, legend, query: _ } = panel;
            panels.push(json!({
                "id": panels.len() + 1,
                "type": "timeseries",
                "title": title,
                "description": about,
                "datasource": { "type": "prometheus", "uid": "${datasource}" },
                "gridPos": { "x": x * width, "y": y + 1, "w": width, "h": HEIGHT },
                "fieldConfig": { "defaults": { "unit": unit, "min": 0, "links": series_links(panel) }, "overrides": [] },
                "targets": [{ "refId": "A", "expr": panel.expression(), "legendFormat": legend }],
            }));
        }
        y += 1 + HEIGHT;
    }
    panels.push(rejected_flows(panels.len() + 1, y));
    json!({
        "uid": "mesh-tracer",
        "title": "mesh-tracer",
        "tags": ["istio", "mesh-tracer"],
        "schemaVersion": 39,
        "editable": true,
        "refresh": "30s",
        "time": { "from": "now-1h", "to": "now" },
        "templating": { "list": [
            { "name": "datasource", "label": "Prometheus", "type": "datasource", "query": "prometheus" },
            {
                "name": "namespace",
                "label": "Destination namespace",
                "type": "query",
                "datasource": { "type": "prometheus", "uid": "${datasource}" },
                "query": "label_values(meshtracer_flows_total, destination_workload_namespace)",
                "includeAll": true,
                "allValue": ".*",
                "current": { "text": "All", "value": "$__all" },
                "refresh": 2,
            },
            { "name": "logs", "label": "VictoriaLogs", "type": "datasource", "query": LOGS_PLUGIN },
            {
                "name": "runbook",
                "label": "Runbook",
                "type": "textbox",
                "query": "https://github.com/OWNER/mesh-tracer/blob/main/docs/reasons.md",
            },
        ] },
        "panels": panels,
    })
}

pub(crate) fn dashboard_json() -> String {
    format!("{:#}\n", dashboard())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::path::Path;

    #[test]
    fn the_shipped_dashboard_is_up_to_date() {
        let shipped = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(PATH)).unwrap();
        assert!(shipped == dashboard_json(), "{PATH} differs from the table `ROWS`; run `cargo xtask generate`");
    }
}
