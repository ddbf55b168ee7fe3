//! Runs commands on a cluster with a real Istio.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::Value;
use tracer_harness::istio_files::{istio_folder, source_folder};
use tracer_harness::kubectl::Kubectl;
use tracer_harness::shell;
use tracer_harness::workspace::Workspace;

/// The Istio mesh on a cluster.
pub(crate) struct IstioMesh<'w> {
    pub(crate) workspace: &'w Workspace,
    pub(crate) installation: Installation,
    /// Runs in the folder `files`.
    pub(crate) kubectl: Kubectl,
    /// The files of `testing/lab/istio`, with the names of the installation.
    files: tempfile::TempDir,
}

/// How Istio is installed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Installation {
    /// The minimal profile with Istio's default names.
    Plain,
    /// The default profile as a named revision with a tag, in another namespace and with another domain.
    Custom,
    /// The ambient profile with Istio's default names.
    Ambient,
}

impl Installation {
    pub(crate) fn namespace(self) -> &'static str {
        match self {
            Self::Plain | Self::Ambient => "istio-system",
            Self::Custom => "mesh-control",
        }
    }

    /// Replaces the default names in a file of the lab. The trust domain stays `cluster.local`.
    fn adapt(self, text: &str) -> String {
        match self {
            Self::Plain | Self::Ambient => text.to_owned(),
            Self::Custom => text
                .replace(Self::Plain.namespace(), self.namespace())
                .replace("svc.cluster.local", "svc.corp.example")
                .replace("cluster.local]", "corp.example]")
                .replace("istio-injection: enabled", "istio.io/rev: stable"),
        }
    }
}

/// The arguments of kubectl that list all workloads. Every workload must be ready before the first call.
const LIST_WORKLOADS: [&str; 6] = [
    "get",
    "deployments,statefulsets,daemonsets",
    "-A",
    "--no-headers",
    "-o",
    "custom-columns=KIND:.kind,NAME:.metadata.name,IN:.metadata.namespace",
];

impl<'w> IstioMesh<'w> {
    pub(crate) fn new(workspace: &'w Workspace, kubeconfig: &Path, installation: Installation) -> Result<Self> {
        let files = tempfile::tempdir().context("cannot create a temporary folder")?;
        for entry in fs::read_dir(source_folder(workspace)).context("cannot list the files of the lab")? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                fs::write(
                    files.path().join(entry.file_name()),
                    installation.adapt(&fs::read_to_string(entry.path())?),
                )?;
            }
        }
        let kubectl = Kubectl::new(workspace, kubeconfig)?.in_folder(files.path());
        Ok(Self { workspace, installation, kubectl, files })
    }

    pub(crate) fn read_file(&self, name: &str) -> Result<String> {
        fs::read_to_string(self.files.path().join(name)).with_context(|| format!("cannot read {name}"))
    }

    /// Returns a command for the `mesh-tracer` on this machine, as a user runs it beside kubectl.
    pub(crate) fn client(&self) -> Result<Command> {
        Ok(self.kubectl.client(std::env::current_exe()?.with_file_name("mesh-tracer")))
    }

    /// Runs mesh-tracer, and returns its answer whatever the exit status is.
    pub(crate) fn ask(&self, args: &[&str]) -> Result<Value> {
        let output = self.client()?.args(args).output()?;
        let errors = String::from_utf8_lossy(&output.stderr);
        serde_json::from_slice(&output.stdout).with_context(|| format!("{args:?} has no answer: {errors}"))
    }

    pub(crate) fn istioctl(&self, args: &[&str]) -> Result<()> {
        let mut istioctl = self.kubectl.client(istio_folder(self.workspace).join("bin/istioctl"));
        istioctl.current_dir(self.files.path()).args(args);
        shell::read_output(&mut istioctl).map(drop)
    }

    pub(crate) fn wait_until_ready(&self) -> Result<()> {
        for line in self.kubectl.run(&LIST_WORKLOADS)?.lines() {
            let [kind, name, namespace] = line.split_whitespace().collect::<Vec<_>>()[..] else { continue };
            let object = format!("{kind}/{name}");
            self.kubectl.run(&["rollout", "status", &object, "-n", namespace, "--timeout=180s"])?;
        }
        Ok(())
    }
}
