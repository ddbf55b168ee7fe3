//! The links between the problems of an answer, with the first and the last hops.

use super::link::{
    can_be_cause, can_be_of_stale_proxy, can_explain, can_relay, date_errors, is_fault_of_service, judge_link,
    lacks_endpoints,
};
use std::collections::{BTreeSet, HashMap, HashSet};
use tracer_api::{FailureTrack, HopLink, Problem, ProblemState, SurveyedService};

/// The failing calls of a problem's server, or the fault of its proxy.
#[derive(Clone, Copy, Debug)]
pub(super) struct Edge {
    pub(super) problem: usize,
    /// The server's track in that problem. A fault has none.
    pub(super) track: Option<usize>,
    pub(super) link: HopLink,
}

/// Each list has one item for each problem.
#[derive(Debug)]
pub(super) struct CallGraph {
    pub(super) edges: Vec<Vec<Edge>>,
    /// The problems that each one explains directly.
    parents: Vec<Vec<usize>>,
    /// Whether a part of the problem is a first hop.
    pub(super) is_entry: Vec<bool>,
    /// The last hops.
    pub(super) roots: Vec<usize>,
    /// The problems and tracks that a hop above already counts.
    linked: HashSet<(usize, Option<usize>)>,
}

impl CallGraph {
    pub(super) fn new(problems: &[Problem], services: &[SurveyedService]) -> Self {
        let mut edges = find_edges(problems, services);
        let own = (0..problems.len()).filter(|index| !problems[*index].downstream);
        let mut is_kept = vec![false; problems.len()];
        visit(own.clone(), &mut is_kept, |index| find_causes(&edges[index]));
        let (mut parents, mut linked) = (vec![Vec::new(); problems.len()], HashSet::new());
        for (index, edges) in edges.iter_mut().enumerate() {
            edges.retain(|_| is_kept[index]);
            for edge in edges.iter().filter(|edge| edge.link.is_causal()) {
                parents[edge.problem].push(index);
                linked.insert((edge.problem, edge.track));
            }
        }
        let mut graph = Self { edges, parents, is_entry: vec![false; problems.len()], roots: Vec::new(), linked };
        graph.find_roots(&is_kept);
        graph.find_entries(problems, &own.collect::<Vec<_>>());
        graph
    }

    fn find_roots(&mut self, is_kept: &[bool]) {
        let kept = || (0..is_kept.len()).filter(|index| is_kept[*index]);
        self.roots = kept().filter(|index| find_causes(&self.edges[*index]).is_empty()).collect();
        let mut is_explained = vec![false; is_kept.len()];
        visit(self.roots.iter().copied(), &mut is_explained, |index| self.parents[index].clone());
        for start in kept() {
            if is_explained[start] {
                continue;
            }
            // These hops end in a cycle that nothing leaves. The last one before it closes stands for the cause.
            let (mut last, mut passed) = (start, HashSet::from([start]));
            while let Some(next) = find_causes(&self.edges[last]).into_iter().find(|next| passed.insert(*next)) {
                last = next;
            }
            self.roots.push(last);
            visit([last], &mut is_explained, |index| self.parents[index].clone());
        }
        self.roots.sort_unstable();
    }

    fn find_entries(&mut self, problems: &[Problem], own: &[usize]) {
        for index in own {
            let problem = &problems[*index];
            let is_free = problem.tracks.is_empty() && self.parents[*index].is_empty();
            self.is_entry[*index] = is_free || self.find_unlinked(*index, problem).next().is_some();
        }
        let mut is_reached = vec![false; problems.len()];
        let entries = own.iter().copied().filter(|index| self.is_entry[*index]);
        visit(entries, &mut is_reached, |index| find_causes(&self.edges[index]));
        // Nothing calls into these cycles from outside.
        for index in own {
            if !is_reached[*index] {
                self.is_entry[*index] = true;
                (0..problems[*index].tracks.len()).for_each(|track| _ = self.linked.remove(&(*index, Some(track))));
                visit([*index], &mut is_reached, |index| find_causes(&self.edges[index]));
            }
        }
    }

    /// Returns the tracks of a problem that are first hops.
    pub(super) fn find_unlinked<'p>(
        &self,
        index: usize,
        problem: &'p Problem,
    ) -> impl Iterator<Item = &'p FailureTrack> {
        let tracks = problem.tracks.iter().enumerate();
        tracks.filter(move |(track, _)| !self.linked.contains(&(index, Some(*track)))).map(|(_, track)| track)
    }

    /// Returns the tracks that only predictions and retried errors lead to. They are the first hops that were seen to fail.
    pub(super) fn find_below_uncounted<'p>(
        &self,
        problems: &'p [Problem],
    ) -> impl Iterator<Item = (usize, &'p FailureTrack)> {
        let is_first = |index: usize| {
            let (is_own, parents) = (!problems[index].downstream, &self.parents[index]);
            let is_predicted = |own: &usize| problems[*own].is_only_predicted();
            let is_hidden = |own: &usize| problems[*own].is_hidden_by_retries();
            // A path can leave the subject and return to it.
            let is_aside = |own: &usize| problems[*own].downstream || is_hidden(own);
            let is_detour = |own: &usize| is_own && is_aside(own) && self.find_above(&[*own]).iter().all(is_aside);
            (is_own || parents.iter().any(is_predicted))
                && parents.iter().all(|own| is_predicted(own) || is_hidden(own) || is_detour(own))
        };
        let linked = self.linked.iter().filter(move |(index, _)| is_first(*index));
        linked.filter_map(|(index, track)| Some((*index, &problems[*index].tracks[(*track)?])))
    }

    pub(super) fn count_unlinked(&self, index: usize, problem: &Problem) -> u64 {
        let linked =
            problem.tracks.iter().enumerate().filter(|(track, _)| self.linked.contains(&(index, Some(*track))));
        linked.fold(problem.count, |count, (_, track)| count.saturating_sub(track.count))
    }

    /// Returns the problems that lead to these, the nearest first.
    pub(super) fn find_above(&self, roots: &[usize]) -> Vec<usize> {
        let (mut found, mut seen) = (roots.to_vec(), roots.iter().copied().collect::<HashSet<_>>());
        let mut next = 0;
        while let Some(index) = found.get(next).copied() {
            found.extend(self.parents[index].iter().filter(|parent| seen.insert(**parent)));
            next += 1;
        }
        found.split_off(roots.len())
    }

    /// Returns the strongest link that leads to a problem.
    pub(super) fn find_best_link(&self, index: usize) -> Option<HopLink> {
        let edges = self.parents[index].iter().flat_map(|parent| &self.edges[*parent]);
        edges.filter(|edge| edge.problem == index).map(|edge| edge.link).min()
    }
}

fn find_causes(edges: &[Edge]) -> Vec<usize> {
    edges.iter().filter(|edge| edge.link.is_causal()).map(|edge| edge.problem).collect()
}

/// Marks all that `next` reaches from `starts`.
fn visit(starts: impl IntoIterator<Item = usize>, is_marked: &mut [bool], next: impl Fn(usize) -> Vec<usize>) {
    let mut open: Vec<usize> = starts.into_iter().collect();
    while let Some(index) = open.pop() {
        if !std::mem::replace(&mut is_marked[index], true) {
            open.extend(next(index));
        }
    }
}

fn find_edges(problems: &[Problem], services: &[SurveyedService]) -> Vec<Vec<Edge>> {
    let (mut calls, mut faults) = (HashMap::<&str, Vec<_>>::new(), HashMap::<&str, Vec<_>>::new());
    for (index, problem) in problems.iter().enumerate() {
        for (position, track) in problem.tracks.iter().enumerate().filter(|_| can_be_cause(problem)) {
            calls.entry(&track.client).or_default().push((index, position));
        }
        for proxy in problem.from.iter().filter(|_| problem.is_proxy_fault()) {
            faults.entry(proxy).or_default().push(index);
        }
    }
    let of_problem = |(index, problem): (usize, &Problem)| {
        let mut edges = Vec::new();
        let gateway = problem.gateway.as_ref().map(|visit| visit.full_name());
        let predicted = problem.gateway.iter().filter(|_| problem.is_only_predicted()).flat_map(|own| &own.backends);
        let servers: BTreeSet<&str> =
            problem.tracks.iter().flat_map(|track| &track.servers).chain(predicted).map(String::as_str).collect();
        if !faults.is_empty()
            && problem.state == ProblemState::Failing
            && !problem.is_proxy_fault()
            && can_be_of_stale_proxy(problem)
        {
            let proxies = problem
                .tracks
                .iter()
                .map(|track| &*track.client)
                .chain(gateway.as_deref())
                .chain(servers.iter().copied());
            let found: BTreeSet<usize> = proxies.filter_map(|name| faults.get(name)).flatten().copied().collect();
            let found = found.into_iter().filter(|fault| can_explain(&problems[*fault], problem));
            edges.extend(found.map(|problem| Edge { problem, track: None, link: HopLink::Proxy }));
        }
        let mut services = services.iter().filter(|own| servers.contains(&*own.name)).peekable();
        let is_ready_now = lacks_endpoints(problem) && services.clone().any(|own| own.is_ready);
        if !can_relay(problem) || services.peek().is_some() && services.all(|own| is_fault_of_service(problem, own)) {
            return edges;
        }
        let errors = date_errors(problem);
        for (next, position) in servers.iter().filter_map(|server| calls.get(server)).flatten().copied() {
            let track = &problems[next].tracks[position];
            // A gateway also calls the backends of other hosts.
            let is_elsewhere = (track.is_from_gateway || Some(&track.client) == gateway.as_ref())
                && problem
                    .gateway
                    .as_ref()
                    .is_none_or(|visit| visit.backends.iter().all(|own| !track.servers.contains(own)));
            let link = judge_link(errors, &problems[next], track).filter(|_| next != index && !is_elsewhere);
            // Only a common start shows that these pods were unready. Otherwise, a subset may be empty.
            let link = link.filter(|link| !is_ready_now || *link != HopLink::Throughout);
            edges.extend(link.map(|link| Edge { problem: next, track: Some(position), link }));
        }
        edges
    };
    problems.iter().enumerate().map(of_problem).collect()
}
