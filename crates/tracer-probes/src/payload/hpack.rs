//! Reads HPACK header blocks (RFC 7541), and follows the dynamic table without keeping any text.
//!
//! An entry of the table is only a [`Field`]: a status, or a sign of who wrote the answer. A reference counts from the
//! newest entry, and an encoder never refers to an entry that it has evicted. So the sizes of the entries do not matter,
//! and after a missed block, each entry that is added later is known again.

mod forms;
mod recovery;

use std::collections::VecDeque;
use std::str;
use std::sync::LazyLock;

use smallvec::SmallVec;
use tracer_engine::socket::ResponseBody;
use tracer_istio::net::Name;
use zeroize::Zeroizing;

use self::forms::KnownForms;
use self::recovery::{FormerTable, TypePlace};
use super::http::{is_envoy, read_host};
use super::phrases::{RATE_LIMITED_HEADER, classify_body, is_size_limit};
use super::unnamed_status::{Unnamed, UnnamedStatus, UnnamedValue};

/// What is kept of a header field.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Field {
    Other,
    /// The name is in a part of the table that was not seen.
    Unknown(Unnamed),
    Authority,
    /// 0 if the value is no status.
    Status(u16),
    GrpcStatus(Option<u8>),
    /// A status 0 from before a miss. If the table has turned over meanwhile, an error can have its place.
    FormerSuccess,
    GrpcMessage {
        body: Option<ResponseBody>,
        is_size_limit: bool,
    },
    ContentLength {
        is_zero: bool,
    },
    Server {
        is_envoy: bool,
    },
    ServiceTime,
    RateLimited,
    /// The content type of gRPC.
    ContentType,
    Date,
}

/// The place of a header block in its answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum BlockKind {
    Head,
    /// The block ends a stream that is not known to have had a head.
    Whole,
    Trailers,
}

/// The names that are read, each with its field for an empty value.
const NAMES: [(&str, Field); 9] = [
    ("content-type", Field::ContentType),
    (":authority", Field::Authority),
    (":status", Field::Status(0)),
    ("content-length", Field::ContentLength { is_zero: false }),
    ("server", Field::Server { is_envoy: false }),
    ("grpc-status", Field::GrpcStatus(None)),
    ("grpc-message", Field::GrpcMessage { body: None, is_size_limit: false }),
    ("x-envoy-upstream-service-time", Field::ServiceTime),
    (RATE_LIMITED_HEADER, Field::RateLimited),
];

/// The names in Huffman code. Each name has only one encoding, so the bytes can be compared without decoding.
static HUFFMAN_NAMES: LazyLock<[Vec<u8>; NAMES.len()]> = LazyLock::new(|| {
    NAMES.map(|(name, _)| {
        let mut code = Vec::new();
        httlib_huffman::encode(name.as_bytes(), &mut code).map_or_default(|()| code)
    })
});

const FIRST_DYNAMIC_INDEX: usize = 62;
/// The least that an entry adds to the size of the table.
const ENTRY_OVERHEAD: usize = 32;
const DEFAULT_SIZE: usize = 4096;
/// The size that browsers allow. Of a larger table, only the newest entries are known.
const MAX_SIZE: usize = 65_536;
const MAX_KEPT_FIELDS: usize = 12;

/// The known entries of a dynamic table, newest first.
#[derive(Clone, Debug)]
pub(super) struct DynamicTable {
    entries: VecDeque<Field>,
    /// The largest number of entries that the encoder's table can have.
    capacity: usize,
    /// The *serial* of the newest entry. The entries from before the last miss have the serials from 0 downwards.
    added: i64,
    forms: KnownForms,
    former: Option<Box<FormerTable>>,
    /// Whether some entries have their place only from that of the content type.
    is_aligned: bool,
    /// The index is a [`BlockKind`] other than trailers.
    type_places: [TypePlace; 2],
}

/// What a header block says. Of equal names, the first counts.
#[derive(Clone, Default, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "one for each header")]
pub(super) struct Head {
    pub authority: Option<Name>,
    pub status: Option<u16>,
    pub grpc_status: Option<u8>,
    pub grpc_message: Option<ResponseBody>,
    pub is_size_limit: bool,
    pub is_empty: Option<bool>,
    pub is_envoy: Option<bool>,
    pub has_service_time: bool,
    pub is_rate_limited: bool,
    /// A phrase of Envoy in a field whose name is unknown.
    pub unnamed_phrase: Option<ResponseBody>,
    /// Whether a field could not be read. A field that was not found may be this one.
    pub has_unknown: bool,
    pub unnamed_status: UnnamedStatus,
    /// The first fields, each with the serial of its entry.
    fields: SmallVec<(Field, Option<i64>), MAX_KEPT_FIELDS>,
    /// Whether the block has more than `fields`.
    is_partial: bool,
}

#[derive(Clone, Copy)]
struct HpackString<'b> {
    is_huffman: bool,
    bytes: &'b [u8],
}

impl Default for DynamicTable {
    fn default() -> Self {
        Self {
            entries: VecDeque::new(),
            capacity: DEFAULT_SIZE / ENTRY_OVERHEAD,
            added: 0,
            forms: KnownForms::default(),
            former: None,
            is_aligned: false,
            type_places: Default::default(),
        }
    }
}

impl DynamicTable {
    /// Forgets all entries for good.
    pub(super) fn forget(&mut self) {
        *self = Self { capacity: self.capacity, type_places: self.type_places, ..Self::default() };
    }

    pub(super) fn heap_bytes(&self) -> usize {
        let former = self
            .former
            .as_ref()
            .map_or(0, |former| size_of::<FormerTable>() + former.entries.capacity() * size_of::<Field>());
        self.entries.capacity() * size_of::<Field>() + former
    }

    /// Returns whether these trailers only refer to a known status 0, and to fields that show nothing. They then leave the
    /// table as it is.
    pub(super) fn is_known_success(&self, trailers: &[u8]) -> bool {
        let mut has_success = false;
        for byte in trailers {
            // The byte 0xff begins a longer index.
            let position = usize::from(*byte).checked_sub(0x80 + FIRST_DYNAMIC_INDEX).filter(|_| *byte != 0xff);
            match position.and_then(|position| self.entries.get(position)) {
                Some(Field::GrpcStatus(Some(0))) => has_success = true,
                Some(Field::Other | Field::GrpcMessage { body: None, .. }) => {}
                _ => return false,
            }
        }
        has_success
    }

    /// Reads a block as far as it is valid, and applies it to the table.
    pub(super) fn read(&mut self, block: &[u8], kind: BlockKind) -> Head {
        self.align(block, kind);
        let mut head = self.read_fields(block, kind);
        self.check_alignment(&mut head, kind);
        self.note_type_place(&head, kind);
        head
    }

    fn read_fields(&mut self, mut block: &[u8], kind: BlockKind) -> Head {
        let mut head = Head::default();
        while !block.is_empty() {
            if self.take_field(&mut block, &mut head, kind == BlockKind::Trailers).is_none() {
                self.forget();
                (head.has_unknown, head.is_partial, head.unnamed_status) = (true, true, UnnamedStatus::default());
                break;
            }
        }
        head
    }

    fn take_field(&mut self, block: &mut &[u8], head: &mut Head, is_trailers: bool) -> Option<()> {
        let (index_bits, is_added) = match *block.first()? {
            0x80.. => {
                let index = take_integer(block, 7)?;
                let position = index.checked_sub(FIRST_DYNAMIC_INDEX).and_then(|position| i64::try_from(position).ok());
                head.add(self.look_up(index, is_trailers)?, position.map(|position| self.added - position));
                return Some(());
            }
            0x40.. => (6, true),
            0x20.. => {
                self.capacity = take_integer(block, 5)?.min(MAX_SIZE) / ENTRY_OVERHEAD;
                self.entries.truncate(self.capacity);
                return Some(());
            }
            _ => (4, false),
        };
        let name = match take_integer(block, index_bits)? {
            0 => Field::named(take_string(block)?),
            index => self.look_up(index, is_trailers)?,
        };
        let value = take_string(block)?;
        if name == Field::Authority && head.authority.is_none() {
            head.authority = value.read(read_host);
        }
        let field = name.with_value(value);
        self.added += i64::from(is_added);
        head.add(field, is_added.then_some(self.added));
        if is_added && self.capacity > 0 {
            self.entries.truncate(self.capacity - 1);
            self.entries.push_front(field);
        }
        Some(())
    }

    /// Returns an entry of the static table (appendix A) or of this one. The index 0 is invalid.
    fn look_up(&mut self, index: usize, is_trailers: bool) -> Option<Field> {
        Some(match index {
            0 => return None,
            1 => Field::Authority,
            8..=14 => Field::Status([200, 204, 206, 304, 400, 404, 500][index - 8]),
            28 => Field::ContentLength { is_zero: false },
            31 => Field::ContentType,
            33 => Field::Date,
            54 => Field::Server { is_envoy: false },
            FIRST_DYNAMIC_INDEX.. => self.use_entry(index - FIRST_DYNAMIC_INDEX, is_trailers),
            _ => Field::Other,
        })
    }

    /// Returns an entry of this table, and remembers an unknown one that occurs in trailers.
    fn use_entry(&mut self, position: usize, is_trailers: bool) -> Field {
        if is_trailers && (self.entries.len()..self.capacity).contains(&position) {
            self.entries.resize(position + 1, Field::UNSEEN);
        }
        let Some(entry) = self.entries.get_mut(position) else {
            return Field::Unknown(Unnamed { value: UnnamedValue::Unseen, is_of_trailers: is_trailers });
        };
        if let Field::Unknown(unnamed) = entry {
            unnamed.is_of_trailers |= is_trailers;
        }
        *entry
    }
}

impl Field {
    const UNSEEN: Self = Self::Unknown(Unnamed { value: UnnamedValue::Unseen, is_of_trailers: false });

    fn named(name: HpackString<'_>) -> Self {
        let is_named = |((text, _), code): &(&(&str, Self), &Vec<u8>)| {
            name.bytes == if name.is_huffman { code.as_slice() } else { text.as_bytes() }
        };
        NAMES.iter().zip(&*HUFFMAN_NAMES).find(is_named).map_or(Self::Other, |((_, field), _)| *field)
    }

    /// Returns the field with the same name and this value.
    fn with_value(self, value: HpackString<'_>) -> Self {
        let number = || value.read(|text| str::from_utf8(text).ok()?.parse::<u16>().ok())?;
        match self {
            Self::Other | Self::Authority | Self::ServiceTime | Self::RateLimited | Self::Date => self,
            Self::ContentType if value.read(|text| text.starts_with(b"application/grpc")) == Some(true) => self,
            Self::ContentType => Self::Other,
            Self::Unknown(name) => {
                Self::Unknown(Unnamed { value: value.read(UnnamedValue::of).unwrap_or(UnnamedValue::Unseen), ..name })
            }
            Self::Status(_) => Self::Status(number().unwrap_or(0)),
            Self::GrpcStatus(_) | Self::FormerSuccess => {
                Self::GrpcStatus(number().and_then(|status| status.try_into().ok()))
            }
            Self::GrpcMessage { .. } => {
                let read = |text: &[u8]| ((!text.is_empty()).then(|| classify_body(text)), is_size_limit(text));
                let (body, is_size_limit) = value.read(read).unwrap_or_default();
                Self::GrpcMessage { body, is_size_limit }
            }
            Self::ContentLength { .. } => Self::ContentLength { is_zero: number() == Some(0) },
            Self::Server { .. } => Self::Server { is_envoy: value.read(is_envoy) == Some(true) },
        }
    }
}

impl Head {
    /// Returns the serial of the [`Field::FormerSuccess`] that the block refers to.
    fn find_former_success(&self) -> Option<i64> {
        self.fields.iter().find(|(field, _)| *field == Field::FormerSuccess)?.1
    }

    fn add(&mut self, field: Field, serial: Option<i64>) {
        self.is_partial = self.fields.len() == MAX_KEPT_FIELDS;
        if !self.is_partial {
            self.fields.push((field, serial));
        }
        match field {
            Field::Unknown(unnamed) => self.unnamed_status.add(unnamed),
            Field::FormerSuccess => {
                self.unnamed_status.add(Unnamed { value: UnnamedValue::Unseen, is_of_trailers: true });
            }
            _ => self.unnamed_status.add_named(matches!(field, Field::GrpcMessage { .. })),
        }
        match field {
            Field::Other | Field::ContentType | Field::Date => {}
            // A literal has set its value before. The static entry has none.
            Field::Authority => self.authority = Some(self.authority.take().unwrap_or_default()),
            Field::Unknown(Unnamed { value, .. }) => {
                (self.has_unknown, self.unnamed_phrase) = (true, self.unnamed_phrase.or(value.phrase()));
                self.is_size_limit |= value == UnnamedValue::SizeLimit;
            }
            Field::Status(0) | Field::GrpcStatus(None) | Field::FormerSuccess => self.has_unknown = true,
            Field::Status(status) => self.status = self.status.or(Some(status)),
            Field::GrpcStatus(status) => self.grpc_status = self.grpc_status.or(status),
            Field::GrpcMessage { body, is_size_limit } => {
                self.grpc_message = self.grpc_message.or(body);
                self.is_size_limit |= is_size_limit;
            }
            Field::ContentLength { is_zero } => self.is_empty = self.is_empty.or(Some(is_zero)),
            Field::Server { is_envoy } => self.is_envoy = self.is_envoy.or(Some(is_envoy)),
            Field::ServiceTime => self.has_service_time = true,
            Field::RateLimited => self.is_rate_limited = true,
        }
    }
}

impl HpackString<'_> {
    /// Passes the text to `read`, and leaves no copy of it. The shortest code has five bits, so the buffer never moves.
    fn read<T>(self, read: impl FnOnce(&[u8]) -> T) -> Option<T> {
        if !self.is_huffman {
            return Some(read(self.bytes));
        }
        let mut decoded = Zeroizing::new(Vec::with_capacity(2 * self.bytes.len()));
        httlib_huffman::decode(self.bytes, &mut decoded, httlib_huffman::DecoderSpeed::FourBits).ok()?;
        Some(read(&decoded))
    }
}

/// Takes a string literal from the block. Returns `None` if it is cut off.
fn take_string<'b>(block: &mut &'b [u8]) -> Option<HpackString<'b>> {
    let is_huffman = block.first()? & 0x80 != 0;
    let length = take_integer(block, 7)?;
    let (bytes, rest) = block.split_at_checked(length)?;
    *block = rest;
    Some(HpackString { is_huffman, bytes })
}

/// Takes an integer that begins in the low `prefix` bits of a byte. Returns `None` if it is cut off or larger than any
/// sensible length, index or size.
fn take_integer(block: &mut &[u8], prefix: u32) -> Option<usize> {
    let (first, mut rest) = block.split_first()?;
    let max_in_prefix = (1 << prefix) - 1;
    let mut value = usize::from(*first) & max_in_prefix;
    if value == max_in_prefix {
        for shift in [0, 7, 14, 21] {
            let (byte, after) = rest.split_first()?;
            rest = after;
            value += usize::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                *block = rest;
                return Some(value);
            }
        }
        return None;
    }
    *block = rest;
    Some(value)
}
