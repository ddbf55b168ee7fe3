//! Access to the API server: watches objects, writes Events, reaches the daemons of all nodes, and inspects a cluster
//! for the installation. `tracer-objects` decodes the objects.

pub mod watch;
pub mod event;
pub mod fleet;
pub mod inspect;
