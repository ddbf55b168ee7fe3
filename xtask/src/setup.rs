//! `cargo xtask setup`: installs what the other tasks need, if it is missing on this machine.
//!
//! The setup consists of parts, such as Envoy or Helm. A part counts as installed if its files are where the tasks
//! expect them. Each part is built in a separate folder and then moved into place, so an interrupted setup can simply
//! run again.

pub(crate) mod apps;
pub(crate) mod cilium;
pub(crate) mod arm64;
pub(crate) mod client_targets;
pub(crate) mod istio;
pub(crate) mod kernel;
pub(crate) mod linters;
pub(crate) mod rust_tools;
mod conda_programs;
mod day;
mod debian;
mod downloads;
mod image_files;
mod kubernetes;
mod lab_images;
mod prebuilt;
mod store;

use std::fs;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::architecture::Architecture;
use crate::shell;
use crate::workspace::Workspace;
pub(crate) use kernel::KernelSeries;

/// A part of the setup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Part {
    /// System programs for network namespaces and capture rules.
    MeshPrograms,
    /// The source of Rust's standard library. The eBPF target has no prebuilt `core`, so cargo must compile it.
    RustSrc,
    BpfLinker,
    Envoy,
    /// gRPC's Python library and an older Envoy.
    GrpcPeers,
    CargoDeny,
    CargoFuzz,
    Nextest,
    /// etcd, kube-apiserver and kubectl.
    KubernetesApi,
    /// All programs of Kubernetes, including those of a node.
    KubernetesNode,
    /// containerd, runc and the CNI plugins.
    NodePrograms,
    /// A compiler for arm64.
    Cross,
    IstioCrds,
    /// The programs and images of Istio for a real cluster. This part is not in `ALL`, because it is built from a
    /// pinned commit of Istio, which may become unavailable.
    Istio,
    /// The image and the chart of Cilium. Like `Istio`, this part is not in `ALL`.
    Cilium,
    /// The program that lists where eBPF programs are attached. Only a cluster with Cilium needs it.
    Bpftool,
    /// An OpenTelemetry Collector and VictoriaLogs, for the export tests of `cargo xtask test --full`. This part is not
    /// in `ALL`, because it needs a Go compiler.
    Store,
    /// A real server for the scenarios of `testing/failures`. Like `Istio`, this part is not in `ALL`.
    Nginx,
    /// A second C library for the look-ups of `testing/failures`. Like `Istio`, this part is not in `ALL`.
    Musl,
    /// The image for the cases of `testing/apps`. Like `Istio`, this part is not in `ALL`.
    Apps,
    /// The image for `testing/day`. Like `Istio`, this part is not in `ALL`.
    Day,
    /// The images of a sidecar and of Prometheus. They contain files of `Envoy`, `MeshPrograms` and `NodePrograms`.
    LabImages,
    /// A program that uploads images, and serves the registry of the lab's cluster.
    Crane,
    Helm,
    /// A linter for the GitHub workflows.
    Actionlint,
    /// The programs that publish a release. They are not in `ALL`, because only a release needs them.
    ReleasePrograms,
    /// A cargo command that builds a program and embeds the list of the program's dependencies in the executable.
    CargoAuditable,
    /// Prometheus, promtool and Alertmanager, which test the metrics and alerts.
    Prometheus,
    /// A browser, with which `cargo xtask test --full` tests the command `mesh-tracer page`.
    Chromium,
    /// Other tracers, for comparisons in benchmarks.
    BenchPrograms,
    Qemu,
    Kernel(KernelSeries, Architecture),
    /// QEMU for arm64, and the programs of its guests. Like `Cross`, this part is not in `ALL`.
    Arm64Guest,
}

impl Part {
    /// The parts that `cargo xtask setup` installs.
    pub(crate) const ALL: [Part; 22] = [
        Part::MeshPrograms,
        Part::RustSrc,
        Part::BpfLinker,
        Part::Envoy,
        Part::CargoDeny,
        Part::CargoFuzz,
        Part::Nextest,
        Part::KubernetesNode,
        Part::NodePrograms,
        Part::IstioCrds,
        Part::LabImages,
        Part::Crane,
        Part::Helm,
        Part::Actionlint,
        Part::CargoAuditable,
        Part::Prometheus,
        Part::Chromium,
        Part::BenchPrograms,
        Part::Qemu,
        Part::Kernel(KernelSeries::V6_1, Architecture::Amd64),
        Part::Kernel(KernelSeries::V6_12, Architecture::Amd64),
        Part::Kernel(KernelSeries::V7, Architecture::Amd64),
    ];
    pub(crate) const FUZZ: [Part; 1] = [Part::CargoFuzz];
    /// The parts that compile the probes. Other builds use the compiled probes that the repository contains.
    pub(crate) const BUILD: [Part; 2] = [Part::RustSrc, Part::BpfLinker];

    pub(crate) const CHECK: [Part; 2] = [Part::CargoDeny, Part::Actionlint];
    pub(crate) const DEMO: [Part; 2] = [Part::MeshPrograms, Part::Envoy];
    pub(crate) const API: [Part; 2] = [Part::KubernetesApi, Part::IstioCrds];
    /// The parts for the tests on this machine's kernel.
    pub(crate) const TEST: [Part; 6] =
        [Part::MeshPrograms, Part::Envoy, Part::KubernetesApi, Part::IstioCrds, Part::Helm, Part::Prometheus];
    pub(crate) const CLUSTER: [Part; 5] =
        [Part::MeshPrograms, Part::KubernetesNode, Part::NodePrograms, Part::Crane, Part::Helm];
    pub(crate) const RELEASE: [Part; 3] = [Part::Crane, Part::Helm, Part::ReleasePrograms];
    /// The parts for virtual machines. `MeshPrograms` is included, because the guests get copies of this machine's
    /// programs, such as `ip` and `iptables`. Kernels are installed separately.
    pub(crate) const VM: [Part; 2] = [Part::MeshPrograms, Part::Qemu];

    /// Describes what is missing. Returns `None` if the part is installed.
    fn missing(self, workspace: &Workspace) -> Option<String> {
        match self {
            Part::MeshPrograms => debian::missing_programs(&debian::MESH_PROGRAMS),
            Part::RustSrc => rust_tools::missing_rust_src(),
            Part::BpfLinker => rust_tools::missing_bpf_linker(workspace),
            Part::Envoy => prebuilt::missing_envoy(workspace),
            Part::GrpcPeers => prebuilt::missing_grpc_peers(workspace),
            Part::CargoDeny => rust_tools::missing_cargo_deny(workspace),
            Part::CargoFuzz => rust_tools::missing_cargo_fuzz(workspace),
            Part::KubernetesApi => kubernetes::missing_api(workspace),
            Part::KubernetesNode => kubernetes::missing(workspace),
            Part::NodePrograms => prebuilt::missing_node_programs(workspace),
            Part::Cross => rust_tools::missing_cross_compiler(),
            Part::IstioCrds => kubernetes::missing_crds(workspace),
            Part::Istio => istio::missing(workspace),
            Part::Cilium => cilium::missing(workspace),
            Part::Bpftool => debian::missing_programs(&cilium::BPFTOOL),
            Part::Store => store::missing(workspace),
            Part::Nginx => prebuilt::missing_nginx(workspace),
            Part::Musl => prebuilt::missing_musl(workspace),
            Part::Apps => apps::missing(workspace),
            Part::Day => day::missing(workspace),
            Part::Nextest => conda_programs::missing(workspace, &conda_programs::NEXTEST),
            Part::LabImages => lab_images::missing(workspace),
            Part::Crane => conda_programs::missing(workspace, &conda_programs::CRANE),
            Part::Helm => conda_programs::missing(workspace, &conda_programs::HELM),
            Part::Actionlint => conda_programs::missing(workspace, &conda_programs::ACTIONLINT),
            Part::ReleasePrograms => conda_programs::missing(workspace, &conda_programs::RELEASE_PROGRAMS),
            Part::CargoAuditable => rust_tools::missing_cargo_auditable(workspace),
            Part::Prometheus => prebuilt::missing_prometheus(workspace),
            Part::Chromium => debian::missing_programs(&debian::BROWSER_PROGRAMS),
            Part::BenchPrograms => debian::missing_programs(&debian::BENCH_PROGRAMS),
            Part::Qemu => debian::missing_programs(&debian::VM_PROGRAMS),
            Part::Kernel(series, architecture) => kernel::missing(workspace, series, architecture),
            Part::Arm64Guest => arm64::missing(workspace),
        }
    }

    fn install(self, workspace: &Workspace) -> Result<()> {
        match self {
            Part::MeshPrograms => debian::install_programs(&debian::MESH_PROGRAMS),
            Part::RustSrc => rust_tools::install_rust_src(workspace),
            Part::BpfLinker => rust_tools::install_bpf_linker(workspace),
            Part::Envoy => prebuilt::install_envoy(workspace),
            Part::GrpcPeers => prebuilt::install_grpc_peers(workspace),
            Part::CargoDeny => rust_tools::install_cargo_deny(workspace),
            Part::CargoFuzz => rust_tools::install_cargo_fuzz(workspace),
            Part::KubernetesApi | Part::KubernetesNode => kubernetes::install(workspace),
            Part::NodePrograms => prebuilt::install_node_programs(workspace),
            Part::Cross => rust_tools::install_cross_compiler(workspace),
            Part::IstioCrds => kubernetes::install_crds(workspace),
            Part::Istio => istio::install(workspace),
            Part::Cilium => cilium::install(workspace),
            Part::Bpftool => debian::install_programs(&cilium::BPFTOOL),
            Part::Store => store::install(workspace),
            Part::Nginx => prebuilt::install_nginx(workspace),
            Part::Musl => prebuilt::install_musl(workspace),
            Part::Apps => apps::install(workspace),
            Part::Day => day::install(workspace),
            Part::Nextest => conda_programs::install(workspace, &conda_programs::NEXTEST),
            Part::LabImages => lab_images::install(workspace),
            Part::Crane => conda_programs::install(workspace, &conda_programs::CRANE),
            Part::Helm => conda_programs::install(workspace, &conda_programs::HELM),
            Part::Actionlint => conda_programs::install(workspace, &conda_programs::ACTIONLINT),
            Part::ReleasePrograms => conda_programs::install(workspace, &conda_programs::RELEASE_PROGRAMS),
            Part::CargoAuditable => rust_tools::install_cargo_auditable(workspace),
            Part::Prometheus => prebuilt::install_prometheus(workspace),
            Part::Chromium => debian::install_programs(&debian::BROWSER_PROGRAMS),
            Part::BenchPrograms => debian::install_programs(&debian::BENCH_PROGRAMS),
            Part::Qemu => debian::install_programs(&debian::VM_PROGRAMS),
            Part::Kernel(series, architecture) => kernel::install(workspace, series, architecture),
            Part::Arm64Guest => arm64::install(workspace),
        }
    }
}

/// Installs the missing `parts`, and prints each step.
pub(crate) fn ensure(workspace: &Workspace, parts: &[Part]) -> Result<()> {
    for part in parts {
        let Some(description) = part.missing(workspace) else { continue };
        eprintln!("setup: {description}");
        let elapsed = shell::start_stopwatch();
        part.install(workspace).context("setup failed")?;
        // Check that the part now counts as installed. If it does not, every later task would install it again.
        if let Some(description) = part.missing(workspace) {
            anyhow::bail!("setup of {part:?} reported no error, but this is still missing: {description}");
        }
        eprintln!("setup: done in {:.0} s", elapsed());
    }
    Ok(())
}

/// Builds a program from crates.io and moves it to `.setup/bin`. If the build is interrupted, the next attempt reuses
/// the crates that are already compiled in `.setup/build`.
fn cargo_install(
    workspace: &Workspace,
    program: &str,
    version: &str,
    customize: impl FnOnce(&mut Command),
) -> Result<()> {
    let build = workspace.tools().join("build").join(program);
    let root = build.join("root");
    let mut cargo = workspace.cargo(&["install", "--locked", program, "--version", version]);
    cargo.arg("--root").arg(&root).env("CARGO_TARGET_DIR", build.join("target")).args(quiet_flag());
    customize(&mut cargo);
    shell::run(&mut cargo)?;
    move_into_place(&root.join("bin").join(program), &workspace.tools().join("bin").join(program))?;
    fs::remove_dir_all(&build).with_context(|| format!("cannot remove {}", build.display()))
}

/// Returns the flag that suppresses progress messages, or `None` if stderr is a terminal. The flag keeps the logs of CI
/// short.
fn quiet_flag() -> Option<&'static str> {
    (!io::stderr().is_terminal()).then_some("--quiet")
}

/// Removes the folder in which an interrupted setup prepared a tool.
fn remove_leftover(folder: &Path) -> Result<()> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", folder.display()))
        }
        _ => Ok(()),
    }
}

/// Moves a tool to its place by renaming it, so that an interrupted setup never leaves a partly copied tool there.
fn move_into_place(from: &Path, to: &Path) -> Result<()> {
    let folder = to.parent().context("the tool's path has no folder")?;
    fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
    if to.is_dir() {
        fs::remove_dir_all(to).with_context(|| format!("cannot replace {}", to.display()))?;
    }
    fs::rename(from, to).with_context(|| format!("cannot move {} to {}", from.display(), to.display()))
}

/// A file that records the inputs from which a tool was built. If the inputs have changed, the tool must be built
/// again.
struct InstallStamp {
    file: PathBuf,
    content: String,
}

impl InstallStamp {
    fn new(workspace: &Workspace, tool: &str, content: String) -> Self {
        Self { file: workspace.tools().join("stamps").join(tool), content }
    }

    fn is_current(&self) -> bool {
        fs::read_to_string(&self.file).is_ok_and(|found| found == self.content)
    }

    fn write(&self) -> Result<()> {
        let folder = self.file.parent().context("the stamp's path has no folder")?;
        fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
        fs::write(&self.file, &self.content).with_context(|| format!("cannot write {}", self.file.display()))
    }
}
