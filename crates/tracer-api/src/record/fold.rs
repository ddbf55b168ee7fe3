//! Folded records: one record for healthy repeats of a call, which lists what differs among them
//! (`docs/records.md#folds`).

use crate::{Record, RepeatedFlows};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

/// A text that identifies folded records without parsing.
pub const FOLDED_TEXT: &str = r#","each":{"#;

/// The flows of a folded record, the oldest first. Each list has `count` items.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FoldedFlows {
    /// The milliseconds from `since` to the verdict of each flow.
    pub ms: Vec<u32>,
    /// The number at the end of each flow's `id`. The text before it is that of the record's `id`.
    pub serials: Vec<u64>,
    /// The `handshake` of each flow.
    pub handshakes: Vec<Option<String>>,
}

/// One flow of a folded record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FoldedFlow<'r> {
    pub time: Timestamp,
    pub serial: u64,
    pub handshake: Option<&'r str>,
}

impl RepeatedFlows {
    /// Returns the value for these flows, which are sorted by time. Returns `None` if there is no flow.
    pub fn from_folded(flows: &[FoldedFlow<'_>]) -> Option<Self> {
        let since = flows.first()?.time;
        let to_ms = |flow: &FoldedFlow<'_>| flow.time.duration_since(since).as_millis().try_into().unwrap_or_default();
        let each = FoldedFlows {
            ms: flows.iter().map(to_ms).collect(),
            serials: flows.iter().map(|flow| flow.serial).collect(),
            handshakes: flows.iter().map(|flow| flow.handshake.map(str::to_owned)).collect(),
        };
        Some(Self { count: flows.len() as u64, since, various: Vec::new(), each: Some(Box::new(each)) })
    }
}

impl Record {
    /// Returns whether the record lists each of its flows. A list that does not fit the record is ignored.
    pub fn is_folded(&self) -> bool {
        self.find_fold().is_some()
    }

    /// Returns the flows of a folded record, and nothing for any other record.
    pub fn folded_flows(&self) -> impl Iterator<Item = FoldedFlow<'_>> {
        self.find_fold().into_iter().flat_map(move |(since, FoldedFlows { ms, serials, handshakes })| {
            let start = since.as_duration();
            (1..).zip(ms).zip(serials).zip(handshakes).map(move |(((number, after), serial), handshake)| {
                // The record itself has the exact time of the last flow.
                let time = Timestamp::from_duration(start + SignedDuration::from_millis((*after).into())).ok();
                let time = time.filter(|_| number < ms.len()).map_or(self.time, |time| time.min(self.time));
                FoldedFlow { time, serial: *serial, handshake: handshake.as_deref() }
            })
        })
    }

    /// Returns this folded record with only the flows that `is_kept` selects, or `None` if it selects none.
    pub fn select_flows(&self, is_kept: impl FnMut(&FoldedFlow<'_>) -> bool) -> Option<Self> {
        let flows: Vec<_> = self.folded_flows().filter(is_kept).collect();
        Some(Self { time: flows.last()?.time, repeated: RepeatedFlows::from_folded(&flows), ..self.clone() })
    }

    fn find_fold(&self) -> Option<(Timestamp, &FoldedFlows)> {
        let RepeatedFlows { count, since, various: _, each } = self.repeated.as_ref()?;
        let each @ FoldedFlows { ms, serials, handshakes } = each.as_deref()?;
        let is_whole = *count > 0 && [ms.len(), serials.len(), handshakes.len()].map(|len| len as u64) == [*count; 3];
        (is_whole && self.failure.is_none() && !self.is_failure() && !self.has_problem()).then_some((*since, each))
    }
}
