//! Reads files with lines of JSON, whether they are compressed or not.

use std::fmt;
use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use zstd::Decoder;

/// The first byte of a zstd frame (RFC 8878, 3.1.1). It identifies a compressed file, because a plain file of JSON
/// objects starts with `{`.
const FRAME: u8 = 0x28;

/// A reader of plain or compressed lines. Truncated compressed data is not an error: the reader returns everything that
/// can be decompressed, and then reports the end of the file.
pub(crate) enum Decompressor<R: BufRead> {
    Plain(R),
    Zstd(BufReader<Decoder<'static, R>>),
}

impl<R: BufRead> Decompressor<R> {
    pub(crate) fn new(mut from: R) -> io::Result<Self> {
        if from.fill_buf()?.first() == Some(&FRAME) {
            Ok(Self::Zstd(BufReader::new(Decoder::with_buffer(from)?)))
        } else {
            Ok(Self::Plain(from))
        }
    }
}

impl<R: BufRead> fmt::Debug for Decompressor<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Plain(_) => "Plain",
            Self::Zstd(_) => "Zstd",
        })
    }
}

impl<R: BufRead> Read for Decompressor<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let buffer = self.fill_buf()?;
        let count = buffer.len().min(into.len());
        into[..count].copy_from_slice(&buffer[..count]);
        self.consume(count);
        Ok(count)
    }
}

impl<R: BufRead> BufRead for Decompressor<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        match self {
            Self::Plain(from) => from.fill_buf(),
            Self::Zstd(from) => match from.fill_buf() {
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(&[]),
                filled => filled,
            },
        }
    }

    fn consume(&mut self, count: usize) {
        match self {
            Self::Plain(from) => from.consume(count),
            Self::Zstd(from) => from.consume(count),
        }
    }
}
