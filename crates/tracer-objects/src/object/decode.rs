//! Decodes an object within the limits of its kind.
//!
//! serde compiles a struct's decoder anew for each type of deserializer, and in each crate that names the pair. So every
//! struct is read from one type, an [`InputGuard`] around an [`AnyFormat`], and only by functions of this crate that are
//! not generic. Pods alone have two more decoders, for JSON and protobuf, because a cluster has so many.

use super::{ConfigMap, Object, ObjectKind, Pod, SkippedValue, StoredObject, is_injector, repair};
use crate::any_format::{AnyFormat, with_any_format};
use crate::fields;
use serde::de::{DeserializeOwned, DeserializeSeed, Error, value};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use std::borrow::Borrow;
use std::marker::PhantomData;
use tracer_istio::mesh::facts::VirtualService as VirtualServiceFact;
use tracer_text::{InputGuard, InputLimits};

/// The maximum number of characters in a string of an object. The longest strings that we need are a pod's annotation
/// `sidecar.istio.io/status` and the inline keys (`jwks`) of a RequestAuthentication.
const MAX_TEXT: usize = 4096;

/// The `field_kib` of a VirtualService that only gateways use. It fits the routes of the largest object that etcd stores.
/// Only the nodes with a gateway keep such an object.
const GATEWAY_ROUTES_KIB: usize = 16 << 10;

impl ObjectKind {
    /// Decodes an object of this kind into its struct. Fields that the struct does not have are never stored.
    ///
    /// Parts that exceed the limits of the kind are skipped, and listed in `metadata.unread`. Fields that are unknown or
    /// not simulated are listed in `metadata.unsimulated`.
    pub fn decode(self, value: impl Borrow<Value>) -> Result<Object, serde_json::Error> {
        self.decode_value(value.borrow())
    }

    #[inline(never)]
    fn decode_value(self, value: &Value) -> Result<Object, serde_json::Error> {
        Ok(self.decode_struct(value)?.with_marks(value))
    }

    /// Like [`Self::decode`], but for the text of an object that a cluster has created.
    pub fn decode_json(self, json: &str) -> Result<Object, serde_json::Error> {
        let read = || serde_json::Deserializer::from_str(json);
        self.decode_from_cluster(&mut read(), &mut read())
    }

    /// Decodes an object from two readers of the same input. The second one finds the dropped fields.
    pub(super) fn decode_from_cluster<'de, D: Deserializer<'de>>(
        self,
        first: D,
        second: D,
    ) -> Result<Object, D::Error> {
        let object =
            if self == Self::Pod { self.decode_with(PhantomData::<Pod>, first) } else { self.decode_struct(first) };
        Ok(object?.with_marks(second))
    }

    /// Decodes the fields of the struct. The result is complete only after [`Object::with_marks`].
    pub(crate) fn decode_struct<'de, D: Deserializer<'de>>(self, from: D) -> Result<Object, D::Error> {
        let object = with_any_format(from, |from| self.decode_with(self, from));
        object.map_err(|error| D::Error::custom(summarize_error(&error.to_string())))
    }

    fn decode_with<'de, S, D>(self, seed: S, from: D) -> Result<Object, D::Error>
    where
        S: DeserializeSeed<'de, Value: Into<Object>>,
        D: Deserializer<'de>,
    {
        let create_guard = |kib: usize| InputGuard::new(InputLimits { text: MAX_TEXT, field: kib << 10 });
        let field_kib = self.schema().field_kib;
        let guard = create_guard(if self == Self::VirtualService { GATEWAY_ROUTES_KIB } else { field_kib });
        let mut object = guard.read(from, seed)?.into();
        let mut truncated = Vec::new();
        // Only the decoded object shows which limit it has.
        if let Object::VirtualService(service) = &mut object
            && guard.largest_field() > field_kib << 10
            && !VirtualServiceFact::is_only_for_gateways(&service.spec.hosts, &service.spec.gateways)
        {
            let (value, guard) = (serde_json::to_value(&*service).map_err(D::Error::custom)?, create_guard(field_kib));
            *service = read_guarded(&guard, &value).map_err(D::Error::custom)?;
            truncated = guard.into_truncated_fields();
        }
        if let Object::ConfigMap(ConfigMap { metadata, data }) = &mut object {
            data.injector.take_if(|_| !is_injector(&metadata.name));
        }
        object.reduce_plugin_policy();
        // Only a Gateway's status is compared with the generation. In other objects, it would make equal ones differ.
        if self != Self::Gateway {
            object.metadata_mut().generation = 0;
        }
        truncated.extend(guard.into_truncated_fields());
        truncated.dedup();
        if !truncated.is_empty() {
            let skip = |field| SkippedValue { field, why: TOO_LARGE.to_owned() };
            let skipped: Vec<_> = truncated.into_iter().map(skip).collect();
            self.check_required_fields(&skipped).map_err(D::Error::custom)?;
            object.metadata_mut().unread.extend(skipped);
        }
        Ok(object)
    }

    /// Decodes an object of this kind. Skips values of the wrong type, and lists them in `metadata.unread`.
    pub fn decode_valid_values(self, value: Value) -> Result<Object, serde_json::Error> {
        let marks = fields::mark_spec(self.name(), &value);
        let (mut object, skipped) = repair::decode_valid_values(value, |from| self.decode_struct(from))?;
        object.metadata_mut().unsimulated.extend(marks);
        self.check_required_fields(&skipped).map_err(serde_json::Error::custom)?;
        object.metadata_mut().unread.extend(skipped);
        Ok(object)
    }

    /// Fails if one of the skipped values belongs to a required field.
    fn check_required_fields(self, skipped: &[SkippedValue]) -> Result<(), String> {
        let is_within = |field: &str, other: &str| field.starts_with(other) || other.starts_with(field);
        let required = self.schema().required;
        let missing = skipped.iter().find(|value| required.iter().any(|field| is_within(&value.field, field)));
        missing.map_or(Ok(()), |SkippedValue { field, why, .. }| Err(format!("{field} {why}")))
    }
}

/// The value of `SkippedValue::why` for a field that exceeds the limits of its kind.
pub(crate) const TOO_LARGE: &str = "is too large; the rest is ignored";

/// Returns the text of an error without the invalid value, which may be private. If the text names several positions
/// (`at line …`), only the first is kept.
fn summarize_error(text: &str) -> String {
    // The invalid value may itself contain ` at line `. So we remove the value before we search for the position.
    let text = text.rsplit_once(", expected ").map_or(text.to_owned(), |(_, expected)| format!("expected {expected}"));
    let (text, position) = text.split_at(text.find(POSITION).unwrap_or(text.len()));
    let first = position.get(POSITION.len()..).and_then(|rest| rest.split(POSITION).next());
    first.map_or(text.to_owned(), |first| format!("{text}{POSITION}{first}"))
}

/// The text that separates the message from the position in a parser's error.
const POSITION: &str = " at line ";

impl Object {
    /// Adds the marks for the fields that the struct has dropped. `source` is the input from which it was decoded.
    pub(crate) fn with_marks<'de>(mut self, source: impl Deserializer<'de>) -> Self {
        let marks = fields::mark_spec(self.kind().name(), source);
        self.metadata_mut().unsimulated.extend(marks);
        self
    }
}

impl<'de> Deserialize<'de> for Object {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        with_any_format(from, read_stored_object).map_err(D::Error::custom)
    }
}

#[inline(never)]
fn read_stored_object(from: AnyFormat<'_>) -> Result<Object, value::Error> {
    StoredObject::deserialize(from)
}

/// Reads the struct of a stored object. It needs no limits, because the reader of its file has them.
pub(super) fn read_stored_fields<'de, D: Deserializer<'de>, T: DeserializeOwned>(from: D) -> Result<T, D::Error> {
    read_guarded(&InputGuard::new(InputLimits { text: usize::MAX, field: usize::MAX }), from)
}

/// Reads a struct with the decoder that all formats share.
pub(super) fn read_guarded<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    guard: &InputGuard,
    from: D,
) -> Result<T, D::Error> {
    with_any_format(from, |from| guard.read(from, PhantomData)).map_err(D::Error::custom)
}
