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
        for start in [r#""host":""#, "Host "] {
            text = text.replace(start, &format!("{start}ann:opensesame@"));
        }
        assert!(text.contains("opensesame"), "{name}");
        fs::write(folder.path().join(name), text).unwrap();
    }
    // The daemon sends the lines of its stored inventory to clients.
    let inventory = fs::read_to_string(folder.path().join("inventory")).unwrap();
    for line in inventory.lines().filter(|line| line.contains("opensesame")) {
        let sent = tracer_api::InventoryLine::from_line(line.as_bytes()).unwrap().to_line();
        assert!(sent.contains("hidden@") && !sent.contains("opensesame"), "{sent}");
    }
    let range = "--all --since 2026-12-30T03:40:00Z --until 2026-12-30T03:41:00Z -o json";
    for command in [
        "replay format-5.tape",
        &format!("observe --journal journal.jsonl {range}"),
        &format!("why --journal journal.jsonl {range}"),
    ] {
        let mut program = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
        let output = program.args(command.split(' ')).current_dir(folder.path()).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(text.contains("hidden@") && !text.contains("opensesame"), "{command}: {text}");
    }
}
