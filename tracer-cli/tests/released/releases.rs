//! The releases whose files and names are in `testing/data/released`.
//!
//! The test program `released` of `testing/tests` includes this file too.

use crate::checkout_file;
use crate::transcript::{Statements, assert_unbroken, find_broken};
use std::path::{Path, PathBuf};

/// Returns the folder of each release, the oldest first.
pub(crate) fn release_folders() -> [PathBuf; 3] {
    ["testing/data/released", "testing/data/released/7e8ff8f2", "testing/data/released/f3fc17bf"].map(checkout_file)
}

/// Returns the folders from f3fc17bf on. They also have a state file, `restart.txt` and `json-keys.txt`.
pub(crate) fn later_release_folders() -> impl Iterator<Item = PathBuf> {
    release_folders().into_iter().skip(2)
}

/// Checks the transcript with this name of every release. `answer` gets the release's folder and a question.
#[track_caller]
pub(crate) fn check_transcripts(name: &str, answer: impl Fn(&Path, &str) -> Statements) {
    let broken = release_folders().map(|folder| find_broken(&folder.join(name), |question| answer(&folder, question)));
    assert_unbroken(&broken.concat());
}
