//! The lines of an inventory, which lists the connections of the last 30 days. `run --inventory` writes these lines to
//! a file, and the daemon sends them as the answer to `Request::Connections`.
//!
//! The first line is the header. Each line in the middle lists connections of one client. The last line has the total
//! number of connections, so that a reader notices if a part is missing.

use crate::line::json_line;
use crate::record::Client;
use crate::{Code, JsonLine, OwnerKind, PublicCode, Record, SentPayload, Server, VERSION};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::net::IpAddr;
use tracer_engine::record::DataplaneMode;
use tracer_istio::impact::{DistinctConnection, Peer, SentBytes, SentKind};
use tracer_istio::mesh::facts::{ObjectKey, Workload};
use tracer_istio::net::{Endpoint, Name};
use tracer_text::read_json;

/// One line of an inventory.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum InventoryLine {
    /// The first line.
    Inventory(InventoryHeader),
    /// Each line in the middle.
    Client(Box<ClientConnections>),
    /// The last line, by which a reader notices if a part is missing.
    End(InventoryEnd),
}

/// The node and the time that an inventory covers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct InventoryHeader {
    /// The version of the format: `v1`.
    pub version: Code,
    /// The node that saw the connections.
    pub node: Name,
    /// The start of the time that the inventory covers, at most 30 days ago.
    pub since: Timestamp,
    /// The end of the time that the inventory covers.
    pub until: Timestamp,
    /// The number of connections that are missing because the inventory was full.
    pub evicted: u64,
    /// Whether the daemon's cgroup mount lacked pods of its node at the time `until`. Absent if it did not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub blind: bool,
    /// The workloads of which connections may be missing, because they were past their budget.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shed: Vec<crate::Shedding>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct InventoryEnd {
    /// The number of all connections.
    pub connections: u64,
}

/// Connections of one client. A client with many connections has several lines.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ClientConnections {
    /// The client.
    pub from: ConnectionPeer,
    /// The last known pod of the client's workload, with the same fields as a pod on a tape.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<Value>,
    /// The client's distinct connections.
    pub connections: Vec<SeenConnection>,
}

/// All connections of a client that have the same destination, port and first bytes.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct SeenConnection {
    /// The destination.
    pub to: ConnectionPeer,
    /// The destination address of the last connection.
    pub address: IpAddr,
    /// The destination port.
    pub port: u16,
    #[serde(flatten)]
    pub sent: SentPayload,
    /// The user ID of the client's process, if this process may be a proxy. A sidecar does not capture connections of
    /// processes that have the proxy's user ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uid: Option<u32>,
    /// The side whose node reported the connections: `source` or `destination`.
    pub reporter: Code,
    /// The number of connections.
    pub count: u64,
    /// The time of the first connection.
    pub first: Timestamp,
    /// The time of the last connection.
    pub last: Timestamp,
    /// If the last connection had mutual TLS, the time of the last one that had none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_plaintext: Option<Timestamp>,
    /// The class of the verdict on the last connection.
    pub class: Code,
    /// The reason of this verdict.
    pub reason: Option<Code>,
    /// The cause of this verdict.
    pub cause: Option<Code>,
    /// The security of the last connection.
    pub security: Code,
    /// A network plugin has replaced the address of the last connection in `connect()`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub translated: bool,
}

/// The workload, Service, node or address of a client or server. A peer outside the cluster has at most the field `ip`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ConnectionPeer {
    /// The namespace of the workload or Service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<Name>,
    /// The name of the workload.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workload: Option<Name>,
    /// The kind of the workload, such as `Deployment`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workload_kind: Option<Name>,
    /// As for a [`Client`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mesh: Option<Code>,
    /// The name of the Service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<Name>,
    /// The name of the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<Name>,
    /// The address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ip: Option<IpAddr>,
}

/// A stand-in for the user ID of a gateway's proxy, because records do not contain the real ID. Any number would work.
///
/// A record has the bytes that left the gateway, after any encryption. The simulation treats the bytes that way only if
/// the call has a user ID (see `Call::uid`).
const GATEWAY_UID: u32 = 1337;

impl InventoryLine {
    pub fn to_line(&self) -> JsonLine {
        json_line(self)
    }

    pub fn from_line(line: &[u8]) -> Result<Self, serde_json::Error> {
        match str::from_utf8(line) {
            Ok(text) => read_json(tracer_text::hide_passwords(text).as_bytes()),
            Err(_) => read_json(line),
        }
    }
}

impl InventoryHeader {
    pub fn new(node: Name, since: Timestamp, until: Timestamp, evicted: u64) -> Self {
        Self { version: VERSION.into(), node, since, until, evicted, blind: false, shed: Vec::new() }
    }
}

impl From<&Peer> for ConnectionPeer {
    fn from(peer: &Peer) -> Self {
        match peer {
            Peer::Workload { namespace, workload: Workload { kind, name }, mesh } => Self {
                namespace: Some(namespace.clone()),
                workload: Some(name.clone()),
                workload_kind: Some(kind.clone()),
                mesh: Some(mesh.code().into()),
                ..Self::default()
            },
            Peer::Service(ObjectKey { namespace, name }) => {
                Self { namespace: Some(namespace.clone()), service: Some(name.clone()), ..Self::default() }
            }
            Peer::Node(name) => Self { node: Some(name.clone()), ..Self::default() },
            Peer::Address(ip) => Self { ip: Some(*ip), ..Self::default() },
            Peer::Outside => Self::default(),
        }
    }
}

impl From<ConnectionPeer> for Peer {
    fn from(peer: ConnectionPeer) -> Self {
        let ConnectionPeer { namespace, workload, workload_kind, mesh, service, node, ip } = peer;
        match (namespace, workload, service, node, ip) {
            (Some(namespace), Some(name), ..) => Peer::Workload {
                namespace,
                workload: Workload { kind: workload_kind.unwrap_or_default(), name },
                mesh: parse_mesh(mesh.as_deref().unwrap_or_default()),
            },
            (Some(namespace), None, Some(name), ..) => Peer::Service(ObjectKey { namespace, name }),
            (.., Some(node), _) => Peer::Node(node),
            (.., Some(ip)) => Peer::Address(ip),
            _ => Peer::Outside,
        }
    }
}

impl From<SentPayload> for SentBytes {
    fn from(SentPayload { send, host, sni, alpn, name_unseen }: SentPayload) -> Self {
        let kind = SentKind::ALL.into_iter().find(|kind| kind.code() == send).unwrap_or(SentKind::Unknown);
        Self { kind, name: host.or(sni), is_name_unseen: name_unseen, alpn }
    }
}

impl Record {
    /// Returns the connection that this record describes, or `None` if the record has no first bytes. The first bytes
    /// are missing if `reporter` is `destination`, or if an older version of mesh-tracer wrote the record.
    pub fn to_connection(&self) -> Option<DistinctConnection> {
        let sent = SentBytes::from(self.first_bytes.clone()?);
        let Client { ip, namespace, pod_unknown, workload, workload_kind, mesh, .. } = &self.client;
        let client =
            peer(*ip, namespace.as_ref(), workload.as_ref(), workload_kind.as_ref(), mesh, pod_unknown.as_ref(), None);
        let uid = (*mesh == DataplaneMode::Gateway.code()).then_some(GATEWAY_UID);
        let Server { ip, port, namespace, pod_unknown, workload, workload_kind, service, mesh, .. } = &self.server;
        let server = peer(
            *ip,
            namespace.as_ref(),
            workload.as_ref(),
            workload_kind.as_ref(),
            mesh,
            pod_unknown.as_ref(),
            service.as_deref(),
        );
        let to = Endpoint::new(*ip, *port);
        Some(DistinctConnection::new(client, server, to, &sent.to_client_bytes(*ip), uid))
    }
}

/// Returns the owner of an address in a record.
fn peer(
    ip: IpAddr,
    namespace: Option<&Name>,
    workload: Option<&Name>,
    kind: Option<&Name>,
    mesh: &Code,
    pod_unknown: Option<&Code>,
    service: Option<&str>,
) -> Peer {
    match (pod_unknown.map(|why| &**why), namespace, workload) {
        (None, Some(namespace), Some(name)) => Peer::Workload {
            namespace: namespace.clone(),
            workload: Workload { kind: kind.cloned().unwrap_or_default(), name: name.clone() },
            mesh: parse_mesh(mesh),
        },
        (Some(owner), ..) if owner == OwnerKind::Service.code() => {
            match service.and_then(|service| service.split_once('/')) {
                Some((namespace, name)) => Peer::Service(ObjectKey { namespace: namespace.into(), name: name.into() }),
                None => Peer::Address(ip),
            }
        }
        (Some(owner), _, Some(name)) if owner == OwnerKind::Node.code() => Peer::Node(name.clone()),
        (Some(owner), ..) if owner == OwnerKind::External.code() => Peer::Outside,
        _ => Peer::Address(ip),
    }
}

fn parse_mesh(code: &str) -> DataplaneMode {
    let modes = [DataplaneMode::Sidecar, DataplaneMode::Ambient, DataplaneMode::Gateway, DataplaneMode::None];
    modes.into_iter().find(|mode| mode.code() == code).unwrap_or(DataplaneMode::Unknown)
}
