//! Healthy calls that straddle the start or the end of the daemon.

use crate::lab::{Cluster, Lab, flows};
use crate::wire::{Sender, payloads};
use std::collections::BTreeSet;
use std::time::Duration;
use tracer_engine::record::{FlowRecord, Record};
use tracer_engine::socket::{SocketChange, SocketEvent};
use tracer_engine::{Engine, EngineConfig, Input};
use tracer_istio::mesh::facts::MtlsMode;
use tracer_istio::net::{Ktime, NetNs};
use tracer_istio::verdict::{Class, Reason};

const CLIENT: &str = "shop/cart-0";
const SERVER: &str = "shop/web-0";

fn strict_lab() -> Lab {
    let cluster = Cluster::new(&["istio-system", "shop"]).sidecar(CLIENT, "10.244.1.10").sidecar(SERVER, "10.244.1.20");
    let cluster = cluster.plain("shop/job-0", "10.244.1.30").mtls(MtlsMode::Strict);
    Lab::new(cluster.vip("shop/web", "10.96.0.5", &[("web-0", "10.244.1.20")], &[("http", 80, 8080)]))
}

/// Makes a call through both sidecars, whose client waits for `pause` before it sends its request.
fn call(pause: Duration) -> Lab {
    let mut lab = strict_lab();
    let request = payloads::http("web.shop.svc.cluster.local");
    let mut app = lab.connect_captured(CLIENT, "10.96.0.5:80");
    lab.wire.advance(pause);
    lab.wire.send(&mut app, Sender::Client, &request);
    let mut up = lab.connect_upstream(CLIENT, "10.244.1.20:8080", SERVER);
    lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls("web.shop.svc.cluster.local", 80));
    lab.wire.send(&mut up, Sender::Server, &payloads::SERVER_HELLO);
    let mut local = lab.connect_local(SERVER, 8080);
    lab.wire.send(&mut local, Sender::Client, &request);
    lab.wire.send(&mut local, Sender::Server, &payloads::direct_response(200));
    lab.wire.send(&mut app, Sender::Server, &payloads::app_response(200));
    for connection in [&local, &up, &app] {
        lab.wire.close(connection, Sender::Server);
    }
    lab
}

/// Returns the records of a daemon that sees only `events`. The sockets of `before` are older than the daemon.
fn watch(lab: &Lab, before: &[SocketEvent], events: &[SocketEvent], netns: Option<u32>) -> Vec<Record> {
    let attached = before.last().map_or(Ktime(1), |event| event.at);
    let (mut engine, mut records) =
        (Engine::new(EngineConfig { attached: Some(attached), ..EngineConfig::default() }), Vec::new());
    for delta in lab.cluster.deltas() {
        engine.handle(Input::Facts { at: Ktime(1), delta }, &mut |_| {});
    }
    let older: BTreeSet<_> = before.iter().map(|event| event.socket.cookie).collect();
    for event in events.iter().filter(|event| netns.is_none_or(|netns| event.socket.owner.netns == NetNs(netns))) {
        let mut event = event.clone();
        match &mut event.change {
            _ if !older.contains(&event.socket.cookie) => {}
            SocketChange::Closed(close) => close.opened = None,
            change => *change = SocketChange::Found(None),
        }
        engine.handle(Input::Socket(event), &mut |record| records.push(record));
    }
    engine.drain(&mut |record| records.push(record));
    records
}

#[test]
fn no_part_of_a_healthy_call_is_rejected() {
    let mut checked = 0;
    for lab in [0, 3].map(|seconds| call(Duration::from_secs(seconds))) {
        let events = &lab.wire.events;
        // The daemon starts at each event. Or it stops at each, after a start before, within or behind the first leg.
        let starts = (0..events.len()).map(|start| (start, events.len()));
        let ends = (0..3).flat_map(|start| (start..events.len()).map(move |end| (start, end)));
        for (start, end) in starts.chain(ends) {
            for netns in [None, Some(lab.netns(CLIENT)), Some(lab.netns(SERVER))] {
                for record in watch(&lab, &events[..start], &events[start..end], netns) {
                    let (Record::Flow(flow) | Record::Failure(flow)) = record else { continue };
                    assert_ne!(flow.verdict.class, Class::Rejected, "events {start}..{end} of {netns:?}: {flow:#?}");
                    checked += 1;
                }
            }
        }
    }
    assert!(checked > 100, "{checked}");
}

#[test]
fn a_rejection_stays_a_candidate_until_its_connection_ends() {
    let mut lab = strict_lab();
    let mut call = lab.connect("shop/job-0", "10.244.1.20:8080");
    lab.accept_at(&mut call, SERVER);
    lab.wire.send(&mut call, Sender::Client, &payloads::http("web"));
    let last = |lab: &Lab| FlowRecord::clone(flows(&watch(lab, &[], &lab.wire.events, None))[0]).verdict;
    let open = last(&lab);
    assert_eq!((open.class, open.candidates[0].reason), (Class::Undetermined, Reason::PlaintextToStrict));
    lab.wire.reset(&call, Sender::Server);
    assert_eq!(last(&lab).reason, Some(Reason::PlaintextToStrict));
}
