//! Gateways, proxyless gRPC, allocated addresses, and the kinds that are not simulated.

use super::{config_map, explain, has_caveat, object, pod, sidecar_pod};
use serde_json::{Value, json};

const TO_WEB: &str = "--to 10.244.1.70:8080 --send http --host web.shop";

#[test]
fn a_gateway_needs_no_injection() {
    let metadata = "annotations: {sidecar.istio.io/inject: 'false'}";
    for network in ["", ", hostNetwork: true"] {
        let spec = format!("containers: [{{name: istio-proxy, args: [proxy, router, --domain, x]}}]{network}");
        let gateway = pod("istio-system/ingress-0", "10.244.1.200", metadata, &spec);
        let answer = explain("demo", &[gateway], &format!("--from istio-system/ingress-0 {TO_WEB}"));
        assert_eq!((&answer["reason"], &answer["patch"]), (&json!("from-gateway"), &Value::Null), "{answer}");
    }
}

#[test]
fn a_proxyless_grpc_pod_is_no_gateway() {
    let templates = [
        ("inject.istio.io/templates: grpc-agent", "{name: istio-proxy}"),
        ("inject.istio.io/templates: grpc-simple", "{name: app}"),
        ("", "{name: istio-proxy, args: [proxy, sidecar]}"),
    ];
    for (annotation, container) in templates {
        let metadata = format!("annotations: {{sidecar.istio.io/status: '{{}}', {annotation}}}");
        let objects = [pod("shop/grpc-0", "10.244.1.200", &metadata, &format!("containers: [{container}]"))];
        let to = explain("demo", &objects, "--from data/legacy-0 --to 10.244.1.200:7070 --send tcp");
        assert_eq!(to["reason"], "not-in-mesh", "{to}");
        // The gRPC library may have a mesh certificate, so opening the port is no fix.
        let from = explain("demo", &objects, &format!("--from shop/grpc-0 {TO_WEB}"));
        assert!(from["class"] == "undetermined" && from["patch"].is_null() && has_caveat(&from, "proxyless"), "{from}");
    }
}

fn database(name: &str, address: &str, labels: &str) -> Value {
    let host = format!("{name}.example.com");
    let rest = format!(
        "metadata: {{labels: {{{labels}}}}}, status: {{addresses: [{{host: {host}, value: {address}}}]}}, \
         spec: {{hosts: [{host}], resolution: DNS, ports: [{{number: 5432, name: tcp, protocol: TCP}}]}}"
    );
    object("networking.istio.io/v1", "ServiceEntry", &format!("shop/{name}"), &rest)
}

#[test]
fn a_sidecar_with_dns_capture_uses_allocated_addresses() {
    let dns_capture =
        |is_on: bool| format!("proxy.istio.io/config: 'proxyMetadata: {{ISTIO_META_DNS_CAPTURE: \"{is_on}\"}}'");
    let objects = [
        database("first", "240.240.0.1", ""),
        database("second", "240.240.0.2", ""),
        sidecar_pod("shop/on-0", "10.244.1.201", "default", &dns_capture(true)),
        sidecar_pod("shop/off-0", "10.244.1.202", "default", &dns_capture(false)),
    ];
    let entry = |client: &str, to: &str| {
        let answer = explain("demo", &objects, &format!("--from shop/{client} --to {to}:5432 --send tcp")).to_string();
        ["first", "second"].into_iter().find(|name| answer.contains(&format!("ServiceEntry shop/{name}")))
    };
    assert_eq!(entry("on-0", "240.240.0.2"), Some("second"));
    assert_eq!(entry("cart-0", "240.240.0.2"), Some("second"), "only DNS capture returns this address");
    assert_eq!(entry("off-0", "240.240.0.2"), Some("first"));
    assert_eq!(entry("on-0", "203.0.113.9"), None);
    assert_eq!(entry("cart-0", "203.0.113.9"), Some("first"));
}

#[test]
fn a_call_to_an_allocated_address_passes_the_waypoint() {
    let deny =
        "spec: {action: DENY, rules: [{}], targetRefs: [{group: networking.istio.io, kind: ServiceEntry, name: db}]}";
    let objects = [
        database("db", "240.240.0.1", "istio.io/use-waypoint: waypoint"),
        object("security.istio.io/v1", "AuthorizationPolicy", "shop/deny", deny),
    ];
    let answer = explain("waypoint", &objects, "--from front/client-0 --to 240.240.0.1:5432 --send tcp");
    assert_eq!(answer["reason"], "authorization-denied", "{answer}");
}

#[test]
fn names_the_unsimulated_objects_that_concern_a_call() {
    let call = |object: Value| {
        let objects = [config_map("istio-system/istio", ""), object];
        explain("demo", &objects, "--from shop/cart-0 --to 10.96.0.70:8080 --send http --host web")
    };
    let tls = |target: &str| {
        let spec = format!("spec: {{targetRefs: [{{group: '', kind: Service, {target}}}]}}");
        call(object("gateway.networking.k8s.io/v1", "BackendTLSPolicy", "shop/tls", &spec))
    };
    let lua = |labels: &str| {
        let spec = format!("spec: {{selector: {{matchLabels: {{{labels}}}}}, lua: {{inlineCode: x}}}}");
        call(object("extensions.istio.io/v1alpha1", "TrafficExtension", "shop/lua", &spec))
    };
    let with_tls = tls("name: web");
    assert!(with_tls["security"] == "tls" && has_caveat(&with_tls, "BackendTLSPolicy shop/tls"), "{with_tls}");
    assert!(has_caveat(&lua(""), "TrafficExtension shop/lua"));
    for unaffected in [tls("name: other"), tls("name: web, sectionName: other"), lua("app: other")] {
        assert_eq!((&unaffected["reason"], &unaffected["caveats"]), (&json!("service-vip"), &json!([])));
    }
}
