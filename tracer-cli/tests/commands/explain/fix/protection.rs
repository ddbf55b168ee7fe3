//! Patches and advice name the checks that they end, and no advice removes the requirement of a token.

use super::cluster::{
    TestCluster, ambient_pod, assert_texts, istio_object, mesh_config, plain_pod, pod, service, waypoint, with,
};
use serde_json::{Value, json};

const WEB: &str = "10.96.0.1:80";

/// Returns a STRICT cluster in which `web` has this name for its port 80.
fn shop(port: &str, more: impl IntoIterator<Item = Value>) -> TestCluster {
    let web = service("web", "10.96.0.1", "web", &[(port, 80)]);
    TestCluster::strict([pod("web-0", 10, &[80]), pod("cart-0", 20, &[]), web].into_iter().chain(more))
}

fn policy(name: &str, action: &str, rules: &Value) -> Value {
    istio_object("AuthorizationPolicy", name, &json!({"action": action, "rules": rules}))
}

fn sign_in() -> Value {
    let rule = json!({"issuer": "https://id.example", "jwksUri": "https://id.example/keys"});
    istio_object("RequestAuthentication", "sign-in", &json!({"jwtRules": [rule]}))
}

fn from(source: &Value) -> Value {
    json!({"from": [{"source": source}]})
}

fn members() -> Value {
    policy("members", "ALLOW", &json!([from(&json!({"requestPrincipals": ["*"]}))]))
}

fn at_waypoint(policy: Value) -> Value {
    with(policy, &[("spec targetRefs", json!([{"group": "", "kind": "Service", "name": "web"}]))])
}

#[test]
fn an_opaque_port_names_each_check_that_ends() {
    let own_namespace = from(&json!({"namespaces": ["app"]}));
    let allow = policy("mixed", "ALLOW", &json!([own_namespace, {"to": [{"operation": {"methods": ["PUT"]}}]}]));
    let far_admin =
        json!([{"from": [{"source": {"namespaces": ["far"]}}], "to": [{"operation": {"paths": ["/admin"]}}]}]);
    let custom = with(policy("ask", "CUSTOM", &json!([{}])), &[("spec provider name", json!("opa"))]);
    let provider = mesh_config(
        "extensionProviders: [{name: opa, envoyExtAuthzHttp: {service: web.app.svc.cluster.local, port: 80}}]",
    );
    for (objects, lost, warning) in [
        (vec![sign_in()], "the token check of RequestAuthentication app/sign-in", None),
        (vec![custom, provider], "provider opa of AuthorizationPolicy app/ask", None),
        (
            vec![allow],
            "HTTP conditions of AuthorizationPolicy app/mixed",
            Some("rule 2 of AuthorizationPolicy app/mixed will match nothing"),
        ),
        (
            vec![policy("no", "DENY", &far_admin)],
            "HTTP conditions of AuthorizationPolicy app/no",
            Some("rule 1 of AuthorizationPolicy app/no will ignore"),
        ),
    ] {
        for send in ["tls", "tcp", "none"] {
            let answer = shop("http", objects.clone()).ask("cart-0", WEB, send);
            assert_texts(&answer, "lowers_protection", &["port 80 of app/web", lost], &[]);
            assert_texts(&answer, "patch", &["appProtocol", lost], &[]);
            assert_eq!(answer["warnings"].as_array().map(Vec::len), warning.map(|_| 1), "{answer}");
            assert_texts(&answer, "warnings", warning.as_slice(), &[]);
        }
    }
}

#[test]
fn a_harmless_patch_has_no_warning() {
    let other_port = json!([{"to": [{"operation": {"ports": ["81"], "paths": ["/admin"]}}]}]);
    let by_namespace = policy("own", "ALLOW", &json!([from(&json!({"namespaces": ["app"]}))]));
    let dry_run = with(members(), &[("metadata annotations istio.io/dry-run", json!("true"))]);
    let elsewhere = with(sign_in(), &[("spec selector matchLabels app", json!("cart"))]);
    for object in [policy("no", "DENY", &other_port), by_namespace, dry_run, elsewhere] {
        let cluster = shop("http", [object, pod("pay-0", 21, &[]), pod("far/job-0", 22, &[])]);
        for answer in [cluster.ask("cart-0", WEB, "tls"), cluster.ask("cart-0", "10.1.0.10:80", "http")] {
            assert_texts(&answer, "patch", &["kind: Service"], &["# Lowers protection", "# Warning"]);
            assert_eq!(answer["lowers_protection"], Value::Null, "{answer}");
        }
    }
}

#[test]
fn an_opaque_port_names_its_routes_and_the_policies_of_its_waypoint() {
    let routes = istio_object(
        "VirtualService",
        "routes",
        &json!({"hosts": ["web"], "http": [{"route": [{"destination": {"host": "web"}}]}]}),
    );
    let answer = shop("web", [routes]).ask("cart-0", WEB, "none");
    assert_texts(&answer, "lowers_protection", &["the HTTP routes of VirtualService app/routes"], &[]);
    let answer = shop("http", waypoint().into_iter().chain([at_waypoint(sign_in())])).ask("cart-0", WEB, "tls");
    assert_texts(&answer, "lowers_protection", &["port 80 of Service app/web", "app/sign-in"], &[]);
}

#[test]
fn prefers_the_patch_that_keeps_the_checks() {
    let ask = |more: Vec<Value>| {
        let objects =
            [pod("db-0", 10, &[8080, 3306]), pod("cart-0", 20, &[]), service("db", "None", "db", &[("http", 8080)])];
        TestCluster::strict(objects.into_iter().chain(more)).ask("cart-0", "10.1.0.10:8080", "http")
    };
    assert_texts(&ask(vec![]), "patch", &["appProtocol: auto", "tcp-3306"], &["db-headless"]);
    let answer = ask(vec![sign_in()]);
    assert_texts(&answer, "patch", &["db-headless", "port-8080"], &["appProtocol", "3306", "Lowers"]);
}

#[test]
fn plaintext_names_the_rules_that_it_evades() {
    let deny = policy("no-far", "DENY", &json!([from(&json!({"namespaces": ["far"]}))]));
    let answer = shop("http", [deny, plain_pod("old-0", 30, &[])]).ask("old-0", WEB, "http");
    assert_texts(
        &answer,
        "lowers_protection",
        &["will accept plaintext", "evade rule 1 of AuthorizationPolicy app/no-far"],
        &[],
    );
}

#[test]
fn a_visible_service_names_the_other_clients_and_ports() {
    let sidecar = json!({"egress": [{"hosts": ["./*"]}], "outboundTrafficPolicy": {"mode": "REGISTRY_ONLY"}});
    let ask = |ports: &[(&str, u16)], more: Option<Value>| {
        let objects = [pod("data/db-0", 10, &[]), pod("cart-0", 20, &[]), service("data/db", "10.96.0.1", "db", ports)];
        let objects = objects.into_iter().chain(more).chain([istio_object("Sidecar", "narrow", &sidecar)]);
        TestCluster::strict(objects).ask("cart-0", "10.96.0.1:5432", "tcp")
    };
    assert_texts(&ask(&[("tcp", 5432)], None), "patch", &["kind: Sidecar"], &["Lowers"]);
    assert_texts(
        &ask(&[("tcp", 5432)], Some(pod("pay-0", 21, &[]))),
        "lowers_protection",
        &["Sidecar app/narrow", "from app/pay"],
        &[],
    );
    assert_texts(
        &ask(&[("tcp", 5432), ("tcp-admin", 9000)], None),
        "lowers_protection",
        &["port 9000 of Service data/db"],
        &["5432"],
    );
}

#[test]
fn a_label_names_the_other_pods_that_lose_mutual_tls() {
    let labelled = with(plain_pod("db-1", 11, &[]), &[("metadata labels security.istio.io/tlsMode", json!("istio"))]);
    let objects =
        [pod("db-0", 10, &[]), labelled, pod("cart-0", 20, &[]), service("db", "None", "db", &[("tcp", 9000)])];
    let answer = TestCluster::new(objects).ask("cart-0", "10.1.0.11:9000", "tcp");
    assert_texts(&answer, "lowers_protection", &["port 9000 of app/db will lose their encryption"], &[]);
}

#[test]
fn a_remedy_without_a_patch_names_what_it_would_end() {
    let answer = shop("http", [sign_in(), members()]).ask("cart-0", WEB, "tls");
    assert_eq!(answer["patch"], Value::Null, "{answer}");
    assert_texts(
        &answer,
        "remedy",
        &["turns off", "RequestAuthentication app/sign-in", "AuthorizationPolicy app/members"],
        &[],
    );
}

#[test]
fn a_missing_token_gets_no_rule_for_the_client() {
    let claim = json!([{"when": [{"key": "request.auth.claims[group]", "values": ["admin"]}]}]);
    let anonymous = json!([from(&json!({"notRequestPrincipals": ["*"]}))]);
    let other_client = policy("another", "ALLOW", &json!([from(&json!({"namespaces": ["far"]}))]));
    for objects in [
        vec![members(), other_client],
        vec![policy("members", "ALLOW", &claim)],
        vec![policy("members", "DENY", &anonymous)],
    ] {
        let objects = objects.into_iter().chain([sign_in()]);
        let ambient = [
            ambient_pod("web-0", 10, &[]),
            ambient_pod("cart-0", 20, &[]),
            service("web", "10.96.0.1", "web", &[("http", 80)]),
        ];
        let ambient = TestCluster::new(ambient.into_iter().chain(waypoint()).chain(objects.clone().map(at_waypoint)));
        for cluster in [shop("http", objects), ambient] {
            let answer = cluster.ask("cart-0", WEB, "http");
            assert_texts(&answer, "explanation", &["A token is missing", "AuthorizationPolicy app/members"], &[]);
            assert_texts(&answer, "remedy", &["issuer https://id.example", "app/sign-in"], &["add a rule", "narrow"]);
        }
    }
    assert_texts(
        &shop("http", [members()]).ask("cart-0", WEB, "http"),
        "remedy",
        &["No RequestAuthentication"],
        &["add a rule"],
    );
}

#[test]
fn other_denials_keep_the_requirement_of_a_token() {
    let web = || service("web", "10.96.0.1", "web", &[("http", 80)]);
    let ambient = TestCluster::new([ambient_pod("web-0", 10, &[]), ambient_pod("cart-0", 20, &[]), web(), members()]);
    let both = policy("members", "ALLOW", &json!([from(&json!({"requestPrincipals": ["*"], "namespaces": ["app"]}))]));
    let plain = TestCluster::new([pod("web-0", 10, &[]), plain_pod("cart-0", 20, &[]), web(), both, sign_in()]);
    let far = policy("members", "ALLOW", &json!([from(&json!({"requestPrincipals": ["*"], "namespaces": ["far"]}))]));
    for (cluster, remedy) in [
        (shop("tcp", [members(), sign_in()]), "declare it as HTTP"),
        (ambient, "a waypoint"),
        (plain, "Inject a sidecar"),
        (shop("http", [far, sign_in()]), "extend that rule"),
    ] {
        let answer = cluster.ask("cart-0", WEB, "http");
        assert_texts(&answer, "explanation", &["AuthorizationPolicy app/members"], &[]);
        assert_texts(&answer, "remedy", &[remedy, "token"], &["add a rule", "ipBlocks"]);
    }
}
