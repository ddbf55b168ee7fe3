//! Identifies the call behind a record, so that a failed call can be compared with later successful ones.

use crate::records::names::{EndpointNames, RecordNames};
use std::hash::{DefaultHasher, Hash, Hasher};
use tracer_api::{GatewayVisit, PublicCode, Record};
use tracer_engine::record::Reporter;
use tracer_istio::impact::SentKind;
use tracer_istio::verdict::Basis;

/// A call, as hashes of its names. The names themselves would take more memory.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct ObservedCall {
    /// The client's workload, and the called workload or Service with its port.
    pub(crate) route: u64,
    /// The client's address. It changes if the pod is replaced, even by one of the same name.
    pub(crate) client: u32,
    /// The called pod, or the called address if it belongs to no pod.
    pub(crate) server: u32,
    /// Whether the client's node reported the call. The server's node cannot see which address the client called.
    pub(crate) by_source: bool,
    /// The kind of the first bytes, with the Host or the server name. `None` if they were not seen.
    pub(crate) payload: Option<u32>,
    /// The host that the client asked a gateway for.
    pub(crate) host: Option<u32>,
    /// Whether the call is a DNS look-up. Its name then takes the place of the server.
    pub(crate) is_lookup: bool,
}

impl ObservedCall {
    fn new(names: &RecordNames<'_>, reporter: &str, send: Option<&str>) -> Self {
        let RecordNames { client, server, failed_server: _, host, gateway } = *names;
        let workload = |end: EndpointNames<'_>| end.pod.and(end.workload).map(|name| hash((end.namespace, name)));
        // A gateway's clients outside the cluster come and go, and count as one.
        let client_ip = client.ip.filter(|_| gateway.is_none() || client.pod.is_some());
        let from = workload(client).unwrap_or_else(|| hash(client_ip));
        let to = workload(server).or(server.service.map(hash)).unwrap_or_else(|| hash(server.ip));
        // All pod IPs of a workload have the same route.
        let is_address = |host: &str| host.starts_with('[') || host.bytes().all(|byte| b"0123456789.:".contains(&byte));
        let host = host.filter(|host| !is_address(host));
        Self {
            route: hash((from, to, server.port)),
            client: hash(client_ip) as u32,
            server: server.pod.map_or_else(|| hash(server.ip), hash) as u32,
            by_source: reporter == Reporter::Source.code(),
            payload: send
                .filter(|send| ![SentKind::Nothing.code(), SentKind::Unknown.code()].contains(send))
                .map(|send| hash((send, host)) as u32),
            host: names.gateway_host().map(|host| hash(host) as u32),
            is_lookup: false,
        }
    }
}

impl From<&Record> for ObservedCall {
    fn from(record: &Record) -> Self {
        let call =
            Self::new(&record.into(), &record.reporter, record.first_bytes.as_ref().map(|payload| &*payload.send));
        let Some(lookup) = &record.lookup else { return call };
        let name = (!lookup.other_names).then_some(&lookup.name);
        Self {
            route: hash((&record.client.namespace, &record.client.workload, name)),
            server: 0,
            is_lookup: true,
            ..call
        }
    }
}

/// The kind of evidence which states that a flow's first request got an error, or no answer.
pub(crate) const NO_SUCCESS: &str = "no-success";

/// Returns whether the record of a flow without a problem shows that its call worked, unless it has the evidence
/// `NO_SUCCESS`. A sidecar accepts every connection of its application, so a predicted verdict shows that only together
/// with an answer. Records of older daemons lack that evidence, but have the status of a gateway.
pub(crate) fn shows_success(basis: &str, bytes_received: u64, gateway: Option<&GatewayVisit>) -> bool {
    (basis == Basis::Observed.code() || bytes_received > 0) && gateway.is_none_or(|gateway| gateway.status < Some(400))
}

/// The place of a flow among those of its daemon, in the order in which they began.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FlowOrder {
    pub(crate) daemon: u32,
    serial: u64,
}

impl FlowOrder {
    /// Reads the id of a record, which ends with the flow's serial number.
    pub(crate) fn of(id: &str) -> Option<Self> {
        let (daemon, serial) = id.rsplit_once('-')?;
        Some(Self { daemon: hash(daemon) as u32, serial: serial.parse().ok()? })
    }

    pub(crate) fn is_after(self, other: Self) -> bool {
        self.daemon == other.daemon && self.serial > other.serial
    }
}

pub(crate) fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Returns a number that stands for a handshake. A daemon writes it as 16 hexadecimal digits.
pub(crate) fn read_handshake(handshake: &str) -> u64 {
    u64::from_str_radix(handshake, 16).unwrap_or_else(|_| hash(handshake))
}
