//! Finds the policies that can select a pod, without a scan of all policies of its namespace.

use super::Index;
use crate::mesh::facts::{AuthorizationPolicy, Labels, PeerAuthentication, RequestAuthentication, Sidecar};
use crate::net::Name;
use rustc_hash::FxHashMap as HashMap;
use smallvec::SmallVec;
use std::cell::RefCell;
use std::sync::Arc;

/// The largest number of objects in a namespace for which a scan is faster than a look-up of each label.
const MAX_SCANNED: usize = 16;

/// The objects that may select a pod, in their order. The caller still compares their selectors.
pub(crate) type Candidates<'i, T> = SmallVec<&'i T, MAX_SCANNED>;

/// The positions of objects by the rarest label of their selector. `None` stands for no selector.
type SelectorTable = HashMap<Option<(Name, Name)>, Vec<usize>>;

/// A table for each namespace with many objects of one kind. The first look-up after a change builds it.
#[derive(Debug, Default)]
pub(super) struct SelectorTables(RefCell<HashMap<Name, SelectorTable>>);

impl SelectorTables {
    pub(super) fn forget(&mut self, namespace: &str) {
        self.0.get_mut().remove(namespace);
    }

    /// `objects` are those of the namespace.
    pub(super) fn find<'i, T>(
        &self,
        (namespace, objects): (&str, &'i [Arc<T>]),
        labels: &Labels,
        selector_of: fn(&T) -> Option<&Labels>,
    ) -> Candidates<'i, T> {
        if objects.len() <= MAX_SCANNED {
            return objects.iter().map(AsRef::as_ref).collect();
        }
        let list_selectors = || objects.iter().map(|object| selector_of(object)).collect();
        self.find_positions(namespace, labels, &list_selectors).into_iter().map(|at| &*objects[at]).collect()
    }

    fn find_positions<'i>(
        &self,
        namespace: &str,
        labels: &Labels,
        list_selectors: &dyn Fn() -> Vec<Option<&'i Labels>>,
    ) -> Vec<usize> {
        let mut tables = self.0.borrow_mut();
        let table = tables.entry(namespace.into()).or_insert_with(|| build_table(&list_selectors()));
        let keys = labels.iter().cloned().map(Some).chain([None]);
        let mut positions: Vec<usize> = keys.filter_map(|key| table.get(&key)).flatten().copied().collect();
        positions.sort_unstable();
        positions
    }
}

fn build_table(selectors: &[Option<&Labels>]) -> SelectorTable {
    let (mut by_any_label, mut table) = (SelectorTable::default(), SelectorTable::default());
    let list_keys = |at: usize| selectors[at].into_iter().flat_map(Labels::iter).cloned().map(Some);
    for at in 0..selectors.len() {
        list_keys(at).for_each(|key| by_any_label.entry(key).or_default().push(at));
    }
    for at in 0..selectors.len() {
        table.entry(list_keys(at).min_by_key(|key| by_any_label[key].len()).flatten()).or_default().push(at);
    }
    table
}

impl Index {
    /// A policy with `targetRefs` is a candidate for every pod.
    pub fn authorization_policies_for(&self, namespace: &str, labels: &Labels) -> Candidates<'_, AuthorizationPolicy> {
        self.authorization_policies
            .find_candidates(namespace, labels, |policy| policy.selector.as_ref().filter(|_| policy.targets.is_empty()))
    }

    pub(crate) fn request_authentications_for(
        &self,
        namespace: &str,
        labels: &Labels,
    ) -> Candidates<'_, RequestAuthentication> {
        self.request_authentications
            .find_candidates(namespace, labels, |policy| policy.selector.as_ref().filter(|_| policy.targets.is_empty()))
    }

    pub(crate) fn peer_authentications_for(
        &self,
        namespace: &str,
        labels: &Labels,
    ) -> Candidates<'_, PeerAuthentication> {
        self.peer_authentications.find_candidates(namespace, labels, |policy| policy.selector.as_ref())
    }

    pub(crate) fn sidecars_for(&self, namespace: &str, labels: &Labels) -> Candidates<'_, Sidecar> {
        self.sidecars.find_candidates(namespace, labels, |sidecar| sidecar.workload_selector.as_ref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mesh::facts::{Delta, Fact, Kind, MtlsMode, ObjectKey, Timestamp};
    use crate::net::Ktime;

    #[test]
    fn finds_the_candidates_in_their_order_after_each_change() {
        let labels = |app: &str| -> Labels {
            [("all", "x"), ("app", app)].map(|(key, value)| (key.into(), value.into())).into_iter().collect()
        };
        let key = |number: u32| ObjectKey { namespace: "shop".into(), name: format!("p{number}").into() };
        let policy = |number, selector| {
            let (created, mode, port_level) = (Timestamp(number), MtlsMode::Strict, Vec::new());
            Delta::Upsert(Box::new(Fact::PeerAuthentication(PeerAuthentication {
                key: key(number),
                created,
                selector,
                mode,
                port_level,
                manager: None,
            })))
        };
        let mut index = Index::new();
        (0..40).for_each(|number| index.apply(Ktime(0), &policy(number, Some(labels(&number.to_string())))));
        for (change, expected) in [
            (policy(41, None), "p7 p41"),
            (policy(3, Some(labels("7"))), "p3 p7 p41"),
            (policy(5, Some(Labels::default())), "p3 p5 p7 p41"),
            (Delta::Remove(Kind::PeerAuthentication, key(3)), "p5 p7 p41"),
        ] {
            index.apply(Ktime(0), &change);
            let found = index.peer_authentications_for("shop", &labels("7"));
            assert_eq!(found.iter().map(|policy| &*policy.key.name).collect::<Vec<_>>().join(" "), expected);
        }
    }
}
