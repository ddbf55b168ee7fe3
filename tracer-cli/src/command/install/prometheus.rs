//! Places and labels the PodMonitor and the PrometheusRule so that a Prometheus of the operator selects them.

use super::selector::{LabelSelector, Labels};
use super::survey::{ClusterSurvey, ObjectMetadata};
use serde::Deserialize;

/// The Prometheus of this namespace is reserved for OpenShift's own components.
const OPENSHIFT_MONITORING: &str = "openshift-monitoring";
/// A namespace never gets a label with one of these texts in its key, because such labels change how its pods run.
const RESERVED_KEYS: [&str; 4] = ["istio", "kubernetes.io/", "k8s.io/", "openshift.io/"];

#[derive(Clone, Default, Debug, Deserialize)]
#[serde(default)]
pub(super) struct Prometheus {
    pub(super) metadata: ObjectMetadata,
    spec: PrometheusSpec,
}

/// Without a selector for a kind, Prometheus selects no object. Without one for namespaces, it selects only its own.
#[derive(Clone, Default, Debug, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PrometheusSpec {
    pod_monitor_selector: Option<LabelSelector>,
    pod_monitor_namespace_selector: Option<LabelSelector>,
    rule_selector: Option<LabelSelector>,
    rule_namespace_selector: Option<LabelSelector>,
    /// Whether a PodMonitor finds only the pods of its own namespace.
    ignore_namespace_selectors: bool,
}

/// The place and the labels of one of the two objects.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct MonitorPlacement {
    /// `None` stands for mesh-tracer's namespace.
    pub(super) namespace: Option<String>,
    pub(super) labels: Labels,
}

/// The settings for one Prometheus. A placement is `None` if this Prometheus cannot select the object.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct MonitoringPlan {
    pub(super) pod_monitor: Option<MonitorPlacement>,
    pub(super) rules: Option<MonitorPlacement>,
    /// The labels that mesh-tracer's namespace needs in addition.
    pub(super) namespace_labels: Labels,
}

/// mesh-tracer's namespace, as it will be after the installation.
pub(super) struct TracerNamespace<'a> {
    pub(super) name: &'a str,
    pub(super) labels: Labels,
    /// Whether the manifests contain the Namespace, and can therefore add labels.
    pub(super) is_owned: bool,
}

/// Returns the Prometheus that fits best, and its settings. `wanted` limits the choice to one namespace.
pub(super) fn choose_prometheus<'s>(
    survey: &'s ClusterSurvey,
    own: &TracerNamespace<'_>,
    wanted: Option<&str>,
) -> Option<(&'s Prometheus, MonitoringPlan)> {
    let is_candidate = |prometheus: &&Prometheus| match wanted {
        Some(wanted) => prometheus.metadata.namespace == wanted,
        None => prometheus.metadata.namespace != OPENSHIFT_MONITORING,
    };
    let candidates = survey.prometheuses.iter().flatten().filter(is_candidate);
    candidates.map(|prometheus| (prometheus, prometheus.plan(survey, own))).min_by_key(|(prometheus, plan)| {
        // A Prometheus that selects our namespace as it is probably monitors the whole cluster, and not just one team.
        let is_moved = plan.pod_monitor.as_ref().is_some_and(|placement| placement.namespace.is_some());
        let needs_help = is_moved || !plan.namespace_labels.is_empty();
        (plan.pod_monitor.is_none(), needs_help, prometheus.metadata.namespace != "monitoring", plan.rules.is_none())
    })
}

impl Prometheus {
    fn plan(&self, survey: &ClusterSurvey, own: &TracerNamespace<'_>) -> MonitoringPlan {
        let Self { metadata: ObjectMetadata { namespace: home, .. }, spec } = self;
        let mut namespace_labels = Labels::new();
        let mut place = |objects: Option<&LabelSelector>, namespaces: Option<&LabelSelector>, can_move: bool| {
            let labels = objects?.find_additions(&Labels::new())?;
            let own_labels: Labels = own.labels.clone().into_iter().chain(namespace_labels.clone()).collect();
            if namespaces.map_or(home == own.name, |selector| selector.matches(&own_labels)) {
                return Some(MonitorPlacement { namespace: None, labels });
            }
            let home_labels = survey.namespace_labels(home);
            if can_move && namespaces.is_none_or(|selector| home_labels.is_some_and(|labels| selector.matches(labels)))
            {
                return Some(MonitorPlacement { namespace: Some(home.clone()), labels });
            }
            let added = namespaces?.find_additions(&own_labels)?;
            let is_reserved = |key: &String| RESERVED_KEYS.iter().any(|part| key.contains(part));
            if !own.is_owned || added.keys().any(is_reserved) {
                return None;
            }
            namespace_labels.extend(added);
            Some(MonitorPlacement { namespace: None, labels })
        };
        let pod_monitor = place(
            spec.pod_monitor_selector.as_ref(),
            spec.pod_monitor_namespace_selector.as_ref(),
            !spec.ignore_namespace_selectors,
        );
        let rules = place(spec.rule_selector.as_ref(), spec.rule_namespace_selector.as_ref(), true);
        MonitoringPlan { pod_monitor, rules, namespace_labels }
    }
}

impl MonitorPlacement {
    /// Describes the placement for a note, as in `the PodMonitor with release=a in namespace b`.
    pub(super) fn describe(&self, kind: &str) -> String {
        let labels = (!self.labels.is_empty()).then(|| format!(" with {}", describe_labels(&self.labels)));
        let namespace = self.namespace.as_ref().map(|name| format!(" in namespace {name}"));
        format!("the {kind}{}{}", labels.unwrap_or_default(), namespace.unwrap_or_default())
    }
}

pub(super) fn describe_labels(labels: &Labels) -> String {
    labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// Returns the namespace of the chosen Prometheus, the place of the PodMonitor, and the labels for our namespace.
    fn choose(all: &[(&str, Value)], is_owned: bool) -> Option<(String, Option<String>, String)> {
        let mut survey = ClusterSurvey::with_nodes(json!([]));
        let all = all.iter().map(|(namespace, spec)| json!({ "metadata": { "namespace": namespace }, "spec": spec }));
        survey.prometheuses = Ok(serde_json::from_value(all.collect()).unwrap());
        survey.namespaces = Ok([("team".to_owned(), [("team".to_owned(), "a".to_owned())].into())].into());
        let own = TracerNamespace { name: "mesh-tracer", labels: Labels::new(), is_owned };
        let (prometheus, plan) = choose_prometheus(&survey, &own, None)?;
        let place = plan.pod_monitor.map(|placement| placement.describe("PodMonitor"));
        Some((prometheus.metadata.namespace.clone(), place, describe_labels(&plan.namespace_labels)))
    }

    fn selecting(namespaces: &Value) -> Value {
        json!({ "podMonitorSelector": { "matchLabels": { "release": "r" } }, "podMonitorNamespaceSelector": namespaces })
    }

    #[test]
    fn places_the_pod_monitor_where_prometheus_selects_it() {
        let with = |key: &str| selecting(&json!({ "matchLabels": { key: "a" } }));
        let (here, moved) = ("the PodMonitor with release=r", "the PodMonitor with release=r in namespace team");
        for (spec, is_owned, place, labels) in [
            (selecting(&json!({})), true, Some(here), ""),
            (selecting(&Value::Null), true, Some(moved), ""),
            (with("team"), true, Some(moved), ""),
            (with("monitored"), true, Some(here), "monitored=a"),
            (with("monitored"), false, None, ""),
            (with("istio.io/rev"), true, None, ""),
            (json!({ "podMonitorSelector": {}, "ignoreNamespaceSelectors": true }), true, None, ""),
            (json!({ "podMonitorNamespaceSelector": {} }), true, None, ""),
        ] {
            let expected = ("team".to_owned(), place.map(str::to_owned), labels.to_owned());
            assert_eq!(choose(&[("team", spec.clone())], is_owned), Some(expected), "{spec}");
        }
    }

    #[test]
    fn prefers_the_prometheus_of_the_whole_cluster() {
        let all = [
            ("a", json!({})),
            ("openshift-monitoring", selecting(&json!({}))),
            ("team", selecting(&Value::Null)),
            ("whole", selecting(&json!({}))),
        ];
        assert_eq!(choose(&all, true).unwrap().0, "whole");
        assert_eq!(choose(&all[1..2], true), None);
    }
}
