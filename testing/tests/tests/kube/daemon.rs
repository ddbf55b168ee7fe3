//! `run --kube`: readiness, status and metrics of the daemon. Needs root.

use crate::control_planes::{apply_all, apply_released_roles, config_map, injected_pod, istiod};
use crate::{account, namespace, pod, shared_server, start_server, write_kubeconfig};
use serde_json::Value;
use std::fs;
use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::process::Command;
use tracer_harness::processes::{Daemon, DaemonBuilder, FactsSource, poll};
use tracer_lab::kubernetes::{ApiServer, ApiServerOptions, Fault, FaultProxy, ServiceAccount};

pub(crate) fn build_daemon(facts: FactsSource<'_>) -> DaemonBuilder<'_> {
    DaemonBuilder::new(tracer_tests::mesh_tracer(), facts).env("NODE_NAME", "n1")
}

pub(crate) async fn start_with_kubeconfig(server: &ApiServer, account: &ServiceAccount) -> Daemon {
    build_daemon(FactsSource::Kube(&write_kubeconfig(server, account, &server.url()).await)).start().unwrap()
}

/// Returns the exit status and the text of `status`.
pub(crate) fn read_status(daemon: &Daemon) -> (Option<i32>, String) {
    let output = daemon.client(&["status"]).output().unwrap();
    (output.status.code(), String::from_utf8(output.stdout).unwrap())
}

/// Returns the status of the facts of one kind.
fn read_facts(daemon: &Daemon, kind: &str) -> Value {
    daemon.status().unwrap()["facts"].as_array().unwrap().iter().find(|facts| facts["kind"] == kind).unwrap().clone()
}

pub(crate) fn wait_until(what: &str, condition: impl Fn() -> bool) {
    poll(|| condition().then_some(())).expect(what);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn is_ready_after_the_initial_sync_and_reports_each_kind() {
    let server = shared_server().await;
    let test_pod = pod("daemon", "web-0", "10.7.0.1");
    server.etcd().put(&test_pod).await.unwrap();
    let daemon = start_with_kubeconfig(server, &account()).await;
    assert!(daemon.get("/readyz").unwrap().starts_with("HTTP/1.1 200"));
    let facts = read_facts(&daemon, "Pod");
    assert!(facts["objects"].as_u64().unwrap() >= 1 && facts["synced"] == true, "{facts}");
    assert!(facts["state"] == "watching" && facts["why"].is_null() && facts["heard_seconds"].is_u64(), "{facts}");
    let metrics = daemon.get("/metrics").unwrap();
    for line in [r#"facts_synced{kind="Pod"} 1"#, r#"facts_received_bytes_total{kind="Pod"} "#] {
        assert!(metrics.contains(line), "{line} in {metrics}");
    }
    let (_, text) = read_status(&daemon);
    assert!(text.lines().any(|line| line.starts_with("facts    Pod: ") && line.contains(", watching")), "{text}");
    daemon.stop().unwrap();
    let log = daemon.log();
    assert!(log.contains("stopped: "), "{log}");
    server.etcd().delete(&test_pod).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn is_ready_but_degraded_if_a_kind_is_forbidden() {
    let server = shared_server().await;
    let unprivileged = ServiceAccount::new("default", "default");
    let account = serde_json::json!({
        "apiVersion": "v1", "kind": "ServiceAccount", "metadata": { "name": "default", "namespace": "default" },
    });
    server.admin().apply(&account).await.unwrap();
    let daemon = start_with_kubeconfig(server, &unprivileged).await;
    daemon
        .wait_for_log("add this rule to the role: {apiGroups: [\"\"], resources: [pods], verbs: [list, watch]}")
        .unwrap();
    let facts = read_facts(&daemon, "Pod");
    assert!(facts["state"] == "forbidden" && facts["synced"] == false, "{facts}");
    assert!(facts["why"].as_str().unwrap().contains("resources: [pods]"), "{facts}");
    let (status, text) = read_status(&daemon);
    assert_eq!(status, Some(1), "degraded");
    let line = text.lines().find(|line| line.contains("Deployment istio-system/istiod: cannot be read"));
    let line = line.unwrap_or_else(|| panic!("no line about istiod: {text}"));
    assert!(line.contains("resources: [deployments]"), "{line}");
    assert!(line.ends_with("until this is fixed, istiod's default settings are assumed"), "{line}");
    assert_eq!(text.matches("default settings").count(), 1, "{text}");
    daemon.stop().unwrap();
}

/// Runs the commands that `status` prints.
pub(crate) fn run_printed_commands(server: &ApiServer, daemon: &Daemon) {
    let (_, text) = read_status(daemon);
    let commands: Vec<_> = text.lines().map(str::trim).filter(|line| line.starts_with("kubectl ")).collect();
    assert!(!commands.is_empty(), "{text}");
    let output = server.shell(&commands.join(" && ")).unwrap().output().unwrap();
    assert!(output.status.success(), "{commands:?}: {output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fails_without_the_mesh_configuration_and_prints_commands_that_cure_it() {
    let server = start_server(ApiServerOptions::default()).await;
    apply_released_roles(&server).await;
    let daemon = start_with_kubeconfig(&server, &account()).await;
    let problem = |daemon: &Daemon| read_facts(daemon, "MeshConfig")["why"].as_str().map(str::to_owned);
    assert_eq!(problem(&daemon), None, "a cluster without Istio is no problem");
    for (kind, resource) in [
        ("IstioGateway", "gateways.networking.istio.io"),
        ("Gateway", "gateways.gateway.networking"),
        ("ProxyConfig", "proxyconfigs.networking.istio.io"),
        ("TrafficExtension", "trafficextensions.extensions.istio.io"),
    ] {
        let facts = read_facts(&daemon, kind);
        assert!(facts["state"] == "withheld" && facts["commands"].to_string().contains(resource), "{facts}");
    }
    assert!(!daemon.status().unwrap().to_string().contains("Secret"));

    let own = config_map("mesh", "istio-1-30", "rootNamespace: mesh");
    apply_all(&server, [namespace("mesh"), istiod("mesh", "1-30", None), own]).await;
    server.etcd().put(&injected_pod("1-30")).await.unwrap();
    daemon.wait_for_log("no control plane of Istio was found, although the pod default/web-1-30 is in a mesh").unwrap();
    assert_eq!(read_status(&daemon).0, Some(1));
    assert!(daemon.get("/readyz").unwrap().starts_with("HTTP/1.1 200"));
    assert!(daemon.get("/metrics").unwrap().contains(r#"facts_synced{kind="MeshConfig"} 0"#));
    run_printed_commands(&server, &daemon);

    // A forbidden watch is repeated after a minute. A new daemon saves this time.
    daemon.stop().unwrap();
    let daemon = start_with_kubeconfig(&server, &account()).await;
    let facts = read_facts(&daemon, "MeshConfig");
    assert!(facts["state"] == "forbidden" && facts["why"].as_str().unwrap().contains("mesh/istio-1-30"), "{facts}");
    run_printed_commands(&server, &daemon);

    daemon.stop().unwrap();
    let daemon = start_with_kubeconfig(&server, &account()).await;
    assert_eq!(problem(&daemon), None);
    let (_, text) = read_status(&daemon);
    let found = "istio    revision 1-30 in namespace mesh: Deployment istiod-1-30, version 1.30.3, root namespace mesh";
    assert!(text.contains(found) && !text.contains("kubectl"), "{text}");
    assert!(daemon.get("/metrics").unwrap().contains(r#"facts_synced{kind="MeshConfig"} 1"#));
    daemon.stop().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn is_degraded_while_a_requested_namespace_cannot_be_read() {
    let server = shared_server().await;
    server.admin().apply(&namespace("unreadable")).await.unwrap();
    let proxy = FaultProxy::start(server.admin()).await.unwrap();
    proxy.set_fault(Fault::FailingNamespaces);
    let kubeconfig = write_kubeconfig(server, &account(), &proxy.url()).await;
    let daemon = build_daemon(FactsSource::Kube(&kubeconfig)).start().unwrap();
    // To find a fix for this call, the daemon must read the pods and EndpointSlices in the client's namespace. The
    // `FaultProxy` answers these requests with status 500.
    let call = serde_json::json!({
        "from": { "pod": { "namespace": "unreadable", "name": "web-0" } }, "to": "10.7.2.1:80", "sends": "other",
        "reason": "plaintext-to-strict",
    });
    let mut socket = UnixStream::connect(daemon.path("flows.sock")).unwrap();
    writeln!(socket, "{}", serde_json::json!({ "fix": [call] })).unwrap();
    let problem = || read_facts(&daemon, "EndpointSlice")["why"].as_str().map(str::to_owned);
    wait_until("the status has the problem", || problem().is_some_and(|why| why.contains("namespace unreadable")));
    assert_eq!(read_status(&daemon).0, Some(1), "degraded");
    proxy.set_fault(Fault::None);
    wait_until("the problem is gone", || problem().is_none());
    daemon.stop().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keeps_the_facts_and_reports_their_age_during_an_outage() {
    let mut server = start_server(ApiServerOptions::default()).await;
    server.etcd().put(&pod("down", "web-0", "10.7.1.1")).await.unwrap();
    let daemon = start_with_kubeconfig(&server, &account()).await;
    assert_eq!(read_facts(&daemon, "Pod")["objects"], 1);

    server.kill();
    daemon.wait_for_log("Pod: failing, known objects may be stale: ").unwrap();
    wait_until("the status has the problem", || read_facts(&daemon, "Pod")["state"] == "failing");
    let facts = read_facts(&daemon, "Pod");
    assert!(facts["state"] == "failing" && facts["objects"] == 1 && facts["synced"] == true, "{facts}");
    assert!(facts["heard_seconds"].is_u64() && facts["why"].as_str().unwrap().contains("may be stale"), "{facts}");
    let (status, text) = read_status(&daemon);
    assert!(status == Some(1) && text.lines().any(|line| line.contains("Pod: ") && line.contains("failing")), "{text}");
    assert!(daemon.get("/readyz").unwrap().starts_with("HTTP/1.1 200"), "the daemon stays ready");
    let age = |daemon: &Daemon| read_facts(daemon, "Pod")["heard_seconds"].as_u64().unwrap();
    let before = age(&daemon);
    wait_until("the facts get older", || age(&daemon) > before);

    server.restart().await.unwrap();
    server.etcd().put(&pod("down", "web-1", "10.7.1.2")).await.unwrap();
    wait_until("the watch continues", || read_facts(&daemon, "Pod")["objects"] == 2);
    // A server that has just started may end a watch again, also after it has delivered the new pod.
    wait_until("the watch works", || read_facts(&daemon, "Pod")["state"] == "watching");
    daemon.stop().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_kernel_events_while_the_api_server_does_not_answer() {
    let server = shared_server().await;
    // The kernel accepts connections, but no process answers.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://{}", silent.local_addr().unwrap());
    let kubeconfig = write_kubeconfig(server, &account(), &url).await;
    let daemon = build_daemon(FactsSource::Kube(&kubeconfig)).args(&["--scope", "all"]).start_unready().unwrap();
    assert!(
        !daemon.path("flows.sock").exists(),
        "the socket appears only when the daemon is ready, or after a timeout"
    );
    daemon.wait_for_log("not ready yet, waiting for the facts").unwrap();
    let decoded = |daemon: &Daemon| {
        let status = daemon.status().unwrap();
        let mut events = status["events"].as_array().unwrap().iter();
        events.find(|events| events["kind"] == "connect").map_or(0, |connects| connects["decoded"].as_u64().unwrap())
    };
    drop(TcpStream::connect(silent.local_addr().unwrap()).unwrap());
    wait_until("the connect event is decoded", || decoded(&daemon) > 0);
    let ready = daemon.get("/readyz").unwrap();
    assert!(ready.starts_with("HTTP/1.1 503") && ready.contains("the facts"), "{ready}");
    assert!(daemon.get("/livez").unwrap().starts_with("HTTP/1.1 200"));
    daemon.stop().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn uses_the_service_account_inside_a_pod() {
    let server = shared_server().await;
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("token"), account().token(server).await.unwrap()).unwrap();
    fs::write(dir.path().join("namespace"), "mesh-tracer").unwrap();
    fs::copy(server.ca(), dir.path().join("ca.crt")).unwrap();
    let address = server.address();
    let (host, port) = address.split_once(':').unwrap();
    let in_pod = build_daemon(FactsSource::ServiceAccount(dir.path()));
    let daemon = in_pod.env("KUBERNETES_SERVICE_HOST", host).env("KUBERNETES_SERVICE_PORT", port).start().unwrap();
    assert_eq!(read_facts(&daemon, "Pod")["state"], "watching");
    daemon.stop().unwrap();
}

#[test]
fn rejects_invalid_sources_of_facts() {
    let run = |args: &[&str], has_service_host: bool| {
        let mut command = Command::new(tracer_tests::mesh_tracer());
        command.arg("run").args(args).env_remove("KUBERNETES_SERVICE_HOST").env("KUBECONFIG", "/nonexistent/config");
        if has_service_host {
            command.env("KUBERNETES_SERVICE_HOST", "127.0.0.1").env_remove("KUBECONFIG");
        }
        let output = command.output().unwrap();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("flows.sock");
    let socket = socket.to_str().unwrap();
    for (args, has_service_host, words) in [
        (&["--kube", "--facts", "x.yaml"][..], false, "--facts cannot be used with --kube"),
        (&[][..], false, "no facts are given; use --kube"),
        (&["--facts", "x.yaml", "--pods", "node"][..], false, "--pods=node requires --kube"),
        (&["--kube"][..], false, "cannot read kubeconfig /nonexistent/config"),
        (&["--kube=other"][..], false, "/nonexistent/config"),
        (&[][..], true, "this is not a pod"),
    ] {
        let all_args = [args, &["--listen", "127.0.0.1:0", "--socket", socket]].concat();
        let (status, errors) = run(&all_args, has_service_host);
        assert!(errors.contains(words), "{args:?}: {errors}");
        assert!(matches!(status, Some(2 | 3)), "{args:?}: {status:?}");
    }
}
