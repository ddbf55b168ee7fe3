//! Tests what the sinks write: lines, files, sockets and scrapes.

#![expect(clippy::unwrap_used, reason = "in a test an unwrap is an assertion with a line number")]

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
mod socket;
