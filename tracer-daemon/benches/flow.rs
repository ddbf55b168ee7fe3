//! Creates flows for the benchmarks. Flow number `n` goes from workload `n` to workload `n + 1`. The flows with even
//! numbers are rejected.

use std::net::Ipv4Addr;
use std::time::Duration;
use tracer_engine::record::{
    Attribution, DataplaneMode, FlowId, FlowOutcome, FlowRecord, Party, PodIdentity, Reporter, SeenFrom, Simulation,
    Traffic, VerdictScope,
};
use tracer_istio::mesh::facts::{ObjectKey, Workload};
use tracer_istio::net::{Endpoint, Ktime, Name};
use tracer_istio::verdict::{Basis, Cause, Class, Reason, Security, Verdict};
use tracer_istio::walk::outcome::{Call, CallSource, Circumstances, ClientBytes, Component, MaybeKnown};

pub(crate) fn flow(number: usize) -> FlowRecord {
    let identity = |number: usize| {
        let namespace: Name = format!("team-{}", number % 100).into();
        Attribution::Pod(PodIdentity {
            pod: ObjectKey { namespace, name: format!("workload-{number}-0").into() },
            workload: Workload { kind: "StatefulSet".into(), name: format!("workload-{number}").into() },
            mesh: DataplaneMode::Sidecar,
            node: "n1".into(),
        })
    };
    let ip = |number: usize| Ipv4Addr::from_bits(0x0A00_0001 + u32::try_from(number).expect("a small number")).into();
    let party = |number, port| Party { ip: ip(number), port, identity: identity(number), service: None };
    let host = MaybeKnown::Known(Some(format!("workload-{}.team-{}:8080", number + 1, (number + 1) % 100).into()));
    let call = Call {
        from: CallSource::Ip(ip(number)),
        to: Endpoint::new(ip(number + 1), 8080),
        sends: ClientBytes::Http { http2: false, host },
        uid: None,
        request: None,
        circumstances: Circumstances::default(),
    };
    let rejected = number.is_multiple_of(2);
    let (class, reason) =
        if rejected { (Class::Rejected, Reason::PlaintextToStrict) } else { (Class::MeshRouted, Reason::HostMatched) };
    FlowRecord {
        at: Ktime(1),
        id: FlowId(number as u64),
        reporter: Reporter::Source,
        client: party(number, 40_000),
        server: party(number + 1, 8080),
        verdict: Verdict {
            class,
            reason: Some(reason),
            causes: rejected.then_some(Cause::PortUndeclared).into_iter().collect(),
            security: Security::None,
            kernel: None,
            basis: Basis::Observed,
            candidates: Vec::new(),
        },
        ended_at: Some(if rejected { Component::DestinationProxy } else { Component::Application }),
        symptom: None,
        handshake: None,
        seen_from: SeenFrom::Start,
        traffic: Traffic::App,
        client_unconfirmed: false,
        legs_ambiguous: false,
        scope: VerdictScope::Connection,
        revises: None,
        outcome: FlowOutcome::Closed,
        connect: Some(Duration::from_micros(300)),
        bytes_sent: 1,
        bytes_received: 1,
        syn_retransmits: 0,
        legs: Vec::new(),
        evidence: Vec::new(),
        drops: Vec::new(),
        events_lost: 0,
        proxy_logs: Vec::new(),
        failure: None,
        gateway: None,
        lookup: None,
        reads_dns: false,
        simulation: Simulation {
            as_of: Ktime(0),
            calls: [call].into_iter().collect(),
            remaining: [].into_iter().collect(),
        },
    }
}
