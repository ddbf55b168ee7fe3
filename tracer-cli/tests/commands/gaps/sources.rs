//! All commands agree on the names, the nodes and the time that recordings cover.

use super::recordings::{gap_codes, guard, gzip, journal_of, parse, read_data, two_tapes};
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

#[test]
fn an_empty_journal_among_others_is_a_gap() {
    let good = journal_of("a", &[]);
    for command in ["why", "observe"] {
        for empty in [Vec::new(), b"\r\n".to_vec(), gzip(b"")] {
            let mut files =
                vec![("a", good.as_bytes()), ("a.failures", &[]), ("b.log", &empty), ("b.log.failures", &[])];
            let args = format!("{command} --fail-on rejected --journal a a.failures b.log");
            run_command(&files, &args).assert(1, &["gap (no-evidence): journal 3 of 3 is empty: b.log"]);
            files.push(("b.log.1", good.as_bytes()));
            run_command(&files, &args).assert(0, &[]);
        }
    }
}

#[test]
fn a_duration_asks_about_the_time_until_now() {
    let start: jiff::Timestamp = "2026-11-23T10:00:10Z".parse().unwrap();
    let seconds = tracer_system::clock::wall().duration_since(start).as_secs();
    let good = journal_of("a", &[]);
    for command in ["why", "observe"] {
        let args = format!("{command} --fail-on rejected --journal a --since {seconds}s");
        run_command(&[("a", good.as_bytes()), ("a.failures", &[])], &args)
            .assert(1, &["gap (window): the recording ends at 2026-11-23T10:00:59Z"]);
    }
}

#[test]
fn a_tape_of_another_time_adds_no_gap() {
    let [new, old] = ["released/7e8ff8f2/permissive.tape", "tapes/demo/input.jsonl"].map(read_data);
    for command in ["why", "observe"] {
        // The new tape itself is from a release that did not read DNS.
        let args = format!(
            "{command} --fail-on rejected --allow-gaps dns-lookups --tape new old --since 2026-12-28T07:03:17Z"
        );
        run_command(&[("new", &new), ("old", &old)], &args).assert(0, &[]);
    }
}

#[test]
fn the_suggested_time_range_closes_the_gap_and_has_the_last_record() {
    let journal =
        journal_of("a", &[]).replace(".000000000Z", ".7Z") + &journal_of("b", &[]).replace(".000000000Z", ".5Z");
    let answer = parse(&guard(&journal, "--since 2026-11-23T09:00:00Z --until 2026-11-23T11:00:00Z -o json"));
    let flags = answer["gaps"][0]["remedy"].as_str().unwrap().strip_prefix("ask with ").unwrap();
    guard(&journal, flags).assert(0, &["no problems in 119 application flows"]);
}

/// The server's node alone has undetermined flows, but all their candidates work.
#[test]
fn flows_whose_candidates_all_work_pass_the_guard() {
    let [client, server] = two_tapes("control");
    for (tapes, status, conclusion) in [("c s", 0, "clear"), ("s c", 0, "clear"), ("s", 0, "incomplete")] {
        let args = format!("observe --tape {tapes} --fail-on undetermined --allow-gaps node -o json --summary");
        let printed = run_command(&[("c", &client), ("s", &server)], &args);
        assert_eq!((printed.status, &parse(&printed)["conclusion"]), (status, &conclusion.into()), "{tapes}");
    }
}

#[test]
fn a_problem_without_a_patch_has_no_gap_of_the_simulation() {
    let ask = |args| ask_tape("apps/etcd-chart/working/node.tape", args).out;
    let (short, long) = (ask("why"), ask("why --details"));
    assert!(short.contains("This has stopped") && !short.contains("EnvoyFilter"), "{short}");
    assert!(
        long.contains("Note: EnvoyFilter istio-system/alpn")
            && !long.replace("gap (dns-lookups)", "").contains("gap ("),
        "{long}"
    );
}

#[test]
fn impact_needs_the_nodes_of_its_question_and_counts_their_flows_once() {
    let [client, server] = two_tapes("control");
    let route =
        super::istio("VirtualService", "server", "{hosts: [server], http: [{route: [{destination: {host: server}}]}]}")
            .replace("shop", "control-run26736");
    let files = [("c", &client[..]), ("s", &server), ("route.yaml", route.as_bytes())];
    for question in ["--strict", "--network-policies control-run26736", "-f route.yaml"] {
        for (tapes, lacks_node) in [("c", true), ("s", true), ("c s", false)] {
            let printed = run_command(&files, &format!("impact {question} --tape {tapes} -o json"));
            let answer = parse(&printed);
            let found = (printed.status, gap_codes(&answer).contains(&"node"), &answer["basis"]["flows"]);
            assert_eq!(found, (lacks_node.into(), lacks_node, &3.into()), "{question}, {tapes}: {answer}");
        }
    }
}

#[test]
fn inventories_may_be_joined_and_repeated() {
    let [one, facts] = ["released/7e8ff8f2/inventory", "released/cluster.yaml"].map(read_data);
    let text = String::from_utf8(zstd::decode_all(&one[..]).unwrap()).unwrap();
    let other = text.replacen("node-1", "node-2", 1);
    let later = text.replacen(r#""until":"2026-12-28"#, r#""until":"2026-12-29"#, 1);
    let ask = |second: &[u8], names: &str| {
        let files = [("a", &one[..]), ("b", second), ("ab", &[&one[..], second].concat()), ("f.yaml", &facts)];
        run_command(&files, &format!("impact --strict --facts f.yaml -o json --inventory {names}"))
    };
    let count = |second: &[u8], names| parse(&ask(second, names))["basis"]["flows"].as_u64().unwrap();
    let flows = count(&one, "a");
    for (second, times) in [(one.clone(), 1), (later.into(), 1), (gzip(other.as_bytes()), 2), (other.into(), 2)] {
        assert_eq!([count(&second, "a b"), count(&second, "ab")], [times * flows; 2]);
        ask(&second[..second.len() / 2], "ab").assert(2, &["the inventory is incomplete"]);
    }
}

#[test]
fn a_connection_that_is_older_than_the_daemon_shows_no_other_node() {
    let files = [("a", &read_data("tapes/registry-only/expected.jsonl")[..])];
    for command in ["why", "observe --summary"] {
        let answer = parse(&run_command(&files, &format!("{command} --journal a -o json")));
        assert!(!gap_codes(&answer).contains(&"node"), "{command}: {}", answer["gaps"]);
    }
}
