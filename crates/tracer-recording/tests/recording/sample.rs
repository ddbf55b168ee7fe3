//! A sample record: a rejected flow to Elasticsearch. The destination requires mutual TLS (STRICT), and no Service
//! declares its port.

use smallvec::SmallVec;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;
use tracer_api::Origin;
use tracer_engine::record::{
    Attribution, DataplaneMode, DropSummary, EvidenceKind, EvidenceLine, Failure, FlowId, FlowOutcome, FlowRecord,
    LegKind, LegRecord, Party, PodIdentity, Reporter, ResetBy, SeenFrom, Simulation, Traffic, VerdictScope,
};
use tracer_engine::socket::Handshake;
use tracer_istio::gap::GapKind;
use tracer_istio::mesh::facts::{ObjectKey, Workload};
use tracer_istio::net::{Endpoint, Ktime};
use tracer_istio::verdict::{Basis, Cause, Class, Reason, Security, Symptom, Verdict};
use tracer_istio::walk::outcome::Component;
use tracer_system::clock::Epoch;

pub(crate) fn origin() -> Arc<Origin> {
    Arc::new(Origin { node: "n1".into(), started: "2026-11-23T09:00:00Z".parse().unwrap() })
}

pub(crate) fn epoch() -> Epoch {
    Epoch::from_boot("2026-11-23T10:00:00Z".parse().unwrap())
}

pub(crate) fn ip(last: u8) -> IpAddr {
    Ipv4Addr::new(10, 244, 0, last).into()
}

pub(crate) fn pod(namespace: &str, name: &str, workload: &str) -> Attribution {
    Attribution::Pod(PodIdentity {
        pod: key(namespace, name),
        workload: Workload { kind: "StatefulSet".into(), name: workload.into() },
        mesh: DataplaneMode::Sidecar,
        node: "n1".into(),
    })
}

pub(crate) fn key(namespace: &str, name: &str) -> ObjectKey {
    ObjectKey { namespace: namespace.into(), name: name.into() }
}

pub(crate) fn rejected() -> FlowRecord {
    let client = Endpoint::new(ip(5), 57282);
    let server = Endpoint::new(ip(7), 9300);
    FlowRecord {
        at: Ktime(123_456_789),
        id: FlowId(42),
        reporter: Reporter::Source,
        client: Party { ip: client.ip, port: client.port, identity: pod("shop", "web-0", "web"), service: None },
        server: Party { ip: server.ip, port: server.port, identity: pod("search", "es-2", "es"), service: None },
        verdict: Verdict {
            class: Class::Rejected,
            reason: Some(Reason::PlaintextToStrict),
            causes: [Cause::PortUndeclared, Cause::EndpointTooNew].into(),
            security: Security::None,
            kernel: None,
            basis: Basis::Observed,
            candidates: Vec::new(),
        },
        ended_at: Some(Component::DestinationProxy),
        symptom: None,
        handshake: Some(Handshake { client_isn: 1, server_isn: 2 }),
        seen_from: SeenFrom::Start,
        traffic: Traffic::App,
        client_unconfirmed: false,
        legs_ambiguous: false,
        scope: VerdictScope::FirstRequest,
        revises: None,
        outcome: FlowOutcome::Reset,
        connect: Some(Duration::from_micros(410)),
        bytes_sent: 78,
        bytes_received: 0,
        syn_retransmits: 0,
        legs: vec![
            LegRecord { kind: LegKind::App, client, server, outcome: FlowOutcome::Closed, reset_by: None },
            LegRecord {
                kind: LegKind::Upstream,
                client: Endpoint::new(ip(5), 57288),
                server,
                outcome: FlowOutcome::Reset,
                reset_by: Some(ResetBy::Server),
            },
        ],
        evidence: vec![EvidenceLine {
            kind: EvidenceKind::FirstBytes,
            leg: LegKind::Upstream,
            text: "plaintext".into(),
        }],
        drops: vec![DropSummary { reason: "NETFILTER_DROP".into(), count: 1 }],
        events_lost: 0,
        proxy_logs: Vec::new(),
        failure: None,
        gateway: None,
        lookup: None,
        reads_dns: false,
        simulation: Simulation { as_of: Ktime(0), calls: SmallVec::new(), remaining: SmallVec::new() },
    }
}

/// Returns a record of `count` later requests of the flow that got a `503 UC`.
pub(crate) fn failure(count: u64) -> FlowRecord {
    let mut record = rejected();
    (record.verdict.reason, record.verdict.causes) = (Some(Reason::KeepAliveRace), SmallVec::new());
    let failure = Failure {
        count,
        since: Ktime(100_000_000),
        status: Some(503),
        grpc_status: None,
        written_by: Some(Component::DestinationProxy),
        response_flag: Some("UC"),
        details: "It was idle for 50 ms.".to_owned(),
        server_pod: None,
        push_again: None,
        denied_by: None,
        server_node: None,
        gap: None,
        fix: None,
    };
    FlowRecord { scope: VerdictScope::Failure, failure: Some(Box::new(failure)), ..record }
}

pub(crate) fn healthy() -> FlowRecord {
    let mut record = rejected();
    (record.verdict.class, record.verdict.reason) = (Class::MeshRouted, Some(Reason::ServiceVip));
    record.verdict.causes.clear();
    record
}

/// Returns a record of `count` requests that the application answered with 500.
pub(crate) fn application_error(count: u64) -> FlowRecord {
    let FlowRecord { scope, failure, .. } = failure(count);
    let written_by = Some(Component::Application);
    let failure = failure.map(|failure| Failure { status: Some(500), response_flag: None, written_by, ..*failure });
    FlowRecord { scope, failure: failure.map(Box::new), symptom: Some(Symptom::ApplicationError), ..healthy() }
}

/// Returns the record of a working gRPC connection whose statuses cannot be read.
pub(crate) fn gap() -> FlowRecord {
    let FlowRecord { scope, failure, .. } = application_error(0);
    let failure = failure.map(|failure| Failure { gap: Some(GapKind::GrpcStatus), status: None, ..*failure });
    FlowRecord { scope, failure: failure.map(Box::new), ..healthy() }
}
