//! A daemon that starts on the files of a released version, and traces the demo's mesh: its socket, its HTTP routes,
//! its metrics and its export. Each release gets a daemon, and all daemons trace the same calls.

use crate::page::ask_page;
use crate::releases::release_folders;
use crate::transcript::{Statements, assert_unbroken, describe_lines, describe_output, find_broken};
use serde_json::Value;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;
use tempfile::TempDir;
use tracer_harness::processes::{Daemon, DaemonBuilder, FactsSource, poll};
use tracer_lab::{Mesh, MeshOptions};

/// The files that a daemon appends to, by their names in a release's folder and in the DaemonSet. The first release has
/// no failure journal.
const JOURNALS: [(&str, &str); 2] =
    [("journal.jsonl", Daemon::JOURNAL), ("journal.jsonl.failures", "flows.jsonl.failures")];

/// A node whose daemon has replaced that of a release.
struct UpgradedNode {
    /// The folder of the release whose files the daemon started on.
    release: PathBuf,
    daemon: Daemon,
    _folder: TempDir,
    /// The bodies of all requests to the collector.
    exported: Arc<Mutex<Vec<u8>>>,
}

impl UpgradedNode {
    /// Starts a daemon on copies of a release's journals and inventory.
    fn start(mesh: &Mesh, release: PathBuf) -> Self {
        let folder = tempfile::tempdir().unwrap();
        for (released, shipped) in find_journals(&release).chain([("inventory", Daemon::INVENTORY)]) {
            fs::copy(release.join(released), folder.path().join(shipped)).unwrap();
        }
        let exported = Arc::default();
        let collector = start_collector(Arc::clone(&exported));
        let daemon = DaemonBuilder::new(tracer_tests::mesh_tracer(), FactsSource::File(&mesh.facts()))
            .folder(folder.path())
            .node_cgroup(mesh.cgroup())
            .args(&["--otlp-summary", "1s", "--otlp-endpoint", &format!("http://{collector}")])
            .env("OTEL_EXPORTER_OTLP_COMPRESSION", "none")
            .start()
            .unwrap();
        let has_warning = daemon.log().lines().any(|line| line.contains("WARN") && line.contains("inventory"));
        assert!(!has_warning, "the released inventory does not open");
        Self { release, daemon, _folder: folder, exported }
    }

    /// Returns the id of the flow from `search/es-0`, or `None` if the daemon has not reported it yet. The
    /// backlog also has such a flow from the released journal, but a daemon explains only its own flows.
    fn find_flow(&self) -> Option<String> {
        let released = fs::read_to_string(self.release.join("journal.jsonl")).unwrap();
        let records = self.daemon.ask(r#"{"observe":{"backlog":"all","follow":false}}"#).unwrap();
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
            ("socket", request) => describe_lines(&self.daemon.ask(request).unwrap()),
            ("mesh-tracer", args) => {
                let mut program = Command::new(tracer_tests::mesh_tracer());
                program.args(args.split(' ')).env_clear().current_dir(&self.daemon.folder);
                describe_output(&program.output().unwrap())
            }
            ("GET", path) => describe_response(&self.daemon.get(path).unwrap()),
            ("page", request) => ask_page(&self.daemon.path(Daemon::SOCKET), &self.release, request),
            ("export", _) => find_protobuf_names(&self.exported.lock().unwrap()),
            _ => panic!("unknown question: {question}"),
        }
    }
}

fn find_journals(release: &Path) -> impl Iterator<Item = (&'static str, &'static str)> {
    JOURNALS.into_iter().filter(|(name, _)| release.join(name).exists())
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
    // The transcripts name the addresses in the files of the mesh.
    let mesh = Mesh::up("demo", &MeshOptions::default()).unwrap_or_else(|error| panic!("{error:#}"));
    let nodes = release_folders().map(|release| UpgradedNode::start(&mesh, release));
    fail_a_later_request(&mesh);
    mesh.call_in_turn(mesh.calls(), Duration::from_millis(60)).unwrap_or_else(|error| panic!("{error:#}"));
    for node in &nodes {
        let broken = poll(|| Some(node.find_broken()).filter(Vec::is_empty));
        assert_unbroken(&broken.unwrap_or_else(|| node.find_broken()));
        for (name, shipped) in find_journals(&node.release) {
            let [released, current] =
                [node.release.join(name), node.daemon.path(shipped)].map(|file| fs::read(file).unwrap());
            assert!(current.starts_with(&released), "{name} of {} lost its records", node.release.display());
        }
    }
}
