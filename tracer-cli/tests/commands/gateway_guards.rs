//! `analyze` and `impact` with gateways, and the pods that follow from the manifests of gateways.

use crate::impact::shop::{Printed, authorization, namespace, object, run_command, service, workload};
use serde_json::{Value, json};

const API: &str = "gateway.networking.k8s.io/v1";
const ISTIO: &str = "networking.istio.io/v1";
const HTTP: &str = "{name: http, port: 80, protocol: HTTP}";
const SERVER: &str = "{port: {number: 80, name: http, protocol: HTTP}, hosts: ['*.example.com']}";

fn shop() -> String {
    let workloads = workload("Deployment", "web", "web") + &workload("Deployment", "cart", "cart");
    namespace("shop", "istio-injection: enabled")
        + &workloads
        + &service("web", "10.96.0.1")
        + &service("cart", "10.96.0.2")
}

fn gateway(listeners: &str) -> String {
    object(API, "Gateway", "public", &format!("{{gatewayClassName: istio, listeners: [{listeners}]}}"))
}

fn rule(path: &str, backend: &str) -> String {
    format!(
        "{{matches: [{{path: {{type: PathPrefix, value: {path}}}}}], backendRefs: [{{name: {backend}, port: 80}}]}}"
    )
}

fn route(name: &str, rules: &str) -> String {
    let spec = format!("{{parentRefs: [{{name: public}}], hostnames: [shop.example.com], rules: [{rules}]}}");
    object(API, "HTTPRoute", name, &spec)
}

/// Returns a shop behind a Gateway of the Gateway API.
fn managed() -> String {
    shop() + &gateway(HTTP) + &route("web", &rule("/web", "web"))
}

/// Returns the Deployment and the Service of Istio's chart `gateway`.
fn ingress() -> String {
    let metadata = "{labels: {istio: ingress, sidecar.istio.io/inject: 'true'}, annotations: {inject.istio.io/templates: gateway}}";
    let spec = "{containers: [{name: istio-proxy, image: auto, ports: [{name: web, containerPort: 8080}]}]}";
    let ports = "[{name: http, port: 80, targetPort: web}, {name: https, port: 443}]";
    object("apps/v1", "Deployment", "ingress", &format!("{{template: {{metadata: {metadata}, spec: {spec}}}}}"))
        + &object(
            "v1",
            "Service",
            "ingress",
            &format!("{{clusterIP: 10.96.0.9, selector: {{istio: ingress}}, ports: {ports}}}"),
        )
}

fn istio_gateway(server: &str) -> String {
    object(ISTIO, "Gateway", "public", &format!("{{selector: {{istio: ingress}}, servers: [{server}]}}"))
}

fn virtual_service(routes: &str) -> String {
    object(
        ISTIO,
        "VirtualService",
        "web",
        &format!("{{hosts: [shop.example.com], gateways: [public], http: [{routes}]}}"),
    )
}

fn forward(uri: &str, host: &str) -> String {
    format!("{{match: [{{uri: {uri}}}], route: [{{destination: {{host: {host}}}}}]}}")
}

/// Returns a shop behind a Gateway of Istio.
fn selected() -> String {
    shop() + &ingress() + &istio_gateway(SERVER) + &virtual_service(&forward("{prefix: /web}", "web"))
}

fn with_tls(mode: &str) -> String {
    SERVER.replace(
        "80, name: http, protocol: HTTP}",
        &format!("443, name: https, protocol: HTTPS}}, tls: {{mode: {mode}, credentialName: shop}}"),
    )
}

fn analyze(manifests: &str) -> Printed {
    run_command(&[("chart", manifests.as_bytes())], "analyze -f chart")
}

fn analyze_in(facts: &str, manifests: &str) -> Printed {
    run_command(&[("facts", facts.as_bytes()), ("chart", manifests.as_bytes())], "analyze -f chart --facts facts")
}

/// Runs `impact` with one connection that was seen. `seen` has its `to`, `address` and `port`.
fn impact_with(seen: Value, facts: &str, change: &str, args: &str) -> Printed {
    let time = "2026-12-01T00:00:00Z";
    let mut connection = json!({
        "send": "http", "host": "shop.example.com", "reporter": "source", "count": 9, "first": time, "last": time,
        "class": "mesh-routed", "reason": "to-gateway", "cause": null, "security": "none",
    });
    let Value::Object(seen) = seen else { panic!("no object") };
    connection.as_object_mut().unwrap().extend(seen);
    let header = json!({"version": "v1", "node": "n1", "since": time, "until": time, "evicted": 0});
    let lines = [
        json!({"inventory": header}),
        json!({"client": {"from": {}, "connections": [connection]}}),
        json!({"end": {"connections": 1}}),
    ];
    let inventory = zstd::encode_all(lines.map(|line| format!("{line}\n")).concat().as_bytes(), 1).unwrap();
    let files = [("facts", facts.as_bytes()), ("change", change.as_bytes()), ("seen", &inventory[..])];
    let change = if change.is_empty() { "" } else { "-f change" };
    run_command(&files, &format!("impact --facts facts --inventory seen {change} {args}"))
}

/// Runs `impact` with a connection that has nothing to do with the gateway.
fn impact(facts: &str, change: &str, args: &str) -> Printed {
    let seen = json!({"to": {"namespace": "shop", "service": "cart"}, "address": "10.96.0.2", "port": 80});
    impact_with(seen, facts, change, args)
}

#[test]
fn derives_the_pods_of_gateways() {
    for (facts, pod) in [(managed(), "shop/public-istio-assumed-1"), (selected(), "shop/ingress-assumed-1, port 8080")]
    {
        let explained =
            run_command(&[("facts", facts.as_bytes())], "explain --facts facts --to http://shop.example.com/web");
        explained.assert(0, &[pod, "shop/web-assumed-1"]);
    }
    let admit = |account: &str| {
        let rules = format!("[{{from: [{{source: {{principals: [cluster.local/ns/shop/sa/{account}]}}}}]}}]");
        authorization(&format!("{{selector: {{matchLabels: {{app: web}}}}, rules: {rules}}}"))
    };
    analyze(&(managed() + &admit("public-istio"))).assert(0, &["0 errors"]);
    analyze(&(managed() + &admit("default"))).assert(1, &["error: authorization-denied", "shop.example.com:80/web"]);
}

#[test]
fn analyze_names_the_routes_that_fail() {
    for manifests in
        [managed(), selected(), selected().replace(&ingress(), ""), selected().replace(SERVER, &with_tls("MUTUAL"))]
    {
        analyze(&manifests).assert(0, &["0 errors, 0 hints"]);
    }
    let shared = istio_gateway(SERVER).replace("istio: ingress", "gateway.networking.k8s.io/gateway-name: public");
    analyze(&(managed() + &shared)).assert(0, &["0 errors, 0 hints"]);
    let foreign = route("cart", &rule("/cart", "cart, namespace: other"));
    analyze(&(managed() + &foreign))
        .assert(1, &["backend-not-granted", "HTTPRoute shop/cart, spec.rules[0]", "1 error"]);
    let absent = route("cart", &rule("/cart", "kart"));
    analyze(&(managed() + &absent)).assert(1, &["error: no-healthy-upstream (backend-missing)"]);
    let operator = "---\n{apiVersion: example.com/v1, kind: Database, metadata: {name: db, namespace: shop}}\n";
    analyze(&(managed() + &route("cart", &rule("/cart", "db-admin")) + operator))
        .assert(1, &["hint: no-healthy-upstream (backend-missing)", "gap (open-outcome)"]);
    analyze_in(&managed(), &absent)
        .assert(1, &["error: no-healthy-upstream (backend-missing)", "shop.example.com:80/cart"]);
    analyze_in(&(managed() + &absent), &route("more", &rule("/more", "web")))
        .assert(0, &["0 errors, 0 hints in 1 call"]);
    let redirect = route("old", "{filters: [{type: RequestRedirect, requestRedirect: {scheme: https}}]}");
    analyze(&(managed() + &redirect)).assert(0, &["0 errors, 0 hints"]);
    let secret =
        "---\n{apiVersion: v1, kind: Secret, metadata: {name: shop, namespace: other}, type: kubernetes.io/tls}\n";
    analyze(&(selected().replace(SERVER, &with_tls("SIMPLE")) + secret)).assert(1, &["error:", "certificate-missing"]);
}

#[test]
fn analyze_names_what_attaches_nowhere() {
    let stranger = route("cart", &rule("/cart", "cart")).replace("namespace: shop", "namespace: other");
    let misplaced = stranger.replace("{name: public}", "{name: public, namespace: shop}");
    analyze(&(managed() + &misplaced)).assert(1, &["error:", "route-not-allowed", "allowedRoutes.namespaces"]);
    analyze(&(managed() + &stranger)).assert(1, &["error:", "route-not-bound", "did you mean shop/public?"]);
    analyze(&selected().replace("shop.example.com", "shop.example.org")).assert(1, &["error:", "host-not-served"]);
    let unselected = istio_gateway(SERVER).replace("istio: ingress", "istio: ingres");
    analyze_in(&selected(), &unselected).assert(1, &["error:", "Gateway shop/public selects no gateway's pod"]);
    analyze(&route("web", &rule("/", "web"))).assert(1, &["gap (gateway)", "is not among the objects", "Incomplete"]);
    let extension = route("cart", "{filters: [{type: ExtensionRef}]}");
    analyze(&(managed() + &extension)).assert(1, &["error:", "istiod ignores the route"]);
    let of_vendor = (managed() + &extension).replace("gatewayClassName: istio", "gatewayClassName: traefik");
    analyze(&of_vendor).assert(1, &["gap (gateway)", "has the class traefik", "Incomplete"]);
    let of_istio = object("networking.k8s.io/v1", "Ingress", "old", "{ingressClassName: istio}");
    analyze(&(shop() + &of_istio)).assert(1, &["gap (gateway)", "Ingress shop/old"]);
}

#[test]
fn analyze_follows_a_sidecar_through_an_egress_gateway() {
    let entry = |resolution: &str| {
        let spec = format!(
            "{{hosts: [api.example.com], resolution: {resolution}, ports: [{{number: 80, name: http, protocol: HTTP}}]}}"
        );
        object(ISTIO, "ServiceEntry", "api", &spec)
    };
    let routes = "[{match: [{gateways: [mesh]}], route: [{destination: {host: ingress, port: {number: 80}}}]},
        {match: [{gateways: [public]}], route: [{destination: {host: api.example.com}}]}]";
    let spec = format!("{{hosts: [api.example.com], gateways: [mesh, public], http: {routes}}}");
    let egress = shop() + &ingress() + &istio_gateway(SERVER) + &object(ISTIO, "VirtualService", "api", &spec);
    analyze(&(egress.clone() + &entry("DNS"))).assert(0, &["0 errors, 0 hints"]);
    analyze(&(egress + &entry("NONE")))
        .assert(1, &["egress-without-address", "Deployment shop/cart --X api.example.com:80"]);
}

#[test]
fn impact_passes_what_stays_the_same() {
    let running = managed().replace(&gateway(HTTP), &(gateway(HTTP) + "status: {addresses: [{value: 203.0.113.1}]}\n"));
    impact(&running, &managed(), "")
        .assert(0, &["Gateway shop/public unchanged", "no effect is known on 1 call to the routes"]);
    impact(&selected(), &selected(), "")
        .assert(0, &["Gateway shop/public unchanged", "VirtualService shop/web unchanged"]);
    let of_vendor = managed().replace("gatewayClassName: istio", "gatewayClassName: traefik");
    impact(&of_vendor, &of_vendor, "").assert(0, &["HTTPRoute shop/web unchanged"]);
    impact(&of_vendor, &route("web", &rule("/", "web")), "").assert(1, &["gap (gateway)", "has the class traefik"]);
    impact(&managed(), &route("cart", &rule("/cart", "cart")), "").assert(0, &["mends: http://shop.example.com/cart"]);
    impact(&managed(), &route("cart", &rule("/cart", "kart")), "").assert(0, &["new routes fail", "backend-missing"]);
    let first = gateway(HTTP) + &route("web", &rule("/web", "web"));
    impact(&shop(), &first, "")
        .assert(0, &["Deployment shop/public-istio created", "mends: http://shop.example.com/web"]);
    let second = gateway(&format!("{HTTP}, {{name: more, port: 81, protocol: HTTP}}"));
    impact(&managed(), &second, "")
        .assert(0, &["Service shop/public-istio configured", "mends: http://shop.example.com:81/web"]);
}

#[test]
fn impact_finds_the_routes_that_break() {
    let broken = "breaks: http://shop.example.com/web";
    for (facts, change, args, text) in [
        (managed(), gateway(&HTTP.replace('}', ", hostname: a.example.com}")), "", "spec.listeners[0].hostname"),
        (managed(), route("web", &rule("/other", "web")), "", "no-route"),
        (managed(), route("more", &rule("/web/cart", "kart")), "", "/web/cart: no-healthy-upstream"),
        (managed(), String::new(), "--delete httproute shop/web", "route-missing"),
        (managed(), String::new(), "--delete gateway shop/public", "no gateway has this address"),
        (managed(), String::new(), "--delete svc shop/web", "backend-missing"),
        (selected(), String::new(), "--delete gw shop/public", "no gateway has this address"),
        (selected(), istio_gateway(SERVER).replace("istio: ingress", "istio: ingres"), "", "gateway-selects-no-pod"),
    ] {
        impact(&facts, &change, args).assert(1, &[broken, text, "to the routes of gateways would break"]);
    }
    let narrowed = virtual_service(&forward("{exact: /web}", "web"));
    impact(&selected(), &narrowed, "").assert(1, &["breaks: POST http://shop.example.com/web/any-path"]);
    let mutual = selected().replace(SERVER, &with_tls("MUTUAL"));
    impact(&mutual, "", "--delete svc shop/web").assert(1, &["breaks: https://shop.example.com/web"]);
    let diverted = route("web", &rule("/web", "cart"));
    impact(&managed(), &diverted, "").assert(0, &["DIVERTED to cart.shop.svc.cluster.local"]);
    impact(&managed(), &diverted, "--fail-on diverts -o json")
        .assert(1, &[r#""route_calls":1,"routes":[{"effect":"reroutes""#]);

    let spec = "{from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: edge}], to: [{group: '', kind: Service}]}";
    let edge = (gateway(HTTP) + &route("web", &rule("/web", "BACKEND"))).replace("namespace: shop", "namespace: edge");
    let granted =
        shop() + &edge.replace("BACKEND", "web, namespace: shop") + &object(API, "ReferenceGrant", "edge", spec);
    impact(&granted, "", "--delete refgrant shop/edge").assert(1, &[broken, "backend-not-granted"]);
    let call = br#"{"from": "shop/web", "to": "http://cart.shop"}"#;
    let files = [("facts", granted.as_bytes()), ("calls", call)];
    run_command(&files, "impact --facts facts --calls calls --delete refgrant shop/edge").assert(1, &[broken]);
}

#[test]
fn impact_states_what_derived_calls_cannot_show() {
    let [both, one] =
        ["/web|/cart", "/web"].map(|regex| virtual_service(&forward(&format!("{{regex: '{regex}'}}"), "web")));
    impact(&(shop() + &ingress() + &istio_gateway(SERVER) + &both), &one, "")
        .assert(1, &["gap (open-outcome)", "regular expression"]);
    let secure = selected().replace(SERVER, &with_tls("SIMPLE"));
    impact(&secure, "", "--delete secret shop/shop").assert(1, &["gap (gateway)", "deletes the Secret shop/shop"]);
    let renamed = istio_gateway(&with_tls("SIMPLE").replace("credentialName: shop", "credentialName: new"));
    impact(&secure, &renamed, "").assert(1, &["gap (gateway)", "the certificate shop/new, which may not exist"]);
    let certificate = object("cert-manager.io/v1", "Certificate", "new", "{secretName: new}");
    impact(&secure, &(renamed + &certificate), "").assert(0, &["Gateway shop/public configured"]);
    impact(&secure, &certificate, "").assert(0, &["no effect is known on 1 call"]);
    impact(&secure, &istio_gateway(&with_tls("MUTUAL")), "").assert(1, &["gap (open-outcome)"]);
    impact(&shop(), &route("web", &rule("/", "web")), "").assert(1, &["gap (gateway)", "is not among the objects"]);
    let for_set = route("web", &rule("/", "web")).replace("{name: public}", "{kind: XListenerSet, name: more}");
    impact(&shop(), &for_set, "").assert(1, &["the effect of HTTPRoute shop/web is not simulated"]);
}

#[test]
fn impact_leaves_the_requests_of_a_seen_connection_to_the_derived_calls() {
    let seen = || json!({"to": {"namespace": "shop", "service": "ingress"}, "address": "10.96.0.9", "port": 80});
    let [web, cart] = ["web", "cart"].map(|name| forward(&format!("{{prefix: /{name}}}"), name));
    impact_with(seen(), &selected(), &virtual_service(&format!("{web}, {cart}")), "").assert(0, &["mends:"]);
    impact_with(seen(), &selected(), &virtual_service(&cart), "").assert(1, &["breaks: http://shop.example.com/web"]);
    impact_with(seen(), &selected(), "", "--delete vs shop/web").assert(1, &["1 of 1 connection would break"]);
}

/// A host with many routes has an index of their paths.
#[test]
fn finds_the_first_of_many_routes_that_matches() {
    let filler = (0..40).map(|at| forward(&format!("{{prefix: /a{at}/}}"), "web"));
    let early = ["{regex: '/x.*/late'}", "{prefix: /CASE}, ignoreUriCase: true"].map(|uri| forward(uri, "early"));
    let late = ["{prefix: /x}", "{prefix: /case}", "{prefix: /a7/}"].map(|uri| forward(uri, "late"));
    let routes: Vec<_> = early.into_iter().chain(filler).chain(late).collect();
    let of_istio = shop() + &ingress() + &istio_gateway(SERVER) + &virtual_service(&routes.join(", "));
    let of_api = (0..40).fold(managed(), |all, at| all + &route(&format!("a{at}"), &rule(&format!("/a{at}"), "web")));
    let of_api = of_api + &route("z", &rule("/a7/deep", "deep"));
    for (facts, path, decision) in [
        (&of_istio, "/x1/late", "spec.http[0]"),
        (&of_istio, "/case", "spec.http[1]"),
        (&of_istio, "/a7/b?c", "spec.http[9]"),
        (&of_istio, "/x1", "spec.http[42]"),
        (&of_istio, "/b", "no-route"),
        (&of_api, "/a39/b", "HTTPRoute shop/a39,"),
        (&of_api, "/a7/deep", "HTTPRoute shop/z,"),
        (&of_api, "/b", "no-route"),
    ] {
        let args = format!("explain --facts facts --to http://shop.example.com{path}");
        run_command(&[("facts", facts.as_bytes())], &args).assert(0, &[decision]);
    }
}
