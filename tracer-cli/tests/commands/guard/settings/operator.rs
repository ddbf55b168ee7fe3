//! An IstioOperator stands for the mesh that it installs.

use super::*;

fn operator(spec: &str) -> String {
    object("install.istio.io/v1alpha1", "IstioOperator", "istio-system/mesh", spec)
}

/// Writes the applications, and a route to `store/web` for the gateway with this label.
fn site(label: &str, port: u16) -> String {
    let server = format!("port: {{number: {port}, name: http, protocol: HTTP}}, hosts: [shop.example.com]");
    let route = "route: [{destination: {host: web, port: {number: 80}}}]";
    apps(SIDECARS)
        + &object(
            NETWORKING,
            "Gateway",
            "store/edge",
            &format!("selector: {{istio: {label}}}, servers: [{{{server}}}]"),
        )
        + &object(
            NETWORKING,
            "VirtualService",
            "store/web",
            &format!("hosts: [shop.example.com], gateways: [edge], http: [{{{route}}}]"),
        )
}

#[test]
fn its_gateways_serve_the_routes() {
    let inner = "components: {ingressGateways: [{name: inner, label: {istio: inner}, k8s: {replicaCount: 2}}]}";
    for (spec, label, port, status) in [
        ("", "ingressgateway", 80, 0),
        ("profile: default, tag: 1.30.3, values: {global: {proxy: {resources: {}}}}", "ingressgateway", 80, 0),
        ("", "ingressgateway", 31400, 1),
        ("profile: demo", "ingressgateway", 31400, 0),
        (inner, "inner", 80, 0),
        (inner, "ingressgateway", 80, 1),
        ("tag: 1.16.1", "ingressgateway", 80, 1),
        ("values: {global: {tag: 1.16.1}}", "ingressgateway", 80, 1),
        (
            "components: {ingressGateways: [{k8s: {service: {ports: [{name: http, port: 80}]}}}]}",
            "ingressgateway",
            80,
            1,
        ),
    ] {
        let facts = [&*operator(spec), &site(label, port)];
        explain(&facts, &format!("--to http://shop.example.com:{port}/")).expect(status, &[], &["IstioOperator"]);
        analyze(&facts).expect(status, &[], &["IstioOperator"]);
    }
}

#[test]
fn policies_select_its_gateways_by_the_labels_of_the_chart() {
    for (name, status) in [("istio-ingressgateway", 1), ("istio-egressgateway", 0)] {
        let spec = format!("selector: {{matchLabels: {{app.kubernetes.io/name: {name}}}}}");
        let policy = object(SECURITY, "AuthorizationPolicy", "istio-system/closed", &spec);
        explain(&[&operator(""), &site("ingressgateway", 80), &policy], "--to http://shop.example.com/").expect(
            status,
            &[],
            &[],
        );
    }
}

#[test]
fn its_settings_decide_calls() {
    let (closed, outside) = (operator("meshConfig: {outboundTrafficPolicy: {mode: REGISTRY_ONLY}}"), "192.0.2.1:5432");
    let ask = |mesh: &str| explain(&[mesh, &apps(SIDECARS)], &format!("--from shop/cart --to {outside} --send tcp"));
    ask(&closed).expect(1, &["blackhole"], &["gap"]);
    ask(&operator("")).expect(0, &["passthrough"], &[]);
    explain(&[&operator("profile: ambient"), &apps(BY_WAYPOINT)], TO_WEB).expect(0, &[], &[]);
    let [old, new] = ["", "profile: minimal"].map(|spec| operator(spec) + &site("ingressgateway", 80));
    run(&[("old.yaml", &old), ("new.yaml", &new)], &["impact", "--base", "old.yaml", "-f", "new.yaml"]).expect(
        1,
        &["breaks"],
        &[],
    );
    let [old, new] = ["profile: ambient", "profile: minimal"].map(|spec| operator(spec) + &apps(BY_WAYPOINT));
    let answer = run(&[("old.yaml", &old), ("new.yaml", &new)], &["impact", "--base", "old.yaml", "-f", "new.yaml"]);
    answer.expect(1, &["the change of the profile ambient"], &[]);
}

#[test]
fn any_other_setting_leaves_it_a_gap() {
    for spec in [
        "profile: remote",
        "revision: blue",
        "tag: 1.16",
        "profile: ambient, components: {ztunnel: {enabled: false}}",
        "components: {ingresGateways: [{name: a}]}",
        "components: {ingressGateways: [{name: a, k8s: {replicaCount: 0}}]}",
        "components: {pilot: {enabled: false}}",
        "components: {ingressGateways: [{name: a, k8s: {overlays: [{kind: Service}]}}]}",
        "components: {ingressGateways: [{name: a, label: 1}]}",
        "values: {global: {proxy: {includeIPRanges: 10.0.0.0/8}}}",
    ] {
        let facts = [&*operator(spec), &apps(SIDECARS)];
        explain(&facts, TO_WEB).expect(1, &["the effect of IstioOperator"], &[]);
        analyze(&facts).expect(1, &["the effect of IstioOperator"], &[]);
    }
    let [old, new] = ["", "revision: blue"].map(|spec| operator(spec) + &site("ingressgateway", 80));
    let answer = run(&[("old.yaml", &old), ("new.yaml", &new)], &["impact", "--base", "old.yaml", "-f", "new.yaml"]);
    answer.expect(1, &["the effect of IstioOperator"], &["breaks"]);
    analyze(&[&operator(""), &istio("1.31.0", ""), &apps(SIDECARS)]).expect(1, &["the effect of IstioOperator"], &[]);
}
