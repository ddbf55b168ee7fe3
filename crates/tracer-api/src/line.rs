//! The line of JSON in which every record, request and answer travels.

use serde::Serialize;
use std::sync::Arc;

/// A line of JSON with its newline. All sinks and readers share one copy.
pub type JsonLine = Arc<str>;

pub(crate) fn json_line(value: &impl Serialize) -> JsonLine {
    // Serialization cannot fail: all map keys in our types are strings, and writing to a `String` never fails.
    let mut line = serde_json::to_string(value).unwrap_or_default();
    line.push('\n');
    line.into()
}
