//! The connection between the daemon and its probes. It forwards the probes' events to the engine, and it sets the
//! addresses that the probes trace.

use super::engine::EngineMessage;
use super::status::DaemonStatus;
use crate::config::ScopeConfig;
use crate::lifecycle::StopSignal;
use ipnet::IpNet;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::sync::mpsc::Sender;
use tokio::time::{Interval, MissedTickBehavior};
use tracer_engine::socket::{ConntrackFull, KernelEvent};
use tracer_istio::mesh::facts::{Delta, Fact, Kind, Node, ObjectKey, Pod};
use tracer_istio::net::{Ktime, Name};
use tracer_probes::{ConntrackWatch, ProbeError, Probes, TraceScope};
use tracer_system::clock;
use tracing::{info, warn};

/// Sends the events of the probes to the engine, and watches for losses.
#[derive(Debug)]
pub(super) struct ProbeForwarder {
    probes: Probes,
    conntrack: ConntrackWatch,
    engine: Sender<EngineMessage>,
    status: Arc<DaemonStatus>,
    /// The signal with which the engine asks for all events that are still in the ring buffer.
    catch_up: Arc<Notify>,
    /// The total number of lost events, as last reported to the engine.
    lost: u64,
    /// Whether events arrived since the event counts were last read.
    is_busy: bool,
}

/// The interval at which the probes' counts of emitted and lost events are read. The engine must know of lost events
/// before it makes a verdict, so the interval is much shorter than the verdict deadline (2 s by default).
const COUNTS_INTERVAL: Duration = Duration::from_millis(200);

/// The interval at which the event counts are read while there are no events. In an idle daemon, reading the counts is
/// the most expensive work.
const IDLE_COUNTS_INTERVAL: Duration = Duration::from_secs(1);

/// The interval at which the probes' counts of dropped packets are read. The probes keep counting in the kernel between
/// two reads, so no dropped packet is missed.
const DROPS_INTERVAL: Duration = Duration::from_secs(1);

/// The interval between two sweeps. A sweep checks whether the sockets that the probes track still exist. It takes less
/// than half a microsecond for each socket. If two sweeps in a row do not find a socket, its flow ends, even without a
/// close event.
const SWEEP_INTERVAL: Duration = Duration::from_mins(5);

/// The time from a loss of events to the next sweep. It is short, because a flow whose close event was lost stays open
/// until a sweep ends it. The probes mark a socket if its close event did not fit into the ring buffer. The flow of a
/// marked socket ends at the next sweep, without waiting for a second one.
const SWEEP_AFTER_LOSS: Duration = Duration::from_secs(1);

impl ProbeForwarder {
    pub(super) fn new(
        probes: Probes,
        conntrack: ConntrackWatch,
        engine: Sender<EngineMessage>,
        status: Arc<DaemonStatus>,
        catch_up: Arc<Notify>,
    ) -> Self {
        Self { probes, conntrack, engine, status, catch_up, lost: 0, is_busy: true }
    }

    /// Runs until `stop` is set. Then it detaches the probes, and sends the events that are left in the ring buffer.
    pub(super) async fn run(mut self, stop: StopSignal) -> Result<(), ProbeError> {
        let mut counts = new_interval(IDLE_COUNTS_INTERVAL);
        let mut drops = new_interval(DROPS_INTERVAL);
        let mut sweep = new_interval(SWEEP_INTERVAL);
        let mut is_sweep_soon = false;
        loop {
            let mut events = Vec::new();
            tokio::select! {
                () = stop.wait() => break,
                _ = counts.tick() => {
                    if self.read_counts().await? && !is_sweep_soon {
                        is_sweep_soon = true;
                        sweep.reset_after(SWEEP_AFTER_LOSS);
                    }
                }
                _ = drops.tick() => self.forward_drop_counts().await?,
                _ = sweep.tick() => {
                    is_sweep_soon = false;
                    self.find_gone_sockets().await;
                }
                () = self.catch_up.notified() => self.forward_until_now().await,
                read = self.probes.read(&mut events) => {
                    read?;
                    if !self.is_busy {
                        self.is_busy = true;
                        counts.reset_after(COUNTS_INTERVAL);
                    }
                    self.forward(events).await;
                }
            }
        }
        self.probes.detach();
        loop {
            let mut events = Vec::new();
            self.probes.drain(&mut events);
            if events.is_empty() {
                break;
            }
            self.forward(events).await;
        }
        self.forward_drop_counts().await?;
        self.read_counts().await.map(drop)
    }

    async fn forward_drop_counts(&mut self) -> Result<(), ProbeError> {
        let counts = self.probes.take_drop_counts(clock::ktime())?;
        self.forward_after_pending(counts.into_iter().map(KernelEvent::DropCount)).await;
        if let Some(size) = self.conntrack.check() {
            self.forward_after_pending([KernelEvent::ConntrackFull(ConntrackFull { at: clock::ktime(), size })]).await;
        }
        Ok(())
    }

    /// Looks for sockets that closed without a close event. The tracked sockets are split into slices. This method
    /// checks one slice at a time, and reads the ring buffer after each slice. An error ends the sweep early, and
    /// leaves the remaining sockets to the next sweep.
    async fn find_gone_sockets(&mut self) {
        let mut gone = 0;
        for slice in 0.. {
            match self.probes.find_gone_sockets(slice) {
                Ok(Some(found)) => gone += found,
                Ok(None) => break,
                Err(error) => {
                    warn!("{error}");
                    break;
                }
            }
            self.forward_after_pending([]).await;
        }
        if gone > 0 {
            info!("{gone} sockets closed without a close event; using their last known state");
        }
    }

    /// Sends the events that are still in the ring buffer. Then sends `EngineMessage::CaughtUp`, which means that the
    /// engine has all events up to now.
    async fn forward_until_now(&mut self) {
        let now = clock::ktime();
        self.forward_after_pending([]).await;
        if self.engine.send(EngineMessage::CaughtUp(now)).await.is_err() {
            warn!("the engine has stopped");
        }
    }

    /// First sends the events that are still in the ring buffer, and then the argument `events`. The events in the ring
    /// buffer are older, and the engine relies on getting older events first.
    async fn forward_after_pending(&mut self, events: impl IntoIterator<Item = KernelEvent>) {
        let mut all = Vec::new();
        self.probes.drain(&mut all);
        all.extend(events);
        self.forward(all).await;
    }

    async fn forward(&mut self, mut events: Vec<KernelEvent>) {
        // The engine gets the full table before the drop, so that its first verdict has the cause.
        if let Some((position, at, size)) = self.conntrack.check_after_drop(&events) {
            events.insert(position, KernelEvent::ConntrackFull(ConntrackFull { at, size }));
        }
        // The engine normally runs until this task has ended, so an error means that the engine's thread panicked.
        if !events.is_empty() && self.engine.send(EngineMessage::Events(events)).await.is_err() {
            warn!("the engine has stopped");
        }
    }

    /// Returns whether events were lost since the last call.
    async fn read_counts(&mut self) -> Result<bool, ProbeError> {
        self.is_busy = false;
        let counts = self.probes.read_counts()?;
        self.status.set_events(&counts);
        self.status.update_hooks(self.probes.hooks());
        let lost = counts.lost();
        let has_lost = lost > self.lost;
        if has_lost {
            let count = lost - self.lost;
            self.lost = lost;
            warn!("lost {count} kernel events; some flows may be missing or undetermined");
            if self.engine.send(EngineMessage::Lost(count)).await.is_err() {
                warn!("the engine has stopped");
            }
        }
        Ok(has_lost)
    }
}

fn new_interval(period: Duration) -> Interval {
    let mut interval = tokio::time::interval(period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}

/// Keeps the traced addresses in the probes up to date. By default, the probes trace the addresses of this node's pods.
#[derive(Debug)]
pub(super) struct ScopeUpdater {
    /// The addresses that the probes trace. `None` before `attach`.
    probes: Option<TraceScope>,
    /// The name of this node, whose pods are traced. `None` if the user has fixed the traced addresses with
    /// `--pod-cidr` or `--scope all`.
    node: Option<Name>,
    /// The podCIDRs of this node.
    ranges: Vec<IpNet>,
    pods: UncoveredPods,
}

/// Pods of this node whose addresses are outside the node's podCIDRs.
#[derive(Debug, Default)]
struct UncoveredPods {
    known: Vec<(ObjectKey, Vec<IpNet>)>,
    /// Addresses of deleted pods, with the time of the deletion. The probes trace these addresses for a while longer,
    /// so that a failed call to a deleted pod still gets a record.
    gone: VecDeque<(Ktime, Vec<IpNet>)>,
}

/// How long the addresses of deleted pods are traced. For the same time, the engine keeps a tombstone that attributes
/// such an address to the deleted pod.
const TRACE_DELETED: Duration = Duration::from_mins(5);

impl ScopeUpdater {
    pub(super) fn new(config: &ScopeConfig, node: Name) -> Self {
        let is_fixed = !matches!(config, ScopeConfig::Pods(ranges) if ranges.is_empty());
        Self { probes: None, node: (!is_fixed).then_some(node), ranges: Vec::new(), pods: UncoveredPods::default() }
    }

    /// Returns the addresses to trace at the start. An empty list means all addresses.
    pub(super) fn initial(config: &ScopeConfig, node: &Name, facts: &[&Delta]) -> Vec<IpNet> {
        match config {
            ScopeConfig::All => Vec::new(),
            ScopeConfig::Pods(ranges) if !ranges.is_empty() => ranges.clone(),
            ScopeConfig::Pods(_) => {
                let mut scope = Self::new(config, node.clone());
                for delta in facts {
                    scope.apply(Ktime(0), delta);
                }
                let pods = scope.pods.known.iter().flat_map(|(_, ips)| ips);
                scope.ranges.iter().chain(pods).copied().collect()
            }
        }
    }

    /// Connects this updater to the probes. From now on, it updates the probes when the addresses change.
    pub(super) fn attach(&mut self, probes: Option<TraceScope>) {
        self.probes = probes;
    }

    pub(super) fn apply(&mut self, at: Ktime, delta: &Delta) {
        let Some(own_node) = &self.node else { return };
        match delta {
            Delta::Upsert(fact) | Delta::UpsertPartly(fact, _) => match &**fact {
                Fact::Node(Node { name, pod_cidrs, .. }) if name == own_node => self.set_ranges(pod_cidrs),
                Fact::Pod(Pod { key, node, ips, host_network: false, gone: false, .. }) if node == own_node => {
                    let ips = ips.iter().copied().map(IpNet::from).filter(|ip| !is_covered(&self.ranges, ip)).collect();
                    self.set_pod(at, key, ips);
                }
                // This pod has no address to trace, but an earlier pod with the same name may have had one. For
                // example, a pod of a StatefulSet keeps its name when it moves to another node.
                Fact::Pod(Pod { key, .. }) => self.set_pod(at, key, Vec::new()),
                _ => {}
            },
            Delta::Remove(Kind::Pod, key) => self.set_pod(at, key, Vec::new()),
            Delta::Remove(..) | Delta::Synced(_) | Delta::Withheld(_) | Delta::OnDemand(_) => {}
        }
    }

    /// Stops tracing the addresses of pods that were deleted at least `TRACE_DELETED` ago.
    pub(super) fn expire(&mut self, now: Ktime) {
        while self.pods.gone.front().is_some_and(|(at, _)| now.since(*at) >= TRACE_DELETED) {
            let Some((_, ips)) = self.pods.gone.pop_front() else { return };
            let UncoveredPods { known, gone } = &self.pods;
            let is_reused = |ip: &IpNet| {
                known.iter().any(|(_, ips)| ips.contains(ip)) || gone.iter().any(|(_, ips)| ips.contains(ip))
            };
            let unused: Vec<IpNet> = ips.into_iter().filter(|ip| !is_reused(ip)).collect();
            self.update_probes(&[], &unused);
        }
    }

    fn set_ranges(&mut self, ranges: &[IpNet]) {
        let before = std::mem::replace(&mut self.ranges, ranges.to_vec());
        let removed: Vec<IpNet> = before.into_iter().filter(|range| !ranges.contains(range)).collect();
        self.update_probes(ranges, &removed);
    }

    fn set_pod(&mut self, at: Ktime, key: &ObjectKey, ips: Vec<IpNet>) {
        let known = self.pods.known.iter().position(|(known, _)| known == key);
        let before = known.map(|index| self.pods.known.swap_remove(index).1).unwrap_or_default();
        let removed: Vec<IpNet> = before.into_iter().filter(|ip| !ips.contains(ip)).collect();
        if !removed.is_empty() {
            self.pods.gone.push_back((at, removed));
        }
        if !ips.is_empty() {
            self.update_probes(&ips, &[]);
            self.pods.known.push((key.clone(), ips));
        }
    }

    /// Adds the new ranges before it removes the old ones. In between, the probes trace too much, but never too little.
    fn update_probes(&mut self, added: &[IpNet], removed: &[IpNet]) {
        let Some(probes) = &mut self.probes else { return };
        let result = added.iter().try_for_each(|range| probes.add(*range));
        let result = result.and_then(|()| removed.iter().try_for_each(|range| probes.remove(*range)));
        if let Err(error) = result {
            warn!("cannot update the traced addresses: {error}; flows of some pods may be missing");
        }
    }
}

fn is_covered(ranges: &[IpNet], ip: &IpNet) -> bool {
    ranges.iter().any(|range| range.contains(ip))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(cidrs: &[&str]) -> Delta {
        let pod_cidrs = cidrs.iter().map(|cidr| cidr.parse().expect("a range")).collect();
        Delta::Upsert(Box::new(Fact::Node(Node { name: "n1".into(), addresses: [].into_iter().collect(), pod_cidrs })))
    }

    #[test]
    fn traces_the_pod_ranges_of_its_own_node() {
        let config = ScopeConfig::Pods(Vec::new());
        let ranges = ScopeUpdater::initial(&config, &"n1".into(), &[&node(&["10.244.1.0/24", "fd00::/64"])]);
        assert_eq!(ranges.len(), 2);
        assert_eq!(ScopeUpdater::initial(&config, &"n2".into(), &[&node(&["10.244.1.0/24"])]), []);
        assert_eq!(ScopeUpdater::initial(&ScopeConfig::All, &"n1".into(), &[&node(&["10.244.1.0/24"])]), []);
    }

    #[test]
    fn traces_a_deleted_pod_a_while_longer() {
        let mut scope = ScopeUpdater::new(&ScopeConfig::Pods(Vec::new()), "n1".into());
        let key = ObjectKey { namespace: "shop".into(), name: "web-0".into() };
        let ip: IpNet = "10.9.0.7/32".parse().expect("an address");
        scope.set_pod(Ktime(1), &key, vec![ip]);
        scope.apply(Ktime(2), &Delta::Remove(Kind::Pod, key));
        assert_eq!(scope.pods.gone.len(), 1);
        scope.expire(Ktime(3));
        assert_eq!(scope.pods.gone.len(), 1);
        scope.expire(Ktime(2) + TRACE_DELETED);
        assert!(scope.pods.gone.is_empty() && scope.pods.known.is_empty());
    }
}
