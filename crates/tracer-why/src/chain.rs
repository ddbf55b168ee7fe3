//! Follows failures from hop to hop, and sorts the problems by their causes (`docs/chains.md`).

mod link;
mod graph;
mod nodes;
mod rank;
pub(crate) mod changes;
pub(crate) mod timeline;

pub(crate) use link::{can_be_cause, can_relay, find_onset};

use crate::phrases::describe_verdict;
use graph::{CallGraph, Edge};
use jiff::Timestamp;
use std::collections::{BTreeSet, HashSet};
use tracer_api::{FailureTrack, HopLink, PathHop, Problem, RootCause, SurveyedService};

/// The largest number of hops in the tree of one cause.
const MAX_HOPS: usize = 24;

/// The problems in the order of their causes.
#[derive(Debug)]
pub(crate) struct Arrangement {
    pub(crate) troubles: Vec<Problem>,
    pub(crate) causes: Vec<RootCause>,
    /// The failed requests of the first hops.
    pub(crate) failed_requests: u64,
    /// The times of all failures of the first hops.
    pub(crate) failures: Vec<(Timestamp, u64)>,
}

/// How the causes are sorted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ranking {
    /// As their problems are.
    Given,
    /// Those that reach the gateway come first.
    Site,
    /// By harm and novelty, and equal causes are one.
    Harm,
}

/// Links the sorted `problems`, and leaves out the downstream ones that explain nothing. The first problem gets the
/// number after `offset`.
pub(crate) fn arrange(
    mut problems: Vec<Problem>,
    services: &[SurveyedService],
    ranking: Ranking,
    offset: usize,
) -> Arrangement {
    nodes::name_shared_nodes(&mut problems);
    let graph = CallGraph::new(&problems, services);
    let groups = rank::find_groups(&problems, &graph, ranking);
    let (mut order, mut numbers) = (Vec::new(), vec![None; problems.len()]);
    for index in groups.iter().flat_map(|group| group.roots.iter().chain(&group.above)) {
        numbers[*index].get_or_insert_with(|| {
            order.push(*index);
            offset + order.len()
        });
    }
    let to_cause = |group: &rank::CauseGroup| {
        let members = group.roots.iter().chain(&group.above).copied().collect();
        let mut tree = Tree {
            problems: &problems,
            graph: &graph,
            numbers: &numbers,
            members,
            shown: HashSet::new(),
            hops: Vec::new(),
        };
        let entries = group.above.iter().rev().chain(&group.roots).filter(|index| graph.is_entry[**index]);
        entries.filter(|index| !graph.edges[**index].is_empty()).for_each(|index| tree.add_entry(*index));
        let own = group.roots.iter().filter_map(|index| numbers[*index]).collect();
        RootCause { problems: own, affected: group.affected, began: group.began, path: tree.hops, changes: Vec::new() }
    };
    let causes = groups.iter().map(to_cause).collect();
    let (mut counts, mut failures) = (vec![0; problems.len()], Vec::new());
    for (index, problem) in
        problems.iter().enumerate().filter(|(index, own)| graph.is_entry[*index] && !own.is_hidden_by_retries())
    {
        counts[index] = graph.count_unlinked(index, problem);
        failures.extend(graph.find_unlinked(index, problem).flat_map(|track| &track.times));
    }
    for (index, track) in graph.find_below_uncounted(&problems) {
        counts[index] = counts[index].saturating_add(track.count);
        failures.extend(&track.times);
    }
    problems.iter_mut().zip(counts).for_each(|(problem, count)| problem.first_hop_count = count);
    let requests = problems.iter().filter(|own| own.counts_requests());
    let failed_requests = requests.map(|own| own.first_hop_count).fold(0, u64::saturating_add);
    for group in groups.iter().rev() {
        let root = &problems[group.roots[0]];
        let remedy = format!(
            "Repair problem {} first, which probably causes this: {} to {}.",
            numbers[group.roots[0]].unwrap_or_default(),
            describe_verdict(root),
            root.to
        );
        group.above.iter().for_each(|index| problems[*index].remedy.clone_from(&remedy));
    }
    let troubles = order.into_iter().map(|index| std::mem::take(&mut problems[index])).collect();
    Arrangement { troubles, causes, failed_requests, failures }
}

/// The tree of one cause, while it is built.
struct Tree<'t> {
    problems: &'t [Problem],
    graph: &'t CallGraph,
    numbers: &'t [Option<usize>],
    /// The problems that lead to the cause.
    members: BTreeSet<usize>,
    /// The problems whose calls are already drawn.
    shown: HashSet<usize>,
    hops: Vec<PathHop>,
}

impl Tree<'_> {
    fn add_entry(&mut self, index: usize) {
        let problem = &self.problems[index];
        let clients: Vec<&FailureTrack> = self.graph.find_unlinked(index, problem).collect();
        let from = match (&problem.hosts[..], &clients[..]) {
            ([host], _) => host.to_string(),
            (_, [only]) => only.client.clone(),
            (_, [first, ..]) => format!("{}, ...", first.client),
            (_, []) => problem.from.join(", "),
        };
        self.add(index, (from, self.graph.count_unlinked(index, problem)), None, &mut Vec::new());
    }

    /// `above` has the problems on the way to this one.
    fn add(&mut self, index: usize, (from, count): (String, u64), link: Option<HopLink>, above: &mut Vec<usize>) {
        if self.hops.len() == MAX_HOPS {
            return;
        }
        let problem = &self.problems[index];
        let link = link.map(|link| if above.contains(&index) { HopLink::Cycle } else { link });
        self.hops.push(PathHop {
            depth: above.len(),
            from,
            to: problem.to.clone(),
            count,
            verdict: problem.symptom.as_ref().map_or_else(|| describe_verdict(problem), ToString::to_string),
            problem: self.numbers[index],
            link,
            remark: link.map_or("", describe_link).to_owned(),
        });
        if link.is_some_and(|link| !link.is_causal()) || !self.shown.insert(index) {
            return;
        }
        let mut edges: Vec<&Edge> = self.graph.edges[index].iter().collect();
        edges.sort_by_key(|edge| (!edge.link.is_causal(), !self.members.contains(&edge.problem), edge.link));
        above.push(index);
        for edge in edges {
            let next = &self.problems[edge.problem];
            let track = edge.track.map(|track| &next.tracks[track]);
            let calls = track.map_or_else(|| (next.from.join(", "), 0), |own| (own.client.clone(), own.count));
            self.add(edge.problem, calls, Some(edge.link), above);
        }
        above.pop();
    }
}

fn describe_link(link: HopLink) -> &'static str {
    match link {
        HopLink::Proxy | HopLink::Together => "",
        HopLink::Earlier => "began earlier",
        HopLink::Throughout => "no start was seen",
        HopLink::Undated => "began lately",
        HopLink::Cycle => "calls back",
        HopLink::Older => "failed before, too",
        HopLink::Later => "began only later",
        HopLink::Ended => "has ceased",
    }
}
