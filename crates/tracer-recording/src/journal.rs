//! The names of the files of a journal.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// Returns the path of the rotated file, `FILE.1`.
pub fn predecessor(path: &Path) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(".1");
    name.into()
}

/// Returns the path of the failure journal, `FILE.failures`. It has a copy of the journal's failures and rejected flows,
/// and is rotated like the journal.
pub fn failure_journal(path: &Path) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(".failures");
    name.into()
}

/// The size of a state file in bytes.
pub const STATE_SIZE: usize = 4096;

/// Returns the path of the state file, `FILE.state`. Its lines are notices of what the journal lacks.
pub fn state_file(path: &Path) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(".state");
    name.into()
}
