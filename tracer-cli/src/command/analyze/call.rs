//! A call that the manifests imply, and the ways in which its client may make it.

use super::chart::{Chart, Place, find_uid, port_number, running_containers, text};
use crate::command::facts::NOW;
use std::net::IpAddr;
use std::sync::Arc;
use tracer_istio::explain::find_server_first_protocol;
use tracer_istio::mesh::facts::Pod;
use tracer_istio::mesh::index::Index;
use tracer_istio::mesh::protocol::Protocol;
use tracer_istio::mesh::request::RequestHead;
use tracer_istio::net::Endpoint;
use tracer_istio::walk::outcome::{Call, CallSource, Circumstances, ClientBytes, MaybeKnown};

/// The host of a call to a pod's IP, as a finding shows it.
pub(super) const BY_IP: &str = "<pod-ip>";

/// Protocols in which the server sends first: the name that schemes, ports and images have, and the usual ports.
const SERVER_FIRST: [(&str, &[u16]); 5] = [
    ("mysql", &[3306, 3307]),
    ("mariadb", &[3306, 3307]),
    ("nats", &[4222, 6222, 7422]),
    ("smtp", &[25, 587]),
    ("ftp", &[21]),
];

/// Schemes of protocols that are neither HTTP nor begin with TLS.
const TCP_SCHEMES: [&str; 9] =
    ["tcp", "postgres", "postgresql", "redis", "amqp", "mongodb", "plaintext", "sasl_plaintext", "ldap"];

/// A call for which the manifests have evidence.
pub(super) struct ImpliedCall {
    /// The value of `Finding::check`.
    pub(super) check: &'static str,
    /// Whether the manifests show that the call is made in one of its `ways`.
    pub(super) is_certain: bool,
    pub(super) place: Place,
    /// A sentence with the evidence.
    pub(super) message: String,
    /// The workload or Service that is called. Fixes are planned for all calls to it at once.
    pub(super) server: String,
    /// The alternatives that the manifests leave open, the most likely one first.
    pub(super) ways: Vec<CallWay>,
}

/// One way to make a call.
pub(super) struct CallWay {
    pub(super) call: Call,
    pub(super) client: Client,
    /// The host as the client dials it, or `BY_IP`.
    pub(super) host: String,
    pub(super) wire: WireProtocol,
    /// The path of a request that is derived from the route of a gateway.
    pub(super) path: Option<String>,
    /// Whether the manifests show the method and the path of the request.
    pub(super) has_known_request: bool,
}

#[derive(Clone)]
pub(super) struct Client {
    pub(super) source: CallSource,
    pub(super) name: String,
    /// Whether the real client may have another namespace, other labels and another identity.
    pub(super) is_assumed: bool,
}

/// The first bytes of a client.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum WireProtocol {
    Http,
    Http2,
    Grpc,
    Tls,
    Tcp,
    ServerFirst,
}

/// An address that a client dials.
#[derive(Clone)]
pub(super) struct Dialled {
    /// The DNS name, or `None` for the IP itself.
    pub(super) host: Option<String>,
    pub(super) to: Endpoint,
}

impl Client {
    pub(super) fn of_pod(pod: &Pod) -> Self {
        Self { source: CallSource::Pod(pod.key.clone()), name: describe_workload(pod), is_assumed: false }
    }

    /// Returns one way for each protocol. `path` is that of an HTTP request, and empty if it is unknown.
    pub(super) fn dial(&self, dialled: &Dialled, wires: &[WireProtocol], path: &str) -> Vec<CallWay> {
        let Dialled { host, to } = dialled;
        let authority = host.as_ref().map_or_else(|| to.to_string(), |host| format!("{host}:{}", to.port));
        let http = |http2| ClientBytes::Http { http2, host: MaybeKnown::Known(Some(tracer_text::host(&authority))) };
        let path = tracer_text::pattern(if path.is_empty() { "/" } else { path });
        let headers = vec![("content-type".into(), "application/grpc".into())];
        let of_grpc =
            Arc::new(RequestHead { method: "POST".into(), path: path.clone(), headers, ..RequestHead::default() });
        let request = Arc::new(RequestHead { path, ..RequestHead::default() });
        let way = |wire: &WireProtocol| {
            let sends = match wire {
                WireProtocol::Http => http(false),
                WireProtocol::Http2 | WireProtocol::Grpc => http(true),
                WireProtocol::Tls => {
                    let sni = MaybeKnown::Known(host.as_deref().map(tracer_text::host));
                    ClientBytes::Tls { sni, alpn: [].into_iter().collect() }
                }
                WireProtocol::Tcp => ClientBytes::Other,
                WireProtocol::ServerFirst => ClientBytes::Nothing,
            };
            let (from, request) =
                (self.source.clone(), Some(Arc::clone(if *wire == WireProtocol::Grpc { &of_grpc } else { &request })));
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
    pub(super) fn pod_ip(pod: &Pod, port: u16) -> Self {
        Self { host: None, to: Endpoint::new(pod_ip(pod), port) }
    }
}

impl WireProtocol {
    /// Returns the value of `explain --send`.
    pub(super) fn code(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Http2 => "http2",
            Self::Grpc => "grpc",
            Self::Tls => "tls",
            Self::Tcp => "tcp",
            Self::ServerFirst => "none",
        }
    }

    /// Returns the protocol of a URL. Returns `None` for an unknown scheme, such as the name of a listener of Kafka.
    pub(super) fn of_scheme(scheme: &str) -> Option<Self> {
        Some(match scheme {
            "http" | "ws" => Self::Http,
            "h2c" => Self::Http2,
            "grpc" | "dns" => Self::Grpc,
            "https" | "wss" | "tls" | "ssl" | "grpcs" | "rediss" | "amqps" | "ldaps" | "sasl_ssl" => Self::Tls,
            _ if SERVER_FIRST.iter().any(|(name, _)| *name == scheme) => Self::ServerFirst,
            _ if TCP_SCHEMES.contains(&scheme) => Self::Tcp,
            _ => return None,
        })
    }

    pub(super) fn of_declaration(protocol: Protocol) -> Option<Self> {
        match protocol {
            Protocol::Http | Protocol::HttpProxy => Some(Self::Http),
            Protocol::Http2 => Some(Self::Http2),
            Protocol::Tls => Some(Self::Tls),
            Protocol::Tcp | Protocol::Mongo => Some(Self::Tcp),
            Protocol::MySql => Some(Self::ServerFirst),
            Protocol::Udp | Protocol::Auto => None,
        }
    }
}

/// Returns the protocols that clients may speak to a port of a pod. The evidence is, in this order: a probe, a
/// well-known server, the Service's declaration, and the name of the container's port.
pub(super) fn guess_wires(chart: &Chart<'_>, index: &Index, pod: &Pod, port: u16) -> Vec<WireProtocol> {
    let workload = chart.find_workload(pod).map(|at| &chart.workloads[at]);
    let declared = workload.and_then(|workload| workload.ports.iter().find(|own| own.number == port));
    let name = declared.map_or("", |own| own.name);
    let program = declared.map_or([""; 2], |own| [text(&own.container["image"]), text(&own.container["command"][0])]);
    let is_port =
        |value: &serde_json::Value| port_number(value) == Some(port) || !name.is_empty() && text(value) == name;
    let containers = workload.into_iter().flat_map(|workload| running_containers(workload.template));
    let mut probes =
        containers.flat_map(|(_, own)| ["readinessProbe", "livenessProbe", "startupProbe"].map(|key| &own[key]));
    let probed = probes.find_map(|probe| match &probe["httpGet"] {
        get if is_port(&get["port"]) && get["scheme"] == "HTTPS" => Some(WireProtocol::Tls),
        get if is_port(&get["port"]) => Some(WireProtocol::Http),
        _ => is_port(&probe["grpc"]["port"]).then_some(WireProtocol::Grpc),
    });
    let server_first = SERVER_FIRST.iter().filter(|(_, ports)| ports.contains(&port));
    let is_server_first =
        server_first.clone().any(|(known, _)| [name].iter().chain(&program).any(|own| own.contains(known)));
    let by_service = || {
        let ports = index.services_with_endpoint(pod_ip(pod)).filter(|(_, _, target)| *target == port);
        ports
            .filter_map(|(service, own, _)| Some((&service.key, WireProtocol::of_declaration(own.protocol)?)))
            .min_by_key(|own| own.0)
    };
    let by_name = || WireProtocol::of_declaration(Protocol::parse(name.split('-').next()?));
    let is_suspect = || find_server_first_protocol(index, Endpoint::new(pod_ip(pod), port), NOW).is_some();
    let known = probed.or(is_server_first.then_some(WireProtocol::ServerFirst));
    match known.or_else(|| by_service().map(|(_, wire)| wire)).or_else(by_name) {
        Some(wire) => vec![wire],
        None if server_first.count() > 0 || is_suspect() => vec![WireProtocol::ServerFirst, WireProtocol::Tcp],
        None if is_metrics_port(name) => vec![WireProtocol::Http],
        None => vec![WireProtocol::Tcp, WireProtocol::Http],
    }
}

/// Gives each call the user ID of its client, if all containers of that client have the same one.
pub(super) fn add_user_ids(chart: &Chart<'_>, index: &Index, calls: &mut [ImpliedCall]) {
    let calls = calls.iter_mut().filter(|call| call.check != "service");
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
pub(super) fn is_metrics_port(name: &str) -> bool {
    let parts =
        ["metric", "prom", "exporter", "health", "probe", "jmx", "pprof", "debug", "monitor", "telemetry", "stats"];
    parts.iter().any(|part| name.contains(part))
}

pub(super) fn pod_ip(pod: &Pod) -> IpAddr {
    pod.ips.first().copied().unwrap_or(IpAddr::from([0; 4]))
}

pub(super) fn describe_workload(pod: &Pod) -> String {
    format!("{} {}/{}", pod.workload.kind, pod.key.namespace, pod.workload.name)
}
