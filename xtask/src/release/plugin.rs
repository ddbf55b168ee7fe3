//! The archives with the program for each platform, and the manifest from which krew installs them as kubectl's plugin.

use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::{VERSION, clients};
use crate::architecture::Architecture;
use crate::image::{self, Linking};
use crate::oci;
use crate::setup::client_targets::{self, ClientTarget};
use crate::shell;
use crate::workspace::{Profile, Workspace};

/// A system and a processor for which a release has an archive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Platform {
    Linux(Architecture),
    Client(ClientTarget),
}

impl Platform {
    pub(super) const WINDOWS: Self = Self::Client(ClientTarget::Windows);

    /// Returns Linux on these architectures, and all targets of the client.
    pub(super) fn all(architectures: &[Architecture]) -> Vec<Self> {
        architectures.iter().copied().map(Self::Linux).chain(ClientTarget::ALL.map(Self::Client)).collect()
    }

    /// Returns krew's names for the system and the processor.
    fn krew_names(self) -> (&'static str, &'static str) {
        match self {
            Self::Linux(architecture) => ("linux", architecture.oci_name()),
            Self::Client(ClientTarget::MacArm64) => ("darwin", "arm64"),
            Self::Client(ClientTarget::MacAmd64) => ("darwin", "amd64"),
            Self::Client(ClientTarget::Windows) => ("windows", "amd64"),
        }
    }

    /// Returns the name of this platform's file with this extension.
    pub(super) fn file_name(self, extension: &str) -> String {
        let (system, processor) = self.krew_names();
        format!("mesh-tracer-{system}-{processor}.{extension}")
    }

    pub(super) fn archive_name(self) -> String {
        self.file_name(if self == Self::WINDOWS { "zip" } else { "tar.gz" })
    }

    fn program_name(self) -> &'static str {
        match self {
            Self::Linux(_) => "mesh-tracer",
            Self::Client(target) => target.program_name(),
        }
    }

    /// Builds the program for the release, and returns its path.
    pub(super) fn build(self, workspace: &Workspace) -> Result<PathBuf> {
        match self {
            Self::Linux(architecture) => image::build_program(workspace, architecture, Linking::Dynamic),
            Self::Client(target) => clients::build_client(workspace, target, Profile::Release),
        }
    }

    /// Packs `program` and its licence into an archive in `downloads`. The same files always give the same bytes.
    pub(super) fn pack(self, workspace: &Workspace, program: &Path, downloads: &Path) -> Result<()> {
        let archive = downloads.join(self.archive_name());
        let folder = downloads.join("unpacked");
        image::create_empty_folder(&folder)?;
        let files = [self.program_name(), "LICENSE"];
        let run = |command: &mut Command| shell::run(command.args(files).current_dir(&folder));
        shell::run(Command::new("cp").arg(program).arg(workspace.root().join("LICENSE")).arg(&folder))?;
        run(Command::new("chmod").arg(oci::NORMAL_MODES))?;
        if self == Self::WINDOWS {
            client_targets::ensure_zip()?;
            // ZIP stores local times, and none before 1980.
            run(Command::new("touch").args(["-t", "198001020000"]))?;
            run(Command::new("zip").args(["-q", "-9", "-X"]).arg(archive))?;
        } else {
            let gzip = ["--use-compress-program", "gzip -9 --no-name"];
            run(Command::new("tar").args(oci::REPRODUCIBLE).args(gzip).arg("-cf").arg(archive))?;
        }
        fs::remove_dir_all(&folder).with_context(|| format!("cannot remove {}", folder.display()))
    }

    /// Unpacks this platform's archive in `downloads` into the new folder `folder`. Returns the program's path.
    pub(super) fn unpack(self, downloads: &Path, folder: &Path) -> Result<PathBuf> {
        image::create_empty_folder(folder)?;
        let (program, flag) = if self == Self::WINDOWS { ("unzip", "-q") } else { ("tar", "-xf") };
        shell::run(Command::new(program).arg(flag).arg(downloads.join(self.archive_name())).current_dir(folder))?;
        Ok(folder.join(self.program_name()))
    }
}

/// Returns the plugin's manifest, which `kubectl krew install --manifest-url` reads.
pub(super) fn krew_manifest(repository: &str, downloads: &Path, platforms: &[Platform]) -> Result<String> {
    let page = format!("https://github.com/{repository}");
    let mut text = format!(
        "apiVersion: krew.googlecontainertools.github.com/v1alpha2
kind: Plugin
metadata:
  name: mesh-tracer
spec:
  version: v{VERSION}
  homepage: {page}
  shortDescription: Explain failed connections in an Istio mesh
  description: |
    Shows why connections to pod IPs fail or succeed in an Istio mesh, and how to fix them. The plugin needs
    the DaemonSet of mesh-tracer in the cluster.
  platforms:
"
    );
    for platform in platforms {
        let (system, processor) = platform.krew_names();
        let name = platform.archive_name();
        // Writing to a String cannot fail.
        let _ = write!(
            text,
            "  - selector: {{matchLabels: {{os: {system}, arch: {processor}}}}}
    uri: {page}/releases/download/v{VERSION}/{name}
    sha256: {}
    bin: {}
",
            oci::sha256_of(&downloads.join(&name))?,
            platform.program_name()
        );
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manifest_names_an_archive_with_the_program_for_each_platform() {
        let folder = std::env::temp_dir().join(format!("xtask-plugin-{}", std::process::id()));
        image::create_empty_folder(&folder).unwrap();
        let platforms = Platform::all(&[Architecture::Amd64]);
        for platform in &platforms {
            let program = folder.join(platform.program_name());
            fs::write(&program, platform.archive_name()).unwrap();
            platform.pack(&Workspace::current(), &program, &folder).unwrap();
            let unpacked = platform.unpack(&folder, &folder.join("user")).unwrap();
            assert_eq!(fs::read_to_string(&unpacked).unwrap(), platform.archive_name());
            assert!(unpacked.with_file_name("LICENSE").is_file());
        }
        let manifest = krew_manifest("a/b", &folder, &platforms).unwrap();
        for (system, processor, extension, program) in [
            ("linux", "amd64", "tar.gz", "mesh-tracer"),
            ("darwin", "arm64", "tar.gz", "mesh-tracer"),
            ("darwin", "amd64", "tar.gz", "mesh-tracer"),
            ("windows", "amd64", "zip", "mesh-tracer.exe"),
        ] {
            let name = format!("mesh-tracer-{system}-{processor}.{extension}");
            let sha256 = oci::sha256_of(&folder.join(&name)).unwrap();
            let uri = format!("https://github.com/a/b/releases/download/v{VERSION}/{name}");
            let entry = format!(
                "{{os: {system}, arch: {processor}}}}}\n    uri: {uri}\n    sha256: {sha256}\n    bin: {program}\n"
            );
            assert!(manifest.contains(&entry), "{manifest}");
        }
        fs::remove_dir_all(folder).unwrap();
    }
}
