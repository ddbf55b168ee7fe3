//! Tests the manifests, the image and the documentation in a real Kubernetes cluster of two nodes. Both nodes run on
//! this machine and share its kernel.
//!
//! The tests need root, and the images and the setup of `cargo xtask test --only daemonset,cluster`.

#![expect(clippy::unwrap_used, reason = "in a test an unwrap is an assertion with a line number")]

mod commands;
mod daemonset;
mod kubectl;
mod pages;
mod platforms;

use commands::ReplacementPods;
use kubectl::{Installation, Kubectl, Pod, daemon_pid, daemon_pids, get, get_lines, loaded_probes};
use pages::{documented_block, documented_commands};
use rustix::process::{Signal, kill_process};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use tracer_lab::cluster::{Cluster, ClusterOptions, MACHINE_ADDRESS};
use tracer_lab::log_store::LogStore;

/// Returns a path in the folder of this crate.
fn crate_path(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

/// The parts of this test share one cluster, and later parts depend on earlier ones.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: a Kubernetes of two nodes, four minutes"]
async fn installs_traces_upgrades_and_uninstalls() {
    let cluster = Cluster::up(&ClusterOptions::new(2, Vec::new())).await.unwrap();
    let kubectl = Kubectl::new(&cluster);
    let probes = loaded_probes();
    assert!(probes.is_empty(), "another tracer runs on this machine: {probes:?}");

    // A dry run creates no namespace. The cluster has no `istio-system`, and these manifests must not need it.
    kubectl.run(&["apply", "-f", crate_path("../../manifests/base/namespace.yaml").to_str().unwrap()]);
    for overlay in
        ["base", "overlays/ambient", "overlays/events", "overlays/local", "overlays/gke", "overlays/openshift"]
    {
        let overlay = crate_path(&format!("../../manifests/{overlay}"));
        kubectl.run(&["apply", "-k", overlay.to_str().unwrap(), "--dry-run=server", "--validate=strict"]);
    }
    let installation = Installation::follow_readme(&kubectl);
    has_only_the_required_permissions(&kubectl);

    kubectl.run(&["apply", "-f", crate_path("tests/cluster/apps.yaml").to_str().unwrap()]);
    for set in ["web", "agent"] {
        kubectl.run(&["rollout", "status", "--namespace=demo", &format!("daemonset/{set}"), "--timeout=120s"]);
    }
    let [first, second] = [1, 2].map(|node| kubectl.pod("demo", "web", node));
    both_nodes_report_a_call_between_them(&kubectl, &installation, &first, &second);
    distinguishes_host_network_pods_from_the_node(&kubectl, &installation, &first);
    recognizes_probes_of_the_kubelet(&installation, &first);
    serves_only_metrics_at_the_address_of_the_pod(&kubectl);
    observe_shows_all_nodes(&kubectl, &first, &second);
    observe_follows_all_nodes(&kubectl, &first, &second);
    names_a_node_that_does_not_answer(&kubectl, &first);

    why_and_explain_work_for_flows_of_all_nodes(&kubectl, &installation, &first, &second);
    page_shows_all_nodes(&kubectl);
    let pods = ReplacementPods { first: &first, second: &second };
    commands::commands_for_on_call_work(&kubectl, &pods);
    loses_no_events_in_an_upgrade(&kubectl, &first, &second);
    writes_an_event_for_repeated_rejections(&kubectl, &first, &second);

    installation.uninstall();
    assert_uninstalled(&kubectl);
    commands::commands_without_a_daemonset_work(&kubectl, &pods);
    assert_uninstalled(&kubectl);
    documented_installation_works(&kubectl);
    assert_uninstalled(&kubectl);
    documented_helm_commands_work(&kubectl);
    assert_uninstalled(&kubectl);
    platforms::install_becomes_ready_on_each_platform(&kubectl);
    explains_flows_of_a_destroyed_node(&cluster, &kubectl).await;
}

fn assert_uninstalled(kubectl: &Kubectl<'_>) {
    assert_eq!(kubectl.run(&["get", "namespace", "mesh-tracer", "--ignore-not-found"]), "");
    assert!(daemon_pids().is_empty(), "a daemon is still running");
    assert_eq!(loaded_probes(), Vec::<String>::new(), "probes are still loaded");
}

/// Runs the commands of `docs/install.md` that install and uninstall mesh-tracer. They take the image's name from the
/// variable `IMAGE`, which `Kubectl::run_shell` sets to the pushed image.
fn documented_installation_works(kubectl: &Kubectl<'_>) {
    let commands = documented_commands("docs/install.md", "Install and uninstall");
    assert_eq!(commands.len(), 5, "{commands:?}");
    for command in &commands {
        kubectl.run_shell(command);
    }
}

/// Installs, upgrades, rolls back and uninstalls the Helm chart. Afterwards, no object of the chart remains.
fn documented_helm_commands_work(kubectl: &Kubectl<'_>) {
    let [install, rollback, uninstall] = &documented_commands("docs/install.md", "Helm")[..] else {
        panic!("docs/install.md has other commands for Helm")
    };
    let kinds = "namespaces,clusterroles,clusterrolebindings,roles,rolebindings,serviceaccounts,secrets,configmaps";
    let list_objects = || kubectl.run(&["get", kinds, "--all-namespaces", "--output=name"]);
    let before = list_objects();
    let has_events = || {
        let set = ["get", "--namespace=mesh-tracer", "daemonset", "mesh-tracer", "--output=yaml"];
        assert_eq!(daemon_pids().len(), 2, "expected one daemon on each node");
        kubectl.run(&set).contains("- --events\n")
    };
    kubectl.run_shell(install);
    assert!(!has_events());
    kubectl.run_shell(&format!("{install} --set events=true"));
    assert!(has_events());
    kubectl.run_shell(rollback);
    assert!(!has_events());
    kubectl.run_shell(uninstall);
    assert_eq!(list_objects(), before);
}

/// The daemon of node 2 exports its flows to a store. The test destroys that node with its pods and its daemon, and
/// `why --store` must still find the flows.
async fn explains_flows_of_a_destroyed_node(cluster: &Cluster, kubectl: &Kubectl<'_>) {
    let folder = tempfile::tempdir().unwrap();
    let documented = documented_block("docs/export.md", "yaml");
    let store = LogStore::start(documented.trim_end(), folder.path(), MACHINE_ADDRESS.into()).unwrap();
    // Run a daemon only on node 2, so that no daemon is left after that node is destroyed.
    let only_second_node = r"nodeSelector.kubernetes\.io/hostname=node2";
    let endpoint = format!("extraEnv[0].name=OTEL_EXPORTER_OTLP_ENDPOINT,extraEnv[0].value=http://{}", store.collector);
    let install = &documented_commands("docs/install.md", "Helm")[0];
    kubectl.run_shell(&format!("{install} --set '{only_second_node}' --set '{endpoint}'"));
    assert_eq!(daemon_pids().len(), 1);

    let [first, second] = [1, 2].map(|node| kubectl.pod("demo", "web", node));
    kubectl.call(&second, &format!("http://{}:9999/", first.ip));
    let has_call = |messages: &[String]| messages.iter().any(|message| message.contains(":9999"));
    store.wait_for("* | fields _msg", has_call).await.unwrap();
    cluster.destroy_node(2).unwrap();
    let pod = format!("pod/{}", second.name);
    kubectl.run(&["wait", "--for=delete", "--namespace=demo", &pod, "--timeout=180s"]);
    assert_eq!(daemon_pids(), [] as [u32; 0]);

    let (subject, url) = (format!("demo/{}", second.name), format!("http://{}", store.store));
    let (_, why, errors) = kubectl.run_plugin(&["why", &subject, "--store", &url, "--output=json"]);
    let why: Value = serde_json::from_str(&why).unwrap_or_else(|_| panic!("{why}{errors}"));
    let to = why["troubles"][0]["to"].as_str().unwrap_or_else(|| panic!("{why:#}"));
    assert!(to.ends_with(":9999") && why["troubles"][0]["class"] == "rejected", "{why:#}");
}

/// Checks the capabilities, the root file system and the rights in the cluster.
fn has_only_the_required_permissions(kubectl: &Kubectl<'_>) {
    let pids = daemon_pids();
    assert_eq!(pids.len(), 2, "expected one daemon on each node");
    for pid in pids {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).unwrap().trim();
        // The capabilities NET_ADMIN, PERFMON and BPF.
        let expected = "000000c000001000";
        assert_eq!([field("CapEff:"), field("CapPrm:"), field("CapBnd:")], [expected; 3]);
        assert_eq!([field("NoNewPrivs:"), field("Seccomp:")], ["1", "2"]);
        // The fifth field of a mount is its path, and the sixth has its options.
        let mounts = fs::read_to_string(format!("/proc/{pid}/mountinfo")).unwrap();
        let root = mounts.lines().find(|mount| mount.split(' ').nth(4) == Some("/")).unwrap();
        assert!(root.split(' ').nth(5).unwrap().split(',').any(|option| option == "ro"), "{root}");
    }

    let account = "--as=system:serviceaccount:mesh-tracer:mesh-tracer";
    for [verb, resource] in
        [["get", "secrets"], ["create", "pods"], ["delete", "pods"], ["get", "nodes/proxy"], ["create", "pods/exec"]]
    {
        let (is_allowed, output) = kubectl.try_run(&["auth", "can-i", verb, resource, "--all-namespaces", account]);
        assert!(!is_allowed && output.trim() == "no", "{verb} {resource}: {output}");
    }
    let (is_allowed, output) = kubectl.try_run(&["get", "secrets", "--all-namespaces", account]);
    assert!(!is_allowed && output.contains("Forbidden"), "{output}");
    let (is_allowed, output) = kubectl.try_run(&["get", "pods", "--all-namespaces", account]);
    assert!(is_allowed && output.contains("mesh-tracer"), "{output}");
}

fn both_nodes_report_a_call_between_them(
    kubectl: &Kubectl<'_>,
    installation: &Installation<'_>,
    first: &Pod,
    second: &Pod,
) {
    kubectl.call(first, &format!("http://{}:8080/", second.ip));
    let is_call = |record: &Value| {
        record["client"]["pod"] == *first.name
            && record["server"]["pod"] == *second.name
            && record["outcome"] != "still-connecting"
    };
    let [here, there] = [1, 2].map(|node| installation.wait_for_record(node, is_call));
    for record in [&here, &there] {
        assert_eq!(record["server"]["port"], 8080);
        assert_eq!([&record["client"]["workload"], &record["server"]["workload"]], ["web", "web"], "{record}");
        assert_eq!([&record["client"]["mesh"], &record["server"]["mesh"]], ["none", "none"], "{record}");
        assert_eq!(record["class"], "unmeshed", "{record}");
    }
    assert!(here["handshake"].is_string() && here["handshake"] == there["handshake"], "{here} {there}");
    assert_eq!([&here["node"], &there["node"]], ["node1", "node2"]);
}

/// A pod with `hostNetwork` has the address of its node, so only the cgroup distinguishes the pod from the node.
fn distinguishes_host_network_pods_from_the_node(kubectl: &Kubectl<'_>, installation: &Installation<'_>, to: &Pod) {
    let agent = kubectl.pod("demo", "agent", 1);
    kubectl.call(&agent, &format!("http://{}:8080/", to.ip));
    let record = installation.wait_for_record(1, |record| record["client"]["pod"] == *agent.name);
    assert_eq!([&record["client"]["workload"], &record["server"]["pod"]], ["agent", &*to.name], "{record}");
}

/// The kubelet sends its probes from the node, and not from a pod.
fn recognizes_probes_of_the_kubelet(installation: &Installation<'_>, pod: &Pod) {
    let record = installation
        .wait_for_record(1, |record| record["server"]["pod"] == *pod.name && record["client"]["pod"].is_null());
    assert_eq!(record["traffic"], "probe", "{record}");
}

fn serves_only_metrics_at_the_address_of_the_pod(kubectl: &Kubectl<'_>) {
    let tracer = kubectl.pod("mesh-tracer", "mesh-tracer", 2);
    let metrics = get(&format!("{}:9464", tracer.ip), "/metrics");
    let flow_metric = metrics
        .lines()
        .find(|line| line.starts_with("meshtracer_flows_total{") && line.contains(r#"source_workload="web""#));
    assert!(flow_metric.is_some(), "{metrics}");
    for path in ["/", "/flows", "/page"] {
        assert!(get(&format!("{}:9464", tracer.ip), path).starts_with("HTTP/1.1 404"), "{path}");
    }
}

/// Both nodes have a record of the call from `first` to `second`, but `observe` must show only one of these records.
fn observe_shows_all_nodes(kubectl: &Kubectl<'_>, first: &Pod, second: &Pod) {
    let between = ["--from-pod", &format!("demo/{}", first.name), "--to-pod", &format!("demo/{}", second.name)];
    let observe = |more: &[&str]| kubectl.run_plugin(&[&["observe", "--all-nodes"], &between[..], more].concat());
    let (status, json, summary) = observe(&["--output", "json"]);
    let records: Vec<Value> = json.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!((status, records.len()), (Some(0), 1), "{json}{summary}");
    assert!(summary.contains("1 shown") && summary.contains("0 lost"), "{summary}");
    assert_eq!([&records[0]["client"]["pod"], &records[0]["server"]["pod"]], [&*first.name, &*second.name]);
    let (_, compact, _) = observe(&[]);
    assert!(compact.lines().count() == 1 && compact.lines().all(|line| line.chars().count() <= 120), "{compact}");
}

/// `observe -f` shows only new flows, so the test repeats a call until a flow appears.
fn observe_follows_all_nodes(kubectl: &Kubectl<'_>, first: &Pod, second: &Pod) {
    let (_, earlier, errors) = kubectl.run_plugin(&["observe", "-A", "--output=json", "--ip", &second.ip]);
    assert!(!earlier.is_empty(), "the test needs earlier flows: {errors}");
    let calls = kubectl.call_repeatedly(first, &format!("http://{}:8080/", second.ip));
    let line = kubectl.spawn_plugin(&["observe", "-A", "-f", "--output=json", "--ip", &second.ip]).first_line();
    let record: Value = serde_json::from_str(&line).unwrap();
    assert_eq!([&record["client"]["pod"], &record["server"]["pod"]], [&*first.name, &*second.name], "{record}");
    assert!(!earlier.contains(&record["id"].to_string()), "this flow is not new: {record}");
    drop(calls);
}

/// Pauses the daemon of node 2. `observe` and `why` must name this node as missing, and `observe` must still show the
/// flows of node 1.
fn names_a_node_that_does_not_answer(kubectl: &Kubectl<'_>, first: &Pod) {
    let daemon = daemon_pid("node2");
    kill_process(daemon, Signal::STOP).unwrap();
    let (status, json, errors) = kubectl.run_plugin(&["observe", "-A", "--output=json", "--ip", &first.ip]);
    let (_, why, _) = kubectl.run_plugin(&["why", "-A", &format!("demo/{}", first.name), "--output=json"]);
    kill_process(daemon, Signal::CONT).unwrap();
    assert_eq!(status, Some(1), "{errors}");
    assert!(errors.contains("node node2 is missing: ") && errors.contains("no answer"), "{errors}");
    assert!(json.lines().count() > 0 && errors.contains(" shown"), "{errors}");
    let why: Value = serde_json::from_str(&why).unwrap();
    let unknown: Vec<_> =
        why["unknown"].as_array().unwrap().iter().map(|limitation| limitation["says"].as_str().unwrap()).collect();
    let missing = unknown.iter().filter(|text| text.contains("node node2 is missing: "));
    assert_eq!(missing.count(), 1, "expected one limitation for node2: {unknown:?}");
}

/// `why` asks the daemons of all nodes. `explain` asks only the daemon that reported the flow.
fn why_and_explain_work_for_flows_of_all_nodes(
    kubectl: &Kubectl<'_>,
    installation: &Installation<'_>,
    first: &Pod,
    second: &Pod,
) {
    // Nothing listens on this port.
    kubectl.call(first, &format!("http://{}:9999/", second.ip));
    installation.wait_for_record(1, |record| record["server"]["port"] == 9999 && record["class"] == "rejected");
    let subject = format!("demo/{}", second.name);
    let (status, json, errors) = kubectl.run_plugin(&["why", "-A", &subject, "--output=json"]);
    let why: Value = serde_json::from_str(&json).unwrap_or_else(|_| panic!("{status:?} {json}{errors}"));
    let problems = why["troubles"].as_array().unwrap();
    let rejected = problems.iter().find(|problem| problem["to"].as_str().unwrap().ends_with(":9999"));
    let rejected = rejected.unwrap_or_else(|| panic!("{why:#}"));
    assert_eq!(rejected["class"], "rejected", "{rejected}");
    assert!(!rejected["patch_unknown"].as_str().unwrap_or_default().contains("recording"), "{rejected}");
    let id = rejected["examples"][0]["id"].as_str().unwrap();
    // The server has no socket for a refused call, so only the client's node reports it.
    assert!(id.starts_with("node1-"), "{rejected}");
    let (status, answer, errors) = kubectl.run_plugin(&["explain", id, "--kube", "--output=json"]);
    let answer: Value = serde_json::from_str(&answer).unwrap_or_else(|_| panic!("{status:?} {answer}{errors}"));
    assert_eq!([&answer["class"], &answer["reason"]], [&rejected["class"], &rejected["reason"]], "{answer}");
    let (status, _, error) = kubectl.run_plugin(&["explain", "node9-1-1", "--kube"]);
    assert!(status == Some(2) && error.contains("no daemon is running on the node of flow"), "{error}");
}

/// The browser page of `mesh-tracer page` must have the flows and the status of both nodes.
fn page_shows_all_nodes(kubectl: &Kubectl<'_>) {
    let mut page = kubectl.spawn_plugin(&["page", "-A"]);
    let url = page.read_line();
    let (address, path) = url.trim_end().strip_prefix("http://").unwrap().split_once('/').unwrap();
    let status = get(address, &format!("/{path}status"));
    assert!(status.contains(r#""node":"node1""#) && status.contains(r#""node":"node2""#), "{status}");
    let mut flows = get_lines(address, &format!("/{path}flows"));
    let mut nodes = BTreeSet::new();
    while nodes.len() < 2 {
        let line = flows.next().expect("flows of both nodes").unwrap();
        if let Ok(record) = serde_json::from_str::<Value>(&line) {
            nodes.extend(record["node"].as_str().map(str::to_owned));
        }
    }
}

/// The overlay `events` enables Kubernetes Events. `kubectl describe pod` shows them.
fn writes_an_event_for_repeated_rejections(kubectl: &Kubectl<'_>, from: &Pod, to: &Pod) {
    kubectl.run(&["apply", "-k", kubectl.create_overlay("events").to_str().unwrap()]);
    kubectl.run(&["rollout", "status", "--namespace=mesh-tracer", "daemonset/mesh-tracer", "--timeout=120s"]);
    for _ in 0..5 {
        kubectl.call(from, &format!("http://{}:9999/", to.ip));
    }
    let describe = || kubectl.run(&["describe", "pod", "--namespace=demo", &to.name]);
    let has_event = |text: &String| text.contains("mesh-tracer") && text.contains(&format!("{}:9999", to.name));
    let description = (0..80).map(|_| describe()).find(has_event).unwrap_or_else(describe);
    let event = description.lines().find(|line| line.contains(":9999")).unwrap_or_else(|| panic!("{description}"));
    assert!(event.contains("Warning") && event.contains("demo/web"), "{event}");
    let tracer = kubectl.pod("mesh-tracer", "mesh-tracer", 1);
    // Ask the daemon on node 1, where the client runs. The server has no socket for a refused call.
    let status = || kubectl.exec(&tracer, &["/mesh-tracer", "status"]);
    let has_events = |text: &String| text.contains("Kubernetes Events: ");
    let text = (0..80).map(|_| status()).find(has_events).unwrap_or_else(status);
    assert!(text.contains("Kubernetes Events: 1 written, 0 failed\n"), "{text}");
}

/// The old daemon writes all records before it ends, and neither daemon loses a kernel event.
fn loses_no_events_in_an_upgrade(kubectl: &Kubectl<'_>, from: &Pod, to: &Pod) {
    let before = kubectl.pod("mesh-tracer", "mesh-tracer", 1);
    let log = kubectl.spawn(&["logs", "--namespace=mesh-tracer", "--follow", &before.name]);
    let calls = kubectl.call_repeatedly(from, &format!("http://{}:8080/", to.ip));
    kubectl.run(&["rollout", "restart", "--namespace=mesh-tracer", "daemonset/mesh-tracer"]);
    kubectl.run(&["rollout", "status", "--namespace=mesh-tracer", "daemonset/mesh-tracer", "--timeout=120s"]);
    drop(calls);
    let log = log.wait_for_output();
    assert!(log.contains("stopped: ") && log.contains(" 0 not written, 0 kernel events lost"), "{log}");
    let after = kubectl.pod("mesh-tracer", "mesh-tracer", 1);
    assert_ne!(before.name, after.name);
    let status: Value =
        serde_json::from_str(&kubectl.exec(&after, &["/mesh-tracer", "status", "--output", "json"])).unwrap();
    for events in status["events"].as_array().unwrap() {
        let count = |stage: &str| events[stage].as_u64().unwrap();
        assert!(count("emitted") >= count("decoded") + count("malformed") + count("lost"), "{events}");
        assert_eq!(count("lost"), 0, "{events}");
    }
}
