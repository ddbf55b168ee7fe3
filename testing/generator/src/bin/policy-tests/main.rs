//! Compares `explain` with a real Cilium on generated network policies. `cargo xtask cluster test-policies` starts the
//! cluster, and then this program.

mod stage;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use serde_json::Value;
use tracer_generator::enforcement::{MAX_UNDETERMINED_PERCENT, PolicyCase};
use tracer_generator::explain::{Explainer, Score};
use tracer_generator::grammar::Grammar;
use tracer_generator::judge::Grade;
use tracer_generator::recording::Recording;
use tracer_harness::kubectl::Kubectl;
use tracer_harness::tally::Tally;
use tracer_harness::workspace::Workspace;

use crate::stage::PolicyStage;

/// Compare `explain` with a real Cilium on generated network policies
#[derive(Parser)]
struct Flags {
    /// Use the cluster of this kubeconfig, which needs two nodes and Cilium
    #[arg(long, value_name = "FILE", required_unless_present = "replay")]
    kubeconfig: Option<PathBuf>,
    /// Begin with this seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Run this many cases, each with about 25 calls
    #[arg(long, default_value_t = 40)]
    cases: u64,
    /// Write the objects, the calls and their real results to this file
    #[arg(long, value_name = "FILE")]
    record: Option<PathBuf>,
    /// Use the calls of this recording instead of a cluster
    #[arg(long, value_name = "FILE", conflicts_with_all = ["kubeconfig", "record", "seed", "cases"])]
    replay: Option<PathBuf>,
    /// Ask this mesh-tracer [default: the one beside this program]
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Write the objects of each case that does not fully agree to this folder
    #[arg(long, value_name = "FOLDER", default_value = "target/policies")]
    out: PathBuf,
}

fn record_cases(flags: &Flags) -> Result<Recording<PolicyCase>> {
    let workspace = Workspace::current();
    let grammar = Grammar::read(&[&workspace.root().join("testing/generator/grammar/network")])?;
    let kubeconfig = flags.kubeconfig.as_deref().context("--kubeconfig is missing")?;
    let stage = PolicyStage::create(Kubectl::new(&workspace, kubeconfig)?, &grammar)?;
    let cases = (flags.seed..flags.seed + flags.cases).map(|seed| PolicyCase::generate(&grammar, seed));
    let cases = cases.collect::<Result<Vec<_>>>()?;
    stage.check_without_policies(&cases)?;
    let mut recording = Recording { world: stage.world.clone(), cases: Vec::new() };
    for case in cases {
        let case = stage.run_case(&case).with_context(|| format!("cannot run seed {}", case.seed))?;
        let denied = case.calls.iter().filter(|call| call.denied).count();
        eprintln!("seed {}: Cilium denied {denied} of {} calls", case.seed, case.calls.len());
        recording.cases.push(case);
        // A later case may fail.
        flags.record.iter().try_for_each(|file| recording.write(file))?;
    }
    Ok(recording)
}

fn compare_case(case: &PolicyCase, explainer: &Explainer<'_>, out: &Path, score: &mut Score) -> Result<String> {
    let grades = case.grade(explainer)?;
    score.add(&grades);
    let findings = grades.iter().filter_map(|grade| match grade {
        Grade::Agrees => None,
        Grade::Gap(text) | Grade::Disagrees(text) => Some(text.as_str()),
    });
    let findings = findings.collect::<Vec<_>>().join("\n    ");
    if findings.is_empty() {
        return Ok(findings);
    }
    let file = out.join(format!("{}.yaml", case.seed));
    let objects: Vec<_> = case.policies.iter().chain(explainer.world).map(Value::to_string).collect();
    fs::create_dir_all(out)
        .and_then(|()| fs::write(&file, format!("---\n{}\n", objects.join("\n---\n"))))
        .with_context(|| format!("cannot write {}", file.display()))?;
    let report = format!("explain --send tcp --facts {}\n    {findings}", file.display());
    ensure!(!grades.iter().any(|grade| matches!(grade, Grade::Disagrees(_))), report);
    Ok(report)
}

fn run_cases(flags: &Flags) -> Result<bool> {
    let recording = flags.replay.as_deref().map_or_else(|| record_cases(flags), Recording::read)?;
    let program = flags.program.clone().unwrap_or(std::env::current_exe()?.with_file_name("mesh-tracer"));
    let explainer = Explainer { program, world: &recording.world };
    let (mut tally, mut score) = (Tally::default(), Score::default());
    for case in &recording.cases {
        tally.run_item(&format!("seed {}", case.seed), || compare_case(case, &explainer, &flags.out, &mut score));
    }
    tally.run_item("few answers are undetermined", || {
        let Score { agreements, gaps, disagreements } = score;
        let denied = recording.cases.iter().flat_map(|case| &case.calls).filter(|call| call.denied).count();
        let text = format!(
            "{} calls, {denied} denied: {agreements} agree, {gaps} are undetermined, {disagreements} disagree",
            score.calls()
        );
        ensure!(agreements > 0 && gaps * 100 <= score.calls() * MAX_UNDETERMINED_PERCENT, text);
        Ok(text)
    });
    println!("{tally}");
    Ok(tally.is_success())
}

fn main() -> ExitCode {
    tracer_harness::shell::exit_code(run_cases(&Flags::parse()))
}
