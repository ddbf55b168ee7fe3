//! Measures how often `impact --base` fails a harmless edit, and how often it misses a breaking one.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Result, ensure};
use clap::Parser;
use tracer_edits::judge::{MAX_NOISE_PERCENT, MissRate, find_miss, write_renders};
use tracer_edits::platform::Platform;
use tracer_edits::sample::{EditLabel, SampleOptions};
use tracer_harness::shell;
use tracer_harness::workspace::{Profile, Workspace};

/// Measure how `impact --base` judges harmless and breaking edits of manifests that work
#[derive(Parser)]
#[command(bin_name = "cargo xtask bench guard")]
struct GuardOptions {
    /// Edit these platforms, each a file or a folder of rendered manifests [default: testing/data/platform/manifests]
    platforms: Vec<PathBuf>,
    /// Measure this mesh-tracer [default: a release build of the checkout]
    #[arg(long, value_name = "PROGRAM")]
    program: Option<PathBuf>,
    /// Show the rates of this mesh-tracer in a second column
    #[arg(long, value_name = "PROGRAM")]
    released: Option<PathBuf>,
    /// Keep base.yaml and new.yaml of each missed edit below this folder
    #[arg(long, value_name = "FOLDER")]
    keep: Option<PathBuf>,
    #[command(flatten)]
    sample: SampleOptions,
}

/// The rates of the measured and of the released program, by the names of the rows.
type RateTable = BTreeMap<(EditLabel, String), [MissRate; 2]>;

fn main() -> ExitCode {
    shell::exit_code(measure(GuardOptions::parse()))
}

fn measure(GuardOptions { mut platforms, program, released, keep, sample }: GuardOptions) -> Result<bool> {
    if platforms.is_empty() {
        platforms.push(Workspace::current().root().join("testing/data/platform/manifests"));
    }
    let program = match program {
        Some(program) => program,
        None => Workspace::current().build_programs(Profile::Release, &["mesh-tracer"])?.join("mesh-tracer"),
    };
    let (folder, mut tables) = (tempfile::tempdir()?, <[RateTable; 3]>::default());
    for path in &platforms {
        let (platform, name) = (Platform::read(path)?, path.file_name().unwrap_or_default().to_string_lossy());
        for (number, edit) in sample.choose_edits(&platform).iter().enumerate() {
            write_renders(&platform, edit, folder.path())?;
            for (column, program) in [&program].into_iter().chain(&released).enumerate() {
                let miss = find_miss(program, edit.label, folder.path())?;
                for (table, row) in tables.iter_mut().zip([edit.kind, &name, "all"]) {
                    let rate = &mut table.entry((edit.label, row.to_owned())).or_default()[column];
                    *rate = MissRate { missed: rate.missed + usize::from(miss.is_some()), edits: rate.edits + 1 };
                }
                let Some(miss) = miss.filter(|_| column == 0) else { continue };
                println!("MISSED {name}: {edit}: {miss}");
                if let Some(kept) = keep.as_ref().map(|keep| keep.join(format!("{name}-{}-{number}", edit.kind))) {
                    write_renders(&platform, edit, &kept)?;
                    println!("    kept in {}", kept.display());
                }
            }
        }
    }
    ensure!(!tables[2].is_empty(), "cannot measure: no chosen kind of edit fits these manifests");
    for (table, title) in tables.iter().zip(["missed, by kind", "missed, by platform", "missed"]) {
        println!("\n{title:<38}{:>14}{}", "measured", if released.is_some() { "      released" } else { "" });
        for ((label, row), rates) in table {
            print!("{} {row:<29}", label.name());
            for MissRate { missed, edits } in rates.iter().filter(|rate| rate.edits > 0) {
                print!("{missed:>6} of {edits:>4}");
            }
            println!();
        }
    }
    let is_met = tables[2].iter().all(|((label, _), [rate, _])| rate.meets_target(*label));
    println!(
        "target: at most {MAX_NOISE_PERCENT} % of the harmless edits, and no breaking edit: {}",
        if is_met { "met" } else { "MISSED" }
    );
    Ok(is_met)
}
