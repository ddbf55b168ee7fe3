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

#[test]
fn a_request_that_envoy_refuses_by_default_is_a_gap() {
    let headers = |count: usize| (0..count).map(|number| format!("-H x{number}:a")).collect::<Vec<_>>().join(" ");
    let long = |size: usize| format!("-H a:{0} -H b:{0}", "a".repeat(size / 2));
    let opaque = shop().replace("{name: http, port", "{name: tcp, port");
    for (refused, accepted, part) in [
        ("--method CONNECT".to_owned(), "--method PURGE".to_owned(), "the method CONNECT"),
        ("--path /a%00".to_owned(), "--path /a?b=%00".to_owned(), "%00"),
        (long(61_500), long(61_000), "60 KiB"),
        (headers(100), headers(99), "100 headers"),
    ] {
        guard(&shop(), &format!("{WEB} {refused}")).assert(1, &["gap (unsimulated): ", part]);
        guard(&shop(), &format!("{WEB} {accepted}")).assert(0, &[]);
        guard(&opaque, &format!("{WEB} {refused}")).assert(0, &[]);
    }
}

#[test]
fn a_condition_with_an_unknown_key_is_a_gap() {
    let deny =
        |key: &str| authorization(&format!("{{action: DENY, rules: [{{when: [{{key: {key}, values: [a]}}]}}]}}"));
    guard(&(shop() + &deny("source.namespace")), WEB).assert(0, &[]);
    guard(&(shop() + &deny("source.cluster")), WEB).assert(1, &["gap (unread-value): ", "source.cluster"]);
    impact(&shop(), &deny("source.cluster"), "").assert(2, &["source.cluster", "is not a known key"]);
}

#[test]
fn routes_past_the_limit_are_a_gap() {
    let route = |number| {
        let spec =
            "{parentRefs: [{group: '', kind: Service, name: web}], rules: [{backendRefs: [{name: web, port: 80}]}]}";
        object("gateway.networking.k8s.io/v1", "HTTPRoute", &format!("web-{number}"), spec)
    };
    guard(&(shop() + &(0..256).map(route).collect::<String>()), WEB).assert(0, &[]);
    guard(&(shop() + &(0..257).map(route).collect::<String>()), WEB).assert(1, &["gap (limit): Service shop/web"]);
}

#[test]
fn names_the_object_of_a_fault() {
    for (percentage, class) in [(100, "REJECTED"), (10, "UNDETERMINED")] {
        let facts = fault(&format!("{{httpStatus: 418, percentage: {{value: {percentage}}}}}"));
        guard(&facts, WEB)
            .assert(1, &[class, "answers 418 to the percentage", "remove it from VirtualService shop/web"]);
    }
}

#[test]
fn names_a_subset_without_pods() {
    let subsets = "[{name: all, labels: {app: web}}, {name: canary, labels: {version: v2}}]";
    let rule = istio("DestinationRule", "versions", &format!("{{host: web, subsets: {subsets}}}"));
    for (weight, class) in [(100, "REJECTED"), (10, "UNDETERMINED")] {
        let to = |subset, weight| format!("{{destination: {{host: web, subset: {subset}}}, weight: {weight}}}");
        let spec =
            format!("{{hosts: [web], http: [{{route: [{}, {}]}}]}}", to("all", 100 - weight), to("canary", weight));
        let texts =
            [class, "subset canary of Service shop/web, whose labels (version=v2)", "DestinationRule shop/versions"];
        guard(&(shop() + &rule + &istio("VirtualService", "web", &spec)), WEB).assert(1, &texts);
    }
}
