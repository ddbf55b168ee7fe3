//! Istio's settings for timeouts and limits. Several kinds of objects contain them.

use super::decode::read_guarded;
use super::kubernetes::{Annotations, api_structs};
use crate::fields::{FieldMark, mark_proxy_config, mark_unread_proxy_config};
use crate::schema::Shape;
use crate::yaml;
use serde::de::{DeserializeSeed, Deserializer, Error, Visitor};
use std::fmt;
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
        h2_upgrade_policy: String,
        use_client_protocol: bool,
        idle_timeout: String,
    }
    HttpRetry {
        per_try_timeout: String,
    }
    /// The mesh's `defaultConfig`, or the content of the annotation `proxy.istio.io/config`.
    EmbeddedProxyConfig {
        drain_duration: String,
        termination_drain_duration: String,
        proxy_metadata: ProxyMetadata,
        proxy_headers: ProxyHeaders,
        /// The settings of an annotation that are unknown or not simulated. mesh-tracer adds this field.
        #[serde(rename = "mesh-tracer/unsimulated")]
        unsimulated: Vec<FieldMark>,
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
        #[serde(rename = "ISTIO_META_HTTP10")]
        http10: String,
        #[serde(rename = "ISTIO_META_ENABLE_HBONE")]
        hbone: String,
    }
}

impl EmbeddedProxyConfig {
    pub const ANNOTATION: &str = "proxy.istio.io/config";
    /// The size of the largest annotation that is parsed, in bytes.
    const MAX_ANNOTATION: usize = 16 << 10;

    /// Parses the YAML text of the annotation. A text that cannot be read counts as an unknown setting.
    fn from_annotation(text: &str) -> Self {
        let parse = || {
            let settings = Shape::PROXY_CONFIG.convert_settings(&yaml::parse_embedded(text).ok()?);
            let guard = InputGuard::new(InputLimits { text: 512, field: 32 << 10 });
            let mut config = read_guarded::<_, Option<Self>>(&guard, &settings).ok()?.unwrap_or_default();
            config.unsimulated.extend(mark_proxy_config(&settings));
            Some(config)
        };
        let config = if text.len() <= Self::MAX_ANNOTATION { parse() } else { None };
        config.unwrap_or_else(|| Self { unsimulated: vec![mark_unread_proxy_config(text)], ..Self::default() })
    }

    /// Returns the settings of a pod's annotation, which the decoder has reduced to JSON.
    pub(crate) fn of(annotations: &Annotations) -> Option<Self> {
        tracer_text::read_json(annotations.get(Self::ANNOTATION)?.as_bytes()).ok()
    }
}

/// A reader for the annotation `proxy.istio.io/config`. It returns the fields of [`EmbeddedProxyConfig`] as JSON, which is also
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
        let config = EmbeddedProxyConfig::from_annotation(text);
        Ok(serde_json::to_string(&config).ok().filter(|_| config != EmbeddedProxyConfig::default()))
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, from: D) -> Result<Self::Value, D::Error> {
        // `Annotations` ignores most values, so a value of another type is no error here either.
        match serde::Deserialize::deserialize(from)? {
            serde_json::Value::String(text) => self.visit_str(&text),
            _ => Ok(None),
        }
    }
}
