//! The webhooks of Istio's injector, and the keys `config` and `values` of its ConfigMap.

use super::TOO_LARGE;
use super::decode::read_guarded;
use super::istio::Present;
use super::kubernetes::{LabelSelector, Metadata, SkippedValue, api_structs};
use super::repair::decode_valid_values;
use crate::fields::{FieldMark, can_annotation_matter, is_known_field, mark_settings};
use crate::schema::Shape;
use crate::yaml;
use serde::de::{Deserializer, Error, Visitor};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, HashSet};
use std::fmt;
use tracer_istio::mesh::facts::INJECTOR_NAME;
use tracer_text::{InputGuard, InputLimits};

const LIMITS: InputLimits = InputLimits { text: 4096, field: 24 << 10 };

/// The templates of Istio's chart that the simulation knows.
pub(crate) const KNOWN_TEMPLATES: [&str; 4] = ["gateway", "grpc-agent", "grpc-simple", "sidecar"];

api_structs! {
    MutatingWebhookConfiguration {
        metadata: Metadata,
        webhooks: Vec<MutatingWebhook>,
    }
    MutatingWebhook {
        namespace_selector: LabelSelector,
        object_selector: LabelSelector,
        match_conditions: Vec<Present>,
    }

    InjectorData {
        config: Option<InjectorConfig>,
        values: InjectorValues,
        /// The names of the user's own templates, and whether each can change a call. Their texts are dropped.
        custom_templates: BTreeMap<String, bool>,
        unread: Vec<SkippedValue>,
        unsimulated: Vec<FieldMark>,
    }
    InjectorConfig {
        policy: String,
        never_inject_selector: Vec<LabelSelector>,
        always_inject_selector: Vec<LabelSelector>,
        default_templates: Vec<String>,
        aliases: BTreeMap<String, Vec<String>>,
    }
    InjectorValues {
        global: GlobalValues,
        sidecar_injector_webhook: WebhookValues,
        pilot: PilotValues,
        /// The name of `pilot.cni` in older releases.
        #[serde(rename = "istio_cni")]
        istio_cni: CniValues,
    }
    GlobalValues {
        proxy: ProxyValues,
    }
    ProxyValues {
        #[serde(rename = "includeIPRanges")]
        include_ip_ranges: Option<String>,
        #[serde(rename = "excludeIPRanges")]
        exclude_ip_ranges: Option<String>,
        include_outbound_ports: Option<String>,
        exclude_outbound_ports: Option<String>,
        include_inbound_ports: Option<String>,
        exclude_inbound_ports: Option<String>,
    }
    WebhookValues {
        enable_namespaces_by_default: bool,
        #[serde(rename = "rewriteAppHTTPProbe")]
        rewrite_app_http_probe: Option<bool>,
    }
    PilotValues {
        cni: CniValues,
    }
    CniValues {
        enabled: bool,
    }
}

/// A value of a ConfigMap with its line breaks. It is neither cleaned nor limited, so it must not be stored.
#[derive(Clone, PartialEq, Debug, Default, Serialize)]
pub struct RawText(pub(super) String);

/// Returns whether a ConfigMap or a webhook with this name decides how sidecars are injected.
pub fn is_injector(name: &str) -> bool {
    name.starts_with(INJECTOR_NAME)
}

impl MutatingWebhookConfiguration {
    pub const TAG_LABEL: &str = "istio.io/tag";
    pub const REVISION_LABEL: &str = "istio.io/rev";
}

impl InjectorData {
    /// Reads both keys. The ConfigMap may be an application's, so no content is an error.
    pub(super) fn read(RawText(config): &RawText, RawText(values): &RawText) -> Self {
        let (mut data, mut unread) = (Map::new(), Vec::new());
        let mut skip =
            |field: &str, why: &str| unread.push(SkippedValue { field: field.to_owned(), why: why.to_owned() });
        for (key, text, shape) in
            [("config", config, Shape::INJECTOR_CONFIG), ("values", values, Shape::INJECTOR_VALUES)]
        {
            match yaml::parse_embedded(text).map(|tree| shape.convert_settings(&tree)) {
                Ok(Value::Object(settings)) if !settings.is_empty() => {
                    data.insert(key.to_owned(), settings.into());
                }
                Ok(Value::Object(_) | Value::Null) => {}
                _ => skip(key, "is not a map of settings"),
            }
        }
        let mut data = Value::Object(data);
        drop_unused(&mut data, config);
        let unsimulated = mark_settings("Injector", &data);
        data["customTemplates"] = find_custom_templates(&data).into();
        let decoded = decode_valid_values(data, |from| {
            let guard = InputGuard::new(LIMITS);
            Ok((read_guarded::<_, Self>(&guard, from)?, guard.into_truncated_fields()))
        });
        let ((data, truncated), skipped) =
            decoded.inspect_err(|_| skip("config", "cannot be read")).unwrap_or_default();
        for field in truncated {
            skip(&field, TOO_LARGE);
        }
        unread.extend(skipped);
        Self { unread, unsimulated, ..data }
    }
}

/// Removes the annotations that cannot matter, and the global values that no template names. Helm hands the global
/// values of a parent chart to Istio's chart too.
fn drop_unused(data: &mut Value, config: &str) {
    let words = config.split(".global.").skip(1);
    let named: HashSet<&str> =
        words.filter_map(|rest| rest.split(|c: char| !c.is_alphanumeric() && c != '_').next()).collect();
    if !named.is_empty()
        && let Some(Value::Object(global)) = data.pointer_mut("/values/global")
    {
        global.retain(|key, _| is_known_field("GlobalValues", key) || named.contains(key.as_str()));
    }
    if let Some(annotations) = data.pointer_mut("/config/injectedAnnotations")
        && annotations.as_object().is_some_and(|all| !all.keys().any(|key| can_annotation_matter(key)))
    {
        annotations.take();
    }
}

/// Returns the value of `InjectorData::custom_templates`. Only the chart's values show that a known template is replaced.
fn find_custom_templates(data: &Value) -> Map<String, Value> {
    let templates = |pointer| data.pointer(pointer).and_then(Value::as_object).into_iter().flatten();
    let added = templates("/config/templates").filter(|(name, _)| !KNOWN_TEMPLATES.contains(&name.as_str()));
    let is_harmless = |name: &str, text: &Value| {
        let text = text.as_str().filter(|text| !text.contains("{{") && !KNOWN_TEMPLATES.contains(&name));
        let pod = text.and_then(|text| yaml::parse_embedded(text).ok()).map(|tree| Shape::ANY.convert_settings(&tree));
        pod.is_some_and(|pod| pod.is_object() && mark_settings("InjectionTemplate", &pod).is_empty())
    };
    let custom = templates("/values/sidecarInjectorWebhook/templates").chain(added);
    custom.map(|(name, text)| (name.clone(), (!is_harmless(name, text)).into())).collect()
}

impl<'de> Deserialize<'de> for RawText {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_newtype_struct(tracer_text::UNGUARDED, Self::default())
    }
}

impl<'de> Visitor<'de> for RawText {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self, E> {
        Ok(Self(text.to_owned()))
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, from: D) -> Result<Self, D::Error> {
        Ok(Self(match Value::deserialize(from)? {
            Value::String(text) => text,
            other => other.to_string(),
        }))
    }
}
