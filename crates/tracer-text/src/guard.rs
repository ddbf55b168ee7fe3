//! A layer between a deserializer and the types that are deserialized. It works with every format and every type.
//!
//! The layer cleans each string by replacing its unprintable characters. It also limits the length of strings, and the
//! memory of lists and maps.

use super::{clean, is_longer, shorten};
use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error, IgnoredAny, MapAccess, SeqAccess, VariantAccess, Visitor,
};
use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::fmt;

/// The name to pass to serde's `deserialize_newtype_struct` for text that must bypass [`InputGuard`]: text of several
/// lines, or a whole document. Without the bypass, the guard would replace the line breaks. The code that reads such
/// text must clean it itself.
pub const UNGUARDED: &str = "mesh_tracer::text::WHOLE";

/// Each field at this depth or less has its own memory limit. For example, `metadata` has depth 1, and
/// `metadata.labels` has depth 2. Everything nested in `metadata.labels` counts towards the limit of `metadata.labels`.
const FIELD_DEPTH: usize = 2;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct InputLimits {
    /// Maximum number of characters of one string.
    pub text: usize,
    /// Maximum memory for the lists and maps of each field, in bytes.
    pub field: usize,
}

/// A guard that applies [`InputLimits`] to one document. It counts the used memory while the document is deserialized.
#[derive(Debug)]
pub struct InputGuard {
    limits: InputLimits,
    /// The depth of the current map. The document itself has depth 0.
    depth: Cell<usize>,
    /// Bytes that the current field uses.
    used: Cell<usize>,
    /// The largest value that `used` has had.
    peak: Cell<usize>,
    /// The path of the current field, such as `["metadata", "labels"]`.
    path: RefCell<[String; FIELD_DEPTH]>,
    truncated: RefCell<Vec<String>>,
}

/// A wrapper around a deserializer, visitor, seed or accessor of serde. It passes the guard on to nested values.
struct Guarded<'g, T> {
    inner: T,
    guard: &'g InputGuard,
}

/// A visitor for the name of a field.
struct FieldNameVisitor<'g, V> {
    inner: V,
    guard: &'g InputGuard,
}

/// A visitor that accepts a struct only as a map. serde also derives a decoder for a list of the fields' values, which
/// no input uses. This type keeps that decoder out of the program.
struct StructVisitor<V>(V);

/// The entries of one map.
struct GuardedEntries<'g, A> {
    inner: A,
    guard: &'g InputGuard,
    depth: usize,
}

impl InputGuard {
    pub fn new(limits: InputLimits) -> Self {
        let (depth, used) = (Cell::new(0), Cell::new(0));
        Self { limits, depth, used, peak: Cell::new(0), path: RefCell::default(), truncated: RefCell::default() }
    }

    /// Deserializes a document within the limits.
    pub fn read<'de, D: Deserializer<'de>, S: DeserializeSeed<'de>>(
        &self,
        from: D,
        seed: S,
    ) -> Result<S::Value, D::Error> {
        seed.deserialize(Guarded { inner: from, guard: self })
    }

    /// Returns the bytes that the largest field uses.
    pub fn largest_field(&self) -> usize {
        self.peak.get()
    }

    /// Returns the fields that exceeded a limit, such as `metadata.labels`.
    pub fn into_truncated_fields(self) -> Vec<String> {
        self.truncated.into_inner()
    }

    fn clean_text<'t>(&self, text: &'t str) -> Cow<'t, str> {
        let cleaned = shorten(text, self.limits.text);
        if is_longer(text, self.limits.text) {
            self.mark_truncated();
        }
        self.add_used(cleaned.len());
        cleaned
    }

    fn add_used(&self, bytes: usize) {
        self.used.set(self.used.get().saturating_add(bytes));
        self.peak.set(self.peak.get().max(self.used.get()));
    }

    fn is_full(&self) -> bool {
        self.used.get() > self.limits.field
    }

    /// Adds the path of the current field to `truncated`.
    fn mark_truncated(&self) {
        let path = self.path.borrow();
        let field = path.iter().filter(|key| !key.is_empty()).map(|key| clean(key)).collect::<Vec<_>>().join(".");
        let mut truncated = self.truncated.borrow_mut();
        if !truncated.contains(&field) {
            truncated.push(field);
        }
    }

    /// Starts a field. If it has its own limit, its memory is counted from zero, so that it uses up no other limit.
    fn start_field(&self, key: &str) {
        let depth = self.depth.get();
        if depth >= FIELD_DEPTH {
            return;
        }
        let mut path = self.path.borrow_mut();
        path[depth..].iter_mut().for_each(String::clear);
        path[depth].push_str(key);
        self.used.set(0);
    }
}

/// Declares methods of a deserializer that pass the guard on to the visitor.
macro_rules! guard_visitor {
    ($($method:ident($($argument:ident: $type:ty),*);)*) => {$(
        fn $method<V: Visitor<'de>>(self, $($argument: $type,)* visitor: V) -> Result<V::Value, D::Error> {
            let Self { inner, guard } = self;
            inner.$method($($argument,)* Guarded { inner: visitor, guard })
        }
    )*};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Guarded<'_, D> {
    type Error = D::Error;

    guard_visitor! {
        deserialize_any();
        deserialize_bool();
        deserialize_i8();
        deserialize_i16();
        deserialize_i32();
        deserialize_i64();
        deserialize_i128();
        deserialize_u8();
        deserialize_u16();
        deserialize_u32();
        deserialize_u64();
        deserialize_u128();
        deserialize_f32();
        deserialize_f64();
        deserialize_char();
        deserialize_str();
        deserialize_string();
        deserialize_bytes();
        deserialize_byte_buf();
        deserialize_option();
        deserialize_unit();
        deserialize_unit_struct(name: &'static str);
        deserialize_seq();
        deserialize_tuple(len: usize);
        deserialize_tuple_struct(name: &'static str, len: usize);
        deserialize_map();
        deserialize_enum(name: &'static str, variants: &'static [&'static str]);
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        let Self { inner, guard } = self;
        inner.deserialize_struct(name, fields, StructVisitor(Guarded { inner: visitor, guard }))
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: &'static str, visitor: V) -> Result<V::Value, D::Error> {
        let Self { inner, guard } = self;
        if name == UNGUARDED {
            return inner.deserialize_newtype_struct(name, visitor);
        }
        inner.deserialize_newtype_struct(name, Guarded { inner: visitor, guard })
    }

    /// Neither cleans nor shortens the name of a field, because serde only compares it with the names that the type
    /// declares.
    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        let Self { inner, guard } = self;
        inner.deserialize_identifier(FieldNameVisitor { inner: visitor, guard })
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.inner.deserialize_ignored_any(visitor)
    }

    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }
}

/// Declares methods of a visitor that pass a value on unchanged.
macro_rules! visit_value {
    ($($method:ident($type:ty);)*) => {$(
        fn $method<E: Error>(self, value: $type) -> Result<V::Value, E> {
            self.inner.$method(value)
        }
    )*};
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Guarded<'_, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(f)
    }

    visit_value! {
        visit_bool(bool);
        visit_i64(i64);
        visit_i128(i128);
        visit_u64(u64);
        visit_u128(u128);
        visit_f64(f64);
        visit_bytes(&[u8]);
        visit_borrowed_bytes(&'de [u8]);
        visit_byte_buf(Vec<u8>);
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<V::Value, E> {
        match self.guard.clean_text(text) {
            Cow::Borrowed(text) => self.inner.visit_str(text),
            Cow::Owned(text) => self.inner.visit_string(text),
        }
    }

    fn visit_borrowed_str<E: Error>(self, text: &'de str) -> Result<V::Value, E> {
        match self.guard.clean_text(text) {
            Cow::Borrowed(text) => self.inner.visit_borrowed_str(text),
            Cow::Owned(text) => self.inner.visit_string(text),
        }
    }

    fn visit_string<E: Error>(self, text: String) -> Result<V::Value, E> {
        let cleaned = match self.guard.clean_text(&text) {
            Cow::Borrowed(_) => None,
            Cow::Owned(cleaned) => Some(cleaned),
        };
        self.inner.visit_string(cleaned.unwrap_or(text))
    }

    fn visit_none<E: Error>(self) -> Result<V::Value, E> {
        self.inner.visit_none()
    }

    fn visit_unit<E: Error>(self) -> Result<V::Value, E> {
        self.inner.visit_unit()
    }

    fn visit_some<D: Deserializer<'de>>(self, from: D) -> Result<V::Value, D::Error> {
        let Self { inner, guard } = self;
        inner.visit_some(Guarded { inner: from, guard })
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, from: D) -> Result<V::Value, D::Error> {
        let Self { inner, guard } = self;
        inner.visit_newtype_struct(Guarded { inner: from, guard })
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<V::Value, A::Error> {
        let Self { inner, guard } = self;
        // Maps within a list have no limits of their own. Their memory counts towards the limit of the field that
        // contains the list.
        let depth = guard.depth.replace(FIELD_DEPTH);
        let value = inner.visit_seq(Guarded { inner: items, guard });
        guard.depth.set(depth);
        value
    }

    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<V::Value, A::Error> {
        let Self { inner, guard } = self;
        let depth = guard.depth.get();
        let value = inner.visit_map(GuardedEntries { inner: entries, guard, depth });
        guard.depth.set(depth);
        value
    }

    fn visit_enum<A: EnumAccess<'de>>(self, data: A) -> Result<V::Value, A::Error> {
        let Self { inner, guard } = self;
        inner.visit_enum(Guarded { inner: data, guard })
    }
}

impl<'de, V: Visitor<'de>> Visitor<'de> for StructVisitor<V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.expecting(f)
    }

    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<V::Value, A::Error> {
        self.0.visit_map(entries)
    }
}

impl<'de, V: Visitor<'de>> Visitor<'de> for FieldNameVisitor<'_, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(f)
    }

    fn visit_str<E: Error>(self, key: &str) -> Result<V::Value, E> {
        self.guard.start_field(key);
        self.inner.visit_str(key)
    }

    fn visit_borrowed_str<E: Error>(self, key: &'de str) -> Result<V::Value, E> {
        self.guard.start_field(key);
        self.inner.visit_borrowed_str(key)
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Guarded<'_, S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<S::Value, D::Error> {
        let Self { inner, guard } = self;
        inner.deserialize(Guarded { inner: from, guard })
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Guarded<'_, A> {
    type Error = A::Error;

    /// Returns the next item if it fits into the memory limit. Otherwise, discards the item and the rest of the list.
    /// An item that was partly read when the limit was reached is not returned, because parts of it may be missing.
    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        let Self { inner, guard } = self;
        if !guard.is_full() {
            guard.add_used(size_of::<S::Value>());
            match inner.next_element_seed(Guarded { inner: seed, guard })? {
                Some(item) if !guard.is_full() => return Ok(Some(item)),
                Some(_) => {}
                None => return Ok(None),
            }
        } else if inner.next_element::<IgnoredAny>()?.is_none() {
            return Ok(None);
        }
        guard.mark_truncated();
        while inner.next_element::<IgnoredAny>()?.is_some() {}
        Ok(None)
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for GuardedEntries<'_, A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        let Self { inner, guard, depth } = self;
        guard.depth.set(*depth);
        if *depth < FIELD_DEPTH || !guard.is_full() {
            return inner.next_key_seed(Guarded { inner: seed, guard });
        }
        while inner.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {
            guard.mark_truncated();
        }
        Ok(None)
    }

    // Inlined, the decoder of a value's type would be repeated for each field of that type.
    #[inline(never)]
    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        let Self { inner, guard, depth } = self;
        guard.depth.set(*depth + 1);
        guard.add_used(size_of::<S::Value>());
        inner.next_value_seed(Guarded { inner: seed, guard })
    }
}

impl<'de, 'g, A: EnumAccess<'de>> EnumAccess<'de> for Guarded<'g, A> {
    type Error = A::Error;
    type Variant = Guarded<'g, A::Variant>;

    /// Neither cleans nor shortens the name of the variant, because serde only compares it with the names that the enum
    /// declares.
    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self::Variant), A::Error> {
        let Self { inner, guard } = self;
        let (name, content) = inner.variant_seed(seed)?;
        Ok((name, Guarded { inner: content, guard }))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Guarded<'_, A> {
    type Error = A::Error;

    fn unit_variant(self) -> Result<(), A::Error> {
        self.inner.unit_variant()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, A::Error> {
        let Self { inner, guard } = self;
        inner.newtype_variant_seed(Guarded { inner: seed, guard })
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, A::Error> {
        let Self { inner, guard } = self;
        inner.tuple_variant(len, Guarded { inner: visitor, guard })
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, A::Error> {
        let Self { inner, guard } = self;
        inner.struct_variant(fields, StructVisitor(Guarded { inner: visitor, guard }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::marker::PhantomData;

    #[test]
    fn reports_each_text_that_is_too_long() {
        for (json, expected, is_truncated) in
            [(r#""abcd""#, "abcd", false), (r#""abcde""#, "abc…", true), (r#""\uDB80\uDC00""#, "\u{fffd}", false)]
        {
            let guard = InputGuard::new(InputLimits { text: 4, field: 1000 });
            let text = guard.read(&mut serde_json::Deserializer::from_str(json), PhantomData::<String>).unwrap();
            assert_eq!((&*text, guard.into_truncated_fields().is_empty()), (expected, !is_truncated), "{json}");
        }
    }
}
