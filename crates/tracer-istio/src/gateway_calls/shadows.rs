//! The rules of a VirtualService that get no request, because earlier rules take all of theirs.

use crate::mesh::facts::{HttpMatch, HttpRoute, Kind, ObjectKey, StringMatch};
use crate::mesh::gateway::ObjectField;
use crate::mesh::gateway::virtual_host::route_field;
use crate::mesh::index::Index;
use crate::net::Name;
use rustc_hash::FxHashMap as HashMap;

/// A rule whose requests get another treatment from an earlier one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShadowedRule {
    pub rule: ObjectField,
    /// The path of its first condition.
    pub path: Option<Name>,
    /// The first destination of the earlier rule. `None` if the proxy answers itself.
    pub host: Option<Name>,
}

/// The conditions of the rules so far, each with the first rule that has it.
#[derive(Default)]
struct EarlierRules<'r> {
    /// The conditions that consist of only a prefix of the path.
    by_prefix: HashMap<&'r str, &'r HttpRoute>,
    by_condition: HashMap<String, &'r HttpRoute>,
}

/// Returns the shadowed rules of a VirtualService. The Gateway API orders its rules by their conditions instead.
pub fn find_shadowed_rules(index: &Index, key: &ObjectKey) -> Vec<ShadowedRule> {
    let Some(routes) = index.routes_of_object(Kind::VirtualService, key) else { return Vec::new() };
    let (any, mut earlier, mut found) = ([HttpMatch::default()], EarlierRules::default(), Vec::new());
    for rule in &routes.http {
        let matches = if rule.matches.is_empty() { &any[..] } else { &rule.matches };
        let takers: Option<Vec<_>> = matches.iter().map(|matched| earlier.find_taker(matched)).collect();
        let differs = |taker: &&HttpRoute| (&taker.route, taker.response) != (&rule.route, rule.response);
        if let Some(taker) = takers.into_iter().flatten().find(differs) {
            let host = taker.route.first().map(|destination| destination.host.clone());
            let path = match &matches[0].uri {
                Some(StringMatch::Exact(path) | StringMatch::Prefix(path) | StringMatch::Regex(path)) => {
                    Some(path.clone())
                }
                _ => None,
            };
            found.push(ShadowedRule { rule: route_field(index, routes, Some(rule), ["", ""]), path, host });
        }
        for matched in matches {
            earlier.add(matched, rule);
        }
    }
    found
}

impl<'r> EarlierRules<'r> {
    fn add(&mut self, matched: &'r HttpMatch, rule: &'r HttpRoute) {
        let is_only_path = HttpMatch { uri: None, ..matched.clone() } == HttpMatch::default();
        match &matched.uri {
            _ if matched.has_unread_condition => return,
            None if is_only_path => self.by_prefix.entry("/").or_insert(rule),
            Some(StringMatch::Prefix(prefix)) if is_only_path => self.by_prefix.entry(prefix).or_insert(rule),
            _ => self.by_condition.entry(format!("{matched:?}")).or_insert(rule),
        };
    }

    /// Returns an earlier rule that takes every request with this condition.
    fn find_taker(&self, matched: &HttpMatch) -> Option<&'r HttpRoute> {
        let path = match &matched.uri {
            Some(StringMatch::Exact(path) | StringMatch::Prefix(path)) if !matched.ignore_uri_case => path,
            _ => "/",
        };
        let by_prefix = (1..=path.len()).find_map(|end| self.by_prefix.get(path.get(..end)?));
        by_prefix.or_else(|| self.by_condition.get(&format!("{matched:?}"))).copied()
    }
}
