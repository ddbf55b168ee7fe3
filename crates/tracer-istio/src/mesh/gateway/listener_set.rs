//! The ListenerSets that a Gateway admits (`ListenerSetCollection`).

use super::ObjectField;
use crate::mesh::facts::{Gateway, Kind, Labels, ListenerSet, RouteNamespaces};
use crate::mesh::index::Index;
use crate::mesh::proxy_scope::matches_selector;
use crate::net::Name;

/// Returns the ListenerSets that add listeners to a Gateway, the oldest first.
pub fn find_listener_sets<'a>(index: &'a Index, gateway: &Gateway) -> Vec<&'a ListenerSet> {
    let Some(allowed) = &gateway.set_namespaces else { return Vec::new() };
    let mut sets: Vec<_> = index.listener_sets().filter(|set| set.gateway == gateway.key).collect();
    sets.retain(|set| allowed.admits(index, &gateway.key.namespace, &set.key.namespace));
    sets.sort_unstable_by_key(|set| (set.created, &set.key));
    sets
}

/// Returns the field and the reason, if the Gateway of a ListenerSet exists and does not admit it.
pub(crate) fn explain_refusal(index: &Index, set: &ListenerSet) -> Option<(ObjectField, String)> {
    let allowed = index.gateway(&set.gateway)?.set_namespaces.as_ref();
    if allowed.is_some_and(|allowed| allowed.admits(index, &set.gateway.namespace, &set.key.namespace)) {
        return None;
    }
    let detail = format!("it admits no ListenerSet of the namespace {}, such as {}", set.key.namespace, set.key);
    Some((ObjectField::new(Kind::Gateway, &set.gateway, "spec.allowedListeners"), detail))
}

impl RouteNamespaces {
    /// Returns whether this setting of an object in the namespace `home` admits a namespace.
    pub(crate) fn admits(&self, index: &Index, home: &Name, namespace: &Name) -> bool {
        match self {
            Self::Same => home == namespace,
            Self::All => true,
            Self::Selector(selector) => {
                // The API server gives every namespace this label, but a manifest lacks it.
                let name = (Name::from("kubernetes.io/metadata.name"), namespace.clone());
                let written = index.namespace(namespace).into_iter().flat_map(|known| known.labels.iter());
                let labels: Labels = written.filter(|(key, _)| *key != name.0).cloned().chain([name.clone()]).collect();
                matches_selector(selector, &labels)
            }
        }
    }
}
