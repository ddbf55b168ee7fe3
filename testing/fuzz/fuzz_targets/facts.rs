//! Reads the input as a file with facts, in YAML or JSON.
#![no_main]

use std::path::PathBuf;
use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use tracer_objects::{IstioInstallation, read_facts};

static FILE: LazyLock<PathBuf> =
    LazyLock::new(|| std::env::temp_dir().join(format!("mesh-tracer-fuzz-{}.yaml", std::process::id())));

fuzz_target!(|bytes: &[u8]| {
    std::fs::write(&*FILE, bytes).expect("a temporary file");
    let _ = read_facts(&[FILE.clone()], &IstioInstallation::default());
});
