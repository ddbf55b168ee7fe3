//! A password that an older release has stored in a Host is never printed.

use std::fs::{self, File};
use std::io::Read;
use std::path::Path;
use std::process::Command;

#[test]
fn no_command_prints_a_password_of_an_older_recording() {
    let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/data/released");
    let folder = tempfile::tempdir().unwrap();
    for name in ["journal.jsonl", "format-5.tape", "inventory"] {
        let (file, mut text) = (File::open(released.join("f3fc17bf").join(name)).unwrap(), String::new());
        tracer_objects::open_text(file, 1 << 30).unwrap().read_to_string(&mut text).unwrap();
        for host in ["web.shop:", "etcd-1.", "10.244."] {
            for start in [r#""host":""#, "Host "] {
                text = text.replace(&format!("{start}{host}"), &format!("{start}ann:opensesame@{host}"));
            }
        }
        assert!(text.contains("opensesame"), "{name}");
        fs::write(folder.path().join(name), text).unwrap();
    }
    fs::copy(released.join("cluster.yaml"), folder.path().join("cluster.yaml")).unwrap();
    let range = "--all --since 2026-12-30T03:40:00Z --until 2026-12-30T03:41:00Z -o json";
    for command in [
        "replay format-5.tape",
        &format!("observe --journal journal.jsonl {range}"),
        &format!("why --journal journal.jsonl {range}"),
        "impact --strict --inventory inventory --facts cluster.yaml -o json",
        "impact --strict --journal journal.jsonl --facts cluster.yaml -o json",
    ] {
        let mut program = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
        let output = program.args(command.split(' ')).current_dir(folder.path()).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(text.contains("hidden@") && !text.contains("opensesame"), "{command}: {text}");
    }
}
