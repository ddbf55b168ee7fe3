//! Connects that a load balancer in the socket layer translates or refuses.

use crate::lab::{Cluster, Lab, endpoint, flows, ip, key};
use crate::wire::{Sender, payloads};
use std::time::Duration;
use tracer_engine::explain::explain_flow;
use tracer_engine::record::{EvidenceKind, FlowRecord, Record};
use tracer_engine::socket::{CgroupOwner, DialEvent, Millis, Payload, SocketChange, SocketEvent, SocketOwner, Stall};
use tracer_engine::{Engine, EngineConfig, Input};
use tracer_istio::mesh::facts::{Delta, Enforcement, Fact, MtlsMode, PluginConfig, PluginConflict, PluginSetting};
use tracer_istio::net::{CgroupId, Cookie, Ktime};
use tracer_istio::verdict::{Cause, Reason};

const CART: &str = "shop/cart-0";
const WEB: &str = "shop/web-0";
const SERVICE: &str = "10.96.0.8:80";
const EMPTY: &str = "10.96.0.9:80";
const BACKEND: &str = "10.244.1.41:8080";
const START: Ktime = Ktime(100_000_000_000);

fn lab() -> Lab {
    let cluster = Cluster::new(&["istio-system", "shop"])
        .sidecar(CART, "10.244.1.40")
        .sidecar(WEB, "10.244.1.41")
        .vip("shop/web", "10.96.0.8", &[("web-0", "10.244.1.41")], &[("tcp", 80, 8080)])
        .vip("shop/empty", "10.96.0.9", &[], &[("tcp", 80, 8080)])
        .vip("shop/vm", "10.96.0.10", &[], &[("tcp", 80, 8080)])
        .external_workload("shop/vm", "198.51.100.9");
    Lab::new(cluster.mtls(MtlsMode::Permissive))
}

fn lab_with_setting() -> Lab {
    let mut lab = lab();
    let conflicts =
        vec![PluginSetting { conflict: PluginConflict::SocketBalancing, found: "on".into(), repair: "off" }];
    let config = PluginConfig { key: key("kube-system/cilium-config"), conflicts, enforcement: Enforcement::Usual };
    lab.cluster.facts.push(Fact::CiliumConfig(config));
    lab
}

fn facts(deltas: Vec<Delta>) -> impl Iterator<Item = Input> {
    deltas.into_iter().map(|delta| Input::Facts { at: Ktime(1), delta })
}

fn play(engine: &mut Engine, inputs: impl IntoIterator<Item = Input>) -> Vec<Record> {
    let mut records = Vec::new();
    inputs.into_iter().for_each(|input| engine.handle(input, &mut |record| records.push(record)));
    records
}

fn finish(engine: &mut Engine, inputs: impl IntoIterator<Item = Input>) -> Vec<FlowRecord> {
    let mut records = play(engine, inputs);
    while let Some(due) = engine.next_tick() {
        records.extend(play(engine, [Input::Tick(due)]));
    }
    flows(&records).into_iter().cloned().collect()
}

/// Returns the record of a call whose socket has the backend's address. `dialled` is what the kernel showed.
fn call_backend(mut lab: Lab, dialled: Option<&str>, payload: &Payload) -> FlowRecord {
    let mut app = lab.connect_captured(CART, BACKEND);
    lab.relay(&mut [&mut app], Sender::Client, payload);
    let mut upstream = lab.connect_upstream(CART, BACKEND, WEB);
    lab.relay(&mut [&mut upstream], Sender::Client, payload);
    let (cookie, owner, replacement) = (app.client.cookie, app.client.owner, Some(endpoint(BACKEND)));
    let translated = dialled.filter(|to| *to != BACKEND).map(endpoint);
    let dial = translated.map(|dialled| Input::Dial(DialEvent { at: Ktime(2), cookie, owner, dialled, replacement }));
    lab.wire.events.retain(|event| event.socket.owner.netns == owner.netns);
    for event in &mut lab.wire.events {
        event.socket.owner.is_as_dialled = dialled == Some(BACKEND);
    }
    let mut engine = Engine::new(EngineConfig::default());
    let inputs = facts(lab.cluster.deltas()).chain(dial).chain(lab.wire.events.into_iter().map(Input::Socket));
    let flow = finish(&mut engine, inputs).pop().expect("a record");
    let caveats = explain_flow(engine.index(), &flow).caveats;
    assert!(!caveats.iter().any(|caveat| caveat.to_string().contains("facts have changed")), "{caveats:?}");
    flow
}

fn has(flow: &FlowRecord, kind: EvidenceKind) -> bool {
    flow.evidence.iter().any(|line| line.kind == kind)
}

#[test]
fn a_translated_call_has_the_dialled_address_and_does_not_blame_the_client() {
    // `impact` simulates the recorded call again, and translates it only by the setting.
    for (lab, to) in [(lab_with_setting(), endpoint(SERVICE)), (lab(), endpoint(BACKEND))] {
        let flow = call_backend(lab, Some(SERVICE), &Payload::Other);
        assert_eq!(
            (flow.verdict.reason, &flow.verdict.causes[..]),
            (Some(Reason::Passthrough), &[Cause::SocketLoadBalancing][..])
        );
        assert_eq!((flow.server.ip, flow.simulation.calls[0].to), (to.ip, to));
        assert_eq!(flow.legs[0].server, endpoint(BACKEND));
        assert_eq!(flow.server.service, Some(key("shop/web")));
    }
}

#[test]
fn the_setting_decides_only_if_neither_the_kernel_nor_the_host_shows_the_dial() {
    for (dialled, payload, cause) in [
        (None, Payload::Other, Cause::SocketLoadBalancing),
        (None, payloads::http("web.shop"), Cause::SocketLoadBalancing),
        (None, payloads::http(BACKEND), Cause::TargetPortDialled),
        (Some(BACKEND), Payload::Other, Cause::TargetPortDialled),
        (Some(SERVICE), payloads::http(BACKEND), Cause::SocketLoadBalancing),
    ] {
        let flow = call_backend(lab_with_setting(), dialled, &payload);
        assert_eq!(flow.verdict.cause(), Some(cause), "{dialled:?} {payload:?}");
        let kinds = [EvidenceKind::PluginSetting, EvidenceKind::ServiceTranslated];
        assert_eq!(kinds.map(|kind| has(&flow, kind)), [cause == Cause::SocketLoadBalancing; 2]);
    }
}

#[test]
fn a_call_to_a_port_that_the_service_lacks_does_not_end_the_hint() {
    let mut lab = lab();
    lab.connect_captured(CART, "10.96.0.8:81");
    lab.wire.advance(Duration::from_mins(1));
    let flow = call_backend(lab, None, &payloads::http("web"));
    assert!(flow.verdict.cause() == Some(Cause::TargetPortDialled) && has(&flow, EvidenceKind::ServiceTranslated));
}

#[test]
fn a_later_failure_has_the_dial_of_its_own_flow() {
    const PLAIN: &str = "shop/plain-0";
    let mut lab = Lab::new(lab().cluster.plain(PLAIN, "10.244.1.42"));
    let [translated, direct] = [(); 2].map(|()| {
        let mut connection = lab.connect(PLAIN, BACKEND);
        lab.wire.establish(&mut connection);
        lab.wire.send(&mut connection, Sender::Client, &Payload::Other);
        lab.wire.send(&mut connection, Sender::Server, &Payload::Other);
        connection.client
    });
    for socket in [translated, direct] {
        lab.wire.advance(Duration::from_mins(1));
        let stall = Stall { lasted: Millis(3_000), unacknowledged: 40, retransmits: 4, heard: 0, dialogue: None };
        lab.wire.events.push(SocketEvent { at: lab.wire.now, socket, change: SocketChange::Stalled(stall) });
    }
    let (cookie, owner, replacement) = (translated.cookie, translated.owner, Some(translated.remote));
    let dial = Input::Dial(DialEvent { at: Ktime(2), cookie, owner, dialled: endpoint(SERVICE), replacement });
    let events =
        lab.wire.events.into_iter().map(Input::Socket).chain([Input::Tick(lab.wire.now + Duration::from_mins(1))]);
    let records =
        play(&mut Engine::new(EngineConfig::default()), facts(lab.cluster.deltas()).chain([dial]).chain(events));
    let port = |record: &Record| if let Record::Failure(failure) = record { Some(failure.server.port) } else { None };
    assert_eq!(records.iter().filter_map(port).collect::<Vec<_>>(), [80, 8080]);
}

#[test]
fn a_missing_ipv6_route_to_the_outside_matters_only_without_ipv4() {
    for (addresses, count) in [(&["10.244.1.40", "fd00::40"][..], 0), (&["fd00::40"], 1)] {
        let mut cluster = lab().cluster;
        for fact in &mut cluster.facts {
            if let Fact::Pod(pod) = fact
                && pod.key == key(CART)
            {
                pod.ips = addresses.iter().copied().map(ip).collect();
            }
        }
        let inputs = facts(cluster.deltas()).chain(refuse("2001:db8::7:443"));
        assert_eq!(finish(&mut Engine::new(EngineConfig::default()), inputs).len(), count);
    }
}

fn refuse(to: &str) -> [Input; 2] {
    let (at, cgroup) = (START, CgroupId(77));
    let owner = SocketOwner { cgroup, ..SocketOwner::default() };
    [
        Input::CgroupOwner(CgroupOwner { at, cgroup, pod: Some(format!("uid-of-{CART}").into()) }),
        Input::Dial(DialEvent { at, cookie: Cookie(1), owner, dialled: endpoint(to), replacement: None }),
    ]
}

#[test]
fn a_connect_without_a_syn_names_its_pod_and_what_the_facts_show() {
    for (to, expected) in [
        (EMPTY, Some((Reason::Refused, Some(Cause::NoReadyEndpoint)))),
        ("10.96.0.10:80", Some((Reason::Refused, Some(Cause::SocketLoadBalancing)))),
        (SERVICE, Some((Reason::Unreachable, None))),
        ("198.51.100.7:443", Some((Reason::Unreachable, None))),
        ("2001:db8::7:443", None),
    ] {
        let mut engine = Engine::new(EngineConfig::default());
        let records = finish(&mut engine, facts(lab().cluster.deltas()).chain(refuse(to)));
        assert!(records.iter().all(|flow| explain_flow(engine.index(), flow).steps.is_empty()), "no proxy saw {to}");
        let found: Vec<_> =
            records.iter().filter_map(|flow| Some((flow.verdict.reason?, flow.verdict.cause()))).collect();
        assert_eq!(found, expected.as_slice(), "{to}");
        assert!(records.iter().all(|flow| flow.client.ip == ip("10.244.1.40") && flow.server.ip == endpoint(to).ip));
    }
}

#[test]
fn a_connect_without_a_syn_waits_for_facts_on_demand() {
    for (to, reason) in [(EMPTY, Reason::Refused), (SERVICE, Reason::Unreachable)] {
        let lab = lab();
        let mut engine = lab.engine_on_demand(&[CART]);
        let answers = play(&mut engine, refuse(to)).into_iter().flat_map(|record| match record {
            Record::Request { request, .. } => lab.cluster.answer(&request),
            other => panic!("{other:?}"),
        });
        let records = finish(&mut engine, facts(answers.collect()));
        assert_eq!(records.iter().map(|flow| flow.verdict.reason).collect::<Vec<_>>(), [Some(reason)]);
    }
}

#[test]
fn failed_dials_of_an_unknown_pod_wait_up_to_a_limit_and_none_is_lost() {
    let (mut engine, [_, dial]) = (Engine::new(EngineConfig::default()), refuse(EMPTY));
    let at_once = play(&mut engine, facts(lab().cluster.deltas()).chain(vec![dial; 4100]));
    assert_eq!((flows(&at_once).len(), finish(&mut engine, []).len()), (4, 4096));
}
