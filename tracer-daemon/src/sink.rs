//! Sinks: the journal, the hub that feeds the socket, the metrics and, if enabled, Kubernetes Events and an OpenTelemetry
//! collector.
//!
//! A sink cannot slow down the engine. Records that a sink cannot take are counted and reported as lost.

mod hub;
mod queue;

pub mod journal;
pub mod metrics;
pub mod kubernetes_events;
pub mod otlp;

pub use hub::RecordHub;
