//! Timeouts, limits and the ends of containers: how they are read, and that tapes keep them.

use crate::{fact, fact_as};
use serde_json::{Value, json};
use std::time::Duration;
use tracer_istio::mesh::facts::*;
use tracer_objects::IstioInstallation;
use tracer_objects::object::{ClusterEvent, Object, ObjectKind};

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Returns the object's fact after the way through a tape, and the tape's text. Files must give the same fact.
fn taped(object: &Value) -> (Fact, String) {
    let kind: ObjectKind = serde_json::from_value(object["kind"].clone()).expect("a kind");
    let decoded = kind.decode_valid_values(object.clone()).expect("an object");
    let text = serde_json::to_string(&ClusterEvent::Applied(decoded.into())).expect("JSON");
    let event = tracer_text::read_json(text.as_bytes()).expect("the event");
    let delta = tracer_objects::lower(&event, &IstioInstallation::default()).expect("names");
    let Some(Delta::Upsert(lowered) | Delta::UpsertPartly(lowered, _)) = delta.filter(|delta| delta.unread().is_none())
    else {
        panic!("not a complete fact: {text}")
    };
    assert_eq!(*lowered, fact(&object.to_string()));
    (*lowered, text)
}

fn object(api_version: &str, kind: &str, spec: &Value) -> Value {
    json!({"apiVersion": api_version, "kind": kind, "metadata": {"namespace": "shop", "name": "web"}, "spec": spec})
}

fn istio(kind: &str, spec: &Value) -> Value {
    object("networking.istio.io/v1", kind, spec)
}

fn taped_pod(object: &Value) -> (Pod, String) {
    let (Fact::Pod(pod), text) = taped(object) else { panic!("not a pod") };
    (pod, text)
}

#[test]
fn reads_how_a_pod_and_its_containers_end() {
    let ended = |code, reason| json!({"terminated": {"exitCode": code, "reason": reason, "message": "secret"}});
    let mut pod = object(
        "v1",
        "Pod",
        &json!({
            "terminationGracePeriodSeconds": 0,
            "containers": [{"name": "web", "lifecycle": {"preStop": {"exec": {"command": ["secret"]}}}}],
            "initContainers": [{"name": "migrate"}, {"name": "istio-proxy", "restartPolicy": "Always"}],
        }),
    );
    pod["metadata"]["annotations"]["proxy.istio.io/config"] =
        "terminationDrainDuration: 1m\nproxyMetadata:\n  TOKEN: secret\n  ISTIO_META_IDLE_TIMEOUT: 7s\n".into();
    pod["status"]["initContainerStatuses"] = json!([{"name": "migrate", "state": ended(0, "Completed")}]);
    assert_eq!(taped_pod(&pod).0.lifecycle, None);

    pod["metadata"]["deletionTimestamp"] = "2026-12-01T00:00:00Z".into();
    pod["status"]["initContainerStatuses"][0] = json!({"name": "istio-proxy", "state": ended(0, "Completed")});
    pod["status"]["containerStatuses"] = json!([{
        "name": "web", "restartCount": 2,
        "lastState": ended(137, "OOMKilled"), "state": ended(137, "ContainerStatusUnknown"),
    }]);
    let (pod, tape) = taped_pod(&pod);
    let exits: Vec<_> = pod.exits().iter().map(|exit| (exit.is_proxy(), exit.code, exit.is_oom_killed())).collect();
    assert_eq!((pod.is_terminating(), exits), (true, vec![(false, 137, true), (true, 0, false)]));
    assert_eq!(pod.template.shutdown, ShutdownSettings { has_pre_stop: true, grace: seconds(0), native_sidecar: true });
    let proxy = ProxySettings {
        drain: None,
        termination_drain: Some(seconds(60)),
        idle_timeout: Some(seconds(7)),
        ..ProxySettings::default()
    };
    assert_eq!(pod.template.proxy, proxy);
    assert!(!tape.contains("secret"), "{tape}");
}

#[test]
fn reads_the_same_ends_from_protobuf() {
    fn field(number: u8, content: &[&[u8]]) -> Vec<u8> {
        let (key, content) = (u16::from(number) << 3 | 2, content.concat());
        let key = if key < 128 { vec![key as u8] } else { vec![key as u8 | 0x80, (key >> 7) as u8] };
        [key, vec![content.len() as u8], content].concat()
    }
    let time: &[u8] = &[1 << 3, 0x80, 0x9c, 0xb8, 0xd8, 0x06];
    let annotation =
        field(12, &[&field(1, &[b"proxy.istio.io/config"]), &field(2, &[b"concurrency: 1\ndrainDuration: 3s"])]);
    let container = field(20, &[&field(1, &[b"log"]), &field(12, &[&field(2, &[])]), &field(24, &[b"Always"])]);
    let state = field(3, &[&[1 << 3, 1], &field(3, &[b"Error"]), &field(6, &[time])]);
    let status = |list, at| field(list, &[&field(1, &[b"log"]), &field(at, &[&state]), &[5 << 3, 2]]);
    let bytes = [
        field(1, &[&field(9, &[time]), &annotation]),
        field(2, &[&[4 << 3, 0], &container]),
        field(3, &[&status(8, 2), &status(10, 3)]),
    ];
    let state = json!({"terminated": {"exitCode": 1, "reason": "Error", "finishedAt": "2026-12-01T00:00:00Z"}});
    let expected = json!({
        "metadata": {
            "deletionTimestamp": "2026-12-01T00:00:00Z",
            "annotations": {"proxy.istio.io/config": "drainDuration: 3s"},
        },
        "spec": {
            "terminationGracePeriodSeconds": 0,
            "initContainers": [{"name": "log", "lifecycle": {"preStop": {}}, "restartPolicy": "Always"}],
        },
        "status": {
            "containerStatuses": [{"name": "log", "state": state, "restartCount": 2}],
            "initContainerStatuses": [{"name": "log", "lastState": state, "restartCount": 2}],
        },
    });
    let expected = Object::Pod(serde_json::from_value(expected).expect("a pod"));
    assert_eq!(ObjectKind::Pod.decode_protobuf(&bytes.concat()).expect("a pod"), expected);
}

#[test]
fn reads_pools_of_rules_sidecars_and_the_mesh() {
    let written = json!({
        "tcp": {"maxConnections": 1, "idleTimeout": "1h"},
        "http": {"http1MaxPendingRequests": 2, "http2MaxRequests": 3, "maxRetries": 4, "idleTimeout": "0.025s"},
    });
    let pool = ConnectionPool {
        http_version: None,
        max_connections: Some(1),
        max_pending_requests: Some(2),
        max_requests: Some(3),
        max_retries: Some(4),
        tcp_idle_timeout: Some(seconds(3600)),
        http_idle_timeout: Some(Duration::from_millis(25)),
    };
    let policy =
        json!({"connectionPool": written, "portLevelSettings": [{"port": {"number": 80}, "connectionPool": written}]});
    let rule = istio("DestinationRule", &json!({"host": "web", "trafficPolicy": policy}));
    let Fact::DestinationRule(DestinationRule { traffic_policy: Some(policy), .. }) = taped(&rule).0 else {
        panic!("no policy")
    };
    assert_eq!([policy.pool.as_deref(), policy.port_level[0].1.pool.as_deref()], [Some(&pool); 2]);

    let ingress = json!([{"port": {"number": 80}, "connectionPool": written}]);
    let sidecar = istio("Sidecar", &json!({"inboundConnectionPool": written, "ingress": ingress}));
    let Fact::Sidecar(sidecar) = taped(&sidecar).0 else { panic!("not a Sidecar") };
    assert_eq!(sidecar.inbound_pools, [(Some(80), pool.clone()), (None, pool.clone())]);

    let mesh = json!({
        "defaultConfig": {"drainDuration": "9s"},
        "defaultTrafficPolicy": {"connectionPool": written, "outlierDetection": {}},
    });
    let metadata = json!({"namespace": "istio-system", "name": "istio"});
    let map =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"mesh": mesh.to_string()}});
    let Fact::MeshConfig(config_map) = taped(&map).0 else { panic!("not a mesh configuration") };
    let config = config_map.config;
    let proxy = ProxySettings { drain: Some(seconds(9)), ..ProxySettings::default() };
    assert_eq!(
        *config.limits,
        MeshLimits { proxy, pool: Some(pool), has_outlier_detection: true, has_access_log: false }
    );
}

fn describe(RouteTimeouts { request, per_try }: &RouteTimeouts) -> [String; 2] {
    [request, per_try].map(|own| own.as_ref().map_or_default(|own| format!("{:?} {}", own.duration, own.route)))
}

#[test]
fn reads_the_timeouts_of_routes() {
    let http = json!([{"timeout": "2s"}, {"name": "checkout", "retries": {"perTryTimeout": "500ms"}}]);
    let Fact::VirtualService(service) = taped(&istio("VirtualService", &json!({"hosts": ["web"], "http": http}))).0
    else {
        panic!("not a VirtualService")
    };
    assert_eq!(describe(&service.http[0].timeouts), ["2s route 1 of VirtualService shop/web", ""]);
    assert_eq!(describe(&service.http[1].timeouts), ["", "500ms route 2 (checkout) of VirtualService shop/web"]);

    let timeouts = json!({"request": "9s", "backendRequest": "3s"});
    let spec = json!({
        "parentRefs": [{"group": "", "kind": "Service", "name": "web"}],
        "rules": [{"timeouts": timeouts}, {"timeouts": timeouts, "retry": {}}],
    });
    let route = taped(&object("gateway.networking.k8s.io/v1", "HTTPRoute", &spec)).0;
    let Fact::HTTPRoute(GatewayRoute { rules: GatewayRouteRules::Http(rules), .. }) = route else { panic!("no rules") };
    assert_eq!(describe(&rules[0].timeouts), ["3s rule 1 of HTTPRoute shop/web", ""]);
    assert_eq!(describe(&rules[1].timeouts), ["9s rule 2 of HTTPRoute shop/web", "3s rule 2 of HTTPRoute shop/web"]);
}

/// `fact_as!` fails if the fact has an unread value, which would add a caveat to verdicts.
#[test]
fn unreadable_limits_count_as_unset() {
    let pool = json!({"tcp": {"maxConnections": "many", "idleTimeout": "-1s"}, "http": []});
    let rule = istio("DestinationRule", &json!({"host": "web", "trafficPolicy": {"connectionPool": pool}}));
    let policy = fact_as!(DestinationRule, &rule.to_string()).traffic_policy.expect("a policy");
    assert_eq!(policy.pool, Some(Box::default()));

    let service = istio("VirtualService", &json!({"hosts": ["web"], "http": [{"timeout": {}, "retries": "no"}]}));
    assert_eq!(fact_as!(VirtualService, &service.to_string()).http[0].timeouts, RouteTimeouts::default());

    let long = format!("drainDuration: 1s\n# {}", "x".repeat(20_000));
    for annotation in [json!("drainDuration: [}"), json!("drainDuration: soon"), json!({"a": 1}), json!(long)] {
        let mut pod = object("v1", "Pod", &json!({"terminationGracePeriodSeconds": "long"}));
        pod["metadata"]["annotations"]["proxy.istio.io/config"] = annotation;
        pod["status"]["containerStatuses"] = vec![json!({"name": "web"}); 1000].into();
        assert_eq!(*fact_as!(Pod, &pod.to_string()).template, PodTemplate::default());
    }
}

#[test]
fn notes_whether_the_mesh_has_an_access_log() {
    for (mesh, has_access_log) in [
        (json!({"accessLogFile": "/dev/stdout"}), true),
        (json!({"defaultProviders": {"accessLogging": ["envoy"]}}), true),
        (json!({"accessLogFile": "", "defaultProviders": {"metrics": ["prometheus"]}}), false),
    ] {
        let metadata = json!({"namespace": "istio-system", "name": "istio"});
        let map =
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"mesh": mesh.to_string()}});
        let Fact::MeshConfig(config_map) = taped(&map).0 else { panic!("not a mesh configuration") };
        assert_eq!(config_map.config.limits.has_access_log, has_access_log, "{mesh}");
    }
}
