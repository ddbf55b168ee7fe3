//! What keeps the simulation from following a call through a gateway, and what makes its result doubtful.

use crate::gap::GapKind;
use crate::mesh::facts::{Ingress, Kind, Pod, TlsDemand};
use crate::mesh::gateway::attachment::check_attachment;
use crate::mesh::gateway::certificate::{Certificate, check_client_authority, share_certificate};
use crate::mesh::gateway::listener::{ChainFilter, FilterChain, PortListener};
use crate::mesh::gateway::server::{AnyServer, is_of_istio, rank_host};
use crate::mesh::gateway::virtual_host::find_gateway_host;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::xds::routes::normalize_host;
use crate::walk::context::{CallContext, SourcePath};
use crate::walk::outcome::Caveat;

/// The largest number of gateways in a row, and of outcomes before which another gateway is entered.
const MAX_GATEWAYS: usize = 4;
const MAX_OUTCOMES: usize = 256;

/// The largest number of servers with the same certificate that are searched for a host's routes.
const MAX_TWINS: usize = 4;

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
    let sets = doubt_listener_sets(scope, listener, name.as_deref());
    [ingress, overlap, invalid, sets].into_iter().flatten().map(Caveat::Unsimulated)
}

/// Returns a caveat for TLS that reaches a server for plaintext through a load balancer, which may have ended it.
pub(super) fn doubt_load_balancer(context: &CallContext<'_>, has_tls: bool) -> Option<Caveat> {
    let text = "the load balancer may end the TLS before the gateway, which is not simulated";
    (has_tls && context.passes_load_balancer()).then(|| Caveat::Unsimulated(text.to_owned()))
}

/// Returns a doubt if the call may be meant for a ListenerSet that the facts lack. A dump, an older tape or a role may
/// lack the kind, and the experimental kind XListenerSet is never read.
fn doubt_listener_sets(scope: &ProxyScope<'_>, listener: &PortListener<'_>, name: Option<&str>) -> Option<String> {
    let all =
        listener.chains.iter().map(|chain| chain.server).chain(listener.skipped.iter().map(|(server, _)| *server));
    let mut parents = all.chain(listener.others.iter().copied()).filter_map(AnyServer::parent);
    let gateway = parents.find(|gateway| gateway.set_namespaces.is_some())?;
    let is_served = |chain: &FilterChain<'_>| match (&chain.filter, name) {
        (ChainFilter::Http(servers), Some(name)) => find_gateway_host(scope, servers, name).is_some(),
        _ => true,
    };
    let is_open = scope.index.is_withheld(Kind::ListenerSet)
        || scope.index.count_objects(Kind::ListenerSet) == 0 && !listener.choose_chain(name).is_some_and(is_served);
    is_open.then(|| {
        format!("Gateway {} admits ListenerSets, which may take this call, and the facts have none", gateway.key)
    })
}

/// Returns the caveats of a handshake that succeeds for a current client.
pub(super) fn describe_handshake(scope: &ProxyScope<'_>, server: AnyServer<'_>) -> Vec<Caveat> {
    let describe = |what| format!("{} {what}", server.field(".tls", ".tls.options"));
    let kind = GapKind::UnsimulatedField;
    let mut caveats = match server.tls_demand() {
        TlsDemand::Usual | TlsDemand::NoCurrentVersion => Vec::new(),
        TlsDemand::Tls13 => vec![Caveat::Note(kind, describe("needs TLS 1.3, which the client is assumed to have"))],
        TlsDemand::Ciphers => vec![Caveat::Note(kind, describe("limits the ciphers, which only old clients notice"))],
        TlsDemand::OldCiphers => {
            vec![Caveat::Gap(kind, describe("offers only old ciphers, which the client may lack"))]
        }
    };
    if let Certificate::Unread(key) = check_client_authority(scope.index, server) {
        caveats.push(Caveat::Note(
            GapKind::Facts,
            format!("{key} is assumed to hold the authority for clients' certificates"),
        ));
    }
    caveats
}

/// Returns a note if another server of the port has the same certificate, and lacks the routes for `host`.
pub(super) fn find_shared_certificate<'a>(
    scope: &ProxyScope<'a>,
    listener: &PortListener<'a>,
    server: AnyServer<'a>,
    host: &str,
) -> Option<Caveat> {
    let others = listener.chains.iter().map(|chain| chain.server).filter(|other| !other.is_same(server));
    let twins = others.filter(|other| share_certificate(scope.proxy, server, *other) && other.reads_http());
    let twin = twins.take(MAX_TWINS).find(|twin| find_gateway_host(scope, &[*twin], host).is_none())?;
    let (twin, server) = (twin.field("", ""), server.field("", ""));
    let text = format!(
        "{twin} has the same certificate as {server}: a browser that reuses its connection to the first for a host of \
         the second gets 404; one server for the hosts of both prevents that"
    );
    Some(Caveat::Note(GapKind::Gateway, text))
}
