//! Installs Kubernetes from conda-forge, etcd from Debian, and Istio's CustomResourceDefinitions (CRDs).
//!
//! Some tasks need only an API server, without nodes. For these tasks, the environment variable `KUBEBUILDER_ASSETS`
//! may name a folder that already contains etcd, kube-apiserver and kubectl. Kubebuilder's envtest uses the same
//! variable.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use super::debian::PrivateApt;
use super::downloads::{self, Download};
use super::{InstallStamp, move_into_place};
use crate::shell;
use crate::workspace::Workspace;

/// The programs that are needed for a Kubernetes API without nodes. Kubebuilder's envtest uses the same three.
const API_PROGRAMS: [&str; 3] = ["etcd", "kube-apiserver", "kubectl"];
/// The other programs of a cluster with nodes.
const NODE_PROGRAMS: [&str; 4] = ["kube-controller-manager", "kube-proxy", "kube-scheduler", "kubelet"];

const KUBERNETES_PACKAGES: [Download; 3] = [
    Download {
        url: "https://conda.anaconda.org/conda-forge/linux-64/kubernetes-client-1.34.3-h6950dcc_0.conda",
        sha256: "1d64241b9bc5bd6513094543b98e19ce80918b9df392cee6e001aebaafadcc8e",
    },
    Download {
        url: "https://conda.anaconda.org/conda-forge/linux-64/kubernetes-node-1.34.3-h6950dcc_0.conda",
        sha256: "d1f62e267993e810823d9feecd9937b0295115d285a703e345630a9df4131c16",
    },
    Download {
        url: "https://conda.anaconda.org/conda-forge/linux-64/kubernetes-server-1.34.3-h6950dcc_0.conda",
        sha256: "631a0431adb3dde7c9599b4dc0f8b8b2c53d2c7bb3b1dc558f66adef0024c907",
    },
];
const ETCD_PACKAGE: &str = "etcd-server";
/// The oldest Debian suite with an etcd that Kubernetes 1.34 supports.
const ETCD_SUITE: &str = "trixie";

/// The Go module of Istio's API, which contains the CRDs. The module is a ZIP file, so Go is not needed.
const ISTIO_API: Download = Download {
    url: "https://proxy.golang.org/istio.io/api/@v/v1.30.3.zip",
    sha256: "516700a99da7598ff10e85b81483fbdd90baba3752b0c1db1cc9db1407eb5bed",
};
const CRDS_FILE: &str = "istio.io/api@v1.30.3/kubernetes/customresourcedefinitions.gen.yaml";

/// Describes what is missing for a Kubernetes API without nodes.
pub(super) fn missing_api(workspace: &Workspace) -> Option<String> {
    let has_assets = shell::kubebuilder_assets().is_some_and(|folder| contains_programs(&folder, &API_PROGRAMS));
    if has_assets { None } else { missing(workspace) }
}

/// Describes what is missing for a whole cluster.
pub(super) fn missing(workspace: &Workspace) -> Option<String> {
    let folder = programs_folder(workspace);
    let is_installed = stamp(workspace).is_current()
        && contains_programs(&folder, &API_PROGRAMS)
        && contains_programs(&folder, &NODE_PROGRAMS);
    (!is_installed).then(|| "Kubernetes 1.34 and etcd: packages of conda-forge and Debian, 135 MB".to_owned())
}

pub(super) fn install(workspace: &Workspace) -> Result<()> {
    if !downloads::HAS_CONDA_PACKAGES {
        bail!(
            "cannot install Kubernetes: its packages are for x86-64; for an API server without nodes, \
             set KUBEBUILDER_ASSETS to a folder with etcd, kube-apiserver and kubectl"
        );
    }
    let build_folder = downloads::create_build_folder(workspace, "kubernetes")?;
    downloads::unpack_conda(&KUBERNETES_PACKAGES, &build_folder)?;
    let apt = PrivateApt::new(workspace, ETCD_PACKAGE, &[ETCD_SUITE])?;
    let etcd = apt.unpack(&[ETCD_PACKAGE.to_owned()])?.join("usr/bin/etcd");
    let programs = build_folder.join("programs");
    fs::create_dir(&programs).with_context(|| format!("cannot create {}", programs.display()))?;
    for name in API_PROGRAMS.iter().chain(&NODE_PROGRAMS) {
        let from = if *name == "etcd" { etcd.clone() } else { build_folder.join("bin").join(name) };
        fs::rename(&from, programs.join(name)).with_context(|| format!("the packages contain no {name}"))?;
        // Start each program once, so that the setup fails if a program cannot run on this machine.
        shell::read_output(Command::new(programs.join(name)).arg("--help"))?;
    }
    move_into_place(&programs, &programs_folder(workspace))?;
    apt.remove()?;
    fs::remove_dir_all(&build_folder).with_context(|| format!("cannot remove {}", build_folder.display()))?;
    stamp(workspace).write()
}

pub(super) fn missing_crds(workspace: &Workspace) -> Option<String> {
    let is_installed = crds_stamp(workspace).is_current() && crds_path(workspace).is_file();
    (!is_installed).then(|| "Istio's CustomResourceDefinitions: 1 MB from proxy.golang.org".to_owned())
}

pub(super) fn install_crds(workspace: &Workspace) -> Result<()> {
    let build_folder = downloads::create_build_folder(workspace, "istio-api")?;
    let archive = downloads::download(&ISTIO_API, &build_folder)?;
    downloads::unzip(&archive, CRDS_FILE, &build_folder)?;
    move_into_place(&build_folder.join(CRDS_FILE), &crds_path(workspace))?;
    fs::remove_dir_all(&build_folder).with_context(|| format!("cannot remove {}", build_folder.display()))?;
    crds_stamp(workspace).write()
}

fn contains_programs(folder: &Path, programs: &[&str]) -> bool {
    programs.iter().all(|program| folder.join(program).is_file())
}

fn programs_folder(workspace: &Workspace) -> PathBuf {
    workspace.tools().join("kubernetes/bin")
}

fn crds_path(workspace: &Workspace) -> PathBuf {
    workspace.tools().join("kubernetes/istio-crds.yaml")
}

fn stamp(workspace: &Workspace) -> InstallStamp {
    let packages = KUBERNETES_PACKAGES.map(|package| package.sha256);
    InstallStamp::new(workspace, "kubernetes", format!("{} {ETCD_PACKAGE} {ETCD_SUITE}\n", packages.join(" ")))
}

fn crds_stamp(workspace: &Workspace) -> InstallStamp {
    InstallStamp::new(workspace, "istio-crds", format!("{}\n", ISTIO_API.sha256))
}
