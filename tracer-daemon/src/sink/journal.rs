//! The journal: records as lines of JSON on stdout or in a file of bounded size.
//!
//! A separate thread writes the journal, so a slow or full disk never delays the engine. If records cannot be written,
//! the journal later gets a notice with their number and their time. Until then, the state file has that notice. If a
//! failed write leaves an incomplete line in a file, this line is removed. If the line cannot be removed, a newline
//! separates it from the next record.
//!
//! A journal in a regular file has a second journal beside it, the failure journal. This gets a copy of the failures
//! and rejected flows, so healthy traffic cannot rotate them away. It has a queue and a thread of its own.

mod evicted_gaps;
mod queue;
mod search;
mod state;

pub use queue::JournalQueue;
pub use search::{JournalFiles, RecordSearch};

use crate::config::JournalTarget;
use jiff::{SignedDuration, Timestamp};
use state::{JournalProgress, StateFile};
use std::fmt;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;
use tracer_api::{JsonLine, Line, Loss, Outage, OutageCause};
use tracer_istio::net::Name;
use tracer_recording::journal::{failure_journal, predecessor};
use tracer_recording::output::OutputRecord;
use tracer_system::{clock, private_file};
use tracing::{info, warn};

/// The size of the journal, divided by the size of its failure journal. With the default size, the older of the failure
/// journal's two files holds about 20,000 records, which is an hour at five records a second.
const FAILURES_DIVISOR: u64 = 4;

/// The time that a verdict can take beyond `--stall-deadline`, while the engine waits for a proxy, an answer or facts.
const VERDICT_MARGIN: Duration = Duration::from_secs(25);

/// An open journal.
#[derive(Debug)]
pub struct Journal {
    writer: JournalWriter,
    target: JournalTarget,
    /// The number of lines that were lost since writes began to fail. `None` while writing works.
    failing: Option<u64>,
    /// The cause in this journal's notices of loss.
    cause: OutageCause,
    state: Option<StateFile>,
    /// The longest time for which the engine keeps a connection or a failure without a record.
    longest_verdict: Duration,
    counts: Arc<JournalCounts>,
    failures: Option<Box<Journal>>,
    /// The counts of the failure journal, which stay here when it moves to its own thread.
    failure_counts: Option<Arc<JournalCounts>>,
    /// The latest notice of evicted gaps that the failure journal was given.
    admitted_gaps: Option<Outage>,
}

/// Counts for the status and the metrics.
#[derive(Debug, Default)]
pub struct JournalCounts {
    pub written: AtomicU64,
    pub lost: AtomicU64,
    /// The time from which the files have all records. `None` unless the journal is a regular file.
    since: Mutex<Option<Timestamp>>,
    /// Why the journal could not be opened, or why its last write failed.
    error: Mutex<Option<String>>,
    /// The losses that the next notice in the journal will report.
    unwritten: Mutex<Option<Outage>>,
    progress: Mutex<Option<JournalProgress>>,
    restarts: OnceLock<Vec<Outage>>,
    /// The time from the first record of a gap to the last one, with those of earlier daemons.
    gaps: Mutex<Option<Outage>>,
    /// The part of `gaps` that earlier daemons wrote.
    earlier_gaps: OnceLock<Outage>,
    /// The notice of evicted gaps that a failure journal has yet to write.
    evicted_gaps: Mutex<Option<Outage>>,
}

impl JournalCounts {
    pub fn error(&self) -> Option<String> {
        self.error.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the latest times in which no daemon ran.
    pub fn restarts(&self) -> Vec<Outage> {
        self.restarts.get().cloned().unwrap_or_default()
    }

    fn unwritten(&self) -> Option<Outage> {
        self.unwritten.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn add_unwritten(&self, outage: Outage) {
        outage.add_to(&mut self.unwritten.lock().unwrap_or_else(PoisonError::into_inner));
    }

    fn gaps(&self) -> Option<Outage> {
        self.gaps.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn add_gaps(&self, time: Outage) {
        // Older readers ignore a notice that counts nothing.
        Outage { lost: Loss::default(), ..time }.add_to(&mut self.gaps.lock().unwrap_or_else(PoisonError::into_inner));
    }

    /// Subtracts the counts of a notice that was written. The queue may have added more meanwhile.
    fn remove_unwritten(&self, written: &Outage) {
        let mut unwritten = self.unwritten.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(Outage { lost, .. }) = &mut *unwritten {
            lost.events -= written.lost.events;
            lost.records -= written.lost.records;
        }
        unwritten.take_if(|rest| rest.lost.is_zero());
    }

    fn set_error(&self, error: Option<String>) {
        *self.error.lock().unwrap_or_else(PoisonError::into_inner) = error;
    }

    fn since(&self) -> Option<Timestamp> {
        *self.since.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug, thiserror::Error)]
#[error("cannot write the journal {}: {error}; try a file in a writable folder (--journal FILE)", path.display())]
pub struct JournalError {
    path: PathBuf,
    error: io::Error,
}

/// The program that reads stdout has closed the pipe.
#[derive(PartialEq, Eq, Debug)]
pub struct StdoutClosed;

#[derive(Debug)]
enum JournalWriter {
    Stdout(io::Stdout),
    File(RotatingFile),
    /// A file that could not be opened so far. Each write tries again.
    Unopened {
        path: PathBuf,
        limit: u64,
    },
}

impl Journal {
    /// Opens a journal. `size` is the limit for the file and its predecessor (`FILE.1`) together.
    pub fn open(target: JournalTarget, size: u64) -> Result<Self, JournalError> {
        let writer = match &target {
            JournalTarget::Stdout => JournalWriter::Stdout(io::stdout()),
            JournalTarget::File(path) => JournalWriter::File(
                RotatingFile::open(path.clone(), size / 2)
                    .map_err(|error| JournalError { path: path.clone(), error })?,
            ),
        };
        Ok(Self::new(writer, target))
    }

    /// Opens a journal like `open`. If that fails, the journal counts its records as lost until the file can be opened.
    /// Such a journal has no failure journal and is not searched.
    pub fn open_or_retry_later(target: &JournalTarget, size: u64) -> Self {
        Self::open(target.clone(), size).unwrap_or_else(|error| {
            warn!("{error}; tracing goes on, but records are kept only in memory");
            let writer = JournalWriter::Unopened { path: error.path.clone(), limit: size / 2 };
            let journal = Self { failing: Some(0), ..Self::new(writer, target.clone()) };
            journal.counts.set_error(Some(error.to_string()));
            journal
        })
    }

    fn new(writer: JournalWriter, target: JournalTarget) -> Self {
        let journal = Self {
            writer,
            target,
            failing: None,
            cause: OutageCause::Unwritten,
            state: None,
            longest_verdict: VERDICT_MARGIN,
            counts: Arc::default(),
            failures: None,
            failure_counts: None,
            admitted_gaps: None,
        };
        journal.update_since();
        journal
    }

    /// Adds a failure journal, if this journal is a regular file. `size` is the size of this journal.
    #[must_use]
    pub fn with_failure_journal(self, size: u64) -> Self {
        let Some(path) = self.regular_path() else { return self };
        let failures = Self::open(JournalTarget::File(failure_journal(path)), size / FAILURES_DIVISOR)
            .inspect_err(|error| warn!("{error}; failures are kept only as long as all other records"));
        let failures =
            failures.ok().map(|failures| Box::new(Self { cause: OutageCause::FailuresUnwritten, ..failures }));
        Self { failure_counts: failures.as_deref().map(Self::counts), failures, ..self }
    }

    /// Writes the notices that the previous daemon could not write, and takes over its state file. This daemon traces
    /// from `now` on. Only a journal in a regular file has a state file.
    pub fn resume(&mut self, node: &Name, now: Timestamp, stall_deadline: Duration) {
        let Some((mut state, notices)) = self.regular_path().map(|path| StateFile::resume(path, node, now)) else {
            return;
        };
        for notice in notices {
            if notice.cause == OutageCause::GapsWritten {
                self.counts.add_gaps(self.counts.earlier_gaps.get_or_init(|| notice).clone());
                self.admitted_gaps = self.find_evicted_gaps();
                continue;
            }
            warn!("the journal {} lacks records of the previous daemon from {:.0} on", self.target, notice.since);
            self.failures.iter_mut().for_each(|failures| failures.write_or_keep(&notice));
            self.write_or_keep(&notice);
        }
        state.update(JournalProgress { time: now, held_since: Some(now), folded_since: None }, &self.counts);
        self.counts.restarts.get_or_init(|| state.restarts.clone());
        (self.state, self.longest_verdict) = (Some(state), stall_deadline.saturating_add(VERDICT_MARGIN));
    }

    fn write_or_keep(&mut self, notice: &Outage) {
        if !matches!(self.write_some(&[notice.to_line()]), Ok((_, None))) {
            self.counts.add_unwritten(Outage { cause: self.cause, ..notice.clone() });
        }
    }

    /// Returns the files of this journal and of its failure journal, as far as they can be searched.
    pub fn files(&self) -> JournalFiles {
        let part = |journal: &Self| Some((journal.regular_path()?.to_owned(), journal.counts()));
        JournalFiles::new(part(self), self.failures.as_deref().and_then(part))
    }

    /// Returns the path, unless it names a pipe, a device or a link such as `/dev/stdout`.
    fn regular_path(&self) -> Option<&Path> {
        match &self.writer {
            JournalWriter::File(file) if search::is_regular(&file.path) => Some(&file.path),
            JournalWriter::File(_) | JournalWriter::Stdout(_) | JournalWriter::Unopened { .. } => None,
        }
    }

    fn update_since(&self) {
        let since = self.regular_path().map(|path| search::find_beginning(path, clock::wall()));
        *self.counts.since.lock().unwrap_or_else(PoisonError::into_inner) = since;
    }

    /// Returns the latest records of the journal with their times.
    pub fn read_latest(&self, now: Timestamp) -> Vec<(Timestamp, JsonLine)> {
        match &self.writer {
            JournalWriter::Stdout(_) | JournalWriter::Unopened { .. } => Vec::new(),
            JournalWriter::File(file) => read_latest_records(&file.path, now),
        }
    }

    pub fn counts(&self) -> Arc<JournalCounts> {
        Arc::clone(&self.counts)
    }

    /// Writes as many lines of a batch as possible.
    pub fn write(&mut self, lines: &[JsonLine]) -> Result<(), StdoutClosed> {
        self.write_and_count(lines, |_| ())
    }

    /// Writes records, and notes those that are lost for the next notice.
    fn write_records(&mut self, records: &[Arc<OutputRecord>]) -> Result<(), StdoutClosed> {
        let lines: Vec<_> = records.iter().map(|record| JsonLine::clone(record.line())).collect();
        let (counts, cause) = (self.counts(), self.cause);
        self.write_and_count(&lines, |lost| counts.add_unwritten(records[lost].to_outage(cause)))
    }

    /// Passes the position of each lost line to `on_loss`.
    fn write_and_count(&mut self, lines: &[JsonLine], on_loss: impl FnMut(usize)) -> Result<(), StdoutClosed> {
        if lines.is_empty() {
            return Ok(());
        }
        let (written, error) = self.write_some(lines)?;
        let lost = (lines.len() - written) as u64;
        (written..lines.len()).for_each(on_loss);
        self.counts.written.fetch_add(written as u64, Ordering::Relaxed);
        self.counts.lost.fetch_add(lost, Ordering::Relaxed);
        self.log_failure(lost, error);
        Ok(())
    }

    /// Returns the number of written lines, and the error that stopped the write.
    fn write_some(&mut self, lines: &[JsonLine]) -> Result<(usize, Option<io::Error>), StdoutClosed> {
        let file = match &mut self.writer {
            JournalWriter::Stdout(stdout) => return write_to_stdout(stdout, lines),
            JournalWriter::File(file) => file,
            JournalWriter::Unopened { path, limit } => match RotatingFile::open(path.clone(), *limit) {
                Ok(file) => {
                    self.writer = JournalWriter::File(file);
                    return self.write_some(lines);
                }
                Err(error) => return Ok((0, Some(error))),
            },
        };
        let result = file.write(lines);
        let has_deleted = std::mem::take(&mut file.has_deleted);
        if std::mem::take(&mut file.has_rotated) {
            self.update_since();
        }
        if has_deleted {
            self.admit_evicted_gaps();
        }
        Ok(match result {
            Ok(()) => (lines.len(), None),
            Err(PartialWrite { written, error }) => (written, Some(error)),
        })
    }

    /// If records were lost, tries to write their notice.
    fn write_notice(&mut self) -> Result<(), StdoutClosed> {
        let evicted = self.counts.evicted_gaps.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(notice) = evicted {
            self.write_or_keep(&notice);
        }
        if let Some(outage) = self.counts.unwritten()
            && let (_, None) = self.write_some(&[outage.to_line()])?
        {
            self.counts.remove_unwritten(&outage);
        }
        Ok(())
    }

    /// Logs one message when writes begin to fail, and one when they work again. The failed writes in between are only
    /// counted.
    fn log_failure(&mut self, lost: u64, error: Option<io::Error>) {
        match (error, self.failing.take()) {
            (None, None) => {}
            (None, Some(before)) => {
                self.counts.set_error(None);
                info!("writing to the journal {} works again, {before} records were lost", self.target);
            }
            (Some(_), Some(before)) => self.failing = Some(before + lost),
            (Some(error), None) => {
                let target = &self.target;
                let why = format!(
                    "cannot write the journal {target}: {error}; records are lost until this is solved: free disk space, \
                     or choose another file with --journal"
                );
                warn!("{why}");
                self.counts.set_error(Some(why));
                self.failing = Some(lost);
            }
        }
    }
}

impl fmt::Display for JournalTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stdout => f.write_str("-"),
            Self::File(path) => write!(f, "{}", path.display()),
        }
    }
}

/// Returns the number of written lines, and the error that stopped the write.
fn write_to_stdout(stdout: &mut io::Stdout, lines: &[JsonLine]) -> Result<(usize, Option<io::Error>), StdoutClosed> {
    let mut stdout = stdout.lock();
    for (written, line) in lines.iter().enumerate() {
        match stdout.write_all(line.as_bytes()) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Err(StdoutClosed),
            Err(error) => return Ok((written, Some(error))),
        }
    }
    match stdout.flush() {
        Ok(()) => Ok((lines.len(), None)),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Err(StdoutClosed),
        Err(error) => Ok((0, Some(error))),
    }
}

/// The maximum age of the records that the daemon reads back from the journal when it starts. By default,
/// `mesh-tracer why` also looks back this far.
const RECENT: SignedDuration = SignedDuration::from_mins(15);
/// The maximum number of bytes that are read back from the end of each journal file.
const LATEST_BYTES: u64 = 4 << 20;
/// The maximum number of records that are read back from the journal.
const LATEST_RECORDS: usize = 1024;

/// Returns the latest records from before the daemon's restart, in the order in which they were written. A file that
/// cannot be read counts as empty.
fn read_latest_records(path: &Path, now: Timestamp) -> Vec<(Timestamp, JsonLine)> {
    let mut lines = Vec::new();
    for file in [predecessor(path), path.to_owned()] {
        let Ok(text) = read_end(&file) else { continue };
        for line in text.lines() {
            if let Ok(Line::Record(record)) = tracer_api::read_line(line)
                && now.duration_since(record.time).abs() < RECENT
            {
                // Serialize the record again instead of keeping the original line. That line may contain characters
                // that control a terminal, and parsing has removed them from the record.
                lines.push((record.time, record.to_line()));
            }
        }
    }
    lines.split_off(lines.len().saturating_sub(LATEST_RECORDS))
}

/// Returns up to `LATEST_BYTES` from the end of a file, without an incomplete first line.
fn read_end(path: &Path) -> io::Result<String> {
    let file = File::open(path)?;
    let meta = file.metadata()?;
    if !meta.is_file() {
        return Ok(String::new());
    }
    let begin = meta.len().saturating_sub(LATEST_BYTES);
    let mut bytes = vec![0; (meta.len() - begin) as usize];
    file.read_exact_at(&mut bytes, begin)?;
    let text = String::from_utf8_lossy(&bytes).into_owned();
    Ok(if begin == 0 { text } else { text.split_once('\n').map_or_default(|(_, rest)| rest.to_owned()) })
}

/// A file with a limited size. When it is full, it is renamed to `FILE.1`, and a new file is created.
#[derive(Debug)]
struct RotatingFile {
    path: PathBuf,
    file: File,
    len: u64,
    limit: u64,
    /// Whether it is a regular file. Devices and pipes are never rotated or truncated.
    is_regular: bool,
    /// Whether the file ends with an incomplete line.
    is_torn: bool,
    /// Whether the file was rotated since its owner last cleared this field.
    has_rotated: bool,
    /// Whether such a rotation has replaced an older file.
    has_deleted: bool,
    batch: Vec<u8>,
}

/// A failed write. `written` is the number of complete lines that were written before the error.
#[derive(Debug)]
struct PartialWrite {
    written: usize,
    error: io::Error,
}

impl RotatingFile {
    fn open(path: PathBuf, limit: u64) -> io::Result<Self> {
        let file = open_for_append(&path, private_file::MODE)?;
        let meta = file.metadata()?;
        let is_regular = meta.is_file();
        let len = if is_regular { meta.len() } else { 0 };
        let is_torn = len > 0 && last_byte(&path)? != b'\n';
        Ok(Self {
            path,
            file,
            len,
            limit,
            is_regular,
            is_torn,
            has_rotated: false,
            has_deleted: false,
            batch: Vec::new(),
        })
    }

    fn write(&mut self, lines: &[JsonLine]) -> Result<(), PartialWrite> {
        let mut rest = lines;
        while !rest.is_empty() {
            let written = lines.len() - rest.len();
            let count = self.make_room(rest).map_err(|error| PartialWrite { written, error })?;
            let (now, later) = rest.split_at(count);
            self.append(now)
                .map_err(|PartialWrite { written: more, error }| PartialWrite { written: written + more, error })?;
            rest = later;
        }
        Ok(())
    }

    /// Returns how many of the lines fit into the file. If none fits, rotates the file first. A line that exceeds the
    /// limit gets a file of its own.
    fn make_room(&mut self, lines: &[JsonLine]) -> io::Result<usize> {
        if !self.is_regular {
            return Ok(lines.len());
        }
        let mut end = self.len;
        let fit = lines
            .iter()
            .take_while(|line| {
                end += line.len() as u64;
                end <= self.limit
            })
            .count();
        if fit > 0 {
            return Ok(fit);
        }
        if self.len > 0 {
            self.rotate()?;
            return self.make_room(lines);
        }
        Ok(1)
    }

    fn rotate(&mut self) -> io::Result<()> {
        // The new file gets the mode of the old file, so that the same users can read it.
        let mode = self.file.metadata()?.permissions().mode() & 0o777;
        self.has_deleted |= predecessor(&self.path).exists();
        match fs::rename(&self.path, predecessor(&self.path)) {
            // Another program has removed the file.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            renamed => renamed?,
        }
        self.file = open_for_append(&self.path, mode)?;
        self.len = 0;
        self.has_rotated = true;
        self.is_torn = false;
        Ok(())
    }

    fn append(&mut self, lines: &[JsonLine]) -> Result<(), PartialWrite> {
        self.batch.clear();
        if self.is_torn {
            self.batch.push(b'\n');
        }
        let lead = self.batch.len();
        for line in lines {
            self.batch.extend_from_slice(line.as_bytes());
        }
        let (bytes_written, error) = write_partly(&mut self.file, &self.batch);
        let Some(error) = error else {
            self.len += bytes_written as u64;
            self.is_torn = false;
            return Ok(());
        };
        let (written, complete_bytes) = count_complete_lines(lines, bytes_written.saturating_sub(lead));
        let complete_bytes = if bytes_written >= lead { complete_bytes + lead } else { 0 };
        self.len += complete_bytes as u64;
        // Remove the incomplete line. If that fails, the next batch starts with a newline.
        let is_clean = bytes_written == complete_bytes || (self.is_regular && self.file.set_len(self.len).is_ok());
        if !is_clean {
            self.len += (bytes_written - complete_bytes) as u64;
        }
        self.is_torn = !is_clean || (self.is_torn && complete_bytes == 0);
        Err(PartialWrite { written, error })
    }
}

fn open_for_append(path: &Path, mode: u32) -> io::Result<File> {
    private_file::open(path, mode, OpenOptions::new().create(true).append(true))
}

fn last_byte(path: &Path) -> io::Result<u8> {
    let mut file = private_file::open(path, private_file::MODE, OpenOptions::new().read(true))?;
    let mut byte = [0];
    file.seek(SeekFrom::End(-1))?;
    file.read_exact(&mut byte)?;
    Ok(byte[0])
}

/// Returns the number of written bytes, and the error that stopped the write.
fn write_partly(to: &mut impl Write, bytes: &[u8]) -> (usize, Option<io::Error>) {
    let mut bytes_written = 0;
    while bytes_written < bytes.len() {
        match to.write(&bytes[bytes_written..]) {
            Ok(0) => return (bytes_written, Some(io::ErrorKind::WriteZero.into())),
            Ok(count) => bytes_written += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return (bytes_written, Some(error)),
        }
    }
    (bytes_written, None)
}

/// Returns how many lines were written completely, and their total length. `written` is the number of bytes that were
/// written.
fn count_complete_lines(lines: &[JsonLine], written: usize) -> (usize, usize) {
    let mut bytes = 0;
    let count = lines
        .iter()
        .take_while(|line| {
            let fits = bytes + line.len() <= written;
            if fits {
                bytes += line.len();
            }
            fits
        })
        .count();
    (count, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(texts: &[&str]) -> Vec<JsonLine> {
        texts.iter().map(|text| JsonLine::from(format!("{text}\n"))).collect()
    }

    #[test]
    fn keeps_one_rotated_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("journal");
        let mut file = RotatingFile::open(path.clone(), 10).unwrap();
        file.write(&lines(&["1111", "2222", "3333"])).unwrap();
        assert_eq!(fs::read_to_string(predecessor(&path)).unwrap(), "1111\n2222\n");
        assert_eq!(fs::read_to_string(&path).unwrap(), "3333\n");
        file.write(&lines(&["4444", "5555"])).unwrap();
        assert_eq!(fs::read_to_string(predecessor(&path)).unwrap(), "3333\n4444\n");
        assert_eq!(fs::read_to_string(&path).unwrap(), "5555\n");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
    }

    #[test]
    fn writes_a_line_over_the_limit_to_its_own_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("journal");
        let mut file = RotatingFile::open(path.clone(), 6).unwrap();
        file.write(&lines(&["1", "far too long", "2"])).unwrap();
        assert_eq!(fs::read_to_string(predecessor(&path)).unwrap(), "far too long\n");
        assert_eq!(fs::read_to_string(&path).unwrap(), "2\n");
    }

    #[test]
    fn ends_a_line_that_a_crash_left_incomplete() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("journal");
        fs::write(&path, "{\"cut").unwrap();
        RotatingFile::open(path.clone(), 1000).unwrap().write(&lines(&["next"])).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "{\"cut\nnext\n");
    }

    #[test]
    fn counts_only_complete_lines_of_a_partial_write() {
        assert_eq!(count_complete_lines(&lines(&["12", "34"]), 5), (1, 3));
        assert_eq!(count_complete_lines(&lines(&["12", "34"]), 6), (2, 6));
        assert_eq!(count_complete_lines(&lines(&["12", "34"]), 2), (0, 0));
    }
}
