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
        found.extend(find_lost_fields(changes.iter().filter(|change| change.object.kind() == kind), place, fields));
    }
    found.extend([true, false].into_iter().flat_map(|begins| find_switched_tls(changes, begins)));
    let mut listed = HashSet::new();
    found.retain(|(object, field)| listed.insert((name_object(object), *field)));
    let describe = |(object, field)| {
        let says = format!("the change of {field} in {} is not simulated", describe_object(object));
        Gap::new(GapKind::Change, says).about([name_object(object)])
    };
    found.into_iter().map(describe).collect()
}

/// Compares each former parent with a new one for the same subject and workloads. Without such a one, the object may be
/// split or merged, so each of its possible heirs must keep the fields.
fn find_lost_fields<'c, 'o: 'c>(
    changes: impl Iterator<Item = &'c ObjectDifference<'o>>,
    place: [&'static str; 2],
    fields: &[&'static str],
) -> Vec<(&'o SourceObject, &'static str)> {
    let all: Vec<_> = changes.map(|own| (own, own.list_versions().map(|one| list_parents(one, place)))).collect();
    let get_scope = |object: &SourceObject| {
        ["selector", "targetRef", "targetRefs"].map(|field| object.value["spec"][field].to_string())
    };
    // `heirs` has one object for each set of values, and knows whether the subject is new for it.
    let (mut twins, mut heirs) = (HashMap::<_, Vec<_>>::new(), HashMap::<_, BTreeMap<_, _>>::new());
    for (change, [old, new]) in &all {
        for (subject, parents) in new {
            let values = parents.iter().flat_map(|parent| fields.iter().map(|field| parent[field].to_string()));
            let key = (!old.contains_key(subject), values.collect::<Vec<_>>());
            if key.0 || change.former.is_some_and(|former| get_scope(former) != get_scope(change.object)) {
                heirs.entry(subject).or_default().entry(key).or_insert((change.object, parents));
            }
            twins.entry((subject, get_scope(change.object))).or_default().push((change.object, parents));
        }
    }
    let find_in_change = |(change, [old, new]): &(&ObjectDifference<'o>, [BTreeMap<String, Vec<&'o Value>>; 2])| {
        let scope = get_scope(change.list_versions()[0]?);
        let has_gained = new.keys().any(|subject| !old.contains_key(subject));
        old.iter().find_map(|(subject, parents)| {
            let find_loss = |&(heir, kept): &(&'o SourceObject, &Vec<&Value>)| {
                let find_lost = |parent| kept.iter().map(|new| find_lost_field(fields, parent, new)).min()?;
                Some((heir, parents.iter().copied().find_map(find_lost)?))
            };
            let own = new.get(subject).map(|kept| (change.object, kept));
            if own.is_some() && get_scope(change.object) == scope {
                return own.as_ref().and_then(find_loss);
            }
            if let Some(twins) = twins.get(&(subject, scope.clone())) {
                return twins.iter().map(find_loss).collect::<Option<Vec<_>>>()?.pop();
            }
            if own.is_none() && has_gained && !heirs.get(subject).is_some_and(|all| all.keys().any(|key| key.0)) {
                return Some((change.object, place[1]));
            }
            let others = heirs.get(subject)?.iter().filter(|((is_new, _), _)| *is_new || own.is_none());
            own.iter().chain(others.map(|(_, heir)| heir)).find_map(find_loss)
        })
    };
    all.iter().filter_map(find_in_change).collect()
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

/// Returns the BackendTLSPolicies that begin or cease to apply to a Service or port, unless the change adds or removes that.
fn find_switched_tls<'o>(changes: &[ObjectDifference<'o>], begins: bool) -> Vec<(&'o SourceObject, &'static str)> {
    let list_targets = |policy: &'o SourceObject| {
        let targets = items(&policy.value["spec"]["targetRefs"]);
        targets.map(|target| (policy.namespace(), text(&target["name"]), text(&target["sectionName"])))
    };
    let list_policies = |is_new: bool| {
        let policies = changes.iter().filter(|change| change.object.kind() == "BackendTLSPolicy");
        policies.filter_map(move |change| change.list_versions()[usize::from(is_new)])
    };
    let kept: HashSet<_> = list_policies(!begins).flat_map(list_targets).collect();
    let services = changes.iter().filter(|change| matches!(change.object.kind(), "Service" | "ServiceEntry"));
    let services: HashMap<_, _> = services.map(|own| ((own.object.namespace(), own.object.name()), own)).collect();
    let is_switched = |target @ (namespace, name, port): (&str, &str, &str)| {
        let is_in_both = |own: &&ObjectDifference<'_>| {
            let [Some(old), Some(new)] = own.list_versions() else { return false };
            let [old, new] = [old, new].map(|service| &service.value["spec"]["ports"]);
            let named = items(if begins { new } else { old }).find(|own| own["name"] == port);
            // A renamed port keeps its number or its target.
            named.is_none_or(|named| {
                let fields =
                    ["name", "port", "number", "targetPort"].into_iter().filter(|field| !named[field].is_null());
                items(if begins { old } else { new }).any(|own| fields.clone().any(|field| own[field] == named[field]))
            })
        };
        !kept.contains(&target) && services.get(&(namespace, name)).is_none_or(is_in_both)
    };
    list_policies(begins)
        .filter(|policy| list_targets(policy).any(is_switched))
        .map(|own| (own, "targetRefs"))
        .collect()
}
