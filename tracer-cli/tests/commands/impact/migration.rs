//! The way to STRICT with connections that were seen: the order of commands, open connections, and exceptions.

use super::shop::{Printed, authorization, mtls, object, run, service};
use jiff::Timestamp;
use serde_json::Value;
use tracer_engine::record::{DataplaneMode, Reporter};
use tracer_istio::impact::{DistinctConnection, Peer};
use tracer_istio::mesh::facts::Workload;
use tracer_istio::net::Endpoint;
use tracer_istio::verdict::{Class, Reason, Security};
use tracer_istio::walk::outcome::{ClientBytes, MaybeKnown};
use tracer_recording::inventory::file::{InventoryLines, write_file};
use tracer_recording::inventory::{ConnectionStats, Inventory, LastVerdict, SharedInventory};

const PLAINTEXT: (Reason, Security) = (Reason::Passthrough, Security::None);
const MUTUAL_TLS: (Reason, Security) = (Reason::HeadlessTcp, Security::MutualTls);
const UNCAPTURED: (Reason, Security) = (Reason::SourceUncaptured, Security::None);
const RESTART: &str = "kubectl rollout restart daemonset/prometheus --namespace shop";

/// A flow to the pod of `web`: its client, its port, its hour of the day, and its verdict.
type Flow = (&'static str, u16, u8, (Reason, Security));

fn time(hour: u8) -> Timestamp {
    format!("2026-11-01T{hour:02}:00:00Z").parse().expect("a time")
}

/// Returns a running pod that declares the port 8080. Only `legacy` has no sidecar, and only `job` is no DaemonSet.
fn pod(name: &str, host: u8, created: u8) -> String {
    let (labels, status, init) = match name {
        "legacy" => ("", "", ""),
        _ => (
            ", security.istio.io/tlsMode: istio",
            "sidecar.istio.io/status: '{}'",
            "{name: istio-init}, {name: istio-proxy, restartPolicy: Always}",
        ),
    };
    format!(
        "---
apiVersion: v1
kind: Pod
metadata:
  name: {name}-x
  namespace: shop
  creationTimestamp: '{}'
  labels: {{app: {name}{labels}}}
  annotations: {{{status}}}
  ownerReferences: [{{kind: {}, name: {name}, controller: true}}]
spec: {{initContainers: [{init}], containers: [{{name: app, ports: [{{name: http, containerPort: 8080}}]}}]}}
status: {{phase: Running, podIP: 10.244.0.{host}, conditions: [{{type: Ready, status: 'True'}}]}}
",
        time(created),
        kind_of(name)
    )
}

fn kind_of(name: &str) -> &'static str {
    if name == "job" { "Job" } else { "DaemonSet" }
}

/// Returns facts in which a Service with a cluster IP declares the port 8080 of `web` as HTTP. `prometheus` has started
/// at this hour, and the other pods at 1.
fn facts(prometheus_start: u8) -> String {
    let pods = [pod("web", 1, 1), pod("prometheus", 2, prometheus_start), pod("legacy", 3, 1), pod("job", 4, 1)];
    pods.concat() + &service("web", "10.96.0.7").replace("port: 80,", "port: 8080,")
}

fn headless() -> String {
    object("v1", "Service", "peers", "{clusterIP: None, selector: {app: web}, ports: [{name: tcp, port: 8080}]}")
}

fn evaluate(facts: &str, flows: &[Flow], change: &str, args: &str) -> Printed {
    let peer = |name: &str| Peer::Workload {
        namespace: "shop".into(),
        workload: Workload { kind: kind_of(name).into(), name: name.into() },
        mesh: if name == "legacy" { DataplaneMode::None } else { DataplaneMode::Sidecar },
    };
    let mut inventory = Inventory::new(100, time(0));
    for (client, port, hour, (reason, security)) in flows.iter().copied() {
        let to = Endpoint::new([10, 244, 0, 1].into(), port);
        let sends = ClientBytes::Http { http2: false, host: MaybeKnown::Known(Some(to.to_string().into())) };
        let verdict = LastVerdict { class: reason.class(), reason: Some(reason), cause: None, security };
        assert_ne!(verdict.class, Class::Rejected);
        let connection = DistinctConnection::new(peer(client), peer("web"), to, &sends, None);
        inventory.add(connection, Reporter::Source, ConnectionStats::new(to.ip, 1, time(hour), time(hour), verdict));
    }
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("inventory");
    write_file(&path, InventoryLines::new(&SharedInventory::new(inventory), "n1".into(), time(23))).expect("a file");
    let inventory = std::fs::read(path).expect("the file");
    let files = [("facts", facts.as_bytes()), ("inventory", &inventory[..]), ("change", change.as_bytes())];
    run(&files, &format!("--facts facts --inventory inventory {args}"))
}

#[track_caller]
fn assert_order(text: &str, parts: &[&str]) {
    let mut rest = text;
    for part in parts {
        rest = rest.split_once(part).unwrap_or_else(|| panic!("{part:?} is missing or too early in\n{text}")).1;
    }
}

#[test]
fn restarts_the_client_between_its_new_route_and_strict() {
    let flows = [("prometheus", 8080, 2, PLAINTEXT)];
    let change = evaluate(&facts(1), &flows, &mtls("STRICT"), "-f change");
    change.assert(1, &["apply the change only after they succeed", "breaks no connection that was seen"]);
    assert_order(&change.out, &["Warning: Open connections", "clusterIP: None", RESTART, "kubectl rollout status"]);
    let strict = evaluate(&facts(1), &flows, "", "--strict");
    strict.assert(1, &["with-changes"]);
    assert_order(&strict.out, &["clusterIP: None", RESTART, "5m && kubectl create", "mode: STRICT"]);
    assert!(!strict.out.contains("mode: PERMISSIVE"), "{}", strict.out);
}

#[test]
fn counts_a_connection_that_an_applied_fix_has_left_behind() {
    let strict = |start, flows: &[Flow]| evaluate(&(facts(start) + &headless()), flows, &mtls("STRICT"), "-f change");
    let old = ("prometheus", 8080, 2, PLAINTEXT);
    let new = ("prometheus", 8080, 4, MUTUAL_TLS);
    strict(1, &[old]).assert(1, &["1 of 1 connection would break", "stays on its old listener", RESTART]);
    strict(1, &[old, new]).assert(1, &["cannot be predicted", RESTART]);
    strict(3, &[old, new]).assert(0, &["no change for 1 connection"]);
    strict(1, &[new]).assert(0, &["no change for 1 connection"]);
    let broken = facts(1) + &headless() + &mtls("STRICT");
    evaluate(&broken, &[old], &mtls("STRICT"), "-f change").assert(0, &["are rejected on their old route"]);
    evaluate(&(facts(1) + &headless()), &[old], "", "--strict").assert(1, &["with-changes", RESTART]);
}

#[test]
fn prints_no_command_that_would_come_too_early() {
    let flows = [("prometheus", 8080, 2, PLAINTEXT)];
    let together = evaluate(&facts(1), &flows, &(headless() + &mtls("STRICT")), "-f change");
    together.assert(1, &["would break", "No command is safe before the change", "Split the change"]);
    assert!(!together.out.contains("\nkubectl "), "{}", together.out);
    evaluate(&facts(1), &flows, &headless(), "-f change").assert(0, &["keep their old route", "shop/prometheus"]);
    // The change would overwrite a patch of its own policy.
    let own = object(
        "security.istio.io/v1",
        "PeerAuthentication",
        "web",
        "{selector: {matchLabels: {app: web}}, mtls: {mode: STRICT}}",
    );
    let overwritten = evaluate(&facts(1), &[("legacy", 8080, 2, UNCAPTURED)], &own, "-f change");
    overwritten.assert(1, &["add these objects and fields to its manifests", "portLevelMtls"]);
    assert!(!overwritten.out.contains("\nkubectl "), "{}", overwritten.out);
}

#[test]
fn keeps_plaintext_for_a_client_that_no_command_restarts() {
    let strict = evaluate(&facts(1), &[("job", 8080, 2, PLAINTEXT)], "", "--strict");
    strict.assert(
        1,
        &["with-exceptions", "Lowers protection: port 8080 of shop/web", "Open connections of Job shop/job"],
    );
}

#[test]
fn opens_no_port_that_the_pod_does_not_declare() {
    let flows = [("legacy", 8080, 2, UNCAPTURED), ("legacy", 9999, 2, UNCAPTURED)];
    let strict = evaluate(&facts(1), &flows, "", "--strict");
    strict.assert(
        1,
        &["cannot be STRICT today", "without a patch: 1", "so it blocks STRICT", "would be `with-exceptions`"],
    );
    assert!(!strict.out.contains("\nkubectl "), "{}", strict.out);
    let change = evaluate(&facts(1), &flows, &mtls("STRICT"), "-f change -o json");
    let fixes = &serde_json::from_str::<Value>(&change.out).expect("an answer")["fixes"];
    let patch = fixes["patch"].as_str().expect("a patch");
    assert!(patch.contains("8080") && !patch.contains("9999") && fixes["breaks"] == 1, "{fixes}");
}

#[test]
fn shows_the_plan_of_a_namespace_with_its_own_policy() {
    let strict = evaluate(&(facts(1) + &mtls("PERMISSIVE")), &[("legacy", 8080, 2, UNCAPTURED)], "", "--strict");
    strict.assert(1, &["but 1 namespace overrides it: shop"]);
    assert_order(&strict.out, &["Namespace shop has", "shop/legacy", "make namespace shop STRICT", "portLevelMtls"]);
    assert!(!strict.out.contains("the whole mesh can"), "{}", strict.out);
}

#[test]
fn proposes_nothing_without_connections() {
    let strict = evaluate(&facts(1), &[], "", "--strict");
    strict.assert(1, &["no connection was seen"]);
    assert!(!strict.out.contains("\nkubectl "), "{}", strict.out);
    evaluate(&facts(1), &[], &mtls("STRICT"), "-f change").assert(1, &["no connection was seen"]);
}

/// The inventory has no path or method of a request.
#[test]
fn evaluates_authorization_policies_as_far_as_every_request_shares_them() {
    let apply = |spec| evaluate(&facts(1), &[("legacy", 8080, 2, UNCAPTURED)], &authorization(spec), "-f change");
    apply("{}").assert(1, &["would break"]);
    apply("{rules: [{from: [{source: {namespaces: [shop]}}]}]}").assert(1, &["would break"]);
    apply("{rules: [{to: [{operation: {ports: ['8080']}}]}]}").assert(0, &["no change"]);
    apply("{rules: [{to: [{operation: {paths: [/api]}}]}]}").assert(1, &["cannot be predicted", "may deny the call"]);
}

#[test]
fn doubts_a_missing_client_only_where_the_change_applies() {
    let flows = [("gone", 8080, 2, PLAINTEXT)];
    evaluate(&facts(1), &flows, &mtls("STRICT"), "-f change").assert(1, &["cannot be predicted"]);
    let elsewhere =
        mtls("STRICT").replace("namespace: shop", "namespace: other") + &super::shop::namespace("other", "");
    evaluate(&facts(1), &flows, &elsewhere, "-f change").assert(0, &["no change for 1 connection"]);
}

#[test]
fn expects_the_metrics_of_a_sidecar_only_while_the_pod_has_one() {
    let web = super::shop::workload("DaemonSet", "web", "web").replace("replicas: 2, ", "");
    let apply = |web: &str| evaluate(&facts(1), &[("prometheus", 15090, 2, PLAINTEXT)], web, "-f change");
    apply(&web).assert(0, &["no change"]);
    apply(&web.replace("{labels: {", "{labels: {sidecar.istio.io/inject: 'false', ")).assert(1, &["port 15090"]);
}
