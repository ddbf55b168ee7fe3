//! Tests that the graders accept right answers and refuse wrong ones.

#![expect(clippy::unwrap_used, reason = "in a test an unwrap is an assertion with a line number")]

mod judge;
mod why;
