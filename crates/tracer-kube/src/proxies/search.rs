//! Finds the pods with a proxy behind the name of a Service or a workload.

use super::api::{ApiGet, escape, invalid_json};
use super::pod::ListedPod;
use futures_util::future::join_all;
use kube::Client;
use serde::Deserialize;
use serde_json::Value;
use tokio::time::Instant;
use tracer_proxy::{Name, ProxyPod, ProxyRole, WitnessError, WitnessErrorKind};

const MAX_PODS: usize = 500;
const MAX_LIST_BYTES: usize = 32 << 20;
/// The number of nodes whose ztunnel one call looks up.
const MAX_ZTUNNELS: usize = 16;

type PodSelector = Vec<(String, String)>;

#[derive(Deserialize)]
struct PodPage {
    #[serde(default)]
    metadata: Value,
    items: Vec<ListedPod>,
}

pub(super) async fn list_proxy_pods(
    client: &Client,
    names: &[(&str, &str)],
    deadline: Instant,
) -> Vec<Result<Vec<ProxyPod>, WitnessError>> {
    let mut namespaces: Vec<&str> = Vec::new();
    for (namespace, _) in names {
        if !namespaces.contains(namespace) {
            namespaces.push(namespace);
        }
    }
    let (lists, selectors) = tokio::join!(
        join_all(namespaces.iter().map(|namespace| list_pods(client, Some(namespace), String::new(), deadline))),
        join_all(names.iter().map(|(namespace, name)| read_selector(client, namespace, name, deadline))),
    );
    let mut found = Vec::new();
    for (&(namespace, name), selector) in names.iter().zip(selectors) {
        let list = &lists[namespaces.iter().position(|known| *known == namespace).unwrap_or_default()];
        let select = |pods: &[ListedPod]| -> Vec<ProxyPod> {
            let selector = selector.as_deref().unwrap_or_default();
            pods.iter().filter(|pod| pod.is_behind(name, selector)).filter_map(ListedPod::to_proxy_pod).collect()
        };
        found.push(match (list, &selector) {
            (Ok(pods), Ok(_)) => Ok(select(pods)),
            // The name may be that of the Service that could not be read.
            (Ok(pods), Err(error)) => Some(select(pods)).filter(|pods| !pods.is_empty()).ok_or_else(|| error.clone()),
            (Err(error), Ok(labels)) if error.kind == WitnessErrorKind::TooLarge && !labels.is_empty() => {
                let labels: Vec<String> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
                let query = format!("&labelSelector={}", escape(&labels.join(",")));
                list_pods(client, Some(namespace), query, deadline).await.map(|pods| select(&pods))
            }
            (Err(error), _) => Err(error.clone()),
        });
    }
    add_ztunnels(client, &mut found, deadline).await;
    found
}

/// Returns all matching pods or an error, because a part of a gateway's pods could look healthy.
async fn list_pods(
    client: &Client,
    namespace: Option<&str>,
    query: String,
    deadline: Instant,
) -> Result<Vec<ListedPod>, WitnessError> {
    let scope = namespace.map_or_default(|namespace| format!("/namespaces/{}", escape(namespace)));
    let path = format!("/api/v1{scope}/pods?limit={MAX_PODS}{query}");
    let get = ApiGet { right: ("list", "pods"), max_bytes: MAX_LIST_BYTES, ..ApiGet::object(path, "pods") };
    let page: PodPage =
        tracer_text::read_json(&get.send(client, deadline).await?).map_err(|error| invalid_json(&error))?;
    if page.metadata["continue"].as_str().is_some_and(|token| !token.is_empty()) {
        return Err(WitnessError::new(
            WitnessErrorKind::TooLarge,
            &format!("its namespace has more than {MAX_PODS} pods"),
        ));
    }
    Ok(page.items)
}

/// Returns the selector of a Service. It is empty if the Service does not exist.
async fn read_selector(
    client: &Client,
    namespace: &str,
    name: &str,
    deadline: Instant,
) -> Result<PodSelector, WitnessError> {
    let path = format!("/api/v1/namespaces/{}/services/{}", escape(namespace), escape(name));
    let service: Value = match ApiGet::object(path, "services").send(client, deadline).await {
        Err(error) if error.kind == WitnessErrorKind::Gone => return Ok(Vec::new()),
        bytes => tracer_text::read_json(&bytes?).map_err(|error| invalid_json(&error))?,
    };
    let labels = service["spec"]["selector"].as_object().into_iter().flatten();
    Ok(labels.map(|(key, value)| (key.clone(), value.as_str().unwrap_or_default().to_owned())).collect())
}

async fn add_ztunnels(client: &Client, found: &mut [Result<Vec<ProxyPod>, WitnessError>], deadline: Instant) {
    let mut nodes: Vec<Name> = Vec::new();
    for pod in found.iter().flatten().flatten() {
        if matches!(pod.role, ProxyRole::Ambient { .. }) && nodes.len() < MAX_ZTUNNELS && !nodes.contains(&pod.node) {
            nodes.push(pod.node.clone());
        }
    }
    let ztunnels = join_all(nodes.iter().map(|node| find_ztunnel(client, node, deadline))).await;
    for pod in found.iter_mut().flatten().flatten() {
        if let ProxyRole::Ambient { ztunnel } = &mut pod.role {
            *ztunnel = nodes.iter().position(|node| *node == pod.node).and_then(|index| ztunnels[index].clone());
        }
    }
}

/// Tries Istio's usual namespace first, because fewer users may list the pods of all namespaces.
async fn find_ztunnel(client: &Client, node: &str, deadline: Instant) -> Option<(Name, Name)> {
    for namespace in [Some("istio-system"), None] {
        let query = format!("&labelSelector=app%3Dztunnel&fieldSelector=spec.nodeName%3D{}", escape(node));
        let pods = list_pods(client, namespace, query, deadline).await.unwrap_or_default();
        if let Some(ztunnel) = pods.iter().find_map(ListedPod::as_ztunnel) {
            return Some(ztunnel);
        }
    }
    None
}
