//! Plans the look-ups of addresses whose node is unknown, because the network plugin ignores the pod CIDRs. This module
//! sends no request and reads no clock.
//!
//! For each such look-up, the API server reads every pod of the cluster. So only one runs at a time, and addresses
//! leave the queue as soon as a watch reports their pod. A *survey* lists all pods, and answers all waiting addresses
//! at once. It is used if it costs less than the look-ups that it replaces. It is also the only way to find a dual-stack
//! pod by its second address.
//!
//! This is the usual case on EKS, on OpenShift and with Calico. An address without a pod, such as that of a database,
//! is rechecked in the background while connections use it: after 12 seconds, after a minute, and then every five
//! minutes.
//!
//! The tests of this module count the requests of a metrics scraper in clusters of 120 to 100,000 pods, in simulated
//! time. `cargo test -p tracer-tests --test kube scraper -- --nocapture` does so with a real API server.

use super::pod_lookup::{FoundPods, pod_addresses};
use super::request_limits::{FairQueue, Rate, TokenBucket};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tracer_istio::net::Ktime;
use tracer_objects::object::Pod;
use tracing::warn;

/// The rate limit of look-ups by address alone. The burst covers the first round of a metrics scraper.
const LOOKUPS: Rate = Rate { burst: 80, interval: Duration::from_secs(5) };
/// The rate limit of surveys, in look-ups of the same cost (`survey_price`).
const SURVEYS: Rate = Rate { burst: 40, interval: Duration::from_secs(5) };
/// The largest cluster that is surveyed. Its pods take about 2.7 MB in a compressed list.
const MAX_SURVEYED_PODS: usize = 20_000;
/// The lowest price of a survey. A node that needs fewer look-ups does not even count the pods.
const MIN_SURVEY_PRICE: u32 = 8;
/// How long a look-up counts as a sign that more will follow.
const RECENT: Duration = Duration::from_mins(1);
/// How long the number of pods is valid.
const COUNT_LIFETIME: Duration = Duration::from_mins(30);
/// How long a survey suggests the namespace of an address. A wrong suggestion only delays the look-up.
const SURVEY_LIFETIME: Duration = Duration::from_mins(10);
/// How long a survey proves that no pod has an address. The engine repeats its requests in this time, so the survey also
/// answers those that did not fit into the queue.
const ABSENCE_LIFETIME: Duration = Duration::from_secs(4);
/// The limits of the sets in `PodSightings`.
const MAX_SIGHTINGS: usize = 16_384;
const MAX_NETWORKS: usize = 64;

/// A request for which the API server reads every pod.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Search {
    /// Finds the pods with the address `ip`, for the pod `pod` on this node.
    Address {
        ip: IpAddr,
        pod: IpAddr,
        urgency: Urgency,
    },
    Count,
    Survey,
}

#[derive(Debug)]
pub(super) enum SearchResult {
    Pods(FoundPods),
    Count(usize),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Urgency {
    /// A flow waits for the answer.
    Needed,
    /// The address had no pod before. It gets only the upper half of a rate limit, so that it never delays a first look-up.
    Recheck,
}

/// The namespaces of the pods with the address `ip`, which the pod `pod` on this node has asked for.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct AddressAnswer {
    pub(super) ip: IpAddr,
    pub(super) pod: IpAddr,
    pub(super) namespaces: BTreeSet<String>,
}

/// The addresses that the watches of pods have reported. The watches and the search share this value.
#[derive(Clone, Default)]
pub(super) struct PodSightings(Arc<Mutex<Sightings>>);

#[derive(Default)]
struct Sightings {
    /// The addresses of live pods since the last call of `AddressSearch::drop_seen`.
    addresses: BTreeSet<IpAddr>,
    /// The `network_of` the second addresses of dual-stack pods.
    second_networks: BTreeSet<IpAddr>,
}

/// The addresses that wait for a search, and the limits of the searches.
pub(super) struct AddressSearch {
    /// Addresses that a pod can have only as its first address.
    first: WaitingAddresses,
    /// Addresses that a pod can have only as its second address.
    second: WaitingAddresses,
    sightings: PodSightings,
    lookups: TokenBucket,
    surveys: TokenBucket,
    running: Option<Search>,
    /// The start of the latest look-ups since the last survey, without rechecks.
    recent: Vec<Ktime>,
    pod_count: Option<(Ktime, usize)>,
    survey: Option<(Ktime, FoundPods)>,
    has_warned: bool,
}

#[derive(Default)]
struct WaitingAddresses {
    needed: FairQueue<IpAddr>,
    rechecks: FairQueue<IpAddr>,
}

#[derive(Clone, Copy)]
enum Step {
    Lookup(Urgency),
    Count,
    Survey { price: u32 },
}

impl PodSightings {
    pub(super) fn add(&self, pod: &Pod) {
        // A finished pod keeps an address that another pod may have now.
        if pod.spec.host_network || matches!(&*pod.status.phase, "Succeeded" | "Failed") {
            return;
        }
        self.with(|sightings| {
            for (position, ip) in pod_addresses(pod).enumerate() {
                if sightings.addresses.len() < MAX_SIGHTINGS {
                    sightings.addresses.insert(ip);
                }
                if position > 0 {
                    sightings.add_second(ip);
                }
            }
        });
    }

    fn with<T>(&self, access: impl FnOnce(&mut Sightings) -> T) -> T {
        access(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Sightings {
    fn add_second(&mut self, ip: IpAddr) {
        if self.second_networks.len() < MAX_NETWORKS {
            self.second_networks.insert(network_of(ip));
        }
    }
}

/// Returns a value that is equal for all addresses that could come from the same pools of a cluster.
///
/// The engine asks for every global IPv6 address. Only those from the same provider (/32) as a pod's address are worth a
/// survey.
fn network_of(ip: IpAddr) -> IpAddr {
    match ip {
        IpAddr::V4(_) => [0; 4].into(),
        IpAddr::V6(ip) if ip.is_unique_local() => [0; 16].into(),
        IpAddr::V6(ip) => (ip.to_bits() >> 96 << 96).to_be_bytes().into(),
    }
}

/// Returns how many look-ups cost the API server as much processor time as one survey. The times are from
/// `cargo xtask bench fleet`, in microseconds: 2,500 for a request, 2 to examine a pod, and 78 to send it.
fn survey_price(pods: usize) -> Option<u32> {
    let price = (pods <= MAX_SURVEYED_PODS).then(|| (2500 + 78 * pods).div_ceil(2500 + 2 * pods))?;
    Some(u32::try_from(price).ok()?.max(MIN_SURVEY_PRICE))
}

impl AddressSearch {
    pub(super) fn new(sightings: PodSightings) -> Self {
        Self {
            first: WaitingAddresses::default(),
            second: WaitingAddresses::default(),
            sightings,
            lookups: TokenBucket::new(LOOKUPS),
            surveys: TokenBucket::new(SURVEYS),
            running: None,
            recent: Vec::new(),
            pod_count: None,
            survey: None,
            has_warned: false,
        }
    }

    /// Returns the namespaces in which the last survey found this address. The pods may be gone by now.
    pub(super) fn suggest_namespaces(&self, ip: IpAddr) -> BTreeSet<String> {
        self.survey.as_ref().map_or_default(|(_, pods)| pods.namespaces_of(ip))
    }

    /// Returns whether a survey has just shown that no pod has this address.
    pub(super) fn is_absent(&self, ip: IpAddr, now: Ktime) -> bool {
        let survey = self.survey.as_ref().filter(|(at, _)| now.since(*at) < ABSENCE_LIFETIME);
        survey.is_some_and(|(_, pods)| pods.namespaces_of(ip).is_empty())
    }

    /// Queues the address `ip` for the pod `pod` on this node.
    pub(super) fn add(&mut self, ip: IpAddr, pod: IpAddr, urgency: Urgency, now: Ktime) {
        if matches!(self.running, Some(Search::Address { ip: running, .. }) if running == ip) {
            return;
        }
        if !self.sightings.with(|sightings| sightings.second_networks.contains(&network_of(ip))) {
            return self.first.queue(urgency).push(pod, ip);
        }
        if self.pod_count(now).is_none_or(|pods| survey_price(pods).is_some()) {
            self.second.queue(urgency).push(pod, ip);
        } else if !std::mem::replace(&mut self.has_warned, true) {
            warn!(
                "cannot look up {ip}: the nodes have no usable pod CIDRs, and the cluster is too large to search for \
                 the second address of a dual-stack pod, so some flows are `facts-missing`; use --pods=all to watch \
                 every pod"
            );
        }
    }

    /// Removes the waiting addresses whose pods the watches have reported since the last call.
    pub(super) fn drop_seen(&mut self) {
        let seen = self.sightings.with(|sightings| std::mem::take(&mut sightings.addresses));
        if !seen.is_empty() {
            self.first.remove_all(|ip| seen.contains(ip));
            self.second.remove_all(|ip| seen.contains(ip));
        }
    }

    /// Frees an old survey.
    pub(super) fn expire(&mut self, now: Ktime) {
        self.survey.take_if(|(at, _)| now.since(*at) >= SURVEY_LIFETIME);
    }

    /// Returns the time at which `start` has a search. Returns `None` if no address waits, or if a search is running.
    pub(super) fn next_at(&self, now: Ktime) -> Option<Ktime> {
        self.plan(now).map(|(at, _)| at)
    }

    /// Returns the search to send now. Its outcome must be passed to `finish`, `retry` or `abandon`.
    pub(super) fn start(&mut self, now: Ktime) -> Option<Search> {
        self.drop_seen();
        let (_, step) = self.plan(now).filter(|(at, _)| *at <= now)?;
        self.running = Some(match step {
            Step::Lookup(urgency) => {
                let (pod, ip) = self.first.queue(urgency).pop(|_, _| true)?;
                self.first.remove_all(|other| *other == ip);
                self.lookups.take(now);
                self.recent.retain(|started| now.since(*started) < RECENT);
                self.recent.extend((urgency == Urgency::Needed).then_some(now));
                Search::Address { ip, pod, urgency }
            }
            Step::Count => {
                self.surveys.take(now);
                Search::Count
            }
            Step::Survey { price } => {
                self.surveys.take_many(price, now);
                self.recent.clear();
                Search::Survey
            }
        });
        self.running
    }

    /// Returns the earliest possible step, with its time. If both are possible, a survey comes before a look-up.
    fn plan(&self, now: Ktime) -> Option<(Ktime, Step)> {
        if self.running.is_some() {
            return None;
        }
        let lookup = if self.first.needed.is_empty() {
            let at = self.lookups.available_for(LOOKUPS.burst / 2);
            (!self.first.rechecks.is_empty()).then_some((at, Step::Lookup(Urgency::Recheck)))
        } else {
            Some((self.lookups.available_at(), Step::Lookup(Urgency::Needed)))
        };
        let steps = self.plan_survey(now).into_iter().chain(lookup);
        steps.map(|(at, step)| (at.max(now), step)).min_by_key(|(at, _)| *at)
    }

    fn plan_survey(&self, now: Ktime) -> Option<(Ktime, Step)> {
        let (price, step, tokens) = match self.pod_count(now) {
            Some(pods) => survey_price(pods).map(|price| (price, Step::Survey { price }, price))?,
            None => (MIN_SURVEY_PRICE, Step::Count, 1),
        };
        // A scraper can spread its calls so evenly that the queue stays short. So recent look-ups count too.
        // Many pods may wait for the same address, which needs only one look-up.
        let mut seen = BTreeSet::new();
        let waiting = self.first.needed.iter().filter(|ip| seen.insert(*ip)).take(price as usize).count();
        let recent = self.recent.iter().filter(|started| now.since(**started) < RECENT).count();
        if !self.second.needed.is_empty() || waiting > 0 && waiting + recent >= price as usize {
            return Some((self.surveys.available_for(tokens), step));
        }
        (!self.second.rechecks.is_empty()).then(|| (self.surveys.available_for(SURVEYS.burst), step))
    }

    fn pod_count(&self, now: Ktime) -> Option<usize> {
        self.pod_count.filter(|(at, _)| now.since(*at) < COUNT_LIFETIME).map(|(_, pods)| pods)
    }

    /// Takes the result of the running search, and returns the addresses that it answers.
    pub(super) fn finish(&mut self, result: SearchResult, now: Ktime) -> Vec<AddressAnswer> {
        match (self.running.take(), result) {
            (_, SearchResult::Count(pods)) => {
                self.set_pod_count(pods, now);
                Vec::new()
            }
            (Some(Search::Address { ip, pod, .. }), SearchResult::Pods(pods)) => {
                vec![AddressAnswer { ip, pod, namespaces: pods.namespaces_of(ip) }]
            }
            (_, SearchResult::Pods(pods)) => {
                self.sightings.with(|sightings| {
                    let is_second_ipv6 = sightings.second_networks.first().map(IpAddr::is_ipv6);
                    pods.addresses().filter(|ip| Some(ip.is_ipv6()) == is_second_ipv6).for_each(|ip| {
                        sightings.add_second(ip);
                    });
                });
                let waiting = [self.first.remove_all(|_| true), self.second.remove_all(|_| true)].concat();
                let answer = |(pod, ip)| AddressAnswer { ip, pod, namespaces: pods.namespaces_of(ip) };
                let answers = waiting.into_iter().map(answer).collect();
                self.survey = Some((now, pods));
                answers
            }
        }
    }

    /// Ends the running search after an error that may pass. Its addresses keep waiting.
    pub(super) fn retry(&mut self, now: Ktime) {
        if let Some(Search::Address { ip, pod, urgency }) = self.running.take() {
            self.add(ip, pod, urgency, now);
        }
    }

    /// Ends the running search, because repeating it would not help.
    pub(super) fn abandon(&mut self, now: Ktime) {
        if let Some(Search::Count | Search::Survey) = self.running.take() {
            self.set_pod_count(usize::MAX, now);
        }
    }

    fn set_pod_count(&mut self, pods: usize, now: Ktime) {
        self.pod_count = Some((now, pods));
        if survey_price(pods).is_none() {
            // These addresses get no answer: "no pod" could be wrong.
            self.second = WaitingAddresses::default();
        }
    }
}

impl WaitingAddresses {
    fn queue(&mut self, urgency: Urgency) -> &mut FairQueue<IpAddr> {
        match urgency {
            Urgency::Needed => &mut self.needed,
            Urgency::Recheck => &mut self.rechecks,
        }
    }

    /// Removes the addresses that `is_wanted` accepts, and returns each with the pod that asked for it.
    fn remove_all(&mut self, is_wanted: impl Fn(&IpAddr) -> bool) -> Vec<(IpAddr, IpAddr)> {
        [self.needed.remove_all(&is_wanted), self.rechecks.remove_all(&is_wanted)].concat()
    }
}

#[cfg(test)]
mod tests;
