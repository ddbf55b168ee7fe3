//! The alerts on flows and on mesh-tracer itself, and their Prometheus rules.

use std::fmt::{self, Write as _};
use tracer_istio::verdict::{Alert, Class, Reason};

/// An alert of Prometheus.
pub(crate) struct AlertRule {
    /// The name must not change, because manifests and runbooks refer to it.
    pub(crate) name: &'static str,
    pub(crate) meaning: &'static str,
    pub(crate) expression: String,
    /// How long the expression must hold before the alert fires.
    duration: &'static str,
    /// `warning` if connections fail, or if flows or facts are missing.
    severity: &'static str,
    /// A template that names what is affected, such as two workloads or a node.
    summary: String,
    /// The section of `docs/reasons.md` that is the alert's runbook.
    anchor: &'static str,
}

const BY_PAIR: &str =
    "source_workload, source_workload_namespace, destination_workload, destination_workload_namespace, reason";
const PAIR_SUMMARY: &str = "{{ $labels.source_workload_namespace }}/{{ $labels.source_workload }} -> \
    {{ $labels.destination_workload_namespace }}/{{ $labels.destination_workload }}: {{ $labels.reason }}";
/// The rejections that clients from the internet cause on every public gateway. An alert on them would never end.
const BY_SCANNERS: &str = "meshtracer_flow_rejections_total{source_workload=\"unknown\",reason=~\"no-route|gateway-wrong-protocol\"} \
    or meshtracer_flow_rejections_total{source_workload=\"unknown\",cause=~\"host-not-served|server-name-unknown|server-name-missing|client-certificate-missing\"}";
const WORKLOAD_SUMMARY: &str = "{{ $labels.workload_namespace }}/{{ $labels.workload }}";
const REASON_LABEL: &str = "{{ $labels.reason }}";

/// Returns the alerts on flows, and then those on mesh-tracer itself.
pub(crate) fn alert_rules() -> impl Iterator<Item = AlertRule> {
    let on_daemon = [
        AlertRule {
            name: "MeshTracerEventsLost",
            meaning: "a node loses kernel events, so some flows are missing or `undetermined`",
            expression: "sum by (instance, kind) (rate(meshtracer_events_total{stage=\"lost\"}[5m])) > 0".into(),
            duration: "5m",
            severity: "warning",
            summary: "{{ $labels.instance }}: {{ $labels.kind }}".into(),
            anchor: "alerts",
        },
        AlertRule {
            name: "MeshTracerFailuresSampled",
            meaning: "a workload has more failures than its budget, so the metrics of failures and rejections are too low for it (see `mesh-tracer why`)",
            expression: "sum by (workload, workload_namespace) (rate(meshtracer_shed_failures_total[5m])) > 0".into(),
            duration: "5m",
            severity: "warning",
            summary: WORKLOAD_SUMMARY.into(),
            anchor: "alerts",
        },
        AlertRule {
            name: "MeshTracerOverBudget",
            meaning: "a workload opens or accepts more connections than its budget, so the metrics of flows are too low for it",
            expression: "sum by (workload, workload_namespace) (rate(meshtracer_shed_sockets_total[5m])) > 0".into(),
            duration: "15m",
            severity: "info",
            summary: WORKLOAD_SUMMARY.into(),
            anchor: "alerts",
        },
        AlertRule {
            name: "MeshTracerFactsMissing",
            meaning: "objects of one kind are missing: the API server does not answer, or does not allow the request (see `mesh-tracer status`)",
            expression: "min by (instance, kind) (meshtracer_facts_synced) == 0".into(),
            duration: "15m",
            severity: "warning",
            summary: "{{ $labels.instance }}: {{ $labels.kind }}".into(),
            anchor: "alerts",
        },
        AlertRule {
            name: "MeshTracerBlind",
            meaning: "the cgroup mount of a daemon lacks pods of its node, so their failed requests are not seen (see `mesh-tracer status`)",
            expression: "max by (instance) (meshtracer_cgroup_blind) == 1".into(),
            duration: "5m",
            severity: "warning",
            summary: "{{ $labels.instance }}".into(),
            anchor: "alerts",
        },
        AlertRule {
            name: "MeshTracerProbeDetached",
            meaning: "a probe of a node is off (`mesh-tracer check` prints the reason and the fix)",
            expression: "min by (instance, probe) (meshtracer_probe_attached) == 0".into(),
            duration: "15m",
            severity: "info",
            summary: "{{ $labels.instance }}: {{ $labels.probe }}".into(),
            anchor: "alerts",
        },
    ];
    Alert::ALL.iter().map(|alert| flow_rule(*alert)).chain(on_daemon)
}

/// Returns a regular expression for the codes of some reasons.
fn reason_pattern(is_member: impl Fn(Reason) -> bool) -> String {
    Reason::ALL.iter().filter(|reason| is_member(**reason)).map(|reason| reason.code()).collect::<Vec<_>>().join("|")
}

fn flow_rule(alert: Alert) -> AlertRule {
    let own = reason_pattern(|reason| reason.alerts().contains(&alert));
    let warning = |meaning, expression| AlertRule {
        name: alert.code(),
        meaning,
        expression,
        duration: "5m",
        severity: "warning",
        summary: PAIR_SUMMARY.into(),
        anchor: REASON_LABEL,
    };
    let with_cause = |rule| AlertRule { summary: [PAIR_SUMMARY, " ({{ $labels.cause }})"].concat(), ..rule };
    match alert {
        // The expression lists the reasons of the other alerts, so that it also fires for an unknown reason.
        Alert::Rejected => with_cause(warning(
            "the mesh rejects or stalls connections between two workloads",
            format!(
                "sum by ({BY_PAIR}, cause) (rate(meshtracer_flow_rejections_total{{reason!~\"{}\"}}[5m])) > 0 \
                 unless on (source_workload, reason, cause) ({BY_SCANNERS})",
                reason_pattern(|reason| reason.class() == Class::Rejected && !reason.alerts().contains(&alert))
            ),
        )),
        // A starting pod refuses the kubelet's probes, and the kubelet reports a probe that keeps failing.
        Alert::Unanswered => warning(
            "connections between two workloads are refused or not answered",
            format!(
                "sum by ({BY_PAIR}) (rate(meshtracer_flow_rejections_total{{reason=~\"{own}\",traffic!=\"probe\"}}[5m])) > 0"
            ),
        ),
        // `unless` leaves out the failures for which an alert on rejected flows already fires.
        Alert::Failed => with_cause(warning(
            "requests between two workloads fail, and not because the application answers with an error",
            format!(
                "sum by ({BY_PAIR}, cause) (rate(meshtracer_failures_total{{reason!=\"application-error\",traffic!=\"probe\"}}[5m])) > 0 \
                 unless on ({BY_PAIR}) rate(meshtracer_flow_rejections_total{{reason!~\"{own}\",traffic!=\"probe\"}}[5m]) > 0 \
                 or sum by ({BY_PAIR}, cause) (rate(meshtracer_flow_rejections_total{{reason=~\"{own}\",traffic!=\"probe\"}}[5m])) > 0"
            ),
        )),
        Alert::Dropped => AlertRule {
            summary: "to {{ $labels.destination_workload_namespace }}/{{ $labels.destination_workload }}: {{ $labels.reason }}".into(),
            anchor: Reason::Dropped.code(),
            ..warning(
                "the kernel drops packets of connections between pods",
                "sum by (reason, destination_workload, destination_workload_namespace) (rate(meshtracer_drops_total{reason!=\"NO_SOCKET\"}[5m])) > 0".into(),
            )
        },
        Alert::Plaintext => AlertRule {
            duration: "15m",
            severity: "info",
            ..warning(
                "connections to pods of the mesh use plaintext, and will fail once the destination is STRICT",
                format!(
                    "sum by ({BY_PAIR}) (rate(meshtracer_flows_total{{reason=~\"{own}\",traffic=\"app\",destination_workload!=\"unknown\"}}[5m]) \
                     or rate(meshtracer_flows_total{{reason=~\"{own}\",traffic=\"app\",destination_service_name!=\"unknown\"}}[5m])) > 0"
                ),
            )
        },
        Alert::Contradictions => AlertRule {
            severity: "info",
            summary: REASON_LABEL.into(),
            anchor: Reason::FactsContradictEvidence.code(),
            ..warning(
                "the evidence from the kernel fits no route of the configuration: the facts are stale, or mesh-tracer has a bug",
                "sum by (reason) (rate(meshtracer_contradictions_total[10m])) > 0".into(),
            )
        },
    }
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
    let AlertRule { name, meaning, expression, duration, severity, summary, anchor } = rule;
    writeln!(yaml, "    - alert: {name}\n      expr: >-\n        {expression}\n      for: {duration}")?;
    writeln!(yaml, "      labels:\n        severity: {severity}")?;
    writeln!(yaml, "      annotations:\n        summary: >-\n          {summary}")?;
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
    use super::*;

    #[test]
    fn an_alert_reports_every_rejection() {
        for reason in Reason::ALL.iter().filter(|reason| reason.class() == Class::Rejected) {
            // `Alert::Dropped` counts the kernel's drops, so it covers only the reason that always has one.
            let has_alert = reason.alerts().iter().any(|alert| *alert != Alert::Dropped || *reason == Reason::Dropped);
            assert!(has_alert, "{reason}");
        }
    }
}
