//! `cargo xtask vm`: runs the kernel tests (`crates/tracer-probes/tests/kernel`) on other kernels, each in its own
//! virtual machine.
//!
//! These virtual machines are called guests. Each guest boots a real Debian kernel on an emulated processor, and runs
//! the test program that was built on this machine.

mod arm64;
mod guest;
mod initramfs;
mod machine;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::{fs, thread};

use anyhow::{Context, Result, ensure};

use crate::architecture::Architecture;
use crate::release::UNOPTIMIZED;
use crate::setup::kernel::KernelPackage;
use crate::setup::{self, KernelSeries, Part};
use crate::shell;
use crate::test_programs::{self, Tally, TestOutcome};
use crate::workspace::{Profile, Workspace};
pub(crate) use arm64::test_arm64;
use guest::Guest;
use initramfs::{GuestProgram, Userland, guest_path};
pub(crate) use machine::Machine;

/// A kernel to boot.
struct GuestKernel {
    /// The prefix of the guest's output lines.
    label: String,
    kernel: KernelPackage,
    /// The arguments of the program that the guest runs. Without arguments, the test program runs all tests.
    args: Vec<String>,
    /// Further arguments of the kernel.
    boot_args: &'static str,
}

/// The test program's arguments on Linux 5.10. They select a single test, which checks that mesh-tracer refuses such an
/// old kernel.
const REFUSAL_TEST: [&str; 2] = ["--exact", "loading::a_kernel_below_5_12_is_refused_with_the_verifiers_reason"];

/// Returns a kernel of each series, such as Linux 6.1. Installs the kernels that are missing.
fn fetch_kernels(workspace: &Workspace, machine: Machine, series: &[KernelSeries]) -> Result<Vec<GuestKernel>> {
    let mut kernels = Vec::new();
    for series in series {
        setup::ensure(workspace, &[Part::Kernel(*series, machine.architecture())])?;
        let kernel = series
            .installed_kernel(workspace, machine.architecture())
            .with_context(|| format!("cannot find a kernel of series {} after its installation", series.name()))?;
        let args = if *series == KernelSeries::V5_10 { REFUSAL_TEST.map(str::to_owned).to_vec() } else { Vec::new() };
        kernels.push(GuestKernel { label: series.name().to_owned(), kernel, args, boot_args: "" });
    }
    Ok(kernels)
}

/// Unpacks a kernel from Debian packages.
fn unpack_kernel(debs: &[PathBuf], folder: &Path) -> Result<GuestKernel> {
    let (unpacked, arranged) = (folder.join("deb"), folder.join("deb-arranged"));
    for folder in [&unpacked, &arranged] {
        if folder.exists() {
            fs::remove_dir_all(folder).with_context(|| format!("cannot remove {}", folder.display()))?;
        }
    }
    for deb in debs {
        shell::read_output(Command::new("dpkg").arg("-x").arg(deb).arg(&unpacked))?;
    }
    let kernel = KernelPackage::collect(&unpacked, &arranged)?;
    let version = kernel.release.split(['-', '+']).next().unwrap_or_default();
    Ok(GuestKernel { label: version.to_owned(), kernel, args: Vec::new(), boot_args: "" })
}

/// The options of `cargo xtask vm`.
pub(crate) struct VmRequest {
    pub(crate) machine: Machine,
    pub(crate) kernels: Vec<KernelSeries>,
    /// Debian packages of one additional kernel.
    pub(crate) debs: Vec<PathBuf>,
    /// Whether to run `mesh-tracer check` instead of the tests.
    pub(crate) check: bool,
    /// The arguments of the test program. Without arguments, it runs all tests.
    pub(crate) args: Vec<String>,
}

/// The result on one kernel.
struct KernelRun {
    release: String,
    outcome: Result<TestOutcome>,
    seconds: f64,
}

/// A program to run in guests.
struct GuestJob<'a> {
    name: &'a str,
    machine: Machine,
    program: PathBuf,
    userland: Userland,
    /// Whether `program` is a test program, whose results are counted.
    is_test: bool,
    folder: PathBuf,
}

const KERNEL_TESTS: &str = "tracer-probes tests/kernel";
const TEST_PROGRAM: &str = "kernel";
const INIT: &str = "guest-init";

/// Runs the tests or `mesh-tracer check` on the requested kernels. Returns whether everything succeeded.
pub(crate) fn run_in_guests(workspace: &Workspace, request: &VmRequest) -> Result<bool> {
    let mut kernels = fetch_kernels(workspace, request.machine, &request.kernels)?;
    if !request.debs.is_empty() {
        kernels.push(unpack_kernel(&request.debs, &vm_folder(workspace)?)?);
    }
    let args = if request.check { &vec!["check".to_owned()] } else { &request.args };
    if !args.is_empty() {
        for kernel in &mut kernels {
            kernel.args.clone_from(args);
        }
    }
    let job = if request.check {
        GuestJob::new(workspace, request.machine, "mesh-tracer check", &["mesh-tracer"])?
    } else {
        GuestJob::for_tests(workspace, request.machine)?
    };
    let mut tally = Tally::default();
    for run in job.run_on_kernels(&kernels) {
        match &run.outcome {
            // The output of `mesh-tracer check` was already printed.
            Ok(_) if request.check => {}
            _ => run.report(&mut tally),
        }
    }
    if !request.check {
        println!("{tally}");
    }
    Ok(tally.failed == 0)
}

/// Runs all kernel tests, also the ignored ones, on each supported kernel.
pub(crate) fn run_kernel_tests(workspace: &Workspace) -> Result<Tally> {
    let mut tally = run_tests(workspace, Machine::Amd64, &KernelSeries::SUPPORTED, &["--include-ignored"])?;
    tally += test_lockdown(workspace, &KernelSeries::SUPPORTED)?;
    Ok(tally)
}

/// Runs the DNS tests with many CPUs on Linux 6.1, where each CPU reserves entries of every LRU map.
pub(crate) fn test_many_cpus(workspace: &Workspace) -> Result<Tally> {
    run_tests(workspace, Machine::ManyCpus, &[KernelSeries::V6_1], &["--test-threads=1", "dns::"])
}

/// Runs the program of the kernel tests with these arguments.
fn run_tests(workspace: &Workspace, machine: Machine, series: &[KernelSeries], args: &[&str]) -> Result<Tally> {
    let mut kernels = fetch_kernels(workspace, machine, series)?;
    for kernel in &mut kernels {
        kernel.args.extend(args.iter().copied().map(str::to_owned));
    }
    let mut tally = Tally::default();
    for run in GuestJob::for_tests(workspace, machine)?.run_on_kernels(&kernels) {
        run.report(&mut tally);
    }
    Ok(tally)
}

/// Boots each kernel with a lockdown that forbids the probes. `mesh-tracer check` must name it as the cause.
pub(crate) fn test_lockdown(workspace: &Workspace, series: &[KernelSeries]) -> Result<Tally> {
    let mut kernels = fetch_kernels(workspace, Machine::Amd64, series)?;
    for kernel in &mut kernels {
        (kernel.args, kernel.boot_args) = (vec!["check".to_owned()], "lockdown=confidentiality");
    }
    let job = GuestJob::new(workspace, Machine::Amd64, "mesh-tracer check", &["mesh-tracer"])?;
    let mut tally = Tally::default();
    for KernelRun { release, outcome, seconds: _ } in job.run_on_kernels(&kernels) {
        tally.run_item(&format!("Linux {release} with lockdown"), || {
            let error = outcome.err().context("`check` succeeded")?;
            ensure!(error.to_string().ends_with("exit status: 1"), error);
            let report = fs::read_to_string(job.folder.join(&release).join(guest::REPORT_FILE))?;
            ensure!(report.contains("boot with lockdown=integrity"), "`check` does not name the lockdown");
            Ok(String::new())
        });
    }
    Ok(tally)
}

impl<'a> GuestJob<'a> {
    fn for_tests(workspace: &Workspace, machine: Machine) -> Result<Self> {
        Self::new(workspace, machine, KERNEL_TESTS, &[TEST_PROGRAM])
    }

    /// Builds these programs of the workspace, and collects the guest's files. The guest runs the first program.
    fn new(workspace: &Workspace, machine: Machine, name: &'a str, programs: &[&str]) -> Result<Self> {
        setup::ensure(workspace, &Part::VM)?;
        let binaries: Vec<_> = programs.iter().copied().filter(|name| *name != TEST_PROGRAM).chain([INIT]).collect();
        let mut cargo = workspace.build_command(Profile::Dev, &binaries);
        if machine == Machine::Arm64 {
            setup::ensure(workspace, &[Part::Cross, Part::Arm64Guest])?;
            Architecture::Arm64.select_target(cargo.args(UNOPTIMIZED));
        }
        let built = test_programs::build_tests(cargo, TEST_PROGRAM)?;
        let init = built.program(INIT)?;
        let folder = vm_folder(workspace)?.join(format!("{machine:?}-{}", programs[0]).to_lowercase());
        fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
        let paths = programs.iter().map(|name| built.program(name)).collect::<Result<Vec<_>>>()?;
        let mut userland = match machine.architecture() {
            Architecture::Amd64 => Userland::copy_from_host(&[&paths[..], &[init]].concat())?,
            Architecture::Arm64 => Userland::copy_from_arm64_root(&setup::arm64::root_folder(workspace))?,
        };
        userland.add_program(init, "/init", &folder)?;
        for path in &paths {
            userland.add_program(path, &guest_path(path), &folder)?;
        }
        Ok(Self { name, machine, program: paths[0].to_owned(), userland, is_test: programs[0] == TEST_PROGRAM, folder })
    }

    /// Runs the program on each kernel. The guests run in parallel, with at most one guest for each processor of this
    /// machine. Returns the results in the order of `kernels`.
    fn run_on_kernels(&self, kernels: &[GuestKernel]) -> Vec<KernelRun> {
        let parallel = thread::available_parallelism().map_or(1, usize::from).min(kernels.len());
        let waiting = Mutex::new(kernels.iter().enumerate());
        let next = || waiting.lock().unwrap_or_else(PoisonError::into_inner).next();
        let run_remaining = || {
            let mut results = Vec::new();
            while let Some((index, kernel)) = next() {
                results.push((index, self.run_on_kernel(kernel)));
            }
            results
        };
        let mut results: Vec<_> = thread::scope(|scope| {
            let workers: Vec<_> = (0..parallel).map(|_| scope.spawn(run_remaining)).collect();
            workers.into_iter().flat_map(|worker| worker.join().expect("a worker does not panic")).collect()
        });
        results.sort_by_key(|(index, _)| *index);
        results.into_iter().map(|(_, run)| run).collect()
    }

    fn run_on_kernel(&self, GuestKernel { label, kernel, args, boot_args }: &GuestKernel) -> KernelRun {
        let elapsed = shell::start_stopwatch();
        let boot = || {
            let folder = self.folder.join(&kernel.release);
            fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
            let program = GuestProgram { name: self.name, path: &self.program, args };
            let programs = [program];
            let initramfs = self.userland.archive(kernel, self.machine.cpus(), &programs)?;
            let guest = Guest {
                label,
                machine: self.machine,
                image: &kernel.image(),
                boot_args,
                folder: &folder,
                are_tests: self.is_test,
            };
            guest.run(&initramfs, programs.len())
        };
        KernelRun { release: kernel.release.clone(), outcome: boot(), seconds: elapsed() }
    }
}

impl KernelRun {
    /// Prints and counts the result.
    fn report(self, tally: &mut Tally) {
        let Self { release, outcome, seconds } = self;
        match outcome {
            Ok(TestOutcome { tally: Tally { passed, failed }, .. }) => {
                let word = if failed == 0 { "ok    " } else { "FAILED" };
                println!("{word}  Linux {release} ({seconds:.1} s): {passed} passed, {failed} failed");
                *tally += Tally { passed, failed };
            }
            Err(error) => {
                println!("FAILED  Linux {release} ({seconds:.1} s): {error:#}");
                tally.failed += 1;
            }
        }
    }
}

/// Returns the folder for the guests' files and logs.
fn vm_folder(workspace: &Workspace) -> Result<PathBuf> {
    let folder = workspace.target_folder()?.join("vm");
    fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
    Ok(folder)
}
