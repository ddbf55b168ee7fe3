//! The calls of the demo mesh. Each verdict is checked on the source's node, on the destination's node, and on a node
//! that has both pods.
//!
//! An expected verdict has four codes: class, reason, cause and security. An empty cause or security is not checked.

use crate::lab::{Cluster, Lab, SHORT_WAIT, check};
use crate::wire::{Sender, payloads};
use std::time::Duration;
use tracer_engine::socket::{ConnectError, ResponseBody, Unreachable};
use tracer_istio::mesh::facts::MtlsMode;

fn demo() -> Lab {
    let cluster = Cluster::new(&["istio-system", "monitoring", "search", "data", "shop"])
        .plain("monitoring/prometheus-0", "10.244.1.10")
        .sidecar("monitoring/prometheus-mesh-0", "10.244.1.11")
        .sidecar("search/es-0", "10.244.1.20")
        .sidecar("search/es-1", "10.244.1.21")
        .sidecar("data/etcd-0", "10.244.1.30")
        .sidecar("data/etcd-1", "10.244.1.31")
        .sidecar("data/redis-0", "10.244.1.40")
        .sidecar("data/redis-1", "10.244.1.41")
        .sidecar("data/connect-0", "10.244.1.50")
        .sidecar("data/connect-1", "10.244.1.51")
        .sidecar("data/mail-0", "10.244.1.60")
        .plain("data/legacy-0", "10.244.1.61")
        .sidecar("shop/web-0", "10.244.1.70")
        .sidecar("shop/web-1", "10.244.1.71")
        .sidecar("shop/cart-0", "10.244.1.72")
        .gone("shop/web-old", "10.244.1.98")
        .gone("shop/web-older", "10.244.1.99")
        .headless(
            "search/es",
            &[("es-0", "10.244.1.20"), ("es-1", "10.244.1.21")],
            &[("http", 9200, 9200), ("metrics", 9114, 9114), ("debug", 9999, 9999)],
        )
        .headless("data/etcd", &[("etcd-0", "10.244.1.30"), ("etcd-1", "10.244.1.31")], &[("http-peer", 2380, 2380)])
        .headless("data/redis", &[("redis-0", "10.244.1.40"), ("redis-1", "10.244.1.41")], &[("tcp-redis", 6379, 6379)])
        .headless(
            "data/connect",
            &[("connect-0", "10.244.1.50"), ("connect-1", "10.244.1.51")],
            &[("rest", 8083, 8083)],
        )
        .headless("data/mail", &[("mail-0", "10.244.1.60")], &[("intake", 2525, 2525)])
        .vip("shop/web", "10.96.0.70", &[("web-0", "10.244.1.70"), ("web-1", "10.244.1.71")], &[("http", 8080, 8080)])
        .mtls(MtlsMode::Strict);
    Lab::new(cluster)
}

const REFUSED_UNMESHED: [&str; 4] = ["rejected", "plaintext-to-strict", "source-not-in-mesh", "none"];

#[test]
fn strict_rejects_prometheus_without_a_sidecar() {
    let mut lab = demo();
    let mut app = lab.connect("monitoring/prometheus-0", "10.244.1.20:9114");
    lab.accept_at(&mut app, "search/es-0");
    lab.wire.send(&mut app, Sender::Client, &payloads::http("10.244.1.20:9114"));
    lab.wire.reset(&app, Sender::Server);
    check(&lab, "monitoring/prometheus-0", "search/es-0", REFUSED_UNMESHED);
}

/// Generates the events of an HTTP call. The source's proxy secures the call with mutual TLS, and the application
/// answers.
fn http_through(lab: &mut Lab, from: &str, to: &str, at: (&str, &str, u16), host: &str, cluster: (&str, u16)) {
    let (pod, address, port) = at;
    let mut app = lab.connect_captured(from, to);
    lab.wire.send(&mut app, Sender::Client, &payloads::http(host));
    let mut up = lab.connect_upstream(from, address, pod);
    lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls(cluster.0, cluster.1));
    lab.wire.send(&mut up, Sender::Server, &payloads::SERVER_HELLO);
    let mut local = lab.connect_local(pod, port);
    lab.wire.send(&mut local, Sender::Client, &payloads::http(host));
    lab.wire.send(&mut local, Sender::Server, &payloads::direct_response(200));
    lab.wire.send(&mut app, Sender::Server, &payloads::app_response(200));
    lab.wire.advance(SHORT_WAIT);
    lab.wire.close(&app, Sender::Client);
}

#[test]
fn prometheus_with_a_sidecar_uses_the_headless_fallback() {
    let mut lab = demo();
    http_through(
        &mut lab,
        "monitoring/prometheus-mesh-0",
        "10.244.1.20:9114",
        ("search/es-0", "10.244.1.20:9114", 9114),
        "10.244.1.20:9114",
        ("es.search.svc.cluster.local", 9114),
    );
    let expected = ["headless-fallback", "any-host", "", "mutual-tls"];
    check(&lab, "monitoring/prometheus-mesh-0", "search/es-0", expected);
}

/// Generates the events of an HTTP call that the source's proxy passes through in plaintext. The source's proxy tries
/// three times, and the destination's proxy resets each connection because of STRICT. Finally, the source's proxy
/// answers 503.
fn http_refused(lab: &mut Lab, from: &str, to: &str, at: &str, host: &str) {
    let mut app = lab.connect_captured(from, to);
    lab.wire.send(&mut app, Sender::Client, &payloads::http(host));
    for _ in 0..3 {
        let mut up = lab.connect_upstream(from, to, at);
        lab.wire.send(&mut up, Sender::Client, &payloads::http(host));
        lab.wire.reset(&up, Sender::Server);
    }
    lab.wire.send(&mut app, Sender::Server, &payloads::source_proxy_response(503));
    lab.wire.advance(SHORT_WAIT);
    lab.wire.close(&app, Sender::Client);
}

#[test]
fn strict_rejects_plaintext_to_an_http_named_headless_port() {
    let mut lab = demo();
    http_refused(&mut lab, "monitoring/prometheus-mesh-0", "10.244.1.21:9200", "search/es-1", "10.244.1.21:9200");
    let expected = ["rejected", "plaintext-to-strict", "http-named-headless-port", "none"];
    check(&lab, "monitoring/prometheus-mesh-0", "search/es-1", expected);
}

#[test]
fn strict_rejects_elasticsearch_peers_on_an_undeclared_port() {
    let mut lab = demo();
    let mut app = lab.connect_captured("search/es-0", "10.244.1.21:9300");
    let mut up = lab.connect_upstream("search/es-0", "10.244.1.21:9300", "search/es-1");
    lab.relay(&mut [&mut app, &mut up], Sender::Client, &payloads::OTHER);
    lab.wire.reset(&up, Sender::Server);
    lab.wire.reset(&app, Sender::Server);
    check(&lab, "search/es-0", "search/es-1", ["rejected", "plaintext-to-strict", "port-undeclared", "none"]);
}

#[test]
fn matches_etcd_peers_by_host() {
    let mut lab = demo();
    http_through(
        &mut lab,
        "data/etcd-0",
        "10.244.1.31:2380",
        ("data/etcd-1", "10.244.1.31:2380", 2380),
        "etcd-1.etcd.data.svc.cluster.local:2380",
        ("etcd.data.svc.cluster.local", 2380),
    );
    check(&lab, "data/etcd-0", "data/etcd-1", ["mesh-routed", "host-matched", "", "mutual-tls"]);
}

#[test]
fn routes_a_redis_replica_as_tcp() {
    let mut lab = demo();
    let mut app = lab.connect_captured("data/redis-1", "10.244.1.40:6379");
    let mut up = lab.connect_upstream("data/redis-1", "10.244.1.40:6379", "data/redis-0");
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls("redis.data.svc.cluster.local", 6379));
    let mut local = lab.connect_local("data/redis-0", 6379);
    lab.wire.send(&mut up, Sender::Server, &payloads::SERVER_HELLO);
    lab.wire.send(&mut local, Sender::Client, &payloads::OTHER);
    lab.relay(&mut [&mut local, &mut app], Sender::Server, &payloads::OTHER);
    lab.wire.close(&app, Sender::Client);
    lab.wire.close(&up, Sender::Client);
    lab.wire.close(&local, Sender::Client);
    check(&lab, "data/redis-1", "data/redis-0", ["opaque-tcp", "headless-tcp", "", "mutual-tls"]);
}

#[test]
fn a_server_first_protocol_stalls_at_the_source_proxy() {
    let mut lab = demo();
    let app = lab.connect_captured("shop/cart-0", "10.244.1.60:2525");
    lab.wire.advance(Duration::from_secs(6));
    lab.wire.close(&app, Sender::Client);
    check(&lab, "shop/cart-0", "data/mail-0", ["rejected", "server-first-stall", "source-sniffs", ""]);
}

#[test]
fn balances_a_service_that_is_called_by_pod_ip() {
    let mut lab = demo();
    http_through(
        &mut lab,
        "shop/cart-0",
        "10.244.1.70:8080",
        ("shop/web-1", "10.244.1.71:8080", 8080),
        "web.shop:8080",
        ("web.shop.svc.cluster.local", 8080),
    );
    check(&lab, "shop/cart-0", "shop/web-1", ["mesh-routed", "host-balanced", "", "mutual-tls"]);
}

#[test]
fn routes_a_call_to_the_service_address() {
    let mut lab = demo();
    http_through(
        &mut lab,
        "shop/cart-0",
        "10.96.0.70:8080",
        ("shop/web-0", "10.244.1.70:8080", 8080),
        "web.shop:8080",
        ("web.shop.svc.cluster.local", 8080),
    );
    check(&lab, "shop/cart-0", "shop/web-0", ["mesh-routed", "service-vip", "", "mutual-tls"]);
}

#[test]
fn classifies_a_call_over_a_pooled_connection() {
    let mut lab = demo();
    let mut app = lab.connect_captured("shop/cart-0", "10.96.0.70:8080");
    lab.wire.send(&mut app, Sender::Client, &payloads::http("web.shop:8080"));
    lab.wire.advance(Duration::from_millis(3));
    lab.wire.send(&mut app, Sender::Server, &payloads::app_response(200));
    lab.wire.close(&app, Sender::Client);
    check(&lab, "shop/cart-0", "shop/web-0", ["mesh-routed", "service-vip", "", "mutual-tls"]);
}

#[test]
fn strict_rejects_a_passthrough_with_a_pod_ip_as_host() {
    let mut lab = demo();
    http_refused(&mut lab, "shop/cart-0", "10.244.1.70:8080", "shop/web-0", "10.244.1.70:8080");
    check(&lab, "shop/cart-0", "shop/web-0", ["rejected", "plaintext-to-strict", "host-is-pod-ip", "none"]);
}

#[test]
fn classifies_a_call_between_pods_outside_the_mesh() {
    let mut lab = demo();
    let mut app = lab.connect("monitoring/prometheus-0", "10.244.1.61:7000");
    lab.accept_at(&mut app, "data/legacy-0");
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    lab.wire.send(&mut app, Sender::Server, &payloads::OTHER);
    lab.wire.close(&app, Sender::Client);
    check(&lab, "monitoring/prometheus-0", "data/legacy-0", ["unmeshed", "not-in-mesh", "", "none"]);
}

#[test]
fn passes_through_to_a_pod_without_a_sidecar() {
    let mut lab = demo();
    let mut app = lab.connect_captured("shop/cart-0", "10.244.1.61:7000");
    let mut up = lab.connect_upstream("shop/cart-0", "10.244.1.61:7000", "data/legacy-0");
    lab.relay(&mut [&mut app, &mut up], Sender::Client, &payloads::OTHER);
    lab.relay(&mut [&mut up, &mut app], Sender::Server, &payloads::OTHER);
    lab.wire.close(&app, Sender::Client);
    lab.wire.close(&up, Sender::Client);
    check(&lab, "shop/cart-0", "data/legacy-0", ["unmeshed", "passthrough", "port-undeclared", "none"]);
}

#[test]
fn reports_three_refused_local_connects_as_one_flow() {
    let mut lab = demo();
    let mut app = lab.connect_captured("monitoring/prometheus-mesh-0", "10.244.1.20:9999");
    lab.wire.send(&mut app, Sender::Client, &payloads::http("10.244.1.20:9999"));
    let mut up = lab.connect_upstream("monitoring/prometheus-mesh-0", "10.244.1.20:9999", "search/es-0");
    lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls("es.search.svc.cluster.local", 9999));
    lab.wire.send(&mut up, Sender::Server, &payloads::SERVER_HELLO);
    for _ in 0..3 {
        lab.refuse_local("search/es-0", 9999);
        lab.wire.advance(Duration::from_millis(15));
    }
    lab.wire.send(
        &mut app,
        Sender::Server,
        &payloads::destination_proxy_response(503, ResponseBody::UpstreamConnectionFailure),
    );
    lab.wire.close(&app, Sender::Client);
    check(&lab, "monitoring/prometheus-mesh-0", "search/es-0", ["rejected", "app-not-listening", "", "mutual-tls"]);
}

#[test]
fn reports_a_stale_pod_ip_behind_a_proxy() {
    let mut lab = demo();
    let mut app = lab.connect_captured("shop/cart-0", "10.244.1.98:8080");
    lab.wire.send(&mut app, Sender::Client, &payloads::http("10.244.1.98:8080"));
    for _ in 0..3 {
        let proxy = lab.proxy_process("shop/cart-0", 0);
        let up = lab.wire.connect(proxy, crate::lab::endpoint("10.244.1.98:8080"));
        lab.wire.fail(&up, ConnectError::Unreachable(Unreachable::Host));
    }
    lab.wire.send(&mut app, Sender::Server, &payloads::source_proxy_response(503));
    lab.wire.close(&app, Sender::Client);
    // The destination's pod is gone, so only the source's node is checked.
    check(&lab, "shop/cart-0", "shop/cart-0", ["rejected", "stale-pod-ip", "", ""]);
}

#[test]
fn reports_a_stale_pod_ip_if_the_client_gives_up() {
    let mut lab = demo();
    let app = lab.connect("monitoring/prometheus-0", "10.244.1.99:8080");
    lab.wire.advance(Duration::from_secs(1));
    lab.wire.retransmit(&app, 1);
    lab.wire.advance(Duration::from_millis(1500));
    lab.wire.fail(&app, ConnectError::Abandoned);
    check(&lab, "monitoring/prometheus-0", "monitoring/prometheus-0", ["rejected", "stale-pod-ip", "", ""]);
}
