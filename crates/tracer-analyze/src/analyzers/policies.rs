//! What policies mean for a workload beyond a single call.

use crate::call::{CallWay, ImpliedCall};
use crate::chart::Chart;
use crate::check::FindingCheck;
use crate::report::{AnalysisReport, new_finding};
use std::collections::HashSet;
use tracer_api::{Finding, Gap, Severity};
use tracer_istio::gap::GapKind;
use tracer_istio::mesh::facts::{Attribute, Pod};
use tracer_istio::mesh::index::Index;
use tracer_istio::mesh::network_policy::{describe_closed_dns_cache, find_cut_lifelines, is_cut_off_from_dns_cache};
use tracer_istio::verdict::Reason;
use tracer_istio::walk::outcome::CallSource;

/// Adds a finding for each workload that NetworkPolicies cut off from istiod or from DNS.
pub(super) fn report_cut_lifelines(
    chart: &Chart<'_>,
    index: &Index,
    calls: &[ImpliedCall],
    report: &mut AnalysisReport,
) {
    let is_by_name = |way: &&CallWay| way.host.starts_with(char::is_alphabetic) && way.host != "localhost";
    let ways = calls.iter().filter(|call| call.is_sure()).flat_map(|call| &call.ways).filter(is_by_name);
    let resolving: HashSet<&CallSource> = ways.map(|way| &way.client.source).collect();
    for workload in &chart.workloads {
        // A pod that calls nothing works without DNS.
        let needs_dns = workload.pods.iter().any(|pod| resolving.contains(&CallSource::Pod(pod.key.clone())));
        if is_cut_off_from_dns_cache(index, &workload.pods[0]) {
            let gap = Gap::new(GapKind::Lifeline, describe_closed_dns_cache(&workload.name));
            if needs_dns {
                report.add_gap_for(Vec::new(), gap);
            } else {
                report.add_gap_if(false, gap);
            }
        }
        for cut in find_cut_lifelines(index, &workload.pods[0]) {
            let (severity, remedy) = if cut.is_of_istiod() {
                (Severity::Error, "Admit connections from these pods to TCP port 15012 of istiod in a NetworkPolicy.")
            } else {
                (
                    if needs_dns { Severity::Error } else { Severity::Hint },
                    "Admit connections from these pods to port 53 of the cluster's DNS in a NetworkPolicy.",
                )
            };
            let mut message = format!("{cut}.").replace(&cut.pod.to_string(), &workload.name);
            if let Some(first) = message.get_mut(..1) {
                first.make_ascii_uppercase();
            }
            report.add_about(
                remedy,
                Finding {
                    reason: Some(Reason::NetworkPolicyDenied.code().into()),
                    ..new_finding(
                        severity,
                        FindingCheck::NetworkPolicy,
                        chart.describe(&workload.place("")),
                        message,
                        remedy,
                    )
                },
            );
        }
    }
}

/// Returns what the AuthorizationPolicies for a namespace look at. With a pod, those for other pods are left out.
fn list_attributes<'i>(index: &'i Index, namespace: &str, pod: Option<&'i Pod>) -> impl Iterator<Item = &'i Attribute> {
    let find = |name: &str| match pod {
        Some(pod) => index.authorization_policies_for(name, &pod.labels),
        None => index.authorization_policies(name).iter().map(AsRef::as_ref).collect(),
    };
    let policies = [namespace, &index.mesh_config(None).root_namespace].map(find);
    let policies = policies.into_iter().flatten().filter(move |policy| {
        !policy.targets.is_empty()
            || policy.selector.as_ref().zip(pod).is_none_or(|(selector, pod)| selector.selects(&pod.labels))
    });
    let rules = policies.flat_map(|policy| &policy.rules);
    rules
        .flat_map(|rule| rule.from.iter().chain(&rule.to).flatten().chain(&rule.when))
        .map(|condition| &condition.attribute)
}

fn is_address(attribute: &Attribute) -> bool {
    matches!(attribute, Attribute::SourceIp | Attribute::RemoteIp | Attribute::DestinationIp)
}

/// Returns whether a policy for this namespace looks at an address. Those of derived pods are placeholders.
pub(crate) fn has_address_rules(index: &Index, namespace: &str) -> bool {
    list_attributes(index, namespace, None).any(is_address)
}

/// Returns whether a policy for this pod looks at an address, or at the details of a request.
pub(crate) fn has_open_rules(index: &Index, pod: &Pod) -> bool {
    list_attributes(index, &pod.key.namespace, Some(pod)).any(|attribute| {
        is_address(attribute)
            || matches!(
                attribute,
                Attribute::Path
                    | Attribute::Method
                    | Attribute::RequestHeader(_)
                    | Attribute::RequestPrincipal
                    | Attribute::RequestAudiences
                    | Attribute::RequestPresenter
                    | Attribute::RequestClaim(_)
            )
    })
}
