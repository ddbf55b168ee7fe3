//! The lines in which two renders differ. A review shows a result only on such a line.

use serde_json::Value;
use std::collections::{HashMap, HashSet};
use tracer_api::{ManifestPlace, ObjectName};
use tracer_objects::{FactsLocation, SourceObject, SourceObjects};

/// Fields that change with most releases, and that seldom decide a call.
const ROUTINE_FIELDS: [&str; 4] = ["annotations", "image", "metadata", "resources"];

/// How likely a changed line is to cause a result, the likeliest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum LineRank {
    Written,
    Routine,
    /// The line itself is the same, but a field or an item below it is gone.
    Shortened,
}

#[derive(Clone, Copy)]
pub(super) struct ChangedLine<'m> {
    object: &'m SourceObject,
    line: usize,
    rank: LineRank,
    /// The field's own key, and its new value.
    pub(super) field: (&'m str, &'m Value),
}

/// The changed lines of the new render.
pub(in crate::command) struct ChangedLines<'m> {
    /// The likeliest lines of each changed object, in their order. No list is empty.
    objects: Vec<Vec<ChangedLine<'m>>>,
    /// Positions in `objects`, by kind, namespace and name. The empty name has a new object, which may replace a deleted one.
    by_name: HashMap<[&'m str; 3], usize>,
    /// For each file, the first line of each object and its position in `objects`, if it has changed.
    by_file: HashMap<String, Vec<(usize, Option<usize>)>>,
    likeliest: Option<usize>,
}

/// Returns the first line of a file, for a result that has no place of its own.
pub(in crate::command) fn start_of(file: &FactsLocation) -> ManifestPlace {
    let file = if *file == FactsLocation::Stdin { "-".to_owned() } else { file.to_string() };
    ManifestPlace { file, line: 1, template: None }
}

pub(in crate::command) fn place_in(object: &SourceObject, line: usize) -> ManifestPlace {
    ManifestPlace { line, template: object.template().map(str::to_owned), ..start_of(&object.place) }
}

pub(in crate::command) fn name_of(object: &SourceObject) -> [&str; 3] {
    [object.kind(), object.namespace(), object.name()]
}

impl<'m> ChangedLine<'m> {
    pub(super) fn to_place(self) -> ManifestPlace {
        place_in(self.object, self.line)
    }

    /// Adds the lines at and below this field that differ from `old`.
    fn compare(self, old: &Value, pointer: &str, found: &mut Vec<Self>) {
        let (Self { object, rank, field: (key, new), .. }, before) = (self, found.len());
        let mut descend = |step: &str, field: (&'m str, &'m Value), old: &Value| {
            if field.1 != old {
                let pointer = format!("{pointer}/{}", step.replace('~', "~0").replace('/', "~1"));
                let rank = match step {
                    _ if step.contains("istio") => LineRank::Written,
                    _ if ROUTINE_FIELDS.contains(&step) => LineRank::Routine,
                    _ => rank,
                };
                Self { object, line: object.line_of(&pointer), rank, field }.compare(old, &pointer, found);
            }
        };
        match (old, new) {
            (_, Value::Object(fields)) if !fields.is_empty() => {
                for (key, value) in fields {
                    descend(key, (key, value), &old[key]);
                }
            }
            (_, Value::Array(items)) if !items.is_empty() => {
                // An item that has only moved is unchanged. The others are paired by name, or else in their order.
                let former = old.as_array().map_or(&[][..], Vec::as_slice);
                let [was, is] = [former, items].map(|list| list.iter().collect::<HashSet<_>>());
                let mut gone = former.iter().filter(|item| !is.contains(item));
                let named: HashMap<_, _> =
                    gone.clone().filter_map(|item| Some((item["name"].as_str()?, item))).collect();
                for (index, item) in items.iter().enumerate().filter(|(_, item)| !was.contains(item)) {
                    let twin = item["name"].as_str().and_then(|name| named.get(name).copied()).or(gone.next());
                    descend(&index.to_string(), (key, item), twin.unwrap_or(&Value::Null));
                }
            }
            (Value::String(old), Value::String(new)) => {
                let was: HashSet<&str> = old.lines().collect();
                let written = new.lines().enumerate().filter(|(_, line)| !was.contains(line));
                found.extend(written.map(|(index, _)| Self { line: object.line_in_text(pointer, index), ..self }));
            }
            _ => found.push(self),
        }
        if found.len() == before {
            found.push(Self { rank: LineRank::Shortened, ..self });
        }
    }
}

impl<'m> ChangedLines<'m> {
    pub(in crate::command) fn new(base: &SourceObjects, new: &'m SourceObjects) -> Self {
        let former: HashMap<_, _> =
            base.objects.iter().map(|object| ((object.group(), name_of(object)), &object.value)).collect();
        let mut all = Self { objects: Vec::new(), by_name: HashMap::new(), by_file: HashMap::new(), likeliest: None };
        for object in &new.objects {
            let old = former.get(&(object.group(), name_of(object))).copied();
            let position = (old != Some(&object.value)).then_some(all.objects.len());
            all.by_file.entry(start_of(&object.place).file).or_default().push((object.line, position));
            let Some(position) = position else { continue };
            let root = ChangedLine { object, line: object.line, rank: LineRank::Written, field: ("", &object.value) };
            let mut lines = Vec::new();
            if let Some(old) = old {
                root.compare(old, "", &mut lines);
            } else {
                // If the object is only renamed, its other lines are unchanged.
                let field = ("name", &object.value["metadata"]["name"]);
                lines.push(ChangedLine { line: object.line_of("/metadata/name"), field, ..root });
                all.by_name.entry([object.kind(), object.namespace(), ""]).or_insert(position);
            }
            let best = lines.iter().map(|line| line.rank).min();
            lines.retain(|line| Some(line.rank) == best);
            lines.sort_unstable_by_key(|line| line.line);
            all.by_name.insert(name_of(object), position);
            all.objects.push(lines);
        }
        all.by_file.values_mut().for_each(|starts| starts.sort_unstable());
        all.likeliest = (0..all.objects.len()).min_by_key(|position| all.objects[*position][0].rank);
        all
    }

    /// Returns whether a place is in the new render.
    pub(super) fn has_place(&self, place: &ManifestPlace) -> bool {
        self.by_file.contains_key(&place.file)
    }

    /// Returns the line for a result: in one of the objects `about`, else in the object with the evidence, else in any
    /// object. Returns `None` if the change only deletes objects.
    pub(super) fn find_line(&self, about: &[ObjectName], evidence: Option<&ManifestPlace>) -> Option<&ChangedLine<'m>> {
        let at_evidence = evidence.and_then(|place| {
            let starts = self.by_file.get(&place.file)?;
            starts[..starts.partition_point(|(start, _)| *start <= place.line)].last()?.1
        });
        let find_named = |is_replaced: bool| {
            let keys = about
                .iter()
                .map(|object| [&*object.kind, &*object.namespace, if is_replaced { "" } else { &*object.name }]);
            keys.filter_map(|key| self.by_name.get(&key).copied())
                .min_by_key(|position| self.objects[*position][0].rank)
        };
        let position = find_named(false).or_else(|| find_named(true)).or(at_evidence).or(self.likeliest)?;
        // The evidence of a route is the start of its rule, so the next changed line is in that rule.
        let from = evidence.filter(|_| at_evidence == Some(position)).map_or(0, |place| place.line);
        let lines = &self.objects[position];
        lines.get(lines.partition_point(|line| line.line < from)).or(lines.last())
    }
}
