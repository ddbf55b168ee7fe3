//! Parsers for the sizes, durations and addresses in flags.

use bytesize::ByteSize;
use jiff::SignedDuration;
use std::net::{Ipv6Addr, SocketAddr};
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

/// The largest value of `--pod-budget`. No daemon describes so many sockets a second.
const MAX_BUDGET: u32 = 1_000_000;

/// A number of sockets a second, or `None` for `off`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BudgetArg(pub Option<u32>);

impl FromStr for BudgetArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.parse() {
            Ok(budget @ 1..=MAX_BUDGET) => Ok(Self(Some(budget))),
            _ if text == "off" => Ok(Self(None)),
            _ => Err(format!("expected a number from 1 to {MAX_BUDGET}, or off")),
        }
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

/// The value of `--journal-fold`. `None` stands for `off`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FoldArg(pub Option<Duration>);

impl FoldArg {
    /// The longest time by which readers expect a line of a journal to be late.
    pub const LONGEST: Duration = Duration::from_mins(10);
}

impl FromStr for FoldArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match parse_duration(text) {
            _ if text == "off" => Ok(Self(None)),
            Ok(interval) if (Duration::from_secs(1)..=Self::LONGEST).contains(&interval) => Ok(Self(Some(interval))),
            _ => Err("expected a duration from 1s to 10m, or off".to_owned()),
        }
    }
}

/// Parses `ADDR:PORT`. An IPv6 address needs no brackets, so that `$(POD_IP):9464` in a manifest fits both families.
pub fn parse_listen_address(text: &str) -> Result<SocketAddr, String> {
    let without_brackets = || {
        let (address, port) = text.rsplit_once(':')?;
        Some(SocketAddr::new(address.parse::<Ipv6Addr>().ok()?.into(), port.parse().ok()?))
    };
    let address = text.parse().ok().or_else(without_brackets);
    address.ok_or_else(|| "expected an IP address and a port, such as 127.0.0.1:9464 or [::1]:9464".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_budget_is_a_positive_number_or_off() {
        assert_eq!(["1", "off"].map(str::parse), [Ok(BudgetArg(Some(1))), Ok(BudgetArg(None))]);
        for text in ["0", "-1", "1000001", "on", "", "2k"] {
            assert!(text.parse::<BudgetArg>().is_err(), "{text}");
        }
    }

    #[test]
    fn the_last_number_of_a_listen_address_is_the_port() {
        for (text, address) in [
            ("10.0.0.5:9464", "10.0.0.5:9464"),
            ("[fd00::5]:9464", "[fd00::5]:9464"),
            ("fd00::5:9464", "[fd00::5]:9464"),
            ("fd00:::9464", "[fd00::]:9464"),
            ("2600:1f14:a:b:c:d:e:f:19464", "[2600:1f14:a:b:c:d:e:f]:19464"),
        ] {
            assert_eq!(parse_listen_address(text).unwrap().to_string(), address);
        }
        for text in ["::1", "fd00::5", ":9464", "10.0.0.5", "localhost:9464", "fd00::5:99999", "$(POD_IP):9464"] {
            assert!(parse_listen_address(text).is_err(), "{text}");
        }
    }
}
