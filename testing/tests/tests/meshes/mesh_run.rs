//! Runs a mesh of `tracer-lab` with a daemon, and makes the calls in the `calls.jsonl` of the mesh. The daemon records
//! its inputs on a tape. In a real cluster, the two pods of a call are often on different nodes. To simulate this, the
//! tests also replay the tape as if only one pod ran on the node.

use crate::score::client_address;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::BufReader;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{self, TryRecvError};
use std::time::Duration;
use tracer_api::{Line, Record};
use tracer_cli::command::replay::replay;
use tracer_engine::socket::KernelEvent;
use tracer_harness::processes::{Daemon, DaemonBuilder, Deviation, FactsSource, poll};
use tracer_istio::net::NetNs;
use tracer_lab::{Call, CallOrigin, CallResult, Mesh, MeshOptions, Platform, PodName};
use tracer_recording::replay::{JoinedReplay, Replay};
use tracer_recording::tape::{TapeHeader, TapeInput, TapeReader};

/// The time between the starts of two usual calls.
pub(crate) const CALL_INTERVAL: Duration = Duration::from_millis(60);

/// The most calls of a dense series that are open at once. Without a limit, the calls pile up in the proxies of a busy
/// machine until their clients give up.
const MAX_OVERLAP: usize = 40;

/// The calls of one run, with the daemon's tape and journal.
pub(crate) struct MeshRun {
    pub(crate) calls: Vec<TestedCall>,
    pub(crate) pods: Vec<PodNetns>,
    pub(crate) tape: PathBuf,
    journal: Vec<Record>,
}

/// A call, and its result as the client application saw it.
pub(crate) struct TestedCall {
    pub(crate) call: Call,
    pub(crate) result: CallResult,
}

pub(crate) struct PodNetns {
    pub(crate) name: PodName,
    /// Whether the pod has `hostNetwork`, so that `netns` is the node's namespace.
    is_node: bool,
    pub(crate) netns: NetNs,
}

impl MeshRun {
    /// Makes every call of the mesh that belongs to no scenario.
    pub(crate) fn with_all_calls(name: &str) -> Self {
        Self::with(name, name, &MeshOptions::default(), CALL_INTERVAL, usual_calls)
    }

    /// Makes the calls of one scenario of the mesh, one every `interval`.
    pub(crate) fn with_scenario(name: &str, scenario: &str, interval: Duration) -> Self {
        let folder = format!("{name}-{scenario}");
        let run = Self::with(name, &folder, &MeshOptions::default(), interval, |mesh| mesh.calls_of_scenario(scenario));
        assert!(!run.calls.is_empty(), "the mesh {name} has no scenario {scenario}");
        run
    }

    /// Makes every call of the mesh, while the daemon runs with `--first-bytes off`.
    pub(crate) fn without_first_bytes(name: &str) -> Self {
        let folder = format!("{name}-without-first-bytes");
        Self::on(name, &folder, Platform::Plain, |builder| start_daemon(builder.args(&["--first-bytes", "off"])))
    }

    /// Makes every usual call of the mesh on a platform. `start` starts the daemon.
    pub(crate) fn on(
        name: &str,
        folder: &str,
        platform: Platform,
        start: impl FnOnce(DaemonBuilder<'_>) -> Daemon,
    ) -> Self {
        let options = MeshOptions { platform, ..MeshOptions::default() };
        Self::trace_calls(name, folder, start, &options, CALL_INTERVAL, usual_calls)
    }

    /// Starts the mesh `name`, and makes the calls that `choose` returns, one every `interval`. The tape and the
    /// journal stay in `folder` until the next run.
    pub(crate) fn with(
        name: &str,
        folder: &str,
        options: &MeshOptions,
        interval: Duration,
        choose: impl Fn(&Mesh) -> Vec<Call>,
    ) -> Self {
        Self::trace_calls(name, folder, start_daemon, options, interval, choose)
    }

    /// Makes the calls while a daemon traces them. `start` starts the daemon.
    fn trace_calls(
        name: &str,
        folder: &str,
        start: impl FnOnce(DaemonBuilder<'_>) -> Daemon,
        options: &MeshOptions,
        interval: Duration,
        choose: impl Fn(&Mesh) -> Vec<Call>,
    ) -> Self {
        let mesh = start_mesh(name, options);
        let daemon = start(build_unfolded(folder, &mesh, &mesh.facts()));
        let calls = choose(&mesh);
        let results = pace_calls(&mesh, &calls, interval);
        Self::finish(&mesh, &daemon, calls, results)
    }

    /// Makes the calls that `choose` returns `rounds` times. A round begins when the daemon has judged all rounds but the
    /// last, so neither the proxies nor the daemon fall behind on a busy machine.
    pub(crate) fn in_rounds(name: &str, folder: &str, rounds: usize, choose: impl Fn(&Mesh) -> Vec<Call>) -> Self {
        let mesh = start_mesh(name, &MeshOptions::default());
        let daemon = start_daemon(build_unfolded(folder, &mesh, &mesh.facts()));
        let (round, mut calls, mut results) = (choose(&mesh), Vec::new(), Vec::new());
        for _ in 0..rounds {
            results.extend(mesh.call_all(&round, Duration::ZERO).unwrap_or_else(|error| panic!("{error:#}")));
            let has_caught_up = || daemon.journal().is_ok_and(|journal| journal.lines().count() >= calls.len());
            assert!(poll(|| has_caught_up().then_some(())).is_some(), "fewer than {} records", calls.len());
            calls.extend_from_slice(&round);
        }
        Self::finish(&mesh, &daemon, calls, results)
    }

    fn finish(mesh: &Mesh, daemon: &Daemon, calls: Vec<Call>, results: Vec<CallResult>) -> Self {
        wait_until_closed(mesh, &results);
        let calls = calls.into_iter().zip(results).map(|(call, result)| TestedCall { call, result }).collect();
        let pods = mesh.pods().iter().map(|pod| PodNetns {
            name: pod.name().clone(),
            is_node: pod.has_host_network(),
            netns: NetNs(u32::try_from(pod.netns_inode()).expect("inode numbers of namespaces are 32 bits wide")),
        });
        let pods = pods.collect();
        let (tape, journal) = stop_and_read(daemon);
        Self { calls, pods, tape, journal }
    }

    /// Starts and stops the daemon repeatedly. During each start, the lab makes a call every `INTERVAL`.
    pub(crate) fn with_restarts(name: &str, calls: &[&str], times: usize) -> Self {
        const INTERVAL: Duration = Duration::from_millis(4);
        let mesh = start_mesh(name, &MeshOptions::default());
        let calls: Vec<Call> = calls.iter().map(|id| crate::find_call(mesh.calls(), id)).collect();
        let round: Vec<Call> = calls.into_iter().cycle().take(2 * MAX_OVERLAP).collect();
        let (mut calls, mut journal) = (Vec::new(), Vec::new());
        let mut tape = PathBuf::new();
        for time in 0..times {
            // The calls go on until `keep_calling` is dropped. If `start_daemon` panics, unwinding drops
            // `keep_calling`, so the calls still stop.
            let (keep_calling, stop) = mpsc::sync_channel::<()>(0);
            let (mesh, round) = (&mesh, &round);
            let call_until_stopped = move || {
                let mut called = Vec::new();
                while stop.try_recv() == Err(TryRecvError::Empty) {
                    let results = pace_calls(mesh, round, INTERVAL);
                    called.extend(round.iter().cloned().zip(results).map(|(call, result)| TestedCall { call, result }));
                }
                called
            };
            let (called, written) = std::thread::scope(|threads| {
                let calling = threads.spawn(call_until_stopped);
                let facts = mesh.facts();
                let mut builder = build_unfolded(&format!("start-{name}-{time}"), mesh, &facts);
                if time % 2 == 0 {
                    builder = builder.deviate(Deviation::HostPid, "there it lists the open sockets at its start");
                }
                let daemon = start_daemon(builder);
                drop(keep_calling);
                let called = calling.join().expect("every call was made");
                daemon.stop().expect("a clean stop");
                tape = daemon.path("tape");
                (called, daemon.journal().expect("a journal is text"))
            });
            calls.extend(called);
            journal.extend(parse_journal(&written));
        }
        Self { calls, pods: Vec::new(), tape, journal }
    }

    /// Returns the records of a run from `with_restarts`, the oldest first.
    pub(crate) fn records(&self) -> &[Record] {
        &self.journal
    }

    /// Makes one call while the daemon has stale facts. `edit` turns the YAML of the real facts into the stale facts.
    /// Returns the call's record, and the line of /metrics that begins with `metric`.
    pub(crate) fn with_stale_facts(
        name: &str,
        call: &str,
        edit: impl Fn(&str) -> String,
        metric: &str,
    ) -> (Record, String) {
        let mesh = start_mesh(name, &MeshOptions::default());
        let facts = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("stale-{name}.yaml"));
        let current = fs::read_to_string(mesh.facts()).expect("facts are text");
        let stale = edit(&current);
        assert_ne!(stale, current, "`edit` changed nothing");
        fs::write(&facts, stale).expect("facts can be written");
        let daemon = start_daemon(build_daemon(&format!("stale-{name}"), &mesh, &facts));
        let call = crate::find_call(mesh.calls(), call);
        let result = mesh.call(&call).unwrap_or_else(|error| panic!("{error:#}"));
        let counted = wait_for_metric(&daemon, metric);
        daemon.stop().expect("a clean stop");
        let written = daemon.journal().expect("a journal is text");
        let tested = TestedCall { call, result };
        let record = parse_journal(&written).into_iter().rev().find(|record| tested.has_record(record));
        (record.unwrap_or_else(|| panic!("no record of {:?}", tested.result)), counted)
    }

    /// Makes the calls, and then runs the closure `inspect` while the daemon is still running.
    pub(crate) fn inspect<T>(name: &str, title: &str, calls: &[&str], inspect: impl FnOnce(&Daemon) -> T) -> T {
        let mesh = start_mesh(name, &MeshOptions::default());
        let daemon = start_daemon(build_daemon(title, &mesh, &mesh.facts()));
        for call in calls {
            mesh.call(&crate::find_call(mesh.calls(), call)).unwrap_or_else(|error| panic!("{error:#}"));
        }
        let result = inspect(&daemon);
        daemon.stop().expect("a clean stop");
        result
    }

    pub(crate) fn record_of(&self, tested: &TestedCall) -> Option<&Record> {
        self.journal.iter().find(|record| tested.has_record(record))
    }

    /// Returns records that belong to none of the calls.
    pub(crate) fn unexpected_records(&self) -> Vec<&Record> {
        let apps = self.journal.iter().filter(|record| record.traffic == "app");
        apps.filter(|record| !self.calls.iter().any(|tested| tested.has_record(record))).collect()
    }

    /// Returns the `handshake` of the call's record. This value identifies the connection between the pods, and is the
    /// same in the records of both nodes.
    pub(crate) fn handshake_of(&self, tested: &TestedCall) -> Option<&str> {
        self.record_of(tested)?.handshake.as_deref()
    }

    /// Replaces the mesh's tape in `testing/data/tapes` with the tape of this run, if `MESH_TRACER_KEEP_TAPES` is set.
    pub(crate) fn keep_tape(&self, mesh: &str) {
        if !is_keeping_tapes() {
            return;
        }
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../data/tapes").join(mesh);
        fs::create_dir_all(&folder).expect("../data/tapes can be written");
        let compressed = File::open(&self.tape).expect("a tape");
        let lines = zstd::decode_all(compressed).expect("a whole frame");
        fs::write(folder.join("input.jsonl"), lines).expect("../data/tapes can be written");
        fs::write(folder.join("expected.jsonl"), replay_tape(&self.tape)).expect("../data/tapes can be written");
    }
}

/// Makes the calls at once, as a dense series, or in turn, depending on the interval.
fn pace_calls(mesh: &Mesh, calls: &[Call], interval: Duration) -> Vec<CallResult> {
    let results = if interval.is_zero() {
        mesh.prioritize(calls).and_then(|()| mesh.call_all(calls, interval))
    } else if interval < CALL_INTERVAL {
        let batches = calls.chunks(MAX_OVERLAP).map(|batch| mesh.call_all(batch, interval));
        batches.collect::<Result<Vec<_>, _>>().map(|results| results.concat())
    } else {
        mesh.call_in_turn(calls, interval)
    };
    results.unwrap_or_else(|error| panic!("{error:#}"))
}

/// Waits until no client socket in a pod is in the state LAST_ACK, so that the tape gets the close of such a socket.
///
/// The kernel sometimes drops a FIN that arrives while the server's socket closes. The client's socket then stays in
/// LAST_ACK until it has sent the FIN again, about 200 ms after the call has returned.
pub(crate) fn wait_until_closed(mesh: &Mesh, results: &[CallResult]) {
    let clients: BTreeSet<String> = results.iter().filter_map(|result| Some(result.local?.to_string())).collect();
    for pod in mesh.pods() {
        let is_closed = || {
            let mut ss = Command::new("ss");
            let listed = ss.args(["-N", pod.netns_name(), "-Htn", "state", "last-ack"]).output().expect("ss runs");
            assert!(listed.status.success(), "ss failed: {}", String::from_utf8_lossy(&listed.stderr));
            // The columns are two queue lengths, the local address and the remote address.
            let listed = String::from_utf8_lossy(&listed.stdout);
            !listed.lines().filter_map(|line| line.split_whitespace().nth(2)).any(|local| clients.contains(local))
        };
        assert!(poll(|| is_closed().then_some(())).is_some(), "a client in {} stays in LAST_ACK", pod.name());
    }
}

fn usual_calls(mesh: &Mesh) -> Vec<Call> {
    // A node's cgroup gets the programs on packets at its first connection (`docs/kernel.md#hooks`), whose security
    // the node alone therefore may not know. So an extra call is that first one.
    let mut first = mesh.calls().iter().find(|call| matches!(call.from, CallOrigin::Node(_))).cloned();
    if let Some(call) = &mut first {
        (call.id, call.truth.security) = (format!("{}-first", call.id), None);
    }
    first.into_iter().chain(mesh.calls().iter().cloned()).collect()
}

/// Returns whether the record shows that the application refused a call that had come through a tunnel.
pub(crate) fn is_refused_in_tunnel(record: &Record) -> bool {
    record.evidence.iter().any(|seen| seen.says == "the application refused the destination's ztunnel")
}

/// Returns whether the record counts a request that ended without a status, and has only the candidates of its flow.
pub(crate) fn is_cut_request(record: &Record) -> bool {
    let has_status = record.failure.as_ref().is_some_and(|failure| failure.status.is_some());
    record.scope == "failure" && record.reason.is_none() && !has_status
}

impl TestedCall {
    /// Returns whether the client runs in the network namespace of this pod. A client on the node, such as the kubelet,
    /// shares the node's network namespace with every pod that has `hostNetwork`.
    pub(crate) fn is_from(&self, pod: &PodNetns) -> bool {
        match &self.call.from {
            CallOrigin::Pod(name) => *name == pod.name,
            CallOrigin::Node(_) => pod.is_node,
        }
    }

    /// Returns whether the record belongs to this call.
    pub(crate) fn has_record(&self, record: &Record) -> bool {
        let destination = SocketAddr::new(record.server.ip, record.server.port);
        self.result.local == Some(client_address(record)) && self.call.request.to == destination
    }
}

/// Returns whether the tapes of this run replace those in `testing/data/tapes`.
#[expect(clippy::disallowed_methods, reason = "a switch of this test, not of the product")]
fn is_keeping_tapes() -> bool {
    std::env::var_os("MESH_TRACER_KEEP_TAPES").is_some()
}

/// Starts a mesh that can run beside others. Only a tape that is kept needs the addresses in the mesh's files.
pub(crate) fn start_mesh(name: &str, options: &MeshOptions) -> Mesh {
    let up = if is_keeping_tapes() { Mesh::up } else { Mesh::up_in_own_range };
    up(name, options).unwrap_or_else(|error| panic!("{error:#}"))
}

/// Prepares a daemon that records a tape. Its files stay in a folder with this title until the next run.
pub(crate) fn build_daemon<'a>(title: &str, mesh: &'a Mesh, facts: &'a Path) -> DaemonBuilder<'a> {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("mesh-{title}"));
    if folder.exists() {
        fs::remove_dir_all(&folder).expect("the folder of the last run can be removed");
    }
    let builder = DaemonBuilder::new(tracer_tests::mesh_tracer(), FactsSource::File(facts));
    builder.folder(&folder).node_cgroup(mesh.cgroup()).args(&["--tape", "tape"])
}

/// Prepares a daemon like `build_daemon`, whose journal has a record of each call.
pub(crate) fn build_unfolded<'a>(title: &str, mesh: &'a Mesh, facts: &'a Path) -> DaemonBuilder<'a> {
    build_daemon(title, mesh, facts).deviate(Deviation::Flag("--journal-fold=off"), "the test grades each call")
}

pub(crate) fn start_daemon(builder: DaemonBuilder<'_>) -> Daemon {
    builder.start().unwrap_or_else(|error| panic!("{error:#}"))
}

/// Waits until /metrics has a line that starts with `name`, and returns it.
pub(crate) fn wait_for_metric(daemon: &Daemon, name: &str) -> String {
    let scrape = || daemon.metrics().expect("metrics").lines().find(|line| line.starts_with(name)).map(str::to_owned);
    poll(scrape).unwrap_or_else(|| panic!("no {name} on /metrics"))
}

/// Stops the daemon, and returns its tape and its records. The last record of a flow has the final verdict, so the
/// newest record is first.
pub(crate) fn stop_and_read(daemon: &Daemon) -> (PathBuf, Vec<Record>) {
    daemon.stop().expect("a clean stop");
    let (tape, written) = (daemon.path("tape"), daemon.journal().expect("a journal is text"));
    let replayed = replay_tape(&tape);
    let difference = replayed.split('\n').zip(written.split('\n')).find(|(replayed, written)| replayed != written);
    assert!(replayed == written, "{} does not replay to its journal: {difference:#?}", tape.display());
    (tape, parse_journal(&written).into_iter().rev().collect())
}

fn parse_journal(text: &str) -> Vec<Record> {
    let lines =
        text.lines().map(|line| tracer_api::read_line(line).unwrap_or_else(|garbage| panic!("{garbage}: {line}")));
    let records = lines.filter_map(|line| match line {
        Line::Record(record) => Some(*record),
        // A loss alone does not fail the test. The test fails only if a call's record is missing or has a wrong
        // verdict.
        Line::Shed(notice) => panic!("no pod of a mesh is past its budget: {notice:?}"),
        Line::Lost(loss) => {
            println!("something was lost: {loss:?}");
            None
        }
    });
    records.collect()
}

/// Replays the tape as if `pod` were alone on its node. Leaves out the socket events of other network namespaces, and
/// the packet drops in other pods.
pub(crate) fn replay_pod(tape: &Path, pod: &PodNetns, pods: &[PodNetns]) -> Vec<Record> {
    replay_node(tape, &[pod], pods)
}

/// Replays the tape like `replay_pod`, for a node with the pods `on_node`.
pub(crate) fn replay_node(tape: &Path, on_node: &[&PodNetns], pods: &[PodNetns]) -> Vec<Record> {
    replay_filtered(tape, |_| {}, |input| is_visible_to(input, on_node, pods))
}

/// Replays the tape like `replay_pod`, as if the daemon had started long before the first call. Tests of tunnels need
/// this: the lab makes its calls right after the daemon's start, but in its first two seconds, a daemon reports no
/// calls that arrive through tunnels.
pub(crate) fn replay_pod_after_start(tape: &Path, pod: &PodNetns, pods: &[PodNetns]) -> Vec<Record> {
    replay_filtered(tape, |header| header.engine.attached = None, |input| is_visible_to(input, &[pod], pods))
}

fn is_visible_to(input: &TapeInput, on_node: &[&PodNetns], pods: &[PodNetns]) -> bool {
    let is_on_node = |netns: NetNs| on_node.iter().any(|pod| pod.netns == netns);
    match input {
        TapeInput::Kernel(KernelEvent::Socket(event)) => is_on_node(event.socket.owner.netns),
        TapeInput::Kernel(KernelEvent::Shed(event)) => is_on_node(event.netns),
        TapeInput::Kernel(KernelEvent::Dropped(dropped)) => {
            is_on_node(dropped.netns) || pods.iter().all(|other| other.is_node || dropped.netns != other.netns)
        }
        TapeInput::Kernel(
            KernelEvent::Lookup(_)
            | KernelEvent::DropCount(_)
            | KernelEvent::CgroupOwner(_)
            | KernelEvent::Dial(_)
            | KernelEvent::ConntrackFull(_),
        )
        | TapeInput::Cluster { .. }
        | TapeInput::Tick(_)
        | TapeInput::Blind(_)
        | TapeInput::Trim { .. }
        | TapeInput::Clock(_)
        | TapeInput::Lost { .. } => true,
    }
}

/// Returns the output of `mesh-tracer replay`.
fn replay_tape(tape: &Path) -> String {
    let file = File::open(tape).unwrap_or_else(|error| panic!("no tape {}: {error}", tape.display()));
    let mut lines = Vec::new();
    let tapes = JoinedReplay::new([(String::new(), TapeReader::open(BufReader::new(file)).expect("a tape"))]);
    replay(tapes, &mut lines).expect("every line of the tape can be read");
    String::from_utf8(lines).expect("records are text")
}

fn replay_filtered(tape: &Path, edit: impl Fn(&mut TapeHeader), keep: impl Fn(&TapeInput) -> bool) -> Vec<Record> {
    let (mut header, mut inputs) = read_tape(tape);
    edit(&mut header);
    inputs.retain(keep);
    let mut records = replay_inputs(&header, inputs);
    // The last record of a flow has the final verdict. Reverse the records, so that the tests find this record first.
    records.reverse();
    // A request that was cut off has no verdict on its route.
    records.sort_by_key(is_cut_request);
    records
}

pub(crate) fn read_tape(tape: &Path) -> (TapeHeader, Vec<TapeInput>) {
    let file = File::open(tape).unwrap_or_else(|error| panic!("no tape {}: {error}", tape.display()));
    let mut reader = TapeReader::open(BufReader::new(file)).expect("a tape");
    let inputs = reader.by_ref().map(|input| input.expect("every line of the tape can be read")).collect();
    assert_eq!(reader.cut(), None, "{} is cut", tape.display());
    (reader.header().clone(), inputs)
}

/// Returns the records that these inputs produce, the oldest first.
pub(crate) fn replay_inputs(header: &TapeHeader, inputs: Vec<TapeInput>) -> Vec<Record> {
    Replay::new(header, inputs.into_iter().map(Ok))
        .map(|record| record.expect("no input is an error"))
        .filter_map(|record| match tracer_api::read_line(record.line()).expect("our own line") {
            Line::Record(record) => Some(*record),
            Line::Lost(_) | Line::Shed(_) => None,
        })
        .collect()
}
