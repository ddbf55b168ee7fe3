//! The values of the Helm chart, and the names of the objects that it and `mesh-tracer install` create.

use crate::checkout_file;
use crate::releases::check_transcripts;
use crate::transcript::{Statements, describe_json};
use std::path::Path;
use std::process::Command;
use tracer_lab::kubernetes::parse_objects;

/// Returns the statements about the objects that a command prints. Each begins with `Kind/namespace/name`. A question
/// has the arguments of Helm, unless it begins with `mesh-tracer`.
fn render_objects(release: &Path, question: &str) -> Statements {
    let output = if let Some(args) = question.strip_prefix("mesh-tracer ") {
        Command::new(tracer_tests::mesh_tracer()).args(args.split(' ')).env_clear().output().unwrap()
    } else {
        let mut helm = Command::new(checkout_file(".setup/bin/helm"));
        helm.args(question.split(' ')).arg(checkout_file("manifests/chart")).current_dir(release);
        helm.output().expect("cannot start helm; try `cargo xtask setup`")
    };
    assert!(output.status.success(), "{question}: {}", String::from_utf8_lossy(&output.stderr));
    let mut statements = Statements::new();
    for object in parse_objects(&String::from_utf8(output.stdout).unwrap()).unwrap() {
        let parts = [&object["kind"], &object["metadata"]["namespace"], &object["metadata"]["name"]];
        describe_json(&parts.map(|part| part.as_str().unwrap_or_default()).join("/"), &object, &mut statements);
    }
    statements
}

#[test]
fn every_value_keeps_its_effect_and_every_object_its_name() {
    check_transcripts("chart.txt", render_objects);
}
