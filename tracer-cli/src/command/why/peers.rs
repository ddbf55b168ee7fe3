//! Notices from the records alone that a pod runs on a node whose records are missing.

use super::call::hash;
use super::outline::RecordNames;
use super::subject::Subject;
use std::collections::{BTreeMap, HashSet};

/// The largest number of peers that are remembered.
const MAX_PEERS: usize = 100_000;

/// The two ends of the subject's connections between nodes.
#[derive(Debug, Default)]
pub(super) struct RemotePeers {
    /// The clients and servers that a record shows on another node, as `namespace/name`, by a hash of that.
    remote: BTreeMap<u64, String>,
    /// The hashes of the clients and servers whose own node has reported a flow.
    local: HashSet<u64>,
}

impl RemotePeers {
    /// Adds a flow of an application. `leaves_node` returns whether the client's sidecar reached a sidecar elsewhere.
    pub(super) fn add(
        &mut self,
        subject: &Subject,
        names: &RecordNames<'_>,
        by_source: bool,
        leaves_node: impl FnOnce() -> bool,
    ) {
        let client = names.client.namespace.zip(names.client.pod);
        let servers = [names.server.namespace.zip(names.server.workload), names.service()];
        let (local, remote) = if by_source { ([client, None], servers[0].or(servers[1])) } else { (servers, client) };
        self.local.extend(local.into_iter().flatten().map(hash));
        let Some(peer @ (namespace, name)) = remote.filter(|_| self.remote.len() < MAX_PEERS) else { return };
        if !self.remote.contains_key(&hash(peer)) && (!by_source || leaves_node()) {
            let full_name = format!("{namespace}/{name}");
            // The client's node sees every failure of its calls, so a server matters only if it is the subject.
            if !by_source || subject.includes(&full_name) {
                self.remote.insert(hash(peer), full_name);
            }
        }
    }

    pub(super) fn find_unseen(&self) -> Option<&str> {
        self.remote.iter().filter(|(peer, _)| !self.local.contains(peer)).map(|(_, name)| &**name).min()
    }
}
