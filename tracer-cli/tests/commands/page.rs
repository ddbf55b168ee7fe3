//! Tests `mesh-tracer page`. This file tests the HTTP server, `answers` its route `why`, and `browser` tests the page in a real browser.

mod answers;
mod browser;
mod chromium;
mod fake_daemon;
mod incident;
mod recordings;
mod visit;

use crate::why::flow_records::{Flow, REJECTED, ROUTED, lost, record};
use crate::why::quiet::{open_flow, visit};
use fake_daemon::{END_MARK, FIX_COMMAND, FakeDaemon, PageProcess, STRICT, page_command};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{TrySendError, sync_channel};
use std::time::Duration;

/// Sends a request. `head` is the request line and the headers. Returns the whole response.
fn send_request(address: SocketAddr, head: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    write!(stream, "{head}\r\nconnection: close\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

/// Asks the page to evaluate the impact of a manifest. Objects without a namespace go into the namespace `data`.
/// Returns the head and the body of the response.
fn evaluate(page: &PageProcess, manifest: &str) -> (String, Value) {
    let length = manifest.len();
    let mut stream = TcpStream::connect(page.address).unwrap();
    write!(
        stream,
        "POST {}impact/data HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{manifest}",
        page.secret()
    )
    .unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (head.to_owned(), serde_json::from_str(body).unwrap())
}

fn get(page: &PageProcess, path: &str) -> String {
    send_request(page.address, &format!("GET {path} HTTP/1.1\r\nhost: {}", page.address))
}

#[test]
fn requires_the_secret_and_a_loopback_host() {
    let daemon = FakeDaemon::start(String::new(), "{}".to_owned());
    let page = PageProcess::open(&daemon);
    let secret = page.secret().to_owned();
    assert!(page.address.ip().is_loopback());
    assert!(get(&page, &secret).starts_with("HTTP/1.1 200"));
    let wrong_secret = format!("/{}/", "0".repeat(32));
    for path in ["/", "/flows", "/status", "/why", "/page.css", &wrong_secret, &format!("{wrong_secret}status")] {
        let response = get(&page, path);
        assert!(response.starts_with("HTTP/1.1 403") && !response.contains(&secret), "{path}: {response}");
    }
    let other_host = send_request(page.address, &format!("GET {secret}status HTTP/1.1\r\nhost: rebound.example"));
    assert!(other_host.starts_with("HTTP/1.1 421"), "{other_host}");
    let post = send_request(page.address, &format!("POST {secret}status HTTP/1.1\r\nhost: localhost"));
    assert!(post.starts_with("HTTP/1.1 405"), "{post}");
}

#[test]
fn every_response_forbids_requests_to_other_servers() {
    let daemon = FakeDaemon::start(String::new(), r#"{"error":"flow n1-1-1 is not remembered"}"#.to_owned());
    let page = PageProcess::open(&daemon);
    let index = get(&page, page.secret());
    let linked = index
        .split('"')
        .filter(|name| Path::new(name).extension().is_some_and(|e| e == "js" || e == "css" || e == "svg"));
    let mut names: Vec<&str> = linked.collect();
    assert_eq!(names.len(), 3, "{index}");
    names.extend([
        "answer.js",
        "classes.js",
        "detail.js",
        "explanation.js",
        "filter.js",
        "flows.js",
        "graph.js",
        "impact.js",
        "list.js",
        "timeline.js",
        "why.js",
        "",
    ]);
    for name in names {
        let response = get(&page, &format!("{}{name}", page.secret()));
        assert!(response.starts_with("HTTP/1.1 200"), "{name}: {response}");
        assert!(
            response.contains("content-security-policy: default-src 'none'; script-src 'self'"),
            "{name}: {response}"
        );
        assert!(response.contains("referrer-policy: no-referrer"), "{name}");
        let other_servers = ["http://", "https://", "//cdn"]
            .iter()
            .filter(|url| response.replace("http://www.w3.org/2000/svg", "").contains(**url));
        assert_eq!(other_servers.count(), 0, "{name} contains the address of another server");
    }
    let status = get(&page, &format!("{}status", page.secret()));
    assert!(status.contains(r#""node":"n1""#), "{status}");
    let explain = get(&page, &format!("{}explain/n1-1-1", page.secret()));
    assert!(explain.starts_with("HTTP/1.1 502") && explain.contains("not remembered"), "{explain}");
    for invalid in ["explain/", "explain/../status", "explain/a%20b", "main.js/", "../"] {
        let response = get(&page, &format!("{}{invalid}", page.secret()));
        assert!(response.starts_with("HTTP/1.1 404"), "{invalid}: {response}");
    }
}

#[test]
fn returns_a_fix_for_each_group_of_flows() {
    let daemon = FakeDaemon::start(String::new(), String::new());
    let page = PageProcess::open(&daemon);
    let response = get(&page, &format!("{}fixes/n1-1-1+n1-1-2,n1-1-3", page.secret()));
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    assert!(head.starts_with("HTTP/1.1 200"), "{response}");
    let reports: Vec<Value> = body.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    let commands: Vec<_> = reports.iter().map(|report| &report["commands"]).collect();
    assert_eq!(commands, [&json!([FIX_COMMAND]), &json!([FIX_COMMAND])], "{response}");
}

#[test]
fn finds_patches_with_the_facts_of_a_tape() {
    let tape = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/data/released/7e8ff8f2/format-4.tape");
    let page = PageProcess::spawn(Command::new(env!("CARGO_BIN_EXE_mesh-tracer")).args(["page", "--tape"]).arg(tape));
    for route in ["fixes", "explain"] {
        let response = get(&page, &format!("{}{route}/node-1-1a2bb734011-13", page.secret()));
        assert!(response.starts_with("HTTP/1.1 200") && response.contains(r#""commands":["kubectl "#), "{response}");
    }
}

#[test]
fn evaluates_a_manifest_with_the_connections_of_a_tape() {
    let page = PageProcess::open_tape("basic");
    let (head, answer) = evaluate(&page, STRICT);
    assert!(head.starts_with("HTTP/1.1 200"), "{head}: {answer}");
    assert_eq!(answer["change"][0]["object"], "PeerAuthentication data/default", "{answer}");
    let broken = answer["effects"]["breaks"].as_u64().unwrap();
    assert!(broken > 0 && answer["summary"].as_str().unwrap().starts_with(&format!("{broken} of ")), "{answer}");
    let edges = answer["namespaces"].as_array().unwrap();
    let rejected = edges.iter().filter(|edge| edge["effect"] == "breaks");
    assert_eq!(rejected.map(|edge| edge["connections"].as_u64().unwrap()).sum::<u64>(), broken, "{answer}");
    let (head, answer) = evaluate(&page, "kind: Service\nmetadata: [\n");
    assert!(head.starts_with("HTTP/1.1 400"), "{head}");
    assert!(answer["error"].as_str().unwrap().contains("line "), "{answer}");
}

#[test]
fn streams_the_daemons_lines_and_an_error_when_the_daemon_stops() {
    let daemon = FakeDaemon::start("one\ntwo\n".to_owned(), String::new());
    let page = PageProcess::open(&daemon);
    let mut stream = TcpStream::connect(page.address).unwrap();
    write!(stream, "GET {}flows HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n", page.secret()).unwrap();
    let sender = daemon.clients.recv().unwrap();
    sender.send(format!("three\n{END_MARK}\n")).unwrap();
    drop(sender);
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let lines: Vec<&str> = response.lines().filter(|line| !line.trim().is_empty()).collect();
    let position = |text: &str| lines.iter().position(|line| *line == text).unwrap();
    assert!(position("one") < position("two") && position("two") < position("three"), "{response}");
    assert!(response.contains(r#"{"error":"the daemon has stopped"}"#), "{response}");
}

/// After the last line of the journal, the stream stays open. If the stream ended, the browser would connect again.
#[test]
fn shows_a_journal_without_a_daemon() {
    let dir = tempfile::tempdir().unwrap();
    let journal = dir.path().join("flows.jsonl");
    std::fs::write(&journal, "one\ntwo\n").unwrap();
    let page =
        PageProcess::spawn(Command::new(env!("CARGO_BIN_EXE_mesh-tracer")).args(["page", "--journal"]).arg(&journal));
    let mut stream = TcpStream::connect(page.address).unwrap();
    write!(stream, "GET {}flows HTTP/1.1\r\nhost: localhost\r\n\r\n", page.secret()).unwrap();
    let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
    for line in ["one", "two"] {
        assert!(lines.any(|received| received == line));
    }
    std::fs::OpenOptions::new().append(true).open(&journal).unwrap().write_all(b"three\n").unwrap();
    assert!(lines.any(|received| received == "three"), "the page follows the journal");
    let status = get(&page, &format!("{}status", page.secret()));
    assert!(status.starts_with("HTTP/1.1 200") && status.ends_with("\r\n\r\n"), "{status}");
    let explain = get(&page, &format!("{}explain/n1-1-1", page.secret()));
    assert!(
        explain.starts_with("HTTP/1.1 502") && explain.contains("cannot explain a flow from a recording"),
        "{explain}"
    );
}

fn read_conclusion(page: &PageProcess) -> Value {
    let mut stream = TcpStream::connect(page.address).unwrap();
    write!(stream, "GET {}feed HTTP/1.1\r\nhost: localhost\r\n\r\n", page.secret()).unwrap();
    let line = BufReader::new(stream).lines().map(Result::unwrap).find(|line| line.starts_with("{\"concluded\""));
    let concluded = serde_json::from_str::<Value>(&line.unwrap()).unwrap()["concluded"].clone();
    json!([concluded["conclusion"], concluded["all_clear"], concluded["gaps"][0]["code"]])
}

#[test]
fn concludes_from_the_reports_of_both_nodes() {
    let folder = tempfile::tempdir().unwrap();
    let program = || Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
    let tapes = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/data/failures/two-nodes/control");
    for side in ["client", "server", "empty"] {
        let replay = || program().arg("replay").arg(tapes.join(format!("{side}-node.tape"))).output().unwrap().stdout;
        std::fs::write(folder.path().join(side), if side == "empty" { Vec::new() } else { replay() }).unwrap();
        std::fs::write(folder.path().join(format!("{side}.failures")), "").unwrap();
    }
    let conclude = |files: &[&str]| {
        read_conclusion(&PageProcess::spawn(program().current_dir(&folder).args(["page", "--journal"]).args(files)))
    };
    assert_eq!(conclude(&["server", "client"]), json!(["clear", "No problems", null]));
    assert_eq!(conclude(&["client"]), json!(["incomplete", null, "node"]));
    assert_eq!(conclude(&["server", "client", "empty"]), json!(["incomplete", null, "no-evidence"]));
}

/// The gap `window` advises these flags.
#[test]
fn shows_and_judges_only_the_asked_time() {
    let folder = tempfile::tempdir().unwrap();
    let line = |second| record(&Flow { second, id: second, ..if second == 40 { REJECTED } else { ROUTED } }) + "\n";
    std::fs::write(folder.path().join("flows"), (0..60).map(line).collect::<String>()).unwrap();
    std::fs::write(folder.path().join("flows.failures"), "").unwrap();
    let open = |time: &str| {
        let mut program = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
        PageProcess::spawn(program.current_dir(&folder).args(["page", "--journal", "flows"]).args(time.split(' ')))
    };
    assert_eq!(read_conclusion(&open("--until 2026-11-23T10:00:50Z"))[0], "problems");
    assert_eq!(read_conclusion(&open("--until 2026-11-23T10:00:30Z")), json!(["clear", "No problems", null]));
    assert_eq!(read_conclusion(&open("--since 2026-11-23T11:00:00Z")), json!(["incomplete", null, "never-seen"]));
    let page = open("--since 2026-11-23T10:00:57Z");
    let mut stream = TcpStream::connect(page.address).unwrap();
    write!(stream, "GET {}flows HTTP/1.1\r\nhost: localhost\r\n\r\n", page.secret()).unwrap();
    let first = BufReader::new(stream).lines().map(Result::unwrap).find(|line| line.starts_with('{')).unwrap();
    assert_eq!(first, line(57).trim_end());
}

#[test]
fn concludes_from_the_records_and_reassures_only_without_a_gap() {
    let conclude = |backlog: String| {
        let daemon = FakeDaemon::start(backlog, String::new());
        read_conclusion(&PageProcess::open(&daemon))
    };
    let [good, bad] = [ROUTED, REJECTED].map(|flow| record(&flow) + "\n");
    assert_eq!(conclude(good.clone()), json!(["clear", "No problems", null]));
    assert_eq!(conclude(bad)[0], "problems");
    for (line, conclusion) in [
        (open_flow(&json!({"seen_from": "middle", "bytes_received": 9})), "clear"),
        (open_flow(&json!({"bytes_received": 9})), "incomplete"),
        (open_flow(&json!({})), "incomplete"),
        (open_flow(&json!({"outcome": "reset"})), "problems"),
        (visit(1, "shop.example", "stray-client"), "clear"),
        (visit(1, "shop.example", "closed"), "problems"),
    ] {
        assert_eq!(conclude(format!("{line}\n"))[0], conclusion, "{line}");
    }
    let handshake = "0000000100000002";
    for (own, other) in [("source", "destination"), ("destination", "source")] {
        let open = open_flow(&json!({"id": "n1-1-2", "reporter": own, "handshake": handshake}));
        let mut peer: Value = serde_json::from_str(&good).unwrap();
        (peer["reporter"], peer["handshake"]) = (json!(other), json!(handshake));
        assert_eq!(conclude(format!("{open}\n")), json!(["incomplete", null, "open-outcome"]), "{own}");
        assert_eq!(conclude(format!("{open}\n{peer}\n"))[0], "clear", "{own}");
        assert_eq!(conclude(format!("{peer}\n{open}\n"))[0], "clear", "{own}");
    }
    assert_eq!(conclude(String::new()), json!(["incomplete", null, "never-seen"]));
    assert_eq!(conclude(good.clone() + &lost(1, 2, 0) + "\n"), json!(["incomplete", null, "events-lost"]));
    assert_eq!(conclude(good + "{\"concluded\":{}}\n"), json!(["incomplete", null, "lines-skipped"]));
}

#[test]
fn lets_the_node_of_the_client_judge_a_pooled_connection() {
    let conclude = |daemon: FakeDaemon| read_conclusion(&PageProcess::open(&daemon))[0].clone();
    let [pooled, own] = ["destination", "source"]
        .map(|side| open_flow(&json!({"id": "n1-1-2", "reporter": side, "seen_from": "middle", "bytes_sent": 0})));
    let [call, other] = [ROUTED, Flow { server: "shop/stock-0", ..ROUTED }].map(|flow| record(&flow));
    let probe = call.replace(r#""traffic":"app""#, r#""traffic":"probe""#);
    for (first, second, conclusion) in [
        (&pooled, &call, "clear"),
        (&call, &pooled, "clear"),
        (&pooled, &other, "incomplete"),
        (&pooled, &probe, "incomplete"),
        (&own, &call, "incomplete"),
    ] {
        let lines = format!("{first}\n{second}\n");
        assert_eq!(conclude(FakeDaemon::start(lines.clone(), String::new())), conclusion, "{lines}");
    }
    let lossy = pooled.replace(r#""events_lost":0"#, r#""events_lost":1"#);
    for (line, conclusion) in [(pooled, "clear"), (lossy, "incomplete"), (own, "incomplete")] {
        assert_eq!(conclude(FakeDaemon::start_alone(format!("{line}\n"))), conclusion, "{line}");
    }
}

#[test]
fn leaves_out_the_clients_of_a_deleted_namespace() {
    let conclude = |backlog: String, args: &[&str]| {
        let daemon = FakeDaemon::start(backlog, String::new());
        read_conclusion(&PageProcess::spawn(&mut page_command(&daemon.socket(), args)))[0].clone()
    };
    let gone = record(&Flow { client: "deleted/cart-0", ..REJECTED }) + "\n";
    let living = record(&Flow { id: 2, server: "deleted/web-0", ..REJECTED }) + "\n";
    assert_eq!(conclude(gone.clone(), &[]), "clear");
    assert_eq!(conclude(gone.clone(), &["--until", "2026-11-24T04:30:00Z"]), "problems");
    assert_eq!(conclude(gone + &living, &[]), "problems");
}

#[test]
fn stops_reading_from_the_daemon_if_the_browser_stops_reading() {
    let daemon = FakeDaemon::start(String::new(), String::new());
    let page = PageProcess::open(&daemon);
    let mut stream = TcpStream::connect(page.address).unwrap();
    write!(stream, "GET {}flows HTTP/1.1\r\nhost: localhost\r\n\r\n", page.secret()).unwrap();
    let sender = daemon.clients.recv().unwrap();
    let before = page.resident_kb();
    // The test acts as a browser that never reads. When all buffers between the daemon and this browser are full, the
    // daemon must be unable to send more lines.
    let line = format!("{}\n", "x".repeat(1 << 20));
    let mut sent = 0;
    let is_blocked = loop {
        match sender.try_send(line.clone()) {
            Ok(()) => sent += 1,
            Err(TrySendError::Full(_)) => {
                // The fake daemon's queue is full, but the page's server may only be slow. If the queue is still full
                // after a wait, the server has stopped reading.
                let (_never, wait) = sync_channel::<()>(0);
                let _ = wait.recv_timeout(Duration::from_millis(500));
                if matches!(sender.try_send(line.clone()), Err(TrySendError::Full(_))) {
                    break true;
                }
                sent += 1;
            }
            Err(TrySendError::Disconnected(_)) => break false,
        }
        assert!(sent < 1000, "the page's server must stop reading from the daemon if the browser stops reading");
    };
    assert!(is_blocked, "the page must keep its connection to the daemon");
    let grown = page.resident_kb().saturating_sub(before);
    assert!(grown < 32 << 10, "{grown} kB");
}

/// Every process of the machine can open connections to the page, even without knowing the secret in the page's URL.
#[test]
fn connections_without_the_secret_do_not_block_the_page() {
    let daemon = FakeDaemon::start("one\n".to_owned(), String::new());
    let page = PageProcess::open(&daemon);
    let mut stream = TcpStream::connect(page.address).unwrap();
    write!(stream, "GET {}flows HTTP/1.1\r\nhost: localhost\r\n\r\n", page.secret()).unwrap();
    let sender = daemon.clients.recv().unwrap();
    let others: Vec<TcpStream> = (0..500).map(|_| TcpStream::connect(page.address).unwrap()).collect();
    assert!(get(&page, page.secret()).starts_with("HTTP/1.1 200"));
    sender.send("two\n".to_owned()).unwrap();
    assert!(BufReader::new(stream).lines().any(|line| line.unwrap() == "two"));
    drop(others);
}

#[test]
fn fails_at_once_if_the_page_cannot_be_served() {
    let status_and_error =
        |output: std::process::Output| (output.status.code(), String::from_utf8(output.stderr).unwrap());
    let (status, error) = status_and_error(page_command(Path::new("/nowhere/flows.sock"), &[]).output().unwrap());
    assert!(status == Some(3) && error.contains("mesh-tracer run"), "{error}");
    let daemon = FakeDaemon::start(String::new(), String::new());
    let (status, error) =
        status_and_error(page_command(&daemon.socket(), &["--listen", "0.0.0.0:0"]).output().unwrap());
    assert!(status == Some(2) && error.contains("0.0.0.0:0 is not a loopback address"), "{error}");
    let page = PageProcess::open(&daemon);
    let (status, error) =
        status_and_error(page_command(&daemon.socket(), &["--listen", &page.address.to_string()]).output().unwrap());
    assert!(status == Some(3) && error.contains("is in use"), "{error}");
}
