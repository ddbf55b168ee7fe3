//! One row for each rule of a gateway: objects and a call in, the verdict and the deciding field out.

mod effects;
mod tls_and_sets;

use super::*;
use tracer_istio::verdict::{Cause, Reason};

const WEB: &str = "--to http://ingress.edge/ --host shop.example.com";
const TLS: &str = "--to https://ingress.edge/ --sni shop.example.com";
const PASSTHROUGH: &str =
    "{port: {number: 443, name: tls, protocol: TLS}, hosts: ['*.example.com'], tls: {mode: PASSTHROUGH}}";

/// The objects, the call, and the start of `summarize`.
type Row = (Vec<String>, String, &'static str);

fn row<const N: usize>(objects: [String; N], call: &str, expected: &'static str) -> Row {
    (objects.into(), call.to_owned(), expected)
}

/// Returns the reason, the cause, the reply or the cluster, and the deciding field.
fn summarize(answer: &Value) -> String {
    let last = answer["gateways"].as_array().and_then(|all| all.last()).unwrap_or(&Value::Null);
    let reply = &answer["reply"];
    let parts = [
        &answer["reason"],
        &answer["cause"],
        &reply["status"],
        &reply["flag"],
        &last["hop"]["cluster"],
        &last["decided_by"],
    ];
    let texts = parts
        .iter()
        .filter(|part| !part.is_null())
        .map(|part| part.as_str().map_or_else(|| part.to_string(), str::to_owned));
    let gaps = answer["gaps"].as_array().unwrap().iter().map(|gap| format!("gap:{}", gap["code"].as_str().unwrap()));
    gaps.chain(texts).collect::<Vec<_>>().join(" ").replace(".svc.cluster.local", "")
}

fn listeners() -> Vec<Row> {
    let other = |name: &str, servers: &str| {
        object("IstioGateway", name, &format!("selector: {{istio: ingress}}, servers: [{servers}]"))
    };
    let tcp = |port: u16| format!("{{port: {{number: {port}, name: tcp, protocol: TCP}}, hosts: ['*']}}");
    let api_https = "{name: tls, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: cert, namespace: shop}]}}";
    vec![
        row(
            [gateway(HTTP), plain_routes()],
            WEB,
            "to-gateway outbound|80||web.shop VirtualService shop/store, spec.http[0].route",
        ),
        // A server may name the pod's port too.
        row([gateway(&HTTP.replace("80", "8080")), plain_routes()], WEB, "to-gateway outbound|80||web.shop"),
        row(
            [gateway(HTTPS)],
            WEB,
            "gateway-not-listening port-without-server Gateway edge/public, spec.servers[0].port.number",
        ),
        row(
            [gateway(HTTP).replace("istio: ingress", "istio: other")],
            WEB,
            "gateway-not-listening gateway-selects-no-pod Gateway edge/public, spec.selector",
        ),
        row(
            [gateway(&HTTP.replace("hosts", "bind: 127.0.0.1, hosts")), plain_routes()],
            WEB,
            "gateway-not-listening server-refused Gateway edge/public, spec.servers[0].bind",
        ),
        // A Gateway for all hosts, whose pods are gone, is not at fault for the hosts of others.
        row(
            [
                gateway(&HTTP.replace("shop.example.com", "'*'")),
                object("IstioGateway", "shop/old", &format!("selector: {{istio: gone}}, servers: [{HTTP}]"))
                    .replace("shop.example.com", "'*'"),
                plain_routes().replace("edge/public", "mesh"),
            ],
            WEB,
            "gateway-unknown-host route-not-bound 404 NR VirtualService shop/store, spec.gateways",
        ),
        row(
            [gateway(&tcp(9000))],
            "--to tcp://ingress.edge:9000",
            "gateway-not-listening server-without-route Gateway edge/public, spec.servers[0]",
        ),
        row(
            [gateway(&tcp(9000)), routes("tcp: [{route: [{destination: {host: cart, port: {number: 8080}}}]}]")],
            "--to tcp://ingress.edge:9000",
            "to-gateway outbound|8080||cart.shop VirtualService shop/store, spec.tcp[0].route",
        ),
        row(
            [other("edge/a-first", &tcp(80)), gateway(HTTP), plain_routes()],
            WEB,
            "gateway-not-listening server-refused Gateway edge/public, spec.servers[0].port.protocol",
        ),
        row([gateway(HTTPS), plain_routes()], TLS, "to-gateway outbound|80||web.shop"),
        // Of two servers with one host, istiod skips the later, with the routes that name only it.
        row(
            [other("edge/a-first", HTTPS), gateway(HTTPS), plain_routes()],
            TLS,
            "gateway-unknown-host server-refused 404 NR Gateway edge/public, spec.servers[0].hosts",
        ),
        row(
            [gateway(HTTPS), plain_routes()],
            "--to https://ingress.edge/ --sni blog.example.com",
            "gateway-handshake-failed server-name-unknown NR",
        ),
        row(
            [gateway(HTTPS), plain_routes()],
            "--to 10.1.0.13:8443 --send tls",
            "gateway-handshake-failed server-name-missing NR",
        ),
        row(
            [gateway(HTTPS), plain_routes(), secret("shop", "cert")],
            TLS,
            "gateway-handshake-failed certificate-missing Gateway edge/public, spec.servers[0].tls.credentialName",
        ),
        row([gateway(HTTPS), plain_routes(), secret("edge", "cert")], TLS, "to-gateway outbound"),
        row([gateway(HTTPS), plain_routes(), secret("shop", "other")], TLS, "gap:facts to-gateway"),
        row(
            [api_gateway(api_https)],
            TLS,
            "gateway-not-listening certificate-missing Gateway edge/api, spec.listeners[0].tls.certificateRefs",
        ),
        row(
            [gateway(&HTTPS.replace("SIMPLE, credentialName: cert", "ISTIO_MUTUAL")), plain_routes()],
            TLS,
            "gateway-handshake-failed client-certificate-missing",
        ),
        row(
            [gateway(HTTPS), plain_routes()],
            "--to http://ingress.edge:443/",
            "gateway-wrong-protocol Gateway edge/public, spec.servers[0].port.protocol",
        ),
        row(
            [gateway(HTTP), plain_routes()],
            "--to https://ingress.edge:80/",
            "gateway-wrong-protocol not-http 400 DPE",
        ),
        row(
            [gateway(HTTP), plain_routes()],
            &format!("{WEB} --send http1.0"),
            "not-http-on-http-port http-1-0 426 DPE",
        ),
        row(
            [
                gateway(PASSTHROUGH),
                routes(
                    "tls: [{match: [{sniHosts: [shop.example.com]}], route: [{destination: {host: cart, port: {number: 8443}}}]}]",
                ),
            ],
            TLS,
            "to-gateway outbound|8443||cart.shop VirtualService shop/store, spec.tls[0].route",
        ),
        row(
            [gateway(PASSTHROUGH), plain_routes()],
            TLS,
            "gateway-not-listening route-not-bound VirtualService shop/store, spec.tls",
        ),
        row([gateway(&PASSTHROUGH.replace("PASS", "AUTO_PASS"))], TLS, "gateway-handshake-failed server-name-unknown"),
    ]
}

fn attachments() -> Vec<Row> {
    let rule = format!("rules: [{{{WEB_REF}}}]");
    let store = api_route("HTTPRoute", "shop/store", &rule);
    let login = HTTPS.replace("shop.example", "login.example").replace("name: https", "name: login");
    let by_label =
        LISTENER.replace("from: All", "from: Selector, selector: {matchLabels: {kubernetes.io/metadata.name: shop}}");
    let delegate =
        |name: &str, to: &str| object("VirtualService", name, &format!("http: [{{delegate: {{name: {to}}}}}]"));
    vec![
        row(
            [gateway(HTTP), plain_routes()],
            "--to http://ingress.edge/",
            "gateway-unknown-host host-not-served 404 NR Gateway edge/public, spec.servers[0].hosts",
        ),
        row([gateway(HTTP), plain_routes()], "--to http://ingress.edge/ --host SHOP.example.com:80", "to-gateway"),
        row([gateway(HTTP)], WEB, "gateway-unknown-host route-missing 404 NR"),
        row(
            [gateway(HTTP), plain_routes().replace("edge/public", "public")],
            WEB,
            "gateway-unknown-host route-not-bound 404 NR VirtualService shop/store, spec.gateways",
        ),
        row([gateway(HTTP), plain_routes().replace("edge/public", "public.edge.svc.cluster.local")], WEB, "to-gateway"),
        row(
            [gateway(HTTP), routes(&format!("http: [{{match: [{{port: 8080}}], {TO_WEB}}}]"))],
            WEB,
            "gateway-unknown-host route-not-bound 404 NR VirtualService shop/store, spec.http",
        ),
        row(
            [gateway(&HTTP.replace("[shop", "[./shop")), plain_routes()],
            WEB,
            "gateway-unknown-host route-not-allowed 404 NR Gateway edge/public, spec.servers[0].hosts",
        ),
        row(
            [gateway(HTTP), routes(&format!("exportTo: [.], http: [{{{TO_WEB}}}]"))],
            WEB,
            "gateway-unknown-host route-not-exported 404 NR VirtualService shop/store, spec.exportTo",
        ),
        row(
            [gateway(&format!("{HTTPS}, {login}")), plain_routes()],
            "--to https://ingress.edge/ --sni login.example.com --host shop.example.com",
            "gateway-unknown-host connection-reused 404 NR",
        ),
        row(
            [gateway(&HTTP.replace("hosts", "tls: {httpsRedirect: true}, hosts"))],
            WEB,
            "answered-by-route https-redirect 301 Gateway edge/public, spec.servers[0].tls.httpsRedirect",
        ),
        row(
            [gateway(HTTP), routes("http: [{delegate: {name: gone}}]")],
            WEB,
            "gateway-unknown-host route-missing 404 NR VirtualService shop/store, spec.http[*].delegate",
        ),
        row(
            [gateway(HTTP), routes("http: [{delegate: {name: a}}]"), delegate("shop/a", "b"), delegate("shop/b", "a")],
            WEB,
            "no-route 404 NR",
        ),
        row(
            [api_gateway(LISTENER), store.clone()],
            WEB,
            "to-gateway outbound|80||web.shop HTTPRoute shop/store, spec.rules[0].backendRefs",
        ),
        row([api_gateway(&by_label), store.clone()], WEB, "to-gateway"),
        row(
            [api_gateway(&LISTENER.replace("All", "Same")), store.clone()],
            WEB,
            "gateway-unknown-host route-not-allowed 404 NR Gateway edge/api, spec.listeners[0].allowedRoutes.namespaces",
        ),
        row(
            [api_gateway(&LISTENER.replace("namespaces", "kinds: [{kind: GRPCRoute}], namespaces")), store.clone()],
            WEB,
            "gateway-unknown-host route-not-allowed 404 NR Gateway edge/api, spec.listeners[0].allowedRoutes.kinds",
        ),
        row(
            [api_gateway(LISTENER), store.replace("name: api,", "name: api, sectionName: web,")],
            WEB,
            "gateway-unknown-host route-not-bound 404 NR HTTPRoute shop/store, spec.parentRefs[0]",
        ),
    ]
}

fn routing() -> Vec<Row> {
    let second = |hosts: &str, http: &str| {
        object(
            "VirtualService",
            "shop/z-second",
            &format!("hosts: ['{hosts}'], gateways: [edge/public], http: [{{{http}}}]"),
        )
    };
    let cart = "match: [{uri: {prefix: /cart}}], route: [{destination: {host: cart, port: {number: 8080}}}]";
    let any = gateway(&HTTP.replace("shop.example.com", "'*'"));
    let cart_call = "--to http://ingress.edge/cart --host shop.example.com";
    let rule = |path: &str, backend: &str| format!("rules: [{{matches: [{{path: {{{path}}}}}], {backend}}}]");
    let cart_ref = "backendRefs: [{name: cart, port: 8080}]";
    let to_https = format!(
        "http: [{{match: [{{headers: {{x-forwarded-proto: {{exact: http}}}}}}], redirect: {{scheme: https}}}}, {{{TO_WEB}}}]"
    );
    vec![
        // A route for every request goes behind the routes of younger VirtualServices.
        row(
            [gateway(HTTP), plain_routes(), second("shop.example.com", cart)],
            cart_call,
            "to-gateway outbound|8080||cart.shop",
        ),
        // An exact host hides all routes of a wildcard.
        row(
            [any, second("*.example.com", TO_WEB), routes(&format!("http: [{{{cart}}}]"))],
            WEB,
            "no-route 404 NR VirtualService shop/store, spec.http[*].match",
        ),
        row(
            [
                api_gateway(LISTENER),
                api_route("HTTPRoute", "shop/a", &rule("value: /", WEB_REF)),
                api_route("HTTPRoute", "shop/b", &rule("value: /cart", cart_ref)),
            ],
            cart_call,
            "to-gateway outbound|8080||cart.shop HTTPRoute shop/b",
        ),
        row(
            [
                api_gateway(LISTENER),
                api_route("HTTPRoute", "shop/a", &rule("value: /", WEB_REF)),
                api_route("HTTPRoute", "shop/b", &rule("type: RegularExpression, value: '/x('", cart_ref)),
            ],
            WEB,
            "gap:unsimulated to-gateway",
        ),
        row([gateway(HTTP), routes(&to_https)], WEB, "answered-by-route 301 VirtualService shop/store, spec.http[0]"),
        row([gateway(HTTPS), routes(&to_https)], TLS, "to-gateway"),
        row(
            [
                gateway(HTTP),
                routes("http: [{route: [{destination: {host: ingress.edge.svc.cluster.local, port: {number: 80}}}]}]"),
            ],
            WEB,
            "gateway-loop",
        ),
    ]
}

fn backends() -> Vec<Row> {
    let to = |destination: &str| routes(&format!("http: [{{route: [{{destination: {{{destination}}}}}]}}]"));
    let subsets = |rest: &str| {
        object(
            "DestinationRule",
            "shop/web",
            &format!("host: web, subsets: [{{name: v1, labels: {{version: v1}}}}], {rest}"),
        )
    };
    let foreign =
        api_route("HTTPRoute", "edge/store", "rules: [{backendRefs: [{name: web, namespace: shop, port: 80}]}]");
    let grant = |name: &str| {
        object(
            "ReferenceGrant",
            "shop/edge",
            &format!(
                "from: [{{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: edge}}], to: [{{group: '', kind: Service, name: {name}}}]"
            ),
        )
    };
    let entry = |resolution: &str| {
        object(
            "ServiceEntry",
            "shop/partner",
            &format!(
                "hosts: [api.example.org], ports: [{{number: 80, name: http, protocol: HTTP}}], resolution: {resolution}"
            ),
        )
    };
    let policy = |name: &str, spec: &str| object("AuthorizationPolicy", name, spec);
    let only = |account: &str| {
        policy("shop/web", &format!("rules: [{{from: [{{source: {{principals: [cluster.local/ns/{account}]}}}}]}}]"))
    };
    let egress = routes(
        "http: [{match: [{gateways: [mesh]}], route: [{destination: {host: ingress.edge.svc.cluster.local, port: {number: 80}}}]}, \
         {match: [{gateways: [edge/public]}], route: [{destination: {host: api.example.org}}]}]",
    );
    let egress =
        egress.replace("shop.example.com", "api.example.org").replacen("[edge/public]", "[mesh, edge/public]", 1);
    let (exit, out) = (
        gateway(&HTTP.replace("shop.example.com", "api.example.org")),
        "--from shop/cart --to http://api.example.org/",
    );
    let headless =
        object("Service", "shop/pods", "clusterIP: None, selector: {app: web}, ports: [{name: http, port: 8080}]");
    vec![
        row(
            [gateway(HTTP), to("host: wbe")],
            WEB,
            "no-healthy-upstream backend-missing 503 NC VirtualService shop/store, spec.http[0].route",
        ),
        row([gateway(HTTP), to("host: cart")], WEB, "no-healthy-upstream backend-missing 503 NC"),
        row([gateway(HTTP), to("host: web, subset: v1"), subsets("")], WEB, "to-gateway outbound|80|v1|web.shop"),
        row(
            [gateway(HTTP), to("host: web, subset: v2"), subsets("")],
            WEB,
            "no-healthy-upstream backend-missing 503 NC DestinationRule shop/web, spec.subsets",
        ),
        row(
            [gateway(HTTP), to("host: web, subset: v1"), subsets("exportTo: [.]")],
            WEB,
            "no-healthy-upstream backend-missing 503 NC DestinationRule shop/web, spec.exportTo",
        ),
        row(
            [gateway(HTTP), to("host: web, subset: v1"), subsets("").replace("version: v1", "version: v9")],
            WEB,
            "no-healthy-upstream 503 UH",
        ),
        row([gateway(HTTP), to("host: pods"), headless], WEB, "to-gateway outbound|8080||pods.shop"),
        row(
            [gateway(HTTP), plain_routes(), object("Sidecar", "istio-system/default", "egress: [{hosts: [./*]}]")],
            WEB,
            "to-gateway",
        ),
        row(
            [api_gateway(LISTENER), foreign.clone(), grant("cart")],
            WEB,
            "no-healthy-upstream backend-not-granted 500 NC",
        ),
        row([api_gateway(LISTENER), foreign, grant("web")], WEB, "to-gateway"),
        row(
            [exit.clone(), egress.clone(), entry("DNS")],
            out,
            "host-balanced outbound|80||api.example.org VirtualService shop/store, spec.http[1].route",
        ),
        row(
            [exit, egress, entry("NONE")],
            out,
            "no-healthy-upstream egress-without-address 503 UH ServiceEntry shop/partner, spec.resolution",
        ),
        // The policies of a gateway come before its routes.
        row(
            [gateway(HTTP), policy("istio-system/none", "")],
            WEB,
            "authorization-denied 403 AuthorizationPolicy istio-system/none, spec.rules",
        ),
        row(
            [
                gateway(HTTP),
                plain_routes(),
                policy("edge/some", "rules: [{from: [{source: {ipBlocks: [10.0.0.0/8]}}]}]"),
            ],
            WEB,
            "gap:policies to-gateway",
        ),
        // On a TCP chain, they come after the cluster.
        row(
            [
                gateway("{port: {number: 9000, name: tcp, protocol: TCP}, hosts: ['*']}"),
                routes("tcp: [{route: [{destination: {host: gone}}]}]"),
                policy("istio-system/none", ""),
            ],
            "--to ingress.edge:9000 --send tcp",
            "no-healthy-upstream backend-missing",
        ),
        row(
            [
                gateway(HTTP),
                routes(&format!("http: [{{rewrite: {{uri: /new}}, {TO_WEB}}}]")),
                policy("shop/web", "rules: [{to: [{operation: {methods: [POST]}}]}]"),
            ],
            WEB,
            "authorization-denied outbound|80||web.shop",
        ),
        row([gateway(HTTP), plain_routes(), only("edge/sa/ingress")], WEB, "to-gateway"),
        row(
            [gateway(HTTP), plain_routes(), only("shop/sa/cart")],
            &format!("--from shop/cart {WEB}"),
            "authorization-denied outbound|80||web.shop",
        ),
        row([gateway(HTTP), to("host: cart, port: {number: 8080}")], &format!("{WEB} --send grpc"), "grpc-over-http1"),
        row([gateway(HTTP), to("host: cart, port: {number: 8443}")], WEB, "gap:server to-gateway"),
        row(
            [
                gateway(HTTP),
                plain_routes(),
                object(
                    "EnvoyFilter",
                    "edge/proxy",
                    "configPatches: [{applyTo: LISTENER, match: {context: GATEWAY}, patch: {operation: MERGE}}]",
                ),
            ],
            WEB,
            "gap:extension to-gateway",
        ),
    ]
}

fn all_rows() -> Vec<Row> {
    [listeners(), attachments(), routing(), backends(), effects::rows(), tls_and_sets::rows()].concat()
}

#[test]
fn gives_each_row_its_verdict_and_field() {
    let check = |(objects, call, expected): &Row| {
        let found = summarize(&answer(objects, call));
        (!found.starts_with(expected))
            .then(|| format!("{call}\n{}expected: {expected}\nfound:    {found}\n", objects.concat()))
    };
    let wrong: Vec<String> = all_rows().iter().filter_map(check).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn has_a_row_for_every_reason_and_cause_of_gateways() {
    let reasons = Reason::ALL.iter().map(|reason| reason.code()).filter(|code| code.starts_with("gateway-"));
    let causes = Cause::ALL.iter().filter(|cause| **cause >= Cause::GatewaySelectsNoPod).map(|cause| cause.code());
    let rows = all_rows();
    for code in reasons.chain(causes) {
        assert!(rows.iter().any(|(.., expected)| expected.split(' ').any(|word| word == code)), "{code}");
    }
}
