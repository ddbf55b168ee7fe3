//! Brings up a mesh from its definition, and makes calls between its pods.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::address_range::{self, AddressRange};
use crate::apps::client::{ClientHandle, PendingCall};
use crate::apps::server::ServerHandle;
use crate::call::{Call, CallOrigin, CallResult};
use crate::definition::{MeshDefinition, PodSpec};
use crate::isolation::{self, Netns};
use crate::platform::Platform;
use crate::pod::{POD_FILE, Pod, PodName};
use crate::run::{self, Run, RunGuard};
use crate::sidecar::{Envoy, Sidecar, SidecarSettings};
use crate::tls::CertificateAuthority;
use crate::{clock, network, programs, ztunnel};

/// Settings for a new mesh.
#[derive(Clone, Debug)]
pub struct MeshOptions {
    /// The Envoy to run. The default is the one that `cargo xtask setup` installed.
    pub envoy: Option<PathBuf>,
    /// The number of worker threads of each Envoy.
    pub concurrency: u32,
    /// The `tracer-lab` program, which runs inside the pods. By default, the lab looks for it in the folder of the
    /// current executable and in the folder above.
    pub program: Option<PathBuf>,
    /// The folder with the files of the mesh. The default is `meshes/NAME`.
    pub folder: Option<PathBuf>,
    pub platform: Platform,
}

impl Default for MeshOptions {
    fn default() -> MeshOptions {
        MeshOptions { envoy: None, concurrency: 1, program: None, folder: None, platform: Platform::Plain }
    }
}

/// A node of a running mesh.
#[derive(Clone, Debug)]
pub struct MeshNode {
    pub name: String,
    /// The part of cgroup2 that the node would mount if it ran in a container.
    pub cgroup: PathBuf,
    netns: Netns,
}

/// A running mesh. Dropping it removes everything that it created. This cleanup also runs after a panic, SIGHUP, SIGINT
/// or SIGTERM.
pub struct Mesh {
    calls: Vec<Call>,
    scenario_calls: Vec<Call>,
    facts: PathBuf,
    nodes: Vec<MeshNode>,
    pods: Vec<Pod>,
    servers: Vec<ServerHandle>,
    clients: Mutex<BTreeMap<(CallOrigin, u32), Arc<ClientHandle>>>,
    authority: CertificateAuthority,
    tokens: AtomicU64,
    run: RunGuard,
    /// The range is dropped last, when nothing uses its addresses any more.
    range: Option<AddressRange>,
}

impl Mesh {
    /// Brings up the mesh of `meshes/NAME`. If an earlier lab process was killed before its cleanup, first removes what
    /// that process left behind.
    ///
    /// Returns when every application listens and every proxy is ready.
    pub fn up(name: &str, options: &MeshOptions) -> Result<Mesh> {
        bring_up(name, options, None).with_context(|| format!("cannot bring up mesh {name}"))
    }

    /// Brings up a mesh like `up`, but with addresses that no other mesh on this machine has. A tracer that gets its
    /// `facts` and its `cgroup` reports nothing of other meshes.
    pub fn up_in_own_range(name: &str, options: &MeshOptions) -> Result<Mesh> {
        bring_up(name, options, Some(AddressRange::reserve()?)).with_context(|| format!("cannot bring up mesh {name}"))
    }

    /// Replaces the IPv4 addresses of the mesh's files in `text` by those of this run.
    pub fn translate(&self, text: &str) -> String {
        address_range::translate(self.range.as_ref(), text)
    }

    /// Returns the cgroup that contains all its nodes.
    pub fn cgroup(&self) -> &Path {
        self.run.cgroup()
    }

    /// Returns the name of this run of the mesh, such as `mt1f3a-0`. It is the prefix of the names of the mesh's
    /// network namespaces, cgroup and folder.
    pub fn run(&self) -> &str {
        self.run.name()
    }

    /// Returns the file with the cluster's objects, which a tracer can use as its facts.
    pub fn facts(&self) -> PathBuf {
        self.facts.clone()
    }

    pub fn nodes(&self) -> &[MeshNode] {
        &self.nodes
    }

    /// Returns the calls in the mesh's `calls.jsonl` that belong to no scenario, in the order of the file.
    pub fn calls(&self) -> &[Call] {
        &self.calls
    }

    /// Returns the calls in the mesh's `calls.jsonl` that belong to this scenario, in the order of the file.
    pub fn calls_of_scenario(&self, name: &str) -> Vec<Call> {
        self.scenario_calls.iter().filter(|call| call.scenario.as_deref() == Some(name)).cloned().collect()
    }

    pub fn pods(&self) -> &[Pod] {
        &self.pods
    }

    pub fn pod(&self, name: &PodName) -> Result<&Pod> {
        self.pods.iter().find(|pod| pod.name() == name).with_context(|| format!("no pod {name} in this mesh"))
    }

    /// Makes one call and waits until it ends.
    pub fn call(&self, call: &Call) -> Result<CallResult> {
        let results = self.collect_results(vec![self.start_call(call)?])?;
        results.into_iter().next().context("a call without a result")
    }

    /// Starts a call every `interval`, even if earlier calls are still in progress. If `interval` is zero, all calls
    /// start at once.
    ///
    /// Returns the results in the order of the calls.
    pub fn call_all(&self, calls: &[Call], interval: Duration) -> Result<Vec<CallResult>> {
        // Start all client processes now. Starting one between two calls would delay the second call.
        calls.iter().try_for_each(|call| self.client_for(call).map(drop))?;
        let start = clock::now();
        let mut pending = Vec::with_capacity(calls.len());
        for (at, call) in calls.iter().enumerate() {
            clock::sleep_until(start + at as u64 * interval.as_nanos() as u64);
            pending.push(self.start_call(call)?);
        }
        self.collect_results(pending)
    }

    /// Makes the calls like `call_all`, but keeps them apart also on a busy machine: after a call that waits for no
    /// timer, the next one starts when it has ended. A tracer cannot assign a proxy's connections to calls that overlap.
    pub fn call_in_turn(&self, calls: &[Call], interval: Duration) -> Result<Vec<CallResult>> {
        /// A call that takes longer waits for a timer of a proxy or of the kernel.
        const LONGEST_TURN: Duration = Duration::from_secs(1);
        self.prioritize(calls)?;
        let start_calls = || {
            run::prioritize_thread(rustix::thread::gettid());
            let start = |call: &Call| {
                let next = clock::now() + interval.as_nanos() as u64;
                let turn = if call.request.is_prompt() { LONGEST_TURN } else { Duration::ZERO };
                let pending = self.start_call(call)?.wait_at_most(turn);
                clock::sleep_until(next);
                Ok(pending)
            };
            calls.iter().map(start).collect::<Result<_>>()
        };
        let pending = thread::scope(|scope| scope.spawn(start_calls).join());
        self.collect_results(pending.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?)
    }

    /// Starts the clients of these calls, and lets the pods run before other work, as a request of CPU does. The expected
    /// verdicts assume proxies that act within a tracer's deadlines. Do not use it for a flood, which would starve the tracer.
    pub fn prioritize(&self, calls: &[Call]) -> Result<()> {
        calls.iter().try_for_each(|call| self.client_for(call).map(drop))?;
        self.run.prioritize()
    }

    fn start_call(&self, call: &Call) -> Result<PendingCall> {
        let certificate_folder =
            call.request.cert.as_deref().map(|identity| self.certificate_folder(identity)).transpose()?;
        if let Some(action) = call.network_policy {
            let CallOrigin::Pod(client) = &call.from else { bail!("{}: a NetworkPolicy blocks only pods", call.id) };
            let client = self.pod(client)?;
            let node = self.nodes.iter().find(|node| node.name == client.node).context("a pod without a node")?;
            network::block_tunnels(&node.netns, client.ip, call.request.to.ip(), action)?;
        }
        let token = self.tokens.fetch_add(1, Ordering::Relaxed);
        self.client_for(call)?.start_call(token, call.request.clone(), certificate_folder)
    }

    fn collect_results(&self, pending: Vec<PendingCall>) -> Result<Vec<CallResult>> {
        let tokens: Vec<_> = pending.iter().map(|pending| pending.token).collect();
        let mut results = pending.into_iter().map(PendingCall::wait).collect::<Result<Vec<_>>>()?;
        for server in &self.servers {
            let received: BTreeSet<_> = server.received_tokens(&tokens)?.into_iter().collect();
            let received_calls = tokens.iter().zip(&mut results).filter(|(token, _)| received.contains(token));
            received_calls.for_each(|(_, result)| result.receivers.push(server.pod().clone()));
        }
        Ok(results)
    }

    /// Returns the client process for the origin and uid of `call`. Starts the process on first use.
    fn client_for(&self, call: &Call) -> Result<Arc<ClientHandle>> {
        let mut clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (call.from.clone(), call.request.uid);
        if let Some(client) = clients.get(&key) {
            return Ok(Arc::clone(client));
        }
        let place = match &call.from {
            CallOrigin::Pod(name) => self.pod(name)?.clone(),
            CallOrigin::Node(ip) => self.create_kubelet(*ip)?,
        };
        let client = Arc::new(ClientHandle::start(&self.run, &place, call.request.uid)?);
        clients.insert(key, Arc::clone(&client));
        Ok(client)
    }

    /// Returns a `Pod` that stands for the kubelet, so that a client can run on the node itself. It has the node's
    /// network namespace, and a cgroup outside of all pods.
    ///
    /// `ip` must be the node's address. The lab knows this address only from the pods with `hostNetwork`, so the
    /// function fails if none of them has `ip`.
    fn create_kubelet(&self, ip: Ipv4Addr) -> Result<Pod> {
        let on_node = self.pods.iter().find(|pod| pod.ip == ip && pod.host_network);
        let on_node = on_node.with_context(|| format!("{ip} is not the address of the node"))?;
        let cgroup = self.run.node_cgroup(&on_node.node).join("kubelet");
        self.run.create_resource(|| isolation::create_cgroup(&cgroup))?;
        Ok(Pod { name: PodName::new("node", "kubelet"), cgroup, ..on_node.clone() })
    }

    /// Returns the folder with the certificate of `identity`, which has the form `namespace.serviceaccount`. Issues the
    /// certificate on first use.
    fn certificate_folder(&self, identity: &str) -> Result<PathBuf> {
        let (namespace, service_account) = identity
            .split_once('.')
            .with_context(|| format!("{identity:?} is not a certificate; expected namespace.serviceaccount"))?;
        let folder = self.run.folder().join("identities").join(identity);
        if !Path::exists(&folder.join("ca.pem")) {
            self.authority.issue_identity(namespace, service_account, &folder)?;
        }
        Ok(folder)
    }
}

/// Creates the network, then the pods, the proxies and the applications, and waits until all of them are ready.
fn bring_up(name: &str, options: &MeshOptions, range: Option<AddressRange>) -> Result<Mesh> {
    programs::check_requirements()?;
    let envoy = Envoy { program: programs::locate_envoy(options.envoy.as_deref())?, concurrency: options.concurrency };
    let program = options.program.clone().map_or_else(programs::locate_tracer_lab, Ok)?;
    let definition = MeshDefinition::read_in_range(name, options.folder.clone(), options.platform, range.as_ref())?;
    run::remove_dead_runs().context("cannot remove what a killed run left behind")?;

    // From here on, dropping `run` removes everything that was created.
    let run = run::guard(Run::begin()?)?;
    let (nodes, namespaces) = run.create_resource(|| network::create_network(&run, &definition))?;
    let nodes =
        nodes.into_iter().map(|(name, netns)| MeshNode { cgroup: run.node_cgroup(&name), name, netns }).collect();
    let specs = &definition.cluster.pods;
    let pods = specs
        .iter()
        .zip(namespaces)
        .map(|(spec, netns)| run.create_resource(|| create_pod(&run, spec, netns, &program)));
    let pods: Vec<Pod> = pods.collect::<Result<_>>()?;
    let authority = CertificateAuthority::new()?;

    let mut sidecars = Vec::new();
    for (number, (spec, pod)) in specs.iter().zip(&pods).enumerate().filter(|(_, (spec, _))| spec.sidecar) {
        let is_tproxy = spec.capture.as_ref().is_some_and(|capture| capture.is_tproxy);
        let settings = SidecarSettings { service_account: &spec.service_account, is_tproxy };
        sidecars.push(envoy.start(&run, pod, settings, number as u32, &definition.proxies, &authority)?);
    }
    for (spec, pod) in specs.iter().zip(&pods).filter(|(spec, _)| spec.ambient) {
        let ztunnel_pod = specs.iter().zip(&pods).find(|(other, _)| other.ztunnel && other.node == spec.node);
        let (_, ztunnel_pod) = ztunnel_pod
            .with_context(|| format!("{} is ambient, but its node has no ztunnel pod (`app: ztunnel`)", pod.name()))?;
        ztunnel::start_ztunnel(&run, &definition, spec, pod, ztunnel_pod.cgroup(), &authority)?;
    }
    let mut servers = Vec::new();
    for pod in &pods {
        if let Some(ports) = definition.apps.get(pod.name()) {
            servers.push(ServerHandle::start(&run, pod, ports)?);
        }
    }
    servers.iter().try_for_each(ServerHandle::wait_until_listening)?;
    sidecars.iter().try_for_each(Sidecar::wait_until_ready)?;

    let MeshDefinition { folder, rewritten_facts, cluster: _, apps: _, routes: _, ambient: _, calls, proxies: _ } =
        definition;
    let facts = if rewritten_facts.is_some() { run.folder() } else { &folder }.join("cluster.yaml");
    if let Some(text) = rewritten_facts {
        fs::write(&facts, text).with_context(|| format!("cannot write {}", facts.display()))?;
    }
    let (clients, tokens) = (Mutex::new(BTreeMap::new()), AtomicU64::new(1));
    let (calls, scenario_calls) = calls.into_iter().partition(|call| call.scenario.is_none());
    Ok(Mesh { calls, scenario_calls, facts, nodes, pods, servers, clients, authority, tokens, run, range })
}

/// Creates the cgroup and the folder of a pod.
fn create_pod(run: &Run, spec: &PodSpec, netns: Netns, program: &Path) -> Result<Pod> {
    let PodSpec { name, uid, ip, node, sidecar, host_network, .. } = spec;
    let cgroup = run.pod_cgroup(node, uid);
    isolation::create_cgroup(&cgroup)?;
    let folder = run.folder().join(name.dotted());
    fs::create_dir(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
    let netns_inode = netns.inode()?;
    let (name, uid, program) = (name.clone(), uid.clone(), program.to_path_buf());
    let file = folder.join(POD_FILE);
    let pod = Pod {
        name,
        uid,
        ip: *ip,
        node: node.clone(),
        sidecar: *sidecar,
        host_network: *host_network,
        netns,
        netns_inode,
        cgroup,
        folder,
        program,
    };
    fs::write(&file, serde_json::to_string(&pod)?).with_context(|| format!("cannot write {}", file.display()))?;
    Ok(pod)
}
