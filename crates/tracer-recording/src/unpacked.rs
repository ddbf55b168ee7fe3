//! Decompresses a tape or an inventory in a time that is linear in the size of its file.
//!
//! The daemon compresses these files, and a user may compress them again. A hundred bytes can then stand for gigabytes.

use crate::joined::JoinedParts;
use std::io::{self, BufReader, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

/// The bytes of text that are allowed for each byte of the file, and for the file as a whole.
const MAX_EXPANSION: i64 = 1000;
const ALLOWANCE: i64 = 4 << 20;

pub(crate) type UnpackedText<R> = BufReader<MeteredReader<JoinedParts<MeteredReader<JoinedParts<MeteredReader<R>>>>>>;

/// A reader that adds `weight` to a shared budget for each byte, and fails once that budget is spent.
#[derive(Debug)]
pub(crate) struct MeteredReader<R> {
    from: R,
    weight: i64,
    budget: Arc<AtomicI64>,
}

pub(crate) fn unpack_file<R: Read>(from: R) -> UnpackedText<R> {
    // Text that was compressed only once passes both decompressions, and each of them counts it.
    let budget = Arc::new(AtomicI64::new(2 * ALLOWANCE));
    let file = MeteredReader { from, weight: 2 * MAX_EXPANSION, budget: Arc::clone(&budget) };
    let once = MeteredReader { from: JoinedParts::new(file), weight: -1, budget: Arc::clone(&budget) };
    BufReader::new(MeteredReader { from: JoinedParts::new(once), weight: -1, budget })
}

impl<R: Read> Read for MeteredReader<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.from.read(into)?;
        let change = self.weight.saturating_mul(count.try_into().unwrap_or(i64::MAX));
        if self.budget.fetch_add(change, Ordering::Relaxed) < -change {
            let why = format!("it expands to more than {MAX_EXPANSION} times its size; decompress it first");
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        Ok(count)
    }
}
