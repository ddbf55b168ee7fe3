//! Parses the records of a journal several times faster than `tracer_api::read_line`.
//!
//! Most of a line repeats an earlier one. So this module takes out the values that differ from flow to flow, and
//! parses the rest only if it is new. The rest has two parts with a cache each: the call with its verdict, and the
//! evidence with the texts. Every byte is either checked here, or equal to one that the whole parser has accepted.

use jiff::Timestamp;
use memchr::memchr;
use memchr::memmem::Finder;
use rustc_hash::FxBuildHasher;
use serde::Deserialize;
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::mem;
use tracer_api::{DroppedPackets, Evidence, Leg, Line, Record, read_line, split_time};
use tracer_text::{hide_passwords, read_json};

/// The number of bytes of text in one cache. The parsed values take about twice as much.
const CACHE_BYTES: usize = 8 << 20;
/// The maximum length of a text that is taken out of a line.
const MAX_TEXT: usize = 320;
/// The texts that complete the first part to a record.
const BEGINNING: &[u8] = br#"{"version":"v1","time":"1970-01-01T00:00:00Z","#;
const ENDING: &[u8] = br#","legs":[],"evidence":[],"drops":[],"explanation":"","remedy":"","events_lost":0}"#;
const HANDSHAKE: &[u8] = br#","handshake":"#;
const CONNECT_TIME: &[u8] = br#","connect_us":"#;
const LEGS: &[u8; 9] = br#","legs":["#;

#[derive(Debug)]
pub struct RecordCache {
    calls: PartCache<Box<Record>>,
    details: PartCache<RecordDetails>,
    /// The digits that stand in for some values. If they arrive in the right fields, the keys were those of the record,
    /// and not those of an object in it.
    placeholder: String,
    finders: [Finder<'static>; 3],
    reads_repeated: bool,
}

/// Identifies the records that differ at most in `time`, `id`, the client's port, `handshake`, `connect_us`, the
/// numbers of bytes, `repeated` and the addresses of the legs. It is valid for one `RecordCache`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct RecordShape(u64, u64);

#[derive(Debug)]
struct PartCache<T> {
    /// The text of the current line's part.
    text: Vec<u8>,
    /// The parts by a hash of their text. A part replaces another with the same hash, so no input makes a search slow.
    parts: HashMap<u64, CachedPart<T>>,
    bytes: usize,
    parsed_count: u64,
}

#[derive(Debug)]
struct CachedPart<T> {
    text: Box<[u8]>,
    serial: u64,
    value: T,
}

/// The last fields of a record.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct RecordDetails {
    legs: Vec<Leg>,
    evidence: Vec<Evidence>,
    drops: Vec<DroppedPackets>,
    explanation: String,
    remedy: String,
    events_lost: u64,
}

/// The values that were taken out of a line.
struct OwnValues<'l> {
    time: Timestamp,
    id: &'l str,
    client_port: u16,
    handshake: Option<&'l str>,
    connect_us: Option<u64>,
    bytes_sent: u64,
    bytes_received: u64,
    repeated: Option<&'l [u8]>,
}

/// Reads a line from left to right.
struct LineCursor<'l> {
    rest: &'l [u8],
    /// The beginning of what was read, but neither copied nor left out yet.
    uncopied: &'l [u8],
}

impl Default for RecordCache {
    fn default() -> Self {
        Self {
            calls: PartCache::new(),
            details: PartCache::new(),
            placeholder: RandomState::new().hash_one(()).to_string(),
            finders: [HANDSHAKE, CONNECT_TIME, LEGS.as_slice()].map(Finder::new),
            reads_repeated: true,
        }
    }
}

impl RecordCache {
    /// Returns a cache that neither reads nor checks `repeated`, which is most of a folded record.
    pub fn without_repeated() -> Self {
        Self { reads_repeated: false, ..Self::default() }
    }

    /// Passes the record of a line to `visit`. The addresses of its legs are empty.
    ///
    /// Returns `None` unless the line is a valid record in the daemon's own layout. It then needs `read_line`.
    pub fn read<T>(&mut self, line: &[u8], visit: impl FnOnce(&Record, RecordShape) -> T) -> Option<T> {
        let own = self.split(line)?;
        let repeated = own.repeated.filter(|_| self.reads_repeated).map(read_json).transpose().ok()?;
        let placeholder = &self.placeholder;
        let call = self.calls.find_or_parse(|text| {
            let text = [BEGINNING, text, ENDING].concat();
            let Ok(Line::Record(record)) = read_line(str::from_utf8(&text).ok()?) else { return None };
            let has_placeholders =
                record.handshake.as_ref() == Some(placeholder) && record.bytes_sent.to_string() == *placeholder;
            (has_placeholders && record.repeated.is_none()).then_some(record)
        })?;
        let details = self.details.find_or_parse(|text| {
            read_json(["{", &hide_passwords(str::from_utf8(text.get(1..)?).ok()?)].concat().as_bytes()).ok()
        })?;
        let record = &mut *call.value;
        (record.time, record.client.port, record.repeated) = (own.time, own.client_port, repeated);
        (record.connect_us, record.bytes_sent, record.bytes_received) =
            (own.connect_us, own.bytes_sent, own.bytes_received);
        own.id.clone_into(&mut record.id);
        match own.handshake {
            Some(handshake) => handshake.clone_into(record.handshake.get_or_insert_default()),
            None => record.handshake = None,
        }
        details.value.swap(record);
        let result = visit(record, RecordShape(call.serial, details.serial));
        details.value.swap(record);
        Some(result)
    }

    /// Writes the two parts of a line to the caches' `text`, and returns the values that they lack.
    fn split<'l>(&mut self, line: &'l [u8]) -> Option<OwnValues<'l>> {
        let Self { calls, details, placeholder, finders: [to_handshake, to_connect_time, to_legs], .. } = self;
        let (call, details, placeholder) = (&mut calls.text, &mut details.text, placeholder.as_bytes());
        call.clear();
        details.clear();
        let (time, rest) = split_time(line)?;
        let time = str::from_utf8(time).ok().filter(|time| time.bytes().all(is_plain))?.parse().ok()?;
        let at = &mut LineCursor { rest, uncopied: rest };
        at.expect(br#""node":"#)?.text()?;
        let id = at.expect(br#","id":"#)?.replace(call, &[br#""""#], LineCursor::text)?;
        at.expect(br#","reporter":"#)?.text()?;
        at.expect(br#","client":{"ip":"#)?.text()?;
        let client_port = at.expect(br#","port":"#)?.replace(call, &[b"0"], LineCursor::number)?.try_into().ok()?;
        let quoted: [&[u8]; 3] = [b"\"", placeholder, b"\""];
        let handshake = at.skip_past(to_handshake)?.replace(call, &quoted, |at| at.nullable(LineCursor::text))?;
        let connect_us = at.skip_past(to_connect_time)?.replace(call, &[b"0"], |at| at.nullable(LineCursor::number))?;
        if at.expect(br#","connect_us_unknown":"#).is_some() {
            at.text()?;
        }
        let bytes_sent = at.expect(br#","bytes_sent":"#)?.replace(call, &[placeholder], LineCursor::number)?;
        let bytes_received = at.expect(br#","bytes_received":"#)?.replace(call, &[b"0"], LineCursor::number)?;
        at.expect(br#","syn_retransmits":"#)?.number()?;
        let repeated = match at.expect(br#","repeated":"#) {
            Some(at) => Some(at.replace(call, &[b"null"], LineCursor::flat_object)?),
            None => None,
        };
        at.rest = &at.rest[to_legs.find(at.rest)?..];
        at.copy(call);
        at.expect(LEGS)?;
        while at.expect(br#"{"kind":"#).is_some() {
            at.text()?;
            at.expect(br#","client":"#)?.replace(details, &[br#""""#], LineCursor::text)?;
            at.expect(br#","server":"#)?.replace(details, &[br#""""#], LineCursor::text)?;
            at.expect(br#","outcome":"#)?.text()?;
            at.expect(br#","reset_by":"#)?.nullable(LineCursor::text)?;
            if at.expect(b"},").is_none() {
                break;
            }
        }
        details.extend_from_slice(at.uncopied);
        let (id, handshake) = (str::from_utf8(id).ok()?, handshake.map(str::from_utf8).transpose().ok()?);
        Some(OwnValues { time, id, client_port, handshake, connect_us, bytes_sent, bytes_received, repeated })
    }
}

impl<T> PartCache<T> {
    fn new() -> Self {
        Self { text: Vec::new(), parts: HashMap::new(), bytes: 0, parsed_count: 0 }
    }

    /// Returns the part with the text `self.text`.
    fn find_or_parse(&mut self, parse: impl FnOnce(&[u8]) -> Option<T>) -> Option<&mut CachedPart<T>> {
        let hash = FxBuildHasher.hash_one(&self.text);
        if self.parts.get(&hash).is_none_or(|part| *part.text != *self.text) {
            let value = parse(&self.text)?;
            if self.bytes >= CACHE_BYTES {
                self.parts.clear();
                self.bytes = 0;
            }
            self.bytes += self.text.len();
            self.parsed_count += 1;
            self.parts.insert(hash, CachedPart { text: self.text.as_slice().into(), serial: self.parsed_count, value });
        }
        self.parts.get_mut(&hash)
    }
}

impl RecordDetails {
    fn swap(&mut self, record: &mut Record) {
        let Self { legs, evidence, drops, explanation, remedy, events_lost } = self;
        mem::swap(legs, &mut record.legs);
        mem::swap(evidence, &mut record.evidence);
        mem::swap(drops, &mut record.drops);
        mem::swap(explanation, &mut record.explanation);
        mem::swap(remedy, &mut record.remedy);
        mem::swap(events_lost, &mut record.events_lost);
    }
}

impl<'l> LineCursor<'l> {
    fn expect<const N: usize>(&mut self, text: &[u8; N]) -> Option<&mut Self> {
        self.rest = self.rest.strip_prefix(text)?;
        Some(self)
    }

    fn skip_past(&mut self, finder: &Finder<'_>) -> Option<&mut Self> {
        self.rest = &self.rest[finder.find(self.rest)? + finder.needle().len()..];
        Some(self)
    }

    /// Appends what was read since the last copy.
    fn copy(&mut self, to: &mut Vec<u8>) {
        to.extend_from_slice(&self.uncopied[..self.uncopied.len() - self.rest.len()]);
        self.uncopied = self.rest;
    }

    /// Reads a value. Appends the text before it to `to`, and then the texts `by` in its place.
    fn replace<T>(&mut self, to: &mut Vec<u8>, by: &[&[u8]], read: impl FnOnce(&mut Self) -> Option<T>) -> Option<T> {
        self.copy(to);
        for text in by {
            to.extend_from_slice(text);
        }
        let value = read(self)?;
        self.uncopied = self.rest;
        Some(value)
    }

    /// Reads a string of printable ASCII without escapes.
    fn text(&mut self) -> Option<&'l [u8]> {
        let rest = self.rest.strip_prefix(b"\"")?;
        let length = rest.iter().take(MAX_TEXT).position(|byte| !is_plain(*byte))?;
        self.rest = rest[length..].strip_prefix(b"\"")?;
        Some(&rest[..length])
    }

    fn number(&mut self) -> Option<u64> {
        let (digits, rest) = self.rest.split_at(self.rest.iter().position(|byte| !byte.is_ascii_digit())?);
        self.rest = rest;
        let is_valid = matches!(digits, [_] | [b'1'..=b'9', ..]) && rest.starts_with(b",");
        let add_digit = |sum: u64, digit: &u8| sum.checked_mul(10)?.checked_add((digit - b'0').into());
        digits.iter().try_fold(0, add_digit).filter(|_| is_valid)
    }

    #[expect(clippy::option_option, reason = "the outer value stands for an error, as in the other methods")]
    fn nullable<T>(&mut self, read: impl FnOnce(&mut Self) -> Option<T>) -> Option<Option<T>> {
        if self.expect(b"null").is_some() { Some(None) } else { read(self).map(Some) }
    }

    /// Returns the text of an object in which only the last value may be an object. The caller must parse it.
    fn flat_object(&mut self) -> Option<&'l [u8]> {
        let end = memchr(b'}', self.rest)? + 1;
        let object;
        (object, self.rest) = self.rest.split_at(end + usize::from(self.rest.get(end) == Some(&b'}')));
        Some(object)
    }
}

fn is_plain(byte: u8) -> bool {
    matches!(byte, b' '..=b'~') && !matches!(byte, b'"' | b'\\')
}
