//! Requests that fail after their connection has started. The tapes in `tracer-recording` have the cases that were
//! recorded on a real Istio. These tests have the other views: one node alone, pods without a sidecar, and imitations.

mod announced;
mod changes;
mod clusters;
mod cut_answers;
mod first;
mod grpc;
mod http_rules;
mod no_answer;
mod older;
mod purposes;
mod replies;
mod room;
mod shapes;
mod stale_address;
mod streams;
mod traps;
mod unresolved;

use crate::lab::{Cluster, Lab, endpoint, flows, ip, key};
use crate::wire::{Connection, Sender, payloads};
use std::sync::Arc;
use std::time::Duration;
use tracer_engine::record::{FlowRecord, Record, Reporter, VerdictScope};
use tracer_engine::socket::{
    Answer, AnswerError, Close, ConnectError, ConntrackFull, Crossing, Dialogue, Direction, DroppedSegment, FinSender,
    Millis, Payload, Protocol, Reset, ResponseBody, Segment, Socket, SocketChange, SocketEvent, Stall, Unreachable,
};
use tracer_engine::{Engine, EngineConfig, Input};
use tracer_istio::mesh::facts::{
    ContainerExit, Delta, Enforcement, Fact, LabelSelector, MtlsMode, NetworkPolicy, PluginConfig, PodLifecycle,
};
use tracer_istio::net::{Ktime, NetNs};
use tracer_istio::verdict::{Cause, Class, Reason, Symptom};
use tracer_istio::walk::outcome::Component;

const CLIENT: &str = "shop/cart-0";
const SERVER: &str = "shop/web-0";
const PLAIN: &str = "shop/plain-0";
const PLAIN_SERVER: &str = "shop/old-0";
const VIP: &str = "10.96.0.5:80";
const SECOND: Duration = Duration::from_secs(1);

/// The end of an HTTP/1 connection at its client, 50 ms after an answer.
const IDLE: Dialogue = Dialogue {
    protocol: Protocol::Http1,
    client: Some(Direction::Sent),
    speaker: Direction::Received,
    turns: 4,
    turn_bytes: 100,
    first_sent: 100,
    first_received: 100,
    open_requests: 0,
    has_answered: true,
    pause: Millis(1),
    waited: Millis(50),
    quiet: Millis(50),
    since_end: Millis(0),
    crossing: None,
    wire_port: 0,
    ports_changed: false,
    repeats: 0,
    unfinished: None,
};
const UNANSWERED: Dialogue =
    Dialogue { speaker: Direction::Sent, turns: 5, open_requests: 1, pause: Millis(900), ..IDLE };
const RACE: Dialogue = Dialogue { waited: Millis(0), crossing: Some(Crossing::AfterFin), ..UNANSWERED };

/// A lab with later changes of the facts.
struct Scene {
    lab: Lab,
    changes: Vec<(Ktime, Input)>,
}

impl Scene {
    fn new() -> Self {
        let cluster = Cluster::new(&["istio-system", "shop"])
            .sidecar(CLIENT, "10.244.1.10")
            .sidecar(SERVER, "10.244.1.20")
            .plain(PLAIN, "10.244.1.30")
            .plain(PLAIN_SERVER, "10.244.1.31")
            .vip("shop/web", "10.96.0.5", &[("web-0", "10.244.1.20")], &[("http", 80, 8080)]);
        let mut lab = Lab::new(cluster);
        lab.wire.advance(60 * SECOND);
        Self { lab, changes: Vec::new() }
    }

    /// Opens the three legs of a call to the Service, and sends its first request. Returns the app leg and the local leg.
    fn begin_call(&mut self) -> (Connection, Connection) {
        let lab = &mut self.lab;
        let mut app = lab.connect_captured(CLIENT, VIP);
        lab.wire.send(&mut app, Sender::Client, &payloads::http("web"));
        let mut upstream = lab.connect_upstream(CLIENT, "10.244.1.20:8080", SERVER);
        lab.wire.send(&mut upstream, Sender::Client, &payloads::mesh_tls("web.shop.svc.cluster.local", 80));
        lab.wire.send(&mut upstream, Sender::Server, &payloads::SERVER_HELLO);
        let mut local = lab.connect_local(SERVER, 8080);
        lab.wire.send(&mut local, Sender::Client, &payloads::http("web"));
        (app, local)
    }

    /// The same, with a successful answer and a pause after it.
    fn kept_alive_call(&mut self) -> (Connection, Connection) {
        let (mut app, mut local) = self.begin_call();
        self.lab.wire.send(&mut local, Sender::Server, &payloads::direct_response(200));
        self.lab.wire.send(&mut app, Sender::Server, &payloads::app_response(200));
        self.lab.wire.advance(3 * SECOND);
        (app, local)
    }

    fn plain_call(&mut self, first: &Payload, answer: &Payload) -> Connection {
        let mut conn = self.lab.connect(PLAIN, "10.244.1.31:8080");
        self.lab.accept_at(&mut conn, PLAIN_SERVER);
        self.lab.wire.send(&mut conn, Sender::Client, first);
        self.lab.wire.send(&mut conn, Sender::Server, answer);
        self.lab.wire.advance(3 * SECOND);
        conn
    }

    fn emit(&mut self, socket: Socket, change: SocketChange) {
        self.lab.wire.advance(Duration::from_micros(40));
        self.lab.wire.events.push(SocketEvent { at: self.lab.wire.now, socket, change });
    }

    fn answer(&mut self, conn: &Connection, response: &Payload, is_first: bool) {
        let Payload::HttpResponse(head) = *response else { panic!("{response:?}") };
        let (error, waited) = (Some(AnswerError::Response { head, grpc_status: None }), Some(Millis(1)));
        let answer = Answer { direction: Direction::Received, error, waited, open_requests: 1, is_first };
        self.emit(conn.client, SocketChange::Answered(answer));
    }

    /// Ends a connection at its client's socket.
    fn end(&mut self, conn: &Connection, by: FinSender, dialogue: Dialogue) {
        let (first_fin, reset) = (Some(by), dialogue.crossing.map(|_| Reset::Received));
        let (opened, dialogue) = (Some(self.lab.wire.now.before(3 * SECOND)), Some(dialogue));
        let close =
            Close { opened, sent: 300, received: 200, reset, first_fin, unread: false, timed_out: false, dialogue };
        self.emit(conn.client, SocketChange::Closed(close));
    }

    fn change(&mut self, after: Duration, fact: Fact) {
        let at = self.lab.wire.now + after;
        self.changes.push((at, Input::Facts { at, delta: Delta::Upsert(Box::new(fact)) }));
    }

    fn change_pod(&mut self, after: Duration, name: &str, lifecycle: PodLifecycle) {
        let is_wanted = |fact: &&Fact| matches!(fact, Fact::Pod(pod) if pod.key == key(name));
        let Some(Fact::Pod(mut pod)) = self.lab.cluster.facts.iter().find(is_wanted).cloned() else { panic!("{name}") };
        pod.lifecycle = Some(Arc::new(lifecycle));
        self.change(after, Fact::Pod(pod));
    }

    /// Returns the records of a node with these pods.
    fn records(&self, pods: &[&str]) -> Vec<Record> {
        let netns: Vec<NetNs> = pods.iter().map(|pod| NetNs(self.lab.netns(pod))).collect();
        let events = self.lab.wire.events.iter().filter(|event| netns.contains(&event.socket.owner.netns));
        let facts = self.lab.cluster.deltas().into_iter().map(|delta| (Ktime(1), Input::Facts { at: Ktime(1), delta }));
        let mut inputs: Vec<_> = facts.chain(events.map(|event| (event.at, Input::Socket(event.clone())))).collect();
        inputs.extend(self.changes.iter().cloned());
        inputs.sort_by_key(|(at, _)| *at);
        let (mut engine, mut records) = (Engine::new(EngineConfig::default()), Vec::new());
        for (at, input) in inputs.into_iter().chain([(Ktime(u64::MAX / 2), Input::Tick(Ktime(0)))]) {
            while let Some(due) = engine.next_tick().filter(|due| *due < at) {
                engine.handle(Input::Tick(due), &mut |record| records.push(record));
            }
            engine.handle(input, &mut |record| records.push(record));
        }
        records
    }

    fn failures(&self, pods: &[&str]) -> Vec<FlowRecord> {
        let records = self.records(pods).into_iter();
        records.filter_map(|record| if let Record::Failure(failure) = record { Some(*failure) } else { None }).collect()
    }

    fn only_failure(&self, pods: &[&str]) -> FlowRecord {
        let mut failures = self.failures(pods);
        assert_eq!(failures.len(), 1, "{failures:#?}");
        failures.remove(0)
    }

    fn lose_request_at_server(&mut self, app: &Connection, local: &Connection, dialogue: Dialogue) {
        self.end(local, FinSender::Peer, dialogue);
        self.answer(app, &payloads::destination_proxy_response(503, ResponseBody::UpstreamConnectError), false);
    }
}

fn count(record: &FlowRecord) -> u64 {
    record.failure.as_ref().expect("a failure").count
}

fn details(record: &FlowRecord) -> &str {
    &record.failure.as_ref().expect("a failure").details
}

fn candidates(record: &FlowRecord) -> Vec<Reason> {
    record.verdict.candidates.iter().map(|candidate| candidate.reason).collect()
}

#[test]
fn a_keep_alive_race_needs_a_pattern_and_the_servers_node() {
    let mut scene = Scene::new();
    let (app, local) = scene.kept_alive_call();
    scene.lose_request_at_server(&app, &local, RACE);
    let single = scene.only_failure(&[CLIENT, SERVER]);
    assert_eq!(
        (single.verdict.reason, candidates(&single)),
        (None, vec![Reason::KeepAliveRace, Reason::ServerCrashed])
    );

    for _ in 0..2 {
        let pooled = scene.lab.connect_local(SERVER, 8080);
        scene.lab.wire.advance(SECOND);
        scene.end(&pooled, FinSender::Peer, IDLE);
    }
    for (pods, reporter) in [(&[CLIENT, SERVER][..], Reporter::Source), (&[SERVER], Reporter::Destination)] {
        let record = scene.only_failure(pods);
        let failure = record.failure.as_ref().expect("a failure");
        assert_eq!((record.verdict.reason, record.reporter), (Some(Reason::KeepAliveRace), reporter));
        assert_eq!((record.scope, record.client.ip), (VerdictScope::Failure, app.client.local.ip));
        assert_eq!(record.id, flows(&scene.records(pods))[0].id);
        assert_eq!((failure.status, failure.response_flag, failure.count), (Some(503), Some("UC"), 1));
        assert!(failure.details.contains("50 ms") && failure.fix.is_some(), "{failure:?}");
    }
    let at_source = scene.only_failure(&[CLIENT]);
    assert_eq!((at_source.verdict.class, at_source.verdict.reason), (Class::Rejected, None));
    assert!(candidates(&at_source).contains(&Reason::KeepAliveRace));
}

#[test]
fn a_crash_that_the_kubelet_reports_later_is_named_on_either_node() {
    let mut scene = Scene::new();
    let (app, local) = scene.kept_alive_call();
    scene.lose_request_at_server(&app, &local, UNANSWERED);
    let exit = ContainerExit { container: "app".into(), code: 137, reason: "OOMKilled".into(), ..Default::default() };
    scene.change_pod(4 * SECOND, SERVER, PodLifecycle { terminating: false, exits: vec![exit], initializing: None });
    for pods in [&[CLIENT, SERVER][..], &[CLIENT], &[SERVER]] {
        let record = scene.only_failure(pods);
        assert_eq!(
            (record.verdict.reason, record.verdict.cause()),
            (Some(Reason::ServerCrashed), Some(Cause::OomKilled))
        );
        assert!(details(&record).contains("Container app of pod shop/web-0 exited with status 137"), "{record:#?}");
    }
}

#[test]
fn a_call_to_a_pod_that_has_just_finished_is_no_crash() {
    let mut scene = Scene::new();
    let exit = ContainerExit { container: "app".into(), code: 0, reason: "Completed".into(), ..Default::default() };
    scene.change_pod(
        Duration::ZERO,
        PLAIN_SERVER,
        PodLifecycle { terminating: false, exits: vec![exit], initializing: None },
    );
    let Some((_, Input::Facts { delta: Delta::Upsert(fact), .. })) = scene.changes.last() else { panic!("no change") };
    let Fact::Pod(mut finished) = (**fact).clone() else { panic!("no pod") };
    (finished.gone, finished.ready) = (true, false);
    scene.change(SECOND, Fact::Pod(finished));
    scene.lab.wire.advance(10 * SECOND);
    let conn = scene.lab.connect(PLAIN, "10.244.1.31:8080");
    scene.lab.wire.fail(&conn, ConnectError::Refused);
    assert_eq!(flows(&scene.records(&[PLAIN]))[0].verdict.reason, Some(Reason::StalePodIp));
}

#[test]
fn a_cut_without_a_reason_says_that_the_clients_pod_was_ending() {
    let mut scene = Scene::new();
    let (app, _) = scene.kept_alive_call();
    scene.change_pod(Duration::ZERO, CLIENT, PodLifecycle { terminating: true, exits: Vec::new(), initializing: None });
    scene.lab.wire.advance(5 * SECOND);
    scene.end(&app, FinSender::Peer, Dialogue { waited: Millis(6_000), ..UNANSWERED });
    let record = scene.only_failure(&[CLIENT]);
    assert_eq!((record.verdict.reason, record.ended_at), (None, Some(Component::SourceProxy)));
    assert!(details(&record).contains("own pod was being deleted"), "{record:#?}");
}

#[test]
fn an_ambient_client_sees_a_keep_alive_race_at_its_own_socket() {
    const AMBIENT: &str = "shop/new-0";
    let mut scene = Scene::new();
    let cluster = scene.lab.cluster.clone().ambient(AMBIENT, "10.244.1.40").ambient("shop/new-1", "10.244.1.41");
    scene.lab = Lab::new(cluster);
    // ztunnel acknowledges the request that the application never reads.
    for dialogue in [IDLE, IDLE, IDLE, Dialogue { pause: Millis(50), waited: Millis(2), ..UNANSWERED }] {
        let mut conn = scene.lab.connect_captured(AMBIENT, "10.244.1.41:8080");
        scene.lab.wire.send(&mut conn, Sender::Client, &payloads::http("new"));
        scene.lab.wire.send(&mut conn, Sender::Server, &payloads::direct_response(200));
        scene.lab.wire.advance(3 * SECOND);
        scene.end(&conn, FinSender::Peer, dialogue);
    }
    let record = scene.only_failure(&[AMBIENT]);
    assert_eq!(record.verdict.reason, Some(Reason::KeepAliveRace));
    assert_eq!(record.failure.and_then(|failure| failure.fix), None);
}

#[test]
fn a_node_that_shares_its_kernel_ignores_the_proxy_of_another_node() {
    let mut scene = Scene::new();
    scene.kept_alive_call();
    let is_traced =
        |event: &SocketEvent| [event.socket.local, event.socket.remote].iter().any(|end| end.ip == ip("10.244.1.20"));
    scene.lab.wire.events.retain(is_traced);
    let mut engine = scene.lab.engine_on_demand(&[SERVER]);
    let records =
        scene.lab.answer_requests(&mut engine, &[CLIENT, SERVER], |request, _| scene.lab.cluster.answer(request));
    let reported: Vec<_> = flows(&records).iter().map(|flow| (flow.reporter, &flow.verdict)).collect();
    assert_eq!(reported, [(Reporter::Destination, &flows(&scene.lab.records_of(&[SERVER]))[0].verdict)]);
}

#[test]
fn a_failure_that_the_clients_proxy_retried_is_none() {
    let mut scene = Scene::new();
    let (_, local) = scene.kept_alive_call();
    scene.end(&local, FinSender::Peer, UNANSWERED);
    assert_eq!(scene.failures(&[CLIENT, SERVER]), []);
}

#[test]
fn an_application_that_imitates_envoy_is_a_symptom() {
    for phrase in [ResponseBody::UpstreamConnectionFailure, ResponseBody::Overflow, ResponseBody::NoHealthyUpstream] {
        let mut scene = Scene::new();
        let (mut app, mut local) = scene.begin_call();
        let [own, relayed] = [Some(false), Some(true)].map(|mark| payloads::response(503, mark, Some(phrase)));
        for (conn, response) in [(&mut local, &own), (&mut app, &relayed)] {
            scene.lab.wire.send(conn, Sender::Server, response);
            scene.answer(conn, response, true);
        }
        let direct = scene.plain_call(&payloads::http("old"), &payloads::direct_response(200));
        scene.answer(&direct, &own, false);
        for pods in [[CLIENT, SERVER], [PLAIN, PLAIN_SERVER]] {
            let record = scene.only_failure(&pods);
            assert_eq!(
                (record.symptom, record.ended_at),
                (Some(Symptom::ApplicationError), Some(Component::Application))
            );
            assert_eq!(record.verdict.reason, flows(&scene.records(&pods))[0].verdict.reason, "{phrase:?}");
            assert!(matches!(record.verdict.class, Class::MeshRouted | Class::Unmeshed), "{record:#?}");
        }
    }
}

#[test]
fn the_clients_node_alone_trusts_a_forwarded_phrase_only_if_the_facts_allow_it() {
    for has_policy in [false, true] {
        let mut scene = Scene::new();
        let (app, _) = scene.kept_alive_call();
        if has_policy {
            scene.change(Duration::ZERO, Cluster::default().authorization("shop/nobody").facts.remove(0));
        }
        for (status, phrase) in [(403, ResponseBody::AccessDenied), (503, ResponseBody::Overflow)] {
            scene.answer(&app, &payloads::destination_proxy_response(status, phrase), false);
        }
        let failures = scene.failures(&[CLIENT]);
        let mut rejected = failures.iter().filter(|record| record.symptom.is_none());
        assert_eq!(
            rejected.next().and_then(|record| record.verdict.reason),
            has_policy.then_some(Reason::AuthorizationDenied)
        );
        assert_eq!((rejected.next(), failures.len()), (None, 1 + usize::from(has_policy)));
    }
}

#[test]
fn healthy_endings_and_an_applications_4xx_are_no_failures() {
    let mut scene = Scene::new();
    let (app, local) = scene.kept_alive_call();
    scene.answer(&app, &payloads::app_response(404), false);
    scene.end(&app, FinSender::This, UNANSWERED);
    scene.end(&local, FinSender::This, UNANSWERED);
    let opaque = Dialogue { protocol: Protocol::Opaque, open_requests: 0, ..UNANSWERED };
    let farewell = Dialogue { turn_bytes: 5, crossing: Some(Crossing::AfterFin), ..opaque };
    for dialogue in [IDLE, opaque, farewell] {
        let conn = scene.plain_call(&payloads::OTHER, &payloads::OTHER);
        scene.end(&conn, FinSender::Peer, dialogue);
    }
    assert_eq!(scene.failures(&[CLIENT, SERVER, PLAIN, PLAIN_SERVER]), []);
}

#[test]
fn a_later_request_gets_the_reason_of_a_changed_configuration() {
    let mut scene = Scene::new();
    let mut app = scene.lab.connect_captured(CLIENT, "10.244.1.20:80");
    scene.lab.wire.send(&mut app, Sender::Client, &payloads::http("10.244.1.20:80"));
    scene.lab.wire.send(&mut app, Sender::Server, &payloads::app_response(200));
    let strict = Cluster::default().mtls(MtlsMode::Strict).facts.remove(0);
    scene.change(10 * SECOND, strict);
    scene.lab.wire.advance(30 * SECOND);
    scene.answer(&app, &payloads::source_proxy_response(503), false);
    assert_eq!(scene.only_failure(&[CLIENT]).verdict.reason, Some(Reason::PlaintextToStrict));
}

#[test]
fn a_later_request_gets_the_reason_of_its_proxys_connect_and_counts_once() {
    let unreachable = ConnectError::Unreachable(Unreachable::Host);
    let cases = [
        ("NETFILTER_DROP", ConnectError::Abandoned, Reason::Dropped),
        ("NEIGH_FAILED", unreachable, Reason::Unreachable),
    ];
    for (kernel, error, reason) in cases {
        let mut scene = Scene::new();
        let (app, _) = scene.kept_alive_call();
        let attempt = scene.lab.wire.connect(scene.lab.proxy_process(CLIENT, 0), endpoint("10.244.1.20:8080"));
        scene.lab.wire.advance(SECOND);
        scene.lab.wire.retransmit(&attempt, 1);
        scene.lab.wire.advance(2 * SECOND);
        let (at, Socket { local: source, remote: destination, .. }) = (scene.lab.wire.now, attempt.client);
        let segment = Segment::Syn { client_isn: attempt.handshake.expect("a handshake").client_isn };
        let dropped =
            DroppedSegment { at, reason: kernel.into(), source, destination, cookie: None, netns: NetNs(1), segment };
        scene.changes.push((at, Input::Dropped(dropped)));
        scene.lab.wire.fail(&attempt, error);
        scene.answer(&app, &payloads::response(503, Some(false), Some(ResponseBody::UpstreamConnectionFailure)), false);
        assert_eq!(scene.only_failure(&[CLIENT]).verdict.reason, Some(reason));
        assert_eq!(flows(&scene.records(&[CLIENT])).len(), 1);
    }
}

#[test]
fn a_first_request_counts_once_and_a_local_503_is_no_list_of_guesses() {
    for (body, reason) in
        [(ResponseBody::Overflow, Some(Reason::CircuitBreakerOpen)), (ResponseBody::UpstreamConnectError, None)]
    {
        let mut scene = Scene::new();
        let mut app = scene.lab.connect_captured(CLIENT, VIP);
        scene.lab.wire.send(&mut app, Sender::Client, &payloads::http("web"));
        let response = payloads::response(503, Some(false), Some(body));
        scene.lab.wire.send(&mut app, Sender::Server, &response);
        scene.answer(&app, &response, true);
        let records = scene.records(&[CLIENT]);
        let flow = flows(&records)[0];
        assert_eq!((flow.verdict.class, flow.verdict.reason, candidates(flow)), (Class::Rejected, reason, vec![]));
        assert_eq!(flow.failure.as_ref().and_then(|failure| failure.written_by), Some(Component::SourceProxy));
        assert_eq!(scene.failures(&[CLIENT]), []);
    }
}

#[test]
fn a_flood_is_counted_exactly_and_leaves_room_for_other_pods() {
    let mut scene = Scene::new();
    let (app, _) = scene.kept_alive_call();
    let other = scene.plain_call(&payloads::http("old"), &payloads::direct_response(200));
    for request in 0..50_000 {
        scene.answer(&app, &payloads::app_response(500 + request % 400), false);
    }
    scene.answer(&other, &payloads::direct_response(500), false);
    let failures = scene.failures(&[CLIENT, PLAIN]);
    let (flood, rest): (Vec<_>, Vec<_>) = failures.iter().partition(|record| record.client.ip == app.client.local.ip);
    assert_eq!((flood.iter().copied().map(count).sum::<u64>(), rest.len()), (50_000, 1));
    assert!(flood.len() <= 200, "{}", flood.len());
}

#[test]
fn the_ends_of_connections_outside_the_mesh_are_judged() {
    let mut scene = Scene::new();
    let conn = scene.plain_call(&payloads::OTHER, &payloads::OTHER);
    scene.change_pod(
        Duration::ZERO,
        PLAIN_SERVER,
        PodLifecycle { terminating: true, exits: Vec::new(), initializing: None },
    );
    scene.end(&conn, FinSender::Peer, Dialogue { protocol: Protocol::Opaque, open_requests: 0, ..UNANSWERED });
    let verdict = scene.only_failure(&[PLAIN]).verdict;
    assert_eq!((verdict.reason, verdict.cause()), (Some(Reason::ServerTerminating), Some(Cause::AppExitedFirst)));
}

#[test]
fn a_stall_has_one_record_whose_cause_depends_on_the_peer() {
    let cases = [(1400, 2, Some(Cause::LargePacketsOnly)), (1400, 0, Some(Cause::PeerSilent)), (40, 2, None)];
    for (unacknowledged, heard, cause) in cases {
        let mut scene = Scene::new();
        let conn = scene.plain_call(&payloads::OTHER, &payloads::OTHER);
        for (lasted, heard) in [(3_000, 0), (6_000, heard)] {
            scene.lab.wire.advance(3 * SECOND);
            let stall = Stall { lasted: Millis(lasted), unacknowledged, retransmits: 4, heard, dialogue: None };
            scene.emit(conn.client, SocketChange::Stalled(stall));
        }
        let verdict = scene.only_failure(&[PLAIN]).verdict;
        assert_eq!((verdict.reason, verdict.cause()), (Some(Reason::PacketsLost), cause));
    }
}

#[test]
fn a_stall_names_the_drop_of_a_network_plugin_on_its_own_connection() {
    for (kernel, other_port, size, heard, reason) in [
        ("TC_INGRESS", 0, 40, 0, Reason::Dropped),
        ("TC_EGRESS", 0, 1400, 0, Reason::Dropped),
        ("TC_INGRESS", 0, 1400, 2, Reason::PacketsLost),
        ("TC_INGRESS", 1, 40, 0, Reason::PacketsLost),
        ("QDISC_DROP", 0, 40, 0, Reason::PacketsLost),
    ] {
        let mut scene = Scene::new();
        let conn = scene.plain_call(&payloads::OTHER, &payloads::OTHER);
        scene.lab.wire.advance(3 * SECOND);
        let (at, mut source, destination) = (scene.lab.wire.now, conn.client.local, conn.client.remote);
        source.port += other_port;
        let (netns, segment) = (NetNs(1), Segment::Other);
        let dropped = DroppedSegment { at, reason: kernel.into(), source, destination, cookie: None, netns, segment };
        scene.changes.push((at, Input::Dropped(dropped)));
        let stall = Stall { lasted: Millis(3_000), unacknowledged: size, retransmits: 4, heard, dialogue: None };
        scene.emit(conn.client, SocketChange::Stalled(stall));
        let verdict = scene.only_failure(&[PLAIN]).verdict;
        assert_eq!(verdict.reason, Some(reason), "{kernel} {other_port} {size}");
        assert_eq!(verdict.kernel.as_deref(), (reason == Reason::Dropped).then_some(kernel));
    }
}

#[test]
fn a_new_policy_that_cuts_an_open_connection_is_named() {
    for client in [PLAIN, CLIENT] {
        let mut scene = Scene::new();
        let socket = if client == PLAIN {
            scene.plain_call(&payloads::OTHER, &payloads::OTHER).client
        } else {
            scene.kept_alive_call();
            let mut sockets = scene.lab.wire.events.iter().map(|event| event.socket);
            sockets.find(|socket| socket.remote.port == 8080).expect("the upstream leg")
        };
        let policy = NetworkPolicy::new(key("shop/deny"), LabelSelector::default(), Some(Vec::new()), None);
        let (at, delta) = (scene.lab.wire.now, Delta::Upsert(Box::new(Fact::NetworkPolicy(policy))));
        scene.changes.push((at, Input::Facts { at, delta }));
        scene.lab.wire.advance(4 * SECOND);
        let (at, source, destination) = (scene.lab.wire.now, socket.local, socket.remote);
        let (reason, netns, segment) = ("TC_INGRESS".into(), NetNs(1), Segment::Other);
        let dropped = DroppedSegment { at, reason, source, destination, cookie: None, netns, segment };
        scene.changes.push((at, Input::Dropped(dropped)));
        let stall = Stall { lasted: Millis(3_000), unacknowledged: 40, retransmits: 4, heard: 0, dialogue: None };
        scene.emit(socket, SocketChange::Stalled(stall));
        let record = scene.only_failure(&[client, SERVER, PLAIN_SERVER]);
        assert_eq!(record.verdict.reason, Some(Reason::NetworkPolicyDenied), "{record:#?}");
        assert!(details(&record).contains("shop/deny"));
    }
}

#[test]
fn without_a_drop_only_cilium_is_taken_to_cut_an_open_connection() {
    for (has_cilium, is_denied) in [(true, true), (true, false), (false, true)] {
        let mut scene = Scene::new();
        let config = PluginConfig {
            key: key("kube-system/cilium-config"),
            conflicts: Vec::new(),
            enforcement: Enforcement::Usual,
        };
        scene.lab.cluster.facts.extend(has_cilium.then_some(Fact::CiliumConfig(config)));
        let socket = scene.plain_call(&payloads::OTHER, &payloads::OTHER).client;
        let policy = NetworkPolicy::new(key("shop/deny"), LabelSelector::default(), is_denied.then(Vec::new), None);
        let (at, delta) = (scene.lab.wire.now, Delta::Upsert(Box::new(Fact::NetworkPolicy(policy))));
        scene.changes.push((at, Input::Facts { at, delta }));
        scene.lab.wire.advance(4 * SECOND);
        let stall = Stall { lasted: Millis(3_000), unacknowledged: 40, retransmits: 4, heard: 0, dialogue: None };
        scene.emit(socket, SocketChange::Stalled(stall));
        let reason = if has_cilium && is_denied { Reason::NetworkPolicyDenied } else { Reason::PacketsLost };
        assert_eq!(scene.only_failure(&[PLAIN]).verdict.reason, Some(reason));
    }
}

#[test]
fn a_dropped_syn_blames_conntrack_only_while_its_table_is_full() {
    for (earlier, cause) in [(Duration::ZERO, Some(Cause::ConntrackFull)), (30 * SECOND, None)] {
        let mut scene = Scene::new();
        let at = scene.lab.wire.now;
        let (source, destination) = (endpoint("10.244.1.10:40000"), endpoint("10.244.1.31:8080"));
        let (reason, segment) = ("NETFILTER_DROP".into(), Segment::Syn { client_isn: 1 });
        let dropped = DroppedSegment { at, reason, source, destination, cookie: None, netns: NetNs(1), segment };
        let full = ConntrackFull { at: at.before(earlier), size: 4096 };
        scene.changes.extend([(at, Input::Dropped(dropped)), (full.at, Input::ConntrackFull(full))]);
        let records = scene.records(&[]);
        let flow = flows(&records)[0];
        assert_eq!((flow.verdict.reason, flow.verdict.cause()), (Some(Reason::Dropped), cause));
        assert!(cause.is_none() || details(flow).contains("4096"));
    }
}

#[test]
fn a_connect_that_timed_out_unseen_is_no_cut() {
    for is_forwarded in [false, true] {
        let mut scene = Scene::new();
        let (app, _) = scene.kept_alive_call();
        scene.answer(&app, &payloads::response(503, Some(is_forwarded), Some(ResponseBody::ConnectTimeout)), false);
        let record = scene.only_failure(&[CLIENT]);
        assert_eq!(candidates(&record), [Reason::TimedOut]);
        assert_eq!(record.failure.expect("a failure").response_flag, Some("UF"));
    }
}

#[test]
fn the_servers_node_gives_a_flow_the_class_that_its_candidates_share() {
    let mut scene = Scene::new();
    scene.kept_alive_call();
    let records = scene.records(&[SERVER]);
    let flow = flows(&records)[0];
    assert_eq!((flow.verdict.class, flow.verdict.reason), (Class::MeshRouted, None));
    assert_eq!(candidates(flow), [Reason::HostBalanced, Reason::ServiceVip]);
}
