//! Tests `run` and `check` as root without capabilities.

use std::process::{Command, Stdio};

#[test]
fn names_the_missing_capability() {
    // setpriv removes all capabilities. The program still runs as root, but without the privileges of root.
    let program = tracer_tests::mesh_tracer().to_str().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let facts = concat!(env!("CARGO_MANIFEST_DIR"), "/../lab/meshes/demo/cluster.yaml");
    let socket = dir.path().join("s").display().to_string();
    let drop_all = ["--bounding-set=-all", "--inh-caps=-all", "--ambient-caps=-all", "--no-new-privs", "--"];
    let daemon = [program, "run", "--facts", facts, "--listen", "127.0.0.1:0", "--socket", &socket, "--log", "error"];
    let output = Command::new("setpriv").args(drop_all).args(daemon).stdin(Stdio::null()).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!((output.status.code(), error.lines().count(), output.stdout.len()), (Some(3), 1, 0), "{error}");
    assert!(
        error.starts_with("mesh-tracer: ")
            && error.contains("capability BPF is missing")
            && error.contains("run as root"),
        "{error}"
    );
    let check = [program, "check"];
    let output = Command::new("setpriv").args(drop_all).args(check).stdin(Stdio::null()).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(String::from_utf8_lossy(&output.stdout).contains("CAP_BPF"), "{}", String::from_utf8_lossy(&output.stdout));
}
