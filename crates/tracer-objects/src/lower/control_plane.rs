//! Lowers the Deployment of istiod, and the ConfigMaps with the mesh configuration.

use super::injector::lower_settings;
use super::istio::{MESH_OUTBOUND_MODES, parse_outbound_policy, parse_tls_mode};
use super::limits::{lower_pool, lower_proxy_config};
use super::pod::image_tag;
use super::values::{ValueParser, parse_export_to, parse_go_bool, to_name, to_names, to_object_key, to_pattern};
use crate::installation::is_object_name;
use crate::object::{self, IstiodContainer, is_injector};
use crate::{IstioInstallation, Istiod};
use std::time::Duration;
use tracer_istio::mesh::facts::{
    self, ControlPlane, ExportTo, MeshSetting, NativeSidecars, OutboundPolicy, PathNormalization, Visibility,
};
use tracer_istio::mesh::hosts::ClusterDomain;
use tracer_istio::net::Name;

/// The name of a cluster that was not set up for a mesh of several.
const DEFAULT_CLUSTER_ID: &str = "Kubernetes";

const NORMALIZATIONS: [(&str, PathNormalization); 6] = [
    ("", PathNormalization::Base),
    ("DEFAULT", PathNormalization::Base),
    ("BASE", PathNormalization::Base),
    ("NONE", PathNormalization::None),
    ("MERGE_SLASHES", PathNormalization::MergeSlashes),
    ("DECODE_AND_MERGE_SLASHES", PathNormalization::DecodeAndMergeSlashes),
];

/// Lowers the Deployment of istiod. istiod parses its boolean environment variables with Go's `strconv.ParseBool`, so
/// `1` and `t` also mean true.
pub(super) fn lower_control_plane(
    deployment: &object::Deployment,
    istiod: &Istiod,
    values: &mut ValueParser,
) -> ControlPlane {
    let container = deployment.istiod_container();
    let variable = |name: &str| container?.variable(name);
    let setting = |name: &str, default: bool| variable(name).and_then(parse_go_bool).unwrap_or(default);
    if let Some(shared) = container.and_then(|container| container.definition(IstiodContainer::SHARED_MESH_CONFIG))
        && istiod.shared_config_map.is_none()
        && (shared.value_from.is_some() || !shared.value.is_empty())
    {
        values.add_unread(IstiodContainer::SHARED_MESH_CONFIG, &shared.value, "is not the plain name of a ConfigMap");
    }
    let (defaults, version) = (ControlPlane::with_defaults(to_name(&istiod.revision)), find_version(deployment));
    ControlPlane {
        key: to_object_key(&deployment.metadata),
        created: values.parse_creation_time(&deployment.metadata),
        shared_config: istiod.shared_config_map.as_deref().map(to_name),
        domain: container.and_then(|container| parse_domain(container.domain()?, values)).unwrap_or_default(),
        may_span_clusters: variable(IstiodContainer::CLUSTER_ID)
            .is_some_and(|id| !matches!(id, "" | DEFAULT_CLUSTER_ID))
            || setting(IstiodContainer::EXTERNAL_ISTIOD, false),
        cluster_id: container.and_then(|container| match container.definition(IstiodContainer::CLUSTER_ID) {
            Some(id) => id.value_from.is_none().then(|| to_name(&id.value)),
            None => Some(DEFAULT_CLUSTER_ID.into()),
        }),
        hides_release: hides_release(container.and_then(|container| container.image.as_deref()), version.as_deref()),
        version,
        release_switches: ControlPlane::release_variables()
            .filter_map(|name| Some((name, parse_go_bool(variable(name)?)?)))
            .collect(),
        balances_headless: setting(IstiodContainer::BALANCES_HEADLESS, defaults.balances_headless),
        reads_gateway_api: setting(IstiodContainer::READS_GATEWAY_API, defaults.reads_gateway_api),
        selects_workload_entries: setting(IstiodContainer::SELECTS_WORKLOAD_ENTRIES, defaults.selects_workload_entries),
        allows_several_providers: setting(IstiodContainer::ALLOWS_SEVERAL_PROVIDERS, defaults.allows_several_providers),
        sends_unready_by_default: setting(IstiodContainer::SENDS_UNREADY_BY_DEFAULT, defaults.sends_unready_by_default),
        scopes_gateways: setting(IstiodContainer::SCOPES_GATEWAYS, defaults.scopes_gateways),
        accepts_http10: setting(IstiodContainer::ACCEPTS_HTTP10, defaults.accepts_http10),
        always_sends_unready: setting(IstiodContainer::ALWAYS_SENDS_UNREADY, defaults.always_sends_unready),
        shares_headless_listeners: setting(
            IstiodContainer::SHARES_HEADLESS_LISTENERS,
            defaults.shares_headless_listeners,
        ),
        native_sidecars: match container.and_then(|container| container.definition(IstiodContainer::NATIVE_SIDECARS)) {
            None => NativeSidecars::Unset,
            Some(variable) if variable.value_from.is_some() => NativeSidecars::Unknown,
            Some(variable) if variable.value == "true" => NativeSidecars::Always,
            Some(variable) if variable.value == "auto" => NativeSidecars::Auto,
            Some(_) => NativeSidecars::Never,
        },
        ..defaults
    }
}

/// Returns istiod's release. An image can have only a digest, or a tag with a vendor's own version.
fn find_version(deployment: &object::Deployment) -> Option<Name> {
    let tag = deployment.istiod_container().and_then(|container| image_tag(container.image.as_deref()?));
    let labels = ["app.kubernetes.io/version", "operator.istio.io/version"].into_iter();
    let labels = labels.filter_map(|key| deployment.metadata.labels.get(key)).map(|label| to_name(label));
    tag.clone().into_iter().chain(labels).find(|version| ControlPlane::is_release(version)).or(tag)
}

/// Returns whether an image may be of any release. The charts in Istio's repository have `latest` or 1.0.0 for the newest.
fn hides_release(image: Option<&str>, version: Option<&str>) -> bool {
    let is_pinned = image.is_some_and(|image| image.contains('@'));
    version.map_or(is_pinned, |tag| !ControlPlane::is_release(tag) && (is_pinned || !matches!(tag, "latest" | "1.0.0")))
}

fn parse_domain(text: &str, values: &mut ValueParser) -> Option<ClusterDomain> {
    if !is_object_name(text) {
        values.add_unread("argument --domain", text, "is not a DNS name");
        return None;
    }
    Some(ClusterDomain::new(text))
}

/// Returns `None` for a ConfigMap without settings, such as `istio-ca-root-cert`.
pub(super) fn lower_config_map(
    config_map: &object::ConfigMap,
    installation: &IstioInstallation,
    values: &mut ValueParser,
) -> Option<facts::MeshConfigMap> {
    let object::ConfigMap { metadata, data } = config_map;
    let unreadable = config_map.why_unreadable().map(Into::into);
    let (config, written) = match &data.mesh {
        Some(object::EmbeddedMeshConfig(config)) => (lower_mesh_config(config, values), find_written(config)),
        None if unreadable.is_some() || data.injector.is_some() => Default::default(),
        None => return None,
    };
    Some(facts::MeshConfigMap {
        key: to_object_key(metadata),
        revision: installation
            .config_map_revision(&metadata.name)
            .filter(|_| !is_injector(&metadata.name))
            .map(to_name),
        is_trusted: installation.trusts_namespace(&metadata.namespace),
        config,
        written,
        unreadable,
        injector: data.injector.as_ref().map(|data| Box::new(lower_settings(data, values))),
    })
}

fn find_written(config: &object::MeshConfig) -> Vec<MeshSetting> {
    let settings = [
        (MeshSetting::RootNamespace, !config.root_namespace.is_empty()),
        (MeshSetting::OutboundTrafficPolicy, config.outbound_traffic_policy.is_some()),
        (MeshSetting::EnableAutoMtls, config.enable_auto_mtls.is_some()),
        (MeshSetting::EnablePrometheusMerge, config.enable_prometheus_merge.is_some()),
        (MeshSetting::TrustDomain, !config.trust_domain.is_empty()),
        (MeshSetting::DefaultServiceExportTo, config.default_service_export_to.is_some()),
        (MeshSetting::DefaultVirtualServiceExportTo, config.default_virtual_service_export_to.is_some()),
        (MeshSetting::DefaultDestinationRuleExportTo, config.default_destination_rule_export_to.is_some()),
        (MeshSetting::DiscoverySelectors, config.discovery_selectors.is_some()),
        (MeshSetting::ProtocolDetectionTimeout, !config.protocol_detection_timeout.is_empty()),
        (MeshSetting::H2UpgradePolicy, !config.h2_upgrade_policy.is_empty()),
        (MeshSetting::PathNormalization, config.path_normalization.is_some()),
        (MeshSetting::ServiceEntryVisibility, config.service_entry_visibility.is_some()),
        (MeshSetting::ServiceSettings, config.service_settings.is_some()),
        (MeshSetting::DefaultTrafficPolicy, config.default_traffic_policy != object::DefaultTrafficPolicy::default()),
    ];
    settings.into_iter().filter_map(|(setting, is_written)| is_written.then_some(setting)).collect()
}

/// Lowers a mesh configuration, with Istio's defaults for missing settings.
fn lower_mesh_config(config: &object::MeshConfig, values: &mut ValueParser) -> facts::MeshConfig {
    let object::MeshConfig {
        root_namespace,
        outbound_traffic_policy,
        enable_auto_mtls,
        enable_prometheus_merge,
        trust_domain,
        trust_domain_aliases,
        default_service_export_to,
        default_virtual_service_export_to,
        default_destination_rule_export_to,
        discovery_selectors,
        protocol_detection_timeout,
        service_entry_visibility,
        service_settings,
        default_traffic_policy: object::DefaultTrafficPolicy { outlier_detection, connection_pool },
        default_config,
        extension_providers,
        h2_upgrade_policy,
        path_normalization,
        access_log_file,
        default_providers,
        unread,
        unsimulated: _,
    } = config;
    values.add_skipped(unread);
    let export_to = |to: &Option<Vec<String>>| {
        parse_export_to(to.iter().flatten().map(String::as_str), ".").unwrap_or(ExportTo::All)
    };
    let name_or = |text: &str, default: &str| to_name(if text.is_empty() { default } else { text });
    let selectors = discovery_selectors.iter().flatten().enumerate();
    facts::MeshConfig {
        root_namespace: name_or(root_namespace, "istio-system"),
        // Without `outboundTrafficPolicy`, Istio uses ALLOW_ANY. If the policy is present but has no mode, Istio uses
        // REGISTRY_ONLY, the zero value of the enum (`ApplyMeshConfig` in istiod).
        outbound: outbound_traffic_policy.as_ref().map_or(OutboundPolicy::AllowAny, |policy| {
            parse_outbound_policy("outboundTrafficPolicy.mode", &policy.mode, &MESH_OUTBOUND_MODES, values)
        }),
        outbound_tls: outbound_traffic_policy
            .as_ref()
            .and_then(|policy| policy.tls.as_ref())
            .map(|tls| parse_tls_mode("outboundTrafficPolicy.tls.mode", &tls.mode, values)),
        auto_mtls: enable_auto_mtls.unwrap_or(true),
        merges_metrics: enable_prometheus_merge.unwrap_or(true),
        trust_domain: name_or(trust_domain, "cluster.local"),
        trust_domain_aliases: to_names(trust_domain_aliases),
        default_service_export_to: export_to(default_service_export_to),
        default_virtual_service_export_to: export_to(default_virtual_service_export_to),
        default_destination_rule_export_to: export_to(default_destination_rule_export_to),
        discovery_selectors: selectors
            .map(|(at, selector)| values.parse_selector(&format!("discoverySelectors[{at}]"), selector))
            .collect(),
        protocol_detection_timeout: parse_timeout(protocol_detection_timeout, values),
        service_entry_visibility: service_entry_visibility.as_ref().map(|setting| lower_visibility(setting, values)),
        upgrades_to_http2: values
            .parse_enum(
                "h2UpgradePolicy",
                h2_upgrade_policy,
                &[("", false), ("DO_NOT_UPGRADE", false), ("UPGRADE", true)],
            )
            .unwrap_or_default(),
        path_normalization: path_normalization
            .as_ref()
            .and_then(|own| values.parse_enum("pathNormalization.normalization", &own.normalization, &NORMALIZATIONS))
            .unwrap_or_default(),
        min_health_percent: outlier_detection.as_ref().map_or(0, |own| own.min_health_percent.clamp(0, 100) as u8),
        cluster_local: service_settings
            .iter()
            .flatten()
            .flat_map(|own| own.hosts.iter().map(|host| (to_pattern(host), own.settings.cluster_local)))
            .collect(),
        limits: Box::new(facts::MeshLimits {
            proxy: lower_proxy_config(default_config),
            pool: connection_pool.as_deref().map(lower_pool),
            has_outlier_detection: outlier_detection.is_some(),
            has_access_log: !access_log_file.is_empty() || !default_providers.access_logging.is_empty(),
        }),
        authorization_providers: extension_providers.iter().filter_map(lower_authorization_provider).collect(),
    }
}

/// Lowers the setting `serviceEntryVisibility` (`CompileServiceEntryVisibility` in istiod).
fn lower_visibility(
    setting: &object::ServiceEntryVisibility,
    values: &mut ValueParser,
) -> facts::ServiceEntryVisibility {
    let object::ServiceEntryVisibility { default_visibility, apply_to_sidecars, policies } = setting;
    let policies = policies.iter().enumerate().filter_map(|(at, policy)| {
        let field = format!("serviceEntryVisibility.policies[{at}]");
        // A policy matches only if all its rules match, and a rule without a selector never matches. So a policy with
        // such a rule is left out.
        let selectors = policy.matching_rules.iter().map(|rule| {
            let field = format!("{field}.matchingRules[].namespaceSelector");
            Some(values.parse_selector(&field, rule.namespace_selector.as_ref()?))
        });
        Some(facts::VisibilityPolicy {
            namespace_selectors: selectors.collect::<Option<_>>()?,
            visibility: parse_visibility(&format!("{field}.visibility"), &policy.visibility, values),
        })
    });
    facts::ServiceEntryVisibility {
        policies: policies.collect(),
        default: parse_visibility("serviceEntryVisibility.defaultVisibility", default_visibility, values),
        applies_to_sidecars: *apply_to_sidecars,
    }
}

fn parse_visibility(field: &str, text: &str, values: &mut ValueParser) -> Visibility {
    let known = [
        ("", Visibility::Public),
        ("VISIBILITY_UNSPECIFIED", Visibility::Public),
        ("PUBLIC", Visibility::Public),
        ("NAMESPACE", Visibility::Namespace),
        ("NONE", Visibility::None),
    ];
    values.parse_enum(field, text, &known).unwrap_or(Visibility::Public)
}

/// Returns `None` for a provider that is not for authorization.
fn lower_authorization_provider(provider: &object::ExtensionProvider) -> Option<facts::AuthorizationProvider> {
    let object::FullExtensionProvider { name, envoy_ext_authz_http, envoy_ext_authz_grpc } = provider.0.as_ref()?;
    let service = envoy_ext_authz_http.as_ref().or(envoy_ext_authz_grpc.as_ref())?;
    Some(facts::AuthorizationProvider {
        name: to_name(name),
        service: to_pattern(&service.service),
        http_only: envoy_ext_authz_http.is_some(),
        // The answer of a gRPC service can set any header.
        sets_headers: envoy_ext_authz_http.as_ref().map_or_else(
            || vec!["*".into()],
            |http| http.headers_to_upstream_on_allow.iter().map(|name| to_name(&name.to_ascii_lowercase())).collect(),
        ),
    })
}

fn parse_timeout(text: &str, values: &mut ValueParser) -> Duration {
    if text.is_empty() {
        return Duration::ZERO;
    }
    let timeout = text.parse::<jiff::SignedDuration>().ok().and_then(|duration| Duration::try_from(duration).ok());
    timeout.unwrap_or_else(|| {
        values.add_unread("protocolDetectionTimeout", text, "is not a duration such as 5s or 100ms");
        Duration::ZERO
    })
}
