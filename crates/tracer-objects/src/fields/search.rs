//! Searches a document for the fields that are unknown or not simulated.
//!
//! The search reads the document as a stream. It keeps the path and a digest of each such field, and no value.

use super::table::{FieldContent, FieldRow, TABLE};
use crate::any_format::AnyFormat;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Serialize};
use std::fmt::{self, Write};

/// The largest number of fields that are listed for one object. One more mark stands for all others.
pub(super) const MAX_MARKS: usize = 32;

/// The trace of a field that is unknown or not simulated. A mark without a path stands for any number of fields.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FieldMark {
    pub path: String,
    /// The type and the name of the field in the table of fields, such as `TrafficPolicy.tunnel`.
    pub row: String,
    /// A hash of the value, which shows whether a manifest changes it.
    pub digest: u32,
}

/// The marks of one document, and the path of the current value.
#[derive(Default)]
pub(super) struct FieldSearch {
    path: String,
    pub(super) marks: Vec<FieldMark>,
}

/// A visitor for a value whose fields have rows.
struct ContentVisitor<'s> {
    search: &'s mut FieldSearch,
    content: FieldContent,
}

/// A visitor for an object, of which only `spec` has rows.
struct SpecVisitor<'s> {
    search: &'s mut FieldSearch,
    type_name: &'static str,
}

/// What is kept of a value that is not simulated.
struct ValueSummary {
    digest: u32,
    /// Whether the value is null, or has no effect according to its row.
    is_harmless: bool,
}

/// A visitor that summarizes a value. It has the row of the value's field, if the field is known.
#[derive(Clone, Copy)]
struct SummaryVisitor(Option<&'static FieldRow>);

/// Returns the hash FNV-1a of a text. Unlike the hashers of `std`, it stays the same in later releases.
pub(crate) fn digest(text: &str) -> u32 {
    text.bytes().fold(0x811c_9dc5, |hash, byte| mix(hash, byte.into()))
}

fn mix(hash: u32, value: u32) -> u32 {
    (hash ^ value).wrapping_mul(0x0100_0193).rotate_left(5)
}

impl FieldSearch {
    /// Searches the `spec` of an object.
    pub(super) fn in_spec(type_name: &'static str, object: AnyFormat<'_>) -> Self {
        let mut search = Self::default();
        if object.deserialize_any(SpecVisitor { search: &mut search, type_name }).is_err() {
            search.add_rest(0);
        }
        search
    }

    /// Searches settings that an object contains as text. `path` precedes the names of their fields.
    pub(super) fn in_settings(type_name: &'static str, path: &str, settings: &serde_json::Value) -> Self {
        let mut search = Self { path: path.to_owned(), marks: Vec::new() };
        let content = FieldContent::Struct(type_name);
        if (ContentVisitor { search: &mut search, content }).deserialize(settings).is_err() {
            search.add_rest(0);
        }
        search
    }

    pub(super) fn add(&mut self, path: &str, row: &str, digest: u32) {
        if self.marks.len() >= MAX_MARKS {
            return self.add_rest(digest);
        }
        let [path, row] = [path, row].map(|text| tracer_text::label_key(text).to_string());
        self.marks.push(FieldMark { path, row, digest });
    }

    /// Adds a field to the mark that stands for all fields that are not listed.
    fn add_rest(&mut self, digest: u32) {
        match self.marks.last_mut().filter(|mark| mark.path.is_empty()) {
            Some(rest) => rest.digest = rest.digest.wrapping_add(digest),
            None => self.marks.push(FieldMark { digest, ..FieldMark::default() }),
        }
    }

    /// Calls `read` with a longer path.
    fn descend<T>(&mut self, step: fmt::Arguments<'_>, read: impl FnOnce(&mut Self) -> T) -> T {
        let length = self.path.len();
        // Writing into a String cannot fail.
        let _ = self.path.write_fmt(step);
        let result = read(self);
        self.path.truncate(length);
        result
    }

    fn read_field<'de, A: MapAccess<'de>>(
        &mut self,
        type_name: &str,
        field: &str,
        map: &mut A,
    ) -> Result<(), A::Error> {
        let row = TABLE.row(type_name, field);
        match row.filter(|row| !row.is_gap()).map(|row| row.content) {
            // The options of a listener are a free map, in which istiod ignores the keys of other vendors.
            None if type_name == "ListenerOptions" && !field.contains("istio") => {
                map.next_value::<IgnoredAny>().map(drop)
            }
            None => {
                let ValueSummary { digest, is_harmless } = map.next_value_seed(SummaryVisitor(row))?;
                // A variable may be a password, so its digest is short enough to fit many others.
                let digest = if matches!(type_name, "ProxyEnvironment" | "ProxyMetadata") {
                    (digest ^ digest >> 16) & 0xffff
                } else {
                    digest
                };
                if !is_harmless {
                    self.add(self.path.clone().trim_start_matches('.'), &format!("{type_name}.{field}"), digest);
                }
                Ok(())
            }
            Some(FieldContent::Plain | FieldContent::Opaque) => map.next_value::<IgnoredAny>().map(drop),
            Some(content) => map.next_value_seed(ContentVisitor { search: self, content }),
        }
    }
}

/// Declares the methods of a visitor for all scalars except null.
macro_rules! visit_scalars {
    (|$visitor:pat_param, $value:pat_param| $result:expr) => {
        visit_scalars!(|$visitor, $value| $result; visit_bool bool, visit_i64 i64, visit_u64 u64, visit_f64 f64, visit_str &str);
    };
    (|$visitor:pat_param, $value:pat_param| $result:expr; $($method:ident $type:ty),*) => {$(
        fn $method<E: Error>(self, $value: $type) -> Result<Self::Value, E> {
            let $visitor = self;
            Ok($result)
        }
    )*};
}

impl<'de> Visitor<'de> for SpecVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let content = FieldContent::Struct(self.type_name);
        while let Some(key) = map.next_key::<String>()? {
            if key == "spec" {
                self.search
                    .descend(format_args!("spec"), |search| map.next_value_seed(ContentVisitor { search, content }))?;
            } else {
                map.next_value::<IgnoredAny>()?;
            }
        }
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for ContentVisitor<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        from.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for ContentVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    // The decoder reports a value of the wrong type.
    visit_scalars!(|_, _| ());

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        let Self { search, content } = self;
        let mut index = 0_usize;
        while search
            .descend(format_args!("[{index}]"), |search| items.next_element_seed(ContentVisitor { search, content }))?
            .is_some()
        {
            index += 1;
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(key) = map.next_key::<String>()? {
            match self.content {
                FieldContent::Struct(name) => {
                    self.search.descend(format_args!(".{key}"), |search| search.read_field(name, &key, &mut map))?;
                }
                FieldContent::Map(name) => self.search.descend(format_args!("[{key}]"), |search| {
                    map.next_value_seed(ContentVisitor { search, content: FieldContent::Struct(name) })
                })?,
                FieldContent::Plain | FieldContent::Opaque => drop(map.next_value::<IgnoredAny>()?),
            }
        }
        Ok(())
    }
}

impl SummaryVisitor {
    fn summarize(self, value: impl fmt::Display) -> ValueSummary {
        let text = &value.to_string();
        ValueSummary { digest: digest(text), is_harmless: self.0.is_some_and(|row| row.is_harmless(text)) }
    }
}

impl<'de> DeserializeSeed<'de> for SummaryVisitor {
    type Value = ValueSummary;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<ValueSummary, D::Error> {
        from.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for SummaryVisitor {
    type Value = ValueSummary;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    visit_scalars!(|visitor, value| visitor.summarize(value));

    fn visit_unit<E: Error>(self) -> Result<ValueSummary, E> {
        Ok(ValueSummary { digest: 0, is_harmless: true })
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<ValueSummary, A::Error> {
        let mut summary = ValueSummary { digest: digest("[]"), is_harmless: self.0.is_some() };
        while let Some(item) = items.next_element_seed(Self(None))? {
            summary = ValueSummary { digest: mix(summary.digest, item.digest), is_harmless: false };
        }
        Ok(summary)
    }

    /// Adds the digests of the entries, so that their order does not count.
    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<ValueSummary, A::Error> {
        let mut sum = digest("{}");
        while let Some((key, value)) = map.next_entry_seed(Self(None), Self(None))? {
            sum = sum.wrapping_add(mix(key.digest, value.digest));
        }
        Ok(ValueSummary { digest: sum, is_harmless: false })
    }
}
