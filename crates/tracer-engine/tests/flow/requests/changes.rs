//! Flows and requests around a change of the facts: a new headless Service, or a rollout.

use super::first::FIRST_UNANSWERED;
use super::{CLIENT, SECOND, SERVER, Scene};
use crate::lab::{Cluster, endpoint, flows};
use crate::wire::{Connection, Sender, payloads};
use std::time::Duration;
use tracer_engine::record::FlowRecord;
use tracer_engine::socket::{
    Answer, AnswerError, Dialogue, Direction, HttpResponse, Payload, Protocol, ResponseBody, SocketChange,
};
use tracer_istio::fix::RestartMethod;
use tracer_istio::mesh::facts::MtlsMode;
use tracer_istio::verdict::{Cause, Reason};

const POD_PORT: &str = "10.244.1.20:8080";
const ENDPOINTS: &[(&str, &str)] = &[("web-0", "10.244.1.20")];

fn strict_pods() -> Cluster {
    let pods = Cluster::new(&["istio-system", "shop"]).sidecar(CLIENT, "10.244.1.10").sidecar(SERVER, "10.244.1.20");
    pods.mtls(MtlsMode::Strict)
}

/// Returns a mesh in which the client's sidecar has the HTTP listener `0.0.0.0:8080`.
fn with_wildcard_listener() -> Cluster {
    strict_pods().vip("shop/web", "10.96.0.5", ENDPOINTS, &[("http", 8080, 8080)])
}

fn headless_service(cluster: Cluster, port_name: &'static str) -> Cluster {
    cluster.headless("shop/web-pods", ENDPOINTS, &[(port_name, 8080, 8080)])
}

fn codes(record: &FlowRecord) -> (Option<Reason>, Option<Cause>) {
    (record.verdict.reason, record.verdict.cause())
}

impl Scene {
    fn apply(&mut self, after: Duration, objects: Cluster) {
        for fact in objects.facts {
            self.change(after, fact);
        }
    }

    /// Lets the client's sidecar send a payload in plaintext, which the destination resets.
    fn lose_plaintext(&mut self, payload: &Payload, dialogue: Dialogue) {
        let mut up = self.lab.wire.connect(self.lab.proxy_process(CLIENT, 0), endpoint(POD_PORT));
        self.lab.wire.establish(&mut up);
        self.lab.wire.send(&mut up, Sender::Client, payload);
        self.reset(&up, dialogue);
    }

    /// Sends a request to the pod's IP, which the client's sidecar answers with `answer`.
    fn scrape(&mut self, app: &mut Connection, answer: &Payload, is_first: bool) {
        self.lab.wire.send(app, Sender::Client, &payloads::http(POD_PORT));
        if *answer == payloads::source_proxy_response(503) {
            self.lose_plaintext(&payloads::http(POD_PORT), FIRST_UNANSWERED);
        }
        self.lab.wire.send(app, Sender::Server, answer);
        self.answer(app, answer, is_first);
    }
}

/// Returns the failure of a scrape on a connection that is older than the headless Service.
fn scrape_after_the_fix(cluster: Cluster, answer: &Payload, pause: Duration) -> FlowRecord {
    let mut scene = Scene::of(cluster);
    let mut app = scene.lab.connect_captured(CLIENT, POD_PORT);
    scene.scrape(&mut app, answer, true);
    scene.apply(5 * SECOND, headless_service(Cluster::default(), "tcp"));
    scene.lab.wire.advance(5 * SECOND + pause);
    scene.scrape(&mut app, answer, false);
    scene.only_failure(&[CLIENT])
}

#[test]
fn a_kept_alive_connection_keeps_failing_until_the_client_restarts() {
    // After 45 s, the failure coincides with the end of the drain time.
    for seconds in [1, 45, 3600] {
        let failure =
            scrape_after_the_fix(with_wildcard_listener(), &payloads::source_proxy_response(503), seconds * SECOND);
        assert_eq!(codes(&failure), (Some(Reason::PlaintextToStrict), Some(Cause::ConnectionTooOld)), "{seconds} s");
        let fix = failure.failure.and_then(|failure| failure.fix).expect("a fix");
        let restart = fix.repairs[0].clone().and_then(|repair| repair.restart).expect("a restart");
        assert_eq!((&*restart.workload.name, restart.method, fix.changes.len()), ("cart", RestartMethod::Rollout, 0));
    }
}

#[test]
fn a_kept_alive_connection_keeps_its_502_under_registry_only() {
    let Payload::HttpResponse(mut head) = payloads::source_proxy_response(502) else { panic!("no response") };
    head.empty_body = Some(true);
    let failure =
        scrape_after_the_fix(with_wildcard_listener().registry_only(), &Payload::HttpResponse(head), 20 * SECOND);
    assert_eq!(codes(&failure), (Some(Reason::NoVirtualHost), Some(Cause::ConnectionTooOld)));
}

#[test]
fn grpc_gets_the_502_of_registry_only_as_unavailable() {
    let mut scene = Scene::of(with_wildcard_listener().registry_only());
    let mut app = scene.lab.connect_captured(CLIENT, POD_PORT);
    scene.lab.wire.send(&mut app, Sender::Client, &payloads::http(POD_PORT));
    let head = HttpResponse {
        status: 503,
        upstream_service_time: Some(false),
        envoy: true,
        empty_body: Some(true),
        body: None,
    };
    let error = Some(AnswerError::Response { head, grpc_status: Some(14) });
    let answer = Answer { direction: Direction::Received, error, waited: None, open_requests: 1, is_first: false };
    scene.emit(app.client, SocketChange::Answered(answer));
    assert_eq!(codes(&scene.only_failure(&[CLIENT])).0, Some(Reason::NoVirtualHost));
}

#[test]
fn a_connection_on_the_new_route_is_not_too_old() {
    let mut scene = Scene::of(headless_service(with_wildcard_listener(), "tcp"));
    let mut app = scene.lab.connect_captured(CLIENT, POD_PORT);
    scene.lab.wire.send(&mut app, Sender::Client, &payloads::http(POD_PORT));
    let mut up = scene.lab.connect_upstream(CLIENT, POD_PORT, SERVER);
    scene.lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls("web-pods.shop.svc.cluster.local", 8080));
    scene.lab.wire.send(&mut app, Sender::Server, &payloads::direct_response(200));
    scene.lab.wire.advance(5 * SECOND);
    // The destination's sidecar writes this answer, but the client's forwards it as TCP, without its own header.
    scene.answer(&app, &payloads::response(503, Some(false), Some(ResponseBody::UpstreamConnectError)), false);
    assert_ne!(scene.only_failure(&[CLIENT]).verdict.reason, Some(Reason::PlaintextToStrict));
}

#[test]
fn plaintext_despite_a_headless_service_is_too_new_at_first_and_not_pushed_later() {
    for (seconds, cause) in [(2, Cause::ConfigurationTooNew), (45, Cause::MtlsNotPushed)] {
        let mut scene = Scene::of(strict_pods());
        scene.apply(Duration::ZERO, headless_service(Cluster::default(), "tcp"));
        scene.lab.wire.advance(seconds * SECOND);
        let opaque = Dialogue { protocol: Protocol::Opaque, client: None, open_requests: 0, ..FIRST_UNANSWERED };
        let mut app = scene.lab.connect_captured(CLIENT, POD_PORT);
        scene.lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
        scene.lose_plaintext(&payloads::OTHER, opaque);
        scene.reset(&app, opaque);
        let records = scene.records(&[CLIENT]);
        let [flow] = flows(&records)[..] else { panic!("{records:#?}") };
        assert_eq!(codes(flow), (Some(Reason::PlaintextToStrict), Some(cause)));
        let service = flow.failure.as_ref().and_then(|failure| failure.push_again.as_ref()).map(ToString::to_string);
        assert_eq!(service.as_deref(), (cause == Cause::MtlsNotPushed).then_some("shop/web-pods"));
    }
}

/// Neither the old nor the new configuration has a listener for HTTP without mutual TLS, but the proxy has half of each.
#[test]
fn a_request_in_plaintext_during_the_push_is_too_new() {
    let mut scene = Scene::of(strict_pods());
    scene.apply(Duration::ZERO, headless_service(Cluster::default(), "auto"));
    scene.lab.wire.advance(SECOND);
    let mut app = scene.lab.connect_captured(CLIENT, POD_PORT);
    scene.scrape(&mut app, &payloads::source_proxy_response(503), true);
    let records = scene.records(&[CLIENT]);
    assert_eq!(codes(flows(&records)[0]), (Some(Reason::PlaintextToStrict), Some(Cause::ConfigurationTooNew)));
}

#[test]
fn requests_in_plaintext_despite_a_headless_service_are_not_pushed() {
    let mut scene = Scene::of(headless_service(strict_pods(), "auto"));
    let mut app = scene.lab.connect_captured(CLIENT, POD_PORT);
    scene.scrape(&mut app, &payloads::source_proxy_response(503), true);
    scene.lab.wire.advance(20 * SECOND);
    scene.scrape(&mut app, &payloads::source_proxy_response(503), false);
    let flow = flows(&scene.records(&[CLIENT]))[0].clone();
    for record in [flow, scene.only_failure(&[CLIENT])] {
        assert_eq!(codes(&record), (Some(Reason::PlaintextToStrict), Some(Cause::MtlsNotPushed)));
        assert!(record.failure.is_some_and(|failure| failure.status == Some(503) && failure.push_again.is_some()));
    }
}

#[test]
fn a_flow_keeps_its_route_if_its_pod_leaves_the_service_before_the_verdict() {
    let service =
        |cluster: Cluster, endpoint| cluster.vip("shop/web", "10.96.0.5", &[endpoint], &[("tcp", 8080, 8080)]);
    let mut scene = Scene::of(service(strict_pods().sidecar("shop/web-1", "10.244.1.21"), ENDPOINTS[0]));
    let mut app = scene.lab.connect_captured(CLIENT, "10.96.0.5:8080");
    let mut up = scene.lab.connect_upstream(CLIENT, POD_PORT, SERVER);
    scene.lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    scene.lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls("web.shop.svc.cluster.local", 8080));
    scene.lab.wire.send(&mut up, Sender::Server, &payloads::SERVER_HELLO);
    let mut local = scene.lab.connect_local(SERVER, 8080);
    scene.lab.wire.send(&mut local, Sender::Client, &payloads::OTHER);
    scene.lab.wire.send(&mut app, Sender::Server, &payloads::OTHER);
    scene.apply(Duration::from_micros(10), service(Cluster::default(), ("web-1", "10.244.1.21")));
    for pods in [&[CLIENT][..], &[CLIENT, SERVER]] {
        assert_eq!(flows(&scene.records(pods))[0].verdict.reason, Some(Reason::ServiceVipTcp), "{pods:?}");
    }
}
