//! The commands of `mesh-tracer` that need Linux: the daemon (`run`) and `check`. `tracer-cli` starts them.

pub mod lifecycle;
pub mod config;
pub mod sink;
pub mod server;
pub mod app;
mod memory_plan;
mod own_pods;
pub mod run;
pub mod check;
#[cfg(test)]
mod recorded_flows;
