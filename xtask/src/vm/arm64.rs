//! Runs the kernel tests on arm64, and the demo with the program of the arm64 image.

use std::path::Path;

use anyhow::Result;

use super::initramfs::PROGRAM_FOLDER;
use super::{GuestJob, Machine, fetch_kernels, run_tests};
use crate::architecture::Architecture;
use crate::demo;
use crate::image;
use crate::setup::{self, KernelSeries};
use crate::test_programs::Tally;
use crate::workspace::Workspace;

/// The JIT of the oldest supported kernel has the fewest features.
const KERNELS: [KernelSeries; 1] = [KernelSeries::V6_1];

/// The folders of the checkout that the demo reads. They have the same paths in the guest.
const DEMO_FOLDERS: [&str; 2] = [demo::MESH_FOLDER, "manifests/base"];

pub(crate) fn test_arm64(workspace: &Workspace) -> Result<Tally> {
    let mut tally = run_demo(workspace)?;
    tally += run_tests(workspace, Machine::Arm64, &KERNELS, &["--include-ignored"])?;
    Ok(tally)
}

/// Runs `xtask demo` in a guest. It fails unless each call through the real Envoys has the right verdict.
fn run_demo(workspace: &Workspace) -> Result<Tally> {
    let image_root = image::build_image(workspace, Architecture::Arm64)?.with_extension("root");
    let mut job = GuestJob::new(workspace, Machine::Arm64, "the demo", &["xtask", "tracer-lab"])?;
    job.userland.add_tree(&image_root.join("mesh-tracer"), &Path::new(PROGRAM_FOLDER).join("mesh-tracer"))?;
    job.userland.add_tree(&setup::arm64::envoy_folder(workspace), &workspace.tools().join("envoy"))?;
    for folder in DEMO_FOLDERS.map(|folder| workspace.root().join(folder)) {
        job.userland.add_tree(&folder, &folder)?;
    }
    let mut kernels = fetch_kernels(workspace, Machine::Arm64, &KERNELS)?;
    for kernel in &mut kernels {
        kernel.args = ["demo", "--programs", PROGRAM_FOLDER].map(str::to_owned).to_vec();
    }
    let mut tally = Tally::default();
    for kernel in &kernels {
        let name = format!("the demo on Linux {}", kernel.kernel.release);
        tally.run_item(&name, || job.run_on_kernel(kernel).outcome.map(|_| String::new()));
    }
    Ok(tally)
}
