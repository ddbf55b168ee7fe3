//! The policies of Cilium, of Calico and of `policy.networking.k8s.io`. The expected values are model-labelled.

use super::{DB, DENIED, DENY_INGRESS, apply_fix, ask, object, pod, policy, shop};
use Expected::{Admits, Denies, Open};

const WEB: &str = "shop/web";
const JOB: &str = "infra/job";
const WORLD: &str = "93.184.216.34:443";

/// A decision, with a text that the answer must have.
#[derive(Clone, Copy, Debug)]
enum Expected {
    Admits,
    Denies(&'static str),
    Open(&'static str),
}

#[track_caller]
fn check(objects: &str, from: &str, to: &str, expected: Expected) {
    let base = [
        object("v1", "Namespace", "infra, labels: {team: ops}", ""),
        pod(
            "shop/audit",
            "10.0.1.4",
            "app: audit, pod-template-hash: a",
            "",
            "nodeName: n1, serviceAccountName: auditor",
        ),
        object("v1", "Service", "shop/db", "spec: {clusterIP: 10.96.0.2, selector: {app: db}, ports: [{port: 5432}]}"),
    ];
    let answer = ask(&shop(&[base.concat(), objects.to_owned()]), from, to);
    let (may_deny, text) = (answer["candidates"].to_string().contains(DENIED), answer.to_string());
    let is_right = match expected {
        Admits => answer["class"] != "rejected" && !may_deny && !text.contains("\"network-policy\""),
        Denies(named) => answer["reason"] == DENIED && text.contains(named),
        Open(named) => may_deny && text.contains(named),
    };
    assert!(is_right, "{from} to {to} is not {expected:?}:\n{objects}\n{answer}");
}

fn cilium(rules: &str) -> String {
    object("cilium.io/v2", "CiliumNetworkPolicy", "shop/c", &format!("spec: {{endpointSelector: {{}}, {rules}}}"))
}

fn config(data: &str) -> String {
    object("v1", "ConfigMap", "kube-system/cilium-config", &format!("data: {{{data}}}"))
}

fn calico(name: &str, spec: &str) -> String {
    let kind = if name.contains('/') { "NetworkPolicy" } else { "GlobalNetworkPolicy" };
    object("projectcalico.org/v3", kind, name, &format!("spec: {{{spec}}}"))
}

fn admin(kind: &str, name: &str, rank: &str, rule: &str) -> String {
    let spec =
        format!("spec: {{subject: {{namespaces: {{}}}}, ingress: [{{from: [{{namespaces: {{}}}}], {rule}}}], {rank}}}");
    object("policy.networking.k8s.io/v1alpha1", kind, name, &spec)
}

#[test]
fn a_rule_of_cilium_admits_one_client_and_not_another() {
    for (rule, admitted, denied) in [
        ("fromEndpoints: [{}]", WEB, JOB),
        ("fromEndpoints: [{matchLabels: {'k8s:track': canary}}]", "shop/canary", WEB),
        ("fromEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: infra}}]", JOB, "infra/agent"),
        ("fromEndpoints: [{matchLabels: {io.cilium.k8s.namespace.labels.team: ops}}]", JOB, WEB),
        ("fromEndpoints: [{matchLabels: {io.cilium.k8s.policy.serviceaccount: auditor}}]", "shop/audit", WEB),
        ("fromEntities: [remote-node]", "infra/agent", JOB),
        ("fromEntities: [world]", "93.184.216.34", "192.168.0.2"),
        ("fromCIDR: [0.0.0.0/0]", "93.184.216.34", WEB),
        ("fromCIDRSet: [{cidr: 93.0.0.0/8, except: [93.1.0.0/16]}]", "93.2.0.1", "93.1.0.1"),
        ("fromEndpoints: [], toPorts: [{ports: [{port: '5432'}]}]", "192.168.0.1", WEB),
        ("", "192.168.0.1", WEB),
    ] {
        let policy = cilium(&format!("ingress: [{{{rule}}}]"));
        check(&policy, admitted, DB, Admits);
        check(&policy, denied, DB, Denies("CiliumNetworkPolicy shop/c"));
    }
}

#[test]
fn a_denial_of_cilium_precedes_every_admission() {
    let deny = "ingressDeny: [{toPorts: [{ports: [{port: '5000', endPort: 5432}]}]}]";
    let both = policy("shop/a", "ingress: [{}]") + &cilium(deny);
    check(&both, WEB, DB, Denies("ingressDeny[0] of CiliumNetworkPolicy shop/c"));
    check(&both, WEB, "10.0.1.2:5433", Admits);
    check(&cilium(deny), WEB, "10.0.1.2:5433", Denies("no ingress rule"));
    check(&cilium(&format!("{deny}, enableDefaultDeny: {{ingress: false}}")), WEB, "10.0.1.2:5433", Admits);
}

#[test]
fn a_rule_on_names_is_a_gap_only_for_its_calls() {
    let policy = cilium(
        "egress: [{toFQDNs: [{matchName: example.com}], toPorts: [{ports: [{port: '443'}]}]}, \
         {toServices: [{k8sService: {serviceName: db, namespace: shop}}]}]",
    );
    check(&policy, WEB, WORLD, Open("toFQDNs"));
    check(&policy, WEB, "93.184.216.34:80", Denies("shop/c"));
    check(&policy, WEB, "10.0.2.1:443", Denies("shop/c"));
    check(&policy, WEB, DB, Admits);
}

#[test]
fn the_settings_of_cilium_change_what_policies_decide() {
    let (closed, by_range) =
        (cilium("ingress: [{}]"), policy("shop/p", "ingress: [{from: [{ipBlock: {cidr: 10.0.0.0/8}}]}]"));
    let by_label = |label| cilium(&format!("ingress: [{{fromEndpoints: [{{matchLabels: {{{label}}}}}]}}]"));
    let of_cluster = admin("ClusterNetworkPolicy", "a", "tier: Admin, priority: 1", "action: Deny");
    let with_nodes = cilium("ingress: [{fromEndpoints: [{}]}], egress: [{toEntities: [all]}, {toNodes: [{}]}]");
    let with_dns = cilium(
        "ingress: [{fromEndpoints: [{}]}], egress: [{toEntities: [all]}, {toPorts: [{ports: [{port: '53'}], rules: {dns: [{matchPattern: '*'}]}}]}]",
    );
    let [with_nodes, with_dns] = [with_nodes, with_dns].map(|own| own + &policy("shop/p", DENY_INGRESS));
    for (data, policy, expected) in [
        ("", &with_nodes[..], Open("without enable-node-selector-labels")),
        ("enable-node-selector-labels: 'true'", &with_nodes, Admits),
        ("enable-l7-proxy: 'false'", &with_dns, Open("without enable-l7-proxy")),
        ("", &with_dns, Admits),
        ("enable-policy: default", "", Admits),
        ("enable-policy: always", "", Denies("enable-policy: always")),
        ("enable-policy: never", &closed, Admits),
        ("policy-audit-mode: 'true'", &closed, Admits),
        ("", &by_range, Denies("shop/p")),
        ("policy-cidr-match-mode: pods", &by_range, Admits),
        ("", &by_label("pod-template-hash: a"), Open("pod-template-hash")),
        ("labels: 'k8s:team'", &by_label("app: audit"), Open("label app")),
        ("labels: '!job-name'", &by_label("app: audit"), Admits),
        ("", &of_cluster, Open("enforces no ClusterNetworkPolicy")),
        ("enable-k8s-cluster-network-policy: 'true'", &of_cluster, Denies("ClusterNetworkPolicy a")),
    ] {
        check(&(config(data) + policy), "shop/audit", DB, expected);
    }
    let unlisted = policy("shop/p", "policyTypes: [Ingress], egress: [{ports: [{port: 1}]}]");
    check(&unlisted, WEB, WORLD, Admits);
    check(&(config("") + &unlisted), WEB, WORLD, Denies("shop/p"));
    check(&config("enable-policy: always").replace("kube-system", "shop"), WEB, DB, Admits);
}

#[test]
fn a_rule_of_calico_admits_one_client_and_not_another() {
    for (source, admitted, denied) in [
        ("selector: all()", WEB, JOB),
        ("selector: \"app == 'web' && !has(track)\"", WEB, "shop/canary"),
        ("selector: \"app == 'audit' || app == 'web' && track in {'canary', 'beta'}\"", "shop/audit", WEB),
        ("selector: \"(app == 'audit' || app == 'web')\\t&& has(track)\"", "shop/canary", "shop/audit"),
        ("selector: \"app starts with 'au' && track != 'a'\"", "shop/audit", WEB),
        ("notSelector: has(track)", WEB, JOB),
        ("namespaceSelector: \"projectcalico.org/name not in {'shop'}\"", JOB, WEB),
        ("namespaceSelector: \"team ends with 'ps'\"", JOB, WEB),
        ("serviceAccounts: {names: [auditor]}", "shop/audit", WEB),
        ("nets: [10.0.0.0/8], notNets: [10.0.2.0/24]", WEB, JOB),
    ] {
        let policy = calico("shop/c", &format!("ingress: [{{action: Log}}, {{action: Allow, source: {{{source}}}}}]"));
        check(&policy, admitted, DB, Admits);
        check(&policy, denied, DB, Denies("ingress[1] of shop/c"));
    }
    for (rule, expected) in [
        ("protocol: 6, destination: {ports: ['5000:6000']}", Admits),
        ("protocol: TCP, destination: {notPorts: [5432]}", Denies("shop/c")),
        ("protocol: ICMP", Denies("shop/c")),
        ("notProtocol: UDP, ipVersion: 4", Admits),
        ("ipVersion: 6", Denies("shop/c")),
        ("destination: {selector: \"app == 'db'\"}", Admits),
        ("destination: {selector: \"app == 'web'\"}", Denies("shop/c")),
        ("source: {serviceAccounts: {selector: has(role)}}", Open("ServiceAccounts")),
    ] {
        check(&calico("shop/c", &format!("ingress: [{{action: Allow, {rule}}}]")), WEB, DB, expected);
    }
    check(
        &calico("g", "egress: [{action: Allow, destination: {selector: has(partner)}}]"),
        WEB,
        WORLD,
        Open("NetworkSets"),
    );
}

#[test]
fn tiers_and_policies_decide_in_their_order() {
    let (open, closed) = (policy("shop/open", "ingress: [{}]"), policy("shop/closed", DENY_INGRESS));
    let rule = |name, rank, action| calico(name, &format!("ingress: [{{action: {action}}}], {rank}"));
    let tier = |spec| object("projectcalico.org/v3", "Tier", "t", &format!("spec: {{{spec}}}"));
    let first = |name, priority: u8, action| {
        admin("AdminNetworkPolicy", name, &format!("priority: {priority}"), &format!("action: {action}"))
    };
    let last = admin("BaselineAdminNetworkPolicy", "default", "", "action: Deny");
    let on_port = |port: u16| {
        let rule = format!("action: Deny, protocols: [{{tcp: {{destinationPort: {{number: {port}}}}}}}]");
        admin("ClusterNetworkPolicy", "a", "tier: Baseline, priority: 1", &rule)
    };
    for (objects, expected) in [
        (rule("g", "order: 999.5", "Deny") + &open, Denies("ingress[0] of CalicoGlobalNetworkPolicy g")),
        (rule("g", "", "Deny") + &open, Admits),
        (rule("a", "", "Allow") + &rule("b", "", "Deny"), Admits),
        (rule("g", "order: 1", "Pass") + &closed, Admits),
        (rule("t.g", "tier: t", "Allow") + &closed, Open("Tier t")),
        (rule("t.g", "tier: t", "Allow") + &closed + &tier("order: 1"), Admits),
        (rule("t.g", "tier: t", "Allow") + &closed + &tier(""), Denies("shop/closed")),
        (rule("t.g", "tier: t", "Log") + &open + &tier("order: 1"), Denies("t.g")),
        (rule("t.g", "tier: t", "Log") + &tier("order: 1, defaultAction: Pass"), Admits),
        (first("a", 2, "Deny") + &open, Denies("AdminNetworkPolicy a")),
        (first("a", 2, "Deny, ports: [{portRange: {start: 1, end: 5431}}]"), Admits),
        (first("a", 2, "Deny") + &first("b", 1, "Allow") + &closed, Admits),
        (first("a", 2, "Deny") + &first("b", 2, "Allow"), Open("priority")),
        (first("a", 2, "Deny") + &first("b", 1, "Pass"), Admits),
        (first("a", 1, "Pass") + &last, Denies("BaselineAdminNetworkPolicy")),
        (last.clone() + &open, Admits),
        (on_port(5432), Denies("ClusterNetworkPolicy a")),
        (on_port(5433), Admits),
    ] {
        check(&objects, WEB, DB, expected);
    }
}

#[test]
fn an_unreadable_policy_is_a_gap_for_its_pods() {
    let on_other_port = |ports: &str, rules| {
        cilium(&format!(
            "ingress: [{{fromEndpoints: [{{}}]}}, {{toPorts: [{{ports: [{ports}], rules: {{{rules}}}}}]}}]"
        ))
    };
    let (one, many) = ("{port: '81', protocol: TCP}", |count| vec!["{port: '81'}"; count].join(", "));
    for valid in [on_other_port(one, "http: [{path: '/a/{id}/.*'}, {path: '/[^[]*'}]"), on_other_port(&many(40), "")] {
        check(&valid, WEB, DB, Admits);
    }
    let refused = "status: {conditions: [{type: Valid, status: 'False'}]}";
    let of_cilium = |generation, rules| {
        let name = format!("shop/c, generation: {generation}");
        object(
            "cilium.io/v2",
            "CiliumNetworkPolicy",
            &name,
            &format!("spec: {{endpointSelector: {{}}, {rules}}}, {refused}"),
        )
    };
    check(&of_cilium(1, "ingress: 5"), WEB, DB, Admits);
    check(&(of_cilium(1, "ingress: [{fromNodes: [{}]}]") + &config("")), WEB, DB, Admits);
    // A tape has this form.
    check(&of_cilium(0, "ingress: 5").replace("conditions:", "isFirstVersion: true, conditions:"), WEB, DB, Admits);
    for (policy, field) in [
        (of_cilium(2, "ingress: 5"), "spec.ingress is not a list"),
        (of_cilium(1, "ingress: [{fromEndpoints: [{}]}]"), "according to its status"),
        (on_other_port(one, "http: [{path: '*'}]"), "invalid regular expression"),
        (on_other_port(one, "http: [{path: '/v[0-9]+/([a-z]+'}]"), "invalid regular expression"),
        (on_other_port(one, "dns: [{matchPattern: '*'}]"), "rules.dns for ingress"),
        (on_other_port(one, "http: [{}]").replace("rules:", "serverNames: [a], rules:"), "needs terminatingTLS"),
        (on_other_port(one, "").replace("rules:", "listener: {name: a}, rules:"), "has a listener"),
        (on_other_port(&many(41), ""), "more than 40 ports"),
        (cilium("ingress: [{fromMoons: [a]}]"), "spec.ingress[0].fromMoons"),
        (cilium("ingress: 5"), "spec.ingress is not a list"),
        (cilium("ingress: [{fromEndpoints: [{}], fromEntities: [all]}]"), "separate rules"),
        (calico("shop/c", "selector: app = web"), "spec.selector"),
        (calico("shop/c", &format!("selector: '{}'", "(".repeat(4000))), "spec.selector"),
    ] {
        check(&policy, WEB, DB, Open(field));
        check(&policy, JOB, WORLD, Admits);
    }
}

#[test]
fn cilium_refuses_a_listener_for_egress_only_beside_rules() {
    let with_listener = |rules: &str| {
        let port = format!("{{ports: [{{port: '81', protocol: TCP}}], listener: {{name: a}}, {rules}}}");
        cilium(&format!("egress: [{{toEntities: [all]}}, {{toPorts: [{port}]}}]"))
    };
    check(&with_listener(""), WEB, DB, Admits);
    check(&with_listener("rules: {http: [{}]}"), WEB, DB, Open("has a listener"));
}

#[test]
fn a_rule_for_dns_is_a_doubt_if_cilium_hides_the_label_of_its_policy() {
    let label = "statefulset.kubernetes.io/pod-name: cart-0";
    let dns = "egress: [{ports: [{port: 53, protocol: UDP}]}]";
    let has_doubt = |settings: String| {
        let cluster = shop(&[
            settings,
            pod("shop/cart-0", "10.0.1.9", label, "", "nodeName: n1"),
            policy("shop/own", "policyTypes: [Egress], egress: [{ports: [{port: 443}]}]"),
            policy("shop/dns", &format!("podSelector: {{matchLabels: {{{label}}}}}, policyTypes: [Egress], {dns}")),
        ]);
        ask(&cluster, "shop/cart-0", WORLD).to_string().contains("may be cut off from the cluster's DNS")
    };
    assert_eq!([config("enable-policy: default"), String::new()].map(has_doubt), [true, false]);
}

#[test]
fn finds_a_policy_of_the_cluster_among_many() {
    let of_team = |team: &str| calico(team, &format!("namespaceSelector: team == '{team}'"));
    let others: String = (0..40).map(|number| of_team(&format!("t{number}"))).collect();
    check(&others, WEB, "10.0.2.1:80", Admits);
    check(&(others + &of_team("ops")), WEB, "10.0.2.1:80", Denies("Policy ops"));
}

#[test]
fn a_patch_adds_a_missing_rule_and_overrides_no_denial() {
    for policy in [cilium("ingress: [{}]"), calico("g", "namespaceSelector: projectcalico.org/name == 'shop'")] {
        let cluster = shop(&[policy]);
        let fixed = apply_fix(&cluster, &ask(&cluster, WEB, DB));
        assert_eq!([WEB, JOB].map(|from| ask(&fixed, from, DB)["reason"] == DENIED), [false, true]);
    }
    for policy in
        [calico("g", "ingress: [{action: Deny}]"), admin("BaselineAdminNetworkPolicy", "default", "", "action: Deny")]
    {
        let answer = ask(&shop(&[policy]), WEB, DB);
        assert!(answer["patch"].is_null() && answer["remedy"].to_string().contains("narrow ingress[0]"), "{answer}");
    }
}

#[test]
fn a_patch_isolates_no_pod_that_a_policy_only_may_select() {
    let denying = policy("shop/closed", "podSelector: {matchLabels: {app: db}}, policyTypes: [Ingress]");
    let hidden = "podSelector: {matchExpressions: [{key: pod-template-hash, operator: DoesNotExist}]}";
    let uncertain = policy("shop/hidden", &format!("{hidden}, policyTypes: [Ingress]"));
    for (policies, has_patch) in [(denying, true), (uncertain, false)] {
        let answer = ask(&shop(&[config(""), policies]), WEB, DB);
        assert_eq!(answer["patch"].is_string(), has_patch, "{answer}");
    }
}

#[test]
fn cilium_reads_a_cluster_policy_in_its_own_way() {
    let (open, closed) = (policy("shop/open", "ingress: [{}]"), policy("shop/closed", DENY_INGRESS));
    let enabled = |more| config(&format!("enable-k8s-cluster-network-policy: 'true', {more}"));
    let last = |action| admin("ClusterNetworkPolicy", "a", "tier: Baseline, priority: 1", &format!("action: {action}"));
    let rank = "tier: Admin, priority: 1, egress: [{action: Accept, to: [{nodes: {}}]}]";
    let with_nodes = admin("ClusterNetworkPolicy", "a", rank, "action: Accept") + &closed;
    for (objects, expected) in [
        (last("Accept") + &closed, Denies("shop/closed")),
        (last("Accept") + &closed + &config(""), Denies("shop/closed")),
        (last("Accept") + &closed + &enabled(""), Admits),
        (last("Accept") + &cilium("ingress: [{}]"), Open("isolated pod")),
        (last("Pass") + &open + &enabled(""), Open("Baseline passes")),
        (last("Pass") + &open + &config(""), Admits),
        (enabled("") + &with_nodes, Open("without enable-node-selector-labels")),
        (enabled("enable-node-selector-labels: 'true'") + &with_nodes, Admits),
    ] {
        check(&objects, WEB, DB, expected);
    }
    let rank = "tier: Admin, priority: 1, egress: [{action: Accept, to: [{domainNames: [a.example]}]}]";
    let names =
        admin("ClusterNetworkPolicy", "a", rank, "action: Accept") + &policy("shop/out", "policyTypes: [Egress]");
    check(&names, WEB, "10.0.1.4:53", Denies("shop/out"));
    check(&(names.clone() + &enabled("")), WEB, "10.0.1.4:53", Open("more pods"));
    check(&(names + &enabled("enable-l7-proxy: 'false'")), WEB, WORLD, Open("without enable-l7-proxy"));
}

#[test]
fn a_cluster_policy_that_cilium_refuses_from_the_start_has_no_effect() {
    let enabled = |more| config(&format!("enable-k8s-cluster-network-policy: 'true', {more}"));
    let with_nodes = |generation: u8, action: &str| {
        let rank = "tier: Admin, priority: 1, egress: [{action: Accept, to: [{nodes: {}}]}]";
        admin("ClusterNetworkPolicy", &format!("a, generation: {generation}"), rank, &format!("action: {action}"))
    };
    let (closed, open) = (policy("shop/closed", DENY_INGRESS), policy("shop/open", "ingress: [{}]"));
    for (objects, expected) in [
        (enabled("") + &with_nodes(1, "Deny"), Admits),
        (enabled("") + &with_nodes(2, "Deny"), Open("keeps any earlier version")),
        (enabled("enable-node-selector-labels: 'true'") + &with_nodes(1, "Deny"), Denies("ClusterNetworkPolicy a")),
        (config("") + &with_nodes(1, "Deny"), Open("another plugin may")),
        (with_nodes(1, "Deny"), Denies("ClusterNetworkPolicy a")),
        (enabled("") + &with_nodes(1, "Accept") + &closed, Denies("ClusterNetworkPolicy a has no effect: without")),
        (enabled("") + &with_nodes(2, "Accept"), Open("keeps any earlier version")),
        (
            enabled("") + &with_nodes(2, "Accept").replace("Admin", "Baseline") + &open,
            Open("keeps any earlier version"),
        ),
        (enabled("") + &cilium("egress: [{toNodes: [{}]}]"), Open("keeps any earlier version")),
        (config("") + &with_nodes(1, "Accept") + &closed, Open("plugin may (see ClusterNetworkPolicy a)")),
    ] {
        check(&objects, WEB, DB, expected);
    }
    let from_node = enabled("") + &cilium("ingressDeny: [{fromEntities: [host]}]");
    check(&from_node, "192.168.0.1", DB, Denies("ingressDeny[0]"));
    check(&(from_node.clone() + &with_nodes(2, "Accept")), "192.168.0.1", DB, Open("keeps any earlier version"));
    let spec = "spec: {endpointSelector: {}, egress: [{toNodes: [{}]}]}";
    let refused = object("cilium.io/v2", "CiliumNetworkPolicy", "shop/d", spec);
    check(&(from_node + &refused), "192.168.0.1", DB, Denies("ingressDeny[0]"));
}

#[test]
fn an_outside_address_is_no_pod_of_another_cluster_without_a_cluster_mesh() {
    let api_server = object(
        "discovery.k8s.io/v1",
        "EndpointSlice",
        "default/kubernetes, labels: {kubernetes.io/service-name: kubernetes}",
        "addressType: IPv4, endpoints: [{addresses: [192.168.0.9]}], ports: [{port: 6443}]",
    );
    let rule = cilium("egress: [{toEntities: [cluster-mesh]}]") + &api_server;
    for (data, expected) in [
        ("cluster-id: '0'", Denies("shop/c")),
        ("cluster-id: '2'", Open("pods of other clusters")),
        ("", Open("pods of other clusters")),
    ] {
        check(&(config(data) + &rule), WEB, WORLD, expected);
        check(&(config(data) + &rule), WEB, DB, Admits);
    }
}

#[test]
fn a_negative_condition_on_a_hidden_label_may_match() {
    for (key, expected) in [("pod-template-hash", Open("pod-template-hash")), ("app", Admits)] {
        let account = "matchLabels: {io.cilium.k8s.policy.serviceaccount: auditor}";
        let peer = format!("{{{account}, matchExpressions: [{{key: {key}, operator: DoesNotExist}}]}}");
        let rules = format!("ingress: [{{fromEntities: [all]}}], ingressDeny: [{{fromEndpoints: [{peer}]}}]");
        check(&cilium(&rules), "shop/audit", DB, expected);
    }
}

#[test]
fn with_cilium_a_client_may_need_a_rule_for_the_node_port() {
    let spec =
        "spec: {type: NodePort, clusterIP: 10.96.0.3, selector: {app: db}, ports: [{port: 5432, nodePort: 30432}]}";
    let endpoints = "addressType: IPv4, ports: [{port: 5432}], endpoints: [{addresses: [10.0.1.2]}]";
    let slice = object(
        "discovery.k8s.io/v1",
        "EndpointSlice",
        "shop/open, labels: {kubernetes.io/service-name: open}",
        endpoints,
    );
    for (plugin, ports, expected) in [
        (config(""), "", Open("node port")),
        (config(""), "{port: 30432}", Admits),
        (config("kube-proxy-replacement: 'true'"), "", Admits),
        (String::new(), "", Admits),
    ] {
        let rules =
            policy("shop/out", &format!("policyTypes: [Egress], egress: [{{ports: [{{port: 5432}}, {ports}]}}]"));
        check(
            &(object("v1", "Service", "shop/open", spec) + &slice + &rules + &plugin),
            WEB,
            "192.168.0.2:30432",
            expected,
        );
    }
}
