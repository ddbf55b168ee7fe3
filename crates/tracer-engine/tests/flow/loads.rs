//! The loads of an incident, each with any number of flows that are open at once. The tests count the work for them, and
//! the benchmark `scaling` measures its time.

use crate::lab::{Cluster, Lab, endpoint};
use crate::wire::{Connection, Sender, payloads};
use std::net::Ipv4Addr;
use std::time::Duration;
use tracer_engine::Input;
use tracer_engine::socket::{
    Answer, AnswerError, ConnectError, Direction, DroppedSegment, Millis, Payload, Segment, SocketChange, SocketEvent,
    Stall,
};
use tracer_istio::mesh::facts::MtlsMode;
use tracer_istio::net::{Endpoint, Ktime};

pub(crate) const CLIENT: &str = "shop/client-0";
pub(crate) const SERVER: &str = "shop/web-0";
pub(crate) const PLAIN: &str = "shop/plain-0";
const HOST: &str = "web.shop.svc.cluster.local";
pub(crate) const HTTP: u16 = 8080;
pub(crate) const TCP: u16 = 9000;
/// A port on which the proxy waits for the client's first bytes.
pub(crate) const SNIFFED: u16 = 9300;

/// A name, and a function that plays so many flows. It returns the drops; the other events are on the lab's wire.
pub(crate) type Load = (&'static str, fn(&mut Lab, usize) -> Vec<DroppedSegment>);

pub(crate) const LOADS: [Load; 11] = [
    ("HTTP through sidecars", |lab, flows| play_burst(lab, flows, HTTP, |_| payloads::http(HOST))),
    ("TCP through sidecars", |lab, flows| play_burst(lab, flows, TCP, |_| payloads::OTHER)),
    ("a Host for each call", |lab, flows| play_burst(lab, flows, HTTP, |n| payloads::http(&format!("{n}.example")))),
    ("an address for each call", play_scan),
    ("calls beside silent connections", play_beside_silence),
    ("connections of a proxy without a parent", play_orphans),
    ("refusals behind a sidecar", play_local_refusals),
    ("dropped SYNs of this node", play_dropped_connects),
    ("dropped SYNs of other nodes", play_unmatched_syns),
    ("error answers", |lab, flows| play_failures(lab, flows, error_answer)),
    ("stalled connections", |lab, flows| play_failures(lab, flows, stall)),
];

pub(crate) fn lab() -> Lab {
    let ports = [("http", HTTP, HTTP), ("tcp", TCP, TCP), ("any", SNIFFED, SNIFFED)];
    let cluster = Cluster::new(&["istio-system", "shop"])
        .sidecar(CLIENT, "10.244.1.20")
        .sidecar(SERVER, "10.244.1.21")
        .plain(PLAIN, "10.244.1.22")
        .vip("shop/web", "10.96.0.10", &[("web-0", "10.244.1.21")], &ports);
    Lab::new(cluster.mtls(MtlsMode::Strict))
}

/// Returns the inputs of a load. They all arrive within one second, so more flows mean more flows at once.
pub(crate) fn list_inputs((_, play): Load, flows: usize) -> (Cluster, Vec<Input>) {
    let mut lab = lab();
    let begin = lab.wire.now.0;
    let mut drops = play(&mut lab, flows);
    let length = u128::from(lab.wire.now.0 - begin);
    let squeeze = |at: &mut Ktime| at.0 = begin + (u128::from(at.0 - begin) * 1_000_000_000 / length) as u64;
    for SocketEvent { at, change, .. } in &mut lab.wire.events {
        squeeze(at);
        match change {
            SocketChange::Connected { since, .. } | SocketChange::ConnectFailed { since, .. } => squeeze(since),
            SocketChange::Closed(close) => close.opened.iter_mut().for_each(squeeze),
            _ => {}
        }
    }
    for dropped in &mut drops {
        squeeze(&mut dropped.at);
    }
    let sockets = lab.wire.events.into_iter().map(|event| (event.at, Input::Socket(event)));
    let mut inputs: Vec<_> = sockets.chain(drops.into_iter().map(|one| (one.at, Input::Dropped(one)))).collect();
    inputs.sort_by_key(|(at, _)| *at);
    (lab.cluster, inputs.into_iter().map(|(_, input)| input).collect())
}

pub(crate) fn call_service(lab: &mut Lab, port: u16, request: Option<&Payload>) -> Connection {
    let mut app = lab.connect_captured(CLIENT, &format!("10.96.0.10:{port}"));
    if let Some(request) = request {
        lab.wire.send(&mut app, Sender::Client, request);
    }
    app
}

pub(crate) fn forward(lab: &mut Lab, port: u16) -> Connection {
    let mut up = lab.connect_upstream(CLIENT, &format!("10.244.1.21:{port}"), SERVER);
    lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls(HOST, port));
    lab.wire.send(&mut up, Sender::Server, &payloads::SERVER_HELLO);
    up
}

fn close_all<'a>(lab: &mut Lab, connections: impl IntoIterator<Item = &'a Connection>) -> Vec<DroppedSegment> {
    connections.into_iter().for_each(|connection| lab.wire.close(connection, Sender::Client));
    Vec::new()
}

/// All calls take each step before any takes the next.
fn play_burst(lab: &mut Lab, flows: usize, port: u16, request: fn(usize) -> Payload) -> Vec<DroppedSegment> {
    let answer = if port == HTTP { payloads::app_response(200) } else { payloads::OTHER };
    let mut apps: Vec<_> = (0..flows).map(|number| call_service(lab, port, Some(&request(number)))).collect();
    let ups: Vec<_> = (0..flows).map(|_| forward(lab, port)).collect();
    let mut locals: Vec<_> = (0..flows).map(|_| lab.connect_local(SERVER, port)).collect();
    for (number, (app, local)) in apps.iter_mut().zip(&mut locals).enumerate() {
        lab.wire.send(local, Sender::Client, &request(number));
        lab.relay(&mut [local, app], Sender::Server, &answer);
    }
    close_all(lab, apps.iter().chain(&ups).chain(&locals))
}

pub(crate) fn play_scan(lab: &mut Lab, flows: usize) -> Vec<DroppedSegment> {
    let address = |number: usize| format!("{}:443", Ipv4Addr::from(0xc612_0000 + number as u32));
    let mut all: Vec<_> = (0..flows).map(|number| lab.connect_captured(CLIENT, &address(number))).collect();
    for number in 0..flows {
        let mut up = lab.wire.connect(lab.proxy_process(CLIENT, 0), endpoint(&address(number)));
        lab.wire.establish(&mut up);
        all.push(up);
    }
    close_all(lab, &all)
}

pub(crate) fn play_beside_silence(lab: &mut Lab, flows: usize) -> Vec<DroppedSegment> {
    for _ in 0..flows / 2 {
        call_service(lab, SNIFFED, None);
    }
    for _ in 0..flows / 2 {
        let (mut app, up) = (call_service(lab, TCP, Some(&payloads::OTHER)), forward(lab, TCP));
        let mut local = lab.connect_local(SERVER, TCP);
        lab.relay(&mut [&mut local, &mut app], Sender::Server, &payloads::OTHER);
        close_all(lab, [&app, &up, &local]);
    }
    Vec::new()
}

fn play_orphans(lab: &mut Lab, flows: usize) -> Vec<DroppedSegment> {
    let apps: Vec<_> = (0..flows).map(|_| call_service(lab, SNIFFED, None)).collect();
    let ups: Vec<_> = (0..flows).map(|_| forward(lab, TCP)).collect();
    close_all(lab, apps.iter().chain(&ups))
}

fn play_local_refusals(lab: &mut Lab, flows: usize) -> Vec<DroppedSegment> {
    let apps: Vec<_> = (0..flows).map(|_| call_service(lab, TCP, Some(&payloads::OTHER))).collect();
    let ups: Vec<_> = (0..flows).map(|_| forward(lab, TCP)).collect();
    (0..flows).for_each(|_| lab.refuse_local(SERVER, TCP));
    ups.iter().chain(&apps).for_each(|connection| lab.wire.close(connection, Sender::Server));
    Vec::new()
}

pub(crate) fn drop_syn(lab: &Lab, connection: &Connection) -> DroppedSegment {
    let client_isn = connection.handshake.map_or(0, |handshake| handshake.client_isn);
    DroppedSegment {
        at: lab.wire.now,
        reason: "NETFILTER_DROP".into(),
        source: connection.client.local,
        destination: connection.client.remote,
        cookie: None,
        netns: connection.client.owner.netns,
        segment: Segment::Syn { client_isn },
    }
}

fn play_dropped_connects(lab: &mut Lab, flows: usize) -> Vec<DroppedSegment> {
    let connect = |_| {
        let connection = lab.connect(PLAIN, "10.244.1.21:9000");
        let dropped = drop_syn(lab, &connection);
        lab.wire.fail(&connection, ConnectError::Abandoned);
        dropped
    };
    (0..flows).map(connect).collect()
}

/// Every other SYN comes from a pod with a proxy on this node, so the SYNs have two different deadlines.
fn play_unmatched_syns(lab: &mut Lab, flows: usize) -> Vec<DroppedSegment> {
    call_service(lab, TCP, None);
    let connect = |number: usize| {
        let connection = lab.connect(CLIENT, "10.244.1.22:80");
        let dropped = drop_syn(lab, &connection);
        let other = Endpoint::new([192, 0, 2, 1].into(), dropped.source.port);
        DroppedSegment { source: if number.is_multiple_of(2) { other } else { dropped.source }, ..dropped }
    };
    (0..flows).map(connect).collect()
}

pub(crate) fn error_answer() -> SocketChange {
    let Payload::HttpResponse(head) = payloads::direct_response(503) else { unreachable!("a response") };
    let error = Some(AnswerError::Response { head, grpc_status: None });
    SocketChange::Answered(Answer {
        direction: Direction::Received,
        error,
        waited: None,
        open_requests: 1,
        is_first: false,
    })
}

fn stall() -> SocketChange {
    SocketChange::Stalled(Stall { lasted: Millis(0), unacknowledged: 100, retransmits: 3, heard: 0, dialogue: None })
}

/// Opens a connection from the pod without a sidecar to a server outside the cluster, with one answered request.
pub(crate) fn open_direct(lab: &mut Lab, from: &str, port: u16) -> Connection {
    let mut connection = lab.connect(from, &format!("192.0.2.7:{port}"));
    lab.wire.establish(&mut connection);
    lab.wire.send(&mut connection, Sender::Client, &payloads::http("example.com"));
    lab.wire.send(&mut connection, Sender::Server, &payloads::direct_response(200));
    connection
}

fn play_failures(lab: &mut Lab, flows: usize, change: fn() -> SocketChange) -> Vec<DroppedSegment> {
    let all: Vec<_> = (0..flows).map(|number| open_direct(lab, PLAIN, 80 + number as u16 % 16)).collect();
    for connection in &all {
        lab.wire.advance(Duration::from_micros(40));
        lab.wire.events.push(SocketEvent { at: lab.wire.now, socket: connection.client, change: change() });
    }
    close_all(lab, &all)
}
