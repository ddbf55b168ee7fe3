//! The scrapes and alerts of Prometheus, and the fixes that keep the protection.

use crate::manifests::{analyze, apply_patches, config, errors, headless, object, service, workload, yaml};
use serde_json::Value;

fn server(name: &str) -> [Value; 2] {
    let ports = "ports: [{name: http, containerPort: 8080}, {name: metrics, containerPort: 9102}]";
    [
        workload(name, 1, &format!("image: {name}, {ports}")),
        service(name, "{name: http, port: 8080}, {name: http-metrics, port: 9102}"),
    ]
}

fn monitor(kind: &str, endpoints: &str) -> Value {
    let field = if kind == "PodMonitor" { "podMetricsEndpoints" } else { "endpoints" };
    object("monitoring.coreos.com/v1", kind, "all", &format!("{{selector: {{}}, {field}: [{endpoints}]}}"))
}

/// Checks that the patches repair all errors, and returns them.
fn repair(objects: &[Value]) -> String {
    let (before, after) = (analyze(objects), analyze(&apply_patches(objects)));
    assert!(before.errors > 0 && after.errors == 0, "{before:#?}\n{after:#?}");
    before.findings[..before.errors].iter().flat_map(|own| &own.changes).map(|own| &*own.patch).collect()
}

#[test]
fn one_monitor_of_twenty_workloads_gets_merged_metrics() {
    let mut objects: Vec<Value> = (0..20).flat_map(|at| server(&format!("w{at}"))).collect();
    objects.push(monitor("ServiceMonitor", "{port: http-metrics, path: /own, interval: 5s}, {port: unused}"));
    let patches = repair(&objects);
    assert_eq!((analyze(&objects).errors, patches.matches("prometheus.io/path: /own").count()), (1, 20));
    assert!(
        patches.contains("port: unused") && patches.contains("interval: 5s") && !patches.contains("PERMISSIVE"),
        "{patches}"
    );
}

#[test]
fn annotated_pods_expose_nothing_new() {
    let [mut set, service] = server("web");
    set["spec"]["template"]["metadata"]["annotations"] =
        yaml("{prometheus.io/scrape: 'true', prometheus.io/port: '8080'}");
    let patches = repair(&[set, service, monitor("PodMonitor", "{port: http}")]);
    assert!(patches.contains(":15020") && !patches.contains("Lowers protection"), "{patches}");
}

#[test]
fn certificates_serve_where_a_sidecar_cannot_merge() {
    for endpoints in ["{port: http-metrics}, {port: http}", "{port: http, basicAuth: {}}"] {
        let patches = repair(&[&server("web")[..], &[monitor("ServiceMonitor", endpoints)]].concat());
        assert!(patches.contains("enableHttp2: false") && patches.contains("# Not simulated"), "{patches}");
        assert!(patches.contains("cert-chain.pem") && !patches.contains("PERMISSIVE"), "{patches}");
    }
}

#[test]
fn a_target_without_a_sidecar_keeps_its_scrape() {
    let [mut plain, service] = server("plain");
    plain["spec"]["template"]["metadata"]["labels"]["sidecar.istio.io/inject"] = "false".into();
    let answer =
        analyze(&[&server("web")[..], &[plain, service, monitor("ServiceMonitor", "{port: http-metrics}")]].concat());
    let objects: Vec<&str> = answer.findings[0].changes.iter().map(|own| &*own.object).collect();
    assert_eq!(objects, ["PeerAuthentication apps/web-port-mtls"]);
    assert!(
        answer.findings[0].remedy.contains("a pod has no sidecar") && answer.findings[0].remedy.contains("last resort")
    );
}

#[test]
fn plaintext_on_the_port_of_an_api_is_limited_or_announced() {
    let lowered = |protocol, endpoint| {
        let [set, _] = server("web");
        let answer = analyze(&[
            set,
            service("web", &format!("{{name: {protocol}, port: 8080}}")),
            monitor("PodMonitor", endpoint),
        ]);
        answer.findings[0].changes.iter().flat_map(|own| own.lowers_protection.clone()).collect::<String>()
    };
    let limited = lowered("http", "{port: http, path: /stats, basicAuth: {}}");
    assert!(limited.ends_with("but only for GET /stats."), "{limited}");
    assert!(lowered("https", "{port: http, scheme: https}").ends_with("also for any API on it."));
}

#[test]
fn a_network_policy_gets_the_merged_port_for_the_same_peers() {
    let rules = "[{ports: [{port: 8080}]}, {from: [{namespaceSelector: {}}], ports: [{port: metrics}]}]";
    let policy =
        object("networking.k8s.io/v1", "NetworkPolicy", "web", &format!("{{podSelector: {{}}, ingress: {rules}}}"));
    let objects = [&server("web")[..], &[policy, monitor("PodMonitor", "{port: metrics}")]].concat();
    assert!(!repair(&objects).contains("PERMISSIVE"));
    let patched = apply_patches(&objects);
    assert_eq!(
        patched.last().unwrap()["spec"]["ingress"],
        yaml("[{from: [{namespaceSelector: {}, podSelector: {}}], ports: [{protocol: TCP, port: 15020}]}]")
    );
    assert_eq!(analyze(&patched).hints, 0);
    assert!(analyze(&objects).findings[0].patched.is_some() && !repair(&objects).contains("Not simulated"));
}

#[test]
fn a_service_with_annotations_is_pointed_at_the_sidecar() {
    let [set, mut service] = server("web");
    service["metadata"]["annotations"] = yaml("{prometheus.io/scrape: 'true', prometheus.io/port: '9102'}");
    assert!(!repair(&[set, service]).contains("PERMISSIVE"));
}

fn prometheus(has_sidecar: bool, text: &str) -> Vec<Value> {
    let mut set = workload("prometheus", 1, "image: prom/prometheus");
    set["spec"]["template"]["metadata"]["labels"]["sidecar.istio.io/inject"] = has_sidecar.to_string().into();
    let mut target = server("web");
    target[0]["spec"]["template"]["spec"]["containers"][0]["volumeMounts"].take();
    [&[set, config(&[("prometheus.yml", text)])], &target[..1]].concat()
}

const DISCOVERY: &str = "kubernetes_sd_configs: [{role: pod}], relabel_configs: \
    [{source_labels: [__meta_kubernetes_pod_container_port_name], regex: http, action: keep}]";

#[test]
fn a_job_gets_rules_unless_its_scraper_has_a_sidecar() {
    let job = format!("scrape_configs: [{{job_name: pods, {DISCOVERY}}}]");
    assert!(repair(&prometheus(false, &job)).contains("apps;web-[0-9]+;(.+):8080"));
    assert!(repair(&prometheus(true, &job)).contains("clusterIP: None"));
}

#[test]
fn alerts_go_to_the_ips_of_pods() {
    let mut objects = prometheus(true, &format!("alerting: {{alertmanagers: [{{{DISCOVERY}}}]}}"));
    objects.push(headless("web", "{name: http, port: 8080}"));
    assert_eq!((errors(&objects), &*analyze(&objects).findings[0].check), ("prometheus>web:8080".to_owned(), "alerts"));
    assert!(repair(&objects).contains("appProtocol"));
}

#[test]
fn two_scrapes_of_one_port_get_the_same_remedy() {
    let [set, mut service] = server("web");
    service["metadata"]["annotations"] =
        yaml("{prometheus.io/scrape: 'true', prometheus.io/port: '9102', prometheus.io/path: vars}");
    let spec = "{podSelector: {}, ingress: [{ports: [{port: 8080}, {port: 9102}]}]}";
    let policy = object("networking.k8s.io/v1", "NetworkPolicy", "web", spec);
    let objects = [monitor("ServiceMonitor", "{port: http-metrics, path: vars}"), set, service, policy];
    let patches = repair(&objects);
    assert!(analyze(&objects).errors == 1 && !patches.contains("tlsConfig"), "{patches}");
    assert!(patches.contains("prometheus.io/path: /vars"), "{patches}");
}

#[test]
fn a_job_keeps_and_drops_targets_by_each_label_of_the_discovery() {
    let of_pods = [
        ("namespace", "apps"),
        ("pod_name", "web-0"),
        ("pod_ip", "[0-9.]+"),
        ("pod_phase", "Running"),
        ("pod_container_name", "main"),
        ("pod_container_port_name", "http"),
        ("pod_container_port_number", "8080"),
        ("pod_container_port_protocol", "TCP"),
        ("pod_label_app", "web"),
        ("pod_labelpresent_app", "true"),
        ("pod_labelpresent_other", ""),
        ("pod_annotation_example_com_team", "blue"),
        ("pod_annotationpresent_example_com_team", "true"),
        ("pod_annotation_app", ""),
    ];
    let of_services = [
        ("service_name", "all"),
        ("service_label_example_com_tier", "front"),
        ("service_labelpresent_example_com_tier", "true"),
        ("service_annotation_owner", "shop"),
        ("service_annotationpresent_owner", "true"),
        ("endpoint_port_name", "http-web"),
        ("endpointslice_port_name", "http-web"),
    ];
    let is_scraped = |role: &str, label: &str, value: &str, action: &str| {
        let rules =
            [("pod_container_port_number", "8080", "keep"), (label, value, action)].map(|(key, value, action)| {
                format!("{{source_labels: [__meta_kubernetes_{key}], regex: '{value}', action: {action}}}")
            });
        let job = format!("kubernetes_sd_configs: [{{role: {role}}}], relabel_configs: [{}]", rules.join(", "));
        let mut objects = prometheus(false, &format!("scrape_configs: [{{job_name: all, {job}}}]"));
        objects[2]["spec"]["template"]["metadata"]["annotations"] = yaml("{example.com/team: blue}");
        let mut front = service("all", "{name: http-web, port: 80, targetPort: 8080}");
        front["spec"]["selector"] = yaml("{app: web}");
        front["metadata"]["labels"] = yaml("{example.com/tier: front}");
        front["metadata"]["annotations"] = yaml("{owner: shop}");
        objects.push(front);
        !errors(&objects).is_empty()
    };
    let without_service = of_services.map(|(label, _)| (label, ""));
    for (role, own) in [("pod", without_service), ("endpoints", of_services)] {
        for (label, value) in of_pods.into_iter().chain(own) {
            let outcomes = ["keep", "drop"].map(|action| is_scraped(role, label, value, action));
            assert_eq!(outcomes, [true, false], "{label} in the role {role}");
        }
    }
}

#[test]
fn a_target_that_works_is_moved_with_the_others() {
    let spec = "{selector: {matchLabels: {app: open}}, mtls: {mode: PERMISSIVE}}";
    let open = object("security.istio.io/v1", "PeerAuthentication", "open", spec);
    let mut annotated = service("all", "{name: http-metrics, port: 9102}");
    annotated["metadata"]["annotations"] = yaml("{prometheus.io/scrape: 'true', prometheus.io/port: '9102'}");
    for source in [monitor("PodMonitor", "{port: metrics}"), annotated] {
        let objects = [&server("web")[..], &server("cart"), &server("open"), &[open.clone(), source]].concat();
        assert_eq!(repair(&objects).matches("prometheus.io/port: \"9102\"").count(), 3, "{}", repair(&objects));
    }
}

#[test]
fn the_merged_port_is_not_opened_to_a_denied_peer() {
    let admitted = "ingress: [{fromEndpoints: [{}], toPorts: [{ports: [{port: '8080'}]}]}]";
    let denied = "ingressDeny: [{fromEndpoints: [{matchLabels: {app: bad}}], toPorts: [{ports: [{port: '9102'}]}]}]";
    let spec = "{podSelector: {}, ingress: [{ports: [{port: 9102}]}]}";
    let policy = object("networking.k8s.io/v1", "NetworkPolicy", "web", spec);
    for (rules, is_opened) in [(admitted, true), (denied, false)] {
        let other =
            object("cilium.io/v2", "CiliumNetworkPolicy", "web", &format!("{{endpointSelector: {{}}, {rules}}}"));
        let objects = [&server("web")[..], &[policy.clone(), other, monitor("PodMonitor", "{port: metrics}")]].concat();
        let patches = repair(&objects);
        assert_eq!(patches.contains("port: 15020"), is_opened, "{patches}");
    }
}

#[test]
fn the_merged_port_is_opened_only_if_that_admits_a_known_scraper() {
    for (peer, is_opened) in [("prometheus", true), ("other", false)] {
        let rule = format!("{{from: [{{podSelector: {{matchLabels: {{app: {peer}}}}}}}], ports: [{{port: 9102}}]}}");
        let spec = format!("{{podSelector: {{matchLabels: {{app: cart}}}}, ingress: [{rule}]}}");
        let policy = object("networking.k8s.io/v1", "NetworkPolicy", "cart", &spec);
        let others = [policy, monitor("PodMonitor", "{port: metrics}")];
        let answer = analyze(&[&prometheus(false, "{}")[..], &server("cart"), &others].concat());
        let mut changes = answer.findings.iter().flat_map(|own| &own.changes);
        assert_eq!(changes.any(|own| own.patch.contains("port: 15020")), is_opened, "{answer:#?}");
    }
}
