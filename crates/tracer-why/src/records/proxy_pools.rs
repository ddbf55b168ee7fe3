//! Decides whether the client's node has judged a sidecar's connection that is undetermined at the server's node.
//!
//! A sidecar pools its connections, so these share no handshake with the flows of its application.

use super::names::RecordNames;
use super::{RecordOrigin, RecordedGaps, SourceState, TimeQuestion};
use jiff::Timestamp;
use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use tracer_api::{Coverage, PublicCode, Record, Server};
use tracer_engine::record::{DataplaneMode, Reporter, Traffic};
use tracer_istio::gap::{GapEffect, GapKind};
use tracer_istio::verdict::Class;

/// The largest number of pairs of a client and a server's name that are kept. Further calls judge nothing.
const MAX_CALLS: usize = 200_000;

/// The connections of one sidecar to one server.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ProxyPool {
    client: Caller,
    server_names: BTreeSet<String>,
}

/// A client's address, and whether the traffic is an application's. A scrape shows nothing about the other calls.
type Caller = (IpAddr, bool);

/// The workloads and Services that each client has called, as its own node reports them.
#[derive(Debug, Default)]
pub struct ClientCalls {
    servers: HashMap<Caller, BTreeSet<String>>,
    len: usize,
}

impl ProxyPool {
    /// Returns the pool if the server's node could not judge this connection of a sidecar, and saw no request fail.
    pub fn of_open(record: &Record) -> Option<Self> {
        let has_failure = record.symptom.is_some() || record.failure.is_some() || record.is_failure();
        let is_open = record.class == Class::Undetermined.code() && !has_failure;
        (is_open && record.reporter != Reporter::Source.code() && record.client.mesh == DataplaneMode::Sidecar.code())
            .then(|| Self { client: find_caller(record), server_names: list_server_names(record) })
    }
}

impl ClientCalls {
    pub fn add(&mut self, record: &Record) {
        let is_call =
            record.reporter == Reporter::Source.code() && record.lookup.is_none() && record.client.pod.is_some();
        if !is_call || self.len >= MAX_CALLS {
            return;
        }
        for name in RecordNames::from(record).called_names().into_iter().flatten().flatten() {
            self.len += usize::from(self.servers.entry(find_caller(record)).or_default().insert(name));
        }
    }

    /// Returns whether the client's node has judged the calls on a pool. `is_watched` means that every failed request of
    /// the client was read.
    pub fn has_judged(&self, pool: &ProxyPool, is_watched: bool) -> bool {
        is_watched || self.servers.get(&pool.client).is_some_and(|called| !called.is_disjoint(&pool.server_names))
    }
}

fn find_caller(record: &Record) -> Caller {
    (record.client.ip, record.traffic == Traffic::App.code())
}

/// Returns the server's address, and its workload and Service as `namespace/name`.
pub fn list_server_names(record: &Record) -> BTreeSet<String> {
    let Server { ip, namespace, workload, service, .. } = &record.server;
    let failed = record.failure.as_ref().and_then(|failure| failure.server.as_ref());
    let workloads =
        [namespace.as_ref().zip(workload.as_ref()), failed.map(|server| (&server.namespace, &server.workload))];
    let workloads = workloads.into_iter().flatten().map(|(namespace, name)| format!("{namespace}/{name}"));
    let gateway = record
        .gateway
        .as_ref()
        .filter(|_| record.client.mesh != DataplaneMode::Gateway.code())
        .map(|own| own.full_name());
    workloads.chain(service.clone()).chain(gateway).chain([ip.to_string()]).collect()
}

/// Returns the time from which the nodes that were read have reported every failed request.
pub fn find_complete_since(
    state: &SourceState,
    gaps: &RecordedGaps,
    source: &dyn RecordOrigin,
    question: &TimeQuestion,
) -> Option<Timestamp> {
    let mut coverage = Coverage::new(None);
    state.cover(source, question, false, &mut coverage);
    coverage.extend(gaps.find_gaps());
    let may_hide = coverage
        .gaps()
        .iter()
        .filter_map(|gap| GapKind::from_code(&gap.code))
        .any(|kind| kind.has_effect(GapEffect::HidesFailures));
    state.covered(source, question.range).filter(|_| !may_hide).map(|covered| covered.since)
}
