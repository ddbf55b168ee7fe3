//! Calls that cross the border of the cluster or of a node. The events are model-written.

use super::first::FIRST_UNANSWERED;
use super::{CLIENT, SECOND, SERVER, Scene, VIP, details};
use crate::lab::{endpoint, flows, ip, key};
use crate::wire::{Connection, Process, Sender, payloads};
use tracer_engine::record::FlowRecord;
use tracer_engine::socket::{ConnectError, Dialogue, Protocol, ResponseBody};
use tracer_istio::mesh::facts::{
    ControlPlane, Fact, GatewayServer, IstioGateway, Labels, MtlsMode, ServerTls, ServerTlsMode, Timestamp, TlsDemand,
};
use tracer_istio::verdict::{Class, Reason};

const FAR_HTTP: &str = "10.96.0.6:80";
const FAR_TCP: &str = "10.96.0.6:81";
const FAR_HOST: &str = "far.shop.svc.cluster.local";
const WEB_HOST: &str = "web.shop.svc.cluster.local";
const REMOTE_GATEWAY: &str = "198.51.100.7:15443";
const REMOTE_NODE_PORT: &str = "198.51.100.6:31443";
const REMOTE_POD: &str = "198.51.100.8:8080";
const GATEWAY: &str = "istio-system/east-west-0";

/// Returns a mesh of several clusters, whose own east-west gateway exposes this host.
fn create_scene(exposed: &str) -> Scene {
    let cluster = Scene::new().lab.cluster.gateway(GATEWAY, "10.244.1.40").mtls(MtlsMode::Strict);
    let mut cluster = cluster.vip("shop/far", "10.96.0.6", &[], &[("http", 80, 8080), ("tcp", 81, 8081)]);
    let (mode, demand) = (ServerTlsMode::AutoPassthrough, TlsDemand::Usual);
    let tls = Some(ServerTls { mode, https_redirect: false, credentials: Vec::new(), demand });
    let (port_name, protocol, hosts) = ("tls".into(), "TLS".into(), vec![exposed.into()]);
    let servers = vec![GatewayServer { port: 15443, port_name, protocol, bind: None, hosts, tls }];
    let (key, selector) = (key("istio-system/exposed"), Labels::default());
    cluster.facts.extend([
        Fact::IstioGateway(IstioGateway { key, created: Timestamp(0), selector, servers, manager: None }),
        Fact::ControlPlane(ControlPlane { may_span_clusters: true, ..ControlPlane::with_defaults("default".into()) }),
    ]);
    Scene::of(cluster)
}

impl Scene {
    /// Returns the client's connection to `to`, and the pending connect of its proxy to `peer`.
    fn dial(&mut self, to: &str, peer: &str) -> (Connection, Connection) {
        let mut app = self.lab.connect_captured(CLIENT, to);
        let first = if to == FAR_TCP { payloads::OTHER } else { payloads::http(if to == VIP { "web" } else { "far" }) };
        self.lab.wire.send(&mut app, Sender::Client, &first);
        (app, self.lab.wire.connect(self.lab.proxy_process(CLIENT, 0), endpoint(peer)))
    }

    /// Lets the client's proxy end the call, and returns its record. A late failure has one of its own.
    fn give_up(mut self, mut app: Connection, body: ResponseBody) -> FlowRecord {
        if app.client.remote == endpoint(FAR_TCP) {
            self.reset(
                &app,
                Dialogue { protocol: Protocol::Opaque, client: None, open_requests: 0, ..FIRST_UNANSWERED },
            );
        } else {
            let response = payloads::response(503, Some(false), Some(body));
            self.lab.wire.send(&mut app, Sender::Server, &response);
            self.answer(&app, &response, true);
        }
        self.failures(&[CLIENT]).pop().unwrap_or_else(|| self.first_flow(CLIENT))
    }

    fn time_out(mut self, to: &str, peer: &str) -> FlowRecord {
        let (app, upstream) = self.dial(to, peer);
        self.lab.wire.advance(10 * SECOND);
        self.lab.wire.fail(&upstream, ConnectError::Abandoned);
        let flow = self.give_up(app, ResponseBody::ConnectTimeout);
        assert_eq!(flow.verdict.reason, Some(Reason::TimedOut), "{flow:#?}");
        flow
    }

    /// Lets a proxy of another cluster send its ClientHello to a pod.
    fn arrive(&mut self, to: &str, pod: &str) -> Connection {
        let mut conn =
            self.lab.wire.connect(Process { ip: ip("198.51.100.9"), netns: 2, uid: 0, tid: 1 }, endpoint(to));
        self.lab.accept_at(&mut conn, pod);
        self.lab.wire.send(&mut conn, Sender::Client, &payloads::mesh_tls(WEB_HOST, 80));
        conn
    }

    fn first_flow(&self, pod: &str) -> FlowRecord {
        flows(&self.records(&[pod]))[0].clone()
    }
}

#[test]
fn a_healthy_call_to_another_cluster_is_routed() {
    for peer in [REMOTE_GATEWAY, REMOTE_POD] {
        let mut scene = create_scene("*.local");
        let (mut app, mut upstream) = scene.dial(FAR_HTTP, peer);
        scene.lab.wire.establish(&mut upstream);
        scene.lab.wire.send(&mut upstream, Sender::Client, &payloads::mesh_tls(FAR_HOST, 80));
        scene.lab.wire.send(&mut upstream, Sender::Server, &payloads::SERVER_HELLO);
        scene.lab.wire.send(&mut app, Sender::Server, &payloads::app_response(200));
        let flow = scene.first_flow(CLIENT);
        assert!(flow.verdict.reason == Some(Reason::ServiceVip) && flow.failure.is_none(), "{flow:#?}");
    }
}

#[test]
fn the_client_names_an_east_west_gateway_that_resets() {
    for (to, peer) in
        [(FAR_HTTP, REMOTE_GATEWAY), (FAR_TCP, REMOTE_GATEWAY), (FAR_HTTP, REMOTE_NODE_PORT), (FAR_HTTP, REMOTE_POD)]
    {
        let mut scene = create_scene("*.local");
        let (app, mut upstream) = scene.dial(to, peer);
        scene.lab.wire.establish(&mut upstream);
        scene.lab.wire.send(&mut upstream, Sender::Client, &payloads::mesh_tls(FAR_HOST, endpoint(to).port));
        scene.reset(&upstream, Dialogue { protocol: Protocol::Tls, ..FIRST_UNANSWERED });
        let flow = scene.give_up(app, ResponseBody::UpstreamConnectionFailure);
        let is_named = flow.verdict.reason == Some(Reason::GatewayHandshakeFailed)
            && [peer, FAR_HOST].iter().all(|word| details(&flow).contains(word));
        assert_eq!((flow.verdict.class, is_named), (Class::Rejected, peer != REMOTE_POD), "{flow:#?}");
        assert!(details(&flow).contains(peer), "{flow:#?}");
        assert!(flow.verdict.candidates.iter().all(|own| own.reason != Reason::NoHealthyUpstream), "{flow:#?}");
    }
}

#[test]
fn the_gateway_names_the_object_that_lacks_the_host() {
    let mut scene = create_scene("*.data.svc.cluster.local");
    let conn = scene.arrive("10.244.1.40:15443", GATEWAY);
    scene.lab.wire.reset(&conn, Sender::Server);
    let flow = scene.first_flow(GATEWAY);
    assert_eq!((flow.verdict.reason, flow.find_noise()), (Some(Reason::GatewayHandshakeFailed), None), "{flow:#?}");
    let visit = flow.gateway.expect("a gateway");
    assert!(visit.ended_by.expect("a field").contains("istio-system/exposed") && visit.backends == [key("shop/web")]);

    let mut scene = create_scene("*.local");
    let mut conn = scene.arrive("10.244.1.40:15443", GATEWAY);
    scene.lab.wire.send(&mut conn, Sender::Server, &payloads::SERVER_HELLO);
    let flow = scene.first_flow(GATEWAY);
    assert_eq!(flow.verdict.reason, Some(Reason::ToGateway), "{flow:#?}");
}

#[test]
fn a_proxy_from_outside_is_routed_only_if_its_call_is_delivered() {
    for (is_answered, is_delivered) in [(true, true), (true, false), (false, false)] {
        let mut scene = create_scene("*.local");
        let mut conn = scene.arrive("10.244.1.20:8080", SERVER);
        if is_answered {
            scene.lab.wire.send(&mut conn, Sender::Server, &payloads::SERVER_HELLO);
        }
        if is_delivered {
            let mut local = scene.lab.connect_local(SERVER, 8080);
            scene.lab.wire.send(&mut local, Sender::Client, &payloads::http("web"));
            scene.lab.wire.send(&mut local, Sender::Server, &payloads::direct_response(200));
        } else {
            scene.lab.wire.reset(&conn, Sender::Server);
        }
        let flow = scene.first_flow(SERVER);
        assert_eq!(flow.verdict.class, if is_delivered { Class::MeshRouted } else { Class::Undetermined }, "{flow:#?}");
    }
}

#[test]
fn a_timeout_names_the_address_in_the_other_cluster() {
    for (to, peer) in [(FAR_HTTP, REMOTE_GATEWAY), (FAR_TCP, REMOTE_GATEWAY), (FAR_HTTP, REMOTE_POD)] {
        let flow = create_scene("*.local").time_out(to, peer);
        assert!(details(&flow).contains(peer), "{flow:#?}");
        assert_eq!(details(&flow).contains("load balancer"), peer == REMOTE_GATEWAY);
    }
}

#[test]
fn a_timeout_names_the_nodes_only_if_they_differ() {
    for is_apart in [true, false] {
        let mut scene = Scene::new();
        for fact in &mut scene.lab.cluster.facts {
            if let Fact::Pod(pod) = fact
                && is_apart
                && pod.key == key(SERVER)
            {
                pod.node = "node-2".into();
            }
        }
        let flow = scene.time_out(VIP, "10.244.1.20:8080");
        let (text, node) = flow.failure.map_or_default(|own| (own.details, own.server_node));
        assert_eq!(node.as_deref(), is_apart.then_some("node-2"));
        assert_eq!((text.contains("from node"), text.contains("to node node-2")), (is_apart, is_apart), "{text}");
    }
}
