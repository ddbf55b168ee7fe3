//! Reads pods and EndpointSlices on demand. The pods of this node are always watched. Other pods and the EndpointSlices
//! are watched only in the namespaces that the node's connections need. We call such a namespace *followed*.
//!
//! A connection often shows only the address of a remote pod. A *look-up* finds the namespace of this pod. A look-up
//! *by node* lists the pods of the node whose pod CIDR contains the address. Some network plugins ignore the pod CIDRs,
//! so the node can be unknown. In that case, a look-up *by address alone* searches the whole cluster. This is
//! expensive, because the API server has to read every pod.
//!
//! Any pod on this node can cause many requests to the API server, for example with a port scan. To limit the load,
//! look-ups wait in one queue, and new namespaces in another. Each queue has a rate limit. Within a queue, the
//! requesting pods take turns, so that one pod cannot delay the others. Both queues pause after a look-up fails.

use super::collection::{ApiCollection, ApiDiscovery};
use super::connection::{ApiConnection, ApiError, ApiErrorKind};
use super::request_limits::{FairQueue, Rate, TokenBucket};
use super::response::ApiResponse;
use super::timing::{ApiTiming, Backoff};
use super::watcher::{CollectionWatcher, SyncCounter};
use super::{ActivityByKind, WatchActivity, WatchScope, WatchState, WatchUpdate, WatchedCollection};
use hyper::Request;
use kube::Client;
use serde::Deserialize;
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
use tracer_objects::object::{ClusterEvent, ObjectKind, ProtobufMessage, ResponseContent};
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
/// The largest list of pods that a look-up reads.
const MAX_LIST_BYTES: usize = 16 << 20;

/// The rate limit of look-ups by node.
const NODE_LOOKUPS: Rate = Rate { burst: 50, interval: Duration::from_millis(100) };
/// The rate limit of look-ups by address alone.
const ADDRESS_LOOKUPS: Rate = Rate { burst: 20, interval: Duration::from_secs(5) };
/// The rate limit of new namespaces. Each namespace needs four requests: pods and EndpointSlices are each listed and
/// then watched.
const NEW_NAMESPACES: Rate = Rate { burst: 100, interval: Duration::from_millis(250) };

/// Watches the pods and EndpointSlices of the namespaces that are in use.
pub(super) struct OnDemandWatch {
    connection: Arc<ApiConnection>,
    activity: ActivityByKind,
    discovery: ApiDiscovery,
    timing: ApiTiming,
    updates: Sender<WatchUpdate>,
    client: Client,
    waiting_addresses: FairQueue<WaitingAddress>,
    lookups: JoinSet<(Lookup, Result<FoundPods, ApiError>)>,
    /// The addresses of all running look-ups.
    running_addresses: BTreeSet<IpAddr>,
    /// The addresses whose look-up has finished, but whose pods are in namespaces that are still loading. When the
    /// namespaces of an address have loaded, the address is removed, and the engine gets the event `AddressResolved`
    /// for it.
    unresolved: FoundPods,
    waiting_namespaces: FairQueue<String>,
    followed: BTreeMap<String, FollowedNamespace>,
    /// Notified when the initial lists of a namespace are complete.
    namespace_known: Arc<Notify>,
    node_lookups: TokenBucket,
    address_lookups: TokenBucket,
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
    tasks: [AbortHandle; 2],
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

/// An address that waits for a look-up.
#[derive(PartialEq, Eq)]
struct WaitingAddress {
    ip: IpAddr,
    /// The node whose pods may have the address.
    node: Option<String>,
}

/// A search for the pods with the given addresses.
#[derive(Debug)]
struct Lookup {
    /// The node of these pods. If the node is unknown, `addresses` has only one address.
    node: Option<String>,
    /// The keys are the addresses to find. Each value is the pod on this node that needs the address.
    addresses: BTreeMap<IpAddr, IpAddr>,
}

/// For each address, the namespaces of the pods with that address. Several pods can have the same address. For example,
/// all pods with `hostNetwork` share the address of their node. A finished pod also keeps its address in its status,
/// even after a new pod has received that address.
type FoundPods = BTreeMap<IpAddr, BTreeSet<String>>;

impl OnDemandWatch {
    pub(super) fn new(
        connection: &Arc<ApiConnection>,
        activity: &ActivityByKind,
        discovery: ApiDiscovery,
        timing: ApiTiming,
        updates: Sender<WatchUpdate>,
    ) -> Self {
        Self {
            client: connection.client(pod_activity(activity)),
            connection: Arc::clone(connection),
            activity: activity.clone(),
            discovery,
            backoff: Backoff::new(timing.clone()),
            timing,
            updates,
            waiting_addresses: FairQueue::default(),
            lookups: JoinSet::new(),
            running_addresses: BTreeSet::new(),
            unresolved: FoundPods::new(),
            waiting_namespaces: FairQueue::default(),
            followed: BTreeMap::new(),
            namespace_known: Arc::default(),
            node_lookups: TokenBucket::new(NODE_LOOKUPS),
            address_lookups: TokenBucket::new(ADDRESS_LOOKUPS),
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
            let next_namespace = self.next_namespace_at().map(after_pause);
            tokio::select! {
                demand = demands.recv() => match demand {
                    Some(demand) => self.add_demand(demand),
                    None => return,
                },
                () = sleep_until(next_lookup) => self.start_lookup(),
                Some(Ok((lookup, found))) = self.lookups.join_next() => self.finish_lookup(lookup, found).await,
                () = sleep_until(next_namespace) => self.follow_next().await,
                () = namespace_known.notified() => self.report_resolved().await,
                _ = expiry.tick() => self.drop_unused().await,
                () = self.updates.closed() => return,
            }
        }
    }

    fn add_demand(&mut self, demand: FactDemand) {
        match demand {
            FactDemand::Needed { request: FactRequest::Namespace(name), pod } => self.need_namespace(&name, pod),
            FactDemand::Needed { request: FactRequest::Address { ip, node }, pod } => {
                if !self.running_addresses.contains(&ip) && !self.unresolved.contains_key(&ip) {
                    self.waiting_addresses.push(pod, WaitingAddress { ip, node: node.map(|node| node.to_string()) });
                }
            }
            FactDemand::Needed { request: FactRequest::Recheck(ip), pod } => {
                self.waiting_addresses.push(pod, WaitingAddress { ip, node: None });
            }
            FactDemand::Used(namespace) => drop(self.mark_used(&namespace)),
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

    /// Starts to watch the pods and EndpointSlices of the next waiting namespace.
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
        let synced = SyncCounter::new(2, known, Arc::clone(&self.namespace_known));
        let tasks = [ObjectKind::EndpointSlice, ObjectKind::Pod].map(|kind| {
            let activity = self.activity.get(&kind).map(Arc::clone).unwrap_or_default();
            let watcher = CollectionWatcher::new(
                ApiCollection::in_namespace(kind, &namespace),
                self.connection.client(activity),
                self.discovery.clone(),
                self.timing.clone(),
                false,
                self.updates.clone(),
                synced.clone(),
            );
            tokio::spawn(watcher.run()).abort_handle()
        });
        let usage = NamespaceUsage { pod, last_used: now };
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
        self.report_resolved().await;
    }

    /// Returns the time at which the rate limits allow the next look-up. Returns `None` if no address is waiting, or if
    /// too many look-ups are running.
    fn next_lookup_at(&self) -> Option<Ktime> {
        // After a failure, a single look-up tests whether the server works again.
        let max_lookups = if self.paused_until.is_some() { 1 } else { MAX_LOOKUPS };
        if self.lookups.len() >= max_lookups {
            return None;
        }
        let is_waiting = |by_node| self.waiting_addresses.has_any(|_, address| address.node.is_some() == by_node);
        let by_node = is_waiting(true).then(|| self.node_lookups.available_at());
        let by_address = is_waiting(false).then(|| self.address_lookups.available_at());
        by_node.into_iter().chain(by_address).min()
    }

    fn start_lookup(&mut self) {
        let now = clock::ktime();
        for (by_node, bucket) in [(true, &mut self.node_lookups), (false, &mut self.address_lookups)] {
            if bucket.available_at() > now {
                continue;
            }
            let Some(lookup) = take_lookup(&mut self.waiting_addresses, by_node) else { continue };
            bucket.take(now);
            self.running_addresses.extend(lookup.addresses.keys());
            let (client, idle_timeout) = (self.client.clone(), self.timing.idle_timeout);
            self.lookups.spawn(async move {
                let found = find_pods(&client, &lookup, idle_timeout).await;
                (lookup, found)
            });
            return;
        }
    }

    /// Handles the result of a look-up: queues the namespaces of the found pods, unless they are already followed. Then
    /// reports `AddressResolved` for each address whose namespaces have already loaded.
    async fn finish_lookup(&mut self, lookup: Lookup, found: Result<FoundPods, ApiError>) {
        self.running_addresses.retain(|ip| !lookup.addresses.contains_key(ip));
        let mut found = match found {
            Ok(found) => found,
            Err(error) => return self.handle_failure(lookup, error).await,
        };
        if self.paused_until.take_if(|until| *until <= clock::ktime()).is_some() {
            self.backoff.reset();
            self.report_lookup_state(WatchState::Watching).await;
        }
        for (ip, pod) in lookup.addresses {
            let namespaces = found.remove(&ip).unwrap_or_default();
            for namespace in &namespaces {
                self.need_namespace(namespace, pod);
            }
            if self.unresolved.len() < MAX_UNRESOLVED {
                self.unresolved.insert(ip, namespaces);
            }
        }
        self.report_resolved().await;
    }

    /// Pauses all new requests, and puts the addresses of the failed look-up back into the queue.
    async fn handle_failure(&mut self, Lookup { node, addresses }: Lookup, error: ApiError) {
        warn!("cannot find the pods of {} addresses: {}", addresses.len(), error.why);
        if error.kind == ApiErrorKind::Unsupported {
            // The problem is in this request, not in the server. Repeating the request would not help, and other
            // look-ups can continue.
            return;
        }
        let now = clock::ktime();
        // Look-ups that ran at the same time fail together. Only the first of them makes the pause longer.
        let current_pause = self.paused_until.filter(|until| *until > now);
        let pause = current_pause.unwrap_or_else(|| now + self.backoff.next_delay());
        self.paused_until = Some(pause.max(now + error.retry_after()));
        for (ip, pod) in addresses {
            self.waiting_addresses.push(pod, WaitingAddress { ip, node: node.clone() });
        }
        self.report_lookup_state(WatchState::Failing { why: error.why }).await;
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

/// Takes the next look-up from the queue: one by node if `by_node` is true, otherwise one by address alone. A look-up
/// by node includes all waiting addresses of that node.
fn take_lookup(waiting: &mut FairQueue<WaitingAddress>, by_node: bool) -> Option<Lookup> {
    let (pod, WaitingAddress { ip, node }) = waiting.pop(|_, address| address.node.is_some() == by_node)?;
    let others = waiting.remove_all(|other| other.ip == ip || by_node && other.node == node);
    let addresses = others.into_iter().map(|(pod, other)| (other.ip, pod)).chain([(ip, pod)]).collect();
    Some(Lookup { node, addresses })
}

fn pod_activity(activity: &ActivityByKind) -> Arc<WatchActivity> {
    activity.get(&ObjectKind::Pod).map(Arc::clone).unwrap_or_default()
}

async fn sleep_until(time: Option<Ktime>) {
    match time.map(|time| time.since(clock::ktime())) {
        // Even a sleep of zero would wait for the next tick of tokio's timer.
        Some(Duration::ZERO) => {}
        Some(delay) => tokio::time::sleep(delay).await,
        None => std::future::pending().await,
    }
}

/// A list of pods, reduced to their addresses.
#[derive(Deserialize)]
struct PodAddresses {
    #[serde(default)]
    items: Vec<PodAddress>,
}

#[derive(Deserialize)]
struct PodAddress {
    metadata: PodMetadata,
    #[serde(default)]
    status: PodStatus,
}

#[derive(Deserialize)]
struct PodMetadata {
    #[serde(default)]
    namespace: String,
}

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "camelCase")]
struct PodStatus {
    #[serde(rename = "podIPs")]
    pod_ips: Vec<PodIp>,
}

#[derive(Deserialize)]
struct PodIp {
    ip: String,
}

/// Finds the pods of a look-up.
async fn find_pods(client: &Client, lookup: &Lookup, idle_timeout: Duration) -> Result<FoundPods, ApiError> {
    let mut addresses = lookup.addresses.keys();
    let (first, others) = (addresses.next(), addresses.next());
    let by_address = first.map(|ip| format!("status.podIP={ip}"));
    match (&lookup.node, by_address) {
        (None, Some(by_address)) => list_pods(client, &by_address, idle_timeout).await,
        (None, None) => Ok(FoundPods::new()),
        (Some(node), by_address) => {
            let by_node = format!("spec.nodeName={node}");
            // If only one address is needed, try that address first. Sending one pod costs the server less than sending
            // all pods of the node.
            if let Some(by_address) = by_address.filter(|_| others.is_none()) {
                let found = list_pods(client, &format!("{by_node},{by_address}"), idle_timeout).await?;
                if !found.is_empty() {
                    return Ok(found);
                }
            }
            // Either several addresses are needed, or the search above found nothing. That search can miss a dual-stack
            // pod, because `status.podIP` is only the first of the pod's two addresses. So list all pods of the node,
            // with all their addresses.
            list_pods(client, &by_node, idle_timeout).await
        }
    }
}

/// Lists the pods that match a field selector.
async fn list_pods(client: &Client, selector: &str, idle_timeout: Duration) -> Result<FoundPods, ApiError> {
    let selector_parameter = selector.replace('=', "%3D").replace(':', "%3A").replace(',', "%2C");
    // With `resourceVersion=0`, the server answers from its cache. The cache may lack a new pod, but the engine repeats
    // the look-up if it still needs the address.
    let path = format!("/api/v1/pods?resourceVersion=0&fieldSelector={selector_parameter}");
    let request = Request::get(path).body(Vec::new()).map_err(kube::Error::HttpError)?;
    let response = ApiResponse::open(client, request, true, idle_timeout).await?;
    let Some(content) = response.read_all(MAX_LIST_BYTES).await? else {
        let why = format!("the list of pods with {selector} is too large");
        return Err(ApiError::new(ApiErrorKind::Unsupported, why));
    };
    let PodAddresses { items } = match ProtobufMessage::in_response(&content, ResponseContent::Pods) {
        Some(message) => message.and_then(PodAddresses::deserialize).map_err(ApiError::invalid_protobuf)?,
        None => serde_json::from_slice(&content).map_err(kube::Error::SerdeError)?,
    };
    let mut found = FoundPods::new();
    for PodAddress { metadata, status } in items {
        for ip in status.pod_ips.iter().filter_map(|PodIp { ip }| ip.parse::<IpAddr>().ok()) {
            found.entry(ip.to_canonical()).or_default().insert(metadata.namespace.clone());
        }
    }
    Ok(found)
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
        let addresses = [(1, 10, Some("a")), (2, 11, Some("b")), (2, 12, Some("a")), (1, 14, None), (3, 14, None)];
        for (pod, address, node) in addresses {
            waiting.push(ip(pod), WaitingAddress { ip: ip(address), node: node.map(str::to_owned) });
        }
        let mut take = |by_node| {
            let Lookup { node, addresses } = take_lookup(&mut waiting, by_node)?;
            Some((node, addresses.into_keys().collect::<Vec<_>>()))
        };
        assert_eq!(take(true), Some((Some("a".to_owned()), vec![ip(10), ip(12)])));
        assert_eq!(take(true), Some((Some("b".to_owned()), vec![ip(11)])));
        assert_eq!(take(true), None);
        assert_eq!(take(false), Some((None, vec![ip(14)])));
        assert_eq!(take(false), None, "two pods that need the same address share a look-up");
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
