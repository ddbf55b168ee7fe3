//! Step S6 of `docs/classification.md`: how the client's proxy secures the connection to an endpoint, and why.

use super::cluster::{OutboundCluster, UnlabelledEndpoint};
use crate::mesh::facts::{ClientTlsMode, Enrolment, MtlsMode, ObjectKey};
use crate::mesh::index::{EndpointName, ServiceEndpoint, TlsModeLabel};
use crate::mesh::peer_authentication::{EffectiveMtlsMode, mode_name, namespace_mtls_mode, port_mtls_mode};
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::ServiceResolution;
use smallvec::SmallVec;
use std::fmt;

/// The encryption that the client's proxy adds to its connection to an endpoint (the *hop*).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum HopEncryption {
    /// Mesh mTLS.
    MeshTls,
    /// TLS without a mesh certificate.
    ForeignTls,
    /// HBONE to port 15008 of the pod.
    Hbone,
    /// No encryption: the proxy forwards the bytes of the application unchanged.
    AsSent,
}

/// How the proxy secures a hop, and the settings that decide it.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct ClientTlsChoice<'a> {
    pub(crate) encryption: HopEncryption,
    pub(crate) reason: TlsReason<'a>,
    /// The mTLS mode of the Service's namespace, if the choice depends on this mode.
    pub(crate) namespace_mode: Option<EffectiveMtlsMode<'a>>,
    /// The mTLS mode of the endpoint's port, if the choice depends on this mode.
    pub(crate) endpoint_mode: Option<EffectiveMtlsMode<'a>>,
}

/// The possible choices. Usually, there is only one. There are several if the choice depends on a setting that is
/// unknown.
pub(crate) type ClientTlsChoices<'a> = SmallVec<ClientTlsChoice<'a>, 2>;

/// The reason for a choice.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum TlsReason<'a> {
    DestinationRule(&'a ObjectKey),
    BackendTlsPolicy(&'a ObjectKey),
    /// This DestinationRule asks for TLS with a Secret. It has no `workloadSelector`, so sidecars ignore its `tls`.
    CredentialIgnored(&'a ObjectKey),
    /// With `ALLOW_ANY_DYNAMIC_DNS`, the proxy resolves the request's Host and connects to the resulting address.
    /// `outboundTrafficPolicy.tls` decides the encryption of such a connection.
    DynamicDns,
    /// The destination is a ServiceEntry outside the mesh.
    External,
    AutoMtlsOff,
    /// The mTLS mode of the namespace or mesh is DISABLE.
    NamespaceDisable,
    /// No endpoint of the Envoy cluster is known.
    NoEndpoints,
    /// The named endpoint has no label `security.istio.io/tlsMode`. One such endpoint turns mTLS off for all endpoints
    /// of the port, for example in a headless Service.
    Mixed(EndpointName<'a>),
    /// The chosen endpoint has no label `security.istio.io/tlsMode`.
    EndpointWithoutLabel(EndpointName<'a>),
    /// The mTLS mode of the chosen endpoint is DISABLE.
    EndpointDisable(EffectiveMtlsMode<'a>),
    AutoMtls,
    /// The chosen endpoint is in ambient mode.
    Ambient(EndpointName<'a>),
}

/// Chooses the encryption for an ORIGINAL_DST cluster, which connects to the address that the client called. The choice
/// depends on the mTLS mode of the namespace, and on the tlsMode labels of *all* endpoints of the port
/// (`buildUpstreamTLSSettings`, `BestEffortInferServiceMTLSMode`).
///
/// A Service that normally has load balancing also gets an ORIGINAL_DST cluster if a DestinationRule sets PASSTHROUGH.
/// If the rule sets it only for a port or a subset, and not for the whole host, the tlsMode labels are ignored.
pub(crate) fn choose_for_original_dst<'a>(
    scope: &ProxyScope<'a>,
    cluster: &OutboundCluster<'a>,
) -> ClientTlsChoices<'a> {
    if let Some(choices) = choose_without_endpoints(scope, cluster) {
        return choices;
    }
    let needs_labels = cluster.service.resolution == ServiceResolution::Passthrough
        || cluster.policy.is_some_and(|policy| policy.host_passthrough);
    let unlabelled = if needs_labels { cluster.find_unlabelled_endpoint(scope) } else { UnlabelledEndpoint::None };
    let choose = |mode: EffectiveMtlsMode<'a>| -> ClientTlsChoices<'a> {
        let plain = |reason| ClientTlsChoice::new(HopEncryption::AsSent, reason, Some(mode), None);
        let mutual = ClientTlsChoice::new(HopEncryption::MeshTls, TlsReason::AutoMtls, Some(mode), None);
        match unlabelled {
            UnlabelledEndpoint::NoEndpoints => [plain(TlsReason::NoEndpoints)].into(),
            UnlabelledEndpoint::Named(name) => [plain(TlsReason::Mixed(name))].into(),
            _ if mode.mode == MtlsMode::Disable => [plain(TlsReason::NamespaceDisable)].into(),
            UnlabelledEndpoint::Unsure(name) => [mutual, plain(TlsReason::Mixed(name))].into(),
            UnlabelledEndpoint::None => [mutual].into(),
        }
    };
    let namespace_mode = namespace_mtls_mode(scope.index, scope.mesh, &cluster.service.key.namespace);
    namespace_mode.possible_modes().into_iter().flat_map(choose).collect()
}

/// Chooses the encryption for one endpoint of an Envoy cluster with load balancing. The endpoint's own mTLS mode can
/// turn mTLS off, but not on (`mtls_checker.go checkMtlsEnabled`).
pub(crate) fn choose_for_endpoint<'a>(
    scope: &ProxyScope<'a>,
    cluster: &OutboundCluster<'a>,
    endpoint: &ServiceEndpoint<'a>,
) -> ClientTlsChoices<'a> {
    if let Some(choices) = choose_without_endpoints(scope, cluster) {
        return choices;
    }
    let namespace_mode = namespace_mtls_mode(scope.index, scope.mesh, &cluster.service.key.namespace);
    // For a headless Service, every endpoint of the port must have the tlsMode label, not just the chosen endpoint.
    let is_headless = cluster.service.is_headless();
    let unlabelled = if is_headless { cluster.find_unlabelled_endpoint(scope) } else { UnlabelledEndpoint::None };
    let mixed = |name, mode| ClientTlsChoice::new(HopEncryption::AsSent, TlsReason::Mixed(name), Some(mode), None);
    if let UnlabelledEndpoint::Named(name) = unlabelled {
        return [mixed(name, namespace_mode)].into();
    }
    let endpoint_mode = endpoint.labels.map(|labels| {
        let namespace = endpoint.pod.map_or(&cluster.service.key.namespace, |pod| &pod.key.namespace);
        port_mtls_mode(scope.index, scope.mesh, namespace, labels, endpoint.port)
    });
    let mut choices = ClientTlsChoices::new();
    for namespace_mode in namespace_mode.possible_modes() {
        if let Some(endpoint_mode) = endpoint_mode {
            let modes =
                endpoint_mode.possible_modes().into_iter().filter(|mode| mode.is_consistent_with(namespace_mode));
            choices.extend(modes.flat_map(|mode| choose_by_modes(cluster, endpoint, namespace_mode, Some(mode))));
        } else {
            choices.extend(choose_by_modes(cluster, endpoint, namespace_mode, None));
        }
        if let UnlabelledEndpoint::Unsure(name) = unlabelled
            && namespace_mode.mode != MtlsMode::Disable
        {
            choices.push(mixed(name, namespace_mode));
        }
    }
    choices
}

fn choose_by_modes<'a>(
    cluster: &OutboundCluster<'a>,
    endpoint: &ServiceEndpoint<'a>,
    namespace_mode: EffectiveMtlsMode<'a>,
    endpoint_mode: Option<EffectiveMtlsMode<'a>>,
) -> ClientTlsChoices<'a> {
    let choice = |encryption, reason| ClientTlsChoice::new(encryption, reason, Some(namespace_mode), endpoint_mode);
    let plain = |reason| choice(HopEncryption::AsSent, reason);
    let mutual = choice(HopEncryption::MeshTls, TlsReason::AutoMtls);
    if namespace_mode.mode == MtlsMode::Disable {
        return [plain(TlsReason::NamespaceDisable)].into();
    }
    // Suppose a DestinationRule sets a TLS mode for the whole host, and has `portLevelSettings` without `tls` for this
    // port. The port's settings replace the host's, so the Envoy cluster has no TLS mode. But istiod still uses the
    // host's TLS mode to decide whether an endpoint gets mTLS (`trafficPolicyTLSModeForPort`).
    let rule_mode = cluster.policy.and_then(|policy| policy.endpoint_mode).zip(cluster.rule.as_ref());
    if let Some((_, rule)) = rule_mode.filter(|(mode, _)| *mode != ClientTlsMode::IstioMutual) {
        return [plain(TlsReason::DestinationRule(rule.key()))].into();
    }
    // Every proxy of the mesh connects to ambient pods over HBONE (`endpoint_builder.go supportTunnel`).
    if endpoint.pod.is_some_and(|pod| matches!(*pod.enrolment, Enrolment::Ambient(_)) && !pod.host_network) {
        return [choice(HopEncryption::Hbone, TlsReason::Ambient(endpoint.name))].into();
    }
    match (endpoint.tls_mode_label, endpoint_mode) {
        (TlsModeLabel::No, _) => [plain(TlsReason::EndpointWithoutLabel(endpoint.name))].into(),
        (_, Some(mode)) if mode.mode == MtlsMode::Disable && rule_mode.is_none() => {
            [plain(TlsReason::EndpointDisable(mode))].into()
        }
        (TlsModeLabel::Unsure, _) => [mutual, plain(TlsReason::EndpointWithoutLabel(endpoint.name))].into(),
        (TlsModeLabel::Yes, _) => [mutual].into(),
    }
}

/// Chooses the encryption by the settings that do not depend on endpoints, such as a DestinationRule. Returns `None` if
/// the endpoints decide.
fn choose_without_endpoints<'a>(scope: &ProxyScope<'a>, cluster: &OutboundCluster<'a>) -> Option<ClientTlsChoices<'a>> {
    let choose = |encryption, reason| ClientTlsChoice::new(encryption, reason, None, None);
    if let Some(policy) = cluster.backend_tls {
        return Some(choose_by_tls_mode(policy.tls.mode, TlsReason::BackendTlsPolicy(&policy.key)));
    }
    if let Some((tls, rule)) = cluster.policy.and_then(|policy| policy.tls).zip(cluster.rule.as_ref()) {
        // Otherwise, every sidecar would get the Secret (`buildUpstreamClusterTLSContext`).
        let is_ignored = tls.needs_secret
            && matches!(tls.mode, ClientTlsMode::Simple | ClientTlsMode::Mutual)
            && matches!(*scope.proxy.enrolment, Enrolment::Sidecar(_))
            && rule.rules().all(|rule| rule.workload_selector.is_none());
        if is_ignored {
            return Some([choose(HopEncryption::AsSent, TlsReason::CredentialIgnored(rule.key()))].into());
        }
        return Some(choose_by_tls_mode(tls.mode, TlsReason::DestinationRule(rule.key())));
    }
    if cluster.service.mesh_external {
        return Some([choose(HopEncryption::AsSent, TlsReason::External)].into());
    }
    if !scope.mesh.auto_mtls {
        return Some([choose(HopEncryption::AsSent, TlsReason::AutoMtlsOff)].into());
    }
    None
}

/// Chooses the encryption for a request that the proxy forwards to the name in the Host header
/// (`ALLOW_ANY_DYNAMIC_DNS`). Automatic mTLS does not apply to such a request (`buildAllowAnyDFPCluster`).
pub(crate) fn choose_for_dynamic_dns<'a>(scope: &ProxyScope<'a>) -> ClientTlsChoices<'a> {
    choose_by_tls_mode(scope.mesh.outbound_tls.unwrap_or(ClientTlsMode::Disable), TlsReason::DynamicDns)
}

fn choose_by_tls_mode(mode: ClientTlsMode, reason: TlsReason<'_>) -> ClientTlsChoices<'_> {
    let possible: &[HopEncryption] = match mode {
        ClientTlsMode::Disable => &[HopEncryption::AsSent],
        ClientTlsMode::Simple | ClientTlsMode::Mutual => &[HopEncryption::ForeignTls],
        ClientTlsMode::IstioMutual => &[HopEncryption::MeshTls],
        ClientTlsMode::Unknown => &[HopEncryption::AsSent, HopEncryption::ForeignTls, HopEncryption::MeshTls],
    };
    possible.iter().map(|encryption| ClientTlsChoice::new(*encryption, reason, None, None)).collect()
}

impl<'a> ClientTlsChoice<'a> {
    fn new(
        encryption: HopEncryption,
        reason: TlsReason<'a>,
        namespace_mode: Option<EffectiveMtlsMode<'a>>,
        endpoint_mode: Option<EffectiveMtlsMode<'a>>,
    ) -> Self {
        Self { encryption, reason, namespace_mode, endpoint_mode }
    }

    /// Returns `false` if `mode` contradicts an mTLS mode that this choice assumes. For example, the two may be
    /// different guesses for the same unreadable PeerAuthentication, such as STRICT and DISABLE.
    pub(crate) fn is_consistent_with(&self, mode: EffectiveMtlsMode<'_>) -> bool {
        [self.namespace_mode, self.endpoint_mode].into_iter().flatten().all(|own| own.is_consistent_with(mode))
    }
}

impl fmt::Display for ClientTlsChoice<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.reason {
            TlsReason::DestinationRule(key) => write!(f, "DestinationRule {key}"),
            TlsReason::BackendTlsPolicy(key) => write!(f, "BackendTLSPolicy {key}"),
            TlsReason::CredentialIgnored(key) => {
                write!(
                    f,
                    "DestinationRule {key} has a credentialName but no workloadSelector, so sidecars ignore its tls"
                )
            }
            TlsReason::DynamicDns if self.encryption == HopEncryption::AsSent => {
                f.write_str("outboundTrafficPolicy (mesh config) adds no TLS")
            }
            TlsReason::DynamicDns => f.write_str("outboundTrafficPolicy.tls (mesh config)"),
            TlsReason::External => f.write_str("ServiceEntry outside the mesh: no auto-mTLS"),
            TlsReason::AutoMtlsOff => f.write_str("enableAutoMtls: false (mesh config)"),
            TlsReason::NamespaceDisable => match self.namespace_mode {
                Some(mode) => write!(f, "{}: {}", mode.source, mode_name(mode.mode)),
                None => f.write_str("DISABLE"),
            },
            TlsReason::NoEndpoints => f.write_str("auto-mTLS: no endpoint of this port is known"),
            TlsReason::Mixed(name) => {
                write!(f, "auto-mTLS: endpoint {name} of this port has no label security.istio.io/tlsMode")
            }
            TlsReason::EndpointWithoutLabel(name) => {
                write!(f, "auto-mTLS: endpoint {name} has no label security.istio.io/tlsMode")
            }
            TlsReason::EndpointDisable(mode) => {
                write!(f, "auto-mTLS: {}: {}", mode.source, mode_name(mode.mode))
            }
            TlsReason::Ambient(name) => write!(f, "endpoint {name} is in ambient mode"),
            TlsReason::AutoMtls => f.write_str("auto-mTLS: the endpoints have the label security.istio.io/tlsMode"),
        }
    }
}
