//! `cargo xtask`: the development tasks of mesh-tracer, from setup to benchmarks.

mod architecture;
mod bench;
mod check;
mod checkout;
mod cluster;
mod demo;
mod fuzz;
mod generate;
mod image;
mod libraries;
mod oci;
mod page;
mod push;
mod release;
mod setup;
mod test;
mod test_programs;
mod vm;

use std::path::PathBuf;
use std::process::Command;
use std::process::ExitCode;

use anyhow::Result;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Parser, Subcommand};
use tracer_harness::{processes, shell, workspace};

use crate::architecture::Architecture;
use crate::bench::BenchTask;
use crate::cluster::{ClusterContent, ScenarioArgs};
use crate::release::ReleaseTarget;
use crate::setup::{KernelSeries, Part};
use crate::test::{TestArgs, TestPart};
use crate::test_programs::Tally;
use crate::workspace::{Profile, Workspace};

/// Work on mesh-tracer. Start with `cargo xtask demo`.
#[derive(Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask", disable_help_subcommand = true)]
struct CommandLine {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Install most of what the other tasks need. Each task installs the rest itself
    Setup {
        /// Build only the image of `cargo xtask day`
        #[arg(long)]
        day: bool,
    },
    /// Build target/release/mesh-tracer
    Build,
    /// Start a real mesh on this machine, trace its calls, and show the verdict on each
    Demo {
        /// Leave the mesh running until Ctrl-C, and print commands to try
        #[arg(long)]
        keep: bool,
        /// Read the objects from a real API server, and change them while mesh-tracer runs
        #[arg(long)]
        kube: bool,
        /// Use the programs in this folder, and install and build nothing. A virtual machine runs the demo this way
        #[arg(long, hide = true, conflicts_with = "kube")]
        programs: Option<PathBuf>,
    },
    /// Manage the meshes of the demo and the tests
    Lab {
        #[command(subcommand)]
        task: LabTask,
    },
    /// Build the container image as an archive: target/image/mesh-tracer-ARCH.tar
    Image {
        #[arg(long, value_enum, default_value_t = Architecture::HERE)]
        arch: Architecture,
    },
    /// Upload that image to a registry, with the credentials of `docker login`
    Push(push::PushArgs),
    /// Run a Kubernetes cluster on this machine
    Cluster {
        #[command(subcommand)]
        task: ClusterTask,
    },
    /// Run real software with a real Istio, healthy and then broken, and grade the answers and alerts
    Day(ScenarioArgs),
    /// Measure speed and memory. Compare ratios, because absolute numbers depend on the machine
    Bench {
        #[command(subcommand)]
        task: BenchTask,
    },
    /// Fuzz every decoder
    Fuzz {
        /// Run only this target
        target: Option<String>,
        /// Run each target for this many seconds
        #[arg(long, default_value_t = 60)]
        seconds: u32,
    },
    /// Write all generated files: the compiled probes, reasons, alerts, dashboard, chart and reference of flags
    #[command(aliases = ["reasons", "chart"])]
    Generate {
        /// Write nothing, and fail if a generated text file is out of date
        #[arg(long)]
        check: bool,
    },
    /// Build, publish or test a release of the version in Cargo.toml
    Release {
        #[command(subcommand)]
        task: ReleaseTask,
    },
    /// Check formatting, lints, licences, generated files, and the rules of CONTRIBUTING.md
    Check,
    /// Run the kernel tests on other kernels, each in a virtual machine
    Vm {
        /// Choose a kernel, or `all` supported ones. Linux 5.10 is unsupported: choose it to test that mesh-tracer
        /// refuses to start
        #[arg(long, default_value = "all", value_parser = kernel_parser())]
        kernel: KernelSelection,
        /// Emulate this hardware
        #[arg(long, value_enum, default_value_t = vm::Machine::Amd64, conflicts_with = "lockdown")]
        machine: vm::Machine,
        /// Use a kernel from these Debian packages. Image and modules may be separate packages
        #[arg(long, value_name = "FILE", num_args = 1.., conflicts_with = "kernel")]
        deb: Vec<PathBuf>,
        /// Run `mesh-tracer check` instead of the tests
        #[arg(long, conflicts_with = "args")]
        check: bool,
        /// Boot with lockdown=confidentiality, and test that `mesh-tracer check` names it
        #[arg(long, conflicts_with_all = ["args", "check", "deb"])]
        lockdown: bool,
        /// Pass these arguments to the test program, such as a part of a test's name or --nocapture
        #[arg(last = true)]
        args: Vec<String>,
    },
    /// Run everything that a change must pass: the parts check, unit, node and daemonset
    Test(TestArgs),
}

#[derive(Subcommand)]
enum LabTask {
    /// Remove the leftovers of killed runs: namespaces, links, rules, cgroups, processes
    Clean,
}

#[derive(Subcommand)]
enum ClusterTask {
    /// Start a cluster with the image of mesh-tracer on every node, and leave it running
    Up {
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=9))]
        nodes: u8,
        /// Add Istio, workloads in its mesh, and mesh-tracer. The first start compiles Istio for 10 to 25 minutes
        #[arg(long)]
        istio: bool,
        /// Leave out the workloads
        #[arg(long, requires = "istio")]
        bare: bool,
        /// Install Istio's default profile as a named revision, in another namespace and with another domain, on nodes
        /// without pod CIDRs
        #[arg(long, requires = "istio", conflicts_with_all = ["bare", "cni"])]
        custom: bool,
        /// Leave out the workloads, and put the image of the real applications on the nodes
        #[arg(long, requires = "istio", conflicts_with_all = ["bare", "custom"])]
        apps: bool,
        /// Add Istio's ambient profile with istio-cni, and mesh-tracer. Needs --ztunnel
        #[arg(long, conflicts_with_all = ["bare", "custom", "apps"])]
        ambient: bool,
        #[arg(long, value_name = "FILE")]
        #[arg(help = format!("Use this program of ztunnel; {}", setup::istio::ZTUNNEL_HELP))]
        ztunnel: Option<std::path::PathBuf>,
        #[command(flatten)]
        network: cluster::NetworkArgs,
    },
    /// Test an installation from install to uninstall, on a new cluster
    Test,
    /// Test the verdicts and fixes with a real Istio, on a new cluster
    TestIstio,
    /// Provoke failed requests with a real Istio, and test what `why` reports
    TestFailures(ScenarioArgs),
    /// Deploy real applications under STRICT, paste the printed commands, and ask each application whether it works
    TestApps(ScenarioArgs),
    /// Compare `explain` and `why` with a real Istio on generated gateways, routes and policies
    TestGenerated(ScenarioArgs),
    /// Check the labels of the harmless and breaking edits of `bench guard` with a real Istio
    TestEdits(ScenarioArgs),
    /// Compare `explain` with a real Cilium on generated network policies
    TestPolicies(ScenarioArgs),
    /// Stop the cluster that `up` started
    Down,
}

#[derive(Subcommand)]
enum ReleaseTask {
    /// Build all files of a release, such as the image, the chart and the plugin for kubectl, for amd64 and arm64
    Build {
        #[command(flatten)]
        target: ReleaseTarget,
        /// Fail if this tag does not match the version in Cargo.toml. The tag of version 0.2.0 is v0.2.0
        #[arg(long)]
        tag: Option<String>,
    },
    /// Upload the image and the chart, and sign them with the identity of the GitHub workflow that runs this task
    Publish {
        #[command(flatten)]
        target: ReleaseTarget,
    },
    /// Publish a release in a registry on this machine, and check it as a user would
    Test,
}

#[derive(Clone)]
struct KernelSelection(Vec<KernelSeries>);

fn kernel_parser() -> impl TypedValueParser<Value = KernelSelection> {
    PossibleValuesParser::new(["6.1", "6.12", "7.x", "5.10", "all"]).map(|name| {
        KernelSelection(KernelSeries::parse(&name).map_or(KernelSeries::SUPPORTED.to_vec(), |series| vec![series]))
    })
}

fn main() -> ExitCode {
    let CommandLine { task } = CommandLine::parse();
    let workspace = Workspace::current();
    let done = match task {
        Task::Setup { day: true } => setup::ensure(&workspace, &[Part::Day]).map(|()| true),
        Task::Setup { day: false } => setup::ensure(&workspace, &Part::ALL).map(|()| true),
        Task::Build => build_mesh_tracer(&workspace).map(|()| true),
        Task::Demo { keep, kube, programs: None } => demo::run_demo(&workspace, keep, kube),
        Task::Demo { keep, kube, programs: Some(programs) } => {
            demo::run_with_programs(&workspace, &programs, &programs, keep, kube)
        }
        Task::Lab { task: LabTask::Clean } => clean_lab(&workspace).map(|()| true),
        Task::Image { arch } => image::build_image(&workspace, arch).map(|_| true),
        Task::Push(args) => push::push_image(&workspace, args).map(|()| true),
        Task::Cluster { task: ClusterTask::Up { nodes, ambient: true, ztunnel, network, .. } } => {
            let ztunnel = ztunnel.or_else(cluster::find_ztunnel);
            let content = ClusterContent::ambient(ztunnel.as_deref());
            content.and_then(|content| cluster::start_cluster(&workspace, nodes, network, content)).map(|_| true)
        }
        Task::Cluster { task: ClusterTask::Up { nodes, istio, bare, custom, apps, network, .. } } => {
            let content = match (istio, bare) {
                (false, _) => ClusterContent::Nothing,
                (true, true) => ClusterContent::Mesh,
                (true, false) if apps => ClusterContent::MeshAndAppImage,
                (true, false) if custom => ClusterContent::CustomMeshAndWorkloads,
                (true, false) => ClusterContent::MeshAndWorkloads,
            };
            cluster::start_cluster(&workspace, nodes, network, content).map(|_| true)
        }
        Task::Cluster { task: ClusterTask::TestFailures(args) } => {
            cluster::run_failure_tests(&workspace, &args).map(Tally::is_success)
        }
        Task::Cluster { task: ClusterTask::TestPolicies(args) } => {
            cluster::run_policy_tests(&workspace, &args).map(Tally::is_success)
        }
        Task::Cluster { task: ClusterTask::TestApps(args) } => {
            cluster::run_app_tests(&workspace, &args).map(Tally::is_success)
        }
        Task::Cluster { task: ClusterTask::TestEdits(args) } => {
            cluster::run_edit_tests(&workspace, &args).map(Tally::is_success)
        }
        Task::Cluster { task: ClusterTask::TestGenerated(args) } => {
            cluster::run_generated_tests(&workspace, &args).map(Tally::is_success)
        }
        Task::Cluster { task: ClusterTask::Test } => test::run_tests(&workspace, &TestArgs::only(&[TestPart::Cluster])),
        Task::Cluster { task: ClusterTask::TestIstio } => {
            test::run_tests(&workspace, &TestArgs::only(&[TestPart::Istio, TestPart::Custom]))
        }
        Task::Cluster { task: ClusterTask::Down } => cluster::stop_cluster(&workspace).map(|()| true),
        Task::Day(args) => cluster::run_day_tests(&workspace, &args).map(Tally::is_success),
        Task::Bench { task } => bench::start_benchmark(&workspace, &task),
        Task::Fuzz { target, seconds } => {
            fuzz::fuzz_decoders(&workspace, seconds, target.as_deref()).map(Tally::is_success)
        }
        Task::Generate { check: false } => {
            check::probes::write_object(&workspace).and_then(|()| generate::write_files(&workspace)).map(|()| true)
        }
        Task::Generate { check: true } => {
            let mut tally = Tally::default();
            tally.run_item("generated files", || generate::check_files(&workspace));
            Ok(tally.is_success())
        }
        Task::Release { task: ReleaseTask::Build { target, tag } } => {
            let architectures = [Architecture::Amd64, Architecture::Arm64];
            release::check_tag(tag.as_deref())
                .and_then(|()| release::build_release(&workspace, &target, &architectures))
                .map(|()| true)
        }
        Task::Release { task: ReleaseTask::Publish { target } } => {
            release::publish_release(&workspace, &target, None).map(|()| true)
        }
        Task::Release { task: ReleaseTask::Test } => release::test_release(&workspace).map(|()| true),
        Task::Vm { kernel: KernelSelection(kernels), lockdown: true, .. } => {
            vm::test_lockdown(&workspace, &kernels).map(Tally::is_success)
        }
        Task::Vm { kernel: KernelSelection(kernels), machine, deb: debs, check, args, lockdown: false } => {
            let kernels = if debs.is_empty() { kernels } else { Vec::new() };
            vm::run_in_guests(&workspace, &vm::VmRequest { machine, kernels, debs, check, args })
        }
        Task::Check => setup::ensure(&workspace, &Part::CHECK).map(|()| check::all(&workspace).is_success()),
        Task::Test(args) => test::run_tests(&workspace, &args),
    };
    shell::exit_code(done)
}

/// Builds `target/release/mesh-tracer`, which contains the probes.
fn build_mesh_tracer(workspace: &Workspace) -> Result<()> {
    workspace.build_programs(Profile::Release, &["mesh-tracer"]).map(drop)
}

/// Removes what the lab left behind when it was killed, such as network namespaces. A lab that is still running is not
/// affected.
fn clean_lab(workspace: &Workspace) -> Result<()> {
    let programs = workspace.build_programs(Profile::Dev, &["tracer-lab"])?;
    shell::run(Command::new(programs.join("tracer-lab")).arg("clean"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Every `cargo xtask` command in the documentation must have a known name and known flags.
    #[test]
    fn documented_commands_are_valid() {
        let root = Workspace::current().root().to_owned();
        let mut found = 0;
        for page in ["README.md", "CONTRIBUTING.md", "docs/performance.md", "docs/install.md", "docs/releases.md"] {
            let text = fs::read_to_string(root.join(page)).expect("the page");
            let lines = text.split("```").skip(1).step_by(2).flat_map(str::lines);
            for line in lines.filter_map(|line| line.strip_prefix("cargo xtask ")) {
                let words = line.split('#').next().unwrap_or_default().split_whitespace();
                if let Err(error) = CommandLine::try_parse_from(["xtask"].into_iter().chain(words)) {
                    panic!("{page}: {line}: {error}");
                }
                found += 1;
            }
        }
        assert!(found > 12, "{found}");
    }

    #[test]
    fn the_lab_can_clean() {
        let programs = Workspace::current().build_programs(Profile::Dev, &["tracer-lab"]).expect("a program");
        let help =
            shell::read_output(Command::new(programs.join("tracer-lab")).args(["clean", "--help"])).expect("help");
        assert!(help.contains("clean"), "{help}");
    }
}
