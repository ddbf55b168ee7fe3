//! `mesh-tracer run`: starts the daemon, waits for a signal or a failure, and stops it.

use crate::app::Daemon;
use crate::config::DaemonConfig;
use crate::lifecycle::{SHUTDOWN_TIMEOUT, Shutdown, wait_for_standstill};
use anyhow::Context;
use std::time::Duration;
use tokio::runtime::Builder;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracer_program::daemon_args::RunArgs;
use tracer_program::exit::CommandError;
use tracer_system::{memory, process};
use tracing::{info, warn};

/// The number of threads that answer requests. The documentation of the module `app` lists the
/// parts that have threads of their own.
const WORKER_THREADS: usize = 2;

struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

pub fn run(args: RunArgs) -> Result<(), CommandError> {
    memory::tune_malloc();
    if let Err(error) = process::forbid_core_files() {
        warn!("cannot turn core files off: {error}; after a crash, such a file can contain the daemon's token");
    }
    let config = DaemonConfig::try_from(args).map_err(CommandError::input)?;
    let runtime = Builder::new_multi_thread()
        .worker_threads(WORKER_THREADS)
        .max_blocking_threads(4)
        .enable_all()
        .build()
        .context("cannot start threads")
        .map_err(CommandError::unavailable)?;
    let result = runtime.block_on(run_until_stopped(config));
    // All tasks have been asked to stop. Wait only briefly for those that still run.
    runtime.shutdown_timeout(Duration::from_millis(100));
    result
}

async fn run_until_stopped(config: DaemonConfig) -> Result<(), CommandError> {
    let mut signals = Signals::new()?;
    let (shutdown, stop) = Shutdown::new();
    let mut daemon = tokio::select! {
        daemon = Daemon::start(config, &stop) => daemon?,
        () = signals.next() => return Ok(()),
    };
    let error = tokio::select! {
        // Check for a stop first. A stop also ends the tasks that `wait_for_error` watches, and their end must not be
        // reported as an error.
        biased;
        () = signals.next() => None,
        () = stop.wait() => None,
        error = daemon.wait_for_error() => Some(error),
    };
    info!("shutting down, flushing records");
    shutdown.begin();
    let read_progress = daemon.watch_progress();
    tokio::select! {
        () = daemon.finish() => {}
        () = signals.next() => warn!("stopped immediately by a second signal; unwritten records are lost"),
        () = wait_for_standstill(read_progress) => {
            warn!("stopped after {} s without progress; unwritten records are lost", SHUTDOWN_TIMEOUT.as_secs());
        }
    }
    error.map_or(Ok(()), Err)
}

impl Signals {
    fn new() -> Result<Self, CommandError> {
        let listen = |kind| signal(kind).context("cannot listen for signals").map_err(CommandError::unavailable);
        Ok(Self { terminate: listen(SignalKind::terminate())?, interrupt: listen(SignalKind::interrupt())? })
    }

    async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}
