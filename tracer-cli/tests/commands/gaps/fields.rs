//! Fields that are unknown or not simulated.

use super::{explain, impact, istio, shop, shop_with};
use crate::impact::shop::{mtls, object, workload};

fn rule(host: &str, fields: &str) -> String {
    istio("DestinationRule", host, &format!("{{host: {host}, {fields}}}"))
}

fn routes(http: &str) -> String {
    istio(
        "VirtualService",
        "web",
        &format!("{{hosts: [web], http: [{}]}}", http.replace("ROUTE", "route: [{destination: {host: web}}]")),
    )
}

fn annotated(app: &str, annotation: &str) -> String {
    workload("Deployment", app, app)
        .replace("{metadata: {labels", &format!("{{metadata: {{annotations: {{{annotation}}}, labels"))
}

/// Returns the lines of the answer that are about a field.
fn field_lines(facts: &str) -> Vec<String> {
    let answer = explain(facts, "-o json");
    assert_eq!(answer.status, 0, "{answer:?}");
    let answer: serde_json::Value = serde_json::from_str(&answer.out).unwrap();
    assert_eq!(answer["class"], "mesh-routed", "{answer}");
    let gaps = answer["gaps"].as_array().unwrap();
    assert!(gaps.iter().all(|gap| gap["code"].as_str().unwrap().ends_with("-field")), "{answer}");
    assert_eq!(answer["conclusion"], if gaps.is_empty() { "clear" } else { "incomplete" });
    gaps.iter().map(|gap| gap["says"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn names_a_field_of_each_object_on_the_path() {
    let http_route = "{parentRefs: [{group: '', kind: Service, name: web}], rules: [{novel: 1, backendRefs: [{name: web, port: 80}]}]}";
    let delegate = istio("VirtualService", "part", "{http: [{novel: 1, route: [{destination: {host: web}}]}]}");
    let revision = routes("{ROUTE}").replace("shop}", "shop, labels: {istio.io/rev: blue}}");
    for (objects, expected) in [
        (
            rule("web", "trafficPolicy: {proxyProtocol: {}}"),
            "DestinationRule shop/web sets spec.trafficPolicy.proxyProtocol",
        ),
        (rule("web", "trafficPolicy: {connectionPool: {tcp: {tcpKeepalive: {novel: false}}}}"), "tcpKeepalive.novel"),
        (routes("{fault: {delay: {fixedDelay: 9s}}, ROUTE}"), "VirtualService shop/web sets spec.http[0].fault.delay"),
        (routes("{match: [{uri: {exact: /a}, novel: 1}], ROUTE}, {ROUTE}"), "spec.http[0].match[0].novel"),
        (routes("{delegate: {name: part}}") + &delegate, "VirtualService shop/part sets spec.http[0].novel"),
        (revision, "VirtualService shop/web sets metadata.labels[istio.io/rev]"),
        (
            object("gateway.networking.k8s.io/v1", "HTTPRoute", "web", http_route),
            "HTTPRoute shop/web sets spec.rules[0].novel",
        ),
        (istio("Sidecar", "default", "{egress: [{hosts: ['*/*'], captureMode: NONE}]}"), "spec.egress[0].captureMode"),
        (istio("Sidecar", "default", "{novel: {a: 1}}"), "Sidecar shop/default sets spec.novel"),
        (
            istio("AuthorizationPolicy", "all", "{rules: [{novel: [a]}]}"),
            "AuthorizationPolicy shop/all sets spec.rules[0].novel",
        ),
        (istio("RequestAuthentication", "jwt", "{jwtRules: [{issuer: a, novel: 1}]}"), "spec.jwtRules[0].novel"),
    ] {
        let lines = field_lines(&(shop() + &objects));
        assert!(lines.len() == 1 && lines[0].contains(expected), "{expected}: {lines:?}");
    }
    for (facts, expected) in [
        (shop().replace("clusterIP: 10.96.0.7", "clusterIP: 10.96.0.7, novel: 1"), "Service shop/web sets spec.novel"),
        (shop().replace("STRICT", "STRICT, novel: 1"), "PeerAuthentication shop/default sets spec.mtls.novel"),
        (
            shop().replace("istio-injection: enabled", "istio-injection: enabled, istio.io/novel: a"),
            "Namespace shop sets metadata.labels[istio.io/novel]",
        ),
        (shop_with("{inboundTrafficPolicy: {mode: LOCALHOST}}"), "istio-system/istio sets inboundTrafficPolicy.mode"),
        (shop_with("{defaultConfig: {proxyMetadata: {NOVEL: a}}}"), "defaultConfig.proxyMetadata.NOVEL"),
    ] {
        let lines = field_lines(&facts);
        assert!(lines.len() == 1 && lines[0].contains(expected), "{expected}: {lines:?}");
    }
    for (app, annotation, expected) in [
        (
            "cart",
            "sidecar.istio.io/bootstrapOverride: own",
            "annotations[sidecar.istio.io/bootstrapOverride], which is not",
        ),
        ("web", "sidecar.istio.io/novel: a", "annotations[sidecar.istio.io/novel], which this version"),
        (
            "cart",
            "proxy.istio.io/config: 'customConfigFile: /a'",
            "annotations[proxy.istio.io/config].customConfigFile",
        ),
        ("web", "proxy.istio.io/config: '{a: ['", "annotations[proxy.istio.io/config], which"),
    ] {
        let lines = field_lines(&shop().replace(&workload("Deployment", app, app), &annotated(app, annotation)));
        assert!(lines.len() == 1 && lines[0].contains(expected), "{expected}: {lines:?}");
    }
}

#[test]
fn is_silent_about_fields_that_cannot_matter_to_the_call() {
    let tunnel = "trafficPolicy: {tunnel: {targetHost: a, targetPort: 1}}";
    let usual = "{accessLogFile: /dev/stdout, defaultConfig: {holdApplicationUntilProxyStarts: true, tracing: {sampling: 1}}, \
                 extensionProviders: [{name: a, novelTracer: {}}], proxyListenPort: 15001, enablePrometheusMerge: true}";
    for facts in [
        shop() + &rule("stock", tunnel),
        shop() + &rule("web", &format!("subsets: [{{name: other, {tunnel}}}]")),
        shop() + &rule("web", "trafficPolicy: {portLevelSettings: [{port: {number: 81}, novel: 1}]}"),
        shop()
            + &rule(
                "web",
                "trafficPolicy: {tls: {mode: ISTIO_MUTUAL, caCertificates: /a}, tunnel: null, retryBudget: {percent: 1}}",
            ),
        shop()
            + &routes(
                "{match: [{uri: {exact: /a}}], fault: {delay: {fixedDelay: 9s}}, ROUTE}, {ROUTE}, {novel: 1, ROUTE}",
            ),
        shop() + &routes("{retries: {attempts: 2}, corsPolicy: {maxAge: 1s}, mirror: {host: stock}, ROUTE}"),
        shop() + &istio("Sidecar", "default", "{egress: [{hosts: ['*/*'], captureMode: IPTABLES}]}"),
        shop() + &istio("AuthorizationPolicy", "stock", "{selector: {matchLabels: {app: stock}}, novel: 1}"),
        shop().replace("clusterIP: 10.96.0.7", "clusterIP: 10.96.0.7, externalTrafficPolicy: Local"),
        shop().replace(
            &workload("Deployment", "web", "web"),
            &annotated("web", "sidecar.istio.io/proxyCPU: 1m, example.com/a: b"),
        ),
        shop_with(usual),
    ] {
        assert_eq!(field_lines(&facts), [""; 0], "{facts}");
    }
}

#[test]
fn fields_past_the_limit_count_for_every_call() {
    let subsets: Vec<_> = (0..100).map(|n| format!("{{name: s{n}, novel: 1}}")).collect();
    let lines = field_lines(&(shop() + &rule("web", &format!("subsets: [{}], novel: 1", subsets.join(", ")))));
    assert!(lines.iter().any(|line| line.contains("has further fields")) && lines.len() <= 2, "{lines:?}");
}

#[test]
fn a_change_is_unknown_if_it_can_interact_with_such_a_field() {
    let tunnel = |port| rule("web", &format!("trafficPolicy: {{tunnel: {{targetHost: a, targetPort: {port}}}}}"));
    let (with_tunnel, text) = (shop() + &tunnel(1), ["unknown", "spec.trafficPolicy.tunnel"]);
    impact(&shop(), &tunnel(1), "").assert(1, &text);
    impact(&with_tunnel, &tunnel(2), "").assert(1, &text);
    impact(&with_tunnel, &rule("web", "trafficPolicy: {}"), "").assert(1, &text);
    impact(&with_tunnel, &mtls("PERMISSIVE"), "").assert(1, &text);
    impact(&shop(), &annotated("cart", "sidecar.istio.io/bootstrapOverride: own"), "")
        .assert(1, &["bootstrapOverride"]);
    // The order of the keys is no change.
    impact(&with_tunnel, &rule("web", "trafficPolicy: {tunnel: {targetPort: 1, targetHost: a}}"), "").assert(0, &[]);
    impact(&shop(), &rule("stock", "trafficPolicy: {proxyProtocol: {}}"), "").assert(0, &[]);
}
