//! The alerts on flows and on mesh-tracer itself, and their Prometheus rules.

mod calls;
mod templates;

use std::fmt::{self, Write as _};

/// An alert of Prometheus.
pub(crate) struct AlertRule {
    /// The name must not change, because manifests and runbooks refer to it.
    pub(crate) name: &'static str,
    pub(crate) meaning: &'static str,
    expression: String,
    /// How long the expression must hold before the alert fires.
    duration: &'static str,
    /// `warning` if connections fail, or if flows or facts are missing.
    severity: &'static str,
    /// A template that names what is affected, such as two workloads or a node.
    summary: String,
    /// The section of `docs/reasons.md` that is the alert's runbook.
    anchor: &'static str,
    /// A template for the command that explains the calls. Only alerts on calls have one.
    why: Option<String>,
}

impl AlertRule {
    fn warning(
        name: &'static str,
        meaning: &'static str,
        expression: impl Into<String>,
        summary: impl Into<String>,
    ) -> Self {
        let (expression, summary) = (expression.into(), summary.into());
        Self { name, meaning, expression, duration: "5m", severity: "warning", summary, anchor: "alerts", why: None }
    }

    fn into_info(self) -> Self {
        Self { duration: "15m", severity: "info", ..self }
    }
}

/// Returns the alerts on flows, and then those on mesh-tracer itself.
pub(crate) fn alert_rules() -> impl Iterator<Item = AlertRule> {
    let on_daemon = [
        // A deleted node and a deleted daemon both lose their target. Only kube-state-metrics shows the difference.
        AlertRule::warning(
            "MeshTracerDaemonMissing",
            "a daemon does not run or cannot be scraped, so the failures of its node raise no alert",
            "count by (instance) (up{job=~\"(.*/)?mesh-tracer\"} == 0 or last_over_time(meshtracer_build_info[1d]) \
             and on (job, instance) up == 0 \
             or last_over_time(meshtracer_build_info[1d]) \
             and on (instance) label_join(count by (node) (kube_node_info), \"instance\", \"\", \"node\")) \
             unless on (instance) meshtracer_build_info or absent(meshtracer_build_info)",
            "{{ or $labels.instance \"all nodes\" }}",
        ),
        AlertRule::warning(
            "MeshTracerDaemonBehind",
            "a daemon is behind the kernel's events for most of the time, so its answers and metrics are late",
            "max by (instance) (quantile_over_time(0.5, meshtracer_behind_seconds[5m])) > 0",
            "{{ $labels.instance }}",
        ),
        // A single loss in a journal alerts. A slow reader of the socket loses only its own copy.
        AlertRule::warning(
            "MeshTracerRecordsLost",
            "a journal or the export of a node loses records, so later answers lack them (see `mesh-tracer status`)",
            "sum by (instance, sink) (rate(meshtracer_records_lost_total{sink=~\"journal|failure-journal\"}[15m]) \
             or rate(meshtracer_records_lost_total{sink=\"otlp\"}[5m])) > 0",
            "{{ $labels.instance }}: {{ $labels.sink }}",
        ),
        AlertRule::warning(
            "MeshTracerEventsLost",
            "a node loses kernel events, so some flows are missing or `undetermined`",
            "sum by (instance, kind) (rate(meshtracer_events_total{stage=\"lost\"}[5m])) > 0",
            "{{ $labels.instance }}: {{ $labels.kind }}",
        ),
        AlertRule::warning(
            "MeshTracerFailuresSampled",
            "a workload has more failures than its budget, so the metrics of failures and rejections are too low for it (see `mesh-tracer why`)",
            "sum by (workload, workload_namespace) (rate(meshtracer_shed_failures_total{kind!=\"unread\"}[5m])) > 0",
            templates::name_workload(),
        ),
        AlertRule::warning(
            "MeshTracerOverBudget",
            "a workload has more connections or HTTP/2 answers than its budget, so its metrics can be too low",
            "sum by (workload, workload_namespace) (rate(meshtracer_shed_sockets_total[5m]) or rate(meshtracer_shed_failures_total{kind=\"unread\"}[5m])) > 0",
            templates::name_workload(),
        )
        .into_info(),
        AlertRule {
            duration: "15m",
            ..AlertRule::warning(
                "MeshTracerFactsMissing",
                "objects of one kind are missing: the API server does not answer, or does not allow the request (see `mesh-tracer status`)",
                "min by (instance, kind) (meshtracer_facts_synced) == 0",
                "{{ $labels.instance }}: {{ $labels.kind }}",
            )
        },
        AlertRule::warning(
            "MeshTracerBlind",
            "the cgroup mount of a daemon lacks pods of its node, so their failed requests are not seen (see `mesh-tracer status`)",
            "max by (instance) (meshtracer_cgroup_blind) == 1",
            "{{ $labels.instance }}",
        ),
        AlertRule::warning(
            "MeshTracerProbeDetached",
            "a probe of a node is off (`mesh-tracer check` prints the reason and the fix)",
            "min by (instance, probe) (meshtracer_probe_attached) == 0",
            "{{ $labels.instance }}: {{ $labels.probe }}",
        )
        .into_info(),
    ];
    calls::call_rules().chain(on_daemon)
}

/// Returns the recording rules and alerts as a PrometheusRule of the Prometheus operator. Its `spec` is also a valid
/// rule file for plain Prometheus.
pub(crate) fn prometheus_rules() -> String {
    let mut yaml = PREFACE.to_owned();
    let recorded = RECORDING_RULES.iter().try_for_each(|(name, expression)| {
        writeln!(yaml, "    - record: {name}\n      expr: >-\n        {expression}")
    });
    let written = recorded.and_then(|()| alert_rules().try_for_each(|rule| write_alert(&mut yaml, rule)));
    written.expect("writing to a String cannot fail");
    yaml
}

/// Rates for each pair of workloads. A connection is reported by the client's node and by the server's node. To avoid
/// counting it twice, the rules use only the report of the client's node. If the client is not a known pod, the rules
/// count the report of the server's node instead.
///
/// The results have fewer series than the original metrics, which suits long retention and dashboards over many
/// clusters.
const RECORDING_RULES: [(&str, &str); 2] = [
    (
        "meshtracer:flows:rate5m",
        "sum by (source_workload, source_workload_namespace, destination_workload, destination_workload_namespace, \
         destination_service_name, destination_service_namespace, class, reason) \
         (rate(meshtracer_flows_total{reporter=\"source\",traffic=\"app\"}[5m]) \
         or rate(meshtracer_flows_total{reporter=\"destination\",source_workload=\"unknown\",traffic=\"app\"}[5m]))",
    ),
    (
        "meshtracer:flow_rejections:rate5m",
        "sum by (source_workload, source_workload_namespace, destination_workload, destination_workload_namespace, \
         destination_service_name, destination_service_namespace, reason, cause) \
         (rate(meshtracer_flow_rejections_total{reporter=\"source\"}[5m]) \
         or rate(meshtracer_flow_rejections_total{reporter=\"destination\",source_workload=\"unknown\"}[5m]))",
    ),
];

fn write_alert(yaml: &mut String, rule: AlertRule) -> fmt::Result {
    let AlertRule { name, meaning, expression, duration, severity, summary, anchor, why } = rule;
    writeln!(yaml, "    - alert: {name}\n      expr: >-\n        {expression}\n      for: {duration}")?;
    writeln!(yaml, "      labels:\n        severity: {severity}")?;
    if why.is_some() {
        writeln!(yaml, "        subject: >-\n          {}", templates::name_subject())?;
    }
    writeln!(yaml, "      annotations:\n        summary: >-\n          {summary}")?;
    if let Some(why) = why {
        writeln!(yaml, "        why: >-\n          {why}")?;
    }
    writeln!(yaml, "        description: >-\n          {}", to_sentence(meaning))?;
    writeln!(yaml, "        runbook: >-\n          docs/reasons.md#{anchor}")
}

fn to_sentence(text: &str) -> String {
    let mut chars = text.chars();
    let first = chars.next().into_iter().flat_map(char::to_uppercase);
    first.chain(chars).chain(['.']).collect()
}

const PREFACE: &str = "\
# Generated by `cargo xtask generate` from crates/tracer-codegen/src/alerts.rs. Do not edit.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: mesh-tracer
  namespace: mesh-tracer
spec:
  groups:
  - name: mesh-tracer
    rules:
";

#[cfg(test)]
mod tests {
    use tracer_istio::verdict::{Alert, Class, Reason};

    #[test]
    fn an_alert_reports_every_rejection() {
        for reason in Reason::ALL.iter().filter(|reason| reason.class() == Class::Rejected) {
            // `Alert::Dropped` counts the kernel's drops, so it covers only the reason that always has one.
            let has_alert = reason.alerts().iter().any(|alert| *alert != Alert::Dropped || *reason == Reason::Dropped);
            assert!(has_alert, "{reason}");
        }
    }
}
