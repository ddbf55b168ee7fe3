//! `impact -f` and `impact --delete`: the impact of a change on the connections that were seen.

use super::ImpactInput;
use super::connections::note_unseen;
use super::coverage::{UnknownEffects, qualify_summary};
use super::fixes::{add_repairs, is_applicable};
use super::groups::{self, EvaluatedConnection, group_by_namespace, group_connections};
use super::guard::ImpactGuard;
use super::migration::{self, Change};
use super::review::{ChangeReview, can_change_listeners, describe_blind_spots};
use crate::command::text::count;
use std::collections::{BTreeMap, HashSet};
use tracer_api::{
    AllClear, Code, Conclusion, Coverage, Fix, Gap, GuardStatus, ImpactAnswer, ImpactFixes, Limitation, VERSION,
};
use tracer_istio::gap::GapKind;
use tracer_istio::impact::{CallChange, Effect, RepairMeans, TrackedCall};
use tracer_program::exit::CommandError;

/// The largest number of broken connections for which `impact` searches a fix. More would take too long, because each
/// fix is tried together with all earlier fixes.
const MAX_SEARCHES: usize = 64;

/// Returns the impact of a change, what it covers, and the status of the guard.
pub(super) fn evaluate_change(
    input: ImpactInput,
    change: Change<'_>,
    guard: &ImpactGuard,
) -> Result<(ImpactAnswer, Coverage, GuardStatus), CommandError> {
    let ImpactInput { mut index, as_of, limits, assumed, seen, cluster } = input;
    let manifests = &*change.resolve(&index)?;
    let mut connections = EvaluatedConnection::predict_all(&index, &seen, as_of);
    if can_change_listeners(manifests) {
        for connection in &mut connections {
            connection.open(&index, as_of);
        }
    }
    let calls: Vec<&TrackedCall> = connections.iter().filter_map(|own| own.call.as_ref().ok()).collect();
    let migration = change.review(&mut index, &calls, &cluster, as_of)?;
    let (mut review, mut changed) = ChangeReview::new(&mut index, manifests, as_of)?;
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
    if migration.is_none() && connections.iter().any(EvaluatedConnection::needs_repair) {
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
    let lack = connections.is_empty().then(|| Gap::new(GapKind::NoEvidence, "no connection was seen"));
    let simulated = connections.iter().filter_map(|own| own.call.as_ref().ok().zip(own.change.as_ref()));
    let mut coverage = limits.cover(lack, review.find_scope(simulated));
    note_unseen(&mut coverage);
    seen.cover(&mut coverage, |record| record.namespaces().any(|own| review.concerns(own)));
    review.cover(&mut coverage);
    cover_connections(&connections, &mut coverage);
    for says in describe_blind_spots(&objects, manifests) {
        coverage.add_note(GapKind::Change, says);
    }
    let is_problem =
        |own: &EvaluatedConnection| own.change.as_ref().is_some_and(|change| guard.is_problem(own.effect, change));
    let losses = migration.as_ref().and_then(migration::summarize);
    let has_problems = losses.is_some()
        || !review.cut_off.is_empty()
        || review.routes.has_problems(guard)
        || connections.iter().any(is_problem);
    let (conclusion, gaps) = (coverage.conclude(has_problems), coverage.gaps());
    let not_evaluated: Vec<String> = review.gaps.iter().map(|gap| gap.text.clone()).collect();
    let diverted = connections.iter().filter(|own| own.diversion().is_some()).count() as u64;
    let answer = ImpactAnswer {
        version: VERSION.into(),
        summary: qualify_summary(
            &[summarize(&effects, diverted, &review, conclusion)]
                .into_iter()
                .chain(losses)
                .collect::<Vec<_>>()
                .join("; "),
            limits.is_mesh_assumed(),
            gaps.len(),
        ),
        unknown: list_limitations(&coverage, &not_evaluated),
        route_calls: review.routes.0.len() as u64,
        routes: review.routes.list_affected(),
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
        migration,
        gaps,
        conclusion: conclusion.code(),
    };
    let status = guard.judge(&coverage, has_problems);
    Ok((answer, coverage, status))
}

fn cover_connections(connections: &[EvaluatedConnection], coverage: &mut Coverage) {
    let mut unknown = UnknownEffects::default();
    for connection in connections.iter().filter(|own| own.effect == Effect::Unknown) {
        connection.add_unknown_effect(connection.change.as_ref().map_or(&[], |own| &own.doubts), &mut unknown);
    }
    coverage.extend(unknown.into_gaps());
    if let Some(says) = groups::describe_missing_servers(connections) {
        coverage.add_note(GapKind::Gone, says);
    }
    for says in groups::describe_old_routes(connections) {
        coverage.add_note(GapKind::OpenConnections, says);
    }
}

/// Returns the value of the key `unknown`. There, all parts of the change have the code `change`.
fn list_limitations(coverage: &Coverage, not_evaluated: &[String]) -> Vec<Limitation> {
    let of_change: HashSet<&String> = not_evaluated.iter().collect();
    let with_code = |Limitation { code, says }: &Limitation| Limitation {
        code: if of_change.contains(says) { GapKind::Change.code().into() } else { code.clone() },
        says: says.clone(),
    };
    coverage.limitations().map(with_code).collect()
}

fn reassure(_: AllClear, affected: u64, connections: &str) -> String {
    match affected {
        0 => format!("no change for {connections}"),
        _ => format!("{affected} of {connections} would change, none would break"),
    }
}

fn summarize(effects: &BTreeMap<Code, u64>, diverted: u64, review: &ChangeReview, conclusion: Conclusion) -> String {
    let find = |effect: Effect| effects.get(effect.code()).copied().unwrap_or_default();
    let unpredicted = find(Effect::Unknown);
    let predicted = effects.values().sum::<u64>() - unpredicted;
    let connections = count(predicted, "connection");
    let outcome = match (predicted, find(Effect::Breaks), predicted - find(Effect::None), conclusion) {
        (0, ..) if unpredicted == 0 && !review.routes.0.is_empty() => "no connection was seen".to_owned(),
        (0, ..) if unpredicted == 0 => "no connection was seen, so nothing can be predicted".to_owned(),
        (0, ..) => format!("the effect on {} cannot be predicted", count(unpredicted, "connection")),
        (_, _, affected, Conclusion::Clear(all_clear)) => reassure(all_clear, affected, &connections),
        (_, 0, 0, _) => format!("no effect is known on {connections}"),
        (_, 0, affected, _) => format!("{affected} of {connections} would change"),
        (_, broken, ..) => format!("{broken} of {connections} would break"),
    };
    let parts = [
        (!review.cut_off.is_empty()).then(|| "pods would be cut off from istiod or DNS".to_owned()),
        (!review.gaps.is_empty()).then(|| "a part of the change is not evaluated".to_owned()),
        Some(outcome),
        review.routes.summarize(),
        (diverted > 0).then(|| format!("{diverted} would be diverted")),
        (predicted > 0 && unpredicted > 0).then(|| format!("{unpredicted} more cannot be predicted")),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
}
