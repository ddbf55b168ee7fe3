//! Reports connects that failed before their SYN (`docs/kernel.md#dials`).
//!
//! Such a connect has no legs to correlate, no errno and no local address. Its cgroup shows the client, and the facts show
//! whether a load balancer lacked a backend.

use crate::Engine;
use crate::classify::{lacks_ready_endpoint, traffic_of_connection};
use crate::conclude::Occasion;
use crate::record::{EvidenceKind, EvidenceLine, Failure, FlowId, FlowOutcome, FlowRecord, LegKind, LegRecord, Record};
use crate::sidecar_address::record_at_source;
use crate::socket::DialEvent;
use crate::socket_balancing::judge_missing_backend;
use rustc_hash::FxHashMap;
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;
use tracer_istio::mesh::index::{AddressOwner, Index, UnknownReason};
use tracer_istio::net::{CgroupId, Endpoint, Ktime, SocketOrigin, ZTUNNEL_MARK};
use tracer_istio::party::{called_party, party};
use tracer_istio::verdict::{Cause, Reason};

/// The kubelet writes a pod's status at least every ten seconds.
const MAX_WAIT: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A further connect gets its record at once, with the facts as they are.
const MAX_WAITING: usize = 4096;
const MAX_CLIENTS: usize = 4096;

const EVIDENCE: &str = "connect() failed before any SYN";

type Addresses = SmallVec<IpAddr, 2>;

#[derive(Debug, Default)]
pub(crate) struct FailedDials {
    /// The connects that wait for facts, each with the time of its next check.
    waiting: VecDeque<(Ktime, DialEvent)>,
    /// The addresses of each cgroup's pod, and the time of the search for it.
    clients: FxHashMap<CgroupId, (Ktime, Addresses)>,
}

impl FailedDials {
    pub(crate) fn next_due(&self) -> Option<Ktime> {
        self.waiting.front().map(|(due, _)| *due)
    }

    /// Returns the addresses of a cgroup's pod, or none if they are not reported yet.
    pub(crate) fn find_addresses(&mut self, index: &Index, cgroup: CgroupId, now: Ktime) -> Addresses {
        if let Some((at, known)) = self.clients.get(&cgroup)
            && (!known.is_empty() || now.since(*at) < CHECK_INTERVAL)
        {
            return known.clone();
        }
        if self.clients.len() >= MAX_CLIENTS {
            self.clients.clear();
        }
        let found: Addresses =
            index.search_pod_of_cgroup(cgroup).iter().flat_map(|pod| pod.ips.iter().copied()).collect();
        self.clients.insert(cgroup, (now, found.clone()));
        found
    }
}

impl Engine {
    /// Judges the waiting connects that are due at `now`. With `is_last`, none waits any longer.
    pub(crate) fn judge_waiting_dials(&mut self, now: Ktime, is_last: bool, emit: &mut impl FnMut(Record)) {
        while let Some((due, event)) = self.failed_dials.waiting.pop_front_if(|(due, _)| is_last || *due <= now) {
            self.judge_failed_dial(&event, due.min(now), is_last, emit);
        }
    }

    pub(crate) fn judge_failed_dial(
        &mut self,
        event: &DialEvent,
        now: Ktime,
        is_last: bool,
        emit: &mut impl FnMut(Record),
    ) {
        // ztunnel connects for an application, whose own flow shows the failure.
        if event.owner.mark == ZTUNNEL_MARK {
            return;
        }
        let misses = self.index.count_misses();
        let addresses = self.failed_dials.find_addresses(&self.index, event.owner.cgroup, now);
        let of_netns = self.netns_addresses.get(event.owner.netns);
        let mut record =
            describe(&self.index, event, if addresses.is_empty() { of_netns.as_slice() } else { &addresses });
        if let Some(record) = &mut record {
            judge_missing_backend(&self.index, &mut self.classifier, record);
        }
        let lacks_facts = self.index.count_misses() != misses;
        if lacks_facts {
            self.request_facts(addresses.first().copied().unwrap_or(Ipv4Addr::UNSPECIFIED.into()), now, emit);
        }
        let waiting = &mut self.failed_dials.waiting;
        let can_wait = !is_last && now.since(event.at) < MAX_WAIT && waiting.len() < MAX_WAITING;
        if can_wait && (lacks_facts || addresses.is_empty()) {
            waiting.push_back((now + CHECK_INTERVAL, *event));
        } else if let Some(record) = record {
            let id = FlowId(self.flows.take_serial());
            self.conclude_record(FlowRecord { id, at: now, ..record }, Occasion::FailedDial, emit);
        }
    }
}

pub(crate) fn is_failed_dial(record: &FlowRecord) -> bool {
    record.evidence.first().is_some_and(|line| line.text == EVIDENCE)
}

/// Returns the record of a failed connect from a pod with these addresses.
fn describe(
    index: &Index,
    &DialEvent { at, owner, dialled, .. }: &DialEvent,
    addresses: &[IpAddr],
) -> Option<FlowRecord> {
    let misses = index.count_misses();
    let server = called_party(index, dialled, index.address_owner(dialled.ip, at), None);
    // A cluster with both families often has no IPv6 route to the outside, and its clients fall back to IPv4.
    if dialled.ip.is_ipv6() && server.is_outside() && addresses.iter().any(IpAddr::is_ipv4) {
        return None;
    }
    let client = match addresses.iter().find(|ip| ip.is_ipv4() == dialled.ip.is_ipv4()) {
        Some(&ip) => party(
            Endpoint::new(ip, 0),
            index.socket_owner(SocketOrigin { ip, mark: 0, cgroup: owner.cgroup }, at),
            None,
        ),
        None if addresses.is_empty() && server.service.is_some() => party(
            Endpoint::new(Ipv4Addr::UNSPECIFIED.into(), 0),
            AddressOwner::Unknown(UnknownReason::PodNotSeenYet),
            None,
        ),
        // Healthy clients try the addresses of both families, also of one for which their pod has no route.
        None => return None,
    };
    let lacks_backend = lacks_ready_endpoint(index, dialled, at) && index.count_misses() == misses;
    let (reason, outcome, kind) = if lacks_backend {
        (Reason::Refused, FlowOutcome::Refused, EvidenceKind::Refused)
    } else {
        (Reason::Unreachable, FlowOutcome::Unreachable, EvidenceKind::Unreachable)
    };
    let details = match &server.service {
        _ if lacks_backend => "`connect()` failed before any SYN, so no proxy saw the call.".to_owned(),
        Some(service) => format!("The network plugin probably had no backend of {service} for this node."),
        None => "The pod has no route to this address, or the network plugin refused it.".to_owned(),
    };
    let traffic = traffic_of_connection(&client, &server, true);
    let from = Endpoint::new(client.ip, 0);
    let leg = LegRecord { kind: LegKind::App, client: from, server: dialled, outcome, reset_by: None };
    let line = EvidenceLine { kind, leg: LegKind::App, text: EVIDENCE.into() };
    let cause = lacks_backend.then_some(Cause::NoReadyEndpoint);
    let failure = Some(Box::new(Failure { details, ..Failure::without_answer(at) }));
    Some(FlowRecord { traffic, failure, ..record_at_source(at, [client, server], (reason, cause), leg, line) })
}
