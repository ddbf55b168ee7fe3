//! The impact of a change on seen or listed calls, as SARIF.

use crate::command::sarif::{SarifLog, start_of};
use std::collections::{HashMap, HashSet};
use std::path::Path;
use tracer_api::{Gap, ImpactAnswer, ImpactVerdict, ManifestPlace, ObjectImpact, ObjectName, Severity};
use tracer_istio::impact::{Effect, ObjectAction};
use tracer_objects::{FactsLocation, Manifests, ObjectPlace};

/// A log whose results are at the objects of the change.
pub(super) struct ChangeLog<'l> {
    log: SarifLog<'l>,
    /// Those that change something come first.
    places: Vec<&'l ObjectPlace>,
    /// The first position in `places` for a text such as `Service shop/web`, and for a name alone.
    positions: HashMap<&'l str, usize>,
}

impl<'l> ChangeLog<'l> {
    pub(super) fn new(manifests: &'l Manifests, objects: &[ObjectImpact], chart: Option<&'l Path>) -> Self {
        let changed = objects.iter().filter(|own| own.action != ObjectAction::Unchanged.code());
        let changed: HashSet<&str> = changed.map(|own| &*own.object).collect();
        let mut places: Vec<&ObjectPlace> = manifests.places.iter().collect();
        // Each workload of a change counts as configured, so the other objects are the better guess.
        places.sort_by_key(|own| {
            (!changed.contains(&*own.object), !own.object.contains("Polic") && !own.object.starts_with("Service"))
        });
        let mut positions = HashMap::new();
        for (position, ObjectPlace { object, .. }) in places.iter().copied().enumerate().rev() {
            positions
                .extend([&**object].into_iter().chain(object.rsplit([' ', '/']).next()).map(|key| (key, position)));
        }
        let start = places.first().map_or_else(|| start_of(&FactsLocation::Stdin), |first| convert_place(first));
        Self { log: SarifLog::new(chart, None, start), places, positions }
    }

    fn find_place(&self, key: &str) -> Option<ManifestPlace> {
        self.positions.get(key).map(|position| convert_place(self.places[*position]))
    }

    /// Returns the place of a route such as `HTTPRoute shop/web, spec.rules[0]`, or of an object that is named like a part
    /// of an address such as `svc/shop/web:80`.
    fn find_destination(&self, to: &str) -> Option<ManifestPlace> {
        let alike = || to.split(['/', '.', ':']).filter_map(|part| self.positions.get(part)).min();
        self.find_place(to.split(',').next()?).or_else(|| Some(convert_place(self.places[*alike()?])))
    }

    /// Adds a result for an effect that a reviewer should see. `to` names the destination.
    pub(super) fn add_effect(&mut self, effect: &str, (call, to): (&str, &str), after: &ImpactVerdict, detail: &str) {
        let severity = if effect == Effect::Breaks.code() { Severity::Error } else { Severity::Hint };
        if [Effect::None, Effect::Mends, Effect::Encrypts].iter().all(|own| own.code() != effect) {
            let text = format!(
                "{effect}: {call}, which will be {} {}. {detail}",
                after.class,
                after.reason.as_deref().unwrap_or_default()
            );
            self.log.add(effect, severity, self.find_destination(to).as_ref(), &[], text.trim_end());
        }
    }

    pub(super) fn add_problem(&mut self, text: &str) {
        self.log.add(Effect::Breaks.code(), Severity::Error, None, &[], text);
    }

    pub(super) fn finish(mut self, gaps: &[Gap]) -> String {
        for gap in gaps {
            let place = gap.about.iter().find_map(|ObjectName { kind, namespace, name }| {
                self.find_place(&format!("{kind} {namespace}{}{name}", if namespace.is_empty() { "" } else { "/" }))
            });
            self.log.add_gap(gap, place.as_ref());
        }
        self.log.finish()
    }
}

fn convert_place(ObjectPlace { file, line, template, .. }: &ObjectPlace) -> ManifestPlace {
    ManifestPlace { line: *line, template: template.clone(), ..start_of(file) }
}

pub(super) fn write_answer(answer: &ImpactAnswer, manifests: &Manifests, chart: Option<&Path>) -> String {
    let mut log = ChangeLog::new(manifests, &answer.change, chart);
    for text in answer.cut_off.iter().chain(answer.migration.iter().flat_map(|own| &own.losses).map(|own| &own.says)) {
        log.add_problem(text);
    }
    for group in &answer.groups {
        let callers: Vec<&str> = group.callers.iter().map(|own| &*own.from).collect();
        let (call, detail) = (
            format!("{} -> {}", callers.join(", "), group.to),
            format!("{} To do: {}", group.explanation, group.remedy),
        );
        log.add_effect(&group.effect, (&call, &group.to), &group.after, &detail);
    }
    for route in &answer.routes {
        log.add_effect(
            &route.effect,
            (&route.url, route.decided_by.as_ref().unwrap_or(&route.route)),
            &route.after,
            "",
        );
    }
    log.finish(&answer.gaps)
}
