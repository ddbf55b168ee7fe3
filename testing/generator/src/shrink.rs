//! Makes a case smaller, as long as it still shows a disagreement.

use anyhow::Result;
use serde_json::Value;

use crate::case::{items, replace_value};

/// Drops objects, and then items of their lists, such as servers and routes. Keeps each change for which
/// `still_disagrees` is true, and calls it at most `attempts` times.
pub fn shrink_objects(
    objects: Vec<Value>,
    mut attempts: usize,
    mut still_disagrees: impl FnMut(&[Value]) -> Result<bool>,
) -> Result<Vec<Value>> {
    let mut smallest = Value::from(objects);
    let mut try_without = |smallest: &mut Value, list: &str, range: std::ops::Range<usize>| {
        let Some(left) = attempts.checked_sub(1) else { return Ok(()) };
        attempts = left;
        let mut smaller = smallest.clone();
        range.rev().for_each(|index| replace_value(&mut smaller, &format!("{list}/{index}"), Value::Null));
        if still_disagrees(items(&smaller))? {
            *smallest = smaller;
        }
        anyhow::Ok(())
    };
    // An attempt takes seconds, and most objects have no part in one call. So groups come before single objects.
    for size in [4, 1] {
        let count = items(&smallest).len();
        for start in (0..count).step_by(size).rev() {
            try_without(&mut smallest, "", start..count.min(start + size))?;
        }
    }
    let mut places: Vec<_> = (0..items(&smallest).len()).map(|index| format!("/{index}/spec")).collect();
    while let Some(place) = places.pop() {
        let count = |smallest: &Value| smallest.pointer(&place).map_or(0, |list| items(list).len());
        for index in (0..count(&smallest)).rev() {
            if count(&smallest) > 1 {
                try_without(&mut smallest, &place, index..index + 1)?;
            }
        }
        places.extend((0..count(&smallest)).map(|index| format!("{place}/{index}")));
        let fields = smallest.pointer(&place).and_then(Value::as_object);
        places.extend(fields.into_iter().flatten().map(|(key, _)| format!("{place}/{key}")));
    }
    Ok(items(&smallest).to_vec())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn objects() -> Vec<Value> {
        let culprit = json!({ "spec": { "http": [{ "match": [1, 2] }, { "match": [3, "culprit"] }, {}] } });
        [vec![json!({ "spec": {} }); 5], vec![culprit], vec![json!({ "spec": { "hosts": [1, 2] } }); 3]].concat()
    }

    #[test]
    fn keeps_only_what_the_disagreement_needs() {
        let small = shrink_objects(objects(), 50, |objects| Ok(json!(objects).to_string().contains("culprit")));
        assert_eq!(small.unwrap(), [json!({ "spec": { "http": [{ "match": ["culprit"] }] } })]);
    }

    #[test]
    fn stops_after_the_last_attempt() {
        let mut attempts = 0;
        let small = shrink_objects(objects(), 3, |_| {
            attempts += 1;
            Ok(false)
        });
        assert_eq!((small.unwrap(), attempts), (objects(), 3));
    }
}
