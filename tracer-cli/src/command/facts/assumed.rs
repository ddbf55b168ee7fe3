//! Marks the answers that rest on derived facts, and keeps these facts out of patches.

use std::borrow::Cow;
use tracer_api::{Coverage, ExplainAnswer};
use tracer_istio::assumed::{hide_placeholders, is_assumed};
use tracer_istio::fix::Fix;
use tracer_istio::gap::GapKind;
use tracer_istio::mesh::facts::{Fact, ObjectKey};
use tracer_objects::derive::Assumptions;

/// Adds a note for each assumption behind the answer. Removes a patch that contains a placeholder.
pub(in crate::command) fn add_assumptions(assumed: &Assumptions, answer: &mut ExplainAnswer, coverage: &mut Coverage) {
    let (from, to) = (&answer.from, &answer.to.server);
    let ends = [(&from.namespace, &from.pod), (&to.namespace, &to.pod)].into_iter();
    let ends =
        ends.filter_map(|(namespace, name)| Some(ObjectKey { namespace: namespace.clone()?, name: name.clone()? }));
    let hops = answer.hop.iter().chain(answer.candidates.iter().filter_map(|path| path.hop.as_ref()));
    let hops = hops.chain(answer.all_gateways().filter_map(|gateway| gateway.hop.as_ref()));
    let ends = ends.chain(answer.all_gateways().filter_map(|gateway| parse_key(&gateway.pod)));
    let reached = hops.flat_map(|hop| &hop.to).filter_map(|address| parse_key(address.pod.as_ref()?));
    let pods: Vec<ObjectKey> = ends.chain(reached).collect();
    let service = to.service.as_ref().and_then(|service| parse_key(service));
    for sentence in assumed.describe_call(&pods, service.as_ref(), is_assumed(to.ip)) {
        coverage.add_note(GapKind::Facts, sentence);
    }
    if answer.commands.iter().any(|command| matches!(hide_placeholders(command), Cow::Owned(_))) {
        answer.remove_fix();
    }
}

/// Returns the fix, or only its advice if it changes a pod that exists only as an assumption.
pub(in crate::command) fn drop_assumed_changes(assumed: &Assumptions, fix: Fix) -> Fix {
    let is_assumed = |fact: &Fact| matches!(fact, Fact::Pod(pod) if assumed.is_derived(&pod.key));
    if fix.changes.iter().any(|change| is_assumed(&change.after)) {
        return Fix { changes: Vec::new(), repairs: vec![None; fix.repairs.len()], ..fix };
    }
    fix
}

fn parse_key(text: &str) -> Option<ObjectKey> {
    text.split_once('/').map(|(namespace, name)| ObjectKey { namespace: namespace.into(), name: name.into() })
}
