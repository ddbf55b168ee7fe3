//! Tests that `why` names the whole time whose records are missing.

use super::flow_records::*;
use super::{join_lines, serve, status};
use serde_json::{Value, json};
use std::fs::{self, File};

/// Returns a notice that records from `since` to `until` are missing.
pub(super) fn outage(cause: &str, since: u32, until: u32, records: u64) -> String {
    let notice = lost(until, 0, records);
    format!(r#"{},"since":"{}","cause":"{cause}"}}"#, &notice[..notice.len() - 1], time(since))
}

fn healthy(seconds: impl IntoIterator<Item = u32>) -> Vec<String> {
    seconds.into_iter().map(|second| record(&Flow { second, id: second, ..ROUTED })).collect()
}

fn gaps(answer: &Value) -> Vec<&str> {
    answer["gaps"].as_array().unwrap().iter().map(|gap| gap["says"].as_str().unwrap()).collect()
}

#[test]
fn an_outage_is_a_gap_of_every_range_that_it_touches_wherever_its_notice_is() {
    // Some records of the outage were written, and they fill more than one block of the journal.
    let file = journal(&[healthy(0..800), vec![outage("killed", 100, 800, 1)], healthy([801, 900])].concat());
    let ask = |since, until| {
        answer(&why_at_end(file.path(), &["shop/web", "--since", &time(since), "--until", &time(until), "-o", "json"]))
    };
    let says = "records from 2026-11-23T10:01:40Z to 2026-11-23T10:13:21Z are missing: the daemon was killed before it \
                could write them";
    for (since, until, covered) in [(0, 110, json!([0, 100])), (110, 120, Value::Null), (0, 900, json!([800, 900]))] {
        let answer = ask(since, until);
        assert_eq!((gaps(&answer), &answer["conclusion"]), (vec![says], &json!("incomplete")));
        let to_time = |second: &Value| json!(second.as_u64().map(|own| time(own as u32).replace(".000000000", "")));
        assert_eq!(
            [&answer["covered_since"], &answer["covered_until"]],
            [&to_time(&covered[0]), &to_time(&covered[1])]
        );
    }
    for (since, until) in [(0, 99), (801, 900)] {
        assert_eq!(gaps(&ask(since, until)), [""; 0]);
    }
}

#[test]
fn counts_what_a_full_disk_has_lost_once_and_also_after_the_last_line() {
    let file = journal(&[healthy([1, 2]), vec![outage("unwritten", 3, 4, 26)]].concat());
    fs::write(file.path().with_extension("jsonl.failures"), outage("failures-unwritten", 3, 4, 26)).unwrap();
    let state = [outage("unwritten", 5, 60, 494), outage("stopped", 70, 70, 0)];
    fs::write(file.path().with_extension("jsonl.state"), join_lines(&state)).unwrap();
    let answer = answer(&why_at_end(file.path(), &["shop/web", "-o", "json"]));
    let says = "the journal lost 520 records from 2026-11-23T10:00:03Z to 2026-11-23T10:01:01Z";
    assert!(gaps(&answer)[0].starts_with(says), "{answer}");
}

#[test]
fn only_the_journal_of_a_daemon_that_no_longer_runs_lacks_what_it_held() {
    let file = journal(&healthy([1, 50]));
    let state = file.path().with_extension("jsonl.state");
    fs::write(&state, format!("{:4095}\n", outage("unfinished", 30, 60, 0))).unwrap();
    // A glob names the state file too.
    let ask = || answer(&why_at_end(file.path(), &["shop/web", "-o", "json", "--journal", state.to_str().unwrap()]));
    let killed = ask();
    assert!(
        matches!(gaps(&killed)[..], [says] if says.starts_with("records since 2026-11-23T10:00:30Z may be")),
        "{killed}"
    );
    let running = File::open(&state).unwrap();
    running.lock().unwrap();
    assert_eq!(gaps(&ask()), [""; 0]);
}

#[test]
fn a_daemon_names_each_time_in_which_none_ran() {
    let mut status = status();
    let restart = |since, until| serde_json::from_str::<Value>(&outage("restart", since, until, 0)).unwrap();
    // The first daemon ran for less than the time that a start may take.
    (status["started"], status["journal_since"]) = (json!(time(8)), json!(time(0)));
    status["restarts"] = json!([restart(2, 4), restart(6, 9)]);
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("flows.sock");
    let server =
        serve(&path, vec![join_lines(&[vec![status.to_string()], healthy([1, 20]), vec![lost(100, 0, 0)]].concat())]);
    let args = ["shop/web", "--since", &time(0), "--socket", path.to_str().unwrap(), "-o", "json"];
    let answer = answer(&command(&args).output().unwrap());
    server.join().unwrap();
    let times = "between 2026-11-23T10:00:02Z and 2026-11-23T10:00:05Z, between 2026-11-23T10:00:06Z and \
                 2026-11-23T10:00:10Z";
    assert!(gaps(&answer)[0].ends_with(times), "{answer}");
    assert_eq!(answer["gaps"][0]["remedy"], "ask with --since 2026-11-23T10:00:10Z");
    assert_eq!(answer["covered_since"], "2026-11-23T10:00:09Z");
}

#[test]
#[cfg(target_os = "linux")]
fn all_nodes_together_name_the_outage_of_each() {
    // A simulated daemon puts its own name in the place of `node-1`, and takes only a line with the subject's name.
    let notice = outage("killed", 100, 200, 1).replace(r#""n1""#, r#""node-1","about":"web""#);
    let fleet = super::LargeFleet::with_records(2, [healthy([1]), vec![notice]].concat());
    let mut why = command(&["shop/web", "--all-nodes", "--since", &time(0), "-o", "json"]);
    let answer = answer(&why.env("KUBECONFIG", fleet.kubeconfig.path()).output().unwrap());
    for node in ["node-0", "node-1"] {
        let says = format!("node {node}: records from 2026-11-23T10:01:40Z to 2026-11-23T10:03:21Z are missing");
        assert!(gaps(&answer).iter().any(|gap| gap.starts_with(&says)), "{answer}");
    }
}
