//! Finds out for each node whether an installed daemon traces it.

use super::finding::Finding;
use super::finding::FindingState::{Degraded, Met, Skipped, Unknown, Unmet};
use super::nodes::judge_kernel;
use crate::client::{AllNodesClient, NODE_TIMEOUT, describe_timeout, parse_status};
use crate::command::install::selector::{LabelRequirement, Labels};
use crate::command::install::survey::{ClusterNode, ClusterSurvey, NodeTaint, items};
use crate::command::status::find_problems;
use futures_util::future::join_all;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use tracer_api::{Request, Status};
use tracer_kube::fleet::FleetMember;
use tracer_kube::inspect::ClusterInspector;
use tracer_kube::watch::ApiTarget;
use tracer_text::{message, shell_word};

pub(super) struct NodeReport {
    pub(super) findings: Vec<Finding>,
    /// Whether a node that should have a pod has none, or may have none.
    pub(super) lacks_pods: bool,
    pub(super) summary: String,
}

/// The fields of a pod that decide where it runs.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PodPlacement {
    node_name: Option<String>,
    node_selector: Labels,
    affinity: Value,
    tolerations: Vec<Toleration>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Toleration {
    key: String,
    operator: String,
    value: String,
    effect: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct NodeSelectorTerm {
    match_expressions: Vec<LabelRequirement>,
    match_fields: Vec<LabelRequirement>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct DaemonPod {
    metadata: PodMetadata,
    spec: PodPlacement,
    status: PodState,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PodMetadata {
    name: String,
    deletion_timestamp: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PodState {
    phase: String,
    message: String,
    conditions: Value,
    container_statuses: Value,
}

pub(super) async fn check_daemons(
    cluster: &ClusterInspector,
    target: &ApiTarget,
    survey: &ClusterSurvey,
    daemon_set: &Value,
) -> NodeReport {
    let namespace = &survey.namespace;
    let path = format!("/api/v1/namespaces/{namespace}/pods");
    let pods = cluster.list::<DaemonPod>(&path, "app.kubernetes.io/name=mesh-tracer", "").await;
    let pods = pods.map_err(|error| format!("cannot list the daemons' pods: {error}"));
    let (nodes, pods) = match (&survey.nodes, &pods) {
        (Ok(nodes), Ok(pods)) => (nodes, select_pods(pods)),
        (Err(why), _) | (_, Err(why)) => {
            let summary = "It is unknown which nodes are traced.".to_owned();
            return NodeReport { findings: vec![Unknown.of("nodes", why)], lacks_pods: true, summary };
        }
    };
    let template = PodPlacement::deserialize(&daemon_set["spec"]["template"]["spec"]).unwrap_or_default();
    let client = AllNodesClient::connect(target, namespace).await.map_err(|error| error.to_string());
    let check = async |node: &ClusterNode| {
        let name = &node.metadata.name;
        match pods.get(&**name) {
            Some(pod) if pod.find_obstacle().is_none() => {
                judge_status(name, pod, request_status(client.as_ref(), name, pod).await)
            }
            pod => judge_untraced(node, pod.copied(), &template, namespace),
        }
    };
    let mut findings = join_all(nodes.iter().map(check)).await;
    let is_traced = |finding: &&Finding| finding.details.starts_with(TRACED);
    let traced = findings.iter().filter(is_traced).count();
    let unknown = findings.iter().filter(|finding| finding.state == Unknown).count();
    if findings.iter().all(|finding| finding.state == Skipped) {
        findings.push(Unmet.of("nodes", "the DaemonSet runs on no node"));
    }
    let lacks_pod = |node: &ClusterNode| {
        node.find_exclusion().is_none()
            && template.find_mismatch(node).is_none()
            && !pods.contains_key(&*node.metadata.name)
    };
    let unknown = if unknown > 0 { format!(" The state of {unknown} is unknown.") } else { String::new() };
    let summary = format!("Traced nodes: {traced} of {}.{unknown}", nodes.len());
    NodeReport { findings, lacks_pods: pods.is_empty() || nodes.iter().any(lacks_pod), summary }
}

/// The beginning of the details for a traced node.
const TRACED: &str = "traced by";

/// Returns the pod of each node. During a rollout a node may have two, and a running one is preferred.
fn select_pods(pods: &[DaemonPod]) -> BTreeMap<&str, &DaemonPod> {
    let mut selected = BTreeMap::new();
    for pod in pods {
        // Until a pod is scheduled, only the affinity that the DaemonSet's controller wrote names its node.
        let wanted = required_terms(&pod.spec.affinity)[0]["matchFields"][0]["values"][0].as_str();
        let Some(node) = pod.spec.node_name.as_deref().or(wanted) else { continue };
        if pod.find_obstacle().is_none() || !selected.contains_key(node) {
            selected.insert(node, pod);
        }
    }
    selected
}

async fn request_status(
    client: Result<&AllNodesClient, &String>,
    node: &str,
    pod: &DaemonPod,
) -> Result<Status, String> {
    let client = client?;
    let _slot = client.slot().await;
    let member = FleetMember { node: node.to_owned(), pod: pod.metadata.name.clone(), not_running: None };
    let (mut lines, _process) = client.send_request(&member, &Request::Status).await?;
    let line = tokio::time::timeout(NODE_TIMEOUT, lines.next()).await.map_err(|_| describe_timeout())?;
    let line = line.map_err(|error| error.to_string())?.ok_or("the connection ended without an answer")?;
    parse_status(&line).map_err(|error| error.to_string())
}

/// Judges a node whose daemon runs.
fn judge_status(node: &str, pod: &DaemonPod, status: Result<Status, String>) -> Finding {
    let (name, pod_name) = (format!("node {node}"), &pod.metadata.name);
    match status {
        Ok(status) if !status.ready => {
            let problems = find_problems(&status).join("; ");
            Unmet.of(name, format!("not traced: pod {pod_name}: {}", message(&problems)))
        }
        Ok(status) => match find_problems(&status).join("; ") {
            problems if problems.is_empty() => Met.of(name, format!("{TRACED} pod {pod_name}")),
            problems => Degraded.of(name, format!("{TRACED} pod {pod_name}, but: {}", message(&problems))),
        },
        Err(why) if pod.is_ready() => Unknown.of(name, format!("pod {pod_name} is ready, but does not answer: {why}")),
        Err(why) => Unmet.of(name, format!("not traced: pod {pod_name} is not ready, and does not answer: {why}")),
    }
}

/// Judges a node without a running daemon.
fn judge_untraced(node: &ClusterNode, pod: Option<&DaemonPod>, template: &PodPlacement, namespace: &str) -> Finding {
    let name = format!("node {}", node.metadata.name);
    match (node.find_exclusion(), template.find_mismatch(node), pod) {
        (Some(reason), None, _) => {
            let fix = "exclude it with the DaemonSet's affinity, as `mesh-tracer install` does";
            Degraded.of(name, format!("not traced: {reason}, so its pod blocks each rollout; fix: {fix}"))
        }
        (Some(reason), ..) | (None, Some(reason), _) => Skipped.of(name, format!("not traced: {reason}")),
        (None, None, None) => Unmet.of(name, "not traced: it has no pod of the DaemonSet"),
        (None, None, Some(pod)) => {
            let (pod_name, obstacle) = (&pod.metadata.name, pod.find_obstacle().unwrap_or_default());
            let command = if pod.has_crashed() { "logs" } else { "describe pod" };
            let advice = match judge_kernel(&node.status.node_info.kernel_version) {
                (Unmet, kernel) => kernel,
                _ => format!("see `kubectl {command} --namespace={namespace} {}`", shell_word(pod_name)),
            };
            Unmet.of(name, format!("not traced: pod {pod_name} is {obstacle}; {advice}"))
        }
    }
}

impl DaemonPod {
    fn container(&self) -> &Value {
        let mut containers = items(&self.status.container_statuses);
        containers.find(|container| container["name"] == "mesh-tracer").unwrap_or(&Value::Null)
    }

    fn has_crashed(&self) -> bool {
        ["state", "lastState"].iter().any(|state| self.container()[state]["terminated"].is_object())
    }

    fn is_ready(&self) -> bool {
        items(&self.status.conditions).any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
    }

    /// Returns the state of a pod whose daemon does not run, such as `Pending (Unschedulable: ...)`.
    fn find_obstacle(&self) -> Option<String> {
        let PodState { phase, message: pod_message, conditions, .. } = &self.status;
        if self.metadata.deletion_timestamp.is_some() {
            return Some("Terminating".to_owned());
        }
        let state = &self.container()["state"];
        let unscheduled = items(conditions).filter(|item| item["type"] == "PodScheduled" && item["status"] == "False");
        let cause =
            [&state["waiting"], &state["terminated"]].into_iter().chain(unscheduled).find(|item| item.is_object());
        let words = cause.into_iter().flat_map(|cause| [&cause["reason"], &cause["message"]]).filter_map(Value::as_str);
        let words: Vec<&str> = words.chain([&**pod_message]).filter(|text| !text.is_empty()).collect();
        match (cause, &**phase) {
            (None, "Running") => None,
            _ if words.is_empty() => Some(phase.clone()),
            (_, "Running") => Some(format!("failing ({})", message(&words.join(": ")))),
            _ => Some(format!("{phase} ({})", message(&words.join(": ")))),
        }
    }
}

fn required_terms(affinity: &Value) -> &Value {
    &affinity["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]["nodeSelectorTerms"]
}

impl PodPlacement {
    /// Returns the reason why the DaemonSet's controller creates no pod for a node.
    fn find_mismatch(&self, node: &ClusterNode) -> Option<String> {
        let labels = &node.metadata.labels;
        if self.node_selector.iter().any(|(key, value)| labels.get(key) != Some(value)) {
            return Some("the DaemonSet's nodeSelector excludes it".to_owned());
        }
        let fields = Labels::from([("metadata.name".to_owned(), node.metadata.name.clone())]);
        let matches = |NodeSelectorTerm { match_expressions, match_fields }: &NodeSelectorTerm| {
            match_expressions.iter().all(|requirement| requirement.matches(labels))
                && match_fields.iter().all(|requirement| requirement.matches(&fields))
        };
        let terms = Vec::<NodeSelectorTerm>::deserialize(required_terms(&self.affinity));
        if terms.is_ok_and(|terms| !terms.iter().any(matches)) {
            return Some("the DaemonSet's affinity excludes it".to_owned());
        }
        // Kubernetes sets the taints `node.kubernetes.io/*` for a node's temporary problems, which exclude no node.
        let is_exclusion =
            |taint: &&NodeTaint| taint.effect != "PreferNoSchedule" && !taint.key.starts_with("node.kubernetes.io/");
        let mut taints = node.spec.taints.iter().filter(is_exclusion);
        let taint = taints.find(|taint| !self.tolerations.iter().any(|toleration| toleration.tolerates(taint)))?;
        Some(format!("the DaemonSet does not tolerate its taint {}", taint.key))
    }
}

impl Toleration {
    fn tolerates(&self, taint: &NodeTaint) -> bool {
        let Self { key, operator, value, effect } = self;
        (key.is_empty() || *key == taint.key)
            && (effect.is_empty() || *effect == taint.effect)
            && (operator == "Exists" || *value == taint.value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn parse<T: serde::de::DeserializeOwned>(value: Value) -> T {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn skips_only_nodes_that_the_daemon_set_excludes() {
        let terms = json!([{ "matchExpressions": [{ "key": "size", "operator": "Gt", "values": ["1"] }] }]);
        let template: PodPlacement = parse(json!({
            "nodeSelector": { "pool": "a" },
            "affinity": { "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": terms } } },
            "tolerations": [{ "key": "gpu", "value": "yes" }],
        }));
        for (pool, size, [key, value], state) in [
            ("a", "2", ["gpu", "yes"], Unmet),
            ("a", "2", ["node.kubernetes.io/unreachable", ""], Unmet),
            ("b", "2", ["gpu", "yes"], Skipped),
            ("a", "1", ["gpu", "yes"], Skipped),
            ("a", "2", ["gpu", "no"], Skipped),
        ] {
            let node = json!({
                "metadata": { "labels": { "pool": pool, "size": size } },
                "spec": { "taints": [{ "key": key, "value": value, "effect": "NoSchedule" }] },
            });
            assert_eq!(judge_untraced(&parse(node.clone()), None, &template, "a").state, state, "{node}");
        }
    }

    #[test]
    fn a_ready_pod_that_does_not_answer_is_unknown() {
        let pod = |ready: &str| parse(json!({ "status": { "conditions": [{ "type": "Ready", "status": ready }] } }));
        assert_eq!(judge_status("a", &pod("True"), Err("403".to_owned())).state, Unknown);
        assert_eq!(judge_status("a", &pod("False"), Err("403".to_owned())).state, Unmet);
    }
}
