//! Measures how long `mesh-tracer analyze` needs for 1,000 and for 10,000 workloads, from the text of the manifests to
//! the text of the answer. Fails if 1,000 workloads take more than a second, or ten times as many more than twelve
//! times as long. The second limit also holds for the comparison of `impact --base`, if every Service changes, and if
//! every policy and Sidecar does.

use std::fmt::Write;
use std::time::{Duration, Instant};
use tracer_analyze::{AnalysisOptions, analyze};
use tracer_api::RenderImpact;
use tracer_apps::Applications;
use tracer_cli::command::analyze::write_answer;
use tracer_cli::command::{ReviewFormat, ReviewOutput};
use tracer_objects::{FactsLocation, IstioInstallation, SourceObjects};

const TARGET: Duration = Duration::from_secs(1);
const MAX_GROWTH: f64 = 12.0;
const ROUNDS: usize = 5;

fn main() {
    let results = [[1, 1], [10, 100]]
        .map(|namespaces| compare("analyze", run_analyze, [(1000, namespaces[0]), (10_000, namespaces[1])]));
    let comparisons = [[1, 1], [10, 100]].map(|[few, many]| {
        let sizes = [(1000, few), (10_000, many)];
        [compare("impact --base", run_impact, sizes), compare("impact --base with policies", run_on_policies, sizes)]
    });
    for (_, growth) in comparisons.into_iter().flatten() {
        assert!(growth <= MAX_GROWTH, "impact takes {growth:.1} times as long for ten times the workloads");
    }
    for (time, growth) in results {
        assert!(time <= TARGET, "1,000 workloads take {time:?}");
        assert!(growth <= MAX_GROWTH, "ten times the workloads take {growth:.1} times as long");
    }
}

/// Measures two numbers of workloads and namespaces in turns. Returns the time of the first, and the ratio of both.
fn compare(command: &str, run: fn(&str, usize) -> Duration, sizes: [(usize, usize); 2]) -> (Duration, f64) {
    let texts = sizes.map(|(workloads, namespaces)| write_manifests(workloads, namespaces));
    let rounds: Vec<_> = (0..ROUNDS).map(|_| [0, 1].map(|at| run(&texts[at], sizes[at].0))).collect();
    let [small, large] = [0, 1].map(|at| {
        let mut times: Vec<Duration> = rounds.iter().map(|round| round[at]).collect();
        times.sort();
        let [median, least, most] = [ROUNDS / 2, 0, ROUNDS - 1].map(|at| times[at].as_millis());
        let ((workloads, namespaces), size) = (sizes[at], texts[at].len() as f64 / 1e6);
        println!("{workloads} workloads in {namespaces} namespaces, {size:.1} MB: {median} ms ({least} to {most})");
        times[ROUNDS / 2]
    });
    let growth = large.as_secs_f64() / small.as_secs_f64();
    println!("{command}, ratio: {growth:.1}");
    (small, growth)
}

fn run_analyze(text: &str, workloads: usize) -> Duration {
    let started = now();
    let manifests = SourceObjects::parse(&FactsLocation::Stdin, text, "default").expect("valid manifests");
    let (istio, applications) = (&IstioInstallation::default(), Applications::built_in());
    let options = AnalysisOptions { mesh: None, istio, applications, shows_guesses: false };
    let (analysis, output) =
        (analyze(&manifests, &options).expect("an answer"), ReviewOutput::new(ReviewFormat::Text, 120));
    write_answer((&analysis, &manifests), &[], &output, &mut Vec::new()).expect("a vector takes text");
    let (time, answer) = (started.elapsed(), analysis.answer);
    assert_eq!((answer.workloads, answer.errors), (workloads, 1));
    assert_eq!([answer.findings[0].calls.len() / 2, answer.findings[0].changes.len()], [workloads / 4; 2]);
    time
}

/// Changes the port that each workload calls.
fn run_impact(text: &str, workloads: usize) -> Duration {
    let (answer, time) = measure_comparison([text, &text.replace("port: 80,", "port: 81,")]);
    assert!(answer.calls.iter().filter(|call| call.effect == "breaks").count() >= workloads);
    time
}

/// Gives each workload three policies and a Sidecar, and then changes all their selectors and imports harmlessly.
fn run_on_policies(text: &str, workloads: usize) -> Duration {
    let kinds = [
        ("security.istio.io", "AuthorizationPolicy", "selector: {matchLabels: LABELS}, rules: [{}]"),
        ("security.istio.io", "PeerAuthentication", "selector: {matchLabels: LABELS}, mtls: {mode: STRICT}"),
        ("networking.k8s.io", "NetworkPolicy", "podSelector: {matchLabels: LABELS}, ingress: [{}]"),
        ("networking.istio.io", "Sidecar", "workloadSelector: {labels: LABELS}, egress: [{hosts: [./*, IMPORTS]}]"),
    ];
    let [base, new] = [("app", "istio-system/*"), ("name", "istio-system/*, other/*")].map(|(key, imports)| {
        let mut all = text.to_owned();
        for (number, head) in text.split("kind: Service\n").skip(1).filter_map(|rest| rest.lines().next()).enumerate() {
            for (group, kind, spec) in kinds {
                let spec = spec.replace("LABELS", &format!("{{{key}: app-{number}}}")).replace("IMPORTS", imports);
                let _ = write!(all, "---\napiVersion: {group}/v1\nkind: {kind}\n{head}\nspec: {{{spec}}}\n");
            }
        }
        all
    });
    let (answer, time) = measure_comparison([&base, &new]);
    assert_eq!((answer.change.len(), &*answer.conclusion), (workloads * kinds.len(), "clear"));
    time
}

fn measure_comparison(texts: [&str; 2]) -> (RenderImpact, Duration) {
    let started = now();
    let [base, new] =
        texts.map(|text| SourceObjects::parse(&FactsLocation::Stdin, text, "default").expect("valid manifests"));
    let (istio, applications) = (&IstioInstallation::default(), Applications::built_in());
    let options = AnalysisOptions { mesh: None, istio, applications, shows_guesses: false };
    let answer = tracer_analyze::compare(&base, &new, &options).expect("an answer").answer;
    (answer, started.elapsed())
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
      labels: {{app: {name}, name: {name}}}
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
