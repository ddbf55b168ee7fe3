//! Whether the TLS that a BackendTLSPolicy adds can work. The backend's certificate is never read.

use super::context::{CallContext, SourcePath, Trace};
use super::hop::SourceEnd;
use super::outcome::{Caveat, Component};
use crate::gap::GapKind;
use crate::mesh::destination_rule::MergedDestinationRule;
use crate::mesh::facts::{BackendTlsPolicy, BackendTlsTarget, ExportTo, Kind, ObjectKey};
use crate::mesh::gateway::ObjectField;
use crate::mesh::gateway::certificate::{Certificate, check_authority};
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::xds::cluster::OutboundCluster;
use crate::verdict::{Cause, Reason};

/// The largest number of policies for the same pods that are compared.
const MAX_COMPARED: usize = 16;

/// Adds the caveats of a cluster's BackendTLSPolicy. Returns the end of the call if the policy blocks it.
pub(super) fn check<T: Trace>(
    context: &CallContext<'_>,
    scope: &ProxyScope<'_>,
    path: &mut SourcePath<'_, T>,
    cluster: &OutboundCluster<'_>,
) -> Option<SourceEnd> {
    let policy = cluster.backend_tls?;
    let of_status = || Certificate::Missing("the policy's status has ResolvedRefs: False".to_owned());
    let of_spec =
        || Some(check_authority(scope.index, (Kind::BackendTLSPolicy, &policy.key), policy.authority.as_ref()?));
    let state = policy.is_unresolved.then(of_status).or_else(of_spec);
    let Some(Certificate::Missing(why)) = state else {
        path.caveats.push(describe_assumption(scope, cluster, policy));
        return None;
    };
    let field = ObjectField::new(Kind::BackendTLSPolicy, &policy.key, "spec.validation.caCertificateRefs");
    // istiod puts an invalid Secret in its place, and sidecars get no TLS that needs a Secret (`buildUpstreamClusterTLSContext`).
    if context.proxy == Component::SourceProxy {
        path.caveats.push(Caveat::Unsimulated(format!("{field}: {why}, so the sidecar may send plaintext")));
        return None;
    }
    path.trace.add_field_step(context.proxy, &|| format!("cannot verify the backend: {why}"), &field);
    path.decisions.decided_by = Some(field);
    let status = path.decisions.took_http_chain.then_some(503);
    Some(SourceEnd::new(Reason::NoHealthyUpstream, Some(Cause::AuthorityMissing), status))
}

/// Returns a note that the policy is assumed to fit, or a gap if other objects cast doubt on that.
fn describe_assumption(scope: &ProxyScope<'_>, cluster: &OutboundCluster<'_>, policy: &BackendTlsPolicy) -> Caveat {
    let name = format!("BackendTLSPolicy {}", policy.key);
    let mut rules = cluster.rule.iter().flat_map(MergedDestinationRule::rules);
    if let Some(rule) = rules.find(|rule| {
        rule.workload_selector.is_some() || rule.export_to.as_ref().is_some_and(|export| *export != ExportTo::All)
    }) {
        return Caveat::Unsimulated(format!(
            "DestinationRule {} is only for some clients, and its merge with {name} is not simulated",
            rule.key
        ));
    }
    match find_rival(scope, cluster, policy) {
        Some(rival) => Caveat::Gap(
            GapKind::Server,
            format!("{name} expects another certificate of the same pods than {rival}, and certificates are not read"),
        ),
        None => Caveat::Note(GapKind::Server, format!("the backend's certificate is assumed to fit {name}")),
    }
}

/// Returns a policy for another Service of the same pods and port that expects another certificate. A port usually has
/// one certificate, so only the expectation that most of these policies share goes without a doubt.
fn find_rival<'a>(
    scope: &ProxyScope<'a>,
    cluster: &OutboundCluster<'_>,
    policy: &BackendTlsPolicy,
) -> Option<&'a ObjectKey> {
    let (index, service) = (scope.index, cluster.service);
    let is_twin = |target: &BackendTlsTarget| {
        let other = index.service(&ObjectKey { name: target.name.clone(), ..service.key.clone() });
        other.is_some_and(|other| {
            other.key != service.key
                && !other.selector.is_empty()
                && other.selector == service.selector
                && other.ports.iter().any(|port| port.target == cluster.port.target)
        })
    };
    let all = index.backend_tls_policies(&service.key.namespace).iter().map(AsRef::as_ref);
    let others: Vec<&BackendTlsPolicy> =
        all.filter(|other| other.targets.iter().any(is_twin)).take(MAX_COMPARED).collect();
    let agreements: [fn(&BackendTlsPolicy, &BackendTlsPolicy) -> bool; 2] =
        [|one, other| one.tls == other.tls, |one, other| one.authority == other.authority];
    agreements.into_iter().find_map(|agree| {
        let count = |one: &BackendTlsPolicy| others.iter().filter(|other| agree(one, other)).count();
        others.iter().find(|other| count(other) > count(policy)).map(|other| &other.key)
    })
}
