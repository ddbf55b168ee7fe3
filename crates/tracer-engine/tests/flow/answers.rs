//! Calls without an HTTP answer: either the application's answer is not HTTP, or the call fails. If the request reached
//! the application, the verdict must still name the route that the request took.

use crate::lab::{ExpectedVerdict, Lab, check, endpoint, flows, key};
use crate::meshes::{CLIENT, DB, DB_HOST, NOMESH, basic, close_all, registry_only, strict};
use crate::wire::{Sender, payloads};
use std::time::Duration;
use tracer_engine::record::{EvidenceKind, FlowOutcome, LegKind, Record};
use tracer_engine::socket::{ConnectError, HttpResponse, Payload, ResponseBody, Unreachable};
use tracer_istio::mesh::facts::{Fact, JwtRule, RequestAuthentication};
use tracer_istio::verdict::{Reason, Symptom};
use tracer_istio::walk::outcome::Component;

/// Returns three answers that an HTTP proxy rejects: the echo of its own request, the greeting of a mail server, and an
/// HTTP response with an invalid header. The probes do not check whether headers are valid, so the third answer is
/// represented by an ordinary 200 response.
fn non_http_answers() -> [Payload; 3] {
    [payloads::http("echoed"), payloads::OTHER, payloads::direct_response(200)]
}

/// Returns the possible bodies of the error that a proxy sends if the application's answer is not HTTP. The response to
/// a HEAD request has no body.
fn error_bodies() -> [Option<ResponseBody>; 2] {
    [Some(ResponseBody::UpstreamConnectError), None]
}

/// Checks the verdict (class, reason, cause and security), and that every record of the call has the symptom
/// `answer-not-http`.
fn check_symptom(lab: &Lab, from: &str, to: &str, expected: [&'static str; 4]) {
    check(lab, from, to, expected);
    for records in [lab.records_of_all(), lab.records_of(&[from]), lab.records_of(&[to])] {
        for flow in flows(&records) {
            assert_eq!(flow.symptom, Some(Symptom::AnswerNotHttp), "{flow:#?}");
        }
    }
}

/// Generates the events of the connection between the destination's proxy and its application. The proxy sends a
/// request, the application answers, and the proxy resets the connection.
fn play_local_answer(lab: &mut Lab, at: &str, port: u16, answer: &Payload) {
    let mut local = lab.connect_local(at, port);
    lab.wire.send(&mut local, Sender::Client, &payloads::http("x"));
    lab.wire.send(&mut local, Sender::Server, answer);
    lab.wire.reset(&local, Sender::Client);
}

#[test]
fn names_the_headless_route_with_two_proxies() {
    for (answer, body) in
        non_http_answers().into_iter().flat_map(|answer| error_bodies().map(|body| (answer.clone(), body)))
    {
        let mut lab = basic();
        let mut app = lab.connect_captured(CLIENT, "10.244.1.20:9300");
        lab.wire.send(&mut app, Sender::Client, &payloads::http("10.244.1.20:9300"));
        let mut up = lab.connect_upstream(CLIENT, "10.244.1.20:9300", DB);
        lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls(DB_HOST, 9300));
        lab.wire.send(&mut up, Sender::Server, &payloads::SERVER_HELLO);
        play_local_answer(&mut lab, DB, 9300, &answer);
        lab.wire.send(&mut app, Sender::Server, &payloads::response(502, Some(true), body));
        close_all(&mut lab, &[&app]);
        check(&lab, CLIENT, DB, ["headless-fallback", "any-host", "", "mutual-tls"]);
        // The client's node sees only the 502. If the 502 has no body, the application itself may have sent it. In that
        // case, the record has no symptom.
        let symptom = body.map(|_| Symptom::AnswerNotHttp);
        assert_eq!(symptoms(&lab.records_of(&[CLIENT])), [symptom]);
    }
}

fn symptoms(records: &[Record]) -> Vec<Option<Symptom>> {
    flows(records).into_iter().map(|flow| flow.symptom).collect()
}

#[test]
fn names_the_headless_route_with_only_a_source_proxy() {
    for body in error_bodies() {
        let mut lab = basic();
        let mut app = lab.connect_captured(CLIENT, "10.244.1.41:9700");
        lab.wire.send(&mut app, Sender::Client, &payloads::http("10.244.1.41:9700"));
        let mut up = lab.connect_upstream(CLIENT, "10.244.1.41:9700", "data/mix-1");
        lab.wire.send(&mut up, Sender::Client, &payloads::http("10.244.1.41:9700"));
        lab.wire.send(&mut up, Sender::Server, &payloads::OTHER);
        lab.wire.send(&mut app, Sender::Server, &payloads::response(502, Some(false), body));
        close_all(&mut lab, &[&app]);
        check_symptom(&lab, CLIENT, "data/mix-1", ["headless-fallback", "any-host", "", "none"]);
    }
}

#[test]
fn names_the_passthrough_with_only_a_source_proxy() {
    for body in error_bodies() {
        let mut lab = basic();
        let mut app = lab.connect_captured(CLIENT, "10.244.1.11:9200");
        lab.wire.send(&mut app, Sender::Client, &payloads::http("10.244.1.11:9200"));
        let mut up = lab.connect_upstream(CLIENT, "10.244.1.11:9200", NOMESH);
        lab.wire.send(&mut up, Sender::Client, &payloads::http("10.244.1.11:9200"));
        lab.wire.send(&mut up, Sender::Server, &payloads::OTHER);
        lab.wire.send(&mut app, Sender::Server, &payloads::response(502, Some(false), body));
        close_all(&mut lab, &[&app]);
        check_symptom(&lab, CLIENT, NOMESH, ["unmeshed", "passthrough", "", "none"]);
    }
}

#[test]
fn names_the_uncaptured_source_with_only_a_destination_proxy() {
    for (answer, body) in
        non_http_answers().into_iter().flat_map(|answer| error_bodies().map(|body| (answer.clone(), body)))
    {
        let mut lab = basic();
        let mut app = lab.connect(NOMESH, "10.244.1.20:9300");
        lab.accept_at(&mut app, DB);
        lab.wire.send(&mut app, Sender::Client, &payloads::http("10.244.1.20:9300"));
        play_local_answer(&mut lab, DB, 9300, &answer);
        lab.wire.send(&mut app, Sender::Server, &payloads::response(502, Some(false), body));
        close_all(&mut lab, &[&app]);
        check_symptom(&lab, NOMESH, DB, ["unmeshed", "source-uncaptured", "source-not-in-mesh", "none"]);
    }
}

/// The application accepts the proxy's connection, but closes it without an answer. So the proxy answers 503, although
/// its connect succeeded.
#[test]
fn names_the_route_if_the_application_closes() {
    let mut lab = basic();
    let mut app = lab.connect(NOMESH, "10.244.1.20:9300");
    lab.accept_at(&mut app, DB);
    lab.wire.send(&mut app, Sender::Client, &payloads::http("10.244.1.20:9300"));
    let mut local = lab.connect_local(DB, 9300);
    lab.wire.send(&mut local, Sender::Client, &payloads::http("10.244.1.20:9300"));
    lab.wire.close(&local, Sender::Server);
    lab.wire.send(
        &mut app,
        Sender::Server,
        &payloads::response(503, Some(false), Some(ResponseBody::UpstreamConnectError)),
    );
    close_all(&mut lab, &[&app]);
    let expected = ExpectedVerdict { codes: ["unmeshed", "source-uncaptured", "source-not-in-mesh", "none"] };
    expected.check(&lab.records_of_all(), true);
    // The client's node sees only the 503. The proxy would also answer 503 if the application did not listen. This node
    // cannot distinguish the two cases, so it lists the correct reason only as a candidate.
    let records = lab.records_of(&[NOMESH]);
    let [flow] = flows(&records)[..] else { panic!("{records:#?}") };
    assert!(flow.verdict.candidates.iter().any(|open| open.reason == Reason::SourceUncaptured), "{flow:#?}");
}

/// The proxy forwards the request over a connection that was already open. So the events show only the connection
/// between the application and its proxy.
#[test]
fn names_the_route_over_a_pooled_connection() {
    let mut lab = basic();
    let mut app = lab.connect_captured(CLIENT, "10.244.1.20:9300");
    lab.wire.send(&mut app, Sender::Client, &payloads::http("10.244.1.20:9300"));
    lab.wire.send(
        &mut app,
        Sender::Server,
        &payloads::response(502, Some(true), Some(ResponseBody::UpstreamConnectError)),
    );
    close_all(&mut lab, &[&app]);
    check_symptom(&lab, CLIENT, CLIENT, ["headless-fallback", "any-host", "", "mutual-tls"]);
}

/// The route's timeout expires, and the source's proxy answers 504.
#[test]
fn names_the_route_if_the_application_is_too_slow() {
    let mut lab = basic();
    let mut app = lab.connect_captured(CLIENT, "10.244.1.20:9300");
    lab.wire.send(&mut app, Sender::Client, &payloads::http("10.244.1.20:9300"));
    let mut up = lab.connect_upstream(CLIENT, "10.244.1.20:9300", DB);
    lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls(DB_HOST, 9300));
    lab.wire.send(&mut up, Sender::Server, &payloads::SERVER_HELLO);
    let mut local = lab.connect_local(DB, 9300);
    lab.wire.send(&mut local, Sender::Client, &payloads::http("10.244.1.20:9300"));
    lab.wire.advance(Duration::from_secs(1));
    lab.wire.send(&mut app, Sender::Server, &payloads::response(504, Some(false), Some(ResponseBody::Other)));
    close_all(&mut lab, &[&app]);
    check(&lab, CLIENT, DB, ["headless-fallback", "any-host", "", "mutual-tls"]);
}

/// The called application has no proxy, and closes the connection without an answer. So the source's proxy answers 503.
#[test]
fn names_the_route_if_an_application_without_a_proxy_closes() {
    let mut lab = basic();
    let mut app = lab.connect_captured(CLIENT, "10.244.1.11:9200");
    lab.wire.send(&mut app, Sender::Client, &payloads::http("10.244.1.11:9200"));
    let mut up = lab.connect_upstream(CLIENT, "10.244.1.11:9200", NOMESH);
    lab.wire.send(&mut up, Sender::Client, &payloads::http("10.244.1.11:9200"));
    lab.wire.close(&up, Sender::Server);
    lab.wire.send(
        &mut app,
        Sender::Server,
        &payloads::response(503, Some(false), Some(ResponseBody::UpstreamConnectError)),
    );
    close_all(&mut lab, &[&app]);
    check(&lab, CLIENT, NOMESH, ["unmeshed", "passthrough", "", "none"]);
}

/// The application resets the connection after the TCP handshake. The completed handshake proves that the application
/// listens, so the reason must not be `app-not-listening`.
#[test]
fn names_the_route_if_an_application_without_a_proxy_resets() {
    let mut lab = basic();
    let mut app = lab.connect(NOMESH, "10.244.1.41:9999");
    lab.accept_at(&mut app, "data/mix-1");
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    lab.wire.reset(&app, Sender::Server);
    check(&lab, NOMESH, "data/mix-1", ["unmeshed", "not-in-mesh", "", "none"]);
    assert_eq!(flows(&lab.records_of_all())[0].outcome, FlowOutcome::Reset);

    let mut lab = basic();
    let mut app = lab.connect_captured(CLIENT, "10.244.1.11:9999");
    let mut up = lab.connect_upstream(CLIENT, "10.244.1.11:9999", NOMESH);
    lab.relay(&mut [&mut app, &mut up], Sender::Client, &payloads::OTHER);
    lab.wire.reset(&up, Sender::Server);
    lab.wire.reset(&app, Sender::Server);
    check(&lab, CLIENT, CLIENT, ["unmeshed", "passthrough", "", "none"]);
}

#[test]
fn recognizes_a_token_that_the_sidecar_refuses() {
    for (answer, reason, end) in [
        (payloads::response(401, Some(false), None), Reason::TokenRefused, Component::DestinationProxy),
        (payloads::app_response(401), Reason::SourceUncaptured, Component::Application),
        // The probes read only a part of this answer's headers. A 401 from the sidecar is so short that the probes
        // would have read all its headers. So this 401 must come from the application.
        (payloads::response(401, None, None), Reason::SourceUncaptured, Component::Application),
    ] {
        let mut lab = basic();
        let rules = vec![JwtRule::default()];
        let policy = RequestAuthentication { key: key("data/jwt"), selector: None, targets: Vec::new(), rules };
        lab.cluster.facts.push(Fact::RequestAuthentication(policy));
        let mut app = lab.connect(NOMESH, "10.244.1.20:9200");
        lab.accept_at(&mut app, DB);
        lab.wire.send(&mut app, Sender::Client, &payloads::http("10.244.1.20:9200"));
        lab.wire.send(&mut app, Sender::Server, &answer);
        close_all(&mut lab, &[&app]);
        for records in [lab.records_of_all(), lab.records_of(&[NOMESH])] {
            let [flow] = flows(&records)[..] else { panic!("{records:#?}") };
            assert_eq!((flow.verdict.reason, flow.ended_at), (Some(reason), Some(end)), "{flow:#?}");
        }
    }
}

/// A mail server sends its greeting while the request is on its way.
#[test]
fn recognizes_a_request_after_an_early_greeting() {
    let mut lab = basic();
    let mut app = lab.connect(NOMESH, "10.244.1.50:2525");
    lab.accept_at(&mut app, "data/srv-0");
    lab.wire.send(&mut app, Sender::Client, &payloads::http("10.244.1.50:2525"));
    let mut local = lab.connect_local("data/srv-0", 2525);
    lab.wire.send(&mut local, Sender::Server, &payloads::OTHER);
    lab.wire.send(&mut local, Sender::Client, &payloads::http("10.244.1.50:2525"));
    lab.wire.reset(&local, Sender::Client);
    lab.wire.send(
        &mut app,
        Sender::Server,
        &payloads::response(502, Some(false), Some(ResponseBody::UpstreamConnectError)),
    );
    close_all(&mut lab, &[&app]);
    check_symptom(&lab, NOMESH, "data/srv-0", ["unmeshed", "source-uncaptured", "source-not-in-mesh", "none"]);

    // The server again sends its greeting before the request arrives. This time, the port is a TCP port, and only the
    // client has a proxy.
    let mut lab = basic();
    let mut app = lab.connect_captured(CLIENT, "10.244.1.41:9702");
    let mut up = lab.connect_upstream(CLIENT, "10.244.1.41:9702", "data/mix-1");
    lab.relay(&mut [&mut up, &mut app], Sender::Server, &payloads::OTHER);
    lab.relay(&mut [&mut app, &mut up], Sender::Client, &payloads::http("10.244.1.41:9702"));
    close_all(&mut lab, &[&app, &up]);
    check_symptom(&lab, CLIENT, "data/mix-1", ["opaque-tcp", "headless-tcp", "", "none"]);
}

/// As in the previous test, the server sends its greeting before the request arrives. But now mesh TLS encrypts the
/// request, so the destination's node first sees it when the proxy forwards it to the application.
#[test]
fn recognizes_a_request_after_an_early_greeting_behind_mesh_tls() {
    let mut lab = basic();
    let mut app = lab.connect_captured(CLIENT, "10.244.1.50:2525");
    lab.wire.send(&mut app, Sender::Client, &payloads::http("10.244.1.50:2525"));
    let mut up = lab.connect_upstream(CLIENT, "10.244.1.50:2525", "data/srv-0");
    lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls("srv.data.svc.cluster.local", 2525));
    lab.wire.send(&mut up, Sender::Server, &payloads::SERVER_HELLO);
    let mut local = lab.connect_local("data/srv-0", 2525);
    lab.wire.send(&mut local, Sender::Server, &payloads::OTHER);
    lab.wire.send(&mut local, Sender::Client, &payloads::http("10.244.1.50:2525"));
    lab.wire.reset(&local, Sender::Client);
    lab.wire.send(
        &mut app,
        Sender::Server,
        &payloads::response(502, Some(true), Some(ResponseBody::UpstreamConnectError)),
    );
    close_all(&mut lab, &[&app]);
    check_symptom(&lab, CLIENT, "data/srv-0", ["headless-fallback", "any-host", "", "mutual-tls"]);
    let records = lab.records_of(&["data/srv-0"]);
    let [flow] = flows(&records)[..] else { panic!("{records:#?}") };
    assert_eq!(flow.verdict.reason, Some(Reason::AnyHost), "{flow:#?}");
}

/// On the destination's node, the verdict is certain as soon as the proxy has forwarded the request. The engine must
/// still wait for the application's answer before it emits the record, because the symptom depends on this answer.
#[test]
fn waits_for_a_late_answer() {
    let mut lab = basic();
    let mut app = lab.connect(NOMESH, "10.244.1.20:9300");
    lab.accept_at(&mut app, DB);
    lab.wire.send(&mut app, Sender::Client, &payloads::http("10.244.1.20:9300"));
    let mut local = lab.connect_local(DB, 9300);
    lab.wire.send(&mut local, Sender::Client, &payloads::http("10.244.1.20:9300"));
    lab.wire.advance(Duration::from_secs(1));
    lab.wire.send(&mut local, Sender::Server, &payloads::OTHER);
    lab.wire.send(
        &mut app,
        Sender::Server,
        &payloads::response(502, Some(false), Some(ResponseBody::UpstreamConnectError)),
    );
    check_symptom(&lab, NOMESH, DB, ["unmeshed", "source-uncaptured", "source-not-in-mesh", "none"]);
}

#[test]
fn reports_no_symptom_for_http_answers() {
    for status in [200, 404, 502, 503] {
        let mut lab = basic();
        let mut app = lab.connect(NOMESH, "10.244.1.20:9300");
        lab.accept_at(&mut app, DB);
        lab.wire.send(&mut app, Sender::Client, &payloads::http("10.244.1.20:9300"));
        play_local_answer(&mut lab, DB, 9300, &payloads::direct_response(status));
        lab.wire.send(&mut app, Sender::Server, &payloads::app_response(status));
        close_all(&mut lab, &[&app]);
        assert_eq!(symptoms(&lab.records_of_all()), [None], "{status}");
        assert_eq!(symptoms(&lab.records_of(&[DB])), [None], "{status}");
    }
}

/// The symptom `answer-not-http` requires an HTTP request that reached an application. Neither call in this test has
/// such a request. The first call is not HTTP, and the second call ends at the source's proxy.
#[test]
fn reports_the_symptom_only_for_delivered_http_requests() {
    let mut lab = basic();
    let mut app = lab.connect(NOMESH, "10.244.1.41:9702");
    lab.accept_at(&mut app, "data/mix-1");
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    lab.wire.send(&mut app, Sender::Server, &payloads::OTHER);
    close_all(&mut lab, &[&app]);
    assert_eq!(symptoms(&lab.records_of_all()), [None]);

    let mut lab = registry_only();
    let mut app = lab.connect_captured(CLIENT, "10.244.1.20:9200");
    lab.wire.send(&mut app, Sender::Client, &payloads::http("10.244.1.20:9200"));
    lab.wire.send(&mut app, Sender::Server, &payloads::source_proxy_response(502));
    close_all(&mut lab, &[&app]);
    check(&lab, CLIENT, CLIENT, ["rejected", "no-virtual-host", "http-named-headless-port", ""]);
    assert_eq!(symptoms(&lab.records_of_all()), [None]);
}

/// The client waits, because in its protocol the server sends first. But the destination's proxy waits for the client's
/// first bytes, to detect the protocol.
#[test]
fn a_silent_client_stalls_at_the_destination() {
    let mut lab = basic();
    let app = lab.connect_captured(CLIENT, "10.244.1.50:2727");
    let up = lab.connect_upstream(CLIENT, "10.244.1.50:2727", "data/srv-0");
    lab.wire.advance(Duration::from_secs(6));
    close_all(&mut lab, &[&app, &up]);
    check(&lab, CLIENT, "data/srv-0", ["rejected", "server-first-stall", "destination-sniffs", "none"]);
}

#[test]
fn a_silent_client_outside_the_mesh_stalls_at_the_destination() {
    let mut lab = basic();
    let mut app = lab.connect(NOMESH, "10.244.1.50:2626");
    lab.accept_at(&mut app, "data/srv-0");
    lab.wire.advance(Duration::from_secs(6));
    close_all(&mut lab, &[&app]);
    check(&lab, NOMESH, "data/srv-0", ["rejected", "server-first-stall", "destination-sniffs", "none"]);
}

#[test]
fn reports_app_not_listening_behind_mesh_tls() {
    let mut lab = basic();
    let mut app = lab.connect_captured(CLIENT, "10.244.1.20:9800");
    let mut up = lab.connect_upstream(CLIENT, "10.244.1.20:9800", DB);
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls(DB_HOST, 9800));
    lab.refuse_local(DB, 9800);
    lab.wire.reset(&up, Sender::Server);
    lab.wire.close(&app, Sender::Server);
    check(&lab, CLIENT, DB, ["rejected", "app-not-listening", "", "mutual-tls"]);
}

#[test]
fn reports_app_not_listening_on_an_undeclared_port() {
    let mut lab = basic();
    let mut app = lab.connect_captured(CLIENT, "10.244.1.20:9999");
    let mut up = lab.connect_upstream(CLIENT, "10.244.1.20:9999", DB);
    lab.relay(&mut [&mut app, &mut up], Sender::Client, &payloads::OTHER);
    lab.refuse_local(DB, 9999);
    lab.wire.reset(&up, Sender::Server);
    lab.wire.reset(&app, Sender::Server);
    check(&lab, CLIENT, DB, ["rejected", "app-not-listening", "", "none"]);
}

#[test]
fn strict_mtls_rejects_plaintext_before_it_reaches_a_closed_port() {
    let mut lab = strict();
    let mut app = lab.connect_captured(CLIENT, "10.244.1.20:9999");
    let mut up = lab.connect_upstream(CLIENT, "10.244.1.20:9999", DB);
    lab.relay(&mut [&mut app, &mut up], Sender::Client, &payloads::OTHER);
    lab.wire.reset(&up, Sender::Server);
    lab.wire.reset(&app, Sender::Server);
    check(&lab, CLIENT, DB, ["rejected", "plaintext-to-strict", "port-undeclared", "none"]);
}

#[test]
fn reports_app_not_listening_without_proxies() {
    let mut lab = basic();
    let app = lab.connect(NOMESH, "10.244.1.41:9999");
    lab.wire.fail(&app, ConnectError::Refused);
    check(&lab, NOMESH, NOMESH, ["rejected", "app-not-listening", "", ""]);
}

#[test]
fn reports_timed_out_if_the_proxy_gives_up() {
    let mut lab = basic();
    let mut app = lab.connect_captured(CLIENT, "10.244.1.99:9300");
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    let proxy = lab.proxy_process(CLIENT, 0);
    let up = lab.wire.connect(proxy, endpoint("10.244.1.99:9300"));
    for (count, after) in [(1, 1), (2, 2), (3, 4)] {
        lab.wire.advance(Duration::from_secs(after));
        lab.wire.retransmit(&up, count);
    }
    lab.wire.advance(Duration::from_secs(3));
    lab.wire.fail(&up, ConnectError::Abandoned);
    lab.wire.reset(&app, Sender::Server);
    check(&lab, CLIENT, CLIENT, ["rejected", "timed-out", "", ""]);
}

#[test]
fn reports_abandoned_if_the_application_gives_up() {
    let mut lab = basic();
    let app = lab.connect(NOMESH, "10.244.1.99:9300");
    lab.wire.advance(Duration::from_secs(3));
    lab.wire.fail(&app, ConnectError::Abandoned);
    check(&lab, NOMESH, NOMESH, ["rejected", "abandoned", "", ""]);
}

/// A connect error with the expected reason, cause and outcome.
type IcmpCase = (ConnectError, &'static str, &'static str, FlowOutcome);

/// The connect errors that an ICMP message causes.
const ICMP_CASES: [IcmpCase; 6] = [
    (ConnectError::Unreachable(Unreachable::Host), "unreachable", "EHOSTUNREACH", FlowOutcome::Unreachable),
    (ConnectError::Unreachable(Unreachable::Network), "unreachable", "ENETUNREACH", FlowOutcome::Unreachable),
    (ConnectError::Unreachable(Unreachable::Protocol), "unreachable", "EPROTO", FlowOutcome::Unreachable),
    (ConnectError::Unreachable(Unreachable::Prohibited), "unreachable", "EACCES", FlowOutcome::Unreachable),
    (ConnectError::Unreachable(Unreachable::Other), "unreachable", "", FlowOutcome::Unreachable),
    (ConnectError::RefusedByIcmp, "refused", "icmp-port-unreachable", FlowOutcome::Refused),
];

fn check_icmp_error(lab: &Lab, from: &str, leg: LegKind, (error, reason, cause, outcome): IcmpCase) {
    // `check` compares only `Verdict::causes`. An errno such as `EACCES` is in `Verdict::kernel` and is compared below.
    let cause_without_errno = if reason == "refused" { cause } else { "" };
    check(lab, from, from, ["rejected", reason, cause_without_errno, ""]);
    let records = lab.records_of_all();
    let [flow] = flows(&records)[..] else { panic!("{records:#?}") };
    assert_eq!(flow.verdict.cause_codes().next().unwrap_or_default(), cause, "{error:?}: {flow:#?}");
    assert_eq!((flow.outcome, flow.ended_at), (outcome, Some(Component::Network)), "{error:?}: {flow:#?}");
    let kind = if outcome == FlowOutcome::Refused { EvidenceKind::Refused } else { EvidenceKind::Unreachable };
    assert!(flow.evidence.iter().any(|seen| (seen.kind, seen.leg) == (kind, leg)), "{error:?}: {flow:#?}");
}

#[test]
fn reports_an_icmp_error_to_an_application() {
    for case in ICMP_CASES {
        let mut lab = basic();
        let app = lab.connect(NOMESH, "10.244.1.99:9300");
        lab.wire.advance(Duration::from_millis(1));
        lab.wire.fail(&app, case.0);
        check_icmp_error(&lab, NOMESH, LegKind::App, case);
    }
}

/// For TCP, the proxy tries to connect once, and then resets the application's connection. For HTTP, the proxy tries
/// three times, and then answers 503.
#[test]
fn reports_an_icmp_error_to_a_proxy() {
    let http = payloads::http("10.244.1.99:9200");
    let calls: [(&str, &Payload, usize); 2] =
        [("10.244.1.99:9300", &payloads::OTHER, 1), ("10.244.1.99:9200", &http, 3)];
    for (case, (to, sends, tries)) in ICMP_CASES.into_iter().flat_map(|case| calls.map(|call| (case, call))) {
        let mut lab = basic();
        let mut app = lab.connect_captured(CLIENT, to);
        lab.wire.send(&mut app, Sender::Client, sends);
        for _ in 0..tries {
            let proxy = lab.proxy_process(CLIENT, 0);
            let up = lab.wire.connect(proxy, endpoint(to));
            lab.wire.advance(Duration::from_millis(1));
            lab.wire.fail(&up, case.0);
        }
        if tries > 1 {
            lab.wire.send(&mut app, Sender::Server, &payloads::source_proxy_response(503));
            lab.wire.close(&app, Sender::Client);
        } else {
            lab.wire.reset(&app, Sender::Server);
        }
        check_icmp_error(&lab, CLIENT, LegKind::Upstream, case);
    }
}

/// The client's proxy refuses the request with 502, because its outbound policy is REGISTRY_ONLY. But the facts have no
/// mesh configuration, so the simulation assumes ALLOW_ANY and expects the proxy to forward the request.
#[test]
fn does_not_claim_a_route_that_the_proxy_refused() {
    let Payload::HttpResponse(response) = payloads::source_proxy_response(502) else { panic!("a response") };
    let answer = Payload::HttpResponse(HttpResponse { empty_body: Some(true), body: None, ..response });
    let mut lab = basic();
    let mut app = lab.connect_captured(CLIENT, "10.244.1.11:80");
    lab.wire.send(&mut app, Sender::Client, &payloads::http("10.244.1.11:80"));
    lab.wire.send(&mut app, Sender::Server, &answer);
    close_all(&mut lab, &[&app]);
    let records = lab.records_of(&[CLIENT]);
    let [flow] = flows(&records)[..] else { panic!("{records:#?}") };
    assert_eq!(flow.verdict.reason, Some(Reason::FactsContradictEvidence), "{flow:#?}");
}
