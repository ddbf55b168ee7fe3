//! A fake daemon with sample flows, and a running `mesh-tracer page` that reads them.

use serde_json::{Value, json};
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use tracer_api::PodPlaces;

const NAMESPACES: [&str; 9] =
    ["shop", "data", "search", "monitoring", "payments", "identity", "edge", "batch", "legacy"];

/// The line with which a daemon marks the end of its backlog, and also the end of the stream. It looks like the line
/// that reports lost events and records, but both numbers are 0.
pub(crate) const END_MARK: &str =
    r#"{"version":"v1","time":"2026-11-24T04:57:00.000000000Z","node":"n1","lost":{"events":0,"records":0}}"#;
const STATUS: &str = r#"{"version":"v1","program":"mesh-tracer","node":"n1","kernel":"6.18","pid":1,"started":"2026-11-24T04:00:00Z","failures_since":"2026-11-24T04:00:00Z","time":"2026-11-24T05:00:00Z","ready":true,"waiting_for":[],"hooks":[{"name":"dns/ingress","required":false,"attached":true,"missed":0}],"events":[],"untracked_sockets":0,"facts":[],"records":{"made":0,"journal_written":0,"journal_lost":0,"readers":0,"readers_dropped":0,"readers_skipped":0},"memory":{"rss_anon_bytes":0,"rss_bytes":0}}"#;

/// The command in every fix of the fake daemon.
pub(crate) const FIX_COMMAND: &str = "kubectl create -f - <<'EOF'\nkind: Service\nEOF";

/// A PeerAuthentication that rejects plaintext to all pods of its namespace.
pub(crate) const STRICT: &str = "apiVersion: security.istio.io/v1\nkind: PeerAuthentication\nmetadata:\n  name: default\nspec:\n  mtls:\n    mode: STRICT\n";

/// Returns an answer to `explain` requests.
pub(crate) fn explanation() -> String {
    let answer: Value = json!({
        "version": "v1", "id": "n1-1-3", "class": "rejected", "reason": "plaintext-to-strict", "cause": "host-is-pod-ip",
        "security": "none", "basis": "observed", "candidates": [], "explanation": "e", "remedy": "r",
        "from": {"mesh": "sidecar"}, "to": {"ip": "10.244.1.70", "port": 8080, "mesh": "sidecar"},
        "steps": [
            {"at": "source", "says": "the sidecar captures 10.244.1.70:8080", "because": "capture rules of Pod shop/cart-0"},
            {"at": "source-proxy", "says": "no virtual host for 10.244.1.70: forwarded unchanged (PassthroughCluster)", "because": "ALLOW_ANY (mesh config)"},
            {"at": "destination-proxy", "says": "shop/web-0, port 8080 (HTTP, Service shop/web), STRICT: no filter chain matches, the proxy resets the connection", "because": "PeerAuthentication istio-system/default"}
        ],
        "caveats": ["the mesh configuration (ConfigMap istio) is not among the facts; Istio's defaults are assumed"],
        "patch": "apiVersion: v1\nkind: Service\nmetadata:\n  name: web-headless\n  namespace: shop\nspec:\n  clusterIP: None\n  selector:\n    app: web\n  ports:\n  - name: port-8080\n    port: 8080\n    protocol: TCP\n",
        "commands": [FIX_COMMAND],
        "patched": {"class": "headless-fallback", "reason": "any-host", "security": "mutual-tls"}
    });
    answer.to_string()
}

/// A socket that answers like a daemon. Its facts lack the namespace `deleted`.
pub(crate) struct FakeDaemon {
    dir: tempfile::TempDir,
    /// A channel that yields one `SyncSender` for each client that follows the flows. A test uses this sender to send more
    /// lines to the client. Dropping the sender ends the client's stream.
    pub(crate) clients: Receiver<SyncSender<String>>,
}

impl FakeDaemon {
    /// Starts the daemon. Each client that reads flows gets the lines of `backlog`, and then the end mark.
    /// `explanation` is the answer to every `explain` request.
    pub(crate) fn start(backlog: String, explanation: String) -> Self {
        Self::start_with_status(backlog, explanation, STATUS.to_owned(), String::new())
    }

    /// Starts a daemon that has watched from 10:00 to 10:15, the time of `flow_records`. `survey` is its `PathSurvey`.
    pub(crate) fn start_at_ten(backlog: String, survey: &Value) -> Self {
        let status =
            STATUS.replace("2026-11-24T04:00", "2026-11-23T10:00").replace("2026-11-24T05:00", "2026-11-23T10:15");
        Self::start_with_status(backlog, String::new(), status, survey.to_string())
    }

    /// Starts the daemon of a cluster with only this node.
    pub(crate) fn start_alone(backlog: String) -> Self {
        let facts = r#""facts":[{"kind":"Node","objects":1,"synced":true,"age_seconds":9,"malformed":0}]"#;
        Self::start_with_status(backlog, String::new(), STATUS.replace(r#""facts":[]"#, facts), String::new())
    }

    fn start_with_status(backlog: String, explanation: String, status: String, survey: String) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let listener = UnixListener::bind(dir.path().join("flows.sock")).unwrap();
        let (new_clients, clients) = sync_channel(64);
        thread::spawn(move || {
            for stream in listener.incoming() {
                let (backlog, explanation) = (backlog.clone(), explanation.clone());
                let (status, survey, new_clients) = (status.clone(), survey.clone(), new_clients.clone());
                // The thread ends with an error if the client closes the connection.
                thread::spawn(move || answer(&stream?, &backlog, &explanation, &status, &survey, &new_clients));
            }
        });
        Self { dir, clients }
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.dir.path().join("flows.sock")
    }
}

fn answer(
    mut stream: &UnixStream,
    backlog: &str,
    explanation: &str,
    status: &str,
    survey: &str,
    new_clients: &SyncSender<SyncSender<String>>,
) -> std::io::Result<()> {
    let mut request = String::new();
    BufReader::new(stream).read_line(&mut request)?;
    if request.starts_with(r#"{"survey""#) {
        return writeln!(stream, "{survey}");
    }
    if request.contains("status") && !request.contains("observe") {
        return writeln!(stream, "{status}");
    }
    if request.contains("explain") {
        return writeln!(stream, "{explanation}");
    }
    let request: Value = serde_json::from_str(&request)?;
    if let Some(names) = request["locate"].as_array() {
        let missing = names.iter().filter(|name| name["namespace"] == "deleted").map(|_| "deleted".into());
        let places = PodPlaces { missing_namespaces: missing.collect(), ..PodPlaces::default() };
        return writeln!(stream, "{}", json!(places));
    }
    if let Some(ids) = request["calls"].as_array() {
        let call = json!({"call": {"from": {"pod": {"namespace": "shop", "name": "cart-0"}}, "to": "10.244.0.5:8080",
                                   "uid": null, "sends": "other", "reason": "plaintext-to-strict", "cause": null}});
        return writeln!(stream, "{}", json!({"calls": vec![call; ids.len()]}));
    }
    if let Some(calls) = request["fix"].as_array() {
        let patched = json!({"class": "headless-fallback", "reason": "any-host", "security": "mutual-tls"});
        let repair = json!({"patched": patched, "by": [0], "caveats": []});
        let object = json!({"patch": "kind: Service\n", "commands": [FIX_COMMAND], "lowers_protection": []});
        return writeln!(stream, "{}", json!({"objects": [object], "repairs": vec![repair; calls.len()]}));
    }
    if request["observe"]["status"] == true {
        writeln!(stream, "{status}")?;
    }
    writeln!(stream, "{backlog}{END_MARK}")?;
    if request["observe"]["follow"] == false {
        return Ok(());
    }
    let (sender, lines) = sync_channel::<String>(64);
    new_clients.send(sender).unwrap();
    for line in lines {
        stream.write_all(line.as_bytes())?;
    }
    Ok(())
}

/// A running `mesh-tracer page`.
pub(crate) struct PageProcess {
    child: Child,
    pub(crate) address: SocketAddr,
    /// `http://127.0.0.1:PORT/SECRET/`
    pub(crate) url: String,
}

/// Returns the command `mesh-tracer page` for this socket.
pub(crate) fn page_command(socket: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
    command.arg("page").arg("--socket").arg(socket).args(args).env_remove("RUST_LOG").stdin(Stdio::null());
    command
}

impl PageProcess {
    /// Starts the page for the flows of a daemon.
    pub(crate) fn open(daemon: &FakeDaemon) -> Self {
        Self::spawn(&mut page_command(&daemon.socket(), &[]))
    }

    /// Starts the page for a daemon's flows since its start, which was more than 15 minutes ago.
    pub(crate) fn open_since_start(daemon: &FakeDaemon) -> Self {
        Self::spawn(&mut page_command(&daemon.socket(), &["--since", "2026-11-24T04:00:00Z"]))
    }

    /// Starts the page for a tape of the lab.
    pub(crate) fn open_tape(mesh: &str) -> Self {
        let tape = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/data/tapes").join(mesh).join("input.jsonl");
        Self::spawn(Command::new(env!("CARGO_BIN_EXE_mesh-tracer")).args(["page", "--tape"]).arg(tape))
    }

    pub(crate) fn spawn(command: &mut Command) -> Self {
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut url = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut url).unwrap();
        let url = url.trim_end().to_owned();
        let address = url.split('/').nth(2).unwrap().parse().unwrap();
        Self { child, address, url }
    }

    /// Returns `/SECRET/`, the path of the URL.
    pub(crate) fn secret(&self) -> &str {
        &self.url[self.url.len() - 34..]
    }

    /// Returns the anonymous memory of the process, in kB.
    pub(crate) fn resident_kb(&self) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap();
        let line = status.lines().find(|line| line.starts_with("RssAnon:")).unwrap();
        line.split_whitespace().nth(1).unwrap().parse().unwrap()
    }
}

impl Drop for PageProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns the records of the demo.
fn demo_records() -> Vec<Value> {
    let tape = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/data/tapes/demo/expected.jsonl");
    let text = fs::read_to_string(tape).unwrap();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Returns a flow in which the destination's proxy closed the connection without reading all data.
pub(crate) fn flow_rejected_by_proxy() -> Value {
    let is_rejected = |record: &Value| record["evidence"].to_string().contains("closed-unread");
    demo_records().into_iter().find(is_rejected).unwrap()
}

/// Returns one line for each number in `from..to`. Each line is a record of the tape `demo` with a new time and id. The
/// tape has few records, so they are used repeatedly, and most repetitions get other namespaces.
pub(crate) fn flow_lines(from: usize, to: usize) -> String {
    let templates = demo_records();
    let mut text = String::new();
    for number in from..to {
        let mut record = templates[number * 7 % templates.len()].clone();
        let round = number / templates.len();
        for endpoint in ["client", "server"] {
            // In the first round, the records keep their namespaces, because a test searches for `shop/cart-0`.
            if round > 0
                && let Some(namespace) = record[endpoint]["namespace"].as_str()
            {
                let index = NAMESPACES.iter().position(|name| *name == namespace).unwrap_or_default();
                record[endpoint]["namespace"] = json!(NAMESPACES[(index + round % 5) % NAMESPACES.len()]);
            }
        }
        let seconds = number / 20;
        record["time"] = json!(format!(
            "2026-11-24T{:02}:{:02}:{:02}.{:03}000000Z",
            5 + seconds / 3600,
            seconds / 60 % 60,
            seconds % 60,
            number % 20 * 50
        ));
        record["id"] = json!(format!("n1-1-{number}"));
        text.push_str(&record.to_string());
        text.push('\n');
    }
    text
}
