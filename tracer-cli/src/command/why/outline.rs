//! Reads the few fields that `why` needs of a flow without a problem.
//!
//! Most records are of such flows. An outline borrows its fields from the line, and takes a fraction of the time that a
//! whole `Record` takes.

use jiff::Timestamp;
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::net::IpAddr;
use tracer_api::{Record, VERSION};

/// The length of the longest name in Kubernetes.
const MAX_NAME: usize = 253;

/// The first record of one flow that has no problem.
#[derive(Debug, Deserialize)]
pub(super) struct FlowOutline<'l> {
    version: &'l str,
    time: &'l str,
    pub(super) node: &'l str,
    pub(super) id: &'l str,
    client: EndpointNames<'l>,
    server: EndpointNames<'l>,
    pub(super) reporter: &'l str,
    class: &'l str,
    pub(super) basis: &'l str,
    pub(super) bytes_received: u64,
    #[serde(borrow)]
    pub(super) first_bytes: Option<PayloadNames<'l>>,
    scope: &'l str,
    pub(super) traffic: &'l str,
    symptom: Option<IgnoredAny>,
    revises: Option<IgnoredAny>,
    repeated: Option<IgnoredAny>,
}

/// The names under which the user can ask about a record.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecordNames<'r> {
    pub(super) client: EndpointNames<'r>,
    pub(super) server: EndpointNames<'r>,
    /// The pod behind the called Service, at which a request failed.
    pub(super) failed_server: EndpointNames<'r>,
    /// The Host or the server name that the client sent.
    pub(super) host: Option<&'r str>,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
pub(super) struct EndpointNames<'r> {
    pub(super) ip: Option<IpAddr>,
    pub(super) port: Option<u16>,
    #[serde(borrow)]
    pub(super) namespace: Option<&'r str>,
    #[serde(borrow)]
    pub(super) pod: Option<&'r str>,
    #[serde(borrow)]
    pub(super) workload: Option<&'r str>,
    /// `namespace/name`
    #[serde(borrow)]
    pub(super) service: Option<&'r str>,
}

/// The fields of `first_bytes` that can change the route of a call.
#[derive(Clone, Copy, Debug, Deserialize)]
pub(super) struct PayloadNames<'r> {
    pub(super) send: &'r str,
    #[serde(borrow)]
    host: Option<&'r str>,
    #[serde(borrow)]
    sni: Option<&'r str>,
}

impl<'l> FlowOutline<'l> {
    /// Returns the outline and the time of a line. Returns `None` if the line must be parsed as a whole.
    pub(super) fn parse(line: &'l str) -> Option<(Self, Timestamp)> {
        if line.contains(r#""assumed""#) {
            return None;
        }
        let outline: Self = serde_json::from_str(line).ok()?;
        let Self { version, time, node, client, server, class, scope, symptom, revises, repeated, .. } = &outline;
        let is_plain = *version == VERSION
            && !matches!(*class, "rejected" | "undetermined")
            && *scope != "failure"
            && [symptom, revises, repeated].iter().all(|field| field.is_none());
        // An answer may show these names, and only the parser of whole records cleans text.
        let names = [Some(*node), client.namespace, server.namespace, server.workload, server.service];
        let is_clean = |name: &str| name.len() <= MAX_NAME && name.bytes().all(|byte| byte.is_ascii_graphic());
        let time = time.parse().ok()?;
        (is_plain && names.into_iter().flatten().all(is_clean)).then_some((outline, time))
    }

    pub(super) fn names(&self) -> RecordNames<'l> {
        let host = self.first_bytes.and_then(|payload| payload.host.or(payload.sni));
        RecordNames { client: self.client, server: self.server, failed_server: EndpointNames::default(), host }
    }
}

impl<'r> RecordNames<'r> {
    pub(super) fn ends(self) -> [EndpointNames<'r>; 3] {
        [self.client, self.server, self.failed_server]
    }

    /// Returns the namespace and the name of the called Service.
    pub(super) fn service(self) -> Option<(&'r str, &'r str)> {
        self.server.service?.split_once('/')
    }
}

impl<'r> From<&'r Record> for RecordNames<'r> {
    fn from(Record { client, server, failure, first_bytes, .. }: &'r Record) -> Self {
        let failed_server = failure.as_ref().and_then(|failure| failure.server.as_ref());
        Self {
            host: first_bytes.as_ref().and_then(|payload| payload.host.as_deref().or(payload.sni.as_deref())),
            client: EndpointNames {
                ip: Some(client.ip),
                port: Some(client.port),
                namespace: client.namespace.as_deref(),
                pod: client.pod.as_deref(),
                workload: client.workload.as_deref(),
                service: None,
            },
            server: EndpointNames {
                ip: Some(server.ip),
                port: Some(server.port),
                namespace: server.namespace.as_deref(),
                pod: server.pod.as_deref(),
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
