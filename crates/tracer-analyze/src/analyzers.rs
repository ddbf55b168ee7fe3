//! The analyzers. Each reads one kind of evidence, and returns the calls that it implies. It adds a finding itself
//! only where there is no call to simulate.

mod ambient;
mod applications;
mod destinations;
mod named;
mod outside;
mod peers;
mod plugin;
mod policies;
mod relabel;
pub(crate) mod routes;
mod scrapes;
mod services;
mod startup;

pub(crate) use policies::has_address_rules;

use crate::call::{ImpliedCall, add_user_ids};
use crate::evidence::Evidence;
use crate::report::AnalysisReport;

type Analyzer = fn(&Evidence<'_>, &mut AnalysisReport) -> Vec<ImpliedCall>;

/// If several analyzers are equally sure of a call, the first one describes it.
const ANALYZERS: [Analyzer; 10] = [
    routes::find_calls,
    applications::find_calls,
    named::find_calls,
    peers::find_calls,
    scrapes::find_calls,
    outside::find_calls,
    services::find_calls,
    ambient::report_findings,
    plugin::report_gaps,
    startup::report_findings,
];

pub(crate) fn find_calls(evidence: &Evidence<'_>, report: &mut AnalysisReport) -> Vec<ImpliedCall> {
    let mut calls: Vec<ImpliedCall> = ANALYZERS.iter().flat_map(|analyzer| analyzer(evidence, report)).collect();
    add_user_ids(evidence.chart, evidence.index, &mut calls);
    policies::report_cut_lifelines(evidence.chart, evidence.index, &calls, report);
    calls
}
