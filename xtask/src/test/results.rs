//! The last result of each part. Each part has a file of its own, so that two runs do not overwrite each other's results.

use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

use anyhow::{Context, Result};
use comfy_table::Table;
use comfy_table::presets::ASCII_MARKDOWN;
use serde_json::{Value, json};

use super::inputs::Inputs;
use super::part::TestPart;
use crate::test_programs::Tally;

/// The file that exists from the start of `--full` to its end. It lists the parts that this run has finished.
const FULL_RUN: &str = "unfinished";

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct PartResult {
    pub(super) tally: Tally,
    /// The commit, followed by `+` if files differed from it.
    pub(super) commit: String,
    /// The digest of the part's files at its start.
    pub(super) inputs: u64,
    /// The date and time of the start, in UTC.
    pub(super) started: String,
    pub(super) seconds: u64,
}

/// The folder with the results.
pub(super) struct Results(PathBuf);

impl Results {
    pub(super) fn open(folder: PathBuf) -> Result<Self> {
        fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
        Ok(Self(folder))
    }

    pub(super) fn record(&self, part: TestPart, result: &PartResult) -> Result<()> {
        let PartResult { tally, commit, inputs, started, seconds } = result;
        let stored = json!({"tests": tally.to_string(), "commit": commit, "inputs": inputs, "started": started, "seconds": seconds});
        self.write(&format!("{}.json", part.name()), &stored.to_string())?;
        if tally.is_success() {
            self.write(&format!("{}.green", part.name()), commit)?;
        }
        Ok(())
    }

    /// Returns the last result of a part. A damaged file counts as no result, so the part runs again.
    fn last(&self, part: TestPart) -> Option<PartResult> {
        let stored: Value = self.read(&format!("{}.json", part.name()))?.parse().ok()?;
        Some(PartResult {
            tally: Tally::parse(stored["tests"].as_str()?)?,
            commit: stored["commit"].as_str()?.to_owned(),
            inputs: stored["inputs"].as_u64()?,
            started: stored["started"].as_str()?.to_owned(),
            seconds: stored["seconds"].as_u64()?,
        })
    }

    /// Returns the count of a part's last run, if that run passed on these files.
    pub(super) fn find_pass(&self, part: TestPart, inputs: &Inputs) -> Option<Tally> {
        let last = self.last(part)?;
        (last.tally.is_success() && last.inputs == inputs.digest_for(part)).then_some(last.tally)
    }

    /// Returns the parts that an interrupted `--full` has finished.
    pub(super) fn finished_parts(&self) -> Vec<TestPart> {
        let names = self.read(FULL_RUN).unwrap_or_default();
        TestPart::all().filter(|part| names.lines().any(|name| name == part.name())).collect()
    }

    pub(super) fn add_finished_part(&self, part: TestPart) -> Result<()> {
        self.write(FULL_RUN, &format!("{}{}\n", self.read(FULL_RUN).unwrap_or_default(), part.name()))
    }

    pub(super) fn end_full_run(&self) -> Result<()> {
        match fs::remove_file(self.0.join(FULL_RUN)) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error).context("cannot record the end of the run"),
            _ => Ok(()),
        }
    }

    /// Returns a table in Markdown with a row for every part.
    pub(super) fn table(&self, inputs: &Inputs) -> Table {
        let mut table = Table::new();
        *table.style_mut() = ASCII_MARKDOWN;
        table.set_header(["part", "result", "tests", "commit", "started (UTC)", "time", "last green"]);
        for part in TestPart::all() {
            let Some(PartResult { tally, commit, inputs: tested, started, seconds }) = self.last(part) else {
                table.add_row([&*part.name(), "not run"]);
                continue;
            };
            let result = match (tally.is_success(), tested == inputs.digest_for(part)) {
                (true, true) => "passed",
                (true, false) => "stale",
                (false, _) => "FAILED",
            };
            let tests = format!("{} of {}", tally.passed, tally.passed + tally.failed);
            let time = format!("{} min {} s", seconds / 60, seconds % 60);
            let green = self.read(&format!("{}.green", part.name())).unwrap_or_default();
            table.add_row([&*part.name(), result, &tests, &commit, &started, &time, &green]);
        }
        table
    }

    fn read(&self, name: &str) -> Option<String> {
        fs::read_to_string(self.0.join(name)).ok()
    }

    fn write(&self, name: &str, text: &str) -> Result<()> {
        let path = self.0.join(name);
        fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))
    }
}
