//! Recognizes the files and values that a program shows, stores or matches. It does not call the names in them.

use super::words::HOST_KEYS;
use std::borrow::Cow;

/// The extensions of documentation, pages for a browser, tables, queries, schemas and rules.
const DATA_EXTENSIONS: [&str; 18] = [
    "adoc", "css", "csv", "graphql", "htm", "html", "jsonl", "ldif", "markdown", "md", "ndjson", "promql", "proto",
    "rego", "rst", "sql", "svg", "tsv",
];

/// The names of documentation, without an extension.
const DATA_NAMES: [&str; 5] = ["changelog", "license", "notes", "notice", "readme"];

/// A document is data if it has all keys of one row.
const DATA_DOCUMENTS: [&[&str]; 7] = [
    // Dashboards
    &["panels", "title"],
    &["panels", "layouts"],
    &["templating", "title"],
    // Rules of Prometheus
    &["groups", "rules", "expr"],
    // Descriptions of an API
    &["openapi", "info", "paths"],
    &["swagger", "info", "paths"],
    // A realm of Keycloak
    &["realm", "clients", "redirectUris"],
];

/// The ends of the keys whose value is matched or evaluated.
const PATTERN_KEYS: [&str; 7] = ["expr", "expression", "matchers", "promql", "regex", "regexp", "selector"];

/// The ends of the keys whose value is a text or a query, if it has several words. `query: HOST:PORT` is an address.
const TEXT_KEYS: [&str; 14] = [
    "banner",
    "comment",
    "description",
    "documentation",
    "example",
    "filter",
    "help",
    "message",
    "note",
    "notes",
    "queries",
    "query",
    "summary",
    "title",
];

/// The ends of the keys of the sections whose values are attached to data, or compared with it.
const LABEL_SECTIONS: [&str; 5] = ["annotations", "labels", "match", "match_re", "tags"];

pub(super) fn is_data_file(name: &str, text: &str) -> bool {
    let name = name.rsplit('/').next().unwrap_or(name).to_ascii_lowercase();
    let (stem, extension) = name.rsplit_once('.').unwrap_or((&name, ""));
    let has_key = |key: &&str| {
        text.match_indices(*key).any(|(at, _)| {
            !text[..at].ends_with(|c: char| c.is_alphanumeric() || "_-.".contains(c))
                && text[at + key.len()..].trim_start_matches(['"', ' ']).starts_with(':')
        })
    };
    // A script or a larger configuration can contain such a document, and then indents it or has other text first.
    let is_whole =
        |key: &str| text.trim_start().starts_with(['{', '[']) || text.lines().any(|line| line.starts_with(key));
    DATA_EXTENSIONS.contains(&extension)
        || tracer_objects::is_controller_source(&name, text)
        || DATA_NAMES.contains(&stem) && matches!(extension, "" | "txt")
        || DATA_DOCUMENTS.iter().any(|keys| keys.iter().all(has_key) && is_whole(keys[0]))
}

/// `keys` has the keys of the value's sections, and then its own.
pub(super) fn is_data_value(keys: &[&str], value: &str) -> bool {
    let mut keys = keys.iter().rev().map(|key| tracer_text::phrase(key).to_ascii_lowercase());
    let (key, section) = (keys.next().unwrap_or_default(), keys.next().unwrap_or_default());
    let ends_with = |key: &str, ends: &[&str]| ends.iter().any(|end| key.ends_with(end));
    let is_url = value.contains("://") && !key.contains("regex") && !value.trim().contains([' ', '{', '*', '(', '\\']);
    ends_with(&key, &PATTERN_KEYS) && !is_url
        || ends_with(&key, &TEXT_KEYS) && value.trim().contains(char::is_whitespace)
        || ends_with(&section, &LABEL_SECTIONS) && !HOST_KEYS.iter().any(|part| key.contains(part))
}

/// Returns whether a line of a script only prints a message.
pub(super) fn is_message(line: &str) -> bool {
    let text = ["echo ", "printf "].iter().find_map(|command| line.trim_start().strip_prefix(command));
    // A single word can be the result of a function, and `KEY=VALUE` or `KEY: VALUE` a line of a generated file.
    text.is_some_and(|text| {
        !text.contains(['>', '|', ';', '&', '`', '(', '=', '\\'])
            && text.trim_start_matches(['"', '\'']).starts_with(char::is_uppercase)
            && text.split_whitespace().nth(2).is_some()
    })
}

/// Removes the label matchers of queries, as in `up{instance="web:80"}`.
pub(super) fn remove_matchers(line: &str) -> Cow<'_, str> {
    if !line.contains('{') {
        return line.into();
    }
    let is_of_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let mut kept = String::new();
    for part in line.split_inclusive('{') {
        let follows_metric = kept.strip_suffix('{').is_some_and(|before| before.ends_with(is_of_name));
        let operator = part.trim_start_matches(is_of_name);
        let is_matcher = ["=\"", "=\\\"", "='", "=~", "!=", "!~"].iter().any(|start| operator.starts_with(start));
        kept.push_str(&part[part.find('}').filter(|_| follows_metric && is_matcher).unwrap_or(0)..]);
    }
    kept.into()
}
