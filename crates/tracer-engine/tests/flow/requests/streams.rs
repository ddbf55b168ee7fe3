//! TCP streams that a proxy ends. It sends `close_notify` before its FIN, so either proxy can send the first FIN.

use super::{CLIENT, IDLE, RACE, SECOND, SERVER, Scene};
use crate::lab::{Cluster, key};
use crate::wire::{Sender, payloads};
use std::time::Duration;
use tracer_engine::socket::{Close, Dialogue, FinSender, Millis, Protocol, SocketChange};
use tracer_istio::mesh::facts::{
    AuthorizationAction, AuthorizationPolicy, ConnectionPool, DestinationRule, Fact, Timestamp, TrafficPolicy,
};
use tracer_istio::verdict::Reason;
use tracer_istio::walk::outcome::Component;

/// Cuts a stream some time `after` the `new` objects, when it has been idle for 5 s. Returns the failures at
/// the client's node.
fn cut_stream(
    old: &[Fact],
    new: &[Fact],
    after: Duration,
    first_fin: FinSender,
) -> Vec<(Option<Reason>, Option<Component>)> {
    cut_dialogue(Dialogue { quiet: Millis(5000), ..RACE }, old, new, after, first_fin)
}

fn cut_dialogue(
    last_turn: Dialogue,
    old: &[Fact],
    new: &[Fact],
    after: Duration,
    first_fin: FinSender,
) -> Vec<(Option<Reason>, Option<Component>)> {
    let pods = Cluster::new(&["istio-system", "shop"]).sidecar(CLIENT, "10.244.1.10").sidecar(SERVER, "10.244.1.20");
    let mut scene = Scene::of(pods.vip("shop/web", "10.96.0.5", &[("web-0", "10.244.1.20")], &[("tcp", 8080, 8080)]));
    let mut app = scene.lab.connect_captured(CLIENT, "10.96.0.5:8080");
    let mut up = scene.lab.connect_upstream(CLIENT, "10.244.1.20:8080", SERVER);
    scene.lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    scene.lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls("web.shop.svc.cluster.local", 8080));
    scene.lab.wire.send(&mut up, Sender::Server, &payloads::SERVER_HELLO);
    scene.lab.wire.send(&mut app, Sender::Server, &payloads::OTHER);
    let opened = Some(scene.lab.wire.now);
    scene.lab.wire.advance(30 * SECOND);
    scene.lab.cluster.facts.extend_from_slice(old);
    for object in new {
        scene.change(Duration::ZERO, object.clone());
    }
    scene.lab.wire.advance(after);
    let opaque = Dialogue { protocol: Protocol::Opaque, client: None, open_requests: 0, ..last_turn };
    let tls = Dialogue { protocol: Protocol::Tls, crossing: None, turn_bytes: 30, ..opaque };
    for (conn, first_fin, dialogue) in [(&app, FinSender::Peer, opaque), (&up, first_fin, tls)] {
        let (first_fin, dialogue) = (Some(first_fin), Some(dialogue));
        let close = Close {
            opened,
            sent: 300,
            received: 200,
            reset: None,
            first_fin,
            unread: false,
            timed_out: false,
            dialogue,
        };
        scene.emit(conn.client, SocketChange::Closed(close));
    }
    scene.failures(&[CLIENT]).iter().map(|failure| (failure.verdict.reason, failure.ended_at)).collect()
}

pub(super) fn policy() -> Fact {
    let (key, action) = (key("shop/new"), AuthorizationAction::Deny);
    let (targets, rules) = (Vec::new(), Vec::new());
    Fact::AuthorizationPolicy(AuthorizationPolicy { key, selector: None, targets, action, dry_run: false, rules })
}

#[test]
fn a_drain_ends_at_the_proxy_whose_listener_has_changed() {
    let drained = (Some(Reason::ListenerDrained), Some(Component::DestinationProxy));
    for first_fin in [FinSender::Peer, FinSender::This] {
        assert_eq!(cut_stream(&[], &[policy()], 45 * SECOND, first_fin), [drained], "{first_fin:?}");
        assert_eq!(cut_stream(&[], &[policy()], 20 * SECOND, first_fin), [], "{first_fin:?}");
    }
}

fn pool_rule(pool: ConnectionPool) -> Fact {
    Fact::DestinationRule(DestinationRule {
        key: key("shop/web"),
        created: Timestamp(1),
        host: "web".into(),
        export_to: None,
        workload_selector: None,
        traffic_policy: Some(TrafficPolicy { pool: Some(Box::new(pool)), ..TrafficPolicy::default() }),
        subsets: Vec::new(),
        manager: None,
    })
}

#[test]
fn an_idle_timeout_ends_at_the_proxy_that_has_it() {
    let rule = |timeout| pool_rule(ConnectionPool { tcp_idle_timeout: Some(timeout), ..ConnectionPool::default() });
    let expired = (Some(Reason::ProxyIdleTimeout), Some(Component::SourceProxy));
    for first_fin in [FinSender::Peer, FinSender::This] {
        assert_eq!(cut_stream(&[rule(5 * SECOND)], &[], 20 * SECOND, first_fin), [expired], "{first_fin:?}");
        assert_eq!(cut_stream(&[rule(60 * SECOND)], &[], 20 * SECOND, first_fin), [], "{first_fin:?}");
        assert_eq!(cut_stream(&[rule(5 * SECOND)], &[policy()], 45 * SECOND, first_fin), [expired], "{first_fin:?}");
    }
}

#[test]
fn the_idle_timeout_of_http_ends_no_stream() {
    let rule = [pool_rule(ConnectionPool { http_idle_timeout: Some(5 * SECOND), ..ConnectionPool::default() })];
    let drained = (Some(Reason::ListenerDrained), Some(Component::DestinationProxy));
    for first_fin in [FinSender::Peer, FinSender::This] {
        assert_eq!(cut_stream(&rule, &[], 20 * SECOND, first_fin), [], "{first_fin:?}");
        assert_eq!(cut_stream(&rule, &[policy()], 45 * SECOND, first_fin), [drained], "{first_fin:?}");
    }
}

#[test]
fn an_answered_stream_fails_by_a_drain_and_not_by_its_idle_timeout() {
    let answered = Dialogue { quiet: Millis(2000), waited: Millis(2000), ..IDLE };
    let drained = (Some(Reason::ListenerDrained), Some(Component::DestinationProxy));
    for (timeout, failures) in [(2, &[][..]), (4, &[drained])] {
        let rule =
            [pool_rule(ConnectionPool { tcp_idle_timeout: Some(timeout * SECOND), ..ConnectionPool::default() })];
        for first_fin in [FinSender::Peer, FinSender::This] {
            assert_eq!(cut_dialogue(answered, &rule, &[policy()], 45 * SECOND, first_fin), failures, "{first_fin:?}");
        }
    }
}
