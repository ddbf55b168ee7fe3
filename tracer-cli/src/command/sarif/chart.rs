//! Finds the line of a Helm chart that writes a field. Helm records only the template, so the text is searched.

use serde_json::Value;
use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};

/// The largest size of a file that is searched, and the largest number of fields that are searched for.
const MAX_BYTES: u64 = 1 << 20;
const MAX_SEARCHES: usize = 1000;
/// The largest length of a path such as `service.port`.
const MAX_PATH: usize = 256;

pub(super) struct ChartFiles<'c> {
    folder: &'c Path,
    /// The file and the line, by template, key and value.
    found: HashMap<[String; 3], (PathBuf, usize)>,
}

impl<'c> ChartFiles<'c> {
    pub(super) fn new(folder: &'c Path) -> Self {
        Self { folder, found: HashMap::new() }
    }

    /// Returns the file and the line of a field, or without one those of the template's object.
    pub(super) fn locate(&mut self, template: &str, field: Option<(&str, &Value)>) -> (String, usize) {
        let (key, value) = match field.filter(|_| self.found.len() < MAX_SEARCHES) {
            Some((key, Value::String(text))) if !text.contains('\n') => (key, text.clone()),
            Some((key, value @ (Value::Number(_) | Value::Bool(_)))) => (key, value.to_string()),
            other => (other.map_or("", |(key, _)| key), String::new()),
        };
        let entry = self.found.entry([template.to_owned(), key.to_owned(), value]);
        let (file, line) = entry.or_insert_with_key(|wanted| search_chart(self.folder, wanted));
        (file.to_string_lossy().into_owned(), *line)
    }
}

fn search_chart(folder: &Path, [template, key, value]: &[String; 3]) -> (PathBuf, usize) {
    let read = |path: &Path| tracer_objects::read_text_file(path.is_file().then_some(path)?, MAX_BYTES).ok();
    let inner = template.split('/').skip(1).filter(|part| !matches!(*part, "" | ".."));
    let (path, values) = (inner.fold(folder.to_owned(), |path, part| path.join(part)), folder.join("values.yaml"));
    let text = read(&path);
    let lines = || text.iter().flat_map(|text| text.lines().zip(1..));
    let written = || lines().filter_map(|(line, number)| Some((find_value(line, key)?, number)));
    if let Some((_, line)) = written().find(|(rest, _)| is_value(rest, value)) {
        return (path, line);
    }
    let references =
        written().filter_map(|(rest, _)| rest.split_once(".Values.")?.1.split([' ', '}', ')', '|']).next());
    if let Some(line) = read(&values).and_then(|text| search_values(&text, &references.collect(), key, value)) {
        return (values, line);
    }
    let line = written().next().or_else(|| lines().find(|(line, _)| line.starts_with("kind:")));
    // The templates of a dependency are in an archive.
    (if text.is_some() { path } else { folder.join("Chart.yaml") }, line.map_or(1, |(_, line)| line))
}

/// Returns the line with this value at one of the dotted paths, or else the only line with this key and value.
fn search_values(text: &str, paths: &HashSet<&str>, key: &str, value: &str) -> Option<usize> {
    let (mut parents, mut path, mut alike) = (Vec::new(), String::new(), Vec::new());
    for (line, number) in text.lines().zip(1..) {
        let Some((name, rest)) = line.trim_start().split_once(':').filter(|(name, _)| !name.starts_with('#')) else {
            continue;
        };
        let indent = line.len() - line.trim_start().len();
        while let Some((_, length)) = parents.pop_if(|(outer, _)| *outer >= indent) {
            path.truncate(length);
        }
        parents.push((indent, path.len()));
        path.extend([".", name]);
        if path.len() <= MAX_PATH && is_value(rest, value) && paths.contains(&path[1..]) {
            return Some(number);
        }
        alike.extend(find_value(line, key).filter(|rest| is_value(rest, value)).map(|_| number));
    }
    alike.pop().filter(|_| alike.is_empty())
}

/// Returns the rest of a line after `key:`.
fn find_value<'t>(line: &'t str, key: &str) -> Option<&'t str> {
    if key.is_empty() || key.len() > line.len() || line.trim_start().starts_with('#') {
        return None;
    }
    let mut starts =
        line.match_indices(key).map(|(at, _)| at).filter(|at| *at == 0 || line[..*at].ends_with([' ', '{']));
    starts.find_map(|at| line[at + key.len()..].strip_prefix(':'))
}

fn is_value(rest: &str, value: &str) -> bool {
    let after = rest.trim_start_matches([' ', '"', '\'', '[']).strip_prefix(value);
    !value.is_empty()
        && after.is_some_and(|after| after.is_empty() || after.starts_with([' ', '"', '\'', ',', '}', ']']))
}
