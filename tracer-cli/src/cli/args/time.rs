//! The values of `--since` and `--until`.

use jiff::civil::{DateTime, Time};
use jiff::tz::{Offset, TimeZone};
use jiff::{SignedDuration, Span, SpanRelativeTo, Timestamp};
use std::str::FromStr;

const DAY: SignedDuration = SignedDuration::from_hours(24);

/// A time as a user types it. Without an offset it is UTC, like all times that the program prints.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TimeArg {
    At(Timestamp),
    Ago(SignedDuration),
    /// A time of day in UTC, such as `20:16`. It stands for its latest occurrence.
    Clock(Time),
    /// The start of the day that is this number of days back.
    Midnight(u8),
}

impl FromStr for TimeArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        parse_time(&text.trim().to_ascii_lowercase()).ok_or_else(|| {
            "expected a time such as 2026-11-23T10:00:00Z, 2026-11-23 or 20:16 (UTC), or how long ago, such as 5m or 1d"
                .to_owned()
        })
    }
}

impl TimeArg {
    /// Returns the point in time. All but `At` count back from `now`.
    pub fn resolve(self, now: Timestamp) -> Timestamp {
        let ago = match self {
            Self::At(time) => return time,
            Self::Ago(ago) => ago,
            Self::Clock(clock) => time_between(clock, time_of_day(now)),
            Self::Midnight(days) => time_between(Time::midnight(), time_of_day(now)) + DAY * i32::from(days),
        };
        now.checked_sub(ago).unwrap_or(Timestamp::MIN)
    }

    /// Returns the start and the end of a range. Without `since`, the range has the length `default`.
    ///
    /// A time of day takes its date from the other end, so `--since 23:50 --until 00:10` is twenty minutes.
    pub fn resolve_range(
        since: Option<Self>,
        until: Option<Self>,
        default: SignedDuration,
        now: Timestamp,
    ) -> (Timestamp, Timestamp) {
        if let (Some(since @ (Self::At(_) | Self::Clock(_) | Self::Midnight(_))), Some(Self::Clock(end))) =
            (since, until)
        {
            let since = since.resolve(now);
            return (since, since.checked_add(time_between(time_of_day(since), end)).unwrap_or(Timestamp::MAX));
        }
        let until = until.map_or(now, |until| until.resolve(now));
        match since {
            None => (Self::Ago(default).resolve(until), until),
            Some(since @ Self::Clock(_)) => (since.resolve(until), until),
            Some(since) => (since.resolve(now), until),
        }
    }
}

fn parse_time(text: &str) -> Option<TimeArg> {
    match text {
        "now" => return Some(TimeArg::Ago(SignedDuration::ZERO)),
        "today" => return Some(TimeArg::Midnight(0)),
        "yesterday" => return Some(TimeArg::Midnight(1)),
        _ => {}
    }
    // Go prints `2026-11-23 10:00:00 +0000 UTC`.
    let time = text.trim_end_matches("utc").trim_end().replace(" +", "+").replace(" -", "-");
    if let Ok(time) = time.parse() {
        return Some(TimeArg::At(time));
    }
    if let Ok(time) = time.parse::<DateTime>() {
        return Offset::UTC.to_timestamp(time).ok().map(TimeArg::At);
    }
    if time.contains(':') {
        let date = if time.find(':') == Some(1) { "2000-01-02t0" } else { "2000-01-02t" };
        let time = format!("{date}{time}").parse().or_else(|_| format!("{date}{time}z").parse()).ok()?;
        return Some(TimeArg::Clock(time_of_day(time)));
    }
    let text = text.trim_end_matches(" ago");
    let with_days = || text.parse::<Span>().ok()?.to_duration(SpanRelativeTo::days_are_24_hours()).ok();
    text.parse().ok().or_else(with_days).filter(|ago| !ago.is_negative()).map(TimeArg::Ago)
}

fn time_of_day(time: Timestamp) -> Time {
    TimeZone::UTC.to_datetime(time).time()
}

/// Returns how long it takes from one time of day to the next occurrence of another.
fn time_between(from: Time, to: Time) -> SignedDuration {
    let duration = to.duration_since(from);
    if duration.is_negative() { duration + DAY } else { duration }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn now() -> Timestamp {
        "2026-11-24T20:20:00Z".parse().unwrap()
    }

    fn parse(text: &str) -> TimeArg {
        text.parse().unwrap_or_else(|error| panic!("{text}: {error}"))
    }

    #[test]
    fn reads_each_form() {
        for (text, expected) in [
            ("5m", "11-24T20:15:00"),
            ("1d", "11-23T20:20:00"),
            ("1w1d2h", "11-16T18:20:00"),
            ("2 hours ago", "11-24T18:20:00"),
            ("PT1H", "11-24T19:20:00"),
            ("2026-11-23", "11-23T00:00:00"),
            ("2026-11-23 10:05", "11-23T10:05:00"),
            ("2026-11-23 10:05:07 UTC", "11-23T10:05:07"),
            ("2026-11-23 10:05:07 +0100", "11-23T09:05:07"),
            ("2026-11-23T10:05:07Z", "11-23T10:05:07"),
            ("20:16", "11-24T20:16:00"),
            ("20:30", "11-23T20:30:00"),
            ("9:05 UTC", "11-24T09:05:00"),
            ("05:00:01.250", "11-24T05:00:01.25"),
            ("21:16+01:00", "11-24T20:16:00"),
            ("yesterday", "11-23T00:00:00"),
        ] {
            assert_eq!(parse(text).resolve(now()).to_string(), format!("2026-{expected}Z"), "{text}");
        }
        for text in ["", "5", "-5m", "1mo", "25:00", "2026-13-01", "20:16 CET", "2026-11-23 10:05 CET", "soon"] {
            assert!(text.parse::<TimeArg>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_time_of_day_takes_its_date_from_the_other_end() {
        for (since, until, expected) in [
            ("20:16", "20:30", "24 20:16 to 24 20:30"),
            ("23:50", "00:10", "23 23:50 to 24 00:10"),
            ("2026-11-02 10:00", "11:00", "02 10:00 to 02 11:00"),
            ("10:00", "2026-11-02 11:00", "02 10:00 to 02 11:00"),
            ("2d", "11:00", "22 20:20 to 24 11:00"),
        ] {
            let (since, until) = TimeArg::resolve_range(Some(parse(since)), Some(parse(until)), DAY, now());
            assert_eq!(format!("{} to {}", since.strftime("%d %R"), until.strftime("%d %R")), expected);
        }
    }
}
