//! Names in questions and in configuration, and the patches and texts of their findings.

use super::{GuardRun, run};
use serde_json::{Value, json};

fn object(kind: &str, name: &str, fields: &str) -> String {
    let version = match kind {
        "StatefulSet" => "apps/v1",
        "HorizontalPodAutoscaler" => "autoscaling/v2",
        "NetworkPolicy" => "networking.k8s.io/v1",
        "PeerAuthentication" => "security.istio.io/v1",
        "Role" | "RoleBinding" => "rbac.authorization.k8s.io/v1",
        "Gateway" | "VirtualService" => "networking.istio.io/v1",
        _ => "v1",
    };
    format!("---\n{{apiVersion: {version}, kind: {kind}, metadata: {{name: {name}, namespace: shop}}, {fields}}}\n")
}

fn workload(name: &str, replicas: u32, has_sidecar: bool, mut container: Value) -> String {
    container["name"] = container.get("name").cloned().unwrap_or_else(|| name.into());
    container["image"] = "example/app".into();
    let spec = json!({
        "replicas": replicas, "serviceName": name, "selector": {"matchLabels": {"app": name}},
        "template": {
            "metadata": {"labels": {"app": name, "sidecar.istio.io/inject": has_sidecar.to_string()}},
            "spec": {"containers": [container], "volumes": [{"name": "files", "configMap": {"name": "files"}}]},
        },
    });
    object("StatefulSet", name, &format!("spec: {spec}"))
}

/// Returns a STRICT namespace with the StatefulSet `db`, behind the headless Service `db` and the Service `web`.
fn shop(replicas: u32) -> String {
    let ports = "selector: {app: db}, ports: [{name: http, port: 9000}]";
    [
        "---\n{apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {istio-injection: enabled}}}\n"
            .to_owned(),
        object("PeerAuthentication", "default", "spec: {mtls: {mode: STRICT}}"),
        workload("db", replicas, true, json!({"ports": [{"containerPort": 9000}]})),
        object("Service", "db", &format!("spec: {{clusterIP: None, {ports}}}")),
        object("Service", "web", &format!("spec: {{{ports}}}")),
    ]
    .concat()
}

fn client(has_sidecar: bool, url: &str) -> String {
    workload("app", 1, has_sidecar, json!({"env": [{"name": "DB_URL", "value": url}]}))
}

fn reader(name: &str, has_sidecar: bool) -> String {
    workload(name, 1, has_sidecar, json!({"volumeMounts": [{"name": "files", "mountPath": "/etc/app"}]}))
}

fn files(name: &str, text: &str) -> String {
    object("ConfigMap", "files", &format!("data: {}", json!({name: text})))
}

fn analyze(manifests: &str) -> GuardRun {
    run(&[("all.yaml", manifests)], &["analyze", "-f", "all.yaml"])
}

fn compare(old: &str, new: &str) -> GuardRun {
    run(&[("old.yaml", old), ("new.yaml", new)], &["impact", "--base", "old.yaml", "-f", "new.yaml"])
}

fn explain(manifests: &str, to: &str) -> GuardRun {
    run(&[("all.yaml", manifests)], &["explain", "--facts", "all.yaml", "--from", "shop/app", "--to", to])
}

fn aliases() -> String {
    let alias = |(name, target)| {
        object("Service", name, &format!("spec: {{type: ExternalName, externalName: {target}.shop.svc.cluster.local}}"))
    };
    [("alias", "web"), ("dead", "gone"), ("circle", "circle")].map(alias).concat()
}

#[test]
fn all_commands_agree_on_a_name() {
    let base = shop(1) + &aliases();
    let old = base.clone() + &client(true, "http://web:9000");
    for (host, fault) in [
        ("web.shop", ""),
        ("web.shop.svc", ""),
        ("WEB.shop.svc.cluster.local", ""),
        ("db", ""),
        ("db-0.db", ""),
        ("db-0.db.shop.svc.cluster.local", ""),
        ("alias", ""),
        ("db-1.db", "Service shop/db has no pod db-1"),
        ("db-7.db.shop.svc.cluster.local", "Service shop/db has no pod db-7"),
        ("db-0.web.shop", "serviceName) is \"db\""),
        ("dead", "there is no Service shop/gone"),
        ("circle", "the aliases form a circle"),
        ("db.shop.svc.cluster.locl", "the names of Services end with .svc.cluster.local"),
    ] {
        let url = format!("http://{host}:9000");
        let (new, status) = (base.clone() + &client(true, &url), i32::from(!fault.is_empty()));
        explain(&new, &url).expect(2 * status, &[fault], &["REJECTED"]);
        analyze(&new).expect(status, &[fault, "0 hints"], &["Fix:"]);
        compare(&old, &new).expect(status, &[fault], &["Fix:"]);
        compare(&new, &new).expect(0, &[], &[]);
    }
}

#[test]
fn a_call_follows_an_alias() {
    analyze(&(shop(1) + &aliases() + &client(false, "http://alias:9000"))).expect(1, &["plaintext-to-strict"], &[]);
}

#[test]
fn a_name_that_may_resolve_is_no_error() {
    let scaler = object("HorizontalPodAutoscaler", "db", "spec: {maxReplicas: 9, scaleTargetRef: {name: db}}");
    for (base, url, has) in [
        (shop(1) + &scaler, "http://db-7.db:9000", "0 hints"),
        (shop(120), "http://db-110.db:9000", "0 hints"),
        (shop(1), "http://db-$(SHARD).db.$(NAMESPACE).svc.$(DOMAIN):9000", "0 hints"),
        (shop(1), "http://db-0.db:9000,http://db-1.db:9000", "1 hint"),
        (shop(1), "http://web.shop.svc.corp.example:9000", "1 hint"),
        (shop(1), "http://web.shop.svc.clusterset.local:9000", "cluster set: shop/web"),
        (shop(1), "http://mail.office.svc:9000", "or facts: office/mail"),
    ] {
        analyze(&(base + &client(true, url))).expect(0, &[has], &[]);
    }
}

#[test]
fn a_change_breaks_a_name_that_worked() {
    let with = |replicas, host: &str| shop(replicas) + &client(true, &format!("http://{host}:9000"));
    compare(&with(2, "db-1.db"), &with(1, "db-1.db")).expect(1, &["error", "has no pod db-1"], &[]);
    compare(&with(3, "db-1.db"), &with(2, "db-1.db")).expect(0, &[], &[]);
    compare(&with(1, "web"), &with(1, "wbe")).expect(1, &["error", "there is no Service shop/wbe"], &[]);
    for host in ["localhost", "db.example.com", "example.com"] {
        compare(&with(1, "web"), &with(1, host)).expect(0, &[], &[]);
    }
}

#[test]
fn a_name_in_data_is_no_call() {
    let with = |name, text| analyze(&(shop(1) + &reader("app", false) + &files(name, text)));
    for (name, text) in [
        ("board.json", r#"{"title": "Shop", "panels": [{"links": [{"url": "http://web:9000"}]}]}"#),
        ("rules.yaml", "groups:\n- rules:\n  - {alert: Down, expr: up, annotations: {url: 'http://web:9000'}}"),
        ("api.yaml", "openapi: 3.0.0\ninfo: {}\npaths: {}\nservers: [{url: 'http://web:9000'}]"),
        ("USAGE.md", "curl http://web:9000"),
        ("app.yaml", "description: Mirrors http://web:9000 daily"),
        ("app.yaml", "relabel: [{regex: 'web.shop:9000'}]\nlabels: {instance: 'web.shop:9000'}"),
        ("app.ini", "check = up{instance=\"web.shop:9000\"}"),
        ("start.sh", "echo \"The shop is at http://web:9000\""),
    ] {
        with(name, text).expect(0, &["0 errors, 0 hints"], &[]);
    }
    with("app.yaml", "tenant: web.shop.svc.cluster.local").expect(0, &["1 hint"], &["portLevelMtls"]);
    for (name, text) in [
        ("app.json", r#"{"title": "Shop", "url": "http://web:9000"}"#),
        ("app.yaml", "query: web.shop:9000"),
        ("app.yaml", "comment: http://web:9000"),
        ("app.yaml", "labels: {url: 'http://web:9000'}"),
        ("app.yaml", "upstreams: [web.shop.svc.cluster.local]"),
        ("app.yaml", "url: http://web:9000\nruler:\n  groups:\n  - rules: [{expr: up}]"),
        ("app.hcl", "store {url=\"http://web:9000\"}"),
        ("start.sh", "echo \"Proxy to http://web:9000\" > app.conf"),
    ] {
        with(name, text).expect(1, &["plaintext-to-strict"], &[]);
    }
}

#[test]
fn a_shared_address_is_sure_only_if_it_fails_for_every_reader() {
    let base = shop(1) + &files("url", "url: http://web:9000");
    let with = |first: String, has_sidecar| analyze(&(base.clone() + &first + &reader("other", has_sidecar)));
    with(reader("app", false), true).expect(0, &["1 hint", "Inject a sidecar"], &["portLevelMtls", "the patch"]);
    with(reader("app", false), false).expect(1, &["portLevelMtls"], &[]);
    let named = json!({"env": [{"name": "URL", "valueFrom": {"configMapKeyRef": {"name": "files", "key": "url"}}}]});
    with(workload("app", 1, false, named), true).expect(1, &["portLevelMtls"], &[]);
}

#[test]
fn an_operator_may_only_pass_an_address_on() {
    let binding = "roleRef: {kind: Role, name: app}, subjects: [{kind: ServiceAccount, name: default}]";
    let base = shop(1) + &client(false, "http://web:9000") + &object("RoleBinding", "app", binding);
    for (verb, status) in [("create", 0), ("get", 1)] {
        let role = object("Role", "app", &format!("rules: [{{resources: [deployments], verbs: [{verb}]}}]"));
        analyze(&(base.clone() + &role)).expect(status, &["plaintext-to-strict"], &[]);
    }
}

#[test]
fn a_url_takes_the_port_beside_it() {
    for (port, status) in [("--db-port=9000", 0), ("--port=9000", 1)] {
        let app = workload("app", 1, true, json!({"args": ["--db-url=http://web", port]}));
        analyze(&(shop(1) + &app)).expect(0, &[&format!("{status} hint")], &[]);
    }
}

#[test]
fn notes_a_grpc_channel_to_a_headless_service() {
    let with = |port, url| analyze(&(shop(2).replace("name: http", port) + &client(true, url)));
    with("name: grpc", "dns:///db:9000").expect(0, &["replaced pod", "Services: shop/db"], &[]);
    with("name: tcp", "dns:///db:9000").expect(0, &[], &["replaced pod"]);
    with("name: grpc", "dns:///web:9000").expect(0, &[], &["replaced pod"]);
}

#[test]
fn a_patch_has_only_real_addresses() {
    let base = shop(1) + &client(true, "");
    let closed = base.clone() + &object("NetworkPolicy", "all", "spec: {podSelector: {}, policyTypes: [Egress]}");
    explain(&closed, "https://example.com").expect(0, &["these addresses are unknown"], &["cidr"]);
    explain(&closed, "https://192.0.2.7").expect(0, &["192.0.2.7/32"], &[]);
}

/// Asks about a call from outside, through a gateway to the Service `web`.
fn explain_at_gateway(manifests: &str, to: &str) -> GuardRun {
    let server = "{port: {number: 80, name: http, protocol: HTTP}, hosts: [shop.example.com]}";
    let route = "spec: {hosts: [shop.example.com], gateways: [edge], http: [{route: [{destination: {host: web}}]}]}";
    let all = [
        manifests,
        &workload("edge", 1, false, json!({"name": "istio-proxy", "args": ["proxy", "router"]})),
        &object(
            "Service",
            "edge",
            "spec: {type: LoadBalancer, selector: {app: edge}, ports: [{port: 80, targetPort: 8080}]}",
        ),
        &object("Gateway", "edge", &format!("spec: {{selector: {{app: edge}}, servers: [{server}]}}")),
        &object("VirtualService", "web", route),
    ];
    run(&[("all.yaml", &all.concat())], &["explain", "--facts", "all.yaml", "--to", to])
}

#[test]
fn no_patch_admits_the_stand_in_for_outside_clients() {
    let policy = object("NetworkPolicy", "edge", "spec: {podSelector: {matchLabels: {app: edge}}}");
    explain_at_gateway(&(shop(1) + &policy), "http://shop.example.com").expect(
        0,
        &["ingress rule for port 8080"],
        &["cidr"],
    );
}

#[test]
fn names_the_field_that_does_not_declare_grpc() {
    for (port, text) in [
        ("name: h2c", "is named `h2c`, which declares no protocol"),
        ("name: grpc, appProtocol: http", "has `appProtocol: http`, which declares HTTP/1.1"),
    ] {
        explain_at_gateway(&shop(1).replace("name: http", port), "grpc://shop.example.com:80").expect(0, &[text], &[]);
    }
}

#[test]
fn names_the_pod_that_is_not_ready() {
    let pod = "---\n{apiVersion: v1, kind: Pod, metadata: {name: db-0, namespace: shop, uid: a, labels: {app: db}}, \
               spec: {nodeName: n1, containers: [{name: db}]}, \
               status: {phase: Running, podIP: 10.1.0.2, conditions: [{type: Ready, status: 'False'}]}}\n";
    let facts = shop(0) + pod + &client(true, "");
    explain(&facts, "http://web:9000").expect(0, &["its only pod db-0 is not ready"], &[]);
}

#[test]
fn the_advice_for_a_scrape_names_a_closed_merged_port() {
    let base = shop(1) + &client(false, "");
    let policy = object("NetworkPolicy", "db", "spec: {podSelector: {}, ingress: [{ports: [{port: 9000}]}]}");
    explain(&base, "http://db:9000/metrics").expect(0, &["port 15020"], &["also admit the scraper"]);
    explain(&(base + &policy), "http://db:9000/metrics").expect(0, &["also admit the scraper"], &[]);
}
