//! Reads the questions of `explain --batch` and `impact --calls`. Each line asks about one call.

use anyhow::anyhow;
use std::io::{self, BufReader, Read};
use tracer_api::{BatchError, BatchQuestion, InvalidQuestion};
use tracer_program::exit::CommandError;
use tracer_recording::lines::{read_line, trim_line};

/// The maximum length of a question in bytes.
const MAX_QUESTION: usize = 1 << 20;

/// An iterator over the questions of a batch. For an invalid line, it yields a `BatchError` and continues, so that the
/// caller can print the error in place of that line's answer.
pub(super) struct QuestionReader<R> {
    lines: BufReader<R>,
    line: Vec<u8>,
    number: u64,
    invalid: u64,
    first_invalid: Option<u64>,
}

impl<R: Read> QuestionReader<R> {
    pub(super) fn new(questions: R) -> Self {
        Self { lines: BufReader::new(questions), line: Vec::new(), number: 0, invalid: 0, first_invalid: None }
    }

    /// Returns `true` if the read buffer holds no further question. In that case, flush the answers before reading on:
    /// the program that sends the questions may be waiting for the answers before it sends more.
    pub(super) fn is_drained(&self) -> bool {
        self.lines.buffer().trim_ascii().is_empty()
    }

    /// Counts a question that cannot be answered.
    pub(super) fn count_invalid(&mut self) {
        self.invalid += 1;
        self.first_invalid.get_or_insert(self.number);
    }

    /// Fails if a line could not be answered. `answered` is the number of lines that were answered.
    pub(super) fn finish(self, answered: u64) -> Result<(), CommandError> {
        let Some(number) = self.first_invalid else { return Ok(()) };
        Err(CommandError::input(anyhow!(
            "cannot answer {} of {} lines of the batch; the first error is in the answer to line {number}",
            self.invalid,
            self.invalid + answered
        )))
    }

    /// Reads the next line. Returns `None` at the end, and `Some(false)` if the line was too long and was skipped.
    fn read_line(&mut self) -> io::Result<Option<bool>> {
        let follows_cr = self.line.ends_with(b"\r");
        let mut is_complete = true;
        loop {
            self.line.clear();
            if read_line(&mut self.lines, MAX_QUESTION + 1, &mut self.line)? || self.line.len() <= MAX_QUESTION {
                break;
            }
            is_complete = false;
        }
        self.number += u64::from(!(follows_cr && is_complete && self.line == b"\n"));
        Ok((!is_complete || !self.line.is_empty()).then_some(is_complete))
    }
}

impl<R: Read> Iterator for QuestionReader<R> {
    type Item = Result<Result<BatchQuestion, BatchError>, CommandError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let is_complete = match self.read_line() {
                Ok(None) => return None,
                Ok(Some(is_complete)) => is_complete,
                Err(error) => {
                    let error = anyhow!(error).context("cannot read the questions");
                    return Some(Err(CommandError::unavailable(error)));
                }
            };
            if !is_complete {
                let error = format!("the line is longer than {MAX_QUESTION} bytes");
                return Some(Ok(Err(BatchError { id: BatchQuestion::default().id, error })));
            }
            if !trim_line(&self.line).is_empty() {
                let question = BatchQuestion::from_line(trim_line(&self.line));
                return Some(Ok(question.map_err(|InvalidQuestion { id, error }| BatchError { id, error })));
            }
        }
    }
}

/// Returns the text to print before an answer: the id of the question, or an empty string if the question has no id.
pub(super) fn id_prefix(id: &impl ToString) -> String {
    match id.to_string().as_str() {
        "null" => String::new(),
        id => format!("{id}  "),
    }
}

/// Returns the line for a question that cannot be answered.
pub(super) fn error_line(BatchError { id, error }: &BatchError) -> String {
    format!("{}error: {error}\n", id_prefix(id))
}
