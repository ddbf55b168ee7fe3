//! Calls that go on where the simulation ends, and objects that may not count as they seem to.

use super::injector::calling;
use super::{guard, impact, istio, shop};
use crate::impact::shop::{Printed, authorization, mtls, object, run_command};

const WEB: &str = "--to http://web.shop/";

fn impact_on(call: &str, facts: &str, change: &str, args: &str) -> Printed {
    let call = format!(r#"{{"from": "shop/deploy/cart", "to": "{call}"}}"#);
    let files = [("facts", facts), ("change", change), ("calls", &call)].map(|(name, text)| (name, text.as_bytes()));
    run_command(&files, &format!("impact --facts facts --calls calls -f change {args}"))
}

fn analyze(more: &str) -> Printed {
    run_command(&[("chart", (shop() + &calling("containers") + more).as_bytes())], "analyze -f chart")
}

fn annotate_web(facts: &str, annotation: &str) -> String {
    facts.replace("{labels: {app: web}}", &format!("{{labels: {{app: web}}, annotations: {{{annotation}}}}}"))
}

#[test]
fn a_change_may_act_at_or_behind_a_gateway() {
    let facts = annotate_web(&shop(), "inject.istio.io/templates: gateway");
    impact(&facts, &authorization("{selector: {matchLabels: {app: stock}}}"), "").assert(1, &["gap (gateway)"]);
    impact(&facts, &mtls("STRICT"), "").assert(0, &[]);
    let routes = |gateway| {
        istio(
            "VirtualService",
            "a",
            &format!("{{hosts: [a.org], gateways: [{gateway}], http: [{{route: [{{destination: {{host: web}}}}]}}]}}"),
        )
    };
    analyze(&routes("public")).assert(1, &["gap (gateway)", "VirtualService shop/a"]);
    analyze(&routes("mesh")).assert(0, &[]);
}

#[test]
fn an_external_address_of_a_service_is_not_outside_the_cluster() {
    let service = |more| {
        object(
            "v1",
            "Service",
            "public",
            &format!("{{clusterIP: 10.96.0.9, selector: {{app: web}}, ports: [{{port: 81}}], {more}}}"),
        )
    };
    let balanced = service("") + "status: {loadBalancer: {ingress: [{ip: 192.0.2.5}]}}\n";
    for facts in [shop() + &service("externalIPs: [192.0.2.5]"), shop() + &balanced] {
        guard(&facts, "--to http://192.0.2.5:81/").assert(1, &["gap (unsimulated-field)", "Service shop/public"]);
        guard(&facts, "--to http://192.0.2.6:81/").assert(0, &[]);
        guard(&facts, "--to http://public.shop:81/").assert(0, &[]);
        impact_on("http://192.0.2.5:81/", &facts, &authorization("{}"), "").assert(1, &["Service shop/public"]);
    }
    impact_on("http://192.0.2.5:81/", &(shop() + &balanced), &service(""), "").assert(0, &[]);
}

#[test]
fn ambient_mode_needs_a_ready_ztunnel_and_a_finished_enrolment() {
    let ambient = shop().replace("istio-injection: enabled", "istio.io/dataplane-mode: ambient");
    let ztunnel = |ready| {
        let pod = object("v1", "Pod", "ztunnel-a", "{nodeName: assumed-node-1}")
            .replace("shop", "istio-system, labels: {app: ztunnel}");
        format!("{ambient}{pod}status: {{podIP: 10.1.0.1, conditions: [{{type: Ready, status: '{ready}'}}]}}\n")
    };
    guard(&ztunnel("True"), WEB).assert(0, &[]);
    guard(&ztunnel("False"), WEB).assert(1, &["ztunnel-down", "ztunnel-a) is not ready"]);
    let pending =
        annotate_web(&shop().replace("istio-injection: enabled", ""), "ambient.istio.io/redirection: pending");
    guard(&pending, WEB).assert(1, &["ambient.istio.io/redirection"]);
}

#[test]
fn only_its_own_revision_reads_a_labelled_object() {
    let blue =
        shop().replace("name: istio,", "name: istio-blue,").replace("istio-injection: enabled", "istio.io/rev: blue");
    for (revision, status) in [("blue", 0), ("default", 1)] {
        let policy =
            authorization("{rules: [{}]}").replace("shop}", &format!("shop, labels: {{istio.io/rev: {revision}}}}}"));
        guard(&(blue.clone() + &policy), WEB).assert(status, &["MESH-ROUTED"]);
    }
}

#[test]
fn a_proxy_config_touches_the_pods_that_it_selects() {
    let config = |app, variable| {
        let spec = format!(
            "{{selector: {{matchLabels: {{app: {app}}}}}, concurrency: 1, environmentVariables: {{{variable}: a}}}}"
        );
        shop() + &object("networking.istio.io/v1beta1", "ProxyConfig", "own", &spec)
    };
    guard(&config("web", "NOVEL"), WEB).assert(1, &["ProxyConfig shop/own sets spec.environmentVariables.NOVEL"]);
    guard(&config("web", "SECRET_TTL"), WEB).assert(0, &[]);
    guard(&config("stock", "NOVEL"), WEB).assert(0, &[]);
}

#[test]
fn a_route_that_rejects_some_requests_fails_a_guard() {
    let abort = |share| {
        let fault = format!("fault: {{abort: {{httpStatus: 503, percentage: {{value: {share}}}}}}}");
        istio(
            "VirtualService",
            "web",
            &format!("{{hosts: [web], http: [{{{fault}, route: [{{destination: {{host: web}}}}]}}]}}"),
        )
    };
    impact(&(shop() + &abort(1)), &abort(99), "").assert(1, &["gap (open-outcome)"]);
    impact(&(shop() + &abort(1)), &abort(1), "").assert(0, &[]);
    analyze(&abort(50)).assert(1, &["gap (open-outcome)"]);
}

#[test]
fn a_call_without_a_protocol_can_break() {
    impact_on("web.shop:80", &shop(), &authorization("{}"), "--fail-on breaks").assert(1, &["breaks"]);
}

#[test]
fn a_policy_that_mutates_istios_labels_is_not_simulated() {
    let policy = |label| {
        object(
            "kyverno.io/v1",
            "ClusterPolicy",
            "a",
            &format!(
                "{{rules: [{{mutate: {{patchStrategicMerge: {{metadata: {{labels: {{{label}: 'false'}}}}}}}}}}]}}"
            ),
        )
    };
    for (label, status) in [("sidecar.istio.io/inject", 1), ("audited", 0)] {
        impact(&shop(), &policy(label), "").assert(status, &[]);
        analyze(&policy(label)).assert(status, &[]);
    }
}

#[test]
fn a_default_endpoint_needs_a_listener() {
    let sidecar = |port| {
        istio(
            "Sidecar",
            "a",
            &format!(
                "{{workloadSelector: {{labels: {{app: web}}}}, ingress: [{{port: {{number: 8080, protocol: HTTP}}, defaultEndpoint: '127.0.0.1:{port}'}}]}}"
            ),
        )
    };
    guard(&(shop() + &sidecar(9999)), WEB).assert(1, &["gap (server)", "port 9999"]);
    guard(&(shop() + &sidecar(8080)), WEB).assert(0, &[]);
}

#[test]
fn advice_about_added_tls_keeps_the_protection() {
    let rule = |host, mode| {
        istio("DestinationRule", "a", &format!("{{host: {host}, trafficPolicy: {{tls: {{mode: {mode}}}}}}}"))
    };
    let simple = shop().replace("STRICT", "PERMISSIVE") + &rule("web", "SIMPLE");
    guard(&simple, WEB).assert(1, &["DestinationRule shop/a adds TLS", r#""mode":"ISTIO_MUTUAL""#]);
    guard(&annotate_web(&simple, "sidecar.istio.io/inject: 'false'"), WEB).assert(1, &["gap (server)"]);
    let entry = istio(
        "ServiceEntry",
        "a",
        "{hosts: [a.org], resolution: DNS, ports: [{number: 80, name: http, protocol: HTTP, targetPort: 443}]}",
    );
    guard(&(shop() + &entry + &rule("a.org", "ISTIO_MUTUAL")), "--to http://a.org/").assert(1, &[r#""mode":"SIMPLE""#]);
    let tokens = shop() + &istio("RequestAuthentication", "jwt", "{jwtRules: [{issuer: a}]}");
    guard(&tokens, &format!("{WEB} -H Connection:Upgrade -H Upgrade:TLS/1.2"))
        .assert(1, &["RequestAuthentication shop/jwt"]);
}

#[test]
fn a_guard_drops_no_destination() {
    guard(&shop(), &format!("--to http://stock.shop/ {WEB}")).assert(2, &["--to has several values"]);
}
