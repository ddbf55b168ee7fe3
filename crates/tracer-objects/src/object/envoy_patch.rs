//! Classifies the Envoy configuration in a patch of an EnvoyFilter, and stores nothing else of it: it may hold secrets.
//!
//! Only the fields and types in the lists below are harmless. Envoy accepts `access_log` and `accessLog`, so the lists
//! have the names in lower case and without underscores.

use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Fields that only log, count, trace or decorate an answer, whatever they contain.
const PASSIVE_FIELDS: &str = "accesslog accesslogflushinterval accesslogoptions flushaccesslogonconnected \
    flushaccesslogonnewrequest upstreamlog upstreamlogoptions \
    altstatname dynamicstats statprefix trackclusterstats tracktimeoutbudgets virtualclusters \
    alwayssetrequestidinresponse decorator generaterequestid preserveexternalrequestid requestidextension \
    startchildspan tracing \
    headerkeyformat includeattemptcountinresponse proxystatusconfig serverheadertransformation servername \
    suppressenvoyheaders";
/// Fields that change the headers of an answer.
const ANSWER_FIELDS: &str = "responseheaderstoadd responseheaderstoremove responsemutations";
/// Headers without which a client misreads an answer, or whose change Envoy refuses.
const VITAL_HEADERS: &str =
    ":status connection content-encoding content-length content-type grpc-status host transfer-encoding upgrade";
/// Fields of a `typed_config` whose content decides.
const CONTAINERS: &str = "httpprotocoloptions mutations value";
/// The ends of the type URLs of filters that only count or compress, whatever their settings are.
const COUNTERS: [&str; 3] = ["/stats.PluginConfig", ".grpc_stats.v3.FilterConfig", ".Compressor"];
/// The one setting with which a compressor changes requests.
const REQUEST_FIELD: &str = "requestdirectionconfig";
/// The name of Istio's own counters, which were a Wasm filter before Istio 1.17.
const STATS_NAME: &str = "istio.stats";
/// The same for passive filters that exist only for HTTP. Envoy refuses a listener with one among its network filters.
const HTTP_ONLY: [&str; 3] = [".HeaderMutation", ".grpc_stats.v3.FilterConfig", ".Compressor"];
/// The same for filters that can log a user in, and pass the token on in a header.
const LOGINS: [&str; 5] = [".ExtAuthz", ".ExternalProcessor", ".Lua", ".OAuth2", ".Wasm"];
/// The same for the filters that istiod adds itself.
const BUILT_IN: [&str; 3] = [".HttpConnectionManager", ".Router", ".TcpProxy"];
const MAX_DEPTH: u8 = 8;

/// What the `value` of a patch does. A tape has the name of the variant in place of the value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
pub enum PatchValue {
    /// It may change the outcome of a call.
    #[default]
    Unknown,
    /// Only passive fields of a listener, a route or a cluster.
    PassiveFields,
    /// Only passive fields of a filter that istiod adds.
    PassiveSettings,
    /// A whole filter that is passive.
    PassiveFilter,
    /// The same for a filter that exists only for HTTP.
    PassiveHttpFilter,
    /// A filter that may add a token or other headers to a request.
    LoginFilter,
}

/// What a search has found in a value.
#[derive(Default)]
struct ValueContent {
    /// The class that follows from the value's type, if it has one.
    by_type: Option<PatchValue>,
    only_counts: bool,
    has_name: bool,
    has_stats_name: bool,
    is_wasm: bool,
    changes_requests: bool,
    has_other_fields: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ValuePart {
    Fields,
    Type,
    Name,
    AnswerHeaders,
}

struct PatchVisitor<'c> {
    content: &'c mut ValueContent,
    part: ValuePart,
    depth: u8,
}

fn is_listed(list: &str, word: &str) -> bool {
    list.split(' ').any(|listed| listed.eq_ignore_ascii_case(word))
}

impl<'de> Deserialize<'de> for PatchValue {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let mut content = ValueContent::default();
        let visitor = PatchVisitor { content: &mut content, part: ValuePart::Fields, depth: 0 };
        // No text is stored, so a long script must not count towards the size limit of the patches.
        from.deserialize_newtype_struct(tracer_text::UNGUARDED, visitor)?;
        Ok(match content.by_type {
            Some(Self::LoginFilter) if content.has_stats_name && content.is_wasm => Self::PassiveFilter,
            Some(Self::LoginFilter) => Self::LoginFilter,
            _ if content.changes_requests => Self::Unknown,
            _ if content.has_other_fields && !content.only_counts => Self::Unknown,
            Some(value) => value,
            None if content.has_name => Self::Unknown,
            None => Self::PassiveFields,
        })
    }
}

impl ValueContent {
    fn add_type(&mut self, url: &str) {
        let is_among = |ends: &[&str]| ends.iter().any(|end| url.ends_with(end));
        // The field `type_url` of this wrapper has the real type.
        if url.ends_with(".TypedStruct") {
            return;
        }
        (self.only_counts, self.is_wasm) = (is_among(&COUNTERS), url.ends_with(".Wasm"));
        self.by_type = Some(match self.by_type {
            None if is_among(&HTTP_ONLY) => PatchValue::PassiveHttpFilter,
            None if self.only_counts => PatchValue::PassiveFilter,
            None if is_among(&BUILT_IN) => PatchValue::PassiveSettings,
            None if is_among(&LOGINS) => PatchValue::LoginFilter,
            _ => PatchValue::Unknown,
        });
    }
}

impl PatchVisitor<'_> {
    fn descend(&mut self, part: ValuePart) -> PatchVisitor<'_> {
        PatchVisitor { content: self.content, part, depth: self.depth + 1 }
    }
}

impl<'de> DeserializeSeed<'de> for PatchVisitor<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        if self.depth > MAX_DEPTH {
            self.content.has_other_fields = true;
            return IgnoredAny::deserialize(from).map(drop);
        }
        from.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for PatchVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        from.deserialize_any(self)
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<(), E> {
        self.visit_str("")
    }

    fn visit_i64<E: Error>(self, _: i64) -> Result<(), E> {
        self.visit_str("")
    }

    fn visit_u64<E: Error>(self, _: u64) -> Result<(), E> {
        self.visit_str("")
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<(), E> {
        self.visit_str("")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        use PatchValue as V;
        match self.part {
            ValuePart::Fields if self.depth == 0 => {
                let mut stored =
                    [V::PassiveFields, V::PassiveSettings, V::PassiveFilter, V::PassiveHttpFilter, V::LoginFilter]
                        .into_iter();
                self.content.by_type = Some(stored.find(|value| format!("{value:?}") == text).unwrap_or_default());
            }
            ValuePart::Fields => self.content.has_other_fields = true,
            ValuePart::Type => self.content.add_type(text),
            ValuePart::Name => self.content.has_stats_name = text == STATS_NAME,
            ValuePart::AnswerHeaders => {
                self.content.has_other_fields |=
                    is_listed(VITAL_HEADERS, text) || text.starts_with(':') || text.matches('%').count() % 2 == 1;
            }
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<(), A::Error> {
        self.content.has_other_fields |= self.part != ValuePart::AnswerHeaders;
        while items.next_element_seed(self.descend(ValuePart::AnswerHeaders))?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<(), A::Error> {
        while let Some(key) = map.next_key::<String>()? {
            let key = key.replace('_', "");
            if self.part == ValuePart::AnswerHeaders || is_listed(ANSWER_FIELDS, &key) {
                map.next_value_seed(self.descend(ValuePart::AnswerHeaders))?;
            } else if is_listed("@type typeurl", &key) {
                map.next_value_seed(self.descend(ValuePart::Type))?;
            } else if is_listed(if self.depth == 0 { "typedconfig" } else { CONTAINERS }, &key) {
                map.next_value_seed(self.descend(ValuePart::Fields))?;
            } else if self.depth == 0 && key == "name" {
                self.content.has_name = true;
                map.next_value_seed(self.descend(ValuePart::Name))?;
            } else {
                self.content.changes_requests |= is_listed(REQUEST_FIELD, &key);
                self.content.has_other_fields |= !is_listed(PASSIVE_FIELDS, &key);
                map.next_value::<IgnoredAny>()?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::object::{Object, ObjectKind};
    use serde_json::json;

    #[test]
    fn a_tape_keeps_the_class_of_a_value_and_none_of_its_text() {
        let config =
            json!({"@type": "a/envoy.extensions.filters.http.lua.v3.Lua", "inline_code": "secret\n".repeat(20_000)});
        let patches =
            json!([{"patch": {"value": {"typed_config": config}}}, {"patch": {"value": {"stat_prefix": "secret"}}}]);
        let object =
            ObjectKind::EnvoyFilter.decode_json(&json!({"spec": {"configPatches": patches}}).to_string()).unwrap();
        let stored = serde_json::to_string(&object).unwrap();
        assert!(
            stored.contains("LoginFilter") && stored.contains("PassiveFields") && !stored.contains("secret"),
            "{stored}"
        );
        assert_eq!(object.metadata().unread, []);
        assert_eq!(serde_json::from_str::<Object>(&stored).unwrap(), object);
    }
}
