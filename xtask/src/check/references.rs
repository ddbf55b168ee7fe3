//! Two rules for references: the documents that the code cites must exist, and no file may name a path or a host that
//! exists only on one machine.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::files::Finding;

const STEPS_DOCUMENT: &str = "docs/classification.md";
const TRAPS_DOCUMENT: &str = "docs/kernel.md";

/// The documents of the repository with their anchors.
pub(super) struct CitedDocuments {
    anchors: BTreeMap<PathBuf, BTreeSet<String>>,
}

impl CitedDocuments {
    pub(super) fn new<'t>(files: impl Iterator<Item = (&'t Path, &'t str)>) -> Self {
        let documents = files.filter(|(path, _)| path.extension().is_some_and(|end| end == "md"));
        Self { anchors: documents.map(|(path, text)| (path.to_owned(), anchors_in(text))).collect() }
    }

    /// Returns a finding for each comment in a Rust file that cites a missing document or anchor.
    pub(super) fn findings(&self, file: &Path, text: &str) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (number, line) in text.lines().enumerate() {
            let comment = line.trim_start().strip_prefix("//").unwrap_or_default();
            for (document, anchor) in citations_in(comment) {
                let known = self.anchors.get(Path::new(&document));
                if !known.is_some_and(|anchors| anchor.is_empty() || anchors.contains(&anchor)) {
                    let anchor = if anchor.is_empty() { anchor } else { format!("#{anchor}") };
                    findings.push(Finding::new(file, number + 1, format!("`{document}{anchor}` does not exist")));
                }
            }
        }
        findings
    }
}

/// Returns the documents and anchors that a comment cites.
///
/// A citation has one of three forms. A path in backticks cites a document directly. The words "trap 7" or "Trap 7"
/// cite a row of the table in `docs/kernel.md`. A name such as "S1", "D1" or "W1" cites a decision in
/// `docs/classification.md`.
fn citations_in(comment: &str) -> Vec<(String, String)> {
    let mut citations = Vec::new();
    for quoted in comment.split('`').skip(1).step_by(2).filter(|quoted| quoted.starts_with("docs/")) {
        let (document, anchor) = quoted.split_once('#').unwrap_or((quoted, ""));
        citations.push((document.to_owned(), anchor.to_owned()));
    }
    let words: Vec<&str> =
        comment.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect();
    for pair in words.windows(2) {
        if matches!(pair[0], "trap" | "Trap") && pair[1].bytes().all(|byte| byte.is_ascii_digit()) {
            citations.push((TRAPS_DOCUMENT.to_owned(), format!("trap-{}", pair[1])));
        }
    }
    let is_step = |word: &&&str| word.len() == 2 && matches!(word.as_bytes(), [b'S' | b'D' | b'W', b'0'..=b'9']);
    citations.extend(words.iter().filter(is_step).map(|step| (STEPS_DOCUMENT.to_owned(), step.to_lowercase())));
    citations
}

/// Returns the anchors of a document: explicit ones and those of headings.
fn anchors_in(text: &str) -> BTreeSet<String> {
    let written = text.split("<a id=\"").skip(1).filter_map(|rest| rest.split('"').next()).map(str::to_owned);
    let headings = text.lines().filter_map(|line| line.strip_prefix('#')).map(|line| {
        let words = line.trim_start_matches('#').trim().to_lowercase();
        words
            .chars()
            .filter_map(|c| match c {
                ' ' => Some('-'),
                c if c.is_alphanumeric() || c == '-' => Some(c),
                _ => None,
            })
            .collect()
    });
    written.chain(headings).collect()
}

/// Folders at `/` whose content differs between machines.
const HOME_FOLDERS: [&str; 2] = ["root", "home"];

/// Public hosts. Files may name them even if they occur in this machine's settings of apt or pip.
const PUBLIC_HOSTS: [&str; 6] = ["debian.org", "crates.io", "pypi.org", "pythonhosted.org", "ubuntu.com", "github.com"];

/// Paths and hosts that exist only on this machine.
pub(super) struct MachinePaths {
    /// The forbidden texts: the home folders, the folder of this checkout, and the private hosts that this machine's
    /// package managers use.
    unwanted: Vec<String>,
}

impl MachinePaths {
    /// Collects the forbidden texts. `settings` is the configuration of apt and pip on this machine.
    pub(super) fn new(checkout: &Path, settings: &str) -> Self {
        let hosts = settings.split_whitespace().filter_map(host_of).filter(|host| !is_public(host)).map(str::to_owned);
        let mut unwanted: Vec<_> = HOME_FOLDERS.iter().map(|home| format!("/{home}/")).chain(hosts).collect();
        unwanted.push(format!("{}/", checkout.display()));
        unwanted.sort();
        unwanted.dedup();
        Self { unwanted }
    }

    pub(super) fn findings(&self, file: &Path, text: &str) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (number, line) in text.lines().enumerate() {
            for unwanted in self.unwanted.iter().filter(|unwanted| line.contains(unwanted.as_str())) {
                let rule = format!("`{unwanted}` exists only on this machine; find it at run time, or remove it");
                findings.push(Finding::new(file, number + 1, rule));
            }
        }
        findings
    }
}

/// Returns the host of a URL, without user, port and path.
fn host_of(word: &str) -> Option<&str> {
    let (_, rest) = word.split_once("://")?;
    let authority = rest.split(['/', '\'', '"']).next()?;
    let host = authority.rsplit('@').next()?.split(':').next()?;
    (host.contains('.')).then_some(host)
}

fn is_public(host: &str) -> bool {
    PUBLIC_HOSTS
        .iter()
        .any(|public| host == *public || host.strip_suffix(public).is_some_and(|rest| rest.ends_with('.')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_citations_without_target() {
        let documents = [
            (Path::new("docs/classification.md"), "## Facts\n<a id=\"s1\"></a>\n### S1: captured?\n"),
            (Path::new("docs/kernel.md"), "| <a id=\"trap-7\"></a>7 |"),
        ];
        let references = CitedDocuments::new(documents.into_iter());
        let found = |line: &str| references.findings(Path::new("a.rs"), line).len();
        for exists in
            ["/// S1", "/// As `docs/classification.md#facts` has it (trap 7).", "let s = \"S9\";", "// RFC 9110"]
        {
            assert_eq!(found(exists), 0, "{exists}");
        }
        for wrong in ["/// S9", "// trap 8", "/// `docs/gone.md`", "/// `docs/kernel.md#gone`"] {
            assert_eq!(found(wrong), 1, "{wrong}");
        }
    }

    #[test]
    fn checks_capitalized_traps_and_the_steps_of_a_waypoint() {
        let documents = [
            (Path::new("docs/classification.md"), "- <a id=\"w1\"></a>**W1: Which filter chain matches?**"),
            (Path::new("docs/kernel.md"), "| <a id=\"trap-7\"></a>7 |"),
        ];
        let references = CitedDocuments::new(documents.into_iter());
        let findings = references.findings(Path::new("a.rs"), "// Trap 7\n// Trap 8\n// W1\n// W9\n");
        assert_eq!(findings.iter().map(|finding| finding.line).collect::<Vec<_>>(), [2, 4]);
    }

    #[test]
    fn finds_mirrors_of_this_machine() {
        let settings =
            "URIs: https://user:pass@mirror.corp.example:443/debian\ndeb http://deb.debian.org/debian x main";
        let places = MachinePaths::new(Path::new("/src/mesh"), settings);
        let found = places.findings(Path::new("a.sh"), "# ok http://deb.debian.org\ncurl mirror.corp.example/x\n");
        assert_eq!(found.len(), 1);
        assert!(found[0].to_string().starts_with("a.sh:2: `mirror.corp.example`"), "{}", found[0]);
    }

    #[test]
    fn finds_home_folders_and_the_checkout() {
        let places = MachinePaths::new(Path::new("/src/mesh"), "");
        // The path of the home folder is built from two parts. As one literal, it would make this file fail the check.
        let text = format!("cd /{}/x\ncd /src/mesh/y\ncd /tmp/z\n", "root");
        assert_eq!(places.findings(Path::new("a.sh"), &text).iter().map(|f| f.line).collect::<Vec<_>>(), [1, 2]);
    }
}
