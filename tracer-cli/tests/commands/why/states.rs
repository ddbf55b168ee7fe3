//! Tests the table of `why`: which problems still fail, have stopped or are fixed, and what fits one screen.

use super::flow_records::*;
use super::{call, join_lines, serve, status};
use serde_json::{Value, json};
use std::path::Path;

const STARTING: Flow = Flow { reason: Some("app-not-listening"), cause: None, server: "shop/db-0", ..REJECTED };

/// Returns the records of new flows like `flow` at these seconds, after `change` has modified each of them.
fn changed(flow: &Flow, seconds: &[u32], change: impl Fn(&mut Value)) -> Vec<String> {
    let line = |second: &u32| {
        let mut value: Value = serde_json::from_str(&record(&Flow { second: *second, ..*flow })).unwrap();
        value["id"] = json!(format!("n1-{}-{}-{second}", flow.server.replace('/', "-"), flow.class));
        change(&mut value);
        value.to_string()
    };
    seconds.iter().map(line).collect()
}

fn flows(flow: &Flow, seconds: &[u32]) -> Vec<String> {
    changed(flow, seconds, |_| ())
}

/// Returns requests that fail on one open connection.
fn requests(seconds: &[u32]) -> Vec<String> {
    changed(&REJECTED, seconds, |value| {
        (value["id"], value["scope"], value["failure"]) = (json!("n1-1-1"), json!("failure"), json!({"status": 503}));
    })
}

/// Returns a record of other pods, which shows that the recording goes on until this second.
fn end(second: u32) -> Vec<String> {
    flows(&Flow { client: "other/a-0", server: "other/b-0", ..ROUTED }, &[second])
}

fn ask(parts: &[Vec<String>], args: &[&str]) -> String {
    stdout(&why(journal(&parts.concat()).path(), &[&["shop/cart"], args].concat()))
}

/// Returns the state in each row of the table.
fn states(text: &str) -> Vec<String> {
    let rows = text.lines().skip_while(|line| !line.starts_with('#')).skip(1);
    let rows = rows.take_while(|line| line.starts_with(|first: char| first.is_ascii_digit()));
    rows.map(|row| row.split("  ").filter(|cell| !cell.is_empty()).nth(1).unwrap().trim().to_owned()).collect()
}

#[test]
fn says_fixed_only_after_the_same_call_has_worked() {
    let failed = || flows(&REJECTED, &[1, 6, 11]);
    let send =
        |host: &'static str| move |value: &mut Value| value["first_bytes"] = json!({"send": "http", "host": host});
    for (parts, wanted) in [
        (vec![failed(), flows(&ROUTED, &[20, 25])], "fixed 10:00:20"),
        (vec![failed(), end(30)], "failing"),
        (vec![failed(), end(200)], "stopped?"),
        (vec![failed(), changed(&ROUTED, &[20], |it| it["server"]["port"] = json!(81)), end(200)], "stopped?"),
        (vec![failed(), changed(&ROUTED, &[20], |it| it["basis"] = json!("predicted")), end(200)], "stopped?"),
        (vec![failed(), changed(&ROUTED, &[20], |it| it["reporter"] = json!("destination")), end(200)], "stopped?"),
        (
            vec![changed(&REJECTED, &[1], send("10.244.0.5")), changed(&ROUTED, &[20], send("web")), end(200)],
            "stopped?",
        ),
        (vec![changed(&REJECTED, &[1], send("web")), changed(&ROUTED, &[20], send("web"))], "fixed 10:00:20"),
        // The call to the second pod has not worked yet.
        (vec![failed(), flows(&Flow { server: "shop/web-1", ..REJECTED }, &[12]), flows(&ROUTED, &[20])], "failing"),
        // The call fails now and then.
        (vec![flows(&REJECTED, &[1, 30, 60]), flows(&ROUTED, &[10, 40, 65])], "failing"),
        (vec![flows(&REJECTED, &[1, 30, 60]), flows(&ROUTED, &[10, 40, 65]), end(300)], "stopped"),
        // Another path may be allowed.
        (
            vec![flows(&Flow { reason: Some("authorization-denied"), ..REJECTED }, &[1]), flows(&ROUTED, &[5])],
            "stopped",
        ),
        (vec![flows(&STARTING, &[1, 2]), flows(&Flow { server: "shop/db-0", ..ROUTED }, &[3])], "stopped"),
        (vec![flows(&STARTING, &[1, 2]), flows(&Flow { server: "shop/db-1", ..ROUTED }, &[3]), end(200)], "stopped?"),
    ] {
        let text = ask(&parts, &[]);
        assert_eq!(states(&text), [wanted], "{text}");
        assert_eq!(text.contains("To do:"), !wanted.starts_with("fixed"), "{text}");
    }
}

#[test]
fn another_request_does_not_show_that_a_denied_one_works() {
    let denied = Flow { reason: Some("authorization-denied"), ..REJECTED };
    let text = ask(&[flows(&denied, &[1]), flows(&ROUTED, &[5])], &[]);
    assert!(text.contains("later requests succeeded") && !text.contains("calls work"), "{text}");
}

#[test]
fn waits_for_a_client_in_back_off() {
    let failed = flows(&STARTING, &[0, 10, 30, 70, 150, 310]);
    assert_eq!(states(&ask(&[failed.clone(), end(600)], &[])), ["failing"]);
    let text = ask(&[failed, end(600)], &["--since", "2026-11-23T10:08:00Z"]);
    assert!(text.starts_with("shop/cart: no flows were seen, but 1 earlier problem may remain\n"), "{text}");
    assert!(text.contains("1. REJECTED  app-not-listening"), "{text}");
}

#[test]
fn does_not_reassure_after_an_earlier_failure_that_nothing_has_resolved() {
    let other = flows(&Flow { server: "shop/db-0", ..ROUTED }, &[400]);
    let since = ["--since", "2026-11-23T10:05:00Z"];
    let text = ask(&[flows(&REJECTED, &[1]), other.clone()], &since);
    assert!(text.starts_with("shop/cart: no new failures seen in 1 application flow, but 1 earlier problem"), "{text}");
    let text = ask(&[flows(&REJECTED, &[1]), flows(&ROUTED, &[9]), other], &since);
    assert!(!text.contains("earlier"), "{text}");
}

#[test]
fn a_change_is_no_fix_for_an_open_connection() {
    let opened = flows(&REJECTED, &[0]);
    let parts = [opened.clone(), requests(&[15, 30, 45, 60]), flows(&ROUTED, &[20, 65])];
    let text = ask(&parts, &[]);
    assert!(states(&text) == ["failing"] && text.contains("Restart the client"), "{text}");
    assert_eq!(states(&ask(&parts, &["--since", "2026-11-23T10:00:40Z"])), ["failing"], "opened before --since");
    // In a rollout, the new pod connects before the old one ends.
    let successor = changed(&ROUTED, &[50], |value| value["client"]["ip"] = json!("10.244.0.6"));
    let parts = [opened, requests(&[15, 30, 45, 60]), successor];
    assert_eq!(states(&ask(&[&parts[..], &[end(70)]].concat(), &[])), ["failing"]);
    assert_eq!(states(&ask(&[&parts[..], &[end(110)]].concat(), &[])), ["fixed 10:01:00"]);
}

#[test]
fn puts_what_still_fails_before_a_finished_start() {
    let start = flows(&STARTING, &(1..20).collect::<Vec<_>>());
    let parts = [start, flows(&Flow { server: "shop/db-0", ..ROUTED }, &[20]), flows(&REJECTED, &[25])];
    let text = ask(&parts, &[]);
    assert_eq!(states(&text), ["failing", "stopped"], "{text}");
    assert!(text.contains("1. REJECTED  plaintext-to-strict") && !text.contains("2. REJECTED"), "{text}");
    let second = ask(&parts, &["--problem", "2"]);
    assert!(second.contains("work since 10:00:20") && !second.contains("1. REJECTED"), "{second}");
    assert_eq!(ask(&parts, &["--details"]).matches(". REJECTED").count(), 2);
    assert_eq!(why(journal(&parts.concat()).path(), &["--problem", "3"]).status.code(), Some(2));
}

#[test]
fn does_not_reassure_while_scrapes_fail() {
    let ask = |traffic| {
        let lines = [flows(&ROUTED, &[1]), flows(&Flow { traffic, server: "shop/db-0", ..REJECTED }, &[5])].concat();
        stdout(&why_at_end(journal(&lines).path(), &["shop/cart"]))
    };
    assert!(ask("scrape").contains("but other traffic fails"));
    assert!(ask("probe").contains("no problems"), "probes fail whenever a pod starts");
}

#[test]
fn probes_count_only_if_they_keep_failing_at_one_pod() {
    let ask = |last_pod| {
        let probes = |server, seconds| flows(&Flow { traffic: "probe", server, ..STARTING }, seconds);
        let lines = [flows(&ROUTED, &[1]), probes("shop/db-0", &[5, 6]), probes(last_pod, &[90, 91])].concat();
        stdout(&why_at_end(journal(&lines).path(), &["shop/cart"]))
    };
    assert!(ask("shop/db-0").contains("but other traffic fails"));
    assert!(ask("shop/db-1").contains("no problems"), "each pod of a rollout fails its first probes");
}

#[test]
fn the_late_probes_of_a_deleted_pod_do_not_count() {
    let ask = |traffic| {
        let late = Flow { traffic, server: "shop/db-0", reason: Some("server-terminating"), ..STARTING };
        stdout(&why_at_end(journal(&[flows(&ROUTED, &[1]), flows(&late, &[5, 90])].concat()).path(), &["shop/cart"]))
    };
    assert!(ask("probe").contains("no problems"));
    assert!(ask("scrape").contains("but other traffic fails"));
}

#[test]
fn an_unused_connection_is_no_problem() {
    let unused = Flow { class: "undetermined", reason: Some("no-payload"), cause: None, ..REJECTED };
    assert_eq!(states(&ask(&[flows(&unused, &[1])], &[])), [""; 0]);
    assert_eq!(states(&ask(&[flows(&REJECTED, &[1]), flows(&unused, &[2])], &[])), ["failing"]);
}

/// Returns the answer of a daemon that has these records, and one repair for each problem.
fn ask_daemon(lines: &[String], objects: &[Value], repairs: &[Value]) -> String {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("flows.sock");
    let records = join_lines(&[&[status().to_string()], lines, &[lost(100, 0, 0)]].concat());
    let calls = json!({"calls": vec![call(); repairs.len()]});
    let fixes = json!({"objects": objects, "repairs": repairs});
    let server = serve(&path, vec![records, format!("{calls}\n"), format!("{fixes}\n")]);
    let output = command(&["shop/cart", "--since", "2026-11-23T09:00:00Z", "--socket"]).arg(&path).output().unwrap();
    server.join().unwrap();
    stdout(&output)
}

fn object(name: &str) -> Value {
    json!({"patch": "kind: Service\n", "commands": [format!("kubectl patch {name}")], "lowers_protection": []})
}

fn repair(object: usize, restart: Option<&str>) -> Value {
    let restart = restart.map(|name| {
        json!({"workload": name, "commands": [format!("kubectl rollout restart {name}")], "warning": format!("It restarts {name}.")})
    });
    let patched = json!({"class": "opaque-tcp", "reason": "headless-tcp", "security": "mutual-tls"});
    json!({"patched": patched, "by": [object], "caveats": [], "restart": restart, "advice": {"remedy": "Patch shop/web."}})
}

#[test]
fn begins_with_the_problem_that_commands_repair_and_restarts_once() {
    let to = |server, second| flows(&Flow { server, ..REJECTED }, &[second]);
    let lines = [
        flows(&STARTING, &[90, 91, 92]),
        to("shop/a-0", 99),
        to("shop/b-0", 98),
        to("shop/c-0", 97),
        to("shop/d-0", 96),
    ]
    .concat();
    let nothing = json!({"patched": null, "by": [], "caveats": []});
    let repairs = [nothing, repair(0, Some("cart")), repair(1, Some("cart")), repair(2, Some("cart")), repair(3, None)];
    let mut objects = ["a", "b", "c", "d"].map(object);
    objects[3]["lowers_protection"] = json!(["port 8080 will accept plaintext."]);
    let text = ask_daemon(&lines, &objects, &repairs);
    let commands = "\n\nkubectl patch a\nkubectl patch b\nkubectl patch c\nsleep 10\nkubectl rollout restart cart\n";
    assert!(text.contains(&format!("{commands}\ngap (window)")), "{text}");
    for once in ["The commands also repair problems 2, 3.", "Warning: It restarts cart.", "To do: Patch shop/web."] {
        assert_eq!(text.matches(once).count(), 1, "{once}: {text}");
    }
}

#[test]
fn repairs_up_to_eight_unrelated_problems_at_once() {
    let server = |number: u32| {
        changed(&REJECTED, &[99 - number], move |value| value["server"]["workload"] = json!(format!("app{number}")))
    };
    let lines: Vec<_> = (0..10).flat_map(server).collect();
    let objects: Vec<_> = (0..10).map(|number| object(&format!("app{number}{}", "\n#".repeat(15)))).collect();
    let text = ask_daemon(&lines, &objects, &(0..10).map(|number| repair(number, None)).collect::<Vec<_>>());
    assert_eq!(text.matches("\nkubectl patch app").count(), 8, "{text}");
    assert!(text.contains("further commands for problems 9, 10;"), "{text}");
}

#[test]
fn prints_the_commands_of_an_idle_problem_below_one_without_commands() {
    let lines = [flows(&STARTING, &[90, 95]), flows(&REJECTED, &[1])].concat();
    let text =
        ask_daemon(&lines, &[object("web")], &[json!({"patched": null, "by": [], "caveats": []}), repair(0, None)]);
    assert!(text.contains("below repair only problem 2.") && text.contains("\nkubectl patch web\n"), "{text}");
}

#[test]
fn does_not_count_the_call_of_a_replaced_pod_as_unrepaired() {
    let lines = [flows(&REJECTED, &[99]), flows(&Flow { client: "shop/cart-1", ..REJECTED }, &[50])].concat();
    for (caveats, is_noted) in [(json!(["the facts have changed since this flow"]), false), (json!([]), true)] {
        let repairs = [repair(0, None), json!({"patched": null, "by": [], "caveats": caveats})];
        assert_eq!(ask_daemon(&lines, &[object("web")], &repairs).contains("does not repair 1 of"), is_noted);
    }
}

#[test]
fn a_silent_problem_whose_cause_remains_still_fails() {
    let text = ask_daemon(&flows(&REJECTED, &[1]), &[object("web")], &[repair(0, None)]);
    assert!(states(&text) == ["failing, idle"] && text.contains("\nkubectl patch web\n"), "{text}");
    let changed = json!({"patched": null, "by": [], "caveats": ["the facts have changed since this flow"]});
    let text = ask_daemon(&flows(&REJECTED, &[1]), &[], &[changed]);
    assert_eq!(states(&text), ["stopped?"], "a simulation alone is no evidence: {text}");
}

#[test]
fn fits_one_screen_and_keeps_everything_in_json() {
    let port = |port: u32| changed(&REJECTED, &[port], move |value| value["server"]["port"] = json!(16000 + port));
    let parts: Vec<_> = (0..60).map(port).collect();
    let text = ask(&parts, &[]);
    assert!(text.lines().count() <= 40 && text.contains("of them failing"), "{text}");
    let answer: Value = serde_json::from_str(&ask(&parts, &["-o", "json"])).unwrap();
    assert_eq!((problems(&answer).len(), &answer["troubles"][0]["state"]), (60, &json!("failing")));
}

#[test]
fn does_not_reassure_about_the_recording_of_an_older_daemon() {
    let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/data");
    let has_doubt = |flag: &str, file: &str| {
        let output = command(&["--since", "2026-01-01T00:00:00Z", "-o", "json", flag]).arg(data.join(file)).output();
        limitation_codes(&answer(&output.unwrap())).contains(&"later-requests")
    };
    assert!(has_doubt("--tape", "released/format-3.tape") && has_doubt("--journal", "released/journal.jsonl"));
    assert!(!has_doubt("--tape", "tapes/demo-tproxy/input.jsonl"));
    let file = journal(&flows(&ROUTED, &[1]));
    std::fs::remove_file(file.path().with_extension("jsonl.failures")).unwrap();
    let text = stdout(&why_at_end(file.path(), &["shop/web"]));
    assert!(text.contains("later requests may have failed") && !text.contains("no problems"), "{text}");
}
