//! Kubernetes' label selectors: whether labels match one, and which labels would.

use serde::Deserialize;
use std::collections::BTreeMap;

pub(crate) type Labels = BTreeMap<String, String>;

#[derive(Clone, Default, Debug, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct LabelSelector {
    match_labels: Labels,
    match_expressions: Vec<LabelRequirement>,
}

/// An expression of a label selector or of a node selector.
#[derive(Clone, Default, Debug, Deserialize)]
#[serde(default)]
pub(crate) struct LabelRequirement {
    key: String,
    operator: String,
    values: Vec<String>,
}

impl LabelSelector {
    pub(crate) fn matches(&self, labels: &Labels) -> bool {
        self.match_labels.iter().all(|(key, value)| labels.get(key) == Some(value))
            && self.match_expressions.iter().all(|requirement| requirement.matches(labels))
    }

    /// Returns the labels to add, so that `labels` match. Returns `None` if additions alone cannot achieve that.
    pub(super) fn find_additions(&self, labels: &Labels) -> Option<Labels> {
        let mut added = self.match_labels.clone();
        for LabelRequirement { key, operator, .. } in &self.match_expressions {
            if ["In", "Exists"].contains(&&**operator) && !added.contains_key(key) && !labels.contains_key(key) {
                let of_key = || self.match_expressions.iter().filter(|other| other.key == *key);
                let candidates = of_key().flat_map(|other| other.values.iter().map(String::as_str));
                let fits = |value: &&str| of_key().all(|other| other.matches_value(Some(value)));
                added.insert(key.clone(), candidates.chain(["true", "mesh-tracer"]).find(fits)?.to_owned());
            }
        }
        added.retain(|key, _| !labels.contains_key(key));
        let all = labels.clone().into_iter().chain(added.clone()).collect();
        (self.matches(&all) && added.iter().all(|(key, value)| is_label(key, value))).then_some(added)
    }
}

impl LabelRequirement {
    pub(crate) fn matches(&self, labels: &Labels) -> bool {
        self.matches_value(labels.get(&self.key).map(String::as_str))
    }

    fn matches_value(&self, value: Option<&str>) -> bool {
        let is_listed = value.is_some_and(|value| self.values.iter().any(|listed| listed == value));
        let numbers = || Some((value?.parse::<i64>().ok()?, self.values.first()?.parse::<i64>().ok()?));
        match &*self.operator {
            "In" => is_listed,
            "NotIn" => !is_listed,
            "Exists" => value.is_some(),
            "DoesNotExist" => value.is_none(),
            "Gt" => numbers().is_some_and(|(value, limit)| value > limit),
            "Lt" => numbers().is_some_and(|(value, limit)| value < limit),
            _ => false,
        }
    }
}

/// Returns whether the API server accepts a label. It does not validate the selectors of custom resources.
fn is_label(key: &str, value: &str) -> bool {
    let is_word = |text: &str, limit| {
        let is_alphanumeric = |c: char| c.is_ascii_alphanumeric();
        text.len() <= limit
            && text.starts_with(is_alphanumeric)
            && text.ends_with(is_alphanumeric)
            && text.chars().all(|c| is_alphanumeric(c) || "-_.".contains(c))
    };
    let is_key = match key.split_once('/') {
        Some((prefix, name)) => is_word(prefix, 253) && is_word(name, 63),
        None => is_word(key, 63),
    };
    is_key && (value.is_empty() || is_word(value, 63))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn finds_the_labels_that_a_selector_needs() {
        let expressions = |list: &[(&str, &str, &[&str])]| {
            let list = list
                .iter()
                .map(|(key, operator, values)| json!({ "key": key, "operator": operator, "values": values }));
            json!({ "matchExpressions": list.collect::<Vec<_>>() })
        };
        for (selector, expected) in [
            (json!({}), json!({})),
            (json!({ "matchLabels": { "release": "a", "own": "1" } }), json!({ "release": "a" })),
            (json!({ "matchLabels": { "own": "2" } }), Value::Null),
            (json!({ "matchLabels": { "a": "b\nkind: Secret" } }), Value::Null),
            (expressions(&[("a", "In", &["x", "y"]), ("a", "NotIn", &["x"])]), json!({ "a": "y" })),
            (expressions(&[("a", "Exists", &[]), ("b", "DoesNotExist", &[])]), json!({ "a": "true" })),
            (expressions(&[("a", "Exists", &[]), ("a", "NotIn", &["true"])]), json!({ "a": "mesh-tracer" })),
            (expressions(&[("own", "DoesNotExist", &[])]), Value::Null),
            (expressions(&[("a", "In", &[])]), Value::Null),
            (expressions(&[("a", "Like", &["x"])]), Value::Null),
        ] {
            let parsed: LabelSelector = serde_json::from_value(selector.clone()).unwrap();
            let added = parsed.find_additions(&Labels::from([("own".to_owned(), "1".to_owned())]));
            assert_eq!(json!(added), expected, "{selector}");
        }
    }
}
