//! Reads `scenarios.yaml` and `ambient.yaml`, and turns a scenario into Kubernetes objects.

use std::fs;
use std::ops::Range;
use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tracer_harness::workspace::Workspace;

/// One way in which requests fail. `README.md` describes the fields.
#[derive(Deserialize, Default)]
#[serde(default, deny_unknown_fields)]
pub struct Scenario {
    pub name: String,
    /// Whether the namespace begins with sidecars. The default depends on the file.
    sidecars: Option<bool>,
    /// Whether the scenario disturbs whole nodes, so that no other one may run beside it.
    pub alone: bool,
    /// The reason why the failure cannot meet a connection that is older than the daemons.
    pub no_old_connection: Option<String>,
    /// Whether the first request fails already, so that late daemons start during the incident.
    pub fails_at_once: bool,
    /// Whether late daemons can miss the only text of the gRPC status.
    has_old_status: bool,
    /// Whether the daemons start after the connections.
    #[serde(skip)]
    pub is_late: bool,
    /// Whether all requests of the client succeed, although `why` must name a problem.
    pub succeeds: bool,
    /// The subjects for which `why` must name the expected reason, if they are not the client.
    named_for: Vec<String>,
    client: Map<String, Value>,
    server: Map<String, Value>,
    pub gateway: Option<GatewayCase>,
    objects: Vec<ScenarioObject>,
    pub steps: Vec<String>,
    pub reproduced: Option<String>,
    /// Whether the failure is hidden from the client, so that all its requests must succeed.
    pub hidden: bool,
    pub expect: Option<String>,
    pub also: Vec<String>,
    /// The component that wrote the expected failure's answer, or several with `|` between them.
    pub written_by: Option<String>,
}

/// The part of a scenario that concerns its ingress gateway.
#[derive(Deserialize, Default)]
#[serde(default, deny_unknown_fields)]
pub struct GatewayCase {
    /// Further servers of the Gateway.
    servers: Vec<Value>,
    /// Whether the gateway runs on the client's node, instead of the server's.
    pub beside_client: bool,
    /// The subjects for which `why` must name the expected reason.
    pub named_for: Vec<String>,
    /// The status and the response flag that `why` must show for them, such as `404 NR`.
    pub response: Option<String>,
    /// A text that the path to the end of the call must have, such as the field that ends it.
    pub path: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ScenarioObject {
    kind: String,
    /// The default is `server`.
    name: Option<String>,
    spec: Value,
}

pub fn source_folder(workspace: &Workspace) -> PathBuf {
    workspace.root().join("testing/failures")
}

/// Returns the scenarios of sidecars or of ambient mode with these names, or all if there is no name.
pub fn read_scenarios(is_ambient: bool, names: &[String]) -> Result<Vec<Scenario>> {
    let file = source_folder(&Workspace::current()).join(if is_ambient { "ambient.yaml" } else { "scenarios.yaml" });
    let text = fs::read_to_string(&file).with_context(|| format!("cannot read {}", file.display()))?;
    let mut scenarios: Vec<Scenario> =
        serde_saphyr::from_str(&text).with_context(|| format!("cannot parse {}", file.display()))?;
    for scenario in &mut scenarios {
        scenario.sidecars.get_or_insert(!is_ambient);
    }
    let known: Vec<_> = scenarios.iter().map(|scenario| &*scenario.name).collect();
    if let Some(name) = names.iter().find(|name| !known.contains(&name.as_str())) {
        bail!("cannot find the scenario {name}; try one of {}", known.join(", "));
    }
    scenarios.retain(|scenario| names.is_empty() || names.contains(&scenario.name));
    Ok(scenarios)
}

impl Scenario {
    /// Returns a client and a server without steps.
    pub fn idle(name: &str, has_sidecars: bool) -> Self {
        Self { name: name.to_owned(), sidecars: Some(has_sidecars), ..Self::default() }
    }

    pub fn has_memory_limit(&self) -> bool {
        self.server.contains_key("resources")
    }

    /// Returns the steps whose clients connect before late daemons start: the first client, and those that start with it.
    pub fn find_held_steps(&self) -> Option<Range<usize>> {
        let is_client = |step: &String| matches!(step.split(' ').next(), Some("start" | "call" | "talk" | "rpc"));
        let first = self.steps.iter().position(is_client)?;
        Some(first..first + self.steps[first..].iter().take_while(|step| step.starts_with("start ")).count().max(1))
    }

    pub fn has_unread_status(&self) -> bool {
        self.is_late && self.has_old_status
    }

    pub fn has_fix(&self) -> bool {
        self.steps.iter().any(|step| step.starts_with("paste-fix"))
    }

    /// Returns whether the steps change an object, or the readiness of a pod.
    pub fn changes_facts(&self) -> bool {
        const CHANGES: [&str; 10] =
            ["kubectl", "paste-fix", "-server", "/unready", "/crash", "/grow", "kill ", "remove ", "-cni", "migrate"];
        self.steps.iter().any(|step| CHANGES.iter().any(|change| step.contains(change)))
    }

    pub fn uses_gateway_tls(&self) -> bool {
        self.gateway.is_some() && self.steps.iter().any(|step| step.contains(" -tls"))
    }

    /// Returns the subjects for which `why` must show all that the client saw.
    pub fn witnesses(&self) -> Vec<&str> {
        let named = self.gateway.as_ref().map_or(&self.named_for, |gateway| &gateway.named_for);
        if named.is_empty() && self.gateway.is_none() {
            vec!["client"]
        } else {
            named.iter().map(String::as_str).collect()
        }
    }

    /// Returns the name of a subject for `why`. A subject without a dot is a workload in `namespace`.
    pub fn full_name(&self, subject: &str, namespace: &str) -> String {
        let name = subject.replace("@HOST@", &self.host());
        if name.contains('.') { name } else { format!("{namespace}/{name}") }
    }

    /// Returns the host that the scenario's gateway serves.
    pub fn host(&self) -> String {
        format!("{}.example", self.name)
    }

    /// Returns the list of all objects except the Deployments and the gateway.
    pub fn shared_objects(&self) -> Result<Value> {
        let mut list: Value = serde_saphyr::from_str(include_str!("../namespace.yaml"))?;
        let items = list["items"].as_array_mut().context("namespace.yaml has no items")?;
        if self.sidecars == Some(false) {
            items[0]["metadata"]["labels"] = json!({ "istio.io/dataplane-mode": "ambient" });
        }
        for ScenarioObject { kind, name, spec } in &self.objects {
            const NETWORKING: &str = "networking.istio.io/v1";
            let (version, mut full_spec) = match kind.as_str() {
                "DestinationRule" => (NETWORKING, json!({ "host": "server", "exportTo": ["."] })),
                "VirtualService" if self.gateway.is_some() => {
                    (NETWORKING, json!({ "hosts": ["@HOST@"], "gateways": ["shop"], "exportTo": ["."] }))
                }
                "VirtualService" => (NETWORKING, json!({ "hosts": ["server"], "exportTo": ["."] })),
                "ServiceEntry" | "Sidecar" => (NETWORKING, json!({})),
                "EnvoyFilter" => ("networking.istio.io/v1alpha3", json!({})),
                "Service" => ("v1", json!({})),
                "NetworkPolicy" => ("networking.k8s.io/v1", json!({})),
                _ => ("security.istio.io/v1", json!({})),
            };
            add_fields(&mut full_spec, spec);
            let metadata = json!({ "name": name.as_deref().unwrap_or("server") });
            items.push(json!({ "apiVersion": version, "kind": kind, "metadata": metadata, "spec": full_spec }));
        }
        Ok(list)
    }

    /// Returns the Deployment of the `client` or the `server`.
    pub fn deployment(&self, side: &str, node: &str) -> Result<Value> {
        let template = include_str!("../deployment.yaml").replace("@SIDE@", side).replace("@NODE@", node);
        let mut deployment: Value = serde_saphyr::from_str(&template)?;
        let pod = &mut deployment["spec"]["template"];
        let (settings, command) = if side == "client" { (&self.client, "idle") } else { (&self.server, "serve") };
        pod["spec"]["containers"][0]["args"] = json!([command]);
        if side == "client" && self.gateway.is_some() {
            pod["metadata"]["labels"]["sidecar.istio.io/inject"] = json!("false");
            if self.sidecars == Some(false) {
                pod["metadata"]["labels"]["istio.io/dataplane-mode"] = json!("none");
            }
        }
        for (key, value) in settings {
            match key.as_str() {
                "annotations" | "labels" => add_fields(&mut pod["metadata"][key], value),
                "pod" => add_fields(&mut pod["spec"], value),
                _ => pod["spec"]["containers"][0][key] = value.clone(),
            }
        }
        Ok(deployment)
    }
}

fn add_fields(object: &mut Value, fields: &Value) {
    for (key, value) in fields.as_object().into_iter().flatten() {
        object[key] = value.clone();
    }
}

impl GatewayCase {
    /// Returns the list of the gateway's objects.
    pub fn objects(&self, node: &str) -> Result<Value> {
        let mut list: Value = serde_saphyr::from_str(&include_str!("../gateway.yaml").replace("@NODE@", node))?;
        let servers = list["items"][0]["spec"]["servers"].as_array_mut().context("gateway.yaml has no servers")?;
        servers.extend(self.servers.iter().cloned());
        Ok(list)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_scenario_has_objects_and_steps() {
        for scenario in [false, true].into_iter().flat_map(|is_ambient| read_scenarios(is_ambient, &[]).unwrap()) {
            scenario.shared_objects().unwrap();
            scenario.deployment("server", "node1").unwrap();
            assert!(!scenario.steps.is_empty(), "{}", scenario.name);
            assert!(
                scenario.expect.is_none() || scenario.reproduced.is_some() || scenario.succeeds,
                "{}",
                scenario.name
            );
        }
    }

    #[test]
    fn late_daemons_start_between_the_first_clients_and_the_fault() {
        let scenarios = read_scenarios(false, &[]).unwrap();
        for own in &scenarios {
            assert!(own.no_old_connection.is_some() || own.find_held_steps().is_some() && !own.alone, "{}", own.name);
        }
        let held = |name| scenarios.iter().find(|own| own.name == name).unwrap().find_held_steps().unwrap();
        assert_eq!(["control", "frozen-grpc-server", "rollout", "stale-endpoints"].map(held), [0..1, 0..1, 0..2, 1..2]);
    }

    #[test]
    fn an_unknown_name_is_an_error() {
        assert!(read_scenarios(false, &["nothing".to_owned()]).is_err());
    }
}
