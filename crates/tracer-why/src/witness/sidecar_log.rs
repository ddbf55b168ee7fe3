//! Uses the logs of sidecars and of ztunnel to explain failures. They count only what the kernel has ceased to see.

use super::Inquiry;
use super::gateway_log::find_service;
use super::hearing::{AskedProxy, Hearing};
use super::log_entry::{LoggedVerdict, describe_details, judge_entry};
use crate::records::TimeRange;
use crate::reports::state::{MIN_SILENCE, has_ceased};
use jiff::{SignedDuration, Timestamp};
use std::collections::{HashMap, HashSet, VecDeque};
use std::net::IpAddr;
use tracer_api::{Problem, ProblemState, PublicCode, Witness};
use tracer_engine::record::VerdictScope;
use tracer_istio::verdict::{Class, reason_text};
use tracer_proxy::{AccessEntry, ProxyRole, TrafficDirection};

/// The largest distance between two lines about one request. The clocks of nodes differ.
const NEAR: SignedDuration = SignedDuration::from_secs(2);
/// The time by which a record can follow its failure.
const VERDICT_DELAY: SignedDuration = SignedDuration::from_secs(15);

/// The component that wrote an answer which a gateway has forwarded.
#[derive(Clone, Copy, Debug)]
pub(super) enum Writer<'e> {
    /// The application, or the answer needs no writer.
    Other,
    Sidecar(&'e AskedProxy, &'e AccessEntry),
    /// The answer is a refusal, and no log of the backend has it.
    Unknown,
}

/// The inbound requests of the sidecars that have failed or were refused, by the pod's address and the status.
pub(super) struct BackendReplies<'e>(HashMap<(IpAddr, Option<u16>), VecDeque<BackendReply<'e>>>);

type BackendReply<'e> = (&'e AskedProxy, &'e AccessEntry);

impl<'e> BackendReplies<'e> {
    pub(super) fn new(hearing: &'e Hearing) -> Self {
        let mut replies: HashMap<_, VecDeque<_>> = HashMap::new();
        for proxy in hearing.proxies.iter().filter(|proxy| proxy.pod.role == ProxyRole::Sidecar) {
            let Some((ip, log)) = proxy.pod.ip.zip(proxy.log()) else { continue };
            let inbound = log.entries.iter().filter(|own| own.is_http && !is_outbound(proxy, own));
            for entry in inbound.filter(|own| is_refusal(own) || is_own_reply(own)) {
                replies.entry((ip, entry.status)).or_default().push_back((proxy, entry));
            }
        }
        Self(replies)
    }

    /// Returns the writer for each of a gateway's sorted entries. Each line of a sidecar explains one of them.
    pub(super) fn find_writers<'g>(
        &mut self,
        inquiry: Inquiry<'_>,
        hearing: &Hearing,
        entries: impl Iterator<Item = &'g AccessEntry> + Clone,
    ) -> Vec<Writer<'e>> {
        let mut writers: Vec<_> = entries.clone().map(|entry| self.take_writer(entry)).collect();
        // Only a few pods of a backend are asked. They stand for the others if they agree.
        let mut usual: HashMap<_, Option<Writer<'e>>> = HashMap::new();
        for (entry, writer) in
            entries.clone().zip(&writers).filter(|(entry, own)| is_refusal(entry) && !matches!(own, Writer::Unknown))
        {
            let known = usual.entry((find_service(entry), entry.status)).or_insert(Some(*writer));
            known.take_if(|own| std::mem::discriminant(own) != std::mem::discriminant(writer));
        }
        for (entry, writer) in entries.zip(&mut writers).filter(|(_, writer)| matches!(writer, Writer::Unknown)) {
            *writer = usual
                .entry((find_service(entry), entry.status))
                .or_insert_with(|| {
                    let name = find_service(entry).and_then(|(host, _)| inquiry.name_service(host));
                    let pods = name.and_then(|name| hearing.pods.get(&name));
                    pods.filter(|pods| pods.iter().all(|pod| pod.role != ProxyRole::Sidecar)).map(|_| Writer::Other)
                })
                .unwrap_or(Writer::Unknown);
        }
        writers
    }

    fn take_writer(&mut self, entry: &AccessEntry) -> Writer<'e> {
        if entry.details.as_deref() != Some("via_upstream") {
            return Writer::Other;
        }
        let lines = entry.upstream.and_then(|upstream| self.0.get_mut(&(upstream.ip(), entry.status)));
        let line = lines.and_then(|lines| {
            while lines.pop_front_if(|(_, own)| entry.time.duration_since(own.time) > NEAR).is_some() {}
            // A denial of gRPC has the status 200, like the calls that work.
            let is_same = |own: &AccessEntry| entry.status >= Some(400) || own.path_prefix == entry.path_prefix;
            lines.pop_front_if(|(_, own)| own.time.duration_since(entry.time) <= NEAR && is_same(own))
        });
        match line {
            Some((proxy, line)) if is_own_reply(line) => Writer::Sidecar(proxy, line),
            line if is_refusal(entry) && line.is_none_or(|(_, line)| line.details.is_none()) => Writer::Unknown,
            _ => Writer::Other,
        }
    }
}

/// `PassthroughCluster` has no direction in its name, and a request without a route has no cluster.
fn is_outbound(proxy: &AskedProxy, entry: &AccessEntry) -> bool {
    let is_to_other = entry.downstream_local.is_some_and(|called| Some(called.ip()) != proxy.pod.ip);
    entry.direction.map_or(is_to_other, |own| own == TrafficDirection::Outbound)
}

fn is_refusal(entry: &AccessEntry) -> bool {
    super::log_entry::is_refusal(entry.status, entry.grpc_status)
}

/// Returns whether a log's format lacks the details that show whether its proxy has refused this request.
pub(super) fn may_be_own_refusal(entry: &AccessEntry) -> bool {
    entry.details.is_none() && is_refusal(entry) && judge_entry(entry).is_none()
}

fn is_own_reply(entry: &AccessEntry) -> bool {
    judge_entry(entry).is_some_and(|verdict| verdict != LoggedVerdict::Forwarded)
}

/// Confirms the reasons of problems, and chooses among their candidates.
pub(super) fn explain_problems(range: TimeRange, hearing: &Hearing, problems: &mut [Problem]) {
    let mut latest: HashMap<_, Timestamp> = HashMap::new();
    for problem in problems.iter() {
        let last = latest.entry(problem.reason.clone()).or_insert(problem.last);
        *last = problem.last.max(*last);
    }
    for proxy in hearing.proxies.iter().filter(|proxy| proxy.pod.role != ProxyRole::Gateway) {
        let entries = proxy.log().into_iter().flat_map(|log| &log.entries);
        let failed: Vec<_> = entries.filter(|own| is_own_reply(own) || own.transport_failure.is_some()).collect();
        for problem in
            problems.iter_mut().filter(|own| own.symptom.is_none() && !own.witnesses.contains(&Witness::AccessLog))
        {
            let is_server = problem.tracks.iter().any(|track| track.servers.contains(&proxy.workload))
                || hearing.pods.iter().any(|(name, pods)| {
                    pods.contains(&proxy.pod) && problem.tracks.iter().any(|own| own.servers.contains(name))
                });
            let is_client = problem.tracks.iter().any(|track| track.client == proxy.workload);
            let clients = problem.tracks.iter().filter_map(|track| hearing.pods.get(&track.client)).flatten();
            // Behind a gateway, a sidecar logs the address of the gateway's client. A client without a proxy may be one.
            let may_forward = clients.clone().next().is_none() && problem.tracks.iter().any(|track| track.may_forward);
            let is_forwarded = problem.gateway.is_some() || problem.tracks.iter().any(|track| track.is_from_gateway);
            let recorded = problem
                .tracks
                .iter()
                .flat_map(|track| track.addresses.iter().copied())
                .filter(|ip| !ip.is_unspecified());
            let clients: HashSet<_> = clients.filter_map(|pod| pod.ip).chain(recorded).collect();
            let needs_client = problem.reason.is_none() && !is_forwarded && !clients.is_empty();
            // A ztunnel logs the calls of all pods of its node.
            let is_of_pod = |ip: Option<IpAddr>| proxy.pod.role == ProxyRole::Sidecar || ip == proxy.pod.ip;
            let is_of_problem = |entry: &&AccessEntry| {
                let is_on_side = if is_outbound(proxy, entry) {
                    is_client
                        && is_of_pod(entry.downstream_ip)
                        && find_service(entry).is_some_and(|(host, _)| is_destination(problem, host))
                } else {
                    is_server
                        && is_of_pod(entry.upstream.map(|own| own.ip()))
                        && entry
                            .downstream_ip
                            .is_none_or(|ip| !needs_client || may_forward && entry.is_http || clients.contains(&ip))
                };
                is_on_side
                    && problem.first.duration_since(entry.time) <= VERDICT_DELAY
                    && entry.time <= range.until.max(problem.last)
                    && (problem.status.is_none() || problem.status == entry.status)
            };
            let own = failed.iter().copied().filter(|_| is_server || is_client).filter(is_of_problem);
            let (mut later, seen): (Vec<_>, Vec<_>) =
                own.filter(|own| fits(problem, own)).partition(|own| own.time.duration_since(problem.last) > NEAR);
            let Some(entry) = seen.last() else { continue };
            if latest.get(&problem.reason) == Some(&problem.last) {
                later
                    .retain(|own| is_outbound(proxy, own) || own.downstream_ip.is_some_and(|ip| clients.contains(&ip)));
                continue_problem(problem, &later, range.until);
            }
            add_entry(problem, entry, &proxy.name());
        }
    }
}

/// Adds the failures that follow the kernel's last one. Without the policy among the objects, the kernel takes a denial
/// for an answer of the application, although a proxy with an old configuration still writes it.
fn continue_problem(problem: &mut Problem, later: &[&AccessEntry], now: Timestamp) {
    let Some(last) = later.last().filter(|last| last.time.duration_since(problem.last) > VERDICT_DELAY) else { return };
    let [track] = &mut problem.tracks[..] else { return };
    if problem.limits.changed_facts.is_none() || problem.scope != VerdictScope::Failure.code() {
        return;
    }
    track.times.extend(later.iter().map(|entry| (entry.time, 1)));
    track.count += later.len() as u64;
    (problem.count, problem.last) = (problem.count + later.len() as u64, last.time);
    let spans: Vec<_> = later.iter().map(|entry| TimeRange::at(entry.time)).collect();
    problem.works_since.take_if(|since| *since < last.time);
    problem.state = if has_ceased(&spans, MIN_SILENCE, now) { ProblemState::Stopped } else { ProblemState::Failing };
}

fn is_destination(problem: &Problem, host: &str) -> bool {
    let mut labels = host.split('.');
    let name = labels.next().zip(labels.next()).map(|(name, namespace)| format!("{namespace}/{name}"));
    name.is_some_and(|name| problem.tracks.iter().any(|track| track.servers.contains(&name)))
}

/// Returns whether the entry can be about one of the problem's failures.
fn fits(problem: &Problem, entry: &AccessEntry) -> bool {
    match (judge_entry(entry), &problem.reason) {
        (Some(LoggedVerdict::Named(reason, _)), Some(own)) => own == reason.code(),
        (Some(LoggedVerdict::Named(reason, _)), None) => {
            problem.class == Class::Rejected.code() && problem.candidates.is_empty()
                || problem.candidates.iter().any(|own| own.reason == reason.code())
        }
        (_, None) => problem.class == Class::Rejected.code(),
        (_, Some(_)) => problem.response_flag.as_ref().is_some_and(|flag| entry.flags.has(flag)),
    }
}

fn add_entry(problem: &mut Problem, entry: &AccessEntry, proxy: &str) {
    problem.witnesses.insert(Witness::AccessLog);
    if problem.reason.is_some() {
        return;
    }
    if let Some(LoggedVerdict::Named(reason, cause)) = judge_entry(entry) {
        let text = reason_text(reason, cause);
        (problem.class, problem.reason, problem.cause) =
            ("rejected".into(), Some(reason.code().into()), cause.map(|own| own.code().into()));
        (problem.explanation, problem.remedy) = (text.explanation.to_owned(), text.remedy.to_owned());
        (problem.candidates, problem.proxy_logs) = (Vec::new(), Vec::new());
        if problem.state == ProblemState::Ongoing {
            problem.state = ProblemState::Failing;
        }
    }
    if let Some(details) = describe_details(entry) {
        problem.explanation =
            format!("{} At that time, the access log of {proxy} has `{details}`.", problem.explanation);
    }
}
