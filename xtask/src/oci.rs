//! Packs files into container images in the OCI format. The same files always give the same bytes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use libdeflater::{CompressionLvl, Compressor};
use serde_json::{Value, json};

use crate::shell;

/// The architecture of this machine, as OCI names it.
pub(crate) const THIS_ARCHITECTURE: &str = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };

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
    let media_type = match config.layer {
        LayerFormat::Compressed => {
            compress_file(&layer)?;
            "application/vnd.oci.image.layer.v1.tar+gzip"
        }
        LayerFormat::Plain => "application/vnd.oci.image.layer.v1.tar",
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

/// Compresses a file in place, in gzip's format, which every runtime accepts. libdeflate's result is about 3 % smaller
/// than that of `gzip -9`.
fn compress_file(file: &Path) -> Result<()> {
    let plain = fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    let mut compressor = Compressor::new(CompressionLvl::best());
    let mut compressed = vec![0; compressor.gzip_compress_bound(plain.len())];
    let size = compressor.gzip_compress(&plain, &mut compressed).context("cannot compress the layer")?;
    fs::write(file, &compressed[..size]).with_context(|| format!("cannot write {}", file.display()))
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
    fn gzip_restores_a_compressed_file() {
        let (file, text) =
            (std::env::temp_dir().join(format!("xtask-gzip-{}", std::process::id())), include_str!("oci.rs"));
        fs::write(&file, text).unwrap();
        compress_file(&file).unwrap();
        assert!(fs::read(&file).unwrap().len() < text.len() / 2);
        assert_eq!(shell::read_output(Command::new("gzip").arg("-dc").arg(&file)).unwrap(), text);
        fs::remove_file(file).unwrap();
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
