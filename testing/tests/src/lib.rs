//! The system tests of mesh-tracer are in `tests/`. They run the program with the real kernel, Envoy and Kubernetes.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// Returns the path of the program `mesh-tracer`. Cargo puts it into a folder above the test programs.
pub fn mesh_tracer() -> &'static Path {
    static PROGRAM: LazyLock<PathBuf> = LazyLock::new(|| {
        let test_program = std::env::current_exe().expect("the path of the test program");
        let program = test_program.ancestors().map(|folder| folder.join("mesh-tracer")).find(|path| path.is_file());
        program.expect("cannot find the program mesh-tracer; try `cargo build --workspace`")
    });
    &PROGRAM
}
