//! Runs `impact --base` on an edit, and compares its answer with the edit's label.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::Value;
use tracer_generator::case::{items, text};

use crate::platform::Platform;
use crate::sample::{EditLabel, LabelledEdit};

/// The share of harmless edits that may fail.
pub const MAX_NOISE_PERCENT: usize = 2;

/// The number of edits, and of those that a program judged wrongly.
#[derive(Clone, Copy, Default, Debug)]
pub struct MissRate {
    pub missed: usize,
    pub edits: usize,
}

impl MissRate {
    pub fn meets_target(self, label: EditLabel) -> bool {
        self.missed == 0 || label == EditLabel::Harmless && self.missed * 100 <= self.edits * MAX_NOISE_PERCENT
    }
}

/// Writes `base.yaml` and `new.yaml`.
pub fn write_renders(platform: &Platform, edit: &LabelledEdit, folder: &Path) -> Result<()> {
    fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
    fs::write(folder.join("base.yaml"), platform.to_yaml())?;
    Ok(fs::write(folder.join("new.yaml"), edit.edit.to_yaml(platform)?)?)
}

/// Judges the renders in `folder`. Returns a summary of the answer if it contradicts the label.
pub fn find_miss(program: &Path, label: EditLabel, folder: &Path) -> Result<Option<String>> {
    let mut command = Command::new(program);
    command
        .args(["impact", "-o", "json", "--base"])
        .arg(folder.join("base.yaml"))
        .arg("-f")
        .arg(folder.join("new.yaml"));
    command.args((label == EditLabel::Breaking).then_some("--fail-on=breaks"));
    let output = command.output().with_context(|| format!("cannot start {}", program.display()))?;
    let answer: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    if is_right(label, output.status.code(), &answer) {
        return Ok(None);
    }
    let first = |list: &str, keys: &[&str]| {
        let words =
            items(&answer[list]).first().map(|item| keys.iter().map(|key| text(&item[key])).collect::<Vec<_>>());
        words.map_or_default(|words| {
            format!("\n    {list} ({}): {:.240}", items(&answer[list]).len(), words.join(" | "))
        })
    };
    let details = if answer.is_null() {
        format!(" {:.400}", String::from_utf8_lossy(&output.stderr).trim())
    } else {
        [
            first("calls", &["effect", "from", "to", "why"]),
            first("findings", &["severity", "message"]),
            first("gaps", &["code", "says"]),
        ]
        .concat()
    };
    Ok(Some(format!("{}{details}", output.status)))
}

/// Returns whether an answer fits the label. Only the conclusion `problems` fails whichever gaps are allowed.
pub fn is_right(label: EditLabel, status: Option<i32>, answer: &Value) -> bool {
    let says_breaks = items(&answer["calls"]).iter().any(|call| call["effect"] == "breaks");
    match label {
        EditLabel::Harmless => status == Some(0) && answer["conclusion"] == "clear",
        EditLabel::Breaking => status == Some(1) && answer["conclusion"] == "problems" && says_breaks,
    }
}
