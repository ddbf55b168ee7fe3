//! Applies the patches for gateways, and tests that none of them publishes more than the call's route.

use super::*;
use crate::explain::kubectl_simulator::ClusterObjects;

const CALL: &str = "--to http://shop.example.com/";

fn to(destination: &str) -> String {
    routes(&format!("http: [{{route: [{{destination: {{{destination}}}}}]}}]"))
}

fn foreign_route(name: &str, host: &str) -> String {
    api_route(
        "HTTPRoute",
        name,
        &format!("hostnames: [{host}], rules: [{{backendRefs: [{{name: web, namespace: shop, port: 80}}]}}]"),
    )
}

#[test]
fn repairs_the_call_with_the_printed_commands() {
    let store = api_route("HTTPRoute", "shop/store", &format!("hostnames: [shop.example.com], rules: [{{{WEB_REF}}}]"));
    let rule = |rest: &str| object("DestinationRule", "shop/web", &format!("host: web, {rest}"));
    let strict = object("PeerAuthentication", "shop/default", "mtls: {mode: STRICT}");
    for objects in [
        vec![gateway(HTTP), plain_routes().replace("edge/public", "public")],
        vec![gateway(HTTP), plain_routes().replace("edge/public", "edge/pubilc")],
        vec![gateway(HTTP), routes(&format!("exportTo: [.], http: [{{{TO_WEB}}}]"))],
        vec![gateway(HTTP), to("host: web, port: {number: 8080}")],
        vec![
            gateway(HTTP),
            to("host: web, subset: v1"),
            rule("exportTo: [.], subsets: [{name: v1, labels: {version: v1}}]"),
        ],
        vec![gateway(HTTP), plain_routes(), strict, rule("trafficPolicy: {tls: {mode: DISABLE}}")],
        vec![api_gateway(LISTENER), store.replace(", namespace: edge}]", "}]")],
        vec![api_gateway(LISTENER), store.replace("port: 80", "port: 8080")],
        vec![api_gateway(LISTENER), foreign_route("edge/store", "shop.example.com")],
    ] {
        let broken = answer(&objects, CALL);
        let commands: Vec<&str> = broken["commands"].as_array().unwrap().iter().filter_map(Value::as_str).collect();
        assert!(broken["class"] == "rejected" && broken["patched"]["reason"] == "to-gateway", "{broken}");
        let is_stated = broken["lowers_protection"].to_string().contains("the gateway will serve shop.example.com/*");
        assert_eq!(is_stated, broken["ended_at"] == "gateway", "{broken}");
        let repaired = ClusterObjects::parse(&(BASE.to_owned() + &objects.concat())).run(&commands);
        explain_in(&repaired.to_json(), CALL).assert(0, &["the backend accepts it"]);
    }
}

#[test]
fn has_no_patch_that_publishes_more_than_the_call() {
    let any = || gateway(&HTTP.replace("shop.example.com", "'*'"));
    let unbound = |text: String| text.replace("edge/public", "public");
    let two_paths = routes(&format!("http: [{{match: [{{uri: {{prefix: /admin}}}}], {TO_WEB}}}, {{{TO_WEB}}}]"));
    let with_own_answer =
        |action: &str| routes(&format!("http: [{{match: [{{uri: {{prefix: /old}}}}], {action}}}, {{{TO_WEB}}}]"));
    let private = object(
        "IstioGateway",
        "edge/private",
        &format!("selector: {{istio: private}}, servers: [{}]", HTTP.replace("80", "81")),
    );
    let store = api_route("HTTPRoute", "shop/store", &format!("hostnames: [shop.example.com], rules: [{{{WEB_REF}}}]"));
    for (objects, says) in [
        (
            vec![any(), unbound(plain_routes().replace("[shop.", "[admin.example.com, shop."))],
            "serve admin.example.com/* and shop.example.com/*. There is no patch",
        ),
        (
            vec![any(), unbound(plain_routes().replace("shop.example.com", "'*.example.com'"))],
            "serve *.example.com/*. There is no patch",
        ),
        (vec![gateway(HTTP), unbound(two_paths)], "shop.example.com/admin*. There is no patch"),
        (
            vec![gateway(HTTP), unbound(with_own_answer("redirect: {uri: /new}"))],
            "shop.example.com/old*. There is no patch",
        ),
        (
            vec![
                gateway(HTTP),
                with_own_answer("directResponse: {status: 200}").replace("http: [", "exportTo: ['.'], http: ["),
            ],
            "shop.example.com/old*. There is no patch",
        ),
        (
            vec![
                api_gateway(LISTENER),
                foreign_route("edge/store", "shop.example.com"),
                foreign_route("edge/admin", "admin.example.com"),
            ],
            "admin.example.com/*",
        ),
        // These routes were never meant for this gateway.
        (vec![gateway(HTTP), plain_routes().replace("edge/public", "mesh")], "If the host should be public"),
        (
            vec![gateway(HTTP), private, plain_routes().replace("edge/public", "edge/private")],
            "If the host should be public",
        ),
        (vec![api_gateway(&LISTENER.replace("All", "Same")), store], "If the namespace may serve this host"),
    ] {
        let answer = answer(&objects, CALL);
        assert!(answer["class"] == "rejected" && answer["patch"].is_null(), "{answer}");
        assert!(answer["remedy"].as_str().unwrap().contains(says), "{says}: {answer}");
    }
}

#[test]
fn does_not_advise_to_publish_the_routes_of_a_service() {
    let internal = object("VirtualService", "shop/web", &format!("hosts: [web], http: [{{{TO_WEB}}}]"));
    let objects = [gateway(&HTTP.replace("shop.example.com", "'*'")), internal];
    assert_eq!(answer(&objects, "--to http://192.0.2.80/ --host web.shop.svc.cluster.local")["cause"], "route-missing");
}
