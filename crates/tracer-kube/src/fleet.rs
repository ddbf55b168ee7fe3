//! Connections to the daemons of all nodes. Each connection runs a command in the daemon's pod, as `kubectl exec` does.
//!
//! The API server carries the data, so no daemon has to open a port.

use super::proxies::ProxyReader;
use super::watch::{ApiError, ApiTarget, ConnectError, create_client, follow_retry_after};
use futures_util::future::{BoxFuture, FutureExt, OptionFuture};
use k8s_openapi::api::core::v1::{NodeAffinity, Pod};
use kube::Client;
use kube::api::{Api, ApiResource, AttachParams, AttachedProcess, ListParams, Object};
use serde::Deserialize;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tracer_text::message;

/// The label of the DaemonSet's pods (`manifests/base/daemonset.yaml`).
const DAEMONS: &str = "app.kubernetes.io/name=mesh-tracer";
/// The command that connects its standard input and output to the socket of the daemon.
const RELAY: [&str; 2] = ["/mesh-tracer", "relay"];
/// The maximum number of bytes that are read from the error output of `RELAY`. An error message has one or two lines.
const MAX_ERROR_BYTES: u64 = 1024;
/// The limits of `Fleet::find_nodes`: how many pods it lists, and how long it waits. Its result only decides which
/// nodes `why` asks first, so small limits are enough.
const MAX_HINT_PODS: u32 = 1000;
const HINT_TIMEOUT: Duration = Duration::from_millis(400);

/// The fields of a pod that show its node and its state. The decoder of a whole [`Pod`] is a megabyte of code.
type PlacedPod = Object<PodPlacement, PodPhase>;

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct PodPlacement {
    node_name: Option<String>,
    affinity: Option<PodAffinities>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct PodAffinities {
    node_affinity: Option<NodeAffinity>,
}

#[derive(Clone, Debug, Default, Deserialize)]
struct PodPhase {
    phase: Option<String>,
}

/// The daemons of all nodes.
#[derive(Clone)]
pub struct Fleet {
    client: Client,
    pods: Api<Pod>,
    namespace: String,
}

/// The daemon of one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FleetMember {
    pub node: String,
    pub pod: String,
    /// The state of the pod if it is not running, such as `Pending`. `None` for a running pod.
    pub not_running: Option<String>,
}

/// An open connection to one daemon.
pub struct ExecSession {
    pub writer: Box<dyn AsyncWrite + Send + Unpin>,
    pub reader: Box<dyn AsyncRead + Send + Unpin>,
    pub process: ExecProcess,
}

/// The process in the daemon's pod. Dropping this value closes the connection.
pub struct ExecProcess {
    errors: Box<dyn AsyncRead + Send + Unpin>,
    /// Ready once the process or the connection has ended.
    end: BoxFuture<'static, ()>,
    _process: AttachedProcess,
}

#[derive(Debug, thiserror::Error)]
pub enum FleetError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("cannot list the pods of namespace {namespace}: {why}")]
    List { namespace: String, why: String },
    #[error(
        "cannot find mesh-tracer: no running pod in namespace {0} has the label {DAEMONS}; install it (see \
         `mesh-tracer install --help`), or set its namespace with --tracer-namespace"
    )]
    None(String),
    #[error("cannot exec into pod {pod}: {why}")]
    Exec { pod: String, why: String },
    /// Part of a longer message, such as `node n1 is missing: its daemon does not run (pod mesh-tracer-x is Pending)`.
    #[error("its daemon does not run (pod {pod} is {state})")]
    NotRunning { pod: String, state: String },
}

impl Fleet {
    pub async fn open(target: &ApiTarget, namespace: String) -> Result<Self, FleetError> {
        let client = follow_retry_after(create_client(target).await?);
        Ok(Self { pods: Api::namespaced(client.clone(), &namespace), client, namespace })
    }

    /// Returns a reader that shares this connection and its credentials.
    pub fn proxy_reader(&self) -> ProxyReader {
        ProxyReader::new(self.client.clone())
    }

    fn pods_in(&self, namespace: &str) -> Api<PlacedPod> {
        Api::namespaced_with(self.client.clone(), namespace, &ApiResource::erase::<Pod>(&()))
    }

    /// Finds the pods in `namespace` whose names begin with `prefix`, and returns their nodes. Returns no nodes if the
    /// API server is slow, or does not allow the user to list these pods.
    pub async fn find_nodes(&self, namespace: &str, prefix: &str) -> BTreeSet<String> {
        let pods = self.pods_in(namespace);
        let listed = tokio::time::timeout(HINT_TIMEOUT, pods.list(&ListParams::default().limit(MAX_HINT_PODS))).await;
        let Ok(Ok(pods)) = listed else { return BTreeSet::new() };
        let has_prefix = |pod: &PlacedPod| pod.metadata.name.as_ref().is_some_and(|name| name.starts_with(prefix));
        pods.into_iter().filter(has_prefix).filter_map(|pod| pod.spec.node_name).collect()
    }

    /// Returns the daemon of each node, sorted by node. Fails if no daemon is running.
    pub async fn members(&self) -> Result<Vec<FleetMember>, FleetError> {
        let pods = self.pods_in(&self.namespace).list(&ListParams::default().labels(DAEMONS)).await;
        let pods = pods.map_err(|error| {
            let why = ApiError::from(error).why;
            FleetError::List { namespace: self.namespace.clone(), why }
        })?;
        let members = select_members(pods.items);
        if members.iter().all(|member| member.not_running.is_some()) {
            return Err(FleetError::None(self.namespace.clone()));
        }
        Ok(members)
    }

    /// Connects to the socket of one daemon.
    pub async fn connect(&self, member: &FleetMember) -> Result<ExecSession, FleetError> {
        let FleetMember { node: _, pod, not_running } = member;
        if let Some(state) = not_running {
            return Err(FleetError::NotRunning { pod: pod.clone(), state: state.clone() });
        }
        let exec_error = |why| FleetError::Exec { pod: pod.clone(), why };
        let streams = AttachParams::default().stdin(true).stdout(true).stderr(true);
        let process = self.pods.exec(pod, RELAY, &streams).await;
        let mut process = process.map_err(|error| exec_error(ApiError::from(error).why))?;
        let (Some(writer), Some(reader), Some(errors)) = (process.stdin(), process.stdout(), process.stderr()) else {
            return Err(exec_error("the API server opened no streams".to_owned()));
        };
        let end = OptionFuture::from(process.take_status()).map(drop).boxed();
        let process = ExecProcess { errors: Box::new(errors), end, _process: process };
        Ok(ExecSession { writer: Box::new(writer), reader: Box::new(reader), process })
    }
}

impl ExecProcess {
    /// Returns the process unless it is known to have ended. A write to its input would not show that.
    pub fn if_running(mut self) -> Option<Self> {
        (&mut self.end).now_or_never().is_none().then_some(self)
    }

    /// Returns the error output of the process. Waits until the output ends, or until `MAX_ERROR_BYTES` are read.
    pub async fn read_errors(&mut self) -> String {
        let mut output = Vec::new();
        // If an error occurs, return the part that was already read.
        let _ = (&mut self.errors).take(MAX_ERROR_BYTES).read_to_end(&mut output).await;
        message(&String::from_utf8_lossy(&output).trim().replace('\n', " ")).into_owned()
    }
}

/// Returns one member for each node. If a node has several pods, a running pod is preferred.
fn select_members(pods: Vec<PlacedPod>) -> Vec<FleetMember> {
    let mut members: Vec<FleetMember> = pods.into_iter().filter_map(member_of).collect();
    members.sort_by(|a, b| (&a.node, &a.not_running, &a.pod).cmp(&(&b.node, &b.not_running, &b.pod)));
    members.dedup_by(|later, first| later.node == first.node);
    members
}

fn member_of(pod: PlacedPod) -> Option<FleetMember> {
    let phase = pod.status.and_then(|status| status.phase).unwrap_or_default();
    let state = if pod.metadata.deletion_timestamp.is_some() { "Terminating".to_owned() } else { phase };
    let spec = pod.spec;
    // A pod has no `nodeName` until it is scheduled. But the DaemonSet's controller also writes the name of the node
    // into the pod's node affinity.
    let wanted_node = || {
        let required = spec.affinity?.node_affinity?.required_during_scheduling_ignored_during_execution?;
        let field = required.node_selector_terms.into_iter().filter_map(|term| term.match_fields).flatten().next()?;
        field.values?.into_iter().next()
    };
    let node = spec.node_name.or_else(wanted_node)?;
    Some(FleetMember { node, pod: pod.metadata.name?, not_running: (state != "Running").then_some(state) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn each_node_has_one_member_also_without_a_running_daemon() {
        let pod = |name: &str, phase: &str, spec: Value| {
            let pod = json!({ "metadata": { "name": name }, "status": { "phase": phase }, "spec": spec });
            serde_json::from_value::<PlacedPod>(pod).expect("a pod")
        };
        let on = |node: &str| json!({ "nodeName": node, "containers": [] });
        let fields = json!([{ "key": "metadata.name", "operator": "In", "values": ["n3"] }]);
        let waiting = json!({
            "containers": [],
            "affinity": { "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": {
                "nodeSelectorTerms": [{ "matchFields": fields }],
            } } },
        });
        let mut old = pod("a", "Running", on("n1"));
        old.metadata.deletion_timestamp = serde_json::from_value(json!("2026-12-01T00:00:00Z")).expect("a time");
        let pods = vec![old, pod("b", "Running", on("n1")), pod("c", "Failed", on("n2")), pod("d", "Pending", waiting)];
        let members = select_members(pods);
        let found = members.iter().map(|member| (&*member.node, &*member.pod, member.not_running.as_deref()));
        let expected = [("n1", "b", None), ("n2", "c", Some("Failed")), ("n3", "d", Some("Pending"))];
        assert_eq!(found.collect::<Vec<_>>(), expected);
    }
}
