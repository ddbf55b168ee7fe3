//! Evaluates connections before and after a change, and groups them by effect and destination.

use super::connections::{SeenConnection, SeenConnections};
use super::coverage::UnknownEffects;
use super::review::ReviewedCall;
use crate::command::text::count;
use jiff::Timestamp;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use tracer_api::{Fix, ImpactCaller, ImpactGroup, ImpactVerdict, NamespaceImpact};
use tracer_istio::gap::GapKind;
use tracer_istio::impact::{
    CallChange, CallPrediction, DistinctConnection, Diversion, Effect, EffectDoubt, OldRoute, Peer, TrackedCall,
    UnresolvedPeer, WorkloadPods,
};
use tracer_istio::mesh::index::{DataplaneMode, Index};
use tracer_istio::net::{Endpoint, Ktime, Name};
use tracer_istio::verdict::{Class, Security, VerdictText};
use tracer_istio::walk::outcome::CallSource;
use tracer_recording::inventory::{ConnectionStats, LastVerdict};

/// The largest number of clients that a group names.
pub(super) const MAX_CALLERS: usize = 20;
/// The largest number of items that a limitation names.
const MAX_NAMED: usize = 5;
/// By how many seconds the clocks of a node and of the API server may differ.
const CLOCK_SKEW: i64 = 2;

/// The note for a call that breaks only while some pods do not follow their namespace's new label for injection.
pub(super) const UNTIL_RESTART: &str = "until all pods of the call have restarted with the new setting for sidecars";

/// The explanation and the remedy for connections that fail on their old route.
const OLD_ROUTE_TEXT: (&str, &str) = (
    "The client's sidecar keeps such a connection open, and answers each request on it with an error.",
    "Restart the client after it has its new route, and before the old one is rejected.",
);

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
    pub(super) call: Result<TrackedCall, UnresolvedPeer>,
    /// What the simulation finds.
    pub(super) change: Option<CallChange>,
    /// The effect in `change`, corrected by what the last flow showed.
    pub(super) effect: Effect,
    /// As in [`ReviewedCall`].
    pub(super) awaits_restart: bool,
    /// Whether the call had one flow, which got no verdict, to a port that the pod may not declare. Such a call may
    /// never have worked, so no patch opens its port. A client with a sidecar needs no open port, and never counts.
    pub(super) is_stray: bool,
    /// Whether the pods of the last flow still run, so that its connection can be open.
    can_be_open: bool,
}

/// The fields that all connections of a group have in common.
#[derive(PartialEq, Eq, Hash)]
struct GroupKey {
    effect: Effect,
    before: ImpactVerdict,
    after: ImpactVerdict,
    to: String,
    why: Option<String>,
    diverted_to: Option<String>,
    open_connections: bool,
}

impl EvaluatedConnection {
    /// Predicts all connections with the current facts.
    pub(super) fn predict_all(index: &Index, seen: &SeenConnections, as_of: Ktime) -> Vec<Self> {
        let pods = WorkloadPods::new(index);
        let mut connections: Vec<Self> =
            seen.merge_reports().into_iter().map(|seen| Self::predict(index, &pods, seen, as_of)).collect();
        // Put the most frequent connections first, because the search for fixes ends after a number of
        // them. The last part of the sort key breaks ties, so that every run prints the same fix.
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
        let can_be_open = |time: Timestamp| {
            let peers = [&connection.client, &connection.server];
            peers.iter().all(|peer| pods.has_pod_since(peer, time.as_second() + CLOCK_SKEW))
        };
        let track = |call| {
            let mut call = TrackedCall::new(index, call, as_of);
            call.works = stats.verdict.class != Class::Rejected;
            // A single flow can be a probe of a closed port, which looks delivered from the client's node.
            call.listens = (call.works && stats.count > 1).then_some(true);
            let new = &call.before.verdict;
            let is_last_other = (stats.verdict.reason, stats.verdict.security) != (new.reason, new.security);
            let plaintext = stats.last_plaintext().filter(|_| new.security == Security::MutualTls);
            if is_last_other || plaintext.is_some() {
                call.add_earlier_connection(index, as_of, |earlier| {
                    find_earlier_flow(&stats, earlier, is_last_other, plaintext, can_be_open)
                });
            }
            call
        };
        let call = connection.to_call(index, pods, Some(stats.address())).map(track);
        Self {
            is_stray: stats.count == 1
                && stats.verdict.class == Class::Undetermined
                && !matches!(connection.client, Peer::Workload { mesh: DataplaneMode::Sidecar, .. })
                && call.as_ref().is_ok_and(|own| has_unrecorded_port(index, own.call.to, as_of)),
            call,
            change: None,
            effect: Effect::None,
            awaits_restart: false,
            can_be_open: can_be_open(stats.last()),
            server_namespace: connection.server_namespace(index).cloned(),
            count: stats.count.into(),
            last: stats.last(),
            last_verdict: stats.verdict,
            by_source,
            connection,
        }
    }

    /// Assumes that a connection which was opened with these facts is still open. A client that keeps none open is
    /// indistinguishable. If the pods of the last flow are gone, their successors may have opened one unseen.
    pub(super) fn open(&mut self, index: &Index, as_of: Ktime) {
        if let Ok(call) = &mut self.call
            && let CallSource::Pod(client) = &call.call.from
            && index.pod(client).is_some_and(|pod| !pod.gone)
        {
            call.open_connection(index, self.can_be_open, as_of);
        }
    }

    /// Stores what a change does to the call. `None` if the call cannot be simulated.
    pub(super) fn set_change(&mut self, reviewed: Option<ReviewedCall>) {
        self.awaits_restart = reviewed.as_ref().is_some_and(|reviewed| reviewed.awaits_restart);
        self.change = reviewed.map(|reviewed| reviewed.change);
        let was_rejected = self.has_failed();
        self.effect = match self.change.as_ref().map(|change| change.effect) {
            None if matches!(self.call, Err(UnresolvedPeer::Client(_) | UnresolvedPeer::Replica(_))) => Effect::Unknown,
            None | Some(Effect::None) => Effect::None,
            _ if !self.is_prediction_reliable() => Effect::Unknown,
            // The call is predicted to work before the change, but its last flow was rejected. The change cannot break
            // a call that already fails.
            Some(Effect::Breaks) if was_rejected => Effect::None,
            // The call is predicted to fail before the change, but its last flow was not rejected. The change has
            // nothing to repair.
            Some(Effect::Mends) if !was_rejected => Effect::None,
            Some(effect) => effect,
        };
    }

    pub(super) fn before(&self) -> Option<&CallPrediction> {
        self.call.as_ref().ok().map(|call| &call.before)
    }

    pub(super) fn after(&self) -> Option<&CallPrediction> {
        self.change.as_ref().map(|change| &change.after)
    }

    pub(super) fn diversion(&self) -> Option<&Diversion> {
        self.change.as_ref()?.diversion.as_ref().filter(|_| self.effect != Effect::None)
    }

    /// Returns whether the change fails only for a connection that is open already.
    fn fails_on_old_route(&self) -> bool {
        self.change.as_ref().is_some_and(|change| change.old_route == Some(OldRoute::Fails))
    }

    pub(super) fn needs_repair(&self) -> bool {
        self.to_repair().is_some() && (self.effect == Effect::Breaks || self.fails_on_old_route())
    }

    /// Returns the call and its change, if the call works now and a fix must keep it working.
    pub(super) fn to_repair(&self) -> Option<(&TrackedCall, &CallChange)> {
        let is_relevant = self.is_prediction_reliable() || self.fails_on_old_route();
        self.call.as_ref().ok().filter(|call| call.works && is_relevant && !self.is_stray).zip(self.change.as_ref())
    }

    /// Returns the namespaces of the client and of the server.
    pub(super) fn namespaces(&self) -> impl Iterator<Item = Name> {
        self.server_namespace.clone().into_iter().chain([self.connection.client.namespace()])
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
        let reason = self.before().and_then(|before| before.verdict.reason);
        self.by_source || reason == self.last_verdict.reason
    }

    /// Returns why the effect is not known, or why it does not concern all connections of the call.
    fn describe_doubt(&self) -> Option<String> {
        match &self.change {
            Some(change) if self.fails_on_old_route() => return Some(describe_old_route(change)),
            _ if self.awaits_restart => {
                return Some(UNTIL_RESTART.to_owned());
            }
            _ if self.effect != Effect::Unknown => return None,
            Some(change) if change.doubt().is_some() => return change.doubt().map(ToString::to_string),
            _ => {}
        }
        Some(self.find_open_input().1)
    }

    /// Returns why the simulation leaves the effect open, if no caveat is the reason.
    fn find_open_input(&self) -> (GapKind, String) {
        match &self.call {
            Err(missing) => (GapKind::Gone, missing.to_string()),
            Ok(_) if self.is_stray && self.change.is_none() => {
                (GapKind::OpenOutcome, "a single flow without a verdict may be a call that works".to_owned())
            }
            Ok(_) if !self.connection.sends.is_known() => {
                (GapKind::FirstBytes, "the effect depends on the first bytes, which were not seen".to_owned())
            }
            Ok(_) if !self.is_prediction_reliable() => {
                let why = "the called address is known only to the client's node, which did not report the connection \
                           (-A reads all nodes)";
                (GapKind::Node, why.to_owned())
            }
            Ok(_) => (GapKind::OpenOutcome, EffectDoubt::OpenOutcome.to_string()),
        }
    }

    /// Adds the reasons for an unknown effect. `doubts` has those that the simulation found.
    pub(super) fn add_unknown_effect(&self, doubts: &[EffectDoubt], unknown: &mut UnknownEffects) {
        let call = self.describe_call();
        let (open, others): (Vec<_>, Vec<_>) = doubts.iter().cloned().partition(|own| *own == EffectDoubt::OpenOutcome);
        unknown.add_doubts(&others, &call);
        if others.is_empty() || !open.is_empty() || !self.is_prediction_reliable() {
            let (kind, why) = self.find_open_input();
            unknown.add(kind, why, &call);
        }
    }

    pub(super) fn describe_call(&self) -> String {
        format!("{} -> {}", self.connection.client, self.describe_server())
    }

    pub(super) fn describe_server(&self) -> String {
        let DistinctConnection { server, port, sends, .. } = &self.connection;
        match (server, &sends.name) {
            (Peer::Outside, Some(name)) => format!("{name}:{port}"),
            (Peer::Address(ip), _) if ip.is_ipv6() => format!("[{ip}]:{port}"),
            _ => format!("{server}:{port}"),
        }
    }
}

/// Returns whether the facts leave open that the pod at this address declares the port. The tapes of older versions
/// lack the ports of containers.
fn has_unrecorded_port(index: &Index, to: Endpoint, as_of: Ktime) -> bool {
    index.pod_at(to.ip, as_of).is_some_and(|pod| {
        pod.template.container_ports.is_none()
            && pod.template.named_ports.iter().all(|port| port.number != to.port)
            && index.services_with_endpoint(to.ip).all(|(_, _, target)| target != to.port)
    })
}

/// Names the clients whose open connections are on an old route, unless the change breaks them.
pub(super) fn describe_old_routes(connections: &[EvaluatedConnection]) -> Vec<String> {
    let describe = |(route, text): (OldRoute, &str)| {
        let is_on_route = |own: &&EvaluatedConnection| own.change.as_ref().and_then(|own| own.old_route) == Some(route);
        let clients = connections.iter().filter(is_on_route).map(|own| own.connection.client.to_string()).collect();
        Some(format!("open connections of these clients {text} until the client restarts: {}", name_some(&clients)?))
    };
    let routes =
        [(OldRoute::FailsAlready, "are rejected on their old route"), (OldRoute::Works, "keep their old route")];
    routes.into_iter().filter_map(describe).collect()
}

/// Checks whether a flow took the route of `earlier`, and can still be open. Returns whether that was the last flow.
fn find_earlier_flow(
    stats: &ConnectionStats,
    earlier: &CallPrediction,
    is_last_other: bool,
    plaintext: Option<Timestamp>,
    can_be_open: impl Fn(Timestamp) -> bool,
) -> Option<bool> {
    let is_last = is_last_other && stats.verdict.security == earlier.verdict.security;
    let plaintext = plaintext.filter(|_| earlier.verdict.security != Security::MutualTls);
    let time = if is_last { Some(stats.last()) } else { plaintext };
    time.is_some_and(can_be_open).then_some(is_last)
}

/// Describes a change that fails only for connections which are open already.
pub(super) fn describe_old_route(change: &CallChange) -> String {
    let mut text =
        "new connections work, but one that the client keeps open stays on its old listener until the client \
                    restarts"
            .to_owned();
    if let Some(doubt) = change.doubt() {
        text = format!("{text}, and there {doubt}");
    }
    text
}

/// Groups the connections that the change affects. Also returns the indexes into `connections` of each group's members,
/// the most frequent first.
pub(super) fn group_connections(connections: &[EvaluatedConnection]) -> (Vec<ImpactGroup>, Vec<Vec<usize>>) {
    let mut groups: Vec<(ImpactGroup, Vec<usize>)> = Vec::new();
    let mut positions: HashMap<GroupKey, usize> = HashMap::new();
    let mut callers: HashMap<(usize, String), usize> = HashMap::new();
    for (position, connection) in connections.iter().enumerate() {
        if connection.effect == Effect::None {
            continue;
        }
        let index = *positions.entry(GroupKey::new(connection)).or_insert_with_key(|key| {
            groups.push((key.to_group(connection), Vec::new()));
            groups.len() - 1
        });
        groups[index].1.push(position);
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
    groups.sort_by_key(|(group, members)| (connections[members[0]].effect, Reverse(group.flows)));
    for (group, _) in &mut groups {
        group.callers.sort_by(|a, b| (b.flows, &a.from).cmp(&(a.flows, &b.from)));
        group.callers.truncate(MAX_CALLERS);
    }
    groups.into_iter().unzip()
}

/// Counts the connections between each pair of namespaces, by their effect and by their class after the change.
pub(super) fn group_by_namespace(connections: &[EvaluatedConnection]) -> Vec<NamespaceImpact> {
    let mut edges: BTreeMap<(Effect, Name, Name, Class), (u64, u64)> = BTreeMap::new();
    for EvaluatedConnection { connection, server_namespace, count, change, effect, last_verdict, .. } in connections {
        let class = change.as_ref().map_or(last_verdict.class, |change| change.after.verdict.class);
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
pub(super) fn describe_missing_servers(connections: &[EvaluatedConnection]) -> Option<String> {
    let missing: BTreeSet<String> = connections
        .iter()
        .filter_map(|connection| match &connection.call {
            Err(UnresolvedPeer::Server(server)) => Some(server.to_string()),
            _ => None,
        })
        .collect();
    (!missing.is_empty()).then(|| list_missing_servers(&missing))
}

fn list_missing_servers(missing: &BTreeSet<String>) -> String {
    let destinations = count(missing.len() as u64, "destination");
    let reason = if missing.len() == 1 { "it no longer exists" } else { "they no longer exist" };
    format!("the answer leaves out {destinations}, because {reason}: {}", name_some(missing).unwrap_or_default())
}

/// Returns a text such as `a, b and 2 more`, or `None` if there are no names.
pub(super) fn name_some(names: &BTreeSet<String>) -> Option<String> {
    let first = names.iter().take(MAX_NAMED).map(String::as_str).collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(MAX_NAMED) {
        0 => (!names.is_empty()).then_some(first),
        more => Some(format!("{first} and {more} more")),
    }
}

impl GroupKey {
    fn new(connection: &EvaluatedConnection) -> Self {
        let verdict = |prediction: Option<&CallPrediction>| match prediction {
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
            before: verdict(connection.before()),
            after: verdict(connection.after()),
            to: connection.describe_server(),
            why: connection.describe_doubt(),
            diverted_to: connection.diversion().map(ToString::to_string),
            open_connections: connection.fails_on_old_route(),
        }
    }

    /// Returns an empty group for this key. `group_connections` fills in its clients and counts.
    fn to_group(&self, example: &EvaluatedConnection) -> ImpactGroup {
        let is_outside = matches!(example.connection.server, Peer::Outside | Peer::Address(_));
        let text = example.after().map(|after| after.verdict.text(is_outside));
        let VerdictText { explanation, remedy, .. } = text.unwrap_or_else(tracer_istio::verdict::undetermined_text);
        let (explanation, remedy) = if self.open_connections { OLD_ROUTE_TEXT } else { (explanation, remedy) };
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
            diverted_to: self.diverted_to.clone(),
            open_connections: self.open_connections,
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
