//! Tests `mesh-tracer observe` with journals, and with a socket that the test serves.

use std::fmt::Write as _;
use std::fs::{self, OpenOptions};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Output, Stdio};

/// Returns a record as the daemon writes it. Its time is `second` seconds after ten o'clock.
fn record(second: u32, class: &str, traffic: &str, port: u16) -> String {
    format!(
        r#"{{"version":"v1","time":"2026-11-23T10:00:{second:02}.000000000Z","node":"n1","id":"n1-1-{second}","reporter":"source","client":{{"ip":"10.244.0.5","port":57282,"namespace":"shop","pod":"web-0","workload":"web","workload_kind":"StatefulSet","mesh":"sidecar"}},"server":{{"ip":"10.244.1.7","port":{port},"namespace":"search","pod":"es-2","workload":"es","workload_kind":"StatefulSet","service":null,"mesh":"sidecar"}},"class":"{class}","reason":"plaintext-to-strict","cause":"port-undeclared","security":"none","basis":"observed","candidates":[],"scope":"first-request","handshake":"5f1c0a9b7e22d4c1","seen_from":"start","traffic":"{traffic}","legs_ambiguous":false,"revises":null,"outcome":"reset","connect_us":410,"bytes_sent":78,"bytes_received":0,"legs":[],"evidence":[],"drops":[],"explanation":"The port is declared by no Service.","remedy":"Declare the port.","events_lost":0}}"#
    )
}

/// Returns the line with which a daemon reports lost events and records. If both numbers are 0, the line is an end
/// mark. The daemon sends an end mark at the end of the backlog, and at the end of the whole stream.
fn lost(events: u64, records: u64) -> String {
    format!(
        r#"{{"version":"v1","time":"2026-11-23T10:00:00.000000000Z","node":"n1","lost":{{"events":{events},"records":{records}}}}}"#
    )
}

fn journal(lines: &[String]) -> tempfile::NamedTempFile {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    for line in lines {
        writeln!(file, "{line}").unwrap();
    }
    file
}

fn command(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
    command.arg("observe").args(args).env_remove("NO_COLOR").env_remove("RUST_LOG").stdin(Stdio::null());
    command
}

fn observe(journal: &Path, args: &[&str]) -> Output {
    let path = journal.to_str().unwrap();
    command(&[&["--journal", path], args].concat()).output().unwrap()
}

fn stdout(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).unwrap()
}

fn stderr(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).unwrap()
}

/// Returns the first line of stderr. The gaps follow it.
fn summary(output: &Output) -> String {
    stderr(output).lines().next().unwrap_or_default().to_owned()
}

#[test]
fn json_prints_the_records_unchanged() {
    let lines = [record(1, "rejected", "app", 9300), record(2, "unmeshed", "app", 80)];
    let file = journal(&lines);
    let output = observe(file.path(), &["-o", "json"]);
    assert_eq!(output.status.code(), Some(0));
    assert_eq!(stdout(&output), lines.join("\n") + "\n");
    assert_eq!(summary(&output), "2 shown, 0 lost");
}

#[test]
fn hides_probes_and_scrapes_by_default() {
    let file = journal(&[
        record(1, "rejected", "app", 9300),
        record(2, "unmeshed", "probe", 15021),
        record(3, "unmeshed", "scrape", 15090),
    ]);
    let output = observe(file.path(), &[]);
    assert_eq!(stdout(&output).lines().count(), 1);
    assert_eq!(
        summary(&output),
        "1 shown, 2 hidden (health checks, scrapes and the control plane; show them with --all), 0 lost"
    );
    let output = observe(file.path(), &["--all"]);
    assert_eq!(stdout(&output).lines().count(), 3);
    assert_eq!(summary(&output), "3 shown, 0 lost");
}

#[test]
fn shows_the_number_of_repeated_flows() {
    let repeated = r#""repeated":{"count":4000,"since":"2026-11-23T09:59:58.500000000Z","various":["port"]},"legs":[]"#;
    let many = |second| record(second, "rejected", "app", 9300).replace(r#""legs":[]"#, repeated);
    let file = journal(&[many(1), many(2), record(3, "rejected", "app", 9300)]);
    let output = observe(file.path(), &["--last", "2"]);
    assert!(stdout(&output).contains("(port-undeclared) x4000"), "{}", stdout(&output));
    assert_eq!(summary(&output), "2 shown for 4001 flows, 0 lost");
    let wide = stdout(&observe(file.path(), &["-o", "wide"]));
    assert!(wide.contains("  count  the last of 4000 similar flows since 2026-11-23T09:59:58.500000000Z"), "{wide}");
}

#[test]
fn selects_records_by_filters_number_and_time() {
    let file = journal(&[
        record(1, "rejected", "app", 9300),
        record(2, "unmeshed", "app", 80),
        record(3, "rejected", "app", 9300),
        record(4, "rejected", "app", 9200),
    ]);
    let times = |args: &[&str]| -> Vec<String> {
        let output = observe(file.path(), args);
        stdout(&output).lines().map(|line| line.split('.').next().unwrap_or_default().to_owned()).collect()
    };
    assert_eq!(times(&["--rejected", "--last", "2"]), ["10:00:03", "10:00:04"]);
    assert_eq!(times(&["--not", "--rejected"]), ["10:00:02"]);
    assert_eq!(times(&["--since", "2026-11-23T10:00:03Z"]), ["10:00:03", "10:00:04"]);
    assert_eq!(times(&["--until", "2026-11-23T10:00:01.5Z"]), ["10:00:01"]);
    assert_eq!(times(&["--port", "80", "--port", "9200"]), ["10:00:02", "10:00:04"]);
    assert_eq!(times(&["--last", "0"]), [""; 0]);
}

#[test]
fn a_repeated_problem_or_gap_counts_from_its_first_time() {
    let repeated = r#""repeated":{"count":9,"since":"2026-11-23T10:00:10Z","various":[]},"outcome""#;
    let problem = record(20, "rejected", "app", 9300).replace(r#""outcome""#, repeated);
    let gap = problem
        .replace(r#""class":"rejected""#, r#""class":"undetermined","failure":{"gap":"long-wait"}"#)
        .replace("first-request", "failure");
    for (line, text) in [(problem, "plaintext-to-strict"), (gap, "long-wait")] {
        let file = journal(&[record(1, "unmeshed", "app", 80).replace("plaintext-to-strict", "no-sidecars"), line]);
        for (until, is_shown) in [("2026-11-23T10:00:15Z", true), ("2026-11-23T10:00:05Z", false)] {
            let output = observe(file.path(), &["--until", until, "--fail-on", "rejected"]);
            let all = stdout(&output) + &String::from_utf8_lossy(&output.stderr);
            assert_eq!(all.contains(text), is_shown, "{until}: {all}");
        }
    }
}

#[test]
fn counts_invalid_lines_other_versions_and_losses() {
    let mut other_version = record(2, "rejected", "app", 9300);
    other_version = other_version.replace(r#""version":"v1""#, r#""version":"v9""#);
    let incomplete = record(3, "rejected", "app", 9300)[..80].to_owned();
    let file = journal(&[
        record(1, "rejected", "app", 9300),
        other_version,
        "garbage".to_owned(),
        incomplete,
        lost(7, 2),
        lost(1, 0),
        "\u{fffd}\u{0}".to_owned(),
    ]);
    let output = observe(file.path(), &[]);
    assert_eq!(output.status.code(), Some(0));
    assert_eq!(stdout(&output).lines().count(), 1);
    assert_eq!(
        stderr(&output).lines().map(|line| line.split("; ").next().unwrap()).collect::<Vec<_>>(),
        [
            "1 shown, 2 lost",
            "gap (events-lost): 8 kernel events were lost, so flows may be missing or undetermined",
            "gap (records-lost): 2 records were lost",
            "gap (lines-skipped): skipped 3 invalid lines and 1 line of another version",
        ]
    );
}

#[test]
fn reads_the_predecessor_of_a_journal_first() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("flows.jsonl");
    fs::write(&path, record(2, "rejected", "app", 9300)).unwrap();
    fs::write(dir.path().join("flows.jsonl.1"), record(1, "rejected", "app", 9300) + "\n").unwrap();
    let output = observe(&path, &["-o", "json"]);
    let both = [record(1, "rejected", "app", 9300), record(2, "rejected", "app", 9300)];
    assert_eq!(stdout(&output), both.join("\n") + "\n", "a last line without a newline is printed too");
}

#[test]
fn wide_shows_where_a_flow_ended_and_its_symptom() {
    let symptom = r#""symptom":{"code":"answer-not-http","explanation":"It was not HTTP.","remedy":"Check the port."}"#;
    let record_with = |class: &str, fields: &str| {
        record(1, class, "app", 9300).replace(r#""scope""#, &format!(r#"{fields},"scope""#))
    };
    let show = |line: String, args: &[&str]| stdout(&observe(journal(&[line]).path(), args));

    let rejected = record_with("rejected", r#""ended_at":"destination-proxy""#);
    let text = show(rejected, &["-o", "wide"]);
    assert!(text.contains("  how    reset, ends at the destination's proxy, observed"), "{text}");
    let old_record = show(record(1, "rejected", "app", 9300), &["-o", "wide"]);
    assert!(old_record.contains("  how    reset, observed"), "older records have no `ended_at`: {old_record}");

    let with_symptom = record_with("unmeshed", &format!(r#""ended_at":"application",{symptom}"#));
    let text = show(with_symptom.clone(), &["-o", "wide"]);
    assert!(text.contains("  how    reset, observed"), "only rejected and undetermined flows have `ends at`: {text}");
    assert!(text.ends_with("  issue  It was not HTTP.\n  to do  Check the port.\n\n"), "{text}");
    let text = show(with_symptom, &[]);
    assert!(text.contains("plaintext-to-strict (port-undeclared), answer-not-http none"), "{text}");
}

#[test]
fn wide_begins_with_the_verdict_and_ends_with_the_remedy() {
    let file = journal(&[record(1, "rejected", "app", 9300)]);
    let text = stdout(&observe(file.path(), &["-o", "wide"]));
    assert!(
        text.starts_with("shop/web-0 -> search/es-2:9300  REJECTED plaintext-to-strict (port-undeclared)\n"),
        "{text}"
    );
    assert!(text.trim_end().ends_with("to do  Declare the port."), "{text}");
}

#[test]
fn exits_with_2_if_the_journal_does_not_exist() {
    let output = observe(Path::new("/nowhere/flows.jsonl"), &[]);
    assert_eq!(output.status.code(), Some(2));
    assert!(summary(&output).contains("/nowhere/flows.jsonl"), "{}", summary(&output));
    assert_eq!(stderr(&output).lines().count(), 1);
}

#[test]
fn uses_colours_only_in_a_terminal_or_on_request() {
    let file = journal(&[record(1, "rejected", "app", 9300)]);
    let has_colours = |args: &[&str], no_color: &str| {
        let path = file.path().to_str().unwrap();
        let output = command(&[&["--journal", path], args].concat()).env("NO_COLOR", no_color).output().unwrap();
        stdout(&output).contains('\u{1b}')
    };
    assert!(!has_colours(&[], ""), "a pipe is no terminal");
    assert!(has_colours(&["--color", "always"], ""));
    assert!(has_colours(&["--color", "always"], "1"), "the flag has priority over NO_COLOR");
    assert!(!has_colours(&["--color", "never"], ""));
}

#[test]
fn exits_without_a_message_if_the_pipe_is_closed() {
    let lines: Vec<String> = (0..5000).map(|port| record(1, "rejected", "app", port)).collect();
    let file = journal(&lines);
    let mut child = spawn(&["--journal", file.path().to_str().unwrap()]);
    let mut first = String::new();
    BufReader::new(child.stdout.take().unwrap()).read_line(&mut first).unwrap();
    assert!(first.contains("REJECTED"));
    let output = child.wait_with_output().unwrap();
    assert_eq!((output.status.code(), summary(&output).as_str()), (Some(0), ""));
}

fn spawn(args: &[&str]) -> Child {
    command(args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

fn next_line(lines: &mut impl Iterator<Item = std::io::Result<String>>) -> String {
    lines.next().unwrap().unwrap()
}

fn interrupt(child: &Child) {
    let pid = rustix::process::Pid::from_child(child);
    rustix::process::kill_process(pid, rustix::process::Signal::INT).unwrap();
}

#[test]
fn follows_a_journal_across_its_rotation() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("flows.jsonl");
    let append = |line: &str| {
        let mut file = OpenOptions::new().create(true).append(true).open(&path).unwrap();
        file.write_all(line.as_bytes()).unwrap();
    };
    append(&(record(1, "rejected", "app", 9300) + "\n"));
    let mut child = spawn(&["-f", "-o", "json", "--journal", path.to_str().unwrap()]);
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert_eq!(next_line(&mut lines), record(1, "rejected", "app", 9300));
    let second = record(2, "rejected", "app", 9300) + "\n";
    append(&second[..100]);
    append(&second[100..]);
    assert_eq!(next_line(&mut lines), second.trim_end(), "a line is printed only when it is complete");
    append(&(record(3, "rejected", "app", 9300) + "\n"));
    fs::rename(&path, dir.path().join("flows.jsonl.1")).unwrap();
    append(&(record(4, "rejected", "app", 9300) + "\n"));
    assert_eq!(next_line(&mut lines), record(3, "rejected", "app", 9300));
    assert_eq!(next_line(&mut lines), record(4, "rejected", "app", 9300));
    // Rotate the journal twice in a row. `observe` must still print every record.
    for number in 5..8 {
        append(&(record(number, "rejected", "app", 9300) + "\n"));
        if number < 7 {
            fs::rename(&path, dir.path().join("flows.jsonl.1")).unwrap();
        }
    }
    for number in 5..8 {
        assert_eq!(next_line(&mut lines), record(number, "rejected", "app", 9300));
    }
    interrupt(&child);
    let output = child.wait_with_output().unwrap();
    assert_eq!((output.status.code(), summary(&output).as_str()), (Some(0), "7 shown, 0 lost"));
}

/// Sends these lines to one client that connects to `path`. Returns the client's request.
fn serve(path: &Path, lines: &[String]) -> std::thread::JoinHandle<String> {
    let listener = UnixListener::bind(path).unwrap();
    let answer = lines.iter().fold(String::new(), |mut text, line| {
        writeln!(text, "{line}").unwrap();
        text
    });
    std::thread::spawn(move || {
        let (stream, _) = listener.accept().unwrap();
        let mut request = String::new();
        BufReader::new(&stream).read_line(&mut request).unwrap();
        (&stream).write_all(answer.as_bytes()).unwrap();
        request
    })
}

#[test]
fn requests_what_the_flags_need_and_detects_a_missing_end_mark() {
    let dir = tempfile::tempdir().unwrap();
    let one = record(1, "rejected", "app", 9300);
    let two = record(2, "rejected", "app", 9300);
    // Each row has the flags, the expected request, the daemon's answer, the exit status and the summary. The exit
    // status is 3 if the stream has no end mark (`lost(0, 0)`). If `observe` requests both the backlog and new records
    // (`follow`), the first mark ends only the backlog. Such a stream needs a second mark at its end.
    let table = [
        (
            &[][..],
            r#"{"observe":{"backlog":"all","follow":false,"status":true}}"#,
            vec![one.clone(), lost(0, 0)],
            0,
            "1 shown, 0 lost",
        ),
        (
            &["-f"],
            r#"{"observe":{"backlog":"none","follow":true,"status":true}}"#,
            vec![two.clone(), lost(0, 3), lost(0, 0)],
            0,
            "1 shown, 3 lost",
        ),
        (
            &["-f", "--last", "1"],
            r#"{"observe":{"backlog":"all","follow":true,"status":true}}"#,
            vec![one.clone(), one.clone(), lost(0, 0), two.clone(), two.clone(), lost(0, 0)],
            0,
            "3 shown, 0 lost",
        ),
        (
            &["-f", "--since", "2026-11-23T10:00:02Z"],
            r#"{"observe":{"backlog":"all","follow":true,"status":true,"since":"2026-11-23T10:00:02Z"}}"#,
            vec![one.clone(), two.clone(), lost(0, 0)],
            3,
            "1 shown, 0 lost",
        ),
        (&[], r#"{"observe":{"backlog":"all","follow":false,"status":true}}"#, vec![one.clone()], 3, "1 shown, 0 lost"),
    ];
    for (number, (args, request, answer, status, expected_summary)) in table.into_iter().enumerate() {
        let path = dir.path().join(format!("{number}.sock"));
        let server = serve(&path, &answer);
        let output = command(&[&["--socket", path.to_str().unwrap()], args].concat()).output().unwrap();
        assert_eq!(server.join().unwrap().trim_end(), request, "{args:?}");
        assert_eq!(output.status.code(), Some(status), "{args:?}: {}", summary(&output));
        assert_eq!(summary(&output), expected_summary, "{args:?}");
    }
}

#[test]
fn shows_the_refusal_of_the_daemon() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("flows.sock");
    let server = serve(&path, &[r#"{"error":"1024 readers are connected already; try again later"}"#.to_owned()]);
    let output = command(&["--socket", path.to_str().unwrap()]).output().unwrap();
    server.join().unwrap();
    assert_eq!(output.status.code(), Some(3));
    assert!(summary(&output).contains("try again later"), "{}", summary(&output));
}

#[test]
fn shows_new_records_at_once_and_the_summary_after_an_interrupt() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("flows.sock");
    let listener = UnixListener::bind(&path).unwrap();
    let mut child = spawn(&["-f", "--socket", path.to_str().unwrap()]);
    let (mut stream, _) = listener.accept().unwrap();
    BufReader::new(&stream).read_line(&mut String::new()).unwrap();
    let stdout: ChildStdout = child.stdout.take().unwrap();
    let mut lines = BufReader::new(stdout).lines();
    for second in 1..4 {
        // Each record must be visible before the next one is sent, which shows that `observe` does not keep its output
        // in a buffer.
        writeln!(stream, "{}", record(second, "rejected", "app", 9300)).unwrap();
        assert!(next_line(&mut lines).starts_with(&format!("10:00:0{second}")));
    }
    interrupt(&child);
    let output = child.wait_with_output().unwrap();
    assert_eq!((output.status.code(), summary(&output).as_str()), (Some(0), "3 shown, 0 lost"));
}
