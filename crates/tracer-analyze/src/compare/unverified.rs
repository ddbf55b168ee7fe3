//! The changed values that no simulation can try. They are compared across renames within a namespace.

use super::backend_tls::find_changed_tls;
use super::changes::ObjectDifference;
use crate::chart::{Chart, describe_object, items, text};
use crate::subject::name_object;
use serde_json::Value;
use std::collections::{BTreeMap, HashMap, HashSet};
use tracer_api::Gap;
use tracer_istio::gap::GapKind;
use tracer_istio::impact::{ObjectAction, ServerComparison};
use tracer_istio::mesh::facts::ObjectKey;
use tracer_objects::SourceObject;

const FORWARDS: &str = "forwardOriginalToken";

/// The fields of a rule for tokens that give the application something to read.
const OUTPUTS: [&str; 3] = [FORWARDS, "outputClaimToHeaders", "outputPayloadToHeader"];

/// The compared fields of a rule for tokens.
const FIELDS: [&str; 4] = ["jwksUri", OUTPUTS[0], OUTPUTS[1], OUTPUTS[2]];

/// The rules of a RequestAuthentication by their namespace and issuer.
type IssuerRules<'o> = BTreeMap<(&'o str, &'o str), Vec<&'o Value>>;

fn list_rules(policy: Option<&SourceObject>) -> IssuerRules<'_> {
    let (mut all, Some(policy)) = (BTreeMap::<_, Vec<_>>::new(), policy) else { return BTreeMap::new() };
    for rule in items(&policy.value["spec"]["jwtRules"]) {
        all.entry((policy.namespace(), text(&rule["issuer"]))).or_default().push(rule);
    }
    all
}

impl<'o> ObjectDifference<'o> {
    fn list_versions(&self) -> [Option<&'o SourceObject>; 2] {
        if self.action == ObjectAction::Deleted { [Some(self.object), None] } else { [self.former, Some(self.object)] }
    }
}

pub(super) fn find_gaps(
    changes: &[ObjectDifference<'_>],
    charts: [&Chart<'_>; 2],
    servers: &ServerComparison<'_>,
) -> Vec<Gap> {
    let mut found: Vec<_> =
        changes.iter().filter_map(|change| find_lost_exposure(change).or_else(|| find_lost_ambient(change))).collect();
    found.extend(find_changed_tls(charts));
    found.extend(find_lost_fields(changes));
    found.extend(servers.list_token_policies().iter().flat_map(|policies| find_lost_outputs(charts, policies)));
    let mut listed = HashSet::new();
    found.retain(|(object, field)| listed.insert((name_object(object), *field)));
    let describe = |(object, field)| {
        let says = format!("the change of {field} in {} is not simulated", describe_object(object));
        Gap::new(GapKind::Change, says).about([name_object(object)])
    };
    found.into_iter().map(describe).collect()
}

/// Compares each former rule for tokens with a new one for the same issuer and workloads. Without such a one, the object
/// may be split or merged, so each of its possible heirs must keep the fields.
fn find_lost_fields<'o>(changes: &[ObjectDifference<'o>]) -> Vec<(&'o SourceObject, &'static str)> {
    let changes = changes.iter().filter(|change| change.object.kind() == "RequestAuthentication");
    let all: Vec<_> = changes.map(|own| (own, own.list_versions().map(list_rules))).collect();
    let get_scope = |object: &SourceObject| {
        ["selector", "targetRef", "targetRefs"].map(|field| object.value["spec"][field].to_string())
    };
    // `heirs` has one object for each set of values, and knows whether the issuer is new for it.
    let (mut twins, mut heirs) = (HashMap::<_, Vec<_>>::new(), HashMap::<_, BTreeMap<_, _>>::new());
    for (change, [old, new]) in &all {
        for (issuer, rules) in new {
            let values = rules.iter().flat_map(|rule| FIELDS.iter().map(|field| rule[field].to_string()));
            let key = (!old.contains_key(issuer), values.collect::<Vec<_>>());
            if key.0 || change.former.is_some_and(|former| get_scope(former) != get_scope(change.object)) {
                heirs.entry(issuer).or_default().entry(key).or_insert((change.object, rules));
            }
            twins.entry((issuer, get_scope(change.object))).or_default().push((change.object, rules));
        }
    }
    let find_in_change = |(change, [old, new]): &(&ObjectDifference<'o>, [IssuerRules<'o>; 2])| {
        let scope = get_scope(change.list_versions()[0]?);
        let has_gained = new.keys().any(|issuer| !old.contains_key(issuer));
        old.iter().find_map(|(issuer, rules)| {
            let find_loss = |&(heir, kept): &(&'o SourceObject, &Vec<&Value>)| {
                let find_lost = |rule| kept.iter().map(|new| find_lost_field(&FIELDS, rule, new)).min()?;
                Some((heir, rules.iter().copied().find_map(find_lost)?))
            };
            let own = new.get(issuer).map(|kept| (change.object, kept));
            if own.is_some() && get_scope(change.object) == scope {
                return own.as_ref().and_then(find_loss);
            }
            if let Some(twins) = twins.get(&(issuer, scope.clone())) {
                return twins.iter().map(find_loss).collect::<Option<Vec<_>>>()?.pop();
            }
            if own.is_none() && has_gained && !heirs.get(issuer).is_some_and(|all| all.keys().any(|key| key.0)) {
                return Some((change.object, "issuer"));
            }
            let others = heirs.get(issuer)?.iter().filter(|((is_new, _), _)| *is_new || own.is_none());
            own.iter().chain(others.map(|(_, heir)| heir)).find_map(find_loss)
        })
    };
    all.iter().filter_map(find_in_change).collect()
}

/// Returns what an application no longer gets, because a RequestAuthentication no longer applies to its workload.
fn find_lost_outputs<'o>(
    charts: [&Chart<'o>; 2],
    policies: &[Vec<&ObjectKey>; 2],
) -> Vec<(&'o SourceObject, &'static str)> {
    let find = |side: usize, key: &ObjectKey| {
        let at = charts[side].find("RequestAuthentication", &key.namespace, &key.name)?;
        Some(&charts[side].objects[at])
    };
    let get_rules = |policy: &'o SourceObject| items(&policy.value["spec"]["jwtRules"]);
    let mut heirs = HashMap::<_, Vec<_>>::new();
    for rule in policies[1].iter().filter_map(|key| find(1, key)).flat_map(get_rules) {
        heirs.entry(text(&rule["issuer"])).or_default().push(rule);
    }
    let find_lost = |rule: &Value| {
        let heirs = heirs.get(text(&rule["issuer"])).map_or(&[][..], Vec::as_slice);
        OUTPUTS.into_iter().find(|field| {
            // Without any rule, a proxy passes the token on, and sets no header.
            let is_lost_in = |heir| find_lost_field(&[field], rule, heir).is_some();
            is_lost_in(&Value::Null)
                && heirs.iter().all(|heir| is_lost_in(heir))
                && (*field != FORWARDS || !policies[1].is_empty())
        })
    };
    let kept: HashSet<_> = policies[1].iter().collect();
    let left = policies[0].iter().filter(|key| !kept.contains(key)).filter_map(|key| find(0, key));
    left.filter_map(|policy| Some((policy, get_rules(policy).find_map(find_lost)?))).collect()
}

fn find_lost_field(fields: &[&'static str], old: &Value, new: &Value) -> Option<&'static str> {
    fields.iter().copied().find(|field| {
        let value = &old[field];
        let kept: HashSet<_> = items(&new[field]).collect();
        let is_kept =
            if value.is_array() { items(value).all(|item| kept.contains(item)) } else { *value == new[field] };
        // Without a `jwksUri`, istiod discovers the keys.
        (*field == "jwksUri" || !value.is_null() && *value != false) && !is_kept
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
