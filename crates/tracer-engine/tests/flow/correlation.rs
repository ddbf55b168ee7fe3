//! Tests how the engine matches the connections that a proxy accepts with those that the proxy opens. A flow may lack
//! one of its legs, but it must never have a leg of another flow.

use crate::lab::{Cluster, Lab, endpoint, flows, ip, run};
use crate::wire::{Connection, Sender, payloads};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;
use tracer_engine::record::{FlowRecord, LegKind, Record, Reporter};
use tracer_engine::socket::Payload;
use tracer_istio::mesh::facts::MtlsMode;
use tracer_istio::net::Endpoint;
use tracer_istio::verdict::Reason;

const FROM: &str = "search/es-0";
const AT: &str = "search/es-1";
const TO: &str = "10.244.1.21:9300";

fn mesh(mode: MtlsMode) -> Lab {
    Lab::new(
        Cluster::new(&["istio-system", "search"])
            .sidecar(FROM, "10.244.1.20")
            .sidecar(AT, "10.244.1.21")
            .headless("search/es", &[("es-0", "10.244.1.20"), ("es-1", "10.244.1.21")], &[("tcp-repl", 9400, 9400)])
            .mtls(mode),
    )
}

/// A map with one entry for each call. The key is the source address of the application's connection. The value is the
/// source address of the upstream connection, which the application's proxy opens to forward the call.
type UpstreamAddresses = BTreeMap<Endpoint, Endpoint>;

/// Generates the events of parallel calls. Four worker threads of the proxy forward the calls, not always in the order
/// of arrival. The kernel events do not show which call a thread forwards.
fn play_calls(lab: &mut Lab, calls: u32, spread: Duration) -> UpstreamAddresses {
    let mut upstream_addresses = UpstreamAddresses::new();
    let mut waiting: Vec<(u32, Connection)> = Vec::new();
    let forward_one =
        |lab: &mut Lab, waiting: &mut Vec<(u32, Connection)>, upstream_addresses: &mut UpstreamAddresses| {
            let pick = (waiting.len() * 7 + 3) % waiting.len();
            let (call, mut app) = waiting.remove(pick);
            let mut up = lab.connect_upstream_by(FROM, TO, AT, call % 4);
            upstream_addresses.insert(app.client.local, up.client.local);
            lab.relay(&mut [&mut app, &mut up], Sender::Client, &payloads::OTHER);
            let mut local = lab.connect_local(AT, 9300);
            lab.wire.send(&mut local, Sender::Client, &payloads::OTHER);
            lab.relay(&mut [&mut local, &mut up, &mut app], Sender::Server, &payloads::OTHER);
            for conn in [&app, &up, &local] {
                lab.wire.close(conn, Sender::Client);
            }
        };
    for call in 0..calls {
        waiting.push((call, lab.connect_captured(FROM, TO)));
        lab.wire.advance(spread);
        if call % 3 == 2 {
            forward_one(lab, &mut waiting, &mut upstream_addresses);
        }
    }
    while !waiting.is_empty() {
        forward_one(lab, &mut waiting, &mut upstream_addresses);
    }
    upstream_addresses
}

fn upstream_clients(flow: &FlowRecord) -> Vec<Endpoint> {
    flow.legs.iter().filter(|leg| leg.kind == LegKind::Upstream).map(|leg| leg.client).collect()
}

fn client_of(flow: &FlowRecord) -> Endpoint {
    Endpoint::new(flow.client.ip, flow.client.port)
}

/// Checks that no flow has the upstream leg of another call. Each flow must have its own upstream leg, unless
/// `legs_ambiguous` is set. Returns the number of flows without `legs_ambiguous`.
fn check_upstream_legs(records: &[Record], upstream_addresses: &UpstreamAddresses) -> usize {
    let flows = flows(records);
    assert_eq!(flows.len(), upstream_addresses.len(), "each call must be one flow");
    for flow in &flows {
        let own = upstream_addresses[&client_of(flow)];
        let joined = upstream_clients(flow);
        assert!(joined.iter().all(|leg| *leg == own), "a flow must not have another call's leg: {flow:#?}");
        assert!(flow.legs_ambiguous || !joined.is_empty(), "an unambiguous flow must have its leg: {flow:#?}");
        assert_eq!(flow.verdict.reason, Some(Reason::Passthrough));
        assert_eq!(flow.reporter, Reporter::Source);
    }
    flows.iter().filter(|flow| !flow.legs_ambiguous).count()
}

#[test]
fn never_mixes_the_legs_of_fifty_parallel_calls() {
    let mut lab = mesh(MtlsMode::Permissive);
    let upstream_addresses = play_calls(&mut lab, 50, Duration::from_micros(10));
    check_upstream_legs(&lab.records_of_all(), &upstream_addresses);
    check_upstream_legs(&lab.records_of(&[FROM]), &upstream_addresses);
}

#[test]
fn assigns_every_leg_of_sequential_calls() {
    let mut lab = mesh(MtlsMode::Permissive);
    let mut upstream_addresses = UpstreamAddresses::new();
    for _ in 0..50 {
        upstream_addresses.extend(play_calls(&mut lab, 1, Duration::from_millis(1)));
    }
    assert_eq!(check_upstream_legs(&lab.records_of_all(), &upstream_addresses), 50);
}

#[test]
fn joins_captured_legs_with_a_changed_source_port() {
    // The application connects to two destinations from the same source port. REDIRECT sends both connections to
    // 127.0.0.1:15001, where their addresses and ports would be identical. To keep them apart, REDIRECT changes the
    // source port of the second connection.
    let mut lab = mesh(MtlsMode::Strict);
    let app = lab.app_process(FROM);
    let one_port = Endpoint::new(app.ip, 43_000);
    let mut expected = BTreeSet::new();
    for (to, seen_as) in [("10.244.1.21:9300", 43_000), ("10.244.1.21:9600", 2_714)] {
        let mut conn = lab.wire.connect_from(app, one_port, endpoint(to));
        let proxy = lab.proxy_process(FROM, 0);
        let capture = Endpoint::new(IpAddr::from([127, 0, 0, 1]), 15001);
        lab.wire.accept(&mut conn, proxy, capture, Endpoint::new(app.ip, seen_as));
        let mut up = lab.connect_upstream(FROM, to, AT);
        lab.relay(&mut [&mut conn, &mut up], Sender::Client, &payloads::OTHER);
        lab.wire.reset(&up, Sender::Server);
        lab.wire.reset(&conn, Sender::Server);
        expected.insert((endpoint(to), seen_as));
    }
    let records = lab.records_of(&[FROM]);
    let captures = flows(&records).into_iter().flat_map(|flow| {
        let destination = Endpoint::new(flow.server.ip, flow.server.port);
        let captures = flow.legs.iter().filter(|leg| leg.kind == LegKind::Capture);
        captures.map(move |leg| (destination, leg.client.port))
    });
    assert_eq!(captures.collect::<BTreeSet<_>>(), expected);
}

#[test]
fn joins_sockets_with_unknown_sequence_numbers_by_address() {
    let mut lab = mesh(MtlsMode::Strict);
    let app = lab.app_process(FROM);
    let mut conn = lab.wire.connect(app, endpoint(TO));
    conn.handshake = None;
    let (proxy, from) = (lab.proxy_process(FROM, 0), conn.client.local);
    lab.wire.accept(&mut conn, proxy, Endpoint::new(IpAddr::from([127, 0, 0, 1]), 15001), from);
    lab.wire.send(&mut conn, Sender::Client, &payloads::OTHER);
    lab.wire.reset(&conn, Sender::Server);
    let records = lab.records_of(&[FROM]);
    let flows = flows(&records);
    assert_eq!(flows.len(), 1);
    assert!(flows[0].legs.iter().any(|leg| leg.kind == LegKind::Capture), "{:#?}", flows[0]);
}

#[test]
fn separates_a_leg_from_its_parent_if_its_sni_names_another_service() {
    let mut lab = mesh(MtlsMode::Strict);
    let mut app = lab.connect_captured(FROM, "10.244.1.21:9400");
    let mut up = lab.connect_upstream(FROM, "10.244.1.21:9400", AT);
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls("other.search.svc.cluster.local", 9400));
    lab.wire.reset(&up, Sender::Server);
    lab.wire.reset(&app, Sender::Server);
    let records = lab.records_of(&[FROM]);
    let flows = flows(&records);
    assert_eq!(flows.len(), 1, "{flows:#?}");
    assert!(flows[0].legs_ambiguous && upstream_clients(flows[0]).is_empty(), "{:#?}", flows[0]);
}

#[test]
fn assigns_no_leg_to_a_silent_client_on_a_port_with_protocol_detection() {
    let mut lab = Lab::new(
        Cluster::new(&["istio-system", "search"])
            .sidecar(FROM, "10.244.1.20")
            .sidecar(AT, "10.244.1.21")
            .headless("search/es", &[("es-0", "10.244.1.20"), ("es-1", "10.244.1.21")], &[("metrics", 9300, 9300)])
            .mtls(MtlsMode::Strict),
    );
    let silent = lab.connect_captured(FROM, TO);
    let mut app = lab.connect_captured(FROM, TO);
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    let mut up = lab.connect_upstream(FROM, TO, AT);
    lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls("es.search.svc.cluster.local", 9300));
    lab.wire.send(&mut app, Sender::Server, &payloads::OTHER);
    lab.wire.advance(Duration::from_secs(6));
    for conn in [&app, &up, &silent] {
        lab.wire.close(conn, Sender::Client);
    }
    let records = run(&lab.cluster, lab.wire.events.clone());
    let reported: BTreeMap<_, _> = flows(&records).into_iter().map(|flow| (client_of(flow), flow)).collect();
    assert_eq!(upstream_clients(reported[&app.client.local]), [up.client.local]);
    assert!(!reported[&app.client.local].legs_ambiguous);
    assert_eq!(upstream_clients(reported[&silent.client.local]), []);
    assert_eq!(reported[&silent.client.local].verdict.reason, Some(Reason::NoPayload));
}

/// The application opens two connections from the same port, to different destinations. So the client's address and
/// port identify neither of them (`docs/kernel.md#trap-14`).
#[test]
fn trap_14_separates_connections_from_one_client_port() {
    let mut lab = Lab::new(
        Cluster::new(&["istio-system", "search"])
            .sidecar(FROM, "10.244.1.20")
            .sidecar(AT, "10.244.1.21")
            .sidecar("search/es-2", "10.244.1.22")
            .headless("search/es", &[("es-1", "10.244.1.21"), ("es-2", "10.244.1.22")], &[("tcp-repl", 9400, 9400)])
            .mtls(MtlsMode::Strict),
    );
    let (app, from) = (lab.app_process(FROM), Endpoint::new(lab.app_process(FROM).ip, 40_000));
    let mut legs = ["10.244.1.21:9400", "10.244.1.22:9400"].map(|to| lab.wire.connect_from(app, from, endpoint(to)));
    for (leg, seen_as) in legs.iter_mut().zip([40_000, 40_001]) {
        let proxy = lab.proxy_process(FROM, 0);
        let capture = Endpoint::new(std::net::Ipv4Addr::LOCALHOST.into(), 15001);
        lab.wire.accept(leg, proxy, capture, Endpoint::new(from.ip, seen_as));
    }
    for (leg, (to, at)) in legs.iter_mut().zip([("10.244.1.21:9400", AT), ("10.244.1.22:9400", "search/es-2")]) {
        let mut up = lab.connect_upstream(FROM, to, at);
        lab.wire.send(leg, Sender::Client, &payloads::OTHER);
        lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls("es.search.svc.cluster.local", 9400));
        lab.wire.send(leg, Sender::Server, &payloads::OTHER);
    }
    let records = lab.records_of(&[FROM]);
    let reported: Vec<_> = flows(&records).into_iter().map(|flow| (flow.server.ip, flow.verdict.reason)).collect();
    let through = Some(Reason::HeadlessTcp);
    assert_eq!(reported, [(ip("10.244.1.21"), through), (ip("10.244.1.22"), through)]);
}

#[test]
fn does_not_count_an_early_http2_settings_frame_as_an_answer() {
    let mut lab = mesh(MtlsMode::Strict);
    let mut app = lab.connect_captured(FROM, TO);
    lab.wire.send(&mut app, Sender::Client, &payloads::http2(TO));
    lab.wire.send(&mut app, Sender::Server, &Payload::Http2Response { status: None });
    let up = lab.connect_upstream(FROM, TO, AT);
    lab.wire.reset(&up, Sender::Server);
    lab.wire.close(&app, Sender::Client);
    let records = lab.records_of_all();
    let [flow] = flows(&records)[..] else { panic!("not one flow: {records:#?}") };
    assert!(flow.legs.iter().any(|leg| leg.kind == LegKind::Upstream), "{flow:#?}");
}

/// The destination's application does not listen, so a request fails, and the source's proxy retries it. For each
/// attempt, the destination's proxy tries to connect to the application. Between the two attempts, an unrelated
/// plaintext connection arrives, which STRICT rejects. Right after that, the destination's proxy connects to the
/// application for the second time. The engine must not add this leg to the flow of the plaintext connection.
#[test]
fn assigns_no_leg_to_rejected_plaintext() {
    let endpoints = [("es-0", "10.244.1.20"), ("es-1", "10.244.1.21")];
    let mut lab = Lab::new(
        Cluster::new(&["istio-system", "search"])
            .sidecar(FROM, "10.244.1.20")
            .sidecar(AT, "10.244.1.21")
            .headless("search/es", &endpoints, &[("http-api", 9200, 9200)])
            .mtls(MtlsMode::Strict),
    );
    let mut refused = lab.connect_upstream(FROM, "10.244.1.21:9200", AT);
    lab.wire.send(&mut refused, Sender::Client, &payloads::mesh_tls("es.search.svc.cluster.local", 9200));
    lab.wire.send(&mut refused, Sender::Server, &payloads::SERVER_HELLO);
    lab.refuse_local(AT, 9200);
    lab.wire.advance(Duration::from_millis(60));
    let mut plaintext = lab.connect_upstream(FROM, "10.244.1.21:9201", AT);
    lab.wire.send(&mut plaintext, Sender::Client, &payloads::http("es.search:9200"));
    lab.refuse_local(AT, 9200);
    lab.wire.reset(&plaintext, Sender::Server);
    let records = lab.records_of(&[AT]);
    let reasons: Vec<_> = flows(&records).into_iter().map(|flow| flow.verdict.reason).collect();
    assert_eq!(reasons, [Some(Reason::AppNotListening), Some(Reason::PlaintextToStrict)], "{records:#?}");
}

/// The destination's node cannot see which of two connections the application has refused.
#[test]
fn a_refusal_with_two_possible_parents_is_a_candidate_of_both() {
    let mut lab = mesh(MtlsMode::Strict);
    for worker in 0..2 {
        let mut up = lab.connect_upstream_by(FROM, "10.244.1.21:9400", AT, worker);
        lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls("es.search.svc.cluster.local", 9400));
        lab.wire.send(&mut up, Sender::Server, &payloads::SERVER_HELLO);
    }
    lab.refuse_local(AT, 9400);
    let records = lab.records_of(&[AT]);
    let may_be_refused =
        |flow: &&FlowRecord| flow.verdict.candidates.iter().any(|open| open.reason == Reason::AppNotListening);
    assert_eq!(flows(&records).iter().map(may_be_refused).collect::<Vec<_>>(), [true, true], "{records:#?}");
}
