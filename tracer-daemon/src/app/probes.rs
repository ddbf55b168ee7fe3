//! The connection between the daemon and its probes. It forwards the probes' events to the engine.

use super::engine::{BATCH_PERIOD, EngineMessage};
use super::status::DaemonStatus;
use crate::lifecycle::StopSignal;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::sync::mpsc::Sender;
use tokio::time::{Interval, MissedTickBehavior, sleep};
use tracer_engine::socket::{ConntrackFull, KernelEvent};
use tracer_probes::{ConntrackWatch, ProbeError, Probes};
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
    /// The messages whose events are read, and wait for the end of `BATCH_PERIOD`.
    held: Vec<Vec<KernelEvent>>,
}

/// The interval at which the probes' counts of emitted and lost events are read. The engine must know of lost events
/// before it makes a verdict, so the interval is much shorter than the verdict deadline (2 s by default).
const COUNTS_INTERVAL: Duration = Duration::from_millis(200);

/// The interval at which the event counts are read while there are no events. In an idle daemon, reading the counts is
/// the most expensive work.
const IDLE_COUNTS_INTERVAL: Duration = Duration::from_secs(1);

/// The interval at which the probes' counts of dropped packets and their DNS answers are read. The probes keep both in
/// the kernel between two reads.
const DROPS_INTERVAL: Duration = Duration::from_secs(1);

/// The interval between two scans for requests that hang, and for closes that are late.
const WAITS_INTERVAL: Duration = Duration::from_secs(2);

/// The interval between two sweeps. A sweep checks whether the sockets that the probes track still exist. It takes less
/// than half a microsecond for each socket. If two sweeps in a row do not find a socket, its flow ends, even without a
/// close event.
const SWEEP_INTERVAL: Duration = Duration::from_mins(5);

/// The time from a loss of events to the next sweep. It is short, because a flow whose close event was lost stays open
/// until a sweep ends it. The probes mark a socket if its close event did not fit into the ring buffer. The flow of a
/// marked socket ends at the next sweep, without waiting for a second one.
const SWEEP_AFTER_LOSS: Duration = Duration::from_secs(1);

/// The largest number of events in one message to the engine. It limits the memory of the engine's queue. It also keeps a
/// message below the size for which malloc maps fresh pages (`tracer_system::memory::tune_malloc`).
const MESSAGE_EVENTS: usize = (120 << 10) / size_of::<KernelEvent>();
/// The number of messages at which the engine gets them before the end of `BATCH_PERIOD`.
const MAX_HELD: usize = 12;

impl ProbeForwarder {
    pub(super) fn new(
        probes: Probes,
        conntrack: ConntrackWatch,
        engine: Sender<EngineMessage>,
        status: Arc<DaemonStatus>,
        catch_up: Arc<Notify>,
    ) -> Self {
        Self { probes, conntrack, engine, status, catch_up, lost: 0, is_busy: true, held: Vec::new() }
    }

    /// Runs until `stop` is set. Then it detaches the probes, and sends the events that are left in the ring buffer.
    pub(super) async fn run(mut self, stop: StopSignal) -> Result<(), ProbeError> {
        let mut counts = new_interval(IDLE_COUNTS_INTERVAL);
        let mut drops = new_interval(DROPS_INTERVAL);
        let mut waits = new_interval(WAITS_INTERVAL);
        let mut sweep = new_interval(SWEEP_INTERVAL);
        let mut is_sweep_soon = false;
        let mut events = Vec::new();
        let (mut period, mut is_holding) = (pin!(sleep(BATCH_PERIOD)), false);
        loop {
            tokio::select! {
                () = stop.wait() => break,
                _ = counts.tick() => {
                    if self.read_counts().await? && !is_sweep_soon {
                        is_sweep_soon = true;
                        sweep.reset_after(SWEEP_AFTER_LOSS);
                    }
                }
                _ = drops.tick() => self.forward_polled().await?,
                _ = waits.tick() => {
                    if let Err(error) = self.probes.find_waiting_requests() {
                        warn!("{error}");
                    }
                }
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
                    self.hold(&mut events);
                    if !is_holding || self.held.len() >= MAX_HELD {
                        self.send_held().await;
                        is_holding = true;
                        period.set(sleep(BATCH_PERIOD));
                    }
                }
                () = &mut period, if is_holding => {
                    is_holding = !self.held.is_empty();
                    self.send_held().await;
                    period.set(sleep(BATCH_PERIOD));
                }
            }
        }
        // A close that still waits in the kernel may be a failure.
        self.forward_after_pending([]).await;
        if let Err(error) = self.probes.flush_late_events() {
            warn!("{error}");
        }
        self.probes.detach();
        loop {
            self.probes.drain(&mut events);
            if events.is_empty() {
                break;
            }
            self.forward(&mut events).await;
        }
        self.forward_polled().await?;
        self.read_counts().await.map(drop)
    }

    /// Sends what does not come through the ring buffer: DNS look-ups, counts, and a full conntrack table.
    async fn forward_polled(&mut self) -> Result<(), ProbeError> {
        if let Err(error) = self.probes.watch_dials() {
            warn!("{error}");
        }
        let lookups = self.probes.take_lookups(clock::ktime());
        let counts = self.probes.take_drop_counts(clock::ktime())?;
        let shed = self.probes.take_shed_counts(clock::ktime())?;
        let counts = counts.into_iter().map(KernelEvent::DropCount);
        self.forward_after_pending(lookups.into_iter().chain(counts).chain(shed)).await;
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
        self.forward(&mut all).await;
    }

    async fn forward(&mut self, events: &mut Vec<KernelEvent>) {
        self.hold(events);
        self.send_held().await;
    }

    /// Moves the events to `held`.
    fn hold(&mut self, events: &mut Vec<KernelEvent>) {
        // The engine gets the full table before the drop, so that its first verdict has the cause.
        if let Some((position, at, size)) = self.conntrack.check_after_drop(events) {
            events.insert(position, KernelEvent::ConntrackFull(ConntrackFull { at, size }));
        }
        let mut events = events.drain(..);
        loop {
            if let Some(last) = self.held.last_mut() {
                last.extend(events.by_ref().take(MESSAGE_EVENTS - last.len()));
            }
            if events.len() == 0 {
                return;
            }
            self.held.push(Vec::with_capacity(MESSAGE_EVENTS));
        }
    }

    async fn send_held(&mut self) {
        for message in self.held.drain(..).map(EngineMessage::Events) {
            // The engine normally runs until this task has ended, so an error means that the engine's thread panicked.
            if self.engine.send(message).await.is_err() {
                return warn!("the engine has stopped");
            }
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
            // The loss must also count for the flows that begin in the held events.
            self.send_held().await;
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
