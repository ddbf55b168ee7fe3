//! Failures at a gateway (`docs/failures.md#gateways`).
//!
//! The classifier judges a connection only up to the gateway, because each of its requests can take another route. This
//! module follows the call through the gateway's routes ([`routes`]), and compares them with what the client got: an
//! HTTP answer ([`answers`]), or a connection that ended before one ([`connections`]).

pub(super) mod answers;
pub(super) mod connections;
mod routes;

pub(super) use routes::Gateways;

use crate::record::{GatewayVisit, PodIdentity};
use crate::socket::Payload;
use routes::Routes;
use std::sync::Arc;
use tracer_istio::mesh::facts::Pod;
use tracer_istio::mesh::gateway::ObjectField;
use tracer_istio::mesh::index::Index;
use tracer_istio::mesh::xds::normalize_host;
use tracer_istio::net::{Ktime, Name};
use tracer_istio::walk::outcome::{Call, Component, GatewayPassage, Outcome, Step};

/// A call that has reached a gateway.
#[derive(Clone, Debug)]
pub(super) struct GatewayCall {
    pub pod: Arc<Pod>,
    host: Option<Name>,
    /// The call with `through_gateways`.
    call: Call,
    /// `None` if so many new hosts arrive that this one was not simulated.
    routes: Option<Arc<Routes>>,
}

/// How failed calls passed a gateway.
#[derive(Clone, Debug)]
pub(super) struct Passage {
    pub call: Call,
    pub visit: GatewayVisit,
}

/// Returns the Host or the server name in a client's first bytes.
pub(super) fn named_host(payload: &Payload) -> Option<&Name> {
    match payload {
        Payload::Http1 { host } | Payload::Http10 { host } | Payload::Http2 { authority: host } => host.as_ref(),
        Payload::ClientHello(hello) => hello.sni.as_ref(),
        _ => None,
    }
}

fn display_host(payload: Option<&Payload>) -> Option<Name> {
    Some(normalize_host(named_host(payload?)?)).filter(|host| !host.is_empty()).map(Name::from)
}

impl GatewayCall {
    /// Returns one outcome for each route that the call may take, or none if the routes are unknown.
    pub(super) fn outcomes(&self) -> &[Outcome] {
        self.routes.as_ref().map_or(&[], |routes| &routes.outcomes)
    }

    /// Describes the call without a failure.
    pub(super) fn visit(&self) -> GatewayVisit {
        GatewayVisit {
            pod: PodIdentity::of(&self.pod),
            host: self.host.clone(),
            other_hosts: self.host.is_none() || self.routes.is_none(),
            status: None,
            unreadable: false,
            backends: self.routes.as_ref().map_or_default(|routes| routes.backends.clone()),
            depends_on_request: false,
            ended_by: None,
            path: Vec::new(),
        }
    }

    /// Describes calls that failed on one of `routes`. `end` is their last step, unless the simulation has it.
    fn failed(&self, index: &Index, routes: &[&Outcome], end: Option<End>, at: Ktime) -> Passage {
        let mut visit = self.visit();
        if !routes.is_empty() && routes.len() < self.outcomes().len() {
            visit.backends = routes::find_backends(index, routes.iter().copied(), at);
        }
        visit.depends_on_request = self.outcomes().len() != 1;
        visit.path = shared_steps(routes);
        if let Some(End { step, field, last_simulated }) = end {
            visit.path.truncate(last_simulated.count(&visit.path));
            visit.path.push(step);
            visit.ended_by = field;
        } else {
            let first = routes.first().filter(|first| steps_from_gateway(first).len() > visit.path.len());
            visit.path.extend(first.and_then(|first| first.steps.last().cloned()));
            visit.ended_by = list_distinct(routes.iter().copied().filter_map(describe_decision));
        }
        Passage { call: self.call.clone(), visit }
    }
}

/// An end that the evidence shows, and the simulation does not.
struct End {
    step: Step,
    /// The object and the field behind it.
    field: Option<String>,
    last_simulated: Progress,
}

/// How far a call got on its simulated path.
#[derive(Clone, Copy)]
enum Progress {
    Handshake,
    Listener,
    Route,
    Backend,
}

impl Progress {
    fn count(self, steps: &[Step]) -> usize {
        match self {
            Self::Handshake => 0,
            Self::Listener => 1,
            Self::Route => steps.iter().take_while(|step| step.at == Component::Gateway).count(),
            Self::Backend => steps.iter().take_while(|step| step.at != Component::Application).count(),
        }
    }
}

fn steps_from_gateway(outcome: &Outcome) -> &[Step] {
    &outcome.steps[outcome.steps.iter().take_while(|step| step.at != Component::Gateway).count()..]
}

/// Returns the steps from the gateway on, as far as all outcomes have them.
fn shared_steps(outcomes: &[&Outcome]) -> Vec<Step> {
    let Some((first, others)) = outcomes.split_first() else { return Vec::new() };
    let is_shared =
        |(at, step): &(usize, &Step)| others.iter().all(|other| steps_from_gateway(other).get(*at) == Some(step));
    steps_from_gateway(first).iter().enumerate().take_while(is_shared).map(|(_, step)| step.clone()).collect()
}

/// Returns what the first gateway does with the call. [`Routes`] has only outcomes with a gateway.
fn passage_of(outcome: &Outcome) -> &GatewayPassage {
    &outcome.gateways[0]
}

/// Returns the object and the field that end a simulated call.
fn describe_decision(outcome: &Outcome) -> Option<String> {
    let last = outcome.gateways.last().filter(|last| last.hop.is_none() && outcome.routing.cluster.is_none());
    let field = last.and_then(|last| last.decided_by.as_ref()).map(ObjectField::to_string);
    field.or_else(|| outcome.steps.last().map(|step| step.because.clone()).filter(|because| !because.is_empty()))
}

/// Joins the first few different texts with "or".
fn list_distinct(texts: impl Iterator<Item = String>) -> Option<String> {
    const MAX_LISTED: usize = 3;
    let mut distinct: Vec<String> = Vec::new();
    for text in texts {
        if !distinct.contains(&text) {
            distinct.push(text);
        }
    }
    if distinct.len() > MAX_LISTED {
        let more = distinct.split_off(MAX_LISTED).len();
        distinct.push(format!("{more} more"));
    }
    (!distinct.is_empty()).then(|| distinct.join(", or "))
}
