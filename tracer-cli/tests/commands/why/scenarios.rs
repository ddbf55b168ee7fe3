//! Grades `why` on the tapes of the scenarios in `testing/failures`, which were recorded on a real Istio. The grader is the
//! one that judges the scenarios on a cluster.

use super::flow_records::{answer, command};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use tracer_failure_tests::client_log::{CLIENT_OUTPUT, ClientLog};
use tracer_failure_tests::grade::grade;
use tracer_failure_tests::scenario::{Scenario, read_scenarios};

/// Returns the faults in the scenarios for which `has_tapes` is true.
fn find_faults(placement: &str, tapes: &[&str], has_tapes: fn(&Scenario, &Path) -> bool) -> Vec<String> {
    let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/data/failures").join(placement);
    let mut scenarios =
        read_scenarios(placement.starts_with("ambient"), &[]).unwrap_or_else(|error| panic!("{error:#}"));
    for scenario in &mut scenarios {
        scenario.is_late = placement.starts_with("late");
    }
    let recorded: Vec<_> = scenarios.iter().filter(|own| has_tapes(own, &data.join(&own.name))).collect();
    assert!(
        recorded.len() >= if placement.starts_with("ambient") { 25 } else { 39 },
        "only {} scenarios have tapes",
        recorded.len()
    );
    let find_fault = |scenario: &Scenario| {
        let folder = data.join(&scenario.name);
        let Ok(output) = fs::read_to_string(folder.join(CLIENT_OUTPUT)) else { return Some("no tapes".to_owned()) };
        let text = File::open(folder.join(tapes[0])).and_then(zstd::decode_all).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let start = format!("{}-run", scenario.name);
        let namespace = text.split('"').find(|word| word.strip_prefix(&start).is_some_and(|rest| rest.len() == 5));
        let Some(namespace) = namespace else { return Some("the tape lacks its namespace".to_owned()) };
        let ask = |subject: &str| {
            let mut why = command(&[&scenario.full_name(subject, namespace), "-o", "json"]);
            for tape in tapes {
                why.arg("--tape").arg(folder.join(tape));
            }
            Ok(answer(&why.output()?))
        };
        Some(ClientLog::parse(&output).and_then(|log| grade(scenario, &log, ask)).err()?.to_string())
    };
    recorded.into_iter().filter_map(|own| Some(format!("{}: {}", own.name, find_fault(own)?))).collect()
}

#[test]
fn tells_the_truth_about_each_scenario_on_two_nodes() {
    // Only some machines can limit the memory of a pod.
    let faults = find_faults("two-nodes", &["client-node.tape", "server-node.tape"], |own, _| !own.has_memory_limit());
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn tells_the_truth_about_connections_that_are_older_than_the_daemons() {
    let has_tapes = |own: &Scenario, _: &Path| own.no_old_connection.is_none() && !own.has_memory_limit();
    let faults = find_faults("late-two-nodes", &["client-node.tape", "server-node.tape"], has_tapes);
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn tells_the_truth_about_older_connections_on_one_node() {
    let faults = find_faults("late-one-node", &["node.tape"], |_, folder| folder.exists());
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn tells_the_truth_about_the_scenarios_on_one_node() {
    let faults = find_faults("one-node", &["node.tape"], |_, folder| folder.exists());
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn tells_the_truth_about_each_scenario_of_ambient_mode() {
    let faults = find_faults("ambient-two-nodes", &["client-node.tape", "server-node.tape"], |_, _| true);
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

/// Moves the clients of the server's tape to another cluster. The server's node must conclude the same, also for
/// connections for which the sidecar reuses one to its application.
#[test]
fn a_proxy_of_another_cluster_gets_the_answer_of_a_local_one() {
    let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/data/failures/two-nodes");
    for name in [
        "control",
        "healthy-pools",
        "healthy-rollouts",
        "rate-limited",
        "path-denied",
        "bound-to-localhost",
        "certificate-expired",
    ] {
        let tape = File::open(data.join(name).join("server-node.tape")).and_then(zstd::decode_all).unwrap();
        let answers = ["\"10.244.1.", "\"198.51.100."].map(|clients| {
            let mut file = tempfile::NamedTempFile::new().unwrap();
            for line in str::from_utf8(&tape).unwrap().lines() {
                let is_event = line.starts_with(r#"{"socket""#);
                writeln!(file, "{}", if is_event { line.replace("\"10.244.1.", clients) } else { line.into() })
                    .unwrap();
            }
            let answer = answer(&command(&["-o", "json", "--tape"]).arg(file.path()).output().unwrap());
            let list = |key: &str, field: &str| -> BTreeSet<_> {
                answer[key].as_array().unwrap().iter().map(|own| own[field].to_string()).collect()
            };
            assert!(answer["application_flows"].as_u64() > Some(0), "{name}: {answer}");
            (list("troubles", "reason"), list("gaps", "code"))
        });
        assert_eq!(answers[0], answers[1], "{name}");
    }
}
