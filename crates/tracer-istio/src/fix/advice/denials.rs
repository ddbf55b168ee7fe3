//! Advice for a call that an AuthorizationPolicy denies. No advice replaces a rule's conditions with a rule for the
//! client, unless it states what that removes.

use super::CaseTexts;
use super::plaintext::describe_way_to_mtls;
use crate::fix::context::FixContext;
use crate::fix::guards::{Guard, PolicyRule};
use crate::fix::phrases::name_some;
use crate::fix::routes::service_at_called_address;
use crate::mesh::authorization::{
    AccessRequest, ClientIdentity, Denial, HttpAccess, check_access, check_custom, ztunnel,
};
use crate::mesh::facts::{Attribute, AttributeMatch, JwtRule, Pod};
use crate::mesh::protocol::ListenerProtocol;
use crate::mesh::request_authentication::{TokenCheck, check_tokens};
use crate::mesh::waypoint::find_pod_waypoint;
use crate::mesh::xds::inbound::find_inbound_port;
use crate::net::Endpoint;
use crate::verdict::{Reason, Security};
use crate::walk::outcome::{ClientBytes, HopBytes, MaybeKnown};

/// A denied call at the proxy that denies it.
struct DeniedCall<'a> {
    guard: Guard<'a>,
    /// The pod that connects to the proxy. Behind a waypoint, this is the waypoint.
    client: Option<&'a Pod>,
    has_identity: bool,
    destination: Endpoint,
    /// The request with the token that it has. `None` if the proxy handles the connection as TCP.
    http: Option<HttpAccess<'a>>,
    by_ztunnel: bool,
    /// Whether the head in `http` is that of the real request. mesh-tracer does not read it from an observed flow.
    knows_request: bool,
}

/// Names the policy that denies a call, and what the call lacks: an identity, a token, or a port that is read as HTTP.
pub(super) fn describe_denial(context: &FixContext<'_>, knows_request: bool) -> Option<CaseTexts> {
    let call = DeniedCall::new(context, knows_request)?;
    let way = describe_way_to_mtls(context).filter(|_| !call.has_identity);
    let denial = call.decide(call.has_identity);
    let (explanation, remedy) = match (denial, &way) {
        (Some(Denial { policy, .. }), Some(way)) if !call.by_ztunnel && call.decide(true).is_none() => (
            format!(
                "AuthorizationPolicy {policy} would allow this client, but the call has no identity, because it does \
                 not use mutual TLS."
            ),
            format!("{way}, so that the call can use mutual TLS. The policy needs no change."),
        ),
        _ => call
            .describe_missing_provider()
            .or_else(|| call.describe_token(denial, way.as_deref()))
            .or_else(|| call.describe_opaque_port(denial?))
            .or_else(|| call.describe_rules(denial?, way.as_deref()))?,
    };
    let goal = (!call.by_ztunnel).then_some("Use mutual TLS, which carries the client's identity");
    Some(CaseTexts { explanation: Some(explanation), remedy: Some(remedy), goal, ..CaseTexts::default() })
}

/// Names the policy that denies every request of a call. It says nothing of what would let the call pass, because the
/// request is unknown.
pub(in crate::fix) fn explain_denial(context: &FixContext<'_>) -> String {
    let texts = DeniedCall::new(context, false).and_then(|call| {
        call.describe_missing_provider().or_else(|| call.describe_rules(call.decide(call.has_identity)?, None))
    });
    texts.map_or_else(|| "An AuthorizationPolicy denies this client.".to_owned(), |(explanation, _)| explanation)
}

impl<'a> DeniedCall<'a> {
    fn new(context: &FixContext<'a>, knows_request: bool) -> Option<Self> {
        let FixContext { index, call, outcome, as_of, .. } = *context;
        let (path, hop) = (&outcome.path, outcome.path.hop.as_ref()?);
        let mut client = context.source.map(AsRef::as_ref);
        let has_identity =
            path.enters_waypoint() || outcome.security == Security::MutualTls || hop.begins == HopBytes::Hbone;
        // The simulation of an unknown request may pass the waypoint that has denied the real one.
        let at_waypoint = path.ends_at_waypoint()
            || path.enters_waypoint() && outcome.reason != Reason::AmbientPolicyDenied && !path.reaches_envoy();
        let (guard, destination, is_http) = if at_waypoint {
            let scope = context.client_scope()?;
            let guard = match service_at_called_address(context) {
                Some(service) => Guard::of_service(service, scope),
                None => Guard::of_waypoint(&find_pod_waypoint(index, context.called_pod?)?, None, scope),
            };
            (guard?, call.to, path.http_chain)
        } else {
            let (pod, port) = context.destination.filter(|_| path.reaches_envoy() || path.reaches_ztunnel())?;
            if path.enters_waypoint() {
                client = Some(index.pod_at(hop.via.first()?.ip, as_of)?);
            }
            let guard = Guard::of_pod(index, pod, as_of);
            let is_http = match find_inbound_port(&guard.scope, port).map(|port| port.protocol) {
                Some(ListenerProtocol::Http) => true,
                Some(ListenerProtocol::Tcp) => false,
                Some(ListenerProtocol::Auto) | None => !matches!(hop.begins, HopBytes::MeshTls { http: false, .. }),
            };
            (guard, Endpoint::new(*pod.ips.first()?, port), is_http && path.reaches_envoy())
        };
        let forwarded = outcome.routing.forwarded.as_deref();
        let head = forwarded.map(|request| &request.head).or(call.request.as_ref());
        let http = match &outcome.sends {
            ClientBytes::Http { host, .. } if is_http && (head.is_some() || call.is_predicted()) => Some(HttpAccess {
                authority: match (forwarded, host) {
                    (Some(request), _) => request.host.as_deref(),
                    (None, MaybeKnown::Known(host)) => host.as_deref(),
                    (None, MaybeKnown::Unknown) => None,
                },
                head: head.map(AsRef::as_ref),
                kept_method: None,
                token: match head {
                    Some(head) => check_tokens(guard.authentications.iter().copied(), head),
                    None => guard.any_token(),
                },
                release: guard.scope.release(),
            }),
            _ => None,
        };
        let by_ztunnel = !at_waypoint && path.reaches_ztunnel();
        Some(Self { guard, client, has_identity, destination, http, by_ztunnel, knows_request })
    }

    fn see(&self, has_identity: bool, http: Option<HttpAccess<'a>>) -> AccessRequest<'a> {
        self.guard.see_call(self.client, has_identity, self.destination, http)
    }

    fn decide(&self, has_identity: bool) -> Option<Denial<'a>> {
        let check = if self.by_ztunnel { ztunnel::check_connection } else { check_access };
        check(self.guard.scope.mesh, &self.guard.policies, &self.see(has_identity, self.http.clone())).denied_by
    }

    /// Returns those of the rules that cause the denial, and that depend only on what `request` leaves unknown.
    fn keep_open_rules(
        &self,
        rules: &mut Vec<PolicyRule<'a>>,
        denial: Option<Denial<'_>>,
        request: &AccessRequest<'_>,
    ) {
        rules.retain(|rule| {
            let is_cause = denial.is_none_or(|Denial { policy, rule: position }| {
                position.map_or(rule.is_allow(), |position| rule.is(policy, position))
            });
            is_cause && self.guard.matches(*rule, request).is_none()
        });
    }

    fn describe_missing_provider(&self) -> Option<(String, String)> {
        let (scope, request) = (&self.guard.scope, self.see(self.has_identity, self.http.clone()));
        let allows_several = scope.control_plane().allows_several_providers;
        let decision = check_custom(scope.index, scope.mesh, &self.guard.policies, &request, allows_several);
        let policy = decision.denied_by.filter(|_| !self.by_ztunnel)?.policy;
        Some((
            format!(
                "AuthorizationPolicy {policy} leaves the decision to a provider that the proxy cannot use, so it denies the call."
            ),
            "Define that provider in `extensionProviders` of the mesh configuration, with a Service that exists, and \
             use only one provider for this workload. Without the policy, no external service checks these calls."
                .to_owned(),
        ))
    }

    /// Describes a denial that the right token would prevent. `way` gives the call the identity that it lacks.
    fn describe_token(&self, denial: Option<Denial<'_>>, way: Option<&str>) -> Option<(String, String)> {
        let (http, port) = (self.http.as_ref()?, self.destination.port);
        let head = http.head.filter(|_| self.knows_request);
        let with_token = HttpAccess { head, token: self.guard.any_token(), ..http.clone() };
        let find_rules = |has_identity| {
            let mut rules = self.guard.find_rules(port, Attribute::is_of_token);
            self.keep_open_rules(&mut rules, denial, &self.see(has_identity, Some(with_token.clone())));
            Some(rules).filter(|rules| !rules.is_empty())
        };
        let (rules, way) = find_rules(self.has_identity)
            .map(|rules| (rules, None))
            .or_else(|| Some((find_rules(true)?, Some(way?))))?;
        let names = name_some(&rules.iter().map(ToString::to_string).collect::<Vec<_>>());
        let conditions = rules[0].conditions(port).filter(|own| own.attribute.is_of_token()).map(describe_condition);
        let conditions = name_some(&conditions.collect::<Vec<_>>());
        let explanation = match http.token {
            _ if !self.knows_request => format!(
                "The request may have lacked the right token, which mesh-tracer cannot see: the token decides in {names} ({conditions})."
            ),
            TokenCheck::Valid(_) => {
                format!("The request's token is valid, but its claims do not pass {names} ({conditions}).")
            }
            _ => format!("A token is missing: the request has none, and needs one to pass {names} ({conditions})."),
        };
        let issuers = self.guard.authentications.iter().flat_map(|policy| {
            policy.rules.iter().map(|rule| format!("{} (RequestAuthentication {})", describe_issuer(rule), policy.key))
        });
        let mut issuers: Vec<String> = issuers.collect();
        let send = match issuers.len() {
            0 => "No RequestAuthentication applies here, so the proxy accepts no token. Add one for the issuer, and send a token from that issuer".to_owned(),
            1 => format!("Send a token that meets this condition, from {}", issuers.remove(0)),
            _ => format!("Send a token that meets this condition, from one of {}", name_some(&issuers)),
        };
        let identity = way.map_or_default(|way| format!(" The rule also needs the client's identity. {way}."));
        Some((
            explanation,
            format!("{send}.{identity} Keep the policy as it is, or the client will need no such token."),
        ))
    }

    /// Describes a denial by rules whose HTTP conditions the proxy cannot check.
    fn describe_opaque_port(&self, denial: Denial<'_>) -> Option<(String, String)> {
        let port = self.destination.port;
        let mut rules = if self.http.is_none() { self.guard.find_http_rules(port) } else { Vec::new() };
        self.keep_open_rules(&mut rules, Some(denial), &self.see(self.has_identity, Some(self.guard.any_request())));
        let needs_token = rules.first()?.conditions(port).any(|own| own.attribute.is_of_token());
        let what = if needs_token { "the token" } else { "the requests" };
        let names = name_some(&rules.iter().map(ToString::to_string).collect::<Vec<_>>());
        let (cause, change) = if self.by_ztunnel {
            (
                "ztunnel reads no HTTP".to_owned(),
                "Give the destination a waypoint, and attach the policies to it with `targetRefs`".to_owned(),
            )
        } else {
            (
                format!("The proxy handles this call to port {port} as TCP"),
                format!(
                    "If port {port} serves HTTP, declare it as HTTP in all its Services, and send HTTP without the application's own TLS"
                ),
            )
        };
        Some((
            format!("{cause}, so it cannot check {what} for {names}, and denies the call."),
            format!("{change}. Without the HTTP conditions, a rule would let the client pass with no check of {what}."),
        ))
    }

    fn describe_rules(&self, Denial { policy, rule }: Denial<'_>, way: Option<&str>) -> Option<(String, String)> {
        let (name, port) = (format!("AuthorizationPolicy {policy}"), self.destination.port);
        let mut token_rules = self.guard.find_rules(port, Attribute::is_of_token).into_iter();
        let with_token = token_rules.find(|rule| rule.is_allow());
        // ztunnel gives one reason for a PeerAuthentication and an AuthorizationPolicy, so the general texts fit best.
        if self.by_ztunnel && with_token.is_none() {
            return None;
        }
        if let Some(rule) = rule {
            let remedy = "If the call is intended, narrow that rule by this call only.".to_owned();
            return Some((format!("Rule {} of {name} denies the call.", rule + 1), remedy));
        }
        let denial = format!("No rule of {name} allows the call");
        let explanation = match self.see(self.has_identity, None).peer {
            Some(ClientIdentity { trust_domain, namespace, account }) => {
                format!("{denial}, which has the principal {trust_domain}/ns/{namespace}/sa/{account}.")
            }
            None => format!("{denial}. The call has no identity, because it does not use mutual TLS."),
        };
        let by_address = format!("allow its address (`ipBlocks`) for port {port} in {name}");
        let remedy = match (with_token, way) {
            (Some(rule), _) => format!(
                "If the call is intended, compare its client, port {port} and its request with {rule}, and extend that \
                 rule. It requires a token, and a rule without this condition would let the client in without one."
            ),
            _ if self.has_identity => format!(
                "If the call is intended, compare its client, port {port} and its request with the rules of {name}, and add a rule for it."
            ),
            (None, Some(way)) => format!("{way}, and add a rule for the identity that it then has; or {by_address}."),
            (None, None) => format!("The client cannot join the mesh, so {by_address}."),
        };
        Some((explanation, remedy))
    }
}

/// Returns a condition on a token, such as `` `request.auth.claims[group]` is admin``.
fn describe_condition(AttributeMatch { attribute, values, not_values }: &AttributeMatch) -> String {
    let key = match attribute {
        Attribute::RequestAudiences => "request.auth.audiences".to_owned(),
        Attribute::RequestPresenter => "request.auth.presenter".to_owned(),
        Attribute::RequestClaim(name) => format!("request.auth.claims[{name}]"),
        _ => "requestPrincipals".to_owned(),
    };
    let (relation, values) = if values.is_empty() { ("not in", not_values) } else { ("in", values) };
    format!("`{key}` {relation} [{}]", name_some(&values.iter().map(ToString::to_string).collect::<Vec<_>>()))
}

/// Returns the issuer of a rule, and the place where the proxy looks for its tokens.
fn describe_issuer(rule: &JwtRule) -> String {
    let issuer = if rule.issuer.is_empty() { "any issuer".to_owned() } else { format!("issuer {}", rule.issuer) };
    let header = rule.from_headers.first().map(|(name, prefix)| format!("the header `{name}: {prefix}TOKEN`"));
    let parameter = || rule.from_params.first().map(|name| format!("the query parameter `{name}`"));
    let cookie = || rule.from_cookies.first().map(|name| format!("the cookie `{name}`"));
    let place = header.or_else(parameter).or_else(cookie);
    format!("{issuer} in {}", place.as_deref().unwrap_or("the header `Authorization: Bearer TOKEN`"))
}
