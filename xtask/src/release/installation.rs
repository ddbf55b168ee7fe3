//! Installs mesh-tracer outside the checkout as `docs/releases.md` describes, and traces a connection with it.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use super::{UNOPTIMIZED, VERSION, read, write};
use crate::image::create_empty_folder;
use crate::processes::{self, Daemon, FactsSource};
use crate::setup::{self, Part};
use crate::shell;
use crate::workspace::Workspace;

/// The maximum number of polls until the journal has the connection. There are two polls a second.
const MAX_POLLS: u32 = 60;

/// Installs the working tree with `cargo install --git`, and from the files of `cargo package`.
pub(crate) fn test_installation(workspace: &Workspace) -> Result<()> {
    // The folder is outside the checkout, so that cargo finds neither the workspace nor its settings.
    let folder = std::env::temp_dir().join(format!("mesh-tracer-installation-{}", std::process::id()));
    install_from_git(workspace, &folder.join("git"))?;
    install_from_packages(workspace, &folder.join("packages"))?;
    fs::remove_dir_all(&folder).with_context(|| format!("cannot remove {}", folder.display()))
}

fn install_from_git(workspace: &Workspace, folder: &Path) -> Result<()> {
    create_empty_folder(folder)?;
    // The result of this part counts for the current files, so they get a commit in a repository of their own.
    let repository = folder.join("repository");
    for args in [&["init", "--quiet"][..], &["add", "--all"], &["commit", "--quiet", "--message=snapshot"]] {
        let mut git = Command::new("git");
        git.env("GIT_DIR", &repository).env("GIT_WORK_TREE", workspace.root()).env("GIT_CONFIG_GLOBAL", "/dev/null");
        shell::run(git.args(["-c", "user.name=test", "-c", "user.email=test@example.com"]).args(args))?;
    }
    let url = format!("file://{}", repository.display());
    shell::run(cargo_install(workspace, folder)?.args(UNOPTIMIZED).args(["--git", &url, "mesh-tracer"]))?;
    trace_connection(workspace, &folder.join("bin"))
}

fn install_from_packages(workspace: &Workspace, folder: &Path) -> Result<()> {
    create_empty_folder(folder)?;
    // The installation compiles the packages, so `cargo package` need not compile them too.
    shell::run(&mut workspace.cargo(&["package", "--workspace", "--locked", "--allow-dirty", "--no-verify"]))?;
    let packages = workspace.target_folder()?.join("package");
    let unpack = |name: &str| {
        let file = packages.join(format!("{name}-{VERSION}.crate"));
        shell::run(Command::new("tar").args(["--touch", "-xf"]).arg(file).arg("-C").arg(folder))
    };
    unpack("mesh-tracer")?;
    let program = folder.join(format!("mesh-tracer-{VERSION}"));
    let mut config = Vec::new();
    // A package asks crates.io for its dependencies. The patches replace ours with the unpacked folders.
    for name in own_crates(&read(&program.join("Cargo.lock"))?) {
        unpack(name)?;
        let path = folder.join(format!("{name}-{VERSION}"));
        config.push(format!("patch.crates-io.{name}.path = '{}'\n", path.display()));
    }
    // A package has no profiles. With those of the workspace, it reuses the compiled dependencies.
    let manifest = read(&workspace.root().join("Cargo.toml"))?;
    config.push(manifest[manifest.find("\n[profile.").context("Cargo.toml has no profile")?..].to_owned());
    let config_file = folder.join("patches.toml");
    write(&config_file, &config.concat())?;
    // `--offline` ensures that cargo downloads no stranger's crate with the name of one of ours.
    shell::run(&mut workspace.cargo(&["fetch", "--locked"]))?;
    let mut cargo = cargo_install(workspace, folder)?;
    cargo.arg("--offline").arg("--config").arg(config_file).args(UNOPTIMIZED);
    shell::run(cargo.arg("--path").arg(program))?;
    trace_connection(workspace, &folder.join("bin"))
}

/// Returns the libraries of this project in a `Cargo.lock`.
fn own_crates(lock_file: &str) -> impl Iterator<Item = &str> {
    let names = lock_file.lines().filter_map(|line| line.strip_prefix("name = \"")?.strip_suffix('"'));
    names.filter(|name| name.starts_with("tracer-"))
}

/// Returns a command that installs into `folder/bin`, and that cannot find bpf-linker.
fn cargo_install(workspace: &Workspace, folder: &Path) -> Result<Command> {
    // The toolchain's own folder is added, because rustup's `cargo` may be in the same folder as bpf-linker.
    let path = std::iter::once(shell::sysroot()?.join("bin")).chain(shell::search_path());
    let path = std::env::join_paths(path.filter(|folder| !folder.join("bpf-linker").exists()))?;
    let mut cargo = workspace.cargo(&["install", "--locked", "--debug"]);
    cargo.current_dir(folder).env("PATH", path).env("CARGO_INCREMENTAL", "0");
    cargo.arg("--root").arg(folder).arg("--target-dir").arg(workspace.target_folder()?);
    Ok(cargo)
}

/// Starts the `mesh-tracer` in `folder`, makes a connection on this machine, and waits for its record in the journal.
pub(super) fn trace_connection(workspace: &Workspace, folder: &Path) -> Result<()> {
    setup::ensure(workspace, &[Part::MeshPrograms])?;
    let facts = workspace.root().join("testing/lab/meshes/demo/cluster.yaml");
    let daemon = Daemon::start(folder, folder, FactsSource::File(&facts), &["--scope", "all"])?;
    let (client_port, server_port) = make_connection()?;
    for _ in 0..MAX_POLLS {
        let journal = read(&daemon.folder.join("flows.jsonl"))?;
        let mut records = journal.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let is_ours =
            |record: &Value| record["client"]["port"] == client_port && record["server"]["port"] == server_port;
        if let Some(record) = records.find(is_ours) {
            ensure!(record["first_bytes"]["send"] == "http", "the probes did not see the request: {record}");
            println!("{}/mesh-tracer traced a connection from port {client_port} to {server_port}", folder.display());
            return Ok(());
        }
        processes::pause();
    }
    bail!("the journal in {} has no connection from port {client_port} to {server_port}", folder.display())
}

/// Makes an HTTP request in a new network namespace, and answers it. Returns the ports of the client and the server.
///
/// The namespace has an address of its own, because mesh-tracer ignores connections within 127.0.0.0/8.
fn make_connection() -> Result<(u16, u16)> {
    const NETWORK: &str = r#"ip link set lo up && ip address add 192.0.2.1/32 dev lo && exec python3 -c "$0""#;
    const CALL: &str = r"
import socket
listener = socket.create_server(('192.0.2.1', 0))
client = socket.create_connection(listener.getsockname())
server, address = listener.accept()
client.sendall(b'GET / HTTP/1.1\r\nHost: localhost\r\n\r\n')
server.recv(100)
server.sendall(b'HTTP/1.1 204 No Content\r\n\r\n')
server.close()
client.recv(100)
print([address[1], listener.getsockname()[1]])
";
    let mut unshare = Command::new("unshare");
    unshare.env("PATH", std::env::join_paths(shell::search_path())?).args(["--net", "sh", "-c", NETWORK, CALL]);
    serde_json::from_str(&shell::read_output(&mut unshare)?).context("the connection's ports are missing")
}
