//! Judges the routes of gateways by the calls that `gateway_calls` derives before and after a change.
//!
//! The calls from before show what the change takes away. Those from after show which requests a new route takes over.

use super::{CallChange, CallPrediction, ChangedFacts, Effect, EffectDoubt, TrackedCall};
use crate::gap::GapKind;
use crate::gateway_calls::{RouteCall, find_route_calls};
use crate::mesh::facts::{Kind, ObjectKey};
use crate::mesh::gateway::ObjectField;
use crate::mesh::gateway::certificate::list_certificates;
use crate::mesh::gateway::orphans::{Orphan, find_orphans};
use crate::mesh::index::Index;
use crate::net::{Ktime, Name};
use crate::verdict::{Cause, Class, Reason, Verdict};
use crate::walk::outcome::Caveat;
use rustc_hash::FxHashSet as HashSet;

/// The gateways in one state of the facts.
#[derive(Debug)]
pub struct GatewayState {
    calls: Vec<RouteCall>,
    pub orphans: Vec<Orphan>,
    /// The Secrets that the servers use, each with its Gateway.
    pub certificates: Vec<(ObjectField, ObjectKey)>,
}

/// The derived calls of both states, with their predictions before the change.
#[derive(Debug)]
pub struct TrackedRoutes {
    routes: Vec<TrackedRoute>,
    /// The calls of all routes, in their order.
    calls: Vec<TrackedCall>,
}

#[derive(Debug)]
struct TrackedRoute {
    derived: RouteCall,
    is_new: bool,
    /// Whether the change replaces a regular expression of the route. One call cannot show what the new one lacks.
    loses_expression: bool,
}

/// What a change does to the calls of one route for one host.
#[derive(Clone, PartialEq, Debug)]
pub struct RouteChange {
    pub url: String,
    /// `None` for a call that is not HTTP.
    pub method: Option<Name>,
    pub gateway: ObjectKey,
    pub route: ObjectField,
    /// Whether only the objects of the change give rise to this call.
    pub is_new: bool,
    pub before: CallPrediction,
    pub change: CallChange,
}

impl GatewayState {
    pub fn new(index: &Index, as_of: Ktime) -> Self {
        let certificates = list_certificates(index, as_of);
        Self { calls: find_route_calls(index, as_of), orphans: find_orphans(index, as_of), certificates }
    }
}

impl TrackedRoutes {
    /// `index` has the facts before the change.
    pub fn new(index: &Index, before: &GatewayState, after: &GatewayState, as_of: Ktime) -> Self {
        let remaining: HashSet<_> = after.calls.iter().map(|own| (&own.call, &own.expressions)).collect();
        let (mut routes, mut calls, mut seen) = (Vec::new(), Vec::new(), HashSet::default());
        for (derived, is_new) in
            before.calls.iter().map(|own| (own, false)).chain(after.calls.iter().map(|own| (own, true)))
        {
            let loses_expression =
                !derived.expressions.is_empty() && !remaining.contains(&(&derived.call, &derived.expressions));
            if seen.insert((&derived.call, &derived.wider, &derived.expressions)) {
                let own = [&derived.call].into_iter().chain(derived.wider.iter().map(|(call, _)| call));
                calls.extend(own.map(|call| TrackedCall::new(index, call.clone(), as_of)));
                routes.push(TrackedRoute { derived: derived.clone(), is_new, loses_expression });
            }
        }
        Self { routes, calls }
    }

    pub fn calls(&self) -> &[TrackedCall] {
        &self.calls
    }

    /// Returns the worst change of each route. `changes` has the result for each of [`Self::calls`].
    pub fn judge(&self, facts: &ChangedFacts<'_>, changes: impl Iterator<Item = CallChange>) -> Vec<RouteChange> {
        let mut results = self.calls.iter().zip(changes);
        let judge = |route: &TrackedRoute| {
            let RouteCall { gateway, route: field, url, wider, .. } = &route.derived;
            let urls = [url].into_iter().chain(wider.iter().map(|(_, url)| url));
            let judged =
                urls.zip(&mut results).map(|(url, (call, change))| (url, call, route.correct(facts, call, change)));
            let (url, call, change) = judged.min_by_key(|(.., change)| change.effect)?;
            Some(RouteChange {
                url: url.clone(),
                method: call.call.request.as_ref().filter(|_| url.starts_with("http")).map(|head| head.method.clone()),
                gateway: gateway.clone(),
                route: field.clone(),
                is_new: route.is_new,
                before: call.before.clone(),
                change,
            })
        };
        self.routes.iter().filter_map(judge).collect()
    }
}

impl TrackedRoute {
    /// Adds to the change of a call what follows from its being derived from this route.
    fn correct(&self, facts: &ChangedFacts<'_>, call: &TrackedCall, mut change: CallChange) -> CallChange {
        let (before, RouteCall { server, route, .. }) = (&call.before, &self.derived);
        let with_effect =
            |effect, change| CallChange { effect, simulated: effect, doubts: Vec::new(), diversion: None, ..change };
        let has_gateway = facts.index().has_object(server.kind, &server.key);
        let is_obstructed = change.after.caveats.iter().any(|caveat| caveat.kind() == GapKind::Gateway) && has_gateway;
        if before.gateway.is_some()
            && change.after.gateway.is_none()
            && !is_obstructed
            && is_served(&change.after.verdict)
        {
            change.after = CallPrediction::unanswered(before.outcomes);
        }
        match (is_served(&before.verdict), is_served(&change.after.verdict)) {
            // Nothing can break for the callers of a route or of a gateway that is new.
            (was_served, is_served) if self.is_new && (!was_served || before.gateway.is_none()) => {
                return with_effect(if is_served { Effect::Mends } else { Effect::None }, change);
            }
            (true, false) if before.outcomes != change.after.outcomes => return with_effect(Effect::Breaks, change),
            _ => {}
        }
        let is_changed = facts.has_changed(route.kind, &route.key)
            || facts.has_changed(server.kind, &server.key)
            || facts.index().delegates_of(&route.key).iter().any(|key| facts.has_changed(Kind::VirtualService, key));
        let doubt = match (self.derived.is_exact, self.loses_expression) {
            (false, _) if is_changed => "has conditions for which no request can be derived",
            (_, true) if is_served(&before.verdict) => {
                "loses a regular expression, whose other requests are not checked"
            }
            _ => return change,
        };
        let text = format!("{} {} {doubt}", route.kind_name(), route.key);
        change.add_doubt(EffectDoubt::Caveat(Caveat::Gap(GapKind::OpenOutcome, text)));
        change
    }
}

impl RouteChange {
    /// Returns whether the call of a new route fails.
    pub fn is_new_failure(&self) -> bool {
        self.is_new && self.change.effect == Effect::None && !is_served(&self.change.after.verdict)
    }
}

/// Returns whether a client may get what the route is for. A redirect and a fixed response count.
fn is_served(verdict: &Verdict) -> bool {
    verdict.class != Class::Rejected
        || verdict.reason == Some(Reason::AnsweredByRoute) && verdict.cause() != Some(Cause::FaultInjected)
}
