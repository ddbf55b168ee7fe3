//! The system tests of mesh-tracer are in `tests/`. They run the program with the real kernel, Envoy and Kubernetes.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// Returns the path of the program `mesh-tracer`. Cargo puts it into the parent folder of the test programs.
pub fn mesh_tracer() -> &'static Path {
    static PROGRAM: LazyLock<PathBuf> = LazyLock::new(|| {
        let test_program = std::env::current_exe().expect("the path of the test program");
        let program = test_program.ancestors().nth(2).expect("cargo's output folder").join("mesh-tracer");
        assert!(program.is_file(), "cannot find {}; try `cargo build --workspace`", program.display());
        program
    });
    &PROGRAM
}
