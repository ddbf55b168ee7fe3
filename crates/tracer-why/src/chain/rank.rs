//! Groups the last hops into causes, and sorts these.

use super::Ranking;
use super::graph::CallGraph;
use super::link::{MAX_LAG, Onset, find_first_onset, find_onset};
use crate::reports::state::has_trait;
use jiff::Timestamp;
use std::cmp::Reverse;
use std::collections::HashMap;
use tracer_api::{FailureTrack, Problem, ProblemState, PublicCode};
use tracer_engine::record::Traffic;
use tracer_istio::verdict::ReasonTrait;

/// The factor by which harm must differ to decide the order. It is also the weight of novelty, and of a gateway's clients.
const STEP: u64 = 8;

#[derive(Debug)]
pub(super) struct CauseGroup {
    /// The last hops. There is at least one.
    pub(super) roots: Vec<usize>,
    /// The hops that they explain, the nearest first.
    pub(super) above: Vec<usize>,
    pub(super) affected: u64,
    pub(super) began: Option<Timestamp>,
}

pub(super) fn find_groups(problems: &[Problem], graph: &CallGraph, ranking: Ranking) -> Vec<CauseGroup> {
    let (mut sets, mut positions) = (Vec::<Vec<usize>>::new(), HashMap::new());
    for index in graph.roots.iter().copied() {
        let Problem { reason, cause, remedy, symptom, state, idle, traffic, .. } = &problems[index];
        // A remedy names the objects at fault. An application's own errors have nothing in common with another's.
        let can_share = ranking == Ranking::Harm && reason.is_some() && symptom.is_none();
        let key = (reason, cause, remedy, traffic, *state == ProblemState::Failing && !idle);
        let position = if can_share { *positions.entry(key).or_insert(sets.len()) } else { sets.len() };
        match sets.get_mut(position) {
            Some(set) => set.push(index),
            None => sets.push(vec![index]),
        }
    }
    let to_group = |roots: Vec<usize>| {
        let above = graph.find_above(&roots);
        let sum = |indexes: &mut dyn Iterator<Item = &usize>| {
            indexes.map(|index| problems[*index].count).fold(0, u64::saturating_add)
        };
        let affected = sum(&mut roots.iter()).max(sum(&mut above.iter().filter(|index| graph.is_entry[**index])));
        let find_start = |indexes: &[usize], find: fn(&[FailureTrack]) -> Option<Onset>| {
            let onsets = indexes.iter().filter_map(|index| find(&problems[*index].tracks));
            onsets.filter(|own| own.is_seen).map(|own| own.time).min()
        };
        let began = match (find_start(&roots, find_onset), find_start(&above, find_onset)) {
            // The errors above went on, so the silence of the last hop was no repair.
            (Some(own), Some(effect)) if own.duration_since(effect) > MAX_LAG => {
                find_start(&roots, find_first_onset).or(Some(effect))
            }
            // A fault of a proxy has no failures of its own.
            (own, effect) => own.or(effect),
        };
        CauseGroup { roots, above, affected, began }
    };
    let mut groups: Vec<_> = sets.into_iter().map(to_group).collect();
    groups.sort_by_cached_key(|group| {
        let members = || group.roots.iter().chain(&group.above);
        let root = &problems[group.roots[0]];
        let is_failing = members().map(|index| &problems[*index]).any(|own| {
            own.state == ProblemState::Failing
                && !own.idle
                && !own.is_hidden_by_retries()
                && own.traffic == Traffic::App.code()
        });
        let reaches_gateway = members()
            .map(|index| &problems[*index])
            .any(|own| own.gateway.is_some() || own.tracks.iter().any(|track| track.is_from_gateway));
        let weight = match ranking {
            Ranking::Given => 0,
            Ranking::Site => {
                u32::from(reaches_gateway && members().any(|index| problems[*index].state == ProblemState::Failing))
            }
            Ranking::Harm if !is_failing => 0,
            Ranking::Harm => {
                let is_passing = has_trait(root, ReasonTrait::Passing) || root.limits.changed_facts.is_some();
                let signs = [group.began.is_some(), reaches_gateway, !is_passing];
                1 + group.affected.max(1).ilog(STEP) + signs.into_iter().map(u32::from).sum::<u32>()
            }
        };
        (Reverse(weight), members().min().copied(), graph.find_best_link(group.roots[0]), group.roots[0])
    });
    groups
}
