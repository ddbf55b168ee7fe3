//! The wall clock and the monotonic clock. The engine reads no clock. The times of its events and its records are
//! kernel times, which are readings of the monotonic clock. [`Epoch`] converts kernel times into dates.

use jiff::Timestamp;
use tracer_istio::net::Ktime;

/// The wall time at which the kernel's monotonic clock was zero. Adding a kernel time to this value gives a date.
///
/// The value changes when the wall clock is set, so the daemon reads it again before each batch of events.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Epoch {
    nanos: i128,
}

/// Returns the time of the monotonic clock, which the probes use too (`bpf_ktime_get_ns`).
pub fn ktime() -> Ktime {
    Ktime(monotonic_nanos().try_into().unwrap_or_default())
}

/// Returns the time of the wall clock.
pub fn wall() -> Timestamp {
    timestamp(wall_nanos())
}

impl Epoch {
    pub fn now() -> Self {
        let monotonic = monotonic_nanos();
        Self { nanos: wall_nanos() - monotonic }
    }

    /// Returns the epoch for a known boot time, such as that of the machine that recorded a tape.
    pub fn from_boot(boot: Timestamp) -> Self {
        Self { nanos: boot.as_nanosecond() }
    }

    /// Returns whether the two epochs differ by less than a millisecond. [`Epoch::now`] reads two clocks one after the
    /// other, so its result varies slightly even if the wall clock was not set.
    pub fn is_close_to(self, other: Self) -> bool {
        (self.nanos - other.nanos).abs() < 1_000_000
    }

    /// Converts a kernel time into a date.
    pub fn at(self, time: Ktime) -> Timestamp {
        timestamp(self.nanos + i128::from(time.0))
    }
}

#[expect(clippy::disallowed_methods, reason = "this module reads the clocks")]
fn wall_nanos() -> i128 {
    match std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH) {
        Ok(after) => after.as_nanos().cast_signed(),
        Err(before) => -before.duration().as_nanos().cast_signed(),
    }
}

#[cfg(target_os = "linux")]
fn monotonic_nanos() -> i128 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    i128::from(time.tv_sec) * 1_000_000_000 + i128::from(time.tv_nsec)
}

/// Other systems have no probes, so the clock may start anywhere. It starts at one day, because callers use `Ktime(0)`
/// for "long ago".
#[cfg(not(target_os = "linux"))]
fn monotonic_nanos() -> i128 {
    use std::sync::LazyLock;
    use std::time::{Duration, Instant};
    #[expect(clippy::disallowed_methods, reason = "this module reads the clocks")]
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    (START.elapsed() + Duration::from_hours(24)).as_nanos().cast_signed()
}

/// Converts nanoseconds into a date, clamped to the range of `Timestamp`. So records have a date even if the clock is
/// wrong by millennia.
fn timestamp(nanos: i128) -> Timestamp {
    Timestamp::from_nanosecond(nanos).unwrap_or(if nanos < 0 { Timestamp::MIN } else { Timestamp::MAX })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_kernel_time_into_a_date() {
        let boot: Timestamp = "2026-11-23T10:00:00Z".parse().expect("a date");
        let at = Epoch::from_boot(boot).at(Ktime(123_456_789));
        assert_eq!(format!("{at:.9}"), "2026-11-23T10:00:00.123456789Z");
    }

    #[test]
    fn converts_the_current_kernel_time_into_the_wall_time() {
        let apart = wall().as_nanosecond() - Epoch::now().at(ktime()).as_nanosecond();
        assert!(apart.abs() < 1_000_000_000, "the two clocks differ by {apart} ns");
    }
}
