//! Edits that break calls which the manifests do not show, each beside one that breaks none.

use super::{GuardRun, run};
use crate::impact::shop::{authorization, namespace, object, service, workload};

fn shop() -> String {
    let workloads = ["cart", "web", "stock"].map(|app| workload("Deployment", app, app)).concat();
    workloads + &service("web", "10.96.0.7") + &service("stock", "10.96.0.8")
}

fn istio(kind: &str, spec: &str) -> String {
    object("networking.istio.io/v1", kind, "one", spec)
}

/// Compares the manifests with those in which `from` is replaced.
#[track_caller]
fn edit(old: &str, from: &str, to: &str) -> GuardRun {
    assert!(old.contains(from), "{from}");
    run(&[("old.yaml", old), ("new.yaml", &old.replace(from, to))], &["impact", "--base", "old.yaml", "-f", "new.yaml"])
}

fn guard_web(action: &str, rule: &str) -> String {
    authorization(&format!("{{selector: {{matchLabels: {{app: web}}}}, action: {action}, rules: [{{{rule}}}]}}"))
}

#[test]
fn the_other_name_of_an_outside_host_must_stay() {
    let alias = object("v1", "Service", "db", "{type: ExternalName, externalName: db.example.com}");
    let old =
        shop().replacen("image: app", "image: app, env: [{name: DB_URL, value: 'postgres://db:5432/x'}]", 1) + &alias;
    edit(&old, &alias, "").expect(1, &["still has the host db"], &[]);
    edit(&old, "name: db,", "name: sql,").expect(1, &["still has the host db"], &[]);
    edit(&old, "db.example.com", "sql.example.com").expect(0, &[], &[]);
    edit(&(shop() + &alias), &alias, "").expect(1, &["takes Service shop/db from its clients"], &[]);

    let facts = namespace("shop", "istio-injection: enabled") + &old;
    let call = r#"{"from": "shop/deploy/cart", "to": "db:5432", "send": "tcp"}"#;
    let files = [("facts.yaml", &*facts), ("db.yaml", &alias), ("calls.jsonl", call)];
    let ask = |change: [&str; 2]| {
        run(
            &files,
            &[&["impact", "--facts", "facts.yaml", "--calls", "calls.jsonl", "-n", "shop"][..], &change].concat(),
        )
    };
    ask(["--delete", "service/db"]).expect(1, &["no longer leads to"], &[]);
    ask(["-f", "db.yaml"]).expect(0, &[], &[]);
}

#[test]
fn a_port_that_becomes_tcp_loses_its_rules_for_http() {
    for (action, rule, status) in [
        ("ALLOW", "to: [{operation: {methods: [GET]}}]", 1),
        ("DENY", "to: [{operation: {paths: [/admin]}}]", 1),
        ("ALLOW", "from: [{source: {namespaces: [shop]}}]", 0),
    ] {
        edit(&(shop() + &guard_web(action, rule)), "name: http, port: 80", "name: tcp, port: 80").expect(
            status,
            &[],
            &[],
        );
    }
}

#[test]
fn a_sidecar_must_keep_its_way_out() {
    let entry = "{hosts: [api.example.com], ports: [{number: 443, name: tls, protocol: TLS}], resolution: DNS}";
    let spec = "{workloadSelector: {labels: {app: cart}}, outboundTrafficPolicy: {mode: ALLOW_ANY}, \
        egress: [{hosts: ['*/web.shop.svc.cluster.local', '*/api.example.com']}]}";
    let old = shop() + &istio("ServiceEntry", entry) + &istio("Sidecar", spec);
    let closed = ["fewer calls are admitted from shop/cart (Sidecar shop/one)"];
    edit(&old, ", '*/api.example.com'", "").expect(1, &closed, &[]);
    edit(&old, "ALLOW_ANY", "REGISTRY_ONLY").expect(1, &closed, &[]);
    edit(&old, "*/api.example.com", "./*").expect(0, &[], &[]);
    edit(&old.replace("ALLOW_ANY", "REGISTRY_ONLY"), "REGISTRY_ONLY", "ALLOW_ANY").expect(0, &[], &[]);
    let mesh = "---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: istio, namespace: istio-system}, \
        data: {mesh: 'outboundTrafficPolicy: {mode: ALLOW_ANY}'}}\n";
    edit(&(shop() + mesh), "ALLOW_ANY", "REGISTRY_ONLY").expect(
        1,
        &["from shop/cart (MeshConfig istio-system/istio)"],
        &[],
    );
}

#[test]
fn a_port_without_a_simulated_call_must_stay() {
    let slice = "---\n{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, metadata: {name: db, \
        namespace: shop, labels: {kubernetes.io/service-name: db}}, ports: [{name: tcp, port: 5432}], \
        endpoints: [{addresses: [192.0.2.5]}]}\n";
    let ports = "ports: [{name: tcp, port: 5432}]";
    let elsewhere = object("v1", "Service", "db", &format!("{{selector: {{app: db}}, {ports}}}"));
    let outside = object("v1", "Service", "db", &format!("{{{ports}}}")) + slice;
    let udp =
        object("v1", "Service", "db", "{selector: {app: web}, ports: [{name: statsd, port: 5432, protocol: UDP}]}");
    let lost = ["port 5432 of Service shop/db from its clients"];
    edit(&(shop() + &outside), slice, "").expect(1, &lost, &[]);
    for db in [elsewhere, outside, udp] {
        edit(&(shop() + &db), &db, "").expect(1, &lost, &[]);
        edit(&(shop() + &db), "port: 5432", "port: 5433").expect(1, &lost, &[]);
        edit(&(shop() + &db), "image: app", "image: next").expect(0, &[], &[]);
    }
}

#[test]
fn a_backend_from_outside_the_mesh_must_exist() {
    let open = object("security.istio.io/v1", "PeerAuthentication", "default", "{mtls: {mode: PERMISSIVE}}");
    let spec = "{defaultBackend: {service: {name: web, port: {name: http}}}}";
    let old = shop() + &open + &object("networking.k8s.io/v1", "Ingress", "site", spec);
    edit(&old, "port: {name: http}", "port: {number: 81}").expect(1, &["error", "port 81 of Service shop/web"], &[]);
    edit(&old, "name: http, port: 80", "name: http-web, port: 80").expect(1, &["port http of Service shop/web"], &[]);
    edit(&old, "{service: {name: web", "{service: {name: wbe").expect(1, &["hint", "Service shop/wbe"], &[]);
    edit(&old, "port: {name: http}", "port: {number: 80}").expect(0, &[], &[]);
    let hook = "---\n{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, metadata: {name: v}, \
        webhooks: [{name: v.example.com, clientConfig: {service: {name: web, namespace: shop, port: 80}}}]}\n";
    edit(&(shop() + &open + hook), "{service: {name: web", "{service: {name: wbe").expect(
        1,
        &["Service shop/wbe"],
        &[],
    );
}

#[test]
fn a_client_must_keep_the_identity_that_a_policy_admits() {
    let renamed = ("serviceAccountName: cart", "serviceAccountName: till");
    let outside =
        ("{metadata: {labels: {app: cart}}", "{metadata: {labels: {app: cart, sidecar.istio.io/inject: 'false'}}");
    for (action, source, (from, to), status) in [
        ("ALLOW", "principals: ['*/sa/cart']", renamed, 1),
        ("ALLOW", "principals: ['cluster.local/ns/shop/sa/c*']", renamed, 1),
        ("ALLOW", "principals: ['cluster.local/ns/shop/*']", renamed, 0),
        ("ALLOW", "namespaces: [shop]", renamed, 0),
        ("ALLOW", "namespaces: [shop]", outside, 1),
        ("ALLOW", "namespaces: [other]", outside, 0),
        ("DENY", "principals: [cluster.local/ns/shop/sa/till]", renamed, 1),
        ("DENY", "notPrincipals: [cluster.local/ns/shop/sa/cart]", renamed, 1),
        ("DENY", "principals: [cluster.local/ns/shop/sa/cart]", renamed, 0),
    ] {
        let answer = edit(&(shop() + &guard_web(action, &format!("from: [{{source: {{{source}}}}}]"))), from, to);
        let is_named =
            answer.stdout.split_whitespace().collect::<Vec<_>>().join(" ").contains("admitted from shop/cart");
        assert_eq!(i32::from(is_named), status, "{action} {source} {to}: {answer:?}");
    }
}

#[test]
fn other_rules_and_former_denials_count_for_a_new_identity() {
    let cart = "from: [{source: {principals: [cluster.local/ns/shop/sa/cart]}}]";
    for (other, status) in [("requestPrincipals: ['*']", 1), ("ipBlocks: [192.0.2.0/24]", 1), ("namespaces: [shop]", 0)]
    {
        let old = shop() + &guard_web("ALLOW", &format!("{cart}}}, {{from: [{{source: {{{other}}}}}]"));
        edit(&old, "serviceAccountName: cart", "serviceAccountName: till").expect(status, &[], &[]);
    }
    let denied = (shop() + &guard_web("DENY", cart)).replace("Name: cart", "Name: old").replace("sa/cart", "sa/old");
    let renamed = denied.replace("Name: old", "Name: new").replace("sa/old", "sa/new");
    edit(&denied, &denied, &renamed).expect(0, &[], &[]);
    edit(&denied, &denied, &renamed.replace("selector: {matchLabels: {app: web}}, action", "action")).expect(
        1,
        &[],
        &[],
    );
    let of_namespace = denied.replace("selector: {matchLabels: {app: web}}, action", "action");
    edit(&of_namespace, &of_namespace, &renamed).expect(0, &[], &[]);
    let uncertain = denied.replace("{matchLabels: {app: web}}, action", "{}, action");
    edit(&uncertain, &uncertain, &renamed).expect(1, &["admitted from shop/cart"], &[]);
    let inject = ", sidecar.istio.io/inject: 'false'";
    let outside = denied.replace("{labels: {app: cart", &format!("{{labels: {{app: cart{inject}"));
    edit(&outside, inject, "").expect(1, &["admitted from shop/cart"], &[]);
}

#[test]
fn a_server_must_keep_the_label_that_an_egress_policy_names() {
    let rules = "[{ports: [{port: 53, protocol: UDP}, {port: 53}, {port: 15012}]}, {to: [{podSelector: {matchLabels: {tier: a}}}]}]";
    let spec = format!("{{podSelector: {{matchLabels: {{app: cart}}}}, policyTypes: [Egress], egress: {rules}}}");
    let old = shop().replace("{labels: {app: web}", "{labels: {app: web, tier: a, team: x}")
        + &object("networking.k8s.io/v1", "NetworkPolicy", "out", &spec);
    edit(&old, "web, tier: a", "web, tier: b").expect(1, &["NetworkPolicy shop/out"], &[]);
    edit(&old.replace("egress: [", "egress: [{}, "), "web, tier: a", "web, tier: b").expect(0, &[], &[]);
    edit(&old, "team: x", "team: z").expect(0, &[], &[]);
}

#[test]
fn an_old_error_hides_no_worse_one() {
    let route = "[{destination: {host: web}, weight: 90}, {destination: {host: web, subset: gone}, weight: 10}]";
    let old = shop() + &istio("VirtualService", &format!("{{hosts: [web], http: [{{route: {route}}}]}}"));
    edit(&old, "{host: web}, weight", "{host: web, subset: gone}, weight").expect(1, &["and now all do"], &[]);
    edit(&old, "{route:", "{timeout: 9s, route:").expect(0, &[], &[]);
}

#[test]
fn a_rewrite_can_leave_the_admitted_paths() {
    let rule = "{match: [{uri: {prefix: /api}}], route: [{destination: {host: web}}]}";
    let routes = istio(
        "VirtualService",
        &format!("{{hosts: [web], http: [{rule}, {{route: [{{destination: {{host: web}}}}]}}]}}"),
    );
    for (operation, status) in [("paths: ['/api/*']", 1), ("methods: [GET]", 0)] {
        let policy = guard_web(
            "ALLOW",
            &format!("from: [{{source: {{namespaces: [other]}}}}], to: [{{operation: {{{operation}}}}}]"),
        );
        edit(&(shop() + &routes + &policy), "/api}}], ", "/api}}], rewrite: {uri: /v2}, ").expect(status, &[], &[]);
        let rewriting = routes.replace("/api}}], ", "/api}}], rewrite: {uri: /v2}, ");
        edit(&(shop() + &rewriting + &policy), &rewriting, "").expect(status, &[], &[]);
    }
}

#[test]
fn a_deleted_headless_service_is_not_called_new() {
    let old = workload("Deployment", "web", "web") + &service("web", "None");
    edit(&old, &service("web", "None"), "").expect(1, &["lost: the Service is gone"], &["new -> gone"]);
}
