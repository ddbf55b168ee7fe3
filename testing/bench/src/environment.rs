//! Starts the daemon and the workloads that a benchmark measures.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::Value;
use tracer_harness::processes::{Daemon, DaemonBuilder, Deviation, FactsSource, pause};
use tracer_harness::shell;
use tracer_harness::workspace::{Profile, Workspace};

/// The address range of the benchmarks' pods. These pods do not run: they exist only in the daemon's facts.
/// `BenchEnvironment::run_lab` adds the range to the loopback interface, so that connections to the pods succeed.
const POD_RANGE: &str = "10.177.0.1/24";

/// The number of pods that `tracer-lab storm` connects to. They have consecutive addresses
/// that begin at `FIRST_POD`. The client itself uses the address `FIRST_POD` too.
const PODS: u8 = 64;
pub(crate) const FIRST_POD: &str = "10.177.0.1";

pub(crate) const NO_BUDGET: &str = "--pod-budget=off";

/// The built programs, a folder for the daemon, and two files of facts. `facts` describes the demo's cluster, and
/// `no_facts` is an empty list.
pub(crate) struct BenchEnvironment {
    pub(crate) programs: PathBuf,
    pub(crate) folder: PathBuf,
    pub(crate) facts: PathBuf,
    pub(crate) no_facts: PathBuf,
}

/// Removes the journals and the inventory of an earlier daemon, which the next one would read.
pub(crate) fn remove_daemon_files(folder: &Path) -> Result<()> {
    for entry in fs::read_dir(folder)? {
        let name = entry?.file_name();
        if name == Daemon::INVENTORY || name.to_string_lossy().starts_with(Daemon::JOURNAL) {
            fs::remove_file(folder.join(name)).context("cannot remove a file of an earlier daemon")?;
        }
    }
    Ok(())
}

impl BenchEnvironment {
    pub(crate) fn prepare(workspace: &Workspace, folder: &str) -> Result<Self> {
        Self::build(workspace, folder, Profile::Release)
    }

    pub(crate) fn build(workspace: &Workspace, folder: &str, profile: Profile) -> Result<Self> {
        let programs = workspace.build_programs(profile, &["mesh-tracer", "tracer-lab"])?;
        let folder = workspace.target_folder()?.join(folder);
        fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
        let facts = workspace.root().join("testing/lab/meshes/demo/cluster.yaml");
        let no_facts = folder.join("nothing.yaml");
        fs::write(&no_facts, "apiVersion: v1\nkind: List\nitems: []\n")
            .context("cannot write an empty list of facts")?;
        Ok(Self { programs, folder, facts, no_facts })
    }

    /// Replaces the facts of the demo with the pods from `FIRST_POD` on.
    pub(crate) fn with_pods(self) -> Result<Self> {
        let facts = self.folder.join("pods.yaml");
        fs::write(&facts, (1..=PODS).map(pod_manifest).collect::<String>()).context("cannot write the pods")?;
        Ok(Self { facts, ..self })
    }

    /// Starts a daemon with the facts of the demo. It has no budget, so that it describes every connection of a load.
    pub(crate) fn start_daemon(&self, extra_args: &[&str]) -> Result<Daemon> {
        self.start_version(&self.programs, &self.facts, &[&[NO_BUDGET], extra_args].concat())
    }

    pub(crate) fn start_daemon_without_facts(&self) -> Result<Daemon> {
        self.start_version(&self.programs, &self.no_facts, &[])
    }

    /// Starts the daemon in the folder `programs`, without the journal and the inventory of an earlier one.
    pub(crate) fn start_version(&self, programs: &Path, facts: &Path, extra_args: &[&str]) -> Result<Daemon> {
        self.prepare_version(programs, FactsSource::File(facts))?.args(extra_args).start()
    }

    /// Removes the files of an earlier daemon, and returns the settings for the one in the folder `programs`.
    pub(crate) fn prepare_version<'a>(&self, programs: &Path, facts: FactsSource<'a>) -> Result<DaemonBuilder<'a>> {
        remove_daemon_files(&self.folder)?;
        let mut builder = DaemonBuilder::new(&programs.join("mesh-tracer"), facts);
        if programs != self.programs {
            builder = builder.deviate(Deviation::OlderProgram, "the benchmark compares with a released version");
        }
        Ok(builder.folder(&self.folder))
    }

    /// Runs `tracer-lab` and returns its JSON output. Each run has its own network namespace, so that its sockets in
    /// TIME_WAIT affect no other run.
    pub(crate) fn run_lab(&self, args: &[&str]) -> Result<Value> {
        serde_json::from_str(&shell::read_output(&mut self.lab_command(args))?)
            .context("the output of the workload is not JSON")
    }

    pub(crate) fn lab_command(&self, args: &[&str]) -> Command {
        let script = format!(r#"ip link set lo up && ip addr add {POD_RANGE} dev lo && exec "$0" "$@""#);
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", &script]).arg(self.programs.join("tracer-lab")).args(args);
        command
    }
}

/// Returns the manifest of a pod without a sidecar. The pod has no owner, so it is a workload of its own.
fn pod_manifest(number: u8) -> String {
    let name = format!("app-{number}");
    let ip = format!("10.177.0.{number}");
    format!(
        "---\napiVersion: v1\nkind: Pod\nmetadata: {{name: {name}, namespace: bench, uid: {name}}}\n\
         spec: {{nodeName: node-1, containers: [{{name: c}}]}}\n\
         status: {{phase: Running, podIP: {ip}, podIPs: [{{ip: {ip}}}]}}\n"
    )
}

/// Returns a duration from the output of `tracer-lab`, in seconds.
pub(crate) fn read_seconds(output: &Value, field: &str) -> Result<f64> {
    let part =
        |name: &str| output[field][name].as_f64().with_context(|| format!("the workload reports no {name} of {field}"));
    Ok(part("secs")? + part("nanos")? / 1e9)
}

/// Waits until the daemon's event counters stop changing, which shows that it has read all events. Returns the daemon's
/// status.
pub(crate) fn wait_until_settled(daemon: &Daemon) -> Result<Value> {
    let mut previous = Value::Null;
    for _ in 0..17 {
        let status = daemon.status()?;
        if status["events"] == previous {
            return Ok(status);
        }
        previous = status["events"].clone();
        // The status gets its counts once a second.
        (0..3).for_each(|_| pause());
    }
    anyhow::bail!("mesh-tracer still reads events 25 s after the workload has ended")
}
