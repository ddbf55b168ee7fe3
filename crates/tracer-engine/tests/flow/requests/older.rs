//! Connections that are older than the daemon.

use super::{CLIENT, PLAIN, SECOND, SERVER, Scene, UNANSWERED, VIP, candidates, count, details};
use crate::lab::{Cluster, Lab, endpoint, flows};
use crate::wire::{Connection, payloads};
use std::cell::Cell;
use tracer_engine::Input;
use tracer_engine::record::{Attribution, EvidenceKind, FlowRecord, Record};
use tracer_engine::socket::{
    Answer, AnswerError, ConnectError, Dialogue, Direction, FinSender, History, Payload, Protocol, ResponseBody,
    Socket, SocketChange,
};
use tracer_istio::gap::GapKind;
use tracer_istio::mesh::facts::{ContainerExit, Delta, Fact, MtlsMode, Node, PodLifecycle};
use tracer_istio::net::{CgroupId, Ktime};
use tracer_istio::verdict::{Basis, Class, Reason, Security};

const USED: History = History { client: Direction::Sent, protocol: None, has_sent: true, has_received: true };

/// Returns a scene in which the probes find the client's socket of an open connection.
fn find(mode: MtlsMode, client: &str, to: &str, history: History) -> (Scene, Connection) {
    let cluster = Cluster::new(&["istio-system", "shop"]).sidecar(CLIENT, "10.244.1.10").sidecar(SERVER, "10.244.1.20");
    let ports = [("http", 80, 8080), ("tcp", 50_051, 50_051)];
    let cluster = cluster.plain(PLAIN, "10.244.1.30").vip("shop/web", "10.96.0.5", &[("web-0", "10.244.1.20")], &ports);
    let cluster = cluster.headless("shop/peers", &[("web-0", "10.244.1.20")], &[("grpc", 9090, 9090)]);
    let mut scene = Scene { lab: Lab::new(cluster.mtls(mode)), changes: Vec::new() };
    let connection = scene.lab.connect(client, to);
    scene.lab.wire.events.clear();
    scene.lab.wire.advance(60 * SECOND);
    scene.emit(connection.client, SocketChange::Found(Some(history)));
    (scene, connection)
}

fn only_flow(scene: &Scene) -> FlowRecord {
    let records = scene.records(&[CLIENT, PLAIN, SERVER]);
    let [flow] = flows(&records)[..] else { panic!("{records:#?}") };
    flow.clone()
}

#[test]
fn a_used_connection_gets_the_class_of_its_route_and_shows_no_success() {
    for (mode, client, to, protocol, class) in [
        (MtlsMode::Strict, CLIENT, VIP, None, Class::MeshRouted),
        (MtlsMode::Strict, CLIENT, VIP, Some(Protocol::Http2), Class::MeshRouted),
        (MtlsMode::Permissive, CLIENT, VIP, Some(Protocol::Http2), Class::MeshRouted),
        (MtlsMode::Permissive, CLIENT, "10.244.1.20:7000", None, Class::Unmeshed),
        (MtlsMode::Strict, CLIENT, "10.96.0.5:50051", None, Class::OpaqueTcp),
        (MtlsMode::Strict, CLIENT, "10.244.1.20:9090", Some(Protocol::Http2), Reason::HostMatched.class()),
        (MtlsMode::Permissive, CLIENT, "10.244.1.20:9090", Some(Protocol::Http2), Class::Undetermined),
        (MtlsMode::Permissive, PLAIN, VIP, None, Class::Unmeshed),
        (MtlsMode::Strict, PLAIN, VIP, Some(Protocol::Tls), Reason::AppMtls.class()),
    ] {
        let flow = only_flow(&find(mode, client, to, History { protocol, ..USED }).0);
        assert_eq!((flow.verdict.class, flow.verdict.basis), (class, Basis::Predicted), "{flow:#?}");
        let is_no_success = flow.evidence.iter().any(|line| line.kind == EvidenceKind::NoSuccess);
        assert!(is_no_success || class == Class::Undetermined, "{flow:#?}");
    }
}

#[test]
fn an_unrecognized_connection_is_a_gap_only_on_an_http_port() {
    for (client, to, is_gap) in [
        (CLIENT, VIP, true),
        (PLAIN, "10.244.1.20:8080", true),
        (CLIENT, "10.244.1.20:9090", true),
        (CLIENT, "10.96.0.5:50051", false),
        (PLAIN, "10.244.1.20:80", false),
        (CLIENT, "203.0.113.9:80", false),
    ] {
        let (mut scene, connection) = find(MtlsMode::Permissive, client, to, USED);
        for _ in 0..2 {
            scene.lab.wire.advance(20 * SECOND);
            scene.emit(connection.client, SocketChange::Unrecognized { client: Direction::Sent });
        }
        let records = scene.records(&[CLIENT, PLAIN, SERVER]);
        let failures = records.iter().filter_map(|record| match record {
            Record::Failure(record) => Some((record.failure.as_ref()?.gap, count(record), record.verdict.class)),
            _ => None,
        });
        let failures: Vec<_> = failures.map(|(gap, count, class)| (gap, count, class == Class::Rejected)).collect();
        let expected = vec![(Some(GapKind::UnreadConnection), 0, false); if is_gap { 2 } else { 0 }];
        assert_eq!(failures, expected, "{client} -> {to}");
    }
}

#[test]
fn an_unrecognized_connection_requests_no_further_facts() {
    let count_requests = |to: &str, reports: u32| {
        let (mut scene, connection) = find(MtlsMode::Strict, PLAIN, to, USED);
        for _ in 0..reports {
            scene.lab.wire.advance(20 * SECOND);
            scene.emit(connection.client, SocketChange::Unrecognized { client: Direction::Sent });
        }
        // Without pod CIDRs, any private address can be a pod's.
        let (mut engine, requests) = (scene.lab.engine_on_demand(&[PLAIN]), Cell::new(0));
        let node = Node {
            name: "other".into(),
            addresses: [endpoint("10.99.0.2:1").ip].into_iter().collect(),
            pod_cidrs: [].into_iter().collect(),
            kubelet_minor: None,
            locality: None,
        };
        engine.handle(Input::Facts { at: Ktime(1), delta: Delta::Upsert(Box::new(Fact::Node(node))) }, &mut |_| {});
        scene.lab.answer_requests(&mut engine, &[PLAIN], |request, _| {
            requests.set(requests.get() + 1);
            scene.lab.cluster.answer(request)
        });
        requests.get() + engine.index().take_requests().len()
    };
    for to in ["10.99.0.7:5432", "10.99.0.2:5432"] {
        assert_eq!(count_requests(to, 100), count_requests(to, 0), "{to}");
    }
}

#[test]
fn one_kind_of_gap_does_not_hide_another() {
    let (mut scene, connection) = find(MtlsMode::Strict, CLIENT, VIP, USED);
    for change in [SocketChange::Unrecognized { client: Direction::Sent }, SocketChange::StatusUnknown] {
        scene.lab.wire.advance(3 * SECOND);
        scene.emit(connection.client, change);
    }
    let records = scene.records(&[CLIENT]);
    let gaps = records.iter().filter_map(|record| match record {
        Record::Failure(record) => record.failure.as_ref()?.gap,
        _ => None,
    });
    assert_eq!(gaps.collect::<Vec<_>>(), [GapKind::UnreadConnection, GapKind::GrpcStatus]);
}

#[test]
fn only_the_server_of_a_found_connection_is_requested_at_once() {
    for (client, to) in [(Direction::Sent, VIP), (Direction::Received, "10.244.1.20:40000")] {
        let (scene, _) = find(MtlsMode::Strict, PLAIN, to, History { client, ..USED });
        assert_eq!(scene.lab.first_requests(PLAIN).is_empty(), client == Direction::Received);
    }
}

#[test]
fn a_failure_waits_for_a_client_that_is_not_known() {
    let mut scene = Scene::new();
    let (_, local) = scene.kept_alive_call();
    scene.lab.wire.advance(3600 * SECOND);
    let failed = scene.lab.wire.now;
    scene.answer(&local, &payloads::direct_response(500), false);
    let mut engine = scene.lab.engine_on_demand(&[SERVER]);
    let answer = |request: &_, at| if at < failed { Vec::new() } else { scene.lab.cluster.answer(request) };
    let records = scene.lab.answer_requests(&mut engine, &[SERVER], answer);
    let failure = records.iter().find_map(|own| if let Record::Failure(failure) = own { Some(failure) } else { None });
    assert!(matches!(failure.unwrap().client.identity, Attribution::Pod(_)), "{failure:#?}");
}

/// Returns a scene in which `fail` ends a request to the server's pod, which was already being deleted at the start.
fn fail_at_terminating_pod(
    has_exited: bool,
    has_lost_istiod: bool,
    fail: impl Fn(&mut Scene, &Connection, &Connection),
) -> Scene {
    let mut scene = Scene::new();
    for fact in &mut scene.lab.cluster.facts {
        if let Fact::Pod(pod) = fact
            && pod.key.to_string() == SERVER
        {
            pod.lifecycle = Some(PodLifecycle { terminating: true, exits: Vec::new(), initializing: None }.into());
        }
    }
    let (app, local) = scene.kept_alive_call();
    if has_lost_istiod {
        refuse_connect_of_proxy(&mut scene, "10.96.0.9:15012");
    }
    fail(&mut scene, &app, &local);
    let exits = Vec::from_iter(has_exited.then(|| ContainerExit { container: "app".into(), ..Default::default() }));
    scene.change_pod(2 * SECOND, SERVER, PodLifecycle { terminating: true, exits, initializing: None });
    scene
}

fn refuse_connect_of_proxy(scene: &mut Scene, to: &str) {
    let proxy = scene.lab.proxy_process(CLIENT, 1);
    let upstream = scene.lab.wire.connect(proxy, endpoint(to));
    scene.lab.wire.fail(&upstream, ConnectError::Refused);
}

fn lose_request(scene: &mut Scene, app: &Connection, local: &Connection) {
    scene.lose_request_at_server(app, local, UNANSWERED);
}

#[test]
fn a_deletion_that_began_before_the_daemon_explains_the_end_of_a_connection() {
    for has_exited in [true, false] {
        let record = fail_at_terminating_pod(has_exited, false, lose_request).only_failure(&[SERVER]);
        assert_eq!(record.verdict.reason == Some(Reason::ServerTerminating), has_exited, "{record:#?}");
    }
}

#[test]
fn a_proxy_without_istiod_is_blamed_only_if_it_connects_to_a_pod_that_has_ended() {
    for (has_lost_istiod, refused_by, reason) in [
        (false, None, Reason::ServerTerminating),
        (true, None, Reason::ServerTerminating),
        (false, Some("10.244.1.20:8080"), Reason::ServerTerminating),
        (true, Some("10.244.1.20:8080"), Reason::StalePodIp),
        (true, Some("10.244.1.99:8080"), Reason::StalePodIp),
    ] {
        let fail = |scene: &mut Scene, app: &Connection, local: &Connection| {
            let Some(server) = refused_by else { return lose_request(scene, app, local) };
            refuse_connect_of_proxy(scene, server);
            let error = payloads::response(503, Some(false), Some(ResponseBody::UpstreamConnectionFailure));
            scene.answer(app, &error, false);
        };
        let record = fail_at_terminating_pod(true, has_lost_istiod, fail).only_failure(&[CLIENT]);
        assert_eq!(record.verdict.reason, Some(reason), "{record:#?}");
        assert_eq!(details(&record).contains("had not reached istiod"), has_lost_istiod, "{record:#?}");
    }
}

#[test]
fn a_failed_connect_beside_a_cut_connection_does_not_hide_the_deletion() {
    let fail = |scene: &mut Scene, app: &Connection, _: &Connection| {
        refuse_connect_of_proxy(scene, "10.244.1.99:8080");
        scene.end(app, FinSender::Peer, Dialogue { protocol: Protocol::Opaque, open_requests: 0, ..UNANSWERED });
    };
    let record = fail_at_terminating_pod(true, true, fail).only_failure(&[CLIENT]);
    assert_eq!(record.verdict.reason, Some(Reason::ServerTerminating), "{record:#?}");
}

#[test]
fn a_rejection_stays_a_candidate_unless_the_socket_rules_it_out() {
    let (silent, grpc) =
        (History { has_sent: false, has_received: false, ..USED }, History { protocol: Some(Protocol::Http2), ..USED });
    for (client, to, history) in [(CLIENT, VIP, silent), (CLIENT, "10.244.1.20:80", grpc), (PLAIN, VIP, USED)] {
        let flow = only_flow(&find(MtlsMode::Strict, client, to, history).0);
        assert_eq!(flow.verdict.class, Class::Undetermined, "{flow:#?}");
        assert!(candidates(&flow).contains(&Reason::PlaintextToStrict), "{flow:#?}");
    }
}

#[test]
fn the_host_of_the_next_request_explains_its_failure() {
    for pause in [0, 60] {
        let (mut scene, connection) = find(MtlsMode::Strict, CLIENT, VIP, USED);
        scene.lab.wire.advance(pause * SECOND);
        let (direction, payload) = (Direction::Sent, payloads::http("public.example"));
        scene.emit(connection.client, SocketChange::FirstBytes { direction, payload });
        scene.answer(
            &connection,
            &payloads::response(503, Some(false), Some(ResponseBody::UpstreamConnectError)),
            false,
        );
        let failure = scene.only_failure(&[CLIENT]);
        assert_eq!((failure.verdict.reason, count(&failure)), (Some(Reason::PlaintextToStrict), 1));
    }
}

#[test]
fn counts_what_a_sidecar_denies_to_an_outside_client() {
    let (mut scene, connection) = find(MtlsMode::Permissive, SERVER, VIP, USED);
    scene.lab.wire.events.clear();
    let socket =
        Socket { local: endpoint("10.244.1.20:15006"), remote: endpoint("203.0.113.9:40000"), ..connection.client };
    let history = History { client: Direction::Received, protocol: Some(Protocol::Http1), ..USED };
    scene.emit(socket, SocketChange::Found(Some(history)));
    scene.lab.wire.advance(60 * SECOND);
    let Payload::HttpResponse(head) = payloads::response(403, Some(false), Some(ResponseBody::AccessDenied)) else {
        panic!()
    };
    let error = Some(AnswerError::Response { head, grpc_status: None });
    let answer = Answer { direction: Direction::Sent, error, waited: None, open_requests: 1, is_first: false };
    scene.emit(socket, SocketChange::Answered(answer));
    assert_eq!(scene.only_failure(&[SERVER]).verdict.reason, Some(Reason::AuthorizationDenied));
}

#[test]
fn a_denied_channel_keeps_the_mutual_tls_of_its_service() {
    let (mut scene, channel) = find(MtlsMode::Strict, CLIENT, VIP, History { protocol: Some(Protocol::Http2), ..USED });
    scene.change(SECOND, super::streams::policy());
    scene.lab.wire.advance(2 * SECOND);
    scene.answer(&channel, &payloads::destination_proxy_response(403, ResponseBody::AccessDenied), false);
    let verdict = scene.only_failure(&[CLIENT]).verdict;
    assert_eq!((verdict.reason, verdict.security), (Some(Reason::AuthorizationDenied), Security::MutualTls));
}

#[test]
fn a_connect_of_an_older_sidecar_to_an_endpoint_is_no_flow() {
    for (to, is_same_container, is_flow) in [
        ("10.244.1.20:8080", true, false),
        ("203.0.113.9:80", true, false),
        ("10.244.1.20:8080", false, true),
        ("10.96.0.5:50051", true, true),
        ("203.0.113.9:15012", true, true),
    ] {
        let (mut scene, _) = find(MtlsMode::Strict, CLIENT, VIP, USED);
        let captured = scene.lab.connect_captured(CLIENT, VIP).server.unwrap();
        scene.lab.wire.events.truncate(1);
        scene.emit(captured, SocketChange::Found(Some(History { client: Direction::Received, ..USED })));
        scene.lab.wire.advance(60 * SECOND);
        let mut attempt = scene.lab.wire.connect(scene.lab.proxy_process(CLIENT, 1), endpoint(to));
        if !is_same_container {
            attempt.client.owner.cgroup = CgroupId(9999);
        }
        scene.lab.wire.fail(&attempt, ConnectError::Refused);
        let records = scene.records(&[CLIENT]);
        assert_eq!(flows(&records).len(), 1 + usize::from(is_flow), "{to}: {records:#?}");
    }
}
