//! Runs the command `mesh-tracer impact` with valid and invalid arguments.

use serde_json::{Value, json};
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

const STRICT: &str = "
kind: PeerAuthentication
apiVersion: security.istio.io/v1
metadata:
  name: default
spec:
  mtls:
    mode: STRICT
";

fn crate_path(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

/// Runs the command in the root of the repository.
fn run(args: &[&str], stdin: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
    command.arg("impact").args(args).current_dir(crate_path("..")).env_remove("RUST_LOG");
    let pipes = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = pipes.spawn().expect("mesh-tracer runs");
    // The write fails if the command ends without reading its input.
    let _ = child.stdin.take().expect("a pipe").write_all(stdin.as_bytes());
    child.wait_with_output().expect("an output")
}

/// Evaluates the impact of manifests on the connections of the tape `basic`. Returns the exit status, the standard
/// output and the error output.
fn run_basic(args: &[&str], manifests: &str) -> (Option<i32>, String, String) {
    let tape = ["--tape", "testing/data/tapes/basic/input.jsonl"];
    let Output { status, stdout, stderr } = run(&[&tape[..], args].concat(), manifests);
    let text = |bytes| String::from_utf8(bytes).expect("text");
    (status.code(), text(stdout), text(stderr))
}

/// The tape has two distinct connections from `web-0` to `web-1`. Without `web-1`, a copy of `web-0` makes them.
#[test]
fn strict_evaluates_the_calls_of_a_missing_replica() {
    let cluster = fs::read_to_string(crate_path("../testing/lab/meshes/basic/cluster.yaml")).expect("the facts");
    let objects = cluster.split("---\n").filter(|object| !object.contains("kind: Pod\nmetadata:\n  name: web-1\n"));
    let facts = objects.collect::<Vec<_>>().join("---\n");
    let (_, text, _) = run_basic(&["--facts", "-", "--strict"], &facts);
    assert!(text.contains("data/web  data/web:2380\n"), "{text}");
    let (_, text, error) = run_basic(&["--facts", "-", "--strict", "-o", "json"], &facts);
    let answer: Value = serde_json::from_str(&text).expect(&error);
    let data = &answer["namespaces"][0];
    assert_eq!((&data["namespace"], &data["connections"]), (&json!("data"), &json!(58)), "{text}");
    assert_eq!((&data["undecided"], &answer["mesh"]["undecided"]), (&json!(0), &json!(0)), "{text}");
}

/// So many flows in so short a time share their records.
#[test]
fn counts_each_flow_of_a_shared_record() {
    let basic = fs::read_to_string(crate_path("../testing/data/tapes/basic/input.jsonl")).expect("the tape");
    let is_kept = |line: &&str| line.starts_with(r#"{"mesh_tracer_tape""#) || line.starts_with(r#"{"cluster""#);
    let mut lines: Vec<String> = basic.lines().filter(is_kept).map(str::to_owned).collect();
    lines.extend((0..3000_u64).map(|number| {
        let (since, local) = (7_497_000_000_000 + number * 100_000, format!("10.244.1.10:{}", 30_000 + number));
        let socket = json!({
            "at": since + 50_000, "cookie": number + 1, "local": local, "remote": "10.244.1.20:9300", "netns": 1, "uid": 1337,
            "tid": 1, "mark": 0, "cgroup": 1, "change": { "connected": { "since": since, "handshake": [1, 2] } },
        });
        json!({ "socket": socket }).to_string()
    }));
    lines.push(json!({ "tick": 7_520_000_000_000_u64 }).to_string());
    lines.push(json!({ "end": { "inputs": lines.len() - 1 } }).to_string());
    let tape = tempfile::NamedTempFile::new().expect("a file");
    fs::write(&tape, lines.join("\n") + "\n").expect("a written tape");
    let replay = Command::new(env!("CARGO_BIN_EXE_mesh-tracer")).arg("replay").arg(tape.path()).output();
    assert!(String::from_utf8_lossy(&replay.expect("an output").stdout).contains(r#""repeated""#));
    let output = run(&["--tape", &tape.path().to_string_lossy(), "--strict", "-o", "json"], "");
    let answer: Value = serde_json::from_slice(&output.stdout).expect("an answer");
    assert_eq!(answer["basis"]["flows"], 3000, "{answer}");
}

/// On the tape, most flows to port 9999 find no listener, and the pod does not declare the port.
#[test]
fn strict_opens_no_port_for_a_stray_connection() {
    let (_, text, _) = run_basic(&["--strict"], "");
    assert!(text.contains("\"9200\":") && !text.contains("\"9999\":"), "{text}");
    assert!(text.contains("They may break the connections that are not predictable."), "{text}");
}

#[test]
fn the_readme_shows_real_answers() {
    let readme = fs::read_to_string(crate_path("../docs/impact.md")).expect("the page");
    let blocks = readme.split("```").filter_map(|block| block.trim_start().strip_prefix("$ mesh-tracer impact "));
    let mut examples = 0;
    for (args, answer) in blocks.filter_map(|block| block.split_once('\n')) {
        examples += 1;
        let output = run(&args.split(' ').collect::<Vec<_>>(), "");
        let output = String::from_utf8(output.stdout).expect("text");
        let mut rest = &*output;
        for part in answer.split("...\n") {
            let (_, after) =
                rest.split_once(part).unwrap_or_else(|| panic!("{args} does not print\n{part}\nin\n{rest}"));
            rest = after;
        }
        assert!(output.starts_with(answer.split("...\n").next().unwrap_or_default()), "{output}");
    }
    assert_eq!(examples, 1);
}

/// The API server accepts long values, for example the inline keys (`jwks`) of a RequestAuthentication. `impact` reads
/// only the beginning of such a value, so it evaluates the manifest but does not call it safe.
#[test]
fn accepts_a_manifest_with_a_long_value() {
    let keys = "x".repeat(10_000);
    let manifest = format!(
        "apiVersion: security.istio.io/v1\nkind: RequestAuthentication\nmetadata: {{name: jwt, namespace: data}}\n\
         spec: {{jwtRules: [{{issuer: a, jwks: {keys}}}]}}\n"
    );
    let (status, text, error) = run_basic(&["-f", "-"], &manifest);
    assert_eq!(status, Some(1), "{text}{error}");
    for words in ["RequestAuthentication data/jwt created", "is too large; the rest is ignored"] {
        assert!(text.contains(words), "{text}");
    }
}

/// If an HTTPRoute has a filter of the type `ExtensionRef`, the API server accepts the route, but istiod ignores it.
#[test]
fn accepts_a_route_that_istiod_ignores() {
    let manifest = "
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web, namespace: data}
spec:
  parentRefs: [{group: '', kind: Service, name: web}]
  rules: [{filters: [{type: ExtensionRef, extensionRef: {group: example.com, kind: Filter, name: a}}]}]
";
    let (status, answer, error) = run_basic(&["-f", "-", "-o", "json"], manifest);
    assert_eq!(status, Some(0), "{answer}{error}");
    assert!(answer.contains("so the route is ignored"), "{answer}");
}

#[test]
fn names_broken_calls_and_exits_with_1() {
    let (status, text, _) = run_basic(&["-n", "data", "-f", "-"], STRICT);
    assert_eq!(status, Some(1), "{text}");
    for words in [
        "PeerAuthentication data/default created\n26 of 68 connections would break, if the assumed mesh configuration is right\n",
        "plaintext-to-strict (source-not-in-mesh)",
        "shop/nomesh  data/db:9200\n",
        // In this connection, one replica of `data/web` calls another.
        "data/web:2380\n",
        "kubectl create -f - <<'EOF'\n",
        "Not known:",
    ] {
        assert!(text.contains(words), "{words:?} is not in {text}");
    }
    let (status, text, _) = run_basic(&["--delete", "PeerAuthentication", "data/none"], "");
    assert_eq!(status, Some(0), "{text}");
    assert!(text.contains("no change for 68 connections"), "{text}");
    assert!(text.contains("PeerAuthentication data/none does not exist"), "{text}");
}

/// `impact` reads the connections into a hash map, which has a different order in each process. This order must not
/// affect the answer.
#[test]
fn gives_the_same_answer_in_every_run() {
    let answer = || run_basic(&["-n", "data", "-f", "-", "-o", "json"], STRICT).1;
    let first = answer();
    assert!(first.contains("breaks"), "{first}");
    for _ in 0..8 {
        assert_eq!(answer(), first);
    }
}

/// If a change breaks calls, the answer contains a fix. The test adds this fix to the manifests of the change, and
/// evaluates them again.
#[test]
fn repairs_a_change_with_a_fix() {
    let evaluate = |manifests: &str| -> Value {
        let (_, answer, error) = run_basic(&["-n", "data", "-f", "-", "-o", "json"], manifests);
        serde_json::from_str(&answer).unwrap_or_else(|_| panic!("{error}"))
    };
    let answer = evaluate(STRICT);
    let broken = answer["effects"]["breaks"].as_u64().expect("a number");
    assert!(answer["fixes"]["breaks"].as_u64() < Some(broken), "{}", answer["fixes"]);
    let group = &answer["groups"][0];
    let (to, fix) = (&group["to"], group["patch"].as_str().expect("an object"));
    assert!(fix.contains("portLevelMtls"), "{group}");
    let repaired = evaluate(&format!("{STRICT}---\n{fix}"));
    assert!(repaired["effects"]["breaks"].as_u64() < Some(broken), "{}", repaired["summary"]);
    let groups = repaired["groups"].as_array().expect("groups");
    assert!(groups.iter().all(|other| other["effect"] != "breaks" || other["to"] != *to), "{to} still breaks");
}

#[test]
fn ignores_unknown_kinds_and_names_them() {
    let helm = "apiVersion: v1\nkind: Secret\nmetadata:\n  name: web\n---\n# Source: chart/templates/empty.yaml\n---\n";
    let (status, answer, _) = run_basic(&["-n", "data", "-f", "-", "-o", "json"], &format!("{helm}{STRICT}"));
    let answer: Value = serde_json::from_str(&answer).expect("an answer");
    assert_eq!((status, &answer["ignored"]), (Some(1), &json!({"Secret": 1})));
    let (status, text, _) = run_basic(&["-f", "-"], helm);
    assert_eq!(status, Some(0));
    assert!(
        text.contains("these objects are not evaluated, nor are their pods if they create any: Secret (1)"),
        "{text}"
    );
}

#[test]
fn names_the_place_of_an_error() {
    for (manifest, words) in [
        ("kind: Service\nmetadata:\n  name: [\n", "standard input: document 1, line 3, column "),
        (
            "kind: PeerAuthentication\napiVersion: security.istio.io/v1\nmetadata: {name: a}\nspec: {mtls: {mode: STRCT}}\n",
            "STRCT",
        ),
        ("kind: Service\napiVersion: v1\nmetadata: {}\n", "without a name"),
    ] {
        let (status, text, error) = run_basic(&["-f", "-"], manifest);
        assert_eq!((status, &*text), (Some(2), ""), "{error}");
        assert!(error.contains(words), "{words:?} is not in {error}");
    }
    let (status, _, error) = run_basic(&["-f", "no-such-file.yaml"], "");
    assert!(status == Some(2) && error.contains("no-such-file.yaml"), "{error}");
    let (status, _, error) = run_basic(&[], "");
    assert!(status == Some(2) && error.contains("--filename"), "{error}");
}

/// The API server does not check the text in a ConfigMap, so it would accept this manifest. The error message of
/// `impact` must not claim that the API server would reject the manifest.
#[test]
fn names_an_invalid_value_that_the_api_server_accepts() {
    let manifest = "
apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system}
data: {mesh: 'protocolDetectionTimeout: soon'}
";
    let (status, _, error) = run_basic(&["-f", "-"], manifest);
    assert_eq!(status, Some(2), "{error}");
    assert!(error.contains("cannot evaluate ConfigMap istio-system/istio: protocolDetectionTimeout"), "{error}");
    assert!(!error.contains("API server"), "{error}");
}

#[test]
fn evaluates_calls_without_a_daemon() {
    let changes = "testing/data/changes/mesh-strict";
    let [facts, calls, change] = ["cluster.yaml", "calls.jsonl", "change.yaml"].map(|file| format!("{changes}/{file}"));
    let output = run(&["--facts", &facts, "--calls", &calls, "-f", &change, "-o", "json"], "");
    let text = String::from_utf8(output.stdout).expect("text");
    let impacts: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).expect("an answer")).collect();
    assert_eq!((impacts.len(), output.status.code()), (60, Some(1)));
    let broken = impacts.iter().find(|impact| impact["effect"] == "breaks").expect("a call that breaks");
    assert!(broken["before"]["class"] != "rejected" && broken["after"]["class"] == "rejected", "{broken}");
}

/// `impact` warns about the parts of a change that it ignores, such as a Secret. With `--calls`, the answers have
/// no field for warnings, so the warnings go to the error output.
#[test]
fn warns_about_the_parts_of_a_change_that_calls_do_not_cover() {
    let manifests = "
apiVersion: v1
kind: Secret
metadata: {name: web, namespace: data}
---
apiVersion: v1
kind: Node
metadata: {name: new}
---
apiVersion: v1
kind: Namespace
metadata: {name: data}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web, namespace: data}
spec:
  parentRefs: [{group: '', kind: Service, name: web}]
  rules: [{filters: [{type: ExtensionRef, extensionRef: {group: example.com, kind: Filter, name: a}}]}]
";
    let changes = "testing/data/changes/mesh-strict";
    let [facts, calls] = ["cluster.yaml", "calls.jsonl"].map(|file| format!("{changes}/{file}"));
    let args = ["--facts", &facts, "--calls", &calls, "-f", "-", "--delete", "Sidecar", "data/none", "-o", "json"];
    let Output { status, stdout, stderr } = run(&args, manifests);
    let [answers, log] = [stdout, stderr].map(|bytes| String::from_utf8(bytes).expect("text"));
    assert_eq!((status.code(), answers.lines().count()), (Some(0), 60), "{answers}{log}");
    for warning in [
        "warning: these objects are not evaluated, nor are their pods if they create any: Secret (1)\n",
        "warning: Sidecar data/none does not exist, so nothing is deleted\n",
        "warning: Node new is not evaluated, because it is new and has no address yet\n",
        "warning: HTTPRoute data/web: spec.rules \"the filter ExtensionRef\" is not supported by istiod, so the route is ignored\n",
    ] {
        assert!(log.contains(warning), "{warning:?} is not in {log}");
    }
}
