//! Measures how long `mesh-tracer analyze` needs for 1,000 and for 10,000 workloads, from the text of the manifests to
//! the text of the answer. Fails if 1,000 workloads in one namespace take 2 s or more.

use std::fmt::Write;
use std::time::{Duration, Instant};
use tracer_cli::command::AnswerFormat;
use tracer_cli::command::analyze::{analyze, write_answer};
use tracer_objects::{FactsLocation, IstioInstallation, SourceObjects};

const TARGET: Duration = Duration::from_secs(2);
const ROUNDS: usize = 5;

fn main() {
    let time = measure(1000, 1);
    measure(1000, 10);
    measure(10_000, 100);
    assert!(time < TARGET, "1,000 workloads take {time:?}");
}

fn measure(workloads: usize, namespaces: usize) -> Duration {
    let text = write_manifests(workloads, namespaces);
    let mut times: Vec<Duration> = (0..ROUNDS).map(|_| run_analyze(&text, workloads)).collect();
    times.sort();
    let [median, least, most] = [ROUNDS / 2, 0, ROUNDS - 1].map(|at| times[at].as_millis());
    let size = text.len() as f64 / 1e6;
    println!("{workloads} workloads in {namespaces} namespaces, {size:.1} MB: {median} ms ({least} to {most})");
    times[ROUNDS / 2]
}

fn run_analyze(text: &str, workloads: usize) -> Duration {
    let started = now();
    let manifests = SourceObjects::parse(&FactsLocation::Stdin, text, "default").expect("valid manifests");
    let analysis = analyze(&manifests, None, &IstioInstallation::default()).expect("an answer");
    write_answer(&analysis, &[], AnswerFormat::Text, 120, &mut Vec::new()).expect("a vector takes text");
    let (time, answer) = (started.elapsed(), analysis.answer);
    assert_eq!((answer.workloads, answer.errors), (workloads, workloads / 4));
    assert!(answer.findings[..answer.errors].iter().all(|finding| !finding.changes.is_empty()));
    time
}

/// Returns workloads with a Service, a ConfigMap and a ServiceMonitor each. Each calls another one, and every fourth is
/// a StatefulSet that advertises its pod IP.
fn write_manifests(workloads: usize, namespaces: usize) -> String {
    let mut text = String::new();
    for number in 0..workloads {
        let (name, namespace) = (format!("app-{number}"), format!("team-{}", number % namespaces));
        let next = (number + namespaces) % workloads;
        let (kind, flag) = if number % 4 == 0 { ("StatefulSet", "advertise") } else { ("Deployment", "bind") };
        let metadata = format!("metadata: {{name: {name}, namespace: {namespace}, labels: {{app: {name}}}}}");
        let _ = write!(
            text,
            "---
apiVersion: v1
kind: ConfigMap
{metadata}
data:
  app.yaml: |
    upstream:
      url: http://app-{next}.{namespace}.svc.cluster.local/api
      timeout: 5s
---
apiVersion: v1
kind: Service
{metadata}
spec:
  selector: {{app: {name}}}
  ports:
  - {{name: http, port: 80, targetPort: http}}
  - {{name: http-metrics, port: 9090}}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
{metadata}
spec:
  selector: {{matchLabels: {{app: {name}}}}}
  endpoints: [{{port: http-metrics}}]
---
apiVersion: apps/v1
kind: {kind}
{metadata}
spec:
  replicas: 3
  selector: {{matchLabels: {{app: {name}}}}}
  template:
    metadata:
      labels: {{app: {name}}}
      annotations: {{traffic.sidecar.istio.io/excludeInboundPorts: \"9090\"}}
    spec:
      volumes: [{{name: config, configMap: {{name: {name}}}}}]
      containers:
      - name: app
        image: example/app:1
        args: [\"--{flag}=$(POD_IP):7946\"]
        env: [{{name: POD_IP, valueFrom: {{fieldRef: {{fieldPath: status.podIP}}}}}}]
        ports: [{{name: http, containerPort: 8080}}, {{name: metrics, containerPort: 9090}}, {{name: gossip, containerPort: 7946}}]
        volumeMounts: [{{name: config, mountPath: /config}}]
"
        );
    }
    text
}

#[expect(clippy::disallowed_methods, reason = "a bench reads a clock")]
fn now() -> Instant {
    Instant::now()
}
