//! Decides whether an outside client that fails at a gateway is a stray client, or part of an outage
//! (`docs/failures.md#stray-clients`).
//!
//! One connection cannot show this: a client that distrusts a good certificate acts like one that gets an expired one.
//! The other connections to the same host decide.

use crate::record::{Attribution, EvidenceKind, EvidenceLine, FlowRecord, LegKind, Reporter, Traffic, VerdictScope};
use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::time::Duration;
use tracer_istio::mesh::facts::{Delta, Fact, Kind, ObjectKey};
use tracer_istio::mesh::xds::cluster::ClusterSni;
use tracer_istio::net::{Ktime, Name};
use tracer_istio::verdict::{Basis, Cause, Class, Reason};

/// The number of calls among which the share of failures is taken.
const RECENT_CALLS: usize = 64;
/// Fewer failures have no share.
const MIN_FAILURES: usize = 3;
/// The number of client addresses that are compared, and how long each counts.
const RECENT_CLIENTS: usize = 16;
const CLIENT_LIFETIME: Duration = Duration::from_mins(1);
/// The number of addresses whose equal faults count together, whatever their hosts.
const MIN_CLIENTS_ACROSS_HOSTS: usize = 3;
/// A majority of failures that lasts this long is not one client's burst.
const MAX_BURST: Duration = Duration::from_mins(1);
/// After this time without a success, a few equal failures outweigh all earlier successes.
const STANDSTILL: Duration = Duration::from_secs(10);
/// How long a success shows that a host is ours.
const HOST_LIFETIME: Duration = Duration::from_hours(24);
/// The size of each table of histories. A configured host without room for its history has no stray clients.
const MAX_HISTORIES: usize = 1024;
const SWEEP_INTERVAL: Duration = Duration::from_mins(1);

/// The namespace and the name of a gateway's workload, and a host. The empty host stands for all hosts.
type HistoryKey = (Name, Name, Name);
type ClientFault = (Reason, Option<Cause>);

#[derive(Debug, Default)]
pub(crate) struct StrayClients {
    /// The hosts in each Gateway, and in each route of a gateway.
    objects: HashMap<(Kind, ObjectKey), Vec<Name>>,
    /// How often `objects` has each host.
    configured: HashMap<Name, usize>,
    /// The histories of whole gateways, and of hosts and `*.suffix` entries that are or were configured.
    own: HashMap<HistoryKey, CallHistory>,
    /// The histories of hosts that have worked by a wildcard. Any client can fill this table.
    wildcard: HashMap<HistoryKey, CallHistory>,
    swept: Ktime,
}

#[derive(Clone, Debug)]
struct CountedCall {
    at: Ktime,
    client: IpAddr,
    is_from_node: bool,
    host: Name,
    /// `None` if the call has worked.
    fault: Option<ClientFault>,
}

#[derive(Debug, Default)]
struct CallHistory {
    /// The newest call is first.
    calls: VecDeque<CountedCall>,
    /// The latest success and the latest failure of each client.
    clients: VecDeque<CountedCall>,
    /// Since when most calls have failed.
    failing_since: Option<Ktime>,
    worked: Option<Ktime>,
    /// The latest fault, and how often it has come in a row.
    run: Option<(ClientFault, usize)>,
    used: Ktime,
    /// Whether a call has worked that named no host, or an address.
    has_served_address: bool,
}

impl StrayClients {
    pub(crate) fn note_facts(&mut self, delta: &Delta) {
        let has_hosts =
            |kind: Kind| kind.is_route() || matches!(kind, Kind::IstioGateway | Kind::Gateway | Kind::ListenerSet);
        let (key, hosts) = match (delta, delta.fact()) {
            (Delta::Remove(kind, key), _) if has_hosts(*kind) => ((*kind, key.clone()), Vec::new()),
            (_, Some(fact)) if has_hosts(fact.kind()) => ((fact.kind(), fact.key()), list_hosts(fact)),
            _ => return,
        };
        for host in &hosts {
            *self.configured.entry(host.clone()).or_default() += 1;
        }
        let earlier = if hosts.is_empty() { self.objects.remove(&key) } else { self.objects.insert(key, hosts) };
        for host in earlier.into_iter().flatten() {
            if let Some(count @ 2..) = self.configured.remove(&host) {
                self.configured.insert(host, count - 1);
            }
        }
    }

    /// Notes a call to a gateway, and marks its record if it is a stray client's failure.
    pub(crate) fn judge(&mut self, record: &mut FlowRecord) {
        if self.add_call(record) == Some(true) {
            let text = "an outside client can cause this failure by itself, and the other calls show no outage".into();
            record.evidence.push(EvidenceLine { kind: EvidenceKind::StrayClient, leg: LegKind::App, text });
        }
    }

    /// Returns whether the client is a stray one, or `None` if the question does not arise.
    fn add_call(&mut self, record: &FlowRecord) -> Option<bool> {
        let visit = record.gateway.as_deref().filter(|_| record.traffic == Traffic::App)?;
        // The client of an east-west gateway is a proxy of the mesh.
        if !visit.backends.is_empty() && visit.host.as_deref().and_then(ClusterSni::parse).is_some() {
            return None;
        }
        let fault = find_client_fault(record);
        let has_worked = record.verdict.reason == Some(Reason::ToGateway)
            && record.verdict.basis == Basis::Observed
            && record.scope != VerdictScope::Failure
            && !visit.backends.is_empty();
        if fault.is_none() && !has_worked {
            return None;
        }
        self.sweep(record.at);
        let (host, now) = (visit.host.clone().unwrap_or_default(), record.at);
        let key_of = |host| (visit.pod.pod.namespace.clone(), visit.pod.workload.name.clone(), host);
        let whole = find_or_add(&mut self.own, key_of(Name::default()))?;
        let is_from_node = matches!(record.client.identity, Attribution::Node(_));
        let call = CountedCall { at: now, client: record.client.ip, is_from_node, host: host.clone(), fault };
        let count = record.failure.as_ref().map_or(1, |failure| failure.count.min(RECENT_CALLS as u64) as usize);
        whole.add(&call, count);
        let is_common = fault.is_some() && whole.is_mostly_failing(&call, |own| own.host == host);
        if !is_name(&host) {
            // Scanners know only the address, so they are the majority at every idle gateway.
            return fault.map(|_| !is_common || visit.backends.is_empty() && !whole.has_served_address);
        }
        // One address can be a load balancer's, so a single client can be the majority.
        let mut is_outage = is_common || fault.is_some() && whole.is_failing_across_hosts(&call);
        let is_gateway_failing = fault.is_some() && whole.has_majority(|own| is_name(&own.host));
        let (key, is_configured) = (key_of(host.clone()), self.configured.contains_key(&host));
        if !is_configured && let Some(entry) = self.find_suffix_entry(&host) {
            let history = find_or_add(&mut self.own, key_of(entry.clone()))?;
            history.add(&call, count);
            // If routes name every real host, only made-up hosts reach this history.
            let has_users = is_gateway_failing
                || !visit.backends.is_empty()
                || history.worked.is_some()
                || history.count_clients(now, |own| own.fault.is_some()) >= MIN_CLIENTS_ACROSS_HOSTS;
            // A node's address hides users and scanners alike. But a suffix without a route and without a named host
            // serves no client at all, so its route is missing.
            let has_named_host = || self.configured.keys().any(|own| *own != entry && own.ends_with(&entry[1..]));
            is_outage |=
                fault.is_some() && history.has_outage(&call) && (has_users || is_from_node && !has_named_host());
        }
        let history = if is_configured || self.own.contains_key(&key) {
            find_or_add(&mut self.own, key)?
        } else if has_worked || self.wildcard.contains_key(&key) {
            find_or_add(&mut self.wildcard, key)?
        } else {
            return Some(!is_outage);
        };
        history.add(&call, count);
        let is_ours = is_configured || history.worked.is_some_and(|at| now.since(at) < HOST_LIFETIME);
        fault.map(|_| !(is_outage || is_ours && history.has_outage(&call)))
    }

    /// Returns the longest configured `*.suffix` that matches the host.
    fn find_suffix_entry(&self, host: &str) -> Option<Name> {
        let mut rest = host;
        loop {
            rest = rest.split_once('.')?.1;
            if let Some((entry, _)) = self.configured.get_key_value(format!("*.{rest}").as_str()) {
                return Some(entry.clone());
            }
        }
    }

    fn sweep(&mut self, now: Ktime) {
        if now.since(self.swept) >= SWEEP_INTERVAL {
            self.swept = now;
            self.own.retain(|_, history| now.since(history.used) < HOST_LIFETIME);
            // A made-up host rarely comes twice.
            let min_calls = if self.wildcard.len() < MAX_HISTORIES { 0 } else { MIN_FAILURES };
            self.wildcard.retain(|_, own| now.since(own.used) < HOST_LIFETIME && own.calls.len() >= min_calls);
        }
    }
}

impl CallHistory {
    fn add(&mut self, call: &CountedCall, count: usize) {
        let fault = call.fault;
        self.calls.truncate(RECENT_CALLS - count);
        (0..count).for_each(|_| self.calls.push_front(call.clone()));
        // The users behind a load balancer share its address, so an address can both work and fail.
        self.clients.retain(|own| (own.client, own.fault.is_some()) != (call.client, fault.is_some()));
        self.clients.truncate(RECENT_CLIENTS - 1);
        self.clients.push_front(call.clone());
        self.failing_since = self.has_majority(|_| true).then_some(self.failing_since.unwrap_or(call.at));
        let earlier = self.run.filter(|(own, _)| Some(*own) == fault).map_or(0, |(_, count)| count);
        self.run = fault.map(|fault| (fault, earlier.saturating_add(count)));
        self.used = call.at;
        if fault.is_none() {
            self.worked = Some(call.at);
            self.has_served_address |= !is_name(&call.host);
        }
    }

    /// Returns whether the selected failures are at least half of the calls.
    fn has_majority(&self, is_selected: impl Fn(&CountedCall) -> bool) -> bool {
        let failed = self.calls.iter().filter(|own| own.fault.is_some() && is_selected(own)).count();
        failed >= MIN_FAILURES && 2 * failed >= self.calls.len()
    }

    fn count_clients(&self, now: Ktime, is_selected: impl Fn(&CountedCall) -> bool) -> usize {
        self.clients.iter().filter(|own| now.since(own.at) < CLIENT_LIFETIME && is_selected(own)).count()
    }

    /// Returns whether the selected failures are the majority, and not only those of a few strangers.
    fn is_mostly_failing(&self, call: &CountedCall, is_selected: impl Fn(&CountedCall) -> bool) -> bool {
        let is_own_success = |own: &CountedCall| own.fault.is_none() && own.client == call.client && is_selected(own);
        let may_be_balancer = call.is_from_node || self.clients.iter().chain(&self.calls).any(is_own_success);
        let failing = self.count_clients(call.at, |own| own.fault.is_some() && is_selected(own));
        self.has_majority(is_selected)
            && (may_be_balancer || failing >= self.count_clients(call.at, |own| own.fault.is_none()))
    }

    fn is_failing_across_hosts(&self, call: &CountedCall) -> bool {
        let is_equal = |own: &CountedCall| own.fault == call.fault && is_name(&own.host);
        self.count_clients(call.at, is_equal) >= MIN_CLIENTS_ACROSS_HOSTS && self.is_mostly_failing(call, is_equal)
    }

    /// Judges a failed call by the history of its own host or `*.suffix`.
    fn has_outage(&self, call: &CountedCall) -> bool {
        self.is_mostly_failing(call, |_| true)
            || self.has_stopped(call.at)
            || self.failing_since.is_some_and(|since| call.at.since(since) >= MAX_BURST)
    }

    fn has_stopped(&self, now: Ktime) -> bool {
        self.run.is_some_and(|(_, count)| count >= MIN_FAILURES)
            && self.worked.is_none_or(|at| now.since(at) >= STANDSTILL)
    }
}

fn is_name(host: &str) -> bool {
    !host.is_empty() && !host.starts_with('[') && host.parse::<IpAddr>().is_err()
}

fn find_or_add(table: &mut HashMap<HistoryKey, CallHistory>, key: HistoryKey) -> Option<&mut CallHistory> {
    if table.len() < MAX_HISTORIES { Some(table.entry(key).or_default()) } else { table.get_mut(&key) }
}

/// Returns the fault of a call from outside, if a client can cause it at a gateway with a correct configuration.
fn find_client_fault(record: &FlowRecord) -> Option<ClientFault> {
    use {Cause as C, Reason as R};
    let FlowRecord { reporter, client, verdict, scope, gateway, .. } = record;
    let is_outside =
        *reporter == Reporter::Destination && matches!(client.identity, Attribution::External | Attribution::Node(_));
    // The old connection of a load balancer shows neither its hosts nor the requests that work.
    let is_comparable = *scope != VerdictScope::Failure || gateway.as_ref()?.host.is_some();
    if !is_outside || !is_comparable || verdict.class != Class::Rejected {
        return None;
    }
    let certain = verdict.reason.map(|reason| (reason, verdict.cause()));
    let fault = certain.or_else(|| verdict.candidates.first().map(|own| (own.reason, own.cause)))?;
    matches!(
        fault,
        (R::GatewayWrongProtocol | R::NotHttpOnHttpPort | R::TlsToHttpPort | R::RequestTooLarge | R::NoRoute, _)
            | (R::GatewayUnknownHost | R::GatewayHandshakeFailed, None | Some(C::HostNotServed | C::RouteMissing))
            | (
                _,
                Some(
                    C::ServerNameUnknown
                        | C::ServerNameMissing
                        | C::ClientCertificateMissing
                        | C::RequestUnfinished
                        | C::TokenMissing
                        | C::TokenMalformed
                        | C::TokenExpired
                )
            )
    )
    .then_some(fault)
}

fn list_hosts(fact: &Fact) -> Vec<Name> {
    let hosts: Vec<&Name> = match fact {
        Fact::IstioGateway(gateway) => gateway.servers.iter().flat_map(|server| &server.hosts).collect(),
        Fact::ListenerSet(set) => set.listeners.iter().flat_map(|listener| &listener.hostname).collect(),
        Fact::Gateway(gateway) => gateway.listeners.iter().flat_map(|listener| &listener.hostname).collect(),
        Fact::VirtualService(routes) if !routes.gateways.is_empty() => routes.hosts.iter().collect(),
        Fact::HTTPRoute(route) | Fact::GRPCRoute(route) | Fact::TLSRoute(route) => route.hostnames.iter().collect(),
        _ => Vec::new(),
    };
    // A server's host can begin with a namespace.
    hosts.into_iter().filter_map(|host| host.rsplit('/').next()).map(|host| host.to_ascii_lowercase().into()).collect()
}
