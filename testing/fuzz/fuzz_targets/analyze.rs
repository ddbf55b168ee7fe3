//! Analyzes a workload whose script, environment and ConfigMap are the fuzzer's input, as are the host and the
//! regular expression of its route at a gateway, and the table of applications. The answer must not contain
//! control characters, apart from line breaks and ANSI colour sequences.
#![no_main]

use libfuzzer_sys::fuzz_target;
use tracer_analyze::{AnalysisOptions, analyze};
use tracer_apps::Applications;
use tracer_cli::command::analyze::write_answer;
use tracer_cli::command::{ReviewFormat, ReviewOutput};
use tracer_fuzz::assert_controls_no_terminal;
use tracer_objects::{FactsLocation, IstioInstallation, SourceObjects};

const MANIFESTS: &str = "
{apiVersion: v1, kind: ConfigMap, metadata: {name: db}, data: {config: ''}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 2
  serviceName: db
  template:
    metadata: {labels: {app: db}}
    spec:
      volumes: [{name: config, configMap: {name: db}}]
      containers:
      - name: db
        image: nginx:1.25
        args: ['']
        env: [{name: IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}, {name: HOST, value: ''}]
        ports: [{name: http, containerPort: 80}]
        volumeMounts: [{name: config, mountPath: /config}]
---
{apiVersion: v1, kind: Service, metadata: {name: db}, spec: {clusterIP: None, selector: {app: db}, ports: [{name: http, port: 80}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: db}, spec: {parentRefs: [{name: door}], hostnames: [''],
 rules: [{matches: [{path: {type: RegularExpression, value: ''}}], backendRefs: [{name: absent, port: 80}]}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: door},
 spec: {gatewayClassName: istio, listeners: [{name: http, port: 80, protocol: HTTP}]}}
";

fuzz_target!(|text: &str| {
    let mut manifests = SourceObjects::parse(&FactsLocation::Stdin, MANIFESTS, "data").expect("valid manifests");
    manifests.objects[0].value["data"]["config"] = text.into();
    let container = &mut manifests.objects[1].value["spec"]["template"]["spec"]["containers"][0];
    container["args"][0] = text.into();
    container["env"][1]["value"] = text.into();
    let route = &mut manifests.objects[3].value["spec"];
    route["hostnames"][0] = text.lines().next().unwrap_or_default().into();
    route["rules"][0]["matches"][0]["path"]["value"] = text.lines().last().unwrap_or_default().into();
    let table = Applications::built_in().with_entries(text);
    let applications = table.as_ref().unwrap_or(Applications::built_in());
    let options =
        AnalysisOptions { mesh: None, istio: &IstioInstallation::default(), applications, shows_guesses: true };
    let analysis = analyze(&manifests, &options).expect("an answer to any configuration");
    let mut out = Vec::new();
    write_answer((&analysis, &manifests), &[], &ReviewOutput::new(ReviewFormat::Text, 120), &mut out)
        .expect("a vector takes text");
    assert_controls_no_terminal(&String::from_utf8(out).expect("text"));
});
