//! Advice for a call that a DestinationRule or the labels of other pods break.

use super::{CaseTexts, describe_consequence};
use crate::fix::context::FixContext;
use crate::mesh::destination_rule::MergedDestinationRule;
use crate::mesh::facts::Enrolment;
use crate::mesh::index::TlsModeLabel;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::{RegistryPort, RegistryService};
use crate::verdict::Reason;
use std::sync::Arc;

/// Names the DestinationRule that sets the wrong TLS mode.
pub(super) fn describe_destination_rule(context: &FixContext<'_>) -> Option<CaseTexts> {
    let (scope, service, port) = find_chosen_service(context)?;
    let name = format!("DestinationRule {}", MergedDestinationRule::find(&scope, service)?.key());
    let host = &service.hostname;
    let (problem, mode) = match context.outcome.reason {
        Reason::PlaintextToStrict => {
            (format!("disables TLS to {host}, but the destination requires mutual TLS"), "ISTIO_MUTUAL")
        }
        Reason::TlsWithoutMeshCertificate => (
            format!(
                "makes the client's proxy call {host} without a mesh certificate, but the destination requires one"
            ),
            "ISTIO_MUTUAL",
        ),
        Reason::TlsToHttpPort => {
            (format!("adds TLS for {host}, whose sidecar expects HTTP or mutual TLS"), "ISTIO_MUTUAL")
        }
        Reason::MtlsNotTerminated => {
            let mode = if context.needs_added_tls(service, port) { "SIMPLE" } else { "DISABLE" };
            (format!("requires ISTIO_MUTUAL for {host}, but no proxy terminates it at the destination"), mode)
        }
        _ => return None,
    };
    let cost = if mode == "DISABLE" {
        " Clients then send plaintext. To keep the encryption, let a sidecar capture that port instead."
    } else {
        ""
    };
    let remedy = format!(
        "Set `tls.mode: {mode}` for port {} of {host}, in {name} or in a rule for this host alone.{cost}",
        port.number
    );
    Some(CaseTexts { explanation: Some(format!("{name} {problem}.")), remedy: Some(remedy), ..CaseTexts::default() })
}

/// Names an endpoint that lacks the label `security.istio.io/tlsMode`, preferably one without a sidecar.
pub(super) fn describe_unlabelled_pods(context: &FixContext<'_>) -> Option<CaseTexts> {
    let (_, service, port) =
        find_chosen_service(context).filter(|_| context.outcome.reason == Reason::PlaintextToStrict)?;
    let endpoints = context.index.endpoints(service, port, context.as_of);
    let unlabelled = endpoints
        .iter()
        .filter(|endpoint| endpoint.tls_mode_label != TlsModeLabel::Yes)
        .filter_map(|endpoint| endpoint.pod);
    // A load balancer decides for each endpoint, so only the chosen one matters there.
    let mut unlabelled: Vec<_> = unlabelled
        .filter(|pod| service.is_headless() || context.destination.is_some_and(|(chosen, _)| chosen.key == pod.key))
        .collect();
    unlabelled.sort_by_key(|pod| (matches!(*pod.enrolment, Enrolment::Sidecar(_)), &pod.key));
    let (pod, name) = (unlabelled.first()?, service.display_name());
    let (problem, remedy) = if matches!(*pod.enrolment, Enrolment::Sidecar(_)) {
        (
            "lacks the label `security.istio.io/tlsMode: istio`",
            format!("Set the label on pod {} and in its template.", pod.key),
        )
    } else {
        (
            "has no sidecar",
            format!("Inject a sidecar into pod {}, or narrow the selector of {name} to pods that have one.", pod.key),
        )
    };
    let explanation = format!("Pod {} of {name} {problem}, {}.", pod.key, describe_consequence(context.outcome.reason));
    Some(CaseTexts { explanation: Some(explanation), remedy: Some(remedy), ..CaseTexts::default() })
}

fn find_chosen_service<'a>(
    context: &FixContext<'a>,
) -> Option<(ProxyScope<'a>, &'a Arc<RegistryService>, &'a RegistryPort)> {
    let (scope, cluster) = (context.client_scope()?, context.outcome.path.hop.as_ref()?.cluster.as_ref()?);
    let service = context.index.services_named(&cluster.host).iter().find(|service| scope.can_see(service))?;
    Some((scope, service, service.port(cluster.port)?))
}
