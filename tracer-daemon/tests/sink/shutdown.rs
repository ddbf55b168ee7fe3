//! How long a shutdown waits for the sinks.

use std::pin::pin;
use std::time::Duration;
use tracer_daemon::lifecycle::{SHUTDOWN_TIMEOUT, wait_for_standstill};

#[tokio::test(start_paused = true)]
async fn a_shutdown_lasts_as_long_as_it_makes_progress() {
    let progress = std::cell::Cell::new(0);
    let mut standstill = pin!(wait_for_standstill(|| progress.get()));
    for step in 1..10 {
        assert!(tokio::time::timeout(SHUTDOWN_TIMEOUT * 3 / 4, &mut standstill).await.is_err());
        progress.set(step);
    }
    // The process gets no CPU for a minute.
    tokio::time::advance(Duration::from_mins(1)).await;
    assert!(tokio::time::timeout(SHUTDOWN_TIMEOUT * 3 / 4, &mut standstill).await.is_err());
    assert!(tokio::time::timeout(SHUTDOWN_TIMEOUT / 2, standstill).await.is_ok());
}
