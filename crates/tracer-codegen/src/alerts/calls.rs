//! The alerts on calls.

use super::{AlertRule, templates};
use tracer_istio::verdict::{Alert, Class, Reason};

const CLIENT: &str = "source_workload, source_workload_namespace";
const SERVER: &str = "destination_workload, destination_workload_namespace";
const SERVICE: &str = "destination_service_name, destination_service_namespace";
/// The labels of an alert. A further label would split the sum, and each part would have to fail for the whole `for`.
const PAIR: &str =
    "source_workload, source_workload_namespace, destination_workload, destination_workload_namespace, reason";

const FLOWS: &str = "meshtracer_flows_total";
const REJECTIONS: &str = "meshtracer_flow_rejections_total";
const FAILURES: &str = "meshtracer_failures_total";

const NO_NOISE: &str = r#"noise=~"none|""#;
/// The rejections that scanners cause, in the metrics of an older daemon, which lack the label `noise`.
const BY_SCANNERS: &str = "meshtracer_flow_rejections_total{noise=\"\",source_workload=\"unknown\",reason=~\"no-route|gateway-wrong-protocol\"} \
    or meshtracer_flow_rejections_total{noise=\"\",source_workload=\"unknown\",cause=~\"host-not-served|server-name-unknown|server-name-missing|client-certificate-missing\"}";
const ISTIOD_LABELS: [&str; 2] = ["destination_service_name", "destination_workload"];
const REASON_LABEL: &str = "{{ $labels.reason }}";

pub(super) fn call_rules() -> impl Iterator<Item = AlertRule> {
    Alert::ALL.iter().map(|alert| flow_rule(*alert)).chain([istiod_rule(), job_rule()])
}

fn call_warning(name: &'static str, meaning: &'static str, expression: String) -> AlertRule {
    AlertRule {
        anchor: REASON_LABEL,
        why: Some(templates::suggest_why()),
        ..AlertRule::warning(name, meaning, expression, templates::summarize_call(&[REJECTIONS, FAILURES]))
    }
}

/// Returns a regular expression for the codes of some reasons.
fn reason_pattern(is_member: impl Fn(Reason) -> bool) -> String {
    Reason::ALL.iter().filter(|reason| is_member(**reason)).map(|reason| reason.code()).collect::<Vec<_>>().join("|")
}

fn select_calls(metric: &str, matchers: &str) -> String {
    format!("rate({metric}{{{matchers},{NO_NOISE}}}[5m]) > 0")
}

fn flow_rule(alert: Alert) -> AlertRule {
    let own = reason_pattern(|reason| reason.alerts().contains(&alert));
    let warning = |meaning, expression| call_warning(alert.code(), meaning, expression);
    // A starting pod refuses the kubelet's probes, and the kubelet reports a probe that keeps failing.
    let rejected = select_calls(REJECTIONS, &format!(r#"reason=~"{own}",traffic!="probe""#));
    match alert {
        // The expression lists the reasons of the other alerts, so that it also fires for an unknown reason.
        Alert::Rejected => {
            let others = reason_pattern(|reason| reason.class() == Class::Rejected && !reason.alerts().contains(&alert));
            warning(
                "the mesh rejects or stalls connections between two workloads",
                format!(
                    "sum by ({PAIR}, cause) ({} unless ({BY_SCANNERS}))",
                    select_calls(REJECTIONS, &format!(r#"reason!~"{others}""#))
                ),
            )
        }
        // Only calls to istiod keep their Service and `traffic`, so that Alertmanager can inhibit them and no others.
        Alert::Unanswered => {
            let istiod = ISTIOD_LABELS.map(select_istiod_calls).join(" or ");
            warning(
                "connections between two workloads are refused or not answered",
                format!("sum by ({PAIR}) ({rejected} unless ({istiod})) or sum by ({PAIR}, {SERVICE}, traffic) ({istiod})"),
            )
        }
        // `unless` leaves out the failures for which an alert on rejected flows already fires.
        Alert::Failed => warning(
            "requests between two workloads fail, and not because the application answers with an error",
            format!(
                "sum by ({PAIR}, cause) ({} unless {}) unless on ({PAIR}) {} or sum by ({PAIR}, cause) ({rejected})",
                select_calls(FAILURES, r#"reason!="application-error",traffic!="probe""#),
                select_timeouts_at_server(),
                select_calls(REJECTIONS, &format!(r#"reason!~"{own}",traffic!="probe""#)),
            ),
        ),
        // A packet for a closed socket follows the end of a connection. kube-proxy drops the SYN that it refuses.
        Alert::Dropped => AlertRule {
            summary: templates::summarize_drops(),
            anchor: Reason::Dropped.code(),
            ..warning(
                "the kernel drops packets of connections between pods",
                format!(
                    "sum by ({SERVER}, reason) (rate(meshtracer_drops_total{{reason!=\"NO_SOCKET\"}}[5m]) unless \
                     ((meshtracer_drops_total{{reason=\"TCP_CLOSE\"}} or meshtracer_drops_total{{reason=\"NETFILTER_DROP\"}} \
                     and on ({CLIENT}, {SERVER}) rate({REJECTIONS}{{reason=\"refused\",traffic!=\"probe\"}}[5m]) > 0) \
                     unless on ({CLIENT}, {SERVER}) rate({REJECTIONS}{{reason=\"dropped\"}}[5m]) > 0)) > 0"
                ),
            )
        },
        Alert::Plaintext => AlertRule {
            summary: templates::summarize_call(&[FLOWS]),
            ..warning(
                "connections to pods of the mesh use plaintext, and will fail once the destination is STRICT",
                format!(
                    "sum by ({PAIR}) (rate({FLOWS}{{reason=~\"{own}\",traffic=\"app\",destination_workload!=\"unknown\"}}[5m]) \
                     or rate({FLOWS}{{reason=~\"{own}\",traffic=\"app\",destination_service_name!=\"unknown\"}}[5m])) > 0"
                ),
            )
            .into_info()
        },
        Alert::Contradictions => AlertRule {
            severity: "info",
            anchor: Reason::FactsContradictEvidence.code(),
            ..AlertRule::warning(
                alert.code(),
                "the evidence from the kernel fits no route of the configuration: the facts are stale, or mesh-tracer has a bug",
                "sum by (reason) (rate(meshtracer_contradictions_total[10m])) > 0",
                REASON_LABEL,
            )
        },
    }
}

/// Selects the unanswered connections whose `label` names istiod. A revision adds a suffix to that name.
fn select_istiod_calls(label: &str) -> String {
    let reasons = reason_pattern(|reason| reason.alerts().contains(&Alert::Unanswered));
    select_calls(REJECTIONS, &format!(r#"traffic="control-plane",{label}=~"istiod.*",reason=~"{reasons}""#))
}

fn istiod_rule() -> AlertRule {
    let [by_service, by_workload] = ISTIOD_LABELS.map(select_istiod_calls);
    // istiod's own node may know only the workload, which has the name of its Service.
    let expression = format!(
        "sum by ({SERVICE}, traffic) ({by_service} or label_join(label_join(\
         sum by ({SERVER}, traffic) ({by_workload} unless {by_service}), \
         \"destination_service_name\", \"\", \"destination_workload\"), \
         \"destination_service_namespace\", \"\", \"destination_workload_namespace\"))"
    );
    let meaning =
        "connections to istiod are refused or not answered, so these proxies get no new endpoints or certificates";
    AlertRule {
        summary: format!("proxies -> {}: refused or not answered", templates::name_subject()),
        anchor: "alerts",
        ..call_warning("MeshTracerIstiodUnreachable", meaning, expression)
    }
}

/// Selects the requests without an answer that a route's timeout has ended. The server's node may not know their client.
fn select_timeouts_at_server() -> String {
    let timeouts = select_calls(FAILURES, r#"reason="route-timeout",destination_workload!~"unknown|other""#);
    let unanswered = r#"reason="no-answer",reporter="destination""#;
    format!(
        "({FAILURES}{{{unanswered}}} and on ({CLIENT}, {SERVER}) {timeouts} \
         or {FAILURES}{{{unanswered},source_workload=\"unknown\"}} and on ({SERVER}) {timeouts})"
    )
}

fn job_rule() -> AlertRule {
    let name = "MeshTracerJobCallsFailed";
    let peers = format!("{CLIENT}, {SERVER}, {SERVICE}");
    // A series lasts for 15 minutes, so the alert of an hourly Job has no pause. A late failure can take a success back.
    let select_last = |result: &str, by: &str| {
        format!("max by ({by}) (last_over_time(meshtracer_job_last_{result}_timestamp_seconds[1h]))")
    };
    let failures = select_last("failure", &format!("{peers}, reason, cause"));
    // A frequent Job also has a rate. That alert can be pending after each run without ever firing.
    let expression = format!(
        "{failures} unless {failures} < on ({peers}) group_left () {} \
         unless on ({CLIENT}, reason) (ALERTS{{alertname=~\"{}\",alertstate=\"firing\"}} \
         unless on ({CLIENT}, reason) ALERTS{{alertname=\"{name}\",alertstate=\"firing\"}})",
        select_last("success", &peers),
        [Alert::Rejected, Alert::Unanswered, Alert::Failed].map(Alert::code).join("|"),
    );
    let meaning = "the last call of a Job or CronJob to a server has failed, and no retry or later run has got through";
    AlertRule { why: Some(templates::suggest_why() + " --since 90m"), ..call_warning(name, meaning, expression) }
}
