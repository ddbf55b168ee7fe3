//! The settings and the policies of network plugins in a mesh, with each command as a guard.

use super::analyze::{analyze, chart};
use super::{explain, impact, istio, shop, shop_with};
use crate::impact::shop::{mtls, namespace, object, run_command, service, workload};

const GUARD: &str = "--fail-on rejected";
const CAUSE: &str = "socket-load-balancing";

fn cilium(data: &str) -> String {
    format!(
        "---\n{{apiVersion: v1, kind: ConfigMap, metadata: {{name: cilium-config, namespace: kube-system}}, data: {{{data}}}}}\n"
    )
}

fn felix(spec: &str) -> String {
    object("projectcalico.org/v3", "FelixConfiguration", "default", &format!("{{{spec}}}"))
}

fn policy(app: &str, rules: &str) -> String {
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
fn a_global_service_may_have_backends_elsewhere() {
    let local = shop().replace(&workload("Deployment", "web", "web"), "").replace("istio-injection: enabled", "");
    let global =
        |facts: &str| facts.replace("{name: web, ", "{name: web, annotations: {service.cilium.io/global: 'true'}, ");
    explain(&global(&local), GUARD).assert(1, &["service.cilium.io/global", "another cluster"]);
    assert!(!explain(&local, GUARD).out.contains("another cluster"));
    explain(&global(&shop()), GUARD).assert(0, &["MESH-ROUTED"]);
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

fn calico(kind: &str, name: &str, spec: &str) -> String {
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
    let of_nodes = object("cilium.io/v2", "CiliumClusterwideNetworkPolicy", "n", "{nodeSelector: {}, ingress: [{}]}");
    for (old, new, status) in [
        (names("{matchName: a.example}"), names("{matchName: b.example}"), 1),
        (names("{matchName: a.example}"), names("{matchName: b.example}, {matchName: a.example}"), 0),
        (above_baseline("cart, audit"), above_baseline("cart"), 1),
        (above_baseline("cart"), above_baseline("cart").replace("name: in", "name: renamed"), 0),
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
