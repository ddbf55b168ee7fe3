//! The client and the server of a record, and their names in an answer.

use std::net::IpAddr;
use tracer_api::{Client, FailedServer, OwnerKind, PublicCode, Record, Server};
use tracer_istio::net::Name;

/// The name of the client if the server's node cannot know which client sent a request.
pub const UNKNOWN_CLIENT: &str = "unknown client";

/// The client or the server of a record.
pub struct RecordEndpoint<'r> {
    pub ip: IpAddr,
    /// `None` for a client: its port is arbitrary.
    pub port: Option<u16>,
    pub namespace: Option<&'r str>,
    pub pod: Option<&'r str>,
    /// A code that explains why `pod` is `None`, such as `service` or `node`.
    pod_unknown: Option<&'r str>,
    pod_gone: bool,
    unconfirmed: bool,
    pub workload: Option<&'r str>,
    pub service: Option<&'r str>,
}

/// Returns `dns/NAME` for the record of a DNS look-up, or `dns/*` if it is about many names.
pub fn describe_lookup(record: &Record) -> Option<String> {
    let lookup = record.lookup.as_ref()?;
    Some(format!("dns/{}", if lookup.other_names || lookup.is_unread() { "*" } else { &lookup.name }))
}

impl RecordEndpoint<'_> {
    /// Returns the client and the server.
    pub fn both(record: &Record) -> [RecordEndpoint<'_>; 2] {
        [RecordEndpoint::from(&record.client), RecordEndpoint::from(&record.server)]
    }

    /// Returns the pod behind the called Service at which a request failed. It has the Service's address.
    pub fn failed_server(record: &Record) -> Option<RecordEndpoint<'_>> {
        let FailedServer { namespace, pod, workload } = record.failure.as_ref()?.server.as_ref()?;
        let server = RecordEndpoint::from(&record.server);
        Some(RecordEndpoint { namespace: Some(namespace), pod: Some(pod), workload: Some(workload), ..server })
    }

    /// Returns `shop/web-0`, `svc/shop/web:80`, `node/n1` or the address. A `?` marks a client that sent a SYN but
    /// completed no handshake, so its address may be forged.
    pub fn short_name(&self) -> String {
        let Self { ip, port, namespace, pod, pod_unknown, pod_gone: _, unconfirmed, workload, service } = *self;
        let port = port.map_or_default(|port| format!(":{port}"));
        let name = match (namespace, pod, pod_unknown) {
            (Some(namespace), Some(pod), _) => format!("{namespace}/{pod}"),
            (_, None, Some(owner)) if owner == OwnerKind::Service.code() => format!("svc/{}", service.unwrap_or("?")),
            (_, None, Some(owner)) if owner == OwnerKind::Node.code() => format!("node/{}", workload.unwrap_or("?")),
            _ if ip.is_unspecified() && port.is_empty() => return UNKNOWN_CLIENT.to_owned(),
            _ if ip.is_ipv6() && !port.is_empty() => format!("[{ip}]"),
            _ => ip.to_string(),
        };
        format!("{name}{port}{}", if unconfirmed { "?" } else { "" })
    }

    /// Returns the short name, followed by `(gone)` if the pod has ended.
    pub fn long_name(&self) -> String {
        format!("{}{}", self.short_name(), if self.pod_gone { " (gone)" } else { "" })
    }
}

impl<'r> From<&'r Client> for RecordEndpoint<'r> {
    fn from(client: &'r Client) -> Self {
        let Client { ip, port: _, namespace, pod, pod_unknown, pod_gone, unconfirmed, workload, .. } = client;
        Self {
            ip: *ip,
            port: None,
            namespace: namespace.as_deref(),
            pod: pod.as_deref(),
            pod_unknown: pod_unknown.as_deref(),
            pod_gone: *pod_gone,
            unconfirmed: *unconfirmed,
            workload: workload.as_deref(),
            service: None,
        }
    }
}

impl<'r> From<&'r Server> for RecordEndpoint<'r> {
    fn from(server: &'r Server) -> Self {
        let Server { ip, port, namespace, pod, pod_unknown, pod_gone, workload, workload_kind: _, service, mesh: _ } =
            server;
        Self {
            ip: *ip,
            port: Some(*port),
            namespace: namespace.as_deref(),
            pod: pod.as_deref(),
            pod_unknown: pod_unknown.as_deref(),
            pod_gone: *pod_gone,
            unconfirmed: false,
            workload: workload.as_deref(),
            service: service.as_deref(),
        }
    }
}

/// Returns the namespace in a client's name, such as `shop/cart`.
pub fn find_client_namespace(client: &str) -> Option<Name> {
    let (namespace, _) = client.split_once('/')?;
    (!matches!(namespace, "node" | "svc")).then(|| Name::from(namespace))
}
