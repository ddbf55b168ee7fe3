//! Objects that seem to be off a call's path, because a list is misspelt or lacks its dash.

use super::{istio, shop};
use crate::impact::shop::{namespace, object, run_command, workload};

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
        assert_gap_without_dash(&added, OUTSIDE);
    }
}

/// Checks both spellings of a text in which each `<` and `>` stands for a bracket that may be missing.
fn assert_gap_without_dash(added: &str, call: &str) {
    assert_gap(&shop(), &added.replace(['<', '>'], ""), call, true);
    assert_gap(&shop(), &added.replace('<', "[").replace('>', "]"), call, false);
}

#[test]
fn lost_parts_of_a_route_for_tcp_are_a_gap() {
    let service = "{clusterIP: 10.96.0.9, selector: {app: web}, ports: [{name: tcp, port: 5432, targetPort: http}]}";
    let (service, call) = (object("v1", "Service", "db", service), "--from shop/deploy/cart --to tcp://db.shop:5432");
    let added = routes("shop", "odd", "{hosts: [db], tcp: [{route: <{destination: {host: db}}>}]}") + &service;
    assert_gap_without_dash(&added, call);
    let misspelt = added.replace('<', "[").replace('>', "]").replace("route:", "rout:");
    assert_gap(&shop(), &misspelt, call, true);
    assert_gap(&shop(), &misspelt, WEB, false);
    let route =
        "{parentRefs: [{group: '', kind: Service, name: db}], rules: <{backendRefs: [{name: db, port: 5432}]}>}";
    assert_gap_without_dash(&(object("gateway.networking.k8s.io/v1alpha2", "TCPRoute", "odd", route) + &service), call);
}

#[test]
fn lost_rules_and_patches_are_a_gap() {
    let route =
        "{parentRefs: [{group: '', kind: Service, name: web}], rules: <{backendRefs: [{name: web, port: 80}]}>}";
    assert_gap_without_dash(&object("gateway.networking.k8s.io/v1", "GRPCRoute", "odd", route), WEB);
    let filter = "{configPatches: <{applyTo: BOOTSTRAP}>}";
    assert_gap_without_dash(&object("networking.istio.io/v1alpha3", "EnvoyFilter", "odd", filter), WEB);
}

#[test]
fn an_exported_object_is_a_gap_of_other_namespaces() {
    let entry = "{hosts: [api.example.com], resolution: DNS, ports: <{name: http, number: 80, protocol: HTTP}>}";
    let route = "{parentRefs: [{name: edge, namespace: edge}], hostnames: <api.example.com>}";
    for added in [
        istio("ServiceEntry", "odd", entry),
        routes("shop", "odd", "{hosts: [api.example.com], gateways: [edge/edge], http: <ROUTE>}"),
        object("gateway.networking.k8s.io/v1", "HTTPRoute", "odd", route),
    ] {
        let added = added.replace("namespace: shop", "namespace: other");
        assert_gap_without_dash(&added, OUTSIDE);
        let private = added.replace("{hosts:", "{exportTo: [.], hosts:").replace(", namespace: edge", "");
        assert_gap(&shop(), &private.replace(['<', '>'], ""), OUTSIDE, false);
    }
}

#[test]
fn lost_labels_and_annotations_are_a_gap_of_their_namespace() {
    let client = namespace("odd", "istio-injection: enabled")
        + &workload("Deployment", "client", "client").replace("namespace: shop", "namespace: odd");
    let labels = "labels: {istio-injection: enabled}";
    let template = "template: {metadata: {";
    for (right, wrong, is_gap) in [
        (labels, "labels: [{istio-injection: enabled}]", true),
        (labels, "lables: {istio-injection: enabled}", true),
        (labels, "labels: {istio-injection: enabled, team: '{{ .Values.team }}'}", false),
        (template, "template: {metadata: {anotations: {sidecar.istio.io/inject: 'false'}, ", true),
        (template, "template: {annotations: {sidecar.istio.io/inject: 'false'}, metadata: {", true),
        (template, "template: {metadata: {annotations: {team: shop}, ", false),
        (template, "template: {restartPolicy: Always, metadata: {", false),
        (labels, "annotations: {labels: {istio-injection: enabled}}", true),
        (labels, "labels: {istio-injection: enabled}, anotations: {team: shop}", false),
        (labels, "labels: {istio-injection: enabled}, team: shop", true),
        (template, "template: {metadata: {version: v1, ", true),
        (template, "template: {metadata: {app.kubernetes.io/part-of: shop, ", true),
        (template, "template: {metadata: {matchLabels: {version: v1}, ", true),
        ("serviceAccountName:", "annotations: {sidecar.istio.io/inject: 'false'}, serviceAccountName:", true),
    ] {
        assert!(client.contains(right), "{client}");
        let facts = shop() + &client.replace(right, wrong);
        for (from, is_expected) in [("odd/deploy/client", is_gap), ("shop/deploy/cart", false)] {
            let args = format!("explain --facts facts.yaml --from {from} --to http://web.shop/");
            let printed = run_command(&[("facts.yaml", facts.as_bytes())], &args);
            assert_eq!(printed.out.contains("gap (unknown-field)"), is_expected, "{wrong}\n{}", printed.out);
        }
    }
}

#[test]
fn a_mistake_is_a_gap_of_other_namespaces_only_if_it_can_hide_an_exported_object() {
    let route = |spec: &str| {
        object("gateway.networking.k8s.io/v1", "HTTPRoute", "odd", spec).replace("namespace: shop", "namespace: other")
    };
    let rule = |metadata: &str| istio("DestinationRule", "odd", "{host: stock}").replace("namespace: shop", metadata);
    let entry = |fields: &str| {
        let spec = format!("{{hosts: [api.example.com], resolution: DNS, {fields}}}");
        istio("ServiceEntry", "odd", &spec).replace("namespace: shop", "namespace: other")
    };
    let labelled = |label: &str| {
        let metadata = format!("namespace: other, lables: {{{label}}}");
        entry("ports: [{name: http, number: 81}]").replace("namespace: other", &metadata)
    };
    for (added, is_gap) in [
        (labelled("istio.io/use-waypoint: edge"), true),
        (labelled("team: other"), false),
        (entry("port: [{name: http, number: 80}]"), true),
        (entry("ports: [{name: http, port: 80}]"), true),
        (entry("exportTo: [shop], port: []"), true),
        (entry("exportTo: [other], port: []"), false),
        (routes("other", "odd", "{host: [HOST], http: [ROUTE]}"), true),
        (routes("other", "odd", "{timeout: 3s, http: [ROUTE]}"), false),
        (routes("other", "odd", "{hosts: [stock], http: [ROUTE]}") + "labels: {team: other}\n", false),
        (routes("other", "odd", "{hosts: [api.example.com]}") + "http: []\n", true),
        (routes("other", "odd", "{hosts: [api.example.com], exportTo: [.]}") + "http: []\n", false),
        (entry("ports: [{name: http, number: 81}]") + "addresses: [192.0.2.1]\n", true),
        (routes("other", "odd", "{hosts: [HOST], http: [ROUTE]}").replace("spec:", "sepc:"), true),
        (routes("other", "odd", "{hostnames: [HOST], http: [ROUTE]}"), true),
        (routes("other", "odd", "{domains: [HOST], gateways: [edge/edge], http: [ROUTE]}"), true),
        (rule("namespace: other, anotations: {team: other}"), false),
        (rule("namespace: other, labels: {team: '{{ .Values.team }}'}"), false),
        (rule("namspace: shop"), true),
        (rule("namespace: other") + "Namespace: shop\n", true),
        (rule("namespace: other").replace("{host:", "{namespace: shop, host:"), true),
        (routes("other", "odd", "{hosts: [stock], http: [ROUTE]}") + "timeout: 3s\n", false),
        (route("{hostnames: [api.example.com]}") + "parentRefs: [{name: edge, namespace: edge}]\n", true),
        (route("{parentRefs: [{name: edge, namspace: edge}]}"), true),
        (route("{parentRefs: [{name: edge, sectoinName: http}]}"), false),
        (route("{parentRefs: [{name: edge}]}") + "hostnames: [api.example.com]\n", false),
    ] {
        assert_gap(&shop(), &added, OUTSIDE, is_gap);
    }
}

#[test]
fn a_workload_or_service_that_lost_its_namespace_is_a_gap_of_all_calls() {
    for added in [
        workload("Deployment", "odd", "web"),
        object("v1", "Pod", "odd", "{containers: [{name: app, image: app}]}"),
        object("v1", "Service", "odd", "{selector: {app: web}, ports: [{name: http, port: 80}]}"),
    ] {
        assert_gap(&shop(), &added.replace("namespace: shop", "namspace: shop"), WEB, true);
        assert_gap(&shop(), &(added.replace("namespace: shop", "labels: {}") + "namespace: shop\n"), WEB, true);
        assert_gap(&shop(), &added.replace("namespace: shop", "namespace: other, anotations: {}"), WEB, false);
        assert_gap(&shop(), &added.replace("namespace: shop", "namespace: other, namspace: other"), WEB, false);
    }
}
