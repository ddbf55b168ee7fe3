//! Splits a text into objects: at the markers of YAML, between the values of a JSON stream, and within lists.
//!
//! The items of a list are handed on one by one, so that the dump of a cluster never becomes one large tree. JSON stays
//! text, because its own parser is 20 times faster than that of YAML.

use super::tool_output::{ObjectText, remove_messages};
use super::{FactsError, FactsLocation};
use crate::yaml::{self, AliasBudget, Content, Entry, Node, SyntaxError, YamlReader, YamlText};
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::collections::HashSet;

/// The beginning of the reason why a document is no object.
pub(super) const NOT_AN_OBJECT: &str = "not a Kubernetes object";
/// The largest number of spaces that are inserted into one document. Each costs a pass over the document.
const MAX_REPAIRS: usize = 32;

/// One object of a text, which is not a list.
pub(super) struct RawObject<'t> {
    pub(super) content: RawContent<'t>,
    /// The number of the document in its file, from 1. Empty documents are not counted.
    pub(super) document: usize,
    /// The namespace for the object if it has none.
    pub(super) default_namespace: &'t str,
    /// Whether the object follows another one without a `---` between them.
    pub(super) is_appended: bool,
    /// The path in Helm's comment `# Source:` at the beginning of the document.
    pub(super) template: Option<&'t str>,
}

pub(super) enum RawContent<'t> {
    Tree(Node),
    Json { head: JsonHead<'t>, text: &'t str, line: usize },
}

/// The fields that identify an object in JSON.
#[derive(Deserialize)]
pub(super) struct JsonHead<'t> {
    #[serde(default, rename = "apiVersion")]
    pub(super) api_version: String,
    #[serde(default)]
    pub(super) kind: String,
    #[serde(default, borrow)]
    items: Option<Vec<&'t RawValue>>,
}

type ObjectHandler<'h> = dyn FnMut(RawObject<'_>) -> Result<(), FactsError> + 'h;

struct Splitter<'s, 'h> {
    place: &'s FactsLocation,
    default_namespace: &'s str,
    handle: &'s mut ObjectHandler<'h>,
    document: usize,
    /// The text of the current document, and the line at which it begins.
    section: (&'s str, usize),
    is_appended: bool,
    template: Option<&'s str>,
    /// The number of objects in this attempt to read the document, and of those that any attempt has handed on.
    found: usize,
    handled: usize,
}

/// The line numbers of a text, for positions that only grow.
struct LineCounter<'t> {
    text: &'t str,
    offset: usize,
    line: usize,
}

/// Calls `handle` for each object of a text. Returns the number of documents.
pub(super) fn split_objects(
    place: &FactsLocation,
    text: &str,
    namespace: &str,
    budget: &mut AliasBudget,
    handle: &mut ObjectHandler<'_>,
) -> Result<usize, FactsError> {
    budget.add_text(text);
    let text = replace_bare_returns(text);
    let ObjectText { text, namespace: of_release } = remove_messages(&text);
    let default_namespace = of_release.filter(|_| namespace == "default").unwrap_or(namespace);
    let mut splitter = Splitter {
        place,
        default_namespace,
        handle,
        document: 0,
        section: ("", 1),
        is_appended: false,
        template: None,
        found: 0,
        handled: 0,
    };
    let (mut start, mut first_line, mut at) = (0, 1, 0);
    for (line_number, line) in (1..).zip(text.split_inclusive('\n')) {
        if is_marker(line) {
            splitter.read_section(&text[start..at], first_line, budget)?;
            (start, first_line) = (at + "---".len(), line_number);
        }
        at += line.len();
    }
    splitter.read_section(&text[start..], first_line, budget)?;
    Ok(splitter.document)
}

/// Turns each CR without an LF into an LF. YAML ends a line at both.
fn replace_bare_returns(text: &str) -> Cow<'_, str> {
    let is_bare = |at: usize| text.as_bytes().get(at + 1) != Some(&b'\n');
    if memchr::memchr_iter(b'\r', text.as_bytes()).any(is_bare) {
        return text.replace("\r\n", "\n").replace('\r', "\n").replace("\n\u{feff}", "\n").into();
    }
    text.into()
}

/// Returns whether a line separates documents. It does so even within a quoted text or a block scalar.
fn is_marker(line: &str) -> bool {
    let rest = line.strip_prefix("---").or_else(|| line.strip_prefix("..."));
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with([' ', '\t', '\r', '\n', '#']))
}

/// Returns whether a line is blank, a comment or a directive.
fn is_without_content(line: &str) -> bool {
    let line = line.trim_start();
    line.is_empty() || line.starts_with(['#', '%'])
}

impl<'s> Splitter<'s, '_> {
    fn read_section(&mut self, text: &'s str, line: usize, budget: &mut AliasBudget) -> Result<(), FactsError> {
        let mut lines = LineCounter { text, offset: 0, line };
        let mut rest = text;
        self.section = ("", line);
        self.template = text.lines().take(3).find_map(|line| line.strip_prefix("# Source: "));
        // `{a: 1}` begins like JSON, but is only valid as YAML. So the YAML parser gets all that the JSON parser leaves.
        while rest.trim_start().starts_with('{') {
            rest = rest.trim_start();
            let Some((head, length)) = parse_json_head(rest) else { break };
            self.document += 1;
            self.is_appended = false;
            self.read_json(head, &rest[..length], None, &mut lines)?;
            rest = &rest[length..];
        }
        if rest.lines().all(is_without_content) {
            return Ok(());
        }
        self.section = (rest, lines.line_of(rest));
        self.read_yaml(budget)
    }

    /// Reads an object or a list. `head` is `None` if its fields are repeated or have unusual types.
    fn read_json(
        &mut self,
        head: Option<JsonHead<'_>>,
        text: &str,
        list: Option<(&str, &str)>,
        lines: &mut LineCounter<'_>,
    ) -> Result<(), FactsError> {
        let line = lines.line_of(text);
        let head = head.map(|mut head| {
            if let Some((api_version, kind)) = list.and_then(item_type).filter(|_| head.kind.is_empty()) {
                (head.api_version, head.kind) = (api_version.to_owned(), kind.to_owned());
            }
            head
        });
        match head {
            Some(JsonHead { api_version, kind, items: Some(items) }) if list.is_none() => {
                items.into_iter().try_for_each(|item| {
                    let head = serde_json::from_str(item.get()).ok().filter(|_| item.get().starts_with('{'));
                    self.read_json(head, item.get(), Some((&api_version, &kind)), lines)
                })
            }
            Some(head) if head.items.is_none() && !head.kind.is_empty() && !head.kind.ends_with("List") => {
                self.emit(RawContent::Json { head, text, line })
            }
            _ => self.read_tree(parse_json(text, line).map_err(|error| self.malformed(error))?, list),
        }
    }

    /// Reads the current section. Starts again after an error at a place where go-yaml needs no space.
    fn read_yaml(&mut self, budget: &mut AliasBudget) -> Result<(), FactsError> {
        let (mut text, first_line) = (Cow::Borrowed(self.section.0), self.section.1);
        self.document += 1;
        (self.found, self.handled) = (0, 0);
        for _ in 0..MAX_REPAIRS {
            let result = self.read_documents(&text, first_line, budget);
            let Err(FactsError::Malformed { line, column, .. }) = &result else { return result };
            let repaired = line.checked_sub(first_line).and_then(|index| yaml::insert_space(&text, index, *column));
            // An error of the handler must not be skipped together with its object.
            let Some(repaired) = repaired.filter(|_| self.found == self.handled) else { return result };
            (text, self.found) = (Cow::Owned(repaired), 0);
        }
        self.read_documents(&text, first_line, budget)
    }

    fn read_documents(&mut self, text: &str, line: usize, budget: &mut AliasBudget) -> Result<(), FactsError> {
        let text = YamlText::new(text);
        let mut reader = YamlReader::new(&text, line, budget);
        while let Some(root) = reader.next_node().map_err(|error| self.malformed(error))? {
            self.is_appended = false;
            if root.is_map() {
                let position = reader.position(&root);
                self.read_root_map(&mut reader, position)?;
            } else {
                let node = reader.read_node(root, 0).map_err(|error| self.malformed(error))?;
                self.read_tree(node, None)?;
            }
        }
        Ok(())
    }

    fn read_root_map(&mut self, reader: &mut YamlReader<'_, '_>, start: (usize, usize)) -> Result<(), FactsError> {
        let (mut entries, mut has_items) = (Vec::new(), false);
        while let Some((key, value)) = reader.next_entry(1).map_err(|error| self.malformed(error))? {
            let value = if key.text() == Some("items") && value.is_list() {
                self.is_appended = std::mem::replace(&mut has_items, true);
                // An item without a kind must wait for the kind of the list, which may come last.
                let mut waiting = Vec::new();
                while let Some(item) = reader.next_node().map_err(|error| self.malformed(error))? {
                    let item = reader.read_node(item, 2).map_err(|error| self.malformed(error))?;
                    if item.text_of("kind").is_empty() { waiting.push(item) } else { self.read_tree(item, None)? }
                }
                Node { content: Content::List(waiting.into()), ..key.clone() }
            } else {
                reader.read_node(value, 1).map_err(|error| self.malformed(error))?
            };
            yaml::add_entry(&mut entries, key, value).map_err(|error| self.malformed(error))?;
        }
        for (index, entries) in split_appended(&entries).into_iter().enumerate() {
            self.is_appended = index > 0;
            let (line, column) = if index == 0 { start } else { (entries[0].1.line, 1) };
            let content = Content::from_entries(entries.to_vec());
            self.read_tree(Node { line, column, block_line: None, content }, None)?;
        }
        Ok(())
    }

    /// Reads an object or a list. `list` is the `apiVersion` and the `kind` of the list that contains it.
    fn read_tree(&mut self, mut node: Node, list: Option<(&str, &str)>) -> Result<(), FactsError> {
        if node.is_null() {
            return Ok(());
        }
        let is_map = matches!(node.content, Content::Map(_));
        if let Some((api_version, kind)) =
            list.and_then(item_type).filter(|_| is_map && node.text_of("kind").is_empty())
        {
            node = with_type(&node, api_version, kind);
        }
        let (kind, items) = (node.text_of("kind"), node.get("items"));
        let why = match items.map(|items| &items.content) {
            _ if !is_map => format!("{NOT_AN_OBJECT}: expected a map with apiVersion and kind"),
            _ if node.entries().iter().any(|(key, _)| key.starts_with("Error") || &**key == "error") => {
                "the document has an error message of the program that printed it".to_owned()
            }
            Some(Content::List(_)) if node.get("spec").or(node.get("data")).is_some() => {
                "a list has the spec or data of an item; indent it".to_owned()
            }
            Some(Content::List(items)) => {
                let list = Some((node.text_of("apiVersion"), kind));
                return items.iter().try_for_each(|item| self.read_tree(item.clone(), list));
            }
            _ if kind.is_empty() => describe_missing_kind(&node),
            // Some CRDs have names such as AllowList, and are no lists.
            _ if !kind.ends_with("List") || node.get("spec").is_some() => return self.emit(RawContent::Tree(node)),
            _ if node.entries().iter().all(|(key, value)| value.is_null() || is_list_header(key)) => return Ok(()),
            _ => "a list must have its objects in a list named items".to_owned(),
        };
        Err(self.malformed(SyntaxError { line: node.line, column: node.column, why }))
    }

    fn emit(&mut self, content: RawContent<'_>) -> Result<(), FactsError> {
        let Self { document, default_namespace, is_appended, template, .. } = *self;
        self.found += 1;
        if self.found > self.handled {
            (self.handle)(RawObject { content, document, default_namespace, is_appended, template })?;
            self.handled = self.found;
        }
        Ok(())
    }

    fn malformed(&self, SyntaxError { line, column, why }: SyntaxError) -> FactsError {
        let (line, why) = find_cause(self.section, line).map_or((line, why), |(line, why)| (line, why.to_owned()));
        FactsError::Malformed { place: self.place.clone(), document: self.document, line, column, why }
    }
}

/// Returns the head and the length of the JSON object at the beginning of a text, or `None` if there is none.
fn parse_json_head(text: &str) -> Option<(Option<JsonHead<'_>>, usize)> {
    let mut heads = serde_json::Deserializer::from_str(text).into_iter();
    match heads.next()? {
        Ok(head) => Some((Some(head), heads.byte_offset())),
        Err(error) if error.is_data() => {
            let raw = <&RawValue>::deserialize(&mut serde_json::Deserializer::from_str(text)).ok()?;
            Some((None, raw.get().len()))
        }
        Err(_) => None,
    }
}

/// Parses JSON into a tree in which all nodes have the same line.
fn parse_json(text: &str, line: usize) -> Result<Node, SyntaxError> {
    let value = serde_json::from_str::<Value>(text).map_err(|error| SyntaxError {
        line: line + error.line().saturating_sub(1),
        column: error.column(),
        why: tracer_text::describe_json_error(&error),
    })?;
    Ok(Node::from_json(&value, line))
}

/// Returns the `apiVersion` and `kind` for the items of a list. The API server omits them in a list such as a PodList.
fn item_type<'l>((api_version, kind): (&'l str, &'l str)) -> Option<(&'l str, &'l str)> {
    Some((api_version, kind.strip_suffix("List").filter(|kind| !kind.is_empty())?))
}

fn is_list_header(key: &str) -> bool {
    matches!(key, "apiVersion" | "kind" | "metadata")
}

fn with_type(node: &Node, api_version: &str, kind: &str) -> Node {
    let field = |key: &str, text: &str| (key.into(), Node { content: Content::Text(text.into()), ..node.clone() });
    let entries = node.entries().iter().cloned().chain([field("apiVersion", api_version), field("kind", kind)]);
    Node { content: Content::from_entries(entries.collect()), ..node.clone() }
}

/// Splits the top-level entries of a document into objects. `kubectl get -o yaml >> FILE` writes no `---`.
fn split_appended(entries: &[Entry]) -> Vec<&[Entry]> {
    let (mut parts, mut start, mut keys) = (Vec::new(), 0, HashSet::new());
    let is_whole =
        |keys: &HashSet<&str>| keys.contains("kind") && (keys.contains("metadata") || keys.contains("items"));
    let mut last_start = 0;
    for (at, (key, _)) in entries.iter().enumerate() {
        if keys.contains(&**key) && (is_list_header(key) || &**key == "items") && is_whole(&keys) {
            parts.push(&entries[start..at]);
            (last_start, start, keys) = (start, at, HashSet::new());
        }
        keys.insert(key);
    }
    // A repeated key alone begins no object.
    if !is_whole(&keys) && parts.pop().is_some() {
        start = last_start;
    }
    parts.push(&entries[start..]);
    parts
}

fn describe_missing_kind(node: &Node) -> String {
    if node.get("name").is_some() && node.get("version").is_some() && node.get("apiVersion").is_some() {
        format!("{NOT_AN_OBJECT}: this is a Helm chart; render it first with `helm template`")
    } else if node.get("apiVersion").is_some() && node.get("metadata").is_some() {
        "the object has no kind".to_owned()
    } else {
        format!("{NOT_AN_OBJECT}: it has no kind")
    }
}

/// Returns the line and the cause of an error at `error_line`, if the document shows a common one.
fn find_cause((text, first_line): (&str, usize), error_line: usize) -> Option<(usize, &'static str)> {
    (first_line..).zip(text.lines()).find_map(|(number, line)| {
        // Rendered objects may contain `{{` too, for example in the text of an alert.
        let is_near = (number..=number + 1).contains(&error_line) && !is_without_content(line);
        if line.starts_with("{{") || line.starts_with("{%") || is_near && line.contains("{{") {
            Some((number, "this is an unrendered template; render it first, for example with `helm template`"))
        } else if line.starts_with("```") {
            Some((number, "the file has the code fence of Markdown; remove it"))
        } else if is_near && line.trim_start().starts_with("//") {
            Some((number, "YAML and JSON have no comments with //; remove it"))
        } else if is_near && line.contains('\u{a0}') {
            Some((number, "the line has a no-break space (U+00A0); replace it with a space"))
        } else {
            line.starts_with("<<<<<<< ").then_some((number, "the file has an unresolved merge conflict"))
        }
    })
}

impl RawContent<'_> {
    /// Returns the object as a tree. Without `with_lines`, all fields of a JSON object get its first line.
    pub(super) fn into_tree(self, with_lines: bool) -> Result<Node, SyntaxError> {
        match self {
            Self::Tree(node) => Ok(node),
            Self::Json { head, text, line } => {
                // The YAML parser knows the lines, but refuses some JSON, such as very long keys.
                let with_lines = with_lines.then(|| yaml::parse(text, line, &mut AliasBudget::default()).ok());
                let node = with_lines.flatten().map_or_else(|| parse_json(text, line), Ok)?;
                Ok(if node.text_of("kind").is_empty() { with_type(&node, &head.api_version, &head.kind) } else { node })
            }
        }
    }
}

impl LineCounter<'_> {
    /// Returns the line at which a slice of the text begins.
    fn line_of(&mut self, part: &str) -> usize {
        let offset = part.as_ptr().addr() - self.text.as_ptr().addr();
        self.line += memchr::memchr_iter(b'\n', &self.text.as_bytes()[self.offset..offset]).count();
        self.offset = offset;
        self.line
    }
}
