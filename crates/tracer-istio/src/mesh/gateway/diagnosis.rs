//! The object and the field that explain why a gateway has no listener, filter chain or virtual host for a call.

use super::attachment::{Detachment, check_attachment, find_source, resolve_gateway_name};
use super::certificate::certificate_field;
use super::listener::{ChainFilter, Omission, PortListener};
use super::listener_set::explain_refusal;
use super::server::{AnyServer, has_service, rank_host};
use super::virtual_host::find_gateway_host;
use super::{ObjectField, RouteSummary};
use crate::mesh::facts::Kind;
use crate::mesh::gateway_api::HostRoutes;
use crate::mesh::proxy_scope::ProxyScope;
use crate::verdict::Cause;

/// The number of hosts or ports that a text lists.
const MAX_LISTED: usize = 4;

/// Why a gateway ends a call.
#[derive(Clone, Debug)]
pub(crate) struct GatewayFault {
    pub(crate) cause: Cause,
    pub(crate) field: Option<ObjectField>,
    /// What is wrong with the field.
    pub(crate) detail: String,
    /// The server that would take the call without this fault.
    pub(crate) server: Option<ObjectField>,
    /// The routes that would take it.
    pub(crate) route: Option<RouteSummary>,
}

impl GatewayFault {
    pub(crate) fn new(cause: Cause, field: impl Into<Option<ObjectField>>, detail: String) -> Self {
        Self { cause, field: field.into(), detail, server: None, route: None }
    }

    fn at(self, server: AnyServer<'_>) -> Self {
        Self { server: Some(server.field("", "")), ..self }
    }
}

/// Explains why nothing listens on a port. `name` is the call's Host or server name.
pub(crate) fn explain_closed_port<'a>(
    scope: &ProxyScope<'a>,
    listener: &PortListener<'a>,
    port: u16,
    name: Option<&str>,
) -> GatewayFault {
    let skipped = listener.skipped.iter().min_by_key(|(server, _)| !name.is_some_and(|name| server.has_host(name)));
    if let Some((server, omission)) = skipped {
        return explain_omission(scope, *server, omission, name);
    }
    // A server that names the host on another port is closer to the user's intent than a stranger with `*`.
    let names_host = |server: &&AnyServer<'a>| rank_server(**server, name).is_some_and(|rank| rank > 0);
    let own = listener.others.iter().find(names_host);
    let stranger = find_unselected(scope, listener, port, name).filter(|_| own.is_none());
    stranger.unwrap_or_else(|| {
        let Some(server) = own.or(listener.others.first()) else {
            let detail = format!("no Gateway selects Pod {}", scope.proxy.key);
            return GatewayFault::new(Cause::GatewaySelectsNoPod, None, detail);
        };
        let ports = listener.others.iter().flat_map(|server| server.target_ports(scope.index, &listener.targets));
        let detail = format!("no server leads to port {port} of the pod, only to {}", list(ports));
        GatewayFault::new(Cause::PortWithoutServer, server.field(".port.number", ".port"), detail)
    })
}

/// Explains why no filter chain takes a connection with this server name.
pub(crate) fn explain_missing_chain<'a>(
    scope: &ProxyScope<'a>,
    listener: &PortListener<'a>,
    port: u16,
    name: Option<&str>,
) -> GatewayFault {
    let served = || list(listener.chains.iter().flat_map(|chain| &chain.names));
    let first = listener.chains.first().map(|chain| chain.server.hosts_field());
    let Some(name) = name else {
        let detail = format!("the client sends no server name, and the gateway needs one of {}", served());
        return GatewayFault::new(Cause::ServerNameMissing, first, detail);
    };
    let mut forwarding = listener.chains.iter().map(|chain| chain.server).filter(|server| server.has_host(name));
    let own =
        find_skipped(scope, listener, name).or_else(|| Some(explain_missing_route(scope, &[forwarding.next()?], name)));
    own.or_else(|| find_unselected(scope, listener, port, Some(name))).unwrap_or_else(|| {
        let detail = format!("the port takes only the server names {}", served());
        GatewayFault::new(Cause::ServerNameUnknown, first, detail)
    })
}

/// Explains why `servers`, which have the connection, lack a virtual host for a request.
pub(crate) fn explain_missing_host<'a>(
    scope: &ProxyScope<'a>,
    listener: &PortListener<'a>,
    servers: &[AnyServer<'a>],
    (port, host): (u16, &str),
) -> GatewayFault {
    let first = servers[0];
    if let Some(other) = listener.choose_chain(Some(host)).filter(|other| !other.server.is_same(first))
        && let ChainFilter::Http(others) = &other.filter
        && first.tls_mode().is_some()
        && find_gateway_host(scope, others, host).is_some()
    {
        let detail =
            format!("the connection's server name chose this server, but {} has the Host", other.server.field("", ""));
        return GatewayFault::new(Cause::ConnectionReused, first.hosts_field(), detail);
    }
    let matching: Vec<_> = servers.iter().copied().filter(|server| server.has_host(host)).collect();
    let missing_route = (!matching.is_empty()).then(|| explain_missing_route(scope, &matching, host));
    // A skipped or unselected server is at fault if it is the one that the host's routes name.
    let names_host = matching.iter().any(|server| rank_server(*server, Some(host)).is_some_and(|rank| rank > 0));
    let other = || find_skipped(scope, listener, host).or_else(|| find_unselected(scope, listener, port, Some(host)));
    let is_weak = |own: &GatewayFault| !names_host && matches!(own.cause, Cause::RouteMissing | Cause::RouteNotBound);
    let has_routes = |server: AnyServer<'a>| find_gateway_host(scope, &[server], host).is_some();
    if let Some((server, omission)) =
        listener.skipped.iter().find(|(server, _)| server.has_host(host) && has_routes(*server))
    {
        return explain_omission(scope, *server, omission, Some(host));
    }
    match missing_route {
        Some(own) if is_weak(&own) => other().unwrap_or(own),
        Some(own) => own,
        None => other().unwrap_or_else(|| {
            let served = list(servers.iter().flat_map(|server| server.hosts()).map(|(_, host)| host));
            GatewayFault::new(
                Cause::HostNotServed,
                first.hosts_field(),
                format!("this port has only the hosts {served}"),
            )
        }),
    }
}

fn rank_server(server: AnyServer<'_>, name: Option<&str>) -> Option<usize> {
    server.hosts().filter_map(|(_, host)| rank_host(host, name?)).max()
}

fn find_skipped<'a>(scope: &ProxyScope<'a>, listener: &PortListener<'a>, name: &str) -> Option<GatewayFault> {
    let (server, omission) = listener.skipped.iter().find(|(server, _)| server.has_host(name))?;
    Some(explain_omission(scope, *server, omission, Some(name)))
}

fn explain_omission<'a>(
    scope: &ProxyScope<'a>,
    server: AnyServer<'a>,
    omission: &Omission<'a>,
    name: Option<&str>,
) -> GatewayFault {
    let earlier =
        |other: &AnyServer<'_>, what: &str| format!("istiod skips it, because {} has {what}", other.field("", ""));
    let (field, detail) = match omission {
        Omission::ProtocolOf(other) => {
            (server.field(".port.protocol", ".protocol"), earlier(other, &format!("this port as {}", other.protocol())))
        }
        Omission::HostOf(other) => (server.hosts_field(), earlier(other, "one of these hosts on this port")),
        Omission::PortNameOf(other) => (server.field(".port.name", ".name"), earlier(other, "this port name")),
        Omission::Invalid => (
            server.field(".port.protocol", ".protocol"),
            format!("istiod builds no server for the protocol {} with these TLS settings", server.protocol()),
        ),
        Omission::Privileged => (
            server.field(".port.number", ".port"),
            "the pod is unprivileged, so it cannot listen below port 1024; the Service needs a higher targetPort"
                .to_owned(),
        ),
        Omission::Bind => (server.field(".bind", ""), "the server listens only on another address".to_owned()),
        Omission::Certificate(why) => {
            return GatewayFault::new(Cause::CertificateMissing, certificate_field(server), why.clone()).at(server);
        }
        Omission::Authority(why) => {
            let field =
                server.parent().map(|gateway| ObjectField::new(Kind::Gateway, &gateway.key, "spec.tls.frontend"));
            return GatewayFault::new(Cause::AuthorityMissing, field, why.clone()).at(server);
        }
        Omission::NoRoute => {
            let own = name.or(server.hosts().next().map(|(_, host)| host)).unwrap_or("*");
            let diagnosis = explain_missing_route(scope, &[server], own);
            if diagnosis.cause != Cause::RouteMissing {
                return diagnosis;
            }
            let detail = "no tcp or tls route attaches to it, so it has no filter chain".to_owned();
            return GatewayFault::new(Cause::ServerWithoutRoute, server.field("", ""), detail).at(server);
        }
    };
    GatewayFault::new(Cause::ServerRefused, field, detail).at(server)
}

/// Finds a ListenerSet that has the name, and that a Gateway of this pod does not admit.
fn find_refused_set(scope: &ProxyScope<'_>, listener: &PortListener<'_>, name: &str) -> Option<GatewayFault> {
    let index = scope.index;
    let refused = index.listener_sets().filter_map(|set| {
        set.listeners.iter().find_map(|listener| rank_host(listener.hostname.as_ref()?, name))?;
        let gateway = index.gateway(&set.gateway)?;
        listener.targets.iter().find(|target| has_service(index, gateway, target.service))?;
        Some((&set.key, explain_refusal(index, set)?))
    });
    let (_, (field, detail)) = refused.min_by_key(|(key, _)| *key)?;
    Some(GatewayFault::new(Cause::ListenerSetRefused, field, detail))
}

/// Finds a Gateway that has the name and the port, but selects no pod at all, or a ListenerSet that is not admitted.
fn find_unselected<'a>(
    scope: &ProxyScope<'a>,
    listener: &PortListener<'a>,
    port: u16,
    name: Option<&str>,
) -> Option<GatewayFault> {
    if let Some(fault) = name.and_then(|name| find_refused_set(scope, listener, name)) {
        return Some(fault);
    }
    let index = scope.index;
    let is_called =
        |number| number == port || listener.targets.iter().any(|own| own.port == number && own.target == port);
    let candidates = index.istio_gateways().filter(|gateway| !gateway.selector.selects(&scope.proxy.labels));
    let servers = candidates.flat_map(AnyServer::of_istio).filter(|server| is_called(server.port()));
    let mut servers: Vec<_> = servers.filter(|server| name.is_none_or(|name| server.has_host(name))).collect();
    // A server with `*` has every name, so it is meant only if the name's routes say so, or if no other server exists.
    let is_named_by_routes = |server: &AnyServer<'a>, name: &str| {
        let mut routes = index.routes_for_gateway_host(name).flat_map(|(_, routes)| routes.iter());
        let key = server.gateway().1;
        routes.any(|routes| list_gateways(scope, routes).contains(&(&key.namespace, &key.name)))
    };
    servers.retain(|server| {
        let is_meant = |name| rank_server(*server, Some(name)) > Some(0) || is_named_by_routes(server, name);
        listener.chains.is_empty() || name.is_none_or(is_meant)
    });
    servers.sort_by_key(|server| (std::cmp::Reverse(rank_server(*server, name)), server.gateway().1));
    servers.into_iter().take(MAX_LISTED).find_map(|server| {
        let AnyServer::Istio(gateway, _) = server else { return None };
        if index.gateway_pods().any(|pod| gateway.selector.selects(&pod.labels)) {
            return None;
        }
        let differences = gateway.selector.iter().filter_map(|(key, value)| match scope.proxy.labels.get(key) {
            Some(own) if own == value => None,
            Some(own) => Some(format!("{key}={value}, but the pod has {key}={own}")),
            None => Some(format!("{key}={value}, but the pod lacks this label")),
        });
        let field = ObjectField::new(Kind::IstioGateway, &gateway.key, "spec.selector");
        Some(
            GatewayFault::new(Cause::GatewaySelectsNoPod, field, format!("it selects {}", list(differences)))
                .at(server),
        )
    })
}

/// Explains why no route for a host attaches to one of these servers, which all have the host.
fn explain_missing_route<'a>(scope: &ProxyScope<'a>, servers: &[AnyServer<'a>], host: &str) -> GatewayFault {
    let for_host = scope.index.routes_for_gateway_host(host);
    let candidates = for_host.flat_map(|(rank, routes)| routes.iter().map(move |routes| (rank, &**routes)));
    let pairs = candidates.flat_map(|(rank, routes)| servers.iter().map(move |server| (rank, routes, *server)));
    let judged = pairs.filter_map(|(rank, routes, server)| {
        let is_offered = |(own, name): (Option<&str>, &str)| {
            own.is_none_or(|own| *own == *routes.key.namespace) && rank_host(name, host).is_some()
        };
        let detachment = match check_attachment(scope, server, routes) {
            Ok(()) if !server.hosts().any(is_offered) => Some(Detachment::Namespace),
            other => other.err(),
        };
        let is_near = names_namesake(scope, routes, server);
        // A route with a wildcard that names another gateway is that gateway's business.
        // Anyone can send the name of a Service as Host, and the routes for that name are not meant for the gateway.
        let is_public = rank == usize::MAX && !host.ends_with(scope.index.domain().suffix());
        let is_stranger = detachment == Some(Detachment::OtherGateway) && !is_public && !is_near;
        (!is_stranger).then_some(((detachment.is_none(), detachment, is_near, rank), routes, server))
    });
    let Some(((_, detachment, ..), routes, server)) =
        judged.reduce(|best, own| if own.0 > best.0 { own } else { best })
    else {
        let kinds =
            if servers[0].as_listener().is_some() { "no route of the Gateway API" } else { "no VirtualService" };
        let detail = format!("the server has this host, but {kinds} has it");
        return GatewayFault::new(Cause::RouteMissing, servers[0].hosts_field(), detail).at(servers[0]);
    };
    explain_detachment(scope, routes, server, detachment).at(server)
}

/// Returns the Gateways that routes name, as `namespace/name`.
fn list_gateways<'r>(scope: &ProxyScope<'r>, routes: &'r HostRoutes) -> Vec<(&'r str, &'r str)> {
    if let Some((_, route)) = find_source(scope.index, routes) {
        return route.gateways.iter().map(|parent| (&*parent.key.namespace, &*parent.key.name)).collect();
    }
    let names = routes.gateways.iter().filter(|name| **name != "mesh");
    names.map(|name| resolve_gateway_name(name, &routes.key.namespace)).collect()
}

/// Returns whether routes name a Gateway with the name of the server's, in any namespace.
fn names_namesake<'r>(scope: &ProxyScope<'r>, routes: &'r HostRoutes, server: AnyServer<'_>) -> bool {
    list_gateways(scope, routes).iter().any(|(_, name)| **name == *server.gateway().1.name)
}

/// `None`: the routes attach, but none of them is for this server.
pub(crate) fn explain_detachment<'a>(
    scope: &ProxyScope<'a>,
    routes: &'a HostRoutes,
    server: AnyServer<'a>,
    detachment: Option<Detachment>,
) -> GatewayFault {
    let ((kind, key), gateway) = (routes.object(), server.gateway().1);
    let own = |path: &str| ObjectField::new(kind, key, path);
    let (cause, field, detail) = match detachment {
        Some(Detachment::OtherGateway) => {
            let named = list_gateways(scope, routes);
            let named = if named.is_empty() {
                "no Gateway".to_owned()
            } else {
                list(named.iter().map(|(namespace, name)| format!("{namespace}/{name}")))
            };
            let is_other_api = routes.is_gateway_api() != server.as_listener().is_some();
            let detail = if is_other_api && names_namesake(scope, routes, server) {
                format!("the Gateway {gateway} belongs to the other API, and takes no {}", kind.name())
            } else {
                format!("it names {named}, but the host is on the {} {gateway}", server.gateway().0.api_name())
            };
            (
                Cause::RouteNotBound,
                own(if routes.is_gateway_api() { "spec.parentRefs" } else { "spec.gateways" }),
                detail,
            )
        }
        Some(Detachment::OtherListener(at)) => {
            let name = server.as_listener().map_or("", |listener| &listener.name);
            let detail = format!("its sectionName or port leaves out the listener {name} on port {}", server.port());
            (Cause::RouteNotBound, own(&format!("spec.parentRefs[{at}]")), detail)
        }
        Some(Detachment::Kind) => {
            let has_kinds = server.as_listener().is_some_and(|listener| listener.kinds.is_some());
            let field = server.field("", if has_kinds { ".allowedRoutes.kinds" } else { ".protocol" });
            (Cause::RouteNotAllowed, field, format!("the listener does not take the kind of {}", own("")))
        }
        Some(Detachment::Namespace) => {
            let detail = format!("it takes no routes of the namespace {}, such as {}", key.namespace, own(""));
            (Cause::RouteNotAllowed, server.field(".hosts", ".allowedRoutes.namespaces"), detail)
        }
        Some(Detachment::Hidden) => {
            let detail = format!("istiod does not show it to the gateway's namespace {}", scope.proxy.key.namespace);
            (Cause::RouteNotExported, own(if routes.is_gateway_api() { "" } else { "spec.exportTo" }), detail)
        }
        Some(Detachment::Invalid) => {
            let mut unread = scope.index.unread_of(kind, key).into_iter().flat_map(|object| &object.values);
            let part = unread.find(|value| value.field == "spec.rules").map_or("a rule", |value| &value.value);
            (
                Cause::RouteInvalid,
                own("spec.rules"),
                format!("istiod ignores the route, because it does not support {part}"),
            )
        }
        None if routes.http.is_empty() && !scope.index.delegates_of(key).is_empty() && kind == Kind::VirtualService => {
            let detail = format!(
                "its delegates give no route: {} must exist, be exported to it, and have no hosts",
                list(scope.index.delegates_of(key).iter())
            );
            (Cause::RouteMissing, own("spec.http[*].delegate"), detail)
        }
        None => {
            let list = match (routes.is_gateway_api(), server.reads_http(), server.tls_mode()) {
                (true, ..) => "spec.rules",
                (_, true, _) => "spec.http",
                (_, false, Some(_)) if !server.ends_tls() => "spec.tls",
                _ => "spec.tcp",
            };
            let detail =
                format!("none of these routes is for this call on port {} of the Gateway {gateway}", server.port());
            (Cause::RouteNotBound, own(list), detail)
        }
    };
    GatewayFault {
        route: Some(RouteSummary::new(scope.index, routes, None)),
        ..GatewayFault::new(cause, field, detail)
    }
}

/// Joins the first different items.
fn list(items: impl Iterator<Item = impl ToString>) -> String {
    let mut listed: Vec<String> = Vec::new();
    for item in items.map(|item| item.to_string()) {
        if listed.len() == MAX_LISTED && !listed.contains(&item) {
            return listed.join(", ") + " and more";
        }
        listed.extend(Some(item).filter(|item| !listed.contains(item)));
    }
    if listed.is_empty() { "none".to_owned() } else { listed.join(", ") }
}
