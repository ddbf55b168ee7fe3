//! Explains a failure by the simulation of its call.

use super::case::Case;
use super::finding::Finding;
use tracer_istio::verdict::{Class, Reason};

/// Returns the reason for which the facts reject the call, if they do so on every possible path. The configuration may
/// have changed since the connection began.
pub(super) fn by_configuration(case: &Case<'_>) -> Option<Finding> {
    let first = case.outcomes.first()?;
    // A proxy gives these two answers in its own words, and the pods behind them have a story of their own.
    let is_about_pods = matches!(first.reason, Reason::NoHealthyUpstream | Reason::StalePodIp);
    // An open TCP connection keeps the configuration with which it began.
    let is_kept = case.seen.ending.is_some_and(|ending| ending.is_reused);
    let is_certain = case.outcomes.iter().all(|outcome| outcome.reason == first.reason);
    (first.reason.class() == Class::Rejected && is_certain && !is_about_pods && !is_kept).then(|| Finding {
        is_simulated: true,
        ..Finding::new(first.reason, first.ended_at()).cause(first.causes.first().copied())
    })
}
