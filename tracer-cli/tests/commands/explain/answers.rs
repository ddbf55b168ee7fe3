//! Tests the answers of `explain` to valid and invalid questions, and its explanations of observed flows.

use super::{answer_batch, crate_path, create_explainer};
use serde_json::{Value, json};
use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::sync::mpsc;
use std::time::Duration;
use tracer_api::{BatchQuestion, ExplainAnswer, Origin};
use tracer_cli::command::explain::{CallQuestion, Explainer, explain_batch, explain_call};
use tracer_cli::command::{AnswerFormat, ClassGuard};
use tracer_engine::explain::explain_flow;
use tracer_engine::record::{FlowRecord, Record};
use tracer_engine::{Engine, EngineConfig, Input};
use tracer_istio::mesh::facts::{Delta, Kind, ObjectKey};
use tracer_istio::net::Ktime;
use tracer_istio::verdict::Cause;
use tracer_program::exit::CommandError;
use tracer_recording::tape::TapeReader;

const VALID: &str = r#"{"id":"good","from":"search/es-0","to":"10.244.1.21:9300","send":"tcp"}"#;

fn demo() -> Explainer {
    create_explainer(&crate_path("../testing/lab/meshes/demo/cluster.yaml"))
}

fn question(from: &str, to: &str, send: Option<&str>, host: Option<&str>) -> CallQuestion {
    let text = |value: Option<&str>| value.map(str::to_owned);
    CallQuestion {
        from: from.to_owned(),
        to: to.to_owned(),
        send: text(send),
        host: text(host),
        ..CallQuestion::default()
    }
}

/// Returns the text of an answer without colours.
fn answer_text(question: &CallQuestion) -> String {
    let mut out = Vec::new();
    explain_call(&mut demo(), question, AnswerFormat::Text, &ClassGuard::default(), &mut out).expect("an answer");
    anstream::adapter::strip_str(&String::from_utf8(out).expect("text")).to_string()
}

/// Returns the answer to a batch with only this question.
fn answer_json(question: &Value) -> Value {
    let (mut answers, result) = answer_batch(&mut demo(), &question.to_string());
    result.expect("a good line");
    answers.remove(0)
}

#[test]
fn text_has_the_verdict_the_steps_and_the_remedy() {
    let text = answer_text(&question("search/es-0", "10.244.1.21:9300", Some("tcp"), None));
    let lines: Vec<&str> = text.lines().collect();
    let verdict = "REJECTED  plaintext-to-strict (port-undeclared)  predicted, security none";
    assert_eq!(lines[0], format!("{verdict}, ends at the destination's proxy"));
    assert_eq!(lines[1], "search/es-0 (sidecar) --plaintext--X search/es-1 10.244.1.21:9300 (sidecar, STRICT)");
    assert!(
        text.contains("  4. destination-proxy search/es-1, port 9300 (undeclared), STRICT: no filter chain matches")
    );
    assert!(text.contains("[PeerAuthentication istio-system/default]"), "{text}");
    assert!(text.contains("To do: Add the port to a headless Service that selects the pod"), "{text}");
}

#[test]
fn each_step_names_the_object_behind_it() {
    for (question, because) in [
        (question("monitoring/prometheus-0", "10.244.1.20:9114", Some("tcp"), None), "Pod monitoring/prometheus-0"),
        (
            question("shop/cart-0", "10.244.1.70:8080", Some("http"), Some("10.244.1.70")),
            "HTTP port 8080 of Service shop/web",
        ),
        (question("data/redis-1", "10.244.1.40:6379", Some("tcp"), None), "Service data/redis"),
        (
            question("shop/cart-0", "10.244.1.98:8080", Some("tcp"), None),
            "Pod shop/web-old had this IP and no longer exists",
        ),
    ] {
        let text = answer_text(&question);
        assert!(text.contains(&format!("[{because}")), "{because} is not in\n{text}");
    }
}

#[test]
fn lists_candidates_with_their_conditions() {
    let text = answer_text(&question("data/connect-0", "10.244.1.51:8083", None, None));
    let likely =
        "Likely case (--send http): the client sends HTTP, as is usual on port 8083.\nHEADLESS-FALLBACK  any-host ";
    assert!(text.starts_with(likely), "{text}");
    for line in ["server-first-stall", "if the client sends nothing first", "if the client sends neither HTTP nor TLS"]
    {
        assert!(text.contains(line), "{line} is not in\n{text}");
    }
    let answer = answer_json(&json!({"from": "data/connect-0", "to": "10.244.1.51:8083"}));
    assert_eq!((&answer["class"], &answer["reason"]), (&json!("undetermined"), &Value::Null));
    let reasons: Vec<&str> = answer["candidates"]
        .as_array()
        .expect("a list")
        .iter()
        .filter_map(|candidate| candidate["reason"].as_str())
        .collect();
    assert_eq!(reasons, ["server-first-stall", "headless-tcp", "any-host"]);
    assert_eq!(answer["steps"].as_array().map(Vec::len), Some(2), "expected the steps that all candidates share");
    assert!(answer["candidates"][1]["steps"][0]["says"].as_str().expect("text").starts_with("cluster outbound|8083||"));
}

#[test]
fn json_has_all_documented_fields() {
    let question = json!({"id": {"a": [1]}, "from": "search/es-0", "to": "10.244.1.21:9300", "send": "tcp", "host": "", "sni": "", "alpn": ""});
    let mut answer = answer_json(&question);
    let steps = answer["steps"].take();
    for field in ["explanation", "remedy", "caveats", "patch", "patched", "commands", "plan"] {
        answer.as_object_mut().expect("an object").remove(field).expect(field);
    }
    assert_eq!(
        answer,
        json!({
            "version": "v1", "id": {"a": [1]}, "class": "rejected", "reason": "plaintext-to-strict",
            "cause": "port-undeclared", "causes": ["port-undeclared"], "security": "none", "basis": "predicted",
            "ended_at": "destination-proxy",
            "from": {"ip": "10.244.1.20", "namespace": "search", "pod": "es-0", "workload": "es",
                "workload_kind": "StatefulSet", "mesh": "sidecar"},
            "to": {"ip": "10.244.1.21", "port": 9300, "namespace": "search", "pod": "es-1", "workload": "es",
                "workload_kind": "StatefulSet", "service": null, "mesh": "sidecar", "mtls": "STRICT"},
            "hop": {"to": [{"address": "10.244.1.21:9300", "pod": "search/es-1"}], "cluster": null, "sni": null},
            "candidates": [], "steps": null, "gaps": [], "conclusion": "problems"
        })
    );
    assert_eq!(steps[0]["at"], "source");
}

#[test]
fn lists_ignored_fields() {
    let question = json!({"from": "search/es-0", "to": "10.244.1.21:9300", "send": "tcp", "host": "x", "hots": "y", "timeout_ms": 1});
    assert_eq!(answer_json(&question)["ignored"], json!(["hots", "timeout_ms", "host"]));
    let question = json!({"from": "search/es-0", "to": "10.244.1.21:9300", "host": "x", "sni": "s"});
    assert_eq!(answer_json(&question)["ignored"], json!(["host", "sni"]), "both have no effect without send");
}

#[test]
fn accepts_an_ip_as_client_and_ipv6_addresses() {
    let pod = answer_json(&json!({"from": "10.244.1.20", "to": "10.244.1.21:9300", "send": "tcp"}));
    assert_eq!((&pod["from"]["pod"], &pod["cause"]), (&json!("es-0"), &json!("port-undeclared")));
    let outside = answer_json(&json!({"from": "203.0.113.7", "to": "10.244.1.21:9300", "send": "tcp"}));
    assert_eq!(
        (&outside["from"]["pod_unknown"], &outside["cause"]),
        (&json!("external"), &json!("source-not-in-mesh"))
    );
    let v6 = answer_json(&json!({"from": "search/es-0", "to": "[2001:db8::7]:9300", "send": "tcp"}));
    assert_eq!((&v6["to"]["ip"], &v6["reason"]), (&json!("2001:db8::7"), &json!("passthrough")));
}

#[test]
fn fail_on_selects_the_classes_that_fail() {
    let question = question("search/es-0", "10.244.1.21:9300", Some("tcp"), None);
    let explain = |fail_on: &[&str]| {
        let fail_on: Vec<String> = fail_on.iter().map(ToString::to_string).collect();
        explain_call(
            &mut demo(),
            &question,
            AnswerFormat::Json,
            &ClassGuard { fail_on, allowed: Vec::new() },
            &mut Vec::new(),
        )
        .expect("an answer")
        .is_passed()
    };
    assert!(explain(&[]));
    assert!(explain(&["unmeshed"]));
    assert!(!explain(&["unmeshed", "rejected"]));
}

#[test]
fn ends_without_a_message_if_the_pipe_is_closed() {
    struct ClosedPipe;
    impl Write for ClosedPipe {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(io::ErrorKind::BrokenPipe.into())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let question = question("search/es-0", "10.244.1.21:9300", Some("tcp"), None);
    let result = explain_call(&mut demo(), &question, AnswerFormat::Json, &ClassGuard::default(), &mut ClosedPipe);
    assert!(matches!(result, Ok(status) if status.is_passed()), "{result:?}");
}

// Observed flows.

/// Replays the tape of a real mesh. Returns the engine and its flows.
fn replay_tape(mesh: &str) -> (Engine, Vec<FlowRecord>) {
    let tape = File::open(crate_path("../testing/data/tapes").join(mesh).join("input.jsonl")).expect("a tape");
    let mut tape = TapeReader::open(BufReader::new(tape)).expect("a tape");
    let istio = tape.header().istio.clone();
    let mut engine = Engine::new(EngineConfig::default());
    let mut flows = Vec::new();
    let mut emit = |record: Record| {
        if let Record::Flow(flow) = record {
            flows.push(*flow);
        }
    };
    for recorded in &mut tape {
        if let Some(input) = recorded.expect("a line").into_input(&istio).expect("good values") {
            engine.handle(input, &mut emit);
        }
    }
    engine.drain(&mut emit);
    (engine, flows)
}

fn origin() -> Origin {
    Origin { node: "n1".into(), started: "2026-11-23T09:00:00Z".parse().expect("a time") }
}

#[test]
fn explains_observed_flows_with_the_same_verdict() {
    for mesh in ["demo", "basic", "strict", "registry-only"] {
        let (engine, flows) = replay_tape(mesh);
        assert!(flows.len() > 10, "{mesh}: {}", flows.len());
        for flow in &flows {
            let answer = ExplainAnswer::for_flow(&explain_flow(engine.index(), flow), flow, &origin());
            assert_eq!(answer.class, flow.verdict.class.code());
            assert_eq!(answer.basis, flow.verdict.basis.code());
            assert_eq!(answer.id, format!("n1-{:x}-{}", origin().started.as_millisecond(), flow.id.0));
            assert!(!answer.caveats.iter().any(|caveat| caveat.contains("changed")), "{mesh}: {:?}", answer.caveats);
            assert!(answer.evidence.len() == flow.evidence.len() && !answer.steps.is_empty(), "{mesh}: {answer:?}");
        }
    }
}

#[test]
fn explains_observed_flows_with_the_candidates_of_their_records() {
    let mut conditions = Vec::new();
    for mesh in ["basic", "registry-only"] {
        let (engine, flows) = replay_tape(mesh);
        for flow in &flows {
            let answer = ExplainAnswer::for_flow(&explain_flow(engine.index(), flow), flow, &origin());
            let mut explained: Vec<_> =
                answer.candidates.iter().map(|path| (&*path.reason, path.cause.as_deref())).collect();
            // The answer lists each path through Istio's decisions, and several paths can lead to the same candidate.
            explained.dedup();
            let recorded = flow.verdict.candidates.iter();
            let recorded: Vec<_> = recorded.map(|open| (open.reason.code(), open.cause.map(Cause::code))).collect();
            assert_eq!(explained, recorded, "{mesh}: {flow:#?}");
            conditions.extend(answer.candidates.iter().flat_map(|path| path.when.clone()));
        }
    }
    assert!(conditions.iter().any(|when| when == "the application does not listen on the port"), "{conditions:?}");
}

#[test]
fn reports_facts_that_have_changed_since_the_flow() {
    let (mut engine, flows) = replay_tape("demo");
    let rejected = flows.iter().find(|flow| flow.verdict.reason.is_some_and(|r| r.code() == "plaintext-to-strict"));
    let rejected = rejected.expect("a rejected flow");
    let key = ObjectKey { namespace: "istio-system".into(), name: "default".into() };
    let delta = Delta::Remove(Kind::PeerAuthentication, key);
    engine.handle(Input::Facts { at: Ktime(u64::MAX), delta }, &mut |_| {});
    let answer = ExplainAnswer::for_flow(&explain_flow(engine.index(), rejected), rejected, &origin());
    assert_eq!(answer.class, "rejected", "the observed verdict must not change");
    assert_eq!(
        answer.caveats[0],
        "the facts have changed since this flow: the steps below use the current facts, and lead to another result"
    );
}

/// `explain` shows steps for the current facts. The recorded candidates belong to the old facts, so they must not
/// appear.
#[test]
fn omits_the_recorded_candidates_if_the_facts_have_changed() {
    let (mut engine, flows) = replay_tape("basic");
    for key in engine.index().keys(Kind::Service) {
        engine.handle(Input::Facts { at: Ktime(u64::MAX), delta: Delta::Remove(Kind::Service, key) }, &mut |_| {});
    }
    let mut outdated = 0;
    for flow in flows.iter().filter(|flow| !flow.verdict.candidates.is_empty()) {
        let answer = ExplainAnswer::for_flow(&explain_flow(engine.index(), flow), flow, &origin());
        if answer.caveats.iter().any(|caveat| caveat.starts_with("the facts have changed")) {
            outdated += 1;
            assert!(answer.candidates.iter().all(|path| &*path.reason != "app-not-listening"), "{answer:#?}");
        }
    }
    assert!(outdated > 0, "no flow with candidates depends on a Service");
}

// Invalid questions.

/// Answers a batch in which the invalid `line` stands between two valid lines. Returns the id and the error for the
/// invalid line.
fn error_of(line: &str) -> (Value, String) {
    let (answers, result) = answer_batch(&mut demo(), &format!("{VALID}\n{line}\n{VALID}\n"));
    assert_eq!(answers.len(), 3, "{line}: {answers:?}");
    assert_eq!((&answers[0]["id"], &answers[2]["class"]), (&json!("good"), &json!("rejected")), "{line}");
    let Err(CommandError::Input(error)) = result else { panic!("{line}: {result:?}") };
    let message = format!("{error:#}");
    assert_eq!(message, "cannot answer 1 of 3 lines of the batch; the first error is in the answer to line 2");
    (answers[1]["id"].clone(), answers[1]["error"].as_str().expect("an error").to_owned())
}

#[test]
fn answers_an_invalid_line_with_its_error() {
    for (line, expected_id, expected_error) in [
        ("nonsense", Value::Null, "not a JSON object: "),
        ("[1]", Value::Null, "not a JSON object: "),
        (r#"{"id":7,"from":"search/es-0"}"#, json!(7), "to is missing; expected a line such as {\"id\":1,"),
        (r#"{"id":7,"to":"10.0.0.1:80"}"#, json!(7), "from is missing"),
        (r#"{"id":7,"from":"search/es-0","to":9300}"#, json!(7), "to must be text, not a number: 9300"),
        (
            r#"{"id":7,"from":"es 0","to":"10.0.0.1:80"}"#,
            json!(7),
            "from must be a pod, a workload or an IP, such as shop/web-0 or deploy/web, not \"es 0\"",
        ),
        (r#"{"id":7,"from":"a/b/c","to":"10.0.0.1:80"}"#, json!(7), "from must be a pod"),
        (
            r#"{"id":7,"from":"search/no","to":"10.0.0.1:80"}"#,
            json!(7),
            "pod search/no is not among the facts; add it to the facts",
        ),
        (r#"{"id":7,"from":"search/es-0","to":"10.0.0.1"}"#, json!(7), "to \"10.0.0.1\" has no port; expected IP:PORT"),
        (
            r#"{"id":7,"from":"search/es-0","to":"fd00::7"}"#,
            json!(7),
            "to \"fd00::7\" has no port; expected IP:PORT, such as 10.244.1.7:9300 or [fd00::7]:9300",
        ),
        (r#"{"id":7,"from":"search/es-0","to":"10.0.0.1:0"}"#, json!(7), "to \"10.0.0.1:0\" has the invalid port 0"),
        (
            r#"{"id":7,"from":"search/es-0","to":"10.0.0.1:70000"}"#,
            json!(7),
            "to \"10.0.0.1:70000\" has an invalid port",
        ),
        (r#"{"id":7,"from":"search/es-0","to":"none:9300"}"#, json!(7), "cannot resolve none: "),
        (
            r#"{"id":7,"from":"search/es-0","to":"10.0.0.1:80","send":"udp"}"#,
            json!(7),
            "send must be http, http1.0, http2, grpc, tls, tcp or none, not \"udp\"",
        ),
        (
            r#"{"id":7,"from":"search/es-0","to":"10.0.0.1:80","uid":-1}"#,
            json!(7),
            "uid must be a number from 0 to 4294967295, not -1",
        ),
        (
            r#"{"id":7,"from":"search/es-0","to":"10.0.0.1:80","alpn":[1]}"#,
            json!(7),
            "alpn must be text, not a number: 1",
        ),
    ] {
        let (id, error) = error_of(line);
        assert_eq!(id, expected_id, "{line}");
        assert!(error.starts_with(expected_error), "{line}: {error}");
    }
}

#[test]
fn skips_a_line_that_is_too_long() {
    let (id, error) = error_of(&"x".repeat(3 << 20));
    assert_eq!((id, error.as_str()), (Value::Null, "the line is longer than 1048576 bytes"));
}

#[test]
fn answers_a_line_of_the_maximum_length() {
    let spaces = " ".repeat((1 << 20) - VALID.len());
    let (answers, result) = answer_batch(&mut demo(), &format!("{VALID}{spaces}\n"));
    assert!(result.is_ok(), "{result:?}");
    assert_eq!(answers[0]["class"], json!("rejected"));
}

#[test]
fn rejects_bytes_that_are_not_utf8() {
    let mut questions = VALID.as_bytes().to_vec();
    questions.extend(b"\n{\"id\":1,\"from\":\"\xff\xfe\"}\n\n  \n");
    questions.extend(VALID.as_bytes());
    let mut out = Vec::new();
    let result = explain_batch(&mut demo(), &*questions, AnswerFormat::Text, &ClassGuard::default(), &mut out);
    assert!(matches!(result, Err(CommandError::Input(_))));
    let text = String::from_utf8(out).expect("text");
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines.len(), 3, "blank lines are not questions, and the last line needs no newline: {text}");
    assert!(lines[1].starts_with("error: not a JSON object"), "{text}");
}

/// `QuestionReader` provides the next question only after the previous answer was written. If `explain_batch` held an
/// answer back, the test would time out.
#[test]
fn writes_each_answer_before_it_waits_for_the_next_question() {
    struct QuestionReader {
        left: u32,
        answered: mpsc::Receiver<()>,
    }
    impl Read for QuestionReader {
        fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
            if self.left < 3 {
                self.answered.recv_timeout(Duration::from_mins(2)).expect("the previous answer is written");
            }
            if self.left == 0 {
                return Ok(0);
            }
            self.left -= 1;
            let line = format!("{VALID}\n");
            into[..line.len()].copy_from_slice(line.as_bytes());
            Ok(line.len())
        }
    }
    struct AnswerWriter(mpsc::SyncSender<()>);
    impl Write for AnswerWriter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            assert_eq!(bytes.last(), Some(&b'\n'), "expected whole lines in each write");
            self.0.send(()).expect("the reader is there");
            Ok(bytes.len())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let (answer, answered) = mpsc::sync_channel(8);
    let questions = QuestionReader { left: 3, answered };
    explain_batch(&mut demo(), questions, AnswerFormat::Json, &ClassGuard::default(), &mut AnswerWriter(answer))
        .expect("good lines");
}

#[test]
fn a_question_keeps_a_long_token() {
    let token = "x".repeat(5000);
    let question = json!({"from": "shop/web-0", "to": "10.0.0.1:80", "headers": {"authorization": token}}).to_string();
    let question = BatchQuestion::from_line(question.as_bytes()).expect("a question");
    assert!(format!("{question:?}").contains(&token));
}

/// The kubelet's health probes bypass ztunnel, so they work although the pod's mTLS mode is STRICT. They need no fix: a
/// PeerAuthentication that allows plaintext on the port would only make the pod less secure.
#[test]
fn offers_no_fix_for_a_kubelets_probe_of_an_ambient_pod() {
    let mut explainer = create_explainer(&crate_path("../testing/lab/meshes/ambient/cluster.yaml"));
    let question = |from: &str| json!({"from": from, "to": "10.244.1.81:8080", "send": "http", "host": "x"});
    let questions = format!("{}\n{}", question("192.0.2.1"), question("monitoring/prometheus-0"));
    let (answers, _) = answer_batch(&mut explainer, &questions);
    let [probe, from_pod] = &answers[..] else { panic!("{answers:?}") };
    assert_eq!((&probe["class"], &probe["reason"]), (&json!("unmeshed"), &json!("source-uncaptured")), "{probe}");
    assert_eq!((&probe["patch"], &probe["commands"]), (&Value::Null, &json!([])), "{probe}");
    assert!(!probe.to_string().contains("PeerAuthentication"), "{probe}");
    assert!(from_pod["patch"].to_string().contains("PeerAuthentication"), "a pod needs the fix: {from_pod}");
}
