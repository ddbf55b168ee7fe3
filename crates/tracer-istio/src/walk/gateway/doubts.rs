//! What keeps the simulation from following a call through a gateway, and what makes its result doubtful.

use crate::gap::GapKind;
use crate::mesh::facts::{Ingress, Kind, Pod};
use crate::mesh::gateway::attachment::check_attachment;
use crate::mesh::gateway::listener::{ChainFilter, PortListener};
use crate::mesh::gateway::server::{AnyServer, is_of_istio, rank_host};
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::xds::routes::normalize_host;
use crate::walk::context::{CallContext, SourcePath};
use crate::walk::outcome::Caveat;

/// The largest number of gateways in a row, and of outcomes before which another gateway is entered.
const MAX_GATEWAYS: usize = 4;
const MAX_OUTCOMES: usize = 256;

const NEEDED_KINDS: [Kind; 5] =
    [Kind::IstioGateway, Kind::Gateway, Kind::GatewayClass, Kind::ReferenceGrant, Kind::Ingress];

pub(super) fn describe(pod: &Pod) -> String {
    format!("the gateway {}/{}", pod.key.namespace, pod.workload.name)
}

/// Returns why the simulation must end at this gateway. `outcomes` is the number of outcomes so far.
pub(super) fn find_obstacle<T>(
    context: &CallContext<'_>,
    path: &SourcePath<'_, T>,
    pod: &Pod,
    outcomes: usize,
) -> Option<Caveat> {
    let index = context.index;
    let own = pod
        .gateway_name()
        .map(|name| (name, index.gateways_in(&pod.key.namespace).iter().find(|own| own.key.name == *name)));
    let (kind, what) = match own {
        _ if NEEDED_KINDS.iter().any(|kind| index.is_withheld(*kind)) => {
            (GapKind::Permission, "has Gateways and grants that may not be read".to_owned())
        }
        _ if index.lacks_gateway_routes() => {
            (GapKind::Gateway, "has routes that only the daemons on the nodes of gateways keep".to_owned())
        }
        Some((name, None)) => {
            (GapKind::Gateway, format!("belongs to the Gateway {name}, which is not among the facts"))
        }
        Some((_, Some(gateway))) if !is_of_istio(index, gateway) => {
            (GapKind::Gateway, format!("has the class {}, which is not simulated", gateway.class))
        }
        // A dump of a cluster may lack the kind.
        None if index.count_objects(Kind::IstioGateway) + index.count_objects(Kind::Gateway) == 0 => {
            (GapKind::Gateway, "gets its listeners from Gateways, and the facts have none".to_owned())
        }
        _ if path.decisions.rewrites() => {
            (GapKind::Gateway, "gets a request that an earlier route has rewritten, which is not simulated".to_owned())
        }
        _ if context.passed.len() >= MAX_GATEWAYS || outcomes > MAX_OUTCOMES => {
            (GapKind::Limit, "is behind more gateways or routes than are simulated".to_owned())
        }
        _ => return None,
    };
    Some(Caveat::Gap(kind, format!("{} {what}", describe(pod))))
}

/// Returns the caveats of a call for `name` on this listener. `server` has the connection, if one does.
pub(super) fn find_doubts<'a>(
    scope: &ProxyScope<'a>,
    listener: &PortListener<'a>,
    server: Option<AnyServer<'a>>,
    name: Option<&str>,
) -> impl Iterator<Item = Caveat> + use<> {
    let name = name.map(normalize_host);
    let is_for_call = |ingress: &&Ingress| {
        ingress.class.as_ref().is_some_and(|class| class.contains("istio"))
            && name.as_ref().is_none_or(|name| ingress.hosts.iter().any(|host| rank_host(host, name).is_some()))
    };
    let ingress = scope.index.ingresses().filter(is_for_call).map(|ingress| &ingress.key).min();
    let ingress = ingress.map(|key| format!("Ingress {key} may add routes to the gateway, and is not simulated"));
    let overlap = server.is_none().then(|| listener.find_overlap()).flatten();
    let overlap = overlap.map(|_| "a gateway that had a valid listener on this port before keeps that one".to_owned());
    let chain = listener.chains.iter().find(|chain| server.is_some_and(|server| server.is_same(chain.server)));
    let servers =
        chain.map_or(&[][..], |chain| if let ChainFilter::Http(servers) = &chain.filter { servers } else { &[] });
    let mut invalid = scope.index.routes_with_invalid_regex();
    let invalid = invalid.find(|routes| servers.iter().any(|server| check_attachment(scope, *server, routes).is_ok()));
    let invalid = invalid.map(|routes| {
        format!("{routes} has a regular expression that cannot be parsed; if Envoy gets an invalid one, it keeps all previous routes of the port")
    });
    [ingress, overlap, invalid].into_iter().flatten().map(Caveat::Unsimulated)
}

/// Returns a caveat for TLS that reaches a server for plaintext through a load balancer, which may have ended it.
pub(super) fn doubt_load_balancer(context: &CallContext<'_>, has_tls: bool) -> Option<Caveat> {
    let text = "the load balancer may end the TLS before the gateway, which is not simulated";
    (has_tls && context.passes_load_balancer()).then(|| Caveat::Unsimulated(text.to_owned()))
}
