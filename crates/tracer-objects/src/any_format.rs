//! A deserializer that hides the format of its input, so that the decoder of a type is compiled once for all formats.
//!
//! erased-serde does the same, but compiles all methods of every visitor: megabytes for the API's structs. Here, a
//! struct gets only `visit_map`, a list only `visit_seq`, and so on. The format must describe itself, as JSON does.
//! Enums, bytes and borrowed strings are not supported, because no object has them.

use serde::de::value::Error;
use serde::de::{self, DeserializeSeed, Deserializer, Expected, IgnoredAny, MapAccess, SeqAccess, Unexpected, Visitor};
use std::fmt;

/// One value of the input.
pub(crate) struct AnyFormat<'a>(&'a mut dyn FnMut(Hint, TokenReader<'_>) -> Result<(), Error>);

/// The method of the real deserializer that reads a value.
#[derive(Clone, Copy)]
enum Hint {
    Any,
    Option,
    Newtype(&'static str),
    Ignored,
}

/// A scalar, or the way to the content of another value.
enum Token<'a> {
    Null,
    Bool(bool),
    Signed(i64),
    Unsigned(u64),
    Float(f64),
    Text(&'a str),
    /// The content of an option or a newtype.
    Inner(AnyFormat<'a>),
    List(Members<'a>),
    Map(Members<'a>),
}

/// The items of a list, or the keys and values of a map. At their end, the function does not call its reader.
struct Members<'a>(&'a mut dyn FnMut(Member, ValueReader<'_>) -> Result<(), Error>);

#[derive(Clone, Copy)]
enum Member {
    /// An item of a list, or a key of a map.
    Next,
    ValueOfKey,
}

/// The only visitor that the real deserializer sees.
struct TokenReader<'a>(&'a mut dyn FnMut(Token<'_>) -> Result<(), Error>);

/// The only seed that the real deserializer sees.
struct ValueReader<'a>(&'a mut dyn FnMut(AnyFormat<'_>) -> Result<(), Error>);

/// Calls `read` with `from` in its hidden form.
pub(crate) fn with_any_format<'de, D: Deserializer<'de>, T>(from: D, read: impl FnOnce(AnyFormat<'_>) -> T) -> T {
    let mut from = Some(from);
    read(AnyFormat(&mut |hint, reader| read_token(from.take().ok_or_else(out_of_order)?, hint, reader)))
}

fn read_token<'de, D: Deserializer<'de>>(from: D, hint: Hint, reader: TokenReader<'_>) -> Result<(), Error> {
    let result = match hint {
        Hint::Any => from.deserialize_any(reader),
        Hint::Option => from.deserialize_option(reader),
        Hint::Newtype(name) => from.deserialize_newtype_struct(name, reader),
        Hint::Ignored => from.deserialize_ignored_any(IgnoredAny).map(drop),
    };
    result.map_err(de::Error::custom)
}

/// Returns the error for a deserializer that calls a visitor twice or never, which serde's types rule out.
fn out_of_order() -> Error {
    de::Error::custom("a value was read out of order")
}

impl<'de> DeserializeSeed<'de> for ValueReader<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        with_any_format(from, self.0).map_err(de::Error::custom)
    }
}

impl TokenReader<'_> {
    fn read<E: de::Error>(self, token: Token<'_>) -> Result<(), E> {
        self.0(token).map_err(E::custom)
    }
}

macro_rules! visit_scalars {
    ($($method:ident($($value:ident: $type:ty)?) => $token:ident,)*) => {$(
        fn $method<E: de::Error>(self $(, $value: $type)?) -> Result<(), E> {
            self.read(Token::$token $(($value))?)
        }
    )*};
}

impl<'de> Visitor<'de> for TokenReader<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value of JSON")
    }

    visit_scalars! {
        visit_unit() => Null,
        visit_none() => Null,
        visit_bool(value: bool) => Bool,
        visit_i64(value: i64) => Signed,
        visit_u64(value: u64) => Unsigned,
        visit_f64(value: f64) => Float,
        visit_str(value: &str) => Text,
    }

    fn visit_some<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        with_any_format(from, |inner| self.read(Token::Inner(inner)))
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        self.visit_some(from)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        self.read(Token::List(Members(&mut |_, reader| {
            items.next_element_seed(reader).map(drop).map_err(de::Error::custom)
        })))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        self.read(Token::Map(Members(&mut |member, reader| {
            let result = match member {
                Member::Next => entries.next_key_seed(reader).map(drop),
                Member::ValueOfKey => entries.next_value_seed(reader),
            };
            result.map_err(de::Error::custom)
        })))
    }
}

impl<'a> Token<'a> {
    fn wrong_type(&self, expected: &dyn Expected) -> Error {
        let found = match *self {
            Self::Null => Unexpected::Other("null"),
            Self::Bool(value) => Unexpected::Bool(value),
            Self::Signed(value) => Unexpected::Signed(value),
            Self::Unsigned(value) => Unexpected::Unsigned(value),
            Self::Float(value) => Unexpected::Float(value),
            // The text may be private.
            Self::Text(_) => Unexpected::Other("string"),
            Self::Inner(_) => Unexpected::Option,
            Self::List(_) => Unexpected::Seq,
            Self::Map(_) => Unexpected::Map,
        };
        de::Error::invalid_type(found, expected)
    }

    /// Returns the fields of a struct. An empty list has no fields either: templates often write `[]` for `{}`.
    fn into_fields(self, expected: &dyn Expected) -> Result<Members<'a>, Error> {
        match self {
            Self::Map(fields) => Ok(fields),
            Self::List(mut items) => match items.next_element::<IgnoredAny>()? {
                None => Ok(items),
                Some(_) => Err(Self::List(items).wrong_type(expected)),
            },
            other => Err(other.wrong_type(expected)),
        }
    }
}

/// Declares methods of a deserializer from their hint and the tokens that they accept.
///
/// Each method is compiled for hundreds of visitors. It uses `match` where `?` or a method of `Option` would be one more
/// generic function.
macro_rules! accept_tokens {
    ($visitor:ident; $($method:ident($($argument:tt: $type:ty),*) $hint:expr => { $($arms:tt)* })*) => {$(
        fn $method<V: Visitor<'de>>(self, $($argument: $type,)* visitor: V) -> Result<V::Value, Error> {
            let (mut visitor, mut value) = (Some(visitor), None);
            let result = self.0($hint, TokenReader(&mut |token| {
                let Some($visitor) = visitor.take() else { return Err(out_of_order()) };
                #[allow(unreachable_patterns, reason = "some methods accept every token")]
                let visited = match token {
                    $($arms)*
                    other => Err(other.wrong_type(&$visitor)),
                };
                match visited {
                    Ok(visited) => value = Some(visited),
                    Err(error) => return Err(error),
                }
                Ok(())
            }));
            match (result, value) {
                (Ok(()), Some(value)) => Ok(value),
                (Ok(()), None) => Err(out_of_order()),
                (Err(error), _) => Err(error),
            }
        }
    )*};
}

impl<'de> Deserializer<'de> for AnyFormat<'_> {
    type Error = Error;

    accept_tokens! { visitor;
        deserialize_any() Hint::Any => {
            Token::Null => visitor.visit_unit(),
            Token::Bool(value) => visitor.visit_bool(value),
            Token::Signed(value) => visitor.visit_i64(value),
            Token::Unsigned(value) => visitor.visit_u64(value),
            Token::Float(value) => visitor.visit_f64(value),
            Token::Text(text) => visitor.visit_str(text),
            Token::List(items) => visitor.visit_seq(items),
            Token::Map(entries) => visitor.visit_map(entries),
        }
        deserialize_option() Hint::Option => {
            Token::Null => visitor.visit_none(),
            Token::Inner(inner) => visitor.visit_some(inner),
        }
        deserialize_newtype_struct(name: &'static str) Hint::Newtype(name) => {
            Token::Inner(inner) => visitor.visit_newtype_struct(inner),
        }
        deserialize_identifier() Hint::Any => { Token::Text(text) => visitor.visit_str(text), }
        deserialize_seq() Hint::Any => { Token::List(items) => visitor.visit_seq(items), }
        deserialize_map() Hint::Any => { Token::Map(entries) => visitor.visit_map(entries), }
        deserialize_struct(_: &'static str, _: &'static [&'static str]) Hint::Any => {
            token => match token.into_fields(&visitor) {
                Ok(fields) => visitor.visit_map(fields),
                Err(error) => Err(error),
            },
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.0(Hint::Ignored, TokenReader(&mut |_| Ok(())))?;
        visitor.visit_unit()
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct tuple
        tuple_struct enum
    }
}

impl Members<'_> {
    fn read<'de, S: DeserializeSeed<'de>>(&mut self, member: Member, seed: S) -> Result<Option<S::Value>, Error> {
        let (mut seed, mut value) = (Some(seed), None);
        let mut read_value = |from: AnyFormat<'_>| {
            let Some(seed) = seed.take() else { return Err(out_of_order()) };
            value = Some(seed.deserialize(from)?);
            Ok(())
        };
        self.0(member, ValueReader(&mut read_value))?;
        Ok(value)
    }
}

impl<'de> SeqAccess<'de> for Members<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        self.read(Member::Next, seed)
    }
}

impl<'de> MapAccess<'de> for Members<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        self.read(Member::Next, seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        match self.read(Member::ValueOfKey, seed) {
            Ok(Some(value)) => Ok(value),
            Ok(None) => Err(out_of_order()),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde::Deserialize;
    use serde::de::DeserializeOwned;
    use serde_json::Value;

    #[derive(PartialEq, Debug, Default, Deserialize)]
    struct Port {
        number: Option<u16>,
        names: Option<Vec<String>>,
    }

    fn read<T: DeserializeOwned>(json: &str) -> Result<T, String> {
        let mut from = serde_json::Deserializer::from_str(json);
        with_any_format(&mut from, |from| T::deserialize(from).map_err(|error| error.to_string()))
    }

    fn any_value() -> impl Strategy<Value = Value> {
        let scalar = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::from),
            any::<i64>().prop_map(Value::from),
            any::<u64>().prop_map(Value::from),
            any::<f64>().prop_map(Value::from),
            ".*".prop_map(Value::from),
        ];
        scalar.prop_recursive(4, 32, 4, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
                prop::collection::vec((".*", inner), 0..4).prop_map(Value::from_iter),
            ]
        })
    }

    proptest! {
        #[test]
        fn reads_what_the_real_deserializer_reads(value in any_value()) {
            let json = value.to_string();
            prop_assert_eq!(read(&json), Ok(json.parse::<Value>().unwrap()));
        }
    }

    #[test]
    fn a_struct_is_a_map_or_an_empty_list() {
        let port = read(r#"{"other": [{"number": "x"}], "number": 80, "names": null}"#);
        assert_eq!(port, Ok(Port { number: Some(80), names: None }));
        assert_eq!(read("[[], {}]"), Ok(vec![Port::default(), Port::default()]));
        assert!(read::<Port>("[80, null]").unwrap_err().contains("expected struct Port"));
    }

    #[test]
    fn an_error_has_one_position() {
        let error = read::<Vec<Port>>(r#"[{"names": "secret"}]"#).unwrap_err();
        assert_eq!(error, "invalid type: string, expected a sequence at line 1 column 19");
    }
}
