//! Adds the routes of a host that cannot work, by a daemon's simulation.

use super::Inquiry;
use crate::phrases::count;
use std::collections::BTreeSet;
use tracer_api::{HostRoute, PathSurvey, Problem, ProblemState, RouteFault, WhyAnswer, Witness, WitnessNote};
use tracer_istio::verdict::{Class, Reason};

/// Gives the failures that only a log shows the explanation of their own paths, which `survey` has simulated.
pub(super) fn explain_by_paths(survey: &PathSurvey, problems: &mut [Problem]) {
    for (route, fault) in survey.routes.iter().filter_map(|route| Some((route, route.fault.as_deref()?))) {
        let is_open = |own: &&mut Problem| {
            // Only the first segment of the path is simulated, so a request that works again shows more.
            !own.witnesses.contains(&Witness::Kernel)
                && !own.witnesses.contains(&Witness::Prediction)
                && own.works_since.is_none()
        };
        for problem in problems.iter_mut().filter(is_open).filter(|own| is_same(own, route, fault)) {
            adopt(problem, route, fault);
        }
    }
}

/// `witnessed` has the gateways whose answers were all seen. Their routes fail only by prediction if the question is
/// about the host itself.
pub(super) fn add_predictions(inquiry: Inquiry<'_>, witnessed: &BTreeSet<String>, answer: &mut WhyAnswer) {
    for route in &inquiry.survey.routes {
        let (Some(fault), gateway) = (route.fault.as_deref(), route.gateway.full_name()) else { continue };
        let is_own_host = route.gateway.host.as_ref().is_some_and(|host| inquiry.subject.is_host(host));
        let is_asked = inquiry.is_about(&gateway, None, None)
            || route.gateway.backends.iter().any(|own| inquiry.subject.includes(own));
        let mut seen =
            answer.troubles.iter_mut().chain(&mut answer.earlier).filter(|own| is_same(own, route, fault)).peekable();
        if seen.peek().is_some() {
            for problem in seen.filter(|own| {
                !own.witnesses.contains(&Witness::Prediction) && !own.witnesses.contains(&Witness::Kernel)
            }) {
                adopt(problem, route, fault);
            }
        } else if is_own_host || is_asked && !witnessed.contains(&gateway) {
            answer.troubles.push(to_problem(inquiry, route, fault));
        }
    }
    if inquiry.survey.more_routes > 0 {
        let says = format!("{} to other backends were not simulated", count(inquiry.survey.more_routes, "route"));
        answer.witnesses.push(WitnessNote { witness: Witness::Prediction, heard: false, says });
    }
}

/// Returns whether a problem has the failures of this route.
fn is_same(problem: &Problem, route: &HostRoute, fault: &RouteFault) -> bool {
    let unrouted = [Reason::NoRoute, Reason::GatewayUnknownHost].map(Reason::code);
    let has_reason =
        |reason: &str| reason == fault.reason || unrouted.contains(&reason) && unrouted.contains(&&*fault.reason);
    let is_alike = match &problem.reason {
        Some(reason) => has_reason(reason),
        None if problem.candidates.is_empty() => {
            problem.class == Class::Rejected.code() && !route.gateway.backends.is_empty()
        }
        None => problem.candidates.iter().any(|own| has_reason(&own.reason)),
    };
    let is_leg = |track: &tracer_api::FailureTrack| {
        track.client == route.gateway.full_name()
            && route.gateway.backends.iter().any(|own| track.servers.contains(own))
    };
    let is_of_host = problem.gateway.as_ref().is_some_and(|visit| {
        visit.full_name() == route.gateway.full_name()
            && route.gateway.host.as_ref().is_some_and(|host| problem.hosts.contains(host))
            && (visit.backends.is_empty()
                || route.gateway.backends.is_empty()
                || visit.backends.iter().any(|own| route.gateway.backends.contains(own)))
    });
    // Failures that have stopped may have had another cause, and must not take the place of the prediction.
    let is_current = problem.state == ProblemState::Failing
        || problem.reason.is_some() && !problem.witnesses.contains(&Witness::Kernel);
    is_alike && is_current && problem.symptom.is_none() && (is_of_host || problem.tracks.iter().any(is_leg))
}

/// Takes the verdict and the fix of the simulation, which knows the objects.
fn adopt(problem: &mut Problem, route: &HostRoute, fault: &RouteFault) {
    problem.witnesses.insert(Witness::Prediction);
    (problem.reason, problem.cause) = (Some(fault.reason.clone()), fault.cause.clone());
    problem.explanation = format!("{} The simulated request is {}.", fault.explanation, route.url);
    (problem.remedy, problem.fix) = (fault.remedy.clone(), fault.fix.clone());
    problem.gateway = Some(Box::new(route.gateway.clone()));
    problem.idle = problem.state != ProblemState::Failing;
    (problem.state, problem.works_since) = (ProblemState::Failing, None);
}

fn to_problem(inquiry: Inquiry<'_>, route: &HostRoute, fault: &RouteFault) -> Problem {
    let mut problem = Problem {
        state: ProblemState::Stopped,
        hidden_by_retries: Some(false),
        class: "rejected".into(),
        ended_at: fault.ended_at.clone(),
        scope: "flow".into(),
        traffic: "app".into(),
        from: vec![route.gateway.full_name()],
        to: match (route.gateway.backends.first(), &route.gateway.host) {
            (Some(backend), _) => format!("svc/{backend}"),
            (None, Some(host)) => host.to_string(),
            (None, None) => route.gateway.full_name(),
        },
        hosts: route.gateway.host.iter().cloned().collect(),
        first: inquiry.range.until,
        last: inquiry.range.until,
        ..Problem::default()
    };
    adopt(&mut problem, route, fault);
    problem
}
