//! Reads the input as a journal, and prints it with `observe`. In every format, the output must not contain control
//! characters, apart from line breaks and ANSI colour sequences.
#![no_main]

use std::path::PathBuf;
use std::pin::pin;
use std::sync::LazyLock;
use std::task::{Context, Waker};

use libfuzzer_sys::fuzz_target;
use tracer_cli::command::observe::{ObserveOptions, observe};
use tracer_cli::command::{ClassGuard, RecordFormat};
use tracer_cli::records::{Filters, RecordSource};
use tracer_fuzz::assert_controls_no_terminal;

static FILE: LazyLock<PathBuf> =
    LazyLock::new(|| std::env::temp_dir().join(format!("mesh-tracer-fuzz-{}.jsonl", std::process::id())));

fuzz_target!(|bytes: &[u8]| {
    std::fs::write(&*FILE, bytes).expect("a temporary file");
    for format in [RecordFormat::Compact, RecordFormat::Wide, RecordFormat::Json] {
        let options = ObserveOptions {
            source: RecordSource::Journal(vec![FILE.clone()]),
            follow: false,
            last: None,
            since: None,
            until: None,
            now: None,
            all: true,
            filters: Filters::default(),
            format,
            columns: 80,
            guard: ClassGuard::default(),
        };
        let mut out = Vec::new();
        {
            // When `observe` reads a file, it never waits for a wake-up. It only yields from time to time, so polling
            // it in a loop is enough.
            let mut reading = pin!(observe(options, &mut out, std::future::pending()));
            while reading.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {}
        }
        assert_controls_no_terminal(&String::from_utf8(out).expect("text"));
    }
});
