//! Proposes changes that may repair a call, depending on the reason and cause of its verdict. To support another reason
//! or cause, add an arm to `propose_for_reason`.

use super::Proposal;
use super::mutual_tls::{add_tls_mode_label, disable_tls_mode_label, set_client_tls_mode, set_port_mtls_mode};
use super::routes::{
    PortProtocol, change_called_port, change_inbound_port, declare_in_headless_service, declare_in_service_entry,
    make_service_visible, open_headless_http_port,
};
use crate::mesh::facts::{ClientTlsMode, Enrolment, Kind, Labels, MtlsMode, ObjectKey, Pod, Timestamp};
use crate::mesh::index::Index;
use crate::mesh::proxy_scope::ProxyScope;
use crate::net::{Endpoint, Ktime, Name};
use crate::verdict::{Cause, Reason};
use crate::walk::outcome::{Call, CallSource, ClientBytes, HopTarget, Outcome};
use std::sync::Arc;

/// Returns the proposals for a call, the best first. Those that weaken security come last.
pub(super) fn propose(context: &FixContext<'_>, cause: Option<Cause>) -> Vec<Proposal> {
    let mut proposals = propose_for_reason(context, cause);
    proposals.sort_by_key(|proposal| proposal.iter().any(|object| object.weakens.is_some()));
    proposals
}

fn propose_for_reason(context: &FixContext<'_>, cause: Option<Cause>) -> Vec<Proposal> {
    use Cause as C;
    use Reason as R;
    match (context.outcome.reason, cause) {
        (_, Some(C::MixedHeadlessEndpoints | C::EndpointWithoutLabel)) => add_tls_mode_label(context),
        (_, Some(C::LabelWithoutSidecar)) => disable_tls_mode_label(context),
        (_, Some(C::ServiceNotVisible)) => make_service_visible(context),
        (R::PlaintextToStrict, Some(C::WorkloadPolicyIgnoredByClient | C::AutoMtlsOff | C::DestinationRuleDisable))
        | (R::TlsWithoutMeshCertificate, Some(C::DestinationRule)) => {
            set_client_tls_mode(context, ClientTlsMode::IstioMutual)
        }
        (R::MtlsNotTerminated, Some(C::InboundPortExcluded | C::DestinationRule)) => {
            set_client_tls_mode(context, ClientTlsMode::Disable)
        }
        (R::TlsWithoutMeshCertificate, Some(C::AppTls)) => declare_in_headless_service(context)
            .into_iter()
            .chain(set_port_mtls_mode(context, MtlsMode::Permissive))
            .collect(),
        (R::AmbientPolicyDenied, _)
        | (R::MtlsNotTerminated, Some(C::WorkloadPolicyIgnoredByClient))
        | (
            R::PlaintextToStrict,
            None
            | Some(
                C::ProxyUid | C::SourcePortExcluded | C::SourceRangeExcluded | C::SourceNotInMesh | C::AmbientToSidecar,
            ),
        ) => set_port_mtls_mode(context, MtlsMode::Permissive),
        (R::PlaintextToStrict | R::Passthrough | R::Blackhole | R::NoVirtualHost, _) => declare_address(context),
        (R::TlsToHttpPort, _) => change_inbound_port(context, PortProtocol::Tls),
        (R::NotHttpOnHttpPort, None) | (R::ServerFirstStall, Some(C::HttpCodec)) => {
            change_inbound_port(context, PortProtocol::Tcp)
        }
        (R::ServerFirstStall, Some(C::SourceSniffs)) => {
            change_called_port(context).into_iter().chain(declare_in_headless_service(context)).collect()
        }
        (R::ServerFirstStall, Some(C::DestinationSniffs)) => declare_in_headless_service(context)
            .into_iter()
            .chain(set_port_mtls_mode(context, MtlsMode::Disable))
            .collect(),
        _ => Vec::new(),
    }
}

/// Proposes configuration that gives the called address a route. The proposal that changes an existing Service port
/// comes last, because it may rename the port. A new name would break a Prometheus ServiceMonitor that selects the port
/// by name.
fn declare_address(context: &FixContext<'_>) -> Vec<Proposal> {
    declare_in_headless_service(context)
        .into_iter()
        .chain(declare_in_service_entry(context))
        .chain(open_headless_http_port(context))
        .collect()
}

/// The call to repair and the pods that it concerns.
pub(super) struct FixContext<'a> {
    pub(super) index: &'a Index,
    pub(super) call: &'a Call,
    pub(super) outcome: &'a Outcome,
    pub(super) as_of: Ktime,
    pub(super) source: Option<&'a Arc<Pod>>,
    /// The live pod with the called address.
    pub(super) called_pod: Option<&'a Arc<Pod>>,
    /// The pod and port that receive the connection.
    pub(super) destination: Option<(&'a Arc<Pod>, u16)>,
}

/// Returns where a connection to the address `to` arrives. If `to` is the cluster IP or a node port of a Service, the
/// result is the Service's first ready endpoint, or `None` if there is none. Any other address is returned unchanged.
fn first_endpoint(index: &Index, to: Endpoint, as_of: Ktime) -> Option<Endpoint> {
    let Some((service, port)) = index.forwarded_port(index.address_owner(to.ip, as_of), to.port) else {
        return Some(to);
    };
    let endpoints = index.kube_proxy_endpoints(service, port, as_of);
    endpoints.iter().find(|endpoint| endpoint.ready).map(|endpoint| Endpoint::new(endpoint.ip, endpoint.port))
}

/// The creation time of proposed objects: the latest possible time. Istio prefers older objects, so a proposed object
/// never takes precedence over an existing one.
pub(super) const PROPOSAL_TIME: Timestamp = Timestamp(u32::MAX);

/// The maximum length of a Service's name.
const MAX_NAME_LENGTH: usize = 63;

impl<'a> FixContext<'a> {
    pub(super) fn new(index: &'a Index, call: &'a Call, outcome: &'a Outcome, as_of: Ktime) -> Self {
        let source = match &call.from {
            CallSource::Pod(key) => index.pod(key),
            CallSource::Ip(ip) => index.pod_at(ip.to_canonical(), as_of),
        };
        let destination = outcome.path.hop.as_ref().and_then(|hop| match &hop.to {
            HopTarget::OriginalDst(address) => first_endpoint(index, *address, as_of),
            HopTarget::OneOf(addresses) => addresses.first().copied(),
            HopTarget::Unknown => None,
        });
        Self {
            index,
            call,
            outcome,
            as_of,
            source,
            called_pod: index.pod_at(call.to.ip, as_of),
            destination: destination.and_then(|address| Some((index.pod_at(address.ip, as_of)?, address.port))),
        }
    }

    /// Returns the configuration that the client's proxy sees, or `None` if the client is not a pod.
    pub(super) fn client_scope(&self) -> Option<ProxyScope<'a>> {
        self.source.map(|pod| ProxyScope::new(self.index, pod, self.as_of))
    }

    pub(super) fn sends_http(&self) -> bool {
        matches!(self.call.sends, ClientBytes::Http { .. })
    }

    /// Returns whether a Service port with this number and target port can affect the call.
    pub(super) fn concerns_port(&self, port: u16, target: u16) -> bool {
        let destination_port = self.destination.map(|(_, port)| port);
        port == self.call.to.port || target == self.call.to.port || Some(target) == destination_port
    }

    /// Returns whether the client or the destination is an ingress or egress gateway.
    pub(super) fn has_gateway(&self) -> bool {
        let pods = self.source.into_iter().chain(self.destination.map(|(pod, _)| pod));
        pods.into_iter().any(|pod| matches!(*pod.enrolment, Enrolment::Gateway))
    }

    /// Returns an unused key for a new object: `web-headless`, or `web-headless-2` if `web-headless` exists.
    pub(super) fn unused_key(&self, kind: Kind, namespace: &Name, stem: &str, suffix: &str) -> Option<ObjectKey> {
        find_unused_key(self.index, kind, namespace, stem, suffix)
    }
}

/// Returns the first of `STEM-SUFFIX`, `STEM-SUFFIX-2` and so on that no object of this kind has.
pub(super) fn find_unused_key(
    index: &Index,
    kind: Kind,
    namespace: &Name,
    stem: &str,
    suffix: &str,
) -> Option<ObjectKey> {
    let numbered = (2..10).map(|number| format!("{suffix}-{number}"));
    let mut keys = [suffix.to_owned()].into_iter().chain(numbered).map(|suffix| object_key(namespace, stem, &suffix));
    keys.find(|key| !index.has_object(kind, key))
}

/// Returns a key whose name is valid for every kind: it has only lower case letters, digits and dashes.
fn object_key(namespace: &Name, stem: &str, suffix: &str) -> ObjectKey {
    let stem: String = stem.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
    let stem = stem.to_ascii_lowercase();
    let stem = if stem.starts_with(|c: char| c.is_ascii_lowercase()) { stem } else { format!("s-{stem}") };
    let stem: String = stem.chars().take(MAX_NAME_LENGTH - suffix.len() - 1).collect();
    ObjectKey { namespace: namespace.clone(), name: format!("{}-{suffix}", stem.trim_end_matches('-')).into() }
}

/// Labels that differ between rollouts, upgrades or pods, and labels that Istio sets. `stable_labels` omits them.
const UNSTABLE_LABELS: [&str; 11] = [
    "pod-template-hash",
    "rollouts-pod-template-hash",
    "controller-revision-hash",
    "controller-uid",
    "job-name",
    "helm.sh/chart",
    "app.kubernetes.io/version",
    POD_NAME,
    "service.istio.io/canonical-name",
    "service.istio.io/canonical-revision",
    "sidecar.istio.io/inject",
];
const UNSTABLE_LABEL_PREFIXES: [&str; 4] =
    ["apps.kubernetes.io/", "batch.kubernetes.io/", "security.istio.io/", "istio.io/"];
/// The label with the pod's own name, which the StatefulSet controller sets.
const POD_NAME: &str = "statefulset.kubernetes.io/pod-name";

/// Returns selectors for the pod, the best first. The selectors of the pod's Services come first, then a selector with
/// all its stable labels, and last the label `POD_NAME` alone.
pub(super) fn find_selectors(context: &FixContext<'_>, pod: &Pod) -> Vec<Labels> {
    let mut found: Vec<Labels> = Vec::new();
    let mut add = |labels: Labels| {
        if !labels.is_empty() && !found.contains(&labels) {
            found.push(labels);
        }
    };
    for ip in &pod.ips {
        for (service, _, _) in context.index.services_with_endpoint(ip.to_canonical()) {
            let selects = service.key.namespace == pod.key.namespace && service.selector.selects(&pod.labels);
            add(if selects { service.selector.clone() } else { Labels::default() });
        }
    }
    add(stable_labels(&pod.labels));
    add(pod.labels.iter().filter(|(key, _)| &**key == POD_NAME).cloned().collect());
    found
}

/// Returns the selectors of `find_selectors`. Those that select only the workload of `pod` come first.
pub(super) fn find_workload_selectors(context: &FixContext<'_>, pod: &Pod) -> Vec<Labels> {
    let mut found = find_selectors(context, pod);
    found.sort_by_cached_key(|selector| selects_other_workloads(context, pod, selector));
    found
}

pub(super) fn selects_other_workloads(context: &FixContext<'_>, pod: &Pod, selector: &Labels) -> bool {
    let mut pods = context.index.pods_in(&pod.key.namespace);
    pods.any(|other| other.workload != pod.workload && selector.selects(&other.labels))
}

fn stable_labels(labels: &Labels) -> Labels {
    let is_unstable = |key: &str| {
        UNSTABLE_LABELS.contains(&key) || UNSTABLE_LABEL_PREFIXES.iter().any(|prefix| key.starts_with(prefix))
    };
    labels.iter().filter(|(key, _)| !is_unstable(key)).cloned().collect()
}
