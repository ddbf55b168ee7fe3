//! The clock `CLOCK_MONOTONIC`. mesh-tracer's probes use this clock too, for the timestamps of their events.
//!
//! To sleep, threads use the functions of this module. Async code uses Tokio's timers.

use std::time::Duration;

use rustix::thread::ClockId;
use rustix::time::Timespec;

/// Returns the time of `CLOCK_MONOTONIC` in nanoseconds.
pub(crate) fn now() -> u64 {
    let Timespec { tv_sec, tv_nsec } = rustix::time::clock_gettime(ClockId::Monotonic);
    tv_sec as u64 * 1_000_000_000 + tv_nsec as u64
}

/// Returns the processor time of all threads of this process.
pub(crate) fn cpu_time() -> Duration {
    let Timespec { tv_sec, tv_nsec } = rustix::time::clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(tv_sec.cast_unsigned(), u32::try_from(tv_nsec).unwrap_or(0))
}

/// Sleeps for `duration`. Use it to poll a state that has no notification, such as a proxy's readiness.
pub(crate) fn sleep(duration: Duration) {
    sleep_until(now() + duration.as_nanos() as u64);
}

/// Sleeps until `now()` reaches `moment`. Use this function to start calls at a fixed rate. Every sleep ends slightly
/// late, and with repeated calls of `sleep` these delays would add up.
pub(crate) fn sleep_until(moment: u64) {
    let (seconds, rest) = (moment / 1_000_000_000, moment % 1_000_000_000);
    let moment = Timespec { tv_sec: seconds.cast_signed(), tv_nsec: rest.cast_signed() };
    // A signal may end the sleep early. This does no harm: the next poll or the next connection just starts a little
    // early.
    let _interrupted = rustix::thread::clock_nanosleep_absolute(ClockId::Monotonic, &moment);
}
