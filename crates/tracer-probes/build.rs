//! Compiles `tracer-ebpf` and copies the object file into OUT_DIR. `src/loader.rs` embeds that file.
//!
//! This script calls cargo directly, instead of using the usual helper crate aya-build. That crate would work only if
//! `tracer-ebpf` belonged to this workspace. But `tracer-ebpf` is a workspace of its own, because it needs a `core`
//! that is built from source, and cargo cannot set that for a single member of a workspace. Another drawback of
//! aya-build is that it turns every line of cargo's progress output into a warning.

#![expect(clippy::disallowed_methods, reason = "a build script's only input is its environment")]

use std::error::Error;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

const SETUP: &str = "run `cargo xtask setup`, which installs it";

fn main() -> Result<(), Box<dyn Error>> {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).parent().ok_or("the crate has no parent directory")?;
    let ebpf = workspace.join("tracer-ebpf");
    for input in ["tracer-ebpf/src", "tracer-ebpf/Cargo.toml", "tracer-ebpf/Cargo.lock", "tracer-common"] {
        println!("cargo:rerun-if-changed={}", workspace.join(input).display());
    }
    println!("cargo:rerun-if-changed=build.rs");

    let out = PathBuf::from(env::var_os("OUT_DIR").ok_or("OUT_DIR is not set: build with cargo")?);
    let target = match env::var("CARGO_CFG_TARGET_ENDIAN")?.as_str() {
        "big" => "bpfeb-unknown-none",
        _ => "bpfel-unknown-none",
    };
    let path = search_path(workspace)?;
    if !env::split_paths(&path).any(|directory| directory.join("bpf-linker").is_file()) {
        return Err(format!("bpf-linker is neither on PATH nor in .setup/bin: {SETUP}").into());
    }
    let sysroot = sysroot(&ebpf)?;
    if !sysroot.join("lib/rustlib/src/rust/library/core/src/lib.rs").is_file() {
        return Err(format!("the component rust-src is missing in {}: {SETUP}", sysroot.display()).into());
    }

    let directory = out.join("ebpf");
    let mut flags = vec![
        "-Cdebuginfo=2".to_owned(),
        "-Clink-arg=--btf".to_owned(),
        // Version 3 of the BPF instruction set has compare-and-swap, which `tracer-ebpf/src/live_sockets.rs` needs for
        // its array of sockets.
        "-Ctarget-cpu=v3".to_owned(),
        format!("--cfg=bpf_target_arch=\"{}\"", env::var("CARGO_CFG_TARGET_ARCH")?),
    ];
    // `cargo xtask image` sets flags that replace this machine's paths. The eBPF programs need these flags too.
    let outer_flags = env::var("CARGO_ENCODED_RUSTFLAGS").unwrap_or_default();
    flags.extend(outer_flags.split('\x1f').filter(|flag| flag.starts_with("--remap-path-prefix=")).map(str::to_owned));
    let mut cargo = toolchain_command("cargo", &ebpf);
    // Variables such as CARGO_PROFILE_RELEASE_OPT_LEVEL would override the profile in `tracer-ebpf/Cargo.toml`. The
    // kernel's eBPF verifier accepts the probes only if they are built with that profile.
    for (name, _) in env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("CARGO_PROFILE_")) {
        cargo.env_remove(name);
    }
    let status = cargo
        .args(["build", "--quiet", "--locked", "--release", "--target", target, "-Zbuild-std=core", "--target-dir"])
        .arg(&directory)
        .env("PATH", path)
        // There is no prebuilt `core` for this target. A stable compiler builds it from source only with this variable.
        .env("RUSTC_BOOTSTRAP", "1")
        .env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"))
        // These variables are meant for the build of this workspace, and must not affect the build of `tracer-ebpf`.
        .env_remove("RUSTC")
        .env_remove("CARGO_ENCODED_RUSTDOCFLAGS")
        .env_remove("RUSTC_WORKSPACE_WRAPPER")
        .env_remove("RUSTFLAGS")
        .env_remove("CARGO_TARGET_DIR")
        .status()?;
    if !status.success() {
        return Err(format!("cannot build tracer-ebpf ({status}): see the errors above").into());
    }
    fs::copy(directory.join(target).join("release/tracer-ebpf"), out.join("tracer-ebpf.o"))?;
    Ok(())
}

/// Returns PATH, extended by the folder in which `cargo xtask setup` installs missing tools.
fn search_path(workspace: &Path) -> Result<OsString, Box<dyn Error>> {
    let path = env::var_os("PATH").unwrap_or_default();
    Ok(env::join_paths(env::split_paths(&path).chain([workspace.join(".setup/bin")]))?)
}

/// Returns the sysroot of the pinned toolchain.
fn sysroot(ebpf: &Path) -> Result<PathBuf, Box<dyn Error>> {
    let output = toolchain_command("rustc", ebpf).args(["--print", "sysroot"]).output()?;
    Ok(PathBuf::from(String::from_utf8(output.stdout)?.trim()))
}

/// Returns a command that runs `program` from the toolchain in rust-toolchain.toml. bpf-linker works only with the LLVM
/// of this toolchain. RUSTUP_TOOLCHAIN is removed, because it may select another toolchain, such as a nightly for
/// fuzzing.
fn toolchain_command(program: &str, ebpf: &Path) -> Command {
    let mut command = Command::new(program);
    command.current_dir(ebpf).env_remove("RUSTUP_TOOLCHAIN");
    command
}
