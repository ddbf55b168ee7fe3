//! Searches a journal from its end, so that a question about the last minutes does not read the whole file.
//!
//! The subject is the pod, workload or Service that the user asks about. Only two kinds of lines are parsed: lines with
//! the subject's name, and loss notices (lines that report lost events or records). For all other lines, only the
//! timestamp is read. This needs no parsing, because every line has its timestamp at the same offset.

use super::flows::{SearchResult, TimeRange, parse_time};
use super::subject::Subject;
use crate::records::{ConvertedJournal, no_record_error, remove_prefix};
use anyhow::anyhow;
use jiff::Timestamp;
use memchr::memmem::Finder;
use memchr::{memchr, memrchr};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::ControlFlow;
use std::path::Path;
use tracer_api::{InvalidLine, LOSS_TEXT, Line, SearchTexts};
use tracer_program::exit::CommandError;
use tracer_recording::journal::{failure_journal, predecessor};
use tracer_system::file_id::FileId;

/// The number of bytes that are read at once.
///
/// The search ends at the first block in which all lines are older than the requested time range. Stopping at the first
/// old line could miss records: if the system clock was set back, lines earlier in the file can have later timestamps.
const BLOCK: u64 = 1 << 20;
/// The maximum length of a line in bytes. mesh-tracer writes only shorter lines, so a longer line counts as invalid.
const MAX_LINE: usize = 16 << 20;
/// Every loss notice is shorter than this number of bytes, and every record is longer.
const MAX_LOSS_NOTICE: usize = 300;

/// A function that takes a relevant line, and whether the daemon may still be writing it.
type LineHandler<'s> = dyn FnMut(&str, bool, &mut SearchResult) + 's;

struct JournalSearch<'s> {
    add: &'s mut LineHandler<'s>,
    range: TimeRange,
    /// The beginning and the end of the range as text. The timestamp of a line can be compared with them without
    /// parsing.
    since: String,
    until: String,
    /// A line is relevant if it contains one pattern of each group.
    patterns: Vec<Vec<Finder<'static>>>,
    loss_pattern: Finder<'static>,
    /// The loss notices from this time on are skipped, because another file had them.
    known_losses: Option<String>,
    /// Whether one of the lines is readable. `None` before the first complete line.
    has_record: Option<bool>,
}

/// Returns the flows and failures of the subject.
pub(super) fn search_journal(path: &Path, subject: &Subject, range: TimeRange) -> Result<SearchResult, CommandError> {
    let mut add = |line: &str, is_unfinished: bool, result: &mut SearchResult| {
        if result.add_outline(line, subject, range) {
            return;
        }
        match tracer_api::read_line(line) {
            // The daemon has not written the whole line yet.
            Err(InvalidLine::Json(_)) if is_unfinished => {}
            parsed => result.add_line(line, parsed, subject, range),
        }
    };
    JournalSearch::new(&subject.search_texts(), range, &mut add).search(path)
}

/// Passes the lines with these texts to `add`, possibly more than once, until `add` breaks or an error occurs.
pub(super) fn search_lines(
    path: &Path,
    texts: &SearchTexts,
    range: TimeRange,
    mut add: impl FnMut(Line) -> ControlFlow<()>,
) {
    let mut is_done = false;
    let mut add = |line: &str, _: bool, _: &mut SearchResult| {
        is_done = is_done || tracer_api::read_line(line).is_ok_and(|line| add(line).is_break());
    };
    drop(JournalSearch::new(texts, range, &mut add).search(path));
}

impl<'s> JournalSearch<'s> {
    fn new(SearchTexts(groups): &SearchTexts, range: TimeRange, add: &'s mut LineHandler<'s>) -> Self {
        let finder = |text: &String| Finder::new(text).into_owned();
        Self {
            add,
            range,
            since: format!("{:.9}", range.since),
            until: format!("{:.9}", range.until),
            patterns: groups.iter().map(|group| group.iter().map(finder).collect()).collect(),
            loss_pattern: Finder::new(LOSS_TEXT),
            known_losses: None,
            has_record: None,
        }
    }

    /// Searches the journal, and then the failure journal if there is one. That file repeats the failures and rejected
    /// flows, and keeps them longer.
    fn search(mut self, path: &Path) -> Result<SearchResult, CommandError> {
        let read_error = |path: &Path, error: io::Error| {
            let path = path.display();
            CommandError::input(anyhow!(
                "cannot read the journal {path}: {error}; try a file that `run --journal FILE` wrote"
            ))
        };
        let mut result = SearchResult::default();
        self.search_rotated(path, &mut result).map_err(|error| read_error(path, error))?;
        if self.has_record == Some(false) {
            return Err(no_record_error(path.display()));
        }
        // The times of the failure journal do not show how far back the other records reach.
        let (oldest, covers_beginning) = (result.oldest.take(), result.covers_beginning);
        self.known_losses = oldest.map(|oldest| format!("{oldest:.9}"));
        let path = failure_journal(path);
        if path.is_file() {
            result.has_later_requests = true;
            self.search_rotated(&path, &mut result).map_err(|error| read_error(&path, error))?;
        }
        Ok(SearchResult { oldest, covers_beginning, oldest_failure: result.oldest, ..result })
    }

    /// Searches a file from its end. If it does not reach back to the beginning of the range, also searches the rotated
    /// file, `FILE.1`.
    fn search_rotated(&mut self, path: &Path, result: &mut SearchResult) -> io::Result<()> {
        let file = File::open(path)?;
        let id = FileId::of(&file)?;
        // If the journal was rotated since the `open` above, `FILE.1` is the file that is already open. Comparing the
        // ids avoids searching it twice.
        let previous =
            File::open(predecessor(path)).ok().filter(|file| FileId::of(file).is_ok_and(|other| other != id));
        let is_complete = self.search_file(&file, true, result)?;
        if let (false, Some(previous)) = (is_complete, previous) {
            self.search_file(&previous, false, result)?;
        }
        Ok(())
    }

    /// Searches one file. Returns whether it reached a block in which all lines are older than the range.
    ///
    /// `is_growing` means that a daemon may still be writing the last line.
    fn search_file(&mut self, mut file: &File, is_growing: bool, result: &mut SearchResult) -> io::Result<bool> {
        if let Some(mut converted) = ConvertedJournal::open(file)? {
            while let Some(block) = converted.next_block()? {
                self.search_block(&block, false, result);
            }
            return Ok(false);
        }
        let mut position = file.metadata()?.len();
        // A block usually starts in the middle of a line. `tail` keeps this partial line until the preceding block is
        // read.
        let mut tail: Vec<u8> = Vec::new();
        let mut may_be_unfinished = is_growing;
        while position > 0 {
            let size = BLOCK.min(position);
            position -= size;
            let mut block = vec![0; size as usize];
            file.seek(SeekFrom::Start(position))?;
            file.read_exact(&mut block)?;
            block.append(&mut tail);
            let first_line = if position == 0 { 0 } else { memchr(b'\n', &block).map_or(block.len(), |end| end + 1) };
            let newest = self.search_block(&block[first_line..], may_be_unfinished, result);
            if newest.is_some_and(|newest| newest < self.range.since) {
                return Ok(true);
            }
            may_be_unfinished &= first_line == block.len();
            block.truncate(first_line);
            tail = block;
            if tail.len() > MAX_LINE {
                result.invalid += 1;
                self.has_record.get_or_insert(false);
                tail.clear();
            }
        }
        Ok(false)
    }

    /// Searches all lines of `block`, the last one first. Returns the newest timestamp of these lines.
    fn search_block(
        &mut self,
        mut block: &[u8],
        may_be_unfinished: bool,
        result: &mut SearchResult,
    ) -> Option<Timestamp> {
        let mut is_unfinished = may_be_unfinished && block.last() != Some(&b'\n');
        let mut times: Option<(&[u8], &[u8])> = None;
        block = block.strip_suffix(b"\n").unwrap_or(block);
        while !block.is_empty() {
            let start = memrchr(b'\n', block).map_or(0, |end| end + 1);
            let line = remove_prefix(block[start..].trim_ascii_end());
            if !line.is_empty() {
                let time = self.search_line(line, std::mem::take(&mut is_unfinished), result);
                times = time
                    .map(|time| times.map_or((time, time), |(oldest, newest)| (oldest.min(time), newest.max(time))))
                    .or(times);
            }
            block = &block[..start.saturating_sub(1)];
        }
        let (oldest, newest) = times?;
        for time in [oldest, newest] {
            result.add_time(parse_time(time)?, self.range);
        }
        parse_time(newest)
    }

    /// Parses a line if it is relevant. Returns the text of its timestamp, or `None` if the line has no timestamp at
    /// the usual offset.
    fn search_line<'l>(&mut self, line: &'l [u8], is_unfinished: bool, result: &mut SearchResult) -> Option<&'l [u8]> {
        if self.has_record != Some(true) && !(is_unfinished && line.starts_with(b"{\"version\"")) {
            self.has_record = Some(tracer_api::read_line(&String::from_utf8_lossy(line)).is_ok());
        }
        let Some((time, rest)) = tracer_api::split_time(line) else {
            self.parse_line(line, is_unfinished, result);
            return None;
        };
        if time < self.since.as_bytes() || time > self.until.as_bytes() {
            return Some(time);
        }
        let is_relevant = if rest.len() < MAX_LOSS_NOTICE && self.loss_pattern.find(rest).is_some() {
            self.known_losses.as_ref().is_none_or(|known| time < known.as_bytes())
        } else {
            self.patterns.iter().all(|group| group.iter().any(|pattern| pattern.find(rest).is_some()))
        };
        if is_relevant {
            self.parse_line(line, is_unfinished, result);
        } else if line.last() != Some(&b'}') && !is_unfinished {
            result.invalid += 1;
        }
        Some(time)
    }

    fn parse_line(&mut self, line: &[u8], is_unfinished: bool, result: &mut SearchResult) {
        // `from_utf8` is several times faster than `from_utf8_lossy`.
        match str::from_utf8(line) {
            Ok(line) => (self.add)(line, is_unfinished, result),
            Err(_) => (self.add)(&String::from_utf8_lossy(line), is_unfinished, result),
        }
    }
}
