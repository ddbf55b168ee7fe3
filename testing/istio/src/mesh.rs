//! Installs a real Istio, mesh-tracer and the workloads on a cluster, and runs commands there.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use tracer_harness::istio_files::{GATEWAY_API_FOLDER, istio_folder, source_folder};
use tracer_harness::shell;
use tracer_harness::workspace::Workspace;

/// The Istio mesh on a cluster.
pub(crate) struct IstioMesh<'w> {
    pub(crate) workspace: &'w Workspace,
    kubeconfig: PathBuf,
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
    pub(crate) fn new(workspace: &'w Workspace, kubeconfig: PathBuf) -> Self {
        Self { workspace, kubeconfig }
    }

    /// Installs DNS, Istio, mesh-tracer and, unless `is_bare`, the workloads. Prints a line for each step.
    pub(crate) fn install(workspace: &'w Workspace, kubeconfig: &Path, is_bare: bool) -> Result<()> {
        let mesh = Self::new(workspace, kubeconfig.to_owned());
        let local = workspace.root().join("manifests/overlays/local");
        let local = local.to_str().context("the path of the checkout is not UTF-8")?;
        run_step("a DNS server", || mesh.apply("dns.yaml"))?;
        run_step("Istio", || mesh.istioctl(&["install", "--skip-confirmation", "--filename", "istio.yaml"]))?;
        if !is_bare {
            run_step("the Gateway API", || {
                let definitions = istio_folder(workspace).join(GATEWAY_API_FOLDER).display().to_string();
                mesh.kubectl(&["apply", "--server-side", "-f", &definitions]).map(drop)
            })?;
            run_step("a second revision of Istio, which forbids unknown destinations", || {
                let settings = ["revision=canary", "meshConfig.outboundTrafficPolicy.mode=REGISTRY_ONLY"];
                let install = ["install", "--skip-confirmation", "--filename", "istio.yaml"];
                mesh.istioctl(&[&install[..], &["--set", settings[0], "--set", settings[1]]].concat())
            })?;
        }
        run_step("a replacement for Istio's ALPN filter, which the standard Envoy lacks", || mesh.apply("alpn.yaml"))?;
        run_step("mesh-tracer", || mesh.kubectl(&["apply", "-k", local]).map(drop))?;
        if !is_bare {
            run_step("workloads and their policies", || mesh.apply("workloads.yaml"))?;
        }
        run_step("every pod is ready", || mesh.wait_until_ready())
    }

    /// Runs kubectl and returns its output.
    pub(crate) fn kubectl(&self, args: &[&str]) -> Result<String> {
        shell::read_output(&mut self.kubectl_command(args))
    }

    pub(crate) fn kubectl_command(&self, args: &[&str]) -> Command {
        let mut kubectl = Command::new(self.workspace.tools().join("kubernetes/bin/kubectl"));
        kubectl.env("KUBECONFIG", &self.kubeconfig).current_dir(source_folder(self.workspace)).args(args);
        kubectl
    }

    /// Runs a command that mesh-tracer printed, as if a user had pasted it into a shell.
    pub(crate) fn run_in_shell(&self, line: &str) -> Result<()> {
        let kubectl = self.workspace.tools().join("kubernetes/bin");
        let path = std::env::join_paths([kubectl].into_iter().chain(shell::search_path()))?;
        let mut shell = Command::new("sh");
        shell.args(["-ec", line]).env("KUBECONFIG", &self.kubeconfig).env("PATH", path);
        shell::read_output(&mut shell).map(drop)
    }

    fn istioctl(&self, args: &[&str]) -> Result<()> {
        let mut istioctl = Command::new(istio_folder(self.workspace).join("bin/istioctl"));
        istioctl.env("KUBECONFIG", &self.kubeconfig).current_dir(source_folder(self.workspace)).args(args);
        shell::read_output(&mut istioctl).map(drop)
    }

    pub(crate) fn apply(&self, file: &str) -> Result<()> {
        self.kubectl(&["apply", "-f", file]).map(drop)
    }

    pub(crate) fn wait_until_ready(&self) -> Result<()> {
        for line in self.kubectl(&LIST_WORKLOADS)?.lines() {
            let [kind, name, namespace] = line.split_whitespace().collect::<Vec<_>>()[..] else { continue };
            let object = format!("{kind}/{name}");
            self.kubectl(&["rollout", "status", &object, "-n", namespace, "--timeout=180s"])?;
        }
        Ok(())
    }
}

fn run_step(what: &str, run: impl FnOnce() -> Result<()>) -> Result<()> {
    let elapsed = shell::start_stopwatch();
    run().with_context(|| format!("this step of the installation failed: {what}"))?;
    eprintln!("  {what} ({:.1} s)", elapsed());
    Ok(())
}
