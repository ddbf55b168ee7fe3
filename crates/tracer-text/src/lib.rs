//! Cleans text from untrusted sources: payloads of pods, Kubernetes objects, other nodes, journals and tapes.
//!
//! Such text is stored, so this crate limits its length. The text is also printed on terminals, so this crate replaces
//! characters that are not printable.
//!
//! Each function is for one type of text. [`read_json`] reads JSON and cleans all of its strings, and [`InputGuard`]
//! does the same for any other format.

mod document;
mod guard;
mod passwords;

pub use document::{
    commands, describe_json_error, describe_yaml_error, embedded_document, escape_json, lines, read_json,
    read_question, uncounted_text,
};
pub use guard::{InputGuard, InputLimits, UNGUARDED};
pub use passwords::hide_passwords;

use arcstr::ArcStr as Name;
use std::borrow::Cow;

// Maximum lengths in characters. For names, these are the limits that DNS and Kubernetes set.
const DNS_NAME: usize = 253;
const OBJECT_NAME: usize = 253;
const LABEL_VALUE: usize = 63;
/// A prefix, a slash and a name, such as `app.kubernetes.io/name`.
const LABEL_KEY: usize = 253 + 1 + 63;
const PORT: usize = ":65535".len();
/// The limit for patterns in routes and policies. It is the maximum length of a SPIFFE ID, because policies can contain
/// such IDs.
const PATTERN: usize = 2048;
const REQUEST_TEXT: usize = 64 << 10;
const PHRASE: usize = 128;
const MESSAGE: usize = 1024;

/// The replacement for each character that is not printable. No valid authority or object name contains U+FFFD, so a
/// text with a replaced character never equals a valid name.
const REPLACEMENT: char = '\u{fffd}';

/// Cleans a `Host` header, an `:authority` or a TLS server name (SNI), and hides a user and a password in it.
///
/// If the text is too long, only its end is kept. A wildcard such as `*.shop` matches the end of a host, and the kept
/// part is longer than any valid wildcard. So the shortened text matches the same wildcards as the original.
pub fn host(text: &str) -> Name {
    const LIMIT: usize = DNS_NAME + PORT;
    const MARK: &str = "...";
    let hidden = text.rsplit_once('@').map(|(_, host)| format!("{}@{host}", passwords::HIDDEN));
    let text = hidden.as_deref().unwrap_or(text);
    match text.char_indices().rev().nth(LIMIT - 1) {
        None | Some((0, _)) => clean(text).into(),
        Some(_) => {
            let (start, _) = text.char_indices().rev().nth(LIMIT - MARK.len() - 1).unwrap_or_default();
            format!("{MARK}{}", clean(&text[start..])).into()
        }
    }
}

/// Cleans the name of an object or of a namespace, or a host name that an object contains.
pub fn object_name(text: &str) -> Name {
    shorten(text, OBJECT_NAME).into()
}

/// Cleans the key of a label.
pub fn label_key(text: &str) -> Name {
    shorten(text, LABEL_KEY).into()
}

/// Cleans the value of a label.
pub fn label_value(text: &str) -> Name {
    shorten(text, LABEL_VALUE).into()
}

/// Cleans a pattern in a route or a policy. Use it also for values that are matched against patterns, such as paths and
/// identities.
pub fn pattern(text: &str) -> Name {
    shorten(text, PATTERN).into()
}

/// Cleans the path or a header of a request that `explain` simulates. The length limit is high, because such text may
/// contain long access tokens.
pub fn request_text(text: &str) -> Name {
    shorten(text, REQUEST_TEXT).into()
}

/// Cleans a few words, such as a kind, a version or a protocol.
pub fn phrase(text: &str) -> Cow<'_, str> {
    shorten(text, PHRASE)
}

/// Cleans the error message of another program.
pub fn message(text: &str) -> Cow<'_, str> {
    shorten(text, MESSAGE)
}

/// Cleans one word of a shell command. Quotes the word if necessary, because users may paste the command into a shell.
pub fn shell_word(text: &str) -> Cow<'_, str> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./:@%+=,".contains(&byte);
    if !text.is_empty() && text.bytes().all(plain) {
        return Cow::Borrowed(text);
    }
    Cow::Owned(format!("'{}'", clean(text).replace('\'', r"'\''")))
}

/// Cleans a text and limits it to `limit` characters.
///
/// A shortened text ends with an ellipsis, so that it never equals a valid name.
fn shorten(text: &str, limit: usize) -> Cow<'_, str> {
    if !is_longer(text, limit) {
        return clean(text);
    }
    let (end, _) = text.char_indices().nth(limit - 1).unwrap_or_default();
    Cow::Owned(clean(&text[..end]).into_owned() + "…")
}

/// Returns whether the text has more than `limit` characters.
fn is_longer(text: &str, limit: usize) -> bool {
    // Most texts need only the first comparison, because a text never has more characters than bytes.
    text.len() > limit && text.chars().nth(limit).is_some()
}

/// Replaces each character that is not printable.
fn clean(text: &str) -> Cow<'_, str> {
    // Nearly all texts are printable ASCII, so check for that first. The check uses `fold` instead of `all`, because
    // the compiler does not vectorize a loop that can stop early.
    let is_plain = text.bytes().fold(true, |is_plain, byte| is_plain & matches!(byte, b' '..=b'~'));
    if is_plain || text.chars().all(is_printable) {
        return Cow::Borrowed(text);
    }
    Cow::Owned(text.chars().map(|c| if is_printable(c) { c } else { REPLACEMENT }).collect())
}

/// Returns whether a terminal shows the character as itself, without an effect on other text.
///
/// These kinds of characters are not printable: control characters, format characters (bidirectional, zero-width),
/// private-use and unassigned characters, combining marks, and all separators except the space.
fn is_printable(c: char) -> bool {
    match c {
        ' '..='~' => true,
        // The Hangul filler characters are blank, although Unicode classifies them as letters.
        '\u{115f}' | '\u{1160}' | '\u{3164}' | '\u{ffa0}' => false,
        // For all other characters, the standard library decides: `escape_debug` escapes those that are not printable.
        _ => c.escape_debug().len() == 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn replaces_characters_that_are_not_printable() {
        let invisible = [
            '\0',
            '\t',
            '\n',
            '\r',
            '\u{1b}',
            '\u{7f}',
            '\u{85}',
            '\u{9b}',
            '\u{ad}',
            '\u{61c}',
            '\u{200b}',
            '\u{200d}',
            '\u{200e}',
            '\u{200f}',
            '\u{2028}',
            '\u{2029}',
            '\u{202a}',
            '\u{202e}',
            '\u{2060}',
            '\u{2066}',
            '\u{2069}',
            '\u{3164}',
            '\u{e000}',
            '\u{fe0f}',
            '\u{feff}',
            '\u{fff9}',
            '\u{e0041}',
            '\u{f0000}',
            '\u{10fffd}',
        ];
        for c in invisible {
            assert_eq!(clean(&format!("a{c}b")), "a\u{fffd}b", "{c:?}");
        }
        for text in ["web-0.shop:80", "caf\u{e9}", "\u{5e97}", "a b", "\"\\'", "\u{fffd}", "cut…"] {
            assert_eq!(clean(text), text);
        }
    }

    #[test]
    fn marks_a_shortened_text() {
        let long = "a".repeat(1_300_000);
        assert_eq!(object_name(&long).chars().count(), 253);
        assert!(object_name(&long).ends_with("a…"));
        assert_eq!(label_value(&"b".repeat(63)), "b".repeat(63));
        assert_eq!(label_value(&"b".repeat(64)), format!("{}…", "b".repeat(62)));
        assert_eq!(phrase(&"\u{e9}".repeat(128)), "\u{e9}".repeat(128));
    }

    #[test]
    fn quotes_words_for_a_shell() {
        for (text, word) in [
            ("shop/web-0", "shop/web-0"),
            ("", "''"),
            ("a b", "'a b'"),
            ("$(id)", "'$(id)'"),
            ("a'; id; '", r"'a'\''; id; '\'''"),
            ("a\nid", "'a\u{fffd}id'"),
        ] {
            assert_eq!(shell_word(text), word);
        }
    }

    #[test]
    fn keeps_the_end_and_the_port_of_a_long_host() {
        let longest = format!("{}:65535", "a".repeat(253));
        assert_eq!(host(&longest), longest);
        let cut = host(&format!("{}.shop.svc.cluster.local:80", "a.".repeat(1000)));
        assert_eq!(cut.len(), 259);
        assert!(cut.starts_with("...") && cut.ends_with(".a..shop.svc.cluster.local:80"), "{cut}");
    }

    proptest! {
        /// A tape contains clean text. Reading the tape cleans the text again, which must not change it.
        #[test]
        fn clean_text_does_not_change(text in "\\PC{0,300}|[\\x00-\\x{10ffff}]{0,300}") {
            let once = host(&text);
            prop_assert_eq!(host(&once), once);
            for limit in [LABEL_VALUE, PHRASE, OBJECT_NAME] {
                let once = shorten(&text, limit);
                prop_assert!(once.chars().count() <= limit && once.chars().all(is_printable));
                prop_assert_eq!(shorten(&once, limit), &*once);
            }
        }
    }
}
