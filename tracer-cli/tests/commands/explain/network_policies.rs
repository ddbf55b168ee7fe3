//! NetworkPolicies: the clusters with a known truth, their fixes, and the cases that depend on the network plugin.

mod plugins;

use super::kubectl_simulator::ClusterObjects;
use super::{answer_batch, crate_path, create_explainer, parse_lines, read, text_set};
use serde_json::{Value, json};
use std::fs;
use std::path::PathBuf;

const DENIED: &str = "network-policy-denied";

fn folders() -> Vec<PathBuf> {
    let entries = fs::read_dir(crate_path("../testing/data/network-policy")).unwrap();
    let folders: Vec<_> = entries.map(|entry| entry.unwrap().path()).filter(|path| path.is_dir()).collect();
    assert_eq!(folders.len(), 6);
    folders
}

fn answer(cluster: &str, questions: &str) -> Vec<Value> {
    let file = tempfile::NamedTempFile::with_suffix(".yaml").unwrap();
    fs::write(&file, cluster).unwrap();
    let (answers, result) = answer_batch(&mut create_explainer(file.path()), questions);
    result.unwrap();
    answers
}

fn apply_fix(cluster: &str, answer: &Value) -> String {
    let commands: Vec<_> = answer["commands"].as_array().unwrap().iter().filter_map(Value::as_str).collect();
    let creations: Vec<_> = commands.into_iter().filter(|command| command.starts_with("kubectl create")).collect();
    assert!(!creations.is_empty(), "no fix: {answer}");
    ClusterObjects::parse(cluster).run(&creations).to_json()
}

#[test]
fn agrees_with_the_truth() {
    for folder in folders() {
        let answers = answer(&read(&folder.join("cluster.yaml")), &read(&folder.join("calls.jsonl")));
        let truths = parse_lines(&read(&folder.join("truth.jsonl")));
        assert_eq!(answers.len(), truths.len());
        for (answer, truth) in answers.iter().zip(&truths) {
            let context = format!("{}\n{truth}\n{answer}", folder.display());
            assert!(answer["reason"].is_string() && (answer["reason"] == DENIED) == truth["denied"], "{context}");
            if truth["denied"] == true {
                let is_named =
                    text_set(&truth["policies"]).iter().any(|name| answer["steps"].to_string().contains(name));
                assert!(answer["cause"] == truth["cause"] && is_named, "{context}");
            }
        }
    }
}

/// A fix admits its call, and denies no call that worked. It admits only calls of the same two workloads.
#[test]
fn a_fix_admits_its_call_and_isolates_no_pod() {
    let mut tried = 0;
    for folder in folders() {
        let (cluster, questions) = (read(&folder.join("cluster.yaml")), read(&folder.join("calls.jsonl")));
        let before = answer(&cluster, &questions);
        let fixed = before.iter().enumerate().filter(|(_, one)| one["reason"] == DENIED && one["patch"].is_string());
        for (position, own) in fixed.take(6) {
            tried += 1;
            assert!(own["patch"].as_str().unwrap().contains("# Lowers protection"), "{own}");
            let after = answer(&apply_fix(&cluster, own), &questions);
            assert_eq!(after[position]["reason"], own["patched"]["reason"], "{own}");
            assert_ne!(after[position]["class"], "rejected", "{own}");
            for (before, after) in before.iter().zip(&after).filter(|(before, _)| before["reason"] != DENIED) {
                assert_eq!(before["reason"], after["reason"], "{own}\n{after}");
            }
        }
    }
    assert!(tried > 25, "{tried}");
}

fn pod(name: &str, ip: &str, labels: &str, metadata: &str, spec: &str) -> String {
    let (namespace, name) = name.split_once('/').unwrap();
    format!(
        "---\n{{apiVersion: v1, kind: Pod, metadata: {{namespace: {namespace}, name: {name}, uid: {name}, labels: {{{labels}}}, \
         {metadata}}}, spec: {{{spec}}}, status: {{phase: Running, podIP: {ip}, conditions: [{{type: Ready, status: 'True'}}]}}}}\n"
    )
}

fn object(api_version: &str, kind: &str, name: &str, rest: &str) -> String {
    let (namespace, name) = name.split_once('/').unwrap_or(("", name));
    format!(
        "---\n{{apiVersion: {api_version}, kind: {kind}, metadata: {{namespace: '{namespace}', name: {name}}}, {rest}}}\n"
    )
}

fn policy(name: &str, spec: &str) -> String {
    object("networking.k8s.io/v1", "NetworkPolicy", name, &format!("spec: {{{spec}}}"))
}

const AMBIENT: &str = "annotations: {ambient.istio.io/redirection: enabled}";
const SIDECAR: &str = "annotations: {sidecar.istio.io/status: '{}'}";
const WITH_PROXY: &str = "nodeName: n1, containers: [{name: istio-proxy}], initContainers: [{name: istio-init}]";
const DENY_INGRESS: &str = "podSelector: {}";
const DB: &str = "10.0.1.2:5432";

/// Returns a small cluster with these further objects.
fn shop(objects: &[String]) -> String {
    let node =
        |name, ip| object("v1", "Node", name, &format!("status: {{addresses: [{{type: InternalIP, address: {ip}}}]}}"));
    let base = [
        node("n1", "192.168.0.1"),
        node("n2", "192.168.0.2"),
        object("v1", "Namespace", "shop", ""),
        pod("shop/web", "10.0.1.1", "app: web", "", "nodeName: n1"),
        pod("shop/canary", "10.0.1.3", "app: web, track: canary", "", "nodeName: n1"),
        pod("shop/db", "10.0.1.2", "app: db", "", "nodeName: n1"),
        pod("infra/agent", "192.168.0.2", "app: agent", "", "nodeName: n2, hostNetwork: true"),
        pod("infra/job", "10.0.2.1", "app: job", "", "nodeName: n2"),
    ];
    base.concat() + &objects.concat()
}

fn ask(cluster: &str, from: &str, to: &str) -> Value {
    answer(cluster, &json!({"from": from, "to": to, "send": "tcp"}).to_string()).remove(0)
}

#[test]
fn names_the_nearest_rule() {
    let rules = "ingress: [{from: [{podSelector: {matchLabels: {app: other}}}], ports: [{port: 1}]}, \
                 {from: [{podSelector: {}}], ports: [{port: 8000, endPort: 8100}]}]";
    let answer = ask(&shop(&[policy("shop/all", DENY_INGRESS), policy("shop/db", rules)]), "shop/web", DB);
    let steps = answer["steps"].to_string();
    assert!(steps.contains("NetworkPolicies shop/all, shop/db select shop/db"), "{steps}");
    assert!(steps.contains("ingress[1] of shop/db, admits this peer only on TCP 8000-8100"), "{steps}");
}

#[test]
fn finds_the_selecting_policies_among_many() {
    let other =
        |number| policy(&format!("shop/p{number}"), &format!("podSelector: {{matchLabels: {{app: a{number}}}}}"));
    let expression = "podSelector: {matchExpressions: [{key: app, operator: In, values: [db]}]}";
    for selector in ["podSelector: {matchLabels: {app: db}}", expression] {
        let objects: Vec<_> = (0..40).map(other).chain([policy("shop/own", selector)]).collect();
        assert_eq!(ask(&shop(&objects), "shop/web", DB)["reason"], DENIED, "{selector}");
        assert_ne!(ask(&shop(&objects), "shop/db", "10.0.1.1:80")["reason"], DENIED, "{selector}");
    }
}

#[test]
fn a_fix_admits_no_other_workload_or_port() {
    let cluster = shop(&[policy("shop/deny", "podSelector: {}, policyTypes: [Ingress, Egress]")]);
    let fixed = apply_fix(&cluster, &ask(&cluster, "shop/web", DB));
    for (from, to, is_denied) in
        [("shop/web", DB, false), ("shop/canary", DB, true), ("infra/job", DB, true), ("shop/web", "10.0.1.2:22", true)]
    {
        assert_eq!(ask(&fixed, from, to)["reason"] == DENIED, is_denied, "{from} {to}");
    }
}

#[test]
fn a_fix_for_another_reason_also_passes_the_policies() {
    let cluster = shop(&[
        pod("shop/es", "10.0.1.9", "app: es, security.istio.io/tlsMode: istio", SIDECAR, WITH_PROXY),
        object("security.istio.io/v1", "PeerAuthentication", "shop/default", "spec: {mtls: {mode: STRICT}}"),
        policy("shop/deny", DENY_INGRESS),
    ]);
    let answer = ask(&cluster, "infra/job", "10.0.1.9:9300");
    let patch = answer["patch"].as_str().unwrap_or_else(|| panic!("{answer}"));
    assert!(patch.contains("kind: NetworkPolicy") && patch.contains("kind: PeerAuthentication"), "{patch}");
    assert_eq!(ask(&apply_fix(&cluster, &answer), "infra/job", "10.0.1.9:9300")["class"], "unmeshed");
}

#[test]
fn is_careful_where_network_plugins_differ() {
    let deny = policy("shop/deny", DENY_INGRESS);
    let rule = |rule: &str| policy("shop/db", &format!("ingress: [{rule}]"));
    let beside = |api_version, kind, name, spec| format!("{deny}{}", object(api_version, kind, name, spec));
    let admin = "policy.networking.k8s.io/v1alpha1";
    for (objects, from, named) in [
        (deny.clone(), "infra/agent", "hostNetwork"),
        (deny.clone(), "192.168.0.2", "node n2"),
        (rule("{from: [{ipBlock: {cidr: 10.0.0.0/8}}]}"), "shop/web", "ipBlock 10.0.0.0/8"),
        (rule("{from: [{namespaceSelector: {matchLabels: {team: a}}}]}"), "infra/job", "Namespace infra"),
        (rule("{ports: [{port: '5432'}]}"), "shop/web", "shop/db cannot be read"),
        (
            beside(admin, "AdminNetworkPolicy", "a", "spec: {subject: {namespaces: {}}}"),
            "shop/web",
            "AdminNetworkPolicy a",
        ),
        (
            beside(admin, "ClusterNetworkPolicy", "a", "spec: {subject: {namespaces: {}}}"),
            "shop/web",
            "ClusterNetworkPolicy a",
        ),
        (
            beside(
                "cilium.io/v2",
                "CiliumNetworkPolicy",
                "shop/c",
                "spec: {endpointSelector: {matchLabels: {'k8s:app': db}}}",
            ),
            "shop/web",
            "CiliumNetworkPolicy shop/c",
        ),
    ] {
        let answer = ask(&shop(&[objects]), from, DB);
        assert!(answer["class"] == "undetermined" && answer["candidates"].to_string().contains(DENIED), "{answer}");
        assert!(answer["caveats"].to_string().contains(named), "{named}: {answer}");
    }
    assert_eq!(ask(&shop(std::slice::from_ref(&deny)), "192.168.0.1", DB)["class"], "unmeshed", "the pod's own node");
    let elsewhere = beside("projectcalico.org/v3", "GlobalNetworkPolicy", "g", "spec: {selector: \"app == 'x'\"}");
    assert_eq!(ask(&shop(&[elsewhere]), "shop/web", DB)["reason"], DENIED);
    let by_name = rule("{from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: infra}}}]}");
    assert_eq!(ask(&shop(&[by_name]), "infra/job", DB)["class"], "unmeshed");
}

#[test]
fn checks_both_connections_of_a_call_through_a_waypoint() {
    let labels = "gateway.networking.k8s.io/gateway-name: wp, gateway.istio.io/managed: istio.io-mesh-controller, \
                  istio.io/waypoint-for: all";
    let proxy = "nodeName: n1, containers: [{name: istio-proxy, args: [proxy, waypoint]}]";
    let mesh = [
        pod("shop/client", "10.0.1.5", "app: client", AMBIENT, "nodeName: n1"),
        pod("shop/api", "10.0.1.6", "app: api, istio.io/use-waypoint: wp", AMBIENT, "nodeName: n1"),
        pod("shop/wp", "10.0.1.7", labels, "", proxy),
    ]
    .concat();
    let from_client = "ingress: [{from: [{podSelector: {matchLabels: {app: client}}}]}]";
    for (spec, step) in [
        (DENY_INGRESS, "ingress of shop/wp from shop/client on port 15008"),
        (from_client, "ingress of shop/api from shop/wp on port 15008"),
    ] {
        let cluster = shop(&[mesh.clone(), policy("shop/p", spec)]);
        let answer = ask(&cluster, "shop/client", "10.0.1.6:80");
        assert!(
            answer["reason"] == DENIED && answer["steps"].to_string().contains(&format!("{step} (HBONE): denied")),
            "{answer}"
        );
        assert_eq!(ask(&apply_fix(&cluster, &answer), "shop/client", "10.0.1.6:80")["reason"], "ambient-hbone");
    }
}

#[test]
fn a_fix_says_that_the_client_still_lacks_dns() {
    let answer = ask(&shop(&[policy("shop/deny", "policyTypes: [Egress]")]), "shop/web", DB);
    assert!(answer["patch"].is_string() && answer.to_string().contains("its calls by name still fail"), "{answer}");
}

#[test]
fn a_call_that_may_be_denied_has_a_fix() {
    let cluster = shop(&[policy("shop/db", "ingress: [{from: [{ipBlock: {cidr: 10.0.0.0/8}}]}]")]);
    let answer = ask(&cluster, "shop/web", DB);
    assert_eq!(answer["class"], "undetermined", "{answer}");
    assert_eq!(ask(&apply_fix(&cluster, &answer), "shop/web", DB)["class"], "unmeshed");
}

#[test]
fn reports_a_sidecar_without_istiod_or_dns() {
    let caveats = |egress: &str| {
        let cluster = shop(&[
            pod("shop/api", "10.0.1.9", "app: api", SIDECAR, WITH_PROXY),
            pod("istio-system/istiod-1", "10.0.3.1", "app: istiod", "", "nodeName: n2"),
            policy(
                "shop/egress",
                &format!(
                    "policyTypes: [Egress], egress: [{{to: [{{podSelector: {{}}}}], ports: [{{port: 5432}}]}}, {egress}]"
                ),
            ),
        ]);
        let caveats = ask(&cluster, "shop/api", DB)["caveats"].to_string();
        ["cut off from istiod", "cut off from the cluster's DNS"].map(|text| caveats.contains(text))
    };
    assert_eq!(caveats(""), [true, true]);
    assert_eq!(caveats("{to: [{podSelector: {}}]}"), [true, true]);
    assert_eq!(caveats("{to: [{namespaceSelector: {}}]}"), [false, false]);
    assert_eq!(caveats("{ports: [{port: 15012}]}"), [false, true]);
    assert_eq!(caveats("{ports: [{port: 53, protocol: UDP}]}"), [true, false]);
}
