//! `cargo xtask push`: uploads the image of `cargo xtask image` to a registry.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::architecture::Architecture;
use crate::image;
use crate::oci;
use crate::setup::{self, Part};
use crate::shell;
use crate::workspace::Workspace;

#[derive(clap::Args)]
pub(crate) struct PushArgs {
    /// The image's name in the registry, such as registry.example.com/mesh-tracer:0.2.0
    image: String,
    /// Push the images of these architectures under the one name, separated by commas
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [Architecture::HERE])]
    arch: Vec<Architecture>,
    /// Push this OCI archive [default: target/image/mesh-tracer-ARCH.tar]
    #[arg(long, value_name = "FILE", conflicts_with = "arch")]
    archive: Option<PathBuf>,
}

/// Uploads the image, and prints its name with its digest.
pub(crate) fn push_image(workspace: &Workspace, PushArgs { image, arch, archive }: PushArgs) -> Result<()> {
    let registry = find_registry(&image).with_context(|| {
        format!(
            "cannot push to {image:?}: it names no registry; try a name like registry.example.com/mesh-tracer:0.2.0"
        )
    })?;
    let archives = match archive {
        Some(archive) => vec![archive],
        None => arch.into_iter().map(|architecture| find_archive(workspace, architecture)).collect::<Result<_>>()?,
    };
    setup::ensure(workspace, &[Part::Crane])?;
    // crane reads the OCI format only from a folder.
    let folder = workspace.tools().join(format!("build/push-{}", std::process::id()));
    let pushed = oci::combine_images(&archives, &folder).and_then(|()| {
        upload_folder(workspace, &folder, &image).with_context(|| {
            format!("cannot push {image}; if the registry needs a login, try `docker login {registry}`")
        })
    });
    pushed.and(fs::remove_dir_all(&folder).with_context(|| format!("cannot remove {}", folder.display())))
}

/// Uploads the folder that `oci::combine_images` wrote.
pub(crate) fn upload_folder(workspace: &Workspace, folder: &Path, image: &str) -> Result<()> {
    let mut crane = Command::new("crane");
    shell::run(crane.env("PATH", workspace.search_path()).args(["push", "--index"]).arg(folder).arg(image))
}

fn find_archive(workspace: &Workspace, architecture: Architecture) -> Result<PathBuf> {
    let (archive, name) = (image::archive_path(workspace, architecture)?, architecture.oci_name());
    ensure!(archive.is_file(), "cannot find {}; build it with `cargo xtask image --arch {name}`", archive.display());
    Ok(archive)
}

/// Returns the host in an image's name. For a name without one, crane would publish the image on Docker Hub.
fn find_registry(image: &str) -> Option<&str> {
    image.split_once('/').map(|(host, _)| host).filter(|host| host.contains(['.', ':']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_needs_the_host_of_a_registry() {
        assert_eq!(find_registry("registry.example.com/team/mesh-tracer:0.2.0"), Some("registry.example.com"));
        assert_eq!(find_registry("localhost:5000/mesh-tracer"), Some("localhost:5000"));
        for image in ["", "mesh-tracer:0.2.0", "team/mesh-tracer:0.2.0"] {
            assert_eq!(find_registry(image), None, "{image}");
        }
    }
}
