//! Measures `explain`, `analyze` and `impact` with 500 and with 5,000 routes on one gateway. The benchmark fails if the
//! second takes more than `MAX_RATIO` times as long, or if one `explain` takes `MAX_EXPLAIN`.

use std::fs;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

const MAX_RATIO: f64 = 12.0;
const MAX_EXPLAIN: Duration = Duration::from_secs(1);
const ROUNDS: usize = 5;

const VIRTUAL_SERVICE: &str = "---\n{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: r#, \
    namespace: shop}, spec: {hosts: [HOST], gateways: [public], http: [RULES]}}\n";
const ISTIO_RULE: &str = "{match: [{uri: {prefix: /p#/}}], route: [{destination: {host: web}}]},";
const HTTP_ROUTE: &str = "---\n{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: r#, \
    namespace: shop}, spec: {parentRefs: [{name: public}], hostnames: [HOST], rules: [RULES]}}\n";
const API_RULE: &str = "{matches: [{path: {value: /p#/}}], backendRefs: [{name: web, port: 80}]},";

/// A title, the object, its rule and its host, and whether one object has all rules. `#` stands for the route's number.
const SERIES: [(&str, &str, &str, &str, bool); 5] = [
    ("VirtualServices of many hosts", VIRTUAL_SERVICE, ISTIO_RULE, "h#.example.com", false),
    ("VirtualServices of one host", VIRTUAL_SERVICE, ISTIO_RULE, "h499.example.com", false),
    ("one VirtualService", VIRTUAL_SERVICE, ISTIO_RULE, "h499.example.com", true),
    ("HTTPRoutes of many hosts", HTTP_ROUTE, API_RULE, "h#.example.com", false),
    ("HTTPRoutes of one host", HTTP_ROUTE, API_RULE, "h499.example.com", false),
];

/// Istio's Gateway selects the pods that follow from the Gateway API's.
const SHOP: &str = "\
{apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {istio-injection: enabled}}}
---
{apiVersion: v1, kind: Service, metadata: {name: web, namespace: shop}, spec: {selector: {app: web}, ports: [{name: http, port: 80}]}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: web, namespace: shop},
 spec: {template: {metadata: {labels: {app: web}}, spec: {containers: [{name: web, ports: [{containerPort: 80}]}]}}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: public, namespace: shop},
 spec: {gatewayClassName: istio, listeners: [{name: http, port: 80, protocol: HTTP}]}}
---
{apiVersion: networking.istio.io/v1, kind: Gateway, metadata: {name: public, namespace: shop},
 spec: {selector: {gateway.networking.k8s.io/gateway-name: public},
        servers: [{port: {number: 80, name: http, protocol: HTTP}, hosts: ['*']}]}}
";
const CALL: &str = r#"{"id": "web", "from": "shop/web", "to": "http://web.shop"}"#;

/// The arguments of each command, its exit status, and a text that shows that it has followed the routes.
const COMMANDS: [(&str, i32, &str); 5] = [
    (
        "explain --facts shop.yaml --facts routes.yaml --to http://h499.example.com/p499/ --fail-on rejected",
        0,
        "shop/web",
    ),
    ("analyze -f shop.yaml -f routes.yaml", 0, "01 calls"),
    (
        "impact --facts shop.yaml --facts routes.yaml --calls calls.jsonl -f routes.yaml --delete svc shop/web",
        1,
        "80 more",
    ),
    ("impact --base shop.yaml routes.yaml -f harmless.yaml routes.yaml", 0, "None of"),
    ("impact --base shop.yaml routes.yaml -f broken.yaml routes.yaml", 1, "would break"),
];

fn main() -> ExitCode {
    let folder = tempfile::tempdir().expect("a folder");
    let write = |name: &str, text: &str| fs::write(folder.path().join(name), text).expect("a file");
    write("shop.yaml", SHOP);
    write("harmless.yaml", &SHOP.replace("{name: http, port: 80}", "{name: http-web, port: 80}"));
    write("broken.yaml", &SHOP.replace("selector: {app: web}", "selector: {app: wbe}"));
    write("calls.jsonl", CALL);
    let mut is_fast = true;
    for (title, object, rule, host, is_one_object) in SERIES {
        let files = [500, 5_000].map(|count| {
            let repeat =
                |text: &str| (0..count).map(|number| text.replace('#', &number.to_string())).collect::<String>();
            let object = object.replace("HOST", host);
            let routes = if is_one_object {
                object.replace('#', "0").replace("RULES", &repeat(rule))
            } else {
                repeat(&object.replace("RULES", rule))
            };
            let name = format!("routes-{count}.yaml");
            write(&name, &routes);
            name
        });
        let names = ["explain", "analyze", "impact", "impact --base, harmless", "impact --base, breaking"];
        for (command, row) in names.into_iter().zip(COMMANDS) {
            // The sizes take turns, so that a slow minute of the machine slows both.
            let [few, many] = (0..ROUNDS).fold([Duration::MAX; 2], |least, _| {
                [0, 1].map(|at| least[at].min(measure(folder.path(), row, &files[at])))
            });
            let ratio = many.div_duration_f64(few);
            println!("{title}, {command}: {few:.0?} and {many:.0?}, {ratio:.1} times");
            is_fast &= ratio <= MAX_RATIO && (command != "explain" || many < MAX_EXPLAIN);
        }
    }
    if is_fast { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

#[expect(clippy::disallowed_methods, reason = "a benchmark measures time")]
fn measure(folder: &Path, (args, status, text): (&str, i32, &str), routes: &str) -> Duration {
    let (args, start) = (args.replace("routes.yaml", routes), Instant::now());
    let mut command = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
    let output = command.args(args.split(' ')).current_dir(folder).output().expect("the program");
    let time = start.elapsed();
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.code() == Some(status) && printed.contains(text), "{args}: {printed}");
    time
}
