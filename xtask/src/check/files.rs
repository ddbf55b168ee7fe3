//! Rules for single files: how a file begins, how long it may be, and which text is forbidden in which folder.

use std::fmt;
use std::path::{Path, PathBuf};

/// Maximum lines of product code in one file. Unit tests do not count.
const LONGEST: usize = 600;

/// File names that do not describe the content.
const MEANINGLESS: [&str; 8] = ["common", "helper", "helpers", "manager", "misc", "shared", "util", "utils"];

/// A rule that forbids `texts` in the files below `folders`. The modules in `except` are exempt.
struct Forbidden {
    folders: &'static [&'static str],
    texts: &'static [&'static str],
    except: &'static [&'static str],
    why: &'static str,
}

const FORBIDDEN: [Forbidden; 3] = [
    Forbidden {
        folders: &["tracer-engine/src"],
        texts: &[
            "std::env",
            "std::fs",
            "std::io",
            "std::process",
            "std::sync::Mutex",
            "std::sync::RwLock",
            "std::sync::atomic",
            "std::sync::mpsc",
            "std::thread",
            "std::time::Instant",
            "std::time::SystemTime",
        ],
        except: &[],
        why: "the engine has no clock, no I/O and no lock, so that the same inputs give the same records",
    },
    Forbidden {
        folders: &["tracer-kube/src", "tracer-probes/src"],
        texts: &["Name::from(", "ArcStr::from("],
        except: &[],
        why: "the string may come from a hostile pod, so clean it with the functions of tracer-text",
    },
    Forbidden {
        folders: &["tracer-api/src", "tracer-daemon/src", "tracer-kube/src", "tracer-probes/src"],
        texts: &[
            "serde_json::from_str",
            "serde_json::from_slice",
            "serde_json::from_reader",
            "serde_json::Deserializer",
        ],
        // These modules pass objects to `ObjectKind::decode`, which cleans their strings.
        except: &["tracer-kube/src/file", "tracer-kube/src/watch"],
        why: "this JSON is untrusted, so use tracer_text::read_json",
    },
];

/// A place in a file that breaks a rule.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Finding {
    file: PathBuf,
    pub(super) line: usize,
    rule: String,
}

impl Finding {
    pub(super) fn new(file: &Path, line: usize, rule: impl Into<String>) -> Self {
        Self { file: file.to_path_buf(), line, rule: rule.into() }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.file.display(), self.line, self.rule)
    }
}

/// Returns what is wrong with one Rust file.
pub(super) fn findings(file: &Path, text: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    if !text.starts_with("//!") {
        findings.push(Finding::new(file, 1, "the file does not begin with `//!`; describe what the module is for"));
    }
    let name = file.file_stem().unwrap_or_default().to_string_lossy();
    if MEANINGLESS.contains(&&*name) {
        findings.push(Finding::new(file, 1, format!("`{name}` does not describe a module; name its content")));
    }
    if file.ends_with("mod.rs") {
        findings.push(Finding::new(file, 1, "use `name.rs` beside the folder `name/` instead of `name/mod.rs`"));
    }
    let is_test =
        file.components().any(|part| ["tests", "benches", "examples"].iter().any(|test| part.as_os_str() == *test));
    if is_test {
        return findings;
    }
    // Unit tests are at the end of a file, so everything before `#[cfg(test)]` is product code.
    let product: Vec<&str> = text.lines().take_while(|line| line.trim() != "#[cfg(test)]").collect();
    if product.len() > LONGEST {
        let rule = format!(
            "{} lines of product code, but at most {LONGEST} are allowed; split the file by subject",
            product.len()
        );
        findings.push(Finding::new(file, product.len(), rule));
    }
    for rule in FORBIDDEN.iter().filter(|rule| rule.covers(file)) {
        for (number, line) in product.iter().enumerate().filter(|(_, line)| !line.trim_start().starts_with("//")) {
            let found = rule.texts.iter().filter(|text| line.contains(**text));
            findings
                .extend(found.map(|text| Finding::new(file, number + 1, format!("no `{text}` here: {}", rule.why))));
        }
    }
    findings
}

impl Forbidden {
    fn covers(&self, file: &Path) -> bool {
        // The module `a/b` consists of the file `a/b.rs` and the folder `a/b/`.
        let is_below = |folder: &&str| file.starts_with(folder) || file.with_extension("") == Path::new(folder);
        self.folders.iter().any(&is_below) && !self.except.iter().any(is_below)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judge(path: &str, text: &str) -> Vec<String> {
        findings(Path::new(path), text).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_file_needs_a_purpose_and_a_meaningful_name() {
        assert!(judge("x/src/a.rs", "use b::c;\n")[0].starts_with("x/src/a.rs:1: the file does not begin with `//!`"));
        assert_eq!(judge("x/src/utils.rs", "//! x").len(), 1);
        assert_eq!(judge("x/src/a/mod.rs", "//! x").len(), 1);
        assert_eq!(judge("x/src/a.rs", "//! x"), [""; 0]);
    }

    #[test]
    fn tests_do_not_count_as_length() {
        let lines = |count: usize| format!("//! x\n{}", "const A: u8 = 0;\n".repeat(count - 1));
        assert_eq!(judge("x/src/a.rs", &lines(600)), [""; 0]);
        assert_eq!(judge("x/src/a.rs", &lines(601)).len(), 1);
        assert_eq!(judge("x/src/a.rs", &format!("{}#[cfg(test)]\n{}", lines(600), lines(600))), [""; 0]);
        assert_eq!(judge("x/tests/a.rs", &lines(601)), [""; 0]);
    }

    #[test]
    fn rejects_a_clock_in_the_engine_and_unguarded_json() {
        let clock = judge("tracer-engine/src/a.rs", "//! x\nuse std::time::Instant;\n");
        assert!(clock[0].starts_with("tracer-engine/src/a.rs:2: no `std::time::Instant` here"), "{clock:?}");
        assert_eq!(judge("tracer-daemon/src/a.rs", "//! x\nlet a = serde_json::from_str(b);\n").len(), 1);
        assert_eq!(judge("tracer-kube/src/file.rs", "//! x\nlet a = serde_json::from_str(b);\n"), [""; 0]);
        assert_eq!(judge("tracer-kube/src/a.rs", "//! x\n// Name::from(b)\n"), [""; 0]);
    }
}
