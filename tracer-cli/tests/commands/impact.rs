//! Tests `mesh-tracer impact`, and the inventory of connections that it evaluates.

mod command;
mod inventory;
mod truth;
