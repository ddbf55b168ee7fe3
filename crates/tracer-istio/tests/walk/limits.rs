//! The limits and timeouts that apply to a call, and the fix for a keep-alive race.

use crate::mesh::*;
use std::sync::Arc;
use std::time::Duration;
use tracer_istio::fix::shorten_idle_timeout;
use tracer_istio::limits::{self, CallLimits, Setting};
use tracer_istio::mesh::facts::*;
use tracer_istio::net::Ktime;
use tracer_istio::walk::outcome::Call;
use tracer_istio::walk::walk;

const WEB: &str = "10.96.0.7:80";

fn mesh(pods: &[&str]) -> Mesh {
    let mut mesh = Mesh::strict();
    mesh.pod("app/web-0", "10.0.0.7");
    let kind = ServiceKind::ClusterIp([addr("10.96.0.7")].into_iter().collect());
    mesh.service("app/web", kind, &[("http", 80, 8080)], pods, |service| service.selector = app_label("web"));
    mesh
}

fn pod(mesh: &Mesh, name: &str) -> Pod {
    Pod::clone(mesh.index.pod(&key(name)).expect("a pod"))
}

/// Returns the limits of an observed call, whose path is unknown.
fn limits_of(mesh: &Mesh, from: &str) -> CallLimits {
    let call = Call { request: None, ..call(from, WEB, http("web")) };
    limits::call_limits(&mesh.index, &call, &walk(&mesh.index, &call, Ktime(2)), Ktime(2))
}

fn pool(max_connections: u32) -> ConnectionPool {
    ConnectionPool { max_connections: Some(max_connections), ..ConnectionPool::default() }
}

fn policy(pool: ConnectionPool) -> TrafficPolicy {
    TrafficPolicy { pool: Some(pool.into()), ..TrafficPolicy::default() }
}

fn set_rule<'m>(mesh: &'m mut Mesh, name: &str, host: &str, policy: TrafficPolicy) -> &'m mut Mesh {
    mesh.destination_rule_with(name, host, |rule| rule.traffic_policy = Some(policy))
}

fn describe(setting: Option<Setting<String>>) -> String {
    setting.map_or_default(|Setting { value, source }| format!("{value} in {source}"))
}

fn timed(route: HttpRoute, seconds: u64) -> HttpRoute {
    let timeout = RouteTimeout { duration: Duration::from_secs(seconds), route: "a route".into() };
    HttpRoute { timeouts: RouteTimeouts { request: Some(Arc::new(timeout)), per_try: None }, ..route }
}

fn timeouts(limits: &CallLimits) -> Vec<u64> {
    limits.route_timeouts.iter().map(|timeout| timeout.value.as_secs()).collect()
}

#[test]
fn finds_the_pool_of_a_service_without_endpoints() {
    let mut mesh = mesh(&[]);
    assert_eq!(describe(limits_of(&mesh, "app/client").pool), "");
    mesh.change_config(|config| config.limits.pool = Some(pool(9)));
    assert_eq!(describe(limits_of(&mesh, "app/client").pool), "tcp.maxConnections: 9 in the mesh configuration");
    let top =
        ConnectionPool { max_pending_requests: Some(1), tcp_idle_timeout: Some(Duration::from_secs(5)), ..pool(2) };
    set_rule(&mut mesh, "app/web", "web", TrafficPolicy { has_outlier_detection: true, ..policy(top.clone()) });
    let limits = limits_of(&mesh, "app/client");
    assert_eq!(limits.services, [key("app/web")]);
    assert_eq!(
        describe(limits.pool),
        "tcp.maxConnections: 2, http.http1MaxPendingRequests: 1 in DestinationRule app/web"
    );
    assert!(limits.outlier_detection.is_some());
    assert_eq!(limits.tcp_idle_timeout.map(|timeout| timeout.value.as_secs()), Some(5));
    assert_eq!(describe(limits_of(&mesh, "legacy/plain").pool), "", "a client without a sidecar");

    set_rule(&mut mesh, "app/web", "web", TrafficPolicy { port_level: vec![(80, policy(pool(3)))], ..policy(top) });
    assert_eq!(describe(limits_of(&mesh, "app/client").pool), "tcp.maxConnections: 3 in DestinationRule app/web");
}

#[test]
fn finds_the_timeouts_and_the_subset_of_every_possible_route() {
    let mut mesh = mesh(&["app/web-0"]);
    let subset = Subset { name: "v1".into(), labels: Labels::default(), traffic_policy: Some(policy(pool(4))) };
    mesh.destination_rule_with("app/web", "web", |rule| rule.subsets = vec![subset]);
    let to_subset = || route(RouteDestination { subset: Some("v1".into()), ..destination("web", None) });
    let matches = vec![HttpMatch { uri: Some(StringMatch::Exact("/slow".into())), ..HttpMatch::default() }];
    mesh.virtual_service("app/web", &["web"], |service| {
        service.http =
            vec![timed(HttpRoute { matches, ..to_subset() }, 9), timed(to_subset(), 2), timed(to_subset(), 7)];
    });
    let limits = limits_of(&mesh, "app/client");
    assert_eq!(timeouts(&limits), [9, 2], "no request reaches the third route");
    assert_eq!(describe(limits.pool), "tcp.maxConnections: 4 in DestinationRule app/web");
}

#[test]
fn finds_the_limits_of_a_waypoint() {
    let mut mesh = crate::waypoint::mesh();
    set_rule(&mut mesh, "shop/web", "web", policy(pool(2)));
    mesh.virtual_service("shop/web", &["web"], |service| {
        service.http = vec![timed(route(destination("web", Some(80))), 3)];
    });
    let limits = limits_of(&mesh, crate::waypoint::CLIENT);
    assert_eq!(timeouts(&limits), [3]);
    assert_eq!(describe(limits.pool), "tcp.maxConnections: 2 in DestinationRule shop/web");
}

#[test]
fn a_sidecar_object_replaces_the_inbound_pool_of_a_rule() {
    let mut mesh = mesh(&["app/web-0"]);
    let inbound = |mesh: &Mesh, port| describe(limits::inbound_pool(&mesh.index, &pod(mesh, "app/web-0"), port));
    set_rule(&mut mesh, "app/web", "web", policy(pool(2)));
    assert_eq!([inbound(&mesh, 8080), inbound(&mesh, 80)], ["tcp.maxConnections: 2 in DestinationRule app/web", ""]);
    mesh.sidecar("app/default", |sidecar| sidecar.inbound_pools = vec![(None, pool(5))]);
    assert_eq!(inbound(&mesh, 8080), "tcp.maxConnections: 5 in Sidecar app/default");
}

#[test]
fn a_service_is_served_by_a_pod_that_has_left_its_slices() {
    let (mesh, services) = (mesh(&[]), [key("app/web")]);
    let [web, db] = ["app/web-0", "app/db-0"].map(|name| pod(&mesh, name));
    assert!(limits::serves(&mesh.index, &services, &web) && !limits::serves(&mesh.index, &services, &db));
    assert_eq!(*limits::target_ports(&mesh.index, &services, 80, &web), [8080]);
    assert!(limits::target_ports(&mesh.index, &services, 81, &web).is_empty());
}

#[test]
fn a_pod_overrides_the_drain_durations_of_the_mesh() {
    let mut mesh = mesh(&[]);
    let mut web = pod(&mesh, "app/web-0");
    let seconds = |mesh: &Mesh, pod: &Pod| {
        [limits::drain_duration(&mesh.index, pod), limits::shutdown(&mesh.index, pod).termination_drain]
            .map(|duration| duration.as_secs())
    };
    assert_eq!(seconds(&mesh, &web), [45, 5]);
    let [one, two] = [1, 2].map(|seconds| Some(Duration::from_secs(seconds)));
    mesh.change_config(|config| (config.limits.proxy.drain, config.limits.proxy.termination_drain) = (one, one));
    Arc::make_mut(&mut web.template).proxy.termination_drain = two;
    assert_eq!(seconds(&mesh, &web), [1, 2]);
}

/// Returns whether the fix changes an existing rule, and the rule's new pool.
fn idle_fix(mesh: &Mesh, app_idle_ms: u64) -> Option<(bool, ConnectionPool)> {
    let fix = shorten_idle_timeout(&mesh.index, &pod(mesh, "app/web-0"), 8080, Duration::from_millis(app_idle_ms))?;
    let [change] = &fix.changes[..] else { panic!("not one change: {fix:?}") };
    let Fact::DestinationRule(rule) = &change.after else { panic!("not a rule: {fix:?}") };
    Some((change.before.is_some(), *rule.traffic_policy.clone()?.pool?))
}

#[test]
fn proposes_half_of_the_applications_idle_time() {
    let mut mesh = mesh(&["app/web-0"]);
    let idle = |ms, pool| ConnectionPool { http_idle_timeout: Some(Duration::from_millis(ms)), ..pool };
    for (app_idle, timeout) in [(51, 25), (5004, 2000), (1000, 500), (3, 1)] {
        assert_eq!(idle_fix(&mesh, app_idle), Some((false, idle(timeout, ConnectionPool::default()))));
    }
    assert_eq!(idle_fix(&mesh, 1), None);
    set_rule(&mut mesh, "app/web", "web", policy(pool(2)));
    assert_eq!(idle_fix(&mesh, 5000), Some((true, idle(2000, pool(2)))));
    set_rule(&mut mesh, "app/web", "web", policy(idle(1000, pool(2))));
    assert_eq!(idle_fix(&mesh, 5000), None, "the timeout is short enough");
}

#[test]
fn proposes_no_idle_timeout_that_hides_or_loses_to_another_setting() {
    let changes: [fn(&mut Mesh) -> &mut Mesh; 6] = [
        |mesh| set_rule(mesh, "app/all", "*.app.svc.cluster.local", policy(pool(2))),
        |mesh| set_rule(mesh, "istio-system/web", "web.app.svc.cluster.local", policy(pool(2))),
        |mesh| {
            set_rule(
                mesh,
                "app/web",
                "web",
                TrafficPolicy { port_level: vec![(80, policy(pool(2)))], ..policy(pool(2)) },
            )
        },
        |mesh| mesh.sidecar("app/default", |sidecar| sidecar.inbound_pools = vec![(None, pool(5))]),
        |mesh| mesh.change_config(|config| config.limits.pool = Some(pool(9))),
        |mesh| mesh.endpoint_slice("app/web", Vec::new(), &[]),
    ];
    for (position, change) in changes.into_iter().enumerate() {
        assert_eq!(idle_fix(change(&mut mesh(&["app/web-0"])), 5000), None, "change {position}");
    }
}
