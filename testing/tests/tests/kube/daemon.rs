//! `run --kube`: readiness, status and metrics of the daemon. Needs root.

use crate::control_planes::{apply_all, apply_released_roles, config_map, injected_pod, istiod};
use crate::{account, namespace, pod, shared_server, start_server, write_kubeconfig};
use serde_json::Value;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, ChildStderr, Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;
use tracer_lab::kubernetes::{ApiServer, ApiServerOptions, Fault, FaultProxy, ServiceAccount};

struct Daemon {
    child: Child,
    log: std::io::Lines<BufReader<ChildStderr>>,
    dir: TempDir,
    listen: SocketAddr,
}

impl Daemon {
    fn start(dir: TempDir, mut command: Command) -> Self {
        let listen = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        command.args(["--socket", "flows.sock", "--node-name", "n1", "--listen", &listen.to_string()]);
        command.env_remove("RUST_LOG").current_dir(dir.path()).stdin(Stdio::null()).stdout(Stdio::null());
        let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
        let log = BufReader::new(child.stderr.take().unwrap()).lines();
        Self { child, log, dir, listen }
    }

    /// Reads the log up to a line that contains `words`.
    fn wait_for(&mut self, words: &str) {
        let mut seen = String::new();
        for line in self.log.by_ref() {
            let line = line.unwrap();
            if line.contains(words) {
                return;
            }
            seen = seen + &line + "\n";
        }
        panic!("no line with {words:?}:\n{seen}");
    }

    fn get(&self, path: &str) -> String {
        let mut stream = TcpStream::connect(self.listen).unwrap();
        write!(stream, "GET {path} HTTP/1.1\r\nhost: n1\r\nconnection: close\r\n\r\n").unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        answer
    }

    fn status(&self, format: &str) -> (Option<i32>, String) {
        let mut command = Command::new(tracer_tests::mesh_tracer());
        command.args(["status", "--output", format, "--socket"]).arg(self.dir.path().join("flows.sock"));
        let output = command.output().unwrap();
        (output.status.code(), String::from_utf8(output.stdout).unwrap())
    }

    /// Returns the status of the facts of one kind.
    fn facts(&self, kind: &str) -> Value {
        let status: Value = serde_json::from_str(&self.status("json").1).unwrap();
        status["facts"].as_array().unwrap().iter().find(|facts| facts["kind"] == kind).unwrap().clone()
    }

    /// Stops the daemon and returns the rest of its log.
    fn stop(mut self) -> String {
        let pid = rustix::process::Pid::from_child(&self.child);
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
        let log: String = self.log.by_ref().map(|line| line.unwrap() + "\n").collect();
        assert_eq!(self.child.wait().unwrap().code(), Some(0), "{log}");
        log
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _killed = self.child.kill();
        let _reaped = self.child.wait();
    }
}

async fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let waiting = tokio::time::timeout(Duration::from_mins(2), async {
        while !condition() {
            tokio::task::yield_now().await;
        }
    });
    waiting.await.expect(what);
}

async fn start_with_kubeconfig(server: &ApiServer, account: &ServiceAccount) -> Daemon {
    let mut command = Command::new(tracer_tests::mesh_tracer());
    command.args(["run", "--kube"]).env("KUBECONFIG", write_kubeconfig(server, account, &server.url()).await);
    Daemon::start(tempfile::tempdir().unwrap(), command)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn is_ready_after_the_initial_sync_and_reports_each_kind() {
    let server = shared_server().await;
    let test_pod = pod("daemon", "web-0", "10.7.0.1");
    server.etcd().put(&test_pod).await.unwrap();
    let mut daemon = start_with_kubeconfig(server, &account()).await;
    daemon.wait_for("INFO ready");
    assert!(daemon.get("/readyz").starts_with("HTTP/1.1 200"));
    let facts = daemon.facts("Pod");
    assert!(facts["objects"].as_u64().unwrap() >= 1 && facts["synced"] == true, "{facts}");
    assert!(facts["state"] == "watching" && facts["why"].is_null() && facts["heard_seconds"].is_u64(), "{facts}");
    let metrics = daemon.get("/metrics");
    for line in [r#"facts_synced{kind="Pod"} 1"#, r#"facts_received_bytes_total{kind="Pod"} "#] {
        assert!(metrics.contains(line), "{line} in {metrics}");
    }
    let (_, text) = daemon.status("text");
    assert!(text.lines().any(|line| line.starts_with("facts    Pod: ") && line.contains(", watching")), "{text}");
    let log = daemon.stop();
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
    let mut daemon = start_with_kubeconfig(server, &unprivileged).await;
    daemon.wait_for("add this rule to the role: {apiGroups: [\"\"], resources: [pods], verbs: [list, watch]}");
    daemon.wait_for("INFO ready");
    let facts = daemon.facts("Pod");
    assert!(facts["state"] == "forbidden" && facts["synced"] == false, "{facts}");
    assert!(facts["why"].as_str().unwrap().contains("resources: [pods]"), "{facts}");
    let (status, text) = daemon.status("text");
    assert_eq!(status, Some(1), "degraded");
    let line = text.lines().find(|line| line.contains("Deployment istio-system/istiod: cannot be read"));
    let line = line.unwrap_or_else(|| panic!("no line about istiod: {text}"));
    assert!(line.contains("resources: [deployments]"), "{line}");
    assert!(line.ends_with("until this is fixed, istiod's default settings are assumed"), "{line}");
    assert_eq!(text.matches("default settings").count(), 1, "{text}");
    daemon.stop();
}

/// Runs the commands that `status` prints.
fn run_printed_commands(server: &ApiServer, daemon: &Daemon) {
    let (_, text) = daemon.status("text");
    let commands: Vec<_> = text.lines().map(str::trim).filter(|line| line.starts_with("kubectl ")).collect();
    assert!(!commands.is_empty(), "{text}");
    let output = server.shell(&commands.join(" && ")).unwrap().output().unwrap();
    assert!(output.status.success(), "{commands:?}: {output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fails_without_the_mesh_configuration_and_prints_commands_that_cure_it() {
    let server = start_server(ApiServerOptions::default()).await;
    apply_released_roles(&server).await;
    let mut daemon = start_with_kubeconfig(&server, &account()).await;
    daemon.wait_for("INFO ready");
    let problem = |daemon: &Daemon| daemon.facts("MeshConfig")["why"].as_str().map(str::to_owned);
    assert_eq!(problem(&daemon), None, "a cluster without Istio is no problem");
    for (kind, resource) in
        [("IstioGateway", "gateways.networking.istio.io"), ("Gateway", "gateways.gateway.networking")]
    {
        let facts = daemon.facts(kind);
        assert!(facts["state"] == "withheld" && facts["commands"].to_string().contains(resource), "{facts}");
    }
    assert!(!daemon.status("json").1.contains("Secret"));

    let own = config_map("mesh", "istio-1-30", "rootNamespace: mesh");
    apply_all(&server, [namespace("mesh"), istiod("mesh", "1-30", None), own]).await;
    server.etcd().put(&injected_pod("1-30")).await.unwrap();
    daemon.wait_for("no control plane of Istio was found, although the pod default/web-1-30 is in a mesh");
    assert_eq!(daemon.status("text").0, Some(1));
    assert!(daemon.get("/readyz").starts_with("HTTP/1.1 200"));
    assert!(daemon.get("/metrics").contains(r#"facts_synced{kind="MeshConfig"} 0"#));
    run_printed_commands(&server, &daemon);

    // A forbidden watch is repeated after a minute. A new daemon saves this time.
    daemon.stop();
    let mut daemon = start_with_kubeconfig(&server, &account()).await;
    daemon.wait_for("INFO ready");
    let facts = daemon.facts("MeshConfig");
    assert!(facts["state"] == "forbidden" && facts["why"].as_str().unwrap().contains("mesh/istio-1-30"), "{facts}");
    run_printed_commands(&server, &daemon);

    daemon.stop();
    let mut daemon = start_with_kubeconfig(&server, &account()).await;
    daemon.wait_for("INFO ready");
    assert_eq!(problem(&daemon), None);
    let (_, text) = daemon.status("text");
    let found = "istio    revision 1-30 in namespace mesh: Deployment istiod-1-30, version 1.30.3, root namespace mesh";
    assert!(text.contains(found) && !text.contains("kubectl"), "{text}");
    assert!(daemon.get("/metrics").contains(r#"facts_synced{kind="MeshConfig"} 1"#));
    daemon.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn is_degraded_while_a_requested_namespace_cannot_be_read() {
    let server = shared_server().await;
    server.admin().apply(&namespace("unreadable")).await.unwrap();
    let proxy = FaultProxy::start(server.admin()).await.unwrap();
    proxy.set_fault(Fault::FailingNamespaces);
    let mut command = Command::new(tracer_tests::mesh_tracer());
    command.args(["run", "--kube"]).env("KUBECONFIG", write_kubeconfig(server, &account(), &proxy.url()).await);
    let mut daemon = Daemon::start(tempfile::tempdir().unwrap(), command);
    daemon.wait_for("INFO ready");
    // To find a fix for this call, the daemon must read the pods and EndpointSlices in the client's namespace. The
    // `FaultProxy` answers these requests with status 500.
    let call = serde_json::json!({
        "from": { "pod": { "namespace": "unreadable", "name": "web-0" } }, "to": "10.7.2.1:80", "sends": "other",
        "reason": "plaintext-to-strict",
    });
    let mut socket = UnixStream::connect(daemon.dir.path().join("flows.sock")).unwrap();
    writeln!(socket, "{}", serde_json::json!({ "fix": [call] })).unwrap();
    let problem = || daemon.facts("EndpointSlice")["why"].as_str().map(str::to_owned);
    wait_until("the status has the problem", || problem().is_some_and(|why| why.contains("namespace unreadable")))
        .await;
    assert_eq!(daemon.status("text").0, Some(1), "degraded");
    proxy.set_fault(Fault::None);
    wait_until("the problem is gone", || problem().is_none()).await;
    daemon.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keeps_the_facts_and_reports_their_age_during_an_outage() {
    let mut server = start_server(ApiServerOptions::default()).await;
    server.etcd().put(&pod("down", "web-0", "10.7.1.1")).await.unwrap();
    let mut daemon = start_with_kubeconfig(&server, &account()).await;
    daemon.wait_for("INFO ready");
    assert_eq!(daemon.facts("Pod")["objects"], 1);

    server.kill();
    daemon.wait_for("Pod: failing, known objects may be stale: ");
    wait_until("the status has the problem", || daemon.facts("Pod")["state"] == "failing").await;
    let facts = daemon.facts("Pod");
    assert!(facts["state"] == "failing" && facts["objects"] == 1 && facts["synced"] == true, "{facts}");
    assert!(facts["heard_seconds"].is_u64() && facts["why"].as_str().unwrap().contains("may be stale"), "{facts}");
    let (status, text) = daemon.status("text");
    assert!(status == Some(1) && text.lines().any(|line| line.contains("Pod: ") && line.contains("failing")), "{text}");
    assert!(daemon.get("/readyz").starts_with("HTTP/1.1 200"), "the daemon stays ready");
    let age = |daemon: &Daemon| daemon.facts("Pod")["heard_seconds"].as_u64().unwrap();
    let before = age(&daemon);
    wait_until("the facts get older", || age(&daemon) > before).await;

    server.restart().await.unwrap();
    server.etcd().put(&pod("down", "web-1", "10.7.1.2")).await.unwrap();
    wait_until("the watch continues", || daemon.facts("Pod")["objects"] == 2).await;
    // A server that has just started may end a watch again, also after it has delivered the new pod.
    wait_until("the watch works", || daemon.facts("Pod")["state"] == "watching").await;
    daemon.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_kernel_events_while_the_api_server_does_not_answer() {
    let server = shared_server().await;
    // The kernel accepts connections, but no process answers.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://{}", silent.local_addr().unwrap());
    let mut command = Command::new(tracer_tests::mesh_tracer());
    command
        .args(["run", "--kube", "--scope", "all"])
        .env("KUBECONFIG", write_kubeconfig(server, &account(), &url).await);
    let mut daemon = Daemon::start(tempfile::tempdir().unwrap(), command);
    daemon.wait_for("tracing node n1");
    assert!(
        !daemon.dir.path().join("flows.sock").exists(),
        "the socket appears only when the daemon is ready, or after a timeout"
    );
    daemon.wait_for("not ready yet, waiting for the facts");
    let decoded = |daemon: &Daemon| {
        let status: Value = serde_json::from_str(&daemon.status("json").1).unwrap();
        let mut events = status["events"].as_array().unwrap().iter();
        events.find(|events| events["kind"] == "connect").map_or(0, |connects| connects["decoded"].as_u64().unwrap())
    };
    drop(TcpStream::connect(silent.local_addr().unwrap()).unwrap());
    wait_until("the connect event is decoded", || decoded(&daemon) > 0).await;
    let ready = daemon.get("/readyz");
    assert!(ready.starts_with("HTTP/1.1 503") && ready.contains("the facts"), "{ready}");
    assert!(daemon.get("/livez").starts_with("HTTP/1.1 200"));
    let log = daemon.stop();
    assert!(!log.contains("unwritten records are lost"), "the daemon must stop in time: {log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn uses_the_service_account_inside_a_pod() {
    let server = shared_server().await;
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("token"), account().token(server).await.unwrap()).unwrap();
    fs::write(dir.path().join("namespace"), "mesh-tracer").unwrap();
    fs::copy(server.ca(), dir.path().join("ca.crt")).unwrap();
    // In a pod, the kubelet mounts the files of the ServiceAccount at /var/run/secrets/kubernetes.io/serviceaccount.
    // The script puts them at this path too, in a mount namespace that only the daemon uses. It writes to /run, because
    // /var/run is a link to /run.
    let script = r#"mount -t tmpfs tmpfs /run && mkdir -p /run/secrets/kubernetes.io && ln -s "$0" /run/secrets/kubernetes.io/serviceaccount && exec "$@""#;
    let mut command = Command::new("unshare");
    command
        .args(["--mount", "sh", "-c", script])
        .arg(dir.path())
        .args([tracer_tests::mesh_tracer().to_str().unwrap(), "run"]);
    let (host, port) = server
        .url()
        .strip_prefix("https://")
        .unwrap()
        .split_once(':')
        .map(|(a, b)| (a.to_owned(), b.to_owned()))
        .unwrap();
    command.env("KUBERNETES_SERVICE_HOST", host).env("KUBERNETES_SERVICE_PORT", port).env_remove("KUBECONFIG");
    assert!(Path::new("/var/run").canonicalize().unwrap() == Path::new("/run"));
    let mut daemon = Daemon::start(dir, command);
    daemon.wait_for("INFO ready");
    assert_eq!(daemon.facts("Pod")["state"], "watching");
    daemon.stop();
}

#[test]
fn rejects_invalid_sources_of_facts() {
    let run = |args: &[&str], has_service_host: bool| {
        let mut command = Command::new(tracer_tests::mesh_tracer());
        command.arg("run").args(args).env_remove("KUBERNETES_SERVICE_HOST").env("KUBECONFIG", "/nonexistent/config");
        if has_service_host {
            command.env("KUBERNETES_SERVICE_HOST", "10.96.0.1").env_remove("KUBECONFIG");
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
