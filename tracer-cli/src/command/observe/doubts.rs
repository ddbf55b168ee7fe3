//! Keeps the undetermined flows of `observe` until another record settles them.

use std::collections::BTreeMap;
use tracer_api::{Gap, PublicCode, Record};
use tracer_engine::record::FlowOutcome;
use tracer_why::records::{ClientCalls, OpenReports, ProxyPool, RecordStanding};

/// The largest number of connects, and of origins, that wait. Further ones are never settled.
const MAX_WAITING: usize = 20_000;
const CONNECTING: &str = "still-connecting";

/// What can settle a flow, apart from its handshake.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
struct DoubtOrigin {
    /// The id of a flow whose connect has no answer yet.
    connect: Option<String>,
    pool: Option<ProxyPool>,
}

/// The undetermined flows, each with its gap for the guard.
#[derive(Default)]
pub(super) struct FlowDoubts {
    open: OpenReports<(DoubtOrigin, Option<Gap>)>,
    lasting: BTreeMap<DoubtOrigin, Option<Gap>>,
    connects: BTreeMap<String, DoubtOrigin>,
    calls: ClientCalls,
    /// Whether a filter hides a problem that a client's node reports. Its calls then settle no pool.
    pub(super) has_hidden_problem: bool,
}

impl FlowDoubts {
    /// Takes any record, also one outside the question.
    pub(super) fn settle_handshakes(&mut self, record: &Record) {
        self.open.settle(record);
    }

    /// Takes a record of the question's subject and time range.
    pub(super) fn settle_calls(&mut self, record: &Record) {
        self.calls.add(record);
        if self.connects.is_empty()
            || record.is_failure()
            || ![FlowOutcome::Established, FlowOutcome::Closed, FlowOutcome::Reset]
                .iter()
                .any(|outcome| record.outcome == outcome.code())
            || record.has_problem() && RecordStanding::of(record) != RecordStanding::Working
        {
            return;
        }
        let prefix = record.id.trim_end_matches(|own: char| own.is_ascii_digit());
        for id in record.folded_flows().map(|flow| format!("{prefix}{}", flow.serial)).chain([record.id.clone()]) {
            if let Some(origin) = self.connects.remove(&id) {
                self.lasting.remove(&origin);
            }
        }
    }

    /// Adds an undetermined record with a problem.
    pub(super) fn add(&mut self, record: &Record, gap: Option<Gap>) {
        let mut origin = DoubtOrigin::default();
        if self.lasting.len() < MAX_WAITING {
            origin.pool = ProxyPool::of_open(record);
            let is_single = record.repeated.is_none() && !record.is_failure();
            if record.outcome == CONNECTING && is_single && self.connects.len() < MAX_WAITING {
                origin.connect = Some(record.id.clone());
                self.connects.insert(record.id.clone(), origin.clone());
            }
        }
        let doubt = (origin, gap);
        if !self.open.try_add(record, &doubt) {
            let kept = self.lasting.entry(doubt.0).or_default();
            *kept = kept.take().or(doubt.1);
        }
    }

    /// Returns the gaps of the flows that stay undetermined. `is_watched` means that every failed request was read.
    pub(super) fn list_unsettled(&self, is_watched: bool) -> impl Iterator<Item = Option<&Gap>> {
        let all = self.lasting.iter().chain(self.open.values().map(|doubt| (&doubt.0, &doubt.1)));
        all.filter(|(origin, _)| origin.connect.as_ref().is_none_or(|id| self.connects.contains_key(id)))
            .filter(move |(origin, _)| {
                origin
                    .pool
                    .as_ref()
                    .is_none_or(|pool| self.has_hidden_problem || !self.calls.has_judged(pool, is_watched))
            })
            .map(|(_, gap)| gap.as_ref())
    }
}
