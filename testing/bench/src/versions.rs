//! Measures this version and a released one in turns.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use tracer_harness::workspace::{Profile, Workspace};

use crate::environment::BenchEnvironment;
use crate::report::{BenchReport, Bound, Figure};

#[derive(clap::Args)]
pub(crate) struct ComparisonArgs {
    /// Compare with this program of a released version. Its file name must be mesh-tracer
    #[arg(long, value_name = "PROGRAM")]
    released: PathBuf,
    /// Measure this program, such as that of the image [default: a new build]
    #[arg(long, value_name = "PROGRAM")]
    program: Option<PathBuf>,
    /// Repeat each comparison this many times
    #[arg(long, default_value_t = 8)]
    pub(crate) pairs: usize,
    /// Build without optimization. With --program, that affects only the programs that make the load
    #[arg(long)]
    debug: bool,
    /// Write all values to this file
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

impl ComparisonArgs {
    /// Prints the report, and returns whether every figure meets its bound.
    pub(crate) fn print(&self, report: &BenchReport) -> Result<bool> {
        println!("\n{}", report.markdown());
        if let Some(file) = &self.json {
            report.write_json(file)?;
        }
        Ok(report.meets_bounds())
    }
}

/// The environment, and the folders with the program of each version: first the new one, then the released one.
pub(crate) struct VersionPair {
    pub(crate) environment: BenchEnvironment,
    pub(crate) folders: [PathBuf; 2],
}

impl VersionPair {
    pub(crate) fn prepare(workspace: &Workspace, folder: &str, args: &ComparisonArgs) -> Result<Self> {
        let (new, released) = (args.program.as_deref().map(find_folder).transpose()?, find_folder(&args.released)?);
        let profile = if args.debug { Profile::Dev } else { Profile::Release };
        let environment = BenchEnvironment::build(workspace, folder, profile)?.with_pods()?;
        Ok(Self { folders: [new.unwrap_or_else(|| environment.programs.clone()), released], environment })
    }

    /// Calls `measure` with the folder of each version in turn. Returns the results of the new version, and those of the
    /// released one.
    pub(crate) fn compare<T>(
        &self,
        name: &str,
        rounds: usize,
        measure: impl Fn(&Path) -> Result<T>,
    ) -> Result<[Vec<T>; 2]> {
        let mut results = [Vec::new(), Vec::new()];
        for round in 0..rounds {
            eprintln!("{name}: round {} of {rounds}", round + 1);
            for index in [round % 2, 1 - round % 2] {
                results[index].push(measure(&self.folders[index])?);
            }
        }
        Ok(results)
    }
}

fn find_folder(program: &Path) -> Result<PathBuf> {
    let program = fs::canonicalize(program).with_context(|| format!("cannot find {}", program.display()))?;
    ensure!(program.ends_with("mesh-tracer"), "cannot use {}: its file name must be mesh-tracer", program.display());
    Ok(program.with_file_name(""))
}

/// Returns one of the values of each round.
pub(crate) fn column<const N: usize>(rounds: &[[f64; N]], index: usize) -> Vec<f64> {
    rounds.iter().map(|values| values[index]).collect()
}

/// Adds the rows of a figure that both versions have. Only the new version must meet the bound.
pub(crate) fn add_both<const N: usize>(
    report: &mut BenchReport,
    (name, unit, bound): (&str, &'static str, Option<Bound>),
    [new, released]: &[Vec<[f64; N]>; 2],
    index: usize,
) {
    match bound {
        Some(bound) => report.add_with_bound(name, unit, Figure::new(column(new, index)), bound),
        None => report.add(name, unit, Figure::new(column(new, index))),
    }
    report.add("the same, released version", unit, Figure::new(column(released, index)));
}

/// Adds the rows of a figure that both versions have, and their ratio, which may be at most `most`.
pub(crate) fn add_ratio<const N: usize>(
    report: &mut BenchReport,
    (name, unit, most): (&str, &'static str, f64),
    results: &[Vec<[f64; N]>; 2],
    index: usize,
) {
    add_both(report, (name, unit, None), results, index);
    let [new, released] = results.each_ref().map(|rounds| column(rounds, index));
    let ratio = Figure::from_pairs(&new, &released, |new, released| new / released);
    report.add_with_bound("ratio of the two", "", ratio, Bound::AtMost(most));
}
