//! The model of Istio: what will happen to this call?
//!
//! Rules for this crate:
//! - It has no clock, no I/O and no lock, so the same facts give the same answer.
//! - It knows calls and facts, but no flows and no kernel events. `tracer-engine` combines both.
//! - It does not use serde, Kubernetes types or a wire format, so its types can change while the public JSON stays the
//!   same.

#![allow(clippy::unnested_or_patterns, reason = "the macro `plugin_policy!` is an or-pattern")]

pub mod net;
pub mod assumed;
pub mod verdict;
pub mod gap;
pub mod mesh;
pub mod walk;
pub mod gateway_calls;
pub mod party;
pub mod predict;
pub mod open_connection;
pub mod proxy_headers;
pub mod limits;
pub mod timeline;
pub mod former_endpoints;
pub mod dns;
pub mod explain;
pub mod fix;
pub mod impact;
