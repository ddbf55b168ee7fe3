//! Tests `analyze`, `impact` and `explain` as guards: each rule with an input that must pass, and one that must fail.

mod names;
mod review;
mod routes;
mod settings;
mod unseen_clients;

use std::process::Command;

#[derive(Debug)]
pub(crate) struct GuardRun {
    pub(crate) status: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

/// Runs the program in a folder with these files.
pub(crate) fn run(files: &[(&str, &str)], args: &[&str]) -> GuardRun {
    let folder = tempfile::tempdir().unwrap();
    for (name, text) in files {
        std::fs::write(folder.path().join(name), text).unwrap();
    }
    let mut command = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
    let output = command.env_remove("RUST_LOG").current_dir(&folder).args(args).output().unwrap();
    let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    GuardRun { status: output.status.code().unwrap(), stdout, stderr }
}

impl GuardRun {
    /// Asserts the exit status, and the texts that the output has and lacks. Line breaks count as spaces.
    #[track_caller]
    pub(crate) fn expect(&self, status: i32, has: &[&str], lacks: &[&str]) {
        let output = format!("{}{}", self.stdout, self.stderr);
        let words = output.split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(self.status, status, "{output}");
        assert_eq!(has.iter().find(|text| !words.contains(**text)), None, "missing in:\n{output}");
        assert_eq!(lacks.iter().find(|text| words.contains(**text)), None, "unwanted in:\n{output}");
    }
}
