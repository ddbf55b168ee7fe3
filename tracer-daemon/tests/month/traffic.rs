//! The traffic and the changes of one day. Each day has the same ones, but with new pods, cgroups, names and peers.

use crate::lab::{Cluster, Lab, endpoint, ip, key};
use crate::loads::{self, HTTP, PLAIN, SERVER, call_service, drop_syn, error_answer, forward, open_direct};
use crate::pipeline::{DayReport, Pipeline};
use crate::wire::{Connection, Process, Sender, payloads};
use std::collections::BTreeMap;
use std::time::Duration;
use tracer_engine::Input;
use tracer_engine::socket::{
    CgroupOwner, ConnectError, DropCount, Lookup, LookupEvent, LookupResult, Socket, SocketChange, SocketEvent,
};
use tracer_istio::mesh::facts::{Delta, Fact, Kind, Node, ObjectKey, OnDemandChange, Pod, PodUid, Timestamp};
use tracer_istio::net::{CgroupId, Ktime};

/// The CronJob has more pods in a month than a backlog has records.
const JOBS_PER_DAY: u64 = 66;
const JOB_INTERVAL: Duration = Duration::from_mins(20);

pub(crate) struct SimulatedNode {
    pub(crate) pipeline: Pipeline,
    lab: Lab,
    /// Connections that stay open for the whole month: one through a sidecar, and one to a server outside.
    pool: Vec<Connection>,
    /// The current cgroup in each network namespace. The kernel reuses the numbers of namespaces, but not of cgroups.
    cgroups: BTreeMap<u32, CgroupId>,
    pods: u32,
    jobs: u64,
}

impl SimulatedNode {
    pub(crate) fn new() -> Self {
        let mut lab = loads::lab();
        let (addresses, pod_cidrs) =
            ([ip("192.0.2.2")].into_iter().collect(), ["10.245.0.0/16".parse().unwrap()].into_iter().collect());
        lab.cluster.facts.push(Fact::Node(Node {
            name: "node-2".into(),
            addresses,
            pod_cidrs,
            kubelet_minor: None,
            locality: None,
        }));
        let mut node =
            Self { pipeline: Pipeline::new(), lab, pool: Vec::new(), cgroups: BTreeMap::new(), pods: 0, jobs: 0 };
        for delta in node.lab.cluster.deltas() {
            node.change(delta);
        }
        node.wait(60);
        node.pool = vec![node.call_web(), open_direct(&mut node.lab, PLAIN, 80)];
        node.wait(600);
        node.pipeline.end_day(node.lab.wire.now, node.lab.wire.now);
        node
    }

    pub(crate) fn last_job(&self) -> ObjectKey {
        key(&format!("shop/job-{}", self.jobs))
    }

    pub(crate) fn play_day(&mut self, day: u64) -> DayReport {
        let begin = Ktime(0) + Duration::from_hours(24 * day + 1);
        for slot in 0..JOBS_PER_DAY {
            self.lab.wire.now = begin + JOB_INTERVAL * slot as u32;
            self.run_job();
            match slot % 22 {
                0 => self.roll_out(),
                1 => self.run_preview(day),
                2 => self.lose_close(),
                _ => self.miss_statuses(),
            }
            self.wait(1);
        }
        let incident = begin + Duration::from_hours(23);
        self.lab.wire.now = incident;
        self.play_incident();
        self.wait(400);
        self.pipeline.end_day(incident, self.lab.wire.now)
    }

    /// Runs a pod that makes one good call, misses a name, and loses a SYN to a new address.
    fn run_job(&mut self) {
        self.jobs += 1;
        let process = self.start_client(&self.last_job().to_string(), 100 + self.jobs % 50);
        let socket = self.call_outside(process);
        self.miss_name(socket, "optional.example");
        self.lose_syn(process, &format!("10.245.{}.{}:80", self.jobs / 250, 1 + self.jobs % 250));
        self.wait(30);
        self.change(Delta::Remove(Kind::Pod, self.last_job()));
    }

    /// Replaces the server with a pod of the same name and address, and calls it often enough for a fold.
    fn roll_out(&mut self) {
        self.change(Delta::Remove(Kind::Pod, key(SERVER)));
        self.wait(5);
        self.start_pod(Cluster::default().sidecar(SERVER, "10.244.1.21"), self.lab.netns(SERVER));
        for _ in 0..3 {
            let app = self.call_web();
            self.lab.wire.close(&app, Sender::Client);
            self.wait(1);
        }
    }

    /// Creates a namespace with a Service, a policy and a client, and deletes it again.
    fn run_preview(&mut self, day: u64) {
        let (namespace, name) = (format!("preview-{day}"), format!("preview-{day}/app"));
        let cluster = Cluster::new(&[&namespace]).authorization(&name);
        let mut facts =
            cluster.vip(&name, &format!("10.96.1.{day}"), &[("app", "10.244.1.99")], &[("http", 80, 80)]).facts;
        facts.retain(|fact| fact.kind() != Kind::Node);
        for fact in &facts {
            self.change(Delta::Upsert(Box::new(fact.clone())));
        }
        let process = self.start_client(&name, 99);
        self.call_outside(process);
        self.wait(30);
        self.change(Delta::Remove(Kind::Pod, key(&name)));
        for fact in facts.iter().rev() {
            self.change(Delta::Remove(fact.kind(), fact.key()));
        }
        self.change(Delta::OnDemand(OnDemandChange::NamespaceForgotten(namespace.into())));
    }

    /// Loses the close of a connection. The next sweep of the probes finds that its socket is gone.
    fn lose_close(&mut self) {
        let connection = open_direct(&mut self.lab, PLAIN, 81);
        self.wait(10);
        self.send(|at| Input::Lost { at, count: 1 });
        self.wait(300);
        self.lab.wire.vanish(&connection);
    }

    /// Causes two records of gaps, so that a month has more of them than their backlog.
    fn miss_statuses(&mut self) {
        for _ in 0..2 {
            self.emit(self.pool[0].client, SocketChange::StatusUnknown);
            self.wait(90);
        }
    }

    fn play_incident(&mut self) {
        for _ in 0..5 {
            for connection in self.pool.clone() {
                self.emit(connection.client, error_answer());
            }
            let refused = self.lab.connect(PLAIN, "192.0.2.7:5432");
            self.lab.wire.fail(&refused, ConnectError::Refused);
            self.miss_name(refused.client, "db.shop.svc.cluster.local");
            self.lose_syn(self.lab.app_process(PLAIN), "10.244.1.21:9000");
            self.wait(2);
        }
    }

    fn start_client(&mut self, name: &str, host: u64) -> Process {
        let (address, netns) = (format!("10.244.1.{host}"), 1 + self.pods % 3);
        self.start_pod(Cluster::default().plain(name, &address), netns);
        Process { netns, ip: ip(&address), uid: 2000, tid: self.pods }
    }

    fn start_pod(&mut self, mut cluster: Cluster, netns: u32) {
        let Some(Fact::Pod(pod)) = cluster.facts.pop() else { panic!("no pod") };
        self.pods += 1;
        let (uid, cgroup) = (format!("uid-{}", self.pods), CgroupId(self.pods.into()));
        let pod = Pod { uid: PodUid::from(&*uid), created: Timestamp(self.pods), ..pod };
        self.change(Delta::Upsert(Box::new(Fact::Pod(pod))));
        self.cgroups.insert(netns, cgroup);
        self.send(|at| Input::CgroupOwner(CgroupOwner { at, cgroup, pod: Some(uid.into()) }));
        self.wait(30);
    }

    /// Calls the Service through two sidecars. Only the client's own connection stays open.
    fn call_web(&mut self) -> Connection {
        let (lab, request) = (&mut self.lab, payloads::http("web"));
        let (mut app, upstream) = (call_service(lab, HTTP, Some(&request)), forward(lab, HTTP));
        let mut local = lab.connect_local(SERVER, HTTP);
        lab.wire.send(&mut local, Sender::Client, &request);
        lab.relay(&mut [&mut local, &mut app], Sender::Server, &payloads::app_response(200));
        lab.wire.advance(Duration::from_secs(3));
        lab.wire.close(&upstream, Sender::Client);
        lab.wire.close(&local, Sender::Client);
        app
    }

    fn call_outside(&mut self, from: Process) -> Socket {
        let wire = &mut self.lab.wire;
        let mut connection = wire.connect(from, endpoint("192.0.2.7:80"));
        wire.establish(&mut connection);
        wire.send(&mut connection, Sender::Client, &payloads::http("example.com"));
        wire.send(&mut connection, Sender::Server, &payloads::direct_response(200));
        wire.close(&connection, Sender::Client);
        connection.client
    }

    fn miss_name(&mut self, client: Socket, name: &str) {
        let socket = self.with_cgroup(Socket { remote: endpoint("10.96.0.53:53"), ..client });
        let lookup = Lookup {
            name: name.into(),
            result: LookupResult::NoSuchName,
            other_names: false,
            is_tcp: false,
            has_worked: false,
        };
        self.send(|at| {
            Input::Lookup(LookupEvent { at, since: at, socket, lookup, count: 1, has_denial: true, stopped_at: None })
        });
    }

    fn lose_syn(&mut self, from: Process, to: &str) {
        let attempt = self.lab.wire.connect(from, endpoint(to));
        let dropped = drop_syn(&self.lab, &attempt);
        let (reason, between) = (dropped.reason.clone(), Some((from.ip, dropped.destination.ip)));
        self.send(|_| Input::Dropped(dropped));
        self.send(|at| Input::DropCount(DropCount { at, reason, between, count: 1 }));
        self.lab.wire.fail(&attempt, ConnectError::Abandoned);
    }

    fn emit(&mut self, socket: Socket, change: SocketChange) {
        self.lab.wire.advance(Duration::from_millis(1));
        self.send(|at| Input::Socket(SocketEvent { at, socket, change }));
    }

    fn change(&mut self, delta: Delta) {
        self.send(|at| Input::Facts { at, delta });
    }

    fn wait(&mut self, seconds: u64) {
        self.lab.wire.advance(Duration::from_secs(seconds));
        self.send(Input::Tick);
    }

    /// Passes the wire's events to the pipeline, and then an input with the current time.
    fn send(&mut self, input: impl FnOnce(Ktime) -> Input) {
        for event in std::mem::take(&mut self.lab.wire.events) {
            let socket = self.with_cgroup(event.socket);
            self.pipeline.handle(event.at, Input::Socket(SocketEvent { socket, ..event }));
        }
        self.pipeline.handle(self.lab.wire.now, input(self.lab.wire.now));
    }

    fn with_cgroup(&self, mut socket: Socket) -> Socket {
        socket.owner.cgroup = self.cgroups.get(&socket.owner.netns.0).copied().unwrap_or(socket.owner.cgroup);
        socket
    }
}
