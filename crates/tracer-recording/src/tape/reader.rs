//! Reads the inputs of a tape, and finds the next tape in a file that joins several.

use super::line::TapeLine;
use super::{HeaderVersion, TapeError, TapeHeader, TapeInput};
use crate::joined::{CUT_MARK, DAMAGE_MARK, TAPE_START};
use crate::lines::{read_line, trim_line};
use crate::unpacked::{UnpackedText, unpack_file};
use memchr::memmem;
use std::fmt;
use std::io::BufRead;
use tracer_text::{describe_json_error, read_json};

/// Length in bytes of the longest line that is read. All lines of a tape are shorter, but a file that is not a tape may
/// have no newline at all.
const LONGEST: usize = 64 << 20;
/// The number of lines in which a tape is searched if the file does not begin with one.
const MAX_FOREIGN_LINES: u64 = 100_000;

/// An iterator over the inputs of a tape. After the last input, the method `cut` shows whether the tape is complete.
#[derive(Debug)]
pub struct TapeReader<R: BufRead> {
    lines: TapeLines<R>,
    header: TapeHeader,
    has_later_requests: bool,
    inputs: u64,
    state: ReadState,
    /// The reason why something before this tape could not be read.
    skipped: Option<TapeError>,
}

/// The place where an incomplete tape ends. Possible causes are a full disk, a killed daemon and a truncated copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TapeCut {
    /// The number of inputs before the cut.
    pub inputs: u64,
    /// The number of the line that is incomplete or missing, counted from 1.
    pub line: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ReadState {
    Reading,
    Cut(TapeCut),
    Ended,
}

/// The lines of a file with tapes.
#[derive(Debug)]
struct TapeLines<R> {
    from: UnpackedText<R>,
    /// The number of the current line.
    number: u64,
    line: Vec<u8>,
}

impl fmt::Display for TapeCut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { inputs, line } = self;
        write!(
            f,
            "the tape ends early, in line {line} after {inputs} inputs; flows that were still open have only a preliminary verdict"
        )
    }
}

impl<R: BufRead> TapeReader<R> {
    pub fn open(from: R) -> Result<Self, TapeError> {
        let mut lines = TapeLines { from: unpack_file(from), number: 0, line: Vec::new() };
        let header = match lines.advance() {
            Ok(true) => TapeHeader::from_line(trim_line(&lines.line)),
            Ok(false) => Err(TapeError::NoTape("it is incomplete; perhaps the daemon failed to start".to_owned())),
            Err(TapeError::Damaged { line: _, why }) => return Err(TapeError::NoTape(why)),
            Err(error) => return Err(error),
        };
        match header {
            Ok(header) => Ok(Self::new(lines, header, None)),
            Err(error) => Self::search(lines, Some(error)).unwrap_or_else(|| Err(TapeError::NoTape(String::new()))),
        }
    }

    /// Returns the tape that follows this one in the same file. Call it once the iterator has ended.
    pub fn open_next(self) -> Option<Result<Self, TapeError>> {
        Self::search(self.lines, None)
    }

    fn new(mut lines: TapeLines<R>, header: TapeHeader, skipped: Option<TapeError>) -> Self {
        let has_later_requests =
            read_json(trim_line(&lines.line)).is_ok_and(|HeaderVersion { mesh_tracer_tape }| mesh_tracer_tape >= 4);
        lines.number = 1;
        Self { lines, header, has_later_requests, inputs: 0, state: ReadState::Reading, skipped }
    }

    /// Returns the first tape from the current line on. If there is none, returns the first error.
    fn search(mut lines: TapeLines<R>, mut skipped: Option<TapeError>) -> Option<Result<Self, TapeError>> {
        let is_foreign = matches!(skipped, Some(TapeError::NoTape(_)));
        loop {
            if let Some(start) = lines.find_header() {
                lines.line.drain(..start);
                match TapeHeader::from_line(trim_line(&lines.line)) {
                    Ok(header) if lines.is_whole() => {
                        return Some(Ok(Self::new(
                            lines,
                            header,
                            skipped.map(|error| TapeError::Skipped(error.into())),
                        )));
                    }
                    Ok(_) => skipped = skipped.or(Some(TapeError::NoTape("it is incomplete".to_owned()))),
                    Err(error) => skipped = skipped.or(Some(error)),
                }
            }
            match lines.advance() {
                // Without this limit, the search would never end in a device such as /dev/urandom.
                Ok(_) if lines.number > MAX_FOREIGN_LINES && is_foreign => return skipped.map(Err),
                Err(error) => return Some(Err(skipped.unwrap_or(error))),
                Ok(_) if lines.line.is_empty() => return skipped.map(Err),
                Ok(_) => {}
            }
        }
    }

    pub fn header(&self) -> &TapeHeader {
        &self.header
    }

    /// Returns whether the recording daemon watched more than the first request of a connection.
    pub fn has_later_requests(&self) -> bool {
        self.has_later_requests
    }

    /// Returns the place where the tape is cut, or `None` if it is complete. The result is valid once the iterator has
    /// ended.
    pub fn cut(&self) -> Option<TapeCut> {
        match self.state {
            ReadState::Cut(cut) => Some(cut),
            ReadState::Reading | ReadState::Ended => None,
        }
    }

    fn read(&mut self) -> Result<Option<TapeInput>, TapeError> {
        self.skipped.take().map_or(Ok(()), Err)?;
        if self.state != ReadState::Reading {
            return Ok(None);
        }
        // Set `Ended` in advance, so that the iterator ends after any error below. A valid input sets the state back to
        // `Reading`.
        self.state = ReadState::Ended;
        let is_whole = self.lines.advance()?;
        let line = self.lines.number;
        let damaged = |why| Err(TapeError::Damaged { line, why });
        match TapeLine::parse(trim_line(&self.lines.line)).map(TapeLine::into_input) {
            Ok(Ok(input)) if is_whole => {
                self.inputs += 1;
                self.state = ReadState::Reading;
                Ok(Some(input))
            }
            // The last line of a tape has no input. It contains the number of all inputs.
            Ok(Err(inputs)) if is_whole && inputs == self.inputs => self.lines.check_end().map(|()| None),
            Ok(Err(inputs)) if is_whole => damaged(format!("the tape has {} inputs instead of {inputs}", self.inputs)),
            Err(error) if is_whole && self.lines.find_header().is_none() => damaged(describe_json_error(&error)),
            _ => {
                self.state = ReadState::Cut(TapeCut { inputs: self.inputs, line });
                Ok(None)
            }
        }
    }
}

impl<R: BufRead> Iterator for TapeReader<R> {
    type Item = Result<TapeInput, TapeError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read().transpose()
    }
}

impl<R: BufRead> TapeLines<R> {
    /// Reads the next line that is not blank. Returns `false` if the line is cut off, or missing.
    fn advance(&mut self) -> Result<bool, TapeError> {
        self.number += 1;
        let line = self.number;
        loop {
            self.line.clear();
            let has_end = read_line(&mut self.from, LONGEST, &mut self.line)
                .map_err(|error| TapeError::Unreadable { line, error })?;
            if self.line.len() == LONGEST {
                return Err(TapeError::Damaged { line, why: format!("it has more than {LONGEST} bytes") });
            }
            if self.line.ends_with(DAMAGE_MARK) {
                return Err(TapeError::Damaged { line, why: "it cannot be decompressed".to_owned() });
            }
            if !has_end || !trim_line(&self.line).is_empty() {
                return Ok(self.is_whole());
            }
        }
    }

    fn is_whole(&self) -> bool {
        matches!(self.line.last(), Some(b'\n' | b'\r')) && !self.line.ends_with(CUT_MARK)
    }

    /// Returns where the header of a tape begins in the current line. It may follow the last bytes of a cut tape.
    fn find_header(&self) -> Option<usize> {
        let has_version = |at: &usize| self.line.get(at + TAPE_START.len()).is_some_and(u8::is_ascii_digit);
        let found = memmem::rfind_iter(&self.line, TAPE_START).find(has_version);
        found.or_else(|| read_json::<HeaderVersion>(trim_line(&self.line)).is_ok().then_some(0))
    }

    fn begins_with_header(&self) -> bool {
        self.find_header().is_some_and(|start| trim_line(&self.line[..start]).is_empty())
    }

    /// Fails unless the file ends after the current line, or another tape follows.
    fn check_end(&mut self) -> Result<(), TapeError> {
        self.advance()?;
        // A tape that lacks only the checksum after its last line is complete.
        if self.line == CUT_MARK {
            self.advance()?;
            if self.line.is_empty() {
                return Ok(());
            }
        } else if trim_line(&self.line).is_empty() || self.begins_with_header() {
            return Ok(());
        }
        Err(TapeError::Damaged {
            line: self.number,
            why: "something other than a whole tape follows its end".to_owned(),
        })
    }
}
