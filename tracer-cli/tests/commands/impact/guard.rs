//! `impact` as the guard of a pull request: workloads, diversions, and what it cannot evaluate.

use super::shop::{Printed, authorization, mtls, namespace, object, run, service, workload};

const CALL: &str = r#"{"from": "shop/cart-0", "to": "10.96.0.7:80", "send": "http", "host": "web.shop"}"#;

fn cart() -> String {
    workload("StatefulSet", "cart", "cart")
}

fn web() -> String {
    workload("Deployment", "web", "web")
}

/// Evaluates `CALL` in a STRICT namespace. `more` has further facts.
fn evaluate(more: &str, change: &str, args: &str) -> Printed {
    let shop =
        [namespace("shop", "istio-injection: enabled"), mtls("STRICT"), cart(), web(), service("web", "10.96.0.7")];
    let facts = shop.concat() + more;
    let files = [("facts", facts.as_bytes()), ("calls", CALL.as_bytes()), ("change", change.as_bytes())];
    run(&files, &format!("--facts facts --calls calls {args}"))
}

fn apply(change: &str) -> Printed {
    evaluate("", change, "-f change")
}

fn without_sidecar(workload: &str) -> String {
    workload.replace("{labels: {", "{labels: {sidecar.istio.io/inject: 'false', ")
}

#[test]
fn evaluates_workloads_after_their_rollout() {
    apply(&(cart() + &web())).assert(0, &["none"]);
    apply(&without_sidecar(&cart())).assert(1, &["breaks", "source-not-in-mesh", "runs with no sidecar"]);
    let excluded = "{annotations: {traffic.sidecar.istio.io/excludeOutboundPorts: '80'}, labels:";
    apply(&cart().replace("{labels:", excluded)).assert(1, &["breaks", "source-port-excluded"]);
    apply(&web().replace("app: web", "app: site")).assert(1, &["breaks", "no-healthy-upstream"]);
    apply(&web().replace("name: http", "name: main")).assert(1, &["breaks"]);
    apply(&web().replace("replicas: 2", "replicas: 0")).assert(1, &["breaks"]);
    apply(&web().replace("8080", "9090")).assert(0, &["reroutes"]);
    let by_principal = authorization("{rules: [{from: [{source: {principals: [cluster.local/ns/shop/sa/cart]}}]}]}");
    let other_account = cart().replace("serviceAccountName: cart", "serviceAccountName: other");
    evaluate(&by_principal, &other_account, "-f change").assert(1, &["breaks"]);
}

#[test]
fn doubts_a_port_that_no_container_declares_any_more() {
    let by_number = service("web", "10.96.0.7").replace("targetPort: http", "targetPort: 8080");
    evaluate(&by_number, &web().replace("8080", "9090"), "-f change").assert(1, &["unknown", "port 8080 of shop/web"]);
    apply(&by_number.replace("8080", "8081")).assert(1, &["unknown", "port 8081 of shop/web"]);
}

#[test]
fn evaluates_the_deletion_of_workloads() {
    for words in ["Deployment shop/web", "deploy/web -n shop", "deployment.apps/shop/web", "svc/web -n shop"] {
        evaluate("", "", &format!("--delete {words}")).assert(1, &["breaks"]);
    }
    let successor = workload("Deployment", "web-v2", "web");
    evaluate("", &successor, "--delete deploy shop/web -f change").assert(0, &["reroutes"]);
    evaluate("", "", "--delete sts shop/cart").assert(0, &["none"]);
    evaluate("", "", "--delete secret shop/key").assert(0, &["none"]);
    evaluate("", "", "--delete Servce shop/web --fail-on breaks").assert(1, &["does not know the kind"]);
    evaluate("", "", "--delete svc").assert(2, &["names no object"]);
}

#[test]
fn evaluates_a_label_for_injection_before_and_after_the_restart() {
    let other = |labels| namespace("other", labels) + &cart().replace("namespace: shop", "namespace: other");
    let facts = [namespace("shop", "istio-injection: enabled"), web(), service("web", "10.96.0.7")].concat();
    let call = CALL.replace("shop/cart-0", "other/cart-0");
    let evaluate = |facts: String, change: String| {
        let files = [("facts", facts.as_bytes()), ("calls", call.as_bytes()), ("change", change.as_bytes())];
        run(&files, "--facts facts --calls calls -f change")
    };
    let strict = facts.clone() + &mtls("STRICT") + &other("istio-injection: enabled");
    evaluate(strict, namespace("other", "istio-injection: disabled")).assert(1, &["breaks", "next restart"]);
    let injected = || namespace("other", "istio-injection: enabled");
    evaluate(facts.clone() + &other(""), injected()).assert(0, &["encrypts"]);
    evaluate(facts + &other(""), injected() + &mtls("STRICT")).assert(1, &["breaks"]);
}

#[test]
fn a_label_for_injection_breaks_strict_calls_between_the_restarts() {
    let labels = ["istio-injection: disabled", "istio-injection: enabled"];
    for (before, after, effect) in [(labels[0], labels[1], "encrypts"), (labels[1], labels[0], "decrypts")] {
        let evaluate = |mode: &str| {
            let facts = [namespace("shop", before), mtls(mode), cart(), web(), service("web", "10.96.0.7")].concat();
            let change = namespace("shop", after);
            let files = [("facts", facts.as_bytes()), ("calls", CALL.as_bytes()), ("change", change.as_bytes())];
            run(&files, "--facts facts --calls calls -f change")
        };
        evaluate("STRICT").assert(1, &["breaks", "source-not-in-mesh", "until all pods of the call have restarted"]);
        evaluate("PERMISSIVE").assert(0, &[effect]);
    }
}

#[test]
fn doubts_the_settings_of_the_injector_and_of_the_installation() {
    let config_map = |name| {
        format!(
            "{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}, namespace: istio-system}}, data: {{a: b}}}}"
        )
    };
    apply(&config_map("istio-sidecar-injector")).assert(1, &["unknown", "not simulated"]);
    apply(&config_map("istio-leader")).assert(0, &["none", "ConfigMap (1)"]);
    let operator = "{apiVersion: install.istio.io/v1alpha1, kind: IstioOperator, metadata: {name: a}, spec: {}}";
    apply(operator).assert(1, &["unknown", "not simulated"]);
}

#[test]
fn breaks_the_calls_of_a_port_that_the_service_loses() {
    let web = service("web", "10.96.0.7");
    apply(&web.replace("port: 80,", "port: 81,")).assert(1, &["breaks"]);
    apply(&web.replace("port: 80,", "port: 80, protocol: UDP,").replace("Port: http", "Port: 8080"))
        .assert(1, &["breaks"]);
    apply(&web.replace("ports: [", "ports: [{name: tcp, port: 81}, ")).assert(0, &["none"]);
}

#[test]
fn shows_diverted_calls_and_fails_on_request() {
    let route = |host: &str| {
        let spec = format!("{{hosts: [web], http: [{{route: [{{destination: {{host: {host}}}}}]}}]}}");
        object("networking.istio.io/v1", "VirtualService", "web", &spec)
    };
    let entry = "{hosts: [api.example.com], resolution: DNS, ports: [{name: http, number: 80, protocol: HTTP}]}";
    let entry = object("networking.istio.io/v1", "ServiceEntry", "api", entry);
    let others = [workload("Deployment", "beta", "beta"), service("beta", "10.96.0.8"), entry].concat();
    let divert = |host, flags| evaluate(&others, &route(host), &format!("-f change {flags}"));
    divert("beta", "").assert(0, &["reroutes", "DIVERTED to beta.shop.svc.cluster.local"]);
    divert("beta", "--fail-on diverts").assert(1, &[]);
    divert("beta", "--fail-on decrypts").assert(0, &[]);
    divert("web", "--fail-on any").assert(0, &["none"]);
    divert("api.example.com", "--fail-on decrypts -o json")
        .assert(1, &[r#""diverted_to":"api.example.com, outside the cluster""#]);
}

#[test]
fn calls_nothing_safe_that_is_not_simulated() {
    let patch = "{configPatches: [{applyTo: HTTP_FILTER, patch: {operation: INSERT_FIRST, value: {name: lua}}}]}";
    let filter = object("networking.istio.io/v1alpha3", "EnvoyFilter", "lua", patch);
    let delay = "{hosts: [web], http: [{fault: {delay: {fixedDelay: 9s}}, route: [{destination: {host: web}}]}]}";
    for change in [
        &filter,
        &object("extensions.istio.io/v1alpha1", "WasmPlugin", "auth", "{url: 'oci://example.com/auth'}"),
        &object("networking.istio.io/v1beta1", "ProxyConfig", "all", "{environmentVariables: {ISTIO_META_NETWORK: a}}"),
        &object("networking.istio.io/v1", "VirtualService", "web", delay),
    ] {
        apply(change).assert(1, &["unknown", "not simulated"]);
        evaluate("", change, "-f change --fail-on breaks").assert(0, &["not simulated"]);
    }
    // The facts keep where a filter applies, but not its value.
    evaluate(&filter, &filter.replace("name: lua}}", "name: other}}"), "-f change").assert(1, &["not simulated"]);
    let harmless = [
        object("monitoring.coreos.com/v1", "ServiceMonitor", "web", "{}"),
        object("telemetry.istio.io/v1", "Telemetry", "logs", "{}"),
        "---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {a: b}}\n".to_owned(),
    ];
    apply(&harmless.concat()).assert(0, &["none"]);
}

#[test]
fn calls_nothing_safe_that_was_not_read() {
    apply("# Source: chart/templates/empty.yaml\n---\n").assert(2, &["change", "no object"]);
    apply(&object("apps/v1", "Deployment", "web", "{replicas: 1}")).assert(2, &["shop/web"]);
    let blocks: Vec<String> = (0..60_000).map(|number| format!("172.16.{}.{}", number / 256, number % 256)).collect();
    let huge = format!("{{action: DENY, rules: [{{from: [{{source: {{ipBlocks: [{}]}}}}]}}]}}", blocks.join(", "));
    evaluate("", &authorization(&huge), "-f change --fail-on breaks").assert(1, &["unknown", "too large"]);
    let strict = mtls("STRICT");
    let files = [("facts", strict.as_bytes()), ("calls", b"\n".as_slice())];
    run(&files, "--facts facts --calls calls -f facts").assert(2, &["has no call"]);
}

#[test]
fn resolves_names_again_after_the_change() {
    let headless =
        object("v1", "Service", "db", "{clusterIP: None, selector: {app: db}, ports: [{name: tcp, port: 8080}]}");
    let db = workload("StatefulSet", "db", "db").replace("replicas:", "serviceName: db, replicas:");
    let facts = [namespace("shop", "istio-injection: enabled"), cart(), db.clone(), headless].concat();
    let smaller = db.replace("replicas: 2", "replicas: 1");
    let evaluate = |to: &str, args: &str| {
        let call = format!(r#"{{"from": "shop/cart", "to": "{to}:8080", "send": "tcp"}}"#);
        let files = [("facts", facts.as_bytes()), ("calls", call.as_bytes()), ("change", smaller.as_bytes())];
        run(&files, &format!("--facts facts --calls calls {args}"))
    };
    evaluate("db.shop", "-f change").assert(0, &["none"]);
    evaluate("db-1.db.shop", "-f change").assert(1, &["breaks"]);
    evaluate("db.shop", "--delete svc/db -n shop").assert(1, &["breaks", "no longer leads to a pod"]);
}

#[test]
fn a_policy_without_a_rule_for_dns_breaks_only_calls_by_name() {
    let facts = [namespace("shop", "istio-injection: enabled"), cart(), web(), service("web", "10.96.0.7")].concat();
    let spec = "{podSelector: {}, policyTypes: [Egress], egress: [{to: [{podSelector: {}}]}]}";
    let policy = object("networking.k8s.io/v1", "NetworkPolicy", "own", spec);
    let evaluate = |to: &str| {
        let call = format!(r#"{{"from": "shop/cart", "to": "{to}:80", "send": "http", "host": "web"}}"#);
        let files = [("facts", facts.as_bytes()), ("calls", call.as_bytes()), ("change", policy.as_bytes())];
        run(&files, "--facts facts --calls calls -f change")
    };
    evaluate("web.shop").assert(1, &["breaks", "cannot resolve the name"]);
    evaluate("10.96.0.7").assert(1, &["none", "cut off from the cluster's DNS"]);
}

#[test]
fn breaks_the_calls_of_an_application_with_the_id_of_the_proxy() {
    for field in ["runAsUser", "runAsGroup"] {
        let context = format!("securityContext: {{{field}: 1337}}, ");
        for place in ["serviceAccountName", "image"] {
            apply(&cart().replace(place, &format!("{context}{place}"))).assert(1, &["breaks", "proxy-uid"]);
        }
    }
}

#[test]
fn notices_a_wrong_name_and_a_missing_namespace() {
    evaluate("", "", "--delete deploy/webb -n shop").assert(1, &["unknown", "did you mean"]);
    let homeless = authorization("{}").replace(", namespace: shop", "");
    apply(&homeless).assert(1, &["unknown", "choose theirs with -n"]);
    evaluate("", &homeless, "-f change -n default").assert(0, &["none"]);
}

#[test]
fn doubts_only_the_calls_of_a_service_with_local_traffic() {
    let local = |name, ip| service(name, ip).replace("selector:", "internalTrafficPolicy: Local, selector:");
    apply(&local("web", "10.96.0.7")).assert(1, &["unknown"]);
    apply(&local("other", "10.96.0.9")).assert(0, &["none"]);
}

#[test]
fn breaks_the_calls_to_a_node_port_that_is_gone() {
    let node = "---\n{apiVersion: v1, kind: Node, metadata: {name: n1}, status: {addresses: [{type: InternalIP, address: 10.0.0.1}]}}\n";
    let internal = service("web", "10.96.0.7");
    let public = internal.replace("selector:", "type: NodePort, selector:");
    let facts =
        [node, &namespace("shop", ""), &cart(), &web(), &public.replace("port: 80,", "port: 80, nodePort: 30080,")]
            .concat();
    let call = CALL.replace("10.96.0.7:80", "10.0.0.1:30080");
    let evaluate = |change: &str, args: &str| {
        let files = [("facts", facts.as_bytes()), ("calls", call.as_bytes()), ("change", change.as_bytes())];
        run(&files, &format!("--facts facts --calls calls {args}"))
    };
    evaluate(&public, "-f change").assert(0, &["none"]);
    evaluate(&internal, "-f change").assert(1, &["breaks"]);
    evaluate("", "--delete svc shop/web").assert(1, &["breaks"]);

    // The decision is uncertain before and after, because plugins differ in which of the two ports they see.
    let egress = |ports: &str| {
        let spec = format!(
            "{{policyTypes: [Egress], egress: [{{ports: [{{port: 53, protocol: UDP}}, {{port: 15012}}, {ports}]}}]}}"
        );
        object("networking.k8s.io/v1", "NetworkPolicy", "out", &spec)
    };
    let facts = facts + &egress("{port: 30080}");
    for (ports, status) in [("{port: 9}", 1), ("{port: 30080}, {port: 9}", 0)] {
        let change = egress(ports);
        let files = [("facts", facts.as_bytes()), ("calls", call.as_bytes()), ("change", change.as_bytes())];
        run(&files, "--facts facts --calls calls -f change").assert(status, &[]);
    }

    // A doubt about the client's egress must not hide a change of the server's ingress.
    let ingress = |apps: &str| {
        let peer = format!("{{podSelector: {{matchExpressions: [{{key: app, operator: In, values: [{apps}]}}]}}}}");
        let spec = format!("{{podSelector: {{matchLabels: {{app: web}}}}, ingress: [{{from: [{peer}]}}]}}");
        object("networking.k8s.io/v1", "NetworkPolicy", "in", &spec)
    };
    let facts = facts + &ingress("cart");
    for (apps, status) in [("other", 1), ("cart, other", 0)] {
        let change = ingress(apps);
        let files = [("facts", facts.as_bytes()), ("calls", call.as_bytes()), ("change", change.as_bytes())];
        run(&files, "--facts facts --calls calls -f change").assert(status, &[]);
    }
}

#[test]
fn breaks_the_name_of_a_pod_under_another_service_name() {
    let headless =
        object("v1", "Service", "db", "{clusterIP: None, selector: {app: db}, ports: [{name: tcp, port: 8080}]}");
    let db = |service: &str| {
        workload("StatefulSet", "db", "db").replace("replicas:", &format!("serviceName: {service}, replicas:"))
    };
    let facts = [cart(), db("db"), headless].concat();
    let call = r#"{"from": "shop/cart", "to": "db-1.db.shop:8080", "send": "tcp"}"#;
    for (service, status) in [("db", 0), ("other", 1)] {
        let change = db(service);
        let files = [("facts", facts.as_bytes()), ("calls", call.as_bytes()), ("change", change.as_bytes())];
        run(&files, "--facts facts --calls calls -f change").assert(status, &[]);
    }
}
