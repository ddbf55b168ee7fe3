//! Istio's ConfigMaps, and the mesh configuration in them.

use super::TOO_LARGE;
use super::decode::{read_guarded, read_stored_fields};
use super::injector::{InjectorData, RawText};
use super::istio::{OutboundTrafficPolicy, OutlierDetection};
use super::kubernetes::{LabelSelector, Metadata, SkippedValue, api_structs};
use super::limits::{ConnectionPool, EmbeddedProxyConfig};
use super::repair::decode_valid_values;
use crate::fields::{FieldMark, mark_networks, mark_settings};
use crate::schema::Shape;
use crate::yaml;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use serde_path_to_error::Deserializer as PathDeserializer;
use std::fmt;
use tracer_text::{InputGuard, InputLimits};

api_structs! {
    ConfigMap {
        metadata: Metadata,
        data: ConfigMapData,
    }
    /// The data of a ConfigMap as the API server sends it, or as a tape has it.
    FullConfigMapData {
        mesh: Option<EmbeddedMeshConfig>,
        mesh_networks: RawText,
        config: RawText,
        values: RawText,
        #[serde(rename = "mesh-tracer/injector")]
        injector: Option<Box<InjectorData>>,
    }
    MeshConfig {
        root_namespace: String,
        outbound_traffic_policy: Option<OutboundTrafficPolicy>,
        enable_auto_mtls: Option<bool>,
        enable_prometheus_merge: Option<bool>,
        trust_domain: String,
        trust_domain_aliases: Vec<String>,
        default_service_export_to: Option<Vec<String>>,
        default_virtual_service_export_to: Option<Vec<String>>,
        default_destination_rule_export_to: Option<Vec<String>>,
        discovery_selectors: Option<Vec<LabelSelector>>,
        protocol_detection_timeout: String,
        service_entry_visibility: Option<ServiceEntryVisibility>,
        service_settings: Option<Vec<ServiceSettings>>,
        default_traffic_policy: DefaultTrafficPolicy,
        default_config: Box<EmbeddedProxyConfig>,
        extension_providers: Vec<ExtensionProvider>,
        h2_upgrade_policy: String,
        path_normalization: Option<PathNormalization>,
        access_log_file: String,
        default_providers: DefaultProviders,
        /// The values that the decoder skipped. mesh-tracer adds this field; it is not a setting of Istio.
        unread: Vec<SkippedValue>,
        /// The settings that are unknown or not simulated. mesh-tracer adds this field too.
        unsimulated: Vec<FieldMark>,
    }
    ServiceSettings {
        settings: HostSettings,
        hosts: Vec<String>,
    }
    HostSettings {
        cluster_local: bool,
    }
    DefaultProviders {
        access_logging: Vec<String>,
    }
    PathNormalization {
        normalization: String,
    }
    DefaultTrafficPolicy {
        outlier_detection: Option<OutlierDetection>,
        connection_pool: Option<Box<ConnectionPool>>,
    }
    ServiceEntryVisibility {
        default_visibility: String,
        apply_to_sidecars: bool,
        policies: Vec<VisibilityPolicy>,
    }
    VisibilityPolicy {
        visibility: String,
        matching_rules: Vec<VisibilityRule>,
    }
    VisibilityRule {
        namespace_selector: Option<LabelSelector>,
    }
    FullExtensionProvider {
        name: String,
        envoy_ext_authz_http: Option<ProviderService>,
        envoy_ext_authz_grpc: Option<ProviderService>,
    }
    ProviderService {
        service: String,
        headers_to_upstream_on_allow: Vec<String>,
    }
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(from = "FullConfigMapData")]
pub struct ConfigMapData {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mesh: Option<EmbeddedMeshConfig>,
    #[serde(rename = "mesh-tracer/injector", skip_serializing_if = "Option::is_none")]
    pub injector: Option<Box<InjectorData>>,
}

impl From<FullConfigMapData> for ConfigMapData {
    fn from(FullConfigMapData { mut mesh, mesh_networks, config, values, injector }: FullConfigMapData) -> Self {
        if let Some(EmbeddedMeshConfig(mesh)) = &mut mesh {
            mesh.unsimulated.extend(mark_networks(&mesh_networks.0));
        }
        let has_text = config != RawText::default() || values != RawText::default();
        Self { mesh, injector: if has_text { Some(Box::new(InjectorData::read(&config, &values))) } else { injector } }
    }
}

impl ConfigMap {
    /// Returns a placeholder for a ConfigMap whose content is unknown.
    pub(crate) fn unreadable(namespace: &str, name: &str, why: &str) -> Self {
        let unread = vec![SkippedValue { field: "data".to_owned(), why: tracer_text::message(why).into_owned() }];
        let metadata =
            Metadata { namespace: namespace.to_owned(), name: name.to_owned(), unread, ..Metadata::default() };
        Self { metadata, data: ConfigMapData::default() }
    }

    /// Returns the reason that was passed to [`unreadable`](Self::unreadable).
    pub(crate) fn why_unreadable(&self) -> Option<&str> {
        self.metadata.unread.iter().find(|value| value.field == "data").map(|value| &*value.why)
    }
}

/// An entry of `extensionProviders`. It is `Some` for a provider of external authorization, and `None` for any other
/// provider, such as one for tracing.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Option<FullExtensionProvider>")]
pub struct ExtensionProvider(pub Option<FullExtensionProvider>);

impl From<Option<FullExtensionProvider>> for ExtensionProvider {
    fn from(provider: Option<FullExtensionProvider>) -> Self {
        let authorizes = |provider: &FullExtensionProvider| {
            provider.envoy_ext_authz_http.is_some() || provider.envoy_ext_authz_grpc.is_some()
        };
        Self(provider.filter(authorizes))
    }
}

/// The value of the key `mesh` in a ConfigMap. In the cluster, this value is YAML text. In a tape, it is a map of the
/// decoded settings. Both forms can be deserialized.
#[derive(Clone, PartialEq, Debug, Serialize)]
#[serde(transparent)]
pub struct EmbeddedMeshConfig(pub MeshConfig);

const MESH_CONFIG_LIMITS: InputLimits = InputLimits { text: 4096, field: 64 << 10 };

/// Reads the mesh configuration. A setting that exceeds `MESH_CONFIG_LIMITS` is listed in `unread`.
fn read_mesh_config<'de, D: Deserializer<'de>>(from: D) -> Result<MeshConfig, D::Error> {
    let guard = InputGuard::new(MESH_CONFIG_LIMITS);
    let mut config = read_guarded::<_, Option<MeshConfig>>(&guard, from)?.unwrap_or_default();
    let skip = |field| SkippedValue { field, why: TOO_LARGE.to_owned() };
    config.unread.extend(guard.into_truncated_fields().into_iter().map(skip));
    Ok(config)
}

impl<'de> Deserialize<'de> for EmbeddedMeshConfig {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct MeshConfigVisitor;

        impl<'de> serde::de::Visitor<'de> for MeshConfigVisitor {
            type Value = EmbeddedMeshConfig;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("mesh configuration as YAML text")
            }

            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<EmbeddedMeshConfig, E> {
                let tree = yaml::parse_embedded(text)
                    .map_err(|error| E::custom(format_args!("in key mesh, line {}: {}", error.line, error.why)))?;
                let read = |from: PathDeserializer<'_, '_, &Value>| read_mesh_config(from);
                let settings = Shape::MESH_CONFIG.convert_settings(&tree);
                let unsimulated = mark_settings("MeshConfig", &settings);
                let (mut config, unread) = decode_valid_values(settings, read)
                    .map_err(|_| E::custom("in key mesh: the settings are not a map"))?;
                config.unread.extend(unread);
                Ok(EmbeddedMeshConfig(MeshConfig { unsimulated, ..config }))
            }

            fn visit_newtype_struct<D: Deserializer<'de>>(self, from: D) -> Result<EmbeddedMeshConfig, D::Error> {
                from.deserialize_any(self)
            }

            fn visit_map<A: serde::de::MapAccess<'de>>(self, map: A) -> Result<EmbeddedMeshConfig, A::Error> {
                read_stored_fields(serde::de::value::MapAccessDeserializer::new(map)).map(EmbeddedMeshConfig)
            }
        }

        // The ConfigMap is decoded through an `InputGuard`, which replaces control characters in all strings. That
        // would destroy the line breaks of this YAML text. So we bypass the guard with `UNGUARDED`. `visit_str` then
        // parses the YAML with a guard of its own, which cleans each setting.
        from.deserialize_newtype_struct(tracer_text::UNGUARDED, MeshConfigVisitor)
    }
}
