//! Tests the recorded formats, and the records that recorded tapes give.

#![expect(clippy::unwrap_used, reason = "in a test an unwrap is an assertion with a line number")]

mod aggregate;
mod failure_tapes;
mod failures;
mod fold;
mod golden;
mod hidden_headers;
mod reality;
mod joined;
mod record;
mod record_cache;
mod sample;
mod shed;
mod tape;
