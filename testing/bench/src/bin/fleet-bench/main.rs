//! Measures the load that many nodes cause on one API server: when they start, and when they connect to pods all over
//! the cluster.
//!
//! All nodes are simulated in one process. Each node has the same watches and the same engine as a daemon, but no
//! probes. Instead, the benchmark generates the kernel events of plaintext calls to pods that require mutual TLS.
//!
//! `cargo xtask bench fleet` runs this benchmark against an API server that has the lab's synthetic cluster. The
//! arguments are the server's kubeconfig, and the process IDs of the server and its etcd. The last line of the output
//! is a JSON object.

mod requests;

use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::error::Error;
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::task::JoinSet;
use tracer_engine::record::Record;
use tracer_engine::socket::{
    Close, Direction, Handshake, Payload, Reset, Socket, SocketChange, SocketEvent, SocketOwner,
};
use tracer_engine::{Engine, EngineConfig, Input};
use tracer_istio::mesh::index::Index;
use tracer_istio::net::{CgroupId, Cookie, Endpoint, Ktime, NetNs};
use tracer_kube::watch::{
    ActivityByKind, ApiConnection, ApiTarget, ApiTiming, ClusterWatch, FactDemand, PodScope, WAITING_UPDATES,
    WatchUpdate, new_activity,
};
use tracer_objects::{ClusterChange, IstioInstallation, ObjectKind};
use tracer_system::clock;

type BenchError = Box<dyn Error + Send + Sync>;

/// The size of the synthetic cluster with 100,000 pods. Pod P is on node P % 1000 and belongs to namespace P % 200.
const CLUSTER_NODES: u32 = 1000;
const PODS_PER_NODE: u32 = 100;
const NAMESPACES: u32 = 200;

const FLEET_NODES: u32 = 100;
/// The number of nodes that start or connect at the same time: a tenth of [`FLEET_NODES`], because an update of the
/// DaemonSet replaces a tenth of its pods at a time.
const NODES_AT_ONCE: usize = 10;
/// The number of nodes that watch all pods, for comparison.
const WATCHING_ALL: u32 = 2;
/// The number of connections that each node opens, one after another.
const CONNECTIONS: u32 = 60;
const CONNECTION_INTERVAL: Duration = Duration::from_millis(250);
/// A port that no Service of the synthetic cluster declares.
const UNDECLARED_PORT: u16 = 7000;
/// The user ID of Istio's proxy.
const PROXY_UID: u32 = 1337;
/// The longest wait for an answer of the API server.
const TIMEOUT: Duration = Duration::from_mins(2);
/// The longest wait until the API server is idle.
const MAX_BUSY: Duration = Duration::from_mins(10);

/// A connection that has no verdict yet.
struct OpenConnection {
    opened: Ktime,
    kind: CallKind,
    /// Whether the called pod was unknown to the node when the connection opened.
    is_unknown: bool,
    /// The time at which the node learned which pod has the address.
    known: Option<Ktime>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CallKind {
    /// The destination resets the connection, so the verdict is possible at once.
    Reset,
    /// The connection stays open without an answer, so the verdict comes only at the engine's deadline.
    Silent,
}

/// Times in milliseconds.
#[derive(Default)]
struct Delays {
    /// For each connection to an unknown pod, the time that the node needed to learn which pod has the address.
    known_pod: Vec<f64>,
    reset: VerdictTimes,
    silent: VerdictTimes,
}

/// Times from the opening of a connection until its verdict, in milliseconds.
#[derive(Default)]
struct VerdictTimes {
    known_pod: Vec<f64>,
    unknown_pod: Vec<f64>,
}

/// A running node without probes.
struct FleetNode {
    number: u32,
    engine: Engine,
    updates: Receiver<WatchUpdate>,
    demands: Sender<FactDemand>,
    activity: ActivityByKind,
}

fn main() -> Result<(), BenchError> {
    #[expect(clippy::disallowed_methods, reason = "benchmarks have no command-line parser")]
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [kubeconfig, servers @ ..] = &args[..] else {
        return Err("this benchmark needs an API server: run `cargo xtask bench fleet`".into());
    };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(measure(kubeconfig.into(), servers))
}

async fn measure(kubeconfig: PathBuf, servers: &[String]) -> Result<(), BenchError> {
    eprintln!("comparing requests");
    let requests = requests::compare_requests(&kubeconfig, servers).await?;
    let (_, all) = start_nodes(&kubeconfig, WATCHING_ALL, |_| PodScope::All, servers).await?;
    let on_demand = |number: u32| PodScope::OnDemand(format!("node-{number}"));
    let (nodes, start) = start_nodes(&kubeconfig, FLEET_NODES, on_demand, servers).await?;

    let received = |nodes: &[FleetNode]| nodes.iter().map(FleetNode::received).sum::<u64>();
    let (bytes_before, cpu_before) = (received(&nodes), server_seconds(servers)?);
    let mut connecting = JoinSet::new();
    let places = Arc::new(Semaphore::new(NODES_AT_ONCE));
    for mut node in nodes {
        let places = Arc::clone(&places);
        connecting.spawn(async move {
            // While a node waits for its turn, it must still apply the updates from its watches. Otherwise its queue of
            // updates would fill up, and its watches would stop.
            let _place = loop {
                tokio::select! {
                    biased;
                    place = places.acquire() => break place?,
                    applied = node.apply_next(Duration::MAX) => applied?,
                }
            };
            Box::pin(node.connect_to_pods()).await
        });
    }
    let (mut nodes, mut delays) = (Vec::new(), Delays::default());
    while let Some(node) = connecting.join_next().await {
        let (node, Delays { known_pod, reset, silent }) = node??;
        nodes.push(node);
        delays.known_pod.extend(known_pod);
        delays.reset.add(reset);
        delays.silent.add(silent);
    }
    let per_node = |value: f64| value / f64::from(FLEET_NODES);
    let mut figures = vec![
        ("all_bytes", all.bytes),
        ("all_server_seconds", all.server_seconds),
        ("start_bytes", start.bytes),
        ("start_server_seconds", start.server_seconds),
        ("traffic_bytes", per_node((received(&nodes) - bytes_before) as f64)),
        ("traffic_server_seconds", per_node(server_seconds(servers)? - cpu_before)),
        ("unknown_share", per_node(delays.known_pod.len() as f64) / f64::from(CONNECTIONS)),
        ("known_median_ms", percentile(&mut delays.known_pod, 50)),
        ("known_p99_ms", percentile(&mut delays.known_pod, 99)),
    ];
    figures.extend(delays.reset.figures(["reset_usual_ms", "reset_median_ms", "reset_p99_ms"]));
    figures.extend(delays.silent.figures(["silent_usual_ms", "silent_median_ms", "silent_p99_ms"]));
    let figures = figures.into_iter().map(|(name, value)| (name.to_owned(), value.into()));
    println!("{}", Value::from(figures.chain([("requests".to_owned(), requests)]).collect::<Map<_, _>>()));
    Ok(())
}

impl VerdictTimes {
    fn add(&mut self, others: Self) {
        self.known_pod.extend(others.known_pod);
        self.unknown_pod.extend(others.unknown_pod);
    }

    /// Returns the median for known pods, and the median and the 99th percentile for unknown pods.
    fn figures(&mut self, names: [&'static str; 3]) -> [(&'static str, f64); 3] {
        let Self { known_pod, unknown_pod } = self;
        let values = [percentile(known_pod, 50), percentile(unknown_pod, 50), percentile(unknown_pod, 99)];
        std::array::from_fn(|at| (names[at], values[at]))
    }
}

fn percentile(values: &mut [f64], share: usize) -> f64 {
    values.sort_unstable_by(f64::total_cmp);
    values[(values.len() * share / 100).min(values.len() - 1)]
}

/// The average cost of the start of a node.
struct StartCost {
    bytes: f64,
    server_seconds: f64,
}

/// Starts nodes, a few at a time. Returns them when all their initial lists are complete.
async fn start_nodes(
    kubeconfig: &Path,
    count: u32,
    pods: impl Fn(u32) -> PodScope,
    servers: &[String],
) -> Result<(Vec<FleetNode>, StartCost), BenchError> {
    wait_until_idle(servers).await?;
    eprintln!("starting {count} nodes with {:?}", pods(0));
    let before = server_seconds(servers)?;
    let places = Arc::new(Semaphore::new(NODES_AT_ONCE));
    let mut starting = JoinSet::new();
    for number in 0..count {
        let (places, kubeconfig, pods) = (Arc::clone(&places), kubeconfig.to_owned(), pods(number));
        starting.spawn(async move {
            let _place = places.acquire().await?;
            FleetNode::start(number, kubeconfig, pods).await
        });
    }
    let mut nodes = Vec::new();
    while let Some(node) = starting.join_next().await {
        nodes.push(node??);
    }
    let bytes = nodes.iter().map(FleetNode::received).sum::<u64>() as f64;
    let server_seconds = server_seconds(servers)? - before;
    let per_node = |value: f64| value / f64::from(count);
    Ok((nodes, StartCost { bytes: per_node(bytes), server_seconds: per_node(server_seconds) }))
}

impl FleetNode {
    async fn start(number: u32, kubeconfig: PathBuf, pods: PodScope) -> Result<Self, BenchError> {
        let target = ApiTarget::Kubeconfig { file: Some(kubeconfig), context: None };
        let connection = ApiConnection::open(target, ApiTiming::default()).await?;
        let engine = match &pods {
            PodScope::OnDemand(node) => Engine::on_demand(EngineConfig::default(), node.as_str().into()),
            _ => Engine::new(EngineConfig::default()),
        };
        let (istio, timing) = (IstioInstallation::default(), ApiTiming::default());
        // As in the daemon, lists are streamed if all pods are watched, but not if facts are read on demand.
        let streaming = matches!(pods, PodScope::All);
        let watch = ClusterWatch { istio, pods, timing, streaming, gateway_node: None };
        let (sender, updates) = channel(WAITING_UPDATES);
        let (demands, demanded) = channel(1024);
        let activity = new_activity();
        let task_activity = activity.clone();
        tokio::spawn(async move { watch.run(&connection, &task_activity, sender, demanded).await });
        let mut node = Self { number, engine, updates, demands, activity };
        let kinds = ObjectKind::ALL.map(ObjectKind::fact_kind);
        while !kinds.iter().all(|kind| node.index().is_synced(*kind)) {
            node.apply_next(TIMEOUT).await?;
        }
        Ok(node)
    }

    fn received(&self) -> u64 {
        self.activity.values().map(|kind| kind.bytes()).sum()
    }

    fn index(&self) -> &Index {
        self.engine.index()
    }

    /// Opens a connection to another pod at each interval, and waits for all verdicts.
    async fn connect_to_pods(mut self) -> Result<(Self, Delays), BenchError> {
        let (mut delays, mut open) = (Delays::default(), BTreeMap::new());
        let start = clock::ktime();
        let mut next = 0;
        while next < CONNECTIONS || !open.is_empty() {
            let now = clock::ktime();
            let next_at = start + CONNECTION_INTERVAL * next;
            if next < CONNECTIONS && next_at <= now {
                let to = pod_address(called_pod(self.number, next));
                let is_unknown = !self.knows(to);
                // Alternate between `Reset` and `Silent`. With `next % 2` alone, the calls to random pods (numbers 19,
                // 39, 59, see `called_pod`) would all be `Silent`. Adding `next / 20` gives these calls both kinds.
                let kind = if (next + next / 20) % 2 == 0 { CallKind::Reset } else { CallKind::Silent };
                open.insert(to, OpenConnection { opened: now, kind, is_unknown, known: None });
                for event in self.call_events(kind, to, next, now) {
                    self.handle(Input::Socket(event), &mut open, &mut delays);
                }
                next += 1;
                continue;
            }
            let due = self.engine.next_tick().into_iter().chain((next < CONNECTIONS).then_some(next_at)).min();
            let wait = due.map_or(TIMEOUT, |due| due.since(now));
            if let Ok(update) = tokio::time::timeout(wait, self.updates.recv()).await {
                self.apply(update, &mut open, &mut delays)?;
            }
            self.handle(Input::Tick(clock::ktime()), &mut open, &mut delays);
            let now = clock::ktime();
            for (ip, connection) in &mut open {
                if connection.known.is_none() && self.knows(*ip) {
                    connection.known = Some(now);
                }
            }
        }
        Ok((self, delays))
    }

    fn knows(&self, ip: IpAddr) -> bool {
        // Unlike `Index::resolve`, `pod_at` does not request facts about an unknown pod.
        self.index().pod_at(ip, clock::ktime()).is_some()
    }

    /// Returns the kernel events of a plaintext call. No Service declares the port, so the client's proxy forwards the
    /// bytes unchanged.
    fn call_events(&self, kind: CallKind, to: IpAddr, number: u32, at: Ktime) -> Vec<SocketEvent> {
        let to = Endpoint::new(to, UNDECLARED_PORT);
        let own_ip = pod_address(self.number);
        let socket = |id: u32, uid: u32, local: Endpoint, remote: Endpoint| Socket {
            cookie: Cookie(u64::from(number * 3 + id) + 1),
            local,
            remote,
            owner: SocketOwner {
                netns: NetNs(1),
                uid,
                tid: uid,
                mark: 0,
                cgroup: CgroupId(u64::from(uid)),
                ..SocketOwner::default()
            },
        };
        let port = 10_000 + 2 * number as u16;
        let (app_address, proxy_address) = (Endpoint::new(own_ip, port), Endpoint::new(own_ip, port + 1));
        let capture_address = Endpoint::new([127, 0, 0, 1].into(), 15001);
        let app = socket(0, 1000, app_address, to);
        let capture = socket(1, PROXY_UID, capture_address, app_address);
        let upstream = socket(2, PROXY_UID, proxy_address, to);
        let handshake = |id: u32| Some(Handshake { client_isn: number * 2 + id, server_isn: number });
        let first_bytes = |direction| SocketChange::FirstBytes { direction, payload: Payload::Other };
        let closed = |reset| {
            let close = Close {
                opened: Some(at),
                sent: 10,
                received: 0,
                reset: Some(reset),
                first_fin: None,
                unread: false,
                timed_out: false,
                dialogue: None,
            };
            SocketChange::Closed(close)
        };
        let mut changes = vec![
            (app, SocketChange::Connected { since: at, handshake: handshake(0) }),
            (capture, SocketChange::Accepted { handshake: handshake(0) }),
            (app, first_bytes(Direction::Sent)),
            (capture, first_bytes(Direction::Received)),
            (upstream, SocketChange::Connected { since: at, handshake: handshake(1) }),
            (upstream, first_bytes(Direction::Sent)),
        ];
        if kind == CallKind::Reset {
            changes.extend([
                (upstream, closed(Reset::Received)),
                (capture, closed(Reset::Sent)),
                (app, closed(Reset::Received)),
            ]);
        }
        changes.into_iter().map(|(socket, change)| SocketEvent { at, socket, change }).collect()
    }

    /// Passes an input to the engine. Sends the engine's requests for facts, and measures the delay of each verdict.
    fn handle(&mut self, input: Input, open: &mut BTreeMap<IpAddr, OpenConnection>, delays: &mut Delays) {
        let demands = &self.demands;
        self.engine.handle(input, &mut |record| match record {
            Record::Request { request, pod } => {
                // If the queue is full, the request is lost. The engine then repeats it, as in the daemon.
                let _ = demands.try_send(FactDemand::Needed { request, pod });
            }
            Record::Flow(flow) => {
                let Some(connection) = open.remove(&flow.server.ip) else { return };
                let now = clock::ktime();
                let elapsed = |until: Ktime| until.since(connection.opened).as_secs_f64() * 1e3;
                let times = match connection.kind {
                    CallKind::Reset => &mut delays.reset,
                    CallKind::Silent => &mut delays.silent,
                };
                if connection.is_unknown {
                    delays.known_pod.push(elapsed(connection.known.unwrap_or(now)));
                    times.unknown_pod.push(elapsed(now));
                } else {
                    times.known_pod.push(elapsed(now));
                }
            }
            _ => {}
        });
    }

    async fn apply_next(&mut self, timeout: Duration) -> Result<(), BenchError> {
        let update = tokio::time::timeout(timeout, self.updates.recv()).await?;
        self.apply(update, &mut BTreeMap::new(), &mut Delays::default())
    }

    fn apply(
        &mut self,
        update: Option<WatchUpdate>,
        open: &mut BTreeMap<IpAddr, OpenConnection>,
        delays: &mut Delays,
    ) -> Result<(), BenchError> {
        if let WatchUpdate::Event(event) = update.ok_or("the watches have ended")?
            && let Some(ClusterChange { delta, .. }) =
                ClusterChange::from_event(event, &IstioInstallation::default()).map_err(|error| error.to_string())?
        {
            self.handle(Input::Facts { at: clock::ktime(), delta }, open, delays);
        }
        Ok(())
    }
}

/// Returns the number of the pod that a node calls. Each node has its own set of six namespaces, which get most of its
/// calls. Some calls go to namespaces that all nodes use, such as those of databases. A few go to random pods, like the
/// calls of Prometheus.
fn called_pod(node: u32, connection: u32) -> u32 {
    let mixed = (node * CONNECTIONS + connection).wrapping_mul(0x9e37_79b1) >> 8;
    let namespace = match connection % 20 {
        0..14 => (node * 7 + mixed % 6) % NAMESPACES,
        14..19 => mixed % 5,
        _ => mixed % NAMESPACES,
    };
    let pods_per_namespace = CLUSTER_NODES * PODS_PER_NODE / NAMESPACES;
    namespace + mixed / 7 % pods_per_namespace * NAMESPACES
}

/// Returns the address of a pod in the synthetic cluster.
fn pod_address(pod: u32) -> IpAddr {
    let (node, number) = (pod % CLUSTER_NODES, pod / CLUSTER_NODES);
    let [.., high, low] = node.to_be_bytes();
    let [.., number] = number.to_be_bytes();
    [10, 64 + high, low, number].into()
}

/// Waits until the API server has finished its own work. After the server has stored a large cluster, it is busy for
/// minutes.
async fn wait_until_idle(servers: &[String]) -> Result<(), BenchError> {
    const INTERVAL: Duration = Duration::from_secs(5);
    /// The server is idle if it needs less processor time than this in one interval. A server without requests needs a
    /// tenth of this limit.
    const IDLE_SECONDS: f64 = 0.5;
    let begin = clock::ktime();
    let mut before = server_seconds(servers)?;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let now = server_seconds(servers)?;
        if now - before < IDLE_SECONDS {
            return Ok(());
        }
        if clock::ktime().since(begin) > MAX_BUSY {
            return Err(format!("the API server is still busy after {MAX_BUSY:?}").into());
        }
        before = now;
    }
}

/// Returns the processor time of the API server and etcd so far.
fn server_seconds(servers: &[String]) -> Result<f64, BenchError> {
    /// `/proc` shows processor time in hundredths of a second.
    const TICKS_PER_SECOND: f64 = 100.0;
    let mut ticks = 0.0;
    for pid in servers {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
        // The processor times come after the program's name. This name is in parentheses, and may contain spaces.
        let (_, fields) = stat.rsplit_once(')').ok_or("not a process")?;
        for time in fields.split_whitespace().skip(11).take(2) {
            ticks += time.parse::<f64>()?;
        }
    }
    Ok(ticks / TICKS_PER_SECOND)
}
