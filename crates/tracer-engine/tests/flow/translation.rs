//! Flows whose addresses the network rewrites, and records that rest on an assumed mesh configuration.

use crate::lab::{Cluster, Lab, endpoint, flows, ip, run};
use crate::wire::{Process, Sender, payloads};
use std::time::Duration;
use tracer_engine::record::{EvidenceKind, FlowRecord, Record};
use tracer_engine::socket::Payload;
use tracer_istio::mesh::facts::{ControlPlane, Fact, MtlsMode, Node};
use tracer_istio::net::NetNs;
use tracer_istio::verdict::{Cause, Class, Reason};

const CART: &str = "shop/cart-0";
const WEB: &str = "shop/web-0";
const TO_WEB: &str = "10.244.1.41:8080";
const OTHER_NODE: &str = "192.0.2.2";
const OUTSIDE: &str = "198.51.100.7";

fn lab() -> Lab {
    let mut cluster = Cluster::new(&["istio-system", "shop"])
        .sidecar(CART, "10.244.1.40")
        .sidecar(WEB, "10.244.1.41")
        .vip("shop/web", "10.96.0.8", &[("web-0", "10.244.1.41")], &[("tcp", 80, 8080)])
        .mtls(MtlsMode::Permissive);
    let addresses = [ip(OTHER_NODE)].into_iter().collect();
    cluster.facts.push(Fact::Node(Node {
        name: "node-2".into(),
        addresses,
        pod_cidrs: smallvec::SmallVec::new(),
        kubelet_minor: None,
        locality: None,
    }));
    Lab::new(cluster)
}

fn has(flow: &FlowRecord, kind: EvidenceKind) -> bool {
    flow.evidence.iter().any(|line| line.kind == kind)
}

/// Returns the records of the destination's node for connections from other machines, each with its first payload.
fn arrive(connections: &[(&str, &Payload)]) -> Vec<Record> {
    const ELSEWHERE: u32 = 2;
    let mut lab = lab();
    for (address, payload) in connections {
        let mut conn =
            lab.wire.connect(Process { ip: ip(address), netns: ELSEWHERE, uid: 0, tid: 1 }, endpoint(TO_WEB));
        lab.accept_at(&mut conn, WEB);
        lab.wire.send(&mut conn, Sender::Client, payload);
        let mut local = lab.connect_local(WEB, 8080);
        if matches!(payload, Payload::ClientHello(_)) {
            lab.wire.send(&mut conn, Sender::Server, &payloads::SERVER_HELLO);
        }
        lab.relay(&mut [&mut local], Sender::Client, &Payload::Other);
        lab.wire.advance(Duration::from_secs(20));
    }
    let events = lab.wire.events.iter().filter(|event| event.socket.owner.netns != NetNs(ELSEWHERE));
    run(&lab.cluster, events.cloned().collect())
}

#[test]
fn the_client_behind_a_masquerading_address_is_unknown() {
    let hello = payloads::mesh_tls("web.shop.svc.cluster.local", 80);
    let records = arrive(&[(OUTSIDE, &Payload::Other), (OUTSIDE, &hello), (OUTSIDE, &Payload::Other)]);
    let [before, by_proxy, after] = flows(&records)[..] else { panic!("{records:#?}") };
    assert_eq!((before.verdict.cause(), has(before, EvidenceKind::Masqueraded)), (Some(Cause::SourceNotInMesh), false));
    assert_eq!((by_proxy.verdict.class, by_proxy.verdict.reason), (Class::MeshRouted, Some(Reason::FromOutsideProxy)));
    assert_eq!(after.verdict.class, Class::Undetermined, "{after:#?}");
    assert!(has(by_proxy, EvidenceKind::Masqueraded) && has(after, EvidenceKind::Masqueraded));
}

#[test]
fn the_client_behind_another_node_may_have_a_sidecar() {
    let records = arrive(&[(OTHER_NODE, &Payload::Other)]);
    let flow = flows(&records)[0];
    assert_eq!((flow.verdict.class, flow.verdict.cause()), (Class::Unmeshed, None), "{flow:#?}");
    assert!(has(flow, EvidenceKind::Masqueraded), "{flow:#?}");
}

/// Plays a call that the client's sidecar forwards to `WEB`.
fn call(lab: &mut Lab, to: &str, hop: &Payload) {
    let mut app = lab.connect_captured(CART, to);
    lab.relay(&mut [&mut app], Sender::Client, &Payload::Other);
    let mut upstream = lab.connect_upstream(CART, TO_WEB, WEB);
    lab.relay(&mut [&mut upstream], Sender::Client, hop);
    lab.wire.advance(Duration::from_secs(20));
}

#[test]
fn a_service_may_be_translated_until_a_sidecar_captures_the_address_of_one() {
    let mut lab = lab();
    call(&mut lab, TO_WEB, &Payload::Other);
    call(&mut lab, "10.96.0.8:80", &payloads::mesh_tls("web.shop.svc.cluster.local", 80));
    call(&mut lab, TO_WEB, &Payload::Other);
    let records = lab.records_of(&[CART]);
    let found: Vec<_> =
        flows(&records).iter().map(|flow| (flow.verdict.reason, has(flow, EvidenceKind::ServiceTranslated))).collect();
    let (passthrough, routed) = (Some(Reason::Passthrough), Some(Reason::ServiceVipTcp));
    assert_eq!(found, [(passthrough, true), (routed, false), (passthrough, false)]);
}

#[test]
fn a_record_names_the_config_map_that_is_missing() {
    for (shared_config, is_assumed) in [(None, false), (Some("shared".into()), true)] {
        let mut lab = lab();
        let istiod = ControlPlane { shared_config, ..ControlPlane::with_defaults("default".into()) };
        lab.cluster.facts.push(Fact::ControlPlane(istiod));
        call(&mut lab, TO_WEB, &Payload::Other);
        let records = lab.records_of(&[CART]);
        let mut assumed = flows(&records)[0].evidence.iter().filter(|line| line.kind == EvidenceKind::Assumed);
        assert_eq!(assumed.any(|line| line.text.contains("istio-system/shared")), is_assumed);
    }
}
