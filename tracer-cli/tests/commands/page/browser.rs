//! Tests the page of `mesh-tracer page` in Chromium, with up to 12,000 flows. `MESH_TRACER_KEEP_PICTURES=FOLDER` saves
//! screenshots.

mod answers;

use super::chromium::Tab;
use super::fake_daemon::{FakeDaemon, PageProcess, STRICT, explanation, flow_lines, flow_rejected_by_proxy};
use super::incident::open_incident;
use super::visit::{browse, open_many_flows};
use crate::why::quiet::visit;
use serde_json::{Value, json};
use std::fs;
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};

#[expect(clippy::disallowed_methods, reason = "a switch of this test, not of the product")]
fn save_screenshot(tab: &mut Tab, name: &str) {
    if let Some(folder) = std::env::var_os("MESH_TRACER_KEEP_PICTURES") {
        let picture = decode_base64(&tab.screenshot());
        fs::write(std::path::Path::new(&folder).join(format!("{name}.png")), picture).unwrap();
    }
}

fn decode_base64(base64: &str) -> Vec<u8> {
    let value = |byte: u8| match byte {
        b'A'..=b'Z' => byte - b'A',
        b'a'..=b'z' => byte - b'a' + 26,
        b'0'..=b'9' => byte - b'0' + 52,
        b'+' => 62,
        _ => 63,
    };
    let bytes: Vec<u8> = base64.bytes().filter(|byte| *byte != b'=').map(value).collect();
    let mut out = Vec::new();
    for four in bytes.chunks(4) {
        let joined = four.iter().fold(0_u32, |joined, six| joined << 6 | u32::from(*six)) << (6 * (4 - four.len()));
        out.extend_from_slice(&joined.to_be_bytes()[1..four.len()]);
    }
    out
}

/// Prevents tests from running at the same time, because several browsers would starve each other on a small machine.
fn lock() -> MutexGuard<'static, ()> {
    static LOCK: Mutex<()> = Mutex::new(());
    // A failed test poisons the lock. The other tests can still use it.
    LOCK.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Opens the page in a browser. `fragment` is empty, or begins with `#`.
fn open_tab(page: &PageProcess, fragment: &str) -> Tab {
    let mut tab = Tab::open();
    tab.go(&format!("{}{fragment}", page.url));
    tab
}

fn count_text(tab: &mut Tab) -> String {
    tab.eval("document.getElementById('count').textContent").as_str().unwrap().to_owned()
}

#[test]
#[ignore = "full: 5 s, in a real Chromium"]
fn shows_the_failed_requests_of_both_nodes_once() {
    let _lock = lock();
    let flow = flow_rejected_by_proxy();
    let failure = |second: u32, count: u32, changes: Value| {
        let (mut record, time) = (flow.clone(), format!("2026-11-24T05:00:{second:02}.000000000Z"));
        let common = json!({
            "time": time, "scope": "failure", "reason": null, "cause": null, "explanation": "<b>50 ms</b>",
            "candidates": [{"class": "rejected", "reason": "keep-alive-race", "cause": null}],
            "repeated": {"count": count, "since": time, "various": []}, "failure": {"status": 503},
        });
        for fields in [common, changes] {
            record.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        }
        format!("{record}\n")
    };
    let by_server = json!({
        "node": "n2", "id": "n2-1-1", "reporter": "destination", "reason": "keep-alive-race", "client": {"ip": "0.0.0.0", "port": 0, "mesh": "unknown"},
        "failure": {"status": 503, "response_flag": "UC", "fix": {"patch": null, "patched": null, "commands": ["kubectl patch idle"]}},
    });
    let backlog = [failure(1, 60, json!({})), failure(2, 2, json!({})), failure(3, 61, by_server)].concat();
    let daemon = FakeDaemon::start(backlog, explanation());
    let page = PageProcess::open_since_start(&daemon);
    let mut tab = open_tab(&page, "");
    tab.until("document.querySelector('.explanation')?.textContent.includes('keep-alive-race62 requests to ')");
    tab.until("document.querySelector('.summary').textContent === 'all pods: 62 requests failed'");
    assert_eq!(tab.eval("document.querySelectorAll('.problems tbody tr, .explanation b').length"), 1);
    tab.until("document.querySelector('.explanation pre')?.textContent.includes('kubectl patch idle')");
    tab.until("document.getElementById('count').textContent === '3 records'");
    tab.eval("document.querySelector('.examples li:last-child button').click()");
    tab.until("!document.getElementById('detail').hidden");
    save_screenshot(&mut tab, "example-light");
    tab.press("1");
    tab.until("document.querySelectorAll('.row').length === 3");
    tab.eval("[...document.querySelectorAll('.row')].find((row) => row.textContent.includes('x61')).click()");
    tab.until("document.querySelector('#detail .failure')?.textContent === '61 requests failed, 503 UC.'");
    tab.until("document.querySelector('#detail .steps') !== null");
    assert_eq!(tab.eval("document.querySelectorAll('#detail pre').length"), 1);
}

#[test]
#[ignore = "full: 5 s, in a real Chromium"]
fn lists_what_still_fails_first_and_shows_whole_ports() {
    let _lock = lock();
    let flow = |second: u32, port: u16, works: bool| {
        let mut record = flow_rejected_by_proxy();
        record["id"] = json!(format!("n1-1-{second}"));
        record["time"] = json!(format!("2026-11-24T05:00:{second:02}.000000000Z"));
        record["server"]["port"] = json!(port);
        record["server"]["namespace"] = json!("a-namespace-whose-name-is-longer-than-the-column-of-the-list");
        if works {
            (record["class"], record["reason"], record["cause"]) =
                (json!("opaque-tcp"), json!("headless-tcp"), Value::Null);
        }
        format!("{record}\n")
    };
    let backlog = [flow(1, 6379, false), flow(2, 6379, false), flow(9, 6379, true), flow(10, 16379, false)].concat();
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, backlog).unwrap();
    let page = PageProcess::spawn(
        Command::new(env!("CARGO_BIN_EXE_mesh-tracer")).args(["page", "--journal"]).arg(file.path()),
    );
    let mut tab = open_tab(&page, "#view=flows");
    tab.until("document.querySelectorAll('.row').length === 4");
    let is_whole = "[...document.querySelectorAll('.row .to')].every((cell) => /^:1?6379$/.test(cell.lastChild.textContent) \
                    && cell.lastChild.getBoundingClientRect().right <= cell.getBoundingClientRect().right + 0.5 \
                    && cell.firstChild.scrollWidth > cell.firstChild.clientWidth)";
    assert_eq!(tab.eval(is_whole), true);
    save_screenshot(&mut tab, "ports-light");
    tab.press("2");
    tab.until("document.querySelectorAll('.problems tbody tr').length === 2");
    let states =
        tab.eval("[...document.querySelectorAll('.problems tbody tr')].map((row) => row.cells[1].textContent)");
    assert_eq!(states, json!(["failing", "fixed 05:00:09"]));
    tab.until("document.querySelector('.explanation').textContent.includes(':16379')");
    save_screenshot(&mut tab, "problems-light");
    tab.eval("document.querySelectorAll('.problems button')[1].click()");
    tab.until("document.querySelector('.explanation').textContent.includes('the same calls work since 05:00:09')");
    assert_eq!(tab.errors(), [""; 0]);
}

#[test]
#[ignore = "full: 5 s, in a real Chromium"]
fn shows_the_whole_name_of_a_target_without_a_known_port() {
    let _lock = lock();
    let (mut lookup, mut inbound) = (flow_rejected_by_proxy(), flow_rejected_by_proxy());
    (lookup["id"], lookup["lookup"]) = (json!("n1-1-1"), json!({"name": "db.example.com", "result": "nxdomain"}));
    (inbound["id"], inbound["reporter"]) = (json!("n1-1-2"), json!("destination"));
    let server = &mut inbound["server"];
    (server["namespace"], server["pod"], server["port"]) = (json!("data"), json!("db-0"), json!(15006));
    let daemon = FakeDaemon::start(format!("{lookup}\n{inbound}\n"), explanation());
    let page = PageProcess::open(&daemon);
    let mut tab = open_tab(&page, "#view=flows");
    tab.until("document.querySelectorAll('.row').length === 2");
    let targets = tab.eval("[...document.querySelectorAll('.row .to')].map((cell) => cell.textContent).sort()");
    assert_eq!(targets, json!(["data/db-0:?", "dns/db.example.com"]));
}

#[test]
#[ignore = "full: 5 s, in a real Chromium"]
fn shows_the_counts_of_a_pod_only_in_its_views_and_keeps_its_problem_failing() {
    use crate::why::flow_records::{Flow, REJECTED, ROUTED, journal, record};
    let _lock = lock();
    let calm = Flow { client: "data/calm-0", server: "data/db-0", id: 3, second: 310, ..ROUTED };
    let notice = crate::why::shed::notice(300, &json!({"other_failures": 50}));
    let file = journal(&[record(&REJECTED), record(&Flow { id: 2, second: 20, ..ROUTED }), notice, record(&calm)]);
    let page = PageProcess::spawn(
        Command::new(env!("CARGO_BIN_EXE_mesh-tracer")).args(["page", "--journal"]).arg(file.path()),
    );
    let mut tab = open_tab(&page, "#subject=shop/cart");
    tab.until("document.querySelector('#view-why').textContent.includes('gap (failures-sampled)')");
    let cells =
        tab.eval("[1, 3].map((column) => document.querySelector('.problems tbody tr').cells[column].textContent)");
    assert_eq!(cells, json!(["failing", "1+"]));
    tab.eval("location.hash = 'subject=data/calm'");
    tab.until("document.querySelector('#view-why').textContent.includes('no problems in 1 application flow')");
    assert_eq!(tab.errors(), [""; 0]);
}

#[test]
#[ignore = "full: 5 s, in a real Chromium"]
fn opens_on_the_answer_which_has_the_only_totals() {
    let _lock = lock();
    let open = |scenario: &str, state: &str| {
        let folder = format!("{}/../testing/data/failures/two-nodes/{scenario}", env!("CARGO_MANIFEST_DIR"));
        let tapes = ["client", "server"].map(|side| format!("{folder}/{side}-node.tape"));
        let page =
            PageProcess::spawn(Command::new(env!("CARGO_BIN_EXE_mesh-tracer")).args(["page", "--tape"]).args(tapes));
        let mut tab = open_tab(&page, "");
        tab.until(&format!("document.getElementById('state').textContent.startsWith('{state}')"));
        (page, tab)
    };
    // The daemons of these tapes did not read DNS.
    let (_page, mut tab) = open("bound-to-localhost", "gap (dns-lookups)");
    tab.until(
        "document.querySelector('#view-why:not([hidden]) .summary')?.textContent === 'all pods: 10 requests failed'",
    );
    assert_eq!(tab.eval("/\\d/.test(document.getElementById('classes').textContent)"), false);
    save_screenshot(&mut tab, "opened-on-problems");
    // An edge of the graph has the number of the records that a click on it lists.
    tab.press("3");
    let records = tab.eval("document.querySelector('#view-graph tbody tr').lastChild.textContent");
    tab.eval("document.querySelector('#view-graph tbody button').click()");
    assert!(count_text(&mut tab).starts_with(&format!("{} record", records.as_str().unwrap())), "{records}");
    assert_eq!(tab.errors(), [""; 0]);

    let (_page, mut tab) = open("control", "connected");
    tab.until(
        "document.querySelector('.summary')?.textContent.startsWith('all pods: no problems in 2 application flows')",
    );
}

#[test]
#[ignore = "full: 20 s, in a real Chromium"]
fn shows_scrolls_and_filters_ten_thousand_flows() {
    let _lock = lock();
    let (daemon, page, mut tab) = open_many_flows();
    let rows = tab.eval("document.querySelectorAll('.row').length").as_u64().unwrap();
    assert!(rows < 80, "{rows} rows for 10,000 flows");
    save_screenshot(&mut tab, "flows-light");
    browse(&daemon, &mut tab);
    assert!(tab.eval("location.hash").as_str().unwrap().contains("class%3Arejected"), "{}", count_text(&mut tab));
    let other_requests: Vec<_> = tab.requested_urls().into_iter().filter(|url| !url.starts_with(&page.url)).collect();
    assert_eq!(other_requests, [""; 0], "the page sends requests only to its own server");
    assert_eq!(tab.errors(), [""; 0]);
}

#[test]
#[ignore = "full: 10 s, in a real Chromium"]
fn finds_a_rejected_flow_and_its_fix_with_the_keyboard() {
    let _lock = lock();
    let daemon = FakeDaemon::start(flow_lines(0, 400), explanation());
    let page = PageProcess::open_since_start(&daemon);
    let mut tab = open_tab(&page, "#view=flows");
    tab.until("document.getElementById('count').textContent.startsWith('400 records')");
    tab.press("/");
    tab.type_in("shop/cart-0 class:rejected reason:plaintext-to-strict");
    tab.press("Enter");
    tab.until("document.getElementById('count').textContent.includes('hidden by the filter')");
    tab.press("j");
    tab.press("j");
    tab.until("document.querySelector('.row[aria-selected=true]') !== null");
    assert!(tab.eval("document.getElementById('list').getAttribute('aria-activedescendant')").is_string());
    tab.press("Enter");
    tab.until("document.querySelector('#detail pre')?.textContent.includes('kind: Service')");
    let text = tab.eval("document.getElementById('detail').innerText").as_str().unwrap().to_owned();
    for words in ["plaintext-to-strict", "shop/cart-0", "headless-fallback any-host", "no filter chain matches"] {
        assert!(text.contains(words), "{words:?} in {text}");
    }
    assert_eq!(end_of_path(&mut tab), "destination-proxy");
    save_screenshot(&mut tab, "flow-light");
    // The URL contains the filter and the selected flow, so another browser that opens this URL must show both.
    let hash = tab.eval("location.hash").as_str().unwrap().to_owned();
    let mut other = open_tab(&page, &hash);
    other.prefer("dark");
    other.until("document.querySelector('#detail pre')?.textContent.includes('kind: Service')");
    let count = count_text(&mut tab);
    other.until(&format!("document.getElementById('count').textContent === '{count}'"));
    let background = |tab: &mut Tab| tab.eval("getComputedStyle(document.body).backgroundColor");
    assert_eq!((background(&mut tab), background(&mut other)), (json!("rgb(255, 255, 255)"), json!("rgb(20, 23, 26)")));
    save_screenshot(&mut other, "flow-dark");

    tab.press("Escape");
    tab.until("document.getElementById('detail').hidden");
    tab.press("2");
    tab.until("document.querySelector('.explanation pre')?.textContent.includes('kind: Service')");
    save_screenshot(&mut tab, "why-light");
    tab.press("?");
    tab.until("document.getElementById('help').open");
    save_screenshot(&mut tab, "help-light");
    tab.press("Escape");
    tab.eval("document.getElementById('help').close()");
    tab.press("1");
    tab.press("Escape");
    tab.until("document.getElementById('query').value === ''");
    tab.press("3");
    tab.until("document.querySelectorAll('#view-graph .node').length > 3");
    save_screenshot(&mut tab, "graph-light");
    other.press("Escape");
    other.press("Escape");
    other.press("3");
    other.until("document.querySelectorAll('#view-graph .node').length > 3");
    save_screenshot(&mut other, "graph-dark");
    other.press("1");
    other.until("document.querySelectorAll('.row').length > 3");
    save_screenshot(&mut other, "flows-dark");
    other.resize(600, 800);
    save_screenshot(&mut other, "flows-narrow");
    assert_eq!((tab.errors(), other.errors()), (Vec::new(), Vec::new()));
}

#[test]
#[ignore = "full: 5 s, in a real Chromium"]
fn shows_the_impact_of_a_pasted_manifest() {
    let _lock = lock();
    let page = PageProcess::open_tape("basic");
    let mut tab = open_tab(&page, "#view=flows");
    tab.until("document.querySelectorAll('.row').length > 0");
    tab.press("4");
    tab.eval("document.querySelector('#view-impact textarea').focus()");
    // In this field, digits are text. Elsewhere on the page, they change the view.
    tab.type_in("# 1\n");
    let manifest = json!(STRICT);
    tab.eval(&format!("document.querySelector('#view-impact textarea').value += {manifest}"));
    tab.eval("document.querySelector('#view-impact input').value = 'data'");
    tab.eval("document.querySelector('#view-impact form button').click()");
    tab.until("document.querySelectorAll('#view-impact .cause').length > 0");
    let text = tab.eval("document.getElementById('view-impact').innerText").as_str().unwrap().to_owned();
    for words in ["would break", "PeerAuthentication data/default created", "would be rejected", "plaintext-to-strict"]
    {
        assert!(text.contains(words), "{words:?} in {text}");
    }
    let edges = |tab: &mut Tab, class: &str| {
        tab.eval(&format!("document.querySelectorAll('#view-impact path.edge{class}').length")).as_u64().unwrap()
    };
    let (all, pale) = (edges(&mut tab, ""), edges(&mut tab, ".pale"));
    assert!(0 < pale && pale < all, "{pale} of {all} edges are pale");
    save_screenshot(&mut tab, "impact-light");
    assert_eq!(tab.errors(), [""; 0]);
}

/// Returns the component at which the displayed flow ended, such as `destination-proxy`. The page draws the flow's path
/// with a box for each component, and marks the box in which the flow ended.
fn end_of_path(tab: &mut Tab) -> String {
    let places = "[...document.querySelectorAll('svg.legs .refusing')].map((box) => box.dataset.at).join()";
    tab.eval(places).as_str().unwrap().to_owned()
}

#[test]
#[ignore = "full: 5 s, in a real Chromium"]
fn marks_the_component_where_a_flow_ended() {
    let _lock = lock();
    let rejected = flow_rejected_by_proxy();
    let symptom = json!({"code": "answer-not-http", "explanation": "It was not HTTP.", "remedy": "Check the port."});
    let places = ["source", "source-proxy", "network", "destination-proxy", "application", ""];
    let mut records: Vec<Value> = places.iter().map(|_| rejected.clone()).collect();
    for (number, (place, record)) in places.iter().zip(&mut records).enumerate() {
        record["id"] = json!(format!("n1-1-{number}"));
        record["ended_at"] = if place.is_empty() { Value::Null } else { json!(place) };
    }
    let mut with_symptom = rejected;
    with_symptom["id"] = json!("n1-1-9");
    (with_symptom["class"], with_symptom["ended_at"], with_symptom["symptom"]) =
        (json!("unmeshed"), json!("application"), symptom);
    records.push(with_symptom);
    let lines: Vec<String> = records.iter().map(Value::to_string).collect();
    let daemon = FakeDaemon::start(lines.join("\n") + "\n", explanation());
    let page = PageProcess::open_since_start(&daemon);
    for (number, place) in places.iter().enumerate() {
        let mut tab = open_tab(&page, &format!("#flow=n1-1-{number}"));
        tab.until("document.querySelector('#detail ol') !== null");
        // The drawing has no box for the network.
        let expected_box = if *place == "network" { "" } else { place };
        assert_eq!(end_of_path(&mut tab), expected_box);
        let labels = tab
            .eval("[...document.querySelectorAll('svg.legs .broken-text')].map((text) => text.firstChild.data).join()");
        assert_eq!(labels, if place.is_empty() { "" } else { "ends here" }, "{place}");
        save_screenshot(&mut tab, &format!("ends-{place}"));
        assert_eq!(tab.errors(), [""; 0]);
    }
    let mut tab = open_tab(&page, "#flow=n1-1-9");
    tab.until("document.querySelector('#detail ol') !== null");
    assert_eq!(end_of_path(&mut tab), "", "the end is marked only for rejected and undetermined flows");
    let text = tab.eval("document.getElementById('detail').innerText").as_str().unwrap().to_owned();
    assert!(text.contains("answer-not-http") && text.contains("It was not HTTP. Check the port."), "{text}");
    tab.press("Escape");
    tab.press("2");
    tab.until("document.querySelectorAll('.problems button').length === 7");
    tab.eval("document.querySelectorAll('.problems button')[6].click()");
    tab.until("document.querySelector('#view-why')?.innerText.includes('It was not HTTP.')");
}

#[test]
#[ignore = "full: 5 s, in a real Chromium"]
fn shows_losses_and_connects_again_after_the_stream_has_ended() {
    let _lock = lock();
    let daemon = FakeDaemon::start(flow_lines(0, 20), explanation());
    let page = PageProcess::open(&daemon);
    let mut tab = open_tab(&page, "#view=flows");
    tab.until("document.getElementById('state').textContent === 'live, n1'");
    let sender = daemon.clients.recv().unwrap();
    let lost =
        r#"{"version":"v1","time":"2026-11-24T05:00:00.000000000Z","node":"n1","lost":{"events":0,"records":7}}"#;
    sender.send(format!("{lost}\ngarbage\n")).unwrap();
    tab.until("document.getElementById('state').textContent.startsWith('gap (records-lost): 7 records were lost')");
    drop(sender);
    // The page connects again and receives the backlog a second time. It must still show each flow only once.
    let sender = daemon.clients.recv().unwrap();
    sender.send(flow_lines(20, 25)).unwrap();
    tab.until("document.getElementById('count').textContent.startsWith('25 records')");
}

#[test]
#[ignore = "full: 2 s, in a real Chromium"]
fn counts_the_first_failures_of_an_outage_but_no_other_stray_clients() {
    let _lock = lock();
    let lines = [
        visit(2, "shop.example", "stray-client"),
        visit(499, "other.example", "stray-client"),
        visit(500, "shop.example", "stray-client"),
        visit(501, "shop.example", "closed"),
        visit(502, "shop.example", "stray-client"),
    ];
    let (_daemon, page) = open_incident(&lines.map(|line| serde_json::from_str(&line).unwrap()), &Value::Null);
    let mut tab = open_tab(&page, "");
    tab.until("document.querySelector('.summary').textContent.startsWith('all pods: 2 of 5 flows rejected')");
    tab.until("document.querySelector('.omissions').textContent.includes('not counted: 3 failed calls of scanners')");
    tab.eval("document.getElementById('all').click()");
    tab.until("document.querySelector('.summary').textContent.startsWith('all pods: 5 of 5 flows rejected')");
    assert_eq!(tab.errors(), [""; 0]);
}

#[test]
#[ignore = "full: 5 s, in a real Chromium"]
fn lists_the_problems_of_a_deleted_namespace_only_on_request() {
    use crate::why::flow_records::{Flow, REJECTED, record};
    let _lock = lock();
    let gone = serde_json::from_str(&record(&Flow { client: "deleted/cart-0", ..REJECTED })).unwrap();
    let (_daemon, page) = open_incident(&[gone], &Value::Null);
    let mut tab = open_tab(&page, "#view=why");
    tab.until("document.querySelector('#view-why').textContent.includes('deleted namespaces (deleted)')");
    assert_eq!(tab.eval("document.querySelectorAll('.problems tbody tr').length"), 0);
    tab.eval("location.hash = 'namespace=deleted'");
    tab.until("document.querySelectorAll('.problems tbody tr').length === 1");
    assert_eq!(tab.errors(), [""; 0]);
}
