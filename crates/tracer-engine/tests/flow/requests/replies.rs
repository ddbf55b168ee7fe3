//! Answers that a proxy writes itself, and TLS that a server does not expect.

use super::{CLIENT, PLAIN, PLAIN_SERVER, SECOND, SERVER, Scene, UNANSWERED, candidates, details};
use crate::lab::{flows, key};
use crate::wire::{Connection, Sender, payloads};
use tracer_engine::record::{FlowRecord, Record};
use tracer_engine::replies::{HeadSign, REPLIES};
use tracer_engine::socket::{
    ClientHello, Close, Dialogue, FinSender, HttpResponse, Payload, Protocol, ResponseBody, SocketChange,
};
use tracer_istio::mesh::facts::{
    AuthorizationAction, AuthorizationPolicy, ClientTls, ClientTlsMode, DestinationRule, Fact, FaultAbort, HttpMatch,
    HttpRoute, JwtRule, MtlsMode, RequestAuthentication, RouteDestination, RouteTimeouts, StringMatch, Timestamp,
    TrafficPolicy, VirtualService, WasmPlugin,
};
use tracer_istio::verdict::{Basis, Cause, Class, Reason};
use tracer_istio::walk::outcome::Component;

const OWN: Option<bool> = Some(false);
const FORWARDED: Option<bool> = Some(true);

fn token_rule() -> Fact {
    let (key, rules) = (key("shop/login"), vec![JwtRule::default()]);
    Fact::RequestAuthentication(RequestAuthentication { key, selector: None, targets: Vec::new(), rules })
}

fn custom_policy() -> Fact {
    let (key, action) = (key("shop/ask"), AuthorizationAction::Custom { provider: "opa".into() });
    let (targets, rules) = (Vec::new(), Vec::new());
    Fact::AuthorizationPolicy(AuthorizationPolicy { targets, key, selector: None, action, dry_run: false, rules })
}

fn plugin() -> Fact {
    let (key, targets, traffic) = (key("shop/limit"), Vec::new(), Vec::new());
    Fact::WasmPlugin(WasmPlugin {
        key,
        selector: None,
        targets,
        is_network_filter: false,
        is_before_policies: false,
        traffic,
    })
}

/// Returns routes for `shop/web` that treat the path `/own` in a way of their own.
pub(super) fn routes(response: Option<u16>, abort: Option<FaultAbort>) -> Fact {
    let to_web = vec![RouteDestination { host: "web".into(), port: None, subset: None, weight: 0 }];
    let (name, timeouts) = ("".into(), RouteTimeouts::default());
    let usual = HttpRoute {
        name,
        matches: Vec::new(),
        route: to_web,
        response: None,
        abort: None,
        effects: None,
        timeouts,
        delegate: None,
    };
    let matches = vec![HttpMatch { uri: Some(StringMatch::Exact("/own".into())), ..HttpMatch::default() }];
    Fact::VirtualService(VirtualService {
        key: key("shop/chaos"),
        created: Timestamp(1),
        hosts: vec!["web".into()],
        gateways: Vec::new(),
        export_to: None,
        http: vec![HttpRoute { matches, response, abort, ..usual.clone() }, usual],
        tls: Vec::new(),
        tcp: Vec::new(),
        manager: None,
    })
}

fn scene_with(facts: impl IntoIterator<Item = Fact>) -> Scene {
    let mut scene = Scene::new();
    scene.lab.cluster.facts.extend(facts);
    scene
}

fn reply(status: u16, upstream_service_time: Option<bool>, body: Option<ResponseBody>) -> Payload {
    let empty_body = Some(matches!(body, None | Some(ResponseBody::EmptyThenClose)));
    Payload::HttpResponse(HttpResponse { status, upstream_service_time, envoy: true, empty_body, body })
}

/// Returns the only record that is rejected or counts failed requests.
fn only_problem(scene: &Scene, pods: &[&str]) -> FlowRecord {
    let is_problem = |record: Record| match record {
        Record::Failure(record) => Some(*record),
        Record::Flow(record) => Some(*record).filter(|flow| flow.verdict.class == Class::Rejected),
        _ => None,
    };
    let mut problems: Vec<_> = scene.records(pods).into_iter().filter_map(is_problem).collect();
    assert_eq!(problems.len(), 1, "{problems:#?}");
    problems.remove(0)
}

fn get(mut scene: Scene, response: &Payload, is_first: bool) -> Scene {
    let (mut app, _) = if is_first { scene.begin_call() } else { scene.kept_alive_call() };
    if is_first {
        scene.lab.wire.send(&mut app, Sender::Server, response);
    }
    scene.answer(&app, response, is_first);
    scene
}

fn name_of(record: &FlowRecord) -> Option<(Reason, Option<Cause>)> {
    Some((record.verdict.reason?, record.verdict.cause()))
}

fn writer(record: &FlowRecord) -> Option<Component> {
    record.failure.as_ref()?.written_by
}

#[test]
fn each_named_row_gives_its_reason_to_a_first_and_to_a_later_request() {
    use tracer_engine::replies::Feature::{Policy, Provider, TokenRule};
    for (row, is_first) in
        REPLIES.iter().filter(|row| row.verdict().is_some()).flat_map(|row| [(row, true), (row, false)])
    {
        // The client's own sidecar has no policies, and its answers without a phrase have the next tests.
        let is_at_server = matches!(row.needs, [Policy | Provider | TokenRule]);
        if is_at_server && row.phrase.is_none() {
            continue;
        }
        let body = row.phrase.or((row.head == HeadSign::Closing).then_some(ResponseBody::EmptyThenClose));
        let response = reply(row.statuses.first().copied().unwrap_or(418), Some(is_at_server), body);
        let mut scene = scene_with([token_rule(), custom_policy(), plugin()]);
        let mut app = scene.lab.connect_captured(CLIENT, super::VIP);
        scene.lab.wire.send(&mut app, Sender::Client, &payloads::http("web"));
        scene.lab.wire.send(
            &mut app,
            Sender::Server,
            &if is_first { response.clone() } else { payloads::app_response(200) },
        );
        scene.lab.wire.advance(SECOND * 3 * u32::from(!is_first));
        scene.answer(&app, &response, is_first);
        let record = only_problem(&scene, &[CLIENT]);
        let by = if is_at_server { Component::DestinationProxy } else { Component::SourceProxy };
        assert_eq!((name_of(&record), writer(&record)), (row.verdict(), Some(by)), "{row:?} {is_first}: {record:#?}");
        assert_eq!(record.proxy_logs, []);
    }
}

#[test]
fn a_phrase_behind_the_clients_proxy_needs_its_object_and_names_it() {
    for (status, body, fact, object) in [
        (401, ResponseBody::TokenExpired, token_rule(), "The server's proxy has RequestAuthentication shop/login."),
        (429, ResponseBody::LocalRateLimited, plugin(), "The server's proxy has WasmPlugin shop/limit."),
        (429, ResponseBody::RateLimited, plugin(), "The server's proxy has WasmPlugin shop/limit."),
    ] {
        let response = reply(status, FORWARDED, Some(body));
        assert_eq!(get(Scene::new(), &response, false).failures(&[CLIENT]), [], "{body:?}");
        let record = only_problem(&get(scene_with([fact]), &response, false), &[CLIENT]);
        assert_eq!((details(&record), writer(&record)), (object, Some(Component::DestinationProxy)));
    }
}

#[test]
fn a_fault_names_its_virtual_service_with_any_status() {
    let abort = FaultAbort { status: 429, per_million: 500_000 };
    for status in [429, 503] {
        let response = reply(status, OWN, Some(ResponseBody::FaultAbort));
        let record = only_problem(&get(scene_with([routes(None, Some(abort))]), &response, false), &[CLIENT]);
        assert_eq!(details(&record), "The fault is in VirtualService shop/chaos, spec.http[0].fault.abort.");
        assert_eq!(record.failure.unwrap().response_flag, Some("FI"));
    }
}

#[test]
fn an_external_denial_is_named_only_where_the_applications_answers_are_seen() {
    let denial = reply(403, FORWARDED, Some(ResponseBody::Other));
    for is_first in [true, false] {
        assert_eq!(get(Scene::new(), &denial, is_first).failures(&[CLIENT, SERVER]), []);
        let record = only_problem(&get(scene_with([custom_policy()]), &denial, is_first), &[CLIENT, SERVER]);
        assert_eq!(name_of(&record), Some((Reason::AuthorizationDenied, Some(Cause::ExternalService))));
        assert_eq!(record.verdict.basis, Basis::Predicted);
        assert!(details(&record).contains("shop/ask, which asks the external authorization service opa"));
    }

    let mut scene = scene_with([custom_policy()]);
    let (app, local) = scene.kept_alive_call();
    scene.answer(&local, &payloads::direct_response(403), false);
    scene.answer(&app, &denial, false);
    assert_eq!(scene.failures(&[CLIENT, SERVER]), [], "the application's own 403");

    let mut scene = scene_with([custom_policy()]);
    for fact in &mut scene.lab.cluster.facts {
        if let Fact::Pod(pod) = fact
            && pod.key == key(SERVER)
        {
            pod.node = "another".into();
        }
    }
    let record = only_problem(&get(scene, &denial, false), &[CLIENT]);
    assert_eq!(
        (name_of(&record), writer(&record), candidates(&record)),
        (None, None, vec![Reason::AuthorizationDenied])
    );
}

#[test]
fn a_failure_without_a_reason_names_the_log_of_its_writer_or_of_all_proxies() {
    let logs = |record: &FlowRecord| {
        record.proxy_logs.iter().map(|log| (log.pod.to_string(), log.is_enabled)).collect::<Vec<_>>()
    };
    let own = only_problem(&get(scene_with([plugin()]), &reply(418, OWN, Some(ResponseBody::Other)), false), &[CLIENT]);
    assert_eq!((candidates(&own), logs(&own)), (vec![Reason::AnsweredByFilter], vec![(CLIENT.to_owned(), false)]));

    let lost = reply(503, FORWARDED, Some(ResponseBody::UpstreamConnectError));
    assert_eq!(logs(&only_problem(&get(Scene::new(), &lost, false), &[CLIENT])), [(SERVER.to_owned(), false)]);

    let mut scene = Scene::new();
    let (app, _) = scene.kept_alive_call();
    scene.end(&app, FinSender::Peer, UNANSWERED);
    assert_eq!(logs(&only_problem(&scene, &[CLIENT])), [CLIENT, SERVER].map(|pod| (pod.to_owned(), false)));
}

#[test]
fn a_proxys_own_success_does_not_hide_its_later_errors() {
    let (fixed, preflight) = (reply(200, OWN, Some(ResponseBody::Other)), reply(200, OWN, None));
    for (facts, success, is_own) in [
        (Some(routes(Some(200), None)), &fixed, true),
        (None, &preflight, true),
        (Some(plugin()), &preflight, true),
        (None, &fixed, false),
    ] {
        let mut scene = scene_with(facts);
        let mut app = scene.lab.connect_captured(CLIENT, super::VIP);
        scene.lab.wire.send(&mut app, Sender::Client, &payloads::http("web"));
        scene.lab.wire.send(&mut app, Sender::Server, success);
        scene.lab.wire.advance(3 * SECOND);
        scene.answer(&app, &reply(503, OWN, None), false);
        assert_eq!(writer(&scene.only_failure(&[CLIENT])) == Some(Component::SourceProxy), is_own, "{success:?}");
    }
}

#[test]
fn an_answer_that_is_no_http_is_named() {
    let record = only_problem(
        &get(Scene::new(), &reply(502, FORWARDED, Some(ResponseBody::UpstreamConnectError)), false),
        &[CLIENT],
    );
    assert_eq!(
        (name_of(&record), writer(&record)),
        (Some((Reason::InvalidResponse, None)), Some(Component::DestinationProxy))
    );
}

#[test]
fn http_1_0_is_the_cause_if_a_sidecar_does_not_route_it() {
    for (is_strict, reason) in [(true, Reason::PlaintextToStrict), (false, Reason::Blackhole)] {
        let mut scene = Scene::new();
        let cluster = scene.lab.cluster.clone();
        scene.lab.cluster = if is_strict { cluster.mtls(MtlsMode::Strict) } else { cluster.registry_only() };
        let old = Payload::Http10 { host: Some("web".into()) };
        let mut app = scene.lab.connect_captured(CLIENT, super::VIP);
        scene.lab.wire.send(&mut app, Sender::Client, &old);
        if is_strict {
            let mut upstream = scene.lab.connect_upstream(CLIENT, super::VIP, SERVER);
            scene.lab.wire.send(&mut upstream, Sender::Client, &old);
            scene.lab.wire.reset(&upstream, Sender::Server);
        }
        scene.lab.wire.close(&app, Sender::Server);
        assert_eq!(name_of(&only_problem(&scene, &[CLIENT])), Some((reason, Some(Cause::Http10))));
    }
}

/// Sends `first` to a Service without sidecars, to which a DestinationRule adds TLS. Returns the app and upstream legs.
fn call_with_added_tls(ports: &[(&'static str, u16, u16)], first: &Payload) -> (Scene, Connection, Connection) {
    let tls = ClientTls { mode: ClientTlsMode::Simple, sni: None, subject_alt_names: Vec::new(), needs_secret: false };
    let mut scene = scene_with([Fact::DestinationRule(DestinationRule {
        key: key("shop/secure"),
        created: Timestamp(1),
        host: "old".into(),
        export_to: None,
        workload_selector: None,
        traffic_policy: Some(TrafficPolicy { tls: Some(tls), ..TrafficPolicy::default() }),
        subsets: Vec::new(),
        manager: None,
    })]);
    scene.lab.cluster = scene.lab.cluster.clone().vip("shop/old", "10.96.0.6", &[("old-0", "10.244.1.31")], ports);
    let mut app = scene.lab.connect_captured(CLIENT, "10.96.0.6:81");
    scene.lab.wire.send(&mut app, Sender::Client, first);
    let mut upstream = scene.lab.connect_upstream(CLIENT, "10.244.1.31:8080", PLAIN_SERVER);
    // A proxy can offer the mesh's ALPN protocols in this TLS too.
    let hello = ClientHello { sni: Some("old".into()), alpn: ["istio".into()].into_iter().collect(), complete: true };
    scene.lab.wire.send(&mut upstream, Sender::Client, &Payload::ClientHello(hello));
    (scene, app, upstream)
}

fn fail_connect(scene: &mut Scene, app: &mut Connection) {
    let failure = reply(503, OWN, Some(ResponseBody::UpstreamConnectionFailure));
    scene.lab.wire.send(app, Sender::Server, &failure);
    scene.answer(app, &failure, true);
}

#[test]
fn tls_to_a_plaintext_port_names_its_rule_and_has_a_patch_for_that_port_alone() {
    let ports = [("http", 81, 8080), ("http-other", 82, 8443)];
    for count in [1, 2] {
        let (mut scene, mut app, mut upstream) = call_with_added_tls(&ports[..count], &payloads::http("old"));
        scene.lab.wire.send(&mut upstream, Sender::Server, &payloads::direct_response(400));
        fail_connect(&mut scene, &mut app);
        let record = only_problem(&scene, &[CLIENT, PLAIN_SERVER]);
        assert_eq!(name_of(&record), Some((Reason::TlsToPlaintextPort, Some(Cause::DestinationRule))));
        assert!(details(&record).contains("DestinationRule shop/secure"), "{record:#?}");
        let weakens = record.failure.unwrap().fix.map(|fix| fix.changes[0].weakens[0].to_string());
        assert_eq!(
            weakens.as_deref(),
            (count == 1).then_some("clients will send plaintext to old.shop.svc.cluster.local:81")
        );
    }
}

#[test]
fn a_handshake_of_added_tls_is_named_by_the_side_that_ends_it() {
    for (by, sent, received, cause) in [
        (FinSender::This, 524, 900, Some(Cause::CertificateRefused)),
        (FinSender::Peer, 500, 7, None),
        (FinSender::Peer, 500, 0, None),
    ] {
        let (mut scene, mut app, upstream) = call_with_added_tls(&[("http", 81, 8080)], &payloads::http("old"));
        let dialogue = Some(Dialogue {
            protocol: Protocol::Tls,
            turns: 2,
            first_sent: 500,
            first_received: received,
            ..UNANSWERED
        });
        let (opened, received) = (Some(scene.lab.wire.now), received.into());
        let close = Close {
            opened,
            sent,
            received,
            reset: None,
            first_fin: Some(by),
            unread: false,
            timed_out: false,
            dialogue,
        };
        scene.emit(upstream.client, SocketChange::Closed(close));
        fail_connect(&mut scene, &mut app);
        assert_eq!(
            name_of(&only_problem(&scene, &[CLIENT])),
            Some((Reason::TlsOriginationFailed, cause)),
            "{received}"
        );
    }
}

#[test]
fn tls_in_tls_fails_only_if_the_inner_hello_gets_no_tls() {
    for answer in [payloads::direct_response(400), payloads::SERVER_HELLO] {
        let (mut scene, mut app, mut upstream) = call_with_added_tls(&[("tls", 81, 8080)], &payloads::tls("old"));
        scene.lab.wire.send(&mut upstream, Sender::Server, &payloads::SERVER_HELLO);
        scene.lab.wire.send(&mut app, Sender::Server, &answer);
        if answer == payloads::SERVER_HELLO {
            assert_eq!(flows(&scene.records(&[CLIENT]))[0].verdict.reason, Some(Reason::ServiceVipTcp));
            assert_eq!(scene.failures(&[CLIENT]), []);
        } else {
            let record = only_problem(&scene, &[CLIENT]);
            assert_eq!(name_of(&record), Some((Reason::TlsInTls, None)));
            assert!(details(&record).contains("DestinationRule shop/secure"), "{record:#?}");
        }
    }
}

#[test]
fn an_applications_own_tls_to_a_plaintext_port_is_named_on_either_node() {
    let mut scene = Scene::new();
    scene.plain_call(&payloads::tls("old"), &payloads::direct_response(400));
    for pods in [&[PLAIN][..], &[PLAIN_SERVER], &[PLAIN, PLAIN_SERVER]] {
        assert_eq!(name_of(&only_problem(&scene, pods)), Some((Reason::TlsToPlaintextPort, Some(Cause::AppTls))));
    }
}

#[test]
fn own_tls_to_a_plaintext_port_is_named_if_the_sidecar_drops_the_answer() {
    for (answer, expected) in
        [(payloads::direct_response(400), Reason::TlsToPlaintextPort), (payloads::SERVER_HELLO, Reason::ServiceVipTcp)]
    {
        let mut scene = Scene::new();
        let lab = &mut scene.lab;
        lab.cluster =
            lab.cluster.clone().vip("shop/old", "10.96.0.6", &[("old-0", "10.244.1.31")], &[("tcp", 81, 8080)]);
        let mut app = lab.connect_captured(CLIENT, "10.96.0.6:81");
        let mut upstream = lab.connect_upstream(CLIENT, "10.244.1.31:8080", PLAIN_SERVER);
        lab.relay(&mut [&mut app, &mut upstream], Sender::Client, &payloads::tls("old"));
        lab.wire.send(&mut upstream, Sender::Server, &answer);
        lab.wire.reset(&upstream, Sender::Server);
        lab.wire.reset(&app, Sender::Server);
        end_after_hello(&mut scene);
        for pods in [&[CLIENT][..], &[CLIENT, PLAIN_SERVER]] {
            let verdict = flows(&scene.records(pods))[0].verdict.clone();
            assert_eq!(verdict.reason, Some(expected));
            assert_eq!(verdict.security == tracer_istio::verdict::Security::AppTls, answer == payloads::SERVER_HELLO);
            assert_eq!(scene.failures(pods), []);
        }
    }
}

#[test]
fn added_tls_keeps_its_cause_if_both_hellos_are_equal() {
    let (mut scene, app, mut upstream) = call_with_added_tls(&[("tls", 81, 8080)], &payloads::tls("old"));
    for event in &mut scene.lab.wire.events {
        if let SocketChange::FirstBytes { payload, .. } = &mut event.change {
            *payload = payloads::tls("old");
        }
    }
    scene.lab.wire.send(&mut upstream, Sender::Server, &payloads::direct_response(400));
    scene.lab.wire.reset(&app, Sender::Server);
    end_after_hello(&mut scene);
    let expected = (Reason::TlsToPlaintextPort, Some(Cause::DestinationRule));
    assert_eq!(name_of(&only_problem(&scene, &[CLIENT])), Some(expected));
}

/// Makes the last event the close of a client that has sent only its ClientHello.
fn end_after_hello(scene: &mut Scene) {
    let last = scene.lab.wire.events.last_mut().map(|event| &mut event.change);
    let Some(SocketChange::Closed(close)) = last else { panic!("no close") };
    close.dialogue = Some(Dialogue { protocol: Protocol::Tls, turns: 1, first_received: 0, ..UNANSWERED });
}
