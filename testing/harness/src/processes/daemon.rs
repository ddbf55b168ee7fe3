//! The daemon of the tests, the demo and the benchmarks. It runs as the DaemonSet runs it.

mod builder;
mod container;
mod manifest;

use std::fs;
use std::io::{self, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{ChildProcess, PATIENCE, command_with_death_signal, poll_with_pauses};
use crate::shell;
pub use builder::{DaemonBuilder, Deviation, FactsSource};
use container::Container;

const LOG_FILE: &str = "mesh-tracer.log";

/// A started `mesh-tracer run`. It ends when this value is dropped, or when this process ends.
pub struct Daemon {
    pub program: PathBuf,
    /// Its working directory, with its socket, journal, inventory and log.
    pub folder: PathBuf,
    pub listen: SocketAddr,
    pub stdout: Option<ChildStdout>,
    pid: u32,
    /// Its parent outside of the container.
    process: Mutex<Child>,
    container: Container,
    /// Whether the folder is removed with the daemon.
    is_temporary: bool,
}

impl Daemon {
    pub const FACTS: &str = "facts.yaml";
    pub const JOURNAL: &str = "flows.jsonl";
    pub const INVENTORY: &str = "connections.zst";
    pub const SOCKET: &str = "flows.sock";

    /// Starts the `mesh-tracer` in the folder `programs`, and waits until it is ready. `DaemonBuilder` has more settings.
    pub fn start(programs: &Path, folder: &Path, facts: FactsSource<'_>, extra_args: &[&str]) -> Result<Self> {
        DaemonBuilder::new(&programs.join("mesh-tracer"), facts).folder(folder).args(extra_args).start()
    }

    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// Returns its cgroup in cgroup2.
    pub fn cgroup(&self) -> &Path {
        &self.container.cgroups[0]
    }

    /// Returns the bytes that count towards its memory limit, without the cache of files, which the kernel can take back.
    pub fn read_charged_memory(&self) -> Result<u64> {
        self.container.read_charged_memory()
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    pub fn journal(&self) -> Result<String> {
        fs::read_to_string(self.path(Self::JOURNAL)).context("cannot read the journal")
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.path(LOG_FILE)).unwrap_or_default()
    }

    /// Waits until a line of the log contains this text. Returns the first such line.
    pub fn wait_for_log(&self, text: &str) -> Result<String> {
        // Benchmarks time this wait.
        let line = poll_with_pauses(0.01, || {
            let has_ended = self.exit_status().is_some();
            let log = self.log();
            let line = log.split_inclusive('\n').find(|line| line.contains(text) && line.ends_with('\n'));
            (line.is_some() || has_ended).then(|| line.map(|line| line.trim_end().to_owned()))
        });
        line.flatten().with_context(|| format!("mesh-tracer did not log {text:?}; {}", self.describe()))
    }

    /// Returns the whole HTTP response for this path.
    pub fn get(&self, path: &str) -> Result<String> {
        let get = || {
            let mut connection = TcpStream::connect(self.listen)?;
            connection.set_read_timeout(Some(PATIENCE))?;
            connection.write_all(format!("GET {path} HTTP/1.1\r\nhost: n\r\nconnection: close\r\n\r\n").as_bytes())?;
            io::read_to_string(connection)
        };
        get().with_context(|| format!("mesh-tracer does not answer {path}; {}", self.describe()))
    }

    pub fn metrics(&self) -> Result<String> {
        self.get("/metrics")
    }

    /// Sends a request to its socket, and returns the answer.
    pub fn ask(&self, request: &str) -> Result<String> {
        let mut socket = UnixStream::connect(self.path(Self::SOCKET))?;
        writeln!(socket, "{request}")?;
        Ok(io::read_to_string(socket)?)
    }

    /// Returns a command of mesh-tracer that asks this daemon, such as `status`.
    pub fn client(&self, args: &[&str]) -> Command {
        let mut command = command_with_death_signal(&self.program);
        command.args(args).args(["--socket", Self::SOCKET]).current_dir(&self.folder);
        command
    }

    /// Returns the output of `mesh-tracer status`.
    pub fn status(&self) -> Result<Value> {
        // Ignore the exit status. It only shows whether the daemon has a problem, and the JSON output shows that too.
        let output = self.client(&["status", "--output", "json"]).output().context("cannot start mesh-tracer")?;
        serde_json::from_slice(&output.stdout).with_context(|| format!("mesh-tracer status is not JSON: {output:?}"))
    }

    /// Returns the daemon's private memory in bytes.
    pub fn rss_anon(&self) -> Result<u64> {
        self.status()?["memory"]["rss_anon_bytes"].as_u64().context("the status of mesh-tracer has no memory usage")
    }

    /// Starts `mesh-tracer observe` with these arguments.
    pub fn observe(&self, args: &[&str], stdout: Stdio) -> Result<ChildProcess> {
        let mut observe = self.client(&["observe"]);
        observe.args(args).stdout(stdout).stderr(Stdio::null());
        ChildProcess::start(observe)
    }

    /// Returns what `mesh-tracer why` prints.
    pub fn why(&self, args: &[&str]) -> Result<String> {
        shell::read_output(self.client(&["why"]).args(args))
    }

    /// Sends the signal with this name, such as `STOP`.
    pub fn signal(&self, name: &str) -> Result<()> {
        ensure!(self.exit_status().is_none(), "cannot send SIG{name} to mesh-tracer; {}", self.describe());
        shell::run(Command::new("sh").args(["-c", &format!("kill -s {name} {}", self.pid)]))
    }

    pub fn wait(&self) -> Result<ExitStatus> {
        self.process.lock().unwrap_or_else(PoisonError::into_inner).wait().context("cannot wait for mesh-tracer")
    }

    /// Sends SIGTERM, and waits for the end. Fails unless the daemon has written all records and exits with 0.
    pub fn stop(&self) -> Result<()> {
        self.signal("TERM")?;
        let is_clean = self.wait()?.success() && !self.log().contains("unwritten records are lost");
        ensure!(is_clean, "mesh-tracer did not stop cleanly; {}", self.describe());
        Ok(())
    }

    /// Sends SIGKILL, and waits for the end.
    pub fn kill(&self) -> Result<()> {
        self.signal("KILL")?;
        self.wait().map(drop)
    }

    fn exit_status(&self) -> Option<ExitStatus> {
        self.process.lock().unwrap_or_else(PoisonError::into_inner).try_wait().ok()?
    }

    fn describe(&self) -> String {
        let state = self.exit_status().map_or("still runs".to_owned(), |status| format!("ended with {status}"));
        format!("it {state}, and its log is:\n{}", self.log())
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        self.container.end();
        let _ended = self.wait();
        if std::thread::panicking() {
            eprintln!("The daemon's files remain in {}. Its log is:\n{}", self.folder.display(), self.log());
        } else if self.is_temporary {
            let _removed = fs::remove_dir_all(&self.folder);
        }
    }
}
