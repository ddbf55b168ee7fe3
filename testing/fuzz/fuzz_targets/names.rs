//! Explains calls in the demo's cluster, with the fuzzer's input as the client and as the destination. Neither an answer
//! nor an error may contain control characters. The input is also parsed as a time.
#![no_main]

use std::cell::RefCell;
use std::path::PathBuf;

use libfuzzer_sys::fuzz_target;
use tracer_cli::cli::TimeArg;
use tracer_cli::command::explain::{CallQuestion, Explainer, explain_call};
use tracer_cli::command::facts::ClusterSnapshot;
use tracer_cli::command::{AnswerFormat, ClassGuard};
use tracer_fuzz::assert_controls_no_terminal;
use tracer_objects::{IstioInstallation, read_facts};

thread_local! {
    static EXPLAINER: RefCell<Explainer> = RefCell::new({
        let facts = PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/../../testing/lab/meshes/demo/cluster.yaml"));
        let facts = read_facts(&[facts], &IstioInstallation::default()).expect("facts of the demo");
        Explainer::new(ClusterSnapshot::new(facts.deltas, Vec::new(), ""))
    });
}

fuzz_target!(|text: &str| {
    if let Ok(time) = text.parse::<TimeArg>() {
        time.resolve("2026-11-23T10:00:00Z".parse().expect("a time"));
    }
    for (from, to) in [(text, "web.shop:8080"), ("shop/cart-0", text)] {
        let question = CallQuestion { from: from.to_owned(), to: to.to_owned(), ..CallQuestion::default() };
        let mut out = Vec::new();
        match EXPLAINER.with_borrow_mut(|explainer| {
            explain_call(explainer, &question, AnswerFormat::Text, &ClassGuard::default(), &mut out)
        }) {
            Ok(_) => assert_controls_no_terminal(&String::from_utf8(out).expect("text")),
            Err(error) => assert_controls_no_terminal(&error.to_string()),
        }
    }
});
