//! Objects that seem to be off a call's path, because a list is misspelt or lacks its dash.

use super::{istio, shop};
use crate::impact::shop::{object, run_command};

const WEB: &str = "--from shop/deploy/cart --to http://web.shop/";
const OUTSIDE: &str = "--from shop/deploy/cart --to http://api.example.com/";

fn routes(namespace: &str, name: &str, spec: &str) -> String {
    let spec = spec.replace("ROUTE", "{route: [{destination: {host: HOST, port: {number: 80}}}]}");
    let object = istio("VirtualService", name, &spec.replace("HOST", "web.shop.svc.cluster.local"));
    object.replace("namespace: shop", &format!("namespace: {namespace}"))
}

/// Checks whether a gap names the object `odd`. Such a gap must fail the guard.
fn assert_gap(mesh: &str, added: &str, call: &str, is_expected: bool) {
    let files = [("mesh.yaml", mesh.as_bytes()), ("added.yaml", added.as_bytes())];
    let printed =
        run_command(&files, &format!("explain --facts mesh.yaml added.yaml {call} --fail-on rejected -o json"));
    let answer: serde_json::Value = serde_json::from_str(&printed.out).expect(&printed.errors);
    assert_eq!(answer["gaps"].to_string().contains("/odd"), is_expected, "{added}{answer}");
    assert_eq!(printed.status, i32::from(is_expected), "{added}{answer}");
}

#[test]
fn lost_routes_are_a_gap_of_their_host_at_sidecars_and_waypoints() {
    let waypoint = include_str!("../../../../testing/lab/meshes/waypoint/cluster.yaml");
    let rival = routes("shop", "rival", "{hosts: [web], http: [ROUTE]}");
    let root = routes("shop", "root", "{hosts: [web], http: [{delegate: {name: odd, namespace: other}}]}");
    for (added, at_sidecar, at_waypoint) in [
        (routes("shop", "odd", "{hosts: [web], http: ROUTE}"), true, true),
        (routes("shop", "odd", "{hosts: [web], http: ROUTE}") + &rival, true, true),
        (routes("shop", "odd", "{hosts: [web], http: [web]}"), true, true),
        (routes("shop", "odd", "{hosts: [web], htp: [ROUTE], tcp: [ROUTE]}"), true, true),
        (routes("other", "odd", "{http: ROUTE}") + &root, true, true),
        (routes("other", "odd", "{hosts: [HOST], http: ROUTE}"), true, false),
        (routes("other", "odd", "{hosts: [HOST], exportTo: [.], http: ROUTE}"), false, false),
        (routes("shop", "odd", "{hosts: [web], http: [ROUTE]}"), false, false),
        (routes("shop", "odd", "{hosts: [web], tcp: ROUTE}"), false, false),
        (routes("shop", "odd", "{hosts: [stock], http: ROUTE}"), false, false),
    ] {
        assert_gap(&shop(), &added, WEB, at_sidecar);
        assert_gap(waypoint, &added, "--from front/client-0 --to http://web.shop/", at_waypoint);
    }
}

#[test]
fn a_list_without_its_dash_is_a_gap() {
    let entry = "{hosts: [api.example.com], resolution: DNS, ports: <{name: http, number: 80, protocol: HTTP}>}";
    let route = "{parentRefs: [{name: edge}], hostnames: <api.example.com>}";
    for added in [
        routes("shop", "odd", "{hosts: [api.example.com], http: <ROUTE>}"),
        routes("shop", "odd", "{hosts: [api.example.com], gateways: [edge], http: <ROUTE>}"),
        istio("ServiceEntry", "odd", entry),
        object("gateway.networking.k8s.io/v1", "HTTPRoute", "odd", route),
    ] {
        assert_gap(&shop(), &added.replace(['<', '>'], ""), OUTSIDE, true);
        assert_gap(&shop(), &added.replace('<', "[").replace('>', "]"), OUTSIDE, false);
    }
}
