//! What the earlier searches of a client show about later ones, of which the daemon sees only some tries.
//!
//! The kernel keeps harmless misses to itself, and Netty skips the question for a CNAME that it has cached.

use std::collections::VecDeque;
use std::time::Duration;

use tracer_common::dns::NameKey;

use super::name::is_in_cluster;
use super::search::{NameSearch, NameTry, SearchLink};

const MAX_DETOURS: usize = 128;
const MAX_ALIASES: usize = 16;
/// How long a question for a CNAME's target stands for its alias.
const ALIAS_LIFETIME: Duration = Duration::from_mins(2);

/// Both lists have their newest entry first.
#[derive(Debug, Default)]
pub(super) struct SearchShortcuts {
    detours: VecDeque<Detour>,
    /// The targets that the resolver has followed, each with the try that got its CNAME.
    aliases: VecDeque<(NameKey, NameTry)>,
}

/// A miss of a search that succeeded. It has only the hashes of names.
#[derive(Debug)]
struct Detour {
    missed: u64,
    found: u64,
    stem_length: usize,
}

impl SearchShortcuts {
    pub(super) fn add_detour(&mut self, missed: &NameTry, found: &NameTry, stem: &str) {
        // The names alone show this link.
        if found.name == stem && is_in_cluster(&missed.name) {
            return;
        }
        self.detours.retain(|known| known.missed != missed.key.hash);
        self.detours.truncate(MAX_DETOURS - 1);
        self.detours.push_front(Detour { missed: missed.key.hash, found: found.key.hash, stem_length: stem.len() });
    }

    pub(super) fn has_detour(&self, missed: &NameTry, found: &NameTry) -> bool {
        self.detours.iter().any(|known| (known.missed, known.found) == (missed.key.hash, found.key.hash))
    }

    /// Returns the name without its search domain.
    pub(super) fn find_stem<'t>(&self, missed: &'t NameTry) -> Option<&'t str> {
        missed.name.get(..self.detours.iter().find(|known| known.missed == missed.key.hash)?.stem_length)
    }

    pub(super) fn add_alias(&mut self, alias: &NameTry, target: NameKey) {
        self.aliases.retain(|(known, _)| *known != target);
        self.aliases.truncate(MAX_ALIASES - 1);
        self.aliases.push_front((target, alias.clone()));
    }

    /// Returns the latest alias from which the resolver has come to this name.
    pub(super) fn find_alias(&self, next: &NameTry) -> Option<&NameTry> {
        let (_, alias) = self.aliases.iter().find(|(target, _)| *target == next.key)?;
        (next.asked.since(alias.ended) < ALIAS_LIFETIME).then_some(alias)
    }

    /// Extends [`NameSearch::link`] to names that earlier searches have tried for the same stem.
    pub(super) fn link(&self, search: &NameSearch, next: &NameTry, knows_domains: bool) -> Option<SearchLink> {
        search.link(next, knows_domains).or_else(|| {
            let last = &search.current.last;
            let is_next = last.label == next.label
                && search.can_go_on_at(next.asked)
                && search.can_add_name(&next.name)
                && self.find_stem(last)? == self.find_stem(next).unwrap_or(&next.name);
            is_next.then_some(SearchLink::Next)
        })
    }
}
