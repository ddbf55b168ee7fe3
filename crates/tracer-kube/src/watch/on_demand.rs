//! Reads pods, EndpointSlices and network policies on demand. The pods of this node are always watched. The others are
//! watched only in the namespaces that the node's connections need. We call such a namespace *followed*.
//!
//! A connection often shows only the address of a remote pod. A *look-up* finds the namespace of this pod. A look-up
//! *by node* lists the pods of the node whose pod CIDR contains the address. Some network plugins ignore the pod CIDRs,
//! so the node can be unknown. In that case, `address_search` plans a search of the whole cluster.
//!
//! `cargo xtask bench fleet` compares the requests that can lead to a pod. A list by node and address is the cheapest,
//! and a list of all pods of the node finds several addresses at once. We do not use the other requests:
//!
//! - A request by the pod's name needs an EndpointSlice, because only that gives the name for an address.
//! - A watch of all EndpointSlices would report every change of every pod.
//! - A list by the labels of a Service needs a Service, and a call to a pod's address names none.
//!
//! We then list and watch the pod's whole namespace, because a verdict can depend on its other pods. For example, it
//! can matter whether all endpoints of a headless Service have a sidecar. The lists are compressed protobuf, which is
//! the smallest form and costs the API server less than JSON. Services, Nodes and Istio's objects are watched in the
//! whole cluster, because any of them can matter, and they rarely change.
//!
//! Any pod on this node can cause many requests to the API server, for example with a port scan. To limit the load,
//! look-ups wait in one queue, and new namespaces in another. Each queue has a rate limit. Within a queue, the
//! requesting pods take turns, so that one pod cannot delay the others. Both queues pause after a look-up fails.

use super::address_search::{AddressAnswer, AddressSearch, Search, SearchResult, Urgency};
use super::collection::ApiCollection;
use super::connection::{ApiError, ApiErrorKind};
use super::network_policy_gate::namespaced_policy_kinds;
use super::pod_lookup::{FoundPods, PodLookup};
use super::request_limits::{FairQueue, Rate, TokenBucket};
use super::sync_counter::SyncCounter;
use super::timing::{Backoff, sleep_until};
use super::watcher::WatcherSettings;
use super::{WatchScope, WatchState, WatchUpdate, WatchedCollection};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::sync::mpsc::{Receiver, Sender};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::MissedTickBehavior;
use tracer_istio::mesh::index::FactRequest;
use tracer_istio::net::Ktime;
use tracer_objects::object::{ClusterEvent, ObjectKind};
use tracer_system::clock;
use tracing::{debug, warn};

/// A request for facts, or a sign that known facts are still used.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FactDemand {
    /// Facts that a connection needs. `pod` is the address of the pod on this node that the connection belongs to.
    Needed { request: FactRequest, pod: IpAddr },
    /// A namespace that is still in use, because one of its pods or Services is the client or the server of a
    /// connection.
    Used(String),
}

/// The time for which a namespace is followed after its last use.
const UNUSED_LIFETIME: Duration = Duration::from_mins(30);
const EXPIRY_INTERVAL: Duration = Duration::from_mins(1);
/// The maximum number of followed namespaces. `choose_eviction` decides what happens at this limit.
const MAX_NAMESPACES: usize = 256;
/// The time without use after which a namespace counts as idle. At `MAX_NAMESPACES`, idle namespaces are evicted first.
const IDLE_TIME: Duration = Duration::from_mins(5);
/// The number of namespaces that may be loading at once. A namespace is loading until its initial lists are complete.
/// Because of this limit, a slow API server gets fewer requests.
const MAX_LOADING: usize = 8;
/// The number of namespaces that may be loading at once for a single pod.
const MAX_LOADING_PER_POD: usize = 4;
/// The number of look-ups that may run at once.
const MAX_LOOKUPS: usize = 4;
/// The maximum number of addresses in `OnDemandWatch::unresolved`.
const MAX_UNRESOLVED: usize = 4096;
/// How long the next search waits for the namespaces that the previous one found. They often contain further waiting
/// addresses.
const MAX_SEARCH_HOLD: Duration = Duration::from_secs(1);

/// The rate limit of look-ups by node.
const NODE_LOOKUPS: Rate = Rate { burst: 50, interval: Duration::from_millis(100) };
/// The rate limit of new namespaces. Each namespace usually needs six requests: pods, EndpointSlices and
/// NetworkPolicies are each listed and then watched.
const NEW_NAMESPACES: Rate = Rate { burst: 100, interval: Duration::from_millis(250) };

/// Watches the pods and EndpointSlices of the namespaces that are in use.
pub(super) struct OnDemandWatch {
    settings: WatcherSettings,
    updates: Sender<WatchUpdate>,
    requests: PodLookup,
    waiting_addresses: FairQueue<WaitingAddress>,
    lookups: JoinSet<(NodeLookup, Result<FoundPods, ApiError>)>,
    /// The addresses whose node is unknown.
    search: AddressSearch,
    /// The running request of `search`.
    searches: JoinSet<Result<SearchResult, ApiError>>,
    /// The address that the last search answered, and the end of `MAX_SEARCH_HOLD`.
    search_hold: Option<(IpAddr, Ktime)>,
    /// The addresses of all running look-ups by node.
    running_addresses: BTreeSet<IpAddr>,
    /// The addresses whose look-up has finished, but whose pods are in namespaces that are still loading. When the
    /// namespaces of an address have loaded, the address is removed, and the engine gets the event `AddressResolved`
    /// for it.
    unresolved: BTreeMap<IpAddr, BTreeSet<String>>,
    waiting_namespaces: FairQueue<String>,
    followed: BTreeMap<String, FollowedNamespace>,
    /// Notified when the initial lists of a namespace are complete.
    namespace_known: Arc<Notify>,
    node_lookups: TokenBucket,
    new_namespaces: TokenBucket,
    /// The end of the pause after a failed look-up. The field stays `Some` after the pause, until a look-up succeeds.
    /// While it is `Some`, only one look-up may start at a time.
    paused_until: Option<Ktime>,
    backoff: Backoff,
    /// Whether a warning about reaching `MAX_NAMESPACES` was logged in the current `EXPIRY_INTERVAL`.
    has_warned: bool,
}

/// The watches of one namespace. Dropping this value ends them.
struct FollowedNamespace {
    tasks: Vec<AbortHandle>,
    synced: SyncCounter,
    usage: NamespaceUsage,
}

#[derive(Clone, Copy)]
struct NamespaceUsage {
    /// The pod on this node that first needed the namespace.
    pod: IpAddr,
    last_used: Ktime,
}

impl Drop for FollowedNamespace {
    fn drop(&mut self) {
        self.tasks.iter().for_each(AbortHandle::abort);
    }
}

/// An address that waits for a look-up by node.
#[derive(PartialEq, Eq)]
struct WaitingAddress {
    ip: IpAddr,
    /// The node whose pods may have the address.
    node: String,
}

/// A search for the pods of one node with the given addresses.
#[derive(Debug)]
struct NodeLookup {
    node: String,
    /// The keys are the addresses to find. Each value is the pod on this node that needs the address.
    addresses: BTreeMap<IpAddr, IpAddr>,
}

impl OnDemandWatch {
    pub(super) fn new(settings: WatcherSettings, updates: Sender<WatchUpdate>) -> Self {
        Self {
            requests: PodLookup {
                client: settings.client(ObjectKind::Pod),
                idle_timeout: settings.timing.idle_timeout,
            },
            backoff: Backoff::new(settings.timing.clone()),
            search: AddressSearch::new(settings.addresses.clone().unwrap_or_default()),
            settings: WatcherSettings { streaming: false, ..settings },
            updates,
            waiting_addresses: FairQueue::default(),
            lookups: JoinSet::new(),
            searches: JoinSet::new(),
            search_hold: None,
            running_addresses: BTreeSet::new(),
            unresolved: BTreeMap::new(),
            waiting_namespaces: FairQueue::default(),
            followed: BTreeMap::new(),
            namespace_known: Arc::default(),
            node_lookups: TokenBucket::new(NODE_LOOKUPS),
            new_namespaces: TokenBucket::new(NEW_NAMESPACES),
            paused_until: None,
            has_warned: false,
        }
    }

    /// Runs until the sender of the demands or the receiver of the updates is dropped.
    pub(super) async fn run(mut self, mut demands: Receiver<FactDemand>) {
        let mut expiry = tokio::time::interval(EXPIRY_INTERVAL);
        expiry.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let namespace_known = Arc::clone(&self.namespace_known);
        loop {
            let after_pause = |time: Ktime| time.max(self.paused_until.unwrap_or_default());
            let next_lookup = self.next_lookup_at().map(after_pause);
            let next_search = self.next_search_at().map(after_pause);
            let next_namespace = self.next_namespace_at().map(after_pause);
            tokio::select! {
                demand = demands.recv() => match demand {
                    Some(demand) => self.add_demand(demand).await,
                    None => return,
                },
                () = sleep_until(next_lookup) => self.start_lookup(),
                Some(Ok((lookup, found))) = self.lookups.join_next() => self.finish_lookup(lookup, found).await,
                () = sleep_until(next_search) => self.start_search(),
                Some(Ok(result)) = self.searches.join_next() => self.finish_search(result).await,
                () = sleep_until(next_namespace) => self.follow_next().await,
                () = namespace_known.notified() => self.report_resolved().await,
                _ = expiry.tick() => self.drop_unused().await,
                () = self.updates.closed() => return,
            }
        }
    }

    async fn add_demand(&mut self, demand: FactDemand) {
        let (request, pod) = match demand {
            FactDemand::Needed { request, pod } => (request, pod),
            FactDemand::Used(namespace) => {
                self.mark_used(&namespace);
                return;
            }
        };
        match request {
            FactRequest::Namespace(name) => self.need_namespace(&name, pod),
            FactRequest::Address { ip, .. } | FactRequest::Recheck(ip)
                if self.running_addresses.contains(&ip) || self.unresolved.contains_key(&ip) => {}
            FactRequest::Address { ip, node: Some(node) } => {
                self.waiting_addresses.push(pod, WaitingAddress { ip, node: node.to_string() });
            }
            FactRequest::Address { ip, node: None } => self.search_address(ip, pod, Urgency::Needed).await,
            FactRequest::Recheck(ip) => self.search_address(ip, pod, Urgency::Recheck).await,
        }
    }

    /// Answers an address from the last survey, or queues it for a search.
    async fn search_address(&mut self, ip: IpAddr, pod: IpAddr, urgency: Urgency) {
        let now = clock::ktime();
        // Earlier sightings must not remove the address: the engine asks although it may have seen them.
        self.search.drop_seen();
        if self.search.is_absent(ip, now) {
            return self.report(WatchUpdate::Event(ClusterEvent::AddressResolved(ip))).await;
        }
        let mut suggested = self.search.suggest_namespaces(ip);
        suggested.retain(|name| !self.followed.get(name).is_some_and(|followed| followed.synced.is_complete()));
        if suggested.is_empty() {
            return self.search.add(ip, pod, urgency, now);
        }
        // If these namespaces lack the pod, the engine asks again, and the address gets a search.
        for namespace in &suggested {
            self.need_namespace(namespace, pod);
        }
    }

    /// Records that a namespace is in use. Returns whether it is followed.
    fn mark_used(&mut self, namespace: &str) -> bool {
        self.followed.get_mut(namespace).map(|followed| followed.usage.last_used = clock::ktime()).is_some()
    }

    fn need_namespace(&mut self, namespace: &str, pod: IpAddr) {
        if !self.mark_used(namespace) {
            self.waiting_namespaces.push(pod, namespace.to_owned());
        }
    }

    /// For each namespace that is still loading, returns the pod that first needed it. A pod can appear several times.
    fn loading_pods(&self) -> Vec<IpAddr> {
        let loading = self.followed.values().filter(|followed| !followed.synced.is_complete());
        loading.map(|followed| followed.usage.pod).collect()
    }

    /// Returns the time at which the rate limit allows the next namespace. Returns `None` if no namespace is waiting,
    /// or if too many are loading.
    fn next_namespace_at(&self) -> Option<Ktime> {
        let loading = self.loading_pods();
        self.waiting_namespaces.has_any(|pod, _| can_load(&loading, pod)).then(|| self.new_namespaces.available_at())
    }

    /// Starts to watch the objects of the next waiting namespace.
    async fn follow_next(&mut self) {
        let loading = self.loading_pods();
        let Some((pod, namespace)) = self.waiting_namespaces.pop(|pod, _| can_load(&loading, pod)) else { return };
        // The namespace may already be followed, because another pod may have requested it too and had its turn first.
        if self.followed.contains_key(&namespace) || !self.make_room(pod).await {
            return self.report_resolved().await;
        }
        debug!("following namespace {namespace}");
        let now = clock::ktime();
        self.new_namespaces.take(now);
        let known = ClusterEvent::NamespaceKnown(namespace.clone());
        let kinds: Vec<_> =
            [ObjectKind::EndpointSlice, ObjectKind::Pod].into_iter().chain(namespaced_policy_kinds()).collect();
        let synced = SyncCounter::new(kinds.len(), known, Arc::clone(&self.namespace_known));
        let tasks = kinds.into_iter().map(|kind| {
            let collection = ApiCollection::in_namespace(kind, &namespace);
            let watcher = self.settings.create_watcher(collection, self.updates.clone(), synced.clone());
            tokio::spawn(watcher.run()).abort_handle()
        });
        let (tasks, usage) = (tasks.collect(), NamespaceUsage { pod, last_used: now });
        self.followed.insert(namespace, FollowedNamespace { tasks, synced, usage });
    }

    /// Evicts a namespace if `MAX_NAMESPACES` is reached. Returns whether `pod` may add a namespace.
    async fn make_room(&mut self, pod: IpAddr) -> bool {
        if self.followed.len() < MAX_NAMESPACES {
            return true;
        }
        let usages: Vec<_> = self.followed.iter().map(|(name, followed)| (&**name, followed.usage)).collect();
        if let Some(evicted) = choose_eviction(&usages, pod, clock::ktime()).map(str::to_owned) {
            self.forget(evicted).await;
            return true;
        }
        if !std::mem::replace(&mut self.has_warned, true) {
            warn!(
                "cannot watch another namespace for the pod with address {pod}: the pods of this node together have \
                 reached the limit of {MAX_NAMESPACES} namespaces, so some flows are `facts-missing`; use --pods=all \
                 to watch every pod"
            );
        }
        false
    }

    async fn forget(&mut self, namespace: String) {
        debug!("no longer following namespace {namespace}");
        self.followed.remove(&namespace);
        self.report(WatchUpdate::Event(ClusterEvent::NamespaceForgotten(namespace))).await;
    }

    async fn drop_unused(&mut self) {
        let now = clock::ktime();
        let is_unused = |followed: &FollowedNamespace| now.since(followed.usage.last_used) >= UNUSED_LIFETIME;
        let unused = self.followed.iter().filter(|(_, followed)| is_unused(followed));
        for namespace in unused.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.forget(namespace).await;
        }
        self.has_warned = false;
        self.search.expire(now);
        self.report_resolved().await;
    }

    /// Returns whether another look-up or search may start. After a failure, a single request tests whether the server
    /// works again.
    fn has_room_for_lookup(&self) -> bool {
        self.lookups.len() + self.searches.len() < if self.paused_until.is_some() { 1 } else { MAX_LOOKUPS }
    }

    /// Returns the time at which the rate limit allows the next look-up by node. Returns `None` if no address is
    /// waiting, or if too many look-ups are running.
    fn next_lookup_at(&self) -> Option<Ktime> {
        (self.has_room_for_lookup() && !self.waiting_addresses.is_empty()).then(|| self.node_lookups.available_at())
    }

    fn start_lookup(&mut self) {
        let Some(lookup) = take_lookup(&mut self.waiting_addresses) else { return };
        self.node_lookups.take(clock::ktime());
        let addresses: Vec<_> = lookup.addresses.keys().copied().collect();
        self.running_addresses.extend(&addresses);
        let requests = self.requests.clone();
        self.lookups.spawn(async move {
            let found = requests.find_on_node(&lookup.node, &addresses).await;
            (lookup, found)
        });
    }

    async fn finish_lookup(&mut self, NodeLookup { node, addresses }: NodeLookup, found: Result<FoundPods, ApiError>) {
        self.running_addresses.retain(|ip| !addresses.contains_key(ip));
        match found {
            Ok(found) => {
                let answer = |(ip, pod)| AddressAnswer { ip, pod, namespaces: found.namespaces_of(ip) };
                self.accept_answers(addresses.into_iter().map(answer).collect()).await;
            }
            Err(error) => {
                if self.pause_after(error).await {
                    for (ip, pod) in addresses {
                        self.waiting_addresses.push(pod, WaitingAddress { ip, node: node.clone() });
                    }
                }
            }
        }
    }

    fn next_search_at(&self) -> Option<Ktime> {
        let at = self.search.next_at(clock::ktime()).filter(|_| self.has_room_for_lookup())?;
        let hold = self.search_hold.filter(|(ip, _)| self.unresolved.contains_key(ip));
        Some(hold.map_or(at, |(_, until)| at.max(until)))
    }

    fn start_search(&mut self) {
        let Some(search) = self.search.start(clock::ktime()) else { return };
        let requests = self.requests.clone();
        self.searches.spawn(async move {
            match search {
                Search::Address { ip, .. } => requests.find_by_address(ip).await.map(SearchResult::Pods),
                Search::Count => requests.count_all().await.map(SearchResult::Count),
                Search::Survey => requests.find_all().await.map(SearchResult::Pods),
            }
        });
    }

    async fn finish_search(&mut self, result: Result<SearchResult, ApiError>) {
        let now = clock::ktime();
        match result {
            Ok(result) => {
                let answers = self.search.finish(result, now);
                self.search_hold = answers.last().map(|answer| (answer.ip, now + MAX_SEARCH_HOLD));
                self.accept_answers(answers).await;
            }
            Err(error) => {
                if self.pause_after(error).await {
                    self.search.retry(now);
                } else {
                    self.search.abandon(now);
                }
            }
        }
    }

    /// Queues the namespaces of the found pods, unless they are already followed. Then reports `AddressResolved` for
    /// each address whose namespaces have already loaded.
    async fn accept_answers(&mut self, answers: Vec<AddressAnswer>) {
        if self.paused_until.take_if(|until| *until <= clock::ktime()).is_some() {
            self.backoff.reset();
            self.report_lookup_state(WatchState::Watching).await;
        }
        for AddressAnswer { ip, pod, namespaces } in answers {
            for namespace in &namespaces {
                self.need_namespace(namespace, pod);
            }
            if self.unresolved.len() < MAX_UNRESOLVED {
                self.unresolved.insert(ip, namespaces);
            }
        }
        self.report_resolved().await;
    }

    /// Pauses all new requests after a failed look-up. Returns whether to repeat the look-up.
    async fn pause_after(&mut self, error: ApiError) -> bool {
        warn!("cannot find the pod of an address: {}", error.why);
        if error.kind == ApiErrorKind::Unsupported {
            // The problem is in this request, not in the server. Repeating the request would not help, and other
            // look-ups can continue.
            return false;
        }
        let now = clock::ktime();
        // Look-ups that ran at the same time fail together. Only the first of them makes the pause longer.
        let current_pause = self.paused_until.filter(|until| *until > now);
        let pause = current_pause.unwrap_or_else(|| now + self.backoff.next_delay());
        self.paused_until = Some(pause.max(now + error.retry_after()));
        self.report_lookup_state(WatchState::Failing { why: error.why }).await;
        true
    }

    /// Reports `AddressResolved` for each address in `unresolved` whose namespaces have finished loading. At that
    /// point, the watches of these namespaces have reported the pods with this address.
    async fn report_resolved(&mut self) {
        let Self { followed, waiting_namespaces, unresolved, .. } = self;
        // A requested namespace is dropped if the queue is full, or if `MAX_NAMESPACES` is reached. Remove the
        // addresses that wait for such a namespace. The engine gets no `AddressResolved` for them, so it requests them
        // again.
        let waiting: BTreeSet<&String> = waiting_namespaces.iter().collect();
        let is_expected = |name: &String| followed.contains_key(name) || waiting.contains(name);
        unresolved.retain(|_, namespaces| namespaces.iter().all(is_expected));
        let is_known = |name: &String| followed.get(name).is_some_and(|namespace| namespace.synced.is_complete());
        let resolved: Vec<_> = unresolved.extract_if(.., |_, namespaces| namespaces.iter().all(is_known)).collect();
        for (ip, _) in resolved {
            self.report(WatchUpdate::Event(ClusterEvent::AddressResolved(ip))).await;
        }
    }

    async fn report_lookup_state(&self, state: WatchState) {
        let lookups = WatchedCollection { kind: ObjectKind::Pod, scope: WatchScope::Lookups };
        self.report(WatchUpdate::State(lookups, state)).await;
    }

    async fn report(&self, update: WatchUpdate) {
        // An error means that the receiver was dropped, and then `run` ends.
        let _ = self.updates.send(update).await;
    }
}

/// Returns whether `pod` may start to load another namespace. `loading` is the result of `loading_pods`.
fn can_load(loading: &[IpAddr], pod: IpAddr) -> bool {
    loading.len() < MAX_LOADING && loading.iter().filter(|other| **other == pod).count() < MAX_LOADING_PER_POD
}

/// Chooses the namespace to evict, so that `pod` can have a new one. Returns `None` if all namespaces must stay.
///
/// An idle namespace is evicted first. If all are in use, the pod with the most namespaces loses one, but only if it
/// has at least two more than `pod`. A namespace counts for the pod that first needed it.
///
/// The purpose is to limit the harm from a pod that scans the cluster. Such a pod soon has the most namespaces, and it
/// cannot evict the active namespaces of pods that have fewer. It is not allowed to evict its own active namespaces
/// either. Otherwise the daemon would list the same namespaces again and again.
fn choose_eviction<'n>(usages: &[(&'n str, NamespaceUsage)], pod: IpAddr, now: Ktime) -> Option<&'n str> {
    let mut counts: BTreeMap<IpAddr, usize> = BTreeMap::new();
    for (_, usage) in usages {
        *counts.entry(usage.pod).or_default() += 1;
    }
    let new_count = counts.get(&pod).map_or(1, |count| count + 1);
    let largest = counts.into_iter().max_by_key(|(_, count)| *count).filter(|(_, count)| *count > new_count);
    let can_evict = |usage: &NamespaceUsage| {
        now.since(usage.last_used) >= IDLE_TIME || largest.is_some_and(|(largest, _)| usage.pod == largest)
    };
    usages.iter().filter(|(_, usage)| can_evict(usage)).min_by_key(|(_, usage)| usage.last_used).map(|(name, _)| *name)
}

/// Takes the next look-up from the queue. It includes all waiting addresses of its node.
fn take_lookup(waiting: &mut FairQueue<WaitingAddress>) -> Option<NodeLookup> {
    let (pod, WaitingAddress { ip, node }) = waiting.pop(|_, _| true)?;
    let others = waiting.remove_all(|other| other.ip == ip || other.node == node);
    let addresses = others.into_iter().map(|(pod, other)| (other.ip, pod)).chain([(ip, pod)]).collect();
    Some(NodeLookup { node, addresses })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(number: u8) -> IpAddr {
        [10, 0, 0, number].into()
    }

    #[test]
    fn finds_all_addresses_of_a_node_at_once() {
        let mut waiting = FairQueue::default();
        for (pod, address, node) in [(1, 10, "a"), (2, 11, "b"), (2, 12, "a"), (3, 11, "b")] {
            waiting.push(ip(pod), WaitingAddress { ip: ip(address), node: node.to_owned() });
        }
        let mut take = || {
            let NodeLookup { node, addresses } = take_lookup(&mut waiting)?;
            Some((node, addresses.into_keys().collect::<Vec<_>>()))
        };
        assert_eq!(take(), Some(("a".to_owned(), vec![ip(10), ip(12)])));
        assert_eq!(take(), Some(("b".to_owned(), vec![ip(11)])));
        assert_eq!(take(), None, "two pods that need the same address share a look-up");
    }

    #[test]
    fn a_scanning_pod_evicts_no_namespace_that_is_in_use() {
        let (good, scanner) = (ip(1), ip(2));
        let second = |seconds| Ktime::default() + Duration::from_secs(seconds);
        let used = |pod, seconds| NamespaceUsage { pod, last_used: second(seconds) };
        let usages =
            [("shop", used(good, 1)), ("a", used(scanner, 3)), ("b", used(scanner, 2)), ("c", used(scanner, 4))];
        assert_eq!(choose_eviction(&usages, scanner, second(10)), None);
        assert_eq!(choose_eviction(&usages, good, second(10)), Some("b"));
        assert_eq!(choose_eviction(&usages, scanner, second(1) + IDLE_TIME), Some("shop"), "an idle namespace");
    }
}
