//! A record as the daemon and a replay emit it, with its line of JSON.

use crate::aggregate::{DifferingFields, Repetition};
use crate::fair::RecordOwner;
use crate::retention::Retention;
use jiff::Timestamp;
use std::sync::{Arc, OnceLock};
use tracer_api::{
    FoldedFlow, JsonLine, LOSS_TEXT, Loss, Origin, Outage, OutageCause, Record, RepeatedFlows, ShedNotice, Shedding,
    hash_handshake,
};
use tracer_engine::record::{FlowId, FlowRecord, ShedRecord};
use tracer_engine::socket::Handshake;
use tracer_istio::net::Ktime;
use tracer_system::clock::Epoch;

/// Texts that identify without parsing the lines that a failure journal can have. Older releases wrote gaps there too.
/// The text before `"class"` distinguishes the record's own class from that of a candidate.
pub const KEPT_APART_TEXTS: [&str; 5] = [
    r#"},"class":"rejected""#,
    r#""revises":{"class":"rejected""#,
    r#""scope":"failure""#,
    r#""scope":"lookup""#,
    LOSS_TEXT,
];

/// A record on its way to the sinks. The first sink that needs the record's JSON creates it for all sinks.
#[derive(Debug)]
pub struct OutputRecord {
    content: OutputContent,
    origin: Arc<Origin>,
    epoch: Epoch,
    line: OnceLock<JsonLine>,
}

#[derive(Debug)]
enum OutputContent {
    Flow(Box<FlowRecord>, Option<Repetition>),
    /// Healthy repeats of a call: the record of the last flow, and all flows.
    Folded(Arc<OutputRecord>, Vec<FoldMember>),
    /// A notice of loss: a line with the number of kernel events and records that were lost.
    Lost(Ktime, Loss),
    /// A notice of what was only counted of one pod.
    Shed(Box<ShedRecord>),
    /// A line that an earlier daemon on this node wrote to the journal.
    FromJournal(Timestamp),
}

/// What a fold keeps of each flow.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FoldMember {
    pub(crate) at: Ktime,
    pub(crate) id: FlowId,
    pub(crate) handshake: Option<Handshake>,
}

impl OutputRecord {
    /// `repeated` is present if the record stands for several flows.
    pub fn from_flow(
        record: Box<FlowRecord>,
        repeated: Option<Repetition>,
        origin: &Arc<Origin>,
        epoch: Epoch,
    ) -> Arc<Self> {
        Self::new(OutputContent::Flow(record, repeated), OnceLock::new(), origin, epoch)
    }

    pub fn from_loss(at: Ktime, loss: Loss, origin: &Arc<Origin>, epoch: Epoch) -> Arc<Self> {
        Self::new(OutputContent::Lost(at, loss), OnceLock::new(), origin, epoch)
    }

    pub fn from_shed(record: Box<ShedRecord>, origin: &Arc<Origin>, epoch: Epoch) -> Arc<Self> {
        Self::new(OutputContent::Shed(record), OnceLock::new(), origin, epoch)
    }

    pub fn from_journal(time: Timestamp, line: JsonLine, origin: &Arc<Origin>, epoch: Epoch) -> Arc<Self> {
        Self::new(OutputContent::FromJournal(time), OnceLock::from(line), origin, epoch)
    }

    /// Returns the record for these flows, the last of which is this one.
    pub(crate) fn fold(self: &Arc<Self>, flows: Vec<FoldMember>) -> Arc<Self> {
        if flows.len() < 2 {
            return Arc::clone(self);
        }
        Self::new(OutputContent::Folded(Arc::clone(self), flows), OnceLock::new(), &self.origin, self.epoch)
    }

    fn new(content: OutputContent, line: OnceLock<JsonLine>, origin: &Arc<Origin>, epoch: Epoch) -> Arc<Self> {
        Arc::new(Self { content, origin: Arc::clone(origin), epoch, line })
    }

    /// Returns `None` for a notice of loss, and for a line of an earlier daemon.
    pub fn flow(&self) -> Option<&FlowRecord> {
        match &self.content {
            OutputContent::Flow(record, _) => Some(record),
            OutputContent::Folded(last, _) => last.flow(),
            OutputContent::Lost(..) | OutputContent::Shed(_) | OutputContent::FromJournal(_) => None,
        }
    }

    /// Returns the counts, if this is the notice of a pod that is past its budget.
    pub fn shedding(&self) -> Option<Shedding> {
        if let OutputContent::Shed(record) = &self.content { Some(Shedding::new(record, self.epoch)) } else { None }
    }

    pub fn origin(&self) -> &Origin {
        &self.origin
    }

    /// Returns the id that the record has in its line.
    pub fn id(&self) -> Option<String> {
        self.flow().map(|flow| self.origin.record_id(flow.id))
    }

    pub fn line(&self) -> &JsonLine {
        self.line.get_or_init(|| match &self.content {
            OutputContent::Flow(..) | OutputContent::Folded(..) => {
                self.to_public().map_or_default(|record| record.to_line())
            }
            OutputContent::Lost(at, loss) => loss.to_line(self.epoch.at(*at), &self.origin.node),
            OutputContent::Shed(record) => {
                ShedNotice::new(Shedding::new(record, self.epoch), self.origin.node.clone()).to_line()
            }
            // This branch is never reached, because `from_journal` has already set the line.
            OutputContent::FromJournal(_) => JsonLine::default(),
        })
    }

    /// Returns the number of flows that the record stands for besides its own.
    pub fn count_repeats(&self) -> u64 {
        match &self.content {
            OutputContent::Flow(_, Some(repeated)) => repeated.count.saturating_sub(1),
            OutputContent::Folded(_, flows) => flows.len() as u64 - 1,
            _ => 0,
        }
    }

    /// Returns the record as readers see it. Returns `None` for a notice of loss, and for a line of an earlier daemon.
    pub fn to_public(&self) -> Option<Record> {
        if let OutputContent::Folded(last, flows) = &self.content {
            return Some(Record { repeated: list_folded(flows, self.epoch), ..last.to_public()? });
        }
        let OutputContent::Flow(record, repeated) = &self.content else { return None };
        let mut public = Record::new(record, &self.origin, self.epoch);
        if let Some(repeated) = repeated {
            public.repeated = Some(to_repeated_flows(*repeated, self.epoch));
            if let Some(gateway) = &mut public.gateway {
                gateway.other_hosts |= repeated.various.host;
            }
            if let Some(lookup) = &mut public.lookup {
                lookup.other_names |= repeated.various.host;
            }
        }
        Some(public)
    }

    pub fn retention(&self) -> Retention {
        match &self.content {
            OutputContent::Flow(record, _) => Retention::of(record),
            OutputContent::Shed(record) => Retention::of_shed(record),
            OutputContent::Lost(..) => Retention::Failure,
            OutputContent::Folded(..) | OutputContent::FromJournal(_) => Retention::Flow,
        }
    }

    /// Returns whether the record is kept apart from the healthy traffic, so that this traffic cannot evict it.
    pub fn is_kept_apart(&self) -> bool {
        self.retention() == Retention::Failure
    }

    /// Returns whether an earlier daemon wrote this record.
    pub fn is_from_journal(&self) -> bool {
        matches!(self.content, OutputContent::FromJournal(_))
    }

    pub fn owner(&self) -> RecordOwner {
        match &self.content {
            OutputContent::Shed(record) => RecordOwner::from_identity(&record.owner).unwrap_or(RecordOwner::Unknown),
            _ => self.flow().map_or(RecordOwner::Unknown, RecordOwner::of),
        }
    }

    pub fn time(&self) -> Timestamp {
        match self.content {
            OutputContent::FromJournal(time) => time,
            OutputContent::Flow(..) | OutputContent::Folded(..) | OutputContent::Lost(..) | OutputContent::Shed(_) => {
                self.epoch.at(self.at())
            }
        }
    }

    /// Returns what a journal lacks without this record.
    pub fn to_outage(&self, cause: OutageCause) -> Outage {
        let records = |count: u64| Loss { events: 0, records: count.max(1) };
        let (since, lost) = match &self.content {
            OutputContent::Flow(_, Some(repeated)) => (repeated.since, records(repeated.count)),
            OutputContent::Flow(flow, None) => {
                flow.failure.as_ref().map_or((flow.at, records(1)), |failure| (failure.since, records(failure.count)))
            }
            OutputContent::Folded(_, flows) => {
                (flows.first().map_or(self.at(), |first| first.at), records(flows.len() as u64))
            }
            OutputContent::Lost(at, loss) => (*at, *loss),
            OutputContent::Shed(record) => (record.since, records(1)),
            OutputContent::FromJournal(_) => (self.at(), records(1)),
        };
        Outage { lost, ..Outage::new(cause, &self.origin.node, self.epoch.at(since).min(self.time()), self.time()) }
    }

    fn at(&self) -> Ktime {
        match &self.content {
            OutputContent::Flow(record, _) => record.at,
            OutputContent::Folded(last, _) => last.at(),
            OutputContent::Lost(at, _) => *at,
            OutputContent::Shed(record) => record.at,
            OutputContent::FromJournal(_) => Ktime(0),
        }
    }
}

fn to_repeated_flows(Repetition { count, since, various }: Repetition, epoch: Epoch) -> RepeatedFlows {
    let DifferingFields { client, server, port, host } = various;
    let various = [(client, "client"), (server, "server"), (port, "port"), (host, "host")];
    let various = various.into_iter().filter_map(|(differs, name)| differs.then_some(name.into())).collect();
    RepeatedFlows { count, since: epoch.at(since), various, each: None }
}

fn list_folded(flows: &[FoldMember], epoch: Epoch) -> Option<RepeatedFlows> {
    let handshakes: Vec<_> = flows.iter().map(|flow| flow.handshake.map(hash_handshake)).collect();
    let flows = flows.iter().zip(&handshakes).map(|(flow, handshake)| FoldedFlow {
        time: epoch.at(flow.at),
        serial: flow.id.0,
        handshake: handshake.as_deref(),
    });
    RepeatedFlows::from_folded(&flows.collect::<Vec<_>>())
}
