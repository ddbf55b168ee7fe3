//! Tests the harness. `Workspace::build_command` selects this test program in every debug build, so keep it small.

use tracer_harness::tally::Tally;
use tracer_harness::workspace::Workspace;

#[test]
fn finds_the_root_of_the_checkout() {
    assert!(Workspace::current().root().join("xtask/Cargo.toml").is_file());
}

#[test]
fn parses_a_printed_tally() {
    let tally = Tally { passed: 12, failed: 1 };
    assert_eq!(Tally::parse(&tally.to_string()), Some(tally));
    assert_eq!(Tally::parse("ok      lib: 3 passed, 0 failed"), None);
}
