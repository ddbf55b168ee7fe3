//! `cargo xtask bench build`: how long a newcomer waits for the first build of the demo, and how long a developer waits
//! for a build after a change.
//!
//! The first build compiles all dependencies. To exclude their download from the measured time, run `cargo fetch`
//! first. After the first build, the benchmark takes each file in `CHANGED_FILES`, adds a function to it, and builds
//! the programs again.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use tracer_harness::shell;
use tracer_harness::workspace::{Profile, Workspace};

use crate::report::{BenchReport, Bound, Figure};

/// The files that the benchmark changes, one in each crate whose rebuild it measures.
const CHANGED_FILES: [&str; 12] = [
    "crates/tracer-common/src/lib.rs",
    "crates/tracer-istio/src/lib.rs",
    "crates/tracer-engine/src/lib.rs",
    "crates/tracer-text/src/lib.rs",
    "crates/tracer-probes/src/lib.rs",
    "crates/tracer-objects/src/lib.rs",
    "crates/tracer-kube/src/lib.rs",
    "crates/tracer-api/src/lib.rs",
    "crates/tracer-recording/src/lib.rs",
    "tracer-daemon/src/lib.rs",
    "tracer-cli/src/lib.rs",
    "testing/lab/src/lib.rs",
];
/// The longest acceptable build times in seconds, on two cores.
const MAX_FIRST_BUILD: f64 = 240.0;
const MAX_REBUILD: f64 = 20.0;

/// Runs the benchmark. Returns whether every figure meets its bound.
pub(crate) fn run_build_bench(workspace: &Workspace, json: Option<&Path>) -> Result<bool> {
    let folder = workspace.target_folder()?.join("bench-build");
    if folder.exists() {
        fs::remove_dir_all(&folder).with_context(|| format!("cannot remove {}", folder.display()))?;
    }
    let mut report = BenchReport::default();
    println!("Building the demo's programs and all their dependencies.");
    let first = time_build(workspace, &folder)?;
    report.add_with_bound(
        "first build of the demo's programs",
        "s",
        Figure::new([first]),
        Bound::AtMost(MAX_FIRST_BUILD),
    );
    for file in CHANGED_FILES {
        let path = workspace.root().join(file);
        let original = fs::read_to_string(&path).with_context(|| format!("cannot read {file}"))?;
        let modified = fs::metadata(&path).and_then(|metadata| metadata.modified())?;
        // Add a function and not a comment, because a comment would not change the compiled code.
        let changed = format!("{original}\n#[doc(hidden)]\npub fn changed_by_bench_build() {{}}\n");
        fs::write(&path, changed).with_context(|| format!("cannot write {file}"))?;
        let built = time_build(workspace, &folder);
        fs::write(&path, original).with_context(|| format!("cannot restore {file}"))?;
        // Restore the file's modification time too. With a new time, the next normal build in `target` would compile
        // this crate again, although its content is unchanged.
        fs::File::options().write(true).open(&path)?.set_modified(modified)?;
        report.add_with_bound(
            format!("after a change in {file}"),
            "s",
            Figure::new([built?]),
            Bound::AtMost(MAX_REBUILD),
        );
    }
    fs::remove_dir_all(&folder).with_context(|| format!("cannot remove {}", folder.display()))?;
    println!("\n{}", report.markdown());
    if let Some(file) = json {
        report.write_json(file)?;
    }
    Ok(report.meets_bounds())
}

/// Returns the duration of a build in seconds.
fn time_build(workspace: &Workspace, folder: &Path) -> Result<f64> {
    let mut cargo = workspace.build_command(Profile::Dev, &["mesh-tracer", "tracer-lab"]);
    cargo.arg("--quiet").env("CARGO_TARGET_DIR", folder);
    let elapsed = shell::start_stopwatch();
    shell::run(&mut cargo)?;
    Ok(elapsed())
}
