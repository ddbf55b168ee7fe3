//! The processes of an API server, and the temporary folder in which they write.

use std::fs::{self, File};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::{sleep, timeout};

use crate::run;

/// The maximum time to wait until a program is ready. The start takes 3 s on an idle machine, and 10 s on a busy one.
/// With 100,000 pods in etcd, the start takes 20 s.
const TIMEOUT: Duration = Duration::from_mins(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A running etcd or kube-apiserver. Dropping this value kills the process.
pub(super) struct ServerProcess {
    child: Child,
    name: &'static str,
    log: PathBuf,
}

/// Builds a command that runs `program`. The kernel kills the program as soon as the thread that started it ends. So
/// start the command with `run::spawn_child`, which uses a thread that lives as long as this process.
pub(super) fn command_with_death_signal(program: &Path) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "--"]).arg(program);
    command
}

impl ServerProcess {
    /// Starts a process. Its stderr is appended to `NAME.log` in `folder`.
    pub(super) fn start(mut command: Command, folder: &Path, name: &'static str) -> Result<Self> {
        let log = folder.join(format!("{name}.log"));
        let output = File::options().create(true).append(true).open(&log);
        let output = output.with_context(|| format!("cannot create {}", log.display()))?;
        command.current_dir(folder).stdin(Stdio::null()).stdout(Stdio::null()).stderr(output).process_group(0);
        let child = run::spawn_child(command).with_context(|| format!("cannot start {name}"))?;
        Ok(Self { child, name, log })
    }

    pub(super) fn id(&self) -> u32 {
        self.child.id()
    }

    pub(super) fn signal(&self, signal: Signal) -> Result<()> {
        kill_process(Pid::from_child(&self.child), signal).with_context(|| format!("cannot signal {}", self.name))
    }

    /// Polls until the process is ready. Fails if it ends or takes too long.
    pub(super) async fn wait_until(&mut self, is_ready: impl AsyncFn() -> bool) -> Result<()> {
        let name = self.name;
        let ready = async {
            while !is_ready().await {
                if let Some(status) = self.child.try_wait().with_context(|| format!("cannot watch {name}"))? {
                    bail!("{name} ended with {status}");
                }
                sleep(POLL_INTERVAL).await;
            }
            Ok(())
        };
        let ready = timeout(TIMEOUT, ready).await.with_context(|| format!("{name} is not ready after {TIMEOUT:?}"));
        ready.flatten().with_context(|| self.last_log_lines())
    }

    fn last_log_lines(&self) -> String {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<_> = log.lines().collect();
        lines[lines.len().saturating_sub(10)..].join("\n")
    }
}

/// Polls until `condition` is true. To wait until a `ServerProcess` is ready, use `ServerProcess::wait_until`, which
/// also fails as soon as the process ends.
pub(crate) async fn wait_until(description: &str, condition: impl AsyncFn() -> Result<bool>) -> Result<()> {
    let done = async {
        while !condition().await? {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    };
    timeout(TIMEOUT, done).await.with_context(|| format!("{description}: not yet after {TIMEOUT:?}")).flatten()
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        // Both calls fail only if the child was reaped before.
        let _killed = self.child.kill();
        let _reaped = self.child.wait();
    }
}

/// A shell script that waits until its stdin closes, and then removes the folder `$0`. It retries, because processes
/// that are being killed may still write to this folder.
const CLEANUP_SCRIPT: &str = r#"cat; until rm -rf -- "$0" 2>/dev/null; do :; done"#;

/// A temporary folder that is removed when this value is dropped, or when this process ends.
///
/// Tests keep their API server in a `static`, which Rust never drops. So `Drop` alone cannot remove the folder.
/// Instead, a shell runs `CLEANUP_SCRIPT`, with a pipe from this process as its stdin. When this process ends, the
/// kernel closes the pipe, and the shell removes the folder.
pub(crate) struct TempFolder {
    path: PathBuf,
    cleaner: Child,
    cleaner_stdin: Option<ChildStdin>,
}

impl TempFolder {
    /// Creates the folder in the machine's temporary directory, such as `/tmp`. The path must be short, because the
    /// folder will contain Unix sockets, whose paths are limited to 108 characters.
    pub(crate) fn create() -> Result<Self> {
        static FOLDERS: AtomicU32 = AtomicU32::new(0);
        let number = FOLDERS.fetch_add(1, Ordering::Relaxed);
        let path = std::env::temp_dir().join(format!("tracer-lab-{}-{number}", std::process::id()));
        // The folder contains keys and tokens, so only its owner may enter it.
        fs::DirBuilder::new().mode(0o700).create(&path).with_context(|| format!("cannot create {}", path.display()))?;
        let mut cleaner = Command::new("sh");
        cleaner
            .args(["-c", CLEANUP_SCRIPT])
            .arg(&path)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        // The shell gets its own process group, so that Ctrl-C ends only the test and the cleanup still runs.
        let mut cleaner = cleaner.process_group(0).spawn().context("cannot start sh")?;
        let cleaner_stdin = cleaner.stdin.take();
        Ok(Self { path, cleaner, cleaner_stdin })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for TempFolder {
    fn drop(&mut self) {
        drop(self.cleaner_stdin.take());
        let _removed = self.cleaner.wait();
    }
}
