//! Streams of records: from a journal (which may still grow), from stdin, and from a replayed tape.

use super::journal_text::{ConvertedJournal, MAX_LINE, no_record_error, remove_prefix};
use super::older_failures::OlderFailures;
use super::{SourceLine, StreamEnd, StreamItem};
use anyhow::anyhow;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::mem;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, SystemTime};
use tokio::sync::mpsc::{Receiver, channel};
use tracer_program::exit::CommandError;
use tracer_recording::journal::predecessor;
use tracer_recording::replay::Replay;
use tracer_recording::tape::TapeReader;
use tracer_system::file_id::FileId;

/// The interval at which a stream checks the journal for new lines, if `follow` is set (as by `observe --follow`).
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The number of lines after which a stream yields to other tasks, such as the one that waits for signals. Reading a
/// file does not yield by itself.
const LINES_PER_TURN: u32 = 256;
/// The number of lines that the thread of `StdinStream` may read ahead.
const CHANNEL_LINES: usize = 256;

/// The lines of a journal. The stream first reads the predecessor (`FILE.1`, the file that was rotated out), and then
/// `FILE` itself. With `follow`, the stream continues in the new file after a rotation.
#[derive(Debug)]
pub(crate) struct JournalStream {
    path: PathBuf,
    /// The lines that come before those of the journal.
    older_failures: Box<OlderFailures>,
    file: JournalFile,
    /// The predecessor, until it is read to its end.
    previous: Option<JournalFile>,
    /// The id of the file that was read before `file`. That older file may now have the name `FILE.1`. With this id,
    /// the stream recognizes the older file and does not read it again.
    read_before: Option<JournalId>,
    follow: bool,
    is_backlog_read: bool,
    /// A line whose end is not written yet.
    partial: Vec<u8>,
    line_count: u32,
    content: JournalContent,
}

/// What the lines of a journal have been so far.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum JournalContent {
    Empty,
    OnlyInvalid,
    Records,
}

#[derive(Debug)]
struct JournalFile {
    reader: BufReader<File>,
    /// The text of the file, if `reader` does not return it directly.
    converted: Option<ConvertedJournal>,
    id: JournalId,
}

/// The inode and the creation time of a file. The inode alone is not enough, because a new file can reuse the inode of
/// a deleted file.
type JournalId = (FileId, Option<SystemTime>);

/// The lines of stdin, as they arrive.
#[derive(Debug)]
pub(crate) struct StdinStream {
    lines: Receiver<io::Result<Vec<u8>>>,
    is_backlog_returned: bool,
    content: JournalContent,
}

/// The records from the replay of a tape.
#[derive(Debug)]
pub(crate) struct TapeStream {
    path: PathBuf,
    replay: Box<Replay<TapeReader<BufReader<File>>>>,
    damage: Option<String>,
    line_count: u32,
}

impl JournalStream {
    pub(super) fn open(path: &Path, follow: bool, with_failures: bool) -> Result<Self, CommandError> {
        let read_error = |error: io::Error| {
            let path = path.display();
            CommandError::input(anyhow!(
                "cannot read the journal {path}: {error}; try a file that `run --journal FILE` wrote"
            ))
        };
        let file = JournalFile::open(path).map_err(read_error)?;
        // If the journal was rotated since the `open` above, `FILE.1` is the file that is already open. Comparing the
        // ids avoids reading it twice.
        let previous = JournalFile::open(&predecessor(path)).ok().filter(|previous| previous.id != file.id);
        let oldest = previous.as_ref().unwrap_or(&file);
        let older_failures = (with_failures && oldest.converted.is_none())
            .then(|| OlderFailures::open(path, oldest.reader.get_ref()))
            .transpose()
            .map_err(read_error)?;
        Ok(Self {
            path: path.to_owned(),
            older_failures: Box::new(older_failures.unwrap_or_default()),
            file,
            read_before: previous.as_ref().map(|previous| previous.id),
            previous,
            follow,
            is_backlog_read: false,
            partial: Vec::new(),
            line_count: 0,
            content: JournalContent::Empty,
        })
    }

    /// Returns the next item. This is cancel safe: an incomplete line stays in `partial`.
    pub(super) async fn next(&mut self) -> Result<StreamItem, CommandError> {
        loop {
            self.line_count += 1;
            if self.line_count.is_multiple_of(LINES_PER_TURN) {
                tokio::task::yield_now().await;
            }
            if let Some(line) = self.older_failures.next_line().map_err(|error| self.read_error(&error))? {
                self.partial = line;
                return Ok(self.take_line());
            }
            let file = self.previous.as_mut().unwrap_or(&mut self.file);
            let limit = (MAX_LINE - self.partial.len()) as u64;
            let reader: &mut (dyn BufRead + Send) = match &mut file.converted {
                Some(ConvertedJournal(text)) => text,
                None => &mut file.reader,
            };
            let read = reader.take(limit).read_until(b'\n', &mut self.partial);
            let count = read.map_err(|error| self.read_error(&error))?;
            if self.partial.ends_with(b"\n") && self.older_failures.has_returned(&self.partial) {
                self.partial.clear();
                continue;
            }
            if self.partial.last() == Some(&b'\n') || self.partial.len() == MAX_LINE {
                return Ok(self.take_line());
            }
            if count > 0 {
                continue;
            }
            let has_next_file = self.previous.take().is_some();
            if !has_next_file && self.reopen_if_rotated()? {
                continue;
            }
            if (has_next_file || !self.follow) && !self.partial.is_empty() {
                return Ok(self.take_line());
            }
            if has_next_file {
                continue;
            }
            if !self.follow && self.content == JournalContent::OnlyInvalid {
                return Err(no_record_error(self.path.display()));
            }
            if !self.is_backlog_read {
                self.is_backlog_read = true;
                return Ok(StreamItem::BacklogEnd);
            }
            if !self.follow {
                return Ok(StreamItem::End(StreamEnd::Complete));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn take_line(&mut self) -> StreamItem {
        let line = self.content.parse_line(&self.partial);
        self.partial.clear();
        line
    }

    /// Opens the new file if the journal was rotated or truncated. Returns whether a file was opened. The old file
    /// moves to `self.previous`, because it may have received more lines just before the rotation. The method `next`
    /// reads these lines first.
    fn reopen_if_rotated(&mut self) -> Result<bool, CommandError> {
        if !self.follow {
            return Ok(false);
        }
        let (Ok(id), Ok(metadata)) = (FileId::at(&self.path), fs::metadata(&self.path)) else { return Ok(false) };
        let position = io::Seek::stream_position(&mut self.file.reader).map_err(|error| self.read_error(&error))?;
        if id == self.file.id.0 && metadata.len() >= position {
            return Ok(false);
        }
        // If the journal was rotated twice since the last check, `FILE.1` is a file that this stream has not read yet.
        // Continue with that file instead of `FILE`.
        let is_new = |file: &JournalFile| ![Some(self.file.id), self.read_before].contains(&Some(file.id));
        let skipped = JournalFile::open(&predecessor(&self.path)).ok().filter(is_new);
        let next = match skipped {
            Some(file) if id != self.file.id.0 => file,
            _ => JournalFile::open(&self.path).map_err(|error| self.read_error(&error))?,
        };
        self.read_before = Some(self.file.id);
        self.previous = Some(mem::replace(&mut self.file, next));
        Ok(true)
    }

    fn read_error(&self, error: &io::Error) -> CommandError {
        let why = anyhow!("cannot read the journal {}: {error}", self.path.display());
        if self.file.converted.is_some() { CommandError::input(why) } else { CommandError::unavailable(why) }
    }
}

impl JournalContent {
    fn parse_line(&mut self, line: &[u8]) -> StreamItem {
        let line = SourceLine::new(String::from_utf8_lossy(remove_prefix(line)).trim_end().to_owned());
        if line.parsed.is_ok() {
            *self = Self::Records;
        } else if *self == Self::Empty && !line.text.is_empty() {
            *self = Self::OnlyInvalid;
        }
        StreamItem::Line(line)
    }
}

impl StdinStream {
    /// Starts a thread that reads stdin. A read from stdin blocks and cannot be cancelled, so it must not run in an
    /// async task.
    pub(super) fn open() -> Result<Self, CommandError> {
        let (sender, lines) = channel(CHANNEL_LINES);
        let read = move || {
            // A pipe from `kubectl logs -f` has no end, so its size has no limit.
            let mut stdin = match tracer_objects::open_text(io::stdin(), u64::MAX) {
                Ok(stdin) => stdin,
                Err(error) => return drop(sender.blocking_send(Err(error))),
            };
            loop {
                let mut line = Vec::new();
                let read = (&mut stdin).take(MAX_LINE as u64).read_until(b'\n', &mut line);
                let has_ended = matches!(read, Ok(0));
                let has_failed = read.is_err();
                if has_ended || sender.blocking_send(read.map(|_| line)).is_err() || has_failed {
                    return;
                }
            }
        };
        thread::Builder::new().name("stdin".to_owned()).spawn(read).map_err(CommandError::unavailable)?;
        Ok(Self { lines, is_backlog_returned: false, content: JournalContent::Empty })
    }

    /// Returns the next item. This is cancel safe.
    pub(super) async fn next(&mut self) -> Result<StreamItem, CommandError> {
        Ok(match self.lines.recv().await {
            Some(Ok(line)) => self.content.parse_line(&line),
            Some(Err(error)) => {
                return Err(CommandError::unavailable(anyhow!("cannot read the records from stdin: {error}")));
            }
            None if self.content == JournalContent::OnlyInvalid => return Err(no_record_error("on stdin")),
            None if self.is_backlog_returned => StreamItem::End(StreamEnd::Complete),
            None => {
                self.is_backlog_returned = true;
                StreamItem::BacklogEnd
            }
        })
    }
}

/// Returns whether a path stands for stdin.
pub(super) fn is_stdin(path: &Path) -> bool {
    path.as_os_str() == "-"
}

impl JournalFile {
    fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let (id, created) = (FileId::of(&file)?, file.metadata()?.created().ok());
        Ok(Self { converted: ConvertedJournal::open(&file)?, reader: BufReader::new(file), id: (id, created) })
    }
}

impl TapeStream {
    pub(super) fn open(path: &Path) -> Result<Self, CommandError> {
        let read_error = |error| {
            let path = path.display();
            CommandError::input(anyhow!(
                "cannot read the tape {path}: {error}; try a file that `run --tape FILE` wrote"
            ))
        };
        let file = File::open(path).map_err(read_error)?;
        let reader = TapeReader::open(BufReader::new(file))
            .map_err(|error| CommandError::input(anyhow!("{}: {error}", path.display())))?;
        let header = reader.header().clone();
        let replay = Box::new(Replay::new(&header, reader));
        Ok(Self { path: path.to_owned(), replay, damage: None, line_count: 0 })
    }

    /// Returns the next item. This is cancel safe, because the only `await` comes before a record is taken from the
    /// replay.
    pub(super) async fn next(&mut self) -> StreamItem {
        self.line_count += 1;
        if self.line_count.is_multiple_of(LINES_PER_TURN) {
            tokio::task::yield_now().await;
        }
        for record in &mut *self.replay {
            match record {
                Ok(record) => return StreamItem::Line(SourceLine::new(record.line().trim_end().to_owned())),
                // The tape is damaged here. Continue, because the replay can still return records of flows that began
                // earlier on the tape.
                Err(error) => self.damage = Some(format!("{}: {error}", self.path.display())),
            }
        }
        let undamaged_end = || self.replay.inputs().cut().map_or(StreamEnd::Complete, StreamEnd::TapeCut);
        StreamItem::End(self.damage.take().map_or_else(undamaged_end, StreamEnd::TapeDamaged))
    }
}
