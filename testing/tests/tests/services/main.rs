//! Tests the commands that read exported records back from a store such as VictoriaLogs.

#![expect(clippy::unwrap_used, reason = "in a test an unwrap is an assertion with a line number")]

#[expect(dead_code, reason = "the tests of the export use the rest")]
#[path = "../../../../tracer-daemon/tests/sink/collector.rs"]
mod collector;
#[path = "../../../../tracer-daemon/tests/sink/http_server.rs"]
mod http_server;
#[expect(dead_code, reason = "the tests of the export use the rest")]
#[path = "../../../../crates/tracer-recording/tests/recording/sample.rs"]
mod sample;
mod store;
