//! The calls that depend on a member's role, on its address, and on how sure the table is.

use crate::manifests::{analyze, apply_patches, config, errors, headless, list_calls, workload};
use serde_json::Value;
use tracer_api::Severity;

/// Returns a workload for each role, which follows `flag` in its command. A Service declares only the gossip.
fn members((image, flag): (&str, &str), roles: &[&str], file: &str) -> Vec<Value> {
    let member = |role: &&str| workload(role, 1, &format!("image: {image}, args: [{flag}{role}]"));
    roles.iter().map(member).chain([headless("all", "{name: tcp, port: 7946}"), config(&[("a.yaml", file)])]).collect()
}

fn errors_and_hints(objects: &[Value]) -> [String; 2] {
    let answer = analyze(objects);
    [Severity::Error, Severity::Hint].map(|severity| list_calls(&answer, severity))
}

#[test]
fn the_settings_decide_which_roles_call_each_other() {
    let [loki, mimir, cortex, tempo] =
        ["loki", "mimir", "cortexproject/cortex", "tempo"].map(|image| (image, "-target="));
    let (queries, spans) = (["querier", "query-frontend"], ["distributor", "metrics-generator"]);
    let (scheduler, result) = ("frontend_worker: {scheduler_address: 'other:9095'}", "querier>query-frontend:9095");
    let (druid, generated) = (("apache/druid", ""), "distributor>metrics-generator:9095");
    let by_ip = "core: {hostname_callable: airflow.utils.net.get_host_ip_address}";
    for (program, roles, file, expected) in [
        (loki, queries, scheduler, [result, ""]),
        (mimir, queries, scheduler, [result, ""]),
        (cortex, queries, scheduler, [result, ""]),
        (
            loki,
            queries,
            "frontend_worker: {frontend_address: 'other:9095'}\nmemberlist: {join_members: [all]}",
            ["", ""],
        ),
        (loki, ["read", "backend"], "memberlist: {join_members: [all]}", ["read>backend:9095", ""]),
        (tempo, ["querier", "live-store"], "", ["querier>live-store:9095", ""]),
        (tempo, ["distributor", "live-store"], "", ["", ""]),
        (tempo, spans, "", ["", generated]),
        (tempo, spans, "overrides: {defaults: {metrics_generator: {processors: [span-metrics]}}}", [generated, ""]),
        (tempo, spans, "ingest: {kafka: {address: 'other:9092'}}", ["", ""]),
        (druid, ["broker", "historical"], "", ["", "broker>historical:8083"]),
        (druid, ["broker", "historical"], "druid.host: $POD_IP", ["broker>historical:8083", ""]),
        (("airflow", ""), ["webserver", "worker"], by_ip, ["", "webserver>worker:8793"]),
        (("airflow", ""), ["webserver", "worker"], "", ["", ""]),
    ] {
        let objects = members(program, &roles, file);
        assert_eq!(errors_and_hints(&objects), expected, "{program:?} with {file}");
        assert_eq!(errors(&apply_patches(&objects)), "", "{program:?} with {file}");
    }
}

#[test]
fn a_port_can_have_an_announced_address_of_its_own() {
    for (key, expected) in [("frontend.address", ""), ("common.ring.instance_addr", "querier>query-frontend:9095")] {
        let file =
            format!("frontend.scheduler_address: other:9095\n{key}: $HOSTNAME.query-frontend.apps.svc.cluster.local");
        let mut objects = members(("loki", "-target="), &["querier", "query-frontend"], &file);
        objects.push(headless("query-frontend", "{name: grpc, port: 9095}"));
        assert_eq!(errors(&objects), expected, "{key}");
    }
}

#[test]
fn a_frontend_outside_the_seeds_may_gossip() {
    let mut objects = members(("mimir", "-target="), &["ingester", "query-frontend"], "memberlist.join: all");
    assert_eq!(errors_and_hints(&objects), ["", ""]);
    objects[1]["spec"]["template"]["metadata"]["labels"]["all"] = "no".into();
    assert_eq!(errors_and_hints(&objects), ["", "ingester>query-frontend:7946"]);
}

#[test]
fn the_workers_of_trino_need_a_name_or_a_tcp_port() {
    for (port, setting, expected) in [
        ("http", "", "head>worker:8080"),
        ("tcp", "", ""),
        ("http", "node.internal-address-source=FQDN", ""),
        ("http", "node.internal-address=${ENV:POD_NAME}.worker.apps.svc.cluster.local", ""),
    ] {
        let node = |name| workload(name, 1, &format!("image: trinodb/trino, args: [coordinator={}]", name == "head"));
        let service = headless("worker", &format!("{{name: {port}, port: 8080}}"));
        let objects = [node("head"), node("worker"), service, config(&[("node.properties", setting)])];
        assert_eq!(errors_and_hints(&objects), [expected, ""], "{setting}");
    }
}

#[test]
fn a_balancing_collector_calls_the_ips_behind_a_name() {
    let file = "exporters: {loadbalancing: {resolver: {dns: {hostname: sampler, port: 4317}}}}";
    for (name, expected) in [("grpc", "agent>sampler:4317"), ("tcp", "")] {
        let mut sampler = workload("sampler", 1, "image: app");
        sampler["spec"]["template"]["spec"]["volumes"] = Value::Null;
        let service = headless("sampler", &format!("{{name: {name}, port: 4317}}"));
        assert_eq!(
            errors(&[workload("agent", 1, "image: app"), sampler, service, config(&[("a.yaml", file)])]),
            expected
        );
    }
}

#[test]
fn a_setting_decides_whether_members_send_tls() {
    for (container, expected) in [
        ("opensearch", "tls"),
        ("opensearch, env: [{name: DISABLE_SECURITY_PLUGIN, value: 'true'}]", "tcp"),
        ("keycloak/keycloak, args: [--cache-stack=jdbc-ping]", "tls"),
        ("keycloak/keycloak, args: [--cache-stack=jdbc-ping, --cache-embedded-mtls-enabled=false]", "tcp"),
        ("mariadb-galera, args: [--wsrep-sst-method=mysqldump, --wsrep-provider-options=socket.ssl_key=/key]", "tls"),
        ("alloy, args: [--cluster.enabled, --cluster.enable-tls]", "tls"),
    ] {
        let answer = analyze(&[workload("db", 3, &format!("image: {container}")), config(&[])]);
        let mut calls = answer.findings[..answer.errors].iter().flat_map(|finding| &finding.calls);
        assert!(answer.errors > 0 && calls.all(|call| call.send == expected), "{container}: {answer:#?}");
    }
}

#[test]
fn an_unchecked_call_is_a_hint_with_its_doubt() {
    let chat = workload("chat", 3, "image: app, env: [{name: MM_CLUSTERSETTINGS_ENABLE, value: 'true'}]");
    let answer = analyze(&[chat, config(&[])]);
    assert_eq!((answer.errors, answer.hints), (0, 1));
    assert!(answer.findings[0].message.contains("not checked"), "{answer:#?}");
}

#[test]
fn gossip_over_udp_is_no_call() {
    for (protocol, expected) in [("UDP", ""), ("TCP", "db>db:7282")] {
        let ports = format!("[{{containerPort: 7282, protocol: {protocol}}}]");
        let set = workload(
            "db",
            3,
            &format!("image: app, args: [--advertise=$(POD_IP), --gossip-port=7282], ports: {ports}"),
        );
        assert_eq!(errors(&[set, config(&[])]), expected);
    }
}
