//! Parses the input as a proxy's log, and as a client's texts in an access line. These must not change the outcome.
#![no_main]

use libfuzzer_sys::fuzz_target;
use tracer_proxy::LogTail;

const STAMP: &str = "2030-01-01T00:00:00Z ";

fuzz_target!(|input: (&str, &str, &str)| {
    let (log, path, header) = input;
    for log in [log.to_owned(), format!("\n{log}").replace('\n', &format!("\n{STAMP}"))] {
        for entry in LogTail::parse(log.as_bytes(), None, None).access.map_or_default(|log| log.entries) {
            let texts = [entry.details, entry.transport_failure, entry.authority, entry.route, entry.path_prefix];
            assert!(texts.iter().flatten().all(|text| text.len() < 1100 && !text.contains(char::is_control)));
        }
    }
    let line = format!(
        r#"[2030-01-01T00:00:00.000Z] "GET {path} HTTP/2" 503 UH - - "-" 0 0 0 - "{header}" "{header}" "-" "web" "-" a - - - - -"#
    );
    let log = format!("{STAMP}\n{STAMP}{}", line.replace('\n', ""));
    for entry in LogTail::parse(log.as_bytes(), None, None).access.map_or_default(|log| log.entries) {
        assert_eq!((entry.status, &*entry.flags.0, entry.authority.as_deref()), (Some(503), "UH", Some("web")));
    }
});
