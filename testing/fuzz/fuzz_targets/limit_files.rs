//! Parses the input as the process's cgroups and mounts. Each result must be a file with a memory limit.
#![no_main]

use libfuzzer_sys::fuzz_target;
use tracer_system::memory_limit::list_limit_files;

fuzz_target!(|texts: (&str, &str)| {
    for file in list_limit_files(texts.0, texts.1) {
        assert!(file.file_name().is_some_and(|name| name.to_string_lossy().starts_with("memory.")));
    }
});
