//! Finds the namespaces of manifests that may be misspelt. An object in such a namespace applies to no call.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use tracer_istio::mesh::facts::Kind;
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Name;

/// The largest number of namespaces for which a similar one is searched. Each is compared with all others.
const MAX_SEARCHES: usize = 100;

/// The namespaces that exist.
#[derive(Debug)]
pub struct KnownNamespaces(BTreeSet<Name>);

/// A namespace that only the objects of the manifests name.
#[derive(Debug)]
pub struct UnknownNamespace {
    pub(crate) name: Name,
    /// The first object in it, as in `Service shop/web`.
    object: String,
    pub similar: Option<Name>,
}

impl KnownNamespaces {
    /// Finds the namespaces that the facts have or use. `declared` has those that the manifests create.
    pub fn new(index: &Index, declared: impl Iterator<Item = Name>) -> Self {
        let keys = Kind::ALL.iter().flat_map(|kind| index.keys(*kind)).map(|key| key.namespace);
        let objects = index.keys(Kind::Namespace).into_iter().map(|key| key.name);
        let usual = ["default".into(), "kube-system".into(), index.mesh_config(None).root_namespace.clone()];
        let mut known = BTreeSet::new();
        known.extend(keys.chain(objects).chain(declared).chain(usual));
        Self(known)
    }

    /// Returns the namespace that `name` becomes after a typing error or two.
    pub fn find_similar(&self, name: &str) -> Option<&Name> {
        find_similar(name, self.0.iter())
    }

    /// `objects` yields the namespace of each object, its description, and whether it has pods.
    ///
    /// A tool such as Helm can create the namespace of a new application. So a namespace with pods counts only if it
    /// resembles a known one.
    pub fn find_unknown(&self, objects: impl Iterator<Item = (Name, String, bool)>) -> Vec<UnknownNamespace> {
        let (mut unknown, mut with_pods) = (BTreeMap::new(), BTreeSet::new());
        for (name, object, has_pods) in objects.filter(|(name, ..)| !name.is_empty() && !self.0.contains(name)) {
            with_pods.extend(has_pods.then(|| name.clone()));
            unknown.entry(name).or_insert(object);
        }
        let check = |(position, (name, object)): (usize, (Name, String))| {
            let has_pods = with_pods.contains(&name);
            let candidates = self.0.iter().chain(with_pods.iter().filter(|_| !has_pods));
            let similar = (position < MAX_SEARCHES).then(|| find_similar(&name, candidates)).flatten().cloned();
            (!has_pods || similar.is_some()).then_some(UnknownNamespace { name, object, similar })
        };
        unknown.into_iter().enumerate().filter_map(check).collect()
    }
}

pub(crate) fn find_similar<'n>(name: &str, known: impl Iterator<Item = &'n Name>) -> Option<&'n Name> {
    let allowed = if name.len() < 6 { 1 } else { 2 };
    let without_numbers = |name: &str| name.replace(|c: char| c.is_ascii_digit(), "");
    // Namespaces such as `pr-12` and `pr-13` are a series.
    let near =
        known.filter(|own| own.len().abs_diff(name.len()) <= allowed && without_numbers(own) != without_numbers(name));
    let edits = near.map(|own| (strsim::osa_distance(name, own), own));
    edits.filter(|(edits, _)| *edits <= allowed).min().map(|(_, own)| own)
}

impl fmt::Display for UnknownNamespace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, object, similar } = self;
        write!(f, "{object} is in namespace {name}, which has no running pod and no Namespace object")?;
        similar.iter().try_for_each(|similar| write!(f, " (did you mean {similar}?)"))
    }
}
