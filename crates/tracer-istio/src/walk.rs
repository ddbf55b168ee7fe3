//! Simulates one connection through Istio: from the client's application, through the proxies, up to the server's
//! application.
//!
//! The simulation follows the steps of `docs/classification.md`. Each step applies a rule of `crate::mesh`. If an input
//! is unknown, such as the client's first bytes, the simulation follows one path for each possibility. Every path ends
//! in one [`Outcome`](outcome::Outcome).
//!
//! | step | decision | simulated by | rule |
//! |---|---|---|---|
//! | S0 | Does `connect()` replace the address? | `plugin` | `mesh::plugin` |
//! | S1 | Does a proxy capture the connection? | `source::simulate` | `mesh::capture` |
//! | S2 | Which listener accepts it? | `SourceProxy::choose_listener` | `mesh::xds::listener` |
//! | S3 | Does the listener wait for the first bytes? | `SourceProxy::choose_filter_chain` | `first_bytes` |
//! | S4 | Which virtual host matches? | `SourceProxy::choose_virtual_host` | `mesh::xds::routes` |
//! | S5 | Which address does the proxy connect to? | `SourceProxy::connect_to_cluster` | `mesh::xds::cluster` |
//! | S6 | How is that connection secured? | `SourceProxy::connect_to_cluster` | `mesh::xds::client_tls`, `mesh::destination_rule` |
//! | N | Do the NetworkPolicies of both pods admit it? | `network_policy` | `mesh::network_policy` |
//! | D1 | Does a proxy capture it at the destination? | `destination::simulate` | `mesh::capture` |
//! | D2 | Which filter chain matches? | `destination::simulate` | `mesh::xds::inbound`, `mesh::peer_authentication` |
//! | D2 | Do the policies of the destination allow it? | `access::check` | `mesh::authorization`, `mesh::request_authentication` |
//! | D3 | Does the application accept it? | `mismatch`; otherwise assumed, and the evidence decides | `tracer_engine::classify` |
//!
//! S2 to S6 describe sources with a sidecar. The modules `ambient` and `from_gateway` simulate sources that are in
//! ambient mode or are gateways. The module `waypoint` simulates a waypoint between ztunnel and the destination (W1 to
//! W4), and `gateway` a gateway on the way (G1 to G5 of `docs/gateways.md`).
//! Sidecars, waypoints and gateways each find their own routes, and take them through the module `route`.
//! The module `hop` turns the end of a path into an outcome. It uses the modules `causes`, `ztunnel_denial`,
//! `findings`, `caveats` and `left_out` for the details.
//! The module `dynamic_dns` replaces S5 and S6 if a sidecar looks up the request's Host in DNS and connects to the
//! result.

pub mod outcome;

mod context;
mod plugin;
mod source;
mod route;
mod backend_tls;
mod first_bytes;
pub(crate) mod shared_chain;
mod dynamic_dns;
mod from_gateway;
mod gateway;
mod ambient;
mod waypoint;
mod hop;
mod hop_steps;
mod network_policy;
mod destination;
mod access;
mod mismatch;
mod ztunnel_denial;
mod findings;
mod causes;
mod caveats;
mod left_out;
mod unsimulated;

pub use plugin::find_probe_conflict;

use crate::mesh::index::Index;
use crate::mesh::network_policy::WireConnection;
use crate::net::Ktime;
use context::{CallContext, NoSteps, PolicyUse, RecordedSteps, Trace};
use outcome::{Call, Outcomes};
use std::cell::RefCell;

/// Returns every outcome that the facts allow for this call. The field `steps` of each outcome stays empty.
pub fn walk(index: &Index, call: &Call, as_of: Ktime) -> Outcomes {
    simulate::<NoSteps>(index, call, as_of, PolicyUse::Enforce)
}

/// Returns the same outcomes as [`walk`], each with the steps that lead to it.
pub fn explain(index: &Index, call: &Call, as_of: Ktime) -> Outcomes {
    simulate::<RecordedSteps>(index, call, as_of, PolicyUse::Enforce)
}

/// Like [`walk`], but assumes that the network admits every connection. This suits an observed flow, whose evidence
/// shows what the network did. Not every network plugin enforces NetworkPolicies.
pub fn walk_mesh(index: &Index, call: &Call, as_of: Ktime) -> Outcomes {
    simulate::<NoSteps>(index, call, as_of, PolicyUse::Ignore)
}

/// Returns the same outcomes as [`walk_mesh`], each with the steps that lead to it.
pub fn explain_mesh(index: &Index, call: &Call, as_of: Ktime) -> Outcomes {
    simulate::<RecordedSteps>(index, call, as_of, PolicyUse::Ignore)
}

/// Returns the connections on the wire that this call may need, including both parts of a call through a waypoint. A
/// connection can occur several times.
pub fn find_wire_connections(index: &Index, call: &Call, as_of: Ktime) -> Vec<WireConnection> {
    let found = RefCell::default();
    simulate::<NoSteps>(index, call, as_of, PolicyUse::Collect(&found));
    found.into_inner()
}

fn simulate<T: Trace>(index: &Index, call: &Call, as_of: Ktime, policies: PolicyUse<'_>) -> Outcomes {
    let context = CallContext::new(index, call, as_of, policies);
    match context.normalize_call() {
        Some(call) => plugin::simulate::<T>(&CallContext { call: &call, ..context }),
        None => plugin::simulate::<T>(&context),
    }
}
