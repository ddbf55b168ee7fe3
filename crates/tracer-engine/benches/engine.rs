//! Measures the speed of the engine and the memory that an open flow needs. Prints one JSON object. `cargo xtask bench
//! engine` runs this benchmark several times and reports the uncertainty of each figure.

#[expect(dead_code, reason = "only the tests use the other functions")]
#[path = "../tests/flow/lab.rs"]
mod lab;
#[expect(dead_code, reason = "only the tests use the other functions")]
#[path = "../tests/flow/wire.rs"]
mod wire;

use lab::{Cluster, Lab};
use rustc_hash::FxHashMap;
use rustix::time::{ClockId, clock_gettime};
use std::alloc::{GlobalAlloc, Layout, System};
use std::hint::black_box;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tracer_engine::classify::{Classifier, ClassifierConfig, Decision};
use tracer_engine::flow::{FlowLimits, FlowTable};
use tracer_engine::record::Record;
use tracer_engine::socket::{SocketChange, SocketEvent};
use tracer_engine::{Engine, EngineConfig, Input};
use tracer_istio::mesh::facts::MtlsMode;
use tracer_istio::mesh::index::Index;
use tracer_istio::net::{Cookie, Ktime};
use wire::{Connection, Sender, payloads};

/// The number of pairs of a client pod and a server pod.
const PAIRS: usize = 200;
/// The number of events that are generated before the engine handles them. The time to generate them is not measured.
const EVENTS_PER_CHUNK: usize = 200_000;
const CHUNKS: usize = 10;
const FLOWS: usize = 1_000_000;
/// The number of flows without payload that `longest_expiry` opens. They all reach their deadline at the same time.
const SILENT_FLOWS: usize = 400_000;

/// The size of the header that glibc's allocator adds to each allocation.
const HEADER: usize = 8;
/// The unit to which glibc's allocator rounds allocations up.
const ROUND: usize = 16;

/// Counts the allocated bytes while `ENABLED` is set.
struct MeasuringAllocator;

static ENABLED: AtomicBool = AtomicBool::new(false);
static ALLOCATED: AtomicUsize = AtomicUsize::new(0);

fn allocated_size(layout: Layout) -> usize {
    (layout.size() + HEADER).next_multiple_of(ROUND).max(2 * ROUND)
}

// SAFETY: every call is forwarded unchanged to the system's allocator.
unsafe impl GlobalAlloc for MeasuringAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if ENABLED.load(Relaxed) {
            ALLOCATED.fetch_add(allocated_size(layout), Relaxed);
        }
        // SAFETY: the caller's guarantees apply to the system's allocator too.
        unsafe { System.alloc(layout) }
    }

    /// Lets the system's allocator grow the memory, without a copy if possible. The default `realloc` of `GlobalAlloc`
    /// always copies. It would even copy a large table that the system's allocator can grow by remapping pages.
    unsafe fn realloc(&self, at: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        if ENABLED.load(Relaxed) {
            let grown = Layout::from_size_align(size, layout.align()).map_or(0, allocated_size);
            ALLOCATED.fetch_add(grown, Relaxed);
            ALLOCATED.fetch_sub(allocated_size(layout), Relaxed);
        }
        // SAFETY: the caller's guarantees apply to the system's allocator too.
        unsafe { System.realloc(at, layout, size) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        if ENABLED.load(Relaxed) {
            ALLOCATED.fetch_sub(allocated_size(layout), Relaxed);
        }
        // SAFETY: the caller's guarantees apply to the system's allocator too.
        unsafe { System.dealloc(at, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: MeasuringAllocator = MeasuringAllocator;

fn main() {
    let (events, bare) = throughput();
    let [ruled_out, collected, reported] = classification_stages();
    let source = open_flows(true);
    let both = open_flows(false);
    let expiry = longest_expiry();
    println!(
        "{{\"events_per_second\":{events:.0},\"bare_events_per_second\":{bare:.0},\"rule_out_ns\":{ruled_out:.1},\"collect_ns\":{collected:.1},\"verdict_ns\":{reported:.1},\
         \"bytes_per_flow_source\":{:.0},\"bytes_per_flow_both\":{:.0},\"longest_open_ms\":{:.3},\
         \"longest_close_ms\":{:.3},\"longest_expiry_ms\":{expiry:.3}}}",
        source.bytes,
        both.bytes,
        source.opening.max(both.opening),
        source.closing.max(both.closing),
    );
}

fn lab_with_pairs() -> Lab {
    let mut cluster = Cluster::new(&["istio-system", "a", "b"]).mtls(MtlsMode::Strict);
    for i in 0..PAIRS {
        let (pod, ip) = (format!("s{i}-0"), server_ip(i));
        cluster = cluster.sidecar(&format!("a/c{i}-0"), &format!("10.244.2.{i}")).sidecar(&format!("b/{pod}"), &ip);
        let ports = [("tcp-x", 9400, 9400), ("any", 9300, 9300), ("http-x", 9200, 9200)];
        cluster = cluster.headless(&format!("b/s{i}"), &[(&pod, &ip)], &ports);
    }
    Lab::new(cluster)
}

fn server_ip(i: usize) -> String {
    format!("10.244.3.{i}")
}

fn engine(lab: &Lab) -> Engine {
    let mut engine = Engine::new(EngineConfig::default());
    for delta in lab.cluster.deltas() {
        engine.handle(Input::Facts { at: Ktime(1), delta }, &mut |_| {});
    }
    engine
}

/// Generates the kernel events of one call, at the source and at the destination, with the first payload of each
/// connection. Three kinds of calls take turns: opaque TCP with mutual TLS, an HTTP request to a headless Service, and
/// a call to a port that no Service declares.
fn play_call(lab: &mut Lab, number: usize) {
    let i = number % PAIRS;
    let (from, server, host) = (format!("a/c{i}-0"), format!("b/s{i}-0"), format!("s{i}.b.svc.cluster.local"));
    let (from, server) = (&*from, &*server);
    let port = [9400, 9200, 9999][number / PAIRS % 3];
    let to = format!("{}:{port}", server_ip(i));
    let mut app = lab.connect_captured(from, &to);
    let request = if port == 9200 { payloads::http(&host) } else { payloads::OTHER };
    lab.wire.send(&mut app, Sender::Client, &request);
    let mut up = lab.connect_upstream(from, &to, server);
    if port == 9999 {
        lab.wire.send(&mut up, Sender::Client, &payloads::OTHER);
        lab.wire.reset(&up, Sender::Server);
        lab.wire.reset(&app, Sender::Server);
        return;
    }
    lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls(&host, port));
    lab.wire.send(&mut up, Sender::Server, &payloads::SERVER_HELLO);
    let mut local = lab.connect_local(server, port);
    lab.wire.send(&mut local, Sender::Client, &request);
    let answer = if port == 9200 { payloads::app_response(200) } else { payloads::OTHER };
    lab.relay(&mut [&mut local, &mut app], Sender::Server, &answer);
    for conn in [&app, &up, &local] {
        lab.wire.close(conn, Sender::Client);
    }
}

/// Returns two rates in events per second: for the engine, and for a baseline that only updates a hash map of sockets.
/// Any tracer needs at least such a map.
fn throughput() -> (f64, f64) {
    let mut lab = lab_with_pairs();
    let mut engine = engine(&lab);
    let mut sockets: FxHashMap<Cookie, Ktime> = FxHashMap::default();
    let (mut ours, mut bare, mut events, mut flows, mut number) = (Duration::ZERO, Duration::ZERO, 0, 0_u64, 0);
    for chunk in 0..=CHUNKS {
        while lab.wire.events.len() < EVENTS_PER_CHUNK {
            play_call(&mut lab, number);
            number += 1;
        }
        let events_of_chunk = std::mem::take(&mut lab.wire.events);
        let start = now();
        for event in &events_of_chunk {
            track_socket(&mut sockets, black_box(event));
        }
        let alone = since(start);
        let count = events_of_chunk.len();
        let start = now();
        for event in events_of_chunk {
            engine.handle(Input::Socket(event), &mut |record| {
                flows += u64::from(matches!(black_box(record), Record::Flow(_)));
            });
        }
        // The first chunk does not count, because it fills caches and tables.
        if chunk > 0 {
            (ours, bare, events) = (ours + since(start), bare + alone, events + count);
        }
    }
    assert!(flows as usize > number * 9 / 10, "{flows} flows of {number} calls");
    (events as f64 / ours.as_secs_f64(), events as f64 / bare.as_secs_f64())
}

fn track_socket(sockets: &mut FxHashMap<Cookie, Ktime>, event: &SocketEvent) {
    match event.change {
        SocketChange::Closed(_) | SocketChange::ConnectFailed { .. } => sockets.remove(&event.socket.cookie),
        _ => sockets.insert(event.socket.cookie, event.at),
    };
}

/// Returns three durations in nanoseconds, for flows whose simulation is cached:
/// - to rule out candidates and name the verdict, with evidence that was collected before
/// - to classify a flow that must wait for more events: this includes collecting the evidence and looking up the
///   endpoints
/// - to classify a flow that is reported: this also includes describing the evidence for the record
fn classification_stages() -> [f64; 3] {
    const ROUNDS: u32 = 200_000;
    let mut lab = lab_with_pairs();
    let mut index = Index::new();
    for delta in lab.cluster.deltas() {
        index.apply(Ktime(1), &delta);
    }
    let EngineConfig { verdict_deadline, stall_deadline, settle, .. } = EngineConfig::default();
    let mut classifier = Classifier::new(ClassifierConfig {
        attached: Ktime::default(),
        verdict_deadline,
        stall_deadline,
        first_bytes: true,
        pods_of_all_nodes: true,
    });
    classifier.refresh(&index, Ktime(1));
    let mut table = FlowTable::new(FlowLimits {
        settle,
        verdict_deadline,
        memory: u64::MAX,
        max_loose_legs: 16,
        proxies_known_from: Ktime(0),
    });
    // The first flow waits for an answer from its destination. The second flow is reported.
    play_unanswered(&mut lab, 0);
    play_open(&mut lab, 1);
    let now_at = lab.wire.now + settle;
    for event in std::mem::take(&mut lab.wire.events) {
        table.apply(&event, &mut classifier.predictor(&index));
    }
    let mut stages = [0.0; 3];
    while let Some((key, _)) = table.pop_due(now_at) {
        let flow = table.view(key).expect("an open flow");
        let analysis = classifier.analyze(&index, &flow, now_at).expect("a flow of this node");
        let start = now();
        for _ in 0..ROUNDS {
            black_box(black_box(&analysis).verdict());
        }
        let ruled_out = since(start).as_nanos() as f64 / f64::from(ROUNDS);
        stages[0] = ruled_out.max(stages[0]);
        drop(analysis);
        let start = now();
        let mut reported = false;
        for _ in 0..ROUNDS {
            reported = matches!(black_box(classifier.classify(&index, black_box(&flow), now_at)), Decision::Report(_));
        }
        stages[1 + usize::from(reported)] = since(start).as_nanos() as f64 / f64::from(ROUNDS);
    }
    assert!(stages.iter().all(|nanos| *nanos > 0.0), "a stage was not measured: {stages:?}");
    stages
}

/// Generates the events of an opaque TCP connection that the destination has not answered yet.
fn play_unanswered(lab: &mut Lab, number: usize) {
    let i = number % PAIRS;
    let (from, server, host) = (format!("a/c{i}-0"), format!("b/s{i}-0"), format!("s{i}.b.svc.cluster.local"));
    let to = format!("{}:9400", server_ip(i));
    let mut app = lab.connect_captured(&from, &to);
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    let mut up = lab.connect_upstream(&from, &to, &server);
    lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls(&host, 9400));
}

/// Generates the events of an opaque TCP connection with data in both directions. The connection stays open.
fn play_open(lab: &mut Lab, number: usize) -> [Connection; 3] {
    let i = number % PAIRS;
    let (from, server, host) = (format!("a/c{i}-0"), format!("b/s{i}-0"), format!("s{i}.b.svc.cluster.local"));
    let to = format!("{}:9400", server_ip(i));
    let mut app = lab.connect_captured(&from, &to);
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    let mut up = lab.connect_upstream(&from, &to, &server);
    lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls(&host, 9400));
    lab.wire.send(&mut up, Sender::Server, &payloads::SERVER_HELLO);
    let mut local = lab.connect_local(&server, 9400);
    lab.wire.send(&mut local, Sender::Client, &payloads::OTHER);
    lab.relay(&mut [&mut local, &mut app], Sender::Server, &payloads::OTHER);
    [app, up, local]
}

struct OpenFlowCosts {
    bytes: f64,
    /// The longest time that the engine needed for one input while the flows were opened, in milliseconds.
    opening: f64,
    closing: f64,
}

/// Opens and then closes a million flows. If `source_alone` is true, the engine gets only the events of the client
/// pods, as if the server pods were on other nodes.
fn open_flows(source_alone: bool) -> OpenFlowCosts {
    let mut lab = lab_with_pairs();
    let mut engine = engine(&lab);
    let clients: Vec<u32> = (0..PAIRS).map(|i| lab.netns(&format!("a/c{i}-0"))).collect();
    let here = |event: &SocketEvent| !source_alone || clients.contains(&event.socket.owner.netns.0);
    let mut conns = Vec::with_capacity(FLOWS);
    let mut opening = Duration::ZERO;
    ALLOCATED.store(0, Relaxed);
    ENABLED.store(true, Relaxed);
    let mut reported = 0;
    for number in 0..FLOWS {
        let [app, up, local] = play_open(&mut lab, number);
        conns.push((app, up, local));
        for event in lab.wire.events.drain(..).filter(here) {
            opening = opening.max(handle_timed(&mut engine, Input::Socket(event), &mut reported));
        }
    }
    opening = opening.max(tick_until_idle(&mut engine, &mut reported));
    let bytes = ALLOCATED.load(Relaxed) as f64 / FLOWS as f64;
    ENABLED.store(false, Relaxed);
    assert_eq!(reported, FLOWS, "each flow is reported, and stays open");
    let mut closing = Duration::ZERO;
    for (app, up, local) in conns {
        for conn in [&app, &up, &local] {
            lab.wire.close(conn, Sender::Client);
        }
        for event in lab.wire.events.drain(..).filter(here) {
            closing = closing.max(handle_timed(&mut engine, Input::Socket(event), &mut reported));
        }
    }
    closing = closing.max(tick_until_idle(&mut engine, &mut reported));
    OpenFlowCosts { bytes, opening: ms(opening), closing: ms(closing) }
}

/// Returns how many milliseconds the longest tick takes if the deadlines of many silent flows coincide.
fn longest_expiry() -> f64 {
    let mut lab = lab_with_pairs();
    let mut engine = engine(&lab);
    let begun = lab.wire.now;
    let mut reported = 0;
    for number in 0..SILENT_FLOWS {
        lab.wire.now = begun + Duration::from_nanos(number as u64);
        let i = number % PAIRS;
        lab.connect_captured(&format!("a/c{i}-0"), &format!("{}:9300", server_ip(i)));
        for event in lab.wire.events.drain(..) {
            handle_timed(&mut engine, Input::Socket(event), &mut reported);
        }
    }
    let longest = tick_until_idle(&mut engine, &mut reported);
    assert_eq!(reported, SILENT_FLOWS);
    ms(longest)
}

/// Sends ticks to the engine until it needs no more, and returns the duration of the longest tick.
fn tick_until_idle(engine: &mut Engine, reported: &mut usize) -> Duration {
    let mut longest = Duration::ZERO;
    while let Some(due) = engine.next_tick() {
        longest = longest.max(handle_timed(engine, Input::Tick(due + Duration::from_secs(30)), reported));
    }
    longest
}

/// Returns how long the engine needs for one input.
fn handle_timed(engine: &mut Engine, input: Input, reported: &mut usize) -> Duration {
    let start = now();
    engine.handle(input, &mut |record| *reported += usize::from(matches!(record, Record::Flow(_))));
    since(start)
}

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

/// Returns the CPU time since `start`. Other processes do not affect it.
fn since(start: Duration) -> Duration {
    now().saturating_sub(start)
}

fn now() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
