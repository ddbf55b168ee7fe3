//! Keeps undetermined reports until another report of their connection has a verdict.
//!
//! The server's node rarely knows the address that the client called, so its report of a healthy call can be undetermined.

use std::collections::BTreeMap;
use tracer_api::{Candidate, Gap, Record};
use tracer_istio::verdict::Class;
use tracer_recording::lines::SeenLines;

/// The largest number of reports that wait. Further ones count as problems or gaps.
const MAX_OPEN: usize = 100_000;

#[derive(Debug, Default)]
pub(crate) struct OpenReports {
    /// The candidates of the undetermined reports, by their handshake.
    open: BTreeMap<String, Vec<Candidate>>,
    /// The gaps of the reports that show neither a failure nor an answer, by their handshake.
    unproven: BTreeMap<String, Gap>,
    /// The first such gap that no other report can settle.
    lasting_gap: Option<Gap>,
    /// The handshakes of the reports without a problem.
    settled: SeenLines,
}

impl OpenReports {
    /// Settles the other reports of a record's connection, if the record has a verdict and no problem.
    pub(crate) fn settle(&mut self, record: &Record) {
        let is_healthy = !record.has_problem() && record.class != Class::Undetermined.code() && record.reason.is_some();
        let folded = record.folded_flows().filter_map(|flow| flow.handshake);
        for handshake in folded.chain(record.handshake.as_deref()).filter(|_| is_healthy) {
            self.open.remove(handshake);
            self.unproven.remove(handshake);
            self.settled.insert(handshake.as_bytes());
        }
    }

    /// Takes a record with a problem. Returns `false` if no other report can settle that problem.
    pub(crate) fn try_add(&mut self, record: &Record) -> bool {
        let Some(handshake) = self.find_waiting_key(record) else { return false };
        if !self.settled.contains(handshake.as_bytes()) {
            self.open.entry(handshake.to_owned()).or_default().extend_from_slice(&record.candidates);
        }
        true
    }

    /// Takes a record that is `RecordStanding::Unproven`, and its gap.
    pub(crate) fn add_unproven(&mut self, record: &Record, gap: Gap) {
        let Some(handshake) = self.find_waiting_key(record) else {
            self.lasting_gap.get_or_insert(gap);
            return;
        };
        if !self.settled.contains(handshake.as_bytes()) {
            self.unproven.insert(handshake.to_owned(), gap);
        }
    }

    /// Returns the gap of one unproven report that nothing has settled.
    pub(crate) fn find_gap(&self) -> Option<Gap> {
        self.lasting_gap.as_ref().or_else(|| self.unproven.values().next()).cloned()
    }

    /// Returns the handshake of a record that can wait for another report.
    fn find_waiting_key<'r>(&self, record: &'r Record) -> Option<&'r str> {
        let Record { class, symptom, failure, revises, repeated, handshake, .. } = record;
        let is_open = class == Class::Undetermined.code() && symptom.is_none() && failure.is_none();
        let has_room = self.open.len() + self.unproven.len() < MAX_OPEN;
        handshake.as_deref().filter(|_| is_open && revises.is_none() && repeated.is_none() && has_room)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub(crate) fn candidates(&self) -> impl Iterator<Item = &Candidate> {
        self.open.values().flatten()
    }
}
