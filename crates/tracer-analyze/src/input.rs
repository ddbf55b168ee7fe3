//! Reports the parts of the manifests and of the facts that the analysis does not use.

use crate::NOW;
use crate::call::ImpliedCall;
use crate::chart::{Chart, ChartWorkload, describe_object, is_monitor, items};
use crate::input_gaps::InputGaps;
use crate::namespaces::KnownNamespaces;
use crate::report::AnalysisReport;
use crate::subject::{Subject, name_object};
use serde_json::Value;
use std::collections::HashSet;
use tracer_api::{Gap, ObjectName};
use tracer_istio::gap::GapKind;
use tracer_istio::mesh::index::{AddressOwner, Index};
use tracer_istio::net::Name;
use tracer_objects::{Duplicate, ForeignFile, SourceObject, can_change_proxies_or_network, derive, extends_gateway};
use tracer_text::object_name;

/// The API groups whose objects make no pods. Objects of any other unread group may belong to an operator.
const PASSIVE_GROUPS: [&str; 7] = ["", "apps", "autoscaling", "batch", "cert-manager.io", "policy", "extensions"];

/// The kinds that become no facts, but from which calls are derived.
const EVIDENCE_KINDS: [&str; 5] =
    ["APIService", "PodMonitor", "Secret", "ServiceMonitor", "ValidatingWebhookConfiguration"];

fn is_simulated(object: &SourceObject) -> bool {
    object.is_fact() || derive::is_needed(&object.value)
}

/// Returns whether the object is simulated, is evidence of calls, or makes no pods.
fn is_understood(object: &SourceObject) -> bool {
    let group = object.group();
    is_simulated(object)
        || PASSIVE_GROUPS.contains(&group)
        || group.ends_with(".k8s.io")
        || group.ends_with(".istio.io")
        || is_monitor(object)
        || object.kind() == "PrometheusRule"
}

/// Returns the namespace in which an operator may make pods, Services or rules from the object.
pub(crate) fn find_operated_namespace(object: &SourceObject) -> Option<Name> {
    let target = || object.to_wrapper().and_then(|wrapper| wrapper.namespace);
    (!is_understood(object)).then(|| target().unwrap_or_else(|| object_name(object.namespace())))
}

pub(crate) fn report_foreign_files(files: &[ForeignFile], report: &mut AnalysisReport) {
    for file in files {
        if file.is_doubtful() {
            report.add_gap_if(
                true,
                Gap::new(GapKind::UnreadChange, file.to_string()).with_remedy("name the files of the manifests"),
            );
        } else {
            report.add_note(
                "these files are skipped, because they have no Kubernetes objects",
                &file.place().to_string(),
            );
        }
    }
}

/// Reports duplicates, wrapped and unknown objects, and unknown namespaces. `index` has the mesh without the manifests.
pub(crate) fn report_unused_objects(objects: &[SourceObject], index: &Index, report: &mut AnalysisReport) {
    for (position, duplicate) in Duplicate::find_all(objects) {
        let bears = is_simulated(&objects[position]) || EVIDENCE_KINDS.contains(&objects[position].kind());
        report.add_gap_if(
            bears,
            Gap::new(GapKind::Duplicate, duplicate.to_string()).about([name_object(&objects[position])]),
        );
    }
    for object in objects {
        if let Some(wrapper) = object.to_wrapper() {
            let mut subjects = vec![Subject::Unseen(wrapper.namespace.clone()), Subject::Mesh];
            add_references(&object.value["spec"], object.namespace(), &mut subjects);
            report.add_gap_for(subjects, Gap::new(GapKind::Wrapped, wrapper.to_string()).about([name_object(object)]));
        } else if !is_simulated(object) && can_change_proxies_or_network(object) {
            let says = format!("the effect of {} is not simulated", describe_object(object));
            report.add_gap_for(vec![Subject::Mesh], Gap::new(GapKind::Change, says).about([name_object(object)]));
        } else if derive::lacks_referenced_template(&object.value) {
            let says = format!(
                "the pods of {} are not checked, because its workloadRef is not among the manifests",
                describe_object(object)
            );
            let gap = Gap::new(GapKind::UnknownName, says).with_remedy("add that workload to the input");
            let subjects = vec![Subject::Unseen(Some(object_name(object.namespace()))), Subject::Mesh];
            report.add_gap_for(subjects, gap.about([name_object(object)]));
        } else if !is_understood(object) {
            report.add_note("not analyzed, like the pods that an operator makes of them, are the kinds", object.kind());
        }
    }
    let of_gateways = objects.iter().filter(|object| extends_gateway(object));
    report.add_listed_gaps(
        &Gap::new(GapKind::Gateway, "the listeners and routes that these objects add to a gateway are not simulated:"),
        of_gateways
            .map(|object| {
                (describe_object(object), (vec![name_object(object)], vec![Subject::Unseen(None), Subject::Mesh]))
            })
            .collect(),
    );
    for object in objects.iter().filter(|object| object.kind() == "Ingress" && !extends_gateway(object)) {
        report.add_note("only the backends are checked, not the routes, of", &describe_object(object));
    }
    let declared =
        objects.iter().filter(|object| object.kind() == "Namespace").map(|object| object_name(object.name()));
    let placed = objects.iter().filter(|object| is_simulated(object) && object.kind() != "ConfigMap").map(|object| {
        let has_pods = derive::find_template_pointer(&object.value).is_some();
        (object_name(object.namespace()), describe_object(object), has_pods)
    });
    // A chart can have objects for the namespaces of other applications, such as that of Prometheus.
    for namespace in KnownNamespaces::new(index, declared).find_unknown(placed) {
        let name = ObjectName { kind: "Namespace".into(), namespace: Name::default(), name: namespace.name.clone() };
        report.add_gap_if(
            namespace.similar.is_some(),
            Gap::new(GapKind::UnknownName, namespace.to_string()).about([name]),
        );
    }
}

/// Adds the objects that a value names by `kind` and `name`, such as the source and the values of a HelmRelease.
fn add_references(value: &Value, home: &str, subjects: &mut Vec<Subject>) {
    if let (Some(kind), Some(name)) = (value["kind"].as_str(), value["name"].as_str()) {
        let [kind, namespace, name] = [kind, value["namespace"].as_str().unwrap_or(home), name].map(object_name);
        subjects.push(Subject::Object(ObjectName { kind, namespace, name }));
    }
    for inner in value.as_object().into_iter().flat_map(|fields| fields.values()).chain(items(value)) {
        add_references(inner, home, subjects);
    }
}

/// Reports what the facts of the mesh lack for the workloads and their calls.
pub(crate) fn report_unused_facts(
    chart: &Chart<'_>,
    index: &Index,
    (left_out, input_gaps): (&[String], Option<&InputGaps>),
    calls: &[ImpliedCall],
    report: &mut AnalysisReport,
) {
    let called =
        calls.iter().flat_map(|call| &call.ways).filter_map(|way| match index.address_owner(way.call.to.ip, NOW) {
            AddressOwner::Pod(pod) => Some(&pod.key.namespace),
            AddressOwner::Service(service) => Some(&service.key.namespace),
            _ => None,
        });
    let own = chart.workloads.iter().map(ChartWorkload::namespace);
    let namespaces: HashSet<&Name> = own.chain(called).chain([&index.mesh_config(None).root_namespace]).collect();
    let unread = left_out.iter().map(|object| Gap::new(GapKind::Facts, format!("not considered: {object}")));
    for gap in
        unread.chain(input_gaps.into_iter().flat_map(|own| own.select(|namespace| namespaces.contains(namespace))))
    {
        let subject = if gap.code == GapKind::Facts.code() { Subject::AnyChange } else { Subject::AnyRule };
        report.add_gap_for(vec![subject], gap);
    }
}
