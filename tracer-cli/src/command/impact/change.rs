//! `impact -f` and `impact --delete`: the impact of a change on the connections that were seen.

use super::ImpactInput;
use super::doubts::MeshDoubts;
use super::fail_on::FailOn;
use super::fixes::{add_repairs, is_applicable};
use super::groups::{self, EvaluatedConnection, group_by_namespace, group_connections};
use super::review::{ChangeReview, can_change_listeners, describe_blind_spots};
use crate::command::text::count;
use std::collections::BTreeMap;
use tracer_api::{Code, Fix, ImpactAnswer, ImpactFixes, Limitation, VERSION};
use tracer_istio::impact::{CallChange, Effect, RepairMeans, TrackedCall};
use tracer_objects::Manifests;
use tracer_program::exit::{CommandAnswer, CommandError};

/// The largest number of broken connections for which `impact` searches a fix. More would take too long, because each
/// fix is tried together with all earlier fixes.
const MAX_SEARCHES: usize = 64;

/// Returns the impact of a change, and `No` if the change fails the guard.
pub(super) fn evaluate_change(
    input: ImpactInput,
    manifests: &Manifests,
    fail_on: &FailOn,
) -> Result<(ImpactAnswer, CommandAnswer), CommandError> {
    let is_partial = input.is_partial();
    let mut unknown = input.limitations();
    let ImpactInput { mut index, as_of, assumed, seen, cluster, .. } = input;
    let doubts = MeshDoubts::new(&index);
    let mut connections = EvaluatedConnection::predict_all(&index, &seen, as_of);
    if can_change_listeners(manifests) {
        for connection in &mut connections {
            connection.open(&index, as_of);
        }
    }
    let (mut review, mut changed) = ChangeReview::new(&mut index, manifests, as_of)?;
    let calls: Vec<&TrackedCall> = connections.iter().filter_map(|own| own.call.as_ref().ok()).collect();
    let mut reviewed = review.evaluate(&mut changed, &calls).into_iter();
    for connection in &mut connections {
        connection.set_change(if connection.call.is_ok() { reviewed.next() } else { None });
        // A connection whose pods are missing is unknown only if the change can concern it.
        if connection.call.is_err() && !connection.namespaces().any(|own| review.concerns(&own)) {
            connection.effect = Effect::None;
        }
    }
    let objects = changed.objects().to_vec();
    let (mut groups, members) = group_connections(&connections);
    let mut fixes = None;
    if connections.iter().any(EvaluatedConnection::needs_repair) {
        if !can_change_listeners(manifests) {
            // A fix can change the listeners. So far, they are as before the change.
            for connection in &mut connections {
                connection.open(changed.index(), as_of);
            }
        }
        let repairable =
            connections.iter().enumerate().filter_map(|(position, own)| Some((position, own.to_repair()?)));
        let (positions, (calls, effects)): (Vec<usize>, (Vec<&TrackedCall>, Vec<&CallChange>)) = repairable.unzip();
        let plan = changed.repair(&calls, &effects, RepairMeans { searches: MAX_SEARCHES, exceptions: false });
        drop(changed);
        let fix = Fix::with_restarts(&plan.changes, &plan.restarts(), &cluster);
        if is_applicable(&plan, &fix, &assumed) {
            add_repairs(&mut groups, &members, &positions, &plan, &cluster);
            let is_unplanned = |own: &&EvaluatedConnection| own.awaits_restart || own.is_stray;
            let unplanned = connections.iter().filter(is_unplanned).filter(|own| own.effect == Effect::Breaks).count();
            let unsure = connections.iter().filter(|own| own.effect == Effect::Unknown && !own.needs_repair()).count();
            fixes = (fix != Fix::default()).then(|| ImpactFixes {
                breaks: (plan.unsolved.len() + unplanned) as u64,
                undecided: plan.undecided.len().max(unsure) as u64,
                before_change: plan.can_precede(&objects, &mut index, &calls, as_of),
                fix,
            });
        }
    }
    let mut effects = BTreeMap::new();
    for connection in &connections {
        *effects.entry(connection.effect.code().into()).or_default() += 1;
    }
    let not_evaluated: Vec<String> = review.gaps.iter().map(|gap| gap.text.clone()).collect();
    let texts = not_evaluated.iter().chain(&review.notes).cloned().chain(describe_blind_spots(&objects, manifests));
    unknown.extend(groups::describe_missing_servers(&connections));
    unknown.extend(groups::describe_old_routes(&connections));
    unknown.extend(texts.map(|says| Limitation { code: "change".into(), says }));
    let fails_guard = |own: &EvaluatedConnection| fail_on.includes(own.effect, own.diversion().is_some());
    let fails = connections.is_empty()
        || doubts.hides_effects()
        || review.fails(fail_on)
        || is_partial && fail_on.includes_unknown()
        || connections.iter().any(fails_guard);
    let diverted = connections.iter().filter(|own| own.diversion().is_some()).count() as u64;
    let answer = ImpactAnswer {
        version: VERSION.into(),
        summary: doubts.qualify(summarize(&effects, diverted, &review, is_partial)),
        change: review.objects,
        cut_off: review.cut_off,
        not_evaluated,
        ignored: manifests.ignored.clone(),
        basis: seen.basis(&connections),
        effects,
        diverted,
        namespaces: group_by_namespace(&connections),
        groups,
        fixes,
        unknown,
    };
    Ok((answer, if fails { CommandAnswer::No } else { CommandAnswer::Yes }))
}

fn summarize(effects: &BTreeMap<Code, u64>, diverted: u64, review: &ChangeReview, is_partial: bool) -> String {
    let find = |effect: Effect| effects.get(effect.code()).copied().unwrap_or_default();
    let unpredicted = find(Effect::Unknown);
    let predicted = effects.values().sum::<u64>() - unpredicted;
    let connections = count(predicted, "connection");
    let is_complete = review.gaps.is_empty() && review.cut_off.is_empty() && unpredicted == 0;
    let outcome = match (predicted, find(Effect::Breaks), predicted - find(Effect::None)) {
        (0, ..) if unpredicted == 0 => "no connection was seen, so nothing can be predicted".to_owned(),
        (0, ..) => format!("the effect on {} cannot be predicted", count(unpredicted, "connection")),
        (_, 0, 0) if is_complete => format!("no change for {connections}"),
        (_, 0, 0) => format!("{connections} would stay the same"),
        (_, 0, affected) if is_complete => format!("{affected} of {connections} would change, none would break"),
        (_, 0, affected) => format!("{affected} of {connections} would change"),
        (_, broken, _) => format!("{broken} of {connections} would break"),
    };
    let parts = [
        (!review.cut_off.is_empty()).then(|| "pods would be cut off from istiod or DNS".to_owned()),
        (!review.gaps.is_empty()).then(|| "a part of the change is not evaluated".to_owned()),
        Some(outcome),
        (diverted > 0).then(|| format!("{diverted} would be diverted")),
        (predicted > 0 && unpredicted > 0).then(|| format!("{unpredicted} more cannot be predicted")),
        is_partial.then(|| "some nodes or objects were not read".to_owned()),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
}
