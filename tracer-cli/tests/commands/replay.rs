//! The commands `replay` and `observe --tape`.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

/// A tape without compression.
const DEMO: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../testing/data/tapes/demo/input.jsonl");
/// The records of the tape `DEMO`.
const EXPECTED: &str = include_str!("../../../testing/data/tapes/demo/expected.jsonl");

fn tracer(args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
    command.args(args).env_remove("RUST_LOG").env_remove("NO_COLOR").stdin(Stdio::null()).output().unwrap()
}

fn stdout(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).unwrap()
}

fn stderr(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).unwrap()
}

fn write_tape(dir: &Path, bytes: &[u8]) -> String {
    let path: PathBuf = dir.join("tape");
    fs::write(&path, bytes).unwrap();
    path.to_str().unwrap().to_owned()
}

/// Returns the tape `DEMO`, compressed as two zstd blocks. A daemon also writes its tape block by block.
fn compress_demo() -> Vec<u8> {
    let lines = fs::read(DEMO).unwrap();
    let (first, second) = lines.split_at(lines.len() / 2);
    let mut encoder = zstd::Encoder::new(Vec::new(), 1).unwrap();
    encoder.write_all(first).unwrap();
    encoder.flush().unwrap();
    encoder.write_all(second).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn replays_compressed_and_plain_tapes_from_files_and_stdin() {
    let output = tracer(&["replay", DEMO]);
    assert_eq!((output.status.code(), stdout(&output).as_str()), (Some(0), EXPECTED));
    assert_eq!(stderr(&output), "324 inputs of node-1 (kernel 6.18.44-fc-v595), 18 records\n");

    let dir = tempfile::tempdir().unwrap();
    let tape = write_tape(dir.path(), &compress_demo());
    assert_eq!(stdout(&tracer(&["replay", &tape])), EXPECTED);
    let mut command = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
    let output = command.args(["replay", "-"]).stdin(File::open(&tape).unwrap()).output().unwrap();
    assert_eq!(stdout(&output), EXPECTED);
}

#[test]
fn replays_a_cut_tape_up_to_the_cut() {
    let dir = tempfile::tempdir().unwrap();
    let lines = fs::read(DEMO).unwrap();
    let tape = write_tape(dir.path(), &lines[..lines.len() * 9 / 10]);
    let output = tracer(&["replay", &tape]);
    assert_eq!(output.status.code(), Some(1));
    let records = stdout(&output);
    let first = records.lines().zip(EXPECTED.lines()).take_while(|(record, expected)| record == expected).count();
    assert!(first >= 10, "{first} of {} records are the same", records.lines().count());
    let message = stderr(&output);
    assert!(
        message.contains("the tape ends early, in line 257") && message.contains("preliminary verdict"),
        "{message}"
    );

    let output = tracer(&["observe", "--tape", &tape, "-o", "json"]);
    assert_eq!((output.status.code(), stdout(&output)), (Some(1), records));
    assert!(stderr(&output).contains("the tape ends early, in line 257"), "{}", stderr(&output));

    let compressed = compress_demo();
    let output = tracer(&["replay", &write_tape(dir.path(), &compressed[..compressed.len() - 100])]);
    assert_eq!(output.status.code(), Some(1));
    // Only the first block can be read, because the second one is incomplete. The first block ends within line 114.
    assert!(stderr(&output).contains("the tape ends early, in line 114"), "{}", stderr(&output));
    // If the first block is incomplete, none of its lines can be read, not even the header of the tape.
    let output = tracer(&["replay", &write_tape(dir.path(), &compressed[..100])]);
    assert_eq!((output.status.code(), stdout(&output).as_str()), (Some(2), ""));
    assert!(stderr(&output).contains("it is incomplete"), "{}", stderr(&output));
}

#[test]
fn replays_a_damaged_tape_up_to_the_damage() {
    let dir = tempfile::tempdir().unwrap();
    let text = fs::read_to_string(DEMO).unwrap();
    let mut lines: Vec<&str> = text.split_inclusive('\n').collect();
    lines[300] = "{\"socket\":7}\n";
    let tape = write_tape(dir.path(), lines.concat().as_bytes());
    for args in [&["replay", tape.as_str()][..], &["observe", "--tape", &tape]] {
        let output = tracer(args);
        assert_eq!(output.status.code(), Some(2));
        assert!(stdout(&output).lines().count() > 10, "{}", stdout(&output));
        assert!(stderr(&output).contains("line 301 of the tape is damaged: unexpected value"), "{}", stderr(&output));
    }
}

#[test]
fn names_a_file_that_is_not_a_tape() {
    for command in [&["replay"][..], &["observe", "--tape"]] {
        let output = tracer(&[command, &["/nowhere/tape"]].concat());
        assert_eq!(output.status.code(), Some(2));
        let message = stderr(&output);
        assert!(
            message.contains("cannot read the tape /nowhere/tape") && message.contains("run --tape FILE"),
            "{message}"
        );
        let output = tracer(&[command, &[concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml")]].concat());
        assert_eq!(output.status.code(), Some(2));
        assert!(stderr(&output).contains("not a tape written by `run --tape`"), "{}", stderr(&output));
    }
    let output = tracer(&["observe", "--tape", DEMO, "--follow"]);
    assert_eq!(output.status.code(), Some(2), "`--follow` is invalid, because a tape has an end");
}

#[test]
fn observe_filters_the_records_of_a_tape() {
    let output = tracer(&["observe", "--tape", DEMO, "--cause", "host-is-pod-ip", "-o", "json"]);
    let expected: Vec<&str> = EXPECTED.lines().filter(|line| line.contains("host-is-pod-ip")).collect();
    assert_eq!((output.status.code(), stdout(&output).lines().collect::<Vec<_>>()), (Some(0), expected.clone()));
    assert_ne!(expected, [] as [&str; 0]);
    assert_eq!(stderr(&output), format!("{} shown, 0 lost\n", expected.len()));
}
