//! The texts of `explain` name the object at fault, and only what is possible in the case.

use super::cluster::{TestCluster, assert_texts, istio_object, mesh_config, plain_pod, pod, service, with};
use serde_json::{Value, json};

#[test]
fn names_the_setting_that_hides_a_service() {
    let ask = |annotations: Value, more: Value| {
        let hidden = with(service("data/db", "None", "db", &[("tcp", 9000)]), &[("metadata annotations", annotations)]);
        TestCluster::strict([pod("data/db-0", 10, &[]), pod("web-0", 20, &[]), hidden, more]).ask(
            "web-0",
            "10.1.0.10:9000",
            "tcp",
        )
    };
    let discovery =
        mesh_config("{outboundTrafficPolicy: {mode: REGISTRY_ONLY}, discoverySelectors: [{matchLabels: {mesh: in}}]}");
    let sidecar = istio_object("Sidecar", "narrow", &json!({"egress": [{"hosts": ["./*"]}]}));
    let settings = ["discoverySelectors", "exportTo", "Sidecar app/narrow"];
    let answers = [
        ask(json!({}), discovery),
        ask(json!({"networking.istio.io/exportTo": "."}), mesh_config("{}")),
        ask(json!({}), sidecar),
    ];
    for (setting, answer) in settings.into_iter().zip(answers) {
        let others: Vec<&str> = settings.into_iter().filter(|other| *other != setting).collect();
        assert_texts(&answer, "explanation", &["Service data/db", setting], &others);
        assert_texts(&answer, "remedy", &[setting], &others);
    }
}

#[test]
fn names_the_service_that_makes_a_proxy_wait() {
    let objects = [
        plain_pod("sql-0", 10, &[]),
        pod("web-0", 20, &[]),
        service("sql", "10.96.0.1", "sql", &[("mysql", 3306), ("db", 3307)]),
        service("other/panel", "10.96.0.2", "panel", &[("http", 3306)]),
    ];
    let cluster = TestCluster::new(objects);
    assert_texts(
        &cluster.ask("web-0", "10.1.0.10:3306", "none"),
        "explanation",
        &["Service other/panel"],
        &["no protocol", "DYNAMIC_DNS"],
    );
    assert_texts(
        &cluster.ask("web-0", "10.96.0.1:3307", "none"),
        "explanation",
        &["Service app/sql names no protocol"],
        &["DYNAMIC_DNS"],
    );
    for address in ["10.1.0.10:3306", "10.96.0.1:3307"] {
        let answer = cluster.ask("web-0", address, "tcp");
        assert_texts(&answer, "caveats", &["MySQL", "server-first-stall"], &[]);
        assert_texts(&answer, "remedy", &["--send none"], &["Nothing"]);
    }
    assert_texts(&cluster.ask("web-0", "10.96.0.1:3306", "tcp"), "caveats", &[], &["stall"]);
}

#[test]
fn proposes_only_what_the_client_can_do() {
    let on_node = with(plain_pod("agent-0", 22, &[]), &[("spec hostNetwork", json!(true))]);
    let excluding = with(
        pod("job-0", 23, &[]),
        &[("metadata annotations traffic.sidecar.istio.io/excludeOutboundPorts", json!("9443"))],
    );
    let objects = [pod("db-0", 10, &[3306, 9443]), pod("web-0", 20, &[]), on_node, excluding];
    let strict = TestCluster::strict(objects.clone());
    assert_texts(
        &strict.ask("agent-0", "10.1.0.10:9443", "tls"),
        "remedy",
        &["PERMISSIVE for port 9443"],
        &["headless", "sidecar"],
    );
    assert_texts(
        &strict.ask("job-0", "10.1.0.10:9443", "tls"),
        "remedy",
        &["excludeOutboundPorts"],
        &["headless", "Inject"],
    );
    assert_texts(&strict.ask("web-0", "10.1.0.10:9443", "tls"), "remedy", &["headless"], &["PERMISSIVE", "Inject"]);
    assert_texts(
        &TestCluster::new(objects).ask("web-0", "10.1.0.10:3306", "none"),
        "remedy",
        &["headless"],
        &["DISABLE", "nject"],
    );
}

#[test]
fn names_the_setting_of_a_system_that_gossips_addresses() {
    let ask = |ports: &[u16], to: &str| {
        TestCluster::strict([pod("kv-0", 10, ports), pod("kv-1", 11, ports)]).ask("kv-1", to, "tcp")
    };
    assert_texts(
        &ask(&[6379, 16379], "10.1.0.10:6379"),
        "remedy",
        &["ports 6379 and 16379", "cluster-announce-ip"],
        &[],
    );
    assert_texts(&ask(&[6379], "10.1.0.10:6379"), "remedy", &[], &["announce"]);
    for to in ["127.0.0.6:6379", "[::6]:7000"] {
        let answer = ask(&[], to);
        assert_eq!((&answer["reason"], &answer["ended_at"]), (&json!("sidecar-address-dialled"), &json!("source")));
        assert_texts(&answer, "remedy", &["announce"], &["excludeOutboundIPRanges"]);
    }
    assert_texts(&ask(&[], "127.0.0.1:6379"), "remedy", &[], &["excludeOutboundIPRanges"]);
}

#[test]
fn notices_an_init_container_that_runs_before_the_proxy() {
    let ask = |containers: Value, phase: &str| {
        let client =
            with(pod("api-0", 20, &[]), &[("spec initContainers", containers), ("status phase", json!(phase))]);
        let objects = [pod("db-0", 10, &[]), client, service("db", "None", "db", &[("tcp", 5432)])];
        TestCluster::strict(objects).ask("api-0", "10.1.0.10:5432", "tcp")
    };
    let (migrate, init, cni) =
        (json!({"name": "migrate"}), json!({"name": "istio-init"}), json!({"name": "istio-validation"}));
    let as_proxy = json!({"name": "migrate", "securityContext": {"runAsUser": 1337}});
    for (containers, reason) in [
        (json!([cni, migrate]), "refused"),
        (json!([init, migrate]), "refused"),
        (json!([migrate, init]), "plaintext-to-strict"),
        (json!([cni, as_proxy]), "plaintext-to-strict"),
    ] {
        let answer = ask(containers.clone(), "Pending");
        assert_eq!((&answer["reason"], &answer["cause"]), (&json!(reason), &json!("init-container")), "{containers}");
        assert_texts(&answer, "explanation", &["the init container migrate"], &[]);
        assert_texts(&answer, "remedy", &["native sidecar"], &[]);
        assert_eq!(ask(containers, "Running")["reason"], "headless-tcp");
    }
    let native = json!({"name": "istio-proxy", "restartPolicy": "Always"});
    assert_eq!(ask(json!([cni, native, migrate]), "Pending")["reason"], "headless-tcp");
}

#[test]
fn names_the_rule_or_pod_that_prevents_mutual_tls() {
    let ask = |more: Value| {
        let objects =
            [pod("db-0", 10, &[]), pod("web-0", 20, &[]), service("db", "None", "db", &[("tcp", 9000)]), more];
        TestCluster::strict(objects).ask("web-0", "10.1.0.10:9000", "tcp")
    };
    let rule = istio_object(
        "DestinationRule",
        "all",
        &json!({"host": "*.local", "trafficPolicy": {"tls": {"mode": "DISABLE"}}}),
    );
    assert_texts(&ask(rule), "explanation", &["DestinationRule app/all disables TLS"], &[]);
    assert_texts(&ask(plain_pod("db-1", 11, &[])), "remedy", &["Inject a sidecar into pod app/db-1"], &["label"]);
}

#[test]
fn guesses_the_first_bytes_from_the_port() {
    let ports = [("http-a", 9000), ("tls-b", 9001), ("c", 9002), ("smtp", 9003), ("grpc", 9004)];
    let cluster =
        TestCluster::new([pod("db-0", 10, &[]), pod("web-0", 20, &[]), service("db", "10.96.0.1", "db", &ports)]);
    for (port, send) in
        [(9000, "http"), (9001, "tls"), (9002, "tcp"), (9003, "none"), (9004, "http2"), (3306, "none"), (8080, "http")]
    {
        let answer = cluster.answer(&json!({"from": "app/web-0", "to": format!("10.1.0.10:{port}")}));
        assert_eq!((&answer["class"], &answer["likely"]["send"]), (&json!("undetermined"), &json!(send)), "{answer}");
        assert!(answer["likely"]["answer"]["reason"].is_string(), "{answer}");
    }
}

#[test]
fn takes_the_clients_user_from_its_pod() {
    let ask = |of_pod: Value, of_container: Value| {
        let mut client = with(pod("web-0", 20, &[]), &[("spec securityContext", of_pod)]);
        client["spec"]["containers"][0]["securityContext"] = of_container;
        let objects = [pod("db-0", 10, &[]), client, service("db", "None", "db", &[("tcp", 9000)])];
        TestCluster::strict(objects).ask("web-0", "10.1.0.10:9000", "tcp")["cause"].clone()
    };
    for field in ["runAsUser", "runAsGroup"] {
        assert_eq!(ask(json!({field: 1337}), json!({})), "proxy-uid", "{field}");
        assert_eq!(ask(json!({field: 1000}), json!({field: 1337})), "proxy-uid", "{field}");
        assert_eq!(ask(json!({field: 1337}), json!({field: 1000})), Value::Null, "{field}");
    }
}

#[test]
fn names_why_a_service_has_no_endpoint() {
    let ask = |web: Value| {
        TestCluster::strict([pod("db-0", 10, &[80]), pod("web-0", 20, &[]), web]).ask("web-0", "10.96.0.1:80", "http")
    };
    assert_texts(
        &ask(service("db", "10.96.0.1", "dbb", &[("http", 80)])),
        "explanation",
        &["Service app/db (app=dbb)"],
        &[],
    );
    let mut named = service("db", "10.96.0.1", "db", &[("http", 80)]);
    named["spec"]["ports"][0]["targetPort"] = json!("web");
    assert_texts(&ask(named), "explanation", &["`targetPort: web`"], &[]);
}

#[test]
fn corrects_a_cluster_ip_service_that_declares_http_by_mistake() {
    let cluster = TestCluster::strict([
        pod("db-0", 10, &[]),
        pod("web-0", 20, &[]),
        service("db", "10.96.0.1", "db", &[("http", 3306)]),
    ]);
    for send in ["none", "tcp", "tls"] {
        let answer = cluster.ask("web-0", "10.96.0.1:3306", send);
        assert_texts(&answer, "commands", &["kubectl patch service db "], &["create"]);
        assert_eq!(
            cluster.paste(&answer).ask("web-0", "10.96.0.1:3306", send)["reason"],
            "service-vip-tcp",
            "{answer}"
        );
    }
}

#[test]
fn analyze_blames_an_init_container_on_its_early_start() {
    let manifests = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: app, image: x, ports: [{containerPort: 80}]}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{name: http, port: 80}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: cart}
spec:
  selector: {matchLabels: {app: cart}}
  template:
    metadata: {labels: {app: cart}, annotations: {sidecar.istio.io/nativeSidecar: "false"}}
    spec:
      initContainers: [{name: migrate, image: x, env: [{name: WEB_URL, value: "http://web"}]}]
      containers: [{name: app, image: x}]
"#;
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, manifests).expect("a file");
    let mut analyze = std::process::Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
    let output = analyze.args(["analyze", "-o", "json", "-f"]).arg(file.path()).output().expect("mesh-tracer runs");
    let answer: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_texts(&answer, "findings", &["init-container", "native sidecar"], &["proxy-uid", "runAsUser"]);
}

#[test]
fn an_old_address_of_a_headless_service_is_no_reason_to_turn_tls_off() {
    let node =
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n"}, "spec": {"podCIDRs": ["10.1.0.0/24"]}});
    let stock = service("stock", "None", "stock", &[("grpc", 9090)]);
    let cluster =
        TestCluster::strict([node, stock, pod("stock-0", 10, &[]), pod("web-0", 20, &[]), plain_pod("job-0", 30, &[])]);
    let ask = |to| cluster.answer(&json!({"from": "app/web-0", "to": to, "send": "grpc", "host": "stock:9090"}));
    for (to, reason) in [("10.1.0.99:9090", "stale-pod-ip"), ("10.1.0.30:9090", "mtls-not-terminated")] {
        let answer = ask(to);
        assert_eq!(answer["reason"], reason);
        assert_texts(&answer, "explanation", &["Service app/stock", "never resolves"], &[]);
        assert_texts(&answer, "remedy", &["cluster IP"], &["TLS"]);
    }
    assert_eq!(ask("10.1.0.10:9090")["reason"], "host-matched");
}
