//! The errors of one gRPC channel that has worked before, through two real sidecars.

use crate::mesh_run::{build_daemon, start_daemon, start_mesh, stop_and_read};
use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use tracer_api::Record;
use tracer_lab::{Mesh, MeshOptions, PodName};

const ADDRESS: &str = "10.244.1.20:9500";
const AUTHORITY: &str = "db.data.svc.cluster.local:9500";

/// Returns the number of failed requests by their reason or symptom, and their gRPC status.
fn count_failures(records: &[Record]) -> BTreeMap<(&str, Option<u8>), u64> {
    let mut counts = BTreeMap::new();
    for record in records.iter().filter(|record| record.is_failure()) {
        let name = record.gap().or(record.symptom.as_ref().map(|symptom| &*symptom.code)).or(record.reason.as_deref());
        let status = record.failure.as_ref().and_then(|failure| failure.grpc_status);
        *counts.entry((name.unwrap_or("unknown"), status)).or_default() += record.flow_count();
    }
    counts
}

fn run(command: &mut Command) -> String {
    let output = command.stderr(Stdio::inherit()).output().expect("the client starts");
    assert!(output.status.success(), "the client ended with {}", output.status);
    String::from_utf8(output.stdout).expect("text")
}

#[test]
fn counts_each_error_among_a_hundred_streams() {
    let mesh = start_mesh("strict", &MeshOptions::default());
    let daemon = start_daemon(build_daemon("grpc", &mesh, &mesh.facts()));
    mesh.prioritize(&[]).expect("a running mesh");
    let client = mesh.pod(&PodName::new("shop", "client")).expect("the client");
    let mut calls = client.command(2000, tracer_tests::mesh_tracer().with_file_name("tracer-lab"));
    run(calls.args(["grpc", "--to", &mesh.translate(ADDRESS), "--authority", AUTHORITY, "--calls", "3000"]));
    assert_eq!(count_failures(&stop_and_read(&daemon).1), [(("application-error", Some(13)), 30)].into());
}

fn find_wheels() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../.setup/grpc")
}

fn start_python_mesh(title: &str, envoy: Option<PathBuf>) -> Mesh {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    // The lab's own application leaves the port to Python, and the routes get a timeout that the facts do not have.
    let (strict, folder) = (tests.join("../lab/meshes/strict"), Path::new(env!("CARGO_TARGET_TMPDIR")).join(title));
    fs::create_dir_all(&folder).expect("a folder");
    for name in ["apps.yaml", "calls.jsonl", "cluster.yaml", "envoy.json"] {
        let text = fs::read_to_string(strict.join(name)).expect("a file of the mesh");
        let text = text.replace("    9500: http\n", "").replace(r#""timeout":"0s""#, r#""timeout":"3s""#);
        let text = text.replace(r#""max_grpc_timeout":"0s""#, r#""auto_host_rewrite":false"#);
        fs::write(folder.join(name), text).expect("a copy");
    }
    start_mesh("strict", &MeshOptions { envoy, folder: Some(folder), ..MeshOptions::default() })
}

fn build_peer(mesh: &Mesh, namespace: &str, name: &str) -> Command {
    let mut python = mesh.pod(&PodName::new(namespace, name)).expect("a pod").command(0, "python3");
    python
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/meshes/grpc/peer.py"))
        .env("PYTHONPATH", find_wheels());
    python
}

/// Starts a peer, and waits for this line. The peer goes on when its input ends.
fn start_peer(command: &mut Command, line: &str) -> Child {
    let mut peer = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("a peer");
    assert!(BufReader::new(peer.stdout.as_mut().expect("a pipe")).lines().any(|own| own.expect("text") == line));
    peer
}

#[test]
#[ignore = "full: needs gRPC's Python library"]
fn judges_a_channel_whose_statuses_are_older_than_the_daemon() {
    for (request, has_server, expected) in [
        ("work", false, Some((("app-not-listening", None), 20))),
        ("work", true, None),
        ("miss", true, Some((("grpc-status", None), 0))),
    ] {
        let mesh = start_python_mesh("older-python-mesh", None);
        let server = has_server.then(|| start_peer(build_peer(&mesh, "data", "db-0").arg("serve"), "listening"));
        let mut client = build_peer(&mesh, "shop", "client");
        client.args([&mesh.translate(ADDRESS), AUTHORITY, request, request, "pause"]).args([request; 20]);
        let client = start_peer(&mut client, "paused");
        let daemon = start_daemon(build_daemon("older-python", &mesh, &mesh.facts()));
        assert!(client.wait_with_output().expect("the client ends").status.success());
        let (_, records) = stop_and_read(&daemon);
        server.map(Child::wait_with_output).transpose().expect("the server ends with its input");
        assert_eq!(count_failures(&records), expected.into_iter().collect(), "{request}");
    }
}

#[test]
#[ignore = "full: needs gRPC's Python library and an older Envoy"]
fn counts_the_errors_and_resets_of_the_python_library_with_both_envoys() {
    for (envoy, code) in [(Some(find_wheels().join("envoy/_bin/envoy")), 0), (None, 2)] {
        let mesh = start_python_mesh("python-mesh", envoy);
        let daemon = start_daemon(build_daemon("python", &mesh, &mesh.facts()));
        let mut server = start_peer(build_peer(&mesh, "data", "db-0").arg("serve"), "listening");
        let requests =
            [&["work"][..], &["refuse"; 20], &["work"], &["fail"; 5], &["linger"; 3], &["large"; 2], &["work"]]
                .concat();
        let failed =
            run(build_peer(&mesh, "shop", "client").args([&mesh.translate(ADDRESS), AUTHORITY]).args(requests));
        assert_eq!(failed.lines().count(), 30, "{failed}");
        let (_, records) = stop_and_read(&daemon);
        server.wait().expect("the server ends with its input");
        let expected = [
            (("application-error", Some(13)), 20),
            (("application-error", Some(14)), 5),
            (("answer-cut", None), 3),
            (("application-error", None), 2),
        ];
        assert_eq!(count_failures(&records), expected.into(), "{failed}");
        let reset = format!("RST_STREAM with error code {code} ");
        assert!(
            records.iter().flat_map(|record| &record.evidence).any(|line| line.says.starts_with(&reset)),
            "{failed}"
        );
    }
}
