//! Step N of `docs/classification.md`: the NetworkPolicies on each connection between two pods.

use super::context::{CallContext, HopEndpoint, PolicyUse, SourcePath, Trace, VisibleTarget};
use super::outcome::{CallSource, Caveat, ClientBytes, Component, MaybeKnown};
use crate::mesh::facts::{Pod, PolicyDirection};
use crate::mesh::index::AddressOwner;
use crate::mesh::network_policy::{
    Lifeline, LifelineFault, SideDecision, WireCheck, WireConnection, WireEnd, check_lifeline, describe_dns_filter,
};
use crate::mesh::registry::ServiceRegistry;
use crate::mesh::xds::client_tls::HopEncryption;
use crate::net::HBONE_PORT;
use std::net::IpAddr;
use std::sync::Arc;

/// The number of connections of one outcome whose doubts become caveats. A Service can have thousands of endpoints.
const MAX_DESCRIBED: usize = 3;

/// Checks the connection from the source to an endpoint. Returns `None` if the simulation ignores policies.
pub(super) fn check_hop<'a, T>(
    context: &CallContext<'a>,
    path: &SourcePath<'a, T>,
    target: VisibleTarget,
    endpoint: &HopEndpoint<'a>,
) -> Option<WireCheck<'a>> {
    if endpoint.unreachable.is_some() {
        return None;
    }
    let is_plain_http = endpoint.encryption == HopEncryption::AsSent && matches!(path.sends, ClientBytes::Http { .. });
    check(context, is_plain_http, || {
        let (address, cluster) = (endpoint.address, path.decisions.cluster.as_ref());
        let is_entry = cluster.is_some_and(|cluster| cluster.service.registry == ServiceRegistry::ServiceEntry);
        let to = match (target, endpoint.pod) {
            // No selector matches a pod or a gateway of another cluster.
            (VisibleTarget::Unknown, _) if endpoint.has_external_proxy => WireEnd::Unresolved,
            (VisibleTarget::Unknown, _) if is_entry || context.destination == AddressOwner::External => {
                WireEnd::Unresolved
            }
            (VisibleTarget::Unknown, _) => {
                WireEnd::Unknown { ip: None, namespace: cluster.map(|cluster| cluster.service.key.namespace.clone()) }
            }
            (_, Some(pod)) => WireEnd::Pod(Arc::clone(pod), Some(address.ip)),
            (_, None) => WireEnd::of_address(address.ip, context.owner_of(address.ip)),
        };
        let port = if endpoint.encryption == HopEncryption::Hbone { HBONE_PORT } else { address.port };
        let connection = WireConnection::tcp(source_end(context, address.ip), to, port);
        match target {
            VisibleTarget::OriginalDst(called) if called != address => {
                connection.translated_from(called, context.owner_of(called.ip))
            }
            _ => connection,
        }
    })
}

/// Checks the tunnel from the source to a pod of a waypoint.
pub(super) fn check_tunnel<'a>(context: &CallContext<'a>, waypoint: &Arc<Pod>) -> Option<WireCheck<'a>> {
    let to = || WireEnd::of_pod(waypoint, Some(context.to.ip));
    check(context, false, || WireConnection::tcp(source_end(context, context.to.ip), to(), HBONE_PORT))
}

fn check<'a>(
    context: &CallContext<'a>,
    is_plain_http: bool,
    connection: impl FnOnce() -> WireConnection,
) -> Option<WireCheck<'a>> {
    match context.policies {
        PolicyUse::Enforce => context
            .index
            .may_have_network_policies()
            .then(|| connection().check(context.index).with_payload(is_plain_http)),
        PolicyUse::Ignore => None,
        PolicyUse::Collect(found) => {
            found.borrow_mut().push(connection());
            None
        }
    }
}

fn source_end(context: &CallContext<'_>, to: IpAddr) -> WireEnd {
    match (context.source, &context.call.from) {
        (Some(pod), _) => WireEnd::of_pod(pod, Some(to)),
        (None, CallSource::Pod(key)) => WireEnd::Unknown { ip: None, namespace: Some(key.namespace.clone()) },
        (None, CallSource::Ip(ip)) => WireEnd::of_address(ip.to_canonical(), context.owner_of(ip.to_canonical())),
    }
}

/// Adds the steps and caveats of an outcome. `checks` has the connections that lead to it, and `is_denied` is set if
/// the outcome is their denial.
pub(super) fn describe<T: Trace>(
    context: &CallContext<'_>,
    path: &mut SourcePath<'_, T>,
    checks: &[WireCheck<'_>],
    is_denied: bool,
) {
    if !matches!(context.policies, PolicyUse::Enforce) {
        return;
    }
    let index = context.index;
    let mut caveats: Vec<_> = index
        .withheld_network_policies()
        .map(|kind| {
            Caveat::NetworkPolicy(format!(
                "objects of the kind {} may deny this call, but may not be read; grant the permissions of `mesh-tracer rbac`",
                kind.name()
            ))
        })
        .collect();
    if let Some(check) = checks.first() {
        add_steps(context, &mut path.trace, check, is_denied);
        let doubts = checks.iter().map(|check| check.describe_doubts(index)).filter(|doubts| !doubts.is_empty());
        caveats.extend(doubts.take(MAX_DESCRIBED).flatten().map(Caveat::NetworkPolicy));
        for (side, lifeline) in check.sides.iter().flat_map(|side| Lifeline::ALL.map(|own| (side, own))) {
            // A server answers without DNS, and a call to a pod's address needs none.
            let is_client = side.direction == PolicyDirection::Egress;
            let is_needed = lifeline == Lifeline::Istiod || context.destination_pod().is_none();
            if is_client || lifeline == Lifeline::Istiod {
                caveats.extend(check_lifeline(index, &side.pod, lifeline, is_needed && !side.may_deny()).map(
                    |fault| match fault {
                        LifelineFault::Cut(cut) => Caveat::CutLifeline(cut),
                        LifelineFault::Doubt(text) => Caveat::NetworkPolicy(text),
                    },
                ));
            }
        }
        caveats.extend(find_dns_filter(context, &path.sends).map(Caveat::NetworkPolicy));
    }
    for caveat in caveats {
        if !path.caveats.contains(&caveat) {
            path.caveats.push(caveat);
        }
    }
}

/// Returns a sentence if the client probably dials a name, and a policy may refuse its look-up.
fn find_dns_filter(context: &CallContext<'_>, sends: &ClientBytes) -> Option<String> {
    let client = context.source.filter(|_| context.proxy == Component::SourceProxy)?;
    let host = match (context.destination, sends) {
        (AddressOwner::Service(service), _) => Some(&service.hostname),
        (
            AddressOwner::External,
            ClientBytes::Http { host: MaybeKnown::Known(name), .. }
            | ClientBytes::Tls { sni: MaybeKnown::Known(name), .. },
        ) => name.as_ref(),
        (AddressOwner::External, _) => None,
        _ => return None,
    };
    describe_dns_filter(context.index, client, host.and_then(|host| host.split(':').next()))
}

fn add_steps(context: &CallContext<'_>, trace: &mut impl Trace, check: &WireCheck<'_>, is_denied: bool) {
    for side in &check.sides {
        let mut add = |result: &str, because: &dyn Fn() -> String| {
            trace.add_step(Component::Network, || format!("{}: {result}", check.describe_side(side)), because);
        };
        let denial = || check.describe_denial(context.index, side);
        match &side.decision {
            SideDecision::NotIsolated => {}
            SideDecision::Admitted(rule) => add("allowed", &|| rule.to_string()),
            SideDecision::FromOwnNode => add("allowed", &|| "no NetworkPolicy denies the pod's own node".to_owned()),
            SideDecision::Doubtful(doubt) if !is_denied => add("may be allowed", &|| doubt.to_string()),
            SideDecision::Doubtful(_) => add("may be denied", &denial),
            SideDecision::Denied => add("denied", &denial),
        }
        if is_denied && matches!(side.decision, SideDecision::Doubtful(_) | SideDecision::Denied) {
            trace.set_object(&|| side.find_denying_field());
        }
    }
}
