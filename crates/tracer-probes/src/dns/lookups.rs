//! Turns the tries of all clients into events: look-ups that failed as a whole, and the first success after them.
//!
//! This module has no clock, and reads the probes' maps only through [`NameTable`]. Only the names of failed look-ups
//! leave it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tracer_common::dns::{NameKey, NameState};
use tracer_engine::socket::{Lookup, LookupEvent, LookupResult, Socket};
use tracer_istio::net::Ktime;

use super::name::{common_stem, is_in_cluster, is_next_in_cluster};
use super::search::{NameSearch, NameTry, SearchLink, is_expansion};
use super::shortcuts::SearchShortcuts;

/// The number of failing names that one client has events for. Its further names share their events.
const MAX_FAILED_NAMES: usize = 16;
/// How long a name that no longer fails keeps its place among them.
const FAILED_NAME_LIFETIME: Duration = Duration::from_mins(2);
/// The number of names with only IPv6 addresses that are kept for one client.
const MAX_IPV6_NAMES: usize = 32;
/// The longest time between the searches for A and for AAAA of one look-up.
const OTHER_FAMILY: Duration = Duration::from_secs(1);
/// The budgets in the kernel keep a client below this number of open searches.
const MAX_SEARCHES: usize = 2048;
/// Beyond this number of clients, the one that was idle for the longest time is forgotten.
const MAX_CLIENTS: usize = 2048;
const CLIENT_LIFETIME: Duration = Duration::from_hours(1);

/// The probes' knowledge of names.
pub(super) trait NameTable {
    /// Returns whether the probes have evicted this first label since a miss, and so may have kept a success to themselves.
    fn has_lost_label(&self, label: NameKey, since: Ktime) -> bool;
    /// Returns whether the probes may have evicted the state of an answer that came after this time.
    fn may_have_lost_answer(&self, name: NameKey, since: Ktime) -> bool;
    fn state(&self, name: NameKey) -> NameState;
    fn is_harmless(&self, name: NameKey) -> bool;
    /// Keeps further NXDOMAINs for this name in the kernel.
    fn mark_harmless(&mut self, name: NameKey);
}

#[derive(Debug, Default)]
pub(super) struct LookupTracker {
    clients: BTreeMap<u64, ClientLookups>,
}

#[derive(Debug, Default)]
struct ClientLookups {
    searches: Vec<NameSearch>,
    failed: Vec<FailedName>,
    shortcuts: SearchShortcuts,
    ipv6_names: VecDeque<(NameKey, String)>,
    /// Whether a search has used one of the kubelet's domains.
    knows_domains: bool,
    /// The last time at which the probes could not report a success. An incomplete search may have ended in it.
    lost_success: Option<Ktime>,
    active: Ktime,
    /// The events since the last call of `conclude`. Equal ones share an entry.
    events: Vec<LookupEvent>,
}

/// A name whose next success is reported.
#[derive(Debug)]
struct FailedName {
    event: LookupEvent,
    tried: Vec<NameKey>,
    /// Whether the search ended early, so that the name can work in a domain that was never tried.
    is_cut_short: bool,
}

impl LookupTracker {
    pub(super) fn add(&mut self, next: NameTry, table: &mut impl NameTable) {
        let client = self.client(next.key.client, next.ended);
        client.note_alias(&next);
        if next.result == LookupResult::Resolved {
            client.list_alias_successes(&next).iter().chain([&next]).for_each(|found| client.add_success(found, table));
        } else {
            let of_alias = client.shortcuts.find_alias(&next).map(|alias| next.to_alias(alias));
            client.add_miss(of_alias.filter(|_| !client.has_search_for(&next)).unwrap_or(next));
        }
    }

    /// Notes questions and answers that the probes could not report.
    pub(super) fn add_unread(&mut self, client: u64, socket: Socket, count: u64, has_success: bool, at: Ktime) {
        let client = self.client(client, at);
        client.lost_success = has_success.then_some(at).or(client.lost_success);
        client.add_unread(socket, count, at);
    }

    /// Returns the events up to `now`. All tries that ended before `now` must have been added.
    pub(super) fn conclude(&mut self, now: Ktime, table: &impl NameTable) -> Vec<LookupEvent> {
        let mut events = Vec::new();
        self.clients.retain(|_, client| {
            for mut search in std::mem::take(&mut client.searches) {
                if search.fails_at() <= now {
                    client.report(&mut search, table);
                }
                client.searches.extend((search.ends_at() > now).then_some(search));
            }
            events.append(&mut client.events);
            now.since(client.active) < CLIENT_LIFETIME
        });
        events.sort_by_key(|event| event.at);
        events
    }

    fn client(&mut self, id: u64, at: Ktime) -> &mut ClientLookups {
        if self.clients.len() >= MAX_CLIENTS && !self.clients.contains_key(&id) {
            let idlest = self.clients.iter().min_by_key(|(_, client)| client.active).map(|(id, _)| *id);
            self.clients.retain(|id, _| Some(*id) != idlest);
        }
        let client = self.clients.entry(id).or_default();
        client.active = client.active.max(at);
        client
    }
}

impl ClientLookups {
    fn has_search_for(&self, next: &NameTry) -> bool {
        self.searches.iter().any(|search| self.shortcuts.link(search, next, self.knows_domains).is_some())
    }

    /// Remembers the alias, if `next` asks for the target of a CNAME.
    fn note_alias(&mut self, next: &NameTry) {
        if let Some(search) = self.searches.iter().find(|search| search.has_target(next))
            && !self.has_search_for(next)
        {
            self.shortcuts.add_alias(&search.current.last, next.key);
        }
    }

    /// Returns the success of a CNAME's target under the name of each alias. The probes report only one of several equal
    /// successes, so it counts for all searches that wait for it, whatever their sockets.
    fn list_alias_successes(&self, found: &NameTry) -> Vec<NameTry> {
        let known = self.shortcuts.find_alias(found);
        let waiting = self.searches.iter().filter(|search| {
            search.current.last.target_key == Some(found.key) || known.is_some() && search.awaits_label_of(found)
        });
        let cached = known.filter(|alias| alias.socket.local == found.socket.local);
        let aliases: BTreeMap<_, _> =
            waiting.map(|search| &search.current.last).chain(cached).map(|alias| (alias.key.hash, alias)).collect();
        aliases.into_values().map(|alias| found.to_alias(alias)).collect()
    }

    fn add_miss(&mut self, next: NameTry) {
        self.knows_domains |= is_in_cluster(&next.name);
        let knows_domains = self.knows_domains;
        let links = self
            .searches
            .iter_mut()
            .filter_map(|search| Some((self.shortcuts.link(search, &next, knows_domains)?, search)));
        // The id of a question is the surest link. `db.blog` in a domain also looks like `db` in a longer one.
        let rank = |(link, search): &(SearchLink, &mut NameSearch)| {
            let last = &search.current.last;
            let is_repeat = *link == SearchLink::Repeat;
            (!is_repeat, is_repeat && last.id != next.id, Reverse(common_stem(search.name(), &next.name).len()))
        };
        if let Some((link, search)) = links.min_by_key(rank) {
            search.add(next, link);
        } else if self.searches.len() < MAX_SEARCHES {
            self.searches.push(NameSearch::new(next));
        } else {
            self.add_unread(next.socket, 1, next.ended);
        }
    }

    /// Ends all searches that lead to this name, because the probes report only one of several equal successes.
    fn add_success(&mut self, found: &NameTry, table: &mut impl NameTable) {
        for mut search in std::mem::take(&mut self.searches) {
            let last = &search.current.last;
            if search.link(found, self.knows_domains).is_some()
                || last.label == found.label
                    && search.can_go_on_at(found.asked)
                    && self.shortcuts.has_detour(last, found)
            {
                let stem = common_stem(search.name(), &found.name);
                for missed in search.detours(stem).filter(|missed| missed.key != found.key) {
                    self.shortcuts.add_detour(missed, found, stem);
                    if missed.result == LookupResult::NoSuchName {
                        table.mark_harmless(missed.key);
                    }
                }
            } else if search.steps().any(|step| step.last.key == found.key && step.last.ended <= found.asked) {
                // The name has begun to work, so its failure must be known before its recovery.
                self.report(&mut search, table);
            } else {
                self.searches.push(search);
            }
        }
        let is_recovered = |failed: &mut FailedName| {
            let name = &*failed.event.lookup.name;
            let is_further = || is_expansion(name, &found.name) || is_next_in_cluster(name, &found.name);
            found.ended > failed.event.at
                && (failed.tried.contains(&found.key)
                    || is_expansion(&found.name, name) && (failed.is_cut_short || !is_in_cluster(&found.name))
                    || failed.is_cut_short && is_in_cluster(name) && is_further())
        };
        for FailedName { event, .. } in self.failed.extract_if(.., is_recovered) {
            let lookup = Lookup { result: LookupResult::Resolved, ..event.lookup };
            self.events.push(LookupEvent {
                at: found.ended,
                since: found.ended,
                lookup,
                count: 1,
                stopped_at: None,
                ..event
            });
        }
        if found.is_ipv6 && self.ipv6_names.iter().all(|(key, _)| *key != found.key) {
            self.ipv6_names.truncate(MAX_IPV6_NAMES - 1);
            self.ipv6_names.push_front((found.key, found.name.clone()));
        }
    }

    fn add_unread(&mut self, socket: Socket, count: u64, at: Ktime) {
        let lookup = Lookup {
            name: "".into(),
            result: LookupResult::Unread,
            other_names: false,
            is_tcp: false,
            has_worked: false,
        };
        self.add_event(LookupEvent { at, since: at, socket, lookup, count, has_denial: false, stopped_at: None });
    }

    /// Reports the failure of a search, unless the probes' maps show that it has not failed.
    fn report(&mut self, search: &mut NameSearch, table: &impl NameTable) {
        if search.is_reported || self.is_excused(search, table) {
            return;
        }
        search.is_reported = true;
        let deciding = &search.deciding_step().last;
        let at = search.current.last.ended;
        if self.is_in_doubt(search, table) {
            return self.add_unread(deciding.socket, 1, at);
        }
        let is_empty = deciding.result == LookupResult::NoAddress;
        let stem = self.shortcuts.find_stem(deciding).filter(|_| is_empty).unwrap_or(search.name());
        let has_stopped = is_empty && search.names().all(|name| name != stem);
        let name = tracer_text::object_name(stem);
        let known = self.failed.iter().position(|failed| failed.event.lookup.name == name);
        let is_old = |failed: &FailedName| at.since(failed.event.at) > FAILED_NAME_LIFETIME;
        let replaced =
            known.or_else(|| self.failed.iter().position(is_old).filter(|_| self.failed.len() >= MAX_FAILED_NAMES));
        if let Some(position) = replaced {
            self.failed.remove(position);
        }
        let other_names = self.failed.len() >= MAX_FAILED_NAMES;
        let has_worked = search.steps().any(|step| table.state(step.last.key).worked_at != [0; 2]);
        let event = LookupEvent {
            at,
            since: search.first().first_asked,
            socket: deciding.socket,
            lookup: Lookup { name, result: deciding.result, other_names, is_tcp: deciding.is_tcp, has_worked },
            count: 1,
            has_denial: search.steps().any(|step| step.last.result.is_denial()),
            stopped_at: has_stopped.then(|| tracer_text::object_name(&deciding.name)),
        };
        if !other_names {
            let tried = search.steps().map(|step| step.last.key).collect();
            self.failed.push(FailedName { event: event.clone(), tried, is_cut_short: !deciding.result.is_denial() });
        }
        self.add_event(event);
    }

    /// Returns whether an eviction from the probes' maps may hide the success of a search.
    fn is_in_doubt(&self, search: &NameSearch, table: &impl NameTable) -> bool {
        let (last, deciding) = (&search.current.last, &search.deciding_step().last);
        let mut labels = last.target_key.is_none().then_some(last.label).into_iter().chain(last.target_label);
        let mut ipv6_names = self.ipv6_names.iter().filter(|(_, name)| is_expansion(name, search.name()));
        !search.is_final() && labels.any(|hash| table.has_lost_label(NameKey { hash, ..last.key }, last.ended))
            || deciding.result == LookupResult::NoAnswer
                && table.may_have_lost_answer(deciding.asked_key(), deciding.asked)
            || ipv6_names.any(|(key, _)| table.may_have_lost_answer(*key, search.first().first_asked))
    }

    fn is_excused(&self, search: &NameSearch, table: &impl NameTable) -> bool {
        let (began, deciding) = (search.first().first_asked, &search.deciding_step().last);
        let works_by_ipv6 = |(key, name): &(NameKey, String)| {
            is_expansion(name, search.name()) && {
                let [ipv4, ipv6] = table.state(*key).worked_at;
                ipv4 == 0 && Ktime(ipv6) + OTHER_FAMILY >= began
            }
        };
        let is_answered = || Ktime(table.state(deciding.asked_key()).answered_at) > deciding.asked;
        let is_harmless = |one: &NameTry| one.result == LookupResult::NoSuchName && table.is_harmless(one.key);
        deciding.result == LookupResult::NoAnswer && is_answered()
            || !search.is_final() && self.lost_success.is_some_and(|lost| lost >= began)
            || search.steps().all(|step| is_harmless(&step.last))
            || self.ipv6_names.iter().any(works_by_ipv6)
    }

    fn add_event(&mut self, event: LookupEvent) {
        let is_same = |known: &&mut LookupEvent| {
            let (one, other) = (&known.lookup, &event.lookup);
            (one.result, one.other_names, known.has_denial) == (other.result, other.other_names, event.has_denial)
                && (one.other_names
                    || (&one.name, &known.stopped_at) == (&other.name, &event.stopped_at)
                        && known.socket.owner == event.socket.owner)
        };
        match self.events.iter_mut().find(is_same) {
            Some(known) => {
                (known.since, known.at) = (known.since.min(event.since), known.at.max(event.at));
                known.count += event.count;
            }
            None => self.events.push(event),
        }
    }
}

#[cfg(test)]
mod tests;
