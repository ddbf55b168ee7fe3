//! Decides which requests without an answer have failed (`docs/failures.md#no-answer`). Clients also cancel requests and
//! end long polls, so a client that gives up counts only if that repeats, or if it has waited long.

use super::hanging::HangingSockets;
use super::sign::{Sighting, Sign, Unanswered};
use crate::socket::Protocol;
use rustc_hash::FxHashMap;
use smallvec::SmallVec;
use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::time::Duration;
use tracer_istio::gap::GapKind;
use tracer_istio::net::{Cookie, Endpoint, Ktime, NetNs};

#[derive(Debug, Default)]
pub(super) struct PatienceTable {
    /// The history of each client and called address. Each network namespace has a share of its own.
    histories: FxHashMap<NetNs, HashMap<(IpAddr, Endpoint), WaitHistory>>,
    /// The number of histories in all network namespaces.
    len: usize,
    /// The requests that were counted while they hung: the time of their report, and their number.
    counted: HangingSockets<(Ktime, u64)>,
}

#[derive(Debug, Default)]
struct WaitHistory {
    give_ups: VecDeque<GiveUp>,
    /// The longest recent wait that ended with an answer, and its time.
    longest_answer: Option<(Duration, Ktime)>,
    /// Until when each further request that is given up has failed.
    failing_until: Ktime,
    /// When each kind of gap got its last record.
    gaps_reported: SmallVec<(GapKind, Ktime), 1>,
}

/// The requests that a client gave up at one moment, after the same wait.
#[derive(Clone, Copy, Debug)]
struct GiveUp {
    at: Ktime,
    waited: Duration,
    requests: u64,
    /// How many of the requests are in no record yet.
    held: u64,
}

const MAX_NAMESPACES: usize = 1024;
const MAX_HISTORIES_PER_NETNS: usize = 1024;
/// The limit for all network namespaces together. One of them can fill half of what the others leave.
const MAX_HISTORIES: usize = 16_384;
/// The room beyond these two limits for clients that give up. Long polls and gaps cannot take it.
const RESERVE: usize = 256;
const MAX_GIVE_UPS: usize = 16;
/// A client that leaves sooner has cancelled its request.
const MIN_WAIT: Duration = Duration::from_millis(80);
/// A wait from which fewer repetitions are enough. It is a second, less the error of the clock.
const SLOW: Duration = Duration::from_millis(950);
/// A single HTTP/1 request has failed after this wait. It is a timeout of ten seconds, less the time to connect.
const LASTING: Duration = Duration::from_millis(9500);
/// An HTTP/2 request that waits this long may be a stream whose server has had nothing to say.
pub(super) const IDLE_STREAM: Duration = Duration::from_secs(55);
/// Requests that end within this time end for one reason, such as the client's exit.
const SAME_MOMENT: Duration = Duration::from_millis(50);
const MEMORY: Duration = Duration::from_mins(5);
const ANSWER_MEMORY: Duration = Duration::from_hours(1);
const GAP_INTERVAL: Duration = Duration::from_secs(15);

impl PatienceTable {
    fn history(&mut self, seen: &Sighting) -> Option<&mut WaitHistory> {
        let (netns, key) = (seen.socket.owner.netns, (seen.client.ip, seen.server));
        let has_room = self.histories.len() < MAX_NAMESPACES || self.histories.contains_key(&netns);
        let own = has_room.then(|| self.histories.entry(netns).or_default())?;
        if !own.contains_key(&key) {
            let reserve = if seen.sign == Sign::Unanswered(Unanswered::GivenUp) { RESERVE } else { 0 };
            if own.len() >= MAX_HISTORIES_PER_NETNS + reserve || own.len() + self.len >= MAX_HISTORIES + reserve {
                return None;
            }
            self.len += 1;
        }
        Some(own.entry(key).or_default())
    }

    /// Notes an answer that came late.
    pub(super) fn note_answer(&mut self, seen: &Sighting, waited: Duration) {
        self.take_counted(seen, waited);
        if let Some(history) = self.history(seen) {
            let is_longer = |(longest, at): &(Duration, Ktime)| *longest > waited && seen.at.since(*at) < ANSWER_MEMORY;
            history.longest_answer = history.longest_answer.filter(is_longer).or(Some((waited, seen.at)));
        }
    }

    /// Notes requests that still hang, and that are in a record.
    pub(super) fn note_counted(&mut self, seen: &Sighting) {
        let cookie = seen.socket.cookie;
        if seen.count > 0 {
            self.counted.insert(seen.socket.owner.netns, cookie, (seen.at, seen.count));
        }
    }

    pub(super) fn is_counted(&self, cookie: Cookie) -> bool {
        self.counted.get(cookie).is_some()
    }

    pub(super) fn note_close(&mut self, cookie: Cookie) {
        self.counted.remove(cookie);
    }

    /// Returns how many of these requests were counted while they hung.
    fn take_counted(&mut self, seen: &Sighting, waited: Duration) -> u64 {
        let cookie = seen.socket.cookie;
        let asked = seen.at.before(waited);
        let Some((_, left)) = self.counted.get_mut(cookie).filter(|(at, _)| asked <= *at) else { return 0 };
        let taken = seen.count.min(*left);
        *left -= taken;
        if *left == 0 {
            self.counted.remove(cookie);
        }
        taken
    }

    /// Returns whether this client's requests are known to wait for minutes, and then to get their answer.
    pub(super) fn has_long_polls(&mut self, seen: &Sighting) -> bool {
        let longest = self.history(seen).and_then(|history| history.longest_answer);
        longest.zip(seen.waited).is_some_and(|((longest, _), waited)| is_within_poll(waited, longest))
    }

    /// Returns whether a gap of this client and address needs a new record.
    pub(super) fn is_gap_due(&mut self, seen: &Sighting, gap: GapKind) -> bool {
        let Some(history) = self.history(seen) else { return true };
        history.gaps_reported.retain(|(_, at)| seen.at.since(*at) < GAP_INTERVAL);
        let is_due = history.gaps_reported.iter().all(|(reported, _)| *reported != gap);
        if is_due {
            history.gaps_reported.push((gap, seen.at));
        }
        is_due
    }

    /// Notes requests that their client has given up. If they are a failure, returns the number of requests to report.
    /// That includes the earlier ones that were held back, and excludes those that were counted while they hung.
    pub(super) fn note_give_up(&mut self, seen: &Sighting, waited: Duration, protocol: Protocol) -> Option<u64> {
        let counted = self.take_counted(seen, waited);
        let is_idle_stream = protocol == Protocol::Http2 && waited >= IDLE_STREAM;
        if counted == 0 && (waited < MIN_WAIT || is_idle_stream) {
            return None;
        }
        // Without HTTP, only the server's socket shows that there was a request. The judgement looks for that.
        if seen.sign == Sign::Unanswered(Unanswered::Left) {
            return Some(seen.count - counted);
        }
        let is_lasting = protocol == Protocol::Http1 && waited >= LASTING;
        let mut unkept = WaitHistory::default();
        let history = self.history(seen).unwrap_or(&mut unkept);
        history.add(GiveUp { at: seen.at, waited, requests: seen.count, held: seen.count - counted });
        let is_poll = history.longest_answer.is_some_and(|(longest, _)| is_within_poll(waited, longest));
        let has_failed = counted > 0
            || seen.at < history.failing_until
            || is_lasting && !is_poll
            || history.has_repeated(seen.at, waited, is_poll);
        has_failed.then(|| {
            history.failing_until = seen.at + window(waited);
            let recent = history.give_ups.iter_mut().filter(|one| seen.at.since(one.at) < window(one.waited));
            recent.map(|one| std::mem::take(&mut one.held)).sum()
        })
    }

    pub(super) fn sweep(&mut self, now: Ktime) {
        self.histories.retain(|_, own| {
            let answer_memory = if own.len() < MAX_HISTORIES_PER_NETNS / 2 { ANSWER_MEMORY } else { MEMORY };
            own.retain(|_, history| {
                history.give_ups.retain(|one| now.since(one.at) < window(one.waited));
                history.longest_answer = history.longest_answer.filter(|(_, at)| now.since(*at) < answer_memory);
                !history.give_ups.is_empty() || history.longest_answer.is_some()
            });
            own.shrink_to_fit();
            !own.is_empty()
        });
        self.len = self.histories.values().map(HashMap::len).sum();
    }

    pub(super) fn shrink(&mut self) {
        self.counted.shrink_to_fit();
    }
}

/// Returns for how long a request that was given up after this wait can still turn out to be one of several.
fn window(waited: Duration) -> Duration {
    (waited * 30).clamp(Duration::from_secs(15), MEMORY)
}

fn is_within_poll(waited: Duration, longest_answer: Duration) -> bool {
    waited <= longest_answer + longest_answer / 5 + SLOW
}

/// Returns whether one timer can have ended both waits.
fn is_same_timer(one: Duration, other: Duration) -> bool {
    one.abs_diff(other) <= (one / 25).max(Duration::from_millis(25))
}

impl WaitHistory {
    fn add(&mut self, new: GiveUp) {
        let is_same =
            |last: &&mut GiveUp| new.at.since(last.at) < SAME_MOMENT && is_same_timer(last.waited, new.waited);
        if let Some(last) = self.give_ups.back_mut().filter(is_same) {
            (last.requests, last.held) = (last.requests + new.requests, last.held + new.held);
            return;
        }
        if self.give_ups.len() == MAX_GIVE_UPS {
            self.give_ups.pop_front();
        }
        self.give_ups.push_back(new);
    }

    fn has_repeated(&self, now: Ktime, waited: Duration, is_poll: bool) -> bool {
        let recent = || self.give_ups.iter().filter(|one| now.since(one.at) < window(waited));
        let by_timer = || recent().filter(|one| is_same_timer(waited, one.waited));
        let (timer_moments, all_moments) = (count_moments(by_timer()), count_moments(recent()));
        if is_poll || waited < SLOW {
            return timer_moments >= 3 && 2 * timer_moments > all_moments;
        }
        timer_moments >= 2 && waited >= 2 * SLOW
            || by_timer().map(|one| one.requests).sum::<u64>() >= 3
            || count_moments(recent().filter(|one| one.waited >= SLOW)) >= 3
    }
}

fn count_moments<'a>(give_ups: impl Iterator<Item = &'a GiveUp>) -> usize {
    let mut last = None;
    give_ups.filter(|one| last.replace(one.at).is_none_or(|last| one.at.since(last) >= SAME_MOMENT)).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_events::{ACCEPTED, INBOUND_VIEW, inbound_event, second};

    #[test]
    fn histories_have_a_limit_for_pods_and_for_give_ups_and_expire() {
        let sign = Sign::Unanswered(Unanswered::GivenUp);
        let seen = |pod| Sighting::new(&inbound_event(second(0), pod, 0, ACCEPTED), &INBOUND_VIEW, sign);
        let mut table = PatienceTable::default();
        assert_eq!((0..=MAX_NAMESPACES).filter(|pod| table.history(&seen(*pod)).is_some()).count(), MAX_NAMESPACES);
        let history = table.history(&seen(0)).unwrap();
        for at in 0..=MAX_GIVE_UPS {
            history.add(GiveUp { at: second(at), waited: LASTING, requests: 1, held: 1 });
        }
        assert!(history.give_ups.iter().map(|one| one.at).eq((1..=MAX_GIVE_UPS).map(second)));
        table.sweep(second(MAX_GIVE_UPS) + MEMORY);
        assert!(table.len == 0 && table.history(&seen(MAX_NAMESPACES)).is_some());
    }
}
