//! All commands agree on the names, the nodes and the time that recordings cover.

use super::recordings::{gap_codes, guard, journal_of, parse, read_data, two_tapes};
use crate::impact::shop::{Printed, run_command};

fn ask_tape(path: &str, args: &str) -> Printed {
    run_command(&[("tape", &read_data(path))], &format!("{args} --tape tape"))
}

#[test]
fn a_service_stands_for_the_workloads_that_it_selects() {
    let answer = parse(&ask_tape("apps/prom-sidecar/round-1/node.tape", "why svc/redis-metrics --all -o json"));
    assert_eq!((&answer["conclusion"], &answer["failed_requests"]), (&"problems".into(), &17.into()), "{answer}");
}

#[test]
fn the_name_of_a_pod_is_unknown_with_another_kind() {
    for kind in ["sts", "svc", "deploy"] {
        ask_tape("released/7e8ff8f2/format-4.tape", &format!("why {kind}/search/es-0 --fail-on rejected"))
            .assert(1, &["gap (unknown-name): "]);
    }
}

#[test]
fn an_earlier_problem_is_no_evidence_for_the_time_range() {
    let printed = guard(&journal_of("a", &[7]), "shop/web --since 2026-11-23T10:00:10Z -o json");
    let answer = parse(&printed);
    assert_eq!(
        (printed.status, gap_codes(&answer), &answer["earlier"][0]["count"]),
        (1, vec!["never-seen"], &1.into())
    );
}

#[test]
fn a_journal_shows_a_missing_node_to_every_command_and_for_every_time() {
    let [client, server] = two_tapes("overflow").map(|tape| run_command(&[("tape", &tape)], "replay tape").out);
    let files = [("c", client.as_bytes()), ("s", server.as_bytes()), ("c.failures", &[]), ("s.failures", &[])];
    let lacks_node = |args: &str| gap_codes(&parse(&run_command(&files, &format!("{args} -o json")))).contains(&"node");
    for command in ["why", "observe --summary"] {
        for time in ["", " --since 2026-12-27T05:56:59Z"] {
            assert!(lacks_node(&format!("{command} --journal s{time}")), "{command}{time}");
            assert!(!lacks_node(&format!("{command} --journal s c{time}")), "{command}{time}");
        }
    }
    assert!(lacks_node("observe --summary --journal c --to server"));
    assert!(!lacks_node("observe --summary --journal c --from client"));
}
