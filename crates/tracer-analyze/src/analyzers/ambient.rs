//! What ambient mode means for a workload beyond a single call.

use crate::call::ImpliedCall;
use crate::chart::{pod_ip, port_number, running_containers, text};
use crate::check::FindingCheck;
use crate::evidence::Evidence;
use crate::report::{AnalysisReport, new_finding};
use std::collections::BTreeSet;
use tracer_api::{Finding, Severity};
use tracer_istio::mesh::facts::Enrolment;
use tracer_istio::mesh::network_policy::describe_closed_probe;
use tracer_istio::mesh::waypoint::Bypass;
use tracer_istio::verdict::{Cause, Reason, reason_text};

/// Adds a hint for each workload whose probes may be dropped, and for each Service whose waypoint's policies do not
/// apply. Neither is an error: most network plugins admit the node, and another release may bring the waypoint.
pub(super) fn report_findings(evidence: &Evidence<'_>, report: &mut AnalysisReport) -> Vec<ImpliedCall> {
    let Evidence { chart, index, .. } = *evidence;
    let mut seen = BTreeSet::new();
    for workload in chart.workloads.iter().filter(|own| matches!(*own.pods[0].enrolment, Enrolment::Ambient(_))) {
        let (pod, place) = (&workload.pods[0], || chart.describe(&workload.place("")));
        let probes = running_containers(workload.template)
            .flat_map(|(_, own)| ["readinessProbe", "livenessProbe", "startupProbe"].map(|key| &own[key]));
        let ports = probes.flat_map(|probe| ["httpGet", "tcpSocket", "grpc"].map(|key| &probe[key]["port"]));
        let by_name = |name: &str| workload.ports.iter().find(|own| !name.is_empty() && own.name == name);
        let mut ports = ports.filter_map(|port| port_number(port).or_else(|| Some(by_name(text(port))?.number)));
        if let Some(denial) = ports.find_map(|port| describe_closed_probe(index, pod, port)) {
            let (reason, cause) = (Reason::NetworkPolicyDenied, Cause::ProbeAddress);
            let (texts, denial) =
                (reason_text(reason, Some(cause)), denial.replace(&pod.key.to_string(), &workload.name));
            let message =
                format!("Some network plugins drop the probes of {}, and its pods then fail: {denial}.", workload.name);
            report.add_about(
                "probes",
                Finding {
                    reason: Some(reason.code().into()),
                    cause: Some(cause.code().into()),
                    explanation: texts.explanation.to_owned(),
                    ..new_finding(Severity::Hint, FindingCheck::NetworkPolicy, place(), message, texts.remedy)
                },
            );
        }
        for (service, _, port) in index.services_with_endpoint(pod_ip(pod)) {
            let bypass = Bypass::find(index, None, Some(service), (pod, port));
            let bypass = bypass.filter(|own| own.concerns_all_clients() || service.is_headless());
            if let Some((loss, remedy)) = bypass.and_then(|own| Some((own.describe_loss(index)?, own.remedy())))
                && seen.insert(&service.key)
            {
                let message = format!("For calls to {}, {loss}.", service.display_name());
                report.add_about(&loss, new_finding(Severity::Hint, FindingCheck::Waypoint, place(), message, remedy));
            }
        }
    }
    Vec::new()
}
