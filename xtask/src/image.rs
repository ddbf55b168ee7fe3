//! `cargo xtask image`: the container image of mesh-tracer, which contains only one static program.
//!
//! Packing the same program always gives the same bytes, and the program contains no paths of this machine.
//!
//! The image is written as a tar archive in the OCI format, which `ctr images import`, `podman load` and `skopeo`
//! accept.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use crate::setup::{self, Part};
use crate::shell;
use crate::workspace::{Profile, Workspace};

/// The image's name, which `manifests/components/local` uses too. The image's tag is the version in `Cargo.toml`.
pub(crate) const NAME: &str = "localhost/mesh-tracer";

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(crate) enum Architecture {
    Amd64,
    Arm64,
}

/// The maximum size of an archive in bytes. The limit is low, because every node of a large cluster downloads the
/// image.
const MAX_SIZE: u64 = 15_000_000;

/// The paths that the program contains instead of the real paths of the checkout, cargo's sources and the toolchain.
const FIXED_PATHS: [&str; 3] = ["/mesh-tracer", "/cargo", "/rust"];

impl Architecture {
    pub(crate) const HERE: Self = if cfg!(target_arch = "aarch64") { Self::Arm64 } else { Self::Amd64 };

    pub(crate) fn oci_name(self) -> &'static str {
        match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }

    /// Returns Rust's name for the target.
    ///
    /// The targets use glibc instead of musl, because the figures in `docs/performance.md` were measured with glibc's
    /// allocator. Since version 2.34, glibc needs no shared libraries for DNS lookups, so even the static program can
    /// resolve names, such as the name of an OpenTelemetry collector.
    fn rust_target(self) -> &'static str {
        match self {
            Self::Amd64 => "x86_64-unknown-linux-gnu",
            Self::Arm64 => "aarch64-unknown-linux-gnu",
        }
    }

    fn required_parts(self) -> Vec<Part> {
        let mut parts = vec![Part::CargoAuditable];
        if self != Self::HERE {
            parts.push(Part::Cross);
        }
        parts
    }
}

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
    let config = tracer_config(architecture, LayerFormat::Compressed);
    let digest = pack_image(&folder, &config, &archive)?;
    let size = fs::metadata(&archive).context("cannot read the size of the image")?.len();
    println!("{} {} {digest} {:.1} MB", archive.display(), config.name, size as f64 / 1e6);
    if size > MAX_SIZE {
        bail!("the image has {size} bytes, but at most {MAX_SIZE} are allowed, because every node downloads it");
    }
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
    let libraries = ldd.split_whitespace().filter(|word| word.starts_with('/'));
    shell::run(Command::new("cp").args(["--dereference", "--parents"]).args(libraries).arg(&folder))?;
    pack_image(&folder, &tracer_config(Architecture::HERE, LayerFormat::Plain), &archive)?;
    Ok(archive)
}

fn tracer_config(architecture: Architecture, layer: LayerFormat) -> ImageConfig {
    ImageConfig {
        name: format!("{NAME}:{}", env!("CARGO_PKG_VERSION")),
        architecture: architecture.oci_name(),
        container_config: json!({
            "Entrypoint": ["/mesh-tracer"],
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
    setup::ensure(workspace, &architecture.required_parts())?;
    let target = architecture.rust_target();
    let variable = |name: &str| format!("CARGO_TARGET_{}_{name}", target.to_uppercase().replace('-', "_"));
    let mut cargo = workspace.cargo(&["auditable", "rustc", "--release", "--locked", "--package", "mesh-tracer"]);
    cargo.args(["--bin", "mesh-tracer", "--target", target]);
    if architecture == Architecture::Arm64 && architecture != Architecture::HERE {
        cargo.env(variable("LINKER"), "aarch64-linux-gnu-gcc");
    }
    // `cargo rustc` uses `linking_flag` only for the program itself, and not for its dependencies. So the static and
    // the dynamic program share the compiled dependencies.
    let linking_flag = match linking {
        Linking::Static => "target-feature=+crt-static",
        Linking::Dynamic => "target-feature=-crt-static",
    };
    let program = Path::new(target).join("release/mesh-tracer");
    let program = run_release_build(workspace, cargo, &["--", "-C", linking_flag], &program)?;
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

/// The parts of an image other than its files.
pub(crate) struct ImageConfig {
    /// `registry/name:tag`
    pub(crate) name: String,
    pub(crate) architecture: &'static str,
    /// The settings of a container: `config` in OCI's image configuration.
    pub(crate) container_config: Value,
    pub(crate) layer: LayerFormat,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LayerFormat {
    /// For images that nodes pull from a registry.
    Compressed,
    /// For clusters on this machine, where compressing takes longer than copying.
    Plain,
}

/// Flags of `tar` that make the archive independent of times, owners and the order of files.
pub(crate) const REPRODUCIBLE: [&str; 6] =
    ["--sort=name", "--mtime=@0", "--owner=0", "--group=0", "--numeric-owner", "--format=gnu"];

/// Modes for `chmod` and `tar --mode` that are independent of the umask: 755 for folders and programs, 644 for other
/// files. `a-s` clears the setgid bit, which a folder inherits from its parent.
pub(crate) const NORMAL_MODES: &str = "u=rwX,go=rX,a-s";

/// Applies `NORMAL_MODES` to `root` and everything in it.
///
/// Entries with the sticky bit or the setuid bit keep their mode, because that mode was set on purpose. For example, an
/// image's `/tmp` must stay writable for all users. `tar --mode` cannot make such exceptions, so this function uses
/// `chmod`.
fn normalize_modes(root: &Path) -> Result<()> {
    let mut find = Command::new("find");
    find.arg(root).args(["!", "-type", "l", "!", "-perm", "/5000"]);
    shell::run(find.args(["-exec", "chmod", NORMAL_MODES, "{}", "+"]))
}

/// A file in the folder `blobs` of an image archive.
struct Blob {
    digest: String,
    size: u64,
}

/// Normalizes the modes in the folder `root`, and packs it into an image archive. Returns the digest of the manifest.
pub(crate) fn pack_image(root: &Path, config: &ImageConfig, archive: &Path) -> Result<String> {
    let work = archive.with_extension("oci");
    if work.exists() {
        fs::remove_dir_all(&work).with_context(|| format!("cannot remove {}", work.display()))?;
    }
    fs::create_dir_all(work.join("blobs/sha256")).with_context(|| format!("cannot create {}", work.display()))?;
    let layer = work.join("layer.tar");
    normalize_modes(root)?;
    shell::run(Command::new("tar").arg("-C").arg(root).args(REPRODUCIBLE).arg("-cf").arg(&layer).arg("."))?;
    let layer_digest = sha256_of(&layer)?;
    let (layer, media_type) = match config.layer {
        LayerFormat::Compressed => {
            shell::run(Command::new("gzip").args(["-9", "--no-name"]).arg(&layer))?;
            (work.join("layer.tar.gz"), "application/vnd.oci.image.layer.v1.tar+gzip")
        }
        LayerFormat::Plain => (layer, "application/vnd.oci.image.layer.v1.tar"),
    };
    let layer = add_blob(&work, &layer)?;
    let image_config = json!({
        "architecture": config.architecture,
        "os": "linux",
        "created": "1970-01-01T00:00:00Z",
        "config": config.container_config,
        "rootfs": { "type": "layers", "diff_ids": [format!("sha256:{layer_digest}")] },
        "history": [{ "created": "1970-01-01T00:00:00Z" }],
    });
    let image_config = add_json_blob(&work, &image_config)?;
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": descriptor("application/vnd.oci.image.config.v1+json", &image_config),
        "layers": [descriptor(media_type, &layer)],
    });
    let manifest = add_json_blob(&work, &manifest)?;
    let mut index = descriptor("application/vnd.oci.image.manifest.v1+json", &manifest);
    index["platform"] = json!({ "architecture": config.architecture, "os": "linux" });
    let tag = config.name.rsplit(':').next().unwrap_or_default();
    index["annotations"] = json!({ "io.containerd.image.name": config.name, "org.opencontainers.image.ref.name": tag });
    write_json(&work.join("index.json"), &json!({ "schemaVersion": 2, "manifests": [index] }))?;
    write_json(&work.join("oci-layout"), &json!({ "imageLayoutVersion": "1.0.0" }))?;
    let parts = ["oci-layout", "index.json", "blobs"];
    normalize_modes(&work)?;
    shell::run(Command::new("tar").arg("-C").arg(&work).args(REPRODUCIBLE).arg("-cf").arg(archive).args(parts))?;
    fs::remove_dir_all(&work).with_context(|| format!("cannot remove {}", work.display()))?;
    Ok(format!("sha256:{}", manifest.digest))
}

/// Combines the image archives of several architectures into one multi-platform image. The result is a folder in the
/// OCI layout, with one index for all architectures.
pub(crate) fn combine_images(archives: &[PathBuf], folder: &Path) -> Result<()> {
    fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
    let index_file = folder.join("index.json");
    let mut manifests = Vec::new();
    for archive in archives {
        shell::run(Command::new("tar").arg("-C").arg(folder).arg("-xf").arg(archive))?;
        let index = fs::read_to_string(&index_file).context("an image without an index")?;
        let mut index: Value = serde_json::from_str(&index).context("the index of an image is not JSON")?;
        let manifest = &mut index["manifests"][0];
        // Remove the annotations, because they contain the image's local name.
        manifest.as_object_mut().context("an image without a manifest")?.remove("annotations");
        manifests.push(manifest.take());
    }
    let media_type = "application/vnd.oci.image.index.v1+json";
    write_json(&index_file, &json!({ "schemaVersion": 2, "mediaType": media_type, "manifests": manifests }))
}

fn descriptor(media_type: &str, blob: &Blob) -> Value {
    json!({ "mediaType": media_type, "digest": format!("sha256:{}", blob.digest), "size": blob.size })
}

fn add_json_blob(work: &Path, value: &Value) -> Result<Blob> {
    let file = work.join("blob.json");
    write_json(&file, value)?;
    add_blob(work, &file)
}

/// Moves a file into the folder `blobs`, and names the file after its digest.
fn add_blob(work: &Path, file: &Path) -> Result<Blob> {
    let digest = sha256_of(file)?;
    let size = fs::metadata(file).with_context(|| format!("cannot read {}", file.display()))?.len();
    let target = work.join("blobs/sha256").join(&digest);
    fs::rename(file, &target).with_context(|| format!("cannot move {}", file.display()))?;
    Ok(Blob { digest, size })
}

pub(crate) fn sha256_of(file: &Path) -> Result<String> {
    let output = shell::read_output(Command::new("sha256sum").arg(file))?;
    Ok(output.split(' ').next().context("sha256sum prints nothing")?.to_owned())
}

fn write_json(file: &Path, value: &Value) -> Result<()> {
    fs::write(file, value.to_string()).with_context(|| format!("cannot write {}", file.display()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn set_mode(path: &Path, mode: u32) {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    }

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
    fn finds_paths_that_were_not_replaced() {
        let find =
            |program: &str, checkout| find_real_path(program.as_bytes(), [checkout, "/c/", "/tools"].map(Path::new));
        assert_eq!(find("\0/src/tracer-ebpf", "/src"), Some(Path::new("/src")));
        assert_eq!(find("\0/tools/lib/map.rs", "/src"), Some(Path::new("/tools")));
        assert_eq!(find("\0/c/registry", "/src"), Some(Path::new("/c")));
        assert_eq!(find("\0/mesh-tracer/tracer-ebpf/src/main.rs", "/src"), None);
        assert_eq!(find("\0/mesh-tracer/tracer-ebpf/src/main.rs", "/mesh-tracer"), None);
    }

    #[test]
    fn programs_stay_executable_and_tmp_stays_writable() {
        let root = std::env::temp_dir().join(format!("xtask-modes-{}", std::process::id()));
        fs::create_dir_all(root.join("tmp")).unwrap();
        fs::create_dir_all(root.join("etc")).unwrap();
        fs::write(root.join("program"), "").unwrap();
        fs::write(root.join("text"), "").unwrap();
        let modes =
            [("tmp", 0o1777, 0o1777), ("etc", 0o2775, 0o755), ("program", 0o700, 0o755), ("text", 0o600, 0o644)];
        for (name, before, _) in modes {
            set_mode(&root.join(name), before);
        }
        normalize_modes(&root).unwrap();
        for (name, _, after) in modes {
            assert_eq!(fs::metadata(root.join(name)).unwrap().permissions().mode() & 0o7777, after, "{name}");
        }
        fs::remove_dir_all(root).unwrap();
    }

    #[test]
    fn same_files_give_the_same_image() {
        let folder = std::env::temp_dir().join(format!("xtask-oci-{}", std::process::id()));
        let config = ImageConfig {
            name: "localhost/x:1".to_owned(),
            architecture: "amd64",
            container_config: json!({ "Cmd": ["/x"] }),
            layer: LayerFormat::Compressed,
        };
        let packed = ["first", "second"].map(|name| {
            let root = folder.join(name);
            fs::create_dir_all(&root).unwrap();
            // The files are written in a different order, so their times and inodes differ.
            let files = if name == "first" { ["a", "b"] } else { ["b", "a"] };
            let umask = if name == "first" { 0o002 } else { 0o077 };
            set_mode(&root, 0o777 & !umask);
            for file in files {
                fs::write(root.join(file), file).unwrap();
                set_mode(&root.join(file), 0o666 & !umask);
            }
            let archive = folder.join(format!("{name}.tar"));
            (pack_image(&root, &config, &archive).unwrap(), fs::read(&archive).unwrap())
        });
        assert!(packed[0] == packed[1] && packed[0].0.starts_with("sha256:"));
        fs::remove_dir_all(folder).unwrap();
    }
}
