//! Runs real sidecars beside an imitation of Cilium's load balancer in the socket layer.

use crate::find_call;
use crate::mesh_run::{build_daemon, start_daemon, start_mesh};
use serde_json::Value;
use std::fs;
use tracer_harness::processes::poll;
use tracer_lab::MeshOptions;
use tracer_lab::socket_balancer::{Sharing, SocketBalancer};

const EMPTY_SERVICE: &str = "
---
apiVersion: v1
kind: Service
metadata: {name: empty, namespace: data}
spec: {clusterIP: 10.96.0.99, selector: {app: none}, ports: [{name: http, port: 80}]}
";

const SETTING: &str = "---
apiVersion: v1
kind: ConfigMap
metadata: {name: cilium-config, namespace: kube-system}
data: {kube-proxy-replacement: 'true'}
";

/// Makes a call that is translated and 20 that are refused. Returns the answer of `why` once it counts `calls`.
fn ask_why(title: &str, sharing: Sharing, setting: &str, calls: u64) -> Value {
    let mesh = start_mesh("strict", &MeshOptions::default());
    let address = |text| mesh.translate(text).parse().expect("an address");
    let translated = find_call(mesh.calls(), "vip-http");
    let mut refused = translated.clone();
    refused.request.to = address("10.96.0.99:80");
    let rules = [(translated.request.to, Some(address("10.244.1.30:8080"))), (refused.request.to, None)];
    let _balancer = SocketBalancer::attach(mesh.cgroup(), sharing, &rules).expect("a load balancer");
    let folder = tempfile::tempdir().expect("a folder");
    let facts = folder.path().join("cluster.yaml");
    let objects = fs::read_to_string(mesh.facts()).expect("facts") + &mesh.translate(EMPTY_SERVICE) + setting;
    fs::write(&facts, objects).expect("a file");
    let daemon = start_daemon(build_daemon(title, &mesh, &facts));
    for call in [&refused; 20].into_iter().chain([&translated]) {
        assert_eq!(mesh.call(call).expect("a result").receivers, []);
    }
    let mut why = Value::Null;
    let is_complete = poll(|| {
        let output = daemon.client(&["why", "shop/client", "-o", "json"]).output().expect("mesh-tracer runs");
        why = serde_json::from_slice(&output.stdout).expect("an answer");
        let counts = why["troubles"].as_array()?.iter().filter_map(|trouble| trouble["count"].as_u64());
        (counts.sum::<u64>() == calls).then_some(())
    });
    daemon.stop().expect("a clean stop");
    assert!(is_complete.is_some(), "{why:#}");
    let trouble = find_trouble(&why, "socket-load-balancing");
    assert_eq!(trouble["reason"], "plaintext-to-strict");
    assert!(!["headless", "facts have changed"].iter().any(|text| why.to_string().contains(text)), "{why:#}");
    assert!(setting.is_empty() || trouble["remedy"].to_string().contains("kube-system/cilium-config"), "{trouble:#}");
    why
}

fn find_trouble<'a>(why: &'a Value, cause: &str) -> &'a Value {
    let mut troubles = why["troubles"].as_array().into_iter().flatten();
    troubles.find(|trouble| trouble["cause"] == cause).unwrap_or_else(|| panic!("no {cause}: {why:#}"))
}

#[test]
fn why_names_translated_and_refused_connects_with_or_without_the_setting() {
    for (title, setting) in [("balancer", ""), ("balancer-setting", SETTING)] {
        assert_eq!(find_trouble(&ask_why(title, Sharing::Shared, setting, 21), "no-ready-endpoint")["count"], 20);
    }
}

#[test]
fn a_translated_call_that_works_as_before_has_the_same_verdict() {
    let mesh = start_mesh("basic", &MeshOptions::default());
    let call = find_call(mesh.calls(), "n-vip");
    let rules = [(call.request.to, mesh.translate("10.244.1.30:8080").parse().ok())];
    let [plain, translated] = [&[][..], &rules].map(|rules| {
        let _balancer = SocketBalancer::attach(mesh.cgroup(), Sharing::Shared, rules).expect("a load balancer");
        let daemon = start_daemon(build_daemon("balancer-harmless", &mesh, &mesh.facts()));
        assert_eq!(mesh.call(&call).expect("a result").status, Some(200));
        daemon.stop().expect("a clean stop");
        let journal = daemon.journal().expect("a journal");
        let line = journal.lines().find(|line| line.contains("nomesh")).expect("a record");
        assert_eq!(line.contains("service-translated"), !rules.is_empty(), "{line}");
        let record: Value = serde_json::from_str(line).expect("a record");
        ["server", "class", "reason", "causes", "remedy"].map(|key| record[key].clone())
    });
    assert_eq!(plain, translated);
}

#[test]
fn without_the_hook_why_follows_the_setting_and_has_a_gap() {
    let why = ask_why("balancer-unshared", Sharing::Exclusive, SETTING, 1);
    assert!(why["gaps"].to_string().contains("hook cgroup/connect4 is off"), "{why:#}");
}

#[test]
fn an_unshared_hook_is_no_problem_if_the_plugin_exempts_pods() {
    let mesh = start_mesh("basic", &MeshOptions::default());
    let _balancer = SocketBalancer::attach(mesh.cgroup(), Sharing::Exclusive, &[]).expect("a load balancer");
    let folder = tempfile::tempdir().expect("a folder");
    let facts = folder.path().join("cluster.yaml");
    let setting = SETTING.replace("'true'", "'true', bpf-lb-sock-hostns-only: 'true'");
    fs::write(&facts, fs::read_to_string(mesh.facts()).expect("facts") + &setting).expect("a file");
    let daemon = start_daemon(build_daemon("balancer-exempting", &mesh, &facts));
    let has_all_hooks = poll(|| {
        let output = daemon.client(&["status", "-o", "json"]).output().expect("mesh-tracer runs");
        let status: Value = serde_json::from_slice(&output.stdout).expect("a status");
        status["hooks"].as_array()?.iter().all(|hook| hook["attached"] == true).then_some(())
    });
    assert!(has_all_hooks.is_some());
}
