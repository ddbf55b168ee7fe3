//! Standalone programs from conda-forge: Helm, actionlint, nextest, crane, and the programs that publish a release.

use std::fs;

use anyhow::{Context, Result, bail};

use super::downloads::{self, Download};
use super::{InstallStamp, move_into_place};
use crate::shell;
use crate::workspace::Workspace;

/// A program that needs no other file of its package.
pub(super) struct CondaProgram {
    name: &'static str,
    purpose: &'static str,
    package: Download,
}

pub(super) const HELM: [CondaProgram; 1] = [CondaProgram {
    name: "helm",
    purpose: "which installs the chart",
    package: Download {
        url: "https://conda.anaconda.org/conda-forge/linux-64/kubernetes-helm-4.2.0-h519d9b9_0.conda",
        sha256: "3ffe57d53a8e727ac8c896efad0c2cd334bda2aa9d79332a0b63beccbbff693b",
    },
}];

pub(super) const ACTIONLINT: [CondaProgram; 1] = [CondaProgram {
    name: "actionlint",
    purpose: "which checks the workflows",
    package: Download {
        url: "https://conda.anaconda.org/conda-forge/linux-64/actionlint-1.7.12-h8bc977c_0.conda",
        sha256: "1fff5ee0d83045ef90104ca83f52b4c44feb4ab2036fc7903fe9733f50721209",
    },
}];

pub(super) const NEXTEST: [CondaProgram; 1] = [CondaProgram {
    name: "cargo-nextest",
    purpose: "which runs the tests",
    package: Download {
        url: "https://conda.anaconda.org/conda-forge/linux-64/cargo-nextest-0.9.132-hb17b654_0.conda",
        sha256: "a77214b86490ccf69d3f3fe90cdd25fb537d9b55a717b9ba86cc1b7ade0e45a1",
    },
}];

pub(super) const CRANE: [CondaProgram; 1] = [CondaProgram {
    name: "crane",
    purpose: "which uploads images",
    package: Download {
        url: "https://conda.anaconda.org/conda-forge/linux-64/crane-0.21.6-hfc2019e_0.conda",
        sha256: "9ea6c7b64f5599813539a0c28f8a1359efe8fc05ac32fdc30793e0d5927d6ae9",
    },
}];

pub(super) const RELEASE_PROGRAMS: [CondaProgram; 2] = [
    CondaProgram {
        name: "cosign",
        purpose: "which signs a release",
        package: Download {
            url: "https://conda.anaconda.org/conda-forge/linux-64/cosign-3.0.4-ha1ccbab_0.conda",
            sha256: "047e710de2ebe65c847d811f9f9d8cc39fec1ecca160ef2d38522bd5e825793b",
        },
    },
    CondaProgram {
        name: "syft",
        purpose: "which lists the crates in a program",
        package: Download {
            url: "https://conda.anaconda.org/conda-forge/linux-64/syft-1.44.0-hfc2019e_0.conda",
            sha256: "52dd0df33a38f6c4d226431bba6da36e6af9a7ed85d1f30c6909bb307bca5f90",
        },
    },
];

/// Describes the missing programs. Returns `None` if all are installed.
pub(super) fn missing(workspace: &Workspace, programs: &[CondaProgram]) -> Option<String> {
    let missing = programs.iter().filter(|program| !program.is_installed(workspace));
    let names: Vec<_> = missing.map(|program| format!("{}, {}", program.name, program.purpose)).collect();
    (!names.is_empty()).then(|| format!("{}: downloaded from conda-forge", names.join("; ")))
}

pub(super) fn install(workspace: &Workspace, programs: &[CondaProgram]) -> Result<()> {
    for program in programs.iter().filter(|program| !program.is_installed(workspace)) {
        let name = program.name;
        if !downloads::HAS_CONDA_PACKAGES {
            bail!("cannot install {name}: its package is for x86-64; put {name} in a folder of the PATH");
        }
        let build_folder = downloads::create_build_folder(workspace, name)?;
        downloads::unpack_conda(std::slice::from_ref(&program.package), &build_folder)?;
        move_into_place(&build_folder.join("bin").join(name), &workspace.tools().join("bin").join(name))?;
        fs::remove_dir_all(&build_folder).with_context(|| format!("cannot remove {}", build_folder.display()))?;
        program.stamp(workspace).write()?;
    }
    Ok(())
}

impl CondaProgram {
    fn is_installed(&self, workspace: &Workspace) -> bool {
        if !downloads::HAS_CONDA_PACKAGES {
            return shell::is_on_path(self.name);
        }
        self.stamp(workspace).is_current() && workspace.tools().join("bin").join(self.name).is_file()
    }

    fn stamp(&self, workspace: &Workspace) -> InstallStamp {
        InstallStamp::new(workspace, self.name, format!("{}\n", self.package.sha256))
    }
}
