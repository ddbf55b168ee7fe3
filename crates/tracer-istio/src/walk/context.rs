//! The state of a simulation: the call itself, and the decisions and steps of each path so far. A path is one possible
//! sequence of Istio's decisions for the call.

use super::outcome::{
    ArrivalEnd, Call, CallSource, Caveat, ClientBytes, Component, DestinationArrival, EnvoyCluster, RouteResult,
    Routing, Step,
};
use crate::gap::GapKind;
use crate::mesh::extensions::UsedRoutes;
use crate::mesh::facts::{BackendTlsPolicy, Enrolment, HttpRoute, Labels, Pod};
use crate::mesh::gateway::ObjectField;
use crate::mesh::gateway_api::HostRoutes;
use crate::mesh::index::{AddressOwner, Index};
use crate::mesh::network_policy::WireConnection;
use crate::mesh::path::normalize_path;
use crate::mesh::peer_authentication::EffectiveMtlsMode;
use crate::mesh::registry::{RegistryPort, RegistryService};
use crate::mesh::request::RequestHead;
use crate::mesh::request::effects::RewrittenRequest;
use crate::mesh::xds::client_tls::{ClientTlsChoice, HopEncryption};
use crate::mesh::xds::cluster::{ClusterSni, OutboundCluster};
use crate::mesh::xds::inbound::InboundPort;
use crate::mesh::xds::listener::ListenerBind;
use crate::net::{Endpoint, Ktime, Name};
use crate::verdict::{Cause, Reason};
use smallvec::SmallVec;
use std::cell::RefCell;
use std::fmt::Display;
use std::net::IpAddr;
use std::sync::Arc;

/// One call, with what the facts contain about its source and its destination. All paths of a simulation share this
/// context.
pub(super) struct CallContext<'a> {
    pub(super) index: &'a Index,
    pub(super) as_of: Ktime,
    pub(super) call: &'a Call,
    pub(super) to: Endpoint,
    pub(super) source: Option<&'a Arc<Pod>>,
    /// The role of the source's proxy. The call of a waypoint or a gateway has that proxy's pod as its source.
    pub(super) proxy: Component,
    /// The owner of the address in `to`, such as a pod, a Service or a node.
    pub(super) destination: AddressOwner<'a>,
    pub(super) caveats: Vec<Caveat>,
    pub(super) policies: PolicyUse<'a>,
    /// Whether `to` is the load balancer of a gateway. `destination` is then the gateway's Service.
    pub(super) is_through_load_balancer: bool,
    /// Whether a gateway has replaced the client's `X-Forwarded-Proto`.
    pub(super) has_replaced_scheme: bool,
    /// The gateways that the call has passed, each with its port and the bytes that it got.
    pub(super) passed: &'a [(&'a Pod, u16, &'a ClientBytes)],
}

/// What a simulation does with the connections to which NetworkPolicies apply.
#[derive(Clone, Copy)]
pub(super) enum PolicyUse<'a> {
    Enforce,
    Ignore,
    /// Lets all connections pass, and adds them to the list.
    Collect(&'a RefCell<Vec<WireConnection>>),
}

/// One path through the decisions at the source.
#[derive(Clone)]
pub(super) struct SourcePath<'a, T> {
    /// The first bytes that this path assumes.
    pub(super) sends: ClientBytes,
    pub(super) trace: T,
    pub(super) caveats: Vec<Caveat>,
    pub(super) decisions: SourceDecisions<'a>,
}

/// The decisions on one path, in the steps S1 to S5 of `docs/classification.md`. Reasons, causes and the expected
/// evidence follow from them.
#[derive(Clone)]
pub(super) struct SourceDecisions<'a> {
    /// The proxy that captured the connection, if any (S1).
    pub(super) capture: SourceCapture,
    /// The address that the accepting listener is bound to (S2).
    pub(super) bind: Option<ListenerBind>,
    /// This path assumes that the destination's endpoint is so new that the source's proxy has no configuration for it
    /// yet.
    pub(super) endpoint_too_new: bool,
    /// The listener has an HTTP filter chain.
    pub(super) has_http_chain: bool,
    /// The listener waits for the first bytes (S3).
    pub(super) inspects: bool,
    /// The connection took the HTTP filter chain (S3).
    pub(super) took_http_chain: bool,
    /// Whether the Host matched a virtual host (S4). `NotCompared` unless the call is an HTTP request on a listener
    /// that several Services share.
    pub(super) host: HostMatch,
    /// The routes that handled the connection, from a VirtualService or from the Gateway API.
    pub(super) routes: Option<&'a HostRoutes>,
    /// The HTTP route of `routes` that the request took.
    pub(super) route: Option<&'a HttpRoute>,
    /// The field of `routes` that forwards or ends the call.
    pub(super) decided_by: Option<ObjectField>,
    /// The request that the backend gets, if `route` changes it in a known way.
    pub(super) forwarded: Option<Arc<RewrittenRequest>>,
    /// Envoy's names for the route configuration and the virtual host that a request uses. They are needed to decide
    /// whether an EnvoyFilter or WasmPlugin affects the call, and are recorded only if such an object exists.
    pub(super) route_configuration: Option<UsedRoutes>,
    /// The Envoy cluster that the proxy chose (S5).
    pub(super) cluster: Option<ChosenCluster<'a>>,
    /// No listener or virtual host matched, so the outbound policy decided.
    pub(super) by_outbound_policy: bool,
    /// The `Reason` that the outcome gets if the destination accepts the connection.
    pub(super) delivered_reason: Reason,
}

/// The proxy that captures the client's connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SourceCapture {
    /// No proxy captures the connection. The `Cause` explains why.
    None(Cause),
    Sidecar,
    Ztunnel,
    /// The source is a gateway, which forwards a call of its own client.
    Gateway,
}

/// The result of comparing the request's Host with the virtual hosts of a shared listener.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum HostMatch {
    NotCompared,
    Matched,
    /// No virtual host matches, and the Host is the destination address.
    DestinationIp,
    Unmatched,
}

/// An endpoint that the hop may reach.
#[derive(Clone)]
pub(super) struct HopEndpoint<'a> {
    pub(super) address: Endpoint,
    /// The addresses of the tunnels that lead to this endpoint. The proxy connects to one of them, so the source's
    /// kernel shows that address instead of `address`.
    pub(super) via: SmallVec<Endpoint, 1>,
    pub(super) pod: Option<&'a Arc<Pod>>,
    /// The endpoint is a workload outside of Kubernetes, and a proxy of the mesh runs there.
    pub(super) has_external_proxy: bool,
    pub(super) encryption: HopEncryption,
    pub(super) tls_choice: Option<ClientTlsChoice<'a>>,
    /// The mTLS mode to simulate for the port. If a PeerAuthentication has an unknown mode, each possible mode is
    /// simulated with its own copy of the endpoint. `None`: use the mode in the facts.
    pub(super) assumed_mode: Option<EffectiveMtlsMode<'a>>,
    /// The source's proxy accepts the certificate of this pod.
    pub(super) accepts_certificate: bool,
    /// The reason why the connect fails, if it does.
    pub(super) unreachable: Option<Reason>,
}

/// The destination of the hop, as the source's kernel shows it.
#[derive(Clone, Copy)]
pub(super) enum VisibleTarget {
    OriginalDst(Endpoint),
    /// The endpoints, or the tunnels to them.
    Endpoints,
    Unknown,
}

/// The result of the connection at the destination, and the settings behind it.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct ArrivalDecision<'a> {
    pub(super) arrival: DestinationArrival,
    /// Whether a stalled connection waits in Envoy's HTTP parser (the codec). If `false`, it waits in a listener filter
    /// that detects the protocol.
    pub(super) waits_in_codec: bool,
    pub(super) mode: Option<EffectiveMtlsMode<'a>>,
    /// The port in the sidecar's configuration. `None` if no object declares the port, or if no sidecar captures the
    /// connection.
    pub(super) port: Option<InboundPort<'a>>,
}

/// The Envoy cluster that the source's proxy chose.
#[derive(Clone)]
pub(super) struct ChosenCluster<'a> {
    pub(super) service: &'a Arc<RegistryService>,
    pub(super) port: &'a RegistryPort,
    pub(super) subset: Option<Name>,
    pub(super) subset_labels: Option<&'a Labels>,
    /// The SNI that a DestinationRule sets.
    pub(super) sni: Option<Name>,
    pub(super) backend_tls: Option<&'a BackendTlsPolicy>,
}

impl<'a> CallContext<'a> {
    pub(super) fn new(index: &'a Index, call: &'a Call, as_of: Ktime, policies: PolicyUse<'a>) -> Self {
        let to = Endpoint::new(call.to.ip, call.to.port);
        let mut caveats = Vec::new();
        let source = match &call.from {
            CallSource::Pod(key) => {
                let pod = index.pod(key);
                if pod.is_none() {
                    caveats.push(Caveat::Missing(format!("the client pod {key} is not among the facts")));
                }
                pod
            }
            CallSource::Ip(ip) => index.pod_at(ip.to_canonical(), as_of),
        };
        let destination = index.address_owner(to.ip, as_of);
        let mut context = Self {
            index,
            as_of,
            call,
            to,
            source,
            proxy: Component::SourceProxy,
            destination,
            caveats,
            policies,
            is_through_load_balancer: false,
            has_replaced_scheme: false,
            passed: &[],
        };
        let is_outside = matches!(destination, AddressOwner::External | AddressOwner::Unknown(_));
        if let Some(service) =
            (is_outside && context.follows_gateways()).then(|| index.find_balanced_gateway(to)).flatten()
        {
            (context.destination, context.is_through_load_balancer) = (AddressOwner::Service(service), true);
            let text = format!("the load balancer of {} is assumed to forward TCP unchanged", service.display_name());
            let note = context.passes_load_balancer().then_some(Caveat::Note(GapKind::Gateway, text));
            context.caveats.extend(note);
        }
        context
    }

    /// Returns whether the call really passes a load balancer. A pod's call to its address may stay in the cluster.
    pub(super) fn passes_load_balancer(&self) -> bool {
        let is_short_cut = matches!(self.destination, AddressOwner::Service(service)
            if self.source.is_some() && self.index.is_forwarded_by_nodes(&service.key, self.to.ip));
        self.is_through_load_balancer && !is_short_cut
    }

    /// Returns whether the simulation goes on behind a gateway. The record of an observed flow is about the connection
    /// to the gateway, whose requests may each take another route.
    pub(super) fn follows_gateways(&self) -> bool {
        self.is_predicted() || self.call.circumstances.through_gateways
    }

    /// Returns the call with the path that routes and policies see, if the proxies change it.
    pub(super) fn normalize_call(&self) -> Option<Call> {
        let head = self.call.request.as_ref()?;
        let proxies = [self.source, self.destination_pod()]
            .into_iter()
            .flatten()
            .filter(|pod| is_in_mesh(pod) || pod.is_gateway());
        let level = proxies.map(|pod| self.index.mesh_config_of(pod).path_normalization).max();
        let path = normalize_path(&head.path, level.unwrap_or(self.index.mesh_config(None).path_normalization))?;
        let request = Some(Arc::new(RequestHead { path: path.into(), ..RequestHead::clone(head) }));
        Some(Call { request, ..self.call.clone() })
    }

    pub(super) fn is_predicted(&self) -> bool {
        self.call.is_predicted()
    }

    /// Returns the live pod with this address.
    pub(super) fn pod_at(&self, ip: IpAddr) -> Option<&'a Arc<Pod>> {
        self.index.pod_at(ip, self.as_of)
    }

    /// Returns the owner of an address. For the called address, returns `destination` without another look-up.
    pub(super) fn owner_of(&self, ip: IpAddr) -> AddressOwner<'a> {
        if ip == self.to.ip { self.destination } else { self.index.address_owner(ip, self.as_of) }
    }

    /// If kube-proxy forwards this call to an endpoint of a Service, returns the Service and its port.
    pub(super) fn forwarded_port(&self) -> Option<(&'a Arc<RegistryService>, &'a RegistryPort)> {
        self.index.forwarded_port(self.destination, self.to.port)
    }

    /// Returns the live pod that owns the destination address.
    pub(super) fn destination_pod(&self) -> Option<&'a Arc<Pod>> {
        match self.destination {
            AddressOwner::Pod(pod) => Some(pod),
            _ => None,
        }
    }
}

impl<'a, T: Trace> SourcePath<'a, T> {
    pub(super) fn new(context: &CallContext<'a>, sends: ClientBytes, trace: T, capture: SourceCapture) -> Self {
        let delivered_reason = match capture {
            SourceCapture::None(_) => Reason::SourceUncaptured,
            SourceCapture::Sidecar | SourceCapture::Ztunnel => Reason::Passthrough,
            SourceCapture::Gateway => Reason::FromGateway,
        };
        Self {
            sends,
            trace,
            caveats: context.caveats.clone(),
            decisions: SourceDecisions {
                capture,
                bind: None,
                endpoint_too_new: false,
                has_http_chain: false,
                inspects: false,
                took_http_chain: false,
                host: HostMatch::NotCompared,
                routes: None,
                route: None,
                decided_by: None,
                forwarded: None,
                route_configuration: None,
                cluster: None,
                by_outbound_policy: false,
                delivered_reason,
            },
        }
    }
}

impl SourceCapture {
    /// Returns whether an Envoy routes the connection at the source.
    pub(super) fn is_envoy(self) -> bool {
        matches!(self, Self::Sidecar | Self::Gateway)
    }
}

impl SourceDecisions<'_> {
    pub(super) fn routing(&self) -> Routing {
        Routing {
            cluster: self.cluster.as_ref().map(ChosenCluster::envoy_cluster),
            decided_by: self.decided_by.clone(),
            forwarded: self.forwarded.clone(),
            timeouts: self.route.map_or_default(|route| route.timeouts.clone()),
        }
    }

    /// Returns whether the route changes the request.
    pub(super) fn rewrites(&self) -> bool {
        self.route.and_then(|route| route.effects.as_ref()).is_some_and(|effects| effects.changes_request())
    }
}

impl ArrivalDecision<'_> {
    /// Creates the decision for a connection that no proxy captures at the destination.
    pub(super) fn without_proxy(end: ArrivalEnd) -> Self {
        Self { arrival: DestinationArrival::at_application(end), waits_in_codec: false, mode: None, port: None }
    }
}

impl<'a> ChosenCluster<'a> {
    pub(super) fn new(cluster: &OutboundCluster<'a>) -> Self {
        Self {
            service: cluster.service,
            port: cluster.port,
            backend_tls: cluster.backend_tls,
            subset: cluster.subset.clone(),
            subset_labels: cluster.subset_labels(),
            sni: cluster.policy.and_then(|policy| policy.tls).and_then(|tls| tls.sni.clone()),
        }
    }

    pub(super) fn envoy_cluster(&self) -> EnvoyCluster {
        EnvoyCluster { host: self.service.hostname.clone(), port: self.port.number, subset: self.subset.clone() }
    }

    /// Returns the SNI of mesh mTLS: the one that the DestinationRule sets, or else the name of the Envoy cluster.
    pub(super) fn sni(&self) -> Name {
        let subset = self.subset.as_deref().unwrap_or_default();
        let cluster_sni = || ClusterSni { port: self.port.number, subset, host: &self.service.hostname }.format();
        self.sni.clone().unwrap_or_else(cluster_sni)
    }
}

/// Returns whether the pod's traffic passes through a sidecar or ztunnel.
pub(super) fn is_in_mesh(pod: &Pod) -> bool {
    !pod.host_network && matches!(*pod.enrolment, Enrolment::Sidecar(_) | Enrolment::Ambient(_))
}

/// The steps that lead to an outcome. The function `explain` collects them in `RecordedSteps`. The function `walk` does
/// not need them and uses `NoSteps`, which never builds their texts.
pub(super) trait Trace: Clone + Default {
    fn add_step<B: Display>(&mut self, at: Component, decision: impl FnOnce() -> String, because: impl FnOnce() -> B);
    /// Sets the object of the last step, if there is one.
    fn set_object(&mut self, object: &dyn Fn() -> Option<ObjectField>);
    /// Sets what the route of the last step does.
    fn set_route(&mut self, _: &dyn Fn() -> RouteResult) {}
    fn into_steps(self) -> Vec<Step>;

    /// Adds a step that a field of an object decides.
    fn add_field_step(&mut self, at: Component, decision: &dyn Fn() -> String, field: &ObjectField) {
        self.add_step(at, decision, || field);
        self.set_object(&|| Some(field.clone()));
    }
}

#[derive(Clone, Default)]
pub(super) struct NoSteps;

#[derive(Clone, Default)]
pub(super) struct RecordedSteps(Vec<Step>);

impl Trace for NoSteps {
    #[inline]
    fn add_step<B: Display>(&mut self, _: Component, _: impl FnOnce() -> String, _: impl FnOnce() -> B) {}

    fn set_object(&mut self, _: &dyn Fn() -> Option<ObjectField>) {}

    fn into_steps(self) -> Vec<Step> {
        Vec::new()
    }
}

impl Trace for RecordedSteps {
    fn add_step<B: Display>(&mut self, at: Component, decision: impl FnOnce() -> String, because: impl FnOnce() -> B) {
        self.0.push(Step::new(at, decision(), because().to_string()));
    }

    fn set_object(&mut self, object: &dyn Fn() -> Option<ObjectField>) {
        if let (Some(step), Some(object)) = (self.0.last_mut(), object()) {
            step.object = Some(object);
        }
    }

    fn set_route(&mut self, result: &dyn Fn() -> RouteResult) {
        if let Some(step) = self.0.last_mut() {
            step.route = Some(Box::new(result()));
        }
    }

    fn into_steps(self) -> Vec<Step> {
        self.0
    }
}
