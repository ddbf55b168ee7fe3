//! The kinds in a change: their names on the command line, and which of them can affect a call without being simulated.

use crate::derive::find_template_pointer;
use crate::file::SourceObject;
use crate::object::{ObjectKind, is_injector};
use serde_json::Value;
use tracer_istio::impact::PROXY_USER;

/// What a kind on the command line stands for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum NamedKind {
    Read(ObjectKind),
    Workload(&'static str),
    /// Objects of this kind cannot affect a call.
    Harmless(&'static str),
    Unsimulated,
    Unknown,
}

/// The short names that kubectl accepts for the kinds that are read.
const SHORT_NAMES: [(&str, ObjectKind); 21] = [
    ("ap", ObjectKind::AuthorizationPolicy),
    ("ccnp", ObjectKind::CiliumClusterwideNetworkPolicy),
    ("cm", ObjectKind::ConfigMap),
    ("cnp", ObjectKind::CiliumNetworkPolicy),
    ("dr", ObjectKind::DestinationRule),
    ("gc", ObjectKind::GatewayClass),
    ("gtw", ObjectKind::Gateway),
    ("lset", ObjectKind::ListenerSet),
    ("gw", ObjectKind::IstioGateway),
    ("ing", ObjectKind::Ingress),
    ("netpol", ObjectKind::NetworkPolicy),
    ("no", ObjectKind::Node),
    ("ns", ObjectKind::Namespace),
    ("pa", ObjectKind::PeerAuthentication),
    ("po", ObjectKind::Pod),
    ("ra", ObjectKind::RequestAuthentication),
    ("refgrant", ObjectKind::ReferenceGrant),
    ("se", ObjectKind::ServiceEntry),
    ("svc", ObjectKind::Service),
    ("vs", ObjectKind::VirtualService),
    ("we", ObjectKind::WorkloadEntry),
];

/// Each kind of workload, with its short name and its API group.
const WORKLOADS: [(&str, &str, &str); 10] = [
    ("CloneSet", "clone", "apps.kruise.io"),
    ("CronJob", "cj", "batch"),
    ("DaemonSet", "ds", "apps"),
    ("Deployment", "deploy", "apps"),
    ("DeploymentConfig", "dc", "apps.openshift.io"),
    ("Job", "job", "batch"),
    ("ReplicaSet", "rs", "apps"),
    ("ReplicationController", "rc", ""),
    ("Rollout", "ro", "argoproj.io"),
    ("StatefulSet", "sts", "apps"),
];

/// Usual kinds that cannot affect a call, with their short names.
const HARMLESS: [(&str, &str); 19] = [
    ("Certificate", "cert"),
    ("ClusterRole", ""),
    ("ClusterRoleBinding", ""),
    ("HorizontalPodAutoscaler", "hpa"),
    ("Lease", ""),
    ("LimitRange", "limits"),
    ("PersistentVolume", "pv"),
    ("PersistentVolumeClaim", "pvc"),
    ("PodDisruptionBudget", "pdb"),
    ("PodMonitor", "pmon"),
    ("PriorityClass", "pc"),
    ("PrometheusRule", "promrule"),
    ("ResourceQuota", "quota"),
    ("Role", ""),
    ("RoleBinding", ""),
    ("Secret", ""),
    ("ServiceAccount", "sa"),
    ("ServiceMonitor", "smon"),
    ("Telemetry", ""),
];

/// Kinds that can affect a call, with their short names. A manifest shows this by its API group instead.
const UNSIMULATED: [(&str, &str); 1] = [("Endpoints", "ep")];

/// The API groups, with their subgroups, whose kinds configure the mesh or the network, or deploy other manifests.
const UNSIMULATED_GROUPS: [&str; 15] = [
    "antrea.io",
    "cilium.io",
    "flagger.app",
    "gateway.networking.k8s.io",
    "helm.toolkit.fluxcd.io",
    "inference.networking.k8s.io",
    "istio.io",
    "kustomize.config.k8s.io",
    "kustomize.toolkit.fluxcd.io",
    "maistra.io",
    "multicluster.x-k8s.io",
    "networking.x-k8s.io",
    "policy.networking.k8s.io",
    "projectcalico.org",
    "sailoperator.io",
];

/// The kinds of Istio and of the Gateway API that become no facts, and leave the calls between pods alone.
const KNOWN_MESH_KINDS: [&str; 4] = ["Telemetry", "WorkloadGroup", "XBackendTrafficPolicy", "XListenerSet"];

/// Parses a kind as kubectl takes it: `Service`, `services`, `svc`, `deployment.apps` or `deployments.v1.apps`.
pub(super) fn parse_kind(text: &str) -> NamedKind {
    let text = text.to_ascii_lowercase();
    let (name, group) = text.split_once('.').unwrap_or((&text, ""));
    let is_version =
        |part: &str| part.strip_prefix('v').is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()));
    let group = match group.split_once('.') {
        Some((version, group)) if is_version(version) => group,
        None if is_version(group) => "",
        _ => group,
    };
    let is_named = |kind: &str, short: &str| {
        let singulars = [Some(name), name.strip_suffix('s'), name.strip_suffix("es")];
        !name.is_empty() && (name == short || singulars.iter().flatten().any(|own| own.eq_ignore_ascii_case(kind)))
    };
    if let Some((kind, ..)) = WORKLOADS.iter().find(|own| is_named(own.0, own.1) && own.2.starts_with(group)) {
        return NamedKind::Workload(kind);
    }
    let is_read = |kind: &ObjectKind| {
        let has_name = is_named(kind.api_name(), kind.plural());
        (has_name || SHORT_NAMES.iter().any(|(short, own)| *short == name && own == kind))
            && kind.group().starts_with(group)
    };
    if let Some(kind) = ObjectKind::ALL.into_iter().find(is_read) {
        return NamedKind::Read(kind);
    }
    match HARMLESS.iter().find(|(kind, short)| is_named(kind, short)) {
        Some((kind, _)) => NamedKind::Harmless(kind),
        None if is_unsimulated_group(group) || UNSIMULATED.iter().any(|(kind, short)| is_named(kind, short)) => {
            NamedKind::Unsimulated
        }
        None => NamedKind::Unknown,
    }
}

pub(in crate::file) fn is_unsimulated_group(group: &str) -> bool {
    let is_within = |known: &&str| group.strip_suffix(known).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
    UNSIMULATED_GROUPS.iter().any(is_within)
}

/// Returns whether an object that is neither a fact nor a known workload can affect a call.
pub(super) fn can_affect_calls(object: &SourceObject) -> bool {
    let Value::Object(value) = &object.value else { return false };
    let spec = value.get("spec").unwrap_or(&Value::Null);
    match (object.group(), object.kind()) {
        ("telemetry.istio.io", _) | (_, "WorkloadGroup") => false,
        ("", "Endpoints") => true,
        ("", "ConfigMap") | (_, "MutatingWebhookConfiguration") => is_injector(object.name()),
        (group, _) => {
            is_unsimulated_group(group)
                || can_change_proxies_or_network(object)
                || spec["template"]["spec"]["containers"].is_array()
                || crate::derive::lacks_referenced_template(&object.value)
        }
    }
}

/// Returns whether an object installs or configures the mesh itself, in whichever namespace it is.
pub(super) fn configures_mesh(object: &SourceObject) -> bool {
    matches!(object.group(), "install.istio.io" | "maistra.io" | "sailoperator.io") || is_injector(object.name())
}

/// Returns whether an object that is no fact can change the calls between the pods of any application.
pub fn can_change_proxies_or_network(object: &SourceObject) -> bool {
    may_be_policy(object.group(), object.kind()) || acts_on_mesh(object)
}

/// Returns whether a controller changes the mesh's own objects or pods because of this object.
pub(in crate::file) fn acts_on_mesh(object: &SourceObject) -> bool {
    is_unsimulated_group(object.group()) && configures_mesh(object) || mutates_mesh(object)
}

/// Returns whether a kind that becomes no fact may decide calls by itself: the policy of a network plugin, or a kind of a
/// newer Istio or Gateway API.
pub(in crate::file) fn may_be_policy(group: &str, kind: &str) -> bool {
    let is_of_mesh = group.ends_with(".istio.io") && group != "install.istio.io"
        || group.starts_with("gateway.networking.") && group.ends_with("k8s.io");
    // Calico only logs the decisions of a staged policy.
    let is_of_network = kind.ends_with("NetworkPolicy") && !kind.starts_with("Staged") || kind == "EgressFirewall";
    is_of_network || is_of_mesh && !KNOWN_MESH_KINDS.contains(&kind)
}

/// Returns whether an admission policy may change Istio's objects, labels or annotations.
fn mutates_mesh(object: &SourceObject) -> bool {
    let spec = &object.value["spec"];
    let is_mutation = match (object.group(), object.kind()) {
        ("kyverno.io", _) => spec["rules"].as_array().into_iter().flatten().any(|rule| !rule["mutate"].is_null()),
        ("mutations.gatekeeper.sh", _) | (_, "MutatingAdmissionPolicy" | "MutatingPolicy") => true,
        _ => false,
    };
    is_mutation && ["istio.io", "istio-injection"].iter().any(|word| spec.to_string().contains(word))
}

/// Returns whether an object gives a gateway listeners or routes that are not simulated: an XListenerSet, a route for one,
/// or an Ingress of Istio's class.
pub fn extends_gateway(object: &SourceObject) -> bool {
    let is_set = |kind: &str| kind == "XListenerSet";
    let (annotations, spec) = (&object.value["metadata"]["annotations"], &object.value["spec"]);
    if (object.group(), object.kind()) == ("networking.k8s.io", "Ingress") {
        return spec["ingressClassName"] == "istio" || annotations["kubernetes.io/ingress.class"] == "istio";
    }
    let mut parents = spec["parentRefs"].as_array().into_iter().flatten().filter_map(|parent| parent["kind"].as_str());
    object.group().starts_with("gateway.networking.") && (is_set(object.kind()) || parents.any(is_set))
}

/// Returns whether the DaemonSet with this name carries the traffic of other pods.
pub(super) fn is_node_agent(kind: &str, name: &str) -> bool {
    kind == "DaemonSet" && (name.starts_with("ztunnel") || name.starts_with("istio-cni"))
}

/// Returns how many containers of a workload's application have the proxy's user or group ID, and how many there are.
pub(super) fn count_proxy_users(object: &SourceObject) -> (usize, usize) {
    let template = find_template_pointer(&object.value).and_then(|pointer| object.value.pointer(pointer));
    let spec = &template.unwrap_or(&Value::Null)["spec"];
    let containers = || spec["containers"].as_array().into_iter().flatten().filter(|own| own["name"] != "istio-proxy");
    let has_id = |container: &Value, field: &str| {
        let id = [container, spec].into_iter().find_map(|owner| owner["securityContext"][field].as_u64());
        id == Some(u64::from(PROXY_USER))
    };
    let users = containers().filter(|own| has_id(own, "runAsUser") || has_id(own, "runAsGroup"));
    (users.count(), containers().count())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_kinds_as_kubectl_does() {
        for (text, kind) in [
            ("svc", NamedKind::Read(ObjectKind::Service)),
            ("Services.v1", NamedKind::Read(ObjectKind::Service)),
            ("peerauthentication.security.istio.io", NamedKind::Read(ObjectKind::PeerAuthentication)),
            ("serviceentries.v1beta1.networking.istio.io", NamedKind::Read(ObjectKind::ServiceEntry)),
            ("networkpolicy", NamedKind::Read(ObjectKind::NetworkPolicy)),
            ("networkpolicy.crd.projectcalico.org", NamedKind::Read(ObjectKind::CalicoNetworkPolicy)),
            ("deployments.v1.apps", NamedKind::Workload("Deployment")),
            ("sts", NamedKind::Workload("StatefulSet")),
            ("ingresses", NamedKind::Read(ObjectKind::Ingress)),
            ("gateway.networking.istio.io", NamedKind::Read(ObjectKind::IstioGateway)),
            ("gateways.gateway.networking.k8s.io", NamedKind::Read(ObjectKind::Gateway)),
            ("workloadgroup.networking.istio.io", NamedKind::Unsimulated),
            ("service.serving.knative.dev", NamedKind::Unknown),
            ("Servce", NamedKind::Unknown),
            ("", NamedKind::Unknown),
        ] {
            assert_eq!(parse_kind(text), kind, "{text}");
        }
    }
}
