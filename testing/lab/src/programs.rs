//! Finds the programs that the lab runs, and checks that this process is root.
//!
//! `cargo xtask setup` installs most of these programs under `.setup`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};

const TRACER_LAB: &str = "tracer-lab";

/// Finds this crate's own program, which runs inside the pods.
///
/// Also searches the folders above the running program, because tests run in `target/debug/build/PACKAGE/HASH/out`.
pub(crate) fn locate_tracer_lab() -> Result<PathBuf> {
    let running = std::env::current_exe().context("cannot find the path of this program")?;
    let folders = running.ancestors().skip(1).take(5);
    let mut candidates = folders.map(|folder| folder.join(TRACER_LAB));
    match candidates.find(|candidate| candidate.is_file()) {
        Some(candidate) => Ok(candidate),
        None => bail!(
            "cannot find the program {TRACER_LAB} beside {}; build it with `cargo build -p {TRACER_LAB}`, or set \
             MeshOptions::program",
            running.display()
        ),
    }
}

/// System programs that the lab calls, each with its Debian package.
const REQUIRED: [(&str, &str); 2] = [("ip", "iproute2"), ("iptables-restore", "iptables")];

/// Envoy, as `cargo xtask setup` unpacks it from a Python wheel.
const ENVOY: &str = "../../.setup/envoy/envoy/_bin/envoy";

/// Fails if this process is not root or a system program is missing.
pub(crate) fn check_requirements() -> Result<()> {
    if !rustix::process::geteuid().is_root() {
        bail!("cannot create network namespaces without root; run again as root");
    }
    for (program, package) in REQUIRED {
        // With this flag, both programs only print their version.
        match Command::new(program).arg("-V").output() {
            Ok(_) => {}
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                bail!(
                    "cannot find the program {program}; install Debian's package {package}, or run `cargo xtask setup`"
                )
            }
            Err(error) => return Err(error).with_context(|| format!("cannot run {program}")),
        }
    }
    Ok(())
}

/// Returns the path of the Envoy to run. If the parameter `given` is `None`, this is the Envoy that `cargo xtask setup`
/// installed.
pub(crate) fn locate_envoy(given: Option<&Path>) -> Result<PathBuf> {
    let path = given.map_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).join(ENVOY), Path::to_path_buf);
    path.canonicalize().with_context(|| {
        let path = path.display();
        format!("cannot find Envoy at {path}; install it with `cargo xtask setup`, or set --envoy or TRACER_LAB_ENVOY")
    })
}

/// The folder with the programs of Kubernetes and etcd. They have the same file names as in envtest, the test library
/// of controller-runtime.
const KUBERNETES: &str = "../../.setup/kubernetes/bin";
/// Istio's CustomResourceDefinitions.
const CRDS: &str = "../../.setup/kubernetes/istio-crds.yaml";

/// The programs of a Kubernetes API without nodes.
pub(crate) struct ApiServerPrograms {
    pub(crate) etcd: PathBuf,
    pub(crate) api_server: PathBuf,
    pub(crate) kubectl: PathBuf,
}

impl ApiServerPrograms {
    /// Finds the programs in `KUBEBUILDER_ASSETS`, as envtest does, or where `cargo xtask setup` installed them.
    pub(crate) fn locate() -> Result<Self> {
        #[expect(clippy::disallowed_methods, reason = "envtest finds these programs by the same variable")]
        let assets = std::env::var_os("KUBEBUILDER_ASSETS").filter(|assets| !assets.is_empty());
        let folder = assets.clone().map_or_else(|| checkout_path(KUBERNETES), PathBuf::from);
        let [etcd, api_server, kubectl] = ["etcd", "kube-apiserver", "kubectl"].map(|program| folder.join(program));
        if let Some(missing) = [&etcd, &api_server, &kubectl].into_iter().find(|program| !program.is_file()) {
            let advice = match assets {
                Some(_) => "set KUBEBUILDER_ASSETS to a folder with etcd, kube-apiserver and kubectl",
                None => "install it with `cargo xtask setup`, or set KUBEBUILDER_ASSETS to a folder that has it",
            };
            bail!("cannot find {}; {advice}", missing.display());
        }
        Ok(Self { etcd, api_server, kubectl })
    }
}

/// Returns the folder in which `cargo xtask setup` installs stand-alone programs, such as helm.
pub(crate) fn tools_folder() -> PathBuf {
    checkout_path("../../.setup/bin")
}

/// Returns the path of the file with Istio's CustomResourceDefinitions. The file may be missing.
pub(crate) fn istio_crds_file() -> PathBuf {
    checkout_path(CRDS)
}

/// Resolves a path relative to this crate's folder.
fn checkout_path(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

/// containerd, its shim, ctr and runc, as Debian builds them.
const RUNTIME: &str = "../../.setup/node/bin";
/// The CNI plugins, as Debian builds them.
const CNI: &str = "../../.setup/node/cni";
/// An image of busybox, for the sandboxes of pods and for test applications.
const BUSYBOX: &str = "../../.setup/node/busybox.tar";

/// The programs that run on a node of a whole Kubernetes cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NodePrograms {
    kubernetes: PathBuf,
    runtime: PathBuf,
    cni: PathBuf,
    busybox: PathBuf,
}

impl NodePrograms {
    pub(crate) fn locate() -> Result<Self> {
        let [kubernetes, runtime, cni, busybox] = [KUBERNETES, RUNTIME, CNI, BUSYBOX].map(canonical_checkout_path);
        let programs = Self { kubernetes, runtime, cni, busybox };
        let required = [
            programs.kubernetes("kubelet"),
            programs.kubernetes("kubectl"),
            programs.runtime("containerd"),
            programs.runtime("runc"),
            programs.cni_folder().join("bridge"),
            programs.busybox.clone(),
        ];
        match required.iter().find(|program| !program.is_file()) {
            Some(missing) => {
                bail!("cannot find {}; install it with `cargo xtask setup`", missing.display())
            }
            None => Ok(programs),
        }
    }

    pub(crate) fn kubernetes(&self, name: &str) -> PathBuf {
        self.kubernetes.join(name)
    }

    pub(crate) fn runtime(&self, name: &str) -> PathBuf {
        self.runtime.join(name)
    }

    /// Returns the folder that must be on containerd's PATH: containerd searches it for the shim.
    pub(crate) fn runtime_folder(&self) -> &Path {
        &self.runtime
    }

    pub(crate) fn busybox_image(&self) -> &Path {
        &self.busybox
    }

    pub(crate) fn cni_folder(&self) -> &Path {
        &self.cni
    }
}

/// Resolves a path relative to this crate's folder into an absolute path without symbolic links. The path is also valid
/// on the nodes of the lab's cluster, because they share most folders with this machine.
fn canonical_checkout_path(path: &str) -> PathBuf {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    path.canonicalize().unwrap_or(path)
}
