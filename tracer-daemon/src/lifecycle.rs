//! Start and stop of the daemon: readiness, and a shutdown that begins with the inputs and ends with the sinks.
//!
//! Only the inputs of the daemon wait for the `StopSignal`: the parts that read events, read facts or accept
//! connections. All other parts end when their input channel closes, so everything that the daemon has received is
//! still processed.

use std::collections::BTreeMap;
use std::io;
use std::mem::ManuallyDrop;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// The longest time for which a shutdown may make no progress, for example because a disk hangs. The daemon then exits
/// even if data is left.
pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(4);
/// The number of times that the progress is read in `SHUTDOWN_TIMEOUT`.
const PROGRESS_CHECKS: u32 = 40;

/// Returns once the value of `read_progress` has stayed the same for `SHUTDOWN_TIMEOUT`.
///
/// A daemon with little CPU may need longer for its backlog, which the queues bound. The function counts its checks
/// instead of reading a clock, so that a time in which the whole process cannot run does not count.
pub async fn wait_for_standstill(read_progress: impl Fn() -> u64) {
    let (mut last, mut unchanged) = (read_progress(), 0);
    while unchanged < PROGRESS_CHECKS {
        tokio::time::sleep(SHUTDOWN_TIMEOUT / PROGRESS_CHECKS).await;
        let progress = read_progress();
        unchanged = if progress == last { unchanged + 1 } else { 0 };
        last = progress;
    }
}

/// Starts a thread with a runtime of its own. If that fails, the runtime is leaked, because dropping it in a task panics.
pub(crate) fn spawn_with_runtime(
    name: &str,
    runtime: Runtime,
    work: impl FnOnce(&Runtime) + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    let runtime = ManuallyDrop::new(runtime);
    thread::Builder::new().name(name.to_owned()).spawn(move || {
        let runtime = ManuallyDrop::into_inner(runtime);
        work(&runtime);
        runtime.shutdown_background();
    })
}

/// A signal that asks the daemon to take no new events, facts or connections. All clones share one state.
#[derive(Clone, Debug)]
pub struct StopSignal {
    token: CancellationToken,
}

/// A handle that starts the shutdown when `begin` is called, or when the handle is dropped.
#[derive(Debug)]
pub struct Shutdown {
    stop: StopSignal,
}

/// The set of conditions that the daemon waits for before it is ready.
#[derive(Clone, Debug, Default)]
pub struct Readiness {
    blocks: Arc<Mutex<BTreeMap<String, usize>>>,
    reached: Arc<Notify>,
}

/// A guard for a condition that is not met yet. Dropping the guard marks the condition as met. A function that holds
/// the guard and returns early therefore cannot block readiness for ever.
#[derive(Debug)]
#[must_use = "if it is dropped immediately, it blocks nothing"]
pub struct ReadinessBlock {
    condition: String,
    readiness: Readiness,
}

impl Shutdown {
    pub fn new() -> (Self, StopSignal) {
        let stop = StopSignal { token: CancellationToken::new() };
        (Self { stop: stop.clone() }, stop)
    }

    pub fn begin(&self) {
        self.stop.set();
    }
}

impl Drop for Shutdown {
    fn drop(&mut self) {
        self.begin();
    }
}

impl StopSignal {
    /// Waits until the signal is set.
    pub async fn wait(&self) {
        self.token.cancelled().await;
    }

    pub fn is_set(&self) -> bool {
        self.token.is_cancelled()
    }

    /// Stops the daemon. `Shutdown` calls this, and so does a part that cannot continue.
    pub fn set(&self) {
        self.token.cancel();
    }
}

impl Readiness {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn block(&self, condition: impl Into<String>) -> ReadinessBlock {
        let condition = condition.into();
        *self.lock().entry(condition.clone()).or_default() += 1;
        ReadinessBlock { condition, readiness: self.clone() }
    }

    pub fn is_ready(&self) -> bool {
        self.lock().is_empty()
    }

    /// Waits until all conditions are met.
    pub async fn wait(&self) {
        loop {
            let mut reached = pin!(self.reached.notified());
            // Register for notifications before checking `is_ready`, so that a notification right after the check is
            // not missed.
            reached.as_mut().enable();
            if self.is_ready() {
                return;
            }
            reached.await;
        }
    }

    /// Returns the conditions that are not met yet.
    pub fn waiting_for(&self) -> Vec<String> {
        self.lock().keys().cloned().collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, usize>> {
        self.blocks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for ReadinessBlock {
    fn drop(&mut self) {
        let mut blocks = self.readiness.lock();
        if let Some(count) = blocks.get_mut(&self.condition) {
            *count -= 1;
            if *count == 0 {
                blocks.remove(&self.condition);
                if blocks.is_empty() {
                    self.readiness.reached.notify_waiters();
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_ready_when_the_last_block_is_dropped() {
        let readiness = Readiness::new();
        assert!(readiness.is_ready());
        let facts = readiness.block("facts");
        let more_facts = readiness.block("facts");
        let hooks = readiness.block("hooks");
        assert_eq!(readiness.waiting_for(), ["facts", "hooks"]);
        drop(facts);
        drop(hooks);
        assert_eq!(readiness.waiting_for(), ["facts"]);
        drop(more_facts);
        assert!(readiness.is_ready());
    }

    #[tokio::test]
    async fn wakes_a_waiting_task_once_it_is_ready() {
        let readiness = Readiness::new();
        let facts = readiness.block("facts");
        let waiting = tokio::spawn({
            let readiness = readiness.clone();
            async move { readiness.wait().await }
        });
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());
        drop(facts);
        waiting.await.expect("the waiting task does not panic");
        readiness.wait().await;
    }
}
