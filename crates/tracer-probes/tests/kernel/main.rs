//! Tests of the probes on the running kernel. They need root, and fail without it. A test named `trap_13_...` checks
//! trap 13 of `docs/kernel.md#traps`.
//!
//! Each test opens its connections in network namespaces of its own, and looks only at the events of these namespaces.
//! So other traffic does not disturb the tests.

mod budgets;
mod connections;
mod conntrack;
mod coverage;
mod dialogue;
mod dials;
mod dns;
mod drops;
mod full_maps;
mod harness;
mod loading;
mod loss;
mod nodes;
mod payload;
mod recovery;
mod socket_map;
