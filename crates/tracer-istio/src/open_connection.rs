//! What a change of the configuration does to a connection that is already open.
//!
//! Envoy chooses the listener and the filter chain once, when it accepts a connection. istiod's later updates reach the
//! connection as follows:
//!
//! | the change | an open connection |
//! |---|---|
//! | changes or removes its filter chain or listener, as a PeerAuthentication or an AuthorizationPolicy does at the destination | is drained: Envoy closes it within `drainDuration` (45 s), and the next connection gets the new configuration |
//! | changes routes, clusters or endpoints, and the filter chain handles HTTP | follows with its next request |
//! | changes clusters or endpoints, and the filter chain is a TCP proxy | keeps its upstream connection |
//! | adds a listener or a filter chain that is more specific | stays where it is |
//! | changes a policy that ztunnel enforces | is closed at once if the policy denies it |
//! | adds a pod to ambient mode, or a waypoint to a destination | keeps its path |
//!
//! A TCP proxy and ztunnel close the client's connection together with the upstream connection. So when the destination
//! stops accepting the old path, the client reconnects and takes the new path.
//!
//! An HTTP filter chain keeps the client's connection, and answers each failed request with an error such as 503. If
//! other Services share the chain, it also survives a change that gives the destination a listener of its own, such as
//! a new headless Service. The connection is then *left behind*: its requests keep the old route until the client
//! closes it. Clients such as Prometheus do so only when they restart.

use crate::mesh::index::Index;
use crate::net::Ktime;
use crate::walk::outcome::{Call, Circumstances, ClientBytes, MaybeKnown, SharedChain};
use crate::walk::shared_chain::{find_accepting_chain, find_bypassed_chain, has_chain};

/// A connection that a later change can leave behind.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OpenConnection {
    /// The requests on the connection, with the filter chain that has accepted it.
    requests: Call,
    chain: SharedChain,
}

impl OpenConnection {
    /// Opens a connection with the facts before a change. Returns `None` if no change can leave it behind. Unknown
    /// first bytes count as HTTP.
    pub fn open(index: &Index, call: &Call, as_of: Ktime) -> Option<Self> {
        let requests = as_requests(call)?;
        let chain = call.circumstances.kept_on.or_else(|| find_accepting_chain(index, &requests, as_of))?;
        Some(Self::on_chain(requests, chain))
    }

    /// Returns the connection that an earlier change may have left behind: the client's sidecar has a shared HTTP
    /// filter chain for the port, but new connections bypass it. Only observed flows show whether such a connection
    /// exists.
    pub fn opened_earlier(index: &Index, call: &Call, as_of: Ktime) -> Option<Self> {
        let requests = as_requests(call)?;
        let chain = find_bypassed_chain(index, &requests, as_of)?;
        Some(Self::on_chain(requests, chain))
    }

    fn on_chain(call: Call, chain: SharedChain) -> Self {
        let circumstances = Circumstances { kept_on: Some(chain), ..call.circumstances };
        Self { requests: Call { circumstances, ..call }, chain }
    }

    /// Returns the call that simulates further requests on this connection.
    pub fn requests(&self) -> &Call {
        &self.requests
    }

    /// Returns whether the connection stays on its filter chain with the facts after a change, while new connections
    /// take another one. Otherwise, its requests fare like those of a new connection.
    ///
    /// The old route may still work. To find out, simulate [`Self::requests`].
    pub fn is_left_behind(&self, index: &Index, as_of: Ktime) -> bool {
        has_chain(index, &self.requests, self.chain, as_of)
            && find_accepting_chain(index, &self.requests, as_of) != Some(self.chain)
    }
}

/// Returns the call as HTTP, or `None` if the client sends something else.
fn as_requests(call: &Call) -> Option<Call> {
    match call.sends {
        ClientBytes::Http { .. } => Some(call.clone()),
        ClientBytes::Unknown => {
            Some(Call { sends: ClientBytes::Http { http2: false, host: MaybeKnown::Unknown }, ..call.clone() })
        }
        ClientBytes::Nothing | ClientBytes::Tls { .. } | ClientBytes::Other => None,
    }
}
