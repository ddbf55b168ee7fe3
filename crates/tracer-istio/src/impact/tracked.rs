//! Follows one call through a change: its new connections, and a connection that is open when the change arrives.

use super::peers::{has_new_view, is_about_peers};
use super::{CallPrediction, ChangedFacts, ChangedObject, Diversion, Effect, Listener, ObjectAction};
use crate::gap::GapKind;
use crate::mesh::facts::{Kind, ObjectKey};
use crate::mesh::index::Index;
use crate::net::Ktime;
use crate::open_connection::OpenConnection;
use crate::verdict::{Class, Reason};
use crate::walk::outcome::{Call, CallSource, Caveat};
use rustc_hash::FxHashSet as HashSet;
use std::fmt;

/// A call, with what is known about it before a change.
#[derive(Clone, PartialEq, Debug)]
pub struct TrackedCall {
    pub call: Call,
    /// The prediction for a new connection.
    pub before: CallPrediction,
    /// Whether the call was seen to work. It then breaks if it is rejected after the change, even if the facts give no
    /// verdict before the change.
    pub works: bool,
    /// Whether a process listens on the destination's port, if the flows show it.
    pub listens: Option<bool>,
    pub(super) kept: Option<Box<ConnectionHistory>>,
}

/// A connection that the client may keep open through the change.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct ConnectionHistory {
    pub(super) connection: OpenConnection,
    /// The prediction for its requests, if an earlier change has left it behind already.
    earlier: Option<CallPrediction>,
    /// Whether the latest flow of the call was such a connection.
    is_seen: bool,
}

/// What a change does to a call.
#[derive(Clone, PartialEq, Debug)]
pub struct CallChange {
    pub effect: Effect,
    /// The prediction after the change. With `OldRoute::Fails`, it is the prediction for the open connection.
    pub after: CallPrediction,
    /// Why the effect is unknown. Empty for any other effect.
    pub doubts: Vec<EffectDoubt>,
    /// The effect if none of `doubts` comes true.
    pub simulated: Effect,
    pub diversion: Option<Diversion>,
    /// Set if the change does not reach an open connection of the call.
    pub old_route: Option<OldRoute>,
}

/// The fate of an open connection that keeps its old route.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum OldRoute {
    Works,
    /// Its requests are or may be rejected, while new connections are not. A restart of the client repairs the call.
    Fails,
    /// Its requests are rejected before the change too.
    FailsAlready,
}

/// A reason why the effect of a change on a call is unknown.
#[derive(Clone, PartialEq, Debug)]
pub enum EffectDoubt {
    /// The change adds this caveat, or changes its object.
    Caveat(Caveat),
    /// The change alters what the network policy of this caveat can know about the call.
    OtherPeers(Caveat),
    /// The call reaches this listener of this workload, which no container declares.
    UndeclaredPort(ObjectKey, Listener),
    /// Several outcomes are possible.
    OpenOutcome,
    /// An open connection would break, but none is known to exist.
    OpenConnection,
}

impl CallChange {
    /// Returns the first doubt that the verdicts and `old_route` do not show.
    pub fn doubt(&self) -> Option<&EffectDoubt> {
        self.doubts.iter().find(|doubt| !matches!(doubt, EffectDoubt::OpenOutcome | EffectDoubt::OpenConnection))
    }

    /// Makes the effect unknown.
    pub fn add_doubt(&mut self, doubt: EffectDoubt) {
        self.effect = Effect::Unknown;
        self.doubts.push(doubt);
    }

    /// Adds what another state of the same call leaves open, if the effect in this one is unknown.
    #[must_use]
    pub fn with_doubts_of(mut self, other: Self) -> Self {
        if self.effect == Effect::Unknown {
            self.doubts.extend(other.doubts);
            self.simulated = self.simulated.min(other.simulated);
        }
        self
    }
}

impl TrackedCall {
    /// Predicts a call that was not observed.
    pub fn new(index: &Index, call: Call, as_of: Ktime) -> Self {
        Self { before: CallPrediction::new(index, &call, as_of), call, works: false, listens: None, kept: None }
    }

    /// Adds a connection that is opened with these facts. `is_seen` is set if the client is known to open one.
    pub fn open_connection(&mut self, index: &Index, is_seen: bool, as_of: Ktime) {
        if self.kept.is_none() {
            let connection = OpenConnection::open(index, &self.call, as_of);
            self.kept = connection.map(|connection| Box::new(ConnectionHistory { connection, earlier: None, is_seen }));
        }
    }

    /// Adds a connection that an earlier change has left behind. `check` gets the prediction for its requests. It
    /// returns `None` if no such connection can be open, and otherwise whether the latest flow was one.
    pub fn add_earlier_connection(
        &mut self,
        index: &Index,
        as_of: Ktime,
        check: impl FnOnce(&CallPrediction) -> Option<bool>,
    ) {
        let Some(connection) = OpenConnection::opened_earlier(index, &self.call, as_of) else { return };
        let earlier = CallPrediction::new(index, connection.requests(), as_of);
        if let Some(is_seen) = check(&earlier) {
            self.kept = Some(Box::new(ConnectionHistory { connection, earlier: Some(earlier), is_seen }));
        }
    }

    /// Returns the worse effect of the two: on a new connection, and on the open one.
    pub fn evaluate(&self, changed: &ChangedFacts<'_>) -> CallChange {
        let new = self.evaluate_new_connection(changed);
        let Some(kept) = self.kept.as_ref().filter(|_| new.effect != Effect::Breaks) else { return new };
        let has_same_path = kept.earlier.is_none() && new.after.outcomes == self.before.outcomes;
        if has_same_path || !kept.connection.is_left_behind(changed.index(), changed.as_of) {
            return new;
        }
        let before = kept.earlier.as_ref().unwrap_or(&self.before);
        let mut open = self.compare(changed, before, changed.predict(kept.connection.requests()));
        let old_route = Some(OldRoute::Fails);
        match open.effect {
            Effect::Breaks if kept.is_seen => CallChange { old_route, ..open },
            Effect::Breaks => {
                open.add_doubt(EffectDoubt::OpenConnection);
                CallChange { old_route, simulated: Effect::None, ..open }.with_doubts_of(new)
            }
            Effect::Unknown if new.effect != Effect::Unknown => CallChange { old_route, ..open }.with_doubts_of(new),
            _ if open.after.verdict.class == Class::Rejected => {
                CallChange { old_route: Some(OldRoute::FailsAlready), ..new }
            }
            _ => CallChange { old_route: Some(OldRoute::Works), ..new }.with_doubts_of(open),
        }
    }

    pub(super) fn evaluate_new_connection(&self, changed: &ChangedFacts<'_>) -> CallChange {
        match changed.find_remaining_call(&self.call) {
            Some(call) => self.compare(changed, &self.before, changed.predict(&call)),
            None => CallChange {
                effect: Effect::None,
                after: self.before.clone(),
                doubts: Vec::new(),
                simulated: Effect::None,
                diversion: None,
                old_route: None,
            },
        }
    }

    fn compare(&self, changed: &ChangedFacts<'_>, before: &CallPrediction, after: CallPrediction) -> CallChange {
        let effect = if self.works { Effect::on_working_call(before, &after) } else { Effect::between(before, &after) };
        let is_delivered = |prediction: &CallPrediction| prediction.verdict.class != Class::Rejected;
        let (mut doubts, mut diversion) = (Vec::new(), changed.find_new_alias(&self.call));
        if is_delivered(before) && is_delivered(&after) {
            let caveats = find_caveats(&|kind, key| changed.has_changed(kind, key), before, &after)
                .into_iter()
                .chain(self.find_left_out(changed, before, &after));
            doubts.extend(caveats.cloned().map(EffectDoubt::Caveat));
            let gateway = after.caveats.iter().find(|caveat| caveat.kind() == GapKind::Gateway);
            doubts.extend(
                gateway.filter(|_| self.can_change_at_gateway(changed, &after)).cloned().map(EffectDoubt::Caveat),
            );
            doubts.extend(
                (effect == Effect::None && can_fail_more_often(changed, &after)).then_some(EffectDoubt::OpenOutcome),
            );
            let has_other_peers = has_new_view(&before.peers, &after.peers);
            let policy = after.caveats.iter().find(|caveat| has_other_peers && is_about_peers(caveat));
            doubts.extend(policy.filter(|_| !before.peers.is_empty()).cloned().map(EffectDoubt::OtherPeers));
            let lost_port =
                after.reach.find_lost_port(&before.reach).filter(|_| changed.find_probed_pod(&self.call).is_none());
            doubts.extend(lost_port.map(|(workload, port)| EffectDoubt::UndeclaredPort(workload, port)));
            diversion = after.reach.find_diversion(&before.reach);
        }
        if matches!(effect, Effect::None | Effect::Reroutes) {
            doubts.extend(self.find_doubt_at_border(changed, &after).cloned().map(EffectDoubt::Caveat));
        }
        let simulated = match effect {
            Effect::Unknown => {
                // If a network policy leaves open whether a rejected call starts to work, no choice of a proxy does.
                let policy = after.caveats.iter().find(|caveat| !is_delivered(before) && is_about_peers(caveat));
                doubts.push(policy.cloned().map_or(EffectDoubt::OpenOutcome, EffectDoubt::Caveat));
                Effect::None
            }
            Effect::None if diversion.is_some() => Effect::Reroutes,
            effect => effect,
        };
        let effect = if doubts.is_empty() { simulated } else { Effect::Unknown };
        CallChange { effect, after, doubts, simulated, diversion, old_route: None }
    }

    /// Returns a caveat if the change edits network policies whose decision depends on the unknown address or port of
    /// another cluster. The outcomes can then be equal although the call breaks.
    fn find_doubt_at_border<'p>(&self, changed: &ChangedFacts<'_>, after: &'p CallPrediction) -> Option<&'p Caveat> {
        let caveat = after.caveats.iter().find(|caveat| caveat.is_about_other_clusters())?;
        let CallSource::Pod(client) = &self.call.from else { return None };
        let is_open = after.caveats.iter().any(is_about_peers)
            || after.verdict.candidates.iter().any(|own| own.reason == Reason::NetworkPolicyDenied);
        let may_select_client = |ChangedObject { kind, key, action, .. }: &ChangedObject| {
            // A further NetworkPolicy only admits more.
            let may_narrow = matches!(kind, crate::plugin_policy!(Kind))
                || *kind == Kind::NetworkPolicy && *action != ObjectAction::Created;
            may_narrow && (key.namespace.is_empty() || key.namespace == client.namespace)
        };
        (is_open && changed.touched_objects().any(may_select_client)).then_some(caveat)
    }

    /// Removes the doubt about the routes that the requests of an observed connection take at a gateway. The caller
    /// must judge all routes of the gateway with [`super::TrackedRoutes`].
    pub fn leave_to_derived_calls(&self, change: &mut CallChange) {
        let [before, after] =
            [&self.before, &change.after].map(|own| own.gateway.as_ref().and_then(|own| own.covered_way));
        let is_about_routes = |doubt: &EffectDoubt| match doubt {
            EffectDoubt::Caveat(caveat) => caveat.kind() == GapKind::Limit,
            other => *other == EffectDoubt::OpenOutcome,
        };
        if before.is_some()
            && before == after
            && change.effect == Effect::Unknown
            && change.doubts.iter().all(is_about_routes)
        {
            change.doubts.clear();
            change.effect = change.simulated;
        }
    }

    /// Returns whether the change can decide what a gateway that is not simulated does with the call. A question covers the whole way to the
    /// backend. Among observed connections, the gateway's own show the rest of that way.
    fn can_change_at_gateway(&self, changed: &ChangedFacts<'_>, after: &CallPrediction) -> bool {
        let (is_question, root) = (self.call.request.is_some(), &changed.index().mesh_config(None).root_namespace);
        is_question && !changed.deleted_pods.is_empty()
            || changed.touched_objects().any(|ChangedObject { kind, key, .. }| {
                let is_policy = matches!(kind, Kind::AuthorizationPolicy | Kind::RequestAuthentication);
                is_question
                    || kind.is_route()
                    || matches!(kind, crate::gateway_kind!(Kind))
                    || is_policy && (key.namespace == *root || after.namespaces().contains(&key.namespace))
            })
    }

    /// Returns the parts that the facts lack of the objects on the call's path, if the change removes these parts or can
    /// interact with them. It can if it changes the call's outcome, or an object that may apply to the call.
    fn find_left_out<'p>(
        &self,
        changed: &ChangedFacts<'_>,
        before: &'p CallPrediction,
        after: &'p CallPrediction,
    ) -> impl Iterator<Item = &'p Caveat> + use<'p> {
        let client = match &self.call.from {
            CallSource::Pod(key) => Some(&key.namespace),
            CallSource::Ip(_) => None,
        };
        let namespaces = after.namespaces().iter().chain(client);
        let may_interact = before.outcomes != after.outcomes || changed.has_changed_in(namespaces);
        before
            .left_out()
            .filter(move |caveat| may_interact && !caveat.is_about_source_ranges() || !after.caveats.contains(caveat))
    }
}

/// Returns whether a route rejects a part of the call's requests, and the change may enlarge this part.
fn can_fail_more_often(changed: &ChangedFacts<'_>, after: &CallPrediction) -> bool {
    let is_by_route = |reason| matches!(reason, Reason::AnsweredByRoute | Reason::NoHealthyUpstream | Reason::NoRoute);
    after.verdict.candidates.iter().any(|own| is_by_route(own.reason))
        && changed.touched_objects().any(|own| own.kind.is_route() && after.namespaces().contains(&own.key.namespace))
}

/// Returns the caveats by which the change may break the call.
pub fn find_caveats<'p>(
    has_changed: &dyn Fn(Kind, &ObjectKey) -> bool,
    before: &'p CallPrediction,
    after: &'p CallPrediction,
) -> Vec<&'p Caveat> {
    let is_changed = |caveat: &&Caveat| match caveat.without_waypoint() {
        Caveat::Release { kind, key, .. } => has_changed(*kind, key),
        other => find_caveat_object(other).is_some_and(|(kind, key)| has_changed(kind, key)),
    };
    let known_objects: HashSet<_> = before.caveats.iter().filter_map(find_caveat_object).collect();
    let is_new = |caveat: &&Caveat| match find_caveat_object(caveat) {
        Some(object) => !known_objects.contains(&object),
        None => !before.caveats.contains(caveat),
    };
    // The simulation decides what happens without a policy. It cannot decide whether a call needs an extension.
    let is_extension = |caveat: &&Caveat| matches!(caveat, Caveat::Extension { .. } | Caveat::WaypointExtension { .. });
    let added = after.caveats.iter().filter(|caveat| is_changed(caveat) || is_new(caveat));
    let removed = before.caveats.iter().filter(|caveat| is_changed(caveat) && is_extension(caveat));
    // If several policies may allow the request, the one that does may be gone.
    let narrowed = before.caveats.iter().find(is_changed).and(after.caveats.iter().find(|own| is_policy(own)));
    added.chain(removed).chain(narrowed).collect()
}

fn is_policy(caveat: &Caveat) -> bool {
    matches!(find_caveat_object(caveat), Some((Kind::AuthorizationPolicy, _)))
}

/// Returns the policy or extension that a caveat is about.
pub fn find_caveat_object(caveat: &Caveat) -> Option<(Kind, &ObjectKey)> {
    match caveat {
        Caveat::AuthorizationPolicy { policy, .. } => Some((Kind::AuthorizationPolicy, policy)),
        Caveat::UnknownToken { policy, .. } => Some((Kind::RequestAuthentication, policy)),
        Caveat::Extension { kind, key, .. } | Caveat::WaypointExtension { kind, key } => Some((*kind, key)),
        Caveat::WaypointPolicy(caveat) => find_caveat_object(caveat),
        _ => None,
    }
}

impl fmt::Display for EffectDoubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Caveat(caveat) => caveat.fmt(f),
            Self::OtherPeers(caveat) => {
                write!(
                    f,
                    "the labels, the service account, the port or the policies of the call's pods change, and {caveat}"
                )
            }
            Self::UndeclaredPort(workload, listener) => write!(
                f,
                "the call reaches {listener} of {workload}, which no container declares after the change; it breaks \
                 unless a process listens there"
            ),
            Self::OpenOutcome => f.write_str(
                "the effect depends on the endpoint that the proxy picks, or on the path or headers of a request",
            ),
            Self::OpenConnection => f.write_str("a connection that the client keeps open would break"),
        }
    }
}
