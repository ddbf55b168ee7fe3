//! Finds the one variable of a proxy that the simulation needs, and stores nothing else of a container's `env`.

use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Serialize, Serializer};
use std::collections::BTreeMap;
use std::fmt;

const UNPRIVILEGED: &str = "ISTIO_META_UNPRIVILEGED_POD";

/// What is kept of a container's `env`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ContainerEnvironment {
    /// Whether `ISTIO_META_UNPRIVILEGED_POD` is true.
    pub is_unprivileged: bool,
}

/// The texts that matter within `env`, as keys or as values.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Word {
    Name,
    Value,
    Unprivileged,
    True,
    Other,
}

/// A visitor that classifies a scalar without copying it, because it may be a password.
struct WordVisitor;

/// A visitor for one variable. It returns the value of `UNPRIVILEGED`, and `None` for other variables.
struct VariableVisitor;

struct EnvironmentVisitor;

impl Serialize for ContainerEnvironment {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(self.is_unprivileged.then(|| BTreeMap::from([("name", UNPRIVILEGED), ("value", "true")])))
    }
}

impl<'de> Deserialize<'de> for ContainerEnvironment {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        // No text is stored, so a large `env` must not count towards the size limit of the containers.
        from.deserialize_newtype_struct(tracer_text::UNGUARDED, EnvironmentVisitor)
    }
}

impl<'de> Visitor<'de> for EnvironmentVisitor {
    type Value = ContainerEnvironment;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a sequence")
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, from: D) -> Result<Self::Value, D::Error> {
        from.deserialize_any(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut variables: A) -> Result<Self::Value, A::Error> {
        let mut is_unprivileged = false;
        while let Some(value) = variables.next_element_seed(VariableVisitor)? {
            is_unprivileged = value.unwrap_or(is_unprivileged);
        }
        Ok(ContainerEnvironment { is_unprivileged })
    }
}

impl<'de> DeserializeSeed<'de> for VariableVisitor {
    type Value = Option<bool>;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Self::Value, D::Error> {
        from.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for VariableVisitor {
    type Value = Option<bool>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_unit<E: Error>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let (mut is_wanted, mut is_true) = (None, false);
        while let Some(key) = map.next_key_seed(WordVisitor)? {
            match key {
                Word::Name => is_wanted = Some(map.next_value_seed(WordVisitor)? == Word::Unprivileged),
                Word::Value if is_wanted != Some(false) => is_true = map.next_value_seed(WordVisitor)? == Word::True,
                _ => drop(map.next_value::<IgnoredAny>()?),
            }
        }
        Ok((is_wanted == Some(true)).then_some(is_true))
    }
}

impl<'de> DeserializeSeed<'de> for WordVisitor {
    type Value = Word;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Word, D::Error> {
        from.deserialize_any(self)
    }
}

impl Visitor<'_> for WordVisitor {
    type Value = Word;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_unit<E: Error>(self) -> Result<Word, E> {
        Ok(Word::Other)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Word, E> {
        Ok(match text {
            "name" => Word::Name,
            "value" => Word::Value,
            UNPRIVILEGED => Word::Unprivileged,
            // The spellings of Go's `strconv.ParseBool`.
            "1" | "t" | "T" | "TRUE" | "true" | "True" => Word::True,
            _ => Word::Other,
        })
    }
}
