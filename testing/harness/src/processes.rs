//! The processes that the demo and the benchmarks start: the mesh-tracer daemon, the lab, and an API server.

mod daemon;

use std::io::{BufRead, BufReader, Lines, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::workspace::Workspace;
pub use daemon::{Daemon, DaemonBuilder, Deviation, FactsSource};

/// How long to wait for something that must happen. The limit only ends a test that hangs.
const PATIENCE: Duration = Duration::from_mins(2);

/// A child process. Dropping this value sends SIGTERM to the process. If its parent dies before the drop, the kernel
/// sends SIGTERM instead (see `command_with_death_signal`).
pub struct ChildProcess {
    pub child: Child,
}

/// Starts the lab with the demo's mesh in the folder `mesh`. The lab makes the calls of the demo, prints the results as
/// JSON lines, and keeps running. Unless `is_quiet`, it then prints how to enter the pods.
pub fn start_lab(programs: &Path, mesh: &Path, is_quiet: bool) -> Result<ChildProcess> {
    let mut command = command_with_death_signal(&programs.join("tracer-lab"));
    command.args(["run", "demo", "--json", "--keep", "--folder"]).arg(mesh);
    command.args(is_quiet.then_some("--quiet")).stdout(Stdio::piped());
    ChildProcess::start(command)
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

/// Repeats `attempt` until it returns a value. Returns `None` after `PATIENCE`.
pub fn poll<T>(attempt: impl FnMut() -> Option<T>) -> Option<T> {
    poll_with_pauses(0.5, attempt)
}

/// Like [`poll`], with at most `longest` seconds between two attempts.
fn poll_with_pauses<T>(longest: f64, mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
    let elapsed = crate::shell::start_stopwatch();
    loop {
        let value = attempt();
        if value.is_some() || elapsed() > PATIENCE.as_secs_f64() {
            return value;
        }
        // The pauses grow, so that a long wait leaves the processor to other tests.
        #[expect(clippy::disallowed_methods, reason = "polls, because there is no notification")]
        thread::sleep(Duration::from_secs_f64((elapsed() / 20.0).clamp(0.005, longest)));
    }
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
