//! The table of fields: what each field of the kinds that are read means for the simulation.
//!
//! A row of the files in `table/` is `TYPE EFFECT FIELD... [-- NOTE]`. The type of a kind's `spec` has the kind's name.
//! `A,B` in place of a type gives the row to both.
//!
//! | effect | meaning |
//! |---|---|
//! | `simulated` | The facts have the field |
//! | `no-effect` | It cannot decide whether a call to a healthy server is delivered |
//! | `not-simulated` | It can, so it is a gap for the calls that its object touches. The note goes into `docs/gaps.md` |
//! | `not-simulated@SCOPE` | It is a gap only for some of these calls: see [`FieldScope`] |
//! | `not-simulated@elsewhere` | The simulation reports a gap of another kind where the field can matter |
//!
//! | field | meaning |
//! |---|---|
//! | `name:Type` | a struct of this type, or a list of them. `name:{Type}` is a map of them |
//! | `name:*` | a struct whose content needs no rows, because none of it is about calls |
//! | `name=A\|B` | these values have no effect |

use std::collections::HashMap;
use std::sync::LazyLock;
use tracer_istio::mesh::facts::FieldScope;

pub(super) const TEXT: &str = concat!(
    include_str!("table/injector.txt"),
    include_str!("table/istio.txt"),
    include_str!("table/kubernetes.txt"),
    include_str!("table/mesh.txt"),
    include_str!("table/metadata.txt"),
);

pub(super) static TABLE: LazyLock<FieldTable> = LazyLock::new(|| FieldTable::parse(TEXT));

/// The rows of each type, by the name of their field.
pub(super) struct FieldTable(HashMap<&'static str, TypeRows>);

pub(super) type TypeRows = HashMap<&'static str, FieldRow>;

/// What the table has about one field.
#[derive(Clone, Copy, Debug)]
pub(super) struct FieldRow {
    pub(super) effect: FieldEffect,
    pub(super) content: FieldContent,
    /// The values that have no effect, separated by `|`.
    pub(super) harmless: &'static str,
    pub(super) note: &'static str,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum FieldEffect {
    Simulated,
    NoEffect,
    /// `None`: another gap covers the field.
    NotSimulated(Option<FieldScope>),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum FieldContent {
    /// A scalar, or a list or map of scalars.
    Plain,
    Opaque,
    Struct(&'static str),
    Map(&'static str),
}

impl FieldTable {
    /// Parses the rows. A row with an unknown effect is left out, so its fields are unknown.
    pub(super) fn parse(text: &'static str) -> Self {
        let mut types: HashMap<_, TypeRows> = HashMap::new();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let (row, note) = line.split_once(" -- ").unwrap_or((line, ""));
            let mut words = row.split_whitespace();
            let (Some(name), Some(effect)) = (words.next(), words.next().and_then(FieldEffect::parse)) else {
                continue;
            };
            for field in words {
                let (field, harmless) = field.split_once('=').unwrap_or((field, ""));
                let (field, content) = field.split_once(':').unwrap_or((field, ""));
                let row = FieldRow { effect, content: FieldContent::parse(content), harmless, note };
                for name in name.split(',') {
                    types.entry(name).or_default().insert(field, row);
                }
            }
        }
        Self(types)
    }

    pub(super) fn rows(&self, type_name: &str) -> Option<&TypeRows> {
        self.0.get(type_name)
    }

    /// Returns `None` for an unknown field.
    pub(super) fn row(&self, type_name: &str, field: &str) -> Option<&FieldRow> {
        self.rows(type_name)?.get(field)
    }
}

impl FieldRow {
    /// Returns whether the decoder marks this field.
    pub(super) fn is_gap(&self) -> bool {
        matches!(self.effect, FieldEffect::NotSimulated(Some(_)))
    }

    /// Returns whether the field has no effect if it has this value.
    pub(super) fn is_harmless(&self, value: &str) -> bool {
        value.is_empty() || self.harmless.split('|').any(|harmless| harmless == value)
    }
}

impl FieldEffect {
    fn parse(word: &str) -> Option<Self> {
        let scope = match word {
            "simulated" => return Some(Self::Simulated),
            "no-effect" => return Some(Self::NoEffect),
            "not-simulated" => FieldScope::All,
            _ => match word.strip_prefix("not-simulated@")? {
                "elsewhere" => return Some(Self::NotSimulated(None)),
                scope => FieldScope::from_code(scope)?,
            },
        };
        Some(Self::NotSimulated(Some(scope)))
    }
}

impl FieldContent {
    fn parse(text: &'static str) -> Self {
        match (text, text.strip_prefix('{').and_then(|name| name.strip_suffix('}'))) {
            ("", _) => Self::Plain,
            ("*", _) => Self::Opaque,
            (_, Some(name)) => Self::Map(name),
            (name, None) => Self::Struct(name),
        }
    }
}
