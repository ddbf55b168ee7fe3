//! Reports the connections of applications to 127.0.0.6 and `::6` (`sidecar-address-dialled`).
//!
//! Such a connection stays on the pod's loopback interface, so it has no legs to correlate and no route to simulate. Its
//! connect alone is the verdict. The sidecar's own connections come *from* these addresses, and belong to flows.

use crate::classify::connect_outcome;
use crate::flow::FlowTable;
use crate::record::{
    Attribution, EvidenceKind, EvidenceLine, FlowId, FlowOutcome, FlowRecord, LegKind, LegRecord, Party, Reporter,
    SeenFrom, Simulation, Traffic, VerdictScope,
};
use crate::socket::{Socket, SocketChange, SocketEvent, Transparency};
use rustc_hash::FxHashMap;
use smallvec::SmallVec;
use std::net::IpAddr;
use tracer_istio::mesh::facts::Enrolment;
use tracer_istio::mesh::index::{AddressOwner, Index};
use tracer_istio::net::{Endpoint, Ktime, NetNs, SocketOrigin, ZTUNNEL_MARK};
use tracer_istio::party::party;
use tracer_istio::verdict::sidecar_address::{cause_by_port, is_sidecar_address};
use tracer_istio::verdict::{Basis, Cause, Causes, Class, Reason, Security, Verdict};
use tracer_istio::walk::outcome::{Call, CallSource, Circumstances, ClientBytes, Component};

/// The kernel reuses the numbers of network namespaces, so a node stays far below this limit.
const MAX_NAMESPACES: usize = 16_384;

/// With Istio's CNI plugin, the init container `istio-validation` tests the redirection by a connect to this port.
const VALIDATION_PORT: u16 = 15002;

/// An address of each network namespace. A socket on the loopback interface does not show the address of its pod.
#[derive(Debug, Default)]
pub(crate) struct NetnsAddresses(FxHashMap<NetNs, IpAddr>);

/// Returns whether this event ends a connect to a sidecar's address. An application's socket that a sidecar connected
/// to has the same remote address, but was accepted.
pub(crate) fn is_call_to_sidecar_address(event: &SocketEvent) -> bool {
    is_sidecar_address(event.socket.remote.ip)
        && matches!(event.change, SocketChange::Connected { .. } | SocketChange::ConnectFailed { .. })
}

impl NetnsAddresses {
    pub(crate) fn get(&self, netns: NetNs) -> Option<IpAddr> {
        self.0.get(&netns).copied()
    }

    pub(crate) fn note_socket(&mut self, SocketEvent { socket, change, .. }: &SocketEvent) {
        let Socket { local, owner, .. } = socket;
        let is_opening =
            matches!(change, SocketChange::Connected { .. } | SocketChange::Accepted { .. } | SocketChange::Found(_));
        // ztunnel and a sidecar in the mode TPROXY use the addresses of other pods.
        let is_own = owner.mark != ZTUNNEL_MARK && owner.transparency == Transparency::Off;
        if is_opening && is_own && !local.ip.is_loopback() && !is_sidecar_address(local.ip) {
            if self.0.len() >= MAX_NAMESPACES {
                self.0.clear();
            }
            self.0.insert(owner.netns, local.ip);
        }
    }

    /// Returns the record of a [call to a sidecar's address](is_call_to_sidecar_address), if a pod made it.
    ///
    /// A pod without a sidecar may use the address for a server of its own, so only its failed connects count.
    pub(crate) fn call_record(&self, index: &Index, flows: &mut FlowTable, event: &SocketEvent) -> Option<FlowRecord> {
        let SocketEvent { at, socket, change } = event;
        if socket.remote.port == VALIDATION_PORT {
            return None;
        }
        let ip = *self.0.get(&socket.owner.netns)?;
        let owner = index.socket_owner(SocketOrigin { ip, ..socket.origin() }, *at);
        let has_sidecar = match owner {
            AddressOwner::Pod(pod) => {
                matches!(*pod.enrolment, Enrolment::Sidecar(_))
            }
            AddressOwner::Unknown(_) if flows.has_proxy_for(ip) => true,
            _ => return None,
        };
        let (outcome, kind, text) = match change {
            SocketChange::ConnectFailed { error, .. } => {
                (connect_outcome(*error, false), EvidenceKind::Refused, "nothing in the client's own pod accepted it")
            }
            _ if has_sidecar => (FlowOutcome::Established, EvidenceKind::LocalLeg, "accepted in the client's own pod"),
            _ => return None,
        };
        let to = socket.remote;
        let parties =
            [party(Endpoint::new(ip, socket.local.port), owner, None), party(to, AddressOwner::External, None)];
        let leg = LegRecord { kind: LegKind::App, client: socket.local, server: to, outcome, reset_by: None };
        let line = EvidenceLine { kind, leg: LegKind::App, text: text.into() };
        let record = record_at_source(*at, parties, (Reason::SidecarAddressDialled, cause_by_port(to.port)), leg, line);
        Some(FlowRecord { id: FlowId(flows.take_serial()), ..record })
    }
}

/// Returns the record of a rejected call that has not left its pod. The caller sets the ID.
pub(crate) fn record_at_source(
    at: Ktime,
    [client, server]: [Party; 2],
    (reason, cause): (Reason, Option<Cause>),
    leg: LegRecord,
    line: EvidenceLine,
) -> FlowRecord {
    let from = match &client.identity {
        Attribution::Pod(identity) => CallSource::Pod(identity.pod.clone()),
        _ => CallSource::Ip(client.ip),
    };
    let (sends, circumstances) = (ClientBytes::Unknown, Circumstances::default());
    let call = Call { from, to: leg.server, sends, uid: None, request: None, circumstances };
    FlowRecord {
        at,
        id: FlowId(0),
        reporter: Reporter::Source,
        client,
        client_unconfirmed: false,
        server,
        verdict: Verdict {
            class: Class::Rejected,
            reason: Some(reason),
            causes: Causes::from_iter(cause),
            kernel: None,
            security: Security::Unknown,
            basis: Basis::Observed,
            candidates: Vec::new(),
        },
        ended_at: Some(Component::Source),
        symptom: None,
        handshake: None,
        seen_from: SeenFrom::Start,
        traffic: Traffic::App,
        legs_ambiguous: false,
        scope: VerdictScope::Connection,
        revises: None,
        outcome: leg.outcome,
        connect: None,
        bytes_sent: 0,
        bytes_received: 0,
        syn_retransmits: 0,
        legs: vec![leg],
        evidence: vec![line],
        drops: Vec::new(),
        events_lost: 0,
        proxy_logs: Vec::new(),
        simulation: Simulation { as_of: at, calls: SmallVec::from([call]), remaining: SmallVec::new() },
        failure: None,
        gateway: None,
        lookup: None,
        reads_dns: false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_events::{ACCEPTED, address, inbound_event, second};

    #[test]
    fn addresses_of_namespaces_are_learned_again_beyond_their_limit() {
        let mut table = NetnsAddresses::default();
        for pod in 0..=MAX_NAMESPACES {
            assert_eq!(table.0.len(), pod);
            table.note_socket(&inbound_event(second(0), pod, 0, ACCEPTED));
        }
        assert_eq!((table.0.len(), table.get(NetNs(1))), (1, None));
        let mut event = inbound_event(second(1), 1, 0, ACCEPTED);
        for ip in [address(1), address(2)] {
            event.socket.local.ip = ip;
            table.note_socket(&event);
            assert_eq!((table.0.len(), table.get(NetNs(1))), (2, Some(ip)));
        }
    }
}
