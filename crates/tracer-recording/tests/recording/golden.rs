//! Replays golden tapes, which are recordings of real meshes. The records must be equal to `expected.jsonl`, byte for
//! byte.
//!
//! If you change the records on purpose, regenerate `expected.jsonl` with this command and review the diff:
//! `MESH_TRACER_KEEP_RECORDS=1 cargo test -p tracer-recording --test recording golden`.
//!
//! To record new tapes, run `MESH_TRACER_KEEP_TAPES=1 cargo test --workspace --test meshes`. The tapes are stored
//! uncompressed, so that git can show their changes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::BufReader;
use std::net::SocketAddr;
use std::path::Path;
use tracer_api::{Line, Record};
use tracer_engine::EngineConfig;
use tracer_engine::socket::{KernelEvent, SocketChange};
use tracer_recording::replay::Replay;
use tracer_recording::tape::{TapeError, TapeHeader, TapeInput, TapeReader};

#[test]
fn demo() {
    check_replay("demo");
}

#[test]
fn basic() {
    check_replay("basic");
}

#[test]
fn strict() {
    check_replay("strict");
}

#[test]
fn registry_only() {
    check_replay("registry-only");
}

/// The mesh `demo` with sidecars in the interception mode TPROXY.
#[test]
fn demo_tproxy() {
    check_replay("demo-tproxy");
}

fn check_replay(mesh: &str) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../testing/data/tapes").join(mesh);
    let input = File::open(folder.join("input.jsonl")).unwrap_or_else(|error| panic!("no tape of {mesh}: {error}"));
    let mut tape = TapeReader::open(BufReader::new(input)).expect("a tape");
    let header = tape.header().clone();
    let records: String = Replay::new(&header, &mut tape)
        .map(|record| record.expect("every line of the tape can be read").line().to_string())
        .collect();
    assert_eq!(tape.cut(), None);
    keep_records(&folder.join("expected.jsonl"), &records);
    let expected = fs::read_to_string(folder.join("expected.jsonl")).expect("the records of the tape");
    for (number, (record, expected)) in records.lines().zip(expected.lines()).enumerate() {
        assert_eq!(record, expected, "record {}", number + 1);
    }
    assert_eq!(records.lines().count(), expected.lines().count(), "records");
}

#[expect(clippy::disallowed_methods, reason = "a switch of this test, not of the product")]
fn keep_records(path: &Path, records: &str) {
    if std::env::var_os("MESH_TRACER_KEEP_RECORDS").is_some() {
        fs::write(path, records).expect("../../testing/data/tapes can be written");
    }
}

/// The last record of each flow, by the client's and the server's address.
type LastRecords = BTreeMap<(SocketAddr, SocketAddr), Record>;

fn last_records<'a>(lines: impl Iterator<Item = &'a str>) -> LastRecords {
    let records = lines.filter_map(|line| match tracer_api::read_line(line).expect("our own line") {
        Line::Record(record) => Some(*record),
        Line::Lost(_) | Line::Shed(_) => None,
    });
    let addresses = |record: &Record| {
        let Record { client, server, .. } = record;
        (SocketAddr::new(client.ip, client.port), SocketAddr::new(server.ip, server.port))
    };
    records.map(|record| (addresses(&record), record)).collect()
}

/// Replays a tape as if the daemon had run with `--first-bytes off`.
fn replay_without_first_bytes(tape: &Path) -> LastRecords {
    let file = File::open(tape).unwrap_or_else(|error| panic!("no tape {}: {error}", tape.display()));
    let reader = TapeReader::open(BufReader::new(file)).expect("a tape");
    let header = reader.header().clone();
    let header = TapeHeader { engine: EngineConfig { first_bytes: false, ..header.engine }, ..header };
    let has_no_payload = |input: &Result<TapeInput, TapeError>| {
        let change = match input {
            Ok(TapeInput::Kernel(KernelEvent::Socket(event))) => Some(&event.change),
            _ => None,
        };
        !matches!(change, Some(SocketChange::FirstBytes { .. }))
    };
    let lines: Vec<_> = Replay::new(&header, reader.filter(has_no_payload))
        .map(|record| record.expect("every line of the tape can be read").line().clone())
        .collect();
    last_records(lines.iter().map(|line| &**line))
}

/// Replays a tape without first bytes, and compares the verdicts with those in `expected.jsonl`. Returns the number of
/// equal verdicts, and the number of open verdicts. A verdict is open if it has no `reason`, but the expected reason is
/// among its candidates. All remaining verdicts are added to `wrong`.
fn compare_verdicts(mesh: &str, wrong: &mut Vec<String>) -> (usize, usize) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../testing/data/tapes").join(mesh);
    let truth = fs::read_to_string(folder.join("expected.jsonl")).expect("the records of the tape");
    let mut without = replay_without_first_bytes(&folder.join("input.jsonl"));
    let (mut same, mut open) = (0, 0);
    for (addresses, truth) in last_records(truth.lines()) {
        // Compare only flows whose client is a pod, and whose verdict in `expected.jsonl` is determined.
        if truth.client.pod.is_none() || truth.class == "undetermined" {
            without.remove(&addresses);
            continue;
        }
        let record = without.remove(&addresses).unwrap_or_else(|| panic!("{mesh}: no record of {addresses:?}"));
        let has_true_candidate = |record: &Record| {
            record
                .candidates
                .iter()
                .any(|candidate| candidate.class == truth.class && Some(&candidate.reason) == truth.reason.as_ref())
        };
        if record.class == truth.class && record.reason == truth.reason {
            same += 1;
        } else if ["undetermined", &*truth.class].contains(&&*record.class)
            && record.reason.is_none()
            && has_true_candidate(&record)
        {
            open += 1;
        } else {
            let describe = |record: &Record| {
                let reason = record.reason.as_deref().unwrap_or_default();
                let candidates: Vec<_> = record.candidates.iter().map(|candidate| &*candidate.reason).collect();
                format!("{} {reason} {candidates:?} of {}, legs {:?}", record.class, record.id, record.legs)
            };
            wrong.push(format!("{mesh}: {}\n  with first bytes {}", describe(&record), describe(&truth)));
        }
    }
    assert!(without.is_empty(), "{mesh}: unexpected records of {:?}", without.keys());
    (same, open)
}

#[test]
fn verdicts_without_first_bytes_are_right_or_undetermined() {
    let mut wrong = Vec::new();
    for mesh in ["demo", "basic", "strict", "registry-only"] {
        let (same, open) = compare_verdicts(mesh, &mut wrong);
        println!("{mesh}: {same} the same, {open} left open with the truth among the candidates");
        assert!(same > 0 && open > 0, "{mesh}: {same} the same, {open} open: this proves nothing");
    }
    assert!(wrong.is_empty(), "{} wrong\n{}", wrong.len(), wrong.join("\n"));
}
