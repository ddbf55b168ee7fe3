//! The names in a record, by which `why` finds the records of its subject.

use std::net::IpAddr;
use tracer_api::{GatewayVisit, OwnerKind, PublicCode, Record};
use tracer_engine::record::UnknownReason;

/// The names under which the user can ask about a record.
#[derive(Clone, Copy, Debug)]
pub struct RecordNames<'r> {
    pub client: EndpointNames<'r>,
    pub server: EndpointNames<'r>,
    /// The pod behind the called Service, at which a request failed.
    pub failed_server: EndpointNames<'r>,
    /// The Host or the server name that the client sent, or the name that it looked up.
    pub host: Option<&'r str>,
    pub gateway: Option<&'r GatewayVisit>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct EndpointNames<'r> {
    pub ip: Option<IpAddr>,
    pub port: Option<u16>,
    pub namespace: Option<&'r str>,
    pub pod: Option<&'r str>,
    pub pod_unknown: Option<&'r str>,
    pub workload: Option<&'r str>,
    /// `namespace/name`
    pub service: Option<&'r str>,
}

impl EndpointNames<'_> {
    /// Returns whether the address may belong to a pod that the daemon could not name.
    pub fn lacks_pod(self) -> bool {
        let reasons = [UnknownReason::FactsNotSynced, UnknownReason::PodNotSeenYet, UnknownReason::AddressNotUnique];
        reasons.iter().any(|reason| self.pod_unknown == Some(reason.code()))
            && self.ip.is_some_and(|ip| !ip.is_unspecified())
    }
}

impl<'r> RecordNames<'r> {
    pub fn ends(self) -> [EndpointNames<'r>; 4] {
        let (namespace, workload) = self.gateway.map(|own| (&*own.namespace, &*own.workload)).unzip();
        [
            self.client,
            self.server,
            self.failed_server,
            EndpointNames { namespace, workload, ..EndpointNames::default() },
        ]
    }

    /// Returns the host that the client asked a gateway for.
    pub fn gateway_host(self) -> Option<&'r str> {
        self.gateway?.host.as_deref()
    }

    /// Returns the namespace and the name of each Service and workload behind the called gateway.
    pub fn backends(self) -> impl Iterator<Item = (&'r str, &'r str)> {
        self.gateway.into_iter().flat_map(GatewayVisit::backend_names)
    }

    /// Returns the called workload and Service as `namespace/name`, or `None` if neither a pod nor a Service was called.
    pub fn called_names(self) -> Option<[Option<String>; 2]> {
        let EndpointNames { namespace, pod, pod_unknown, workload, service, .. } = self.server;
        let workload = pod.and(namespace.zip(workload)).map(|(namespace, name)| format!("{namespace}/{name}"));
        (workload.is_some() || pod_unknown == Some(OwnerKind::Service.code()))
            .then(|| [workload, service.map(str::to_owned)])
    }

    /// Returns the namespace and the name of the called Service.
    pub fn service(self) -> Option<(&'r str, &'r str)> {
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
