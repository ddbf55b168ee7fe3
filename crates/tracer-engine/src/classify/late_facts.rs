//! Facts about a new pod arrive late: the pod may send traffic before the kubelet reports the pod's address. Until that
//! report, the facts show either no owner for this address, or an earlier pod that has ended. The engine therefore
//! waits up to ten seconds for the facts about a new pod. If no facts arrive in this time, the engine does not guess
//! the owner of the address.

use crate::flow::{FlowView, SocketRole};
use crate::record::UnknownReason;
use crate::socket::Socket;
use smallvec::SmallVec;
use std::net::IpAddr;
use std::time::Duration;
use tracer_istio::mesh::index::{AddressOwner, Index};
use tracer_istio::net::Ktime;
use tracer_istio::predict::is_unknown;

/// How late a pod can be reported: the kubelet writes a pod's status at least every ten seconds.
const MAX_DELAY: Duration = Duration::from_secs(10);

/// How long a flow waits for the answer to a recheck. Rechecks yield to all other look-ups, so it may never come.
const MAX_RECHECK_TIME: Duration = Duration::from_secs(2);

/// The longest wait of a flow for a look-up and its recheck together.
const MAX_CONFIRMATION_WAIT: Duration = Duration::from_secs(15);

/// How often to check whether the facts have arrived.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the point in time for which to look up the owners of the flow's addresses: normally the start of the flow.
/// If a pod with one of these addresses was reported in the ten seconds after the start, the function returns the time
/// of that report.
pub(super) fn lookup_time(index: &Index, flow: &FlowView<'_>) -> Ktime {
    let started_at = flow.root.started_at();
    // This is the usual case, and it needs no look-up of an address.
    if !index.have_addresses_changed_since(started_at) {
        return started_at;
    }
    let late_report =
        |ip: IpAddr| index.next_assignment(ip, started_at).filter(|reported| reported.since(started_at) <= MAX_DELAY);
    active_addresses(flow).into_iter().filter_map(late_report).max().unwrap_or(started_at)
}

/// Returns when to check again for late facts about the flow's endpoints. `None` if both endpoints are known, or if no
/// more facts can be expected. Facts about the remote endpoint are expected only if the daemon also reads the pods of
/// other nodes (`pods_of_all_nodes`).
pub(super) fn next_check(index: &Index, flow: &FlowView<'_>, now: Ktime, pods_of_all_nodes: bool) -> Option<Ktime> {
    if now.since(flow.root.started_at()) >= MAX_CONFIRMATION_WAIT {
        return None;
    }
    let socket = &flow.primary_socket()?.socket;
    let as_of = lookup_time(index, flow);
    let is_active = |ip: IpAddr| active_addresses(flow).contains(&ip.to_canonical());
    let may_be_reported = |ip: IpAddr, occupant: AddressOwner<'_>| match occupant {
        AddressOwner::Unknown(UnknownReason::PodNotSeenYet | UnknownReason::FactsNotSynced) => true,
        AddressOwner::Tombstone(_) => is_active(ip),
        _ => false,
    };
    let remote = socket.remote.ip.to_canonical();
    let remote_owner = pods_of_all_nodes.then(|| index.address_owner(remote, as_of));
    if remote_owner == Some(AddressOwner::External)
        && let Some(at) = await_recheck(index, flow, remote, now)
    {
        return Some(at);
    }
    let latest = flow.root.started_at() + MAX_DELAY;
    if now >= latest {
        return None;
    }
    let is_remote_expected = remote_owner.is_some_and(|owner| may_be_reported(remote, owner));
    if is_remote_expected && is_active(remote) {
        // If facts are read on demand, the new pod may be in a namespace that is not watched. No watch event reports
        // such a pod, so ask the API server for the pods with this address.
        index.need_pods_at(remote, now);
    }
    let is_expected =
        is_remote_expected || may_be_reported(socket.local.ip, index.socket_owner(socket.origin(), as_of));
    is_expected.then(|| latest.min(now + CHECK_INTERVAL))
}

/// Without pod CIDRs, only a look-up tells a pod from a server outside the cluster, and the first one may come before
/// the kubelet's report. Returns when to check again whether a second one has confirmed that `remote` has no pod.
fn await_recheck(index: &Index, flow: &FlowView<'_>, remote: IpAddr, now: Ktime) -> Option<Ktime> {
    let (unconfirmed, started_at) = (index.find_unconfirmed_absence(remote)?, flow.root.started_at());
    // The failed call that caused the look-up does not wait, so that an address that is tried once costs one look-up.
    if started_at <= unconfirmed.start && !active_addresses(flow).contains(&remote) {
        return None;
    }
    let latest = (unconfirmed.end.max(started_at) + MAX_RECHECK_TIME).min(started_at + MAX_CONFIRMATION_WAIT);
    if (unconfirmed.end..latest).contains(&now) {
        index.need_recheck(remote);
    }
    (now < latest).then(|| latest.min(now + CHECK_INTERVAL))
}

/// Returns whether `ip` may be the address of a deleted pod that the index has never seen. This can happen only if
/// facts are read on demand: the pod may have been deleted before the daemon asked for it, and the API server lists no
/// deleted pods.
pub(super) fn may_be_unseen_pod(index: &Index, flow: &FlowView<'_>, ip: IpAddr, owner: AddressOwner<'_>) -> bool {
    let ip = ip.to_canonical();
    matches!(owner, AddressOwner::Unknown(UnknownReason::PodNotSeenYet) | AddressOwner::External)
        && index.was_looked_up(ip)
        && !active_addresses(flow).contains(&ip)
}

/// Returns whether the owner of at least one of the socket's two addresses is unknown.
pub(super) fn has_unknown_endpoint(index: &Index, socket: &Socket, as_of: Ktime) -> bool {
    matches!(index.socket_owner(socket.origin(), as_of), AddressOwner::Unknown(_))
        || is_unknown(index, socket.remote.ip, as_of)
}

/// Returns the flow's addresses that sent traffic. Each of them was in use during the flow, even if the facts show only
/// a deleted pod at this address.
fn active_addresses(flow: &FlowView<'_>) -> SmallVec<IpAddr, 4> {
    let mut active = SmallVec::new();
    let mut add = |ip: IpAddr| {
        let ip = ip.to_canonical();
        if !active.contains(&ip) {
            active.push(ip);
        }
    };
    for leg in flow.legs() {
        // The source's proxy accepts every captured connection, whatever address the client called. Such an accept does
        // not show that the called address is in use.
        let destination_accepted = leg.server.as_ref().is_none_or(|server| server.role != SocketRole::Capture);
        if let Some(client) = &leg.client {
            add(client.socket.local.ip);
            if client.established_at.is_some() && destination_accepted {
                add(client.socket.remote.ip);
            }
        }
        if let Some(server) = leg.server.as_ref().filter(|_| destination_accepted) {
            add(server.socket.local.ip);
            add(server.socket.remote.ip);
        }
    }
    active
}
