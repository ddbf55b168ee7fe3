//! The daemon as a process on this kernel: its answers, its reaction to new facts, and its shutdown. Needs root.

#![expect(clippy::unwrap_used, reason = "in a test an unwrap is an assertion with a line number")]

mod capabilities;
mod counts;
mod degraded;
#[path = "../../../../tracer-daemon/tests/sink/http_server.rs"]
mod http_server;
mod outages;
mod pods;
mod secrets;
mod shipped;

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Command, Stdio};
use std::time::Duration;

use flate2::read::GzDecoder;

use pods::TestPods;
use tracer_harness::processes::{Daemon, Deviation, poll};
use tracer_lab::refusal::{BpfCommand, BpfRefusal};

fn lines_with_port(text: &str, port: u16) -> Vec<&str> {
    text.lines().filter(|line| line.contains(&format!("\"port\":{port},"))).collect()
}

/// Checks that the daemon explains the flow of this record, and refuses an unknown id.
fn check_explain(daemon: &Daemon, record: &str) {
    let id = record.split(r#""id":""#).nth(1).unwrap().split('"').next().unwrap();
    let explain = |id: &str| daemon.client(&["explain", id]).output().unwrap();
    let answer = explain(id);
    let text = String::from_utf8(answer.stdout).unwrap();
    assert_eq!(answer.status.code(), Some(0), "{}", String::from_utf8_lossy(&answer.stderr));
    assert!(text.starts_with("UNMESHED  not-in-mesh  observed, security none\nshop/caller"), "{text}");
    assert!(text.contains("  1. source ") && text.contains("  seen  first-bytes on the app leg"), "{text}");
    let other = explain("n1-0-1");
    assert_eq!(other.status.code(), Some(3));
    assert!(
        String::from_utf8_lossy(&other.stderr).contains("is not a flow that this daemon on n1 reported"),
        "{other:?}"
    );
}

fn check_versions(daemon: &Daemon) {
    let answer = daemon.client(&["version"]).output().unwrap();
    let own = env!("CARGO_PKG_VERSION");
    let expected = format!("client  {own}\ndaemon  {own} on n1\nfacts   Istio 1.30.3, revision default\n");
    assert_eq!((answer.status.code(), String::from_utf8(answer.stdout).unwrap()), (Some(0), expected));
}

/// Waits until every emitted event is accounted for: `emitted = decoded + malformed + lost` for each kind. Returns the
/// number of lost events.
fn wait_for_complete_counts(daemon: &Daemon) -> u64 {
    let lost_events = || {
        let counts = event_counts(daemon);
        let is_complete =
            counts.iter().all(|[emitted, decoded, malformed, lost]| *emitted == decoded + malformed + lost);
        is_complete.then(|| counts.iter().map(|[_, _, _, lost]| lost).sum())
    };
    poll(lost_events).unwrap_or_else(|| panic!("never accounted for: {:?}", event_counts(daemon)))
}

/// Returns the numbers of emitted, decoded, malformed and lost events of each kind.
fn event_counts(daemon: &Daemon) -> Vec<[u64; 4]> {
    let status = daemon.status().unwrap();
    let kinds = status["events"].as_array().unwrap();
    let counts = |kind: &serde_json::Value| {
        ["emitted", "decoded", "malformed", "lost"].map(|stage| kind[stage].as_u64().unwrap())
    };
    kinds.iter().map(counts).collect()
}

/// Returns the records that `observe` shows.
fn observe_all(daemon: &Daemon) -> String {
    String::from_utf8(daemon.client(&["observe", "--all", "-o", "json"]).output().unwrap().stdout).unwrap()
}

#[test]
fn reports_a_connection_in_stream_metrics_and_journal() {
    let (pods, daemon) = TestPods::with_daemon(&[]);
    assert!(daemon.get("/livez").unwrap().starts_with("HTTP/1.1 200"));
    assert!(daemon.get("/readyz").unwrap().starts_with("HTTP/1.1 200"));
    let mut follower = daemon.client(&["observe", "--all", "-f", "-o", "json"]);
    let mut follower = follower.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(follower.stdout.take().unwrap()).lines();
    // `observe` needs a moment to connect, and misses all records until then. So the pods make calls until `observe`
    // prints a record.
    let (sender, seen) = std::sync::mpsc::sync_channel(1024);
    let reading =
        std::thread::spawn(move || while lines.next().is_some_and(|line| sender.send(line.unwrap()).is_ok()) {});
    let mut ports = Vec::new();
    let line = loop {
        ports.push(pods.call());
        if let Ok(line) = seen.recv_timeout(Duration::from_millis(500)) {
            break line;
        }
    };
    assert!(ports.iter().any(|port| line.contains(&format!("\"port\":{port},"))), "{line}");
    for expected in [
        r#""pod":"caller""#,
        r#""pod":"callee""#,
        r#""class":"unmeshed""#,
        r#""reason":"not-in-mesh""#,
        r#""node":"n1""#,
    ] {
        assert!(line.contains(expected), "{expected} in {line}");
    }
    check_explain(&daemon, &line);
    check_versions(&daemon);
    let metrics = daemon.get("/metrics").unwrap();
    for expected in [
        r#"meshtracer_probe_attached{probe="inet_sock_set_state"} 1"#,
        r#"meshtracer_facts_objects{kind="Pod"} 2"#,
        r#"source_workload="caller""#,
        r#"meshtracer_events_total{stage="lost",kind="connect"} 0"#,
    ] {
        assert!(metrics.contains(expected), "{expected} in {metrics}");
    }

    daemon.stop().unwrap();
    let log = daemon.log();
    assert!(log.contains("stopped: "), "{log}");
    let journal = daemon.journal().unwrap();
    for port in ports {
        assert_eq!(lines_with_port(&journal, port).len(), 1, "each call has exactly one record: {journal}");
    }
    assert!(!daemon.path("flows.sock").exists());
    reading.join().unwrap();
    let follower = follower.wait_with_output().unwrap();
    assert_eq!(follower.status.code(), Some(0), "the stream ended with its end mark: {follower:?}");
    assert!(String::from_utf8(follower.stderr).unwrap().contains(" 0 lost"));
}

/// A daemon must export its last flows before it stops, because the next daemon will not export them.
#[test]
fn the_last_flows_are_exported_before_the_end() {
    let (sender, requests) = std::sync::mpsc::sync_channel(1024);
    let collector = http_server::serve(None, move |request| {
        sender.send(request).unwrap();
        Some(http_server::response("200 OK", "", b""))
    });
    let (pods, daemon) =
        TestPods::with_daemon(&["--otlp-endpoint", &format!("http://{collector}"), "--otlp-full", "all"]);
    let callee = format!("\"server\":{{\"ip\":\"{}\"", pods.ip(2));
    pods.calls(20);
    daemon.stop().unwrap();
    let mut exported = Vec::new();
    for request in requests.try_iter() {
        assert!(request.head.starts_with("post /v1/logs "), "{}", request.head);
        GzDecoder::new(&request.body[..]).read_to_end(&mut exported).unwrap();
    }
    let exported = String::from_utf8_lossy(&exported);
    assert_eq!(exported.matches(&callee).count(), 20, "{exported}");
}

#[test]
fn a_tape_replays_to_the_journal_byte_for_byte() {
    let (pods, daemon) = TestPods::with_daemon(&["--tape", "tape"]);
    let callee = format!("\"server\":{{\"ip\":\"{}\"", pods.ip(2));
    pods.calls(50);
    pods.call();
    daemon.stop().unwrap();
    let journal = daemon.journal().unwrap();
    assert_eq!(journal.lines().filter(|line| line.contains(&callee)).count(), 51, "{journal}");
    let mut replay = Command::new(tracer_tests::mesh_tracer());
    let replayed = replay.args(["replay", "tape"]).current_dir(&daemon.folder).output().unwrap();
    assert_eq!(replayed.status.code(), Some(0), "{replayed:?}");
    assert_eq!(String::from_utf8(replayed.stdout).unwrap(), journal);
}

#[test]
fn a_killed_daemon_leaves_a_tape_with_its_records() {
    let (pods, daemon) = TestPods::with_daemon(&["--tape", "tape"]);
    let port = pods.call();
    let tape = daemon.path("tape");
    let replay = || Command::new(tracer_tests::mesh_tracer()).arg("replay").arg(&tape).output().unwrap();
    let has_record =
        |output: &std::process::Output| !lines_with_port(&String::from_utf8_lossy(&output.stdout), port).is_empty();
    poll(|| has_record(&replay()).then_some(())).expect("the record reaches the tape while the daemon still runs");
    daemon.kill().unwrap();
    let replayed = replay();
    assert!(has_record(&replayed), "{replayed:?}");
    assert_eq!(replayed.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&replayed.stderr).contains("the tape ends early, in line"), "{replayed:?}");
}

#[test]
fn writes_flows_from_just_before_the_shutdown() {
    let (pods, daemon) = TestPods::with_daemon(&["--verdict-deadline", "4s"]);
    let port = pods.call();
    daemon.stop().unwrap();
    let journal = daemon.journal().unwrap();
    assert_eq!(lines_with_port(&journal, port).len(), 1, "{journal}");
}

#[test]
fn reloads_facts_and_ignores_a_broken_file() {
    let (pods, daemon) = TestPods::with_daemon(&[]);
    // A rename keeps the daemon from reading half of the file.
    let write = |text: &str| {
        fs::write(daemon.path("new"), text).unwrap();
        fs::rename(daemon.path("new"), daemon.path(Daemon::FACTS)).unwrap();
    };
    let facts = &pods.facts;
    write(&format!("{facts}---\nkind: Pod\nmetadata: {{name: [\n"));
    let line = daemon.wait_for_log("stay in use").unwrap();
    assert!(line.contains(Daemon::FACTS) && line.contains("document 5"), "{line}");
    assert!(daemon.get("/metrics").unwrap().contains(r#"meshtracer_facts_objects{kind="Pod"} 2"#));
    write(&format!("{facts}---\n{}", pods.pod("third", 3)));
    daemon.wait_for_log("facts changed").unwrap();
    daemon.stop().unwrap();
}

#[test]
fn logs_a_full_disk_once_and_goes_on() {
    let pods = TestPods::new();
    let daemon =
        pods.daemon().deviate(Deviation::Flag("--journal=/dev/full"), "every write must fail").start().unwrap();
    pods.call();
    let line = daemon.wait_for_log("No space left").unwrap();
    assert!(line.contains("/dev/full") && line.contains("--journal"), "{line}");
    pods.call();
    assert!(daemon.get("/livez").unwrap().starts_with("HTTP/1.1 200"));
    daemon.stop().unwrap();
    let log = daemon.log();
    assert_eq!(log.matches("No space left").count(), 1, "the full disk was logged again: {log}");
    assert!(log.contains("2 not written"), "{log}");
}

#[test]
fn refuses_to_start_on_the_socket_of_another_daemon() {
    let (_pods, daemon) = TestPods::with_daemon(&[]);
    let output = Command::new(tracer_tests::mesh_tracer())
        .args(["run", "--facts", Daemon::FACTS, "--socket", "flows.sock", "--listen", "127.0.0.1:0", "--log", "error"])
        .current_dir(&daemon.folder)
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(3));
    assert!(String::from_utf8(output.stderr).unwrap().contains("already running"));
    assert!(daemon.get("/livez").unwrap().starts_with("HTTP/1.1 200"), "the first daemon still runs");
    assert!(daemon.path("flows.sock").exists());
}

/// With two DaemonSets, each node has two daemons. Both report all flows, and stopping one daemon does not affect the
/// other.
#[test]
fn two_daemons_on_one_node_do_not_disturb_each_other() {
    let (pods, first) = TestPods::with_daemon(&[]);
    let second = pods.daemon().start().unwrap();
    pods.calls(20);
    let stop = |daemon: Daemon| {
        daemon.stop().unwrap();
        let journal = daemon.journal().unwrap();
        let handshakes = journal.lines().filter(|line| line.contains(r#""pod":"callee""#)).map(|line| {
            let record: serde_json::Value = serde_json::from_str(line).unwrap();
            record["handshake"].as_str().unwrap().to_owned()
        });
        handshakes.collect::<BTreeSet<_>>()
    };
    let second_handshakes = stop(second);
    assert_eq!(second_handshakes.len(), 20);
    pods.calls(20);
    let first_handshakes = stop(first);
    assert!(first_handshakes.is_superset(&second_handshakes), "both daemons report the same handshakes");
    assert_eq!(first_handshakes.len(), 40, "the probes of the first daemon are still attached");
}

#[test]
fn stops_when_the_reader_of_a_journal_on_stdout_leaves() {
    let pods = TestPods::new();
    let mut daemon = pods.daemon().deviate(Deviation::Flag("--journal=-"), "stdout is the subject").start().unwrap();
    drop(daemon.stdout.take());
    pods.call();
    daemon.wait_for_log("stopped: ").unwrap();
    assert_eq!(daemon.wait().unwrap().code(), Some(0));
}

#[test]
fn status_shows_hooks_facts_and_memory() {
    let (_pods, daemon) = TestPods::with_daemon(&[]);
    let output = daemon.client(&["status"]).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    for expected in ["on n1", "ready    yes", "inet_sock_set_state (required)", "Pod: 2", "lost 0", "anonymous"] {
        assert!(text.contains(expected), "{expected} in {text}");
    }
    let all_on = !text.contains("hook     off");
    assert_eq!(output.status.code(), Some(i32::from(!all_on)), "{text}");
    let json = daemon.status().unwrap();
    assert_eq!(json["version"], "v1");
    assert!(json["memory"]["rss_anon_bytes"].as_u64().unwrap() < 30_000_000, "{json}");
}

#[test]
fn runs_without_a_refused_hook_and_names_what_is_missing() {
    const COST: &str = "dropped packets, and why a connect gets no answer";
    let refusal = BpfRefusal { command: BpfCommand::LoadProgram("kfree_skb"), errno: libc::EPERM };
    let ((pods, daemon), check) = refusal.during(|| {
        let mut check = Command::new(tracer_tests::mesh_tracer());
        (TestPods::with_daemon(&[]), check.arg("check").output().unwrap())
    });
    let status = daemon.client(&["status"]).output().unwrap();
    for (output, hook) in [(&check, "hook kfree_skb"), (&status, "off kfree_skb (optional)")] {
        let text = String::from_utf8_lossy(&output.stdout);
        let line = text.lines().find(|line| line.contains(hook)).unwrap_or_else(|| panic!("no {hook}: {text}"));
        assert!(line.contains("EPERM (Operation not permitted)") && line.contains(COST), "{line}");
        assert_eq!(output.status.code(), Some(1), "{text}");
    }
    let metrics = daemon.get("/metrics").unwrap();
    assert!(metrics.contains(r#"meshtracer_probe_attached{probe="kfree_skb"} 0"#), "{metrics}");
    assert!(metrics.contains(&format!(r#"meshtracer_probe_off{{probe="kfree_skb",without="{COST}"}} 1"#)), "{metrics}");
    let port = pods.call();
    daemon.stop().unwrap();
    let journal = daemon.journal().unwrap();
    assert_eq!(lines_with_port(&journal, port).len(), 1, "{journal}");
}

/// A careless parser of the kernel's BTF would allocate tens of megabytes and never free them (trap 9 in
/// `docs/kernel.md`).
#[test]
fn trap_09_uses_little_memory_at_the_start_and_later() {
    let (_pods, daemon) = TestPods::with_daemon(&[]);
    let status = fs::read_to_string(format!("/proc/{}/status", daemon.pid())).unwrap();
    let megabytes = |key: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(key)).unwrap();
        line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() / 1024
    };
    // VmHWM is the peak of the memory use. It includes the mapped debug build of the program, which is 80 MB.
    assert!(megabytes("VmHWM:") - megabytes("RssFile:") < 18, "{status}");
    assert!(megabytes("RssAnon:") < 10, "{status}");
}

/// The ring buffer holds the events of about 3,000 connections. The test opens 9,000 connections while the daemon is
/// paused, so the ring buffer overflows.
#[test]
fn counts_and_reports_the_events_lost_during_a_pause() {
    let (pods, daemon) = TestPods::with_daemon(&[]);
    // A budget limits new connections, but not the first bytes of those that are described.
    let mut sockets = pods.open_many_silent(1500);
    daemon.signal("STOP").unwrap();
    for socket in &mut sockets {
        socket.write_all(&[0; 2048]).unwrap();
    }
    daemon.signal("CONT").unwrap();
    let line = daemon.wait_for_log("kernel events; some").unwrap();
    // Wait until the daemon has emptied the ring buffer.
    let lost = wait_for_complete_counts(&daemon);
    assert!(lost > 1000, "more than 1000 events must be lost, not {lost}: {line}");
    let (port, ..) = pods.open();
    daemon.stop().unwrap();
    let journal = daemon.journal().unwrap();
    assert_eq!(lines_with_port(&journal, port).len(), 1, "flows after the pause are reported");
    let reported: u64 = journal
        .lines()
        .filter_map(|line| {
            let line: serde_json::Value = serde_json::from_str(line).unwrap();
            line["lost"]["events"].as_u64()
        })
        .sum();
    assert_eq!(reported, lost, "the journal has the number of lost events");
}

/// The daemon waits for the first bytes of a flow only until a deadline (`--verdict-deadline`). The test pauses the
/// daemon to simulate an overloaded machine. The client sends its first bytes before the deadline, but the daemon reads
/// their event only after the deadline. The verdict must still use this event.
#[test]
fn a_deadline_does_not_overtake_earlier_events() {
    const DEADLINE: Duration = Duration::from_secs(2);
    let (pods, daemon) = TestPods::with_daemon(&[]);
    // Use several rounds, because a faulty daemon could pass a single round by luck.
    for round in 0..4 {
        let (port, mut client, mut server) = pods.open_silent();
        wait_for_complete_counts(&daemon);
        daemon.signal("STOP").unwrap();
        client.write_all(b"ping").unwrap();
        server.read_exact(&mut [0; 4]).unwrap();
        server.set_read_timeout(Some(DEADLINE)).unwrap();
        assert!(server.read(&mut [0]).is_err(), "the read must last until the deadline has passed");
        daemon.signal("CONT").unwrap();
        let record = poll(|| {
            let journal = daemon.journal().unwrap();
            lines_with_port(&journal, port).first().filter(|_| journal.ends_with('\n')).map(ToString::to_string)
        });
        let record = record.expect("a record");
        assert!(record.contains("first-bytes"), "round {round}: {record}");
    }
}

#[test]
fn finds_open_connections_after_the_previous_daemon_was_killed() {
    let (pods, daemon) = TestPods::with_daemon(&[]);
    let (port, client, server) = pods.open();
    daemon.kill().unwrap();
    let shipped = pods.daemon().start().unwrap();
    let on_host = pods.daemon().deviate(Deviation::HostPid, "there it lists the sockets at its start").start().unwrap();
    drop((client, server));
    check_older_connection(&on_host, port);
    check_older_connection(&shipped, port);
}

fn check_older_connection(daemon: &Daemon, port: u16) {
    assert_eq!(wait_for_complete_counts(daemon), 0);
    daemon.stop().unwrap();
    let journal = daemon.journal().unwrap();
    let [record] = lines_with_port(&journal, port)[..] else { panic!("not one record: {journal}") };
    for expected in [r#""seen_from":"middle""#, r#""pod":"caller""#, r#""pod":"callee""#] {
        assert!(record.contains(expected), "{expected} in {record}");
    }
}

#[test]
fn has_the_records_of_the_previous_daemon() {
    let (pods, daemon) = TestPods::with_daemon(&[]);
    let port = pods.call();
    daemon.stop().unwrap();
    assert_eq!(lines_with_port(&daemon.journal().unwrap(), port).len(), 1);
    let shown = observe_all(&pods.daemon().folder(&daemon.folder).start().unwrap());
    assert_eq!(lines_with_port(&shown, port).len(), 1, "{shown}");
}

/// Starts a daemon whose journal is a full pipe, so that it cannot write its last records.
fn start_stuck(pods: &TestPods) -> (Daemon, fs::File) {
    let dir = tempfile::tempdir().unwrap();
    let pipe = dir.path().join("pipe");
    let mode = rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR;
    rustix::fs::mknodat(rustix::fs::CWD, &pipe, rustix::fs::FileType::Fifo, mode, 0).unwrap();
    let mut reader = fs::OpenOptions::new().read(true).write(true).open(&pipe).unwrap();
    let journal = format!("--journal={}", pipe.display());
    let daemon = pods.daemon().deviate(Deviation::Flag(&journal), "a write must block").start().unwrap();
    rustix::fs::fcntl_setfl(&reader, rustix::fs::OFlags::NONBLOCK).unwrap();
    // Fill the pipe. Only this descriptor is non-blocking. The daemon's descriptor still blocks.
    while reader.write(&[b'\n'; 4096]).is_ok() {}
    while reader.write(b"\n").is_ok() {}
    pods.call();
    (daemon, reader)
}

#[test]
fn writes_all_records_after_a_shutdown_without_cpu() {
    let pods = TestPods::new();
    let (daemon, reader) = start_stuck(&pods);
    daemon.signal("TERM").unwrap();
    daemon.wait_for_log("shutting down").unwrap();
    daemon.signal("STOP").unwrap();
    #[expect(clippy::disallowed_methods, reason = "the daemon must miss more time than a stuck shutdown may take")]
    std::thread::sleep(Duration::from_secs(5));
    daemon.signal("CONT").unwrap();
    let mut journal = Vec::new();
    let mut read = || (&reader).read_to_end(&mut journal).expect_err("the pipe stays open");
    read();
    assert!(daemon.wait().unwrap().success() && !daemon.log().contains("unwritten records are lost"));
    read();
    assert!(String::from_utf8(journal).unwrap().contains("callee"));
}

#[test]
fn stops_despite_a_stuck_journal_after_a_second_signal_or_a_timeout() {
    let pods = TestPods::new();
    let (daemon, reader) = start_stuck(&pods);
    daemon.signal("TERM").unwrap();
    daemon.wait_for_log("shutting down").unwrap();
    daemon.signal("TERM").unwrap();
    daemon.wait_for_log("stopped immediately by a second signal").unwrap();
    assert_eq!(daemon.wait().unwrap().code(), Some(0));
    assert!(!daemon.path("flows.sock").exists());
    drop(reader);

    let (daemon, reader) = start_stuck(&pods);
    daemon.signal("TERM").unwrap();
    daemon.wait_for_log("stopped after 4 s").unwrap();
    assert_eq!(daemon.wait().unwrap().code(), Some(0));
    drop(reader);
}
