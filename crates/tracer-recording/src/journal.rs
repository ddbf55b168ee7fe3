//! The names of the files of a journal.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// Returns the path of the rotated file, `FILE.1`.
pub fn predecessor(path: &Path) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(".1");
    name.into()
}
