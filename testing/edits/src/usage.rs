//! Finds the Services that have pods, and the routes and workloads that use them.

use serde_json::Value;
use tracer_generator::case::{items, text};

use crate::platform::{Manifest, Platform, has_labels, target_of};
use crate::routes::{LiveRule, find_live_rules, find_routed_service};

/// A Service with TCP ports, whose pods all belong to running applications.
#[derive(Clone)]
pub(crate) struct LiveService<'p> {
    pub(crate) service: &'p Manifest,
    pub(crate) pods: Vec<&'p Manifest>,
}

/// A port of a Service that gets calls.
#[derive(Clone)]
pub(crate) struct UsedPort<'p> {
    pub(crate) service: &'p Manifest,
    pub(crate) pods: Vec<&'p Manifest>,
    pub(crate) pointer: String,
    /// Whether the user names the port's number. A route may leave out the only port.
    pub(crate) is_numbered: bool,
}

/// A destination that gets a share of a rule's requests.
pub(crate) struct LiveBackend<'p> {
    pub(crate) rule: LiveRule<'p>,
    pub(crate) pointer: String,
    pub(crate) port: UsedPort<'p>,
    /// The Service's only DestinationRule, and the pointer of the subset in it.
    pub(crate) subset: Option<(&'p Manifest, String)>,
}

/// What a platform's manifests show to be in use.
pub(crate) struct Usage<'p> {
    pub(crate) platform: &'p Platform,
    pub(crate) services: Vec<LiveService<'p>>,
    pub(crate) rules: Vec<LiveRule<'p>>,
    pub(crate) backends: Vec<LiveBackend<'p>>,
    /// Each workload with a port whose address is the value of one of its variables.
    pub(crate) clients: Vec<(&'p Manifest, UsedPort<'p>)>,
}

impl<'p> Usage<'p> {
    pub(crate) fn new(platform: &'p Platform) -> Self {
        let is_live = |LiveService { service, pods }: &LiveService<'_>| {
            let is_served = |port: &Value| {
                matches!(text(&port["protocol"]), "" | "TCP")
                    && pods.iter().any(|pod| target_of(port).is_number() || pod.find_port(target_of(port)).is_some())
            };
            let ports = service.list("/spec/ports");
            !ports.is_empty() && ports.iter().all(is_served) && pods.iter().all(|pod| pod.is_application())
        };
        let services =
            platform.all("Service").map(|service| LiveService { service, pods: platform.find_pods(service) });
        let (services, rules) = (services.filter(is_live).collect(), find_live_rules(platform));
        let mut usage = Self { platform, services, rules, backends: Vec::new(), clients: Vec::new() };
        for rule in &usage.rules {
            let list = format!("{}/{}", rule.pointer, rule.route.by_api("route", "backendRefs"));
            let shares = rule.route.list(&list);
            let default_weight = u64::from(shares.len() == 1 || !rule.route.is_of_istio());
            for index in
                (0..shares.len()).filter(|index| shares[*index]["weight"].as_u64().unwrap_or(default_weight) > 0)
            {
                let backend =
                    usage.find_backend(rule, format!("{list}/{index}{}", rule.route.by_api("/destination", "")));
                usage.backends.extend(backend);
            }
        }
        for client in platform.applications() {
            for variable in client.containers().iter().flat_map(|container| items(&container["env"])) {
                let port = usage.find_address(client, text(&variable["value"]));
                usage.clients.extend(port.map(|port| (client, port)));
            }
        }
        usage
    }

    pub(crate) fn ports(&self) -> impl Iterator<Item = &UsedPort<'p>> {
        self.backends.iter().map(|backend| &backend.port).chain(self.clients.iter().map(|(_, port)| port))
    }

    fn find_port(&self, service: &'p Manifest, number: Option<u64>) -> Option<UsedPort<'p>> {
        let pods = self.services.iter().find(|live| live.service.position == service.position)?.pods.clone();
        let ports = service.list("/spec/ports");
        let index = ports.iter().position(|port| number.map_or(ports.len() == 1, |number| port["port"] == number))?;
        Some(UsedPort { service, pods, pointer: format!("/spec/ports/{index}"), is_numbered: number.is_some() })
    }

    fn find_backend(&self, rule: &LiveRule<'p>, pointer: String) -> Option<LiveBackend<'p>> {
        let (route, destination) = (rule.route, rule.route.at(&pointer));
        let mut port = if route.is_of_istio() {
            self.find_port(
                self.platform.resolve_istio_host(&destination["host"], route)?,
                destination["port"]["number"].as_u64(),
            )?
        } else {
            let namespace = destination["namespace"].as_str().unwrap_or(route.namespace());
            self.find_port(
                self.platform.resolve_host(text(&destination["name"]), namespace)?,
                destination["port"].as_u64(),
            )?
        };
        let mut subset = None;
        if let Some(name) = destination.get("subset") {
            let [definition] = self.platform.find_rules(port.service)[..] else { return None };
            let subsets = definition.list("/spec/subsets");
            let index = subsets.iter().position(|subset| subset["name"] == *name)?;
            port.pods.retain(|pod| has_labels(pod.pod_labels(), &subsets[index]["labels"]));
            subset = Some((definition, format!("/spec/subsets/{index}")));
        }
        (!port.pods.is_empty()).then(|| LiveBackend { rule: rule.clone(), pointer, port, subset })
    }

    /// Returns the port of a value such as `web:80` or `http://web.shop/path`, unless it is the client's own address, or
    /// a route may lead the call to another Service.
    fn find_address(&self, client: &Manifest, value: &str) -> Option<UsedPort<'p>> {
        let (scheme, rest) = value.split_once("://").unwrap_or(("", value));
        let authority = rest.split('/').next()?;
        let (host, number) = authority.split_once(':').or((scheme == "http").then_some((authority, "80")))?;
        let service = self.platform.resolve_host(host, client.namespace())?;
        let mut port = self.find_port(service, Some(number.parse().ok()?))?;
        let mut routes = self.platform.all("VirtualService").chain(self.platform.all("HTTPRoute"));
        if routes.any(|route| {
            find_routed_service(self.platform, route).is_some_and(|routed| routed.position == service.position)
        }) {
            let mut inside = self.backends.iter().filter(|backend| backend.rule.gateway.is_none());
            port.pods.clone_from(&inside.find(|backend| backend.port.service.position == service.position)?.port.pods);
        }
        port.pods.iter().all(|pod| pod.position != client.position).then_some(port)
    }
}
