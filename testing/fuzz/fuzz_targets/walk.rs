//! Explains calls in the demo's cluster, with the fuzzer's input as Host and SNI. The answer must not contain control
//! characters, apart from line breaks and ANSI colour sequences.
#![no_main]

use std::cell::RefCell;
use std::path::PathBuf;

use libfuzzer_sys::fuzz_target;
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

fuzz_target!(|host: &str| {
    for (send, to) in [("http", "10.244.1.70:8080"), ("http2", "10.244.1.51:8083"), ("tls", "10.244.1.70:8080")] {
        let question = CallQuestion {
            from: "shop/cart-0".to_owned(),
            to: to.to_owned(),
            send: Some(send.to_owned()),
            host: Some(host.to_owned()),
            sni: Some(host.to_owned()),
            ..CallQuestion::default()
        };
        let mut out = Vec::new();
        let result = EXPLAINER.with_borrow_mut(|explainer| {
            explain_call(explainer, &question, AnswerFormat::Text, &ClassGuard::default(), &mut out)
        });
        result.expect("an answer to any Host");
        assert_controls_no_terminal(&String::from_utf8(out).expect("text"));
    }
});
