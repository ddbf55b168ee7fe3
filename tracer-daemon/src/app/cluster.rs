//! Sends facts from files or from the API server to the engine, and Kubernetes Events to the API server.

use super::engine::EngineMessage;
use super::status::DaemonStatus;
use crate::lifecycle::{ReadinessBlock, StopSignal, spawn_with_runtime};
use crate::sink::kubernetes_events::{EventCorrelator, InvolvedObject, RejectionEvent};
use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::runtime::Builder;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::sync::oneshot;
use tokio::time::MissedTickBehavior;
use tracer_engine::record::{Attribution, FlowRecord};
use tracer_istio::mesh::index::FactRequest;
use tracer_istio::net::{Ktime, Name};
use tracer_kube::event::{EventError, EventWriter, RegardingKind, WarningEvent};
use tracer_kube::watch::{
    ApiConnection, ApiTarget, ClusterWatch, ConnectError, FactDemand, WAITING_UPDATES, WatchUpdate, new_activity,
};
use tracer_objects::{ClusterChange, ClusterEvent, FactFiles, FactsError, IstioInstallation, ObjectKind};
use tracer_program::exit::CommandError;
use tracer_system::clock::Epoch;
use tracing::{debug, info, warn};

/// The update interval of the metrics that show when and how much the API server has sent.
const RECEIVED_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of requests for facts in the queue.
const WAITING_DEMANDS: usize = 1024;
/// The shortest time between two `FactDemand::Used` messages for the same namespace. With facts on demand, this message
/// means that the namespace still has flows. Without such messages, the daemon eventually stops watching the namespace.
const USE_INTERVAL: Duration = Duration::from_mins(1);
/// The number of Kubernetes Events that may wait to be written. It is larger than any burst that the rate limit of
/// `EventCorrelator` allows, so the queue fills up only if the API server is slow.
const WAITING_EVENTS: usize = 64;

/// Reads facts from files, at the start and whenever the files change.
pub(super) struct FileFactsForwarder {
    files: FactFiles,
    istio: IstioInstallation,
}

/// Sends the facts of an API server to the engine.
///
/// The forwarder has a thread of its own, because reading a cluster for the first time takes seconds of processor time.
/// On a shared thread, this work would delay the reading of the probes' ring buffer.
pub(super) struct ClusterForwarder {
    istio: IstioInstallation,
    engine: Sender<EngineMessage>,
    status: Arc<DaemonStatus>,
    /// The kinds of objects that the daemon still waits for before it is ready. A kind is removed when it is synced, or
    /// when the API server forbids the daemon to read it.
    unsettled: BTreeSet<ObjectKind>,
    block: Option<ReadinessBlock>,
    /// `None` without `--events`.
    events: Option<EventTask>,
}

/// The queues from the engine's thread to the thread `cluster`.
#[derive(Debug)]
pub(super) struct ToCluster {
    /// `None` without `--events`.
    pub(super) events: Option<EventSender>,
    /// `None` if no facts are read on demand.
    pub(super) demands: Option<FactDemands>,
}

/// Sends the engine's requests for facts to the thread `cluster`, without waiting.
#[derive(Debug)]
pub(super) struct FactDemands {
    queue: Sender<FactDemand>,
    /// When the use of each namespace was last reported. A new entry removes those older than `USE_INTERVAL`.
    used: HashMap<Name, Ktime>,
}

/// A receiver for the result of the first attempt to connect to the API server.
#[derive(Debug)]
pub(super) struct ConnectResult(oneshot::Receiver<Result<(), ConnectError>>);

/// Sends Kubernetes Events from the engine's thread to the `EventTask`, without waiting.
#[derive(Debug)]
pub(super) struct EventSender {
    correlator: EventCorrelator,
    queue: Sender<RejectionEvent>,
    status: Arc<DaemonStatus>,
}

/// Writes Kubernetes Events to the API server.
pub(super) struct EventTask {
    queue: Receiver<RejectionEvent>,
    writer: EventWriter,
    status: Arc<DaemonStatus>,
}

impl FactDemands {
    pub(super) fn new() -> (Self, Receiver<FactDemand>) {
        let (queue, demands) = channel(WAITING_DEMANDS);
        (Self { queue, used: HashMap::new() }, demands)
    }

    /// Requests facts. If the queue is full, the request is lost. This does no harm, because the engine repeats a
    /// request while the facts are missing.
    pub(super) fn request(&self, request: FactRequest, pod: IpAddr) {
        let _ = self.queue.try_send(FactDemand::Needed { request, pod });
    }

    /// Reports that the namespaces of a flow's client and server are in use, at most once a minute for each namespace.
    /// If the queue is full, the next flow reports them.
    pub(super) fn report_use(&mut self, flow: &FlowRecord) {
        for party in [&flow.client, &flow.server] {
            let namespace = match &party.identity {
                Attribution::Pod(pod) => &pod.pod.namespace,
                Attribution::Service(service) => &service.namespace,
                _ => continue,
            };
            if self.used.get(namespace).is_none_or(|reported| flow.at.since(*reported) >= USE_INTERVAL)
                && let Ok(place) = self.queue.try_reserve()
            {
                place.send(FactDemand::Used(namespace.to_string()));
                if self.used.insert(namespace.clone(), flow.at).is_none() {
                    self.used.retain(|_, reported| flow.at.since(*reported) < USE_INTERVAL);
                }
            }
        }
    }
}

impl FileFactsForwarder {
    pub(super) fn open(paths: &[PathBuf], istio: IstioInstallation) -> Result<Self, FactsError> {
        Ok(Self { files: FactFiles::open(paths, istio.clone())?, istio })
    }

    /// Reads the files, and returns what has changed since they were last read. Objects whose name or namespace is
    /// missing are skipped.
    pub(super) fn load(&mut self) -> Result<Vec<ClusterChange>, FactsError> {
        let mut changes = Vec::new();
        for event in self.files.load()? {
            match ClusterChange::from_event(event, &self.istio) {
                Ok(change) => changes.extend(change.inspect(ClusterChange::log_unread_values)),
                Err(error) => warn!("facts: {error}; the object is ignored"),
            }
        }
        self.files.report().log();
        Ok(changes)
    }

    pub(super) async fn run(mut self, engine: Sender<EngineMessage>, stop: StopSignal) {
        loop {
            tokio::select! {
                () = stop.wait() => return,
                () = self.files.changed() => {}
            }
            match tokio::task::block_in_place(|| self.load()) {
                Ok(changes) => {
                    info!("facts changed: {} objects", changes.len());
                    if engine.send(EngineMessage::Facts { changes, block: None }).await.is_err() {
                        return;
                    }
                }
                Err(error) => warn!("{error}; the previous facts stay in use"),
            }
        }
    }
}

impl ClusterForwarder {
    pub(super) fn new(
        istio: IstioInstallation,
        engine: Sender<EngineMessage>,
        status: Arc<DaemonStatus>,
        block: ReadinessBlock,
        events: Option<EventTask>,
    ) -> Self {
        Self { istio, engine, status, unsettled: ObjectKind::ALL.into(), block: Some(block), events }
    }

    /// Starts the thread, which runs until `stop` is set or the server refuses the daemon. If the server is
    /// unreachable, the thread keeps trying.
    pub(super) fn start(
        self,
        target: ApiTarget,
        watch: ClusterWatch,
        demands: Receiver<FactDemand>,
        stop: StopSignal,
    ) -> Result<(JoinHandle<()>, ConnectResult), CommandError> {
        let runtime = Builder::new_current_thread().enable_all().max_blocking_threads(1).build();
        let runtime = runtime.map_err(CommandError::unavailable)?;
        let (sender, result) = oneshot::channel();
        let thread = spawn_with_runtime("cluster", runtime, move |runtime| {
            runtime.block_on(async {
                let connected = tokio::select! {
                    () = stop.wait() => return,
                    connected = connect(target, &watch) => connected,
                };
                match connected {
                    Ok(connection) => {
                        // `send` fails only if the daemon is stopping.
                        let _ = sender.send(Ok(()));
                        self.run(connection, watch, demands, stop).await;
                    }
                    Err(error) => drop(sender.send(Err(error))),
                }
            });
        });
        Ok((thread.map_err(CommandError::unavailable)?, ConnectResult(result)))
    }

    async fn run(
        mut self,
        connection: Arc<ApiConnection>,
        watch: ClusterWatch,
        demands: Receiver<FactDemand>,
        stop: StopSignal,
    ) {
        let (sender, mut updates) = channel(WAITING_UPDATES);
        let activity = new_activity();
        self.status.set_activity(activity.clone());
        // The `EventTask` ends with this thread's runtime, which stops before the engine does. Kubernetes Events that
        // the engine sends during the shutdown are therefore never written.
        if let Some(events) = self.events.take() {
            tokio::spawn(events.run());
        }
        let watching = tokio::spawn(async move { watch.run(&connection, &activity, sender, demands).await });
        tokio::select! {
            () = stop.wait() => {}
            () = self.forward_all(&mut updates) => {}
        }
        watching.abort();
    }

    async fn forward_all(&mut self, updates: &mut Receiver<WatchUpdate>) {
        let mut interval = tokio::time::interval(RECEIVED_INTERVAL);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut batch = Vec::with_capacity(WAITING_UPDATES);
        loop {
            tokio::select! {
                _ = interval.tick() => self.status.update_received(Epoch::now()),
                count = updates.recv_many(&mut batch, WAITING_UPDATES) => {
                    if count == 0 || !self.forward(&mut batch).await {
                        return;
                    }
                }
            }
        }
    }

    /// Returns `false` if the engine has ended.
    async fn forward(&mut self, batch: &mut Vec<WatchUpdate>) -> bool {
        let mut changes = Vec::new();
        for update in batch.drain(..) {
            match update {
                WatchUpdate::Event(event) => changes.extend(self.convert_event(event)),
                WatchUpdate::Malformed { object, why } => {
                    warn!("facts: cannot read {object}: {why}; its previous version stays in use");
                    self.status.count_unreadable(object);
                }
                WatchUpdate::Relisted(relist) => {
                    self.status.update_unreadable(|objects| objects.note_relist(&relist));
                    let before = EngineMessage::Facts { changes: std::mem::take(&mut changes), block: None };
                    for message in [before, EngineMessage::Relist(relist)] {
                        if self.engine.send(message).await.is_err() {
                            return false;
                        }
                    }
                }
                WatchUpdate::State(watched, state) => {
                    // A forbidden kind cannot sync, so the daemon becomes ready without it.
                    if watched.prevents_sync(&state) {
                        self.unsettled.remove(&watched.kind);
                    }
                    self.status.set_watch_state(watched, state);
                }
            }
        }
        let block = if self.unsettled.is_empty() { self.block.take() } else { None };
        if block.is_some() {
            self.status.update_received(Epoch::now());
            info!("initial sync complete");
        }
        self.engine.send(EngineMessage::Facts { changes, block }).await.is_ok()
    }

    fn convert_event(&mut self, event: ClusterEvent) -> Option<ClusterChange> {
        match &event {
            ClusterEvent::Synced(kind) => drop(self.unsettled.remove(kind)),
            ClusterEvent::NamespaceForgotten(namespace) => self.status.forget_namespace(namespace),
            _ => {}
        }
        self.status.update_unreadable(|objects| objects.note_event(&event));
        match ClusterChange::from_event(event, &self.istio) {
            Ok(change) => change.inspect(|change| {
                change.log_unread_values();
                self.status.note_change(&change.delta);
            }),
            Err(error) => {
                warn!("facts: {error}; its previous version stays in use");
                self.status.count_unreadable(error.object);
                None
            }
        }
    }
}

impl ConnectResult {
    /// Returns the error if the daemon can never use this API server, or if the thread ended before it connected.
    /// After a successful connection, the future never completes.
    pub(super) async fn wait_for_error(self) -> CommandError {
        match self.0.await {
            Ok(Ok(())) => std::future::pending().await,
            Ok(Err(error @ ConnectError::Target(_))) => CommandError::input(error),
            Ok(Err(error)) => CommandError::unavailable(error),
            Err(_) => CommandError::unavailable(anyhow::anyhow!(
                "the thread that reads the cluster has stopped; the log has the reason"
            )),
        }
    }
}

/// Opens the connection to the API server. An unreachable server is not an error, because it may come back.
async fn connect(target: ApiTarget, watch: &ClusterWatch) -> Result<Arc<ApiConnection>, ConnectError> {
    let connection = ApiConnection::open(target, watch.timing.clone()).await?;
    match connection.check_access().await {
        Err(error @ ConnectError::Unreachable { .. }) => warn!("{error}; retrying"),
        result => result?,
    }
    Ok(connection)
}

/// Creates the two ends of the queue for Kubernetes Events.
pub(super) fn event_queue(writer: EventWriter, status: &Arc<DaemonStatus>) -> (EventSender, EventTask) {
    let (sender, receiver) = channel(WAITING_EVENTS);
    let correlator = EventCorrelator::new(status.origin().node.clone());
    let sender = EventSender { correlator, queue: sender, status: Arc::clone(status) };
    (sender, EventTask { queue: receiver, writer, status: Arc::clone(status) })
}

impl EventSender {
    pub(super) fn take(&mut self, record: &FlowRecord, epoch: Epoch) {
        let Some(event) = self.correlator.take(record, epoch) else { return };
        if self.queue.try_send(event).is_err() {
            self.status.count_kubernetes_event(Err("the API server accepts them too slowly".to_owned()));
        }
    }
}

impl EventTask {
    /// Writes Events until the thread's runtime ends. A failed write is not repeated: if the same call keeps being
    /// rejected, a later Event reports the new number of rejections.
    async fn run(mut self) {
        let mut last_error = None;
        while let Some(event) = self.queue.recv().await {
            let written = match self.writer.write(&to_warning(event)).await {
                Err(EventError::Gone(what)) => {
                    debug!("no Kubernetes Event, because the object or its namespace is gone: {what}");
                    continue;
                }
                written => written.map_err(|error| error.to_string()),
            };
            if let Err(why) = &written
                && last_error.as_ref() != Some(why)
            {
                warn!("cannot write a Kubernetes Event: {why}");
            }
            last_error = written.clone().err();
            self.status.count_kubernetes_event(written);
        }
    }
}

fn to_warning(event: RejectionEvent) -> WarningEvent {
    let RejectionEvent { regarding, series, reason, note, first, last, count } = event;
    let (kind, key) = match regarding {
        InvolvedObject::Pod(key) => (RegardingKind::Pod, key),
        InvolvedObject::Service(key) => (RegardingKind::Service, key),
    };
    let (namespace, name) = (key.namespace.to_string(), key.name.to_string());
    WarningEvent { kind, namespace, name, series, reason, note, first, last, count }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lifecycle::Readiness;
    use crate::recorded_flows::{recorded_flows, to_failure};
    use crate::sink::RecordHub;
    use crate::sink::metrics::{self, MetricsOptions};
    use tracer_api::Origin;
    use tracer_engine::record::Traffic;
    use tracer_istio::verdict::Reason;

    /// Returns a call from the namespace `shop` to a Service in the namespace `data`.
    fn call_to_service() -> FlowRecord {
        let mut flows = recorded_flows(|_| true).into_iter();
        flows.find(|flow| matches!(flow.server.identity, Attribution::Service(_))).expect("a call to a Service")
    }

    fn take_all<T>(queue: &mut Receiver<T>) -> Vec<T> {
        std::iter::from_fn(|| queue.try_recv().ok()).collect()
    }

    #[test]
    fn reports_used_namespaces_once_the_queue_has_room() {
        let (flow, (mut demands, mut queue)) = (call_to_service(), FactDemands::new());
        for _ in 0..=WAITING_DEMANDS {
            demands.request(FactRequest::Recheck(flow.server.ip), flow.client.ip);
        }
        demands.report_use(&flow);
        assert_eq!(take_all(&mut queue).len(), WAITING_DEMANDS);
        demands.report_use(&flow);
        demands.report_use(&flow);
        assert_eq!(take_all(&mut queue), ["shop", "data"].map(|name| FactDemand::Used(name.to_owned())));
    }

    #[test]
    fn forgets_namespaces_without_flows() {
        let (flow, (mut demands, _queue)) = (call_to_service(), FactDemands::new());
        demands.used.insert("deleted".into(), flow.at);
        demands.report_use(&FlowRecord { at: flow.at + USE_INTERVAL, ..flow });
        assert_eq!(demands.used.len(), 2, "{:?}", demands.used);
    }

    #[test]
    fn counts_an_event_without_room_and_the_next_one_has_its_rejections() {
        let (node, started) = (Name::from("n1"), jiff::Timestamp::UNIX_EPOCH);
        let origin = Arc::new(Origin { node: node.clone(), started });
        let options = MetricsOptions {
            max_series: MetricsOptions::MAX_SERIES,
            started,
            kernel: String::new(),
            node: node.clone(),
        };
        let (metrics, hub) = (metrics::register(&options).1, RecordHub::new(Arc::clone(&origin)));
        let status = DaemonStatus::new(origin, String::new(), metrics, Readiness::new(), hub, None, None);
        let (queue, mut events) = channel(WAITING_EVENTS);
        let mut sender = EventSender { correlator: EventCorrelator::new(node), queue, status: Arc::clone(&status) };
        let mut failure =
            FlowRecord { traffic: Traffic::App, ..to_failure(call_to_service(), Reason::PlaintextToStrict) };
        let mut count_lost_after = |records: usize| {
            for _ in 0..records {
                failure.at = failure.at + Duration::from_mins(5);
                sender.take(&failure, Epoch::now());
            }
            status.report().kubernetes_events.map_or(0, |counts| counts.failed)
        };
        assert_eq!([count_lost_after(WAITING_EVENTS), count_lost_after(1)], [0, 1]);
        assert_eq!(take_all(&mut events).len(), WAITING_EVENTS);
        assert_eq!(count_lost_after(1), 1);
        assert_eq!(events.try_recv().expect("an Event").count, 7 * (WAITING_EVENTS as u64 + 2));
    }
}
