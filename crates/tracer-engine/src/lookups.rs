//! Turns the DNS look-ups that failed into records, and names their reasons by the facts (`docs/dns.md#reasons`).

use crate::record::{
    EvidenceKind, EvidenceLine, Failure, FlowId, FlowOutcome, FlowRecord, LegKind, Party, Reporter, SeenFrom,
    Simulation, Traffic, VerdictScope,
};
use crate::socket::{Lookup, LookupEvent, LookupResult, Socket};
use rustc_hash::FxHashMap;
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tracer_istio::dns::{NameDiagnosis, diagnose_name, find_dns_connections, find_unready_server};
use tracer_istio::fix::{Fix, admit_lookups};
use tracer_istio::mesh::enrolment;
use tracer_istio::mesh::facts::{Enrolment, ObjectKey, Pod, Transport};
use tracer_istio::mesh::index::{AddressOwner, Attribution, Index};
use tracer_istio::mesh::network_policy::find_cut_lifelines;
use tracer_istio::net::{CgroupId, DNS_PROXY_PORT, Ktime, Name};
use tracer_istio::party::party;
use tracer_istio::verdict::{Basis, Cause, Causes, Class, Reason, Security, Verdict};
use tracer_istio::walk::outcome::Component;

/// The pause before a look-up that lacks facts is judged again, and how often that happens.
const PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSES: u8 = 5;
/// Beyond this number of waiting look-ups, further ones are judged with the facts that are there.
const MAX_WAITING: usize = 1024;
/// How long the diagnosis of a name that matches no Service is kept, and for how many names.
const DIAGNOSIS_LIFETIME: Duration = Duration::from_secs(10);
const MAX_DIAGNOSES: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct LookupJudge {
    /// The look-ups that lack facts, by the time of their next judgement.
    waiting: VecDeque<(Ktime, WaitingLookup)>,
    diagnoses: FxHashMap<(Name, Option<Name>), (Ktime, NameDiagnosis)>,
}

#[derive(Debug)]
pub(crate) struct WaitingLookup {
    event: LookupEvent,
    pauses: u8,
}

/// The reason of a failed look-up, and what belongs to it.
struct LookupFinding {
    reason: Reason,
    diagnosis: NameDiagnosis,
    fix: Option<Fix>,
}

impl From<LookupEvent> for WaitingLookup {
    fn from(event: LookupEvent) -> Self {
        Self { event, pauses: 0 }
    }
}

impl WaitingLookup {
    pub(crate) fn client(&self) -> IpAddr {
        self.event.socket.local.ip
    }

    /// Gives a question on the loopback interface the address of its pod, which `find` returns for the socket's cgroup.
    pub(crate) fn replace_loopback(&mut self, find: impl FnOnce(CgroupId) -> Option<IpAddr>) {
        let Socket { local, owner, .. } = &mut self.event.socket;
        if local.ip.is_loopback() {
            local.ip = find(owner.cgroup).unwrap_or(local.ip);
        }
    }
}

impl LookupJudge {
    pub(crate) fn next_due(&self) -> Option<Ktime> {
        self.waiting.front().map(|(due, _)| *due)
    }

    /// Takes the next look-up that is due at `now`, and returns it with the time at which it was due.
    pub(crate) fn pop_due(&mut self, now: Ktime) -> Option<(Ktime, WaitingLookup)> {
        self.waiting.pop_front_if(|(due, _)| *due <= now)
    }

    /// Returns the record of a look-up, unless it waits for facts or is none of an application. With `is_last`, it does
    /// not wait. The record has no id yet.
    pub(crate) fn judge(
        &mut self,
        index: &Index,
        lookup: WaitingLookup,
        now: Ktime,
        is_last: bool,
    ) -> Option<FlowRecord> {
        let (event, misses) = (&lookup.event, index.count_misses());
        let owner = index.socket_owner(event.socket.origin(), event.since);
        let pod = match owner {
            AddressOwner::Pod(pod) | AddressOwner::Tombstone(pod) => Some(pod),
            _ => None,
        };
        if pod.is_some_and(|pod| is_of_proxy(pod, event)) {
            return None;
        }
        let finding = event.lookup.result.is_failure().then(|| self.find_reason(index, event, pod));
        let service = match &finding {
            Some(finding) => finding.diagnosis.service.clone(),
            None if event.lookup.result == LookupResult::Resolved => self.diagnose(index, event, pod).service,
            None => None,
        };
        let name = pod.filter(|_| !event.has_denial).and_then(|pod| strip_own_domain(index, &event.lookup.name, pod));
        let shortened =
            name.map(|name| LookupEvent { lookup: Lookup { name, ..event.lookup.clone() }, ..event.clone() });
        let record = to_record(index, shortened.as_ref().unwrap_or(event), owner, service, finding);
        let lacks_pod = matches!(owner, AddressOwner::Unknown(_)) || lookup.client().is_loopback();
        let lacks_facts = index.count_misses() != misses || lacks_pod;
        if lacks_facts && !is_last && lookup.pauses < MAX_PAUSES && self.waiting.len() < MAX_WAITING {
            let due = self.waiting.back().map_or(now + PAUSE, |(last, _)| (now + PAUSE).max(*last));
            self.waiting.push_back((due, WaitingLookup { pauses: lookup.pauses + 1, ..lookup }));
            return None;
        }
        Some(record)
    }

    fn find_reason(&mut self, index: &Index, event: &LookupEvent, pod: Option<&Arc<Pod>>) -> LookupFinding {
        let result = event.lookup.result;
        let found = |reason, diagnosis| LookupFinding { reason, diagnosis, fix: None };
        if event.has_denial && !event.lookup.other_names {
            // The cluster's DNS has denied its own names. The error of the search's last name is then beside the point:
            // many upstream servers fail on a name without a domain.
            let diagnosis = self.diagnose(index, event, pod);
            let is_of_cluster = matches!(
                diagnosis.cause,
                Some(
                    Cause::ServiceMissing | Cause::ServiceInOtherNamespace | Cause::NoReadyPod | Cause::PodNameMissing
                )
            );
            if result.is_denial() || is_of_cluster {
                return found(Reason::DnsNameNotFound, note_early_stop(index, event, pod, diagnosis));
            }
        }
        // A DNS proxy turns the silence of its server into SERVFAIL.
        let may_be_silent = result == LookupResult::NoAnswer
            || result == LookupResult::ServerFailure && event.socket.remote.port == DNS_PROXY_PORT;
        // The facts show nothing of a server within the pod.
        let is_in_pod = event.socket.remote.ip.is_loopback() && event.socket.remote.port != DNS_PROXY_PORT;
        if may_be_silent
            && !is_in_pod
            && !event.has_denial
            && let Some(finding) = explain_silence(index, event, pod)
        {
            return finding;
        }
        let (reason, cause) = match result {
            LookupResult::NoSuchName | LookupResult::NoAddress => (Reason::DnsNameNotFound, None),
            LookupResult::NoAnswer => (Reason::DnsNoAnswer, event.has_denial.then_some(Cause::OtherNamesAnswered)),
            LookupResult::ServerFailure => (Reason::DnsServerError, Some(Cause::Servfail)),
            LookupResult::Refused => (Reason::DnsServerError, Some(Cause::QueryRefused)),
            _ => (Reason::DnsServerError, None),
        };
        found(reason, NameDiagnosis { cause, ..NameDiagnosis::default() })
    }

    fn diagnose(&mut self, index: &Index, event: &LookupEvent, pod: Option<&Arc<Pod>>) -> NameDiagnosis {
        let key = (event.lookup.name.clone(), pod.map(|pod| pod.key.namespace.clone()));
        if let Some((_, known)) = self.diagnoses.get(&key).filter(|(at, _)| event.at.since(*at) < DIAGNOSIS_LIFETIME) {
            return known.clone();
        }
        let diagnosis = diagnose_name(index, &key.0, key.1.as_ref());
        // Only these causes need a search of all Services.
        if matches!(diagnosis.cause, Some(Cause::ServiceMissing | Cause::ServiceInOtherNamespace | Cause::OutsideName))
        {
            if self.diagnoses.len() >= MAX_DIAGNOSES {
                self.diagnoses.clear();
            }
            self.diagnoses.insert(key, (event.at, diagnosis.clone()));
        }
        diagnosis
    }
}

/// Adds where a search has stopped. That is the cause for a name from outside the cluster, which DNS was never asked for.
fn note_early_stop(index: &Index, event: &LookupEvent, pod: Option<&Arc<Pod>>, known: NameDiagnosis) -> NameDiagnosis {
    let Lookup { name, result, .. } = &event.lookup;
    let is_outside = matches!(known.cause, Some(Cause::OutsideName | Cause::ServiceEntryHost));
    let is_first_name = is_outside
        && *result == LookupResult::NoAddress
        && pod.is_some_and(|pod| strip_own_domain(index, name, pod).is_some());
    let Some(last) = event.stopped_at.as_ref().or(is_first_name.then_some(name)) else { return known };
    NameDiagnosis {
        cause: if is_outside { Some(Cause::SearchEndedEarly) } else { known.cause },
        details: format!("The search ended at \"{last}\". {}", known.details),
        service: known.service,
    }
}

/// Removes the first domain of the pod's search path. A search that ends at its first name does not show where it begins.
fn strip_own_domain(index: &Index, name: &str, pod: &Pod) -> Option<Name> {
    let name = name.strip_suffix(index.domain().suffix())?.strip_suffix(&*pod.key.namespace)?;
    name.strip_suffix('.').map(Name::from)
}

/// Returns whether a proxy asked for itself. Envoy keeps resolving the hosts of all ServiceEntries and of its tracing
/// backend, whether a request needs them or not.
///
/// A proxy's questions over TCP are those of the application. The pod's iptables redirects them to port 15001, so the
/// probes see them only when the proxy forwards them.
fn is_of_proxy(pod: &Pod, LookupEvent { socket: Socket { owner, .. }, lookup, .. }: &LookupEvent) -> bool {
    match &*pod.enrolment {
        Enrolment::Sidecar(proxy) if !lookup.is_tcp => {
            proxy.capture.proxy_uids.contains(&owner.uid) && pod.template.user != Some(owner.uid)
                || owner.has_proxy_group && owner.uid == 0
        }
        Enrolment::Gateway => true,
        Enrolment::Sidecar(_) | Enrolment::Ambient(_) | Enrolment::None => false,
    }
}

/// Returns what the facts show between a pod and its DNS server.
fn explain_silence(index: &Index, event: &LookupEvent, pod: Option<&Arc<Pod>>) -> Option<LookupFinding> {
    let found = |cause, details, fix| {
        let diagnosis = NameDiagnosis { cause: Some(cause), service: None, details };
        Some(LookupFinding { reason: Reason::DnsNoAnswer, diagnosis, fix })
    };
    if let Some(pod) = pod.filter(|pod| matches!(*pod.enrolment, Enrolment::Ambient(capture) if capture.dns))
        && let Some(cause) = enrolment::find_fault(index, pod)
    {
        return found(cause, format!("ztunnel also answers look-ups. {}", enrolment::describe(index, pod)), None);
    }
    if let Some(service) = find_unready_server(index, event.socket.remote, event.at) {
        return found(Cause::NoReadyEndpoint, format!("Service {service} has no ready pod."), None);
    }
    let pod = pod.filter(|_| index.may_have_network_policies())?;
    let transport = if event.lookup.is_tcp { Transport::Tcp } else { Transport::Udp };
    let connections = find_dns_connections(index, pod, event.socket.remote, transport, event.at);
    if connections.is_empty() {
        let cut = find_cut_lifelines(index, pod).into_iter().find(|cut| !cut.is_of_istiod())?;
        let details = format!("{}, and no rule admits UDP port {}.", cut.policies, cut.port);
        return found(cut.cause, details, None);
    }
    // kube-proxy may have chosen any endpoint, so one denied endpoint explains the failure.
    let check = connections.iter().map(|one| one.clone().check(index)).find(|check| check.denial().is_some())?;
    let side = check.denial()?;
    found(side.cause(), format!("{}.", check.describe_denial(index, side)), admit_lookups(index, &connections))
}

/// `service` is the Service that the name stands for. `finding` is `None` if the look-up has not failed.
fn to_record(
    index: &Index,
    event: &LookupEvent,
    owner: AddressOwner<'_>,
    service: Option<ObjectKey>,
    finding: Option<LookupFinding>,
) -> FlowRecord {
    let LookupEvent { at, since, socket, lookup, count, has_denial: _, stopped_at: _ } = event;
    let server_owner = if socket.remote.ip.is_loopback() { owner } else { index.address_owner(socket.remote.ip, *at) };
    let mut server = party(socket.remote, server_owner, None);
    if let Some(service) = service {
        server = Party { identity: Attribution::Service(service.clone()), service: Some(service), ..server };
    }
    let (reason, cause) = finding.as_ref().map(|finding| (finding.reason, finding.diagnosis.cause)).unzip();
    let text = describe(event);
    let failure = finding.map(|LookupFinding { reason: _, diagnosis, fix }| {
        let details = format!("The {text}. {}", diagnosis.details).trim_end().to_owned();
        Box::new(Failure { count: *count, details, fix, ..Failure::without_answer(*since) })
    });
    let is_silent = reason == Some(Reason::DnsNoAnswer);
    FlowRecord {
        at: *at,
        id: FlowId(0),
        reporter: Reporter::Source,
        client: party(socket.local, owner, None),
        client_unconfirmed: false,
        server,
        verdict: Verdict {
            class: reason.map_or(Class::Unmeshed, Reason::class),
            reason,
            causes: Causes::from_iter(cause.flatten()),
            kernel: None,
            security: Security::Unknown,
            basis: Basis::Observed,
            candidates: Vec::new(),
        },
        ended_at: reason.map(|_| if is_silent { Component::Network } else { Component::Source }),
        symptom: None,
        handshake: None,
        seen_from: SeenFrom::Start,
        // Older readers must not take a record without a failure for a call of the application.
        traffic: if failure.is_some() { Traffic::App } else { Traffic::ControlPlane },
        legs_ambiguous: false,
        scope: if failure.is_some() { VerdictScope::Failure } else { VerdictScope::Lookup },
        revises: None,
        outcome: if is_silent { FlowOutcome::TimedOut } else { FlowOutcome::Closed },
        connect: None,
        bytes_sent: 0,
        bytes_received: 0,
        syn_retransmits: 0,
        legs: Vec::new(),
        evidence: vec![EvidenceLine { kind: EvidenceKind::Answer, leg: LegKind::App, text: text.into() }],
        drops: Vec::new(),
        events_lost: 0,
        simulation: Simulation { as_of: *since, calls: SmallVec::new(), remaining: SmallVec::new() },
        failure,
        gateway: None,
        proxy_logs: Vec::new(),
        lookup: Some(Box::new(lookup.clone())),
        reads_dns: false,
    }
}

fn describe(LookupEvent { socket, lookup, count, .. }: &LookupEvent) -> String {
    let answer = match lookup.result {
        LookupResult::NoSuchName => "NXDOMAIN",
        LookupResult::NoAddress => "an answer without an address",
        LookupResult::ServerFailure => "SERVFAIL",
        LookupResult::Refused => "REFUSED",
        LookupResult::OtherError => "an error",
        LookupResult::NoAnswer => "no answer",
        LookupResult::Resolved => "an address",
        LookupResult::Unread => {
            return format!("{count} DNS questions and answers were beyond the limits of the client or of its node");
        }
    };
    let server = match socket.remote.port {
        DNS_PROXY_PORT => "the pod's DNS proxy".to_owned(),
        _ => socket.remote.to_string(),
    };
    let names = if lookup.other_names { "look-ups of many names, such as" } else { "look-up of" };
    let comma = if lookup.other_names { "," } else { "" };
    format!("{names} \"{}\"{comma} got {answer} from {server}", lookup.name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_events::{lookup_event, second};
    use tracer_istio::mesh::facts::{Delta, Fact, Kind, Labels, Namespace};

    #[test]
    fn cached_diagnoses_have_a_limit_and_expire() {
        let (mut index, mut judge) = (Index::new(), LookupJudge::default());
        for kind in [Kind::Service, Kind::Namespace] {
            index.apply(second(0), &Delta::Synced(kind));
        }
        let mut diagnose = |index: &Index, at, number: usize| {
            let event = lookup_event(second(at), &format!("db{number}.shop"), LookupResult::NoSuchName);
            (judge.diagnose(index, &event, None).cause, judge.diagnoses.len())
        };
        for number in 0..=MAX_DIAGNOSES {
            assert_eq!(diagnose(&index, 0, number), (Some(Cause::OutsideName), number % MAX_DIAGNOSES + 1));
        }
        let shop = Fact::Namespace(Namespace { name: "shop".into(), labels: Labels::default() });
        index.apply(second(1), &Delta::Upsert(Box::new(shop)));
        assert_eq!(diagnose(&index, 9, MAX_DIAGNOSES), (Some(Cause::OutsideName), 1));
        assert_eq!(diagnose(&index, 10, MAX_DIAGNOSES), (Some(Cause::ServiceMissing), 1));
    }
}
