//! The definition of a mesh: the files in `meshes/NAME`, which `meshes/README.md` describes.

pub(crate) mod manifests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};

use crate::call::{self, Call};
use crate::pod::PodName;
use crate::sidecar::ProxyConfigs;
use manifests::ClusterManifests;

/// A mesh as its files define it.
pub(crate) struct MeshDefinition {
    pub(crate) folder: PathBuf,
    pub(crate) cluster: ClusterManifests,
    pub(crate) apps: BTreeMap<PodName, BTreeMap<u16, PortBehavior>>,
    pub(crate) routes: BTreeMap<Ipv4Addr, PodlessRoute>,
    pub(crate) ambient: AmbientSettings,
    pub(crate) calls: Vec<Call>,
    pub(crate) proxies: ProxyConfigs,
}

/// The policies of the mesh's ztunnels, and the addresses about which they have outdated information.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct AmbientSettings {
    /// The pods whose ztunnel requires a mesh certificate from clients. Each pod maps to the ports that are exempt from
    /// this requirement.
    pub(crate) strict: BTreeMap<PodName, BTreeSet<u16>>,
    /// The clients that an AuthorizationPolicy denies, by destination pod and port.
    pub(crate) denied: BTreeMap<PodName, BTreeMap<u16, BTreeSet<PodName>>>,
    /// The addresses about which the ztunnels have outdated information.
    pub(crate) outdated: BTreeMap<Ipv4Addr, OutdatedState>,
    /// The Services and pods that have a waypoint. Each address maps to the addresses of the waypoint's ready pods.
    pub(crate) waypoints: BTreeMap<Ipv4Addr, Vec<Ipv4Addr>>,
}

/// A ztunnel's wrong assumption about an address.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum OutdatedState {
    /// The ztunnel assumes that the address accepts HBONE.
    Ambient,
    /// The ztunnel assumes that the address does not accept HBONE.
    Plain,
}

/// How an application answers on a port.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum PortBehavior {
    /// HTTP/1.1 and h2c.
    Http,
    /// Echoes what it receives.
    Tcp,
    /// HTTPS with the application's own certificate.
    Tls,
    /// Sends a banner first, as a mail server does.
    Banner,
    /// Accepts connections and reads, but never answers.
    Silent,
    /// Closes each connection as soon as it is accepted.
    Close,
    /// Resets each connection as soon as its first bytes arrive.
    Reset,
    /// Listens with a full accept queue, and never accepts.
    Full,
}

/// What the network does with packets to an address that no pod has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum PodlessRoute {
    /// Drops packets silently.
    Blackhole,
    /// Answers with an ICMP error.
    Unreachable,
    /// Has no route.
    None,
    /// Routes packets to the node itself, where nothing listens.
    Refused,
    /// Lets netfilter drop packets while they are forwarded.
    Filtered,
    /// Drops the first SYN and answers the second with an ICMP error, like a router that limits its ICMP errors.
    Late,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AppsFile {
    apps: BTreeMap<PodName, BTreeMap<u16, PortBehavior>>,
    #[serde(default)]
    routes: BTreeMap<Ipv4Addr, PodlessRoute>,
    #[serde(default)]
    ambient: AmbientSettings,
}

impl MeshDefinition {
    /// Reads the files in `folder`, or by default those in `meshes/NAME`.
    pub(crate) fn read(name: &str, folder: Option<PathBuf>) -> Result<MeshDefinition> {
        let folder = folder.map_or_else(|| find_mesh(name), Ok)?;
        let AppsFile { apps, routes, ambient } = serde_saphyr::from_str(&read_file(&folder, "apps.yaml")?)
            .with_context(|| format!("cannot read apps.yaml of mesh {name}"))?;
        let calls = call::parse_calls(&read_file(&folder, "calls.jsonl")?)
            .with_context(|| format!("cannot read calls.jsonl of mesh {name}"))?;
        let cluster = ClusterManifests::read(&read_file(&folder, "cluster.yaml")?)
            .with_context(|| format!("cannot read cluster.yaml of mesh {name}"))?;
        let proxies = ProxyConfigs::read(&read_file(&folder, "envoy.json")?)
            .with_context(|| format!("cannot read envoy.json of mesh {name}"))?;
        Ok(MeshDefinition { folder, cluster, apps, routes, ambient, calls, proxies })
    }
}

/// Returns the names of all meshes.
pub fn mesh_names() -> Result<Vec<String>> {
    let folder = meshes_folder();
    let entries = fs::read_dir(&folder).with_context(|| format!("no meshes at {}", folder.display()))?;
    let mut names = Vec::new();
    for entry in entries {
        let entry = entry.with_context(|| format!("cannot list {}", folder.display()))?;
        if entry.path().join("cluster.yaml").is_file() {
            names.push(entry.file_name().to_string_lossy().into_owned());
        }
    }
    names.sort();
    Ok(names)
}

/// Returns the folder of the mesh with this name.
fn find_mesh(name: &str) -> Result<PathBuf> {
    let existing = mesh_names()?;
    if !existing.iter().any(|existing| existing == name) {
        bail!("unknown mesh {name:?}; the meshes are {}", existing.join(", "));
    }
    Ok(meshes_folder().join(name))
}

fn meshes_folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("meshes")
}

fn read_file(folder: &Path, file: &str) -> Result<String> {
    let path = folder.join(file);
    fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
}
