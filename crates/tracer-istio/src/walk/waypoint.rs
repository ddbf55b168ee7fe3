//! A waypoint between the client's ztunnel and the destination (`docs/ambient.md#waypoints`).
//!
//! A call through a waypoint has two parts: the tunnel from the client's ztunnel to the waypoint, and the waypoint's
//! own connection to an endpoint. The second part is simulated as a call whose source is the waypoint's pod. So the
//! destination sees the identity and the address of the waypoint. `join_parts` makes one outcome of both parts.

mod policies;
mod proxy;

use super::context::{CallContext, SourceCapture, SourcePath, Trace};
use super::hop::{self, SourceEnd};
use super::outcome::{
    ArrivalEnd, Call, CallSource, Caveat, Component, DestinationArrival, ExpectedPath, Hop, HopBytes, HopTarget,
    Outcome, Outcomes,
};
use super::{caveats, left_out, network_policy};
use crate::gap::GapKind;
use crate::mesh::facts::{ObjectKey, Pod};
use crate::mesh::index::AddressOwner;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::RegistryService;
use crate::mesh::waypoint::{self, BypassReason, Waypoint, WaypointScope, WaypointState};
use crate::net::{Endpoint, HBONE_PORT};
use crate::verdict::{Cause, Causes, Reason, Security};
use std::sync::Arc;

/// A waypoint, with one connection to forward.
struct WaypointProxy<'c, 'a> {
    /// The call as the client made it.
    client: &'c CallContext<'a>,
    /// The same call with the waypoint as its source.
    onward: &'c CallContext<'a>,
    scope: WaypointScope<'c, 'a>,
    /// The called Service. `None` if the client called the address of a pod.
    service: Option<&'a Arc<RegistryService>>,
}

/// Follows a connection to a Service or pod that is configured to use `waypoint`. `service` is the called Service, or
/// `None` if the client called the address of a pod.
///
/// Returns whether the client's ztunnel may bypass the waypoint. If so, the caller continues `path` as if there were no
/// waypoint.
pub(super) fn simulate<'a, T: Trace>(
    context: &CallContext<'a>,
    path: &mut SourcePath<'a, T>,
    waypoint: &Waypoint<'a>,
    service: Option<&'a Arc<RegistryService>>,
    out: &mut Outcomes,
) -> bool {
    let Waypoint { key, state } = waypoint;
    if let Some(pod) = find_gone_pod(context, key) {
        out.push(end_at_gone_pod(context, path.clone(), key, pod));
        return false;
    }
    match state {
        WaypointState::Ready(pods) => {
            enter_waypoint(context, path.clone(), key, pods, service, out);
            return false;
        }
        WaypointState::PodUnknown => {
            end_unsimulated(path.clone(), format!("no pod of waypoint {key} is among the facts"), out);
            return false;
        }
        WaypointState::NotReady => {
            end_without_pod(context, path.clone(), key, out);
            return false;
        }
        WaypointState::Doubtful => {
            path.caveats.push(Caveat::Gap(
                GapKind::Waypoint,
                format!(
                    "waypoint {key} has no ready pod, and its Gateway is not among the facts: ztunnel closes the \
                     connection if the Gateway has an address in its status, and bypasses the waypoint if not"
                ),
            ));
            end_without_pod(context, path.clone(), key, out);
            add_bypass_step(context, path, key, BypassReason::NoAddress);
        }
        // The namespace's waypoint usually serves only Services.
        WaypointState::Ignored(BypassReason::WaypointFor) if service.is_none() => {}
        WaypointState::Ignored(BypassReason::Missing) if !waypoint::knows_gateways(context.index) => {
            let text = format!(
                "a label requests waypoint {key}, but no Gateway, pod or Service of it is among the facts; ztunnel \
                 bypasses a waypoint that does not exist"
            );
            path.caveats.push(Caveat::Gap(GapKind::Waypoint, text));
        }
        WaypointState::Ignored(reason) => add_bypass_step(context, path, key, *reason),
    }
    true
}

/// Follows a gateway's connection to a Service that has the label `istio.io/ingress-use-waypoint`. The gateway opens a
/// tunnel to the waypoint for the Service's address. Returns whether it connects to the endpoints instead.
pub(super) fn simulate_from_gateway<'a, T: Trace>(
    context: &CallContext<'a>,
    path: &SourcePath<'a, T>,
    (service, port): (&'a Arc<RegistryService>, u16),
    out: &mut Outcomes,
) -> bool {
    let Some(address) = service.addresses.first().filter(|_| context.source.is_some_and(|pod| pod.is_gateway())) else {
        return true;
    };
    let mut call = Call { to: Endpoint::new(address.addr(), port), ..context.call.clone() };
    let Some(waypoint) = waypoint::find_gateway_waypoint(context.index, service) else { return true };
    let forwarded = path.decisions.forwarded.as_ref();
    if let Some(known) =
        forwarded.filter(|new| new.changed_headers.is_empty() && new.host.as_deref() == path.sends.host())
    {
        call.request = Some(Arc::clone(&known.head));
    } else if path.decisions.rewrites() && call.request.take().is_some() {
        call.circumstances.any_request = true;
    }
    let (to, destination) = (call.to, AddressOwner::Service(service));
    let context = CallContext { call: &call, to, destination, caveats: Vec::new(), ..*context };
    simulate(&context, &mut path.clone(), &waypoint, Some(service), out)
}

fn add_bypass_step<T: Trace>(
    context: &CallContext<'_>,
    path: &mut SourcePath<'_, T>,
    key: &ObjectKey,
    reason: BypassReason,
) {
    path.trace.add_step(context.proxy, || format!("bypasses waypoint {key}"), || reason.describe(key));
}

fn end_without_pod<'a, T: Trace>(
    context: &CallContext<'a>,
    mut path: SourcePath<'a, T>,
    key: &ObjectKey,
    out: &mut Outcomes,
) {
    let decision = || format!("waypoint {key} has no ready pod: closed");
    path.trace.add_step(context.proxy, decision, || "the label istio.io/use-waypoint");
    let status = path.decisions.took_http_chain.then_some(503);
    let end = SourceEnd::new(Reason::NoHealthyUpstream, Some(Cause::WaypointNotReady), status);
    hop::end_at_source(context, path, end, out);
}

/// If ztunnel was seen to connect to a deleted pod of the waypoint, returns this pod and the address of the tunnel.
fn find_gone_pod<'a>(context: &CallContext<'a>, waypoint: &ObjectKey) -> Option<(&'a ObjectKey, Endpoint)> {
    let ip = context.call.circumstances.tunnel_to_gone_pod?;
    match context.index.address_owner(ip, context.as_of) {
        AddressOwner::Tombstone(pod) if waypoint::is_pod_of(pod, waypoint) => {
            Some((&pod.key, Endpoint::new(ip, HBONE_PORT)))
        }
        _ => None,
    }
}

fn end_at_gone_pod<'a, T: Trace>(
    context: &CallContext<'a>,
    mut path: SourcePath<'a, T>,
    waypoint: &ObjectKey,
    (pod, tunnel): (&ObjectKey, Endpoint),
) -> Outcome {
    caveats::add_caveats(context, &mut path, std::iter::empty());
    path.trace.add_step(
        Component::Network,
        || format!("waypoint {waypoint} cannot be reached at {tunnel}"),
        || format!("Pod {pod} had this IP and no longer exists"),
    );
    let hop = Hop { to: HopTarget::OneOf(vec![tunnel]), via: vec![tunnel], begins: HopBytes::Hbone, cluster: None };
    let causes = Causes::from([Cause::WaypointNotReady]);
    Outcome { causes, ..uncertain_outcome(path, Reason::StalePodIp, hop, None) }
}

/// Returns an outcome in which the security of the connection to the destination is unknown.
fn uncertain_outcome<T: Trace>(
    path: SourcePath<'_, T>,
    reason: Reason,
    hop: Hop,
    arrival: Option<DestinationArrival>,
) -> Outcome {
    let SourcePath { sends, trace, caveats, decisions } = path;
    let path = ExpectedPath {
        captured: true,
        source_sniffs: false,
        source_gives_up: false,
        http_chain: false,
        proxies: [Component::Waypoint].into(),
        proxy_answers: None,
        hop: Some(hop),
        arrival,
    };
    let (causes, security) = (Causes::new(), Security::Unknown);
    Outcome {
        reason,
        causes,
        security,
        sends,
        path,
        routing: decisions.routing(),
        gateways: Vec::new(),
        steps: trace.into_steps(),
        caveats,
    }
}

/// Adds the outcome of a path on which the waypoint's next step is not simulated. The outcome assumes that the waypoint
/// delivers the call. `why` becomes a caveat.
fn end_unsimulated<T: Trace>(mut path: SourcePath<'_, T>, why: String, out: &mut Outcomes) {
    path.caveats.push(Caveat::Gap(GapKind::Waypoint, why));
    let hop = Hop { to: HopTarget::Unknown, via: Vec::new(), begins: HopBytes::Hbone, cluster: None };
    out.push(uncertain_outcome(
        path,
        Reason::AmbientHbone,
        hop,
        Some(DestinationArrival::at_proxy(ArrivalEnd::Delivered)),
    ));
}

/// Follows the call through the tunnel to one of the waypoint's `pods`, and from the waypoint to the destination.
fn enter_waypoint<'a, T: Trace>(
    context: &CallContext<'a>,
    mut tunnel: SourcePath<'a, T>,
    key: &ObjectKey,
    pods: &[&'a Arc<Pod>],
    service: Option<&'a Arc<RegistryService>>,
    out: &mut Outcomes,
) {
    // All pods of a waypoint have the same identity and configuration, so simulating one pod is enough.
    let Some(pod) = pods.first().copied() else { return };
    let ips = pods.iter().flat_map(|pod| pod.ips.iter());
    let via: Vec<_> = ips.map(|ip| Endpoint::new(*ip, HBONE_PORT)).collect();
    tunnel.trace.add_step(context.proxy, || format!("to waypoint {key}: HBONE"), || "the label istio.io/use-waypoint");
    caveats::add_caveats(context, &mut tunnel, std::iter::empty());
    left_out::add_caveats(context, &mut tunnel, &[], None);
    if !pass_network_policies(context, &mut tunnel, pods, &via, out) {
        return;
    }

    let call = Call { from: CallSource::Pod(pod.key.clone()), ..context.call.clone() };
    let onward =
        CallContext { call: &call, source: Some(pod), proxy: Component::Waypoint, caveats: Vec::new(), ..*context };
    let path = SourcePath::new(&onward, tunnel.sends.clone(), T::default(), SourceCapture::Ztunnel);
    let mut outcomes = Outcomes::new();
    if pod.is_waypoint() {
        let home = service.map(|service| &service.key).or(context.destination_pod().map(|pod| &pod.key));
        if let Some(ObjectKey { namespace, .. }) = home.filter(|home| home.namespace != key.namespace)
            && context.index.gateway(key).is_none()
        {
            let text = format!("the facts lack the Gateway of waypoint {key}, which must admit namespace {namespace}");
            tunnel.caveats.push(Caveat::Gap(GapKind::Waypoint, text));
        }
        let scope = WaypointScope::new(key, ProxyScope::new(context.index, pod, context.as_of));
        tunnel.caveats.extend(caveats::find_waypoint_extension_caveats(&scope, service.map(AsRef::as_ref)));
        WaypointProxy { client: context, onward: &onward, scope, service }.choose_filter_chain(path, &mut outcomes);
    } else {
        let why = format!("waypoint {key} is not Istio's own proxy: its routes and policies are not simulated");
        end_unsimulated(path, why, &mut outcomes);
    }
    out.extend(outcomes.into_iter().map(|outcome| join_parts(&tunnel, &via, outcome)));
}

/// Adds the outcome in which NetworkPolicies deny the tunnel to the waypoint. Returns whether the tunnel may reach one
/// of the waypoint's `pods`.
fn pass_network_policies<'a, T: Trace>(
    context: &CallContext<'a>,
    tunnel: &mut SourcePath<'a, T>,
    pods: &[&'a Arc<Pod>],
    via: &[Endpoint],
    out: &mut Outcomes,
) -> bool {
    let mut checks: Vec<_> = pods.iter().filter_map(|pod| network_policy::check_tunnel(context, pod)).collect();
    let is_checked = !checks.is_empty();
    if let Some((check, side)) = checks.iter().find_map(|check| Some((check, check.possible_denial()?))) {
        let mut denied = tunnel.clone();
        network_policy::describe(context, &mut denied, std::slice::from_ref(check), true);
        let hop = Hop { to: HopTarget::OneOf(via.to_vec()), via: via.to_vec(), begins: HopBytes::Hbone, cluster: None };
        let causes = Causes::from([side.cause()]);
        out.push(Outcome { causes, ..uncertain_outcome(denied, Reason::NetworkPolicyDenied, hop, None) });
    }
    checks.retain(|check| check.denial().is_none());
    network_policy::describe(context, tunnel, &checks, false);
    !is_checked || !checks.is_empty()
}

/// Makes one outcome from the two parts of a call. `tunnel` is the path from the client to the waypoint, and `onward`
/// is an outcome of the waypoint's own call. `via` has the addresses of the waypoint.
fn join_parts<T: Trace>(tunnel: &SourcePath<'_, T>, via: &[Endpoint], onward: Outcome) -> Outcome {
    let Outcome {
        reason,
        causes,
        security,
        sends,
        path,
        routing,
        gateways,
        steps: onward_steps,
        caveats: onward_caveats,
    } = onward;
    let mut steps = tunnel.trace.clone().into_steps();
    steps.extend(onward_steps);
    let mut caveats = tunnel.caveats.clone();
    caveats.extend(onward_caveats.into_iter().filter(|caveat| !tunnel.caveats.contains(caveat)));
    let (to, arrival, security) = if let Some(hop) = path.hop {
        // The tunnel to the waypoint always has mutual TLS. So the call is as secure as the waypoint's own connection.
        (hop.to, path.arrival, security)
    } else {
        let arrival =
            DestinationArrival { at: Component::Waypoint, ..DestinationArrival::at_proxy(ArrivalEnd::NotForwarded) };
        (HopTarget::OneOf(via.to_vec()), Some(arrival), Security::MutualTls)
    };
    let hop = Some(Hop { to, via: via.to_vec(), begins: HopBytes::Hbone, cluster: None });
    let mut path = ExpectedPath { hop, arrival, ..path };
    if !path.enters_waypoint() {
        path.proxies.insert(0, Component::Waypoint);
    }
    Outcome { reason, causes, security, sends, path, routing, gateways, steps, caveats }
}
