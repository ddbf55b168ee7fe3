//! Calls that reach a pod without the waypoint that is meant for them (`docs/ambient.md#bypassed-waypoints`).

use super::{USE_WAYPOINT, Waypoint, WaypointState, find_attached, find_pod_waypoint, find_service_waypoint};
use crate::mesh::facts::{Enrolment, ObjectKey, Pod};
use crate::mesh::index::Index;
use crate::mesh::registry::{RegistryService, ServiceResolution};
use std::fmt;

/// The reason why a call passes no waypoint. With the first four, istiod ignores the label that requests it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum BypassReason {
    Missing,
    NoAddress,
    AllowedRoutes,
    WaypointFor,
    /// The client called the pod's address, and only a Service of the pod has a waypoint.
    PodAddress,
    FromGateway,
    /// The client has a sidecar, or no proxy.
    NoZtunnel,
    NoLabel,
}

/// A call that passes no waypoint.
#[derive(Clone, Debug)]
pub struct Bypass<'a> {
    /// `None` only for `BypassReason::NoLabel`.
    pub(crate) waypoint: Option<Waypoint<'a>>,
    pub(crate) reason: BypassReason,
    /// The Service whose policies the waypoint would apply.
    pub(crate) service: Option<&'a RegistryService>,
    pod: &'a Pod,
}

impl<'a> Bypass<'a> {
    /// Finds why a call of `client` to `port` of `pod` has passed no waypoint. `called` is the Service that the client
    /// called or its proxy chose. Returns `None` if the client is a waypoint, or if no waypoint is meant for the call.
    pub fn find(
        index: &'a Index,
        client: Option<&Pod>,
        called: Option<&'a RegistryService>,
        (pod, port): (&'a Pod, u16),
    ) -> Option<Self> {
        if !matches!(*pod.enrolment, Enrolment::Ambient(_)) || client.is_some_and(Pod::is_waypoint) {
            return None;
        }
        let service = called.filter(|service| service.resolution != ServiceResolution::Passthrough);
        let is_for_services = |own: &Waypoint<'_>| {
            matches!(own.state, WaypointState::Ignored(BypassReason::WaypointFor))
                && pod.labels.get(USE_WAYPOINT).is_none()
        };
        let waypoint = match service {
            Some(service) => find_service_waypoint(index, service),
            None => find_pod_waypoint(index, pod).filter(|own| !is_for_services(own)),
        };
        let Some(waypoint) = waypoint else {
            let unlabelled = || Self { waypoint: None, reason: BypassReason::NoLabel, service, pod };
            return if service.is_some() { Some(unlabelled()) } else { Self::by_pod_address(index, pod, port) };
        };
        let reason = match (&waypoint.state, client.map(|client| &*client.enrolment)) {
            _ if client.is_some_and(|client| super::is_pod_of(client, &waypoint.key)) => return None,
            (WaypointState::Ignored(reason), _) => *reason,
            (WaypointState::Doubtful, _) => BypassReason::NoAddress,
            (_, Some(Enrolment::Gateway)) if service.is_some() => BypassReason::FromGateway,
            _ => BypassReason::NoZtunnel,
        };
        Some(Self { waypoint: Some(waypoint), reason, service, pod })
    }

    fn by_pod_address(index: &'a Index, pod: &'a Pod, port: u16) -> Option<Self> {
        let services = index.services_with_endpoint(*pod.ips.first()?).filter(|(.., target)| *target == port);
        let found = services.filter_map(|(service, ..)| Some((find_service_waypoint(index, service)?, &**service)));
        let (waypoint, service) = found.min_by_key(|(waypoint, service)| {
            let (policies, tokens) =
                find_attached(index, index.mesh_config_of(pod), Some(&waypoint.key), Some(service));
            (policies.is_empty() && tokens.is_empty(), &service.key)
        })?;
        let reason =
            if let WaypointState::Ignored(reason) = waypoint.state { reason } else { BypassReason::PodAddress };
        Some(Self { waypoint: Some(waypoint), reason, service: Some(service), pod })
    }

    /// Returns whether istiod ignores the waypoint for all clients, or no label requests one.
    pub fn concerns_all_clients(&self) -> bool {
        !matches!(self.reason, BypassReason::PodAddress | BypassReason::FromGateway | BypassReason::NoZtunnel)
    }

    /// Returns a sentence without its full stop, if policies are attached to the waypoint and so do not apply.
    pub fn describe_loss(&self, index: &Index) -> Option<String> {
        let (policies, tokens) = find_attached(index, index.mesh_config_of(self.pod), self.key(), self.service);
        let policies = policies.iter().map(|policy| format!("AuthorizationPolicy {}", policy.key));
        let mut names = policies.chain(tokens.iter().map(|policy| format!("RequestAuthentication {}", policy.key)));
        let first = names.next()?;
        Some(match names.count() {
            0 => format!("{first} does not apply, because {self}"),
            more => format!("{first} and {more} more of its waypoint's policies do not apply, because {self}"),
        })
    }

    /// Returns the change by which the call would pass the waypoint, as a sentence.
    pub fn remedy(&self) -> &'static str {
        match self.reason {
            BypassReason::Missing => "Create the waypoint's Gateway, or correct the label `istio.io/use-waypoint`.",
            BypassReason::NoAddress => "Check the conditions of the waypoint's Gateway, and why it gets no pod.",
            BypassReason::AllowedRoutes => {
                "If the namespace may use this waypoint, admit it in `allowedRoutes.namespaces` of the Gateway's listener."
            }
            BypassReason::WaypointFor => "Set `istio.io/waypoint-for: all` on the Gateway, or use another waypoint.",
            BypassReason::PodAddress => {
                "Call a Service with a cluster IP, or give the pod a waypoint with `istio.io/waypoint-for: all`, and \
                 attach the policies to that Gateway."
            }
            BypassReason::FromGateway => "Set the label `istio.io/ingress-use-waypoint: \"true\"` on the Service.",
            BypassReason::NoZtunnel => "Move the client to ambient mode.",
            BypassReason::NoLabel => "Give the Service a waypoint with the label `istio.io/use-waypoint`.",
        }
    }

    fn key(&self) -> Option<&ObjectKey> {
        self.waypoint.as_ref().map(|waypoint| &waypoint.key)
    }
}

impl BypassReason {
    /// Returns the reason as a clause.
    pub(crate) fn describe(self, waypoint: &dyn fmt::Display) -> String {
        match self {
            Self::Missing => format!("waypoint {waypoint} does not exist"),
            Self::NoAddress => format!("the Gateway of waypoint {waypoint} has never had an address"),
            Self::AllowedRoutes => {
                format!("`allowedRoutes` of waypoint {waypoint} refuses the destination's namespace")
            }
            Self::WaypointFor => {
                format!("`istio.io/waypoint-for` of waypoint {waypoint} excludes this kind of address")
            }
            Self::PodAddress => format!("waypoint {waypoint} gets no calls to the address of a pod"),
            Self::FromGateway => {
                format!("a gateway skips waypoint {waypoint} without the label `istio.io/ingress-use-waypoint`")
            }
            Self::NoZtunnel => format!("only clients in ambient mode use waypoint {waypoint}"),
            Self::NoLabel => "the Service has no waypoint".to_owned(),
        }
    }
}

impl fmt::Display for Bypass<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason.describe(self.key().map_or(&"" as &dyn fmt::Display, |key| key)))
    }
}
