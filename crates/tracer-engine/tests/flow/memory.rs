//! Tests that the flows stay within their memory, and return it after a flood. The tests count the allocated bytes.

use crate::allocator::{ALLOCATED, ALLOCATIONS};
use crate::lab::{Cluster, Lab, flows};
use crate::loads::{self, CLIENT, LOADS, PLAIN, error_answer, list_inputs, open_direct};
use crate::wire::Sender;
use std::net::IpAddr;
use tracer_engine::record::Record;
use tracer_engine::socket::{ShedCounts, SocketEvent};
use tracer_engine::{Engine, EngineConfig, Input};
use tracer_istio::net::Ktime;

const MIB: u64 = 1 << 20;

fn start_engine(cluster: &Cluster, flow_memory: u64) -> Engine {
    let mut engine = Engine::new(EngineConfig::default());
    let facts = cluster.deltas().into_iter().map(|delta| Input::Facts { at: Ktime(1), delta });
    facts.chain([Input::Trim { flow_memory }]).for_each(|input| engine.handle(input, &mut drop));
    engine
}

fn settle(engine: &mut Engine, emit: &mut impl FnMut(Record)) {
    while let Some(due) = engine.next_tick() {
        engine.handle(Input::Tick(due), emit);
    }
}

/// Passes the lab's new events to the engine, and returns the records.
fn play(engine: &mut Engine, lab: &mut Lab) -> Vec<Record> {
    let mut records = Vec::new();
    for event in std::mem::take(&mut lab.wire.events) {
        engine.handle(Input::Socket(event), &mut |record| records.push(record));
    }
    settle(engine, &mut |record| records.push(record));
    lab.wire.advance(std::time::Duration::from_secs(30));
    records
}

fn count_ends(records: &[Record]) -> usize {
    records.iter().filter(|record| matches!(record, Record::End(_))).count()
}

/// Returns the sum of what was only counted. All of it must belong to the pod with this address.
fn sum_shed(records: &[Record], pod: IpAddr) -> ShedCounts {
    let mut sum = ShedCounts::default();
    for record in records {
        if let Record::Shed(shed) = record {
            assert_eq!(shed.ip, pod);
            sum += shed.counts;
        }
    }
    sum
}

/// Returns how many bytes the engine holds at the peak of a load, and after the load and a trim.
fn measure(load: loads::Load, flow_memory: u64) -> (u64, u64) {
    let (cluster, inputs) = list_inputs(load, 5000);
    let mut engine = start_engine(&cluster, flow_memory);
    let start = ALLOCATED.get();
    let held = || ALLOCATED.get().wrapping_sub(start).cast_signed().max(0).cast_unsigned();
    let mut peak = 0;
    for input in &inputs {
        engine.handle(input.clone(), &mut drop);
        peak = peak.max(held());
    }
    settle(&mut engine, &mut drop);
    engine.handle(Input::Trim { flow_memory }, &mut drop);
    (peak, held())
}

#[test]
fn no_load_takes_much_more_than_the_memory_for_flows() {
    for load in LOADS {
        // The cache of simulations and the table of drops have limits of their own.
        let (peak, _) = measure(load, 4 * MIB);
        assert!(peak < 8 * MIB, "{}: {peak} bytes", load.0);
    }
}

#[test]
fn a_connection_through_sidecars_needs_few_allocations() {
    const FLOWS: usize = 1000;
    for (load, most) in LOADS.into_iter().zip([26, 26]) {
        let (cluster, inputs) = list_inputs(load, FLOWS);
        let (mut engine, before) = (start_engine(&cluster, 256 * MIB), ALLOCATIONS.get());
        for input in inputs {
            engine.handle(input, &mut drop);
        }
        settle(&mut engine, &mut drop);
        let each = (ALLOCATIONS.get() - before) / FLOWS as u64;
        assert!(each <= most, "{}: {each}", load.0);
    }
}

#[test]
fn a_trim_frees_the_memory_of_a_flood() {
    // The other loads leave connections open, or drops that are kept for minutes.
    for load in &LOADS[..4] {
        let (peak, after) = measure(*load, 256 * MIB);
        assert!(peak > 8 * MIB && after < MIB, "{}: {peak} bytes, then {after}", load.0);
    }
}

#[test]
fn flows_that_outlive_a_flood_end_with_their_own_id() {
    let mut lab = loads::lab();
    let mut engine = start_engine(&lab.cluster, 256 * MIB);
    let all: Vec<_> = (0..5000).map(|_| open_direct(&mut lab, PLAIN, 80)).collect();
    let ids: Vec<_> = flows(&play(&mut engine, &mut lab)).iter().map(|flow| flow.id).collect();
    all[..4990].iter().for_each(|connection| lab.wire.close(connection, Sender::Client));
    play(&mut engine, &mut lab);
    engine.handle(Input::Trim { flow_memory: 256 * MIB }, &mut |record| panic!("nothing ends: {record:?}"));
    all[4990..].iter().for_each(|connection| lab.wire.close(connection, Sender::Client));
    let ends = play(&mut engine, &mut lab);
    let ended: Vec<_> =
        ends.iter().filter_map(|end| if let Record::End(end) = end { Some(end.id) } else { None }).collect();
    assert_eq!((&ended[..], engine.count_flow_bytes()), (&ids[4990..], 0));
}

#[test]
fn a_smaller_limit_evicts_open_flows_at_once() {
    let mut lab = loads::lab();
    let mut engine = start_engine(&lab.cluster, 256 * MIB);
    let all: Vec<_> = (0..3000).map(|_| open_direct(&mut lab, PLAIN, 80)).collect();
    play(&mut engine, &mut lab);
    let mut evicted = Vec::new();
    engine.handle(Input::Trim { flow_memory: MIB }, &mut |record| evicted.push(record));
    assert!(engine.count_flow_bytes() <= MIB && count_ends(&evicted) > 1000);
    for connection in &all {
        lab.wire.close(connection, Sender::Client);
    }
    let records = play(&mut engine, &mut lab);
    assert_eq!((count_ends(&evicted) + count_ends(&records), flows(&records).len()), (3000, 0));
}

#[test]
fn a_pod_that_fills_its_share_leaves_room_for_another() {
    let mut lab = loads::lab();
    let mut engine = start_engine(&lab.cluster, MIB);
    for _ in 0..2000 {
        let mut silent = lab.connect(PLAIN, "192.0.2.7:80");
        lab.wire.establish(&mut silent);
    }
    let other = lab.app_process(CLIENT).ip;
    for _ in 0..10 {
        loads::call_service(&mut lab, loads::SNIFFED, None);
    }
    let records = play(&mut engine, &mut lab);
    let (of_other, of_flood): (Vec<_>, Vec<_>) = flows(&records).into_iter().partition(|flow| flow.client.ip == other);
    assert!(of_other.len() == 10 && of_other.iter().all(|flow| flow.events_lost == 0), "{of_other:#?}");
    assert!((200..500).contains(&of_flood.len()), "{}", of_flood.len());
    assert_eq!(of_flood.len() as u64 + sum_shed(&records, lab.app_process(PLAIN).ip).connects, 2000);
}

#[test]
fn the_failures_of_evicted_flows_are_counted_for_their_pod() {
    let mut lab = loads::lab();
    let mut engine = start_engine(&lab.cluster, 256 * MIB);
    let all: Vec<_> = (0..3000).map(|_| open_direct(&mut lab, PLAIN, 80)).collect();
    play(&mut engine, &mut lab);
    engine.handle(Input::Trim { flow_memory: MIB }, &mut drop);
    let at = lab.wire.now;
    lab.wire.events.extend(all.iter().map(|connection| SocketEvent {
        at,
        socket: connection.client,
        change: error_answer(),
    }));
    let records = play(&mut engine, &mut lab);
    let failures =
        records.iter().filter_map(|record| if let Record::Failure(own) = record { own.failure.as_ref() } else { None });
    let reported: u64 = failures.map(|failure| failure.count).sum();
    let counted = sum_shed(&records, lab.app_process(PLAIN).ip).error_answers;
    assert!(reported > 1000 && reported + counted == 3000, "{reported} reported, {counted} counted");
}

#[test]
fn sockets_whose_close_was_lost_do_not_fill_the_memory() {
    let mut lab = loads::lab();
    let mut engine = start_engine(&lab.cluster, MIB);
    // Beside full tables of flows and sockets, one pod has room for 96 legs.
    for _ in 0..200 {
        for _ in 0..50 {
            open_direct(&mut lab, PLAIN, 80);
        }
        assert_eq!(flows(&play(&mut engine, &mut lab)).len(), 50);
        assert!(engine.count_flow_bytes() < MIB);
    }
}
