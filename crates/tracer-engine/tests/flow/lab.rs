//! A simulated cluster. `Cluster` builds the facts, with one method call for each object. `Lab` generates the kernel
//! events of the cluster's pods, whose proxies behave like real Envoys (`docs/kernel.md#sidecar`).

#[path = "missing_sockets.rs"]
pub(crate) mod missing_sockets;

use crate::wire::{Connection, Process, Sender, Wire};
use ipnet::IpNet;
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;
use tracer_engine::record::{FlowRecord, Record, Reporter};
use tracer_engine::socket::{ConnectError, Payload, SocketEvent};
use tracer_engine::{Engine, EngineConfig, Input};
use tracer_istio::mesh::facts::{
    AmbientCapture, AuthorizationAction, AuthorizationPolicy, CaptureRules, Delta, EndpointSlice, Enrolment,
    ExternalWorkload, Fact, InterceptionMode, Kind, Labels, MeshConfig, MeshConfigMap, MtlsMode, Namespace, Node,
    ObjectKey, OnDemandChange, OutboundPolicy, PeerAuthentication, Pod, PodUid, Selection, Service, ServiceKind,
    ServicePort, SidecarProxy, SliceEndpoint, SlicePort, TargetPort, Timestamp, Transport, Workload, WorkloadEntry,
};
use tracer_istio::mesh::index::FactRequest;
use tracer_istio::net::{Endpoint, Ktime, Name, NetNs};
use tracer_istio::verdict::Class;
use tracer_istio::walk::outcome::Component;

/// The pods of a cluster and their network.
pub(crate) struct Lab {
    pub(crate) cluster: Cluster,
    pub(crate) wire: Wire,
    pods: BTreeMap<String, TestPod>,
}

#[derive(Clone, Copy, Debug)]
struct TestPod {
    netns: u32,
    ip: IpAddr,
    sidecar: bool,
}

/// The thread ID of the proxy's first worker.
const FIRST_WORKER: u32 = 9_000;

impl Lab {
    pub(crate) fn new(cluster: Cluster) -> Self {
        let mut pods = BTreeMap::new();
        for fact in &cluster.facts {
            if let Fact::Pod(pod) = fact {
                let netns = 4_026_532_000 + pods.len() as u32;
                let sidecar = matches!(*pod.enrolment, Enrolment::Sidecar(_));
                pods.insert(pod.key.to_string(), TestPod { netns, ip: pod.ips[0], sidecar });
            }
        }
        Self { cluster, wire: Wire::new(), pods }
    }

    pub(crate) fn app_process(&self, pod: &str) -> Process {
        let TestPod { netns, ip, .. } = self.pod(pod);
        Process { netns, ip, uid: 2000, tid: 50 }
    }

    pub(crate) fn proxy_process(&self, pod: &str, worker: u32) -> Process {
        Process { uid: 1337, tid: FIRST_WORKER + worker, ..self.app_process(pod) }
    }

    pub(crate) fn netns(&self, pod: &str) -> u32 {
        self.pod(pod).netns
    }

    /// Connects the application of the pod `from` to the address `to`. The pod's proxy accepts the connection. The two
    /// sockets show different client ports, because REDIRECT can change this port (`docs/kernel.md#trap-13`).
    pub(crate) fn connect_captured(&mut self, from: &str, to: &str) -> Connection {
        let app = self.app_process(from);
        let mut conn = self.wire.connect(app, endpoint(to));
        let seen_as = Endpoint::new(app.ip, conn.client.local.port ^ 1);
        let proxy = self.proxy_process(from, 0);
        self.wire.accept(&mut conn, proxy, Endpoint::new(Ipv4Addr::LOCALHOST.into(), 15001), seen_as);
        conn
    }

    /// Connects the proxy of the pod `from` to the address `to`. The pod `at` accepts the connection.
    pub(crate) fn connect_upstream(&mut self, from: &str, to: &str, at: &str) -> Connection {
        self.connect_upstream_by(from, to, at, 0)
    }

    pub(crate) fn connect_upstream_by(&mut self, from: &str, to: &str, at: &str, worker: u32) -> Connection {
        let proxy = self.proxy_process(from, worker);
        let mut conn = self.wire.connect(proxy, endpoint(to));
        self.accept_at(&mut conn, at);
        conn
    }

    /// Accepts a connection in the sidecar of the pod `at`, or in its application if the pod has no sidecar.
    pub(crate) fn accept_at(&mut self, conn: &mut Connection, at: &str) {
        let pod = self.pod(at);
        let (process, port) = if pod.sidecar {
            (self.proxy_process(at, 0), 15006)
        } else {
            (self.app_process(at), conn.client.remote.port)
        };
        let from = conn.client.local;
        self.wire.accept(conn, process, Endpoint::new(pod.ip, port), from);
    }

    pub(crate) fn connect(&mut self, from: &str, to: &str) -> Connection {
        let app = self.app_process(from);
        self.wire.connect(app, endpoint(to))
    }

    /// Connects the proxy of `pod` to the application beside it.
    pub(crate) fn connect_local(&mut self, pod: &str, port: u16) -> Connection {
        let mut conn = self.begin_local(pod, port);
        let (app, from) = (self.app_process(pod), conn.client.local);
        self.wire.accept(&mut conn, app, Endpoint::new(app.ip, port), from);
        conn
    }

    pub(crate) fn refuse_local(&mut self, pod: &str, port: u16) {
        let conn = self.begin_local(pod, port);
        self.wire.fail(&conn, ConnectError::Refused);
    }

    fn begin_local(&mut self, pod: &str, port: u16) -> Connection {
        let proxy = self.proxy_process(pod, 0);
        let bind = Process { ip: ip("127.0.0.6"), ..proxy };
        self.wire.connect(bind, Endpoint::new(proxy.ip, port))
    }

    /// Sends the same payload on several connections, one after the other.
    pub(crate) fn relay(&mut self, conns: &mut [&mut Connection], by: Sender, payload: &Payload) {
        for conn in conns {
            self.wire.send(conn, by, payload);
        }
    }

    fn pod(&self, pod: &str) -> TestPod {
        *self.pods.get(pod).unwrap_or_else(|| panic!("no pod {pod}"))
    }

    /// Returns the records of a node that has only these pods.
    pub(crate) fn records_of(&self, pods: &[&str]) -> Vec<Record> {
        let netns: Vec<NetNs> = pods.iter().map(|pod| NetNs(self.netns(pod))).collect();
        let events = self.wire.events.iter().filter(|event| netns.contains(&event.socket.owner.netns));
        let records = run(&self.cluster, events.cloned().collect());
        let on_demand = self.records_on_demand(pods, |request| self.cluster.answer(request));
        // The verdicts must be the same if the engine reads facts on demand. But such an engine groups sockets into
        // flows before the facts arrive, so its flows may differ from those of an engine with all facts. If the verdict
        // is undetermined, the two engines can therefore list different candidates. For such a verdict, only the class
        // is compared.
        let verdicts = |records| {
            let verdicts = flows(records).into_iter().map(|flow| flow.verdict.clone());
            verdicts
                .map(|verdict| (verdict.class, Some(verdict).filter(|it| it.class != Class::Undetermined)))
                .collect()
        };
        let (on_demand, known): (Vec<_>, Vec<_>) = (verdicts(&on_demand), verdicts(&records));
        assert_eq!(on_demand, known, "the verdicts must be the same if facts are read on demand");
        records
    }

    /// Returns an engine that knows only these pods, and reads facts about other pods on demand.
    pub(crate) fn engine_on_demand(&self, pods: &[&str]) -> Engine {
        const OWN_NODE: &str = "own";
        let mut cluster = self.cluster.clone();
        let mut pod_cidrs = SmallVec::new();
        cluster.facts.retain_mut(|fact| match fact {
            Fact::Pod(pod) if pods.contains(&&*pod.key.to_string()) => {
                pod.node = OWN_NODE.into();
                pod_cidrs.extend(pod.ips.iter().copied().map(IpNet::from));
                true
            }
            Fact::Pod(_) | Fact::EndpointSlice(_) => false,
            _ => true,
        });
        cluster.facts.push(Fact::Node(Node {
            name: OWN_NODE.into(),
            addresses: SmallVec::new(),
            pod_cidrs,
            kubelet_minor: None,
            locality: None,
        }));
        let mut engine = Engine::on_demand(EngineConfig::default(), OWN_NODE.into());
        for delta in cluster.deltas() {
            engine.handle(Input::Facts { at: Ktime(1), delta }, &mut |_| {});
        }
        engine
    }

    /// Passes the first event of `pod` to an engine, and returns the engine's requests for facts. `pod` is the only pod
    /// on the engine's node.
    pub(crate) fn first_requests(&self, pod: &str) -> Vec<FactRequest> {
        let mut requests = Vec::new();
        let netns = NetNs(self.netns(pod));
        let first = self.wire.events.iter().find(|event| event.socket.owner.netns == netns).expect("an event");
        self.engine_on_demand(&[pod]).handle(Input::Socket(first.clone()), &mut |record| {
            if let Record::Request { request, .. } = record {
                requests.push(request);
            }
        });
        requests
    }

    /// Returns the records of a node that has only these pods, and that reads facts about other pods on demand.
    /// `answer` returns the facts for a request.
    pub(crate) fn records_on_demand(&self, pods: &[&str], answer: impl Fn(&FactRequest) -> Vec<Delta>) -> Vec<Record> {
        self.answer_requests(&mut self.engine_on_demand(pods), pods, |request, _| answer(request))
    }

    /// Passes the events of these pods to `engine`, and returns its records. Whenever the engine requests facts, the
    /// closure `answer` gets the request and its time, and returns these facts.
    pub(crate) fn answer_requests(
        &self,
        engine: &mut Engine,
        pods: &[&str],
        answer: impl Fn(&FactRequest, Ktime) -> Vec<Delta>,
    ) -> Vec<Record> {
        let netns: Vec<NetNs> = pods.iter().map(|pod| NetNs(self.netns(pod))).collect();
        let mut events: Vec<&SocketEvent> =
            self.wire.events.iter().filter(|event| netns.contains(&event.socket.owner.netns)).collect();
        events.sort_by_key(|event| event.at);
        let mut records = Vec::new();
        let mut handle = |engine: &mut Engine, at: Ktime, input: Input| {
            let mut requests = Vec::new();
            engine.handle(input, &mut |record| match record {
                Record::Request { request, .. } => requests.push(request),
                record => records.push(record),
            });
            for delta in requests.iter().flat_map(|request| answer(request, at)) {
                engine.handle(Input::Facts { at, delta }, &mut |record| records.push(record));
            }
        };
        for event in events {
            // A tick passes the current time to the engine, and can make the engine request facts. These facts must
            // arrive before the next tick, so this loop passes the ticks one by one.
            while let Some(due) = engine.next_tick().filter(|due| *due < event.at) {
                handle(engine, due, Input::Tick(due));
            }
            handle(engine, event.at, Input::Socket(event.clone()));
        }
        while let Some(due) = engine.next_tick() {
            handle(engine, due, Input::Tick(due));
        }
        records
    }

    /// Returns the records of a node that has all pods.
    pub(crate) fn records_of_all(&self) -> Vec<Record> {
        let records = run(&self.cluster, self.wire.events.clone());
        missing_sockets::check_missing_sockets(self, &records);
        records
    }
}

pub(crate) fn endpoint(text: &str) -> Endpoint {
    let (address, port) = text.rsplit_once(':').expect("ip:port");
    Endpoint::new(ip(address), port.parse().expect("a port"))
}

/// Runs an engine and returns its records. The engine gets the facts first, then the events in order of time, and
/// finally all ticks that it asks for.
pub(crate) fn run(cluster: &Cluster, events: Vec<SocketEvent>) -> Vec<Record> {
    run_with(Engine::new(EngineConfig::default()), cluster, events)
}

/// Same as `run`, for a tracer whose last probe was attached at `attached`.
pub(crate) fn run_attached_at(attached: Ktime, lab: Lab) -> Vec<Record> {
    let engine = Engine::new(EngineConfig { attached: Some(attached), ..EngineConfig::default() });
    run_with(engine, &lab.cluster, lab.wire.events)
}

/// Same as `run`, with an engine that has other settings.
pub(crate) fn run_with(mut engine: Engine, cluster: &Cluster, mut events: Vec<SocketEvent>) -> Vec<Record> {
    events.sort_by_key(|event| event.at);
    let mut records = Vec::new();
    let mut emit = |record| records.push(record);
    for delta in cluster.deltas() {
        engine.handle(Input::Facts { at: Ktime(1), delta }, &mut emit);
    }
    for event in events {
        engine.handle(Input::Socket(event), &mut emit);
    }
    while let Some(due) = engine.next_tick() {
        engine.handle(Input::Tick(due), &mut emit);
    }
    records
}

pub(crate) fn flows(records: &[Record]) -> Vec<&FlowRecord> {
    records.iter().filter_map(|record| if let Record::Flow(flow) = record { Some(&**flow) } else { None }).collect()
}

/// A pause that is long enough for the engine to classify a flow. It is longer than `EngineConfig::settle`, the delay
/// from an event to the classification of its flow.
pub(crate) const SHORT_WAIT: Duration = Duration::from_millis(400);

#[derive(Clone, Copy, Debug)]
pub(crate) struct ExpectedVerdict {
    /// Class, reason, cause and security. An empty cause or security is not checked.
    pub(crate) codes: [&'static str; 4],
}

impl ExpectedVerdict {
    /// Compares a node's records of one call with the expected verdict. `exact` means that the source's pod is on this
    /// node, so the node must report exactly this verdict. Any other node may leave the reason open instead,
    /// if the expected reason is among the candidates.
    pub(crate) fn check(&self, records: &[Record], exact: bool) {
        let flows = flows(records);
        let [class, reason, cause, security] = self.codes;
        if exact {
            assert_eq!(flows.len(), 1, "one call is one flow: {flows:#?}");
            assert_eq!(flows[0].reporter, Reporter::Source);
        }
        for flow in flows {
            let verdict = &flow.verdict;
            let named = verdict.reason.map_or("", |r| r.code());
            let is_candidate = verdict.candidates.iter().any(|candidate| candidate.reason.code() == reason);
            if verdict.class.code() != class || named != reason {
                let is_shared = verdict.candidates.iter().all(|candidate| candidate.reason.class().code() == class);
                let is_open = verdict.class.code() == "undetermined" || is_shared && verdict.class.code() == class;
                assert!(!exact && is_open && is_candidate, "not {self:?}: {flow:#?}");
                continue;
            }
            assert_eq!(flow.ended_at.map(Component::code), Some(ended_at(reason, cause)), "{flow:#?}");
            let causes: Vec<_> = verdict.causes.iter().map(|cause| cause.code()).collect();
            assert!(!exact || cause.is_empty() || causes.first() == Some(&cause), "not {cause}: {flow:#?}");
            let has_security = security.is_empty() || verdict.security.code() == security;
            assert!(!exact || has_security, "not {security}: {flow:#?}");
        }
        let ends = records.iter().filter(|record| matches!(record, Record::End(_))).count();
        let counted = records.iter().filter(|r| matches!(r, Record::Flow(flow) if flow.revises.is_none())).count();
        assert!(ends <= counted, "more ends than flows: {records:#?}");
    }
}

/// Returns the component at which a call with this reason and cause ends. Every node that reports the verdict must also
/// report this component.
fn ended_at(reason: &str, cause: &str) -> &'static str {
    match reason {
        "no-virtual-host" | "blackhole" | "no-healthy-upstream" => "source-proxy",
        "server-first-stall" if cause == "source-sniffs" => "source-proxy",
        "refused" if cause == "icmp-port-unreachable" => "network",
        "timed-out" | "unreachable" | "abandoned" | "dropped" | "stale-pod-ip" => "network",
        "to-gateway"
        | "plaintext-to-strict"
        | "tls-without-mesh-certificate"
        | "tls-to-http-port"
        | "not-http-on-http-port"
        | "authorization-denied"
        | "server-first-stall" => "destination-proxy",
        _ => "application",
    }
}

/// Checks the verdict on a call as three nodes report it: the source's node, the destination's node, and a node with
/// all pods.
pub(crate) fn check(lab: &Lab, from: &str, to: &str, expected: [&'static str; 4]) {
    let expected_verdict = ExpectedVerdict { codes: expected };
    expected_verdict.check(&lab.records_of_all(), true);
    expected_verdict.check(&lab.records_of(&[from]), true);
    if from != to {
        expected_verdict.check(&lab.records_of(&[to]), false);
    }
}

#[derive(Clone, Default)]
pub(crate) struct Cluster {
    pub(crate) facts: Vec<Fact>,
}

/// The name, port and target port of a Service port, such as `("http", 80, 8080)`.
pub(crate) type PortSpec = (&'static str, u16, u16);

impl Cluster {
    pub(crate) fn new(namespaces: &[&str]) -> Self {
        let mut cluster = Self::default();
        for name in namespaces {
            cluster.facts.push(Fact::Namespace(Namespace { name: (*name).into(), labels: Labels::default() }));
        }
        cluster.facts.push(Fact::Node(Node {
            name: "node-1".into(),
            addresses: [ip("192.0.2.1")].into_iter().collect(),
            pod_cidrs: ["10.244.1.0/24".parse().expect("a CIDR")].into(),
            kubelet_minor: None,
            locality: None,
        }));
        cluster
    }

    pub(crate) fn sidecar(mut self, pod: &str, address: &str) -> Self {
        self.facts.push(Fact::Pod(pod_fact(pod, address, sidecar())));
        self
    }

    pub(crate) fn plain(mut self, pod: &str, address: &str) -> Self {
        self.facts.push(Fact::Pod(pod_fact(pod, address, Enrolment::None)));
        self
    }

    pub(crate) fn gateway(mut self, pod: &str, address: &str) -> Self {
        self.facts.push(Fact::Pod(pod_fact(pod, address, Enrolment::Gateway)));
        self
    }

    pub(crate) fn ambient(mut self, pod: &str, address: &str) -> Self {
        self.facts.push(Fact::Pod(pod_fact(pod, address, Enrolment::Ambient(AmbientCapture::default()))));
        self
    }

    pub(crate) fn gone(mut self, pod: &str, address: &str) -> Self {
        self.facts.push(Fact::Pod(Pod { gone: true, ready: false, ..pod_fact(pod, address, sidecar()) }));
        self
    }

    /// Marks an existing pod as gone, as after its deletion.
    pub(crate) fn end(mut self, pod: &str) -> Self {
        let finished = self.facts.iter_mut().find_map(|fact| match fact {
            Fact::Pod(known) if known.key == key(pod) => Some(known),
            _ => None,
        });
        let finished = finished.unwrap_or_else(|| panic!("no pod {pod}"));
        (finished.gone, finished.ready) = (true, false);
        self
    }

    pub(crate) fn headless(self, name: &str, endpoints: &[(&str, &str)], ports: &[PortSpec]) -> Self {
        self.service(name, ServiceKind::Headless, endpoints, ports)
    }

    pub(crate) fn vip(self, name: &str, address: &str, endpoints: &[(&str, &str)], ports: &[PortSpec]) -> Self {
        let kind = ServiceKind::ClusterIp([ip(address)].into_iter().collect());
        self.service(name, kind, endpoints, ports)
    }

    /// Adds a WorkloadEntry that the Service with the same name selects.
    pub(crate) fn external_workload(mut self, name: &str, address: &str) -> Self {
        let key = key(name);
        let labels = labels(&[("app", &key.name)]);
        let entry = WorkloadEntry { address: address.into(), ports: Vec::new(), labels, service_account: None };
        self.facts.push(Fact::WorkloadEntry(ExternalWorkload { key, entry }));
        self
    }

    pub(crate) fn mtls(mut self, mode: MtlsMode) -> Self {
        self.facts.push(Fact::PeerAuthentication(PeerAuthentication {
            key: key("istio-system/default"),
            manager: None,
            created: Timestamp(0),
            selector: None,
            mode,
            port_level: Vec::new(),
        }));
        self
    }

    pub(crate) fn authorization(mut self, policy: &str) -> Self {
        self.facts.push(Fact::AuthorizationPolicy(AuthorizationPolicy {
            targets: Vec::new(),
            key: key(policy),
            selector: None,
            action: AuthorizationAction::Allow,
            dry_run: false,
            rules: Vec::new(),
        }));
        self
    }

    pub(crate) fn registry_only(self) -> Self {
        self.outbound_policy(OutboundPolicy::RegistryOnly)
    }

    pub(crate) fn outbound_policy(mut self, outbound: OutboundPolicy) -> Self {
        let config = MeshConfig { outbound, ..MeshConfig::default() };
        self.facts.push(Fact::MeshConfig(MeshConfigMap::of_revision("default", config)));
        self
    }

    pub(crate) fn deltas(&self) -> Vec<Delta> {
        let upserts = self.facts.iter().cloned().map(|fact| Delta::Upsert(Box::new(fact)));
        let kinds = [
            Kind::Namespace,
            Kind::Node,
            Kind::Pod,
            Kind::Service,
            Kind::EndpointSlice,
            Kind::MeshConfig,
            Kind::PeerAuthentication,
            Kind::DestinationRule,
            Kind::ServiceEntry,
            Kind::Sidecar,
            Kind::VirtualService,
            Kind::AuthorizationPolicy,
        ];
        let defaults = Fact::MeshConfig(MeshConfigMap::of_revision("default", MeshConfig::default()));
        let has_config = self.facts.iter().any(|fact| fact.kind() == Kind::MeshConfig);
        let defaults = (!has_config).then(|| Delta::Upsert(Box::new(defaults)));
        upserts.chain(defaults).chain(kinds.map(Delta::Synced)).collect()
    }

    /// Returns the facts that answer a request: all pods and EndpointSlices of one namespace. For a requested address,
    /// this is the namespace of the pod with that address. If no pod has the address, the answer contains no objects.
    pub(crate) fn answer(&self, request: &FactRequest) -> Vec<Delta> {
        let (namespace, resolved) = match request {
            FactRequest::Namespace(namespace) => (Some(namespace.clone()), None),
            FactRequest::Address { ip, .. } | FactRequest::Recheck(ip) => {
                let mut pods = self.facts.iter().filter_map(|fact| match fact {
                    Fact::Pod(pod) if pod.ips.contains(ip) => Some(pod.key.namespace.clone()),
                    _ => None,
                });
                (pods.next(), Some(OnDemandChange::AddressResolved(*ip)))
            }
        };
        let is_in_namespace = |fact: &&Fact| {
            matches!(fact, Fact::Pod(_) | Fact::EndpointSlice(_)) && Some(&fact.key().namespace) == namespace.as_ref()
        };
        let objects = self.facts.iter().filter(is_in_namespace).map(|fact| Delta::Upsert(Box::new(fact.clone())));
        let known = namespace.clone().map(OnDemandChange::NamespaceKnown);
        objects.chain(known.into_iter().chain(resolved).map(Delta::OnDemand)).collect()
    }

    fn service(mut self, name: &str, kind: ServiceKind, endpoints: &[(&str, &str)], ports: &[PortSpec]) -> Self {
        let key = key(name);
        self.facts.push(Fact::Service(Service {
            key: key.clone(),
            created: Timestamp(1),
            kind,
            ports: ports.iter().map(service_port).collect(),
            selector: labels(&[("app", &key.name)]),
            export_to: None,
            waypoint: None,
            publish_not_ready: false,
            prefers_near_endpoints: false,
            manager: None,
        }));
        self.facts.push(Fact::EndpointSlice(EndpointSlice {
            key: ObjectKey { namespace: key.namespace.clone(), name: format!("{}-abcde", key.name).into() },
            service: Some(key.name.clone()),
            endpoints: endpoints.iter().map(|(pod, address)| slice_endpoint(pod, address)).collect(),
            ports: ports
                .iter()
                .map(|(name, _, target)| SlicePort {
                    name: (*name).into(),
                    port: Some(*target),
                    transport: Transport::Tcp,
                })
                .collect(),
        }));
        self
    }
}

pub(crate) fn ip(address: &str) -> IpAddr {
    address.parse().expect("an address")
}

pub(crate) fn key(name: &str) -> ObjectKey {
    let (namespace, name) = name.split_once('/').expect("namespace/name");
    ObjectKey { namespace: namespace.into(), name: name.into() }
}

fn pod_fact(name: &str, address: &str, enrolment: Enrolment) -> Pod {
    let key = key(name);
    let app: Name = key.name.split('-').next().unwrap_or_default().into();
    let meshed = matches!(enrolment, Enrolment::Sidecar(_));
    let mut all = vec![("app", &*app)];
    if meshed {
        all.push(("security.istio.io/tlsMode", "istio"));
    }
    Pod {
        uid: PodUid::from(&*format!("uid-of-{name}")),
        created: Timestamp(1),
        gone: false,
        ready: true,
        lifecycle: None,
        ips: [ip(address)].into_iter().collect(),
        node: "node-1".into(),
        host_network: false,
        labels: labels(&all),
        workload: Workload { kind: "Deployment".into(), name: app.clone() },
        tls_mode_istio: meshed,
        template: std::sync::Arc::default(),
        enrolment: enrolment.into(),
        key,
    }
}

fn sidecar() -> Enrolment {
    Enrolment::Sidecar(SidecarProxy {
        version: Some("1.30.3".into()),
        revision: None,
        capture: CaptureRules {
            mode: InterceptionMode::Redirect,
            outbound_port: 15001,
            inbound_port: 15006,
            proxy_uids: [1337].into_iter().collect(),
            include_outbound_ranges: Selection::All,
            exclude_outbound_ranges: Vec::new(),
            include_outbound_ports: Vec::new(),
            exclude_outbound_ports: Vec::new(),
            include_inbound_ports: Selection::All,
            exclude_inbound_ports: Vec::new(),
        },
    })
}

fn service_port((name, port, target): &PortSpec) -> ServicePort {
    ServicePort {
        name: (*name).into(),
        port: *port,
        target: TargetPort::Number(*target),
        node_port: None,
        transport: Transport::Tcp,
        app_protocol: None,
    }
}

fn slice_endpoint(pod: &str, address: &str) -> SliceEndpoint {
    SliceEndpoint { address: ip(address), ready: true, terminating: false, is_draining: false, pod: Some(pod.into()) }
}

fn labels(pairs: &[(&str, &str)]) -> Labels {
    pairs.iter().map(|(k, v)| (Name::from(*k), Name::from(*v))).collect()
}
