//! Finds all causes of an outcome, such as a port that no Service declares. The most specific cause comes first.

use super::context::{ArrivalDecision, CallContext, HopEndpoint, HostMatch, SourceCapture, SourceDecisions};
use crate::mesh::enrolment::awaits_capture;
use crate::mesh::facts::{Enrolment, MtlsMode};
use crate::mesh::index::AddressOwner;
use crate::mesh::protocol::Protocol;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::{RegistryPort, RegistryService, ServiceRegistry, ServiceResolution};
use crate::mesh::xds::client_tls::{HopEncryption, TlsReason};
use crate::mesh::xds::listener::ListenerBind;
use crate::verdict::{Cause, Causes, Reason};
use std::sync::Arc;

/// Returns the causes of `reason` for a simulated call that reached the destination.
pub(super) fn find_causes<'a>(
    context: &CallContext<'a>,
    decisions: &SourceDecisions<'a>,
    endpoint: &HopEndpoint<'a>,
    arrival: &ArrivalDecision<'a>,
    reason: Reason,
) -> Causes {
    match reason {
        Reason::PlaintextToStrict | Reason::AmbientPolicyDenied => {
            let mut causes = find_tls_causes(decisions, endpoint);
            causes.extend(find_source_causes(context, decisions, reason));
            let ambient = find_ambient_cause(context, decisions, endpoint);
            // Pods in ambient mode never have the label `security.istio.io/tlsMode`. For such a pod, the missing label
            // is only a consequence of ambient mode, so it is not listed as a separate cause.
            if ambient == Some(Cause::SidecarToAmbient) {
                causes.retain(|cause| !matches!(cause, Cause::MixedHeadlessEndpoints | Cause::EndpointWithoutLabel));
            }
            causes.extend(ambient);
            causes
        }
        Reason::Passthrough => {
            let mut causes: Causes = find_service_entry_cause(decisions).into_iter().collect();
            causes.extend(find_source_causes(context, decisions, reason));
            causes.extend(find_ambient_cause(context, decisions, endpoint));
            causes
        }
        Reason::SourceUncaptured => find_source_causes(context, decisions, reason),
        Reason::TlsWithoutMeshCertificate => {
            let is_app_tls = endpoint.tls_choice.is_none_or(|choice| choice.encryption == HopEncryption::AsSent);
            single(if is_app_tls { Cause::AppTls } else { Cause::DestinationRule })
        }
        Reason::ServerFirstStall if arrival.waits_in_codec => single(Cause::HttpCodec),
        Reason::ServerFirstStall => single(Cause::DestinationSniffs),
        Reason::MtlsNotTerminated => find_unterminated_mtls_causes(endpoint, arrival),
        _ => Causes::new(),
    }
}

/// Returns the causes that arise at the source, before its proxy chooses an Envoy cluster (steps S1 to S4 of
/// `docs/classification.md`).
pub(super) fn find_source_causes<'a>(
    context: &CallContext<'a>,
    decisions: &SourceDecisions<'a>,
    reason: Reason,
) -> Causes {
    let has_source_cause = matches!(
        reason,
        Reason::PlaintextToStrict
            | Reason::AmbientPolicyDenied
            | Reason::Passthrough
            | Reason::Blackhole
            | Reason::NoVirtualHost
            | Reason::SourceUncaptured
    );
    match decisions.capture {
        SourceCapture::None(cause) if has_source_cause => single(cause),
        SourceCapture::Sidecar | SourceCapture::Ztunnel if has_source_cause && decisions.endpoint_too_new => {
            single(Cause::EndpointTooNew)
        }
        SourceCapture::Sidecar if has_source_cause && decisions.cluster.is_none() => {
            find_unknown_destination_causes(context, decisions)
        }
        _ => Causes::new(),
    }
}

/// Returns why the chosen Envoy cluster did not use mTLS (S6).
fn find_tls_causes(decisions: &SourceDecisions<'_>, endpoint: &HopEndpoint<'_>) -> Causes {
    let Some(choice) = endpoint.tls_choice else { return Causes::new() };
    let mut causes = Causes::new();
    let is_disabled_by_namespace = choice.namespace_mode.is_some_and(|mode| mode.mode == MtlsMode::Disable);
    causes.extend(is_disabled_by_namespace.then_some(Cause::WorkloadPolicyIgnoredByClient));
    causes.extend(match choice.reason {
        TlsReason::DestinationRule(_) => Some(Cause::DestinationRuleDisable),
        TlsReason::CredentialIgnored(_) => Some(Cause::CredentialIgnored),
        TlsReason::AutoMtlsOff => Some(Cause::AutoMtlsOff),
        _ => None,
    });
    causes.extend(find_service_entry_cause(decisions));
    causes.extend(match choice.reason {
        TlsReason::Mixed(_) => Some(Cause::MixedHeadlessEndpoints),
        TlsReason::EndpointWithoutLabel(_) => Some(Cause::EndpointWithoutLabel),
        _ => None,
    });
    causes
}

fn find_service_entry_cause(decisions: &SourceDecisions<'_>) -> Option<Cause> {
    let service = decisions.cluster.as_ref()?.service;
    let keeps_address =
        service.registry == ServiceRegistry::ServiceEntry && service.resolution == ServiceResolution::Passthrough;
    keeps_address.then_some(Cause::ServiceEntryNone)
}

fn find_ambient_cause(
    context: &CallContext<'_>,
    decisions: &SourceDecisions<'_>,
    endpoint: &HopEndpoint<'_>,
) -> Option<Cause> {
    let pod = endpoint.pod?;
    match (decisions.capture, &*pod.enrolment) {
        (SourceCapture::Ztunnel, Enrolment::Sidecar(_)) => Some(Cause::AmbientToSidecar),
        (SourceCapture::Ztunnel, _) if awaits_capture(context.index, pod) => Some(Cause::NotCaptured),
        (SourceCapture::Sidecar, Enrolment::Ambient(_)) => Some(Cause::SidecarToAmbient),
        _ => None,
    }
}

/// Returns why no listener or virtual host matched the destination (S2 to S4).
fn find_unknown_destination_causes<'a>(context: &CallContext<'a>, decisions: &SourceDecisions<'a>) -> Causes {
    let Some(pod) = context.source else { return Causes::new() };
    let scope = ProxyScope::new(context.index, pod, context.as_of);
    let number = context.to.port;
    if matches!(context.destination, AddressOwner::Node(_)) && context.forwarded_port().is_some() {
        return single(Cause::NodePortDialled);
    }
    let service_ports: Vec<(&Arc<RegistryService>, &RegistryPort, u16)> =
        context.index.services_with_endpoint(context.to.ip).collect();
    let mut headless = service_ports.iter().filter(|(service, port, _)| {
        service.is_headless() && !port.is_datagram() && port.protocol != Protocol::Udp && port.number == number
    });
    let is_visible = |service: &RegistryService| scope.can_see(service);
    let is_target_port =
        service_ports.iter().any(|(_, port, target)| *target == number && port.number != number && !port.is_datagram());
    let is_declared = headless.clone().any(|(service, _, _)| is_visible(service));
    // On the called port, the source's proxy may have a virtual host for one of the destination pod's Services. Then
    // the port is correct and only the Host header is wrong. In that case, `TargetPortDialled` is not a cause, even if
    // `is_target_port` is true.
    let has_virtual_host = matches!(decisions.host, HostMatch::DestinationIp | HostMatch::Unmatched)
        && service_ports.iter().any(|(service, port, _)| {
            port.number == number && port.protocol.is_http_or_sniffed() && is_visible(service)
        });
    let vip = match context.destination {
        AddressOwner::Service(service) => {
            service.port(number).filter(|port| port.protocol != Protocol::Udp).map(|_| service)
        }
        _ => None,
    };
    let is_hidden =
        headless.clone().any(|(service, _, _)| !is_visible(service)) || vip.is_some_and(|service| !is_visible(service));
    let is_shared = decisions.bind == Some(ListenerBind::Wildcard);
    select_causes([
        (is_shared && decisions.has_http_chain && !decisions.took_http_chain, Cause::NonHttpOnHttpNamedPort),
        (
            is_shared && headless.clone().any(|(service, port, _)| port.protocol.is_http() && is_visible(service)),
            Cause::HttpNamedHeadlessPort,
        ),
        (is_target_port && !is_declared && !has_virtual_host, Cause::TargetPortDialled),
        (is_hidden, Cause::ServiceNotVisible),
        (decisions.host == HostMatch::DestinationIp, Cause::HostIsPodIp),
        (decisions.host == HostMatch::Unmatched, Cause::HostUnknown),
        (headless.next().is_none() && !is_target_port && vip.is_none(), Cause::PortUndeclared),
    ])
}

/// Returns why mesh mTLS reached a component that cannot terminate it.
fn find_unterminated_mtls_causes(endpoint: &HopEndpoint<'_>, arrival: &ArrivalDecision<'_>) -> Causes {
    let is_captured = arrival.arrival.captured;
    let has_sidecar =
        endpoint.pod.is_some_and(|pod| !pod.host_network && matches!(*pod.enrolment, Enrolment::Sidecar(_)));
    let by_rule = endpoint.tls_choice.is_some_and(|choice| matches!(choice.reason, TlsReason::DestinationRule(_)));
    select_causes([
        (is_captured && !by_rule, Cause::WorkloadPolicyIgnoredByClient),
        (has_sidecar && !is_captured, Cause::InboundPortExcluded),
        (!has_sidecar && endpoint.pod.is_some_and(|pod| pod.tls_mode_istio), Cause::LabelWithoutSidecar),
        (by_rule, Cause::DestinationRule),
    ])
}

fn select_causes<const N: usize>(conditions: [(bool, Cause); N]) -> Causes {
    conditions.into_iter().filter_map(|(applies, cause)| applies.then_some(cause)).collect()
}

fn single(cause: Cause) -> Causes {
    Causes::from([cause])
}
