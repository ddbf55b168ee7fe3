//! Compares observed flows with the NetworkPolicies (`docs/network-policy.md#observed-flows`).
//!
//! The classifier ignores policies, because only some network plugins enforce them. A policy explains a connect that
//! the kernel shows as dropped or unanswered. A denied connection that works shows that the policy is not enforced.

use crate::flow::FlowView;
use crate::record::{
    Attribution, EvidenceKind, EvidenceLine, Failure, FlowOutcome, FlowRecord, LegKind, LegRecord, Party, Reporter,
    SeenFrom, Traffic,
};
use crate::socket::{DroppedSegment, Segment};
use rustc_hash::FxHashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tracer_istio::mesh::facts::{Delta, Kind, ObjectKey};
use tracer_istio::mesh::index::Index;
use tracer_istio::mesh::network_policy::{
    CutLifeline, PolicyDoubt, SideCheck, SideDecision, WireCheck, WireConnection, WireEnd, find_cut_lifelines,
};
use tracer_istio::net::{Endpoint, Ktime};
use tracer_istio::verdict::{Basis, CandidateReason, Cause, Causes, Class, Reason, Security, Verdict};
use tracer_istio::walk::find_wire_connections;
use tracer_istio::walk::outcome::{Caveat, Component};

/// How long a network plugin may need to apply a changed policy.
const ENFORCEMENT_DELAY: Duration = Duration::from_secs(5);
/// How long a denied connection that worked counts as a sign that policies are not enforced.
const SIGN_LIFETIME: Duration = Duration::from_mins(30);
/// The largest number of pairs of addresses whose result is kept.
const MAX_CACHED: usize = 4096;

/// The connections that worked although NetworkPolicies deny them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnenforcedPolicies {
    pub count: u64,
    /// The time of the latest connection.
    pub at: Ktime,
    /// The latest connection, and the policies that deny it.
    pub example: Arc<str>,
}

#[derive(Debug, Default)]
pub(crate) struct PolicyJudge {
    /// When a policy or the labels of a namespace last changed. The initial lists do not count.
    changed_at: Option<Ktime>,
    unenforced: Option<UnenforcedPolicies>,
    /// The denial of each connection that worked, for the facts of `generation`.
    denials: FxHashMap<(IpAddr, Endpoint), Option<Arc<str>>>,
    generation: u64,
}

/// What the kernel showed of a failed connect.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ConnectSign {
    /// A program at tc or Open vSwitch dropped the SYN. Such plugins match pods by identity instead of address.
    PluginDrop,
    /// Netfilter dropped or rejected the SYN, or the kernel has no reason for the drop.
    FirewallDrop,
    Unanswered,
}

impl PolicyJudge {
    /// Notes a change of the facts. Call this before the index applies it.
    pub(crate) fn note_facts(&mut self, index: &Index, at: Ktime, delta: &Delta) {
        let is_relevant = |kind: Kind| {
            (kind.is_network_policy() || kind.is_of_plugin() || kind == Kind::Namespace) && index.is_synced(kind)
        };
        let key = match delta {
            Delta::Remove(kind, key) if is_relevant(*kind) => key.clone(),
            Delta::Upsert(fact) | Delta::UpsertPartly(fact, _) if is_relevant(fact.kind()) => fact.key(),
            _ => return,
        };
        if key.namespace.is_empty() || index.knows_network_policies(&key.namespace) {
            self.changed_at = Some(at);
        }
    }

    pub(crate) fn unenforced(&self, now: Ktime) -> Option<&UnenforcedPolicies> {
        self.unenforced.as_ref().filter(|sign| now.since(sign.at) < SIGN_LIFETIME)
    }

    /// Corrects the verdict of a failed connect that a policy denies, or notes that a denied connection worked.
    pub(crate) fn judge(&mut self, index: &Index, record: &mut FlowRecord) {
        if lacks_service_port(index, record) {
            record.verdict.causes = Causes::from([Cause::PortNotInService]);
            return;
        }
        if !index.may_have_network_policies() || blame_http_rule(index, record) {
            return;
        }
        match find_sign(record) {
            Some(sign) => self.explain_failure(index, record, sign),
            None if may_be_cut(index, &record.verdict) => self.explain_failure(index, record, ConnectSign::Unanswered),
            None if may_have_timed_out(&record.verdict) => add_candidate(index, record),
            None => self.note_working(index, record),
        }
    }

    fn explain_failure(&self, index: &Index, record: &mut FlowRecord, sign: ConnectSign) {
        let (connections, is_exact) = find_connections(index, record);
        let checks: Vec<_> = connections.into_iter().map(|connection| connection.check(index)).collect();
        // kube-proxy may have chosen any endpoint, so one denied endpoint explains the failure.
        let denials = checks.iter().filter_map(|check| Some((check, find_confirmed_side(check, sign)?)));
        let Some((check, side)) = denials.clone().min_by_key(|(_, side)| side.direction) else {
            if sign != ConnectSign::Unanswered
                && let Some(doubt) = checks.iter().flat_map(|check| check.describe_doubts(index)).next()
            {
                add_line(record, doubt);
            }
            return;
        };
        if !is_exact && denials.count() < checks.len() {
            return;
        }
        let denial = describe(index, check, side);
        if sign == ConnectSign::Unanswered && self.unenforced(record.at).is_some() {
            return add_line(record, format!("{denial}; but the network plugin seems not to enforce policies"));
        }
        let client = check.connection.from.pod().filter(|_| record.traffic == Traffic::ControlPlane);
        let is_cut = client.is_some_and(|pod| find_cut_lifelines(index, pod).iter().any(CutLifeline::is_of_istiod));
        let cut = if is_cut { " The proxy is cut off from istiod." } else { "" };
        set_denied(record, side, format!("{}.{cut}", check.describe_denial(index, side)));
        add_line(record, denial);
    }

    fn note_working(&mut self, index: &Index, record: &mut FlowRecord) {
        let as_of = record.simulation.as_of;
        let is_settled = self.changed_at.is_none_or(|changed| as_of >= changed + ENFORCEMENT_DELAY);
        if !index.has_network_policies() || !is_settled || record.seen_from != SeenFrom::Start || record.legs_ambiguous
        {
            return;
        }
        let has_worked = |leg: &&LegRecord| {
            matches!(leg.outcome, FlowOutcome::Established | FlowOutcome::Closed | FlowOutcome::Reset)
        };
        let Some(&LegRecord { client, server, .. }) = find_wire_leg(record).filter(has_worked) else { return };
        // Some plugins admit everything until they have learned of a new pod.
        if [client.ip, server.ip].iter().any(|ip| index.is_recently_assigned(*ip, as_of)) {
            return;
        }
        if self.generation != index.generation() || self.denials.len() >= MAX_CACHED {
            self.generation = index.generation();
            self.denials.clear();
        }
        let find = || find_certain_denial(index, &client_end(index, record, client.ip), server, as_of);
        let Some(example) = self.denials.entry((client.ip, server)).or_insert_with(find).clone() else { return };
        add_line(record, format!("the connection worked, although it should not: {example}"));
        let count = self.unenforced(record.at).map_or(0, |sign| sign.count) + 1;
        self.unenforced = Some(UnenforcedPolicies { count, at: record.at, example });
    }
}

fn set_denied(record: &mut FlowRecord, side: &SideCheck<'_>, details: String) {
    let (reason, cause) = (Reason::NetworkPolicyDenied, side.cause());
    record.verdict = Verdict {
        class: Class::Rejected,
        reason: Some(reason),
        causes: Causes::from([cause]),
        kernel: None,
        security: Security::Unknown,
        basis: Basis::Observed,
        candidates: Vec::new(),
    };
    record.ended_at = Some(Component::Network);
    record.simulation.remaining = [CandidateReason { reason, cause: Some(cause) }].into();
    let failure = record.failure.get_or_insert_with(|| Box::new(Failure::without_answer(record.simulation.as_of)));
    (failure.details, failure.denied_by) = (details, side.find_denying_field().map(|field| field.to_string()));
}

/// Returns whether the node has ended a connect to a port that the called Service lacks. kube-proxy's nftables mode
/// rejects it just as the enforcer of a policy would.
fn lacks_service_port(index: &Index, record: &FlowRecord) -> bool {
    let is_by_node = matches!(
        (record.verdict.reason, record.verdict.cause()),
        (Some(Reason::Refused | Reason::Dropped), None | Some(Cause::IcmpPortUnreachable))
    );
    is_by_node
        && find_wire_leg(record).is_some_and(|LegRecord { server, .. }| {
            let owner = index.address_owner(server.ip, record.simulation.as_of);
            owner.kubernetes_service().is_some() && index.forwarded_port(owner, server.port).is_none()
        })
}

/// Corrects the verdict on a failed TLS handshake that Cilium's proxy has read as HTTP. Returns whether it did.
fn blame_http_rule(index: &Index, record: &mut FlowRecord) -> bool {
    use Reason as R;
    let Verdict { class, reason, security, .. } = record.verdict;
    let has_failed_tls = match reason {
        Some(R::MeshHandshakeFailed | R::TlsHandshakeFailed | R::TlsToPlaintextPort) => true,
        None | Some(R::MtlsNotTerminated) => class == Class::Rejected && security == Security::MutualTls,
        _ => false,
    };
    if !has_failed_tls {
        return false;
    }
    let mut denials = find_connections(index, record).0.into_iter().map(|connection| {
        let check = connection.check(index).with_payload(false);
        check
            .denial()
            .filter(|side| side.cause() == Cause::PolicyHttpRule)
            .map(|side| (side.clone(), check.describe_denial(index, side)))
    });
    let Some((side, denial)) = denials.next().flatten().filter(|_| denials.all(|other| other.is_some())) else {
        return false;
    };
    set_denied(record, &side, format!("{denial}."));
    add_line(record, denial);
    true
}

/// Requests the policies of a flow's client, if they may explain its verdict. Those of the server come with its pod,
/// unless the client is the node.
pub(crate) fn request_for_verdict(index: &Index, flow: &FlowView<'_>, verdict: &Verdict) {
    if index.may_have_network_policies()
        && (sign_of(verdict).is_some() || may_have_timed_out(verdict))
        && let Some(client) = &flow.root.client
        && let Some(pod) =
            [client.socket.local, client.socket.remote].iter().find_map(|end| index.pod_at(end.ip, client.started_at))
    {
        index.need_network_policies(&pod.key.namespace);
    }
}

/// Names the policies that do not admit a probe whose SYN is unanswered. The kubelet leaves such a socket open for two
/// minutes, and has restarted the container long before the verdict.
pub(crate) fn suspect_probe(index: &Index, record: &mut FlowRecord) {
    if record.traffic != Traffic::Probe || !index.may_have_network_policies() {
        return;
    }
    let mut checks = find_connections(index, record).0.into_iter().map(|connection| connection.check(index));
    let denial =
        checks.find_map(|check| Some(describe(index, &check, check.sides.iter().find(|own| own.misses_probes())?)));
    if let Some(denial) = denial {
        let (reason, cause) = (Reason::NetworkPolicyDenied, Some(Cause::ProbeAddress));
        record.verdict.candidates.insert(0, CandidateReason { reason, cause });
        add_line(record, denial);
    }
}

/// Requests the facts for a SYN to a pod that this node has dropped. Its record is due seconds later, and cannot wait.
/// Returns whether it requested anything.
pub(crate) fn request_for_drop(index: &Index, dropped: &DroppedSegment) -> bool {
    let is_by_policy = matches!(dropped.segment, Segment::Syn { .. }) && sign_of_drop(&dropped.reason).is_some();
    if !is_by_policy || !index.may_have_network_policies() {
        return false;
    }
    let Some(pod) = index.pod_at(dropped.destination.ip, dropped.at) else { return false };
    let misses = index.count_misses();
    index.need_network_policies(&pod.key.namespace);
    // The source address may be forged, so it is looked up only if a policy can make a difference.
    let has_policies = index.count_misses() != misses || index.has_policies_for(&pod.key.namespace);
    has_policies && index.need_client(dropped.source.ip, dropped.at) || index.count_misses() != misses
}

/// Returns the caveats for the pods of a flow that policies cut off from istiod.
pub(crate) fn find_istiod_caveats(index: &Index, flow: &FlowRecord) -> Vec<Caveat> {
    let keys = [&flow.client, &flow.server].into_iter().filter_map(pod_key);
    let pods = keys.filter(|_| index.may_have_network_policies()).filter_map(|key| index.known_pod(key));
    let cuts = pods.flat_map(|pod| find_cut_lifelines(index, pod)).filter(CutLifeline::is_of_istiod);
    cuts.map(Caveat::CutLifeline).collect()
}

fn pod_key(party: &Party) -> Option<&ObjectKey> {
    match &party.identity {
        Attribution::Pod(identity) => Some(&identity.pod),
        _ => None,
    }
}

fn sign_of_drop(kernel: &str) -> Option<ConnectSign> {
    match kernel {
        "NETFILTER_DROP" | "NOT_SPECIFIED" => Some(ConnectSign::FirewallDrop),
        _ if kernel.starts_with("TC_") || kernel.starts_with("OVS_DROP") => Some(ConnectSign::PluginDrop),
        _ => None,
    }
}

fn sign_of(verdict: &Verdict) -> Option<ConnectSign> {
    match (verdict.reason?, verdict.cause()) {
        (Reason::Dropped, None) => sign_of_drop(verdict.kernel.as_deref().unwrap_or("NOT_SPECIFIED")),
        // Some plugins, such as kube-router, reject instead of dropping.
        (Reason::TimedOut | Reason::Abandoned, None) | (Reason::Refused, Some(Cause::IcmpPortUnreachable)) => {
            Some(ConnectSign::Unanswered)
        }
        _ => None,
    }
}

/// Returns the sign of a connect that failed between the pods.
fn find_sign(record: &FlowRecord) -> Option<ConnectSign> {
    let has_arrived = record.legs.iter().any(|leg| matches!(leg.kind, LegKind::Inbound | LegKind::Local))
        || matches!(record.ended_at, Some(Component::Application | Component::DestinationProxy));
    sign_of(&record.verdict).filter(|_| !has_arrived)
}

/// Returns whether a policy may have silenced an open connection. Unlike a firewall, Cilium checks every packet.
fn may_be_cut(index: &Index, verdict: &Verdict) -> bool {
    (verdict.reason, verdict.cause()) == (Some(Reason::PacketsLost), Some(Cause::PeerSilent))
        && index.count_objects(Kind::CiliumConfig) > 0
}

/// Returns whether a connect that was not seen may have timed out.
fn may_have_timed_out(verdict: &Verdict) -> bool {
    verdict.reason.is_none() && verdict.candidates.iter().any(|candidate| candidate.reason == Reason::TimedOut)
}

/// Adds `network-policy-denied` to the candidates of a flow whose failed connect was not seen, as behind a waypoint.
fn add_candidate(index: &Index, record: &mut FlowRecord) {
    let [call] = &record.simulation.calls[..] else { return };
    let mut checks =
        find_wire_connections(index, call, record.simulation.as_of).into_iter().map(|one| one.check(index));
    let Some((cause, denial)) = checks.find_map(|check| {
        let side = check.denial()?;
        Some((side.cause(), describe(index, &check, side)))
    }) else {
        return;
    };
    record.verdict.candidates.insert(0, CandidateReason { reason: Reason::NetworkPolicyDenied, cause: Some(cause) });
    add_line(record, denial);
}

/// Returns the side that denies a connection. A drop also settles a doubt about how the network plugin works.
fn find_confirmed_side<'c, 'a>(check: &'c WireCheck<'a>, sign: ConnectSign) -> Option<&'c SideCheck<'a>> {
    let is_confirmed = |side: &&SideCheck<'_>| match &side.decision {
        SideDecision::Doubtful(PolicyDoubt::ProbeAddress(_)) => true,
        SideDecision::Doubtful(PolicyDoubt::BlockCoversPod(_)) => sign == ConnectSign::PluginDrop,
        SideDecision::Doubtful(
            PolicyDoubt::HostNetwork(_)
            | PolicyDoubt::Node(_)
            | PolicyDoubt::NodePort
            | PolicyDoubt::Unsimulated(_)
            | PolicyDoubt::SamePriority
            | PolicyDoubt::CiliumDiffers(_),
        ) => sign != ConnectSign::Unanswered,
        _ => false,
    };
    check.denial().or_else(|| check.sides.iter().find(is_confirmed))
}

/// Returns the leg that leaves the client's pod. The destination's sockets do not show the port on the wire.
fn find_wire_leg(record: &FlowRecord) -> Option<&LegRecord> {
    let find = |kind| record.legs.iter().rev().find(|leg| leg.kind == kind);
    let is_direct = record.failure.is_none() && find(LegKind::Capture).is_none();
    let leg = find(LegKind::Upstream).or_else(|| find(LegKind::App).filter(|_| is_direct));
    leg.filter(|_| record.reporter == Reporter::Source)
}

fn client_end(index: &Index, record: &FlowRecord, ip: IpAddr) -> WireEnd {
    match pod_key(&record.client).and_then(|key| index.known_pod(key)) {
        Some(pod) => WireEnd::Pod(Arc::clone(pod), Some(ip)),
        None => WireEnd::of_address(ip, index.address_owner(ip, record.simulation.as_of)),
    }
}

/// Returns the connections that may have failed, and whether the kernel showed the address of the connect.
fn find_connections(index: &Index, record: &FlowRecord) -> (Vec<WireConnection>, bool) {
    let (as_of, from) = (record.simulation.as_of, client_end(index, record, record.client.ip));
    let dropped_here = record.client_unconfirmed.then(|| Endpoint::new(record.server.ip, record.server.port));
    if let Some(to) = find_wire_leg(record).map(|leg| leg.server).or(dropped_here) {
        return (WireConnection::find_direct(index, &from, to, as_of), true);
    }
    let [call] = &record.simulation.calls[..] else { return (Vec::new(), false) };
    let server = record.failure.as_ref().and_then(|failure| failure.server_pod.as_ref());
    let mut connections = find_wire_connections(index, call, as_of);
    connections.retain(|connection| {
        let is_to_server = |server: &ObjectKey| connection.to.pod().is_some_and(|pod| pod.key == *server);
        connection.from.pod() == from.pod() && server.is_none_or(|server| is_to_server(&server.pod))
    });
    (connections, false)
}

/// Describes the denial of a connection, if the known policies deny each endpoint behind `to`. Requests no facts.
fn find_certain_denial(index: &Index, from: &WireEnd, to: Endpoint, as_of: Ktime) -> Option<Arc<str>> {
    let connections = WireConnection::find_direct(index, from, to, as_of);
    let mut checks = connections.into_iter().map(|connection| connection.check_known(index));
    let first = checks.next()?;
    let side = first.denial().filter(|_| checks.all(|check| check.denial().is_some()))?;
    Some(describe(index, &first, side).into())
}

fn describe(index: &Index, check: &WireCheck<'_>, side: &SideCheck<'_>) -> String {
    format!("{} is denied: {}", check.describe_side(side), check.describe_denial(index, side))
}

fn add_line(record: &mut FlowRecord, text: String) {
    let leg = find_wire_leg(record).map_or(LegKind::App, |leg| leg.kind);
    record.evidence.push(EvidenceLine { kind: EvidenceKind::NetworkPolicy, leg, text: text.into() });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lookups::LookupJudge;
    use crate::socket::LookupResult;
    use crate::test_events::{address, lookup_event, second};
    use tracer_istio::mesh::facts::{
        Enrolment, Fact, LabelSelector, Labels, NetworkPolicy, Pod, PodUid, Timestamp, Workload,
    };

    fn key() -> ObjectKey {
        ObjectKey { namespace: "data".into(), name: "db".into() }
    }

    /// Returns facts with one pod, at `address(2)`.
    fn index_with_server() -> Index {
        let pod = Pod {
            key: key(),
            uid: PodUid::from("db"),
            created: Timestamp(1),
            gone: false,
            ready: true,
            lifecycle: None,
            ips: [address(2)].into_iter().collect(),
            node: "node-1".into(),
            host_network: false,
            labels: Labels::default(),
            workload: Workload { kind: "Deployment".into(), name: "db".into() },
            tls_mode_istio: false,
            template: Arc::default(),
            enrolment: Enrolment::None.into(),
        };
        let mut index = Index::new();
        index.apply(second(0), &Delta::Upsert(Box::new(Fact::Pod(pod))));
        for kind in [Kind::Namespace, Kind::Node, Kind::Pod, Kind::Service, Kind::NetworkPolicy] {
            index.apply(second(0), &Delta::Synced(kind));
        }
        index
    }

    fn policy(denies_ingress: bool) -> Delta {
        let (pods, ingress) = (LabelSelector::default(), denies_ingress.then(Vec::new));
        let policy = NetworkPolicy::new(key(), pods, ingress, Some(Vec::new()));
        Delta::Upsert(Box::new(Fact::NetworkPolicy(policy)))
    }

    /// Returns a connection to that pod. A look-up supplies the fields that do not matter.
    fn working_flow(index: &Index, port: usize) -> FlowRecord {
        let event = lookup_event(second(60), "db", LookupResult::Resolved);
        let (client, server) = (event.socket.local, Endpoint::new(address(2), port as u16));
        let legs = vec![LegRecord { kind: LegKind::App, client, server, outcome: FlowOutcome::Closed, reset_by: None }];
        FlowRecord { legs, ..LookupJudge::default().judge(index, event.into(), second(60), true).unwrap() }
    }

    #[test]
    fn cached_denials_have_a_limit_and_expire() {
        let (mut index, mut judge) = (index_with_server(), PolicyJudge::default());
        let mut connect = |index: &Index, port| {
            judge.judge(index, &mut working_flow(index, port));
            (judge.unenforced(second(60)).map(|sign| sign.count as usize), judge.denials.len())
        };
        index.apply(second(0), &policy(true));
        let last = MAX_CACHED + 1;
        for port in 1..=last {
            assert_eq!(connect(&index, port), (Some(port), (port - 1) % MAX_CACHED + 1));
        }
        assert_eq!(connect(&index, last), (Some(last + 1), 1), "a cached denial counts again");
        index.apply(second(60), &policy(false));
        assert_eq!(connect(&index, last), (Some(last + 1), 1), "the policy now admits the connection");
        assert_eq!([1799, 1800].map(|age| judge.unenforced(second(60 + age)).is_some()), [true, false]);
    }
}
