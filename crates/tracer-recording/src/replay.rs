//! Replays a tape: runs the engine on the recorded inputs. This produces the same records that the daemon emitted while
//! it wrote the tape.

mod joined;

pub use joined::{JoinedReplay, PlayedTape, ReplayItem};

use crate::aggregate::{FlowAggregator, Repetition};
use crate::fold::RecordFolder;
use crate::output::OutputRecord;
use crate::tape::{TapeError, TapeHeader, TapeInput};
use jiff::Timestamp;
use std::collections::VecDeque;
use std::sync::Arc;
use tracer_api::{Loss, Origin};
use tracer_engine::Engine;
use tracer_engine::record::{FlowRecord, Record};
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Ktime;
use tracer_objects::{IstioInstallation, LowerError};
use tracer_system::clock::Epoch;

/// An iterator over the records that the inputs of a tape produce. It also returns a notice wherever the daemon lost
/// kernel events.
///
/// The engine gets only the inputs of the tape. The inputs include the timer ticks, so the engine needs no clock. After
/// the last input, each undecided flow gets a verdict from the evidence so far.
#[derive(Debug)]
pub struct Replay<I> {
    inputs: I,
    engine: Engine,
    istio: IstioInstallation,
    origin: Arc<Origin>,
    epoch: Epoch,
    aggregator: FlowAggregator,
    folder: Option<RecordFolder>,
    records: VecDeque<Arc<OutputRecord>>,
    counts: ReplayCounts,
    has_ended: bool,
    /// The time at which the probes were attached, or else that of the first input.
    beginning: Option<Timestamp>,
    /// The time of the latest input.
    latest: Option<Ktime>,
}

/// The number of inputs that a replay has read so far, and what was missing or unreadable.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct ReplayCounts {
    pub inputs: u64,
    /// Kernel events that the daemon had lost.
    pub lost: u64,
    /// Whether the daemon's cgroup mount lacked pods of its node at some time.
    pub was_blind: bool,
    /// Objects that this version cannot read. They are skipped.
    pub unreadable: Vec<LowerError>,
}

impl<I: Iterator<Item = Result<TapeInput, TapeError>>> Replay<I> {
    /// Creates a replay. `inputs` can be all inputs of the tape, or a selection of them.
    pub fn new(header: &TapeHeader, inputs: I) -> Self {
        let TapeHeader { kernel: _, node, boot, started, istio, engine, on_demand, fold: _ } = header;
        let beginning = engine.attached.map(|attached| Epoch::from_boot(*boot).at(attached));
        let engine = if *on_demand { Engine::on_demand(*engine, node.as_str().into()) } else { Engine::new(*engine) };
        Self {
            inputs,
            engine,
            istio: istio.clone(),
            origin: Arc::new(Origin { node: node.as_str().into(), started: started.unwrap_or(*boot) }),
            epoch: Epoch::from_boot(*boot),
            aggregator: FlowAggregator::new(),
            folder: None,
            records: VecDeque::new(),
            counts: ReplayCounts::default(),
            has_ended: false,
            beginning,
            latest: None,
        }
    }

    /// Folds healthy repeats as the daemon did for its journal. Otherwise, the records are those of its socket.
    #[must_use]
    pub fn with_folds(self, header: &TapeHeader) -> Self {
        Self { folder: header.fold.map(RecordFolder::new), ..self }
    }

    pub fn counts(&self) -> &ReplayCounts {
        &self.counts
    }

    /// Returns the facts as they were at the end, and the time of the last input.
    pub fn into_facts(self) -> (Index, Ktime) {
        self.engine.into_facts()
    }

    /// Returns the time in which the daemon watched, as far as the inputs so far show.
    fn span(&self) -> Option<(Timestamp, Timestamp)> {
        let (beginning, end) = (self.beginning?, self.epoch.at(self.latest?));
        Some((beginning.min(end), end))
    }

    fn play_first_input(&mut self) -> Result<(), TapeError> {
        self.inputs.next().transpose().map(|input| input.into_iter().for_each(|input| self.play(input)))
    }

    /// Sets the start time in the ids of later records.
    fn set_start(&mut self, started: Timestamp) {
        self.origin = Arc::new(Origin { node: self.origin.node.clone(), started });
    }

    fn play(&mut self, input: TapeInput) {
        self.counts.inputs += 1;
        let folded = self.records.len();
        self.latest = self.latest.max(input.at());
        self.beginning = self.beginning.or_else(|| Some(self.epoch.at(self.latest?)));
        match &input {
            TapeInput::Clock(boot) => self.epoch = Epoch::from_boot(*boot),
            TapeInput::Lost { at, count } => {
                self.counts.lost += count;
                let loss = Loss { events: *count, records: 0 };
                self.records.push_back(OutputRecord::from_loss(*at, loss, &self.origin, self.epoch));
            }
            TapeInput::Blind(is_blind) => self.counts.was_blind |= is_blind,
            TapeInput::Kernel(_) | TapeInput::Cluster { .. } | TapeInput::Tick(_) | TapeInput::Trim { .. } => {}
        }
        let tick = if let TapeInput::Tick(now) = input { Some(now) } else { None };
        let Self { engine, aggregator, records, origin, epoch, .. } = self;
        match input.into_input(&self.istio) {
            Ok(Some(input)) => engine.handle(input, &mut |record| output(record, aggregator, records, origin, *epoch)),
            Ok(None) => {}
            Err(error) => self.counts.unreadable.push(error),
        }
        if let Some(now) = tick {
            aggregator.tick(now, &mut queue_flows(records, origin, *epoch));
        }
        self.fold(folded, |folder, out| tick.into_iter().for_each(|now| folder.tick(now, out)));
    }

    fn end(&mut self) {
        self.has_ended = true;
        let folded = self.records.len();
        let Self { engine, aggregator, records, origin, epoch, .. } = self;
        engine.drain(&mut |record| output(record, aggregator, records, origin, *epoch));
        aggregator.drain(&mut queue_flows(records, origin, *epoch));
        self.fold(folded, RecordFolder::drain);
    }

    /// Passes the records from the position `first` on through the folder, and then runs `step`.
    fn fold(&mut self, first: usize, step: impl FnOnce(&mut RecordFolder, &mut Vec<Arc<OutputRecord>>)) {
        let Some(folder) = &mut self.folder else { return };
        let mut ready = Vec::new();
        self.records.drain(first..).for_each(|record| folder.take(&record, &mut ready));
        step(folder, &mut ready);
        self.records.extend(ready);
    }
}

impl<I: Iterator<Item = Result<TapeInput, TapeError>>> Iterator for Replay<I> {
    type Item = Result<Arc<OutputRecord>, TapeError>;

    /// An error does not end the iterator. Flows that were not reported yet still get their records, based on the
    /// inputs before the error.
    fn next(&mut self) -> Option<Self::Item> {
        while self.records.is_empty() && !self.has_ended {
            match self.inputs.next() {
                Some(Ok(input)) => self.play(input),
                Some(Err(error)) => return Some(Err(error)),
                None => self.end(),
            }
        }
        self.records.pop_front().map(Ok)
    }
}

type RecordQueue = VecDeque<Arc<OutputRecord>>;

fn queue_flows(
    records: &mut RecordQueue,
    origin: &Arc<Origin>,
    epoch: Epoch,
) -> impl FnMut(Box<FlowRecord>, Option<Repetition>) {
    move |flow, repeated| records.push_back(OutputRecord::from_flow(flow, repeated, origin, epoch))
}

/// Passes the records of flows and failures to the aggregator, and queues the notices. Ignores the engine's other kinds
/// of records, because the daemon does not write them to its journal either.
fn output(
    record: Record,
    aggregator: &mut FlowAggregator,
    records: &mut RecordQueue,
    origin: &Arc<Origin>,
    epoch: Epoch,
) {
    if let Record::Shed(shed) = record {
        return records.push_back(OutputRecord::from_shed(shed, origin, epoch));
    }
    let emit = &mut queue_flows(records, origin, epoch);
    match record {
        Record::Flow(flow) => aggregator.take_flow(flow, emit),
        Record::Connecting(flow) => aggregator.take_interim(flow, emit),
        Record::Failure(failure) => aggregator.take_failure(failure, emit),
        Record::Shed(_) | Record::End(_) | Record::Drops(_) | Record::Facts(_) | Record::Request { .. } => {}
    }
}
