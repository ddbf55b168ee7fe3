//! Tests the benchmark of edits on the platform in `testing/data`.

use serde_json::json;
use std::path::Path;
use tracer_edits::judge::{MissRate, find_miss, is_right, write_renders};
use tracer_edits::platform::Platform;
use tracer_edits::sample::{EditLabel, LabelledEdit, SampleOptions, list_kinds};

fn read_platform() -> Platform {
    Platform::read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/data/platform/manifests")).unwrap()
}

fn list_edits(platform: &Platform, only: &str) -> Vec<LabelledEdit> {
    SampleOptions { seed: 1, per_kind: usize::MAX, only: vec![only.to_owned()] }.choose_edits(platform)
}

#[test]
fn every_kind_changes_the_platform() {
    let platform = read_platform();
    for kind in list_kinds() {
        let edits = list_edits(&platform, kind);
        assert!(!edits.is_empty(), "{kind}");
        assert!(edits.iter().all(|edit| edit.edit.to_yaml(&platform).unwrap() != platform.to_yaml()), "{kind}");
    }
}

#[test]
fn a_seed_repeats_its_edits() {
    let platform = read_platform();
    let choose = |seed| SampleOptions { seed, per_kind: 1, only: Vec::new() }.choose_edits(&platform);
    assert!(choose(1) == choose(1) && choose(1) != choose(2));
}

#[test]
fn an_edit_is_left_out_if_its_label_is_not_sure() {
    let yaml = read_platform().to_yaml();
    for (old, new, kind, subject) in [
        ("STRICT", "PERMISSIVE", "tls-off-under-strict", ""),
        ("istio-injection", "team", "deny-all", ""),
        ("prefix: /catalog", "prefix: /", "backend-typo", "site /spec/http/1"),
        ("www.mart.example", "www.other.example", "backend-typo", "mart-shop/site"),
        ("ledger.mart-data:9000", "none", "service-deleted", "ledger"),
        ("sa/partners-istio", "*", "principal-typo", "mart-pay/orders"),
    ] {
        let is_made = |yaml: &str| {
            list_edits(&Platform::parse(yaml).unwrap(), kind).iter().any(|edit| edit.edit.subject.contains(subject))
        };
        assert!(is_made(&yaml) && !is_made(&yaml.replace(old, new)), "{kind} with {new}");
    }
}

#[test]
fn a_gap_is_right_for_neither_label() {
    for (status, conclusion, effect, expected) in [
        (0, "clear", "reroutes", [true, false]),
        (1, "incomplete", "unknown", [false, false]),
        (1, "problems", "unknown", [false, false]),
        (1, "problems", "breaks", [false, true]),
    ] {
        let answer = json!({"conclusion": conclusion, "calls": [{"effect": effect}]});
        assert_eq!(EditLabel::ALL.map(|label| is_right(label, Some(status), &answer)), expected, "{answer}");
    }
}

fn check_target(label: EditLabel) {
    let (platform, folder) = (read_platform(), tempfile::tempdir().unwrap());
    let edits = list_edits(&platform, label.name());
    let judge = |edit| {
        write_renders(&platform, edit, folder.path()).unwrap();
        let miss = find_miss(Path::new(env!("CARGO_BIN_EXE_mesh-tracer")), label, folder.path()).unwrap();
        miss.map(|miss| format!("{edit}: {miss}"))
    };
    let misses: Vec<String> = edits.iter().filter_map(judge).collect();
    let rate = MissRate { missed: misses.len(), edits: edits.len() };
    assert!(rate.edits >= 100 && rate.meets_target(label), "{rate:?}\n{}", misses.join("\n"));
}

#[test]
fn harmless_edits_meet_their_target() {
    check_target(EditLabel::Harmless);
}

#[test]
fn breaking_edits_meet_their_target() {
    check_target(EditLabel::Breaking);
}
