//! The values of `--since` and `--until`.

use jiff::{SignedDuration, Timestamp};
use std::str::FromStr;

/// A time such as `2026-11-23T10:00:00Z`, or how long ago it was, such as `5m`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TimeArg {
    At(Timestamp),
    Ago(SignedDuration),
}

impl FromStr for TimeArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Ok(time) = text.parse() {
            return Ok(Self::At(time));
        }
        match text.parse::<SignedDuration>() {
            Ok(ago) if !ago.is_negative() => Ok(Self::Ago(ago)),
            _ => Err("expected a time such as 2026-11-23T10:00:00Z, or how long ago, such as 5m".to_owned()),
        }
    }
}

impl TimeArg {
    /// Returns the point in time. `Ago` counts back from `now`.
    pub fn resolve(self, now: Timestamp) -> Timestamp {
        match self {
            Self::At(time) => time,
            Self::Ago(ago) => now.checked_sub(ago).unwrap_or(Timestamp::MIN),
        }
    }
}
