//! Tests journals and configurations that other programs have compressed, converted or prefixed.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

const RANGE: &str = "--since 2020-01-01T00:00:00Z --until 2040-01-01T00:00:00Z";

fn records() -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/data/tapes/basic/expected.jsonl");
    let all = fs::read_to_string(path).unwrap();
    let rejected = all.split_inclusive('\n').filter(|line| line.contains(r#""class":"rejected""#));
    all.split_inclusive('\n').take(4).chain(rejected.take(4)).collect()
}

/// Runs the program with `input` as the file `input` and on stdin. Returns its status, stdout and stderr.
fn run(args: &str, input: &[u8]) -> (Option<i32>, String, String) {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("input"), input).unwrap();
    let facts = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/lab/meshes/basic/cluster.yaml");
    let mut command = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
    command.args(args.split(' ').map(|word| if word == "FACTS" { facts.as_os_str() } else { word.as_ref() }));
    command.current_dir(folder.path()).env_remove("RUST_LOG");
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let output = std::thread::scope(|scope| {
        // A command that reads the file closes stdin unread.
        scope.spawn(move || drop(stdin.write_all(input)));
        child.wait_with_output().unwrap()
    });
    (output.status.code(), String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap())
}

/// Returns the commands that read a journal.
fn commands(journal: &str) -> [String; 4] {
    let first: serde_json::Value = serde_json::from_str(records().lines().next().unwrap()).unwrap();
    [
        format!("why -o json {RANGE} --journal {journal}"),
        format!("observe -o json --all {RANGE} --journal {journal}"),
        format!("explain {} --journal {journal}", first["id"].as_str().unwrap()),
        format!("impact --strict --facts FACTS --since 2020-01-01T00:00:00Z --journal {journal}"),
    ]
}

#[test]
fn every_command_reads_a_compressed_or_prefixed_journal() {
    let plain = records();
    let prefixed: Vec<_> = plain.lines().map(|line| format!("[pod/a/b] 2026-11-24T04:57:17.1Z {line}\r\n")).collect();
    let utf16: Vec<u8> = format!("\u{feff}{}", prefixed.concat()).encode_utf16().flat_map(u16::to_le_bytes).collect();
    let forms = [prefixed.concat().into_bytes(), zstd::encode_all(&utf16[..], 1).unwrap()];
    let journals: &[&str] = if cfg!(target_os = "linux") { &["input", "-", "/dev/stdin"] } else { &["input", "-"] };
    for command in journals.iter().flat_map(|journal| commands(journal)) {
        let (status, expected, errors) = run(&command, plain.as_bytes());
        assert!(matches!(status, Some(0 | 1)) && expected.contains("shop"), "{command}: {errors}");
        for form in &forms {
            let (own_status, answer, _) = run(&command, form);
            assert_eq!((own_status, &answer), (status, &expected), "{command}");
        }
    }
}

#[test]
fn a_journal_without_a_record_or_with_a_cut_is_an_error() {
    let compressed = zstd::encode_all(records().as_bytes(), 1).unwrap();
    let quoted = records().replace("\"port\":", "\"port\":\"80\",\"was\":");
    for command in commands("input") {
        for input in
            [&b"this is no journal\n"[..], b"{\"a\": 1}\n", quoted.as_bytes(), &compressed[..compressed.len() / 2]]
        {
            let (status, answer, errors) = run(&command, input);
            assert_eq!((status, &*answer), (Some(2), ""), "{command}: {errors}");
            assert!(errors.contains("cannot read the journal input"), "{command}: {errors}");
        }
    }
}

#[test]
fn refuses_a_huge_configuration() {
    let (status, _, errors) = run("run --config input", &vec![b'#'; (1 << 20) + 1]);
    assert_eq!(status, Some(2));
    assert!(errors.contains("it has more than 1048576 bytes"), "{errors}");
}
