//! Debian's kernels for the virtual machines: the small `cloud` flavour, unpacked to `.setup/kernels/RELEASE`, or
//! to `.setup/arm64/kernels/RELEASE`.
//!
//! Each kernel is downloaded only once, so that the tests of a checkout always use the same kernels. To get the newest
//! kernel of a series, delete the folder of the installed one.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

use super::debian::PrivateApt;
use super::{move_into_place, remove_leftover};
use crate::architecture::Architecture;
use crate::workspace::Workspace;

/// A series of Linux kernels that the tests use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum KernelSeries {
    /// Older than the oldest supported kernel. mesh-tracer must refuse it with a clear message.
    V5_10,
    /// The oldest supported series.
    V6_1,
    V6_12,
    /// The newest series in Debian.
    V7,
}

impl KernelSeries {
    /// The supported series, from the oldest to the newest.
    pub(crate) const SUPPORTED: [KernelSeries; 3] = [KernelSeries::V6_1, KernelSeries::V6_12, KernelSeries::V7];

    pub(crate) fn parse(name: &str) -> Option<Self> {
        [Self::V5_10].into_iter().chain(Self::SUPPORTED).find(|series| series.name() == name)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            KernelSeries::V5_10 => "5.10",
            KernelSeries::V6_1 => "6.1",
            KernelSeries::V6_12 => "6.12",
            KernelSeries::V7 => "7.x",
        }
    }

    /// Returns the installed kernel of this series, or the newest if there are several.
    pub(crate) fn installed_kernel(self, workspace: &Workspace, architecture: Architecture) -> Option<KernelPackage> {
        let installed = KernelPackage::list_in(&kernels_folder(workspace, architecture)).into_iter();
        installed
            .filter(|installed| self.has(&installed.release))
            .max_by_key(|installed| KernelPackage::version_numbers(&installed.release))
    }

    fn has(self, release: &str) -> bool {
        let prefix: &[u32] = match self {
            KernelSeries::V5_10 => &[5, 10],
            KernelSeries::V6_1 => &[6, 1],
            KernelSeries::V6_12 => &[6, 12],
            KernelSeries::V7 => &[7],
        };
        KernelPackage::version_numbers(release).starts_with(prefix)
    }

    /// Returns the Debian suites that contain the series.
    fn suites(self) -> &'static [&'static str] {
        match self {
            KernelSeries::V5_10 => &["bullseye"],
            KernelSeries::V6_1 => &["bookworm"],
            KernelSeries::V6_12 => &["trixie"],
            KernelSeries::V7 => &["trixie-backports", "forky", "sid"],
        }
    }
}

pub(super) fn missing(workspace: &Workspace, series: KernelSeries, architecture: Architecture) -> Option<String> {
    let name = format!("{} for {}", series.name(), architecture.oci_name());
    series
        .installed_kernel(workspace, architecture)
        .is_none()
        .then(|| format!("Linux {name}, in a virtual machine: Debian's cloud kernel, 20 to 40 MB"))
}

pub(super) fn install(workspace: &Workspace, series: KernelSeries, architecture: Architecture) -> Result<()> {
    if std::env::consts::ARCH != "x86_64" {
        bail!("virtual machines need an x86_64 machine");
    }
    let suites = series.suites();
    let apt = PrivateApt::for_architecture(workspace, &format!("kernel-{}", series.name()), suites, architecture)?;
    let names = apt.package_names("linux-")?;
    let release = newest_release(&names, series, architecture)
        .with_context(|| format!("no Linux {} in Debian's {}", series.name(), suites.join(", ")))?;
    eprintln!("setup: the newest {} of Debian's {} is {release}", series.name(), suites.join(", "));
    let packages = packages_of(&names, release);
    let unpacked = apt.unpack(&packages)?;
    let kernel_folder = unpacked.with_extension("arranged");
    remove_leftover(&kernel_folder)?;
    KernelPackage::collect(&unpacked, &kernel_folder)?;
    move_into_place(&kernel_folder, &kernels_folder(workspace, architecture).join(release))?;
    apt.remove()
}

fn kernels_folder(workspace: &Workspace, architecture: Architecture) -> PathBuf {
    workspace.tools().join(match architecture {
        Architecture::Amd64 => "kernels",
        Architecture::Arm64 => "arm64/kernels",
    })
}

/// Returns the newest kernel release of a series, such as `6.1.0-50-cloud-amd64`. `names` contains package names.
fn newest_release(names: &[String], series: KernelSeries, architecture: Architecture) -> Option<&str> {
    let releases = names.iter().filter_map(|name| name.strip_prefix("linux-image-"));
    let flavour = format!("-cloud-{}", architecture.oci_name());
    let ours = releases.filter(|release| release.ends_with(&flavour) && series.has(release));
    ours.max_by_key(|release| KernelPackage::version_numbers(release))
}

/// Returns the packages of a kernel. Most kernels have only `linux-image-RELEASE`. Some newer ones also have
/// `linux-binary-RELEASE` and `linux-modules-RELEASE`.
fn packages_of(names: &[String], release: &str) -> Vec<String> {
    let parts = ["image", "binary", "modules"].map(|part| format!("linux-{part}-{release}"));
    parts.into_iter().filter(|part| names.contains(part)).collect()
}

/// A kernel, stored as a folder that contains `vmlinuz` (the kernel image) and `modules/`.
///
/// This layout is the same for all kernels, although their Debian packages differ. Older packages put the image in
/// /boot. Newer packages put it beside the modules, and compress the modules. Some kernels consist of several packages.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct KernelPackage {
    /// The release that `uname -r` prints, such as 6.1.0-50-cloud-amd64.
    pub(crate) release: String,
    pub(crate) folder: PathBuf,
}

impl KernelPackage {
    pub(crate) fn image(&self) -> PathBuf {
        self.folder.join("vmlinuz")
    }

    pub(crate) fn modules(&self) -> PathBuf {
        self.folder.join("modules")
    }

    /// Moves the image and the modules from the unpacked packages of one kernel to `target`.
    pub(crate) fn collect(unpacked: &Path, target: &Path) -> Result<Self> {
        let module_trees = ["usr/lib/modules", "lib/modules"].map(|path| unpacked.join(path));
        let folders = module_trees.iter().filter_map(|tree| fs::read_dir(tree).ok()).flatten().flatten();
        let mut modules: Vec<_> =
            folders.map(|entry| entry.path()).filter(|path| path.join("kernel").is_dir()).collect();
        let (Some(modules), None) = (modules.pop(), modules.pop()) else {
            bail!("expected the modules of exactly one kernel in {}", unpacked.display());
        };
        let release = modules.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let candidates = [unpacked.join("boot").join(format!("vmlinuz-{release}")), modules.join("vmlinuz")];
        let image = candidates.iter().find(|image| image.is_file());
        let image = image.with_context(|| format!("no vmlinuz of {release} in {}", unpacked.display()))?;
        let kernel = Self { release, folder: target.to_path_buf() };
        fs::create_dir_all(target).with_context(|| format!("cannot create {}", target.display()))?;
        for (from, to) in [(image, kernel.image()), (&modules.join("kernel"), kernel.modules())] {
            fs::rename(from, &to).with_context(|| format!("cannot move {} to {}", from.display(), to.display()))?;
        }
        Ok(kernel)
    }

    /// Returns the kernels in a folder. Each has a subfolder named after its release.
    pub(crate) fn list_in(folder: &Path) -> Vec<Self> {
        let entries = fs::read_dir(folder).into_iter().flatten().flatten();
        let kernels = entries
            .map(|entry| Self { release: entry.file_name().to_string_lossy().into_owned(), folder: entry.path() });
        kernels.filter(|kernel| kernel.image().is_file()).collect()
    }

    /// Returns all numbers in a release, so that releases can be compared. For example, `6.12.90+deb12.1` gives
    /// `[6, 12, 90, 12, 1]`, which sorts after the `[6, 12, 90, 12]` of `6.12.90+deb12`.
    pub(crate) fn version_numbers(release: &str) -> Vec<u32> {
        let digit_groups = release
            .trim_end_matches("amd64")
            .trim_end_matches("arm64")
            .split(|c: char| !c.is_ascii_digit())
            .filter(|group| !group.is_empty());
        digit_groups.map_while(|group| group.parse().ok()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names() -> Vec<String> {
        let names = [
            "linux-image-6.1.0-47-cloud-amd64",
            "linux-image-6.1.0-50-cloud-amd64",
            "linux-image-6.1.0-51-amd64",
            "linux-image-6.1.0-51-cloud-arm64",
            "linux-image-6.1.0-52-cloud-amd64-unsigned",
            "linux-image-6.12.9+deb13-cloud-amd64",
            "linux-image-7.2.13+deb14-cloud-amd64",
            "linux-image-7.3.4+deb13-cloud-amd64",
            "linux-binary-7.3.4+deb13-cloud-amd64",
            "linux-modules-7.3.4+deb13-cloud-amd64",
            "linux-image-cloud-amd64",
        ];
        names.map(str::to_owned).to_vec()
    }

    #[test]
    fn takes_the_newest_kernel_of_a_series() {
        let names = names();
        assert_eq!(newest_release(&names, KernelSeries::V6_1, Architecture::Amd64), Some("6.1.0-50-cloud-amd64"));
        assert_eq!(newest_release(&names, KernelSeries::V6_12, Architecture::Amd64), Some("6.12.9+deb13-cloud-amd64"));
        assert_eq!(newest_release(&names, KernelSeries::V7, Architecture::Amd64), Some("7.3.4+deb13-cloud-amd64"));
        assert_eq!(newest_release(&names, KernelSeries::V5_10, Architecture::Amd64), None);
        assert_eq!(newest_release(&names, KernelSeries::V6_1, Architecture::Arm64), Some("6.1.0-51-cloud-arm64"));
    }

    #[test]
    fn finds_all_packages_of_a_kernel() {
        let names = names();
        assert_eq!(packages_of(&names, "6.1.0-50-cloud-amd64"), ["linux-image-6.1.0-50-cloud-amd64"]);
        let three = ["image", "binary", "modules"].map(|part| format!("linux-{part}-7.3.4+deb13-cloud-amd64"));
        assert_eq!(packages_of(&names, "7.3.4+deb13-cloud-amd64"), three);
    }

    #[test]
    fn newer_releases_have_higher_version_numbers() {
        let ordered = [
            "6.1.0-47-cloud-amd64",
            "6.1.0-50-cloud-amd64",
            "6.12.90+deb12-cloud-amd64",
            "6.12.90+deb12.1-cloud-amd64",
            "6.12.117+deb13-cloud-amd64",
            "7.2.13+deb14-cloud-amd64",
            "7.3.4+deb13-cloud-amd64",
        ];
        assert!(ordered.is_sorted_by(|a, b| KernelPackage::version_numbers(a) < KernelPackage::version_numbers(b)));
    }
}
