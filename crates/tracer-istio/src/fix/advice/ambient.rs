//! Advice for the causes that only ambient mode has.

use super::CaseTexts;
use crate::fix::context::FixContext;
use crate::fix::guards::Guard;
use crate::fix::phrases::name_some;
use crate::fix::routes::service_at_called_address;
use crate::mesh::enrolment;
use crate::mesh::facts::{AuthorizationAction, AuthorizationPolicy, Pod};
use crate::mesh::waypoint::Bypass;
use crate::verdict::{Cause, Reason, reason_text};

/// Adds to the general texts of such a cause the pod, the agents, the policies or the waypoint of this case.
pub(super) fn describe(context: &FixContext<'_>, reason: Reason, cause: Cause) -> Option<CaseTexts> {
    let (index, client) = (context.index, context.source.map(AsRef::as_ref));
    let server = context.destination.map(|(pod, _)| &**pod);
    let is_at_client = match reason {
        Reason::ZtunnelNotServing => context.outcome.path.hop.is_none(),
        other => other != Reason::Passthrough,
    };
    let name_policies = |is_meant: fn(&AuthorizationPolicy) -> bool| {
        let guard = Guard::of_pod(index, server?, context.as_of);
        let meant = guard.policies.iter().filter(|policy| is_meant(policy));
        Some(name_some(&meant.map(|policy| format!("AuthorizationPolicy {}", policy.key)).collect::<Vec<_>>()))
    };
    let allowing = || name_policies(|policy| policy.action == AuthorizationAction::Allow);
    let see_peer = |peer: &Pod| {
        let (key, account) = (&peer.key, &peer.template.service_account);
        let principal = format!("{}/ns/{}/sa/{account}", index.mesh_config_of(peer).trust_domain, key.namespace);
        Some(format!("The call comes from {key} as {principal}, which no rule of {} allows.", allowing()?))
    };
    let mut remedy = None;
    let details = match cause {
        Cause::ZtunnelDown | Cause::EnrolmentPending | Cause::NotCaptured | Cause::RedirectionLost => {
            enrolment::describe(index, if is_at_client { client } else { server }?)
        }
        Cause::HttpRuleAtZtunnel => format!("See {}.", name_policies(AuthorizationPolicy::needs_waypoint)?),
        Cause::PrincipalWithScheme => format!("See {}.", name_policies(AuthorizationPolicy::has_scheme)?),
        Cause::PeerIsGateway => see_peer(client?)?,
        Cause::PeerIsWaypoint => {
            let by_tunnel = || index.pod_at(context.outcome.path.hop.as_ref()?.via.first()?.ip, context.as_of);
            see_peer(context.source.filter(|pod| pod.is_waypoint()).or_else(by_tunnel)?)?
        }
        Cause::WaypointBypassed | Cause::GatewaySkipsWaypoint => {
            let chosen = || index.services_named(&context.outcome.routing.cluster.as_ref()?.host).first();
            let service = chosen().or_else(|| service_at_called_address(context)).map(AsRef::as_ref);
            let bypass = Bypass::find(index, client, service, (server?, context.destination?.1))?;
            remedy = Some(format!("{} The policies need no change.", bypass.remedy()));
            format!("Here, {bypass}, and no rule of {} allows the client itself.", allowing()?)
        }
        _ => return None,
    };
    let goal = match cause {
        Cause::HttpRuleAtZtunnel | Cause::PeerIsWaypoint => {
            Some("Let a waypoint check the policies, with `targetRefs`, which keeps their restrictions")
        }
        Cause::GatewaySkipsWaypoint => Some("Send the gateway's calls through the waypoint"),
        _ => None,
    };
    let explanation = Some(format!("{} {details}", reason_text(reason, Some(cause)).explanation));
    Some(CaseTexts { explanation, remedy, goal, ..CaseTexts::default() })
}
