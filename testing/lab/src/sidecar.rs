//! The sidecars: a real Envoy for each pod. Istio's own code generated their listeners and clusters, which are recorded
//! in `envoy.json`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::chown;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::PoisonError;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::pod::{Pod, PodName};
use crate::run::{ChildProcess, Run};
use crate::tls::CertificateAuthority;
use crate::{clock, isolation};

/// The placeholder that `envoy.json` uses for the folder with the pod's certificates.
const CERTIFICATES_PLACEHOLDER: &str = "@CERTS@";

/// The runtime settings in Istio's own bootstrap configuration. The recorded listeners may depend on them.
const RUNTIME_SETTINGS: &str = r#"{
    "overload.global_downstream_max_connections": 2147483647,
    "re2.max_program_size.error_level": 32768,
    "envoy.reloadable_features.http_reject_path_with_fragment": false
}"#;

/// The listeners and clusters that Istio generated. Proxies share many of them, so each is stored once, under a key.
/// The field `pods` lists the keys that each pod's proxy uses.
#[derive(Deserialize)]
pub(crate) struct ProxyConfigs {
    listeners: BTreeMap<String, Value>,
    clusters: BTreeMap<String, Value>,
    #[serde(rename = "proxies")]
    pods: BTreeMap<PodName, ProxyResources>,
}

/// The keys of one proxy's listeners and clusters, in order.
#[derive(Deserialize)]
struct ProxyResources {
    listeners: Vec<String>,
    clusters: Vec<String>,
}

impl ProxyConfigs {
    pub(crate) fn read(text: &str) -> Result<ProxyConfigs> {
        Ok(serde_json::from_str(text)?)
    }

    /// Returns a pod's complete bootstrap configuration, with the paths of its certificates and of its admin socket.
    pub(crate) fn bootstrap(&self, pod: &PodName, certificates: &Path, admin: &Path) -> Result<String> {
        let resources = self.pods.get(pod).with_context(|| format!("no proxy {pod} in envoy.json"))?;
        let runtime: Value = serde_json::from_str(RUNTIME_SETTINGS)?;
        let bootstrap = json!({
            "node": {"id": pod.to_string(), "cluster": pod.namespace()},
            "admin": {"address": {"pipe": {"path": admin}}},
            "layered_runtime": {"layers": [{"name": "global", "static_layer": runtime}]},
            // One of the recorded Envoy clusters connects to an internal listener. Internal listeners need this
            // extension.
            "bootstrap_extensions": [{
                "name": "envoy.bootstrap.internal_listener",
                "typed_config": {
                    "@type": "type.googleapis.com/envoy.extensions.bootstrap.internal_listener.v3.InternalListener",
                    "buffer_size_kb": 64
                }
            }],
            "static_resources": {
                "listeners": select_resources(&self.listeners, &resources.listeners)?,
                "clusters": select_resources(&self.clusters, &resources.clusters)?,
            },
        });
        Ok(bootstrap.to_string().replace(CERTIFICATES_PLACEHOLDER, &certificates.to_string_lossy()))
    }
}

fn select_resources<'a>(table: &'a BTreeMap<String, Value>, keys: &[String]) -> Result<Vec<&'a Value>> {
    keys.iter().map(|key| table.get(key).with_context(|| format!("no resource {key} in envoy.json"))).collect()
}

/// The uid and gid of every proxy. Istio's iptables rules recognize a proxy by this ID. When a proxy connects to
/// another pod, the rules do not redirect the connection.
const PROXY_UID: u32 = 1337;

/// The time that a proxy gets to become ready. On two idle cores, thirteen proxies start within a second. A busy
/// machine needs longer.
const TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The Envoy to run, and the number of its worker threads.
pub(crate) struct Envoy {
    pub(crate) program: PathBuf,
    pub(crate) concurrency: u32,
}

/// A running proxy.
pub(crate) struct Sidecar {
    pod: PodName,
    process: ChildProcess,
    admin: PathBuf,
    log: PathBuf,
}

/// What a proxy needs to know about its pod.
#[derive(Clone, Copy)]
pub(crate) struct SidecarSettings<'a> {
    pub(crate) service_account: &'a str,
    pub(crate) is_tproxy: bool,
}

impl Envoy {
    /// Starts a pod's proxy. `number` distinguishes it from the other proxies of the run.
    pub(crate) fn start(
        &self,
        run: &Run,
        pod: &Pod,
        settings: SidecarSettings<'_>,
        number: u32,
        proxies: &ProxyConfigs,
        authority: &CertificateAuthority,
    ) -> Result<Sidecar> {
        let name = pod.name();
        let [certificates, config, admin, log] =
            ["certificates", "envoy.json", "admin.sock", "envoy.log"].map(|file| pod.folder.join(file));
        authority.issue_identity(name.namespace(), settings.service_account, &certificates)?;
        let bootstrap = proxies.bootstrap(name, &certificates, &admin)?;
        fs::write(&config, bootstrap).with_context(|| format!("cannot write {}", config.display()))?;
        // Envoy creates its admin socket in this folder.
        let owner = Some(PROXY_UID + pod.netns.users.as_ref().map_or(0, |users| users.first_id));
        chown(&pod.folder, owner, owner).with_context(|| format!("cannot change the owner of {name}'s folder"))?;
        let output = File::create(&log).with_context(|| format!("cannot create {}", log.display()))?;
        let mut command = if settings.is_tproxy {
            // Such a proxy runs as root, as applications may. So it gets a cgroup of its own, like a real container.
            let cgroup = pod.cgroup.join("istio-proxy");
            run.create_resource(|| isolation::create_cgroup(&cgroup))?;
            Pod { cgroup, ..pod.clone() }.child_command_in_group(0, PROXY_UID, &self.program)
        } else {
            pod.child_command(PROXY_UID, &self.program)
        };
        command.arg("-c").arg(&config);
        command.arg("--concurrency").arg(self.concurrency.to_string());
        // Proxies with the same base id would share memory for hot restarts. Hot restarts are off, so the unique id is
        // only a second safeguard.
        command.arg("--disable-hot-restart").arg("--base-id").arg(base_id(number).to_string());
        command.args(["--log-level", "error"]);
        // With this variable, Istio's builds of the proxy do not look for the metadata server of a cloud.
        command.env("CLOUD_PLATFORM", "none");
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(output).process_group(0);
        let process = run.spawn(command)?;
        Ok(Sidecar { pod: name.clone(), process, admin, log })
    }
}

impl Sidecar {
    pub(crate) fn wait_until_ready(&self) -> Result<()> {
        let deadline = clock::now() + TIMEOUT.as_nanos() as u64;
        while !is_ready(&self.admin).unwrap_or(false) {
            let ended = self.process.lock().unwrap_or_else(PoisonError::into_inner).try_wait();
            if let Some(status) = ended.with_context(|| format!("cannot watch the proxy of {}", self.pod))? {
                bail!("the proxy of {} has ended: {status}: {}", self.pod, self.last_log_lines());
            }
            if clock::now() > deadline {
                bail!("the proxy of {} is not ready after {TIMEOUT:?}: {}", self.pod, self.last_log_lines());
            }
            clock::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    fn last_log_lines(&self) -> String {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<_> = log.lines().collect();
        lines[lines.len().saturating_sub(5)..].join("\n")
    }
}

/// Returns whether Envoy is ready. An error means that it does not listen yet.
fn is_ready(admin: &Path) -> std::io::Result<bool> {
    let mut stream = UnixStream::connect(admin)?;
    stream.write_all(b"GET /ready HTTP/1.1\r\nHost: admin\r\nConnection: close\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer.starts_with("HTTP/1.1 200 "))
}

/// Returns a unique value for Envoy's `--base-id`. Envoy multiplies the base id by ten, and the product must fit into
/// 32 bits. To keep the base id small enough, only the last six digits of the process id are used.
fn base_id(number: u32) -> u32 {
    const PROXIES_PER_RUN: u32 = 64;
    std::process::id() % 1_000_000 * PROXIES_PER_RUN + number
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bootstrap_has_the_pods_resources_in_order() {
        let proxies = ProxyConfigs::read(
            r#"{"listeners": {"a#1": {"name": "a"}, "b#2": {"name": "b"}, "c#3": {"name": "c"}},
                "clusters": {"d#4": {"file": "@CERTS@/cert.pem"}},
                "proxies": {"shop/web-0": {"listeners": ["c#3", "a#1"], "clusters": ["d#4"]}}}"#,
        )
        .unwrap();
        let pod = PodName::new("shop", "web-0");
        let bootstrap = proxies.bootstrap(&pod, Path::new("/run/x"), Path::new("/run/x/admin.sock")).unwrap();
        let bootstrap: Value = serde_json::from_str(&bootstrap).unwrap();
        assert_eq!(bootstrap["static_resources"]["listeners"], json!([{"name": "c"}, {"name": "a"}]));
        assert_eq!(bootstrap["static_resources"]["clusters"], json!([{"file": "/run/x/cert.pem"}]));
        assert_eq!(bootstrap["admin"]["address"]["pipe"]["path"], "/run/x/admin.sock");
    }
}
