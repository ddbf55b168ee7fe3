//! One application in a namespace of its own, with a transcript of all that is done to it.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use serde_json::{Value, json};
use tracer_failure_tests::cluster::{TestCluster, create_empty_folder, poll};
use tracer_failure_tests::tapes::TapePart;
use tracer_harness::kubectl::{Kubectl, chain_commands};
use tracer_system::clock;

/// The file beside a tape with the subject and the times of the question that was asked at the tape's end.
pub(crate) const QUESTION_FILE: &str = "question.json";

const MANIFESTS: &str = "manifests.yaml";

/// Dropping it deletes the namespace.
pub(crate) struct AppDeployment<'a> {
    cluster: &'a TestCluster<'a>,
    name: &'static str,
    pub(crate) namespace: String,
    /// Runs in `namespace`, and writes the transcript.
    pub(crate) kubectl: Kubectl,
    pub(crate) started: Timestamp,
    started_ktime: u64,
    pub(crate) tape_parts: Vec<TapePart>,
}

impl<'a> AppDeployment<'a> {
    pub(crate) fn new(cluster: &'a TestCluster<'a>, name: &'static str) -> Result<Self> {
        create_empty_folder(&cluster.out.join(name))?;
        let namespace = format!("{name}{}", cluster.suffix);
        let transcript = cluster.out.join(name).join("transcript.txt");
        let kubectl =
            cluster.kubectl.in_namespace(&namespace).with_transcript(transcript, || format!("{:.0}", clock::wall()));
        Ok(Self {
            cluster,
            name,
            namespace,
            kubectl,
            started: clock::wall(),
            started_ktime: clock::ktime().0,
            tape_parts: Vec::new(),
        })
    }

    /// Applies a file of `manifests/` with these replacements under this mode of mutual TLS, and waits until all
    /// containers run.
    pub(crate) fn start(&self, manifest: &str, edits: &[(&str, &str)], mode: &str) -> Result<()> {
        self.kubectl.run(&["create", "namespace", &self.namespace])?;
        self.kubectl.run(&["label", "namespace", &self.namespace, "istio-injection=enabled"])?;
        self.kubectl.apply_file(&self.write_policy(mode)?)?;
        let path = self.cluster.workspace.root().join(format!("testing/apps/manifests/{manifest}.yaml"));
        let text = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let text = edits.iter().fold(text, |text, (old, new)| text.replace(old, new));
        self.kubectl.apply_file(&self.write(MANIFESTS, &text.replace("@NAMESPACE@", &self.namespace))?)?;
        self.kubectl.run(&[
            "wait",
            "deployments,statefulsets",
            "--all",
            "--for=jsonpath={.status.updatedReplicas}",
            "--timeout=120s",
        ])?;
        self.kubectl
            .run(&["wait", "pod", "--all", "--for=jsonpath={.status.phase}=Running", "--timeout=300s"])
            .map(drop)
    }

    /// Waits until each workload has only pods of its current template, and these are ready.
    pub(crate) fn wait_until_ready(&self) -> Result<()> {
        self.kubectl.run(&["rollout", "status", "deployments,statefulsets", "--timeout=500s"]).map(drop)
    }

    /// Deletes all pods, and waits until their replacements are ready.
    pub(crate) fn replace_pods(&self) -> Result<()> {
        let read_uids = || self.kubectl.run(&["get", "pods", "--output=jsonpath={.items[*].metadata.uid}"]);
        let old = read_uids()?;
        // kubectl's own wait watches a name. It can miss the deletion, and then waits for a StatefulSet's new pod to go.
        self.kubectl.run(&["delete", "pods", "--all", "--wait=false"])?;
        poll("the end of the old pods", || Ok(!read_uids()?.split_whitespace().any(|uid| old.contains(uid))))?;
        self.wait_until_ready()
    }

    /// Writes the namespace's PeerAuthentication to a file, and returns the file's path.
    pub(crate) fn write_policy(&self, mode: &str) -> Result<String> {
        let policy = json!({
            "apiVersion": "security.istio.io/v1",
            "kind": "PeerAuthentication",
            "metadata": { "name": "default" },
            "spec": { "mtls": { "mode": mode } },
        });
        self.write(&format!("{mode}.json"), &policy.to_string())
    }

    /// Runs a command in the container of a pod, or of one pod of a workload.
    pub(crate) fn exec(&self, pod: &str, container: &str, command: &[&str]) -> Result<String> {
        self.kubectl.run(&[&["exec", pod, "--container", container, "--"], command].concat())
    }

    /// Returns a field, such as `.status.podIP`, of each pod with this label that is not being deleted.
    pub(crate) fn read_pods(&self, label: &str, field: &str) -> Result<Vec<String>> {
        let template =
            format!("--output=jsonpath={{range .items[*]}}{{{field}}} {{.metadata.deletionTimestamp}};{{end}}");
        let pods = self.kubectl.run(&["get", "pods", "--selector", label, &template])?;
        Ok(pods.split(';').filter_map(|pod| pod.strip_suffix(' ')).map(str::to_owned).collect())
    }

    /// Runs mesh-tracer with the daemons of all nodes. The answer "no" is not an error.
    pub(crate) fn ask(&self, args: &[&str]) -> Result<String> {
        self.kubectl.read_output(self.cluster.mesh_tracer().args(args).arg("--all-nodes"), &[0, 1])
    }

    /// Returns the answer of `analyze` for the deployed manifests, in this format.
    pub(crate) fn analyze(&self, format: &str) -> Result<String> {
        let args = ["analyze", "--namespace", &self.namespace, "--output", format, "--filename"];
        self.kubectl.read_output(self.cluster.mesh_tracer().args(args).arg(self.path(MANIFESTS)), &[0, 1])
    }

    pub(crate) fn ask_json(&self, args: &[&str]) -> Result<Value> {
        let answer = self.ask(&[args, &["--output=json"]].concat())?;
        serde_json::from_str(&answer).context("the answer is not JSON")
    }

    /// Returns the text of `why` for a workload.
    pub(crate) fn ask_why(&self, workload: &str, since: Timestamp) -> Result<String> {
        self.ask(&["why", &format!("{}/{workload}", self.namespace), "--since", &since.to_string()])
    }

    /// Asks for a tape, called `moment`, from the start until now.
    pub(crate) fn cut_tape(&mut self, moment: &str, workload: &str, since: Timestamp) -> Result<()> {
        let name = format!("{}/{moment}", self.name);
        create_empty_folder(&self.cluster.out.join(&name))?;
        let question = json!({ "namespace": self.namespace, "workload": workload, "since": since.to_string(), "until": clock::wall().to_string() });
        self.write(&format!("{moment}/{QUESTION_FILE}"), &format!("{question}\n"))?;
        let time = self.started_ktime..=clock::ktime().0;
        self.tape_parts.push(TapePart { name, namespaces: vec![self.namespace.clone()], life: 0, time });
        Ok(())
    }

    /// Runs the commands in an answer in a shell. Fails if one of them fails. Returns whether there was a command.
    pub(crate) fn follow_advice(&self, answer: &str) -> Result<bool> {
        let commands = find_commands(answer);
        if !commands.is_empty() {
            self.kubectl.paste(&chain_commands(&commands))?;
        }
        Ok(!commands.is_empty())
    }

    fn path(&self, file: &str) -> PathBuf {
        self.cluster.out.join(self.name).join(file)
    }

    pub(crate) fn write(&self, file: &str, text: &str) -> Result<String> {
        let path = self.path(file);
        ensure!(fs::write(&path, text).is_ok(), "cannot write {}", path.display());
        Ok(path.display().to_string())
    }
}

impl Drop for AppDeployment<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.kubectl.run(&["delete", "namespace", &self.namespace, "--wait=false"]) {
            eprintln!("warning: the namespace {} remains: {error:#}", self.namespace);
        }
    }
}

/// Returns the lines that begin with `kubectl`, with their here-documents.
pub(crate) fn find_commands(answer: &str) -> Vec<String> {
    let (mut lines, mut commands) = (answer.lines(), Vec::new());
    while let Some(first) = lines.find(|line| line.starts_with("kubectl ")) {
        let mut command = vec![first];
        if first.ends_with("<<'EOF'") {
            command.extend(lines.by_ref().take_while(|line| *line != "EOF").chain(["EOF"]));
        }
        commands.push(command.join("\n"));
    }
    commands
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_commands_between_text() {
        let commands = ["kubectl create -f - <<'EOF'\nkind: Service\nEOF", "kubectl rollout restart deployment/a"];
        let answer = format!("1. REJECTED\n   kubectl is needed\n{}\nThen ask again.", commands.join("\n"));
        assert_eq!(find_commands(&answer), commands);
    }
}
