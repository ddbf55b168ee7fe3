//! The advice for `backend-missing` names what is missing.

use super::cluster::{TestCluster, ambient_pod, assert_texts, istio_object, pod, service, waypoint, with};
use serde_json::{Value, json};

/// Returns the answers for a client with a sidecar, and for one behind a waypoint.
fn ask_both(send: &str, more: &[Value]) -> [Value; 2] {
    let web = service("web", "10.96.0.1", "web", &[("http", 80), ("tcp", 9000)]);
    let sidecars = vec![pod("web-0", 10, &[]), pod("cart-0", 20, &[])];
    let ambient = [ambient_pod("web-0", 10, &[]), ambient_pod("cart-0", 20, &[])].into_iter().chain(waypoint());
    [sidecars, ambient.collect()].map(|pods| {
        let cluster = TestCluster::new(pods.into_iter().chain([web.clone()]).chain(more.iter().cloned()));
        cluster.ask("cart-0", if send == "http" { "10.96.0.1:80" } else { "10.96.0.1:9000" }, send)
    })
}

fn routes(kind: &str, destination: &Value) -> Value {
    istio_object(
        "VirtualService",
        "routes",
        &json!({"hosts": ["web"], kind: [{"route": [{"destination": destination}]}]}),
    )
}

fn rule(name: &str, subset: &str) -> Value {
    istio_object("DestinationRule", name, &json!({"host": "web.app.svc.cluster.local", "subsets": [{"name": subset}]}))
}

#[test]
fn names_the_subset_and_the_rule_that_lacks_it() {
    let hidden = with(rule("istio-system/private", "canary"), &[("spec exportTo", json!(["."]))]);
    let selecting = with(rule("own", "canary"), &[("spec workloadSelector matchLabels app", json!("other"))]);
    for (rules, explanation, remedy) in [
        (vec![], "which no DestinationRule defines", "Create a DestinationRule for web.app.svc.cluster.local"),
        (vec![rule("web", "v1")], "DestinationRule app/web lacks (it has v1)", "to DestinationRule app/web"),
        (vec![hidden], "`exportTo` leaves out namespace app", "`exportTo` of DestinationRule istio-system/private"),
        (vec![rule("far/web", "canary")], "no rules from namespace far", "Move DestinationRule far/web"),
        (vec![rule("istio-system/web", "canary"), rule("web", "v1")], "app/web takes precedence", "Add the subset"),
        (vec![selecting], "DestinationRule app/own defines it", "`workloadSelector`"),
    ] {
        for send in ["http", "tcp"] {
            let objects = [&rules[..], &[routes(send, &json!({"host": "web", "subset": "canary"}))]].concat();
            for (answer, proxy) in ask_both(send, &objects).iter().zip(["client's proxy", "waypoint"]) {
                assert_eq!(answer["cause"], "backend-missing", "{answer}");
                assert_texts(
                    answer,
                    "explanation",
                    &["VirtualService app/routes", "subset canary", explanation, proxy],
                    &[],
                );
                assert_texts(answer, "remedy", &[remedy], &[]);
            }
        }
    }
}

#[test]
fn names_the_missing_service_or_port() {
    let private = with(
        service("far/db", "10.96.0.2", "db", &[("http", 80)]),
        &[("metadata annotations networking.istio.io/exportTo", json!("."))],
    );
    let http_route = |backend: Value| {
        let spec = json!({"parentRefs": [{"group": "", "kind": "Service", "name": "web"}], "rules": [{"backendRefs": [backend]}]});
        with(istio_object("HTTPRoute", "routes", &spec), &[("apiVersion", json!("gateway.networking.k8s.io/v1"))])
    };
    for (route, texts) in [
        (routes("http", &json!({"host": "wbe"})), ["host wbe.app.svc.cluster.local", "no Service or ServiceEntry"]),
        (
            routes("http", &json!({"host": "web", "port": {"number": 81}})),
            ["port 81 of Service app/web", "80 and 9000"],
        ),
        (
            routes("http", &json!({"host": "db.far.svc.cluster.local"})),
            ["Service far/db", "not exported to namespace app"],
        ),
        (http_route(json!({"name": "wbe", "port": 80})), ["HTTPRoute app/routes", "host wbe.app.svc.cluster.local"]),
        (http_route(json!({"name": "web", "port": 81})), ["HTTPRoute app/routes", "port 81 of Service app/web"]),
    ] {
        for answer in ask_both("http", &[route, private.clone()]) {
            assert_texts(&answer, "explanation", &texts, &["subset"]);
        }
    }
}

#[test]
fn names_the_subset_that_only_a_part_of_the_calls_needs() {
    let to = |subset, weight| json!({"destination": {"host": "web", "subset": subset}, "weight": weight});
    let split = istio_object(
        "VirtualService",
        "routes",
        &json!({"hosts": ["web"], "http": [{"route": [to("v1", 90), to("v2", 10)]}]}),
    );
    for answer in ask_both("http", &[split, rule("web", "v1")]) {
        assert_eq!(answer["class"], "undetermined");
        assert_texts(&answer, "remedy", &["Add the subset v2 to DestinationRule app/web"], &[]);
    }
}
