//! Evaluates connections before and after a change, and groups them by effect and destination.

use super::connections::{SeenConnection, SeenConnections};
use crate::command::text::count;
use jiff::Timestamp;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use tracer_api::{Fix, ImpactCaller, ImpactGroup, ImpactVerdict, Limitation, NamespaceImpact};
use tracer_istio::impact::{
    CallPrediction, ChangedFacts, DistinctConnection, Effect, Peer, UnresolvedPeer, WorkloadPods,
};
use tracer_istio::mesh::index::Index;
use tracer_istio::net::{Ktime, Name};
use tracer_istio::verdict::{Class, VerdictText};
use tracer_istio::walk::outcome::Call;
use tracer_recording::inventory::LastVerdict;

/// The largest number of clients that a group names.
pub(super) const MAX_CALLERS: usize = 20;
/// The largest number of missing destinations that a limitation names.
const MAX_NAMED_SERVERS: usize = 5;

/// A distinct connection, with its predicted verdicts before and after the change.
pub(super) struct EvaluatedConnection {
    pub(super) connection: DistinctConnection,
    /// The server's namespace before the change. The change may delete the Service behind a NodePort.
    pub(super) server_namespace: Option<Name>,
    pub(super) count: u64,
    pub(super) last: Timestamp,
    last_verdict: LastVerdict,
    /// Whether the client's node reported the connection.
    by_source: bool,
    /// The call that the client would make with the current facts. An error if the client or the server is missing from
    /// the facts.
    pub(super) call: Result<Call, UnresolvedPeer>,
    pub(super) before: Option<CallPrediction>,
    pub(super) after: Option<CallPrediction>,
    pub(super) effect: Effect,
}

/// The fields that all connections of a group have in common.
#[derive(PartialEq, Eq, Hash)]
struct GroupKey {
    effect: Effect,
    before: ImpactVerdict,
    after: ImpactVerdict,
    to: String,
    why: Option<String>,
}

impl EvaluatedConnection {
    /// Predicts all connections with the current facts.
    pub(super) fn predict_all(index: &Index, seen: &SeenConnections, as_of: Ktime) -> Vec<Self> {
        let pods = WorkloadPods::new(index);
        let mut connections: Vec<Self> =
            seen.merge_reports().into_iter().map(|seen| Self::predict(index, &pods, seen, as_of)).collect();
        // Put the most frequent connections first, because `find_fixes` makes a fix for the first connection of each
        // group. The last part of the sort key breaks ties, so that every run prints the same fix.
        connections.sort_by_cached_key(|known| {
            let connection = known.connection.clone();
            (Reverse(known.count), known.describe_server(), connection.client.to_string(), connection)
        });
        connections
    }

    fn predict(
        index: &Index,
        pods: &WorkloadPods,
        (connection, stats, by_source): SeenConnection,
        as_of: Ktime,
    ) -> Self {
        let call = connection.to_call(index, pods, Some(stats.address()));
        Self {
            before: call.as_ref().ok().map(|call| CallPrediction::new(index, call, as_of)),
            after: None,
            effect: Effect::None,
            server_namespace: connection.server_namespace(index).cloned(),
            count: stats.count.into(),
            last: stats.last(),
            last_verdict: stats.verdict,
            by_source,
            call,
            connection,
        }
    }

    /// Predicts the connection after the change, and stores the effect.
    pub(super) fn compare(&mut self, changed: &ChangedFacts<'_>) {
        self.after = self.call.as_ref().ok().map(|call| changed.predict(call));
        self.effect = self.effect_of(self.after.as_ref());
    }

    /// Returns the effect that the facts in `changed` have on this connection, without storing the effect. `find_fixes`
    /// uses this method to try the change together with its fixes.
    pub(super) fn effect_with(&self, changed: &ChangedFacts<'_>) -> Effect {
        self.effect_of(self.call.as_ref().ok().map(|call| changed.predict(call)).as_ref())
    }

    fn effect_of(&self, after: Option<&CallPrediction>) -> Effect {
        let (Some(before), Some(after)) = (&self.before, after) else {
            return match &self.call {
                Err(UnresolvedPeer::Client(_) | UnresolvedPeer::Replica(_)) => Effect::Unknown,
                _ => Effect::None,
            };
        };
        let was_rejected = self.has_failed();
        let effect = if was_rejected { Effect::between } else { Effect::on_working_call };
        match effect(before, after) {
            Effect::None => Effect::None,
            _ if !self.is_prediction_reliable() => Effect::Unknown,
            // The call is predicted to work before the change, but its last flow was rejected. The change cannot break
            // a call that already fails.
            Effect::Breaks if was_rejected => Effect::None,
            // The call is predicted to fail before the change, but its last flow was not rejected. The change has
            // nothing to repair.
            Effect::Mends if !was_rejected => Effect::None,
            effect => effect,
        }
    }

    /// Returns whether the last flow of this distinct connection was rejected.
    pub(super) fn has_failed(&self) -> bool {
        self.last_verdict.class == Class::Rejected
    }

    /// Returns whether the prediction can be trusted. Returns `true` whenever the client's node reported the
    /// connection.
    ///
    /// The server's node does not know which address the client connected to, because the client's proxy may have
    /// replaced the address. If only the server's node reported the connection, the simulated call may therefore be
    /// wrong. To check the simulated call, this method compares two verdicts: the predicted verdict before the change,
    /// and the verdict of the last observed flow. Both must have the same `reason`.
    fn is_prediction_reliable(&self) -> bool {
        let reason = self.before.as_ref().and_then(|before| before.verdict.reason);
        self.by_source || reason == self.last_verdict.reason
    }

    /// Returns why the effect is not known.
    fn describe_doubt(&self) -> Option<String> {
        if self.effect != Effect::Unknown {
            return None;
        }
        Some(match &self.call {
            Err(missing) => missing.to_string(),
            Ok(_) if !self.connection.sends.is_known() => "the effect depends on the first bytes, which were not seen".to_owned(),
            Ok(_) if !self.is_prediction_reliable() => {
                "the called address is known only to the client's node, which did not report the connection (-A reads all nodes)"
                    .to_owned()
            }
            Ok(_) => "the effect depends on the endpoint that the proxy picks, or on the path or headers of a request".to_owned(),
        })
    }

    fn describe_server(&self) -> String {
        let DistinctConnection { server, port, sends, .. } = &self.connection;
        match (server, &sends.name) {
            (Peer::Outside, Some(name)) => format!("{name}:{port}"),
            (Peer::Address(ip), _) if ip.is_ipv6() => format!("[{ip}]:{port}"),
            _ => format!("{server}:{port}"),
        }
    }
}

/// Groups the connections that the change affects. Also returns one index into `connections` for each group. This index
/// identifies the group's most frequent connection.
pub(super) fn group_connections(connections: &[EvaluatedConnection]) -> (Vec<ImpactGroup>, Vec<usize>) {
    let mut groups: Vec<(ImpactGroup, usize)> = Vec::new();
    let mut positions: HashMap<GroupKey, usize> = HashMap::new();
    let mut callers: HashMap<(usize, String), usize> = HashMap::new();
    for (position, connection) in connections.iter().enumerate() {
        if connection.effect == Effect::None {
            continue;
        }
        let index = *positions.entry(GroupKey::new(connection)).or_insert_with_key(|key| {
            groups.push((key.to_group(connection), position));
            groups.len() - 1
        });
        let (group, from) = (&mut groups[index].0, connection.connection.client.to_string());
        let caller = *callers.entry((index, from)).or_insert_with_key(|(_, from)| {
            group.callers.push(ImpactCaller { from: from.clone(), connections: 0, flows: 0, last: connection.last });
            group.callers.len() - 1
        });
        let caller = &mut group.callers[caller];
        for (connections, flows, last) in [
            (&mut group.connections, &mut group.flows, &mut group.last),
            (&mut caller.connections, &mut caller.flows, &mut caller.last),
        ] {
            *connections += 1;
            *flows += connection.count;
            *last = connection.last.max(*last);
        }
    }
    groups.sort_by_key(|(group, example)| (connections[*example].effect, Reverse(group.flows)));
    for (group, _) in &mut groups {
        group.callers.sort_by(|a, b| (b.flows, &a.from).cmp(&(a.flows, &b.from)));
        group.callers.truncate(MAX_CALLERS);
    }
    groups.into_iter().unzip()
}

/// Counts the connections between each pair of namespaces, by their effect and by their class after the change.
pub(super) fn group_by_namespace(connections: &[EvaluatedConnection]) -> Vec<NamespaceImpact> {
    let mut edges: BTreeMap<(Effect, Name, Name, Class), (u64, u64)> = BTreeMap::new();
    for EvaluatedConnection { connection, server_namespace, count, after, effect, last_verdict, .. } in connections {
        let class = after.as_ref().map_or(last_verdict.class, |after| after.verdict.class);
        let to = server_namespace.clone().unwrap_or_else(|| connection.server.namespace());
        let key = (*effect, connection.client.namespace(), to, class);
        let (connections, flows) = edges.entry(key).or_default();
        *connections += 1;
        *flows += count;
    }
    let to_public = |((effect, from, to, class), (connections, flows)): ((Effect, Name, Name, Class), (u64, u64))| {
        NamespaceImpact { effect: effect.code().into(), from, to, class: class.code().into(), connections, flows }
    };
    edges.into_iter().map(to_public).collect()
}

/// Describes the connections whose destination is gone. No change can break them.
pub(super) fn describe_missing_servers(connections: &[EvaluatedConnection]) -> Option<Limitation> {
    let missing: BTreeSet<String> = connections
        .iter()
        .filter_map(|connection| match &connection.call {
            Err(UnresolvedPeer::Server(server)) => Some(server.to_string()),
            _ => None,
        })
        .collect();
    (!missing.is_empty()).then(|| Limitation { code: "gone".into(), says: list_missing_servers(&missing) })
}

fn list_missing_servers(missing: &BTreeSet<String>) -> String {
    let destinations = count(missing.len() as u64, "destination");
    let reason = if missing.len() == 1 { "it no longer exists" } else { "they no longer exist" };
    let names = missing.iter().take(MAX_NAMED_SERVERS).map(String::as_str).collect::<Vec<_>>().join(", ");
    let more = match missing.len().saturating_sub(MAX_NAMED_SERVERS) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    format!("the answer leaves out {destinations}, because {reason}: {names}{more}")
}

impl GroupKey {
    fn new(connection: &EvaluatedConnection) -> Self {
        let verdict = |prediction: &Option<CallPrediction>| match prediction {
            Some(prediction) => prediction.into(),
            None => ImpactVerdict {
                class: Class::Undetermined.code().into(),
                reason: None,
                cause: None,
                security: "unknown".into(),
            },
        };
        Self {
            effect: connection.effect,
            before: verdict(&connection.before),
            after: verdict(&connection.after),
            to: connection.describe_server(),
            why: connection.describe_doubt(),
        }
    }

    /// Returns an empty group for this key. `group_connections` fills in its clients and counts.
    fn to_group(&self, example: &EvaluatedConnection) -> ImpactGroup {
        let is_outside = matches!(example.connection.server, Peer::Outside | Peer::Address(_));
        let text = example.after.as_ref().map(|after| after.verdict.text(is_outside));
        let VerdictText { explanation, remedy, .. } = text.unwrap_or_else(tracer_istio::verdict::undetermined_text);
        ImpactGroup {
            effect: self.effect.code().into(),
            before: self.before.clone(),
            after: self.after.clone(),
            to: self.to.clone(),
            callers: Vec::new(),
            connections: 0,
            flows: 0,
            last: example.last,
            why: self.why.clone(),
            explanation: explanation.to_owned(),
            remedy: remedy.to_owned(),
            fix: Fix::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_missing_servers_and_marks_a_cut_list() {
        let text = |names: &str| list_missing_servers(&names.split(' ').map(str::to_owned).collect());
        assert_eq!(text("a"), "the answer leaves out 1 destination, because it no longer exists: a");
        assert!(text("a b c d e").ends_with("5 destinations, because they no longer exist: a, b, c, d, e"));
        assert!(text("a b c d e f g").ends_with(": a, b, c, d, e and 2 more"));
    }
}
