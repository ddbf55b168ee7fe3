//! Access to the API server: watches objects, writes Events, and reaches the daemons of all nodes. `tracer-objects`
//! decodes the objects.

pub mod watch;
pub mod event;
pub mod fleet;
