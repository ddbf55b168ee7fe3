//! Removes the text that Helm and kubectl print around objects.
//!
//! Only known lines are removed. Any other text may be a broken object, and must stay an error.

use std::borrow::Cow;

/// The beginnings of messages that Helm and kubectl print between objects, or to stderr.
const MESSAGES: [&str; 20] = [
    "Pulled: ",
    "Digest: sha256:",
    "WARNING: ",
    "Warning: ",
    "level=DEBUG ",
    "level=INFO ",
    "level=WARN ",
    "No resources found",
    "Cluster info dumped to ",
    "Release \"",
    "Getting updates for unmanaged Helm repositories",
    "Hang tight while we grab ",
    "...Successfully got an update ",
    "Update Complete. ",
    "Saving ",
    "Downloading ",
    "Deleting outdated charts",
    "Dependency ",
    "Building dependency ",
    "Templating release=",
];

/// The part of a tool's output to which a line belongs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Objects,
    /// The logs of a container in `kubectl cluster-info dump`.
    Logs,
    /// The status and the values that `helm install --dry-run` and `helm get all` print before the objects.
    ReleaseHeader,
    ReleaseNotes,
}

/// A text with only objects. Removed lines are empty, so that all line numbers stay the same.
pub(super) struct ObjectText<'t> {
    pub(super) text: Cow<'t, str>,
    /// The namespace of the Helm release, if the output names one.
    pub(super) namespace: Option<&'t str>,
}

pub(super) fn remove_messages(text: &str) -> ObjectText<'_> {
    let (mut kept, mut copied, mut at) = (String::new(), 0, 0);
    let (mut part, mut is_release, mut namespace) = (Part::Objects, false, None);
    for whole_line in text.split_inclusive('\n') {
        let line = whole_line.trim_end();
        let before = part;
        part = match part {
            // A log need not end with a line break.
            Part::Logs if line.contains("==== END logs for container ") => Part::Objects,
            Part::Logs => Part::Logs,
            _ if line.starts_with("==== START logs for container ") => Part::Logs,
            _ if line.starts_with("NAME: ") && is_release_header(&text[at..]) => Part::ReleaseHeader,
            Part::ReleaseHeader if matches!(line, "HOOKS:" | "MANIFEST:" | "---") => Part::Objects,
            // A line `---` in the notes may also begin the next file of a `cat`.
            Part::ReleaseNotes if line == "---" => Part::Objects,
            Part::Objects if is_release && line == "NOTES:" => Part::ReleaseNotes,
            same => same,
        };
        if part == Part::ReleaseHeader {
            is_release = true;
            namespace = namespace.or(line.strip_prefix("NAMESPACE: "));
        }
        let is_around = part != Part::Objects || before != Part::Objects && line != "---";
        if is_around || is_release && line == "MANIFEST:" || is_message(line) {
            kept.push_str(&text[copied..at]);
            kept.push('\n');
            copied = at + whole_line.len();
        }
        at += whole_line.len();
    }
    ObjectText { text: if copied == 0 { Cow::Borrowed(text) } else { Cow::Owned(kept + &text[copied..]) }, namespace }
}

fn is_release_header(rest: &str) -> bool {
    let end = rest.floor_char_boundary(1024);
    rest[..end].contains("\nSTATUS: ") && rest[..end].contains("\nREVISION: ")
}

fn is_message(line: &str) -> bool {
    if line.starts_with([' ', '#', '{']) {
        return false;
    }
    // Helm's log lines begin like `walk.go:74: `, and those of kubectl like `W0102 15:04:05.000000 1 loader.go:222] `.
    let is_position = |word: &str| {
        let number = word.split_once(".go:").and_then(|(_, rest)| rest.strip_suffix([':', ']']));
        number.is_some_and(|number| number.parse::<u32>().is_ok())
    };
    let is_kubectl_log = line.starts_with(['I', 'W']) && line[1..].starts_with(['0', '1']);
    MESSAGES.iter().any(|start| line.starts_with(start))
        || line.split_ascii_whitespace().nth(if is_kubectl_log { 3 } else { 0 }).is_some_and(is_position)
}
