//! Finds the paths, such as `crate::a::B`, in the product code of a Rust file.

/// A word, `::`, or one other character, with the number of its line.
type Token<'t> = (&'t str, usize);

/// A path in the code. `use a::{b, c}` has two.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct CodePath<'t> {
    pub(super) segments: Vec<&'t str>,
    /// The name after `as`, or else the last segment.
    pub(super) name: &'t str,
    pub(super) line: usize,
    /// The number of inline modules around the path.
    pub(super) depth: usize,
    pub(super) is_import: bool,
}

/// What a file contains outside of comments, strings and items with `#[cfg(test)]`.
#[derive(Default)]
pub(super) struct FilePaths<'t> {
    pub(super) paths: Vec<CodePath<'t>>,
    /// The names of the items and re-exports.
    pub(super) exported: Vec<&'t str>,
    /// The modules that are declared with `#[cfg(test)]`.
    pub(super) test_modules: Vec<&'t str>,
}

impl<'t> FilePaths<'t> {
    pub(super) fn read(text: &'t str) -> Self {
        let tokens = tokenize(text);
        let word = |at: usize| tokens.get(at).map_or("", |token| token.0);
        let mut file = Self::default();
        // For each open brace, whether it begins a module.
        let mut braces = Vec::new();
        let mut at = 0;
        while at < tokens.len() {
            let before = |distance: usize| at.checked_sub(distance).map_or("", word);
            let is_public = |distance: usize| ["pub", ")"].contains(&before(distance));
            if ["#", "[", "cfg", "(", "test", ")", "]"].iter().zip(at..).all(|(wanted, at)| *wanted == word(at)) {
                at = end_of_item(&tokens, at + 7);
                if word(at - 3) == "mod" {
                    file.test_modules.push(word(at - 2));
                }
                continue;
            }
            if before(1) == "use" || (word(at + 1) == "::" && is_word(word(at))) {
                let (first, is_import, is_export) = (file.paths.len(), before(1) == "use", is_public(2));
                at = read_tree(&tokens, at, Vec::new(), &mut file.paths).max(at + 1);
                for path in &mut file.paths[first..] {
                    (path.depth, path.is_import) = (braces.iter().filter(|is_module| **is_module).count(), is_import);
                    file.exported.extend((is_import && is_export).then_some(path.name));
                }
                continue;
            }
            match word(at) {
                "{" => braces.push(before(2) == "mod"),
                "}" => braces.truncate(braces.len().saturating_sub(1)),
                "const" | "enum" | "fn" | "mod" | "static" | "struct" | "trait" | "type" if braces.is_empty() => {
                    file.exported.push(word(at + 1));
                }
                _ => {}
            }
            at += 1;
        }
        file
    }
}

fn is_word(token: &str) -> bool {
    token.starts_with(is_word_letter)
}

fn is_word_letter(letter: char) -> bool {
    letter.is_alphanumeric() || letter == '_'
}

/// Reads a path or a tree of paths that begins at `at`. Returns the position after it.
fn read_tree<'t>(
    tokens: &[Token<'t>],
    mut at: usize,
    mut segments: Vec<&'t str>,
    out: &mut Vec<CodePath<'t>>,
) -> usize {
    let word = |at: usize| tokens.get(at).map_or("", |token| token.0);
    let line = tokens.get(at).map_or(0, |token| token.1);
    loop {
        if word(at) == "{" {
            at += 1;
            while !["}", ""].contains(&word(at)) {
                at = if word(at) == "," { at + 1 } else { read_tree(tokens, at, segments.clone(), out).max(at + 1) };
            }
            return at + 1;
        }
        if !is_word(word(at)) && word(at) != "*" {
            break;
        }
        if word(at) != "self" {
            segments.push(word(at));
        }
        at += 1;
        if word(at) != "::" {
            break;
        }
        at += 1;
    }
    if let Some(&last) = segments.last() {
        let name = if word(at) == "as" { word(at + 1) } else { last };
        out.push(CodePath { segments, name, line, depth: 0, is_import: false });
    }
    match (word(at), word(at + 2)) {
        ("as", "," | "}" | ";") => at + 2,
        _ => at,
    }
}

/// Returns the position after the item, statement or field that begins at `start`.
fn end_of_item(tokens: &[Token<'_>], start: usize) -> usize {
    let (mut depth, mut is_item) = (0, false);
    for (at, (token, _)) in tokens.iter().enumerate().skip(start) {
        match (*token, depth) {
            (")" | "]" | "}", 0) => return at,
            (";", 0) | ("}", 1) => return at + 1,
            // In an item, a comma can also separate generic parameters.
            (",", 0) if !is_item => return at + 1,
            ("const" | "enum" | "fn" | "impl" | "let" | "static" | "struct" | "trait" | "type", 0) => is_item = true,
            ("(" | "[" | "{", _) => depth += 1,
            (")" | "]" | "}", _) => depth -= 1,
            _ => {}
        }
    }
    tokens.len()
}

/// Splits Rust code into tokens. Leaves out comments, strings and characters.
fn tokenize(text: &str) -> Vec<Token<'_>> {
    let (mut tokens, mut rest, mut line) = (Vec::new(), text, 1);
    while let Some(first) = rest.chars().next() {
        let skipped = length_of_comment(rest).or_else(|| length_of_literal(rest));
        let length = skipped.unwrap_or_else(|| match first {
            ':' if rest.starts_with("::") => 2,
            _ if is_word_letter(first) => rest.find(|letter| !is_word_letter(letter)).unwrap_or(rest.len()),
            _ => first.len_utf8(),
        });
        let (token, after) = rest.split_at(length);
        if skipped.is_none() && !first.is_whitespace() {
            tokens.push((token, line));
        }
        line += token.matches('\n').count();
        rest = after;
    }
    tokens
}

fn length_of_comment(text: &str) -> Option<usize> {
    if text.starts_with("//") {
        return Some(text.find('\n').unwrap_or(text.len()));
    }
    text.strip_prefix("/*")?;
    let (mut depth, mut at) = (1, 2);
    while depth > 0 {
        (depth, at) = match text.as_bytes().get(at..at + 2)? {
            b"/*" => (depth + 1, at + 2),
            b"*/" => (depth - 1, at + 2),
            _ => (depth, at + 1),
        };
    }
    Some(at)
}

/// Returns the length of the string or character at the start of `text`.
fn length_of_literal(text: &str) -> Option<usize> {
    if let Some(raw) = ["r", "br", "cr"].iter().find_map(|prefix| text.strip_prefix(prefix)) {
        let hashes = &raw[..raw.len() - raw.trim_start_matches('#').len()];
        let (_, after) = raw[hashes.len()..].strip_prefix('"')?.split_once(&format!("\"{hashes}"))?;
        return Some(text.len() - after.len());
    }
    let mut letters = text.char_indices();
    let (_, quote) = letters.next().filter(|(_, first)| ['"', '\''].contains(first))?;
    let is_lifetime = quote == '\'' && !text[1..].starts_with('\\') && text.chars().nth(2) != Some('\'');
    while let Some((at, letter)) = letters.next().filter(|_| !is_lifetime) {
        if letter == quote {
            return Some(at + 1);
        }
        if letter == '\\' {
            letters.next();
        }
    }
    None
}
