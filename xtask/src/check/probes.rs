//! Compiles `tracer-ebpf` into the object file that `tracer-probes` embeds, and checks that this file is current.
//!
//! The object file is in the repository, so that a stable Rust is enough to build mesh-tracer. One file serves amd64 and
//! arm64, because the probes read no registers, and get the layout of kernel structures when they are loaded.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::setup::{self, Part};
use crate::shell;
use crate::workspace::{EBPF_TARGET, Workspace, ebpf_cargo};

const OBJECT: &str = "crates/tracer-probes/object/tracer-ebpf.o";
/// Lists the toolchain, the flags, and the hashes of the sources and of the object file.
const RECORD: &str = "crates/tracer-probes/object/inputs.txt";

const WRAPPER: &str = "tracer-ebpf/reproducible-rustc.sh";
const SOURCES: [&str; 6] = [
    "crates/tracer-common/Cargo.toml",
    "crates/tracer-common/src",
    "tracer-ebpf/Cargo.lock",
    "tracer-ebpf/Cargo.toml",
    "tracer-ebpf/src",
    WRAPPER,
];

/// Version 3 of the BPF instruction set has compare-and-swap, which `tracer-ebpf/src/live_sockets.rs` needs for its
/// array of sockets. Without `--disable-expand-memcpy-in-order`, the linker turns each copy or clearing of a few words into
/// a call that handles single bytes.
const RUSTC_FLAGS: [&str; 4] =
    ["-Cdebuginfo=2", "-Clink-arg=--btf", "-Clink-arg=--disable-expand-memcpy-in-order", "-Ctarget-cpu=v3"];
/// Removes DWARF, and keeps the sections `.BTF` and `.BTF.ext`, which the kernel needs.
const STRIP_FLAG: &str = "--strip-debug";
/// The values of aya's `bpf_target_arch`. The object file is built for the first, and the others must give the same code.
const ARCHITECTURES: [&str; 2] = ["x86_64", "aarch64"];
/// BTF is left out when architectures are compared, because it names a source file of aya in a folder such as `x86_64`.
const WITHOUT_BTF: [&str; 2] = ["--remove-section=.BTF", "--remove-section=.BTF.ext"];

/// Compiles the object file again if its inputs have changed. Installs the tools for this if they are missing.
pub(crate) fn write_object(workspace: &Workspace) -> Result<()> {
    if check_record(workspace).is_ok() {
        return Ok(());
    }
    setup::ensure(workspace, &Part::BUILD)?;
    let object = strip(&build(workspace, ARCHITECTURES[0])?, &[])?;
    fs::write(workspace.root().join(OBJECT), object).with_context(|| format!("cannot write {OBJECT}"))?;
    fs::write(workspace.root().join(RECORD), describe(workspace)?).with_context(|| format!("cannot write {RECORD}"))
}

/// Checks that neither the object file nor its inputs have changed since it was compiled. Compiles nothing.
pub(super) fn check_record(workspace: &Workspace) -> Result<()> {
    let recorded = fs::read_to_string(workspace.root().join(RECORD)).unwrap_or_default();
    let is_current = workspace.root().join(OBJECT).is_file() && recorded == describe(workspace)?;
    ensure!(is_current, "{OBJECT} does not match its sources; run `cargo xtask generate`");
    Ok(())
}

/// Checks that the sources compile to the bytes of the object file, and to the same code for every architecture. Also
/// runs clippy on them. Installs the tools for this if they are missing.
pub(crate) fn check_rebuild(workspace: &Workspace) -> Result<()> {
    check_record(workspace)?;
    setup::ensure(workspace, &Part::BUILD)?;
    let shipped = fs::read(workspace.root().join(OBJECT)).with_context(|| format!("cannot read {OBJECT}"))?;
    let [first, others @ ..] = ARCHITECTURES;
    let built = build(workspace, first)?;
    ensure!(
        strip(&built, &[])? == shipped,
        "the sources compile to other bytes than {OBJECT}; delete that file and run `cargo xtask generate`"
    );
    for other in others {
        ensure!(
            strip(&build(workspace, other)?, &WITHOUT_BTF)? == strip(&built, &WITHOUT_BTF)?,
            "the probes for {other} differ from those for {first}, but one object file must serve both"
        );
    }
    let mut clippy = ebpf_cargo(workspace, "clippy");
    shell::run(clippy.args(["--quiet", "--locked"]).args(EBPF_TARGET).args(["--", "--deny", "warnings"]))
}

/// Returns the text of `RECORD` for the files as they are now.
fn describe(workspace: &Workspace) -> Result<String> {
    let toolchain = fs::read_to_string(workspace.root().join("rust-toolchain.toml"))?;
    let channel = toolchain.lines().find_map(|line| line.strip_prefix("channel = "));
    let channel = channel.context("rust-toolchain.toml names no channel")?.trim_matches('"');
    let mut files = Vec::new();
    let mut open = SOURCES.map(PathBuf::from).to_vec();
    while let Some(path) = open.pop() {
        match fs::read_dir(workspace.root().join(&path)) {
            Ok(entries) => {
                // Skip the backups of editors.
                let is_source = |path: &PathBuf| {
                    path.extension().is_some_and(|end| end == "rs") || workspace.root().join(path).is_dir()
                };
                open.extend(entries.flatten().map(|entry| path.join(entry.file_name())).filter(is_source));
            }
            Err(_) => files.push(path),
        }
    }
    files.sort();
    let hashes = shell::read_output(Command::new("sha256sum").args(files).arg(OBJECT).current_dir(workspace.root()))?;
    Ok(format!(
        "# Generated by `cargo xtask generate`: what tracer-ebpf.o was compiled from.\n\
         toolchain: {channel}\nflags: {} {} {STRIP_FLAG}\n{hashes}",
        EBPF_TARGET.join(" "),
        RUSTC_FLAGS.join(" "),
    ))
}

/// Compiles the probes and returns the path of the result, which still has DWARF.
fn build(workspace: &Workspace, architecture: &str) -> Result<PathBuf> {
    let wrapper = workspace.root().join(WRAPPER);
    // Cargo does not notice a change of the wrapper, so each version of the wrapper gets its own folder.
    let version = shell::read_output(Command::new("sha256sum").arg(WRAPPER).current_dir(workspace.root()))?;
    let folder = workspace.target_folder()?.join(format!("probes/{architecture}-{version:.8}"));
    let flags = format!("{}\x1f--cfg=bpf_target_arch=\"{architecture}\"", RUSTC_FLAGS.join("\x1f"));
    let mut cargo = ebpf_cargo(workspace, "build");
    cargo.args(["--quiet", "--locked", "--release"]).args(EBPF_TARGET).arg("--target-dir").arg(&folder);
    cargo.env("CARGO_ENCODED_RUSTFLAGS", flags).env("RUSTC_WRAPPER", wrapper).env("CARGO_INCREMENTAL", "0");
    // bpf-linker works only with the toolchain in rust-toolchain.toml.
    cargo.env_remove("RUSTUP_TOOLCHAIN").env_remove("RUSTC").env_remove("RUSTC_WORKSPACE_WRAPPER");
    // The kernel's verifier accepts the probes only if they are built with the profile in `tracer-ebpf/Cargo.toml`.
    #[expect(clippy::disallowed_methods, reason = "the variables are only kept away from cargo")]
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("CARGO_PROFILE_")) {
        cargo.env_remove(name);
    }
    shell::run(&mut cargo)?;
    Ok(folder.join("bpfel-unknown-none/release/tracer-ebpf"))
}

/// Returns the bytes of `object` without DWARF. `flags` are further flags for the toolchain's objcopy.
fn strip(object: &Path, flags: &[&str]) -> Result<Vec<u8>> {
    let libraries = shell::read_output(Command::new("rustc").args(["--print", "target-libdir"]))?;
    let mut objcopy = Command::new(PathBuf::from(libraries.trim()).with_file_name("bin/rust-objcopy"));
    objcopy.env("LD_LIBRARY_PATH", shell::sysroot()?.join("lib"));
    let stripped = object.with_extension("o");
    shell::run(objcopy.arg(STRIP_FLAG).args(flags).arg(object).arg(&stripped))?;
    fs::read(&stripped).with_context(|| format!("cannot read {}", stripped.display()))
}
