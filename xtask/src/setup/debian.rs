//! Debian packages: installed on this machine, or downloaded and unpacked without installing them.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, bail};

use super::remove_leftover;
use crate::architecture::Architecture;
use crate::shell;
use crate::workspace::Workspace;

/// The Debian release whose packages `prebuilt.rs` unpacks. The programs in these packages also run on later releases.
pub(super) const STABLE_SUITE: &str = "bookworm";

/// A program that xtask calls, with the Debian package that contains it.
pub(super) struct DebianProgram {
    pub(super) name: &'static str,
    pub(super) package: &'static str,
}

pub(super) const MESH_PROGRAMS: [DebianProgram; 6] = [
    DebianProgram { name: "python3", package: "python3" },
    DebianProgram { name: "openssl", package: "openssl" },
    DebianProgram { name: "ip", package: "iproute2" },
    DebianProgram { name: "iptables", package: "iptables" },
    DebianProgram { name: "setpriv", package: "util-linux" },
    DebianProgram { name: "nsenter", package: "util-linux" },
];

/// QEMU, programs that prepare the files for a virtual machine, and the shell that runs inside the virtual machine.
pub(super) const VM_PROGRAMS: [DebianProgram; 4] = [
    DebianProgram { name: "qemu-system-x86_64", package: "qemu-system-x86" },
    DebianProgram { name: "xz", package: "xz-utils" },
    DebianProgram { name: "strip", package: "binutils" },
    DebianProgram { name: "bash", package: "bash" },
];

/// A browser for tests, and `nice`, with which the tests raise the browser's priority.
pub(super) const BROWSER_PROGRAMS: [DebianProgram; 2] =
    [DebianProgram { name: "chromium", package: "chromium" }, DebianProgram { name: "nice", package: "coreutils" }];

pub(super) const BENCH_PROGRAMS: [DebianProgram; 1] = [DebianProgram { name: "tcplife", package: "libbpf-tools" }];

/// Describes the missing programs, or returns `None`.
pub(super) fn missing_programs(programs: &[DebianProgram]) -> Option<String> {
    let missing = find_missing(programs);
    if missing.is_empty() {
        return None;
    }
    let names: Vec<_> = missing.iter().map(|program| program.name).collect();
    Some(format!("{} not found: Debian packages {}", names.join(", "), packages_of(&missing).join(", ")))
}

pub(super) fn install_programs(programs: &[DebianProgram]) -> Result<()> {
    install_packages(&packages_of(&find_missing(programs)))
}

/// Installs packages. On systems other than Debian and its derivatives, fails with an error that lists the packages.
pub(super) fn install_packages(packages: &[&str]) -> Result<()> {
    let list = packages.join(" ");
    if !(shell::is_on_path("apt-get") && is_debian(&fs::read_to_string("/etc/os-release").unwrap_or_default())) {
        bail!("cannot install packages on this system; install the equivalents of these Debian packages: {list}");
    }
    if shell::read_output(Command::new("id").arg("-u"))?.trim() != "0" {
        bail!("cannot install packages without root; run as root, or run `apt-get install {list}`");
    }
    finish_interrupted_install()?;
    // apt's package lists may be missing (in a container) or out of date. `apt-get update` is slow, so we run it only
    // after an installation has failed.
    if shell::run(&mut apt_install(packages)).is_err() {
        eprintln!("setup: running apt-get update, then trying again");
        shell::run(apt_get().args(["update", "--quiet"]))?;
        shell::run(&mut apt_install(packages))
            .with_context(|| format!("cannot install {list}; the output of apt-get is above"))?;
    }
    Ok(())
}

/// Builds an `apt-get` command that asks no questions and waits for other apt processes.
pub(super) fn apt_get() -> Command {
    let mut command = Command::new("apt-get");
    command.env("DEBIAN_FRONTEND", "noninteractive").args(["-o", "DPkg::Lock::Timeout=300"]);
    command
}

fn apt_install(packages: &[&str]) -> Command {
    let mut command = apt_get();
    command.args(["install", "--yes", "--quiet", "--no-install-recommends"]).args(packages);
    command
}

/// Finishes an interrupted installation, if there is one. An unfinished installation blocks all new ones.
fn finish_interrupted_install() -> Result<()> {
    let audit = shell::read_output(Command::new("dpkg").arg("--audit"))?;
    if audit.trim().is_empty() {
        return Ok(());
    }
    shell::run(Command::new("dpkg").args(["--configure", "-a"]).env("DEBIAN_FRONTEND", "noninteractive"))
}

fn is_debian(os_release: &str) -> bool {
    let ids = os_release.lines().filter_map(|line| line.strip_prefix("ID=").or_else(|| line.strip_prefix("ID_LIKE=")));
    ids.flat_map(|ids| ids.trim_matches('"').split(' ')).any(|id| id == "debian")
}

/// Returns the name of this machine's Debian release, such as `bookworm`.
pub(super) fn machine_suite() -> Result<String> {
    let os_release = fs::read_to_string("/etc/os-release").context("cannot read /etc/os-release")?;
    let name = os_release.lines().find_map(|line| line.strip_prefix("VERSION_CODENAME="));
    name.map(str::to_owned).context("cannot find VERSION_CODENAME in /etc/os-release; use Debian")
}

fn find_missing(programs: &[DebianProgram]) -> Vec<&DebianProgram> {
    programs.iter().filter(|program| !shell::is_on_path(program.name)).collect()
}

fn packages_of(programs: &[&DebianProgram]) -> Vec<&'static str> {
    let mut packages: Vec<_> = programs.iter().map(|program| program.package).collect();
    packages.dedup();
    packages
}

/// An apt with its own sources, lists and cache, for packages of other Debian releases.
///
/// It only downloads and unpacks packages, so the machine's installed packages stay unchanged. It uses the same Debian
/// mirror as the machine's own apt.
pub(super) struct PrivateApt {
    folder: PathBuf,
    architecture: Architecture,
}

impl PrivateApt {
    /// Prepares apt for these Debian suites, such as `trixie`. apt keeps its state in `.setup/build/apt-PURPOSE`. After
    /// an interruption, the next call for the same purpose reuses the package lists in this folder.
    pub(super) fn new(workspace: &Workspace, purpose: &str, suites: &[&str]) -> Result<Self> {
        Self::for_architecture(workspace, purpose, suites, Architecture::HERE)
    }

    /// Prepares apt like `new`, for the packages of any architecture.
    pub(super) fn for_architecture(
        workspace: &Workspace,
        purpose: &str,
        suites: &[&str],
        architecture: Architecture,
    ) -> Result<Self> {
        if !shell::is_on_path("apt-get") {
            bail!("cannot find apt-get, which downloads packages for {purpose}; use Debian or a derivative");
        }
        let folder = workspace.tools().join("build").join(format!("apt-{purpose}"));
        for part in ["lists/partial", "cache/archives/partial"] {
            fs::create_dir_all(folder.join(part)).with_context(|| format!("cannot create {}", folder.display()))?;
        }
        fs::write(folder.join("sources.list"), sources_list(&machine_sources()?, suites)?)
            .context("cannot write a sources.list")?;
        let apt = Self { folder, architecture };
        // Ignore errors: the mirror may lack one suite and have the others.
        let _ = shell::run(apt.command("apt-get").args(["update", "--quiet"]));
        Ok(apt)
    }

    /// Returns the names of all packages with this prefix.
    pub(super) fn package_names(&self, prefix: &str) -> Result<Vec<String>> {
        let names = shell::read_output(self.command("apt-cache").args(["pkgnames", prefix]))?;
        Ok(names.lines().map(str::to_owned).collect())
    }

    /// Returns the versions of a package as `apt-cache madison` prints them, one on each line.
    pub(super) fn list_versions(&self, package: &str) -> Result<String> {
        shell::read_output(self.command("apt-cache").args(["madison", package]))
    }

    /// Returns the packages of a list with spaces, and all that they need on an empty system.
    pub(super) fn add_dependencies(&self, packages: &str) -> Result<Vec<String>> {
        let simulate = ["-o", "Dir::State::status=/dev/null", "install", "--simulate", "--no-install-recommends"];
        let plan = shell::read_output(self.command("apt-get").args(simulate).args(packages.split_whitespace()))?;
        Ok(plan.lines().filter_map(|line| line.strip_prefix("Inst ")?.split(' ').next()).map(str::to_owned).collect())
    }

    /// Downloads packages (`NAME` or `NAME=VERSION`) and unpacks them into one folder. Returns the folder.
    pub(super) fn unpack(&self, packages: &[String]) -> Result<PathBuf> {
        let unpacked = self.folder.join("unpacked");
        // An interrupted setup may have left other versions of the packages behind.
        remove_leftover(&unpacked)?;
        for old in self.packages()? {
            fs::remove_file(&old).with_context(|| format!("cannot remove {}", old.display()))?;
        }
        shell::run(self.command("apt-get").args(["download", "--quiet"]).args(packages))?;
        let files = self.packages()?;
        for package in packages {
            let prefix = format!("{}_", package.split('=').next().unwrap_or_default());
            let deb = files.iter().find(|path| {
                let name = path.file_name().unwrap_or_default().to_string_lossy();
                name.starts_with(&prefix)
            });
            let deb = deb.with_context(|| format!("apt-get download left no file of {package}"))?;
            shell::read_output(Command::new("dpkg").arg("-x").arg(deb).arg(&unpacked))?;
        }
        Ok(unpacked)
    }

    /// Returns the downloaded packages.
    fn packages(&self) -> Result<Vec<PathBuf>> {
        let files = fs::read_dir(&self.folder).context("cannot read the private apt state")?;
        let is_package = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "deb");
        Ok(files.flatten().map(|file| file.path()).filter(is_package).collect())
    }

    pub(super) fn remove(self) -> Result<()> {
        fs::remove_dir_all(self.folder).context("cannot remove the private apt state")
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        for (key, value) in [
            ("Dir::Etc::sourcelist", "sources.list"),
            ("Dir::Etc::sourceparts", "none"),
            ("Dir::State::lists", "lists"),
            ("Dir::Cache", "cache"),
        ] {
            command.arg("-o").arg(format!("{key}={}", self.folder.join(value).display()));
        }
        // Run apt as root, because its default user `_apt` may have no access to this folder. Load only package lists,
        // because translations and icons would double the download.
        for option in [
            "APT::Sandbox::User=root",
            "Acquire::Languages=none",
            "Acquire::IndexTargets::deb::DEP-11::DefaultEnabled=false",
        ] {
            command.args(["-o", option]);
        }
        for key in ["APT::Architecture", "APT::Architectures"] {
            command.arg("-o").arg(format!("{key}={}", self.architecture.oci_name()));
        }
        command.current_dir(&self.folder);
        command
    }
}

/// Returns a sources.list for `suites` that points to the same Debian archive as this machine's apt.
fn sources_list(machine_config: &str, suites: &[&str]) -> Result<String> {
    let url = find_archive_url(machine_config)
        .context("cannot find a Debian archive in /etc/apt/sources.list or /etc/apt/sources.list.d")?;
    let keys = "/usr/share/keyrings/debian-archive-keyring.gpg";
    Ok(suites.iter().fold(String::new(), |list, suite| format!("{list}deb [signed-by={keys}] {url} {suite} main\n")))
}

/// Finds the URL of Debian's main archive in apt's sources, which may be in the one-line or the deb822 format. Only
/// URLs that end with `/debian` are considered. This excludes the security archive, `/debian-security`.
///
/// The URLs of other vendors can end with `/debian` too, such as `https://download.docker.com/linux/debian`. The path
/// of Debian's own archive is usually just `/debian`, so the URL with the shortest path is chosen.
fn find_archive_url(machine_config: &str) -> Option<&str> {
    let lines = machine_config.lines().filter(|line| {
        let line = line.trim_start();
        line.starts_with("deb ") || line.starts_with("URIs:")
    });
    let addresses = lines.flat_map(str::split_whitespace).filter(|word| word.contains("://"));
    let archives = addresses.filter(|url| url.trim_end_matches('/').ends_with("/debian"));
    archives.min_by_key(|url| url.trim_end_matches('/').matches('/').count())
}

/// Returns the paths of all mirror lists in apt's sources. A mirror list is a file with one URL on each line.
fn find_mirror_lists(machine_config: &str) -> impl Iterator<Item = &str> {
    let lines = machine_config.lines().filter(|line| !line.trim_start().starts_with('#'));
    lines.flat_map(str::split_whitespace).filter_map(|word| word.strip_prefix("mirror+file:"))
}

fn machine_sources() -> Result<String> {
    let mut all = fs::read_to_string("/etc/apt/sources.list").unwrap_or_default();
    let parts = fs::read_dir("/etc/apt/sources.list.d").context("cannot read /etc/apt/sources.list.d")?;
    let mut parts: Vec<_> = parts.flatten().map(|part| part.path()).collect();
    parts.sort();
    for part in parts {
        if part.extension().is_some_and(|end| end == "list" || end == "sources") {
            all.push('\n');
            all.push_str(&fs::read_to_string(&part).with_context(|| format!("cannot read {}", part.display()))?);
        }
    }
    // On cloud images, the sources refer to a file with the URLs of mirrors.
    for list in find_mirror_lists(&all).map(str::to_owned).collect::<Vec<_>>() {
        let mirrors = fs::read_to_string(&list).with_context(|| format!("cannot read {list}"))?;
        for url in mirrors.lines() {
            all.push_str("\nURIs: ");
            all.push_str(url);
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_debian_and_its_derivatives() {
        assert!(is_debian("PRETTY_NAME=\"Debian GNU/Linux 12\"\nID=debian\n"));
        assert!(is_debian("ID=ubuntu\nID_LIKE=debian\n"));
        assert!(is_debian("ID=mint\nID_LIKE=\"ubuntu debian\"\n"));
        assert!(!is_debian("ID=fedora\nNAME=\"not debian\"\n"));
        assert!(!is_debian(""));
    }

    #[test]
    fn names_the_package_of_a_missing_program() {
        let programs = [
            DebianProgram { name: "sh", package: "dash" },
            DebianProgram { name: "no-such-program-anywhere", package: "nowhere" },
        ];
        let description = missing_programs(&programs).unwrap();
        assert_eq!(description, "no-such-program-anywhere not found: Debian packages nowhere");
    }

    #[test]
    fn finds_the_archive_in_both_formats_of_apt() {
        let one_line = "# deb http://old/debian x main\ndeb [arch=amd64] http://here/debian bookworm main\n";
        assert_eq!(find_archive_url(one_line), Some("http://here/debian"));
        let deb822 =
            "Types: deb\nURIs: http://here/debian-security\nSuites: x\n\nTypes: deb\nURIs: http://there/debian/\n";
        assert_eq!(find_archive_url(deb822), Some("http://there/debian/"));
        let with_docker =
            "deb https://download.docker.com/linux/debian bookworm stable\ndeb http://here/debian sid main\n";
        assert_eq!(find_archive_url(with_docker), Some("http://here/debian"));
        assert_eq!(find_archive_url("Types: deb\nURIs: http://node.example/node_20.x\n"), None);
        let cloud_image = "Types: deb\nURIs: mirror+file:///etc/apt/mirrors/debian.list\nSuites: bookworm\n";
        assert_eq!(find_archive_url(cloud_image), None);
        assert_eq!(find_mirror_lists(cloud_image).collect::<Vec<_>>(), ["///etc/apt/mirrors/debian.list"]);
    }
}
