//! The parts of the setup for Rust: the source of the standard library, bpf-linker, cargo-deny, cargo-auditable,
//! cargo-fuzz, and a compiler for arm64.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use super::debian::{self, DebianProgram, PrivateApt};
use super::downloads::{self, Download};
use super::{InstallStamp, cargo_install, move_into_place, remove_leftover};
use crate::shell::{self, sysroot};
use crate::workspace::Workspace;

/// The Debian suites that may have `rust-src` for the Rust version in `rust-toolchain.toml`. The Rust of Debian's
/// stable release is too old.
const RUST_SRC_SUITES: [&str; 3] = ["trixie-backports", "forky", "sid"];

pub(super) fn missing_rust_src() -> Option<String> {
    let is_installed = sysroot().is_ok_and(|sysroot| library_folder(&sysroot).join("core/src/lib.rs").is_file());
    (!is_installed).then(|| "rust-src, the standard library's source for the eBPF target".to_owned())
}

/// Installs rust-src with rustup. If that fails, uses Debian's `rust-src` package for the same compiler version.
pub(super) fn install_rust_src(workspace: &Workspace) -> Result<()> {
    if shell::run(Command::new("rustup").args(["component", "add", "rust-src"]).current_dir(workspace.root())).is_ok() {
        return Ok(());
    }
    eprintln!("setup: rustup cannot install rust-src; using Debian's package of the same compiler");
    install_from_debian(workspace)
}

fn library_folder(sysroot: &Path) -> PathBuf {
    sysroot.join("lib/rustlib/src/rust/library")
}

fn install_from_debian(workspace: &Workspace) -> Result<()> {
    let rustc = pinned_rustc_version()?;
    if !shell::is_on_path("apt-get") {
        bail!(
            "cannot find apt-get; copy the library/ folder of Rust {rustc}'s source to {}",
            library_folder(&sysroot()?).display()
        );
    }
    let apt = PrivateApt::new(workspace, "rust-src", &RUST_SRC_SUITES)?;
    let version = pick_version(&apt.list_versions("rust-src")?, &rustc)
        .map(str::to_owned)
        .with_context(|| format!("no Debian suite of {} has rust-src {rustc}", RUST_SRC_SUITES.join(", ")))?;
    let unpacked = apt.unpack(&[format!("rust-src={version}")])?;
    let source = unpacked.join(format!("usr/src/rustc-{rustc}/library"));
    if !source.join("core/src/lib.rs").is_file() {
        bail!("Debian's rust-src {version} has no {}", source.display());
    }
    let target = library_folder(&sysroot()?);
    // Copy the source folder instead of creating a symlink to it, because `apt.remove` below deletes the unpacked
    // package.
    let folder = target.parent().context("the library's path has no folder")?;
    fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
    let copy = folder.join("library.new");
    remove_leftover(&copy)?;
    shell::read_output(Command::new("cp").arg("-r").arg(&source).arg(&copy))?;
    move_into_place(&copy, &target)?;
    apt.remove()
}

fn pinned_rustc_version() -> Result<String> {
    let output = shell::read_output(Command::new("rustc").arg("--version"))?;
    output
        .split(' ')
        .nth(1)
        .map(str::to_owned)
        .with_context(|| format!("`rustc --version` prints no version: {output:?}"))
}

/// Returns the newest Debian version of `rust-src` for exactly this compiler, such as `1.95.0+dfsg1-2` for `1.95.0`.
/// `madison` is the output of `apt-cache madison`, which lists the newest version first.
fn pick_version<'t>(madison: &'t str, compiler_version: &str) -> Option<&'t str> {
    let versions = madison.lines().filter_map(|line| line.split('|').nth(1)).map(str::trim);
    versions.into_iter().find(|version| {
        let rest = version.strip_prefix(compiler_version);
        rest.is_some_and(|rest| rest.starts_with(['+', '-', '~']))
    })
}

const BPF_LINKER_VERSION: &str = "0.13.0";
/// The feature of bpf-linker that selects the LLVM of the pinned toolchain (rustc 1.100 contains LLVM 23).
const LLVM_FEATURE: &str = "llvm-23";

pub(super) fn missing_bpf_linker(workspace: &Workspace) -> Option<String> {
    let linker = workspace.tools().join("bin/bpf-linker");
    // Start the linker instead of only looking for the file. The linker loads the LLVM library of the Rust toolchain,
    // and cannot start if that library is gone.
    let is_installed = bpf_linker_stamp(workspace).is_ok_and(|stamp| stamp.is_current())
        && shell::succeeds(Command::new(linker).arg("--version"));
    (!is_installed).then(|| {
        format!("bpf-linker {BPF_LINKER_VERSION}, which links the probes: built from crates.io, 1 to 2 minutes")
    })
}

/// Builds bpf-linker with the LLVM of the Rust toolchain, so that no other LLVM is needed.
pub(super) fn install_bpf_linker(workspace: &Workspace) -> Result<()> {
    let sysroot = sysroot()?;
    let llvm = create_llvm_prefix(workspace, &sysroot)?;
    cargo_install(workspace, "bpf-linker", BPF_LINKER_VERSION, |cargo| {
        cargo.args(["--no-default-features", "--features", LLVM_FEATURE]);
        cargo.env("LLVM_PREFIX", &llvm);
        cargo.env("RUSTFLAGS", format!("-C link-arg=-Wl,-rpath,{}/lib", sysroot.display()));
    })?;
    bpf_linker_stamp(workspace)?.write()
}

/// Creates a folder that llvm-sys, a dependency of bpf-linker, accepts as an LLVM installation. In this folder,
/// `lib/libLLVM.so` is a link to the LLVM library of the Rust toolchain.
fn create_llvm_prefix(workspace: &Workspace, sysroot: &Path) -> Result<PathBuf> {
    let library = llvm_library(sysroot)?;
    let prefix = workspace.tools().join("llvm");
    let link = prefix.join("lib/libLLVM.so");
    fs::create_dir_all(prefix.join("lib")).with_context(|| format!("cannot create {}", prefix.display()))?;
    if link.is_symlink() {
        fs::remove_file(&link).with_context(|| format!("cannot replace {}", link.display()))?;
    }
    symlink(&library, &link).with_context(|| format!("cannot link {} to {}", link.display(), library.display()))?;
    Ok(prefix)
}

fn llvm_library(sysroot: &Path) -> Result<PathBuf> {
    let lib = sysroot.join("lib");
    let entries = fs::read_dir(&lib).with_context(|| format!("cannot read {}", lib.display()))?;
    let found = entries.flatten().map(|entry| entry.path()).find(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with("libLLVM.so.") && name.contains("-rust-")
    });
    found.with_context(|| {
        format!("no libLLVM.so.*-rust-* in {}: bpf-linker needs a toolchain that rustup installed", lib.display())
    })
}

/// Returns the stamp of bpf-linker: the file that records the inputs from which the linker was built. These inputs
/// include the path of the toolchain's LLVM library, because the linker loads the library from this path and must be
/// rebuilt if the path changes.
fn bpf_linker_stamp(workspace: &Workspace) -> Result<InstallStamp> {
    Ok(InstallStamp::new(
        workspace,
        "bpf-linker",
        format!("{BPF_LINKER_VERSION} {LLVM_FEATURE} {}\n", llvm_library(&sysroot()?)?.display()),
    ))
}

const CARGO_DENY_VERSION: &str = "0.19.0";
const CARGO_DENY_PACKAGE: Download = Download {
    url: "https://conda.anaconda.org/conda-forge/linux-64/cargo-deny-0.19.0-hb17b654_0.conda",
    sha256: "2fde7b941f0dbffabd1bbf73bd28bc7f68b122b3aa096fb8da26feca76000ce8",
};

pub(super) fn missing_cargo_deny(workspace: &Workspace) -> Option<String> {
    let program = workspace.tools().join("bin/cargo-deny");
    let is_installed = shell::read_output(Command::new(program).arg("--version"))
        .is_ok_and(|output| output.contains(CARGO_DENY_VERSION));
    (!is_installed).then(|| format!("cargo-deny {CARGO_DENY_VERSION}, which checks the dependencies"))
}

pub(super) fn install_cargo_deny(workspace: &Workspace) -> Result<()> {
    if !downloads::HAS_CONDA_PACKAGES {
        return cargo_install(workspace, "cargo-deny", CARGO_DENY_VERSION, |cargo| {
            cargo.arg("--no-default-features");
        });
    }
    let build_folder = downloads::create_build_folder(workspace, "cargo-deny")?;
    downloads::unpack_conda(&[CARGO_DENY_PACKAGE], &build_folder)?;
    move_into_place(&build_folder.join("bin/cargo-deny"), &workspace.tools().join("bin/cargo-deny"))?;
    fs::remove_dir_all(&build_folder).with_context(|| format!("cannot remove {}", build_folder.display()))
}

const CARGO_AUDITABLE_VERSION: &str = "0.7.8";

pub(super) fn missing_cargo_auditable(workspace: &Workspace) -> Option<String> {
    let is_installed =
        cargo_auditable_stamp(workspace).is_current() && workspace.tools().join("bin").join(CARGO_AUDITABLE).is_file();
    (!is_installed).then(|| {
        format!(
            "{CARGO_AUDITABLE} {CARGO_AUDITABLE_VERSION}, which adds the list of crates to a program: built from \
             crates.io, 1 minute"
        )
    })
}

pub(super) fn install_cargo_auditable(workspace: &Workspace) -> Result<()> {
    cargo_install(workspace, CARGO_AUDITABLE, CARGO_AUDITABLE_VERSION, |_| {})?;
    cargo_auditable_stamp(workspace).write()
}

fn cargo_auditable_stamp(workspace: &Workspace) -> InstallStamp {
    InstallStamp::new(workspace, CARGO_AUDITABLE, format!("{CARGO_AUDITABLE_VERSION}\n"))
}

const CARGO_AUDITABLE: &str = "cargo-auditable";

const CARGO_FUZZ_VERSION: &str = "0.13.2";

pub(super) fn missing_cargo_fuzz(workspace: &Workspace) -> Option<String> {
    let program = workspace.tools().join("bin/cargo-fuzz");
    let is_installed = shell::read_output(Command::new(program).arg("--version"))
        .is_ok_and(|output| output.contains(CARGO_FUZZ_VERSION));
    (!is_installed).then(|| {
        format!("cargo-fuzz {CARGO_FUZZ_VERSION}, which runs the fuzz targets: built from crates.io, 1 minute")
    })
}

pub(super) fn install_cargo_fuzz(workspace: &Workspace) -> Result<()> {
    cargo_install(workspace, "cargo-fuzz", CARGO_FUZZ_VERSION, |cargo| {
        cargo.env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "1");
    })
}

const ARM64_TARGET: &str = "aarch64-unknown-linux-gnu";
const ARM64_COMPILER: [DebianProgram; 1] =
    [DebianProgram { name: "aarch64-linux-gnu-gcc", package: "gcc-aarch64-linux-gnu" }];

pub(super) fn missing_cross_compiler() -> Option<String> {
    let is_installed = sysroot().is_ok_and(|sysroot| sysroot.join("lib/rustlib").join(ARM64_TARGET).is_dir());
    debian::missing_programs(&ARM64_COMPILER)
        .or_else(|| (!is_installed).then(|| format!("Rust's library for {ARM64_TARGET}: 30 MB")))
}

/// Installs Rust's standard library for arm64, and a C compiler with its libraries.
pub(super) fn install_cross_compiler(workspace: &Workspace) -> Result<()> {
    if debian::missing_programs(&ARM64_COMPILER).is_some() {
        debian::install_packages(&["gcc-aarch64-linux-gnu", "libc6-dev-arm64-cross"])?;
    }
    shell::run(Command::new("rustup").args(["target", "add", ARM64_TARGET]).current_dir(workspace.root()))
        .with_context(|| format!("cannot install Rust's library for {ARM64_TARGET}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn picks_only_the_same_compiler_version() {
        let madison = " rust-src | 1.96.0+dfsg1-1~bpo13+1 | http://here/debian trixie-backports/main\n \
                        rust-src | 1.95.0+dfsg1-2~bpo13+1 | http://here/debian trixie-backports/main\n \
                        rust-src | 1.95.0+dfsg1-1~bpo13+1 | http://here/debian trixie-backports/main\n";
        assert_eq!(pick_version(madison, "1.95.0"), Some("1.95.0+dfsg1-2~bpo13+1"));
        assert_eq!(pick_version(madison, "1.9"), None);
        assert_eq!(pick_version(madison, "1.94.1"), None);
    }
}
