//! Names the nodes that the timeouts of several problems have in common (`docs/chains.md#nodes`).

use std::collections::BTreeMap;
use std::fmt::Write;
use tracer_api::{Problem, ProblemState};
use tracer_istio::net::Name;

/// Adds a sentence to each failing problem that shares a node with another one.
pub(super) fn name_shared_nodes(problems: &mut [Problem]) {
    let is_failing = |problem: &Problem| problem.state == ProblemState::Failing;
    let mut counts: BTreeMap<Name, usize> = BTreeMap::new();
    for node in problems.iter().filter(|own| is_failing(own)).flat_map(|own| &own.crossed_nodes) {
        *counts.entry(node.clone()).or_default() += 1;
    }
    let failing = || problems.iter().filter(|own| is_failing(own));
    let mut pairs: BTreeMap<_, usize> = BTreeMap::new();
    failing().for_each(|own| *pairs.entry(own.crossed_nodes.clone()).or_default() += 1);
    for problem in problems.iter_mut().filter(|own| is_failing(own)) {
        let nodes = &problem.crossed_nodes;
        let Some((node, &count)) = nodes.iter().map(|node| (node, &counts[node])).max_by_key(|(_, count)| **count)
        else {
            continue;
        };
        let place = match (nodes.first(), nodes.last()) {
            (Some(one), Some(other)) if one != other && pairs[nodes] == count => {
                format!("between the nodes {one} and {other}")
            }
            _ => format!("from or to node {node}"),
        };
        if count > 1 {
            let _ = write!(problem.explanation, " The connects of {count} problems time out on their way {place}.");
        }
    }
}
