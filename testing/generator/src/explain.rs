//! Asks `mesh-tracer explain` about the calls of a case, counts its grades, and saves a call for debugging.

use std::fmt::{self, Write};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tracer_harness::shell;

use crate::case::Call;
use crate::judge::{Grade, grade_answer};
use crate::recording::RecordedCase;

/// The share of the answers of `explain` that may have a gap.
pub const MAX_GAP_PERCENT: usize = 2;
/// The protocol that the client offers in its TLS handshake.
const ALPN: &str = "http/1.1";

/// A mesh-tracer program, and the objects that all cases share.
pub struct Explainer<'a> {
    pub program: PathBuf,
    pub world: &'a [Value],
}

impl Explainer<'_> {
    /// Returns the grade of each call.
    pub fn grade_case(&self, case: &RecordedCase) -> Result<Vec<Grade>> {
        if case.calls.is_empty() {
            return Ok(Vec::new());
        }
        let questions: Vec<_> = case.calls.iter().map(|(call, _)| write_question(call).to_string()).collect();
        let answers = self.ask(&case.objects, &questions).with_context(|| case.origin.to_string())?;
        Ok(case.calls.iter().zip(&answers).map(|((call, truth), answer)| grade_answer(call, truth, answer)).collect())
    }

    /// Returns the answer to each line of `explain --batch`, on the shared objects and these.
    pub(crate) fn ask(&self, objects: &[Value], questions: &[String]) -> Result<Vec<Value>> {
        let folder = tempfile::tempdir().context("cannot create a temporary folder")?;
        let (facts, batch) = (folder.path().join("cluster.json"), folder.path().join("calls.jsonl"));
        let objects: Vec<_> = self.world.iter().chain(objects).collect();
        fs::write(&facts, json!({ "apiVersion": "v1", "kind": "List", "items": objects }).to_string())?;
        fs::write(&batch, questions.join("\n"))?;
        let mut explain = Command::new(&self.program);
        explain.args(["explain", "--output=json", "--facts"]).arg(facts).arg("--batch").arg(batch);
        // A refused question changes the exit status, but its line is graded like any other.
        let output = explain.output().with_context(|| format!("cannot start {}", self.program.display()))?;
        let answers =
            serde_json::Deserializer::from_slice(&output.stdout).into_iter().collect::<Result<Vec<Value>, _>>()?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(answers.len() == questions.len(), "`explain` left calls unanswered: {stderr}");
        Ok(answers)
    }

    /// Writes `cluster.yaml`, the `args` of `explain`, its answer and the truth of one call to a folder.
    pub fn save_call(&self, folder: &Path, case: &RecordedCase, index: usize, remark: &str) -> Result<()> {
        let (call, truth) = &case.calls[index];
        fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
        let mut yaml = String::new();
        for object in &case.objects {
            write!(yaml, "---\n{}", serde_saphyr::to_string(object)?)?;
        }
        yaml.push_str("# The objects from here on are the same in all cases.\n");
        self.world.iter().try_for_each(|object| writeln!(yaml, "---\n{object}"))?;
        fs::write(folder.join("cluster.yaml"), yaml)?;
        let args = write_arguments(call);
        let quoted: Vec<_> = args.iter().map(|arg| format!("'{arg}'")).collect();
        fs::write(folder.join("args"), format!("explain {}\n", quoted.join(" ")))?;
        let rejected = if case.has_rejected_update { "; Envoy rejected an update" } else { "" };
        fs::write(
            folder.join("truth.txt"),
            format!("{}\nreal: {truth}{rejected}\nmesh-tracer: {remark}\n", case.origin),
        )?;
        let mut explain = Command::new(std::path::absolute(&self.program)?);
        let answer = shell::read_output(explain.arg("explain").args(args).current_dir(folder));
        Ok(fs::write(folder.join("answer.txt"), answer.unwrap_or_else(|error| format!("{error:#}\n")))?)
    }
}

fn write_question(call: &Call) -> Value {
    let mut question = json!(call);
    if call.send == "tls" {
        question["alpn"] = ALPN.into();
        question["client_cert"] = true.into();
    }
    question
}

fn write_arguments(call: &Call) -> Vec<String> {
    let question = write_question(call);
    let flags = question.as_object().into_iter().flatten();
    let flags = flags.filter_map(|(name, value)| Some(format!("--{name}={}", value.as_str()?)));
    let headers = call.headers.iter().map(|(name, value)| format!("--header={name}: {value}"));
    let certificate = (call.send == "tls").then(|| "--client-cert".to_owned());
    ["--facts=cluster.yaml".to_owned()].into_iter().chain(flags).chain(certificate).chain(headers).collect()
}

/// The number of calls with each grade.
#[derive(Clone, Copy, Default, Debug)]
pub struct Score {
    pub agreements: usize,
    pub gaps: usize,
    pub disagreements: usize,
}

impl Score {
    pub fn add(&mut self, grades: &[Grade]) {
        for grade in grades {
            *match grade {
                Grade::Agrees => &mut self.agreements,
                Grade::Gap(_) => &mut self.gaps,
                Grade::Disagrees(_) => &mut self.disagreements,
            } += 1;
        }
    }

    pub fn calls(self) -> usize {
        self.agreements + self.gaps + self.disagreements
    }

    pub fn has_few_gaps(self) -> bool {
        self.gaps * 100 <= self.calls() * MAX_GAP_PERCENT
    }
}

impl fmt::Display for Score {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { agreements, gaps, disagreements } = self;
        let percent = 100.0 * *gaps as f64 / self.calls().max(1) as f64;
        write!(
            out,
            "{} calls: {agreements} agree, {gaps} have a gap ({percent:.1} %), {disagreements} disagree",
            self.calls()
        )
    }
}
