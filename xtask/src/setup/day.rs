//! Builds the image of `testing/day`: its servers, and Python, Node and Java with their libraries.
//!
//! The files in `testing/day/image` pin the libraries. The servers are those of Debian's stable suite, and the three
//! runtimes are conda-forge's.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::apps::{copy_jars, link_programs};
use super::debian::{PrivateApt, STABLE_SUITE};
use super::downloads::Download;
use super::image_files::install_file;
use super::lab_images::{PROMETHEUS, unpack_prometheus};
use super::linters::{NODE, command_in};
use super::prebuilt::unpack_wheels;
use super::{InstallStamp, downloads, move_into_place, remove_leftover};
use crate::oci::{self, ImageConfig, LayerFormat};
use crate::shell;
use crate::workspace::Workspace;

const IMAGE: &str = "localhost/day:1";

const PACKAGES: &str = "bash busybox-static curl haproxy libc-bin memcached nginx postgresql-15 redis-server";
/// The beginnings of the names of large dependencies that no workload uses.
const UNUSED_PACKAGES: [&str; 6] = ["libllvm", "libz3", "libperl", "perl", "locales", "libc-l10n"];
const UNUSED_FOLDERS: [&str; 5] =
    ["usr/share/doc", "usr/share/locale", "usr/share/man", "usr/lib/postgresql/15/lib/bitcode", "opt/conda/include"];

const PYTHON_VERSION: &str = "3.15";
/// Python and the libraries of its modules, except those for terminals and windows, and those that `NODE` has.
const PYTHON: [Download; 7] = [
    Download {
        url: "https://conda.anaconda.org/conda-forge/linux-64/python-3.15.1-h6e52b48_100_cp315.conda",
        sha256: "4e6119d277912509cfb7d68788533ca6d53e30322ff0fdcf4d8bafd60b0d6f2d",
    },
    Download {
        url: "https://conda.anaconda.org/conda-forge/linux-64/bzip2-1.0.8-hda65f42_10.conda",
        sha256: "1a0d382c515ebf55f8ee1f38c8b81bc95af5c2acc42ad53b66bc5df932032f96",
    },
    Download {
        url: "https://conda.anaconda.org/conda-forge/linux-64/libexpat-2.8.5-hd2095e1_0.conda",
        sha256: "6de73033a7c5f712c9c5a54124e4581e025691029835e5bceaf10a333a7e7bc0",
    },
    Download {
        url: "https://conda.anaconda.org/conda-forge/linux-64/libffi-3.7.0-h81df57d_1.conda",
        sha256: "c8c7583ef063bc3c430f1d48298e5ad24f796a35c22ed5b14183325825a61106",
    },
    Download {
        url: "https://conda.anaconda.org/conda-forge/linux-64/liblzma-5.8.3-hb03c661_1.conda",
        sha256: "9787df8c22a59c9a70d3e5a10db9ad663485e75e9ccc3f09bd092cb7b95e0dab",
    },
    Download {
        url: "https://conda.anaconda.org/conda-forge/linux-64/libmpdec-4.0.0-hb03c661_2.conda",
        sha256: "46820b4a835e175940ae20bec00fdddaff804cda27a1408ab1b95e77a2196437",
    },
    Download {
        url: "https://conda.anaconda.org/conda-forge/linux-64/libuuid-2.42.4-hcfc3c73_0.conda",
        sha256: "f34b8d1de9a2bf62476d8608057d9b8a918d97444236dc53a47128f2fae79041",
    },
];

/// Java without the libraries for graphics and sound. `NODE` has the others.
const JAVA: [Download; 1] = [Download {
    url: "https://conda.anaconda.org/conda-forge/linux-64/openjdk-25.0.2-h1602c4f_26.conda",
    sha256: "703aa71462f1b7b8804e1ba6f2663073c47808c693e8a912eb0ce3191ebe90fb",
}];

const RUNTIMES: [&[Download]; 3] = [&NODE, &PYTHON, &JAVA];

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
    unpack_wheels(&["--python-version", PYTHON_VERSION, &requirements], &root.join("opt/python"))?;
    install_runtimes(&pins, &root)?;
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

/// Adds Node, Python and Java. Node's libraries go to `/node_modules`, where a module of any folder finds them.
fn install_runtimes(pins: &Path, root: &Path) -> Result<()> {
    let conda = root.join("opt/conda");
    fs::create_dir_all(&conda).context("cannot create the folder of the runtimes")?;
    RUNTIMES.iter().try_for_each(|packages| downloads::unpack_conda(packages, &conda))?;
    shell::run(Command::new("find").arg(&conda).args(["-name", "*.conda", "-delete"]))?;
    for file in ["package.json", "package-lock.json"] {
        install_file(&pins.join(file), root, file)?;
    }
    shell::run(command_in(&conda, "npm")?.args(["ci", "--ignore-scripts", "--no-audit", "--no-fund"]).current_dir(root))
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
    let compile = ["/opt/conda/bin/python3", "-m", "compileall", "-qf", "--invalidation-mode=unchecked-hash"];
    let standard_library = format!("/opt/conda/lib/python{PYTHON_VERSION}");
    shell::run(Command::new("chroot").arg(root).args(compile).args([&standard_library, "/opt/python"]))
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
    let downloads: String = RUNTIMES.into_iter().flatten().chain([&PROMETHEUS]).map(|package| package.sha256).collect();
    Ok(InstallStamp::new(workspace, "day", format!("{PACKAGES}\n{downloads}\n{pins}")))
}
