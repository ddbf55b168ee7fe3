//! Reads journals that another program has touched: compressed, converted to UTF-16, or with a prefix on each line.

use anyhow::anyhow;
use std::fmt;
use std::fs::File;
use std::io::{self, BufRead, Read, Seek};
use tracer_objects::{ByteStream, open_text};
use tracer_program::exit::CommandError;

/// The maximum size of such a journal after decompression. It is never in memory as a whole.
pub(super) const MAX_BYTES: u64 = 16 << 30;
/// The maximum length of a line, in bytes. The daemon never writes such a long line. A longer line is split, and its
/// parts count as invalid lines.
pub(super) const MAX_LINE: usize = 16 << 20;
/// The size from which `next_block` ends a block.
const BLOCK: usize = 1 << 20;
/// The maximum length of a prefix, in bytes and in words. The longest usual one is that of a container runtime's log,
/// `TIME stdout F`, after the name of a pod. Text in the middle of a log message is never taken for a record.
const MAX_PREFIX: usize = 512;
const MAX_PREFIX_WORDS: usize = 4;

/// A journal that is not as the daemon wrote it. It can be read only from its beginning to its end.
pub(crate) struct ConvertedJournal(pub(super) ByteStream<'static>);

impl ConvertedJournal {
    /// Returns `None` for a plain file that begins with a record, or is empty.
    pub(crate) fn open(mut file: &File) -> io::Result<Option<Self>> {
        if file.metadata()?.is_file() {
            let mut start = Vec::new();
            file.take(2).read_to_end(&mut start)?;
            file.rewind()?;
            if matches!(start[..], [] | [b'{'] | [b'{', 1..=0xff]) {
                return Ok(None);
            }
        }
        Ok(Some(Self(open_text(file.try_clone()?, MAX_BYTES)?)))
    }

    /// Returns the next lines without their prefixes, or `None` at the end.
    pub(crate) fn next_block(&mut self) -> io::Result<Option<Vec<u8>>> {
        let (mut block, mut line) = (Vec::new(), Vec::new());
        while block.len() < BLOCK && self.0.by_ref().take(MAX_LINE as u64).read_until(b'\n', &mut line)? > 0 {
            block.extend_from_slice(remove_prefix(&line));
            line.clear();
        }
        Ok((!block.is_empty()).then_some(block))
    }
}

impl fmt::Debug for ConvertedJournal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ConvertedJournal")
    }
}

/// Removes what `kubectl logs --timestamps --prefix`, stern, a container runtime or grep put before a record.
pub(crate) fn remove_prefix(line: &[u8]) -> &[u8] {
    let start = line.iter().take(MAX_PREFIX).position(|byte| matches!(byte, b'{' | b'"')).unwrap_or_default();
    let (prefix, rest) = line.split_at(start);
    let words = prefix.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    if rest.starts_with(b"{") && words.count() <= MAX_PREFIX_WORDS { rest } else { line }
}

/// Returns the error for a journal that has lines, but not one record. Such a file does not show that nothing happened.
pub(crate) fn no_record_error(journal: impl fmt::Display) -> CommandError {
    CommandError::input(anyhow!(
        "cannot read the journal {journal}: no line is a record of this version; try a file that `run --journal FILE` \
         wrote, or the output of `observe -o json`"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_the_prefixes_of_log_tools() {
        let time = "2026-11-24T04:57:17.000000000Z";
        for prefix in ["", "\u{feff}", "flows.jsonl:", &format!("{time} "), &format!("[pod/a/b] {time} stdout F ")] {
            assert_eq!(remove_prefix(format!("{prefix}{{}}\n").as_bytes()), b"{}\n", "{prefix}");
        }
        for line in ["", "text", "r\":{}}", &format!("{time} WARN facts: a label is {{}}")] {
            assert_eq!(remove_prefix(line.as_bytes()), line.as_bytes());
        }
    }
}
