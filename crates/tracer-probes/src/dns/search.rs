//! One look-up in progress: the names that a resolver has tried for it so far.
//!
//! No packet shows which tries belong together, and the search path is in a file of the pod. So the names and the times
//! decide (`docs/dns.md#searches`).

use std::time::Duration;

use tracer_common::dns::NameKey;
use tracer_engine::socket::{LookupResult, Socket};
use tracer_istio::net::Ktime;

use super::name::{begins_with, cluster_stems, common_stem, is_in_cluster, is_next_in_cluster};

/// The age from which a question counts as a try without an answer.
pub(super) const SLOW_ANSWER: Duration = Duration::from_millis(500);
/// The longest time from an answer to the next question of its search. A throttled container needs that long.
const NEXT_QUESTION: Duration = Duration::from_secs(1);
/// The longest pause of a resolver that asks again at once. It also links names that only share their first label.
const AT_ONCE: Duration = Duration::from_millis(50);
/// The time after which glibc and Go repeat a question, and musl gives up. A pod can shorten it.
const RESOLVER_TIMEOUT: Duration = Duration::from_secs(5);
const TIMEOUT_PRECISION: Duration = Duration::from_millis(200);
/// The longest wait for any answer. It covers the third server of a resolver.
const MAX_SILENCE: Duration = Duration::from_millis(11_500);
/// Two attempts at each of three servers.
const MAX_TRIES: u8 = 6;
/// Kubernetes allows 32 search domains.
const MAX_STEPS: usize = 33;

/// One question for one name, and its result.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct NameTry {
    pub name: String,
    pub key: NameKey,
    /// The hash of the name's first label.
    pub label: u64,
    /// The same of the target, if the answer has a CNAME and no address.
    pub target_label: Option<u64>,
    /// The target of this name's CNAME, if the resolver has asked for it in place of the name.
    pub target_key: Option<NameKey>,
    pub id: u16,
    pub result: LookupResult,
    pub asked: Ktime,
    /// The time of the answer, or else of the question.
    pub ended: Ktime,
    pub socket: Socket,
    pub is_tcp: bool,
    pub is_ipv6: bool,
}

/// The tries of one name.
#[derive(Debug)]
pub(super) struct SearchStep {
    pub last: NameTry,
    pub first_asked: Ktime,
    tries: u8,
}

#[derive(Debug)]
pub(super) struct NameSearch {
    earlier: Vec<SearchStep>,
    pub current: SearchStep,
    /// Whether the failure is reported. The search then only absorbs its further tries.
    pub is_reported: bool,
}

/// How a name belongs to a search.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SearchLink {
    /// It is a name that the search has just tried.
    Repeat,
    Next,
}

impl NameTry {
    /// Returns the name in the question, under which the probes note the answer.
    pub(super) fn asked_key(&self) -> NameKey {
        self.target_key.unwrap_or(self.key)
    }

    /// Converts a try of a CNAME's target to one of its alias.
    pub(super) fn to_alias(&self, alias: &Self) -> Self {
        Self { name: alias.name.clone(), key: alias.key, label: alias.label, target_key: Some(self.key), ..*self }
    }
}

impl SearchStep {
    fn new(first: NameTry) -> Self {
        Self { first_asked: first.asked, last: first, tries: 1 }
    }

    /// Returns whether a later try of the same name can be the resolver's own repetition.
    fn is_repeated_by(&self, next: &NameTry) -> bool {
        let Self { last, tries, .. } = self;
        let pause = next.asked.since(last.ended);
        match last.result {
            LookupResult::NoSuchName => false,
            LookupResult::NoAddress if next.target_key.is_some() && last.target_label.is_some() => true,
            // The other family of the same look-up has an address.
            LookupResult::NoAddress => next.result == LookupResult::Resolved && next.is_ipv6 != last.is_ipv6,
            _ if next.id == last.id => true,
            LookupResult::NoAnswer if next.result == LookupResult::Resolved => true,
            LookupResult::NoAnswer if pause.abs_diff(RESOLVER_TIMEOUT) < TIMEOUT_PRECISION => *tries < 2,
            _ => pause < AT_ONCE && next.asked >= last.ended && *tries < MAX_TRIES,
        }
    }

    /// Returns the time by which the resolver has asked its next question, if it has one. glibc's second attempt is no
    /// try of its own, because it has the socket and the id of the first.
    fn next_by(&self) -> Ktime {
        let attempts = if self.last.result == LookupResult::NoAnswer { 2 } else { 0 };
        self.last.ended + RESOLVER_TIMEOUT * attempts + NEXT_QUESTION
    }

    /// Returns the time by which a repetition would have shown. After an error, musl asks again until its timeout.
    fn settles_at(&self) -> Ktime {
        let timeout = if self.last.result.is_denial() { Duration::ZERO } else { RESOLVER_TIMEOUT };
        self.last.ended.max(self.last.asked + timeout) + NEXT_QUESTION + SLOW_ANSWER
    }
}

impl NameSearch {
    pub(super) fn new(first: NameTry) -> Self {
        Self { earlier: Vec::new(), current: SearchStep::new(first), is_reported: false }
    }

    pub(super) fn steps(&self) -> impl DoubleEndedIterator<Item = &SearchStep> + Clone {
        self.earlier.iter().chain([&self.current])
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> + Clone {
        self.steps().map(|step| &*step.last.name)
    }

    pub(super) fn first(&self) -> &SearchStep {
        self.earlier.first().unwrap_or(&self.current)
    }

    /// Returns the name that the application has asked for, or the only name that was tried.
    pub(super) fn name(&self) -> &str {
        self.names().fold(&*self.first().last.name, common_stem)
    }

    /// Returns whether the resolver has reached the name without a domain, which ends its search.
    pub(super) fn is_complete(&self) -> bool {
        let name = &self.current.last.name;
        !name.contains('.') || !self.earlier.is_empty() && self.name() == name
    }

    /// Returns whether the search has failed whatever follows.
    pub(super) fn is_final(&self) -> bool {
        self.is_complete() && self.current.last.result == LookupResult::NoSuchName
    }

    pub(super) fn can_go_on_at(&self, asked: Ktime) -> bool {
        !self.is_final() && asked <= self.current.next_by()
    }

    /// Returns whether `next` asks for the target of the CNAME that this search has just got. Netty does so, with the
    /// same socket.
    pub(super) fn has_target(&self, next: &NameTry) -> bool {
        let last = &self.current.last;
        let is_found = next.result == LookupResult::Resolved;
        // The other family has its own CNAME, which can arrive first. Only the first success is reported.
        let earliest = if is_found && next.is_ipv6 != last.is_ipv6 { last.asked } else { last.ended };
        // The server that has both names would have sent this address with the CNAME.
        let is_unrelated = is_found && is_in_cluster(&last.name) && is_in_cluster(&next.name);
        self.awaits_label_of(next) && last.socket.local == next.socket.local && next.asked >= earliest && !is_unrelated
    }

    /// Returns whether this search has just got a CNAME whose target has the first label of `next`.
    pub(super) fn awaits_label_of(&self, next: &NameTry) -> bool {
        let last = &self.current.last;
        last.target_label == Some(next.label) && last.key != next.key && self.can_go_on_at(next.asked)
    }

    pub(super) fn can_add_name(&self, name: &str) -> bool {
        !self.is_complete() && self.earlier.len() + 1 < MAX_STEPS && self.names().all(|tried| tried != name)
    }

    /// Returns how `next` continues this search. `knows_domains` means that the client uses the kubelet's search path.
    pub(super) fn link(&self, next: &NameTry, knows_domains: bool) -> Option<SearchLink> {
        let Self { earlier, current, .. } = self;
        if next.label != current.last.label || next.asked > current.next_by() {
            return None;
        }
        if next.name == current.last.name {
            return current.is_repeated_by(next).then_some(SearchLink::Repeat);
        }
        if !self.can_add_name(&next.name) {
            return None;
        }
        let (first, name) = (&*self.first().last.name, &*next.name);
        let is_next = match (earlier.is_empty(), is_in_cluster(first)) {
            (false, _) => begins_with(name, self.name()),
            (true, true) => is_next_in_cluster(first, name),
            (true, false) => begins_with(name, first) || begins_with(first, name),
        };
        let is_foreign = !knows_domains && !is_in_cluster(name) && next.asked.since(current.last.ended) < AT_ONCE;
        (is_next || is_foreign).then_some(SearchLink::Next)
    }

    pub(super) fn add(&mut self, next: NameTry, link: SearchLink) {
        match link {
            SearchLink::Repeat => {
                (self.current.last, self.current.tries) = (next, self.current.tries.saturating_add(1));
            }
            SearchLink::Next => self.earlier.push(std::mem::replace(&mut self.current, SearchStep::new(next))),
        }
    }

    /// Returns the time from which no further try can belong to the search.
    pub(super) fn ends_at(&self) -> Ktime {
        if self.is_final() {
            self.current.last.ended
        } else {
            (self.current.next_by() + SLOW_ANSWER).max(self.current.settles_at())
        }
    }

    /// Returns the time at which the search has failed, even if its resolver goes on.
    pub(super) fn fails_at(&self) -> Ktime {
        let silent = self.steps().rev().take_while(|step| step.last.result == LookupResult::NoAnswer).last();
        silent.map_or(self.ends_at(), |step| self.current.settles_at().min(step.first_asked + MAX_SILENCE))
    }

    /// Returns the step that decides the result. An error matters more than a denial, because the name might have
    /// existed there.
    pub(super) fn deciding_step(&self) -> &SearchStep {
        let error = self.steps().rev().find(|step| !step.last.result.is_denial());
        error.filter(|_| !self.is_complete()).unwrap_or(&self.current)
    }

    /// Returns the tries that will miss again in a search for `stem`, and that no application asks for by themselves.
    pub(super) fn detours(&self, stem: &str) -> impl Iterator<Item = &NameTry> {
        let is_sure = self.names().any(is_in_cluster);
        let tries = self.steps().map(|step| &step.last);
        tries.filter(move |one| is_sure && one.result.is_denial() && one.name.len() > stem.len())
    }
}

/// Returns whether `name` is `stem`, or `stem` in one of the kubelet's search domains.
pub(super) fn is_expansion(name: &str, stem: &str) -> bool {
    name == stem || cluster_stems(name).any(|own| own == stem)
}
