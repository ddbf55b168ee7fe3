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
        Self { file, namespace: client["metadata"]["namespace"].as_str().unwrap().to_owned() }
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
