//! Downloads files from the web, verifies their checksums, and unpacks packages of conda-forge.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use super::debian::{self, DebianProgram};
use super::remove_leftover;
use crate::shell;
use crate::workspace::Workspace;

/// A file on the web that never changes.
pub(super) struct Download {
    pub(super) url: &'static str,
    pub(super) sha256: &'static str,
}

const PROGRAMS: [DebianProgram; 3] = [
    DebianProgram { name: "curl", package: "curl" },
    DebianProgram { name: "unzip", package: "unzip" },
    DebianProgram { name: "zstd", package: "zstd" },
];

/// Whether conda-forge's packages for x86-64 run on this machine.
pub(super) const HAS_CONDA_PACKAGES: bool = cfg!(target_arch = "x86_64");

/// Downloads packages of conda-forge and unpacks their files to `folder`. This does not need conda.
///
/// A conda package is a ZIP file. The package's files are in a `.tar.zst` archive inside this ZIP file.
pub(super) fn unpack_conda(packages: &[Download], folder: &Path) -> Result<()> {
    for package in packages {
        let file = download(package, folder)?;
        let name = file.file_stem().context("the package has no name")?.to_string_lossy();
        let archive = format!("pkg-{name}.tar.zst");
        unzip(&file, &archive, folder)?;
        let archive = folder.join(archive);
        shell::read_output(Command::new("tar").arg("--zstd").arg("-xf").arg(&archive).arg("-C").arg(folder))?;
        fs::remove_file(&archive).with_context(|| format!("cannot remove {}", archive.display()))?;
    }
    Ok(())
}

/// Downloads a file. Fails if its checksum is wrong.
pub(super) fn download(file: &Download, folder: &Path) -> Result<PathBuf> {
    if debian::missing_programs(&PROGRAMS).is_some() {
        debian::install_programs(&PROGRAMS)?;
    }
    let name = file.url.rsplit('/').next().context("the URL has no file name")?;
    let path = folder.join(name);
    let mut curl = Command::new("curl");
    curl.args(["--fail", "--silent", "--show-error", "--location", "--retry", "3", "--output"]).arg(&path);
    shell::read_output(curl.arg(file.url))?;
    let output = shell::read_output(Command::new("sha256sum").arg(&path))?;
    let found = output.split(' ').next().unwrap_or_default();
    if found != file.sha256 {
        bail!("{} has the SHA-256 {found} instead of {}; it was changed or damaged", file.url, file.sha256);
    }
    Ok(path)
}

/// Unpacks one file of a ZIP archive.
pub(super) fn unzip(archive: &Path, file: &str, folder: &Path) -> Result<()> {
    let mut unzip = Command::new("unzip");
    shell::read_output(unzip.args(["-q", "-o"]).arg(archive).arg(file).arg("-d").arg(folder)).map(drop)
}

/// Creates an empty folder for one part of the setup. Removes any files that an interrupted setup left there.
pub(super) fn create_build_folder(workspace: &Workspace, part: &str) -> Result<PathBuf> {
    let folder = workspace.tools().join("build").join(part);
    remove_leftover(&folder)?;
    fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
    Ok(folder)
}
