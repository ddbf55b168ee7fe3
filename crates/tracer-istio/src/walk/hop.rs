//! The hop: the connection that leaves the source. This module finds the endpoints that the hop may reach, simulates
//! what each endpoint does with the connection, and records the outcomes.

pub(super) mod remote;

use super::access::{self, AccessCheck};
use super::context::{
    ArrivalDecision, CallContext, ChosenCluster, HopEndpoint, SourceCapture, SourcePath, Trace, VisibleTarget,
    is_in_mesh,
};
use super::destination::{self, PayloadKind};
use super::mismatch::{self, Mismatch};
use super::outcome::{
    ArrivalEnd, Component, DestinationArrival, ExpectedPath, Hop, HopBytes, HopTarget, Outcome, Outcomes,
};
use super::{ambient, causes, caveats, findings, gateway, hop_steps, left_out, network_policy, unsimulated};
use crate::mesh::facts::{Enrolment, Pod};
use crate::mesh::index::{AddressOwner, ServiceEndpoint, TlsModeLabel, UnknownReason};
use crate::mesh::network_policy::WireCheck;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::xds::client_tls::{ClientTlsChoice, HopEncryption};
use crate::mesh::xds::cluster::OutboundCluster;
use crate::net::{Endpoint, HBONE_PORT};
use crate::verdict::{Cause, Causes, Class, Reason, Security};
use smallvec::SmallVec;
use std::sync::Arc;

/// The end of a path on which the source's proxy opens no upstream connection.
#[derive(Clone, Copy)]
pub(super) struct SourceEnd {
    reason: Reason,
    cause: Option<Cause>,
    /// The HTTP status that the proxy answers with.
    status: Option<u16>,
    /// The proxy closes a stalled connection after a timeout.
    gives_up: bool,
}

/// The result of the connection to one endpoint. Endpoints with equal results share an outcome.
#[derive(Clone)]
struct HopResult<'a> {
    reason: Reason,
    causes: Causes,
    encryption: HopEncryption,
    /// `None` if the connect fails.
    decision: Option<ArrivalDecision<'a>>,
    access: AccessCheck<'a>,
    mismatch: Option<Mismatch<'a>>,
}

/// Adds the outcome of a path that ends at the source's proxy.
pub(super) fn end_at_source<'a, T: Trace>(
    context: &CallContext<'a>,
    mut path: SourcePath<'a, T>,
    end: SourceEnd,
    out: &mut Outcomes,
) {
    let SourceEnd { reason, cause, status, gives_up } = end;
    let causes = cause
        .map_or_else(|| causes::find_source_causes(context, &path.decisions, reason), |cause| Causes::from([cause]));
    caveats::add_caveats(context, &mut path, std::iter::empty());
    let extensions = caveats::find_extension_caveats(context, &path, &[], None);
    path.caveats.extend(extensions);
    unsimulated::add_caveats(context, &mut path, &[], reason);
    left_out::add_caveats(context, &mut path, &[], None);
    let expected = ExpectedPath {
        captured: true,
        source_sniffs: path.decisions.inspects,
        source_gives_up: gives_up,
        http_chain: path.decisions.took_http_chain,
        proxies: SmallVec::new(),
        proxy_answers: status,
        hop: None,
        arrival: None,
    };
    let SourcePath { sends, trace, caveats, decisions } = path;
    let (security, steps) = (Security::Unknown, trace.into_steps());
    let (routing, gateways) = (decisions.routing(), Vec::new());
    out.push(Outcome { reason, causes, security, sends, path: expected, routing, gateways, steps, caveats });
}

/// Adds the outcome of a request whose form the source's proxy refuses.
pub(super) fn end_by_refusal<'a, T: Trace>(
    context: &CallContext<'a>,
    mut path: SourcePath<'a, T>,
    refusal: &Mismatch<'a>,
    out: &mut Outcomes,
) {
    refusal.add_step(context.proxy, &mut path.trace);
    let (reason, cause) = refusal.reason();
    end_at_source(context, path, SourceEnd { reason, cause, status: refusal.status(), gives_up: false }, out);
}

/// Adds the outcomes of a path that leads to the destination address itself.
pub(super) fn end_at_destination<'a, T: Trace>(
    context: &CallContext<'a>,
    path: &SourcePath<'a, T>,
    out: &mut Outcomes,
) {
    let endpoints = destination_endpoints(context, context.to, None);
    end_at_endpoints(context, path, VisibleTarget::OriginalDst(context.to), &endpoints, out);
}

/// Adds one outcome for each group of endpoints with the same result.
pub(super) fn end_at_endpoints<'a, T: Trace>(
    context: &CallContext<'a>,
    path: &SourcePath<'a, T>,
    target: VisibleTarget,
    endpoints: &[HopEndpoint<'a>],
    out: &mut Outcomes,
) {
    let expanded: Vec<HopEndpoint<'a>>;
    let endpoints = if context.index.has_unread() {
        expanded = endpoints.iter().flat_map(|endpoint| destination::expand_unknown_mode(context, endpoint)).collect();
        &expanded
    } else {
        endpoints
    };
    let mut groups: Vec<(HopResult<'a>, Vec<&HopEndpoint<'a>>, Vec<WireCheck<'a>>)> = Vec::new();
    let mut add = |result: HopResult<'a>, endpoint, check: Option<WireCheck<'a>>| {
        let is_same = |known: &HopResult<'_>| {
            known.reason == result.reason
                && known.causes == result.causes
                && known.encryption == result.encryption
                && known.access == result.access
                && known.mismatch == result.mismatch
                && known.decision.map(|decision| decision.arrival) == result.decision.map(|decision| decision.arrival)
        };
        match groups.iter_mut().find(|(known, ..)| is_same(known)) {
            Some((_, group, checks)) => {
                group.push(endpoint);
                checks.extend(check);
            }
            None => groups.push((result, vec![endpoint], check.into_iter().collect())),
        }
    };
    for endpoint in endpoints {
        let check = network_policy::check_hop(context, path, target, endpoint);
        let is_denied = check.as_ref().is_some_and(|check| check.denial().is_some());
        let arrived = (!is_denied).then(|| evaluate_endpoint(context, path, endpoint));
        // A rejection at the destination stands, even if a policy may drop the connection before.
        let is_rejected = arrived.as_ref().is_some_and(|result| result.reason.class() == Class::Rejected);
        if let Some(side) = check.as_ref().and_then(WireCheck::possible_denial).filter(|_| !is_rejected) {
            let causes = Causes::from([side.cause()]);
            add(HopResult::unconnected(Reason::NetworkPolicyDenied, causes, endpoint), endpoint, check.clone());
        }
        if let Some(result) = arrived {
            add(result, endpoint, check);
        }
    }
    // An answer shows the steps of the first outcome, and its cause is egress if any endpoint has that cause.
    groups.sort_by_key(|(result, ..)| result.causes.first() != Some(&Cause::PolicyEgress));
    for (result, group, checks) in groups {
        let outcome = build_outcome(context, path.clone(), target, result, &group, &checks);
        gateway::follow(context, path, &group, outcome, out);
    }
}

/// Adds the outcome of a pod that connects to its own address. Such a connection stays on the loopback interface.
pub(super) fn end_at_own_address<'a, T: Trace>(context: &CallContext<'a>, path: SourcePath<'a, T>, out: &mut Outcomes) {
    let result = HopResult {
        reason: Reason::SelfCall,
        causes: Causes::new(),
        encryption: HopEncryption::AsSent,
        decision: Some(ArrivalDecision::without_proxy(ArrivalEnd::Delivered)),
        access: AccessCheck::default(),
        mismatch: None,
    };
    let endpoint = HopEndpoint::new(context.to, context.source, None, true);
    out.push(build_outcome(context, path, VisibleTarget::OriginalDst(context.to), result, &[&endpoint], &[]));
}

/// Adds the outcome of a connection that the mesh's DNS server in the source's pod accepts.
pub(super) fn end_at_dns_proxy<'a, T: Trace>(
    context: &CallContext<'a>,
    mut path: SourcePath<'a, T>,
    out: &mut Outcomes,
) {
    path.trace.add_step(
        Component::SourceProxy,
        || "the mesh's own DNS server in the pod answers".to_owned(),
        || "port 53 is redirected to it (ambient.istio.io/dns-capture, or ISTIO_META_DNS_CAPTURE of a sidecar)",
    );
    caveats::add_caveats(context, &mut path, std::iter::empty());
    left_out::add_caveats(context, &mut path, &[], None);
    let hop = Hop { to: HopTarget::OriginalDst(context.to), via: Vec::new(), begins: HopBytes::AsSent, cluster: None };
    let arrival =
        DestinationArrival { at: Component::SourceProxy, ..DestinationArrival::at_application(ArrivalEnd::Delivered) };
    let expected = ExpectedPath {
        captured: false,
        source_sniffs: false,
        source_gives_up: false,
        http_chain: false,
        proxies: SmallVec::new(),
        proxy_answers: None,
        hop: Some(hop),
        arrival: Some(arrival),
    };
    let SourcePath { sends, trace, caveats, decisions } = path;
    let (reason, causes, security) = (Reason::DnsProxy, Causes::new(), Security::None);
    out.push(Outcome {
        reason,
        causes,
        security,
        sends,
        path: expected,
        routing: decisions.routing(),
        gateways: Vec::new(),
        steps: trace.into_steps(),
        caveats,
    });
}

/// Returns the endpoints behind the address `to`. A Service address or a node port can have several endpoints, and
/// kube-proxy chooses one of them.
///
/// `cluster` is the ORIGINAL_DST cluster through which the proxy connects, if there is one. `to` is the address that
/// the client called, with two exceptions. A ServiceEntry with resolution NONE can replace the port with its
/// `targetPort`. And with `ALLOW_ANY_DYNAMIC_DNS`, the request's Host can replace both address and port.
pub(super) fn destination_endpoints<'a>(
    context: &CallContext<'a>,
    to: Endpoint,
    cluster: Option<(ClientTlsChoice<'a>, &OutboundCluster<'a>, &ProxyScope<'a>)>,
) -> Vec<HopEndpoint<'a>> {
    let tls_choice = cluster.map(|(choice, _, _)| choice);
    let accepts =
        |pod: &Pod| cluster.is_none_or(|(choice, cluster, scope)| accepts_certificate(scope, cluster, choice, pod));
    let endpoint = |address, pod: Option<&'a Arc<Pod>>| {
        HopEndpoint::new(address, pod, tls_choice, pod.is_none_or(|pod| accepts(pod)))
    };
    let owner = context.owner_of(to.ip);
    match owner {
        AddressOwner::Tombstone(_) => {
            vec![HopEndpoint { unreachable: Some(Reason::StalePodIp), ..endpoint(to, None) }]
        }
        AddressOwner::Service(_) | AddressOwner::Node(_) => {
            let Some((service, port)) = context.index.forwarded_port(owner, to.port) else {
                // For an observed flow, the facts may lag behind kube-proxy, and the evidence decides.
                let is_closed = context.call.request.is_some() && owner.kubernetes_service().is_some();
                return vec![HopEndpoint { unreachable: is_closed.then_some(Reason::TimedOut), ..endpoint(to, None) }];
            };
            let service_endpoints = context.index.kube_proxy_endpoints(service, port, context.as_of);
            // Without a ready endpoint, kube-proxy uses those that are draining (`CategorizeEndpoints`).
            let has_ready = service_endpoints.iter().any(|known| known.ready);
            let endpoints: Vec<_> = service_endpoints
                .iter()
                .filter(|known| if has_ready { known.ready } else { known.is_draining })
                .map(|known| {
                    let address = Endpoint { ip: known.ip, port: known.port };
                    endpoint(address, known.pod.or_else(|| context.pod_at(known.ip)))
                })
                .collect();
            if endpoints.is_empty() {
                vec![HopEndpoint { unreachable: Some(Reason::Refused), ..endpoint(to, None) }]
            } else {
                endpoints
            }
        }
        AddressOwner::Pod(pod) => vec![endpoint(to, Some(pod))],
        // For an observed flow, the pod may be newer than the facts, and the evidence decides.
        AddressOwner::Unknown(UnknownReason::PodNotSeenYet) if context.call.request.is_some() => {
            let is_stale = cluster.is_some_and(|(_, own, _)| context.index.is_headless_without(own.service, to.ip));
            vec![HopEndpoint { unreachable: is_stale.then_some(Reason::StalePodIp), ..endpoint(to, None) }]
        }
        AddressOwner::External | AddressOwner::Unknown(_) => vec![endpoint(to, None)],
    }
}

/// Simulates what the endpoint does with the connection (steps D1 and D2 of `docs/classification.md`). Derives the
/// reason and the causes from the result.
fn evaluate_endpoint<'a, T: Trace>(
    context: &CallContext<'a>,
    path: &SourcePath<'a, T>,
    endpoint: &HopEndpoint<'a>,
) -> HopResult<'a> {
    let encryption = endpoint.encryption;
    let payload = PayloadKind::of(&path.sends);
    if let Some(reason) = endpoint.unreachable {
        return HopResult::unconnected(reason, Causes::new(), endpoint);
    }
    if let Some(cause) = ambient::find_fault_at(context, endpoint) {
        return HopResult::unconnected(Reason::ZtunnelNotServing, Causes::from([cause]), endpoint);
    }
    let has_external_proxy = || endpoint.has_external_proxy || context.index.has_external_proxy(endpoint.address.ip);
    let mut decision = match endpoint.pod {
        Some(pod) => destination::simulate(context, pod, endpoint, payload),
        None if encryption == HopEncryption::MeshTls && !has_external_proxy() => {
            ArrivalDecision::without_proxy(ArrivalEnd::MtlsNotTerminated)
        }
        None => ArrivalDecision::without_proxy(ArrivalEnd::Delivered),
    };
    if decision.arrival.end == ArrivalEnd::IdentityMismatch {
        decision.arrival.at = context.proxy;
    }
    let mut access = AccessCheck::default();
    let mut mismatch = mismatch::find_refusal_at_destination(context, path, endpoint, &decision);
    if mismatch.is_some() {
        decision.arrival = DestinationArrival::at_proxy(ArrivalEnd::CodecError);
    }
    if let Some(pod) = endpoint.pod.filter(|pod| decision.arrival.meets_policies() && is_in_mesh(pod)) {
        access = access::check(context, path, endpoint, pod, &decision);
        decision.arrival = access.refused_arrival(decision.arrival.by_ztunnel).unwrap_or(decision.arrival);
    }
    if decision.arrival.end == ArrivalEnd::Delivered {
        mismatch = mismatch::find_at_application(context, path, endpoint, &decision);
    }
    if let Some((reason, cause)) = mismatch.as_ref().map(Mismatch::reason) {
        return HopResult {
            reason,
            causes: cause.into_iter().collect(),
            encryption,
            decision: Some(decision),
            access,
            mismatch,
        };
    }
    let is_foreign_tls = encryption == HopEncryption::ForeignTls
        || (encryption == HopEncryption::AsSent && matches!(payload, PayloadKind::Tls { .. }));
    let reason = match decision.arrival.end {
        ArrivalEnd::Delivered => match path.decisions.delivered_reason {
            Reason::SourceUncaptured if leads_to_gateway(endpoint) => Reason::ToGateway,
            Reason::SourceUncaptured if !involves_mesh(context, endpoint) => Reason::NotInMesh,
            delivered => delivered,
        },
        ArrivalEnd::NoFilterChain | ArrivalEnd::CodecError if is_foreign_tls => Reason::TlsToHttpPort,
        ArrivalEnd::NoFilterChain => Reason::PlaintextToStrict,
        ArrivalEnd::CodecError => Reason::NotHttpOnHttpPort,
        ArrivalEnd::HandshakeFails => Reason::TlsWithoutMeshCertificate,
        ArrivalEnd::Stalls => Reason::ServerFirstStall,
        ArrivalEnd::MtlsNotTerminated => Reason::MtlsNotTerminated,
        ArrivalEnd::IdentityMismatch => Reason::IdentityMismatch,
        ArrivalEnd::PolicyDenied => Reason::AmbientPolicyDenied,
        ArrivalEnd::AccessDenied => Reason::AuthorizationDenied,
        ArrivalEnd::TokenRefused => Reason::TokenRefused,
        // Waypoints and gateways set their reasons themselves, so this is a call to the inbound port of a sidecar.
        ArrivalEnd::NotForwarded => Reason::Blackhole,
    };
    let causes = match (reason, payload) {
        (Reason::NotHttpOnHttpPort, PayloadKind::InvalidHttp) => Causes::from([Cause::InvalidRequest]),
        // `find_causes` explains why a call is plaintext. If a policy refuses the call, the plaintext is usually not to
        // blame. But ztunnel may deny a call only because plaintext carries no client
        // identity (`lacks_only_identity`). Then the causes are useful.
        _ if access.refusal.is_some() && !access.lacks_only_identity => access.cause.into_iter().collect(),
        _ => causes::find_causes(context, &path.decisions, endpoint, &decision, reason),
    };
    HopResult { reason, causes, encryption, decision: Some(decision), access, mismatch }
}

fn leads_to_gateway(endpoint: &HopEndpoint<'_>) -> bool {
    endpoint.pod.is_some_and(|pod| matches!(*pod.enrolment, Enrolment::Gateway))
}

/// Returns whether the source or the endpoint has a proxy of the mesh.
fn involves_mesh(context: &CallContext<'_>, endpoint: &HopEndpoint<'_>) -> bool {
    [context.source, endpoint.pod].into_iter().flatten().any(|pod| is_in_mesh(pod))
}

fn build_outcome<'a, T: Trace>(
    context: &CallContext<'a>,
    mut path: SourcePath<'a, T>,
    target: VisibleTarget,
    result: HopResult<'a>,
    group: &[&HopEndpoint<'a>],
    checks: &[WireCheck<'a>],
) -> Outcome {
    let HopResult { reason, causes, encryption, decision, access, mismatch } = result;
    let cluster = path.decisions.cluster.as_ref();
    let (begins, security) = match encryption {
        HopEncryption::MeshTls => {
            let sni = cluster.map_or_else(|| "".into(), ChosenCluster::sni);
            (HopBytes::MeshTls { sni, http: path.decisions.took_http_chain }, Security::MutualTls)
        }
        HopEncryption::ForeignTls => (HopBytes::Tls, Security::Tls),
        HopEncryption::Hbone => (HopBytes::Hbone, Security::MutualTls),
        HopEncryption::AsSent if matches!(PayloadKind::of(&path.sends), PayloadKind::Tls { .. }) => {
            (HopBytes::AsSent, Security::AppTls)
        }
        HopEncryption::AsSent => (HopBytes::AsSent, Security::None),
    };
    let (to, via) = match target {
        VisibleTarget::OriginalDst(address) => (HopTarget::OriginalDst(address), Vec::new()),
        VisibleTarget::Endpoints => {
            let mut via: Vec<Endpoint> = group.iter().flat_map(|endpoint| &endpoint.via).copied().collect();
            // Two endpoints with the same IP share one tunnel address (port 15008), so remove the duplicates.
            via.sort_unstable();
            via.dedup();
            (HopTarget::OneOf(group.iter().map(|endpoint| endpoint.address).collect()), via)
        }
        VisibleTarget::Unknown => (HopTarget::Unknown, Vec::new()),
    };
    let hop = Hop { to, via, begins, cluster: cluster.map(ChosenCluster::envoy_cluster) };
    hop_steps::add_security_step(context.proxy, &mut path.trace, &hop, group[0]);
    let is_denied = reason == Reason::NetworkPolicyDenied;
    if reason != Reason::SelfCall {
        network_policy::describe(context, &mut path, checks, is_denied);
    }
    if !is_denied {
        hop_steps::add_arrival_step(context, &mut path, &hop, decision.as_ref(), &access, reason, group[0]);
    }
    hop_steps::add_access_step(Component::DestinationProxy, &mut path.trace, &access);
    match (mismatch, &decision) {
        (Some(mismatch), Some(decision)) => mismatch.add_step(decision.arrival.at, &mut path.trace),
        (None, Some(decision))
            if reason.class() != Class::Rejected && gateway::find_followed(context, group[0]).is_none() =>
        {
            mismatch::add_caveats(context, &mut path, group[0], decision);
        }
        _ => {}
    }
    if let Some(decision) = decision.filter(|_| reason.class() != Class::Rejected && reason != Reason::SelfCall) {
        path.caveats.extend(findings::find(context, &path.decisions, group[0], decision.arrival.captured));
    }
    caveats::add_caveats(context, &mut path, group.iter().filter_map(|endpoint| endpoint.pod));
    path.caveats.extend(group.iter().filter_map(|endpoint| endpoint.pod).flat_map(|pod| access.caveats(pod)));
    let extensions = caveats::find_extension_caveats(context, &path, group, decision.as_ref());
    path.caveats.extend(extensions);
    unsimulated::add_caveats(context, &mut path, group, reason);
    left_out::add_caveats(context, &mut path, group, decision.as_ref());
    let expected = ExpectedPath {
        captured: !matches!(path.decisions.capture, SourceCapture::None(_)),
        source_sniffs: path.decisions.inspects,
        source_gives_up: false,
        http_chain: path.decisions.took_http_chain,
        proxies: SmallVec::new(),
        proxy_answers: None,
        hop: Some(hop),
        arrival: decision.map(|decision| decision.arrival),
    };
    let security = if decision.is_some() { security } else { Security::Unknown };
    let SourcePath { sends, trace, caveats, decisions } = path;
    Outcome {
        reason,
        causes,
        security,
        sends,
        path: expected,
        routing: decisions.routing(),
        gateways: Vec::new(),
        steps: trace.into_steps(),
        caveats,
    }
}

impl HopResult<'_> {
    /// Creates the result of a connect that fails.
    fn unconnected(reason: Reason, causes: Causes, endpoint: &HopEndpoint<'_>) -> Self {
        Self {
            reason,
            causes,
            encryption: endpoint.encryption,
            decision: None,
            access: AccessCheck::default(),
            mismatch: None,
        }
    }
}

impl SourceEnd {
    pub(super) fn new(reason: Reason, cause: Option<Cause>, status: Option<u16>) -> Self {
        Self { reason, cause, status, gives_up: false }
    }

    pub(super) fn stalled(cause: Cause) -> Self {
        Self { cause: Some(cause), ..Self::closed(Reason::ServerFirstStall) }
    }

    /// Creates the end of a call that stalls at the source until the proxy closes it.
    pub(super) fn stalled_until_closed() -> Self {
        Self { gives_up: true, ..Self::stalled(Cause::SourceSniffs) }
    }

    /// Creates the end of a request whose Host does not exist in DNS.
    pub(super) fn unresolved_host() -> Self {
        Self { cause: Some(Cause::HostUnknown), ..Self::answered(Reason::NoHealthyUpstream, 503) }
    }

    /// Creates the end of a call whose route leads to a missing cluster. `status` is the proxy's answer if the call is
    /// an HTTP request.
    pub(super) fn backend_missing(status: Option<u16>) -> Self {
        Self { reason: Reason::NoHealthyUpstream, cause: Some(Cause::BackendMissing), status, gives_up: false }
    }

    pub(super) fn closed(reason: Reason) -> Self {
        Self { reason, cause: None, status: None, gives_up: false }
    }

    pub(super) fn invalid_request() -> Self {
        Self { cause: Some(Cause::InvalidRequest), ..Self::answered(Reason::NotHttpOnHttpPort, 400) }
    }

    pub(super) fn answered(reason: Reason, status: u16) -> Self {
        Self { reason, cause: None, status: Some(status), gives_up: false }
    }
}

impl<'a> HopEndpoint<'a> {
    fn new(
        address: Endpoint,
        pod: Option<&'a Arc<Pod>>,
        tls_choice: Option<ClientTlsChoice<'a>>,
        accepts_certificate: bool,
    ) -> Self {
        let encryption = tls_choice.map_or(HopEncryption::AsSent, |choice| choice.encryption);
        let via = if encryption == HopEncryption::Hbone { hbone_address(address) } else { SmallVec::new() };
        Self {
            address,
            via,
            pod,
            has_external_proxy: false,
            encryption,
            tls_choice,
            assumed_mode: None,
            accepts_certificate,
            unreachable: None,
        }
    }

    /// Creates an endpoint that ztunnel or a waypoint may choose for a Service.
    pub(super) fn of_service(context: &CallContext<'a>, endpoint: &ServiceEndpoint<'a>) -> Self {
        let pod = endpoint.pod.or_else(|| context.pod_at(endpoint.ip));
        Self::new(Endpoint { ip: endpoint.ip, port: endpoint.port }, pod, None, true)
    }

    /// Creates an endpoint whose address and pod are unknown, because it is behind a DNS name that a proxy resolves.
    /// The field `address` holds the address that the client called, as a placeholder.
    pub(super) fn unknown(context: &CallContext<'a>) -> Self {
        Self::new(context.to, None, None, true)
    }

    /// Creates an endpoint that the source's proxy may choose. If the endpoint has a DNS name, its IP address is
    /// unknown. The field `address` then holds the IP address that the client called, as a placeholder.
    pub(super) fn for_cluster_endpoint(
        context: &CallContext<'a>,
        scope: &ProxyScope<'a>,
        cluster: &OutboundCluster<'a>,
        endpoint: &ServiceEndpoint<'a>,
        choice: ClientTlsChoice<'a>,
    ) -> Self {
        let pod = endpoint.pod.or_else(|| context.pod_at(endpoint.ip));
        let accepts = pod.is_none_or(|pod| accepts_certificate(scope, cluster, choice, pod));
        let address =
            Endpoint { ip: if endpoint.is_dns_name() { context.to.ip } else { endpoint.ip }, port: endpoint.port };
        let has_external_proxy = pod.is_none() && endpoint.tls_mode_label == TlsModeLabel::Yes;
        Self { has_external_proxy, ..Self::new(address, pod, Some(choice), accepts) }
    }

    /// Returns the same endpoint, reached through an HBONE tunnel to its pod.
    pub(super) fn over_hbone(self) -> Self {
        Self { encryption: HopEncryption::Hbone, via: hbone_address(self.address), ..self }
    }

    /// Returns the endpoint with both addresses that the source's kernel may show: the endpoint's own address, and the
    /// address of its tunnel. Use this if it is unknown whether the proxy opens a tunnel.
    pub(super) fn with_tunnel(self) -> Self {
        let via = [self.address].into_iter().chain(hbone_address(self.address)).collect();
        Self { via, ..self }
    }
}

fn hbone_address(address: Endpoint) -> SmallVec<Endpoint, 1> {
    [Endpoint { port: HBONE_PORT, ..address }].into()
}

fn accepts_certificate(
    scope: &ProxyScope<'_>,
    cluster: &OutboundCluster<'_>,
    choice: ClientTlsChoice<'_>,
    pod: &Pod,
) -> bool {
    choice.encryption != HopEncryption::MeshTls
        || cluster.accepts_identity(scope, &pod.key.namespace, &pod.template.service_account)
}
