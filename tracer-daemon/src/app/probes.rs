//! The connection between the daemon and its probes. It forwards the probes' events to the engine.

use super::engine::EngineMessage;
use super::status::DaemonStatus;
use crate::lifecycle::{StopSignal, spawn_with_runtime};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Builder, Handle};
use tokio::sync::mpsc::Sender;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Interval, MissedTickBehavior};
use tracer_engine::socket::{ConntrackFull, KernelEvent};
use tracer_istio::net::Ktime;
use tracer_probes::{ConntrackWatch, EventCounts, ProbeConfig, ProbeError, Probes};
use tracer_system::clock;
use tracing::{info, warn};

/// The thread that reads the probes, for as long as this value lives. On the daemon's shared runtime, each batch would wake
/// a second worker too.
#[derive(Debug)]
pub(super) struct ProbeThread {
    pub runtime: Handle,
    _alive: oneshot::Sender<()>,
}

impl ProbeThread {
    pub(super) fn start() -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let (handle, (alive, ended)) = (runtime.handle().clone(), oneshot::channel());
        spawn_with_runtime("probes", runtime, |runtime| drop(runtime.block_on(ended)))?;
        Ok(Self { runtime: handle, _alive: alive })
    }

    /// Loads probes whose events wake this thread.
    pub(super) fn load(&self, config: &ProbeConfig) -> Result<Probes, ProbeError> {
        let _entered = self.runtime.enter();
        Probes::load(config)
    }
}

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
    lost_at: Ktime,
    /// Whether events were lost since the last sweep was scheduled.
    needs_sweep: bool,
    /// The messages whose events are read, and wait until the ring buffer is empty.
    held: Vec<Vec<KernelEvent>>,
}

/// The count of lost events is read after each batch that the engine gets, unless a loss was found within this time.
/// Each loss gets a notice in the journal, and a flood has a hundred batches a second.
const LOSS_INTERVAL: Duration = Duration::from_millis(200);

/// The interval at which the probes' counts of dropped packets and their DNS answers are read, and at which the status gets
/// the counts of events. The probes keep them in the kernel between two reads.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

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
/// The number of messages at which the engine gets them although the ring buffer has more.
const MAX_HELD: usize = 12;

impl ProbeForwarder {
    pub(super) fn new(
        probes: Probes,
        conntrack: ConntrackWatch,
        engine: Sender<EngineMessage>,
        status: Arc<DaemonStatus>,
        catch_up: Arc<Notify>,
    ) -> Self {
        let lost_at = Ktime::default();
        Self { probes, conntrack, engine, status, catch_up, lost: 0, lost_at, needs_sweep: false, held: Vec::new() }
    }

    /// Runs until `stop` is set. Then it detaches the probes, and sends the events that are left in the ring buffer.
    pub(super) async fn run(mut self, stop: StopSignal) -> Result<(), ProbeError> {
        let mut polls = new_interval(POLL_INTERVAL);
        let mut waits = new_interval(WAITS_INTERVAL);
        let mut sweep = new_interval(SWEEP_INTERVAL);
        let mut is_sweep_soon = false;
        let mut events = Vec::new();
        loop {
            if std::mem::take(&mut self.needs_sweep) && !is_sweep_soon {
                is_sweep_soon = true;
                sweep.reset_after(SWEEP_AFTER_LOSS);
            }
            tokio::select! {
                () = stop.wait() => break,
                _ = polls.tick() => self.forward_polled().await?,
                _ = waits.tick() => {
                    if let Err(error) = self.probes.find_waiting_requests() {
                        warn!("{error}");
                    }
                }
                _ = sweep.tick() => {
                    is_sweep_soon = false;
                    self.find_gone_sockets().await;
                }
                () = self.catch_up.notified() => self.forward_until_now().await?,
                read = self.probes.read(&mut events) => {
                    read?;
                    self.hold(&mut events);
                    if self.held.len() >= if self.probes.is_drained() { 1 } else { MAX_HELD } {
                        self.send_held().await;
                        if clock::ktime().since(self.lost_at) >= LOSS_INTERVAL {
                            self.forward_losses().await?;
                        }
                    }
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
        self.forward_polled().await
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
        let counts = self.forward_losses().await?;
        self.publish(&counts);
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
    async fn forward_until_now(&mut self) -> Result<(), ProbeError> {
        let now = clock::ktime();
        self.forward_after_pending([]).await;
        self.forward_losses().await?;
        if self.engine.send(EngineMessage::CaughtUp(now)).await.is_err() {
            warn!("the engine has stopped");
        }
        Ok(())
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

    /// Sends the number of newly lost events. Call this after the held events are sent, so that the loss also counts for
    /// the flows that begin in them.
    async fn forward_losses(&mut self) -> Result<EventCounts, ProbeError> {
        let counts = self.probes.read_counts()?;
        let count = counts.lost().saturating_sub(self.lost);
        if count > 0 {
            (self.lost, self.lost_at, self.needs_sweep) = (counts.lost(), clock::ktime(), true);
            warn!("lost {count} kernel events; some flows may be missing or undetermined");
            self.publish(&counts);
            if self.engine.send(EngineMessage::Lost(count)).await.is_err() {
                warn!("the engine has stopped");
            }
        }
        Ok(counts)
    }

    fn publish(&self, counts: &EventCounts) {
        self.status.set_events(counts);
        self.status.update_hooks(self.probes.hooks());
    }
}

fn new_interval(period: Duration) -> Interval {
    let mut interval = tokio::time::interval(period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}
