//! Runs `mesh-tracer impact` with NetworkPolicies, on the connections of the tape `basic`.

use serde_json::{Value, json};
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

const TAPE: &str = "testing/data/tapes/basic/input.jsonl";
const DEFAULT_DENY: &str = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy,
  metadata: {name: deny, namespace: data}, spec: {podSelector: {}}}";

/// Returns the exit status, and the standard output or else the error output.
fn run(args: &[&str], stdin: &str) -> (Option<i32>, String) {
    run_program(&[&["impact", "--tape", TAPE], args].concat(), stdin)
}

fn run_program(args: &[&str], stdin: &str) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
    command.args(args);
    command.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(".."));
    let pipes = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = pipes.spawn().expect("mesh-tracer runs");
    child.stdin.take().expect("a pipe").write_all(stdin.as_bytes()).expect("the input is read");
    let output = child.wait_with_output().expect("an output");
    let text = if output.stdout.is_empty() { output.stderr } else { output.stdout };
    (output.status.code(), String::from_utf8(text).expect("text"))
}

#[test]
fn a_bare_default_deny_breaks_calls() {
    let (status, text) = run(&["-f", "-"], DEFAULT_DENY);
    assert_eq!(status, Some(1), "{text}");
    assert!(text.contains("network-policy-denied (policy-ingress)"), "{text}");
}

#[test]
fn the_proposed_policies_break_nothing_alone_or_together() {
    for namespace in ["data", "shop"] {
        let (_, text) = run(&["--network-policies", namespace, "-o", "json"], "");
        let answer: Value = serde_json::from_str(&text).expect(&text);
        assert_eq!(answer["unsolved"], json!([]), "{text}");
        let policies: Vec<&str> = answer["patch"].as_str().expect("policies").split("---\n").collect();
        assert!(policies.len() > 2 && policies[policies.len() - 1].contains("name: default-deny"), "{text}");
        for applied in 1..=policies.len() {
            let (_, text) = run(&["-f", "-", "-o", "json"], &policies[..applied].join("---\n"));
            let answer: Value = serde_json::from_str(&text).expect(&text);
            let effects = &answer["effects"];
            assert!(effects["none"].is_u64() && effects["breaks"].is_null() && effects["unknown"].is_null(), "{text}");
            assert_eq!(answer["cut_off"], json!([]), "{text}");
        }
    }
}

#[test]
fn the_proposal_keeps_dns_and_istiod_and_states_what_was_not_seen() {
    let (_, text) = run(&["--network-policies", "data"], "");
    for words in ["port: 53\n", "port: 15012\n", "UDP and SCTP are not seen", "rare calls were not seen"] {
        assert!(text.contains(words), "{words:?} is not in {text}");
    }
}

#[test]
fn the_proposal_keeps_a_managed_istiod() {
    use super::shop::run;
    let (_, journal) = run_program(&["observe", "--all", "--tape", TAPE, "-o", "json"], "");
    let facts = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/lab/meshes/basic/cluster.yaml");
    let facts = std::fs::read_to_string(facts).expect("a file");
    let facts = facts.replace(r#""revision": "default""#, r#""revision": "asm-managed""#);
    let files = [("facts.yaml", facts.as_bytes()), ("journal.jsonl", journal.as_bytes())];
    let answer = run(&files, "--facts facts.yaml --journal journal.jsonl --network-policies shop");
    assert!(answer.out.contains("port: 443\n") && !answer.out.contains("port: 15012\n"), "{answer:?}");
}

#[test]
fn refuses_a_namespace_without_pods() {
    let (status, text) = run(&["--network-policies", "dtaa"], "");
    assert_eq!(status, Some(2), "{text}");
    assert!(text.contains("cannot find a pod in namespace \"dtaa\""), "{text}");
}

#[test]
fn the_probes_of_a_kubelet_with_an_unknown_address_need_no_rule() {
    let (_, journal) = run_program(&["observe", "--all", "--tape", TAPE, "-o", "json"], "");
    let mut records = journal.lines().map(|line| serde_json::from_str::<Value>(line).expect("a record"));
    let is_model = |record: &Value| {
        record["reporter"] == "source"
            && record["class"] == "unmeshed"
            && record["server"]["workload"] == "web"
            && record["server"]["pod"].is_string()
    };
    let mut record = records.find(is_model).expect("a call to a pod of web");
    record["client"] = json!({"ip": "10.9.9.1", "port": 40000, "pod_unknown": "pod-not-seen-yet", "mesh": "unknown"});
    for (port, connections) in [(8080, 1), (15021, 0)] {
        record["server"]["port"] = port.into();
        let source = ["--journal", "-", "--facts", "testing/lab/meshes/basic/cluster.yaml", "-o", "json"];
        let args = [&["impact", "--network-policies", "data"], &source[..]].concat();
        let (_, text) = run_program(&args, &format!("{record}\n"));
        assert_eq!(serde_json::from_str::<Value>(&text).expect(&text)["connections"], connections, "{text}");
    }
}

#[test]
fn names_the_policies_of_a_plugin_that_the_proposal_can_override() {
    let (_, journal) = run_program(&["observe", "--all", "--tape", TAPE, "-o", "json"], "");
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("policy.yaml");
    for (rules, overrides) in [(", rules: {http: [{method: GET}]}", true), ("", false)] {
        let policy = format!(
            "{{apiVersion: cilium.io/v2, kind: CiliumNetworkPolicy, metadata: {{name: reads, namespace: data}}, spec: {{
              endpointSelector: {{}}, ingress: [{{toPorts: [{{ports: [{{port: '8080', protocol: TCP}}]{rules}}}]}}]}}}}"
        );
        std::fs::write(&file, policy).expect("a file");
        let facts = ["--facts", "testing/lab/meshes/basic/cluster.yaml", "--facts", file.to_str().expect("a path")];
        let args = [&["impact", "--network-policies", "data", "--journal", "-", "-o", "json"], &facts[..]].concat();
        let (_, text) = run_program(&args, &journal);
        let answer: Value = serde_json::from_str(&text).expect(&text);
        assert_eq!(answer["gaps"].to_string().contains("may admit what another policy"), overrides, "{text}");
        assert!(answer["warnings"].to_string().contains("CiliumNetworkPolicy data/reads"), "{text}");
    }
}

#[test]
fn a_translated_call_is_a_gap_if_the_facts_lack_the_plugin() {
    let (_, journal) = run_program(&["observe", "--all", "--tape", TAPE, "-o", "json"], "");
    let mut records = journal.lines().map(|line| serde_json::from_str::<Value>(line).expect("a record"));
    let mut record = records.find(|own| own["reporter"] == "source" && own["reason"] == "passthrough").expect("a call");
    for (cause, says, is_gap) in [
        (Value::Null, "this address and port are an endpoint of Service data/web", false),
        (Value::Null, "the client dialled 10.96.0.8:80, which connect() replaced", true),
        (json!("socket-load-balancing"), "the client probably dialled Service data/web", true),
    ] {
        record["cause"] = cause;
        record["evidence"] = json!([{"kind": "service-translated", "leg": "app", "says": says}]);
        let args = [
            "impact",
            "--network-policies",
            "data",
            "--journal",
            "-",
            "--facts",
            "testing/lab/meshes/basic/cluster.yaml",
            "-o",
            "json",
        ];
        let (_, text) = run_program(&args, &format!("{record}\n"));
        assert_eq!(text.contains("the facts lack its settings"), is_gap, "{text}");
    }
}

#[test]
fn the_client_of_a_node_port_gets_that_port_and_the_target_port() {
    let (_, journal) = run_program(&["observe", "--all", "--tape", TAPE, "-o", "json"], "");
    let mut records = journal.lines().map(|line| serde_json::from_str::<Value>(line).expect("a record"));
    let is_model = |own: &Value| {
        own["reporter"] == "source" && own["reason"] == "passthrough" && own["client"]["namespace"] == "shop"
    };
    let mut record = records.find(is_model).expect("a call");
    record["server"] = json!({"ip": "192.0.2.1", "port": 30080, "node": "node-1", "mesh": "none"});
    let mut file = tempfile::NamedTempFile::new().expect("a file");
    let service = "{apiVersion: v1, kind: Service, metadata: {name: open, namespace: data}, spec: {type: NodePort,
      clusterIP: 10.96.9.9, selector: {app: web}, ports: [{port: 80, targetPort: 8080, nodePort: 30080}]}}";
    file.write_all(service.as_bytes()).expect("room");
    let facts = ["--facts", "testing/lab/meshes/basic/cluster.yaml", "--facts", file.path().to_str().expect("a path")];
    let args = [&["impact", "--network-policies", "shop", "--journal", "-"], &facts[..]].concat();
    let (_, text) = run_program(&args, &format!("{record}\n"));
    assert!(text.contains("port: 30080\n") && text.contains("port: 8080\n"), "{text}");
}
