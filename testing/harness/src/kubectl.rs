//! Runs kubectl, other clients of a cluster, and the commands that mesh-tracer prints.

use std::borrow::Borrow;
use std::ffi::OsStr;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::thread;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::processes::command_with_death_signal;
use crate::shell;
use crate::workspace::Workspace;

/// kubectl for one cluster.
#[derive(Clone, Debug)]
pub struct Kubectl {
    /// The folder that contains the program.
    programs: PathBuf,
    kubeconfig: PathBuf,
    namespace: Option<String>,
    folder: Option<PathBuf>,
    transcript: Option<Transcript>,
}

#[derive(Clone, Debug)]
struct Transcript {
    file: PathBuf,
    read_time: fn() -> String,
}

impl Kubectl {
    /// Uses the kubectl that `cargo xtask setup` installs.
    pub fn new(workspace: &Workspace, kubeconfig: &Path) -> Result<Self> {
        Self::from_programs(workspace.tools().join("kubernetes/bin"), kubeconfig)
    }

    /// Uses the kubectl in the folder `programs`.
    pub fn from_programs(programs: PathBuf, kubeconfig: &Path) -> Result<Self> {
        let kubeconfig = std::path::absolute(kubeconfig).context("cannot find the kubeconfig")?;
        Ok(Self { programs, kubeconfig, namespace: None, folder: None, transcript: None })
    }

    /// Returns a copy that passes `--namespace`. Pasted commands must name their namespace themselves.
    #[must_use]
    pub fn in_namespace(&self, namespace: &str) -> Self {
        Self { namespace: Some(namespace.to_owned()), ..self.clone() }
    }

    /// Returns a copy whose kubectl looks for files in `folder`.
    #[must_use]
    pub fn in_folder(&self, folder: &Path) -> Self {
        Self { folder: Some(folder.to_owned()), ..self.clone() }
    }

    /// Returns a copy that appends the time, the arguments and the output of each finished command to `file`.
    #[must_use]
    pub fn with_transcript(&self, file: PathBuf, read_time: fn() -> String) -> Self {
        Self { transcript: Some(Transcript { file, read_time }), ..self.clone() }
    }

    pub fn kubeconfig(&self) -> &Path {
        &self.kubeconfig
    }

    /// Returns a command for another client of the cluster, such as mesh-tracer or istioctl.
    pub fn client(&self, program: impl AsRef<OsStr>) -> Command {
        let mut client = Command::new(program);
        client.envs(self.variables());
        client
    }

    /// All clusters of the lab have one address but different CRDs, so they must not share a discovery cache.
    fn variables(&self) -> [(&'static str, PathBuf); 2] {
        [("KUBECONFIG", self.kubeconfig.clone()), ("KUBECACHEDIR", self.kubeconfig.with_extension("cache"))]
    }

    pub fn command(&self, args: &[&str]) -> Command {
        self.add_arguments(Command::new(self.programs.join("kubectl")), args)
    }

    /// Returns a command whose kubectl ends with the thread that starts it.
    pub fn background_command(&self, args: &[&str]) -> Command {
        self.add_arguments(command_with_death_signal(&self.programs.join("kubectl")), args)
    }

    /// Runs kubectl and returns its stdout. If it fails, the error contains its stderr.
    pub fn run(&self, args: &[&str]) -> Result<String> {
        self.read_output(&mut self.command(args), &[0])
    }

    /// Runs kubectl with `input` on its stdin.
    pub fn run_with_input(&self, args: &[&str], input: &str) -> Result<String> {
        let mut command = self.command(args);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().context("cannot start kubectl")?;
        let mut stdin = child.stdin.take().context("the stdin of kubectl is not a pipe")?;
        // kubectl may fill its output pipe before it has read all input.
        let (output, written) = thread::scope(|scope| {
            let writer = scope.spawn(move || stdin.write_all(input.as_bytes()));
            (child.wait_with_output(), writer.join())
        });
        let stdout = self.check_output(&command, &output.context("cannot read the output of kubectl")?, &[0])?;
        ensure!(matches!(written, Ok(Ok(()))), "kubectl {} did not read its input", args.join(" "));
        Ok(stdout)
    }

    pub fn apply_file(&self, file: &str) -> Result<()> {
        self.run(&["apply", "--filename", file]).map(drop)
    }

    pub fn apply_text(&self, manifests: &str) -> Result<()> {
        self.run_with_input(&["apply", "--filename", "-"], manifests).map(drop)
    }

    /// Runs commands as if a user had pasted them into a POSIX shell. Stops at the first one that fails, as `sh -e` does.
    pub fn paste(&self, commands: &str) -> Result<()> {
        ensure!(!commands.trim().is_empty(), "there is no command to paste");
        let path = std::env::join_paths([self.programs.clone()].into_iter().chain(shell::search_path()))?;
        self.read_output(self.client("sh").env("PATH", path).args(["-e", "-c", commands]), &[0]).map(drop)
    }

    /// Runs a command and returns its stdout. Fails unless it exits with one of `statuses`.
    pub fn read_output(&self, command: &mut Command, statuses: &[i32]) -> Result<String> {
        let output = command.stdin(Stdio::null()).output();
        let output = output.with_context(|| format!("cannot start {}", command.get_program().display()))?;
        self.check_output(command, &output, statuses)
    }

    fn add_arguments(&self, mut command: Command, args: &[&str]) -> Command {
        if let Some(folder) = &self.folder {
            command.current_dir(folder);
        }
        // The namespace comes first, because `exec` passes all that follows `--` to the container.
        command.args(self.namespace.iter().flat_map(|namespace| ["--namespace", namespace])).args(args);
        command.envs(self.variables());
        command
    }

    fn check_output(&self, command: &Command, output: &Output, statuses: &[i32]) -> Result<String> {
        let args = command.get_args().map(OsStr::to_string_lossy).collect::<Vec<_>>().join(" ");
        let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        if let Some(Transcript { file, read_time }) = &self.transcript {
            let opened = File::options().create(true).append(true).open(file);
            let written = opened.and_then(|mut to| write!(to, "\n### {} {args}\n{stdout}{stderr}", read_time()));
            written.with_context(|| format!("cannot write {}", file.display()))?;
        }
        let (program, status) = (command.get_program().display(), output.status);
        let is_expected = status.code().is_some_and(|code| statuses.contains(&code));
        ensure!(is_expected, "{program} {args} ended with {status}: {}", stderr.trim_end());
        Ok(stdout.into_owned())
    }
}

/// Returns the `commands` of an answer in JSON as one text, for [`Kubectl::paste`].
pub fn join_commands(answer: &Value) -> Result<String> {
    let commands = answer["commands"].as_array().filter(|commands| !commands.is_empty());
    let commands = commands.with_context(|| format!("the answer has no commands: {answer}"))?;
    let lines: Option<Vec<_>> = commands.iter().map(Value::as_str).collect();
    Ok(chain_commands(&lines.context("a command is no string")?))
}

/// Returns a script that ends at the first command that fails. `sh -e` alone goes on after a failure on the left of `&&`.
pub fn chain_commands(commands: &[impl Borrow<str>]) -> String {
    commands.join("\n[ $? = 0 ]\n")
}
