//! The values of the Helm chart, and the names of the objects that it installs.

use crate::transcript::{Statements, assert_unbroken, describe_json, find_broken};
use crate::{checkout_file, released_file};
use std::process::Command;
use tracer_lab::kubernetes::parse_objects;

/// Returns the statements about the objects that Helm renders. Each begins with `Kind/namespace/name`.
fn render_chart(args: &str) -> Statements {
    let mut helm = Command::new(checkout_file(".setup/bin/helm"));
    helm.args(args.split(' ')).arg(checkout_file("manifests/chart")).current_dir(released_file(""));
    let output = helm.output().expect("cannot start helm; try `cargo xtask setup`");
    assert!(output.status.success(), "helm {args}: {}", String::from_utf8_lossy(&output.stderr));
    let mut statements = Statements::new();
    for object in parse_objects(&String::from_utf8(output.stdout).unwrap()).unwrap() {
        let parts = [&object["kind"], &object["metadata"]["namespace"], &object["metadata"]["name"]];
        describe_json(&parts.map(|part| part.as_str().unwrap_or_default()).join("/"), &object, &mut statements);
    }
    statements
}

#[test]
fn every_value_keeps_its_effect_and_every_object_its_name() {
    assert_unbroken(&find_broken(&released_file("chart.txt"), render_chart));
}
