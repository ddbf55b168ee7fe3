//! Changes for a call that a gateway ends.
//!
//! A change at a gateway publishes something. So a change must complete what an object already asks for, and it becomes
//! a patch only if it publishes nothing but the route of the call, on the call's host. Otherwise it is only advice. No
//! change admits a namespace to a listener, or chooses the pods of a Gateway.

use super::context::FixContext;
use super::{Proposal, ProposedObject, Weakening};
use crate::mesh::facts::{
    BackendHost, ExportTo, Fact, GatewayRoute, GatewayRouteRules, HttpMatch, Kind, ObjectKey, ReferenceGrant,
    RouteDestination, StringMatch, VirtualService,
};
use crate::mesh::gateway::attachment::{find_forbidden_backend, find_source, names_server, resolve_gateway_name};
use crate::mesh::gateway::server::AnyServer;
use crate::mesh::gateway_api::HostRoutes;
use crate::mesh::hosts::is_subset_of;
use crate::mesh::index::Index;
use crate::mesh::xds::routes::normalize_host;
use crate::net::{Endpoint, Name};
use crate::verdict::Cause;
use crate::walk::outcome::{Call, CallSource, ClientBytes, ExpectedPath, GatewayPassage, MaybeKnown, Outcome};
use std::collections::BTreeSet;

/// A change that lets a gateway forward a call.
pub(super) struct GatewayEdit {
    fact: Fact,
    /// The change as an imperative sentence, without a full stop.
    pub(super) instruction: String,
    /// Each host and path that the gateway serves only with the change.
    pub(super) published: Vec<String>,
    /// Whether that is only the route of the call, on its host.
    pub(super) is_narrow: bool,
}

/// Returns the call of the last gateway and its outcome, as if that gateway were a client of its backend. The fixes
/// and the advice for a client's proxy then apply to the gateway.
pub(super) fn find_last_leg(index: &Index, call: &Call, outcome: &Outcome) -> Option<(Call, Outcome)> {
    let GatewayPassage { pod, sends, hop, security, .. } = outcome.gateways.last()?;
    let cluster = outcome.routing.cluster.as_ref();
    let service = cluster.and_then(|own| Some((index.services_named(&own.host).first()?.addresses.first()?, own.port)));
    let to = service.map_or(call.to, |(address, port)| Endpoint::new(address.addr(), port));
    let path = ExpectedPath { hop: hop.clone(), proxies: smallvec::SmallVec::new(), ..outcome.path.clone() };
    Some((
        Call { from: CallSource::Pod(pod.clone()), to, sends: sends.clone(), uid: None, ..call.clone() },
        Outcome { security: *security, sends: sends.clone(), path, ..outcome.clone() },
    ))
}

pub(super) fn propose_at_gateway(context: &FixContext<'_>) -> Vec<Proposal> {
    let to_proposal = |GatewayEdit { fact, published, .. }| {
        vec![ProposedObject { fact, weakens: Some(Weakening::Publishes(published.concat())) }]
    };
    find_edit(context).filter(|edit| edit.is_narrow).map(to_proposal).into_iter().collect()
}

pub(super) fn find_edit(context: &FixContext<'_>) -> Option<GatewayEdit> {
    let (index, passage) = (context.index, context.outcome.gateways.last()?);
    let (object, gateway) = (&passage.route.as_ref()?.object, passage.server.as_ref()?);
    let routes = index.routes_of_object(object.kind, &object.key)?;
    let editor = Editor { context, passage, routes, gateway: (gateway.kind, &gateway.key) };
    let field = passage.decided_by.as_ref()?;
    match (context.outcome.causes.first()?, field.kind, &*field.path) {
        (Cause::RouteNotBound, _, "spec.gateways" | "spec.parentRefs") => editor.bind(),
        (Cause::RouteNotExported, Kind::VirtualService, _) => editor.export_routes(),
        (Cause::BackendNotGranted, ..) => editor.grant(),
        (Cause::BackendMissing, Kind::DestinationRule, "spec.exportTo") => editor.export_rule(&field.key),
        (Cause::BackendMissing, kind, _) if kind == object.kind => editor.correct_port(),
        _ => None,
    }
}

/// Builds the changes for one call.
struct Editor<'c, 'a> {
    context: &'c FixContext<'a>,
    passage: &'a GatewayPassage,
    routes: &'a HostRoutes,
    /// The Gateway that has the call's host.
    gateway: (Kind, &'a ObjectKey),
}

impl<'a> Editor<'_, 'a> {
    fn current_routes(&self) -> Option<Fact> {
        let (kind, key) = self.routes.object();
        self.context.index.undo_delta(kind, key).fact().cloned()
    }

    /// Corrects a reference to a Gateway that does not exist.
    fn bind(&self) -> Option<GatewayEdit> {
        let (index, (kind, gateway)) = (self.context.index, self.gateway);
        let exists = |key: &ObjectKey| index.istio_gateway(key).is_some() || index.gateway(key).is_some();
        let host = self.find_host()?;
        let mut own = AnyServer::all(index).filter(|server| server.gateway() == self.gateway);
        let names_host = own.any(|server| server.hosts().any(|(_, own)| own.eq_ignore_ascii_case(&host)));
        let is_meant = |key: &ObjectKey| !exists(key) && (key.name == gateway.name || names_host);
        let mut fact = self.current_routes()?;
        let field = match (&mut fact, kind) {
            (Fact::VirtualService(service), Kind::IstioGateway) => {
                let at = service.gateways.iter().position(|name| {
                    let (namespace, own) = resolve_gateway_name(name, &service.key.namespace);
                    *name != "mesh" && is_meant(&ObjectKey { namespace: namespace.into(), name: own.into() })
                })?;
                service.gateways[at] = gateway.to_string().into();
                format!("spec.gateways[{at}]")
            }
            (fact, Kind::Gateway) => {
                let parent =
                    as_route(fact)?.gateways.iter_mut().find(|parent| parent.kind == kind && is_meant(&parent.key))?;
                parent.key = gateway.clone();
                format!("spec.parentRefs[{}]", parent.position)
            }
            _ => return None,
        };
        let instruction = format!("Set `{field}` of {} to {gateway}", self.routes);
        self.finish(fact, instruction, &[self.routes], |_, _| true)
    }

    fn export_routes(&self) -> Option<GatewayEdit> {
        let Some(Fact::VirtualService(service)) = self.current_routes() else { return None };
        // The sidecars of the gateway's namespace would get the routes too.
        let export_to = service.export_to.as_ref().filter(|_| service.gateways.iter().all(|name| *name != "mesh"))?;
        let fact = Fact::VirtualService(VirtualService { export_to: Some(self.widen(export_to)?), ..service.clone() });
        let instruction = format!("Add {} to `spec.exportTo` of {}", self.passage.pod.namespace, self.routes);
        self.finish(fact, instruction, &[self.routes], |_, _| true)
    }

    fn export_rule(&self, key: &ObjectKey) -> Option<GatewayEdit> {
        let index = self.context.index;
        let Some(Fact::DestinationRule(mut rule)) = index.undo_delta(Kind::DestinationRule, key).fact().cloned() else {
            return None;
        };
        rule.export_to = Some(self.widen(rule.export_to.as_ref()?)?);
        let host = index.domain().resolve_short_name(&rule.host, &key.namespace);
        let instruction = format!("Add {} to `spec.exportTo` of DestinationRule {key}", self.passage.pod.namespace);
        let users = self.find_users(&host, |own| own.destinations().any(|to| to.subset.is_some()));
        self.finish(Fact::DestinationRule(rule), instruction, &users, |own, to| {
            to.is_some_and(|to| to.subset.is_some() && self.leads_to(own, to, &host))
        })
    }

    /// Returns an `exportTo` that also has the gateway's namespace.
    fn widen(&self, export_to: &ExportTo) -> Option<ExportTo> {
        let known = match export_to {
            ExportTo::OwnNamespace => vec![".".into()],
            ExportTo::Namespaces(known) => known.clone(),
            ExportTo::All | ExportTo::NoNamespace => return None,
        };
        Some(ExportTo::Namespaces(known.into_iter().chain([self.passage.pod.namespace.clone()]).collect()))
    }

    /// Grants one Service to one kind of route of one namespace.
    fn grant(&self) -> Option<GatewayEdit> {
        let (index, (kind, from)) = (self.context.index, self.routes.object());
        let host = self.passage.route.as_ref()?.backends.first()?;
        let destination = RouteDestination { host: host.clone(), port: None, subset: None, weight: 0 };
        let service = find_forbidden_backend(index, self.routes, &destination)?;
        let key = self.context.unused_key(
            Kind::ReferenceGrant,
            &service.namespace,
            &format!("{}-from-{}", service.name, from.namespace),
            "grant",
        )?;
        let (from_kind, to) = (vec![(kind, from.namespace.clone())], vec![(Kind::Service, Some(service.name.clone()))]);
        let instruction = format!(
            "Create a ReferenceGrant in {} for the Service {} and the {}s of {}",
            service.namespace,
            service.name,
            kind.name(),
            from.namespace
        );
        let users = self.find_users(host, |own| own.object().0 == kind && own.key.namespace == from.namespace);
        self.finish(
            Fact::ReferenceGrant(ReferenceGrant { key, from: from_kind, to }),
            instruction,
            &users,
            |own, to| to.is_some_and(|to| self.leads_to(own, to, host)),
        )
    }

    /// Replaces a port that the Service lacks by the port that has it as its target, or by the Service's only port.
    fn correct_port(&self) -> Option<GatewayEdit> {
        let (index, host) = (self.context.index, self.passage.route.as_ref()?.backends.first()?);
        let service = index.services_named(host).first()?;
        let correct = |port: u16| {
            let meant = service
                .ports
                .iter()
                .find(|own| own.target == Some(port))
                .or(service.ports.first().filter(|_| service.ports.len() == 1));
            meant.filter(|_| service.port(port).is_none()).map(|own| own.number)
        };
        let mut fact = self.current_routes()?;
        let ports: Vec<&mut u16> = match &mut fact {
            Fact::VirtualService(own) => {
                let streams = own.tcp.iter_mut().chain(&mut own.tls).flat_map(|route| &mut route.route);
                let all = own.http.iter_mut().flat_map(|route| &mut route.route).chain(streams);
                all.filter(|to| self.leads_to(self.routes, to, host)).filter_map(|to| to.port.as_mut()).collect()
            }
            fact => {
                let GatewayRouteRules::Http(rules) = &mut as_route(fact)?.rules else { return None };
                let all = rules.iter_mut().flat_map(|rule| &mut rule.backends).filter(|own| own.weight > 0);
                all.filter(|own| own.host == BackendHost::Service(service.key.clone()))
                    .map(|own| &mut own.port)
                    .collect()
            }
        };
        let changed: Vec<_> =
            ports.into_iter().filter_map(|port| Some((std::mem::replace(port, correct(*port)?), *port))).collect();
        let (old, new) = changed.first()?;
        let instruction = format!("Replace port {old} of {} by {new} in {}", service.display_name(), self.routes);
        self.finish(fact, instruction, &[self.routes], |own, to| {
            to.is_some_and(|to| self.leads_to(own, to, host) && to.port.and_then(correct).is_some())
        })
    }

    fn leads_to(&self, routes: &HostRoutes, destination: &RouteDestination, host: &Name) -> bool {
        self.context.index.domain().resolve_short_name(&destination.host, &routes.key.namespace) == *host
    }

    /// Returns the gateways' routes that lead to a host.
    fn find_users(&self, host: &str, is_concerned: impl Fn(&HostRoutes) -> bool) -> Vec<&'a HostRoutes> {
        let all = self.context.index.virtual_services_routing_to(host).iter().map(AsRef::as_ref);
        all.filter(|own: &&HostRoutes| own.gateways.iter().any(|name| *name != "mesh") && is_concerned(own))
            .take(MAX_USERS)
            .collect()
    }

    fn find_host(&self) -> Option<String> {
        match &self.passage.sends {
            ClientBytes::Tls { sni: MaybeKnown::Known(name), .. } => name.as_deref().map(normalize_host),
            sends => sends.host().map(normalize_host),
        }
    }

    /// Lists what the change publishes: the routes of `concerned` with a destination that `is_opened`. A route that
    /// answers by itself, such as a redirect, has the destination `None`.
    fn finish(
        &self,
        fact: Fact,
        instruction: String,
        concerned: &[&HostRoutes],
        is_opened: impl Fn(&HostRoutes, Option<&RouteDestination>) -> bool,
    ) -> Option<GatewayEdit> {
        let (index, asked) = (self.context.index, self.find_host()?);
        let (mut published, mut hosts, mut count) = (BTreeSet::new(), BTreeSet::new(), 0);
        let all: Vec<_> = AnyServer::all(index).collect();
        for routes in concerned {
            let parents = find_source(index, routes).map(|(_, route)| &route.gateways);
            let is_named = |server: &&AnyServer<'_>| {
                server.gateway() == self.gateway && std::ptr::eq(*routes, self.routes)
                    || parents.map_or_else(
                        || names_server(&routes.gateways, &routes.key.namespace, **server),
                        |parents| parents.iter().any(|parent| server.gateway() == (parent.kind, &parent.key)),
                    )
            };
            let offered = all.iter().filter(is_named).flat_map(|server| server.hosts()).map(|(_, host)| host);
            let pairs = offered.flat_map(|offered| routes.hosts.iter().map(move |own| (offered, own.as_str())));
            let narrow = |(one, other)| {
                if is_subset_of(one, other) { Some(one) } else { is_subset_of(other, one).then_some(other) }
            };
            let own_hosts: BTreeSet<String> = pairs.filter_map(narrow).map(str::to_ascii_lowercase).collect();
            let opens = |destinations: &[RouteDestination]| match destinations {
                [] => is_opened(routes, None),
                _ => destinations.iter().any(|to| is_opened(routes, Some(to))),
            };
            let http = routes.http.iter().filter(|route| opens(&route.route)).flat_map(|route| {
                route.matches.iter().map(describe_path).chain(route.matches.is_empty().then(|| "/*".to_owned()))
            });
            let streams =
                routes.tcp.iter().chain(&routes.tls).filter(|route| opens(&route.route)).map(|_| String::new());
            for path in http.chain(streams).filter(|_| !own_hosts.is_empty()) {
                published.extend(own_hosts.iter().take(MAX_HOSTS).map(|host| format!("{host}{path}")));
                hosts.extend(own_hosts.iter().take(MAX_HOSTS).cloned());
                count += 1;
            }
        }
        let is_narrow = count == 1 && concerned.len() < MAX_USERS && hosts.iter().eq([&asked]);
        Some(GatewayEdit { fact, instruction, published: published.into_iter().collect(), is_narrow })
    }
}

/// The number of hosts that are listed for each route.
const MAX_HOSTS: usize = 8;
/// The number of objects with routes that are listed for one backend.
const MAX_USERS: usize = 32;

fn describe_path(matched: &HttpMatch) -> String {
    match &matched.uri {
        Some(StringMatch::Exact(path)) => path.to_string(),
        Some(StringMatch::Prefix(path) | StringMatch::PathPrefix(path)) => format!("{path}*"),
        Some(StringMatch::Regex(regex)) => format!(" (paths that match {regex})"),
        Some(StringMatch::Present) | None => "/*".to_owned(),
    }
}

fn as_route(fact: &mut Fact) -> Option<&mut GatewayRoute> {
    match fact {
        Fact::HTTPRoute(route) | Fact::GRPCRoute(route) | Fact::TCPRoute(route) | Fact::TLSRoute(route) => Some(route),
        _ => None,
    }
}
