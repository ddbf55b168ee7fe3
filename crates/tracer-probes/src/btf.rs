//! A minimal reader of BTF, the kernel's own type information. It finds the offsets of fields and the names of enum
//! values. It also writes a reduced BTF for aya, the library that loads the probes. The reduced BTF has only the types
//! that describe the probes' hooks.
//!
//! The reader parses the BTF in one pass. It keeps the raw bytes, plus an index of about five bytes per type. We do not
//! use aya's reader, because it gives no access to the members of structures. aya's reader also allocates memory for
//! every type, which briefly takes 21 to 85 MB. We do not use btf-rs, because it is LGPL and builds a map of all names.
//! The format is described at <https://docs.kernel.org/bpf/btf.html>.

use std::ops::Range;

use thiserror::Error;

/// All types of one kernel.
pub(super) struct KernelTypes {
    bytes: Vec<u8>,
    strings: Range<usize>,
    /// The offset of each type in `bytes`. Type ids begin at 1, so `starts[0]` belongs to the type with id 1.
    starts: Vec<u32>,
    /// The offsets of the types that can be looked up by name (`NAMED_KINDS`). These are about a seventh of all types.
    named_starts: Vec<u32>,
}

#[derive(Debug, Error, PartialEq, Eq)]
pub(super) enum BtfError {
    #[error("no BTF magic in this machine's byte order")]
    Magic,
    #[error("truncated at byte {0}")]
    CutOff(usize),
    #[error("type {id} has the unknown kind {kind}")]
    UnknownKind { id: usize, kind: u32 },
}

/// A structure that was found by name.
#[derive(Clone, Copy)]
pub(super) struct Structure(TypeRecord);

/// A parsed `struct btf_type`.
#[derive(Clone, Copy)]
struct TypeRecord {
    /// Offset of the name in the string section.
    name: u32,
    kind: u32,
    flag: bool,
    members: usize,
    /// Depending on `kind`, either the size of this type, or the id of another type, such as a pointer's target.
    size_or_type: u32,
    /// Start in `bytes` of the data that follows this record, such as the members.
    body: usize,
}

const MAGIC: u16 = 0xeb9f;
const HEADER_SIZE: usize = 24;
const INT: u32 = 1;
const PTR: u32 = 2;
const ARRAY: u32 = 3;
const STRUCT: u32 = 4;
const UNION: u32 = 5;
const ENUM: u32 = 6;
const FWD: u32 = 7;
const TYPEDEF: u32 = 8;
const VOLATILE: u32 = 9;
const CONST: u32 = 10;
const RESTRICT: u32 = 11;
const FUNC: u32 = 12;
const FUNC_PROTO: u32 = 13;
const VAR: u32 = 14;
const DATASEC: u32 = 15;
const DECL_TAG: u32 = 17;
const TYPE_TAG: u32 = 18;
const ENUM64: u32 = 19;
/// The kinds that `KernelTypes::find` can look up by name.
const NAMED_KINDS: [u32; 3] = [STRUCT, ENUM, TYPEDEF];
/// Size of `struct btf_type`, and by coincidence of `struct btf_member`.
const TYPE_SIZE: usize = 12;
/// A forward declaration without a name. `reduce_to` writes it in place of each type that is left out. A type's id is
/// its position in the BTF, so the placeholders preserve the ids of the remaining types.
const PLACEHOLDER: [u8; TYPE_SIZE] = {
    let [a, b, c, d] = (FWD << 24).to_ne_bytes();
    [0, 0, 0, 0, a, b, c, d, 0, 0, 0, 0]
};
/// The maximum depth of nested types. No kernel nests its types this deeply. The limit prevents an endless search if a
/// type refers to itself.
const MAX_DEPTH: usize = 32;

impl KernelTypes {
    pub(super) fn parse(bytes: Vec<u8>) -> Result<Self, BtfError> {
        let header = bytes.get(..HEADER_SIZE).ok_or(BtfError::CutOff(bytes.len()))?;
        if u16::from_ne_bytes([header[0], header[1]]) != MAGIC {
            return Err(BtfError::Magic);
        }
        let word = |at: usize| u32_at(&bytes, at).map(|value| value as usize);
        let after = word(4)?;
        let types = section(&bytes, after, word(8)?, word(12)?)?;
        let strings = section(&bytes, after, word(16)?, word(20)?)?;

        let (mut starts, mut named_starts) = (Vec::new(), Vec::new());
        let mut at = types.start;
        while at < types.end {
            let ty = type_at(&bytes, at)?;
            starts.push(at as u32);
            if NAMED_KINDS.contains(&ty.kind) {
                named_starts.push(at as u32);
            }
            at = ty.body + ty.body_length().ok_or(BtfError::UnknownKind { id: starts.len(), kind: ty.kind })?;
        }
        Ok(Self { bytes, strings, starts, named_starts })
    }

    /// Finds a structure by name. The search is linear, so keep the result to look up several fields of one structure.
    pub(super) fn find_structure(&self, name: &str) -> Option<Structure> {
        self.find(STRUCT, name).map(Structure)
    }

    /// Returns the offset in bytes of a field such as `__sk_common.skc_net`.
    ///
    /// As in C, members of anonymous structures and unions count as members of their parent. Returns `None` if this
    /// kernel has no such field, or if it is a bit field.
    pub(super) fn field_offset(&self, structure: Structure, path: &str) -> Option<u32> {
        let Structure(mut ty) = structure;
        let mut bits = 0_u32;
        for name in path.split('.') {
            let (offset, member_type) = self.find_member(ty, name, 0, MAX_DEPTH)?;
            bits = bits.checked_add(offset)?;
            ty = self.resolve(member_type).unwrap_or(ty);
        }
        bits.is_multiple_of(8).then_some(bits / 8)
    }

    /// Returns the offset in bits of a bit field with one bit.
    pub(super) fn flag_offset(&self, structure: Structure, name: &str) -> Option<u32> {
        self.find_member(structure.0, name, 1, MAX_DEPTH).map(|(bits, _)| bits)
    }

    /// Returns the value of a constant in a 32-bit enumeration without a name.
    pub(super) fn constant(&self, name: &str) -> Option<u32> {
        let types = self.named_starts.iter().filter_map(|start| type_at(&self.bytes, *start as usize).ok());
        let unnamed = types.filter(|ty| ty.kind == ENUM && ty.name == 0);
        let mut members = unnamed.flat_map(|ty| (0..ty.members).map(move |index| ty.body + index * 8));
        let at = members.find(|at| u32_at(&self.bytes, *at).is_ok_and(|member| self.is_string(member, name)))?;
        u32_at(&self.bytes, at + 4).ok()
    }

    /// Returns names and values of a 32-bit enumeration. The result is empty if this kernel has no such enumeration.
    pub(super) fn enumerators(&self, name: &str) -> Vec<(String, u32)> {
        let Some(ty) = self.find(ENUM, name) else { return Vec::new() };
        let at = |index: usize| {
            let at = ty.body + index * 8;
            Some((u32_at(&self.bytes, at).ok()?, u32_at(&self.bytes, at + 4).ok()?))
        };
        let all = (0..ty.members).map_while(at);
        all.map(|(name, value)| (String::from_utf8_lossy(self.string(name)).into_owned(), value)).collect()
    }

    /// Returns the number of arguments of a tracepoint, or `None` if this kernel does not have it.
    pub(super) fn tracepoint_arguments(&self, name: &str) -> Option<u32> {
        let typedef = self.find(TYPEDEF, &format!("btf_trace_{name}"))?;
        let pointer = self.resolve(typedef.size_or_type).filter(|ty| ty.kind == PTR)?;
        let prototype = self.resolve(pointer.size_or_type).filter(|ty| ty.kind == FUNC_PROTO)?;
        // The prototype's first argument is a pointer for the kernel's internal use. A probe does not receive it.
        (prototype.members as u32).checked_sub(1)
    }

    /// Returns a copy of this BTF that contains only the given `typedefs` and `functions`, with their original ids.
    ///
    /// Every other type becomes a `PLACEHOLDER`. That is enough for aya, which only looks up the id of the typedef or
    /// function that describes a hook.
    pub(super) fn reduce_to(&self, typedefs: &[String], functions: &[String]) -> Vec<u8> {
        let mut strings = vec![0_u8];
        let mut types = Vec::with_capacity(self.starts.len() * TYPE_SIZE);
        for ty in self.starts.iter().map_while(|start| type_at(&self.bytes, *start as usize).ok()) {
            let names = match ty.kind {
                TYPEDEF => typedefs,
                FUNC => functions,
                _ => &[],
            };
            let Some(name) = names.iter().find(|name| self.is_string(ty.name, name)) else {
                types.extend_from_slice(&PLACEHOLDER);
                continue;
            };
            for word in [strings.len() as u32, ty.kind << 24, ty.size_or_type] {
                types.extend_from_slice(&word.to_ne_bytes());
            }
            strings.extend_from_slice(name.as_bytes());
            strings.push(0);
        }
        let mut out = self.bytes[..4].to_vec();
        for word in [HEADER_SIZE as u32, 0, types.len() as u32, types.len() as u32, strings.len() as u32] {
            out.extend_from_slice(&word.to_ne_bytes());
        }
        out.extend_from_slice(&types);
        out.extend_from_slice(&strings);
        out
    }

    fn find(&self, kind: u32, name: &str) -> Option<TypeRecord> {
        debug_assert!(NAMED_KINDS.contains(&kind));
        self.named_starts.iter().find_map(|start| {
            let ty = type_at(&self.bytes, *start as usize).ok()?;
            (ty.kind == kind && self.is_string(ty.name, name)).then_some(ty)
        })
    }

    /// Returns the offset in bits and the type id of a member. `wanted_width` is the width of a bit field, or 0 for an
    /// ordinary member.
    fn find_member(&self, parent: TypeRecord, name: &str, wanted_width: u32, depth: usize) -> Option<(u32, u32)> {
        if depth == 0 || !matches!(parent.kind, STRUCT | UNION) {
            return None;
        }
        for index in 0..parent.members {
            let at = parent.body + index * TYPE_SIZE;
            let (member, ty) = (u32_at(&self.bytes, at).ok()?, u32_at(&self.bytes, at + 4).ok()?);
            let raw = u32_at(&self.bytes, at + 8).ok()?;
            // If the parent's `kind_flag` is set, the upper byte of `raw` is the width of a bit field, or 0 for an
            // ordinary member.
            let (bits, width) = if parent.flag { (raw & 0x00ff_ffff, raw >> 24) } else { (raw, 0) };
            if self.is_string(member, name) && width == wanted_width {
                return Some((bits, ty));
            }
            if self.is_string(member, "")
                && let Some((inner, found)) =
                    self.resolve(ty).and_then(|anonymous| self.find_member(anonymous, name, wanted_width, depth - 1))
            {
                return Some((bits.checked_add(inner)?, found));
            }
        }
        None
    }

    /// Follows typedefs and qualifiers to the actual type.
    fn resolve(&self, mut id: u32) -> Option<TypeRecord> {
        for _ in 0..MAX_DEPTH {
            let start = *self.starts.get((id as usize).checked_sub(1)?)?;
            let ty = type_at(&self.bytes, start as usize).ok()?;
            if !matches!(ty.kind, TYPEDEF | VOLATILE | CONST | RESTRICT | TYPE_TAG) {
                return Some(ty);
            }
            id = ty.size_or_type;
        }
        None
    }

    /// Returns whether the string at `offset` equals `text`. This function is called a million times at startup, so it
    /// compares the bytes without a copy.
    fn is_string(&self, offset: u32, text: &str) -> bool {
        let from = self.strings.start.saturating_add(offset as usize).min(self.strings.end);
        let rest = self.bytes[from..self.strings.end].strip_prefix(text.as_bytes());
        rest.is_some_and(|rest| matches!(rest, [] | [0, ..]))
    }

    fn string(&self, offset: u32) -> &[u8] {
        let strings = &self.bytes[self.strings.clone()];
        let string = strings.get(offset as usize..).unwrap_or_default();
        string.split(|byte| *byte == 0).next().unwrap_or_default()
    }
}

impl TypeRecord {
    /// Returns the number of bytes that follow the record, or `None` for an unknown kind.
    fn body_length(self) -> Option<usize> {
        match self.kind {
            INT | VAR | DECL_TAG => Some(4),
            ARRAY => Some(12),
            STRUCT | UNION | DATASEC | ENUM64 => Some(self.members * 12),
            ENUM | FUNC_PROTO => Some(self.members * 8),
            // PTR, FWD, TYPEDEF, VOLATILE, CONST, RESTRICT, FUNC, FLOAT, TYPE_TAG
            PTR | FWD..=FUNC | 16 | TYPE_TAG => Some(0),
            _ => None,
        }
    }
}

fn section(bytes: &[u8], after: usize, offset: usize, length: usize) -> Result<Range<usize>, BtfError> {
    let start = after.saturating_add(offset);
    let end = start.saturating_add(length);
    if end > bytes.len() { Err(BtfError::CutOff(bytes.len())) } else { Ok(start..end) }
}

fn type_at(bytes: &[u8], at: usize) -> Result<TypeRecord, BtfError> {
    let words: &[u8; TYPE_SIZE] = bytes.get(at..).and_then(<[u8]>::first_chunk).ok_or(BtfError::CutOff(bytes.len()))?;
    let [n0, n1, n2, n3, i0, i1, i2, i3, o0, o1, o2, o3] = *words;
    let info = u32::from_ne_bytes([i0, i1, i2, i3]);
    Ok(TypeRecord {
        name: u32::from_ne_bytes([n0, n1, n2, n3]),
        kind: (info >> 24) & 0x1f,
        flag: info >> 31 == 1,
        members: (info & 0xffff) as usize,
        size_or_type: u32::from_ne_bytes([o0, o1, o2, o3]),
        body: at + TYPE_SIZE,
    })
}

fn u32_at(bytes: &[u8], at: usize) -> Result<u32, BtfError> {
    let four = bytes.get(at..).and_then(<[u8]>::first_chunk).ok_or(BtfError::CutOff(bytes.len()))?;
    Ok(u32::from_ne_bytes(*four))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A BTF image under construction.
    #[derive(Default)]
    struct BtfBuilder {
        types: Vec<u8>,
        strings: Vec<u8>,
        count: u32,
    }

    impl BtfBuilder {
        fn add_string(&mut self, text: &str) -> u32 {
            if text.is_empty() {
                return 0;
            }
            let at = self.strings.len() as u32 + 1;
            self.strings.extend_from_slice(text.as_bytes());
            self.strings.push(0);
            at
        }

        fn add_type(&mut self, name: &str, info: u32, size_or_type: u32, body: &[u32]) -> u32 {
            let name = self.add_string(name);
            for word in [name, info, size_or_type].iter().chain(body) {
                self.types.extend_from_slice(&word.to_ne_bytes());
            }
            self.count += 1;
            self.count
        }

        /// Adds a structure or union whose members are `(name, type, bit offset)`.
        fn add_composite(&mut self, kind: u32, name: &str, members: &[(&str, u32, u32)]) -> u32 {
            let body: Vec<u32> =
                members.iter().flat_map(|(name, ty, bits)| [self.add_string(name), *ty, *bits].into_iter()).collect();
            self.add_type(name, kind << 24 | members.len() as u32, 0, &body)
        }

        fn bytes(&self) -> Vec<u8> {
            let mut out = MAGIC.to_ne_bytes().to_vec();
            out.extend([1, 0]);
            let types = self.types.len() as u32;
            for word in [HEADER_SIZE as u32, 0, types, types, self.strings.len() as u32 + 1] {
                out.extend(word.to_ne_bytes());
            }
            out.extend(&self.types);
            out.push(0);
            out.extend(&self.strings);
            out
        }
    }

    /// Returns an image with a small `struct sock`.
    fn sock_image() -> BtfBuilder {
        let mut image = BtfBuilder::default();
        let int = image.add_type("int", INT << 24, 4, &[32]);
        let pair = image.add_composite(STRUCT, "", &[("skc_daddr", int, 0), ("skc_rcv_saddr", int, 32)]);
        let either = image.add_composite(UNION, "", &[("skc_addrpair", int, 0), ("", pair, 0)]);
        let common = image.add_composite(STRUCT, "sock_common", &[("skc_hash", int, 0), ("", either, 64)]);
        let alias = image.add_type("common_t", TYPEDEF << 24, common, &[]);
        let constant = image.add_type("", CONST << 24, alias, &[]);
        image.add_composite(STRUCT, "sock", &[("sk_mark", int, 0), ("__sk_common", constant, 128)]);
        image.add_type("btf_trace_tcp_probe", TYPEDEF << 24, int, &[]);
        image
    }

    fn offset(types: &KernelTypes, structure: &str, path: &str) -> Option<u32> {
        types.field_offset(types.find_structure(structure)?, path)
    }

    #[test]
    fn finds_a_field_through_anonymous_unions_and_typedefs() {
        let types = KernelTypes::parse(sock_image().bytes()).expect("an image");
        assert_eq!(offset(&types, "sock", "sk_mark"), Some(0));
        assert_eq!(offset(&types, "sock", "__sk_common"), Some(16));
        assert_eq!(offset(&types, "sock", "__sk_common.skc_rcv_saddr"), Some(28));
    }

    #[test]
    fn returns_none_for_a_missing_field() {
        let types = KernelTypes::parse(sock_image().bytes()).expect("an image");
        assert_eq!(offset(&types, "sock", "sk_cgrp_data"), None);
        assert_eq!(offset(&types, "tcp_sock", "snd_una"), None);
        assert_eq!(offset(&types, "sock", "sk_mark.counter"), None);
    }

    #[test]
    fn compares_whole_names() {
        let types = KernelTypes::parse(sock_image().bytes()).unwrap();
        assert!(offset(&types, "sock", "__sk_common.skc_daddr").is_some());
        assert_eq!(offset(&types, "soc", "__sk_common.skc_daddr"), None);
        assert_eq!(offset(&types, "sock", "__sk_common.skc_dadd"), None);
    }

    #[test]
    fn a_reduced_image_keeps_type_ids() {
        let image = sock_image();
        let types = KernelTypes::parse(image.bytes()).expect("an image");
        let reduced = types.reduce_to(&["btf_trace_tcp_probe".to_owned()], &[]);
        let reduced = KernelTypes::parse(reduced).expect("an image");
        assert_eq!(reduced.starts.len() as u32, image.count);
        let last = type_at(&reduced.bytes, *reduced.starts.last().expect("types") as usize).expect("a type");
        assert_eq!((last.kind, reduced.string(last.name)), (TYPEDEF, b"btf_trace_tcp_probe".as_slice()));
        assert!(reduced.find(STRUCT, "sock").is_none());
    }

    #[test]
    fn rejects_an_unknown_kind() {
        let mut image = sock_image();
        image.add_type("", 30 << 24, 0, &[]);
        let id = image.count as usize;
        assert_eq!(KernelTypes::parse(image.bytes()).err(), Some(BtfError::UnknownKind { id, kind: 30 }));
    }

    #[test]
    fn stops_at_a_structure_that_contains_itself() {
        let mut image = BtfBuilder::default();
        image.add_composite(STRUCT, "sock", &[("", 1, 0)]);
        assert_eq!(offset(&KernelTypes::parse(image.bytes()).expect("an image"), "sock", "sk_mark"), None);
    }

    proptest! {
        #[test]
        fn parses_any_bytes_without_panic(bytes: Vec<u8>) {
            let _ = KernelTypes::parse(bytes);
        }

        #[test]
        fn reads_a_damaged_image_without_panic(at in 0_usize..400, value: u8) {
            let mut bytes = sock_image().bytes();
            let at = at % bytes.len();
            bytes[at] = value;
            if let Ok(types) = KernelTypes::parse(bytes) {
                let _ = offset(&types, "sock", "__sk_common.skc_rcv_saddr");
                let _ = types.reduce_to(&["btf_trace_tcp_probe".to_owned()], &[]);
            }
        }
    }
}
