//! The differences between releases: each on releases that have it, and on releases that lack it.

use super::*;

const HBONE: &str = r#"defaultConfig: {proxyMetadata: {ISTIO_META_ENABLE_HBONE: "true"}}"#;

/// Asserts that the guard fails and prints `says` on the releases of `failing`, and passes on those of `passing`.
#[track_caller]
fn check(facts: &[&str], question: &str, says: &str, failing: &[&str], passing: &[&str]) {
    let ask = |release| explain(&[&istio(release, HBONE), &facts.concat()], question);
    for release in failing {
        ask(release).expect(1, &[says], &["To do: Nothing"]);
    }
    for release in passing {
        ask(release).expect(0, &[], &[says]);
    }
}

fn routes(key: &str, spec: &str) -> String {
    object(NETWORKING, "VirtualService", key, spec)
}

fn entry(key: &str, spec: &str) -> String {
    let spec = format!("hosts: [db.example.com], ports: [{{name: http, number: 80, protocol: HTTP}}], {spec}");
    object(NETWORKING, "ServiceEntry", key, &spec)
}

#[test]
fn an_untouched_call_is_clear_from_1_24_on() {
    let passing = ["1.24.0", "1.26.8", "1.29.1-distroless", "1.33.0", "latest", "0a1b2c", "1.0.0"];
    for (labels, question) in [(SIDECARS, TO_WEB), (AMBIENT, TO_WEB), (BY_WAYPOINT, TO_WEB), ("", TO_EDGE)] {
        check(&[&apps(labels), &edge("store")], question, "before 1.24", &["1.23.6", "v1.9.0"], &passing);
    }
    analyze(&[&istio("1.23.6", ""), &apps(SIDECARS)]).expect(1, &["before 1.24"], &[]);
    analyze(&[&istio("1.24.6", ""), &apps(SIDECARS), &edge("store")]).expect(0, &[], &[]);
}

#[test]
fn a_label_names_the_release_unless_the_tag_does() {
    for (image, label, status) in
        [("@sha256:ab", "1.23.1", 1), (":3.0.1", "1.23.1", 1), (":1.26.0", "1.23.1", 0), ("@sha256:ab", "1.0.0", 0)]
    {
        let labelled = format!("name: istiod, labels: {{app.kubernetes.io/version: {label}}}");
        let mesh = istio("TAG", "").replace(":TAG", image).replace("name: istiod", &labelled);
        explain(&[&mesh, &apps(AMBIENT)], TO_WEB).expect(status, &[], &[]);
    }
}

#[test]
fn follows_the_hosts_of_older_sidecars() {
    let (apps, with_dot) = (apps(SIDECARS), format!("{TO_WEB} --host web.store.svc.cluster.local."));
    let failing = ["1.26.8", "1.31.0 PILOT_ENABLE_ABSOLUTE_FQDN_VHOST_DOMAIN=false"];
    check(&[&apps], &with_dot, "plaintext-to-strict", &failing, &["1.27.0"]);
    check(&[&apps], &with_dot, "final dot", &failing, &[]);
    let capitals =
        routes("store/web", "hosts: [Web], http: [{route: [{destination: {host: web, port: {number: 80}}}]}]");
    check(&[&apps, &capitals], TO_WEB, "capital letters", &["1.26.8"], &["1.27.0"]);
    let export = |release| explain(&[&istio(release, "defaultServiceExportTo: [., shop]"), &apps], TO_WEB);
    export("1.30.2").expect(1, &["plaintext-to-strict", "ignores the names of namespaces"], &[]);
    export("1.30.3").expect(0, &[], &[]);
}

#[test]
fn an_older_sidecar_takes_a_host_from_the_first_namespace() {
    let facts = [
        &*apps(SIDECARS),
        &object(NETWORKING, "Sidecar", "shop/default", "egress: [{hosts: [store/*]}]"),
        &routes("store/web", "hosts: [web], http: [{route: [{destination: {host: db.example.com}}]}]"),
        &entry("a/empty, creationTimestamp: '2026-01-01T00:00:00Z'", "resolution: STATIC"),
        &entry("b/db, creationTimestamp: '2025-01-01T00:00:00Z'", "resolution: DNS"),
    ];
    let failing = ["1.29.6", "1.30.0 PILOT_SIDECAR_PICK_BEST_SERVICE_NAMESPACE=false"];
    check(&facts, TO_WEB, "no-healthy-upstream", &failing, &["1.30.0"]);
}

#[test]
fn names_the_fields_that_a_policy_cannot_have_yet() {
    for (source, old, new) in
        [("serviceAccounts: [shop/default]", "1.24.6", "1.25.0"), ("trustDomains: [cluster.local]", "1.30.1", "1.30.2")]
    {
        let policy = object(
            SECURITY,
            "AuthorizationPolicy",
            "store/a",
            &format!("rules: [{{from: [{{source: {{{source}}}}}]}}]"),
        );
        let field = source.split(':').next().unwrap();
        check(&[&apps(SIDECARS), &policy], TO_WEB, field, &[old], &[new]);
        analyze(&[&istio(old, ""), &apps(SIDECARS), &policy]).expect(1, &[field], &[]);
    }
}

#[test]
fn names_the_routes_that_older_gateways_lack() {
    let (apps, edge) = (apps(SIDECARS), edge("store"));
    let streams = [&*apps, &edge, &edge_route("TCPRoute", "store", 70), &edge_route("TLSRoute", "store", 70)];
    let alpha = "1.26.0 PILOT_ENABLE_ALPHA_GATEWAY_API=true";
    check(
        &streams,
        "--from shop/cart --to edge-istio.store:70 --send tcp",
        "no TCPRoute",
        &["1.30.3"],
        &["1.31.0", alpha],
    );
    check(&streams, "--to https://shop.example.com/", "no TLSRoute", &["1.29.6"], &["1.30.0", alpha]);
    check(&streams, TO_EDGE, "reads no", &[], &["1.26.0"]);
    let grpc = edge_route("GRPCRoute", "store", 80);
    check(&[&apps, &edge, &grpc], TO_EDGE, "conflict", &["1.26.0", "1.29.6"], &["1.25.5", "1.30.0"]);
    check(&[&apps, &edge, &grpc.replace("shop.example", "api.example")], TO_EDGE, "conflict", &[], &["1.26.0"]);
    let empty = edge.replace("backendRefs: [{name: web, namespace: store, port: 80}]", "backendRefs: []");
    check(&[&apps, &empty], TO_EDGE, "404, not 500", &["1.30.3"], &[]);
}

#[test]
fn names_the_newer_parts_of_the_gateway_api() {
    let (apps, edge) = (apps(""), edge("store"));
    let cors = edge.replace("backendRefs", "filters: [{type: CORS, cors: {allowOrigins: ['*']}}], backendRefs");
    check(&[&apps, &cors], TO_EDGE, "the CORS filter", &["1.25.5"], &["1.26.0"]);
    let spec = "targetRefs: [{group: '', kind: Service, name: web}], \
                validation: {hostname: example.com, wellKnownCACertificates: System}";
    let tls = object(GATEWAY_API, "BackendTLSPolicy", "store/web", spec);
    let https = apps.replace("name: http,", "name: https, targetPort: 443,");
    check(&[&https, &edge, &tls], TO_EDGE, "no BackendTLSPolicy", &["1.27.9"], &["1.28.0"]);
    let spec = "parentRef: {name: edge}, listeners: [{name: a, port: 80, protocol: HTTP, hostname: shop.example.com}]";
    let parent = edge
        .replace("listeners:", "allowedListeners: {namespaces: {from: Same}}, listeners:")
        .replace("[{name: edge}]", "[{kind: ListenerSet, name: more}]");
    let set = object(GATEWAY_API, "ListenerSet", "store/more", spec);
    check(&[&apps, &parent, &set], TO_EDGE, "no ListenerSet", &["1.29.6"], &["1.30.0"]);
}

#[test]
fn names_a_grant_whose_entry_is_not_the_last() {
    let grant = |from: &str, kind: &str, names: [&str; 2]| {
        let to = names.map(|name| format!("{{group: '', kind: {kind}, name: {name}}}")).join(", ");
        let spec = format!("from: [{{group: gateway.networking.k8s.io, kind: {from}, namespace: shop}}], to: [{to}]");
        object(GATEWAY_API, "ReferenceGrant", &format!("store/{}", kind.to_lowercase()), &spec)
    };
    let (apps, edge, says) = (apps(SIDECARS), edge("shop"), "only the last entry");
    let [first, last] = [["web", "a"], ["a", "web"]].map(|names| grant("HTTPRoute", "Service", names));
    check(&[&apps, &edge, &first], TO_EDGE, says, &["1.26.0", "1.29.6"], &["1.25.5", "1.30.0"]);
    let https =
        edge.replace("TLS, tls: {mode: Passthrough}", "HTTPS, tls: {certificateRefs: [{name: a, namespace: store}]}");
    let facts = [&*apps, &https, &last, &grant("Gateway", "Secret", ["a", "b"])];
    check(&facts, TO_EDGE, says, &[], &["1.28.0"]);
    check(&facts, "--to https://shop.example.com/", says, &["1.28.0"], &["1.30.0"]);
}

#[test]
fn names_the_gateways_that_an_older_istiod_drops_or_adds() {
    let ask = |release: &str, edge: &str| {
        let mesh = istio(&format!("{release} REVISION=blue"), "").replace("name: istio}", "name: istio-blue}");
        explain(&[&mesh.replace("injector", "injector-blue"), &apps(""), edge], TO_EDGE)
    };
    let edge = edge("store");
    ask("1.24.3", &edge).expect(1, &["without the label istio.io/rev"], &[]);
    ask("1.24.3", &edge.replacen("name: edge", "name: edge, labels: {istio.io/rev: blue}", 1)).expect(0, &[], &[]);
    ask("1.26.4", &edge).expect(0, &[], &[]);
    let spec = "selector: {gateway.networking.k8s.io/gateway-name: edge}, \
                servers: [{port: {number: 80, name: http, protocol: HTTP}, hosts: ['*']}]";
    let (foreign, lax) =
        (object(NETWORKING, "Gateway", "shop/a", spec), "1.31.0 PILOT_ENABLE_STRICT_GATEWAY_MERGING=false");
    check(&[&apps(SIDECARS), &edge, &foreign], TO_EDGE, "of other namespaces", &["1.30.3", lax], &["1.31.0"]);
    check(&[&apps(SIDECARS), &edge], TO_EDGE, "of other namespaces", &[], &[lax]);
}

#[test]
fn names_what_older_waypoints_lack() {
    let apps = apps(BY_WAYPOINT);
    let to = |port: &str| format!("--from shop/cart --to web.store:{port}");
    check(&[&apps], &to("90 --send http2"), "as HTTP/1.1", &["1.25.0"], &["1.25.1"]);
    check(&[&apps], &to("90 --send http"), "as HTTP/1.1", &[], &["1.25.0"]);
    let tcp = routes("store/a", "hosts: [web], tcp: [{route: [{destination: {host: web, port: {number: 70}}}]}]");
    check(&[&apps, &tcp], &to("70 --send tcp"), "ignores routes", &["1.25.5"], &["1.26.0"]);
    let [a, b] = ["a", "b"].map(|name| {
        let route = "route: [{destination: {host: web, port: {number: 80}}}]";
        routes(
            &format!("store/{name}"),
            &format!("hosts: [web], http: [{{match: [{{uri: {{exact: /{name}}}}}], {route}}}]"),
        )
    });
    check(&[&apps, &a, &b], &format!("{TO_WEB}b"), "only the first", &["1.28.5", "1.29.1"], &["1.28.6", "1.29.2"]);
    check(&[&apps, &a, &b], &format!("{TO_WEB}a"), "only the first", &[], &["1.28.5"]);
    let spec =
        "targetRefs: [{kind: GatewayClass, group: gateway.networking.k8s.io, name: istio-waypoint}], rules: [{}]";
    let policy = object(SECURITY, "AuthorizationPolicy", "istio-system/all", spec);
    check(&[&apps, &policy], TO_WEB, "cannot target", &["1.24.6"], &["1.25.0"]);
    check(&[&apps, &policy.replace("[{}]", "[]")], TO_WEB, "UNDETERMINED", &["1.24.6"], &[]);
    let labelled = apps.replace(BY_WAYPOINT, &format!("{BY_WAYPOINT}, istio.io/ingress-use-waypoint: 'true'"));
    check(&[&labelled, &edge("store")], TO_EDGE, "no effect on a namespace", &["1.24.6"], &["1.25.0"]);
}

#[test]
fn names_the_service_entries_that_ztunnel_treats_differently() {
    let (by_name, by_address) =
        ("--from shop/cart --to http://db.example.com/", "--from shop/cart --to http://192.0.2.7/");
    let with = |spec: &str| apps(AMBIENT) + &entry("shop/db", spec);
    let fixed = "resolution: STATIC, endpoints: [{address: 198.51.100.1}]";
    check(&[&with(fixed)], by_name, "allocates no address", &["1.24.6"], &["1.25.0"]);
    check(&[&with("resolution: DNS")], by_name, "allocates no address", &[], &["1.24.6"]);
    check(&[&with(&format!("addresses: [192.0.2.7], {fixed}"))], by_name, "no DNS capture", &["1.24.6"], &["1.25.0"]);
    check(
        &[&with("addresses: [192.0.2.7], resolution: NONE")],
        by_address,
        "finds no endpoint",
        &["1.27.9"],
        &["1.28.0"],
    );
    check(
        &[&with(&format!("addresses: [192.0.2.0/24], {fixed}"))],
        by_address,
        "address ranges",
        &["1.30.0"],
        &["1.29.6"],
    );
    check(
        &[&with("addresses: [192.0.2.0/24], resolution: NONE")],
        by_address,
        "address ranges",
        &[],
        &["1.27.9", "1.30.0"],
    );
}

#[test]
fn a_hidden_release_leaves_only_the_touched_calls_open() {
    let (tcp, says) = ("--from shop/cart --to edge-istio.store:70 --send tcp", "names its release");
    let site = apps("") + &edge("store") + &edge_route("TCPRoute", "store", 70);
    for (image, is_hidden) in [
        ("@sha256:ab", true),
        (":3.0.1", true),
        (":latest@sha256:ab", true),
        (":latest", false),
        (":1.31.0@sha256:ab", false),
    ] {
        let mesh = istio("TAG", "").replace(":TAG", image).replace("STRICT", "PERMISSIVE");
        let answer = explain(&[&mesh, &site], tcp);
        if is_hidden {
            answer.expect(1, &["no TCPRoute", says], &[]);
        } else {
            answer.expect(0, &[], &[says]);
        }
        explain(&[&mesh, &site], TO_EDGE).expect(0, &[], &[says]);
    }
}

#[test]
fn a_broken_route_that_istiod_does_not_read_rejects_no_call_for_sure() {
    let route = edge_route("TCPRoute", "store", 71)
        .replace("[{name: edge}]", "[{group: '', kind: Service, name: web, port: 70}]");
    let ask = |release| {
        explain(&[&istio(release, ""), &apps(SIDECARS), &route], "--from shop/cart --to web.store:70 --send tcp")
    };
    ask("1.31.0").expect(1, &["REJECTED"], &[]);
    ask("1.29.6").expect(1, &["UNDETERMINED", "no TCPRoute"], &["REJECTED"]);
}
