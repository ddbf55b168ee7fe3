//! The cluster on which the scenarios run: its nodes, the programs for its pods, and its daemons.
//!
//! The lab's nodes share the machine's file system. So pods mount their programs from the output folder, and no image
//! has to be built.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::thread;

use anyhow::{Context, Result, bail, ensure};
use serde_json::json;
use tracer_harness::kubectl::Kubectl;
use tracer_harness::processes::pause;
use tracer_harness::shell;
use tracer_harness::tally::Tally;
use tracer_harness::workspace::Workspace;
use tracer_system::clock;

/// The name of the DaemonSet, of its namespace and of its container.
const TRACER: &str = "mesh-tracer";

/// A running cluster with Istio and mesh-tracer.
pub struct TestCluster<'w> {
    pub workspace: &'w Workspace,
    pub kubectl: Kubectl,
    pub out: PathBuf,
    pub client_node: String,
    pub server_node: String,
    /// The end of the names of this run's namespaces.
    pub suffix: String,
}

impl<'w> TestCluster<'w> {
    /// Chooses the nodes, and puts mesh-tracer into the output folder.
    pub fn prepare(workspace: &'w Workspace, kubeconfig: &Path, out: &Path, same_node: bool) -> Result<Self> {
        let mut cluster = Self {
            workspace,
            kubectl: Kubectl::new(workspace, kubeconfig)?,
            out: std::path::absolute(out)?,
            client_node: String::new(),
            server_node: String::new(),
            suffix: format!("-run{:05}", clock::wall().as_second() % 100_000),
        };
        let list = ["get", "nodes", "--output=jsonpath={.items[*].metadata.name}"];
        let nodes = cluster.kubectl.run(&list)?;
        let last = nodes.split_whitespace().next_back().context("the cluster has no node")?;
        let first = nodes.split_whitespace().next().filter(|_| !same_node).unwrap_or(last);
        (cluster.client_node, cluster.server_node) = (first.to_owned(), last.to_owned());
        create_empty_folder(&cluster.programs())?;
        create_empty_folder(&cluster.tapes())?;
        cluster.copy_program(&workspace.target_folder()?.join("debug").join(TRACER))?;
        Ok(cluster)
    }

    pub fn programs(&self) -> PathBuf {
        self.out.join("programs")
    }

    /// Returns the folder of the nodes' whole tapes.
    pub fn tapes(&self) -> PathBuf {
        self.out.join("tapes")
    }

    /// Returns the folder with the configuration of a node.
    pub fn node_folder(&self, node: &str) -> PathBuf {
        self.kubectl.kubeconfig().with_file_name(node)
    }

    pub fn mesh_tracer(&self) -> Command {
        self.kubectl.client(self.programs().join(TRACER))
    }

    /// Chooses the build of mesh-tracer for `replace_daemons`.
    pub fn copy_program(&self, built: &Path) -> Result<()> {
        // Running daemons keep the file that they have mounted.
        let next = self.programs().join("next");
        shell::run(Command::new("strip").arg("-o").arg(&next).arg(built))?;
        fs::rename(next, self.programs().join(TRACER)).context("cannot replace the daemons' program")
    }

    /// Restarts the daemons with the program of this checkout, and waits until they are ready.
    pub fn replace_daemons(&self, has_tapes: bool) -> Result<()> {
        self.restart_daemons(has_tapes.then_some(0))
    }

    /// Does the same in a run with several restarts. With the number of their `life`, the new daemons write tapes.
    pub fn restart_daemons(&self, life: Option<usize>) -> Result<()> {
        let kubectl = self.kubectl.in_namespace(TRACER);
        let get = ["get", "daemonset", TRACER, "--output=jsonpath={.spec.template.spec.containers[0].args}"];
        let mut args: Vec<String> = serde_json::from_str(&kubectl.run(&get)?)?;
        args.retain(|arg| !arg.starts_with("--tape="));
        args.extend(life.map(|life| format!("--tape=/tapes/$(NODE_NAME)-{life}.tape")));
        let patch = json!({ "spec": {
            "updateStrategy": { "rollingUpdate": { "maxUnavailable": "100%" } },
            "template": {
                "metadata": { "annotations": { "failure-tests": clock::wall().to_string() } },
                "spec": {
                    "containers": [{ "name": TRACER, "args": args, "volumeMounts": [
                        { "name": "program", "mountPath": "/mesh-tracer", "readOnly": true },
                        { "name": "tapes", "mountPath": "/tapes" },
                    ] }],
                    "volumes": [
                        { "name": "program", "hostPath": { "path": self.programs().join(TRACER) } },
                        { "name": "tapes", "hostPath": { "path": self.tapes() } },
                    ],
                },
            },
        } });
        kubectl.run(&["patch", "daemonset", TRACER, "--patch", &patch.to_string()])?;
        let status = ["rollout", "status", "daemonset", TRACER, "--timeout=180s"];
        kubectl.run(&status).map(drop)
    }

    /// Saves the logs of the daemons. Fails if one of them has restarted.
    pub fn check_daemons(&self) -> Result<()> {
        let kubectl = self.kubectl.in_namespace(TRACER);
        let columns = "--output=custom-columns=POD:.metadata.name,RESTARTS:.status.containerStatuses[0].restartCount";
        let pods = kubectl.run(&["get", "pods", "--no-headers", columns])?;
        let mut restarted = Vec::new();
        for line in pods.lines() {
            let [pod, restarts] = line.split_whitespace().collect::<Vec<_>>()[..] else { continue };
            let previous = (restarts != "0").then_some("--previous");
            let log = kubectl.run(&[&["logs", pod], previous.as_slice()].concat())?;
            fs::write(self.out.join(format!("{pod}.log")), log).context("cannot save the log of a daemon")?;
            restarted.extend(previous.map(|_| pod));
        }
        ensure!(restarted.is_empty(), "these daemons restarted: {}", restarted.join(", "));
        Ok(())
    }
}

/// Returns whether the lab's nodes enforce memory limits. They use only cgroup2, which has no controllers on a machine
/// that also mounts cgroup v1.
pub fn can_limit_memory() -> bool {
    let controllers = fs::read_to_string("/sys/fs/cgroup/cgroup.controllers").unwrap_or_default();
    ["cpu", "memory"].iter().all(|needed| controllers.split_whitespace().any(|name| name == *needed))
}

pub fn create_empty_folder(folder: &Path) -> Result<()> {
    if folder.exists() {
        fs::remove_dir_all(folder).with_context(|| format!("cannot remove {}", folder.display()))?;
    }
    fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))
}

pub fn wait_seconds(seconds: u32) {
    (0..2 * seconds).for_each(|_| pause());
}

/// Waits for at most a minute and a half.
pub fn poll(what: &str, mut is_done: impl FnMut() -> Result<bool>) -> Result<()> {
    for _ in 0..180 {
        if is_done()? {
            return Ok(());
        }
        pause();
    }
    bail!("gave up waiting for {what}")
}

/// Runs `work` on each item, `lanes` items at a time. Returns the sum of the tallies, and all that `work` collected.
pub fn run_in_lanes<I: Sync, O: Send>(
    items: &[I],
    lanes: u8,
    work: impl Fn(&I, &mut Tally, &mut Vec<O>) + Sync,
) -> (Tally, Vec<O>) {
    let waiting = Mutex::new(items.iter());
    let take_next = || waiting.lock().unwrap_or_else(PoisonError::into_inner).next();
    let run_lane = || {
        let (mut tally, mut collected) = (Tally::default(), Vec::new());
        while let Some(item) = take_next() {
            work(item, &mut tally, &mut collected);
        }
        (tally, collected)
    };
    let (mut tally, mut collected) = (Tally::default(), Vec::new());
    thread::scope(|scope| {
        for lane in (0..lanes).map(|_| scope.spawn(run_lane)).collect::<Vec<_>>() {
            let (lane_tally, of_lane) = lane.join().unwrap_or((Tally { passed: 0, failed: 1 }, Vec::new()));
            tally += lane_tally;
            collected.extend(of_lane);
        }
    });
    (tally, collected)
}
