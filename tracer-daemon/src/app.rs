//! The daemon: it starts all parts, and connects them with bounded channels.
//!
//! Events from the probes and facts about the cluster go to the engine's thread, and the engine sends records to the
//! sinks. On shutdown, the sources of events and facts stop first, then the engine, then the sinks, so that nothing is
//! lost.
//!
//! These parts have threads of their own: the reader of the probes, the engine, the watches of the API server, the journal,
//! the failure journal, the tape, the writer of the inventory file, and the compression of exported records. All other
//! parts are tokio tasks.

mod answers;
mod cluster;
mod engine;
mod lag;
mod probes;
mod scope;
mod status;

use crate::config::{DaemonConfig, ExportConfig, FactsConfig, JournalConfig};
use crate::lifecycle::{Readiness, StopSignal};
use crate::server::http::HttpState;
use crate::server::socket::{self, DaemonSocket, EngineQuestion, PendingAnswer, SocketFile, SocketState};
use crate::sink::RecordHub;
use crate::sink::journal::Journal;
use crate::sink::metrics::{self, MetricsOptions};
use crate::sink::otlp::{self, ExportCounts, ExportTasks};
use cluster::{ClusterForwarder, ConnectResult, FactDemands, FileFactsForwarder, ToCluster, event_queue};
use engine::{EngineMessage, EngineThread, RecordSinks};
use lag::LagWatch;
use probes::{ProbeForwarder, ProbeThread};
use scope::ScopeUpdater;
use status::DaemonStatus;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::thread::JoinHandle as Thread;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::JoinHandle as Task;
use tracer_api::Origin;
use tracer_engine::{Engine, EngineConfig};
use tracer_istio::mesh::facts::Delta;
use tracer_istio::net::Ktime;
use tracer_kube::event::EventWriter;
use tracer_kube::watch::{ApiTarget, ClusterWatch};
use tracer_objects::ClusterChange;
use tracer_probes::{ConntrackWatch, ProbeError};
use tracer_program::exit::CommandError;
use tracer_program::http_listener::HttpListener;
use tracer_recording::inventory::file::{InventoryError, InventoryWriter};
use tracer_recording::inventory::{self, Inventory, MAX_CONNECTIONS, SharedInventory};
use tracer_recording::output::OutputRecord;
use tracer_recording::tape::{TapeFile, TapeHeader, TapeRecorder};
use tracer_system::clock::{self, Epoch};
use tracer_system::process;
use tracing::{error, info, warn};

/// The number of messages that may wait for the engine. One message has up to 120 KiB of events. While the
/// queue is full, events wait in the kernel's ring buffer. If the ring buffer is full too, new events are lost, and the
/// probes count them.
const MESSAGES: usize = 32;

/// How long the daemon waits to become ready before it lets readers connect to its socket. After this timeout, readers
/// can connect even if the daemon is not ready, so that `mesh-tracer status` can show what the daemon is waiting for.
const READY_TIMEOUT: Duration = Duration::from_secs(5);

/// A running daemon. To end it, set its `StopSignal` and call `finish`.
#[derive(Debug)]
pub struct Daemon {
    publishing: Task<()>,
    probes: Task<Result<(), ProbeError>>,
    probe_thread: ProbeThread,
    facts: FactsTask,
    /// The result of the first attempt to connect to the API server. `None` if the facts come from files, or if
    /// `wait_for_error` has already taken it.
    connected: Option<ConnectResult>,
    engine: Thread<()>,
    journal: Option<Thread<()>>,
    tape: Option<Thread<()>>,
    inventory: Option<InventoryWriter>,
    export: Option<ExportTasks>,
    socket: Task<()>,
    http: Task<()>,
    hub: Arc<RecordHub>,
    status: Arc<DaemonStatus>,
}

/// The part that sends facts to the engine.
#[derive(Debug)]
enum FactsTask {
    Files(Task<()>),
    Cluster(Thread<()>),
}

/// The source of the facts, before the `FactsTask` starts. If the facts come from files, the files have already been
/// read at this point. An invalid file is therefore reported before any probe is attached.
enum OpenedFacts {
    Files(FileFactsForwarder, Vec<ClusterChange>),
    Cluster(ApiTarget, ClusterWatch),
}

impl OpenedFacts {
    /// Returns the facts that are already known.
    fn initial(&self) -> Vec<&Delta> {
        match self {
            OpenedFacts::Files(_, changes) => changes.iter().map(|change| &change.delta).collect(),
            OpenedFacts::Cluster(..) => Vec::new(),
        }
    }
}

impl Daemon {
    /// Starts the daemon. It binds its addresses and opens all files before it attaches the probes. A wrong setting is
    /// therefore reported before anything is traced. A journal or an export that does not work only degrades the
    /// daemon, and its status says so.
    ///
    /// This function does not wait for the API server, because the ring buffer of the probes could fill up meanwhile.
    /// If the API server refuses the daemon, `wait_for_error` returns the error.
    pub async fn start(config: DaemonConfig, stop: &StopSignal) -> Result<Self, CommandError> {
        let DaemonConfig {
            node,
            facts,
            istio,
            mut probes,
            conntrack_stats,
            engine,
            memory,
            scope,
            journal,
            inventory,
            tape,
            listen,
            socket,
            events,
            otlp,
        } = config;
        let origin = Arc::new(Origin { node, started: clock::wall() });
        let ready = Readiness::new();
        let facts_block = ready.block("the facts");
        let probes_block = ready.block("the probes");

        let socket = DaemonSocket::bind(&socket).map_err(CommandError::unavailable)?;
        let listener = HttpListener::bind(listen).await.map_err(CommandError::unavailable)?;
        let fold = journal.as_ref().and_then(|journal| journal.fold);
        let journal = journal.map(|JournalConfig { target, size, fold: _ }| {
            Journal::open_or_retry_later(&target, size).with_failure_journal(size)
        });

        let kernel = process::kernel_release();
        let epoch = Epoch::now();
        let on_demand = facts.is_on_demand();
        let tape = tape.as_deref().map(TapeFile::create).transpose().map_err(CommandError::unavailable)?;
        let (flow_metrics, daemon_metrics, exposition) = metrics::register(&MetricsOptions {
            max_series: MetricsOptions::MAX_SERIES,
            started: origin.started,
            kernel: kernel.clone(),
            node: origin.node.clone(),
        });
        let hub = RecordHub::with_journal(Arc::clone(&origin), journal.as_ref().map_or_default(Journal::files));
        let earlier = journal.as_ref().map_or_default(|journal| journal.read_latest(origin.started));
        let earlier: Vec<_> =
            earlier.into_iter().map(|(time, line)| OutputRecord::from_journal(time, line, &origin, epoch)).collect();
        hub.publish(&earlier);
        hub.set_fold(fold);
        let (inventory, inventory_writer) = open_inventory(inventory, &origin).map_err(CommandError::unavailable)?;
        let journal_counts = journal.as_ref().map(Journal::counts);
        let (export, export_counts) = match otlp {
            ExportConfig::Off => (None, None),
            ExportConfig::Invalid(error) => (None, Some(ExportCounts::without_export(&error))),
            ExportConfig::On(config) => {
                let (exporter, tasks) = otlp::start(*config, &origin).map_err(CommandError::unavailable)?;
                let counts = tasks.counts();
                (Some((exporter, tasks)), Some(counts))
            }
        };
        let (exporter, export) = export.unzip();
        let status = DaemonStatus::new(
            Arc::clone(&origin),
            kernel.clone(),
            daemon_metrics,
            ready.clone(),
            Arc::clone(&hub),
            journal_counts,
            export_counts,
        );

        let (event_sender, event_task) = match &facts {
            FactsConfig::Cluster { target, .. } if events => {
                let writer = EventWriter::new(target.clone(), origin.node.to_string());
                let (sender, task) = event_queue(writer, &status);
                (Some(sender), Some(task))
            }
            _ => (None, None),
        };
        let facts = match facts {
            FactsConfig::Files(paths) => {
                status.set_facts_files(&paths);
                let mut files = FileFactsForwarder::open(&paths, istio.clone()).map_err(CommandError::input)?;
                let changes = files.load().map_err(CommandError::input)?;
                OpenedFacts::Files(files, changes)
            }
            FactsConfig::Cluster { target, watch } => OpenedFacts::Cluster(target, *watch),
        };
        let mut scope = ScopeUpdater::new(&scope, origin.node.clone(), &facts.initial(), &mut probes);
        let probe_thread = ProbeThread::start().map_err(CommandError::unavailable)?;
        let mut probes = probe_thread.load(&probes).map_err(CommandError::unavailable)?;
        let engine = EngineConfig {
            attached: Some(clock::ktime()),
            first_bytes: probes.reads_first_bytes(),
            dns: probes.reads_dns(),
            ..engine
        };
        let header = TapeHeader {
            kernel,
            node: origin.node.to_string(),
            boot: epoch.at(Ktime(0)),
            started: Some(origin.started),
            istio: istio.clone(),
            engine,
            on_demand,
            fold,
        };
        let tape = tape.map(|file| TapeRecorder::start(file, &header)).transpose();
        let (tape, tape_thread) = tape.map_err(CommandError::unavailable)?.unzip();
        if let Some(tape) = &tape {
            status.set_tape_counter(tape.written());
        }
        scope.attach(probes.take_scope());
        let lag = LagWatch::new(probes.take_lag_limit(), probes.watch_backlog());
        status.set_hooks(probes.hooks(), probes.missing_fields());
        // Set the event counts now. The `ProbeForwarder` updates them regularly, but `mesh-tracer status` may ask for
        // them before the first update.
        status.set_events(&probes.read_counts().map_err(CommandError::unavailable)?);
        let mut open_sockets = Vec::new();
        probes.read_open_sockets(&mut open_sockets).map_err(CommandError::unavailable)?;
        drop(probes_block);

        let (journal_queue, journal_thread) = match journal {
            Some(mut journal) => {
                journal.resume(&origin.node, clock::wall(), header.engine.stall_deadline);
                let stop = stop.clone();
                // If the journal goes to stdout and stdout is a pipe, the daemon stops when the reader closes the pipe.
                let (queue, thread) = journal.start(move || stop.set()).map_err(CommandError::unavailable)?;
                (Some(queue), Some(thread))
            }
            None => (None, None),
        };
        let (to_engine, messages) = mpsc::channel(MESSAGES);
        let catch_up = Arc::new(Notify::new());
        let (fact_demands, demands) = FactDemands::new();
        let engine = if on_demand { Engine::on_demand(engine, origin.node.clone()) } else { Engine::new(engine) };
        let mut sinks = RecordSinks::new(
            flow_metrics,
            Arc::clone(&hub),
            journal_queue,
            ToCluster { events: event_sender, demands: on_demand.then_some(fact_demands) },
            Arc::clone(&status),
            inventory.clone(),
            epoch,
        );
        if let Some(exporter) = exporter {
            sinks.export_to(exporter);
        }
        let engine = EngineThread::new(engine, scope, tape, sinks, Arc::clone(&catch_up), memory, lag)
            .start(messages)
            .map_err(CommandError::unavailable)?;
        let engine_ended =
            || CommandError::unavailable(anyhow::anyhow!("the engine has stopped; the log has the reason"));
        let (facts, connected) = match facts {
            OpenedFacts::Files(files, changes) => {
                // `send` returns at once, because the channel is empty.
                let message = EngineMessage::Facts { changes, block: Some(facts_block) };
                to_engine.send(message).await.map_err(|_| engine_ended())?;
                (FactsTask::Files(tokio::spawn(files.run(to_engine.clone(), stop.clone()))), None)
            }
            OpenedFacts::Cluster(target, watch) => {
                let forwarder =
                    ClusterForwarder::new(istio, to_engine.clone(), Arc::clone(&status), facts_block, event_task);
                let (thread, connected) = forwarder.start(target, watch, demands, stop.clone())?;
                (FactsTask::Cluster(thread), Some(connected))
            }
        };
        // Send the open sockets before the `ProbeForwarder` starts, so that the engine knows each socket before it gets
        // the socket's events. Facts from files were sent above, so the engine can already find the pods of these
        // sockets.
        to_engine.send(EngineMessage::Events(open_sockets)).await.map_err(|_| engine_ended())?;

        let report = {
            let status = Arc::clone(&status);
            move || status.report()
        };
        let socket_state =
            SocketState { hub: Arc::clone(&hub), inventory, status: Arc::new(report), ask: engine_asker(&to_engine) };
        let is_live = {
            let status = Arc::clone(&status);
            move || status.is_engine_active()
        };
        let http_state = HttpState { metrics: exposition, ready: ready.clone(), live: Arc::new(is_live) };
        info!(
            "tracing node {}: metrics on {listen}, flows on {}, journal {}",
            origin.node,
            socket.file().path().display(),
            journal_thread.as_ref().map_or("off", |_| "on")
        );
        let probes =
            ProbeForwarder::new(probes, ConntrackWatch::new(conntrack_stats), to_engine, Arc::clone(&status), catch_up);
        Ok(Self {
            publishing: tokio::spawn(publish_when_ready(Arc::downgrade(socket.file()), ready)),
            probes: probe_thread.runtime.spawn(probes.run(stop.clone())),
            probe_thread,
            facts,
            connected,
            engine,
            journal: journal_thread,
            tape: tape_thread,
            inventory: inventory_writer,
            export,
            socket: tokio::spawn(socket::serve(socket, socket_state, stop.clone())),
            http: tokio::spawn(http_state.serve(listener, stop.clone())),
            hub,
            status,
        })
    }

    /// Waits until the daemon cannot continue, and returns the reason: either the probes have failed, or the connection
    /// to the API server has failed with a permanent error, such as rejected credentials.
    pub async fn wait_for_error(&mut self) -> CommandError {
        let connected = self.connected.take();
        let refused = async {
            match connected {
                Some(connected) => connected.wait_for_error().await,
                None => std::future::pending().await,
            }
        };
        let probes_failed = async {
            match (&mut self.probes).await {
                Ok(Ok(())) => std::future::pending().await,
                Ok(Err(error)) => CommandError::unavailable(error),
                Err(error) => CommandError::unavailable(anyhow::anyhow!("cannot read the probes: {error}")),
            }
        };
        tokio::select! {
            error = refused => error,
            error = probes_failed => error,
        }
    }

    /// Returns a function whose value grows while the daemon works off its backlog.
    pub fn watch_progress(&self) -> impl Fn() -> u64 + use<> {
        let status = Arc::clone(&self.status);
        move || status.count_progress()
    }

    /// Waits until all parts have ended. Must be called after the `StopSignal` is set. A part keeps running until all
    /// parts that send to it have ended, so that no message is lost.
    pub async fn finish(self) {
        let Self {
            publishing,
            probes,
            probe_thread,
            facts,
            connected: _,
            engine,
            journal,
            tape,
            inventory,
            export,
            socket,
            http,
            hub,
            status,
        } = self;
        publishing.abort();
        if !probes.is_finished() {
            log_panic(
                "probes",
                probes.await.map(|ended| {
                    if let Err(error) = ended {
                        error!("{error}");
                    }
                }),
            );
        }
        drop(probe_thread);
        match facts {
            FactsTask::Files(task) => log_panic("facts", task.await),
            FactsTask::Cluster(thread) => join_thread("cluster", thread).await,
        }
        join_thread("engine", engine).await;
        hub.close();
        let inventory = inventory.map(InventoryWriter::stop);
        for (part, thread) in [("journal", journal), ("tape", tape), ("inventory", inventory)] {
            if let Some(thread) = thread {
                join_thread(part, thread).await;
            }
        }
        if let Some(export) = export {
            export.finish().await;
        }
        log_panic("socket", socket.await);
        log_panic("http", http.await);
        info!("stopped: {}", status.summary());
    }
}

/// Reads the inventory that an earlier daemon wrote to `path`, and starts the thread that updates this file.
fn open_inventory(path: Option<PathBuf>, origin: &Origin) -> io::Result<(SharedInventory, Option<InventoryWriter>)> {
    let mut inventory = Inventory::new(MAX_CONNECTIONS, origin.started);
    let Some(path) = path else { return Ok((SharedInventory::new(inventory), None)) };
    match inventory::file::read_file(&path, &mut inventory) {
        Ok(header) => inventory.resume(header.since, header.evicted, header.until),
        Err(InventoryError::Io(error)) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => warn!("{}: {error}; the inventory begins with what could be read", path.display()),
    }
    let inventory = SharedInventory::new(inventory);
    let writer = InventoryWriter::start(path, inventory.clone(), origin.node.clone())?;
    Ok((inventory, Some(writer)))
}

/// Returns a function that sends questions to the engine. The engine runs until all senders of its channel are dropped.
/// The returned function holds only a weak sender, so that a connected reader cannot keep the engine running during the
/// shutdown.
fn engine_asker(engine: &mpsc::Sender<EngineMessage>) -> Arc<dyn Fn(EngineQuestion) -> PendingAnswer + Send + Sync> {
    let engine = engine.downgrade();
    Arc::new(move |question| {
        let engine = engine.upgrade();
        Box::pin(async move {
            let (sender, answer) = oneshot::channel();
            engine?.send(EngineMessage::Ask(question, sender)).await.ok()?;
            answer.await.ok()
        })
    })
}

/// Moves the socket file from its temporary path to its public path once the daemon is ready, or after `READY_TIMEOUT`.
/// A script can therefore wait for the public path to appear before it opens the connections that the daemon should
/// trace.
async fn publish_when_ready(socket: Weak<SocketFile>, ready: Readiness) {
    let publish = || {
        if let Some(Err(error)) = socket.upgrade().map(|socket| socket.publish()) {
            error!("{error}");
        }
    };
    if tokio::time::timeout(READY_TIMEOUT, ready.wait()).await.is_ok() {
        publish();
    } else {
        publish();
        warn!("not ready yet, waiting for {}: `mesh-tracer status` shows why", ready.waiting_for().join(" and "));
        ready.wait().await;
    }
    info!("ready");
}

fn log_panic(part: &str, result: Result<(), tokio::task::JoinError>) {
    if let Err(error) = result {
        error!("{part}: {error}");
    }
}

async fn join_thread(part: &'static str, thread: Thread<()>) {
    let joined = tokio::task::spawn_blocking(move || thread.join()).await;
    if !matches!(joined, Ok(Ok(()))) {
        error!("{part}: the thread panicked");
    }
}
