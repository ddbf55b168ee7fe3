//! Runs the client for Windows under Wine, and compares its answers with those of the program for Linux.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use anyhow::{Context, Result, ensure};

use super::{read, write};
use crate::page::fetch_page;
use crate::processes::command_with_death_signal;
use crate::setup::client_targets;
use crate::shell;
use crate::workspace::Workspace;

const TAPE: &str = "testing/data/tapes/demo/input.jsonl";
const JOURNAL: &str = "testing/data/tapes/demo/expected.jsonl";

/// The day of the recording. The default period of `why` depends on the clock.
const SINCE: &str = "--since=2026-11-24T00:00:00Z";
const UNTIL: &str = "--until=2026-11-25T00:00:00Z";

/// The commands that are compared besides the README's examples: the arguments, and the file on stdin.
const COMMANDS: [(&[&str], Option<&str>); 13] = [
    (&["--version"], None),
    (&["rbac"], None),
    (
        &[
            "explain",
            "--facts=testing/lab/meshes/demo/cluster.yaml",
            "--from=shop/cart-0",
            "--to=http://10.244.1.70:8080/",
        ],
        None,
    ),
    (&["install", "--offline", "--platform=openshift"], None),
    (&["replay", TAPE], None),
    (&["replay", "-"], Some(TAPE)),
    (&["observe", "--journal", JOURNAL], None),
    (&["observe", "--tape", TAPE, "--output", "wide"], None),
    (&["observe", "--journal", "-", "--output", "json"], Some(JOURNAL)),
    (&["why", SINCE, UNTIL, "--journal", JOURNAL], None),
    (&["why", SINCE, UNTIL, "--tape", TAPE], None),
    (&["why", SINCE, UNTIL, "--tape", TAPE, "--fail-on", "rejected", "--output", "json"], None),
    (&["why", SINCE, UNTIL, "--journal", "-"], Some(JOURNAL)),
];

/// The source of `bcryptprimitives.dll`, from which Rust's programs get random bytes. Every supported Windows has this
/// library, but Debian 12's Wine 8.0 lacks it.
const RANDOM_LIBRARY: &str = "#include <windows.h>
#include <ntsecapi.h>
__declspec(dllexport) BOOL WINAPI ProcessPrng(PBYTE data, SIZE_T size) { return RtlGenRandom(data, size); }
";

/// A Wine with its own settings, which starts programs in the checkout.
struct Wine<'a> {
    workspace: &'a Workspace,
    folder: PathBuf,
}

/// Fails if the program `windows` answers differently from the program `linux`.
pub(super) fn compare_with_linux(workspace: &Workspace, windows: &Path, linux: &Path) -> Result<()> {
    let wine = Wine::new(workspace)?;
    let pages = read(&workspace.root().join("README.md"))? + &read(&workspace.root().join("docs/impact.md"))?;
    let examples = examples_without_cluster(&pages);
    ensure!(examples.len() >= 2, "README.md and docs/impact.md lack examples that start with `$ mesh-tracer`");
    for (args, stdin) in examples.iter().map(|args| (args.as_slice(), None)).chain(COMMANDS) {
        wine.compare(windows, linux, args, stdin)?;
    }

    // kubectl starts a plugin under this name, and the program then calls itself `kubectl mesh-tracer`.
    let plugin = wine.folder.join("kubectl-mesh_tracer.exe");
    fs::copy(windows, &plugin).with_context(|| format!("cannot copy {}", windows.display()))?;
    wine.compare(&plugin, linux, &["observe", "--tape", TAPE], None)?;
    let help = shell::read_output(wine.command(&plugin).arg("--help"))?;
    ensure!(help.contains("Usage: kubectl mesh-tracer"), "the plugin does not know its name:\n{help}");

    for command in ["run", "check"] {
        let output = wine.output(wine.command(windows).arg(command), None)?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        let is_refused = matches!(output.status.code(), Some(2 | 3)) && stderr.contains("Linux");
        ensure!(is_refused, "`{command}` must say that it needs Linux, but ended with {}: {stderr}", output.status);
        println!("Wine: mesh-tracer {command}: {}", stderr.trim_end());
    }

    let page = fetch_page(wine.command(windows), TAPE)?;
    let mut on_linux = command_with_death_signal(linux);
    on_linux.current_dir(workspace.root());
    ensure!(page == fetch_page(on_linux, TAPE)?, "`page` serves another page than on Linux");
    println!("Wine: mesh-tracer page: the same page as on Linux");
    Ok(())
}

/// Returns the arguments of the examples that read their input from files.
fn examples_without_cluster(readme: &str) -> Vec<Vec<&str>> {
    let examples = readme.lines().filter_map(|line| line.strip_prefix("$ mesh-tracer "));
    let examples = examples.map(|line| line.split_whitespace().collect::<Vec<_>>());
    examples.filter(|args| args.iter().any(|arg| ["--facts", "--tape", "--journal", "replay"].contains(arg))).collect()
}

impl<'a> Wine<'a> {
    fn new(workspace: &'a Workspace) -> Result<Self> {
        client_targets::ensure_wine()?;
        let wine = Self { workspace, folder: workspace.target_folder()?.join("wine") };
        fs::create_dir_all(&wine.folder).with_context(|| format!("cannot create {}", wine.folder.display()))?;
        // The first start creates Wine's settings, and prints messages about that.
        shell::read_output(wine.command(Path::new("cmd")).args(["/c", "exit"]))?;
        let library = wine.folder.join("prefix/drive_c/windows/system32/bcryptprimitives.dll");
        if !library.exists() {
            let source = wine.folder.join("bcryptprimitives.c");
            write(&source, RANDOM_LIBRARY)?;
            shell::run(Command::new("x86_64-w64-mingw32-gcc").args(["-shared", "-o"]).arg(library).arg(source))?;
        }
        Ok(wine)
    }

    fn command(&self, program: &Path) -> Command {
        let mut wine = command_with_death_signal(Path::new("wine"));
        wine.arg(program).current_dir(self.workspace.root());
        wine.env("WINEPREFIX", self.folder.join("prefix")).env("WINEDEBUG", "-all");
        // Without this setting, Wine offers to download .NET and a browser engine.
        wine.env("WINEDLLOVERRIDES", "mscoree,mshtml=");
        wine
    }

    fn compare(&self, windows: &Path, linux: &Path, args: &[&str], stdin: Option<&str>) -> Result<()> {
        let line = format!("{} {}", windows.file_name().unwrap_or_default().display(), args.join(" "));
        let expected = self.output(Command::new(linux).args(args), stdin)?;
        let is_answer = matches!(expected.status.code(), Some(0 | 1)) && !expected.stdout.is_empty();
        ensure!(is_answer, "`{line}` fails on Linux: {}", String::from_utf8_lossy(&expected.stderr));
        let found = self.output(self.command(windows).args(args), stdin)?;
        ensure!(
            found.status == expected.status && found.stdout == expected.stdout,
            "`{line}` ended with {} on Linux:\n{}\nand with {} under Wine:\n{}{}",
            expected.status,
            String::from_utf8_lossy(&expected.stdout),
            found.status,
            String::from_utf8_lossy(&found.stdout),
            String::from_utf8_lossy(&found.stderr),
        );
        println!("Wine: {line}: the same {} bytes and {} as on Linux", found.stdout.len(), found.status);
        Ok(())
    }

    /// Runs `command` in the checkout. `stdin` is a file of the checkout.
    fn output(&self, command: &mut Command, stdin: Option<&str>) -> Result<Output> {
        let root = self.workspace.root();
        if let Some(file) = stdin {
            command.stdin(File::open(root.join(file)).with_context(|| format!("cannot open {file}"))?);
        }
        command.current_dir(root).output().with_context(|| format!("cannot start {}", command.get_program().display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn takes_only_the_examples_that_read_files() {
        let readme = "$ mesh-tracer why --tape a\nmesh-tracer replay b\n$ mesh-tracer why -A\n";
        assert_eq!(examples_without_cluster(readme), [["why", "--tape", "a"]]);
    }
}
