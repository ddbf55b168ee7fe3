//! Compares two renders: the objects that differ, and the effect on each call that either of them implies.

use crate::baseline::{Baseline, CallKey, SeenCall};
use crate::chart::describe_object;
use crate::input::is_understood;
use crate::report::{Analysis, list_names};
use std::collections::{BTreeMap, HashSet};
use tracer_api::{AnalyzeAnswer, Coverage, DerivedCallImpact, Gap, ObjectImpact, RenderImpact, Severity, VERSION};
use tracer_istio::gap::GapKind;
use tracer_istio::impact::{CallPrediction, Effect, ObjectAction, find_caveats};
use tracer_istio::mesh::facts::{Kind, ObjectKey};
use tracer_istio::verdict::Class;
use tracer_objects::{SourceObject, can_change_proxies_or_network};

/// The effect of a new render. The conclusion of `answer` counts only breaks as problems.
#[derive(Debug)]
pub struct Comparison {
    pub answer: RenderImpact,
    pub coverage: Coverage,
    /// The effect of each of `answer.calls`.
    pub effects: Vec<Effect>,
}

/// An object that is not the same in both renders.
pub(crate) type ObjectDifference<'o> = (&'o SourceObject, ObjectAction);

pub(crate) fn find_changes<'o>(base: &'o [SourceObject], new: &'o [SourceObject]) -> Vec<ObjectDifference<'o>> {
    let [old, new] = [base, new].map(|objects| {
        objects
            .iter()
            .map(|own| ((own.kind(), own.group(), own.namespace(), own.name()), own))
            .collect::<BTreeMap<_, _>>()
    });
    let applied = new.iter().filter_map(|(key, object)| match old.get(key) {
        None => Some((*object, ObjectAction::Created)),
        Some(former) => (former.value != object.value).then_some((*object, ObjectAction::Configured)),
    });
    let deleted =
        old.iter().filter(|(key, _)| !new.contains_key(*key)).map(|(_, object)| (*object, ObjectAction::Deleted));
    applied.chain(deleted).collect()
}

pub(crate) fn list_deleted<'o>(changes: &[ObjectDifference<'o>]) -> Vec<&'o SourceObject> {
    changes.iter().filter(|(_, action)| *action == ObjectAction::Deleted).map(|(object, _)| *object).collect()
}

/// Returns whether a change of this object can take effect behind a gap, or on requests that the manifests do not show.
fn decides_calls(object: &SourceObject) -> bool {
    let group = object.group();
    group.ends_with("istio.io")
        || group.ends_with("networking.k8s.io")
        || can_change_proxies_or_network(object)
        || !is_understood(object)
}

/// `analysis` is that of the new render, and has only the findings that `base` lacks.
pub(crate) fn judge(
    changes: &[ObjectDifference<'_>],
    (base, base_gaps): (&Baseline, &[Gap]),
    new: &Baseline,
    analysis: Analysis,
) -> Comparison {
    let AnalyzeAnswer { mut findings, assumptions, gaps, .. } = analysis.answer;
    let objects: Vec<String> = changes.iter().map(|(object, _)| describe_object(object)).collect();
    let described: HashSet<&String> = objects.iter().collect();
    findings.retain(|own| {
        own.check != "input" || described.contains(&own.object) || !base.findings.contains_key(&own.message)
    });
    let has_new_rules = changes.iter().any(|(object, _)| decides_calls(object));
    let changed: HashSet<_> = changes.iter().map(|(own, _)| (own.kind(), own.namespace(), own.name())).collect();
    let has_changed = |kind: Kind, key: &ObjectKey| changed.contains(&(kind.api_name(), &key.namespace, &key.name));
    let current = new
        .calls
        .iter()
        .filter_map(|(key, call)| compare_call(key, base.calls.get(key), call, has_new_rules, &has_changed));
    let gone = base
        .calls
        .iter()
        .filter(|(key, _)| !new.calls.contains_key(key))
        .filter_map(|(key, call)| describe_gone(key, call));
    let mut calls: Vec<(Effect, DerivedCallImpact)> = current.chain(gone).collect();
    calls.sort_by_key(|(effect, _)| *effect);
    let is_empty = new.calls.is_empty() && base.calls.is_empty() && findings.is_empty() && !changes.is_empty();
    let mut coverage = Coverage::new(is_empty.then(|| Gap::new(GapKind::NoEvidence, "the manifests imply no call")));
    let names: HashSet<&str> = objects.iter().filter_map(|own| own.rsplit(' ').next()).collect();
    let is_about_change = |gap: &Gap| gap.says.split([' ', ',', ':', ';']).any(|word| names.contains(word));
    // The texts of these gaps name a file, which differs between the renders.
    let is_of_input = |gap: &Gap| [GapKind::Duplicate, GapKind::Wrapped].iter().any(|kind| gap.code == kind.code());
    let former: HashSet<&str> = base_gaps.iter().map(|gap| &*gap.says).collect();
    for gap in gaps {
        let is_new = !former.contains(&*gap.says) && !is_of_input(&gap) || gap.code == GapKind::UnreadChange.code();
        let is_about_facts = gap.code == GapKind::Facts.code() && !changes.is_empty();
        coverage.add_if(is_new || has_new_rules || is_about_facts || is_about_change(&gap), gap);
    }
    coverage.extend(
        base_gaps.iter().filter(|gap| is_about_change(gap) || gap.code == GapKind::UnreadChange.code()).cloned(),
    );
    let unknown = calls.iter().filter(|(effect, _)| *effect == Effect::Unknown).map(|(_, own)| own.describe());
    let hinted = findings
        .iter()
        .filter(|own| own.severity == Severity::Hint && own.calls.is_empty())
        .map(|own| own.object.clone());
    let unknown: Vec<String> = unknown.chain(hinted).collect();
    if !unknown.is_empty() {
        let says = format!("the effect on these cannot be predicted: {}", list_names(unknown.iter()));
        coverage.add(
            Gap::new(GapKind::OpenOutcome, says).with_remedy("check them against the real traffic with `impact -f`"),
        );
    }
    for note in analysis.coverage.notes() {
        coverage.add_note(GapKind::Change, &note.says);
    }
    let is_error = |severity: &Severity| *severity == Severity::Error;
    let still_failing = new.calls.iter().filter(|(key, own)| {
        !own.ways.is_empty()
            && [own.severity, base.calls.get(key).and_then(|old| old.severity)]
                .iter()
                .all(|own| own.as_ref().is_some_and(is_error))
    });
    let still_found =
        new.findings.iter().filter(|(message, own)| is_error(own) && base.findings.get(*message).is_some_and(is_error));
    let has_problems =
        findings.iter().any(|own| is_error(&own.severity)) || calls.iter().any(|(effect, _)| *effect == Effect::Breaks);
    let describe =
        |(object, (_, action)): (String, &ObjectDifference<'_>)| ObjectImpact { object, action: action.code().into() };
    let (effects, calls) = calls.into_iter().unzip();
    let answer = RenderImpact {
        version: VERSION.into(),
        change: objects.iter().cloned().zip(changes).map(describe).collect(),
        compared: new.calls.len() + base.calls.keys().filter(|key| !new.calls.contains_key(key)).count(),
        calls,
        findings,
        old_errors: still_failing.count() + still_found.count(),
        assumptions,
        caveats: coverage.limitations().map(|own| own.says.clone()).collect(),
        gaps: coverage.gaps(),
        conclusion: coverage.conclude(has_problems).code(),
    };
    Comparison { answer, coverage, effects }
}

fn describe_call(
    key: &CallKey,
    call: &SeenCall,
    effect: Effect,
    verdicts: [Option<&CallPrediction>; 2],
    why: &str,
) -> (Effect, DerivedCallImpact) {
    let (CallKey { from, to, port, path }, [before, after]) = (key.clone(), verdicts.map(|own| own.map(Into::into)));
    let (check, place, why) = (call.check.clone(), call.place.clone(), (!why.is_empty()).then(|| why.to_owned()));
    (
        effect,
        DerivedCallImpact {
            effect: effect.code().into(),
            from,
            to,
            port,
            path,
            check,
            place,
            before,
            after,
            why,
            about: Vec::new(),
        },
    )
}

/// Returns `None` if nothing changes for the call, or if it is new and works.
fn compare_call(
    key: &CallKey,
    old: Option<&SeenCall>,
    new: &SeenCall,
    has_new_rules: bool,
    has_changed: &dyn Fn(Kind, &ObjectKey) -> bool,
) -> Option<(Effect, DerivedCallImpact)> {
    let old_ways = old.map_or(&[][..], |own| &own.ways);
    let pairs = new.ways.iter().filter_map(|way| {
        let former = old_ways.iter().find(|own| (&own.route, own.wire) == (&way.route, way.wire))?;
        let (before, after) = (&former.prediction, &way.prediction);
        let is_same = before.verdict == after.verdict && !(has_new_rules && after.verdict.class == Class::Undetermined);
        let effect = if is_same { Effect::None } else { Effect::between_meshes(before, after) };
        let has_doubt = after.verdict.class != Class::Rejected
            && (!find_caveats(has_changed, before, after).is_empty() || after.has_lost_port(before));
        Some((if has_doubt { effect.min(Effect::Unknown) } else { effect }, [Some(before), Some(after)]))
    });
    let failing =
        || new.ways.iter().min_by_key(|own| own.prediction.verdict.class != Class::Rejected).map(|own| &own.prediction);
    let unpaired = || (Effect::None, [old_ways.first().map(|own| &own.prediction), failing()]);
    let (simulated, verdicts) =
        pairs.min_by_key(|(effect, _)| *effect).filter(|(own, _)| *own != Effect::None).unwrap_or_else(unpaired);
    // A policy keeps out the stand-in for the clients of this Service, so its verdict says nothing about them.
    let is_rejected = |own: Option<&CallPrediction>| own.is_some_and(|own| own.verdict.class == Class::Rejected);
    let has_hidden_clients = new.check == "service" && verdicts.into_iter().all(is_rejected);
    let has_new_service = || match key.to.split('.').collect::<Vec<_>>()[..] {
        [name, namespace, "svc", ..] => {
            has_changed(Kind::Service, &ObjectKey { namespace: namespace.into(), name: name.into() })
        }
        _ => false,
    };
    let was = old.and_then(|own| own.severity);
    let (effect, why) = match (was, new.severity, simulated) {
        (Some(Severity::Error), Some(Severity::Error), _) => return None,
        (_, Some(Severity::Error), _) if new.ways.is_empty() => (Effect::Breaks, "the address leads to no pod"),
        (_, Some(Severity::Error), _) => (Effect::Breaks, if old.is_none() { "the call is new" } else { "" }),
        (Some(Severity::Error), None, _) => (Effect::Mends, ""),
        (None, Some(_), _) | (_, _, Effect::Breaks) => {
            (Effect::Unknown, "it can fail, but the manifests do not show that it is made like this")
        }
        (_, _, Effect::Unknown) if matches!(verdicts, [Some(before), Some(after)] if after.has_lost_port(before)) => {
            (Effect::Unknown, "it reaches a port that no container declares")
        }
        (_, _, Effect::Unknown) => {
            (Effect::Unknown, "the verdict depends on the request, or on something that is not simulated")
        }
        (None, None, Effect::None) if has_hidden_clients && (has_new_rules || has_new_service()) => {
            (Effect::Unknown, "a policy admits only certain clients, which the manifests may not show")
        }
        (_, _, Effect::None) => return None,
        (_, _, effect) => (effect, ""),
    };
    Some(describe_call(key, new, effect, verdicts, why))
}

/// Describes a port or a route that only the earlier render has. Its clients are outside the manifests.
fn describe_gone(key: &CallKey, old: &SeenCall) -> Option<(Effect, DerivedCallImpact)> {
    let why = match &*old.check {
        "service" => "no pod in the mesh serves this port of the Service any more",
        "route" => "no route has this host and path any more",
        _ => return None,
    };
    let before = old.ways.first().map(|own| &own.prediction);
    let before = before.filter(|_| old.severity.is_none())?;
    Some(describe_call(key, old, Effect::Unknown, [Some(before), None], why))
}
