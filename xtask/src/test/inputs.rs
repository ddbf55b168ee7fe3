//! The files on which each part depends. A result is stale when one of them has changed, whether committed or not.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};

use super::part::TestPart::{
    self, Ambient, Apps, Arm64, Browser, Cilium, Clients, Cluster, Cpus, Custom, Day, Edits, Failures, Fuzz, Generated,
    Image, Install, Istio, Late, Release, Slow, Store, Vm,
};

/// Paths that only some parts read, besides `TestPart::DEFAULT`. The first row that matches counts. A file without a row
/// is an input of every part, so that a forgotten row costs time and hides nothing.
const READERS: [(&[&str], &[TestPart]); 11] = [
    (&[".github", "ARCHITECTURE.md", "CONTRIBUTING.md", "SECURITY.md", "testing/bench"], &[]),
    (&["README.md", "CHANGELOG.md", "docs"], &[Image, Slow, Store, Cluster, Clients, Install, Release]),
    (&["testing/apps"], &[Apps]),
    (&["testing/day"], &[Day]),
    (&["testing/fuzz"], &[Fuzz]),
    (&["testing/generator"], &[Cilium, Generated, Edits, Ambient]),
    (&["testing/edits", "testing/data/platform"], &[Edits]),
    (&["testing/istio"], &[Istio, Custom, Cilium, Failures, Late, Day, Apps, Generated, Edits, Ambient]),
    (&["testing/tests", "testing/load"], &[Image, Slow, Store, Cluster]),
    (&["crates/tracer-probes/tests"], &[Slow, Vm, Cpus, Arm64]),
    (
        &[
            "crates/tracer-analyze/tests",
            "crates/tracer-engine/tests",
            "crates/tracer-istio/tests",
            "crates/tracer-objects/tests",
            "crates/tracer-recording/tests",
            "tracer-cli/tests",
            "tracer-daemon/tests",
        ],
        &[Slow, Browser, Store],
    ),
];

/// The files of the checkout, each with a digest of its content.
pub(super) struct Inputs(Vec<(PathBuf, u64)>);

impl Inputs {
    pub(super) fn new(files: Vec<(PathBuf, Vec<u8>)>) -> Self {
        let mut digests: Vec<_> = files.into_iter().map(|(path, content)| (path, digest(&content))).collect();
        digests.sort();
        Self(digests)
    }

    /// Returns a digest of the names and contents of the files that a part reads.
    pub(super) fn digest_for(&self, part: TestPart) -> u64 {
        digest(&self.0.iter().filter(|(path, _)| is_input(path, part)).collect::<Vec<_>>())
    }
}

/// Another version of Rust may give another digest, which only makes the results stale.
fn digest(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

fn is_input(path: &Path, part: TestPart) -> bool {
    let row = READERS.iter().find(|(paths, _)| paths.iter().any(|start| path.starts_with(start)));
    TestPart::DEFAULT.contains(&part) || row.is_none_or(|(_, readers)| readers.contains(&part))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace::Workspace;

    fn stale_after(before: &[(&str, &str)], after: &[(&str, &str)]) -> Vec<TestPart> {
        let [before, after] = [before, after]
            .map(|files| Inputs::new(files.iter().map(|&(path, text)| (path.into(), text.into())).collect()));
        TestPart::all().filter(|part| before.digest_for(*part) != after.digest_for(*part)).collect()
    }

    #[test]
    fn a_change_makes_only_its_readers_stale() {
        let stale = stale_after(&[("testing/apps/src/case.rs", "a")], &[("testing/apps/src/case.rs", "b")]);
        assert_eq!(stale, [&TestPart::DEFAULT[..], &[Apps]].concat());
        assert_eq!(stale_after(&[("a", "1"), ("b", "2")], &[("b", "2"), ("a", "1")]), []);
    }

    #[test]
    fn a_file_without_a_row_makes_every_part_stale() {
        let all: Vec<_> = TestPart::all().collect();
        assert_eq!(stale_after(&[("tracer-daemon/src/app.rs", "a")], &[("tracer-daemon/src/app.rs", "b")]), all);
        assert_eq!(stale_after(&[], &[("testing/apps-next/main.rs", "")]), all);
        assert_eq!(stale_after(&[("old", "a")], &[("new", "a")]), all);
    }

    #[test]
    fn every_listed_path_exists() {
        for path in READERS.iter().flat_map(|(paths, _)| *paths) {
            assert!(Workspace::current().root().join(path).exists(), "{path}");
        }
    }
}
