//! Asks `analyze` about the manifests of a deployment, and applies the patches of its errors.

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use std::collections::BTreeSet;

use crate::deployment::AppDeployment;

/// Returns the errors of `analyze`, after checking that they are about exactly these ports.
pub(crate) fn predict(app: &AppDeployment<'_>, ports: &[u64]) -> Result<Vec<Value>> {
    app.analyze("text")?;
    let answer: Value = serde_json::from_str(&app.analyze("json")?).context("the answer is not JSON")?;
    let errors: Vec<Value> = items(&answer["findings"]).filter(|own| own["severity"] == "error").cloned().collect();
    let found: BTreeSet<u64> =
        errors.iter().flat_map(|own| items(&own["calls"])).filter_map(|own| own["port"].as_u64()).collect();
    ensure!(found == ports.iter().copied().collect(), "`analyze` has errors for the ports {found:?}, not {ports:?}");
    Ok(errors)
}

/// Applies the patches, and replaces all pods, as a new installation would.
pub(crate) fn apply_patches(app: &AppDeployment<'_>, errors: &[Value]) -> Result<()> {
    let mut applied = BTreeSet::new();
    for change in errors.iter().flat_map(|own| items(&own["changes"])) {
        let [Some(object), Some(action), Some(patch)] = ["object", "action", "patch"].map(|key| change[key].as_str())
        else {
            bail!("a change is incomplete: {change}");
        };
        let (kind, name) =
            object.split_once(' ').and_then(|(kind, key)| Some((kind, key.split_once('/')?.1))).context("no name")?;
        match action {
            _ if !applied.insert(patch) => {}
            "add" => app.kubectl.apply_file(&app.write("added.yaml", patch)?)?,
            "change" => drop(app.kubectl.run(&["patch", kind, name, "--patch", patch])?),
            _ => append_rules(app, name, patch)?,
        }
    }
    app.replace_pods()
}

/// Appends rules to the first job of Prometheus.
fn append_rules(app: &AppDeployment<'_>, config_map: &str, patch: &str) -> Result<()> {
    let text = app.kubectl.run(&["get", "configmap", config_map, r"--output=jsonpath={.data.prometheus\.yml}"])?;
    let (mut config, rules): (Value, Value) = (serde_saphyr::from_str(&text)?, serde_saphyr::from_str(patch)?);
    let known = config["scrape_configs"][0]["relabel_configs"].as_array_mut().context("the job has no rules")?;
    known.extend(items(&rules["relabel_configs"]).cloned());
    let patch = json!({"data": {"prometheus.yml": config.to_string()}});
    app.kubectl.run(&["patch", "configmap", config_map, "--patch", &patch.to_string()]).map(drop)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
