//! The processes that the demo and the benchmarks start: the mesh-tracer daemon, the lab, and an API server.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Lines, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde_json::Value;

use crate::workspace::Workspace;

const LOG_FILE: &str = "mesh-tracer.log";
const SOCKET_FILE: &str = "flows.sock";
/// The maximum number of polls until the daemon is ready. There are 100 polls a second. The limit is high, because in
/// `cargo xtask bench cluster` the daemon must first read 100,000 pods.
const MAX_POLLS: u32 = 6000;

/// A child process. Dropping this value sends SIGTERM to the process. If its parent dies before the drop, the kernel
/// sends SIGTERM instead (see `command_with_death_signal`).
pub struct ChildProcess {
    pub child: Child,
}

/// A running mesh-tracer daemon that is ready.
pub struct Daemon {
    pub programs: PathBuf,
    pub folder: PathBuf,
    pub listen: SocketAddr,
    process: ChildProcess,
}

/// The source of the daemon's facts.
#[derive(Clone, Copy)]
pub enum FactsSource<'a> {
    File(&'a Path),
    /// The API server of this kubeconfig.
    Kube(&'a Path),
}

/// Starts the lab with the demo's mesh in the folder `mesh`. The lab makes the calls of the demo, prints the results as
/// JSON lines, and keeps running. Unless `is_quiet`, it then prints how to enter the pods.
pub fn start_lab(programs: &Path, mesh: &Path, is_quiet: bool) -> Result<ChildProcess> {
    let mut command = command_with_death_signal(&programs.join("tracer-lab"));
    command.args(["run", "demo", "--json", "--keep", "--folder"]).arg(mesh);
    command.args(is_quiet.then_some("--quiet")).stdout(Stdio::piped());
    ChildProcess::start(command)
}

impl Daemon {
    /// Starts a daemon and waits until it is ready. `extra_args` are additional flags of `mesh-tracer run`.
    pub fn start(programs: &Path, folder: &Path, facts: FactsSource<'_>, extra_args: &[&str]) -> Result<Self> {
        let listen = free_local_address()?;
        let log = folder.join(LOG_FILE);
        let mut command = command_with_death_signal(&programs.join("mesh-tracer"));
        match facts {
            FactsSource::File(file) => command.args(["run", "--facts"]).arg(file),
            FactsSource::Kube(kubeconfig) => command.args(["run", "--kube"]).env("KUBECONFIG", kubeconfig),
        };
        command.args(["--node-name", "node-1", "--journal", "flows.jsonl"]);
        // `SOCKET_FILE` is a relative path. The path of a Unix socket is limited to 108 bytes, and an absolute path
        // into the checkout could be longer.
        command.args(["--socket", SOCKET_FILE, "--listen", &listen.to_string()]).args(extra_args).current_dir(folder);
        command.stderr(File::create(&log).with_context(|| format!("cannot create {}", log.display()))?);
        let process = ChildProcess::start(command)?;
        let mut daemon = Self { programs: programs.to_path_buf(), folder: folder.to_path_buf(), listen, process };
        daemon.wait_until_ready()?;
        Ok(daemon)
    }

    /// Returns the output of `mesh-tracer status`.
    pub fn status(&self) -> Result<Value> {
        let mut status = Command::new(self.programs.join("mesh-tracer"));
        status.args(["status", "--socket", SOCKET_FILE, "--output", "json"]).current_dir(&self.folder);
        // Ignore the exit status. It only shows whether the daemon has a problem, and the JSON output shows that too.
        let output = status.output().context("cannot start mesh-tracer status")?;
        serde_json::from_slice(&output.stdout).context("mesh-tracer status is not JSON")
    }

    /// Returns the daemon's private memory in bytes.
    pub fn rss_anon(&self) -> Result<u64> {
        self.status()?["memory"]["rss_anon_bytes"].as_u64().context("the status of mesh-tracer has no memory usage")
    }

    pub fn metrics(&self) -> Result<String> {
        http_get(self.listen, "/metrics").context("mesh-tracer does not answer a scrape")
    }

    pub fn pid(&self) -> u32 {
        self.process.child.id()
    }

    /// Starts `mesh-tracer observe` with these arguments.
    pub fn observe(&self, args: &[&str], stdout: Stdio) -> Result<ChildProcess> {
        let mut observe = command_with_death_signal(&self.programs.join("mesh-tracer"));
        observe.args(["observe", "--socket", SOCKET_FILE]).args(args).current_dir(&self.folder);
        observe.stdout(stdout).stderr(Stdio::null());
        ChildProcess::start(observe)
    }

    /// Returns what `mesh-tracer why` prints.
    pub fn why(&self, args: &[&str]) -> Result<String> {
        let mut why = command_with_death_signal(&self.programs.join("mesh-tracer"));
        crate::shell::read_output(why.args(["why", "--socket", SOCKET_FILE]).args(args).current_dir(&self.folder))
    }

    fn wait_until_ready(&mut self) -> Result<()> {
        for _ in 0..MAX_POLLS {
            if let Some(status) = self.process.child.try_wait().context("cannot read the exit status of mesh-tracer")? {
                bail!("mesh-tracer ended with {status}:\n{}", self.read_log());
            }
            if http_get(self.listen, "/readyz").is_ok_and(|response| response.starts_with("HTTP/1.1 200")) {
                return Ok(());
            }
            #[expect(clippy::disallowed_methods, reason = "polls, because readiness is only available over HTTP")]
            thread::sleep(Duration::from_millis(10));
        }
        bail!("mesh-tracer is not ready after {} s:\n{}", MAX_POLLS / 100, self.read_log())
    }

    fn read_log(&self) -> String {
        fs::read_to_string(self.folder.join(LOG_FILE)).unwrap_or_default()
    }
}

impl ChildProcess {
    pub fn start(mut command: Command) -> Result<Self> {
        let child = command.spawn().with_context(|| format!("cannot start {}", command.get_program().display()))?;
        Ok(Self { child })
    }
}

impl Drop for ChildProcess {
    /// Sends SIGTERM, so that the process can clean up, and waits for its end.
    fn drop(&mut self) {
        if let Ok(None) = self.child.try_wait() {
            let signalled = Command::new("kill").arg(self.child.id().to_string()).status();
            if signalled.is_ok_and(|status| status.success()) {
                let _ended = self.child.wait();
            }
        }
    }
}

/// Waits half a second between two polls.
pub fn pause() {
    #[expect(clippy::disallowed_methods, reason = "polls, because there is no notification")]
    thread::sleep(Duration::from_millis(500));
}

/// Returns a command whose process gets SIGTERM from the kernel as soon as its parent thread ends.
pub fn command_with_death_signal(program: &Path) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "TERM", "--"]).arg(program);
    command
}

/// Returns a local address with a free port.
fn free_local_address() -> Result<SocketAddr> {
    let listener = TcpListener::bind(("127.0.0.1", 0)).context("no free port on 127.0.0.1")?;
    listener.local_addr().context("cannot read the port of a socket")
}

fn http_get(listen: SocketAddr, path: &str) -> std::io::Result<String> {
    let mut connection = TcpStream::connect_timeout(&listen, Duration::from_secs(1))?;
    connection.set_read_timeout(Some(Duration::from_secs(1)))?;
    write!(connection, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
    let mut response = String::new();
    connection.read_to_string(&mut response)?;
    Ok(response)
}

/// mesh-tracer's ServiceAccount, as `namespace/name`. `manifests/base/rbac.yaml` binds its roles to this account.
const SERVICE_ACCOUNT: &str = "mesh-tracer/mesh-tracer";

/// A running `tracer-lab api-server`, which executes commands from its stdin.
pub struct ApiServerProcess {
    _process: ChildProcess,
    stdin: ChildStdin,
    stdout: Lines<BufReader<ChildStdout>>,
    /// The kubeconfig of mesh-tracer's ServiceAccount.
    pub kubeconfig: PathBuf,
    /// The process IDs of etcd and the API server.
    pub pids: Vec<u32>,
}

impl ApiServerProcess {
    /// Starts an API server with the roles of `manifests/base/rbac.yaml`. `extra_args` are additional flags of
    /// `tracer-lab api-server`, such as `--seed FILE`, which adds the objects in a file.
    pub fn start(workspace: &Workspace, programs: &Path, extra_args: &[&str]) -> Result<Self> {
        let mut command = command_with_death_signal(&programs.join("tracer-lab"));
        command.args(["api-server", "--account", SERVICE_ACCOUNT]);
        command.arg("--apply").arg(workspace.root().join("manifests/base/rbac.yaml")).args(extra_args);
        let mut process = ChildProcess::start({
            command.stdin(Stdio::piped()).stdout(Stdio::piped());
            command
        })?;
        let missing_pipe = "an API server without pipes";
        let stdin = process.child.stdin.take().context(missing_pipe)?;
        let stdout = BufReader::new(process.child.stdout.take().context(missing_pipe)?).lines();
        let mut server = Self { _process: process, stdin, stdout, kubeconfig: PathBuf::new(), pids: Vec::new() };
        let reply = server.read_reply()?;
        server.kubeconfig = reply["kubeconfig"].as_str().context("the API server printed no kubeconfig")?.into();
        let pids = reply["pids"].as_array().context("the API server printed no process IDs")?;
        server.pids = pids.iter().filter_map(|pid| pid.as_u64()?.try_into().ok()).collect();
        Ok(server)
    }

    /// Sends a command and returns the reply.
    pub fn send_command(&mut self, command: &str) -> Result<Value> {
        writeln!(self.stdin, "{command}").context("the API server has ended; its output is above")?;
        self.read_reply()
    }

    fn read_reply(&mut self) -> Result<Value> {
        let line = self.stdout.next().context("the API server has ended; its output is above")??;
        serde_json::from_str(&line).with_context(|| format!("the output of the API server is not JSON: {line}"))
    }
}
