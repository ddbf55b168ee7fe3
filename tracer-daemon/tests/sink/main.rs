//! Tests what the sinks write: lines, files, sockets and scrapes.

#![expect(clippy::unwrap_used, reason = "in a test an unwrap is an assertion with a line number")]

mod alertmanager;
mod alerts;
mod collector;
mod delivery;
mod http;
mod http_server;
mod journal;
mod kubernetes_events;
mod metrics;
mod prometheus;
#[path = "../../../crates/tracer-recording/tests/recording/sample.rs"]
mod sample;
mod shutdown;
mod socket;

/// Keeps tokio's paused clock from advancing until the result is dropped, so that no timeout expires on a slow machine.
/// A test that hangs gets its timeouts after two minutes.
fn stop_clock() -> impl Sized {
    let (guard, dropped) = std::sync::mpsc::sync_channel::<()>(0);
    // The clock advances only while no blocking task runs.
    tokio::task::spawn_blocking(move || dropped.recv_timeout(std::time::Duration::from_mins(2)));
    guard
}
