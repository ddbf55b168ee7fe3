//! Reads the failures and rejected flows that a rotation has removed from a journal.
//!
//! The failure journal has a copy of these lines, and reaches further back than the journal. Its newer lines are in the
//! journal too, and must not be returned twice.

use std::collections::{HashSet, VecDeque};
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufRead, BufReader, Read, Seek};
use std::path::Path;
use tracer_api::split_time;
use tracer_recording::journal::{failure_journal, predecessor};

/// The number of bytes at the beginning of the journal from which its first time is taken. One line is not enough,
/// because a record can wait before it is written.
const SAMPLE: u64 = 64 << 10;
/// The maximum length of a line, in bytes.
const MAX_LINE: u64 = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct OlderFailures {
    files: VecDeque<BufReader<File>>,
    /// The newest time in the sample, as text. `None` if the journal is empty.
    beginning: Option<Vec<u8>>,
    /// Hashes of the lines in the sample.
    sampled: HashSet<u64>,
    /// Hashes of the lines that `next_line` has returned.
    returned: HashSet<u64>,
    hasher: RandomState,
}

impl OlderFailures {
    /// Opens the failure journal of the journal at `path`, if there is one. `oldest` is the journal's oldest file,
    /// which must not have been read yet.
    pub(super) fn open(path: &Path, mut oldest: &File) -> io::Result<Self> {
        let path = failure_journal(path);
        let files = [predecessor(&path), path].into_iter().filter_map(|path| File::open(path).ok());
        let mut failures = Self { files: files.map(BufReader::new).collect(), ..Self::default() };
        if failures.files.is_empty() {
            return Ok(failures);
        }
        let mut sample = Vec::new();
        oldest.take(SAMPLE).read_to_end(&mut sample)?;
        oldest.rewind()?;
        let lines = sample.split_inclusive(|byte| *byte == b'\n');
        failures.beginning = lines.clone().filter_map(|line| Some(split_time(line)?.0)).max().map(<[u8]>::to_vec);
        failures.sampled = lines.map(|line| failures.hash(line)).collect();
        Ok(failures)
    }

    /// Returns the next line that is older than the journal, or `None` after the last one.
    pub(super) fn next_line(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut line = Vec::new();
        while let Some(file) = self.files.front_mut() {
            line.clear();
            if file.take(MAX_LINE).read_until(b'\n', &mut line)? == 0 {
                self.files.pop_front();
                continue;
            }
            let is_older = |(time, _): (&[u8], _)| self.beginning.as_deref().is_none_or(|beginning| time <= beginning);
            if line.ends_with(b"\n") && split_time(&line).is_some_and(is_older) {
                let hash = self.hash(&line);
                if !self.sampled.contains(&hash) && self.returned.insert(hash) {
                    return Ok(Some(line));
                }
            }
        }
        Ok(None)
    }

    /// Returns whether `next_line` has already returned this line of the journal.
    pub(super) fn has_returned(&self, line: &[u8]) -> bool {
        !self.returned.is_empty() && self.returned.contains(&self.hash(line))
    }

    fn hash(&self, line: &[u8]) -> u64 {
        self.hasher.hash_one(line.trim_ascii_end())
    }
}
