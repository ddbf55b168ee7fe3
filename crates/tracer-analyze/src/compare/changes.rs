//! The objects that differ between two renders, and the subjects that each of them can reach.

use crate::NOW;
use crate::chart::{items, text};
use crate::input::find_operated_namespace;
use crate::subject::{Subject, name_object, name_workload};
use serde_json::Value;
use std::collections::{BTreeMap, HashMap, HashSet};
use tracer_api::Gap;
use tracer_api::ObjectName;
use tracer_istio::gap::GapKind;
use tracer_istio::impact::{BorderState, ObjectAction};
use tracer_istio::mesh::facts::{Kind, Labels, ObjectKey};
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Name;
use tracer_objects::{SourceObject, can_change_proxies_or_network, derive};
use tracer_text::object_name;

/// The largest number of objects in the key `about`.
const MAX_NAMED: usize = 8;

/// The fields with the labels of the pods to which a rule applies.
const SELECTORS: [&str; 5] = [
    "/selector/matchLabels",
    "/workloadSelector/labels",
    "/workloadSelector/matchLabels",
    "/podSelector/matchLabels",
    "/endpointSelector/matchLabels",
];

/// The fields of a route's rule that only limit how long and how often a request is tried.
const PATIENCE: [&str; 4] = ["retries", "retry", "timeout", "timeouts"];

/// An object that is not the same in both renders.
pub(crate) struct ObjectDifference<'o> {
    /// The newest version.
    pub(crate) object: &'o SourceObject,
    pub(super) former: Option<&'o SourceObject>,
    pub(crate) action: ObjectAction,
}

/// How a changed object can act on calls.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum ChangeRole {
    /// It decides where calls go, and how.
    Routing,
    /// A policy whose rules are compared.
    Access,
    /// A policy of a network plugin, whose rules may be simulated only in part.
    PluginPolicy,
    /// A workload or its configuration, which act through the calls that are derived from them.
    Other,
}

/// The changes that can alter a call, by their role and by what they reach.
#[derive(Default)]
pub(super) struct ChangeReach {
    objects: HashMap<(ChangeRole, Subject), Vec<ObjectName>>,
    /// The namespaces that lose a workload or a Service, and have a changed object from which an operator may make it.
    operated: HashSet<Name>,
}

pub(crate) fn find_changes<'o>(base: &'o [SourceObject], new: &'o [SourceObject]) -> Vec<ObjectDifference<'o>> {
    let [old, new] = [base, new].map(|objects| {
        let named =
            objects.iter().map(|object| ((object.kind(), object.group(), object.namespace(), object.name()), object));
        named.collect::<BTreeMap<_, _>>()
    });
    let applied = new.iter().filter_map(|(key, object)| {
        let former = old.get(key).copied();
        let action = if former.is_some() { ObjectAction::Configured } else { ObjectAction::Created };
        former.is_none_or(|former| former.value != object.value).then_some(ObjectDifference { object, former, action })
    });
    let deleted = old.iter().filter(|(key, _)| !new.contains_key(*key));
    applied
        .chain(deleted.map(|(_, object)| ObjectDifference { object, former: None, action: ObjectAction::Deleted }))
        .collect()
}

pub(crate) fn list_deleted<'o>(changes: &[ObjectDifference<'o>]) -> Vec<&'o SourceObject> {
    changes.iter().filter(|change| change.action == ObjectAction::Deleted).map(|change| change.object).collect()
}

/// Returns a gap for each changed policy of a network plugin that applies to nodes.
pub(super) fn find_node_policies(changes: &[ObjectDifference<'_>], indexes: [&Index; 2]) -> Vec<Gap> {
    let describe = |&ObjectDifference { object, former, .. }: &ObjectDifference<'_>| {
        let kind = object.fact_kind().filter(|kind| kind.is_of_plugin())?;
        let key = ObjectKey { namespace: object_name(object.namespace()), name: object_name(object.name()) };
        let is_changed = former.is_none_or(|former| find_substance(former) != find_substance(object));
        (is_changed && indexes.iter().any(|index| index.is_policy_for_nodes(kind, &key))).then(|| {
            Gap::new(GapKind::Change, format!("the effect of {} {key} on nodes is not simulated", kind.name()))
        })
    };
    changes.iter().filter_map(describe).collect()
}

/// Returns a gap for each change of what other clusters depend on.
pub(super) fn find_border_changes(changes: &[ObjectDifference<'_>], indexes: [&Index; 2]) -> Vec<Gap> {
    let [before, after] = indexes.map(|index| BorderState::new(index, NOW));
    let secrets = changes.iter().filter(|own| own.object.kind() == "Secret").filter_map(|own| {
        let ObjectDifference { object, former, .. } = own;
        let has_same_data =
            |old: &SourceObject| ["data", "stringData"].iter().all(|key| old.value[key] == object.value[key]);
        let find_label = |own: &SourceObject| own.value["metadata"]["labels"]["istio/multiCluster"].clone();
        let is_same = former.is_some_and(|old| has_same_data(old) && find_label(old) == find_label(object));
        let key = ObjectKey { namespace: object_name(object.namespace()), name: object_name(object.name()) };
        before.describe_secret(&key, object.value["type"] == "kubernetes.io/tls").filter(|_| !is_same)
    });
    before.describe_changes(&after).into_iter().chain(secrets).map(|says| Gap::new(GapKind::Change, says)).collect()
}

/// Returns whether `new` differs from `old` only by further items at the ends of lists.
pub(super) fn only_gains_items(old: &Value, new: &Value) -> bool {
    match (old, new) {
        (Value::Array(old), Value::Array(new)) => {
            old.len() <= new.len() && old.iter().zip(new).all(|(old, new)| only_gains_items(old, new))
        }
        (Value::Object(fields), Value::Object(others)) => {
            fields.len() == others.len() && fields.iter().all(|(key, old)| only_gains_items(old, &new[key]))
        }
        _ => old == new,
    }
}

/// Returns an object without the parts that decide no call, such as the label with the version of its chart.
fn find_substance(object: &SourceObject) -> Value {
    let mut value = object.value.clone();
    let Some(fields) = value.as_object_mut() else { return value };
    fields.retain(|key, _| !matches!(&**key, "apiVersion" | "metadata" | "status"));
    let marks = ["labels", "annotations"].into_iter().filter_map(|field| object.value["metadata"][field].as_object());
    let is_read = |key: &str| key.contains("istio") || key.ends_with("ingress.class");
    fields.extend(marks.flatten().filter(|(key, _)| is_read(key)).map(|(key, value)| (key.clone(), value.clone())));
    for pointer in ["/spec/http", "/spec/rules"].into_iter().filter(|_| object.fact_kind().is_some_and(Kind::is_route))
    {
        let rules = value.pointer_mut(pointer).and_then(Value::as_array_mut).into_iter().flatten();
        rules.filter_map(Value::as_object_mut).for_each(|rule| rule.retain(|key, _| !PATIENCE.contains(&&**key)));
    }
    value
}

impl ChangeRole {
    pub(super) const ALL: [Self; 4] = [Self::Routing, Self::Access, Self::PluginPolicy, Self::Other];

    fn of(object: &SourceObject, indexes: [&Index; 2]) -> Self {
        let key = ObjectKey { namespace: object_name(object.namespace()), name: object_name(object.name()) };
        match object.fact_kind() {
            Some(Kind::AuthorizationPolicy | Kind::RequestAuthentication | Kind::NetworkPolicy) => Self::Access,
            Some(kind) if kind.is_network_policy() => Self::PluginPolicy,
            Some(Kind::Pod | Kind::Secret | Kind::Node | Kind::ControlPlane | Kind::Ingress) => Self::Other,
            // Most objects of these kinds are not Istio's.
            Some(kind @ (Kind::MeshConfig | Kind::RevisionTag))
                if !indexes.iter().any(|index| index.keys(kind).contains(&key)) =>
            {
                Self::Other
            }
            None if !can_change_proxies_or_network(object) => Self::Other,
            _ => Self::Routing,
        }
    }
}

impl ChangeReach {
    pub(super) fn new(changes: &[ObjectDifference<'_>], indexes: [&Index; 2]) -> Self {
        let mut reach = Self::default();
        for &ObjectDifference { object, former, action } in changes {
            if former.is_some_and(|former| find_substance(former) == find_substance(object)) {
                continue;
            }
            let (name, role) = (name_object(object), ChangeRole::of(object, indexes));
            let mut subjects = HashSet::from([Subject::Object(name.clone()), Subject::AnyChange]);
            if derive::find_template_pointer(&object.value).is_some() {
                subjects.insert(Subject::Workload(ObjectKey {
                    namespace: name.namespace.clone(),
                    name: name.name.clone(),
                }));
            } else if role != ChangeRole::Other {
                // A Gateway that only gains hosts or servers takes as little from unknown routes as a new one.
                let is_wider = object.kind() == "Gateway"
                    && former.is_some_and(|former| only_gains_items(&former.value["spec"], &object.value["spec"]));
                let action = if is_wider { ObjectAction::Created } else { action };
                let index = indexes[usize::from(action != ObjectAction::Deleted)];
                subjects.extend(find_subjects(object, index, action));
                subjects.extend(former.into_iter().flat_map(|former| find_subjects(former, indexes[0], action)));
            }
            reach.operated.extend(find_operated_namespace(object).filter(|_| action != ObjectAction::Deleted));
            for subject in subjects {
                reach.objects.entry((role, subject)).or_default().push(name.clone());
            }
        }
        let deleted = list_deleted(changes)
            .into_iter()
            .filter(|object| object.kind() == "Service" || derive::find_template_pointer(&object.value).is_some());
        let vacated: HashSet<&str> = deleted.map(SourceObject::namespace).collect();
        reach.operated.retain(|namespace| vacated.contains(namespace.as_str()));
        reach
    }

    /// Returns the first changed objects with one of these roles that reach one of the subjects, in their order.
    pub(super) fn find_objects(&self, roles: &[ChangeRole], subjects: &[Subject]) -> Vec<ObjectName> {
        let keys = subjects.iter().flat_map(|subject| roles.iter().map(|role| (*role, subject.clone())));
        let mut seen = HashSet::new();
        keys.filter_map(|key| self.objects.get(&key))
            .flatten()
            .filter(|name| seen.insert(*name))
            .take(MAX_NAMED)
            .cloned()
            .collect()
    }

    pub(super) fn reaches(&self, roles: &[ChangeRole], subjects: &[Subject]) -> bool {
        !self.find_objects(roles, subjects).is_empty()
    }

    pub(super) fn has_changed(&self, object: ObjectName) -> bool {
        self.reaches(&ChangeRole::ALL, &[Subject::Object(object)])
    }

    /// Returns whether the change may hand the pods or Services of a namespace to an operator.
    pub(super) fn may_replace_pods(&self, namespace: &Name) -> bool {
        self.operated.contains(namespace)
    }
}

/// Returns the subjects to which one version of a rule applies.
fn find_subjects(object: &SourceObject, index: &Index, action: ObjectAction) -> Vec<Subject> {
    let (ObjectName { namespace, name, .. }, spec) = (name_object(object), &object.value["spec"]);
    let host_in = |host: &str, home: &str| Subject::Host(index.domain().resolve_short_name(&object_name(host), home));
    let is_global = namespace.is_empty() || namespace == index.mesh_config(None).root_namespace;
    let unseen = |namespace: &Name| [Subject::Unseen(Some(namespace.clone())), Subject::Unseen(None)];
    let mut subjects = vec![Subject::AnyRule];
    let hosts = items(&spec["hosts"]).chain(items(&spec["hostnames"])).chain([&spec["host"]]).filter_map(Value::as_str);
    subjects.extend(hosts.map(|host| host_in(host, &namespace)));
    for target in items(&spec["parentRefs"]).chain(items(&spec["targetRefs"])).chain(spec.get("targetRef")) {
        let home = target["namespace"].as_str().map_or_else(|| namespace.clone(), object_name);
        match text(&target["kind"]) {
            "Service" => subjects.push(host_in(text(&target["name"]), &home)),
            _ if object.fact_kind().is_some_and(Kind::is_route) => {}
            "GatewayClass" => subjects.push(Subject::Mesh),
            _ => subjects.extend(unseen(&home).into_iter().chain([Subject::Namespace(home)])),
        }
    }
    let lacks_pods = |host: &Name| {
        index.services_named(host).iter().all(|service| {
            service.entry.is_none() && service.ports.iter().all(|port| index.endpoints(service, port, NOW).is_empty())
        })
    };
    let is_unknown = |subject: &Subject| matches!(subject, Subject::Host(host) if lacks_pods(host));
    let selector =
        SELECTORS.iter().find_map(|pointer| spec.pointer(pointer)?.as_object().filter(|all| !all.is_empty()));
    match (object.fact_kind(), selector) {
        (Some(Kind::Service), _) => {
            let host = host_in(&name, &namespace);
            let is_unseen = action != ObjectAction::Created && is_unknown(&host);
            return unseen(&namespace).into_iter().filter(|_| is_unseen).chain([host]).collect();
        }
        (Some(Kind::Namespace), _) if action == ObjectAction::Created => return vec![Subject::Unseen(Some(name))],
        (Some(Kind::Namespace), _) => subjects.extend(unseen(&name).into_iter().chain([Subject::Namespace(name)])),
        // The calls that pass a Gateway have it as a subject.
        (Some(Kind::Gateway | Kind::IstioGateway), _) if action == ObjectAction::Created => {}
        (Some(Kind::Gateway | Kind::IstioGateway), _) => subjects.extend(unseen(&namespace)),
        (Some(Kind::CiliumConfig), _) => subjects.push(Subject::Mesh),
        (Some(Kind::ServiceEntry), _) => {}
        (kind, _) if subjects.len() > 1 || kind.is_some_and(Kind::is_route) => {
            let is_for_gateway = spec["hostnames"].is_array() || spec["gateways"].is_array();
            if !is_for_gateway && subjects.iter().any(is_unknown) {
                subjects.extend(unseen(&namespace));
            }
        }
        (_, Some(selector)) if !namespace.is_empty() => {
            let labels: Labels =
                selector.iter().map(|(key, value)| (key.as_str().into(), text(value).into())).collect();
            let keys = if is_global { index.keys(Kind::Pod) } else { Vec::new() };
            let pods = index
                .pods_matching(&namespace, &labels)
                .into_iter()
                .chain(keys.iter().filter_map(|key| index.known_pod(key)));
            subjects.extend(
                pods.filter(|pod| labels.selects(&pod.labels)).map(|pod| Subject::Workload(name_workload(pod))),
            );
            if subjects.len() == 1 {
                subjects.extend(unseen(&namespace));
            }
        }
        (kind, _) if is_global && kind != Some(Kind::NetworkPolicy) || kind == Some(Kind::MeshConfig) => {
            subjects.push(Subject::Mesh);
        }
        _ => subjects.extend(unseen(&namespace).into_iter().chain([Subject::Namespace(namespace.clone())])),
    }
    subjects
}
