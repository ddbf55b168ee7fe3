//! Tests commands that read records from stdin or from a store. A store is a log database to which daemons export their
//! records. These tests use a fake store and a real VictoriaLogs.

use crate::collector::{TestExport, config};
use crate::http_server::{HttpRequest, response, serve};
use percent_encoding::percent_decode;
use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::{BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::Duration;
use tracer_api::Origin;
use tracer_lab::log_store::LogStore;
use tracer_recording::replay::Replay;
use tracer_recording::tape::{TapeHeader, TapeReader};
use tracer_system::clock::Epoch;

/// The time range of the records in `testing/data/tapes`.
const RANGE: [&str; 4] = ["--since", "2026-11-24T04:00:00Z", "--until", "2026-11-24T06:00:00Z"];

fn tape_folder(mesh: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../data/tapes").join(mesh)
}

fn run(args: &[&str], stdin: &str) -> Output {
    let mut command = Command::new(tracer_tests::mesh_tracer());
    command.args(args).env_remove("RUST_LOG").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    // The write fails if the command ends without reading stdin.
    let _ = child.stdin.take().unwrap().write_all(stdin.as_bytes());
    child.wait_with_output().unwrap()
}

fn stdout(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).unwrap()
}

fn stderr(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).unwrap()
}

fn parse(line: &str) -> Value {
    serde_json::from_str(line).unwrap()
}

/// Starts a fake store that answers every query with these log messages. Returns its address and the received queries.
fn fake_store(messages: Vec<String>) -> (SocketAddr, Receiver<String>) {
    let (sender, queries) = sync_channel(16);
    let body: String = messages.into_iter().map(|message| message + "\n").collect();
    let address = serve(None, move |HttpRequest { head, body: form }| {
        assert!(head.starts_with("post /select/logsql/query "), "{head}");
        sender.send(percent_decode(&form).decode_utf8().unwrap().into_owned()).unwrap();
        Some(response("200 OK", "", body.as_bytes()))
    });
    (address, queries)
}

fn demo_lines() -> Vec<String> {
    fs::read_to_string(tape_folder("demo").join("expected.jsonl")).unwrap().lines().map(str::to_owned).collect()
}

#[test]
fn foreign_log_messages_are_skipped_and_counted() {
    let records = demo_lines().into_iter().map(|line| json!({ "_msg": line }).to_string());
    let foreign = [
        json!({"_msg": "GET /healthz 200", "k8s.pod.name": "web-0"}).to_string(),
        json!({"_msg": r#"{"version":"v1","reporter":"source"}"#}).to_string(),
        json!({"level": "info"}).to_string(),
        "<html>".to_owned(),
    ];
    let count = records.len();
    let (address, queries) = fake_store(foreign.into_iter().chain(records).collect());
    let url = format!("http://{address}");
    let args = ["observe", "--all", "-o", "json", "--rejected", "--reporter", "source", "--store", &url];
    let output = run(&[&args, &RANGE[..]].concat(), "");
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    // With these flags, the command prints only rejected flows that the source reported.
    let is_expected = |line: &String| {
        let record = parse(line);
        record["class"] == "rejected" && record["reporter"] == "source"
    };
    let expected: Vec<_> = demo_lines().into_iter().filter(is_expected).collect();
    assert!(expected.len() > 1 && expected.len() < count);
    assert_eq!(stdout(&output).lines().collect::<Vec<_>>(), expected);
    assert!(stderr(&output).contains("skipped 4 invalid lines"), "{}", stderr(&output));
    let query = queries.recv().unwrap();
    assert!(query.contains("_time:[2026-11-24T04:00:00.000000000Z, 2026-11-24T06:00:00.000000000Z]"), "{query}");
    assert!(query.contains(r#"(_msg:"\"rejected\"")"#), "{query}");

    let why = run(&[&["why", "shop/web", "--store", &url], &RANGE[..]].concat(), "");
    assert!(stdout(&why).contains("skipped 4 invalid lines"), "{}", stdout(&why));
    let query = queries.recv().unwrap();
    assert!(query.contains(r#"(_msg:"web\"" or _msg:"\"other_hosts\":true")"#), "{query}");
}

#[test]
fn a_store_gives_the_same_prediction_as_a_journal() {
    let journal = tape_folder("basic").join("expected.jsonl");
    let lines = fs::read_to_string(&journal).unwrap();
    let (address, _queries) = fake_store(lines.lines().map(|line| json!({ "_msg": line }).to_string()).collect());
    let facts = tape_folder("basic").join("../../../../testing/lab/meshes/basic/cluster.yaml");
    // Compare only the row of the namespace `data`. The rest of the output differs: with a journal, `impact` also warns
    // that connections of other nodes are missing.
    let find_row = |source: &[&str]| {
        let output = run(&[&["impact", "--strict", "--facts", facts.to_str().unwrap()], source].concat(), "");
        let row = stdout(&output).lines().find(|line| line.starts_with("data ")).map(str::to_owned);
        row.unwrap_or_else(|| panic!("{}", stderr(&output)))
    };
    let row = find_row(&["--store", &format!("http://{address}")]);
    assert!(row.contains("without a patch"), "{row}");
    assert_eq!(row, find_row(&["--journal", journal.to_str().unwrap()]));
}

#[test]
fn an_error_of_the_store_is_shown() {
    let address = serve(None, |_| Some(response("422 Unprocessable Entity", "", b"too many \x1b[31mlogs")));
    let url = format!("http://{address}");
    let output = run(&["why", "--store", &url], "");
    assert_eq!(output.status.code(), Some(3));
    let expected =
        format!("cannot read the store {url}/: it answered 422 Unprocessable Entity: too many \u{fffd}[31mlogs");
    assert!(stderr(&output).contains(&expected), "{}", stderr(&output));
}

#[test]
fn stdin_gives_the_same_answers_as_a_journal() {
    let journal = tape_folder("basic").join("expected.jsonl");
    let text = fs::read_to_string(&journal).unwrap();
    let journal = journal.to_str().unwrap();
    // For the Service `search/es-http`, `why` reads the records twice: once to find the workloads behind the Service,
    // and once to find the flows of these workloads. This must also work with stdin, which can be read only once.
    for command in [&["why", "search/es-http"][..], &["why"], &["observe", "-o", "wide"], &["impact", "--strict"]] {
        let facts = tape_folder("basic").join("../../../../testing/lab/meshes/basic/cluster.yaml");
        let more = match command[0] {
            "impact" => vec!["--facts", facts.to_str().unwrap()],
            _ => RANGE.to_vec(),
        };
        let answer = |source: &str, stdin: &str| run(&[command, &["--journal", source], &more].concat(), stdin);
        let (expected, found) = (answer(journal, ""), answer("-", &text));
        assert!(!expected.stdout.is_empty(), "{command:?}: {}", stderr(&expected));
        assert_eq!(stdout(&found), stdout(&expected), "{command:?}: {}", stderr(&found));
    }
}

/// Exports the records of a mesh through a real collector, and reads them back. The collector has the configuration
/// from `docs/export.md`.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "full: 10 s, needs a collector and a VictoriaLogs"]
async fn a_real_store_returns_what_was_exported() {
    let folder = tempfile::tempdir().unwrap();
    let page = include_str!("../../../../docs/export.md");
    let documented = page.split("```yaml\n").nth(1).unwrap().split("\n```").next().unwrap();
    let store = LogStore::start(documented, folder.path(), Ipv4Addr::LOCALHOST.into()).unwrap();

    let endpoint = format!("http://{}", store.collector);
    let reader =
        TapeReader::open(BufReader::new(File::open(tape_folder("basic").join("input.jsonl")).unwrap())).unwrap();
    let header = reader.header().clone();
    let TapeHeader { node, started, boot, .. } = &header;
    let origin = Arc::new(Origin { node: node.as_str().into(), started: started.unwrap_or(*boot) });
    let config = config(&["--otlp-endpoint", &endpoint], &[]);
    let mut export = TestExport::start_on(config, origin, Epoch::from_boot(*boot));
    let (mut expected, mut flows) = (Vec::new(), 0);
    for record in Replay::new(&header, reader) {
        let record = record.unwrap();
        let Some(flow) = record.flow() else { continue };
        flows += 1;
        // The daemon exports a record for each flow of these classes. Other flows are only counted in summaries.
        if ["rejected", "undetermined"].contains(&flow.verdict.class.code()) {
            expected.push(record.line().trim_end().to_owned());
        }
        export.count(flow);
        export.push(&record);
    }
    assert!(expected.len() > 10 && flows > expected.len());
    let counts = export.tasks.counts();
    export.pass(Duration::from_secs(1));
    export.finish().await;
    let status = counts.status();
    assert_eq!((status.lost, status.waiting), (0, 0), "{status:?}");

    let stored = store.wait_for("* | fields _msg", |messages| messages.len() as u64 == status.sent).await.unwrap();
    let is_single_flow = |line: &String| parse(line)["class"] == "rejected" || parse(line)["class"] == "undetermined";
    let mut stored: Vec<_> = stored.into_iter().filter(is_single_flow).collect();
    stored.sort_unstable();
    expected.sort_unstable();
    assert_eq!(stored, expected);

    let url = format!("http://{}", store.store);
    let output = run(&[&["observe", "--all", "-o", "json", "--rejected", "--store", &url], &RANGE[..]].concat(), "");
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    let shown = stdout(&output);
    assert!(shown.lines().count() > 10 && shown.lines().all(|line| expected.iter().any(|known| known == line)));

    // For `why data/db`, the store returns only records that contain the name `db`. The answer must still be the same
    // as with the complete journal.
    let journal = tape_folder("basic").join("expected.jsonl");
    let why = |source: &[&str]| {
        let output = run(&[&["why", "data/db"], source, &RANGE[..]].concat(), "");
        // The covered time differs, and with it the states. So compare the details of the first problem.
        stdout(&output).split("\n\n").find(|part| part.starts_with("1. ")).unwrap().lines().take(3).collect::<String>()
    };
    let from_store = why(&["--store", &url]);
    assert!(from_store.contains("REJECTED"), "{from_store}");
    assert_eq!(from_store, why(&["--journal", journal.to_str().unwrap()]));
}
