//! Proposes changes that may repair a call, depending on the reason and cause of its verdict. To support another reason
//! or cause, add an arm to `propose_for_reason`.

use super::context::FixContext;
use super::gateway::propose_at_gateway;
use super::headless::declare_in_headless_service;
use super::mutual_tls::{add_tls_mode_label, disable_tls_mode_label, set_client_tls_mode, set_port_mtls_mode};
use super::routes::{change_called_port, change_inbound_port, declare_in_service_entry, make_service_visible};
use super::scrapes::admit_only_scrape;
use super::waypoint::{enforce_at_waypoint, let_gateways_use_waypoint, remove_scheme};
use super::{Proposal, ProposedObject};
use crate::mesh::facts::{ClientTlsMode, Fact, Manager, MtlsMode};
use crate::verdict::{Cause, Reason, Security};

/// Returns the proposals for a call, the best first. Those that weaken security come last, and before them those that
/// change a Service which an operator would change back at once.
pub(super) fn propose(context: &FixContext<'_>, cause: Option<Cause>) -> Vec<Proposal> {
    let mut proposals = propose_for_reason(context, cause);
    let is_reverted = |object: &ProposedObject| matches!(&object.fact, Fact::Service(service) if matches!(service.manager, Some(Manager::Owner(_))));
    proposals.sort_by_key(|proposal| {
        (proposal.iter().any(|object| object.weakens.is_some()), proposal.iter().any(is_reverted))
    });
    proposals
}

fn propose_for_reason(context: &FixContext<'_>, cause: Option<Cause>) -> Vec<Proposal> {
    use Cause as C;
    use Reason as R;
    match (context.outcome.reason, cause) {
        // Only the plugin's setting restores the routes of the Service.
        (_, Some(C::SocketLoadBalancing)) => Vec::new(),
        _ if context.outcome.ends_at_gateway() => propose_at_gateway(context),
        (_, Some(C::MixedHeadlessEndpoints | C::EndpointWithoutLabel)) => add_tls_mode_label(context),
        (_, Some(C::LabelWithoutSidecar)) => disable_tls_mode_label(context),
        (_, Some(C::ServiceNotVisible)) => make_service_visible(context),
        (R::PlaintextToStrict, Some(C::WorkloadPolicyIgnoredByClient | C::AutoMtlsOff | C::DestinationRuleDisable))
        | (R::TlsWithoutMeshCertificate, Some(C::DestinationRule)) => {
            set_client_tls_mode(context, ClientTlsMode::IstioMutual)
        }
        (R::MtlsNotTerminated, Some(C::InboundPortExcluded | C::DestinationRule)) => {
            set_client_tls_mode(context, ClientTlsMode::Disable)
        }
        (_, Some(C::HttpRuleAtZtunnel | C::PeerIsWaypoint)) => enforce_at_waypoint(context),
        (_, Some(C::GatewaySkipsWaypoint)) => let_gateways_use_waypoint(context),
        (_, Some(C::PrincipalWithScheme)) => remove_scheme(context),
        // The remaining changes are about the listeners of sidecars, or lower the protection of a public backend.
        _ if !context.outcome.gateways.is_empty() => Vec::new(),
        (R::TlsWithoutMeshCertificate, Some(C::AppTls)) => declare_in_headless_service(context)
            .into_iter()
            .chain(change_called_port(context))
            .chain(set_port_mtls_mode(context, MtlsMode::Permissive))
            .collect(),
        (R::AmbientPolicyDenied, _)
        | (R::MtlsNotTerminated, Some(C::WorkloadPolicyIgnoredByClient))
        | (
            R::PlaintextToStrict,
            None
            | Some(
                C::ProxyUid | C::SourcePortExcluded | C::SourceRangeExcluded | C::SourceNotInMesh | C::AmbientToSidecar,
            ),
        ) => admit_only_scrape(context).into_iter().chain(set_port_mtls_mode(context, MtlsMode::Permissive)).collect(),
        (R::PlaintextToStrict | R::Passthrough | R::Blackhole | R::NoVirtualHost, _) => {
            declare_in_headless_service(context)
                .into_iter()
                .chain(change_called_port(context))
                .chain(declare_in_service_entry(context))
                .collect()
        }
        // Mutual TLS gives the client the identity that the policy may ask for.
        (R::AuthorizationDenied, _) if context.outcome.security != Security::MutualTls => {
            declare_in_headless_service(context)
        }
        (R::TlsToHttpPort, _) if context.sends_http() => set_client_tls_mode(context, ClientTlsMode::IstioMutual),
        (R::TlsToHttpPort, _) | (R::NotHttpOnHttpPort, None) | (R::ServerFirstStall, Some(C::HttpCodec)) => {
            change_inbound_port(context)
        }
        (R::ServerFirstStall, Some(C::SourceSniffs)) => {
            change_called_port(context).into_iter().chain(declare_in_headless_service(context)).collect()
        }
        (R::ServerFirstStall, Some(C::DestinationSniffs)) => declare_in_headless_service(context)
            .into_iter()
            .chain(set_port_mtls_mode(context, MtlsMode::Disable))
            .collect(),
        _ => Vec::new(),
    }
}
