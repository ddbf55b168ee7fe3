//! The alerts on calls, and the recording rules that hold their evidence.

use super::{AlertRule, templates};
use tracer_istio::verdict::{Alert, Class, Reason};

const CLIENT: &str = "source_workload, source_workload_namespace";
const SERVER: &str = "destination_workload, destination_workload_namespace";
const SERVICE: &str = "destination_service_name, destination_service_namespace";
const CALL: &str = "source_workload, source_workload_namespace, destination_workload, destination_workload_namespace, \
    destination_service_name, destination_service_namespace, traffic, reason";

const FLOWS: &str = "meshtracer_flows_total";
const REJECTIONS: &str = "meshtracer_flow_rejections_total";
const FAILURES: &str = "meshtracer_failures_total";

const NEW_FLOWS: &str = "meshtracer:client_flows:increase2m";
const NEW_FAILURES: &str = "meshtracer:client_failures:increase2m";
const OUTSIDE_FAULTS: &str = "meshtracer:outside_client_faults:rate5m";
const WORKING_FLOWS: &str = "meshtracer:working_flows:rate5m";

const OUTSIDE: &str = r#"source_workload="unknown",source_workload_namespace="unknown""#;
/// The reasons and causes that scanners produce on every public gateway, even on an unused one.
const SCANNER_REASONS: &str = "no-route|gateway-wrong-protocol";
const SCANNER_CAUSES: &str = "host-not-served|server-name-unknown|server-name-missing|client-certificate-missing";
/// The reasons and causes that a broken client produces with a correct configuration.
const BROKEN_REASONS: &str = "not-http-on-http-port|tls-to-http-port|request-too-large";
const BROKEN_CAUSES: &str = "request-unfinished|https-redirect|token-missing|token-malformed|token-expired";
/// The reasons for which a long connection that worked can end with one failure, as in a rollout.
const CLOSING_REASONS: &str = "server-terminating|server-crashed|keep-alive-race|listener-drained|answer-cut|\
    proxy-idle-timeout|connection-state-lost|packets-lost|stale-pod-ip|unknown";
const REASON_LABEL: &str = "{{ $labels.reason }}";

/// Returns the name and the expression of each recording rule that the alerts read.
pub(super) fn evidence_rules() -> [(&'static str, String); 4] {
    // A series begins at its first count, which `increase` misses. A series that returns after a failed scrape is old.
    let count_new = |metric: &str, by: &str| {
        let series = format!(r#"{metric}{{reporter="source",traffic="app",reason!="application-error"}}"#);
        format!(
            "sum by ({by}) ({series} - {series} offset 2m >= 0 or {series} unless on (job, instance) up offset 2m == 0) > 0"
        )
    };
    let faults = [
        format!(r#"reason=~"{SCANNER_REASONS}|{BROKEN_REASONS}""#),
        format!(r#"cause=~"{SCANNER_CAUSES}|{BROKEN_CAUSES}""#),
        r#"reason="gateway-handshake-failed",cause="unknown""#.to_owned(),
    ];
    let rate_faults = |metric| {
        let rates = faults.each_ref().map(|fault| format!(r#"rate({metric}{{{OUTSIDE},traffic="app",{fault}}}[5m])"#));
        format!("sum by ({CALL}, cause) ({}) > 0", rates.join(" or "))
    };
    [
        (NEW_FLOWS, count_new(FLOWS, &format!("{CLIENT}, {SERVICE}, class"))),
        (NEW_FAILURES, [FAILURES, REJECTIONS].map(|metric| count_new(metric, &format!("{CALL}, cause"))).join(" or ")),
        (OUTSIDE_FAULTS, [REJECTIONS, FAILURES].map(rate_faults).join(" or ")),
        (
            WORKING_FLOWS,
            format!(
                r#"sum by ({CLIENT}, {SERVER}) (rate({FLOWS}{{traffic="app",class!~"rejected|undetermined"}}[5m]))"#
            ),
        ),
    ]
}

pub(super) fn call_rules() -> impl Iterator<Item = AlertRule> {
    let others = [istiod_rule(), outside_clients_rule(), recurring_rule(), outside_name_rule()];
    Alert::ALL.iter().map(|alert| flow_rule(*alert)).chain(others)
}

fn call_warning(name: &'static str, meaning: &'static str, expression: String) -> AlertRule {
    AlertRule {
        anchor: REASON_LABEL,
        why: Some(templates::suggest_why("")),
        ..AlertRule::warning(name, meaning, expression, templates::summarize_call())
    }
}

/// Returns a regular expression for the codes of some reasons.
fn reason_pattern(is_member: impl Fn(Reason) -> bool) -> String {
    Reason::ALL.iter().filter(|reason| is_member(**reason)).map(|reason| reason.code()).collect::<Vec<_>>().join("|")
}

fn select_calls(metric: &str, matchers: &str) -> String {
    format!("sum by ({CALL}, cause) (rate({metric}{{{matchers}}}[5m])) > 0")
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
                format!("{} unless {OUTSIDE_FAULTS}", select_calls(REJECTIONS, &format!(r#"reason!~"{others}""#))),
            )
        }
        Alert::Unanswered => warning(
            "connections between two workloads are refused or not answered",
            // The cause can change during an outage, and a new label would restart the alert's wait. Only the
            // cause that Alertmanager inhibits is kept.
            format!(
                "sum by ({CALL}, cause) (label_replace(label_join({rejected} unless {} unless {}, \"any_cause\", \"\", \"cause\"), \
                 \"cause\", \"$1\", \"cause\", \"(proxy-out-of-date)|.*\"))",
                select_istiod_calls("destination_service_name"),
                select_istiod_calls("destination_workload"),
            ),
        ),
        // The first `unless` leaves out the failures for which an alert on rejected flows already fires. The last one
        // leaves out an outside name, except for an hour after a running client began to miss it.
        Alert::Failed => warning(
            "requests between two workloads fail, and not because the application answers with an error",
            format!(
                "({} unless on ({CALL}) {} or {rejected}) unless {OUTSIDE_FAULTS} unless ({} unless on ({CLIENT}) \
                 count_over_time(({NEW_FLOWS} offset 10m unless on ({CLIENT}) \
                 count_over_time({NEW_FAILURES}{{cause=\"outside-name\"}}[20m]))[1h:1m]))",
                select_calls(FAILURES, r#"reason!="application-error",traffic!="probe""#),
                select_calls(REJECTIONS, &format!(r#"reason!~"{own}",traffic!="probe""#)),
                select_calls(FAILURES, r#"cause="outside-name""#),
            ),
        ),
        // A packet for a closed socket follows the end of a connection. kube-proxy drops the SYN that it refuses.
        Alert::Dropped => AlertRule {
            anchor: Reason::Dropped.code(),
            ..warning(
                "the kernel drops packets of connections between pods",
                format!(
                    "sum by ({CLIENT}, {SERVER}, reason) (rate(meshtracer_drops_total{{reason!=\"NO_SOCKET\"}}[5m]) unless \
                     ((meshtracer_drops_total{{reason=\"TCP_CLOSE\"}} or meshtracer_drops_total{{reason=\"NETFILTER_DROP\"}} \
                     and on ({CLIENT}, {SERVER}) rate({REJECTIONS}{{reason=\"refused\",traffic!=\"probe\"}}[5m]) > 0) \
                     unless on ({CLIENT}, {SERVER}) rate({REJECTIONS}{{reason=\"dropped\"}}[5m]) > 0)) > 0"
                ),
            )
        },
        Alert::Plaintext => warning(
            "connections to pods of the mesh use plaintext, and will fail once the destination is STRICT",
            format!(
                "sum by ({CALL}) (rate({FLOWS}{{reason=~\"{own}\",traffic=\"app\",destination_workload!=\"unknown\"}}[5m]) \
                 or rate({FLOWS}{{reason=~\"{own}\",traffic=\"app\",destination_service_name!=\"unknown\"}}[5m])) > 0"
            ),
        )
        .into_info(),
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
    let [by_service, by_workload] = ["destination_service_name", "destination_workload"].map(select_istiod_calls);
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

fn outside_clients_rule() -> AlertRule {
    let name = "MeshTracerOutsideClientsFailing";
    let failing = format!("sum by ({SERVER}) ({OUTSIDE_FAULTS})");
    let working = format!("sum by ({SERVER}) ({WORKING_FLOWS}{{{OUTSIDE}}})");
    // Failures took the place of working connections. A scan only adds failures, and a night only removes users.
    let has_changed = format!(
        "{failing} > 2 * avg_over_time(({failing} or 0 * {working})[1h:1m] offset 5m) \
         and 2 * ({working} or 0 * {failing}) < avg_over_time({working}[1h:1m] offset 5m)"
    );
    // An outage can be older than the metrics.
    let has_always_failed = format!(
        "sum by ({SERVER}) (sum_over_time({OUTSIDE_FAULTS}{{reason!~\"{SCANNER_REASONS}\",cause!~\"{SCANNER_CAUSES}\"}}[12h])) \
         > (sum by ({SERVER}) (sum_over_time({WORKING_FLOWS}[12h])) or 0 * {failing})"
    );
    // A load balancer keeps its connections, so requests can fail without any new connection to compare them with.
    let has_only_old_connections =
        format!("{failing} unless {working} > 0 unless on ({SERVER}) {REJECTIONS}{{{OUTSIDE},traffic=\"app\"}}");
    // `ALERTS` keeps the alert after the outage has become the average.
    let expression = format!(
        "{OUTSIDE_FAULTS} unless on ({SERVER}) {failing} <= {working} and on ({SERVER}) \
         ({has_changed} or {has_always_failed} or {has_only_old_connections} \
         or count_over_time(ALERTS{{alertname=\"{name}\"}}[5m]))"
    );
    call_warning(name, "most connections of outside clients to a gateway or another workload fail", expression)
}

/// Selects the calls that began to fail at least twice. The window always holds two runs of an hourly Job.
fn select_recurring(matchers: &str) -> String {
    format!("count_over_time(({NEW_FAILURES}{{{matchers}}} unless {NEW_FAILURES} offset 1m)[130m:1m]) > 1")
}

fn recurring_rule() -> AlertRule {
    let sum = |series: &str, matchers: &str| format!("sum_over_time({series}{{{matchers}}}[70m])");
    let (pair, working) = (format!("{CLIENT}, {SERVICE}"), sum(NEW_FLOWS, r#"class!="rejected""#));
    let all_failed = [
        // Each connection was rejected.
        format!("{} and on ({pair}) {} unless on ({pair}) {working}", sum(NEW_FAILURES, ""), sum(NEW_FLOWS, "")),
        // Each connection was routed, and then its request failed.
        format!(
            "{} == on ({pair}) group_left () sum by ({pair}) ({})",
            sum(NEW_FAILURES, &format!(r#"reason!~"{CLOSING_REASONS}""#)),
            sum(NEW_FLOWS, "")
        ),
        // The client made no connection after its look-ups.
        format!("{} unless on ({CLIENT}) {working}", sum(NEW_FAILURES, r#"reason=~"dns-.*""#)),
    ];
    let expression = format!(
        "{} and ({}) unless on ({CALL}) count_over_time(ALERTS{{alertname=~\"{}\",alertstate=\"firing\"}}[70m])",
        select_recurring(r#"source_workload!="unknown",cause!="outside-name""#),
        all_failed.join(" or "),
        [Alert::Rejected, Alert::Unanswered, Alert::Failed].map(Alert::code).join("|"),
    );
    let meaning = "a client that calls only now and then, such as a CronJob, has failed again, and none of its connections to this Service worked";
    AlertRule {
        why: Some(templates::suggest_why(" --since 3h")),
        ..call_warning("MeshTracerFailuresRecur", meaning, expression)
    }
}

fn outside_name_rule() -> AlertRule {
    let matcher = r#"cause="outside-name""#;
    let expression = format!("{} or {}", select_calls(FAILURES, matcher), select_recurring(matcher));
    let meaning = "a workload keeps looking up a name outside the cluster that has no address, which is harmless if the name is optional";
    AlertRule {
        why: Some(templates::suggest_why(" --since 3h")),
        ..call_warning("MeshTracerOutsideNameNotFound", meaning, expression).into_info()
    }
}
