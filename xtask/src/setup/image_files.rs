//! Builds images for the lab's cluster from programs and libraries of this machine.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};
use serde_json::json;

use crate::libraries::list_needed_files;
use crate::oci::{self, ImageConfig, LayerFormat};

/// Creates an image from the files that `fill` puts into a folder.
pub(super) fn build_image(
    build_folder: &Path,
    name: &str,
    user: u32,
    program: &str,
    fill: impl FnOnce(&Path) -> Result<()>,
) -> Result<()> {
    let root = build_folder.join("root");
    let tmp = root.join("tmp");
    fs::create_dir_all(&tmp).with_context(|| format!("cannot create {}", tmp.display()))?;
    fs::set_permissions(&tmp, fs::Permissions::from_mode(0o1777)).context("cannot make an image's /tmp writable")?;
    fill(&root)?;
    let container_config = json!({ "User": user.to_string(), "Entrypoint": [program] });
    let config = ImageConfig {
        name: format!("localhost/{name}"),
        architecture: "amd64",
        container_config,
        layer: LayerFormat::Plain,
    };
    let file = name.split(':').next().unwrap_or(name);
    oci::pack_image(&root, &config, &build_folder.join(format!("{file}.tar")))?;
    fs::remove_dir_all(&root).with_context(|| format!("cannot remove {}", root.display()))
}

pub(super) fn install_file(from: &Path, root: &Path, to: &str) -> Result<()> {
    let to = root.join(to);
    let folder = to.parent().context("the file's path has no folder")?;
    fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
    fs::copy(from, &to).map(drop).with_context(|| format!("cannot copy {} to {}", from.display(), to.display()))
}

/// Adds iptables, with which Istio's init container and istio-cni set the capture rules.
pub(super) fn copy_iptables(root: &Path) -> Result<()> {
    let program = fs::canonicalize("/usr/sbin/iptables-nft").context("cannot find /usr/sbin/iptables-nft")?;
    let name = program.file_name().context("iptables-nft has no file name")?.to_string_lossy().into_owned();
    install_file(&program, root, &format!("usr/sbin/{name}"))?;
    for family in ["iptables-nft", "ip6tables-nft"] {
        for job in ["", "-save", "-restore"] {
            let link = root.join(format!("usr/sbin/{family}{job}"));
            symlink(&name, &link).with_context(|| format!("cannot link {}", link.display()))?;
        }
    }
    for folder in fs::read_dir("/usr/lib").context("no /usr/lib")?.flatten() {
        let Ok(matches) = fs::read_dir(folder.path().join("xtables")) else { continue };
        matches.flatten().try_for_each(|entry| copy_to_same_path(&entry.path(), root))?;
    }
    copy_libraries(root, &program)
}

/// Adds the libraries that `program` loads. `ldd` fails for a static program, which needs none.
pub(super) fn copy_libraries(root: &Path, program: &Path) -> Result<()> {
    let output = Command::new("ldd").arg(program).output().context("cannot run ldd")?;
    let output = String::from_utf8_lossy(&output.stdout);
    if output.contains("not found") {
        bail!("cannot run {} with the libraries of this machine:\n{output}", program.display());
    }
    list_needed_files(&output).iter().try_for_each(|path| copy_to_same_path(path, root))
}

fn copy_to_same_path(file: &Path, root: &Path) -> Result<()> {
    install_file(file, root, file.display().to_string().trim_start_matches('/'))
}
