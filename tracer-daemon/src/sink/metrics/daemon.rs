//! Metrics of the daemon itself: probes, events, facts, and records that a sink could not take. `app::status` sets
//! their current values.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tracer_api::PublicCode;
use tracer_istio::mesh::facts;

#[derive(Clone, Debug)]
pub struct DaemonMetrics {
    events: Family<EventLabels, Counter>,
    late_events: Counter,
    limited_drop_events: Counter,
    blind: Gauge,
    behind: Gauge,
    attached: Family<ProbeLabels, Gauge>,
    off: Family<MissingProbeLabels, Gauge>,
    missed: Family<ProbeLabels, Counter>,
    run_seconds: Family<ProbeLabels, Counter<f64, AtomicU64>>,
    objects: Family<KindLabels, Gauge>,
    synced: Family<KindLabels, Gauge>,
    last_event: Family<KindLabels, Gauge<f64, AtomicU64>>,
    unreadable: Family<KindLabels, Counter>,
    partly_read: Family<KindLabels, Gauge>,
    received: Family<KindLabels, Counter>,
    records_lost: Family<SinkLabels, Counter>,
}

/// The stages at which kernel events are counted: `emitted = decoded + malformed + lost`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum EventStage {
    Emitted,
    Decoded,
    Malformed,
    Lost,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct EventLabels {
    stage: &'static str,
    kind: &'static str,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct ProbeLabels {
    probe: &'static str,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct MissingProbeLabels {
    probe: &'static str,
    without: &'static str,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct KindLabels {
    kind: &'static str,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct SinkLabels {
    sink: &'static str,
}

impl DaemonMetrics {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let metrics = Self {
            events: Family::default(),
            late_events: Counter::default(),
            limited_drop_events: Counter::default(),
            blind: Gauge::default(),
            behind: Gauge::default(),
            attached: Family::default(),
            off: Family::default(),
            missed: Family::default(),
            run_seconds: Family::default(),
            objects: Family::default(),
            synced: Family::default(),
            last_event: Family::default(),
            unreadable: Family::default(),
            partly_read: Family::default(),
            received: Family::default(),
            records_lost: Family::default(),
        };
        let Self {
            events,
            late_events,
            limited_drop_events,
            blind,
            behind,
            attached,
            off,
            missed,
            run_seconds,
            objects,
            synced,
            last_event,
            unreadable,
            partly_read,
            received,
            records_lost,
        } = metrics.clone();
        registry.register("events", "Kernel events by stage: emitted = decoded + malformed + lost", events);
        registry.register(
            "late_events",
            "Socket events that were reported late, because the kernel skipped a hook or the ring buffer was full",
            late_events,
        );
        registry.register(
            "limited_drop_events",
            "Dropped packets that were counted, but not reported one by one, because there were too many",
            limited_drop_events,
        );
        registry.register(
            "cgroup_blind",
            "1 while the cgroup mount lacks pods of this node, whose payload and failed requests are then not seen",
            blind,
        );
        let help = "Age of the kernel events that the daemon handles now, or 0 if it is less than two seconds";
        registry.register_with_unit("behind", help, Unit::Seconds, behind);
        registry.register("probe_attached", "1 while the probe is attached", attached);
        registry.register(
            "probe_off",
            "1 for a probe that is not attached. The label `without` names the missing data",
            off,
        );
        registry.register("probe_missed", "How often the kernel skipped the probe", missed);
        registry.register_with_unit(
            "probe_run",
            "Time spent in the probe, measured if kernel.bpf_stats_enabled is 1",
            Unit::Seconds,
            run_seconds,
        );
        registry.register("facts_objects", "Known objects of the cluster", objects);
        registry.register("facts_synced", "1 after the initial sync of this kind", synced);
        registry.register_with_unit(
            "facts_last_event_timestamp",
            "Time of the last data from the API server for this kind. With --facts, time of the last change to these objects",
            Unit::Seconds,
            last_event,
        );
        registry.register(
            "facts_unreadable",
            "Kubernetes objects that could not be decoded, counted each time the API server sends them",
            unreadable,
        );
        registry.register("facts_partly_read", "Known objects with values that this version cannot read", partly_read);
        registry.register_with_unit("facts_received", "Data of this kind from the API server", Unit::Bytes, received);
        registry.register("records_lost", "Records that a sink could not take", records_lost);
        metrics
    }

    pub fn set_events(&self, kind: &'static str, stage: EventStage, count: u64) {
        let stage = match stage {
            EventStage::Emitted => "emitted",
            EventStage::Decoded => "decoded",
            EventStage::Malformed => "malformed",
            EventStage::Lost => "lost",
        };
        self.events.get_or_create(&EventLabels { stage, kind }).inner().store(count, Ordering::Relaxed);
    }

    /// Sets the counters `late_events` and `limited_drop_events`.
    pub fn set_late_and_limited(&self, late: u64, limited_drops: u64) {
        self.late_events.inner().store(late, Ordering::Relaxed);
        self.limited_drop_events.inner().store(limited_drops, Ordering::Relaxed);
    }

    /// Sets whether a probe is attached. The argument `without` names the data that is missing while the probe is off.
    pub fn set_probe(&self, probe: &'static str, attached: bool, without: &'static str) {
        self.attached.get_or_create(&ProbeLabels { probe }).set(attached.into());
        if attached {
            self.off.remove(&MissingProbeLabels { probe, without });
        } else {
            self.off.get_or_create(&MissingProbeLabels { probe, without }).set(1);
        }
    }

    pub fn set_behind(&self, seconds: u64) {
        self.behind.set(seconds.cast_signed());
    }

    pub fn set_blind(&self, is_blind: bool) {
        self.blind.set(is_blind.into());
    }

    pub fn set_probe_missed(&self, probe: &'static str, count: u64) {
        self.missed.get_or_create(&ProbeLabels { probe }).inner().store(count, Ordering::Relaxed);
    }

    pub fn set_probe_run_time(&self, probe: &'static str, time: Duration) {
        let bits = time.as_secs_f64().to_bits();
        self.run_seconds.get_or_create(&ProbeLabels { probe }).inner().store(bits, Ordering::Relaxed);
    }

    pub fn set_facts(&self, kind: facts::Kind, objects: usize, synced: bool, last_event: jiff::Timestamp) {
        let labels = KindLabels { kind: kind.code() };
        self.objects.get_or_create(&labels).set(i64::try_from(objects).unwrap_or(i64::MAX));
        self.synced.get_or_create(&labels).set(synced.into());
        self.last_event.get_or_create(&labels).set(last_event.as_microsecond() as f64 / 1e6);
    }

    /// Sets the time of the last data from the API server for this kind, and the number of bytes received so far.
    pub fn set_received(&self, kind: facts::Kind, last: jiff::Timestamp, bytes: u64) {
        let labels = KindLabels { kind: kind.code() };
        self.last_event.get_or_create(&labels).set(last.as_microsecond() as f64 / 1e6);
        self.received.get_or_create(&labels).inner().store(bytes, Ordering::Relaxed);
    }

    pub fn set_unreadable(&self, kind: facts::Kind, count: u64) {
        self.unreadable.get_or_create(&KindLabels { kind: kind.code() }).inner().store(count, Ordering::Relaxed);
    }

    pub fn set_partly_read(&self, kind: facts::Kind, objects: usize) {
        let objects = i64::try_from(objects).unwrap_or(i64::MAX);
        self.partly_read.get_or_create(&KindLabels { kind: kind.code() }).set(objects);
    }

    pub fn set_records_lost(&self, sink: &'static str, count: u64) {
        self.records_lost.get_or_create(&SinkLabels { sink }).inner().store(count, Ordering::Relaxed);
    }
}
