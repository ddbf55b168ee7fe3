//! Values that the connections of an inventory share.

use std::collections::HashSet;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// An interned value that connections share. Equal values use the same `Arc`, so comparing the pointers is enough.
#[derive(Debug)]
pub(super) struct Shared<T>(pub(super) Arc<T>);

impl<T: Eq + Hash> Shared<T> {
    /// Returns the value in `known` that equals `value`. If there is none, adds `value` to `known`.
    pub(super) fn new(value: T, known: &mut HashSet<Arc<T>>) -> Self {
        if let Some(known) = known.get(&value) {
            return Self(Arc::clone(known));
        }
        let value = Arc::new(value);
        known.insert(Arc::clone(&value));
        Self(value)
    }
}

impl<T> Clone for Shared<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> PartialEq for Shared<T> {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl<T> Eq for Shared<T> {}

impl<T> Hash for Shared<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        Arc::as_ptr(&self.0).hash(state);
    }
}
