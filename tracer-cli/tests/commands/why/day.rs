//! Asks `why` about the tapes of `testing/day`, which were recorded with real software on a real Istio.

use super::flow_records::{answer, command};
use jiff::Timestamp;
use serde_json::{Value, json};
use std::fs;
use std::path::Path;

/// Returns the question of a recording, and the answer for each of its subjects.
fn replay(name: &str) -> (Value, Vec<Value>) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/data/day").join(name);
    let question: Value = serde_json::from_slice(&fs::read(folder.join("question.json")).unwrap()).unwrap();
    let ask = |subject: &Value| {
        let mut why =
            command(&[subject.as_str().unwrap(), "-o", "json", "--since", question["since"].as_str().unwrap()]);
        why.arg("--tape").args(["client-node.tape", "server-node.tape"].map(|tape| folder.join(tape)));
        answer(&why.output().unwrap())
    };
    let answers: Vec<_> = question["subjects"].as_array().unwrap().iter().map(ask).collect();
    assert_ne!(answers, [] as [Value; 0]);
    (question, answers)
}

/// Returns the only failing problem, which must have this reason.
fn find_failing<'a>(answer: &'a Value, reason: &str) -> &'a Value {
    let failing: Vec<_> =
        answer["troubles"].as_array().unwrap().iter().filter(|own| own["state"] == "failing").collect();
    assert!(failing.len() == 1 && failing[0]["reason"] == reason, "{answer:#}");
    failing[0]
}

#[test]
fn healthy_software_has_no_problem_after_a_restart_of_the_daemons() {
    for answer in ["healthy-shop", "healthy-pools"].into_iter().flat_map(|name| replay(name).1) {
        assert!(answer["conclusion"] != "problems" && answer["flows"].as_u64() > Some(0), "{answer:#}");
        let mut gaps = answer["gaps"].as_array().unwrap().iter();
        assert!(gaps.all(|gap| gap["code"] == "gateway-tls" || gap["code"] == "grpc-status"), "{answer:#}");
    }
}

#[test]
fn a_stale_pod_ip_keeps_its_reason_for_more_than_five_minutes() {
    let (_, answers) = replay("08-nginx-stale-ip");
    let problem = find_failing(&answers[0], "stale-pod-ip");
    let [first, last] = ["first", "last"].map(|key| problem[key].as_str().unwrap().parse::<Timestamp>().unwrap());
    assert!(last.duration_since(first).as_secs() > 300, "{problem:#}");
}

#[test]
fn counts_the_denied_calls_of_an_older_channel() {
    let (question, answers) = replay("10-old-grpc-channel");
    let count = find_failing(&answers[0], "authorization-denied")["count"].as_u64().unwrap();
    // The client goes on calling between the reading of its log and the end of the tapes.
    assert!(count.abs_diff(question["failed"].as_u64().unwrap()) <= 1, "{count} of {question}");
}

#[test]
fn names_the_failures_that_only_the_end_of_a_connection_shows() {
    for (name, reason, cause, detail) in [
        ("09-too-many-clients", "session-refused", None, "max_connections"),
        ("11-websocket-idle", "idle-stream-cut", Some("closed-by-server"), "20.0 s"),
        ("13-outside-certificate", "tls-handshake-failed", Some("client-alert"), "partner.example"),
        ("14-worker-killed", "app-closed-connection", None, "its container did not exit"),
    ] {
        let (question, answers) = replay(name);
        let problem = find_failing(&answers[0], reason);
        assert_eq!(problem["cause"].as_str(), cause, "{problem:#}");
        assert!(problem["explanation"].as_str().unwrap().contains(detail), "{problem:#}");
        let (count, failed) = (problem["count"].as_u64().unwrap(), question["failed"].as_u64().unwrap());
        assert!(count.abs_diff(failed) <= 1, "{name}: {count} of {failed}");
    }
}

#[test]
fn the_clients_node_takes_the_delay_of_the_proxies_from_an_idle_time() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/data/day/11-websocket-idle");
    let answer = answer(&command(&["-o", "json", "--tape"]).arg(folder.join("client-node.tape")).output().unwrap());
    let explanation = find_failing(&answer, "idle-stream-cut")["explanation"].as_str().unwrap();
    assert!(explanation.contains("after 22.0 s") && explanation.contains("about 20.0 s"), "{explanation}");
}

#[test]
fn counts_the_denied_calls_of_each_library_exactly() {
    let (question, answers) = replay("pools");
    let count = |answer: &Value| {
        let [problem] = &answer["troubles"].as_array().unwrap()[..] else { panic!("{answer:#}") };
        assert_eq!(problem["reason"], "authorization-denied");
        problem["count"].clone()
    };
    assert_eq!(answers.iter().map(count).collect::<Value>(), question["failed"]);
}

#[test]
fn predicts_the_broken_route_behind_https_and_names_its_change() {
    let answer = &replay("03-https-503").1[0];
    assert_eq!(find_failing(answer, "no-healthy-upstream")["witnesses"], json!(["prediction"]));
    let object = &answer["causes"][0]["changes"][0]["object"];
    assert_eq!([&object["kind"], &object["name"]], ["Service", "cart"], "{answer:#}");
}

#[test]
fn follows_a_chain_over_two_nodes_to_the_policy_of_its_database() {
    let (question, answers) = replay("05-chain-database-denied");
    let (answer, cause) = (&answers[0], &answers[0]["causes"][0]);
    let verdicts: Vec<_> = cause["path"].as_array().unwrap().iter().map(|hop| &hop["verdict"]).collect();
    assert_eq!(verdicts, ["application-error", "application-error", "authorization-denied"], "{answer:#}");
    // The route of the first hop is undetermined, but its errors are certain.
    let states: Vec<_> = answer["troubles"].as_array().unwrap().iter().map(|problem| &problem["state"]).collect();
    assert_eq!(states, ["failing"; 3], "{answer:#}");
    assert_eq!(cause["changes"][0]["object"]["kind"], "AuthorizationPolicy");
    assert!(answer["failed_requests"].as_u64().unwrap().abs_diff(question["failed"].as_u64().unwrap()) <= 1);
}
