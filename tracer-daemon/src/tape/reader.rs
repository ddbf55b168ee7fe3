//! Reads the inputs of a tape, and checks whether it is complete.

use super::line::TapeLine;
use super::{TapeError, TapeHeader, TapeInput};
use crate::decompressor::Decompressor;
use std::fmt;
use std::io::{self, BufRead, Read};

/// Length in bytes of the longest line that is read. All lines of a tape are shorter, but a file that is not a tape may
/// have no newline at all.
const LONGEST: u64 = 64 << 20;

/// An iterator over the inputs of a tape. After the last input, the method `cut` shows whether the tape is complete.
#[derive(Debug)]
pub struct TapeReader<R: BufRead> {
    from: Decompressor<R>,
    header: TapeHeader,
    lines: u64,
    inputs: u64,
    buffer: Vec<u8>,
    state: ReadState,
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
        let mut from = Decompressor::new(from).map_err(|error| read_error(1, error))?;
        let mut buffer = Vec::new();
        match read_line(&mut from, 1, &mut buffer) {
            Ok(true) => {}
            Ok(false) => {
                let why = "it is incomplete; perhaps the daemon failed to start";
                return Err(TapeError::NoTape(why.to_owned()));
            }
            Err(TapeError::Damaged { line: _, why }) => return Err(TapeError::NoTape(why)),
            Err(error) => return Err(error),
        }
        let header = TapeHeader::from_line(&buffer)?;
        Ok(Self { from, header, lines: 1, inputs: 0, buffer, state: ReadState::Reading })
    }

    pub fn header(&self) -> &TapeHeader {
        &self.header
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
        if self.state != ReadState::Reading {
            return Ok(None);
        }
        // Set `Ended` in advance, so that the iterator ends after any error below. A valid input sets the state back to
        // `Reading`.
        self.state = ReadState::Ended;
        let line = self.lines + 1;
        if !read_line(&mut self.from, line, &mut self.buffer)? {
            self.state = ReadState::Cut(TapeCut { inputs: self.inputs, line });
            return Ok(None);
        }
        self.lines = line;
        let parsed: TapeLine<'_> = tracer_text::read_json(&self.buffer)
            .map_err(|error| TapeError::Damaged { line, why: tracer_text::describe_json_error(&error) })?;
        match parsed.into_input() {
            Ok(input) => {
                self.inputs += 1;
                self.state = ReadState::Reading;
                Ok(Some(input))
            }
            // The last line of a tape has no input. It contains the number of all inputs.
            Err(inputs) if inputs == self.inputs => {
                // Read beyond the last line, because the checksum of the compressed data comes after it.
                self.from.fill_buf().map_err(|error| read_error(line, error))?;
                Ok(None)
            }
            Err(inputs) => {
                let why = format!("the tape has {} inputs instead of {inputs}", self.inputs);
                Err(TapeError::Damaged { line, why })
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

/// Reads a line into the buffer. Returns `false` if the tape ends before the newline.
fn read_line(from: &mut impl BufRead, line: u64, buffer: &mut Vec<u8>) -> Result<bool, TapeError> {
    buffer.clear();
    let read = from.take(LONGEST).read_until(b'\n', buffer);
    read.map_err(|error| read_error(line, error))?;
    if buffer.last() == Some(&b'\n') {
        return Ok(true);
    }
    if buffer.len() as u64 == LONGEST {
        return Err(TapeError::Damaged { line, why: format!("it has more than {LONGEST} bytes") });
    }
    Ok(false)
}

/// Converts an I/O error. An error with an OS code means that the file is `Unreadable`. Any other error comes from the
/// decompressor, and means that the data is `Damaged`.
fn read_error(line: u64, error: io::Error) -> TapeError {
    match error.raw_os_error() {
        Some(_) => TapeError::Unreadable { line, error },
        None => TapeError::Damaged { line, why: error.to_string() },
    }
}
