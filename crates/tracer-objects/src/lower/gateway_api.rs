//! Lowers routes of the Gateway API. Only those for a Gateway, a ListenerSet, a Service or a ServiceEntry become facts.
//!
//! A route with an error has no effect: istiod reports the error and does not use the route
//! (`config/kube/gateway/conversion.go`). For calls within the mesh, istiod requires no ReferenceGrant, so a backend
//! may be in any namespace.

use super::limits::lower_route_timeout;
use super::managed_by::find_manager;
use super::route_effects::add_filter;
use super::values::{ValueParser, to_name, to_names, to_object_key, to_optional_name, to_pattern};
use crate::object::{self, BackendReference, GATEWAY_API, Metadata, ParentReference, RouteFilter, ValueMatch};
use tracer_istio::mesh::facts::{
    BackendHost, GatewayHttpRule, GatewayParent, GatewayRoute, GatewayRouteRules, HttpMatch, Kind, ObjectKey,
    RouteBackend, RouteEffects, RouteParent, RouteParentKind, RouteTimeouts, StringMatch,
};
use tracer_istio::net::Name;

const ISTIO_GROUP: &str = "networking.istio.io";

/// The value of `UnreadValue::why` for the rules of a route that istiod ignores.
pub(crate) const ROUTE_IGNORED: &str = "is not supported by istiod, so the route is ignored";

/// A lowered part of a rule, or else a description of what istiod rejects in it.
type RuleResult<T> = Result<T, String>;

pub(super) fn lower_http_route(route: &object::HTTPRoute, values: &mut ValueParser) -> Option<GatewayRoute> {
    let object::HTTPRoute { metadata, spec } = route;
    lower_route(metadata, &spec.parent_refs, &spec.hostnames, values, || {
        // Objects in manifests lack the defaults that the API server adds, so we add them here. A route without rules
        // gets one default rule. A rule without `matches` gets the path prefix `/`.
        let default = [object::HttpRouteRule::default()];
        let rules = if spec.rules.is_empty() { &default[..] } else { &spec.rules };
        let rules = rules.iter().enumerate().map(|(at, rule)| {
            let object::HttpRouteRule { matches, filters, backend_refs, timeouts: _, retry: _ } = rule;
            let default = [object::HttpRouteMatch::default()];
            let matches = if matches.is_empty() { &default[..] } else { matches };
            let matches = matches.iter().map(lower_http_match).collect::<Option<_>>().ok_or("a match")?;
            let lowered = lower_http_rule(matches, filters, backend_refs, &metadata.namespace)?;
            Ok(GatewayHttpRule { timeouts: lower_timeouts(rule, at, metadata), ..lowered })
        });
        rules.collect::<RuleResult<_>>().map(GatewayRouteRules::Http)
    })
}

/// Lowers the timeouts of a rule. Without `retry`, istiod uses `backendRequest` in place of `request`
/// (`convertHTTPRoute`).
fn lower_timeouts(rule: &object::HttpRouteRule, at: usize, metadata: &Metadata) -> RouteTimeouts {
    let lower = |text: &str| {
        lower_route_timeout(text, format_args!("rule {} of HTTPRoute {}", at + 1, to_object_key(metadata)))
            .filter(|timeout| !timeout.duration.is_zero())
    };
    let (request, backend) = (lower(&rule.timeouts.request), lower(&rule.timeouts.backend_request));
    match rule.retry {
        Some(_) => RouteTimeouts { request, per_try: backend },
        None => RouteTimeouts { request: backend.or(request), per_try: None },
    }
}

pub(super) fn lower_grpc_route(route: &object::GRPCRoute, values: &mut ValueParser) -> Option<GatewayRoute> {
    let object::GRPCRoute { metadata, spec } = route;
    lower_route(metadata, &spec.parent_refs, &spec.hostnames, values, || {
        let rules = spec.rules.iter().map(|rule| {
            let object::GrpcRouteRule { matches, filters, backend_refs } = rule;
            let matches = matches.iter().map(lower_grpc_match).collect::<Option<_>>().ok_or("a match")?;
            lower_http_rule(matches, filters, backend_refs, &metadata.namespace)
        });
        rules.collect::<RuleResult<_>>().map(GatewayRouteRules::Http)
    })
}

pub(super) fn lower_tcp_route(route: &object::TCPRoute, values: &mut ValueParser) -> Option<GatewayRoute> {
    let object::TCPRoute { metadata, spec } = route;
    lower_route(metadata, &spec.parent_refs, &[], values, || {
        lower_stream_rules(&spec.rules, &metadata.namespace).map(GatewayRouteRules::Tcp)
    })
}

pub(super) fn lower_tls_route(route: &object::TLSRoute, values: &mut ValueParser) -> Option<GatewayRoute> {
    let object::TLSRoute { metadata, spec } = route;
    lower_route(metadata, &spec.parent_refs, &spec.hostnames, values, || {
        lower_stream_rules(&spec.rules, &metadata.namespace).map(GatewayRouteRules::Tls)
    })
}

/// Returns `None` if none of the parents is a Gateway, a ListenerSet, a Service or a ServiceEntry.
///
/// The closure `rules` fails if a rule is invalid. The route then becomes a fact without rules, so that
/// `explain` can still name the route in a caveat.
fn lower_route(
    metadata: &Metadata,
    parents: &[ParentReference],
    hostnames: &[String],
    values: &mut ValueParser,
    rules: impl FnOnce() -> RuleResult<GatewayRouteRules>,
) -> Option<GatewayRoute> {
    let numbered = parents.iter().enumerate();
    let gateways: Vec<_> =
        numbered.filter_map(|(at, own)| lower_gateway_parent(own, at, &metadata.namespace)).collect();
    let parents: Vec<_> = parents.iter().filter_map(|parent| lower_parent(parent, &metadata.namespace)).collect();
    if parents.is_empty() && gateways.is_empty() {
        return None;
    }
    let created = values.parse_creation_time(metadata);
    let rules = rules().unwrap_or_else(|part| {
        values.add_unread("spec.rules", &part, ROUTE_IGNORED);
        GatewayRouteRules::Http(Vec::new())
    });
    Some(GatewayRoute {
        key: to_object_key(metadata),
        created,
        parents,
        gateways,
        hostnames: to_names(hostnames),
        rules,
        manager: find_manager(metadata),
    })
}

fn lower_gateway_parent(parent: &ParentReference, position: usize, route_namespace: &str) -> Option<GatewayParent> {
    let ParentReference { group, kind, namespace, name, section_name, port } = parent;
    let kind = [Kind::Gateway, Kind::ListenerSet]
        .into_iter()
        .find(|known| known.name() == kind.as_deref().unwrap_or("Gateway"))?;
    group.as_deref().is_none_or(|group| group == GATEWAY_API).then(|| GatewayParent {
        position,
        kind,
        key: ObjectKey { namespace: to_name(namespace.as_deref().unwrap_or(route_namespace)), name: to_name(name) },
        section: to_optional_name(section_name),
        port: port.and_then(|port| u16::try_from(port).ok()).filter(|port| *port != 0),
    })
}

fn lower_parent(parent: &ParentReference, route_namespace: &str) -> Option<RouteParent> {
    let ParentReference { group, kind, namespace, name, section_name: _, port } = parent;
    let kind = match (group.as_deref(), kind.as_deref()) {
        (Some(""), Some("Service")) => RouteParentKind::Service,
        (Some(ISTIO_GROUP), Some("ServiceEntry")) => RouteParentKind::ServiceEntry,
        _ => return None,
    };
    let namespace = namespace.as_deref().unwrap_or(route_namespace);
    let key = ObjectKey { namespace: to_name(namespace), name: to_name(name) };
    Some(RouteParent { kind, key, port: port.and_then(|port| u16::try_from(port).ok()).filter(|port| *port != 0) })
}

/// Fails if the rule has a filter or backend that istiod rejects.
fn lower_http_rule(
    matches: Vec<HttpMatch>,
    filters: &[RouteFilter],
    backends: &[BackendReference],
    namespace: &str,
) -> RuleResult<GatewayHttpRule> {
    let mut rule = GatewayHttpRule { matches, ..GatewayHttpRule::default() };
    let mut effects = RouteEffects::default();
    for filter in filters {
        add_filter(&mut effects, filter);
        match &*filter.r#type {
            "RequestRedirect" => {
                let status = filter.request_redirect.as_ref().and_then(|redirect| redirect.status_code);
                // The API server fills in the default status 302, but an object from a manifest may still lack it.
                rule.redirect = Some(status.and_then(|status| u16::try_from(status).ok()).unwrap_or(302));
            }
            "ResponseHeaderModifier" | "RequestMirror" | "CORS" | "RequestHeaderModifier" | "URLRewrite" => {}
            other => return Err(format!("the filter {other}")),
        }
    }
    // istiod ignores backends with the weight 0, so their filters do not matter (`buildHTTPDestination` and
    // `buildGRPCDestination`).
    let used = backends.iter().filter(|backend| backend.weight != Some(0));
    for filter in used.flat_map(|backend| &backend.filters) {
        match &*filter.r#type {
            "RequestHeaderModifier" => add_filter(&mut effects, filter),
            "ResponseHeaderModifier" => {}
            other => return Err(format!("the filter {other} on a backend")),
        }
    }
    rule.backends = lower_backends(backends, namespace)?;
    rule.effects = effects.into_shared();
    Ok(rule)
}

fn lower_stream_rules(rules: &[object::StreamRule], namespace: &str) -> RuleResult<Vec<Vec<RouteBackend>>> {
    rules.iter().map(|rule| lower_backends(&rule.backend_refs, namespace)).collect()
}

fn lower_backends(backends: &[BackendReference], namespace: &str) -> RuleResult<Vec<RouteBackend>> {
    let lower = |backend: &BackendReference| {
        let weight = u32::try_from(backend.weight.unwrap_or(1)).unwrap_or_default();
        // istiod ignores a backend with the weight 0, even an invalid one (`buildHTTPDestination`).
        if weight == 0 {
            return Ok(RouteBackend { host: BackendHost::Unsupported, port: 0, weight });
        }
        let host = match (backend.group.as_deref().unwrap_or_default(), backend.kind.as_deref().unwrap_or("Service")) {
            ("", "Service") if backend.name.contains('.') => return Err(format!("the Service name {}", backend.name)),
            ("", "Service") => BackendHost::Service(ObjectKey {
                namespace: to_name(backend.namespace.as_deref().unwrap_or(namespace)),
                name: to_name(&backend.name),
            }),
            (ISTIO_GROUP, "Hostname") if backend.namespace.is_some() => {
                return Err("a Hostname with a namespace".to_owned());
            }
            (ISTIO_GROUP, "Hostname") => BackendHost::Hostname(to_name(&backend.name)),
            (_, kind @ ("InferencePool" | "ServiceImport")) => {
                BackendHost::Unsimulated(format!("{kind}/{}", to_name(&backend.name)).into())
            }
            _ => BackendHost::Unsupported,
        };
        let port = match host {
            BackendHost::Unsupported | BackendHost::Unsimulated(_) => 0,
            BackendHost::Service(_) | BackendHost::Hostname(_) => {
                let port = backend.port.and_then(|port| u16::try_from(port).ok());
                port.ok_or_else(|| format!("the backend {} without a port", backend.name))?
            }
        };
        Ok(RouteBackend { host, port, weight })
    };
    backends.iter().map(lower).collect()
}

fn lower_http_match(http_match: &object::HttpRouteMatch) -> Option<HttpMatch> {
    let object::HttpRouteMatch { path, headers, query_params, method } = http_match;
    let path = path.as_ref().map(|path| (path.r#type.as_deref(), path.value.as_deref().unwrap_or("/")));
    Some(HttpMatch {
        uri: Some(match path.unwrap_or((None, "/")) {
            (None | Some("PathPrefix"), path) => StringMatch::PathPrefix(match path.strip_suffix('/') {
                Some("") | None => to_pattern(path),
                Some(prefix) => to_pattern(prefix),
            }),
            (Some("Exact"), path) => StringMatch::Exact(to_pattern(path)),
            (Some("RegularExpression"), path) => StringMatch::Regex(to_pattern(path)),
            _ => return None,
        }),
        method: method.as_deref().map(|method| StringMatch::Exact(to_pattern(method))),
        headers: lower_values(headers, true)?,
        query_params: lower_values(query_params, false)?,
        ..HttpMatch::default()
    })
}

/// Lowers a match of a GRPCRoute. The match becomes a condition on the path `/SERVICE/METHOD`, as in istiod's
/// `createGRPCURIMatch`.
fn lower_grpc_match(grpc_match: &object::GrpcRouteMatch) -> Option<HttpMatch> {
    let object::GrpcRouteMatch { method, headers } = grpc_match;
    let uri = match method {
        None => None,
        Some(object::GrpcMethodMatch { r#type, service, method }) => {
            let is_regex = match r#type.as_deref() {
                None | Some("Exact") => false,
                Some("RegularExpression") => true,
                Some(_) => return None,
            };
            Some(match (service, method, is_regex) {
                (None, None, _) => return None,
                (Some(service), None, false) => StringMatch::PathPrefix(to_pattern(&format!("/{service}/"))),
                (Some(service), Some(method), false) => StringMatch::Exact(to_pattern(&format!("/{service}/{method}"))),
                (Some(service), None, true) => StringMatch::Regex(to_pattern(&format!("/{service}/.+"))),
                (Some(service), Some(method), true) => StringMatch::Regex(to_pattern(&format!("/{service}/{method}"))),
                (None, Some(method), _) => StringMatch::Regex(to_pattern(&format!("/[^/]+/{method}"))),
            })
        }
    };
    Some(HttpMatch { uri, headers: lower_values(headers, true)?, ..HttpMatch::default() })
}

/// Lowers conditions on headers or query parameters. If several conditions have the same name, only the last one
/// counts.
fn lower_values(values: &[ValueMatch], ignores_case: bool) -> Option<Vec<(Name, StringMatch)>> {
    let mut lowered: Vec<(Name, StringMatch)> = Vec::new();
    for ValueMatch { r#type, name, value } in values {
        let name = if ignores_case { to_name(&name.to_ascii_lowercase()) } else { to_name(name) };
        let value = to_pattern(value.as_deref().unwrap_or_default());
        let value = match r#type.as_deref() {
            None | Some("Exact") => StringMatch::Exact(value),
            Some("RegularExpression") => StringMatch::Regex(value),
            Some(_) => return None,
        };
        lowered.retain(|(known, _)| *known != name);
        lowered.push((name, value));
    }
    Some(lowered)
}
