//! Runs scenarios in batches that share one restart of the daemons, because a restart hits all running scenarios.

use std::cell::Cell;
use std::sync::{Barrier, OnceLock};

use anyhow::{Result, anyhow};
use tracer_harness::tally::Tally;

use crate::cluster::run_in_lanes;

/// The points at which the scenarios of a batch wait for each other.
const PODS_READY: u8 = 1;
const CLIENTS_CONNECTED: u8 = 2;

/// The place of one scenario in its batch. Dropping it passes the remaining points, so a failed scenario blocks no other.
pub struct BatchMember<'b> {
    barrier: &'b Barrier,
    passed: Cell<u8>,
    restart: &'b (dyn Fn() -> Result<()> + Sync),
    restarted: &'b OnceLock<Result<()>>,
}

impl BatchMember<'_> {
    /// Waits for the pods of all scenarios, so that no connection is idle for long.
    pub fn wait_for_pods(&self) {
        self.pass(PODS_READY);
    }

    /// Waits until the clients of all scenarios have connected, and the daemons have restarted after that.
    pub fn wait_for_daemons(&self) -> Result<()> {
        self.pass(CLIENTS_CONNECTED);
        self.restarted.get_or_init(self.restart).as_ref().copied().map_err(|error| anyhow!("{error:#}"))
    }

    fn pass(&self, point: u8) {
        while self.passed.get() < point {
            self.barrier.wait();
            self.passed.set(self.passed.get() + 1);
        }
    }
}

impl Drop for BatchMember<'_> {
    fn drop(&mut self) {
        self.pass(CLIENTS_CONNECTED);
    }
}

/// Runs `work` on all items at once, and returns what `run_in_lanes` returns.
pub fn run_batch<I: Sync, O: Send>(
    items: &[I],
    restart: &(dyn Fn() -> Result<()> + Sync),
    work: impl Fn(&I, &BatchMember<'_>, &mut Tally, &mut Vec<O>) + Sync,
) -> (Tally, Vec<O>) {
    let (barrier, restarted) = (&Barrier::new(items.len()), &OnceLock::new());
    let lanes = u8::try_from(items.len()).expect("a batch has a lane for each item");
    run_in_lanes(items, lanes, |item, tally, collected| {
        work(item, &BatchMember { barrier, passed: Cell::new(0), restart, restarted }, tally, collected);
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    #[test]
    fn restarts_once_after_all_connections_even_if_a_scenario_fails_early() {
        let history = Mutex::new(Vec::new());
        let note = |event| history.lock().unwrap().push(event);
        let restart = || {
            note("restart");
            Ok(())
        };
        run_batch::<_, ()>(&[true, false, true], &restart, |has_pods, member, _, _| {
            if *has_pods {
                member.wait_for_pods();
                note("connect");
                member.wait_for_daemons().unwrap();
                note("call");
            }
        });
        assert_eq!(*history.lock().unwrap(), ["connect", "connect", "restart", "call", "call"]);
    }
}
