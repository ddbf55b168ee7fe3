//! Measures the engine's processor time for each event, with some flows at once and with ten times as many. Fails if the
//! time grows too much, which shows a step that is linear in the open flows or drops.

#[expect(dead_code, reason = "only the tests use the other functions")]
#[path = "../tests/flow/lab.rs"]
mod lab;
#[path = "../tests/flow/loads.rs"]
mod loads;
#[expect(dead_code, reason = "only the tests use the other functions")]
#[path = "../tests/flow/wire.rs"]
mod wire;

use loads::{LOADS, Load, list_inputs};
use rustix::time::{ClockId, clock_gettime};
use std::hint::black_box;
use std::process::ExitCode;
use tracer_engine::{Engine, EngineConfig, Input};
use tracer_istio::net::Ktime;

/// The larger load is beyond the capacity of the table of drops.
const FLOWS: usize = 2000;
const ROUNDS: usize = 7;
/// A linear step gives up to 10. Larger tables alone cost more cache misses.
const MAX_GROWTH: f64 = 2.0;

fn main() -> ExitCode {
    println!("| load | ns per event, {FLOWS} flows | {} flows | growth |\n|---|---|---|---|", 10 * FLOWS);
    let mut is_flat = true;
    for load in LOADS {
        let [few, many] = [FLOWS, 10 * FLOWS].map(|flows| measure(load, flows));
        let note = if many / few <= MAX_GROWTH { "" } else { " (too much)" };
        println!("| {} | {few:.0} | {many:.0} | {:.2}{note} |", load.0, many / few);
        is_flat &= note.is_empty();
    }
    if is_flat { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Returns the nanoseconds for each event in the fastest round. Other processes can only add time.
fn measure(load: Load, flows: usize) -> f64 {
    let (cluster, inputs) = list_inputs(load, flows);
    let round = |_| {
        let (mut engine, inputs) = (Engine::new(EngineConfig::default()), inputs.clone());
        let emit = &mut |record| drop(black_box(record));
        for delta in cluster.deltas() {
            engine.handle(Input::Facts { at: Ktime(1), delta }, emit);
        }
        let (events, start) = (inputs.len(), read_cpu_nanos());
        for input in inputs {
            engine.handle(input, emit);
        }
        while let Some(due) = engine.next_tick() {
            engine.handle(Input::Tick(due), emit);
        }
        (read_cpu_nanos() - start) / events as f64
    };
    (0..ROUNDS).map(round).fold(f64::INFINITY, f64::min)
}

fn read_cpu_nanos() -> f64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as f64 * 1e9 + time.tv_nsec as f64
}
