//! A call that the manifests imply, and the ways in which its client may make it.

use crate::chart::{Chart, Place, describe_workload, find_uid, pod_ip, running_containers};
use crate::check::FindingCheck;
use std::sync::Arc;
use tracer_api::Severity;
use tracer_apps::FirstBytes;
use tracer_istio::mesh::facts::{ObjectKey, Pod};
use tracer_istio::mesh::gateway::ObjectField;
use tracer_istio::mesh::index::Index;
use tracer_istio::mesh::protocol::Protocol;
use tracer_istio::mesh::request::RequestHead;
use tracer_istio::net::{Endpoint, Name};
use tracer_istio::verdict::Reason;
use tracer_istio::walk::outcome::{Call, CallSource, Circumstances, ClientBytes, MaybeKnown};
use tracer_objects::derive::STAND_IN_NAMESPACE;

/// The host of a call to a pod's IP, as a finding shows it.
pub(crate) const BY_IP: &str = "<pod-ip>";

/// The two pods that stand for clients which the manifests do not contain.
pub(crate) const PLAIN_CLIENT: &str = "plain";
pub(crate) const MESHED_CLIENT: &str = "meshed";

/// The name of the unknown clients of a Service or of a route inside the mesh.
pub(crate) const MESH_CLIENTS: &str = "a client in the mesh";

/// The start of the names of the pods that stand for the gateways which the manifests do not contain.
pub(crate) const ASSUMED_GATEWAY: &str = "assumed-gateway";

/// A port that stands for any undeclared one.
pub(crate) const ANY_PORT: u16 = 61001;

/// How well the manifests show that a call is made.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Certainty {
    Sure,
    Likely,
    Guess,
}

/// A call for which the manifests have evidence.
pub(crate) struct ImpliedCall {
    pub(crate) check: FindingCheck,
    /// How sure it is that the call is made in one of its `ways`.
    pub(crate) certainty: Certainty,
    pub(crate) place: Place,
    /// A sentence with the evidence.
    pub(crate) message: String,
    /// The workload or Service that is called. Fixes are planned for all calls to it at once.
    pub(crate) server: String,
    /// The alternatives that the manifests leave open, the most likely one first.
    pub(crate) ways: Vec<CallWay>,
    /// Calls with the same topic that fail in the same way have one cause. Empty if the call has a finding of its own.
    pub(crate) topic: String,
    pub(crate) detail: CallDetail,
}

/// What an analyzer knows that can help to fix a call.
#[derive(Clone, Default)]
pub(crate) enum CallDetail {
    #[default]
    None,
    /// The table of applications shows that a process listens on the port.
    KnownPort,
    /// With this change of its own configuration, the client makes this call instead.
    Correction(Box<Call>, String),
    /// How a client outside the mesh can get mutual TLS.
    WayIntoMesh(&'static str),
    Scrape(Scrape),
    Route(Box<RuleOrigin>),
}

/// The rule of a route from which a call is derived.
#[derive(Clone)]
pub(crate) struct RuleOrigin {
    pub(crate) route: ObjectField,
    /// The pod and the server of the gateway. `None` inside the mesh.
    pub(crate) gateway: Option<(ObjectKey, ObjectField)>,
    /// A request with a longer path and another method that the rule takes too.
    pub(crate) wider: Option<Arc<RequestHead>>,
    /// The regular expressions among the rule's conditions.
    pub(crate) expressions: Vec<Name>,
    /// Whether a destination fails, whatever other manifests have.
    pub(crate) has_sure_fault: bool,
    /// Whether the gateway offers the route on no other port.
    pub(crate) is_only_port: bool,
}

/// The scrape of one port of a workload.
#[derive(Clone)]
pub(crate) struct Scrape {
    pub(crate) source: ScrapeSource,
    pub(crate) pod: Arc<Pod>,
    pub(crate) path: String,
    /// Whether the scraper sends credentials or parameters, which a sidecar would not pass on.
    pub(crate) has_extras: bool,
}

/// What asks for a scrape. `ImpliedCall::place` has its place.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ScrapeSource {
    /// The field of a monitor with its endpoints, and the position in that list.
    Endpoint(&'static str, usize),
    Job {
        doubles_dollars: bool,
    },
    ServiceAnnotation,
    PodAnnotation,
}

/// One way to make a call.
#[derive(Clone)]
pub(crate) struct CallWay {
    pub(crate) call: Call,
    pub(crate) client: Client,
    /// The host as the client dials it, or `BY_IP`.
    pub(crate) host: String,
    pub(crate) wire: FirstBytes,
    /// The path of a request that is derived from the route of a gateway.
    pub(crate) path: Option<String>,
    /// Whether the manifests show the method and the path of the request.
    pub(crate) has_known_request: bool,
}

#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) source: CallSource,
    pub(crate) name: String,
    /// Whether the real client may have another namespace, other labels and another identity.
    pub(crate) is_assumed: bool,
}

/// An address that a client dials.
#[derive(Clone)]
pub(crate) struct Dialled {
    /// The DNS name, or `None` for the IP itself.
    pub(crate) host: Option<String>,
    pub(crate) to: Endpoint,
}

impl Certainty {
    /// Returns the severity of a finding if the call surely fails.
    pub(crate) fn severity(self) -> Severity {
        match self {
            Self::Sure => Severity::Error,
            Self::Likely => Severity::Hint,
            Self::Guess => Severity::Guess,
        }
    }

    pub(crate) fn sure_if(is_sure: bool) -> Self {
        if is_sure { Self::Sure } else { Self::Likely }
    }
}

impl ImpliedCall {
    pub(crate) fn new(
        (check, certainty): (FindingCheck, Certainty),
        place: Place,
        message: String,
        server: String,
        ways: Vec<CallWay>,
    ) -> Self {
        Self { check, certainty, place, message, server, ways, topic: String::new(), detail: CallDetail::None }
    }

    pub(crate) fn about(self, topic: impl Into<String>) -> Self {
        Self { topic: topic.into(), ..self }
    }

    pub(crate) fn rule(&self) -> Option<&RuleOrigin> {
        if let CallDetail::Route(rule) = &self.detail { Some(rule) } else { None }
    }

    pub(crate) fn is_sure(&self) -> bool {
        self.certainty == Certainty::Sure
    }
}

impl CallWay {
    /// Changes the head of the request.
    pub(crate) fn edit_request(&mut self, edit: impl FnOnce(&mut RequestHead)) {
        edit(Arc::make_mut(self.call.request.get_or_insert_default()));
    }

    /// Returns the call with every request that it may carry, unless the manifests show the request.
    pub(crate) fn with_any_request(&self) -> Call {
        let call = self.call.clone();
        if self.has_known_request || !matches!(call.sends, ClientBytes::Http { .. }) {
            return call;
        }
        Call { request: None, circumstances: Circumstances { any_request: true, ..call.circumstances }, ..call }
    }

    /// Returns the value of `explain --send`.
    pub(crate) fn send(&self) -> &'static str {
        if self.call.request.as_ref().is_some_and(|head| head.is_http10) { "http1.0" } else { self.wire.code() }
    }
}

impl Client {
    /// Returns a pod as the stand-in for the unknown clients in the mesh.
    pub(crate) fn in_mesh(source: CallSource) -> Self {
        Self { source, name: MESH_CLIENTS.to_owned(), is_assumed: true }
    }

    pub(crate) fn of_pod(pod: &Pod) -> Self {
        Self { source: CallSource::Pod(pod.key.clone()), name: describe_workload(pod), is_assumed: false }
    }

    /// Returns one way for each protocol. `path` is that of an HTTP request, and empty if it is unknown.
    pub(crate) fn dial(&self, dialled: &Dialled, wires: &[FirstBytes], path: &str) -> Vec<CallWay> {
        let Dialled { host, to } = dialled;
        let authority = host.as_ref().map_or_else(|| to.to_string(), |host| format!("{host}:{}", to.port));
        let http = |http2| ClientBytes::Http { http2, host: MaybeKnown::Known(Some(tracer_text::host(&authority))) };
        let path = tracer_text::pattern(if path.is_empty() { "/" } else { path });
        let headers = vec![("content-type".into(), "application/grpc".into())];
        let of_grpc =
            Arc::new(RequestHead { method: "POST".into(), path: path.clone(), headers, ..RequestHead::default() });
        let request = Arc::new(RequestHead { path, ..RequestHead::default() });
        let way = |wire: &FirstBytes| {
            let sends = match wire {
                FirstBytes::Http => http(false),
                FirstBytes::Http2 | FirstBytes::Grpc => http(true),
                FirstBytes::Tls => {
                    let sni = MaybeKnown::Known(host.as_deref().map(tracer_text::host));
                    ClientBytes::Tls { sni, alpn: [].into_iter().collect() }
                }
                FirstBytes::Tcp => ClientBytes::Other,
                FirstBytes::ServerFirst => ClientBytes::Nothing,
            };
            let (from, request) =
                (self.source.clone(), Some(Arc::clone(if *wire == FirstBytes::Grpc { &of_grpc } else { &request })));
            CallWay {
                call: Call { from, to: *to, sends, uid: None, request, circumstances: Circumstances::default() },
                client: self.clone(),
                host: host.clone().unwrap_or_else(|| BY_IP.to_owned()),
                wire: *wire,
                path: None,
                has_known_request: false,
            }
        };
        wires.iter().map(way).collect()
    }
}

impl Dialled {
    pub(crate) fn pod_ip(pod: &Pod, port: u16) -> Self {
        Self { host: None, to: Endpoint::new(pod_ip(pod), port) }
    }
}

pub(crate) fn assumed_client(name: &str) -> ObjectKey {
    ObjectKey { namespace: STAND_IN_NAMESPACE.into(), name: name.into() }
}

/// Returns what the clients of a port with this declaration send.
pub(crate) fn first_bytes_of(protocol: Protocol) -> Option<FirstBytes> {
    match protocol {
        Protocol::Http | Protocol::HttpProxy => Some(FirstBytes::Http),
        Protocol::Http2 => Some(FirstBytes::Http2),
        Protocol::Tls => Some(FirstBytes::Tls),
        Protocol::Tcp | Protocol::Mongo => Some(FirstBytes::Tcp),
        Protocol::MySql => Some(FirstBytes::ServerFirst),
        Protocol::Udp | Protocol::Auto => None,
    }
}

/// Gives each call the user ID of its client, if all containers of that client have the same one.
pub(crate) fn add_user_ids(chart: &Chart<'_>, index: &Index, calls: &mut [ImpliedCall]) {
    let calls = calls.iter_mut().filter(|call| call.check != FindingCheck::Service && call.rule().is_none());
    for way in calls.flat_map(|call| &mut call.ways).filter(|way| way.call.uid.is_none()) {
        let CallSource::Pod(key) = &way.call.from else { continue };
        let Some(at) = index.known_pod(key).and_then(|pod| chart.find_workload(pod)) else { continue };
        let template = chart.workloads[at].template;
        let containers = running_containers(template).filter(|(_, own)| own["name"] != "istio-proxy");
        let mut uids = containers.map(|(_, own)| find_uid(template, own));
        let first = uids.next().flatten();
        way.call.uid = first.filter(|_| uids.all(|uid| uid == first));
    }
}

/// Returns whether the name of a port shows that it serves monitoring or the kubelet, and no peers.
pub(crate) fn is_metrics_port(name: &str) -> bool {
    let parts =
        ["metric", "prom", "exporter", "health", "probe", "jmx", "pprof", "debug", "monitor", "telemetry", "stats"];
    parts.iter().any(|part| name.contains(part))
}

/// Returns whether a policy ends a call because of its client, or of the credentials of its request.
pub(crate) fn is_denial(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::AuthorizationDenied | Reason::AmbientPolicyDenied | Reason::NetworkPolicyDenied | Reason::TokenRefused
    )
}
