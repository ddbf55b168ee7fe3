//! The engine's thread. It takes messages from all sources, passes them to the engine as inputs, and passes the records
//! to the sinks. No other thread uses the engine.

use super::answers;
use super::cluster::ToCluster;
use super::lag::{LagWatch, find_progress};
use super::scope::ScopeUpdater;
use super::status::DaemonStatus;
use crate::lifecycle::{ReadinessBlock, spawn_with_runtime};
use crate::memory_plan::{MemoryGovernor, MemoryPlan};
use crate::server::socket::EngineQuestion;
use crate::sink::RecordHub;
use crate::sink::journal::JournalQueue;
use crate::sink::metrics::FlowMetrics;
use crate::sink::otlp::RecordExporter;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::runtime::Builder;
use tokio::sync::Notify;
use tokio::sync::mpsc::Receiver;
use tokio::sync::oneshot;
use tracer_api::{JsonLine, Loss, Origin, Shedding};
use tracer_engine::record::Record;
use tracer_engine::socket::KernelEvent;
use tracer_engine::{Engine, Input};
use tracer_istio::impact::Peer;
use tracer_istio::mesh::facts::ObjectKey;
use tracer_istio::mesh::index::{FactRequest, Index};
use tracer_istio::net::Ktime;
use tracer_objects::{ClusterChange, Relist};
use tracer_probes::BATCH_PERIOD;
use tracer_recording::aggregate::{Emit, FlowAggregator};
use tracer_recording::answers::{explain, locate_pods};
use tracer_recording::fold::RecordFolder;
use tracer_recording::inventory::SharedInventory;
use tracer_recording::output::OutputRecord;
use tracer_recording::tape::{TapeInput, TapeRecorder};
use tracer_recording::waiting::WaitingProblems;
use tracer_system::clock::{self, Epoch};
use tracer_system::memory;
use tracing::{info, warn};

/// A message to the engine's thread.
#[derive(Debug)]
pub(super) enum EngineMessage {
    Events(Vec<KernelEvent>),
    /// All kernel events up to this time have been sent. The task that reads the ring buffer (`ProbeForwarder`) sends
    /// this message after the engine's thread has signalled `EngineThread::catch_up`.
    CaughtUp(Ktime),
    Facts {
        changes: Vec<ClusterChange>,
        /// Set for the message that completes the initial facts. The daemon is not ready until the engine has applied
        /// `changes` and dropped this value.
        block: Option<ReadinessBlock>,
    },
    /// The names of all objects that a watch found in a relist. If the watch reported an object earlier and its name is
    /// missing here, the object was deleted.
    Relist(Relist),
    /// The number of kernel events that were lost since the last message of this kind.
    Lost(u64),
    Ask(EngineQuestion, oneshot::Sender<JsonLine>),
}

#[derive(Debug)]
pub(super) struct EngineThread {
    engine: Engine,
    scope: ScopeUpdater,
    tape: Option<TapeRecorder>,
    sinks: RecordSinks,
    /// The latest time of any input.
    latest: Ktime,
    /// Asks the `ProbeForwarder` to send all events that are still in the ring buffer, followed by `CaughtUp`.
    ///
    /// The engine's thread makes this request after a deadline has passed, such as the deadline for a flow's verdict.
    /// Events from before the deadline may still be in the ring buffer, so the thread waits for `CaughtUp` before it
    /// acts on the deadline.
    catch_up: Arc<Notify>,
    /// Whether the engine waits for `CaughtUp`.
    is_catching_up: bool,
    /// When the next batch of events is expected. It advances the time, so the thread asks for no events before it.
    /// Without events, this keeps the deadlines of earlier flows from waking the thread one by one.
    next_batch: Ktime,
    postponed: Vec<PostponedQuestion>,
    memory: MemoryGovernor,
    lag: LagWatch,
}

/// A question that arrived on the daemon's socket and needs facts on demand. It waits here until these facts are read.
#[derive(Debug)]
struct PostponedQuestion {
    question: EngineQuestion,
    sender: oneshot::Sender<JsonLine>,
    /// At this time the question is answered, even if facts are still missing.
    deadline: Ktime,
}

/// How long a question waits for requested facts. This must be shorter than `SOCKET_TIMEOUT`, after which the client
/// stops waiting for the answer.
const MAX_WAIT_FOR_FACTS: Duration = Duration::from_secs(3);

/// The time that an event usually needs to get from the kernel to the engine's thread. After a deadline has passed, the
/// thread waits this long before it acts, so that the events from before the deadline can arrive.
const EVENT_DELAY: Duration = Duration::from_millis(20);
/// The longest time that the thread sleeps. It must wake up regularly, because `/livez` fails if the engine is inactive
/// for ten seconds.
const IDLE: Duration = Duration::from_secs(1);

impl EngineThread {
    pub(super) fn new(
        engine: Engine,
        scope: ScopeUpdater,
        tape: Option<TapeRecorder>,
        sinks: RecordSinks,
        catch_up: Arc<Notify>,
        plan: MemoryPlan,
        lag: LagWatch,
    ) -> Self {
        info!("staying within {} MiB of memory", plan.limit >> 20);
        let (latest, memory) = (clock::ktime(), MemoryGovernor::new(plan));
        Self {
            engine,
            scope,
            tape,
            sinks,
            latest,
            catch_up,
            is_catching_up: false,
            next_batch: latest,
            postponed: Vec::new(),
            memory,
            lag,
        }
    }

    /// Starts the thread, which runs until all senders are dropped.
    pub(super) fn start(mut self, mut messages: Receiver<EngineMessage>) -> io::Result<JoinHandle<()>> {
        // A timer of the shared runtime would wake one of its workers whenever it is set.
        let runtime = Builder::new_current_thread().enable_time().build()?;
        spawn_with_runtime("engine", runtime, move |runtime| {
            self.trim_memory();
            loop {
                if let Ok(message) = messages.try_recv() {
                    self.handle_message(message);
                    continue;
                }
                let wait = self.time_until_tick(clock::ktime());
                match runtime.block_on(async { tokio::time::timeout(wait, messages.recv()).await }) {
                    Ok(Some(message)) => self.handle_message(message),
                    Ok(None) => break,
                    Err(_) => self.handle_timeout(),
                }
            }
            self.finish();
        })
    }

    fn next_tick(&self) -> Option<Ktime> {
        [self.engine.next_tick(), self.sinks.next_tick()].into_iter().flatten().min()
    }

    fn next_catch_up(&self) -> Option<Ktime> {
        self.next_tick().filter(|_| !self.is_catching_up).map(|due| due.max(self.next_batch) + EVENT_DELAY)
    }

    fn time_until_tick(&self, now: Ktime) -> Duration {
        self.next_catch_up().map_or(IDLE, |due| due.since(now).min(IDLE))
    }

    fn handle_message(&mut self, message: EngineMessage) {
        self.sync_wall_clock();
        match message {
            EngineMessage::Events(events) => {
                let last = events.iter().map(KernelEvent::at).max().unwrap_or_default();
                self.latest = self.latest.max(last);
                if let Some(reached) = find_progress(&events) {
                    self.lag.note(reached, clock::ktime(), &self.sinks.status);
                }
                for event in events {
                    if self.scope.is_of_other_node(&self.engine, &event) {
                        continue;
                    }
                    self.record(|| TapeInput::Kernel(event.clone()));
                    self.handle(event.into());
                }
                // Advance the engine's time only to the last event, not to the current time. Newer events may still be
                // in the queue, and a deadline must not expire before the engine has seen the events that precede it.
                self.tick_if_due(last);
                self.sinks.status.count_batch();
                self.next_batch = clock::ktime() + BATCH_PERIOD;
            }
            EngineMessage::CaughtUp(at) => {
                (self.is_catching_up, self.next_batch) = (false, clock::ktime() + BATCH_PERIOD);
                self.lag.note(at, clock::ktime(), &self.sinks.status);
                self.tick_if_due(Ktime(at.0.saturating_sub(EVENT_DELAY.as_nanos() as u64)));
            }
            EngineMessage::Facts { changes, block } => {
                self.apply_changes(changes);
                // A mount without the pods must block the readiness before the facts release it.
                self.refresh_scope(clock::ktime());
                if block.is_some() {
                    // The initial facts are complete. Reading them has left much unused memory in the heap.
                    memory::release_free();
                }
                self.answer_postponed();
            }
            EngineMessage::Relist(relist) => {
                let gone = ClusterChange::deletions(&relist, self.engine.index());
                self.apply_changes(gone);
                memory::release_free();
            }
            EngineMessage::Lost(count) => {
                // The loss gets the timestamp of the latest input. A later time could let deadlines expire before the
                // engine counts the loss. The engine would then make verdicts without knowing that events are missing.
                let at = self.latest;
                self.sinks.report_loss(at, count);
                self.record(|| TapeInput::Lost { at, count });
                self.handle(Input::Lost { at, count });
            }
            EngineMessage::Ask(question, sender) => {
                let deadline = clock::ktime() + MAX_WAIT_FOR_FACTS;
                self.answer(PostponedQuestion { question, sender, deadline });
                return;
            }
        }
        self.finish_step(clock::ktime());
    }

    /// Applies the changes that are new to the engine. A relist repeats many objects that the engine already knows, and
    /// these are skipped.
    fn apply_changes(&mut self, changes: Vec<ClusterChange>) {
        let at = clock::ktime();
        self.latest = self.latest.max(at);
        for change in changes {
            if change.is_new_to(self.engine.index()) {
                let ClusterChange { event, delta } = change;
                self.scope.apply(at, &delta);
                self.record(|| TapeInput::Cluster { at, event });
                self.handle(Input::Facts { at, delta });
            }
        }
        self.sinks.status.set_mesh(self.engine.index());
    }

    /// Answers a question. If facts are missing, requests them and postpones the question.
    fn answer(&mut self, postponed: PostponedQuestion) {
        // The index holds the engine's facts. Whenever a simulation needs a fact that is missing, the index stores a
        // request for that fact. Discard the requests of earlier simulations, so that only the requests of this
        // question are collected below. The engine keeps its own requests apart.
        self.engine.index().take_requests();
        let answer = match &postponed.question {
            EngineQuestion::Explain(record) => {
                record.flow().map(|flow| explain(self.engine.index_mut(), flow, self.sinks.origin()).to_line())
            }
            EngineQuestion::Fix(calls) => Some(answers::find_fixes(&mut self.engine, calls, self.latest)),
            EngineQuestion::Survey(query) => {
                Some(answers::survey(&mut self.engine, query, self.latest, self.sinks.epoch()))
            }
            EngineQuestion::Locate(names) => Some(locate_pods(self.engine.index(), names).to_line()),
        };
        let requests = self.engine.index().take_requests();
        if !requests.is_empty() && clock::ktime() < postponed.deadline {
            for request in requests {
                self.sinks.request_facts(request, IpAddr::V4(Ipv4Addr::UNSPECIFIED));
            }
            self.postponed.push(postponed);
        } else if let Some(answer) = answer {
            // An error means that the client no longer waits for the answer.
            let _ = postponed.sender.send(answer);
        }
    }

    /// Tries again to answer the questions that waited for facts.
    fn answer_postponed(&mut self) {
        for postponed in std::mem::take(&mut self.postponed) {
            self.answer(postponed);
        }
    }

    fn handle_timeout(&mut self) {
        self.sync_wall_clock();
        let now = clock::ktime();
        if self.next_catch_up().is_some_and(|due| due <= now) {
            self.is_catching_up = true;
            self.catch_up.notify_one();
        }
        // No input waits, so the engine is up to date.
        self.lag.note(now, now, &self.sinks.status);
        self.sinks.report_progress(now);
        self.finish_step(now);
    }

    /// Does what is due after each message or timeout.
    fn finish_step(&mut self, now: Ktime) {
        self.refresh_scope(now);
        if self.postponed.iter().any(|postponed| postponed.deadline <= now) {
            self.answer_postponed();
        }
        let before = self.memory.flow_memory();
        if self.memory.is_trim_due(now, self.engine.count_flow_bytes(), MemoryPlan::read_used) {
            let after = self.memory.flow_memory();
            if after < before && after <= self.engine.count_flow_bytes() {
                warn!("short of memory: flows get only {} MiB, so some are only counted; raise the limit", after >> 20);
            }
            self.trim_memory();
        }
        self.flush(now);
    }

    /// Gives the engine its memory for flows, and returns all unused memory to the kernel.
    fn trim_memory(&mut self) {
        let flow_memory = self.memory.flow_memory();
        self.record(|| TapeInput::Trim { flow_memory });
        self.handle(Input::Trim { flow_memory });
        self.sinks.metrics.shrink();
        memory::release_free();
    }

    fn refresh_scope(&mut self, now: Ktime) {
        if self.scope.refresh(now) {
            let is_blind = self.scope.mount_problem().is_some();
            self.sinks.status.set_cgroup_problem(self.scope.mount_problem());
            self.sinks.inventory.lock().set_blind(is_blind);
            self.record(|| TapeInput::Blind(is_blind));
            self.handle(Input::Blind(is_blind));
        }
    }

    /// Emits a record for each flow that was not reported yet, with a verdict based on the evidence so far. Then ends
    /// the tape.
    fn finish(mut self) {
        self.sync_wall_clock();
        self.tick(clock::ktime());
        let Self { engine, sinks, tape, latest, .. } = &mut self;
        engine.drain(&mut |record: Record| sinks.take(record));
        sinks.drain();
        sinks.flush(*latest);
        sinks.finish_journal(*latest);
        if let Some(tape) = tape.take() {
            tape.finish();
        }
    }

    /// If the wall clock was changed, adjusts the times of new records and writes the change to the tape.
    fn sync_wall_clock(&mut self) {
        let now = Epoch::now();
        // A thread that loses its CPU between reading the two clocks sees a change too, but only once.
        if !now.is_close_to(self.sinks.epoch()) && now.is_close_to(Epoch::now()) {
            self.record(|| TapeInput::Clock(now.at(Ktime(0))));
            self.sinks.set_epoch(now);
        }
    }

    fn flush(&mut self, now: Ktime) {
        self.sinks.remember_clients(self.engine.index());
        self.sinks.status.set_unenforced_policies(self.engine.unenforced_policies());
        self.sinks.flush(now);
        self.sinks.report_progress(self.latest);
        if let Some(tape) = &mut self.tape {
            tape.flush();
        }
    }

    fn tick_if_due(&mut self, now: Ktime) {
        if self.next_tick().is_some_and(|due| due <= now) {
            self.tick(now);
        }
    }

    fn tick(&mut self, now: Ktime) {
        self.latest = self.latest.max(now);
        self.record(|| TapeInput::Tick(now));
        self.handle(Input::Tick(now));
        self.sinks.tick(now);
    }

    fn record(&mut self, input: impl FnOnce() -> TapeInput) {
        if let Some(tape) = &mut self.tape {
            tape.record(input());
        }
    }

    fn handle(&mut self, input: Input) {
        let Self { engine, sinks, .. } = self;
        engine.handle(input, &mut |record: Record| sinks.take(record));
    }
}

/// All sinks, as the engine's thread uses them. Metrics are updated immediately, and count every record. The journal
/// and the readers get records in batches, through queues. A full queue never delays the engine.
#[derive(Debug)]
pub(super) struct RecordSinks {
    metrics: FlowMetrics,
    hub: Arc<RecordHub>,
    journal: Option<JournalQueue>,
    exporter: Option<RecordExporter>,
    to_cluster: ToCluster,
    status: Arc<DaemonStatus>,
    inventory: SharedInventory,
    /// The client workloads for which the inventory needs a current example pod, each with the name of one of its pods.
    /// `remember_clients` looks these pods up, and stores them in the inventory.
    new_clients: Vec<(Peer, ObjectKey)>,
    aggregator: FlowAggregator,
    waiting: WaitingProblems,
    batch: Vec<Arc<OutputRecord>>,
    epoch: Epoch,
}

impl RecordSinks {
    pub(super) fn new(
        metrics: FlowMetrics,
        hub: Arc<RecordHub>,
        journal: Option<JournalQueue>,
        to_cluster: ToCluster,
        status: Arc<DaemonStatus>,
        inventory: SharedInventory,
        epoch: Epoch,
    ) -> Self {
        let (aggregator, new_clients, batch) = (FlowAggregator::new(), Vec::new(), Vec::new());
        let (exporter, waiting) = (None, WaitingProblems::default());
        Self {
            metrics,
            hub,
            journal,
            exporter,
            to_cluster,
            status,
            inventory,
            new_clients,
            aggregator,
            waiting,
            batch,
            epoch,
        }
    }

    /// Adds the export by OpenTelemetry to the sinks.
    pub(super) fn export_to(&mut self, exporter: RecordExporter) {
        self.exporter = Some(exporter);
    }

    /// Returns the epoch that converts the kernel times of records into dates.
    fn epoch(&self) -> Epoch {
        self.epoch
    }

    fn set_epoch(&mut self, epoch: Epoch) {
        self.epoch = epoch;
    }

    fn origin(&self) -> &Origin {
        self.status.origin()
    }

    fn take(&mut self, record: Record) {
        self.metrics.record(&record);
        let epoch = self.epoch;
        if let (Record::Flow(flow) | Record::Failure(flow), Some(events)) = (&record, &mut self.to_cluster.events) {
            events.take(flow, epoch);
        }
        if let (Record::Flow(flow) | Record::Failure(flow), Some(demands)) = (&record, &mut self.to_cluster.demands) {
            demands.report_use(flow);
        }
        if let (Record::Flow(flow), Some(exporter)) = (&record, &mut self.exporter) {
            exporter.count_flow(flow);
        }
        if let Record::Flow(flow) = &record
            && let Some(pod) = self.inventory.add_flow(flow, epoch.at(flow.at))
        {
            self.new_clients.push((Peer::new(flow.client.ip, &flow.client.identity), pod));
        }
        match record {
            Record::Flow(flow) => self.aggregate(|aggregator, emit| aggregator.take_flow(flow, emit)),
            Record::Connecting(flow) => self.aggregate(|aggregator, emit| aggregator.take_interim(flow, emit)),
            Record::Failure(failure) => self.aggregate(|aggregator, emit| aggregator.take_failure(failure, emit)),
            Record::Shed(record) => {
                let shed = Shedding::new(&record, epoch);
                self.status.add_shedding(shed.clone());
                self.inventory.lock().add_shedding(shed);
                self.batch.push(OutputRecord::from_shed(record, self.status.origin(), epoch));
            }
            // Only the metrics need these.
            Record::End(_) | Record::Drops(_) => {}
            Record::Facts(facts) => self.status.set_facts(&facts, epoch),
            Record::Request { request, pod } => self.request_facts(request, pod),
        }
    }

    /// Requests facts. `pod` is the address of the pod whose connection needs them. It is 0.0.0.0 if the facts are
    /// needed to answer an `EngineQuestion`.
    fn request_facts(&self, request: FactRequest, pod: IpAddr) {
        if let Some(demands) = &self.to_cluster.demands {
            demands.request(request, pod);
        }
    }

    /// Copies one pod of each new client workload into the inventory. `impact` needs a pod to simulate the workload's
    /// calls, but all of the workload's pods may be gone by the time `impact` runs.
    fn remember_clients(&mut self, index: &Index) {
        for (client, pod) in self.new_clients.drain(..) {
            if let Some(pod) = index.pod(&pod) {
                self.inventory.set_client_pod(&client, pod);
            }
        }
    }

    fn next_tick(&self) -> Option<Ktime> {
        [self.aggregator.next_tick(), self.hub.next_fold()].into_iter().flatten().min()
    }

    /// Emits the aggregated records that are due. An aggregated record stands for many similar flows of one pod. The
    /// caller also writes `now` to the tape, as `TapeInput::Tick`. A replay therefore ticks at the same times, and
    /// emits the same lines as the daemon.
    fn tick(&mut self, now: Ktime) {
        self.aggregate(|aggregator, emit| aggregator.tick(now, emit));
        self.publish();
        if let Some(journal) = &mut self.journal {
            self.hub.emit_folds(|folder, out| folder.tick(now, out)).iter().for_each(|record| journal.push(record));
        }
    }

    /// Emits all aggregated records.
    fn drain(&mut self) {
        self.aggregate(FlowAggregator::drain);
        if let Some(exporter) = &mut self.exporter {
            exporter.export_summaries(self.status.origin(), self.epoch);
        }
    }

    fn aggregate(&mut self, update: impl FnOnce(&mut FlowAggregator, &mut Emit<'_>)) {
        let Self { aggregator, status, batch, epoch, .. } = self;
        update(aggregator, &mut |flow, repeated| {
            status.count_record();
            batch.push(OutputRecord::from_flow(flow, repeated, status.origin(), *epoch));
        });
    }

    fn report_loss(&mut self, at: Ktime, events: u64) {
        let loss = Loss { events, records: 0 };
        self.batch.push(OutputRecord::from_loss(at, loss, self.status.origin(), self.epoch));
    }

    /// Lets the journal note what it would lack after a kill. The engine has read its inputs up to `now`.
    fn report_progress(&mut self, now: Ktime) {
        let Self { journal, aggregator, hub, epoch, .. } = self;
        if let Some(journal) = journal {
            journal.report_progress(now, *epoch, || (aggregator.waiting_since(), hub.folded_since()));
        }
    }

    fn finish_journal(&mut self, now: Ktime) {
        if let Some(journal) = self.journal.take() {
            journal.finish(self.hub.emit_folds(RecordFolder::drain), self.epoch.at(now));
        }
    }

    fn publish(&mut self) {
        let waiting = self.waiting.refresh(&self.aggregator, self.status.origin(), self.epoch);
        // The hub comes first: `RecordHub::search` relies on a journal that is never ahead of the hub.
        let stored = self.hub.publish_with_waiting(&self.batch, waiting);
        if let Some(journal) = &mut self.journal {
            for record in &stored {
                journal.push(record);
            }
        }
        if let Some(exporter) = &mut self.exporter {
            self.batch.iter().for_each(|record| exporter.push(record));
        }
        self.batch.clear();
    }

    fn flush(&mut self, now: Ktime) {
        self.publish();
        if let Some(exporter) = &mut self.exporter {
            exporter.flush(now, self.status.origin(), self.epoch);
        }
        self.metrics.tick(now);
        self.status.set_engine_active(now);
    }
}
