//! A mesh of several clusters, and the labels that istiod adds. `shop/web` has pods here, and `shop/far` has none.

use super::{Printed, config_map, explain, has_caveat, istiod, object, pod, run};
use serde_json::{Value, json};

const TO_WEB: &str = "--from shop/cart-0 --to http://web.shop:8080/";
const TO_FAR: &str = "--from shop/cart-0 --to http://far.shop/";
const LOCAL_SHOP: &str = "{settings: {clusterLocal: true}, hosts: ['*.shop.svc.cluster.local']}";

fn far(port_name: &str) -> Value {
    let ports = format!("ports: [{{name: {port_name}, port: 80, targetPort: 8081}}]");
    object("v1", "Service", "shop/far", &format!("spec: {{clusterIP: 10.96.0.99, selector: {{app: far}}, {ports}}}"))
}

fn cluster_id(id: &str) -> Value {
    istiod("istio-system/istiod", &format!("env: [{{name: CLUSTER_ID, value: {id}}}]"))
}

fn settings(list: &str) -> Value {
    config_map("istio-system/istio", &format!("serviceSettings: [{list}]"))
}

fn east(more: &[Value]) -> Vec<Value> {
    [&[cluster_id("east"), settings(""), far("http")], more].concat()
}

fn networking(kind: &str, name: &str, spec: &str) -> Value {
    object("networking.istio.io/v1", kind, name, &format!("spec: {{{spec}}}"))
}

fn rule(host: &str, spec: &str) -> Value {
    networking("DestinationRule", &format!("shop/{host}"), &format!("host: {host}, {spec}"))
}

fn route_to_subset(host: &str, labels: &str) -> [Value; 2] {
    let routes = format!("hosts: [{host}], http: [{{route: [{{destination: {{host: {host}, subset: one}}}}]}}]");
    [
        rule(host, &format!("subsets: [{{name: one, labels: {{{labels}}}}}]")),
        networking("VirtualService", "shop/one", &routes),
    ]
}

fn network() -> Value {
    object("v1", "Namespace", "istio-system", "metadata: {labels: {topology.istio.io/network: one}}")
}

/// Returns a policy that admits DNS, istiod, the pods of this cluster and `rule`.
fn egress(rule: &str) -> Value {
    let base = "{ports: [{port: 53, protocol: UDP}, {port: 53}, {port: 15012}]}, {to: [{namespaceSelector: {}}]}";
    let spec = format!("spec: {{podSelector: {{}}, policyTypes: [Egress], egress: [{base}, {rule}]}}");
    object("networking.k8s.io/v1", "NetworkPolicy", "shop/egress", &spec)
}

fn authorization(spec: &str) -> Value {
    object("security.istio.io/v1", "AuthorizationPolicy", "shop/guard", &format!("spec: {{{spec}}}"))
}

/// Returns the reason of an answer, or else its class.
fn name(answer: &Value) -> &str {
    answer["reason"].as_str().or(answer["class"].as_str()).unwrap()
}

fn impact(objects: &[Value], to: &str, change: &Value) -> Printed {
    let call = json!({"id": 1, "from": "shop/cart-0", "to": to, "send": "http"}).to_string();
    run("demo", objects, &[("calls", &call), ("change", &change.to_string())], "impact --calls calls -f change")
}

#[test]
fn subsets_and_routes_match_the_labels_that_istiod_adds() {
    let labels =
        "failure-domain.beta.kubernetes.io/region: r.1, topology.kubernetes.io/zone: a, topology.istio.io/subzone: s";
    let node = object("v1", "Node", "node-1", &format!("metadata: {{labels: {{{labels}}}}}"));
    let base = east(&[node, network(), settings(LOCAL_SHOP)]);
    for (key, own) in [
        ("topology.kubernetes.io/region", "r.1"),
        ("topology.kubernetes.io/zone", "a"),
        ("topology.istio.io/subzone", "s"),
        ("topology.istio.io/cluster", "east"),
        ("topology.istio.io/network", "one"),
        ("kubernetes.io/hostname", "node-1"),
    ] {
        for (value, expected) in
            [(own, ["service-vip", "answered-by-route"]), ("other", ["no-healthy-upstream", "service-vip"])]
        {
            let label = format!("{key}: {value}");
            let first = format!("{{match: [{{sourceLabels: {{{label}}}}}], directResponse: {{status: 418}}}}");
            let routes = format!("hosts: [web], http: [{first}, {{route: [{{destination: {{host: web}}}}]}}]");
            let objects = [&route_to_subset("web", &label)[..], &[networking("VirtualService", "shop/one", &routes)]];
            let answers = objects.map(|more| explain("demo", &[&base, more].concat(), TO_WEB));
            assert_eq!(answers.each_ref().map(name), expected, "{label}");
            assert!(!answers.iter().any(|answer| has_caveat(answer, "the facts lack")), "{answers:?}");
        }
    }
}

#[test]
fn an_added_label_with_an_unknown_value_is_a_gap() {
    let answer = explain("demo", &route_to_subset("web", "topology.istio.io/cluster: east"), TO_WEB);
    assert!(name(&answer) == "service-vip" && has_caveat(&answer, "topology.istio.io/cluster=east"), "{answer}");
    let answer = explain("demo", &route_to_subset("web", "topology.istio.io/cluster: east, version: v9"), TO_WEB);
    assert_eq!(name(&answer), "no-healthy-upstream");
}

#[test]
fn other_clusters_count_unless_the_host_or_the_subset_is_local() {
    let exception = format!("{{hosts: [far.shop.svc.cluster.local]}}, {LOCAL_SHOP}");
    for (more, is_local) in [
        (vec![], false),
        (vec![settings(LOCAL_SHOP)], true),
        (vec![settings(&LOCAL_SHOP.replace("shop", "data"))], false),
        (vec![settings(&exception)], false),
        (route_to_subset("far", "topology.istio.io/cluster: east").into(), true),
        (route_to_subset("far", "topology.istio.io/cluster: west").into(), false),
    ] {
        let answer = explain("demo", &east(&more), TO_FAR);
        assert_eq!(name(&answer), if is_local { "no-healthy-upstream" } else { "undetermined" }, "{answer}");
        for words in ["port 15443", "port 8081", "works only if another cluster"] {
            assert_eq!(answer.to_string().contains(words), !is_local, "{words}: {answer}");
        }
    }
}

#[test]
fn only_a_change_that_can_break_a_call_to_another_cluster_fails() {
    let block = |cidr| egress(&format!("{{to: [{{ipBlock: {{cidr: {cidr}}}}}]}}"));
    let edit = |field, value| {
        let mut service = far("http");
        *service.pointer_mut(field).unwrap() = value;
        service
    };
    let disable = object("security.istio.io/v1", "PeerAuthentication", "shop/off", "spec: {mtls: {mode: DISABLE}}");
    for (before, change, status) in [
        (vec![], rule("far", "trafficPolicy: {tls: {mode: DISABLE}}"), 1),
        (vec![], rule("far", "trafficPolicy: {tls: {mode: ISTIO_MUTUAL, sni: other}}"), 1),
        (vec![], rule("far", "trafficPolicy: {tls: {mode: ISTIO_MUTUAL}}"), 0),
        (vec![], disable, 1),
        (vec![], settings(LOCAL_SHOP), 1),
        (vec![], settings(&LOCAL_SHOP.replace("shop", "data")), 0),
        (vec![], config_map("istio-system/istio", "trustDomain: other"), 1),
        (vec![], far("http-new"), 1),
        (vec![], edit("/spec/selector/app", json!("near")), 1),
        (vec![], edit("/spec/ports/0/targetPort", json!(8082)), 1),
        (vec![], edit("/spec/ports/0/targetPort", json!("web")), 1),
        (vec![], edit("/spec/ports/0/targetPort", json!(8081)), 0),
        (vec![], egress("{ports: [{port: 80}]}"), 1),
        (vec![], egress("{ports: [{port: 8081}]}"), 1),
        (vec![], egress("{ports: [{port: 15443}]}"), 1),
        (vec![], egress("{ports: [{port: 8081}, {port: 15443}]}"), 0),
        (vec![block("198.51.100.0/24")], block("192.0.2.0/24"), 1),
        (vec![block("198.51.100.0/24")], rule("web", "subsets: []"), 0),
        (vec![], authorization("selector: {matchLabels: {app: far}}"), 1),
        (vec![], authorization("selector: {matchLabels: {app: web}}"), 0),
        (route_to_subset("far", "version: v1").into(), route_to_subset("far", "version: v2")[0].clone(), 1),
    ] {
        let printed = impact(&east(&before), "far.shop:80", &change);
        assert_eq!(printed.status, Some(status), "{change}: {printed:?}");
    }
}

#[test]
fn a_policy_that_cuts_only_the_other_clusters_leaves_the_verdict() {
    let policy = egress("{ports: [{port: 8080}]}");
    let answer = explain("demo", &east(std::slice::from_ref(&policy)), TO_WEB);
    assert!(name(&answer) == "service-vip" && has_caveat(&answer, "egress to port 15443"), "{answer}");
    for (list, status) in [("", 1), (LOCAL_SHOP, 0)] {
        let printed = impact(&[cluster_id("east"), settings(list)], "web.shop:8080", &policy);
        assert_eq!(printed.status, Some(status), "{printed:?}");
    }
}

#[test]
fn ztunnel_reaches_only_other_networks() {
    let client = pod(
        "shop/zt-0",
        "10.244.1.90",
        "annotations: {ambient.istio.io/redirection: enabled}",
        "containers: [{name: app}]",
    );
    for (more, is_followed) in [(vec![client.clone(), network()], true), (vec![client], false)] {
        let answer = explain("demo", &east(&more), "--from shop/zt-0 --to http://far.shop/").to_string();
        assert_eq!(answer.contains("port 15008 of the east-west gateway"), is_followed, "{answer}");
    }
}

#[test]
fn proposed_policies_admit_the_ports_of_other_clusters() {
    for (list, is_shared) in [("", true), ("{settings: {clusterLocal: true}, hosts: ['*']}", false)] {
        let out =
            run("basic", &[cluster_id("east"), settings(list)], &[], "impact --tape TAPE --network-policies shop").out;
        let found =
            ["default-deny", "port: 15443", "the rules for other clusters assume"].map(|words| out.contains(words));
        assert_eq!(found, [true, is_shared, is_shared], "{out}");
    }
}

#[test]
fn proposed_policies_admit_the_target_ports_of_a_service_without_local_pods() {
    let slice = "metadata: {labels: {kubernetes.io/service-name: web}}, addressType: IPv4";
    let objects =
        [cluster_id("east"), settings(""), object("discovery.k8s.io/v1", "EndpointSlice", "data/web-18e92", slice)];
    let out = run("basic", &objects, &[], "impact --tape TAPE --network-policies shop").out;
    let found = [8080, 8081, 15443, 81].map(|port| out.contains(&format!("connect to every address on port {port},")));
    assert_eq!(found, [true, true, true, false], "{out}");
}

fn call_from_outside(to: &str, name: &str, flags: &str, more: &[Value]) -> Value {
    let proxy = "containers: [{name: istio-proxy, args: [proxy, router]}]";
    let server = "port: {number: 15443, name: tls, protocol: TLS}, tls: {mode: AUTO_PASSTHROUGH}";
    let spec = format!("selector: {{app: cross}}, servers: [{{{server}, hosts: ['*.shop.svc.cluster.local']}}]");
    let gateway = [
        pod("istio-system/cross-0", "10.244.1.90", "labels: {app: cross}", proxy),
        networking("Gateway", "istio-system/exposed", &spec),
    ];
    let call = format!("--from 192.0.2.9 --to {to} --send tls --sni outbound_.{name}.svc.cluster.local --alpn {flags}");
    explain("demo", &[&gateway, more].concat(), &call)
}

#[test]
fn an_east_west_gateway_forwards_what_it_exposes() {
    const PROXY: &str = "istio-http/1.1,istio --client-cert";
    const RESET: &str = "gateway-handshake-failed";
    for (sni, flags, spec, reason, words) in [
        ("8080_._.web.shop", PROXY, "", "to-gateway", "shop/web-0"),
        ("8080_.one_.web.shop", PROXY, "subsets: [{name: one, labels: {app: web}}]", "to-gateway", "shop/web-0"),
        ("8080_.one_.web.shop", PROXY, "", RESET, "with the subset one"),
        ("81_._.web.shop", PROXY, "", RESET, "no TCP port 81"),
        ("80_._.gone.shop", PROXY, "", RESET, "no Service gone.shop"),
        ("9200_._.es.search", PROXY, "", RESET, "does not expose es.search"),
        ("8080_._.web.shop", "h2", "", RESET, "only the mesh's mutual TLS"),
        ("8080_._.web.shop", "istio", "", "tls-without-mesh-certificate", "shop/web-0"),
        ("8080_._.web.shop", PROXY, "trafficPolicy: {tls: {mode: DISABLE}}", "no-healthy-upstream", "with mutual TLS"),
    ] {
        let answer = call_from_outside("10.244.1.90:15443", sni, flags, &[rule("web", spec)]);
        assert!(name(&answer) == reason && answer.to_string().contains(words), "{sni} {flags}: {answer}");
    }
}

#[test]
fn the_identity_of_a_client_in_another_cluster_is_unknown() {
    for (to, delivered) in [("10.244.1.90:15443", "to-gateway"), ("10.244.1.70:8080", "from-outside-proxy")] {
        let call =
            |spec| call_from_outside(to, "8080_._.web.shop", "istio-http/1.1 --client-cert", &[authorization(spec)]);
        let answer = call("rules: [{from: [{source: {namespaces: [shop]}}]}]");
        assert!(name(&answer) == delivered && has_caveat(&answer, "shop/guard"), "{answer}");
        assert!(has_caveat(&answer, "must be cluster.local"), "{answer}");
        assert_eq!(name(&call("")), "authorization-denied");
    }
}

#[test]
fn a_missing_name_may_be_that_of_another_cluster() {
    let dns_proxy =
        config_map("istio-system/istio", "defaultConfig: {proxyMetadata: {ISTIO_META_DNS_CAPTURE: 'true'}}");
    for (objects, host, status, is_mentioned) in [
        (east(&[]), "es-7.es.search", 1, true),
        (vec![], "es-7.es.search", 2, false),
        (east(&[]), "stock.shop", 2, true),
        (east(&[dns_proxy]), "stock.shop", 1, true),
        (vec![], "stock.shop", 2, false),
    ] {
        let args = format!("explain --from shop/cart-0 --to {host}.svc.cluster.local:9200 --fail-on rejected");
        let printed = run("demo", &objects, &[], &args);
        assert_eq!(
            (printed.status, format!("{printed:?}").contains("of another cluster")),
            (Some(status), is_mentioned),
            "{printed:?}"
        );
    }
}

#[test]
fn recognizes_the_files_of_two_clusters() {
    for (second, is_mixed) in [(cluster_id("west"), true), (far("tcp"), false)] {
        let answer = explain("demo", &east(&[second]), TO_WEB);
        assert_eq!(answer["gaps"].to_string().contains("of two clusters"), is_mixed, "{answer}");
    }
}

#[test]
fn a_route_for_clients_with_an_unknown_label_is_a_gap() {
    for (key, status) in [("topology.istio.io/cluster", 1), ("app", 0)] {
        let rule = format!("{{match: [{{sourceLabels: {{{key}: east}}}}], directResponse: {{status: 503}}}}");
        let routes = networking("VirtualService", "shop/one", &format!("hosts: [web], http: [{rule}]"));
        let printed = impact(&[settings("")], "web.shop:8080", &routes);
        assert_eq!(printed.status, Some(status), "{printed:?}");
    }
}

#[test]
fn a_named_target_port_and_a_server_name_are_doubts() {
    let mut named = far("http");
    named["spec"]["ports"][0]["targetPort"] = json!("web");
    for (to, change, status) in [
        ("far.shop:80", egress("{ports: [{port: 80}, {port: 15443}]}"), 1),
        ("far.shop:80", egress("{}"), 0),
        ("web.shop:8080", rule("web", "trafficPolicy: {tls: {mode: ISTIO_MUTUAL, sni: other}}"), 1),
        ("web.shop:8080", rule("web", "trafficPolicy: {tls: {mode: ISTIO_MUTUAL}}"), 0),
    ] {
        let printed = impact(&[cluster_id("east"), settings(""), named.clone()], to, &change);
        assert_eq!(printed.status, Some(status), "{change}: {printed:?}");
    }
}

#[test]
fn exposing_fewer_hosts_is_a_gap() {
    let expose = |host: &str| {
        let server = "port: {number: 15443, name: tls, protocol: TLS}, tls: {mode: AUTO_PASSTHROUGH}";
        networking(
            "Gateway",
            "istio-system/exposed",
            &format!("selector: {{app: cross}}, servers: [{{{server}, hosts: ['{host}']}}]"),
        )
    };
    let old = [expose("*.cluster.local")];
    for (host, is_lost) in [("*.data.svc.cluster.local", true), ("*.local", false)] {
        for args in ["impact --base old -f new", "impact --tape TAPE -f new"] {
            let printed = run("basic", &old, &[("old", &old[0].to_string()), ("new", &expose(host).to_string())], args);
            assert_eq!(printed.out.contains("no longer exposes all of *.cluster.local"), is_lost, "{printed:?}");
        }
    }
}

/// Returns an east-west gateway for the namespace `shop`, whose Service has these labels and ports.
fn east_west(labels: &str, ports: &str) -> [Value; 3] {
    let server = "port: {number: 15443, name: tls, protocol: TLS}, tls: {mode: AUTO_PASSTHROUGH}";
    let spec = format!("selector: {{app: cross}}, servers: [{{{server}, hosts: ['*.shop.svc.cluster.local']}}]");
    let proxy = "containers: [{name: istio-proxy, args: [proxy, router]}]";
    let service = format!("clusterIP: 10.96.0.98, selector: {{app: cross}}, ports: [{ports}]");
    [
        object(
            "v1",
            "Service",
            "istio-system/cross",
            &format!("metadata: {{labels: {{{labels}}}}}, spec: {{{service}}}"),
        ),
        pod("istio-system/cross-0", "10.244.1.90", "labels: {app: cross}", proxy),
        networking("Gateway", "istio-system/exposed", &spec),
    ]
}

#[test]
fn a_change_of_what_other_clusters_need_is_a_gap() {
    const PORT: &str = "{name: tls, port: 15443}";
    const NETWORK: &str = "topology.istio.io/network: one";
    let service = |labels, ports| east_west(labels, ports)[0].clone();
    let ingress = |name: &str, rules: &str| {
        object(
            "networking.k8s.io/v1",
            "NetworkPolicy",
            name,
            &format!("spec: {{podSelector: {{}}, ingress: [{rules}]}}"),
        )
    };
    let from = |cidr| {
        ingress("istio-system/in", &format!("{{from: [{{ipBlock: {{cidr: {cidr}}}}}]}}, {{ports: [{{port: 15012}}]}}"))
    };
    let with_networks = |text| {
        let mut map = settings("");
        map["data"]["meshNetworks"] = json!(text);
        map
    };
    let labelled = |value| {
        let mut service = far("http");
        service["metadata"]["labels"] = json!({"istio.io/global": value});
        service
    };
    let secret = |name, kind| object("v1", "Secret", name, &format!("type: {kind}"));
    let variable = "env: [{name: CLUSTER_ID, value: east}, {name: AMBIENT_ENABLE_MULTI_NETWORK, value: 'true'}]";
    for (before, change, words) in [
        (vec![], service(NETWORK, PORT), ""),
        (vec![], service(NETWORK, "{name: other, port: 15021}"), "no longer exposes"),
        (vec![], service("topology.istio.io/network: two", PORT), "labels[topology.istio.io/network] in Service"),
        (vec![], ingress("istio-system/in", "{ports: [{port: 15012}]}"), "may close port 15443"),
        (vec![], ingress("istio-system/in", "{ports: [{port: 15012}, {port: 15443}]}"), ""),
        (vec![from("198.51.100.0/24")], from("198.51.100.0/25"), "may close port 15443"),
        (vec![from("198.51.100.0/25")], from("198.51.100.0/24"), ""),
        (
            vec![from("10.9.0.0/16, except: [10.9.0.0/24]")],
            ingress("shop/in", "{from: [{podSelector: {}}]}"),
            "no longer reaches",
        ),
        (vec![from("198.51.100.0/24")], rule("web", "subsets: []"), ""),
        (vec![from("198.51.100.0/24")], ingress("shop/in", "{from: [{podSelector: {}}]}"), "no longer reaches"),
        (vec![], ingress("shop/in", "{from: [{namespaceSelector: {}}]}"), ""),
        (vec![], cluster_id("west"), "CLUSTER_ID"),
        (vec![istiod("istio-system/istiod", variable)], cluster_id("east"), "AMBIENT_ENABLE_MULTI_NETWORK"),
        (vec![], with_networks("networks: {two: {gateways: [{address: 192.0.2.1}]}}"), "meshNetworks.networks"),
        (vec![], with_networks("networks: {}"), ""),
        (vec![labelled("true")], labelled("false"), "istio.io/global"),
        (vec![labelled("true")], labelled("true"), ""),
        (vec![], secret("istio-system/west", "Opaque"), "Secret istio-system/west"),
        (vec![], secret("istio-system/site", "kubernetes.io/tls"), ""),
        (vec![], secret("shop/password", "Opaque"), ""),
    ] {
        let printed = impact(&east(&[&east_west(NETWORK, PORT), &before[..]].concat()), "web.shop:8080", &change);
        assert!(
            printed.status == Some((!words.is_empty()).into()) && printed.out.contains(words),
            "{change}: {printed:?}"
        );
    }
}

#[test]
fn only_a_mesh_of_several_clusters_has_remote_secrets() {
    let remote = |data| object("v1", "Secret", "istio-system/west", &format!("data: {{west: {data}}}")).to_string();
    for (objects, is_shared) in [(east(&[]), true), (vec![settings("")], false)] {
        for (new, args, is_changed) in [
            ("a", "impact --tape TAPE --delete Secret istio-system/west", true),
            ("b", "impact --base old -f new", true),
            ("a", "impact --base old -f new", false),
        ] {
            let printed = run("basic", &objects, &[("old", &remote("a")), ("new", &remote(new))], args);
            assert_eq!(printed.out.contains("calls between clusters"), is_shared && is_changed, "{args}: {printed:?}");
        }
    }
}

#[test]
fn a_move_to_ambient_mode_closes_the_east_west_gateway_but_diverts_nothing() {
    let call = json!({"id": 1, "from": "shop/cart-0", "to": "far.shop:80", "send": "http"}).to_string();
    let injected = object("v1", "Namespace", "shop", "metadata: {labels: {istio-injection: enabled}}");
    let objects = east(&[&east_west("", "{name: tls, port: 15443}")[..], &[network(), injected]].concat());
    let printed = run("demo", &objects, &[("calls", &call)], "impact --calls calls --ambient shop");
    assert!(
        printed.out.contains("with the label istio.io/global")
            && printed.out.contains("no longer reaches")
            && !printed.out.contains("DIVERTED"),
        "{printed:?}"
    );
}
