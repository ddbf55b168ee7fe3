//! Advice for a call that an AuthorizationPolicy, a DestinationRule or the labels of other pods break.

use super::plaintext::describe_way_to_mtls;
use super::{CaseTexts, describe_consequence};
use crate::fix::context::FixContext;
use crate::mesh::authorization::{AccessRequest, ClientIdentity, Denial, HttpAccess, check_access, find_policies};
use crate::mesh::destination_rule::MergedDestinationRule;
use crate::mesh::facts::Enrolment;
use crate::mesh::index::TlsModeLabel;
use crate::mesh::protocol::ListenerProtocol;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::{RegistryPort, RegistryService};
use crate::mesh::request_authentication::TokenCheck;
use crate::mesh::xds::inbound::find_inbound_port;
use crate::net::{Endpoint, Name};
use crate::verdict::{Reason, Security};
use crate::walk::outcome::{ClientBytes, MaybeKnown};
use std::sync::Arc;

/// Describes a denial of plaintext by the destination's sidecar. Such a call has no identity, so a rule for a principal
/// or a namespace cannot allow it. Names the policy of any other denial.
pub(super) fn describe_denial(context: &FixContext<'_>) -> Option<CaseTexts> {
    let (pod, port) =
        context.destination.filter(|_| context.outcome.path.reaches_envoy() && !context.outcome.path.by_waypoint)?;
    let scope = ProxyScope::new(context.index, pod, context.as_of);
    let policies: Vec<_> = find_policies(context.index, scope.mesh, &pod.key.namespace, &pod.labels).collect();
    let is_tcp = find_inbound_port(&scope, port).is_some_and(|port| port.protocol == ListenerProtocol::Tcp);
    let authority = match &context.outcome.sends {
        ClientBytes::Http { host: MaybeKnown::Known(host), .. } if !is_tcp => Some(host.as_deref()),
        ClientBytes::Http { .. } if !is_tcp => Some(None),
        _ => None,
    };
    let head = context.call.request.as_deref();
    let destination = Endpoint::new(*pod.ips.first()?, port);
    let find_denial = |peer| {
        let request = AccessRequest {
            peer,
            source: context.source.and_then(|client| client.ips.first().copied()),
            at_waypoint: false,
            destination,
            sni: Name::default(),
            http: authority.map(|authority| HttpAccess {
                authority,
                head,
                token: TokenCheck::None,
                release: scope.release(),
            }),
        };
        check_access(scope.mesh, &policies, &request).denied_by
    };
    let identity = context.source.filter(|client| !client.host_network).map(|client| ClientIdentity {
        trust_domain: &context.index.mesh_config_of(client).trust_domain,
        namespace: &client.key.namespace,
        account: &client.template.service_account,
    });
    let has_identity = context.outcome.security == Security::MutualTls;
    let Denial { policy, rule } = find_denial(identity.filter(|_| has_identity))?;
    let name = format!("AuthorizationPolicy {policy}");
    let is_allowed_with_identity = identity.is_some() && find_denial(identity).is_none();
    let denial = rule.map_or_else(
        || format!("No rule of {name} allows the call"),
        |rule| format!("Rule {} of {name} denies the call", rule + 1),
    );
    let (explanation, remedy) = match (describe_way_to_mtls(context), identity) {
        (Some(way), _) if !has_identity && is_allowed_with_identity => (
            format!(
                "{name} would allow this client, but the call has no identity, because it does not use mutual TLS."
            ),
            format!("{way}, so that the call can use mutual TLS. The policy needs no change."),
        ),
        _ if rule.is_some() => (format!("{denial}."), "If the call is intended, narrow that rule.".to_owned()),
        (_, Some(ClientIdentity { trust_domain, namespace, account })) if has_identity => (
            format!("{denial}, which has the principal {trust_domain}/ns/{namespace}/sa/{account}."),
            format!(
                "If the call is intended, compare its client, port {port} and its request with the rules of {name}, and add a rule for it."
            ),
        ),
        (way, _) => {
            let by_address = format!("allow its address (`ipBlocks`) for port {port} in {name}");
            let remedy = way.map_or_else(
                || format!("The client cannot join the mesh, so {by_address}."),
                |way| format!("{way}, and add a rule for the identity that it then has; or {by_address}."),
            );
            (format!("{denial}. The call has no identity, because it does not use mutual TLS."), remedy)
        }
    };
    let goal = Some("Use mutual TLS, which carries the client's identity");
    Some(CaseTexts { explanation: Some(explanation), remedy: Some(remedy), goal, ..CaseTexts::default() })
}

/// Names the DestinationRule that sets the wrong TLS mode.
pub(super) fn describe_destination_rule(context: &FixContext<'_>) -> Option<CaseTexts> {
    let (scope, service, port) = find_chosen_service(context)?;
    let name = format!("DestinationRule {}", MergedDestinationRule::find(&scope, service)?.key());
    let host = &service.hostname;
    let (problem, mode) = match context.outcome.reason {
        Reason::PlaintextToStrict => {
            (format!("disables TLS to {host}, but the destination requires mutual TLS"), "ISTIO_MUTUAL")
        }
        Reason::TlsWithoutMeshCertificate => (
            format!(
                "makes the client's proxy call {host} without a mesh certificate, but the destination requires one"
            ),
            "ISTIO_MUTUAL",
        ),
        Reason::MtlsNotTerminated => {
            (format!("requires ISTIO_MUTUAL for {host}, but no proxy terminates it at the destination"), "DISABLE")
        }
        _ => return None,
    };
    let remedy = format!(
        "Set `tls.mode: {mode}` for port {} of {host}, in {name} or in a rule for this host alone.",
        port.number
    );
    Some(CaseTexts { explanation: Some(format!("{name} {problem}.")), remedy: Some(remedy), ..CaseTexts::default() })
}

/// Names an endpoint that lacks the label `security.istio.io/tlsMode`, preferably one without a sidecar.
pub(super) fn describe_unlabelled_pods(context: &FixContext<'_>) -> Option<CaseTexts> {
    let (_, service, port) =
        find_chosen_service(context).filter(|_| context.outcome.reason == Reason::PlaintextToStrict)?;
    let endpoints = context.index.endpoints(service, port, context.as_of);
    let unlabelled = endpoints
        .iter()
        .filter(|endpoint| endpoint.tls_mode_label != TlsModeLabel::Yes)
        .filter_map(|endpoint| endpoint.pod);
    // A load balancer decides for each endpoint, so only the chosen one matters there.
    let mut unlabelled: Vec<_> = unlabelled
        .filter(|pod| service.is_headless() || context.destination.is_some_and(|(chosen, _)| chosen.key == pod.key))
        .collect();
    unlabelled.sort_by_key(|pod| (matches!(*pod.enrolment, Enrolment::Sidecar(_)), &pod.key));
    let (pod, name) = (unlabelled.first()?, service.display_name());
    let (problem, remedy) = if matches!(*pod.enrolment, Enrolment::Sidecar(_)) {
        (
            "lacks the label `security.istio.io/tlsMode: istio`",
            format!("Set the label on pod {} and in its template.", pod.key),
        )
    } else {
        (
            "has no sidecar",
            format!("Inject a sidecar into pod {}, or narrow the selector of {name} to pods that have one.", pod.key),
        )
    };
    let explanation = format!("Pod {} of {name} {problem}, {}.", pod.key, describe_consequence(context.outcome.reason));
    Some(CaseTexts { explanation: Some(explanation), remedy: Some(remedy), ..CaseTexts::default() })
}

fn find_chosen_service<'a>(
    context: &FixContext<'a>,
) -> Option<(ProxyScope<'a>, &'a Arc<RegistryService>, &'a RegistryPort)> {
    let (scope, cluster) = (context.client_scope()?, context.outcome.path.hop.as_ref()?.cluster.as_ref()?);
    let service = context.index.services_named(&cluster.host).iter().find(|service| scope.can_see(service))?;
    Some((scope, service, service.port(cluster.port)?))
}
