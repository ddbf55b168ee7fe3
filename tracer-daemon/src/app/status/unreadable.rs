//! The objects that the daemon cannot read. Each is a gap of the time until it is corrected or deleted.

use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use tracer_istio::mesh::facts::Kind;
use tracer_objects::{ClusterEvent, ObjectKind, ObjectRef, Relist};
use tracer_system::clock;

/// The number of objects of each kind whose names are kept. Further ones count until the daemon restarts.
const MAX_NAMED: usize = 1024;

#[derive(Debug, Default)]
pub(in crate::app) struct UnreadableObjects(BTreeMap<Kind, UnreadableKind>);

#[derive(Debug, Default)]
struct UnreadableKind {
    named: BTreeSet<ObjectRef>,
    has_unnamed: bool,
    /// How often the API server has sent such an object.
    total: u64,
    last_removed: Option<Timestamp>,
}

impl UnreadableObjects {
    pub(super) fn add(&mut self, object: ObjectRef) {
        let own = self.0.entry(object.kind.fact_kind()).or_default();
        own.total += 1;
        if own.named.len() < MAX_NAMED || own.named.contains(&object) {
            own.named.insert(object);
        } else {
            own.has_unnamed = true;
        }
    }

    pub(in crate::app) fn note_event(&mut self, event: &ClusterEvent) {
        match event {
            ClusterEvent::Applied(object) if !self.0.is_empty() => self.remove(&object.reference()),
            ClusterEvent::Deleted { object, .. } => self.remove(object),
            // A pod may be one of this node, which stays watched.
            ClusterEvent::NamespaceForgotten(namespace) => {
                self.remove_if(ObjectKind::EndpointSlice, |object| object.namespace == *namespace);
            }
            _ => {}
        }
    }

    /// Removes the objects that were deleted while their watch was down. The node of an unreadable pod is unknown.
    pub(in crate::app) fn note_relist(&mut self, Relist { kind, node, namespace, keys }: &Relist) {
        self.remove_if(*kind, |object| {
            node.is_none()
                && namespace.as_ref().is_none_or(|listed| object.namespace == *listed)
                && !keys.contains(&object.namespace, &object.name)
        });
    }

    pub(super) fn count_total(&self, kind: Kind) -> u64 {
        self.0.get(&kind).map_or(0, |own| own.total)
    }

    pub(super) fn count_current(&self, kind: Kind) -> u64 {
        self.0.get(&kind).map_or(0, |own| own.named.len() as u64 + u64::from(own.has_unnamed))
    }

    pub(super) fn last_removed(&self, kind: Kind) -> Option<Timestamp> {
        self.0.get(&kind)?.last_removed
    }

    fn remove(&mut self, object: &ObjectRef) {
        if let Some(own) = self.0.get_mut(&object.kind.fact_kind())
            && own.named.remove(object)
        {
            own.last_removed = Some(clock::wall());
        }
    }

    fn remove_if(&mut self, kind: ObjectKind, is_gone: impl Fn(&ObjectRef) -> bool) {
        if let Some(own) = self.0.get_mut(&kind.fact_kind()) {
            let before = own.named.len();
            own.named.retain(|object| object.kind != kind || !is_gone(object));
            if own.named.len() < before {
                own.last_removed = Some(clock::wall());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracer_objects::KeySet;

    #[test]
    fn an_object_counts_until_it_is_known_to_be_gone() {
        let kind = ObjectKind::Pod;
        let pod = |number: usize| ObjectRef { kind, namespace: "shop".into(), name: number.to_string() };
        let empty =
            |namespace: &str| Relist { kind, node: None, namespace: Some(namespace.into()), keys: KeySet::default() };
        let mut objects = UnreadableObjects::default();
        for number in [1, 1, 2] {
            objects.add(pod(number));
        }
        objects.note_event(&ClusterEvent::deleted(pod(3)));
        objects.note_relist(&empty("other"));
        assert_eq!(objects.last_removed(Kind::Pod), None);
        objects.note_event(&ClusterEvent::deleted(pod(1)));
        assert!(objects.last_removed(Kind::Pod).is_some());
        assert_eq!(objects.count_current(Kind::Pod), 1);
        objects.note_relist(&empty("shop"));
        assert_eq!((objects.count_current(Kind::Pod), objects.count_total(Kind::Pod)), (0, 3));

        (0..=MAX_NAMED).for_each(|number| objects.add(pod(number)));
        (0..MAX_NAMED).for_each(|number| objects.note_event(&ClusterEvent::deleted(pod(number))));
        assert_eq!(objects.count_current(Kind::Pod), 1);
    }
}
