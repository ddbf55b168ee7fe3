//! Groups the failed requests in the access logs of gateways that end TLS.

use super::hearing::{AskedProxy, Hearing};
use super::log_entry::{LoggedVerdict, describe_details, describe_response, judge_entry};
use super::sidecar_log::{BackendReplies, Writer, may_be_own_refusal};
use super::{Inquiry, Relation};
use crate::reports::problems::MAX_EXAMPLES;
use crate::reports::state::MIN_SILENCE;
use jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use tracer_api::Witness;
use tracer_istio::net::Name;
use tracer_istio::verdict::{Cause, Reason};
use tracer_proxy::AccessEntry;

/// An outage has at least this many equal failures. They last for `MIN_OUTAGE`, or are `MANY`.
const MIN_FAILURES: usize = 3;
const MIN_OUTAGE: SignedDuration = SignedDuration::from_secs(10);
const MANY: usize = 50;
/// The time in which the pods of a gateway get a change.
const SPREAD: SignedDuration = SignedDuration::from_secs(3);

/// Equal failures at one gateway.
#[derive(Debug)]
pub(super) struct LoggedFailure {
    pub(super) witness: Witness,
    pub(super) gateway: String,
    /// The pod whose log has the details of the newest failure.
    pub(super) proxy: String,
    /// The host name and the port of the backend.
    pub(super) service: Option<(Name, u16)>,
    pub(super) verdict: LoggedVerdict,
    /// Whether the backend's sidecar wrote the answer.
    pub(super) is_by_sidecar: bool,
    pub(super) is_stray: bool,
    /// Whether the clients sent a server name, so that the kernel cannot have read the answers.
    pub(super) is_tls: bool,
    /// Whether the witness lacks a part of the time range that may have more of these failures.
    pub(super) is_partial: bool,
    /// The first few hosts, each with the first segment of a path.
    pub(super) requests: BTreeSet<(Name, Name)>,
    pub(super) hosts: BTreeSet<Name>,
    pub(super) clients: BTreeSet<String>,
    pub(super) responses: BTreeSet<String>,
    pub(super) status: Option<u16>,
    pub(super) flag: Option<String>,
    pub(super) details: Option<String>,
    /// The sorted times with their numbers of failures, also from before the time range.
    pub(super) times: Vec<(Timestamp, u64)>,
    /// The time from which the logs of the gateway are complete.
    pub(super) watched_since: Timestamp,
    /// The first time after the last failure at which each of the requests had worked.
    pub(super) works_since: Option<Timestamp>,
}

#[derive(Debug, Default)]
pub(super) struct GatewayFindings {
    pub(super) failures: Vec<LoggedFailure>,
    /// The gateways with lines that may be failures of the subject, each with a sentence.
    pub(super) doubts: HashMap<String, String>,
}

/// A request that has failed.
struct FailedEntry<'e> {
    proxy: &'e AskedProxy,
    entry: &'e AccessEntry,
    verdict: LoggedVerdict,
    /// The entry of the backend's sidecar, if that wrote the answer. `proxy` is then that sidecar.
    of_sidecar: Option<&'e AccessEntry>,
}

type RequestKind<'e> = (Option<&'e str>, Option<&'e str>);

/// The sorted times of a gateway's requests.
#[derive(Default)]
struct RequestTimes<'e> {
    of_host: HashMap<Option<&'e str>, Vec<Timestamp>>,
    working_of_host: HashMap<Option<&'e str>, Vec<Timestamp>>,
    working: HashMap<RequestKind<'e>, Vec<Timestamp>>,
    /// The same for each backend, because one first segment can lead to several.
    working_at: HashMap<(RequestKind<'e>, Option<&'e str>), Vec<Timestamp>>,
}

/// The lines of one gateway that relate to the subject in one way.
#[derive(Default)]
struct Lines<'e> {
    times: RequestTimes<'e>,
    failed: Vec<FailedEntry<'e>>,
    /// A refusal of which no log shows the writer.
    unattributed: Option<&'e AccessEntry>,
    /// The number of requests to each backend since its last answer. Istio's routes have no timeout by default.
    unanswered: BTreeMap<Option<&'e str>, usize>,
}

pub(super) fn find_failures(inquiry: Inquiry<'_>, hearing: &Hearing) -> GatewayFindings {
    let (mut findings, mut replies) = (GatewayFindings::default(), BackendReplies::new(hearing));
    let is_of_client = |entry: &AccessEntry| entry.downstream_ip.is_some_and(|ip| inquiry.clients.contains(&ip));
    for gateway in inquiry.tls_gateways {
        let proxies = || hearing.proxies.iter().filter(|proxy| proxy.workload == *gateway);
        let entries = proxies()
            .flat_map(|proxy| proxy.log().into_iter().flat_map(|log| &log.entries).map(move |entry| (proxy, entry)));
        let (mut entries, streams): (Vec<_>, Vec<_>) = entries.partition(|(_, entry)| entry.is_http);
        let of_stream = streams.into_iter().rev().find_map(|(proxy, entry)| doubt_stream(inquiry, proxy, entry));
        findings.doubts.extend(of_stream.map(|says| (gateway.clone(), says)));
        entries.sort_by_key(|(_, entry)| entry.time);
        let Some(oldest) = entries.first().map(|(_, entry)| entry.time) else { continue };
        let watched_since = proxies().filter_map(|proxy| proxy.log()?.covered_since).max().unwrap_or(oldest);
        let writers = replies.find_writers(inquiry, hearing, entries.iter().map(|(_, entry)| *entry));
        let (mut own, mut unknown, mut relations) = (Lines::default(), Lines::default(), HashMap::new());
        for ((proxy, entry), writer) in entries.into_iter().zip(writers) {
            let (host, backend) = (entry.authority.as_deref(), find_backend(entry));
            let key = (&proxy.pod.name, host, backend);
            match relations.entry(key).or_insert_with(|| inquiry.relate(proxy, host, backend)) {
                Relation::Own => own.add(inquiry, proxy, entry, writer),
                Relation::Other if !is_of_client(entry) => {}
                Relation::Unknown | Relation::Other => unknown.add(inquiry, proxy, entry, writer),
            }
        }
        // Other clients can share the subject's address, as with `hostNetwork`.
        let of_client = unknown
            .failed
            .iter()
            .map(|own| own.entry)
            .rfind(|own| is_of_client(own) && inquiry.range.contains(own.time));
        let of_client = of_client.map(|entry| {
            let (response, host) = (describe_response(entry.status, &entry.flags), entry.authority.as_deref());
            format!(
                "it has answered {response} for {} to the subject's address, so ask about the gateway with --all",
                host.unwrap_or("no host")
            )
        });
        let doubt = own.find_doubt().or(of_client).or_else(|| unknown.find_doubt());
        let group = |lines: Lines<'_>| group_failures(inquiry, lines.failed, &lines.times, (gateway, watched_since));
        let cut = proxies().filter_map(|proxy| {
            proxy
                .log()?
                .covered_since
                .filter(|since| *since > inquiry.range.since && Some(*since) > proxy.report.started)
        });
        let cut = cut.max();
        findings.failures.extend(group(own).into_iter().map(|failure| {
            let is_partial =
                cut.zip(failure.times.first()).is_some_and(|(cut, first)| first.0.duration_since(cut) < MIN_OUTAGE);
            LoggedFailure { is_partial, ..failure }
        }));
        let other = group(unknown).into_iter().find(|failure| !failure.is_stray).map(|failure| {
            let (response, host) = (failure.responses.first(), failure.hosts.first());
            let (response, host) = (response.map_or("", String::as_str), host.map_or("no host", Name::as_str));
            format!("it has answered {response} for {host}, which may concern the subject, so ask about the gateway")
        });
        findings.doubts.extend(doubt.or(other).map(|says| (gateway.clone(), says)));
    }
    findings
}

/// Returns a sentence if this line of a TCP route may be a connection of the subject that did not reach its backend.
fn doubt_stream(inquiry: Inquiry<'_>, proxy: &AskedProxy, entry: &AccessEntry) -> Option<String> {
    let flag = ["UH", "UF", "UO", "NC"].into_iter().find(|flag| entry.flags.has(flag))?;
    let backend = find_backend(entry);
    let is_related = inquiry.relate(proxy, entry.server_name.as_deref(), backend) != Relation::Other
        || entry.downstream_ip.is_some_and(|ip| inquiry.clients.contains(&ip));
    (is_related && inquiry.range.contains(entry.time))
        .then(|| format!("its log has a TCP connection to {} that failed with {flag}", backend.unwrap_or("a backend")))
}

impl<'e> Lines<'e> {
    fn add(&mut self, inquiry: Inquiry<'_>, proxy: &'e AskedProxy, entry: &'e AccessEntry, writer: Writer<'e>) {
        let (host, backend, times) = (entry.authority.as_deref(), find_backend(entry), &mut self.times);
        let (proxy, of_sidecar) =
            if let Writer::Sidecar(sidecar, own) = writer { (sidecar, Some(own)) } else { (proxy, None) };
        let is_in_range = inquiry.range.contains(entry.time);
        if is_in_range && (matches!(writer, Writer::Unknown) || may_be_own_refusal(entry)) {
            self.unattributed = Some(entry);
        }
        if entry.status.is_some() {
            self.unanswered.remove(&backend);
        } else if backend.is_some() && is_in_range {
            *self.unanswered.entry(backend).or_default() += 1;
        }
        times.of_host.entry(host).or_default().push(entry.time);
        match judge_entry(of_sidecar.unwrap_or(entry)) {
            Some(verdict) => self.failed.push(FailedEntry { proxy, entry, verdict, of_sidecar }),
            None if entry.status.is_some_and(|status| status < 400) && entry.grpc_status.is_none_or(|own| own == 0) => {
                times.working_of_host.entry(host).or_default().push(entry.time);
                times.working.entry(find_kind(entry)).or_default().push(entry.time);
                times.working_at.entry((find_kind(entry), backend)).or_default().push(entry.time);
            }
            None => {}
        }
    }

    fn find_doubt(&self) -> Option<String> {
        if let Some(entry) = self.unattributed {
            let status = entry
                .grpc_status
                .map_or_else(|| describe_response(entry.status, &entry.flags), |own| format!("gRPC's status {own}"));
            let backend = find_backend(entry).unwrap_or("a backend");
            return Some(format!(
                "it has answered {status} for {backend}, and no log shows whether a proxy or the application wrote that"
            ));
        }
        let (backend, count) = self.unanswered.iter().find(|(_, count)| **count >= MIN_FAILURES)?;
        Some(format!("the clients of its last {count} requests to {} left without an answer", (*backend)?))
    }
}

fn group_failures(
    inquiry: Inquiry<'_>,
    mut failed: Vec<FailedEntry<'_>>,
    times: &RequestTimes<'_>,
    gateway: (&str, Timestamp),
) -> Vec<LoggedFailure> {
    let routed: BTreeSet<_> = inquiry.survey.routes.iter().filter_map(|route| route.gateway.host.as_deref()).collect();
    let mut of_kind: HashMap<_, Vec<Timestamp>> = HashMap::new();
    for own in &mut failed {
        let host = own.entry.authority.as_deref();
        let is_known = times.working_of_host.contains_key(&host) || host.is_some_and(|host| routed.contains(host));
        if own.verdict == LoggedVerdict::Named(Reason::NoRoute, None) && !is_known {
            own.verdict = LoggedVerdict::Named(Reason::GatewayUnknownHost, None);
        }
        of_kind.entry(own.find_key()).or_default().push(own.entry.time);
    }
    let strays: HashMap<_, _> = of_kind.iter().map(|(key, own)| (*key, is_stray(inquiry, *key, own, times))).collect();
    let (mut groups, mut positions) = (Vec::<Vec<FailedEntry<'_>>>::new(), HashMap::new());
    let is_stray_entry = |own: &FailedEntry<'_>| strays[&own.find_key()];
    let marked: Vec<_> = failed.iter().map(is_stray_entry).collect();
    let mut is_stray_group = Vec::new();
    for (own, is_stray) in failed.into_iter().zip(marked) {
        let service = find_service(own.entry).filter(|_| !is_stray);
        // Each host has its own routes. Strays make up any number of hosts.
        let host = own.entry.authority.as_deref().filter(|_| service.is_none() && !is_stray);
        let key = (service, host, own.verdict, own.of_sidecar.is_some(), is_stray, own.entry.server_name.is_some());
        let position = *positions.entry(key).or_insert(groups.len());
        if position == groups.len() {
            groups.push(Vec::new());
            is_stray_group.push(is_stray);
        }
        groups[position].push(own);
    }
    let groups = groups.iter().zip(is_stray_group);
    groups.filter_map(|(group, is_stray)| to_failure(inquiry, group, is_stray, times, gateway)).collect()
}

/// Returns whether equal failures of one kind of request are a client's own mistake (`docs/proxies.md#strays`).
fn is_stray(
    inquiry: Inquiry<'_>,
    (kind, verdict, is_grpc): (RequestKind<'_>, LoggedVerdict, bool),
    failures: &[Timestamp],
    times: &RequestTimes<'_>,
) -> bool {
    use Reason as R;
    let can_be_of_client = match verdict {
        LoggedVerdict::Named(R::TokenRefused, cause) => {
            matches!(cause, Some(Cause::TokenMissing | Cause::TokenMalformed | Cause::TokenExpired))
        }
        LoggedVerdict::Named(reason, cause) => {
            matches!(
                reason,
                R::NoRoute | R::GatewayUnknownHost | R::NotHttpOnHttpPort | R::RequestTooLarge | R::UpgradeRefused
            ) || reason == R::AnsweredByRoute && cause.is_none()
        }
        LoggedVerdict::Forwarded | LoggedVerdict::Unexplained => false,
    };
    let (host, prefix) = kind;
    let is_asked = host.is_some_and(|host| inquiry.subject.is_host(host)) && !times.working_of_host.contains_key(&host);
    if !can_be_of_client || is_asked {
        return false;
    }
    // Paths without a plain first segment differ among each other, so the whole host must have stopped.
    let working = if prefix.is_some() { times.working.get(&kind) } else { times.working_of_host.get(&host) };
    let [working, of_host] = [working, times.of_host.get(&host)].map(|all| all.map_or(&[][..], Vec::as_slice));
    let count = |all: &[Timestamp], since: Timestamp, until: Timestamp| {
        all.partition_point(|time| *time <= until).saturating_sub(all.partition_point(|time| *time < since))
    };
    let is_outage = |failures: &[Timestamp]| {
        let &[first, .., last] = failures else { return false };
        let is_lasting =
            failures.len() >= MIN_FAILURES && (last.duration_since(first) >= MIN_OUTAGE || failures.len() >= MANY);
        let since = first.checked_add(SPREAD).unwrap_or(first);
        let until = if prefix.is_some() { last.checked_sub(SPREAD).unwrap_or(last) } else { Timestamp::MAX };
        let has_stopped = count(working, Timestamp::MIN, first) > 0 && count(working, since, until) == 0;
        let is_frequent = (prefix.is_some() || is_grpc)
            && verdict != LoggedVerdict::Named(R::GatewayUnknownHost, None)
            && failures.len() * 4 >= count(of_host, first, last);
        is_lasting && (has_stopped || is_frequent)
    };
    // The mistakes of single clients must not hide a later outage with the same answer.
    let episodes = failures.chunk_by(|earlier, later| later.duration_since(*earlier) <= MIN_SILENCE);
    let episodes = episodes.filter(|own| own.last() >= Some(&inquiry.range.since));
    !episodes.chain([failures]).chain(find_final_run(failures, working)).any(is_outage)
}

/// Returns the failures after the last working request, if they last twice as long as any pause between working ones.
fn find_final_run<'f>(failures: &'f [Timestamp], working: &[Timestamp]) -> Option<&'f [Timestamp]> {
    let worked = *working.last()?;
    let run = &failures[failures.partition_point(|time| *time <= worked)..];
    let length = run.last()?.duration_since(worked);
    working.windows(2).all(|pair| pair[1].duration_since(pair[0]) * 2 < length).then_some(run)
}

/// Returns `None` if no failure of the group is in the time range.
fn to_failure(
    inquiry: Inquiry<'_>,
    group: &[FailedEntry<'_>],
    is_stray: bool,
    times: &RequestTimes<'_>,
    (gateway, watched_since): (&str, Timestamp),
) -> Option<LoggedFailure> {
    let in_range = || group.iter().filter(|own| inquiry.range.contains(own.entry.time));
    let FailedEntry { proxy, entry, verdict, of_sidecar } = in_range().next_back()?;
    let kinds: BTreeSet<_> = in_range().map(|own| find_kind(own.entry)).collect();
    let find_recovery = |kind: &RequestKind<'_>| {
        let backend = find_backend(entry).filter(|_| !is_stray);
        let all = if backend.is_some() { times.working_at.get(&(*kind, backend)) } else { times.working.get(kind) }?;
        all.get(all.partition_point(|time| *time <= entry.time)).copied()
    };
    let hosts: BTreeSet<_> = kinds.iter().filter_map(|(host, _)| *host).collect();
    let clients: BTreeSet<_> = in_range().filter_map(|own| own.entry.downstream_ip).collect();
    let responses: BTreeSet<_> = in_range().map(|own| (own.entry.status, &own.entry.flags)).collect();
    let written = of_sidecar.unwrap_or(entry);
    Some(LoggedFailure {
        witness: Witness::AccessLog,
        gateway: gateway.to_owned(),
        proxy: proxy.name(),
        service: find_service(entry).filter(|_| !is_stray).map(|(host, port)| (host.clone(), port)),
        verdict: *verdict,
        is_by_sidecar: of_sidecar.is_some(),
        is_stray,
        is_tls: entry.server_name.is_some(),
        is_partial: false,
        requests: kinds
            .iter()
            .filter_map(|(host, prefix)| Some(((*host)?.into(), prefix.unwrap_or("/").into())))
            .take(MAX_EXAMPLES)
            .collect(),
        hosts: hosts.into_iter().take(MAX_EXAMPLES).map(Name::from).collect(),
        clients: clients.iter().take(MAX_EXAMPLES).map(ToString::to_string).collect(),
        responses: responses
            .into_iter()
            .map(|(status, flags)| describe_response(status, flags))
            .take(MAX_EXAMPLES)
            .collect(),
        status: entry.status,
        flag: written.flags.0.split(',').rfind(|flag| !flag.is_empty() && *flag != "URX").map(str::to_owned),
        details: describe_details(written),
        times: group
            .iter()
            .filter(|own| own.entry.time <= inquiry.range.until)
            .map(|own| (own.entry.time, 1))
            .collect(),
        watched_since,
        works_since: kinds.iter().map(find_recovery).collect::<Option<Vec<_>>>().and_then(|all| all.into_iter().max()),
    })
}

impl<'e> FailedEntry<'e> {
    /// The last item is whether this is a call of gRPC, which Envoy answers with the status 200.
    fn find_key(&self) -> (RequestKind<'e>, LoggedVerdict, bool) {
        (find_kind(self.entry), self.verdict, self.entry.status == Some(200))
    }
}

fn find_backend(entry: &AccessEntry) -> Option<&str> {
    find_service(entry).map(|(host, _)| host.as_str())
}

fn find_kind(entry: &AccessEntry) -> RequestKind<'_> {
    (entry.authority.as_deref(), entry.path_prefix.as_deref())
}

pub(super) fn find_service(entry: &AccessEntry) -> Option<(&Name, u16)> {
    let cluster = entry.cluster.as_deref()?;
    cluster.service.as_ref().zip(cluster.port)
}
