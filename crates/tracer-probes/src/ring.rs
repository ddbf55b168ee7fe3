//! Reads the probes' ring buffer (the ring), and counts the decoded, malformed and lost events.
//!
//! In this module, a record is one entry of the ring: the bytes of an event before they are decoded.

use std::collections::HashSet;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use aya::maps::{MapData, PerCpuArray, RingBuf};
use aya_log::EbpfLogger;
use log::Log;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::Sleep;
use tracer_common::WAKEUP_PERIOD_NS;
use tracer_common::counter::{self, Counters};
use tracer_engine::socket::KernelEvent;
use tracer_istio::net::{CgroupId, Ktime};
use tracer_system::clock;

use super::ProbeError;
use super::decode::{Decoder, claimed_kind, find_prompt_time, size_of_record};
use super::event_kind::EventKind;

/// Counts of one kind of event. Once the ring is drained, `emitted = decoded + malformed + lost`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct KindCount {
    pub emitted: u64,
    pub decoded: u64,
    pub malformed: u64,
    pub lost: u64,
}

/// Counts since the probes were loaded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct EventCounts {
    kinds: [KindCount; EventKind::ALL.len()],
    /// Malformed records without a valid kind.
    pub unrecognised: u64,
    /// Sockets that the probes did not track, because their socket maps were full. The first bytes and opening times of
    /// these sockets are missing.
    ///
    /// `EventCounts::lost` does not count these sockets, because the engine learns about them in another way. The
    /// probes report each of them as `SocketChange::Found`, which means that some events of this socket may be missing.
    pub untracked: u64,
    /// Dropped segments that were counted but got no event, because their network namespace exceeded the rate limit of
    /// events, or because their connect was past its budget.
    pub rate_limited: u64,
    /// State changes that were reported late, because the kernel skipped a run of a probe or the ring was nearly full.
    pub recovered: u64,
    /// How often the kernel skipped a probe: the sum of `HookStatus::missed`, without the probe for dropped segments.
    pub missed: u64,
}

impl EventCounts {
    pub fn of(&self, kind: EventKind) -> KindCount {
        self.kinds[kind as usize]
    }

    /// Returns how many events the engine may have missed. The true number can be smaller, because a skipped run of a
    /// probe is not always a missing event. The engine gets each increase as `Input::Lost`.
    pub fn lost(&self) -> u64 {
        // Rate-limited drops do not count: the engine never draws conclusions from the absence of a drop.
        let Self { kinds, unrecognised, untracked: _, rate_limited: _, recovered: _, missed } = self;
        kinds.iter().map(|kind| kind.lost + kind.malformed).sum::<u64>() + unrecognised + missed
    }
}

/// How far the reader is behind the ring. Healthy header blocks give no events, so the engine cannot see that by itself.
#[derive(Clone, Debug, Default)]
pub struct RingBacklog(Arc<AtomicU64>);

impl RingBacklog {
    /// Returns the time of the latest record that was read, if further ones wait.
    pub fn reached(&self) -> Option<Ktime> {
        Some(Ktime(self.0.load(Relaxed))).filter(|reached| reached.0 != 0)
    }
}

/// The maps that the ring reader needs.
pub(super) struct RingMaps {
    pub events: RingBuf<MapData>,
    pub counters: PerCpuArray<MapData, Counters>,
    /// Log messages of the eBPF programs. `None` if they are not available.
    pub logger: Option<EbpfLogger<&'static dyn Log>>,
}

/// The reader of the ring.
pub(super) struct EventRing {
    events: AsyncFd<RingBuf<MapData>>,
    counters: PerCpuArray<MapData, Counters>,
    logger: Option<EbpfLogger<&'static dyn Log>>,
    decoder: Box<Decoder>,
    backlog: RingBacklog,
    /// Whether the timer `recheck` must be started again, with the delay `SETTLE`. This is true if `EventRing` got a
    /// wakeup, or took events from the ring, since the timer was last started.
    needs_recheck: bool,
    /// Whether the ring may have events that no wakeup announces, as after a full batch.
    has_more: bool,
    /// A timer that makes `read` check the ring without a wakeup from the probes.
    recheck: Option<Pin<Box<Sleep>>>,
    decoded: [u64; EventKind::ALL.len()],
    malformed: [u64; EventKind::ALL.len()],
    unrecognised: u64,
}

/// Maximum number of events per `read`. Large batches are efficient, but the caller must also do other work between
/// them.
const BATCH: usize = 1024;

/// While events keep coming, the reader gets them once in this period, or sooner if they are many. After each sleep, the
/// CPU's caches have lost the daemon's tables, so an event in a large batch costs much less than one in a small batch.
pub const BATCH_PERIOD: Duration = Duration::from_nanos(WAKEUP_PERIOD_NS);

/// Delay after which `EventRing` checks the ring again, because the events within `BATCH_PERIOD` after a wakeup have none.
///
/// `EventRing` also checks again after every read that found events, because a wakeup can get lost. If a read takes an
/// event before the event's wakeup arrives, epoll finds the ring empty and discards the wakeup. The probes do not know
/// this, so the events of the next `BATCH_PERIOD` would remain in the ring.
const SETTLE: Duration = BATCH_PERIOD.saturating_add(Duration::from_millis(5));

impl EventRing {
    pub(super) fn open(maps: RingMaps, decoder: Decoder) -> Result<Self, ProbeError> {
        let RingMaps { events, counters, logger } = maps;
        // SAFETY: the ring owns its descriptor, and keeps it open until the ring is dropped.
        let events = unsafe { AsyncFd::register_with_interest(events, Interest::READABLE) };
        let events = events.map_err(|error| watch_error(&error.into()))?;
        let none = [0; EventKind::ALL.len()];
        Ok(Self {
            events,
            counters,
            logger,
            decoder: Box::new(decoder),
            backlog: RingBacklog::default(),
            needs_recheck: false,
            has_more: false,
            recheck: None,
            decoded: none,
            malformed: none,
            unrecognised: 0,
        })
    }

    /// Waits for records and appends the events of a batch. Healthy HTTP/2 answers give none.
    pub(super) async fn read(&mut self, out: &mut Vec<KernelEvent>) -> Result<(), ProbeError> {
        if self.has_more {
            // The runtime's timers advance only while this task yields.
            tokio::task::yield_now().await;
            self.take_batch(out);
            return Ok(());
        }
        loop {
            if std::mem::take(&mut self.needs_recheck) {
                self.recheck = Some(Box::pin(tokio::time::sleep(SETTLE)));
            }
            let recheck = async {
                match &mut self.recheck {
                    Some(sleep) => sleep.await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                ready = self.events.readable() => {
                    ready.map_err(|error| watch_error(&error))?.clear_ready();
                    self.needs_recheck = true;
                }
                () = recheck => self.recheck = None,
            }
            if let Some(logger) = &mut self.logger {
                logger.flush();
            }
            if self.take_batch(out) > 0 {
                return Ok(());
            }
        }
    }

    /// Appends the events up to now. It ends even if records arrive faster than they are decoded.
    pub(super) fn drain(&mut self, out: &mut Vec<KernelEvent>) {
        let now = clock::ktime();
        while self.take_batch(out) > 0 && self.backlog.reached().is_none_or(|reached| reached <= now) {}
    }

    /// Lets the next `read` look at once. The probes decide on a wakeup by an event's time, which is old for the events of a
    /// scan.
    pub(super) fn expect_late_events(&mut self) {
        self.has_more = true;
    }

    pub(super) fn is_drained(&self) -> bool {
        !self.has_more
    }

    pub(super) fn watch_backlog(&self) -> RingBacklog {
        self.backlog.clone()
    }

    pub(super) fn read_counts(&self, missed: u64) -> Result<EventCounts, ProbeError> {
        let read = self.read_counters()?;
        let mut counts = EventCounts { unrecognised: self.unrecognised, missed, ..EventCounts::default() };
        for kind in EventKind::ALL {
            let slot = kind as u32;
            counts.kinds[kind as usize] = KindCount {
                emitted: read(counter::EMITTED + slot),
                decoded: self.decoded[kind as usize],
                malformed: self.malformed[kind as usize],
                lost: read(counter::LOST + slot),
            };
        }
        counts.untracked = read(counter::UNTRACKED);
        counts.rate_limited = read(counter::RATE_LIMITED);
        counts.recovered = read(counter::RECOVERED);
        Ok(counts)
    }

    /// Returns the number of dropped segments, including those beyond the rate limit.
    pub(super) fn dropped_segments(&self) -> Result<u64, ProbeError> {
        let read = self.read_counters()?;
        Ok(read(counter::EMITTED + EventKind::Drop as u32) + read(counter::RATE_LIMITED))
    }

    /// Returns a number that changes whenever the probes count something instead of describing it.
    pub(super) fn shed_changes(&self) -> Result<u64, ProbeError> {
        Ok(self.read_counters()?(counter::SHED))
    }

    pub(super) fn unread_cgroups(&mut self) -> &mut HashSet<CgroupId> {
        &mut self.decoder.unread
    }

    /// Decodes up to `BATCH` records and returns how many it took from the ring.
    fn take_batch(&mut self, out: &mut Vec<KernelEvent>) -> usize {
        let Self { events, needs_recheck, decoder, backlog, decoded, malformed, unrecognised, .. } = self;
        let events = events.get_mut();
        let (mut taken, mut reached) = (0, backlog.reached());
        while taken < BATCH
            && let Some(record) = events.next()
        {
            taken += 1;
            reached = reached.max(find_prompt_time(&record));
            match decoder.decode(&record) {
                Ok(event) => {
                    if let Some(kind) = claimed_kind(&record) {
                        decoded[kind as usize] += 1;
                    }
                    if decoder.unread_answer.is_some() {
                        out.extend(decoder.unread_answer.take());
                    }
                    out.extend(event);
                }
                Err(why) => {
                    tracing::debug!(malformed = %why, "invalid record in the ring buffer");
                    match claimed_kind(&record) {
                        Some(kind) => malformed[kind as usize] += 1,
                        None => *unrecognised += 1,
                    }
                }
            }
        }
        backlog.0.store(reached.filter(|_| taken == BATCH).unwrap_or_default().0, Relaxed);
        *needs_recheck |= taken > 0;
        self.has_more = taken == BATCH;
        taken
    }

    /// Decodes the output of a BPF iterator: records of one kind and size, one after the other.
    pub(super) fn decode_written(&mut self, kind: EventKind, bytes: &[u8], out: &mut Vec<KernelEvent>) {
        for record in bytes.chunks(size_of_record(kind)) {
            match self.decoder.decode(record) {
                Ok(event) => {
                    self.decoded[kind as usize] += 1;
                    out.extend(event);
                }
                Err(_) => self.malformed[kind as usize] += 1,
            }
        }
    }

    /// Returns a function that gives the sum of a slot over all CPUs.
    fn read_counters(&self) -> Result<impl Fn(u32) -> u64 + use<>, ProbeError> {
        let failed = ProbeError::failed("read the probes' counters");
        let of_cpus = self.counters.get(&0, 0).map_err(|error| failed(error.to_string()))?;
        Ok(move |slot: u32| of_cpus.iter().map(|counters| counters[slot as usize]).sum())
    }
}

impl std::fmt::Debug for EventRing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EventRing").field("decoded", &self.decoded).finish_non_exhaustive()
    }
}

fn watch_error(error: &io::Error) -> ProbeError {
    ProbeError::Failed { what: "read the ring buffer", why: error.to_string() }
}
