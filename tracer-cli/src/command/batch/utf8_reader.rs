//! Reads text with a byte order mark as UTF-8. PowerShell's `>` writes such files.

use std::io::{self, BufRead, BufReader, Read};

/// A reader that drops a byte order mark, and converts UTF-16. It never waits for more than one character, because the
/// writer of a batch may be waiting for an answer.
pub(super) struct Utf8Reader<R> {
    input: BufReader<R>,
    encoding: Option<Encoding>,
    /// Bytes that were converted, but not read yet.
    pending: io::Cursor<Vec<u8>>,
}

#[derive(Clone, Copy)]
enum Encoding {
    Utf8,
    Utf16(fn([u8; 2]) -> u16),
}

impl<R: Read> Utf8Reader<R> {
    pub(super) fn new(input: R) -> Self {
        Self { input: BufReader::new(input), encoding: None, pending: io::Cursor::default() }
    }

    fn detect_encoding(&mut self) -> io::Result<Encoding> {
        let mut start = Vec::new();
        let length = match self.input.fill_buf()?.first() {
            Some(0xef) => 3,
            Some(0xfe | 0xff) => 2,
            _ => 0,
        };
        self.input.by_ref().take(length).read_to_end(&mut start)?;
        Ok(match start[..] {
            [0xef, 0xbb, 0xbf] => Encoding::Utf8,
            [0xff, 0xfe] => Encoding::Utf16(u16::from_le_bytes),
            [0xfe, 0xff] => Encoding::Utf16(u16::from_be_bytes),
            _ => {
                self.pending = io::Cursor::new(start);
                Encoding::Utf8
            }
        })
    }

    /// Converts the characters that have arrived, but at least one.
    fn convert(&mut self, to_unit: fn([u8; 2]) -> u16) -> io::Result<()> {
        let mut units = Vec::new();
        let is_incomplete = |units: &[u16]| units.last().is_none_or(|unit| (0xd800..0xdc00).contains(unit));
        while (self.input.buffer().len() >= 2 || (is_incomplete(&units) && units.len() < 1 << 16))
            && !self.input.fill_buf()?.is_empty()
        {
            let mut bytes = [0; 2];
            self.input.read_exact(&mut bytes)?;
            units.push(to_unit(bytes));
        }
        self.pending = io::Cursor::new(String::from_utf16_lossy(&units).into_bytes());
        Ok(())
    }
}

impl<R: Read> Read for Utf8Reader<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let encoding = match self.encoding {
            Some(encoding) => encoding,
            None => self.detect_encoding()?,
        };
        self.encoding = Some(encoding);
        if self.pending.fill_buf()?.is_empty() {
            match encoding {
                Encoding::Utf8 => return self.input.read(into),
                Encoding::Utf16(to_unit) => self.convert(to_unit)?,
            }
        }
        self.pending.read(into)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_each_encoding_in_any_pieces() {
        let text = "{\"id\":\"é𝄞\"}\r\n";
        let marked = format!("\u{feff}{text}");
        let utf16 = |to_bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(to_bytes).collect::<Vec<_>>();
        for bytes in [text.into(), marked.clone().into_bytes(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            for split in 0..bytes.len() {
                let (first, second) = bytes.split_at(split);
                assert_eq!(io::read_to_string(Utf8Reader::new(first.chain(second))).unwrap(), text);
            }
        }
    }
}
