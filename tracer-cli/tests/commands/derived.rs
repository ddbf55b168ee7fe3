//! Tests facts that lack pods, addresses or EndpointSlices: what follows from them, and what the answers say about it.

use serde_json::{Value, json};
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use tracer_cli::command::explain::{CallQuestion, Explainer, explain_call};
use tracer_cli::command::facts::ClusterSnapshot;
use tracer_cli::command::{AnswerFormat, ClassGuard};
use tracer_istio::explain::explain;
use tracer_istio::mesh::facts::{Enrolment, Fact, Kind, ObjectKey, Pod};
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Ktime;
use tracer_istio::verdict::{Cause, Reason, Verdict};
use tracer_objects::{Facts, IstioInstallation, read_facts};

fn read_file(path: &Path) -> Facts {
    read_facts(&[path.to_owned()], &IstioInstallation::default()).unwrap()
}

fn derive(text: &str) -> ClusterSnapshot {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, text).unwrap();
    ClusterSnapshot::from_files(read_file(file.path()))
}

fn derive_objects(objects: &[Value]) -> ClusterSnapshot {
    derive(&json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string())
}

fn key(text: &str) -> ObjectKey {
    let (namespace, name) = text.split_once('/').unwrap();
    ObjectKey { namespace: namespace.into(), name: name.into() }
}

fn pod_names(index: &Index) -> Vec<String> {
    let mut names: Vec<String> = index.keys(Kind::Pod).iter().map(|key| key.name.to_string()).collect();
    names.sort();
    names
}

/// Returns the pod with this name, or the first pod of the workload with this name.
fn find_pod<'i>(index: &'i Index, name: &str) -> &'i Pod {
    index.known_pod(&key(name)).or_else(|| index.known_pod(&key(&format!("{name}-assumed-1")))).expect(name)
}

fn predict(index: &Index, question: &CallQuestion) -> Verdict {
    explain(index, &question.to_call(index).unwrap(), Ktime(0)).unwrap().verdict
}

/// The calls of the lab whose verdict only a running process decides.
const DECIDED_BY_A_PROCESS: [(&str, &str); 6] = [
    ("m7", "nothing listens on the port"),
    ("h2", "nothing listens on the port"),
    ("d3", "the pod has ended"),
    ("d4", "the pod has ended"),
    ("c23", "the client closes before it sends"),
    ("g2", "the gateway forwards a request"),
];

/// The call `r1` depends on this part of Istio's installation, which `workloads.yaml` lacks.
const CANARY: &str = "
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: istio, namespace: istio-system}, data: {mesh: '{}'}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: istio-canary, namespace: istio-system}
data: {mesh: 'outboundTrafficPolicy: {mode: REGISTRY_ONLY}'}
";

/// Returns the question for the columns of a line of `calls.txt`.
fn ask_as_the_lab(index: &Index, from: &str, to: &str, sends: &str) -> CallQuestion {
    let (name, port) = to.rsplit_once(':').unwrap();
    let cluster_ip = |service: &str| index.service(&key(service)).unwrap().addresses[0].addr();
    let ip: IpAddr = match name.split('.').collect::<Vec<_>>()[..] {
        [pod, _, namespace, "svc", _, _] => find_pod(index, &format!("{namespace}/{pod}")).ips[0],
        [service, namespace, "svc", _, _] => cluster_ip(&format!("{namespace}/{service}")),
        ["node"] => tracer_istio::assumed::AssumedAddresses::default().next_node_address().unwrap(),
        _ => name.strip_prefix("service:").map_or_else(|| find_pod(index, name).ips[0], cluster_ip),
    };
    let address = SocketAddr::new(ip, port.parse().unwrap()).to_string();
    let (send, host) = sends.split_once(" Host=").unwrap_or((sends, if name.contains('.') { to } else { &address }));
    let send = [("h2c", "http2"), ("https", "tls"), ("silence", "none")]
        .iter()
        .find(|own| own.0 == send)
        .map_or(send, |own| own.1);
    CallQuestion {
        from: find_pod(index, from).key.to_string(),
        send: Some(send.to_owned()),
        host: Some(host.to_owned()),
        sni: Some(name.to_owned()),
        to: address.clone(),
        ..CallQuestion::default()
    }
}

#[test]
fn the_workloads_of_the_lab_give_the_verdicts_of_the_real_istio() {
    let lab = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/lab/istio");
    let workloads = fs::read_to_string(lab.join("workloads.yaml")).unwrap();
    let (alone, with_canary) = (derive(&workloads).index, derive(&(workloads + CANARY)).index);
    let (mut checked, mut wrong) = (0, Vec::new());
    for line in fs::read_to_string(lab.join("calls.txt")).unwrap().lines().filter(|line| !line.starts_with('#')) {
        let columns: Vec<&str> = line.split("  ").map(str::trim).filter(|column| !column.is_empty()).collect();
        let [id, from, to, sends, _, expected, ..] = columns[..] else { panic!("{line}") };
        if DECIDED_BY_A_PROCESS.iter().any(|(known, _)| *known == id) {
            continue;
        }
        let index = if id == "r1" { &with_canary } else { &alone };
        let verdict = predict(index, &ask_as_the_lab(index, from, to, sends));
        let codes = [Some(verdict.class.code()), verdict.reason.map(Reason::code), verdict.cause().map(Cause::code)];
        let codes: Vec<&str> = codes.into_iter().flatten().collect();
        checked += 1;
        // Only the kernel shows that it was kube-proxy's rule that refused the call `s1`.
        if !codes.starts_with(&expected.trim_end_matches(" no-ready-endpoint").split(' ').collect::<Vec<_>>()) {
            wrong.push(format!("{id}: {codes:?}, not {expected}"));
        }
    }
    assert!(checked >= 39 && wrong.is_empty(), "{checked} checked: {wrong:#?}");
    let unknown = predict(&alone, &ask_as_the_lab(&alone, "next/client", "shop/plain:8080", "http"));
    assert_eq!(unknown.class.code(), "undetermined", "the outbound policy of the revision is unknown");
}

/// Slices that no controller writes, such as those of a Service without a selector, cannot be derived and stay.
#[test]
fn facts_without_endpoint_slices_keep_their_verdicts() {
    let truth = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/data/truth");
    let (mut checked, mut wrong) = (0, Vec::new());
    for folder in fs::read_dir(truth).unwrap().map(|entry| entry.unwrap().path()).filter(|path| path.is_dir()) {
        let mut facts = read_file(&folder.join("cluster.yaml"));
        let whole = ClusterSnapshot::new(facts.deltas.clone(), Vec::new(), "").index;
        facts.deltas.retain(|delta| {
            let Some(Fact::EndpointSlice(slice)) = delta.fact() else { return true };
            let service = ObjectKey { name: slice.service.clone().unwrap_or_default(), ..slice.key.clone() };
            whole.service(&service).is_none_or(|service| service.selector.is_empty())
        });
        let derived = ClusterSnapshot::from_files(facts).index;
        for line in fs::read_to_string(folder.join("calls.jsonl")).unwrap().lines() {
            let question = CallQuestion::from(tracer_api::BatchQuestion::from_line(line.as_bytes()).unwrap());
            checked += 1;
            let (expected, found) = (predict(&whole, &question), predict(&derived, &question));
            if expected != found {
                wrong.push(format!("{}: {line}: {:?}, not {:?}", folder.display(), found.reason, expected.reason));
            }
        }
    }
    assert!(checked == 4484 && wrong.is_empty(), "{} of {checked}: {:#?}", wrong.len(), &wrong[..wrong.len().min(30)]);
}

fn namespace(labels: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop", "labels": labels}})
}

fn workload(kind: &str, name: &str, mut metadata: Value) -> Value {
    metadata["labels"]["app"] = name.into();
    let template = json!({"metadata": metadata, "spec": {"containers": [{"name": "app"}]}});
    let mut object = match kind {
        "Pod" => json!({"apiVersion": "v1", "metadata": template["metadata"], "spec": template["spec"]}),
        "CronJob" => json!({"apiVersion": "batch/v1", "spec": {"jobTemplate": {"spec": {"template": template}}}}),
        "Job" => json!({"apiVersion": "batch/v1", "spec": {"template": template}}),
        _ => json!({"apiVersion": "apps/v1", "spec": {"template": template}}),
    };
    (object["kind"], object["metadata"]["name"], object["metadata"]["namespace"]) =
        (kind.into(), name.into(), "shop".into());
    object
}

fn service(name: &str) -> Value {
    let spec = json!({"selector": {"app": name}, "ports": [{"name": "http", "port": 80, "targetPort": 8080}]});
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name, "namespace": "shop"}, "spec": spec})
}

#[test]
fn injects_like_the_webhook_and_the_cni_agent() {
    let (inject, rev, mode) = ("sidecar.istio.io/inject", "istio.io/rev", "istio.io/dataplane-mode");
    let enabled = json!({"istio-injection": "enabled"});
    for (of_namespace, of_pod, expected) in [
        (&json!({}), json!({}), "none"),
        (&enabled, json!({}), "default"),
        (&enabled, json!({"labels": {inject: "false"}}), "none"),
        (&enabled, json!({"annotations": {inject: "false"}}), "none"),
        (&enabled, json!({"labels": {inject: "true"}, "annotations": {inject: "false"}}), "default"),
        (&enabled, json!({"labels": {rev: "canary"}}), "default"),
        (&enabled, json!({"annotations": {"inject.istio.io/templates": "gateway"}}), "gateway"),
        (&enabled, json!({"annotations": {"inject.istio.io/templates": "grpc-agent"}}), "none"),
        (&json!({}), json!({"labels": {inject: "true"}}), "default"),
        (&json!({}), json!({"annotations": {inject: "true"}}), "none"),
        (&json!({}), json!({"labels": {rev: "canary"}}), "canary"),
        (&json!({"istio-injection": "disabled"}), json!({"labels": {inject: "true"}}), "none"),
        (&json!({rev: "stable"}), json!({"labels": {rev: "canary"}}), "stable"),
        (&json!({rev: "stable", "istio-injection": "enabled"}), json!({}), "default"),
        (&json!({mode: "ambient"}), json!({}), "ambient"),
        (&json!({mode: "ambient"}), json!({"labels": {mode: "none"}}), "none"),
        (&json!({mode: "ambient"}), json!({"labels": {inject: "true"}}), "default"),
        (&json!({}), json!({"labels": {mode: "ambient"}}), "ambient"),
    ] {
        let facts = derive_objects(&[namespace(of_namespace), workload("Deployment", "web", of_pod.clone())]);
        let pod = find_pod(&facts.index, "shop/web");
        let found = match &*pod.enrolment {
            Enrolment::Sidecar(proxy) => proxy.revision.as_deref().unwrap(),
            Enrolment::Gateway => "gateway",
            Enrolment::Ambient(_) => "ambient",
            Enrolment::None => "none",
        };
        assert_eq!(found, expected, "{of_namespace} {of_pod}");
        assert_eq!(pod.tls_mode_istio, matches!(*pod.enrolment, Enrolment::Sidecar(_)), "{of_namespace} {of_pod}");
    }
    let mut on_host = workload("Deployment", "web", json!({}));
    on_host["spec"]["template"]["spec"]["hostNetwork"] = true.into();
    assert_eq!(
        *find_pod(&derive_objects(&[namespace(&enabled), on_host]).index, "shop/web").enrolment,
        Enrolment::None
    );
}

#[test]
fn derives_the_pods_of_each_kind() {
    let mut objects: Vec<Value> = ["CronJob", "DaemonSet", "Deployment", "Job", "Pod", "ReplicaSet"]
        .map(|kind| workload(kind, "a", json!({})))
        .into();
    for (name, spec) in [("db", json!({"replicas": 2, "ordinals": {"start": 5}})), ("off", json!({"replicas": 0}))] {
        let mut set = workload("StatefulSet", name, json!({}));
        set["spec"].as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
        objects.push(set);
    }
    let mut broken = workload("Deployment", "broken", json!({}));
    broken["spec"]["template"]["spec"] = json!({});
    objects.push(broken);
    let facts = derive_objects(&objects);
    let expected = "a a-assumed-1 a-cronjob-assumed-1 a-daemonset-assumed-1 a-daemonset-assumed-2 a-job-assumed-1 \
                    a-replicaset-assumed-1 db-5 db-6";
    assert_eq!(pod_names(&facts.index).join(" "), expected);
    assert!(matches!(*find_pod(&facts.index, "shop/a").enrolment, Enrolment::Sidecar(_)), "a bare pod is injected too");
    assert_eq!(facts.left_out, ["Deployment shop/broken: spec.template.spec.containers is missing"]);
}

#[test]
fn a_pod_has_a_name_only_under_its_own_service() {
    for (service_name, resolves) in [("db", true), ("other", false)] {
        let (mut set, mut headless) = (workload("StatefulSet", "db", json!({})), service("db"));
        set["spec"]["serviceName"] = service_name.into();
        headless["spec"]["clusterIP"] = "None".into();
        let facts = derive_objects(&[set, headless, workload("Pod", "cart", json!({}))]);
        let question =
            CallQuestion { from: "shop/cart".to_owned(), to: "db-0.db:8080".to_owned(), ..CallQuestion::default() };
        let answer = explain_call(
            &mut Explainer::new(facts),
            &question,
            AnswerFormat::Json,
            &ClassGuard::default(),
            &mut Vec::new(),
        );
        assert_eq!(answer.is_ok(), resolves, "{answer:?}");
    }
}

#[test]
fn running_pods_and_their_slices_win() {
    let mut running = workload(
        "Pod",
        "db-0",
        json!({"ownerReferences": [{"kind": "StatefulSet", "name": "db", "controller": true}]}),
    );
    running["status"] = json!({"phase": "Running", "podIP": "10.0.0.5"});
    let mut failing = workload("Deployment", "over-quota", json!({}));
    failing["metadata"]["uid"] = "1".into();
    let target = json!({"kind": "Pod", "name": "web-6d4b7-x2x9z"});
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": {"name": "web-1", "namespace": "shop", "labels": {"kubernetes.io/service-name": "web"}},
        "endpoints": [{"addresses": ["10.0.0.7"], "targetRef": target}], "ports": [{"name": "http", "port": 8080}],
    });
    let (db, web) = (workload("StatefulSet", "db", json!({})), workload("Deployment", "web", json!({})));
    let facts = derive_objects(&[running, db, failing, web, service("web"), slice]);
    assert_eq!(pod_names(&facts.index), ["db-0", "web-6d4b7-x2x9z"]);
    assert!(!facts.assumed.is_derived(&key("shop/db-0")));
    let listed = find_pod(&facts.index, "shop/web-6d4b7-x2x9z");
    assert_eq!((listed.ips[0].to_string(), &*listed.enrolment), ("10.0.0.7".to_owned(), &Enrolment::None));
    assert_eq!(facts.index.count_objects(Kind::EndpointSlice), 1);
}

#[test]
fn answers_name_their_assumptions_and_show_no_placeholder() {
    let strict = json!({
        "apiVersion": "security.istio.io/v1", "kind": "PeerAuthentication",
        "metadata": {"name": "default", "namespace": "shop"}, "spec": {"mtls": {"mode": "STRICT"}},
    });
    let facts = derive_objects(&[
        workload("Deployment", "web", json!({})),
        workload("Pod", "cart", json!({})),
        service("web"),
        strict,
    ]);
    let question = ask_as_the_lab(&facts.index, "shop/cart", "shop/web:8080", "http");
    let mut out = Vec::new();
    explain_call(&mut Explainer::new(facts), &question, AnswerFormat::Text, &ClassGuard::default(), &mut out).unwrap();
    let text = String::from_utf8(out).unwrap();
    for part in [
        "plaintext-to-strict",
        "<pod-ip>:8080",
        "assumed: Deployment shop/web runs with a sidecar, because namespace shop is assumed to have istio-injection=enabled",
        "assumed: the endpoints of Service shop/web are the selected pods",
    ] {
        assert!(text.contains(part), "{part:?} is not in {text}");
    }
    assert!(!text.replace(tracer_istio::assumed::PLACEHOLDERS, "").contains("0.24"), "{text}");
}
