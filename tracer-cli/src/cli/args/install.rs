//! The arguments of `install`, `check` and `rbac`.

use crate::command::install::InstallFlags;
use clap::Args;
use tracer_program::daemon_args::CheckArgs;
use tracer_program::source::KubeArgs;

#[derive(Debug, Args)]
#[command(mut_arg("kube", |flag| flag.help("Read the cluster of this kubeconfig context [default: the current context]")))]
pub struct InstallArgs {
    #[command(flatten)]
    pub kube: KubeArgs,
    /// Read no cluster, and use only the flags
    #[arg(long, alias = "ignore-cluster", conflicts_with_all = ["kube", "context"])]
    pub offline: bool,
    #[command(flatten)]
    pub flags: InstallFlags,
}

// Only a flag selects the cluster, also in a pod: there, `check` alone examines the pod's node.
#[derive(Debug, Args)]
#[command(
    mut_arg("kube", |flag| flag.conflicts_with_all(["cgroup", "facts"]).help(
        "Check the cluster of this kubeconfig context instead of this node: whether the daemons can start, or, once \
         installed, whether each node is traced. Without CONTEXT, check the current context"
    )),
    mut_arg("context", |flag| flag.conflicts_with_all(["cgroup", "facts"]))
)]
pub struct CheckCommandArgs {
    #[command(flatten)]
    pub node: CheckArgs,
    #[command(flatten)]
    pub kube: KubeArgs,
    #[command(flatten)]
    pub flags: InstallFlags,
}

#[derive(Debug, Args)]
pub struct RbacArgs {
    /// Set the namespace of mesh-tracer
    #[arg(short, long, value_name = "NAMESPACE", default_value = "mesh-tracer")]
    pub namespace: String,
    /// Set the namespace of istiod and its ConfigMaps
    #[arg(long, value_name = "NAMESPACE", default_value = "istio-system")]
    pub istio_namespace: String,
    /// Also name the objects of these Istio revisions in rules of their own, separated by commas
    #[arg(long, value_name = "LIST", value_delimiter = ',', default_value = "default")]
    pub revisions: Vec<String>,
    /// Also allow writing Kubernetes Events, for `run --events`
    #[arg(long)]
    pub events: bool,
}
