//! The last steps of `explain`: how the hop is secured, and what the destination decides.

use super::access::{AccessCheck, Refusal};
use super::context::{ArrivalDecision, CallContext, HopEndpoint, SourcePath, Trace};
use super::outcome::{ArrivalEnd, Component, Hop, HopTarget};
use super::{ambient, mismatch};
use crate::mesh::facts::{Enrolment, Kind};
use crate::mesh::gateway::ObjectField;
use crate::mesh::index::AddressOwner;
use crate::mesh::peer_authentication::mode_name;
use crate::mesh::xds::client_tls::HopEncryption;
use crate::verdict::{Class, Reason};

/// Adds the step with the security that the source's proxy chooses.
pub(super) fn add_security_step(at: Component, trace: &mut impl Trace, hop: &Hop, endpoint: &HopEndpoint<'_>) {
    if let Some(choice) = endpoint.tls_choice {
        let what = match choice.encryption {
            HopEncryption::MeshTls => "mesh mTLS",
            HopEncryption::ForeignTls => "TLS without a mesh certificate",
            HopEncryption::Hbone => "HBONE",
            HopEncryption::AsSent => "bytes unchanged",
        };
        let to = || match &hop.to {
            HopTarget::OriginalDst(address) => address.to_string(),
            HopTarget::OneOf(addresses) => addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(" or "),
            HopTarget::Unknown => "an address from DNS".to_owned(),
        };
        trace.add_step(at, || format!("to {}: {what}", to()), || choice);
    }
}

/// Adds the step with what the destination decides.
pub(super) fn add_arrival_step<T: Trace>(
    context: &CallContext<'_>,
    path: &mut SourcePath<'_, T>,
    hop: &Hop,
    decision: Option<&ArrivalDecision<'_>>,
    access: &AccessCheck<'_>,
    reason: Reason,
    endpoint: &HopEndpoint<'_>,
) {
    let name = || match endpoint.pod {
        Some(pod) => pod.key.to_string(),
        None if hop.to == HopTarget::Unknown && endpoint.tls_choice.is_some() => "the address from DNS".to_owned(),
        None if hop.to == HopTarget::Unknown && endpoint.has_external_proxy => "a pod of another cluster".to_owned(),
        None => endpoint.address.to_string(),
    };
    if let (Reason::ZtunnelNotServing, Some(pod)) = (reason, endpoint.pod) {
        let decision = || format!("{}: redirected to ztunnel's port, where nothing listens", pod.key);
        return path.trace.add_step(Component::DestinationProxy, decision, || ambient::describe_fault(context, pod));
    }
    let Some(decision) = decision else {
        path.trace.add_step(
            Component::Network,
            || format!("{} cannot be reached: {reason}", endpoint.address),
            || match context.owner_of(endpoint.address.ip) {
                AddressOwner::Tombstone(pod) => format!("Pod {} had this IP and no longer exists", pod.key),
                owner => context.index.forwarded_port(owner, endpoint.address.port).map_or_else(
                    || match owner.kubernetes_service() {
                        Some(service) => format!("{} has no port {}", service.display_name(), endpoint.address.port),
                        None => "no running pod has this IP".to_owned(),
                    },
                    |(service, _)| format!("{} has no ready endpoint", service.display_name()),
                ),
            },
        );
        return;
    };
    let is_refused_for_form = mismatch::find_refusal_by(context, endpoint.pod, &path.sends).is_some();
    let end = match decision.arrival.end {
        ArrivalEnd::Delivered if reason.class() == Class::Rejected => "the bytes reach the application",
        ArrivalEnd::Delivered if endpoint.pod.is_some_and(|pod| *pod.enrolment == Enrolment::Gateway) => {
            "the gateway gets the connection"
        }
        ArrivalEnd::Delivered => "delivered to the application",
        ArrivalEnd::CodecError if is_refused_for_form => "a filter chain matches",
        ArrivalEnd::NoFilterChain => "no filter chain matches, the proxy resets the connection",
        ArrivalEnd::HandshakeFails => "the client has no certificate, the TLS handshake fails",
        ArrivalEnd::CodecError => "not HTTP, the proxy answers 400",
        ArrivalEnd::Stalls => "waits for bytes that never come",
        ArrivalEnd::MtlsNotTerminated => "no proxy terminates the mesh mTLS",
        ArrivalEnd::IdentityMismatch => "the client's proxy does not accept the pod's certificate for this Service",
        ArrivalEnd::PolicyDenied if access.refusal.is_some() => "ztunnel accepts the connection",
        ArrivalEnd::PolicyDenied => "a policy of ztunnel denies it",
        ArrivalEnd::AccessDenied | ArrivalEnd::TokenRefused => "a filter chain matches",
        ArrivalEnd::NotForwarded => "the proxy's own port leads to BlackHoleCluster, the connection is closed",
    };
    if let (true, Some(mode)) = (decision.arrival.captured, decision.mode) {
        let port = || match decision.port {
            Some(port) => format!("port {} ({})", endpoint.address.port, port.describe()),
            // ztunnel treats declared and undeclared ports alike.
            None if decision.arrival.by_ztunnel => format!("port {}", endpoint.address.port),
            None => format!("port {} (undeclared)", endpoint.address.port),
        };
        path.trace.add_step(
            decision.arrival.at,
            || format!("{}, {}, {}: {end}", name(), port(), mode_name(mode.mode)),
            || mode.source,
        );
    } else {
        path.trace.add_step(
            decision.arrival.at,
            || format!("{}: {end}", name()),
            || match endpoint.pod {
                Some(pod) if matches!(*pod.enrolment, Enrolment::Gateway) => {
                    "the proxy of a gateway listens on the port itself"
                }
                Some(_) if reason == Reason::SelfCall => "its own loopback interface",
                Some(pod) if pod.host_network => "hostNetwork: no proxy captures it",
                Some(pod) if matches!(*pod.enrolment, Enrolment::Sidecar(_)) => {
                    "excludeInboundPorts (istio-init -d, -b)"
                }
                Some(pod) => match &*pod.enrolment {
                    _ if context.call.circumstances.lost_at_destination => "the pod has lost its redirection",
                    Enrolment::Ambient(capture) if capture.inbound => "connections from its own node bypass ztunnel",
                    Enrolment::Ambient(_) => "ambient.istio.io/bypass-inbound-capture: ztunnel does not capture it",
                    _ => "no sidecar",
                },
                None => "not a pod of this cluster",
            },
        );
    }
}

/// Adds the step with the policy that decides, if there is one.
pub(super) fn add_access_step(at: Component, trace: &mut impl Trace, access: &AccessCheck<'_>) {
    access.add_step(at, trace);
    trace.set_object(&|| access.refusal.map(find_refusing_field));
}

pub(super) fn find_refusing_field(refusal: Refusal<'_>) -> ObjectField {
    match refusal {
        Refusal::Token(key) => ObjectField::new(Kind::RequestAuthentication, key, "spec.jwtRules"),
        Refusal::Denied(denial) => {
            let rules = denial.rule.map_or_else(|| "spec.rules".to_owned(), |at| format!("spec.rules[{at}]"));
            ObjectField::new(Kind::AuthorizationPolicy, denial.policy, rules)
        }
    }
}
