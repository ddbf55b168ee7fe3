//! Tests `mesh-tracer impact`, and the inventory of connections that it evaluates.

mod command;
mod guard;
mod inventory;
mod network_policies;
mod migration;
pub(crate) mod shop;
mod truth;
