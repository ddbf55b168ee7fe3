//! `impact` with other revisions and domains, and with an unknown mesh configuration.

use super::{SHARED, config_map, istiod, object, run};
use serde_json::Value;

const CALL: &str = r#"{"id": 1, "from": "shop/cart-0", "to": "10.96.0.70:8080", "send": "http", "host": "web"}"#;

fn disable_tls(host: &str) -> String {
    let spec = format!("spec: {{host: {host}, trafficPolicy: {{tls: {{mode: DISABLE}}}}}}");
    object("networking.istio.io/v1", "DestinationRule", "shop/web", &spec).to_string()
}

fn run_on_call(objects: &[Value], change: &str) -> super::Printed {
    run("demo", objects, &[("calls", CALL), ("change", change)], "impact --calls calls -f change")
}

#[test]
fn applies_a_rule_for_a_host_in_the_cluster_domain() {
    let objects =
        [config_map("istio-system/istio", ""), istiod("istio-system/istiod", "args: [--domain=corp.example]")];
    for (domain, status) in [("corp.example", 1), ("cluster.local", 0)] {
        let printed = run_on_call(&objects, &disable_tls(&format!("web.shop.svc.{domain}")));
        assert_eq!((printed.status, printed.out.contains("breaks")), (Some(status), status == 1), "{printed:?}");
    }
}

#[test]
fn puts_the_strict_policy_into_the_root_namespace_of_the_only_revision() {
    let objects = [
        config_map("aks-istio-system/istio-asm-1-30", "rootNamespace: aks-istio-system"),
        istiod("aks-istio-system/istiod-asm-1-30", ""),
    ];
    for flags in ["", " --istio-namespace aks-istio-system --revisions asm-1-30"] {
        let out = run("basic", &objects, &[], &format!("impact --strict --tape TAPE{flags}")).out;
        assert!(out.contains("with-exceptions") && out.contains("namespace: aks-istio-system"), "{out}");
        assert!(!out.contains("namespace: istio-system"), "{out}");
    }
}

#[test]
fn calls_nothing_safe_without_the_configuration_of_istiod() {
    let objects = [config_map("istio-system/istio", ""), istiod("istio-system/istiod", SHARED)];
    let harmless = disable_tls("elsewhere.example");
    let on_call = run_on_call(&objects, &harmless);
    assert!(on_call.status == Some(1) && on_call.out.contains("unknown"), "{on_call:?}");
    assert!(on_call.out.contains("istio-system/shared"), "{on_call:?}");

    let on_tape = run("basic", &objects, &[("change", &harmless)], "impact --tape TAPE -f change");
    assert!(on_tape.status == Some(1) && on_tape.out.contains("if the assumed mesh configuration"), "{on_tape:?}");

    let strict = run("basic", &objects, &[], "impact --strict --tape TAPE");
    assert!(strict.status == Some(1) && strict.out.contains("istio-system/shared"), "{strict:?}");
    assert!(!strict.out.contains("can be STRICT") && !strict.out.contains("kubectl apply"), "{strict:?}");
}

#[test]
fn refuses_a_route_without_weights() {
    let spec = "spec: {hosts: [web], http: [{route: [{destination: {host: web}}, {destination: {host: other}}]}]}";
    let route = object("networking.istio.io/v1", "VirtualService", "shop/web", spec);
    let printed = run_on_call(&[], &route.to_string());
    assert!(printed.status == Some(2) && printed.errors.contains("weight"), "{printed:?}");

    let answer = super::explain("demo", &[route], "--from shop/cart-0 --to 10.96.0.70:8080 --send http --host web");
    assert!(answer["candidates"].as_array().unwrap().len() == 2 && super::has_caveat(&answer, "weight"), "{answer}");
}
