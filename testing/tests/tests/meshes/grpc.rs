//! The errors of one gRPC channel that has worked before, through two real sidecars.

use crate::mesh_run::{build_daemon, start_daemon, start_mesh, stop_and_read};
use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use tracer_api::Record;
use tracer_lab::{MeshOptions, PodName};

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

#[test]
#[ignore = "full: needs gRPC's Python library and an older Envoy"]
fn counts_the_errors_and_resets_of_the_python_library_with_both_envoys() {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    let wheels = tests.join("../../.setup/grpc");
    // The lab's own application leaves the port to Python, and the routes get a timeout that the facts do not have.
    let (strict, folder) =
        (tests.join("../lab/meshes/strict"), Path::new(env!("CARGO_TARGET_TMPDIR")).join("python-mesh"));
    fs::create_dir_all(&folder).expect("a folder");
    for name in ["apps.yaml", "calls.jsonl", "cluster.yaml", "envoy.json"] {
        let text = fs::read_to_string(strict.join(name)).expect("a file of the mesh");
        let text = text.replace("    9500: http\n", "").replace(r#""timeout":"0s""#, r#""timeout":"3s""#);
        let text = text.replace(r#""max_grpc_timeout":"0s""#, r#""auto_host_rewrite":false"#);
        fs::write(folder.join(name), text).expect("a copy");
    }
    for (envoy, code) in [(Some(wheels.join("envoy/_bin/envoy")), 0), (None, 2)] {
        let options = MeshOptions { envoy, folder: Some(folder.clone()), ..MeshOptions::default() };
        let mesh = start_mesh("strict", &options);
        let peer = |namespace, name| {
            let mut python = mesh.pod(&PodName::new(namespace, name)).expect("a pod").command(0, "python3");
            python.arg(tests.join("tests/meshes/grpc/peer.py")).env("PYTHONPATH", &wheels);
            python
        };
        let daemon = start_daemon(build_daemon("python", &mesh, &mesh.facts()));
        let mut server =
            peer("data", "db-0").arg("serve").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("a server");
        assert!(BufReader::new(server.stdout.take().expect("a pipe")).lines().next().is_some(), "no server");
        let requests = [&["work"][..], &["refuse"; 20], &["work"], &["fail"; 5], &["linger"; 3], &["work"]].concat();
        let failed = run(peer("shop", "client").args([&mesh.translate(ADDRESS), AUTHORITY]).args(requests));
        assert_eq!(failed.lines().count(), 28, "{failed}");
        let (_, records) = stop_and_read(&daemon);
        server.wait().expect("the server ends with its input");
        let expected =
            [(("application-error", Some(13)), 20), (("application-error", Some(14)), 5), (("answer-cut", None), 3)];
        assert_eq!(count_failures(&records), expected.into(), "{failed}");
        let reset = format!("RST_STREAM with error code {code} ");
        assert!(
            records.iter().flat_map(|record| &record.evidence).any(|line| line.says.starts_with(&reset)),
            "{failed}"
        );
    }
}
