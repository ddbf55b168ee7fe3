//! Calls that have a route and still fail. Each case has a working form beside it.

use super::{guard, impact, istio, shop, shop_with};
use crate::impact::shop::{authorization, mtls, object, service};

const WEB: &str = "--to http://web.shop/";
const GRPC: &str = "--to grpc://web.shop:80";

fn fault(abort: &str) -> String {
    let route = format!("{{fault: {{abort: {abort}}}, route: [{{destination: {{host: web}}}}]}}");
    shop() + &istio("VirtualService", "web", &format!("{{hosts: [web], http: [{route}]}}"))
}

/// Returns the shop with a host outside the cluster, and a DestinationRule with these fields.
fn outside(port: &str, rule: &str) -> String {
    let entry =
        istio("ServiceEntry", "pay", &format!("{{hosts: [pay.example.org], resolution: DNS, ports: [{port}]}}"));
    shop() + &entry + &istio("DestinationRule", "pay", &format!("{{host: pay.example.org, {rule}}}"))
}

#[test]
fn a_fault_aborts_requests() {
    guard(&fault("{httpStatus: 418, percentage: {value: 100}}"), WEB)
        .assert(1, &["REJECTED", "fault-injected", "with 418"]);
    guard(&fault("{grpcStatus: UNAVAILABLE, percentage: {value: 100}}"), WEB).assert(1, &["REJECTED", "with 503"]);
    guard(&fault("{httpStatus: 503}"), WEB).assert(0, &["MESH-ROUTED"]);
}

#[test]
fn the_first_proxy_refuses_upgrades_and_http_1_0() {
    let upgrade = |protocol| format!("{WEB} -H Connection:keep-alive,Upgrade -H Upgrade:{protocol}");
    guard(&shop(), &upgrade("TLS/1.2")).assert(1, &["upgrade-refused", "403", "ends at the source's proxy"]);
    for allowed in [upgrade("WebSocket"), upgrade("h2c"), format!("{WEB} -H Upgrade:TLS/1.2")] {
        guard(&shop(), &allowed).assert(0, &[]);
    }
    let old = format!("{WEB} --send http1.0");
    guard(&shop(), &old).assert(1, &["http-1-0", "426"]);
    guard(&shop_with(r#"{defaultConfig: {proxyMetadata: {ISTIO_META_HTTP10: "1"}}}"#), &old).assert(0, &[]);
    let without_sidecar = shop()
        .replace("STRICT", "PERMISSIVE")
        .replace("{labels: {app: cart}}", "{labels: {app: cart, sidecar.istio.io/inject: 'false'}}");
    guard(&without_sidecar, &upgrade("SPDY/3.1")).assert(1, &["upgrade-refused", "ends at the destination's proxy"]);
    guard(&without_sidecar, &old).assert(1, &["426", "ends at the destination's proxy"]);
    guard(&without_sidecar.replace("{name: http, port", "{name: tcp, port"), &old).assert(0, &[]);
}

#[test]
fn grpc_needs_a_port_that_keeps_http_2() {
    let named = |name: &str| shop().replace("{name: http, port", &format!("{{name: {name}, port"));
    let pool = |http| {
        shop()
            + &istio(
                "DestinationRule",
                "web",
                &format!("{{host: web, trafficPolicy: {{connectionPool: {{http: {http}}}}}}}"),
            )
    };
    guard(&shop(), GRPC).assert(1, &["grpc-over-http1", "Service shop/web declares port 80 as http", "appProtocol"]);
    for facts in [
        named("grpc"),
        named("tcp"),
        named("other"),
        pool("{useClientProtocol: true}"),
        pool("{h2UpgradePolicy: UPGRADE}"),
    ] {
        guard(&facts, GRPC).assert(0, &[]);
    }
    guard(&shop(), &format!("{WEB} --send http2 -H content-type:application/grpc-web")).assert(0, &[]);
    guard(&shop(), &format!("{WEB} --send http2")).assert(1, &["gap (server)", "breaks gRPC"]);
    guard(&shop_with("{h2UpgradePolicy: UPGRADE}"), WEB).assert(1, &["gap (server)", "h2UpgradePolicy"]);
}

#[test]
fn tls_is_added_once() {
    let (http, https) =
        ("{number: 80, name: http, protocol: HTTP, targetPort: 443}", "{number: 443, name: https, protocol: HTTPS}");
    let (simple, secret) =
        ("trafficPolicy: {tls: {mode: SIMPLE}}", "trafficPolicy: {tls: {mode: MUTUAL, credentialName: own}}");
    let (plain, secure) = ("--to http://pay.example.org/", "--to https://pay.example.org/");
    guard(&outside(http, simple), plain).assert(0, &["security tls"]);
    guard(&outside(https, simple), secure).assert(1, &["tls-in-tls", "DestinationRule shop/pay adds TLS"]);
    guard(&outside(https, "trafficPolicy: {}"), secure).assert(0, &[]);
    guard(&outside(http, secret), plain).assert(1, &["tls-not-added (credential-ignored)", "workloadSelector"]);
    guard(&outside(http, &format!("workloadSelector: {{matchLabels: {{app: cart}}}}, {secret}")), plain)
        .assert(0, &["security tls"]);
    guard(&outside(http, &secret.replace("own", "'configmap://shop/ca'")), plain).assert(0, &["security tls"]);
    guard(&outside(http, "trafficPolicy: {}"), plain).assert(1, &["gap (server)", "plain HTTP on port 443"]);
    guard(&outside(&http.replace(", targetPort: 443", ""), simple), plain).assert(1, &["gap (server)", "port 80"]);
}

#[test]
fn impact_finds_a_new_fault() {
    let change = fault("{httpStatus: 503, percentage: {value: 100}}").replace(&shop(), "");
    impact(&shop(), &change, "").assert(1, &["fault-injected"]);
}

#[test]
fn policies_see_the_normalized_path() {
    let deny = authorization("{action: DENY, rules: [{to: [{operation: {paths: ['/admin/*']}}]}]}");
    for (level, path, status) in [
        ("DEFAULT", "/a/../admin/x", 1),
        ("DEFAULT", "//admin/x", 0),
        ("MERGE_SLASHES", "//admin/x", 1),
        ("DECODE_AND_MERGE_SLASHES", "/admin%2Fx", 1),
        ("NONE", "/a/../admin/x", 0),
    ] {
        let facts = shop_with(&format!("{{pathNormalization: {{normalization: {level}}}}}")) + &deny;
        guard(&facts, &format!("{WEB} --path {path}")).assert(status, &[]);
    }
}

#[test]
fn kube_proxy_uses_a_draining_endpoint_as_the_last_resort() {
    let slice = |conditions| {
        let text = object("discovery.k8s.io/v1", "EndpointSlice", "old", "")
            .replace("shop}", "shop, labels: {kubernetes.io/service-name: old}}");
        text.replace("spec: ", &format!("addressType: IPv4\nports: [{{name: http, port: 80}}]\nendpoints: [{{addresses: [10.1.0.1], conditions: {conditions}}}]"))
    };
    let facts =
        shop().replace(&mtls("STRICT"), "").replace("istio-injection: enabled", "") + &service("old", "10.96.0.9");
    for (conditions, status) in [
        ("{ready: false, serving: true, terminating: true}", 0),
        ("{ready: false, serving: false, terminating: true}", 1),
    ] {
        guard(&(facts.clone() + &slice(conditions)), "--to http://old.shop/").assert(status, &[]);
    }
}
