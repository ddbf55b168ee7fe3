//! Provides what the pods need: the image on the nodes, and the folder that they mount as `/apps`.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::Value;
use tracer_failure_tests::cluster::TestCluster;
use tracer_harness::shell;

/// Writes the programs, the certificates and the shipped alert rules.
pub(crate) fn write_pod_files(cluster: &TestCluster<'_>) -> Result<()> {
    let (root, programs) = (cluster.workspace.root(), cluster.programs());
    let sources = root.join("testing/day");
    shell::run(Command::new("cp").arg("-rT").arg(sources.join("apps")).arg(&programs))?;
    let mut go = Command::new("go");
    go.current_dir(sources.join("apps/go")).env("GOWORK", "off").env("CGO_ENABLED", "0");
    shell::run(go.args(["build", "-trimpath", "-buildvcs=false", "-o"]).arg(programs.join("go-client")))?;
    shell::read_output(Command::new("bash").arg(sources.join("certificates.sh")).current_dir(&programs))?;
    let rules = fs::read_to_string(root.join("manifests/components/prometheus-operator/rules.yaml"));
    let rules: Value = serde_saphyr::from_str(&rules.context("cannot read the alert rules")?)?;
    fs::write(programs.join("rules.yaml"), rules["spec"].to_string()).context("cannot write the alert rules")?;
    // The applications do not run as root.
    shell::run(Command::new("chmod").args(["-R", "a+rX"]).arg(&programs))
}

/// Puts the image on both nodes, so that any cluster of the lab will do.
pub(crate) fn import_image(cluster: &TestCluster<'_>) -> Result<()> {
    let tools = cluster.workspace.tools();
    for node in ["node1", "node2"] {
        let socket = find_node_process(cluster, node)?.join("root/run/containerd/containerd.sock");
        let mut ctr = Command::new(tools.join("node/bin/ctr"));
        ctr.arg("--address").arg(socket).args(["--namespace", "k8s.io", "images", "import"]);
        shell::read_output(ctr.arg(tools.join("day/day.tar")))?;
    }
    Ok(())
}

/// Returns the folder in `/proc` of a node's first process.
fn find_node_process(cluster: &TestCluster<'_>, node: &str) -> Result<PathBuf> {
    let arguments = format!("cluster-node\0{}\0", cluster.node_folder(node).join("node.json").display());
    let is_node = |process: &PathBuf| {
        let command = fs::read_to_string(process.join("cmdline")).unwrap_or_default();
        command.split_once('\0').is_some_and(|(_, own)| own == arguments)
    };
    let found = fs::read_dir("/proc")?.flatten().map(|entry| entry.path()).find(is_node);
    found
        .with_context(|| format!("cannot find the lab's {node}; try `cargo xtask cluster up --istio --bare --nodes 2`"))
}
