//! Flows through ingress and egress gateways.

use crate::lab::{Cluster, Lab, check, endpoint, flows};
use crate::wire::{Process, Sender, payloads};
use std::time::Duration;
use tracer_engine::record::{Attribution, Traffic};
use tracer_engine::socket::{CgroupOwner, Payload, ResponseBody};
use tracer_engine::{Engine, EngineConfig, Input};
use tracer_istio::mesh::facts::MtlsMode;
use tracer_istio::net::{CgroupId, Ktime, NetNs};
use tracer_istio::verdict::Reason;

const GATEWAY: &str = "istio-ingress/ingress-0";
const WEB: &str = "shop/web-0";
const PLAIN: &str = "shop/plain-0";
const TO_WEB: &str = "10.244.1.41:8080";
const TO_PLAIN: &str = "10.244.1.42:8080";
const TO_GATEWAY: &str = "10.244.1.40:8443";
const KUBELET_CGROUP: CgroupId = CgroupId(1);

fn gateway_lab(mode: MtlsMode) -> Lab {
    let cluster = Cluster::new(&["istio-system", "istio-ingress", "shop"])
        .gateway(GATEWAY, "10.244.1.40")
        .sidecar(WEB, "10.244.1.41")
        .plain(PLAIN, "10.244.1.42")
        .vip("shop/web", "10.96.0.8", &[("web-0", "10.244.1.41")], &[("http", 80, 8080)])
        .mtls(mode);
    Lab::new(cluster)
}

/// Generates the events of a request that the gateway forwards.
fn play_request(mode: MtlsMode, to: &str, at: &str, hello: &Payload, answer: &Payload) -> Lab {
    let mut lab = gateway_lab(mode);
    let proxy = lab.proxy_process(GATEWAY, 1);
    let mut conn = lab.wire.connect(proxy, endpoint(to));
    lab.accept_at(&mut conn, at);
    lab.wire.send(&mut conn, Sender::Client, hello);
    if at == WEB && *answer == payloads::SERVER_HELLO {
        let mut local = lab.connect_local(WEB, 8080);
        lab.wire.send(&mut conn, Sender::Server, answer);
        lab.relay(&mut [&mut local], Sender::Client, &payloads::http("shop.example"));
        lab.relay(&mut [&mut local], Sender::Server, &payloads::direct_response(200));
        lab.wire.close(&local, Sender::Client);
    } else {
        lab.wire.send(&mut conn, Sender::Server, answer);
    }
    lab.wire.close(&conn, Sender::Client);
    lab
}

#[test]
fn classifies_gateway_to_pod_as_a_mesh_route() {
    let hello = payloads::mesh_tls("web.shop.svc.cluster.local", 80);
    let lab = play_request(MtlsMode::Strict, TO_WEB, WEB, &hello, &payloads::SERVER_HELLO);
    check(&lab, GATEWAY, WEB, ["mesh-routed", "from-gateway", "", "mutual-tls"]);
    for seen in [lab.records_of(&[GATEWAY]), lab.records_of(&[WEB])] {
        let flow = flows(&seen)[0];
        let service = flow.server.service.as_ref().map(ToString::to_string);
        assert_eq!(service.as_deref(), Some("shop/web"), "{flow:#?}");
        assert_eq!((flow.server.port, flow.traffic), (8080, Traffic::App), "the application's port, not the proxy's");
    }
}

#[test]
fn classifies_plaintext_from_a_gateway_to_a_pod_without_a_sidecar() {
    let lab = play_request(
        MtlsMode::Strict,
        TO_PLAIN,
        PLAIN,
        &payloads::http("shop.example"),
        &payloads::direct_response(200),
    );
    check(&lab, GATEWAY, PLAIN, ["mesh-routed", "from-gateway", "", "none"]);
}

#[test]
fn classifies_calls_to_a_gateway() {
    for (head, expected) in [
        (payloads::response(200, Some(true), Some(ResponseBody::Other)), "to-gateway"),
        (payloads::response(404, Some(false), None), "to-gateway"),
        (payloads::response(503, Some(false), Some(ResponseBody::UpstreamConnectionFailure)), "to-gateway"),
        (payloads::response(403, Some(false), Some(ResponseBody::AccessDenied)), "authorization-denied"),
    ] {
        let mut lab = gateway_lab(MtlsMode::Strict);
        let mut conn = lab.connect(PLAIN, TO_GATEWAY);
        lab.accept_at(&mut conn, GATEWAY);
        lab.wire.send(&mut conn, Sender::Client, &payloads::http("shop.example"));
        lab.wire.send(&mut conn, Sender::Server, &head);
        lab.wire.close(&conn, Sender::Client);
        for seen in [lab.records_of(&[PLAIN]), lab.records_of(&[GATEWAY])] {
            let flow = flows(&seen)[0];
            assert_eq!(flow.verdict.reason.map(Reason::code), Some(expected), "{head:?}: {flow:#?}");
        }
    }
}

/// For a call to a NodePort, the node replaces the client's address with the address of the node's network bridge. No
/// Kubernetes object contains the bridge's address. But the kubelet's health checks come from this address too, and the
/// kubelet's cgroup belongs to no pod. From such a health check, the engine learns that the address belongs to the
/// node.
#[test]
fn attributes_a_client_behind_a_node_port_to_the_node() {
    let mut lab = gateway_lab(MtlsMode::Permissive);
    let bridge = endpoint("10.244.1.1:40000").ip;
    let kubelet = Process { ip: bridge, netns: 1, uid: 0, tid: 1 };
    let mut probe = lab.wire.connect(kubelet, endpoint(TO_PLAIN));
    probe.client.owner.cgroup = KUBELET_CGROUP;
    lab.accept_at(&mut probe, PLAIN);
    lab.wire.close(&probe, Sender::Client);
    lab.wire.advance(Duration::from_secs(20));
    // This client runs on another machine. Network namespace 2 stands for that machine, and the engine gets none of its
    // events.
    let outside = Process { netns: 2, ..kubelet };
    let mut call = lab.wire.connect(outside, endpoint(TO_WEB));
    lab.accept_at(&mut call, WEB);
    lab.wire.send(&mut call, Sender::Client, &payloads::http("shop.example"));
    lab.wire.send(&mut call, Sender::Server, &payloads::direct_response(200));
    lab.wire.close(&call, Sender::Client);

    let mut engine = Engine::new(EngineConfig::default());
    let mut records = Vec::new();
    let mut emit = |record| records.push(record);
    for delta in lab.cluster.deltas() {
        engine.handle(Input::Facts { at: Ktime(1), delta }, &mut emit);
    }
    engine.handle(Input::CgroupOwner(CgroupOwner { at: Ktime(2), cgroup: KUBELET_CGROUP, pod: None }), &mut emit);
    for event in lab.wire.events.iter().filter(|event| event.socket.owner.netns != NetNs(2)) {
        engine.handle(Input::Socket(event.clone()), &mut emit);
    }
    while let Some(due) = engine.next_tick() {
        engine.handle(Input::Tick(due), &mut emit);
    }
    let [probe, call] = flows(&records)[..] else { panic!("{records:#?}") };
    assert_eq!(probe.traffic, Traffic::Probe);
    assert_eq!((&call.client.identity, call.traffic), (&Attribution::Node("node-1".into()), Traffic::App), "{call:#?}");
    // The engine gets no event with the application's port. The sidecar accepts the call on port 15006, and the test
    // generates no connection from the sidecar to the application, as if the sidecar had reused an open one. But the
    // pod's Services have only one target port, so the engine can take the port from the facts.
    assert_eq!(call.server.port, 8080);
}
