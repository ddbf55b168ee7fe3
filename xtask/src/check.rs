//! `cargo xtask check`: checks formatting, lints, licences, generated files, and rules for the text of the repository.
//! It changes no file.

pub(crate) mod probes;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fmt, fs};

use anyhow::{Context, Result, bail};

use crate::shell;
use crate::test_programs::Tally;
use crate::workspace::{Workspace, ebpf_cargo};
use crate::{chart, reasons, release};

/// Runs every check, and returns how many passed and failed. The caller must first install the tools in `Part::CHECK`.
pub(crate) fn all(workspace: &Workspace) -> Tally {
    let mut tally = Tally::default();
    let silent = |()| String::new();
    tally.run_item("rustfmt", || check_formatting(workspace.cargo(&["fmt", "--all"])));
    tally.run_item("rustfmt, tracer-ebpf", || check_formatting(ebpf_cargo(workspace, "fmt")));
    check_text(workspace, &mut tally);
    tally.run_item("cargo-deny", || deny(workspace));
    tally.run_item("docs/reasons.md", || reasons::check_files(workspace));
    tally.run_item("manifests/chart", || chart::check_files(workspace));
    tally.run_item("tracer-ebpf.o", || probes::check_record(workspace).map(silent));
    tally.run_item("version", || release::check_versions(workspace));
    tally.run_item("actionlint", || release::check_workflows(workspace));
    let deny_warnings = ["--", "--deny", "warnings"];
    tally.run_item("clippy", || {
        let clippy = ["clippy", "--quiet", "--keep-going", "--locked", "--workspace", "--all-targets"];
        shell::run(workspace.cargo(&clippy).args(deny_warnings)).map(silent)
    });
    tally
}

/// Fails if rustfmt would change any files, and prints their names.
fn check_formatting(mut fmt: Command) -> Result<String> {
    shell::run(fmt.args(["--", "--check", "--files-with-diff"]))
        .context("run `cargo fmt` to format the files above")?;
    Ok(String::new())
}

fn deny(workspace: &Workspace) -> Result<String> {
    let what = ["bans", "licenses", "sources"];
    let config = workspace.root().join("deny.toml");
    for mut cargo in [workspace.cargo(&["deny"]), ebpf_cargo(workspace, "deny")] {
        shell::run(cargo.args(["--log-level", "error", "check", "--config"]).arg(&config).args(what))?;
    }
    Ok("security advisories were not checked, because not every machine can reach their database".to_owned())
}

/// Runs the checks that need only the text of the files.
fn check_text(workspace: &Workspace, tally: &mut Tally) {
    let files = match read_files(workspace) {
        Ok(files) => files,
        Err(error) => return tally.run_item("files", || Err(error)),
    };
    let rust = || files.iter().filter(|(path, _)| path.extension().is_some_and(|end| end == "rs"));
    tally.run_item("files", || report(rust().flat_map(|(path, text)| file_findings(path, text)).collect()));
    tally.run_item("names", || report(find_repeated_names(rust().map(|(path, text)| (&**path, &**text)))));
    tally.run_item("references", || {
        let references = CitedDocuments::new(files.iter().map(|(path, text)| (&**path, &**text)));
        report(rust().flat_map(|(path, text)| references.findings(path, text)).collect())
    });
    tally.run_item("machine paths", || {
        let machine_paths = MachinePaths::new(workspace.root(), &package_settings());
        report(files.iter().flat_map(|(path, text)| machine_paths.findings(path, text)).collect())
    });
}

/// Reads every text file that git tracks or would add. Returns paths relative to the workspace.
fn read_files(workspace: &Workspace) -> Result<Vec<(PathBuf, String)>> {
    let mut git = Command::new("git");
    git.args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]).current_dir(workspace.root());
    let list = shell::read_output(&mut git).context("this check needs a git checkout")?;
    let mut files = Vec::new();
    for path in list.split_terminator('\0').map(PathBuf::from) {
        match fs::read(workspace.root().join(&path)) {
            // Skip files that are not UTF-8, such as images.
            Ok(bytes) => files.extend(String::from_utf8(bytes).ok().map(|text| (path, text))),
            // The file was deleted, but git still tracks it.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(error).with_context(|| format!("cannot read {}", path.display())),
        }
    }
    Ok(files)
}

/// Returns the settings of pip and apt on this machine, and skips unreadable ones. The settings may name private hosts,
/// such as a company's mirror. The check "machine paths" searches the repository for these hosts.
fn package_settings() -> String {
    let mut settings =
        shell::read_output(Command::new("python3").args(["-m", "pip", "config", "list"])).unwrap_or_default();
    let mut open = vec![PathBuf::from("/etc/apt/sources.list"), PathBuf::from("/etc/apt/sources.list.d")];
    while let Some(path) = open.pop() {
        match fs::read_dir(&path) {
            Ok(entries) => open.extend(entries.flatten().map(|entry| entry.path())),
            Err(_) => settings.push_str(&fs::read_to_string(&path).unwrap_or_default()),
        }
        settings.push('\n');
    }
    settings
}

fn report(mut findings: Vec<Finding>) -> Result<String> {
    if findings.is_empty() {
        return Ok(String::new());
    }
    findings.sort();
    findings.dedup();
    for finding in &findings {
        println!("  {finding}");
    }
    bail!("{} found", findings.len())
}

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
        folders: &["crates/tracer-engine/src"],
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
        folders: &["crates/tracer-kube/src", "crates/tracer-probes/src"],
        texts: &["Name::from(", "ArcStr::from("],
        except: &[],
        why: "the string may come from a hostile pod, so clean it with the functions of tracer-text",
    },
    Forbidden {
        folders: &["crates/tracer-api/src", "tracer-daemon/src", "crates/tracer-kube/src", "crates/tracer-probes/src"],
        texts: &[
            "serde_json::from_str",
            "serde_json::from_slice",
            "serde_json::from_reader",
            "serde_json::Deserializer",
        ],
        // These modules pass objects to `ObjectKind::decode`, which cleans their strings.
        except: &["crates/tracer-kube/src/file", "crates/tracer-kube/src/watch"],
        why: "this JSON is untrusted, so use tracer_text::read_json",
    },
];

/// A place in a file that breaks a rule.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Finding {
    file: PathBuf,
    line: usize,
    rule: String,
}

impl Finding {
    fn new(file: &Path, line: usize, rule: impl Into<String>) -> Self {
        Self { file: file.to_path_buf(), line, rule: rule.into() }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.file.display(), self.line, self.rule)
    }
}

/// The largest number of Rust files that may have the same name.
const MAX_SAME_FILE_NAME: usize = 5;

/// Finds file names that occur too often in the repository, and type names that occur twice in the sources of a crate.
fn find_repeated_names<'a>(files: impl Iterator<Item = (&'a Path, &'a str)>) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut file_names = BTreeMap::new();
    let mut types = BTreeMap::new();
    for (file, text) in files {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        let count = file_names.entry(name.clone()).or_insert(0);
        *count += 1;
        // Cargo prescribes the names `main.rs` and `lib.rs`.
        if *count > MAX_SAME_FILE_NAME && !["main.rs", "lib.rs"].contains(&&*name) {
            findings.push(Finding::new(file, 1, format!("{count} files are called {name}; rename one of them")));
        }
        let Some(sources) = file.ancestors().find(|folder| folder.ends_with("src")) else { continue };
        for (index, line) in text.lines().enumerate() {
            let Some(name) = find_declared_type(line) else { continue };
            if let Some(other) = types.insert((sources, name), file) {
                let rule = format!("{} also has a type `{name}`; rename one of them", other.display());
                findings.push(Finding::new(file, index + 1, rule));
            }
        }
    }
    findings
}

/// Returns the name of the struct, enum or trait that the line declares. Skips indented declarations, which are local.
fn find_declared_type(line: &str) -> Option<&str> {
    let mut words = line.split(' ').skip_while(|word| word.starts_with("pub"));
    words.next().filter(|keyword| ["struct", "enum", "trait"].contains(keyword))?;
    words.next()?.split(|letter: char| !letter.is_alphanumeric()).next().filter(|name| !name.is_empty())
}

/// Checks one Rust file: its opening `//!` comment, its name, its length, and the rules in `FORBIDDEN`.
fn file_findings(file: &Path, text: &str) -> Vec<Finding> {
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

const STEPS_DOCUMENT: &str = "docs/classification.md";
const TRAPS_DOCUMENT: &str = "docs/kernel.md";

/// The documents of the repository with their anchors. The code may cite only these.
struct CitedDocuments {
    anchors: BTreeMap<PathBuf, BTreeSet<String>>,
}

impl CitedDocuments {
    fn new<'t>(files: impl Iterator<Item = (&'t Path, &'t str)>) -> Self {
        let documents = files.filter(|(path, _)| path.extension().is_some_and(|end| end == "md"));
        Self { anchors: documents.map(|(path, text)| (path.to_owned(), anchors_in(text))).collect() }
    }

    /// Returns a finding for each comment in a Rust file that cites a missing document or anchor.
    fn findings(&self, file: &Path, text: &str) -> Vec<Finding> {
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

/// Paths and hosts that exist only on this machine. No file may name them.
struct MachinePaths {
    /// The forbidden texts: the home folders, the folder of this checkout, and the private hosts that this machine's
    /// package managers use.
    unwanted: Vec<String>,
}

impl MachinePaths {
    /// Collects the forbidden texts. `settings` is the configuration of apt and pip on this machine.
    fn new(checkout: &Path, settings: &str) -> Self {
        let hosts = settings.split_whitespace().filter_map(host_of).filter(|host| !is_public(host)).map(str::to_owned);
        let mut unwanted: Vec<_> = HOME_FOLDERS.iter().map(|home| format!("/{home}/")).chain(hosts).collect();
        unwanted.push(format!("{}/", checkout.display()));
        unwanted.sort();
        unwanted.dedup();
        Self { unwanted }
    }

    fn findings(&self, file: &Path, text: &str) -> Vec<Finding> {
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

    fn judge(path: &str, text: &str) -> Vec<String> {
        file_findings(Path::new(path), text).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_file_needs_a_purpose_and_a_meaningful_name() {
        assert!(judge("x/src/a.rs", "use b::c;\n")[0].starts_with("x/src/a.rs:1: the file does not begin with `//!`"));
        assert_eq!(judge("x/src/utils.rs", "//! x").len(), 1);
        assert_eq!(judge("x/src/a/mod.rs", "//! x").len(), 1);
        assert_eq!(judge("x/src/a.rs", "//! x"), [""; 0]);
    }

    #[test]
    fn finds_repeated_names_of_files_and_types() {
        let find = |files: &[(&str, &str)]| -> Vec<String> {
            let files = files.iter().map(|(path, text)| (Path::new(path), *text));
            find_repeated_names(files).iter().map(ToString::to_string).collect()
        };
        let peer = ("x/src/a.rs", "pub enum Peer {");
        assert_eq!(
            find(&[peer, ("x/src/b/c.rs", "//! x\npub(crate) struct Peer<'a> {")]),
            ["x/src/b/c.rs:2: x/src/a.rs also has a type `Peer`; rename one of them"]
        );
        assert_eq!(find(&[peer, ("y/src/b.rs", "struct Peer;"), ("x/tests/c.rs", "struct Peer;")]), [""; 0]);
        assert_eq!(find(&[("x/a.rs", ""); 5]), [""; 0]);
        assert_eq!(find(&[("x/a.rs", ""); 6]), ["x/a.rs:1: 6 files are called a.rs; rename one of them"]);
        assert_eq!(find(&[("x/main.rs", ""); 6]), [""; 0]);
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
        let clock = judge("crates/tracer-engine/src/a.rs", "//! x\nuse std::time::Instant;\n");
        assert!(clock[0].starts_with("crates/tracer-engine/src/a.rs:2: no `std::time::Instant` here"), "{clock:?}");
        assert_eq!(judge("tracer-daemon/src/a.rs", "//! x\nlet a = serde_json::from_str(b);\n").len(), 1);
        assert_eq!(judge("crates/tracer-kube/src/file.rs", "//! x\nlet a = serde_json::from_str(b);\n"), [""; 0]);
        assert_eq!(judge("crates/tracer-kube/src/a.rs", "//! x\n// Name::from(b)\n"), [""; 0]);
    }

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
