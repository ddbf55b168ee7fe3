//! `cargo xtask image`: the container image of mesh-tracer, which contains only one static program.
//!
//! Packing the same program always gives the same bytes, and the program contains no paths of this machine.
//!
//! The image is written as a tar archive in the OCI format, which `ctr images import`, `podman load` and `skopeo`
//! accept.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use serde_json::json;

use crate::architecture::Architecture;
use crate::libraries::list_needed_files;
use crate::oci::{ImageConfig, LayerFormat, pack_image};
use crate::setup::{self, Part};
use crate::shell;
use crate::workspace::{Profile, Workspace};

/// The image's name, which `manifests/components/local` uses too. The image's tag is the version in `Cargo.toml`.
pub(crate) const NAME: &str = "localhost/mesh-tracer";

/// The image's PATH.
const PATH_FOLDER: &str = "/usr/local/bin";

/// The paths that the program contains instead of the real paths of the checkout, cargo's sources and the toolchain.
const FIXED_PATHS: [&str; 3] = ["/mesh-tracer", "/cargo", "/rust"];

pub(crate) fn archive_path(workspace: &Workspace, architecture: Architecture) -> Result<PathBuf> {
    Ok(workspace.target_folder()?.join("image").join(format!("mesh-tracer-{}.tar", architecture.oci_name())))
}

/// Builds the image and prints its size and digest. Returns the path of the archive.
pub(crate) fn build_image(workspace: &Workspace, architecture: Architecture) -> Result<PathBuf> {
    let program = build_program(workspace, architecture, Linking::Static)?;
    let archive = archive_path(workspace, architecture)?;
    let folder = archive.with_extension("root");
    create_empty_folder(&folder)?;
    fs::copy(&program, folder.join("mesh-tracer")).with_context(|| format!("cannot copy {}", program.display()))?;
    link_into_path(&folder)?;
    let config = tracer_config(architecture, LayerFormat::Compressed);
    let digest = pack_image(&folder, &config, &archive)?;
    let size = fs::metadata(&archive).context("cannot read the size of the image")?.len();
    println!("{} {} {digest} {:.1} MB", archive.display(), config.name, size as f64 / 1e6);
    Ok(archive)
}

/// Builds an image for the tests on a cluster, which must not wait for a release build. Returns the archive's path.
///
/// The image has the same name as that of `build_image`. It contains the debug program and its shared libraries.
pub(crate) fn build_test_image(workspace: &Workspace) -> Result<PathBuf> {
    let program = workspace.build_programs(Profile::Dev, &["mesh-tracer"])?.join("mesh-tracer");
    let archive = workspace.target_folder()?.join("image/mesh-tracer-test.tar");
    let folder = archive.with_extension("root");
    create_empty_folder(&folder)?;
    shell::run(Command::new("strip").arg("-o").arg(folder.join("mesh-tracer")).arg(&program))?;
    let ldd = shell::read_output(Command::new("ldd").arg(&program))?;
    let libraries = list_needed_files(&ldd);
    shell::run(Command::new("cp").args(["--dereference", "--parents"]).args(libraries).arg(&folder))?;
    link_into_path(&folder)?;
    pack_image(&folder, &tracer_config(Architecture::HERE, LayerFormat::Plain), &archive)?;
    Ok(archive)
}

/// Links the program into `PATH_FOLDER`, for `kubectl exec POD -- mesh-tracer`. The program itself stays at
/// `/mesh-tracer`, where `--all-nodes` runs it.
fn link_into_path(root: &Path) -> Result<()> {
    let folder = root.join(PATH_FOLDER.trim_start_matches('/'));
    fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
    symlink("/mesh-tracer", folder.join("mesh-tracer")).context("cannot link the program into the image's PATH")
}

fn tracer_config(architecture: Architecture, layer: LayerFormat) -> ImageConfig {
    ImageConfig {
        name: format!("{NAME}:{}", env!("CARGO_PKG_VERSION")),
        architecture: architecture.oci_name(),
        container_config: json!({
            "Entrypoint": ["/mesh-tracer"],
            "Env": [format!("PATH={PATH_FOLDER}")],
            "Labels": {
                "org.opencontainers.image.title": "mesh-tracer",
                "org.opencontainers.image.version": env!("CARGO_PKG_VERSION"),
                "org.opencontainers.image.licenses": "Apache-2.0",
            },
        }),
        layer,
    }
}

/// Creates `folder`. If it exists, removes everything in it.
pub(crate) fn create_empty_folder(folder: &Path) -> Result<()> {
    if folder.exists() {
        fs::remove_dir_all(folder).with_context(|| format!("cannot remove {}", folder.display()))?;
    }
    fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))
}

/// How a program is linked with glibc.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Linking {
    /// For the image, which contains no shared libraries.
    Static,
    /// For kubectl's plugin, which runs on the user's machine and must resolve the name of the API server there. That
    /// machine's `nsswitch.conf` may require shared libraries for name lookups, and a static program cannot load them
    /// reliably.
    Dynamic,
}

/// Builds `mesh-tracer` without symbols. `cargo auditable` embeds a list of the program's crates, for vulnerability
/// scanners.
pub(crate) fn build_program(workspace: &Workspace, architecture: Architecture, linking: Linking) -> Result<PathBuf> {
    let mut parts = vec![Part::CargoAuditable];
    parts.extend((architecture != Architecture::HERE).then_some(Part::Cross));
    setup::ensure(workspace, &parts)?;
    let target = architecture.rust_target();
    let mut cargo = workspace.cargo(&["auditable", "rustc", "--release", "--locked", "--package", "mesh-tracer"]);
    architecture.select_target(cargo.args(["--bin", "mesh-tracer"]));
    // `cargo rustc` uses `linking_flag` only for the program itself, and not for its dependencies. So the static and
    // the dynamic program share the compiled dependencies.
    let linking_flag = match linking {
        Linking::Static => "target-feature=+crt-static",
        Linking::Dynamic => "target-feature=-crt-static",
    };
    let program = Path::new(target).join("release/mesh-tracer");
    let mut flags = vec!["--", "-C", linking_flag];
    // Several crates contain the same instances of generic functions. Only amd64 links with lld, which can merge them.
    // It also puts similar functions and similar data next to each other, where gzip finds them.
    if architecture == Architecture::Amd64 {
        flags.extend(["-C", "link-arg=-Wl,--icf=all,--bp-compression-sort=both"]);
    }
    let program = run_release_build(workspace, cargo, &flags, &program)?;
    if linking == Linking::Static {
        check_static(&program)?;
    }
    Ok(program)
}

/// Runs `cargo` so that it builds a program without symbols and without paths of this machine. Returns its full path.
///
/// `last_args` end cargo's command line. `program` is the program's path in cargo's target folder.
pub(crate) fn run_release_build(
    workspace: &Workspace,
    mut cargo: Command,
    last_args: &[&str],
    program: &Path,
) -> Result<PathBuf> {
    let home = shell::cargo_home().context("cannot find cargo's sources: set CARGO_HOME or HOME")?;
    let sysroot = shell::sysroot()?;
    let real_paths = [workspace.root(), &home, &sysroot];
    let build_folder = workspace.target_folder()?.join("image/build");
    remap_paths(&mut cargo, real_paths);
    cargo.env("CARGO_PROFILE_RELEASE_STRIP", "symbols").env("CARGO_PROFILE_RELEASE_DEBUG", "false");
    shell::run(cargo.arg("--target-dir").arg(&build_folder).args(last_args))?;
    let program = build_folder.join(program);
    let bytes = fs::read(&program).with_context(|| format!("cannot read {}", program.display()))?;
    if let Some(folder) = find_real_path(&bytes, real_paths) {
        let (program, folder) = (program.display(), folder.display());
        bail!("cannot release {program}: it contains the path {folder}; look for a build script that embeds this path");
    }
    Ok(program)
}

/// Makes the compiler replace `real_paths` with `FIXED_PATHS`.
///
/// Cargo takes the compiler's flags from only one source, and ignores the others. This function therefore sets
/// `CARGO_ENCODED_RUSTFLAGS`, which has precedence over all other sources, such as the user's `RUSTFLAGS`.
fn remap_paths(cargo: &mut Command, real_paths: [&Path; 3]) {
    let flags =
        real_paths.iter().zip(FIXED_PATHS).map(|(from, to)| format!("--remap-path-prefix={}={to}", from.display()));
    cargo.env("CARGO_ENCODED_RUSTFLAGS", flags.collect::<Vec<_>>().join("\x1f"));
}

/// Returns the first of `real_paths` that the program still contains.
fn find_real_path<'a>(program: &[u8], real_paths: [&'a Path; 3]) -> Option<&'a Path> {
    let text = String::from_utf8_lossy(program);
    // Search only at the start of a string, which usually follows a zero byte. Otherwise a checkout in `/src` would
    // match every path that contains `/src/`.
    let is_in_program = |folder: &Path| text.contains(&format!("\0{}", folder.join("").display()));
    let is_fixed = |folder: &Path| FIXED_PATHS.map(Path::new).contains(&folder);
    real_paths.into_iter().find(|folder| !is_fixed(folder) && is_in_program(folder))
}

/// Fails if the program needs a dynamic loader, which the image does not contain.
fn check_static(program: &Path) -> Result<()> {
    let headers = shell::read_output(Command::new("readelf").args(["--program-headers", "--wide"]).arg(program))?;
    if headers.contains("INTERP") {
        bail!("{} is not statically linked", program.display());
    }
    Ok(())
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn remaps_paths_with_the_variable_that_overrides_rustflags() {
        let mut cargo = Command::new("cargo");
        remap_paths(&mut cargo, ["/my mesh", "/crates", "/tools"].map(Path::new));
        let (_, flags) = cargo.get_envs().find(|(name, _)| *name == "CARGO_ENCODED_RUSTFLAGS").unwrap();
        assert_eq!(
            flags.unwrap(),
            "--remap-path-prefix=/my mesh=/mesh-tracer\x1f--remap-path-prefix=/crates=/cargo\x1f--remap-path-prefix=/tools=/rust"
        );
    }

    #[test]
    fn the_program_is_in_the_path_of_both_images() {
        let root = std::env::temp_dir().join(format!("xtask-path-{}", std::process::id()));
        link_into_path(&root).unwrap();
        let config = tracer_config(Architecture::HERE, LayerFormat::Plain).container_config;
        let variable = config["Env"][0].as_str().unwrap();
        let link = root.join(variable.strip_prefix("PATH=/").unwrap()).join("mesh-tracer");
        assert_eq!(fs::read_link(link).unwrap(), Path::new(config["Entrypoint"][0].as_str().unwrap()));
        assert!(include_str!("../../Dockerfile").contains(&format!("\nENV {variable}\n")));
        fs::remove_dir_all(root).unwrap();
    }

    #[test]
    fn finds_paths_that_were_not_replaced() {
        let find =
            |program: &str, checkout| find_real_path(program.as_bytes(), [checkout, "/c/", "/tools"].map(Path::new));
        assert_eq!(find("\0/src/tracer-ebpf", "/src"), Some(Path::new("/src")));
        assert_eq!(find("\0/tools/lib/map.rs", "/src"), Some(Path::new("/tools")));
        assert_eq!(find("\0/c/registry", "/src"), Some(Path::new("/c")));
        assert_eq!(find("\0/mesh-tracer/tracer-ebpf/src/main.rs", "/src"), None);
        assert_eq!(find("\0/mesh-tracer/tracer-ebpf/src/main.rs", "/mesh-tracer"), None);
    }
}
