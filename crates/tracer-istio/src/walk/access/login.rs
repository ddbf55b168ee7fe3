//! Login services: CUSTOM policies, plugins, and filters such as `ext_authz`. They can turn a cookie into a token or
//! another header, so a later policy does not see the request that the client sent.

use crate::mesh::authorization::AccessDecision;
use crate::mesh::extensions::selects_traffic;
use crate::mesh::facts::{
    AuthorizationAction, AuthorizationPolicy, EnvoyPatch, Kind, ObjectKey, PatchContext, PatchTarget,
    RequestAuthentication, WasmPlugin,
};
use crate::mesh::gateway::{find_gateway_policies, is_attached_policy};
use crate::mesh::index::Index;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::request_authentication::find_reader_of;
use crate::net::Name;
use crate::walk::context::CallContext;
use crate::walk::outcome::Caveat;

/// The pattern for all headers.
const ANY_HEADER: &str = "*";

/// The policies of one Envoy.
pub(in crate::walk) struct ProxyGuards<'g, 'a> {
    pub(in crate::walk) scope: &'g ProxyScope<'a>,
    pub(in crate::walk) policies: &'g [&'a AuthorizationPolicy],
    pub(in crate::walk) authentications: &'g [&'a RequestAuthentication],
    /// The caveats of the previous proxy's decisions, or of a waypoint's extensions.
    pub(in crate::walk) caveats: &'g [Caveat],
}

impl ProxyGuards<'_, '_> {
    /// Returns the patterns of the headers that login services may have set when the proxy checks its tokens. `custom`
    /// is the decision of its own CUSTOM policies about a request to `port`.
    pub(super) fn find_login_headers(
        &self,
        context: &CallContext<'_>,
        custom: &AccessDecision<'_>,
        port: u16,
    ) -> Vec<Name> {
        let Self { scope, policies, authentications, caveats } = *self;
        let (index, mut headers) = (scope.index, Vec::new());
        for (pod, port, _) in context.passed {
            let gateway = ProxyScope::new(index, pod, context.as_of);
            let (mut asked, tokens) = find_gateway_policies(&gateway);
            // Only a sidecar directly behind the gateway has the caveats that show which policies have matched.
            let is_previous = context.source.is_some_and(|source| source.key == pod.key);
            if is_previous && !scope.proxy.is_gateway() && !scope.proxy.is_waypoint() {
                asked.retain(|policy| caveats.iter().any(|caveat| to_doubted_policy(caveat) == Some(&policy.key)));
            }
            headers.extend(asked.into_iter().flat_map(|policy| list_provider_headers(&gateway, policy)).cloned());
            if has_login_filter(&gateway, *port, true) || copies_claims(index, &tokens, &headers) {
                return vec![ANY_HEADER.into()];
            }
        }
        let doubted = caveats.iter().filter_map(to_doubted_policy).filter_map(|key| {
            index.authorization_policies(&key.namespace).iter().map(AsRef::as_ref).find(|policy| policy.key == *key)
        });
        let asked = policies.iter().copied().filter(|policy| custom.doubts.iter().any(|(key, _)| **key == policy.key));
        headers.extend(asked.chain(doubted).flat_map(|policy| list_provider_headers(scope, policy)).cloned());
        let has_filter = if scope.proxy.is_waypoint() {
            caveats.iter().any(|caveat| is_waypoint_login(index, caveat))
        } else {
            has_login_filter(scope, port, false)
        };
        if has_filter || copies_claims(index, authentications, &headers) { vec![ANY_HEADER.into()] } else { headers }
    }
}

fn to_doubted_policy(caveat: &Caveat) -> Option<&ObjectKey> {
    if let Caveat::AuthorizationPolicy { policy, .. } = caveat.without_waypoint() { Some(policy) } else { None }
}

fn list_provider_headers<'a>(scope: &ProxyScope<'a>, policy: &AuthorizationPolicy) -> &'a [Name] {
    let AuthorizationAction::Custom { provider } = &policy.action else { return &[] };
    let known = scope.mesh.authorization_providers.iter().find(|known| known.name == *provider);
    known.map_or(&[], |known| &known.sets_headers)
}

/// Returns whether the proxy copies claims into headers from a token in one of `headers`. The facts lack their names.
fn copies_claims(index: &Index, authentications: &[&RequestAuthentication], headers: &[Name]) -> bool {
    let readers = authentications.chunks(1).filter_map(|policy| find_reader_of(policy, headers));
    let left_out = readers.filter_map(|key| index.left_out_of(Kind::RequestAuthentication, key));
    left_out.flat_map(|policy| &policy.unsimulated).any(|field| field.path.contains(".output"))
}

/// Returns whether a login filter runs for requests to a port of a gateway or sidecar. Unless `is_passed`, it must run
/// before the proxy's policies.
fn has_login_filter(scope: &ProxyScope<'_>, port: u16, is_passed: bool) -> bool {
    let pod = scope.proxy;
    let direction = if pod.is_gateway() { PatchContext::Gateway } else { PatchContext::SidecarInbound };
    let runs = |patch: &EnvoyPatch| {
        matches!(patch.target, PatchTarget::LoginFilter { is_late } if is_passed || !is_late)
            && [PatchContext::Any, direction].contains(&patch.context)
            && patch.port.or(patch.chain_port).is_none_or(|wanted| wanted == port)
    };
    let namespaces = || [&scope.mesh.root_namespace, &pod.key.namespace].into_iter();
    namespaces().flat_map(|namespace| scope.index.envoy_filters(namespace)).any(|filter| {
        filter.patches.iter().any(runs)
            && is_attached_policy(pod, &filter.key, filter.selector.as_ref(), &filter.targets)
    }) || namespaces().flat_map(|namespace| scope.index.plugins(namespace)).any(|(_, plugin)| {
        may_log_in(plugin, is_passed)
            && selects_traffic(plugin, direction, Some(port))
            && is_attached_policy(pod, &plugin.key, plugin.selector.as_ref(), &plugin.targets)
    })
}

fn may_log_in(plugin: &WasmPlugin, is_passed: bool) -> bool {
    !plugin.is_network_filter && (is_passed || plugin.is_before_policies)
}

fn is_waypoint_login(index: &Index, caveat: &Caveat) -> bool {
    let Caveat::WaypointExtension { kind, key } = caveat else { return false };
    if *kind != Kind::EnvoyFilter {
        return index
            .plugins(&key.namespace)
            .any(|(of, plugin)| (of, &plugin.key) == (*kind, key) && may_log_in(plugin, false));
    }
    let filters = index.envoy_filters(&key.namespace).iter().filter(|filter| filter.key == *key);
    filters.flat_map(|filter| &filter.patches).any(|patch| patch.target == PatchTarget::LoginFilter { is_late: false })
}
