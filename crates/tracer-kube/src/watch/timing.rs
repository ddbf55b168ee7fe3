//! Timeouts and delays of requests to the API server.
//!
//! Delays have a random part, so that a thousand daemons do not reconnect at the same moment.

use std::time::Duration;
use tracer_istio::net::Ktime;
use tracer_system::clock;

/// The timeouts and delays of all requests to one API server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ApiTiming {
    /// The delay after the first failure. Each further failure doubles the delay. If a watch ends less than
    /// `min_backoff` after it was opened, this also counts as a failure.
    pub min_backoff: Duration,
    /// The limit of the doubling. The random part comes on top, so a delay can be twice as long.
    pub max_backoff: Duration,
    /// The delay before the next request for a kind that the server does not serve, or that the daemon may not read.
    pub absent_retry: Duration,
    /// The minimum time between two reads of the credentials. If the API server rejects the credentials, they are
    /// normally read again and the request is repeated. If the last read was too recent, the request fails instead.
    pub credentials_reload: Duration,
    /// The maximum time to wait for the next bytes of a response. For a watch, the limit is
    /// `idle_timeout + 2 * watch_duration`, because the server may send nothing for the whole duration of the watch.
    pub idle_timeout: Duration,
    /// The duration after which the server should end a watch. Each request asks for a random duration between this
    /// value and twice this value. If a watch keeps failing for this long, its collection is listed again.
    pub watch_duration: Duration,
}

impl Default for ApiTiming {
    fn default() -> Self {
        Self {
            min_backoff: Duration::from_millis(800),
            max_backoff: Duration::from_secs(30),
            absent_retry: Duration::from_secs(45),
            credentials_reload: Duration::from_secs(1),
            idle_timeout: Duration::from_secs(30),
            watch_duration: Duration::from_mins(5),
        }
    }
}

/// Exponential backoff, like that of client-go.
#[derive(Clone, Debug)]
pub(super) struct Backoff {
    timing: ApiTiming,
    failures: u32,
}

impl Backoff {
    pub(super) fn new(timing: ApiTiming) -> Self {
        Self { timing, failures: 0 }
    }

    pub(super) fn reset(&mut self) {
        self.failures = 0;
    }

    /// Returns the delay after another failure.
    pub(super) fn next_delay(&mut self) -> Duration {
        let delay = self.timing.min_backoff.saturating_mul(1 << self.failures.min(16));
        self.failures += 1;
        add_jitter(delay.min(self.timing.max_backoff))
    }
}

/// Waits until `time`, or forever if it is `None`.
pub(super) async fn sleep_until(time: Option<Ktime>) {
    match time.map(|time| time.since(clock::ktime())) {
        // Even a sleep of zero would wait for the next tick of tokio's timer.
        Some(Duration::ZERO) => {}
        Some(delay) => tokio::time::sleep(delay).await,
        None => std::future::pending().await,
    }
}

/// Returns a random duration between `min` and twice `min`.
pub(super) fn add_jitter(min: Duration) -> Duration {
    min.mul_f64(1.0 + random_fraction())
}

/// Returns a random number from 0 to 1. It comes from `RandomState`, the randomly seeded hasher of `HashMap`, because
/// the standard library has no other source of random numbers.
fn random_fraction() -> f64 {
    use std::hash::{BuildHasher, RandomState};
    RandomState::new().hash_one(0) as f64 / u64::MAX as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_the_maximum_and_restarts_after_a_reset() {
        let timing = ApiTiming {
            min_backoff: Duration::from_secs(1),
            max_backoff: Duration::from_secs(5),
            ..ApiTiming::default()
        };
        let mut backoff = Backoff::new(timing);
        for least in [1, 2, 4, 5, 5] {
            let wait = backoff.next_delay();
            assert!((least..=2 * least).contains(&wait.as_secs()), "{wait:?} is not from {least} s to twice that");
        }
        backoff.reset();
        assert!(backoff.next_delay() <= Duration::from_secs(2));
    }

    #[test]
    fn jitter_differs_between_calls() {
        let waits: Vec<_> = (0..8).map(|_| add_jitter(Duration::from_secs(1))).collect();
        assert!(waits.iter().any(|wait| *wait != waits[0]), "{waits:?}");
    }
}
