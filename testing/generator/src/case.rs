//! Writes the case of a seed: a configuration from the grammar, perhaps one mistake in it, and the calls that try it.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::grammar::{Expansion, Grammar, MISTAKES, flatten, read_yaml};

pub const GATEWAY_API: &str = "gateway.networking.k8s.io/";
const MISTAKE_PERCENT: usize = 50;

/// A call, with the fields of a question of `explain --batch`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Call {
    /// Empty in a question that has only a URL.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub from: String,
    pub to: String,
    pub send: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sni: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub method: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, String>,
}

/// Where a case comes from.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Origin {
    pub seed: u64,
    pub family: String,
    pub mistake: Option<String>,
}

impl std::fmt::Display for Origin {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "seed {}, {}, {}", self.seed, self.family, self.mistake.as_deref().unwrap_or("no mistake"))
    }
}

/// Objects and calls. They name addresses as `@pod:NAMESPACE/NAME@`, `@service:NAMESPACE/NAME@` and `@node@`.
#[derive(Clone, PartialEq, Debug)]
pub struct Case {
    pub origin: Origin,
    pub objects: Vec<Value>,
    pub calls: Vec<Call>,
}

/// A row of `mistakes.yaml`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Mistake {
    name: String,
    #[serde(rename = "in")]
    kind: String,
    at: String,
    to: Value,
}

/// The grammar and the table of mistakes.
pub struct Generator {
    pub grammar: Grammar,
    mistakes: Vec<Mistake>,
}

impl Generator {
    /// Reads the folder `grammar`, and for ambient mode also its folder `ambient`.
    pub fn read(folder: &Path, is_ambient: bool) -> Result<Self> {
        let own = if is_ambient { folder.join("ambient") } else { folder.to_owned() };
        Ok(Self { grammar: Grammar::read(&[folder, &own])?, mistakes: read_yaml(&own.join(MISTAKES))? })
    }

    pub fn write_case(&self, seed: u64) -> Result<Case> {
        let mut expansion = self.grammar.start(seed);
        let family: String = serde_json::from_value(expansion.expand_rule("family")?.pop().unwrap_or_default())?;
        let (mut objects, mut calls) = (Vec::new(), Vec::new());
        for item in expansion.expand_rule(&family)? {
            if item["kind"] == "Call" {
                let call = serde_json::from_value(item).context("the grammar wrote an invalid call")?;
                calls.extend((!calls.contains(&call)).then_some(call));
            } else {
                add_object(&mut objects, item);
            }
        }
        let has_mistake = expansion.random.has_luck(MISTAKE_PERCENT);
        let mistake = if has_mistake { self.make_mistake(&mut expansion, &mut objects)? } else { None };
        Ok(Case { origin: Origin { seed, family, mistake }, objects, calls })
    }

    /// Makes one of the mistakes that change these objects, and returns its name.
    fn make_mistake(&self, expansion: &mut Expansion<'_>, objects: &mut Vec<Value>) -> Result<Option<String>> {
        let mut mistakes: Vec<_> = self.mistakes.iter().collect();
        expansion.random.shuffle(&mut mistakes);
        for mistake in mistakes {
            let fitting = objects.iter().enumerate().filter(|(_, object)| mistake.fits(object));
            let steps: Vec<_> = mistake.at.split('/').skip(1).collect();
            let places: Vec<_> =
                fitting.flat_map(|(index, object)| find_places(object, format!("/{index}"), &steps)).collect();
            let Some(place) = expansion.random.choose(&places) else { continue };
            let mut changed = Value::from(objects.clone());
            let old = changed.pointer(place).cloned().unwrap_or_default();
            let new = expansion.expand_with("old", old.clone(), &mistake.to).context(mistake.name.clone())?;
            if new != old {
                replace_value(&mut changed, place, new);
                *objects = flatten([changed]);
                return Ok(Some(mistake.name.clone()));
            }
        }
        Ok(None)
    }
}

impl Mistake {
    fn fits(&self, object: &Value) -> bool {
        let (kind, is_of_api) = self.kind.strip_prefix("api:").map_or((&*self.kind, false), |kind| (kind, true));
        let actual = text(&object["kind"]);
        is_of_api == text(&object["apiVersion"]).starts_with(GATEWAY_API)
            && kind.strip_prefix('*').map_or(actual == kind, |end| actual.ends_with(end))
    }
}

/// Returns a JSON string, or the empty text for any other value.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns the items of a JSON list, or no items for any other value.
pub fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Returns `namespace/name`.
pub fn full_name(object: &Value) -> String {
    format!("{}/{}", text(&object["metadata"]["namespace"]), text(&object["metadata"]["name"]))
}

pub fn is_same_object(one: &Value, other: &Value) -> bool {
    one["apiVersion"] == other["apiVersion"] && one["kind"] == other["kind"] && full_name(one) == full_name(other)
}

/// Adds an object. If it is there already, only its new servers and listeners are added.
fn add_object(objects: &mut Vec<Value>, object: Value) {
    let Some(known) = objects.iter_mut().find(|known| is_same_object(known, &object)) else {
        return objects.push(object);
    };
    for (list, name) in [("servers", "/port/name"), ("listeners", "/name")] {
        let Some(Value::Array(known)) = known["spec"].get_mut(list) else { continue };
        for added in items(&object["spec"][list]) {
            if known.iter().all(|item| item.pointer(name) != added.pointer(name)) {
                known.push(added.clone());
            }
        }
    }
}

/// Returns the JSON pointers below `value` that match the steps of a mistake's `at`.
fn find_places(value: &Value, pointer: String, steps: &[&str]) -> Vec<String> {
    let [step, rest @ ..] = steps else { return vec![pointer] };
    let mut children: Vec<(String, &Value)> = match (value, step.strip_suffix('?')) {
        (Value::Object(_), Some(key)) => return vec![format!("{pointer}/{key}")],
        (Value::Object(fields), None) => fields.iter().map(|(key, child)| (key.clone(), child)).collect(),
        _ => items(value).iter().enumerate().map(|(index, child)| (index.to_string(), child)).collect(),
    };
    children.retain(|(key, _)| *step == "*" || key == step);
    children.sort_by(|(one, _), (other, _)| one.cmp(other));
    children.into_iter().flat_map(|(key, child)| find_places(child, format!("{pointer}/{key}"), rest)).collect()
}

/// Replaces the value at a JSON pointer. Null removes it. In a list, a list takes the place of one item.
pub fn replace_value(root: &mut Value, pointer: &str, new: Value) {
    let Some((parent, key)) = pointer.rsplit_once('/') else { return };
    match (root.pointer_mut(parent), key.parse::<usize>()) {
        (Some(Value::Array(list)), Ok(index)) => drop(list.splice(index..=index, flatten([new]))),
        (Some(Value::Object(fields)), _) if new.is_null() => drop(fields.remove(key)),
        (Some(Value::Object(fields)), _) => drop(fields.insert(key.to_owned(), new)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_generator(is_ambient: bool) -> Generator {
        Generator::read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("grammar"), is_ambient).unwrap()
    }

    #[test]
    fn a_seed_decides_its_case() {
        let [one, again, other] = [7, 7, 8].map(|seed| read_generator(false).write_case(seed).unwrap());
        assert_eq!(one, again);
        assert_ne!(one.objects, other.objects);
    }

    #[test]
    fn about_half_of_the_cases_have_a_mistake() {
        let generator = read_generator(false);
        let cases: Vec<_> = (0..200).map(|seed| generator.write_case(seed).unwrap()).collect();
        assert!(cases.iter().all(|case| !case.calls.is_empty()));
        let mistakes = cases.iter().filter(|case| case.origin.mistake.is_some()).count();
        assert!((75..125).contains(&mistakes), "{mistakes}");
    }

    #[test]
    fn every_mistake_fits_some_case() {
        for mut generator in [false, true].map(read_generator) {
            for mistake in std::mem::take(&mut generator.mistakes) {
                let name = mistake.name.clone();
                generator.mistakes = vec![mistake];
                assert!((0..1000).any(|seed| generator.write_case(seed).unwrap().origin.mistake.is_some()), "{name}");
            }
        }
    }
}
