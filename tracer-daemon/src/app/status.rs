//! The state of the daemon itself, for `status`, `/livez` and its metrics. All parts of the daemon update it.

mod mesh;
mod optional_kinds;
mod unreadable;

use crate::lifecycle::{Readiness, ReadinessBlock};
use crate::sink::RecordHub;
use crate::sink::journal::JournalCounts;
use crate::sink::metrics::{DaemonMetrics, EventStage};
use crate::sink::otlp::ExportCounts;
use jiff::Timestamp;
use mesh::MeshStatus;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;
use tracer_api::{
    EventCount, FactsStatus, Hook, IstioVersion, KubernetesEventCounts, MemoryUsage, Origin, PublicCode, RecordCounts,
    ShedTable, Shedding, Status, VERSION,
};
use tracer_engine::UnenforcedPolicies;
use tracer_engine::record::FactsRecord;
use tracer_istio::gap::GapKind;
use tracer_istio::mesh::facts::{ControlPlane, Delta, Kind};
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Ktime;
use tracer_kube::watch::{ActivityByKind, WatchActivity, WatchScope, WatchState, WatchedCollection};
use tracer_objects::{ObjectKind, ObjectRef};
use tracer_probes::{BlindMount, EventCounts, EventKind, FieldStatus, HookState, HookStatus};
use tracer_system::clock::{self, Epoch};
use tracer_system::process::ProcessUsage;
use tracing::{info, warn};
use unreadable::UnreadableObjects;

/// The state that all parts of the daemon share.
#[derive(Debug)]
pub(super) struct DaemonStatus {
    origin: Arc<Origin>,
    kernel: String,
    metrics: DaemonMetrics,
    ready: Readiness,
    hub: Arc<RecordHub>,
    journal: Option<Arc<JournalCounts>>,
    export: Option<Arc<ExportCounts>>,
    /// The number of records that were emitted.
    records: AtomicU64,
    /// The number of batches of kernel events that the engine has handled.
    batches: AtomicU64,
    /// The number of inputs on the tape.
    taped: OnceLock<Arc<AtomicU64>>,
    /// The last time that the engine was active, as `Ktime`.
    engine_active: AtomicU64,
    /// The kernel time up to which the engine has had the events, while that is seconds ago. Otherwise 0.
    behind: AtomicU64,
    state: Mutex<StatusData>,
    /// How much the API server has sent for each kind, and when it last sent something. Empty if the facts come from
    /// files.
    activity: OnceLock<ActivityByKind>,
    /// The files that the facts come from.
    facts_files: OnceLock<Vec<String>>,
}

#[derive(Debug, Default)]
struct StatusData {
    hooks: Vec<Hook>,
    /// Which pods the cgroup mount lacks. The daemon is not ready meanwhile.
    cgroup_problem: Option<(String, ReadinessBlock)>,
    events: Vec<EventCount>,
    /// The number of sockets that the probes had no room to track.
    untracked: u64,
    /// When one of these two counts last grew.
    last_untracked: Option<Timestamp>,
    /// The number of events that were reported late, because the kernel had skipped the probe that normally reports
    /// them.
    late: u64,
    /// The number of dropped TCP segments for which the probes emitted no event, because the rate limit for such events
    /// was reached.
    limited_drops: u64,
    shed: ShedTable,
    facts: BTreeMap<Kind, KnownFacts>,
    istio: BTreeSet<IstioVersion>,
    mesh: MeshStatus,
    /// Whether the network plugin's settings show that it leaves the `connect()` of pods alone.
    plugin_exempts_pods: bool,
    unenforced: Option<UnenforcedPolicies>,
    watched: BTreeMap<WatchedCollection, WatchState>,
    kubernetes_events: Option<KubernetesEventCounts>,
    unreadable: UnreadableObjects,
}

#[derive(Debug)]
struct KnownFacts {
    objects: usize,
    synced: bool,
    changed: Timestamp,
    /// The number of objects with values that this version cannot read.
    unread: usize,
    /// A few examples of the objects that `unread` counts.
    unread_first: Vec<String>,
}

/// If the engine is inactive for this long, `/livez` fails. A healthy engine is active at least once a second.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(10);

impl DaemonStatus {
    pub(super) fn new(
        origin: Arc<Origin>,
        kernel: String,
        metrics: DaemonMetrics,
        ready: Readiness,
        hub: Arc<RecordHub>,
        journal: Option<Arc<JournalCounts>>,
        export: Option<Arc<ExportCounts>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            origin,
            kernel,
            metrics,
            ready,
            hub,
            journal,
            export,
            records: AtomicU64::new(0),
            batches: AtomicU64::new(0),
            taped: OnceLock::new(),
            engine_active: AtomicU64::new(clock::ktime().0),
            behind: AtomicU64::new(0),
            state: Mutex::default(),
            activity: OnceLock::new(),
            facts_files: OnceLock::new(),
        })
    }

    pub(super) fn origin(&self) -> &Arc<Origin> {
        &self.origin
    }

    pub(super) fn count_record(&self) {
        self.records.fetch_add(1, Relaxed);
    }

    pub(super) fn count_batch(&self) {
        self.batches.fetch_add(1, Relaxed);
    }

    pub(super) fn set_tape_counter(&self, written: Arc<AtomicU64>) {
        self.taped.get_or_init(|| written);
    }

    /// Returns a number that grows while events and records move towards the journal and the tape.
    pub(super) fn count_progress(&self) -> u64 {
        let files = [self.journal.as_ref().map(|journal| &journal.written), self.taped.get().map(Arc::as_ref)];
        files.into_iter().flatten().chain([&self.batches, &self.records]).map(|count| count.load(Relaxed)).sum()
    }

    pub(super) fn set_engine_active(&self, now: Ktime) {
        self.engine_active.store(now.0, Relaxed);
    }

    pub(super) fn set_behind(&self, reached: Option<Ktime>) {
        self.behind.store(reached.unwrap_or_default().0, Relaxed);
        self.metrics.set_behind(reached.map_or(0, |reached| clock::ktime().since(reached).as_secs()));
    }

    pub(super) fn is_engine_active(&self) -> bool {
        clock::ktime().since(Ktime(self.engine_active.load(Relaxed))) < ENGINE_TIMEOUT
    }

    /// Stores the initial state of the hooks. Logs the hooks that could not be attached, and the structure fields that
    /// this kernel lacks.
    pub(super) fn set_hooks(&self, hooks: &[HookStatus], missing: &[FieldStatus]) {
        let hooks: Vec<Hook> = hooks.iter().map(|status| self.describe_hook(status)).collect();
        info!("{} of {} hooks attached", hooks.iter().filter(|hook| hook.attached).count(), hooks.len());
        self.with_state(|state| state.hooks = hooks);
        for FieldStatus { structure, path, without } in missing {
            warn!("this kernel's struct {structure} has no field {path}; not reported: {without}");
        }
    }

    fn describe_hook(&self, HookStatus { name, required, state, without, missed, run_time: _ }: &HookStatus) -> Hook {
        // `set_probe` sets the metric that shows whether a probe is attached. Skip probes that the user has disabled:
        // the metric would be 0 for them, which would trigger an alert.
        if *state != HookState::Off {
            self.metrics.set_probe(name, *state == HookState::Attached, without);
        }
        self.metrics.set_probe_missed(name, *missed);
        let off_because = match state {
            HookState::Attached => None,
            HookState::Off => Some(format!("disabled; not reported: {without}")),
            HookState::Absent { why } => {
                warn!("hook {name} is not attached: {why}; not reported: {without}");
                Some(format!("{why}; not reported: {without}"))
            }
        };
        let attached = off_because.is_none();
        let disabled = *state == HookState::Off;
        Hook {
            name: (*name).to_owned(),
            required: *required,
            attached,
            disabled,
            off_because,
            missed: *missed,
            last_missed: (*missed > 0).then(clock::wall),
        }
    }

    pub(super) fn set_cgroup_problem(&self, problem: Option<&BlindMount>) {
        self.metrics.set_blind(problem.is_some());
        let blocked =
            problem.map(|problem| (problem.to_string(), self.ready.block("a cgroup mount with this node's pods")));
        let before = self.with_state(|state| std::mem::replace(&mut state.cgroup_problem, blocked));
        match (problem, before) {
            (Some(problem), None) => warn!("{problem}; {}", GapKind::Cgroup.remedy()),
            (None, Some(_)) => info!("the cgroup mount now holds all pods of this node"),
            _ => {}
        }
    }

    /// Updates the state and the run time of each probe, and how often the kernel could not run it.
    pub(super) fn update_hooks(&self, hooks: &[HookStatus]) {
        self.with_state(|state| {
            for (hook, status) in state.hooks.iter_mut().zip(hooks) {
                // Such a hook would have nothing to report, so it counts as one that waits for a load balancer.
                let is_needless =
                    state.plugin_exempts_pods && status.name.starts_with("cgroup/connect") && !hook.disabled;
                let current = if is_needless { &HookState::Attached } else { &status.state };
                if hook.attached != (*current == HookState::Attached) {
                    *hook = self.describe_hook(&HookStatus { state: current.clone(), ..*status });
                }
                if status.missed > hook.missed {
                    hook.last_missed = Some(clock::wall());
                }
                hook.missed = status.missed;
                self.metrics.set_probe_missed(status.name, status.missed);
                if !status.run_time.is_zero() {
                    self.metrics.set_probe_run_time(status.name, status.run_time);
                }
            }
        });
    }

    pub(super) fn set_events(&self, counts: &EventCounts) {
        let each = EventKind::ALL.map(|kind| (kind.name(), counts.of(kind)));
        let events = each.map(|(kind, count)| {
            self.metrics.set_events(kind, EventStage::Emitted, count.emitted);
            self.metrics.set_events(kind, EventStage::Decoded, count.decoded);
            self.metrics.set_events(kind, EventStage::Malformed, count.malformed);
            self.metrics.set_events(kind, EventStage::Lost, count.lost);
            EventCount {
                kind: kind.to_owned(),
                emitted: count.emitted,
                decoded: count.decoded,
                malformed: count.malformed,
                lost: count.lost,
            }
        });
        self.with_state(|state| {
            state.events = events.into();
            if std::mem::replace(&mut state.untracked, counts.untracked) != counts.untracked {
                state.last_untracked = Some(clock::wall());
            }
            (state.late, state.limited_drops) = (counts.recovered, counts.rate_limited);
        });
        self.metrics.set_late_and_limited(counts.recovered, counts.rate_limited);
        let RecordCounts { journal_lost, readers_skipped, .. } = self.record_counts();
        self.metrics.set_records_lost("journal", journal_lost);
        self.metrics.set_records_lost("failure-journal", self.hub.journal().lost_failures().unwrap_or(0));
        self.metrics.set_records_lost("socket", readers_skipped);
        self.metrics.set_records_lost("otlp", self.export.as_deref().map_or(0, ExportCounts::lost));
    }

    pub(super) fn add_shedding(&self, shed: Shedding) {
        self.with_state(|state| state.shed.add(shed));
    }

    pub(super) fn set_facts(&self, record: &FactsRecord, epoch: Epoch) {
        let FactsRecord { kind, objects, synced, unread, ref unread_first, at } = *record;
        // Only files have the names of Secrets. A row for them would suggest that the daemon reads Secrets.
        if kind == Kind::Secret {
            return;
        }
        let changed = epoch.at(at);
        // The alert on missing facts must not fire because an older role lacks a kind that the daemon can do without.
        let is_optional = ObjectKind::ALL.into_iter().any(|object| object.is_optional() && object.fact_kind() == kind);
        if synced || !is_optional {
            self.metrics.set_facts(kind, objects, synced, changed);
        }
        self.metrics.set_partly_read(kind, unread);
        let unread_first = unread_first.iter().map(ToString::to_string).collect();
        self.with_state(|state| {
            state.facts.insert(kind, KnownFacts { objects, synced, changed, unread, unread_first })
        });
    }

    pub(super) fn set_mesh(&self, index: &Index) {
        let version =
            |istiod: &ControlPlane| IstioVersion { revision: istiod.revision.clone(), version: istiod.version.clone() };
        let istio = index.control_planes().map(version).collect();
        self.with_state(|state| {
            state.istio = istio;
            state.plugin_exempts_pods = index.balances_only_nodes();
            let has_changed = state.mesh.update(index, self.facts_files.get().is_some());
            let Some(known) = state.facts.get(&Kind::MeshConfig).filter(|known| known.synced) else { return };
            let problem = state.mesh.problem();
            // The alert on missing facts must fire for an unknown mesh configuration too.
            self.metrics.set_facts(Kind::MeshConfig, known.objects, problem.is_none(), known.changed);
            if let Some(problem) = problem.filter(|_| has_changed) {
                warn!("{problem}; see `mesh-tracer status`");
            }
        });
    }

    pub(super) fn set_unenforced_policies(&self, unenforced: Option<&UnenforcedPolicies>) {
        self.with_state(|state| state.unenforced = unenforced.cloned());
    }

    /// Notes a change of the facts that the engine will get.
    pub(super) fn note_change(&self, delta: &Delta) {
        self.with_state(|state| state.mesh.note_change(delta));
    }

    pub(super) fn set_watch_state(&self, watched: WatchedCollection, watch_state: WatchState) {
        let is_on_demand = matches!(watched.scope, WatchScope::Namespace(_) | WatchScope::Lookups);
        // `mesh-tracer status` prints one line for each kind, which normally shows the state of the kind's main watch.
        // With facts on demand, a kind can also have watches of single namespaces, and look-ups of pods. Store the
        // state of such an extra watch or look-up only while it has a problem. If its healthy state were stored too,
        // the line could show that state instead of the main watch's state.
        self.with_state(|state| match watch_state.problem() {
            None if is_on_demand || watch_state == WatchState::Ended => state.watched.remove(&watched),
            _ => state.watched.insert(watched, watch_state),
        });
    }

    /// Removes the states of a namespace's watches, after the daemon has stopped watching the namespace.
    pub(super) fn forget_namespace(&self, namespace: &str) {
        let scope = WatchScope::Namespace(namespace.to_owned());
        self.with_state(|state| state.watched.retain(|watched, _| watched.scope != scope));
    }

    /// Counts an object that could not be read.
    pub(super) fn count_unreadable(&self, object: ObjectRef) {
        let kind = object.kind.fact_kind();
        self.update_unreadable(|objects| {
            objects.add(object);
            self.metrics.set_unreadable(kind, objects.count_total(kind));
        });
    }

    pub(super) fn update_unreadable(&self, update: impl FnOnce(&mut UnreadableObjects)) {
        self.with_state(|state| update(&mut state.unreadable));
    }

    /// Counts a Kubernetes Event. If it could not be written, `written` is an `Err` with the reason.
    pub(super) fn count_kubernetes_event(&self, written: Result<(), String>) {
        self.with_state(|state| {
            let events = state.kubernetes_events.get_or_insert_default();
            match &written {
                Ok(()) => events.written += 1,
                Err(_) => events.failed += 1,
            }
            events.why = written.err();
        });
    }

    pub(super) fn set_activity(&self, activity: ActivityByKind) {
        // `set` cannot fail, because the thread `cluster` calls this method only once.
        let _ = self.activity.set(activity);
    }

    pub(super) fn set_facts_files(&self, paths: &[PathBuf]) {
        let absolute =
            |path: &PathBuf| std::path::absolute(path).unwrap_or_else(|_| path.clone()).display().to_string();
        // `set` cannot fail, because the daemon calls this method only once.
        let _ = self.facts_files.set(paths.iter().map(absolute).collect());
    }

    /// Updates the metrics that show how much the API server has sent, and when it last sent something.
    pub(super) fn update_received(&self, epoch: Epoch) {
        for (kind, activity) in self.activity.get().into_iter().flatten() {
            if let Some(heard) = activity.last_received() {
                self.metrics.set_received(kind.fact_kind(), epoch.at(heard), activity.bytes());
            }
        }
    }

    pub(super) fn report(&self) -> Status {
        let now = clock::wall();
        let usage = ProcessUsage::now().unwrap_or_default();
        let (hooks, events) = self.with_state(|state| (state.hooks.clone(), state.events.clone()));
        let (untracked, late, limited_drops) =
            self.with_state(|state| (state.untracked, state.late, state.limited_drops));
        let facts = self.facts_status(now);
        Status {
            version: VERSION.to_owned(),
            program: concat!("mesh-tracer ", env!("CARGO_PKG_VERSION")).to_owned(),
            node: self.origin.node.clone(),
            kernel: self.kernel.clone(),
            pid: std::process::id(),
            started: self.origin.started,
            time: now,
            ready: self.ready.is_ready(),
            waiting_for: self.ready.waiting_for(),
            cgroup_problem: self.with_state(|state| state.cgroup_problem.as_ref().map(|(problem, _)| problem.clone())),
            hooks,
            events,
            behind_seconds: Some(Ktime(self.behind.load(Relaxed)))
                .filter(|reached| reached.0 != 0)
                .map(|reached| clock::ktime().since(reached).as_secs()),
            untracked_sockets: untracked,
            last_untracked: self.with_state(|state| state.last_untracked),
            late_events: late,
            limited_drop_events: limited_drops,
            shed: self.with_state(|state| state.shed.pods().to_vec()),
            facts,
            facts_files: self.facts_files.get().cloned().unwrap_or_default(),
            istio: self.with_state(|state| state.istio.iter().cloned().collect()),
            records: RecordCounts { oldest: self.hub.oldest(), ..self.record_counts() },
            journal_since: self.hub.journal().journal_since(),
            journal_error: self.journal.as_deref().and_then(JournalCounts::error),
            failures_since: Some(self.hub.failures_since()),
            restarts: self.journal.as_deref().map_or_default(JournalCounts::restarts),
            kubernetes_events: self.with_state(|state| state.kubernetes_events.clone()),
            export: self.export.as_deref().map(ExportCounts::status),
            memory: MemoryUsage { rss_anon_bytes: usage.rss_anon, rss_bytes: usage.rss },
        }
    }

    fn facts_status(&self, now: Timestamp) -> Vec<FactsStatus> {
        let ago = |then: i64| now.as_second().saturating_sub(then).try_into().unwrap_or_default();
        let time = clock::ktime();
        let heard = |kind| {
            let last_heard = |(object, activity): (&ObjectKind, &Arc<WatchActivity>)| {
                (object.fact_kind() == kind).then(|| activity.last_received())?
            };
            Some(time.since(self.activity.get()?.iter().find_map(last_heard)?).as_secs())
        };
        self.with_state(|state| {
            let mut kinds: BTreeSet<Kind> = state.facts.keys().copied().collect();
            kinds.extend(state.watched.keys().map(|watched| watched.kind.fact_kind()));
            let status_of = |kind| {
                let known = state.facts.get(&kind);
                // A kind may have several watches. If one of them has a problem, report that watch.
                let states = state.watched.iter().filter(|(watched, _)| watched.kind.fact_kind() == kind);
                let is_withheld = |state: &WatchState| matches!(state, WatchState::Withheld { .. });
                let worst = states.max_by_key(|(_, state)| (state.problem().is_some(), !is_withheld(state)));
                let mut status = FactsStatus {
                    kind: kind.code().to_owned(),
                    objects: known.map_or(0, |known| known.objects as u64),
                    synced: known.is_some_and(|known| known.synced),
                    age_seconds: known.map(|known| ago(known.changed.as_second())),
                    state: worst.map(|(_, state)| state.code().to_owned()),
                    why: worst.and_then(|(watched, state)| describe_problem(watched, state)),
                    heard_seconds: heard(kind),
                    malformed: state.unreadable.count_total(kind),
                    unreadable: Some(state.unreadable.count_current(kind)),
                    last_unreadable: state.unreadable.last_removed(kind),
                    partly_read: known.map_or(0, |known| known.unread as u64),
                    unread: known.map_or_default(|known| known.unread_first.clone()),
                    commands: Vec::new(),
                    revisions: Vec::new(),
                    notes: Vec::new(),
                };
                if kind == Kind::MeshConfig {
                    state.mesh.describe(&mut status, &state.watched);
                }
                optional_kinds::describe(kind, &mut status, &state.watched, state.unenforced.as_ref());
                status
            };
            kinds.into_iter().map(status_of).collect()
        })
    }

    /// Returns the summary that the daemon logs when it stops.
    pub(super) fn summary(&self) -> String {
        let lost: u64 = self.with_state(|state| state.events.iter().map(|event| event.lost + event.malformed).sum());
        let RecordCounts { made, journal_written, journal_lost, .. } = self.record_counts();
        format!(
            "{made} records, {journal_written} written to the journal, {journal_lost} not written, {lost} kernel events lost"
        )
    }

    /// Returns the counts, with `oldest` set to `None`. Finding the oldest record takes a scan of the whole backlog, so
    /// only `report` does it.
    fn record_counts(&self) -> RecordCounts {
        let journal = |count: fn(&JournalCounts) -> &AtomicU64| {
            self.journal.as_deref().map_or(0, |counts| count(counts).load(Relaxed))
        };
        RecordCounts {
            made: self.records.load(Relaxed),
            journal_written: journal(|counts| &counts.written),
            journal_lost: journal(|counts| &counts.lost),
            readers: self.hub.readers.load(Relaxed),
            readers_dropped: self.hub.dropped.load(Relaxed),
            readers_skipped: self.hub.skipped.load(Relaxed),
            complete_since: self.hub.complete_since(),
            oldest: None,
        }
    }

    fn with_state<T>(&self, update: impl FnOnce(&mut StatusData) -> T) -> T {
        update(&mut self.state.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Describes the problem of a watch, if it has one.
fn describe_problem(watched: &WatchedCollection, state: &WatchState) -> Option<String> {
    let is_istiod = watched.kind.fact_kind() == Kind::ControlPlane;
    let assumes_defaults = is_istiod && matches!(state, WatchState::Forbidden { .. });
    let consequence =
        if assumes_defaults { "; until this is fixed, istiod's default settings are assumed" } else { "" };
    Some(format!("{watched}: {}{consequence}", state.problem()?))
}
