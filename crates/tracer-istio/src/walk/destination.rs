//! The destination, steps D1 to D3 of `docs/classification.md`: what a pod's proxy does with the bytes that arrive.

use super::ambient;
use super::context::{ArrivalDecision, CallContext, HopEndpoint};
use super::outcome::{ArrivalEnd, ClientBytes, Component, DestinationArrival};
use crate::mesh::capture;
use crate::mesh::facts::{Enrolment, MtlsMode, Pod};
use crate::mesh::peer_authentication::{EffectiveMtlsMode, pod_mtls_mode};
use crate::mesh::protocol::ListenerProtocol;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::xds::client_tls::HopEncryption;
use crate::mesh::xds::inbound;
use crate::net::INBOUND_PORT;
use smallvec::SmallVec;

/// The kind of the application's first bytes, as far as inbound filter chains distinguish it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PayloadKind {
    Http,
    /// HTTP that Envoy answers with 400.
    InvalidHttp,
    Tls {
        /// The ClientHello offers one of Istio's own ALPNs.
        mesh_alpn: bool,
    },
    Other,
    Nothing,
}

/// Returns one copy of the endpoint for each mTLS mode that its port may enforce. There are several copies if a
/// PeerAuthentication has a mode that this version of mesh-tracer does not know.
pub(super) fn expand_unknown_mode<'a>(
    context: &CallContext<'a>,
    endpoint: &HopEndpoint<'a>,
) -> SmallVec<HopEndpoint<'a>, 1> {
    let Some(mode) = endpoint.pod.and_then(|pod| pod_mtls_mode(context.index, pod, endpoint.address.port)) else {
        return [endpoint.clone()].into();
    };
    // The PeerAuthentication with the unknown mode may also decide whether the client's proxy uses mTLS. If so, the
    // simulation has already assumed a mode for that policy at the source, and must assume the same mode at the
    // destination.
    let is_consistent =
        |mode: &EffectiveMtlsMode<'_>| endpoint.tls_choice.is_none_or(|choice| choice.is_consistent_with(*mode));
    let modes = mode.possible_modes().into_iter().filter(is_consistent);
    modes.map(|mode| HopEndpoint { assumed_mode: Some(mode), ..endpoint.clone() }).collect()
}

/// Decides whether a proxy captures the connection (D1) and which of its filter chains matches (D2). The simulation
/// assumes that the application accepts the connection (D3).
pub(super) fn simulate<'a>(
    context: &CallContext<'a>,
    pod: &'a Pod,
    endpoint: &HopEndpoint<'a>,
    payload: PayloadKind,
) -> ArrivalDecision<'a> {
    let (port, encryption) = (endpoint.address.port, endpoint.encryption);
    let enforced_mode = || endpoint.assumed_mode.or_else(|| pod_mtls_mode(context.index, pod, port));
    let capture_rules = match &*pod.enrolment {
        _ if pod.host_network => None,
        Enrolment::Ambient(capture) => {
            return ambient::simulate_destination(context, pod, *capture, enforced_mode(), encryption);
        }
        Enrolment::Sidecar(proxy) => Some(&proxy.capture),
        // A gateway's proxy listens on the port itself, without capture.
        Enrolment::Gateway => {
            let at_proxy = Component::DestinationProxy;
            let arrival =
                DestinationArrival { at: at_proxy, ..DestinationArrival::at_application(ArrivalEnd::Delivered) };
            return ArrivalDecision { arrival, ..ArrivalDecision::without_proxy(ArrivalEnd::Delivered) };
        }
        Enrolment::None => None,
    };
    // D1
    let is_captured =
        capture_rules.is_some_and(|rules| encryption == HopEncryption::Hbone || capture::captures_inbound(rules, port));
    if !is_captured {
        let is_understood = !matches!(encryption, HopEncryption::MeshTls | HopEncryption::Hbone);
        let end = if is_understood { ArrivalEnd::Delivered } else { ArrivalEnd::MtlsNotTerminated };
        return ArrivalDecision::without_proxy(end);
    }
    // D2
    let Some(mode) = enforced_mode() else { return ArrivalDecision::without_proxy(ArrivalEnd::Delivered) };
    let scope = ProxyScope::new(context.index, pod, context.as_of);
    let inbound_port = inbound::find_inbound_port(&scope, port);
    let protocol = inbound_port.map_or(ListenerProtocol::Auto, |port| port.protocol);
    let times_out = !scope.mesh.protocol_detection_timeout.is_zero();
    let (end, waits_in_codec) = match encryption {
        // The filter chain `virtualInbound-blackhole` keeps the proxy from calling itself.
        _ if port == INBOUND_PORT && encryption != HopEncryption::Hbone => (ArrivalEnd::NotForwarded, false),
        HopEncryption::MeshTls if mode.mode == MtlsMode::Disable => (ArrivalEnd::MtlsNotTerminated, false),
        HopEncryption::MeshTls if !endpoint.accepts_certificate => (ArrivalEnd::IdentityMismatch, false),
        HopEncryption::MeshTls => match_inside_mesh_tls(protocol, payload),
        HopEncryption::ForeignTls => (match_foreign_tls(mode.mode, protocol, false), false),
        // The tunnel already has mutual TLS, which satisfies every mTLS mode. So the proxy treats the bytes inside the
        // tunnel like plaintext on a port with the mode DISABLE (`buildInboundHBONEListeners`).
        HopEncryption::Hbone => match_plaintext(MtlsMode::Disable, protocol, payload, times_out),
        HopEncryption::AsSent => match_plaintext(mode.mode, protocol, payload, times_out),
    };
    let mut arrival = DestinationArrival::at_proxy(end);
    if end == ArrivalEnd::MtlsNotTerminated && protocol == ListenerProtocol::Http {
        // Usually, a proxy that does not terminate mesh mTLS forwards it to the application. But on an HTTP port, the
        // proxy's codec cannot read these bytes, so the connection ends at the proxy.
        arrival.at = Component::DestinationProxy;
    }
    ArrivalDecision { arrival, waits_in_codec, mode: Some(mode), port: inbound_port }
}

/// Decides what happens to the payload after the proxy has decrypted mesh mTLS. An HTTP port accepts only HTTP, and all
/// other ports accept any payload. Also returns whether a stalled connection waits in the HTTP codec.
fn match_inside_mesh_tls(protocol: ListenerProtocol, payload: PayloadKind) -> (ArrivalEnd, bool) {
    match (protocol, payload) {
        (ListenerProtocol::Http, PayloadKind::Nothing) => (ArrivalEnd::Stalls, true),
        (ListenerProtocol::Http, PayloadKind::InvalidHttp | PayloadKind::Other | PayloadKind::Tls { .. }) => {
            (ArrivalEnd::CodecError, false)
        }
        _ => (ArrivalEnd::Delivered, false),
    }
}

/// Decides what happens to TLS without a mesh certificate (`filterchain_options.go getFilterChainMatchOptions`).
fn match_foreign_tls(mode: MtlsMode, protocol: ListenerProtocol, mesh_alpn: bool) -> ArrivalEnd {
    match (mode, protocol) {
        (MtlsMode::Strict, _) => ArrivalEnd::HandshakeFails,
        (MtlsMode::Permissive | MtlsMode::Unset, _) if mesh_alpn => ArrivalEnd::HandshakeFails,
        (MtlsMode::Permissive | MtlsMode::Unset, ListenerProtocol::Http) => ArrivalEnd::NoFilterChain,
        (MtlsMode::Disable, ListenerProtocol::Http) => ArrivalEnd::CodecError,
        _ => ArrivalEnd::Delivered,
    }
}

/// Decides what happens to bytes that the source's proxy did not encrypt (see the table in
/// `docs/classification.md#d2`). Also returns whether a stalled connection waits in the HTTP codec.
fn match_plaintext(
    mode: MtlsMode,
    protocol: ListenerProtocol,
    payload: PayloadKind,
    times_out: bool,
) -> (ArrivalEnd, bool) {
    let end = match (payload, mode, protocol) {
        (PayloadKind::Tls { mesh_alpn }, _, _) => match_foreign_tls(mode, protocol, mesh_alpn),
        (PayloadKind::Nothing, MtlsMode::Disable, ListenerProtocol::Http) => return (ArrivalEnd::Stalls, true),
        (PayloadKind::Nothing, MtlsMode::Disable, ListenerProtocol::Tcp) => ArrivalEnd::Delivered,
        (PayloadKind::Nothing, _, _) if !times_out => ArrivalEnd::Stalls,
        // After the timeout of protocol detection, the connection takes the filter chain for plaintext. On an HTTP
        // port, that chain has an HTTP codec, which still waits for a request.
        (PayloadKind::Nothing, MtlsMode::Permissive | MtlsMode::Unset, ListenerProtocol::Http) => {
            return (ArrivalEnd::Stalls, true);
        }
        (_, MtlsMode::Strict, _) => ArrivalEnd::NoFilterChain,
        (PayloadKind::InvalidHttp, _, ListenerProtocol::Http | ListenerProtocol::Auto)
        | (PayloadKind::Other, _, ListenerProtocol::Http) => ArrivalEnd::CodecError,
        _ => ArrivalEnd::Delivered,
    };
    (end, false)
}

impl PayloadKind {
    pub(super) fn of(sends: &ClientBytes) -> Self {
        match sends {
            ClientBytes::Http { .. } if sends.is_invalid_request() => PayloadKind::InvalidHttp,
            ClientBytes::Http { .. } => PayloadKind::Http,
            ClientBytes::Tls { alpn, .. } => {
                PayloadKind::Tls { mesh_alpn: alpn.iter().any(|protocol| protocol.starts_with("istio")) }
            }
            ClientBytes::Other | ClientBytes::Unknown => PayloadKind::Other,
            ClientBytes::Nothing => PayloadKind::Nothing,
        }
    }
}
