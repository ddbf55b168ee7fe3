//! Tests `mesh-tracer why` with journals, tapes, and a socket that the test serves.

mod day;
mod failures;
pub(crate) mod flow_records;
mod folds;
mod gateways;
mod lookups;
mod outages;
pub(crate) mod quiet;
mod retries;
mod scenarios;
pub(crate) mod shed;
mod states;
mod subjects;

use flow_records::*;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
#[cfg(target_os = "linux")]
use tracer_lab::kubernetes::{SimulatedDaemons, SimulatedFleet, render_kubeconfig};
use tracer_system::clock;

/// Without `--since`, the time range begins 15 minutes before `--until`, and not 15 minutes before now.
#[test]
fn the_default_range_counts_back_from_until() {
    let journal = journal(&[record(&REJECTED)]);
    let path = journal.path().to_str().unwrap();
    let output = command(&["--journal", path, "--until", "2026-11-23T10:10:00Z"]).output().unwrap();
    assert!(stdout(&output).contains("REJECTED"), "{output:?}");
    let output = command(&["--journal", path, "--since", "5m", "--until", "2026-11-23T10:10:00Z"]).output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert!(stderr(&output).contains("is later than the end of the time range"), "{output:?}");
}

#[test]
fn groups_failed_flows_by_cause_and_counts_all() {
    let file = journal(&[
        record(&REJECTED),
        record(&Flow { second: 2, id: 2, client: "shop/cart-1", ..REJECTED }),
        record(&Flow { second: 3, id: 3, server: "shop/web-1", ..REJECTED }),
        record(&Flow { second: 4, id: 4, reason: Some("stale-pod-ip"), cause: None, ..REJECTED }),
        record(&Flow {
            second: 5,
            id: 5,
            client: "shop/web-0",
            server: "data/db-0",
            class: "undetermined",
            reason: None,
            ..REJECTED
        }),
        record(&Flow { second: 6, id: 6, ..ROUTED }),
        record(&Flow { second: 7, id: 7, client: "data/other-0", server: "data/db-0", ..REJECTED }),
    ]);
    let answer = answer(&why(file.path(), &["shop/web", "-o", "json"]));
    assert_eq!(
        problems(&answer),
        [
            "rejected plaintext-to-strict shop/web:8080 3",
            "undetermined - data/db:8080 1",
            // This call has worked since.
            "rejected stale-pod-ip shop/web:8080 1",
        ]
    );
    assert_eq!(answer["flows"], 6, "without the flows of other workloads");
    let first = &answer["troubles"][0];
    assert_eq!((&first["first"], &first["last"]), (&json!(time(1)), &json!(time(3))));
    assert_eq!(first["examples"][0]["id"], "n1-1-3", "among pairs with equal flow counts, the newest is first");
    assert_eq!(first["patch"], Value::Null);
    assert!(first["patch_unknown"].as_str().unwrap().contains("--facts or --kube"), "{first}");
}

#[test]
fn names_the_component_where_the_flows_end() {
    let file = journal(&[
        record(&REJECTED),
        record(&Flow { second: 2, id: 2, ended_at: Some("source-proxy"), ..REJECTED }),
        record(&Flow { second: 3, id: 3, ended_at: None, ..REJECTED }),
    ]);
    let answer = answer(&why(file.path(), &["shop/web", "-o", "json"]));
    let ended: Vec<_> = answer["troubles"].as_array().unwrap().iter().map(|problem| &problem["ended_at"]).collect();
    assert_eq!(ended, [&Value::Null, &json!("source-proxy"), &json!("destination-proxy")]);
    let text = stdout(&why(file.path(), &["shop/web", "--details"]));
    assert!(text.contains("1 flow to shop/web:8080, ends at the destination's proxy, 10:00:01"), "{text}");
    assert!(text.contains("1 flow to shop/web:8080, ends at the source's proxy, 10:00:02"), "{text}");
    assert!(text.contains("1 flow to shop/web:8080, 10:00:03"), "{text}");
}

#[test]
fn lists_a_flow_that_got_through_with_a_symptom() {
    let file = journal(&[record(&ROUTED), record(&Flow { second: 2, id: 2, symptom: true, ..ROUTED })]);
    let output = why(file.path(), &["shop/web", "-o", "json"]);
    let problem = &answer(&output)["troubles"][0];
    assert_eq!(problems(&answer(&output)), ["mesh-routed host-balanced shop/web:8080 1"]);
    assert_eq!((&problem["symptom"], &problem["remedy"]), (&json!("answer-not-http"), &json!("Check the port.")));
    assert_eq!(problem["patch_unknown"], Value::Null, "a patch changes the route, but this route works already");
    let text = stdout(&why(file.path(), &["shop/web"]));
    assert!(text.starts_with("shop/web: none of 2 flows rejected, 1 with a symptom\n"), "{text}");
    assert!(text.contains("1. MESH-ROUTED  host-balanced, answer-not-http\n"), "{text}");
    assert!(text.contains("It was not HTTP."), "{text}");
}

#[test]
fn finds_pods_workloads_and_services_by_name() {
    let by_service = Flow { id: 2, second: 2, service: Some("shop/front"), ..ROUTED };
    let file = journal(&[record(&REJECTED), record(&by_service)]);
    let count = |subject: &str| {
        let answer = answer(&why(file.path(), &[subject, "-o", "json"]));
        (answer["subject"].as_str().unwrap().to_owned(), answer["flows"].as_u64().unwrap(), problems(&answer).len())
    };
    for (subject, name, flows, causes) in [
        ("shop/web-0", "shop/web-0", 2, 1),
        ("web-0", "shop/web-0", 2, 1),
        ("shop/cart", "shop/cart", 2, 1),
        ("data/web-0", "data/web-0", 0, 0),
        // The record of the rejected call names no Service, because the call went to the pod's address. `why` still
        // finds this record, because the other record shows that the workload `web` is behind the Service `shop/front`.
        ("shop/front", "shop/front", 2, 1),
        ("svc/shop/front", "shop/front", 2, 1),
    ] {
        assert_eq!(count(subject), (name.to_owned(), flows, causes), "{subject}");
    }
}

#[test]
fn rejects_a_name_that_two_namespaces_have() {
    let file = journal(&[record(&REJECTED), record(&Flow { id: 2, server: "data/web-0", ..REJECTED })]);
    let output = why(file.path(), &["web-0"]);
    assert_eq!(output.status.code(), Some(2));
    assert_eq!(
        stderr(&output),
        "mesh-tracer: web-0 exists in 2 namespaces (data, shop); choose one, such as `mesh-tracer why data/web-0`\n"
    );
    for invalid in ["shop/", "/web", "a/b/c", "", "we\"b"] {
        let output = command(&[invalid]).output().unwrap();
        assert_eq!(output.status.code(), Some(2), "{invalid}");
        assert!(stderr(&output).contains("shop/web-0"), "{}", stderr(&output));
    }
}

#[test]
fn uses_the_newest_record_of_a_flow() {
    let file = journal(&[
        record(&Flow { id: 1, second: 1, reason: Some("server-first-stall"), ..REJECTED }),
        record(&Flow {
            id: 2,
            second: 1,
            class: "undetermined",
            reason: None,
            outcome: "still-connecting",
            ..REJECTED
        }),
        record(&Flow {
            id: 3,
            second: 1,
            class: "undetermined",
            reason: None,
            outcome: "still-connecting",
            ..REJECTED
        }),
        record(&Flow { id: 1, second: 9, revises: true, ..ROUTED }),
        record(&Flow { id: 2, second: 9, reason: Some("stale-pod-ip"), ..REJECTED }),
    ]);
    let output = why(file.path(), &["shop/web-0", "-o", "json"]);
    let answer = answer(&output);
    assert_eq!(problems(&answer), ["rejected stale-pod-ip shop/web:8080 1", "undetermined - shop/web:8080 1"]);
    assert_eq!(answer["flows"], 3);
    assert!(stdout(&why(file.path(), &["shop/web-0"])).contains("no answer to its SYN yet"));
}

#[test]
fn counts_all_flows_of_a_repeated_record() {
    let many = |flow: &Flow, reporter: &str, count: u32| {
        let mut record: Value = serde_json::from_str(&record(flow)).unwrap();
        record["repeated"] = json!({"count": count, "since": time(0), "various": ["port"]});
        record["reporter"] = json!(reporter);
        record.to_string()
    };
    let mut lines = vec![
        record(&REJECTED),
        many(&Flow { second: 9, id: 2, ..REJECTED }, "source", 4000),
        many(&Flow { second: 9, id: 3, ..REJECTED }, "destination", 3990),
    ];
    let file = journal(&lines);
    let answer = answer(&why(file.path(), &["shop/web-0", "-o", "json"]));
    assert_eq!(problems(&answer), ["rejected plaintext-to-strict shop/web:8080 4001"], "both ends saw the same flows");
    assert_eq!((&answer["flows"], &answer["troubles"][0]["first"]), (&json!(4001), &json!(time(0))));
    let other = Flow { second: 9, id: 4, reason: Some("stale-pod-ip"), ..REJECTED };
    lines.push(many(&other, "destination", 500));
    let text = stdout(&why(journal(&lines).path(), &["shop/web-0"]));
    assert!(text.starts_with("shop/web-0: 4501 of 4501 flows rejected\n"), "{text}");
}

#[test]
fn takes_a_flow_with_first_bytes_as_the_example() {
    for (sends, expected) in [(["http", "http", "unknown"], 2), (["unknown", "http", "http"], 3), (["unknown"; 3], 3)] {
        let lines = [
            Flow { second: 1, id: 1, ..REJECTED },
            Flow { second: 2, id: 2, ..REJECTED },
            Flow { second: 3, id: 3, ..REJECTED },
        ];
        let lines = lines.iter().zip(sends).map(|(flow, send)| {
            let mut record: Value = serde_json::from_str(&record(flow)).unwrap();
            record["first_bytes"] = json!({"send": send});
            record.to_string()
        });
        let answer = answer(&why(journal(&lines.collect::<Vec<_>>()).path(), &["shop/web-0", "-o", "json"]));
        let id = answer["troubles"][0]["examples"][0]["id"].as_str().unwrap();
        assert!(id.ends_with(&format!("-{expected}")), "{sends:?}: {answer}");
    }
}

#[test]
fn lists_a_group_of_rejections_that_spans_the_time_range() {
    let mut group: Value = serde_json::from_str(&record(&Flow { second: 50, ..REJECTED })).unwrap();
    group["repeated"] = json!({"count": 40, "since": time(10), "various": []});
    let file = journal(&[record(&Flow { id: 9, ..ROUTED }), group.to_string()]);
    for (since, until, expected) in [(20, 28, 1), (0, 8, 0), (51, 59, 0)] {
        let mut program = std::process::Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
        program.args(["why", "shop/web-0", "-o", "json", "--since", &time(since), "--until", &time(until)]);
        let output = program.arg("--journal").arg(file.path()).output().unwrap();
        assert_eq!(problems(&serde_json::from_slice(&output.stdout).unwrap()).len(), expected, "{since}");
    }
}

#[test]
fn hides_and_counts_probes_by_default() {
    let file = journal(&[record(&Flow { traffic: "probe", ..REJECTED })]);
    let text = stdout(&why(file.path(), &["shop/web-0"]));
    assert!(
        text.contains(
            "not shown: 1 flow with problems (from health checks, scrapes and the control plane; show them with --all)"
        ),
        "{text}"
    );
    assert_eq!(problems(&answer(&why(file.path(), &["shop/web-0", "--all", "-o", "json"]))).len(), 1);
}

#[test]
fn distinguishes_successful_flows_from_no_flows() {
    let file = journal(&[record(&ROUTED), record(&Flow { second: 60, id: 2, ..ROUTED })]);
    let good = stdout(&why_at_end(file.path(), &["shop/web-0", "--since", "2026-11-23T10:00:30Z"]));
    assert!(good.starts_with("shop/web-0: no problems in 1 application flow\n"), "{good}");
    assert!(!good.contains("begins at"), "the journal reaches further back: {good}");
    let never = stdout(&why_at_end(file.path(), &["shop/wbe-0"]));
    assert!(never.starts_with("shop/wbe-0: no flows were seen\n"), "{never}");
    assert!(never.contains("gap (unknown-name)"), "{never}");
}

#[test]
fn lists_the_limitations_of_a_journal() {
    let codes = |lines: &[String], args: &[&str]| {
        let file = journal(lines);
        let answer = answer(&why_at_end(file.path(), &[&["shop/web-0", "-o", "json"], args].concat()));
        limitation_codes(&answer).into_iter().filter(|code| *code != "status").map(str::to_owned).collect::<Vec<_>>()
    };
    let since = ["--since", "2026-11-23T10:00:30Z"];
    let old = record(&ROUTED);
    let new = record(&Flow { second: 60, id: 2, ..ROUTED });
    let other_version = new.replace(r#""version":"v1""#, r#""version":"v9""#);
    assert_eq!(codes(&[old.clone(), new.clone()], &since), [""; 0]);
    assert_eq!(codes(std::slice::from_ref(&new), &since), ["window"], "the journal begins after --since");
    assert_eq!(
        codes(std::slice::from_ref(&old), &since),
        ["never-seen", "never-seen", "window"],
        "the journal ends before --since"
    );
    assert_eq!(codes(&[], &since), ["no-evidence", "never-seen", "window"]);
    assert_eq!(codes(&[old.clone(), new.clone(), lost(61, 3, 0)], &since), ["events-lost"]);
    assert_eq!(codes(&[old.clone(), lost(1, 3, 0), new.clone()], &since), [""; 0], "lost before --since");
    assert_eq!(codes(&[old.clone(), new.clone(), lost(61, 0, 3)], &since), ["records-lost"]);
    for invalid in
        ["garbage", &other_version, "{\"version\":\"v1\"}", "\u{fffd}\u{0}", &new[..90], &new[..new.len() - 9]]
    {
        assert_eq!(codes(&[old.clone(), invalid.to_owned(), new.clone()], &since), ["lines-skipped"], "{invalid}");
    }
}

#[test]
fn shows_how_to_see_the_end_of_an_old_journal() {
    let file = journal(&[record(&REJECTED)]);
    let text = stdout(&why(file.path(), &["shop/web-0", "--since", "2026-11-23T10:10:00Z"]));
    assert!(text.contains("gap (window)") && text.contains("--since and --until"), "{text}");
    let text = stdout(&why_at_end(file.path(), &["shop/web-0"]));
    assert!(text.contains("1 of 1 flow rejected"), "{text}");
}

#[test]
fn reads_the_predecessor_of_a_journal_and_reports_an_unfinished_line() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("flows.jsonl");
    let newest = record(&Flow { second: 9, id: 3, ..REJECTED });
    let half = &newest[..newest.len() / 2];
    fs::write(dir.path().join("flows.jsonl.1"), record(&REJECTED) + "\n").unwrap();
    let second = record(&Flow { second: 5, id: 2, ..REJECTED });
    fs::write(&path, format!("{second}\n{half}")).unwrap();
    let unfinished = answer(&why(&path, &["shop/web-0", "-o", "json"]));
    assert_eq!(
        (&unfinished["flows"], limitation_codes(&unfinished)),
        (&json!(2), vec!["lines-skipped", "window", "status", "later-requests"])
    );
    fs::write(&path, format!("{second}\n{newest}")).unwrap();
    assert_eq!(answer(&why(&path, &["shop/web-0", "-o", "json"]))["flows"], 3);
}

/// `why` reads a journal in blocks. It must handle lines that span two blocks, and it skips the blocks
/// before the time range.
#[test]
fn reads_a_journal_of_many_blocks() {
    let lines: Vec<String> = (0..6000).map(|n| record(&Flow { second: n / 100, id: n, ..REJECTED })).collect();
    let file = journal(&lines);
    let all = answer(&why(file.path(), &["shop/web-0", "-o", "json"]));
    assert_eq!((&all["flows"], limitation_codes(&all)), (&json!(6000), vec!["window", "status"]));
    let some = answer(&why_at_end(file.path(), &["shop/web-0", "-o", "json", "--since", "2026-11-23T10:00:30Z"]));
    assert_eq!((&some["flows"], limitation_codes(&some)), (&json!(3000), vec!["status"]));
    assert_eq!(some["troubles"][0]["first"], time(30));
}

#[test]
fn reads_lines_that_another_program_reformatted() {
    let reformat = |flow: &Flow| record(flow).replacen('{', "{ ", 1);
    let file = journal(&[reformat(&REJECTED), reformat(&Flow { second: 2, id: 2, ..REJECTED })]);
    assert_eq!(answer(&why(file.path(), &["shop/web-0", "-o", "json"]))["flows"], 2);
}

#[test]
fn replays_a_tape() {
    let tape = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/data/tapes/demo/input.jsonl");
    let args = ["search/es", "--since", "2026-01-01T00:00:00Z", "-o", "json", "--tape", tape.to_str().unwrap()];
    let answer = answer(&command(&args).output().unwrap());
    let wanted = ["app-not-listening search/es:9999 1", "plaintext-to-strict search/es:9114 1"];
    for wanted in wanted {
        let wanted = format!("rejected {wanted}");
        assert!(problems(&answer).contains(&wanted), "{wanted} in {:?}", problems(&answer));
    }
}

/// The name of the server's pod is enough for `why` to find each rejected flow.
#[test]
fn finds_every_rejected_flow_of_the_demo() {
    let journal = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/data/tapes/demo/expected.jsonl");
    let mut found = 0;
    for line in fs::read_to_string(&journal).unwrap().lines() {
        let record: Value = serde_json::from_str(line).unwrap();
        if record["class"] != "rejected" {
            continue;
        }
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let server = &record["server"];
        let subject = format!("{}/{}", text(&server["namespace"]), text(&server["pod"]));
        let shown = stdout(
            &command(&[&subject, "--details", "--since", "2020-01-01T00:00:00Z", "--journal"])
                .arg(&journal)
                .output()
                .unwrap(),
        );
        let cause = record["cause"].as_str().map_or_default(|cause| format!(" ({cause})"));
        let reason = format!("{}{cause}", text(&record["reason"]));
        let remedy = text(&record["remedy"]);
        let first_words = remedy.split(' ').take(3).collect::<Vec<_>>().join(" ");
        assert!(shown.contains(&reason) && shown.contains(&first_words), "{subject}: {reason}, {remedy}: {shown}");
        found += 1;
    }
    assert!(found >= 9, "{found}");
}

#[test]
fn fail_on_sets_the_exit_status() {
    let file = journal(&[record(&REJECTED)]);
    assert_eq!(why(file.path(), &["shop/web-0"]).status.code(), Some(0));
    assert_eq!(why(file.path(), &["shop/web-0", "--fail-on", "rejected"]).status.code(), Some(1));
    assert_eq!(why_at_end(file.path(), &["shop/web-0", "--fail-on", "undetermined"]).status.code(), Some(0));
    assert_eq!(why(file.path(), &["shop/web-0", "--fail-on", "unmeshed"]).status.code(), Some(2));
    assert_eq!(why(Path::new("/nowhere/flows.jsonl"), &["shop/web-0"]).status.code(), Some(2));
    let output = command(&["shop/web-0", "--socket", "/nowhere/flows.sock"]).output().unwrap();
    assert_eq!(output.status.code(), Some(3));
    assert!(stderr(&output).contains("mesh-tracer run"), "{}", stderr(&output));
}

#[test]
fn wraps_text_to_the_width_of_a_terminal() {
    let remedy = "A sentence that goes on and on, as long as it takes to fill more than one line of a terminal, and then some more.";
    let lines: Vec<String> = [REJECTED, Flow { second: 2, id: 2, client: "shop/cart-1", ..REJECTED }]
        .iter()
        .map(|flow| record(flow).replace("Do what helps.", remedy))
        .collect();
    let file = journal(&lines);
    let text = stdout(&why(file.path(), &["shop/web-0"]));
    assert!(text.lines().all(|line| line.chars().count() <= 120), "{text}");
    assert_eq!(
        text.lines().take(9).collect::<Vec<_>>(),
        [
            "shop/web-0: 2 of 2 flows rejected",
            "2026-11-23 10:00:01 to 10:00:02 UTC, reported by n1",
            "",
            "1. REJECTED  plaintext-to-strict (host-is-pod-ip)",
            "   2 flows to shop/web:8080, ends at the destination's proxy, 10:00:01 to 10:00:02, by the kernel",
            "   It is rejected.",
            "   To do: A sentence that goes on and on, as long as it takes to fill more than one line of a terminal, and then some",
            "   more.",
            "       1  shop/cart-1 -> shop/web-0:8080  n1-1-2",
        ],
        "{text}"
    );
}

// The following tests run `why` with simulated daemons.

fn status() -> Value {
    json!({"version": "v1", "program": "mesh-tracer", "node": "n1", "kernel": "6.18", "pid": 1, "started": time(0),
           "failures_since": time(0), "time": time(100), "ready": true, "waiting_for": [], "hooks": [{"name": "dns/ingress", "required": false, "attached": true, "missed": 0}], "events": [], "untracked_sockets": 0,
           "facts": [], "records": {"made": 1, "journal_written": 0, "journal_lost": 0, "readers": 0,
           "readers_dropped": 0, "readers_skipped": 0}, "memory": {"rss_anon_bytes": 0, "rss_bytes": 0}})
}

/// Simulates a daemon: the first connection gets the first of `answers`, the second connection the second, and so on.
/// The thread returns these requests. Later searches find nothing, and other requests are refused, as by a daemon that is
/// too old to know them.
fn serve(path: &Path, answers: Vec<String>) -> std::thread::JoinHandle<Vec<String>> {
    let listener = UnixListener::bind(path).unwrap();
    std::thread::spawn(move || {
        let serve_one = move |answer: Option<String>| {
            let (stream, _) = listener.accept().unwrap();
            let mut request = String::new();
            BufReader::new(&stream).read_line(&mut request).unwrap();
            let refusal = json!({"error": "invalid request"}).to_string();
            let answer =
                answer.unwrap_or(join_lines(&[if request.contains("observe") { lost(9, 0, 0) } else { refusal }]));
            (&stream).write_all(answer.as_bytes()).unwrap();
            request.trim_end().to_owned()
        };
        let requests = answers.into_iter().map(Some).map(&serve_one).collect();
        std::thread::spawn(move || {
            loop {
                serve_one(None);
            }
        });
        requests
    })
}

fn join_lines(lines: &[String]) -> String {
    lines.iter().fold(String::new(), |mut text, line| {
        writeln!(text, "{line}").unwrap();
        text
    })
}

/// Returns one entry of the daemon's answer to a `calls` request. The entry describes the call that caused a flow.
fn call() -> Value {
    json!({"call": {"from": {"pod": {"namespace": "shop", "name": "cart-0"}}, "to": "10.244.0.5:8080", "uid": null,
                    "sends": "other", "reason": "plaintext-to-strict", "cause": null}})
}

#[test]
fn requests_the_records_then_the_calls_then_all_fixes() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("flows.sock");
    let flows = [
        Flow { second: 7, id: 4, reason: Some("no-route"), cause: None, ..REJECTED },
        Flow { second: 6, id: 3, reason: Some("blackhole"), cause: None, ..REJECTED },
        Flow { second: 5, id: 2, reason: Some("stale-pod-ip"), cause: None, ..REJECTED },
        REJECTED,
    ];
    let object = |name: &str, lowers: &[&str]| json!({"patch": format!("kind: {name}\n"), "commands": [format!("kubectl patch {name}")], "lowers_protection": lowers});
    let patched = json!({"class": "headless-fallback", "reason": "any-host", "security": "mutual-tls"});
    let repair = |by: &[usize]| json!({"patched": patched, "by": by, "caveats": ["a filter is not simulated"]});
    let fixes = json!({
        "objects": [object("one", &["port 80 will accept plaintext."]), object("two", &[])],
        "repairs": [repair(&[0]), repair(&[0]), repair(&[0, 1])],
    });
    let lines = [&[status().to_string()], &flows.each_ref().map(record)[..], &[lost(9, 0, 0)]].concat();
    let answers = vec![
        join_lines(&lines),
        format!("{}\n", json!({"calls": [call(), call(), {"unknown": "flow n1-1-2 is not remembered"}, call()]})),
        format!("{fixes}\n"),
    ];
    let server = serve(&path, answers);
    let args = ["shop/web-0", "--details", "--since", "2026-11-23T10:00:00Z", "--socket", path.to_str().unwrap()];
    let text = stdout(&command(&args).output().unwrap());
    let requests = server.join().unwrap();
    assert_eq!(
        requests[..2],
        [
            r#"{"observe":{"backlog":"all","follow":false,"texts":[["web-0\"","\"other_hosts\":true"]],"status":true,"since":"2026-11-23T10:00:00Z"}}"#,
            r#"{"calls":["n1-1-4","n1-1-3","n1-1-2","n1-1-1"]}"#,
        ],
        "the newest first, because all are equally frequent"
    );
    let fix_request: serde_json::Value = serde_json::from_str(&requests[2]).unwrap();
    assert_eq!(fix_request, json!({"fix": [call()["call"], call()["call"], call()["call"]]}));
    let (first, rest) = text.split_once("\n2. REJECTED").unwrap();
    let (second, third) = rest.split_once("\n3. REJECTED").unwrap();
    let fix = "Lowers protection: port 80 will accept plaintext.\nAfter this patch: headless-fallback any-host, security mutual-tls\n\nkubectl patch one";
    assert!(first.contains(fix), "{text}");
    assert!(second.contains("The commands of problem 1 also repair this."), "{text}");
    assert!(third.contains("The commands of problem 1 also repair this."), "{text}");
    for command in ["kubectl patch one\n", "kubectl patch two\n", "a filter is not simulated"] {
        assert_eq!(text.matches(command).count(), 1, "{text}");
    }
    let note = "Witness: a daemon is too old to predict routes and to name changes; upgrade the DaemonSet";
    assert!(text.ends_with(&format!("No patch: flow n1-1-2 is not remembered\n\n{note}\n")), "{text}");
}

#[test]
fn a_failed_search_for_earlier_problems_is_a_gap() {
    for (earlier, gap) in [(join_lines(&[lost(9, 0, 0)]), None), (String::new(), Some("node"))] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("flows.sock");
        let records = join_lines(&[status().to_string(), record(&Flow { second: 5, ..ROUTED }), lost(9, 0, 0)]);
        serve(&path, vec![records, earlier]);
        let args = ["shop/web", "-o", "json", "--since", "2026-11-23T10:00:01Z", "--socket"];
        assert_eq!(answer(&command(&args).arg(&path).output().unwrap())["gaps"][0]["code"].as_str(), gap);
    }
}

/// An older daemon ignores two fields of the request: `texts`, which filters the records, and `status`. So it sends all
/// its records, and no status.
#[test]
fn reports_that_an_older_daemon_sends_no_status() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("flows.sock");
    let server = serve(&path, vec![join_lines(&[record(&ROUTED), lost(9, 0, 0)])]);
    let args = ["shop/web-0", "-o", "json", "--since", "2026-11-23T10:00:00Z", "--socket", path.to_str().unwrap()];
    let answer = answer(&command(&args).output().unwrap());
    server.join().unwrap();
    assert_eq!((&answer["flows"], &answer["unknown"][0]["code"]), (&json!(1), &json!("status")), "{answer:#}");
}

#[test]
fn advises_a_time_after_the_restart_of_a_daemon() {
    let find_remedies = |since: &str| {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("flows.sock");
        let mut status = status();
        status["journal_since"] = json!("2026-11-23T09:55:00Z");
        let server = serve(&path, vec![join_lines(&[status.to_string(), record(&ROUTED), lost(9, 0, 0)])]);
        let args = ["shop/web-0", "-o", "json", "--since", since, "--socket", path.to_str().unwrap()];
        let answer = answer(&command(&args).output().unwrap());
        server.join().unwrap();
        answer["gaps"].as_array().unwrap().iter().map(|gap| gap["remedy"].clone()).collect::<Vec<_>>()
    };
    let advice = "ask with --since 2026-11-23T10:00:00Z";
    assert_eq!(find_remedies("2026-11-23T09:00:00Z"), [advice; 2]);
    assert_eq!(find_remedies("2026-11-23T09:56:00Z"), [advice]);
    assert_eq!(find_remedies("2026-11-23T10:00:00Z"), [""; 0]);
}

#[test]
fn lists_the_limitations_of_a_daemon() {
    let limitations = |change: &dyn Fn(&mut Value), since: &str| {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("flows.sock");
        let mut status = status();
        change(&mut status);
        let server = serve(&path, vec![join_lines(&[status.to_string(), record(&ROUTED), lost(9, 0, 0)])]);
        let args = ["shop/web-0", "-o", "json", "--since", since, "--socket", path.to_str().unwrap()];
        let output = command(&args).output().unwrap();
        server.join().unwrap();
        let answer = answer(&output);
        let describe = |limitation: &Value| format!("{} {}", limitation["code"], limitation["says"]).replace('"', "");
        answer["unknown"].as_array().unwrap().iter().map(describe).collect::<Vec<_>>()
    };
    let later = "2026-11-23T10:00:01Z";
    assert_eq!(limitations(&|_| (), later), [""; 0]);
    let earlier = "2026-11-23T09:59:00Z";
    assert!(
        limitations(&|_| (), earlier)[0].contains("because it started at 2026-11-23T10:00:00Z"),
        "{:?}",
        limitations(&|_| (), earlier)
    );
    let evict = |status: &mut Value| {
        status["records"]["complete_since"] = json!(time(5));
        status["failures_since"] = json!(time(5));
    };
    let evicted = limitations(&evict, "2026-11-23T10:00:00Z");
    assert!(evicted[0].contains("complete only since 2026-11-23T10:00:05Z"), "{evicted:?}");
    let facts = |synced: bool, why: Option<&str>| {
        json!([{"kind": "Pod", "objects": 3, "synced": synced, "age_seconds": 9, "state": "failing", "why": why,
                "heard_seconds": 75, "malformed": 0}])
    };
    let dns = &status()["hooks"][0];
    let hook = |attached: bool, missed: u64| json!([dns, {"name": "kfree_skb", "required": false, "attached": attached, "off_because": "no BTF", "missed": missed}]);
    for (key, value, words) in [
        ("ready", json!(false), "not-ready"),
        ("failures_since", Value::Null, "later-requests"),
        ("behind_seconds", json!(9), "events-lost the daemon is 9s behind the kernel"),
        ("untracked_sockets", json!(4), "sockets-untracked 4 sockets"),
        ("hooks", hook(false, 0), "hook-off hook kfree_skb is off: no BTF"),
        (
            "hooks",
            hook(true, 2),
            "hook-off the kernel skipped hook kfree_skb 2 times since the daemon started; each time",
        ),
        ("hooks", json!([]), "dns-lookups DNS was not read on node n1"),
        ("facts", facts(true, Some("403: ask for the role")), "facts Pod: failing, last contact 1m15s ago: 403"),
        ("facts", facts(false, None), "facts Pod: initial sync not complete"),
    ] {
        let found = limitations(&|status| status[key] = value.clone(), later);
        assert!(found.len() == 1 && found[0].starts_with(words), "{words}: {found:?}");
    }
    let off =
        json!([{"name": "cgroup_skb/egress", "required": false, "attached": false, "disabled": true, "missed": 0}]);
    let found = limitations(&|status| status["hooks"] = off.clone(), later);
    assert!(found[0].starts_with("first-bytes the daemon runs with `--first-bytes off`"), "{found:?}");
}

#[test]
fn the_state_of_a_daemon_is_a_gap_only_if_it_can_hide_a_failure_in_the_range() {
    let dns = &status()["hooks"][0];
    let hook = |name: &str, attached: bool, last: Value| json!([dns, {"name": name, "required": false, "attached": attached, "missed": 1, "last_missed": last}]);
    let skipped = |last| hook("tcp_retransmit_skb", true, last);
    let withheld = |kind: &str| json!([{"kind": kind, "objects": 0, "synced": false, "age_seconds": 9, "state": "withheld", "malformed": 0}]);
    for (key, value, conclusion) in [
        ("hooks", skipped(json!(time(0))), "clear"),
        ("hooks", skipped(json!(time(2))), "incomplete"),
        ("hooks", skipped(Value::Null), "incomplete"),
        ("hooks", hook("kfree_skb", true, json!(time(2))), "clear"),
        ("hooks", hook("kfree_skb", false, Value::Null), "incomplete"),
        ("untracked_sockets", json!(4), "clear"),
        ("facts", withheld("ProxyConfig"), "clear"),
        ("facts", withheld("Pod"), "incomplete"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("flows.sock");
        let mut status = status();
        status["last_untracked"] = json!(time(0));
        status[key] = value;
        let server = serve(&path, vec![join_lines(&[status.to_string(), record(&ROUTED), lost(9, 0, 0)])]);
        let args = ["shop/web-0", "-o", "json", "--since", "2026-11-23T10:00:01Z", "--socket", path.to_str().unwrap()];
        let output = command(&args).output().unwrap();
        server.join().unwrap();
        assert_eq!(answer(&output)["conclusion"], conclusion, "{status}");
    }
}

/// 1,000 simulated daemons with their API server.
struct LargeFleet {
    fleet: SimulatedFleet,
    kubeconfig: tempfile::NamedTempFile,
    _runtime: tokio::runtime::Runtime,
}

impl LargeFleet {
    fn start() -> Self {
        let journal = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/data/tapes/basic/expected.jsonl");
        Self::with_records(1000, fs::read_to_string(journal).unwrap().lines().map(str::to_owned).collect())
    }

    fn with_records(nodes: u32, records: Vec<String>) -> Self {
        let daemons = SimulatedDaemons { nodes, records, exec_time: Duration::from_millis(100) };
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let fleet = runtime.block_on(SimulatedFleet::start(daemons)).unwrap();
        let kubeconfig = tempfile::NamedTempFile::new().unwrap();
        fs::write(&kubeconfig, render_kubeconfig(fleet.url(), None, "{}")).unwrap();
        Self { fleet, kubeconfig, _runtime: runtime }
    }
}

/// The answers of all daemons pass through the API server. To keep its load low, each daemon gets only one request for
/// records, and sends only the records that `why` may need. A few daemons get further requests, to find the fix.
#[test]
#[cfg(target_os = "linux")]
fn asks_each_of_a_thousand_nodes_once_and_the_nodes_of_the_subject_first() {
    let large = LargeFleet::start();
    let args = ["data/db", "--all-nodes", "--since", "2026-11-24T04:00:00Z", "-o", "json"];
    let answer = answer(&command(&args).env("KUBECONFIG", large.kubeconfig.path()).output().unwrap());
    assert!(problems(&answer).contains(&"rejected app-not-listening data/db:9999 2".to_owned()), "{answer:#}");
    let window: Vec<_> = answer["unknown"].as_array().unwrap().iter().filter(|it| it["code"] == "window").collect();
    assert!(
        window.len() == 1
            && window[0]["says"]
                .as_str()
                .unwrap()
                .starts_with("nodes node-0, node-1, node-10, node-100, node-101 and 995 others: ")
    );

    let log = large.fleet.log();
    let observed = log.requests.iter().filter(|(_, request)| !request["observe"].is_null());
    let asked: Vec<&str> = observed.map(|(pod, _)| pod.as_str()).collect();
    assert_eq!((asked.len(), asked.iter().collect::<BTreeSet<_>>().len()), (1000, 1000));
    // This daemon's node is the last in alphabetical order. It must be asked early, because it runs a pod of `data/db`.
    assert!(asked[..500].contains(&"mesh-tracer-999"), "{asked:?}");
    let others = log.requests.len() - asked.len();
    assert!(others < 10, "{others} more requests, to find the fix");
    assert!(log.most_waiting <= 64, "{} parallel requests", log.most_waiting);
}

#[test]
#[cfg(target_os = "linux")]
fn starts_one_relay_for_all_requests_to_a_node_unless_it_is_older() {
    let journal = include_str!("../../../testing/data/tapes/basic/expected.jsonl");
    let small = LargeFleet::with_records(2, journal.lines().map(str::to_owned).collect());
    let args = ["data/db", "--all-nodes", "--since", "2026-11-24T04:00:00Z", "-o", "json"];
    let answer = answer(&command(&args).env("KUBECONFIG", small.kubeconfig.path()).output().unwrap());
    assert!(!answer.to_string().contains("is missing"), "{answer:#}");
    let log = small.fleet.log();
    let older = log.requests.iter().filter(|(pod, _)| pod == "mesh-tracer-1").count();
    assert!(older > 1 && log.requests.len() > older + 1 && log.execs == older + 1, "{log:?}");
}

/// The simulated daemons end each stream after the backlog. `observe` treats this like a restart of all 1,000 daemons,
/// and waits for their replacements.
#[test]
#[cfg(target_os = "linux")]
fn limits_the_requests_of_a_stream_that_follows_all_nodes() {
    let large = LargeFleet::start();
    let mut observe = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
    observe.args(["observe", "--all-nodes", "--follow", "--last", "1"]).env("KUBECONFIG", large.kubeconfig.path());
    let start = clock::ktime();
    let mut observe = observe.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    // The first line comes when all nodes have sent their backlogs.
    let first = BufReader::new(observe.stdout.take().unwrap()).lines().next();
    let log = large.fleet.log();
    observe.kill().unwrap();
    observe.wait().unwrap();
    assert!(first.is_some() && log.requests.len() >= 1000);
    let seconds = clock::ktime().since(start).as_secs() as usize;
    assert!(log.lists <= 2 + seconds / 2, "{} lists of the daemons in {seconds} s", log.lists);
    assert!(log.most_waiting <= 64, "{} parallel requests", log.most_waiting);
}
