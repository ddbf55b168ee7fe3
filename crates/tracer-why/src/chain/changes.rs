//! Names the objects on a path that changed just before its first failure.

use crate::records::TimeRange;
use crate::source::WhySource;
use jiff::SignedDuration;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use tracer_api::{PathChange, PathObject, Problem, RootCause, Witness, WitnessNote};
use tracer_istio::impact::ObjectAction;
use tracer_proxy::{ObjectChanges, WitnessErrorKind};

/// The longest time from a change to the first failure.
const MAX_LEAD: SignedDuration = SignedDuration::from_mins(5);
/// The same for the creation of a workload, which comes before each of its failures.
const MAX_START: SignedDuration = SignedDuration::from_mins(1);
/// The time by which a further change may be older than the first one that is named.
const MAX_SPREAD: SignedDuration = SignedDuration::from_secs(45);
/// The time by which a daemon can see a change after the proxies.
const MAX_LAG: SignedDuration = SignedDuration::from_secs(2);
/// The largest difference between the time of a field manager, which has whole seconds, and that of a daemon.
const MAX_SKEW: SignedDuration = SignedDuration::from_secs(5);
/// The largest number of changed objects, and of workloads, whose metadata is read.
const MAX_OBJECTS: usize = 12;
const MAX_NAMED: usize = 3;
const WORKLOAD_KINDS: [&str; 2] = ["Deployment", "StatefulSet"];

/// Adds the field managers to the changes that the daemons saw, and adds the changes of `workloads`, which they do not
/// watch. Returns a note if the metadata cannot be read.
pub(crate) async fn read_metadata(
    source: &impl WhySource,
    changes: &mut Vec<PathChange>,
    workloads: &[String],
) -> Option<WitnessNote> {
    changes.sort_by_key(|change| Reverse(change.time));
    let mut objects: Vec<PathObject> = Vec::new();
    for change in changes.iter().filter(|change| change.action != ObjectAction::Deleted.code()) {
        if objects.len() < MAX_OBJECTS && !objects.contains(&change.object) {
            objects.push(change.object.clone());
        }
    }
    let watched = objects.len();
    for (namespace, name) in workloads.iter().filter_map(|name| name.split_once('/')).take(MAX_OBJECTS) {
        let to_object = |kind: &str| PathObject { kind: kind.into(), namespace: namespace.into(), name: name.into() };
        objects.extend(WORKLOAD_KINDS.map(to_object));
    }
    let (answers, mut note) = (source.read_changes(&objects).await, None);
    for (position, (object, answer)) in objects.into_iter().zip(answers).enumerate() {
        match answer {
            Ok(metadata) if position < watched => add_managers(changes, &object, &metadata),
            Ok(ObjectChanges { created, writes }) => changes.extend(writes.into_iter().map(|write| PathChange {
                action: if Some(write.time) == created { "created" } else { "changed" }.into(),
                time: write.time,
                manager: Some(write.manager),
                concerns: [format!("{}/{}", object.namespace, object.name)].into(),
                object: object.clone(),
            })),
            Err(error) if error.kind == WitnessErrorKind::Gone => {}
            Err(error) => {
                let says = format!("the field managers of {object} were not read: {error}");
                note.get_or_insert(WitnessNote { witness: Witness::Prediction, heard: false, says });
            }
        }
    }
    note
}

fn add_managers(changes: &mut [PathChange], object: &PathObject, metadata: &ObjectChanges) {
    // A manager's entry has only the time of its last write.
    for write in &metadata.writes {
        let distance = |change: &PathChange| change.time.duration_since(write.time).abs();
        let own = changes
            .iter_mut()
            .filter(|own| own.object == *object && own.manager.is_none() && distance(own) <= MAX_SKEW);
        if let Some(change) = own.min_by_key(|own| distance(own)) {
            change.manager = Some(write.manager.clone());
        }
    }
}

/// Gives each cause its changes. `problems` has the problem with each number, from 1 on.
pub(crate) fn add_changes(causes: &mut [RootCause], problems: &[&Problem], changes: &[PathChange], range: TimeRange) {
    for cause in causes.iter_mut().filter(|_| !changes.is_empty()) {
        // A prediction has no first failure, so any change in the time range can have broken its route.
        let is_predicted = cause.problems.first().is_some_and(|number| problems[number - 1].is_only_predicted());
        let Some(began) = cause.began.or(is_predicted.then_some(range.until)) else { continue };
        let max_lead = if is_predicted { range.until.duration_since(range.since) + MAX_LEAD } else { MAX_LEAD };
        let names_of = |numbers: &mut dyn Iterator<Item = usize>| -> BTreeSet<String> {
            numbers.flat_map(|number| list_names(problems[number - 1])).collect()
        };
        let own = names_of(&mut cause.problems.iter().copied());
        let linked = cause.path.iter().filter(|hop| hop.link.is_none_or(tracer_api::HopLink::is_causal));
        let path = names_of(&mut linked.filter_map(|hop| hop.problem));
        let is_before = |change: &&PathChange| {
            let is_start =
                change.action == ObjectAction::Created.code() && WORKLOAD_KINDS.contains(&&*change.object.kind);
            (-MAX_LAG..=if is_start { MAX_START } else { max_lead }).contains(&began.duration_since(change.time))
        };
        let mut found: Vec<_> = changes.iter().filter(is_before).collect();
        found.retain(|change| !change.concerns.is_disjoint(&own) || !change.concerns.is_disjoint(&path));
        found.sort_by_key(|change| (change.concerns.is_disjoint(&own), Reverse(change.time)));
        let nearest = found.first().map_or(began, |change| change.time);
        found.retain(|change| nearest.duration_since(change.time) <= MAX_SPREAD);
        let mut named = BTreeSet::new();
        cause.changes = found.into_iter().filter(|own| named.insert(&own.object)).take(MAX_NAMED).cloned().collect();
    }
}

/// Returns the hosts, workloads and Services of a problem's calls.
pub(crate) fn list_names(problem: &Problem) -> impl Iterator<Item = String> {
    let ends = problem.tracks.iter().flat_map(|track| track.servers.iter().chain([&track.client])).chain(&problem.from);
    let gateway = problem.gateway.iter().flat_map(|visit| visit.backends.iter().cloned().chain([visit.full_name()]));
    let ends = gateway.chain(ends.cloned()).filter(|name| name.contains('/') && !name.starts_with("node/"));
    ends.chain(problem.hosts.iter().map(ToString::to_string))
}
