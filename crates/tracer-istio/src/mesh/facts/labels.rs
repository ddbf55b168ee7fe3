//! Labels and label selectors.

use crate::net::Name;
use std::fmt;
use std::ops::Deref;
use triomphe::ThinArc;

/// The labels of an object, in two parts to save memory. The labels in the field `shared` are equal for all pods of one
/// pod template, so these pods share one copy.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Labels {
    pub(crate) shared: LabelPairs,
    /// The labels that differ between the pods of one template, such as the pod index of a StatefulSet. `POD_LABELS`
    /// lists their keys.
    pub(crate) own: LabelPairs,
}

/// Keys and values, sorted by key.
#[derive(Clone, PartialEq, Eq, Hash, Default)]
pub(crate) struct LabelPairs(Option<ThinArc<(), (Name, Name)>>);

/// The labels that StatefulSets and indexed Jobs set to a different value for each pod.
const POD_LABELS: [&str; 3] =
    ["apps.kubernetes.io/pod-index", "batch.kubernetes.io/job-completion-index", "statefulset.kubernetes.io/pod-name"];

/// A selector with expressions, as Kubernetes defines it.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct LabelSelector {
    pub match_labels: Labels,
    pub match_expressions: Vec<LabelExpression>,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct LabelExpression {
    pub key: Name,
    pub operator: LabelOperator,
    pub values: Vec<Name>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum LabelOperator {
    In,
    NotIn,
    Exists,
    DoesNotExist,
}

impl Labels {
    pub fn get(&self, key: &str) -> Option<&Name> {
        self.shared.get(key).or_else(|| self.own.get(key))
    }

    pub fn is_empty(&self) -> bool {
        self.shared.is_empty() && self.own.is_empty()
    }

    /// Returns all labels. The order has no meaning.
    pub fn iter(&self) -> impl Iterator<Item = &(Name, Name)> {
        self.shared.iter().chain(self.own.iter())
    }

    /// Returns whether `self`, used as a selector, selects `labels`. An empty selector selects everything.
    pub fn selects(&self, labels: &Labels) -> bool {
        self.iter().all(|(key, value)| labels.get(key) == Some(value))
    }
}

impl LabelPairs {
    fn get(&self, key: &str) -> Option<&Name> {
        self.binary_search_by(|(known, _)| (**known).cmp(key)).ok().map(|position| &self[position].1)
    }

    pub(crate) fn reference_count(&self) -> usize {
        self.0.as_ref().map_or(0, ThinArc::strong_count)
    }
}

impl Deref for LabelPairs {
    type Target = [(Name, Name)];

    fn deref(&self) -> &[(Name, Name)] {
        self.0.as_ref().map_or(&[], |pairs| &pairs.slice)
    }
}

impl FromIterator<(Name, Name)> for LabelPairs {
    fn from_iter<I: IntoIterator<Item = (Name, Name)>>(pairs: I) -> Self {
        let mut pairs: Vec<_> = pairs.into_iter().collect();
        pairs.sort();
        pairs.dedup_by(|a, b| a.0 == b.0);
        Self((!pairs.is_empty()).then(|| ThinArc::from_header_and_iter((), pairs.into_iter())))
    }
}

impl FromIterator<(Name, Name)> for Labels {
    /// If a key occurs several times, keeps only its smallest value.
    fn from_iter<I: IntoIterator<Item = (Name, Name)>>(pairs: I) -> Self {
        let (own, shared): (Vec<_>, Vec<_>) = pairs.into_iter().partition(|(key, _)| POD_LABELS.contains(&&**key));
        Self { shared: shared.into_iter().collect(), own: own.into_iter().collect() }
    }
}

impl fmt::Debug for LabelPairs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter().map(|(key, value)| (key, value))).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(pairs: &[(&str, &str)]) -> Labels {
        pairs.iter().map(|(key, value)| (Name::from(*key), Name::from(*value))).collect()
    }

    #[test]
    fn finds_and_selects_labels_of_a_single_pod() {
        let name = "statefulset.kubernetes.io/pod-name";
        let pod = labels(&[(name, "db-0"), ("version", "v1"), ("app", "db"), ("apps.kubernetes.io/pod-index", "0")]);
        assert_eq!((pod.shared.len(), pod.own.len()), (2, 2));
        assert_eq!(
            (pod.get(name).map(|value| &**value), pod.get("app").map(|value| &**value), pod.get("a")),
            (Some("db-0"), Some("db"), None)
        );
        for selector in [&[][..], &[("app", "db")], &[(name, "db-0")], &[("version", "v1"), (name, "db-0")]] {
            assert!(labels(selector).selects(&pod), "{selector:?}");
        }
        for selector in [&[("app", "web")][..], &[(name, "db-1")], &[("app", "db"), ("zone", "a")]] {
            assert!(!labels(selector).selects(&pod), "{selector:?}");
        }
        assert_eq!(pod.iter().count(), 4);
        assert!(labels(&[]).is_empty() && !labels(&[(name, "db-0")]).is_empty());
    }
}
