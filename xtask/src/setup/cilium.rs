//! Builds one image with Cilium's agent, operator and CNI plugin from the unmodified Go module of Cilium, and copies
//! the module's chart.
//!
//! The image lacks Cilium's own build of Envoy, which no package registry has. So rules for HTTP do not work.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::debian::{DebianProgram, PrivateApt, STABLE_SUITE};
use super::image_files::{build_image, install_file};
use super::istio::{download_module, go_build};
use super::{InstallStamp, move_into_place, remove_leftover};
use crate::shell;
use crate::workspace::Workspace;

const MODULE: &str = "github.com/cilium/cilium";
/// A module that Cilium's module depends on, and its file that defines ClusterNetworkPolicy.
const POLICY_API_MODULE: &str = "sigs.k8s.io/network-policy-api";
const POLICY_API_FILE: &str = "config/crd/experimental/policy.networking.k8s.io_clusternetworkpolicies.yaml";

/// The chart and that definition in [`cilium_folder`].
pub(crate) const CHART: &str = "chart";
pub(crate) const POLICY_DEFINITION: &str = "cluster-network-policy.yaml";

pub(super) const BPFTOOL: [DebianProgram; 1] = [DebianProgram { name: "bpftool", package: "bpftool" }];

/// The agent compiles its eBPF programs with clang when it starts. The chart's scripts need the shells and their tools.
const PACKAGES: &str = "bash clang-19 coreutils dash grep iproute2 ipset iptables";
/// Parts of the names of large dependencies that only a compiler for this machine needs.
const UNUSED_PACKAGES: [&str; 6] = ["-dev", "binutils", "san", "perl", "libclang1", "linker-tools"];

/// The programs that Go builds, and the module's scripts, each with the place where the chart expects it.
const PROGRAMS: [(&str, &str); 4] = [
    ("daemon", "usr/bin/cilium-agent"),
    ("operator", "usr/bin/cilium-operator-generic"),
    ("cilium-dbg", "usr/bin/cilium-dbg"),
    ("cilium-cni", "opt/cni/bin/cilium-cni"),
];
const SCRIPTS: [(&str, &str); 3] = [
    ("images/cilium/init-container.sh", "init-container.sh"),
    ("plugins/cilium-cni/install-plugin.sh", "install-plugin.sh"),
    ("plugins/cilium-cni/cni-uninstall.sh", "cni-uninstall.sh"),
];

/// Returns the folder of the Go module and of the chart's values.
pub(crate) fn source_folder(workspace: &Workspace) -> PathBuf {
    workspace.root().join("testing/lab/cilium")
}

pub(crate) fn cilium_folder(workspace: &Workspace) -> PathBuf {
    workspace.tools().join("cilium")
}

pub(crate) fn image_archive(workspace: &Workspace) -> PathBuf {
    cilium_folder(workspace).join("cilium.tar")
}

pub(super) fn missing(workspace: &Workspace) -> Option<String> {
    let is_installed = stamp(workspace).is_ok_and(|stamp| stamp.is_current()) && image_archive(workspace).is_file();
    (!is_installed)
        .then(|| "Cilium, built from its Go module, and its image: 10 to 25 minutes the first time".to_owned())
}

pub(super) fn install(workspace: &Workspace) -> Result<()> {
    let source = source_folder(workspace);
    let module = download_module(&source, MODULE)?;
    let build_folder = workspace.tools().join("build/cilium");
    remove_leftover(&build_folder)?;
    let bin = build_folder.join("bin");
    fs::create_dir_all(&bin).with_context(|| format!("cannot create {}", bin.display()))?;
    let version = fs::read_to_string(module.join("VERSION")).context("cannot read the version of Cilium")?;
    let linker_flags = format!("-ldflags=-s -w -X '{MODULE}/pkg/version.ciliumVersion={} lab lab'", version.trim());
    shell::run(go_build(&source, &bin).args([&linker_flags, "tool"]))?;
    build_image(&build_folder, "cilium:1", 0, "/usr/bin/cilium-dbg", |root| {
        add_packages(workspace, root)?;
        let programs = PROGRAMS.map(|(name, to)| (bin.join(name), to));
        for (from, to) in programs.into_iter().chain(SCRIPTS.map(|(name, to)| (module.join(name), to))) {
            install_file(&from, root, to)?;
            fs::set_permissions(root.join(to), fs::Permissions::from_mode(0o755))?;
        }
        copy_folder(&module.join("bpf"), &root.join("var/lib/cilium/bpf"))
    })?;
    remove_leftover(&bin)?;
    copy_folder(&module.join("install/kubernetes/cilium"), &build_folder.join(CHART))?;
    install_file(
        &download_module(&source, POLICY_API_MODULE)?.join(POLICY_API_FILE),
        &build_folder,
        POLICY_DEFINITION,
    )?;
    move_into_place(&build_folder, &cilium_folder(workspace))?;
    stamp(workspace)?.write()
}

/// Unpacks Debian's packages, and adds the links that their installation scripts would add.
fn add_packages(workspace: &Workspace, root: &Path) -> Result<()> {
    let apt = PrivateApt::new(workspace, "cilium", &[STABLE_SUITE])?;
    let mut packages = apt.add_dependencies(PACKAGES)?;
    packages.retain(|name| !UNUSED_PACKAGES.iter().any(|part| name.contains(part)));
    copy_folder(&apt.unpack(&packages)?, root)?;
    symlink("clang-19", root.join("usr/bin/clang")).context("cannot link clang")?;
    for name in ["iptables", "iptables-save", "iptables-restore", "ip6tables"] {
        symlink("xtables-nft-multi", root.join("usr/sbin").join(name)).context("cannot link iptables")?;
    }
    apt.remove()
}

fn copy_folder(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to).with_context(|| format!("cannot create {}", to.display()))?;
    shell::read_output(Command::new("cp").args(["--recursive", "--no-target-directory"]).args([from, to])).map(drop)
}

fn stamp(workspace: &Workspace) -> Result<InstallStamp> {
    let modules = fs::read_to_string(source_folder(workspace).join("go.mod")).context("cannot read Cilium's go.mod")?;
    Ok(InstallStamp::new(workspace, "cilium", format!("{modules}{PACKAGES}\n")))
}
