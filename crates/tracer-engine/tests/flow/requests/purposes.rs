//! Error answers to a client whose socket is not traced, such as the kubelet's while the daemon starts.

use super::{CLIENT, PLAIN, PLAIN_SERVER, SERVER, Scene};
use crate::lab::{endpoint, flows, ip, key};
use crate::wire::{Process, Sender, payloads};
use tracer_engine::record::Traffic;
use tracer_engine::socket::{Answer, AnswerError, ConnectError, Direction, Millis, Payload, SocketChange};
use tracer_istio::mesh::facts::{Fact, Workload};
use tracer_istio::verdict::Class;

const NODE: &str = "192.0.2.1";

/// Returns the purposes of the flow and of the failure, after a pod of this DaemonSet has answered with 503.
fn find_purposes(client: &str, daemon_set: &str, port: u16) -> (Traffic, Option<Traffic>) {
    let mut scene = Scene::new();
    for fact in &mut scene.lab.cluster.facts {
        if let Fact::Pod(pod) = fact
            && pod.key == key(PLAIN_SERVER)
        {
            pod.workload = Workload { kind: "DaemonSet".into(), name: daemon_set.into() };
        }
    }
    let client = Process { ip: ip(client), ..scene.lab.app_process(PLAIN) };
    let mut conn = scene.lab.wire.connect(client, endpoint(&format!("10.244.1.31:{port}")));
    scene.lab.accept_at(&mut conn, PLAIN_SERVER);
    let response = payloads::direct_response(503);
    scene.lab.wire.send(&mut conn, Sender::Client, &payloads::http("10.244.1.31"));
    scene.lab.wire.send(&mut conn, Sender::Server, &response);
    let Payload::HttpResponse(head) = response else { panic!("{response:?}") };
    let (error, waited) = (Some(AnswerError::Response { head, grpc_status: None }), Some(Millis(1)));
    let answer = Answer { direction: Direction::Sent, error, waited, open_requests: 1, is_first: true };
    scene.emit(conn.server.expect("an accepted socket"), SocketChange::Answered(answer));
    scene.lab.wire.close(&conn, Sender::Client);
    let flow = flows(&scene.records(&[PLAIN_SERVER]))[0].traffic;
    (flow, scene.failures(&[PLAIN_SERVER]).first().map(|failure| failure.traffic))
}

#[test]
fn a_tracer_or_a_proxy_that_is_not_ready_has_no_failed_request() {
    assert_eq!(find_purposes(NODE, "mesh-tracer", 9464), (Traffic::Probe, None));
    assert_eq!(find_purposes(NODE, "gateway", 15021), (Traffic::Probe, None));
}

#[test]
fn a_request_that_the_node_may_have_forwarded_fails() {
    assert_eq!(find_purposes(NODE, "shop", 9464), (Traffic::App, Some(Traffic::App)));
}

#[test]
fn only_a_call_to_the_tracer_is_a_scrape() {
    assert_eq!(find_purposes("10.244.1.30", "mesh-tracer", 9464), (Traffic::Scrape, Some(Traffic::Scrape)));
    assert_eq!(find_purposes("10.244.1.30", "shop", 9464), (Traffic::App, Some(Traffic::App)));
}

#[test]
fn a_call_to_a_stale_address_that_the_tracer_has_taken_fails() {
    for client in [NODE, "10.244.1.30"] {
        assert_eq!(find_purposes(client, "mesh-tracer", 5432), (Traffic::App, Some(Traffic::App)));
    }
}

#[test]
fn a_call_to_the_port_of_a_replaced_tracer_is_a_scrape() {
    for (to, traffic) in [("10.244.1.99:9464", Traffic::Scrape), ("10.244.1.99:5432", Traffic::App)] {
        let mut scene = Scene::new();
        let attempt = scene.lab.connect(PLAIN, to);
        scene.lab.wire.fail(&attempt, ConnectError::Refused);
        assert_eq!(flows(&scene.records(&[PLAIN]))[0].traffic, traffic);
    }
}

#[test]
fn a_probe_through_the_agent_leaves_a_new_connection_its_class() {
    let mut scene = Scene::new();
    let mut upstream = scene.lab.connect_upstream(CLIENT, "10.244.1.20:8080", SERVER);
    scene.lab.wire.send(&mut upstream, Sender::Client, &payloads::mesh_tls("web.shop.svc.cluster.local", 80));
    scene.lab.wire.send(&mut upstream, Sender::Server, &payloads::SERVER_HELLO);
    let mut probe = scene.lab.connect_local(SERVER, 8080);
    scene.lab.wire.send(&mut probe, Sender::Client, &payloads::http("10.244.1.20:8080"));
    scene.lab.wire.send(&mut probe, Sender::Server, &payloads::direct_response(200));
    let records = scene.records(&[SERVER]);
    assert_eq!(flows(&records)[0].verdict.class, Class::MeshRouted, "{records:#?}");
}
