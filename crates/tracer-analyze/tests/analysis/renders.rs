//! The effect of a new render on the calls.

use crate::manifests::{headless, object, parse, service, with_options, workload, yaml};
use serde_json::Value;
use tracer_analyze::{MeshFacts, compare};
use tracer_api::RenderImpact;
use tracer_objects::{ClusterEvent, IstioInstallation, lower};

fn shop() -> Vec<Value> {
    vec![
        workload("cart", 1, "image: cart, env: [{name: WEB, value: 'http://web'}, {name: DB_ADDR, value: 'db:7000'}]"),
        workload("web", 1, "image: web"),
        service("web", "{name: http, port: 80}"),
        workload("db", 1, "image: db"),
        service("db", "{name: tcp, port: 7000}"),
    ]
}

fn with(more: &[Value]) -> Vec<Value> {
    let is_replaced =
        |own: &Value| more.iter().any(|new| new["kind"] == own["kind"] && new["metadata"] == own["metadata"]);
    shop().into_iter().filter(|own| !is_replaced(own)).chain(more.iter().cloned()).collect()
}

fn without(kind: &str, name: &str) -> Vec<Value> {
    shop().into_iter().filter(|own| own["kind"] != kind || own["metadata"]["name"] != name).collect()
}

fn compare_in(mesh: Option<&MeshFacts>, base: &[Value], new: &[Value]) -> RenderImpact {
    with_options(mesh, |options| compare(&parse(base), &parse(new), options)).unwrap().answer
}

/// Returns the conclusion, and the effect on each call of a workload.
fn summarize(answer: &RenderImpact) -> String {
    let calls = answer.calls.iter().filter(|own| own.check != "service");
    let lines = calls.map(|own| format!("{} {}", own.effect, own.describe().replace("StatefulSet apps/", "")));
    [answer.conclusion.to_string()].into_iter().chain(lines).collect::<Vec<_>>().join(", ")
}

fn istio(kind: &str, spec: &str) -> Value {
    let group = if kind.contains("Auth") { "security.istio.io/v1" } else { "networking.istio.io/v1alpha3" };
    object(group, kind, "new", spec)
}

#[test]
fn names_each_call_that_changes() {
    let egress = |ports| {
        object(
            "networking.k8s.io/v1",
            "NetworkPolicy",
            "web",
            &format!(
                "{{podSelector: {{matchLabels: {{app: web}}}}, policyTypes: [Egress], egress: [{{ports: [{{port: 53, protocol: UDP}}, {ports}]}}]}}"
            ),
        )
    };
    let of_web = "selector: {matchLabels: {app: web}}";
    for (new, expected) in [
        (shop(), "clear"),
        (with(&[workload("web", 3, "image: 'web:2'")]), "clear"),
        (with(&[service("web", "{name: http, port: 8080}")]), "problems, breaks cart -> web:80"),
        (with(&[service("web", "{name: http, port: 80, targetPort: 81}")]), "incomplete, unknown cart -> web:80"),
        (without("Service", "web"), "problems, breaks cart -> web:80"),
        (without("StatefulSet", "web"), "problems, breaks cart -> web:80"),
        (without("StatefulSet", "cart"), "clear"),
        (with(&[service("db", "{name: http, port: 7000}")]), "incomplete, unknown cart -> db:7000"),
        (with(&[istio("AuthorizationPolicy", &format!("{{{of_web}}}"))]), "problems, breaks cart -> web:80"),
        (
            with(&[istio(
                "AuthorizationPolicy",
                &format!("{{{of_web}, action: DENY, rules: [{{to: [{{operation: {{paths: [/admin]}}}}]}}]}}"),
            )]),
            "incomplete, unknown cart -> web:80",
        ),
        (
            with(&[istio("PeerAuthentication", "{mtls: {mode: DISABLE}}")]),
            "clear, decrypts cart -> db:7000, decrypts cart -> web:80",
        ),
        (
            with(&[workload("ring", 2, "image: ring, args: ['--advertise=$(POD_IP):7946']")]),
            "problems, breaks ring -> ring:7946",
        ),
        (with(&[egress("{port: 443}")]), "problems"),
        (with(&[egress("{port: 15012}")]), "clear"),
    ] {
        let answer = compare_in(None, &shop(), &new);
        assert_eq!(summarize(&answer), expected, "{answer:#?}");
    }
}

#[test]
fn an_old_error_does_not_fail_the_change() {
    let ring = workload("ring", 2, "image: ring, args: ['--advertise=$(POD_IP):7946']");
    let base = with(std::slice::from_ref(&ring));
    let same = compare_in(None, &base, &with(&[ring.clone(), workload("web", 2, "image: web")]));
    assert_eq!((summarize(&same), same.old_errors, same.findings.len()), ("clear".to_owned(), 1, 0));
    let mended = compare_in(None, &base, &with(&[ring, headless("ring", "{name: tcp, port: 7946}")]));
    assert_eq!(summarize(&mended), "clear, mends ring -> ring:7946");
}

#[test]
fn an_unsimulated_object_counts_only_if_it_changes() {
    let patches = |name: &str| {
        format!(
            "{{configPatches: [{{applyTo: HTTP_FILTER, patch: {{operation: INSERT_FIRST, value: {{name: {name}}}}}}}]}}"
        )
    };
    let filter = |name| istio("EnvoyFilter", &patches(name));
    let base = with(&[filter("a")]);
    assert_eq!(compare_in(None, &base, &with(&[filter("a"), workload("web", 2, "image: web")])).conclusion, "clear");
    assert_eq!(compare_in(None, &base, &with(&[filter("b")])).conclusion, "incomplete");
    assert_eq!(compare_in(None, &base, &shop()).conclusion, "incomplete");
}

#[test]
fn a_deleted_object_leaves_the_mesh_in_which_it_is_installed() {
    let namespace =
        yaml("{apiVersion: v1, kind: Namespace, metadata: {name: apps, labels: {istio-injection: enabled}}}");
    let (installed, istio) =
        (parse(&[namespace, service("web", "{name: http, port: 80}")]), IstioInstallation::default());
    let to_delta = |own: &tracer_objects::SourceObject| {
        lower(&ClusterEvent::Applied(Box::new(own.decode(&istio).unwrap()?)), &istio).unwrap()
    };
    let mesh = MeshFacts { deltas: installed.objects.iter().filter_map(to_delta).collect(), ..MeshFacts::default() };
    assert_eq!(
        summarize(&compare_in(Some(&mesh), &shop(), &without("Service", "web"))),
        "problems, breaks cart -> web:80"
    );
}

#[test]
fn a_change_without_any_call_is_no_evidence() {
    let answer = compare_in(None, &[workload("a", 1, "image: a")], &[workload("a", 1, "image: b")]);
    assert_eq!(answer.gaps[0].code, "no-evidence");
}

#[test]
fn follows_the_ports_of_a_database() {
    let render = |port: &str| {
        let client = "image: cart, env: [{name: DB_HOST, value: db}, {name: DB_PORT, value: '5432'}]";
        [
            workload("cart", 1, client),
            workload("db", 1, "image: db, ports: [{containerPort: 5432}]"),
            service("db", port),
        ]
    };
    for (port, expected) in [
        ("{name: tcp, port: 5432}", "clear"),
        ("{port: 5432, targetPort: 5433}", "problems, unknown cart -> db:5432"),
        ("{name: http, port: 5432}", "incomplete, unknown cart -> db:5432"),
        ("{port: 5433, targetPort: 5432}", "problems, breaks cart -> db:5432"),
    ] {
        assert_eq!(summarize(&compare_in(None, &render("{port: 5432}"), &render(port))), expected, "{port}");
    }
}

#[test]
fn a_mistake_is_new_only_if_its_object_changes() {
    let render = |port| with(&[service("db", &format!("{{name: tcp, port: 7000, targetport: {port}}}"))]);
    assert_eq!(compare_in(None, &render(1), &render(1)).findings, []);
    assert_eq!(compare_in(None, &render(1), &render(2)).findings[0].check, "input");
}

#[test]
fn tls_on_a_port_for_grpc_breaks_although_the_former_bytes_would_pass() {
    let render = |flag| {
        let set = workload("db", 3, &format!("image: cockroach, args: [--join=db, {flag}]"));
        [set, headless("db", "{name: grpc, port: 26257}")]
    };
    let answer = compare_in(None, &render("--insecure"), &render("--certs-dir=certs"));
    assert!(summarize(&answer).starts_with("problems, breaks db -> "), "{answer:#?}");
}

#[test]
fn a_service_whose_policy_admits_only_unknown_clients_is_not_cleared() {
    let policy = |client: &str| {
        let peer = format!("{{podSelector: {{matchLabels: {{app: {client}}}}}}}");
        let spec = format!("{{podSelector: {{matchLabels: {{app: far}}}}, ingress: [{{from: [{peer}]}}]}}");
        object("networking.k8s.io/v1", "NetworkPolicy", "far", &spec)
    };
    let render = |port: Option<&str>, client| {
        let objects = [workload("far", 2, "image: far"), policy(client)].into_iter();
        with(&objects.chain(port.map(|own| service("far", own))).collect::<Vec<_>>())
    };
    let port = Some("{name: http, port: 80}");
    for (new, expected) in [
        (render(port, "one"), "clear"),
        (render(None, "one"), "problems"),
        (render(Some("{name: http, port: 80, targetPort: 81}"), "one"), "incomplete"),
        (render(port, "other"), "incomplete"),
    ] {
        assert_eq!(summarize(&compare_in(None, &render(port, "one"), &new)), expected);
    }
}
