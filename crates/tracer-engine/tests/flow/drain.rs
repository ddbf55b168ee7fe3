//! Flows that still lack their record when the inputs end, as at the end of a tape. They must get the verdict that they
//! would have got a moment later.

use crate::lab::{Cluster, Lab, flows};
use crate::wire::{Sender, payloads};
use std::time::Duration;
use tracer_engine::record::FlowRecord;
use tracer_engine::socket::{ConnectError, ConntrackFull, DroppedSegment, Segment, SocketEvent};
use tracer_engine::{Engine, EngineConfig, Input};
use tracer_istio::mesh::facts::{Delta, Fact, MtlsMode};
use tracer_istio::net::{Ktime, NetNs};
use tracer_istio::verdict::{Cause, Class, Reason};

const CLIENT: &str = "shop/cart-0";
const PLAIN: &str = "shop/plain-0";
const SERVER: &str = "data/db-0";
const VIP: &str = "10.96.0.5:80";

fn cluster(endpoint: (&str, &str), port_name: &'static str) -> Cluster {
    Cluster::new(&["istio-system", "shop", "data"])
        .sidecar(CLIENT, "10.244.1.10")
        .plain(PLAIN, "10.244.1.11")
        .sidecar(SERVER, "10.244.1.20")
        .sidecar("data/db-1", "10.244.1.21")
        .vip("data/db", "10.96.0.5", &[endpoint], &[(port_name, 80, 3306)])
}

fn lab(port_name: &'static str, mode: MtlsMode) -> Lab {
    let mut lab = Lab::new(cluster(("db-0", "10.244.1.20"), port_name).mtls(mode));
    lab.wire.advance(Duration::from_mins(2));
    lab
}

fn engine_with_all_facts(lab: &Lab) -> Engine {
    let mut engine = Engine::new(EngineConfig::default());
    for delta in lab.cluster.deltas() {
        engine.handle(Input::Facts { at: Ktime(1), delta }, &mut |_| {});
    }
    engine
}

fn upsert(lab: &Lab, fact: Fact) -> Input {
    Input::Facts { at: lab.wire.now, delta: Delta::Upsert(Box::new(fact)) }
}

/// Returns the record that `drain` emits after these inputs and the events of `pod`. Checks that an engine that keeps
/// running reaches the same verdict.
fn drained(lab: &Lab, pod: &str, new_engine: fn(&Lab) -> Engine, inputs: &[Input]) -> FlowRecord {
    let feed = || {
        let mut engine = new_engine(lab);
        let events = lab.wire.events.iter().filter(|event| event.socket.owner.netns == NetNs(lab.netns(pod)));
        let mut inputs: Vec<_> = inputs.iter().cloned().chain(events.cloned().map(Input::Socket)).collect();
        inputs.sort_by_key(|input| match input {
            Input::Socket(SocketEvent { at, .. }) | Input::Facts { at, .. } => *at,
            _ => Ktime(0),
        });
        for input in inputs {
            engine.handle(input, &mut |_| {});
        }
        engine
    };
    let (mut at_end, mut later, mut running) = (Vec::new(), Vec::new(), feed());
    feed().drain(&mut |record| at_end.push(record));
    while let Some(due) = running.next_tick() {
        running.handle(Input::Tick(due), &mut |record| later.push(record));
    }
    let ([last], [usual]) = (&flows(&at_end)[..], &flows(&later)[..]) else { panic!("{at_end:#?} and {later:#?}") };
    assert_eq!((&last.verdict, last.revises), (&usual.verdict, usual.revises));
    (*last).clone()
}

#[test]
fn tries_the_former_endpoints() {
    let mut lab = lab("tcp", MtlsMode::Strict);
    let mut app = lab.connect_captured(CLIENT, VIP);
    let mut up = lab.connect_upstream(CLIENT, "10.244.1.20:3306", SERVER);
    lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls("db.data.svc.cluster.local", 80));
    lab.wire.send(&mut app, Sender::Server, &payloads::OTHER);
    lab.wire.close(&app, Sender::Client);
    let mut facts = cluster(("db-1", "10.244.1.21"), "tcp").facts.into_iter();
    let rollout = upsert(&lab, facts.find(|fact| matches!(fact, Fact::EndpointSlice(_))).expect("a slice"));
    assert_eq!(drained(&lab, CLIENT, engine_with_all_facts, &[rollout]).verdict.reason, Some(Reason::ServiceVipTcp));
}

#[test]
fn tries_the_previous_configuration() {
    let mut lab = lab("tcp", MtlsMode::Permissive);
    let strict = upsert(&lab, Cluster::new(&[]).mtls(MtlsMode::Strict).facts.pop().expect("a policy"));
    let mut app = lab.connect(PLAIN, "10.244.1.20:3306");
    lab.accept_at(&mut app, SERVER);
    lab.wire.send(&mut app, Sender::Client, &payloads::http("db"));
    lab.wire.send(&mut app, Sender::Server, &payloads::direct_response(200));
    lab.wire.close(&app, Sender::Client);
    let verdict = drained(&lab, PLAIN, engine_with_all_facts, &[strict]).verdict;
    assert_eq!((verdict.reason, verdict.cause()), (Some(Reason::SourceUncaptured), Some(Cause::ConfigurationTooNew)));
}

/// The engine has requested the server's pod, and has no answer yet.
#[test]
fn reports_missing_facts() {
    let mut lab = lab("tcp", MtlsMode::Strict);
    let mut call = lab.connect(PLAIN, "10.244.1.20:3306");
    lab.accept_at(&mut call, SERVER);
    lab.wire.send(&mut call, Sender::Client, &payloads::http("db"));
    lab.wire.reset(&call, Sender::Server);
    let verdict = drained(&lab, PLAIN, |lab| lab.engine_on_demand(&[PLAIN]), &[]).verdict;
    assert_eq!((verdict.class, verdict.reason), (Class::Undetermined, Some(Reason::FactsMissing)));
}

#[test]
fn blames_a_full_conntrack_table() {
    let mut lab = lab("tcp", MtlsMode::Strict);
    let call = lab.connect(PLAIN, "10.244.1.20:3306");
    let (at, source, destination) = (lab.wire.now, call.client.local, call.client.remote);
    let (reason, netns) = ("NETFILTER_DROP".into(), NetNs(1));
    let segment = Segment::Syn { client_isn: call.handshake.expect("an ISN").client_isn };
    let dropped = DroppedSegment { at, reason, source, destination, cookie: None, netns, segment };
    lab.wire.advance(Duration::from_secs(1));
    lab.wire.fail(&call, ConnectError::Abandoned);
    let inputs = [Input::Dropped(dropped), Input::ConntrackFull(ConntrackFull { at, size: 4096 })];
    let verdict = drained(&lab, PLAIN, engine_with_all_facts, &inputs).verdict;
    assert_eq!((verdict.reason, verdict.cause()), (Some(Reason::Dropped), Some(Cause::ConntrackFull)));
}

#[test]
fn revises_a_stall_after_which_bytes_flowed() {
    let mut lab = lab("db", MtlsMode::Strict);
    let mut app = lab.connect_captured(CLIENT, VIP);
    lab.wire.advance(Duration::from_secs(6));
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    let mut up = lab.connect_upstream(CLIENT, "10.244.1.20:3306", SERVER);
    lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls("db.data.svc.cluster.local", 80));
    lab.wire.send(&mut app, Sender::Server, &payloads::OTHER);
    let flow = drained(&lab, CLIENT, engine_with_all_facts, &[]);
    assert_eq!(flow.verdict.reason, Some(Reason::ServiceVipTcp));
    assert_eq!(flow.revises, Some((Class::Rejected, Some(Reason::ServerFirstStall))));
}
