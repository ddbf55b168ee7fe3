//! `cargo xtask reasons`: generates `docs/reasons.md` and the alert rules from the engine's tables of verdict reasons.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::chart;
use crate::shell;
use crate::workspace::Workspace;

/// The generated files. The program `reasons` (in `crates/tracer-engine/examples/`) prints their text. Each entry has the path
/// of a file and the program's arguments for that file.
const GENERATED_FILES: [(&str, &[&str]); 2] =
    [("docs/reasons.md", &[]), ("manifests/components/prometheus-operator/rules.yaml", &["rules"])];

pub(crate) fn write_files(workspace: &Workspace) -> Result<()> {
    for (file, args) in GENERATED_FILES {
        let path = workspace.root().join(file);
        fs::write(&path, generate_text(workspace, args)?)
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    // Regenerate the Helm chart too, because it contains the alert rules.
    chart::write_files(workspace)
}

/// Fails if a generated file is stale.
pub(crate) fn check_files(workspace: &Workspace) -> Result<String> {
    for (file, args) in GENERATED_FILES {
        let path = workspace.root().join(file);
        let current = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
        if let Some(at) = first_difference(&current, &generate_text(workspace, args)?) {
            bail!("{file} is stale at line {at}; run `cargo xtask reasons`");
        }
    }
    Ok(String::new())
}

/// Runs the program `reasons` and returns its output. xtask cannot read the engine's tables itself, because
/// `tracer-engine` is not one of its dependencies.
fn generate_text(workspace: &Workspace, args: &[&str]) -> Result<String> {
    // Pass `--workspace`, as `Workspace::build_programs` does. Otherwise cargo would select other features for the
    // dependencies, and compile them again. `--profile test` lets cargo reuse the engine that it has already compiled
    // for the tests.
    let mut cargo = workspace.cargo(&["build", "--quiet", "--workspace", "--locked", "--profile", "test"]);
    shell::run(cargo.args(["--example", "reasons"]))?;
    shell::read_output(Command::new(workspace.target_folder()?.join("debug/examples/reasons")).args(args))
}

/// Returns the number of the first line that differs.
pub(crate) fn first_difference(a: &str, b: &str) -> Option<usize> {
    let same = a.split('\n').zip(b.split('\n')).take_while(|(a, b)| a == b).count();
    (a != b).then_some(same + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_first_different_line() {
        assert_eq!(first_difference("a\nb\n", "a\nb\n"), None);
        assert_eq!(first_difference("a\nb\n", "a\nc\n"), Some(2));
        assert_eq!(first_difference("a\n", "a\nb\n"), Some(2));
        assert_eq!(first_difference("a\nb", "a\nb\n"), Some(3));
    }
}
