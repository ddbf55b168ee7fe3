//! Facts from files: which objects are read, which facts they become, and how errors are reported.

mod file_forms;
mod files;
mod gateways;
mod invalid_input;
mod istio_objects;
mod kubernetes_objects;
mod limits;
mod mistakes;
mod plugins;
mod protocols;

use std::path::{Path, PathBuf};
use tempfile::TempDir;
use tracer_istio::mesh::facts::{Delta, Fact};
use tracer_objects::{Facts, FactsError, IstioInstallation, read_facts};

/// Writes `cluster.yaml` into a new temporary directory.
fn write_temp_file(text: impl AsRef<[u8]>) -> (TempDir, PathBuf) {
    let dir = TempDir::new().expect("a temporary directory");
    let file = dir.path().join("cluster.yaml");
    write(&file, text);
    (dir, file)
}

fn write(file: &Path, text: impl AsRef<[u8]>) {
    std::fs::write(file, text).expect("the temporary directory takes a file");
}

fn read(text: &str) -> Result<Facts, FactsError> {
    let (_dir, file) = write_temp_file(text);
    read_facts(&[file], &IstioInstallation::default())
}

/// Returns the facts of the objects in a YAML text. Panics if an object has an unreadable value.
fn facts(text: &str) -> Vec<Fact> {
    let (facts, unread) = facts_and_unread(text);
    assert_eq!(unread, Vec::<String>::new(), "{text}");
    facts
}

/// Returns the facts of a text, and a description of each object with unreadable values.
fn facts_and_unread(text: &str) -> (Vec<Fact>, Vec<String>) {
    let Facts { deltas, skipped, .. } = read(text).expect("readable facts");
    assert_eq!(skipped, [], "{text}");
    let unread = deltas.iter().filter_map(Delta::unread).map(ToString::to_string).collect();
    let upserts = deltas.into_iter().filter_map(|delta| match delta {
        Delta::Upsert(fact) | Delta::UpsertPartly(fact, _) => Some(*fact),
        _ => None,
    });
    (upserts.collect(), unread)
}

/// Returns a description of each object with unreadable values.
fn unread(text: &str) -> Vec<String> {
    facts_and_unread(text).1
}

/// Returns the only fact of a text.
fn fact(text: &str) -> Fact {
    let mut facts = facts(text);
    assert_eq!(facts.len(), 1, "{text}");
    facts.remove(0)
}

/// Returns the content of the only fact of a text. For example, `fact_as!(Pod, text)` returns a `Pod`.
macro_rules! fact_as {
    ($kind:ident, $text:expr) => {
        match crate::fact($text) {
            tracer_istio::mesh::facts::Fact::$kind(fact) => fact,
            other => panic!("expected a {}, got {other:?}", stringify!($kind)),
        }
    };
}
use fact_as;

/// Returns the error of each object that cannot become a fact.
fn skipped(text: &str) -> Vec<String> {
    let facts = read(text).expect("readable facts");
    facts.skipped.iter().map(ToString::to_string).collect()
}
