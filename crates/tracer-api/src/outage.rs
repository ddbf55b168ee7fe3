//! Notices of loss that name the time whose records are missing (`docs/records.md#outages`).

use crate::line::json_line;
use crate::{Code, JsonLine, Loss, VERSION};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tracer_istio::net::Name;
use tracer_text::read_json;

/// The end of a line with the cause `GapsEvicted`.
const EVICTED_GAPS_END: &str = r#","gaps_evicted":true}"#;

/// A notice of loss with the time that lacks records. Older versions read it as any other notice.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Outage {
    /// As in a [`Record`].
    pub version: Code,
    /// The end of the time that lacks records.
    #[serde(with = "crate::record::time")]
    pub time: Timestamp,
    /// The node whose records are missing.
    pub node: Name,
    /// What is known to be missing. A record with `repeated` counts as that many records.
    pub lost: Loss,
    /// The beginning of the time that lacks records.
    #[serde(with = "crate::record::time")]
    pub since: Timestamp,
    /// Why records are missing.
    pub cause: OutageCause,
}

/// The cause of an [`Outage`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OutageCause {
    /// The journal could not be written, or not fast enough.
    Unwritten,
    /// The failure journal could not be written, or not fast enough.
    FailuresUnwritten,
    /// A daemon ended without writing the records that it held. Their number is unknown, and `lost` counts one.
    Killed,
    /// No daemon ran.
    Restart,
    /// The daemon may still hold records of this time. Only `FILE.state` has this cause.
    Unfinished,
    /// Healthy flows of this time wait in folds. Only `FILE.state` has this cause.
    Folding,
    /// The daemon has stopped at this time, and holds no records. Only `FILE.state` has this cause.
    Stopped,
    /// The journal got records of gaps in this time, which the failure journal lacks. Only `FILE.state` has this cause.
    GapsWritten,
    /// The failures of this time are still kept, but records of its gaps are not. `lost` counts one. For older readers,
    /// it is written as `failures-unwritten` with the last key `"gaps_evicted":true`.
    GapsEvicted,
    /// The collector has not got records of this time.
    Unexported,
}

impl Outage {
    /// Returns an outage that counts nothing.
    pub fn new(cause: OutageCause, node: &Name, since: Timestamp, until: Timestamp) -> Self {
        Self { version: VERSION.into(), time: until, node: node.clone(), lost: Loss::default(), since, cause }
    }

    /// Returns `None` for any other line, also for a cause of a newer version.
    pub fn from_line(line: &[u8]) -> Option<Self> {
        let outage = read_json::<Self>(line).ok().filter(|outage| outage.version == VERSION)?;
        let cause = if Self::is_line_of_evicted_gaps(line) { OutageCause::GapsEvicted } else { outage.cause };
        Some(Self { since: outage.since.min(outage.time), cause, ..outage })
    }

    pub fn is_line_of_evicted_gaps(line: &[u8]) -> bool {
        line.trim_ascii_end().ends_with(EVICTED_GAPS_END.as_bytes())
    }

    pub fn to_line(&self) -> JsonLine {
        if self.cause != OutageCause::GapsEvicted {
            return json_line(self);
        }
        // Older readers ignore `since` unless they know the cause.
        let line = json_line(&Self { cause: OutageCause::FailuresUnwritten, ..self.clone() });
        format!("{}{EVICTED_GAPS_END}\n", line.trim_end_matches("}\n")).into()
    }

    /// Takes this for a time with records of gaps, and returns the part of it before a journal's `beginning`.
    pub fn to_evicted_gaps(&self, beginning: Timestamp) -> Option<Self> {
        (self.since < beginning).then(|| Self {
            // Older readers ignore a notice that counts nothing.
            lost: Loss { events: 0, records: 1 },
            ..Self::new(OutageCause::GapsEvicted, &self.node, self.since, self.time.min(beginning))
        })
    }

    /// Joins this outage with `known`, or makes it the first.
    pub fn add_to(self, known: &mut Option<Self>) {
        match known {
            Some(known) => known.join(&self),
            None => *known = Some(self),
        }
    }

    /// Adds the counts of another outage, and extends the time to include it.
    pub fn join(&mut self, other: &Self) {
        self.lost += other.lost;
        (self.since, self.time) = (self.since.min(other.since), self.time.max(other.time));
    }
}
