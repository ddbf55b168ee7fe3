//! Answers from tapes what a daemon answers from its facts: where the subject runs, and how to repair its calls.

use super::flows::SearchResult;
use super::subject::Subject;
use crate::client::{FixRequest, select_flows};
use crate::records::{SourceLine, StreamEnd, TimeRange, open_tapes};
use jiff::Timestamp;
use std::collections::{BTreeSet, HashMap};
use std::path::PathBuf;
use tracer_api::{CallLookup, ClusterFlags, FailedCall, FixReport, PodPlaces};
use tracer_istio::mesh::facts::Kind;
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Ktime;
use tracer_istio::verdict::Class;
use tracer_program::exit::CommandError;
use tracer_recording::answers::{find_fixes, locate_pods};
use tracer_recording::replay::ReplayItem;

/// Returns the latest time that any tape covers.
pub(super) fn find_end(paths: &[PathBuf]) -> Result<Option<Timestamp>, CommandError> {
    let end_of = |item| if let ReplayItem::End(tape, ..) = item { tape.span.map(|(_, end)| end) } else { None };
    Ok(open_tapes(paths)?.filter_map(end_of).max())
}

/// Returns the flows and failures of the subject, and the places of its pods at the end of the tapes.
pub(super) fn search_tapes(
    paths: &[PathBuf],
    subject: &Subject,
    range: TimeRange,
) -> Result<SearchResult, CommandError> {
    let (mut result, mut tapes, names) = (SearchResult::default(), Vec::new(), subject.to_queries());
    let (mut places, mut nodes) = (None::<PodPlaces>, BTreeSet::new());
    for item in open_tapes(paths)? {
        match item {
            ReplayItem::Record(record) => {
                let text = record.line().trim_end();
                if !result.try_outline(text, subject, range) {
                    let line = SourceLine::new(text.to_owned());
                    result.state.count_missing(&line, range);
                    result.add_line(&line, subject, range);
                }
            }
            ReplayItem::End(tape, facts, _) => {
                // The facts of another time show neither that a pod existed, nor where it ran.
                if range.has_part_of(&tape) {
                    let (own, places) = (locate_pods(&facts, &names), places.get_or_insert_default());
                    places.namespaces.extend(own.namespaces);
                    places.nodes.extend(own.nodes);
                    places.client_nodes.extend(own.client_nodes);
                    places.has_services |= own.has_services;
                    places.selected_workloads.extend(own.selected_workloads);
                    nodes.extend(facts.keys(Kind::Node));
                }
                tapes.push(tape.into());
            }
        }
    }
    result.state.add_end(&StreamEnd::Tapes(tapes));
    Ok(SearchResult { places: places.filter(|_| !names.is_empty()), tape_nodes: Some(nodes.len() as u64), ..result })
}

/// Returns one fix for each group of flow ids, like `DaemonClient::fix_flows`. It uses the facts at the end of the tape
/// that has the most important call.
pub(super) fn fix_flows(paths: &[PathBuf], groups: &[Vec<String>]) -> Result<Vec<FixReport>, CommandError> {
    let ids = select_flows(groups);
    if ids.is_empty() {
        return Ok(Vec::new());
    }
    let positions: HashMap<&str, usize> = ids.iter().enumerate().map(|(position, id)| (*id, position)).rev().collect();
    // The call of each flow, and whether it is from a record of a rejection, which a daemon prefers too.
    let mut found: HashMap<usize, (bool, Option<FailedCall>)> = HashMap::new();
    let (mut first_of_tape, mut chosen) = (None::<usize>, None::<(usize, Box<Index>, Ktime)>);
    for item in open_tapes(paths)? {
        match item {
            ReplayItem::Record(record) => {
                let Some((flow, id)) = record.flow().zip(record.id()) else { continue };
                let Some(&position) = positions.get(&*id) else { continue };
                let is_rejected = flow.verdict.class == Class::Rejected;
                if is_rejected || found.get(&position).is_none_or(|(was_rejected, _)| !was_rejected) {
                    let call = FailedCall::from_flow(flow);
                    first_of_tape = first_of_tape.into_iter().chain(call.is_some().then_some(position)).min();
                    found.insert(position, (is_rejected, call));
                }
            }
            ReplayItem::End(_, facts, as_of) => {
                if let Some(first) = first_of_tape.take()
                    && chosen.as_ref().is_none_or(|(best, ..)| first < *best)
                {
                    chosen = Some((first, facts, as_of));
                }
            }
        }
    }
    let call_of = |id: &&str| found.get(positions.get(id)?)?.1.clone();
    let lookups = ids.iter().map(|id| call_of(id).map_or(CallLookup::Open, CallLookup::Call));
    let (request, calls) = FixRequest::new(groups, lookups.collect());
    let fixes =
        chosen.map(|(_, mut facts, as_of)| find_fixes(&mut facts, &calls, as_of).map_err(|refusal| refusal.error));
    Ok(request.report(fixes.as_ref(), &ClusterFlags::default()))
}
