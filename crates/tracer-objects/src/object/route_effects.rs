//! The rewrites, redirects, header changes and CORS policies of both APIs' routes. The values of headers are dropped.

#![allow(clippy::zero_sized_map_values, reason = "the API has a map of headers, and only its keys are kept")]

use super::istio::{Present, StringMatch};
use super::kubernetes::api_structs;
use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;

api_structs! {
    HttpRedirect {
        redirect_code: i64,
        scheme: String,
        authority: String,
        port: Option<i64>,
        derive_port: String,
        uri: String,
        prefix_rewrite: String,
    }
    HttpRewrite {
        authority: String,
        uri: String,
        uri_regex_rewrite: Option<RegexRewrite>,
    }
    RegexRewrite {
        r#match: String,
        rewrite: String,
    }
    HeaderChanges {
        request: HeaderOperations,
    }
    HeaderOperations {
        set: BTreeMap<String, Present>,
        add: BTreeMap<String, Present>,
        remove: Vec<String>,
    }
    CorsPolicy {
        allow_origin: Vec<String>,
        allow_origins: Vec<StringMatch>,
        unmatched_preflights: String,
    }

    /// The filter `RequestRedirect` or `URLRewrite` of the Gateway API.
    UrlFilter {
        status_code: Option<i64>,
        scheme: String,
        hostname: String,
        port: Option<i64>,
        path: PathModifier,
    }
    PathModifier {
        r#type: String,
        replace_full_path: String,
        replace_prefix_match: String,
    }
    HeaderFilter {
        set: Vec<NamedHeader>,
        add: Vec<NamedHeader>,
        remove: Vec<String>,
    }
    NamedHeader {
        name: String,
    }
    CorsFilter {
        allow_origins: Vec<String>,
    }
}

/// A struct, or the `true` that older tapes have in its place.
#[derive(Clone, PartialEq, Debug, Serialize)]
#[serde(untagged)]
pub enum MaybeKept<T> {
    Kept(Box<T>),
    Dropped(Present),
}

struct MaybeKeptVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for MaybeKept<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(MaybeKeptVisitor(PhantomData))
    }
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for MaybeKeptVisitor<T> {
    type Value = MaybeKept<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<Self::Value, E> {
        Ok(MaybeKept::Dropped(Present))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Self::Value, A::Error> {
        Box::deserialize(MapAccessDeserializer::new(map)).map(MaybeKept::Kept)
    }
}
