//! Calls in the meshes `basic`, `strict` and `registry_only`. `answers.rs` has more tests of failed calls, and of
//! answers that are not HTTP.
//!
//! The last argument of `check` is the expected verdict: class, reason, cause and security. An empty cause or security
//! is not checked.

use crate::lab::{Cluster, Lab, SHORT_WAIT, check, endpoint};
use crate::wire::{Connection, Sender, payloads};
use std::time::Duration;
use tracer_engine::socket::{Payload, ResponseBody};
use tracer_istio::mesh::facts::MtlsMode;

pub(crate) const CLIENT: &str = "shop/client";
pub(crate) const NOMESH: &str = "shop/nomesh";
pub(crate) const DB: &str = "data/db-0";
pub(crate) const DB_HOST: &str = "db.data.svc.cluster.local";

fn mesh() -> Cluster {
    let db = [("db-0", "10.244.1.20"), ("db-1", "10.244.1.21")];
    Cluster::new(&["istio-system", "shop", "data"])
        .sidecar(CLIENT, "10.244.1.10")
        .plain(NOMESH, "10.244.1.11")
        .sidecar(DB, "10.244.1.20")
        .sidecar("data/db-1", "10.244.1.21")
        .sidecar("data/web-0", "10.244.1.30")
        .sidecar("data/web-1", "10.244.1.31")
        .sidecar("data/mix-0", "10.244.1.40")
        .plain("data/mix-1", "10.244.1.41")
        .sidecar("data/srv-0", "10.244.1.50")
        .gone("data/old-job", "10.244.1.98")
        .headless(
            "data/db",
            &db,
            &[
                ("transport", 9300, 9300),
                ("misc", 9301, 9301),
                ("http-api", 9200, 9200),
                ("tcp-repl", 9400, 9400),
                ("http-tp", 7000, 7001),
                ("tcp-off", 9800, 9800),
                ("secure", 9444, 9444),
            ],
        )
        .vip(
            "data/web",
            "10.96.0.10",
            &[("web-0", "10.244.1.30"), ("web-1", "10.244.1.31")],
            &[("http", 80, 8080), ("tcp-x", 81, 8081), ("misc", 82, 8082), ("odd", 83, 8083)],
        )
        .headless(
            "data/mix",
            &[("mix-0", "10.244.1.40"), ("mix-1", "10.244.1.41")],
            &[("transport", 9700, 9700), ("tcp-x", 9702, 9702)],
        )
        .headless("data/srv", &[("srv-0", "10.244.1.50")], &[("mail", 2525, 2525), ("tcp-mail", 2626, 2626)])
}

pub(crate) fn basic() -> Lab {
    Lab::new(mesh())
}

pub(crate) fn strict() -> Lab {
    Lab::new(mesh().mtls(MtlsMode::Strict))
}

pub(crate) fn registry_only() -> Lab {
    Lab::new(mesh().registry_only())
}

/// Closes the connections in the given order. On each of them, the client sends the first FIN.
pub(crate) fn close_all(lab: &mut Lab, conns: &[&Connection]) {
    for conn in conns {
        lab.wire.close(conn, Sender::Client);
    }
}

/// Generates the events of a connection that the destination's application answers. Both proxies forward all bytes
/// unchanged.
fn passed_through(lab: &mut Lab, to: &str, at: &str, port: u16, sends: &Payload, answers: &Payload) {
    let mut app = lab.connect_captured(CLIENT, to);
    let mut up = lab.connect_upstream(CLIENT, to, at);
    lab.relay(&mut [&mut app, &mut up], Sender::Client, sends);
    let mut local = lab.connect_local(at, port);
    lab.wire.send(&mut local, Sender::Client, sends);
    lab.relay(&mut [&mut local, &mut up, &mut app], Sender::Server, answers);
    close_all(lab, &[&app, &up, &local]);
}

#[test]
fn passes_through_to_an_undeclared_port() {
    let mut lab = basic();
    passed_through(&mut lab, "10.244.1.20:9600", DB, 9600, &payloads::OTHER, &payloads::OTHER);
    check(&lab, CLIENT, DB, ["unmeshed", "passthrough", "port-undeclared", "none"]);
}

#[test]
fn passes_application_tls_through() {
    let mut lab = basic();
    passed_through(&mut lab, "10.244.1.20:9601", DB, 9601, &payloads::tls("app.internal"), &payloads::SERVER_HELLO);
    check(&lab, CLIENT, DB, ["unmeshed", "passthrough", "port-undeclared", "app-tls"]);
}

#[test]
fn carries_application_tls_inside_mesh_tls() {
    let mut lab = basic();
    let mut app = lab.connect_captured(CLIENT, "10.244.1.20:9444");
    lab.wire.send(&mut app, Sender::Client, &payloads::tls("app.internal"));
    let mut up = lab.connect_upstream(CLIENT, "10.244.1.20:9444", DB);
    lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls(DB_HOST, 9444));
    let mut local = lab.connect_local(DB, 9444);
    lab.wire.send(&mut up, Sender::Server, &payloads::SERVER_HELLO);
    lab.wire.send(&mut local, Sender::Client, &payloads::tls("app.internal"));
    lab.relay(&mut [&mut local, &mut app], Sender::Server, &payloads::SERVER_HELLO);
    close_all(&mut lab, &[&app, &up, &local]);
    check(&lab, CLIENT, DB, ["opaque-tcp", "headless-tcp", "", "mutual-tls"]);
}

#[test]
fn strict_rejects_application_tls() {
    let mut lab = strict();
    let mut app = lab.connect_captured(CLIENT, "10.244.1.20:9601");
    let mut up = lab.connect_upstream(CLIENT, "10.244.1.20:9601", DB);
    lab.relay(&mut [&mut app, &mut up], Sender::Client, &payloads::tls("app.internal"));
    let local = lab.connect_local(DB, 9601);
    lab.relay(&mut [&mut up, &mut app], Sender::Server, &payloads::SERVER_HELLO);
    lab.wire.advance(Duration::from_millis(2));
    lab.wire.close(&local, Sender::Client);
    lab.wire.close(&up, Sender::Server);
    lab.wire.close(&app, Sender::Server);
    check(&lab, CLIENT, DB, ["rejected", "tls-without-mesh-certificate", "app-tls", "app-tls"]);
}

#[test]
fn rejects_application_tls_to_an_http_port() {
    let mut lab = basic();
    let mut app = lab.connect(NOMESH, "10.244.1.20:9200");
    lab.accept_at(&mut app, DB);
    lab.wire.send(&mut app, Sender::Client, &payloads::tls("app.internal"));
    lab.wire.reset(&app, Sender::Server);
    check(&lab, NOMESH, DB, ["rejected", "tls-to-http-port", "", "app-tls"]);
}

#[test]
fn rejects_other_bytes_to_an_http_port() {
    let mut lab = basic();
    let mut app = lab.connect_captured(CLIENT, "10.244.1.20:9200");
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    let mut up = lab.connect_upstream(CLIENT, "10.244.1.20:9200", DB);
    lab.wire.send(&mut up, Sender::Client, &payloads::OTHER);
    lab.relay(&mut [&mut up, &mut app], Sender::Server, &payloads::response(400, Some(false), None));
    lab.wire.close(&up, Sender::Server);
    lab.wire.close(&app, Sender::Server);
    check(&lab, CLIENT, DB, ["rejected", "not-http-on-http-port", "", "none"]);
}

#[test]
fn passes_a_vip_with_an_unknown_host_to_kube_proxy() {
    let mut lab = basic();
    let mut app = lab.connect_captured(CLIENT, "10.96.0.10:80");
    lab.wire.send(&mut app, Sender::Client, &payloads::http("whatever.example"));
    let proxy = lab.proxy_process(CLIENT, 0);
    let mut up = lab.wire.connect(proxy, endpoint("10.96.0.10:80"));
    lab.accept_at(&mut up, "data/web-1");
    lab.wire.send(&mut up, Sender::Client, &payloads::http("whatever.example"));
    let mut local = lab.connect_local("data/web-1", 8080);
    lab.wire.send(&mut local, Sender::Client, &payloads::http("whatever.example"));
    lab.relay(&mut [&mut local, &mut up, &mut app], Sender::Server, &payloads::app_response(200));
    close_all(&mut lab, &[&app]);
    check(&lab, CLIENT, "data/web-1", ["unmeshed", "passthrough", "host-unknown", "none"]);
}

#[test]
fn routes_a_vip_as_tcp() {
    let mut lab = basic();
    let mut app = lab.connect_captured(CLIENT, "10.96.0.10:81");
    let mut up = lab.connect_upstream(CLIENT, "10.244.1.31:8081", "data/web-1");
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls("web.data.svc.cluster.local", 81));
    let mut local = lab.connect_local("data/web-1", 8081);
    lab.wire.send(&mut up, Sender::Server, &payloads::SERVER_HELLO);
    lab.wire.send(&mut local, Sender::Client, &payloads::OTHER);
    lab.relay(&mut [&mut local, &mut app], Sender::Server, &payloads::OTHER);
    close_all(&mut lab, &[&app, &up, &local]);
    check(&lab, CLIENT, "data/web-1", ["opaque-tcp", "service-vip-tcp", "", "mutual-tls"]);
}

#[test]
fn connects_in_plaintext_to_mixed_headless_endpoints() {
    let mut lab = basic();
    passed_through(&mut lab, "10.244.1.40:9702", "data/mix-0", 9702, &payloads::OTHER, &payloads::OTHER);
    check(&lab, CLIENT, "data/mix-0", ["opaque-tcp", "headless-tcp", "", "none"]);
}

#[test]
fn strict_rejects_plaintext_to_mixed_headless_endpoints() {
    let mut lab = strict();
    let mut app = lab.connect_captured(CLIENT, "10.244.1.40:9702");
    let mut up = lab.connect_upstream(CLIENT, "10.244.1.40:9702", "data/mix-0");
    lab.relay(&mut [&mut app, &mut up], Sender::Client, &payloads::OTHER);
    lab.wire.reset(&up, Sender::Server);
    lab.wire.reset(&app, Sender::Server);
    check(&lab, CLIENT, "data/mix-0", ["rejected", "plaintext-to-strict", "mixed-headless-endpoints", "none"]);
}

#[test]
fn routes_a_server_first_protocol_on_a_tcp_port() {
    let mut lab = basic();
    let mut app = lab.connect_captured(CLIENT, "10.244.1.50:2626");
    let mut up = lab.connect_upstream(CLIENT, "10.244.1.50:2626", "data/srv-0");
    lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls("srv.data.svc.cluster.local", 2626));
    let mut local = lab.connect_local("data/srv-0", 2626);
    lab.wire.send(&mut up, Sender::Server, &payloads::SERVER_HELLO);
    lab.relay(&mut [&mut local, &mut app], Sender::Server, &payloads::OTHER);
    lab.wire.advance(SHORT_WAIT);
    close_all(&mut lab, &[&app, &up, &local]);
    check(&lab, CLIENT, "data/srv-0", ["opaque-tcp", "headless-tcp", "", "mutual-tls"]);
}

#[test]
fn recognizes_a_pod_that_calls_itself() {
    let mut lab = basic();
    let mut app = lab.connect(CLIENT, "10.244.1.10:8080");
    let (process, from) = (lab.app_process(CLIENT), app.client.local);
    lab.wire.accept(&mut app, process, endpoint("10.244.1.10:8080"), from);
    lab.wire.send(&mut app, Sender::Client, &payloads::http("10.244.1.10:8080"));
    lab.wire.send(&mut app, Sender::Server, &payloads::direct_response(200));
    close_all(&mut lab, &[&app]);
    check(&lab, CLIENT, CLIENT, ["unmeshed", "self", "", ""]);
}

#[test]
fn does_not_capture_an_application_with_the_proxys_uid() {
    let mut lab = basic();
    let process = crate::wire::Process { uid: 1337, ..lab.app_process(CLIENT) };
    let mut app = lab.wire.connect(process, endpoint("10.244.1.20:9300"));
    lab.accept_at(&mut app, DB);
    lab.wire.send(&mut app, Sender::Client, &payloads::http("10.244.1.20:9300"));
    let mut local = lab.connect_local(DB, 9300);
    lab.wire.send(&mut local, Sender::Client, &payloads::http("10.244.1.20:9300"));
    lab.wire.send(&mut local, Sender::Server, &payloads::direct_response(200));
    lab.wire.send(&mut app, Sender::Server, &payloads::app_response(200));
    close_all(&mut lab, &[&app]);
    check(&lab, CLIENT, DB, ["unmeshed", "source-uncaptured", "proxy-uid", "none"]);
}

#[test]
fn classifies_a_call_from_a_pod_outside_the_mesh() {
    let mut lab = basic();
    let mut app = lab.connect(NOMESH, "10.244.1.20:9400");
    lab.accept_at(&mut app, DB);
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    let mut local = lab.connect_local(DB, 9400);
    lab.wire.send(&mut local, Sender::Client, &payloads::OTHER);
    lab.relay(&mut [&mut local, &mut app], Sender::Server, &payloads::OTHER);
    close_all(&mut lab, &[&app, &local]);
    check(&lab, NOMESH, DB, ["unmeshed", "source-uncaptured", "source-not-in-mesh", "none"]);
}

#[test]
fn accepts_an_application_with_a_mesh_certificate() {
    for lab in [basic(), strict()] {
        let mut lab = lab;
        let mut app = lab.connect(NOMESH, "10.244.1.20:9400");
        lab.accept_at(&mut app, DB);
        lab.wire.send(&mut app, Sender::Client, &payloads::mesh_tls(DB_HOST, 9400));
        let mut local = lab.connect_local(DB, 9400);
        lab.wire.send(&mut app, Sender::Server, &payloads::SERVER_HELLO);
        lab.wire.send(&mut local, Sender::Client, &payloads::OTHER);
        lab.wire.send(&mut local, Sender::Server, &payloads::OTHER);
        lab.wire.send(&mut app, Sender::Server, &payloads::OTHER);
        lab.wire.advance(Duration::from_millis(100));
        close_all(&mut lab, &[&app, &local]);
        check(&lab, NOMESH, DB, ["unmeshed", "app-mtls", "", ""]);
    }
}

#[test]
fn accepts_a_mesh_certificate_if_the_server_closes_first() {
    let mut lab = strict();
    let mut app = lab.connect(NOMESH, "10.244.1.20:9200");
    lab.accept_at(&mut app, DB);
    lab.wire.send(&mut app, Sender::Client, &payloads::mesh_tls(DB_HOST, 9200));
    lab.wire.send(&mut app, Sender::Server, &payloads::SERVER_HELLO);
    lab.wire.send(&mut app, Sender::Server, &payloads::OTHER);
    lab.wire.close(&app, Sender::Server);
    check(&lab, NOMESH, DB, ["unmeshed", "app-mtls", "", ""]);
}

#[test]
fn rejects_mesh_tls_without_a_certificate() {
    let mut lab = strict();
    let mut app = lab.connect(NOMESH, "10.244.1.20:9200");
    lab.accept_at(&mut app, DB);
    lab.wire.send(&mut app, Sender::Client, &payloads::mesh_tls(DB_HOST, 9200));
    lab.wire.send(&mut app, Sender::Server, &payloads::SERVER_HELLO);
    lab.wire.close(&app, Sender::Server);
    check(&lab, NOMESH, DB, ["rejected", "tls-without-mesh-certificate", "app-tls", "app-tls"]);
}

#[test]
fn registry_only_closes_unknown_destinations() {
    let mut lab = registry_only();
    let mut app = lab.connect_captured(CLIENT, "10.244.1.20:9600");
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    lab.wire.reset(&app, Sender::Server);
    // The call does not leave the client's pod, so only this pod's node has records.
    check(&lab, CLIENT, CLIENT, ["rejected", "blackhole", "port-undeclared", ""]);
}

#[test]
fn registry_only_closes_a_silent_client_at_once() {
    let mut lab = registry_only();
    let app = lab.connect_captured(CLIENT, "10.244.1.50:2727");
    lab.wire.close(&app, Sender::Server);
    check(&lab, CLIENT, CLIENT, ["rejected", "blackhole", "", ""]);
}

#[test]
fn registry_only_answers_an_unknown_host() {
    let mut lab = registry_only();
    let mut app = lab.connect_captured(CLIENT, "10.244.1.20:9200");
    lab.wire.send(&mut app, Sender::Client, &payloads::http("10.244.1.20:9200"));
    lab.wire.send(&mut app, Sender::Server, &payloads::source_proxy_response(502));
    close_all(&mut lab, &[&app]);
    check(&lab, CLIENT, CLIENT, ["rejected", "no-virtual-host", "http-named-headless-port", ""]);
}

#[test]
fn treats_an_applications_503_as_delivered() {
    let mut lab = basic();
    let mut app = lab.connect_captured(CLIENT, "10.244.1.20:9200");
    lab.wire.send(&mut app, Sender::Client, &payloads::http("db.data:9200"));
    let mut up = lab.connect_upstream(CLIENT, "10.244.1.20:9200", DB);
    lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls(DB_HOST, 9200));
    lab.wire.send(&mut up, Sender::Server, &payloads::SERVER_HELLO);
    let mut local = lab.connect_local(DB, 9200);
    lab.wire.send(&mut local, Sender::Client, &payloads::http("db.data:9200"));
    lab.wire.send(&mut local, Sender::Server, &payloads::direct_response(503));
    lab.wire.send(&mut app, Sender::Server, &payloads::app_response(503));
    close_all(&mut lab, &[&app]);
    check(&lab, CLIENT, DB, ["mesh-routed", "host-matched", "", "mutual-tls"]);
}

#[test]
fn recognizes_a_denied_http_request() {
    let mut lab = Lab::new(mesh().authorization("data/deny"));
    let mut app = lab.connect_captured(CLIENT, "10.244.1.20:9200");
    lab.wire.send(&mut app, Sender::Client, &payloads::http("db.data:9200"));
    let mut up = lab.connect_upstream(CLIENT, "10.244.1.20:9200", DB);
    lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls(DB_HOST, 9200));
    lab.wire.send(&mut up, Sender::Server, &payloads::SERVER_HELLO);
    lab.wire.send(&mut app, Sender::Server, &payloads::destination_proxy_response(403, ResponseBody::AccessDenied));
    close_all(&mut lab, &[&app]);
    check(&lab, CLIENT, DB, ["rejected", "authorization-denied", "", "mutual-tls"]);
}

/// As with HTTP/1, the verdict depends on whether the answer comes from a proxy or from the application.
#[test]
fn reads_http2_answers() {
    let called = |head: &Payload, app_refuses: bool| {
        let mut lab = Lab::new(mesh().authorization("data/deny"));
        let mut app = lab.connect_captured(CLIENT, "10.244.1.20:9200");
        lab.wire.send(&mut app, Sender::Client, &payloads::http2("db.data:9200"));
        let mut up = lab.connect_upstream(CLIENT, "10.244.1.20:9200", DB);
        lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls(DB_HOST, 9200));
        lab.wire.send(&mut up, Sender::Server, &payloads::SERVER_HELLO);
        if app_refuses {
            lab.refuse_local(DB, 9200);
        }
        lab.wire.send_http2_answer(&mut app, head);
        close_all(&mut lab, &[&app]);
        lab
    };
    let denied = called(&payloads::destination_proxy_response(403, ResponseBody::AccessDenied), false);
    check(&denied, CLIENT, DB, ["rejected", "authorization-denied", "", "mutual-tls"]);
    let refused = called(&payloads::destination_proxy_response(503, ResponseBody::UpstreamConnectionFailure), true);
    check(&refused, CLIENT, DB, ["rejected", "app-not-listening", "", "mutual-tls"]);
    let served = called(&payloads::app_response(200), false);
    check(&served, CLIENT, DB, ["mesh-routed", "host-matched", "", "mutual-tls"]);
}
