//! Searches a journal from its end, so that a question about the last minutes does not read the whole file.
//!
//! The subject is the pod, workload or Service that the user asks about. Only two kinds of lines are parsed: lines with
//! the subject's name, and loss notices (lines that report lost events or records). For all other lines, only the
//! timestamp is read. This needs no parsing, because every line has its timestamp at the same offset.

use super::Subject;
use super::flows::{SearchResult, TimeRange, parse_time};
use anyhow::anyhow;
use jiff::Timestamp;
use memchr::memmem::Finder;
use memchr::{memchr, memrchr};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use tracer_api::{InvalidLine, LOSS_TEXT, SearchTexts};
use tracer_program::exit::CommandError;
use tracer_recording::journal::predecessor;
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

struct JournalSearch<'s> {
    subject: &'s Subject,
    range: TimeRange,
    /// The beginning and the end of the range as text. The timestamp of a line can be compared with them without
    /// parsing.
    since: String,
    until: String,
    subject_patterns: Vec<Finder<'static>>,
    loss_pattern: Finder<'static>,
}

/// Searches the journal from its end. If the journal does not reach back to the beginning of the range, also searches
/// the rotated file, `FILE.1`.
pub(super) fn search_journal(path: &Path, subject: &Subject, range: TimeRange) -> Result<SearchResult, CommandError> {
    let read_error = |error: io::Error| {
        let path = path.display();
        CommandError::input(anyhow!(
            "cannot read the journal {path}: {error}; try a file that `run --journal FILE` wrote"
        ))
    };
    let file = File::open(path).map_err(read_error)?;
    let id = FileId::of(&file).map_err(read_error)?;
    // If the journal was rotated since the `open` above, `FILE.1` is the file that is already open. Comparing the
    // ids avoids searching it twice.
    let previous = File::open(predecessor(path)).ok().filter(|file| FileId::of(file).is_ok_and(|other| other != id));
    let search = JournalSearch::new(subject, range);
    let mut result = SearchResult::default();
    let is_complete = search.search_file(&file, true, &mut result).map_err(read_error)?;
    if let (false, Some(previous)) = (is_complete, previous) {
        search.search_file(&previous, false, &mut result).map_err(read_error)?;
    }
    Ok(result)
}

impl<'s> JournalSearch<'s> {
    fn new(subject: &'s Subject, range: TimeRange) -> Self {
        let SearchTexts(texts) = subject.search_texts();
        Self {
            subject,
            range,
            since: format!("{:.9}", range.since),
            until: format!("{:.9}", range.until),
            subject_patterns: texts.iter().flatten().map(|text| Finder::new(text).into_owned()).collect(),
            loss_pattern: Finder::new(LOSS_TEXT),
        }
    }

    /// Searches one file. Returns whether it reached a block in which all lines are older than the range.
    ///
    /// `is_growing` means that a daemon may still be writing the last line.
    fn search_file(&self, mut file: &File, is_growing: bool, result: &mut SearchResult) -> io::Result<bool> {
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
            let newest = self.search_lines(&block[first_line..], may_be_unfinished, result);
            if newest.is_some_and(|newest| newest < self.range.since) {
                return Ok(true);
            }
            may_be_unfinished &= first_line == block.len();
            block.truncate(first_line);
            tail = block;
            if tail.len() > MAX_LINE {
                result.invalid += 1;
                tail.clear();
            }
        }
        Ok(false)
    }

    /// Searches all lines of `block`, the last one first. Returns the newest timestamp of these lines.
    fn search_lines(&self, mut block: &[u8], may_be_unfinished: bool, result: &mut SearchResult) -> Option<Timestamp> {
        let mut is_unfinished = may_be_unfinished && block.last() != Some(&b'\n');
        let mut times: Option<(&[u8], &[u8])> = None;
        block = block.strip_suffix(b"\n").unwrap_or(block);
        while !block.is_empty() {
            let start = memrchr(b'\n', block).map_or(0, |end| end + 1);
            let line = block[start..].trim_ascii_end();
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
    fn search_line<'l>(&self, line: &'l [u8], is_unfinished: bool, result: &mut SearchResult) -> Option<&'l [u8]> {
        let Some((time, rest)) = tracer_api::split_time(line) else {
            self.parse_line(line, is_unfinished, result);
            return None;
        };
        if time < self.since.as_bytes() || time > self.until.as_bytes() {
            return Some(time);
        }
        let names_subject = self.subject_patterns.iter().any(|pattern| pattern.find(rest).is_some());
        if names_subject || (rest.len() < MAX_LOSS_NOTICE && self.loss_pattern.find(rest).is_some()) {
            self.parse_line(line, is_unfinished, result);
        } else if line.last() != Some(&b'}') && !is_unfinished {
            result.invalid += 1;
        }
        Some(time)
    }

    fn parse_line(&self, line: &[u8], is_unfinished: bool, result: &mut SearchResult) {
        let line = String::from_utf8_lossy(line);
        match tracer_api::read_line(&line) {
            // The daemon has not written the whole line yet.
            Err(InvalidLine::Json(_)) if is_unfinished => {}
            parsed => result.add_line(&line, parsed, self.subject, self.range),
        }
    }
}
