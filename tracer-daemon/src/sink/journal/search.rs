//! Searches the journal, the failure journal and the backlog together, for a reader that asks for records since a time.
//!
//! No line is parsed, because every line has its time at the same offset. The three sources are read from their oldest
//! line and merged by time. A record that several of them have is returned once. The memory of a search does not depend
//! on the size of the files.

use super::JournalCounts;
use jiff::{SignedDuration, Timestamp};
use memchr::memchr;
use memchr::memmem::Finder;
use std::collections::{HashSet, VecDeque};
use std::fs::{self, File, OpenOptions};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Take};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use tracer_api::{JsonLine, LOSS_TEXT, Outage, SearchTexts, split_time};
use tracer_recording::aggregate::LONGEST_DELAY;
use tracer_recording::journal::predecessor;
use tracer_recording::output::KEPT_APART_TEXTS;
use tracer_system::file_id::FileId;
use tracer_system::private_file;
use tracing::warn;

/// The number of bytes that are read at once.
const BUFFER: usize = 128 << 10;
/// The maximum length of a line in bytes. A record is far shorter, so a longer line is skipped.
const MAX_LINE: usize = 1 << 20;
/// The search for the first relevant line goes back from the end of a file in steps of this many bytes.
const STEP: u64 = 1 << 20;
/// The number of bytes from which the times at one place of a file are taken.
const SAMPLE: u64 = 16 << 10;
/// Covers the delay between a record's time and its line, apart from `LONGEST_DELAY`.
const MARGIN: SignedDuration = SignedDuration::from_mins(1);
/// The minimum number of lines that `SeenLines` remembers. The two copies of a line are much closer in the merged order.
const REMEMBERED: usize = 16_384;

/// The paths and counts of a journal and of its failure journal. The default has no files.
#[derive(Debug, Default)]
pub struct JournalFiles {
    journal: Option<(PathBuf, Arc<JournalCounts>)>,
    failures: Option<(PathBuf, Arc<JournalCounts>)>,
}

/// A search in progress. Its methods read files, so they block.
#[derive(Debug)]
pub struct RecordSearch {
    filter: LineFilter,
    /// The failure journal and the journal.
    files: [JournalReader; 2],
    /// The matching lines from memory. They are sorted as text, and thus by time.
    backlog: Vec<JsonLine>,
    /// The number of lines of `backlog` that were returned.
    returned: usize,
    seen: SeenLines,
}

/// Selects lines by their time, and by texts as [`SearchTexts::may_match`] does.
#[derive(Debug)]
struct LineFilter {
    since: String,
    groups: Vec<Vec<Finder<'static>>>,
    loss: Finder<'static>,
}

/// Reads the matching lines of a rotated file and its successor.
#[derive(Debug, Default)]
struct JournalReader {
    files: VecDeque<BufReader<Take<File>>>,
    /// The next matching line. Empty if it has not been read yet, or if there is none.
    line: Vec<u8>,
    has_failed: bool,
}

/// Recognizes the second copy of a line that is in both journals.
#[derive(Debug)]
struct SeenLines {
    kept_apart: [Finder<'static>; KEPT_APART_TEXTS.len()],
    hasher: RandomState,
    newer: HashSet<u64>,
    older: HashSet<u64>,
}

impl JournalFiles {
    pub(super) fn new(
        journal: Option<(PathBuf, Arc<JournalCounts>)>,
        failures: Option<(PathBuf, Arc<JournalCounts>)>,
    ) -> Self {
        Self { journal, failures }
    }

    /// Returns the time from which the journal has all records.
    pub fn journal_since(&self) -> Option<Timestamp> {
        self.journal.as_ref().and_then(|(_, counts)| counts.since())
    }

    /// Returns the time from which one of the journals has all failures and rejected flows.
    pub fn failures_since(&self) -> Option<Timestamp> {
        self.journal.iter().chain(&self.failures).filter_map(|(_, counts)| counts.since()).min()
    }

    /// Returns the number of records that the failure journal lacks, or `None` if there is no failure journal.
    pub fn lost_failures(&self) -> Option<u64> {
        self.failures.as_ref().map(|(_, counts)| counts.lost.load(Relaxed))
    }

    /// Returns what the journal has lost without a notice so far.
    pub fn unwritten(&self) -> Option<Outage> {
        self.journal.as_ref().and_then(|(_, counts)| counts.unwritten())
    }

    /// Returns the time in which earlier daemons wrote records of gaps.
    pub fn earlier_gaps(&self) -> Option<Outage> {
        self.journal.as_ref()?.1.earlier_gaps.get().cloned()
    }

    /// Opens the files. The search ignores lines that are written afterwards.
    pub fn search(&self, since: Timestamp, texts: &SearchTexts) -> RecordSearch {
        let finder = |text: &str| Finder::new(text).into_owned();
        let groups = texts.0.iter().map(|group| group.iter().map(|text| finder(text)).collect()).collect();
        let open =
            |part: &Option<(PathBuf, _)>| part.as_ref().map_or_default(|(path, _)| JournalReader::open(path, since));
        RecordSearch {
            filter: LineFilter { since: format!("{since:.9}"), groups, loss: finder(LOSS_TEXT) },
            files: [open(&self.failures), open(&self.journal)],
            backlog: Vec::new(),
            returned: 0,
            seen: SeenLines {
                kept_apart: KEPT_APART_TEXTS.map(finder),
                hasher: RandomState::new(),
                newer: HashSet::new(),
                older: HashSet::new(),
            },
        }
    }
}

impl RecordSearch {
    /// Adds the lines that are in memory, in any order and with any duplicates.
    #[must_use]
    pub fn with_backlog<'l>(self, lines: impl Iterator<Item = &'l JsonLine>) -> Self {
        let mut backlog: Vec<_> = lines.filter(|line| self.filter.is_match(line.as_bytes())).cloned().collect();
        backlog.sort_unstable();
        backlog.dedup();
        Self { backlog, ..self }
    }

    /// Returns the next lines, about `size` bytes. The result is empty after the last line.
    pub fn next_chunk(&mut self, size: usize) -> Vec<u8> {
        let Self { filter, files, backlog, returned, seen } = self;
        let mut chunk = Vec::new();
        while chunk.len() < size {
            let heads = files.iter_mut().filter_map(|file| file.advance(filter).then_some(file));
            let file = heads.min_by(|one, other| time_of(&one.line).cmp(time_of(&other.line)));
            match (file, backlog.get(*returned)) {
                (Some(file), next) if next.is_none_or(|next| time_of(&file.line) <= time_of(next.as_bytes())) => {
                    let is_in_backlog = backlog.binary_search_by(|line| line.as_bytes().cmp(&file.line)).is_ok();
                    // The hub adds its own notice of evicted gaps, because it may still have them in memory.
                    if !is_in_backlog && !Outage::is_line_of_evicted_gaps(&file.line) && !seen.is_copy(&file.line) {
                        add_cleaned(&mut chunk, &file.line);
                    }
                    file.line.clear();
                }
                (_, Some(next)) => {
                    chunk.extend_from_slice(next.as_bytes());
                    *returned += 1;
                }
                (_, None) => break,
            }
        }
        chunk
    }

    /// Returns whether records are missing, because a file could not be read.
    pub fn has_failed(&self) -> bool {
        self.files.iter().any(|file| file.has_failed)
    }
}

impl LineFilter {
    /// Returns `false` also for a line that is incomplete, or that another program wrote.
    fn is_match(&self, line: &[u8]) -> bool {
        let has_text = |group: &Vec<Finder<'_>>| group.iter().any(|text| text.find(line).is_some());
        line.ends_with(b"}\n")
            && split_time(line).is_some_and(|(time, _)| time >= self.since.as_bytes())
            && (self.groups.iter().all(has_text) || self.loss.find(line).is_some())
    }
}

impl JournalReader {
    fn open(path: &Path, since: Timestamp) -> Self {
        let mut reader = Self::default();
        if let Err(error) = reader.add_files(path, since) {
            reader.fail(&error);
        }
        reader
    }

    /// Adds the parts of `FILE` and `FILE.1` that can have lines since this time.
    fn add_files(&mut self, path: &Path, since: Timestamp) -> io::Result<()> {
        let oldest = since.checked_sub(LONGEST_DELAY).and_then(|time| time.checked_sub(MARGIN));
        let oldest = oldest.unwrap_or(Timestamp::MIN);
        let mut newer = None;
        for path in [path.to_owned(), predecessor(path)] {
            let Some(mut file) = open_regular(&path)? else { continue };
            // After a rotation between the two steps of this loop, `FILE.1` is the file that is already open.
            let id = Some(FileId::of(&file)?);
            if std::mem::replace(&mut newer, id) == id {
                break;
            }
            let end = file.metadata()?.len();
            let start = find_older_place(&file, end, oldest)?;
            let length = end - file.seek(SeekFrom::Start(start.unwrap_or(0)))?;
            self.files.push_front(BufReader::with_capacity(BUFFER, file.take(length)));
            if start.is_some() {
                break;
            }
        }
        Ok(())
    }

    /// Reads the next matching line into `self.line`, unless one waits there. Returns whether there is such a line.
    fn advance(&mut self, filter: &LineFilter) -> bool {
        while self.line.is_empty() {
            let Some(file) = self.files.front_mut() else { return false };
            match read_line(file, &mut self.line) {
                Ok(true) if filter.is_match(&self.line) => break,
                Ok(true) => {}
                Ok(false) => drop(self.files.pop_front()),
                Err(error) => {
                    self.files.pop_front();
                    self.fail(&error);
                }
            }
            self.line.clear();
        }
        true
    }

    fn fail(&mut self, error: &io::Error) {
        warn!("cannot read the journal: {error}; the answer to a reader lacks records");
        self.has_failed = true;
    }
}

impl SeenLines {
    fn is_copy(&mut self, line: &[u8]) -> bool {
        if !self.kept_apart.iter().any(|text| text.find(line).is_some()) {
            return false;
        }
        if self.newer.len() >= REMEMBERED {
            self.older = std::mem::take(&mut self.newer);
        }
        let hash = self.hasher.hash_one(line);
        self.older.contains(&hash) || !self.newer.insert(hash)
    }
}

/// Returns the time from which the journal at `path` has all records.
pub(super) fn find_beginning(path: &Path, now: Timestamp) -> Timestamp {
    let open = |path: &Path| open_regular(path).ok().flatten();
    let first_times = |file: &File| sample_times(file, 0).unwrap_or_default().into_iter();
    // A rotation may have deleted lines. The first line can be older than these, because it may have waited in a group
    // of similar flows. So the newest of the first lines counts.
    let rotated = open(&predecessor(path)).and_then(|file| first_times(&file).max());
    let whole = || {
        let file = open(path)?;
        let created = file.metadata().and_then(|metadata| metadata.created()).ok();
        first_times(&file).chain(created.and_then(|created| created.try_into().ok())).min()
    };
    rotated.or_else(whole).map_or(now, |since| since.min(now))
}

/// Returns the last place in a file at which all lines are older than `oldest`, in steps of `STEP`.
fn find_older_place(file: &File, end: u64, oldest: Timestamp) -> io::Result<Option<u64>> {
    for place in (0..end.div_ceil(STEP)).rev().map(|steps| steps * STEP) {
        if sample_times(file, place)?.into_iter().max().is_some_and(|newest| newest < oldest) {
            return Ok(Some(place));
        }
    }
    Ok(None)
}

/// Returns the times of the lines that begin shortly after this place.
fn sample_times(file: &File, place: u64) -> io::Result<Vec<Timestamp>> {
    let mut sample = vec![0; SAMPLE as usize];
    let length = file.read_at(&mut sample, place)?;
    let parse = |line| str::from_utf8(split_time(line)?.0).ok()?.parse().ok();
    // A notice of evicted gaps is far older than the lines around it.
    Ok(sample[..length]
        .split(|byte| *byte == b'\n')
        .filter(|line| !Outage::is_line_of_evicted_gaps(line))
        .filter_map(parse)
        .collect())
}

pub(super) fn is_regular(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|metadata| metadata.is_file())
}

/// Returns `None` if there is no regular file at this path. Opening a named pipe could block.
pub(super) fn open_regular(path: &Path) -> io::Result<Option<File>> {
    let opened = is_regular(path).then(|| private_file::open(path, private_file::MODE, OpenOptions::new().read(true)));
    match opened.transpose() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        opened => opened,
    }
}

/// Appends a line with its newline to `line`. Returns `false` if the file ends before a newline. Of a line that is too
/// long, only the beginning is appended.
fn read_line(file: &mut impl BufRead, line: &mut Vec<u8>) -> io::Result<bool> {
    loop {
        let buffer = file.fill_buf()?;
        if buffer.is_empty() {
            return Ok(false);
        }
        let newline = memchr(b'\n', buffer);
        let length = newline.map_or(buffer.len(), |at| at + 1);
        if line.len() < MAX_LINE {
            line.extend_from_slice(&buffer[..length]);
        }
        file.consume(length);
        if newline.is_some() {
            return Ok(true);
        }
    }
}

fn time_of(line: &[u8]) -> &[u8] {
    split_time(line).map_or(&[], |(time, _)| time)
}

/// Appends a line of a file. Another program may have written bytes into the file that control a terminal, and an
/// older release a password.
fn add_cleaned(chunk: &mut Vec<u8>, line: &[u8]) {
    let text = line.trim_ascii_end();
    // Unlike `all`, `fold` has no early exit, so the compiler can check many bytes at once.
    if text.iter().fold(true, |is_plain, byte| is_plain & matches!(byte, b' '..=b'?' | b'A'..=b'~')) {
        chunk.extend_from_slice(text);
    } else {
        let text = String::from_utf8_lossy(text);
        chunk.extend_from_slice(tracer_text::escape_json(&tracer_text::hide_passwords(&text)).as_bytes());
    }
    chunk.push(b'\n');
}
