//! Istio's settings for timeouts and limits. Several kinds of objects contain them.

use super::kubernetes::api_structs;
use crate::schema::Shape;
use crate::yaml;
use serde::de::{DeserializeSeed, Deserializer, Error, Visitor};
use std::fmt;
use std::marker::PhantomData;
use tracer_text::{InputGuard, InputLimits};

api_structs! {
    ConnectionPool {
        tcp: TcpPoolSettings,
        http: HttpPoolSettings,
    }
    TcpPoolSettings {
        max_connections: i64,
        idle_timeout: String,
    }
    HttpPoolSettings {
        http1_max_pending_requests: i64,
        http2_max_requests: i64,
        max_retries: i64,
        idle_timeout: String,
    }
    HttpRetry {
        per_try_timeout: String,
    }
    /// The mesh's `defaultConfig`, or the content of the annotation `proxy.istio.io/config`.
    ProxyConfig {
        drain_duration: String,
        termination_drain_duration: String,
        proxy_metadata: ProxyMetadata,
        proxy_headers: ProxyHeaders,
    }
    ProxyHeaders {
        server: Option<HeaderSetting>,
        envoy_debug_headers: Option<HeaderSetting>,
    }
    HeaderSetting {
        disabled: bool,
        value: String,
    }
    ProxyMetadata {
        #[serde(rename = "ISTIO_META_IDLE_TIMEOUT")]
        idle_timeout: String,
        #[serde(rename = "ISTIO_META_DNS_CAPTURE")]
        dns_capture: String,
    }
}

impl ProxyConfig {
    pub const ANNOTATION: &str = "proxy.istio.io/config";
    /// A part of the name of each setting that is read.
    const KEYWORDS: [&str; 6] =
        ["rainDuration", "drain_duration", "proxy_headers", "IDLE_TIMEOUT", "DNS_CAPTURE", "proxyHeaders"];
    /// The size of the largest annotation that is parsed, in bytes.
    const MAX_ANNOTATION: usize = 16 << 10;

    /// Parses the YAML text of the annotation. Returns `None` if the text is invalid or has none of the settings.
    fn from_annotation(text: &str) -> Option<Self> {
        // Most annotations have other settings only. The search is much faster than the YAML parser.
        if text.len() > Self::MAX_ANNOTATION || !Self::KEYWORDS.iter().any(|word| text.contains(word)) {
            return None;
        }
        let guard = InputGuard::new(InputLimits { text: 32, field: 1 << 10 });
        let settings = Shape::PROXY_CONFIG.convert_settings(&yaml::parse_embedded(text).ok()?);
        guard.read(&settings, PhantomData::<Self>).ok()
    }
}

/// A reader for the annotation `proxy.istio.io/config`. It returns the fields of [`ProxyConfig`] as JSON, which is also
/// valid YAML. The other settings may be private, so they are dropped.
pub(super) struct ProxyConfigAnnotation;

impl<'de> DeserializeSeed<'de> for ProxyConfigAnnotation {
    type Value = Option<String>;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Self::Value, D::Error> {
        // The object's guard would replace the line breaks. `from_annotation` has a guard of its own.
        from.deserialize_newtype_struct(tracer_text::UNGUARDED, self)
    }
}

impl<'de> Visitor<'de> for ProxyConfigAnnotation {
    type Value = Option<String>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        Ok(ProxyConfig::from_annotation(text).and_then(|config| serde_json::to_string(&config).ok()))
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, from: D) -> Result<Self::Value, D::Error> {
        // `Annotations` ignores most values, so a value of another type is no error here either.
        match serde::Deserialize::deserialize(from)? {
            serde_json::Value::String(text) => self.visit_str(&text),
            _ => Ok(None),
        }
    }
}
