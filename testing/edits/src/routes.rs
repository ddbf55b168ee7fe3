//! Finds the rules of VirtualServices and HTTPRoutes that surely get requests. Any doubt excludes a rule.

use serde_json::Value;
use tracer_generator::case::{items, text};

use crate::platform::{Manifest, Platform};

/// A rule of an attached route that no other rule hides.
#[derive(Clone)]
pub(crate) struct LiveRule<'p> {
    pub(crate) route: &'p Manifest,
    pub(crate) pointer: String,
    /// `None` inside the mesh.
    pub(crate) gateway: Option<&'p Manifest>,
    /// Whether another route would take its requests if this route were gone.
    pub(crate) has_fallback: bool,
}

impl Manifest {
    /// Chooses between the names that Istio's API and the Gateway API have for one thing.
    pub(crate) fn by_api<T>(&self, istio: T, gateway_api: T) -> T {
        if self.is_of_istio() { istio } else { gateway_api }
    }

    pub(crate) fn rules_pointer(&self) -> &'static str {
        self.by_api("/spec/http", "/spec/rules")
    }

    pub(crate) fn hosts_pointer(&self) -> &'static str {
        self.by_api("/spec/hosts", "/spec/hostnames")
    }

    pub(crate) fn parents(&self) -> &[Value] {
        self.list(self.by_api("/spec/gateways", "/spec/parentRefs"))
    }

    pub(crate) fn hosts(&self) -> Vec<&str> {
        match self.list(self.hosts_pointer()) {
            [] => vec!["*"],
            hosts => hosts.iter().map(text).collect(),
        }
    }

    fn shares_host(&self, other: &str) -> bool {
        self.hosts().iter().any(|host| covers_host(host, other) || covers_host(other, host))
    }
}

fn covers_host(pattern: &str, host: &str) -> bool {
    pattern.strip_prefix('*').map_or(pattern == host, |end| host.ends_with(end))
}

/// Returns the conditions of a rule. Null stands for any request.
fn list_conditions(rule: &Value) -> &[Value] {
    match items(rule.get("match").unwrap_or(&rule["matches"])) {
        [] => &[Value::Null],
        conditions => conditions,
    }
}

/// Returns how the paths of a condition begin, or `None` for a regular expression.
fn find_path(condition: &Value) -> Option<&str> {
    let is_plain = condition["uri"]["regex"].is_null() && condition["path"]["type"] != "RegularExpression";
    let path = ["/uri/prefix", "/uri/exact", "/path/value"].iter().find_map(|key| condition.pointer(key)?.as_str());
    is_plain.then(|| path.unwrap_or("/"))
}

/// Returns the paths of the conditions that may take a request for `path` without special headers.
fn find_takers<'r>(rules: &'r [Value], path: &str) -> Vec<&'r str> {
    let conditions = rules.iter().flat_map(list_conditions).filter(|condition| condition["headers"].is_null());
    conditions
        .map(|condition| find_path(condition).unwrap_or_default())
        .filter(|start| path.starts_with(start))
        .collect()
}

/// Returns the Gateway of a route's first parent, if it serves HTTP for one of the route's hosts.
fn find_gateway<'p>(platform: &'p Platform, route: &Manifest) -> Option<&'p Manifest> {
    let parent = route.parents().first().filter(|parent| parent["kind"] != "Service")?;
    let wanted = match parent.as_str() {
        Some(name) => name.split_once('/').unwrap_or((route.namespace(), name)),
        None => (parent["namespace"].as_str().unwrap_or(route.namespace()), text(&parent["name"])),
    };
    let mut gateways = platform.all("Gateway").filter(|gateway| gateway.is_of_istio() == route.is_of_istio());
    let gateway = gateways.find(|gateway| (gateway.namespace(), gateway.name()) == wanted)?;
    let serves = |server: &Value| {
        text(&server["port"]["protocol"]).starts_with("HTTP")
            && server["tls"]["httpsRedirect"] != true
            && server["tls"]["mode"] != "PASSTHROUGH"
            && items(&server["hosts"]).iter().any(|host| !text(host).contains('/') && route.shares_host(text(host)))
    };
    let listens = |listener: &Value| {
        gateway["spec"]["gatewayClassName"] == "istio"
            && text(&listener["protocol"]).starts_with("HTTP")
            && parent.get("sectionName").is_none_or(|name| listener["name"] == *name)
            && route.shares_host(listener["hostname"].as_str().unwrap_or("*"))
            && (gateway.namespace() == route.namespace() || listener["allowedRoutes"]["namespaces"]["from"] == "All")
    };
    (gateway.list("/spec/servers").iter().any(serves) || gateway.list("/spec/listeners").iter().any(listens))
        .then_some(gateway)
}

/// Returns the Service whose calls inside the mesh follow the route.
pub(crate) fn find_routed_service<'p>(platform: &'p Platform, route: &Manifest) -> Option<&'p Manifest> {
    if route.is_of_istio() {
        let is_inside = route.parents().is_empty() || route.parents().iter().any(|parent| parent == "mesh");
        return route
            .list("/spec/hosts")
            .iter()
            .find_map(|host| platform.resolve_istio_host(host, route))
            .filter(|_| is_inside);
    }
    let parent = route.parents().iter().find(|parent| parent["kind"] == "Service")?;
    platform.resolve_host(text(&parent["name"]), parent["namespace"].as_str().unwrap_or(route.namespace()))
}

pub(crate) fn find_live_rules(platform: &Platform) -> Vec<LiveRule<'_>> {
    let routes = platform.all("VirtualService").chain(platform.all("HTTPRoute"));
    let routes: Vec<_> = routes.map(|route| (route, find_routed_service(platform, route))).collect();
    let mut live = Vec::new();
    for &(route, service) in routes.iter().filter(|(route, _)| !route.mentions("exportTo")) {
        let others = || routes.iter().filter(|(other, _)| other.position != route.position);
        let gateway = find_gateway(platform, route);
        let is_followed = service.is_some_and(|service| {
            let label = |key| platform.find_namespace_label(service, key);
            let is_http =
                |port: &Value| matches!(text(&port["name"]).split('-').next(), Some("http" | "http2" | "grpc"));
            (label("istio-injection") == "enabled" || !matches!(label("istio.io/use-waypoint"), "" | "none"))
                && service.list("/spec/ports").iter().any(is_http)
                && others().all(|(_, other)| other.is_none_or(|other| other.position != service.position))
        });
        if gateway.is_none() && !is_followed {
            continue;
        }
        let is_rival = |other: &Manifest| {
            let sections = [route, other].map(|one| one.parents().first().and_then(|parent| parent.get("sectionName")));
            gateway.is_some()
                && !matches!(sections, [Some(one), Some(two)] if one != two && other.parents().len() == 1)
                && other.parents().iter().any(|parent| parent != "mesh" && parent["kind"] != "Service")
                && other.hosts().iter().any(|host| route.shares_host(host))
        };
        let rules = route.list(route.rules_pointer());
        for (index, rule) in rules.iter().enumerate() {
            let condition = &list_conditions(rule)[0];
            let is_simple = condition.as_object().into_iter().flatten().all(|(key, _)| key == "uri" || key == "path");
            let path = if condition["uri"]["regex"] == "/.*" { Some("/") } else { find_path(condition) };
            let Some(path) = path.filter(|path| is_simple && find_takers(&rules[..index], path).is_empty()) else {
                continue;
            };
            let rivals = others().filter(|(other, _)| is_rival(other));
            let takers: Vec<_> =
                rivals.flat_map(|(other, _)| find_takers(other.list(other.rules_pointer()), path)).collect();
            // Both APIs try another route's rule for all paths last.
            if takers.iter().all(|start| *start == "/" && path != "/") {
                let pointer = format!("{}/{index}", route.rules_pointer());
                live.push(LiveRule { route, pointer, gateway, has_fallback: !takers.is_empty() });
            }
        }
    }
    live
}
