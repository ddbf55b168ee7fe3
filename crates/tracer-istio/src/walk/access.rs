//! Step D2 of `docs/classification.md`, for policies: whether RequestAuthentication and AuthorizationPolicy let a call
//! pass the destination's proxy.

mod login;

pub(super) use login::ProxyGuards;

use super::caveats::releases::find_policy_caveats;
use super::context::{ArrivalDecision, CallContext, ChosenCluster, HopEndpoint, SourceDecisions, SourcePath, Trace};
use super::first_bytes::sni_of;
use super::outcome::{ArrivalEnd, CallSource, Caveat, ClientBytes, Component, DestinationArrival, MaybeKnown};
use super::{findings, ztunnel_denial};
use crate::mesh::authorization::{
    self, AccessDecision, AccessDoubt, AccessRequest, ClientIdentity, Denial, HttpAccess,
};
use crate::mesh::facts::{AuthorizationPolicy, Enrolment, MeshConfig, MtlsMode, ObjectKey, Pod, ServerTlsMode};
use crate::mesh::gateway::find_gateway_policies;
use crate::mesh::gateway::server::{find_servers, find_service_targets};
use crate::mesh::index::AddressOwner;
use crate::mesh::protocol::ListenerProtocol;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::request_authentication::{self, TokenCheck};
use crate::mesh::xds::client_tls::HopEncryption;
use crate::net::{Endpoint, HBONE_PORT, Name, OUTSIDE_CLIENT};
use crate::verdict::Cause;
use ipnet::IpNet;
use std::fmt;
use std::net::IpAddr;

/// The decision of the destination's policies.
#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct AccessCheck<'a> {
    pub(super) refusal: Option<Refusal<'a>>,
    /// Whether ztunnel denies the call only because the connection carries no client identity. In a tunnel, which
    /// carries the identity, ztunnel would allow the same call.
    pub(super) lacks_only_identity: bool,
    /// Why a policy of ztunnel cannot match the call.
    pub(super) cause: Option<Cause>,
    pub(super) allowed_by: Option<(&'a ObjectKey, usize)>,
    pub(super) doubts: Vec<(&'a ObjectKey, AccessDoubt)>,
    /// A RequestAuthentication that may or may not accept the token.
    pub(super) unknown_token: Option<&'a ObjectKey>,
    /// The caveats about policies that the release of istiod cannot read.
    pub(super) too_new: Vec<Caveat>,
}

/// The policy that refuses a call.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Refusal<'a> {
    Token(&'a ObjectKey),
    Denied(Denial<'a>),
}

/// Evaluates the policies for a call, after a filter chain of the pod's proxy has matched. The order is the same as in
/// Envoy: first CUSTOM policies, then RequestAuthentication, then DENY and ALLOW policies.
pub(super) fn check<'a, T: Trace>(
    context: &CallContext<'a>,
    path: &SourcePath<'a, T>,
    endpoint: &HopEndpoint<'a>,
    pod: &'a Pod,
    arrival: &ArrivalDecision<'a>,
) -> AccessCheck<'a> {
    let has_sidecar = matches!(*pod.enrolment, Enrolment::Sidecar(_));
    if !arrival.arrival.captured {
        return AccessCheck::default();
    }
    let scope = ProxyScope::new(context.index, pod, context.as_of);
    let mesh = scope.mesh;
    let policies: Vec<_> = authorization::find_policies(context.index, mesh, &pod.key.namespace, &pod.labels).collect();
    // ztunnel's policies can be evaluated only if the application's port is known. That port is unknown for a
    // connection to `HBONE_PORT`, such as an observed tunnel from a gateway, because the calls inside the tunnel can go
    // to any port.
    if arrival.arrival.by_ztunnel && endpoint.address.port != HBONE_PORT {
        let too_new = find_policy_caveats(&scope, &policies);
        return AccessCheck { too_new, ..check_at_ztunnel(context, &path.decisions, endpoint, mesh, &policies) };
    }
    let is_http = reads_http(path, endpoint.encryption, arrival);
    let authentications =
        || request_authentication::find_policies(context.index, mesh, &pod.key.namespace, &pod.labels);
    let first_with_rules = || authentications().find(|policy| !policy.rules.is_empty()).map(|policy| &policy.key);
    // From here on, evaluate the policies only if the pod has a sidecar and the request is known. Otherwise, add a
    // caveat for each policy. An observed flow gets these caveats, because its HTTP request is unknown.
    let needs_unknown_peer = || policies.iter().any(|policy| policy.depends_on_peer()) && hides_peer(context, endpoint);
    if !context.is_predicted() || !has_sidecar || needs_unknown_peer() {
        let doubts = policies.iter().map(|policy| (&policy.key, AccessDoubt::NotEvaluated)).collect();
        let unknown_token = if has_sidecar && is_http { first_with_rules() } else { None };
        return AccessCheck { doubts, unknown_token, ..AccessCheck::default() };
    }
    let forwarded = path.decisions.forwarded.as_deref();
    let readable = forwarded.filter(|request| {
        !policies.iter().any(|policy| request.hides_header_from(policy))
            && !authentications().flat_map(|policy| &policy.rules).any(|rule| request.hides_token_from(rule))
    });
    let head = if path.decisions.rewrites() {
        readable.map(|request| &*request.head)
    } else {
        context.call.request.as_deref()
    };
    let kept_method = context.call.request.as_deref().map(|head| &*head.method);
    // A rewrite keeps the query, so the tokens are those of the client's request.
    let token = match head.and(context.call.request.as_deref()) {
        _ if !is_http => TokenCheck::None,
        Some(head) => request_authentication::check_tokens(authentications(), head),
        // A route that rewrites the request may add, replace or remove a token.
        None => first_with_rules().map_or(TokenCheck::None, TokenCheck::Unknown),
    };
    let host = match &path.sends {
        ClientBytes::Http { host: MaybeKnown::Known(Some(host)), .. } if !path.decisions.rewrites() => Some(&**host),
        _ => forwarded.and_then(|request| request.host.as_deref()),
    };
    let request = AccessRequest {
        peer: find_peer(context, endpoint.encryption),
        source: find_source_ip(context, endpoint.address.ip),
        source_ranges: find_source_ranges(context),
        at_waypoint: false,
        destination: Endpoint { ip: endpoint.address.ip.to_canonical(), port: endpoint.address.port },
        sni: find_server_name(path, endpoint.encryption, arrival),
        http: is_http.then(|| HttpAccess { authority: host, head, kept_method, token, release: scope.release() }),
    };
    let authentications: Vec<_> = authentications().collect();
    let guards =
        ProxyGuards { scope: &scope, policies: &policies, authentications: &authentications, caveats: &path.caveats };
    decide(context, &guards, &request, token, !is_http && path.sends == ClientBytes::Nothing)
}

/// Returns whether the mesh certificate is that of an unknown client: outside the cluster, or before an east-west gateway.
pub(super) fn hides_peer(context: &CallContext<'_>, endpoint: &HopEndpoint<'_>) -> bool {
    let passes_tls = |pod: &Pod| {
        let scope = ProxyScope::new(context.index, pod, context.as_of);
        let servers = find_servers(&scope, &find_service_targets(context.index, pod));
        servers.iter().any(|server| server.tls_mode() == Some(ServerTlsMode::AutoPassthrough))
    };
    endpoint.encryption == HopEncryption::MeshTls
        && endpoint.tls_choice.is_none()
        && context.source.is_none_or(|pod| pod.is_gateway() && passes_tls(pod))
}

/// A call as a gateway sees it.
pub(super) struct GatewayCall<'c> {
    /// `MeshTls` if the gateway takes the client's identity from its mesh certificate.
    pub(super) encryption: HopEncryption,
    /// Whether the client may have a certificate from outside the mesh, whose identity is unknown.
    pub(super) has_other_identity: bool,
    pub(super) destination: Endpoint,
    pub(super) sni: Name,
    pub(super) sends: &'c ClientBytes,
    pub(super) is_http: bool,
}

/// Evaluates the policies of the gateway in `scope`, for a call of the client in `context`.
pub(super) fn check_at_gateway<'a>(
    context: &CallContext<'a>,
    scope: &ProxyScope<'a>,
    call: &GatewayCall<'_>,
) -> AccessCheck<'a> {
    let (policies, authentications) = find_gateway_policies(scope);
    let first_with_rules = authentications.iter().find(|policy| !policy.rules.is_empty()).map(|policy| &policy.key);
    if call.has_other_identity && policies.iter().any(|policy| policy.depends_on_peer()) {
        let doubts = policies.iter().map(|policy| (&policy.key, AccessDoubt::NotEvaluated)).collect();
        return AccessCheck { doubts, ..AccessCheck::default() };
    }
    let head = context.call.request.as_deref();
    let token = match head {
        _ if !call.is_http => TokenCheck::None,
        Some(head) => request_authentication::check_tokens(authentications.iter().copied(), head),
        None => first_with_rules.map_or(TokenCheck::None, TokenCheck::Unknown),
    };
    let request = AccessRequest {
        peer: find_peer(context, call.encryption),
        source: find_source_ip(context, call.destination.ip),
        source_ranges: find_source_ranges(context),
        at_waypoint: false,
        destination: call.destination,
        sni: call.sni.clone(),
        http: call.is_http.then(|| HttpAccess {
            authority: call.sends.host(),
            head,
            kept_method: None,
            token,
            release: scope.release(),
        }),
    };
    let guards = ProxyGuards { scope, policies: &policies, authentications: &authentications, caveats: &[] };
    decide(context, &guards, &request, token, *call.sends == ClientBytes::Nothing)
}

/// Applies the policies of an Envoy. A refusal stands only if no login service can prevent it.
pub(super) fn decide<'a>(
    context: &CallContext<'_>,
    guards: &ProxyGuards<'_, 'a>,
    request: &AccessRequest<'_>,
    mut token: TokenCheck<'a>,
    is_silent: bool,
) -> AccessCheck<'a> {
    let ProxyGuards { scope, policies, authentications, .. } = *guards;
    let allows_several = scope.control_plane().allows_several_providers;
    let custom = authorization::check_custom(context.index, scope.mesh, policies, request, allows_several);
    let mut decision = authorization::check_access(scope.mesh, policies, request);
    let is_refused = decision.denied_by.is_some() || matches!(token, TokenCheck::Refused(_));
    if let Some(http) = request.http.as_ref().filter(|_| is_refused) {
        let headers = guards.find_login_headers(context, &custom, request.destination.port);
        if !headers.is_empty() {
            token =
                request_authentication::find_reader_of(authentications, &headers).map_or(token, TokenCheck::Unknown);
            let request = AccessRequest { http: Some(HttpAccess { token, ..http.clone() }), ..request.clone() };
            decision = authorization::check_after_login(scope.mesh, policies, &request, &headers);
        }
    }
    AccessCheck { too_new: find_policy_caveats(scope, policies), ..combine(custom, token, decision, is_silent) }
}

/// Evaluates the policies of a pod in ambient mode. ztunnel decides before it reads any bytes from the client. So the
/// policies also apply to a client that sends nothing, and the decision never depends on the HTTP request. This
/// function therefore also works for an observed flow, whose request is unknown.
fn check_at_ztunnel<'a>(
    context: &CallContext<'a>,
    decisions: &SourceDecisions<'a>,
    endpoint: &HopEndpoint<'a>,
    mesh: &'a MeshConfig,
    policies: &[&'a AuthorizationPolicy],
) -> AccessCheck<'a> {
    if policies.is_empty() {
        return AccessCheck::default();
    }
    let see = |peer| AccessRequest {
        peer,
        source: find_source_ip(context, endpoint.address.ip),
        source_ranges: find_source_ranges(context),
        at_waypoint: false,
        destination: Endpoint { ip: endpoint.address.ip.to_canonical(), port: endpoint.address.port },
        sni: Name::default(),
        http: None,
    };
    let decide = |peer| authorization::ztunnel::check_connection(mesh, policies, &see(peer));
    let identity = find_peer(context, HopEncryption::Hbone);
    // ztunnel takes the client's identity only from a tunnel. It does not terminate the mutual TLS of a sidecar.
    let is_tunnelled = endpoint.encryption == HopEncryption::Hbone;
    let decision = decide(identity.filter(|_| is_tunnelled));
    let lacks_only_identity = decision.denied_by.is_some() && !is_tunnelled && decide(identity).denied_by.is_none();
    let cause = decision.denied_by.and_then(|denial| {
        let (client, bypass) = (context.source.map(AsRef::as_ref), findings::find_bypass(context, decisions, endpoint));
        ztunnel_denial::find_cause(mesh, policies, (&see(identity), denial), client, bypass.as_ref())
    });
    AccessCheck { lacks_only_identity, cause, ..combine(AccessDecision::default(), TokenCheck::None, decision, false) }
}

/// Combines the decisions in the order of Envoy's filters. The first refusal decides.
fn combine<'a>(
    custom: AccessDecision<'a>,
    token: TokenCheck<'a>,
    decision: AccessDecision<'a>,
    is_silent: bool,
) -> AccessCheck<'a> {
    let refused_token = match token {
        TokenCheck::Refused(policy) => Some(Refusal::Token(policy)),
        TokenCheck::None | TokenCheck::Valid(_) | TokenCheck::Unknown(_) => None,
    };
    let refusal = custom.denied_by.map(Refusal::Denied).or(refused_token).or(decision.denied_by.map(Refusal::Denied));
    let mut doubts = custom.doubts;
    doubts.extend(decision.doubts);
    match refusal {
        // On a TCP filter chain, the proxy enforces a denial only when the client's first byte arrives. With
        // `is_silent`, the client waits for the server to send first, and the server's bytes still get through. So the
        // denial is only a caveat.
        Some(Refusal::Denied(denial)) if is_silent => {
            doubts.push((denial.policy, AccessDoubt::WaitsForClient));
            AccessCheck { doubts, ..AccessCheck::default() }
        }
        Some(_) => AccessCheck { refusal, ..AccessCheck::default() },
        None => AccessCheck {
            refusal,
            lacks_only_identity: false,
            cause: None,
            too_new: Vec::new(),
            allowed_by: decision.allowed_by,
            doubts,
            unknown_token: match token {
                TokenCheck::Unknown(policy) => Some(policy),
                _ => None,
            },
        },
    }
}

/// Returns whether the destination's filter chain reads HTTP. If the proxy has to detect the protocol inside mesh mTLS,
/// the ALPN decides. The source's sidecar announces HTTP in the ALPN only if it handled the connection in its own HTTP
/// filter chain.
pub(super) fn reads_http<T>(
    path: &SourcePath<'_, T>,
    encryption: HopEncryption,
    arrival: &ArrivalDecision<'_>,
) -> bool {
    let sends_http = matches!(path.sends, ClientBytes::Http { .. });
    match arrival.port.map_or(ListenerProtocol::Auto, |port| port.protocol) {
        ListenerProtocol::Http => true,
        ListenerProtocol::Tcp => false,
        ListenerProtocol::Auto if encryption == HopEncryption::MeshTls => {
            sends_http && (path.decisions.took_http_chain || !path.decisions.capture.is_envoy())
        }
        // With `ForeignTls`, the request is inside TLS that the destination's proxy does not terminate.
        ListenerProtocol::Auto => sends_http && encryption != HopEncryption::ForeignTls,
    }
}

/// Returns the identity in the client's mesh certificate, or `None` if the client sends no such certificate.
pub(super) fn find_peer<'a>(context: &CallContext<'a>, encryption: HopEncryption) -> Option<ClientIdentity<'a>> {
    let source = context.source?;
    let has_certificate = matches!(encryption, HopEncryption::MeshTls | HopEncryption::Hbone);
    has_certificate.then(|| ClientIdentity {
        trust_domain: &ProxyScope::new(context.index, source, context.as_of).mesh.trust_domain,
        namespace: &source.key.namespace,
        account: &source.template.service_account,
    })
}

/// Returns the client's address. If a pod has an IPv4 and an IPv6 address, the destination's address family decides.
pub(super) fn find_source_ip(context: &CallContext<'_>, destination: IpAddr) -> Option<IpAddr> {
    match (&context.call.from, context.source) {
        // For a call to a node port, kube-proxy usually replaces the client's address with an address of the node.
        _ if matches!(context.destination, AddressOwner::Node(_)) || context.is_through_load_balancer => None,
        (CallSource::Ip(ip), _) => Some(ip.to_canonical()).filter(|ip| *ip != OUTSIDE_CLIENT),
        (CallSource::Pod(_), pod) => {
            let is_ipv4 = destination.to_canonical().is_ipv4();
            pod?.ips.iter().map(IpAddr::to_canonical).find(|ip| ip.is_ipv4() == is_ipv4)
        }
    }
}

/// Returns the ranges that hold the address of a pod's call after kube-proxy has perhaps replaced it with one of a node.
///
/// Some network plugins give a node's tunnel an address of the pods' pool that no object shows, so the pod's own range
/// is wide.
fn find_source_ranges(context: &CallContext<'_>) -> Vec<IpNet> {
    let is_replaced = matches!(context.destination, AddressOwner::Node(_)) || context.is_through_load_balancer;
    let Some(pod) = context.source.filter(|_| is_replaced && !context.passes_load_balancer()) else {
        return Vec::new();
    };
    if context.index.node_address(&pod.node).is_none() {
        return Vec::new();
    }
    let own = pod.ips.iter().filter_map(|ip| IpNet::new(*ip, if ip.is_ipv4() { 8 } else { 32 }).ok());
    own.chain(context.index.node_ranges()).collect()
}

/// Returns the server name that the destination's proxy sees, or an empty name if there is none. On a port with the
/// mTLS mode DISABLE, the proxy does not read the server name (`populateListenerFilters`).
fn find_server_name<T>(path: &SourcePath<'_, T>, encryption: HopEncryption, arrival: &ArrivalDecision<'_>) -> Name {
    let name = match encryption {
        HopEncryption::MeshTls => path.decisions.cluster.as_ref().map(ChosenCluster::sni),
        HopEncryption::AsSent if arrival.mode.is_none_or(|mode| mode.mode != MtlsMode::Disable) => sni_of(&path.sends),
        _ => None,
    };
    name.unwrap_or_default()
}

impl AccessCheck<'_> {
    /// Returns how the call ends, if a policy refuses it. `by_ztunnel` is set if ztunnel enforces the policies.
    pub(super) fn refused_arrival(&self, by_ztunnel: bool) -> Option<DestinationArrival> {
        Some(match self.refusal? {
            Refusal::Token(_) => DestinationArrival::at_proxy(ArrivalEnd::TokenRefused),
            Refusal::Denied(_) if by_ztunnel => DestinationArrival::at_ztunnel(ArrivalEnd::PolicyDenied),
            Refusal::Denied(_) => DestinationArrival::at_proxy(ArrivalEnd::AccessDenied),
        })
    }

    /// Returns a caveat for each policy with an unknown decision.
    pub(super) fn caveats(&self, pod: &Pod) -> impl Iterator<Item = Caveat> {
        let doubts = self.doubts.iter().map(|(policy, doubt)| Caveat::AuthorizationPolicy {
            policy: (*policy).clone(),
            pod: pod.key.name.clone(),
            doubt: doubt.clone(),
        });
        let token =
            self.unknown_token.map(|policy| Caveat::UnknownToken { policy: policy.clone(), pod: pod.key.name.clone() });
        doubts.chain(token).chain(self.too_new.iter().cloned())
    }

    /// Adds a step with the policy that decides, if there is one. `at` is the proxy that enforces the policy.
    pub(super) fn add_step<T: Trace>(&self, at: Component, trace: &mut T) {
        if let Some(refusal) = &self.refusal {
            let what = match refusal {
                Refusal::Token(_) => "the request has no valid token: 401",
                Refusal::Denied(_) => "its policies deny the call",
            };
            trace.add_step(at, || what.to_owned(), || refusal);
        } else if let Some((policy, rule)) = self.allowed_by {
            trace.add_step(
                at,
                || "its policies allow the call".to_owned(),
                || format!("AuthorizationPolicy {policy}, rule {}", rule + 1),
            );
        }
    }
}

impl fmt::Display for Refusal<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::Token(policy) => write!(f, "RequestAuthentication {policy}"),
            Refusal::Denied(Denial { policy, rule: Some(rule) }) => {
                write!(f, "AuthorizationPolicy {policy}, rule {}", rule + 1)
            }
            Refusal::Denied(Denial { policy, rule: None }) => {
                write!(f, "AuthorizationPolicy {policy}: no rule allows it")
            }
        }
    }
}
