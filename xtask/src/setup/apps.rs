//! Builds one image with the real etcd, Redis, Prometheus, Alertmanager, NATS, Kafka and MariaDB, for the tests of `testing/apps`.
//!
//! The programs come from Debian, conda-forge and Maven Central. Common libraries, such as glibc, are this machine's.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::debian::{self, DebianProgram, PrivateApt, STABLE_SUITE};
use super::downloads;
use super::lab_images::{PROMETHEUS, unpack_prometheus};
use super::{InstallStamp, move_into_place};
use crate::libraries::list_needed_files;
use crate::oci::{self, ImageConfig, LayerFormat};
use crate::shell;
use crate::workspace::Workspace;

const IMAGE: &str = "localhost/apps:1";

const PACKAGES: &str = "bash busybox-static curl etcd-client etcd-server libaio1 libatomic1 libdaxctl1 libjemalloc2 \
    libkmod2 liblzf1 libndctl6 libnuma1 libpmem1 liburing2 mariadb-client-core mariadb-server-core \
    nats-server openjdk-17-jre-headless prometheus-alertmanager prometheus-redis-exporter \
    redis-server redis-tools";

const BUILD_PROGRAMS: [DebianProgram; 1] = [DebianProgram { name: "mvn", package: "maven" }];

/// Kafka 3.9 is older than Java 25, so it runs on Debian's Java.
const JAVA_HOME: &str = "usr/lib/jvm/java-17-openjdk-amd64";

/// The programs that load shared libraries. Java's own libraries are added to them.
const LINKED: [&str; 7] = [
    "bin/bash",
    "usr/bin/curl",
    "usr/bin/etcd",
    "usr/bin/mariadb",
    "usr/bin/redis-check-rdb",
    "usr/bin/redis-cli",
    "usr/sbin/mariadbd",
];

pub(crate) fn image_archive(workspace: &Workspace) -> PathBuf {
    workspace.tools().join("apps/apps.tar")
}

pub(super) fn missing(workspace: &Workspace) -> Option<String> {
    let is_installed = stamp(workspace).is_ok_and(|stamp| stamp.is_current()) && image_archive(workspace).is_file();
    (!is_installed).then(|| "an image with the real applications".to_owned())
}

pub(super) fn install(workspace: &Workspace) -> Result<()> {
    ensure!(downloads::HAS_CONDA_PACKAGES, "cannot build the image of the real applications: it needs x86-64");
    let build_folder = downloads::create_build_folder(workspace, "apps")?;
    let apt = PrivateApt::new(workspace, "apps", &[STABLE_SUITE])?;
    let root = apt.unpack(&PACKAGES.split_whitespace().map(str::to_owned).collect::<Vec<_>>())?;
    unpack_prometheus(&root)?;
    copy_jars(&kafka_pom(workspace), &build_folder, &root.join("opt/kafka"))?;
    copy_libraries(&root)?;
    link_programs(&root)?;
    symlink(format!("/{JAVA_HOME}/bin/java"), root.join("bin/java")).context("cannot link java")?;
    let accounts = "root:x:0:0::/:/bin/sh\napp:x:1001:1001::/tmp:/bin/sh\n";
    fs::write(root.join("etc/passwd"), accounts).context("cannot write the image's users")?;
    let container_config = json!({ "User": "1001", "Entrypoint": ["/bin/sh"] });
    let config =
        ImageConfig { name: IMAGE.to_owned(), architecture: "amd64", container_config, layer: LayerFormat::Plain };
    let archive = build_folder.join("apps.tar");
    oci::pack_image(&root, &config, &archive)?;
    move_into_place(&archive, &image_archive(workspace))?;
    fs::remove_dir_all(&build_folder).with_context(|| format!("cannot remove {}", build_folder.display()))?;
    apt.remove()?;
    stamp(workspace)?.write()
}

/// Downloads the dependencies of `pom` to the folder `jars`.
pub(super) fn copy_jars(pom: &Path, build_folder: &Path, jars: &Path) -> Result<()> {
    if debian::missing_programs(&BUILD_PROGRAMS).is_some() {
        debian::install_programs(&BUILD_PROGRAMS)?;
    }
    let mut maven = Command::new("mvn");
    maven.args(["--quiet", "--batch-mode", "--file"]).arg(pom);
    maven.arg(format!("-Dmaven.repo.local={}", build_folder.join("maven").display()));
    maven.arg(format!("-DoutputDirectory={}", jars.display()));
    maven.args(["-DincludeScope=runtime", "-DexcludeArtifactIds=rocksdbjni"]);
    shell::run(maven.arg("org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies"))
}

/// Copies the libraries that the programs load and that no unpacked package has.
fn copy_libraries(root: &Path) -> Result<()> {
    let java = ["server/libjvm", "libjli", "libzip", "libnet"].map(|name| format!("{JAVA_HOME}/lib/{name}.so"));
    let folders = ["usr/lib/x86_64-linux-gnu", "lib/x86_64-linux-gnu"].map(|folder| root.join(folder));
    let mut ldd = Command::new("ldd");
    ldd.current_dir(root).env("LD_LIBRARY_PATH", std::env::join_paths(folders)?).args(LINKED).args(java);
    let libraries =
        list_needed_files(&shell::read_output(&mut ldd)?).into_iter().filter(|path| !path.starts_with(root));
    shell::run(Command::new("cp").args(["--dereference", "--parents"]).args(libraries).arg(root))
}

/// Links the programs of busybox that no unpacked package has.
pub(super) fn link_programs(root: &Path) -> Result<()> {
    let tools = shell::read_output(Command::new(root.join("bin/busybox")).arg("--list"))?;
    for name in tools.lines() {
        let link = root.join("bin").join(name);
        if fs::symlink_metadata(&link).is_err() {
            symlink("/bin/busybox", &link).with_context(|| format!("cannot link {}", link.display()))?;
        }
    }
    Ok(())
}

fn kafka_pom(workspace: &Workspace) -> PathBuf {
    workspace.root().join("testing/apps/kafka.pom.xml")
}

fn stamp(workspace: &Workspace) -> Result<InstallStamp> {
    let pom = fs::read_to_string(kafka_pom(workspace)).context("cannot read Kafka's version")?;
    Ok(InstallStamp::new(workspace, "apps", format!("{PACKAGES}\n{}\n{pom}", PROMETHEUS.sha256)))
}
