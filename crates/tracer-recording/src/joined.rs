//! Reads files that were joined with `cat`. Each part may be plain, or compressed with zstd or gzip, and may be cut off.
//!
//! A part that is cut off ends with a mark in the text, so that no reader takes its last line for a whole one.

use flate2::bufread::GzDecoder;
use memchr::{memchr2_iter, memchr3_iter};
use std::fmt;
use std::io::{self, BufRead, ErrorKind, Read};

/// The end of the last line of a compressed part that is cut off.
pub(crate) const CUT_MARK: &[u8] = b"\0(cut off)\n";
/// The end of the last line of a compressed part that cannot be decompressed, if no other part follows.
pub(crate) const DAMAGE_MARK: &[u8] = b"\0(damaged)\n";
/// The beginning of the first line of a tape.
pub(crate) const TAPE_START: &[u8] = br#"{"mesh_tracer_tape":"#;
const RECORD_START: &[u8] = br#"{"version":"v1","time":""#;
const ZSTD: &[u8] = b"\x28\xb5\x2f\xfd";
const GZIP: &[u8] = b"\x1f\x8b\x08";

/// The number of bytes that are read at once.
const CHUNK: usize = 64 << 10;
/// How far a decoder may read into the next part before it fails. A block of zstd has at most 128 KiB.
const LOOK_BACK: usize = 256 << 10;
/// The length of the headers before the first text of a compressed part. That text may be stored as it is.
const HEADERS: usize = 32;
/// The number of broken parts after which the rest is skipped. Each of them may cost a second pass over `LOOK_BACK`.
const MAX_BROKEN: usize = 4096;

/// A reader of the text of all parts.
pub struct JoinedParts<R> {
    /// `None` once reading has been given up.
    part: Option<Part<R>>,
    /// The rest of a mark.
    mark: &'static [u8],
    broken: usize,
}

enum Part<R> {
    Plain(RawWindow<R>),
    Zstd(zstd::Decoder<'static, RawWindow<R>>),
    Gzip(Box<GzDecoder<RawWindow<R>>>),
}

/// The bytes of the file, in pieces that end where another part may begin. A decoder thus returns all text of a cut part
/// before it fails in the next one.
struct RawWindow<R> {
    from: R,
    bytes: Vec<u8>,
    position: usize,
    piece_end: usize,
    /// The position at which the current part began, if it is compressed.
    packed_start: Option<usize>,
    /// The error of `from`, which must not count as damage.
    error: Option<io::Error>,
}

impl<R: Read> JoinedParts<R> {
    pub fn new(from: R) -> Self {
        let window = RawWindow { from, bytes: Vec::new(), position: 0, piece_end: 0, packed_start: None, error: None };
        Self { part: Some(Part::Plain(window)), mark: &[], broken: 0 }
    }

    /// Ends a compressed part. `error` is that of its decoder.
    fn end_part(&mut self, error: Option<io::Error>) -> io::Result<()> {
        let mut window = match self.part.take() {
            None => return Ok(()),
            Some(Part::Plain(window)) => window,
            Some(Part::Zstd(decoder)) => decoder.finish(),
            Some(Part::Gzip(decoder)) => decoder.into_inner(),
        };
        window.error.take().map_or(Ok(()), Err)?;
        if let Some(error) = error {
            self.broken += 1;
            if self.broken > MAX_BROKEN {
                self.mark = DAMAGE_MARK;
                return Ok(());
            }
            let is_cut = window.find_next_part()? || error.kind() == ErrorKind::UnexpectedEof;
            self.mark = if is_cut { CUT_MARK } else { DAMAGE_MARK };
        }
        (window.packed_start, window.piece_end) = (None, window.position);
        self.part = Some(Part::Plain(window));
        Ok(())
    }
}

impl<R: Read> Read for JoinedParts<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.mark.is_empty() && !into.is_empty() {
            let decoded = match &mut self.part {
                None => return Ok(0),
                Some(Part::Zstd(decoder)) => decoder.read(into),
                Some(Part::Gzip(decoder)) => decoder.read(into),
                Some(Part::Plain(window)) => {
                    let Some(magic) = window.match_start(&[ZSTD, GZIP])? else { return window.read_plain(into) };
                    let Some(Part::Plain(mut window)) = self.part.take() else { return Ok(0) };
                    (window.packed_start, window.piece_end) = (Some(window.position), window.position);
                    self.part = Some(match magic {
                        ZSTD => Part::Zstd(zstd::Decoder::with_buffer(window)?.single_frame()),
                        _ => Part::Gzip(Box::new(GzDecoder::new(window))),
                    });
                    continue;
                }
            };
            match decoded {
                Ok(0) | Err(_) => self.end_part(decoded.err())?,
                Ok(count) => return Ok(count),
            }
        }
        self.mark.read(into)
    }
}

impl<R: Read> RawWindow<R> {
    /// Reads more bytes. Returns `false` at the end of the file.
    fn refill(&mut self) -> io::Result<bool> {
        let kept = if self.packed_start.is_some() { LOOK_BACK } else { 0 };
        if self.position > 2 * kept {
            let removed = self.position - kept;
            self.bytes.drain(..removed);
            self.position -= removed;
            self.piece_end = self.piece_end.saturating_sub(removed);
            self.packed_start = self.packed_start.map(|start| start.saturating_sub(removed));
        }
        let length = self.bytes.len();
        self.bytes.append(&mut vec![0; CHUNK]);
        let read = loop {
            match self.from.read(&mut self.bytes[length..]) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                read => break read,
            }
        };
        self.bytes.truncate(length + read.as_ref().map_or(0, |count| *count));
        Ok(read? > 0)
    }

    /// Returns the pattern with which the next bytes begin. Waits only for bytes that can complete a pattern.
    fn match_start(&mut self, patterns: &[&'static [u8]]) -> io::Result<Option<&'static [u8]>> {
        loop {
            let rest = &self.bytes[self.position..];
            let found = patterns.iter().copied().find(|pattern| rest.starts_with(pattern));
            if found.is_some() || !patterns.iter().any(|pattern| pattern.starts_with(rest)) || !self.refill()? {
                return Ok(found);
            }
        }
    }

    /// Returns the bytes up to the next place at which a part may begin.
    fn piece(&mut self) -> &[u8] {
        if self.piece_end <= self.position && self.position < self.bytes.len() {
            let rest = &self.bytes[self.position + 1..];
            let may_begin = |at: &usize| {
                let is_start = |pattern: &&[u8]| rest[*at..].starts_with(pattern) || pattern.starts_with(&rest[*at..]);
                [ZSTD, GZIP, TAPE_START, RECORD_START].iter().any(is_start)
            };
            let found = match self.packed_start {
                Some(_) => memchr3_iter(ZSTD[0], GZIP[0], b'{', rest).find(may_begin),
                None => memchr2_iter(ZSTD[0], GZIP[0], rest).find(may_begin),
            };
            self.piece_end = self.position + 1 + found.unwrap_or(rest.len());
        }
        &self.bytes[self.position..self.piece_end.max(self.position)]
    }

    fn read_plain(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.piece().read(into)?;
        self.position += count;
        Ok(count)
    }

    /// Moves to the part that follows a broken one. Returns `false` if there is none.
    fn find_next_part(&mut self) -> io::Result<bool> {
        let start = self.packed_start.unwrap_or(self.position);
        self.position = (start + 1).max(self.position.saturating_sub(LOOK_BACK)).min(self.bytes.len());
        let mut skipped = self.position - start;
        loop {
            let patterns = [ZSTD, GZIP, TAPE_START, RECORD_START];
            if self.match_start(&patterns[..if skipped < HEADERS { 2 } else { 4 }])?.is_some() {
                return Ok(true);
            }
            self.piece_end = self.position;
            let count = self.piece().len();
            if count == 0 {
                return Ok(false);
            }
            self.position += count;
            skipped += count;
        }
    }
}

impl<R: Read> BufRead for RawWindow<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.position == self.bytes.len()
            && let Err(error) = self.refill()
        {
            self.error = Some(error);
        }
        Ok(self.piece())
    }

    fn consume(&mut self, count: usize) {
        self.position += count;
    }
}

impl<R: Read> Read for RawWindow<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.fill_buf()?;
        self.read_plain(into)
    }
}

impl<R> fmt::Debug for JoinedParts<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinedParts").field("broken", &self.broken).finish_non_exhaustive()
    }
}

/// Returns whether a line is the last one of a compressed part that is cut off or damaged.
pub fn is_broken_end(line: &[u8]) -> bool {
    [CUT_MARK, DAMAGE_MARK].iter().any(|mark| line.trim_ascii_end().ends_with(mark.trim_ascii_end()))
}

/// Returns whether a compressed part may begin somewhere in these bytes.
pub fn has_compressed_part(bytes: &[u8]) -> bool {
    memchr2_iter(ZSTD[0], GZIP[0], bytes).any(|at| [ZSTD, GZIP].iter().any(|magic| bytes[at..].starts_with(magic)))
}
