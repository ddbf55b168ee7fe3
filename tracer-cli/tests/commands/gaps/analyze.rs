//! `analyze` as a guard.

use super::{istio, shop};
use crate::impact::shop::{Printed, object, run_command, service, workload};

/// Returns manifests in which `cart` has this address in its configuration.
pub(super) fn chart(url: &str) -> String {
    let cart = workload("Deployment", "cart", "cart");
    let cart = cart.replace("image: app", &format!("image: app, env: [{{name: WEB_URL, value: '{url}'}}]"));
    [cart, workload("Deployment", "web", "web"), service("web", "10.96.0.7")].concat()
}

pub(super) fn analyze(manifests: &str, args: &str) -> Printed {
    run_command(
        &[("chart.yaml", manifests.as_bytes()), ("mesh.yaml", shop().as_bytes())],
        &format!("analyze -f chart.yaml {args}"),
    )
}

#[test]
fn a_gap_replaces_the_reassurance_and_fails_the_guard_unless_it_is_allowed() {
    let healthy = chart("http://web:80");
    analyze(&healthy, "").assert(0, &["0 errors, 0 hints"]);
    analyze(&healthy, "-o json").assert(0, &[r#""gaps":[],"conclusion":"clear""#]);
    let filter = "{configPatches: [{applyTo: HTTP_FILTER, patch: {operation: MERGE}}]}";
    for (more, code) in [
        (istio("DestinationRule", "web", "{host: web, trafficPolicy: {proxyProtocol: {}}}"), "unsimulated-field"),
        (object("networking.istio.io/v1alpha3", "EnvoyFilter", "all", filter), "extension"),
        (object("cilium.io/v2", "CiliumNetworkPolicy", "all", "{endpointSelector: {}}"), "network-policy"),
        (object("crd.antrea.io/v1beta1", "NetworkPolicy", "all", "{}"), "change"),
    ] {
        let answer = analyze(&(healthy.clone() + &more), "");
        answer.assert(1, &[&format!("gap ({code}): "), "Incomplete: "]);
        assert!(!answer.out.contains("0 errors"), "{}", answer.out);
        analyze(&(healthy.clone() + &more), &format!("--allow-gaps {code}")).assert(0, &[&format!("gap ({code}): ")]);
    }
}

#[test]
fn a_limit_that_can_hide_no_error_is_a_note() {
    let without_call = chart("");
    let policy = object("cilium.io/v2", "CiliumNetworkPolicy", "all", "{endpointSelector: {}}");
    analyze(&(without_call.clone() + &policy), "").assert(0, &["note: CiliumNetworkPolicy", "0 errors"]);
    let cluster = object("postgresql.cnpg.io/v1", "Cluster", "db", "{}");
    analyze(&(chart("http://db.data.svc:80") + &cluster), "").assert(0, &["the kinds: Cluster", "data/db", "0 errors"]);
    let unused = istio("DestinationRule", "other", "{host: other, trafficPolicy: {proxyProtocol: {}}}");
    analyze(&(without_call + &unused), "").assert(0, &["0 errors"]);
}

#[test]
fn reports_calls_that_a_proxy_cannot_forward() {
    let route = |condition: &str| {
        let to = "route: [{destination: {host: web}}]";
        let fault = "fault: {abort: {httpStatus: 503, percentage: {value: 100}}}";
        istio("VirtualService", "web", &format!("{{hosts: [web], http: [{{{condition}{fault}, {to}}}, {{{to}}}]}}"))
    };
    let adds_tls = istio("DestinationRule", "web", "{host: web, trafficPolicy: {tls: {mode: SIMPLE}}}");
    let outside = chart("https://web:80").replace("name: http,", "name: https,").replace("Port: http", "Port: https");
    let outside = outside.replace("{labels: {app: web", "{labels: {sidecar.istio.io/inject: 'false', app: web");
    for (manifests, status, text) in [
        (chart("grpc://web:80"), 1, "error: grpc-over-http1"),
        (chart("grpc://web:80").replace("name: http, port", "name: grpc, port"), 0, "0 errors"),
        (outside + &adds_tls, 1, "error: tls-in-tls"),
        (chart("http://web:80") + &route(""), 1, "error: answered-by-route (fault-injected)"),
        (
            chart("http://web:80") + &route("match: [{uri: {exact: /}}], "),
            1,
            "hint: answered-by-route (fault-injected)",
        ),
        (chart("") + &route(""), 0, "hint: answered-by-route (fault-injected)"),
    ] {
        analyze(&manifests, "").assert(status, &[text]);
    }
}

#[test]
fn a_patch_names_the_namespace_default_only_if_the_manifests_do() {
    let spec = "{selector: {}, podMetricsEndpoints: [{port: http}]}";
    let manifests =
        workload("Deployment", "web", "web") + &object("monitoring.coreos.com/v1", "PodMonitor", "all", spec);
    let stated = manifests.replace("namespace: shop", "namespace: default");
    for args in ["", "-n prod"] {
        analyze(&stated, args).assert(1, &["kind: PodMonitor", "namespace: default"]);
    }
    let policy = object("networking.k8s.io/v1", "NetworkPolicy", "deny", "{podSelector: {matchLabels: {app: web}}}");
    let denied = (chart("http://web:80") + &policy).replace("namespace: shop", "namespace: default");
    let unrelated = "---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: other}}\n";
    let hook = workload("Deployment", "hook", "hook");
    for more in [unrelated, &hook.replace(", namespace: shop", "")] {
        analyze(&(denied.clone() + more), "").assert(1, &["kind: NetworkPolicy", "namespace: default"]);
    }
    let of_cluster = [workload("Deployment", "web", "web"), service("web", "10.96.0.7"), policy].concat();
    let of_cluster = of_cluster.replace("namespace: shop", "namespace: default");
    let cart = chart("http://web.default.svc.cluster.local:80");
    let cart = cart.replace(&workload("Deployment", "web", "web"), "").replace(&service("web", "10.96.0.7"), unrelated);
    let files = [("chart.yaml", cart.as_bytes()), ("mesh.yaml", of_cluster.as_bytes())];
    run_command(&files, "analyze -f chart.yaml --facts mesh.yaml")
        .assert(1, &["kind: NetworkPolicy", "namespace: default"]);
    let hook = hook.replace("namespace: shop", "namespace: default");
    let of_release = denied.replace(", namespace: default", "");
    let alike = hook.replace("app: hook", "app: web, job: migrate");
    let gateway = "{gatewayClassName: istio, listeners: [{name: h, port: 80, protocol: HTTP}]}";
    let route = "{hostnames: [a.example.com], parentRefs: [{name: g}], rules: [{matches: [{path: {type: Exact, value: /a}}], \
                 backendRefs: [{name: web, namespace: default, port: 80}]}]}";
    let api = "gateway.networking.k8s.io/v1";
    let edge = (object(api, "Gateway", "g", gateway) + &object(api, "HTTPRoute", "r", route)).replace("shop", "edge");
    let egress = "[{to: [{namespaceSelector: {matchExpressions: [{key: kubernetes.io/metadata.name, operator: NotIn, values: [default]}]}}]}]";
    let spec = format!("{{podSelector: {{}}, policyTypes: [Egress], egress: {egress}}}");
    let closed = object("networking.k8s.io/v1", "NetworkPolicy", "closed", &spec);
    let own_gateway = chart("") + &closed + &edge.replace("edge", "shop").replace(" namespace: default,", "");
    for (manifests, name) in [
        (own_gateway.replace(", namespace: shop", ""), "g-istio-to-web"),
        (of_release.clone() + &hook, "web-from-cart"),
        (of_release + &alike, "web-from-cart"),
        (chart("").replace(", namespace: shop", "") + &edge + &hook, "web-from-edge-grant"),
    ] {
        let out = analyze(&manifests, "").out;
        let (_, patch) = out.split_once(&format!("name: {name}")).expect(&out);
        assert_eq!(patch.lines().nth(1).map(str::trim), Some("spec:"), "{out}");
    }
    let implied = analyze(&manifests.replace(", namespace: shop", ""), "");
    implied.assert(1, &["kind: PodMonitor"]);
    assert!(!implied.out.contains("namespace: default"), "{}", implied.out);
}
