//! Turns the bytes of a file into UTF-8: undoes gzip and zstd, converts UTF-16, and removes the byte order mark.
//!
//! The content decides, and never the name of the file, so that standard input works too.

use flate2::bufread::MultiGzDecoder;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, ErrorKind, Read};
use std::path::Path;

const GZIP: &[u8] = b"\x1f\x8b";
const ZSTD: &[u8] = b"\x28\xb5\x2f\xfd";
/// The number of bytes that identify a compression or an encoding.
const MAGIC: usize = 4;

/// A stream of bytes.
pub type ByteStream<'r> = Box<dyn BufRead + Send + 'r>;

/// The error for a file with a zero byte, with the offset of that byte.
#[derive(Debug, thiserror::Error)]
#[error("it is not text: byte {0} is zero")]
pub(super) struct NotText(pub(super) usize);

/// A reader that fails with `ErrorKind::FileTooLarge` after a number of bytes.
struct Limited<R> {
    from: R,
    limit: u64,
    count: u64,
}

/// A reader that converts UTF-16 to UTF-8. Invalid units become U+FFFD.
struct Utf16<R> {
    from: R,
    to_unit: fn([u8; 2]) -> u16,
    /// The bytes of an incomplete character.
    pending: Vec<u8>,
    converted: Cursor<Vec<u8>>,
}

/// Reads a text file, or standard input for `-`. Fails if it has more than `limit` bytes after decompression.
///
/// Bytes that are not UTF-8 become U+FFFD, as in kubectl.
pub fn read_text_file(path: &Path, limit: u64) -> io::Result<String> {
    read_text(decompress(open_limited(path, limit)?, limit)?)
}

/// Returns the text of a stream as it arrives. Fails after `limit` bytes, counted after decompression.
pub fn open_text<'r>(from: impl Read + Send + 'r, limit: u64) -> io::Result<ByteStream<'r>> {
    convert_to_utf8(decompress(from, limit)?)
}

/// Opens a file, or standard input for `-`. Refuses a file with more than `limit` bytes without reading it.
pub(super) fn open_limited(path: &Path, limit: u64) -> io::Result<Box<dyn Read + Send>> {
    if path.as_os_str() == "-" {
        return Ok(Box::new(io::stdin()));
    }
    let file = File::open(path)?;
    if file.metadata()?.len() > limit { Err(too_large(limit)) } else { Ok(Box::new(file)) }
}

pub(super) fn too_large(limit: u64) -> io::Error {
    io::Error::new(ErrorKind::FileTooLarge, format!("it has more than {limit} bytes"))
}

pub(super) fn decompress<'r>(from: impl Read + Send + 'r, limit: u64) -> io::Result<ByteStream<'r>> {
    // The inner limit ends a compressed stream that never yields a byte.
    let (start, from) = peek_magic(Box::new(BufReader::new(Limited { from, limit, count: 0 })))?;
    let from: Box<dyn Read + Send> = if start.starts_with(GZIP) {
        Box::new(MultiGzDecoder::new(from))
    } else if start.starts_with(ZSTD) {
        Box::new(zstd::Decoder::with_buffer(from)?)
    } else {
        return Ok(from);
    };
    Ok(Box::new(BufReader::new(Limited { from, limit, count: 0 })))
}

/// Reads a stream to its end. Fails at the first zero byte, which no text contains.
pub(super) fn read_text(from: ByteStream<'_>) -> io::Result<String> {
    let mut bytes = Vec::new();
    convert_to_utf8(from)?.read_until(0, &mut bytes)?;
    if bytes.last() == Some(&0) {
        return Err(io::Error::new(ErrorKind::InvalidData, NotText(bytes.len() - 1)));
    }
    let text = String::from_utf8(bytes).unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned());
    // `cat` leaves the byte order marks of all files but the first in the middle of the text.
    Ok(if text.contains("\n\u{feff}") { text.replace("\n\u{feff}", "\n") } else { text })
}

/// Returns the first `count` bytes of a stream, and the whole stream.
pub(super) fn peek(mut from: ByteStream<'_>, count: usize) -> io::Result<(Vec<u8>, ByteStream<'_>)> {
    let mut start = Vec::new();
    from.by_ref().take(count as u64).read_to_end(&mut start)?;
    Ok((start.clone(), Box::new(Cursor::new(start).chain(from))))
}

/// Like `peek`, but does not wait for more bytes after a short line, to which the writer may expect an answer.
fn peek_magic(mut from: ByteStream<'_>) -> io::Result<(Vec<u8>, ByteStream<'_>)> {
    let available = from.fill_buf()?;
    if available.len() >= MAGIC || available.is_empty() || available.ends_with(b"\n") {
        return Ok((available[..available.len().min(MAGIC)].to_vec(), from));
    }
    peek(from, MAGIC)
}

fn convert_to_utf8(from: ByteStream<'_>) -> io::Result<ByteStream<'_>> {
    let (start, mut from) = peek_magic(from)?;
    type ToUnit = fn([u8; 2]) -> u16;
    let (mark, to_unit): (u64, Option<ToUnit>) = match start[..] {
        [0xef, 0xbb, 0xbf, ..] => (3, None),
        [0xff, 0xfe, ..] => (2, Some(u16::from_le_bytes)),
        [0xfe, 0xff, ..] => (2, Some(u16::from_be_bytes)),
        [1..=0x7f, 0, 1..=0x7f, 0] => (0, Some(u16::from_le_bytes)),
        [0, 1..=0x7f, 0, 1..=0x7f] => (0, Some(u16::from_be_bytes)),
        _ => (0, None),
    };
    io::copy(&mut from.by_ref().take(mark), &mut io::sink())?;
    let Some(to_unit) = to_unit else { return Ok(from) };
    Ok(Box::new(BufReader::new(Utf16 { from, to_unit, pending: Vec::new(), converted: Cursor::default() })))
}

impl<R: Read> Read for Limited<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.from.read(into)?;
        self.count += count as u64;
        if self.count > self.limit { Err(too_large(self.limit)) } else { Ok(count) }
    }
}

impl<R: BufRead> Read for Utf16<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.converted.fill_buf()?.is_empty() {
            let available = self.from.fill_buf()?;
            let count = available.len();
            if count == 0 && self.pending.is_empty() {
                return Ok(0);
            }
            self.pending.extend_from_slice(available);
            self.from.consume(count);
            let mut units: Vec<u16> = self.pending.as_chunks().0.iter().map(|pair| (self.to_unit)(*pair)).collect();
            if count == 0 {
                units = vec![0xfffd];
                self.pending.clear();
            } else {
                units.pop_if(|last| (0xd800..0xdc00).contains(last));
                self.pending.drain(..2 * units.len());
            }
            self.converted = Cursor::new(String::from_utf16_lossy(&units).into_bytes());
        }
        self.converted.read(into)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reader that returns one byte at a time, as a slow pipe may.
    struct Trickle<'b>(&'b [u8]);

    impl Read for Trickle<'_> {
        fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
            let count = into.len().min(1);
            self.0.read(&mut into[..count])
        }
    }

    #[test]
    fn converts_characters_that_are_split_between_reads() {
        let text = "ab\u{e9}\u{1f600}\n";
        let units = || "\u{feff}".encode_utf16().chain(text.encode_utf16());
        let little: Vec<u8> = units().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = units().flat_map(u16::to_be_bytes).collect();
        let compressed = zstd::encode_all(&little[..], 1).unwrap();
        for bytes in [&little, &big, &little[2..], &big[2..], &compressed, format!("\u{feff}{text}").as_bytes()] {
            assert_eq!(io::read_to_string(open_text(Trickle(bytes), 100).unwrap()).unwrap(), text);
        }
    }

    #[test]
    fn limits_the_size_after_decompression() {
        let compressed = zstd::encode_all(&[b'a'; 1001][..], 1).unwrap();
        let read = |limit| io::read_to_string(open_text(&compressed[..], limit)?);
        assert_eq!(read(1001).unwrap().len(), 1001);
        assert_eq!(read(1000).unwrap_err().kind(), ErrorKind::FileTooLarge);
    }
}
