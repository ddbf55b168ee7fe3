//! Comparison of host names as in Istio (`config/host`), and a map with hosts as keys.

use super::facts::ObjectKey;
use crate::net::Name;
use rustc_hash::FxHashMap as HashMap;
use smallvec::SmallVec;
use std::sync::Arc;

/// The DNS domain of the cluster. istiod builds the hosts of Kubernetes Services from it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterDomain {
    suffix: Name,
}

/// The objects that a map stores under one key. Usually, there is only one.
pub(crate) type SharedObjects<T> = SmallVec<Arc<T>, 1>;

/// A map from hosts to objects. A host is either an exact name or begins with the wildcard `*`.
#[derive(Debug)]
pub(crate) struct HostMap<T> {
    exact: HashMap<Name, SharedObjects<T>>,
    /// Objects with a wildcard host. The key is the text after the `*`, such as `.example.com`. For the host `*`, the
    /// key is empty.
    suffix: HashMap<Name, SharedObjects<T>>,
    /// The number of wildcard hosts whose `*` covers only a part of a DNS label, such as `*-db.example.com`. If this
    /// number is zero, as it usually is, a look-up tries only the suffixes that begin with a dot. Otherwise, it must
    /// try every suffix of the host.
    partial_labels: usize,
}

impl<T> Default for HostMap<T> {
    fn default() -> Self {
        Self { exact: HashMap::default(), suffix: HashMap::default(), partial_labels: 0 }
    }
}

impl<T> HostMap<T> {
    /// Adds an object. Objects with the same host are sorted by age, because Istio tries the oldest first. `is_older`
    /// compares the ages of two objects.
    pub(crate) fn insert(&mut self, host: &Name, object: &Arc<T>, is_older: impl Fn(&T, &T) -> bool) {
        let entries = match host.strip_prefix('*') {
            Some(suffix) => {
                self.partial_labels += usize::from(is_partial_label(suffix) && !self.suffix.contains_key(suffix));
                self.suffix.entry(suffix.into()).or_default()
            }
            None => self.exact.entry(host.clone()).or_default(),
        };
        let position = entries.partition_point(|known| is_older(known, object));
        entries.insert(position, Arc::clone(object));
    }

    pub(crate) fn remove(&mut self, host: &str, object: &Arc<T>) {
        self.remove_sorted(host, object, |_, _| false);
    }

    /// Removes an object without a search through all objects of its host. `is_older` is the same as for `insert`.
    pub(crate) fn remove_sorted(&mut self, host: &str, object: &Arc<T>, is_older: impl Fn(&T, &T) -> bool) {
        let (map, host, is_partial) = match host.strip_prefix('*') {
            Some(suffix) => (&mut self.suffix, suffix, is_partial_label(suffix)),
            None => (&mut self.exact, host, false),
        };
        if let Some(entries) = map.get_mut(host) {
            let start = entries.partition_point(|known| is_older(known, object));
            if let Some(offset) = entries[start..].iter().position(|known| Arc::ptr_eq(known, object)) {
                entries.remove(start + offset);
            }
            if entries.is_empty() {
                map.remove(host);
                self.partial_labels -= usize::from(is_partial);
            }
        }
    }

    pub(crate) fn exact(&self, host: &str) -> &[Arc<T>] {
        self.exact.get(host).map_or(&[], |entries| entries)
    }

    pub(crate) fn exact_hosts(&self) -> impl Iterator<Item = &Name> {
        self.exact.keys()
    }

    /// Returns the objects that were added with exactly this host. For example, `*.example.com` finds only the objects
    /// with the host `*.example.com`.
    pub(crate) fn for_host(&self, host: &str) -> &[Arc<T>] {
        match host.strip_prefix('*') {
            Some(suffix) => self.for_suffix(suffix),
            None => self.exact(host),
        }
    }

    /// Returns whether the `*` of any host covers only a part of a DNS label, as in `*-db.example.com`.
    pub(crate) fn has_partial_labels(&self) -> bool {
        self.partial_labels > 0
    }

    /// Returns the objects for the wildcard `*` followed by `suffix`.
    pub(crate) fn for_suffix(&self, suffix: &str) -> &[Arc<T>] {
        self.suffix.get(suffix).map_or(&[], |entries| entries)
    }

    /// Returns the objects whose wildcard matches `host`, the longest suffix first.
    pub(crate) fn wildcards<'a, 'h>(&'a self, host: &'h str) -> impl Iterator<Item = &'a [Arc<T>]> + use<'a, 'h, T> {
        self.ranked_wildcards(host).map(|(_, entries)| entries)
    }

    /// Like [`Self::matching`], with the length of each wildcard's suffix. The exact host has `usize::MAX`.
    pub(crate) fn ranked<'a, 'h>(
        &'a self,
        host: &'h str,
    ) -> impl Iterator<Item = (usize, &'a [Arc<T>])> + use<'a, 'h, T> {
        std::iter::once((usize::MAX, self.exact(host))).chain(self.ranked_wildcards(host))
    }

    fn ranked_wildcards<'a, 'h>(
        &'a self,
        host: &'h str,
    ) -> impl Iterator<Item = (usize, &'a [Arc<T>])> + use<'a, 'h, T> {
        let any_start = self.partial_labels > 0;
        let starts = host.char_indices().filter(move |(_, character)| any_start || *character == '.');
        let suffixes = starts.map(|(start, _)| &host[start..]).chain(std::iter::once(""));
        suffixes.filter_map(|suffix| Some((suffix.len(), &self.suffix.get(suffix)?[..])))
    }

    /// Returns the objects whose host matches, the most specific first (`model.MostSpecificHostMatch`).
    pub(crate) fn matching<'a, 'h>(&'a self, host: &'h str) -> impl Iterator<Item = &'a [Arc<T>]> + use<'a, 'h, T> {
        Some(self.exact(host)).filter(|entries| !entries.is_empty()).into_iter().chain(self.wildcards(host))
    }
}

/// Returns whether a `*` before this suffix covers only a part of a DNS label.
fn is_partial_label(suffix: &str) -> bool {
    !suffix.is_empty() && !suffix.starts_with('.')
}

impl ClusterDomain {
    /// Takes a domain such as `cluster.local`.
    pub fn new(domain: &str) -> Self {
        Self { suffix: format!(".svc.{}", domain.to_ascii_lowercase()).into() }
    }

    /// Returns the text after `name.namespace` in the host of a Kubernetes Service, such as `.svc.cluster.local`.
    pub fn suffix(&self) -> &str {
        &self.suffix
    }

    /// Returns the DNS name of a Kubernetes Service.
    pub fn service_host(&self, key: &ObjectKey) -> Name {
        format!("{}.{}{}", key.name, key.namespace, self.suffix).into()
    }

    /// Returns the full host in lower case. A host that has neither a dot nor a wildcard is the short name of a Service
    /// in `namespace` (`model.ResolveShortnameToFQDN`).
    pub fn resolve_short_name(&self, host: &str, namespace: &str) -> Name {
        if host.contains('.') || host.contains('*') {
            host.to_ascii_lowercase().into()
        } else {
            format!("{}.{namespace}{}", host.to_ascii_lowercase(), self.suffix).into()
        }
    }
}

impl Default for ClusterDomain {
    fn default() -> Self {
        Self::new("cluster.local")
    }
}

/// Returns whether every name that matches the first host also matches the second (`host.Name.SubsetOf`). For example,
/// `*.a.example.com` is a subset of `*.example.com`.
pub(crate) fn is_subset_of(host: &str, of: &str) -> bool {
    match (of.strip_prefix('*'), host.strip_prefix('*')) {
        (Some(suffix), own) => own.unwrap_or(host).to_ascii_lowercase().ends_with(&suffix.to_ascii_lowercase()),
        (None, None) => host.eq_ignore_ascii_case(of),
        (None, Some(_)) => false,
    }
}

/// Returns whether one host is a subset of the other (`host.Name.Matches`).
pub(crate) fn hosts_overlap(a: &str, b: &str) -> bool {
    is_subset_of(a, b) || is_subset_of(b, a)
}

/// Returns a host, and the wildcards of whole labels that match it.
pub fn list_patterns(host: &Name) -> impl Iterator<Item = Name> {
    let wildcards = host.match_indices('.').map(|(at, _)| format!("*{}", &host[at..]).into());
    [host.clone(), "*".into()].into_iter().chain(wildcards)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_longest_wildcard_first() {
        let mut hosts = HostMap::default();
        for host in ["*", "*.example.com", "*.a.example.com", "b.example.com"] {
            hosts.insert(&host.into(), &Arc::new(host), |_, _| true);
        }
        let found = |host: &'static str| hosts.matching(host).map(|found| *found[0]).collect::<Vec<_>>();
        assert_eq!(found("x.a.example.com"), ["*.a.example.com", "*.example.com", "*"]);
        assert_eq!(found("b.example.com"), ["b.example.com", "*.example.com", "*"]);
        assert_eq!(found("example.com"), ["*"]);
    }

    #[test]
    fn finds_wildcards_for_a_part_of_a_label() {
        let mut hosts = HostMap::default();
        let databases = Arc::new("*-db.shop");
        hosts.insert(&"*-db.shop".into(), &databases, |_, _| true);
        assert_eq!(hosts.matching("orders-db.shop").count(), 1);
        assert_eq!(hosts.matching("orders.shop").count(), 0);
        hosts.remove("*-db.shop", &databases);
        assert_eq!((hosts.matching("orders-db.shop").count(), hosts.partial_labels), (0, 0));
    }

    #[test]
    fn completes_names_without_a_dot() {
        assert_eq!(&*ClusterDomain::default().resolve_short_name("Reviews", "shop"), "reviews.shop.svc.cluster.local");
        assert_eq!(&*ClusterDomain::default().resolve_short_name("reviews.shop", "x"), "reviews.shop");
        assert_eq!(&*ClusterDomain::default().resolve_short_name("*", "x"), "*");
    }
}
