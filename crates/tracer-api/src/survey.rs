//! What the facts of a daemon show about the path of some calls: a host's routes, Services, and changes.

use crate::line::json_line;
use crate::{Code, Fix, GatewayVisit, JsonLine};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::IpAddr;
use tracer_istio::net::Name;
use tracer_text::read_json;

/// The parts of a path that a client asks about. A daemon ignores all but the first 8 hosts, 8 paths and 32 names.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct SurveyQuery {
    /// Hosts of gateways, whose routes are simulated.
    #[serde(default)]
    pub hosts: Vec<Name>,
    /// Paths that are simulated for each host, instead of a sample of its routes.
    #[serde(default)]
    pub paths: Vec<Name>,
    /// Workloads and Services, as `namespace/name`.
    #[serde(default)]
    pub names: Vec<String>,
}

/// The answer to a [`SurveyQuery`]. Only a daemon whose node has a gateway knows the routes of gateways.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize)]
pub struct PathSurvey {
    /// The gateways among the daemon's facts that end their clients' TLS, as `namespace/workload`.
    pub tls_gateways: BTreeSet<String>,
    /// One route for each host and each set of destinations.
    pub routes: Vec<HostRoute>,
    /// The number of further such routes, which were not simulated.
    pub more_routes: u64,
    /// The Services among the names, and behind the routes.
    pub services: Vec<SurveyedService>,
    /// The latest changes of the objects that concern the hosts and the names.
    pub changes: Vec<PathChange>,
}

/// A route of a gateway, with the result of a simulated request.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct HostRoute {
    /// The simulated request, such as `https://shop.example.com/cart`.
    pub url: String,
    /// The gateway, the host and the backends. If the route cannot work, it also has the path.
    pub gateway: GatewayVisit,
    /// The object with the route.
    pub object: PathObject,
    /// The host names of the Services to which the gateway sends the request.
    pub clusters: Vec<Name>,
    /// Whether the gateway has the host only by `*`.
    #[serde(default)]
    pub any_host: bool,
    /// Present if the route cannot work.
    pub fault: Option<Box<RouteFault>>,
}

/// The reason why a route fails for every client.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct RouteFault {
    /// The reason of the simulated verdict.
    pub reason: Code,
    /// Its cause, if the reason has several.
    pub cause: Option<Code>,
    /// The component at which the request ends.
    pub ended_at: Option<Code>,
    /// What goes wrong.
    pub explanation: String,
    /// What to do about it.
    pub remedy: String,
    /// The commands that repair the route.
    pub fix: Fix,
}

/// A Service with the pods behind it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SurveyedService {
    /// `namespace/name`
    pub name: String,
    /// Its host name in the mesh.
    pub host: Name,
    /// The first workloads whose pods it selects, as `namespace/name`.
    pub workloads: BTreeSet<String>,
    /// Whether it has a ready endpoint.
    #[serde(default)]
    pub is_ready: bool,
    /// The addresses of all ready endpoints. Empty if there are more than 64, or if Envoys do not choose among them.
    pub endpoints: BTreeSet<IpAddr>,
}

/// An object of the cluster.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct PathObject {
    /// Its kind. `IstioGateway` is the Gateway of Istio's own API, and `MeshConfig` istiod's ConfigMap.
    pub kind: Name,
    /// Its namespace.
    pub namespace: Name,
    /// Its name.
    pub name: Name,
}

/// A change of an object on the path of some calls.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PathChange {
    /// The object.
    pub object: PathObject,
    /// `created`, `changed` or `deleted`.
    pub action: Code,
    /// The time at which a daemon saw the change, or else that of the object's metadata.
    pub time: Timestamp,
    /// The field manager that wrote it, if the object's metadata was read and has one for this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manager: Option<Name>,
    /// The hosts, workloads and Services of the path that the object applies to.
    pub concerns: BTreeSet<String>,
}

impl SurveyQuery {
    pub const MAX_HOSTS: usize = 8;
    pub const MAX_NAMES: usize = 32;
}

impl PathSurvey {
    pub fn to_line(&self) -> JsonLine {
        json_line(self)
    }

    pub fn from_line(line: &str) -> Result<Self, serde_json::Error> {
        read_json(line.as_bytes())
    }

    /// Adds what another daemon knows in addition.
    pub fn merge(&mut self, Self { tls_gateways, routes, more_routes, services, changes }: Self) {
        self.tls_gateways.extend(tls_gateways);
        self.more_routes = self.more_routes.max(more_routes);
        // Routes that differ only in a header or a method have one URL.
        let is_same = |one: &HostRoute, other: &HostRoute| {
            (&one.url, &one.clusters, one.fault.is_some()) == (&other.url, &other.clusters, other.fault.is_some())
                && one.gateway.full_name() == other.gateway.full_name()
        };
        let new: Vec<_> = routes.into_iter().filter(|new| self.routes.iter().all(|own| !is_same(own, new))).collect();
        self.routes.extend(new);
        for service in services {
            match self.services.iter_mut().find(|own| own.name == service.name) {
                Some(own) => own.workloads.extend(service.workloads),
                None => self.services.push(service),
            }
        }
        for change in changes {
            // The watches and the clocks of two nodes differ a little.
            let is_same = |own: &&mut PathChange| {
                (&own.object, &own.action) == (&change.object, &change.action)
                    && own.time.duration_since(change.time).as_secs().abs() < 2
            };
            match self.changes.iter_mut().find(is_same) {
                Some(own) => own.concerns.extend(change.concerns),
                None => self.changes.push(change),
            }
        }
    }
}

impl std::fmt::Display for PathObject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kind = match self.kind.as_str() {
            "IstioGateway" => "Gateway",
            "MeshConfig" => "ConfigMap",
            other => other,
        };
        write!(f, "{kind} {}/{}", self.namespace, self.name)
    }
}
