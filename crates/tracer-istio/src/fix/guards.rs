//! The policies that guard a pod or a waypoint, and what their rules depend on.

use crate::mesh::authorization::{self, AccessRequest, ClientIdentity, HttpAccess};
use crate::mesh::facts::{
    Attribute, AttributeMatch, AuthorizationAction, AuthorizationPolicy, AuthorizationRule, Enrolment, HttpRoute,
    ObjectKey, Pod, RequestAuthentication,
};
use crate::mesh::gateway_api::HostRoutes;
use crate::mesh::index::Index;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::RegistryService;
use crate::mesh::request::MaybeMatch;
use crate::mesh::request_authentication::{self, TokenCheck};
use crate::mesh::waypoint::{Waypoint, WaypointState, find_attached, find_service_waypoint};
use crate::net::{Endpoint, Ktime, Name};
use std::fmt;
use std::net::IpAddr;

/// The policies that one proxy enforces.
pub(super) struct Guard<'a> {
    pub(super) scope: ProxyScope<'a>,
    pub(super) policies: Vec<&'a AuthorizationPolicy>,
    /// The RequestAuthentications that have rules.
    pub(super) authentications: Vec<&'a RequestAuthentication>,
    at_waypoint: bool,
}

/// A rule of an AuthorizationPolicy.
#[derive(Clone, Copy)]
pub(super) struct PolicyRule<'a> {
    pub(super) policy: &'a AuthorizationPolicy,
    pub(super) position: usize,
}

impl<'a> Guard<'a> {
    pub(super) fn of_pod(index: &'a Index, pod: &'a Pod, as_of: Ktime) -> Self {
        let (scope, namespace) = (ProxyScope::new(index, pod, as_of), &pod.key.namespace);
        let policies = authorization::find_policies(index, scope.mesh, namespace, &pod.labels).collect();
        let authentications = request_authentication::find_policies(index, scope.mesh, namespace, &pod.labels);
        let authentications = authentications.filter(|policy| !policy.rules.is_empty()).collect();
        Self { scope, policies, authentications, at_waypoint: false }
    }

    /// Returns the policies of a waypoint for calls to `service`, or else to the address of a pod. The pod `stand_in`
    /// gives the mesh configuration if the waypoint has no known pod.
    pub(super) fn of_waypoint(
        waypoint: &Waypoint<'a>,
        service: Option<&'a RegistryService>,
        stand_in: ProxyScope<'a>,
    ) -> Option<Self> {
        let (index, as_of) = (stand_in.index, stand_in.as_of);
        let scope = match &waypoint.state {
            WaypointState::Ready(pods) => ProxyScope::new(index, pods.first()?, as_of),
            WaypointState::PodUnknown | WaypointState::NotReady | WaypointState::Doubtful => stand_in,
            WaypointState::Ignored(_) => return None,
        };
        let (policies, authentications) = find_attached(index, scope.mesh, Some(&waypoint.key), service);
        Some(Self { scope, policies, authentications, at_waypoint: true })
    }

    /// Returns the policies of the Service's waypoint, if it has one.
    pub(super) fn of_service(service: &'a RegistryService, stand_in: ProxyScope<'a>) -> Option<Self> {
        Self::of_waypoint(&find_service_waypoint(stand_in.index, service)?, Some(service), stand_in)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.policies.is_empty() && self.authentications.is_empty()
    }

    /// Returns the rules that can allow or deny a call.
    pub(super) fn rules(&self) -> impl Iterator<Item = PolicyRule<'a>> {
        let policies = self.policies.iter().filter(|policy| policy.action != AuthorizationAction::Audit);
        policies.flat_map(|policy| (0..policy.rules.len()).map(|position| PolicyRule { policy, position }))
    }

    /// Returns the rules for this port that have a condition on such an attribute.
    pub(super) fn find_rules(&self, port: u16, is_wanted: fn(&Attribute) -> bool) -> Vec<PolicyRule<'a>> {
        self.rules().filter(|rule| rule.conditions(port).any(|own| is_wanted(&own.attribute))).collect()
    }

    /// Names the checks that the proxy makes only on HTTP, and that let everything pass on a TCP connection.
    pub(super) fn name_request_checks(&self, port: u16) -> Vec<String> {
        let name_tokens =
            |own: &&RequestAuthentication| format!("the token check of RequestAuthentication {}", own.key);
        let name_provider = |rule: PolicyRule<'_>| {
            let AuthorizationAction::Custom { provider } = &rule.policy.action else { return None };
            let policy = &rule.policy.key;
            let name = || format!("the check of requests by provider {provider} of AuthorizationPolicy {policy}");
            rule.applies_to(port).then(name)
        };
        let mut names: Vec<String> = self.authentications.iter().map(name_tokens).collect();
        names.extend(self.rules().filter_map(name_provider));
        names.dedup();
        names
    }

    /// Returns the ALLOW and DENY rules for this port that have HTTP conditions. On a TCP connection, such an ALLOW rule
    /// matches nothing, and a DENY rule ignores these conditions.
    pub(super) fn find_http_rules(&self, port: u16) -> Vec<PolicyRule<'a>> {
        let mut rules = self.find_rules(port, Attribute::is_http_only);
        rules.retain(|rule| !matches!(rule.policy.action, AuthorizationAction::Custom { .. }));
        rules
    }

    /// Returns the rules that keep out or check clients by their identity, and let a client without one pass.
    pub(super) fn find_rules_that_need_identity(&self, port: u16) -> Vec<PolicyRule<'a>> {
        let lets_pass = |rule: &PolicyRule<'_>| {
            let mut conditions = rule.conditions(port).filter(|own| own.attribute.is_of_identity());
            conditions.any(|own| own.values.is_empty() == rule.is_allow())
        };
        self.rules().filter(lets_pass).collect()
    }

    /// Returns a call as this proxy sees it.
    pub(super) fn see_call(
        &self,
        client: Option<&'a Pod>,
        has_identity: bool,
        destination: Endpoint,
        http: Option<HttpAccess<'a>>,
    ) -> AccessRequest<'a> {
        let identify = |client: &'a Pod| ClientIdentity {
            trust_domain: &self.scope.index.mesh_config_of(client).trust_domain,
            namespace: &client.key.namespace,
            account: &client.template.service_account,
        };
        let mut addresses = client.iter().flat_map(|client| client.ips.iter().map(IpAddr::to_canonical));
        AccessRequest {
            peer: client.filter(|client| has_identity && !client.host_network).map(identify),
            source: addresses.find(|ip| ip.is_ipv4() == destination.ip.to_canonical().is_ipv4()),
            source_ranges: Vec::new(),
            at_waypoint: self.at_waypoint,
            destination,
            sni: Name::default(),
            http,
        }
    }

    /// Returns a request of which nothing is known.
    pub(super) fn any_request(&self) -> HttpAccess<'a> {
        HttpAccess {
            authority: None,
            head: None,
            kept_method: None,
            token: self.any_token(),
            release: self.scope.release(),
        }
    }

    /// Returns a token that may meet any condition.
    pub(super) fn any_token(&self) -> TokenCheck<'a> {
        TokenCheck::Unknown(&self.scope.proxy.key)
    }

    pub(super) fn matches(&self, rule: PolicyRule<'_>, request: &AccessRequest<'_>) -> MaybeMatch {
        authorization::matches_rule(self.scope.mesh, rule.policy, rule.get(), request)
    }
}

impl<'a> PolicyRule<'a> {
    pub(super) fn get(self) -> &'a AuthorizationRule {
        &self.policy.rules[self.position]
    }

    pub(super) fn is_allow(self) -> bool {
        self.policy.action == AuthorizationAction::Allow
    }

    pub(super) fn is(self, policy: &ObjectKey, position: usize) -> bool {
        (&self.policy.key, self.position) == (policy, position)
    }

    /// Returns the conditions that can decide a call to this port.
    pub(super) fn conditions(self, port: u16) -> impl Iterator<Item = &'a AttributeMatch> {
        let (AuthorizationRule { from, to, when }, applies) = (self.get(), self.applies_to(port));
        let operations = to.iter().filter(move |operation| admits_port(operation, port));
        from.iter().chain(operations).flatten().chain(when).filter(move |_| applies)
    }

    fn applies_to(self, port: u16) -> bool {
        let AuthorizationRule { to, when, .. } = self.get();
        admits_port(when, port) && (to.is_empty() || to.iter().any(|operation| admits_port(operation, port)))
    }
}

/// Returns whether a call to this port may meet all these conditions. istiod ignores a value that is no port.
fn admits_port(conditions: &[AttributeMatch], port: u16) -> bool {
    conditions.iter().filter(|own| own.attribute == Attribute::DestinationPort).all(|own| {
        let is_port = |value: &Name| value.parse() == Ok(port);
        let names_ports = own.values.iter().any(|value| value.parse::<u16>().is_ok());
        (!names_ports || own.values.iter().any(is_port)) && !own.not_values.iter().any(is_port)
    })
}

impl fmt::Display for PolicyRule<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rule {} of AuthorizationPolicy {}", self.position + 1, self.policy.key)
    }
}

impl Attribute {
    pub(super) fn is_of_token(&self) -> bool {
        matches!(self, Self::RequestPrincipal | Self::RequestAudiences | Self::RequestPresenter | Self::RequestClaim(_))
    }

    pub(super) fn is_of_identity(&self) -> bool {
        matches!(
            self,
            Self::SourceNamespace | Self::SourceTrustDomain | Self::SourceServiceAccount | Self::SourcePrincipal
        )
    }
}

/// Returns whether proxies of the mesh apply HTTP routes of this object to a Service's port.
pub(super) fn has_http_routes_for(routes: &HostRoutes, port: u16) -> bool {
    let is_for_port = |route: &HttpRoute| {
        route.matches.is_empty() || route.matches.iter().any(|one| one.port.is_none_or(|own| own == port))
    };
    (routes.gateways.is_empty() || routes.gateways.iter().any(|gateway| gateway == "mesh"))
        && routes.http.iter().any(is_for_port)
}

/// Names the objects with HTTP routes for a Service's port.
pub(super) fn name_http_routes(index: &Index, service: &RegistryService, port: u16) -> Vec<String> {
    let routes = index.virtual_services_by_host().matching(&service.hostname).flatten();
    routes.filter(|routes| has_http_routes_for(routes, port)).map(|own| format!("the HTTP routes of {own}")).collect()
}

/// Returns whether the policies of a pod with a sidecar deny a client's calls to a port, whatever their requests are.
pub fn denies_every_request(index: &Index, (client, has_identity): (&Pod, bool), to: Endpoint, as_of: Ktime) -> bool {
    index.pod_at(to.ip, as_of).filter(|pod| matches!(*pod.enrolment, Enrolment::Sidecar(_))).is_some_and(|server| {
        let guard = Guard::of_pod(index, server, as_of);
        let request = guard.see_call(Some(client), has_identity, to, Some(guard.any_request()));
        authorization::check_access(guard.scope.mesh, &guard.policies, &request).denied_by.is_some()
    })
}
