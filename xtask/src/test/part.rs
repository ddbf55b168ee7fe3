//! The parts of the tests, and how each one runs.
//!
//! A test that is not ignored belongs to `unit` or `node`, depending on its package. A test that is marked
//! `#[ignore = "full: REASON"]` belongs to its part in `IGNORED_TESTS`, or else to `slow`.

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;

use super::{nextest, release_image};
use crate::architecture::Architecture;
use crate::cluster::ClusterContent;
use crate::image;
use crate::setup::{self, Part};
use crate::test_programs::{self, Tally};
use crate::workspace::Workspace;
use crate::{check, cluster, demo, fuzz, release, vm};

/// Seconds for each fuzz target in the part `fuzz`. By default, `cargo xtask fuzz` runs each target longer.
const FUZZ_SECONDS: u32 = 15;

/// The parts that have ignored tests, each with its test program and nextest's filter for the tests in that program.
const IGNORED_TESTS: [(TestPart, &str, &str); 5] = [
    (TestPart::Daemonset, "cluster", "test(/^daemonset::/)"),
    (TestPart::Cluster, "cluster", "not test(/^daemonset::/)"),
    (TestPart::Browser, "commands", "test(/^page::browser::/)"),
    (TestPart::Vm, "kernel", "test(/^conntrack::/)"),
    (TestPart::Store, "services", "all()"),
];

/// A part of the tests. Each part installs and builds what it needs, so it can run alone.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum TestPart {
    /// Formatting, lints, licences and generated files
    Check,
    /// The tests of plain `cargo test`, which need no root and no installed tool
    Unit,
    /// The tests with this machine's kernel, a real Envoy and a real API server
    Node,
    /// The README's installation on a real kubelet, with a call of each class in a real Prometheus
    Daemonset,
    /// The release image: its size, the commands inside it, and the README's installation of it
    Image,
    /// The ignored tests that belong to no other part
    Slow,
    /// The demo, with objects from a file and from an API server
    Demo,
    /// Compile the probes, and compare them with the shipped object
    Probes,
    /// The kernel tests on every supported kernel, in virtual machines
    Vm,
    /// The DNS tests on Linux 6.1 with 32 CPUs, in a virtual machine
    Cpus,
    /// The demo with the program of the arm64 image, and the kernel tests, in a virtual machine for arm64
    Arm64,
    /// The page in a real Chromium
    Browser,
    /// The export to a real collector and log store
    Store,
    /// An installation on a Kubernetes cluster of two nodes
    Cluster,
    /// The verdicts and fixes with a real Istio
    Istio,
    /// The same on two nodes without pod CIDRs, with Istio's default profile as a named revision in another namespace
    Custom,
    /// The verdicts, restarts, failed requests and generated policies with a real Cilium, with and without kube-proxy
    Cilium,
    /// Failed requests with a real Istio, and ten minutes of healthy traffic
    Failures,
    /// The same failures on connections that are older than the daemons
    Late,
    /// An ordinary day of real software: no noise while it is healthy, and the right answer for each incident
    Day,
    /// The printed advice on the real etcd, Redis, Prometheus, Alertmanager, NATS, Kafka Connect and MariaDB
    Apps,
    /// 1,000 calls through generated gateways, routes and policies with a real Istio
    Generated,
    /// The labels of harmless and breaking edits with a real Istio
    Edits,
    /// Failures, migrations and generated calls in ambient mode. Needs the program of ztunnel in `MESH_TRACER_ZTUNNEL`
    Ambient,
    /// Every fuzz target, for a short time
    Fuzz,
    /// The client for macOS and Windows
    Clients,
    /// Installations outside the checkout
    Install,
    /// Build and publish a release on this machine
    Release,
}

impl TestPart {
    pub(super) const DEFAULT: [Self; 4] = [Self::Check, Self::Unit, Self::Node, Self::Daemonset];

    pub(super) fn all() -> impl Iterator<Item = Self> {
        Self::value_variants().iter().copied()
    }

    pub(super) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// Returns why this machine cannot run the part, if the setup cannot change that.
    pub(super) fn find_obstacle(self) -> Option<String> {
        (self == Self::Ambient && cluster::find_ztunnel().is_none()).then(|| {
            format!("{} names no program of ztunnel; {}", cluster::ZTUNNEL_VARIABLE, setup::istio::ZTUNNEL_HELP)
        })
    }

    pub(super) fn run(self, workspace: &Workspace) -> Result<Tally> {
        let as_one_test = |test: fn(&Workspace) -> Result<()>| test(workspace).map(|()| Tally { passed: 1, failed: 0 });
        match self {
            Self::Check => setup::ensure(workspace, &Part::CHECK).map(|()| check::all(workspace)),
            Self::Unit => {
                let mut tally = nextest::run_tests(workspace, &["--tests"], &nextest::default_members(workspace)?)?;
                tally += test_programs::run_doc_tests(workspace)?;
                Ok(tally)
            }
            Self::Node => {
                setup::ensure(workspace, &Part::TEST)?;
                nextest::run_tests(workspace, &["--tests"], &format!("not ({})", nextest::default_members(workspace)?))
            }
            Self::Daemonset => {
                cluster::prepare_daemonset_test(workspace)?;
                self.run_ignored_tests(workspace, &[])
            }
            Self::Image => {
                let archive = image::build_image(workspace, Architecture::HERE)?;
                let mut tally = release_image::test_image(workspace, &archive)?;
                tally += Self::Daemonset
                    .run(&workspace.with_build_variable("MESH_TRACER_TEST_IMAGE", archive.display().to_string()))?;
                Ok(tally)
            }
            Self::Slow => {
                setup::ensure(workspace, &[&Part::TEST[..], &[Part::GrpcPeers, Part::Istio]].concat())?;
                let others = IGNORED_TESTS.map(|(_, program, tests)| format!("(binary(={program}) and {tests})"));
                let filter = format!("not ({})", others.join(" or "));
                nextest::run_tests(workspace, &["--tests", "--run-ignored=only"], &filter)
            }
            Self::Demo => Ok(run_demos(workspace)),
            Self::Probes => as_one_test(check::probes::check_rebuild),
            Self::Vm => vm::run_kernel_tests(workspace),
            Self::Cpus => vm::test_many_cpus(workspace),
            Self::Arm64 => vm::test_arm64(workspace),
            Self::Browser => self.run_ignored_tests(workspace, &[Part::Chromium]),
            Self::Store => self.run_ignored_tests(workspace, &[Part::Store]),
            Self::Cluster => {
                cluster::prepare_tests(workspace)?;
                self.run_ignored_tests(workspace, &[Part::Store])
            }
            Self::Istio => cluster::run_istio_tests(workspace, 1, ClusterContent::MeshAndWorkloads),
            Self::Custom => cluster::run_istio_tests(workspace, 2, ClusterContent::CustomMeshAndWorkloads),
            Self::Cilium => cluster::run_cilium_tests(workspace),
            Self::Failures => cluster::run_failure_tests(workspace, &cluster::ScenarioArgs::default()),
            Self::Late => cluster::run_late_failure_tests(workspace),
            Self::Day => cluster::run_day_tests(workspace, &cluster::ScenarioArgs::default()),
            Self::Apps => cluster::run_app_tests(workspace, &cluster::ScenarioArgs::default()),
            Self::Edits => cluster::run_edit_tests(workspace, &cluster::ScenarioArgs::default()),
            Self::Generated => cluster::run_generated_tests(workspace, &cluster::ScenarioArgs::default()),
            Self::Ambient => cluster::run_ambient_tests(workspace),
            Self::Fuzz => fuzz::fuzz_decoders(workspace, FUZZ_SECONDS, None),
            Self::Clients => as_one_test(release::test_clients),
            Self::Install => as_one_test(release::test_installation),
            Self::Release => as_one_test(release::test_release),
        }
    }

    fn run_ignored_tests(self, workspace: &Workspace, tools: &[Part]) -> Result<Tally> {
        setup::ensure(workspace, tools)?;
        let (_, program, tests) =
            IGNORED_TESTS.iter().find(|(part, ..)| *part == self).context("this part has no ignored tests")?;
        nextest::run_tests(workspace, &["--test", program, "--run-ignored=only"], tests)
    }
}

/// Runs the demo twice: with facts from a file, and with facts from an API server.
fn run_demos(workspace: &Workspace) -> Tally {
    let mut tally = Tally::default();
    for (name, kube) in [("demo", false), ("demo --kube", true)] {
        tally.run_item(name, || {
            let is_right = demo::run_demo(workspace, false, kube)?;
            ensure!(is_right, "a verdict is wrong, or mesh-tracer uses too much memory; see above");
            Ok(String::new())
        });
    }
    tally
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scheduled_workflow_runs_every_part() {
        let (_, matrix) = include_str!("../../../.github/workflows/scheduled.yml").split_once(" part:\n").unwrap();
        let listed: Vec<_> = matrix.lines().map_while(|line| line.trim().strip_prefix("- ")).collect();
        assert_eq!(listed, TestPart::all().map(TestPart::name).collect::<Vec<_>>());
    }
}
