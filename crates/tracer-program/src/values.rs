//! Parsers for the sizes and durations in flags.

use bytesize::ByteSize;
use jiff::SignedDuration;
use std::str::FromStr;
use std::time::Duration;

/// The smallest value of `--journal-size` and `--otlp-queue`. A smaller journal would be rotated after few records.
const MIN_SIZE: u64 = 64 << 10;

/// A size such as `256MiB`, `1GB` or `1048576`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SizeArg(pub u64);

impl FromStr for SizeArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let size: ByteSize = text.parse().map_err(|_| "expected a size such as 256MiB, 1GB or 1048576".to_owned())?;
        if size.as_u64() < MIN_SIZE {
            return Err(format!("expected at least {}", ByteSize(MIN_SIZE)));
        }
        Ok(Self(size.as_u64()))
    }
}

pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let duration: SignedDuration =
        text.parse().map_err(|_| "expected a duration such as 2s, 500ms or 1m30s".to_owned())?;
    match Duration::try_from(duration) {
        Ok(duration) if duration > Duration::ZERO => Ok(duration),
        _ => Err("expected a duration longer than 0s".to_owned()),
    }
}
