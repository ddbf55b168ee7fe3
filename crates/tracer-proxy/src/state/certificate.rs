//! Reads the validity and the names of an X.509 certificate (RFC 5280, section 4.1). It verifies nothing.

use crate::Name;
use jiff::Timestamp;

/// One certificate can serve hundreds of sites.
const MAX_NAMES: usize = 1024;

const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
const DNS_NAME: u8 = 0x82;
const URI: u8 = 0x86;
const VERSION: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa3;
/// The object identifier 2.5.29.17.
const SUBJECT_ALT_NAME: &[u8] = &[0x55, 0x1d, 0x11];

pub(super) struct CertificateFields {
    pub(super) names: Vec<Name>,
    pub(super) valid_from: Timestamp,
    pub(super) expires: Timestamp,
}

/// The tags and contents of the DER elements in some bytes. It ends at the first malformed element.
struct DerElements<'a>(&'a [u8]);

impl CertificateFields {
    pub(super) fn parse(der: &[u8]) -> Option<Self> {
        let mut fields = DerElements(der).enter()?.enter()?.skip_while(|(tag, _)| *tag == VERSION);
        // The serial number, the algorithm and the issuer come first.
        let mut validity = DerElements(fields.nth(3)?.1);
        let (valid_from, expires) = (parse_time(validity.next()?)?, parse_time(validity.next()?)?);
        let extensions = fields.find(|(tag, _)| *tag == EXTENSIONS);
        let names = extensions.and_then(|(_, extensions)| find_names(extensions)).unwrap_or_default();
        Some(Self { names, valid_from, expires })
    }
}

fn find_names(extensions: &[u8]) -> Option<Vec<Name>> {
    let (_, value) = DerElements(extensions).enter()?.find_map(|(_, extension)| {
        let mut parts = DerElements(extension);
        if parts.next()?.1 == SUBJECT_ALT_NAME { parts.last() } else { None }
    })?;
    let names = DerElements(value).enter()?.filter(|(tag, _)| matches!(*tag, DNS_NAME | URI)).take(MAX_NAMES);
    Some(names.map(|(_, name)| tracer_text::object_name(&String::from_utf8_lossy(name))).collect())
}

fn parse_time((tag, text): (u8, &[u8])) -> Option<Timestamp> {
    let text = str::from_utf8(text).ok()?;
    let century = match tag {
        GENERALIZED_TIME => "",
        UTC_TIME if text < "50" => "20",
        UTC_TIME => "19",
        _ => return None,
    };
    let text = format!("{century}{text}");
    // A certificate without an end has the last second of the year 9999, which is outside of jiff's range.
    if text.starts_with("9999") {
        return Some(Timestamp::MAX);
    }
    let (date, time) = text.split_at_checked("YYYYMMDD".len())?;
    format!("{date}T{time}").parse().ok()
}

impl DerElements<'_> {
    /// Returns the elements inside the next element.
    fn enter(&mut self) -> Option<Self> {
        self.next().map(|(_, content)| Self(content))
    }
}

impl<'a> Iterator for DerElements<'a> {
    type Item = (u8, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let (&[tag, first], rest) = self.0.split_first_chunk()?;
        let (length, rest) = match first {
            0..=0x7f => (usize::from(first), rest),
            0x81..=0x83 => {
                let (digits, rest) = rest.split_at_checked(usize::from(first - 0x80))?;
                (digits.iter().fold(0, |length, digit| length << 8 | usize::from(*digit)), rest)
            }
            _ => return None,
        };
        let (content, rest) = rest.split_at_checked(length)?;
        self.0 = rest;
        Some((tag, content))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn element(tag: u8, content: &[u8]) -> Vec<u8> {
        [&[tag, 0x82][..], &u16::try_from(content.len()).unwrap().to_be_bytes(), content].concat()
    }

    #[test]
    fn keeps_the_names_of_many_sites() {
        let names = (0..300).flat_map(|site| element(DNS_NAME, format!("s{site}.example").as_bytes()));
        let value = element(4, &element(0x30, &names.collect::<Vec<_>>()));
        let extensions = element(0x30, &element(0x30, &[element(6, SUBJECT_ALT_NAME), value].concat()));
        assert_eq!(find_names(&extensions).unwrap().last().unwrap(), "s299.example");
    }
}
