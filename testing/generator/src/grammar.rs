//! Expands the rules in `grammar/` into objects. `README.md` lists the operators.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::random::Random;

pub(crate) const MISTAKES: &str = "mistakes.yaml";

/// The templates of all rules, by their names.
pub struct Grammar(BTreeMap<String, Value>);

impl Grammar {
    /// Reads the rules of these folders. A rule of a later folder replaces that of an earlier one.
    pub fn read(folders: &[&Path]) -> Result<Self> {
        let mut all = BTreeMap::new();
        for folder in folders {
            let mut rules = BTreeMap::new();
            for entry in fs::read_dir(folder).with_context(|| format!("cannot read {}", folder.display()))? {
                let file = entry?.path();
                if file.is_file() && !file.ends_with(MISTAKES) {
                    for (name, template) in read_yaml::<BTreeMap<String, Value>>(&file)? {
                        ensure!(rules.insert(name.clone(), template).is_none(), "the rule {name} is defined twice");
                    }
                }
            }
            all.append(&mut rules);
        }
        Ok(Self(all))
    }

    pub fn start(&self, seed: u64) -> Expansion<'_> {
        Expansion { grammar: self, random: Random::new(seed), variables: Vec::new() }
    }
}

pub(crate) fn read_yaml<T: DeserializeOwned>(file: &Path) -> Result<T> {
    let text = fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
    serde_saphyr::from_str(&text).with_context(|| format!("cannot parse {}", file.display()))
}

/// The state of one expansion: its random numbers, and the variables that are in scope.
pub struct Expansion<'g> {
    grammar: &'g Grammar,
    pub random: Random,
    variables: Vec<(String, Value)>,
}

impl Expansion<'_> {
    /// Expands a rule, and returns the objects that it writes.
    pub fn expand_rule(&mut self, name: &str) -> Result<Vec<Value>> {
        Ok(flatten([self.look_up(name)?]))
    }

    /// Expands a template in which `$name` is `value`.
    pub fn expand_with(&mut self, name: &str, value: Value, template: &Value) -> Result<Value> {
        self.variables.push((name.to_owned(), value));
        let expanded = self.expand(template);
        self.variables.pop();
        expanded
    }

    fn expand(&mut self, template: &Value) -> Result<Value> {
        match template {
            Value::String(text) => match text.strip_prefix('$') {
                Some(path) if !path.starts_with('{') => self.look_up(path),
                _ => self.interpolate(text).map(Value::String),
            },
            Value::Array(items) => {
                Ok(flatten(items.iter().map(|item| self.expand(item)).collect::<Result<Vec<_>>>()?).into())
            }
            Value::Object(fields) => self.expand_map(template, fields),
            _ => Ok(template.clone()),
        }
    }

    fn expand_map(&mut self, template: &Value, fields: &Map<String, Value>) -> Result<Value> {
        match fields.keys().map(String::as_str).collect::<Vec<_>>()[..] {
            [key] if key.ends_with('%') => {
                let is_present = self.random.has_luck(key.trim_end_matches('%').parse()?);
                self.expand(if is_present { &template[key] } else { &Value::Null })
            }
            ["$one"] => match &template["$one"] {
                Value::Array(choices) => {
                    let chosen = self.random.choose(choices).context("`$one` has no choice")?;
                    self.expand(chosen)
                }
                list => {
                    let choices = self.expand_list(list)?;
                    self.random.choose(&choices).cloned().context("`$one` has no choice")
                }
            },
            ["$from", "$pick"] => {
                let (count, mut items) =
                    (self.choose_count(&template["$pick"])?, self.expand_list(&template["$from"])?);
                self.random.shuffle(&mut items);
                items.truncate(count);
                Ok(items.into())
            }
            ["$do", "$times"] => {
                let count = self.choose_count(&template["$times"])?;
                self.expand(&vec![template["$do"].clone(); count].into())
            }
            ["$as", "$do", "$each"] => {
                let name = template["$as"].as_str().context("`$as` is not a name")?;
                let items = self.expand_list(&template["$each"])?.into_iter();
                let expanded = items.map(|item| self.expand_with(name, item, &template["$do"]));
                Ok(flatten(expanded.collect::<Result<Vec<_>>>()?).into())
            }
            ["$in", "$let"] => {
                let outer = self.variables.len();
                let bindings = template["$let"].as_array().context("`$let` is not a list")?;
                for (name, value) in bindings.iter().filter_map(Value::as_object).flatten() {
                    let value = self.expand(value)?;
                    self.variables.push((name.clone(), value));
                }
                let expanded = self.expand(&template["$in"]);
                self.variables.truncate(outer);
                expanded
            }
            ["$if", "$then"] | ["$else", "$if", "$then"] => {
                let branch = if self.expand(&template["$if"])?.is_null() { "$else" } else { "$then" };
                self.expand(&template[branch])
            }
            ["$cases", "$switch"] => {
                let value = to_text(&self.expand(&template["$switch"])?);
                for (key, branch) in template["$cases"].as_object().context("`$cases` is not a map")? {
                    if self.interpolate(key)? == value {
                        return self.expand(branch);
                    }
                }
                self.expand(&template["$cases"]["else"])
            }
            ["$merge"] => Ok(self.expand_list(&template["$merge"])?.into_iter().fold(Value::Null, merge)),
            ref keys if keys.iter().any(|key| key.starts_with('$')) => bail!("no operator has the keys {keys:?}"),
            _ => {
                let mut expanded = Map::new();
                for (key, value) in fields {
                    let value = self.expand(value)?;
                    expanded.extend((!value.is_null()).then(|| (key.to_owned(), value)));
                }
                Ok(expanded.into())
            }
        }
    }

    fn expand_list(&mut self, template: &Value) -> Result<Vec<Value>> {
        Ok(flatten([self.expand(template)?]))
    }

    fn choose_count(&mut self, range: &Value) -> Result<usize> {
        let [least, most]: [usize; 2] = serde_json::from_value(self.expand(range)?).context("not [LEAST, MOST]")?;
        Ok(least + self.random.below(most.saturating_sub(least) + 1))
    }

    /// Returns the value of `name.field.field`, where `name` is a variable, a rule or `word`.
    fn look_up(&mut self, path: &str) -> Result<Value> {
        let mut fields = path.split('.');
        let name = fields.next().unwrap_or(path);
        let value = if let Some((_, value)) = self.variables.iter().rfind(|(variable, _)| variable == name) {
            value.clone()
        } else if name == "word" {
            (0..3).map(|_| char::from(b'a' + self.random.below(26) as u8)).collect::<String>().into()
        } else {
            let template = self.grammar.0.get(name).with_context(|| format!("{name} is no variable and no rule"))?;
            self.expand(template).with_context(|| format!("in the rule {name}"))?
        };
        Ok(fields.fold(&value, |value, field| &value[field]).clone())
    }

    fn interpolate(&mut self, text: &str) -> Result<String> {
        let Some((before, rest)) = text.split_once("${") else { return Ok(text.to_owned()) };
        let (path, after) = rest.split_once('}').with_context(|| format!("`{text}` lacks a closing brace"))?;
        let value = self.look_up(path)?;
        ensure!(!value.is_null(), "{path} has no value in `{text}`");
        Ok(format!("{before}{}{}", to_text(&value), self.interpolate(after)?))
    }
}

fn to_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Replaces each list by its items, and drops each null.
pub fn flatten(values: impl IntoIterator<Item = Value>) -> Vec<Value> {
    let items = |value| match value {
        Value::Array(items) => items,
        Value::Null => Vec::new(),
        other => vec![other],
    };
    values.into_iter().flat_map(items).collect()
}

/// Joins maps by their keys and lists by their items. For all other values, `later` wins.
fn merge(earlier: Value, later: Value) -> Value {
    match (earlier, later) {
        (Value::Object(mut fields), Value::Object(added)) => {
            for (key, value) in added {
                let field = fields.entry(key).or_insert(Value::Null);
                *field = merge(field.take(), value);
            }
            fields.into()
        }
        (Value::Array(items), Value::Array(added)) => [items, added].concat().into(),
        (_, later) => later,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn expand(template: &str) -> Result<Value> {
        let grammar = Grammar([("greeting".to_owned(), json!("to ${site.host}"))].into());
        grammar.start(1).expand_with("site", json!({ "host": "shop", "port": 80 }), &serde_saphyr::from_str(template)?)
    }

    #[test]
    fn expands_each_operator() {
        for (template, expected) in [
            ("[$site.port, $greeting, $site.absent]", json!([80, "to shop"])),
            ("{a: {100%: 1}, b: {0%: 2}, c: {$one: [[3]]}}", json!({ "a": 1, "c": [3] })),
            ("{$each: [1, 2], $as: item, $do: {$times: [2, 2], $do: $item}}", json!([1, 1, 2, 2])),
            ("{$pick: [1, 1], $from: [7, 7]}", json!([7])),
            ("{$let: [{a: 1}, {b: $a}], $in: {$if: $b, $then: $b, $else: 0}}", json!(1)),
            (r#"{$switch: shop, $cases: {else: 1, "${site.host}": 2}}"#, json!(2)),
            ("{$merge: [{a: [1], b: 1}, null, {a: [2], b: 2}]}", json!({ "a": [1, 2], "b": 2 })),
        ] {
            assert_eq!(expand(template).unwrap(), expected, "{template}");
        }
    }

    #[test]
    fn refuses_unknown_names_and_operators() {
        for template in ["$sight", "{$once: [1]}", r#""${site.absent}""#] {
            assert!(expand(template).is_err(), "{template}");
        }
    }
}
