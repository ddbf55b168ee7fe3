//! A whole Kubernetes on this machine: API server, etcd, scheduler, controller-manager, and nodes with kubelet,
//! containerd, runc and kube-proxy.
//!
//! A node is a set of Linux namespaces and a cgroup, in which the same programs run as on a real node. Nodes have the
//! addresses 10.88.0.2 and up. The pods of node N are in 10.244.N.0/24, and Services are in 10.96.0.0/16. The machine
//! has routes to all these addresses, and the nodes have no route to any other. Every cluster uses the same addresses,
//! so only one cluster can run at a time.

mod config;
mod node;

use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::PoisonError;

use anyhow::{Context, Result, bail};
use ipnet::Ipv4Net;
use serde_json::{Value, json};

use crate::isolation::{self, Netns, run_with_input};
use crate::kubernetes::{ApiClient, TempFolder, wait_until};
use crate::programs::{self, NodePrograms};
use crate::run::{self, ChildProcess, Run, RunGuard};
use config::{ADMIN, NodeSettings};
pub use node::{NodeArgs, RuncArgs};

/// Settings for a new cluster.
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    /// The number of nodes. The first one also runs the control plane.
    pub nodes: u8,
    /// Archives of images, in the format of Docker or OCI. containerd imports them on every node.
    pub images: Vec<PathBuf>,
    /// Whether the Node objects name the ranges of their pods. On EKS and OpenShift, they do not.
    pub has_pod_cidrs: bool,
    /// Whether the kubelets give pods the DNS server of `istio/dns.yaml`. Otherwise, only pods with a `dnsConfig` have one.
    pub has_dns: bool,
    pub network: PodNetwork,
}

impl ClusterOptions {
    /// Returns the settings for nodes with pod CIDRs and the lab's own network, and without DNS.
    pub fn new(nodes: u8, images: Vec<PathBuf>) -> Self {
        Self { nodes, images, has_pod_cidrs: true, has_dns: false, network: PodNetwork::Bridge }
    }
}

/// The components that connect pods and translate the addresses of Services.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum, serde::Serialize, serde::Deserialize)]
pub enum PodNetwork {
    /// A bridge on each node, routes between the nodes, and kube-proxy
    Bridge,
    /// Only kube-proxy. The nodes become Ready when you have installed a network plugin
    Plugin,
    /// The same without kube-proxy
    PluginAlone,
}

/// A running cluster. Dropping it removes everything that it created. This cleanup also runs after a panic, SIGHUP,
/// SIGINT or SIGTERM.
pub struct Cluster {
    kubectl: PathBuf,
    nodes: Vec<NodeHandle>,
    folder: TempFolder,
    _run: RunGuard,
}

impl Cluster {
    /// Starts a cluster. Returns when pods can be created, and every node is Ready or waits for a network plugin.
    pub async fn up(options: &ClusterOptions) -> Result<Self> {
        programs::check_requirements()?;
        let programs = NodePrograms::locate()?;
        let tracer_lab = programs::locate_tracer_lab()?;
        run::remove_dead_runs().context("cannot remove what a killed run left behind")?;
        let folder = TempFolder::create()?;
        // From here on, dropping `run` removes everything that was created.
        let run = run::guard(Run::begin()?)?;
        config::write_credentials(folder.path(), options.nodes)?;
        let namespaces = run.create_resource(|| create_network(&run, options.nodes, options.network))?;
        start_registry(&run).await?;
        let kubectl = programs.kubernetes("kubectl");
        let mut nodes = Vec::new();
        for (netns, number) in namespaces.iter().zip(1..) {
            let settings = NodeSettings {
                number,
                folder: folder.path().to_path_buf(),
                programs: programs.clone(),
                images: options.images.clone(),
                has_dns: options.has_dns,
                network: options.network,
                runc: runc_program(folder.path(), &tracer_lab, &programs)?,
            };
            nodes.push(NodeHandle::start(&run, netns, &tracer_lab, &settings)?);
        }
        let mut cluster = Self { kubectl, nodes, folder, _run: run };
        cluster.wait_until_ready(options).await?;
        Ok(cluster)
    }

    /// Returns the administrator's kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        config::kubeconfig_of(self.folder.path(), ADMIN)
    }

    /// Builds a command that runs kubectl as the administrator.
    pub fn kubectl(&self) -> Command {
        let mut kubectl = Command::new(&self.kubectl);
        // kubectl keeps its discovery cache in HOME.
        kubectl.env("KUBECONFIG", self.kubeconfig()).env("HOME", self.folder.path());
        kubectl
    }

    /// Returns a client with the administrator's token.
    pub fn api(&self) -> ApiClient {
        config::admin_client(self.folder.path())
    }

    /// Returns a folder that is removed with the cluster.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Ends a node without a warning, as if its machine had lost power, and deletes it from the cluster.
    pub fn destroy_node(&self, number: u8) -> Result<()> {
        let node = self.nodes.iter().find(|node| node.number == number).context("the cluster has no such node")?;
        node.process.lock().unwrap_or_else(PoisonError::into_inner).kill().context("cannot end a node")?;
        run_program(self.kubectl().args(["delete", "node", &format!("node{number}")])).map(drop)
    }

    async fn wait_until_ready(&mut self, options: &ClusterOptions) -> Result<()> {
        let api = self.api();
        let nodes = &self.nodes;
        let check_nodes = || nodes.iter().try_for_each(NodeHandle::check_running);
        wait_until("the nodes exist", async || {
            check_nodes()?;
            Ok(count_items(&api, "/api/v1/nodes", |_| true).await == nodes.len())
        })
        .await?;
        for number in (1..).take(if options.has_pod_cidrs { nodes.len() } else { 0 }) {
            let node = json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": format!("node{number}") } });
            let range = pod_range(number).to_string();
            api.patch(&node, "", &json!({ "spec": { "podCIDR": range, "podCIDRs": [range] } })).await?;
        }
        let accounts = "/api/v1/namespaces/default/serviceaccounts";
        wait_until("the nodes are Ready", async || {
            check_nodes()?;
            let ready = options.network != PodNetwork::Bridge
                || count_items(&api, "/api/v1/nodes", is_ready).await == nodes.len();
            // The API server admits pods only if the ServiceAccount `default` exists.
            Ok(ready && count_items(&api, accounts, |account| account["metadata"]["name"] == "default").await == 1)
        })
        .await
    }
}

async fn start_registry(run: &Run) -> Result<()> {
    // Where the setup has no package, it asks for crane on the PATH.
    let installed = programs::tools_folder().join("crane");
    let mut crane = Command::new(if installed.is_file() { installed } else { "crane".into() });
    crane.args(["registry", "serve", "--address", &REGISTRY_ADDRESS.to_string()]);
    let log = run.folder().join("registry.log");
    crane.stdin(Stdio::null()).stdout(Stdio::null()).stderr(fs::File::create(&log)?);
    let process = run.spawn(crane).context("cannot start the registry; install crane with `cargo xtask setup`")?;
    wait_until("the registry listens", async || {
        let ended = process.lock().unwrap_or_else(PoisonError::into_inner).try_wait()?;
        let log = fs::read_to_string(&log)?;
        match ended {
            Some(status) => bail!("the registry ended with {status}: {log}"),
            None => Ok(log.contains("serving on port")),
        }
    })
    .await
}

/// Requests the list at `path`, and counts its matching items. Returns 0 if the API server does not answer.
async fn count_items(api: &ApiClient, path: &str, matches: impl Fn(&Value) -> bool) -> usize {
    let Ok(response) = api.get(path).await else { return 0 };
    let Ok(list) = response.object() else { return 0 };
    list["items"].as_array().map_or(0, |items| items.iter().filter(|item| matches(item)).count())
}

pub(crate) fn is_ready(node_or_pod: &Value) -> bool {
    let conditions = node_or_pod["status"]["conditions"].as_array();
    conditions.is_some_and(|all| all.iter().any(|one| one["type"] == "Ready" && one["status"] == "True"))
}

/// Runs a program and returns its output. An error contains its stderr.
pub(crate) fn run_program(command: &mut Command) -> Result<String> {
    let name = command.get_program().to_string_lossy().into_owned();
    let output = command.output().with_context(|| format!("cannot run {name}"))?;
    if !output.status.success() {
        bail!("{name}: {}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The machine's own address in the network of the nodes. Pods can reach it.
pub const MACHINE_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 88, 0, 1);
/// The registry from which the nodes can pull. It has no TLS and no logins, and keeps its images in memory.
pub const REGISTRY_ADDRESS: SocketAddrV4 = SocketAddrV4::new(MACHINE_ADDRESS, 5959);
/// The address of the API server, which runs on the first node.
const API_ADDRESS: Ipv4Addr = node_address(1);
const SERVICE_RANGE: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 96, 0, 0), 16);
const POD_RANGE: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 244, 0, 0), 16);

const fn node_address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 88, 0, number + 1)
}

const fn pod_range(number: u8) -> Ipv4Net {
    Ipv4Net::new_assert(Ipv4Addr::new(10, 244, number, 0), 24)
}

/// Creates the network namespaces of the nodes and returns them in order.
///
/// A Linux bridge named `switch` connects the nodes and the machine. The bridge has its own network namespace.
fn create_network(run: &Run, nodes: u8, network: PodNetwork) -> Result<Vec<Netns>> {
    let mut names = vec![run.netns_name("switch")];
    names.extend((1..=nodes).map(|number| run.netns_name(&format!("node{number}"))));
    let mut namespaces = Netns::create_all(&names)?;
    let switch = namespaces.remove(0);
    let machine_link = run.link_name(0);
    switch.run_inside(|| {
        let mut batch = vec!["link add switch type bridge".to_owned(), "link set switch up".to_owned()];
        // The other end of this veth pair goes into the machine's own network namespace. That namespace has no name, so
        // we identify it by the id of this process.
        batch.push(format!("link add port0 type veth peer name {machine_link} netns {}", std::process::id()));
        for (netns, number) in namespaces.iter().zip(1..=nodes) {
            batch.push(format!("link add port{number} type veth peer name eth0 netns {}", netns.name()));
        }
        batch.extend((0..=nodes).map(|number| format!("link set port{number} master switch up")));
        run_ip_commands(&batch)
    })?;
    let mut batch =
        vec![format!("address add {MACHINE_ADDRESS}/24 dev {machine_link}"), format!("link set {machine_link} up")];
    batch.extend((1..=nodes).map(|number| format!("route add {} via {}", pod_range(number), node_address(number))));
    batch.push(format!("route add {SERVICE_RANGE} via {API_ADDRESS}"));
    run_ip_commands(&batch)
        .context("only one cluster can run at a time; stop the other one with `cargo xtask cluster down`")?;
    for (netns, number) in namespaces.iter().zip(1..=nodes) {
        netns.run_inside(|| {
            run_ip_commands(&node_ip_commands(number, nodes, network))?;
            fs::write("/proc/sys/net/ipv4/ip_forward", "1").context("cannot turn on forwarding")
        })?;
    }
    Ok(namespaces)
}

/// Returns the `ip` commands that give a node its address and its routes. There is no default route, so neither a node
/// nor its pods can send a packet beyond the lab.
fn node_ip_commands(number: u8, nodes: u8, network: PodNetwork) -> Vec<String> {
    let mut batch = vec![
        "link set lo up".to_owned(),
        format!("address add {}/24 dev eth0", node_address(number)),
        "link set eth0 up".to_owned(),
        // The kernel looks for a route to a Service's address before the rules of kube-proxy translate the address.
        format!("route add {SERVICE_RANGE} dev eth0"),
    ];
    let others = (1..=nodes).filter(|other| *other != number && network == PodNetwork::Bridge);
    batch.extend(others.map(|other| format!("route add {} via {}", pod_range(other), node_address(other))));
    batch
}

fn run_ip_commands(batch: &[String]) -> Result<()> {
    run_with_input(Command::new("ip").args(["-batch", "-"]), batch)
}

/// The flags with which `unshare` creates the namespaces of a node. `--net` is missing, because `create_network` has
/// already created the network namespace. Killing `unshare` kills every process of the node.
const NAMESPACES: [&str; 8] =
    ["--mount", "--uts", "--ipc", "--cgroup", "--pid", "--mount-proc", "--fork", "--kill-child=SIGKILL"];

struct NodeHandle {
    number: u8,
    process: ChildProcess,
    log: PathBuf,
}

impl NodeHandle {
    fn start(run: &Run, netns: &Netns, tracer_lab: &Path, settings: &NodeSettings) -> Result<Self> {
        settings.write_files()?;
        let node_folder = settings.node_folder();
        let file = node_folder.join("node.json");
        let text = serde_json::to_string(settings).context("cannot write the description of a node")?;
        fs::write(&file, text).with_context(|| format!("cannot write {}", file.display()))?;
        let cgroup = run.cgroup().join(format!("node{}", settings.number));
        run.create_resource(|| isolation::create_cgroup(&cgroup))?;
        let log = node_folder.join("log/node.log");
        let output = fs::File::create(&log).with_context(|| format!("cannot create {}", log.display()))?;
        // The shell enters the cgroup before `unshare` runs, because the current cgroup becomes the root of the new
        // cgroup namespace.
        let mut command = Command::new("sh");
        command.args(["-c", r#"echo $$ > "$0/cgroup.procs" && exec "$@""#]).arg(&cgroup);
        command.arg("nsenter").arg(format!("--net={}", netns.path().display()));
        command.arg("unshare").args(NAMESPACES).arg(tracer_lab).arg("cluster-node").arg(&file);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(output);
        let process = run.spawn(command)?;
        Ok(Self { number: settings.number, process, log })
    }

    /// Returns an error if the node has ended. The error contains the last lines of the node's log.
    fn check_running(&self) -> Result<()> {
        let mut process = self.process.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(status) = process.try_wait().context("cannot read the exit status of a node")? else { return Ok(()) };
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<_> = log.lines().collect();
        let last_lines = lines[lines.len().saturating_sub(20)..].join("\n");
        bail!("node{} ended with {status}:\n{last_lines}", self.number)
    }
}

/// Returns the path of a runc that works on this machine.
///
/// If the machine's cgroup2 lacks the `cpu` controller, runc refuses to set limits. On such a machine, this function
/// returns a script that runs `tracer-lab cluster-runc`. That subcommand removes the limits from the container's
/// configuration, and then runs the real runc.
fn runc_program(folder: &Path, tracer_lab: &Path, programs: &NodePrograms) -> Result<PathBuf> {
    let real = programs.runtime("runc");
    let controllers = isolation::cgroup2_mount()?.join("cgroup.controllers");
    let controllers =
        fs::read_to_string(&controllers).with_context(|| format!("cannot read {}", controllers.display()))?;
    if controllers.split_whitespace().any(|name| name == "cpu") {
        return Ok(real);
    }
    let script = folder.join("runc");
    // A script is needed, because containerd's configuration takes only the path of runc, without arguments.
    let text = format!("#!/bin/sh\nexec '{}' cluster-runc '{}' -- \"$@\"\n", tracer_lab.display(), real.display());
    fs::write(&script, text).with_context(|| format!("cannot write {}", script.display()))?;
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755))
        .with_context(|| format!("cannot make {} executable", script.display()))?;
    Ok(script)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_has_routes_only_to_nodes_services_and_pods() {
        // The commands run in a new network namespace, which is connected to nothing.
        let script = r#"ip link add eth0 type veth peer name port && ip link set port up &&
            printf '%s\n' "$@" | ip -batch - && ip -json route show"#;
        let mut unshare = Command::new("unshare");
        let routes = run_program(unshare.args(["--net", "sh", "-c", script, "sh"]).args(node_ip_commands(
            2,
            3,
            PodNetwork::Bridge,
        )));
        let routes: Vec<Value> = serde_json::from_str(&routes.unwrap()).unwrap();
        let destinations: Vec<_> = routes.iter().map(|route| &route["dst"]).collect();
        assert_eq!(destinations, ["10.88.0.0/24", "10.96.0.0/16", "10.244.1.0/24", "10.244.3.0/24"]);
    }

    #[test]
    fn the_proxies_of_istio_look_for_no_cloud() {
        let installation: Value = serde_saphyr::from_str(include_str!("../istio/istio.yaml")).unwrap();
        assert_eq!(installation["spec"]["meshConfig"]["defaultConfig"]["proxyMetadata"]["CLOUD_PLATFORM"], "none");
    }
}
