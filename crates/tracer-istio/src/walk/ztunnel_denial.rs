//! Finds why a policy that ztunnel enforces cannot match a call as its author meant (`docs/ambient.md#policies`).

use crate::mesh::authorization::{AccessRequest, ClientIdentity, Denial, ztunnel};
use crate::mesh::facts::{AuthorizationPolicy, MeshConfig, Pod};
use crate::mesh::waypoint::{Bypass, BypassReason};
use crate::verdict::Cause;

/// Returns the cause of a denial. `request` has the identity that `client` has in a tunnel.
pub(super) fn find_cause(
    mesh: &MeshConfig,
    policies: &[&AuthorizationPolicy],
    (request, denial): (&AccessRequest<'_>, Denial<'_>),
    client: Option<&Pod>,
    bypass: Option<&Bypass<'_>>,
) -> Option<Cause> {
    let admits_waypoint = |bypass: &&Bypass<'_>| {
        let Some(waypoint) = &bypass.waypoint else { return false };
        let (trust_domain, namespace) = (&mesh.trust_domain, &waypoint.key.namespace);
        let peer = Some(ClientIdentity { trust_domain, namespace, account: waypoint.account() });
        ztunnel::check_connection(mesh, policies, &AccessRequest { peer, ..request.clone() }).denied_by.is_none()
    };
    let lacks_rule = denial.rule.is_none();
    let proxy = client.filter(|_| lacks_rule);
    if lacks_rule && ztunnel::find_principal_with_scheme(policies, request).is_some() {
        Some(Cause::PrincipalWithScheme)
    } else if let Some(bypass) = bypass.filter(admits_waypoint) {
        let is_gateway = bypass.reason == BypassReason::FromGateway;
        Some(if is_gateway { Cause::GatewaySkipsWaypoint } else { Cause::WaypointBypassed })
    } else if ztunnel::has_http_rule(mesh, policies, request, denial) {
        Some(Cause::HttpRuleAtZtunnel)
    } else if proxy.is_some_and(Pod::is_waypoint) {
        Some(Cause::PeerIsWaypoint)
    } else {
        let names_peers = policies.iter().any(|policy| policy.depends_on_peer());
        (names_peers && proxy.is_some_and(Pod::is_gateway)).then_some(Cause::PeerIsGateway)
    }
}
