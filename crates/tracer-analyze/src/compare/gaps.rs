//! Decides which gaps of two renders bear on the change.

use super::calls::{CallPair, JudgedCall};
use super::changes::{ChangeReach, ChangeRole};
use crate::baseline::Baseline;
use crate::subject::{GapReach, identify_caveat};
use std::collections::{BTreeSet, HashSet};
use tracer_api::{Coverage, Gap};
use tracer_istio::gap::GapKind;
use tracer_istio::impact::Effect;

/// The kinds of gaps that stand for one known object or field. While it and the way of a call stay the same, so does its
/// effect. Behind any other gap, a changed rule can take effect unseen.
const SELF_CONTAINED: [GapKind; 8] = [
    GapKind::Extension,
    GapKind::NetworkPolicy,
    GapKind::OpenOutcome,
    GapKind::Policies,
    GapKind::Server,
    GapKind::ServerFirst,
    GapKind::UnknownField,
    GapKind::UnsimulatedField,
];

pub(super) fn add_gaps(
    [base, new]: [&Baseline; 2],
    calls: &[(CallPair<'_>, JudgedCall)],
    reach: &ChangeReach,
    coverage: &mut Coverage,
) {
    let mut reached: HashSet<String> = calls.iter().flat_map(|(_, call)| &call.doubts).map(identify_caveat).collect();
    for (pair, call) in calls.iter().filter(|(pair, _)| pair.old.is_some()) {
        let bears = |kind: &GapKind| {
            call.effect != Effect::None
                || !SELF_CONTAINED.contains(kind) && reach.reaches(&[ChangeRole::Routing], &call.subjects)
        };
        reached.extend(pair.call.gaps.iter().filter(|(kind, _)| bears(kind)).map(|(_, id)| id.clone()));
    }
    let is_reached = |gap: &Gap, GapReach { id, subjects }: &GapReach| {
        reached.contains(id) || gap.code == GapKind::UnreadChange.code() || reach.reaches(&ChangeRole::ALL, subjects)
    };
    let [known, kept] = [base, new].map(|side| side.gaps.iter().map(|(_, scope)| &scope.id).collect::<HashSet<_>>());
    let (mut codes, mut others) = (BTreeSet::new(), 0);
    for (gap, scope) in &new.gaps {
        if !known.contains(&scope.id) || is_reached(gap, scope) {
            coverage.add(gap.clone());
        } else {
            codes.insert(&*gap.code);
            others += 1;
        }
    }
    let gone = base.gaps.iter().filter(|(gap, scope)| !kept.contains(&scope.id) && is_reached(gap, scope));
    let unread = gone.filter(|(gap, _)| !gap.about.is_empty() || gap.code == GapKind::UnreadChange.code());
    coverage.extend(unread.map(|(gap, _)| gap.clone()));
    if others > 0 {
        let (noun, codes) = (if others == 1 { "gap" } else { "gaps" }, Vec::from_iter(codes).join(", "));
        let says =
            format!("the change does not reach {others} {noun} of both renders ({codes}); `analyze` shows all gaps");
        coverage.add_note(GapKind::Change, says);
    }
}
