//! The ways to ask about a gateway, and the answers for what is not simulated.

use super::*;

fn shop() -> [String; 2] {
    [
        gateway(&format!("{HTTP}, {HTTPS}")),
        routes(&format!("http: [{{match: [{{uri: {{prefix: /cart}}}}], {TO_WEB}}}]")),
    ]
}

#[test]
fn finds_the_gateway_for_a_host_or_an_address() {
    let host = "--host shop.example.com";
    for call in [
        "--to https://shop.example.com/cart".to_owned(),
        "--to http://Shop.Example.com./cart --host shop.example.com".to_owned(),
        "--to shop.example.com --path /cart".to_owned(),
        "--from 198.51.100.7 --to https://shop.example.com/cart".to_owned(),
        format!("--to http://192.0.2.80/cart {host}"),
        format!("--from shop/cart --to http://192.0.2.80/cart {host}"),
        format!("--to http://lb.example.net/cart {host}"),
        format!("--to http://10.9.0.1:30080/cart {host}"),
    ] {
        explain(&shop(), &call).assert(
            0,
            &[
                "--> gateway edge/ingress-0:",
                "--mutual TLS--> shop/web-",
                "VirtualService shop/store, spec.http[0].route",
            ],
        );
    }
}

#[test]
fn reads_the_path_inside_tls() {
    let printed = explain(&shop(), "--to https://shop.example.com/admin");
    printed.assert(
        1,
        &["outside client --the application's TLS--> gateway edge/ingress-0:8443", "--X 404 NR", "spec.http[*].match"],
    );
    assert!(!printed.out.contains("ignored"), "{printed:?}");
    assert!(answer(&shop(), "--to https://shop.example.com/cart")["from"]["ip"].is_null());
}

#[test]
fn names_the_nearest_host_if_no_gateway_serves_it() {
    let says = "no gateway among the facts serves shpo.example.com";
    explain(&shop(), "--to http://shpo.example.com/")
        .assert(1, &[says, "the nearest hosts are shop.example.com", "404 NR"]);
    explain(&[], "--to http://shpo.example.com/").assert(1, &["UNDETERMINED", says]);
}

#[test]
fn needs_a_client_for_other_destinations() {
    for to in ["http://web.shop/", "10.96.0.11:80", "198.51.100.9:80"] {
        explain(&shop(), &format!("--to {to}")).assert(2, &["name the client with --from"]);
    }
}

#[test]
fn refuses_a_port_that_the_load_balancer_lacks() {
    explain(&shop(), "--to http://192.0.2.80:81/").assert(1, &["REJECTED", "Service edge/ingress has no port 81"]);
}

#[test]
fn names_what_is_not_simulated() {
    let url = "--to https://shop.example.com/cart";
    let ingress = |class: &str| {
        object("Ingress", "shop/store", &format!("ingressClassName: {class}, rules: [{{host: shop.example.com}}]"))
    };
    explain(&[ingress("nginx")], url)
        .assert(1, &["UNDETERMINED", "Ingress shop/store of the class nginx has the host"]);
    let vendor = object(
        "Gateway",
        "edge/other",
        "gatewayClassName: contour, listeners: [{name: a, port: 443, protocol: HTTPS, hostname: '*.example.com'}]",
    );
    explain(&[vendor], url).assert(1, &["UNDETERMINED", "Gateway edge/other of the class contour has the host"]);
    let direct = "--to http://ingress.edge/ --host shop.example.com";
    explain(&[gateway(HTTP), ingress("istio")], direct)
        .assert(1, &["UNDETERMINED", "Ingress shop/store may add routes"]);
    // A dump of a cluster may lack the kind, so the port does not count as closed.
    explain(&[], direct).assert(1, &["to-gateway", "gets its listeners from Gateways, and the facts have none"]);
    explain(&shop(), "--to ingress.edge:80").assert(1, &["host-not-served", "HTTP with any other Host"]);
    explain(&shop(), "--from shop/cart --to https://shop.example.com/")
        .assert(1, &["the call may come back through it"]);
    explain(&shop(), "--to https://192.0.2.80:80/").assert(1, &["UNDETERMINED", "the load balancer may end the TLS"]);
}

#[test]
fn leaves_the_status_ports_of_a_gateway_to_its_agent() {
    explain(&shop(), "--from shop/cart --to http://10.1.0.13:15021/healthz/ready")
        .assert(0, &["the gateway gets the connection"]);
}

#[test]
fn knows_that_the_call_of_a_pod_to_a_load_balancer_stays_in_the_cluster() {
    let deny = |block: &str| {
        let rule = format!("action: DENY, rules: [{{from: [{{source: {{ipBlocks: [{block}]}}}}]}}]");
        [shop().to_vec(), vec![object("AuthorizationPolicy", "edge/block", &rule)]].concat()
    };
    let from_pod = |address: &str| format!("--from edge/visitor --to http://{address}/ --host shop.example.com");
    let visitor = "---\n{apiVersion: v1, kind: Pod, metadata: {name: visitor, namespace: edge}, spec: {nodeName: node-1, \
        containers: [{name: app, image: app}]}, status: {phase: Running, podIP: 10.1.0.20}}\n";
    for (block, address, is_known) in [
        ("198.51.100.0/24", "192.0.2.80", true),
        ("198.51.100.0/24", "10.9.0.1:30080", true),
        ("198.51.100.0/24", "192.0.2.81", false),
        ("10.9.0.1", "192.0.2.80", false),
        ("10.1.0.20", "192.0.2.80", false),
    ] {
        let answer = answer(&[deny(block), vec![visitor.to_owned()]].concat(), &from_pod(address));
        assert_eq!(answer["gaps"].as_array().is_none_or(Vec::is_empty), is_known, "{block} {address}: {answer}");
    }
}

#[test]
fn follows_a_client_with_a_certificate_through_mutual_tls() {
    let objects = [gateway(&HTTPS.replace("SIMPLE", "MUTUAL")), plain_routes()];
    let class = |flag: &str| answer(&objects, &format!("--to https://shop.example.com/{flag}"))["class"].clone();
    assert_eq!((class(""), class(" --client-cert")), ("undetermined".into(), "mesh-routed".into()));
}
