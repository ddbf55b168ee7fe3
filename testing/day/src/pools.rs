//! Denies the calls on connections that are older than the daemons. `why` must list them soon, with their exact count.
//!
//! The clients take turns, so that the questions about one do not delay the answers about another.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use serde_json::json;
use tracer_failure_tests::cluster::{poll, wait_seconds};
use tracer_harness::tally::Tally;
use tracer_system::clock;

use crate::day::{Day, QUESTION_FILE, count_seconds, wait_until};
use crate::objects::{Namespace, POOLS, create_object};

const FOLDER: &str = "pools";
/// The longest time from a failure in the client's log to the end of a `why` that has it.
const LIMIT_SECONDS: f64 = 10.0;
const FAILING_SECONDS: u32 = 8;
/// The seconds in which the slowest verdict could still raise a count.
const VERDICT_SECONDS: u32 = 13;

/// The sockets of each client before the daemons' restart.
pub(crate) struct OldPools(BTreeMap<String, BTreeSet<String>>);

impl OldPools {
    pub(crate) fn find(day: &Day<'_>, shop: &[Namespace], start: Timestamp) -> Result<Self> {
        let namespace = shop.iter().find(|own| own.name == POOLS).context("healthy.yaml has no pools")?;
        day.wait_for_successes(FOLDER, namespace, start)?;
        namespace.clients().map(|own| Ok((own.to_owned(), list_sockets(day, own)?))).collect::<Result<_>>().map(Self)
    }

    pub(crate) fn deny_calls(&self, day: &Day<'_>, tally: &mut Tally) -> Result<()> {
        self.0.keys().try_for_each(|client| day.set_gate(POOLS, client, false))?;
        let since = clock::wall();
        let rule = json!({ "to": [{ "operation": { "paths": ["/shop.Stock/List"] } }] });
        let spec = json!({ "selector": { "matchLabels": { "app": "server" } }, "rules": [rule] });
        day.apply(vec![create_object(POOLS, "AuthorizationPolicy", "server", json!({ "spec": spec }))])?;
        for (client, old) in &self.0 {
            tally.run_item(&format!("pools: {client} is listed in time"), || {
                let (first, all) = measure_delays(day, client, since)?;
                ensure!(!list_sockets(day, client)?.is_disjoint(old), "not reproduced: the old connection has ended");
                let summary = format!("the first failure after {first:.1} s, and the last after {all:.1} s");
                let is_in_time = first.max(all) <= LIMIT_SECONDS;
                ensure!(is_in_time, summary);
                Ok(summary)
            });
        }
        wait_seconds(VERDICT_SECONDS);
        let (mut subjects, mut counts) = (Vec::new(), Vec::new());
        for client in self.0.keys() {
            tally.run_item(&format!("pools: {client} has its count and reason"), || {
                let failed = day.read_log(FOLDER, POOLS, client, since)?.failures().len();
                subjects.push(day.name_workload(POOLS, client));
                counts.push(failed);
                let answer = day.ask_with_text(FOLDER, &day.name_workload(POOLS, client), since)?;
                let is_named = answer.troubles.iter().all(|problem| problem.has_reason("authorization-denied"));
                let summary = format!("{failed} calls failed; why: {answer}");
                ensure!(failed > 0 && answer.count_failed() == failed && is_named, summary);
                Ok(summary)
            });
        }
        day.mark_tapes(FOLDER, &[POOLS]);
        day.save(
            FOLDER,
            QUESTION_FILE,
            &json!({ "subjects": subjects, "since": since, "failed": counts }).to_string(),
        )?;
        day.save_records(FOLDER, since)
    }
}

/// Lets a client fail for a while. Returns the seconds that `why` needed for its first failure, and for its last.
fn measure_delays(day: &Day<'_>, client: &str, since: Timestamp) -> Result<(f64, f64)> {
    let read_times = || -> Result<Vec<Timestamp>> {
        Ok(day.read_log(FOLDER, POOLS, client, since)?.failures().iter().map(|(time, _)| *time).collect())
    };
    let wait_for_count = |count: usize, failed: Timestamp| -> Result<f64> {
        loop {
            let answer = day.ask(FOLDER, &day.name_workload(POOLS, client), since)?;
            let delay = count_seconds(failed);
            if answer.count_failed() >= count {
                return Ok(delay);
            }
            let can_wait = delay < 3.0 * LIMIT_SECONDS;
            ensure!(can_wait, "failure {count} is missing after {delay:.0} s; why: {answer}");
            wait_seconds(1);
        }
    };
    day.set_gate(POOLS, client, true)?;
    let mut times = Vec::new();
    let denied = poll("a denied call", || {
        times = read_times()?;
        Ok(!times.is_empty())
    });
    let first = denied.and_then(|()| wait_for_count(1, times[0])).inspect(|_| wait_until(times[0], FAILING_SECONDS));
    day.set_gate(POOLS, client, false)?;
    // A call may be on its way.
    wait_seconds(1);
    let times = read_times()?;
    Ok((first?, wait_for_count(times.len(), *times.last().context("the log has lost its failures")?)?))
}

fn list_sockets(day: &Day<'_>, client: &str) -> Result<BTreeSet<String>> {
    let read = format!("exec deployment/{client} --container=app -- /bin/cat /proc/net/tcp /proc/net/tcp6");
    Ok(parse_sockets(&day.run_line(POOLS, &read)?))
}

/// Returns the inodes of the established sockets of the application's user.
fn parse_sockets(table: &str) -> BTreeSet<String> {
    let parse = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, _, _, "01", _, _, _, "1001", _, inode, ..] => Some(inode.to_owned()),
        _ => None,
    };
    table.lines().filter_map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaves_out_listeners_and_the_sockets_of_the_sidecar() {
        let rows = [("01", 1001, 7), ("0A", 1001, 8), ("01", 1337, 9)].map(|(state, user, inode)| {
            format!(
                "0: 0201F40A:9C40 0A00600A:2328 {state} 00000000:00000000 00:00000000 00000000 {user} 0 {inode} 1\n"
            )
        });
        assert_eq!(Vec::from_iter(parse_sockets(&rows.concat())), ["7"]);
    }
}
