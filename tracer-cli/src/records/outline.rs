//! Reads the few fields that `why` needs of a flow without a problem.
//!
//! Most records are of such flows. An outline borrows its fields from the line, and takes a fraction of the time that a
//! whole `Record` takes.

use jiff::Timestamp;
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::net::IpAddr;
use tracer_api::{GatewayVisit, Record, VERSION};

/// The length of the longest name in Kubernetes.
const MAX_NAME: usize = 253;

/// The outline of a record.
#[derive(Debug, Deserialize)]
pub(crate) struct FlowOutline<'l> {
    version: &'l str,
    time: &'l str,
    pub(crate) node: &'l str,
    pub(crate) id: &'l str,
    #[serde(borrow)]
    pub(crate) handshake: Option<&'l str>,
    pub(crate) outcome: &'l str,
    security: &'l str,
    pub(crate) events_lost: u64,
    client: EndpointNames<'l>,
    server: EndpointNames<'l>,
    pub(crate) reporter: &'l str,
    pub(crate) class: &'l str,
    #[serde(borrow)]
    pub(crate) reason: Option<&'l str>,
    pub(crate) basis: &'l str,
    pub(crate) bytes_received: u64,
    #[serde(borrow)]
    pub(crate) first_bytes: Option<PayloadNames<'l>>,
    pub(crate) scope: &'l str,
    pub(crate) traffic: &'l str,
    symptom: Option<IgnoredAny>,
    revises: Option<IgnoredAny>,
    repeated: Option<IgnoredAny>,
    pub(crate) gateway: Option<Box<GatewayVisit>>,
    #[serde(default)]
    pub(crate) reads_dns: bool,
}

/// The names under which the user can ask about a record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordNames<'r> {
    pub(crate) client: EndpointNames<'r>,
    pub(crate) server: EndpointNames<'r>,
    /// The pod behind the called Service, at which a request failed.
    pub(crate) failed_server: EndpointNames<'r>,
    /// The Host or the server name that the client sent, or the name that it looked up.
    pub(crate) host: Option<&'r str>,
    pub(crate) gateway: Option<&'r GatewayVisit>,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
pub(crate) struct EndpointNames<'r> {
    pub(crate) ip: Option<IpAddr>,
    pub(crate) port: Option<u16>,
    #[serde(borrow)]
    pub(crate) namespace: Option<&'r str>,
    #[serde(borrow)]
    pub(crate) pod: Option<&'r str>,
    #[serde(borrow)]
    pub(crate) pod_unknown: Option<&'r str>,
    #[serde(borrow)]
    pub(crate) workload: Option<&'r str>,
    /// `namespace/name`
    #[serde(borrow)]
    pub(crate) service: Option<&'r str>,
}

/// The fields of `first_bytes` that can change the route of a call.
#[derive(Clone, Copy, Debug, Deserialize)]
pub(crate) struct PayloadNames<'r> {
    pub(crate) send: &'r str,
    #[serde(borrow)]
    host: Option<&'r str>,
    #[serde(borrow)]
    sni: Option<&'r str>,
}

impl<'l> FlowOutline<'l> {
    /// Returns the outline and the time of a line. Returns `None` if the line must be parsed as a whole.
    pub(crate) fn read(line: &'l str) -> Option<(Self, Timestamp)> {
        let outline: Self = serde_json::from_str(line).ok()?;
        let time = outline.time.parse().ok()?;
        (outline.version == VERSION).then_some((outline, time))
    }

    /// Returns whether `line` is the first record of one flow without a problem. Its outline then has all that counts.
    pub(crate) fn is_plain(&self, line: &str) -> bool {
        let Self { node, client, server, class, reason, scope, symptom, revises, repeated, .. } = self;
        // An answer may show these names, and only the parser of whole records cleans text.
        let names = [Some(*node), client.namespace, client.pod, server.namespace, server.workload, server.service];
        let is_clean = |name: &str| name.len() <= MAX_NAME && name.bytes().all(|byte| byte.is_ascii_graphic());
        !matches!(*class, "rejected" | "undetermined")
            && !matches!(*scope, "failure" | "lookup")
            && [symptom, revises, repeated].iter().all(|field| field.is_none())
            && names.into_iter().chain([Some(*class), *reason]).flatten().all(is_clean)
            && self.gateway.iter().all(|own| {
                own.backends.iter().map(String::as_str).chain([&*own.namespace, &own.workload]).all(is_clean)
            })
            && !line.contains(r#""assumed""#)
            && !line.contains(r#""kind":"blind""#)
    }

    pub(crate) fn lacks_pod(&self) -> bool {
        self.client.lacks_pod() || self.server.lacks_pod()
    }

    /// Returns whether the client's sidecar reached a sidecar on another node.
    pub(crate) fn leaves_node(&self, line: &str) -> bool {
        self.security == "mutual-tls" && line.contains(r#""kind":"upstream""#) && !line.contains(r#""kind":"inbound""#)
    }

    pub(crate) fn names(&self) -> RecordNames<'_> {
        let host = self.first_bytes.and_then(|payload| payload.host.or(payload.sni));
        let (failed_server, gateway) = (EndpointNames::default(), self.gateway.as_deref());
        RecordNames { client: self.client, server: self.server, failed_server, host, gateway }
    }
}

impl EndpointNames<'_> {
    /// Returns whether the address may belong to a pod that the daemon could not name.
    pub(crate) fn lacks_pod(self) -> bool {
        matches!(self.pod_unknown, Some("facts-not-synced" | "pod-not-seen-yet" | "address-not-unique"))
            && self.ip.is_some_and(|ip| !ip.is_unspecified())
    }
}

impl<'r> RecordNames<'r> {
    pub(crate) fn ends(self) -> [EndpointNames<'r>; 4] {
        let (namespace, workload) = self.gateway.map(|own| (&*own.namespace, &*own.workload)).unzip();
        [
            self.client,
            self.server,
            self.failed_server,
            EndpointNames { namespace, workload, ..EndpointNames::default() },
        ]
    }

    /// Returns the host that the client asked a gateway for.
    pub(crate) fn gateway_host(self) -> Option<&'r str> {
        self.gateway?.host.as_deref()
    }

    /// Returns the namespace and the name of each Service and workload behind the called gateway.
    pub(crate) fn backends(self) -> impl Iterator<Item = (&'r str, &'r str)> {
        self.gateway.into_iter().flat_map(GatewayVisit::backend_names)
    }

    /// Returns the namespace and the name of the called Service.
    pub(crate) fn service(self) -> Option<(&'r str, &'r str)> {
        self.server.service?.split_once('/')
    }
}

impl<'r> From<&'r Record> for RecordNames<'r> {
    fn from(Record { client, server, failure, first_bytes, gateway, lookup, .. }: &'r Record) -> Self {
        let failed_server = failure.as_ref().and_then(|failure| failure.server.as_ref());
        let sent = first_bytes.as_ref().and_then(|payload| payload.host.as_deref().or(payload.sni.as_deref()));
        Self {
            host: sent.or(lookup.as_ref().map(|lookup| &*lookup.name)),
            gateway: gateway.as_deref(),
            client: EndpointNames {
                ip: Some(client.ip),
                port: Some(client.port),
                namespace: client.namespace.as_deref(),
                pod: client.pod.as_deref(),
                pod_unknown: client.pod_unknown.as_deref(),
                workload: client.workload.as_deref(),
                service: None,
            },
            server: EndpointNames {
                ip: Some(server.ip),
                port: Some(server.port),
                namespace: server.namespace.as_deref(),
                pod: server.pod.as_deref(),
                pod_unknown: server.pod_unknown.as_deref(),
                workload: server.workload.as_deref(),
                service: server.service.as_deref(),
            },
            failed_server: EndpointNames {
                namespace: failed_server.map(|server| &*server.namespace),
                pod: failed_server.map(|server| &*server.pod),
                workload: failed_server.map(|server| &*server.workload),
                ..EndpointNames::default()
            },
        }
    }
}
