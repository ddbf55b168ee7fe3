//! Compares `explain` with the recorded calls of `testing/generator`, which went through the gateways of a real Istio
//! or the policies of a real Cilium.

use std::collections::BTreeSet;
use std::path::Path;

use tracer_generator::enforcement::{MAX_UNDETERMINED_PERCENT, PolicyCase};
use tracer_generator::explain::{Explainer, Score};
use tracer_generator::judge::Grade;
use tracer_generator::recording::{RecordedCase, Recording};

/// A recording, and the families of its cases.
const GATEWAYS: (&str, &[&str]) = ("cases.json.gz", &["egress", "gateway-api", "istio-ingress", "sidecars"]);
const AMBIENT: (&str, &[&str]) = ("ambient.json.gz", &["ambient"]);

/// Fails on any disagreement. `ask` chooses the questions of a case.
fn compare_recording((file, families): (&str, &[&str]), ask: fn(&RecordedCase) -> RecordedCase) -> Score {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/data/generated").join(file);
    let recording: Recording = Recording::read(&file).unwrap();
    let explainer = Explainer { program: env!("CARGO_BIN_EXE_mesh-tracer").into(), world: &recording.world };
    let (mut score, mut disagreements) = (Score::default(), Vec::new());
    for case in recording.cases.iter().map(ask) {
        let grades = explainer.grade_case(&case).unwrap();
        score.add(&grades);
        for (grade, (call, truth)) in grades.iter().zip(&case.calls) {
            if let Grade::Disagrees(difference) = grade {
                disagreements.push(format!("{}: {difference}\n  {call:?}\n  real: {truth}", case.origin));
            }
        }
    }
    assert!(disagreements.is_empty(), "{score}\n{}", disagreements.join("\n"));
    let recorded: BTreeSet<_> = recording.cases.iter().map(|case| &*case.origin.family).collect();
    assert_eq!(Vec::from_iter(recorded), families);
    score
}

#[test]
fn explains_the_generated_calls_as_istio_handled_them() {
    let score = compare_recording(GATEWAYS, RecordedCase::clone);
    assert!(score.calls() >= 1000 && score.has_few_gaps(), "{score}");
}

#[test]
fn finds_the_gateway_of_a_url() {
    let score = compare_recording(GATEWAYS, RecordedCase::ask_by_url);
    assert!(score.agreements >= 100, "{score}");
}

#[test]
fn explains_the_generated_calls_of_ambient_mode() {
    let score = compare_recording(AMBIENT, RecordedCase::clone);
    assert!(score.calls() >= 300 && score.has_few_gaps(), "{score}");
}

#[test]
fn denies_the_calls_that_cilium_denied() {
    let file = "policies-without-kube-proxy.json.gz";
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/data/generated").join(file);
    let recording = Recording::<PolicyCase>::read(&path).unwrap();
    let explainer = Explainer { program: env!("CARGO_BIN_EXE_mesh-tracer").into(), world: &recording.world };
    let mut score = Score::default();
    for case in &recording.cases {
        let grades = case.grade(&explainer).unwrap();
        score.add(&grades);
        let wrong: Vec<_> = grades.iter().filter(|grade| matches!(grade, Grade::Disagrees(_))).collect();
        assert!(wrong.is_empty(), "{file}, seed {}: {wrong:#?}", case.seed);
    }
    assert!(score.agreements >= 500, "{file}: {score}");
    assert!(score.gaps * 100 <= score.calls() * MAX_UNDETERMINED_PERCENT, "{file}: {score}");
}
