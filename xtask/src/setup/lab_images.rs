//! Builds the images of a sidecar and of Prometheus, for a cluster without istiod. Neither needs a compiler.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::debian::{self, DebianProgram};
use super::downloads::{self, Download};
use super::image_files::{build_image, copy_iptables, copy_libraries, install_file};
use super::prebuilt::ENVOY_VERSION;
use super::{InstallStamp, move_into_place};
use crate::shell;
use crate::workspace::Workspace;

/// Debian builds Prometheus without the service discovery for Kubernetes.
pub(super) const PROMETHEUS: Download = Download {
    url: "https://conda.anaconda.org/conda-forge/linux-64/prometheus-2.34.0-ha8f183a_0.tar.bz2",
    sha256: "8fa3d0b91d722c2e98ce9f74f497f9e5a7134f60cd9454766a84bd887b948954",
};

const BZIP2: [DebianProgram; 1] = [DebianProgram { name: "bzip2", package: "bzip2" }];

pub(super) fn missing(workspace: &Workspace) -> Option<String> {
    let has_images = ["sidecar.tar", "prometheus.tar"].iter().all(|file| images_folder(workspace).join(file).is_file());
    let is_installed = has_images && stamp(workspace).is_current();
    (!is_installed).then(|| "images of the lab's Envoy and of conda-forge's Prometheus".to_owned())
}

/// Needs the parts `Envoy`, `MeshPrograms` and `NodePrograms`.
pub(super) fn install(workspace: &Workspace) -> Result<()> {
    ensure!(downloads::HAS_CONDA_PACKAGES, "cannot build the image of Prometheus: it needs x86-64");
    let build_folder = downloads::create_build_folder(workspace, "images")?;
    let envoy = workspace.tools().join("envoy/envoy/_bin/envoy");
    build_image(&build_folder, "sidecar:1", 0, "/bin/envoy", |root| {
        for program in ["bin/sh", "bin/sleep"] {
            install_file(&workspace.tools().join("node/bin/busybox"), root, program)?;
        }
        install_file(&envoy, root, "bin/envoy")?;
        copy_libraries(root, &envoy)?;
        copy_iptables(root)
    })?;
    build_image(&build_folder, "prometheus:1", 65534, "/bin/prometheus", |root| {
        unpack_prometheus(root)?;
        copy_libraries(root, &root.join("bin/prometheus"))
    })?;
    move_into_place(&build_folder, &images_folder(workspace))?;
    stamp(workspace).write()
}

/// Adds `bin/prometheus` to the files of an image.
pub(super) fn unpack_prometheus(root: &Path) -> Result<()> {
    if debian::missing_programs(&BZIP2).is_some() {
        debian::install_programs(&BZIP2)?;
    }
    let package = downloads::download(&PROMETHEUS, root)?;
    shell::run(Command::new("tar").arg("-xjf").arg(&package).arg("-C").arg(root).arg("bin/prometheus"))?;
    fs::remove_file(&package).with_context(|| format!("cannot remove {}", package.display()))
}

fn images_folder(workspace: &Workspace) -> PathBuf {
    workspace.tools().join("images")
}

fn stamp(workspace: &Workspace) -> InstallStamp {
    InstallStamp::new(workspace, "images", format!("Envoy {ENVOY_VERSION}\n{}\n", PROMETHEUS.sha256))
}
