//! The changed values that no simulation can try. They are compared across renames within a namespace.

use super::changes::{ObjectDifference, only_gains_items};
use crate::chart::{describe_object, items, text};
use crate::subject::name_object;
use serde_json::Value;
use std::collections::{BTreeMap, HashMap, HashSet};
use tracer_api::Gap;
use tracer_istio::gap::GapKind;
use tracer_istio::impact::ObjectAction;
use tracer_objects::SourceObject;

/// Each kind with the pointer of a parent or list of parents, the field with their subjects, and the compared fields.
const UNVERIFIED: [(&str, [&str; 2], &[&str]); 2] = [
    (
        "RequestAuthentication",
        ["/spec/jwtRules", "issuer"],
        &["jwksUri", "forwardOriginalToken", "outputClaimToHeaders", "outputPayloadToHeader"],
    ),
    ("BackendTLSPolicy", ["/spec", "targetRefs"], &["validation"]),
];

/// Returns the parents by each of their subjects, which has the namespace.
fn list_parents<'o>(object: Option<&'o SourceObject>, [pointer, field]: [&str; 2]) -> BTreeMap<String, Vec<&'o Value>> {
    let (mut all, Some(object)) = (BTreeMap::<_, Vec<_>>::new(), object) else { return BTreeMap::new() };
    let found = object.value.pointer(pointer).into_iter();
    for parent in found.flat_map(|parent| items(parent).chain([parent])).filter(|parent| parent.is_object()) {
        let subjects = &parent[field];
        for subject in items(subjects).chain([subjects]).filter(|subject| !subject.is_array()) {
            all.entry(format!("{} {subject}", object.namespace())).or_default().push(parent);
        }
    }
    all
}

impl<'o> ObjectDifference<'o> {
    fn list_versions(&self) -> [Option<&'o SourceObject>; 2] {
        if self.action == ObjectAction::Deleted { [Some(self.object), None] } else { [self.former, Some(self.object)] }
    }
}

pub(super) fn find_gaps(changes: &[ObjectDifference<'_>]) -> Vec<Gap> {
    let mut found: Vec<_> =
        changes.iter().filter_map(|change| find_lost_exposure(change).or_else(|| find_lost_ambient(change))).collect();
    for (kind, place, fields) in UNVERIFIED {
        let own = changes.iter().filter(|change| change.object.kind() == kind);
        let own: Vec<_> =
            own.map(|own| (own.object, own.list_versions().map(|one| list_parents(one, place)))).collect();
        let mut gained = HashMap::new();
        for (object, [old, new]) in &own {
            let added = new.iter().filter(|(subject, _)| !old.contains_key(*subject));
            gained.extend(added.map(|(subject, parents)| (subject, (*object, parents))));
        }
        for (object, [old, new]) in &own {
            let has_gained = new.keys().any(|subject| !old.contains_key(subject));
            found.extend(old.iter().find_map(|(subject, parents)| {
                let successor = new.get(subject).map(|kept| (*object, kept)).or(gained.get(subject).copied());
                let Some((successor, kept)) = successor else { return has_gained.then_some((*object, place[1])) };
                let find_lost = |parent| kept.iter().map(|new| find_lost_field(fields, parent, new)).min()?;
                Some((successor, parents.iter().copied().find_map(find_lost)?))
            }));
        }
    }
    found.extend(find_first_tls(changes));
    let describe = |(object, field)| {
        let says = format!("the change of {field} in {} is not simulated", describe_object(object));
        Gap::new(GapKind::Change, says).about([name_object(object)])
    };
    found.into_iter().map(describe).collect()
}

fn find_lost_field(fields: &[&'static str], old: &Value, new: &Value) -> Option<&'static str> {
    fields.iter().copied().find(|field| {
        let value = &old[field];
        // Without a `jwksUri`, istiod discovers the keys.
        (*field == "jwksUri" || !value.is_null() && *value != false) && !only_gains_items(value, &new[field])
    })
}

/// Returns a Service that can no longer be called from outside the cluster in the same way.
fn find_lost_exposure<'o>(change: &ObjectDifference<'o>) -> Option<(&'o SourceObject, &'static str)> {
    let [old, new] = [change.former?, change.object].map(|object| {
        ["NodePort", "LoadBalancer"].iter().position(|kind| *kind == text(&object.value["spec"]["type"]))
    });
    (change.object.kind() == "Service" && new < old).then_some((change.object, "type"))
}

/// Returns istiod's ConfigMap if it leaves the profile `ambient`. The ztunnels usually go with it.
fn find_lost_ambient<'o>(change: &ObjectDifference<'o>) -> Option<(&'o SourceObject, &'static str)> {
    let [was, is] =
        [change.former?, change.object].map(|own| text(&own.value["data"]["mesh"]).contains("ISTIO_META_ENABLE_HBONE"));
    (was && !is).then_some((change.object, "the profile ambient"))
}

/// Returns the BackendTLSPolicies that begin to apply to a Service which the change does not create.
fn find_first_tls<'o>(changes: &[ObjectDifference<'o>]) -> Vec<(&'o SourceObject, &'static str)> {
    let list_targets = |policy: &'o SourceObject| {
        items(&policy.value["spec"]["targetRefs"]).map(|target| (policy.namespace(), text(&target["name"])))
    };
    let policies = || changes.iter().filter(|change| change.object.kind() == "BackendTLSPolicy");
    let created = changes.iter().filter(|change| {
        change.action == ObjectAction::Created && matches!(change.object.kind(), "Service" | "ServiceEntry")
    });
    let former = policies().filter_map(|change| change.list_versions()[0]).flat_map(list_targets);
    let known: HashSet<_> =
        created.map(|change| (change.object.namespace(), change.object.name())).chain(former).collect();
    let new = policies().filter_map(|change| change.list_versions()[1]);
    new.filter(|policy| list_targets(policy).any(|target| !known.contains(&target)))
        .map(|own| (own, "targetRefs"))
        .collect()
}
