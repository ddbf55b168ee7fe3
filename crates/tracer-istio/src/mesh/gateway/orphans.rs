//! The Gateways and routes for which `calls` derives no call, with the reason.

use super::ObjectField;
use super::attachment::{Detachment, check_attachment, list_named_gateways, shares_host};
use super::diagnosis::{GatewayFault, explain_detachment};
use super::listener_set::explain_refusal;
use super::server::{AnyServer, find_controller, find_gateways, find_servers, find_service_targets, is_of_istio};
use super::virtual_host::has_http_routes;
use crate::mesh::facts::{Gateway, Kind, ObjectKey};
use crate::mesh::gateway_api::HostRoutes;
use crate::mesh::hosts::hosts_overlap;
use crate::mesh::index::Index;
use crate::mesh::proxy_scope::ProxyScope;
use crate::net::{Ktime, Name};
use crate::verdict::Cause;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// A Gateway that no simulated pod serves, or a route that one of its Gateways does not take.
#[derive(Clone, PartialEq, Debug)]
pub struct Orphan {
    /// The Gateway or the route, with the field that names its pods or its Gateways.
    pub object: ObjectField,
    pub gateway: (Kind, ObjectKey),
    pub fault: OrphanFault,
}

#[derive(Clone, PartialEq, Debug)]
pub enum OrphanFault {
    /// The Gateway has no pod among the facts.
    NoPod,
    /// The Gateway is not among the facts. `namesake` has its name in another namespace or in the other API.
    UnknownGateway { namesake: Option<(Kind, ObjectKey)> },
    /// The Gateway has this class, which is not that of Istio's ingress and egress gateways.
    OtherClass(Name),
    /// No server of the Gateway takes the route, because of `field`.
    Detached { cause: Cause, field: ObjectField, detail: String },
}

/// The servers of each Gateway that has a pod, each with the scope of such a pod.
type ServedGateways<'a> = BTreeMap<(Kind, ObjectKey), Vec<(ProxyScope<'a>, AnyServer<'a>)>>;

/// Returns whether a Gateway of the Gateway API is a waypoint.
pub fn is_waypoint(index: &Index, gateway: &Gateway) -> bool {
    find_controller(index, gateway) == Some("istio.io/mesh-controller")
}

/// Returns the orphans, the Gateways first.
pub fn find_orphans(index: &Index, as_of: Ktime) -> Vec<Orphan> {
    let mut served = ServedGateways::new();
    for pod in find_gateways(index) {
        let scope = ProxyScope::new(index, pod, as_of);
        for server in find_servers(&scope, &find_service_targets(index, pod)) {
            let (kind, key) = server.gateway();
            served.entry((kind, key.clone())).or_default().push((scope, server));
        }
    }
    let of_istio = index.istio_gateways().map(|own| ((Kind::IstioGateway, own.key.clone()), Some(OrphanFault::NoPod)));
    let of_api = index.gateways().map(|own| {
        let fault =
            if is_of_istio(index, own) { OrphanFault::NoPod } else { OrphanFault::OtherClass(own.class.clone()) };
        ((Kind::Gateway, own.key.clone()), (!is_waypoint(index, own)).then_some(fault))
    });
    // Each Gateway, with its fault if it has no pod.
    let mut known: BTreeMap<_, _> = of_istio.chain(of_api).collect();
    let mut orphans = Vec::new();
    for ((kind, key), fault) in known.iter().filter(|(gateway, _)| !served.contains_key(gateway)) {
        let path = if *kind == Kind::Gateway { "spec.gatewayClassName" } else { "spec.selector" };
        let (object, gateway) = (ObjectField::new(*kind, key, path), (*kind, key.clone()));
        orphans.extend(fault.clone().map(|fault| Orphan { object, gateway, fault }));
    }
    // The routes of a ListenerSet share its fate, and that of its Gateway.
    let mut lacking = BTreeMap::new();
    for set in index.listener_sets() {
        let fault = match (known.get(&(Kind::Gateway, set.gateway.clone())), explain_refusal(index, set)) {
            (Some(Some(OrphanFault::NoPod)), Some((field, detail))) => {
                Some(OrphanFault::Detached { cause: Cause::ListenerSetRefused, field, detail })
            }
            (Some(fault), _) => fault.clone(),
            (None, _) => {
                lacking.insert((Kind::ListenerSet, set.key.clone()), (Kind::Gateway, set.gateway.clone()));
                continue;
            }
        };
        known.insert((Kind::ListenerSet, set.key.clone()), fault);
    }
    let by_name: BTreeMap<_, _> = known.keys().map(|gateway| (&gateway.1.name, gateway)).collect();
    let all: BTreeMap<_, _> = index.routes_of_gateways().map(|routes| (routes.object(), routes)).collect();
    for ((kind, key), routes) in all {
        let path = if routes.is_gateway_api() { "spec.parentRefs" } else { "spec.gateways" };
        for gateway in list_named_gateways(index, routes) {
            let gateway = lacking.get(&gateway).cloned().unwrap_or(gateway);
            let fault = match (served.get(&gateway), known.get(&gateway)) {
                (Some(servers), _) => find_detachment(servers, routes),
                (None, Some(fault)) => fault.clone(),
                (None, None) => {
                    Some(OrphanFault::UnknownGateway { namesake: by_name.get(&gateway.1.name).copied().cloned() })
                }
            };
            orphans.extend(fault.map(|fault| Orphan { object: ObjectField::new(kind, key, path), gateway, fault }));
        }
    }
    orphans
}

/// Returns the Gateways that have a server for a host, but no pod.
pub fn find_gateways_without_pod(index: &Index, host: &str, as_of: Ktime) -> Vec<Orphan> {
    let with_host = AnyServer::all(index).filter(|server| server.has_host(host));
    let with_host: BTreeSet<_> = with_host
        .map(|server| server.parent().map_or(server.gateway(), |parent| (Kind::Gateway, &parent.key)))
        .collect();
    let mut orphans = find_orphans(index, as_of);
    orphans.retain(|Orphan { object, .. }| with_host.contains(&(object.kind, &object.key)));
    orphans
}

/// Returns why the server that comes closest does not take the routes. Returns `None` if one takes them.
fn find_detachment<'a>(servers: &[(ProxyScope<'a>, AnyServer<'a>)], routes: &'a HostRoutes) -> Option<OrphanFault> {
    let mut closest: Option<(_, _, _)> = None;
    for (scope, server) in servers {
        let has_host = server.hosts().any(|(_, host)| routes.hosts.iter().any(|own| hosts_overlap(own, host)));
        let has_streams = !routes.tcp.is_empty() || !routes.tls.is_empty();
        let detachment = match check_attachment(scope, *server, routes) {
            Ok(()) if !has_host => None,
            Ok(()) if !shares_host(*server, routes) => Some(Detachment::Namespace),
            Ok(()) if server.reads_http() && has_http_routes(scope, *server, routes) => return None,
            Ok(()) if !server.reads_http() && has_streams => return None,
            other => other.err(),
        };
        let rank = (has_host, detachment.is_none(), detachment);
        if closest.as_ref().is_none_or(|(best, ..)| rank > *best) {
            closest = Some((rank, scope, *server));
        }
    }
    let ((has_host, _, detachment), scope, server) = closest?;
    let GatewayFault { cause, field, detail, .. } = if has_host || detachment.is_some() {
        explain_detachment(scope, routes, server, detachment)
    } else {
        GatewayFault::new(Cause::HostNotServed, server.hosts_field(), "no server has a host of the route".to_owned())
    };
    Some(OrphanFault::Detached { cause, field: field.unwrap_or_else(|| server.field("", "")), detail })
}

impl fmt::Display for Orphan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { object, gateway: (kind, key), fault } = self;
        let subject = if object.kind == *kind {
            format!("Gateway {key}")
        } else {
            format!("{} {} names the {} {key}, which", object.kind_name(), object.key, kind.api_name())
        };
        match fault {
            OrphanFault::NoPod if *kind == Kind::IstioGateway => write!(f, "{subject} selects no gateway's pod"),
            OrphanFault::NoPod => write!(f, "{subject} has no Service with a gateway's pod"),
            OrphanFault::UnknownGateway { namesake: None } => write!(f, "{subject} is not among the objects"),
            OrphanFault::UnknownGateway { namesake: Some((own, other)) } if own == kind => {
                write!(f, "{subject} is not among the objects (did you mean {other}?)")
            }
            OrphanFault::UnknownGateway { namesake: Some((found, other)) }
                if [found, kind].contains(&&Kind::ListenerSet) =>
            {
                write!(f, "{subject} is not among the objects; {other} is a {}", found.api_name())
            }
            OrphanFault::UnknownGateway { namesake: Some((_, other)) } => {
                write!(f, "{subject} is not among the objects; the Gateway {other} belongs to the other API")
            }
            OrphanFault::OtherClass(class) => write!(f, "{subject} has the class {class} and is not simulated"),
            OrphanFault::Detached { field, detail, .. } => write!(f, "{subject} does not take it ({field}: {detail})"),
        }
    }
}
