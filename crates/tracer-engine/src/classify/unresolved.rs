//! A proxy resolves the endpoints of a ServiceEntry with DNS resolution itself. The simulation assumes that this works.

use super::Classification;
use super::late_facts::lookup_time;
use crate::evidence::was_closed_by_client;
use crate::flow::FlowView;
use crate::record::Failure;
use tracer_istio::limits::{CallLimits, call_limits};
use tracer_istio::mesh::index::Index;
use tracer_istio::mesh::registry::{ServiceRegistry, ServiceResolution};
use tracer_istio::verdict::naming::{PossibleEnd, name_verdict};
use tracer_istio::verdict::{Basis, Cause, Causes, Reason, Security};
use tracer_istio::walk::outcome::{Component, HopTarget, Outcome};
use tracer_istio::walk::walk_mesh;

/// Returns the cause and the details for a proxy without an endpoint, if all endpoints of the call are DNS names.
pub(crate) fn explain_unresolved(
    index: &Index,
    outcomes: &[Outcome],
    limits: &CallLimits,
) -> Option<(Option<Cause>, String)> {
    let host = &outcomes.first()?.routing.cluster.as_ref()?.host;
    let goes_by_name = |outcome: &Outcome| {
        outcome.path.hop.as_ref().is_some_and(|hop| hop.to == HopTarget::Unknown)
            && outcome.routing.cluster.as_ref().is_some_and(|cluster| cluster.host == *host)
    };
    if !outcomes.iter().all(goes_by_name) {
        return None;
    }
    let mut entries = index
        .services_named(host)
        .iter()
        .filter(|own| own.registry == ServiceRegistry::ServiceEntry && own.resolution == ServiceResolution::Dns);
    let entry = entries.next()?;
    let owner = entry.display_name();
    let names = match entry.endpoints() {
        _ if entries.next().is_some() => format!("the endpoints of one of the ServiceEntries with the host {host}"),
        [] => format!("{host}, the host of {owner}"),
        [only] => format!("{}, the endpoint of {owner}", only.address),
        _ => format!("the endpoints of {owner}"),
    };
    let details = format!("The proxy needs an address from DNS for {names}.");
    Some(match &limits.outlier_detection {
        Some(own) => {
            (None, format!("{details} It has none, or the `outlierDetection` in {} has ejected all.", own.source))
        }
        None => (Some(Cause::EndpointUnresolved), details),
    })
}

impl Classification {
    /// Replaces the contradiction of a TCP call to such a ServiceEntry that the sidecar closed without any connect.
    pub(crate) fn explain_by_unresolved_name(&mut self, index: &Index, flow: &FlowView<'_>) {
        let is_unforwarded = self.is_contradiction()
            && flow.is_captured()
            && flow.is_complete()
            && flow.upstream.is_empty()
            && !flow.root.has_server_payload()
            && flow
                .root
                .client
                .as_ref()
                .is_some_and(|own| own.closed.is_some() && !was_closed_by_client(flow.root, own));
        let Some(call) = self.only_call().filter(|_| is_unforwarded) else { return };
        let as_of = lookup_time(index, flow);
        let outcomes = walk_mesh(index, call, as_of);
        if outcomes.iter().any(|outcome| outcome.path.http_chain || outcome.path.enters_waypoint()) {
            return;
        }
        let limits = call_limits(index, call, &outcomes, as_of);
        let Some((cause, details)) = explain_unresolved(index, &outcomes, &limits) else { return };
        // Envoy's TCP proxy closes in the same way at the cluster's limit of connections.
        let pool = limits.pool.filter(|pool| pool.value.contains("tcp.maxConnections"));
        let overflow = pool.is_some().then_some((Reason::CircuitBreakerOpen, None));
        let limit =
            pool.map_or_else(String::new, |pool| format!(", or at the `tcp.maxConnections` in {}", pool.source));
        // The probes miss a connect without a route (`docs/kernel.md#trap-17`).
        let details = format!("{details} It closes in the same way if the pod has no route to the address{limit}.");
        let ends = std::iter::once((Reason::NoHealthyUpstream, cause)).chain(overflow).map(|(reason, cause)| {
            PossibleEnd { reason, causes: Causes::from_iter(cause), security: Security::Unknown }
        });
        (self.verdict, self.ended_at) = (name_verdict(ends, Basis::Predicted), Some(Component::SourceProxy));
        self.failure = Some(Box::new(Failure { details, ..Failure::without_answer(flow.root.started_at()) }));
    }
}
