//! The promises of `docs/releases.md` that need a running daemon or Helm.
//!
//! The data is in `testing/data/released`. If a test here fails, change the program, not the data. `tracer-cli` has the
//! tests that need no root.

#![expect(clippy::unwrap_used, reason = "in a test an unwrap is an assertion with a line number")]

mod chart;
mod daemon;
mod page;
#[path = "../../../../tracer-cli/tests/released/releases.rs"]
mod releases;
mod restart;
#[path = "../../../../tracer-cli/tests/released/transcript.rs"]
mod transcript;

use std::path::{Path, PathBuf};

fn checkout_file(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)
}
