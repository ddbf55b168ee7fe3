//! Reads the transcripts in `testing/data/released`, and compares them with what the program does today.
//!
//! A transcript has sections. Each begins with `$ QUESTION`, and lists statements about the released program's answer,
//! one per line. Every statement must still be true. Today's answer may have more, so additions never fail a test.
//!
//! The test program `released` of `testing/tests` includes this file too.

use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Output;

pub(crate) type Statements = BTreeSet<String>;

/// Returns the statements of a transcript that are no longer true. `answer` returns the true ones for a question.
pub(crate) fn find_broken(transcript: &Path, mut answer: impl FnMut(&str) -> Statements) -> Vec<String> {
    let text = format!("\n{}", fs::read_to_string(transcript).unwrap());
    assert!(text.starts_with("\n$ "), "{} does not begin with a question", transcript.display());
    let mut broken = Vec::new();
    for section in text.split("\n$ ").skip(1) {
        let mut lines = section.lines().filter(|line| !line.is_empty());
        let question = lines.next().unwrap();
        let current = answer(question);
        let describe = |line| format!("{}: $ {question}: {line}", transcript.display());
        broken.extend(lines.filter(|line| !current.contains(*line)).map(describe));
    }
    broken
}

#[track_caller]
pub(crate) fn assert_unbroken(broken: &[String]) {
    assert!(broken.is_empty(), "true for a released version, but not today:\n{}", broken.join("\n"));
}

/// Returns the exit status of a command, and the statements about its lines of JSON.
pub(crate) fn describe_output(output: &Output) -> Statements {
    // The test runner shows this text only if the test fails.
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    let mut statements = describe_lines(&String::from_utf8_lossy(&output.stdout));
    statements.extend(output.status.code().map(|code| format!("exit {code}")));
    statements
}

/// Returns the number of lines of JSON in a text, and the statements about each of them.
pub(crate) fn describe_lines(text: &str) -> Statements {
    let values: Vec<Value> = text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    let mut statements = Statements::from([format!("lines {}", values.len())]);
    for value in &values {
        describe_json("", value, &mut statements);
    }
    statements
}

/// Adds up to three statements for each key: `.a[].b` (it exists), `.a[].b number` (its type) and `.a[].b = 1`.
pub(crate) fn describe_json(path: &str, value: &Value, statements: &mut Statements) {
    let kind = match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(items) => {
            for item in items {
                describe_json(&format!("{path}[]"), item, statements);
            }
            "array"
        }
        Value::Object(fields) => {
            for (key, field) in fields {
                describe_json(&format!("{path}.{key}"), field, statements);
            }
            "object"
        }
    };
    statements.extend([path.to_owned(), format!("{path} {kind}")]);
    if !value.is_array() && !value.is_object() {
        statements.insert(format!("{path} = {value}"));
    }
}
