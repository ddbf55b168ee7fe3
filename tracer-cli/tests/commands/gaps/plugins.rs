//! The settings and the policies of network plugins in a mesh, with each command as a guard.

use super::analyze::{analyze, chart};
use super::{explain, impact, istio, shop, shop_with};
use crate::impact::shop::{mtls, namespace, object, run_command, service, workload};

const GUARD: &str = "--fail-on rejected";
const CAUSE: &str = "socket-load-balancing";

pub(super) fn cilium(data: &str) -> String {
    format!(
        "---\n{{apiVersion: v1, kind: ConfigMap, metadata: {{name: cilium-config, namespace: kube-system}}, data: {{{data}}}}}\n"
    )
}

fn felix(spec: &str) -> String {
    object("projectcalico.org/v3", "FelixConfiguration", "default", &format!("{{{spec}}}"))
}

pub(super) fn policy(app: &str, rules: &str) -> String {
    object(
        "cilium.io/v2",
        "CiliumNetworkPolicy",
        app,
        &format!("{{endpointSelector: {{matchLabels: {{app: {app}}}}}, {rules}}}"),
    )
}

fn http_rule(app: &str, rule: &str) -> String {
    policy(
        app,
        &format!("ingress: [{{toPorts: [{{ports: [{{port: http, protocol: TCP}}], rules: {{http: [{{{rule}}}]}}}}]}}]"),
    )
}

fn in_ambient_mode(facts: &str) -> String {
    facts.replace("istio-injection: enabled", "istio.io/dataplane-mode: ambient")
}

#[test]
fn names_the_setting_that_balances_in_connect() {
    for (setting, value) in [
        (cilium("kube-proxy-replacement: 'true', bpf-lb-sock: 'false'"), "bpf-lb-sock-hostns-only"),
        (cilium("kube-proxy-replacement: strict"), "bpf-lb-sock-hostns-only"),
        (cilium("bpf-lb-sock: 'True'"), "bpf-lb-sock-hostns-only"),
        (felix("bpfEnabled: true"), "bpfHostNetworkedNATWithoutCTLB"),
    ] {
        let answer = explain(&(shop() + &setting), GUARD);
        answer.assert(1, &["plaintext-to-strict", CAUSE, value]);
        assert!(!answer.out.contains("kubectl"), "{}", answer.out);
        impact(&shop(), &setting, "").assert(1, &["breaks", value]);
        analyze(&(chart("http://web:80") + &setting), "--facts mesh.yaml").assert(1, &[CAUSE, value]);
    }
    for setting in [
        cilium("kube-proxy-replacement: 'true', bpf-lb-sock-hostns-only: 'true'"),
        cilium("kube-proxy-replacement: 'false', cni-exclusive: 'true', enable-bpf-masquerade: 'true'"),
        felix("bpfEnabled: true, bpfConnectTimeLoadBalancing: Disabled"),
        felix("bpfConnectTimeLoadBalancing: TCP"),
    ] {
        explain(&(shop() + &setting), GUARD).assert(0, &["MESH-ROUTED"]);
        impact(&shop(), &setting, "").assert(0, &["none"]);
    }
    explain(&(shop() + &cilium("bpf-lb-sock: sometimes")), GUARD).assert(1, &["gap (unread-value)", "bpf-lb-sock"]);
}

#[test]
fn blames_the_plugin_only_for_what_it_changes() {
    let balancer = cilium("bpf-lb-sock: 'true'");
    let (permissive, closed) =
        (shop().replace("STRICT", "PERMISSIVE"), shop_with("{outboundTrafficPolicy: {mode: REGISTRY_ONLY}}"));
    let only = |account| {
        let rules = format!("rules: [{{from: [{{source: {{principals: [cluster.local/ns/shop/sa/{account}]}}}}]}}]");
        istio("AuthorizationPolicy", "web", &format!("{{selector: {{matchLabels: {{app: web}}}}, {rules}}}"))
    };
    let waypoint = "{gatewayClassName: istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE}]}";
    let behind_waypoint = in_ambient_mode(&shop()).replace("mode: ambient", "mode: ambient, istio.io/use-waypoint: wp")
        + &object("gateway.networking.k8s.io/v1", "Gateway", "wp", waypoint);
    let without_pods = shop().replace(&workload("Deployment", "web", "web"), "");
    let to_stock = istio("VirtualService", "web", "{hosts: [web], http: [{route: [{destination: {host: stock}}]}]}");
    for (facts, reason, is_blamed) in [
        (permissive.clone(), "passthrough", true),
        (closed.clone(), "blackhole", true),
        (closed + &service("other", "10.96.0.9").replace("port: 80", "port: 8080"), "no-virtual-host", true),
        (permissive.clone() + &only("cart"), "authorization-denied", true),
        (permissive.clone() + &only("other"), "authorization-denied", false),
        (behind_waypoint + &only("wp"), "ambient-policy-denied", true),
        (without_pods.clone() + &to_stock, "refused", true),
        (without_pods, "refused", false),
        (shop().replace("8080", "80"), "MESH-ROUTED", false),
        (in_ambient_mode(&shop()), "ambient-hbone", false),
    ] {
        let answer = explain(&(facts + &balancer), "").out;
        assert!(answer.contains(reason) && answer.contains(CAUSE) == is_blamed, "{reason}: {answer}");
    }
    impact(&(permissive + &balancer), &mtls("STRICT"), "").assert(1, &["breaks", CAUSE]);
}

#[test]
fn ambient_mode_needs_further_settings() {
    let sidecars = chart("http://web:80") + &namespace("shop", "istio-injection: enabled");
    for key in ["cni-exclusive", "enable-bpf-masquerade"] {
        let (on, off, gap) =
            (cilium(&format!("{key}: 'true'")), cilium(&format!("{key}: 'false'")), ["gap (network-plugin)", key]);
        analyze(&(in_ambient_mode(&sidecars) + &on), "").assert(1, &gap);
        analyze(&(in_ambient_mode(&sidecars) + &off), "").assert(0, &[]);
        analyze(&(sidecars.clone() + &on), "").assert(0, &[]);
        impact(&(shop() + &on), &mtls("STRICT"), "--ambient shop").assert(1, &gap);
        impact(&(in_ambient_mode(&shop()) + &off), &on, "").assert(1, &gap);
        impact(&(in_ambient_mode(&shop()) + &on), &off, "").assert(0, &[]);
    }
}

#[test]
fn a_loss_of_mutual_tls_or_of_a_waypoint_names_the_balancer() {
    let (on, off) = (cilium("bpf-lb-sock: 'true'"), cilium(""));
    let permissive = chart("http://web:80") + &namespace("shop", "istio-injection: enabled") + &mtls("PERMISSIVE");
    analyze(&(permissive.clone() + &on), "").assert(1, &["gap (network-plugin)", "lose mutual TLS", "0 hints"]);
    analyze(&(permissive + &off), "").assert(0, &[]);
    let route =
        istio("VirtualService", "web", "{hosts: [web], http: [{timeout: 3s, route: [{destination: {host: web}}]}]}");
    for (setting, words) in [(&on, "Calls skip the waypoint"), (&off, "The waypoint below keeps it")] {
        let facts = shop() + &route + setting;
        run_command(
            &[("facts.yaml", facts.as_bytes()), ("seen", b"")],
            "impact --facts facts.yaml --journal seen --ambient shop",
        )
        .assert(1, &[words]);
    }
}

#[test]
fn cilium_drops_the_probes_of_ambient_pods_without_a_rule_for_them() {
    const GAP: &str = "Cilium drops any probes of shop/web";
    let (ambient, closed) = (in_ambient_mode(&shop()), policy("web", "ingress: [{fromEntities: [cluster]}]"));
    let open = policy("web", "ingress: [{fromEntities: [cluster]}, {fromCIDR: [169.254.7.127/32]}]");
    impact(&ambient, &closed, "").assert(1, &[GAP]);
    impact(&ambient, &open, "").assert(0, &[]);
    impact(&(ambient + &closed), &mtls("PERMISSIVE"), "").assert(0, &[]);
    impact(&shop(), &closed, "").assert(0, &[]);
    impact(&(shop() + &closed), &mtls("STRICT"), "--ambient shop").assert(1, &[GAP]);
    let probed = workload("Deployment", "web", "web")
        .replace("image: app,", "image: app, readinessProbe: {tcpSocket: {port: 8080}},");
    let chart = probed + &namespace("shop", "istio.io/dataplane-mode: ambient");
    analyze(&(chart.clone() + &closed), "").assert(0, &["probe-address"]);
    analyze(&(chart + &open), "").assert(0, &["0 hints"]);
}

#[test]
fn a_global_service_may_have_backends_elsewhere() {
    let local = shop().replace(&workload("Deployment", "web", "web"), "").replace("istio-injection: enabled", "");
    let global =
        |facts: &str| facts.replace("{name: web, ", "{name: web, annotations: {service.cilium.io/global: 'true'}, ");
    explain(&global(&local), GUARD).assert(1, &["service.cilium.io/global", "another cluster"]);
    assert!(!explain(&local, GUARD).out.contains("another cluster"));
    explain(&global(&shop()), GUARD).assert(0, &["MESH-ROUTED"]);
    let (own, plain) = (service("web", "10.96.0.7"), shop().replace("istio-injection: enabled", ""));
    impact(&global(&local), &global(&own).replace("'true'", "'false'"), "")
        .assert(1, &["global] in Service shop/web may change"]);
    let to_pods = policy("cart", "egress: [{toEndpoints: [{}]}, {toPorts: [{ports: [{port: '53'}]}]}]");
    let numbered = |facts: &str| facts.replace("targetPort: http", "targetPort: 8080");
    impact(&numbered(&global(&plain)), &to_pods, "").assert(1, &["may not be admitted"]);
    impact(&numbered(&plain), &to_pods, "").assert(0, &[]);
    impact(&global(&plain), &global(&own), "").assert(0, &[]);
}

#[test]
fn a_rule_on_http_breaks_mutual_tls_and_is_a_gap_for_plaintext() {
    let plain = shop().replace("istio-injection: enabled", "");
    explain(&(shop() + &http_rule("web", "")), GUARD).assert(1, &["policy-http-rule", "CiliumNetworkPolicy shop/web"]);
    explain(&(shop() + &http_rule("stock", "")), GUARD).assert(0, &[]);
    explain(&(plain.clone() + &http_rule("web", "")), GUARD).assert(0, &[]);
    let guarded = plain + &http_rule("web", "path: /a");
    explain(&guarded, GUARD).assert(1, &["gap (network-policy)", "rules.http"]);
    impact(&guarded, &http_rule("web", "path: /b"), "").assert(1, &["gap (network-policy)"]);
    impact(&guarded, &(http_rule("web", "path: /a") + &http_rule("stock", "path: /b")), "").assert(0, &[]);
}

#[test]
fn a_rule_on_dns_is_a_gap_for_other_names() {
    for (pattern, status) in [
        ("*", 0),
        ("*.*.svc.cluster.local", 0),
        ("**.local", 0),
        ("*.cluster.local", 1),
        ("*.shop.svc.cluster.local", 1),
    ] {
        let dns = format!("{{ports: [{{port: '53'}}], rules: {{dns: [{{matchPattern: '{pattern}'}}]}}}}");
        let rules = format!("egress: [{{toPorts: [{dns}, {{ports: [{{port: '8080'}}, {{port: '15012'}}]}}]}}]");
        explain(&(shop() + &policy("cart", &rules)), GUARD)
            .assert(status, if status == 0 { &[] } else { &["rules.dns"] });
    }
}

#[test]
fn domain_names_may_filter_the_other_look_ups_although_another_rule_admits_them() {
    let enabled = cilium("enable-k8s-cluster-network-policy: 'true'");
    let open = object("networking.k8s.io/v1", "NetworkPolicy", "out", "{egress: [{}], policyTypes: [Egress]}");
    for (plugin, name, status) in
        [(&enabled[..], "a.example", 1), (&enabled, "*.cluster.local", 0), ("", "a.example", 0)]
    {
        let rule = format!("{{action: Accept, to: [{{domainNames: ['{name}']}}]}}");
        let spec = format!("{{tier: Admin, priority: 1, subject: {{namespaces: {{}}}}, egress: [{rule}]}}");
        let names = object("policy.networking.k8s.io/v1alpha2", "ClusterNetworkPolicy", "names", &spec);
        explain(&(shop() + plugin + &open + &names), GUARD)
            .assert(status, if status == 0 { &[] } else { &["has domainNames", "web.shop"] });
    }
}

#[test]
fn the_names_of_one_filter_do_not_open_another() {
    let names = |tier, name| {
        let rule = format!("{{action: Accept, to: [{{domainNames: ['{name}']}}]}}");
        let spec = format!("{{tier: {tier}, priority: 1, subject: {{namespaces: {{}}}}, egress: [{rule}]}}");
        object("policy.networking.k8s.io/v1alpha2", "ClusterNetworkPolicy", "names", &spec)
    };
    let filter = |pattern| {
        let dns = format!("{{ports: [{{port: '53'}}], rules: {{dns: [{{matchPattern: '{pattern}'}}]}}}}");
        policy("cart", &format!("egress: [{{toPorts: [{dns}, {{ports: [{{port: '8080'}}, {{port: '15012'}}]}}]}}]"))
    };
    let enabled = "enable-k8s-cluster-network-policy: 'true'";
    for (settings, policies, status) in [
        (enabled, names("Admin", "a.example") + &filter("**.local"), 1),
        (enabled, names("Baseline", "*.cluster.local") + &filter("a.example"), 1),
        ("", names("Admin", "*.cluster.local") + &filter("a.example"), 1),
        ("", names("Admin", "a.example") + &filter("**.local"), 0),
    ] {
        explain(&(shop() + &cilium(settings) + &policies), GUARD)
            .assert(status, if status == 0 { &[] } else { &["may refuse the look-up"] });
    }
}

#[test]
fn an_ingress_policy_cuts_the_dns_on_its_target_port_also_behind_a_cache() {
    let in_system = |object: String| object.replace("namespace: shop", "namespace: kube-system");
    let labelled = |name| in_system(workload("Deployment", name, name).replace("{app: ", "{k8s-app: "));
    let ports = "ports: [{name: dns, port: 53, protocol: UDP, targetPort: 1053}]";
    let dns = object(
        "v1",
        "Service",
        "kube-dns",
        &format!("{{clusterIP: 10.96.0.10, selector: {{k8s-app: kube-dns}}, {ports}}}"),
    );
    let facts = shop() + &namespace("kube-system", "") + &labelled("kube-dns") + &in_system(dns);
    let cache = labelled("node-local-dns").replace("serviceAccountName", "hostNetwork: true, serviceAccountName");
    for (more, port, status) in [("", 1053, 0), ("", 53, 1), (&cache, 1053, 0), (&cache, 53, 1)] {
        let rules = format!("{{ingress: [{{ports: [{{port: {port}, protocol: UDP}}]}}]}}");
        let policy = in_system(object("networking.k8s.io/v1", "NetworkPolicy", "in", &rules));
        impact(&(facts.clone() + more), &policy, "").assert(status, if status == 0 { &[] } else { &["UDP port 1053"] });
    }
}

#[test]
fn a_manifest_replaces_the_policy_that_calico_has_stored() {
    let spec =
        |app| format!("{{types: [Ingress], ingress: [{{action: Allow, source: {{selector: app == '{app}'}}}}]}}");
    let facts = shop() + &object("crd.projectcalico.org/v1", "NetworkPolicy", "default.in", &spec("cart"));
    let change = |app| impact(&facts, &object("projectcalico.org/v3", "NetworkPolicy", "in", &spec(app)), "");
    change("cart").assert(0, &["none"]);
    change("stock").assert(1, &["breaks", "shop/default.in"]);
}

#[test]
fn a_new_render_fails_if_it_admits_less_than_the_old() {
    let from = |app| format!("{{fromEndpoints: [{{matchLabels: {{app: {app}}}}}]}}");
    let (cart, audit, job) = (from("cart"), from("audit"), from("job"));
    let render = |rules: &str| chart("http://web:80") + &policy("web", rules);
    let old = render(&format!("ingress: [{cart}, {audit}]"));
    for (rules, status) in [
        (format!("ingress: [{job}, {audit}, {cart}]"), 0),
        (format!("ingress: [{audit}]"), 1),
        (format!("ingress: [{cart}]"), 1),
        (format!("ingress: [{cart}, {audit}], ingressDeny: [{audit}]"), 1),
    ] {
        run_command(
            &[("old.yaml", old.as_bytes()), ("new.yaml", render(&rules).as_bytes())],
            "impact --base old.yaml -f new.yaml",
        )
        .assert(status, &[]);
    }
}

pub(super) fn calico(kind: &str, name: &str, spec: &str) -> String {
    object("projectcalico.org/v3", kind, name, &format!("{{{spec}}}"))
}

#[test]
fn a_new_render_is_compared_in_the_parts_that_no_call_touches() {
    let names = |names| policy("web", &format!("egress: [{{toEntities: [cluster]}}, {{toFQDNs: [{names}]}}]"));
    let from_cart = "selector: app == 'web', ingress: [{action: Allow, source: {selector: app == 'cart'}}]";
    let tier = |action| {
        calico("Tier", "t", &format!("order: 1, defaultAction: {action}"))
            + &calico("NetworkPolicy", "t.web", &format!("tier: t, {from_cart}"))
    };
    let ports = |ports| {
        object("networking.k8s.io/v1", "NetworkPolicy", "in", &format!("{{ingress: [{{ports: [{ports}]}}]}}"))
            + &calico("GlobalNetworkPolicy", "last", "ingress: [{action: Deny}]")
    };
    let above_baseline = |apps| {
        let from = format!("{{podSelector: {{matchExpressions: [{{key: app, operator: In, values: [{apps}]}}]}}}}");
        let all = "{subject: {namespaces: {}}, ingress: [{action: Allow, from: [{namespaces: {}}]}]}";
        object("networking.k8s.io/v1", "NetworkPolicy", "in", &format!("{{ingress: [{{from: [{from}]}}]}}"))
            + &object("policy.networking.k8s.io/v1alpha1", "BaselineAdminNetworkPolicy", "default", all)
    };
    let beside_denial = |name, order| {
        object("networking.k8s.io/v1", "NetworkPolicy", name, "{ingress: [{from: [{podSelector: {}}]}]}")
            + &calico(
                "NetworkPolicy",
                "m",
                &format!("order: {order}, ingress: [{{action: Deny, source: {{selector: has(a)}}}}]"),
            )
    };
    let of_nodes = object("cilium.io/v2", "CiliumClusterwideNetworkPolicy", "n", "{nodeSelector: {}, ingress: [{}]}");
    let refusable = |more| {
        cluster_policy("generation: 1", "Deny", TO_NODES).replace("namespaces: {}", "namespaces: {matchLabels: {a: b}}")
            + &cilium(&format!("{CLUSTER_POLICIES}, {more}"))
    };
    for (old, new, status) in [
        (refusable(""), refusable("enable-node-selector-labels: 'true'"), 1),
        (refusable(""), refusable("").replace(TO_NODES, ""), 1),
        (refusable(""), refusable("enable-l7-proxy: 'true'"), 0),
        (refusable(""), cilium(CLUSTER_POLICIES), 0),
        (policy("web", "ingress: []"), policy("web", "ingress: 5").replace("app: web", "app: other"), 1),
        (names("{matchName: a.example}"), names("{matchName: b.example}"), 1),
        (names("{matchName: a.example}"), names("{matchName: b.example}, {matchName: a.example}"), 0),
        (above_baseline("cart, audit"), above_baseline("cart"), 1),
        (above_baseline("cart"), above_baseline("cart").replace("name: in", "name: renamed"), 0),
        (beside_denial("a", 1000), beside_denial("z", 1000), 1),
        (beside_denial("a", 2000), beside_denial("z", 2000), 0),
        (tier("Pass"), tier("Deny"), 1),
        (ports("{port: 8080}"), ports("{port: 8080}, {port: 9090}"), 0),
        (String::new(), of_nodes.clone(), 1),
        (of_nodes.clone(), of_nodes + &workload("Deployment", "stock", "stock"), 0),
    ] {
        let [old, new] = [old, new].map(|objects| chart("http://web:80") + &objects);
        run_command(
            &[("old.yaml", old.as_bytes()), ("new.yaml", new.as_bytes())],
            "impact --base old.yaml -f new.yaml",
        )
        .assert(status, &[]);
    }
}

#[test]
fn an_uncertain_rule_hides_no_cut_from_dns() {
    let egress = |rules: &str| chart("http://web:80") + &calico("NetworkPolicy", "out", &format!("egress: [{rules}]"));
    let to_web = "{action: Allow, protocol: TCP, destination: {ports: [8080, 15012]}}";
    for peer in [
        "nets: [203.0.113.0/24]",
        "nets: [10.20.0.0/16]",
        "namespaceSelector: global()",
        "serviceAccounts: {selector: has(a)}, namespaceSelector: all()",
    ] {
        analyze(&egress(&format!("{to_web}, {{action: Allow, destination: {{{peer}}}}}")), "").assert(1, &["DNS"]);
    }
    for peer in ["nets: [169.254.169.254/32]", "namespaceSelector: global()"] {
        analyze(&egress(&format!("{{action: Deny, destination: {{{peer}}}}}, {{action: Allow}}")), "").assert(0, &[]);
    }
}

/// Returns a ClusterNetworkPolicy for the ingress of web, which Cilium refuses by default if it has `nodes`.
fn cluster_policy(metadata: &str, action: &str, egress: &str) -> String {
    let subject = "{pods: {namespaceSelector: {}, podSelector: {matchLabels: {app: web}}}}";
    let ingress = format!("[{{action: {action}, from: [{{namespaces: {{}}}}]}}]");
    let spec = format!("{{tier: Admin, priority: 1, subject: {subject}, ingress: {ingress}, egress: [{egress}]}}");
    object("policy.networking.k8s.io/v1alpha2", "ClusterNetworkPolicy", "a", &spec).replace("namespace: shop", metadata)
}

const TO_NODES: &str = "{action: Accept, to: [{nodes: {}}]}";
const CLUSTER_POLICIES: &str = "enable-k8s-cluster-network-policy: 'true'";

#[test]
fn the_generation_of_a_manifest_says_nothing_about_earlier_versions() {
    let facts = shop() + &cilium(CLUSTER_POLICIES);
    // Cilium refuses the edit of an exported policy, and keeps the denial.
    let edited = cluster_policy("generation: 1", "Accept", TO_NODES);
    let denying = facts.clone() + &cluster_policy("generation: 1", "Deny", "");
    impact(&denying, &edited, "").assert(1, &["keeps any earlier version"]);
    impact(&denying, &edited.replace("app: web", "app: other"), "").assert(1, &["is not simulated"]);
    let refused = facts + &cluster_policy("generation: 1", "Deny", TO_NODES);
    impact(&refused, &cluster_policy("", "Deny", TO_NODES), "")
        .assert(0, &["mesh-routed service-vip -> mesh-routed service-vip"]);
    let setting = cilium(&format!("{CLUSTER_POLICIES}, enable-node-selector-labels: 'true'"));
    impact(&refused, &setting, "").assert(1, &["breaks"]);
}

#[test]
fn a_refused_edit_is_a_gap_in_every_guard() {
    let (denying, moved) = (cluster_policy("generation: 1", "Deny", ""), |egress| {
        cluster_policy("generation: 1", "Deny", egress).replace("app: web", "app: other")
    });
    let (plain, selecting) =
        (cilium(CLUSTER_POLICIES), cilium(&format!("{CLUSTER_POLICIES}, enable-node-selector-labels: 'true'")));
    for (settings, status, says) in [(&plain, 1, &["is not simulated"][..]), (&selecting, 0, &[])] {
        let facts = shop() + &plain + &denying;
        for change in [moved(TO_NODES) + settings, settings.clone() + &moved(TO_NODES)] {
            impact(&facts, &change, "").assert(status, says);
        }
        let old = chart("http://web:80") + settings + &denying;
        let new = chart("http://web:80") + settings + &moved(TO_NODES);
        let files = [("facts.yaml", facts.as_bytes()), ("old.yaml", old.as_bytes()), ("new.yaml", new.as_bytes())];
        for command in ["analyze --facts facts.yaml -f new.yaml", "impact --base old.yaml -f new.yaml"] {
            run_command(&files, command).assert(status, says);
        }
    }
}

#[test]
fn a_refused_policy_of_a_render_is_no_certain_break() {
    let closed = object("networking.k8s.io/v1", "NetworkPolicy", "closed", "{podSelector: {matchLabels: {app: web}}}");
    let accepting = |egress| cluster_policy("generation: 1", "Accept", egress) + &closed;
    for (old, new) in
        [(String::new(), policy("web", "egress: [{toNodes: [{}]}]")), (accepting(""), accepting(TO_NODES))]
    {
        let [old, new] = [old, new].map(|objects| chart("http://web:80") + &cilium(CLUSTER_POLICIES) + &objects);
        let files = [("old.yaml", old.as_bytes()), ("new.yaml", new.as_bytes())];
        let answer = run_command(&files, "impact --base old.yaml -f new.yaml");
        answer.assert(1, &["Cilium refuses"]);
        assert!(!answer.out.lines().any(|line| line.trim_start().starts_with("breaks")), "{}", answer.out);
    }
}

#[test]
fn an_invalid_edit_of_a_kind_that_cilium_ignores_is_no_gap() {
    for (setting, status) in [("enable-policy: never", 0), ("", 1)] {
        let [old, new] = ["", ", x: 1"].map(|field| {
            chart("http://web:80") + &cilium(setting) + &policy("none", &format!("ingress: [{{}}]{field}"))
        });
        let files = [("old.yaml", old.as_bytes()), ("new.yaml", new.as_bytes())];
        run_command(&files, "impact --base old.yaml -f new.yaml").assert(status, &[]);
    }
}
