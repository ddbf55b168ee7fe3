//! What the answers show of routes, listeners and TLS settings. The expected values follow the source of Istio and
//! Envoy, and are model-labelled.

use super::{GuardRun, run};

const SHOP: &str = "
{apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {istio-injection: enabled}}}
---
{apiVersion: v1, kind: Pod, metadata: {name: cart, namespace: shop, labels: {app: cart}}, spec: {containers: [{name: a}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: web, namespace: shop, labels: {app: web}}, spec: {containers: [{name: a}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: web, namespace: shop}, spec: {selector: {app: web}, ports: [{name: http, port: 80}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: cart, namespace: shop}, spec: {selector: {app: cart}, ports: [{name: http, port: 80}]}}
";
const ISTIO: &str = "networking.istio.io";
const API: &str = "gateway.networking.k8s.io";
const TO_WEB: &str = "route: [{destination: {host: web}}]";
const CALL: &str = "--from shop/cart --to http://web.shop/api/items?a=1";

fn object(group: &str, kind: &str, spec: &str) -> String {
    format!(
        "---\n{{apiVersion: {group}/v1, kind: {kind}, metadata: {{name: site, namespace: shop}}, spec: {{{spec}}}}}\n"
    )
}

fn virtual_service(route: &str) -> String {
    object(ISTIO, "VirtualService", &format!("hosts: [web], http: [{{{route}}}]"))
}

fn explain(objects: &str, args: &str) -> GuardRun {
    let args: Vec<_> = ["explain", "--facts", "a.yaml"].into_iter().chain(args.split(' ')).collect();
    run(&[("a.yaml", &format!("{SHOP}{objects}"))], &args)
}

#[test]
fn shows_the_target_of_a_rewrite_or_redirect() {
    let istio = |uri: &str, effect: &str| {
        virtual_service(&format!("match: [{{uri: {{exact: /}}}}, {{uri: {{{uri}}}}}], {effect}"))
    };
    let rewrite = |uri, rewrite: &str| istio(uri, &format!("rewrite: {{{rewrite}}}, {TO_WEB}"));
    let api = |filter: &str| {
        let rule = format!(
            "matches: [{{path: {{value: /api/}}}}], filters: [{{{filter}}}], backendRefs: [{{name: web, port: 80}}]"
        );
        object(API, "HTTPRoute", &format!("parentRefs: [{{group: '', kind: Service, name: web}}], rules: [{{{rule}}}]"))
    };
    let prefix = |new: &str| {
        api(&format!("type: URLRewrite, urlRewrite: {{path: {{type: ReplacePrefixMatch, replacePrefixMatch: {new}}}}}"))
    };
    for (objects, key, target) in [
        (rewrite("prefix: /api", "uri: /"), "path", "//items?a=1"),
        (rewrite("regex: /api.*", "uri: /all"), "path", "/all?a=1"),
        (
            rewrite("prefix: /", r"uriRegexRewrite: {match: '^/(.*)/(.*)$', rewrite: '/\2/\1'}"),
            "path",
            "/items/api?a=1",
        ),
        (rewrite("prefix: /", "authority: inner.example"), "host", "inner.example"),
        (prefix("/"), "path", "/items?a=1"),
        (prefix("/v2/"), "path", "/v2/items?a=1"),
        (istio("prefix: /", "redirect: {uri: /new, port: 81}"), "location", "http://web.shop:81/new?a=1"),
        (
            api("type: RequestRedirect, requestRedirect: {scheme: https, hostname: b.example, port: 443}"),
            "location",
            "https://b.example/api/items?a=1",
        ),
    ] {
        explain(&objects, CALL).expect(0, &[&format!("to {target} [")], &[]);
        explain(&objects, &format!("{CALL} -o json")).expect(0, &[&format!(r#""route":{{"{key}":"{target}"}}"#)], &[]);
    }
    explain(&virtual_service(TO_WEB), CALL).expect(0, &["shop/site, spec.http[0].route"], &["rewrites", "splits"]);
}

#[test]
fn shows_every_backend_of_a_split() {
    let shares = [("web", 3), ("gone", 0), ("cart", 1)]
        .map(|(host, weight)| format!("{{destination: {{host: {host}}}, weight: {weight}}}"));
    let split = virtual_service(&format!("route: [{}]", shares.join(", ")));
    explain(&split, CALL).expect(0, &["75% to web; 25% to cart"], &["gone"]);
    explain(&split, &format!("{CALL} -o json")).expect(
        0,
        &[r#"{"host":"cart","port":null,"subset":null,"weight":1}"#],
        &[],
    );
}

#[test]
fn notes_that_http1_loses_trailers() {
    let call = "--from shop/cart --to web.shop:80 -H TE:trailers --fail-on rejected";
    explain("", call).expect(0, &["note: the proxy drops trailers"], &[]);
    explain("", CALL).expect(0, &[], &["trailers"]);
}

#[test]
fn names_the_gateway_that_lacks_a_pod() {
    let server = "{port: {number: 80, name: http, protocol: HTTP}, hosts: [shop.example]}";
    let gateway = object(ISTIO, "Gateway", &format!("selector: {{istio: ingress}}, servers: [{server}]"));
    explain(&gateway, "--to http://shop.example/").expect(0, &["Gateway shop/site selects no"], &["check the name"]);
    explain(&gateway, "--to http://other.example/").expect(0, &["check the name"], &["shop/site"]);
}

#[test]
fn guards_the_routes_of_a_listener_set_on_its_own_port() {
    let listeners =
        |port: u16| format!("listeners: [{{name: http, port: {port}, protocol: HTTP, hostname: shop.example}}]");
    let gateway = |from: &str| {
        object(
            API,
            "Gateway",
            &format!("gatewayClassName: istio, allowedListeners: {{namespaces: {{from: {from}}}}}, {}", listeners(80)),
        )
    };
    let set = object(API, "ListenerSet", &format!("parentRef: {{name: site}}, {}", listeners(81)))
        + &object(
            API,
            "HTTPRoute",
            "parentRefs: [{kind: ListenerSet, name: site}], rules: [{backendRefs: [{name: web, port: 80}]}]",
        );
    explain(&(gateway("Same") + &set), "--to http://shop.example:81/ --fail-on rejected").expect(
        0,
        &["ListenerSet shop/site"],
        &[],
    );
    let [same, all, none] = ["Same", "All", "None"].map(|from| format!("{SHOP}{}{set}", gateway(from)));
    let files = [("same.yaml", &*same), ("all.yaml", &*all), ("none.yaml", &*none)];
    run(&files, &["analyze", "-f", "same.yaml"]).expect(0, &[], &["not simulated"]);
    run(&files, &["analyze", "-f", "none.yaml"]).expect(1, &["spec.allowedListeners"], &[]);
    run(&files, &["impact", "--base", "same.yaml", "-f", "all.yaml"]).expect(0, &[], &[]);
    run(&files, &["impact", "--base", "same.yaml", "-f", "none.yaml"]).expect(1, &["shop.example:81"], &[]);
}
