//! Checks the labels of edits on a cluster with a real Istio. `cargo xtask cluster test-edits` starts the cluster, and
//! then this program.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use serde_json::{Value, json};
use tracer_edits::platform::Platform;
use tracer_edits::sample::{EditLabel, SampleOptions};
use tracer_generator::case::{full_name, is_same_object, items, text};
use tracer_harness::kubectl::Kubectl;
use tracer_harness::processes::pause;
use tracer_harness::shell;
use tracer_harness::tally::Tally;
use tracer_harness::workspace::Workspace;

/// The lab has one image of the application, and its network plugin enforces no policy.
const KINDS_WITHOUT_EFFECT: [&str; 3] = ["image-tag", "network-deny-all", "network-policy-gains-rule"];
/// How long the calls must fit a label. This outlasts a push of istiod.
const STEADY_SECONDS: f64 = 5.0;
const MAX_SECONDS_FOR_CALLS: f64 = 90.0;
const MAX_SECONDS_FOR_PODS: f64 = 300.0;

/// Apply harmless and breaking edits to a platform on a real Istio, and compare its calls with the labels
#[derive(Parser)]
#[command(bin_name = "cargo xtask cluster test-edits")]
struct LabOptions {
    /// Use the running cluster of this kubeconfig, which must be the first flag [default: start a cluster]
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    #[command(flatten)]
    sample: SampleOptions,
}

struct DeployedPlatform {
    kubectl: Kubectl,
    programs: PathBuf,
    /// The text of `lab.yaml`.
    additions: String,
    /// The calls of each Deployment.
    calls: BTreeMap<String, Vec<Value>>,
    objects: Vec<Value>,
}

fn main() -> ExitCode {
    shell::exit_code(check_labels(LabOptions::parse()))
}

fn check_labels(LabOptions { kubeconfig, sample }: LabOptions) -> Result<bool> {
    let workspace = Workspace::current();
    let data = workspace.root().join("testing/data/platform");
    let platform = Platform::read(&data.join("manifests"))?;
    let mut deployed = DeployedPlatform {
        kubectl: Kubectl::new(&workspace, &kubeconfig.context("no cluster; add --kubeconfig FILE")?)?,
        programs: workspace.target_folder()?.join("edits"),
        additions: fs::read_to_string(data.join("lab.yaml"))?,
        calls: serde_saphyr::from_str(&fs::read_to_string(data.join("calls.yaml"))?)?,
        objects: Vec::new(),
    };
    build_application(&workspace, &deployed.programs)?;
    let mut tally = Tally::default();
    for edit in sample.choose_edits(&platform).iter().filter(|edit| !KINDS_WITHOUT_EFFECT.contains(&edit.kind)) {
        deployed.switch_to(&platform.to_yaml())?;
        deployed.wait_for_calls(EditLabel::Harmless, 0.0).context("the unedited platform does not work")?;
        tally.run_item(&edit.to_string(), || {
            deployed.switch_to(&edit.edit.to_yaml(&platform)?)?;
            deployed.wait_for_calls(edit.label, STEADY_SECONDS)
        });
    }
    deployed.run_kubectl(&["delete"], deployed.objects.iter().filter(|object| object["kind"] == "Namespace"))?;
    println!("{tally}");
    Ok(tally.is_success())
}

/// The lab's nodes share the machine's files, so pods mount the folder `programs`.
fn build_application(workspace: &Workspace, programs: &Path) -> Result<()> {
    let (mut go, app) = (Command::new("go"), programs.join("app"));
    go.current_dir(workspace.root().join("testing/generator/app")).env("GOWORK", "off").env("CGO_ENABLED", "0");
    shell::run(go.args(["build", "-trimpath", "-buildvcs=false", "-o"]).arg(&app))?;
    fs::write(programs.join("certificate.pem"), shell::read_output(Command::new(app).arg("certificate"))?)?;
    shell::run(Command::new("chmod").args(["-R", "a+rX"]).arg(programs))
}

impl DeployedPlatform {
    /// Gives pods the lab's DNS server, and an application that listens on exactly their declared ports.
    fn adapt_object(&self, mut object: Value) -> Value {
        if object["spec"]["gatewayClassName"].is_string() {
            object["spec"]["infrastructure"] =
                json!({"parametersRef": {"group": "", "kind": "ConfigMap", "name": "lab"}});
        }
        let Some(pod) = object.pointer_mut("/spec/template/spec") else { return object };
        pod["terminationGracePeriodSeconds"] = json!(1);
        pod["dnsPolicy"] = json!("None");
        pod["dnsConfig"] = json!({"nameservers": ["10.96.0.10"], "searches": ["svc.cluster.local", "cluster.local"]});
        if pod["containers"][0]["name"] == "app" {
            pod["volumes"] = json!([{"name": "programs", "hostPath": {"path": self.programs}}]);
            let container = &mut pod["containers"][0];
            container["image"] = json!("localhost/app:1");
            container["command"] = json!(["/programs/app", "serve"]);
            container["args"] =
                items(&container["ports"]).iter().map(|port| port["containerPort"].to_string()).collect();
            container["volumeMounts"] = json!([{"name": "programs", "mountPath": "/programs", "readOnly": true}]);
        }
        object
    }

    fn run_kubectl<'o>(&self, args: &[&str], objects: impl Iterator<Item = &'o Value>) -> Result<()> {
        let objects: Vec<_> = objects.collect();
        if !objects.is_empty() {
            let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
            self.kubectl.run_with_input(&[args, &["-f", "-"]].concat(), &list.to_string())?;
        }
        Ok(())
    }

    /// Replaces the deployed objects, and waits until only their pods run.
    fn switch_to(&mut self, manifests: &str) -> Result<()> {
        let parsed = Platform::parse(&format!("{manifests}\n---\n{}", self.additions))?;
        let mut new: Vec<_> = parsed.objects.into_iter().map(|object| self.adapt_object(object.value)).collect();
        new.sort_by_key(|object| ["Namespace", "ServiceAccount", "ConfigMap"].map(|kind| object["kind"] != kind));
        let old = std::mem::replace(&mut self.objects, new);
        // The selector of a Deployment cannot be changed.
        let can_become = |old: &Value, new: &Value| {
            is_same_object(old, new)
                && (old["kind"] != "Deployment" || old["spec"]["selector"] == new["spec"]["selector"])
        };
        let gone = old.iter().filter(|old| !self.objects.iter().any(|new| can_become(old, new)));
        self.run_kubectl(&["delete", "--ignore-not-found"], gone)?;
        self.run_kubectl(&["apply"], self.objects.iter().filter(|new| !old.contains(new)))?;
        let elapsed = shell::start_stopwatch();
        while !self.is_rolled_out()? {
            ensure!(
                elapsed() < MAX_SECONDS_FOR_PODS,
                "the pods are not ready:\n{}",
                self.kubectl.run(&["get", "pods", "-A"])?
            );
            pause();
        }
        Ok(())
    }

    fn is_rolled_out(&self) -> Result<bool> {
        let list: Value = serde_json::from_str(&self.kubectl.run(&["get", "deployments,pods", "-A", "-o", "json"])?)?;
        let ours = items(&list["items"]).iter().filter(|object| full_name(object).starts_with("mart-"));
        let (pods, deployments): (Vec<_>, Vec<_>) = ours.partition(|object| object["kind"] == "Pod");
        let count = |value: &Value| value.as_u64().unwrap_or_default();
        let is_done = |deployment: &&Value| {
            let status = &deployment["status"];
            status["observedGeneration"] == deployment["metadata"]["generation"]
                && ["replicas", "updatedReplicas", "readyReplicas"]
                    .iter()
                    .all(|key| deployment["spec"]["replicas"] == count(&status[key]))
        };
        let wanted: u64 = deployments.iter().map(|deployment| count(&deployment["spec"]["replicas"])).sum();
        Ok(deployments.iter().all(is_done) && pods.len() as u64 == wanted)
    }

    /// Makes the calls of the clients that run, and describes the first that no application answers.
    fn find_failure(&self) -> Result<Option<String>> {
        for client in
            self.objects.iter().filter(|object| object["kind"] == "Deployment" && object["spec"]["replicas"] != 0)
        {
            let Some(calls) = self.calls.get(&full_name(client)) else { continue };
            let lines: Vec<_> = calls
                .iter()
                .flat_map(|call| vec![call.to_string(); call["times"].as_u64().unwrap_or(1) as usize])
                .collect();
            let [namespace, name] = ["namespace", "name"].map(|key| text(&client["metadata"][key]));
            let args =
                ["exec", "-i", "-n", namespace, &format!("deploy/{name}"), "-c", "app", "--", "/programs/app", "call"];
            let results = self.kubectl.run_with_input(&args, &lines.join("\n"))?;
            ensure!(results.lines().count() == lines.len(), "{name} did not make all its calls: {results}");
            for (call, result) in lines.iter().zip(results.lines()) {
                let result: Value = serde_json::from_str(result)?;
                if result["signature"].is_null() {
                    return Ok(Some(format!(
                        "{name} {call}: {}",
                        result.get("grpc_status").or(result.get("status")).unwrap_or(&result["got"])
                    )));
                }
            }
        }
        Ok(None)
    }

    /// Waits until each round of calls fits the label for `seconds`. Returns the last failure.
    fn wait_for_calls(&self, label: EditLabel, seconds: f64) -> Result<String> {
        let (elapsed, mut since) = (shell::start_stopwatch(), None);
        loop {
            let (start, failure) = (elapsed(), self.find_failure()?);
            if failure.is_some() != (label == EditLabel::Breaking) {
                ensure!(start < MAX_SECONDS_FOR_CALLS, "{}", failure.as_deref().unwrap_or("all calls work"));
                since = None;
            } else if start - *since.get_or_insert(start) >= seconds {
                return Ok(failure.unwrap_or_default());
            }
            pause();
        }
    }
}
