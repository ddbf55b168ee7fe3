//! The files and the commit of this checkout, according to git.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use crate::shell;
use crate::workspace::Workspace;

/// Reads every file that git tracks or would add. Returns paths relative to the workspace.
pub(crate) fn read_files(workspace: &Workspace) -> Result<Vec<(PathBuf, Vec<u8>)>> {
    let list = run_git(workspace, &["ls-files", "-z", "--cached", "--others", "--exclude-standard"])?;
    let mut files = Vec::new();
    for path in list.split_terminator('\0').map(PathBuf::from) {
        let file = workspace.root().join(&path);
        // Git also lists deleted files, and links to folders.
        if file.is_file() {
            files.push((path, fs::read(&file).with_context(|| format!("cannot read {}", file.display()))?));
        }
    }
    Ok(files)
}

/// Returns the commit, followed by `+` if files differ from it.
pub(crate) fn describe_commit(workspace: &Workspace) -> Result<String> {
    let commit = run_git(workspace, &["rev-parse", "--short=8", "HEAD"])?;
    let is_clean = run_git(workspace, &["status", "--porcelain"])?.is_empty();
    Ok(format!("{}{}", commit.trim(), if is_clean { "" } else { "+" }))
}

fn run_git(workspace: &Workspace, args: &[&str]) -> Result<String> {
    shell::read_output(Command::new("git").args(args).current_dir(workspace.root()))
        .context("this task needs a git checkout")
}
