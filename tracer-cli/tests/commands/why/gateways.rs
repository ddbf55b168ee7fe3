//! Tests `why` on the tapes of gateways that failed on a real Istio (`testing/failures/scenarios.yaml`).
//!
//! A gateway's client is usually outside the cluster. So these tests remove the events of the client's pod, and leave
//! what the gateway's own sockets show.

use super::flow_records::{answer, command, stdout};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::path::Path;
use std::process::Output;
use tempfile::NamedTempFile;

struct Tape {
    file: NamedTempFile,
    namespace: String,
    client_ip: String,
}

impl Tape {
    fn without_client(scenario: &str) -> Self {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/data/failures/one-node").join(scenario);
        let text = String::from_utf8(zstd::decode_all(File::open(folder.join("node.tape")).unwrap()).unwrap()).unwrap();
        let mut lines: Vec<(&str, Value)> =
            text.lines().map(|line| (line, serde_json::from_str(line).unwrap())).collect();
        let mut objects = lines.iter().map(|(_, line)| &line["cluster"]["event"]["applied"]);
        let client = objects.find(|pod| {
            pod["metadata"]["labels"]["app"] == "client" && pod["status"].to_string().contains("\"10.244.")
        });
        let client = client.unwrap().clone();
        let ip = client["status"]["podIP"].as_str().or(client["status"]["podIPs"][0]["ip"].as_str()).unwrap();
        let is_of_client =
            |line: &Value| line["socket"]["local"].as_str().is_some_and(|local| local.starts_with(&format!("{ip}:")));
        assert!(lines.iter().any(|(_, line)| is_of_client(line)));
        lines.retain(|(_, line)| !is_of_client(line) && line["end"].is_null());
        let kept: Vec<&str> = lines.iter().map(|(text, _)| *text).collect();
        let file = NamedTempFile::new().unwrap();
        fs::write(&file, format!("{}\n{}\n", kept.join("\n"), json!({"end": {"inputs": kept.len() - 1}}))).unwrap();
        Self { file, namespace: client["metadata"]["namespace"].as_str().unwrap().to_owned(), client_ip: ip.to_owned() }
    }

    /// Gives the client's sockets an address outside the cluster.
    fn move_client_outside(&self) {
        let text = fs::read_to_string(&self.file).unwrap();
        fs::write(&self.file, text.replace(&format!("\"{}:", self.client_ip), "\"203.0.113.9:")).unwrap();
    }

    fn remove_lines(&self, text_in_line: &str) {
        let text = fs::read_to_string(&self.file).unwrap();
        let mut kept: Vec<&str> = text.lines().filter(|line| !line.contains(text_in_line)).collect();
        kept.pop();
        let end = json!({"end": {"inputs": kept.len() - 1}});
        fs::write(&self.file, format!("{}\n{end}\n", kept.join("\n"))).unwrap();
    }

    /// Deletes the scenario's namespace and its pods at the end of the tape.
    fn delete_namespace(&self) {
        let text = fs::read_to_string(&self.file).unwrap();
        let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
        lines.pop();
        let values: Vec<Value> = lines.iter().map(|line| serde_json::from_str(line).unwrap()).collect();
        let at = values.iter().filter_map(|line| line["socket"]["at"].as_u64()).max().unwrap();
        for object in values.iter().map(|line| &line["cluster"]["event"]["applied"]) {
            let (kind, own) = (&object["kind"], &object["metadata"]);
            let (namespace, name) = (own["namespace"].as_str().unwrap_or_default(), &own["name"]);
            if kind == "Pod" && namespace == self.namespace || kind == "Namespace" && *name == self.namespace {
                let created = &own["creationTimestamp"];
                let deleted = json!({"kind": kind, "namespace": namespace, "name": name, "created": created});
                lines.push(json!({"cluster": {"at": at, "event": {"deleted": deleted}}}).to_string());
            }
        }
        lines.push(json!({"end": {"inputs": lines.len() - 1}}).to_string());
        fs::write(&self.file, lines.join("\n") + "\n").unwrap();
    }

    /// Asks about a host, or about a workload of the scenario.
    fn why(&self, subject: &str, format: &[&str]) -> Output {
        let subject = if subject.contains('.') { subject.to_owned() } else { format!("{}/{subject}", self.namespace) };
        command(&[&subject]).args(format).arg("--tape").arg(self.file.path()).output().unwrap()
    }

    fn ask(&self, subject: &str) -> Value {
        answer(&self.why(subject, &["-o", "json"]))
    }
}

fn has_gap(answer: &Value, code: &str) -> bool {
    answer["gaps"].as_array().unwrap().iter().any(|gap| gap["code"] == code)
}

/// The scenario, the start of its host, whether the backend is known, the reason and cause, the count, the response, and
/// the end of `ended_by`.
type Row = (&'static str, &'static str, bool, &'static str, u64, &'static str, &'static str);

#[test]
fn names_what_failed_for_the_host_the_gateway_and_the_backend() {
    #[rustfmt::skip]
    let rows: &[Row] = &[
        ("unknown-host", "www.", false, "gateway-unknown-host/route-missing", 10, "404 NR", "spec.servers[0].hosts"),
        ("route-not-bound", "", true, "gateway-unknown-host/route-not-bound", 5, "404 NR", "spec.gateways"),
        ("backend-missing", "", true, "no-healthy-upstream/backend-missing", 5, "503 NC", ""),
        ("tls-backend-missing", "", true, "no-healthy-upstream/backend-missing", 5, "503 NC", ""),
        ("timeout", "", true, "route-timeout", 4, "504 UT", "spec.http[0].timeout"),
        ("tls-timeout", "", true, "route-timeout", 4, "UT", "/server"),
        ("denied", "", true, "authorization-denied", 5, "403", "spec.rules"),
        ("missing-secret", "pay.", true, "gateway-handshake-failed/certificate-missing", 10, "", "tls.credentialName"),
        ("unknown-server-name", "www.", false, "gateway-handshake-failed/server-name-unknown", 10, "NR", ""),
        ("http-1-0", "", true, "not-http-on-http-port/http-1-0", 10, "426 DPE", ""),
        ("no-endpoint", "", true, "no-healthy-upstream", 24, "503 UH", "/server"),
    ];
    for &(scenario, prefix, has_backend, name, count, response, field) in rows {
        let (tape, host) =
            (Tape::without_client(&format!("gateway-{scenario}")), format!("{prefix}gateway-{scenario}.example"));
        for subject in [&*host, "gateway"].into_iter().chain(has_backend.then_some("server")) {
            let answer = tape.ask(subject);
            let [problem] = &answer["troubles"].as_array().unwrap()[..] else {
                panic!("{scenario}, {subject}: {answer:#}")
            };
            let found: Vec<_> = ["reason", "cause"].iter().filter_map(|key| problem[key].as_str()).collect();
            let is_right = (&*found.join("/"), problem["count"].as_u64()) == (name, Some(count))
                && problem["responses"].to_string().contains(response)
                && problem["ended_at"] == "gateway"
                && problem["gateway"]["ended_by"].as_str().unwrap_or_default().ends_with(field);
            assert!(is_right, "{scenario}, {subject}: {answer:#}");
        }
    }
}

#[test]
fn a_working_host_does_not_show_that_another_one_works() {
    let tape = Tape::without_client("gateway-missing-secret");
    let text = stdout(&tape.why("gateway", &[])).split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(text.contains("Ended by: Gateway") && !text.contains("work again"), "{text}");
    assert_eq!(tape.ask("gateway-missing-secret.example")["troubles"], json!([]));
}

#[test]
fn a_working_path_does_not_show_that_another_one_works() {
    for scenario in ["gateway-denied", "gateway-http-1-0", "gateway-timeout"] {
        let answer = Tape::without_client(scenario).ask(&format!("{scenario}.example"));
        let problem = &answer["troubles"][0];
        assert!(problem["class"] == "rejected" && problem["works_since"].is_null(), "{answer:#}");
    }
}

#[test]
fn a_pasted_fix_ends_the_problem() {
    for scenario in ["gateway-route-not-bound", "gateway-backend-missing"] {
        let answer = Tape::without_client(scenario).ask(&format!("{scenario}.example"));
        assert!(answer["troubles"][0]["works_since"].is_string(), "{answer:#}");
    }
}

#[test]
fn a_gateway_that_ends_tls_is_never_called_healthy() {
    let tape = Tape::without_client("gateway-control");
    for subject in ["gateway-control.example", "gateway", "server"] {
        let (answer, text) = (tape.ask(subject), stdout(&tape.why(subject, &[])));
        assert!(answer["troubles"] == json!([]) && has_gap(&answer, "gateway-tls"), "{answer:#}");
        assert!(!text.contains("no problems"), "{text}");
    }
}

#[test]
fn a_gateway_that_ends_tls_has_its_gap_without_a_new_connection() {
    for (mode, ends_tls) in [("SIMPLE", true), ("MUTUAL", true), ("PASSTHROUGH", false), ("ISTIO_MUTUAL", false)] {
        let tape = Tape::without_client("gateway-control");
        fs::write(&tape.file, fs::read_to_string(&tape.file).unwrap().replace("SIMPLE", mode)).unwrap();
        tape.remove_lines(r#"{"socket":"#);
        for (subject, is_gateway) in [("gateway", true), ("server", false)] {
            let answer = tape.ask(subject);
            assert_eq!(answer["flows"], 0);
            assert_eq!(has_gap(&answer, "gateway-tls"), ends_tls && is_gateway, "{mode}: {answer:#}");
        }
        tape.remove_lines(r#""kind":"Pod""#);
        let all = answer(&command(&["-o", "json", "--tape"]).arg(tape.file.path()).output().unwrap());
        assert_eq!(has_gap(&all, "gateway-tls"), ends_tls, "{mode}: {all:#}");
    }
}

#[test]
fn an_outage_of_outside_clients_keeps_its_count() {
    for scenario in ["unknown-host", "unknown-server-name", "http-1-0", "route-not-bound", "missing-secret"] {
        let tape = Tape::without_client(&format!("gateway-{scenario}"));
        let inside = tape.ask("gateway");
        tape.move_client_outside();
        let outside = tape.ask("gateway");
        assert_eq!(outside["troubles"][0]["from"], json!(["203.0.113.9"]), "{scenario}: {outside:#}");
        for key in ["reason", "cause", "count"] {
            assert_eq!(outside["troubles"][0][key], inside["troubles"][0][key], "{scenario}: {outside:#}");
        }
    }
}

#[test]
fn a_deleted_namespace_is_no_problem_of_the_cluster() {
    let tape = Tape::without_client("gateway-denied");
    let lists_problem = |args: &[&str]| {
        let answer = answer(&command(args).args(["-o", "json", "--tape"]).arg(tape.file.path()).output().unwrap());
        let is_listed = answer["troubles"].to_string().contains(&tape.namespace);
        assert_ne!(is_listed, answer["deleted_namespaces"].to_string().contains(&tape.namespace), "{answer:#}");
        is_listed
    };
    assert!(lists_problem(&[]));
    let records = std::process::Command::new(env!("CARGO_BIN_EXE_mesh-tracer"))
        .args(["observe", "--rejected", "-o", "json", "--tape"])
        .arg(tape.file.path())
        .output()
        .unwrap();
    let record: Value = serde_json::from_slice(records.stdout.split(|byte| *byte == b'\n').next().unwrap()).unwrap();
    tape.delete_namespace();
    assert!(lists_problem(&[record["client"]["ip"].as_str().unwrap()]));
    assert!(!lists_problem(&[]) && lists_problem(&["--all"]) && lists_problem(&["-n", &tape.namespace]));
}

#[test]
fn a_deleted_namespace_does_not_hide_an_earlier_problem() {
    let [earlier, later] = ["gateway-unknown-host", "gateway-denied"].map(Tape::without_client);
    earlier.move_client_outside();
    let failing = later.ask("gateway-denied.example");
    let since = failing["troubles"][0]["first"].as_str().unwrap();
    let ask = || {
        let mut why = command(&["-o", "json", "--since", since, "--tape"]);
        answer(&why.args([earlier.file.path(), later.file.path()]).output().unwrap())
    };
    let kept = ask();
    assert!(kept["troubles"][0]["state"] == "failing" && kept["earlier"][0].is_null(), "{kept:#}");
    later.delete_namespace();
    let deleted = ask();
    assert!(
        deleted["troubles"][0].is_null() && deleted["earlier"][0]["reason"] == "gateway-unknown-host",
        "{deleted:#}"
    );
    assert_eq!(deleted["deleted_namespaces"], json!([later.namespace]));
}
