//! Failures at the destination that are easy to mistake for a closed port or for a successful call.
//!
//! The tests run a variant of the mesh `basic`. It has the applications and calls from the folder `destination`. It
//! also has a RequestAuthentication for the whole mesh.

use crate::mesh_run::{MeshRun, TestedCall, replay_pod};
use crate::score::Score;
use crate::{assert_none_wrong, check_calls};
use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use std::time::Duration;
use tracer_lab::{CallEnding, Mesh, MeshOptions};

const ISSUER: &str = "tracer-lab";
/// The issuer's keys. Envoy needs a valid key, although no call has a token that this key has signed.
const JWKS: &str = r#"{"keys": [{"kty": "oct", "alg": "HS256", "k": "dHJhY2VyLWxhYg"}]}"#;

/// The application resets the connection after the handshake. The completed handshake proves that the application
/// listens, so the verdict must not be `app-not-listening`.
#[test]
fn names_the_route_if_an_application_without_a_proxy_resets() {
    let run = run_scenario("reset");
    let [direct, _through_sidecar] = &run.calls[..] else { panic!("the scenario has two calls") };
    assert_eq!(direct.result.ending, CallEnding::Reset);
    check_calls("reset", &run);
    assert_eq!(&*run.record_of(direct).expect("a record").outcome, "reset");
}

/// The application's accept queue is full, so the kernel drops the SYNs that the destination's proxy sends to the
/// application. Each call ends after ten seconds, when a proxy stops trying to connect. A daemon that sees only the
/// source's pod cannot see the dropped SYNs (`docs/classification.md#one-side`). So this test, unlike `check_calls`,
/// does not check the verdicts of such a daemon.
///
/// The daemon must keep running until the destinations' proxies have given up on all calls. But the test stops the
/// daemon as soon as the last call ends. If that call's client had a sidecar, the sidecar could give up before the
/// destination's proxy, and the daemon would be stopped too early. To prevent this, the last call comes from a client
/// without a sidecar.
#[test]
fn reports_a_full_accept_queue_behind_a_sidecar() {
    let run = run_scenario("full-queue");
    let mut both = Score::new("full queue", "both ends");
    let mut destination = Score::new("full queue", "the destination alone");
    for tested in &run.calls {
        let record = run.record_of(tested).unwrap_or_else(|| panic!("no record of {:?}", tested.result));
        both.check(tested, Some(record));
        let is_server = |name: &str| record.server.pod.as_deref() == Some(name);
        let server = run.pods.iter().find(|pod| is_server(pod.name.pod())).expect("the server's pod");
        let records = replay_pod(&run.tape, server, &run.pods);
        let arrived = records.iter().find(|arrived| arrived.handshake == record.handshake);
        destination.check_at_destination(tested, arrived.expect("a record at the destination"));
    }
    assert_none_wrong([both, destination], &run);
    let strays = run.unexpected_records();
    assert!(strays.is_empty(), "no call made these connections: {strays:#?}");
}

/// Every call gets a 401. Two calls have an invalid token, and their 401 comes from the sidecar. The third call has no
/// token, and its 401 comes from the application.
#[test]
fn distinguishes_the_401_of_a_sidecar_from_that_of_an_application() {
    let run = run_scenario("tokens");
    for TestedCall { call, result } in &run.calls {
        assert_eq!(result.status, Some(401), "{}: {result}", call.id);
    }
    check_calls("tokens", &run);
}

/// Makes the calls of a scenario, and checks which of them reached an application.
fn run_scenario(scenario: &str) -> MeshRun {
    let folder = tempfile::tempdir().expect("a folder");
    write_mesh(folder.path());
    let options = MeshOptions { folder: Some(folder.path().to_owned()), ..MeshOptions::default() };
    let choose = |mesh: &Mesh| mesh.calls_of_scenario(scenario);
    let name = format!("destination-{scenario}");
    let run = MeshRun::with(&name, &name, &options, Duration::from_millis(300), choose);
    assert!(!run.calls.is_empty(), "calls.jsonl has no scenario {scenario}");
    for TestedCall { call, result } in &run.calls {
        assert_eq!(result.accepted(), call.truth.accepted, "{}: {result}", call.id);
    }
    run
}

/// Writes the files of the variant into `folder`.
fn write_mesh(folder: &Path) {
    let basic = Path::new(env!("CARGO_MANIFEST_DIR")).join("../lab/meshes/basic");
    let read = |name: &str| fs::read_to_string(basic.join(name)).expect("a file of the mesh `basic`");
    let write = |name: &str, text: &str| fs::write(folder.join(name), text).expect("a file");
    let policy = json!({
        "apiVersion": "security.istio.io/v1",
        "kind": "RequestAuthentication",
        "metadata": {"name": "default", "namespace": "istio-system"},
        "spec": {"jwtRules": [{"issuer": ISSUER, "jwks": JWKS}]},
    });
    let mut proxies: Value = serde_json::from_str(&read("envoy.json")).expect("envoy.json is JSON");
    insert_jwt_filter(&mut proxies);
    write("apps.yaml", include_str!("destination/apps.yaml"));
    write("calls.jsonl", include_str!("destination/calls.jsonl"));
    write("cluster.yaml", &format!("{}---\n{policy}\n", read("cluster.yaml")));
    write("envoy.json", &proxies.to_string());
}

/// Inserts the filter for the RequestAuthentication into every inbound HTTP filter chain, before the existing HTTP
/// filters. This imitates Istio, where `convertToEnvoyJwtConfig` generates the filter and `buildHTTPConnectionManager`
/// chooses its position.
fn insert_jwt_filter(proxies: &mut Value) {
    let jwt_filter = json!({
        "name": "envoy.filters.http.jwt_authn",
        "typed_config": {
            "@type": "type.googleapis.com/envoy.extensions.filters.http.jwt_authn.v3.JwtAuthentication",
            "providers": {"origins-0": {
                "issuer": ISSUER,
                "local_jwks": {"inline_string": JWKS},
                "payload_in_metadata": "payload",
                "normalize_payload_in_metadata": {"space_delimited_claims": ["permission", "scope"]},
            }},
            "rules": [{
                "match": {"prefix": "/"},
                "requires": {"requires_any": {"requirements": [{"provider_name": "origins-0"}, {"allow_missing": {}}]}},
            }],
            "bypass_cors_preflight": true,
        },
    });
    let listeners = proxies["listeners"].as_object_mut().expect("listeners").values_mut();
    let inbound = listeners.filter(|listener| listener["name"] == "virtualInbound");
    let chains = inbound.flat_map(|listener| listener["filter_chains"].as_array_mut().expect("filter chains"));
    for filter in chains.flat_map(|chain| chain["filters"].as_array_mut().expect("filters")) {
        if let Some(Value::Array(http_filters)) = filter.pointer_mut("/typed_config/http_filters") {
            http_filters.insert(0, jwt_filter.clone());
        }
    }
}
