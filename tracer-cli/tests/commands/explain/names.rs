//! Tests questions with names. The expected values are model-labelled.

use super::answer_batch;
use serde_json::{Value, json};
use std::fmt::Write;
use std::fs;
use std::process::Command;
use tracer_cli::command::explain::{CallQuestion, Explainer, explain_batch};
use tracer_cli::command::facts::ClusterSnapshot;
use tracer_cli::command::{AnswerFormat, ClassGuard};
use tracer_cli::names::NameScope;
use tracer_istio::walk::outcome::{Call, ClientBytes, MaybeKnown};
use tracer_objects::{IstioInstallation, read_facts};

const OBJECTS: &str = "
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: default, namespace: shop}
spec: {mtls: {mode: STRICT}}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec: {clusterIP: 10.96.0.7, selector: {app: web}, ports: [{name: http, port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: db, namespace: shop}
spec: {clusterIP: None, selector: {app: db}, ports: [{name: tcp-sql, port: 5432}, {name: http-admin, port: 8008}]}
---
apiVersion: v1
kind: Service
metadata: {name: shop, namespace: blog}
spec: {type: ExternalName, externalName: web.shop.svc.cluster.local}
---
apiVersion: v1
kind: Service
metadata: {name: loop, namespace: blog}
spec: {type: ExternalName, externalName: loop.blog.svc.cluster.local}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: pay, namespace: shop}
spec: {hosts: [pay.corp], addresses: [192.0.2.9], resolution: NONE, ports: [{name: tls, number: 443, protocol: TLS}]}
";

/// Returns a pod of the workload `KIND/NAME`.
fn pod(key: &str, ip: &str, workload: &str, has_sidecar: bool, is_ready: bool) -> String {
    let ((namespace, name), (kind, app)) = (key.split_once('/').unwrap(), workload.split_once('/').unwrap());
    let owner = if kind == "Deployment" { json!(["ReplicaSet", format!("{app}-6d4b7")]) } else { json!([kind, app]) };
    let mut pod = json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": name, "namespace": namespace, "uid": key, "labels": {"app": app, "pod-template-hash": "6d4b7"},
            "ownerReferences": [{"apiVersion": "apps/v1", "kind": owner[0], "name": owner[1], "controller": true}]},
        "spec": {"containers": [{"name": "app", "ports": [{"name": "metrics", "containerPort": 9090}]}]},
        "status": {"phase": "Running", "podIP": ip,
            "conditions": [{"type": "Ready", "status": if is_ready { "True" } else { "False" }}]},
    });
    if has_sidecar {
        pod["metadata"]["labels"]["security.istio.io/tlsMode"] = json!("istio");
        pod["metadata"]["annotations"] = json!({"sidecar.istio.io/status": "{}"});
        pod["spec"]["initContainers"] = json!([{"name": "istio-init"}, {"name": "istio-proxy"}]);
    }
    format!("---\n{pod}\n")
}

fn pods() -> String {
    [
        pod("shop/web-6d4b7-aaaaa", "10.244.1.7", "Deployment/web", true, true),
        pod("shop/cart-6d4b7-aaaaa", "10.244.1.8", "Deployment/cart", true, true),
        pod("shop/cart-6d4b7-bbbbb", "10.244.1.9", "Deployment/cart", false, true),
        pod("shop/db-0", "10.244.1.10", "StatefulSet/db", true, true),
        pod("shop/db-1", "10.244.1.11", "StatefulSet/db", true, true),
        pod("shop/db-2", "10.244.1.12", "StatefulSet/db", true, false),
        pod("blog/web-0", "10.244.1.20", "StatefulSet/web", true, true),
    ]
    .concat()
}

fn read_snapshot(more: &str) -> ClusterSnapshot {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("facts.yaml");
    fs::write(&path, format!("{OBJECTS}{}{more}", pods())).unwrap();
    ClusterSnapshot::from_files(read_facts(&[path], &IstioInstallation::default()).unwrap())
}

fn find_calls(facts: &ClusterSnapshot, scope: &NameScope, line: &Value) -> Result<Vec<Call>, String> {
    let question = tracer_api::BatchQuestion::from_line(line.to_string().as_bytes()).unwrap();
    CallQuestion::from(question).to_calls(&facts.index, scope).map(|named| named.calls)
}

/// Returns the addresses that the client dials, or the error.
fn dial(facts: &ClusterSnapshot, from: &str, to: &str) -> String {
    match find_calls(facts, &NameScope::default(), &json!({"from": from, "to": to})) {
        Ok(calls) => calls.iter().map(|call| call.to.to_string()).collect::<Vec<_>>().join(" "),
        Err(error) => error,
    }
}

#[test]
fn resolves_destinations_on_the_search_path_of_the_client() {
    let facts = read_snapshot("");
    for (from, to, expected) in [
        ("shop/db-0", "web:80", "10.96.0.7:80"),
        ("10.244.1.10", "web", "10.96.0.7:80"),
        ("blog/web-0", "WEB.shop:http", "10.96.0.7:80"),
        ("blog/web-0", "web.shop.svc:81", "10.96.0.7:81"),
        ("blog/web-0", "https://web.shop.svc.cluster.local./", "10.96.0.7:443"),
        ("blog/web-0", "svc/shop/web", "10.96.0.7:80"),
        ("blog/web-0", "shop:80", "10.96.0.7:80"),
        ("blog/web-0", "db.shop:5432", "10.244.1.10:5432 10.244.1.11:5432"),
        ("shop/db-0", "db-1.db:tcp-sql", "10.244.1.11:5432"),
        ("shop/db-0", "10-244-1-7.web.shop.svc:8080", "10.244.1.7:8080"),
        ("shop/db-0", "10-244-1-7.shop.pod.cluster.local:1", "10.244.1.7:1"),
        ("shop/db-0", "shop/db:metrics", "10.244.1.11:9090 10.244.1.12:9090"),
        ("shop/db-0", "shop/db-0:1", "10.244.1.10:1"),
        ("shop/db-0", "deploy/web:8080", "10.244.1.7:8080"),
        ("shop/db-0", "web-0.blog:8080", "10.244.1.20:8080"),
        ("shop/db-0", "https://pay.corp", "192.0.2.9:443"),
        ("shop/db-0", "https://api.example.com", "203.0.113.254:443"),
    ] {
        assert_eq!(dial(&facts, from, to), expected, "{from} to {to}");
    }
}

#[test]
fn refuses_names_that_a_client_cannot_resolve() {
    let facts = read_snapshot("");
    for (from, to, expected) in [
        ("blog/web-0", "web:80", "namespace blog has no such Service; did you mean web.shop?"),
        ("blog/web-0", "web.shpo:80", "did you mean web.shop?"),
        ("blog/web-0", "web.shop.svc.corp.com:80", "the names of Services end with .svc.cluster.local"),
        ("blog/web-0", "cart.shop:80", "cannot resolve cart.shop"),
        ("blog/web-0", "db-2.db.shop:5432", "the pod is not ready"),
        ("blog/web-0", "db-7.db.shop:5432", "cannot resolve db-7.db.shop"),
        ("blog/web-0", "web-6d4b7-aaaaa.web.shop:80", "only a pod with a fixed hostname"),
        ("blog/web-0", "loop:80", "which has no address"),
        ("blog/web-0", "db.shop", "add one of :5432 (tcp-sql), :8008 (http-admin)"),
        ("blog/web-0", "blog/shop:80", "is a Service, not a pod or a workload; call it as shop.blog"),
        ("web", "10.0.0.1:80", "web is ambiguous; choose one of deploy/shop/web, sts/blog/web"),
        ("shop/crat", "10.0.0.1:80", "did you mean shop/cart?"),
        ("sts/cart", "10.0.0.1:80", "sts/cart is not among the facts; did you mean shop/cart"),
    ] {
        let error = dial(&facts, from, to);
        assert!(error.contains(expected), "{from} to {to}: {error}");
    }
}

#[test]
fn uses_the_domain_of_the_cluster() {
    let container = json!({"name": "discovery", "image": "istio/pilot:1.30.3", "args": ["--domain", "corp.example"]});
    let istiod = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "istiod", "namespace": "istio-system"},
        "spec": {"template": {"spec": {"containers": [container]}}}});
    let facts = read_snapshot(&format!("---\n{istiod}\n"));
    for to in ["web:80", "web.shop.svc.corp.example:80"] {
        assert_eq!(dial(&facts, "shop/db-0", to), "10.96.0.7:80");
    }
    assert!(dial(&facts, "shop/db-0", "web.shop.svc.cluster.local:80").contains("end with .svc.corp.example"));
}

#[test]
fn finds_clients_by_each_form_of_name() {
    let facts = read_snapshot("");
    let flag = NameScope { namespace: Some("blog".into()), ..NameScope::default() };
    let context = NameScope { context_namespace: Some("blog".into()), ..NameScope::default() };
    let none = NameScope::default();
    for (scope, from, expected) in [
        (&none, "db-0", "shop/db-0"),
        (&none, "db-0.shop", "shop/db-0"),
        (&none, "db-0.db.shop.svc.cluster.local", "shop/db-0"),
        (&none, "deploy/web", "shop/web-6d4b7-aaaaa"),
        (&none, "rs/web-6d4b7", "shop/web-6d4b7-aaaaa"),
        (&none, "svc/web", "shop/web-6d4b7-aaaaa"),
        (&flag, "web", "blog/web-0"),
        (&flag, "pod/db-0.shop", "shop/db-0"),
        (&context, "web", "blog/web-0"),
        (&context, "db-0", "shop/db-0"),
    ] {
        let calls = find_calls(&facts, scope, &json!({"from": from, "to": "10.0.0.1:80"})).unwrap();
        let [Call { from: tracer_istio::walk::outcome::CallSource::Pod(key), .. }] = &calls[..] else {
            panic!("{calls:?}")
        };
        assert_eq!(key.to_string(), expected, "{from}");
    }
    assert!(find_calls(&facts, &flag, &json!({"from": "db-0", "to": "10.0.0.1:80"})).is_err());
}

#[test]
fn sends_what_was_dialled_unless_the_question_says_otherwise() {
    let facts = read_snapshot("");
    for (mut line, expected) in [
        (json!({"to": "10.96.0.7:80", "send": "http"}), Some("10.96.0.7")),
        (json!({"to": "[fd00::7]:81", "send": "http2"}), Some("[fd00::7]:81")),
        (json!({"to": "shop/web:8080", "send": "http"}), Some("10.244.1.7:8080")),
        (json!({"to": "http://web:81/a"}), Some("web:81")),
        (json!({"to": "http://web", "Host": "x"}), Some("x")),
        (json!({"to": "http://web", "headers": {"HOST": "x"}}), Some("x")),
        (json!({"to": "http://web", "host": ""}), None),
        (json!({"to": "https://web.shop.svc.cluster.local."}), Some("web.shop.svc.cluster.local")),
        (json!({"to": "https://10.96.0.7"}), None),
        (json!({"to": "https://web", "sni": ""}), None),
    ] {
        line["from"] = json!("shop/db-0");
        let sends = find_calls(&facts, &NameScope::default(), &line).unwrap().remove(0).sends;
        let (ClientBytes::Http { host: name, .. } | ClientBytes::Tls { sni: name, .. }) = sends else {
            panic!("{line}")
        };
        assert_eq!(name, MaybeKnown::Known(expected.map(Into::into)), "{line}");
    }
}

#[test]
fn assumes_the_declared_protocol_only_for_the_name_of_a_service() {
    let mut explainer = Explainer::new(read_snapshot(""));
    for (to, class) in [("web:80", "mesh-routed"), ("10.96.0.7:80", "undetermined"), ("db:8008", "undetermined")] {
        let answer = answer_batch(&mut explainer, &json!({"from": "shop/db-0", "to": to}).to_string()).0.remove(0);
        assert_eq!(answer["class"], class, "{to}");
        assert_eq!(answer["caveats"].to_string().contains("assumed to send http"), to == "web:80", "{to}");
    }
}

fn call_from_db(more: &str, to: &str) -> Value {
    let question = json!({"from": "shop/db-0", "to": to, "send": "http", "host": "web"});
    answer_batch(&mut Explainer::new(read_snapshot(more)), &question.to_string()).0.remove(0)
}

#[test]
fn says_first_that_a_client_without_dns_cannot_resolve_a_name() {
    let policy = "---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: own, namespace: shop}
spec: {podSelector: {}, policyTypes: [Egress], egress: [{to: [{podSelector: {}}]}]}";
    let (by_name, by_ip) = (call_from_db(policy, "web:80"), call_from_db(policy, "10.96.0.7:80"));
    assert!(
        by_name["gaps"][0]["says"].as_str().unwrap().starts_with("this call fails before it connects"),
        "{by_name}"
    );
    assert!(by_name["remedy"].as_str().unwrap().contains("to port 53 of the cluster's DNS"), "{by_name}");
    assert!(by_ip["remedy"].as_str().unwrap().starts_with("Nothing"), "{by_ip}");
}

#[test]
fn a_port_that_the_service_lacks_is_not_delivered() {
    let answer = call_from_db("", "web:81");
    assert_eq!((&answer["class"], &answer["reason"]), (&json!("rejected"), &json!("timed-out")), "{answer}");
    assert_eq!(answer["remedy"], "Call a port of Service shop/web, such as 80, or add this port to it.");
}

#[test]
fn reads_a_batch_in_utf16() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("facts.yaml"), format!("{OBJECTS}{}", pods())).unwrap();
    let line = format!("\u{feff}{}\r\n", json!({"from": "db-0", "to": "http://web"}));
    fs::write(folder.path().join("calls"), line.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
    let output = command.args(["explain", "--facts", "facts.yaml", "--batch", "calls"]).current_dir(&folder).output();
    assert!(String::from_utf8_lossy(&output.unwrap().stdout).starts_with("MESH-ROUTED"));
}

#[test]
fn answers_with_the_worst_pod_of_a_workload_and_names_the_others() {
    let mut explainer = Explainer::new(read_snapshot(""));
    let line = r#"{"from": "shop/cart", "to": "http://web"}"#;
    let answer = answer_batch(&mut explainer, line).0.remove(0);
    assert_eq!(
        (&answer["reason"], &answer["from"]["pod"]),
        (&json!("plaintext-to-strict"), &json!("cart-6d4b7-bbbbb"))
    );
    let mut out = Vec::new();
    let result = explain_batch(
        &mut explainer,
        line.as_bytes(),
        AnswerFormat::Text,
        &ClassGuard { fail_on: vec!["mesh-routed".into()], allowed: Vec::new() },
        &mut out,
    );
    assert!(!result.unwrap().is_passed(), "--fail-on judges the other pods too");
    let text = String::from_utf8(out).unwrap();
    assert!(text.contains("1 of 2 calls; mesh-routed") && text.contains("shop/cart-6d4b7-aaaaa"), "{text}");
    assert_eq!(text.lines().count(), 1);
}

#[test]
fn the_calls_within_a_large_workload_grow_linearly_and_include_each_pod() {
    let mut many = String::new();
    for number in 0..200 {
        let _ = write!(
            many,
            "{}",
            pod(&format!("big/es-{number}"), &format!("10.244.2.{number}"), "StatefulSet/es", true, true)
        );
    }
    let line = json!({"from": "big/es", "to": "big/es:9300"});
    let calls = find_calls(&read_snapshot(&many), &NameScope::default(), &line).unwrap();
    assert!(calls.len() < 800, "{}", calls.len());
    assert_eq!(calls.iter().map(|call| &call.from).collect::<std::collections::HashSet<_>>().len(), 200);
    assert_eq!(calls.iter().map(|call| call.to).collect::<std::collections::HashSet<_>>().len(), 200);
}

#[test]
fn takes_several_files_a_namespace_and_a_url_on_the_command_line() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("a.yaml"), OBJECTS).unwrap();
    fs::write(folder.path().join("b.yaml"), pods()).unwrap();
    let args = "explain --facts a.yaml b.yaml -R -n shop --from web --to http://web/health -X POST -H x-user:ann";
    let output =
        Command::new(env!("CARGO_BIN_EXE_mesh-tracer")).args(args.split(' ')).current_dir(&folder).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).starts_with("MESH-ROUTED"), "{output:?}");
}
