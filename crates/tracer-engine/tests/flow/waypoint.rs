//! Flows through a waypoint. The usual cases are tested with real Envoys, in `testing/tests/tests/meshes/waypoint.rs`.
//! This file tests the other cases.

use crate::ambient::{connect_captured, connect_ztunnel, only_flow};
use crate::lab::{Cluster, Lab, endpoint, flows, key};
use crate::wire::{Sender, payloads};
use tracer_engine::socket::{ConnectError, Payload, ResponseBody};
use tracer_istio::mesh::facts::{Fact, PolicyTarget, RequestAuthentication};
use tracer_istio::verdict::Reason;
use tracer_istio::walk::outcome::Component;

const CLIENT: &str = "amb/api-0";
const WAYPOINT: &str = "amb/way-0";
const SERVICE: &str = "10.96.0.8:80";

fn cluster() -> Cluster {
    let mut cluster = Cluster::new(&["istio-system", "amb"])
        .ambient(CLIENT, "10.244.1.80")
        .ambient("amb/web-0", "10.244.1.81")
        .gateway(WAYPOINT, "10.244.1.82")
        .plain("amb/plain-0", "10.244.1.83")
        .vip("amb/web", "10.96.0.8", &[("web-0", "10.244.1.81")], &[("http", 80, 8080)]);
    let labels =
        [("gateway.istio.io/managed", "istio.io-mesh-controller"), ("gateway.networking.k8s.io/gateway-name", "way")];
    for fact in &mut cluster.facts {
        match fact {
            Fact::Pod(pod) if pod.key == key(WAYPOINT) => {
                pod.labels = labels.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
            }
            Fact::Service(service) => service.waypoint = Some("way".into()),
            _ => {}
        }
    }
    cluster
}

/// Generates the events of an HTTP request of `CLIENT` that gets `answer`. ztunnel reuses an open tunnel to the
/// waypoint, so the events show no upstream connection.
fn play_request(cluster: Cluster, answer: &Payload) -> Lab {
    let mut lab = Lab::new(cluster);
    let mut app = connect_captured(&mut lab, CLIENT, SERVICE);
    lab.wire.send(&mut app, Sender::Client, &payloads::http("web"));
    lab.wire.send(&mut app, Sender::Server, answer);
    lab.wire.close(&app, Sender::Client);
    lab
}

#[test]
fn recognizes_a_token_that_the_waypoint_refuses() {
    let mut cluster = cluster();
    let targets = vec![PolicyTarget::Gateway("way".into())];
    let policy = RequestAuthentication { key: key("amb/jwt"), selector: None, targets, rules: Vec::new() };
    cluster.facts.push(Fact::RequestAuthentication(policy));
    for (answer, reason, end) in [
        (payloads::source_proxy_response(401), Reason::TokenRefused, Component::Waypoint),
        (payloads::app_response(401), Reason::ServiceVip, Component::Application),
    ] {
        let records = play_request(cluster.clone(), &answer).records_of(&[CLIENT]);
        let flow = only_flow(&records);
        assert_eq!((flow.verdict.reason, flow.ended_at), (Some(reason), Some(end)), "{flow:#?}");
    }
}

/// The waypoint's 503 does not show whether the application, the network or the destination's ztunnel failed.
#[test]
fn lists_every_failure_behind_the_waypoint() {
    let answer = payloads::response(503, Some(false), Some(ResponseBody::UpstreamConnectError));
    let records = play_request(cluster(), &answer).records_of(&[CLIENT]);
    let verdict = &only_flow(&records).verdict;
    let reasons: Vec<_> = verdict.candidates.iter().map(|candidate| candidate.reason).collect();
    assert!([Reason::AppNotListening, Reason::TimedOut].iter().all(|reason| reasons.contains(reason)), "{verdict:?}");
}

#[test]
fn does_not_blame_the_application_if_the_waypoint_refuses_the_tunnel() {
    let mut lab = Lab::new(cluster());
    let mut app = connect_captured(&mut lab, CLIENT, SERVICE);
    lab.wire.send(&mut app, Sender::Client, &payloads::http("web"));
    let tunnel = connect_ztunnel(&mut lab, CLIENT, CLIENT, endpoint("10.244.1.82:15008"));
    lab.wire.fail(&tunnel, ConnectError::Refused);
    lab.wire.reset(&app, Sender::Server);
    let records = lab.records_of(&[CLIENT]);
    let flow = only_flow(&records);
    assert_eq!((flow.verdict.reason, flow.ended_at), (Some(Reason::Refused), Some(Component::Waypoint)), "{flow:#?}");
}

#[test]
fn reports_a_waypoints_connections_unless_they_are_tunnels_into_the_mesh() {
    let mut lab = Lab::new(cluster());
    // The last address belongs to a pod that is not among the facts.
    for to in ["10.244.1.81:15008", "10.244.1.83:15008", "10.244.1.99:15008"] {
        let mut conn = lab.wire.connect(lab.proxy_process(WAYPOINT, 0), endpoint(to));
        lab.wire.establish(&mut conn);
        lab.wire.send(&mut conn, Sender::Client, &payloads::tls(""));
        lab.wire.send(&mut conn, Sender::Server, &payloads::SERVER_HELLO);
        lab.wire.close(&conn, Sender::Client);
    }
    let failed = lab.wire.connect(lab.proxy_process(WAYPOINT, 0), endpoint("10.244.1.81:15008"));
    lab.wire.fail(&failed, ConnectError::TimedOut);
    let records = lab.records_of(&[WAYPOINT]);
    let found: Vec<_> = flows(&records)
        .iter()
        .map(|flow| (flow.server.ip.to_string(), flow.verdict.reason == Some(Reason::TimedOut)))
        .collect();
    assert_eq!(found, [("10.244.1.83".to_owned(), false), ("10.244.1.81".to_owned(), true)]);
}
