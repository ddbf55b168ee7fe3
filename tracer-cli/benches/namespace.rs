//! Measures `explain` and `impact` with 1,000 and with 10,000 policies or routes in one namespace. With linear growth,
//! the second takes at most ten times as long. The benchmark fails above `MAX_RATIO`.

use std::fs;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

const MAX_RATIO: f64 = 15.0;
const ROUNDS: usize = 3;

const SECURITY: &str = "security.istio.io/v1";
const NETWORKING: &str = "networking.istio.io/v1";
const GATEWAY: &str = "gateway.networking.k8s.io/v1";

/// A title, the `apiVersion`, the kind and the spec of the objects. `#` stands for the number of an object.
const SERIES: [(&str, &str, &str, &str); 13] = [
    (
        "all pods",
        "networking.istio.io/v1alpha3",
        "EnvoyFilter",
        "configPatches: [{applyTo: CLUSTER, patch: {operation: MERGE}}]",
    ),
    (
        "all pods",
        "networking.k8s.io/v1",
        "NetworkPolicy",
        "podSelector: {}, ingress: [{from: [{podSelector: {matchLabels: {app: a#}}}]}]",
    ),
    ("other pods", SECURITY, "PeerAuthentication", "selector: {matchLabels: {app: a#}}, mtls: {mode: STRICT}"),
    ("one pod", SECURITY, "PeerAuthentication", "selector: {matchLabels: {app: web}}, mtls: {mode: STRICT}"),
    ("other pods", SECURITY, "AuthorizationPolicy", "selector: {matchLabels: {app: a#}}, rules: [{}]"),
    ("all pods", SECURITY, "AuthorizationPolicy", "rules: [{from: [{source: {namespaces: [n#]}}]}]"),
    ("other hosts", NETWORKING, "DestinationRule", "host: h#, trafficPolicy: {tls: {mode: DISABLE}}"),
    ("one host", NETWORKING, "DestinationRule", "host: web, subsets: [{name: s#, labels: {version: v#}}]"),
    ("other hosts", NETWORKING, "VirtualService", "hosts: [h#], http: [{route: [{destination: {host: web}}]}]"),
    ("one host", NETWORKING, "VirtualService", "hosts: [web], http: [{route: [{destination: {host: h#}}]}]"),
    ("delegates", NETWORKING, "VirtualService", "hosts: [h#], http: [{delegate: {name: d#}}]"),
    (
        "other Services",
        GATEWAY,
        "HTTPRoute",
        "parentRefs: [{group: '', kind: Service, name: h#}], rules: [{backendRefs: [{name: web, port: 80}]}]",
    ),
    (
        "one Service",
        GATEWAY,
        "HTTPRoute",
        "parentRefs: [{group: '', kind: Service, name: web}], rules: [{backendRefs: [{name: h#, port: 80}]}]",
    ),
];

const WORKLOADS: &str = "\
{apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {istio-injection: enabled}}}
---
{apiVersion: v1, kind: Service, metadata: {name: web, namespace: shop},
 spec: {clusterIP: 10.96.0.7, selector: {app: web}, ports: [{name: http, port: 80}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: web-0, namespace: shop, labels: {app: web, security.istio.io/tlsMode: istio},
 annotations: {sidecar.istio.io/status: '{}'}}, spec: {containers: [{name: istio-proxy}], initContainers: [{name: istio-init}]},
 status: {phase: Running, podIP: 10.244.1.7, conditions: [{type: Ready, status: 'True'}]}}
";
const CALL: &str = r#"{"id": "web", "from": "shop/web-0", "to": "10.96.0.7:80", "send": "http", "host": "web.shop"}"#;
const COMMANDS: [&str; 2] = [
    "explain --facts workloads.yaml --facts objects.yaml --from shop/web-0 --to 10.96.0.7:80 --send http --host web.shop",
    "impact --facts workloads.yaml --calls calls.jsonl -f objects.yaml",
];

fn main() -> ExitCode {
    let folder = tempfile::tempdir().expect("a folder");
    let write = |name: &str, text: &str| fs::write(folder.path().join(name), text).expect("a file");
    write("workloads.yaml", WORKLOADS);
    write("calls.jsonl", CALL);
    let mut is_linear = true;
    for (title, api_version, kind, spec) in SERIES {
        let object = format!(
            "---\n{{apiVersion: {api_version}, kind: {kind}, metadata: {{name: o#, namespace: shop}}, spec: {{{spec}}}}}\n"
        );
        let [few, many] = [1_000, 10_000].map(|count| {
            write(
                "objects.yaml",
                &(0..count).map(|number| object.replace('#', &number.to_string())).collect::<String>(),
            );
            COMMANDS.map(|command| measure(folder.path(), command))
        });
        for ((command, few), many) in ["explain", "impact"].into_iter().zip(few).zip(many) {
            let ratio = many.div_duration_f64(few);
            println!("{kind} for {title}, {command}: {few:.0?} and {many:.0?}, {ratio:.1} times");
            is_linear &= ratio <= MAX_RATIO;
        }
    }
    if is_linear { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Returns the shortest time of a command.
#[expect(clippy::disallowed_methods, reason = "a benchmark measures time")]
fn measure(folder: &Path, args: &str) -> Duration {
    let run = |_| {
        let start = Instant::now();
        let mut command = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
        let output = command.args(args.split(' ')).current_dir(folder).output().expect("the program");
        assert!(!output.stdout.is_empty(), "{args}: {}", String::from_utf8_lossy(&output.stderr));
        start.elapsed()
    };
    (0..ROUNDS).map(run).min().unwrap_or_default()
}
