//! The alerts on flows and on mesh-tracer itself, and their Prometheus rules.

use std::fmt::{self, Write as _};

/// Returns the reasons that `Alert::Failed` reports even if they arrive as rejected flows, as a regular expression.
macro_rules! request_reasons {
    () => {
        "keep-alive-race|server-terminating|server-crashed|listener-drained|circuit-breaker-open|route-timeout|\
         proxy-idle-timeout|mesh-handshake-failed|connection-state-lost|packets-lost"
    };
}

/// An alert. Its name must not change, because manifests and runbooks refer to it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Alert {
    Rejected,
    Unanswered,
    Failed,
    Dropped,
    Plaintext,
    Contradictions,
    Lost,
    Unsynced,
    Detached,
}

impl Alert {
    pub(crate) const ALL: [Alert; 9] = [
        Alert::Rejected,
        Alert::Unanswered,
        Alert::Failed,
        Alert::Dropped,
        Alert::Plaintext,
        Alert::Contradictions,
        Alert::Lost,
        Alert::Unsynced,
        Alert::Detached,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Alert::Rejected => "MeshTracerFlowsRejected",
            Alert::Unanswered => "MeshTracerFlowsUnanswered",
            Alert::Failed => "MeshTracerRequestsFailed",
            Alert::Dropped => "MeshTracerPacketsDropped",
            Alert::Plaintext => "MeshTracerPlaintextInMesh",
            Alert::Contradictions => "MeshTracerFactsContradictEvidence",
            Alert::Lost => "MeshTracerEventsLost",
            Alert::Unsynced => "MeshTracerFactsMissing",
            Alert::Detached => "MeshTracerProbeDetached",
        }
    }

    pub(crate) fn meaning(self) -> &'static str {
        match self {
            Alert::Rejected => "the mesh rejects or stalls connections between two workloads",
            Alert::Unanswered => "connections between two workloads are refused or not answered",
            Alert::Failed => {
                "requests between two workloads fail, and not because the application answers with an error"
            }
            Alert::Dropped => "the kernel drops packets of connections between pods",
            Alert::Plaintext => {
                "connections to pods of the mesh use plaintext, and will fail once the destination is STRICT"
            }
            Alert::Contradictions => {
                "the evidence from the kernel fits no route of the configuration: the facts are stale, or mesh-tracer has a bug"
            }
            Alert::Lost => "a node loses kernel events, so some flows are missing or `undetermined`",
            Alert::Unsynced => {
                "objects of one kind are missing: the API server does not answer, or does not allow the request (see `mesh-tracer status`)"
            }
            Alert::Detached => "a probe of a node is off (`mesh-tracer check` prints the reason and the fix)",
        }
    }

    pub(crate) fn expression(self) -> &'static str {
        match self {
            Alert::Rejected => concat!(
                "sum by (source_workload, source_workload_namespace, destination_workload, destination_workload_namespace, reason, cause) \
                 (rate(meshtracer_flow_rejections_total{reason!~\"app-not-listening|refused|timed-out|unreachable|abandoned|dropped|stale-pod-ip|",
                request_reasons!(),
                "\"}[5m])) > 0"
            ),
            // A starting pod refuses the kubelet's probes, and the kubelet reports a probe that keeps failing.
            Alert::Unanswered => {
                "sum by (source_workload, source_workload_namespace, destination_workload, destination_workload_namespace, reason) \
                 (rate(meshtracer_flow_rejections_total{reason=~\"app-not-listening|refused|timed-out|unreachable|abandoned|stale-pod-ip\",traffic!=\"probe\"}[5m])) > 0"
            }
            // `unless` leaves out the failures for which an alert on rejected flows already fires.
            Alert::Failed => concat!(
                "sum by (source_workload, source_workload_namespace, destination_workload, destination_workload_namespace, reason, cause) \
                 (rate(meshtracer_failures_total{reason!=\"application-error\",traffic!=\"probe\"}[5m])) > 0 \
                 unless on (source_workload, source_workload_namespace, destination_workload, destination_workload_namespace, reason) \
                 rate(meshtracer_flow_rejections_total{reason!~\"",
                request_reasons!(),
                "\",traffic!=\"probe\"}[5m]) > 0 \
                 or sum by (source_workload, source_workload_namespace, destination_workload, destination_workload_namespace, reason, cause) \
                 (rate(meshtracer_flow_rejections_total{reason=~\"",
                request_reasons!(),
                "\",traffic!=\"probe\"}[5m])) > 0"
            ),
            Alert::Dropped => {
                "sum by (reason, destination_workload, destination_workload_namespace) (rate(meshtracer_drops_total{reason!=\"NO_SOCKET\"}[5m])) > 0"
            }
            Alert::Plaintext => {
                "sum by (source_workload, source_workload_namespace, destination_workload, destination_workload_namespace, reason) \
                 (rate(meshtracer_flows_total{reason=~\"passthrough|source-uncaptured\",traffic=\"app\",destination_workload!=\"unknown\"}[5m]) \
                 or rate(meshtracer_flows_total{reason=~\"passthrough|source-uncaptured\",traffic=\"app\",destination_service_name!=\"unknown\"}[5m])) > 0"
            }
            Alert::Contradictions => "sum by (reason) (rate(meshtracer_contradictions_total[10m])) > 0",
            Alert::Lost => "sum by (instance, kind) (rate(meshtracer_events_total{stage=\"lost\"}[5m])) > 0",
            Alert::Unsynced => "min by (instance, kind) (meshtracer_facts_synced) == 0",
            Alert::Detached => "min by (instance, probe) (meshtracer_probe_attached) == 0",
        }
    }

    /// Returns how long the expression must hold before the alert fires.
    fn duration(self) -> &'static str {
        match self {
            Alert::Rejected
            | Alert::Unanswered
            | Alert::Failed
            | Alert::Dropped
            | Alert::Contradictions
            | Alert::Lost => "5m",
            Alert::Plaintext | Alert::Unsynced | Alert::Detached => "15m",
        }
    }

    /// Returns the severity: `warning` if connections fail, or if flows or facts are missing.
    fn severity(self) -> &'static str {
        match self {
            Alert::Rejected | Alert::Unanswered | Alert::Failed | Alert::Dropped | Alert::Lost | Alert::Unsynced => {
                "warning"
            }
            Alert::Plaintext | Alert::Contradictions | Alert::Detached => "info",
        }
    }

    /// Returns a template that names what is affected, such as two workloads or a node.
    fn summary(self) -> &'static str {
        match self {
            Alert::Rejected | Alert::Failed => {
                "{{ $labels.source_workload_namespace }}/{{ $labels.source_workload }} -> \
                 {{ $labels.destination_workload_namespace }}/{{ $labels.destination_workload }}: \
                 {{ $labels.reason }} ({{ $labels.cause }})"
            }
            Alert::Unanswered | Alert::Plaintext => {
                "{{ $labels.source_workload_namespace }}/{{ $labels.source_workload }} -> \
                 {{ $labels.destination_workload_namespace }}/{{ $labels.destination_workload }}: {{ $labels.reason }}"
            }
            Alert::Dropped => {
                "to {{ $labels.destination_workload_namespace }}/{{ $labels.destination_workload }}: {{ $labels.reason }}"
            }
            Alert::Contradictions => "{{ $labels.reason }}",
            Alert::Lost | Alert::Unsynced => "{{ $labels.instance }}: {{ $labels.kind }}",
            Alert::Detached => "{{ $labels.instance }}: {{ $labels.probe }}",
        }
    }

    /// Returns the path of the alert's documentation in this repository.
    fn runbook(self) -> &'static str {
        match self {
            Alert::Rejected | Alert::Unanswered | Alert::Failed | Alert::Plaintext => {
                "docs/reasons.md#{{ $labels.reason }}"
            }
            Alert::Dropped => "docs/reasons.md#dropped",
            Alert::Contradictions => "docs/reasons.md#facts-contradict-evidence",
            Alert::Lost | Alert::Unsynced | Alert::Detached => "docs/reasons.md#alerts",
        }
    }
}

/// Returns the recording rules and alerts as a PrometheusRule of the Prometheus operator. Its `spec` is also a valid
/// rule file for plain Prometheus.
pub(crate) fn prometheus_rules() -> String {
    let mut yaml = PREFACE.to_owned();
    let recorded = RECORDING_RULES.iter().try_for_each(|(name, expression)| {
        writeln!(yaml, "    - record: {name}\n      expr: >-\n        {expression}")
    });
    let written = recorded.and_then(|()| Alert::ALL.iter().try_for_each(|alert| write_alert(&mut yaml, *alert)));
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

fn write_alert(yaml: &mut String, alert: Alert) -> fmt::Result {
    writeln!(yaml, "    - alert: {}", alert.name())?;
    writeln!(yaml, "      expr: >-\n        {}", alert.expression())?;
    writeln!(yaml, "      for: {}", alert.duration())?;
    writeln!(yaml, "      labels:\n        severity: {}", alert.severity())?;
    writeln!(yaml, "      annotations:\n        summary: >-\n          {}", alert.summary())?;
    writeln!(yaml, "        description: >-\n          {}", to_sentence(alert.meaning()))?;
    writeln!(yaml, "        runbook: >-\n          {}", alert.runbook())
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
