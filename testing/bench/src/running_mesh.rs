//! The lab's mesh `strict` for the benchmarks `grpc` and `mesh`: real Envoys with Istio's configuration.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tracer_harness::processes::{ChildProcess, Daemon, command_with_death_signal};
use tracer_harness::shell;
use tracer_harness::workspace::Workspace;

use crate::cpu_time::read_cpu_time;
use crate::environment::BenchEnvironment;

/// The clients of `tracer-lab`, each with its port of the pod `data/db-0`.
pub(crate) const HTTP: &str = "requests --to 10.244.1.20:9200 --host db.data.svc.cluster.local:9200";
pub(crate) const TCP: &str = "requests --to 10.244.1.20:9400";
pub(crate) const GRPC: &str = "grpc --to 10.244.1.20:9500 --authority db.data.svc.cluster.local:9500";

const FOLDER: &str = "testing/lab/meshes/strict";
const PROXIES: &str = "envoy.json";
const FACTS: &str = "cluster.yaml";

/// The mesh, for as long as this value lives.
pub(crate) struct RunningMesh {
    process: ChildProcess,
    lab: PathBuf,
    run: String,
    facts: PathBuf,
}

impl RunningMesh {
    pub(crate) fn start(workspace: &Workspace, environment: &BenchEnvironment) -> Result<Self> {
        Self::start_from(&workspace.root().join(FOLDER), environment)
    }

    /// Starts the same mesh with access logs. They have Envoy's default format, and are written to `/dev/null`.
    pub(crate) fn start_with_access_logs(workspace: &Workspace, environment: &BenchEnvironment) -> Result<Self> {
        let folder = environment.folder.join("access-logs");
        shell::run(Command::new("cp").arg("-rT").arg(workspace.root().join(FOLDER)).arg(&folder))?;
        let mut proxies: Value = serde_json::from_slice(&fs::read(folder.join(PROXIES))?)?;
        ensure!(add_access_logs(&mut proxies) > 0, "{PROXIES} has no filter that can write an access log");
        fs::write(folder.join(PROXIES), proxies.to_string())?;
        Self::start_from(&folder, environment)
    }

    fn start_from(folder: &Path, environment: &BenchEnvironment) -> Result<Self> {
        let lab = environment.programs.join("tracer-lab");
        let mut command = command_with_death_signal(&lab);
        command.args(["up", "strict", "--folder"]).arg(folder).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut process = ChildProcess::start(command)?;
        let stdout = process.child.stdout.take().context("the lab has no output")?;
        let run =
            BufReader::new(stdout).lines().next().context("cannot start the mesh; try `tracer-lab up strict`")??;
        Ok(Self { process, lab, run, facts: folder.join(FACTS) })
    }

    pub(crate) fn start_daemon(&self, programs: &Path, environment: &BenchEnvironment) -> Result<Daemon> {
        environment.start_version(programs, &self.facts, &[])
    }

    /// Runs one of the clients in the pod `shop/client`, and returns its output.
    pub(crate) fn call(&self, client: &str, flags: &str) -> Result<Value> {
        let mut command = Command::new(&self.lab);
        command.args(["exec", "--run", &self.run, "shop/client", "--"]).arg(&self.lab);
        command.args(client.split(' ')).args(flags.split(' '));
        serde_json::from_str(&shell::read_output(&mut command)?).context("the output of the client is not JSON")
    }

    /// Returns the processor time so far of the two sidecars on the way of the clients.
    pub(crate) fn read_proxy_time(&self) -> Result<Duration> {
        let parent = format!("\nPPid:\t{}\n", self.process.child.id());
        let is_on_the_way = |pid: &u32| {
            let read = |file: &str| fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
            let has_config = |pod: &str| read("cmdline").contains(&format!("/{pod}/{PROXIES}"));
            read("status").contains(&parent) && (has_config("shop.client") || has_config("data.db-0"))
        };
        let pids = fs::read_dir("/proc")?.flatten().filter_map(|process| process.file_name().to_str()?.parse().ok());
        let proxies: Vec<u32> = pids.filter(is_on_the_way).collect();
        ensure!(proxies.len() == 2, "the lab has {} of the two sidecars", proxies.len());
        proxies.into_iter().map(read_cpu_time).sum()
    }
}

/// Returns the number of filters that have got a log.
fn add_access_logs(config: &mut Value) -> usize {
    let kind = config["@type"].as_str().unwrap_or_default();
    if kind.ends_with(".HttpConnectionManager") || kind.ends_with(".TcpProxy") {
        let kind = "type.googleapis.com/envoy.extensions.access_loggers.file.v3.FileAccessLog";
        config["access_log"] = json!([{"name": "file", "typed_config": {"@type": kind, "path": "/dev/null"}}]);
        return 1;
    }
    match config {
        Value::Array(items) => items.iter_mut().map(add_access_logs).sum(),
        Value::Object(fields) => fields.values_mut().map(add_access_logs).sum(),
        _ => 0,
    }
}
