//! A daemon that starts on the files of a released version, and traces the demo's mesh: its socket, its HTTP routes,
//! its metrics and its export. Each release gets a daemon, and all daemons trace the same calls.

use crate::page::ask_page;
use crate::releases::release_folders;
use crate::transcript::{Statements, assert_unbroken, describe_lines, describe_output, find_broken};
use serde_json::Value;
use std::fs;
use std::io::{BufRead, BufReader, Lines, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStderr, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;
use tempfile::TempDir;
use tracer_lab::{Mesh, MeshOptions};

const MAX_POLLS: u32 = 30;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The files that a daemon appends to. The first release has no failure journal.
const JOURNALS: [&str; 2] = ["journal.jsonl", "journal.jsonl.failures"];

struct Daemon {
    /// The folder of the release whose files the daemon started on.
    release: PathBuf,
    process: Child,
    log: Lines<BufReader<ChildStderr>>,
    folder: TempDir,
    listen: SocketAddr,
    /// The bodies of all requests to the collector.
    exported: Arc<Mutex<Vec<u8>>>,
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Daemon {
    /// Starts a daemon on copies of a release's journals and inventory.
    fn start(mesh: &Mesh, release: PathBuf) -> Self {
        let folder = tempfile::tempdir().unwrap();
        for name in find_journals(&release).chain(["inventory"]) {
            fs::copy(release.join(name), folder.path().join(name)).unwrap();
        }
        let listen = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let exported = Arc::default();
        let collector = start_collector(Arc::clone(&exported));
        let mut process = Command::new(tracer_tests::mesh_tracer())
            .args(["run", "--node-name", "node-1", "--journal", "journal.jsonl", "--inventory", "inventory"])
            .args(["--socket", "flows.sock", "--listen", &listen.to_string(), "--otlp-summary", "1s"])
            .args(["--otlp-endpoint", &format!("http://{collector}"), "--facts"])
            .arg(mesh.facts())
            .env_clear()
            .env("OTEL_EXPORTER_OTLP_COMPRESSION", "none")
            .current_dir(folder.path())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let log = BufReader::new(process.stderr.take().unwrap()).lines();
        Self { release, process, log, folder, listen, exported }
    }

    fn wait_until_ready(&mut self) {
        for line in self.log.by_ref().map(Result::unwrap) {
            eprintln!("{line}");
            assert!(!(line.contains("WARN") && line.contains("inventory")), "the released inventory does not open");
            if line.contains("INFO ready") {
                return;
            }
        }
        panic!("the daemon ended before it was ready");
    }

    fn ask_socket(&self, request: &str) -> String {
        let mut socket = UnixStream::connect(self.folder.path().join("flows.sock")).unwrap();
        writeln!(socket, "{request}").unwrap();
        std::io::read_to_string(socket).unwrap()
    }

    /// Returns the id of the flow from `search/es-0`, or `None` if the daemon has not reported it yet. The
    /// backlog also has such a flow from the released journal, but a daemon explains only its own flows.
    fn find_flow(&self) -> Option<String> {
        let released = fs::read_to_string(self.release.join("journal.jsonl")).unwrap();
        let records = self.ask_socket(r#"{"observe":{"backlog":"all","follow":false}}"#);
        let records = records.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let flows = records.filter(|record| record["client"]["pod"] == "es-0");
        flows.filter_map(|flow| flow["id"].as_str().map(str::to_owned)).find(|id| !released.contains(id))
    }

    /// Returns the statements of the release's transcript that are not true, or not yet.
    fn find_broken(&self) -> Vec<String> {
        let Some(id) = self.find_flow() else { return vec!["the daemon reports the flow from search/es-0".to_owned()] };
        find_broken(&self.release.join("daemon.txt"), |question| self.answer(&question.replace("FLOW_ID", &id)))
    }

    fn answer(&self, question: &str) -> Statements {
        match question.split_once(' ').unwrap() {
            ("socket", request) => describe_lines(&self.ask_socket(request)),
            ("mesh-tracer", args) => {
                let mut program = Command::new(tracer_tests::mesh_tracer());
                program.args(args.split(' ')).env_clear().current_dir(self.folder.path());
                describe_output(&program.output().unwrap())
            }
            ("GET", path) => {
                let mut stream = TcpStream::connect(self.listen).unwrap();
                write!(stream, "GET {path} HTTP/1.1\r\nhost: node-1\r\nconnection: close\r\n\r\n").unwrap();
                describe_response(&std::io::read_to_string(stream).unwrap())
            }
            ("page", request) => ask_page(&self.folder.path().join("flows.sock"), &self.release, request),
            ("export", _) => find_protobuf_names(&self.exported.lock().unwrap()),
            _ => panic!("unknown question: {question}"),
        }
    }
}

fn find_journals(release: &Path) -> impl Iterator<Item = &'static str> {
    JOURNALS.into_iter().filter(|name| release.join(name).exists())
}

/// Sends two requests on one connection. The application answers the second with an error.
fn fail_a_later_request(mesh: &Mesh) {
    let mut client = mesh
        .pod(&"shop/cart-0".parse().unwrap())
        .unwrap()
        .command(2000, tracer_tests::mesh_tracer().with_file_name("tracer-lab"));
    client.args(["pod-session", "10.96.0.70:8080", "--host", "web.shop:8080", "/", "/status/500"]);
    assert_eq!(String::from_utf8_lossy(&client.output().unwrap().stdout), "200\n500\n");
}

/// Returns the status of an HTTP response, and the type and the labels of each metric in it.
fn describe_response(response: &str) -> Statements {
    let mut statements = Statements::from([format!("status {}", response.split(' ').nth(1).unwrap())]);
    for line in response.lines() {
        if let Some(name_and_type) = line.strip_prefix("# TYPE ") {
            statements.insert(name_and_type.to_owned());
        } else if let Some((name, labels)) = line.split_once('{') {
            let labels = labels.split("\",").filter_map(|pair| pair.split_once('='));
            statements.extend(labels.map(|(label, _)| format!("{name} label {label}")));
        }
    }
    statements
}

/// Returns the short strings of a protobuf message. Such a string follows a byte with its length.
fn find_protobuf_names(message: &[u8]) -> Statements {
    let strings = (1..message.len()).filter_map(|start| message.get(start..start + usize::from(message[start - 1])));
    let is_name = |bytes: &&[u8]| bytes.iter().all(|byte| byte.is_ascii_lowercase() || b"8._".contains(byte));
    strings.filter(is_name).map(|bytes| String::from_utf8_lossy(bytes).into_owned()).collect()
}

/// Starts a stand-in for an OpenTelemetry collector, which appends each request's body to `bodies`.
fn start_collector(bodies: Arc<Mutex<Vec<u8>>>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let receive = move |stream: TcpStream| {
        let mut stream = BufReader::new(stream);
        let head: Vec<_> = stream.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        stream.by_ref().take(length.unwrap_or(0)).read_to_end(&mut bodies.lock().unwrap())?;
        stream.get_mut().write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")
    };
    thread::spawn(move || listener.incoming().try_for_each(|stream| receive(stream?)));
    address
}

#[test]
fn keeps_its_files_its_socket_its_routes_its_metrics_and_its_export() {
    let mesh = Mesh::up("demo", &MeshOptions::default()).unwrap_or_else(|error| panic!("{error:#}"));
    let mut daemons = release_folders().map(|release| Daemon::start(&mesh, release));
    daemons.iter_mut().for_each(Daemon::wait_until_ready);
    fail_a_later_request(&mesh);
    mesh.call_all(mesh.calls(), Duration::from_millis(60)).unwrap_or_else(|error| panic!("{error:#}"));
    for daemon in &daemons {
        let mut broken = daemon.find_broken();
        for _ in 0..MAX_POLLS {
            if broken.is_empty() {
                break;
            }
            #[expect(clippy::disallowed_methods, reason = "polls, because nothing announces new metrics")]
            thread::sleep(POLL_INTERVAL);
            broken = daemon.find_broken();
        }
        assert_unbroken(&broken);
        for name in find_journals(&daemon.release) {
            let [released, current] =
                [&daemon.release, daemon.folder.path()].map(|folder| fs::read(folder.join(name)).unwrap());
            assert!(current.starts_with(&released), "{name} of {} lost its records", daemon.release.display());
        }
    }
}
