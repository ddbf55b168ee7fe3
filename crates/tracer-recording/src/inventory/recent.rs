//! A small table that counts recent flows before they are added to the inventory.
//!
//! Each lookup in the inventory takes about a microsecond on the engine's thread. Most flows repeat a distinct
//! connection that was seen a moment ago. This table counts these repeats, and the inventory later gets only their
//! totals.

use super::ConnectionStats;
use rustc_hash::FxBuildHasher;
use std::collections::HashMap;
use std::hash::BuildHasher;
use tracer_engine::record::{Attribution, FlowRecord, Reporter};
use tracer_istio::impact::DistinctConnection;
use tracer_istio::walk::outcome::Call;

/// The maximum number of connections in the table. A full table needs at most 1.5 MB.
const MAX_RECENT: usize = 2048;

/// Recent distinct connections, keyed by their hash. If two connections have the same hash, only the first is counted
/// here.
#[derive(Debug, Default)]
pub(super) struct RecentConnections(HashMap<u64, RecentConnection, FxBuildHasher>);

/// A connection of the inventory, with the statistics of the flows that the inventory has not counted yet.
#[derive(Debug)]
pub(super) struct RecentConnection {
    client: Attribution,
    server: Attribution,
    call: Call,
    pub(super) connection: DistinctConnection,
    pub(super) reporter: Reporter,
    pub(super) flows: Option<ConnectionStats>,
}

impl RecentConnections {
    /// Counts a flow if its connection is in the table. Returns whether the flow was counted.
    pub(super) fn count(&mut self, flow: &FlowRecord, call: &Call, stats: &ConnectionStats) -> bool {
        let Some(recent) = self.0.get_mut(&hash(flow, call)).filter(|recent| recent.is_connection_of(flow, call))
        else {
            return false;
        };
        match &mut recent.flows {
            Some(flows) => flows.merge(stats),
            none => *none = Some(*stats),
        }
        true
    }

    /// Adds the connection of a flow to the table, so that its later flows are counted here. The table does not count
    /// `flow` itself, so the caller must add `flow` to the inventory directly.
    pub(super) fn add(&mut self, flow: &FlowRecord, call: &Call, connection: DistinctConnection) {
        self.0.entry(hash(flow, call)).or_insert_with(|| RecentConnection {
            client: flow.client.identity.clone(),
            server: flow.server.identity.clone(),
            call: call.clone(),
            connection,
            reporter: flow.reporter,
            flows: None,
        });
    }

    pub(super) fn is_full(&self) -> bool {
        self.0.len() >= MAX_RECENT
    }

    /// Removes and returns all connections.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = RecentConnection> {
        std::mem::take(&mut self.0).into_values()
    }
}

impl RecentConnection {
    fn is_connection_of(&self, flow: &FlowRecord, call: &Call) -> bool {
        let Self { client, server, call: known, connection: _, reporter, flows: _ } = self;
        *reporter == flow.reporter
            && known == call
            && *client == flow.client.identity
            && *server == flow.server.identity
    }
}

/// Returns the hash of a flow's call. A hostile pod can choose calls whose hashes collide. A collision costs only time:
/// a call whose hash is already taken is counted in the inventory directly.
fn hash(flow: &FlowRecord, call: &Call) -> u64 {
    FxBuildHasher.hash_one((flow.client.ip, flow.server.ip, call.to, &call.sends, call.uid, flow.reporter))
}
