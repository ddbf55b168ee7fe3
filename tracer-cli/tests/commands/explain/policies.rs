//! What `explain` reports about policies, extensions and versions. The tests use the cluster of `odd_facts.rs`.

use super::odd_facts::{answer, send_request};
use super::text_set;
use serde_json::Value;

/// Returns an object in the namespace of the server `data/db-0`.
fn object(group: &str, kind: &str, spec: &str) -> String {
    format!("{{apiVersion: {group}, kind: {kind}, metadata: {{name: guard, namespace: data}}, spec: {{{spec}}}}}")
}

fn istiod(version: &str) -> String {
    format!(
        "{{apiVersion: apps/v1, kind: Deployment, metadata: {{name: istiod, namespace: istio-system}}, \
         spec: {{template: {{spec: {{containers: [{{name: discovery, image: 'istio/pilot:{version}'}}]}}}}}}}}"
    )
}

fn request_path(objects: &[&str], path: &str) -> Value {
    let call = r#""from":"shop/web-0","to":"10.0.0.3:8080","send":"http","host":"db.data""#;
    answer(objects, &format!(r#"{{{call},"path":"{path}"}}"#))
}

const DENY_ADMIN: &str =
    "action: DENY, rules: [{to: [{operation: {methods: [POST]}}]}, {to: [{operation: {paths: ['/admin*']}}]}]";

#[test]
fn names_the_rule_that_denies_a_request() {
    let policy = object("security.istio.io/v1", "AuthorizationPolicy", DENY_ADMIN);
    let denied = request_path(&[&policy], "/admin/users");
    assert_eq!(denied["reason"], "authorization-denied", "{denied}");
    let last_step = denied["steps"].as_array().and_then(|steps| steps.last()).expect("a step");
    assert_eq!(last_step["because"], "AuthorizationPolicy data/guard, rule 2");

    let allowed = request_path(&[&policy], "/shop");
    assert!(allowed["reason"] == "host-matched" && text_set(&allowed["caveats"]).is_empty(), "{allowed}");
}

/// If the expression of a rewrite cannot be evaluated, the path that the destination receives is unknown.
#[test]
fn reports_that_a_denial_depends_on_the_path() {
    let deny = "action: DENY, rules: [{to: [{operation: {paths: ['/admin*']}}]}]";
    let policy = object("security.istio.io/v1", "AuthorizationPolicy", deny);
    let rewrite = "hosts: [db], http: [{rewrite: {uriRegexRewrite: {match: '(', rewrite: /v2/}}, route: [{destination: {host: db}}]}]";
    let answer = request_path(&[&policy, &object("networking.istio.io/v1", "VirtualService", rewrite)], "/shop");
    let expected = "AuthorizationPolicy data/guard selects db-0 and may deny the call: that depends on the path";
    assert_eq!(text_set(&answer["caveats"]), [expected].into(), "{answer}");
}

#[test]
fn ignores_the_case_of_methods_in_newer_releases() {
    let deny = "action: DENY, rules: [{to: [{operation: {methods: [get]}}]}]";
    let policy = object("security.istio.io/v1", "AuthorizationPolicy", deny);
    for (version, reason) in [("1.31.1", "host-matched"), ("1.31.2", "authorization-denied")] {
        assert_eq!(send_request(&[&policy, &istiod(version)], "db.data")["reason"], reason, "{version}");
    }
}

#[test]
fn refuses_a_request_without_a_required_token() {
    for (presence, reason) in [("OPTIONAL", "host-matched"), ("REQUIRED", "token-refused")] {
        let rules = format!("jwtRules: [{{issuer: shop, jwksUri: 'https://shop.example/keys', presence: {presence}}}]");
        let policy = object("security.istio.io/v1", "RequestAuthentication", &rules);
        assert_eq!(send_request(&[&policy], "db.data")["reason"], reason, "{presence}");
    }
}

#[test]
fn reports_that_the_token_of_a_rewritten_request_is_unknown() {
    let rewrite =
        "hosts: [db], http: [{headers: {request: {set: {authorization: a}}}, route: [{destination: {host: db}}]}]";
    let route = object("networking.istio.io/v1", "VirtualService", rewrite);
    let expected = "RequestAuthentication data/guard selects db-0 and may reject the token";
    for (spec, is_named) in
        [("jwtRules: [{issuer: shop, jwksUri: 'https://shop.example/keys'}]", true), ("jwtRules: []", false)]
    {
        let answer = request_path(&[&object("security.istio.io/v1", "RequestAuthentication", spec), &route], "/shop");
        assert_eq!(text_set(&answer["caveats"]), is_named.then_some(expected).into_iter().collect(), "{spec}");
    }
}

#[test]
fn names_a_wasm_plugin_only_if_it_sees_the_call() {
    let expected = "WasmPlugin data/guard changes the configuration of db-0 for this call and is not simulated";
    for (spec, is_named) in [
        ("url: 'oci://example/plugin'", true),
        ("selector: {matchLabels: {app: db}}, match: [{mode: SERVER, ports: [{number: 8080}]}]", true),
        ("selector: {matchLabels: {app: other}}", false),
        ("match: [{mode: CLIENT}]", false),
        ("match: [{ports: [{number: 9000}]}]", false),
        ("targetRefs: [{kind: Gateway, name: waypoint}]", false),
    ] {
        let answer = send_request(&[&object("extensions.istio.io/v1alpha1", "WasmPlugin", spec)], "db.data");
        assert_eq!(text_set(&answer["caveats"]), is_named.then_some(expected).into_iter().collect(), "{spec}");
    }
}

#[test]
fn names_a_route_that_is_ignored() {
    let spec = "parentRefs: [{group: '', kind: Service, name: db}], rules: [{filters: [{type: ExtensionRef}]}]";
    let answer = send_request(&[&object("gateway.networking.k8s.io/v1", "HTTPRoute", spec)], "db.data");
    assert_eq!(answer["reason"], "host-matched", "{answer}");
    assert!(answer["caveats"].to_string().contains("HTTPRoute data/guard: spec.rules"), "{answer}");
}

#[test]
fn names_an_unchecked_version_once() {
    // The question has no field `send`, so the client's bytes are unknown and the answer has several outcomes. Each
    // outcome involves two sidecars. The caveat about Istio's version must still appear only once.
    let caveats =
        |version| answer(&[&istiod(version)], r#"{"from":"shop/web-0","to":"10.0.0.3:8080"}"#)["caveats"].clone();
    let expected = "this call uses Istio 1.33.0, but the rules were checked only with 1.30 to 1.32";
    assert_eq!(caveats("1.33.0"), Value::from([expected]));
    assert_eq!(caveats("1.32.1"), Value::Array(Vec::new()));
}
