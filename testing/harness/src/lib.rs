//! What xtask, the benchmarks and the tests on a real Istio share: they find the checkout, build and start its
//! programs, and count results.
//!
//! This crate uses mesh-tracer and the lab only as programs. It depends on no other crate of the workspace, so a
//! change in them never recompiles xtask.

pub mod cilium;
pub mod istio_files;
pub mod kubectl;
pub mod processes;
pub mod shell;
pub mod tally;
pub mod workspace;
