//! Edits of a NetworkPolicy, where uncertain rules leave the call undetermined before and after.

use super::plugins::{calico, cilium, policy};
use super::{impact, shop};
use crate::impact::shop::{object, service, workload};

fn admitting(apps: &str) -> String {
    let from = format!("[{{podSelector: {{matchExpressions: [{{key: app, operator: In, values: [{apps}]}}]}}}}]");
    let spec = format!("{{podSelector: {{matchLabels: {{app: web}}}}, ingress: [{{from: {from}}}]}}");
    object("networking.k8s.io/v1", "NetworkPolicy", "in", &spec)
}

#[test]
fn unknown_rules_hide_no_cut_by_a_network_policy() {
    for unknown in [policy("web", "egress: [{toNodes: [{}]}]"), policy("web", "ingress: 5")] {
        for (old, new, effect) in [
            (admitting("cart"), admitting("other"), "unknown"),
            (String::new(), admitting("other"), "unknown"),
            (admitting("cart"), admitting("cart, other"), "none"),
            (admitting("other"), admitting("cart"), "none"),
        ] {
            let answer = impact(&(shop() + &cilium("") + &unknown + &old), &new, "");
            assert!(answer.out.starts_with(effect), "{old}{new}{}", answer.out);
        }
    }
    // The call never reaches the NetworkPolicy.
    let rules = "[{action: Deny, source: {serviceAccounts: {selector: has(a)}}}, {action: Allow}]";
    let first = calico("NetworkPolicy", "first", &format!("order: 10, selector: app == 'web', ingress: {rules}"));
    impact(&(shop() + &first + &admitting("cart")), &admitting("other"), "").assert(0, &["undetermined"]);
    // The range may hold the client's address, which is unknown.
    let by_range = admitting("other").replace("from: [", "from: [{ipBlock: {cidr: 0.0.0.0/0}}, ");
    let may_admit = first.replace(", {action: Allow}", "").replace("Deny", "Allow");
    impact(&(shop() + &may_admit + &by_range), &admitting("other"), "").assert(1, &["unknown"]);
}

#[test]
fn a_new_way_to_a_denial_is_a_gap_beside_uncertain_rules() {
    let rule = |action, label| format!("{{action: {action}, source: {{serviceAccounts: {{selector: has({label})}}}}}}");
    let (deny, deny_other, pass) = (rule("Deny", "a"), rule("Deny", "b"), rule("Pass", "c"));
    let of_web = |name, place, rules: String| {
        calico("NetworkPolicy", name, &format!("{place}, selector: app == 'web', ingress: [{rules}]"))
    };
    let first = of_web("first", "order: 10", deny.clone());
    let tier = |name, order| object("projectcalico.org/v3", "Tier", name, &format!("{{order: {order}}}"));
    let passing = of_web("first", "order: 10", format!("{deny}, {pass}"));
    for others in [
        passing.clone(),
        tier("t", 1) + &of_web("t.first", "tier: t, order: 10", format!("{deny}, {pass}, {{action: Allow}}")),
        first.clone() + &of_web("last", "order: 2000", format!("{deny_other}, {{action: Allow}}")),
        of_web("unread", "order: 2000", "5".into()) + &of_web("last", "order: 3000", "{action: Allow}".into()),
        passing
            + &of_web("last", "order: 2000", "{action: Pass}".into())
            + &tier("t", 2_000_000)
            + &of_web("t.late", "tier: t, order: 10", format!("{deny_other}, {{action: Allow}}")),
    ] {
        for (old, new, effect) in
            [("cart", "other", "unknown"), ("cart", "cart, other", "none"), ("other", "cart", "none")]
        {
            let answer = impact(&(shop() + &others + &admitting(old)), &admitting(new), "");
            assert!(answer.out.starts_with(effect), "{others}{old} to {new}: {}", answer.out);
        }
    }
    // The Tier is not among the facts.
    let facts = shop() + &of_web("t.late", "tier: t, order: 10", "{action: Deny}".into()) + &admitting("cart");
    impact(&facts, &admitting("cart").replace("app: web", "app: stock"), "").assert(1, &["unknown"]);
    // A policy that may select the pod takes the place of one that surely does.
    let uncertain =
        of_web("first", "order: 10, serviceAccountSelector: has(a)", format!("{}, {deny_other}", rule("Allow", "c")));
    let moved = admitting("other").replace("app: web", "app: stock");
    impact(&(shop() + &uncertain + &admitting("other")), &moved, "").assert(0, &[]);
    // A policy of Cilium admits the call, whatever its name is.
    let open = policy("web", "ingress: [{fromEndpoints: [{}]}]").replace("name: web", "name: z");
    let facts = shop() + &cilium("") + &policy("web", "egress: [{toNodes: [{}]}]") + &open + &admitting("cart");
    impact(&facts, &admitting("other"), "").assert(0, &[]);
}

#[test]
fn an_uncertain_peer_may_grow_but_not_shrink() {
    let from = |peers: &str| admitting("other").replace("from: [", &format!("from: [{peers}, "));
    let block = |cidr, except| format!("{{ipBlock: {{cidr: {cidr}, except: [{except}]}}}}");
    let all = block("10.0.0.0/8", "");
    let selecting = |apps, team| {
        let pods = format!("{{matchExpressions: [{{key: app, operator: In, values: [{apps}]}}]}}");
        format!("{{podSelector: {pods}, namespaceSelector: {{matchLabels: {{team: {team}}}}}}}")
    };
    // The facts have neither the client's address nor the labels of its Namespace.
    let facts =
        workload("Deployment", "cart", "cart") + &workload("Deployment", "web", "web") + &service("web", "10.96.0.7");
    for (old, new, status) in [
        (all.clone(), block("10.1.0.0/16", ""), 1),
        (all.clone(), block("10.0.0.0/8", "10.2.0.0/16"), 1),
        (all.clone(), format!("{}, {all}", block("172.16.0.0/12", "")), 0),
        (block("10.1.0.0/16", ""), block("10.0.0.0/8", "10.2.0.0/16"), 0),
        (block("10.0.0.0/8", "10.2.0.0/16"), block("10.0.0.0/8", "10.2.1.0/24"), 0),
        (selecting("cart", "a"), selecting("cart", "b"), 1),
        (selecting("cart", "a"), selecting("cart, audit", "a"), 0),
    ] {
        impact(&(facts.clone() + &from(&old)), &from(&new), "").assert(status, &["undetermined -> undetermined"]);
    }
}

#[test]
fn a_replica_that_may_be_denied_hides_no_cut_of_another() {
    let pod = |name, app, ip| {
        let metadata = format!("{{name: {name}, namespace: shop, labels: {{app: {app}}}}}");
        let spec = "{nodeName: n, containers: [{name: c, ports: [{name: http, containerPort: 8080}]}]}";
        let status = format!("{{phase: Running, podIP: {ip}, conditions: [{{type: Ready, status: 'True'}}]}}");
        format!("---\n{{apiVersion: v1, kind: Pod, metadata: {metadata}, spec: {spec}, status: {status}}}\n")
    };
    let egress = |cidr| {
        let rules = format!(
            "[{{ports: [{{port: 53, protocol: UDP}}, {{port: 53}}]}}, {{to: [{{ipBlock: {{cidr: {cidr}}}}}]}}]"
        );
        let spec = format!("{{podSelector: {{matchLabels: {{app: cart}}}}, policyTypes: [Egress], egress: {rules}}}");
        object("networking.k8s.io/v1", "NetworkPolicy", "out", &spec)
    };
    let rules = "[{action: Allow, destination: {serviceAccounts: {selector: has(a)}}}]";
    let facts = workload("Deployment", "cart", "cart")
        + &pod("web-0", "web", "10.0.1.5")
        + &pod("web-1", "web", "10.0.2.5")
        + &service("web", "10.96.0.7")
        + &calico("NetworkPolicy", "first", &format!("order: 10, selector: app == 'cart', egress: {rules}"))
        + &egress("10.0.1.0/24");
    for (cidr, status) in [("10.9.0.0/24", 1), ("10.0.1.0/25", 0), ("10.0.0.0/16", 0)] {
        impact(&facts, &egress(cidr), "").assert(status, &["undetermined -> undetermined"]);
    }
}
