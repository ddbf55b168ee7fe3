//! Answers from tapes what a daemon answers from its facts: why a flow ended as it did, and how to repair its call.

use super::tape_stream::open_tapes;
use crate::client::{FixRequest, select_flows};
use anyhow::anyhow;
use std::collections::HashMap;
use std::path::PathBuf;
use tracer_api::{CallLookup, ClusterFlags, ExplainAnswer, FailedCall, FixReport};
use tracer_engine::record::VerdictScope;
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Ktime;
use tracer_istio::verdict::Class;
use tracer_program::exit::CommandError;
use tracer_recording::answers::{explain, find_fixes};
use tracer_recording::replay::ReplayItem;

/// Explains the newest failure of a flow, or else its newest record, with the facts at the end of its tape.
pub(crate) fn explain_flow(paths: &[PathBuf], id: &str) -> Result<ExplainAnswer, CommandError> {
    let mut records = Vec::new();
    for item in open_tapes(paths)? {
        match item {
            ReplayItem::Record(record) => records.extend((record.id().as_deref() == Some(id)).then_some(record)),
            ReplayItem::End(_, mut facts, _) => {
                let flows = records.iter().filter_map(|record| Some((record.flow()?, record.origin())));
                if let Some((flow, origin)) = flows.max_by_key(|(flow, _)| flow.scope == VerdictScope::Failure) {
                    return Ok(explain(&mut facts, flow, origin));
                }
            }
        }
    }
    Err(CommandError::input(anyhow!("cannot explain the flow {id}: no tape has it")))
}

/// Returns one fix for each group of flow ids, like `DaemonClient::fix_flows`. It uses the facts at the end of the tape
/// that has the most important call. A call through a gateway comes first, because only its own tape has the routes.
pub(crate) fn fix_flows(paths: &[PathBuf], groups: &[Vec<String>]) -> Result<Vec<FixReport>, CommandError> {
    let ids = select_flows(groups);
    if ids.is_empty() {
        return Ok(Vec::new());
    }
    let positions: HashMap<&str, usize> = ids.iter().enumerate().map(|(position, id)| (*id, position)).rev().collect();
    // The call of each flow, and whether it is from a record of a rejection, which a daemon prefers too.
    let mut found: HashMap<usize, (bool, Option<FailedCall>)> = HashMap::new();
    let (mut first_of_tape, mut chosen) = (None::<(bool, usize)>, None::<((bool, usize), Box<Index>, Ktime)>);
    for item in open_tapes(paths)? {
        match item {
            ReplayItem::Record(record) => {
                let Some((flow, id)) = record.flow().zip(record.id()) else { continue };
                let Some(&position) = positions.get(&*id) else { continue };
                let is_rejected = flow.verdict.class == Class::Rejected;
                if is_rejected || found.get(&position).is_none_or(|(was_rejected, _)| !was_rejected) {
                    let call = FailedCall::from_flow(flow);
                    let rank = call.as_ref().map(|call| (!call.through_gateways, position));
                    first_of_tape = first_of_tape.into_iter().chain(rank).min();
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
