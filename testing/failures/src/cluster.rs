//! The cluster on which the scenarios run: its nodes, the programs for its pods, and its daemons.
//!
//! The lab's nodes share the machine's file system. So pods mount their programs from the output folder, and no image
//! has to be built.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use tracer_harness::shell;
use tracer_harness::workspace::Workspace;
use tracer_system::clock;

use crate::scenario::source_folder;

/// The name of the DaemonSet, of its namespace and of its container.
const TRACER: &str = "mesh-tracer";

/// A running cluster with Istio and mesh-tracer.
pub(crate) struct TestCluster<'w> {
    pub(crate) workspace: &'w Workspace,
    kubeconfig: PathBuf,
    pub(crate) out: PathBuf,
    pub(crate) client_node: String,
    pub(crate) server_node: String,
    /// The end of the names of this run's namespaces.
    pub(crate) suffix: String,
}

impl<'w> TestCluster<'w> {
    /// Chooses the nodes, and puts the programs into the output folder.
    pub(crate) fn prepare(
        workspace: &'w Workspace,
        kubeconfig: &Path,
        out: Option<&Path>,
        same_node: bool,
    ) -> Result<Self> {
        let out = out.map_or(workspace.target_folder()?.join("failures"), Path::to_owned);
        let mut cluster = Self {
            workspace,
            kubeconfig: std::path::absolute(kubeconfig)?,
            out: std::path::absolute(out)?,
            client_node: String::new(),
            server_node: String::new(),
            suffix: format!("-run{:05}", clock::wall().as_second() % 100_000),
        };
        let list = ["get", "nodes", "--output=jsonpath={.items[*].metadata.name}"];
        let nodes = shell::read_output(cluster.kubectl("default").args(list))?;
        let last = nodes.split_whitespace().next_back().context("the cluster has no node")?;
        let first = nodes.split_whitespace().next().filter(|_| !same_node).unwrap_or(last);
        (cluster.client_node, cluster.server_node) = (first.to_owned(), last.to_owned());
        cluster.copy_programs()?;
        Ok(cluster)
    }

    pub(crate) fn programs(&self) -> PathBuf {
        self.out.join("programs")
    }

    /// Returns the folder of the nodes' whole tapes.
    pub(crate) fn tapes(&self) -> PathBuf {
        self.out.join("tapes")
    }

    pub(crate) fn kubectl(&self, namespace: &str) -> Command {
        let mut kubectl = Command::new(self.workspace.tools().join("kubernetes/bin/kubectl"));
        kubectl.env("KUBECONFIG", &self.kubeconfig).args(["--namespace", namespace]);
        kubectl
    }

    pub(crate) fn mesh_tracer(&self) -> Command {
        let mut command = Command::new(self.programs().join(TRACER));
        command.env("KUBECONFIG", &self.kubeconfig);
        command
    }

    fn copy_programs(&self) -> Result<()> {
        let (programs, sources) = (self.programs(), source_folder(self.workspace));
        create_empty_folder(&programs)?;
        create_empty_folder(&self.tapes())?;
        let built = self.workspace.target_folder()?.join("debug").join(TRACER);
        shell::run(Command::new("strip").arg("-o").arg(programs.join(TRACER)).arg(built))?;
        let mut go = Command::new("go");
        go.current_dir(sources.join("app")).env("GOWORK", "off").env("CGO_ENABLED", "0");
        shell::run(go.args(["build", "-trimpath", "-buildvcs=false", "-o"]).arg(programs.join("app")))?;
        let nginx = [self.workspace.tools().join("nginx"), sources.join("nginx.conf")];
        shell::run(Command::new("cp").arg("-r").args(nginx).arg(&programs))?;
        // The applications do not run as root.
        shell::run(Command::new("chmod").args(["-R", "a+rX"]).arg(&programs))
    }

    /// Restarts the daemons with the program of this checkout, and waits until they are ready.
    pub(crate) fn replace_daemons(&self, has_tapes: bool) -> Result<()> {
        let get = ["get", "daemonset", TRACER, "--output=jsonpath={.spec.template.spec.containers[0].args}"];
        let mut args: Vec<String> = serde_json::from_str(&shell::read_output(self.kubectl(TRACER).args(get))?)?;
        args.retain(|arg| !arg.starts_with("--tape="));
        args.extend(has_tapes.then(|| "--tape=/tapes/$(NODE_NAME).tape".to_owned()));
        let patch = json!({ "spec": {
            "updateStrategy": { "rollingUpdate": { "maxUnavailable": "100%" } },
            "template": {
                "metadata": { "annotations": { "failure-tests": self.suffix } },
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
        shell::read_output(self.kubectl(TRACER).args(["patch", "daemonset", TRACER, "--patch", &patch.to_string()]))?;
        let status = ["rollout", "status", "daemonset", TRACER, "--timeout=180s"];
        shell::read_output(self.kubectl(TRACER).args(status)).map(drop)
    }

    /// Saves the logs of the daemons. Fails if one of them has restarted.
    pub(crate) fn check_daemons(&self) -> Result<()> {
        let columns = "--output=custom-columns=POD:.metadata.name,RESTARTS:.status.containerStatuses[0].restartCount";
        let pods = shell::read_output(self.kubectl(TRACER).args(["get", "pods", "--no-headers", columns]))?;
        let mut restarted = Vec::new();
        for line in pods.lines() {
            let [pod, restarts] = line.split_whitespace().collect::<Vec<_>>()[..] else { continue };
            let previous = (restarts != "0").then_some("--previous");
            let log = shell::read_output(self.kubectl(TRACER).args(["logs", pod]).args(previous))?;
            fs::write(self.out.join(format!("{pod}.log")), log).context("cannot save the log of a daemon")?;
            restarted.extend(previous.map(|_| pod));
        }
        ensure!(restarted.is_empty(), "these daemons restarted: {}", restarted.join(", "));
        Ok(())
    }
}

/// Returns whether the lab's nodes enforce memory limits. They use only cgroup2, which has no controllers on a machine
/// that also mounts cgroup v1.
pub(crate) fn can_limit_memory() -> bool {
    let controllers = fs::read_to_string("/sys/fs/cgroup/cgroup.controllers").unwrap_or_default();
    ["cpu", "memory"].iter().all(|needed| controllers.split_whitespace().any(|name| name == *needed))
}

pub(crate) fn create_empty_folder(folder: &Path) -> Result<()> {
    if folder.exists() {
        fs::remove_dir_all(folder).with_context(|| format!("cannot remove {}", folder.display()))?;
    }
    fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))
}
