//! Reads the daemon's settings from `manifests/base/daemonset.yaml`.
//!
//! The reader knows only the block style of that file, because a YAML library would delay the first `cargo xtask`. The
//! test `shipped` in `testing/tests/tests/run` compares a started daemon with what a real parser reads.

use std::fs;

use anyhow::{Context, Result, ensure};

use crate::workspace::Workspace;

/// The settings of the DaemonSet's container.
pub(super) struct ContainerSettings {
    pub(super) args: Vec<String>,
    /// The names of all its capabilities, such as `BPF`.
    pub(super) capabilities: Vec<String>,
    pub(super) memory_limit_mib: u64,
    pub(super) has_host_pid: bool,
    pub(super) grace_seconds: u64,
}

impl ContainerSettings {
    pub(super) fn read() -> Result<Self> {
        let file = Workspace::current().root().join("manifests/base/daemonset.yaml");
        let read = || Self::parse(&fs::read_to_string(&file)?);
        read().with_context(|| format!("cannot read the daemon's settings from {}", file.display()))
    }

    fn parse(text: &str) -> Result<Self> {
        let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.starts_with('#')).collect();
        ensure!(find_value(&lines, "drop")? == "[ALL]", "the container keeps the runtime's default capabilities");
        let limit = find_value(find_block(&lines, "limits")?, "memory")?;
        Ok(Self {
            args: find_list(&lines, "args")?,
            capabilities: find_list(&lines, "add")?,
            memory_limit_mib: limit.strip_suffix("Mi").context("the memory limit is not in Mi")?.parse()?,
            has_host_pid: lines.contains(&"hostPID: true"),
            grace_seconds: find_value(&lines, "terminationGracePeriodSeconds")?.parse()?,
        })
    }
}

fn find_value<'t>(lines: &[&'t str], key: &str) -> Result<&'t str> {
    lines.iter().find_map(|line| line.strip_prefix(key)?.strip_prefix(": ")).with_context(|| format!("no key {key}"))
}

/// Returns all lines after a key.
fn find_block<'t>(lines: &'t [&'t str], key: &str) -> Result<&'t [&'t str]> {
    let at = lines.iter().position(|line| line.strip_suffix(':') == Some(key));
    Ok(&lines[at.with_context(|| format!("no block {key}"))? + 1..])
}

fn find_list(lines: &[&str], key: &str) -> Result<Vec<String>> {
    Ok(find_block(lines, key)?.iter().map_while(|line| line.strip_prefix("- ")).map(str::to_owned).collect())
}
