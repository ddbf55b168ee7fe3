//! `cargo xtask check`: checks formatting, lints, licences, generated files, and rules for the text of the repository.
//! It changes no file.

pub(crate) mod probes;
mod circles;
mod citations;
mod findings;
mod languages;
mod machine_paths;
mod module_paths;
mod rust_files;

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::shell;
use crate::test_programs::Tally;
use crate::workspace::{Workspace, ebpf_cargo};
use crate::{checkout, generate, release};
use citations::CitedDocuments;
use findings::report;
use machine_paths::{MachinePaths, package_settings};
use rust_files::{file_findings, find_repeated_names};

/// The pages that every user reads, and their budget.
const MANUAL: [&str; 5] = ["docs/install.md", "docs/oncall.md", "docs/analyze.md", "docs/impact.md", "docs/limits.md"];
const MANUAL_WORDS: usize = 6500;

/// Runs every check, and returns how many passed and failed. The caller must first install the tools in `Part::CHECK`.
pub(crate) fn all(workspace: &Workspace) -> Tally {
    let mut tally = Tally::default();
    let silent = |()| String::new();
    tally.run_item("rustfmt", || check_formatting(workspace.cargo(&["fmt", "--all"])));
    tally.run_item("rustfmt, tracer-ebpf", || check_formatting(ebpf_cargo(workspace, "fmt")));
    check_files(workspace, &mut tally);
    tally.run_item("cargo-deny", || deny(workspace));
    tally.run_item("generated files", || generate::check_files(workspace));
    tally.run_item("tracer-ebpf.o", || probes::check_record(workspace).map(silent));
    tally.run_item("version", || release::check_versions(workspace));
    tally.run_item("actionlint", || release::check_workflows(workspace));
    let deny_warnings = ["--", "--deny", "warnings"];
    tally.run_item("clippy", || {
        let clippy = ["clippy", "--quiet", "--keep-going", "--locked", "--workspace", "--all-targets"];
        // `--all-targets` includes the benchmarks, and the feature adds the fuzz targets.
        shell::run(workspace.cargo(&clippy).arg("--features=tracer-fuzz/targets").args(deny_warnings)).map(silent)
    });
    tally
}

/// Fails if rustfmt would change any files, and prints their names.
fn check_formatting(mut fmt: Command) -> Result<String> {
    shell::run(fmt.args(["--", "--check", "--files-with-diff"]))
        .context("run `cargo fmt` to format the files above")?;
    Ok(String::new())
}

fn deny(workspace: &Workspace) -> Result<String> {
    let what = ["bans", "licenses", "sources"];
    let config = workspace.root().join("deny.toml");
    for mut cargo in [workspace.cargo(&["deny"]), ebpf_cargo(workspace, "deny")] {
        shell::run(cargo.args(["--log-level", "error", "check", "--config"]).arg(&config).args(what))?;
    }
    Ok("security advisories were not checked, because not every machine can reach their database".to_owned())
}

/// Runs the checks that look at each file of the repository.
fn check_files(workspace: &Workspace, tally: &mut Tally) {
    let files = match read_files(workspace) {
        Ok(files) => files,
        Err(error) => return tally.run_item("files", || Err(error)),
    };
    let rust = || files.iter().filter(|(path, _)| path.extension().is_some_and(|end| end == "rs"));
    tally.run_item("files", || report(rust().flat_map(|(path, text)| file_findings(path, text)).collect()));
    tally.run_item("names", || report(find_repeated_names(rust().map(|(path, text)| (&**path, &**text)))));
    tally.run_item("module circles", || report(circles::find_circles(rust().map(|(path, text)| (&**path, &**text)))));
    tally.run_item("references", || {
        let references = CitedDocuments::new(files.iter().map(|(path, text)| (&**path, &**text)));
        report(rust().flat_map(|(path, text)| references.findings(path, text)).collect())
    });
    tally.run_item("machine paths", || {
        let machine_paths = MachinePaths::new(workspace.root(), &package_settings());
        report(files.iter().flat_map(|(path, text)| machine_paths.findings(path, text)).collect())
    });
    tally.run_item("length of the manual", || check_manual_length(&files));
    tally.run_item("C programs", || check_c_programs(workspace, &files));
    languages::check(workspace, &files, tally);
}

/// Reads the text files of the checkout. Skips files that are not UTF-8, such as images.
fn read_files(workspace: &Workspace) -> Result<Vec<(PathBuf, String)>> {
    let files = checkout::read_files(workspace)?.into_iter();
    Ok(files.filter_map(|(path, bytes)| Some((path, String::from_utf8(bytes).ok()?))).collect())
}

/// Compiles the C programs of the benchmarks and scenarios, which are otherwise compiled only when they run.
/// `gnu2x` is C23, by the name that Debian 12's compiler knows too.
fn check_c_programs(workspace: &Workspace, files: &[(PathBuf, String)]) -> Result<String> {
    let programs = files.iter().map(|(path, _)| path).filter(|path| path.extension().is_some_and(|end| end == "c"));
    shell::run(Command::new("cc").args(["-std=gnu2x", "-fsyntax-only"]).args(programs).current_dir(workspace.root()))?;
    Ok(String::new())
}

fn check_manual_length(files: &[(PathBuf, String)]) -> Result<String> {
    let mut words = 0;
    for page in MANUAL {
        let (_, text) = files.iter().find(|(path, _)| path == page).with_context(|| format!("cannot find {page}"))?;
        words += text.split_whitespace().count();
    }
    ensure!(
        words <= MANUAL_WORDS,
        "{words} words are more than {MANUAL_WORDS}; move rules and tables to look-up pages"
    );
    Ok(format!("{words} words"))
}
