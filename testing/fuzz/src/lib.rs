//! A check that several fuzz targets use.

/// Panics if the output contains control characters other than line breaks and ANSI colour sequences.
pub fn assert_controls_no_terminal(output: &str) {
    let is_colour = |rest: &str| {
        let codes = rest.strip_prefix('[').unwrap_or_default();
        codes.trim_start_matches(|c: char| c.is_ascii_digit() || c == ';').starts_with('m')
    };
    let is_safe = output.split('\u{1b}').skip(1).all(is_colour)
        && !output.chars().any(|c| c.is_control() && !"\n\u{1b}".contains(c));
    assert!(is_safe, "{output:?}");
}
