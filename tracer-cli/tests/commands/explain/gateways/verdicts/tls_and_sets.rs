//! ListenerSets, TLS versions, the authorities for clients, and BackendTLSPolicies.

use super::*;

pub(super) fn rows() -> Vec<Row> {
    [listener_sets(), handshakes(), backend_policies()].concat()
}

fn authority(namespace: &str, name: &str) -> String {
    format!(
        "---\n{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}, namespace: {namespace}}}, data: {{ca.crt: x}}}}\n"
    )
}

fn listener_sets() -> Vec<Row> {
    let listener = |host: &str| format!("{{name: http, port: 80, protocol: HTTP, hostname: {host}.example.com}}");
    let parent = |host, from: &str| {
        api_gateway(&listener(host))
            .replace("listeners:", &format!("allowedListeners: {{namespaces: {{from: {from}}}}}, listeners:"))
    };
    let set = |name| {
        object(
            "ListenerSet",
            name,
            &format!("parentRef: {{name: api, namespace: edge}}, listeners: [{}]", listener("shop")),
        )
    };
    let route = |parent: &str| {
        object("HTTPRoute", "shop/store", &format!("parentRefs: [{{{parent}}}], rules: [{{{WEB_REF}}}]"))
    };
    let more = || set("shop/more") + &route("kind: ListenerSet, name: more");
    vec![
        row([parent("www", "All"), more()], WEB, "to-gateway outbound|80||web.shop"),
        row([parent("www", "All"), more(), set("shop/next")], WEB, "to-gateway"),
        row([parent("www", "All"), more(), set("shop/first")], WEB, "gateway-unknown-host server-refused"),
        row([parent("shop", "All"), more()], WEB, "gateway-unknown-host server-refused 404 NR ListenerSet shop/more"),
        row([parent("www", "Same"), more()], WEB, "gateway-unknown-host listener-set-refused"),
        row([parent("www", "All"), set("shop/more"), route("name: more")], WEB, "gateway-unknown-host route-not-bound"),
        row([parent("www", "All")], WEB, "gap:unsimulated"),
        row([parent("www", "None")], WEB, "gateway-unknown-host host-not-served"),
    ]
}

fn handshakes() -> Vec<Row> {
    let with = |tls: &str| [gateway(&HTTPS.replace("mode:", &format!("{tls}, mode:"))), plain_routes()];
    let https = LISTENER.replace("80, protocol: HTTP", "443, protocol: HTTPS, tls: {certificateRefs: [{name: cert}]}");
    let check = "tls: {frontend: {default: {validation: {caCertificateRefs: [{group: '', kind: ConfigMap, name: ca, namespace: shop}]}}}}, listeners:";
    let mutual = || {
        api_gateway(&https).replace("listeners:", check)
            + &api_route("HTTPRoute", "shop/store", &format!("rules: [{{{WEB_REF}}}]"))
    };
    let from = "from: [{group: gateway.networking.k8s.io, kind: Gateway, namespace: edge}]";
    let grant = |kind: &str| object("ReferenceGrant", "shop/ca", &format!("{from}, to: [{{group: '', kind: {kind}}}]"));
    let call = format!("{TLS} --client-cert");
    let with_option = |key: &str| {
        api_gateway(&https.replace("tls: {", &format!("tls: {{options: {{{key}: a}}, ")))
            + &api_route("HTTPRoute", "shop/store", &format!("rules: [{{{WEB_REF}}}]"))
    };
    vec![
        row(with("minProtocolVersion: TLSV1_3"), TLS, "to-gateway"),
        row(with("cipherSuites: [DES-CBC3-SHA]"), TLS, "to-gateway"),
        row(with("maxProtocolVersion: TLSV1_2, cipherSuites: [ECDHE-RSA-AES128-GCM-SHA256]"), TLS, "to-gateway"),
        row(with("maxProtocolVersion: TLSV1_2, cipherSuites: [DES-CBC3-SHA]"), TLS, "gap:unsimulated-field"),
        row(with("maxProtocolVersion: TLSV1_2, cipherSuites: [TLS_RSA_WITH_AES_128_CBC_SHA]"), TLS, "to-gateway"),
        row([with_option("example.com/min-version")], TLS, "to-gateway"),
        row([with_option("gateway.istio.io/min-version")], TLS, "gap:unknown-field"),
        row(with("maxProtocolVersion: TLSV1_1"), TLS, "gateway-handshake-failed tls-version-refused"),
        row([mutual(), grant("ConfigMap")], &call, "to-gateway"),
        row([mutual(), grant("ConfigMap"), authority("shop", "ca")], &call, "to-gateway"),
        row(
            [mutual(), grant("ConfigMap"), authority("shop", "other")],
            &call,
            "gateway-not-listening authority-missing",
        ),
        row([mutual(), grant("Secret")], &call, "gateway-not-listening authority-missing"),
    ]
}

fn backend_policies() -> Vec<Row> {
    let service = |name: &str| {
        object("Service", &format!("edge/{name}"), "selector: {app: vault}, ports: [{name: https, port: 443}]")
    };
    let pod = "---\n{apiVersion: v1, kind: Pod, metadata: {name: vault, namespace: edge, labels: {app: vault, sidecar.istio.io/inject: 'false'}}, spec: {containers: [{name: a}]}}\n";
    let site = || {
        gateway(HTTP)
            + &routes("http: [{route: [{destination: {host: vault.edge.svc.cluster.local}}]}]")
            + pod
            + &service("vault")
    };
    let policy = |name: &str| {
        let validation =
            format!("hostname: {name}.example, caCertificateRefs: [{{group: '', kind: ConfigMap, name: ca}}]");
        let spec = format!("targetRefs: [{{group: '', kind: Service, name: {name}}}], validation: {{{validation}}}");
        object("BackendTLSPolicy", &format!("edge/{name}"), &spec)
    };
    let for_port =
        |name: &str| policy("vault").replace("kind: Service", &format!("kind: Service, sectionName: {name}"));
    let disable = |host: &str| {
        object("DestinationRule", "edge/plain", &format!("host: '{host}', trafficPolicy: {{tls: {{mode: DISABLE}}}}"))
    };
    let ignored =
        policy("vault").replace("metadata: {", "metadata: {annotations: {istio.io/ignore-policy-attachment: 'true'}, ");
    let bundle = |key: &str| {
        let spec = format!("target: {{configMap: {{key: {key}}}}}");
        format!(
            "---\n{{apiVersion: trust.cert-manager.io/v1alpha1, kind: Bundle, metadata: {{name: ca}}, spec: {{{spec}}}}}\n"
        )
    };
    // Without the policy's TLS, the server gets plain HTTP on a port for TLS, which is the gap `server`.
    vec![
        row([site(), policy("vault")], WEB, "to-gateway"),
        row([site(), for_port("other")], WEB, "gap:server"),
        row([site(), ignored], WEB, "gap:"),
        row([site(), policy("vault"), disable("vault")], WEB, "gap:server"),
        row([site(), policy("vault"), disable("*.local")], WEB, "to-gateway"),
        row([site(), for_port("https"), disable("vault")], WEB, "to-gateway"),
        row([site(), policy("vault"), service("twin"), policy("twin")], WEB, "gap:server"),
        row([site(), policy("vault"), service("twin"), policy("twin").replace("twin.", "vault.")], WEB, "to-gateway"),
        row([site(), policy("vault"), authority("edge", "ca")], WEB, "to-gateway"),
        row(
            [site(), policy("vault"), authority("edge", "other")],
            WEB,
            "no-healthy-upstream authority-missing 503 BackendTLSPolicy",
        ),
        row([site(), policy("vault"), authority("edge", "other"), bundle("ca.crt")], WEB, "to-gateway"),
        row([site(), policy("vault"), authority("edge", "other"), bundle("all.pem")], WEB, "no-healthy-upstream"),
        row([site(), policy("vault").replace("ConfigMap", "Secret")], WEB, "no-healthy-upstream authority-missing"),
    ]
}

#[test]
fn notes_a_server_with_the_same_certificate() {
    let has_note = |secret: &str| {
        let other = HTTPS.replace("shop.", "help.").replace("name: https", "name: help").replace("cert}", secret);
        let answer = answer(&[gateway(&format!("{HTTPS}, {other}")), plain_routes()], TLS);
        assert_eq!(answer["conclusion"], "clear");
        answer["caveats"].to_string().contains("spec.servers[1] has the same certificate")
    };
    assert_eq!([has_note("cert}"), has_note("other}")], [true, false]);
}
