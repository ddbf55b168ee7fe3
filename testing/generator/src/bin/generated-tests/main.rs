//! Runs generated cases on a cluster with a real Istio, or replays recorded ones, and compares mesh-tracer's answers with
//! what really happened. `README.md` describes the method. `cargo xtask cluster test-generated` starts the cluster, and
//! then this program.

mod api;
mod world;
mod proxy;
mod ztunnel;
mod client;
mod stage;
mod daemons;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, bail, ensure};
use clap::Parser;
use serde_json::Value;
use tracer_generator::case::{Case, Generator};
use tracer_generator::explain::{Explainer, MAX_GAP_PERCENT, Score};
use tracer_generator::judge::Grade;
use tracer_generator::recording::{RecordedCase, Recording};
use tracer_generator::shrink::shrink_objects;
use tracer_generator::why::{MAX_OPEN_PERCENT, OpenVerdicts};
use tracer_harness::shell;
use tracer_harness::tally::Tally;
use tracer_harness::workspace::Workspace;

use crate::api::ApiServer;
use crate::stage::{Performance, Stage};

/// The share of the cases that the API server may refuse.
const MAX_REFUSED_PERCENT: usize = 5;
/// The number of cases in a row after which --with gives up.
const MAX_SKIPPED_CASES: usize = 10_000;

/// Compare `explain` and `why` with a real Istio on generated cases
#[derive(Parser)]
#[command(bin_name = "cargo xtask cluster test-generated")]
struct Options {
    /// Use the running cluster of this kubeconfig, which must be the first flag [default: start a cluster]
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Generate cases of ambient mode, for a cluster with its ztunnel
    #[arg(long, conflicts_with = "replay")]
    ambient: bool,
    /// Compare `explain` with these recordings, without a cluster
    #[arg(long, value_name = "FILE", num_args = 1.., conflicts_with_all = ["kubeconfig", "record"])]
    replay: Vec<PathBuf>,
    /// Begin with the case of this seed. Each further case has the next seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Run cases until this many calls are made
    #[arg(long, default_value_t = 1000)]
    calls: usize,
    /// Run or replay only the cases of these seeds, separated by commas
    #[arg(long, value_name = "SEEDS", value_delimiter = ',', conflicts_with_all = ["seed", "calls"])]
    only: Vec<u64>,
    /// Run only the cases of this family, or with this mistake
    #[arg(long, value_name = "NAME", conflicts_with_all = ["replay", "only"])]
    with: Option<String>,
    /// Ask this mesh-tracer [default: the debug build of this checkout]
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Compare only `explain`, and leave out the daemons
    #[arg(long)]
    without_why: bool,
    /// Shrink the first disagreement of this many cases
    #[arg(long, value_name = "CASES", default_value_t = 3)]
    shrink: usize,
    /// Write the cases and their real results to this file, for --replay
    #[arg(long, value_name = "FILE")]
    record: Option<PathBuf>,
    /// Print every call, not only those with a gap or a disagreement
    #[arg(long)]
    verbose: bool,
    /// Leave the pods running, for the next run
    #[arg(long)]
    keep: bool,
    /// Write disagreements and gaps to this folder [default: target/generated]
    #[arg(long, value_name = "FOLDER")]
    out: Option<PathBuf>,
}

/// The maximum number of smaller cases that are tried for one disagreement.
const SHRINK_ATTEMPTS: usize = 40;

/// The results of a run so far.
struct Report<'a> {
    options: &'a Options,
    out: PathBuf,
    tally: Tally,
    explain: Score,
    url: Score,
    why: Score,
    verdicts: OpenVerdicts,
}

fn main() -> ExitCode {
    shell::exit_code(run(&Workspace::current(), &Options::parse()).map(|tally| {
        println!("{tally}");
        tally.is_success()
    }))
}

fn run(workspace: &Workspace, options: &Options) -> Result<Tally> {
    let target = workspace.target_folder()?;
    let program = options.program.clone().unwrap_or(target.join("debug/mesh-tracer"));
    let out = std::path::absolute(options.out.clone().unwrap_or(target.join("generated")))?;
    let mut report = Report {
        options,
        out,
        tally: Tally::default(),
        explain: Score::default(),
        url: Score::default(),
        why: Score::default(),
        verdicts: OpenVerdicts::default(),
    };
    if options.replay.is_empty() {
        run_on_cluster(workspace, &target.join("generated/programs"), program, &mut report)?;
    } else {
        for file in &options.replay {
            let recording: Recording = Recording::read(file)?;
            let explainer = Explainer { program: program.clone(), world: &recording.world };
            let is_chosen = |case: &&RecordedCase| options.only.is_empty() || options.only.contains(&case.origin.seed);
            for case in recording.cases.iter().filter(is_chosen) {
                report.add_case(&explainer, case)?;
            }
        }
    }
    let score = report.explain;
    if report.why.calls() > 0 {
        println!("why: {}", report.why);
        report.tally.run_item(&format!("at most {MAX_OPEN_PERCENT} % of the records leave the verdict open"), || {
            let share = format!("{} of {}", report.verdicts.open, report.verdicts.calls);
            ensure!(report.verdicts.is_within_limit(), "{share}");
            Ok(share)
        });
    }
    println!(
        "explain by URL: {}\nexplain: {score}\ndisagreements and gaps are in {}",
        report.url,
        report.out.display()
    );
    report.tally.run_item(&format!("at most {MAX_GAP_PERCENT} % of the answers have a gap"), || {
        ensure!(score.has_few_gaps(), "{score}");
        Ok(String::new())
    });
    Ok(report.tally)
}

fn run_on_cluster(workspace: &Workspace, programs: &Path, program: PathBuf, report: &mut Report<'_>) -> Result<()> {
    let options = report.options;
    let sources = workspace.root().join("testing/generator");
    let generator = Generator::read(&sources.join("grammar"), options.ambient)?;
    let api = ApiServer::connect(workspace, options.kubeconfig.as_ref().context("no cluster; add --kubeconfig FILE")?)?;
    if !options.without_why {
        daemons::stop_folding(&api)?;
    }
    let mut placeholders = world::build_programs(&sources.join("app"), programs)?;
    world::create_world(&api, &generator.grammar, &mut placeholders)?;
    let mut stage = Stage::new(&api, &generator.grammar, placeholders)?;
    let facts = world::read_shared_facts(&api)?;
    let explainer = Explainer { program, world: &facts };
    let mut recording = Recording { world: facts.clone(), cases: Vec::new() };
    let (mut refused, mut disagreeing) = (0, Vec::new());
    let seeds: Box<dyn Iterator<Item = u64>> =
        if options.only.is_empty() { Box::new(options.seed..) } else { Box::new(options.only.iter().copied()) };
    let mut skipped = 0;
    for seed in seeds {
        let case = generator.write_case(seed)?;
        if let Some(name) = &options.with {
            let is_chosen = case.origin.family == *name || case.origin.mistake.as_ref() == Some(name);
            skipped = if is_chosen { 0 } else { skipped + 1 };
            ensure!(skipped < MAX_SKIPPED_CASES, "{skipped} cases in a row have no family or mistake `{name}`");
            if !is_chosen {
                continue;
            }
        }
        match stage.perform(&case).with_context(|| format!("cannot run the case of {}", case.origin))? {
            Performance::Done(recorded, results) => {
                if !options.without_why {
                    let graded = daemons::grade_calls(&explainer.program, &api.kubectl, &recorded, &results)?;
                    report.add_records(&explainer, &recorded, graded)?;
                }
                if let Some(index) = report.add_case(&explainer, &recorded)? {
                    disagreeing.push((case, recorded.clone(), index));
                }
                recording.cases.push(recorded);
            }
            Performance::Refused(reason) => {
                println!("not run {}: {reason}", case.origin);
                refused += 1;
                let allowed = 5 + (refused + recording.cases.len()) * MAX_REFUSED_PERCENT / 100;
                ensure!(refused <= allowed, "the cluster refused {refused} cases; correct the grammar");
            }
        }
        if options.only.is_empty() && report.explain.calls() >= options.calls {
            break;
        }
    }
    println!("{} cases ran, and the cluster refused {refused}", recording.cases.len());
    options.record.iter().try_for_each(|file| recording.write(file))?;
    for (case, recorded, index) in disagreeing.into_iter().take(options.shrink) {
        shrink_case(&mut stage, &explainer, case, (&recorded, index), &report.out)?;
    }
    stage.clear()?;
    if options.keep { Ok(()) } else { world::delete_world(&api) }
}

/// Shrinks a case to what the disagreement about one call needs, and saves the result.
fn shrink_case(
    stage: &mut Stage<'_>,
    explainer: &Explainer<'_>,
    Case { origin, objects, calls }: Case,
    (recorded, index): (&RecordedCase, usize),
    out: &Path,
) -> Result<()> {
    let folder = out.join(format!("disagreements/explain-{}-{index}-shrunk", origin.seed));
    let mut still_disagrees = |objects: &[Value]| {
        let smaller = Case { origin: origin.clone(), objects: objects.to_vec(), calls: vec![calls[index].clone()] };
        let Performance::Done(again, _) = stage.perform(&smaller)? else { return Ok(false) };
        let grades = explainer.grade_case(&again)?;
        let [Grade::Disagrees(difference)] = &grades[..] else { return Ok(false) };
        let is_same = again.calls[0].1.has_same_ending(&recorded.calls[index].1);
        if is_same {
            explainer.save_call(&folder, &again, 0, difference)?;
        }
        Ok(is_same)
    };
    if still_disagrees(&objects)? {
        let (before, after) = (objects.len(), shrink_objects(objects, SHRINK_ATTEMPTS, still_disagrees)?.len());
        println!("shrank the case of {origin} from {before} to {after} objects: {}", folder.display());
    } else {
        println!("call {index} of {origin} ended differently in a second run, so the case is not shrunk");
    }
    Ok(())
}

impl Report<'_> {
    /// Grades the answers of `explain`. Returns the first call that disagrees.
    fn add_case(&mut self, explainer: &Explainer<'_>, case: &RecordedCase) -> Result<Option<usize>> {
        let grades = explainer.grade_case(case)?;
        self.explain.add(&grades);
        self.add_grades("explain", explainer, case, &grades)?;
        let by_url = case.ask_by_url();
        if !by_url.calls.is_empty() {
            let grades = explainer.grade_case(&by_url)?;
            self.url.add(&grades);
            self.add_grades("url", explainer, &by_url, &grades)?;
        }
        Ok(grades.iter().position(|grade| matches!(grade, Grade::Disagrees(_))))
    }

    /// Counts the grades of `why`, and adds the daemon's record to each saved call.
    fn add_records(
        &mut self,
        explainer: &Explainer<'_>,
        case: &RecordedCase,
        graded: Vec<(Grade, Value)>,
    ) -> Result<()> {
        let (grades, records): (Vec<_>, Vec<_>) = graded.into_iter().unzip();
        self.why.add(&grades);
        case.calls.iter().zip(&records).for_each(|((_, truth), record)| self.verdicts.add(truth, record));
        let saved = self.add_grades("why", explainer, case, &grades)?;
        saved
            .iter()
            .try_for_each(|(index, folder)| Ok(fs::write(folder.join("record.json"), records[*index].to_string())?))
    }

    /// Counts a case as a test. Prints and saves the first call with each gap or difference, and returns their folders.
    fn add_grades(
        &mut self,
        command: &str,
        explainer: &Explainer<'_>,
        case: &RecordedCase,
        grades: &[Grade],
    ) -> Result<Vec<(usize, PathBuf)>> {
        let mut saved = Vec::new();
        for (index, (grade, (call, truth))) in grades.iter().zip(&case.calls).enumerate() {
            let (kind, remark) = match grade {
                Grade::Agrees => ("agreement", ""),
                Grade::Gap(remark) => ("gap", &**remark),
                Grade::Disagrees(remark) => ("disagreement", &**remark),
            };
            let name = format!("{command}-{}-{index}", case.origin.seed);
            let is_new = *grade != Grade::Agrees && !grades[..index].contains(grade);
            if is_new || self.options.verbose {
                println!("  {kind} {name}: {remark}\n    call {}\n    real {truth}", serde_json::to_string(call)?);
            }
            if is_new {
                let folder = self.out.join(format!("{kind}s/{name}"));
                explainer.save_call(&folder, case, index, remark)?;
                saved.push((index, folder));
            }
        }
        let mut score = Score::default();
        score.add(grades);
        self.tally.run_item(&format!("{command}, {}", case.origin), || match score.disagreements {
            0 => Ok(score.to_string()),
            _ => bail!("{score}"),
        });
        Ok(saved)
    }
}
