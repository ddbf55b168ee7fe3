//! Builds the image of `testing/day`: its servers, and Python, Node and Java with their libraries.
//!
//! The files in `testing/day/image` pin the libraries. Debian's packages are those of its stable suite.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::apps::{copy_jars, link_programs};
use super::debian::{PrivateApt, STABLE_SUITE};
use super::image_files::install_file;
use super::lab_images::{PROMETHEUS, unpack_prometheus};
use super::linters::{NODE, command_in};
use super::prebuilt::unpack_wheels;
use super::{InstallStamp, downloads, move_into_place, remove_leftover};
use crate::oci::{self, ImageConfig, LayerFormat};
use crate::shell;
use crate::workspace::Workspace;

const IMAGE: &str = "localhost/day:1";

const PACKAGES: &str = "bash busybox-static curl haproxy libc-bin memcached nginx openjdk-17-jre-headless postgresql-15 \
    python3 redis-server";
/// The beginnings of the names of large dependencies that no workload uses.
const UNUSED_PACKAGES: [&str; 6] = ["libllvm", "libz3", "libperl", "perl", "locales", "libc-l10n"];
const UNUSED_FOLDERS: [&str; 5] =
    ["usr/share/doc", "usr/share/locale", "usr/share/man", "usr/lib/postgresql/15/lib/bitcode", "opt/node/include"];

const FILES: [(&str, &str); 3] = [
    ("etc/passwd", "root:x:0:0::/:/bin/sh\napp:x:1001:1001::/tmp:/bin/sh\n"),
    ("etc/group", "root:x:0:\napp:x:1001:\n"),
    ("etc/nsswitch.conf", "hosts: files dns\n"),
];

pub(super) fn missing(workspace: &Workspace) -> Option<String> {
    let is_installed = stamp(workspace).is_ok_and(|stamp| stamp.is_current()) && image_archive(workspace).is_file();
    (!is_installed).then(|| "an image with the servers and clients of an ordinary day".to_owned())
}

pub(super) fn install(workspace: &Workspace) -> Result<()> {
    ensure!(downloads::HAS_CONDA_PACKAGES, "cannot build the image of an ordinary day: it needs x86-64");
    let (build_folder, pins) = (downloads::create_build_folder(workspace, "day")?, pins_folder(workspace));
    let apt = PrivateApt::new(workspace, "day", &[STABLE_SUITE])?;
    let mut packages = apt.add_dependencies(PACKAGES)?;
    packages.retain(|name| !UNUSED_PACKAGES.iter().any(|start| name.starts_with(start)));
    let root = apt.unpack(&packages)?;
    unpack_prometheus(&root)?;
    let requirements = format!("--requirement={}", pins.join("requirements.txt").display());
    unpack_wheels(&["--python-version=3.11", &requirements], &root.join("opt/python"))?;
    install_node(&pins, &root)?;
    copy_jars(&pins.join("pom.xml"), &build_folder, &root.join("opt/jars"))?;
    link_programs(&root)?;
    finish_root(&root)?;
    let container_config = json!({ "User": "1001", "WorkingDir": "/tmp" });
    let config =
        ImageConfig { name: IMAGE.to_owned(), architecture: "amd64", container_config, layer: LayerFormat::Plain };
    let archive = build_folder.join("day.tar");
    oci::pack_image(&root, &config, &archive)?;
    move_into_place(&archive, &image_archive(workspace))?;
    remove_leftover(&build_folder)?;
    apt.remove()?;
    stamp(workspace)?.write()
}

/// Adds Node. Its libraries go to `/node_modules`, where a module of any folder finds them.
fn install_node(pins: &Path, root: &Path) -> Result<()> {
    let node = root.join("opt/node");
    fs::create_dir_all(&node).context("cannot create the folder of Node")?;
    downloads::unpack_conda(&NODE, &node)?;
    shell::run(Command::new("find").arg(&node).args(["-name", "*.conda", "-delete"]))?;
    for file in ["package.json", "package-lock.json"] {
        install_file(&pins.join(file), root, file)?;
    }
    shell::run(command_in(&node, "npm")?.args(["ci", "--ignore-scripts", "--no-audit", "--no-fund"]).current_dir(root))
}

/// Does the work of the packages' installation scripts.
fn finish_root(root: &Path) -> Result<()> {
    for (file, text) in FILES {
        fs::write(root.join(file), text).with_context(|| format!("cannot write the image's {file}"))?;
    }
    for folder in ["tmp", "var/lib/nginx"].map(|folder| root.join(folder)) {
        fs::create_dir_all(&folder)
            .and_then(|()| fs::set_permissions(&folder, fs::Permissions::from_mode(0o1777)))
            .with_context(|| format!("cannot create {}", folder.display()))?;
    }
    UNUSED_FOLDERS.iter().try_for_each(|folder| remove_leftover(&root.join(folder)))?;
    // psycopg finds libpq by the linker's cache.
    shell::run(Command::new("chroot").arg(root).arg("/sbin/ldconfig"))?;
    // Otherwise each pod compiles the modules that it imports. The image keeps no times, so the files must not need them.
    let compile = ["/usr/bin/python3", "-m", "compileall", "-qf", "--invalidation-mode=unchecked-hash"];
    shell::run(Command::new("chroot").arg(root).args(compile).args(["/usr/lib/python3.11", "/opt/python"]))
}

fn image_archive(workspace: &Workspace) -> PathBuf {
    workspace.tools().join("day/day.tar")
}

fn pins_folder(workspace: &Workspace) -> PathBuf {
    workspace.root().join("testing/day/image")
}

fn stamp(workspace: &Workspace) -> Result<InstallStamp> {
    let read =
        |file| fs::read_to_string(pins_folder(workspace).join(file)).with_context(|| format!("cannot read {file}"));
    let pins =
        ["requirements.txt", "package-lock.json", "pom.xml"].into_iter().map(read).collect::<Result<String>>()?;
    let downloads: String = NODE.iter().chain([&PROMETHEUS]).map(|package| package.sha256).collect();
    Ok(InstallStamp::new(workspace, "day", format!("{PACKAGES}\n{downloads}\n{pins}")))
}
