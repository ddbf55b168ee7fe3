//! Installs a real Cilium on the lab's cluster, from its own chart.

use std::path::Path;

use anyhow::{Context, Result};
use clap::{Args, ValueEnum};
use serde_json::{Value, json};
use tracer_harness::kubectl::Kubectl;

use super::confinement::{MachineState, confine_pod};
use crate::setup::cilium::{CHART, POLICY_DEFINITION, cilium_folder, source_folder};
use crate::shell;
use crate::workspace::Workspace;

// The network of a new cluster. A doc comment would replace the help text of each task that has these flags.
#[derive(Args, Clone, Copy, Default)]
pub(crate) struct NetworkArgs {
    /// Use this network plugin instead of the lab's bridge. The first start compiles it for 10 to 25 minutes
    #[arg(long, value_enum)]
    cni: Option<NetworkPlugin>,
    /// Run no kube-proxy, and let the plugin translate the addresses of Services
    #[arg(long, requires = "cni")]
    replace_kube_proxy: bool,
    /// Translate the addresses of Services when these sockets connect [default: host with --replace-kube-proxy, else none]
    #[arg(long, value_enum, requires = "cni", value_name = "WHERE")]
    socket_lb: Option<SocketBalancing>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum NetworkPlugin {
    Cilium,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum SocketBalancing {
    /// Only the sockets of the node's own network namespace, as Istio requires
    Host,
    /// Also the sockets of pods, whose sidecars then see no address of a Service
    Pods,
}

impl NetworkArgs {
    /// Cilium beside kube-proxy, and instead of it.
    pub(super) const CILIUM_MODES: [Self; 2] = [
        Self { cni: Some(NetworkPlugin::Cilium), replace_kube_proxy: false, socket_lb: None },
        Self { cni: Some(NetworkPlugin::Cilium), replace_kube_proxy: true, socket_lb: None },
    ];

    pub(super) fn with_cilium(self) -> Self {
        Self { cni: Some(NetworkPlugin::Cilium), ..self }
    }

    pub(super) fn has_cilium(self) -> bool {
        self.cni == Some(NetworkPlugin::Cilium)
    }

    /// Returns the flag with which `tracer-lab` leaves the network to the plugin.
    pub(super) fn lab_flag(self) -> &'static str {
        if self.replace_kube_proxy { "--network=plugin-alone" } else { "--network=plugin" }
    }

    pub(super) fn has_socket_balancing(self) -> bool {
        self.replace_kube_proxy || self.socket_lb.is_some()
    }

    fn chart_flags(self) -> impl Iterator<Item = String> {
        let is_host_only = self.has_socket_balancing() && self.socket_lb != Some(SocketBalancing::Pods);
        let values = [
            ("kubeProxyReplacement", self.replace_kube_proxy),
            ("socketLB.enabled", self.socket_lb.is_some() && !self.replace_kube_proxy),
            ("socketLB.hostNamespaceOnly", is_host_only),
        ];
        values.into_iter().filter(|(_, is_on)| *is_on).map(|(name, _)| format!("--set={name}=true"))
    }
}

/// Installs Cilium, and waits until the nodes are Ready. Fails if it has changed the machine.
pub(super) fn install(workspace: &Workspace, kubeconfig: &Path, network: NetworkArgs) -> Result<()> {
    let machine = MachineState::read()?;
    let started = start_agents(workspace, kubeconfig, network);
    // An agent may change the machine and then crash.
    machine.check_untouched(started.is_ok() && network.has_socket_balancing()).and(started)
}

fn start_agents(workspace: &Workspace, kubeconfig: &Path, network: NetworkArgs) -> Result<()> {
    let kubectl = Kubectl::new(workspace, kubeconfig)?.in_folder(&cilium_folder(workspace));
    let mut helm = kubectl.client("helm");
    helm.env("PATH", workspace.search_path()).args(["template", "cilium", "--namespace=kube-system"]);
    helm.arg(cilium_folder(workspace).join(CHART)).arg("--values").arg(source_folder(workspace).join("values.yaml"));
    let yaml = shell::read_output(helm.args(network.chart_flags()))?;
    let json = kubectl.run_with_input(&["create", "--dry-run=client", "--output=json", "--filename=-"], &yaml)?;
    let mut objects = serde_json::Deserializer::from_str(&json).into_iter().collect::<Result<Vec<Value>, _>>()?;
    objects.iter_mut().filter_map(|object| object.pointer_mut("/spec/template/spec")).try_for_each(confine_pod)?;
    kubectl.run(&["apply", "--server-side", "--filename", POLICY_DEFINITION])?;
    kubectl.apply_text(&json!({ "apiVersion": "v1", "kind": "List", "items": objects }).to_string())?;
    kubectl
        .run(&["wait", "nodes", "--all", "--for=condition=Ready", "--timeout=600s"])
        .and_then(|_| {
            kubectl.run(&["rollout", "status", "daemonset/cilium", "--namespace=kube-system", "--timeout=600s"])
        })
        .with_context(|| {
            format!(
                "Cilium did not start; see `kubectl --kubeconfig {} logs -n kube-system ds/cilium`",
                kubeconfig.display()
            )
        })?;
    Ok(())
}
