//! Opens the files of a journal, and finds its lines. Another program may have compressed it, converted it to UTF-16,
//! changed its line ends, put a prefix on each line, or joined it with other journals.

use anyhow::anyhow;
use memchr::{memchr2_iter, memmem};
use std::fs::{File, TryLockError};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::{fmt, iter};
use tracer_api::{Gap, Outage, OutageCause};
use tracer_istio::gap::GapKind;
use tracer_objects::{ByteStream, open_text};
use tracer_program::exit::CommandError;
use tracer_recording::joined::JoinedParts;
use tracer_recording::journal::{STATE_SIZE, failure_journal, predecessor, state_file};
use tracer_recording::lines::trim_line;
use tracer_system::file_id::FileId;

/// The maximum size of a journal after decompression. It is never in memory as a whole.
pub(super) const MAX_BYTES: u64 = 16 << 30;
/// The maximum length of a line, in bytes. The daemon never writes such a long line. A longer line is split, and its
/// parts count as invalid lines.
pub(super) const MAX_LINE: usize = 16 << 20;
/// The maximum length of a prefix, in bytes and in words. The longest usual one is that of a container runtime's log,
/// `TIME stdout F`, after the name of a pod. Text in the middle of a log message is never taken for a record.
const MAX_PREFIX: usize = 512;
const MAX_PREFIX_WORDS: usize = 4;
/// The extensions of compressed files.
const COMPRESSED: [&str; 2] = ["gz", "zst"];

/// The beginning of every line that a daemon writes.
static HEAD: LazyLock<memmem::Finder<'static>> = LazyLock::new(|| memmem::Finder::new(r#"{"version":"v1","time":""#));

/// The files that were opened so far. A glob names a journal's other files too, and each must be read once.
#[derive(Debug, Default)]
pub(super) struct OpenedFiles(Vec<FileId>);

/// The files of one journal, each with its path.
#[derive(Debug)]
pub(super) struct JournalSet {
    pub(super) current: (PathBuf, File),
    /// `FILE.1`
    pub(super) previous: Option<(PathBuf, File)>,
    /// `FILE.failures.1` and `FILE.failures`
    pub(super) failures: Vec<(PathBuf, File)>,
}

impl OpenedFiles {
    /// Opens a journal. Returns `None` if its file was opened before, or is a state file.
    pub(super) fn open_set(&mut self, path: &Path, with_failures: bool) -> Result<Option<JournalSet>, CommandError> {
        if is_state_file(path) {
            return Ok(None);
        }
        let Some(current) = self.open(path.to_owned()).map_err(|error| journal_error(path, &error))? else {
            return Ok(None);
        };
        // If the journal was rotated since the `open` above, `FILE.1` is the file that is already open.
        let mut open_other = |path: PathBuf| match self.open(path.clone()) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Err(journal_error(&path, &error)),
            opened => Ok(opened.ok().flatten()),
        };
        let (previous, mut failures) = (open_other(predecessor(path))?, Vec::new());
        if with_failures {
            failures.extend(open_other(predecessor(&failure_journal(path)))?);
            failures.extend(open_other(failure_journal(path))?);
        }
        Ok(Some(JournalSet { current, previous, failures }))
    }

    /// Returns the lines of a journal's state file, or of the state file at `path`. Call it before `open_set`: an older
    /// state admits at least as much.
    pub(super) fn read_state(&mut self, path: &Path) -> Result<Vec<String>, CommandError> {
        // The original may have grown since it was compressed, so its end is not that of the copy.
        let is_copy = uncompressed(path) != path && uncompressed(path).exists();
        let path = if is_state_file(path) { path.to_owned() } else { find_state_file(&to_journal(path)) };
        let failed = |error| journal_error(&path, &error);
        let opened = path.is_file().then(|| self.open(path.clone())).transpose().map_err(failed)?;
        let Some((_, file)) = opened.flatten() else { return Ok(Vec::new()) };
        let is_running = matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
        let mut text = Vec::new();
        open_journal_text(&file).and_then(|own| own.take(STATE_SIZE as u64).read_to_end(&mut text)).map_err(failed)?;
        let to_line = |line: &[u8]| match Outage::from_line(line) {
            // A running daemon will write what it holds, as one that stops does. Only its folds take long.
            Some(outage @ Outage { cause: OutageCause::Unfinished, .. }) if is_running => {
                Outage { cause: OutageCause::Stopped, ..outage }.to_line().trim_end().to_owned()
            }
            _ => String::from_utf8_lossy(line).into_owned(),
        };
        let is_end =
            |line: &str| Outage::from_line(line.as_bytes()).is_some_and(|own| own.cause == OutageCause::Stopped);
        Ok(split_lines(&text).map(to_line).filter(|line| !(is_copy && is_end(line))).collect())
    }

    fn open(&mut self, path: PathBuf) -> io::Result<Option<(PathBuf, File)>> {
        let file = File::open(&path)?;
        let id = FileId::of(&file)?;
        let is_new = !self.0.contains(&id);
        self.0.push(id);
        Ok(is_new.then_some((path, file)))
    }
}

/// Returns the path that a file had before it was compressed.
pub(super) fn uncompressed(path: &Path) -> PathBuf {
    let is_compressed = path.extension().is_some_and(|own| COMPRESSED.iter().any(|known| own == *known));
    if is_compressed { path.with_extension("") } else { path.to_owned() }
}

/// Returns the path of a journal's state file, which may be compressed.
pub(super) fn find_state_file(journal: &Path) -> PathBuf {
    let plain = state_file(journal);
    let compressed = COMPRESSED.map(|own| plain.with_extension(format!("state.{own}")));
    compressed.into_iter().find(|path| path.is_file() && !plain.exists()).unwrap_or(plain)
}

/// Returns the path that a file had before a rotation.
pub(super) fn unrotated(path: &Path) -> PathBuf {
    if path.extension().is_some_and(|extension| extension == "1") { path.with_extension("") } else { path.to_owned() }
}

pub(super) fn is_failure_journal(path: &Path) -> bool {
    unrotated(&uncompressed(path)).extension().is_some_and(|extension| extension == "failures")
}

/// Returns the journal to which a failure journal belongs. Any other path only loses its `.gz` or `.zst`.
pub(super) fn to_journal(path: &Path) -> PathBuf {
    if is_failure_journal(path) { unrotated(&uncompressed(path)).with_extension("") } else { uncompressed(path) }
}

fn is_state_file(path: &Path) -> bool {
    let has_size = || path.metadata().is_ok_and(|metadata| [0, STATE_SIZE as u64].contains(&metadata.len()));
    path.extension().is_some_and(|extension| extension == "state") && has_size()
}

/// Returns whether each journal has a failure journal. Only daemons that watch all requests of a connection write one.
pub(super) fn has_failure_journals(paths: &[PathBuf]) -> bool {
    paths
        .iter()
        .all(|path| is_failure_journal(path) || is_state_file(path) || failure_journal(&unrotated(path)).is_file())
}

/// Returns a gap for each journal without a line, as after a failed copy. A failure journal may be empty, and so may
/// one of the two files of a rotation. Pipes are not checked, because they can be read only once.
pub(crate) fn find_empty_journals(paths: &[PathBuf]) -> impl Iterator<Item = Gap> {
    let is_blank = |path: &Path| {
        let is_space = |byte: io::Result<u8>| byte.is_ok_and(|byte| byte.is_ascii_whitespace());
        let open = || open_journal_text(&File::open(path)?);
        path.is_file() && open().is_ok_and(|text| text.bytes().all(is_space))
    };
    let is_empty = move |path: &Path| {
        let set = [unrotated(path), predecessor(path)];
        !is_failure_journal(path)
            && !is_state_file(path)
            && is_blank(path)
            && set.iter().all(|file| !file.exists() || is_blank(file))
    };
    // The copy of a pipe has a name that the user does not know, so the gap also has its position.
    (1..).zip(paths).filter(move |(_, path)| is_empty(path)).map(|(number, path)| {
        Gap::new(GapKind::NoEvidence, format!("journal {number} of {} is empty: {}", paths.len(), path.display()))
    })
}

/// Returns the text of a file from its current position.
pub(super) fn open_journal_text(file: &File) -> io::Result<ByteStream<'static>> {
    let limit = MAX_BYTES.saturating_add(file.metadata()?.len());
    open_text(JoinedParts::new(file.try_clone()?.take(limit)), limit - 1)
}

/// Returns the lines that are not blank, without their prefixes.
pub(super) fn split_lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut start = 0;
    let lines = memchr2_iter(b'\n', b'\r', text).chain([text.len()]).map(move |end| {
        let line = &text[start..end];
        start = end + 1;
        remove_prefix(trim_line(line))
    });
    lines.filter(|line| !line.is_empty()).flat_map(split_glued)
}

/// Splits a line in which a journal follows the last bytes of another one.
fn split_glued(mut line: &[u8]) -> impl Iterator<Item = &[u8]> {
    let find_next = |line: &[u8]| Some(HEAD.find(line.get(1..)?)? + 1);
    let is_glued = find_next(line).is_some() && tracer_api::read_line(&String::from_utf8_lossy(line)).is_err();
    iter::from_fn(move || {
        let end = is_glued.then(|| find_next(line)).flatten().unwrap_or(line.len());
        line.split_off(..end).filter(|first| !first.is_empty())
    })
}

pub(super) fn journal_error(path: &Path, error: &io::Error) -> CommandError {
    let path = path.display();
    CommandError::input(anyhow!("cannot read the journal {path}: {error}; try a file that `run --journal FILE` wrote"))
}

/// Removes what `kubectl logs --timestamps --prefix`, stern, a container runtime or grep put before a record.
fn remove_prefix(line: &[u8]) -> &[u8] {
    let start = line.iter().take(MAX_PREFIX).position(|byte| matches!(byte, b'{' | b'"')).unwrap_or_default();
    let (prefix, rest) = line.split_at(start);
    let words = prefix.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    // Binary bytes are what damage leaves of other lines.
    let is_text = str::from_utf8(prefix).is_ok() && !prefix.contains(&0);
    if rest.starts_with(b"{") && is_text && words.count() <= MAX_PREFIX_WORDS { rest } else { line }
}

/// Returns the error for a journal with a compressed part that is cut off or damaged.
pub(super) fn broken_part_error(journal: impl fmt::Display) -> CommandError {
    CommandError::input(anyhow!(
        "cannot read all of the journal {journal}: its compressed data is cut off or damaged; try another copy"
    ))
}

/// Returns the error for a journal that has lines, but not one record. Such a file does not show that nothing happened.
pub(super) fn no_record_error(journal: impl fmt::Display) -> CommandError {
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
