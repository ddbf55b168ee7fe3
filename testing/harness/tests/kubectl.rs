//! Tests the wrapper of kubectl with the stand-in in `stub/`.
#![cfg(target_os = "linux")]
#![expect(clippy::unwrap_used, reason = "in a test, an unwrap is an assertion")]

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::json;
use tracer_harness::kubectl::{Kubectl, join_commands};

fn find_stub() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/stub")
}

fn open_stub() -> Kubectl {
    Kubectl::from_programs(find_stub(), Path::new("/config")).unwrap()
}

fn transcribe(name: &str, run: impl FnOnce(&Kubectl)) -> String {
    let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("kubectl-{name}-{}", std::process::id()));
    fs::write(&file, "").unwrap();
    run(&open_stub().with_transcript(file.clone(), || "noon".to_owned()));
    let transcript = fs::read_to_string(&file).unwrap();
    fs::remove_file(file).unwrap();
    transcript
}

#[test]
fn passes_the_namespace_before_the_arguments() {
    let (shop, args) = (open_stub().in_namespace("shop"), ["exec", "--", "a b"]);
    let expected = "[/config][--namespace][shop][exec][--][a b]";
    assert_eq!(shop.run(&args).unwrap(), expected);
    assert_eq!(shop.read_output(&mut shop.background_command(&args), &[0]).unwrap(), expected);
}

#[test]
fn finds_a_relative_kubeconfig_from_another_folder() {
    let kubectl = Kubectl::from_programs(find_stub(), Path::new("config")).unwrap().in_folder(Path::new("/"));
    assert_eq!(kubectl.run(&["folder"]).unwrap(), "/\n");
    let config = std::env::current_dir().unwrap().join("config");
    assert_eq!(kubectl.run(&["get"]).unwrap(), format!("[{}][get]", config.display()));
}

#[test]
fn passes_more_input_than_a_pipe_holds() {
    let input = "x".repeat(1 << 20);
    assert_eq!(open_stub().run_with_input(&["replace"], &input).unwrap(), format!("[/config][replace]{input}"));
    let error = open_stub().run_with_input(&["fail"], &input).unwrap_err().to_string();
    assert!(error.ends_with("kubectl fail ended with exit status: 1: forbidden"), "{error}");
}

#[test]
fn transcribes_successes_and_failures() {
    let transcript = transcribe("all", |kubectl| {
        kubectl.apply_text("kind: Pod").unwrap();
        kubectl.run(&["fail"]).unwrap_err();
        kubectl.read_output(&mut kubectl.command(&["fail"]), &[0, 1]).unwrap();
    });
    let applied = "\n### noon apply --filename -\n[/config][apply][--filename][-]kind: Pod";
    assert_eq!(transcript, format!("{applied}{}", "\n### noon fail\nforbidden\n".repeat(2)));
}

#[test]
fn pastes_commands_unchanged_until_one_fails() {
    let answer = json!({ "commands": ["kubectl create <<'EOF'\na: $b\nEOF", "kubectl fail && true", "kubectl later"] });
    let transcript = transcribe("paste", |kubectl| {
        kubectl.paste("kubectl get").unwrap();
        kubectl.in_namespace("shop").paste(&join_commands(&answer).unwrap()).unwrap_err();
    });
    assert!(transcript.ends_with("\n[/config][create]a: $b\nforbidden\n"), "{transcript}");
}

#[test]
fn refuses_an_answer_without_commands() {
    for answer in [json!({}), json!({ "commands": [] }), json!({ "commands": ["kubectl get", 1] })] {
        assert!(join_commands(&answer).is_err(), "{answer}");
    }
    assert!(open_stub().paste("\n").is_err());
}
