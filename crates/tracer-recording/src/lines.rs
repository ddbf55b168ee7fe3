//! Lines of JSON, whatever system has saved them, and however often they occur.

use memchr::memchr2;
use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufRead, ErrorKind};
use std::mem;

/// The number of lines that `SeenLines` remembers at least. A journal of the default size has about 150,000.
const REMEMBERED: usize = 900_000;

/// The hashes of the latest lines, by which a reader recognizes a line that its input has twice.
#[derive(Debug, Default)]
pub struct SeenLines {
    hasher: RandomState,
    newer: HashSet<u64>,
    older: HashSet<u64>,
}

impl SeenLines {
    pub fn contains(&self, line: &[u8]) -> bool {
        let hash = self.hasher.hash_one(line);
        self.older.contains(&hash) || self.newer.contains(&hash)
    }

    /// Adds a line. Returns whether it is new.
    pub fn insert(&mut self, line: &[u8]) -> bool {
        if self.newer.len() == REMEMBERED {
            self.older = mem::take(&mut self.newer);
        }
        let hash = self.hasher.hash_one(line);
        !self.older.contains(&hash) && self.newer.insert(hash)
    }
}

/// Appends bytes to `line` until it ends with LF or CR, or has `limit` bytes. Returns whether the line has its end.
///
/// CRLF thus yields an empty line. The function does not wait for that LF, because the writer may wait for an answer.
pub fn read_line(from: &mut (impl BufRead + ?Sized), limit: usize, line: &mut Vec<u8>) -> io::Result<bool> {
    while line.len() < limit {
        let available = match from.fill_buf() {
            Ok([]) => break,
            Ok(available) => &available[..available.len().min(limit - line.len())],
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Err(error) => return Err(error),
        };
        let end = memchr2(b'\n', b'\r', available);
        let count = end.map_or(available.len(), |end| end + 1);
        line.extend_from_slice(&available[..count]);
        from.consume(count);
        if end.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns a line without its end, and without the byte order mark that `cat` leaves in the middle of a file.
pub fn trim_line(line: &[u8]) -> &[u8] {
    line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line).trim_ascii()
}
