//! The two promises of `docs/releases.md`: the files of a released version still open, and its names still exist.
//!
//! The data is in `testing/data/released`. If a test here fails, change the program, not the data. `testing/tests` has
//! the tests that need a daemon or Helm.

#![expect(clippy::unwrap_used, reason = "in a test an unwrap is an assertion with a line number")]

mod flags;
mod releases;
mod transcript;

use releases::{check_transcripts, later_release_folders, release_folders};
use serde_json::Value;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use tracer_api::{Calls, ExplainAnswer, Fixes, InventoryLine, Record, Request, Status};
use tracer_istio::gap::GapKind;
use tracer_istio::verdict::{Cause, Class, Reason, Symptom};
use transcript::{Statements, assert_unbroken, describe_json, describe_output, find_broken};

fn checkout_file(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

/// Returns the lines of all releases' files with this name.
fn read_in_every_release(name: &str) -> String {
    release_folders().map(|folder| fs::read_to_string(folder.join(name)).unwrap()).concat()
}

/// Runs the program in the folder of a release.
fn run_program(release: &Path, args: &str) -> Statements {
    let mut program = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
    program.args(args.split(' ')).current_dir(release).env_remove("KUBERNETES_SERVICE_HOST");
    describe_output(&program.output().unwrap())
}

#[test]
fn opens_tapes_journals_and_inventories_whole() {
    check_transcripts("files.txt", run_program);
}

#[test]
fn commands_keep_their_json_keys_and_exit_statuses() {
    check_transcripts("answers.txt", run_program);
}

/// Starts a stand-in for VictoriaLogs, which answers one query with all exported records of a release. Returns its URL.
fn start_store(release: &Path) -> String {
    let body = fs::read_to_string(release.join("exported.jsonl")).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        let mut stream = BufReader::new(listener.accept().unwrap().0);
        let head: Vec<_> = stream.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
        let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
        stream.read_exact(&mut vec![0; length.parse().unwrap()]).unwrap();
        write!(stream.get_mut(), "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len()).unwrap();
    });
    url
}

#[test]
fn reads_exported_records_from_a_store() {
    check_transcripts("store.txt", |release, args| {
        run_program(release, &args.replace("STORE_URL", &start_store(release)))
    });
}

/// Covers the keys that the demo's mesh does not produce.
#[test]
fn reads_and_writes_every_optional_key() {
    for line in read_in_every_release("optional-keys.txt").lines() {
        let (kind, json) = line.split_once(' ').unwrap();
        let written = match kind {
            "record" => serde_json::from_str::<Record>(json).and_then(serde_json::to_value),
            "explain" => serde_json::from_str::<ExplainAnswer>(json).and_then(serde_json::to_value),
            "status" => serde_json::from_str::<Status>(json).and_then(serde_json::to_value),
            "inventory" => serde_json::from_str::<InventoryLine>(json).and_then(serde_json::to_value),
            "request" => serde_json::from_str::<Request>(json).and_then(serde_json::to_value),
            "calls" => serde_json::from_str::<Calls>(json).and_then(serde_json::to_value),
            "fixes" => serde_json::from_str::<Fixes>(json).and_then(serde_json::to_value),
            _ => panic!("unknown kind of line: {kind}"),
        };
        let [released, current] = [serde_json::from_str::<Value>(json), written].map(|value| {
            let mut statements = Statements::new();
            describe_json(kind, &value.unwrap_or_else(|error| panic!("{kind}: {error}")), &mut statements);
            statements
        });
        assert_unbroken(&released.difference(&current).cloned().collect::<Vec<_>>());
    }
}

#[test]
fn verdicts_keep_their_codes() {
    check_transcripts("codes.txt", |_, kind| match kind {
        "classes" => Class::ALL.iter().map(ToString::to_string).collect(),
        "reasons" => Reason::ALL.iter().map(ToString::to_string).collect(),
        "causes" => Cause::ALL.iter().map(ToString::to_string).collect(),
        "symptoms" => Symptom::ALL.iter().map(ToString::to_string).collect(),
        "gaps" => GapKind::ALL.iter().map(|kind| kind.code().to_owned()).collect(),
        _ => panic!("unknown kind of code: {kind}"),
    });
}

/// Each question names a file, and each statement is a word in it. The daemon's tests check that `docs/metrics.md`
/// lists exactly the exported metrics, including those that a healthy daemon does not show.
#[test]
fn alerts_and_metrics_keep_their_names() {
    check_transcripts("names.txt", |_, path| {
        let text = fs::read_to_string(checkout_file(path)).unwrap();
        text.split(|c: char| !c.is_alphanumeric() && !"_:.".contains(c)).map(str::to_owned).collect()
    });
}

/// Covers the keys that no question produces. `docs/json.md` is generated from the types that write the JSON.
#[test]
fn every_object_keeps_its_documented_keys() {
    let page = fs::read_to_string(checkout_file("docs/json.md")).unwrap();
    let list_keys = |object: &str| {
        let section = page.split("\n## ").filter(|section| section.lines().next() == Some(object));
        let rows = section.flat_map(str::lines).filter_map(|row| row.strip_prefix("| `")?.split_once('`'));
        rows.map(|(key, _)| key.to_owned()).collect()
    };
    for release in later_release_folders() {
        assert_unbroken(&find_broken(&release.join("json-keys.txt"), list_keys));
    }
}
