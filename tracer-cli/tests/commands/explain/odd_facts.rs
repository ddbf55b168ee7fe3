//! Clusters with mistakes: contradictory policies, selectors without a match, unknown values, circular routes.
//! `explain` must answer nevertheless, and name the values that it cannot read.

use super::{answer_batch, create_explainer};
use serde_json::Value;
use std::fs;

/// The clients are `shop/web-0` with a sidecar and `shop/old-0` without one. The server is `data/db-0` with a sidecar.
/// A headless Service declares the server's ports 9000 (TCP) and 8080 (HTTP).
const CLUSTER: &str = r#"
{apiVersion: v1, kind: Namespace, metadata: {name: istio-system}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: istio, namespace: istio-system}, data: {mesh: '{}'}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: shop}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: data}}
---
apiVersion: v1
kind: Pod
metadata:
  {name: web-0, namespace: shop, uid: a1, labels: {app: web, security.istio.io/tlsMode: istio},
   annotations: {sidecar.istio.io/status: '{"containers": ["istio-proxy"]}'}}
spec:
  containers: [{name: app}, {name: istio-proxy}]
  initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]
status: {phase: Running, podIP: 10.0.0.1, podIPs: [{ip: 10.0.0.1}]}
---
apiVersion: v1
kind: Pod
metadata: {name: old-0, namespace: shop, uid: a2, labels: {app: old}}
spec: {containers: [{name: app}]}
status: {phase: Running, podIP: 10.0.0.2, podIPs: [{ip: 10.0.0.2}]}
---
apiVersion: v1
kind: Pod
metadata:
  {name: db-0, namespace: data, uid: a3, labels: {app: db, security.istio.io/tlsMode: istio},
   annotations: {sidecar.istio.io/status: '{"containers": ["istio-proxy"]}'}}
spec:
  containers: [{name: app}, {name: istio-proxy}]
  initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]
status: {phase: Running, podIP: 10.0.0.3, podIPs: [{ip: 10.0.0.3}]}
---
apiVersion: v1
kind: Service
metadata: {name: db, namespace: data}
spec: {clusterIP: None, selector: {app: db}, ports: [{name: tcp, port: 9000}, {name: http, port: 8080}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: db-1, namespace: data, labels: {kubernetes.io/service-name: db}}
ports: [{name: tcp, port: 9000}, {name: http, port: 8080}]
endpoints: [{addresses: [10.0.0.3], targetRef: {kind: Pod, namespace: data, name: db-0}}]
"#;

/// Adds these objects to the cluster, and then answers the question.
pub(crate) fn answer(objects: &[&str], question: &str) -> Value {
    let dir = tempfile::tempdir().expect("a folder");
    let path = dir.path().join("cluster.yaml");
    fs::write(&path, [CLUSTER, &objects.join("\n---\n")].join("\n---\n")).expect("a file");
    let (mut answers, result) = answer_batch(&mut create_explainer(&path), question);
    result.expect("a good line");
    answers.remove(0)
}

/// Explains a plaintext connection to the TCP port.
fn send_plaintext(objects: &[&str]) -> Value {
    answer(objects, r#"{"from":"shop/old-0","to":"10.0.0.3:9000","send":"tcp"}"#)
}

/// Explains an HTTP request with this Host to the HTTP port.
pub(crate) fn send_request(objects: &[&str], host: &str) -> Value {
    answer(objects, &format!(r#"{{"from":"shop/web-0","to":"10.0.0.3:8080","send":"http","host":{host:?}}}"#))
}

/// Returns a PeerAuthentication that was created in January 2026. `day` is the day of the month.
fn peer_authentication(namespace: &str, name: &str, day: &str, spec: &str) -> String {
    format!(
        "{{apiVersion: security.istio.io/v1, kind: PeerAuthentication, metadata: {{name: {name}, namespace: {namespace}, \
         creationTimestamp: '2026-01-0{day}T00:00:00Z'}}, spec: {{{spec}}}}}"
    )
}

/// Returns an object of the API group `networking.istio.io`.
fn istio_object(kind: &str, namespace: &str, name: &str, spec: &str) -> String {
    format!(
        "{{apiVersion: networking.istio.io/v1, kind: {kind}, metadata: {{name: {name}, namespace: {namespace}}}, spec: {{{spec}}}}}"
    )
}

fn is_strict(answer: &Value) -> bool {
    match (answer["reason"].as_str(), answer["caveats"].as_array().map(Vec::len)) {
        (Some("plaintext-to-strict"), Some(0)) => true,
        (Some("source-uncaptured"), Some(0)) => false,
        _ => panic!("{answer}"),
    }
}

/// Returns the caveats about values that mesh-tracer cannot read and on which the answer depends.
fn unread_values(answer: &Value) -> Vec<&str> {
    let caveats = answer["caveats"].as_array().expect("caveats").iter().filter_map(Value::as_str);
    caveats.filter_map(|caveat| caveat.strip_suffix("; this answer depends on it")).collect()
}

/// Returns the class and all possible reasons.
fn class_and_reasons(answer: &Value) -> (&str, Vec<&str>) {
    let candidates = answer["candidates"].as_array().expect("candidates").iter();
    let reasons = candidates.chain([answer]).filter_map(|candidate| candidate["reason"].as_str());
    (answer["class"].as_str().expect("a class"), reasons.collect())
}

#[test]
fn uses_the_oldest_of_contradictory_policies_and_then_the_first_by_name() {
    let (strict, disable) = ("mtls: {mode: STRICT}", "mtls: {mode: DISABLE}");
    for scope in ["istio-system", "data"] {
        assert!(is_strict(&send_plaintext(&[
            &peer_authentication(scope, "z", "1", strict),
            &peer_authentication(scope, "a", "2", disable)
        ])));
        assert!(!is_strict(&send_plaintext(&[
            &peer_authentication(scope, "a", "2", strict),
            &peer_authentication(scope, "z", "1", disable)
        ])));
        assert!(is_strict(&send_plaintext(&[
            &peer_authentication(scope, "b", "1", disable),
            &peer_authentication(scope, "a", "1", strict)
        ])));
    }
    let selecting_pod = |mode: &str| format!("selector: {{matchLabels: {{app: db}}}}, mtls: {{mode: {mode}}}");
    let both = [
        peer_authentication("data", "b", "1", &selecting_pod("PERMISSIVE")),
        peer_authentication("data", "a", "2", &selecting_pod("STRICT")),
    ];
    assert!(!is_strict(&send_plaintext(&[&both[0], &both[1]])));
}

#[test]
fn ignores_policies_whose_selector_has_no_match() {
    let no_match =
        "selector: {matchLabels: {app: missing}}, mtls: {mode: STRICT}, portLevelMtls: {9000: {mode: STRICT}}";
    assert!(!is_strict(&send_plaintext(&[&peer_authentication("data", "x", "1", no_match)])));
    let in_root = "selector: {matchLabels: {app: db}}, mtls: {mode: STRICT}";
    assert!(
        !is_strict(&send_plaintext(&[&peer_authentication("istio-system", "x", "1", in_root)])),
        "a policy in the root namespace cannot select workloads"
    );
    let elsewhere =
        istio_object("Sidecar", "shop", "x", "workloadSelector: {labels: {app: missing}}, egress: [{hosts: [./*]}]");
    assert_eq!(send_request(&[&elsewhere], "db.data")["reason"], "host-matched");
}

#[test]
fn a_policy_without_a_mode_inherits_it() {
    let mesh = peer_authentication("istio-system", "mesh", "1", "mtls: {mode: STRICT}");
    for unset in
        ["", "mtls: {}", "mtls: {mode: UNSET}", "selector: {matchLabels: {app: db}}", "portLevelMtls: {9000: {}}"]
    {
        assert!(is_strict(&send_plaintext(&[&mesh, &peer_authentication("data", "x", "2", unset)])), "{unset:?}");
        assert!(
            !is_strict(&send_plaintext(&[&peer_authentication("data", "x", "2", unset)])),
            "{unset:?}: PERMISSIVE is the default"
        );
    }
    let port = "selector: {matchLabels: {app: db}}, mtls: {mode: DISABLE}, portLevelMtls: {9000: {mode: UNSET}}";
    assert!(
        !is_strict(&send_plaintext(&[&mesh, &peer_authentication("data", "x", "2", port)])),
        "the port inherits from the workload"
    );
}

/// A newer Istio can have values that mesh-tracer cannot read. Only answers that depend on such a value are
/// undetermined.
#[test]
fn unknown_values_make_only_dependent_answers_undetermined() {
    let newer = peer_authentication("data", "x", "1", "mtls: {mode: QUANTUM}");
    let answer = send_plaintext(&[&newer, &peer_authentication("istio-system", "mesh", "1", "mtls: {mode: STRICT}")]);
    assert_eq!(class_and_reasons(&answer), ("undetermined", vec!["plaintext-to-strict", "source-uncaptured"]));
    let expected =
        "PeerAuthentication data/x: spec.mtls.mode \"QUANTUM\" is not one of UNSET, DISABLE, PERMISSIVE, STRICT";
    assert_eq!(unread_values(&answer), [expected]);
    let newer = istio_object("Sidecar", "shop", "x", "outboundTrafficPolicy: {mode: ASK}");
    assert_eq!(
        unread_values(&send_plaintext(&[&newer])),
        Vec::<&str>::new(),
        "a Sidecar object has no effect on a pod without a sidecar"
    );
    let answer = send_request(&[&newer], "10.0.0.3");
    assert_eq!(class_and_reasons(&answer), ("undetermined", vec!["passthrough", "no-virtual-host"]));
    assert!(unread_values(&answer)[0].contains("spec.outboundTrafficPolicy.mode \"ASK\" is not one of"), "{answer}");
}

#[test]
fn reads_a_mesh_configuration_with_unknown_values() {
    let mesh = "{apiVersion: v1, kind: ConfigMap, metadata: {name: istio, namespace: istio-system}, \
                data: {mesh: '{outboundTrafficPolicy: {mode: ALLOW_SOME}, enableAutoMtls: false, \
                newField: [1], trustDomain: [a]}'}}";
    let answer = send_request(&[mesh], "db.data");
    assert_eq!((&answer["reason"], &answer["security"]), (&"host-matched".into(), &"none".into()), "{answer}");
    let expected = "ConfigMap istio-system/istio: trustDomain has the wrong type; expected a string";
    assert_eq!(
        unread_values(&answer),
        [expected],
        "only trustDomain is relevant to this call, so the answer must not mention outboundTrafficPolicy"
    );
    let answer = send_request(&[mesh], "10.0.0.3");
    assert_eq!(class_and_reasons(&answer), ("undetermined", vec!["passthrough", "no-virtual-host"]));
    assert!(unread_values(&answer)[0].contains("outboundTrafficPolicy.mode \"ALLOW_SOME\""), "{answer}");
}

#[test]
fn names_invalid_ports_of_objects_that_matter() {
    let port = |port: &str| {
        let service = "{apiVersion: v1, kind: Service, metadata: {name: db, namespace: data}, spec: {clusterIP: None, ports: \
                     [{name: tcp, port: 9000}, {name: http, port: 8080}, {PORT}]}}";
        service.replace("PORT", port)
    };
    for (object, error) in [
        (port("port: 70000"), "spec.ports[2].port \"70000\" is not a port (1 to 65535)"),
        (port("port: 0"), "spec.ports[2].port \"0\" is not a port (1 to 65535)"),
        (port("port: 80, targetPort: 99999"), "spec.ports[2].targetPort \"99999\" is not a port (1 to 65535)"),
        (peer_authentication("data", "x", "1", "mtls: {mode: PERMISSIVE}, portLevelMtls: {99999: {mode: STRICT}}"), ""),
        (peer_authentication("data", "x", "1", "mtls: {mode: PERMISSIVE}, portLevelMtls: {-1: {mode: STRICT}}"), ""),
    ] {
        let answer = send_plaintext(&[&object]);
        assert_eq!(answer["reason"], "source-uncaptured");
        let errors = [error].into_iter().filter(|error| !error.is_empty());
        let expected: Vec<_> = errors.map(|error| format!("Service data/db: {error}")).collect();
        assert_eq!(unread_values(&answer), expected, "{object}");
    }
}

#[test]
fn a_service_entry_gets_calls_without_a_more_specific_listener() {
    let entry = |address: &str, port: &str| {
        istio_object(
            "ServiceEntry",
            "shop",
            "x",
            &format!(
                "hosts: [x.example], addresses: ['{address}'], resolution: STATIC, endpoints: [{{address: 192.0.2.7}}], \
                 ports: [{{number: {port}, name: tcp, protocol: TCP}}]"
            ),
        )
    };
    let reason = |entry: &str, port: u16| {
        answer(&[entry], &format!(r#"{{"from":"shop/web-0","to":"10.0.0.3:{port}","send":"tcp"}}"#))["reason"].clone()
    };
    for range in ["10.0.0.0/24", "10.0.0.9/8", "0.0.0.0/0", "10.0.0.3/32", "10.0.0.3"] {
        assert_eq!(reason(&entry(range, "7000"), 7000), "service-entry-takeover", "{range}");
    }
    assert_eq!(reason(&entry("10.0.0.0/24", "9000"), 9000), "headless-tcp", "10.0.0.3:9000 has a listener of its own");
    assert_eq!(reason(&entry("10.1.0.0/16", "7000"), 7000), "passthrough");
    assert_eq!(reason(&entry("10.0.0.0/33", "7000"), 7000), "passthrough", "an invalid range matches no address");
}

#[test]
fn answers_despite_circular_routes() {
    let service = |name: &str, hosts: &str, http: &str| {
        istio_object("VirtualService", "data", name, &format!("hosts: [{hosts}], http: [{http}]"))
    };
    let to_itself = service("a", "db", "{route: [{destination: {host: db}}]}");
    assert_eq!(send_request(&[&to_itself], "db.data")["reason"], "host-matched");
    let circle = [
        service("a", "db", "{delegate: {name: b}}, {route: [{destination: {host: db}}]}"),
        service("b", "", "{delegate: {name: c}}"),
        service("c", "", "{delegate: {name: b}}, {delegate: {name: c}}"),
    ];
    let answer = send_request(&[&circle[0], &circle[1], &circle[2]], "db.data");
    assert_eq!(answer["class"], "rejected", "the delegate of a delegate is ignored, so b has no destination: {answer}");
    let missing = service("a", "db", "{delegate: {name: none}}, {route: [{destination: {host: db}}]}");
    assert_eq!(send_request(&[&missing], "db.data")["reason"], "host-matched");
}

#[test]
fn matches_hosts_as_envoy_does() {
    for (host, reason) in [
        ("DB.Data:1", "host-matched"),
        ("db.data.svc.cluster.local.", "host-matched"),
        ("db-7.db.data", "host-matched"),
        ("10.0.0.3", "passthrough"),
        ("[fd00::3]:8080", "passthrough"),
        ("db.data,db.data", "passthrough"),
        ("caf\u{e9}.data", "not-http-on-http-port"),
        ("db data", "not-http-on-http-port"),
        ("", "not-http-on-http-port"),
    ] {
        assert_eq!(send_request(&[], host)["reason"], reason, "{host:?}");
    }
}
