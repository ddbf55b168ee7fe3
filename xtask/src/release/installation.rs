//! Installs mesh-tracer outside the checkout as `docs/releases.md` describes, and traces a connection with it.

use std::fs;
use std::io::{Read, Write};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use super::{VERSION, read, write};
use crate::image::create_empty_folder;
use crate::processes::{self, Daemon, FactsSource};
use crate::shell;
use crate::workspace::Workspace;

/// The maximum number of polls until the journal has the connection. There are two polls a second.
const MAX_POLLS: u32 = 60;

/// The settings of the workspace's profile `dev` that affect most dependencies. A package has no profiles, so its
/// installation needs these settings to reuse the compiled dependencies.
const DEV_PROFILE: &str = "profile.dev.debug = 'line-tables-only'\nprofile.dev.package.'*'.debug = false\n";

/// Installs the last commit with `cargo install --git`, and the working tree from the files of `cargo package`.
pub(crate) fn test_installation(workspace: &Workspace) -> Result<()> {
    // The folder is outside the checkout, so that cargo finds neither the workspace nor its settings.
    let folder = std::env::temp_dir().join(format!("mesh-tracer-installation-{}", std::process::id()));
    install_from_git(workspace, &folder.join("git"))?;
    install_from_packages(workspace, &folder.join("packages"))?;
    fs::remove_dir_all(&folder).with_context(|| format!("cannot remove {}", folder.display()))
}

fn install_from_git(workspace: &Workspace, folder: &Path) -> Result<()> {
    create_empty_folder(folder)?;
    let url = format!("file://{}", workspace.root().display());
    shell::run(cargo_install(workspace, folder)?.args(["--git", &url, "mesh-tracer"]))?;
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
    let mut config = vec![DEV_PROFILE.to_owned()];
    // A package asks crates.io for its dependencies. The patches replace ours with the unpacked folders.
    for name in own_crates(&read(&program.join("Cargo.lock"))?) {
        unpack(name)?;
        let path = folder.join(format!("{name}-{VERSION}"));
        config.push(format!("patch.crates-io.{name}.path = '{}'\n", path.display()));
    }
    let config_file = folder.join("patches.toml");
    write(&config_file, &config.concat())?;
    // `--offline` ensures that cargo downloads no stranger's crate with the name of one of ours.
    shell::run(&mut workspace.cargo(&["fetch", "--locked"]))?;
    let mut cargo = cargo_install(workspace, folder)?;
    shell::run(cargo.arg("--offline").arg("--config").arg(config_file).arg("--path").arg(program))?;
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
    let facts = workspace.root().join("testing/lab/meshes/demo/cluster.yaml");
    let daemon = Daemon::start(folder, folder, FactsSource::File(&facts), &["--scope", "all"])?;
    let (client_port, server_port) = make_connection(own_address()?).context("cannot connect to this machine")?;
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

/// Returns an address of this machine other than 127.0.0.1, because mesh-tracer ignores connections within 127.0.0.0/8.
fn own_address() -> Result<IpAddr> {
    let addresses = shell::read_output(Command::new("hostname").arg("--all-ip-addresses"))?;
    let address = addresses.split_whitespace().find_map(|address| address.parse().ok());
    address.context("this machine has only loopback addresses; add another address to one of its interfaces")
}

/// Sends an HTTP request to a listener at `address`, and answers it. Returns the ports of the client and the server.
fn make_connection(address: IpAddr) -> std::io::Result<(u16, u16)> {
    const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let listener = TcpListener::bind((address, 0))?;
    let mut client = TcpStream::connect(listener.local_addr()?)?;
    let (mut server, client_address) = listener.accept()?;
    client.write_all(REQUEST)?;
    server.read_exact(&mut [0; REQUEST.len()])?;
    server.write_all(b"HTTP/1.1 204 No Content\r\n\r\n")?;
    drop(server);
    client.read_to_end(&mut Vec::new())?;
    Ok((client_address.port(), listener.local_addr()?.port()))
}
