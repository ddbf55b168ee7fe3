//! The compilers for the client on macOS and Windows, and Wine.
//!
//! The build for Windows uses Debian's MinGW. The build for macOS needs no file of Apple's SDK: Zig compiles the C code
//! of `ring` and `zstd`, and Rust's own LLD links the program against *stubs*. A stub is a text file with the path of a
//! library on a Mac, and with the names of its symbols.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::debian::{self, DebianProgram};
use super::{InstallStamp, downloads, move_into_place, quiet_flag};
use crate::shell;
use crate::workspace::{Profile, Workspace};

/// A system on which only the client runs, without the daemon.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ClientTarget {
    Windows,
    MacArm64,
    MacAmd64,
}

const ZIG_VERSION: &str = "0.15.2";

const MINGW: [DebianProgram; 1] =
    [DebianProgram { name: "x86_64-w64-mingw32-gcc", package: "gcc-mingw-w64-x86-64-win32" }];

const ZIP: [DebianProgram; 2] =
    [DebianProgram { name: "zip", package: "zip" }, DebianProgram { name: "unzip", package: "unzip" }];

/// Apple's frameworks, with the symbols that the TLS crates use to read and verify certificates.
///
/// If an update of these crates uses another symbol, the linker fails and prints its name. Add the name here.
pub(crate) const FRAMEWORKS: [(&str, &[&str]); 2] = [
    (
        "CoreFoundation",
        &[
            "_CFArrayCreate",
            "_CFArrayGetCount",
            "_CFArrayGetValueAtIndex",
            "_CFDataCreate",
            "_CFDataGetBytePtr",
            "_CFDataGetLength",
            "_CFDateCreate",
            "_CFDictionaryGetValueIfPresent",
            "_CFEqual",
            "_CFErrorCopyDescription",
            "_CFErrorGetCode",
            "_CFNumberGetValue",
            "_CFRelease",
            "_CFRetain",
            "_CFStringCreateWithBytes",
            "_CFStringCreateWithBytesNoCopy",
            "_CFStringGetBytes",
            "_CFStringGetCStringPtr",
            "_CFStringGetLength",
            "_kCFAbsoluteTimeIntervalSince1970",
            "_kCFAllocatorDefault",
            "_kCFAllocatorNull",
            "_kCFTypeArrayCallBacks",
        ],
    ),
    (
        "Security",
        &[
            "_SecCertificateCopyData",
            "_SecCertificateCopySubjectSummary",
            "_SecCertificateCreateWithData",
            "_SecCopyErrorMessageString",
            "_SecPolicyCreateSSL",
            "_SecTrustCreateWithCertificates",
            "_SecTrustEvaluateWithError",
            "_SecTrustSetAnchorCertificates",
            "_SecTrustSetAnchorCertificatesOnly",
            "_SecTrustSetOCSPResponse",
            "_SecTrustSetVerifyDate",
            "_SecTrustSettingsCopyCertificates",
            "_SecTrustSettingsCopyTrustSettings",
        ],
    ),
];

impl ClientTarget {
    pub(crate) const ALL: [Self; 3] = [Self::Windows, Self::MacArm64, Self::MacAmd64];

    pub(crate) fn rust_target(self) -> &'static str {
        match self {
            Self::Windows => "x86_64-pc-windows-gnu",
            Self::MacArm64 => "aarch64-apple-darwin",
            Self::MacAmd64 => "x86_64-apple-darwin",
        }
    }

    pub(crate) fn program_name(self) -> &'static str {
        if self == Self::Windows { "mesh-tracer.exe" } else { "mesh-tracer" }
    }

    /// Installs the missing compilers for this target, and makes `cargo` build for it.
    pub(crate) fn prepare(self, workspace: &Workspace, profile: Profile, cargo: &mut Command) -> Result<()> {
        let target = self.rust_target();
        if !shell::sysroot()?.join("lib/rustlib").join(target).is_dir() {
            shell::run(Command::new("rustup").args(["target", "add", target]).current_dir(workspace.root()))
                .with_context(|| format!("cannot install Rust's library for {target}"))?;
        }
        cargo.args(["--target", target]);
        let zig_target = match self {
            // Cargo finds MinGW by its name.
            Self::Windows => return ensure_programs(&MINGW),
            Self::MacArm64 => "aarch64-macos.11.0",
            Self::MacAmd64 => "x86_64-macos.11.0",
        };
        ensure_zig(workspace)?;
        let suffix = target.replace('-', "_");
        let optimization = if profile == Profile::Release { "-O2" } else { "-O0" };
        cargo.env("SDKROOT", write_stubs(workspace)?).env("MACOSX_DEPLOYMENT_TARGET", "11.0");
        cargo.env(format!("CARGO_TARGET_{}_LINKER", suffix.to_uppercase()), "rust-lld");
        cargo.env(format!("CC_{suffix}"), "zig cc").env(format!("AR_{suffix}"), "zig ar");
        // The default flags of the crate `cc` name the target in a form that Zig does not accept.
        cargo.env("CRATE_CC_NO_DEFAULTS", "1");
        cargo.env(format!("CFLAGS_{suffix}"), format!("--target={zig_target} {optimization} -g0 -fno-sanitize=all"));
        Ok(())
    }
}

/// Installs Wine, which runs the client for Windows, if it is missing.
pub(crate) fn ensure_wine() -> Result<()> {
    if shell::is_on_path("wine") { Ok(()) } else { debian::install_packages(&["wine", "wine64"]) }
}

/// Installs the programs that pack and unpack the archive for Windows, if they are missing.
pub(crate) fn ensure_zip() -> Result<()> {
    ensure_programs(&ZIP)
}

fn ensure_programs(programs: &[DebianProgram]) -> Result<()> {
    let Some(description) = debian::missing_programs(programs) else { return Ok(()) };
    eprintln!("setup: {description}");
    debian::install_programs(programs)
}

fn ensure_zig(workspace: &Workspace) -> Result<()> {
    let stamp = InstallStamp::new(workspace, "zig", format!("{ZIG_VERSION}\n"));
    let link = workspace.tools().join("bin/zig");
    if stamp.is_current() && link.is_file() {
        return Ok(());
    }
    eprintln!("setup: Zig {ZIG_VERSION}, which compiles C for macOS: PyPI wheel ziglang, 90 MB");
    if !shell::succeeds(Command::new("python3").args(["-m", "pip", "--version"])) {
        debian::install_packages(&["python3", "python3-pip"])?;
    }
    let unpacked = downloads::create_build_folder(workspace, "zig")?;
    let mut pip = Command::new("python3");
    pip.args(["-m", "pip", "install", "--no-deps", "--no-compile", "--only-binary", ":all:"]);
    pip.args(["--root-user-action", "ignore", "--target"]).arg(&unpacked);
    shell::run(pip.arg(format!("ziglang=={ZIG_VERSION}")).args(quiet_flag()))?;
    symlink("../zig/zig", unpacked.join("link")).context("cannot create a link to Zig")?;
    move_into_place(&unpacked.join("ziglang"), &workspace.tools().join("zig"))?;
    move_into_place(&unpacked.join("link"), &link)?;
    fs::remove_dir_all(&unpacked).with_context(|| format!("cannot remove {}", unpacked.display()))?;
    stamp.write()
}

/// Returns the path at which a Mac has this framework's library.
pub(crate) fn framework_path(name: &str) -> String {
    format!("/System/Library/Frameworks/{name}.framework/Versions/A/{name}")
}

/// Writes the stubs into a folder with the layout of Apple's SDK, and returns this folder.
fn write_stubs(workspace: &Workspace) -> Result<PathBuf> {
    let sdk = workspace.tools().join("macos-stubs");
    let system = workspace.tools().join("zig/lib/libc/darwin/libSystem.tbd");
    let system = fs::read_to_string(&system).with_context(|| format!("cannot read {}", system.display()))?;
    // On macOS, libc and libm are other names of libSystem.
    for name in ["System", "c", "m"] {
        write_stub(&sdk.join(format!("usr/lib/lib{name}.tbd")), &system)?;
    }
    // The crate `libc` links libiconv, but the client calls none of its functions.
    write_stub(&sdk.join("usr/lib/libiconv.tbd"), &stub("/usr/lib/libiconv.2.dylib", &[]))?;
    for (name, symbols) in FRAMEWORKS {
        let file = sdk.join(format!("System/Library/Frameworks/{name}.framework/{name}.tbd"));
        write_stub(&file, &stub(&framework_path(name), symbols))?;
    }
    Ok(sdk)
}

fn stub(library: &str, symbols: &[&str]) -> String {
    format!(
        "--- !tapi-tbd
tbd-version: 4
targets: [ x86_64-macos, arm64-macos ]
install-name: '{library}'
exports:
  - targets: [ x86_64-macos, arm64-macos ]
    symbols: [ {} ]
...
",
        symbols.join(", ")
    )
}

fn write_stub(file: &Path, text: &str) -> Result<()> {
    let folder = file.parent().context("the stub's path has no folder")?;
    fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
    fs::write(file, text).with_context(|| format!("cannot write {}", file.display()))
}
